//! Invalid histories that the checker must reject, and similar valid ones that it must accept.

use super::super::events::{Event, FailedRows, JobObservation, Moment};
use super::{End, Expected, check};
use quipu_api::service::JobState::{self, Cancelled, Failed, Queued, Running, Scheduled, Succeeded, Waiting};
use std::collections::BTreeMap;

fn submitted(key: &str) -> Event {
    Event::Submitted { key: key.to_owned() }
}

fn acknowledged(key: &str, id: u64) -> Event {
    Event::Acknowledged { key: key.to_owned(), id }
}

/// Returns failed rows that consist of row 7 only.
fn seventh() -> FailedRows {
    FailedRows { count: 1, first: Some(7), digest: 7 }
}

fn sight(key: &str, state: JobState) -> JobObservation {
    let code = match state {
        Failed => Some("division_by_zero".to_owned()),
        Cancelled => Some("cancelled".to_owned()),
        _ => None,
    };
    JobObservation {
        key: key.to_owned(),
        state,
        failed: if state == Failed { seventh() } else { FailedRows::default() },
        code,
    }
}

/// Returns an observation whose request was sent at `asked`.
fn seen_since(asked: Moment, id: u64, sight: JobObservation) -> Event {
    Event::Seen { asked, id, sight }
}

fn result(id: u64, bytes: &[u8]) -> Event {
    Event::Result { id, bytes: bytes.into() }
}

/// Returns `events`, in which each request without a time is dated just before its response.
fn history(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    for (at, event) in events.iter_mut().enumerate() {
        if let Event::Seen { asked, .. } | Event::Missing { asked, .. } | Event::Listed { asked, .. } = event
            && *asked == Moment::MAX
        {
            *asked = at;
        }
    }
    events
}

fn seen(id: u64, key: &str, state: JobState) -> Event {
    seen_since(Moment::MAX, id, sight(key, state))
}

fn plain(end: End) -> Expected {
    Expected { end, may_be_cancelled: false, after: None, retried: false }
}

/// Returns the expected jobs: `a` succeeds with "5", `b` may be cancelled, `c` fails at row 7, `d` depends on the
/// success of `a`, `e` on that of `c`, and `f` may be retried.
fn expected() -> BTreeMap<String, Expected> {
    let good = End::Succeeded { result: b"5"[..].into(), failed: FailedRows::default() };
    let bad = End::Failed { code: "division_by_zero".into(), failed: Some(seventh()) };
    let good = plain(good);
    [
        ("a", good.clone()),
        ("b", Expected { may_be_cancelled: true, ..good.clone() }),
        ("c", plain(bad)),
        ("d", Expected { after: Some(("a".into(), true)), ..good.clone() }),
        ("e", Expected { after: Some(("c".into(), true)), ..good.clone() }),
        ("f", Expected { retried: true, ..good }),
    ]
    .map(|(key, expected)| (key.to_owned(), expected))
    .into()
}

fn wrong(events: &[Event]) -> Vec<String> {
    check(&history(events), &expected())
}

