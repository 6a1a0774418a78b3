//! A compromised worker that has joined with a token and abuses the protocol. It can still forge the results of its own
//! leases, which only `--verify` detects.

use crate::support::http::Client;
use crate::support::{Cluster, START_TIMEOUT, wait_for};
use bytes::Bytes;
use quipu_net::link::{LinkConfig, LinkEvent, PeerId, WorkerLink, join};
use quipu_net::trust::{JoinToken, NodeTrust};
use quipu_net::wire::{HeldShard, Hello, Lease, Payload, ShardOutput, WorkerCommand, WorkerEvent};
use quipu_spec::evaluation::EvalTier;
use quipu_spec::ids::{AttemptId, Epoch, Generation, JobId, NodeId, ShardId};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use uuid::Uuid;

/// Timeout for a link event: many times the longest pause between two dials.
const DEADLINE: Duration = Duration::from_secs(60);
/// Number of messages in a flood. An honest worker sends one or two per second and slot.
const FLOOD: usize = 100_000;

struct Rogue {
    id: NodeId,
    boot_id: Uuid,
    link: WorkerLink,
    /// Keeps the channel with the master's address open.
    _masters: watch::Sender<BTreeSet<SocketAddr>>,
}

impl Rogue {
    async fn join(cluster: &Cluster) -> Self {
        let token = JoinToken::parse(cluster.output(&["token", "join", "--role", "worker"]).trim()).expect("a token");
        let (master, boot_id) = (cluster.master.address("rpc"), Uuid::new_v4());
        let id = NodeId::try_from("rogue".to_owned()).expect("a node id");
        let credentials = join(std::slice::from_ref(&master), &token, &id).await.expect("joined");
        let trust = Arc::new(NodeTrust::for_joined_worker(&credentials, boot_id).expect("a certificate"));
        let (masters, known) = watch::channel(BTreeSet::from([master.parse().expect("an address")]));
        let link = WorkerLink::start(LinkConfig::new(trust), known).await.expect("a link");
        Self { id, boot_id, link, _masters: masters }
    }

    async fn event(&self) -> LinkEvent<WorkerCommand> {
        let event = tokio::time::timeout(DEADLINE, self.link.recv()).await;
        event.expect("an event in time").expect("a link")
    }

    /// Waits for the next connection, and sends a `Hello` that claims `held`. Returns the peer and the master's epoch.
    async fn connect(&self, held: Vec<HeldShard>) -> (PeerId, Epoch) {
        let peer = loop {
            if let LinkEvent::Connected { peer, .. } = self.event().await {
                break peer;
            }
        };
        let hello = Hello {
            node_id: self.id.clone(),
            generation: Generation(1),
            boot_id: self.boot_id,
            slots: 1,
            credits: 1,
            zone: String::new(),
            weight: 1,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: quipu_net::PROTOCOL_VERSION,
            numerics: quipu_calc::NUMERICS_VERSION,
            store: None,
            held,
        };
        self.link.send(peer, WorkerEvent::Joined(hello)).expect("sent");
        loop {
            if let LinkEvent::Frame { message: WorkerCommand::Welcome { epoch, .. }, .. } = self.event().await {
                return (peer, epoch);
            }
        }
    }

    /// Waits until the master closes the connection, and asserts that it delivered no input before.
    async fn is_put_out(&self) {
        loop {
            match self.event().await {
                LinkEvent::Disconnected { .. } => return,
                LinkEvent::Frame { message: WorkerCommand::DeliverInput { bytes, .. }, .. } => {
                    assert!(bytes.is_empty(), "input of another's shard: {bytes:?}");
                }
                _ => {}
            }
        }
    }
}

/// Returns the attempt of `job` that is running on `node`.
fn running(client: &mut Client, job: u64, node: &str) -> Option<(ShardId, AttemptId)> {
    let attempts = client.get(&format!("/v1/jobs/{job}/attempts")).expect("an answer").json();
    let is_there = |attempt: &&Value| attempt["node"] == node && attempt["outcome"] == "running";
    let found = attempts["attempts"].as_array()?.iter().find(is_there)?;
    Some((ShardId(found["shard"].as_u64()?), AttemptId(found["attempt"].as_u64()?)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rogue_worker_cannot_use_the_leases_of_another_worker() {
    let mut cluster = Cluster::start(1);
    let honest = cluster.workers[0].id();
    let table = cluster.dir.path().join("salaries.csv");
    std::fs::write(&table, format!("x\n{}", "7\n".repeat(4_000))).expect("a table");
    // Each row takes milliseconds, so the attempt outlasts the test.
    let long = "s = \"Σ\"; ".to_owned() + &"s = s + s; ".repeat(14) + &"str::to_lowercase(s); ".repeat(50) + "x";
    let job = cluster.output(&["submit", "map", &long, table.to_str().expect("a path")]);
    let job: u64 = job.trim().parse().expect("a job");
    let token = cluster.output(&["token", "new", "reader", "--role", "read"]);
    let address = cluster.master.address("http");
    let mut client = Client::new(address.trim_start_matches("http://").parse().expect("an address"), token.trim());
    let (shard, attempt) = wait_for("its attempt", START_TIMEOUT, || running(&mut client, job, &honest));

    let rogue = Rogue::join(&cluster).await;
    let (mut peer, epoch) = rogue.connect(Vec::new()).await;
    let lease = Lease { epoch, job: JobId(job), shard, attempt };
    let output = ShardOutput {
        tier: EvalTier::Evalexpr,
        rows: 4_000,
        rows_left: 0,
        failed: 0,
        errors: Vec::new(),
        payload: Payload::Inline(Bytes::from_static(b"666\n")),
        run_bytes: Default::default(),
    };
    for forged in [
        WorkerEvent::ShardCompleted { lease, busy_us: 1, output },
        WorkerEvent::ShardFailed { lease, reason: "no".into(), code: None },
        WorkerEvent::InputWanted { lease, offset: 0 },
        WorkerEvent::DrainStarted { returned: vec![lease] },
    ] {
        rogue.link.send(peer, forged).expect("sent");
        rogue.is_put_out().await;
        // A claim to hold the shard from an earlier epoch must be rejected too.
        let earlier = Lease { epoch: Epoch(epoch.0.saturating_sub(1)), ..lease };
        (peer, _) = rogue.connect(vec![HeldShard { lease: earlier, first_row: 0, rows: 4_000 }]).await;
    }
    for number in 0..FLOOD {
        let unknown = Lease { attempt: AttemptId(1_000_000 + number as u64), ..lease };
        // Ignore errors, because the link's own send queue may be full.
        let _ = rogue.link.send(peer, WorkerEvent::ShardProgressed { lease: unknown, rows_done: 1 });
    }
    assert_eq!(running(&mut client, job, &honest), Some((shard, attempt)), "the honest worker's attempt continues");

    cluster.output(&["node", "revoke", "rogue"]);
    rogue.is_put_out().await;
    cluster.output(&["job", "cancel", &job.to_string()]);
    let counted = cluster.output(&["sweep", "x", "--over", "x=0:100000:1", "--reduce", "count", "-O", "json"]);
    assert!(counted.contains("100000"), "{counted}");
    assert!(cluster.master.logged().contains("reported an attempt leased to another node"));
    assert!(cluster.workers[0].last_words().is_none(), "the honest worker has ended");
    rogue.link.stop().await;
}
