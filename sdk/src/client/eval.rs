//! Synchronous evaluation, split into as many requests as the endpoint's limits require.

use super::{Busy, HttpClient};
use crate::client::requests::json;
use quipu_api::api::EVAL_PATH;
use quipu_api::eval::{EvalRequest, EvalSubject, Evaluated, Evaluation};
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_calc::render::EvalOutcome;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde::Deserialize;

/// Maximum number of evaluations per request: the master's default limit. A request that a master rejects as too large
/// is halved.
const EVALUATIONS_MAX: usize = 1_000;

#[derive(Deserialize)]
struct Answer {
    results: Vec<NotedOutcome>,
    #[serde(default)]
    notes: Vec<String>,
}

#[derive(Deserialize)]
struct NotedOutcome {
    #[serde(flatten)]
    outcome: EvalOutcome,
    #[serde(default)]
    notes: Vec<String>,
}

pub(super) async fn evaluate(client: &HttpClient, mut request: EvalRequest) -> Result<Evaluated, ServiceError> {
    // Convert the values to their final types before splitting the request, so that a column's type does not depend on
    // where the request is split.
    request.declare();
    let mut done = Evaluated::default();
    // The pending requests form a stack: the last element is sent next.
    let mut parts = vec![in_list(request)];
    while let Some(part) = parts.pop() {
        let evaluations = part.evaluations();
        if evaluations > EVALUATIONS_MAX {
            parts.extend(halves(part));
            continue;
        }
        match ask(client, &part).await {
            Ok(answer) if answer.results.len() == evaluations => append(&mut done, answer, &part.subject)?,
            Ok(answer) => {
                let message = format!("{} outcomes for {evaluations} formulas", answer.results.len());
                return Err(ServiceError::new(Code::BadAnswer, message));
            }
            Err(error) if error.kind == ErrorKind::TooLarge && evaluations > 1 => parts.extend(halves(part)),
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

fn append(done: &mut Evaluated, answer: Answer, subject: &EvalSubject) -> Result<(), ServiceError> {
    if matches!(subject, EvalSubject::Rows(..)) {
        answer.notes.iter().for_each(|note| done.add_note(0, note));
    }
    for NotedOutcome { outcome, notes } in answer.results {
        let outcome =
            outcome.into_result().ok_or_else(|| ServiceError::new(Code::BadAnswer, "a value does not fit its type"))?;
        // The master has already applied strict mode, so do not apply it again.
        done.push(done.outcomes.len(), outcome, &notes, false);
    }
    Ok(())
}

/// Wraps a single formula in a list, so that its failure is an outcome rather than an error of the request.
fn in_list(request: EvalRequest) -> EvalRequest {
    let subject = match request.subject {
        EvalSubject::One(formula) => EvalSubject::Many(vec![Evaluation { formula, variables: Default::default() }]),
        subject => subject,
    };
    EvalRequest { subject, ..request }
}

/// Splits a request in two. The second half comes first, because the halves are pushed onto a stack.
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

async fn ask(client: &HttpClient, request: &EvalRequest) -> Result<Answer, ServiceError> {
    let body = json("formulas", request)?;
    let make = || client.request(Method::POST, EVAL_PATH).header(CONTENT_TYPE, "application/json").body(body.clone());
    client.ask(make, Busy::Fail).await
}
