//! Granting and ending leases.

use super::{EPOCH, Fixture, JOB, armed, cancelled, leases, outcome, plan};
use crate::{Effect, JobPlan, SchedulerEvent, WorkerFacts};
use quipu_spec::ids::{Epoch, JobId, NodeId, WorkerId};

#[test]
fn leases_of_a_worker_never_exceed_its_credits() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000_000));
    assert_eq!(leases(&fixture.join(1, 2, 3)).len(), 3);
    assert_eq!(leases(&fixture.join(2, 2, 100)).len(), 4);
}

#[test]
fn requeued_shards_are_leased_first_and_in_row_order() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000_000));
    let sent = leases(&fixture.join(1, 2, 4));
    fixture.lose(1);
    let again = leases(&fixture.join(2, 4, 5));
    let rows = |sent: &[super::Sent]| sent.iter().map(|sent| (sent.first_row, sent.rows)).collect::<Vec<_>>();
    assert_eq!(rows(&again[..4]), rows(&sent));
    assert!(again[4].first_row >= sent[3].first_row + sent[3].rows);
}

#[test]
fn idle_slots_are_filled_before_shards_are_queued_on_workers() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 2);
    fixture.join(2, 1, 2);
    let sent = leases(&fixture.submit(plan(1_000)));
    assert_eq!(sent.iter().map(|sent| sent.worker.0).collect::<Vec<_>>(), [1, 2, 1, 2]);
}

#[test]
fn job_with_the_fewest_leases_gets_the_next_lease() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000_000));
    fixture.join(1, 1, 2);
    fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: plan(1_000_000) });
    let sent = leases(&fixture.join(2, 2, 4));
    assert_eq!(sent.iter().map(|sent| sent.lease.job.0).collect::<Vec<_>>(), [2, 2, 1, 2]);
}

#[test]
fn first_completion_cancels_other_attempt() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let first = leases(&fixture.join(1, 1, 1))[0];
    fixture.join(2, 1, 1);
    let second = leases(&fixture.timer(1_000))[0];
    let effects = fixture.complete(second);
    assert_eq!(cancelled(&effects), [first.lease]);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::RecordCompletion { .. })));
    let late = fixture.complete(first);
    assert_eq!(late, [Effect::AcknowledgeShard { worker: first.worker, lease: first.lease }]);
}

#[test]
fn completion_after_lease_expiry_is_recorded() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    assert_eq!(cancelled(&fixture.timer(10_000)), [sent.lease]);
    assert!(fixture.core.wants(&sent.lease));
    assert!(matches!(fixture.complete(sent)[0], Effect::RecordCompletion { .. }));
    assert!(!fixture.core.wants(&sent.lease));
}

#[test]
fn completion_after_reconnect_is_recorded() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    fixture.lose(1);
    let node = NodeId::try_from("worker-1".to_owned()).expect("a node id");
    let facts = WorkerFacts { node, slots: 1, credits: 1, zone: String::new(), weight: 1 };
    fixture.step(SchedulerEvent::WorkerJoined { worker: WorkerId(2), facts, held: Vec::new() });
    let effects = fixture.complete(super::Sent { worker: WorkerId(2), ..sent });
    assert!(matches!(effects[0], Effect::RecordCompletion { .. }));
    assert_eq!(effects[1], Effect::AcknowledgeShard { worker: WorkerId(2), lease: sent.lease });
}

#[test]
fn completion_from_an_older_epoch_is_discarded() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let mut stale = leases(&fixture.join(1, 1, 1))[0];
    stale.lease.epoch = Epoch(EPOCH.0 - 1);
    assert_eq!(fixture.complete(stale), [Effect::AcknowledgeShard { worker: stale.worker, lease: stale.lease }]);
}

#[test]
fn completion_from_a_newer_epoch_is_not_acknowledged() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let mut newer = leases(&fixture.join(1, 1, 1))[0];
    newer.lease.epoch = Epoch(EPOCH.0 + 1);
    assert_eq!(fixture.complete(newer), []);
}

#[test]
fn completion_for_an_unknown_job_is_acknowledged() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let mut unknown = leases(&fixture.join(1, 1, 1))[0];
    unknown.lease.job = JobId(99);
    assert_eq!(fixture.complete(unknown), [Effect::AcknowledgeShard { worker: unknown.worker, lease: unknown.lease }]);
}

#[test]
fn completion_of_an_attempt_that_was_never_leased_is_discarded() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let mut forged = leases(&fixture.join(1, 1, 1))[0];
    forged.lease.attempt.0 += 1;
    assert_eq!(fixture.complete(forged), [Effect::AcknowledgeShard { worker: forged.worker, lease: forged.lease }]);
}

