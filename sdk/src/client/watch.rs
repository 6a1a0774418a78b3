//! Watches a job's progress, and reconnects after a lost connection.

use super::failure::root_cause;
use super::sse::SseParser;
use super::{Busy, HttpClient};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use quipu_api::api::JOBS_PATH;
use quipu_api::service::{Code, JobState, JobView, ServiceError};
use quipu_spec::ids::JobId;
use reqwest::Method;
use reqwest::header::ACCEPT;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The lifetime after which a connection counts as healthy, even if the job made no progress. Losing such a connection
/// resets the count of failed tries.
const GOOD_CONNECTION: Duration = Duration::from_secs(30);

type Chunks = BoxStream<'static, reqwest::Result<Bytes>>;

struct Watch {
    client: HttpClient,
    job: JobId,
    chunks: Chunks,
    parser: SseParser,
    opened: Instant,
    last_id: String,
    /// The job's last seen state and progress, which distinguish a real change from a repeated event.
    seen: Option<(JobState, u64)>,
    /// The number of connections lost since the job's state or progress last changed.
    losses: u32,
    /// When the job's state or progress last changed.
    changed_at: Instant,
    ended: bool,
}

/// Streams the job's current view, and a new one at each change. An error of the first request is returned immediately.
pub(super) async fn watch(client: HttpClient, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError> {
    let client = client.following();
    let chunks = open(&client, job, "").await?;
    let watch = Watch {
        client,
        job,
        chunks,
        parser: SseParser::default(),
        opened: Instant::now(),
        last_id: String::new(),
        seen: None,
        losses: 0,
        changed_at: Instant::now(),
        ended: false,
    };
    let views = stream::unfold(watch, |mut watch| async {
        let view = watch.next().await?;
        Some((view, watch))
    });
    Ok(views.boxed())
}

async fn open(client: &HttpClient, job: JobId, last_id: &str) -> Result<Chunks, ServiceError> {
    let make = || {
        let request = client.request(Method::GET, &format!("{JOBS_PATH}/{job}/events"));
        let request = request.header(ACCEPT, "text/event-stream");
        if last_id.is_empty() { request } else { request.header("last-event-id", last_id) }
    };
    let response = client.send(&make, Busy::Wait).await?;
    Ok(response.bytes_stream().boxed())
}

impl Watch {
    /// Returns the next view, or `None` after the final one or when the watch has given up.
    async fn next(&mut self) -> Option<JobView> {
        while !self.ended {
            while let Some(event) = self.parser.next() {
                self.last_id = event.id;
                match serde_json::from_str::<JobView>(&event.data) {
                    Ok(view) => return Some(self.take(view)),
                    Err(error) => tracing::warn!(job_id = %self.job, %error, "event not understood"),
                }
            }
            let lost = match timeout(self.client.timeouts.event_idle, self.chunks.next()).await {
                Ok(Some(Ok(chunk))) => match self.parser.push(&chunk) {
                    Ok(()) => continue,
                    Err(error) => error.to_string(),
                },
                Ok(Some(Err(error))) => root_cause(&error),
                Ok(None) => "the stream ended early".to_owned(),
                Err(_) => "nothing came".to_owned(),
            };
            if let Err(error) = self.reopen(&lost).await {
                tracing::warn!(job_id = %self.job, %error, "watch given up");
                self.ended = true;
            }
        }
        None
    }

    fn take(&mut self, view: JobView) -> JobView {
        let progress = Some((view.state, view.completion().map_or(view.rows_done, |(done, _)| done)));
        if self.seen != progress {
            self.seen = progress;
            (self.losses, self.changed_at) = (0, Instant::now());
        }
        self.ended = view.state.is_final();
        view
    }

    async fn reopen(&mut self, lost: &str) -> Result<(), ServiceError> {
        if self.opened.elapsed() >= GOOD_CONNECTION {
            (self.losses, self.changed_at) = (0, Instant::now());
        }
        self.losses += 1;
        tracing::debug!(job_id = %self.job, losses = self.losses, error = lost, "watch lost");
        let timeouts = &self.client.timeouts;
        if self.losses >= timeouts.tries_max && self.changed_at.elapsed() >= timeouts.restart_patience {
            let message = format!("watch job {}: {lost}, {} times in a row", self.job, self.losses);
            return Err(ServiceError::new(Code::WatchLost, message));
        }
        self.client.back_off(self.losses).await;
        self.chunks = open(&self.client, self.job, &self.last_id).await?;
        self.parser = SseParser::default();
        self.opened = Instant::now();
        Ok(())
    }
}
