//! Tests of the transitions between job phases.

use super::{JobPhase, JobPhases};
use crate::dispatcher::job_end::{JobEnd, cancelled};
use futures_util::FutureExt;
use quipu_api::service::{Code, ServiceError};
use quipu_master_access::permits::NamespacePermits;
use quipu_scheduler::JobOutcome;
use quipu_spec::ids::JobId;
use std::time::{Duration, Instant};

const JOB: JobId = JobId(1);
const SECOND: Duration = Duration::from_secs(1);
/// A job without a phase, the six phases, and a conclusion with an opening in progress.
const STATES: [&str; 8] =
    ["none", "opening", "running", "awaiting", "reducing", "held", "concluding", "concluding+opening"];

fn disk_full() -> ServiceError {
    ServiceError::new(Code::DiskFull, "the disk is full")
}

fn conclude(phases: &mut JobPhases) {
    phases.conclude(JOB, JobEnd::without_result(cancelled(JOB)));
}

fn state(phases: &JobPhases) -> &'static str {
    match phases.get(JOB) {
        None => "none",
        Some(JobPhase::Opening) => "opening",
        Some(JobPhase::Running) => "running",
        Some(JobPhase::AwaitingRecords(_)) => "awaiting",
        Some(JobPhase::Reducing) => "reducing",
        Some(JobPhase::Held(_)) => "held",
        Some(JobPhase::Concluding(conclusion)) if conclusion.is_opening => "concluding+opening",
        Some(JobPhase::Concluding(_)) => "concluding",
    }
}

fn in_state(name: &str) -> JobPhases {
    let mut phases = JobPhases::default();
    if name.starts_with("concluding") {
        conclude(&mut phases);
    }
    match name {
        "none" | "concluding" => {}
        "opening" | "concluding+opening" => phases.begin_opening(JOB),
        _ => phases.serve(JOB),
    }
    match name {
        "awaiting" => phases.await_records(JOB, JobOutcome::DeadlinePassed),
        "reducing" => phases.begin_reducing(JOB),
        "held" => assert!(phases.hold(JOB, 1, disk_full(), Instant::now())),
        _ => {}
    }
    assert_eq!(state(&phases), name);
    phases
}

/// Applies `transition` in every state, and checks that it follows `edges` and changes no other state.
#[track_caller]
fn assert_edges<T>(transition: impl Fn(&mut JobPhases) -> T, edges: &[(&str, &str)]) {
    for from in STATES {
        let mut phases = in_state(from);
        transition(&mut phases);
        let expected = edges.iter().find(|edge| edge.0 == from).map_or(from, |edge| edge.1);
        assert_eq!(state(&phases), expected, "from {from}");
        assert_eq!(phases.openings(), usize::from(expected.ends_with("opening")), "from {from}");
    }
}

/// Returns the states in which `call` returns true.
fn true_in(call: impl Fn(&mut JobPhases) -> bool) -> Vec<&'static str> {
    STATES.into_iter().filter(|name| call(&mut in_state(name))).collect()
}

#[test]
fn opening_phase_transitions_match_the_diagram() {
    assert_edges(|phases| phases.begin_opening(JOB), &[("none", "opening"), ("concluding", "concluding+opening")]);
    assert_edges(|phases| phases.end_opening(JOB), &[("opening", "none"), ("concluding+opening", "concluding")]);
}

#[test]
fn serve_and_forget_transitions_match_the_diagram() {
    assert_edges(|phases| phases.serve(JOB), &[("none", "running")]);
    let served = ["running", "awaiting", "reducing", "held"];
    assert_edges(|phases| phases.forget(JOB), &served.map(|from| (from, "none")));
}

#[test]
fn awaiting_records_phase_transitions_match_the_diagram() {
    assert_edges(|phases| phases.await_records(JOB, JobOutcome::Succeeded), &[("running", "awaiting")]);
    assert_edges(|phases| phases.end_awaiting_records(JOB), &[("awaiting", "running")]);
    assert_eq!(true_in(|phases| phases.end_awaiting_records(JOB) == Some(JobOutcome::DeadlinePassed)), ["awaiting"]);
}

#[test]
fn reducing_phase_transitions_match_the_diagram() {
    assert_edges(|phases| phases.begin_reducing(JOB), &[("running", "reducing")]);
    assert_edges(|phases| phases.end_reducing(JOB), &[("reducing", "running")]);
    assert_eq!(true_in(|phases| phases.end_reducing(JOB)), ["reducing"]);
}

