//! The state of jobs: which rows are cut into shards, which shards wait, run or are done, and which job is scheduled
//! next.

use super::context::{SchedulerContext, TimerKey};
use super::groups::{GroupKey, Groups};
use super::rate::{Rate, even_rows, shard_rows};
use super::table::CountedTable;
use super::types::{CutShard, Done, JobOutcome, JobPlan, Millis, ResultDigest, RowRange, SchedulerConfig};
use super::workers::{NodeKey, node_key};
use quipu_spec::ids::{AttemptId, JobId, ShardId, WorkerId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The state of an unfinished shard.
///
/// ```text
///                 +-------------- all attempts ended, none failed last ------------+
///                 v                                                                |
///    cut -----> Queued ---- leased ----> Leased ---- a straggler, duplicated ---> Speculated
///                 ^                       ^ |  ^                                      |
///                 | pause over            | |  +-------- one of the two ended --------+
///                 |                       | |
///               Paused <-- attempt failed --+ and it died too often:
///                 |                       | |
///                 | pause over, and       | v
///                 +- died too often -> Quarantined
/// ```
///
/// A shard is removed, in any state, by its completion, by the failure of an earlier row, or by the end of its job. If
/// it reaches the limit of failed attempts, its job ends too. A verified shard is the exception: its first completion
/// leaves it `Unconfirmed`, and it is leased again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShardState {
    /// The shard waits to be leased.
    Queued,
    /// The last attempt failed. The shard is not leased before `until`, since the cause may be transient.
    Paused { until: Millis },
    /// The shard has failed so often that it must run alone on an idle worker.
    Quarantined,
    /// The shard has a result, and waits for another node to confirm it.
    Unconfirmed,
    /// The shard has one live attempt. `straggler_at` is its key in the set of stragglers, or `None` if the shard is
    /// suspected of crashing its workers.
    Leased { attempt: AttemptId, straggler_at: Option<Millis> },
    /// The shard has two live attempts on different workers. The first to complete is accepted.
    Speculated { first: AttemptId, second: AttemptId },
}

impl ShardState {
    pub(crate) fn attempts(&self) -> impl Iterator<Item = AttemptId> + use<> {
        let (first, second) = match *self {
            Self::Queued | Self::Paused { .. } | Self::Quarantined | Self::Unconfirmed => (None, None),
            Self::Leased { attempt, .. } => (Some(attempt), None),
            Self::Speculated { first, second } => (Some(first), Some(second)),
        };
        first.into_iter().chain(second)
    }

    /// Returns whether the state diagram of [`ShardState`] allows the transition to `next`. `Leased` may also repeat,
    /// with a new `straggler_at`.
    fn may_become(&self, next: &Self) -> bool {
        match self {
            Self::Queued => matches!(next, Self::Leased { .. } | Self::Unconfirmed),
            Self::Quarantined | Self::Unconfirmed => matches!(next, Self::Leased { .. }),
            Self::Paused { .. } => matches!(next, Self::Queued | Self::Quarantined | Self::Unconfirmed),
            Self::Leased { .. } => true,
            Self::Speculated { .. } => matches!(next, Self::Leased { .. }),
        }
    }
}

/// An unfinished shard. Its row range is the same for all its attempts.
#[derive(Clone, Debug)]
pub(super) struct Shard {
    pub id: ShardId,
    pub first_row: u64,
    pub rows: u64,
    pub state: ShardState,
    pub deaths: u32,
    /// Every attempt of this shard in this epoch, with its node. The result of an attempt is accepted only from its
    /// node.
    pub issued: Vec<(AttemptId, NodeKey)>,
    pub failed_on: Vec<NodeKey>,
    /// Nodes that reported a failed attempt, each with the time of that attempt's lease. These nodes are at fault if
    /// another node completes the shard.
    pub failures: Vec<(NodeKey, Millis)>,
    /// Results that are not confirmed yet.
    pub results: Vec<ShardResult>,
}

/// A shard's result that awaits confirmation by another attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ShardResult {
    pub attempt: AttemptId,
    pub worker: WorkerId,
    pub node: NodeKey,
    pub digest: ResultDigest,
}

impl Shard {
    pub(crate) fn end_row(&self) -> u64 {
        self.first_row + self.rows
    }
}

