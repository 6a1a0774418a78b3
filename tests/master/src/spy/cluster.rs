//! Forwards the calls for the health, nodes and masters of a cluster.

use super::{ResultChunks, ServiceSpy};
use async_trait::async_trait;
use quipu_api::detail::{ClusterView, NodeAttempt};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::service::{ClusterService, MasterChange, MasterView, NodeView, ServiceError};
use quipu_spec::ids::NodeId;

#[async_trait]
impl ClusterService for ServiceSpy {
    fn ready(&self) -> Result<(), ServiceError> {
        self.faults.lock().unready.clone().map_or_else(|| self.real.ready(), Err)
    }

    fn warnings(&self) -> Vec<String> {
        self.real.warnings()
    }

    async fn cluster(&self) -> Result<ClusterView, ServiceError> {
        self.calls.lock().cluster_reads += 1;
        self.service()?.cluster().await
    }

    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError> {
        self.service()?.nodes().await
    }

    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError> {
        self.service()?.node_attempts(node).await
    }

    async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.service()?.drain(node).await
    }

    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.service()?.forget_node(node).await
    }

    async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.service()?.revoke_node(node).await
    }

    async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        self.service()?.scale(bounds).await
    }

    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        self.service()?.masters().await
    }

    async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
        self.service()?.masters_at_hand().await
    }

    async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError> {
        self.service()?.change_master(master, change).await
    }

    async fn backup(&self) -> Result<ResultChunks, ServiceError> {
        self.service()?.backup().await
    }
}
