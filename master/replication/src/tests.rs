//! Masters with real tables over their real connections, on loopback.

use super::*;
use futures_util::StreamExt;
use quipu_master_input::uploads::Uploads;
use quipu_master_store::blobs::Blob;
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::reads::Reads;
use quipu_master_store::testing::{lead, new_job, open, submit, tmpfs_dir};
use quipu_master_store::{Layout, Store, StoreError};
use quipu_net::membership::{Identity, Member};
use quipu_net::trust::{ClusterSecret, Pki, node_name};
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Generation, JobId, Role};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::SystemTime;
use tempfile::TempDir;
use uuid::Uuid;

const LONG: Duration = Duration::from_secs(60);

struct Master {
    store: Arc<Store>,
    log: SharedLog,
}

async fn start(dir: &Path, name: &str, join: bool) -> Result<Master, PeersError> {
    let node_id = NodeId::try_from(name.to_owned()).expect("an id");
    let name = node_name(Role::Master, &node_id, Uuid::new_v4());
    let secret = ClusterSecret::from_bytes([7; 32]);
    let trust = NodeTrust::new(&secret, "test", name, &Pki::Derived, SystemTime::now()).expect("certificates");
    let (bind, election_ms) = ((Ipv4Addr::LOCALHOST, 0).into(), quipu_node::config::ELECTION_MS);
    let bootstrap = if join { Bootstrap::Join } else { Bootstrap::Found };
    let config =
        PeersConfig { bind, bootstrap, standby: false, replace: None, leader_zone: None, election_ms, scrub_ms: 1_000 };
    let peers = LogPeers::bind(config, &Arc::new(trust))?;
    let (store, member) = LogMember::start(dir, peers.network.clone(), Arc::new(|_| {}))?;
    let (store, layout) = (Arc::new(store), Layout::new(dir));
    let uploads = Arc::new(Uploads::open(layout.uploads(), 1 << 20, Arc::default()).expect("a directory"));
    let local = LocalBlobs { store: Arc::clone(&store), results: layout.results(), uploads, ledger: Arc::default() };
    let log =
        peers.take_part(member, &node_id, local, Arc::new(JobTable::new(1, false)), RepairNotes::default()).await?;
    Ok(Master { store, log })
}

impl Master {
    /// Returns this master as gossip would report it.
    fn gossiped(&self, leads: Option<u64>) -> Member {
        let identity = Identity {
            node_id: self.log.me.node_id.clone(),
            generation: Generation(1),
            role: Role::Master,
            rpc: None,
            http: None,
            store: None,
            slots: 0,
            zone: String::new(),
            version: String::new(),
            boot_id: Uuid::nil(),
            log: Some(self.log.address()),
            leads,
        };
        Member { identity, gossip: self.log.me.address }
    }

    async fn join(&self, leader: &Self) {
        self.log.members.directory.add(&leader.gossiped(Some(1)));
        let joined = async {
            while !self.log.me.is_taken_in(&self.log.member) {
                let _ = bootstrap::ask_to_join(&self.log.members, leader.log.me.member, &self.log.me).await;
                sleep(lead::PERIOD).await;
            }
        };
        timeout(LONG, joined).await.expect("it votes");
    }

    /// Proposes a command, and retries while this master is not the leader.
    async fn decide(&self, command: Command) -> CommandOutcome {
        let decided = async {
            loop {
                match self.store.decide(vec![command.clone()]).await {
                    Err(StoreError::NotLeader { .. } | StoreError::Undecided) => sleep(lead::PERIOD).await,
                    decided => return decided.expect("decided").remove(0),
                }
            }
        };
        timeout(LONG, decided).await.expect("it leads")
    }

