//! Endpoints for jobs: submit, list, show, cancel, retry, explain, remove.

use super::body::{JsonBody, apart};
use super::extract::{IdempotencyKey, ListQuery, PathId, VisibleJob};
use super::memory::{budget, no_memory};
use super::{ApiState, HttpState, callers, tags};
use crate::web::endpoint::{Access, BodyLimit, Endpoint, integer, integer_to, string};
use crate::web::headers::single;
use crate::web::refusal::{Refusal, bad_query, not_allowed};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use quipu_api::api::{
    COUNT_PATH, Explanation, JOBS_PATH, JobPage, PAGE_JOBS_DEFAULT, PAGE_JOBS_MAX, QUERIES_PATH, TRACEPARENT_HEADER,
    is_traceparent,
};
use quipu_api::detail::JobTally;
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection, JobSelector, SELECTION_BYTES_MAX};
use quipu_api::service::{Code, JobQuery, JobState, JobView, SubmitRequest};
use quipu_master_access::audit::AuditedSelection;
use quipu_master_jobs::admission::{PRIORITY_MAX, check_priority};
use quipu_spec::access::{Caller, Namespace};
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::JobSpec;
use serde::Deserialize;
use serde_json::json;
use utoipa::PartialSchema as _;
use utoipa::openapi::schema::{Schema, Type};
use utoipa::openapi::{ArrayBuilder, ObjectBuilder};

pub(super) const JOB_PATH: &str = "/v1/jobs/{job}";
/// Estimated memory of one job in a list, allowing for long labels and row errors.
const VIEW_BYTES: u64 = 8 << 10;
/// The methods that a single job allows, for the `Allow` header.
pub(super) const JOB_METHODS: &str = "GET, HEAD, DELETE";

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let states = JobState::ALL.map(JobState::name);
    let words =
        |words: &[&str]| ObjectBuilder::new().schema_type(Type::String).enum_values(Some(words.to_vec())).build();
    let label = ObjectBuilder::new().schema_type(Type::String).pattern(Some("^[^=]+=.*$"));
    vec![
        Endpoint::post(JOBS_PATH, Access::SUBMIT, submit)
            .entry("submit_job", tags::JOBS, "Submit a job")
            .text("Answers once the job is durable.")
            .idempotent()
            .traced()
            .takes_json::<JobSpec>(json!({ "kind": { "eval": { "formulas": ["10 + 2 * 3"] } } }))
            .makes::<JobView>(202, "The queued job.")
            .refuses(&[404]),
        Endpoint::post(QUERIES_PATH, Access::SUBMIT, submit_query)
            .entry("submit_query", tags::JOBS, "Submit a query as a job")
            .text(
                "Its tables are paths or URLs that the namespace may read in place. They are listed, and their schemas \
                 inferred, now. With `queue.after`, that happens when the job starts, and a missing file or an unknown \
                 column then fails the job.",
            )
            .idempotent()
            .traced()
            .takes_json::<quipu_spec::query::Query>(
                json!({ "over": [{ "name": "x", "values": { "list": [{ "int": 3 }] } }], "formula": "x * x" }),
            )
            .makes::<JobView>(202, "The queued job.")
            .refuses(&[404]),
        Endpoint::get(JOBS_PATH, Access::READ, list)
            .entry("list_jobs", tags::JOBS, "List jobs")
            .text("Paginated: pass `next` of one page as `after` to get the next.")
            .query("after", "Only jobs after this one, in the order of the answer.", integer())
            .query("limit", "Jobs per page.", integer_to(PAGE_JOBS_MAX as u64))
            .query("order", "Oldest first by default.", words(&["newest", "oldest"]))
            .query("state", "Only jobs in one of these states.", ArrayBuilder::new().items(words(&states)).build())
            .query(
                "label",
                "Only jobs with these labels, each as KEY=VALUE.",
                ArrayBuilder::new().items(label.build()).build(),
            )
            .query("name", "Only jobs of this name.", string())
            .query("namespace", "Only jobs of this namespace.", Namespace::schema())
            .query("schedule", "Only jobs that this schedule has submitted.", integer())
            .query(
                "dependents_of",
                "Only jobs that depend on this one, directly or indirectly; of retried jobs, only the latest.",
                integer(),
            )
            .stale()
            .gives::<JobPage>(200, "A page of jobs.")
            .refuses(&[404]),
        Endpoint::get(COUNT_PATH, Access::READ, count)
            .entry("count_jobs", tags::JOBS, "Count jobs")
            .text("By state and namespace.")
            .query("namespace", "Only jobs of this namespace.", Namespace::schema())
            .stale()
            .gives::<JobTally>(200, "The job counts."),
        bulk_change_endpoint(JobChange::Cancel, "Cancel many jobs")
            .text("Responds once the cancellations are durable. Finished jobs are unchanged."),
        bulk_change_endpoint(JobChange::Forget, "Forget many ended jobs and their results"),
        bulk_change_endpoint(JobChange::Pause, "Pause many jobs")
            .text("Running shards finish, and no new ones are leased."),
        bulk_change_endpoint(JobChange::Resume, "Resume many jobs"),
        Endpoint::post("/v1/jobs:set", Access::SUBMIT, set_selected)
            .entry("set_jobs", tags::JOBS, "Set the priority of many jobs")
            .query("priority", PRIORITY, priority())
            .selects(),
        Endpoint::get(JOB_PATH, Access::READ, show)
            .entry("show_job", tags::JOBS, "Show a job")
            .number("job", tags::JOB_ID)
            .stale()
            .gives::<JobView>(200, "The job.")
            .refuses(&[404]),
        Endpoint::delete(JOB_PATH, Access::SUBMIT, forget)
            .entry("forget_job", tags::JOBS, "Forget an ended job and its results")
            .number("job", tags::JOB_ID)
            .gives_content(204, "The job is deleted.", [])
            .refuses(&[404, 409]),
        Endpoint::post("/v1/jobs/{job}:cancel", Access::SUBMIT, cancel)
            .entry("cancel_job", tags::JOBS, "Cancel a job")
            .text("Also succeeds if the job has already finished.")
            .number("job", tags::JOB_ID)
            .gives::<JobView>(202, "The updated job.")
            .refuses(&[404]),
        change_endpoint(JobChange::Pause, "Pause a job").text("Running shards finish, and no new ones are leased."),
        change_endpoint(JobChange::Resume, "Resume a job"),
        Endpoint::post("/v1/jobs/{job}:set", Access::SUBMIT, set)
            .entry("set_job", tags::JOBS, "Set a job's priority")
            .number("job", tags::JOB_ID)
            .query("priority", PRIORITY, priority())
            .gives::<JobView>(200, "The updated job.")
            .refuses(&[404, 409, 422]),
        Endpoint::post("/v1/jobs/{job}:retry", Access::SUBMIT, retry)
            .entry("retry_job", tags::JOBS, "Retry a finished job")
            .text("The new job depends on the latest retries of the original's dependencies.")
            .number("job", "The ended job's id.")
            .idempotent()
            .makes::<JobView>(202, "The new job.")
            .refuses(&[404, 413, 422]),
        Endpoint::post("/v1/jobs/{job}:verify", Access::SUBMIT, verify)
            .entry("verify_job", tags::JOBS, "Verify a successful job by running shards again")
            .text("As a new job, whose result is a `SignedStatement`: how much was verified, and which rows differ.")
            .number("job", "The job's id.")
            .query(
                "permille",
                "Shards to verify per thousand; by default, all shards of a small job.",
                integer_to(1_000),
            )
            .idempotent()
            .makes::<JobView>(202, "The new job.")
            .refuses(&[404, 409]),
        Endpoint::post(JOB_PATH, Access::SUBMIT, no_action).refusal(),
        Endpoint::get("/v1/jobs/{job}/explain", Access::READ, explain)
            .entry("explain_job", tags::JOBS, "Explain a job's state")
            .number("job", tags::JOB_ID)
            .gives::<Explanation>(200, "Human-readable lines.")
            .refuses(&[404]),
    ]
}

