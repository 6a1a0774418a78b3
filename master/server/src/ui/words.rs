//! Names and states of nodes and jobs.

use super::format;
use quipu_api::service::{BreakerState, JobView, NodeState, NodeView};

/// Returns a node's state as a CSS class and as a label.
pub(super) fn state(node: &NodeView) -> (&'static str, &'static str) {
    match (node.state, node.breaker) {
        (NodeState::Up, BreakerState::Open) => ("quarantined", "quarantined"),
        (NodeState::Up, BreakerState::HalfOpen) => ("quarantined", "on probation"),
        (NodeState::Up, BreakerState::Closed) => ("up", "up"),
        (NodeState::Draining, _) => ("draining", "draining"),
        (NodeState::Left, _) => ("left", "left"),
        (NodeState::Lost, _) => ("lost", "lost"),
        (NodeState::Known, _) => ("known", "not connected"),
    }
}

pub(super) fn title(view: &JobView) -> String {
    view.name.clone().unwrap_or_else(|| format!("Job {}", view.id))
}

/// Formats the progress of a job in percent, or a dash if its size is unknown.
pub(super) fn done(view: &JobView) -> String {
    view.completion().map_or_else(|| "–".into(), |(done, total)| format::percent(done, total))
}

/// Returns whether the job is processing its rows, so that its row rate is meaningful.
pub(super) fn is_in_rows_stage(view: &JobView) -> bool {
    view.progress.as_ref().is_none_or(|progress| progress.stage == "rows")
}

/// Formats an error's message as a sentence, without its advice for the command line.
pub(super) fn sentence(message: &str) -> String {
    let is_for_terminal = |advice: &str| advice.contains("`quipu ") || advice.contains(" --");
    let statement = message
        .rsplit_once("; ")
        .filter(|(_, advice)| is_for_terminal(advice))
        .map_or(message, |(statement, _)| statement);
    let mut letters = statement.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).chain(['.']).collect()
}
