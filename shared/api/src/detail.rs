//! Detailed views for clients: a job's spec, intermediate representation, shards and attempts, and a cluster snapshot.

use crate::job::{JobState, JobView};
use crate::node::NodeView;
use crate::stages::StageView;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{AttemptId, JobId, NodeId, ShardId};
use quipu_spec::job::JobSpec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Maximum number of cells in a [`ShardMap`]: as many as a person can distinguish on one screen.
pub const CELLS_MAX: u64 = 320;

/// Maximum number of an `eval` job's formulas in a [`JobDetail`]. The job may have a hundred thousand.
pub const FORMULAS_REPORTED_MAX: usize = 100;

/// The job as it was submitted, and how it is evaluated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobDetail {
    /// The submitted spec; for an `eval`, only the first [`FORMULAS_REPORTED_MAX`] formulas.
    pub spec: JobSpec,
    /// The total number of formulas in an `eval`; 1 for every other job.
    pub formulas: u64,
    /// How the formula is evaluated; absent if the job has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub form: Option<FormulaPlanView>,
    /// Warnings that the result may not be what was intended: from the client, about the formulas, and about estimates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// How a formula is evaluated, as `quipu explain` shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = FormulaForm)]
pub struct FormulaPlanView {
    /// The type of the formula's value; absent if it depends on the row.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub value_type: Option<String>,
    /// Estimated nanoseconds per row on one core.
    pub cost_ns: f64,
    /// The columns that the formula reads, with their types, numbered as in the intermediate representation.
    pub columns: Vec<String>,
    /// The intermediate representation, one instruction per line; empty if there is none.
    pub lines: Vec<String>,
    /// Why there is no intermediate representation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub because: Option<String>,
}

/// A job's rows in equal parts, with the progress of each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShardMap {
    /// The total number of rows, or the number known so far.
    pub rows: u64,
    /// The number of rows in every cell but the last.
    pub rows_per_cell: u64,
    /// The parts in row order; empty if it is no longer known which rows were done.
    pub cells: Vec<ShardCell>,
}

/// One part of a job's rows. Rows in none of its counts are not in a shard yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ShardCell {
    /// Rows done.
    #[serde(skip_serializing_if = "is_zero")]
    pub done: u64,
    /// Rows that are leased.
    #[serde(skip_serializing_if = "is_zero")]
    pub leased: u64,
    /// Rows of shards that wait for another attempt.
    #[serde(skip_serializing_if = "is_zero")]
    pub queued: u64,
    /// Rows of shards that had more than one attempt.
    #[serde(skip_serializing_if = "is_zero")]
    pub retried: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AttemptOutcome {
    /// The attempt is running, or waiting in its worker's queue.
    Running,
    /// The attempt produced the shard's output.
    Completed,
    /// Another attempt of the shard completed first.
    Superseded,
    /// The executor died, or the input became unavailable.
    Failed,
    /// The worker was lost.
    Lost,
    /// The lease expired, or the job's deadline passed.
    Expired,
    /// The worker rejected the attempt.
    Rejected,
    /// The worker is draining and had not started the attempt.
    Returned,
    /// The job had already ended.
    Stopped,
}

quipu_spec::named!(AttemptOutcome {
    Running = "running",
    Completed = "completed",
    Superseded = "superseded",
    Failed = "failed",
    Lost = "lost",
    Expired = "expired",
    Rejected = "rejected",
    Returned = "returned",
    Stopped = "stopped",
});

impl AttemptOutcome {
    /// Returns whether the outcome is a failure whose reason is worth showing.
    pub fn went_wrong(self) -> bool {
        matches!(self, Self::Failed | Self::Lost | Self::Expired | Self::Rejected)
    }
}

/// One execution of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AttemptView {
    /// The attempt's number, which never repeats within one run of a master.
    pub attempt: AttemptId,
    /// The shard.
    pub shard: ShardId,
    /// The worker's node.
    pub node: NodeId,
    /// First row of the shard.
    pub first_row: u64,
    /// Rows of the shard.
    pub rows: u64,
    /// Rows done, as last reported.
    pub rows_done: u64,
    /// Whether another attempt of the shard ran when this one began.
    pub speculative: bool,
    /// Unix time at which the attempt was leased.
    pub started_at_ms: u64,
    /// Unix time at which the attempt ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// The attempt's outcome.
    pub outcome: AttemptOutcome,
    /// The worker's message about the outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The name of the attempt's stage; absent for the job's own shards. If present, the rows are units of that stage,
    /// such as partitions or key ranges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
}

