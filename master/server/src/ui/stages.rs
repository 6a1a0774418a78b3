//! A job's stages: when each ran, the bytes that it wrote and exchanged, and the spread of its shard times.

use super::{format, words};
use maud::{Markup, html};
use quipu_api::stages::{ShardTimes, StageState, StageView};

/// Width of a bar in units of the SVG.
const WIDTH: u64 = 200;
/// Minimum width of a bar, so that it stays visible.
const MARK: u64 = 3;

pub(super) fn table(stages: &[StageView]) -> Markup {
    let Some(first_ms) = stages.iter().filter_map(|stage| stage.started_at_ms).min() else { return Markup::default() };
    let offset_ms = |stage: &StageView| stage.started_at_ms.map(|started_ms| started_ms - first_ms);
    let span_ms = stages.iter().filter_map(|stage| Some(offset_ms(stage)? + stage.elapsed_ms)).max().unwrap_or(0);
    let longest_ms = stages.iter().filter_map(|stage| stage.shard_times).map(|times| times.max_ms).max().unwrap_or(0);
    html! {
        @for warning in stages.iter().flat_map(StageView::warnings) { p.stage-warning { (words::sentence(&warning)) } }
        table.attempts.stages {
            caption.visually-hidden { "Stages, in order" }
            thead {
                tr {
                    th scope="col" { "Stage" }
                    th scope="col" { "Time" }
                    th.num scope="col" { "Rows" }
                    th.num scope="col" { "Shards" }
                    th scope="col" { "Shard times" }
                    th.num scope="col" { "Runs written" }
                    th.num scope="col" { "Spilled" }
                    th.num scope="col" { "Exchanged" }
                }
            }
            tbody {
                @for (position, stage) in stages.iter().enumerate() {
                    tr.uneven[!stage.warnings().is_empty()] data-key={ "stage-" (position) } {
                        th scope="row" { (stage.name) span.sub { (state(stage)) } }
                        td.drawn data-label="Time" {
                            @if let Some(start_ms) = offset_ms(stage) {
                                (bar(mark(stage.state.name(), start_ms, start_ms + stage.elapsed_ms, span_ms)))
                                span.sub { (format::duration(stage.elapsed_ms)) }
                            } @else { "–" }
                        }
                        td.num data-label="Rows" { (stage.rows.map_or_else(|| "–".into(), format::count)) }
                        td.num data-label="Shards" { (format::count(stage.shards)) }
                        td.drawn data-label="Shard times" {
                            @if let Some(times) = stage.shard_times { (spread(times, longest_ms)) } @else { "–" }
                        }
                        td.num data-label="Runs written" { (bytes(stage.written_bytes)) }
                        td.num data-label="Spilled" { (bytes(stage.spilled_bytes)) }
                        td.num data-label="Exchanged" { (bytes(stage.exchanged_bytes)) }
                    }
                }
            }
        }
        p.note { "The solid part of a bar of shard times has 90\u{202f}% of the shards; the pale part ends at the longest." }
    }
}

fn state(stage: &StageView) -> String {
    match stage.state {
        StageState::Running | StageState::Stopped => {
            format!("{}, {}", stage.state, format::percent(stage.permille.into(), 1000))
        }
        StageState::Pending | StageState::Finished => stage.state.to_string(),
    }
}

fn bytes(count: u64) -> String {
    if count == 0 { "–".into() } else { format::bytes(count) }
}

/// Renders the distribution of a stage's shard times. All stages share the scale, which ends at `longest_ms`.
fn spread(ShardTimes { min_ms, median_ms, p90_ms, max_ms }: ShardTimes, longest_ms: u64) -> Markup {
    let marks = html! {
        (mark("tail", min_ms, max_ms, longest_ms))
        (mark("most", min_ms, p90_ms, longest_ms))
        (mark("median", median_ms, median_ms, longest_ms))
    };
    html! {
        (bar(marks))
        span.sub { "median " (format::duration(median_ms)) ", longest " (format::duration(max_ms)) }
    }
}

fn bar(marks: Markup) -> Markup {
    html! {
        svg viewBox={ "0 0 " (WIDTH) " 10" } preserveAspectRatio="none" width="100%" height="10" aria-hidden="true" focusable="false" { (marks) }
    }
}

fn mark(class: &str, from_ms: u64, to_ms: u64, whole_ms: u64) -> Markup {
    let scaled = |ms: u64| ms.saturating_mul(WIDTH) / whole_ms.max(1);
    let x = scaled(from_ms).min(WIDTH - MARK);
    let width = scaled(to_ms).saturating_sub(x).max(MARK);
    html! { rect class=(class) x=(x) y="0" width=(width) height="10" {} }
}
