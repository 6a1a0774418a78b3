//! The client's methods that manage schedules.

use crate::client::requests::{chosen, json};
use crate::client::{Busy, HttpClient};
use async_trait::async_trait;
use quipu_api::api::{IDEMPOTENCY_KEY_HEADER, SCHEDULES_PATH, ScheduleList};
use quipu_api::service::{JobView, ScheduleChange, ScheduleService, ScheduleView, ServiceError};
use quipu_spec::access::Namespace;
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::ScheduleSpec;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;

#[async_trait]
impl ScheduleService for HttpClient {
    async fn add_schedule(
        &self,
        mut spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError> {
        self.apply_namespace(&mut spec.job.queue.namespace);
        let key = chosen(idempotency_key)?;
        let body = json("schedule", &spec)?;
        let make = || {
            let request = self.request(Method::POST, SCHEDULES_PATH).header(IDEMPOTENCY_KEY_HEADER, &key);
            request.header(CONTENT_TYPE, "application/json").body(body.clone())
        };
        self.ask(make, Busy::Fail).await
    }

    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError> {
        let mut schedules = self.get::<ScheduleList>(SCHEDULES_PATH).await?.schedules;
        schedules.retain(|view| namespace.is_none_or(|wanted| view.spec.job.queue.namespace == *wanted));
        Ok(schedules)
    }

    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError> {
        self.get(&format!("{SCHEDULES_PATH}/{schedule}")).await
    }

    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError> {
        let (path, body) = (format!("{SCHEDULES_PATH}/{schedule}"), json("schedule", &spec)?);
        let make = || self.request(Method::PUT, &path).header(CONTENT_TYPE, "application/json").body(body.clone());
        self.ask(make, Busy::Fail).await
    }

    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let (path, key) = (format!("{SCHEDULES_PATH}/{schedule}:run"), chosen(idempotency_key)?);
        self.ask(|| self.request(Method::POST, &path).header(IDEMPOTENCY_KEY_HEADER, &key), Busy::Fail).await
    }

    async fn change_schedule(
        &self,
        schedule: ScheduleId,
        change: ScheduleChange,
    ) -> Result<ScheduleView, ServiceError> {
        let (method, action) = match change {
            ScheduleChange::Pause => (Method::POST, ":pause"),
            ScheduleChange::Resume => (Method::POST, ":resume"),
            ScheduleChange::Remove => (Method::DELETE, ""),
        };
        let path = format!("{SCHEDULES_PATH}/{schedule}{action}");
        self.ask(|| self.request(method.clone(), &path), Busy::Wait).await
    }
}
