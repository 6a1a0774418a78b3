//! Endpoints that check and run workbooks. Each pass is an ordinary job, submitted as the response stream is polled.

use super::body::JsonBody;
use super::extract::IdempotencyKey;
use super::memory::{budget, grow, no_memory};
use super::{Api, ApiState, HttpState, callers};
use crate::feed;
use crate::web::endpoint::{Access, Endpoint, text};
use crate::web::events::event_stream;
use crate::web::limiter::Connection;
use crate::web::limiter::{StreamKind, StreamPermit, stopped};
use crate::web::refusal::Refusal;
use axum::extract::State;
use axum::response::Response;
use axum::{Extension, Json};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use quipu_api::driver::{PassRunner, WorkbookRun, collect_results};
use quipu_api::service::{Code, JobState, ServiceError, SubmitRequest};
use quipu_api::workbook::{WorkbookEvent, WorkbookRequest};
use quipu_calc::budget::Charge;
use quipu_calc::lookup::check_size;
use quipu_spec::access::Caller;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, TableInput};
use quipu_workbook::{BookPass, BookPlan};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::mpsc;

const TAG: &str = "Jobs";
/// The memory that a workbook cell takes in the plan and in the job of its pass, excluding its formula's text.
const CELL_BYTES: usize = 512;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let workbook = "input.paths = 'a.csv'\nset.share = 'x / total'\nreduce.total = 'sum(x)'";
    let example = json!({ "workbook": workbook, "files": { "a.csv": "x\n1.0\n3.0\n" } });
    let run = "Server-sent events, each a JSON object with one field: `plan`; `pass` with its `number` and `job`, at \
               each change; finally `done` with the job of each result, or `error`. If the client disconnects, no \
               further pass is submitted; repeating the request with the same key resumes the run.";
    vec![
        Endpoint::post("/v1/workbooks:check", Access::SUBMIT, check)
            .entry("check_workbook", TAG, "Check a workbook")
            .text("Returns all errors with their positions, the cells with their types and costs, and the passes.")
            .takes_json::<WorkbookRequest>(example.clone())
            .gives::<BookPlan>(200, "The analysis of the workbook, including any errors."),
        Endpoint::post("/v1/workbooks:run", Access::SUBMIT, follow)
            .entry("run_workbook", TAG, "Run a workbook")
            .text(run)
            .idempotent()
            .takes_json::<WorkbookRequest>(example)
            .gives_content(200, "The plan, the jobs of its passes, and its end.", [("text/event-stream", text())]),
    ]
}

async fn check(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    JsonBody(mut request, ..): JsonBody<WorkbookRequest>,
) -> Result<Json<BookPlan>, Refusal> {
    callers::assign_namespace(&caller, &mut request.namespace)?;
    Ok(Json(api.service.plan_workbook(&caller, request).await?.0))
}

async fn follow(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    Extension(connection): Extension<Connection>,
    IdempotencyKey(key): IdempotencyKey,
    JsonBody(request, ..): JsonBody<WorkbookRequest>,
) -> Result<Response, Refusal> {
    let permit = api.streams.enter(StreamKind::Results, &caller, &connection)?;
    let events = run(&api, caller, request, key, permit).await?.enumerate();
    let events = events.map(|(number, json)| Ok(feed::event(format_args!("{number}"), &json?)));
    Ok(event_stream(events, api.protocol.keep_alive_interval))
}

/// Plans a workbook and returns its events as JSON. The passes run while the stream is read.
pub(super) async fn run(
    api: &Arc<Api>,
    caller: Caller,
    mut request: WorkbookRequest,
    key: Option<String>,
    permit: StreamPermit,
) -> Result<BoxStream<'static, Result<String, ServiceError>>, Refusal> {
    callers::assign_namespace(&caller, &mut request.namespace)?;
    let namespace = request.namespace.clone();
    let (plan, tables) = api.service.plan_workbook(&caller, request).await?;
    let cell_bytes: usize = plan.cells.iter().map(|cell| CELL_BYTES + cell.formula.len()).sum();
    let spec_bytes: usize = plan.passes.iter().map(|pass| pass.spec_bytes).sum();
    let bytes = cell_bytes * (plan.passes.len() + 1) + 2 * spec_bytes;
    let memory = budget(api, Some(&caller)).charge(bytes as u64).map_err(no_memory)?;
    let listed = tables.listed.clone();
    let run = WorkbookRun::start(Arc::clone(&api.service), namespace, &plan, tables).await?;
    let (events, mut receiver) = mpsc::channel(1);
    let mut runner = ReportedPasses { api: Arc::clone(api), caller, key, listed, events, totals: AtomicUsize::new(0) };
    let work = async move {
        let _memory = memory;
        let passes = plan.passes.clone();
        runner.send(WorkbookEvent::Plan(plan)).await;
        let end = match run.run(&passes, &mut runner).await {
            Ok(jobs) => WorkbookEvent::Done(jobs.into_iter().collect()),
            Err(error) => WorkbookEvent::Error(error),
        };
        runner.send(end).await;
        None
    };
    let work = work.into_stream().filter_map(std::future::ready);
    let events = stream::select(stream::poll_fn(move |context| receiver.poll_recv(context)), work);
    let events = events.map(|event| Ok(json!(event).to_string()));
    Ok(permit.hold(events.boxed(), stopped(&api.stop), |error| error).boxed())
}

