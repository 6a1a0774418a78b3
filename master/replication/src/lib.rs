//! Replication of the job log: transport between masters, membership and leadership.
//!
//! ```text
//!   openraft (mod raft) ----> LogNetwork == HTTP/2 over mutual TLS ==> LogPort --> openraft of another master
//!      | metrics                  | addresses                             ^ joining, removal, transfer
//!      v                          v                                       |
//!   lead: dispatcher, links,  Directory <-- gossip                    a master that wants to take part
//!   HTTP, webhooks, gossip
//! ```
//!
//! openraft decides leadership and membership; [`members`] asks it for changes. Everything that only a leader does
//! follows [`Leadership`], which [`lead`] keeps up to date. Outputs and uploads are not in the log: [`replicas`] copies
//! them, and [`repair`] ensures that every master has them. [`bootstrap`] creates or joins a log. [`monitor`] exchanges
//! [`health`] reports, from which [`fitness`] decides whether this master may vote and lead.
//!
//! The meaning of commands belongs in `quipu-master-store`, not here.

mod bootstrap;
mod connection;
mod directory;
mod fitness;
mod health;
mod lead;
pub mod members;
pub mod metrics;
mod monitor;
pub mod network;
mod port;
pub mod raft;
pub mod repair;
pub mod replicas;
#[cfg(test)]
mod tests;

use crate::raft::LogMember;
use crate::raft::vitals::Vitals;
use directory::{Directory, entry};
use lead::Forming;
use members::{Candidate, Members, votes};
use network::{LogNetwork, PROTOCOL};
use port::LogPort;
use quipu_master_cluster::leadership::{Lead, Leadership, ReplicaState};
use quipu_master_jobs::entry::JobTable;
use quipu_master_store::StoreError;
use quipu_net::link::{LinkError, PeerChannel};
use quipu_net::membership::{GossipHandle, LogAddress, Membership};
use quipu_net::tasks;
use quipu_net::trust::NodeTrust;
use quipu_scheduler::zones::is_within;
use quipu_spec::ids::NodeId;
use repair::{Repair, RepairNotes};
use replicas::{LocalBlobs, Replicas};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// How long a stopping leader waits for another master to take over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// What a master does if its data directory belongs to no log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// Bootstraps a new log from the master's existing jobs.
    Found,
    /// Joins an existing log.
    Join,
    /// Joins an existing log, or bootstraps a new log once this many masters are without one.
    Expect(u16),
}

/// The settings of a master that replicates its job log.
#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// The address for the other masters; port 0 picks a free one.
    pub bind: SocketAddr,
    pub bootstrap: Bootstrap,
    /// This field and the following ones mirror the `master` section of the configuration.
    pub standby: bool,
    pub replace: Option<NodeId>,
    pub leader_zone: Option<String>,
    pub election_ms: u64,
    pub scrub_ms: u64,
}

/// Why a master cannot take part in a replicated log.
#[derive(Debug, thiserror::Error)]
pub enum PeersError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("listen for other masters on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error(transparent)]
    Ended(#[from] LogEnd),
}

/// Why a master stops taking part in a log.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogEnd {
    #[error("this master no longer takes part in the job log: {0}")]
    Failed(String),
    #[error("this master has a store of its own, and can't join another job log with it")]
    HasStore,
    #[error("master {0} has the job log of this cluster, and this master had founded another one")]
    GaveWay(NodeId),
    #[error(
        "this data directory is a copy of that of master {0}, which is running; give this master a new data directory \
         (--data-dir), and it receives all data from the others"
    )]
    Cloned(NodeId),
}

/// A master's port and client for replication, created before it opens its store.
pub struct LogPeers {
    config: PeersConfig,
    listener: TcpListener,
    address: SocketAddr,
    channel: PeerChannel,
    directory: Directory,
    pub network: LogNetwork,
    pub vitals: Arc<Vitals>,
}

impl LogPeers {
    /// Binds the port on which other masters connect.
    pub fn bind(config: PeersConfig, trust: &Arc<NodeTrust>) -> Result<Self, PeersError> {
        let failed = |source| PeersError::Listen { address: config.bind, source };
        let (listener, address) = LogPort::bind(config.bind).map_err(failed)?;
        let channel = PeerChannel::new(Arc::clone(trust), PROTOCOL).map_err(LinkError::from)?;
        let directory = Directory::default();
        let vitals = Arc::new(Vitals::new(Duration::from_millis(config.election_ms)));
        let network = LogNetwork::new(channel.clone(), directory.clone(), Arc::clone(&vitals));
        Ok(Self { config, listener, address, channel, directory, network, vitals })
    }

