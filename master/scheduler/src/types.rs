//! The scheduler's events, effects and limits.

use super::jobs::mix;
use quipu_spec::ids::{JobId, NodeId, ShardId, WorkerId};
use quipu_spec::scheduling::BreakerState;
use quipu_spec::scheduling::HostLoad;
use quipu_spec::scheduling::SchedulerSettings;
use quipu_spec::scheduling::{HeldShard, Lease};
use std::sync::Arc;

/// Milliseconds on the caller's monotonic clock.
pub type Millis = u64;

/// Limits and tunables of the scheduler: the configured settings, and internal constants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchedulerConfig {
    pub settings: SchedulerSettings,
    /// How long a worker may leave the cancellation of an attempt unanswered before its connection is closed. Without
    /// this timeout, the attempt would occupy the worker's credit forever. It is far longer than any transient outage.
    pub answer_ttl_ms: u64,
    /// Minimum execution time of a shard at the end of a job. For shorter shards, the network round trip dominates.
    pub shard_min_ms: u64,
    /// The minimum shard time that replaces `shard_min_ms` if a job has only a few shards per slot and no time factor.
    pub short_job_shard_min_ms: u64,
    /// Maximum size of the next shard, as a multiple of the largest measured shard. One early measurement can be
    /// inaccurate.
    pub shard_growth_max: u64,
    /// Number of failed attempts after which a shard runs alone on a worker, so that the cause of the next failure is
    /// certain and no other shard fails with it. Has an effect only up to `attempts_max - 1`.
    pub quarantine_deaths: u32,
    /// A shard is a straggler once it has run for this multiple of its expected time.
    pub straggler_factor: u64,
    /// Minimum running time before a shard is a straggler. The times of short shards vary a lot, and a duplicate
    /// attempt costs a slot.
    pub straggler_min_ms: u64,
    /// Initial backoff of a worker that rejected a shard. Doubles with each further rejection.
    pub reject_backoff_ms: u64,
    /// Upper bound of the backoff after a rejection.
    pub reject_backoff_max_ms: u64,
    /// Initial backoff of a shard whose attempt failed, since the cause (a file, memory) may be transient. Doubles with
    /// each failed attempt.
    pub retry_backoff_ms: u64,
    /// Upper bound of the backoff after a failure, before a jitter of 50 % in either direction.
    pub retry_backoff_max_ms: u64,
    /// Maximum leases that a worker may hold per slot: one running and one queued. More leases would only wait in its
    /// queue.
    pub credits_per_slot_max: u32,
    /// The number of extra leases allowed beyond a worker's credits, each for a group that has no other lease.
    pub spare_credits: u32,
}

impl SchedulerConfig {
    /// Returns whether a host exceeds a limit on CPU or memory. A value equal to its limit is allowed.
    pub(crate) fn is_strained_by(&self, host: &HostLoad) -> bool {
        let least = self.settings.memory_available_min_bytes;
        host.cpu_pressure > self.settings.cpu_pressure_max
            || host.memory_pressure > self.settings.memory_pressure_max
            || host.memory_available_bytes.is_some_and(|bytes| bytes < least)
    }
}

impl Default for SchedulerConfig {
    fn default() -> Self {
        Self::from(SchedulerSettings::default())
    }
}

