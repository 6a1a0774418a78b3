//! A worker as a cluster node: it finds masters by gossip or configuration, receives leases over the link, and runs
//! them in its supervision tree.

use crate::cache::ShardCache;
use crate::core::{CoreEvent, Retirement, WorkerIdentity};
use crate::exchange::{RunExchange, RunStore};
use crate::master_selector::{Choice, MasterSelector};
use crate::message::{AgentMessage, SendToMaster};
use crate::referral::{ASK_PERIOD, FollowerAction, Referral};
use crate::search::{SearchTarget, warn_while_alone};
use crate::tree::{WorkerTree, WorkerTreeArgs};
use quipu_dataset::SharedStorage;
use quipu_net::link::{
    JoinRefusal, LinkConfig, LinkError, LinkEvent, LinkedMaster, PeerChannel, PeerId, WorkerLink, keep_joined,
};
use quipu_net::membership::{
    DownReason, Gossip, GossipConfig, GossipError, GossipHandle, Identity, MemberEvent, Membership,
};
use quipu_net::names::watch_addresses;
use quipu_net::tasks;
use quipu_net::trust::WorkerCredentials;
use quipu_net::wire::{WorkerCommand, WorkerEvent};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::ids::{NodeId, Role};
use ractor::ActorRef;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The interval at which the host names of masters are resolved again.
const RESOLVE_PERIOD: Duration = Duration::from_secs(15);
/// How long a leaving worker waits until its last messages are written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub struct WorkerNodeConfig {
    pub identity: Identity,
    pub masters: MasterSearch,
    /// The certificate of a worker that joined with a token, and the file that stores it.
    pub joined: Option<(WorkerCredentials, PathBuf)>,
    pub link: LinkConfig,
    /// How long to wait for a master with the worker's previous store before switching to a master with another store.
    pub master_timeout: Duration,
    /// The drain timeout, after which the worker leaves in any case.
    pub drain_timeout: Duration,
    /// The conditions under which the worker starts to drain automatically: an idle timeout or a fixed time.
    pub retirement: Retirement,
    pub tier: TierChoice,
    /// The worker's weight in the weighted placement.
    pub weight: u32,
    /// The memory limit in bytes for all slots together.
    pub memory_bytes_max: u64,
    /// The shared storage in which tables may be opened by path.
    pub storage: SharedStorage,
    pub runs: RunStore,
    /// The address on which to serve runs to other workers (`worker.exchange`).
    pub exchange: Option<SocketAddr>,
    /// The address by which other nodes reach this host, if it is not the one that a socket is bound to.
    pub advertise: Option<IpAddr>,
    /// The cache of shard outputs, if `worker.cache_dir` is set.
    pub cache: Option<Arc<ShardCache>>,
}

/// How a worker finds its masters.
pub enum MasterSearch {
    /// Join the cluster's gossip.
    Gossip(Box<GossipConfig>),
    /// Dial these `HOST:PORT` link addresses. Only those masters know the worker, and it needs no open port.
    Dial(Vec<String>),
}