/// Maximum number of queued shards to scan when looking for a shard that a node has not run before.
const CUT_SEEN_MAX: usize = 256;

/// The sort key of jobs within a group: highest priority first, then fewest live attempts.
pub(super) type ReadyKey = (Reverse<i8>, u64);

/// A job's keys in the queues of its group. They show which kinds of shard the job can lease now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Leasable {
    /// The job's key in the ready queue, if it can lease a non-quarantined shard.
    pub ready: Option<ReadyKey>,
    /// The job's priority, if it can lease a quarantined shard.
    pub quarantined: Option<Reverse<i8>>,
}

/// A job that has not ended.
///
/// Rows below `cursor` are done or in an unfinished shard. Rows from `cursor` on are in no shard yet, except for
/// `taken_ahead`.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub plan: JobPlan,
    pub rows_known: u64,
    pub rows_final: bool,
    pub window: u64,
    /// The lowest row known to fail, if a failing row ends the job.
    pub failing: Option<u64>,
    pub cursor: u64,
    /// Disjoint row ranges from `cursor` on that are already done (after recovery) or in an adopted shard. Maps the
    /// first row of each range to its end.
    taken_ahead: BTreeMap<u64, u64>,
    taken_ahead_rows: u64,
    /// The unfinished shards, keyed by first row.
    shards: BTreeMap<u64, Shard>,
    first_row_of: BTreeMap<ShardId, u64>,
    /// First rows of the queued shards. `quarantined` holds those of the quarantined shards.
    queued: BTreeSet<u64>,
    quarantined: BTreeSet<u64>,
    next_shard: u64,
    pub leased: u64,
    /// The number of shards with two live attempts.
    speculated: u64,
    pub shards_done: u64,
    pub rows_done: u64,
    pub retried: u64,
    pub speculative: u64,
    /// The job's measured throughput, averaged over all workers.
    rate: Option<Rate>,
    /// The measured throughput of each worker that has completed a shard of this job.
    rates: BTreeMap<WorkerId, Rate>,
    /// The job's entries in its group's queues.
    leasable: Leasable,
    pub group: GroupKey,
    /// Whether a shard has two different results. The job gets no new leases until a third result arrives.
    pub is_disputed: bool,
    /// Whether the caller specified the row ranges of the job's shards, as [`CutShard`]s.
    is_cut: bool,
}

impl Job {
    fn new(mut plan: JobPlan, done: &Done, group: GroupKey) -> Self {
        plan.granule = plan.granule.max(1);
        let mut job = Self {
            rows_known: plan.rows_known,
            rows_final: plan.rows_final,
            window: plan.up_to_row,
            failing: if plan.fail_fast { done.failed_row } else { None },
            cursor: 0,
            taken_ahead: done
                .ranges
                .iter()
                .filter(|d| d.rows > 0)
                .map(|d| (d.first_row, d.first_row + d.rows))
                .collect(),
            taken_ahead_rows: done.ranges.iter().map(|d| d.rows).sum(),
            shards: BTreeMap::new(),
            first_row_of: BTreeMap::new(),
            queued: BTreeSet::new(),
            quarantined: BTreeSet::new(),
            next_shard: done.next_shard,
            leased: 0,
            speculated: 0,
            shards_done: done.shards,
            rows_done: done.ranges.iter().map(|d| d.rows).sum(),
            retried: 0,
            speculative: 0,
            rate: None,
            rates: BTreeMap::new(),
            leasable: Leasable::default(),
            group,
            is_disputed: false,
            is_cut: !done.cut.is_empty(),
            plan,
        };
        job.skip_taken();
        for CutShard { rows: RowRange { first_row, rows }, made_by } in &done.cut {
            if job.open_ahead(*first_row, *rows)
                && let Some(shard) = job.shards.get_mut(first_row)
            {
                shard.failed_on.extend(made_by.as_ref().map(node_key));
            }
        }
        job
    }

    /// Advances the cursor past recovered and adopted ranges.
    fn skip_taken(&mut self) {
        while let Some(entry) = self.taken_ahead.first_entry() {
            if *entry.key() > self.cursor {
                break;
            }
            let (first_row, end_row) = entry.remove_entry();
            self.taken_ahead_rows -= end_row - first_row;
            self.cursor = self.cursor.max(end_row);
        }
    }

