//! A master as a node of a cluster: gossip announces it, links carry leases, HTTP serves clients.

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use quipu_api::service::JobState;
use quipu_calc::formula::FunctionLibrary;
use quipu_master_core::access::audit::AuditLog;
use quipu_master_core::access::tokens::TokenTable;
use quipu_master_core::access::workers::JoinedWorkers;
use quipu_master_core::dispatcher::{DispatcherArgs, DispatcherHandle, Tunables, WorkerConnection};
use quipu_master_core::input::uploads::Uploads;
use quipu_master_core::jobs::admission::Admission;
use quipu_master_core::jobs::entry::JobTable;
use quipu_master_core::jobs::opening::{JobOpener, ResultStorage};
use quipu_master_core::jobs::recheck::SignBytes;
use quipu_master_core::leadership::Leadership;
use quipu_master_core::library::LibraryTable;
use quipu_master_core::metrics::StoreCollector;
use quipu_master_core::metrics::cluster::{CertificateCollector, GossipCollector, LinkCollector, NodesCollector};
use quipu_master_core::metrics::jobs::JobsCollector;
use quipu_master_core::metrics::schedules::SchedulesCollector;
use quipu_master_core::nodes::{GossipNode, NodeTable};
use quipu_master_core::rivals::{Lookout, Rival};
use quipu_master_core::schedules::spec_of;
use quipu_master_core::service::{MasterGroup, MasterService};
use quipu_master_core::tree::{LeadersTree, MasterTree, NodeTree};
use quipu_master_core::webhooks::{KeyOf, NoticeCollector, NoticeCounts, Notifier, WebhookHosts};
use quipu_master_replication::metrics::MastersCollector;
use quipu_master_replication::network::LogNetwork;
use quipu_master_replication::raft::{LogMember, go_on_alone};
use quipu_master_replication::repair::RepairNotes;
use quipu_master_replication::replicas::LocalBlobs;
use quipu_master_replication::{LogPeers, PeersConfig, PeersError, SharedLog};
use quipu_master_server::http;
use quipu_master_server::http::{HttpConfig, HttpError};
use quipu_master_store::disk_space::DiskWatch;
use quipu_master_store::ledger::{ByteLedger, StoredKind};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::ScheduleRecord;
use quipu_master_store::sequencer::Observer;
use quipu_master_store::{Layout, Opened, Store, StoreError, blobs};
use quipu_net::link::{
    LinkConfig, LinkError, LinkEvent, MasterChannel, MasterLink, MasterStatus, PeerId, WorkerRegistry,
};
use quipu_net::membership::identity::LABEL_BYTES_MAX;
use quipu_net::membership::{
    DownReason, Gossip, GossipConfig, GossipError, GossipHandle, Member, MemberEvent, Membership,
};
use quipu_net::trust::{JoinedWorker, NodeName, node_name};
use quipu_net::wire::{Hello, WorkerCommand, WorkerEvent};
use quipu_node::config::{LimitsConfig, NamespaceQuota, SLOTS_MAX, SchedulerSettings, WEIGHT_MAX};
use quipu_node::files::SharedFolders;
use quipu_node::live::Live;
use quipu_node::objects::ObjectStores;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{NodeId, Role, ScheduleId, WorkerId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub struct MasterNodeConfig {
    /// Its gossip. The addresses of link and HTTP in its identity are filled in once they are bound.
    pub gossip: GossipConfig,
    pub link: LinkConfig,
    /// The address for workers' links; port 0 picks a free one.
    pub rpc: SocketAddr,
    /// Its HTTP server. The tokens of its store and the audit log are filled in.
    pub http: HttpConfig,
    /// The limits; those of `http` are taken from here.
    pub limits: LimitsConfig,
    pub scheduler: SchedulerSettings,
    pub namespaces: BTreeMap<Namespace, NamespaceQuota>,
    /// Functions that all formulas may call.
    pub functions: FunctionLibrary,
    /// Hosts that may be told of the ends of jobs.
    pub webhook_hosts: Vec<String>,
    /// Signs what they get.
    pub webhook_key: KeyOf,
    pub data_dir: PathBuf,
    /// Set where several masters share a job log.
    pub peers: Option<PeersConfig>,
    /// Folders whose tables may be opened by their paths.
    pub shared_paths: Vec<PathBuf>,
    pub stores: Arc<ObjectStores>,
}

#[derive(Debug, thiserror::Error)]
pub enum MasterNodeError {
    #[error(transparent)]
    Gossip(#[from] GossipError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("start the master's actors: {0}")]
    Spawn(#[from] ractor::SpawnErr),
    /// Both would have the same workers, and neither the other's jobs.
    #[error(
        "master {0} runs in this cluster, with a store of its own. To share that, give this one an empty data folder and \
         --join; to replace it, stop it first; to run beside it, give this one another --cluster-id and no seed of that cluster"
    )]
    Rival(Rival),
    #[error(transparent)]
    Peers(PeersError),
    /// It can't follow the others any more.
    #[error("this master takes part in the job log no more: {0}")]
    LogEnded(String),
    /// Restarts did not help.
    #[error("the master's supervisor gave up; the log says why")]
    GaveUp,
}

impl From<PeersError> for MasterNodeError {
    fn from(error: PeersError) -> Self {
        match error {
            PeersError::Link(error) => Self::Link(error),
            PeersError::Store(error) => Self::Store(error),
            error => Self::Peers(error),
        }
    }
}

pub struct MasterNode {
    tuner: MasterTuner,
    gossip: GossipHandle,
    link: Arc<MasterLink>,
    rpc_addr: SocketAddr,
    tree: NodeTree,
    log: Option<SharedLog>,
    http_addr: SocketAddr,
    http_stop: CancellationToken,
    http_task: JoinHandle<()>,
    tasks: Vec<JoinHandle<()>>,
}

/// Changes the settings of a running master that `LIVE_KEYS` of the configuration names.
#[derive(Clone)]
pub struct MasterTuner {
    http_limits: Live<LimitsConfig>,
    admission: Live<Admission>,
    tunables: Live<Tunables>,
    ledger: Arc<ByteLedger>,
    dispatcher: watch::Receiver<Option<DispatcherHandle>>,
}

impl MasterTuner {
    pub fn apply(
        &self,
        limits: &LimitsConfig,
        scheduler: &SchedulerSettings,
        namespaces: &BTreeMap<Namespace, NamespaceQuota>,
    ) {
        self.http_limits.set(limits.clone());
        // Admitted jobs are parsed again when they are served, so the limits on their formulas must not change.
        let Admission { limits: LimitsConfig { formula, .. }, tokens, folders, stores, webhooks, library, .. } =
            (*self.admission.get()).clone();
        let limits = LimitsConfig { formula, ..limits.clone() };
        self.admission.set(Admission {
            tokens,
            stores,
            webhooks,
            library,
            ..Admission::new(&limits, namespaces, folders)
        });
        self.tunables.set(Tunables::new(scheduler, namespaces));
        self.ledger.set_quotas(&limits, namespaces);
        if let Some(dispatcher) = &*self.dispatcher.borrow() {
            // A dispatcher that is being restarted begins with the new tunables.
            dispatcher.tunables_changed();
        }
    }
}

impl MasterNode {
    /// Binds the sockets and starts the actors. Must be called within a tokio runtime. Fails where an address can't be
    /// bound or the data folder can't be used.
    pub async fn start(mut config: MasterNodeConfig) -> Result<Self, MasterNodeError> {
        // Errors leave this path out: as a relative one it could be any word.
        if let Ok(absolute) = std::path::absolute(&config.data_dir) {
            config.data_dir = absolute;
        }
        let limits = &config.limits;
        config.http.limits = limits.clone();
        let jobs = Arc::new(JobTable::new(limits.retention_ms, false));
        let metrics = Arc::clone(&config.http.metrics);
        let disk = DiskWatch::new(config.data_dir.clone(), limits.disk_free_min_bytes);
        // Unbounded: each is a request of an operator.
        let (expelled, expulsions) = mpsc::unbounded_channel();
        let election_ms = config.peers.as_ref().map(|peers| peers.election_ms);
        let peers = config.peers.map(|peers| LogPeers::bind(peers, &config.link.trust)).transpose()?;
        let network = peers.as_ref().map(|peers| peers.network.clone()).zip(election_ms);
        let opened = Opened::on_disk(&config.data_dir)?.measured_by(&metrics.store).waiting_for(disk.clone());
        let Followed { store, tokens, library, member, notes } =
            open_store(opened, &config.data_dir, limits, config.functions, &jobs, expelled, network)?;
        let layout = Layout::new(&config.data_dir);
        let ledger = Arc::new(ByteLedger::new(disk, limits, &config.namespaces));
        count_results(&layout.results(), &jobs, &ledger);
        for (schedule, record) in store.schedules()? {
            count_schedule(schedule, &record, &ledger);
        }
        let uploads = Uploads::open(layout.uploads(), limits.upload_bytes_max, Arc::clone(&ledger))
            .map_err(|error| StoreError::io("open the folder of uploads", layout.uploads(), error))?;
        let uploads = Arc::new(uploads);
        let audit = AuditLog::open(&layout.audit(), limits.audit_bytes_max)
            .map_err(|error| StoreError::io("open the audit log", layout.audit(), error))?;
        (config.http.token_table, config.http.audit) = (Arc::clone(&tokens), Some(audit));
        config.http.memory = Some(Arc::clone(ledger.memory()));
        config.http.store = Some(Arc::clone(&store));
        let folders = SharedFolders::Below(config.shared_paths);
        let webhooks = Arc::new(WebhookHosts::new(&config.webhook_hosts));
        let admission = Admission {
            tokens: Arc::clone(&tokens),
            webhooks: Arc::clone(&webhooks),
            library: Arc::clone(&library),
            stores: config.stores,
            ..Admission::new(limits, &config.namespaces, folders)
        };
        config.http.data_dir = Some(config.data_dir.clone());
        let trust = Arc::clone(&config.link.trust);
        let sign: SignBytes = Arc::new(move |bytes| trust.sign_bytes(bytes));
        let opener = JobOpener {
            store,
            admission: Live::new(admission),
            uploads: Some(Arc::clone(&uploads)),
            results: ResultStorage::Disk { folder: layout.results(), job_bytes_max: limits.job_spool_bytes_max },
            ledger: Arc::clone(&ledger),
            sign: Some(sign),
        };
        let args = DispatcherArgs {
            tunables: Live::new(Tunables::new(&config.scheduler, &config.namespaces)),
            formula_limits: opener.admission.get().limits.formula.clone(),
            jobs: Arc::clone(&jobs),
            nodes: Arc::new(NodeTable::new(limits.nodes_gone_ms)),
            opener: opener.clone(),
            jobs_active_max: limits.jobs_active_max,
            jobs_kept_max: limits.jobs_kept_max,
            catch_up_max: limits.catch_up_max,
            disk_wait: Duration::from_millis(limits.disk_wait_ms),
            shared_files: false,
            metrics: metrics.dispatch.clone(),
        };
        let nodes = Arc::clone(&args.nodes);
        config.http.pages.uploads.clone_from(&opener.uploads);
        let http_limits = Live::new(config.http.limits.clone());
        config.http.live = Some(http_limits.clone());
        let (tunables, admission) = (args.tunables.clone(), opener.admission.clone());
        let node_id = config.gossip.identity.node_id.clone();
        let log = match peers.zip(member) {
            Some((peers, member)) => {
                let (store, ledger) = (Arc::clone(&opener.store), Arc::clone(&ledger));
                let local = LocalBlobs { store, results: layout.results(), uploads, ledger };
                Some(peers.take_part(member, &node_id, local, Arc::clone(&jobs), notes).await?)
            }
            None => None,
        };
        // All that depends on who leads goes by this.
        let leadership = log.as_ref().map_or_else(Leadership::alone, |log| log.leadership.clone());
        let tree = match log {
            None => NodeTree::Alone(MasterTree::start(args).await?),
            Some(_) => {
                let (store, ledger, jobs) = (Arc::clone(&opener.store), Arc::clone(&ledger), Arc::clone(&jobs));
                let before = Box::new(move || read_again(&store, &ledger, &jobs));
                NodeTree::Shared(LeadersTree::start(args, leadership.clone(), before))
            }
        };
        metrics.add(JobsCollector { jobs: Arc::clone(&jobs), admission: opener.admission.clone() });
        metrics.add(MastersCollector(log.as_ref().map(|log| Arc::downgrade(&log.members)).unwrap_or_default()));
        metrics.add(SchedulesCollector { jobs: Arc::clone(&jobs) });
        metrics.add(NodesCollector { nodes: Arc::clone(&nodes) });
        metrics.add(StoreCollector { store: Arc::downgrade(&opener.store), ledger: Arc::clone(&ledger) });
        metrics.add(CertificateCollector { trust: Arc::clone(&config.link.trust) });
        let joined = Arc::new(JoinedWorkers::new(Arc::clone(&opener.store), config.link.trust.fingerprint(), limits));
        config.link.registry = Some(Arc::clone(&joined) as Arc<dyn WorkerRegistry>);
        let tuner = MasterTuner { http_limits, admission, tunables, ledger, dispatcher: tree.dispatcher() };
        let service = Arc::new(MasterService {
            dispatcher: tree.dispatcher(),
            jobs,
            nodes: Arc::clone(&nodes),
            opener,
            tokens,
            joined: Some(joined),
            masters: log.as_ref().map(|log| Arc::clone(&log.members) as Arc<dyn MasterGroup>),
            eval: Arc::clone(&config.http.eval),
        });
        if let Some(log) = &log {
            let channel =
                MasterChannel::new(Arc::clone(&config.link.trust), http::PROTOCOL).map_err(LinkError::from)?;
            config.http.peers =
                Some(http::MasterPeers { leadership: leadership.clone(), channel, patience: log.election() * 3 });
        }
        nodes.follow(node_id, leadership.clone());
        let (led, store) = (leadership.clone(), Arc::clone(&service.opener.store));
        config.link.status = Arc::new(move || MasterStatus { store: store.id(), leads: led.term() });
        let store = Arc::clone(&service.opener.store);
        let counts = Arc::new(NoticeCounts::default());
        metrics.add(NoticeCollector(Arc::clone(&counts)));
        let notifier = (!webhooks.is_empty()).then(|| {
            let table = Arc::clone(&service.jobs);
            Notifier {
                store: Arc::clone(&service.opener.store),
                service: Arc::<MasterService>::clone(&service),
                leadership: leadership.clone(),
                has_ended: Box::new(move |job| table.index(|index| index.state(job)).map(JobState::is_final)),
                hosts: webhooks,
                key_of: config.webhook_key,
                limits: limits.clone(),
                counts,
            }
        });
        let (link, rpc_addr) = MasterLink::start(config.rpc, config.link).await?;
        let link = Arc::new(link);
        metrics.add(LinkCollector { link: Arc::downgrade(&link) });
        let http_stop = CancellationToken::new();
        let (http_addr, http_task) = http::serve(config.http, service, http_stop.clone().cancelled_owned()).await?;
        config.gossip.identity.rpc = Some(rpc_addr);
        config.gossip.identity.http = Some(http_addr);
        config.gossip.identity.log = log.as_ref().map(SharedLog::address);
        // A master that has not joined the others yet has no jobs of its own to lose.
        let has_store = log.as_ref().is_none_or(SharedLog::has_store);
        config.gossip.identity.store = has_store.then(|| store.id());
        let (verdict, has_seeds) = (config.gossip.verdict_after(), !config.gossip.seeds.is_empty());
        let gossip = Gossip::start(config.gossip).await?;
        let lookout = Lookout { gossip: gossip.clone(), store: Arc::clone(&store), verdict };
        if has_store
            && has_seeds
            && let Some(rival) = lookout.first().await
        {
            gossip.leave().await;
            return Err(MasterNodeError::Rival(rival));
        }
        metrics.add(GossipCollector { gossip: gossip.clone() });
        let mut tasks = vec![
            tokio::spawn(pump(
                Arc::clone(&link),
                tree.dispatcher(),
                leadership.clone(),
                expulsions,
                limits.worker_messages_per_s_max,
            )),
            tokio::spawn(follow_gossip(gossip.clone(), Arc::clone(&nodes))),
            tokio::spawn(lookout.watch(nodes, leadership)),
        ];
        if let Some(log) = &log {
            tasks.extend(log.follow(&gossip));
        }
        tasks.extend(notifier.map(|notifier| tokio::spawn(notifier.run())));
        Ok(Self { tuner, gossip, link, rpc_addr, tree, log, http_addr, http_stop, http_task, tasks })
    }

    pub fn tuner(&self) -> MasterTuner {
        self.tuner.clone()
    }

    pub fn http_addr(&self) -> SocketAddr {
        self.http_addr
    }

    pub fn rpc_addr(&self) -> SocketAddr {
        self.rpc_addr
    }

    pub fn gossip_addr(&self) -> SocketAddr {
        self.gossip.local_addr()
    }

    /// Waits until this master belongs to those whose log it joins, and knows who leads. At once where it joins nobody.
    pub async fn joined(&self) {
        if let Some(log) = &self.log {
            log.joined().await;
        }
    }

    /// Serves until `shutdown` resolves. Jobs that have not ended stay in the data folder. Fails where the supervisor
    /// gives up.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), MasterNodeError> {
        let outcome = tokio::select! {
            () = shutdown => Ok(()),
            () = self.tree.failed() => Err(MasterNodeError::GaveUp),
            why = SharedLog::ended(self.log.as_ref()) => Err(MasterNodeError::LogEnded(why)),
        };
        tracing::info!("stopping");
        if let Some(log) = &self.log {
            log.hand_over().await;
        }
        self.gossip.leave().await;
        self.tree.stop().await;
        self.http_stop.cancel();
        // The server's task ends with its requests; a panic of it is logged where it happens.
        let _ = self.http_task.await;
        self.link.stop().await;
        for task in self.tasks {
            task.abort();
        }
        tracing::info!("stopped");
        outcome
    }
}

