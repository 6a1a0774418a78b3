//! Jobs of a higher priority come first.

use super::{Fixture, JOB, leases, plan};
use crate::{Effect, JobPlan, SchedulerEvent};
use quipu_spec::ids::JobId;

fn submit(fixture: &mut Fixture, job: u64, priority: i8, rows: u64) -> Vec<Effect> {
    fixture.step(SchedulerEvent::JobSubmitted {
        job: JobId(job),
        plan: JobPlan { priority, initial_rows: 10, ..plan(rows) },
    })
}

fn jobs(effects: &[Effect]) -> Vec<u64> {
    leases(effects).iter().map(|sent| sent.lease.job.0).collect()
}

#[test]
fn all_shards_of_a_higher_priority_job_are_leased_first() {
    let mut fixture = Fixture::new();
    submit(&mut fixture, 1, -1, 1_000);
    submit(&mut fixture, 2, 100, 30);
    submit(&mut fixture, 3, 5, 20);
    assert_eq!(jobs(&fixture.join(1, 4, 8)), [2, 2, 2, 3, 3, 1, 1, 1]);
}

#[test]
fn jobs_of_equal_priority_get_leases_alternately() {
    let mut fixture = Fixture::new();
    for (job, priority) in [(1, 0), (2, 7), (3, 7)] {
        submit(&mut fixture, job, priority, 1_000);
    }
    assert_eq!(jobs(&fixture.join(1, 2, 4)), [2, 3, 2, 3]);
}

#[test]
fn higher_priority_job_gets_the_next_lease() {
    let mut fixture = Fixture::new();
    submit(&mut fixture, 1, 0, 1_000);
    let sent = leases(&fixture.join(1, 1, 2));
    assert!(jobs(&submit(&mut fixture, 2, 1, 10)).is_empty());
    assert_eq!(jobs(&fixture.complete(sent[0])), [2]);
    assert_eq!(jobs(&fixture.complete(sent[1])), [1]);
}

/// Submits a job, and loses two workers under its only shard, which then waits in quarantine.
fn quarantine(fixture: &mut Fixture, job: u64, priority: i8) {
    submit(fixture, job, priority, 10);
    for worker in [91, 92] {
        assert_eq!(jobs(&fixture.join(worker, 1, 1)), [job]);
        fixture.lose(worker);
    }
}

#[test]
fn quarantined_shard_waits_for_jobs_of_higher_priority() {
    let mut fixture = Fixture::new();
    quarantine(&mut fixture, 1, 0);
    submit(&mut fixture, 2, 3, 50);
    let mut sent = leases(&fixture.join(1, 1, 2));
    assert_eq!(sent.iter().map(|sent| sent.lease.job.0).collect::<Vec<_>>(), [2, 2]);
    let mut order = vec![];
    while let Some(next) = (!sent.is_empty()).then(|| sent.remove(0)) {
        order.push(next.lease.job.0);
        sent.extend(leases(&fixture.complete(next)));
    }
    assert_eq!(order, [2, 2, 2, 2, 2, 1]);
}

#[test]
fn quarantined_shard_runs_before_jobs_of_lower_priority() {
    let mut fixture = Fixture::new();
    quarantine(&mut fixture, 1, 3);
    submit(&mut fixture, 2, 0, 50);
    let sent = leases(&fixture.join(1, 1, 2));
    assert_eq!(sent.iter().map(|sent| sent.lease.job.0).collect::<Vec<_>>(), [1]);
    assert_eq!(jobs(&fixture.complete(sent[0])), [2, 2]);
}

#[test]
fn straggler_of_the_higher_priority_job_is_duplicated_first() {
    let mut fixture = Fixture::new();
    submit(&mut fixture, 1, 0, 10);
    submit(&mut fixture, 2, 1, 10);
    assert_eq!(jobs(&fixture.join(1, 2, 2)), [2, 1]);
    fixture.now = 5_000;
    let extra = fixture.join(2, 1, 1);
    assert_eq!(jobs(&extra), [2]);
    assert!(leases(&extra)[0].speculative);
    assert!(fixture.core.job_counts(JOB).is_some_and(|counts| counts.speculative == 0));
}

fn change(fixture: &mut Fixture, job: u64, priority: i8, is_paused: bool) -> Vec<Effect> {
    fixture.step(SchedulerEvent::JobChanged { job: JobId(job), priority, is_paused })
}

#[test]
fn priority_change_applies_to_the_next_lease() {
    let mut fixture = Fixture::new();
    submit(&mut fixture, 1, 5, 1_000);
    submit(&mut fixture, 2, 0, 1_000);
    let sent = leases(&fixture.join(1, 1, 2));
    assert_eq!(sent.iter().map(|sent| sent.lease.job.0).collect::<Vec<_>>(), [1, 1]);
    assert!(change(&mut fixture, 2, 9, false).is_empty());
    assert_eq!(jobs(&fixture.complete(sent[0])), [2]);
}

#[test]
fn paused_job_finishes_its_attempts_but_gets_no_new_lease() {
    let mut fixture = Fixture::new();
    submit(&mut fixture, 1, 5, 50);
    let sent = leases(&fixture.join(1, 1, 2));
    assert!(change(&mut fixture, 1, 5, true).is_empty(), "running attempts are not cancelled");
    assert!(jobs(&fixture.complete(sent[0])).is_empty());
    // Neither a requeued shard nor a straggler is leased, although workers are idle.
    assert!(jobs(&fixture.panic_and_wait(sent[1])).is_empty());
    assert!(jobs(&fixture.join(2, 1, 2)).is_empty());
    assert_eq!(jobs(&submit(&mut fixture, 2, 0, 10)), [2], "other jobs continue");
    assert!(fixture.core.explain(JOB).iter().all(|line| !line.contains("more input")));
    assert_eq!(jobs(&change(&mut fixture, 1, 5, false)), [1, 1, 1]);
}

#[test]
fn paused_job_gets_no_speculative_attempt() {
    let mut fixture = Fixture::new();
    submit(&mut fixture, 1, 0, 10);
    assert_eq!(jobs(&fixture.join(1, 1, 1)), [1]);
    change(&mut fixture, 1, 0, true);
    fixture.now = 5_000;
    assert!(jobs(&fixture.join(2, 1, 1)).is_empty());
}
