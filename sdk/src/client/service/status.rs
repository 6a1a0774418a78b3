//! The client's methods that read the state and progress of jobs.

use crate::client::requests::list_path;
use crate::client::{HttpClient, watch};
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use quipu_api::api::{COUNT_PATH, Explanation, JOBS_PATH, JobPage, PAGE_JOBS_MAX};
use quipu_api::detail::{AttemptList, JobDetail, JobTally, ShardMap};
use quipu_api::service::{JobQuery, JobView, ServiceError, StatusService};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;

#[async_trait]
impl StatusService for HttpClient {
    async fn job(&self, job: JobId) -> Result<JobView, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}")).await
    }

    async fn jobs(&self, mut query: JobQuery) -> Result<Vec<JobView>, ServiceError> {
        query.namespace = query.namespace.or_else(|| self.namespace.clone());
        let (mut after, limit) = (query.after, query.limit);
        let mut jobs = Vec::new();
        while jobs.len() < limit {
            let page_limit = (limit - jobs.len()).min(PAGE_JOBS_MAX);
            let cursor = after.map(|job| format!("&after={job}")).unwrap_or_default();
            let page: JobPage = self.get(&(list_path(&query, page_limit) + &cursor)).await?;
            jobs.extend(page.jobs.into_iter().take(page_limit));
            match page.next {
                // Fetch the next page only if the cursor has advanced, because otherwise the loop would never end.
                Some(next) if after.is_none_or(|after| next != after && (next < after) == query.newest_first) => {
                    after = Some(next);
                }
                _ => break,
            }
        }
        Ok(jobs)
    }

    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError> {
        match namespace.or(self.namespace.as_ref()) {
            Some(namespace) => self.get(&format!("{COUNT_PATH}?namespace={namespace}")).await,
            None => self.get(COUNT_PATH).await,
        }
    }

    /// Streams the job's view at each change, and reconnects when the stream is lost. After
    /// [`ClientTimeouts::tries_max`](crate::client::ClientTimeouts::tries_max) losses and at least
    /// [`ClientTimeouts::restart_patience`](crate::client::ClientTimeouts::restart_patience) without progress of the
    /// job, the stream ends without a final state.
    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError> {
        watch::watch(self.clone(), job).await
    }

    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        Ok(self.get::<Explanation>(&format!("{JOBS_PATH}/{job}/explain")).await?.lines)
    }

    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}/detail")).await
    }

    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}/shards")).await
    }

    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}/attempts")).await
    }
}
