//! The stages of a job as clients see them. The leader keeps these figures in memory only.

use quipu_spec::ids::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The progress of a job that has totals, window functions or a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StagedProgress {
    /// The name of the current stage.
    pub stage: String,
    /// Its position, from 1.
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
    /// None of its shards has been leased.
    #[default]
    Pending,
    /// It has begun.
    Running,
    /// All its shards are done.
    Finished,
    /// Its job ended first.
    Stopped,
}

quipu_spec::named!(StageState { Pending = "pending", Running = "running", Finished = "finished", Stopped = "stopped" });

/// The measurements of one stage. They include shards that were repeated because their runs were lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StageView {
    /// `totals`, `index`, `window arguments`, `window scan`, `rows`, `merge` or `commit`. The stages of nested window functions
    /// end with their level, from 2.
    pub name: String,
    /// Its state.
    pub state: StageState,
    /// Its finished part, in thousandths.
    pub permille: u32,
    /// Unix time of its first lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<u64>,
    /// Time from its first lease to its end or to now.
    pub elapsed_ms: u64,
    /// The rows that it has read; for a merge, those that it has written. Absent if it does not count them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    /// Completed shards.
    pub shards: u64,
    /// The spread of their execution times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_times: Option<ShardTimes>,
    /// Bytes of the runs that it has left for later stages.
    pub written_bytes: u64,
    /// The part of them that went to a disk or to the output's storage.
    pub spilled_bytes: u64,
    /// Bytes of runs that it has fetched from other workers or from the output's storage.
    pub exchanged_bytes: u64,
    /// The share of its largest partition in its input, in percent. Present only if that is far above the mean.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skew_percent: Option<u32>,
    /// The slowest worker. Present only if it is far slower than the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_worker: Option<SlowWorker>,
}

impl StageView {
    /// Describes its skew and its slow worker, in sentences without a final stop.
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
    /// The shortest.
    pub min_ms: u64,
    /// The median.
    pub median_ms: u64,
    /// The 90th percentile.
    pub p90_ms: u64,
    /// The longest.
    pub max_ms: u64,
}

/// A worker that is slower than the others in one stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlowWorker {
    /// Its node.
    pub node: NodeId,
    /// Its time for the same amount of work, in percent of theirs.
    pub time_percent: u32,
}
