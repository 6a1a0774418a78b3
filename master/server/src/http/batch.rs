//! Submits many jobs in one request: one job per line, and one commit for all jobs.

use super::body::{LinesBody, parse_apart, parse_json_line};
use super::{ApiState, HttpState, callers, tags};
use crate::web::endpoint::{Access, Endpoint, string, text};
use crate::web::headers::single;
use crate::web::refusal::Refusal;
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quipu_api::api::{
    BATCH_PATH, BatchLine, NDJSON_MEDIA_TYPE, TRACEPARENT_HEADER, check_idempotency_key, is_traceparent,
};
use quipu_api::service::{Code, ServiceError, SubmitRequest};
use quipu_plan::BatchJob;
use quipu_spec::access::Caller;
use quipu_spec::ids::JobId;
use serde_json::json;
use std::io::Write;
use utoipa::openapi::{ContentBuilder, Required};

/// Approximate size of the response line for an accepted job.
const ANSWER_BYTES: usize = 16;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let batch = ContentBuilder::new()
        .schema(Some(string()))
        .example(Some(json!("{\"spec\":{\"kind\":{\"eval\":{\"formulas\":[\"1+2\"]}}}}\n")))
        .build();
    let takes = "Takes one job per line, with its `spec` or `query` and optionally its `idempotency_key` and `traceparent`. An \
                 invalid line does not affect the others.";
    let gives = "One line per job, in request order: `{\"job\": 17}` or `{\"error\": ..}`.";
    vec![
        Endpoint::post(BATCH_PATH, Access::SUBMIT, submit)
            .entry("submit_jobs", tags::JOBS, "Submit many jobs")
            .text(takes)
            .takes_content(NDJSON_MEDIA_TYPE, batch, "One `{\"spec\": ..}` per line.", Required::True)
            .gives_content(202, gives, [(NDJSON_MEDIA_TYPE, text())]),
    ]
}

/// Submits one job per line, and responds with one line for each, in order. An invalid line does not affect the other
/// lines.
async fn submit(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    LinesBody(body, memory): LinesBody,
) -> Result<Response, Refusal> {
    let (max, len) = (api.live.get().batch_jobs_max, body.len());
    let count = lines(&body).count();
    if count > max {
        let message = format!("the batch has {count} jobs, more than {max} (limits.batch_jobs_max); split it");
        return Err(Refusal::new(Code::BatchTooLarge, message));
    }
    let traceparent = single(&headers, &HeaderName::from_static(TRACEPARENT_HEADER))?;
    let traceparent = traceparent.filter(|text| is_traceparent(text)).map(str::to_owned);
    let parse_lines = move || {
        let mut requests = Vec::with_capacity(count);
        // The parse error of each line. It is `None` for a valid line, which is answered with the outcome of its
        // submission.
        let mut refused: Vec<Option<ServiceError>> = Vec::with_capacity(count);
        for (number, line) in lines(&body) {
            match parse(&caller, line, number) {
                Ok(mut request) => {
                    request.traceparent = request.traceparent.or_else(|| traceparent.clone());
                    requests.push(request);
                    refused.push(None);
                }
                Err(error) => refused.push(Some(error)),
            }
        }
        Ok((requests, refused, memory))
    };
    let (requests, refused, _memory) = parse_apart(len, parse_lines).await?;
    let asked = requests.len();
    let mut answers = if asked == 0 { Vec::new() } else { api.service.submit_batch(requests).await? }.into_iter();
    if answers.len() != asked {
        let message = format!("{asked} jobs were submitted, but {} responses arrived", answers.len());
        return Err(Refusal::new(Code::BatchAnswers, message));
    }
    let mut out = Vec::with_capacity(count * ANSWER_BYTES);
    for error in refused {
        match error.map_or_else(|| answers.next(), |error| Some(Err(error))) {
            Some(Ok(job)) => write_job(&mut out, job),
            Some(Err(error)) => write_error(&mut out, error)?,
            None => {}
        }
    }
    Ok((StatusCode::ACCEPTED, [(header::CONTENT_TYPE, NDJSON_MEDIA_TYPE)], out).into_response())
}

/// Returns the lines that are not blank, with their numbers from 1.
fn lines(body: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let lines = body.split(|b| *b == b'\n').enumerate();
    lines.map(|(index, line)| (index + 1, line.trim_ascii())).filter(|(_, line)| !line.is_empty())
}

fn parse(caller: &Caller, line: &[u8], number: usize) -> Result<SubmitRequest, ServiceError> {
    let on_line = |error: ServiceError| ServiceError { message: format!("line {number}: {}", error.message), ..error };
    let job: BatchJob = parse_json_line(line, number).map_err(Refusal::into_error)?;
    let mut request = job.lowered().map_err(on_line)?;
    callers::assign_namespace(caller, &mut request.spec.queue.namespace).map_err(Refusal::into_error)?;
    if let Some(key) = &request.idempotency_key {
        check_idempotency_key(key).map_err(on_line)?;
    }
    request.traceparent = request.traceparent.filter(|text| is_traceparent(text));
    request.token = caller.token;
    Ok(request)
}

/// Writes the same bytes as serialising a [`BatchLine`], but faster.
fn write_job(out: &mut Vec<u8>, job: JobId) {
    // Writing to a vector can't fail.
    let _ = writeln!(out, "{{\"job\":{job}}}");
}

fn write_error(out: &mut Vec<u8>, error: ServiceError) -> Result<(), Refusal> {
    serde_json::to_writer(&mut *out, &BatchLine::from(Err(error)))
        .map_err(|error| Refusal::new(Code::BatchAnswers, format!("write the answer of a batch: {error}")))?;
    out.push(b'\n');
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{BatchLine, JobId, lines, write_job};

    #[test]
    fn blank_lines_are_skipped_but_count_in_line_numbers() {
        let found: Vec<_> = lines(b"{}\r\n\n  \n[]\n").collect();
        assert_eq!(found, [(1, &b"{}"[..]), (4, b"[]")]);
        assert_eq!(lines(b"").count(), 0);
        assert_eq!(lines(b"x").count(), 1);
    }

    #[test]
    fn accepted_job_line_equals_its_serde_serialisation() {
        let mut out = Vec::new();
        write_job(&mut out, JobId(17));
        let expected = serde_json::to_string(&BatchLine::from(Ok(JobId(17)))).unwrap() + "\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