#[test]
fn expired_lease_holds_its_credit_until_the_worker_answers() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    fixture.join(2, 1, 1);
    fixture.lose(2);
    let effects = fixture.timer(10_000);
    assert_eq!((cancelled(&effects), leases(&effects)), (vec![sent.lease], vec![]));
    assert_eq!(fixture.core.worker_load(WorkerId(1)).map(|load| (load.leased, load.suspect)), Some((1, true)));
    let again = leases(&fixture.reject(sent));
    assert_eq!((again[0].worker, again[0].first_row), (WorkerId(1), 0));
}

#[test]
fn progress_report_renews_the_lease() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    fixture.now = 9_000;
    fixture.progress(sent);
    let effects = fixture.timer(10_000);
    assert_eq!((cancelled(&effects), armed(&effects)), (vec![], vec![19_000]));
    assert_eq!(cancelled(&fixture.timer(19_000)), [sent.lease]);
}

#[test]
fn queued_lease_is_renewed_by_progress_on_another_lease() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(100));
    let sent = leases(&fixture.join(1, 1, 2));
    fixture.accept(sent[0]);
    fixture.accept(sent[1]);
    fixture.now = 9_000;
    fixture.progress(sent[0]);
    assert_eq!(cancelled(&fixture.timer(10_000)), []);
    assert_eq!(cancelled(&fixture.timer(19_000)).len(), 2);
}

#[test]
fn leases_do_not_expire_while_the_master_is_paused() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    assert_eq!(cancelled(&fixture.timer(60_000)), []);
    assert_eq!(cancelled(&fixture.timer(70_000)), [sent.lease]);
}

#[test]
fn unresponsive_worker_is_eventually_disconnected() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    for now in [10_000, 20_000, 30_000, 40_000, 50_000, 60_000] {
        assert_eq!(cancelled(&fixture.timer(now)), [sent.lease]);
    }
    assert!(fixture.timer(70_000).contains(&Effect::CloseWorker { worker: sent.worker }));
    assert_eq!(fixture.core.worker_load(sent.worker), None);
}

#[test]
fn unneeded_attempt_without_lease_is_cancelled() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    fixture.complete(sent);
    assert_eq!(fixture.progress(sent), [Effect::CancelAttempt { worker: sent.worker, lease: sent.lease }]);
}

#[test]
fn straggler_gets_one_speculative_attempt() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 2, 2))[0];
    fixture.now = 999;
    assert_eq!(leases(&fixture.join(2, 2, 4)), []);
    fixture.now = 1_000;
    let extra = leases(&fixture.join(3, 2, 4));
    assert_eq!(extra.len(), 1);
    assert!(extra[0].speculative && extra[0].worker != sent.worker);
    assert_eq!((extra[0].first_row, extra[0].rows), (sent.first_row, sent.rows));
    assert_eq!(leases(&fixture.timer(9_000)), []);
    assert_eq!(fixture.core.job_counts(JOB).map(|counts| (counts.speculative, counts.retried)), Some((1, 1)));
}

#[test]
fn job_plan_can_delay_speculative_attempts() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { straggler_min_ms: 3_000, ..plan(10) });
    fixture.join(1, 1, 1);
    fixture.join(2, 1, 1);
    assert_eq!(leases(&fixture.timer(2_900)), []);
    assert_eq!(leases(&fixture.timer(3_000)).len(), 1);
}

#[test]
fn straggler_timeout_depends_on_measured_worker_speed() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { initial_rows: 10, ..plan(20) });
    let first = leases(&fixture.join(1, 1, 1))[0];
    // One second for ten rows: the second shard is expected to take as long, and may take four times that.
    let _second = leases(&fixture.complete_in(first, 1_000_000))[0];
    fixture.join(2, 1, 1);
    assert_eq!(leases(&fixture.timer(3_900)), []);
    assert_eq!(leases(&fixture.timer(4_000)).len(), 1);
}

#[test]
fn first_speed_measurement_extends_straggler_timeouts() {
    for (busy_us, due_at) in [(1_000, 1_000), (900_000, 3_600)] {
        let mut fixture = Fixture::new();
        fixture.submit(JobPlan { initial_rows: 10, ..plan(20) });
        let first = leases(&fixture.join(1, 1, 1))[0];
        fixture.join(2, 1, 1);
        fixture.now = busy_us / 1_000;
        fixture.complete_in(first, busy_us);
        assert_eq!(leases(&fixture.timer(due_at - 10)), []);
        assert_eq!(leases(&fixture.timer(due_at)).len(), 1);
    }
}

#[test]
fn straggler_is_not_duplicated_on_same_worker() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 2, 4))[0];
    for now in [1_000, 2_000, 3_000] {
        fixture.now = now;
        fixture.progress(sent);
        assert_eq!(leases(&fixture.timer(now)), []);
    }
}

