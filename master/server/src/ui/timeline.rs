//! Renders a job's attempts as a timeline, with a line for each worker and a bar for each attempt, and as a table.

use super::{format, icons};
use maud::{Markup, html};
use quipu_api::detail::{AttemptList, AttemptOutcome, AttemptView};
use quipu_spec::ids::NodeId;
use std::collections::BTreeMap;

/// Width of a line in units of the SVG.
const WIDTH: u64 = 1000;
const BAR: usize = 7;
const STEP: usize = 9;
const TRACKS_MAX: usize = 8;
const DRAWN_MAX: usize = 128;
const DRAWN_WITH_STAGES_MAX: usize = 640;
const ROWS_MAX: usize = 40;

pub(super) fn timeline(list: &AttemptList, submitted_at_ms: u64, now_ms: u64) -> Markup {
    let mut all = Vec::from_iter(list.attempts.iter().chain(&list.stage_attempts));
    all.sort_by_key(|attempt| (attempt.started_at_ms, attempt.attempt));
    if all.is_empty() {
        return html! {
            div.empty {
                p { "No attempts are recorded." }
                p { "The master keeps the attempts of recent jobs only, and only until it restarts." }
            }
        };
    }
    // Draw only the most recent attempts. Older failed attempts appear only in the table, because drawing them would
    // compress the time axis.
    let drawn_max = if list.stage_attempts.is_empty() { DRAWN_MAX } else { DRAWN_WITH_STAGES_MAX };
    let drawn = &all[all.len().saturating_sub(drawn_max)..];
    let first = drawn.iter().map(|attempt| attempt.started_at_ms).min().unwrap_or(now_ms);
    let last = drawn.iter().map(|attempt| attempt.ended_at_ms.unwrap_or(now_ms)).max().unwrap_or(now_ms);
    let span = last.saturating_sub(first).max(1);
    let mut lines: BTreeMap<&NodeId, Vec<&AttemptView>> = BTreeMap::new();
    for &attempt in drawn {
        lines.entry(&attempt.node).or_default().push(attempt);
    }
    let (shown, total) = (all.len().min(ROWS_MAX), list.total + list.stage_total);
    let wrong: Vec<&AttemptView> = all.iter().copied().rev().filter(|attempt| attempt.outcome.went_wrong()).collect();
    html! {
        div.lines role="img" aria-label={
            (format::counted(drawn.len() as u64, "attempt")) " on " (format::counted(lines.len() as u64, "worker"))
            " over " (format::duration(span)) "; the table below lists them"
        } {
            @for (node, attempts) in &lines {
                div.line data-key={ "line-" (node) } {
                    span.mono.line-name { (node) }
                    (bars(attempts, first, span, now_ms))
                }
            }
            div.line.scale {
                span.line-name {}
                span.scale-ends {
                    span { "+" (format::duration(first.saturating_sub(submitted_at_ms))) }
                    span { "+" (format::duration(last.saturating_sub(submitted_at_ms))) }
                }
            }
        }
        ul.legend {
            li { i.swatch.o-completed {} "completed" }
            li { i.swatch.o-running {} "running" }
            li { i.swatch.o-superseded {} "superseded" }
            li { i.swatch.o-failed {} "failed, lost or expired" }
        }
        @if !wrong.is_empty() {
            details data-key="wrong" {
                summary { (format::counted(wrong.len() as u64, "attempt")) " failed, lost, rejected or expired" }
                (table(wrong.into_iter(), submitted_at_ms))
            }
        }
        details data-key="last" {
            summary {
                @if shown == 1 { "The last attempt" } @else { "The last " (shown) " attempts" }
                @if total > shown as u64 { " of " (format::count(total)) }
            }
            (table(all.iter().copied().rev().take(ROWS_MAX), submitted_at_ms))
        }
    }
}

