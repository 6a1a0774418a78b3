//! The cost of a step, in entries visited, must not grow with unrelated jobs or workers.

use super::{Fixture, leases, plan};
use crate::table::visits;
use crate::{GroupTerms, JobPlan, SchedulerEvent};
use quipu_spec::ids::JobId;
use std::collections::VecDeque;

const WORKERS: u64 = 100;

/// Runs `jobs` concurrent jobs of `shards` shards each, in `groups` groups. Returns the maximum and the mean number of
/// entries visited per completion.
fn completion_costs(jobs: u64, shards: u64, groups: u64) -> (u64, u64) {
    completion_costs_with(WORKERS, jobs, shards, groups)
}

fn completion_costs_with(workers: u64, jobs: u64, shards: u64, groups: u64) -> (u64, u64) {
    let mut fixture = Fixture::new();
    for worker in 1..=workers {
        fixture.join(worker, 1, 2);
    }
    let mut sent = VecDeque::new();
    for job in 1..=jobs {
        let group = (job % groups).to_string().into();
        let plan = JobPlan { initial_rows: 10, shard_rows_max: 10, group, ..plan(10 * shards) };
        sent.extend(leases(&fixture.step(SchedulerEvent::JobSubmitted { job: JobId(job), plan })));
    }
    let (mut most, mut completions, begun_at) = (0, 0, visits());
    while let Some(next) = sent.pop_front() {
        let before = visits();
        let effects = fixture.complete(next);
        most = most.max(visits() - before);
        completions += 1;
        sent.extend(leases(&effects));
    }
    assert_eq!(completions, jobs * shards, "every shard was completed once");
    assert!((1..=jobs).all(|job| fixture.core.job_rows(JobId(job)).is_none()), "every job has ended");
    (most, (visits() - begun_at) / completions)
}

#[test]
fn cost_of_a_step_is_independent_of_the_number_of_jobs() {
    let few = completion_costs(10, 100, 1);
    for groups in [1, 10, 1_000] {
        let many = completion_costs(1_000, 100, groups);
        assert!(
            many.0 <= few.0 + WORKERS && many.1 <= few.1 + few.1 / 4,
            "{few:?} and then {many:?} in {groups} groups"
        );
    }
}

#[test]
fn cost_of_a_step_is_independent_of_the_number_of_workers() {
    let [few, many] = [100, 10_000].map(|workers| completion_costs_with(workers, 1, 5 * workers, 1).1);
    assert!(many <= few + few / 4, "{few} and then {many}");
}

/// A rate-limited group leaves the queue as a whole, not job by job.
#[test]
fn cost_of_rate_limiting_is_independent_of_the_number_of_jobs() {
    let costs = |jobs: u64| {
        let mut fixture = Fixture::new();
        let terms = GroupTerms { rows_per_s: Some(100), ..GroupTerms::default() };
        fixture.step(SchedulerEvent::GroupChanged { group: "".into(), terms });
        for job in 1..=jobs {
            fixture.step(SchedulerEvent::JobSubmitted { job: JobId(job), plan: plan(1_000) });
        }
        let before = visits();
        assert_eq!(leases(&fixture.join(1, 4, 8)).len(), 1, "the first shard empties the bucket");
        assert_eq!(leases(&fixture.timer(1_000)).len(), 1, "the next shard empties the bucket again");
        visits() - before
    };
    let (few, many) = (costs(10), costs(1_000));
    assert!(many <= few + few / 4, "{few} and then {many}");
}

#[test]
fn ending_a_job_does_not_scan_all_workers() {
    let (most, _) = completion_costs(1_000, 1, 1_000);
    assert!(most < WORKERS, "{most}");
}
