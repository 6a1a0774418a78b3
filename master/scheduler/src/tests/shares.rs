//! Groups share the executors by weight, regardless of their jobs.

use super::{Fixture, Sent, leases, plan};
use crate::{Effect, GroupTerms, JobPlan, SchedulerConfig, SchedulerEvent};
use quipu_spec::ids::JobId;
use std::collections::{BTreeMap, VecDeque};

/// Submits a job whose shards have ten rows each.
fn submit(fixture: &mut Fixture, job: u64, group: &str, priority: i8, rows: u64) -> Vec<Sent> {
    let plan = JobPlan { group: group.into(), priority, initial_rows: 10, shard_rows_max: 10, ..plan(rows) };
    leases(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(job), plan }))
}

fn weigh(fixture: &mut Fixture, group: &str, weight: u32) {
    let terms = GroupTerms { weight, ..GroupTerms::default() };
    fixture.step(SchedulerEvent::GroupChanged { group: group.into(), terms });
}

/// Completes `shards` shards in lease order, each in the time that `busy_us` returns for its job. Returns the total
/// time per job.
fn run(
    fixture: &mut Fixture,
    sent: &mut VecDeque<Sent>,
    shards: usize,
    busy_us: impl Fn(u64) -> u64,
) -> BTreeMap<u64, u64> {
    let mut had = BTreeMap::new();
    for _ in 0..shards {
        let next = sent.pop_front().expect("something is leased");
        let job = next.lease.job.0;
        *had.entry(job).or_default() += busy_us(job);
        let effects = fixture.complete_in(next, busy_us(job));
        sent.extend(leases(&effects));
    }
    had
}

#[test]
fn high_priority_jobs_do_not_starve_another_group() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 1, 2)));
    for job in 1..=1_000 {
        sent.extend(submit(&mut fixture, job, "greedy", 100, 1_000));
    }
    run(&mut fixture, &mut sent, 50, |_| 100_000);
    assert!(submit(&mut fixture, 2_000, "small", -100, 10).is_empty(), "both credits are taken");
    let next = sent.pop_front().expect("two are leased");
    let jobs: Vec<u64> = leases(&fixture.complete(next)).iter().map(|sent| sent.lease.job.0).collect();
    assert_eq!(jobs, [2_000], "the small group gets the next credit");
}

#[test]
fn group_without_leases_gets_one_lease_even_if_workers_are_full() {
    let mut fixture = Fixture::with(SchedulerConfig::default());
    let mut sent = leases(&fixture.join(1, 1, 2));
    sent.extend(submit(&mut fixture, 1, "greedy", 100, 1_000));
    sent.extend(submit(&mut fixture, 2, "greedy", 100, 1_000));
    assert_eq!(sent.len(), 2, "the greedy group takes all credits");
    assert_eq!(submit(&mut fixture, 3, "small", 0, 1_000).len(), 1, "an unserved group gets one spare credit");
    assert!(submit(&mut fixture, 4, "small", 0, 1_000).is_empty());
    assert_eq!(submit(&mut fixture, 5, "another", 0, 1_000).len(), 1);
    assert!(submit(&mut fixture, 6, "a fourth", 0, 1_000).is_empty(), "spare credits are limited");
}

#[test]
fn executor_time_is_shared_between_groups_by_weight() {
    let mut fixture = Fixture::new();
    weigh(&mut fixture, "heavy", 3);
    let mut sent = VecDeque::from(leases(&fixture.join(1, 4, 8)));
    sent.extend(submit(&mut fixture, 1, "heavy", 0, 1 << 40));
    sent.extend(submit(&mut fixture, 2, "long", 100, 1 << 40));
    let busy_us = |job| if job == 2 { 500_000 } else { 20_000 };
    run(&mut fixture, &mut sent, 200, busy_us);
    let had = run(&mut fixture, &mut sent, 20_000, busy_us);
    let ratio = had[&1] as f64 / had[&2] as f64;
    assert!((2.7..3.3).contains(&ratio), "{had:?}");
}

