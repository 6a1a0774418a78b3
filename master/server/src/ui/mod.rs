//! The dashboard: the cluster in a browser.
//!
//! The master renders pages with the current state ([`overview`], [`jobs`], [`job`], [`node`], [`tryout`]). Parts that
//! change are sent again as the same HTML over an event stream ([`live`]), and a small script ([`assets`]) replaces
//! them. So each part has one template, most pages work without the script, and everything is escaped in the same way.
//! Actions are ordinary API requests with the session's cookie.

mod admin;
mod assets;
mod download;
mod estimates;
mod format;
mod grid;
mod handbook;
mod icons;
mod job;
mod job_parts;
mod jobs;
mod layout;
mod live;
pub(crate) mod login;
mod node;
mod overview;
mod plot;
mod results;
mod rows;
mod schedules;
mod stages;
#[cfg(test)]
mod tests;
mod timeline;
mod tryout;
mod words;
mod workbook;

use crate::feed::ClusterFeed;
use crate::web::endpoint::{Access, Endpoint};
use crate::web::limiter::StreamLimiter;
use crate::web::pages::PageSources;
use axum::extract::{Extension, FromRef, State};
use axum::http::HeaderMap;
use axum::response::Response;
use quipu_api::api::DOCS_PATH;
use quipu_api::service::{Code, JobService, JobView, NodeView, ServiceError};
use quipu_master_access::audit::AuditLog;
use quipu_master_access::permits::NamespacePermits;
use quipu_spec::access::Caller;
use quipu_spec::ids::JobId;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

pub(crate) struct Ui {
    pub(crate) service: Arc<dyn JobService>,
    pub(crate) feed: Arc<ClusterFeed>,
    /// The limiter of streams, shared with the API.
    pub(crate) streams: Arc<StreamLimiter>,
    pub(crate) sources: PageSources,
    pub(crate) audit: Option<AuditLog>,
    /// The chapters of the manual, rendered on the first request for a chapter.
    pub(crate) chapters: OnceLock<Vec<handbook::Chapter>>,
    /// Permits that limit concurrent searches, and concurrent previews of results with their charts.
    pub(crate) permits: NamespacePermits,
    pub(crate) keep_alive: Duration,
    pub(crate) stop: CancellationToken,
}

quipu_spec::impl_send_sync!(Ui { service, feed, streams, sources, audit, chapters, permits, keep_alive, stop });

type UiState = State<Arc<Ui>>;
type Who = Extension<Caller>;

pub(crate) fn endpoints<S>() -> Vec<Endpoint<S>>
where
    S: Clone + Send + Sync + 'static,
    Arc<Ui>: FromRef<S>,
{
    let read = Access::READ;
    vec![
        Endpoint::get("/", read, overview::page),
        Endpoint::get("/admin/uploads", read, admin::uploads),
        Endpoint::get("/admin/tokens", Access::OPERATE, admin::tokens),
        Endpoint::get("/admin/audit", Access::OPERATE, admin::audit).anywhere(),
        Endpoint::get("/admin/config", Access::OPERATE, admin::config).anywhere(),
        Endpoint::get(DOCS_PATH, read, handbook::api).anywhere(),
        Endpoint::get("/docs/", read, handbook::index).anywhere(),
        Endpoint::get("/docs/{file}", read, handbook::page).anywhere(),
        Endpoint::get("/docs/images/{file}", read, handbook::image).anywhere(),
        Endpoint::get("/jobs", read, jobs::page),
        Endpoint::get("/jobs/{job}", read, job::page),
        Endpoint::get("/nodes/{node}", read, node::page),
        Endpoint::get("/schedules", read, schedules::page),
        Endpoint::get("/try", read, tryout::page),
        Endpoint::get("/try/workbook", read, workbook::page),
        Endpoint::get("/ui/{build}/{file}", read, assets::file).anywhere(),
        Endpoint::get("/ui/jobs/{job}/results", read, results::fragment),
        Endpoint::get("/ui/jobs/{job}/results.csv", read, download::csv),
        Endpoint::get("/live/overview", read, live::overview),
        Endpoint::get("/live/jobs", read, live::jobs),
        Endpoint::get("/live/jobs/{job}", read, live::job),
        Endpoint::get("/live/nodes/{node}", read, live::node),
    ]
}

/// Renders a refusal as a page.
pub(crate) fn error_page(caller: &Caller, headers: &HeaderMap, error: &ServiceError) -> Response {
    let section = layout::Section::Elsewhere;
    layout::error_page(&layout::Frame { caller, headers, section, title: "Error", live: None, script: None }, error)
}

impl Ui {
    /// Returns a job that the caller may see; other jobs are reported as unknown.
    async fn job(&self, caller: &Caller, text: &str) -> Result<JobView, ServiceError> {
        let number = text.parse::<u64>().ok().filter(|number| number.to_string() == text);
        let Some(number) = number else { return Err(nothing(Code::UnknownJob, "job", text)) };
        let view = self.service.job(JobId(number)).await?;
        if caller.sees(&view.namespace) { Ok(view) } else { Err(nothing(Code::UnknownJob, "job", text)) }
    }

    async fn node(&self, text: &str) -> Result<NodeView, ServiceError> {
        let nodes = self.service.nodes().await?;
        nodes.into_iter().find(|node| node.id.as_str() == text).ok_or_else(|| nothing(Code::UnknownNode, "node", text))
    }
}

fn nothing(code: Code, what: &str, text: &str) -> ServiceError {
    ServiceError::new(code, format!("there is no {what} {:.70}", text.escape_debug().to_string()))
}
