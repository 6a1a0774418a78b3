//! Forwards the calls for the state and progress of jobs.

use super::ServiceSpy;
use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use quipu_api::detail::{AttemptList, JobDetail, JobTally, ShardMap};
use quipu_api::service::{JobQuery, JobView, ServiceError, StatusService};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::sync::Arc;

#[async_trait]
impl StatusService for ServiceSpy {
    async fn job(&self, job: JobId) -> Result<JobView, ServiceError> {
        self.take_busy()?;
        if let Some(error) = self.faults.lock().job_error.clone() {
            return Err(error);
        }
        self.service()?.job(job).await
    }

    async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError> {
        self.service()?.jobs(query).await
    }

    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError> {
        self.service()?.count_jobs(namespace).await
    }

    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError> {
        let views = self.service()?.watch(job).await?;
        let open = Arc::clone(&self.open_watches);
        Ok(views
            .inspect(move |_| {
                let _open = &open;
            })
            .boxed())
    }

    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        self.service()?.explain(job).await
    }

    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError> {
        self.service()?.job_detail(job).await
    }

    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError> {
        self.service()?.job_shards(job).await
    }

    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError> {
        self.service()?.job_attempts(job).await
    }
}
