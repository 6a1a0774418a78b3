//! A wrapper that passes every call to a real service, records some of them, and injects faults on request.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use quipu_api::detail::{AttemptList, ClusterView, JobDetail, JobTally, NodeAttempt, ShardMap};
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated};
use quipu_api::library::{FunctionView, NewFunctions};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection};
use quipu_api::service::{
    Code, JobQuery, JobService, JobView, MasterChange, MasterView, NamespaceStorage, NodeView, ScheduleChange,
    ScheduleView, ServiceError, SubmitRequest, Upload,
};
use quipu_api::workbook::{WorkbookRequest, WorkbookTables};
use quipu_calc::workbook::BookPlan;
use quipu_spec::access::{
    Caller, IssuedJoinToken, IssuedToken, JoinTokenView, Namespace, NewJoinToken, NewToken, TokenView,
};
use quipu_spec::ids::{JobId, NodeId, ScheduleId, TokenId};
use quipu_spec::job::{FunctionSet, ScheduleSpec};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// A stream of a job's results.
pub type ResultChunks = BoxStream<'static, Result<Bytes, ServiceError>>;

/// The calls that a [`ServiceSpy`] has received, including refused ones.
#[derive(Clone, Default)]
pub struct RecordedCalls {
    /// Jobs submitted alone or in a batch.
    pub submissions: Vec<SubmitRequest>,
    /// The number of jobs in each batch.
    pub batches: Vec<usize>,
    /// The caller and namespace of each synchronous evaluation or check.
    pub evaluations: Vec<(Caller, Namespace)>,
    pub cluster_reads: usize,
    pub result_reads: usize,
}

#[derive(Default)]
struct InjectedFaults {
    error: Option<ServiceError>,
    job_error: Option<ServiceError>,
    unready: Option<ServiceError>,
    busy: usize,
    panics: bool,
    alterations: VecDeque<Box<dyn FnOnce(ResultChunks) -> ResultChunks + Send>>,
}

/// A real service, observed. Without injected faults it behaves exactly like that service.
pub struct ServiceSpy {
    real: Arc<dyn JobService>,
    calls: Mutex<RecordedCalls>,
    faults: Mutex<InjectedFaults>,
    holds_submissions: watch::Sender<bool>,
    /// Each open watch holds a clone.
    open_watches: Arc<()>,
}

impl ServiceSpy {
    pub fn new(real: Arc<dyn JobService>) -> Arc<Self> {
        Arc::new(Self {
            real,
            calls: Mutex::default(),
            faults: Mutex::default(),
            holds_submissions: watch::Sender::new(false),
            open_watches: Arc::default(),
        })
    }

    /// Returns a copy of the calls so far.
    pub fn calls(&self) -> RecordedCalls {
        self.record().clone()
    }

    /// Returns the number of streams from `watch` that have not been dropped.
    pub fn open_watches(&self) -> usize {
        Arc::strong_count(&self.open_watches) - 1
    }

    /// Sets or clears the error that every asynchronous method returns.
    pub fn set_error(&self, error: Option<ServiceError>) {
        self.faults().error = error;
    }

    /// Sets or clears the error that `job` returns.
    pub fn set_job_error(&self, error: Option<ServiceError>) {
        self.faults().job_error = error;
    }

    /// Sets or clears the error that `ready` returns.
    pub fn set_unready(&self, error: Option<ServiceError>) {
        self.faults().unready = error;
    }

    /// Refuses the next `count` submitted jobs or calls of `job` as busy, with a retry delay of 0 s.
    pub fn set_busy(&self, count: usize) {
        self.faults().busy = count;
    }

    /// Returns how many refusals from [`Self::set_busy`] are left.
    pub fn busy_left(&self) -> usize {
        self.faults().busy
    }

    /// Makes the next call of `submit` panic.
    pub fn panic_once(&self) {
        self.faults().panics = true;
    }

    /// Makes calls of `submit` wait after they are recorded, or releases them.
    pub fn hold_submissions(&self, holds: bool) {
        self.holds_submissions.send_replace(holds);
    }

    /// Passes one result stream through `alter`. Alterations apply in order, one to each stream that is opened.
    pub fn alter_results(&self, alter: impl FnOnce(ResultChunks) -> ResultChunks + Send + 'static) {
        self.faults().alterations.push_back(Box::new(alter));
    }

    /// Breaks one result stream with an I/O error after `bytes` bytes of its first chunk.
    pub fn break_results_after(&self, bytes: usize) {
        self.alter_results(move |chunks| {
            let first = chunks.take(usize::from(bytes > 0)).map(move |chunk| chunk.map(|chunk| chunk.slice(..bytes)));
            let error = stream::once(async {
                // A server answers an immediate error with a problem document, not with a broken stream.
                tokio::task::yield_now().await;
                Err(ServiceError::new(Code::SpoolRead, "the results cannot be read"))
            });
            first.chain(error).boxed()
        });
    }

    fn record(&self) -> MutexGuard<'_, RecordedCalls> {
        self.calls.lock().unwrap()
    }

    fn faults(&self) -> MutexGuard<'_, InjectedFaults> {
        self.faults.lock().unwrap()
    }

    /// Returns the real service, or the injected error.
    fn service(&self) -> Result<&dyn JobService, ServiceError> {
        self.faults().error.clone().map_or(Ok(&*self.real), Err)
    }

    fn take_busy(&self) -> Result<(), ServiceError> {
        let mut faults = self.faults();
        if faults.busy == 0 {
            return Ok(());
        }
        faults.busy -= 1;
        Err(ServiceError::new(Code::TooManyJobs, "the queue is full").retry_after(0))
    }
}

