//! Forwards the calls for formulas and workbooks, without a job.

use super::ServiceSpy;
use async_trait::async_trait;
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated};
use quipu_api::service::{EvalService, ServiceError};
use quipu_api::workbook::{WorkbookRequest, WorkbookTables};
use quipu_spec::access::Caller;
use quipu_workbook::BookPlan;

#[async_trait]
impl EvalService for ServiceSpy {
    async fn evaluate_with_notes(&self, caller: &Caller, request: EvalRequest) -> Result<Evaluated, ServiceError> {
        self.calls.lock().evaluations.push((caller.clone(), request.namespace.clone()));
        self.service()?.evaluate_with_notes(caller, request).await
    }

    async fn check(&self, caller: &Caller, request: CheckRequest) -> Result<CheckAnswer, ServiceError> {
        self.calls.lock().evaluations.push((caller.clone(), request.namespace.clone()));
        self.service()?.check(caller, request).await
    }

    async fn plan_workbook(
        &self,
        caller: &Caller,
        request: WorkbookRequest,
    ) -> Result<(BookPlan, WorkbookTables), ServiceError> {
        self.service()?.plan_workbook(caller, request).await
    }
}