#[derive(Debug, thiserror::Error)]
pub enum WorkerNodeError {
    #[error(transparent)]
    Gossip(#[from] GossipError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("listen for other workers on {0} (worker.exchange): {1}")]
    Exchange(SocketAddr, std::io::Error),
    #[error("start the worker's actors: {0}")]
    Spawn(#[from] ractor::SpawnErr),
    #[error("the worker's supervisor gave up; the log says why")]
    GaveUp,
    /// The worker no longer belongs to the cluster.
    #[error("{0}")]
    Expelled(JoinRefusal),
}

pub struct WorkerNode {
    gossip: Option<GossipHandle>,
    /// The task that renews the certificate of a worker that joined with a token. It ends if the worker is expelled.
    certificate: Option<JoinHandle<JoinRefusal>>,
    link: Arc<WorkerLink>,
    tree: WorkerTree,
    node_id: NodeId,
    /// Whether a master has welcomed this worker.
    linked: Arc<watch::Sender<bool>>,
    /// The state of the search for the leader, if the worker dials fixed addresses instead of using gossip.
    referral: Option<Referral>,
    drain_timeout: Duration,
    master_timeout: Duration,
}

impl WorkerNode {
    /// Binds the sockets and starts the actors. Must be called within a tokio runtime. Fails if an address can't be
    /// bound or a thread can't be started.
    pub async fn start(config: WorkerNodeConfig) -> Result<Self, WorkerNodeError> {
        let facts = config.identity;
        let identity = WorkerIdentity {
            node_id: facts.node_id.clone(),
            generation: facts.generation,
            boot_id: facts.boot_id,
            slots: facts.slots,
            credits: facts.slots * quipu_net::wire::CREDITS_PER_SLOT,
            zone: facts.zone.clone(),
            weight: config.weight,
            tier: config.tier,
        };
        let node_id = identity.node_id.clone();
        let (linked, mut referral) = (Arc::new(watch::Sender::new(false)), None);
        let (gossip, masters, target) = match config.masters {
            MasterSearch::Gossip(gossip) => {
                let seeds = gossip.seeds.clone();
                let gossip = Gossip::start(*gossip).await?;
                let masters = masters_of(&gossip);
                tasks::spawn(report_link(gossip.clone(), linked.subscribe()));
                (Some(gossip.clone()), masters, SearchTarget::Gossip { gossip, seeds })
            }
            MasterSearch::Dial(masters) => {
                let is_linked = linked.subscribe();
                let configured = watch_addresses(masters.clone(), RESOLVE_PERIOD, move || !*is_linked.borrow());
                let (own, dialed) = Referral::new(configured);
                referral = Some(own);
                (None, dialed, SearchTarget::Links(masters))
            }
        };
        let port = exchange_port(config.exchange, gossip.as_ref(), config.advertise).await?;
        let trust = Arc::clone(&config.link.trust);
        let channel = PeerChannel::new(Arc::clone(&trust), quipu_net::exchange::PROTOCOL).map_err(LinkError::from)?;
        let link = Arc::new(WorkerLink::start(config.link, masters.clone()).await?);
        let certificate = config.joined.map(|(credentials, file)| {
            let linked = Arc::clone(&link);
            let is_linked = move || linked.stats().peers > 0;
            tasks::spawn(async move { keep_joined(trust, credentials, &file, masters, is_linked).await })
        });
        let memory_bytes_max = config.memory_bytes_max;
        let args = WorkerTreeArgs {
            identity,
            embedded: false,
            retirement: config.retirement,
            memory_bytes_max,
            memory_growth: Default::default(),
            storage: config.storage,
            exchange: RunExchange::start(config.runs, channel, port),
            cache: config.cache,
            before_task: None,
        };
        let tree = WorkerTree::start(args).await?;
        tasks::spawn(warn_while_alone(target, linked.subscribe()));
        let (drain_timeout, master_timeout) = (config.drain_timeout, config.master_timeout);
        Ok(Self { gossip, certificate, link, tree, node_id, linked, referral, drain_timeout, master_timeout })
    }

    /// Returns the worker's gossip address, if it takes part in gossip.
    pub fn gossip_addr(&self) -> Option<SocketAddr> {
        self.gossip.as_ref().map(GossipHandle::local_addr)
    }

    /// Returns a watch on whether a master has welcomed this worker.
    pub fn linked(&self) -> watch::Receiver<bool> {
        self.linked.subscribe()
    }

    /// Works until `shutdown` resolves, then drains: finishes the running shards, returns the queued ones, and leaves
    /// the cluster. Also drains when the master asks, or the worker retires. Fails if the supervisor gives up, or the
    /// worker is expelled.
    pub async fn run(mut self, shutdown: impl Future<Output = ()>) -> Result<(), WorkerNodeError> {
        let mut left = self.tree.left();
        let (master_sender, master) = watch::channel(None);
        let selector = MasterSelector::new(self.master_timeout);
        let linked = Arc::clone(&self.linked);
        let (link, referral) = (Arc::clone(&self.link), self.referral.take());
        let pump = tasks::spawn(pump(link, self.tree.agent(), master_sender, selector, linked, referral));
        let outcome = tokio::select! {
            () = shutdown => {
                tracing::info!(node_id = %self.node_id, "draining");
                self.drain(self.tree.left()).await;
                Ok(())
            }
            _ = left.wait_for(|left| *left) => Ok(()),
            () = self.tree.failed() => Err(WorkerNodeError::GaveUp),
            refusal = expelled(&mut self.certificate) => Err(WorkerNodeError::Expelled(refusal)),
        };
        let peer = *master.borrow();
        if let Some(peer) = peer {
            // Messages that are not sent before the timeout are lost, and their leases expire.
            let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.link.flush(peer)).await;
        }
        pump.abort();
        if let Some(gossip) = &self.gossip {
            gossip.leave().await;
        }
        if let Some(certificate) = self.certificate {
            certificate.abort();
        }
        self.link.stop().await;
        self.tree.stop().await;
        tracing::info!(node_id = %self.node_id, "left");
        outcome
    }

    async fn drain(&self, mut left: watch::Receiver<bool>) {
        if let Some(agent) = &*self.tree.agent().borrow() {
            // A stopped agent has no attempts to drain.
            let _ = agent.cast(AgentMessage::Core(CoreEvent::DrainRequested));
        }
        if tokio::time::timeout(self.drain_timeout, left.wait_for(|left| *left)).await.is_err() {
            tracing::warn!(node_id = %self.node_id, "drain timed out, leaving anyway");
        }
    }
}

/// Binds the port for other workers, and returns it with its advertised address.
async fn exchange_port(
    configured: Option<SocketAddr>,
    gossip: Option<&GossipHandle>,
    advertise: Option<IpAddr>,
) -> Result<Option<(TcpListener, SocketAddr)>, WorkerNodeError> {
    let gossip = gossip.map(|gossip| SocketAddr::new(gossip.local_addr().ip(), 0));
    let Some(bind) = configured.or(gossip) else { return Ok(None) };
    let bound = TcpListener::bind(bind).await.and_then(|listener| {
        let is_specific = configured.is_some() && !bind.ip().is_unspecified();
        let ip = if is_specific { bind.ip() } else { advertise.unwrap_or(bind.ip()) };
        let address = SocketAddr::new(ip, listener.local_addr()?.port());
        if address.ip().is_unspecified() {
            Err(std::io::Error::other("this address needs gossip.advertise (--advertise)"))
        } else {
            Ok((listener, address))
        }
    });
    bound.map(Some).map_err(|error| WorkerNodeError::Exchange(bind, error))
}

/// Resolves when a worker that joined with a token is expelled from the cluster.
async fn expelled(certificate: &mut Option<JoinHandle<JoinRefusal>>) -> JoinRefusal {
    match certificate {
        // If the renewal task panicked, keep running: the panic is already logged, and the certificate stays valid for
        // a while.
        Some(task) => match task.await {
            Ok(refusal) => refusal,
            Err(_) => std::future::pending().await,
        },
        None => std::future::pending().await,
    }
}

/// Tells gossip whether the worker is linked, until the worker ends.
async fn report_link(gossip: GossipHandle, mut linked: watch::Receiver<bool>) {
    while linked.changed().await.is_ok() {
        let is_linked = *linked.borrow_and_update();
        gossip.set_linked(is_linked).await;
    }
}

/// Returns a watch on the addresses of the masters that gossip knows.
fn masters_of(gossip: &GossipHandle) -> watch::Receiver<BTreeSet<SocketAddr>> {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    let gossip = gossip.clone();
    tasks::spawn(async move {
        let mut masters: BTreeMap<NodeId, SocketAddr> = BTreeMap::new();
        let on_event = move |event| {
            match event {
                None => {
                    masters.clear();
                    return;
                }
                Some(
                    MemberEvent::Up(member) | MemberEvent::NewGeneration { member, .. } | MemberEvent::Changed(member),
                ) => {
                    if let (Role::Master, Some(rpc)) = (member.identity.role, member.identity.rpc) {
                        tracing::info!(node_id = %member.id(), address = %rpc, "found a master");
                        masters.insert(member.id().clone(), rpc);
                    }
                }
                Some(MemberEvent::Down(member, reason)) => {
                    // Gossip already logs a master that leaves on purpose.
                    if masters.remove(member.id()).is_some() && reason == DownReason::Failed {
                        tracing::warn!(node_id = %member.id(), "gossip reports a master down");
                    }
                }
                Some(MemberEvent::ClockSkew { .. } | MemberEvent::Stranger { .. }) => {}
            }
            let addresses: BTreeSet<SocketAddr> = masters.values().copied().collect();
            sender.send_if_modified(|known| {
                *known != addresses && {
                    *known = addresses;
                    true
                }
            });
        };
        gossip.follow(on_event).await;
    });
    receiver
}

/// Forwards messages between the link and the agent, and tells the agent which master [`MasterSelector`] has chosen.
async fn pump(
    link: Arc<WorkerLink>,
    mut agents: watch::Receiver<Option<ActorRef<AgentMessage>>>,
    current: watch::Sender<Option<PeerId>>,
    mut selector: MasterSelector,
    is_linked: Arc<watch::Sender<bool>>,
    mut referral: Option<Referral>,
) {
    let mut questions = tokio::time::interval(ASK_PERIOD);
    questions.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut linked: BTreeMap<PeerId, LinkedMaster> = BTreeMap::new();
    let mut waits_until: Option<Instant> = None;
    // Mark the first agent as seen, so that only restarts count as changes.
    agents.borrow_and_update();
    loop {
        let time_limit = async {
            match waits_until {
                Some(until) => tokio::time::sleep_until(until.into()).await,
                None => std::future::pending().await,
            }
        };
        let is_searching = referral.is_some() && current.borrow().is_none();
        let event = tokio::select! {
            _ = questions.tick(), if is_searching => {
                let action = referral.as_mut().map(Referral::tick);
                for (peer, _) in linked.iter().filter(|(_, master)| master.leads.is_none()) {
                    match action {
                        Some(FollowerAction::Close) => link.close(*peer),
                        // If the send fails, the next tick repeats the request.
                        _ => drop(link.send(*peer, WorkerEvent::LeaderWanted)),
                    }
                }
                continue;
            }
            event = link.recv() => match event {
                Some(event) => Some(event),
                None => return,
            },
            changed = agents.changed() => {
                if changed.is_err() {
                    return;
                }
                agents.borrow_and_update();
                if let Some(peer) = *current.borrow() {
                    notify_agent(&agents, AgentMessage::Connected(sender(&link, peer)));
                }
                continue;
            }
            () = time_limit => None,
        };
        match event {
            Some(LinkEvent::Connected { peer, node_name, master, .. }) => {
                let Some(master) = master else { continue };
                tracing::info!(master = node_name.as_str(), store = %master.store, leads = master.leads, "linked to a master");
                linked.insert(peer, master);
            }
            Some(LinkEvent::Disconnected { peer, .. }) => {
                linked.remove(&peer);
                if *current.borrow() == Some(peer) {
                    tracing::warn!("the link to the master is closed");
                    leave(&current, &is_linked, &mut selector, &agents);
                }
            }
            Some(LinkEvent::Frame { message: WorkerCommand::DialLeader { address }, .. }) => {
                if let Some(referral) = &mut referral {
                    referral.named(address);
                }
                continue;
            }
            Some(LinkEvent::Frame { peer, message }) => {
                if *current.borrow() == Some(peer) {
                    if let WorkerCommand::Welcome { .. } = &message {
                        is_linked.send_replace(true);
                    }
                    notify_agent(&agents, AgentMessage::Core(CoreEvent::Commanded(message)));
                }
                continue;
            }
            None => {}
        }
        let serving = *current.borrow();
        if let Some(deposed) = serving {
            if !selector.is_deposed(&linked) {
                continue;
            }
            tracing::info!("another master leads now");
            link.close(deposed);
            leave(&current, &is_linked, &mut selector, &agents);
        }
        let (now, was_waiting) = (Instant::now(), waits_until.take().is_some());
        match selector.choose(now, &linked) {
            Choice::NoMaster => {}
            Choice::WaitUntil(until) => {
                waits_until = Some(until);
                if !was_waiting {
                    let wait_ms = until.saturating_duration_since(now).as_millis() as u64;
                    tracing::warn!(
                        wait_ms,
                        "only a master with a different store is reachable: waiting for this worker's own"
                    );
                }
            }
            Choice::Serve(peer) => {
                let Some(master) = linked.get(&peer) else { continue };
                let (address, store) = (master.address, master.store);
                match selector.served() {
                    Some(before) if before.store != store => {
                        tracing::warn!(%address, %store, before = %before.store, "switched to a master with a different store");
                    }
                    _ => tracing::info!(%address, %store, "working for this master"),
                }
                selector.serves(*master);
                referral.iter_mut().for_each(Referral::served);
                current.send_replace(Some(peer));
                notify_agent(&agents, AgentMessage::Connected(sender(&link, peer)));
            }
        }
    }
}

/// Stops working for the current master. Running and finished shards are kept for the next master.
fn leave(
    current: &watch::Sender<Option<PeerId>>,
    is_linked: &watch::Sender<bool>,
    selector: &mut MasterSelector,
    agents: &watch::Receiver<Option<ActorRef<AgentMessage>>>,
) {
    current.send_replace(None);
    is_linked.send_replace(false);
    selector.lost(Instant::now());
    notify_agent(agents, AgentMessage::Core(CoreEvent::Disconnected));
}

fn notify_agent(agents: &watch::Receiver<Option<ActorRef<AgentMessage>>>, message: AgentMessage) {
    if let Some(agent) = &*agents.borrow() {
        // Ignore a failed send: if the agent has stopped, the restarted agent receives the current master.
        let _ = agent.cast(message);
    }
}

fn sender(link: &Arc<WorkerLink>, peer: PeerId) -> SendToMaster {
    let link = Arc::clone(link);
    Arc::new(move |event| {
        if let Err(error) = link.send(peer, event) {
            tracing::debug!(%error, "message to the master not sent");
        }
    })
}