/// The store, and the tables that follow it.
struct Followed {
    store: Arc<Store>,
    tokens: Arc<TokenTable>,
    library: Arc<LibraryTable>,
    /// Set where others share it.
    member: Option<LogMember>,
    notes: RepairNotes,
}

/// Starts the job log of a data folder, and puts every job, token and function into its table. From then on the tables
/// follow the log; `expelled` hears of workers whose links are to be closed.
fn open_store(
    mut opened: Opened,
    data_dir: &std::path::Path,
    limits: &LimitsConfig,
    functions: FunctionLibrary,
    jobs: &Arc<JobTable>,
    expelled: mpsc::UnboundedSender<NodeId>,
    network: Option<(LogNetwork, u64)>,
) -> Result<Followed, StoreError> {
    if network.is_none() && opened.is_shared()? {
        go_on_alone(&mut opened, data_dir)?;
    }
    let mut count = 0_u64;
    opened.jobs(&mut |job, record| {
        jobs.index(|index| index.apply(job, Some(&record)));
        count += 1;
        true
    })?;
    let (paused, is_queue_paused) = opened.pauses()?;
    jobs.index(|index| {
        index.begin_counting();
        index.pause(paused, is_queue_paused);
    });
    let tokens = Arc::new(TokenTable::new(opened.tokens()?, limits.tokens_max, limits.token_requests_per_s_max));
    let library = Arc::new(LibraryTable::new(functions, opened.functions()?));
    let (job_table, token_table, function_table) = (Arc::clone(jobs), Arc::clone(&tokens), Arc::clone(&library));
    let notes = RepairNotes::default();
    let noted = network.is_some().then(|| notes.clone());
    let observer: Observer = Arc::new(move |changes| {
        job_table.apply(changes);
        token_table.apply(changes);
        function_table.apply(changes);
        noted.iter().for_each(|notes| notes.apply(changes));
        for node in &changes.expelled {
            // Without a receiver the master stops, and with it every link.
            let _ = expelled.send(node.clone());
        }
    });
    let (store, member) = match network {
        Some((network, election_ms)) => {
            let (store, member) = LogMember::open(opened, data_dir, network, observer, election_ms)?;
            (store, Some(member))
        }
        None => (opened.start(observer)?, None),
    };
    tracing::info!(jobs = count, store = %store.id(), path = %data_dir.display(), "job log opened");
    Ok(Followed { store: Arc::new(store), tokens, library, member, notes })
}

