//! Compacts sorted runs of groups on blocking threads, so that other jobs continue meanwhile.
//!
//! Large runs are [spilled](crate::jobs::spill) to files, which are merged with each other only occasionally. A job
//! whose runs exceed its namespace's memory limit is *behind*: none of its shards is leased until the runs are
//! compacted, and only then is it known whether the job fits. The partials of shards that are still running are charged
//! to a shared surplus budget.
//!
//! The compacted groups are recorded as a [checkpoint](quipu_master_store::progress::StoredRuns) when the stored
//! partials are more than twice their size, or sooner if disk space is low.

use super::{Context, DispatcherMessage};
use crate::jobs::entry::JobEntry;
use crate::permits::NamespacePermits;
use quipu_api::service::ServiceError;
use quipu_calc::budget::{ByteBudget, Charge};
use quipu_calc::reduce::{CompactedRuns, RunStorage};
use quipu_master_store::command::{CheckpointPiece, Command, CommandOutcome};
use quipu_master_store::progress::Progress;
use quipu_net::tasks;
use quipu_spec::ids::JobId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The surplus of all jobs. Beyond it the dispatcher compacts runs itself, and so takes no more partials.
const SURPLUS_BYTES_MAX: u64 = 64 << 20;

/// About what one command of a checkpoint has.
const PIECE_BYTES: usize = 4 << 20;

/// Which runs of a job become one, and where.
#[derive(Clone, Copy, PartialEq)]
enum MergeGoal {
    /// In a file if it is large.
    All,
    AllInMemory,
    /// Those in memory, in a file.
    Spill,
}

/// Runs of a job as one.
pub(crate) struct Compaction {
    pub(super) runs: CompactedRuns,
    /// If they are all its runs: what was recorded of the job when they were taken, and the bytes of that.
    whole: Option<(Progress, u64)>,
}

/// What a checkpoint has changed, when it is over.
pub(crate) struct CheckpointEnd {
    pass: u8,
    freed_bytes: u64,
}

pub(super) struct Merging {
    /// For compacting groups, and for making their results.
    pub permits: Arc<NamespacePermits>,
    running: BTreeSet<JobId>,
    checkpoints: BTreeSet<JobId>,
    surplus: Arc<ByteBudget>,
    behind: BTreeMap<JobId, Charge>,
}

impl Default for Merging {
    fn default() -> Self {
        let (permits, running, checkpoints, behind) = Default::default();
        let surplus = ByteBudget::new("limits.job_memory_bytes_max", SURPLUS_BYTES_MAX);
        Self { permits, running, checkpoints, surplus, behind }
    }
}

impl Merging {
    /// Charges the partials of a job, of which so many bytes are new, and has its groups compacted where that is due. Fails
    /// where they can't fit.
    pub fn follow(&mut self, ctx: &Context, entry: &Arc<JobEntry>, new_bytes: u64) -> Result<(), ServiceError> {
        count_runs(ctx, entry);
        let memory = ctx.args.opener.ledger.memory();
        let fits = entry.charge_without_compacting(memory).is_ok();
        let mut recorded = entry.recorded();
        let (groups, disk) = (recorded.groups().map(|groups| &*groups), entry.results.disk());
        let can_compact = groups.is_some_and(|groups| groups.can_compact());
        let can_spill = disk.is_some() && groups.is_some_and(|groups| groups.unspilled_bytes() > 0);
        let is_large = groups.zip(disk).is_some_and(|(groups, disk)| disk.should_spill(groups));
        let (is_due, files, bytes) =
            groups.map_or((false, 0, 0), |groups| (groups.is_compaction_due(), groups.files(), groups.run_bytes()));
        drop(recorded);
        let is_behind = !fits && (can_compact || can_spill) && self.add_surplus(entry.id, new_bytes);
        if !is_behind {
            self.behind.remove(&entry.id);
            if !fits {
                entry.charge_memory(memory)?;
            }
        }
        // Where room is short, a checkpoint may win some; but a file that is not needed must not take the rest.
        let is_short = lacks_room(entry);
        let can_merge = can_compact && (files == 0 || !is_short || entry.results.check_partial(bytes as u64).is_ok());
        let is_due = is_due || (is_short && can_merge && !self.checkpoints.contains(&entry.id));
        if (is_behind || is_due || (is_large && !is_short)) && self.running.insert(entry.id) {
            let goal = match (files, can_compact) {
                (0, true) if is_short => MergeGoal::AllInMemory,
                // Before the first file, runs may well merge to one that fits.
                (0, true) => MergeGoal::All,
                _ if can_spill && !is_due => MergeGoal::Spill,
                _ => MergeGoal::All,
            };
            self.compact(ctx, entry, goal);
        }
        Ok(())
    }

    fn add_surplus(&mut self, job: JobId, bytes: u64) -> bool {
        match self.behind.get_mut(&job) {
            Some(surplus) => surplus.grow(bytes).is_ok(),
            None => self.surplus.charge(bytes).map(|surplus| self.behind.insert(job, surplus)).is_ok(),
        }
    }

