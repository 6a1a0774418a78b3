//! Circuit breaking: what counts against a worker, and how it comes back.

use super::{Fixture, JOB, Sent, leases, plan};
use crate::{Effect, JobPlan, SchedulerConfig, SchedulerEvent};
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::scheduling::BreakerState;

/// What people are told of breakers.
fn shown(effects: &[Effect]) -> Vec<(u64, BreakerState, u64)> {
    effects
        .iter()
        .filter_map(|effect| match *effect {
            Effect::ShowBreaker { worker, state, open_ms } => Some((worker.0, state, open_ms)),
            _ => None,
        })
        .collect()
}

/// Two workers of one slot and credit; the second has completed a shard, the first holds one. Three failures open.
fn pair() -> (Fixture, Sent) {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.breaker_failures = 3;
    fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000_000) });
    let bad = leases(&fixture.join(1, 1, 1))[0];
    let good = leases(&fixture.join(2, 1, 1))[0];
    fixture.complete(good);
    (fixture, bad)
}

/// One worker fails whatever it has, the others complete theirs, and some time passes; gives what was shown first.
fn work(fixture: &mut Fixture, bad: u64) -> Vec<(u64, BreakerState, u64)> {
    let held: Vec<_> = fixture.core.attempts.iter().map(|attempt| (attempt.worker, attempt.lease)).collect();
    for (worker, lease) in held {
        let sent = Sent { worker, lease, first_row: 0, rows: 0, speculative: false };
        let effects = if worker == WorkerId(bad) { fixture.panic(sent) } else { fixture.complete(sent) };
        if !shown(&effects).is_empty() {
            return shown(&effects);
        }
    }
    fixture.timer(fixture.now + 100);
    Vec::new()
}

/// The same until the worker is in quarantine; gives what was shown of that.
fn fail_until_open(fixture: &mut Fixture, bad: u64) -> Vec<(u64, BreakerState, u64)> {
    let shown = (0..50).map(|_| work(fixture, bad)).find(|shown| !shown.is_empty());
    shown.expect("it opens")
}

#[test]
fn worker_that_fails_what_others_can_do_is_quarantined_and_back_after_a_probe() {
    let (mut fixture, _) = pair();
    assert_eq!(fail_until_open(&mut fixture, 1), [(1, BreakerState::Open, 5_000)]);
    let opened_at = fixture.now;
    // Until others have done what it could not, it would get nothing on trial either.
    (0..30).for_each(|_| assert_eq!(work(&mut fixture, 1), []));
    assert!(
        fixture
            .core
            .explain(JOB)
            .iter()
            .any(|line| line.starts_with("workers quarantined after 3 consecutive failures: 1;"))
    );
    assert_eq!(leases(&fixture.timer(opened_at + 4_999)).iter().filter(|sent| sent.worker == WorkerId(1)).count(), 0);
    let effects = fixture.timer(opened_at + 5_000);
    assert_eq!(shown(&effects), [(1, BreakerState::HalfOpen, 0)]);
    let probes: Vec<Sent> = leases(&effects).into_iter().filter(|sent| sent.worker == WorkerId(1)).collect();
    let [probe] = probes[..] else { panic!("one probe: {probes:?}") };
    let effects = fixture.complete(probe);
    assert_eq!(shown(&effects), [(1, BreakerState::Closed, 0)]);
    assert!(leases(&effects).iter().any(|sent| sent.worker == WorkerId(1)));
}

#[test]
fn worker_on_trial_is_not_judged_by_what_failed_before() {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.breaker_failures = 1;
    fixture.core.context.config.settings.lease_ttl_ms = 1_000_000;
    fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000_000) });
    let bad = leases(&fixture.join(1, 2, 2));
    let mut good = leases(&fixture.join(2, 1, 1))[0];
    bad.iter().for_each(|&sent| drop(fixture.panic(sent)));
    fixture.timer(200);
    // The other one does the first of the two shards, and holds the second while the first worker is tried again.
    let mut effects = fixture.complete(good);
    for sent in bad {
        assert_eq!(leases(&effects)[0].lease.shard, sent.lease.shard);
        good = leases(&effects)[0];
        if sent.first_row == 0 {
            effects = fixture.complete(good);
            assert_eq!(shown(&effects), [(1, BreakerState::Open, 5_000)]);
        }
    }
    let effects = fixture.timer(fixture.now + 5_000);
    assert_eq!(shown(&effects), [(1, BreakerState::HalfOpen, 0)]);
    let effects = fixture.complete(good);
    assert_eq!(shown(&effects), []);
    let probe = leases(&effects).into_iter().find(|sent| sent.worker == WorkerId(1)).expect("a probe");
    assert_eq!(shown(&fixture.complete(probe)), [(1, BreakerState::Closed, 0)]);
}