/// Reads the state that a new leader needs and that a follower does not keep up to date.
fn read_again(store: &Store, ledger: &ByteLedger, jobs: &JobTable) -> Result<(), StoreError> {
    let (paused, is_queue_paused) = store.pauses()?;
    jobs.index(|index| index.pause(paused, is_queue_paused));
    ledger.schedules(None).into_iter().for_each(|schedule| ledger.schedule_removed(schedule));
    for (schedule, record) in store.schedules()? {
        count_schedule(schedule, &record, ledger);
    }
    Ok(())
}

/// Counts the results that are there already.
fn count_results(results: &std::path::Path, jobs: &JobTable, ledger: &ByteLedger) {
    for job in blobs::jobs(results) {
        if let Some(namespace) = jobs.index(|index| index.namespace_of(job)) {
            ledger.results_found(job, &namespace, blobs::stored_bytes(results, job));
        }
    }
}

/// Counts a schedule that is there already. One that does not read can't be followed, and the log says so.
fn count_schedule(schedule: ScheduleId, record: &ScheduleRecord, ledger: &ByteLedger) {
    let Ok(spec) = spec_of(record) else { return };
    let namespace = spec.job.queue.namespace;
    if let Some(charge) = ledger.found(&namespace, StoredKind::Schedules, record.spec.len() as u64) {
        ledger.schedule_added(schedule, namespace, charge);
    }
}

