//! The dispatcher's metrics: attempts, shards, rows, and how long jobs wait.

use super::by_label::ByLabel;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use quipu_master_store::histogram::{AtomicHistogram, Buckets};
use quipu_net::wire::ShardOutput;
use quipu_scheduler::AttemptCounts;
use quipu_spec::evaluation::EvalTier;
use std::time::Duration;

const TIERS: usize = EvalTier::ALL.len();

/// The dispatcher's metrics. Clones share their counters, so the counts continue across restarts of the dispatcher.
#[derive(Clone, Debug)]
pub struct DispatchMetrics {
    granted: Counter,
    adopted: Counter,
    retried: Counter,
    speculative: Counter,
    /// Ended attempts, in the order of [`AttemptCounts::outcomes`].
    outcomes: ByLabel<Counter, 7>,
    pub(crate) shards_completed: Counter,
    pub(crate) rows: Counter,
    pub(crate) rows_failed: Counter,
    pub(crate) runs_lost: Counter,
    pub(crate) relayed_bytes: Counter,
    /// The evaluated rows per execution tier. This field and `execution` are in the order of [`EvalTier::ALL`].
    tier_rows: ByLabel<Counter, TIERS>,
    execution: ByLabel<AtomicHistogram, TIERS>,
    /// The time from a job's acceptance to its first lease.
    pub(crate) job_queue: AtomicHistogram,
    /// The time from a job's acceptance to its end.
    pub(crate) job_duration: AtomicHistogram,
    /// The time from sending a lease to the worker's acknowledgement.
    pub(crate) round_trip: AtomicHistogram,
    /// Workers whose connection was lost before they had drained.
    pub(crate) workers_lost: Counter,
    pub(crate) workers_left: Counter,
    pub(crate) starts: Counter,
}

impl Default for DispatchMetrics {
    fn default() -> Self {
        let tiers = EvalTier::ALL.map(EvalTier::name);
        Self {
            granted: Counter::default(),
            adopted: Counter::default(),
            retried: Counter::default(),
            speculative: Counter::default(),
            outcomes: ByLabel::new(
                "outcome",
                AttemptCounts::default().outcomes().map(|(name, _)| name),
                Counter::default,
            ),
            shards_completed: Counter::default(),
            rows: Counter::default(),
            rows_failed: Counter::default(),
            runs_lost: Counter::default(),
            relayed_bytes: Counter::default(),
            tier_rows: ByLabel::new("tier", tiers, Counter::default),
            execution: ByLabel::new("tier", tiers, || AtomicHistogram::new(Buckets::LATENCY)),
            job_queue: AtomicHistogram::new(Buckets::JOB_TIME),
            job_duration: AtomicHistogram::new(Buckets::JOB_TIME),
            round_trip: AtomicHistogram::new(Buckets::LATENCY),
            workers_lost: Counter::default(),
            workers_left: Counter::default(),
            starts: Counter::default(),
        }
    }
}

impl DispatchMetrics {
    /// Adds the attempts that a scheduler has counted since `before`.
    pub(crate) fn attempts(&self, before: &AttemptCounts, now: &AttemptCounts) {
        self.granted.inc_by(now.granted - before.granted);
        self.adopted.inc_by(now.adopted - before.adopted);
        self.retried.inc_by(now.retried - before.retried);
        self.speculative.inc_by(now.speculative - before.speculative);
        let ends = before.outcomes().into_iter().zip(now.outcomes());
        for (index, ((_, before), (_, now))) in ends.enumerate() {
            if now > before {
                self.outcomes.at(index).inc_by(now - before);
            }
        }
    }

    /// Counts a shard that a worker has executed, whether or not its output is accepted.
    pub(crate) fn executed(&self, output: &ShardOutput, busy_us: u64) {
        let tier = output.tier as usize;
        self.tier_rows.at(tier).inc_by(output.rows);
        self.execution.at(tier).observe_time(Duration::from_micros(busy_us));
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register("quipu_attempts_granted", "Leases of shards to workers", self.granted.clone());
        registry.register(
            "quipu_attempts_adopted",
            "Attempts adopted from workers after a master restart",
            self.adopted.clone(),
        );
        registry.register("quipu_attempts_retried", "Attempts after a shard's first", self.retried.clone());
        registry.register(
            "quipu_attempts_speculative",
            "Speculative attempts for stragglers",
            self.speculative.clone(),
        );
        registry.register("quipu_attempts_ended", "Attempts by how their lease ended", self.outcomes.clone());
        registry.register("quipu_shards_completed", "Shards whose output is recorded", self.shards_completed.clone());
        registry.register("quipu_rows", "Rows whose values are recorded", self.rows.clone());
        registry.register(
            "quipu_runs_lost",
            "Runs that were lost on workers, and are computed again",
            self.runs_lost.clone(),
        );
        registry.register(
            "quipu_relayed_bytes",
            "Bytes of runs that the master relayed between workers",
            self.relayed_bytes.clone(),
        );
        registry.register("quipu_rows_failed", "Recorded rows that failed", self.rows_failed.clone());
        registry.register(
            "quipu_evaluated_rows",
            "Rows that workers evaluated, duplicates included, by the execution tier of most of their shard",
            self.tier_rows.clone(),
        );
        registry.register(
            "quipu_shard_execution_seconds",
            "Time that a shard took on its worker, by the execution tier of most of its rows",
            self.execution.clone(),
        );
        registry.register(
            "quipu_job_queue_seconds",
            "Time from a job's acceptance to its first lease",
            self.job_queue.clone(),
        );
        registry.register(
            "quipu_job_duration_seconds",
            "Time from a job's acceptance to its end",
            self.job_duration.clone(),
        );
        registry.register(
            "quipu_link_round_trip_seconds",
            "Time from sending a lease to the worker's acknowledgement, including queueing",
            self.round_trip.clone(),
        );
        registry.register(
            "quipu_workers_lost",
            "Workers whose connection was lost before they had drained",
            self.workers_lost.clone(),
        );
        registry.register("quipu_workers_left", "Workers that have drained and left", self.workers_left.clone());
        registry.register("quipu_dispatcher_starts", "Dispatchers that this master has started", self.starts.clone());
    }
}
