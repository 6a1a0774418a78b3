//! Endpoints for recurring jobs: add, list, show, pause, resume, remove.

use super::body::{JsonBody, apart};
use super::extract::{IdempotencyKey, PathId, number};
use super::jobs::{accepted, location};
use super::{Api, ApiState, HttpState, callers, tags};
use crate::web::endpoint::{Access, Endpoint};
use crate::web::refusal::{Refusal, not_allowed};
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use quipu_api::api::{SCHEDULES_PATH, ScheduleList};
use quipu_api::service::{Code, JobView, ScheduleChange, ScheduleView};
use quipu_master_core::service::unknown_schedule;
use quipu_plan::ScheduleRequest;
use quipu_spec::access::Caller;
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::ScheduleSpec;
use serde_json::json;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let (tag, path, id) = (tags::SCHEDULES, "/v1/schedules/{schedule}", "The schedule's id.");
    let example = json!({ "cron": "0 6 * * 1", "job": { "kind": { "eval": { "formulas": ["1 + 1"] } } } });
    vec![
        Endpoint::get(SCHEDULES_PATH, Access::READ, list)
            .entry("list_schedules", tag, "List schedules")
            .stale()
            .gives::<ScheduleList>(200, "Every schedule, by id."),
        Endpoint::post(SCHEDULES_PATH, Access::SUBMIT, add)
            .entry("add_schedule", tag, "Add a schedule")
            .text("In place of `job`, the body may have a `query`, as for `POST /v1/queries`. Each run resolves its tables.")
            .idempotent()
            .takes_json::<ScheduleSpec>(example.clone())
            .makes::<ScheduleView>(201, "The schedule, with its next run.")
            .refuses(&[404]),
        Endpoint::get(path, Access::READ, show)
            .entry("show_schedule", tag, "Show a schedule")
            .number("schedule", id)
            .stale()
            .gives::<ScheduleView>(200, "The schedule.")
            .refuses(&[404]),
        Endpoint::delete(path, Access::SUBMIT, remove)
            .entry("remove_schedule", tag, "Remove a schedule")
            .text("Jobs that it has submitted are kept.")
            .number("schedule", id)
            .gives::<ScheduleView>(200, "The removed schedule.")
            .refuses(&[404]),
        Endpoint::put(path, Access::SUBMIT, edit)
            .entry("edit_schedule", tag, "Replace a schedule")
            .text("Changing the pattern restarts the sequence of runs. Jobs already submitted are unchanged.")
            .number("schedule", id)
            .takes_json::<ScheduleSpec>(example)
            .gives::<ScheduleView>(200, "The updated schedule.")
            .refuses(&[404]),
        Endpoint::post("/v1/schedules/{schedule}:run", Access::SUBMIT, run)
            .entry("run_schedule", tag, "Submit the job of a schedule now")
            .text("The job runs regardless of the overlap policy, and later runs are unaffected.")
            .number("schedule", id)
            .idempotent()
            .makes::<JobView>(202, "The job.")
            .refuses(&[404, 413, 422]),
        Endpoint::post("/v1/schedules/{schedule}:pause", Access::SUBMIT, pause)
            .entry("pause_schedule", tag, "Pause a schedule")
            .number("schedule", id)
            .gives::<ScheduleView>(200, "The updated schedule.")
            .refuses(&[404]),
        Endpoint::post("/v1/schedules/{schedule}:resume", Access::SUBMIT, resume)
            .entry("resume_schedule", tag, "Resume a schedule")
            .number("schedule", id)
            .gives::<ScheduleView>(200, "The updated schedule.")
            .refuses(&[404]),
        Endpoint::post(path, Access::SUBMIT, no_action).refusal(),
    ]
}

async fn list(State(api): ApiState, Extension(caller): Extension<Caller>) -> Result<Json<ScheduleList>, Refusal> {
    Ok(Json(ScheduleList { schedules: api.service.schedules(caller.namespace.as_ref()).await? }))
}

