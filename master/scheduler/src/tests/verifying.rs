//! Shards that are executed twice.

use super::{Fixture, JOB, Sent, done, leases, outcome, plan};
use crate::{CutShard, Done, Effect, JobOutcome, JobPlan, ResultDigest, RowRange, SchedulerEvent, Verification};
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use quipu_spec::scheduling::BreakerState;
use std::collections::VecDeque;

const RIGHT: ResultDigest = [1; 32];
const WRONG: ResultDigest = [2; 32];

/// Returns a plan in which every shard is verified.
fn verified(rows: u64) -> JobPlan {
    let verification = Verification { permille: 1_000, key: 5 };
    JobPlan { initial_rows: 10, shard_rows_max: 10, verification, ..plan(rows) }
}

fn records(effects: &[Effect]) -> usize {
    effects.iter().filter(|effect| matches!(effect, Effect::RecordCompletion { .. })).count()
}

fn quarantined(effects: &[Effect]) -> Vec<WorkerId> {
    let open = |effect: &Effect| match effect {
        Effect::ShowBreaker { worker, state: BreakerState::Open, .. } => Some(*worker),
        _ => None,
    };
    effects.iter().filter_map(open).collect()
}

#[test]
fn verified_result_is_recorded_after_a_second_node_agrees() {
    let mut fixture = Fixture::new();
    fixture.submit(verified(10));
    let first = leases(&fixture.join(1, 1, 2))[0];
    fixture.join(2, 1, 2);
    let effects = fixture.complete_with(first, 1_000, RIGHT);
    assert_eq!((records(&effects), outcome(&effects)), (0, None));
    let second = leases(&effects)[0];
    assert_eq!((second.worker, second.first_row, second.rows), (WorkerId(2), first.first_row, first.rows));
    // A duplicate message does not count as a second result.
    let again = fixture.complete_with(first, 1_000, RIGHT);
    assert_eq!((records(&again), outcome(&again)), (0, None));
    let effects = fixture.complete_with(second, 1_000, RIGHT);
    assert!(effects.contains(&Effect::ShowVerified { job: JOB, is_alone: false }));
    assert_eq!((records(&effects), outcome(&effects)), (1, Some(JobOutcome::Succeeded)));
}

#[test]
fn verification_waits_until_another_node_is_free() {
    let mut fixture = Fixture::new();
    let busy = plan(10);
    fixture.join(2, 1, 1);
    let other = leases(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(9), plan: busy }))[0];
    fixture.submit(verified(10));
    let first = leases(&fixture.join(1, 1, 1))[0];
    assert_eq!(leases(&fixture.complete_with(first, 1_000, RIGHT)), []);
    assert_eq!(leases(&fixture.complete(other))[0].worker, WorkerId(2));
}

#[test]
fn node_cannot_verify_its_own_result_if_other_nodes_exist() {
    let mut fixture = Fixture::new();
    fixture.submit(verified(10));
    let first = leases(&fixture.join(1, 1, 2))[0];
    // The node rejects the shard, gets it again, and completes both attempts.
    fixture.step(SchedulerEvent::ShardRejected { worker: first.worker, lease: first.lease });
    fixture.now += 1_000;
    let second = leases(&fixture.step(SchedulerEvent::TimerFired))[0];
    fixture.join(2, 1, 2);
    let mut effects = fixture.complete_with(first, 1_000, RIGHT);
    effects.extend(fixture.complete_with(second, 1_000, RIGHT));
    assert_eq!((records(&effects), outcome(&effects)), (0, None));
    let other = leases(&effects).into_iter().find(|sent| sent.worker == WorkerId(2)).expect("the other node");
    assert_eq!(records(&fixture.complete_with(other, 1_000, RIGHT)), 1);
}

#[test]
fn single_node_verifies_its_own_result() {
    let mut fixture = Fixture::new();
    fixture.submit(verified(10));
    let first = leases(&fixture.join(1, 1, 2))[0];
    let second = leases(&fixture.complete_with(first, 1_000, RIGHT))[0];
    let effects = fixture.complete_with(second, 1_000, RIGHT);
    assert!(effects.contains(&Effect::ShowVerified { job: JOB, is_alone: true }));
    assert_eq!(outcome(&effects), Some(JobOutcome::Succeeded));
}

