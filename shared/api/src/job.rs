//! Jobs as clients submit, select and see them.

use crate::stages::StagedProgress;
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::error::{Code, ServiceError};
use quipu_spec::ids::{JobId, ScheduleId, TokenId};
use quipu_spec::job::{Dependency, JobSpec, ResultEstimates, ResultFormat};
use quipu_spec::scheduling::ShardCounts;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Selects and orders jobs. The default is all of them, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobQuery {
    /// The pagination cursor: only jobs that follow this one in the listing order.
    pub after: Option<JobId>,
    /// The maximum number of jobs to return.
    pub limit: usize,
    /// Whether to list the newest jobs first instead of the oldest.
    pub newest_first: bool,
    /// Only jobs in one of these states; empty for all.
    pub states: Vec<JobState>,
    pub labels: BTreeMap<String, String>,
    pub name: Option<String>,
    pub namespace: Option<Namespace>,
    /// Only jobs that this schedule has submitted.
    pub schedule: Option<ScheduleId>,
    /// Only jobs that depend on this one, directly or transitively. A retried job is represented by its latest retry.
    pub dependents_of: Option<JobId>,
}

impl JobQuery {
    /// Returns whether a job matches the query, ignoring its namespace and its position.
    pub fn fits(&self, job: &JobView) -> bool {
        (self.states.is_empty() || self.states.contains(&job.state))
            && self.name.as_ref().is_none_or(|name| job.name.as_ref() == Some(name))
            && (self.schedule.is_none() || job.schedule == self.schedule)
            && self.labels.iter().all(|(key, value)| job.labels.get(key) == Some(value))
    }
}

/// A job to be accepted.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitRequest {
    /// The job.
    pub spec: JobSpec,
    /// W3C trace context of the caller.
    #[serde(default)]
    pub traceparent: Option<String>,
    /// Chosen by the client and reused for retries; the same key with a different spec is rejected.
    #[serde(default)]
    pub idempotency_key: Option<String>,
    /// The token that submitted the job. Set by the server, never by a request.
    #[serde(skip)]
    pub token: Option<TokenId>,
}

/// State of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// Waiting for its start time.
    Scheduled,
    /// Waiting for other jobs.
    Waiting,
    /// Waiting in the queue: no shard is leased yet.
    Queued,
    /// At least one shard was leased.
    Running,
    /// Every row is done, and any failed rows are allowed by `on_error`.
    Succeeded,
    /// Ended with an error. An `eval` whose formulas failed still has its result.
    Failed,
    /// Ended on request.
    Cancelled,
}

quipu_spec::named!(JobState {
    Scheduled = "scheduled",
    Waiting = "waiting",
    Queued = "queued",
    Running = "running",
    Succeeded = "succeeded",
    Failed = "failed",
    Cancelled = "cancelled",
});

impl JobState {
    /// Returns whether the state never changes again.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled)
    }

    /// Returns whether the transition to `next` is allowed. A job that is retried after a failure returns to
    /// [`Self::Scheduled`], and one whose master restarted returns to [`Self::Queued`]. A final state never changes.
    pub fn may_become(self, next: Self) -> bool {
        use JobState::{Cancelled, Failed, Queued, Running, Scheduled, Succeeded, Waiting};
        match self {
            Scheduled => matches!(next, Waiting | Queued | Failed | Cancelled),
            Waiting => matches!(next, Queued | Failed | Cancelled),
            Queued => matches!(next, Waiting | Running | Scheduled | Succeeded | Failed | Cancelled),
            Running => matches!(next, Queued | Scheduled | Succeeded | Failed | Cancelled),
            Succeeded | Failed | Cancelled => false,
        }
    }
}

