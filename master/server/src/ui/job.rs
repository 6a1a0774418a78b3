//! The page of a job: its formula, progress, attempts and results.

use super::layout::{self, Frame, Section};
use super::{Ui, UiState, Who, format, grid, icons, job_parts, overview, results, stages, timeline, words};
use axum::extract::{Extension, Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use quipu_api::service::{JobState, JobView, ServiceError};
use quipu_master_store::sequencer::unix_ms;
use quipu_spec::access::{AccessRole, Caller};
use quipu_spec::ids::JobId;

/// The live parts of the page: each with its element's id, its section's heading if any, and its markup.
type Parts = Vec<(&'static str, Option<&'static str>, Markup)>;

pub(super) async fn page(
    State(ui): UiState,
    Extension(caller): Who,
    headers: HeaderMap,
    Path(id): Path<String>,
) -> Response {
    let title = format!("Job {id:.20}");
    let mut frame =
        Frame { caller: &caller, headers: &headers, section: Section::Jobs, title: &title, live: None, script: None };
    match content(&ui, &caller, &id, &mut frame).await {
        Ok(content) => layout::page(&frame, &content),
        Err(error) => layout::error_page(&frame, &error),
    }
}

async fn content(ui: &Ui, caller: &Caller, id: &str, frame: &mut Frame<'_>) -> Result<Markup, ServiceError> {
    let view = ui.job(caller, id).await?;
    if !view.state.is_final() {
        frame.live = Some(format!("/live/jobs/{}", view.id));
    }
    let detail = ui.service.job_detail(view.id).await?;
    let rows_per_s = view.rows_done as f64 * 1000.0 / view.elapsed_ms.max(1) as f64;
    let lines = ui.service.explain(view.id).await.unwrap_or_default();
    let parts = parts(ui, caller, &view, rows_per_s, lines).await?;
    Ok(html! {
        nav.crumbs aria-label="Breadcrumb" {
            a href="/jobs" { "Jobs" } " / " span aria-current="page" { "Job " (view.id) }
        }
        @for (id, head, part) in parts {
            @match (id, head) {
                ("summary", _) => { p.visually-hidden id="summary" aria-live="polite" { (part) } }
                (id, None) => { div id=(id) { (part) } }
                ("shards" | "attempts", Some(head)) => {
                    details.fold open[!view.state.is_final()] { summary { h2 { (head) } } div id=(id) { (part) } }
                }
                (id, Some(head)) => {
                    section aria-labelledby={ (id) "-title" } hidden[part.0.is_empty()] {
                        h2 id={ (id) "-title" } { (head) }
                        div id=(id) { (part) }
                    }
                }
            }
            // The formula is shown after the results and the failed rows.
            @if id == "errors" {
                section aria-labelledby="formula-title" {
                    h2 id="formula-title" { "Formula" }
                    (job_parts::detail(&view, &detail))
                }
            }
        }
    })
}

pub(super) async fn parts(
    ui: &Ui,
    caller: &Caller,
    view: &JobView,
    rows_per_s: f64,
    lines: Vec<String>,
) -> Result<Parts, ServiceError> {
    let shards = ui.service.job_shards(view.id).await?;
    let attempts = ui.service.job_attempts(view.id).await?;
    let mut parts: Parts = vec![
        ("summary", None, summary(view)),
        ("head", None, head(view, caller.role >= AccessRole::Submit)),
        ("why", None, explained(&lines, view.state != JobState::Running && !view.state.is_final())),
        ("progress", None, progress(view, rows_per_s)),
    ];
    let results = if view.has_results() { results::preview(ui, view).await } else { Markup::default() };
    parts.push(("results", Some("Results"), results));
    parts.push(("stages", Some("Stages"), stages::table(&attempts.stages)));
    parts.push(("errors", Some("Failed rows"), errors(view)));
    parts.push(("shards", Some("Shards"), grid::grid(view, &shards)));
    parts.push(("attempts", Some("Attempts"), timeline::timeline(&attempts, view.submitted_at_ms, unix_ms())));
    parts.push(("explain", Some("Scheduling status"), explained(&lines, view.state == JobState::Running)));
    Ok(parts)
}

fn summary(view: &JobView) -> Markup {
    // Round progress down to quarters, so that a screen reader does not announce every row.
    let quarter =
        view.completion().and_then(|(done, total)| done.saturating_mul(4).checked_div(total)).map(|part| part * 25);
    html! {
        "Job " (view.id) " is " (view.state.name())
        @if let (JobState::Running, Some(quarter)) = (view.state, quarter) { ", " (quarter) " % done" }
    }
}

fn head(view: &JobView, may_change: bool) -> Markup {
    let path = format!("/v1/jobs/{}", view.id);
    html! {
        div.heading {
            div.title {
                h1 { (words::title(view)) }
                span.kind { (view.kind) }
                (icons::job(view))
            }
            div.actions {
                @if view.has_results() {
                    a.button href=(super::download::path(view)) download=(results::file_name(view)) { "Download results" }
                }
                @if may_change {
                    @if view.state.is_final() {
                        button type="button" data-key="retry" data-action="POST" data-path={ (path) ":retry" } data-follow="/jobs/" { "Run again" }
                        button.danger type="button" data-key="forget" data-action="DELETE" data-path=(path) data-next="/jobs"
                            data-confirm={ "Forget job " (view.id) "? This deletes the job and its results, and cannot be undone." }
                            data-yes="Forget job" data-no="Keep job" { "Forget" }
                    } @else {
                        @let (action, word) = if view.paused { ("resume", "Resume") } else { ("pause", "Pause") };
                        button type="button" data-key=(action) data-action="POST" data-path={ (path) ":" (action) }
                            data-next={ "/jobs/" (view.id) } { (word) }
                        button.danger type="button" data-key="cancel" data-action="POST" data-path={ (path) ":cancel" }
                            data-confirm={ "Cancel job " (view.id) "? Its progress will be lost." }
                            data-yes="Cancel job" data-no="Keep running"
                            data-done={ "Job " (view.id) " is being cancelled" } { "Cancel" }
                    }
                }
            }
        }
        @if let Some(error) = &view.error {
            @if view.state != JobState::Cancelled {
                p.error { (words::sentence(&error.message)) " " code { (error.code) } }
            }
        }
    }
}

fn progress(view: &JobView, rows_per_s: f64) -> Markup {
    let left = view.rows_total.map(|total| total.saturating_sub(view.rows_done)).filter(|left| *left > 0);
    let can_estimate = view.state == JobState::Running && view.progress.is_none() && rows_per_s > 0.0;
    let left_ms = if can_estimate { left.map(|left| (left as f64 / rows_per_s * 1000.0) as u64) } else { None };
    html! {
        div.card.progress-card {
            div.bar { (overview::progress(view)) span.num.strong { (words::done(view)) } }
            dl.wide-facts {
                @if let Some(progress) = &view.progress { div.span { dt { "Stage" } dd { (progress) } } }
                div.span {
                    dt { "Rows" }
                    dd { (format::count(view.rows_done)) @if let Some(total) = view.rows_total { span.of { " of " (format::count(total)) } } }
                }
                @if matches!(view.state, JobState::Running | JobState::Succeeded) && words::is_in_rows_stage(view) {
                    div { dt { @if view.state.is_final() { "Average rate" } @else { "Rate" } } dd { (format::rate(rows_per_s)) } }
                }
                div { dt { "Time" } dd { (format::duration(view.elapsed_ms)) } }
                @if let Some(ms) = left_ms { div { dt { "Time left" } dd { "≈\u{202f}" (format::duration(ms)) } } }
                div { dt { "Failed rows" } dd.bad[view.rows_failed > 0] { (format::count(view.rows_failed)) } }
                div { dt { "Submitted" } dd { (super::jobs::time(view.submitted_at_ms)) } }
                @if let Some(ended) = view.ended_at_ms { div { dt { "Ended" } dd { (super::jobs::time(ended)) } } }
                @if let (JobState::Scheduled, Some(at)) = (view.state, view.not_before_ms) {
                    div { dt { "Due" } dd { (super::jobs::time(at)) } }
                }
            }
        }
    }
}

fn errors(view: &JobView) -> Markup {
    // Omit the list of failed rows if the error banner already shows the only failed row.
    let is_shown = view.state == JobState::Failed
        && !view.has_results()
        && view.row_errors.len() == 1
        && view.error.as_ref().is_some_and(|error| error.message.contains(&view.row_errors[0].message));
    if view.row_errors.is_empty() || is_shown {
        return Markup::default();
    }
    let shown = view.row_errors.len() as u64;
    html! {
        @if view.rows_failed > shown {
            p.note { "The first " (shown) " of " (format::count(view.rows_failed)) " rows that failed." }
        }
        table {
            caption.visually-hidden { "Rows that failed" }
            thead { tr { th.num scope="col" { "Row" } th scope="col" { "Error" } th scope="col" { "Message" } } }
            tbody {
                @for error in &view.row_errors {
                    tr data-key={ "row-" (error.row) } {
                        th.num scope="row" { (format::count(error.row + 1)) }
                        td data-label="Error" { code { (error.code) } }
                        td.wrap data-label="Message" { (error.message) }
                    }
                }
            }
        }
    }
}

fn explained(lines: &[String], is_shown: bool) -> Markup {
    html! {
        @if is_shown && !lines.is_empty() {
            ul.plain { @for line in lines { li { (words::sentence(line)) } } }
        }
    }
}

pub(super) fn link(job: JobId) -> Markup {
    html! { a href={ "/jobs/" (job) } { "job " (job) } }
}