struct RemoteLink {
    link: Arc<MasterLink>,
    peer: PeerId,
    holds_secret: bool,
}

impl WorkerConnection for RemoteLink {
    fn send(&self, command: WorkerCommand) {
        if let Err(error) = self.link.send(self.peer, command) {
            tracing::warn!(peer = %self.peer, %error, "message to a worker not sent, its link is closed");
            self.link.close(self.peer);
        }
    }

    fn close(&self) {
        self.link.close(self.peer);
    }

    fn holds_secret(&self) -> bool {
        self.holds_secret
    }
}

/// The identity of a link's peer, from its certificate.
struct Certified {
    name: NodeName,
    /// Set for a worker without the secret.
    joined: Option<JoinedWorker>,
    /// Counts the messages of such a one.
    rate: Option<DefaultDirectRateLimiter>,
}

impl Certified {
    fn new(name: NodeName, joined: Option<JoinedWorker>, messages_per_s_max: u32) -> Self {
        let quota = Quota::per_second(NonZeroU32::new(messages_per_s_max).unwrap_or(NonZeroU32::MIN));
        let rate = joined.as_ref().map(|_| RateLimiter::direct(quota));
        Self { name, joined, rate }
    }

    /// Refuses a worker's event that is too large, or that names another node.
    fn hear(&self, event: WorkerEvent) -> Result<WorkerEvent, String> {
        if self.rate.as_ref().is_some_and(|rate| rate.check().is_err()) {
            return Err("it sends more messages than limits.worker_messages_per_s_max".into());
        }
        match event {
            WorkerEvent::Joined(hello) => self.vet(hello).map(WorkerEvent::Joined),
            event => Ok(event),
        }
    }