impl From<SchedulerSettings> for SchedulerConfig {
    fn from(settings: SchedulerSettings) -> Self {
        Self {
            settings,
            answer_ttl_ms: 60_000,
            shard_min_ms: 20,
            short_job_shard_min_ms: 20,
            shard_growth_max: 4,
            quarantine_deaths: 2,
            straggler_factor: 4,
            straggler_min_ms: 1_000,
            reject_backoff_ms: 20,
            reject_backoff_max_ms: 1_000,
            retry_backoff_ms: 50,
            retry_backoff_max_ms: 2_000,
            credits_per_slot_max: quipu_spec::scheduling::CREDITS_PER_SLOT,
            spare_credits: quipu_spec::scheduling::SPARE_SLOTS,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobPlan {
    /// Shard boundaries are multiples of this many rows (the last one excepted): 4,096, or 1 for `eval`.
    pub granule: u64,
    /// The number of rows known so far.
    pub rows_known: u64,
    /// Whether `rows_known` is the final row count.
    pub rows_final: bool,
    /// The row count of a worker's first shards of this job, before its throughput is measured.
    pub initial_rows: u64,
    /// The maximum row count of a shard, a multiple of the granule. Bounds a shard's input and output.
    pub shard_rows_max: u64,
    /// Multiplier of the target shard time, for jobs whose shards have a high fixed cost.
    pub time_factor: u64,
    /// Whether shards are leased before a slot is idle. That overlaps transfers with computation, but a shard may be
    /// queued behind a slow shard.
    pub prefetches: bool,
    /// A minimum straggler timeout above [`SchedulerConfig::straggler_min_ms`], for jobs whose shards a duplicate
    /// attempt would only slow down.
    pub straggler_min_ms: u64,
    /// Whether the lowest failing row ends the job (`--on-error fail`).
    pub fail_fast: bool,
    pub deadline_at: Option<Millis>,
    /// The initial end row of the backpressure window; see [`SchedulerEvent::WindowMoved`].
    pub up_to_row: u64,
    /// Within a group, jobs of a higher priority are leased first, and jobs of equal priority get equal shares.
    pub priority: i8,
    /// Whether the job gets no new leases until it is resumed. Running attempts continue.
    pub is_paused: bool,
    /// A key that is equal for jobs that can share compiled code or caches on a worker.
    /// `PlacementPolicy::ConsistentHash` chooses a worker by this key.
    pub affinity: u64,
    /// The zone of the job's input. Among workers with capacity, the nearest are preferred.
    pub data_zone: Option<Arc<str>>,
    /// The group of jobs that share one namespace's weight and rate limit.
    pub group: Arc<str>,
    /// The selection of shards to verify.
    pub verification: Verification,
}

/// The BLAKE3 digest of a shard's result. It does not depend on where the shard ran.
pub type ResultDigest = [u8; 32];

/// Selects the shards of a job that run twice, on different nodes, and count only if both results are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verification {
    /// Verified shards per thousand.
    pub permille: u32,
    /// A secret key, so that no worker can predict which shards are verified.
    pub key: u64,
}

impl Verification {
    /// Returns whether the shard that begins with this row is verified.
    pub fn chooses(&self, first_row: u64) -> bool {
        mix(self.key ^ mix(first_row)) % 1_000 < u64::from(self.permille)
    }
}

/// The weight and the rate limit that the jobs of a group share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupTerms {
    /// The group's share of executor time, relative to the other groups that have work. At least 1.
    pub weight: u32,
    /// The limit on leased rows per second, if any.
    pub rows_per_s: Option<u64>,
}

impl Default for GroupTerms {
    fn default() -> Self {
        Self { weight: 1, rows_per_s: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerFacts {
    /// The worker's node id, which is stable across connections.
    pub node: NodeId,
    pub slots: u32,
    pub credits: u32,
    pub zone: String,
    /// The worker's share under `PlacementPolicy::Weighted`.
    pub weight: u32,
}

/// A shard whose row range is fixed by the caller, not by the scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutShard {
    pub rows: RowRange,
    /// The node that ran the shard before. It gets the shard again only if no other node is free.
    pub made_by: Option<NodeId>,
}

/// The durable progress of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Done {
    /// Completed rows, as disjoint ranges in any order.
    pub ranges: Vec<RowRange>,
    /// The number of completed shards.
    pub shards: u64,
    /// The first shard id that was never used.
    pub next_shard: u64,
    /// The lowest failed row that is recorded.
    pub failed_row: Option<u64>,
    /// Unfinished shards whose boundaries are already fixed.
    pub cut: Vec<CutShard>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowRange {
    pub first_row: u64,
    pub rows: u64,
}

/// The scheduler's input events. Each may arrive late, twice, out of order or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchedulerEvent {
    /// A job was accepted.
    JobSubmitted {
        job: JobId,
        plan: JobPlan,
    },
    /// A job that had not ended was found in the store after a restart; the rows that are not done are cut again.
    JobRecovered {
        job: JobId,
        plan: JobPlan,
        done: Done,
    },
    /// A streamed input has grown.
    RowsKnown {
        job: JobId,
        /// The number of rows known now.
        rows: u64,
        /// Whether `rows` is the final row count.
        last: bool,
    },
    /// The job needs no new shards, although more rows were announced. Its unfinished shards still run.
    RowsEnded {
        job: JobId,
    },
    /// The backpressure window has moved. No shard that ends beyond `up_to_row` may be leased, except the lowest
    /// unfinished shard if it begins before that row.
    WindowMoved {
        job: JobId,
        /// The end row of the window, or `u64::MAX` for no limit.
        up_to_row: u64,
    },
    /// The job was paused or resumed, or has another priority.
    JobChanged {
        job: JobId,
        priority: i8,
        is_paused: bool,
    },
    /// The job is no longer wanted.
    JobCancelled {
        job: JobId,
    },
    /// From now on, the job is leased only to admitted workers, initially none. This also applies to its stages, unless
    /// they have their own restriction. The event may precede the job's submission.
    JobRestricted {
        job: JobId,
    },
    /// The set of workers that may run a restricted job has changed. Running attempts continue.
    WorkersAdmitted {
        job: JobId,
        added: Vec<WorkerId>,
        removed: Vec<WorkerId>,
    },
    JobUnrestricted {
        job: JobId,
    },
    /// A worker has connected and was accepted.
    WorkerJoined {
        worker: WorkerId,
        facts: WorkerFacts,
        /// The worker's running or finished attempts from older epochs of this store. Each is adopted or ended.
        held: Vec<HeldShard>,
    },
    WorkerLost {
        worker: WorkerId,
    },
    /// The worker accepts no new leases, and leaves when its running attempts end.
    WorkerDraining {
        worker: WorkerId,
        /// Leases that the worker hands back unstarted.
        returned: Vec<Lease>,
    },
    ShardAccepted {
        worker: WorkerId,
        lease: Lease,
    },
    /// The worker does not run the attempt: it had no free credit, is draining, does not know the attempt, or stopped
    /// it on request.
    ShardRejected {
        worker: WorkerId,
        lease: Lease,
    },
    /// The attempt is running.
    ShardProgressed {
        worker: WorkerId,
        lease: Lease,
        rows_done: u64,
    },
    /// The attempt has a result. The dispatcher has fetched it, unless [`super::Scheduler::wants`] returned false.
    ShardCompleted {
        worker: WorkerId,
        lease: Lease,
        /// The attempt's execution time, from which throughput is measured.
        busy_us: u64,
        /// The shard's lowest failed row, if any.
        failed_row: Option<u64>,
        /// Digest of the result; ignored if the shard is not verified.
        digest: ResultDigest,
        /// The number of rows at the end of the shard that the result does not cover, because the result would have
        /// become too large.
        rows_left: u64,
    },
    /// The attempt failed: its executor panicked, or its input was lost.
    ShardFailed {
        worker: WorkerId,
        lease: Lease,
    },
    HostReported {
        worker: WorkerId,
        host: HostLoad,
    },
    /// The limits of a group have changed.
    GroupChanged {
        group: Arc<str>,
        terms: GroupTerms,
    },
    /// The configuration has changed. Existing leases remain valid.
    ConfigChanged {
        config: Box<SchedulerConfig>,
    },
    /// The time of the latest [`Effect::ArmTimer`] has come. An early or repeated event is harmless.
    TimerFired,
}

impl SchedulerEvent {
    /// Returns the worker that the event concerns, and whose leases it may end.
    pub fn worker(&self) -> Option<WorkerId> {
        match self {
            Self::WorkerJoined { worker, .. }
            | Self::WorkerLost { worker }
            | Self::WorkerDraining { worker, .. }
            | Self::ShardAccepted { worker, .. }
            | Self::ShardRejected { worker, .. }
            | Self::ShardProgressed { worker, .. }
            | Self::ShardCompleted { worker, .. }
            | Self::ShardFailed { worker, .. }
            | Self::HostReported { worker, .. } => Some(*worker),
            Self::JobSubmitted { .. }
            | Self::JobRecovered { .. }
            | Self::RowsKnown { .. }
            | Self::RowsEnded { .. }
            | Self::WindowMoved { .. }
            | Self::JobChanged { .. }
            | Self::JobCancelled { .. }
            | Self::JobRestricted { .. }
            | Self::WorkersAdmitted { .. }
            | Self::JobUnrestricted { .. }
            | Self::GroupChanged { .. }
            | Self::ConfigChanged { .. }
            | Self::TimerFired => None,
        }
    }
}

/// Commands that the dispatcher must execute, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Record the completion durably. Precedes the acknowledgement; no later effect may run unless it succeeds.
    RecordCompletion { job: JobId, shard: ShardId, lease: Lease, first_row: u64, rows: u64 },
    /// Tell the worker that it may drop the output.
    AcknowledgeShard { worker: WorkerId, lease: Lease },
    LeaseShard {
        worker: WorkerId,
        lease: Lease,
        first_row: u64,
        rows: u64,
        /// Whether another attempt of the same shard is still running.
        speculative: bool,
    },
    /// Tell the worker that its attempt from an older epoch continues under a new lease. Precedes any other effect for
    /// that lease.
    AdoptShard { worker: WorkerId, held: Lease, lease: Lease, first_row: u64, rows: u64 },
    /// Tell the worker to stop an attempt. The worker answers with [`SchedulerEvent::ShardCompleted`] if the attempt
    /// has produced an output. Otherwise it answers with [`SchedulerEvent::ShardRejected`], even if it never received
    /// the attempt. Either answer frees the credit.
    CancelAttempt { worker: WorkerId, lease: Lease },
    /// Close the connection of a worker that does not answer; the scheduler counts it as lost already.
    CloseWorker { worker: WorkerId },
    /// Report a change in the state of a worker's circuit breaker.
    ShowBreaker {
        worker: WorkerId,
        state: BreakerState,
        /// Time until the worker gets work again, if the breaker is open.
        open_ms: Millis,
    },
    /// Report that two attempts of a shard had the same result.
    ShowVerified {
        job: JobId,
        /// Whether both attempts ran on the same node, because no other node was available.
        is_alone: bool,
    },
    /// The job has ended. This is the job's last effect.
    EndJob { job: JobId, outcome: JobOutcome },
    /// Send [`SchedulerEvent::TimerFired`] at this time. Replaces any timer that was armed earlier.
    ArmTimer(Millis),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    Succeeded,
    /// A row failed, and all earlier rows are done, so `row` is always the lowest failing row.
    FailedRow {
        row: u64,
    },
    /// A shard has reached the limit of failed attempts.
    Poisoned {
        shard: ShardId,
        first_row: u64,
        rows: u64,
        attempts: u32,
    },
    /// A shard has different results on different workers.
    Disputed {
        first_row: u64,
        rows: u64,
        /// The workers of the first two results.
        workers: (WorkerId, WorkerId),
        /// The worker with the wrong result, if a third worker confirmed the other result.
        wrong: Option<WorkerId>,
    },
    DeadlinePassed,
    Cancelled,
}
