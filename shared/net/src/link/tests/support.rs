use crate::link::{
    JoinApplication, JoinRefusal, LinkConfig, LinkError, LinkEvent, LinkLimits, LinkedMaster, MasterLink, MasterStatus,
    PeerId, WorkerLink, WorkerRegistry,
};
use crate::trust::{
    CertificateRequest, ClusterSecret, JoinToken, JoinedWorker, NodeName, NodeTrust, Pki, WorkerCredentials, node_name,
};
use crate::wire::{Lease, WorkerCommand, WorkerEvent};
use async_trait::async_trait;
use bytes::Bytes;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use quipu_spec::ids::{AttemptId, Epoch, JobId, NodeId, Role, ShardId, TokenId};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{MutexGuard, watch};
use uuid::Uuid;

/// The full path of the test that serves as the worker process's main function.
const CHILD_TEST: &str = "link::tests::sessions::inconsistent_limits_are_refused";
const CLUSTER_ID: &str = "link-tests";
/// Ten times the longest that any step here takes on a busy machine.
pub(super) const DEADLINE: Duration = Duration::from_secs(30);

/// Serialises the tests that hold the process's link, if they share a process.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(super) async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, future).await {
        Ok(value) => value,
        Err(_) => panic!("{what} took longer than {DEADLINE:?}"),
    }
}

/// Polls until a condition holds.
pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let mut looks = tokio::time::interval(Duration::from_millis(5));
    within(what, async {
        while !holds() {
            looks.tick().await;
        }
    })
    .await;
}

pub(super) fn lease(attempt: u64) -> Lease {
    Lease { epoch: Epoch(1), job: JobId(1), shard: ShardId(1), attempt: AttemptId(attempt) }
}

/// Asks a worker process to answer with `ShardAccepted`.
pub(super) fn ping(attempt: u64) -> WorkerCommand {
    WorkerCommand::AcknowledgeShard { lease: lease(attempt) }
}

pub(super) fn bulk(bytes: usize) -> WorkerCommand {
    WorkerCommand::DeliverInput { lease: lease(0), offset: 0, bytes: Bytes::from(vec![7; bytes]) }
}

pub(super) fn trust_of(secret: &ClusterSecret, name: NodeName) -> Arc<NodeTrust> {
    Arc::new(NodeTrust::new(secret, CLUSTER_ID, name, &Pki::Derived, SystemTime::now()).unwrap())
}

/// The zone of workers that join with a token from [`Cluster::join_token`].
pub(super) const MASTER_ZONE: &str = "rack 2, left";

/// A registry in memory.
#[derive(Default)]
pub(super) struct Members {
    inner: Mutex<MembersInner>,
}

#[derive(Default)]
struct MembersInner {
    /// The digest of the secret and the remaining uses, by token id.
    tokens: BTreeMap<TokenId, ([u8; 32], u32)>,
    members: BTreeMap<NodeId, JoinedWorker>,
    last: u64,
}

impl Members {
    pub(super) fn all(&self) -> Vec<JoinedWorker> {
        self.inner.lock().members.values().cloned().collect()
    }

    pub(super) fn revoke(&self, node_id: &NodeId) {
        self.inner.lock().members.remove(node_id).expect("a member");
    }

    /// Signs a certificate as if the time were `now`.
    pub(super) fn sign(
        &self,
        cluster: &Cluster,
        worker: &JoinedWorker,
        now: SystemTime,
        life: Duration,
    ) -> WorkerCredentials {
        let request = CertificateRequest::new().unwrap();
        let master = trust_of(&cluster.secret, cluster.name.clone());
        let (certificate, authorities) = master.sign_worker(&request.der, worker, now, life).unwrap();
        request.granted(certificate.to_vec(), authorities.iter().map(|authority| authority.to_vec()).collect()).unwrap()
    }
}

#[async_trait]
impl WorkerRegistry for Members {
    async fn join(&self, application: JoinApplication<'_>) -> Result<JoinedWorker, JoinRefusal> {
        let mut inner = self.inner.lock();
        let node_id = application.node_id.clone();
        let (digest, uses) = inner.tokens.get_mut(&application.token).ok_or(JoinRefusal::BadToken)?;
        if *digest != application.secret || *uses == 0 {
            return Err(JoinRefusal::BadToken);
        }
        *uses -= 1;
        if inner.members.contains_key(&node_id) {
            return Err(JoinRefusal::NodeTaken(node_id));
        }
        inner.last += 1;
        let worker = JoinedWorker { node_id: node_id.clone(), number: inner.last, zone: MASTER_ZONE.into() };
        inner.members.insert(node_id, worker.clone());
        Ok(worker)
    }