    /// Checks a worker's `Hello` against its certificate. One without the secret stands where its join token said,
    /// and takes no more than a sound configuration allows.
    fn vet(&self, mut hello: Hello) -> Result<Hello, String> {
        if node_name(Role::Worker, &hello.node_id, hello.boot_id) != self.name {
            return Err(format!("it says that it is {}, and is {}", hello.node_id, self.name));
        }
        if hello.version.len().max(hello.zone.len()) > LABEL_BYTES_MAX {
            return Err(format!("its version or zone is longer than {LABEL_BYTES_MAX} bytes"));
        }
        if let Some(joined) = &self.joined {
            if hello.node_id != joined.node_id {
                return Err(format!("it says that it is {}, and is {}", hello.node_id, joined.node_id));
            }
            hello.zone.clone_from(&joined.zone);
            hello.slots = hello.slots.min(SLOTS_MAX);
            hello.weight = hello.weight.min(WEIGHT_MAX);
        }
        Ok(hello)
    }
}

/// Carries messages between link and dispatcher. When the dispatcher is restarted, every link is closed: workers
/// connect again and introduce themselves to the new one. Likewise when this master begins or ceases to lead: workers learn
/// of it as they connect. While it does not lead, it hears nobody.
async fn pump(
    link: Arc<MasterLink>,
    mut dispatchers: watch::Receiver<Option<DispatcherHandle>>,
    mut leadership: Leadership,
    mut expulsions: mpsc::UnboundedReceiver<NodeId>,
    messages_per_s_max: u32,
) {
    let mut peers: BTreeMap<PeerId, Certified> = BTreeMap::new();
    dispatchers.borrow_and_update();
    loop {
        let event = tokio::select! {
            event = link.recv() => event,
            changed = dispatchers.changed() => {
                if changed.is_err() {
                    return;
                }
                dispatchers.borrow_and_update();
                for peer in peers.keys() {
                    link.close(*peer);
                }
                continue;
            }
            _ = leadership.changed() => {
                link.close_all();
                continue;
            }
            Some(expelled) = expulsions.recv() => {
                let is_its = |certified: &Certified| {
                    certified.joined.as_ref().is_some_and(|joined| joined.node_id == expelled)
                };
                let dispatcher = dispatchers.borrow().clone();
                for (peer, _) in peers.iter().filter(|(_, certified)| is_its(certified)) {
                    // At once: what it has sent and nobody has read counts no more.
                    if let Some(dispatcher) = &dispatcher {
                        dispatcher.worker_expelled(WorkerId(peer.0));
                    }
                }
                link.close_joined(&expelled);
                continue;
            }
        };
        let Some(event) = event else { return };
        let dispatcher = dispatchers.borrow().clone();
        match event {
            LinkEvent::Connected { peer, node_name, joined, .. } => {
                tracing::debug!(peer = %peer, node = node_name.as_str(), "link opened");
                let holds_secret = joined.is_none();
                peers.insert(peer, Certified::new(node_name, joined, messages_per_s_max));
                if let Some(dispatcher) = dispatcher.filter(|_| leadership.is_here()) {
                    let link = RemoteLink { link: Arc::clone(&link), peer, holds_secret };
                    dispatcher.worker_connected(WorkerId(peer.0), Arc::new(link));
                }
            }
            LinkEvent::Disconnected { peer, is_replaced } => {
                peers.remove(&peer);
                match dispatcher {
                    Some(dispatcher) if is_replaced => dispatcher.worker_replaced(WorkerId(peer.0)),
                    Some(dispatcher) => dispatcher.worker_disconnected(WorkerId(peer.0)),
                    None => {}
                }
            }
            LinkEvent::Frame { peer, message } => {
                let Some(certified) = peers.get(&peer) else { continue };
                match (certified.hear(message), dispatcher) {
                    (Ok(message), Some(dispatcher)) => dispatcher.worker_said(WorkerId(peer.0), message),
                    (Ok(_), None) => {}
                    (Err(reason), _) => {
                        tracing::warn!(node = certified.name.as_str(), reason, "worker misbehaves, its link is closed");
                        peers.remove(&peer);
                        link.close(peer);
                        if let Some(dispatcher) = dispatchers.borrow().as_ref() {
                            dispatcher.worker_disconnected(WorkerId(peer.0));
                        }
                    }
                }
            }
        }
    }
}

