//! Live updates of pages. Each event is a JSON object that maps the ids of the changed elements to their HTML.

use super::{Ui, UiState, Who, job, jobs, node, overview};
use crate::feed::{JobRate, event};
use crate::web::events::{event_stream, snapshots};
use crate::web::limiter::{StreamKind, StreamPermit, stopped};
use crate::web::refusal::Refusal;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, FromRef, FromRequestParts, Path, Query, State};
use axum::http::StatusCode;
use axum::http::request::Parts as RequestParts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use maud::{Markup, html};
use quipu_api::service::{Code, JobQuery, JobState, JobView, ServiceError};
use quipu_spec::access::Caller;
use quipu_spec::ids::JobId;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Minimum interval between two events of one stream.
const PERIOD: Duration = Duration::from_millis(500);
/// The interval at which a job without progress is rendered again, because its elapsed time changes.
const JOB_REFRESH: Duration = Duration::from_secs(2);
/// Interval at which the explanation of a job's state is refreshed.
const EXPLAIN_PERIOD: Duration = Duration::from_secs(5);
/// Polling interval of a job list or a node.
const POLL_PERIOD: Duration = Duration::from_secs(1);
const LIST_JOBS_MAX: usize = 50;

type Parts = Vec<(&'static str, Markup)>;

/// Remembers the parts of a page that were sent, so that each event has only the parts that changed.
#[derive(Default)]
struct SentParts {
    number: u64,
    parts: BTreeMap<&'static str, String>,
}

impl SentParts {
    fn news(&mut self, parts: Parts) -> Option<Bytes> {
        let mut new = serde_json::Map::new();
        for (id, markup) in parts {
            let html = markup.0;
            if self.parts.get(id) != Some(&html) {
                new.insert(id.into(), html.clone().into());
                self.parts.insert(id, html);
            }
        }
        if new.is_empty() {
            return None;
        }
        self.number += 1;
        Some(event(self.number, &serde_json::Value::Object(new).to_string()))
    }
}

fn refused(error: &ServiceError) -> Response {
    let status = StatusCode::from_u16(error.kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, error.message.clone()).into_response()
}

/// An extractor that acquires a watcher's stream permit.
pub(super) struct Watching(StreamPermit);

impl<S: Send + Sync> FromRequestParts<S> for Watching
where
    Arc<Ui>: FromRef<S>,
{
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut RequestParts, state: &S) -> Result<Self, Refusal> {
        let unknown = || Refusal::new(Code::NoCaller, "the request has no caller");
        let caller: &Caller = parts.extensions.get().ok_or_else(unknown)?;
        let connection = parts.extensions.get().cloned().unwrap_or_default();
        Arc::<Ui>::from_ref(state).streams.enter(StreamKind::Watch, caller, &connection).map(Self)
    }
}

fn respond(ui: &Ui, Watching(permit): Watching, news: BoxStream<'static, Bytes>) -> Response {
    event_stream(permit.hold(news.map(Ok).boxed(), stopped(&ui.stop), |error| error), ui.keep_alive)
}

/// `GET /live/overview`: streams the overview. All callers with the same rights get the same bytes.
pub(super) async fn overview(State(ui): UiState, Extension(caller): Who, permit: Watching) -> Response {
    let written = |view: &quipu_api::detail::ClusterView| {
        let parts = overview::parts(view).into_iter().map(|(id, markup)| (id.to_owned(), markup.0.into()));
        serde_json::Value::Object(parts.collect()).to_string()
    };
    let news = snapshots(ui.feed.watch(caller.namespace)).map(move |snapshot| snapshot.page(written));
    respond(&ui, permit, news.boxed())
}

/// `GET /live/jobs/{id}`: streams a job's page until the job has finished.
pub(super) async fn job(
    State(ui): UiState,
    Extension(caller): Who,
    Path(id): Path<String>,
    permit: Watching,
) -> Response {
    let watched = async {
        let view = ui.job(&caller, &id).await?;
        Ok((view.id, ui.service.watch(view.id).await?))
    };
    match watched.await {
        Ok((job, views)) => {
            let watching = JobWatch {
                ui: Arc::clone(&ui),
                caller,
                job,
                views,
                sent: SentParts::default(),
                rate: None,
                explained: None,
                ended: false,
            };
            respond(&ui, permit, watching.into_stream().boxed())
        }
        Err(error) => refused(&error),
    }
}

struct JobWatch {
    ui: Arc<Ui>,
    caller: Caller,
    job: JobId,
    views: BoxStream<'static, JobView>,
    sent: SentParts,
    rate: Option<JobRate>,
    /// The cached explanation of the job's state: when it was fetched, the state that it explains, and its lines.
    /// Caching it limits the number of queries to the dispatcher.
    explained: Option<(Instant, JobState, Vec<String>)>,
    ended: bool,
}

impl JobWatch {
    fn into_stream(self) -> impl Stream<Item = Bytes> + Send {
        stream::unfold(self, |mut watching| async {
            let news = watching.next().await?;
            Some((news, watching))
        })
    }

