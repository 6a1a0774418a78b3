//! Executes the decisions of [`MergeState`] on blocking threads, so that other jobs continue meanwhile.
//!
//! Large runs are [spilled](quipu_master_results::spill) to files, and compacted groups are recorded as a
//! [checkpoint](quipu_master_store::progress::StoredRuns).

use super::{Context, DispatcherMessage};
use quipu_api::service::ServiceError;
use quipu_calc::reduce::CompactedRuns;
use quipu_master_access::permits::NamespacePermits;
use quipu_master_jobs::entry::JobEntry;
use quipu_master_stages::partials::{job_error, merge_runs};
use quipu_master_store::command::{CheckpointChunk, Command, CommandOutcome};
use quipu_master_store::progress::Progress;
use quipu_net::tasks;
use quipu_scheduler::merging::{DiskSpace, MergeGoal, MergeState, RunStatus};
use quipu_spec::ids::JobId;
use std::sync::Arc;

/// The approximate size in bytes of one command of a checkpoint.
const CHECKPOINT_CHUNK_BYTES: usize = 4 << 20;

/// The result of merging several runs of a job's groups into one run.
pub(crate) struct Compaction {
    pub(super) runs: CompactedRuns,
    /// Set if all of the job's runs were merged. Holds the job's recorded progress and the size of its stored partials
    /// when the merge began.
    whole: Option<(Progress, u64)>,
}

/// The outcome of a finished checkpoint.
pub(crate) struct CheckpointEnd {
    pass: u8,
    freed_bytes: u64,
}

#[derive(Default)]
pub(super) struct Merging {
    /// The permits that limit how many jobs compact their groups or build their results at once.
    pub permits: Arc<NamespacePermits>,
    pub state: MergeState,
}

impl Merging {
    /// Charges a job's partials, which have grown by `new_bytes`, to the memory and disk budgets, and starts a
    /// compaction if one is due. Fails if the partials cannot fit.
    pub(super) fn follow(&mut self, ctx: &Context, entry: &Arc<JobEntry>, new_bytes: u64) -> Result<(), ServiceError> {
        count_runs(ctx, entry);
        let memory = ctx.args.opener.ledger.memory();
        let (exceeds_memory, disk) = (entry.charge_without_compacting(memory).is_err(), disk_space(entry));
        let runs = entry.recorded().run_status(entry.spill_space());
        // The ledger of an embedded master does not know the process's limit, so there shards wait for every spill.
        let exceeds_memory = exceeds_memory || (runs.is_spill_due && entry.results.local_spill().is_some());
        let runs = RunStatus { exceeds_memory, disk, ..runs };
        if !self.state.admit(entry.id, runs, new_bytes) {
            entry.charge_memory(memory)?;
        }
        if let Some(goal) = self.state.begin_compaction(entry.id, runs) {
            self.compact(ctx, entry, goal);
        }
        Ok(())
    }

    /// Starts a compaction. The merged run arrives as [`DispatcherMessage::Compacted`].
    fn compact(&self, ctx: &Context, entry: &Arc<JobEntry>, goal: MergeGoal) {
        let (job, namespace) = (entry.id, entry.admitted.spec.queue.namespace.clone());
        let results = Arc::clone(&entry.results);
        // A weak reference, so that a job that ends while waiting for a permit frees its memory immediately.
        let (entry, permits, dispatcher) = (Arc::downgrade(entry), Arc::clone(&self.permits), ctx.myself.clone());
        tasks::spawn(async move {
            let permit = permits.take(Some(&namespace)).await;
            let taken = entry.upgrade().and_then(|entry| {
                let mut recorded = entry.recorded();
                Some((recorded.groups()?.clone(), (recorded.progress.clone(), recorded.run_bytes)))
            });
            let Some((groups, whole)) = taken else { return };
            let compact = move || {
                let whole = (goal != MergeGoal::Spill).then_some(whole);
                merge_runs(&groups, goal, results.spill_space()).map(|runs| Box::new(Compaction { runs, whole }))
            };
            let compacted = permit.run(move || compact().map_err(job_error)).await;
            // If the dispatcher has stopped, its successor reads the partials again.
            let _ = dispatcher.cast(DispatcherMessage::Compacted(job, compacted.and_then(|compacted| compacted)));
        });
    }

