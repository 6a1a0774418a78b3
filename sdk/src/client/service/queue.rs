//! The client's methods that submit jobs and change submitted jobs.

use crate::client::requests::{chosen, json};
use crate::client::{Busy, HttpClient, batch};
use async_trait::async_trait;
use quipu_api::api::{IDEMPOTENCY_KEY_HEADER, JOBS_PATH, QUEUE_PATH, TRACEPARENT_HEADER, is_traceparent};
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection};
use quipu_api::service::{JobView, QueueService, ServiceError, SubmitRequest};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;

#[async_trait]
impl QueueService for HttpClient {
    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError> {
        let SubmitRequest { mut spec, traceparent, idempotency_key, token: _ } = request;
        self.apply_namespace(&mut spec.queue.namespace);
        let key = chosen(idempotency_key)?;
        let body = json("job's spec", &spec)?;
        let traceparent = traceparent.filter(|text| is_traceparent(text));
        let make = || {
            let request = self.request(Method::POST, JOBS_PATH).header(IDEMPOTENCY_KEY_HEADER, &key);
            let request = request.header(CONTENT_TYPE, "application/json").body(body.clone());
            match &traceparent {
                Some(traceparent) => request.header(TRACEPARENT_HEADER, traceparent),
                None => request,
            }
        };
        self.ask(make, Busy::Fail).await
    }

    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError> {
        batch::submit(self, requests, batch::REQUEST_BYTES_MAX).await
    }

    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError> {
        let key = chosen(idempotency_key)?;
        let path = format!("{JOBS_PATH}/{job}:retry");
        let make = || self.request(Method::POST, &path).header(IDEMPOTENCY_KEY_HEADER, &key);
        self.ask(make, Busy::Fail).await
    }

    async fn verify(
        &self,
        job: JobId,
        permille: Option<u32>,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let key = chosen(idempotency_key)?;
        let share = permille.map(|permille| format!("?permille={permille}")).unwrap_or_default();
        let path = format!("{JOBS_PATH}/{job}:verify{share}");
        let make = || self.request(Method::POST, &path).header(IDEMPOTENCY_KEY_HEADER, &key);
        self.ask(make, Busy::Fail).await
    }

    async fn cancel(&self, job: JobId) -> Result<(), ServiceError> {
        self.send(&|| self.request(Method::POST, &format!("{JOBS_PATH}/{job}:cancel")), Busy::Wait).await.map(drop)
    }

    async fn forget(&self, job: JobId) -> Result<(), ServiceError> {
        let path = format!("{JOBS_PATH}/{job}");
        self.send(&|| self.request(Method::DELETE, &path), Busy::Wait).await.map(drop)
    }

    async fn change_jobs(&self, mut selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError> {
        selection.namespace = selection.namespace.or_else(|| self.namespace.clone());
        let mut path = format!("{JOBS_PATH}:{}", change.name());
        if let JobChange::Prioritise(priority) = change {
            path.push_str(&format!("?priority={priority}"));
        }
        let body = json("selection of jobs", &selection)?;
        let make = || self.request(Method::POST, &path).header(CONTENT_TYPE, "application/json").body(body.clone());
        self.ask(make, Busy::Wait).await
    }

    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError> {
        let scope = namespace.or(self.namespace.as_ref()).map(|namespace| format!("?namespace={namespace}"));
        let path =
            format!("{QUEUE_PATH}:{}{}", if paused { "pause" } else { "resume" }, scope.as_deref().unwrap_or_default());
        self.send(&|| self.request(Method::POST, &path), Busy::Wait).await.map(drop)
    }
}
