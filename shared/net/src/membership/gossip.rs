//! The task that owns the gossip socket.
//!
//! The caller supervises the task: [`GossipHandle::ended`] resolves when the task ends, through [`Membership::leave`]
//! or a panic. To replace the task, start a new one with a later generation. Errors in received datagrams are counted
//! and never end the task.

use super::Now;
use super::driver::{Driver, Relatives, Timing};
use super::events::{DownReason, DriverStats, MemberCounts, MemberEvent};
use super::identity::{Identity, LABEL_BYTES_MAX, Member};
use super::seal::{DATAGRAM_BYTES_MAX, Sealer};
use crate::names::watch_addresses;
use crate::tasks;
use async_trait::async_trait;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

/// How often the host names of seeds are resolved again, so that a seed can change its address.
const RESOLVE_PERIOD: Duration = Duration::from_secs(60);
/// Maximum datagrams that are handled before timers are checked.
const BATCH_MAX: usize = 64;
/// The pause after a socket error, so that a persistent error does not cause a busy loop.
const SOCKET_RETRY: Duration = Duration::from_millis(20);
/// Interval at which members are counted by state. Counting scans all of them, which is too slow for every datagram.
pub(crate) const MEMBERS_COUNTED_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of unread events of a subscriber. If the subscriber falls further behind, its stream is closed.
const EVENTS_MAX: usize = 4096;

#[derive(Clone)]
pub struct GossipConfig {
    /// Address to listen on; port 0 picks a free port.
    pub bind: SocketAddr,
    /// Address at which others reach this node; required if `bind` is `0.0.0.0` or `[::]`. Port 0 means the bound port.
    pub advertise: Option<SocketAddr>,
    /// `HOST:PORT` of the nodes to join through. This node's own address is skipped.
    pub seeds: Vec<String>,
    /// The gossip keys. The first key encrypts, and all keys are tried for decryption.
    pub keys: Vec<[u8; 32]>,
    /// The cluster's id, which is reported to nodes with the same secret but another id.
    pub cluster_id: String,
    /// The keys shared by all nodes with this secret, whatever their cluster id.
    pub relative_keys: Vec<[u8; 32]>,
    /// The identity of this node. In its addresses, the wildcard IP `0.0.0.0` is replaced by the advertised IP.
    pub identity: Identity,
    /// Time between two probes.
    pub period_ms: u64,
    /// How long a suspected member has to answer before it is declared down.
    pub suspicion_ms: u64,
}

impl GossipConfig {
    /// Returns how long it takes until all members have declared a failed member down.
    pub fn verdict_after(&self) -> Duration {
        Duration::from_millis(2 * self.suspicion_ms + 4 * self.period_ms)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// The bound address is the wildcard, which peers cannot send to.
    #[error(
        "gossip is bound to {0}, which others can't send to; set gossip.advertise (--advertise) to an address that they reach, or to `auto`"
    )]
    AdvertiseMissing(SocketAddr),
    /// A seed is not `HOST:PORT`.
    #[error("seed {0:?} is not HOST:PORT, such as worker-1.example:7400 or 10.0.0.7:7400")]
    BadSeed(String),
    #[error("gossip has no key; derive at least one from the cluster secret")]
    NoKey,
    #[error("{field} {value:?} of this node is longer than {LABEL_BYTES_MAX} bytes; shorten it")]
    LabelTooLong { field: &'static str, value: String },
    #[error("gossip.period_ms {period_ms} must be between 10 and gossip.suspicion_ms {suspicion_ms}")]
    BadTiming { period_ms: u64, suspicion_ms: u64 },
    #[error("bind gossip to udp {address}: {source}")]
    Bind { address: SocketAddr, source: std::io::Error },
    #[error("draw a random gossip session: {0}")]
    Random(getrandom::Error),
}

/// A stream of changes, beginning with a [`MemberEvent::Up`] for every current member. It ends when gossip stops, or if
/// the receiver falls [`EVENTS_MAX`] events behind.
pub type MemberEvents = mpsc::Receiver<MemberEvent>;

/// Provides the members of the cluster, independently of the discovery mechanism.
#[async_trait]
pub trait Membership: Send + Sync + 'static {
    fn me(&self) -> Member;
    fn members(&self) -> Vec<Member>;
    fn events(&self) -> MemberEvents;
    async fn leave(&self);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipStats {
    pub driver: DriverStats,
    /// The counts of members by state, which are refreshed every `MEMBERS_COUNTED_EVERY`.
    pub members: MemberCounts,
    pub sent: u64,
    /// Bytes sent, without the headers of UDP and IP.
    pub sent_bytes: u64,
    pub send_errors: u64,
    /// The number of datagrams received, including invalid ones.
    pub received: u64,
    pub receive_errors: u64,
}

pub struct Gossip;

