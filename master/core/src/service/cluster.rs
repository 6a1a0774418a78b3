//! The master's service for the health, nodes and masters of a cluster.

use super::{MasterService, run_to_completion};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quipu_api::detail::{ClusterView, NodeAttempt};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::service::{ClusterService, Code, MasterChange, MasterView, NodeView, ServiceError};
use quipu_master_access::storage_calls::WARN_AFTER;
use quipu_master_cluster::conflicts::ConflictingMaster;
use quipu_master_jobs::errors::store_error;
use quipu_spec::ids::NodeId;

#[async_trait]
impl ClusterService for MasterService {
    fn ready(&self) -> Result<(), ServiceError> {
        self.opener.ledger.disk().check()?;
        if let Some(failure) = self.store().failure() {
            return Err(store_error(failure));
        }
        if !self.nodes.conflicts().is_empty() && !self.nodes.has_worker() {
            // This endpoint is unauthenticated, so the message names no node.
            let message = "it has no worker, and the cluster has another master with a separate store";
            return Err(ServiceError::new(Code::NotReady, message));
        }
        self.dispatcher().map(drop)
    }

    fn warnings(&self) -> Vec<String> {
        let masters = self.masters.iter().flat_map(|members| members.views()).filter_map(|master| master.warning());
        let mut warnings = Vec::from_iter(self.nodes.conflicts().iter().map(ConflictingMaster::warning).chain(masters));
        warnings.extend(self.store().failure().map(|failure| failure.to_string()));
        if !self.jobs.storage_calls.awaited_for(WARN_AFTER).is_empty() {
            // Every namespace sees this warning, so it names no path.
            warnings.push(format!(
                "the master has been opening tables in shared storage for over {} s: check the mounts and object \
                 stores that its log names",
                WARN_AFTER.as_secs()
            ));
        }
        warnings
    }

    async fn cluster(&self) -> Result<ClusterView, ServiceError> {
        Ok(self.cluster_view())
    }

    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError> {
        Ok(self.nodes.all())
    }

    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError> {
        Ok(self.attempts_on(&node))
    }

    async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.dispatcher()?.drain(node).await
    }

    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.nodes.forget(&node)
    }

    async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError> {
        let service = self.clone();
        run_to_completion(async move { service.joined_workers()?.revoke(&node).await }).await
    }

    async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        if bounds.min.zip(bounds.max).is_some_and(|(min, max)| min > max) {
            return Err(ServiceError::new(Code::BadQuery, "`min` must be at most `max`"));
        }
        let deposed = || ServiceError::new(Code::NoLeader, "this master is no longer the leader").retry_after(1);
        self.scaler.view(bounds).ok_or_else(deposed)
    }

    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        match &self.masters {
            Some(members) => {
                let mut views = members.views();
                if let Some(leader) = views.iter_mut().find(|master| master.leader && master.trouble.is_none()) {
                    leader.trouble = self.nodes.conflicts().first().map(ConflictingMaster::warning);
                }
                Ok(views)
            }
            None => Ok(Vec::new()),
        }
    }

    async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError> {
        let Some(members) = self.masters.clone() else {
            return Err(ServiceError::new(
                Code::MastersStay,
                "this cluster has a single master, whose job log is not replicated",
            ));
        };
        run_to_completion(async move { members.change(&master, change).await }).await
    }

    async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        self.stream_backup().await
    }
}