/// The attempts of a job: all running ones, and the most recent finished ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AttemptList {
    /// The total number of attempts since the master started, including those that are no longer listed.
    pub total: u64,
    /// The attempts, sorted by start time.
    pub attempts: Vec<AttemptView>,
    /// The total number of attempts in the stages before and after the job's own shards.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stage_total: u64,
    /// The attempts of those stages, sorted by start time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stage_attempts: Vec<AttemptView>,
    /// The measurements of all stages, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<StageView>,
}

/// An attempt with the job that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeAttempt {
    /// The job.
    pub job: JobId,
    /// The attempt.
    pub attempt: AttemptView,
}

/// The last attempts on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeAttemptList {
    /// The attempts, most recently started first.
    pub attempts: Vec<NodeAttempt>,
}

/// Maximum number of running jobs in a [`ClusterView`].
pub const RUNNING_REPORTED_MAX: usize = 100;
/// Maximum number of nodes in a [`ClusterView`]. Nodes that are down are left out first.
pub const NODES_REPORTED_MAX: usize = 500;

/// The cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClusterView {
    /// The nodes, sorted by id; at most [`NODES_REPORTED_MAX`].
    pub nodes: Vec<NodeView>,
    /// The total number of nodes.
    pub nodes_total: u64,
    /// Running jobs, oldest first; at most [`RUNNING_REPORTED_MAX`].
    pub jobs: Vec<RunningJob>,
    /// The total number of running jobs.
    pub jobs_running: u64,
    /// Unfinished jobs, including running ones.
    pub jobs_pending: u64,
    /// The paused queue, namespaces and jobs.
    #[serde(default)]
    pub paused: PausedView,
    /// Bytes that the master stores; absent for a token that is scoped to a namespace.
    #[serde(default)]
    pub storage: StorageView,
    /// Warnings for an operator, in sentences without a final stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Shared paths that workers cannot use. Absent for a token that is scoped to a namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub storage_faults: Vec<StorageFaultView>,
}

/// A shared input or output that a worker cannot use. The worker gets no shards that need it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StorageFaultView {
    /// The worker.
    pub node_id: NodeId,
    /// The path or URL.
    pub path: String,
    /// A human-readable description of the problem.
    pub problem: String,
}

impl std::fmt::Display for StorageFaultView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "worker {} cannot use {}: {}", self.node_id, self.path, self.problem)
    }
}

/// Maximum number of namespaces in a [`JobTally`].
pub const NAMESPACES_REPORTED_MAX: usize = 100;

/// Job counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobTally {
    /// The counts over all namespaces that the caller may see.
    pub total: StateCounts,
    /// The counts by namespace, for at most [`NAMESPACES_REPORTED_MAX`] namespaces with the most unfinished jobs.
    pub namespaces: BTreeMap<Namespace, StateCounts>,
    /// The paused queue, namespaces and jobs.
    #[serde(default)]
    pub paused: PausedView,
}

/// Paused work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PausedView {
    /// Whether the whole queue is paused.
    pub queue: bool,
    /// Paused namespaces.
    pub namespaces: Vec<Namespace>,
    /// Jobs that were paused individually.
    pub jobs: u64,
}

/// Job counts by state. Finished jobs count for as long as they are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StateCounts {
    /// Waiting for their start time.
    pub scheduled: u64,
    /// Waiting for other jobs.
    pub waiting: u64,
    /// Waiting in the queue.
    pub queued: u64,
    /// At least one shard was leased.
    pub running: u64,
    /// Finished with a result.
    pub succeeded: u64,
    /// Finished with an error.
    pub failed: u64,
    /// Cancelled on request.
    pub cancelled: u64,
}

impl StateCounts {
    pub fn count_mut(&mut self, state: JobState) -> &mut u64 {
        match state {
            JobState::Scheduled => &mut self.scheduled,
            JobState::Waiting => &mut self.waiting,
            JobState::Queued => &mut self.queued,
            JobState::Running => &mut self.running,
            JobState::Succeeded => &mut self.succeeded,
            JobState::Failed => &mut self.failed,
            JobState::Cancelled => &mut self.cancelled,
        }
    }

    /// An alias of [`Self::count_mut`], kept for compatibility with an earlier release.
    #[doc(hidden)]
    pub fn of(&mut self, state: JobState) -> &mut u64 {
        self.count_mut(state)
    }

    /// Returns the number of unfinished jobs.
    pub fn pending(&self) -> u64 {
        self.scheduled + self.waiting + self.queued + self.running
    }
}

impl JobTally {
    /// Sums the counts of all namespaces, and keeps the [`NAMESPACES_REPORTED_MAX`] with the most unfinished jobs.
    pub fn new(mut counts: Vec<(Namespace, StateCounts)>) -> Self {
        let mut total = StateCounts::default();
        for (_, counts) in &mut counts {
            JobState::ALL.into_iter().for_each(|state| *total.count_mut(state) += *counts.count_mut(state));
        }
        counts.sort_by(|(a, ours), (b, theirs)| theirs.pending().cmp(&ours.pending()).then(a.cmp(b)));
        counts.truncate(NAMESPACES_REPORTED_MAX);
        Self { total, namespaces: counts.into_iter().collect(), paused: PausedView::default() }
    }
}

