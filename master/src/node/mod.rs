//! A master as a node of a cluster: gossip announces it, links carry leases, and HTTP serves clients.
//!
//! A master starts in three stages. Each consumes the previous one, so the types enforce the order:
//!
//! ```text
//!   StorageStage ----------------> CoreStage ---------------------> NetworkStage
//!   job log, in-memory tables,     replication, dispatcher,         worker links, HTTP, gossip,
//!   quotas, uploads, audit log     job service                      background tasks
//! ```

mod config;
mod core;
mod dispatch_thread;
mod error;
mod gossip;
mod network;
mod peer;
mod pump;
mod storage;
mod tuner;

pub use config::MasterNodeConfig;
pub use error::MasterNodeError;
pub use tuner::MasterTuner;

use self::core::CoreStage;
use network::NetworkStage;
use quipu_master_cluster::leadership::{Lead, ReplicaState};
use quipu_master_replication::{LogEnd, SharedLog};
use quipu_master_store::Store;
use quipu_master_store::contents::DirectoryBefore;
use std::net::SocketAddr;
use std::sync::Arc;
use storage::StorageStage;

/// A running master.
pub struct MasterNode {
    running: NetworkStage,
    directory: DataDirectory,
}

/// The store, and the data directory's listing at startup. Both are needed to clean up after a conflict with another
/// store.
struct DataDirectory {
    before: DirectoryBefore,
    store: Arc<Store>,
}

impl DataDirectory {
    /// If `error` is a conflict with another store, discards this master's store if it was never used, or else adds a
    /// summary of its contents to the error. The master must have stopped.
    fn explain(&self, error: MasterNodeError) -> MasterNodeError {
        if !matches!(
            error,
            MasterNodeError::Conflict(_) | MasterNodeError::LogEnded(LogEnd::HasStore | LogEnd::GaveWay(_))
        ) {
            return error;
        }
        let discarded = self.before.discard_unused(&self.store);
        match discarded.and_then(|is_gone| (!is_gone).then(|| self.store.contents()).transpose()) {
            Ok(contents) => MasterNodeError::OtherStore { cause: Box::new(error), contents },
            Err(unreadable) => unreadable.into(),
        }
    }
}

impl MasterNode {
    /// Opens the data directory, starts the actors and binds the sockets. Must be called within a tokio runtime.
    ///
    /// Fails if the data directory is unusable, an address cannot be bound, or the cluster has a master with another
    /// store.
    pub async fn start(mut config: MasterNodeConfig) -> Result<Self, MasterNodeError> {
        // Make the path absolute: it is redacted from error messages, and a relative path could match any word in them.
        if let Ok(absolute) = std::path::absolute(&config.data_dir) {
            config.data_dir = absolute;
        }
        let before = DirectoryBefore::read(&config.data_dir);
        let storage = StorageStage::open(&config)?;
        let directory = DataDirectory { before, store: Arc::clone(&storage.store) };
        let started = async { NetworkStage::start(CoreStage::start(storage, &config).await?, config).await };
        let running = started.await.map_err(|error| directory.explain(error))?;
        Ok(Self { running, directory })
    }

    pub fn tuner(&self) -> MasterTuner {
        self.running.tuner.clone()
    }

    /// Returns a function that checks whether this master has caught up and knows a leader.
    pub fn readiness(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let followed = self.running.log.as_ref().map(|log| (log.leadership.clone(), log.replica()));
        move || {
            followed.as_ref().is_none_or(|(leadership, replica)| {
                leadership.now() != Lead::Unknown && *replica.borrow() == ReplicaState::Current
            })
        }
    }

    pub fn http_addr(&self) -> SocketAddr {
        self.running.http_addr
    }

    pub fn rpc_addr(&self) -> SocketAddr {
        self.running.rpc_addr
    }

    pub fn gossip_addr(&self) -> SocketAddr {
        self.running.gossip.local_addr()
    }

    /// Waits until this master is a Raft member and knows the leader. A single master returns immediately. Returns
    /// false if it cannot take part in the log; [`Self::run`] then fails with the reason.
    pub async fn joined(&self) -> bool {
        let Some(log) = &self.running.log else { return true };
        tokio::select! {
            biased;
            () = log.joined() => true,
            _ = SharedLog::ended(Some(log)) => false,
        }
    }

    /// Serves until `shutdown` resolves. Unfinished jobs stay in the data directory.
    ///
    /// Fails if the supervisor gives up, or this master cannot follow the replicated log.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), MasterNodeError> {
        let outcome = tokio::select! {
            () = shutdown => Ok(()),
            () = self.running.tree.failed() => Err(MasterNodeError::GaveUp),
            reason = SharedLog::ended(self.running.log.as_ref()) => Err(MasterNodeError::LogEnded(reason)),
        };
        self.running.stop().await;
        outcome.map_err(|error| self.directory.explain(error))
    }
}
