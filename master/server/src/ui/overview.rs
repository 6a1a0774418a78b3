//! The dashboard's overview page, which shows the cluster's nodes and the running jobs.

use super::layout::{self, Frame, Section};
use super::words::{done, state, title};
use super::{UiState, Who, format, icons};
use crate::feed;
use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use quipu_api::detail::{ClusterView, PausedView, RunningJob, StorageView};
use quipu_api::service::{JobView, NodeState, NodeView};
use quipu_spec::access::AccessRole;
use quipu_spec::ids::Role;
use std::collections::BTreeMap;

/// Maximum number of slots that are drawn individually. A larger number is shown only as text.
const SLOTS_DRAWN_MAX: u32 = 32;
/// Maximum number of nodes that get large cards. With more nodes, the cards are small.
const LARGE_CARDS_MAX: usize = 24;
/// Maximum number of departed nodes that are shown. The others are only counted.
const GONE_SHOWN_MAX: usize = 12;
/// Maximum number of storage faults that get their own banner.
const FAULTS_SHOWN_MAX: usize = 10;

pub(super) async fn page(State(ui): UiState, Extension(caller): Who, headers: HeaderMap) -> Response {
    let frame = Frame {
        caller: &caller,
        headers: &headers,
        section: Section::Overview,
        title: "Overview",
        live: Some("/live/overview".into()),
        script: None,
    };
    let seen = async { feed::seen(&*ui.service, &ui.service.cluster().await?, &caller.namespace).await };
    let view = match seen.await {
        Ok(view) => view,
        Err(error) => return layout::error_page(&frame, &error),
    };
    let may_submit = caller.role >= AccessRole::Submit;
    layout::page(&frame, &content(&view, may_submit))
}

pub(super) fn parts(view: &ClusterView) -> Vec<(&'static str, Markup)> {
    vec![
        ("warnings", warnings(view)),
        ("summary", summary(view)),
        ("tiles", tiles(view)),
        ("nodes", nodes(view)),
        ("running", running(view)),
    ]
}

fn content(view: &ClusterView, may_submit: bool) -> Markup {
    let mut parts: BTreeMap<&str, Markup> = parts(view).into_iter().collect();
    let mut part = |id: &str| parts.remove(id).unwrap_or_default();
    html! {
        div.heading {
            h1 { "Cluster" }
            @if may_submit { a.button.primary href="/try" { "Try a formula" } }
        }
        div id="warnings" role="alert" { (part("warnings")) }
        p.visually-hidden id="summary" aria-live="polite" { (part("summary")) }
        section aria-label="Totals" { div.tiles id="tiles" { (part("tiles")) } }
        section aria-labelledby="nodes-title" {
            h2 id="nodes-title" { "Nodes" }
            div id="nodes" { (part("nodes")) }
        }
        section aria-labelledby="running-title" {
            div.heading { h2 id="running-title" { "Running jobs" } a href="/jobs" { "All jobs" } }
            div id="running" { (part("running")) }
        }
    }
}

/// Counts of workers by state, and of their slots.
#[derive(Default)]
struct Totals {
    workers: usize,
    up: usize,
    draining: usize,
    lost: usize,
    slots: u64,
    busy: u64,
}

impl Totals {
    fn new(view: &ClusterView) -> Self {
        let mut totals = Self::default();
        for node in view.nodes.iter().filter(|node| node.role == Role::Worker && node.state != NodeState::Left) {
            totals.workers += 1;
            match node.state {
                NodeState::Up => totals.up += 1,
                NodeState::Draining => totals.draining += 1,
                NodeState::Lost => totals.lost += 1,
                NodeState::Known | NodeState::Left => {}
            }
            if matches!(node.state, NodeState::Up | NodeState::Draining) {
                totals.slots += u64::from(node.slots);
                totals.busy += u64::from(node.leased.min(node.slots));
            }
        }
        totals
    }
}

fn warnings(view: &ClusterView) -> Markup {
    let more = view.storage_faults.len().saturating_sub(FAULTS_SHOWN_MAX);
    html! {
        @for warning in &view.warnings { p.banner { (warning) "." } }
        @for fault in view.storage_faults.iter().take(FAULTS_SHOWN_MAX) { p.banner { (fault) "." } }
        @if more > 0 { p.banner { (format::counted(more as u64, "more storage fault")) "; see " code { "quipu status" } "." } }
    }
}

