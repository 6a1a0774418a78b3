//! Recurring jobs as clients see and change them.

use crate::job::JobState;
use quipu_spec::error::ServiceError;
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::ScheduleSpec;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScheduleChange {
    /// Submits nothing until the schedule is resumed.
    Pause,
    /// Resumes the schedule. Runs that were due during the pause count as missed.
    Resume,
    Remove,
}

/// A recurring job as clients see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScheduleView {
    /// The schedule's id.
    pub id: ScheduleId,
    /// The accepted schedule.
    pub spec: ScheduleSpec,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// Unix time of the next run; null if the pattern has no further run, or while the schedule is paused.
    pub next_at_ms: Option<u64>,
    /// Unix time at which the last run was due.
    pub last_at_ms: Option<u64>,
    /// The job of the last run.
    pub last_job: Option<JobId>,
    /// Jobs submitted so far.
    pub runs: u64,
    /// Runs skipped so far.
    pub missed: u64,
    /// The last run that was refused, until a later one is submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedRun>,
    /// The run that ended last.
    #[serde(default)]
    pub last_end: Option<EndedRun>,
    /// Runs that failed or were refused since the last success.
    #[serde(default)]
    pub failures_in_a_row: u64,
}

/// A finished run of a schedule. Its job may have been deleted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EndedRun {
    /// The run's job.
    pub job: JobId,
    /// The job's final state.
    pub state: JobState,
    /// Unix time at which the run finished.
    pub at_ms: u64,
    /// Why the run failed.
    #[serde(default)]
    pub error: Option<ServiceError>,
}

/// A run of a schedule that was not submitted. The schedule continues with the next one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RefusedRun {
    /// Unix time at which the run was due.
    pub at_ms: u64,
    /// Why the run was refused: a quota, for example, or a formula that is no longer allowed.
    pub error: ServiceError,
}
