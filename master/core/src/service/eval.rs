//! The master's service that evaluates formulas and plans workbooks without creating a job.

use super::MasterService;
use async_trait::async_trait;
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated};
use quipu_api::service::{Code, EvalService, ServiceError};
use quipu_api::workbook::{WorkbookRequest, WorkbookTables};
use quipu_master_access::storage_calls::StorageName;
use quipu_master_eval::Payer;
use quipu_net::tasks;
use quipu_node::objects::is_url;
use quipu_spec::access::{Caller, Namespace};
use quipu_workbook::{BookPlan, Workbook};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long a workbook's tables are awaited beyond `limits.eval_deadline_ms`: as long as the request itself is.
const OPENING_GRACE: Duration = Duration::from_millis(500);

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
        let storage = Arc::new(OnceLock::new());
        let (service, named) = (self.clone(), Arc::clone(&storage));
        let plan = move || {
            let mut opened = Ok(());
            let planned = request.plan_with(
                &admission.limits.formula,
                None,
                |book| book.complete(|symbols, formulas| admission.complete(&namespace, symbols, formulas)),
                |book, tables| match service.storage_of_workbook(&namespace, book) {
                    Some(storage) => {
                        opened = service.open_tables(&namespace, named.get_or_init(|| storage), book, tables);
                    }
                    None => quipu_plan::open_shared_tables(book, tables, &admission.table_access(&namespace)),
                },
            );
            opened.map(|()| planned)
        };
        self.eval.once(self.payer(caller), &owner, plan).await.map_err(|error| match storage.get() {
            Some(storage) if error.known_code() == Some(Code::DeadlinePassed) => too_slow(storage),
            _ => error,
        })?
    }
}

fn too_slow(storage: &str) -> ServiceError {
    let message = format!(
        "opening the tables in {storage:.300} and planning the workbook exceed the request deadline \
         (limits.eval_deadline_ms); check the master's mounts and object stores"
    );
    ServiceError::new(Code::DeadlinePassed, message)
}

impl MasterService {
    fn storage_of_workbook(&self, namespace: &Namespace, book: &Workbook) -> Option<StorageName> {
        let tables = book.tables();
        let paths = tables.iter().flat_map(|(_, table)| &table.paths);
        let shared = paths.filter(|path| path.starts_with('/') || is_url(path));
        self.opener.storage_of_paths(namespace, shared.map(String::as_str))
    }

    /// Opens a workbook's shared tables, and blocks for a limited time. Another thread accesses the storage, so that a
    /// hung mount does not keep the namespace's permit to plan workbooks.
    fn open_tables(
        &self,
        namespace: &Namespace,
        storage: &StorageName,
        book: &mut Workbook,
        tables: &mut WorkbookTables,
    ) -> Result<(), ServiceError> {
        let Some(call) = self.jobs.storage_calls.begin_workbook(namespace, Arc::clone(storage)) else {
            let message = format!(
                "the workbook's tables are in {storage:.300}, and the master is still opening those of earlier \
                 workbooks; check the master's mounts and object stores"
            );
            return Err(ServiceError::new(Code::EvalBusy, message).retry_after(1));
        };
        let access = self.admission().table_access(namespace);
        let (mut own_book, mut own_tables) = (std::mem::take(book), std::mem::take(tables));
        let (sender, opened) = mpsc::channel();
        tasks::spawn_blocking(move || {
            quipu_plan::open_shared_tables(&mut own_book, &mut own_tables, &access);
            // End the call first, or the namespace's next workbook could be refused.
            drop(call);
            // The request may have timed out.
            let _ = sender.send((own_book, own_tables));
        });
        let timeout = Duration::from_millis(self.eval.config().limits.eval_deadline_ms) + OPENING_GRACE;
        (*book, *tables) = opened.recv_timeout(timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => too_slow(storage),
            RecvTimeoutError::Disconnected => {
                ServiceError::new(Code::Panic, "the request hit an internal error; see the master's log")
            }
        })?;
        Ok(())
    }

    fn payer(&self, caller: &Caller) -> Payer<'_> {
        Payer { token: caller.token, tokens: &self.tokens }
    }
}