impl Gossip {
    /// Binds the socket, spawns the task, and begins to join. Must be called within a tokio runtime.
    pub async fn start(config: GossipConfig) -> Result<GossipHandle, GossipError> {
        check(&config)?;
        let bind = |source| GossipError::Bind { address: config.bind, source };
        let socket = UdpSocket::bind(config.bind).await.map_err(bind)?;
        let local = socket.local_addr().map_err(bind)?;
        let mut gossip = config.advertise.unwrap_or(local);
        if gossip.port() == 0 {
            gossip.set_port(local.port());
        }
        if gossip.ip().is_unspecified() {
            return Err(GossipError::AdvertiseMissing(gossip));
        }
        let mut identity = config.identity.clone();
        let log = identity.log.as_mut().map(|log| &mut log.address);
        for address in [identity.rpc.as_mut(), identity.http.as_mut(), log].into_iter().flatten() {
            if address.ip().is_unspecified() {
                address.set_ip(gossip.ip());
            }
        }

        let (mut session, mut seed) = ([0; 16], [0; 8]);
        getrandom::fill(&mut session).and_then(|()| getrandom::fill(&mut seed)).map_err(GossipError::Random)?;
        let clock = NodeClock(Instant::now());
        let me = Member { identity, gossip };
        let timing = Timing {
            period: Duration::from_millis(config.period_ms),
            suspicion: Duration::from_millis(config.suspicion_ms),
        };
        let sealer = Sealer::new(&config.keys, session);
        let relatives =
            Relatives { cluster_id: config.cluster_id, sealer: Sealer::new(&config.relative_keys, session) };
        let driver = Driver::new(clock.now(), me.clone(), timing, sealer, u64::from_le_bytes(seed));
        let driver = driver.with_relatives(relatives);

        let shared = Arc::new(Mutex::new(GossipState {
            me,
            members: BTreeMap::new(),
            subscribers: Vec::new(),
            stats: GossipStats::default(),
        }));
        let (commands, orders) = mpsc::channel(1);
        let (alive, ended) = watch::channel(());
        let state = Arc::clone(&shared);
        let seeds = watch_addresses(config.seeds, RESOLVE_PERIOD, move || !state.lock().knows_leader());
        let handle = GossipHandle { local, shared: Arc::clone(&shared), commands, ended };
        let stats = GossipStats::default();
        let task = GossipTask { socket, clock, driver, shared, stats, counted_at: None, seeds, orders };
        tasks::spawn(async move {
            task.run().await;
            drop(alive);
        });
        Ok(handle)
    }
}

fn check(config: &GossipConfig) -> Result<(), GossipError> {
    if config.keys.is_empty() {
        return Err(GossipError::NoKey);
    }
    for (field, value) in [("zone", &config.identity.zone), ("version", &config.identity.version)] {
        if value.len() > LABEL_BYTES_MAX {
            return Err(GossipError::LabelTooLong { field, value: value.clone() });
        }
    }
    let (period_ms, suspicion_ms) = (config.period_ms, config.suspicion_ms);
    if !(10..=suspicion_ms).contains(&period_ms) {
        return Err(GossipError::BadTiming { period_ms, suspicion_ms });
    }
    match config.seeds.iter().find(|seed| !is_seed(seed)) {
        Some(bad) => Err(GossipError::BadSeed(bad.clone())),
        None => Ok(()),
    }
}

impl GossipError {
    /// Returns whether the error can only be fixed by changing the configuration.
    pub fn is_of_configuration(&self) -> bool {
        match self {
            Self::Bind { source, .. } => source.kind() == std::io::ErrorKind::AddrNotAvailable,
            Self::Random(_) => false,
            _ => true,
        }
    }
}

pub fn is_seed(text: &str) -> bool {
    // The brackets around an IPv6 address are optional, but the port is required.
    let is_host = |host: &str| !host.is_empty() && (!host.contains(':') || host.parse::<Ipv6Addr>().is_ok());
    let port = text.rsplit_once(':').filter(|(host, _)| is_host(host)).map(|(_, port)| port.parse::<u16>());
    matches!(port, Some(Ok(1..))) || text.parse::<SocketAddrV6>().is_ok_and(|address| address.port() != 0)
}

/// A handle to a running gossip task. When the last clone is dropped, the task ends without notifying other members.
#[derive(Clone)]
pub struct GossipHandle {
    local: SocketAddr,
    shared: Arc<Mutex<GossipState>>,
    commands: mpsc::Sender<Order>,
    ended: watch::Receiver<()>,
}

enum Order {
    /// Announce the departure to other members, and stop.
    Leave,
    Announce {
        store: Option<Uuid>,
        leads: Option<u64>,
    },
    Linked(bool),
}

impl GossipHandle {
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    pub fn stats(&self) -> GossipStats {
        self.shared.lock().stats
    }

