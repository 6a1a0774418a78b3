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
//! them, and [`repair`] ensures that every master has them. [`health`] tracks the health of each master.
//!
//! The meaning of commands belongs in `quipu-master-store`, not here.

pub mod directory;
pub mod health;
pub mod lead;
pub mod members;
pub mod metrics;
pub mod network;
pub mod port;
pub mod raft;
pub mod repair;
pub mod replicas;
#[cfg(test)]
mod tests;

use crate::raft::LogMember;
use directory::{Directory, entry};
use members::{Candidate, Members, join, votes};
use network::{LogNetwork, PROTOCOL};
use port::LogPort;
use quipu_master_core::jobs::entry::JobTable;
use quipu_master_core::leadership::{Lead, Leadership};
use quipu_master_store::StoreError;
use quipu_net::link::{LinkError, MasterChannel};
use quipu_net::membership::{GossipHandle, LogAddress, Membership};
use quipu_net::trust::NodeTrust;
use quipu_spec::ids::NodeId;
use repair::{Repair, RepairNotes};
use replicas::{LocalBlobs, Replicas};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// How long a master that stops waits for another one to lead.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(2);

/// For a master that shares its job log.
#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// The address for the other masters; port 0 picks a free one.
    pub bind: SocketAddr,
    /// Whether it joins others, unless it belongs to them already. Otherwise it begins a log, with the jobs that it has.
    pub join: bool,
    /// This and the following are as in the section `master` of the configuration.
    pub standby: bool,
    pub replace: Option<NodeId>,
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
    #[error(
        "this master already has jobs, and can't join another cluster with them; give it an empty data directory \
         (--data-dir), or start it without --join"
    )]
    HasJobs,
}

/// The means of a master to reach the others, before it opens its store.
pub struct LogPeers {
    config: PeersConfig,
    listener: TcpListener,
    address: SocketAddr,
    channel: MasterChannel,
    directory: Directory,
    pub network: LogNetwork,
}

impl LogPeers {
    /// Binds the port for the others.
    pub fn bind(config: PeersConfig, trust: &Arc<NodeTrust>) -> Result<Self, PeersError> {
        let failed = |source| PeersError::Listen { address: config.bind, source };
        let (listener, address) = LogPort::bind(config.bind).map_err(failed)?;
        let channel = MasterChannel::new(Arc::clone(trust), PROTOCOL).map_err(LinkError::from)?;
        let directory = Directory::default();
        let network = LogNetwork::new(channel.clone(), directory.clone());
        Ok(Self { config, listener, address, channel, directory, network })
    }

    /// Answers the others from now on, and begins a log where there is none to go on with or to join.
    pub async fn take_part(
        self,
        member: LogMember,
        node_id: &NodeId,
        local: LocalBlobs,
        jobs: Arc<JobTable>,
        notes: RepairNotes,
    ) -> Result<SharedLog, PeersError> {
        let Self { config, listener, address, channel, directory, network } = self;
        let store = Arc::clone(&local.store);
        let replicas = Arc::new(Replicas { local, log: member.clone(), network: network.clone() });
        store.keep_replicas_with(Arc::<Replicas>::downgrade(&replicas));
        let members = Arc::new(Members::new(Arc::new(Repair::new(replicas, jobs, notes)), directory.clone()));
        let failed = |source| PeersError::Listen { address, source };
        let port = LogPort::serve(listener, channel, Arc::clone(&members)).map_err(failed)?;
        let me = Candidate {
            member: member.id,
            node_id: node_id.clone(),
            address,
            standby: config.standby,
            replaces: config.replace.clone(),
        };
        // What the log says of its members is there with its first answer.
        member.raft.is_initialized().await.map_err(|error| StoreError::Stopped(error.to_string()))?;
        let is_removed = members.belongs() && !members.list().iter().any(|master| master.member == member.id);
        if !config.join && members.is_founding() {
            member.found(&entry(node_id, address).addr).await?;
        } else if config.join && !members.belongs() && store.has_jobs()? {
            return Err(PeersError::HasJobs);
        }
        let (lead, leads) = watch::channel(Lead::Nobody);
        let (ended, end) = watch::channel(None);
        Ok(SharedLog {
            members,
            me,
            joins: config.join && !is_removed && !votes(&member),
            is_removed,
            config,
            member,
            directory,
            network,
            lead,
            leadership: Leadership::following(leads),
            ended: Arc::new(ended),
            end,
            _port: port,
        })
    }
}

