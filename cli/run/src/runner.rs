//! Runs one job to its end: submits it, shows progress and writes results. Cancels the job on Ctrl-C or when the output is
//! closed.

use crate::failure::{Exit, Failure};
use crate::output::destination::Destination;
use crate::output::encoder::Encoder;
use crate::output::progress::ProgressDisplay;
use crate::profile_hint::hint_at_release;
use crate::submit_retry::SubmitRetry;
use crate::waiting::warn_while_blocked;
use crate::{Session, warnings};
use bytes::Bytes;
use futures_util::StreamExt;
use quipu_api::service::{ErrorKind, JobService, JobState, JobView, ServiceError, SubmitRequest};
use quipu_calc::estimates::estimate_warnings;
use quipu_net::tasks;
use quipu_spec::block::RowError;
use quipu_spec::ids::JobId;
use quipu_spec::job::JobSpec;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for cancelling a job whose results will not be read.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an interrupted command waits for the master to answer its request to cancel the job.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(3);

/// How a command submits its jobs.
#[derive(Clone, Debug, Default)]
pub struct JobOptions {
    pub idempotency_key: Option<String>,
    /// Whether to fail immediately if the cluster is busy.
    pub no_wait: bool,
}

impl JobOptions {
    /// Returns the idempotency key of the command's n-th job, counted from 1.
    pub fn key(&self, number: u64) -> String {
        match (&self.idempotency_key, number) {
            (None, _) => uuid::Uuid::new_v4().to_string(),
            (Some(key), 1) => key.clone(),
            (Some(key), _) => format!("{key}-{number}"),
        }
    }
}

pub struct Submission {
    pub spec: JobSpec,
    /// The job's idempotency key.
    pub key: String,
    /// Whether to fail immediately if the cluster is busy.
    pub no_wait: bool,
}

impl Submission {
    pub(crate) fn request(self, session: &Session) -> SubmitRequest {
        let Self { spec, key, no_wait: _ } = self;
        SubmitRequest { spec, traceparent: Some(session.traceparent.clone()), idempotency_key: Some(key), token: None }
    }
}

/// Result size above which the command suggests `--direct`. The master takes seconds to store and forward a result of
/// this size.
const DIRECT_HINT_BYTES_MIN: u64 = 200_000_000;

/// Submits a job, writes its results through `encoder`, and returns the job's final status.
pub async fn run(
    session: &Session,
    mut submission: Submission,
    encoder: &mut dyn Encoder,
    out: &mut Destination,
    progress: ProgressDisplay,
) -> Result<JobView, Failure> {
    warnings::review(session, &mut submission.spec)?;
    let mut retry = SubmitRetry::new(session, submission.no_wait);
    let worker_commits = submission.spec.worker_commits();
    let request = submission.request(session);
    let repeat = (worker_commits && !session.signals.has_arrived()).then(|| request.clone());
    let job = match (retry.submit(request).await, repeat) {
        // The submission was interrupted, but the master may have accepted the job, whose workers would then commit its
        // output. Resubmit with the same idempotency key to get the job's ID, so that the job can be cancelled.
        (Err(failure), Some(request)) if failure.exit == Exit::Interrupted => {
            let repeated = tokio::time::timeout(CANCEL_TIMEOUT, session.service.submit(request)).await;
            repeated.ok().and_then(Result::ok).ok_or(failure)?.id
        }
        (submitted, _) => submitted?.id,
    };
    if worker_commits {
        session.signals.await_outcome();
    }
    let mut encoder = Copying { copy: None, encoder: Some(encoder), bytes: 0 };
    let view = match follow(session, job, &mut encoder, out, progress, OnInterrupt::Cancel).await {
        Err(failure) if worker_commits && failure.exit == Exit::Interrupted => {
            unless_committed(session, job, failure).await?
        }
        Err(failure) if worker_commits && failure.exit == Exit::Unavailable => {
            return Err(with_outcome(session, job, failure).await);
        }
        followed => followed?,
    };
    if session.remote && encoder.bytes >= DIRECT_HINT_BYTES_MIN && session.ui.takes_notes() {
        session.planner.advise_direct(encoder.bytes).await;
    }
    warn_of_estimates(session, &view);
    warn_of_failed_rows(session, &view);
    // Check `--strict` now, before the caller commits the output.
    session.ui.check_strict().map(|()| view)
}

