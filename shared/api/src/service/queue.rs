//! The service trait for submitting and changing jobs.

use crate::job::{JobView, SubmitRequest};
use crate::selection::{ChangedJobs, JobChange, JobSelection};
use async_trait::async_trait;
use quipu_spec::access::Namespace;
use quipu_spec::error::ServiceError;
use quipu_spec::ids::JobId;

/// Submits jobs, and changes or removes them.
#[async_trait]
pub trait QueueService: Send + Sync + 'static {
    /// Accepts a job and returns its current view. An error means that no job was created. The formula of a one-formula
    /// job is checked here, while those of an `eval` fail individually.
    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError>;
    /// Accepts many jobs with one commit; the answers are in the order of the requests. Accepted jobs are durable when
    /// this returns.
    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError>;
    /// Submits the spec of a finished job as a new job, which waits for the latest retries of the old job's
    /// dependencies. Fails with [`ErrorKind::Conflict`](super::ErrorKind::Conflict) if the job has not finished, or if
    /// one of those retries did not succeed.
    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError>;
    /// Re-executes shards of a successful job, as a new job whose result is a
    /// [`SignedStatement`](crate::statement::SignedStatement). `permille` is the number of shards per thousand. By
    /// default, a small job is verified in full and a large job in part.
    async fn verify(
        &self,
        job: JobId,
        permille: Option<u32>,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError>;
    /// Cancels a job, and returns once its end is durable. A job that has already finished is not an error.
    async fn cancel(&self, job: JobId) -> Result<(), ServiceError>;
    /// Removes a finished job with its results. Fails with [`ErrorKind::Conflict`](super::ErrorKind::Conflict) if the
    /// job has not finished.
    async fn forget(&self, job: JobId) -> Result<(), ServiceError>;
    /// Changes all selected jobs.
    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError>;
    /// Pauses or resumes all jobs of a namespace, or the whole queue. During a pause, running shards finish and no more
    /// are leased; clients and schedules can still submit jobs.
    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError>;
}