#[test]
fn tiny_shards_are_charged_a_minimum_execution_time() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 4, 8)));
    sent.extend(submit(&mut fixture, 1, "tiny", 100, 1 << 40));
    sent.extend(submit(&mut fixture, 2, "steady", 0, 1 << 40));
    let had = run(&mut fixture, &mut sent, 6_000, |job| if job == 1 { 10 } else { 100_000 });
    // Five tiny shards are charged as much as one steady shard.
    assert!(had[&2] / 100_000 >= 900, "{had:?}");
}

#[test]
fn idle_group_does_not_accumulate_unused_executor_time() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 1, 2)));
    sent.extend(submit(&mut fixture, 1, "idle", 0, 10));
    sent.extend(submit(&mut fixture, 2, "busy", 0, 1 << 40));
    run(&mut fixture, &mut sent, 1_000, |_| 100_000);
    sent.extend(submit(&mut fixture, 3, "idle", 0, 1 << 40));
    let had = run(&mut fixture, &mut sent, 100, |_| 100_000);
    assert!(had[&2] >= 45 * 100_000, "{had:?}");
}

#[test]
fn excess_usage_of_a_group_is_remembered_after_its_jobs_end() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 1, 1)));
    sent.extend(submit(&mut fixture, 1, "steady", 0, 1 << 40));
    // Each job has one shard, which takes far longer than its estimate.
    let mut had = 0;
    for job in 2..100 {
        sent.extend(submit(&mut fixture, job, "long", 100, 10));
        let times = run(&mut fixture, &mut sent, 25, |job| if job == 1 { 100_000 } else { 2_000_000 });
        had += times.iter().filter(|(job, _)| **job != 1).map(|(_, us)| us).sum::<u64>();
    }
    // Over 98 rounds of 25 shards, the slow group may use as much time as the steady one.
    let steady = 98 * 25 * 100_000;
    assert!((steady / 2..=steady * 5 / 4).contains(&had), "{had} us beside {steady}");
}

#[test]
fn new_job_waits_while_its_group_is_over_its_fair_share() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 1, 1)));
    sent.extend(submit(&mut fixture, 2, "long", 0, 10));
    sent.extend(submit(&mut fixture, 1, "steady", 0, 1 << 40));
    let busy_us = |job| if job == 1 { 100_000 } else { 2_000_000 };
    assert!(run(&mut fixture, &mut sent, 2, busy_us).contains_key(&2));
    sent.extend(submit(&mut fixture, 3, "long", 0, 10));
    assert!(!run(&mut fixture, &mut sent, 15, busy_us).contains_key(&3));
    assert!(run(&mut fixture, &mut sent, 10, busy_us).contains_key(&3));
}

#[test]
fn slow_attempt_is_charged_to_its_group_while_it_still_runs() {
    let mut fixture = Fixture::new();
    let mut sent = leases(&fixture.join(1, 2, 2));
    sent.extend(submit(&mut fixture, 1, "long", 0, 1 << 40));
    assert_eq!(sent.len(), 2);
    assert!(submit(&mut fixture, 2, "short", 0, 1 << 40).is_empty());
    // One long attempt keeps running, so the other group gets the second slot meanwhile.
    for second in 0..5 {
        fixture.now = second * 1_000;
        fixture.progress(sent[0]);
    }
    let mut next = sent[1];
    for _ in 0..40 {
        let leased = leases(&fixture.complete(next));
        assert_eq!(leased.iter().map(|sent| sent.lease.job.0).collect::<Vec<_>>(), [2]);
        next = leased[0];
    }
}

#[test]
fn unused_groups_are_dropped() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 1, 2)));
    sent.extend(submit(&mut fixture, 1, "steady", 0, 1 << 40));
    for job in 2..200 {
        sent.extend(submit(&mut fixture, job, &format!("group {job}"), 0, 10));
        run(&mut fixture, &mut sent, 4, |_| 100_000);
    }
    let groups = fixture.core.groups.count();
    assert!(groups <= 10, "{groups} groups are still kept");
}