/// Renders the cluster summary. It omits constantly changing figures, because a screen reader announces each change.
fn summary(view: &ClusterView) -> Markup {
    let totals = Totals::new(view);
    let lost = view.nodes.iter().filter(|node| node.state == NodeState::Lost);
    let lost: Vec<&str> = lost.map(|node| node.id.as_str()).take(3).collect();
    html! {
        (totals.up) " of " (format::counted(totals.workers as u64, "worker")) " up"
        @if totals.draining > 0 { ", " (totals.draining) " draining" }
        @if !lost.is_empty() { ", lost: " (lost.join(", ")) }
        "; running jobs: " (view.jobs_running) "."
    }
}

fn tiles(view: &ClusterView) -> Markup {
    let totals = Totals::new(view);
    // Use `fold`, because `sum` returns -0 for an empty iterator.
    let rate = view.jobs.iter().fold(0.0, |sum, job| sum + job.rows_per_s);
    let waiting = view.jobs_pending.saturating_sub(view.jobs_running);
    html! {
        div.tile {
            h2 { "Workers up" }
            p.figure { (totals.up) span.of { " of " (totals.workers) } }
            p.note {
                @if totals.lost > 0 { span.bad { (totals.lost) " lost" } }
                @if totals.lost > 0 && totals.draining > 0 { ", " }
                @if totals.draining > 0 { span.warn { (totals.draining) " draining" } }
                @if totals.lost == 0 && totals.draining == 0 {
                    @if totals.workers == 0 { "none connected" } @else { "all healthy" }
                }
            }
        }
        div.tile {
            h2 { "Slots busy" }
            p.figure { (totals.busy) span.of { " of " (totals.slots) } }
            progress max=(totals.slots.max(1)) value=(totals.busy) aria-label="Busy slots" {}
        }
        div.tile data-spark=(format!("{rate:.0}")) {
            h2 { "Rows per second" }
            p.figure { (format::short(rate)) }
            div.spark data-keep {}
        }
        div.tile {
            h2 { "Jobs running" }
            p.figure { (format::count(view.jobs_running)) }
            p.note {
                @if waiting > 0 { (format::count(waiting)) " waiting" } @else { "none waiting" }
                @if let Some(paused) = paused(&view.paused) { ", " span.warn { (paused) } }
            }
        }
        @if let Some(free) = view.storage.disk_free_bytes { (disk(&view.storage, free)) }
    }
}

/// Describes what is paused, in a few words.
fn paused(view: &PausedView) -> Option<String> {
    if view.queue {
        return Some("the queue is paused".into());
    }
    match (view.namespaces.len(), view.jobs) {
        (0, 0) => None,
        (0, jobs) => Some(format!("{} paused", format::count(jobs))),
        (1, _) => Some(format!("namespace {} is paused", view.namespaces[0])),
        (namespaces, _) => Some(format!("{namespaces} namespaces are paused")),
    }
}

fn disk(storage: &StorageView, free: u64) -> Markup {
    let stored = storage.result_bytes + storage.upload_bytes;
    html! {
        div.tile {
            h2 { "Disk free" }
            p.figure { (format::bytes(free)) }
            p.note {
                @if storage.jobs_held > 0 {
                    span.bad { (format::counted(storage.jobs_held, "job")) " waiting for disk space" }
                } @else if storage.disk_free_min_bytes.is_some_and(|min| free < min) {
                    span.warn { "no disk space for more results" }
                } @else {
                    (format::bytes(stored)) " used by results and uploads"
                }
            }
        }
    }
}

fn nodes(view: &ClusterView) -> Markup {
    let (mut gone, here): (Vec<&NodeView>, Vec<&NodeView>) = view.nodes.iter().partition(|node| node.state.is_gone());
    gone.sort_by_key(|node| std::cmp::Reverse((node.state == NodeState::Lost, node.since_ms)));
    let hidden =
        gone.len().saturating_sub(GONE_SHOWN_MAX) as u64 + view.nodes_total.saturating_sub(view.nodes.len() as u64);
    let mut zones: BTreeMap<&str, Vec<&NodeView>> = BTreeMap::new();
    let (masters, here): (Vec<&NodeView>, Vec<&NodeView>) =
        here.into_iter().partition(|node| node.role == Role::Master);
    for &node in here.iter().chain(gone.iter().take(GONE_SHOWN_MAX)) {
        zones.entry(&node.zone).or_default().push(node);
    }
    for nodes in zones.values_mut() {
        nodes.sort_by_key(|node| &node.id);
    }
    let small = here.len() > LARGE_CARDS_MAX;
    let plain = zones.keys().all(|zone| zone.is_empty());
    let workers = view.nodes.iter().any(|node| node.role == Role::Worker);
    html! {
        div.zone data-key="masters" {
            h3 { @if masters.len() > 1 { "Masters" } @else { "Master" } }
            ul.nodes.small[small] { @for node in masters { (card(node)) } }
        }
        @for (zone, nodes) in &zones {
            div.zone data-key={ "zone-" (zone) } {
                h3 { @if plain { "Workers" } @else if zone.is_empty() { "Workers without a zone" } @else { "Zone " span.mono { (zone) } } }
                ul.nodes.small[small] {
                    @for node in nodes { (card(node)) }
                }
            }
        }
        @if hidden > 0 { p.note { (format::count(hidden)) " more departed nodes are not shown." } }
        @if !workers {
            div.empty {
                p { "No worker has joined yet, so no job can run." }
                p { "Start one on any machine that has the cluster's secret:" }
                pre { code { "quipu worker --seed " (seed(view)) " --secret-file FILE" } }
            }
        }
    }
}

