//! Circuit breaking: what counts against a worker, and how it recovers.

use super::{Fixture, JOB, Sent, leases, plan};
use crate::{Effect, JobPlan, SchedulerConfig, SchedulerEvent};
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::scheduling::BreakerState;

/// Returns the reported changes of breakers, as (worker, state, open time).
fn shown(effects: &[Effect]) -> Vec<(u64, BreakerState, u64)> {
    effects
        .iter()
        .filter_map(|effect| match *effect {
            Effect::ShowBreaker { worker, state, open_ms } => Some((worker.0, state, open_ms)),
            _ => None,
        })
        .collect()
}

/// Returns a fixture with two workers of one slot and one credit, and the first worker's lease. The second has
/// completed a shard. Three failures open a breaker.
fn pair() -> (Fixture, Sent) {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.breaker_failures = 3;
    fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000_000) });
    let bad = leases(&fixture.join(1, 1, 1))[0];
    let good = leases(&fixture.join(2, 1, 1))[0];
    fixture.complete(good);
    (fixture, bad)
}

/// Fails the attempts of worker `bad`, completes all others, and advances the time. Stops at the first change of a
/// breaker, and returns it.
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

/// Repeats [`work`] until a breaker changes, and returns that change.
fn fail_until_open(fixture: &mut Fixture, bad: u64) -> Vec<(u64, BreakerState, u64)> {
    let shown = (0..50).map(|_| work(fixture, bad)).find(|shown| !shown.is_empty());
    shown.expect("a breaker opens")
}

#[test]
fn quarantine_of_a_worker_ends_after_a_successful_probe() {
    let (mut fixture, _) = pair();
    assert_eq!(fail_until_open(&mut fixture, 1), [(1, BreakerState::Open, 5_000)]);
    let opened_at = fixture.now;
    // Let the other worker complete the failed shards. Until then, a half-open worker would get no probe.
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
fn half_open_breaker_ignores_old_failures() {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.breaker_failures = 1;
    fixture.core.context.config.settings.lease_ttl_ms = 1_000_000;
    fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000_000) });
    let bad = leases(&fixture.join(1, 2, 2));
    let mut good = leases(&fixture.join(2, 1, 1))[0];
    bad.iter().for_each(|&sent| drop(fixture.panic(sent)));
    fixture.timer(200);
    // The good worker completes the first failed shard, and holds the second while the bad one is probed.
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
fn failed_probe_doubles_the_breaker_timeout_up_to_a_limit() {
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
fn worker_with_a_half_open_breaker_gets_only_one_shard() {
    let (mut fixture, _) = pair();
    fixture.join(3, 4, 8);
    fail_until_open(&mut fixture, 3);
    let opened_at = fixture.now;
    (0..30).for_each(|_| assert_eq!(work(&mut fixture, 3), []));
    let probes = leases(&fixture.timer(opened_at + 5_000));
    assert_eq!(probes.iter().filter(|sent| sent.worker == WorkerId(3)).count(), 1, "{probes:?}");
}

#[test]
fn jobs_that_fail_everywhere_do_not_open_any_breaker() {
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
fn node_is_avoided_only_by_the_group_that_failed_on_it() {
    let (mut fixture, mut bad) = pair();
    let next = |effects: &[Effect]| leases(effects).into_iter().find(|sent| sent.worker == WorkerId(1));
    for _ in 0..2 {
        bad = next(&fixture.panic(bad)).expect("another lease");
    }
    assert_eq!(next(&fixture.panic(bad)), None);
    let plan = JobPlan { initial_rows: 10, group: "other".into(), ..plan(10) };
    let effects = fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan });
    assert_eq!(next(&effects).map(|sent| sent.lease.job), Some(JobId(2)));
    // Without another worker, the group stops avoiding this one.
    fixture.complete(leases(&effects)[0]);
    assert_eq!(next(&fixture.lose(2)).map(|sent| sent.lease.job), Some(JOB));
}

#[test]
fn lease_on_a_spare_credit_avoids_the_node_where_it_failed() {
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
fn failed_shard_is_retried_on_another_worker_even_if_it_is_busy() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { initial_rows: 10, ..plan(20) });
    let failed = leases(&fixture.join(1, 1, 1))[0];
    assert_eq!(leases(&fixture.join(2, 1, 2)).len(), 1, "the worker gets the second shard, and has a free credit");
    let again = leases(&fixture.panic_and_wait(failed));
    assert_eq!(again.iter().map(|sent| sent.worker).collect::<Vec<_>>(), [WorkerId(2)]);
}

#[test]
fn breaker_stays_open_when_its_worker_reconnects() {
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
fn oldest_breaker_half_opens_if_all_are_open() {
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
fn lost_connection_counts_as_one_failure() {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.breaker_failures = 2;
    fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000_000) });
    let burst = leases(&fixture.join(1, 4, 8));
    fixture.join(2, 1, 1);
    assert!(burst.iter().all(|&sent| shown(&fixture.reject(sent)).is_empty()));
    assert_eq!(leases(&fixture.timer(3_000)).len(), 8);
    fixture.lose(1);
    assert_eq!(shown(&fixture.join(1, 4, 8)), [], "a lost connection is one failure, however many leases it held");
    fixture.lose(1);
    assert_eq!(shown(&fixture.join(1, 4, 8)), [(1, BreakerState::Open, 5_000)]);
}

#[test]
fn quarantined_shard_avoids_the_node_where_it_failed() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { initial_rows: 10, ..plan(10) });
    let first = leases(&fixture.join(1, 1, 1))[0];
    let second = leases(&fixture.panic_and_wait(first))[0];
    fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: JobPlan { initial_rows: 10, ..plan(10) } });
    let other = leases(&fixture.join(2, 1, 1))[0];
    // The first worker is idle, but must not get the shard after its backoff: the second is emptied for it. The other
    // job's shard is no straggler yet, or the first worker would get a speculative attempt of it.
    let mut effects = fixture.panic_and_wait(second);
    effects.extend(fixture.timer(fixture.now + 500));
    assert_eq!(leases(&effects), []);
    let then = leases(&fixture.complete(other));
    assert_eq!(then.iter().map(|sent| (sent.worker.0, sent.lease.job)).collect::<Vec<_>>(), [(2, JOB)]);
}

#[test]
fn job_succeeds_by_retries_if_only_one_worker_is_healthy() {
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
