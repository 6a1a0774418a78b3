//! Turns a job's merged partials into its result, or into a further pass over the rows, once all rows are done.
//!
//! A further pass schedules the same job again. Nothing is recorded when it begins: its first partial makes the store
//! drop the previous pass, and a master that restarts before then derives the same pass again.

use super::job_end::JobResult;
use super::selecting::SelectionEnd;
use super::{Context, DispatcherMessage};
use bytes::Bytes;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::reduce::{GroupReducers, JobReducers, ReduceError};
use quipu_master_access::permits::{NamespacePermit, NamespacePermits};
use quipu_master_jobs::entry::JobEntry;
use quipu_master_jobs::errors::store_error;
use quipu_master_results::chunks::ResultChunkWriter;
use quipu_master_results::local_spill::LocalResultWriter;
use quipu_master_results::spill::storage_error;
use quipu_master_stages::graph::FinalStage;
use quipu_master_stages::merge::{MergeInput, check_file_list};
use quipu_master_stages::partials::job_error;
use quipu_master_store::memory::HeldKind;
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{OutputRecord, ResultHead};
use quipu_master_store::sequencer::COUNTED_RESULT_BYTES_MAX;
use quipu_net::tasks;
use quipu_node::objects::is_url;
use quipu_scheduler::RowRange;
use std::sync::Arc;

/// The maximum size of a pass's initial state, which is sent to workers in one message.
const START_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a replicated record, which must fit into one message between masters.
pub(super) const SHARED_RECORD_BYTES_MAX: u64 = 48 << 20;

pub(crate) enum PassEnd {
    Result(JobResult, Option<NamespacePermit>),
    /// The outcome of a job whose rows the master sorts or limits.
    Selected(SelectionEnd),
    /// The digest of a result that a verification job recomputed.
    Digest(blake3::Hash),
    /// The reducers that the next pass begins with, and their serialised bytes.
    Again(Box<JobReducers>, Bytes),
}

/// Returns whether the completions of a job's pass are recorded without their partials. An in-memory store would hold a
/// needless second copy of millions of groups, since the job's entry also outlives a dispatcher. The store does need
/// the partials of later passes, which tell it that a pass has begun.
pub(super) fn bypasses_store(ctx: &Context, entry: &JobEntry, pass: u8) -> bool {
    !ctx.store().is_durable() && pass == 0 && matches!(entry.admitted.reducers, Some(JobReducers::Groups(_)))
}

/// Ends a pass on a blocking thread. The outcome arrives as [`DispatcherMessage::PassEnded`]. Returns false for a job
/// whose result is built synchronously.
pub(super) fn end_pass(ctx: &Context, entry: &Arc<JobEntry>, permits: &Arc<NamespacePermits>) -> bool {
    let mut recorded = entry.recorded();
    let has_groups = recorded.groups().is_some();
    if !has_groups && !recorded.reducers.as_ref().is_some_and(JobReducers::may_take_passes) {
        return false;
    }
    let limit = ResultLimit::new(ctx, entry);
    let work = move |entry: &JobEntry, permit| {
        let recorded = entry.recorded();
        let (reducers, counts) = (recorded.reducers.clone(), (recorded.progress.rows(), recorded.progress.failed));
        drop(recorded);
        let reducers = reducers.ok_or_else(|| super::job_end::cancelled(entry.id))?;
        match reducers.next_pass().map_err(job_error)? {
            Some(next) => again(next),
            None => result(entry, reducers, counts, limit, permit).map_err(|error| limit.error(error)),
        }
    };
    let (job, namespace) = (entry.id, entry.admitted.spec.queue.namespace.clone());
    let (entry, permits, dispatcher) = (Arc::downgrade(entry), Arc::clone(permits), ctx.myself.clone());
    tasks::spawn(async move {
        // Take a permit: the rows of groups may be far larger than their states, and no budget covers them.
        let permit = if has_groups { Some(permits.take(Some(&namespace)).await) } else { None };
        let Some(entry) = entry.upgrade() else { return };
        let died = |panic| Err(ServiceError::new(Code::BadPartial, format!("merge the partials: {panic}")));
        let end = tasks::spawn_blocking(move || work(&entry, permit)).await.unwrap_or_else(died);
        // If the dispatcher has stopped, its successor sees that all rows are done and repeats this step.
        let _ = dispatcher.cast(DispatcherMessage::PassEnded(job, end));
    });
    true
}

