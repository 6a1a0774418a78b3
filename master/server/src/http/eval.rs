//! Endpoints that evaluate or check formulas synchronously.

use super::body::{JsonBody, parse_json};
use super::{Api, ApiState, Declared, HttpState, callers, tags};
use crate::web::endpoint::{Access, BodyLimit, Endpoint, JSON};
use crate::web::refusal::Refusal;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use axum::{Extension, Json};
use quipu_api::api::{CHECK_PATH, EVAL_PATH, FUNCTIONS_PATH};
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalAnswer, EvalRequest, EvalSubject, Evaluated, FunctionList};
use quipu_api::service::Code;
use quipu_calc::render::{write_eval_object, write_typed_value};
use quipu_master_eval::failure_error;
use quipu_spec::access::Caller;
use quipu_spec::job::FunctionSet;
use serde_json::json;

/// Approximate size of one outcome in a response.
const OUTCOME_BYTES: usize = 64;

/// Declares the endpoints. Evaluating and checking change nothing, so they are not audited.
pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let tag = tags::EVALUATE;
    let evaluated = "One formula returns its value, or an error with its position. Columns and multiple formulas \
                     return a list whose entries fail independently. Nothing is stored. The values are bit-identical \
                     to those of an `eval` job. `notes` has the warnings about the formulas.";
    vec![
        Endpoint::post(EVAL_PATH, Access::SUBMIT, evaluate)
            .anywhere()
            .not_audited()
            .limited(BodyLimit::Eval)
            .entry("evaluate", tag, "Evaluate formulas")
            .text(evaluated)
            .traced()
            .takes_json::<EvalRequest>(json!({ "formula": "price * qty", "variables": { "price": 2.5, "qty": 4 } }))
            .gives::<EvalAnswer>(200, "The value, or the outcomes."),
        Endpoint::post(CHECK_PATH, Access::READ, check)
            .anywhere()
            .not_audited()
            .limited(BodyLimit::Eval)
            .entry("check", tag, "Check a formula")
            .text("Returns the formula's type, cost, columns and errors. Suitable for checking as the user types.")
            .takes_json::<CheckRequest>(
                json!({ "formula": "a * x + b", "types": { "a": "int" }, "variables": { "b": 2.5 } }),
            )
            .gives::<CheckAnswer>(200, "The analysis of the formula, including any errors."),
        Endpoint::get(FUNCTIONS_PATH, Access::READ, functions)
            .anywhere()
            .entry("functions", tag, "List the functions of formulas")
            .text("The signature, result, errors and an example of each function, for editors and completion.")
            .gives::<FunctionList>(200, "The functions that the token's namespace may call, by category."),
    ]
}

async fn evaluate(
    State(api): ApiState,
    Extension(endpoint): Extension<Declared>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Refusal> {
    answer(&api, &endpoint, &caller, request).await
}

/// Responds to one formula with its value, and to a batch with a list of outcomes that fail independently.
pub(super) async fn answer(
    api: &Api,
    endpoint: &Declared,
    caller: &Caller,
    request: Request,
) -> Result<Response, Refusal> {
    let (Parts { mut headers, .. }, body) = request.into_parts();
    let JsonBody(mut request, _memory) =
        JsonBody::read(api, Some(endpoint), Some(caller), &headers, body, parse_request).await?;
    callers::assign_namespace(caller, &mut request.namespace)?;
    let alone = match &request.subject {
        EvalSubject::One(formula) => Some(formula.clone()),
        EvalSubject::Rows(..) | EvalSubject::Many(_) => None,
    };
    let has_many_formulas = matches!(request.subject, EvalSubject::Many(_));
    let mut done = api.service.evaluate_with_notes(caller, request).await?;
    let mut out = Vec::with_capacity(done.outcomes.len() * OUTCOME_BYTES + 16);
    out.push(b'{');
    match alone {
        Some(formula) => match done.outcomes.pop() {
            Some(Ok(value)) => write_typed_value(&mut out, &value),
            Some(Err(failure)) => return Err(failure_error(&formula, failure).into()),
            None => return Err(Refusal::new(Code::NoOutcome, "a formula has no outcome")),
        },
        None => write_results(&mut out, &done, has_many_formulas),
    }
    end_object(&mut out, &done.distinct_notes());
    // Reuse the request's header map for the response. hyper then reuses it for the next request.
    headers.clear();
    headers.insert(header::CONTENT_TYPE, const { HeaderValue::from_static(JSON) });
    let mut response = Response::new(out.into());
    *response.headers_mut() = headers;
    Ok(response)
}

fn parse_request(body: &[u8]) -> Result<EvalRequest, Refusal> {
    EvalRequest::from_valid_json(body).map_or_else(|| parse_json(body), Ok)
}

/// Writes the `results` array, with the same objects as `quipu eval -O json`. If the request has several formulas, each
/// object also has the warnings of its formula.
fn write_results(out: &mut Vec<u8>, done: &Evaluated, has_many_formulas: bool) {
    out.extend_from_slice(b"\"results\":[");
    for (index, outcome) in done.outcomes.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_eval_object(out, index as u64, outcome);
        if has_many_formulas && !done.notes.is_empty() {
            out.pop();
            end_object(out, &Vec::from_iter(done.notes_of(index)));
        }
    }
    out.push(b']');
}

/// Closes an object, with the member `notes` if there are any.
fn end_object(out: &mut Vec<u8>, notes: &[&str]) {
    if !notes.is_empty() {
        out.extend_from_slice(format!(",\"notes\":{}", json!(notes)).as_bytes());
    }
    out.push(b'}');
}

async fn functions(State(api): ApiState, Extension(caller): Extension<Caller>) -> Json<FunctionList> {
    let set = caller.namespace.as_ref().map(|namespace| api.service.function_set(namespace));
    Json(FunctionList::new(set.unwrap_or(FunctionSet::All)))
}

/// Returns what `quipu explain` shows for a formula. The response is successful even if the formula is invalid.
async fn check(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    JsonBody(mut request, ..): JsonBody<CheckRequest>,
) -> Result<Json<CheckAnswer>, Refusal> {
    callers::assign_namespace(&caller, &mut request.namespace)?;
    Ok(Json(api.service.check(&caller, request).await?))
}
