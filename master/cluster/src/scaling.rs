//! Computes the number of workers from the backlog. Pure: time and measurements are arguments.
//!
//! Each job needs its remaining work divided by its remaining time, in slots. That quotient is constant while the job
//! is on schedule, so the worker count does not shrink with the backlog. The count rises immediately, and falls only
//! after a cooldown. It never falls while a worker holds runs, because the autoscaler might stop that worker.

use quipu_api::scale::{ScaleBounds, ScaleReason, ScaleView};
use quipu_node::config::ScaleConfig;
use std::collections::VecDeque;

/// The remaining time assumed for an overdue job, in milliseconds. New workers need at least this long to start.
const TIME_LEFT_MIN_MS: u64 = 5_000;

/// An active job that is not paused.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobBacklog {
    /// The slot time of the job's unfinished stages; `None` before its size and a rate are known.
    pub work_ms: Option<f64>,
    /// The maximum number of shards that the job can run concurrently.
    pub shards: u64,
    /// Whether stopping a worker would lose intermediate data (runs) that the job needs.
    pub holds_runs: bool,
    pub age_ms: u64,
    pub deadline_ms: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct ClusterLoad {
    pub jobs: Vec<JobBacklog>,
    /// The number of queued jobs that are not active yet.
    pub jobs_waiting: u64,
    /// The slot time of a recent shard. It is used as the work estimate of a job that has not been measured.
    pub shard_us: u64,
    pub workers: u32,
    /// The mean number of slots per worker; `None` if no worker has connected.
    pub slots_per_worker: Option<f64>,
}

/// The scaling state for one leader's term.
#[derive(Debug)]
pub struct ScalePolicy {
    /// The peaks of demand within the cooldown, as time and number of workers, in descending order of workers.
    peaks: VecDeque<(u64, u32)>,
    slots_per_worker: f64,
    /// The last wanted worker count, before the bounds were applied.
    held: u32,
    /// The highest worker count since jobs began to keep intermediate data on workers. If the wanted count followed a
    /// temporary drop, the autoscaler would stop more workers that hold such data.
    holders: u32,
}

impl ScalePolicy {
    /// Creates the policy of a new leader. It has measured nothing, so it keeps the present workers for one cooldown.
    pub fn new(now_ms: u64, workers: u32) -> Self {
        Self { peaks: VecDeque::from([(now_ms, workers)]), slots_per_worker: 1.0, held: workers, holders: 0 }
    }

    pub fn step(&mut self, now_ms: u64, load: &ClusterLoad, config: &ScaleConfig, bounds: ScaleBounds) -> ScaleView {
        self.slots_per_worker = load.slots_per_worker.unwrap_or(self.slots_per_worker).max(1.0);
        let (slots, work_ms, reason) = demand(load, config.finish_within_ms);
        let jobs = load.jobs.len() as u64 + load.jobs_waiting;
        let needed = ((slots / self.slots_per_worker).ceil() as u32).max(u32::from(jobs > 0));

        self.peaks.retain(|(at_ms, peak)| *peak > needed && now_ms.saturating_sub(*at_ms) < config.down_after_ms);
        self.peaks.push_back((now_ms, needed));
        let jobs_with_runs = load.jobs.iter().filter(|job| job.holds_runs).count() as u64;
        self.holders = if jobs_with_runs > 0 { self.holders.max(load.workers) } else { 0 };
        let held = self.peaks.front().map_or(needed, |(_, peak)| *peak).max(self.held.min(self.holders));
        self.held = held;

        let max = bounds.max.unwrap_or(config.workers_max.max(bounds.min.unwrap_or(0)));
        let min = bounds.min.unwrap_or(config.workers_min).min(max);
        let reason = if needed > max {
            ScaleReason::Maximum
        } else if held < min {
            ScaleReason::Minimum
        } else if held.min(max) > needed {
            ScaleReason::Cooldown
        } else {
            reason
        };
        ScaleView {
            wanted: held.clamp(min, max),
            reason,
            workers: load.workers,
            jobs,
            backlog_slot_s: work_ms / 1e3,
            jobs_with_runs,
        }
    }
}

