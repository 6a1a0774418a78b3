//! The plain data of scheduling: leases, the load of hosts, and the scheduler's settings.

use crate::ids::{AttemptId, Epoch, JobId, ShardId};
use serde::{Deserialize, Serialize};

/// A worker's permission to run one attempt at a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lease {
    /// The epoch of the master that granted the lease.
    pub epoch: Epoch,
    /// The job.
    pub job: JobId,
    /// The shard within the job.
    pub shard: ShardId,
    /// The attempt at the shard.
    pub attempt: AttemptId,
}

/// An attempt that a worker still holds, and may offer to a restarted master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldShard {
    /// The lease under which the worker ran the shard.
    pub lease: Lease,
    /// The shard's first row, counted from 0.
    pub first_row: u64,
    /// The shard's number of rows.
    pub rows: u64,
}

/// Leases that a worker may hold for each of its slots: one runs and one waits. More would only be queued.
pub const CREDITS_PER_SLOT: u32 = 2;

/// Extra leases that a worker accepts beyond its credits, each with an extra executor. They serve namespaces that have
/// nothing running and would otherwise wait behind another namespace's long shard.
pub const SPARE_SLOTS: u32 = 2;

/// The load of a worker's host. The default, which applies before the first report, means no pressure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostLoad {
    /// Percent of the last ten seconds in which a runnable task waited for a CPU.
    pub cpu_pressure: u8,
    /// Percent of the last ten seconds in which a task waited for memory.
    pub memory_pressure: u8,
    /// Bytes available without swapping, to the host and to the control groups of the process; `None` if the system
    /// does not report it.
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
    /// The worker's attempts kept failing, so it is temporarily quarantined.
    Open,
    /// The quarantine has elapsed. The worker gets one shard at a time, until one succeeds or fails.
    HalfOpen,
}

/// Shards of a job by state. Shards are cut as they are leased, so there is no total before the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ShardCounts {
    /// Shards that were cut and are waiting for a worker again.
    pub queued: u64,
    /// Shards that are leased to a worker.
    pub leased: u64,
    /// Completed shards.
    pub done: u64,
    /// Attempts beyond each shard's first, speculative ones included.
    pub retried: u64,
    /// Speculative attempts.
    pub speculative: u64,
    /// Shards that were executed twice with the same result, to verify them.
    #[serde(default)]
    pub verified: u64,
    /// Verified shards that one worker executed both times, because there was no other worker.
    #[serde(default)]
    pub verified_alone: u64,
}

/// The line in a job's explanation when no worker can run it. Clients that follow a job look for this text.
pub const NO_WORKER: &str = "no worker is connected";
/// The start of the line in a job's explanation that says why workers cannot finish or remove its dataset's files.
/// Clients that follow a job look for this text.
pub const STORAGE_FAILED: &str = "the latest attempt on its dataset failed: ";

/// Settings for cutting, placing and monitoring shards.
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

/// The policy for choosing among the workers with free capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlacementPolicy {
    /// The worker with the fewest leases per slot; on a tie, the fastest.
    #[default]
    LeastLoaded,
    /// The worker that has waited longest.
    RoundRobin,
    /// Workers get shards in proportion to `worker.weight`.
    Weighted,
    /// The same formula goes to the same workers, while they have capacity.
    ConsistentHash,
    /// Each job is spread evenly over the zones.
    ZoneSpread,
}

named!(PlacementPolicy {
    LeastLoaded = "least-loaded",
    RoundRobin = "round-robin",
    Weighted = "weighted",
    ConsistentHash = "consistent-hash",
    ZoneSpread = "zone-spread",
});