    async fn has_job(&self, job: u64) {
        let there = async {
            while self.store.job(JobId(job)).expect("read").is_none() {
                sleep(lead::PERIOD).await;
            }
        };
        timeout(LONG, there).await.expect("it follows");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_keep_jobs() {
    let dirs: [TempDir; 3] = std::array::from_fn(|_| tmpfs_dir());
    {
        // Start from a standalone store with one job.
        let store = open(dirs[0].path());
        lead(&store);
        store.decide(vec![submit(new_job(Some("before")))]).await.expect("decided");
    }
    let first = start(dirs[0].path(), "master-1", false).await.expect("starts");
    let second = start(dirs[1].path(), "master-2", true).await.expect("starts");
    let third = start(dirs[2].path(), "master-3", true).await.expect("starts");
    tokio::join!(second.join(&first), third.join(&first));
    let names = |master: &Master| master.log.members.list().into_iter().map(|listed| listed.name).collect::<Vec<_>>();
    assert_eq!(names(&first).len(), 3);
    assert_eq!(first.decide(submit(new_job(Some("after")))).await, CommandOutcome::Accepted(JobId(2)));
    for other in [&second, &third] {
        other.has_job(1).await;
        other.has_job(2).await;
        assert_eq!(other.store.id(), first.store.id(), "masters of one log share a store id");
    }

    first.log.members.transfer("master-2").await.expect("asked");
    assert_eq!(second.decide(submit(new_job(Some("after")))).await, CommandOutcome::Known(2));
    second.log.members.remove("master-3").await.expect("removed");
    let gone = async {
        while second.log.members.list().len() > 2 {
            sleep(lead::PERIOD).await;
        }
    };
    timeout(LONG, gone).await.expect("it is out");
    let unknown = second.log.members.remove("master-3").await.expect_err("gone").to_string();
    assert!(unknown.contains("quipu master list"), "{unknown}");

    // A removed master does not rejoin by itself.
    drop(third);
    let again = start(dirs[2].path(), "master-3", true).await.expect("starts");
    assert!(!again.log.joins);
}

#[tokio::test(flavor = "multi_thread")]
async fn master_with_existing_data_can_bootstrap_a_log_but_not_join_one() {
    let dir = tmpfs_dir();
    lead(&open(dir.path()));
    let refused = start(dir.path(), "master-1", true).await.err().expect("refused").to_string();
    assert!(refused.contains("a store of its own"), "{refused}");
    drop(start(dir.path(), "master-1", false).await.expect("starts"));
    let is_shared = || quipu_master_store::Opened::on_disk(dir.path()).expect("opens").is_shared().expect("read");
    assert!(is_shared());

    // Recovery makes the store standalone, for when the other masters are gone permanently.
    crate::raft::recover(dir.path()).expect("recovers");
    assert!(!is_shared());
    assert_eq!(lead(&open(dir.path())).0, 2, "the store keeps its commands");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_of_a_deposed_leader_are_refused() {
    let dirs: [TempDir; 2] = std::array::from_fn(|_| tmpfs_dir());
    let first = start(dirs[0].path(), "master-1", false).await.expect("starts");
    let second = start(dirs[1].path(), "master-2", true).await.expect("starts");
    second.join(&first).await;
    let (replicas, owner, term) = (&first.log.members.repair.replicas, Namespace::default(), first.log.member.term());
    let bytes = futures_util::stream::iter([Ok("x\n1\n".into())]).boxed();
    let digest = replicas.local.uploads.receive(&owner, bytes).await.expect("stored").digest;
    let head = replicas::BlobHead { term, blob: Blob::Upload { digest, owner } };
    let range = replicas.local.locate(&head.blob).expect("exists");
    replicas.send(second.log.me.member, &head, &range).await.expect("taken from the leader");

    first.log.members.transfer("master-2").await.expect("handed over");
    let refused = replicas.send(second.log.me.member, &head, &range).await.expect_err("too late").to_string();
    assert!(refused.contains("is over"), "{refused}");
    assert!(first.store.confirm_lead().await.is_err_and(|error| error.is_leadership_change()));
    let late = first.store.decide(vec![submit(new_job(None))]).await;
    assert!(late.is_err_and(|error| error.is_leadership_change()));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_above_the_agreed_feature_level_is_refused() {
    let dir = tmpfs_dir();
    let master = start(dir.path(), "master-1", false).await.expect("starts");
    let newer = Command::RemoveFunction { namespace: Namespace::default(), name: "f".into() };
    master.store.limit_features(1);
    let refused = master.store.decide(vec![newer.clone()]).await;
    assert!(matches!(refused, Err(StoreError::OlderMaster { needed: 2, agreed: 1 })), "{refused:?}");
    assert_eq!(master.decide(submit(new_job(None))).await, CommandOutcome::Accepted(JobId(1)));
    master.store.limit_features(2);
    assert_eq!(master.decide(newer).await, CommandOutcome::Unknown);
}