    /// Returns the number of known rows that are not in a shard yet, including those after a failed row.
    pub(crate) fn uncut_rows(&self) -> u64 {
        self.rows_known.saturating_sub(self.cursor).saturating_sub(self.taken_ahead_rows)
    }

    /// Makes the end of the highest shard the end of the job.
    pub(crate) fn end_rows(&mut self) {
        self.rows_known = self.taken_ahead.last_key_value().map_or(self.cursor, |(_, end_row)| *end_row);
        self.rows_final = true;
    }

    /// Returns the exclusive upper bound of the rows that may be put into shards now.
    fn end_row(&self) -> u64 {
        self.rows_known.min(self.failing.unwrap_or(u64::MAX))
    }

    pub(crate) fn outcome(&self) -> Option<JobOutcome> {
        if !self.shards.is_empty() || self.cursor < self.end_row() {
            return None;
        }
        match self.failing {
            Some(row) if self.rows_final || self.cursor >= row => Some(JobOutcome::FailedRow { row }),
            None if self.rows_final => Some(JobOutcome::Succeeded),
            _ => None,
        }
    }

    /// Returns whether a queued shard may be leased: it ends within the backpressure window, or it is the lowest shard
    /// and begins within that window.
    fn is_open(&self, first_row: u64) -> bool {
        let Some(shard) = self.shards.get(&first_row) else { return false };
        // An adopted shard ahead of the cursor is not the lowest shard, because rows before it may not be in a shard
        // yet.
        let is_lowest =
            || first_row < self.cursor && self.shards.first_key_value().is_some_and(|(&lowest, _)| lowest == first_row);
        shard.end_row() <= self.window || (first_row < self.window && is_lowest())
    }

    /// Returns the maximum row count that a new shard can have now.
    fn cuttable_rows(&self) -> u64 {
        let gap_end = self.taken_ahead.keys().next().map_or(self.end_row(), |&next| next.min(self.end_row()));
        let granule = self.plan.granule;
        // Recovered shards may have ended early, inside a granule. The next shard then only completes that granule.
        let passed = self.cursor % granule;
        let start = self.cursor - passed;
        let mut rows = gap_end.saturating_sub(start);
        if passed > 0 {
            rows = rows.min(granule);
        }
        if gap_end == self.rows_known && !self.rows_final {
            // Exclude a trailing partial granule from the shard, since more rows may arrive.
            rows -= rows % granule;
        }
        let window_rows = self.window.saturating_sub(start);
        if rows > window_rows {
            let whole = window_rows - window_rows % granule;
            // A backpressure window that is smaller than a granule must not stall the job.
            let is_lowest = || self.shards.first_key_value().is_none_or(|(&lowest, _)| lowest > self.cursor);
            rows = if whole == 0 && window_rows > passed && is_lowest() { rows.min(granule) } else { whole };
        }
        rows.saturating_sub(passed)
    }

    /// Returns whether the job can lease a shard that is not quarantined.
    pub(crate) fn is_ready(&self) -> bool {
        // Shards are disjoint, so if the lowest queued shard ends beyond the backpressure window, all queued shards do.
        !self.is_disputed
            && !self.plan.is_paused
            && (self.queued.first().is_some_and(|&row| self.is_open(row)) || self.cuttable_rows() > 0)
    }

    /// Returns the queued shard to lease next, if any.
    pub(crate) fn next_queued(&self) -> Option<&Shard> {
        self.queued.first().filter(|&&row| self.is_open(row)).and_then(|row| self.shards.get(row))
    }

    /// Returns the first row of the shard to lease to `node`, if the caller specified the row ranges of the job's
    /// shards. Prefers a shard that the node has not run before.
    pub(crate) fn next_cut(&self, node: NodeKey) -> Option<u64> {
        if !self.is_cut {
            return None;
        }
        let first = self.next_queued()?;
        let queued = self.queued.iter().take(CUT_SEEN_MAX).filter_map(|row| self.shards.get(row));
        let others = queued.into_iter().find(|shard| !shard.failed_on.contains(&node));
        Some(others.unwrap_or(first).first_row)
    }

