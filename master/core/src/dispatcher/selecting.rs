//! Sorts and limits the rows of a job without a sink.
//!
//! The job's shards yield Arrow, which is stored and recorded like the rows of any job, but hidden from readers. Once
//! the scheduler has ended the job, a background thread passes those outputs through a [`RowSelector`], and the
//! conclusion replaces them by its result. Nothing else is recorded, so a new leader selects the rows again.
//!
//! A job with a limit and no order stops early. When the recorded shards have enough rows, the dispatcher reports a later
//! row as failed, so the scheduler finishes only the rows before that row.

use super::job_end::{JobEnd, cancelled};
use super::reducing::PassEnd;
use super::{Context, DispatcherMessage};
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_dataset::encode::{LimitReached, RowSelector, SortSpace, TemporarySpace};
use quipu_master_access::permits::NamespacePermits;
use quipu_master_jobs::entry::JobEntry;
use quipu_master_jobs::errors::store_error;
use quipu_master_results::chunks::ResultChunkWriter;
use quipu_master_results::spill::SortSpill;
use quipu_master_store::record::ResultHead;
use quipu_net::tasks;
use quipu_net::wire::Lease;
use quipu_scheduler::JobOutcome;
use quipu_spec::job::ResultEstimates;
use quipu_spec::stage::Stage;
use std::io::{self, Write};
use std::sync::Arc;

/// The outcome of sorting and limiting a job's rows.
pub(crate) enum SelectionEnd {
    Rows {
        result: ResultHead,
        /// The lowest failed row, if it comes after the job's row limit and is therefore ignored.
        ignored_row: Option<u64>,
    },
    /// The row with this number has failed before the job reached its row limit.
    FailedRow(u64),
}

impl SelectionEnd {
    pub(super) fn into_job_end(self, entry: &JobEntry) -> JobEnd {
        match self {
            Self::Rows { result, ignored_row } => JobEnd {
                state: JobState::Succeeded,
                error: None,
                result: Some(result),
                only_row: ignored_row,
                estimates: ResultEstimates::default(),
            },
            Self::FailedRow(row) => JobEnd::from_failed_row(entry, row),
        }
    }
}

/// Returns the row of a completed shard at which the scheduler may end the job early, if any. `failed_row` is the
/// shard's lowest failed row.
pub(super) fn stop_row(ctx: &Context, lease: &Lease, failed_row: Option<u64>) -> Option<u64> {
    let entry =
        ctx.job(lease.job).filter(|entry| Stage::from_id(lease.job).is_none() && entry.admitted.stops_at_limit());
    let Some(entry) = entry else { return failed_row };
    let limit = entry.admitted.spec.limit.unwrap_or(u64::MAX);
    let past_limit = ctx.attempts().first_row_of(lease).filter(|row| entry.results.has_rows_before(*row, limit));
    if entry.admitted.plan.fail_fast { past_limit.or(failed_row) } else { past_limit }
}

/// Starts sorting and limiting the rows of a job that the scheduler has ended. The outcome arrives as
/// [`DispatcherMessage::PassEnded`]. Returns false if the job needs neither.
pub(super) fn begin(
    ctx: &Context,
    entry: &Arc<JobEntry>,
    outcome: &JobOutcome,
    permits: &Arc<NamespacePermits>,
) -> bool {
    let Some(selector) = entry.admitted.selector.clone() else { return false };
    let stop_row = match outcome {
        JobOutcome::Succeeded => None,
        JobOutcome::FailedRow { row } if entry.admitted.stops_at_limit() => Some(*row),
        _ => return false,
    };
    let (job, namespace) = (entry.id, entry.admitted.spec.queue.namespace.clone());
    let (entry, permits, dispatcher) = (Arc::downgrade(entry), Arc::clone(permits), ctx.myself.clone());
    tasks::spawn(async move {
        // Take a permit, because no memory budget covers the sorter.
        let permit = permits.take(Some(&namespace)).await;
        let Some(entry) = entry.upgrade() else { return };
        let end = permit.run(move || select(&entry, &selector, stop_row)).await.and_then(|end| end);
        // If the dispatcher has stopped, its successor sees that all rows are done and repeats this step.
        let _ = dispatcher.cast(DispatcherMessage::PassEnded(job, end.map(PassEnd::Selected)));
    });
    true
}

/// Builds the job's result from its shards' outputs, up to the output that contains `stop_row` if that is set. Blocks.
fn select(entry: &JobEntry, selector: &RowSelector, stop_row: Option<u64>) -> Result<SelectionEnd, ServiceError> {
    let (mut chunks, mut document) = (ResultChunkWriter::new(&entry.results), Vec::<u8>::new());
    let disk = entry.results.disk();
    let written = match disk {
        Some(disk) => {
            // Fail while an older master is a member: it would keep the shards' records in addition to the result's
            // chunks.
            disk.store.check_planning().map_err(store_error)?;
            write_rows(entry, selector, stop_row, Box::new(SortSpill::new(disk)), &mut chunks)
        }
        None => write_rows(entry, selector, stop_row, Box::new(TemporarySpace), &mut document),
    };
    let full_at = written.map_err(|error| match (error.downcast::<ServiceError>(), disk) {
        (Ok(error), _) => error,
        (Err(error), Some(disk)) if error.raw_os_error().is_some() => disk.write_error("sort the rows", &error),
        (Err(error), _) => ServiceError::new(Code::BadPartial, format!("sort and limit the rows: {error}")),
    })?;
    if let (Some(row), None) = (stop_row, full_at) {
        return Ok(SelectionEnd::FailedRow(row));
    }
    // If a failed row would fail the job, its shard's output ends before that row, so the limit was reached first.
    let is_past_limit = |row: &u64| full_at.is_some_and(|end| *row >= end || entry.admitted.plan.fail_fast);
    let ignored_row = entry.recorded().progress.errors.first().map(|error| error.row).filter(is_past_limit);
    let result = if disk.is_some() { chunks.into_chunks()? } else { ResultHead::Document(document.into()) };
    Ok(SelectionEnd::Rows { result, ignored_row })
}

/// Writes the selected rows. If an unordered job reaches its limit, returns the end row of the shard that reached it.
fn write_rows(
    entry: &JobEntry,
    selector: &RowSelector,
    stop_row: Option<u64>,
    space: Box<dyn SortSpace>,
    out: &mut dyn Write,
) -> io::Result<Option<u64>> {
    let full = LimitReached::default();
    let mut encoder = selector.begin(space, &full, out)?;
    let rows_done = entry.recorded().progress.rows();
    let (mut row, end) = (0, stop_row.map_or(rows_done, |stop_row| stop_row + 1));
    while row < end && !full.is_set() {
        if entry.view().state.is_final() {
            return Err(io::Error::other(cancelled(entry.id)));
        }
        row = entry.results.read_output(row, &mut |bytes| encoder.push(bytes, out))?;
    }
    encoder.finish(out)?;
    Ok(full.is_set().then_some(row))
}