/// A job as clients see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobView {
    /// The job's id.
    pub id: JobId,
    /// `eval`, `map`, `sweep` or `sample`.
    pub kind: String,
    /// The name that the job was submitted with.
    pub name: Option<String>,
    /// The job's namespace.
    #[serde(default)]
    pub namespace: Namespace,
    /// The format of the job's results.
    pub format: ResultFormat,
    /// The job's state.
    pub state: JobState,
    /// Unix time at which the job was accepted.
    pub submitted_at_ms: u64,
    /// Time from the job's acceptance to its end, or to now.
    pub elapsed_ms: u64,
    /// The total number of rows, once known.
    pub rows_total: Option<u64>,
    /// The expected total, while an embedded job is still reading its text table.
    #[serde(skip)]
    pub rows_estimate: Option<u64>,
    /// Rows done.
    pub rows_done: u64,
    /// Rows that failed.
    pub rows_failed: u64,
    /// The errors of the first failed rows.
    pub row_errors: Vec<RowError>,
    /// The job's shards, counted by state.
    pub shards: ShardCounts,
    /// Why the job failed or was cancelled.
    pub error: Option<ServiceError>,
    /// The W3C trace context that the job runs under.
    pub traceparent: Option<String>,
    /// The job's key-value labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Jobs of a higher priority are served first.
    #[serde(default)]
    pub priority: i8,
    /// Whether the job, its namespace or the queue is paused, so that no more shards are leased.
    #[serde(default)]
    pub paused: bool,
    /// The jobs that this one waits for, or has waited for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
    /// Unix time before which the job does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<u64>,
    /// Unix time at which the job finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// The number of retries after infrastructure failures.
    #[serde(default)]
    pub retries: u32,
    /// The job whose spec this one repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<JobId>,
    /// The schedule that submitted the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleId>,
    /// The token that submitted the job; absent for the cluster token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<TokenId>,
    /// Warnings that the result may not be what was intended. Only the response to the submission has them; afterwards
    /// they are in the job's detail.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The results that are estimates, once the job has succeeded.
    #[serde(default, skip_serializing_if = "ResultEstimates::is_empty")]
    pub estimates: ResultEstimates,
    /// The progress over all stages, if the job has totals, window functions or a merge, and has not succeeded.
    /// `rows_done` counts only the stage `rows`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<StagedProgress>,
}

impl JobView {
    /// Returns the finished part of the job and the whole, in one unit; `None` while its size is unknown.
    pub fn completion(&self) -> Option<(u64, u64)> {
        match &self.progress {
            Some(progress) => Some((progress.permille.into(), 1000)),
            None => self.rows_total.or(self.rows_estimate).map(|total| (self.rows_done, total.max(self.rows_done))),
        }
    }

    /// Returns whether the job has finished with results: it succeeded, or it is an `eval` in which some formulas
    /// failed.
    pub fn has_results(&self) -> bool {
        let formulas_failed = |error: &ServiceError| error.known_code() == Some(Code::FormulasFailed);
        self.state == JobState::Succeeded
            || self.state == JobState::Failed && self.error.as_ref().is_some_and(formulas_failed)
    }

    /// Creates the view of a newly queued job from its spec and its submission time.
    pub fn queued(id: JobId, spec: &JobSpec, submitted_at_ms: u64) -> Self {
        Self {
            id,
            kind: spec.kind.name().into(),
            name: spec.name.clone(),
            namespace: spec.queue.namespace.clone(),
            format: spec.result_format(),
            state: JobState::Queued,
            submitted_at_ms,
            elapsed_ms: 0,
            rows_total: None,
            rows_estimate: None,
            rows_done: 0,
            rows_failed: 0,
            row_errors: Vec::new(),
            shards: ShardCounts::default(),
            error: None,
            traceparent: None,
            labels: spec.queue.labels.clone(),
            priority: spec.queue.priority,
            paused: false,
            after: spec.queue.after.clone(),
            not_before_ms: spec.queue.not_before_ms,
            ended_at_ms: None,
            retries: 0,
            retry_of: None,
            schedule: None,
            owner: None,
            warnings: Vec::new(),
            estimates: ResultEstimates::default(),
            progress: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::JobState;

    #[test]
    fn only_final_job_states_have_no_transitions() {
        for state in JobState::ALL {
            let next: Vec<JobState> = JobState::ALL.into_iter().filter(|next| state.may_become(*next)).collect();
            assert_eq!(next.is_empty(), state.is_final(), "{state:?} may become {next:?}");
            assert!(!state.may_become(state), "{state:?} has a transition to itself");
            assert!(state.is_final() || [JobState::Failed, JobState::Cancelled].iter().all(|end| next.contains(end)));
            assert_eq!(serde_json::to_string(&state).expect("JSON"), format!("{:?}", state.name()));
        }
    }
}