    /// Returns the quarantined shard to lease next, if any.
    pub(crate) fn next_quarantined(&self) -> Option<&Shard> {
        let may_lease = |&&row: &&u64| !self.plan.is_paused && self.is_open(row);
        self.quarantined.first().filter(may_lease).and_then(|row| self.shards.get(row))
    }

    /// Returns the first row of the shard to lease next. Creates a shard for `worker` if no shard is queued.
    pub(crate) fn next_shard(
        &mut self,
        config: &SchedulerConfig,
        worker: WorkerId,
        slots: u64,
        rows_max: u64,
    ) -> Option<u64> {
        if let Some(shard) = self.next_queued() {
            return Some(shard.first_row);
        }
        let granule = self.plan.granule;
        let rows_max = (rows_max / granule * granule).max(granule).min(self.plan.shard_rows_max);
        let rate = self.rates.get(&worker);
        let rows_total = self.rows_final.then_some(self.rows_known);
        let wanted = if rate.is_none() && self.rows_final && !self.plan.prefetches {
            even_rows(&self.plan, self.uncut_rows(), slots.saturating_sub(self.leased))
        } else {
            shard_rows(config, &self.plan, rate, rows_total, self.uncut_rows(), slots)
        };
        let rows = self.cuttable_rows().min(wanted).min(rows_max);
        if rows == 0 {
            return None;
        }
        let first_row = self.cursor;
        self.open(first_row, rows);
        self.cursor += rows;
        self.skip_taken();
        Some(first_row)
    }

    fn open(&mut self, first_row: u64, rows: u64) {
        let id = ShardId(self.next_shard);
        self.next_shard += 1;
        self.first_row_of.insert(id, first_row);
        let shard = Shard {
            id,
            first_row,
            rows,
            state: ShardState::Queued,
            deaths: 0,
            issued: Vec::new(),
            failed_on: Vec::new(),
            failures: Vec::new(),
            results: Vec::new(),
        };
        self.shards.insert(first_row, shard);
        self.queued.insert(first_row);
    }

    /// Creates a shard for the rows of `shard` that its result does not cover. Later shards are limited to the
    /// `covered` number of rows.
    pub(crate) fn open_rest(&mut self, shard: &Shard, covered: u64) {
        self.open(shard.first_row + covered, shard.rows - covered);
        let granule = self.plan.granule;
        self.plan.shard_rows_max = (covered / granule * granule).max(granule).min(self.plan.shard_rows_max);
    }

    /// Creates a shard for the rows of an attempt from an older epoch. Returns false if the rows are not whole
    /// granules, or are already done or in another shard.
    pub(crate) fn adopt(&mut self, first_row: u64, rows: u64) -> bool {
        let Some(end_row) = first_row.checked_add(rows) else { return false };
        let granule = self.plan.granule;
        let is_last = self.rows_final && end_row == self.rows_known;
        let is_whole = first_row.is_multiple_of(granule) && (end_row.is_multiple_of(granule) || is_last);
        is_whole && self.open_ahead(first_row, rows)
    }

    /// Creates a shard for any rows that the cursor has not passed. Returns false if some are done or in another shard.
    fn open_ahead(&mut self, first_row: u64, rows: u64) -> bool {
        let Some(end_row) = first_row.checked_add(rows) else { return false };
        let is_taken = self.taken_ahead.range(..end_row).next_back().is_some_and(|(_, &taken)| taken > first_row);
        if rows == 0 || is_taken || first_row < self.cursor || end_row > self.end_row() {
            return false;
        }
        self.open(first_row, rows);
        self.taken_ahead.insert(first_row, end_row);
        self.taken_ahead_rows += rows;
        self.skip_taken();
        true
    }

    pub(crate) fn shard_at(&self, first_row: u64) -> Option<&Shard> {
        self.shards.get(&first_row)
    }

    pub(crate) fn shard_at_mut(&mut self, first_row: u64) -> Option<&mut Shard> {
        self.shards.get_mut(&first_row)
    }

