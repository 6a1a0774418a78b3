//! Synchronous evaluation, split into as many requests as the endpoint's limits require.

use super::{Busy, HttpClient};
use crate::client::requests::json;
use quipu_api::api::EVAL_PATH;
use quipu_api::eval::{EvalRequest, EvalSubject, Evaluation, Outcome};
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_calc::render::EvalOutcome;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde::Deserialize;

/// Evaluations of one request: the master's default limit. If a master accepts fewer, or fewer bytes, requests are
/// halved.
const EVALUATIONS_MAX: usize = 1_000;

#[derive(Deserialize)]
struct Answer {
    results: Vec<EvalOutcome>,
}

pub(super) async fn evaluate(client: &HttpClient, request: EvalRequest) -> Result<Vec<Outcome>, ServiceError> {
    let count = request.evaluations();
    let mut outcomes = Vec::with_capacity(count);
    // A stack: the last request is sent next.
    let mut parts = vec![in_list(request)];
    while let Some(part) = parts.pop() {
        let evaluations = part.evaluations();
        if evaluations > EVALUATIONS_MAX {
            parts.extend(halves(part));
            continue;
        }
        match ask(client, &part).await {
            Ok(answered) if answered.len() == evaluations => outcomes.extend(answered),
            Ok(answered) => {
                let message = format!("{} outcomes for {evaluations} formulas", answered.len());
                return Err(ServiceError::new(Code::BadAnswer, message));
            }
            Err(error) if error.kind == ErrorKind::TooLarge && evaluations > 1 => parts.extend(halves(part)),
            Err(error) => return Err(error),
        }
    }
    Ok(outcomes)
}

/// Makes a list of a single formula: its failure is then an outcome, not an error of the request.
fn in_list(request: EvalRequest) -> EvalRequest {
    let subject = match request.subject {
        EvalSubject::One(formula) => EvalSubject::Many(vec![Evaluation { formula, variables: Default::default() }]),
        subject => subject,
    };
    EvalRequest { subject, ..request }
}

/// The second half, and the first one.
fn halves(mut request: EvalRequest) -> [EvalRequest; 2] {
    let middle = request.evaluations() / 2;
    let subject = match &mut request.subject {
        EvalSubject::One(formula) => EvalSubject::One(formula.clone()),
        EvalSubject::Many(evaluations) => EvalSubject::Many(evaluations.split_off(middle)),
        EvalSubject::Rows(formula, columns) => {
            let second = columns.iter_mut().map(|(name, values)| (name.clone(), values.split_off(middle))).collect();
            EvalSubject::Rows(formula.clone(), second)
        }
    };
    [EvalRequest { subject, ..request.clone() }, request]
}

async fn ask(client: &HttpClient, request: &EvalRequest) -> Result<Vec<Outcome>, ServiceError> {
    let body = json("formulas", request)?;
    let make = || client.request(Method::POST, EVAL_PATH).header(CONTENT_TYPE, "application/json").body(body.clone());
    let answer: Answer = client.ask(make, Busy::Tell).await?;
    let outcomes = answer.results.into_iter().map(EvalOutcome::into_result).collect::<Option<_>>();
    outcomes.ok_or_else(|| ServiceError::new(Code::BadAnswer, "a value does not fit its type"))
}