#[test]
fn explain_shows_the_namespace_weight() {
    let mut fixture = Fixture::new();
    weigh(&mut fixture, "heavy", 3);
    submit(&mut fixture, 1, "heavy", 0, 10);
    let lines = fixture.core.explain(JobId(1));
    assert!(lines.iter().any(|line| line.contains("namespace heavy has weight 3")), "{lines:?}");
}

#[test]
fn explain_lists_the_jobs_and_namespaces_that_run_first() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 1, 1)));
    sent.extend(submit(&mut fixture, 1, "mine", 0, 1_000));
    run(&mut fixture, &mut sent, 5, |_| 100_000);
    for (job, priority) in [(2, 0), (3, 7), (4, -7), (5, 9)] {
        submit(&mut fixture, job, "mine", priority, 1_000);
    }
    submit(&mut fixture, 6, "other", -100, 1_000);
    let lines = fixture.core.explain(JobId(1));
    for line in [
        "jobs with a higher priority run first: job 5 (priority 9), job 3 (priority 7)",
        "other jobs of priority 0 that share the workers with this one: 1",
        "namespaces that run first because they have used less of their share: 1",
    ] {
        assert!(lines.iter().any(|reported| reported == line), "{line} is not in {lines:?}");
    }
    assert!(!fixture.core.explain(JobId(5)).iter().any(|line| line.contains("higher priority")));
}

/// Every shard of one group fails, so each ends up running alone on a worker.
#[test]
fn quarantined_shards_do_not_starve_another_group() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::from(leases(&fixture.join(1, 4, 8)));
    sent.extend(leases(&fixture.join(2, 4, 8)));
    sent.extend(submit(&mut fixture, 1, "steady", 0, 1 << 40));
    let (mut done, mut died) = (0, 0);
    let mut next_job = 2;
    for _ in 0..4_000 {
        fixture.now += 25;
        if fixture.core.jobs.iter().count() < 20 {
            sent.extend(submit(&mut fixture, next_job, "deadly", 100, 100));
            next_job += 1;
        }
        let Some(next) = sent.pop_front() else {
            sent.extend(leases(&fixture.timer(fixture.now)));
            continue;
        };
        let effects: Vec<Effect> = if next.lease.job.0 == 1 {
            done += 1;
            fixture.complete(next)
        } else {
            died += 1;
            fixture.panic(next)
        };
        sent.extend(leases(&effects));
    }
    assert!(done >= 1_000 && died >= 100, "{done} shards done beside {died} that died");
}

#[test]
fn quarantined_shard_waits_while_its_group_is_over_its_fair_share() {
    let mut fixture = Fixture::new();
    let mut sent = VecDeque::new();
    for worker in 1..=2 {
        sent.extend(leases(&fixture.join(worker, 1, 1)));
    }
    sent.extend(submit(&mut fixture, 2, "deadly", 0, 10));
    sent.extend(submit(&mut fixture, 1, "steady", 0, 1 << 40));
    // Each death takes 8 s, and each shard of the other group 0.1 s.
    let (mut is_quarantined, mut done_since) = (false, 0);
    for _ in 0..2_000 {
        let next = sent.pop_front().expect("something is leased");
        let effects = match next.lease.job.0 {
            1 => fixture.complete_in(next, 100_000),
            _ if is_quarantined => {
                return assert!(done_since >= 50, "the quarantined shard ran after {done_since} shards");
            }
            _ => {
                fixture.accept(next);
                fixture.progress(next);
                fixture.now += 8_000;
                fixture.panic(next)
            }
        };
        fixture.now += 100;
        sent.extend(leases(&effects).into_iter().chain(leases(&fixture.timer(fixture.now))));
        is_quarantined |= fixture.core.jobs.get(JobId(2)).is_some_and(|job| job.next_quarantined().is_some());
        done_since += u32::from(is_quarantined);
    }
    panic!("the quarantined shard never ran");
}
