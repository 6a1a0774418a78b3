//! The page of a node: its properties, its attempts, and a button to drain it.

use super::layout::{self, Frame, Section};
use super::{Ui, UiState, Who, format, icons, overview, timeline, words};
use crate::web::visible::visible_attempts;
use axum::extract::{Extension, Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use quipu_api::detail::NodeAttempt;
use quipu_api::service::{NodeState, NodeView, ServiceError};
use quipu_spec::access::{AccessRole, Caller};
use quipu_spec::ids::Role;

pub(super) async fn page(
    State(ui): UiState,
    Extension(caller): Who,
    headers: HeaderMap,
    Path(id): Path<String>,
) -> Response {
    let title = format!("Node {id:.64}");
    let mut frame = Frame {
        caller: &caller,
        headers: &headers,
        section: Section::Elsewhere,
        title: &title,
        live: None,
        script: None,
    };
    match parts(&ui, &caller, &id).await {
        Ok((node, parts)) => {
            frame.live = Some(format!("/live/nodes/{}", node.id));
            let content = content(&node, parts);
            layout::page(&frame, &content)
        }
        Err(error) => layout::error_page(&frame, &error),
    }
}

fn content(node: &NodeView, parts: Vec<(&'static str, Markup)>) -> Markup {
    html! {
        nav.crumbs aria-label="Breadcrumb" { a href="/" { "Overview" } " / " span aria-current="page" { (node.id) } }
        @for (id, part) in parts {
            @match id {
                "summary" => { p.visually-hidden id="summary" aria-live="polite" { (part) } }
                "attempts" => {
                    section aria-labelledby="attempts-title" {
                        h2 id="attempts-title" { "Latest attempts" }
                        div id="attempts" { (part) }
                    }
                }
                id => { div id=(id) { (part) } }
            }
        }
    }
}

pub(super) async fn parts(
    ui: &Ui,
    caller: &Caller,
    id: &str,
) -> Result<(NodeView, Vec<(&'static str, Markup)>), ServiceError> {
    let node = ui.node(id).await?;
    let attempts = visible_attempts(&*ui.service, caller, node.id.clone()).await?;
    let parts = vec![
        ("summary", html! { (node.id) " is " (words::state(&node).1) }),
        ("head", head(&node, may_drain(caller))),
        ("facts", facts(&node)),
        ("attempts", latest(&node, &attempts)),
    ];
    Ok((node, parts))
}

/// Returns whether the caller may drain nodes. Draining affects all namespaces, so a caller that is limited to one
/// namespace may not.
pub(super) fn may_drain(caller: &Caller) -> bool {
    caller.role >= AccessRole::Operate && caller.namespace.is_none()
}

fn head(node: &NodeView, may_drain: bool) -> Markup {
    html! {
        div.heading {
            div.title { h1.mono { (node.id) } (icons::node_state(node)) }
            @if may_drain && node.role == Role::Worker && node.state == NodeState::Up {
                button type="button" data-key="drain" data-action="POST" data-path={ "/v1/nodes/" (node.id) ":drain" }
                    data-confirm={ "Drain " (node.id) "? It will finish its running shards and leave the cluster." }
                    data-yes="Drain worker" data-no="Keep working"
                    data-done={ (node.id) " is draining" } { "Drain" }
            }
        }
        @if node.state.is_gone() { p.note { "since " (super::jobs::time(node.since_ms)) } }
        @if let Some(note) = &node.note { p.note.wrap { (note) } }
    }
}

fn facts(node: &NodeView) -> Markup {
    html! {
        div.card {
            @if node.role == Role::Worker { (overview::pips(node)) }
            dl.wide-facts {
                div { dt { "Role" } dd { (node.role) } }
                div { dt { "Zone" } dd { @if node.zone.is_empty() { "none" } @else { span.mono { (node.zone) } } } }
                div { dt { "Version" } dd { @if node.version.is_empty() { "–" } @else { (node.version) } } }
                div { dt { "Gossip" } dd.mono { (node.gossip.as_deref().unwrap_or("–")) } }
                @if node.role == Role::Worker {
                    div { dt { "Measured rate" } dd { (format::rate(node.rows_per_s)) } }
                    div { dt { "Shards completed" } dd { (format::count(node.shards_done)) } }
                    div { dt { "Leases held" } dd { (node.leased) } }
                    @if let Some(percent) = node.cpu_pressure { div { dt { "CPU pressure" } dd { (percent) "\u{202f}% of the time" } } }
                    @if let Some(percent) = node.memory_pressure { div { dt { "Memory pressure" } dd { (percent) "\u{202f}% of the time" } } }
                    @if let Some(bytes) = node.memory_available_bytes { div { dt { "Memory available" } dd { (format::bytes(bytes)) } } }
                }
            }
        }
    }
}

fn latest(node: &NodeView, attempts: &[NodeAttempt]) -> Markup {
    html! {
        @if attempts.is_empty() {
            div.empty {
                @if node.role == Role::Master {
                    p { "A master runs no shards; it leases them to workers." }
                } @else if node.shards_done > 0 {
                    p { "Its attempts are no longer kept, or belong to jobs of other namespaces." }
                } @else {
                    p { "This node has run no shards since the master started." }
                }
            }
        } @else {
            table.attempts {
                caption.visually-hidden { "Latest attempts, newest first" }
                thead {
                    tr {
                        th scope="col" { "Job" }
                        th.num scope="col" { "Shard" }
                        th.num scope="col" { "First row" }
                        th.num scope="col" { "Rows" }
                        th scope="col" { "Started" }
                        th.num scope="col" { "Duration" }
                        th scope="col" { "Outcome" }
                    }
                }
                tbody {
                    @for NodeAttempt { job, attempt } in attempts {
                        tr data-key={ "attempt-" (job) "-" (attempt.attempt) } {
                            th scope="row" { a href={ "/jobs/" (job) } { "Job " (job) } }
                            td.num data-label="Shard" { (attempt.shard) }
                            td.num data-label="First row" { (format::count(attempt.first_row)) }
                            td.num data-label="Rows" { (format::count(attempt.rows)) }
                            td data-label="Started" { (super::jobs::time(attempt.started_at_ms)) }
                            td.num data-label="Duration" { (timeline::took(attempt)) }
                            td data-label="Outcome" { (timeline::outcome(attempt)) }
                        }
                    }
                }
            }
        }
    }
}
