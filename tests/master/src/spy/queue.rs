//! Forwards the calls for submissions of jobs, and changes to them.

use super::ServiceSpy;
use async_trait::async_trait;
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection};
use quipu_api::service::{JobView, QueueService, ServiceError, SubmitRequest};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;

#[async_trait]
impl QueueService for ServiceSpy {
    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError> {
        self.calls.lock().submissions.push(request.clone());
        let panics = std::mem::take(&mut self.faults.lock().panics);
        assert!(!panics, "injected panic");
        self.take_busy()?;
        self.holds_submissions.subscribe().wait_for(|holds| !holds).await.expect("the spy has the sender");
        self.service()?.submit(request).await
    }

    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError> {
        self.calls.lock().batches.push(requests.len());
        self.calls.lock().submissions.extend_from_slice(&requests);
        let service = self.service()?;
        let mut answers: Vec<_> = requests.iter().map_while(|_| self.take_busy().err()).map(Err).collect();
        let rest = requests[answers.len()..].to_vec();
        answers.extend(service.submit_batch(rest).await?);
        Ok(answers)
    }

    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError> {
        self.service()?.retry(job, idempotency_key).await
    }

    async fn verify(
        &self,
        job: JobId,
        permille: Option<u32>,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        self.service()?.verify(job, permille, idempotency_key).await
    }

    async fn cancel(&self, job: JobId) -> Result<(), ServiceError> {
        self.service()?.cancel(job).await
    }

    async fn forget(&self, job: JobId) -> Result<(), ServiceError> {
        self.service()?.forget(job).await
    }

    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError> {
        self.service()?.change_jobs(selection, change).await
    }

    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError> {
        self.service()?.pause_queue(namespace, paused).await
    }
}