    pub(crate) fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.first_row_of.get(&id).and_then(|first_row| self.shards.get(first_row))
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.shards.values()
    }

    pub(crate) fn quarantined(&self) -> impl Iterator<Item = &Shard> {
        self.quarantined.iter().filter_map(|row| self.shards.get(row))
    }

    pub(crate) fn queued_count(&self) -> usize {
        self.queued.len()
    }

    pub(crate) fn quarantined_count(&self) -> usize {
        self.quarantined.len()
    }

    /// Returns the numbers of unfinished shards with and without a live attempt.
    pub(crate) fn leased_and_waiting(&self) -> (u64, u64) {
        let leased = self.leased - self.speculated;
        (leased, self.shards.len() as u64 - leased)
    }

    /// Records a failed row. Returns the first rows of the unfinished shards after it, which are no longer needed.
    fn fail_row(&mut self, row: u64) -> Vec<u64> {
        if self.failing.is_some_and(|lowest| lowest <= row) {
            return Vec::new();
        }
        self.failing = Some(row);
        let above: Vec<u64> = self.shards.range(row..).map(|(&first_row, _)| first_row).collect();
        for first_row in &above {
            if let Some(end_row) = self.taken_ahead.remove(first_row) {
                self.taken_ahead_rows -= end_row - first_row;
            }
        }
        above
    }

    pub(crate) fn rows_per_us(&self, worker: WorkerId) -> Option<f64> {
        self.rates.get(&worker).map(|rate| rate.rows_per_us)
    }

    pub(crate) fn has_rate(&self) -> bool {
        self.rate.is_some()
    }

    /// Updates the job's progress and throughput with a completed shard. `worker` is `None` if the worker has
    /// disconnected.
    pub(crate) fn measure(&mut self, worker: Option<WorkerId>, rows: u64, busy_us: u64) {
        self.shards_done += 1;
        self.rows_done += rows;
        Rate::measure(&mut self.rate, rows, busy_us);
        if let Some(worker) = worker {
            match self.rates.get_mut(&worker) {
                Some(rate) => rate.update(rows, busy_us),
                None => drop(self.rates.insert(worker, Rate::first(rows, busy_us))),
            }
        }
    }

    pub(crate) fn forget_worker(&mut self, worker: WorkerId) {
        self.rates.remove(&worker);
    }

    pub(crate) fn measured_workers(&self) -> impl Iterator<Item = WorkerId> {
        self.rates.keys().copied()
    }

    /// Returns the expected time of `rows` rows on `worker`, in microseconds.
    pub(crate) fn expected_us(&self, rows: u64, worker: WorkerId, config: &SchedulerConfig) -> u64 {
        let rate = self.rates.get(&worker).or(self.rate.as_ref());
        rate.map_or(config.settings.shard_target_ms * 1_000, |rate| rate.us_for(rows))
    }

    /// Returns the time at which a shard leased to `worker` now becomes a straggler. Returns `None` for a shard that is
    /// suspected of crashing its workers, because such a shard is never duplicated.
    fn straggler_at(&self, shard: &Shard, worker: WorkerId, context: &SchedulerContext) -> Option<Millis> {
        let config = &context.config;
        if shard.deaths >= config.quarantine_deaths {
            return None;
        }
        let rate = self.rates.get(&worker).or(self.rate.as_ref());
        Some(context.now + straggler_timeout_ms(config, &self.plan, rate, shard.rows))
    }
}

/// Returns how long an attempt may run before it is a straggler.
fn straggler_timeout_ms(config: &SchedulerConfig, plan: &JobPlan, rate: Option<&Rate>, rows: u64) -> Millis {
    let expected_ms = rate.map_or(0, |rate| rate.us_for(rows) / 1_000);
    expected_ms.saturating_mul(config.straggler_factor).max(config.straggler_min_ms).max(plan.straggler_min_ms).max(1)
}

/// Maximum number of stragglers, most overdue first, that are compared to choose the next shard to duplicate.
const STRAGGLERS_COMPARED_MAX: usize = 16;

/// The time at which a shard becomes a straggler, with the shard's job and first row.
pub(super) type Straggler = (Millis, JobId, u64);

#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    table: CountedTable<JobId, Job>,
    /// Leased shards, ordered by the time from which they may be duplicated.
    stragglers: BTreeSet<Straggler>,
    /// Shards that wait for a second result, except those of paused jobs.
    unconfirmed: BTreeSet<(JobId, u64)>,
}