    /// The run comes back as [`DispatcherMessage::Compacted`].
    fn compact(&self, ctx: &Context, entry: &Arc<JobEntry>, goal: MergeGoal) {
        let (job, namespace) = (entry.id, entry.admitted.spec.queue.namespace.clone());
        let disk = entry.results.disk().filter(|_| goal != MergeGoal::AllInMemory).cloned();
        // A job that ends while it waits gives its memory back at once.
        let (entry, permits, dispatcher) = (Arc::downgrade(entry), Arc::clone(&self.permits), ctx.myself.clone());
        tasks::spawn(async move {
            let permit = permits.take(Some(&namespace)).await;
            let taken = entry.upgrade().and_then(|entry| {
                let mut recorded = entry.recorded();
                Some((recorded.groups()?.clone(), (recorded.progress.clone(), recorded.run_bytes)))
            });
            let Some((groups, whole)) = taken else { return };
            let compact = move || match disk.as_ref().map(|disk| disk as &dyn RunStorage) {
                Some(disk) if goal == MergeGoal::Spill => {
                    groups.spilled(disk).map(|runs| Box::new(Compaction { runs, whole: None }))
                }
                disk => groups.compacted(disk).map(|runs| Box::new(Compaction { runs, whole: Some(whole) })),
            };
            let compacted = permit.run(move || compact().map_err(super::reducing::job_error)).await;
            // A dispatcher that is gone is started again, and reads the partials again.
            let _ = dispatcher.cast(DispatcherMessage::Compacted(job, compacted.and_then(|compacted| compacted)));
        });
    }

    /// Begins to record a checkpoint where that pays; its end comes back as [`DispatcherMessage::CheckpointEnded`].
    pub fn checkpoint(&mut self, ctx: &Context, entry: &JobEntry, compaction: &Compaction) {
        let (job, epoch, bytes) = (entry.id, ctx.epoch, compaction.runs.bytes());
        let Some((progress, run_bytes)) = &compaction.whole else { return };
        let pays = *run_bytes > if lacks_room(entry) { bytes + bytes / 4 } else { 2 * bytes };
        let recorded = entry.recorded();
        let Some(reducers) = recorded.reducers.as_ref().filter(|_| pays) else { return };
        // What it takes the place of has kept room for it.
        if ctx.args.opener.ledger.disk().check().is_err() || !self.checkpoints.insert(job) {
            return;
        }
        let mut partials = compaction.runs.partials(reducers, PIECE_BYTES).peekable();
        let (pass, freed_bytes) = (recorded.pass(), run_bytes - bytes);
        let ranges = progress.ranges.clone();
        let (store, dispatcher) = (Arc::clone(&ctx.args.opener.store), ctx.myself.clone());
        // Its pieces may be read from a file.
        tasks::spawn_blocking(move || {
            let (mut number, mut is_taken) = (0, true);
            while is_taken && let Some(partial) = partials.next() {
                let (ranges, is_last) = (ranges.clone(), partials.peek().is_none());
                let fits = |partial: &Vec<u8>| partial.len() as u64 <= super::reducing::SHARED_RECORD_BYTES_MAX;
                is_taken = partial.ok().filter(fits).is_some_and(|partial| {
                    let piece = CheckpointPiece { job, epoch, ranges, number, is_last, partial: partial.into() };
                    let decided = store.decide_blocking(vec![Command::AddPiece(Box::new(piece))]);
                    decided.is_ok_and(|outcomes| outcomes == [CommandOutcome::Done])
                });
                number += 1;
            }
            let end = CheckpointEnd { pass, freed_bytes: if is_taken { freed_bytes } else { 0 } };
            // A dispatcher that is gone is started again, and reads the partials again.
            let _ = dispatcher.cast(DispatcherMessage::CheckpointEnded(job, end));
        });
    }

    pub fn checkpoint_ended(&mut self, ctx: &Context, job: JobId, end: &CheckpointEnd) {
        let is_awaited = self.checkpoints.remove(&job);
        let Some(entry) = ctx.job(job).filter(|entry| is_awaited && entry.recorded().pass() == end.pass) else {
            return;
        };
        let mut recorded = entry.recorded();
        recorded.run_bytes = recorded.run_bytes.saturating_sub(end.freed_bytes);
        drop(recorded);
        count_runs(ctx, &entry);
    }

    pub fn is_running(&self, job: JobId) -> bool {
        self.running.contains(&job)
    }

    pub fn is_behind(&self, job: JobId) -> bool {
        self.behind.contains_key(&job)
    }

    /// A compaction has ended; false if nobody waits for it.
    pub fn compacted(&mut self, job: JobId) -> bool {
        self.running.remove(&job)
    }

    /// The job has ended.
    pub fn forget(&mut self, job: JobId) {
        self.running.remove(&job);
        self.checkpoints.remove(&job);
        self.behind.remove(&job);
    }
}

/// The partials that the store keeps count like the result that they become.
fn count_runs(ctx: &Context, entry: &JobEntry) {
    let bytes = entry.recorded().run_bytes;
    if bytes > 0 {
        ctx.args.opener.ledger.document_found(entry.id, &entry.admitted.spec.queue.namespace, bytes);
    }
}

/// Whether quota or disk have no room for as many partials again as the store keeps.
fn lacks_room(entry: &JobEntry) -> bool {
    let bytes = entry.recorded().run_bytes;
    bytes > 0 && entry.results.check_partial(bytes).is_err()
}
