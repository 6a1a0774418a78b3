//! Second stage of startup: joins the replicated log, starts the dispatcher, and builds the job service.

use super::config::MasterNodeConfig;
use super::dispatch_thread::DispatchThread;
use super::error::MasterNodeError;
use super::storage::{OpenReplica, StorageStage, reload_for_leader};
use super::tuner::MasterTuner;
use quipu_api::service::JobState;
use quipu_master_access::audit::AuditLog;
use quipu_master_access::webhook_hosts::WebhookHosts;
use quipu_master_cluster::joined_workers::JoinedWorkers;
use quipu_master_cluster::leadership::Leadership;
use quipu_master_cluster::metrics::{CertificateCollector, NodesCollector};
use quipu_master_cluster::nodes::NodeTable;
use quipu_master_core::dispatcher::{DispatcherArgs, Tunables};
use quipu_master_core::metrics::StoreCollector;
use quipu_master_core::metrics::jobs::JobsCollector;
use quipu_master_core::metrics::schedules::SchedulesCollector;
use quipu_master_core::scaling::{Autoscaler, ScaleCollector};
use quipu_master_core::service::{MasterGroup, MasterService};
use quipu_master_core::tree::{LeadersTree, MasterTree, NodeTree};
use quipu_master_jobs::admission::Admission;
use quipu_master_jobs::data_zones::DataZones;
use quipu_master_jobs::entry::JobTable;
use quipu_master_jobs::opening::{JobOpener, ResultStorage};
use quipu_master_jobs::recheck::SignBytes;
use quipu_master_replication::SharedLog;
use quipu_master_replication::metrics::MastersCollector;
use quipu_master_replication::replicas::LocalBlobs;
use quipu_master_server::http::{self, MasterPeers};
use quipu_master_server::webhooks::{NoticeCollector, NoticeCounts, Notifier};
use quipu_net::link::{LinkError, PeerChannel};
use quipu_node::files::SharedDirs;
use quipu_node::live::Live;
use quipu_spec::ids::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// A master whose actors run, but which clients and workers cannot reach yet.
pub(super) struct CoreStage {
    pub(super) service: Arc<MasterService>,
    pub(super) dispatch: DispatchThread,
    pub(super) tree: NodeTree,
    pub(super) tuner: MasterTuner,
    pub(super) leadership: Leadership,
    /// Set if the job log is replicated.
    pub(super) log: Option<SharedLog>,
    /// How a follower relays requests to the leader. Set if the job log is replicated.
    pub(super) relay: Option<MasterPeers>,
    pub(super) joined: Arc<JoinedWorkers>,
    /// The sender of webhooks, if any host is allowed. The next stage of startup runs it.
    pub(super) notifier: Option<Notifier>,
    pub(super) audit: AuditLog,
    pub(super) expulsions: mpsc::UnboundedReceiver<NodeId>,
}

impl CoreStage {
    pub(super) async fn start(storage: StorageStage, config: &MasterNodeConfig) -> Result<Self, MasterNodeError> {
        let webhooks = Arc::new(WebhookHosts::new(&config.webhook_hosts));
        let opener = job_opener(&storage, Arc::clone(&webhooks), config);
        let StorageStage { store, layout, tables, ledger, uploads, audit, expulsions, replica } = storage;
        let args = dispatcher_args(opener.clone(), Arc::clone(&tables.jobs), config);
        let nodes = Arc::clone(&args.nodes);
        let tunables = args.tunables.clone();
        let node_id = &config.gossip.identity.node_id;

        let log = match replica {
            Some(OpenReplica { peers, member, notes }) => {
                let local = LocalBlobs {
                    store: Arc::clone(&store),
                    results: layout.results(),
                    uploads,
                    ledger: Arc::clone(&ledger),
                };
                Some(peers.take_part(member, node_id, local, Arc::clone(&tables.jobs), notes).await?)
            }
            None => None,
        };
        let leadership = log.as_ref().map_or_else(Leadership::alone, |log| log.leadership.clone());
        let dispatch = DispatchThread::start().map_err(MasterNodeError::Thread)?;
        let tree = dispatch.run(start_tree(args, log.is_some().then(|| leadership.clone()))).await?;

        let authority = config.link.trust.fingerprint();
        let joined = Arc::new(JoinedWorkers::new(store, Arc::clone(&nodes), authority, &config.limits));
        let tuner = MasterTuner {
            http_limits: Live::new(config.limits.clone()),
            admission: opener.admission.clone(),
            tunables,
            ledger,
            dispatcher: tree.dispatcher(),
        };
        let service = Arc::new(MasterService {
            scaler: Autoscaler::new(config.scale, &tables.jobs, &nodes),
            dispatcher: tree.dispatcher(),
            jobs: tables.jobs,
            nodes,
            opener,
            tokens: tables.tokens,
            joined: Some(Arc::clone(&joined)),
            masters: log.as_ref().map(|log| Arc::clone(&log.members) as Arc<dyn MasterGroup>),
            eval: Arc::clone(&config.http.eval),
        });
        register_collectors(&service, log.as_ref(), config);
        let relay = log.as_ref().map(|log| relay_to_leader(log, config)).transpose()?;
        service.nodes.follow(node_id.clone(), leadership.clone());
        let notifier = webhook_notifier(&service, webhooks, &leadership, config);
        Ok(Self { service, dispatch, tree, tuner, leadership, log, relay, joined, notifier, audit, expulsions })
    }
}

