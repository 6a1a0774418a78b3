//! Jobs that only some workers may run, and retries that avoid the worker that failed.

use super::{Fixture, JOB, Sent, leases, outcome, plan};
use crate::{Effect, JobOutcome, JobPlan, SchedulerEvent, Verification};
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::scheduling::HostLoad;
use quipu_spec::stage::Stage;

fn two_workers(credits: u32) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, credits);
    fixture.join(2, 1, credits);
    fixture
}

fn admit(fixture: &mut Fixture, job: JobId, worker: u64) -> Vec<Effect> {
    fixture.step(SchedulerEvent::WorkersAdmitted { job, added: vec![WorkerId(worker)], removed: Vec::new() })
}

fn restrict(fixture: &mut Fixture, job: JobId, worker: u64) {
    fixture.step(SchedulerEvent::JobRestricted { job });
    admit(fixture, job, worker);
}

fn press(fixture: &mut Fixture, worker: u64) {
    let host = HostLoad { cpu_pressure: 100, ..HostLoad::default() };
    fixture.step(SchedulerEvent::HostReported { worker: WorkerId(worker), host });
}

fn workers(effects: &[Effect]) -> Vec<u64> {
    leases(effects).iter().map(|sent| sent.worker.0).collect()
}

fn only(effects: &[Effect]) -> Sent {
    let [sent] = leases(effects)[..] else { panic!("not one lease: {effects:?}") };
    sent
}

#[test]
fn restricted_job_waits_until_a_worker_is_admitted() {
    let mut fixture = two_workers(2);
    fixture.step(SchedulerEvent::JobRestricted { job: JOB });
    assert!(leases(&fixture.submit(plan(1_000))).is_empty());
    assert_eq!(workers(&admit(&mut fixture, JOB, 2)), [2, 2]);
}

#[test]
fn stage_inherits_the_admitted_workers_of_its_job_by_default() {
    let mut fixture = two_workers(2);
    restrict(&mut fixture, JOB, 2);
    restrict(&mut fixture, Stage::Commit.id(JOB), 1);
    for (stage, worker) in [(Stage::Merge, 2), (Stage::Commit, 1)] {
        let effects = fixture.step(SchedulerEvent::JobSubmitted { job: stage.id(JOB), plan: plan(10) });
        assert_eq!(workers(&effects), [worker]);
    }
}

#[test]
fn worker_excluded_from_one_job_still_runs_other_jobs() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    fixture.submit(JobPlan { priority: 5, ..plan(1_000) });
    assert_eq!(workers(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: plan(1_000) })), [1]);
}

#[test]
fn overloaded_worker_is_used_if_the_healthy_worker_is_excluded() {
    let mut fixture = two_workers(2);
    press(&mut fixture, 2);
    restrict(&mut fixture, JOB, 2);
    assert_eq!(workers(&fixture.submit(plan(1_000))), [2, 2]);
}

#[test]
fn excluded_worker_gets_no_speculative_attempt() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    let sent = only(&fixture.submit(plan(10)));
    fixture.accept(sent);
    assert!(leases(&fixture.timer(4_000)).is_empty());
}

#[test]
fn excluded_worker_gets_no_verification_attempt() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    let first = only(&fixture.submit(JobPlan { verification: Verification { permille: 1_000, key: 0 }, ..plan(10) }));
    let second = only(&fixture.complete(first));
    assert_eq!(second.worker, WorkerId(2));
    assert_eq!(outcome(&fixture.complete(second)), Some(JobOutcome::Succeeded));
}

#[test]
fn excluded_worker_gets_no_retry() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    let mut sent = only(&fixture.submit(plan(10)));
    // The second retry runs in quarantine.
    for _ in 0..2 {
        sent = only(&fixture.panic_and_wait(sent));
        assert_eq!(sent.worker, WorkerId(2));
    }
}

#[test]
fn retry_goes_to_another_worker_even_if_it_is_overloaded() {
    let mut fixture = two_workers(1);
    press(&mut fixture, 2);
    let sent = only(&fixture.submit(plan(10)));
    assert_eq!(workers(&fixture.panic_and_wait(sent)), [2]);
}

#[test]
fn quarantined_shard_goes_to_another_worker_even_if_overloaded() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 1);
    let first = only(&fixture.submit(plan(10)));
    let second = only(&fixture.panic_and_wait(first));
    fixture.join(2, 1, 1);
    press(&mut fixture, 2);
    assert_eq!(workers(&fixture.panic_and_wait(second)), [2]);
}

#[test]
fn retry_waits_until_another_worker_is_free() {
    let mut fixture = two_workers(1);
    let [failing, other] = leases(&fixture.submit(plan(20)))[..] else { panic!("not two leases") };
    assert!(leases(&fixture.panic_and_wait(failing)).is_empty());
    assert_eq!(only(&fixture.complete(other)).worker, other.worker);
}

#[test]
fn retry_uses_the_same_worker_if_no_other_remains() {
    let mut fixture = two_workers(1);
    let [failing, other] = leases(&fixture.submit(plan(20)))[..] else { panic!("not two leases") };
    fixture.panic_and_wait(failing);
    assert_eq!(only(&fixture.lose(other.worker.0)).worker, failing.worker);
}