async fn submit(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    IdempotencyKey(idempotency_key): IdempotencyKey,
    headers: HeaderMap,
    JsonBody(mut spec, ..): JsonBody<JobSpec>,
) -> Result<Response, Refusal> {
    let traceparent = single(&headers, &HeaderName::from_static(TRACEPARENT_HEADER))?.filter(|t| is_traceparent(t));
    callers::assign_namespace(&caller, &mut spec.queue.namespace)?;
    let request =
        SubmitRequest { idempotency_key, traceparent: traceparent.map(Into::into), spec, token: caller.token };
    accepted(api.service.submit(request).await?)
}

async fn submit_query(
    api: ApiState,
    caller: Extension<Caller>,
    key: IdempotencyKey,
    headers: HeaderMap,
    JsonBody(query, memory): JsonBody<quipu_spec::query::Query>,
) -> Result<Response, Refusal> {
    let lowered = apart(move || Ok(JsonBody(quipu_plan::lower(&query)?, memory))).await?;
    submit(api, caller, key, headers, lowered).await
}

/// Builds the 202 response for a new job, with its location.
pub(super) fn accepted(job: JobView) -> Result<Response, Refusal> {
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, location(JOBS_PATH, job.id.0)?)], Json(job)).into_response())
}

/// Returns the value of a `Location` header.
pub(super) fn location(path: &str, id: u64) -> Result<HeaderValue, Refusal> {
    HeaderValue::try_from(format!("{path}/{id}"))
        .map_err(|error| Refusal::new(Code::BadLocation, format!("build the location of {id}: {error}")))
}