    pub async fn ended(&self) {
        let mut ended = self.ended.clone();
        while ended.changed().await.is_ok() {}
    }

    /// Tells all members the id of this master's store, and the term in which it is the leader, if any.
    pub async fn announce(&self, store: Option<Uuid>, leads: Option<u64>) {
        // Ignore the error, which means that the gossip task has ended.
        let _ = self.commands.send(Order::Announce { store, leads }).await;
    }

    /// Sets whether this worker is linked to a leader. An observer looks for masters only while it is not linked.
    pub async fn set_linked(&self, is_linked: bool) {
        // Ignore the error, which means that the gossip task has ended.
        let _ = self.commands.send(Order::Linked(is_linked)).await;
    }

    /// Calls `on_event` for each current member and then for each change, until gossip ends. A call with `None`
    /// announces that the full member list follows, which happens at the start and whenever the caller has fallen
    /// behind.
    pub async fn follow(&self, mut on_event: impl FnMut(Option<MemberEvent>)) {
        loop {
            let mut events = self.events();
            on_event(None);
            while let Some(event) = events.recv().await {
                on_event(Some(event));
            }
            // The stream ends when gossip stops or this task falls behind. In the second case, subscribe again.
            tokio::select! {
                () = self.ended() => return,
                () = tokio::task::yield_now() => {}
            }
        }
    }
}

#[async_trait]
impl Membership for GossipHandle {
    fn me(&self) -> Member {
        self.shared.lock().me.clone()
    }

    fn members(&self) -> Vec<Member> {
        self.shared.lock().members.values().cloned().collect()
    }

    fn events(&self) -> MemberEvents {
        let mut shared = self.shared.lock();
        let (sender, receiver) = mpsc::channel(EVENTS_MAX + shared.members.len());
        for member in shared.members.values() {
            // This cannot fail, because the channel has capacity for all members.
            let _ = sender.try_send(MemberEvent::Up(member.clone()));
        }
        // Subscribe only while the gossip task runs. Afterwards nothing would drop the sender, and the receiver would
        // wait for ever.
        if !self.commands.is_closed() {
            shared.subscribers.push(sender);
        }
        receiver
    }

    async fn leave(&self) {
        // Ignore the error, which means that the gossip task has already ended.
        let _ = self.commands.send(Order::Leave).await;
        self.ended().await;
    }
}

struct GossipState {
    me: Member,
    members: BTreeMap<quipu_spec::ids::NodeId, Member>,
    subscribers: Vec<mpsc::Sender<MemberEvent>>,
    stats: GossipStats,
}

impl GossipState {
    fn knows_leader(&self) -> bool {
        self.members.values().chain([&self.me]).any(|member| member.identity.is_leader())
    }

    fn record(&mut self, event: MemberEvent) {
        match &event {
            MemberEvent::Up(member) | MemberEvent::NewGeneration { member, .. } | MemberEvent::Changed(member) => {
                self.members.insert(member.id().clone(), member.clone());
            }
            MemberEvent::Down(member, _) => {
                self.members.remove(member.id());
            }
            MemberEvent::ClockSkew { .. } | MemberEvent::Stranger { .. } => {}
        }
        self.subscribers.retain(|subscriber| match subscriber.try_send(event.clone()) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Closed(_)) => false,
            Err(mpsc::error::TrySendError::Full(_)) => {
                tracing::error!(limit = EVENTS_MAX, "cut off a subscriber that does not read membership changes");
                false
            }
        });
    }
}

#[derive(Clone, Copy)]
struct NodeClock(Instant);

impl NodeClock {
    fn now(self) -> Now {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now { mono: self.0.elapsed(), unix_ms: u64::try_from(unix.as_millis()).unwrap_or(u64::MAX) }
    }
}

struct GossipTask {
    socket: UdpSocket,
    clock: NodeClock,
    driver: Driver,
    shared: Arc<Mutex<GossipState>>,
    stats: GossipStats,
    counted_at: Option<Instant>,
    seeds: watch::Receiver<BTreeSet<SocketAddr>>,
    orders: mpsc::Receiver<Order>,
}

impl GossipTask {
    async fn run(mut self) {
        // The buffer is one byte longer than the largest valid datagram, so that oversized datagrams can be detected.
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        loop {
            let wake = self.clock.0 + self.driver.next_timeout();
            tokio::select! {
                biased;
                order = self.orders.recv() => match order {
                    Some(Order::Announce { store, leads }) => self.driver.announce(self.clock.now(), store, leads),
                    Some(Order::Linked(is_linked)) => self.driver.set_linked(self.clock.now(), is_linked),
                    Some(Order::Leave) => {
                        self.driver.leave(self.clock.now());
                        self.flush().await;
                        break;
                    }
                    None => break,
                },
                received = self.socket.recv_from(&mut buffer) => self.receive(received, &mut buffer).await,
                Ok(()) = self.seeds.changed() => self.take_seeds(),
                () = sleep_until(wake) => {}
            }
            self.driver.handle_timeout(self.clock.now());
            self.flush().await;
        }
    }