/// Returns the number of slots that the jobs need, their remaining slot time in milliseconds, and the scaling reason.
fn demand(load: &ClusterLoad, finish_within_ms: u64) -> (f64, f64, ScaleReason) {
    let shard_ms = load.shard_us as f64 / 1e3;
    let mut work_ms = load.jobs_waiting as f64 * shard_ms;
    let mut slots = work_ms / finish_within_ms.max(TIME_LEFT_MIN_MS) as f64;
    let mut reason =
        if load.jobs.is_empty() && load.jobs_waiting == 0 { ScaleReason::Idle } else { ScaleReason::Backlog };
    for job in &load.jobs {
        let own_ms = job.work_ms.unwrap_or(shard_ms);
        let deadline_ms = job.deadline_ms.filter(|deadline_ms| *deadline_ms < finish_within_ms);
        let left_ms = deadline_ms.unwrap_or(finish_within_ms).saturating_sub(job.age_ms).max(TIME_LEFT_MIN_MS);
        slots += (own_ms / left_ms as f64).min(job.shards as f64);
        work_ms += own_ms;
        if deadline_ms.is_some() {
            reason = ScaleReason::Deadline;
        }
    }
    (slots, work_ms, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: ScaleConfig =
        ScaleConfig { workers_min: 0, workers_max: 100, finish_within_ms: 60_000, down_after_ms: 60_000 };

    /// Returns a job with `slot_s` slot seconds of work.
    fn job(slot_s: u64) -> JobBacklog {
        JobBacklog { work_ms: Some(slot_s as f64 * 1e3), shards: u64::MAX, ..JobBacklog::default() }
    }

    fn first_answer(jobs: Vec<JobBacklog>, bounds: ScaleBounds) -> (u32, ScaleReason) {
        let load = ClusterLoad { jobs, slots_per_worker: Some(2.0), ..ClusterLoad::default() };
        let view = ScalePolicy::new(0, 0).step(0, &load, &CONFIG, bounds);
        (view.wanted, view.reason)
    }

    #[test]
    fn wanted_worker_count_follows_the_backlog() {
        let (free, bounded) = (ScaleBounds::default(), ScaleBounds { min: Some(2), max: Some(8) });
        let one_block = JobBacklog { shards: 1, ..job(1_000_000) };
        for (jobs, bounds, expected) in [
            (vec![], free, (0, ScaleReason::Idle)),
            (vec![], bounded, (2, ScaleReason::Minimum)),
            (vec![JobBacklog::default()], free, (1, ScaleReason::Backlog)),
            (vec![job(600), job(600)], free, (10, ScaleReason::Backlog)),
            (vec![job(600), job(600)], bounded, (8, ScaleReason::Maximum)),
            (vec![JobBacklog { deadline_ms: Some(10_000), ..job(600) }], free, (30, ScaleReason::Deadline)),
            (vec![JobBacklog { age_ms: 30_000, ..job(600) }], free, (10, ScaleReason::Backlog)),
            (vec![one_block], free, (1, ScaleReason::Backlog)),
        ] {
            assert_eq!(first_answer(jobs.clone(), bounds), expected, "{jobs:?}");
        }
    }

    #[test]
    fn new_leader_does_not_scale_down_before_the_cooldown() {
        let mut policy = ScalePolicy::new(0, 5);
        let mut wanted = |now_ms| policy.step(now_ms, &ClusterLoad::default(), &CONFIG, ScaleBounds::default()).wanted;
        assert_eq!([wanted(0), wanted(59_999), wanted(60_000)], [5, 5, 0]);
    }

    #[test]
    fn no_scale_down_while_workers_hold_intermediate_data() {
        let mut policy = ScalePolicy::new(0, 0);
        let mut wanted = |now_s: u64, slot_s, holds_runs, workers| {
            let jobs = vec![JobBacklog { holds_runs, ..job(slot_s) }];
            let load = ClusterLoad { jobs, workers, ..ClusterLoad::default() };
            policy.step(now_s * 1_000, &load, &CONFIG, ScaleBounds::default()).wanted
        };
        assert_eq!(wanted(0, 600, true, 1), 10);
        assert_eq!(wanted(100, 1, true, 4), 4, "workers that never started hold no runs");
        assert_eq!(wanted(200, 1, true, 3), 4, "a lost worker is replaced");
        assert_eq!(wanted(300, 1, true, 9), 4, "workers of another autoscaler do not raise the count");
        assert_eq!(wanted(301, 1, false, 4), 1);
    }

    /// Jobs arrive at random, rates are measured with 30 % of noise, and workers of one slot start after 20 s.
    #[test]
    fn sim_scale_down_waits_for_cooldown() {
        for seed in 1..=200_u64 {
            let mut state = seed;
            let mut below = |bound: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) % bound
            };
            let (mut policy, mut history) = (ScalePolicy::new(0, 0), Vec::<u32>::new());
            let (mut jobs, mut last_rise_s) = (Vec::<(u64, JobBacklog)>::new(), 0);
            for second in 0..1_500_usize {
                if second < 1_200 && below(90) == 0 {
                    jobs.push(((1 + below(900)) * 1_000_000, job(0)));
                }
                let workers = history[second.saturating_sub(20)..].iter().copied().min().unwrap_or(0);
                let share = u64::from(workers) * 1_000_000 / jobs.len().max(1) as u64;
                for (left_us, job) in &mut jobs {
                    *left_us = left_us.saturating_sub(share);
                    let noise = 0.7 + below(60) as f64 / 100.0;
                    (job.age_ms, job.work_ms) = (job.age_ms + 1_000, Some(*left_us as f64 * noise / 1e3));
                    assert!(job.age_ms <= 120_000, "seed {seed}: a job takes over twice its time");
                }
                jobs.retain(|(left_us, _)| *left_us > 0);
                let load =
                    ClusterLoad { jobs: jobs.iter().map(|(_, job)| *job).collect(), workers, ..ClusterLoad::default() };
                let wanted = policy.step(second as u64 * 1_000, &load, &CONFIG, ScaleBounds::default()).wanted;
                let before = history.last().copied().unwrap_or(0);
                last_rise_s = if wanted > before { second } else { last_rise_s };
                assert!(wanted >= before || second - last_rise_s >= 60, "seed {seed}: the count flaps at {second} s");
                history.push(wanted);
            }
            assert_eq!(history.last(), Some(&0), "seed {seed}");
        }
    }
}