async fn follow_gossip(gossip: GossipHandle, nodes: Arc<NodeTable>) {
    nodes.gossiped(&gossip_node(&gossip.me()));
    let told = move |event| match event {
        Some(MemberEvent::Up(member) | MemberEvent::NewGeneration { member, .. } | MemberEvent::Changed(member)) => {
            nodes.gossiped(&gossip_node(&member));
        }
        Some(MemberEvent::Down(member, reason)) => nodes.gossiped_down(member.id(), reason == DownReason::Left),
        Some(MemberEvent::ClockSkew { .. } | MemberEvent::Stranger { .. }) | None => {}
    };
    gossip.follow(told).await;
}

fn gossip_node(member: &Member) -> GossipNode {
    let facts = &member.identity;
    GossipNode {
        id: facts.node_id.clone(),
        role: facts.role,
        slots: facts.slots,
        zone: facts.zone.clone(),
        version: facts.version.clone(),
        gossip: member.gossip.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_net::host::HostLoad;
    use quipu_net::wire::{HeldShard, Lease};
    use quipu_spec::ids::{AttemptId, Epoch, Generation, JobId, ShardId};
    use uuid::Uuid;

    fn node(id: &str) -> NodeId {
        NodeId::try_from(id.to_owned()).unwrap()
    }

    fn hello(id: &str, boot_id: Uuid) -> Hello {
        let lease = Lease { epoch: Epoch(1), job: JobId(1), shard: ShardId(1), attempt: AttemptId(1) };
        Hello {
            node_id: node(id),
            generation: Generation(1),
            boot_id,
            slots: u32::MAX,
            credits: u32::MAX,
            zone: "throne".into(),
            weight: u32::MAX,
            version: "test".into(),
            protocol: quipu_net::PROTOCOL_VERSION,
            numerics: quipu_calc::NUMERICS_VERSION,
            store: None,
            held: vec![HeldShard { lease, first_row: 0, rows: 10 }],
        }
    }

    fn certified(id: &str, boot_id: Uuid, is_joined: bool) -> Certified {
        let joined = JoinedWorker { node_id: node(id), number: 1, zone: "rack-2".into() };
        Certified::new(node_name(Role::Worker, &node(id), boot_id), is_joined.then_some(joined), 100)
    }

    #[test]
    fn worker_is_who_its_certificate_says() {
        let boot_id = Uuid::new_v4();
        for is_joined in [true, false] {
            let certified = certified("guest", boot_id, is_joined);
            assert!(certified.vet(hello("guest", boot_id)).is_ok());
            assert!(certified.vet(hello("victim", boot_id)).is_err());
            assert!(certified.vet(hello("guest", Uuid::new_v4())).is_err());
            let endless = Hello { version: "v".repeat(1 << 20), ..hello("guest", boot_id) };
            assert!(certified.vet(endless).is_err());
        }
        // Both have one name on the link, and two among the nodes.
        assert!(certified("guest", boot_id, true).vet(hello("worker-guest", boot_id)).is_err());
    }

    #[test]
    fn worker_without_the_secret_chooses_neither_its_zone_nor_its_share() {
        let boot_id = Uuid::new_v4();
        let vetted = certified("guest", boot_id, true).vet(hello("guest", boot_id)).unwrap();
        assert_eq!((vetted.zone.as_str(), vetted.slots, vetted.weight), ("rack-2", SLOTS_MAX, WEIGHT_MAX));
        let own = certified("guest", boot_id, false).vet(hello("guest", boot_id)).unwrap();
        assert_eq!(own.zone, "throne");
    }

    #[test]
    fn flood_of_a_worker_without_the_secret_ends_its_link() {
        let load = || WorkerEvent::HostReported(HostLoad::default());
        let guest = certified("guest", Uuid::new_v4(), true);
        let heard = (0..100_000).take_while(|_| guest.hear(load()).is_ok()).count();
        assert!((100..100_000).contains(&heard), "{heard}");
        let own = certified("own", Uuid::new_v4(), false);
        assert!((0..1_000).all(|_| own.hear(load()).is_ok()));
    }
}
