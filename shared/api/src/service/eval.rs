//! The service trait for synchronous evaluation of formulas and workbooks.

use crate::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated, Outcome};
use crate::workbook::{WorkbookRequest, WorkbookTables};
use async_trait::async_trait;
use quipu_spec::access::Caller;
use quipu_spec::error::ServiceError;
use quipu_workbook::BookPlan;

/// Evaluates and checks formulas and workbooks synchronously.
#[async_trait]
pub trait EvalService: Send + Sync + 'static {
    /// Evaluates formulas synchronously, without a job or anything durable. Returns one outcome per formula, in order,
    /// including those that fail. A request over a limit fails with
    /// [`ErrorKind::TooLarge`](super::ErrorKind::TooLarge), [`ErrorKind::Busy`](super::ErrorKind::Busy) or
    /// [`ErrorKind::Deadline`](super::ErrorKind::Deadline), and can be submitted as a job.
    ///
    /// The work is charged to `caller`. A remote client ignores `caller`, because its token identifies it.
    async fn evaluate_with_notes(&self, caller: &Caller, request: EvalRequest) -> Result<Evaluated, ServiceError>;
    /// Evaluates like [`Self::evaluate_with_notes`], but drops the warnings.
    async fn evaluate(&self, caller: &Caller, request: EvalRequest) -> Result<Vec<Outcome>, ServiceError> {
        Ok(self.evaluate_with_notes(caller, request).await?.outcomes)
    }
    /// Analyses a formula without evaluating it. The rules and the charging are those of [`Self::evaluate`].
    async fn check(&self, caller: &Caller, request: CheckRequest) -> Result<CheckAnswer, ServiceError>;
    /// Checks a workbook and plans its passes. A master applies its own limits and the namespace's functions, and
    /// charges the work as in [`Self::evaluate`].
    async fn plan_workbook(
        &self,
        _caller: &Caller,
        request: WorkbookRequest,
    ) -> Result<(BookPlan, WorkbookTables), ServiceError> {
        Ok(request.plan(&Default::default(), |_| {}))
    }
}