/// Prepares a job's final stage (merge or commit) on a blocking thread. The stage arrives as
/// [`DispatcherMessage::StagePrepared`].
pub(super) fn prepare_stage(ctx: &Context, entry: &JobEntry) {
    let (job, store, dispatcher) = (entry.id, Arc::clone(ctx.store()), ctx.myself.clone());
    let spec = &entry.admitted.spec;
    let range_groups = if !spec.merges_serially() {
        spec.sink.as_ref().and_then(|sink| sink.file_rows)
    } else if spec.reduces() {
        // In a serial merge, key ranges only limit how many groups are in memory at once.
        None
    } else {
        // The first rows of each run are merged into the rows kept so far, so one key range suffices.
        Some(u64::MAX)
    };
    let groups_max = if spec.reduces() { ctx.args.formula_limits.groups_max as u64 } else { u64::MAX };
    let prefers_few_files = spec.reduces() && spec.sink.as_ref().is_some_and(|sink| is_url(&sink.folder));
    let input = MergeInput::new(groups_max).serial(spec.merges_serially()).few_files(prefers_few_files);
    let mut runs = entry.admitted.workers_merge().then_some(input);
    tasks::spawn_blocking(move || {
        let (mut added, mut file_list, mut writers) = (Ok(()), Vec::new(), Vec::new());
        let read = store.shards(job, &mut |first_row, shard| {
            if let OutputRecord::Inline(output) = &shard.output {
                let rows = RowRange { first_row, rows: shard.rows };
                added = match &mut runs {
                    Some(runs) => runs.add(rows, output, shard.made_by.clone()),
                    None => {
                        writers.push(rows);
                        check_file_list(file_list.len() + output.len()).map(|()| file_list.extend_from_slice(output))
                    }
                };
            }
            added.is_ok()
        });
        let stage = read.map_err(store_error).and(added).map(|()| match runs {
            Some(runs) => FinalStage::Merge(Box::new(runs.plan(range_groups))),
            None => FinalStage::Commit(file_list.into(), writers),
        });
        // If the dispatcher has stopped, its successor sees that all rows are done and repeats this step.
        let _ = dispatcher.cast(DispatcherMessage::StagePrepared(job, stage));
    });
}

/// Builds the result from the merged reducers of `rows` rows, of which `failed` have failed. Blocks.
fn result(
    entry: &JobEntry,
    mut reducers: JobReducers,
    (rows, failed): (u64, u64),
    limit: ResultLimit,
    permit: Option<NamespacePermit>,
) -> Result<PassEnd, ReduceError> {
    let table = if entry.admitted.shape.is_table() { reducers.groups() } else { None };
    let result = match table {
        Some(groups) if entry.recheck.is_some() => {
            let mut hasher = blake3::Hasher::new();
            entry.admitted.shape.write_groups(groups, limit.bytes_max, entry.results.spill_space(), &mut |bytes| {
                hasher.update(bytes);
                Ok(())
            })?;
            return Ok(PassEnd::Digest(hasher.finalize()));
        }
        Some(groups) if limit.is_chunked => write_in_chunks(entry, groups, limit.bytes_max)?,
        Some(groups) if let Some(spill) = entry.results.local_spill() => {
            let mut writer = LocalResultWriter::new(spill);
            let write = &mut |bytes: &[u8]| writer.push(bytes);
            let estimates = entry.admitted.shape.write_groups(groups, limit.bytes_max, Some(spill), write)?;
            (writer.finish(&entry.results), estimates)
        }
        _ => {
            let (document, estimates) =
                entry.admitted.shape.finish_with_estimates(reducers, rows, failed, limit.bytes_max)?;
            (ResultHead::Document(document.into()), estimates)
        }
    };
    Ok(match &result.0 {
        ResultHead::Document(document) if entry.recheck.is_some() => PassEnd::Digest(blake3::hash(document)),
        // Keep the permit until the result is recorded, so that large results do not accumulate in the store's queue.
        ResultHead::Document(document) if document.len() > COUNTED_RESULT_BYTES_MAX => PassEnd::Result(result, permit),
        _ => PassEnd::Result(result, None),
    })
}

/// Writes a grouped result to the store in chunks, as its rows are produced. A small result is kept as one document.
fn write_in_chunks(entry: &JobEntry, groups: &GroupReducers, bytes_max: u64) -> Result<JobResult, ReduceError> {
    let mut chunks = ResultChunkWriter::new(&entry.results);
    let write = &mut |bytes: &[u8]| chunks.push(bytes).map_err(storage_error);
    let estimates = entry.admitted.shape.write_groups(groups, bytes_max, entry.results.spill_space(), write)?;
    Ok((chunks.finish().map_err(storage_error)?, estimates))
}

fn again(next: JobReducers) -> Result<PassEnd, ServiceError> {
    let start = next.to_bytes();
    if start.len() > START_BYTES_MAX {
        let message = format!(
            "the state for the next pass takes more than {START_BYTES_MAX} bytes; ask for fewer exact quantiles or \
             bins in one job, or for quantile(P,estimate)"
        );
        return Err(ServiceError::new(Code::JobMemory, message));
    }
    Ok(PassEnd::Again(Box::new(next), start.into()))
}

/// The memory limit for the formatted rows of a grouped result.
#[derive(Clone, Copy)]
struct ResultLimit {
    bytes_max: u64,
    /// The name of the limit, for error messages.
    name: &'static str,
    /// Whether the result is stored in chunks, so that the limit applies only to rows that are not stored yet.
    is_chunked: bool,
}

impl ResultLimit {
    fn new(ctx: &Context, entry: &JobEntry) -> Self {
        let namespace = &entry.admitted.spec.queue.namespace;
        let memory = ctx.args.opener.ledger.memory().budget(HeldKind::Jobs, Some(namespace)).max();
        let memory = (memory, "half of limits.job_memory_bytes_max");
        let is_chunked = ctx.store().takes_chunks();
        let (bytes_max, name) = if ctx.store().is_shared() && !is_chunked {
            memory.min((SHARED_RECORD_BYTES_MAX, "a record that older masters share"))
        } else {
            memory
        };
        Self { bytes_max, name, is_chunked }
    }

    fn error(self, error: ReduceError) -> ServiceError {
        let ReduceError::ResultTooLarge(_) = error else { return job_error(error) };
        let fix = "keep shorter lists and texts, or reduce a part of the keys in each job (--where)";
        ServiceError::new(error.code(), format!("{error} ({}); {fix}", self.name))
    }
}
