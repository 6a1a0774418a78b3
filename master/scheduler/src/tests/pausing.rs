//! The backoff of a shard whose attempt failed.

use super::{Fixture, JOB, armed, leases, plan};
use crate::jobs::ShardState;
use crate::{Effect, JobPlan, Millis};
use quipu_spec::ids::WorkerId;
use std::collections::BTreeSet;

/// Returns the time for which the timer was last armed.
fn resumes_at(effects: &[Effect]) -> Millis {
    *armed(effects).last().expect("a pause has a timer")
}

#[test]
fn shard_backoff_doubles_with_each_failure() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let mut sent = leases(&fixture.join(1, 1, 1))[0];
    for pause_ms in [50, 100, 200] {
        let effects = fixture.panic(sent);
        assert_eq!(leases(&effects), []);
        let at = resumes_at(&effects);
        assert!((fixture.now + pause_ms / 2..=fixture.now + pause_ms * 3 / 2).contains(&at), "{pause_ms}: {at}");
        assert_eq!(leases(&fixture.timer(at - 1)), []);
        sent = leases(&fixture.timer(at))[0];
        assert_eq!(sent.first_row, 0);
    }
}

#[test]
fn backoff_is_capped_before_jitter() {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.attempts_max = 100;
    fixture.submit(plan(10));
    let mut sent = leases(&fixture.join(1, 1, 1))[0];
    for death in 1..100 {
        let effects = fixture.panic(sent);
        let at = resumes_at(&effects);
        assert!(at <= fixture.now + 3_000, "{death}: {at}");
        assert!(death < 7 || at >= fixture.now + 1_000, "{death}: {at}");
        sent = leases(&fixture.timer(at))[0];
    }
}

#[test]
fn retry_jitter_is_deterministic_and_differs_between_shards() {
    let pauses = || {
        let mut fixture = Fixture::new();
        fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000) });
        let sent = leases(&fixture.join(1, 8, 16));
        fixture.step(crate::SchedulerEvent::WorkerDraining { worker: WorkerId(1), returned: vec![] });
        for &sent in &sent {
            fixture.panic(sent);
        }
        let paused = fixture.core.jobs.get(JOB).expect("open").shards().filter_map(|shard| match shard.state {
            ShardState::Paused { until } => Some(until),
            _ => None,
        });
        paused.collect::<Vec<_>>()
    };
    assert_eq!(pauses(), pauses());
    assert_eq!(pauses().len(), 16);
    assert!(pauses().into_iter().collect::<BTreeSet<_>>().len() > 8);
}

#[test]
fn shard_of_a_lost_worker_is_retried_without_backoff() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    fixture.join(1, 1, 1);
    fixture.lose(1);
    assert_eq!(leases(&fixture.join(2, 1, 1)).len(), 1);
}

#[test]
fn completion_removes_backoff_timer() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    fixture.panic(sent);
    // The attempt was reported as failed, but delivers a result anyway.
    assert!(matches!(fixture.complete(sent)[..], [Effect::RecordCompletion { .. }, _, Effect::EndJob { .. }]));
    assert!(fixture.core.context.timers.iter().next().is_none());
}

#[test]
fn explain_shows_shard_backoff() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(10));
    let sent = leases(&fixture.join(1, 1, 1))[0];
    let at = resumes_at(&fixture.panic(sent));
    let line = format!("shard 0 will be retried in {at} ms (failed attempts: 1)");
    assert!(fixture.core.explain(JOB).contains(&line), "{:?}", fixture.core.explain(JOB));
    assert_eq!(fixture.core.job_counts(JOB).map(|counts| (counts.queued, counts.leased)), Some((1, 0)));
}