    /// Starts serving the other masters, and bootstraps a log if there is none to resume or to join.
    pub async fn take_part(
        self,
        member: LogMember,
        node_id: &NodeId,
        local: LocalBlobs,
        jobs: Arc<JobTable>,
        notes: RepairNotes,
    ) -> Result<SharedLog, PeersError> {
        let Self { config, listener, address, channel, directory, network, .. } = self;
        let store = Arc::clone(&local.store);
        let replicas = Arc::new(Replicas { local, log: member.clone(), network });
        store.keep_replicas_with(Arc::<Replicas>::downgrade(&replicas));
        let expects = if let Bootstrap::Expect(count) = config.bootstrap { Some(count) } else { None };
        let me = Candidate {
            member: member.id,
            node_id: node_id.clone(),
            address,
            standby: config.standby,
            replaces: config.replace.clone(),
            expects,
        };
        // Make one request first: Raft's metrics list the members only after Raft has answered a request.
        member.raft.is_initialized().await.map_err(|error| StoreError::Stopped(error.to_string()))?;
        let members = Arc::new(Members::new(Arc::new(Repair::new(replicas, jobs, notes)), directory, me.clone()));
        let state = members.assess(None).state();
        let failed = |source| PeersError::Listen { address, source };
        let port = LogPort::serve(listener, channel, Arc::clone(&members)).map_err(failed)?;
        if let Some(original) = members.original().await {
            return Err(LogEnd::Cloned(original).into());
        }
        let has_own_store = !members.belongs() && store.has_jobs()?;
        let founds = match config.bootstrap {
            Bootstrap::Found => true,
            Bootstrap::Join if has_own_store => return Err(LogEnd::HasStore.into()),
            Bootstrap::Join => false,
            // Resume an interrupted bootstrap.
            Bootstrap::Expect(_) => members.belongs(),
        };
        if founds && members.is_founding() {
            member.found(&entry(node_id, address).addr).await?;
        }
        let (lead, leads) = watch::channel(Lead::Unknown);
        Ok(SharedLog {
            members,
            me,
            joins: config.bootstrap != Bootstrap::Found && state != ReplicaState::Removed && !votes(&member),
            has_own_store,
            config,
            member,
            lead,
            leadership: Leadership::following(leads),
            replica: watch::Sender::new(state),
            end: watch::Sender::new(None),
            _port: port,
        })
    }
}

/// This master's membership in a replicated log.
pub struct SharedLog {
    member: LogMember,
    pub members: Arc<Members>,
    me: Candidate,
    /// Whether this master still has to bootstrap or join a log.
    joins: bool,
    /// Whether this master started with a store that belongs to no log.
    has_own_store: bool,
    config: PeersConfig,
    lead: watch::Sender<Lead>,
    pub leadership: Leadership,
    replica: watch::Sender<ReplicaState>,
    end: watch::Sender<Option<LogEnd>>,
    _port: LogPort,
}

impl SharedLog {
    pub fn replica(&self) -> watch::Receiver<ReplicaState> {
        self.replica.subscribe()
    }

    /// Returns whether other masters belong to the log.
    pub fn has_peers(&self) -> bool {
        !self.member.others().is_empty()
    }

    pub fn address(&self) -> LogAddress {
        LogAddress { member: self.me.member, address: self.me.address }
    }

    /// Returns the approximate duration of an election.
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.config.election_ms)
    }

    /// Returns whether this master's store holds the state of its log.
    pub fn has_store(&self) -> bool {
        votes(&self.member)
    }

    /// Starts the tasks that follow the log and gossip, and that join the other masters if necessary.
    pub fn follow(&self, gossip: &GossipHandle) -> Vec<JoinHandle<()>> {
        // Prefer the address that gossip announces, which the other masters can reach.
        let address = gossip.me().identity.log.map_or(self.me.address, |log| log.address);
        let (me, repair) = (Candidate { address, ..self.me.clone() }, &self.members.repair);
        let (members, lease) = (Arc::clone(&self.members), self.election() * 2);
        let forming = me.expects.map(|expected| Forming { expected, has_own_store: self.has_own_store });
        let senders = (self.lead.clone(), self.replica.clone());
        let followed = lead::follow(Arc::clone(&members), lease, forming, gossip.clone(), senders);
        let (candidate, joins, view) = (me.clone(), self.joins, gossip.clone());
        let taken_part = async move {
            let entered = if joins { bootstrap::enter(&members, &view, &candidate).await } else { Ok(()) };
            match entered {
                Ok(()) => bootstrap::displaced(&members, &view).await,
                Err(end) => end,
            }
        };
        let mut tasks = vec![
            tasks::spawn(Arc::clone(&self.members).watch(me)),
            tasks::spawn(Arc::clone(repair).run(self.leadership.clone())),
            tasks::spawn(Arc::clone(repair).scrub(Duration::from_millis(self.config.scrub_ms))),
            tasks::spawn(self.members.directory.clone().follow(gossip.clone())),
            self.end_with(async move { LogEnd::Failed(followed.await) }),
            self.end_with(taken_part),
        ];
        if let Some(zone) = self.config.leader_zone.clone().filter(|zone| !is_within(&gossip.me().identity.zone, zone))
        {
            let (members, leadership) = (Arc::clone(&self.members), self.leadership.clone());
            tasks.push(tasks::spawn(lead::yield_to_zone(members, leadership, gossip.clone(), zone)));
        }
        tasks
    }

    fn end_with(&self, reason: impl Future<Output = LogEnd> + Send + 'static) -> JoinHandle<()> {
        let end = self.end.clone();
        tasks::spawn(async move { drop(end.send_replace(Some(reason.await))) })
    }

    /// Waits until this master is a member and knows the leader. A master that bootstraps the log without `--expect`
    /// does not wait.
    pub async fn joined(&self) {
        if self.config.bootstrap == Bootstrap::Found {
            return;
        }
        let mut leadership = self.leadership.clone();
        while leadership.now() == Lead::Unknown || self.joins && !self.me.is_taken_in(&self.member) {
            tokio::select! {
                _ = leadership.changed() => {}
                () = sleep(lead::PERIOD) => {}
            }
        }
    }

    /// Transfers leadership if this master is the leader and another master can take over. A transfer is faster than an
    /// election.
    pub async fn hand_over(&self) {
        let lead = self.leadership.now();
        if lead.term().is_some() && self.members.hand_over().await.is_ok() {
            // Wait for the change, so that requests in flight are forwarded to the new leader.
            let _ = timeout(HAND_OVER_TIMEOUT, self.leadership.over(&lead)).await;
        }
    }

    /// Waits until this master stops taking part in the log, and returns the reason. Never returns without a log.
    pub async fn ended(log: Option<&Self>) -> LogEnd {
        if let Some(log) = log {
            let end = log.end.subscribe().wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
            if let Some(end) = end {
                return end;
            }
        }
        std::future::pending().await
    }
}
