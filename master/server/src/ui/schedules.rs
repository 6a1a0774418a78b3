//! The page that lists schedules, each with the outcome of its last run and the time of its next run.

use super::{UiState, Who, icons, job, jobs, layout, words};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use layout::{Frame, Section};
use maud::{Markup, html};
use quipu_api::service::ScheduleView;
use quipu_spec::access::AccessRole;

/// Maximum number of schedules on the page. Failing ones come first.
const SHOWN_MAX: usize = 500;

pub(super) async fn page(State(ui): UiState, axum::Extension(caller): Who, headers: HeaderMap) -> Response {
    let (caller, headers) = (&caller, &headers);
    let frame = Frame { caller, headers, section: Section::Schedules, title: "Schedules", live: None, script: None };
    let mut schedules = match ui.service.schedules(caller.namespace.as_ref()).await {
        Ok(schedules) => schedules,
        Err(error) => return layout::error_page(&frame, &error),
    };
    schedules.sort_by_key(|schedule| (std::cmp::Reverse(schedule.failures_in_a_row), schedule.id));
    let content = html! {
        div.heading { h1 { "Schedules" } }
        @if schedules.is_empty() {
            div.empty {
                p { "There are no schedules." }
                p { "Create one on the command line: " code { "quipu submit eval '1 + 2' --cron @daily" } "." }
            }
        } @else {
            (table(&schedules[..schedules.len().min(SHOWN_MAX)], caller.role >= AccessRole::Submit))
            @if schedules.len() > SHOWN_MAX {
                p { "There are " (schedules.len()) "; " code { "quipu schedule list" } " lists all of them." }
            }
        }
    };
    layout::page(&frame, &content)
}

pub(super) fn table(schedules: &[ScheduleView], may_change: bool) -> Markup {
    html! {
        table.jobs {
            caption.visually-hidden { "Schedules, failing ones first" }
            thead {
                tr {
                    th scope="col" { "Schedule" }
                    th scope="col" { "Last run" }
                    th scope="col" { "Next run" }
                    th.num scope="col" { "Runs" }
                    th.num scope="col" { "Missed" }
                    @if may_change { th scope="col" { "Actions" } }
                }
            }
            tbody { @for schedule in schedules { (row(schedule, may_change)) } }
        }
    }
}

fn row(schedule: &ScheduleView, may_change: bool) -> Markup {
    let ScheduleView { id, spec, refused, last_end, .. } = schedule;
    html! {
        tr {
            th scope="row" {
                a.name href={ "/jobs?schedule=" (id) } { (spec.job.name.as_deref().unwrap_or(spec.job.kind.name())) }
                span.sub { "#" (id) " " code { (spec.cron) } " " (spec.time_zone) }
            }
            td data-label="Last run" {
                @if let Some(run) = refused {
                    span.bad { "rejected: " (run.error.message) }
                } @else if let Some(end) = last_end {
                    (icons::job_state(end.state)) " " (job::link(end.job))
                    @if let Some(error) = &end.error { span.sub { (words::sentence(&error.message)) } }
                } @else { "–" }
                @if schedule.failures_in_a_row > 1 { span.sub { (schedule.failures_in_a_row) " consecutive failures" } }
            }
            td data-label="Next run" {
                @if schedule.paused { "paused" }
                @else if let Some(at_ms) = schedule.next_at_ms { (jobs::time(at_ms)) }
                @else { "never" }
            }
            td.num data-label="Runs" { (schedule.runs) }
            td.num data-label="Missed" { (schedule.missed) }
            @if may_change { td.wide { (actions(schedule)) } }
        }
    }
}

fn actions(schedule: &ScheduleView) -> Markup {
    let path = format!("/v1/schedules/{}", schedule.id);
    let (action, word) = if schedule.paused { ("resume", "Resume") } else { ("pause", "Pause") };
    html! {
        div.actions {
            button type="button" data-action="POST" data-path={ (path) ":run" } data-follow="/jobs/" { "Run now" }
            button type="button" data-action="POST" data-path={ (path) ":" (action) } data-next="/schedules" { (word) }
            button.danger type="button" data-action="DELETE" data-path=(path) data-next="/schedules"
                data-confirm={ "Remove schedule " (schedule.id) "? Its jobs are kept." }
                data-yes="Remove schedule" data-no="Keep schedule" { "Remove" }
        }
    }
}