/// Returns the status of an interrupted job if it had already committed its rows, and fails otherwise. The command's
/// exit code therefore shows whether the rows were written.
async fn unless_committed(session: &Session, job: JobId, interrupted: Failure) -> Result<JobView, Failure> {
    let Ok(Ok(view)) = tokio::time::timeout(CANCEL_TIMEOUT, session.service.job(job)).await else {
        return Err(interrupted);
    };
    match view.state {
        JobState::Succeeded => {
            session.ui.alert(&format!("job {job} was not cancelled, because it had committed its rows"));
            Ok(view)
        }
        state if state.is_final() => Err(interrupted),
        _ => Err(Failure::new(
            Exit::Interrupted,
            format!("interrupted; job {job} has not ended, and may commit its rows"),
        )
        .hint(format!("for its outcome: quipu job wait {job}"))),
    }
}

/// Adds to `failure` whether the workers have committed, or may still commit, a job that this client cannot follow.
async fn with_outcome(session: &Session, job: JobId, failure: Failure) -> Failure {
    match tokio::time::timeout(CANCEL_TIMEOUT, session.service.job(job)).await {
        Ok(Ok(view)) if view.state == JobState::Succeeded => failure.after_commit(),
        Ok(Ok(view)) if view.state.is_final() => failure,
        _ => failure.hint(format!("the job may commit its rows; for its outcome: quipu job wait {job}")),
    }
}

/// Runs a job, and appends its results to `output`.
pub(crate) async fn collect(
    session: &Session,
    submission: Submission,
    output: &mut Vec<u8>,
) -> Result<JobView, Failure> {
    let job = SubmitRetry::new(session, submission.no_wait).submit(submission.request(session)).await?.id;
    let mut encoder = Copying { copy: Some(output), encoder: None, bytes: 0 };
    follow(session, job, &mut encoder, &mut Destination::open(None)?, session.ui.progress(false), OnInterrupt::Cancel)
        .await
}

/// An encoder that keeps a copy of the results, passes them on to another encoder, or does both.
struct Copying<'a> {
    copy: Option<&'a mut Vec<u8>>,
    encoder: Option<&'a mut dyn Encoder>,
    /// The number of result bytes received so far.
    bytes: u64,
}

impl Encoder for Copying<'_> {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.copy.iter_mut().for_each(|copy| copy.extend_from_slice(bytes));
        self.encoder.iter_mut().try_for_each(|encoder| encoder.push(bytes, out))
    }

    fn push_shared(&mut self, bytes: Bytes, out: &mut dyn Write) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.copy.iter_mut().for_each(|copy| copy.extend_from_slice(&bytes));
        self.encoder.as_mut().map_or(Ok(()), |encoder| encoder.push_shared(bytes, out))
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.encoder.iter_mut().try_for_each(|encoder| encoder.finish(out))
    }
}

/// What happens to a job after an interrupt, or when the output pipe is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnInterrupt {
    /// Cancel the job, because this command started it.
    Cancel,
    /// Let the job continue, because another command started it.
    Leave,
}

