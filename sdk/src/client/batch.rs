//! Batch submission: splits jobs into requests within the master's limits, and retries each request unchanged after a lost
//! connection.

use super::requests::chosen;
use super::{Busy, HttpClient};
use bytes::Bytes;
use quipu_api::api::{BATCH_PATH, BatchLine, NDJSON_MEDIA_TYPE};
use quipu_api::service::{Code, ServiceError, SubmitRequest};
use quipu_spec::ids::JobId;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;

/// Maximum number of jobs per request: half of the master's default limit.
const REQUEST_JOBS_MAX: usize = 5_000;
/// Maximum size of a request: half of the master's default limit. A single job may exceed it.
pub(super) const REQUEST_BYTES_MAX: usize = 8 << 20;

type Answers = Vec<Result<JobId, ServiceError>>;

/// Submits jobs in consecutive HTTP requests, so that they are numbered in the given order. If an HTTP request fails as
/// a whole, its jobs and all later jobs fail. Jobs that were accepted before are still reported.
pub(super) async fn submit(
    client: &HttpClient,
    mut requests: Vec<SubmitRequest>,
    request_bytes_max: usize,
) -> Result<Answers, ServiceError> {
    let mut answers = Vec::with_capacity(requests.len());
    let (mut left, mut body, mut jobs) = (requests.len(), Vec::new(), 0);
    // Choose the idempotency keys before the first try, so that a repeated request creates no duplicate jobs.
    for request in &mut requests {
        request.idempotency_key = Some(chosen(request.idempotency_key.take())?);
        client.apply_namespace(&mut request.spec.queue.namespace);
    }
    for request in requests {
        let before = body.len();
        write(&mut body, &request)?;
        if jobs > 0 && (jobs == REQUEST_JOBS_MAX || body.len() > request_bytes_max) {
            let next = body.split_off(before);
            if let Err(error) = send(client, std::mem::replace(&mut body, next), jobs, &mut answers).await {
                return fail_remaining(answers, left, error);
            }
            left -= jobs;
            jobs = 0;
        }
        jobs += 1;
    }
    if jobs > 0
        && let Err(error) = send(client, body, jobs, &mut answers).await
    {
        return fail_remaining(answers, left, error);
    }
    Ok(answers)
}

/// Reports `error` for each of the `left` remaining jobs, so that the earlier answers are not lost. Fails with `error`
/// if there are no earlier answers.
fn fail_remaining(mut answers: Answers, left: usize, error: ServiceError) -> Result<Answers, ServiceError> {
    if answers.is_empty() {
        return Err(error);
    }
    answers.extend(std::iter::repeat_n(Err(error), left));
    Ok(answers)
}

fn write(body: &mut Vec<u8>, request: &SubmitRequest) -> Result<(), ServiceError> {
    serde_json::to_writer(&mut *body, request)
        .map_err(|error| ServiceError::new(Code::BadSpec, format!("write the job's spec: {error}")))?;
    body.push(b'\n');
    Ok(())
}

async fn send(client: &HttpClient, body: Vec<u8>, jobs: usize, answers: &mut Answers) -> Result<(), ServiceError> {
    let body = Bytes::from(body);
    let make = || {
        let request = client.request(Method::POST, BATCH_PATH);
        request.header(CONTENT_TYPE, NDJSON_MEDIA_TYPE).body(body.clone())
    };
    let answer = client.ask_bytes(&make, Busy::Fail).await?;
    let bad = |problem: &str| {
        let message = format!("read the answer of {}: {problem}; is it a Quipu master of this version?", client.base());
        ServiceError::new(Code::BadAnswer, message)
    };
    let mut read = Vec::with_capacity(jobs);
    for line in answer.split(|b| *b == b'\n').filter(|line| !line.is_empty()) {
        let line: BatchLine = serde_json::from_slice(line).map_err(|error| bad(&error.to_string()))?;
        read.push(line.into_result().ok_or_else(|| bad("a line has neither a job nor an error"))?);
    }
    if read.len() != jobs {
        return Err(bad(&format!("{} lines for {jobs} jobs", read.len())));
    }
    answers.extend(read);
    Ok(())
}
