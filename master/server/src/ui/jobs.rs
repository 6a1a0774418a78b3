//! The list of jobs, newest first.

use super::layout::{self, Frame, Section};
use super::{Ui, UiState, Who, format, icons, overview, words};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use quipu_api::service::{JobQuery, JobState, JobView, ServiceError};
use quipu_spec::access::{AccessRole, Caller};
use quipu_spec::ids::{JobId, ScheduleId, TokenId};
use serde::Deserialize;

const PAGE_JOBS: usize = 25;
const WORDS_MAX: usize = 8;
/// Maximum number of jobs that one request scans for a text, a kind or an owner, which are not indexed. The next page
/// continues the scan.
const SEARCHED_MAX: usize = 1_000;

/// The parameters of the page; invalid ones are ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Asked {
    state: String,
    /// Search words, which must occur in a job's id, name or labels.
    q: String,
    name: String,
    /// A label filter, as `KEY=VALUE`.
    label: String,
    kind: String,
    namespace: String,
    /// The name or the number of the token that a job was submitted with.
    owner: String,
    schedule: String,
    before: String,
}

impl Asked {
    fn query(&self, caller: &Caller) -> JobQuery {
        let label = self.label.trim().split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        let is_search = !(self.q.is_empty() && self.kind.is_empty() && self.owner.is_empty());
        JobQuery {
            after: self.before.parse().ok().map(JobId),
            // Fetch one job more than a page shows, to find out whether there is a next page.
            limit: if is_search { SEARCHED_MAX } else { PAGE_JOBS + 1 },
            newest_first: true,
            states: JobState::ALL.into_iter().filter(|state| state.name() == self.state).collect(),
            name: Some(self.name.trim().to_owned()).filter(|name| !name.is_empty()),
            labels: label.into_iter().collect(),
            namespace: caller.namespace.clone().or_else(|| self.namespace.trim().parse().ok()),
            schedule: self.schedule.parse().ok().map(ScheduleId),
            ..JobQuery::default()
        }
    }

    /// Returns the jobs of the page, and the job after which the next page begins.
    async fn find(&self, ui: &Ui, caller: &Caller) -> Result<(Vec<JobView>, Option<JobId>), ServiceError> {
        let query = self.query(caller);
        let limit = query.limit;
        let mut jobs = ui.service.jobs(query).await?;
        let searched_to = jobs.get(limit - 1).map(|job| job.id);
        let words: Vec<String> = self.q.split_whitespace().take(WORDS_MAX).map(str::to_lowercase).collect();
        if let Some(owners) = self.owners(ui, caller).await? {
            jobs.retain(|job| job.owner.is_some_and(|owner| owners.contains(&owner)));
        }
        jobs.retain(|job| {
            let text = format!("#{} {} {}", job.id, words::title(job), labels(job)).to_lowercase();
            (self.kind.is_empty() || job.kind == self.kind) && words.iter().all(|word| text.contains(word))
        });
        let next = if jobs.len() > PAGE_JOBS { Some(jobs[PAGE_JOBS - 1].id) } else { searched_to };
        jobs.truncate(PAGE_JOBS);
        Ok((jobs, next))
    }

    /// Resolves the `owner` filter to tokens. A caller who may not list tokens can filter only by their own token.
    async fn owners(&self, ui: &Ui, caller: &Caller) -> Result<Option<Vec<TokenId>>, ServiceError> {
        let asked = self.owner.trim();
        if asked.is_empty() {
            return Ok(None);
        }
        let own = if *caller.name == *asked { caller.token } else { None };
        let mut owners: Vec<TokenId> = asked.parse().ok().map(TokenId).into_iter().chain(own).collect();
        if caller.role == AccessRole::Operate && caller.namespace.is_none() {
            owners.extend(ui.service.tokens().await?.iter().filter(|token| token.name == asked).map(|token| token.id));
        }
        Ok(Some(owners))
    }

    fn link(&self, state: &str, before: Option<JobId>) -> String {
        let before = before.map(|job| job.to_string()).unwrap_or_default();
        let members: [(&str, &str); 9] = [
            ("state", state),
            ("q", &self.q),
            ("name", &self.name),
            ("label", &self.label),
            ("kind", &self.kind),
            ("namespace", &self.namespace),
            ("owner", &self.owner),
            ("schedule", &self.schedule),
            ("before", &before),
        ];
        let given = members.into_iter().filter(|(_, value)| !value.is_empty());
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish();
        if query.is_empty() { "/jobs".into() } else { format!("/jobs?{query}") }
    }

    fn form(&self, caller: &Caller) -> Markup {
        html! {
            form method="get" action="/jobs" role="search" autocomplete="off" {
                @for (name, value) in [("state", &self.state), ("name", &self.name), ("schedule", &self.schedule)] {
                    @if !value.is_empty() { input type="hidden" name=(name) value=(value); }
                }
                input name="q" type="search" value=(self.q) aria-label="Text" placeholder="Any text";
                input name="label" type="search" value=(self.label) aria-label="Label" placeholder="label=value" pattern=".+=.*";
                @if caller.namespace.is_none() {
                    input name="namespace" type="search" value=(self.namespace) aria-label="Namespace" placeholder="Namespace";
                }
                input name="owner" type="search" value=(self.owner) aria-label="Owner" placeholder="Owner's token";
                select name="kind" aria-label="Kind" {
                    option value="" { "Any kind" }
                    @for kind in ["eval", "map", "sweep", "sample"] { option selected[self.kind == kind] { (kind) } }
                }
                button type="submit" { "Find" }
            }
        }
    }
}

