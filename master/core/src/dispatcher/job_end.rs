//! Ends a job: builds its result or error and the command that records it, and publishes the outcome once it is
//! durable.

use super::Context;
use super::spans::JobSpans;
use quipu_api::service::{Code, ErrorKind, JobState, ServiceError};
use quipu_master_jobs::entry::JobEntry;
use quipu_master_stages::partials::job_error;
use quipu_master_store::command::{Command, Conclusion};
use quipu_master_store::record::ResultHead;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::backoff::{Backoff, Jitter};
use quipu_net::tasks;
use quipu_scheduler::JobOutcome;
use quipu_spec::block::RowError;
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::job::ResultEstimates;
use quipu_spec::trace::trace_id_of;
use std::sync::Arc;
use std::time::Duration;

/// The delay before a job is retried after a failure that it did not cause.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// A job's result, and the list of result values that are only estimates.
pub(crate) type JobResult = (ResultHead, ResultEstimates);

/// The outcome of a job, or of a failed execution that will be retried.
#[derive(Clone)]
pub(super) struct JobEnd {
    /// A final state, or [`JobState::Scheduled`] for a job that is retried.
    pub state: JobState,
    pub error: Option<ServiceError>,
    pub result: Option<ResultHead>,
    /// See [`Conclusion::only_row`].
    pub only_row: Option<u64>,
    pub estimates: ResultEstimates,
}

impl JobEnd {
    pub(super) fn without_result(error: ServiceError) -> Self {
        let state = if error.kind == ErrorKind::Cancelled { JobState::Cancelled } else { JobState::Failed };
        Self { state, error: Some(error), result: None, only_row: None, estimates: ResultEstimates::default() }
    }

    /// Returns the outcome of a job whose rows are all done.
    pub(super) fn from_result(entry: &JobEntry, result: Result<JobResult, ServiceError>) -> Self {
        result.map_or_else(Self::without_result, |(result, estimates)| {
            let error = formulas_failed(entry);
            let state = if error.is_some() { JobState::Failed } else { JobState::Succeeded };
            Self { state, error, result: Some(result), only_row: None, estimates }
        })
    }

    /// Returns the outcome of a job that failed at `row`. The number of failed rows after it depends on timing, so only
    /// that row is reported.
    pub(super) fn from_failed_row(entry: &JobEntry, row: u64) -> Self {
        Self { only_row: Some(row), ..Self::without_result(row_failed(entry, row)) }
    }

    /// Converts the scheduler's outcome. `last_failure` is why the job's last attempt failed, and `node` returns a
    /// worker's node name.
    pub(super) fn from_outcome(
        entry: &JobEntry,
        outcome: JobOutcome,
        last_failure: Option<&str>,
        node: impl Fn(WorkerId) -> String,
    ) -> Self {
        let job = entry.id;
        match outcome {
            JobOutcome::Succeeded => Self::from_result(entry, finish_results(entry)),
            JobOutcome::Cancelled => Self::without_result(cancelled(job)),
            JobOutcome::Disputed { first_row, rows, workers, wrong } => {
                let verdict = match wrong {
                    Some(wrong) => {
                        format!("a third worker agrees with the other one, so worker {} is wrong", node(wrong))
                    }
                    None => "no third worker could decide which is wrong".to_owned(),
                };
                let message = format!(
                    "rows {first_row} to {} of job {job} have different results on worker {} and worker {}; {verdict}",
                    first_row + rows - 1,
                    node(workers.0),
                    node(workers.1)
                );
                Self::without_result(ServiceError::new(Code::ResultsDiffer, message))
            }
            JobOutcome::DeadlinePassed => {
                Self::without_result(deadline_passed(job, entry.admitted.spec.deadline_ms.unwrap_or_default()))
            }
            JobOutcome::FailedRow { row } => Self::from_failed_row(entry, row),
            JobOutcome::Poisoned { shard, first_row, rows, attempts } => {
                let last_row = first_row + rows - 1;
                let range =
                    if entry.leases_tickets() { String::new() } else { format!(" (rows {first_row} to {last_row})") };
                let reason = last_failure
                    .unwrap_or("its workers were lost; if a row is the cause, find it with a smaller input");
                let message = format!("shard {shard}{range} of job {job} failed {attempts} times: {reason}");
                Self::without_result(ServiceError::new(Code::PoisonShard, message))
            }
        }
    }

    /// Publishes the job's new state and result to the clients that wait for it.
    pub(super) fn publish(&self, ctx: &Context, spans: &mut JobSpans, job: JobId) {
        let Some(entry) = ctx.job(job) else { return };
        let Self { state, error, result, only_row, estimates } = self;
        let shards_done = entry.recorded().progress.shards;
        entry.update(|view| {
            view.estimates.clone_from(estimates);
            if let Some(row) = only_row {
                let is_reported = *state != JobState::Succeeded;
                view.rows_failed = is_reported.into();
                view.row_errors.retain(|error| is_reported && error.row == *row);
            }
            (view.shards.queued, view.shards.leased, view.shards.done) = (0, 0, shards_done);
        });
        let became = entry.set_state(*state, error.clone());
        spans.end(job, || entry.view());
        if became {
            let (view, trace_id) = (entry.view(), trace_id_of(entry.traceparent.as_deref()));
            if state.is_final() {
                ctx.args.metrics.job_duration.observe_time(Duration::from_millis(view.elapsed_ms));
            }
            match error {
                Some(error) if error.kind == ErrorKind::Cancelled => {
                    tracing::info!(job_id = %job, trace_id, elapsed_ms = view.elapsed_ms, "job cancelled");
                }
                Some(error) => {
                    tracing::warn!(job_id = %job, trace_id, code = error.code.as_str(), error = error.message, elapsed_ms = view.elapsed_ms, "job did not succeed");
                }
                None => {
                    tracing::info!(job_id = %job, trace_id, rows = view.rows_done, retried = view.shards.retried, elapsed_ms = view.elapsed_ms, "job succeeded");
                }
            }
        }
        match (result, error) {
            (Some(result), _) => {
                entry.results.finish_with(result);
                if entry.results.hides_outputs() {
                    let results = Arc::clone(&entry.results);
                    tasks::spawn_blocking(move || results.remove_hidden_outputs());
                }
            }
            (None, Some(error)) if state.is_final() => {
                entry.results.finish_error(error.clone());
                let opener = ctx.args.opener.clone();
                tasks::spawn_blocking(move || opener.remove_results(job));
            }
            (None, _) => {}
        }
        ctx.args.jobs.stop_serving(job, state.is_final());
    }

