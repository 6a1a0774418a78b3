//! The service trait for the state and progress of jobs.

use crate::detail::{AttemptList, JobDetail, JobTally, ShardMap};
use crate::job::{JobQuery, JobView};
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use quipu_spec::access::Namespace;
use quipu_spec::error::ServiceError;
use quipu_spec::ids::JobId;

/// Reports the state and progress of jobs.
#[async_trait]
pub trait StatusService: Send + Sync + 'static {
    async fn job(&self, job: JobId) -> Result<JobView, ServiceError>;
    async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError>;
    /// Counts jobs by state, in one namespace or in all. The cost does not depend on the number of jobs.
    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError>;
    /// Streams the job's view now and at each change, at most ten times a second. Ends after the final state.
    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError>;
    /// Explains the state of a job in human-readable lines.
    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError>;
    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError>;
    /// Returns the progress of each part of a job's rows.
    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError>;
    /// Returns all running attempts of a job, and the most recent finished ones since the master started.
    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError>;
}