/// This master's part in a log that several share.
pub struct SharedLog {
    member: LogMember,
    pub members: Arc<Members>,
    me: Candidate,
    /// Whether it has to ask the others to take it in.
    joins: bool,
    /// Whether somebody has taken it out of the log.
    is_removed: bool,
    config: PeersConfig,
    directory: Directory,
    network: LogNetwork,
    lead: watch::Sender<Lead>,
    pub leadership: Leadership,
    ended: Arc<watch::Sender<Option<String>>>,
    end: watch::Receiver<Option<String>>,
    _port: LogPort,
}

impl SharedLog {
    pub fn address(&self) -> LogAddress {
        LogAddress { member: self.me.member, address: self.me.address }
    }

    /// About how long an election takes.
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.config.election_ms)
    }

    /// Whether this master's store is that of its log.
    pub fn has_store(&self) -> bool {
        votes(&self.member)
    }

    /// Follows the log and gossip, and joins the others where that is wanted.
    pub fn follow(&self, gossip: &GossipHandle) -> Vec<JoinHandle<()>> {
        let (lead, ended) = (self.lead.clone(), Arc::clone(&self.ended));
        // Gossip has made it an address that others reach.
        let address = gossip.me().identity.log.map_or(self.me.address, |log| log.address);
        let (me, repair) = (Candidate { address, ..self.me.clone() }, &self.members.repair);
        let followed =
            lead::follow(Arc::clone(&self.members), self.election() * 2, self.directory.clone(), gossip.clone(), lead);
        let mut tasks = vec![
            tokio::spawn(Arc::clone(&self.members).watch(me.clone())),
            tokio::spawn(Arc::clone(repair).run(self.leadership.clone())),
            tokio::spawn(Arc::clone(repair).scrub(Duration::from_millis(self.config.scrub_ms))),
            tokio::spawn(self.directory.clone().follow(gossip.clone())),
            tokio::spawn(async move {
                let why = followed.await;
                ended.send_replace(Some(why));
            }),
        ];
        if self.joins {
            let (member, network, directory) = (self.member.clone(), self.network.clone(), self.directory.clone());
            tasks.push(tokio::spawn(async move { join(&member, &network, &directory, &me).await }));
        } else if self.is_removed {
            tracing::error!(
                "this master was removed from the cluster, and only forwards client requests; stop it, or let it join \
                 again with an empty data directory"
            );
        }
        tasks
    }

    /// Waits until this master has a vote, and somebody leads; only where it was to join others.
    pub async fn joined(&self) {
        if !self.config.join {
            return;
        }
        let mut leadership = self.leadership.clone();
        while leadership.now() == Lead::Nobody || self.joins && !self.me.is_taken_in(&self.member) {
            tokio::select! {
                _ = leadership.changed() => {}
                () = sleep(lead::PERIOD) => {}
            }
        }
    }

    /// Lets another master lead, if this one does and there is one that can: that takes less time than to elect one.
    pub async fn hand_over(&self) {
        let lead = self.leadership.now();
        if lead.term().is_some() && self.members.hand_over().await.is_ok() {
            // Requests that are under way are passed on to the next one.
            let _ = timeout(HAND_OVER_PATIENCE, self.leadership.over(&lead)).await;
        }
    }

    /// Resolves with the reason when the log has stopped; never where there is none.
    pub async fn ended(log: Option<&Self>) -> String {
        let Some(log) = log else { return std::future::pending().await };
        let mut end = log.end.clone();
        match end.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }
}