#[test]
fn third_attempt_identifies_the_worker_with_the_faulty_result() {
    let mut fixture = Fixture::new();
    fixture.submit(verified(1_000));
    let first = leases(&fixture.join(1, 1, 1))[0];
    let others = [2, 3].map(|worker| leases(&fixture.join(worker, 1, 1))[0]);
    assert_eq!(leases(&fixture.complete_with(first, 1_000, WRONG)).len(), 1, "another shard");
    let second = leases(&fixture.complete_with(others[0], 1_000, RIGHT));
    let second = second.into_iter().find(|sent| sent.first_row == first.first_row).expect("the second run");
    assert_eq!(second.worker, WorkerId(2));
    let effects = fixture.complete_with(second, 1_000, RIGHT);
    assert_eq!((quarantined(&effects), leases(&effects)), (vec![WorkerId(1), WorkerId(2)], vec![]));
    assert!(fixture.core.explain(JOB).iter().any(|line| line.contains("different results")));
    let third = leases(&fixture.complete_with(others[1], 1_000, RIGHT))[0];
    assert_eq!((third.worker, third.first_row), (WorkerId(3), first.first_row));
    let effects = fixture.complete_with(third, 1_000, RIGHT);
    let workers = (WorkerId(1), WorkerId(2));
    let expected = JobOutcome::Disputed { first_row: 0, rows: 10, workers, wrong: Some(WorkerId(1)) };
    assert_eq!(outcome(&effects), Some(expected));
}

#[test]
fn conflicting_results_end_the_job_if_there_is_no_third_node() {
    let mut fixture = Fixture::new();
    fixture.submit(verified(10));
    let first = leases(&fixture.join(1, 1, 1))[0];
    fixture.join(2, 1, 1);
    let second = leases(&fixture.complete_with(first, 1_000, WRONG))[0];
    let effects = fixture.complete_with(second, 1_000, RIGHT);
    assert!(matches!(outcome(&effects), Some(JobOutcome::Disputed { wrong: None, .. })), "{effects:?}");
}

/// One of four workers flips a bit in every result. A job has 100 shards, 1 % of shards are verified, and the worker
/// takes part in half of those. So a fraction of 1 - (1 - 0.01 / 2)^100 of the jobs detect it.
#[test]
fn bit_flips_are_caught_at_expected_rate() {
    let (jobs, mut caught) = (1_000, 0);
    for key in 0..jobs {
        let mut fixture = Fixture::new();
        let verification = Verification { permille: 10, key };
        fixture.submit(JobPlan { verification, ..verified(1_000) });
        let mut sent: VecDeque<Sent> = (1..=4).flat_map(|worker| leases(&fixture.join(worker, 1, 1))).collect();
        let mut end = None;
        while let Some(next) = sent.pop_front() {
            let digest = if next.worker == WorkerId(1) { WRONG } else { RIGHT };
            let effects = fixture.complete_with(next, 1_000, digest);
            end = end.or(outcome(&effects));
            sent.extend(leases(&effects));
        }
        match end {
            Some(JobOutcome::Disputed { wrong, .. }) => {
                assert_eq!(wrong, Some(WorkerId(1)));
                caught += 1;
            }
            end => assert_eq!(end, Some(JobOutcome::Succeeded)),
        }
    }
    let expected = jobs as f64 * (1.0 - (1.0_f64 - 0.01 / 2.0).powi(100));
    let deviation = (f64::from(caught) - expected).abs() / expected;
    assert!(deviation < 0.15, "{caught} of {jobs} jobs, expected {expected}");
}

#[test]
fn recomputed_shard_prefers_a_node_that_has_not_run_it() {
    let mut fixture = Fixture::new();
    let node = |worker: u64| Some(NodeId::try_from(format!("worker-{worker}")).expect("a node id"));
    let cut = [(10, 20, 1), (50, 10, 2), (60, 40, 2)];
    let cut = cut.map(|(first_row, rows, by)| CutShard { rows: RowRange { first_row, rows }, made_by: node(by) });
    let done = Done { cut: cut.to_vec(), ..done(&[(0, 10), (30, 20), (100, 900)], 3, None) };
    fixture.step(SchedulerEvent::JobRecovered { job: JOB, plan: plan(1_000), done });
    let rows = |sent: Vec<Sent>| sent.iter().map(|sent| (sent.first_row, sent.rows)).collect::<Vec<_>>();
    let first = leases(&fixture.join(2, 1, 1));
    assert_eq!(rows(first.clone()), [(10, 20)], "a node avoids the shards that it ran before");
    assert_eq!(rows(leases(&fixture.join(1, 1, 1))), [(50, 10)]);
    let effects = fixture.complete(first[0]);
    assert_eq!(rows(leases(&effects)), [(60, 40)], "a node repeats its own shard if no other is left");
}

#[test]
fn recomputed_shard_keeps_its_rows_within_a_granule() {
    let mut fixture = Fixture::new();
    let cut = vec![CutShard { rows: RowRange { first_row: 30, rows: 40 }, made_by: None }];
    let done = Done { cut, ..done(&[(0, 30), (70, 930)], 3, None) };
    fixture.step(SchedulerEvent::JobRecovered { job: JOB, plan: JobPlan { granule: 50, ..plan(1_000) }, done });
    let sent = leases(&fixture.join(1, 1, 2));
    assert_eq!(Vec::from_iter(sent.iter().map(|sent| (sent.first_row, sent.rows))), [(30, 40)]);
}