/// Returns the seed address for new workers.
fn seed(view: &ClusterView) -> &str {
    let master = view.nodes.iter().find(|node| node.role == Role::Master);
    master.and_then(|node| node.gossip.as_deref()).unwrap_or("MASTER:7400")
}

fn card(node: &NodeView) -> Markup {
    let (class, _) = state(node);
    html! {
        li class={ "node " (class) } data-key={ "node-" (node.id) } {
            div.node-head {
                a.name href={ "/nodes/" (node.id) } { (node.id) }
                (icons::node_state(node))
            }
            @if node.role == Role::Master {
                p.note { "accepts and schedules jobs" }
            } @else {
                (pips(node))
                dl.facts {
                    div { dt { "rate" } dd { @if node.rows_per_s > 0.0 && !node.state.is_gone() { (format::rate(node.rows_per_s)) } @else { "–" } } }
                    div { dt { "shards" } dd { (format::count(node.shards_done)) } }
                }
            }
            @if node.state.is_gone() { p.note { "since " (super::jobs::time(node.since_ms)) } }
            @if let Some(note) = &node.note { p.note.wrap { (note) } }
        }
    }
}

pub(super) fn pips(node: &NodeView) -> Markup {
    let busy = node.leased.min(node.slots);
    let waiting = node.leased.saturating_sub(node.slots);
    let is_gone = node.state.is_gone();
    html! {
        div.slots {
            @if node.slots <= SLOTS_DRAWN_MAX && !is_gone {
                span.pips aria-hidden="true" {
                    @for slot in 0..node.slots { i.on[slot < busy] {} }
                }
            }
            span.note {
                @if is_gone { (format::counted(node.slots.into(), "slot")) } @else {
                    (busy) " of " (format::counted(node.slots.into(), "slot")) " busy"
                    @if waiting > 0 { ", " (waiting) " waiting" }
                }
            }
        }
    }
}

fn running(view: &ClusterView) -> Markup {
    let hidden = view.jobs_running.saturating_sub(view.jobs.len() as u64);
    html! {
        @if view.jobs.is_empty() {
            div.empty {
                p { "No jobs are running." }
                p {
                    a href="/try" { "Try a formula" } ", or submit a job: "
                    code { "quipu submit sweep 'x * x' --over x=0:1000" } "."
                }
            }
        } @else {
            ul.running-jobs {
                @for job in &view.jobs { (row(job)) }
            }
        }
        @if hidden > 0 { p.note { "and " (format::count(hidden)) " more" } }
    }
}

fn row(job: &RunningJob) -> Markup {
    let view = &job.view;
    html! {
        li data-key={ "job-" (view.id) } {
            div.row-head {
                a.name href={ "/jobs/" (view.id) } { (title(view)) }
                span.kind { (view.kind) }
                span.id { "#" (view.id) }
            }
            (progress(view))
            dl.facts {
                div { dt { "done" } dd { (done(view)) } }
                @if let Some(progress) = &view.progress { div { dt { "stage" } dd { (progress) } } }
                @if super::words::is_in_rows_stage(view) {
                    div { dt { "rows" } dd { (format::count(view.rows_done)) } }
                    div { dt { "rate" } dd { (format::rate(job.rows_per_s)) } }
                }
                div { dt { "leased" } dd { (format::counted(view.shards.leased, "shard")) } }
                @if view.rows_failed > 0 { div { dt { "failed" } dd.bad { (format::count(view.rows_failed)) } } }
                div { dt { "time" } dd { (format::duration(view.elapsed_ms)) } }
            }
        }
    }
}

pub(super) fn progress(view: &JobView) -> Markup {
    const STEPS: u64 = 1000;
    let part = view.completion().map(|(done, total)| match total {
        0 => STEPS,
        // The cast to `u64` is lossless, because the quotient is at most `STEPS`.
        _ => (u128::from(done.min(total)) * u128::from(STEPS) / u128::from(total)) as u64,
    });
    let label = format!("Progress of job {}", view.id);
    html! {
        progress class=(view.state.name()) max=(STEPS) value=[part] aria-label=(label) {}
    }
}
