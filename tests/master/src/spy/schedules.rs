//! Forwards the calls for recurring jobs.

use super::ServiceSpy;
use async_trait::async_trait;
use quipu_api::service::{JobView, ScheduleChange, ScheduleService, ScheduleView, ServiceError};
use quipu_spec::access::Namespace;
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::ScheduleSpec;

#[async_trait]
impl ScheduleService for ServiceSpy {
    async fn add_schedule(
        &self,
        spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError> {
        self.service()?.add_schedule(spec, idempotency_key).await
    }

    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError> {
        self.service()?.schedules(namespace).await
    }

    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError> {
        self.service()?.schedule(schedule).await
    }

    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError> {
        self.service()?.edit_schedule(schedule, spec).await
    }

    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        self.service()?.run_schedule(schedule, idempotency_key).await
    }

    async fn change_schedule(
        &self,
        schedule: ScheduleId,
        change: ScheduleChange,
    ) -> Result<ScheduleView, ServiceError> {
        self.service()?.change_schedule(schedule, change).await
    }
}