#[test]
fn worker_backoff_doubles_with_each_rejected_lease() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let mut sent = leases(&fixture.join(1, 1, 1))[0];
    for pause_ms in [20, 40, 80, 160, 320, 640, 1_000, 1_000] {
        let effects = fixture.reject(sent);
        assert_eq!(leases(&effects), []);
        assert_eq!(leases(&fixture.timer(fixture.now + pause_ms - 1)), []);
        sent = leases(&fixture.timer(fixture.now + 1))[0];
    }
    fixture.accept(sent);
    fixture.reject(sent);
    assert_eq!(leases(&fixture.timer(fixture.now + 20)).len(), 1);
}

#[test]
fn draining_worker_finishes_its_attempts_but_gets_no_new_lease() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000));
    let sent = leases(&fixture.join(1, 1, 2));
    let returned = vec![sent[1].lease];
    assert_eq!(leases(&fixture.step(SchedulerEvent::WorkerDraining { worker: WorkerId(1), returned })), []);
    let effects = fixture.complete(sent[0]);
    assert!(matches!(effects[0], Effect::RecordCompletion { .. }));
    assert_eq!((leases(&effects), outcome(&effects)), (vec![], None));
    assert_eq!(leases(&fixture.join(2, 1, 1))[0].first_row, sent[1].first_row);
}

#[test]
fn timer_is_armed_once_for_many_leases() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000_000));
    let mut effects = fixture.join(1, 1, 2);
    assert_eq!(armed(&effects), [10_000]);
    for now in 1..500 {
        fixture.now = now;
        let sent = leases(&effects)[0];
        effects = fixture.complete(sent);
        assert!(armed(&effects).is_empty());
    }
}

#[test]
fn explain_says_why_job_waits() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { rows_final: false, ..plan(10) });
    assert!(fixture.core.explain(JOB).contains(&"no worker is connected".to_owned()));
    let sent = leases(&fixture.join(4, 1, 1))[0];
    fixture.now = 250;
    fixture.accept(sent);
    let lines = fixture.core.explain(JOB);
    assert_eq!(lines[0], "0 of 10 rows known so far are done (completed shards: 0); 0 rows have not been started");
    assert!(lines.contains(&"shard 0 has been on worker-4 for 250 ms (attempt 1, accepted)".to_owned()), "{lines:?}");
    assert!(lines.contains(&"waiting for more input".to_owned()));
    assert_eq!(fixture.core.explain(JobId(5)), Vec::<String>::new());
}

#[test]
fn each_attempt_has_one_outcome() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let first = leases(&fixture.join(1, 1, 1))[0];
    fixture.join(2, 1, 1);
    let second = leases(&fixture.timer(1_000))[0];
    fixture.complete(second);
    fixture.complete(first);
    let counts = fixture.core.attempt_counts();
    assert_eq!((counts.granted, counts.retried, counts.speculative), (2, 1, 1));
    assert_eq!((counts.completed, counts.superseded, counts.live()), (1, 1, 0), "a late completion changes nothing");
    fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: plan(10) });
    let live = fixture.core.attempt_counts().live();
    assert_eq!(live, 1);
    fixture.lose(1);
    fixture.lose(2);
    let counts = fixture.core.attempt_counts();
    assert_eq!(counts.live(), 0, "{counts:?}");
    assert_eq!(counts.outcomes().iter().map(|(_, count)| count).sum::<u64>(), counts.granted);
    assert!(counts.lost >= 1, "{counts:?}");
}

#[test]
fn report_about_an_attempt_of_another_node_is_ignored() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    fixture.join(2, 1, 1);
    let forged = super::Sent { worker: WorkerId(2), ..sent };
    assert!(fixture.core.belongs_to_other_node(WorkerId(2), &sent.lease));
    assert!(!fixture.core.belongs_to_other_node(sent.worker, &sent.lease));
    assert_eq!(fixture.complete(forged), [Effect::AcknowledgeShard { worker: WorkerId(2), lease: sent.lease }]);
    assert_eq!(fixture.panic(forged), []);
    assert_eq!(fixture.reject(forged), []);
    assert_eq!(fixture.core.worker_load(sent.worker).map(|load| load.leased), Some(1));
    // The forgery is also ignored after the lease has ended, when its own node's result would still be accepted.
    fixture.lose(1);
    assert_eq!(fixture.complete(forged), [Effect::AcknowledgeShard { worker: WorkerId(2), lease: sent.lease }]);
    fixture.join(1, 1, 1);
    assert!(
        matches!(fixture.complete(sent)[0], Effect::RecordCompletion { .. }),
        "the lease's own node may complete late"
    );
}
