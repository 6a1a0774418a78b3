//! The client's methods for the health, nodes and masters of a cluster.

use crate::client::failure::RequestFailure;
use crate::client::{Busy, HttpClient};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use quipu_api::api::{BACKUP_PATH, CLUSTER_PATH, MASTERS_PATH, MasterList, NODES_PATH, NodeList, SCALE_PATH};
use quipu_api::detail::{ClusterView, NodeAttempt, NodeAttemptList};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::service::{ClusterService, MasterChange, MasterView, NodeView, ServiceError};
use quipu_spec::ids::NodeId;
use reqwest::Method;

#[async_trait]
impl ClusterService for HttpClient {
    async fn cluster(&self) -> Result<ClusterView, ServiceError> {
        self.get(CLUSTER_PATH).await
    }

    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError> {
        Ok(self.get::<NodeList>(NODES_PATH).await?.nodes)
    }

    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError> {
        Ok(self.get::<NodeAttemptList>(&format!("{NODES_PATH}/{node}/attempts")).await?.attempts)
    }

    async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.send(&|| self.request(Method::POST, &format!("{NODES_PATH}/{node}:drain")), Busy::Wait).await.map(drop)
    }

    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.send(&|| self.request(Method::POST, &format!("{NODES_PATH}/{node}:forget")), Busy::Wait).await.map(drop)
    }

    async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.send(&|| self.request(Method::POST, &format!("{NODES_PATH}/{node}:revoke")), Busy::Wait).await.map(drop)
    }

    async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        let given = [("min", bounds.min), ("max", bounds.max)].into_iter();
        let query: Vec<String> = given.filter_map(|(name, bound)| Some(format!("{name}={}", bound?))).collect();
        self.get(&format!("{SCALE_PATH}?{}", query.join("&"))).await
    }

    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        Ok(self.get::<MasterList>(MASTERS_PATH).await?.masters)
    }

    async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
        Ok(self.get::<MasterList>(&format!("{MASTERS_PATH}?stale=1")).await?.masters)
    }

    async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError> {
        let path = format!("{MASTERS_PATH}/{master}:{}", change.name());
        self.send(&|| self.request(Method::POST, &path), Busy::Wait).await.map(drop)
    }

    async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let response = self.send(&|| self.request(Method::POST, BACKUP_PATH), Busy::Wait).await?;
        let base = self.base().clone();
        Ok(response.bytes_stream().map_err(move |error| RequestFailure::from_reqwest(&base, &error).error).boxed())
    }
}