    async fn next(&mut self) -> Option<Bytes> {
        while !self.ended {
            if self.sent.number > 0 {
                sleep(PERIOD).await;
            }
            let view = match timeout(JOB_REFRESH, self.views.next()).await {
                Ok(view) => view?,
                // No update has arrived, so fetch the job's current view. If the job was removed, this ends the stream.
                Err(_) => self.ui.service.job(self.job).await.ok()?,
            };
            self.ended = view.state.is_final();
            let rows_per_s = self.rows_per_s(&view);
            let lines = self.explained(&view).await;
            let parts = job::parts(&self.ui, &self.caller, &view, rows_per_s, lines).await.ok()?;
            let parts = parts.into_iter().map(|(id, _, markup)| (id, markup)).collect();
            if let Some(news) = self.sent.news(parts) {
                return Some(news);
            }
        }
        None
    }

    async fn explained(&mut self, view: &JobView) -> Vec<String> {
        if let Some((at, state, lines)) = &self.explained
            && *state == view.state
            && at.elapsed() < EXPLAIN_PERIOD
        {
            return lines.clone();
        }
        // A job that was just removed has no explanation.
        let lines = self.ui.service.explain(view.id).await.unwrap_or_default();
        self.explained = Some((Instant::now(), view.state, lines.clone()));
        lines
    }

    /// Returns the job's rate over the last few seconds, or its average rate if it is not running.
    fn rows_per_s(&mut self, view: &JobView) -> f64 {
        let average = view.rows_done as f64 * 1000.0 / view.elapsed_ms.max(1) as f64;
        if view.state != JobState::Running {
            return average;
        }
        let now = Instant::now();
        let rows_per_s = self.rate.as_ref().map_or(average, |before| before.next(view.rows_done, now));
        self.rate = Some(JobRate { at: now, rows: view.rows_done, rows_per_s });
        rows_per_s
    }
}

pub(super) async fn node(
    State(ui): UiState,
    Extension(caller): Who,
    Path(id): Path<String>,
    permit: Watching,
) -> Response {
    if let Err(error) = ui.node(&id).await {
        return refused(&error);
    }
    let watching = (Arc::clone(&ui), caller, id, SentParts::default());
    let news = stream::unfold(watching, |(ui, caller, id, mut sent)| async move {
        loop {
            if sent.number > 0 {
                sleep(POLL_PERIOD).await;
            }
            let (_, parts) = node::parts(&ui, &caller, &id).await.ok()?;
            if let Some(news) = sent.news(parts) {
                return Some((news, (ui, caller, id, sent)));
            }
        }
    });
    respond(&ui, permit, news.boxed())
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Listed {
    #[serde(default)]
    ids: String,
    newest: Option<u64>,
}

/// `GET /live/jobs?ids=3,2,1&newest=3`: streams the rows of the list, and whether there are newer jobs.
pub(super) async fn jobs(
    State(ui): UiState,
    Extension(caller): Who,
    listed: Result<Query<Listed>, QueryRejection>,
    permit: Watching,
) -> Response {
    let listed = listed.map(|Query(listed)| listed).unwrap_or_default();
    let mut views = Vec::new();
    for id in listed.ids.split(',').filter(|id| !id.is_empty()).take(LIST_JOBS_MAX) {
        // Jobs that were removed in the meantime are left out.
        views.extend(ui.job(&caller, id).await.ok());
    }
    let watching = ListWatch { ui: Arc::clone(&ui), caller, views, newest: listed.newest, sent: SentParts::default() };
    let news = stream::unfold(watching, |mut watching| async {
        let news = watching.next().await?;
        Some((news, watching))
    });
    respond(&ui, permit, news.boxed())
}

struct ListWatch {
    ui: Arc<Ui>,
    caller: Caller,
    views: Vec<JobView>,
    newest: Option<u64>,
    sent: SentParts,
}

impl ListWatch {
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if self.sent.number > 0 {
                sleep(POLL_PERIOD).await;
            }
            for view in self.views.iter_mut().filter(|view| !view.state.is_final()) {
                if let Ok(now) = self.ui.service.job(view.id).await {
                    *view = now;
                }
            }
            let mut parts = Vec::new();
            if !self.views.is_empty() {
                parts.push(("list", jobs::table(&self.views)));
            }
            if let Some(newest) = self.newest {
                let query = JobQuery {
                    limit: 1,
                    newest_first: true,
                    namespace: self.caller.namespace.clone(),
                    ..JobQuery::default()
                };
                let last = self.ui.service.jobs(query).await.ok()?.first().map_or(0, |job| job.id.0);
                let newer = html! { @if last > newest { p.newer { a href="/jobs" { "Show new jobs" } } } };
                parts.push(("newer", newer));
            }
            if parts.is_empty() {
                return None;
            }
            if let Some(news) = self.sent.news(parts) {
                return Some(news);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SentParts;
    use maud::html;

    #[test]
    fn live_update_sends_only_the_changed_parts_of_a_page() {
        let mut sent = SentParts::default();
        let first = sent.news(vec![("a", html! { b { "1" } }), ("b", html! { "2" })]).unwrap();
        assert_eq!(&*first, b"id: 1\ndata: {\"a\":\"<b>1</b>\",\"b\":\"2\"}\n\n".as_slice());
        assert!(sent.news(vec![("a", html! { b { "1" } })]).is_none());
        let line_ends = sent.news(vec![("a", html! { "x\ny" }), ("b", html! { "2" })]).unwrap();
        assert_eq!(&*line_ends, b"id: 2\ndata: {\"a\":\"x\\ny\"}\n\n".as_slice());
    }
}