#[async_trait]
impl JobService for ServiceSpy {
    fn ready(&self) -> Result<(), ServiceError> {
        self.faults().unready.clone().map_or_else(|| self.real.ready(), Err)
    }

    fn warnings(&self) -> Vec<String> {
        self.real.warnings()
    }

    async fn evaluate_with_notes(&self, caller: &Caller, request: EvalRequest) -> Result<Evaluated, ServiceError> {
        self.record().evaluations.push((caller.clone(), request.namespace.clone()));
        self.service()?.evaluate_with_notes(caller, request).await
    }

    async fn check(&self, caller: &Caller, request: CheckRequest) -> Result<CheckAnswer, ServiceError> {
        self.record().evaluations.push((caller.clone(), request.namespace.clone()));
        self.service()?.check(caller, request).await
    }

    async fn plan_workbook(
        &self,
        caller: &Caller,
        request: WorkbookRequest,
    ) -> Result<(BookPlan, WorkbookTables), ServiceError> {
        self.service()?.plan_workbook(caller, request).await
    }

    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError> {
        self.record().submissions.push(request.clone());
        let panics = std::mem::take(&mut self.faults().panics);
        assert!(!panics, "told to panic");
        self.take_busy()?;
        self.holds_submissions.subscribe().wait_for(|holds| !holds).await.expect("the spy has the sender");
        self.service()?.submit(request).await
    }

    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError> {
        self.record().batches.push(requests.len());
        self.record().submissions.extend_from_slice(&requests);
        let service = self.service()?;
        let mut answers: Vec<_> = requests.iter().map_while(|_| self.take_busy().err()).map(Err).collect();
        let rest = requests[answers.len()..].to_vec();
        answers.extend(service.submit_batch(rest).await?);
        Ok(answers)
    }

    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError> {
        self.service()?.retry(job, idempotency_key).await
    }

    async fn verify(
        &self,
        job: JobId,
        permille: Option<u32>,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        self.service()?.verify(job, permille, idempotency_key).await
    }

    async fn forget(&self, job: JobId) -> Result<(), ServiceError> {
        self.service()?.forget(job).await
    }

    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        self.service()?.explain(job).await
    }

    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError> {
        self.service()?.job_detail(job).await
    }

    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError> {
        self.service()?.job_shards(job).await
    }

    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError> {
        self.service()?.job_attempts(job).await
    }

    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError> {
        self.service()?.node_attempts(node).await
    }

    async fn cancel(&self, job: JobId) -> Result<(), ServiceError> {
        self.service()?.cancel(job).await
    }

    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError> {
        self.service()?.change_jobs(selection, change).await
    }

    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError> {
        self.service()?.pause_queue(namespace, paused).await
    }

    async fn job(&self, job: JobId) -> Result<JobView, ServiceError> {
        self.take_busy()?;
        if let Some(error) = self.faults().job_error.clone() {
            return Err(error);
        }
        self.service()?.job(job).await
    }

    async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError> {
        self.service()?.jobs(query).await
    }

    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError> {
        self.service()?.count_jobs(namespace).await
    }

    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError> {
        let views = self.service()?.watch(job).await?;
        let open = Arc::clone(&self.open_watches);
        Ok(views
            .inspect(move |_| {
                let _open = &open;
            })
            .boxed())
    }

    async fn results(&self, job: JobId) -> Result<ResultChunks, ServiceError> {
        self.results_from(job, 0).await
    }

    async fn results_from(&self, job: JobId, offset: u64) -> Result<ResultChunks, ServiceError> {
        let chunks = self.service()?.results_from(job, offset).await?;
        let alteration = self.faults().alterations.pop_front();
        self.record().result_reads += 1;
        Ok(match alteration {
            Some(alter) => alter(chunks),
            None => chunks,
        })
    }

    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.service()?.upload_announced(namespace, digest, bytes).await
    }

    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError> {
        self.service()?.nodes().await
    }

    async fn cluster(&self) -> Result<ClusterView, ServiceError> {
        self.record().cluster_reads += 1;
        self.service()?.cluster().await
    }

    async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.service()?.drain(node).await
    }

    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.service()?.forget_node(node).await
    }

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

    async fn add_functions(&self, caller: &Caller, functions: NewFunctions) -> Result<Vec<FunctionView>, ServiceError> {
        self.service()?.add_functions(caller, functions).await
    }

    async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        self.service()?.functions(namespace).await
    }

    async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        self.service()?.storage(namespace).await
    }

    async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError> {
        self.service()?.remove_function(namespace, name).await
    }

    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError> {
        self.service()?.add_token(token).await
    }

    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError> {
        self.service()?.tokens().await
    }

    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError> {
        self.service()?.revoke_token(token).await
    }

    async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        self.service()?.add_join_token(token).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        self.service()?.join_tokens().await
    }

    fn function_set(&self, namespace: &Namespace) -> FunctionSet {
        self.real.function_set(namespace)
    }

    async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        self.service()?.scale(bounds).await
    }

    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        self.service()?.masters().await
    }

    async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
        self.service()?.masters_at_hand().await
    }

    async fn backup(&self) -> Result<ResultChunks, ServiceError> {
        self.service()?.backup().await
    }

    async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError> {
        self.service()?.change_master(master, change).await
    }

    async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.service()?.revoke_node(node).await
    }
}