    /// Starts recording a checkpoint if it is worthwhile. Its outcome arrives as
    /// [`DispatcherMessage::CheckpointEnded`].
    pub(super) fn checkpoint(&mut self, ctx: &Context, entry: &JobEntry, compaction: &Compaction) {
        let (job, epoch, bytes) = (entry.id, ctx.epoch, compaction.runs.bytes());
        let Some((progress, run_bytes)) = &compaction.whole else { return };
        let (disk, recorded) = (disk_space(entry), entry.recorded());
        let Some(reducers) = &recorded.reducers else { return };
        // No quota check is needed: the checkpoint replaces partials that are already charged to the quota.
        if ctx.args.opener.ledger.disk().check().is_err() || !self.state.begin_checkpoint(job, *run_bytes, bytes, disk)
        {
            return;
        }
        let mut partials = compaction.runs.partials(reducers, CHECKPOINT_CHUNK_BYTES).peekable();
        let (pass, freed_bytes) = (recorded.pass(), run_bytes - bytes);
        let ranges = progress.ranges.clone();
        let (store, dispatcher) = (Arc::clone(&ctx.args.opener.store), ctx.myself.clone());
        // The checkpoint's chunks may be read from a file, which blocks.
        tasks::spawn_blocking(move || {
            let (mut number, mut is_taken) = (0, true);
            while is_taken && let Some(partial) = partials.next() {
                let (ranges, is_last) = (ranges.clone(), partials.peek().is_none());
                let fits = |partial: &Vec<u8>| partial.len() as u64 <= super::reducing::SHARED_RECORD_BYTES_MAX;
                is_taken = partial.ok().filter(fits).is_some_and(|partial| {
                    let chunk = CheckpointChunk { job, epoch, ranges, number, is_last, partial: partial.into() };
                    let decided = store.decide_blocking(vec![Command::AddChunk(Box::new(chunk))]);
                    decided.is_ok_and(|outcomes| outcomes == [CommandOutcome::Done])
                });
                number += 1;
            }
            let end = CheckpointEnd { pass, freed_bytes: if is_taken { freed_bytes } else { 0 } };
            // If the dispatcher has stopped, its successor reads the partials again.
            let _ = dispatcher.cast(DispatcherMessage::CheckpointEnded(job, end));
        });
    }

    pub(super) fn checkpoint_ended(&mut self, ctx: &Context, job: JobId, end: &CheckpointEnd) {
        let is_awaited = self.state.end_checkpoint(job);
        let Some(entry) = ctx.job(job).filter(|entry| is_awaited && entry.recorded().pass() == end.pass) else {
            return;
        };
        let mut recorded = entry.recorded();
        recorded.run_bytes = recorded.run_bytes.saturating_sub(end.freed_bytes);
        drop(recorded);
        count_runs(ctx, &entry);
    }
}

/// Charges a job's stored partials to its namespace's quota for results.
fn count_runs(ctx: &Context, entry: &JobEntry) {
    let bytes = entry.recorded().run_bytes;
    if bytes > 0 {
        ctx.args.opener.ledger.document_found(entry.id, &entry.admitted.spec.queue.namespace, bytes);
    }
}

fn disk_space(entry: &JobEntry) -> DiskSpace {
    let mut recorded = entry.recorded();
    let (stored, runs) = (recorded.run_bytes, recorded.groups().map_or(0, |groups| groups.run_bytes() as u64));
    drop(recorded);
    if stored == 0 || entry.results.check_partial(stored).is_ok() {
        DiskSpace::Ample
    } else if entry.results.check_partial(runs).is_ok() {
        DiskSpace::Low
    } else {
        DiskSpace::Exhausted
    }
}