impl Jobs {
    pub(crate) fn get(&self, id: JobId) -> Option<&Job> {
        self.table.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: JobId) -> Option<&mut Job> {
        self.table.get_mut(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn contains(&self, id: JobId) -> bool {
        self.table.contains_key(&id)
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (JobId, &Job)> {
        self.table.iter().map(|(&id, job)| (id, job))
    }

    pub(crate) fn insert(
        &mut self,
        id: JobId,
        plan: JobPlan,
        done: &Done,
        groups: &mut Groups,
        context: &mut SchedulerContext,
    ) {
        let group = groups.enter(&plan.group);
        let job = Job::new(plan, done, group);
        if let Some(at) = job.plan.deadline_at {
            context.timers.insert(at, TimerKey::Deadline(id));
        }
        self.table.insert(id, job);
    }

    /// Pauses or resumes a job, or changes its priority. The caller must update its group with [`Self::refresh`].
    pub(crate) fn change(&mut self, id: JobId, priority: i8, is_paused: bool) {
        let Some(job) = self.table.get_mut(&id) else { return };
        (job.plan.priority, job.plan.is_paused) = (priority, is_paused);
        for shard in job.shards.values().filter(|shard| shard.state == ShardState::Unconfirmed) {
            if is_paused {
                self.unconfirmed.remove(&(id, shard.first_row));
            } else {
                self.unconfirmed.insert((id, shard.first_row));
            }
        }
    }

    /// Removes a job from every index. The caller must end the job's live attempts.
    pub(crate) fn remove(&mut self, id: JobId, groups: &mut Groups, context: &mut SchedulerContext) -> Option<Job> {
        let job = self.table.remove(&id)?;
        for shard in job.shards.values() {
            self.leave_indices(id, shard, context);
        }
        if let Some(at) = job.plan.deadline_at {
            context.timers.remove(at, TimerKey::Deadline(id));
        }
        groups.leave(job.group, id, job.leasable);
        Some(job)
    }

    /// Removes a shard that is done or no longer needed. The caller must end the shard's live attempts.
    pub(crate) fn remove_shard(&mut self, id: JobId, first_row: u64, context: &mut SchedulerContext) -> Option<Shard> {
        let job = self.table.get_mut(&id)?;
        let shard = job.shards.remove(&first_row)?;
        job.first_row_of.remove(&shard.id);
        job.queued.remove(&first_row);
        job.quarantined.remove(&first_row);
        job.leased -= shard.state.attempts().count() as u64;
        job.speculated -= u64::from(matches!(shard.state, ShardState::Speculated { .. }));
        self.leave_indices(id, &shard, context);
        Some(shard)
    }

    /// Records a failed row, and removes the unfinished shards after it.
    pub(crate) fn fail_row(&mut self, id: JobId, row: u64, context: &mut SchedulerContext) -> Vec<Shard> {
        let above = self.table.get_mut(&id).map(|job| job.fail_row(row)).unwrap_or_default();
        let removed = above.into_iter().filter_map(|first_row| self.remove_shard(id, first_row, context)).collect();
        if let Some(job) = self.table.get_mut(&id) {
            // Conflicting results no longer block the job if their shard was removed.
            job.is_disputed = job.shards.values().any(|shard| shard.results.len() > 1);
        }
        removed
    }

    /// Removes a shard from the timers and the stragglers.
    fn leave_indices(&mut self, id: JobId, shard: &Shard, context: &mut SchedulerContext) {
        match shard.state {
            ShardState::Leased { straggler_at: Some(at), .. } => {
                self.stragglers.remove(&(at, id, shard.first_row));
            }
            ShardState::Paused { until } => context.timers.remove(until, TimerKey::Pause(id, shard.first_row)),
            ShardState::Unconfirmed => drop(self.unconfirmed.remove(&(id, shard.first_row))),
            _ => {}
        }
    }

    /// Changes a shard's state, and every index that depends on it. No other function may change the state.
    fn set_state(&mut self, id: JobId, first_row: u64, next: ShardState, context: &mut SchedulerContext) {
        let Some(job) = self.table.get_mut(&id) else { return };
        let Some(shard) = job.shards.get_mut(&first_row) else { return };
        debug_assert!(shard.state.may_become(&next), "{:?} to {next:?}", shard.state);
        let before =
            Shard { issued: Vec::new(), failed_on: Vec::new(), failures: Vec::new(), results: Vec::new(), ..*shard };
        shard.state = next;
        let is_paused = job.plan.is_paused;
        let count = |state: &ShardState| {
            (state.attempts().count() as u64, u64::from(matches!(state, ShardState::Speculated { .. })))
        };
        let ((leased_before, speculated_before), (leased, speculated)) = (count(&before.state), count(&next));
        job.leased = job.leased + leased - leased_before;
        job.speculated = job.speculated + speculated - speculated_before;
        match before.state {
            ShardState::Queued => drop(job.queued.remove(&first_row)),
            ShardState::Quarantined => drop(job.quarantined.remove(&first_row)),
            _ => {}
        }
        match next {
            ShardState::Queued => drop(job.queued.insert(first_row)),
            ShardState::Quarantined => drop(job.quarantined.insert(first_row)),
            ShardState::Paused { until } => context.timers.insert(until, TimerKey::Pause(id, first_row)),
            _ => {}
        }
        self.leave_indices(id, &before, context);
        if next == ShardState::Unconfirmed && !is_paused {
            self.unconfirmed.insert((id, first_row));
        }
        if let ShardState::Leased { straggler_at: Some(at), .. } = next {
            self.stragglers.insert((at, id, first_row));
        }
    }

    /// Adds a live attempt to a shard, which may already have one other live attempt.
    pub(crate) fn lease_shard(
        &mut self,
        id: JobId,
        first_row: u64,
        attempt: AttemptId,
        (to, node): (WorkerId, NodeKey),
        context: &mut SchedulerContext,
    ) {
        let Some(job) = self.table.get_mut(&id) else { return };
        let Some(shard) = job.shards.get_mut(&first_row) else { return };
        shard.issued.push((attempt, node));
        let shard = &job.shards[&first_row];
        let next = match shard.state.attempts().next() {
            Some(first) => ShardState::Speculated { first, second: attempt },
            None => ShardState::Leased { attempt, straggler_at: job.straggler_at(shard, to, context) },
        };
        self.set_state(id, first_row, next, context);
    }

    /// Makes `attempt` the shard's only live attempt, and restarts the shard's straggler timeout.
    pub(crate) fn watch_shard(
        &mut self,
        id: JobId,
        first_row: u64,
        attempt: AttemptId,
        on: WorkerId,
        context: &mut SchedulerContext,
    ) {
        let Some(job) = self.table.get(&id) else { return };
        let Some(shard) = job.shards.get(&first_row) else { return };
        let next = ShardState::Leased { attempt, straggler_at: job.straggler_at(shard, on, context) };
        self.set_state(id, first_row, next, context);
    }

    /// Recomputes the straggler timeouts of a job's leased shards once its throughput is first measured. Until then
    /// they have the minimum timeout.
    pub(crate) fn postpone_stragglers(&mut self, id: JobId, context: &mut SchedulerContext) {
        let Some(job) = self.table.get(&id) else { return };
        let postponed = Vec::from_iter(job.shards.values().filter_map(|shard| {
            let ShardState::Leased { attempt, straggler_at: Some(at) } = shard.state else { return None };
            let timeout_ms = |rate| straggler_timeout_ms(&context.config, &job.plan, rate, shard.rows);
            let straggler_at = Some(at.saturating_add(timeout_ms(job.rate.as_ref()) - timeout_ms(None)));
            Some((shard.first_row, ShardState::Leased { attempt, straggler_at }))
        }));
        for (first_row, state) in postponed {
            self.set_state(id, first_row, state, context);
        }
    }

    /// Starts the retry backoff of a failed shard that has no live attempt.
    pub(crate) fn pause_shard(&mut self, id: JobId, first_row: u64, context: &mut SchedulerContext) {
        let Some(shard) = self.table.get(&id).and_then(|job| job.shards.get(&first_row)) else { return };
        let until = context.now + retry_pause_ms(&context.config, id, shard);
        self.set_state(id, first_row, ShardState::Paused { until }, context);
    }

    /// Queues a shard without a live attempt, or puts it into quarantine.
    pub(crate) fn queue_shard(&mut self, id: JobId, first_row: u64, context: &mut SchedulerContext) {
        let Some(shard) = self.table.get(&id).and_then(|job| job.shards.get(&first_row)) else { return };
        let is_suspected = shard.deaths >= context.config.quarantine_deaths;
        let next = if is_suspected {
            ShardState::Quarantined
        } else if shard.results.is_empty() {
            ShardState::Queued
        } else {
            ShardState::Unconfirmed
        };
        self.set_state(id, first_row, next, context);
    }

    /// Stores an unconfirmed result of a shard. Other running attempts of the shard continue.
    pub(crate) fn await_result(
        &mut self,
        id: JobId,
        first_row: u64,
        result: ShardResult,
        context: &mut SchedulerContext,
    ) {
        let Some(shard) = self.table.get_mut(&id).and_then(|job| job.shards.get_mut(&first_row)) else { return };
        shard.results.push(result);
        let is_over = |state: ShardState| state.attempts().all(|attempt| attempt == result.attempt);
        if !matches!(shard.state, ShardState::Paused { .. } | ShardState::Quarantined | ShardState::Unconfirmed)
            && is_over(shard.state)
        {
            self.queue_shard(id, first_row, context);
        }
    }

    /// Returns the shards that wait for a second or third result.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = (JobId, u64)> {
        self.unconfirmed.iter().copied()
    }

    /// Updates a job's entries in the queues of its group, according to the shards that it can lease now.
    pub(crate) fn refresh(&mut self, id: JobId, groups: &mut Groups) {
        let Some(job) = self.table.get_mut(&id) else { return };
        let priority = Reverse(job.plan.priority);
        let now = Leasable {
            ready: job.is_ready().then_some((priority, job.leased)),
            quarantined: job.next_quarantined().map(|_| priority),
        };
        let before = std::mem::replace(&mut job.leasable, now);
        if before != now {
            groups.queue(job.group, id, before, now);
        }
    }

    /// Returns the time at which the next shard becomes a straggler.
    pub(crate) fn first_straggler_at(&self) -> Option<Millis> {
        self.stragglers.first().map(|&(at, ..)| at)
    }

    /// Removes and returns a straggler whose timeout has expired. Prefers the group with the lowest virtual time, then
    /// the highest priority.
    pub(crate) fn pop_straggler(&mut self, now: Millis, groups: &Groups) -> Option<(JobId, u64)> {
        let due = self.stragglers.iter().take_while(|(at, ..)| *at <= now).take(STRAGGLERS_COMPARED_MAX);
        let order = |&(at, id, first_row): &Straggler| {
            let job = self.table.get(&id);
            let order = job.map(|job| (groups.pass(job.group), Reverse(job.plan.priority)));
            (order, at, id, first_row)
        };
        let (_, at, id, first_row) = due.map(order).min()?;
        self.stragglers.remove(&(at, id, first_row));
        Some((id, first_row))
    }

    #[cfg(test)]
    pub(crate) fn stragglers(&self) -> impl Iterator<Item = Straggler> {
        self.stragglers.iter().copied()
    }

    /// Returns whether the sets of a job's shards agree with the shards' states.
    #[cfg(test)]
    pub(crate) fn indices_hold(job: &Job) -> bool {
        let in_state = |state| -> BTreeSet<u64> {
            job.shards.values().filter(|shard| shard.state == state).map(|shard| shard.first_row).collect()
        };
        let states = || job.shards.values().map(|shard| shard.state);
        in_state(ShardState::Queued) == job.queued
            && in_state(ShardState::Quarantined) == job.quarantined
            && states().map(|state| state.attempts().count() as u64).sum::<u64>() == job.leased
            && states().filter(|state| matches!(state, ShardState::Speculated { .. })).count() as u64 == job.speculated
    }
}

/// Returns a failed shard's backoff. It doubles with each failed attempt and has a jitter of 50 % in either direction,
/// so that shards that failed together are not retried together.
fn retry_pause_ms(config: &SchedulerConfig, job: JobId, shard: &Shard) -> Millis {
    let doublings = shard.deaths.saturating_sub(1).min(16);
    let pause_ms = (config.retry_backoff_ms << doublings).min(config.retry_backoff_max_ms);
    let seed = mix(mix(mix(job.0) ^ shard.id.0) ^ u64::from(shard.deaths));
    pause_ms / 2 + seed % (pause_ms + 1)
}

/// Applies the finaliser of SplitMix64. The scheduler uses it instead of a random source, so that the same events
/// always give the same effects.
pub(super) fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