fn labels(job: &JobView) -> String {
    job.labels.iter().map(|(key, value)| format!("{key}={value} ")).collect()
}

/// Renders the actions for the selected jobs. The page's script reveals them.
fn bulk() -> Markup {
    html! {
        div.actions id="bulk" hidden {
            label { input id="all" type="checkbox"; " All on this page" }
            button type="button" data-change="pause" data-done="paused" { "Pause" }
            button type="button" data-change="resume" data-done="resumed" { "Resume" }
            button.danger type="button" data-change="cancel" data-done="cancelled" data-warning="Their progress will be lost." { "Cancel" }
            button.danger type="button" data-change="forget" data-done="forgotten" data-warning="This deletes the jobs and their results, and cannot be undone." { "Forget" }
        }
    }
}

/// The state filters, each as its value in the URL and its label.
const FILTERS: [(&str, &str); 8] = [
    ("", "All"),
    ("running", "Running"),
    ("queued", "Queued"),
    ("waiting", "Waiting"),
    ("scheduled", "Scheduled"),
    ("succeeded", "Succeeded"),
    ("failed", "Failed"),
    ("cancelled", "Cancelled"),
];

pub(super) async fn page(
    State(ui): UiState,
    Extension(caller): Who,
    headers: HeaderMap,
    asked: Result<Query<Asked>, QueryRejection>,
) -> Response {
    let asked = asked.map(|Query(asked)| asked).unwrap_or_default();
    let mut frame = Frame { script: Some("jobs.js"), ..Frame::plain(&caller, &headers, Section::Jobs, "Jobs") };
    let (jobs, next) = match asked.find(&ui, &caller).await {
        Ok(found) => found,
        Err(error) => return layout::error_page(&frame, &error),
    };
    let ids: Vec<String> = jobs.iter().map(|job| job.id.to_string()).collect();
    let newest = if asked.before.is_empty() {
        let query =
            JobQuery { namespace: caller.namespace.clone(), limit: 1, newest_first: true, ..JobQuery::default() };
        let newest = ui.service.jobs(query).await.unwrap_or_default();
        format!("&newest={}", newest.first().map_or(0, |job| job.id.0))
    } else {
        String::new()
    };
    frame.live = Some(format!("/live/jobs?ids={}{newest}", ids.join(",")));
    let content = html! {
        div.heading { h1 { "Jobs" } }
        div.filters {
            nav aria-label="Filter by state" {
                ul {
                    @for (state, text) in FILTERS {
                        li {
                            a href=(asked.link(state, None)) aria-current=[(asked.state == state).then_some("true")] { (text) }
                        }
                    }
                }
            }
            (asked.form(&caller))
        }
        div id="newer" aria-live="polite" {}
        @if jobs.is_empty() {
            div.empty {
                @if asked.link(&asked.state, None) == "/jobs" && asked.before.is_empty() {
                    p { "No job has been submitted yet." }
                    p { a href="/try" { "Try a formula" } ", or use the command line: " code { "quipu submit eval '1 + 2'" } "." }
                } @else {
                    p { "No jobs match." @if next.is_some() { " Older ones have not been searched yet." } }
                    p { a href="/jobs" { "Show all jobs" } }
                }
            }
        } @else {
            section { @if caller.role >= AccessRole::Submit { (bulk()) } div id="list" { (table(&jobs)) } }
        }
        @if next.is_some() || !asked.before.is_empty() {
            nav.pages aria-label="Pages of jobs" {
                @if !asked.before.is_empty() { a.button href=(asked.link(&asked.state, None)) { "Newest" } }
                @if next.is_some() { a.button href=(asked.link(&asked.state, next)) rel="next" { "Older" } }
            }
        }
    };
    layout::page(&frame, &content)
}

pub(super) fn table(jobs: &[JobView]) -> Markup {
    html! {
        table.jobs {
            caption.visually-hidden { "Jobs, newest first" }
            thead {
                tr {
                    th scope="col" { "Job" }
                    th scope="col" { "State" }
                    th.wide scope="col" { "Progress" }
                    th.num scope="col" { "Rows" }
                    th.num scope="col" { "Failed" }
                    th.num scope="col" { "Time" }
                    th scope="col" { "Submitted" }
                }
            }
            tbody { @for job in jobs { (row(job)) } }
        }
    }
}

fn row(job: &JobView) -> Markup {
    html! {
        tr data-key={ "job-" (job.id) } {
            th scope="row" {
                input.pick type="checkbox" value=(job.id) aria-label={ "Select job " (job.id) };
                a.name href={ "/jobs/" (job.id) } { (words::title(job)) }
                span.sub.wrap {
                    span.kind { (job.kind) } " #" (job.id)
                    @if !job.namespace.is_default() { " in " (job.namespace) }
                    " " (labels(job))
                }
            }
            td data-label="State" { (icons::job(job)) }
            td.wide data-label="Progress" { div.bar { (overview::progress(job)) span.num { (words::done(job)) } } }
            td.num data-label="Rows" { (job.rows_total.map_or_else(|| "–".into(), format::count)) }
            td.num data-label="Failed" {
                @if job.rows_failed > 0 { span.bad { (format::count(job.rows_failed)) } } @else { "0" }
            }
            td.num data-label="Time" { (format::duration(job.elapsed_ms)) }
            td data-label="Submitted" { (time(job.submitted_at_ms)) }
        }
    }
}

/// Renders a timestamp, which the page's script converts to local time.
pub(super) fn time(unix_ms: u64) -> Markup {
    html! { time datetime=(format::iso(unix_ms)) { (format::moment(unix_ms)) } }
}
