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
fn a_restricted_job_waits_for_an_admission() {
    let mut fixture = two_workers(2);
    fixture.step(SchedulerEvent::JobRestricted { job: JOB });
    assert!(leases(&fixture.submit(plan(1_000))).is_empty());
    assert_eq!(workers(&admit(&mut fixture, JOB, 2)), [2, 2]);
}

#[test]
fn a_stage_has_the_workers_of_its_job_unless_it_has_its_own() {
    let mut fixture = two_workers(2);
    restrict(&mut fixture, JOB, 2);
    restrict(&mut fixture, Stage::Commit.id(JOB), 1);
    for (stage, worker) in [(Stage::Merge, 2), (Stage::Commit, 1)] {
        let effects = fixture.step(SchedulerEvent::JobSubmitted { job: stage.id(JOB), plan: plan(10) });
        assert_eq!(workers(&effects), [worker]);
    }
}

#[test]
fn an_excluded_worker_runs_the_jobs_behind() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    fixture.submit(JobPlan { priority: 5, ..plan(1_000) });
    assert_eq!(workers(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: plan(1_000) })), [1]);
}

#[test]
fn an_excluded_worker_does_not_spare_one_under_pressure() {
    let mut fixture = two_workers(2);
    press(&mut fixture, 2);
    restrict(&mut fixture, JOB, 2);
    assert_eq!(workers(&fixture.submit(plan(1_000))), [2, 2]);
}

#[test]
fn an_excluded_worker_gets_no_speculative_attempt() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    let sent = only(&fixture.submit(plan(10)));
    fixture.accept(sent);
    assert!(leases(&fixture.timer(4_000)).is_empty());
}

#[test]
fn an_excluded_worker_verifies_nothing() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    let first = only(&fixture.submit(JobPlan { verification: Verification { permille: 1_000, key: 0 }, ..plan(10) }));
    let second = only(&fixture.complete(first));
    assert_eq!(second.worker, WorkerId(2));
    assert_eq!(outcome(&fixture.complete(second)), Some(JobOutcome::Succeeded));
}

#[test]
fn an_excluded_worker_gets_no_retry() {
    let mut fixture = two_workers(1);
    restrict(&mut fixture, JOB, 2);
    let mut sent = only(&fixture.submit(plan(10)));
    // The second retry is one in quarantine.
    for _ in 0..2 {
        sent = only(&fixture.panic_and_wait(sent));
        assert_eq!(sent.worker, WorkerId(2));
    }
}

#[test]
fn a_retry_prefers_a_worker_under_pressure() {
    let mut fixture = two_workers(1);
    press(&mut fixture, 2);
    let sent = only(&fixture.submit(plan(10)));
    assert_eq!(workers(&fixture.panic_and_wait(sent)), [2]);
}

#[test]
fn a_retry_in_quarantine_prefers_a_worker_under_pressure() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 1);
    let first = only(&fixture.submit(plan(10)));
    let second = only(&fixture.panic_and_wait(first));
    fixture.join(2, 1, 1);
    press(&mut fixture, 2);
    assert_eq!(workers(&fixture.panic_and_wait(second)), [2]);
}

#[test]
fn a_retry_waits_for_a_worker_without_a_free_credit() {
    let mut fixture = two_workers(1);
    let [failing, other] = leases(&fixture.submit(plan(20)))[..] else { panic!("not two leases") };
    assert!(leases(&fixture.panic_and_wait(failing)).is_empty());
    assert_eq!(only(&fixture.complete(other)).worker, other.worker);
}

#[test]
fn a_retry_returns_to_its_worker_once_no_other_is_left() {
    let mut fixture = two_workers(1);
    let [failing, other] = leases(&fixture.submit(plan(20)))[..] else { panic!("not two leases") };
    fixture.panic_and_wait(failing);
    assert_eq!(only(&fixture.lose(other.worker.0)).worker, failing.worker);
}