#[test]
fn time_in_quarantine_doubles_with_each_failed_probe_up_to_a_cap() {
    let (mut fixture, _) = pair();
    fixture.core.context.config.settings.breaker_open_max_ms = 15_000;
    fixture.core.context.config.settings.lease_ttl_ms = 1_000_000;
    let mut open_ms = 5_000;
    for next_ms in [10_000, 15_000, 15_000] {
        assert_eq!(fail_until_open(&mut fixture, 1), [(1, BreakerState::Open, open_ms)]);
        assert_eq!(shown(&fixture.timer(fixture.now + open_ms)), [(1, BreakerState::HalfOpen, 0)]);
        open_ms = next_ms;
    }
}

#[test]
fn worker_on_trial_has_one_shard_however_many_credits() {
    let (mut fixture, _) = pair();
    fixture.join(3, 4, 8);
    fail_until_open(&mut fixture, 3);
    let opened_at = fixture.now;
    (0..30).for_each(|_| assert_eq!(work(&mut fixture, 3), []));
    let probes = leases(&fixture.timer(opened_at + 5_000));
    assert_eq!(probes.iter().filter(|sent| sent.worker == WorkerId(3)).count(), 1, "{probes:?}");
}

#[test]
fn jobs_that_nobody_can_do_end_and_bring_nobody_into_quarantine() {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.breaker_failures = 2;
    let mut sent = leases(&fixture.join(1, 1, 2));
    sent.extend(leases(&fixture.join(2, 1, 2)));
    for job in 1..=10 {
        let plan = JobPlan { initial_rows: 10, ..plan(100) };
        sent.extend(leases(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(job), plan })));
    }
    let mut ended = 0;
    for _ in 0..1_000 {
        let mut effects: Vec<Effect> = sent.drain(..).flat_map(|sent| fixture.panic(sent)).collect();
        effects.extend(fixture.timer(fixture.now + 100));
        assert_eq!(shown(&effects), []);
        let outcomes = effects.iter().filter(|effect| matches!(effect, Effect::EndJob { .. }));
        ended += outcomes.count();
        if ended == 10 {
            return;
        }
        sent = leases(&effects);
    }
    panic!("{ended} of 10 ended");
}

#[test]
fn group_avoids_where_it_failed_until_others_have_tried_and_other_groups_do_not() {
    let (mut fixture, mut bad) = pair();
    let next = |effects: &[Effect]| leases(effects).into_iter().find(|sent| sent.worker == WorkerId(1));
    for _ in 0..2 {
        bad = next(&fixture.panic(bad)).expect("another one");
    }
    assert_eq!(next(&fixture.panic(bad)), None);
    let plan = JobPlan { initial_rows: 10, group: "other".into(), ..plan(10) };
    let effects = fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan });
    assert_eq!(next(&effects).map(|sent| sent.lease.job), Some(JobId(2)));
    // Without the other worker nobody can show anything.
    fixture.complete(leases(&effects)[0]);
    assert_eq!(next(&fixture.lose(2)).map(|sent| sent.lease.job), Some(JOB));
}

#[test]
fn group_avoids_where_it_failed_also_beyond_the_credits() {
    let mut fixture = Fixture::with(SchedulerConfig::default());
    fixture.core.context.config.settings.breaker_failures = 1;
    fixture.submit(JobPlan { initial_rows: 10, ..plan(10) });
    let failed = leases(&fixture.join(1, 1, 1))[0];
    fixture.join(2, 1, 1);
    fixture.panic(failed);
    let plan = JobPlan { initial_rows: 10, group: "other".into(), ..plan(1_000) };
    assert_eq!(leases(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan })).len(), 2, "all credits");
    let again = leases(&fixture.timer(fixture.now + 200));
    assert_eq!(again.iter().map(|sent| (sent.worker, sent.lease.job)).collect::<Vec<_>>(), [(WorkerId(2), JOB)]);
}