/// Bytes that a master stores, and the disk that they are on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StorageView {
    /// Bytes that are free on the disk; unknown for an embedded cluster.
    pub disk_free_bytes: Option<u64>,
    /// Bytes that results and uploads must leave free on the disk.
    pub disk_free_min_bytes: Option<u64>,
    /// Bytes of results.
    pub result_bytes: u64,
    /// Bytes of uploads, counted for each namespace that has sent them.
    pub upload_bytes: u64,
    /// Jobs waiting for disk space for their results.
    pub jobs_held: u64,
}

/// A running job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RunningJob {
    /// The job.
    #[serde(rename = "job")]
    pub view: JobView,
    /// Rows per second over the last few seconds.
    pub rows_per_s: f64,
}

impl ShardMap {
    /// Creates an empty map of `rows` rows. Cell boundaries are multiples of `granule`, as shard boundaries are.
    pub fn new(rows: u64, granule: u64) -> Self {
        let granule = granule.max(1);
        let rows_per_cell = rows.div_ceil(CELLS_MAX).div_ceil(granule).max(1).saturating_mul(granule);
        // The cast is safe: there are at most `CELLS_MAX` cells.
        let cells = vec![ShardCell::default(); rows.div_ceil(rows_per_cell) as usize];
        Self { rows, rows_per_cell, cells }
    }

    pub fn rows_of(&self, cell: usize) -> u64 {
        let first = self.rows_per_cell.saturating_mul(cell as u64);
        self.rows_per_cell.min(self.rows.saturating_sub(first))
    }

    /// Adds the rows `first_row..end_row` to the counter that `count` selects in each of their cells.
    pub fn count(&mut self, first_row: u64, end_row: u64, count: impl Fn(&mut ShardCell) -> &mut u64) {
        let (mut row, end_row) = (first_row, end_row.min(self.rows));
        while row < end_row {
            let cell = row / self.rows_per_cell;
            let next = (cell + 1).saturating_mul(self.rows_per_cell).min(end_row);
            if let Some(cell) = self.cells.get_mut(cell as usize) {
                *count(cell) += next - row;
            }
            row = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CELLS_MAX, JobTally, NAMESPACES_REPORTED_MAX, ShardCell, ShardMap, StateCounts};

    #[test]
    fn job_counts_list_only_the_busiest_namespaces() {
        let counts = |number: u64| {
            let name = format!("ns-{number}").parse().unwrap();
            (name, StateCounts { queued: number, failed: 1, ..StateCounts::default() })
        };
        let tally = JobTally::new((0..=NAMESPACES_REPORTED_MAX as u64).map(counts).collect());
        assert_eq!((tally.total.queued, tally.total.failed), (5_050, 101));
        assert_eq!(tally.namespaces.len(), NAMESPACES_REPORTED_MAX);
        assert!(!tally.namespaces.contains_key(&"ns-0".parse().unwrap()), "ns-0 has the fewest unfinished jobs");
    }

    #[test]
    fn shard_map_covers_every_row_with_a_limited_number_of_cells() {
        for (rows, granule, cells, rows_per_cell) in [
            (0, 4096, 0, 4096),
            (1, 4096, 1, 4096),
            (3, 1, 3, 1),
            (4096 * 320, 4096, 320, 4096),
            (4096 * 321, 4096, 161, 8192),
        ] {
            let map = ShardMap::new(rows, granule);
            assert_eq!((map.cells.len(), map.rows_per_cell), (cells, rows_per_cell), "{rows}");
            assert_eq!((0..cells).map(|cell| map.rows_of(cell)).sum::<u64>(), rows);
        }
        let map = ShardMap::new(u64::MAX, 4096);
        assert!(map.cells.len() as u64 <= CELLS_MAX);
    }

    #[test]
    fn row_ranges_are_split_across_the_cells_of_a_shard_map() {
        let mut map = ShardMap::new(1000, 1);
        assert_eq!(map.rows_per_cell, 4);
        map.count(2, 9, |cell| &mut cell.done);
        map.count(998, 5000, |cell| &mut cell.leased);
        let done: Vec<u64> = map.cells.iter().take(4).map(|cell| cell.done).collect();
        assert_eq!(done, [2, 4, 1, 0]);
        assert_eq!(map.cells.last(), Some(&ShardCell { leased: 2, ..ShardCell::default() }));
        assert_eq!(map.cells.iter().map(|cell| cell.done + cell.leased).sum::<u64>(), 9);
    }
}