/// Writes the results of a submitted job as they arrive, and returns the job's final status.
pub(crate) async fn follow(
    session: &Session,
    job: JobId,
    encoder: &mut dyn Encoder,
    out: &mut Destination,
    progress: ProgressDisplay,
    on_interrupt: OnInterrupt,
) -> Result<JobView, Failure> {
    let service = &session.service;
    match with_progress(session, job, progress, copy(session, job, encoder, out, on_interrupt)).await {
        Ok(()) => Ok(service.job(job).await?),
        Err(FollowError::Job(failure)) => Err(failure),
        Err(FollowError::Write(error)) => {
            // The results can't be written, so cancel the job. A failure to cancel does not matter to the user.
            if on_interrupt == OnInterrupt::Cancel {
                let _ = tokio::time::timeout(CANCEL_TIMEOUT, service.cancel(job)).await;
            }
            Err(match error.kind() {
                _ if error.get_ref().is_some_and(|cause| cause.is::<quipu_chart::ChartError>()) => {
                    Failure::usage(error.to_string())
                        .hint("draw a sweep of a few thousand points, groups (--by), or --reduce 'histogram(auto,40)'")
                }
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::Other => {
                    Failure::new(Exit::Internal, format!("read results of job {job}: {error}"))
                }
                _ => out.failure(&error),
            })
        }
    }
}

/// Waits until a job's stored results begin. Returns the job's error if it fails before that. An interrupt leaves the
/// job running.
pub(crate) async fn wait_for_results(session: &Session, job: JobId) -> Result<(), Failure> {
    let first_chunk = async { session.service.results(job).await?.next().await.transpose() };
    let waiting = async {
        tokio::select! {
            biased;
            () = session.signals.first() => Err(interrupted()),
            chunk = first_chunk => chunk.map(drop).map_err(Failure::from),
        }
    };
    with_progress(session, job, session.ui.progress(false), waiting).await
}

/// Awaits `work`, and meanwhile shows the job's progress and the reasons why it may be slow.
async fn with_progress<T>(
    session: &Session,
    job: JobId,
    progress: ProgressDisplay,
    work: impl Future<Output = T>,
) -> T {
    let shown = ShownProgress::start(&session.service, job, progress);
    let result = tokio::select! {
        result = work => result,
        never = warn_while_blocked(session, job) => match never {},
        never = hint_at_release(session) => match never {},
    };
    shown.stop().await;
    result
}

enum FollowError {
    /// The job failed, or a request to the cluster failed.
    Job(Failure),
    Write(io::Error),
}

async fn copy(
    session: &Session,
    job: JobId,
    encoder: &mut dyn Encoder,
    out: &mut Destination,
    on_interrupt: OnInterrupt,
) -> Result<(), FollowError> {
    let service = &session.service;
    let mut cancelled = false;
    let opened = tokio::select! {
        biased;
        () = session.signals.first() => {
            interrupt(session, job, on_interrupt).await?;
            return Err(FollowError::Job(interrupted()));
        }
        opened = service.results(job) => opened,
    };
    let mut results = opened.map_err(|error| FollowError::Job(error.into()))?;
    loop {
        let chunk = tokio::select! {
            biased;
            () = session.signals.first(), if !cancelled => {
                interrupt(session, job, on_interrupt).await?;
                cancelled = true;
                continue;
            }
            chunk = results.next() => chunk,
        };
        match chunk {
            // The user asked to cancel, so report an interrupt even if the job succeeded at the same moment.
            None | Some(Err(_)) if cancelled => return Err(FollowError::Job(interrupted())),
            Some(Ok(_)) if cancelled => {}
            Some(Ok(bytes)) => {
                encoder.push_shared(bytes, out).map_err(FollowError::Write)?;
                // Flush, so that a terminal or a pipe gets the rows without delay.
                if out.is_stdout() {
                    out.flush().map_err(FollowError::Write)?;
                }
            }
            Some(Err(error)) => return Err(FollowError::Job(error.into())),
            None => return encoder.finish(out).map_err(FollowError::Write),
        }
    }
}

