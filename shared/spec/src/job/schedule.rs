//! Recurring jobs.

use super::JobSpec;
use crate::ids::ScheduleId;
use serde::{Deserialize, Serialize};

/// A recurring job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ScheduleSpec {
    /// A cron pattern of five fields, or of six with seconds first.
    pub cron: String,
    /// IANA name of the time zone in which the pattern is read.
    #[serde(default = "utc")]
    pub time_zone: String,
    /// Policy for runs that were due while no master ran.
    #[serde(default)]
    pub missed: MissedRuns,
    /// With `run`: the maximum lateness of a run that is caught up. Older runs are skipped.
    #[serde(default)]
    pub missed_within_ms: Option<u64>,
    /// Policy for a run that is due while an earlier one is unfinished.
    #[serde(default)]
    pub overlap: Overlap,
    /// Earlier schedules of the same namespace. Each run waits for their latest runs, and needs their success.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<ScheduleId>,
    /// The job that is submitted at each run.
    pub job: JobSpec,
}

fn utc() -> String {
    "UTC".into()
}

/// Policy for runs of a schedule that were due while no master ran, or while it was paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum MissedRuns {
    /// The missed runs are skipped, and the schedule continues with the next run that is due.
    #[default]
    Skip,
    /// Each missed run is submitted, oldest first, up to the master's limit.
    Run,
}

/// Policy for a run of a schedule that is due while an earlier one is unfinished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    Skip,
    /// The new run waits for the earlier ones.
    Queue,
    /// The new run is submitted, and the earlier ones are cancelled.
    Replace,
    /// The new run executes concurrently with the earlier ones.
    Allow,
}