/// Rewords the error for a reused key. The key of a pass is compared by its job, which names the files that were found,
/// so an identical request can conflict too.
fn explain_conflict(error: ServiceError) -> ServiceError {
    if error.known_code() != Some(Code::IdempotencyKeyReused) {
        return error;
    }
    let message = "the run with this idempotency key cannot be resumed, because the request or the files that it reads \
                   have changed; choose a new key to run the workbook on the current files";
    ServiceError { message: message.into(), ..error }
}

/// Runs the passes of one request, and reports their jobs as events.
struct ReportedPasses {
    api: Arc<Api>,
    caller: Caller,
    key: Option<String>,
    /// The paths that workers must confirm.
    listed: Vec<String>,
    events: mpsc::Sender<WorkbookEvent>,
    /// The number of jobs that have computed totals.
    totals: AtomicUsize,
}

impl ReportedPasses {
    async fn send(&self, event: WorkbookEvent) {
        // Ignore a send error: the receiver is only dropped together with this future.
        let _ = self.events.send(event).await;
    }

    /// Runs a job of a pass to its end. `suffix` distinguishes its idempotency key from those of the request's other
    /// jobs.
    async fn follow(&self, pass: &BookPass, mut spec: JobSpec, suffix: String) -> Result<JobId, ServiceError> {
        spec.listings = self.listed.iter().map(|path| (path.clone(), Default::default())).collect();
        let service = &self.api.service;
        let idempotency_key = self.key.as_ref().map(|key| format!("{key}-{suffix}"));
        let request = SubmitRequest { spec, traceparent: None, idempotency_key, token: self.caller.token };
        let mut job = service.submit(request).await.map_err(explain_conflict)?;
        let mut views = service.watch(job.id).await?;
        while let Some(mut view) = views.next().await {
            view.warnings = std::mem::take(&mut job.warnings);
            job = view.clone();
            self.send(WorkbookEvent::Pass { number: pass.number, job: Box::new(view) }).await;
        }
        let lost = || ServiceError::new(Code::WatchLost, format!("job {} is {}; ask again", job.id, job.state));
        if job.state == JobState::Succeeded { Ok(job.id) } else { Err(job.error.clone().unwrap_or_else(lost)) }
    }

    /// Reads the output of a job. Returns it with its charge against the caller's memory budget.
    async fn read(&self, job: JobId) -> Result<(Vec<u8>, Charge), Refusal> {
        let mut memory = budget(&self.api, Some(&self.caller)).charge(0).map_err(no_memory)?;
        let bytes_max = self.api.limits.formula.lookup_bytes_max;
        let reserve = |bytes: u64| {
            grow(&mut memory, bytes)?;
            check_size(memory.bytes(), bytes_max).map_err(|error| Refusal::new(error.code(), error.to_string()))
        };
        let output = collect_results(&*self.api.service, job, reserve).await?;
        Ok((output, memory))
    }
}

impl PassRunner for ReportedPasses {
    type Output = JobId;
    /// A pass's job and the memory charge of its output. The charge is held until the workbook driver has stored the
    /// output.
    type Collected = (JobId, Charge);
    type Error = ServiceError;

    async fn totals(&self, pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>), ServiceError> {
        let number = self.totals.fetch_add(1, Ordering::Relaxed) + 1;
        let job = self.follow(pass, spec, format!("t{number}")).await?;
        let (output, _memory) = self.read(job).await.map_err(Refusal::into_error)?;
        Ok((job, output))
    }

    async fn run(&mut self, pass: &BookPass, mut spec: JobSpec) -> Result<JobId, ServiceError> {
        quipu_plan::limit_rows(&mut spec, pass.limit);
        self.follow(pass, spec, pass.number.to_string()).await
    }

    async fn collect(
        &mut self,
        pass: &BookPass,
        spec: JobSpec,
    ) -> Result<(JobId, Vec<u8>, Self::Collected), ServiceError> {
        let job = self.run(pass, spec).await?;
        let (output, memory) = self.read(job).await.map_err(Refusal::into_error)?;
        Ok((job, output, (job, memory)))
    }

    async fn deliver(
        &mut self,
        _pass: &BookPass,
        (job, _memory): Self::Collected,
        _table: TableInput,
    ) -> Result<JobId, ServiceError> {
        Ok(job)
    }
}
