//! The number of workers that a cluster wants, for autoscalers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Bounds that replace `scale.workers_min` and `scale.workers_max` for one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScaleBounds {
    /// The minimum number of workers.
    pub min: Option<u32>,
    /// The maximum number of workers.
    pub max: Option<u32>,
}

/// The factor that determines the number of workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ScaleReason {
    /// No job can run.
    Idle,
    /// The remaining work should finish within `scale.finish_within_ms` of its submission.
    Backlog,
    /// A job has an earlier deadline.
    Deadline,
    /// More workers were needed within the last `scale.down_after_ms`, or they still hold runs.
    Cooldown,
    /// The lower bound.
    Minimum,
    /// The upper bound.
    Maximum,
}

/// The number of workers that the cluster wants, and why.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScaleView {
    /// The number of workers to run.
    pub wanted: u32,
    /// The reason for `wanted`.
    pub reason: ScaleReason,
    /// Workers that are running now, excluding draining ones.
    pub workers: u32,
    /// Jobs that could run. Paused, delayed and dependent jobs do not count.
    pub jobs: u64,
    /// The estimated remaining work of the runnable jobs, in slot-seconds.
    pub backlog_slot_s: f64,
    /// Runnable jobs whose runs are held by workers. `wanted` does not fall while there are any.
    #[serde(default)]
    pub jobs_with_runs: u64,
}
