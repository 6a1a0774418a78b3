//! Rate limits of groups.

use super::{Fixture, JOB, armed, leases, plan};
use crate::{GroupTerms, JobPlan, Millis, SchedulerEvent};
use quipu_spec::ids::JobId;

fn rate(fixture: &mut Fixture, rows_per_s: Option<u64>) -> Vec<super::Sent> {
    let terms = GroupTerms { rows_per_s, ..GroupTerms::default() };
    leases(&fixture.step(SchedulerEvent::GroupChanged { group: "metered".into(), terms }))
}

fn metered(rows: u64) -> JobPlan {
    JobPlan { group: "metered".into(), ..plan(rows) }
}

#[test]
fn rate_limit_of_one_group_does_not_delay_other_groups() {
    let mut fixture = Fixture::new();
    rate(&mut fixture, Some(100));
    fixture.submit(metered(100_000));
    // The bucket holds one second of rows, which is one shard of the initial size.
    let sent = leases(&fixture.join(1, 8, 16));
    assert_eq!(sent.iter().map(|sent| sent.rows).sum::<u64>(), 100);
    let lines = fixture.core.explain(JOB);
    assert!(
        lines.iter().any(|line| line.contains("namespace metered") && line.contains("waits for 250 ms")),
        "{lines:?}"
    );
    let others = leases(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: plan(100) }));
    assert!(!others.is_empty() && others.iter().all(|sent| sent.lease.job == JobId(2)));
    assert_eq!(leases(&fixture.timer(249)), []);
    assert_eq!(leases(&fixture.timer(250)).len(), 1);
}

#[test]
fn long_term_throughput_matches_the_rate_limit() {
    let mut fixture = Fixture::new();
    rate(&mut fixture, Some(1_000));
    fixture.submit(JobPlan { initial_rows: 50_000, ..metered(1_000_000) });
    let mut sent = leases(&fixture.join(1, 4, 8));
    let (mut rows, mut shards) = (0, Vec::new());
    while fixture.now < 20_000 {
        let mut effects = Vec::new();
        for sent in sent.drain(..) {
            rows += sent.rows;
            shards.push(sent.rows);
            effects.extend(fixture.complete_in(sent, 1_000));
        }
        sent = leases(&effects);
        if sent.is_empty() {
            let at: Millis = armed(&effects).last().copied().unwrap_or(fixture.now + 50).min(fixture.now + 50);
            sent = leases(&fixture.timer(at.max(fixture.now + 1)));
        }
    }
    assert!((19_000..=22_000).contains(&rows), "{rows} rows in 20 s at 1000 a second");
    assert!(shards.iter().all(|&rows| rows <= 1_000), "{shards:?}");
}

#[test]
fn job_progresses_with_a_rate_limit_below_one_block_per_second() {
    let mut fixture = Fixture::new();
    rate(&mut fixture, Some(1));
    fixture.submit(metered(20));
    let first = leases(&fixture.join(1, 1, 2));
    assert_eq!(first.iter().map(|sent| sent.rows).collect::<Vec<_>>(), [10], "a shard has at least one granule");
    // The group resumes after repaying nine rows of debt and refilling a quarter of its bucket.
    assert_eq!(leases(&fixture.timer(9_249)), []);
    assert_eq!(leases(&fixture.timer(9_250)).len(), 1);
}

#[test]
fn throttled_group_resumes_if_its_limit_is_removed_but_not_lowered() {
    let mut fixture = Fixture::new();
    rate(&mut fixture, Some(100));
    fixture.submit(metered(100_000));
    fixture.join(1, 1, 2);
    assert_eq!(rate(&mut fixture, Some(50)), []);
    assert_eq!(rate(&mut fixture, None).len(), 1);
}