    async fn renew(&self, worker: &JoinedWorker) -> Result<(), JoinRefusal> {
        if self.has(worker) { Ok(()) } else { Err(JoinRefusal::NotMember(worker.node_id.clone())) }
    }

    fn has(&self, worker: &JoinedWorker) -> bool {
        self.inner.lock().members.get(&worker.node_id) == Some(worker)
    }

    fn certificate_life(&self) -> Duration {
        Duration::from_secs(3600)
    }
}

pub(super) struct Cluster {
    pub(super) secret: ClusterSecret,
    /// Workers without the secret.
    pub(super) members: Arc<Members>,
    pub(super) master: MasterLink,
    address: SocketAddr,
    pub(super) name: NodeName,
    /// The term in which the master leads.
    pub(super) leads: Arc<Mutex<Option<u64>>>,
    _turn: MutexGuard<'static, ()>,
}

impl Cluster {
    pub(super) async fn start(limits: LinkLimits) -> Self {
        Self::start_at("127.0.0.1:0", limits).await
    }

    pub(super) async fn start_at(bind: &str, limits: LinkLimits) -> Self {
        let turn = TURN.lock().await;
        // If tests share a process, the previous test's link may still be shutting down.
        until("the end of the last link", || {
            let pids = ractor::registry::pid_registry::get_all_pids();
            !pids.iter().any(|cell| cell.get_id().is_local() && cell.supports_remoting())
        })
        .await;
        let secret = ClusterSecret::generate().unwrap();
        let name = node_name(Role::Master, &NodeId::random(Role::Master), Uuid::new_v4());
        let members = Arc::new(Members::default());
        let registry = Some(Arc::clone(&members) as Arc<dyn WorkerRegistry>);
        let leads = Arc::new(Mutex::new(Some(0)));
        let now = Arc::clone(&leads);
        let status = Arc::new(move || MasterStatus { leads: *now.lock(), ..MasterStatus::default() });
        let config = LinkConfig { limits, registry, status, ..LinkConfig::new(trust_of(&secret, name.clone())) };
        let (master, address) = within("the start", async {
            loop {
                match MasterLink::start(bind.parse().unwrap(), config.clone()).await {
                    Err(LinkError::AlreadyRunning) => tokio::task::yield_now().await,
                    started => break started.unwrap(),
                }
            }
        })
        .await;
        Self { secret, members, master, address, name, leads, _turn: turn }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Creates a join token for `uses` workers.
    pub(super) fn join_token(&self, uses: u32) -> JoinToken {
        let authority = trust_of(&self.secret, self.name.clone()).fingerprint().unwrap();
        let secret = JoinToken::new_secret().unwrap();
        let mut inner = self.members.inner.lock();
        let id = TokenId(inner.tokens.len() as u64 + 1);
        inner.tokens.insert(id, (JoinToken::digest_of(&secret), uses));
        JoinToken { id, authority, secret }
    }

    /// Returns a valid worker identity of this cluster, for insider attacks.
    pub(super) fn worker_trust(&self) -> Arc<NodeTrust> {
        trust_of(&self.secret, node_name(Role::Worker, &NodeId::random(Role::Worker), Uuid::new_v4()))
    }

    pub(super) async fn event(&self) -> LinkEvent<WorkerEvent> {
        within("the next event", self.master.recv()).await.expect("the link runs")
    }

    pub(super) async fn connected(&self) -> (PeerId, NodeName) {
        match self.event().await {
            LinkEvent::Connected { peer, node_name, .. } => (peer, node_name),
            other => panic!("expected a connect, got {other:?}"),
        }
    }

    pub(super) async fn disconnected(&self, expected: PeerId) {
        match self.event().await {
            LinkEvent::Disconnected { peer, .. } if peer == expected => {}
            other => panic!("expected the disconnect of {expected}, got {other:?}"),
        }
    }

    pub(super) async fn accepted(&self, from: PeerId, attempt: u64) {
        match self.event().await {
            LinkEvent::Frame { peer, message: WorkerEvent::ShardAccepted(got) } => {
                assert_eq!((peer, got), (from, lease(attempt)));
            }
            other => panic!("expected answer {attempt} of {from}, got {other:?}"),
        }
    }

    /// Sends a ping and waits for its answer.
    pub(super) async fn round_trip(&self, peer: PeerId, attempt: u64) {
        self.master.send(peer, ping(attempt)).unwrap();
        self.accepted(peer, attempt).await;
    }

    /// Asserts that a well-behaved worker can still connect and exchange messages, as it must after every attack.
    pub(super) async fn still_serves(&self) {
        let _worker = WorkerProcess::start(self, "bystander", Uuid::new_v4());
        let (peer, _) = self.connected().await;
        self.round_trip(peer, 1).await;
    }
}

/// A worker in a process of its own, killed when dropped.
pub(super) struct WorkerProcess {
    child: Child,
}

impl WorkerProcess {
    pub(super) fn start(cluster: &Cluster, id: &str, boot_id: Uuid) -> Self {
        Self::start_with(cluster, id, boot_id, &[cluster.address()])
    }

