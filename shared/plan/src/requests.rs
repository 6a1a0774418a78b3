//! Requests whose job is either a spec or a query.

use crate::lower;
use quipu_api::service::SubmitRequest;
use quipu_spec::error::{Code, ServiceError};
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::{JobSpec, MissedRuns, Overlap, ScheduleSpec};
use quipu_spec::query::Query;
use serde::Deserialize;

/// One line of a batch submission: a [`SubmitRequest`] that may have a `query` in place of its `spec`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchJob {
    spec: Option<JobSpec>,
    query: Option<Box<Query>>,
    traceparent: Option<String>,
    idempotency_key: Option<String>,
}

impl BatchJob {
    /// Converts this line to a [`SubmitRequest`], lowering its query to a job spec if it has one.
    ///
    /// # Errors
    /// The line does not have exactly one of `spec` and `query`, or [`lower`] fails.
    pub fn lowered(self) -> Result<SubmitRequest, ServiceError> {
        let Self { spec, query, traceparent, idempotency_key } = self;
        Ok(SubmitRequest { spec: job_of("spec", spec, query)?, traceparent, idempotency_key, token: None })
    }
}

/// A [`ScheduleSpec`] that may have a `query` in place of its `job`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleRequest {
    cron: String,
    #[serde(default = "utc")]
    time_zone: String,
    #[serde(default)]
    missed: MissedRuns,
    missed_within_ms: Option<u64>,
    #[serde(default)]
    overlap: Overlap,
    #[serde(default)]
    after: Vec<ScheduleId>,
    job: Option<JobSpec>,
    query: Option<Box<Query>>,
}

fn utc() -> String {
    "UTC".into()
}

impl ScheduleRequest {
    /// Converts this request to a [`ScheduleSpec`], lowering its query to a job spec if it has one.
    ///
    /// # Errors
    /// The request does not have exactly one of `job` and `query`, or [`lower`] fails.
    pub fn lowered(self) -> Result<ScheduleSpec, ServiceError> {
        let Self { cron, time_zone, missed, missed_within_ms, overlap, after, job, query } = self;
        Ok(ScheduleSpec { cron, time_zone, missed, missed_within_ms, overlap, after, job: job_of("job", job, query)? })
    }
}

fn job_of(field: &str, spec: Option<JobSpec>, query: Option<Box<Query>>) -> Result<JobSpec, ServiceError> {
    match (spec, query) {
        (Some(spec), None) => Ok(spec),
        (None, Some(query)) => lower(&query),
        _ => Err(ServiceError::new(Code::BadField, format!("give exactly one of the fields `{field}` and `query`"))),
    }
}
