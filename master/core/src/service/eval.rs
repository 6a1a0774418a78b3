//! The master's service that evaluates formulas and plans workbooks without creating a job.

use super::MasterService;
use async_trait::async_trait;
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated};
use quipu_api::service::{EvalService, ServiceError};
use quipu_api::workbook::{WorkbookRequest, WorkbookTables};
use quipu_master_eval::Payer;
use quipu_spec::access::Caller;
use quipu_workbook::BookPlan;

#[async_trait]
impl EvalService for MasterService {
    async fn evaluate_with_notes(&self, caller: &Caller, mut request: EvalRequest) -> Result<Evaluated, ServiceError> {
        self.admission().complete(&request.namespace, &mut request.symbols, request.subject.formulas());
        self.eval.evaluate(self.payer(caller), request).await
    }

    async fn check(&self, caller: &Caller, mut request: CheckRequest) -> Result<CheckAnswer, ServiceError> {
        let formula = [request.formula.as_str()].into_iter();
        self.admission().complete(&request.namespace, &mut request.symbols, formula);
        self.eval.check(self.payer(caller), request).await
    }

    async fn plan_workbook(
        &self,
        caller: &Caller,
        request: WorkbookRequest,
    ) -> Result<(BookPlan, WorkbookTables), ServiceError> {
        let (admission, namespace) = (self.admission(), request.namespace.clone());
        let owner = namespace.clone();
        let plan = move || {
            request.plan_with(
                &admission.limits.formula,
                None,
                |book| book.complete(|symbols, formulas| admission.complete(&namespace, symbols, formulas)),
                |book, tables| quipu_plan::open_shared_tables(book, tables, &admission.table_access(&namespace)),
            )
        };
        self.eval.once(self.payer(caller), &owner, plan).await
    }
}

impl MasterService {
    fn payer(&self, caller: &Caller) -> Payer<'_> {
        Payer { token: caller.token, tokens: &self.tokens }
    }
}