/// Cancels the job of an interrupted command. If this returns an error, the caller must stop waiting for the job.
async fn interrupt(session: &Session, job: JobId, on_interrupt: OnInterrupt) -> Result<(), FollowError> {
    if on_interrupt == OnInterrupt::Leave {
        return Err(FollowError::Job(interrupted()));
    }
    session.note(format_args!("cancelling job {job}; press Ctrl-C again to exit immediately"));
    // Use no timeout for an embedded cluster, which must finish removing the job's files before the process exits.
    let timeout = if session.remote { INTERRUPT_TIMEOUT } else { Duration::MAX };
    match tokio::time::timeout(timeout, session.service.cancel(job)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(ServiceError { kind: ErrorKind::Unreachable, .. })) | Err(_) => {
            let message =
                format!("interrupted; the master does not answer, so job {job} is not cancelled and keeps running");
            let failure = Failure::new(Exit::Interrupted, message);
            Err(FollowError::Job(failure.hint(format!("once the master is back: quipu job cancel {job}"))))
        }
        Ok(Err(_)) => Err(FollowError::Job(interrupted())),
    }
}

pub fn interrupted() -> Failure {
    Failure::new(Exit::Interrupted, "interrupted")
}

/// Shows progress from a separate task, so that the display keeps updating while a slow reader blocks the output.
struct ShownProgress(Option<tokio::task::JoinHandle<()>>);

impl ShownProgress {
    fn start(service: &Arc<dyn JobService>, job: JobId, progress: ProgressDisplay) -> Self {
        if !progress.is_on() {
            return Self(None);
        }
        let service = Arc::clone(service);
        Self(Some(tasks::spawn(async move {
            /// A guard that clears the progress bar when dropped, even if the task is aborted.
            struct Cleared(ProgressDisplay);
            impl Drop for Cleared {
                fn drop(&mut self) {
                    self.0.clear();
                }
            }
            let mut shown = Cleared(progress);
            // Ignore an error from `watch`: the job still runs, only without a progress display.
            if let Ok(mut views) = service.watch(job).await {
                while let Some(view) = views.next().await {
                    shown.0.update(&view);
                }
            }
        })))
    }

    async fn stop(self) {
        if let Some(task) = self.0 {
            task.abort();
            // Wait until the task has removed the bar, so that further output starts on a clean line.
            let _ = task.await;
        }
    }
}

/// Converts a job's final state into the command's result. Warns about failed rows that `--on-error` allowed.
pub fn verdict(session: &Session, job: &JobView) -> Result<(), Failure> {
    match (job.state, &job.error) {
        (JobState::Succeeded, _) => {
            warn_of_estimates(session, job);
            warn_of_failed_rows(session, job);
            Ok(())
        }
        (JobState::Failed | JobState::Cancelled, Some(error)) => Err(error.clone().into()),
        (JobState::Cancelled, None) => Err(Failure::new(Exit::Interrupted, format!("job {} was cancelled", job.id))),
        (JobState::Failed, None) => Err(Failure::new(Exit::Internal, format!("job {} failed", job.id))),
        (JobState::Scheduled | JobState::Waiting | JobState::Queued | JobState::Running, _) => {
            Err(Failure::new(Exit::Unavailable, format!("the cluster stopped reporting job {}", job.id)))
        }
    }
}

pub(crate) fn warn_of_estimates(session: &Session, job: &JobView) {
    estimate_warnings(&job.estimates).iter().for_each(|warning| session.ui.warn(warning));
}

pub(crate) fn warn_of_failed_rows(session: &Session, job: &JobView) {
    if job.rows_failed > 0 && job.state == JobState::Succeeded {
        session.ui.warn(&failed_rows(job.rows_failed, job.rows_total.unwrap_or(job.rows_done), &job.row_errors));
    }
}

/// Returns the warning that `failed` of `total` rows have failed, the first of them with `errors`.
pub(crate) fn failed_rows(failed: u64, total: u64, errors: &[RowError]) -> String {
    let mut message = format!("{failed} of {total} rows failed");
    if let Some(first) = errors.first() {
        message.push_str(&format!("; first: {first} ({})", first.code));
    }
    for error in errors.iter().skip(1) {
        message.push_str(&format!("\n  {error} ({})", error.code));
    }
    message
}

#[cfg(test)]
mod tests;