    pub(super) fn start_with(cluster: &Cluster, id: &str, boot_id: Uuid, masters: &[SocketAddr]) -> Self {
        let masters: Vec<String> = masters.iter().map(SocketAddr::to_string).collect();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", CHILD_TEST, "--nocapture"])
            .env("LINK_TEST_SECRET", &*cluster.secret.to_line())
            .env("LINK_TEST_ID", id)
            .env("LINK_TEST_BOOT", boot_id.to_string())
            .env("LINK_TEST_MASTERS", masters.join(","))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        Self { child }
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The id of a worker process that uses [`long_timeouts`].
pub(super) const LONG_TIMEOUTS_ID: &str = "worker-long-timeouts";

/// Returns limits whose timeouts and longest pause outlast every wait of a test, so none can cause an awaited event.
pub(super) fn long_timeouts() -> LinkLimits {
    let long = 10 * DEADLINE;
    LinkLimits {
        handshake_timeout: long,
        preauth_timeout: long,
        idle_timeout: long,
        write_stall_timeout: long,
        redial_pause_max: long,
        ..LinkLimits::default()
    }
}

/// Runs a worker if this process was started as one. The worker exits when its parent's end of stdin closes.
pub(super) fn ran_as_worker() -> bool {
    let Ok(secret) = std::env::var("LINK_TEST_SECRET") else { return false };
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(0);
    });
    let secret = ClusterSecret::parse(secret.as_bytes(), "environment".as_ref()).unwrap();
    let id = NodeId::try_from(std::env::var("LINK_TEST_ID").unwrap()).unwrap();
    let boot_id = std::env::var("LINK_TEST_BOOT").unwrap().parse().unwrap();
    let masters: BTreeSet<SocketAddr> =
        std::env::var("LINK_TEST_MASTERS").unwrap().split(',').map(|address| address.parse().unwrap()).collect();
    let trust = trust_of(&secret, node_name(Role::Worker, &id, boot_id));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let limits = if id.as_str() == LONG_TIMEOUTS_ID {
        long_timeouts()
    } else {
        LinkLimits { idle_timeout: Duration::from_secs(6), ..LinkLimits::default() }
    };
    runtime.block_on(serve(trust, masters, limits));
    true
}

/// Answers each acknowledgement with `ShardAccepted`, and `FetchOutput` with `offset` bytes. Echoes the term of a
/// replicated master on connect.
async fn serve(trust: Arc<NodeTrust>, masters: BTreeSet<SocketAddr>, limits: LinkLimits) {
    let (_keep, masters) = watch::channel(masters);
    let link = WorkerLink::start(LinkConfig { limits, ..LinkConfig::new(trust) }, masters).await.unwrap();
    while let Some(event) = link.recv().await {
        let (peer, message) = match event {
            LinkEvent::Frame { peer, message } => (peer, message),
            LinkEvent::Connected { peer, master: Some(LinkedMaster { leads, .. }), .. } if leads != Some(0) => {
                let _ =
                    link.send(peer, WorkerEvent::ShardProgressed { lease: lease(0), rows_done: leads.unwrap_or(0) });
                continue;
            }
            _ => continue,
        };
        // A send fails if the link has just closed, which the master sees too.
        let _ = match message {
            WorkerCommand::AcknowledgeShard { lease } => link.send(peer, WorkerEvent::ShardAccepted(lease)),
            WorkerCommand::FetchOutput { lease, offset } => {
                let bytes = Bytes::from(vec![8; offset as usize]);
                link.send(peer, WorkerEvent::OutputDelivered { lease, offset, bytes })
            }
            WorkerCommand::CancelAttempt { .. } => {
                link.close(peer);
                Ok(())
            }
            _ => Ok(()),
        };
    }
}
