//! What becomes of a job's merged partials when all its rows are done: its result, or a further pass over the rows.
//!
//! A further pass is the same job, scheduled anew. Nothing is recorded when it begins: its first partial makes the store forget
//! the pass before, and a master that starts before that comes to the same pass again.

use super::{Context, DispatcherMessage};
use crate::jobs::entry::JobEntry;
use crate::memory::HeldKind;
use crate::permits::{NamespacePermit, NamespacePermits};
use crate::store::sequencer::COUNTED_RESULT_BYTES_MAX;
use bytes::Bytes;
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_calc::reduce::{JobReducers, ReduceError};
use std::sync::Arc;

/// What a pass begins with goes to workers in one message.
const START_BYTES_MAX: usize = 4 << 20;
/// A result of reductions is one record: it must fit into a frame of a backup, and into a message between masters.
const RECORD_BYTES_MAX: u64 = 960 << 20;
pub(super) const SHARED_RECORD_BYTES_MAX: u64 = 48 << 20;

pub(crate) enum PassEnd {
    Result(Bytes, Option<NamespacePermit>),
    /// The reducers that the next pass begins with, and their bytes.
    Again(Box<JobReducers>, Bytes),
}

/// Whether a job's partials are merged in its entry alone. A store in memory would merge millions of groups a second time for
/// nothing: the entry outlives a dispatcher as well.
pub(super) fn bypasses_store(ctx: &Context, entry: &JobEntry) -> bool {
    let is_one_pass =
        |reducers: &JobReducers| matches!(reducers, JobReducers::Groups(_)) && !reducers.may_take_passes();
    !ctx.store().is_durable() && entry.admitted.reducers.as_ref().is_some_and(is_one_pass)
}

/// Ends a pass on a thread that may block; that comes back as [`DispatcherMessage::PassEnded`]. False for a job whose result
/// is made at once.
pub(super) fn end_pass(ctx: &Context, entry: &Arc<JobEntry>, permits: &Arc<NamespacePermits>) -> bool {
    let mut recorded = entry.recorded();
    let has_groups = recorded.groups().is_some();
    if !has_groups && !recorded.reducers.as_ref().is_some_and(JobReducers::may_take_passes) {
        return false;
    }
    let (rows, failed) = (recorded.progress.rows(), recorded.progress.failed);
    let (bytes_max, limit) = result_limit(ctx, entry);
    let work =
        move |reducers: JobReducers, permit: Option<NamespacePermit>| match reducers.next_pass().map_err(job_error)? {
            Some(next) => again(next),
            None => match reducers.finish_within(rows, failed, bytes_max) {
                Ok(result) => {
                    // Kept until it is recorded, so that large results do not pile up before the store.
                    let permit = permit.filter(|_| result.len() > COUNTED_RESULT_BYTES_MAX);
                    Ok(PassEnd::Result(result.into(), permit))
                }
                Err(error @ ReduceError::ResultTooLarge(_)) => {
                    let fix = "write Parquet, or reduce a part of the keys in each job (--where)";
                    Err(ServiceError::new(error.code(), format!("{error} ({limit}); {fix}")))
                }
                Err(error) => Err(job_error(error)),
            },
        };
    let (job, namespace) = (entry.id, entry.admitted.spec.queue.namespace.clone());
    let (entry, permits, dispatcher) = (Arc::downgrade(entry), Arc::clone(permits), ctx.myself.clone());
    tokio::spawn(async move {
        // The rows of groups may be far larger than their states, and no ledger counts them yet.
        let permit = if has_groups { Some(permits.take(Some(&namespace)).await) } else { None };
        let Some(reducers) = entry.upgrade().and_then(|entry| entry.recorded().reducers.clone()) else { return };
        let died = |panic| Err(ServiceError::new(Code::BadPartial, format!("merge the partials: {panic}")));
        let end = tokio::task::spawn_blocking(move || work(reducers, permit)).await.unwrap_or_else(died);
        // A dispatcher that is gone is started again, and finds the rows done.
        let _ = dispatcher.cast(DispatcherMessage::PassEnded(job, end));
    });
    true
}

fn again(next: JobReducers) -> Result<PassEnd, ServiceError> {
    let start = next.to_bytes();
    if start.len() > START_BYTES_MAX {
        let message = format!(
            "what a further pass has to look for takes more than {START_BYTES_MAX} bytes; ask for fewer exact quantiles or \
             bins in one job"
        );
        return Err(ServiceError::new(Code::JobMemory, message));
    }
    Ok(PassEnd::Again(Box::new(next), start.into()))
}

/// The bytes that the rows of groups may take, and whose limit that is.
fn result_limit(ctx: &Context, entry: &JobEntry) -> (u64, &'static str) {
    let namespace = &entry.admitted.spec.queue.namespace;
    let memory = ctx.args.opener.ledger.memory().budget(HeldKind::Jobs, Some(namespace)).max();
    let memory = (memory, "half of limits.job_memory_bytes_max");
    match ctx.store() {
        store if store.is_shared() => memory.min((SHARED_RECORD_BYTES_MAX, "a record that masters share")),
        store if store.is_durable() => memory.min((RECORD_BYTES_MAX, "a record of the job log")),
        _ => memory,
    }
}

/// The error of a job whose partials give no result.
pub(super) fn job_error(error: ReduceError) -> ServiceError {
    let failure = ServiceError::new(error.code(), error.to_string());
    match error.code() {
        Code::TooManyGroups | Code::BadPartial => failure,
        _ => failure.of_kind(ErrorKind::Evaluation),
    }
}
