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
use quipu_master_replication::SharedLog;
use std::net::SocketAddr;
use storage::StorageStage;

/// A running master.
pub struct MasterNode {
    running: NetworkStage,
}

impl MasterNode {
    /// Opens the data directory, starts the actors and binds the sockets. Must be called within a tokio runtime.
    ///
    /// Fails if the data directory is unusable, an address cannot be bound, or the cluster has a master with another store.
    pub async fn start(mut config: MasterNodeConfig) -> Result<Self, MasterNodeError> {
        // This path is redacted from errors. A relative one could match any word in them.
        if let Ok(absolute) = std::path::absolute(&config.data_dir) {
            config.data_dir = absolute;
        }
        let storage = StorageStage::open(&config)?;
        let core = CoreStage::start(storage, &config).await?;
        let running = NetworkStage::start(core, config).await?;
        Ok(Self { running })
    }

    pub fn tuner(&self) -> MasterTuner {
        self.running.tuner.clone()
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

    /// Waits until this master is a Raft member and knows the leader. A single master returns immediately.
    pub async fn joined(&self) {
        if let Some(log) = &self.running.log {
            log.joined().await;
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
        outcome
    }
}
