//! The service trait for the health, nodes and masters of a cluster.

use crate::detail::{ClusterView, NodeAttempt};
use crate::node::{MasterChange, MasterView, NodeView};
use crate::scale::{ScaleBounds, ScaleView};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quipu_spec::error::{Code, ServiceError};
use quipu_spec::ids::NodeId;

/// Reports on a cluster, and manages its nodes and masters.
#[async_trait]
pub trait ClusterService: Send + Sync + 'static {
    /// Returns the reason if jobs are not currently accepted.
    fn ready(&self) -> Result<(), ServiceError> {
        Ok(())
    }
    /// Returns warnings for an operator, as sentences without a final stop.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Returns a snapshot of the cluster. The rates of jobs are averages since their acceptance.
    async fn cluster(&self) -> Result<ClusterView, ServiceError>;
    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError>;
    /// Returns the last attempts on a node, latest start first.
    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError>;
    /// Asks a worker to finish its running shards and leave.
    async fn drain(&self, node: NodeId) -> Result<(), ServiceError>;
    /// Removes a node that has left or was lost from the list of nodes.
    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError>;
    /// Immediately expels a worker that joined with a token.
    async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError>;
    /// Returns the number of workers that the cluster wants.
    async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError>;
    /// Returns the masters that share the job log; empty if the log is not replicated.
    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError>;
    /// Returns the masters as the contacted master sees them. Works even while there is no leader.
    async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
        self.masters().await
    }
    /// Promotes a master to a voter, removes it from the cluster, or transfers leadership to it.
    async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError>;
    /// Streams a consistent snapshot of everything that the cluster stores, in the format of `quipu store import`.
    async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError>;
}

pub fn no_backup() -> ServiceError {
    ServiceError::new(Code::NoBackup, "this cluster has no data directory to make a backup of")
}
