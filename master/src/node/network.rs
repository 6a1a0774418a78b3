//! Last stage of startup: listens for workers and clients, and then announces the master through gossip.

use super::config::MasterNodeConfig;
use super::core::CoreStage;
use super::dispatch_thread::DispatchThread;
use super::error::MasterNodeError;
use super::gossip::follow_gossip;
use super::pump::pump;
use super::tuner::MasterTuner;
use quipu_master_cluster::conflicts::{ConflictWatcher, ConflictingMaster};
use quipu_master_cluster::metrics::{GossipCollector, LinkCollector};
use quipu_master_core::tree::NodeTree;
use quipu_master_replication::SharedLog;
use quipu_master_server::http::{self, HttpConfig};
use quipu_master_store::Store;
use quipu_net::link::{LinkConfig, MasterLink, MasterStatus, WorkerRegistry};
use quipu_net::membership::{Gossip, GossipConfig, GossipHandle, Membership};
use quipu_net::tasks;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// A running master, with everything that is needed to stop it.
pub(super) struct NetworkStage {
    pub(super) tuner: MasterTuner,
    pub(super) gossip: GossipHandle,
    link: Arc<MasterLink>,
    pub(super) rpc_addr: SocketAddr,
    pub(super) tree: NodeTree,
    pub(super) log: Option<SharedLog>,
    pub(super) http_addr: SocketAddr,
    http_stop: CancellationToken,
    http_task: JoinHandle<()>,
    tasks: Vec<JoinHandle<()>>,
    dispatch: DispatchThread,
}

impl NetworkStage {
    pub(super) async fn start(core: CoreStage, config: MasterNodeConfig) -> Result<Self, MasterNodeError> {
        let metrics = Arc::clone(&config.http.metrics);
        let link_config = link_config(&core, config.link);
        let CoreStage { service, dispatch, tree, tuner, leadership, log, relay, notifier, audit, expulsions, .. } =
            core;
        let store = Arc::clone(&service.opener.store);
        let nodes = Arc::clone(&service.nodes);

        let (link, rpc_addr) = dispatch.run(MasterLink::start(config.rpc, link_config)).await?;
        let link = Arc::new(link);
        metrics.add(LinkCollector { link: Arc::downgrade(&link) });

        let mut http_config = HttpConfig {
            limits: config.limits.clone(),
            live: Some(tuner.http_limits.clone()),
            token_table: Arc::clone(&service.tokens),
            store: Some(Arc::clone(&store)),
            memory: Some(Arc::clone(service.opener.ledger.memory())),
            data_dir: Some(config.data_dir),
            audit: Some(audit),
            ..config.http
        };
        http_config.pages.uploads.clone_from(&service.opener.uploads);
        if relay.is_some() {
            http_config.peers = relay;
        }
        let http_stop = CancellationToken::new();
        let (http_addr, http_task) = http::serve(http_config, service, http_stop.clone().cancelled_owned()).await?;

        let mut gossip_config = config.gossip;
        gossip_config.identity.rpc = Some(rpc_addr);
        gossip_config.identity.http = Some(http_addr);
        let (watcher, conflict) = start_gossip(gossip_config, store, log.as_ref()).await?;
        let gossip = watcher.gossip.clone();
        metrics.add(GossipCollector { gossip: gossip.clone() });

        if let Some(conflict) = conflict {
            // Stop the master before returning: its store may be discarded, so nothing may write to it afterwards.
            let tasks = Vec::new();
            Self { tuner, gossip, link, rpc_addr, tree, log, http_addr, http_stop, http_task, tasks, dispatch }
                .stop()
                .await;
            return Err(MasterNodeError::Conflict(conflict));
        }

        let messages_per_s_max = config.limits.worker_messages_per_s_max;
        let mut tasks = vec![
            dispatch.spawn(pump(
                Arc::clone(&link),
                tree.dispatcher(),
                leadership.clone(),
                expulsions,
                messages_per_s_max,
            )),
            tasks::spawn(follow_gossip(gossip.clone(), Arc::clone(&nodes))),
            tasks::spawn(watcher.watch(nodes, leadership)),
        ];
        if let Some(log) = &log {
            tasks.extend(log.follow(&gossip));
        }
        if let Some(notifier) = notifier {
            tasks.push(tasks::spawn(notifier.run()));
        }
        Ok(Self { tuner, gossip, link, rpc_addr, tree, log, http_addr, http_stop, http_task, tasks, dispatch })
    }

    /// Hands over leadership, leaves the cluster, and stops the actors, the HTTP server and the links, in that order.
    pub(super) async fn stop(self) {
        tracing::info!("stopping");
        if let Some(log) = &self.log {
            log.hand_over().await;
        }
        self.gossip.leave().await;
        self.tree.stop().await;
        self.http_stop.cancel();
        // The task ends when its requests have drained. A panic is logged where it happens.
        let _ = self.http_task.await;
        self.link.stop().await;
        for task in self.tasks {
            task.abort();
        }
        drop(self.dispatch);
        tracing::info!("stopped");
    }
}

/// Completes the link configuration with the registry of joined workers, and the status that a worker receives when it
/// connects.
fn link_config(core: &CoreStage, mut config: LinkConfig) -> LinkConfig {
    let store = Arc::clone(&core.service.opener.store);
    let leadership = core.leadership.clone();
    config.registry = Some(Arc::clone(&core.joined) as Arc<dyn WorkerRegistry>);
    let following = leadership.clone();
    config.leader = Arc::new(move || following.leader_rpc());
    config.status = Arc::new(move || MasterStatus { store: store.id(), leads: leadership.term() });
    config
}

/// Starts gossip. Also returns a live master with a different store, if that conflict must prevent this master from
/// starting. A member of a replicated log with peers always starts, because the quorum may need it.
async fn start_gossip(
    mut config: GossipConfig,
    store: Arc<Store>,
    log: Option<&SharedLog>,
) -> Result<(ConflictWatcher, Option<ConflictingMaster>), MasterNodeError> {
    config.identity.log = log.map(SharedLog::address);
    // A master that has not joined the replicated log yet has no jobs of its own to lose.
    let has_store = log.is_none_or(SharedLog::has_store);
    config.identity.store = has_store.then(|| store.id());
    let verdict = config.verdict_after();
    let has_seeds = !config.seeds.is_empty();
    let watcher = ConflictWatcher { gossip: Gossip::start(config).await?, store, verdict };
    let yields = has_store && has_seeds && !log.is_some_and(SharedLog::has_peers);
    let conflict = if yields { watcher.first().await } else { None };
    Ok((watcher, conflict))
}