    /// Returns whether the job may be retried instead of ending with this error.
    pub(super) fn may_be_tried_again(&self, entry: &JobEntry, ctx: &Context) -> bool {
        let passes = |error: &ServiceError| {
            matches!(error.kind, ErrorKind::Internal | ErrorKind::Busy)
                && error.known_code().is_some_and(Code::is_transient)
        };
        entry.retries_left > 0 && self.error.as_ref().is_some_and(passes) && ctx.store().is_durable()
    }

    /// Returns the command that records this outcome.
    pub(super) fn command(&self, ctx: &Context, job: JobId) -> Command {
        let verified = ctx.job(job).and_then(|entry| entry.verified());
        Command::Conclude(Box::new(Conclusion {
            job,
            epoch: ctx.epoch,
            state: self.state,
            error: self.error.clone().map(Into::into),
            only_row: self.only_row,
            result: self.result.clone(),
            verified,
            estimates: Some(self.estimates.clone()).filter(|estimates| !estimates.is_empty()),
            committed_rows: None,
        }))
    }

    /// Returns the outcome of a failed execution, and the command that schedules the retry. Completed shards stay
    /// completed.
    pub(super) fn postponed(ctx: &Context, entry: &JobEntry, error: ServiceError) -> (Self, Command) {
        let job = entry.id;
        let pause = RETRY_BACKOFF.jittered(entry.retries, Jitter::Centred, rand::random());
        tracing::warn!(job_id = %job, code = error.code.as_str(), error = error.message, pause_ms = pause.as_millis() as u64, "job is tried again");
        let not_before_ms = unix_ms().saturating_add(u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
        let command = Command::Postpone { job, epoch: ctx.epoch, not_before_ms, error: error.clone().into() };
        let job_end = Self { state: JobState::Scheduled, ..Self::without_result(error) };
        (job_end, command)
    }
}

/// Builds the result of a job whose rows are all done.
fn finish_results(entry: &JobEntry) -> Result<JobResult, ServiceError> {
    let (rows, failed, reducers) = {
        let mut recorded = entry.recorded();
        (recorded.progress.rows(), recorded.progress.failed, recorded.reducers.take())
    };
    let finish = |reducers| entry.admitted.shape.finish_with_estimates(reducers, rows, failed, u64::MAX);
    let exact = ResultEstimates::default();
    Ok(match (&entry.recheck, reducers.map(finish).transpose().map_err(job_error)?) {
        (Some(recheck), result) => {
            (ResultHead::Document(recheck.finish(result.map(|(document, _)| blake3::hash(&document)))?), exact)
        }
        (None, Some((document, estimates))) => (ResultHead::Document(document.into()), estimates),
        (None, None) => (ResultHead::Rows { header: entry.results.header().clone(), rows }, exact),
    })
}

/// Returns the error of a job whose rows are all done, but some of whose formulas failed to yield a value.
fn formulas_failed(entry: &JobEntry) -> Option<ServiceError> {
    let recorded = entry.recorded();
    let (rows, failed) = (recorded.progress.rows(), recorded.progress.failed);
    if !entry.admitted.spec.fails_with(failed) {
        return None;
    }
    let first = recorded.progress.errors.first();
    let detail = first.map(|first| format!("; first: formula {}: {} ({})", first.row, first.message, first.code));
    let message = format!("{failed} of {rows} formulas failed{}", detail.unwrap_or_default());
    let error = ServiceError::new(Code::FormulasFailed, message);
    // A single formula that does not parse is invalid input, as it is for `quipu eval`.
    let is_refused = |first: &RowError| first.code.parse::<Code>().is_ok_and(|code| code.kind() == ErrorKind::Invalid);
    let is_wrong = rows == 1 && first.is_some_and(is_refused);
    Some(if is_wrong { error.with_kind(ErrorKind::Invalid) } else { error })
}

pub(super) fn cancelled(job: JobId) -> ServiceError {
    ServiceError::new(Code::Cancelled, format!("job {job} was cancelled"))
}

pub(super) fn deadline_passed(job: JobId, deadline_ms: u64) -> ServiceError {
    let message = format!("job {job} did not end within its deadline of {deadline_ms} ms");
    ServiceError::new(Code::DeadlinePassed, message)
}

fn row_failed(entry: &JobEntry, row: u64) -> ServiceError {
    let view = entry.view();
    let known = view.row_errors.iter().find(|error| error.row == row);
    let describe = |error: &RowError| {
        if entry.admitted.spec.uncertainty.sensitivity {
            format!("{error}; give such rows a value with if(..) or try(..)")
        } else {
            quipu_master_stages::graph::failed_row_message(error)
        }
    };
    ServiceError {
        kind: ErrorKind::Evaluation,
        code: known.map_or_else(|| Code::RowFailed.into(), |error| error.code.clone()),
        message: known.map_or_else(|| format!("row {} failed", row + 1), describe),
        place: None,
        retry_after_s: None,
    }
}