async fn add(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    IdempotencyKey(key): IdempotencyKey,
    body: JsonBody<ScheduleRequest>,
) -> Result<Response, Refusal> {
    let JsonBody(mut spec, _memory) = lowered(body).await?;
    callers::assign_namespace(&caller, &mut spec.job.queue.namespace)?;
    let view = api.service.add_schedule(spec, key).await?;
    let headers = [(header::LOCATION, location(SCHEDULES_PATH, view.id.0)?)];
    Ok((StatusCode::CREATED, headers, Json(view)).into_response())
}

async fn lowered(JsonBody(request, memory): JsonBody<ScheduleRequest>) -> Result<JsonBody<ScheduleSpec>, Refusal> {
    apart(move || Ok(JsonBody(request.lowered()?, memory))).await
}

async fn show(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    PathId(id): PathId,
) -> Result<Json<ScheduleView>, Refusal> {
    Ok(Json(find(&api, &caller, parse_schedule(&id)?).await?))
}

async fn find(api: &Api, caller: &Caller, schedule: ScheduleId) -> Result<ScheduleView, Refusal> {
    let view = api.service.schedule(schedule).await?;
    // A schedule of another namespace is reported as missing.
    if caller.sees(&view.spec.job.queue.namespace) { Ok(view) } else { Err(unknown_schedule(schedule).into()) }
}

async fn edit(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    PathId(id): PathId,
    body: JsonBody<ScheduleRequest>,
) -> Changed {
    let JsonBody(mut spec, _memory) = lowered(body).await?;
    let schedule = find(&api, &caller, parse_schedule(&id)?).await?.id;
    callers::assign_namespace(&caller, &mut spec.job.queue.namespace)?;
    Ok(Json(api.service.edit_schedule(schedule, spec).await?))
}

async fn run(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    PathId(id): PathId,
    IdempotencyKey(key): IdempotencyKey,
) -> Result<Response, Refusal> {
    let schedule = find(&api, &caller, parse_schedule(&id)?).await?.id;
    accepted(api.service.run_schedule(schedule, key).await?)
}

async fn pause(State(api): ApiState, Extension(caller): Extension<Caller>, PathId(id): PathId) -> Changed {
    change(&api, &caller, &id, ScheduleChange::Pause).await
}

async fn resume(State(api): ApiState, Extension(caller): Extension<Caller>, PathId(id): PathId) -> Changed {
    change(&api, &caller, &id, ScheduleChange::Resume).await
}

/// Removes a schedule, and responds with its last state.
async fn remove(State(api): ApiState, Extension(caller): Extension<Caller>, PathId(id): PathId) -> Changed {
    change(&api, &caller, &id, ScheduleChange::Remove).await
}

type Changed = Result<Json<ScheduleView>, Refusal>;

async fn change(api: &Api, caller: &Caller, schedule: &str, change: ScheduleChange) -> Changed {
    let schedule = find(api, caller, parse_schedule(schedule)?).await?.id;
    Ok(Json(api.service.change_schedule(schedule, change).await?))
}

/// Returns the error response for a POST to a schedule whose path names no known action.
async fn no_action(PathId(segment): PathId) -> Response {
    match segment.split_once(':') {
        Some((_, action)) => {
            let message = format!("schedules have no action {action:?}; there are `run`, `pause` and `resume`");
            Refusal::new(Code::NoSuchAction, message).into_response()
        }
        None => {
            let message =
                format!("a schedule takes GET, PUT and DELETE; to pause it, POST to {SCHEDULES_PATH}/{segment}:pause");
            not_allowed("GET, HEAD, PUT, DELETE", message)
        }
    }
}

fn parse_schedule(text: &str) -> Result<ScheduleId, Refusal> {
    let bad = || {
        let message = format!("{text:?} is not a schedule's id; they are numbers");
        Refusal::new(Code::BadScheduleId, message)
    };
    number(text).map(ScheduleId).ok_or_else(bad)
}