fn job_opener(storage: &StorageStage, webhooks: Arc<WebhookHosts>, config: &MasterNodeConfig) -> JobOpener {
    let limits = &config.limits;
    let admission = Admission {
        tokens: Arc::clone(&storage.tables.tokens),
        webhooks,
        library: Arc::clone(&storage.tables.library),
        output_dirs: SharedDirs::Below(config.output_paths.clone()),
        stores: Arc::clone(&config.stores),
        data_zones: Arc::new(DataZones {
            prefixes: config.data_zones.clone(),
            uploads: config.gossip.identity.zone.clone(),
        }),
        ..Admission::new(limits, &config.namespaces, SharedDirs::Below(config.shared_paths.clone()))
    };
    let trust = Arc::clone(&config.link.trust);
    let sign: SignBytes = Arc::new(move |bytes| trust.sign_bytes(bytes));
    JobOpener {
        store: Arc::clone(&storage.store),
        admission: Live::new(admission),
        uploads: Some(Arc::clone(&storage.uploads)),
        results: ResultStorage::Disk { dir: storage.layout.results(), job_bytes_max: limits.job_spool_bytes_max },
        ledger: Arc::clone(&storage.ledger),
        sign: Some(sign),
    }
}

fn dispatcher_args(opener: JobOpener, jobs: Arc<JobTable>, config: &MasterNodeConfig) -> DispatcherArgs {
    let limits = &config.limits;
    let formula_limits = opener.admission.get().limits.formula.clone();
    DispatcherArgs {
        tunables: Live::new(Tunables::new(&config.scheduler, &config.namespaces)),
        formula_limits,
        jobs,
        nodes: Arc::new(NodeTable::new(limits.nodes_gone_ms)),
        opener,
        jobs_active_max: limits.jobs_active_max,
        jobs_kept_max: limits.jobs_kept_max,
        catch_up_max: limits.catch_up_max,
        disk_wait: Duration::from_millis(limits.disk_wait_ms),
        shared_files: false,
        metrics: config.http.metrics.dispatch.clone(),
    }
}

/// Starts the dispatcher's supervisor. With the `leadership` of a replicated log, it runs only while this master leads.
async fn start_tree(args: DispatcherArgs, leadership: Option<Leadership>) -> Result<NodeTree, ractor::SpawnErr> {
    let Some(leadership) = leadership else { return MasterTree::start(args).await.map(NodeTree::Alone) };
    let store = Arc::clone(&args.opener.store);
    let ledger = Arc::clone(&args.opener.ledger);
    let jobs = Arc::clone(&args.jobs);
    let before_leading = Box::new(move || reload_for_leader(&store, &ledger, &jobs));
    Ok(NodeTree::Shared(LeadersTree::start(args, leadership, before_leading)))
}

fn register_collectors(service: &MasterService, log: Option<&SharedLog>, config: &MasterNodeConfig) {
    let MasterService { jobs, nodes, opener, .. } = service;
    let metrics = &config.http.metrics;
    metrics.add(JobsCollector { jobs: Arc::clone(jobs), admission: opener.admission.clone() });
    metrics.add(MastersCollector(log.map(|log| Arc::downgrade(&log.members)).unwrap_or_default()));
    metrics.add(SchedulesCollector { jobs: Arc::clone(jobs) });
    metrics.add(ScaleCollector(Arc::clone(&service.scaler)));
    metrics.add(NodesCollector { nodes: Arc::clone(nodes) });
    metrics.add(StoreCollector { store: Arc::downgrade(&opener.store), ledger: Arc::clone(&opener.ledger) });
    metrics.add(CertificateCollector { trust: Arc::clone(&config.link.trust) });
}

fn relay_to_leader(log: &SharedLog, config: &MasterNodeConfig) -> Result<MasterPeers, LinkError> {
    let channel = PeerChannel::new(Arc::clone(&config.link.trust), http::PROTOCOL)?;
    Ok(MasterPeers {
        leadership: log.leadership.clone(),
        replica: log.replica(),
        channel,
        time_limit: log.election() * 3,
    })
}

/// Returns the sender of webhooks, unless no host is allowed. Its metrics are registered in either case.
fn webhook_notifier(
    service: &Arc<MasterService>,
    hosts: Arc<WebhookHosts>,
    leadership: &Leadership,
    config: &MasterNodeConfig,
) -> Option<Notifier> {
    let counts = Arc::new(NoticeCounts::default());
    config.http.metrics.add(NoticeCollector(Arc::clone(&counts)));
    if hosts.is_empty() {
        return None;
    }
    let jobs = Arc::clone(&service.jobs);
    Some(Notifier {
        store: Arc::clone(&service.opener.store),
        service: Arc::<MasterService>::clone(service),
        leadership: leadership.clone(),
        has_ended: Box::new(move |job| jobs.index(|index| index.state(job)).map(JobState::is_final)),
        hosts,
        key_of: Arc::clone(&config.webhook_key),
        limits: config.limits.clone(),
        counts,
    })
}