    fn take_seeds(&mut self) {
        let mut seeds = Vec::from_iter(self.seeds.borrow_and_update().iter().copied());
        // Keep only the seeds of the socket's address family (IPv4 or IPv6), because it can't send to the other family.
        seeds.retain(|seed| self.socket.local_addr().is_ok_and(|local| local.is_ipv4() == seed.is_ipv4()));
        self.driver.set_seeds(self.clock.now(), seeds);
    }

    async fn receive(&mut self, first: std::io::Result<(usize, SocketAddr)>, buffer: &mut [u8]) {
        let mut next = Some(first);
        for _ in 0..BATCH_MAX {
            match next.take().unwrap_or_else(|| self.socket.try_recv_from(buffer)) {
                Ok((len, from)) => {
                    self.stats.received += 1;
                    self.driver.handle_datagram(self.clock.now(), from, &mut buffer[..len]);
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                Err(error) => {
                    self.stats.receive_errors += 1;
                    // `ConnectionRefused` and `ConnectionReset` mean that a peer refused an earlier datagram. They do
                    // not indicate a problem with this socket.
                    let refused = std::io::ErrorKind::ConnectionRefused;
                    if error.kind() != refused && error.kind() != std::io::ErrorKind::ConnectionReset {
                        tracing::debug!(%error, "receive gossip");
                        sleep(SOCKET_RETRY).await;
                        break;
                    }
                }
            }
        }
    }

    async fn flush(&mut self) {
        while let Some((to, datagram)) = self.driver.poll_datagram() {
            match self.socket.send_to(&datagram, to).await {
                Ok(bytes) => {
                    self.stats.sent += 1;
                    self.stats.sent_bytes += bytes as u64;
                }
                Err(_) => self.stats.send_errors += 1,
            }
        }
        if self.counted_at.is_none_or(|at| at.elapsed() >= MEMBERS_COUNTED_EVERY) {
            self.counted_at = Some(Instant::now());
            self.stats.members = self.driver.member_counts();
        }
        let mut shared = self.shared.lock();
        while let Some(event) = self.driver.poll_event() {
            log(self.driver.me(), &event);
            shared.record(event);
        }
        if shared.me != *self.driver.me() {
            shared.me = self.driver.me().clone();
        }
        shared.stats = GossipStats { driver: self.driver.stats(), ..self.stats };
    }
}

impl Drop for GossipTask {
    /// Ends the subscribers' streams and clears the member list, even after a panic.
    fn drop(&mut self) {
        self.orders.close();
        let mut shared = self.shared.lock();
        shared.subscribers.clear();
        shared.members.clear();
    }
}

fn log(me: &Member, event: &MemberEvent) {
    let is_worker = |member: &Member| member.identity.role == quipu_spec::ids::Role::Worker;
    match event {
        // A worker logs the events of other workers only at debug level. Otherwise a cluster's logs would grow with the
        // square of its size.
        MemberEvent::Up(member)
        | MemberEvent::Down(member, _)
        | MemberEvent::NewGeneration { member, .. }
        | MemberEvent::Changed(member)
            if is_worker(me) && is_worker(member) =>
        {
            tracing::debug!(?event, "another worker changed");
        }
        MemberEvent::Up(member) => {
            tracing::info!(node_id = %member.id(), role = %member.identity.role, gossip = %member.gossip, "member up");
        }
        MemberEvent::Down(member, DownReason::Left) => tracing::info!(node_id = %member.id(), "member left"),
        MemberEvent::Down(member, DownReason::Failed) => tracing::warn!(node_id = %member.id(), "member down"),
        MemberEvent::NewGeneration { member, .. } => {
            tracing::info!(node_id = %member.id(), generation = %member.identity.generation, "member restarted");
        }
        MemberEvent::Changed(member) => {
            tracing::info!(node_id = %member.id(), leads = member.identity.leads, "member changed");
        }
        MemberEvent::ClockSkew { node, from, skew_ms } => {
            let node_id = node.as_ref().map_or("unknown", quipu_spec::ids::NodeId::as_str);
            tracing::error!(node_id, %from, skew_ms, "a node's clock is off by more than 60 s; set the clocks");
        }
        MemberEvent::Stranger { from, cluster_id: Some(cluster_id) } => {
            tracing::warn!(%from, cluster_id, "a node has this cluster's secret and another --cluster-id");
        }
        MemberEvent::Stranger { from, cluster_id: None } => {
            tracing::warn!(%from, "a node gossips with another cluster secret");
        }
    }
}

#[cfg(test)]
mod tests;