async fn list(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    query: ListQuery,
) -> Result<Json<JobPage>, Refusal> {
    let Query(members) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    let mut query = parse_query(&members)?;
    query.namespace = callers::scope(&caller, query.namespace)?;
    let limit = query.limit;
    let _memory = budget(&api, Some(&caller)).charge(limit as u64 * VIEW_BYTES).map_err(no_memory)?;
    let jobs = api.service.jobs(query).await?;
    let next = if jobs.len() < limit { None } else { jobs.last().map(|job| job.id) };
    Ok(Json(JobPage { jobs, next }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CountQuery {
    namespace: Option<Namespace>,
}

async fn count(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    query: Result<Query<CountQuery>, QueryRejection>,
) -> Result<Json<JobTally>, Refusal> {
    let Query(CountQuery { namespace }) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    Ok(Json(api.service.count_jobs(callers::scope(&caller, namespace)?.as_ref()).await?))
}

fn parse_query(members: &[(String, String)]) -> Result<JobQuery, Refusal> {
    let mut query = JobQuery { limit: PAGE_JOBS_DEFAULT, ..JobQuery::default() };
    let mut once = Vec::new();
    for (name, value) in members {
        if matches!(name.as_str(), "after" | "limit" | "order" | "name" | "namespace" | "schedule" | "dependents_of") {
            if once.contains(&name) {
                return Err(bad_query(format!("`{name}` appears more than once in the query")));
            }
            once.push(name);
        }
        match name.as_str() {
            "after" => match value.parse() {
                Ok(job) => query.after = Some(JobId(job)),
                Err(_) => return Err(bad_query(format!("after={value:?} is not a job id"))),
            },
            "dependents_of" => match value.parse() {
                Ok(job) => query.dependents_of = Some(JobId(job)),
                Err(_) => return Err(bad_query(format!("dependents_of={value:?} is not a job id"))),
            },
            "limit" => match value.parse() {
                Ok(limit) if (1..=PAGE_JOBS_MAX).contains(&limit) => query.limit = limit,
                _ => return Err(bad_query(format!("limit={value:?} is not a number between 1 and {PAGE_JOBS_MAX}"))),
            },
            "order" => match value.as_str() {
                "newest" => query.newest_first = true,
                "oldest" => query.newest_first = false,
                _ => return Err(bad_query(format!("order={value:?} is neither newest nor oldest"))),
            },
            "name" => query.name = Some(value.clone()),
            "schedule" => match value.parse() {
                Ok(schedule) => query.schedule = Some(ScheduleId(schedule)),
                Err(_) => return Err(bad_query(format!("schedule={value:?} is not a schedule's id"))),
            },
            "namespace" => {
                query.namespace = Some(value.parse().map_err(|problem| bad_query(format!("namespace: {problem}")))?);
            }
            "state" => {
                for name in value.split(',') {
                    let Some(state) = JobState::ALL.into_iter().find(|state| state.name() == name) else {
                        let known = JobState::ALL.map(JobState::name).join(", ");
                        return Err(bad_query(format!("state={name:?} is not a job state; the states are {known}")));
                    };
                    if !query.states.contains(&state) {
                        query.states.push(state);
                    }
                }
            }
            "label" => match value.split_once('=') {
                Some((key, value)) if !key.is_empty() => {
                    if query.labels.insert(key.into(), value.into()).is_some_and(|before| before != value) {
                        return Err(bad_query(format!("no job has two values of label {key:?}")));
                    }
                }
                _ => return Err(bad_query(format!("label={value:?} is not KEY=VALUE"))),
            },
            _ => {
                let message = format!(
                    "the query takes `after`, `limit`, `order`, `state`, `label`, `name`, `namespace`, `schedule` and \
                     `dependents_of`, not `{name}`"
                );
                return Err(bad_query(message));
            }
        }
    }
    Ok(query)
}

async fn show(VisibleJob(view): VisibleJob) -> Json<JobView> {
    Json(view)
}

async fn cancel(State(api): ApiState, VisibleJob(view): VisibleJob) -> Result<(StatusCode, Json<JobView>), Refusal> {
    api.service.cancel(view.id).await?;
    Ok((StatusCode::ACCEPTED, Json(api.service.job(view.id).await?)))
}

/// Declares an endpoint that changes the selected jobs.
fn bulk_change_endpoint(change: JobChange, summary: &str) -> Endpoint<HttpState> {
    let handler = move |api: ApiState, caller: Extension<Caller>, selection: JsonBody<JobSelection>| {
        change_selected(api, caller, selection, change)
    };
    Endpoint::post(&format!("{JOBS_PATH}:{}", change.name()), Access::SUBMIT, handler)
        .entry(&format!("{}_jobs", change.name()), tags::JOBS, summary)
        .selects()
}

/// Declares an endpoint that changes the job named in the path.
fn change_endpoint(change: JobChange, summary: &str) -> Endpoint<HttpState> {
    let handler = move |api: ApiState, job: VisibleJob| change_one(api, job, change);
    Endpoint::post(&format!("{JOB_PATH}:{}", change.name()), Access::SUBMIT, handler)
        .entry(&format!("{}_job", change.name()), tags::JOBS, summary)
        .number("job", tags::JOB_ID)
        .gives::<JobView>(200, "The updated job.")
        .refuses(&[404, 409])
}

impl Endpoint<HttpState> {
    fn selects(self) -> Self {
        self.takes_json::<JobSelection>(json!({ "jobs": "all", "labels": { "team": "pricing" } }))
            .limited(BodyLimit::Bytes(SELECTION_BYTES_MAX))
            .gives::<ChangedJobs>(200, "The number of jobs changed.")
    }
}

const PRIORITY: &str = "From -100 to 100; jobs of a higher priority are served first.";

fn priority() -> Schema {
    let number = ObjectBuilder::new().schema_type(Type::Integer);
    Schema::Object(number.minimum(Some(-f64::from(PRIORITY_MAX))).maximum(Some(f64::from(PRIORITY_MAX))).build())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetQuery {
    priority: i8,
}

type Set = Result<Query<SetQuery>, QueryRejection>;

fn prioritise(query: Set) -> Result<JobChange, Refusal> {
    let Query(SetQuery { priority }) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    check_priority(priority)?;
    Ok(JobChange::Prioritise(priority))
}

async fn set(api: ApiState, job: VisibleJob, query: Set) -> Result<Json<JobView>, Refusal> {
    change_one(api, job, prioritise(query)?).await
}

async fn set_selected(
    api: ApiState,
    caller: Extension<Caller>,
    query: Set,
    selection: JsonBody<JobSelection>,
) -> Result<Response, Refusal> {
    change_selected(api, caller, selection, prioritise(query)?).await
}

async fn change_one(
    State(api): ApiState,
    VisibleJob(view): VisibleJob,
    change: JobChange,
) -> Result<Json<JobView>, Refusal> {
    let selection = JobSelection { jobs: vec![JobSelector::One(view.id.0)], ..JobSelection::default() };
    match api.service.change_jobs(selection, change).await?.refused.pop() {
        Some(refused) => Err(refused.error.into()),
        None => Ok(Json(api.service.job(view.id).await?)),
    }
}

async fn change_selected(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    JsonBody(mut selection, ..): JsonBody<JobSelection>,
    change: JobChange,
) -> Result<Response, Refusal> {
    selection.namespace = callers::scope(&caller, selection.namespace)?;
    let changed = api.service.change_jobs(selection.clone(), change).await?;
    let audited = AuditedSelection { selection, changed: changed.changed };
    Ok((Extension(audited), Json(changed)).into_response())
}

async fn retry(
    State(api): ApiState,
    VisibleJob(view): VisibleJob,
    IdempotencyKey(key): IdempotencyKey,
) -> Result<Response, Refusal> {
    accepted(api.service.retry(view.id, key).await?)
}

async fn verify(
    State(api): ApiState,
    VisibleJob(view): VisibleJob,
    IdempotencyKey(key): IdempotencyKey,
    query: ListQuery,
) -> Result<Response, Refusal> {
    let Query(members) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    let permille = match &members[..] {
        [] => None,
        [(name, value)] if name == "permille" => {
            let permille = value.parse().ok().filter(|permille| (1..=1_000).contains(permille));
            Some(permille.ok_or_else(|| bad_query(format!("permille={value:?} is not a number from 1 to 1000")))?)
        }
        _ => return Err(bad_query("the query takes `permille`, once, and nothing else".into())),
    };
    accepted(api.service.verify(view.id, permille, key).await?)
}

/// Returns the error response for a POST to a job whose path names no known action, such as `:cancel`.
async fn no_action(PathId(segment): PathId) -> Response {
    match segment.split_once(':') {
        Some((_, action)) => {
            let message = format!(
                "jobs have no action {action:?}; there are `cancel`, `pause`, `resume`, `retry`, `set` and `verify`"
            );
            Refusal::new(Code::NoSuchAction, message).into_response()
        }
        None => {
            let message = format!("a job takes GET and DELETE; to cancel it, POST to {JOBS_PATH}/{segment}:cancel");
            not_allowed(JOB_METHODS, message)
        }
    }
}

async fn forget(State(api): ApiState, VisibleJob(view): VisibleJob) -> Result<StatusCode, Refusal> {
    api.service.forget(view.id).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn explain(State(api): ApiState, VisibleJob(view): VisibleJob) -> Result<Json<Explanation>, Refusal> {
    Ok(Json(Explanation { lines: api.service.explain(view.id).await? }))
}
