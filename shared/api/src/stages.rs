//! The stages of a job as clients see them. The leader keeps these figures in memory only.

use quipu_spec::ids::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The progress of a job that has totals, window functions or a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StagedProgress {
    /// The name of the current stage.
    pub stage: String,
    /// The position of the current stage, from 1.
    pub number: u32,
    /// The number of stages that are known so far.
    pub stages: u32,
    /// The finished part of all stages, in thousandths. It stays below 1000.
    pub permille: u32,
}

impl std::fmt::Display for StagedProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({} of {})", self.stage, self.number, self.stages)
    }
}

/// The state of a stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum StageState {
    /// None of the stage's shards has been leased.
    #[default]
    Pending,
    /// The stage has started.
    Running,
    /// All of the stage's shards are done.
    Finished,
    /// The job ended before the stage finished.
    Stopped,
}

quipu_spec::named!(StageState { Pending = "pending", Running = "running", Finished = "finished", Stopped = "stopped" });

/// The measurements of one stage. They include shards that were repeated because their runs were lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StageView {
    /// `totals`, `index`, `window arguments`, `window scan`, `rows`, `merge` or `commit`. The stages of nested window functions
    /// end with their level, from 2.
    pub name: String,
    /// The stage's state.
    pub state: StageState,
    /// The finished part of the stage, in thousandths.
    pub permille: u32,
    /// Unix time of the stage's first lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<u64>,
    /// Time from the stage's first lease to its end, or to now.
    pub elapsed_ms: u64,
    /// The rows that the stage has read; for a merge, those that it has written. Absent if the stage does not count
    /// rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    /// Completed shards.
    pub shards: u64,
    /// The distribution of the shards' execution times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_times: Option<ShardTimes>,
    /// Bytes of the runs that the stage has left for later stages.
    pub written_bytes: u64,
    /// The part of `written_bytes` that went to a disk or to the output's storage.
    pub spilled_bytes: u64,
    /// Bytes of runs that the stage has fetched from other workers or from the output's storage.
    pub exchanged_bytes: u64,
    /// The largest partition's share of the stage's input, in percent. Present only if it is far above the mean.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skew_percent: Option<u32>,
    /// The slowest worker. Present only if it is far slower than the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_worker: Option<SlowWorker>,
}

impl StageView {
    /// Describes the stage's skew and its slow worker, in sentences without a final stop.
    pub fn warnings(&self) -> Vec<String> {
        let name = &self.name;
        let skew = self.skew_percent.map(|percent| {
            format!("stage \"{name}\" is skewed: one partition has {percent} % of its input, and runs in a single slot")
        });
        let slow = self.slow_worker.as_ref().map(|SlowWorker { node, time_percent }| {
            let factor = f64::from(*time_percent) / 100.0;
            format!("worker {node} is {factor:.1} times slower than the others in stage \"{name}\"")
        });
        skew.into_iter().chain(slow).collect()
    }
}

/// Execution times of shards, without their time in a queue. Beyond 255 shards, the quantiles come from a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShardTimes {
    /// The shortest execution time.
    pub min_ms: u64,
    /// The median execution time.
    pub median_ms: u64,
    /// The 90th percentile.
    pub p90_ms: u64,
    /// The longest execution time.
    pub max_ms: u64,
}

/// A worker that is slower than the others in one stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlowWorker {
    /// The worker's node id.
    pub node: NodeId,
    /// The worker's time for the same amount of work, as a percentage of the other workers' time.
    pub time_percent: u32,
}
