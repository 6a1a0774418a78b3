//! The service trait for recurring jobs.

use crate::job::JobView;
use crate::schedule::{ScheduleChange, ScheduleView};
use async_trait::async_trait;
use quipu_spec::access::Namespace;
use quipu_spec::error::ServiceError;
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::ScheduleSpec;

/// Manages recurring jobs.
#[async_trait]
pub trait ScheduleService: Send + Sync + 'static {
    async fn add_schedule(
        &self,
        spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError>;
    /// Returns the schedules of one namespace or of all, sorted by id.
    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError>;
    /// Returns one schedule.
    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError>;
    /// Replaces a schedule's spec, within its namespace. Jobs that it has submitted are unchanged.
    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError>;
    /// Submits a schedule's job now, even if earlier runs are unfinished. The cron pattern is unaffected.
    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError>;
    /// Pauses, resumes or removes a schedule; jobs that it has submitted are unaffected. Returns the schedule's new
    /// state, or its last state if it was removed.
    async fn change_schedule(&self, schedule: ScheduleId, change: ScheduleChange)
    -> Result<ScheduleView, ServiceError>;
}
