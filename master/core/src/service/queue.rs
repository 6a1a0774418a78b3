//! The master's service for submitting and changing jobs.

use super::{MasterService, run_to_completion};
use async_trait::async_trait;
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection};
use quipu_api::service::{Code, JobState, JobView, QueueService, ServiceError, SubmitRequest};
use quipu_master_jobs::errors::{store_error, unknown_job};
use quipu_master_jobs::submission::JobOrigin;
use quipu_master_store::reads::Reads;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec, TableInput};

#[async_trait]
impl QueueService for MasterService {
    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError> {
        let service = self.clone();
        run_to_completion(async move { service.accept_one(request, JobOrigin::Client).await }).await
    }

    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError> {
        let service = self.clone();
        let answers = run_to_completion(async move { service.accept(requests, JobOrigin::Client).await }).await?;
        Ok(answers.into_iter().map(|answer| answer.map(|(job, _)| job)).collect())
    }

    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError> {
        let view = self.view(job)?;
        if !view.state.is_final() {
            return Err(not_ended(job, view.state));
        }
        let record = self.store().job(job).map_err(store_error)?;
        if let Some(again) = record.and_then(|record| record.recheck()) {
            return self.verify(again.job, again.permille, idempotency_key).await;
        }
        let _memory = self.charge_spec(job)?;
        let checked = move |service: &Self| {
            let is_stored = service.store().is_durable();
            let spec = if is_stored { service.opener.submitted_spec(job)? } else { service.spec(job)? };
            service.opener.check_totals(&spec).map(|()| spec)
        };
        let mut spec = self.on_blocking_thread(checked).await?;
        spec.queue.not_before_ms = None;
        if let (Some(sink), Some(commit)) = (&mut spec.sink, &mut spec.commit) {
            // Retries of a failed job keep the identity of its dataset write, so that its rows are added only once.
            if std::mem::take(&mut commit.by_client) || view.state == JobState::Succeeded {
                sink.run.clear();
            }
        }
        self.jobs.index(|index| index.move_to_last_tries(&mut spec.queue.after));
        let snapshot = snapshot_warning(job, &spec);
        let request = SubmitRequest { spec, traceparent: view.traceparent, idempotency_key, token: None };
        let service = self.clone();
        let mut again =
            run_to_completion(async move { service.accept_one(request, JobOrigin::Retry(job)).await }).await?;
        again.warnings.extend(snapshot);
        Ok(JobView { retry_of: Some(job), ..again })
    }

    async fn verify(
        &self,
        job: JobId,
        permille: Option<u32>,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let refuse = |message| Err(ServiceError::new(Code::NotVerifiable, message));
        if !self.store().is_durable() {
            return refuse("an embedded cluster keeps no results to compare with".into());
        }
        if permille.is_some_and(|permille| !(1..=1_000).contains(&permille)) {
            return Err(ServiceError::new(Code::BadVerify, "permille is a number from 1 to 1000"));
        }
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        if record.state != JobState::Succeeded {
            return refuse(format!(
                "job {job} is {}; only a job that has succeeded can be verified",
                record.state.name()
            ));
        }
        if record.recheck().is_some() {
            return refuse(format!("job {job} is a verification itself"));
        }
        let _memory = self.charge_spec(job)?;
        let mut spec = self.on_blocking_thread(move |service| service.spec(job)).await?;
        spec.name = Some(format!("verification of job {job}"));
        (spec.queue.not_before_ms, spec.queue.after, spec.queue.verify_permille) = (None, Vec::new(), 0);
        // The webhook was already notified of the job, and its host may no longer be allowed.
        spec.queue.notify = None;
        // A verification only compares the files of its shards, and commits nothing.
        spec.commit = None;
        let request = SubmitRequest { spec, traceparent: None, idempotency_key, token: None };
        let (service, origin) = (self.clone(), JobOrigin::Recheck { job, permille });
        run_to_completion(async move { service.accept_one(request, origin).await }).await
    }

    async fn cancel(&self, job: JobId) -> Result<(), ServiceError> {
        self.view(job)?;
        let service = self.clone();
        run_to_completion(async move { service.end_jobs(&[job]).await.map(drop) }).await
    }

    async fn forget(&self, job: JobId) -> Result<(), ServiceError> {
        let service = self.clone();
        let forgotten = run_to_completion(async move { service.forget_jobs(vec![job]).await }).await?;
        forgotten.into_iter().try_for_each(|(_, outcome)| outcome.map(drop))
    }

    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError> {
        let service = self.clone();
        run_to_completion(async move { service.change_selected(selection, change).await }).await
    }

    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError> {
        let (service, namespace) = (self.clone(), namespace.cloned());
        run_to_completion(async move { service.pause(namespace, paused).await }).await
    }
}

/// Returns a warning if a retry of `job`, which was submitted as `spec`, does not see new files or changed lookups.
fn snapshot_warning(job: JobId, spec: &JobSpec) -> Option<String> {
    let has_file_list = matches!(spec.kind, JobKind::Map { input: TableInput::Dataset(_), .. });
    if spec.sources.is_some() || (!has_file_list && spec.lookups.is_empty()) {
        return None;
    }
    let kept = if !has_file_list {
        "lookups"
    } else if spec.lookups.is_empty() {
        "list of files"
    } else {
        "list of files and the lookups"
    };
    Some(format!(
        "job {job} is a snapshot, so its retry keeps the {kept} of the first run; for current data, repeat the command, or \
         use `quipu submit` with --shared"
    ))
}

pub(super) fn not_ended(job: JobId, state: JobState) -> ServiceError {
    let message = format!("job {job} is {}; cancel it first, or wait for its end", state.name());
    ServiceError::new(Code::JobNotEnded, message)
}
