//! Retries submissions while the cluster is busy. Ctrl-C ends the wait.

use crate::failure::Failure;
use crate::{Session, runner};
use quipu_api::service::{Code, CodeText, ErrorKind, JobService, JobView, ServiceError, SubmitRequest};
use quipu_spec::ids::JobId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Retry delay in seconds, if the cluster does not specify a delay.
const PAUSE_S: u64 = 1;
/// Minimum retry delay, even if the cluster asks for 0.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Retries requests while the cluster is busy, and prints each distinct reason for the wait once.
pub struct SubmitRetry<'a> {
    session: &'a Session,
    no_wait: bool,
    reported: BTreeSet<CodeText>,
}

impl<'a> SubmitRetry<'a> {
    /// Creates the retry state. With `no_wait`, a busy cluster is an immediate failure.
    pub fn new(session: &'a Session, no_wait: bool) -> Self {
        Self { session, no_wait, reported: BTreeSet::new() }
    }

    /// Waits for the retry delay of a `Busy` error. Any other error is returned as a failure.
    async fn wait(&mut self, error: ServiceError) -> Result<(), Failure> {
        if error.kind != ErrorKind::Busy || self.no_wait {
            return Err(error.into());
        }
        let seconds = error.retry_after_s.unwrap_or(PAUSE_S);
        if self.reported.insert(error.code.clone()) && !self.session.ui.quiet {
            let message = &error.message;
            self.session.ui.say(format_args!("the cluster is busy ({message}); trying again in {seconds} s"));
        }
        tokio::select! {
            biased;
            () = self.session.signals.first() => Err(runner::interrupted()),
            () = tokio::time::sleep(Duration::from_secs(seconds).max(PAUSE_MIN)) => Ok(()),
        }
    }

    /// Repeats `call` while the cluster is busy. Every try must use the same idempotency key.
    pub async fn call<T>(
        &mut self,
        mut call: impl AsyncFnMut(&dyn JobService) -> Result<T, ServiceError>,
    ) -> Result<T, Failure> {
        loop {
            let answer = tokio::select! {
                biased;
                () = self.session.signals.first() => return Err(runner::interrupted()),
                answer = call(&*self.session.service) => answer,
            };
            match answer {
                Ok(value) => return Ok(value),
                Err(error) => self.wait(error).await?,
            }
        }
    }

    /// Submits a job. The request must have an idempotency key.
    pub async fn submit(&mut self, request: SubmitRequest) -> Result<JobView, Failure> {
        if let Some(upload) = self.session.upload.get() {
            // Try to submit while the upload is still running. `call` retries on errors in the outer `Result`; the
            // upload can't be retried, so its error goes in the inner `Result`.
            let early = self.call(async |service| match service.submit(request.clone()).await {
                // This cluster accepts a job only after its table is fully uploaded, so wait for the upload and submit
                // again below.
                Err(error) if error.known_code() == Some(Code::UnknownUpload) => Ok(upload.clone().await.map(|_| None)),
                answer => answer.map(|job| Ok(Some(job))),
            });
            if let Some(job) = early.await?? {
                return Ok(job);
            }
        }
        self.call(async |service| service.submit(request.clone()).await).await
    }

    /// Submits many jobs. Jobs that the cluster refuses because it is busy are resubmitted until they are accepted. The
    /// requests must have idempotency keys. The answers are in request order.
    pub async fn submit_batch(
        &mut self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, Failure> {
        let mut answers = self.call(async |service| service.submit_batch(requests.clone()).await).await?;
        let is_busy = |answer: &Result<JobId, ServiceError>| matches!(answer, Err(e) if e.kind == ErrorKind::Busy);
        while !self.no_wait {
            let left: Vec<usize> = (0..answers.len()).filter(|&at| is_busy(&answers[at])).collect();
            let Some(&first) = left.first() else { break };
            if let Err(error) = answers[first].clone() {
                self.wait(error).await?;
            }
            let again: Vec<SubmitRequest> = left.iter().map(|&at| requests[at].clone()).collect();
            let new = self.call(async |service| service.submit_batch(again.clone()).await).await?;
            for (at, answer) in left.into_iter().zip(new) {
                answers[at] = answer;
            }
        }
        Ok(answers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;
    use crate::harness::{error, session};
    use quipu_test_master::TestMaster;

    fn request(key: &str) -> SubmitRequest {
        let spec = serde_json::from_str(r#"{"kind":{"eval":{"formulas":["1"]}}}"#).unwrap();
        SubmitRequest { spec, traceparent: None, idempotency_key: Some(key.into()), token: None }
    }

    #[tokio::test]
    async fn submit_retries_while_cluster_is_busy() {
        let master = TestMaster::start().await;
        master.spy.set_busy(2);
        let (_interrupt, session) = session(&master.spy);
        let job = SubmitRetry::new(&session, false).submit(request("k")).await.unwrap();
        assert_eq!((job.id, master.spy.busy_left()), (JobId(1), 0));
        let submitted = master.spy.calls().submissions;
        assert_eq!(submitted.len(), 3);
        assert!(submitted.iter().all(|request| request.idempotency_key.as_deref() == Some("k")));
    }

    #[tokio::test]
    async fn batch_resubmits_only_refused_jobs() {
        let master = TestMaster::start().await;
        master.spy.set_busy(2);
        let (_interrupt, session) = session(&master.spy);
        let requests = ["a", "b", "c"].map(request).to_vec();
        let answers = SubmitRetry::new(&session, false).submit_batch(requests).await.unwrap();
        assert_eq!(answers, [Ok(JobId(2)), Ok(JobId(3)), Ok(JobId(1))]);
        assert_eq!(master.spy.calls().submissions.len(), 5);
    }

    #[tokio::test]
    async fn no_wait_option_fails_at_once_when_the_cluster_is_busy() {
        let master = TestMaster::start().await;
        master.spy.set_busy(9);
        let (_interrupt, session) = session(&master.spy);
        let mut retry = SubmitRetry::new(&session, true);
        assert_eq!(retry.submit(request("k")).await.unwrap_err().exit, Exit::TryAgain);
        let answers = retry.submit_batch(vec![request("k")]).await.unwrap();
        assert_eq!(answers[0].as_ref().unwrap_err().kind, ErrorKind::Busy);
        assert_eq!(master.spy.busy_left(), 7);
    }

    #[tokio::test]
    async fn retrying_ends_on_error_or_interrupt() {
        let master = TestMaster::start().await;
        master.spy.set_error(Some(error(ErrorKind::Invalid, "no")));
        let (_interrupt, refused) = session(&master.spy);
        assert_eq!(SubmitRetry::new(&refused, false).submit(request("k")).await.unwrap_err().exit, Exit::Data);
        master.spy.set_error(Some(error(ErrorKind::Busy, "full")));
        let (interrupt, busy) = session(&master.spy);
        interrupt.send_replace(true);
        assert_eq!(SubmitRetry::new(&busy, false).submit(request("k")).await.unwrap_err().exit, Exit::Interrupted);
    }
}
