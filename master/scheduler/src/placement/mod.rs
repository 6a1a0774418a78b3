//! Chooses the worker for a shard. Each policy is a pure function of the candidates, in a file of its own.
//!
//! The candidates are the workers of the shard's [`WorkerPool`] with free capacity, least loaded first. If the job's
//! data has a zone, only the nearest of these workers are candidates. Every policy chooses one of them, so a shard
//! never waits while a candidate exists.

mod consistent_hash;
mod least_loaded;
mod round_robin;
#[cfg(test)]
mod tests;
mod weighted;
mod zone_spread;

use super::attempts::Attempts;
use super::jobs::Job;
use super::pool::WorkerPool;
use super::workers::{NodeKey, Worker, Workers};
use super::zones::shared_levels;
use quipu_spec::ids::{AttemptId, WorkerId};
use quipu_spec::scheduling::PlacementPolicy;
use std::collections::BTreeMap;

/// A worker with a free credit, and the facts that the policies use.
#[derive(Clone, Copy, Debug)]
struct Candidate<'a> {
    worker: WorkerId,
    node: NodeKey,
    zone: &'a str,
    /// See [`Worker::load_permille`].
    load_permille: u64,
    slots: u64,
    held: u64,
    /// The worker's rate for this job in rows per microsecond, once measured.
    rate: Option<f64>,
    last_granted: AttemptId,
    /// The worker's virtual time; see [`weighted`].
    pass: u64,
}

impl<'a> Candidate<'a> {
    fn new(worker: WorkerId, state: &'a Worker, job: &Job) -> Self {
        Self {
            worker,
            node: state.node,
            zone: &state.facts.zone,
            load_permille: state.load_permille(),
            slots: u64::from(state.facts.slots),
            held: state.held.len() as u64,
            rate: job.rows_per_us(worker),
            last_granted: state.last_granted,
            pass: state.pass,
        }
    }
}

/// Chooses the worker for the next shard of this job; `None` if no worker of the pool has a free credit.
pub(super) fn place(
    policy: PlacementPolicy,
    job: &Job,
    workers: &Workers,
    attempts: &Attempts,
    pool: &WorkerPool<'_>,
) -> Option<WorkerId> {
    let among_all = || choose(policy, job, workers, attempts, pool, |_| true);
    let failed_on = job.next_queued().map_or(&[][..], |shard| &shard.failed_on);
    if failed_on.is_empty() {
        return among_all();
    }
    // A shard that failed on a node is retried on another node, to find out whether the node or the shard is at fault.
    choose(policy, job, workers, attempts, pool, |node| !failed_on.contains(&node)).or_else(among_all)
}

fn choose(
    policy: PlacementPolicy,
    job: &Job,
    workers: &Workers,
    attempts: &Attempts,
    pool: &WorkerPool<'_>,
    may_be: impl Fn(NodeKey) -> bool,
) -> Option<WorkerId> {
    let allowed = || pool.free().filter(|(_, worker)| may_be(worker.node));
    let levels = |worker: &Worker| job.plan.data_zone.as_ref().map(|zone| shared_levels(zone, &worker.facts.zone));
    let nearest = job.plan.data_zone.as_ref().and_then(|_| allowed().filter_map(|(_, worker)| levels(worker)).max());
    let candidates = allowed().filter(|(_, worker)| levels(worker) == nearest);
    let candidates = candidates.map(|(id, worker)| Candidate::new(id, worker, job));
    match policy {
        PlacementPolicy::LeastLoaded => least_loaded::choose(candidates),
        PlacementPolicy::RoundRobin => round_robin::choose(candidates),
        PlacementPolicy::Weighted => weighted::choose(candidates),
        PlacementPolicy::ConsistentHash => {
            let census = &workers.census;
            consistent_hash::choose(candidates, job.plan.affinity, census.present_held, census.present_slots)
        }
        PlacementPolicy::ZoneSpread => zone_spread::choose(candidates, &leased_by_zone(job, workers, attempts)),
    }
}

fn leased_by_zone<'a>(job: &Job, workers: &'a Workers, attempts: &Attempts) -> BTreeMap<&'a str, u64> {
    let mut leased = BTreeMap::new();
    for attempt in job.shards().flat_map(|shard| shard.state.attempts()).filter_map(|id| attempts.get(id)) {
        if let Some(worker) = workers.get(attempt.worker) {
            *leased.entry(worker.facts.zone.as_str()).or_default() += 1;
        }
    }
    leased
}

/// Describes a job's placement policy for users.
pub(super) fn explain(policy: PlacementPolicy, job: &Job, workers: &Workers, attempts: &Attempts) -> String {
    match policy {
        PlacementPolicy::ConsistentHash => {
            let present = workers.iter().map(|(_, worker)| worker).filter(|worker| worker.is_present());
            match present.max_by_key(|worker| consistent_hash::score(job.plan.affinity, worker.node)) {
                Some(first) => {
                    format!("placement policy: {policy}, which prefers {} for this formula", first.facts.node)
                }
                None => format!("placement policy: {policy}"),
            }
        }
        PlacementPolicy::ZoneSpread => {
            let leased = leased_by_zone(job, workers, attempts);
            let counts: Vec<String> = leased
                .iter()
                .map(|(zone, count)| format!("{count} in {}", if zone.is_empty() { "no zone" } else { zone }))
                .collect();
            format!(
                "placement policy: {policy}; running shards: {}",
                if counts.is_empty() { "none".into() } else { counts.join(", ") }
            )
        }
        _ => format!("placement policy: {policy}"),
    }
}