#[test]
fn held_phase_transitions_match_the_diagram() {
    let hold = |phases: &mut JobPhases| phases.hold(JOB, 1, disk_full(), Instant::now());
    let sources = ["running", "awaiting", "reducing"];
    assert_edges(hold, &sources.map(|from| (from, "held")));
    assert_eq!(true_in(hold), sources);
    assert_edges(|phases| phases.resume(JOB), &[("held", "running")]);
}

#[test]
fn concluding_phase_transitions_match_the_diagram() {
    let edges = STATES.map(|from| (from, if from.ends_with("opening") { "concluding+opening" } else { "concluding" }));
    assert_edges(conclude, &edges);
    assert_edges(|phases| phases.end_concluding(JOB), &[("concluding", "none"), ("concluding+opening", "opening")]);
}

#[test]
fn cancellation_is_deferred_while_a_job_waits_for_the_store() {
    let deferring = ["awaiting", "concluding", "concluding+opening"];
    assert_eq!(true_in(|phases| phases.defer_cancellation(JOB)), deferring);
}

#[test]
fn job_with_a_deferred_cancellation_does_not_wait_for_disk_space() {
    let mut phases = in_state("awaiting");
    phases.defer_cancellation(JOB);
    assert!(!phases.hold(JOB, 1, disk_full(), Instant::now()));
    assert_eq!(phases.end_awaiting_records(JOB), Some(JobOutcome::Cancelled));
}

#[test]
fn deferred_cancellation_is_kept_when_the_job_concludes() {
    let mut phases = in_state("awaiting");
    phases.defer_cancellation(JOB);
    conclude(&mut phases);
    assert!(phases.end_concluding(JOB).expect("a conclusion").is_cancelled);
}

#[test]
fn leaving_the_concluding_phase_reports_a_deferred_cancellation() {
    assert!(!in_state("concluding").end_concluding(JOB).expect("a conclusion").is_cancelled);
    let mut phases = in_state("concluding");
    phases.defer_cancellation(JOB);
    assert!(phases.end_concluding(JOB).expect("a conclusion").is_cancelled);
}

#[test]
fn cancellation_during_opening_is_kept_after_the_job_concludes() {
    let mut phases = in_state("concluding+opening");
    phases.defer_cancellation(JOB);
    assert!(phases.end_concluding(JOB).expect("a conclusion").is_cancelled);
}

#[test]
fn disk_wait_timer_is_not_reset_by_resuming_without_progress() {
    let start = Instant::now();
    let mut phases = in_state("running");
    phases.hold(JOB, 10, disk_full(), start);
    phases.resume(JOB);
    assert_eq!(phases.all_held(start).count(), 0);
    assert_eq!(phases.bytes_wanted(JOB), 10);
    phases.hold(JOB, 20, disk_full(), start + SECOND);
    assert_eq!(phases.held(JOB, start + 3 * SECOND).expect("held").0, 3 * SECOND);
    assert_eq!(phases.bytes_wanted(JOB), 20);
}

#[test]
fn recording_a_shard_resets_the_disk_wait_timer_of_a_held_job() {
    let start = Instant::now();
    let mut phases = in_state("running");
    phases.hold(JOB, 10, disk_full(), start);
    phases.shard_recorded(JOB, start + 2 * SECOND);
    assert_eq!(phases.held(JOB, start + 3 * SECOND).expect("held").0, SECOND);
}

#[test]
fn recording_a_shard_clears_the_disk_wait_of_a_resumed_job() {
    let mut phases = in_state("held");
    phases.resume(JOB);
    phases.shard_recorded(JOB, Instant::now());
    assert_eq!(phases.bytes_wanted(JOB), 0);
}

#[test]
fn concluding_a_job_clears_its_tracked_state() {
    let mut phases = in_state("running");
    phases.set_reindexing(JOB, true);
    phases.attempt_failed(JOB, "killed".to_owned());
    phases.hold(JOB, 10, disk_full(), Instant::now());
    phases.resume(JOB);
    assert!(phases.is_reindexing(JOB));
    assert_eq!(phases.last_failure(JOB), Some("killed"));
    conclude(&mut phases);
    assert!(!phases.is_reindexing(JOB));
    assert_eq!(phases.last_failure(JOB), None);
    assert_eq!(phases.bytes_wanted(JOB), 0);
}

#[test]
fn job_keeps_its_permit_until_it_has_concluded() {
    let permits = NamespacePermits::default();
    let mut phases = in_state("concluding");
    phases.keep_permit(JOB, permits.take(None).now_or_never().expect("a free permit"));
    assert!(permits.take(None).now_or_never().is_none());
    phases.end_concluding(JOB);
    assert!(permits.take(None).now_or_never().is_some());
}
