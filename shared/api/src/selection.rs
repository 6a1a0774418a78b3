//! Bulk changes to jobs: the selection of jobs, the change to apply, and its result.

use crate::job::JobState;
use quipu_spec::access::Namespace;
use quipu_spec::error::ServiceError;
use quipu_spec::ids::{JobId, ScheduleId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use utoipa::ToSchema;

/// The syntax of selectors, for error messages.
const SYNTAX: &str = "write a job's number, a range such as 3-9, last, last:5 or all, or a list of these such as 3,7-9";

/// Maximum size of a [`JobSelection`] as JSON, because the audit log records it in full.
pub const SELECTION_BYTES_MAX: usize = 256 << 10;
/// Maximum number of refusals listed in a [`ChangedJobs`].
pub const REFUSED_REPORTED_MAX: usize = 1_000;

/// One entry in the list of jobs of a selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobSelector {
    /// A single job id, such as `17`.
    One(u64),
    /// A range of job ids, such as `3-9`. Ids that do not exist are skipped.
    Range(u64, u64),
    /// `last` or `last:5`: the newest jobs.
    Last(u32),
    /// Every job, written as `all`.
    All,
}

/// An entry of a list is not a [`JobSelector`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a job; {SYNTAX}")]
pub struct JobSelectorError(String);

impl JobSelector {
    /// Parses a list such as `17,3-9,last:5`.
    pub fn list(text: &str) -> Result<Vec<Self>, JobSelectorError> {
        let parts = text.split(',').map(str::trim);
        parts.map(|part| Self::read(part).ok_or_else(|| JobSelectorError(part.to_owned()))).collect()
    }

    /// Returns the job's id if the selector is a single number.
    pub fn named(&self) -> Option<JobId> {
        if let Self::One(job) = self { Some(JobId(*job)) } else { None }
    }

    fn read(text: &str) -> Option<Self> {
        // `parse` alone would accept a plus sign.
        let number = |text: &str| text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse::<u64>().ok()).flatten();
        match text {
            "all" => return Some(Self::All),
            "last" => return Some(Self::Last(1)),
            _ => {}
        }
        if let Some(count) = text.strip_prefix("last:") {
            let count = u32::try_from(number(count)?).ok()?;
            return (count > 0).then_some(Self::Last(count));
        }
        match text.split_once('-') {
            Some((first, last)) => {
                let (first, last) = (number(first)?, number(last)?);
                (first <= last).then_some(Self::Range(first, last))
            }
            None => number(text).map(Self::One),
        }
    }
}

impl fmt::Display for JobSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(job) => write!(f, "{job}"),
            Self::Range(first, last) => write!(f, "{first}-{last}"),
            Self::Last(1) => f.write_str("last"),
            Self::Last(count) => write!(f, "last:{count}"),
            Self::All => f.write_str("all"),
        }
    }
}

/// A selection of jobs. An omitted filter matches every job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JobSelection {
    /// `17`, `3-9`, `last`, `last:5`, `all`, or a list of these: `3,7-9,last`.
    #[serde(with = "selector_text")]
    #[schema(value_type = String)]
    pub jobs: Vec<JobSelector>,
    /// Only jobs in one of these states. If empty, ranges, `last` and `all` select the jobs whose state allows the
    /// change, and a job that is named by its number is always attempted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<JobState>,
    /// Only jobs with these labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Only jobs of this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Only jobs of this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Namespace>,
    /// Only jobs that this schedule has submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleId>,
}

mod selector_text {
    use super::JobSelector;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(jobs: &[JobSelector], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&jobs.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<JobSelector>, D::Error> {
        JobSelector::list(&String::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// A change to selected jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobChange {
    /// Cancels the jobs. Finished jobs are unchanged.
    Cancel,
    /// Removes finished jobs with their results.
    Forget,
    /// Stops leasing the jobs' shards until they are resumed. Running shards continue.
    Pause,
    /// Resumes paused jobs.
    Resume,
    /// Sets the jobs' priority.
    Prioritise(i8),
}

impl JobChange {
    /// Returns the name of the change's action in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cancel => "cancel",
            Self::Forget => "forget",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Prioritise(_) => "set",
        }
    }

    /// Returns whether the change applies to a job in this state.
    pub fn suits(self, state: JobState) -> bool {
        match self {
            Self::Cancel | Self::Pause | Self::Resume | Self::Prioritise(_) => !state.is_final(),
            Self::Forget => state.is_final(),
        }
    }
}

/// The outcome of changing a selection of jobs. Every change that is counted here is durable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ChangedJobs {
    /// The number of selected jobs.
    pub selected: u64,
    /// The number of changed jobs.
    pub changed: u64,
    /// The number of jobs that were named by number and could not be changed.
    pub refused_total: u64,
    /// The jobs that could not be changed. The list is truncated to [`REFUSED_REPORTED_MAX`] entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedChange>,
}

/// A job that could not be changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RefusedChange {
    /// The job.
    pub job: JobId,
    /// The error.
    pub error: ServiceError,
}

impl ChangedJobs {
    pub fn refuse(&mut self, job: JobId, error: ServiceError) {
        self.refused_total += 1;
        if self.refused.len() < REFUSED_REPORTED_MAX {
            self.refused.push(RefusedChange { job, error });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{JobSelection, JobSelector};
    use proptest::prelude::{prop_assert_eq, proptest};

    #[test]
    fn only_valid_job_selectors_are_parsed() {
        for (text, expected) in [
            ("17", &[JobSelector::One(17)][..]),
            ("3-9", &[JobSelector::Range(3, 9)]),
            ("4-4", &[JobSelector::Range(4, 4)]),
            ("last", &[JobSelector::Last(1)]),
            ("last:5", &[JobSelector::Last(5)]),
            ("all", &[JobSelector::All]),
            ("1, 3-4,last", &[JobSelector::One(1), JobSelector::Range(3, 4), JobSelector::Last(1)]),
        ] {
            assert_eq!(&JobSelector::list(text).unwrap()[..], expected, "{text}");
        }
        for text in [
            "",
            ",",
            "1,",
            "-3",
            "3-",
            "9-3",
            "last-5",
            "last:0",
            "last:",
            "last:x",
            "ALL",
            "+1",
            "1.5",
            "18446744073709551616",
        ] {
            assert!(JobSelector::list(text).unwrap_err().to_string().contains("3-9"), "{text}");
        }
    }

    proptest! {
        #[test]
        fn parsed_selectors_round_trip(text in "[0-9a-z:,-]{0,12}") {
            if let Ok(jobs) = JobSelector::list(&text) {
                let selection = JobSelection { jobs, ..JobSelection::default() };
                let json = serde_json::to_string(&selection).unwrap();
                prop_assert_eq!(serde_json::from_str::<JobSelection>(&json).unwrap(), selection);
            }
        }
    }
}
