//! Streams a job's results, and resumes after a lost connection or a restart of the master.

use super::failure::root_cause;
use super::{Busy, HttpClient};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use quipu_api::api::JOBS_PATH;
use quipu_api::service::{Code, JobState, JobView, ServiceError, StatusService};
use quipu_spec::ids::JobId;
use reqwest::Method;
use std::time::Instant;

/// How many times the client fetches a job's state to find out why its result stream ended early, as long as the job
/// still appears to be running.
const REASON_TRIES: u32 = 3;

type Chunks = BoxStream<'static, reqwest::Result<Bytes>>;

/// A reader of a job's results, with its current offset. Every request for the results returns identical bytes, so
/// after a lost connection the reader resumes at that offset.
struct Results {
    client: HttpClient,
    job: JobId,
    /// The open response stream. `None` once the results have ended.
    chunks: Option<Chunks>,
    /// Offset of the next byte to deliver.
    offset: u64,
    /// The time of the first lost connection since the last data, and the number of losses since then.
    lost: Option<(Instant, u32)>,
}

/// Streams the results from byte `offset`. An error of the first request is returned immediately.
pub(super) async fn results(
    client: HttpClient,
    job: JobId,
    offset: u64,
) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
    let client = client.following();
    let chunks = Some(open(&client, job, offset).await?);
    let results = Results { client, job, chunks, offset, lost: None };
    let chunks = stream::unfold(results, |mut results| async {
        let chunk = results.next().await?;
        Some((chunk, results))
    });
    Ok(chunks.boxed())
}

async fn open(client: &HttpClient, job: JobId, offset: u64) -> Result<Chunks, ServiceError> {
    let path = match offset {
        0 => format!("{JOBS_PATH}/{job}/results"),
        _ => format!("{JOBS_PATH}/{job}/results?offset={offset}"),
    };
    let response = client.send(&|| client.request(Method::GET, &path), Busy::Wait).await?;
    Ok(response.bytes_stream().boxed())
}

impl Results {
    async fn next(&mut self) -> Option<Result<Bytes, ServiceError>> {
        loop {
            let error = match self.chunks.as_mut()?.next().await {
                Some(Ok(chunk)) => {
                    self.offset += chunk.len() as u64;
                    self.lost = None;
                    return Some(Ok(chunk));
                }
                Some(Err(error)) => error,
                None => {
                    self.chunks = None;
                    return None;
                }
            };
            self.chunks = None;
            match self.reopen(&error).await {
                Ok(chunks) => self.chunks = Some(chunks),
                Err(error) => return Some(Err(error)),
            }
        }
    }

    async fn reopen(&mut self, error: &reqwest::Error) -> Result<Chunks, ServiceError> {
        let (since, losses) = self.lost.map_or((Instant::now(), 1), |(since, losses)| (since, losses + 1));
        self.lost = Some((since, losses));
        let reason = self.why_broken(error).await;
        if reason.known_code() != Some(Code::ResultsInterrupted)
            || since.elapsed() >= self.client.timeouts.restart_patience
        {
            return Err(reason);
        }
        tracing::debug!(job_id = %self.job, offset = self.offset, losses, error = %error, "results lost");
        self.client.back_off(losses).await;
        open(&self.client, self.job, self.offset).await
    }

    /// Determines why the result stream failed with `error`.
    async fn why_broken(&mut self, error: &reqwest::Error) -> ServiceError {
        let job = self.job;
        for tries in 1..=REASON_TRIES {
            match self.client.job(job).await {
                Err(error) => return error,
                Ok(view) if view.has_results() => break,
                // A job that is waiting for a retry still shows its last error but has not failed, so check the state
                // too.
                Ok(JobView { error: Some(error), state, .. }) if state.is_final() || state == JobState::Running => {
                    return error;
                }
                Ok(JobView { state: JobState::Cancelled, .. }) => {
                    return ServiceError::new(Code::Cancelled, format!("job {job} was cancelled"));
                }
                Ok(view) if view.state.is_final() => break,
                // The job still appears to be running. Wait and ask again, because the result stream may end a moment
                // before the job does.
                Ok(_) => self.client.back_off(tries).await,
            }
        }
        let cause = root_cause(error);
        let message = format!(
            "the results of job {job} were interrupted ({cause}), but the job did not fail: request them again"
        );
        ServiceError::new(Code::ResultsInterrupted, message)
    }
}