fn assert_good(events: &[Event]) {
    let wrong = wrong(events);
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Asserts that there is exactly one violation, and that it contains `what`.
fn assert_caught(events: &[Event], what: &str) {
    let wrong = wrong(events);
    assert!(matches!(&wrong[..], [one] if one.contains(what)), "{what:?} in {wrong:#?}");
}

/// Returns a valid history of the job `a`.
fn good() -> Vec<Event> {
    vec![submitted("a"), acknowledged("a", 1), seen(1, "a", Queued), seen(1, "a", Succeeded), result(1, b"5")]
}

fn and(mut events: Vec<Event>, more: &[Event]) -> Vec<Event> {
    events.extend_from_slice(more);
    events
}

#[test]
fn checker_accepts_valid_histories() {
    assert_good(&good());
    let killed = [
        submitted("a"),
        submitted("c"),
        acknowledged("a", 1),
        acknowledged("c", 2),
        seen(1, "a", Running),
        Event::MasterEnded,
        seen(1, "a", Queued),
        acknowledged("a", 1),
        seen(1, "a", Succeeded),
        seen(2, "c", Failed),
        result(1, b"5"),
        Event::Listed { asked: Moment::MAX, ids: [1, 2].into() },
        seen(1, "a", Succeeded),
        result(1, b"5"),
    ];
    assert_good(&killed);
    // If an acknowledgement is lost, observers can see the job before its submitter does.
    assert_good(&[submitted("a"), seen(1, "a", Succeeded), result(1, b"5"), acknowledged("a", 1)]);
    // A response may be stale if its request was sent before the newer response arrived.
    let late = [seen(1, "a", Succeeded), seen_since(2, 1, sight("a", Running)), result(1, b"5")];
    assert_good(&and(vec![submitted("a"), acknowledged("a", 1)], &late));
    let cancelled = [submitted("b"), acknowledged("b", 1), seen(1, "b", Running), seen(1, "b", Cancelled)];
    assert_good(&cancelled);
    let too_late = [submitted("b"), acknowledged("b", 1), seen(1, "b", Succeeded), result(1, b"5")];
    assert_good(&too_late);
}

#[test]
fn forgotten_jobs_never_reappear() {
    let forgetting = || and(good(), &[Event::Forgetting { ids: [1].into() }]);
    let gone = [Event::Missing { asked: Moment::MAX, id: 1 }, Event::Listed { asked: Moment::MAX, ids: [].into() }];
    assert_good(&and(forgetting(), &gone));
    assert_good(&and(forgetting(), &[seen(1, "a", Succeeded)]));
    let forgotten = and(forgetting(), &[Event::Forgotten { ids: [1].into() }]);
    assert_good(&and(forgotten.clone(), &gone));
    assert_caught(&and(forgotten, &[seen(1, "a", Succeeded)]), "was forgotten and is there");
}

#[test]
fn lost_jobs_are_caught() {
    assert_caught(&and(good(), &[Event::Missing { asked: Moment::MAX, id: 1 }]), "is not there");
    assert_caught(&and(good(), &[Event::Listed { asked: Moment::MAX, ids: [2].into() }]), "no list");
    assert_caught(&[submitted("a")], "never acknowledged");
    assert_caught(&[submitted("a"), acknowledged("a", 1), seen(1, "a", Running)], "never ended");
    // A job may be missing until it is acknowledged.
    let early = [submitted("a"), Event::Missing { asked: Moment::MAX, id: 1 }];
    assert_good(&and(early.to_vec(), &good()[1..]));
}

#[test]
fn checker_detects_idempotency_key_violations() {
    let twice = and(good(), &[acknowledged("a", 2), seen(2, "a", Succeeded), result(2, b"5")]);
    assert!(wrong(&twice).iter().any(|what| what.contains("a is job 2, and was job 1")));
    // A duplicate job is a violation even if it was never acknowledged.
    let phantom = and(good(), &[seen(2, "a", Succeeded), result(2, b"5")]);
    assert!(wrong(&phantom).iter().any(|what| what.contains("a is job 2, and was job 1")));
    let shared = and(good(), &[submitted("b"), acknowledged("b", 1)]);
    assert!(wrong(&shared).iter().any(|what| what.contains("job 1 has the key b, and had a")));
    let stranger = and(good(), &[seen(2, "x", Succeeded)]);
    assert!(wrong(&stranger).iter().any(|what| what.contains("no client submitted")));
    let early = [seen(1, "a", Queued)];
    assert_caught(&and(early.to_vec(), &good()), "before that was submitted");
}

#[test]
fn illegal_transitions_are_caught() {
    let after = |more: &[Event]| and(vec![submitted("a"), acknowledged("a", 1)], more);
    let end = [seen(1, "a", Succeeded), result(1, b"5")];
    let steps = |states: &[JobState]| and(after(&states.iter().map(|s| seen(1, "a", *s)).collect::<Vec<_>>()), &end);
    assert_good(&steps(&[Scheduled, Waiting, Queued, Running]));
    assert_caught(&steps(&[Queued, Scheduled]), "was queued at event 2 and scheduled at event 3");
    assert_caught(&steps(&[Waiting, Scheduled]), "was waiting at event 2 and scheduled");
    assert_caught(&steps(&[Running, Queued]), "with one master");
    let again = [submitted("f"), acknowledged("f", 1), seen(1, "f", Running), seen(1, "f", Scheduled)];
    assert_good(&and(again.to_vec(), &[seen(1, "f", Succeeded), result(1, b"5")]));
}

#[test]
fn checker_detects_a_finished_job_whose_outcome_changes() {
    assert!(wrong(&and(good(), &[seen(1, "a", Running)])).iter().any(|what| what.contains("was succeeded")));
    assert!(wrong(&and(good(), &[seen(1, "a", Failed)])).iter().any(|what| what.contains("ended twice")));
    let fails = vec![submitted("c"), acknowledged("c", 1), seen(1, "c", Failed)];
    assert_good(&fails);
    let other = JobObservation { failed: FailedRows { first: Some(8), ..seventh() }, ..sight("c", Failed) };
    assert_caught(&and(fails, &[seen_since(Moment::MAX, 1, other)]), "ended twice");
}

#[test]
fn wrong_outcomes_are_caught() {
    let ends = |key: &str, sight: JobObservation| {
        vec![submitted(key), acknowledged(key, 1), seen_since(Moment::MAX, 1, sight)]
    };
    assert_caught(&ends("a", sight("a", Cancelled)), "no client asked");
    assert_caught(&ends("a", sight("a", Failed)), "should have succeeded");
    assert_caught(&ends("a", sight("a", Succeeded)), "never read");
    let skipped = JobObservation { failed: seventh(), ..sight("a", Succeeded) };
    assert_caught(&and(ends("a", skipped), &[result(1, b"5")]), "should have succeeded");
    for observation in [
        JobObservation { failed: FailedRows { first: Some(8), ..seventh() }, ..sight("c", Failed) },
        JobObservation { failed: FailedRows { digest: 8, ..seventh() }, ..sight("c", Failed) },
        JobObservation { failed: FailedRows::default(), ..sight("c", Failed) },
        JobObservation { code: Some("internal".into()), ..sight("c", Failed) },
    ] {
        assert_caught(&ends("c", observation), "should have failed");
    }
    assert_caught(&ends("c", sight("c", Succeeded)), "should have failed");
}

#[test]
fn wrong_results_are_caught() {
    assert_caught(&and(good()[..4].to_vec(), &[result(1, b"6")]), "wrong result");
    let both = wrong(&and(good(), &[result(1, b"6")]));
    assert!(both.iter().any(|what| what.contains("different results")), "{both:#?}");
    let cancelled = [submitted("b"), acknowledged("b", 1), result(1, b"5"), seen(1, "b", Cancelled)];
    assert_caught(&cancelled, "gave a result and is cancelled");
    assert_caught(&and(good(), &[Event::Odd { what: "500".into() }]), "500");
}

#[test]
fn checker_detects_a_job_that_ignores_its_dependencies() {
    let both = [submitted("a"), acknowledged("a", 1), submitted("d"), acknowledged("d", 2)];
    let ends = [seen(1, "a", Succeeded), result(1, b"5"), seen(2, "d", Succeeded), result(2, b"5")];
    assert_good(&and(and(both.to_vec(), &[seen(2, "d", Waiting)]), &ends));
    let early = [seen(2, "d", Running), seen(1, "a", Queued)];
    assert_caught(&and(and(both.to_vec(), &early), &ends), "which it waits for, was queued");
    let broken = [submitted("c"), acknowledged("c", 1), submitted("e"), acknowledged("e", 2), seen(1, "c", Failed)];
    let observation =
        JobObservation { code: Some("dependency_failed".into()), failed: FailedRows::default(), ..sight("e", Failed) };
    assert_good(&and(broken.to_vec(), &[seen_since(Moment::MAX, 2, observation.clone())]));
    assert_caught(&and(broken.to_vec(), &[seen(2, "e", Succeeded), result(2, b"5")]), "should have failed");
    let observation = seen_since(Moment::MAX, 2, JobObservation { key: "d".into(), ..observation });
    assert_caught(&and(and(both.to_vec(), &ends[..2]), &[observation]), "should have succeeded");
}
