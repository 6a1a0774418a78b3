//! Endpoints that check and run workbooks. The passes are ordinary jobs; the request's stream is what submits the next one.

use super::body::JsonBody;
use super::extract::IdempotencyKey;
use super::memory::{budget, grow, no_memory};
use super::{Api, ApiState, HttpState, callers};
use crate::feed;
use crate::web::endpoint::{Access, Endpoint, text};
use crate::web::events::event_stream;
use crate::web::places::Connection;
use crate::web::places::{StreamKind, StreamPlace, stopped};
use crate::web::refusal::Refusal;
use axum::extract::State;
use axum::response::Response;
use axum::{Extension, Json};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use quipu_api::driver::WorkbookRun;
use quipu_api::service::{Code, JobState, ServiceError, SubmitRequest};
use quipu_api::workbook::{WorkbookEvent, WorkbookRequest};
use quipu_calc::lookup::check_size;
use quipu_calc::workbook::{BookPass, BookPlan};
use quipu_spec::access::Caller;
use quipu_spec::ids::JobId;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;

const TAG: &str = "Jobs";
/// Memory of a cell in a plan and in the job of a pass, beside its texts.
const CELL_BYTES: usize = 512;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let workbook = "input.paths = 'a.csv'\nset.share = 'x / total'\nreduce.total = 'sum(x)'";
    let example = json!({ "workbook": workbook, "files": { "a.csv": "x\n1.0\n3.0\n" } });
    let run = "Server-sent events, each a JSON object with one member: `plan`; `pass` with its `number` and its `job`, at each \
               change; at last `done` with the job of each result, or `error`. When the client leaves, no further pass is \
               submitted; the same request with the same key goes on where it was.";
    vec![
        Endpoint::post("/v1/workbooks:check", Access::SUBMIT, check)
            .entry("check_workbook", TAG, "Check a workbook")
            .text("All of its errors with their places, its cells with types and costs, and its passes.")
            .takes_json::<WorkbookRequest>(example.clone())
            .gives::<BookPlan>(200, "What is known of the workbook, which may be that it is refused."),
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
    callers::place(&caller, &mut request.namespace)?;
    Ok(Json(api.service.plan_workbook(&caller, request).await?.0))
}

async fn follow(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    Extension(connection): Extension<Connection>,
    IdempotencyKey(key): IdempotencyKey,
    JsonBody(request, ..): JsonBody<WorkbookRequest>,
) -> Result<Response, Refusal> {
    let place = api.streams.enter(StreamKind::Results, &caller, &connection)?;
    let events = run(&api, caller, request, key, place).await?.enumerate();
    let events = events.map(|(number, json)| Ok(feed::event(format_args!("{number}"), &json?)));
    Ok(event_stream(events, api.protocol.keep_alive_interval))
}

/// Plans a workbook; its passes run while the stream is read. Events are JSON.
pub(super) async fn run(
    api: &Arc<Api>,
    caller: Caller,
    mut request: WorkbookRequest,
    key: Option<String>,
    place: StreamPlace,
) -> Result<BoxStream<'static, Result<String, ServiceError>>, Refusal> {
    callers::place(&caller, &mut request.namespace)?;
    let namespace = request.namespace.clone();
    let (plan, tables) = api.service.plan_workbook(&caller, request).await?;
    let cell_bytes: usize = plan.cells.iter().map(|cell| CELL_BYTES + cell.formula.len()).sum();
    let spec_bytes: usize = plan.passes.iter().map(|pass| pass.spec_bytes).sum();
    let bytes = cell_bytes * (plan.passes.len() + 1) + 2 * spec_bytes;
    let memory = budget(api, Some(&caller)).charge(bytes as u64).map_err(no_memory)?;
    let run = WorkbookRun::start(Arc::clone(&api.service), namespace, &plan, tables).await?;
    let (events, mut told) = mpsc::channel(1);
    let mut passes = PassRunner { api: Arc::clone(api), caller, key, run, events };
    let work = async move {
        let _memory = memory;
        let end = passes.run_all(plan).await.map_or_else(WorkbookEvent::Error, WorkbookEvent::Done);
        passes.tell(end).await;
        None
    };
    let work = work.into_stream().filter_map(std::future::ready);
    let events = stream::select(stream::poll_fn(move |context| told.poll_recv(context)), work);
    let events = events.map(|event| Ok(json!(event).to_string()));
    Ok(place.hold(events.boxed(), stopped(&api.stop), |error| error).boxed())
}

struct PassRunner {
    api: Arc<Api>,
    caller: Caller,
    key: Option<String>,
    run: WorkbookRun,
    events: mpsc::Sender<WorkbookEvent>,
}

impl PassRunner {
    async fn tell(&self, event: WorkbookEvent) {
        // The receiver is dropped together with this future.
        let _ = self.events.send(event).await;
    }

    async fn run_all(&mut self, plan: BookPlan) -> Result<BTreeMap<String, JobId>, ServiceError> {
        let (passes, mut results) = (plan.passes.clone(), BTreeMap::new());
        self.tell(WorkbookEvent::Plan(plan)).await;
        for pass in passes {
            let job = self.run_one(&pass).await?;
            if pass.is_read {
                self.keep(&pass, job).await.map_err(Refusal::into_error)?;
            }
            results.extend(pass.is_wanted.then_some((pass.result, job)));
        }
        Ok(results)
    }

    async fn run_one(&self, pass: &BookPass) -> Result<JobId, ServiceError> {
        let (service, spec, token) = (&self.api.service, self.run.job(pass), self.caller.token);
        let idempotency_key = self.key.as_ref().map(|key| format!("{key}-{}", pass.number));
        let mut job = service.submit(SubmitRequest { spec, traceparent: None, idempotency_key, token }).await?;
        let mut views = service.watch(job.id).await?;
        while let Some(view) = views.next().await {
            job = view.clone();
            self.tell(WorkbookEvent::Pass { number: pass.number, job: Box::new(view) }).await;
        }
        let lost = || ServiceError::new(Code::WatchLost, format!("job {} is {}; ask again", job.id, job.state));
        if job.state == JobState::Succeeded { Ok(job.id) } else { Err(job.error.clone().unwrap_or_else(lost)) }
    }

    async fn keep(&mut self, pass: &BookPass, job: JobId) -> Result<(), Refusal> {
        let mut memory = budget(&self.api, Some(&self.caller)).charge(0).map_err(no_memory)?;
        let (mut pieces, mut output) = (self.api.service.results(job).await?, Vec::new());
        while let Some(piece) = pieces.try_next().await? {
            grow(&mut memory, piece.len() as u64)?;
            check_size(memory.bytes(), self.api.limits.formula.lookup_bytes_max)
                .map_err(|error| Refusal::new(error.code(), error.to_string()))?;
            output.extend_from_slice(&piece);
        }
        self.run.keep(pass, output).await?;
        Ok(())
    }
}