fn table<'a>(attempts: impl Iterator<Item = &'a AttemptView>, submitted_at_ms: u64) -> Markup {
    html! {
        table.attempts {
            caption.visually-hidden { "Attempts, newest first" }
            thead {
                tr {
                    th.num scope="col" { "Attempt" }
                    th.num scope="col" { "Shard" }
                    th.num scope="col" { "First row" }
                    th.num scope="col" { "Rows" }
                    th scope="col" { "Worker" }
                    th.num scope="col" { "Started" }
                    th.num scope="col" { "Duration" }
                    th scope="col" { "Outcome" }
                }
            }
            tbody {
                @for attempt in attempts {
                    tr data-key={ "attempt-" (attempt.attempt) } {
                        th.num scope="row" { (attempt.attempt) }
                        td.num data-label="Shard" { (attempt.shard) }
                        td.num data-label="First row" { (format::count(attempt.first_row)) }
                        td.num data-label="Rows" { (format::count(attempt.rows)) }
                        td data-label="Worker" { a.mono href={ "/nodes/" (attempt.node) } { (attempt.node) } }
                        td.num data-label="Started" { "+" (format::duration(attempt.started_at_ms.saturating_sub(submitted_at_ms))) }
                        td.num data-label="Duration" { (took(attempt)) }
                        td data-label="Outcome" { (outcome(attempt)) }
                    }
                }
            }
        }
    }
}

/// Renders the duration of a finished attempt, or the progress of a running one.
pub(super) fn took(attempt: &AttemptView) -> Markup {
    html! {
        @match attempt.ended_at_ms {
            Some(ended) => { (format::duration(ended.saturating_sub(attempt.started_at_ms))) }
            None if attempt.rows_done > 0 => { (format::percent(attempt.rows_done, attempt.rows)) }
            None => "–",
        }
    }
}

pub(super) fn outcome(attempt: &AttemptView) -> Markup {
    html! {
        (icons::outcome(attempt.outcome))
        @if let Some(stage) = &attempt.stage { span.tag { (stage) } }
        @if attempt.speculative { span.tag { "speculative" } }
        @if let Some(note) = &attempt.note { span.sub.wrap { (note) } }
    }
}

/// Draws one worker's attempts. Concurrent attempts are stacked.
fn bars(attempts: &[&AttemptView], first: u64, span: u64, now_ms: u64) -> Markup {
    // Scales a time to an x coordinate, which is at most the width.
    let at = |ms: u64| (u128::from(ms.saturating_sub(first)) * u128::from(WIDTH) / u128::from(span)) as u64;
    let mut tracks: Vec<u64> = Vec::new();
    let mut bars = Vec::new();
    for attempt in attempts {
        let end_ms = attempt.ended_at_ms.unwrap_or(now_ms).max(attempt.started_at_ms);
        let free = tracks.iter().position(|&until| until <= attempt.started_at_ms);
        let track = free.unwrap_or_else(|| tracks.len().min(TRACKS_MAX - 1));
        match tracks.get_mut(track) {
            Some(until) => *until = end_ms.max(*until),
            None => tracks.push(end_ms),
        }
        let x = at(attempt.started_at_ms);
        bars.push((x, (at(end_ms) - x).max(2), track * STEP, attempt.outcome));
    }
    let height = tracks.len() * STEP;
    html! {
        svg.bars viewBox={ "0 0 " (WIDTH) " " (height) } preserveAspectRatio="none" width="100%" height=(height) aria-hidden="true" focusable="false" {
            @for (x, width, y, outcome) in bars {
                rect class=(bar_class(outcome)) x=(x) y=(y) width=(width) height=(BAR) {}
            }
        }
    }
}

fn bar_class(outcome: AttemptOutcome) -> &'static str {
    match outcome {
        AttemptOutcome::Completed => "o-completed",
        AttemptOutcome::Running => "o-running",
        AttemptOutcome::Failed | AttemptOutcome::Lost | AttemptOutcome::Expired => "o-failed",
        AttemptOutcome::Superseded | AttemptOutcome::Rejected | AttemptOutcome::Returned | AttemptOutcome::Stopped => {
            "o-superseded"
        }
    }
}