#[test]
fn shard_that_failed_goes_to_another_worker_although_that_has_work() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { initial_rows: 10, ..plan(20) });
    let failed = leases(&fixture.join(1, 1, 1))[0];
    assert_eq!(leases(&fixture.join(2, 1, 2)).len(), 1, "the second shard, and room for one more");
    let again = leases(&fixture.panic_and_wait(failed));
    assert_eq!(again.iter().map(|sent| sent.worker).collect::<Vec<_>>(), [WorkerId(2)]);
}

#[test]
fn breaker_outlives_the_connection_and_the_same_node_is_the_same() {
    let (mut fixture, _) = pair();
    fail_until_open(&mut fixture, 1);
    fixture.lose(1);
    let effects = fixture.join(1, 1, 1);
    assert_eq!(shown(&effects), [(1, BreakerState::Open, 5_000)]);
    assert_eq!(leases(&effects), []);
    fixture.lose(1);
    fixture.now += 6_000;
    let effects = fixture.join(1, 1, 1);
    assert_eq!(shown(&effects), [(1, BreakerState::HalfOpen, 0)]);
    assert_eq!(leases(&effects).len(), 1);
}

#[test]
fn where_all_are_in_quarantine_the_longest_is_tried_at_once() {
    let (mut fixture, _) = pair();
    fixture.core.context.config.settings.breaker_failures = 1;
    fixture.join(3, 1, 1);
    for worker in [2, 1] {
        fixture.now += 10;
        fixture.lose(worker);
        assert_eq!(shown(&fixture.join(worker, 1, 1)), [(worker, BreakerState::Open, 5_000)]);
    }
    let effects = fixture.lose(3);
    assert_eq!(shown(&effects), [(2, BreakerState::HalfOpen, 0)]);
    assert!(leases(&effects).iter().all(|sent| sent.worker == WorkerId(2)));
}

#[test]
fn lost_connection_counts_once_and_rejections_do_not() {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.breaker_failures = 2;
    fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000_000) });
    let burst = leases(&fixture.join(1, 4, 8));
    fixture.join(2, 1, 1);
    assert!(burst.iter().all(|&sent| shown(&fixture.reject(sent)).is_empty()));
    assert_eq!(leases(&fixture.timer(3_000)).len(), 8);
    fixture.lose(1);
    assert_eq!(shown(&fixture.join(1, 4, 8)), [], "one of two, with all that it held");
    fixture.lose(1);
    assert_eq!(shown(&fixture.join(1, 4, 8)), [(1, BreakerState::Open, 5_000)]);
}

#[test]
fn shard_in_quarantine_goes_where_it_has_not_failed() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { initial_rows: 10, ..plan(10) });
    let first = leases(&fixture.join(1, 1, 1))[0];
    let second = leases(&fixture.panic_and_wait(first))[0];
    fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: JobPlan { initial_rows: 10, ..plan(10) } });
    let other = leases(&fixture.join(2, 1, 1))[0];
    // The first worker is idle and must not get it once the pause is over: the second is emptied for it. (The other job's
    // shard is no straggler yet, or the first worker would get a second attempt of that.)
    let mut effects = fixture.panic_and_wait(second);
    effects.extend(fixture.timer(fixture.now + 500));
    assert_eq!(leases(&effects), []);
    let then = leases(&fixture.complete(other));
    assert_eq!(then.iter().map(|sent| (sent.worker.0, sent.lease.job)).collect::<Vec<_>>(), [(2, JOB)]);
}

#[test]
fn retries_find_the_only_worker_that_does_not_fail() {
    let mut fixture = Fixture::new();
    (1..=6).for_each(|worker| drop(fixture.join(worker, 1, 1)));
    let mut effects = fixture.submit(plan(600));
    while super::outcome(&effects).is_none() && fixture.now < 600_000 {
        let (good, bad): (Vec<_>, Vec<_>) = leases(&effects).into_iter().partition(|sent| sent.worker == WorkerId(6));
        effects = bad.into_iter().flat_map(|sent| fixture.panic(sent)).collect();
        effects.extend(fixture.timer(fixture.now + 200));
        effects.extend(good.into_iter().flat_map(|sent| fixture.complete(sent)));
    }
    assert_eq!(super::outcome(&effects), Some(crate::JobOutcome::Succeeded));
}
