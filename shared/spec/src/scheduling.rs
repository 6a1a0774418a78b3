//! The plain data of scheduling: leases, the load of hosts, and the scheduler's settings.

use crate::ids::{AttemptId, Epoch, JobId, ShardId};
use serde::{Deserialize, Serialize};

/// The right of one worker to one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lease {
    /// The epoch of the master that granted it.
    pub epoch: Epoch,
    /// The job.
    pub job: JobId,
    /// The shard of that job.
    pub shard: ShardId,
    /// The execution of that shard.
    pub attempt: AttemptId,
}

/// An attempt that a worker has, and may offer to a restarted master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldShard {
    /// The lease under which the worker ran it.
    pub lease: Lease,
    /// Its first row, counted from 0.
    pub first_row: u64,
    /// Its number of rows.
    pub rows: u64,
}

/// Leases that a worker may hold for each of its slots: one runs and one waits. More would only wait in its queue.
pub const CREDITS_PER_SLOT: u32 = 2;

/// Leases that a worker takes beyond its credits, and executors that it has for them beside its slots: each for a namespace
/// that has nothing else running and would wait for a long shard of another one.
pub const SPARE_SLOTS: u32 = 2;

/// The load of a worker's host. Without any figure, as before the first report, there is no pressure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostLoad {
    /// Percent of the last ten seconds in which something that could run waited for a processor.
    pub cpu_pressure: u8,
    /// Percent of the last ten seconds in which something waited for memory.
    pub memory_pressure: u8,
    /// Bytes available without swapping, to the host and to the control groups of the process; `None` if the system gives
    /// no figure.
    pub memory_available_bytes: Option<u64>,
}

/// The state of a worker's circuit breaker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum BreakerState {
    /// The worker is scheduled normally.
    #[default]
    Closed,
    /// Its attempts kept failing: it is quarantined for a while.
    Open,
    /// The quarantine has elapsed: it gets one shard at a time, until one succeeds or fails.
    HalfOpen,
}

/// Shards of a job by state. Shards are cut as they are leased, so there is no total before the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ShardCounts {
    /// Cut, and waiting for a worker again.
    pub queued: u64,
    /// Leased.
    pub leased: u64,
    /// Done.
    pub done: u64,
    /// Attempts beyond each shard's first, speculative ones included.
    pub retried: u64,
    /// Speculative attempts.
    pub speculative: u64,
    /// Shards that were executed twice with the same result, to verify them.
    #[serde(default)]
    pub verified: u64,
    /// Of these, shards of which one worker made both results, as there was no other.
    #[serde(default)]
    pub verified_alone: u64,
}

/// The line of an explanation that says that a job waits because nobody can run it. Clients that follow a job look for it.
pub const NO_WORKER: &str = "no worker is connected";

/// How work is cut and watched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SchedulerSettings {
    /// Time without a progress report after which a lease expires. Workers report every second.
    pub lease_ttl_ms: u64,
    /// Target execution time of a shard.
    pub shard_target_ms: u64,
    /// Failed attempts of one shard after which its job fails.
    pub attempts_max: u32,
    /// Policy for choosing a worker.
    pub placement: PlacementPolicy,
    /// CPU stall percentage above which a worker is avoided; 100 disables the check.
    pub cpu_pressure_max: u8,
    /// Memory stall percentage above which a worker is avoided.
    pub memory_pressure_max: u8,
    /// Available memory below which a worker is avoided.
    pub memory_available_min_bytes: u64,
    /// Consecutive failures after which a worker is quarantined.
    pub breaker_failures: u32,
    /// Initial quarantine time. It doubles after each failed trial.
    pub breaker_open_ms: u64,
    /// Longest quarantine time.
    pub breaker_open_max_ms: u64,
}

impl Default for SchedulerSettings {
    fn default() -> Self {
        Self {
            lease_ttl_ms: 10_000,
            shard_target_ms: 100,
            attempts_max: 4,
            placement: PlacementPolicy::LeastLoaded,
            cpu_pressure_max: 95,
            memory_pressure_max: 40,
            memory_available_min_bytes: 128 << 20,
            breaker_failures: 5,
            breaker_open_ms: 5_000,
            breaker_open_max_ms: 120_000,
        }
    }
}

/// Which of the workers with room gets a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlacementPolicy {
    /// The one with the fewest leases for its slots, and of these the fastest.
    #[default]
    LeastLoaded,
    /// The one that has waited longest.
    RoundRobin,
    /// In proportion to `worker.weight`.
    Weighted,
    /// The same formula to the same workers, as far as they have room.
    ConsistentHash,
    /// Each job evenly over the zones.
    ZoneSpread,
}

named!(PlacementPolicy {
    LeastLoaded = "least-loaded",
    RoundRobin = "round-robin",
    Weighted = "weighted",
    ConsistentHash = "consistent-hash",
    ZoneSpread = "zone-spread",
});
