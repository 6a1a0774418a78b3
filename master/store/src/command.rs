//! Commands: the only way to change the store.

use super::record::{
    ErrorRecord, FunctionRecord, JobFacts, JoinTokenRecord, MountRecord, OutputRecord, OutputState, RecheckRecord,
    SessionId, SpoolRecord, TokenRecord, remote,
};
use bytes::Bytes;
use quipu_api::service::{JobState, ScheduleChange};
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::ids::{Epoch, JobId, NodeId, ScheduleId, ShardId, TokenId};
use quipu_spec::job::ResultEstimates;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Commands that are applied atomically. The next state depends only on the previous state and the entry, so all
/// masters that apply the same entries have the same state.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    /// Unix time of the proposal, by the proposer's clock. The commands take effect at this time, or at the previous
    /// entry's time if that is later.
    pub now_ms: u64,
    pub commands: Vec<Command>,
}

/// A self-contained change: applying it reads no clock and draws no random number. `tests/entries.txt` pins its
/// encoding. A variant is encoded as its position, so add new ones at the end. A new variant, or a new field that
/// changes an effect, must raise [`FEATURE_LEVEL`](super::wire::FEATURE_LEVEL).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// A master begins to lead; commands of earlier epochs are refused from now on.
    BeginLeader,
    Submit(Box<NewJob>),
    Complete(Box<Completion>),
    Conclude(Box<Conclusion>),
    /// Schedule a retry of a job that failed for an external reason.
    Postpone {
        job: JobId,
        /// The proposer's epoch. Commands of earlier epochs are refused.
        epoch: Epoch,
        /// Unix time before which the job does not run.
        not_before_ms: u64,
        error: ErrorRecord,
    },
    /// Release a scheduled job that is due.
    Release {
        job: JobId,
    },
    /// Queue or fail the dependents of an ended job.
    Settle {
        job: JobId,
    },
    /// Pause or resume a job that has not ended, or give it another priority.
    ChangeJob {
        job: JobId,
        paused: Option<bool>,
        priority: Option<i8>,
    },
    /// Pause or resume all jobs of a namespace, or of all namespaces.
    PauseQueue {
        namespace: Option<Namespace>,
        paused: bool,
    },
    /// Remove a job's pending webhook, which was delivered or is no longer wanted.
    DropNotice {
        job: JobId,
    },
    /// Remove an ended job with everything that belongs to it.
    Forget {
        job: JobId,
    },
    AddSchedule {
        /// The schedule's spec as JSON.
        spec: Bytes,
        /// The client's idempotency key and the digest of what was submitted.
        key: Option<(String, [u8; 32])>,
    },
    EditSchedule {
        schedule: ScheduleId,
        /// The new spec as JSON.
        spec: Bytes,
        /// Unix time up to which the schedule's runs count as submitted or skipped. It is set only if the new cron
        /// pattern has different run times.
        decided_ms: Option<u64>,
    },
    ChangeSchedule {
        schedule: ScheduleId,
        /// The change to apply. Resuming counts the runs that were due during the pause as missed.
        #[serde(with = "remote::ScheduleChangeDef")]
        change: ScheduleChange,
    },
    AddToken(Box<TokenRecord>),
    /// Revoke a client token or a join token.
    RevokeToken(TokenId),
    AddJoinToken(Box<JoinTokenRecord>),
    /// Admit a worker that has a join token instead of the cluster secret.
    Join(Box<JoinCommand>),
    /// Record a new certificate for a worker that joined with a token.
    RenewWorker {
        node_id: NodeId,
        number: u64,
        expires_at_ms: u64,
    },
    /// Expel a worker that joined with a token, and revoke that token.
    RevokeWorker(NodeId),
    /// Skip runs of a schedule.
    SkipRuns {
        schedule: ScheduleId,
        /// Unix time up to which runs are skipped.
        up_to_ms: u64,
        runs: u64,
        reason: LeftOut,
    },
    /// End a browser session.
    LogOut(Box<Logout>),
    /// Add a function to a namespace, or redefine one. Its version and time are set when the command is applied.
    AddFunction(Box<FunctionRecord>),
    RemoveFunction {
        namespace: Namespace,
        name: String,
    },
    /// Rerun the shards whose outputs are lost on every master.
    RunAgain {
        job: JobId,
        /// The proposer's epoch. Commands of earlier epochs are refused.
        epoch: Epoch,
        /// The first rows of the lost shards.
        shards: Vec<u64>,
    },
    AddChunk(Box<CheckpointChunk>),
    /// Replace the list of the mounts on which workers have written datasets.
    RecordMounts(Vec<MountRecord>),
    /// Set [`JobRecord::output`](super::record::JobRecord::output). For an ended job, it can only be cleared.
    SetOutput {
        job: JobId,
        /// The proposer's epoch. Commands of earlier epochs are refused.
        epoch: Epoch,
        state: Option<OutputState>,
    },
    Plan(Box<PlanStep>),
}

/// One step in the planning of a queued job that has no recorded shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlanStep {
    pub job: JobId,
    /// The proposer's epoch. Commands of earlier epochs are refused.
    pub epoch: Epoch,
    /// The job's spec as JSON, with its inputs resolved and the totals computed so far bound to their values.
    pub spec: Bytes,
    /// The job that computes the next totals, for which this job then waits.
    pub totals: Option<NewJob>,
}

/// One chunk of a checkpoint, covering a range of keys: see [`StoredRuns`](super::progress::StoredRuns).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckpointChunk {
    pub job: JobId,
    /// The proposer's epoch. Commands of earlier epochs are refused.
    pub epoch: Epoch,
    /// The row ranges that the checkpoint covers, as in [`Progress::ranges`](super::progress::Progress::ranges).
    pub ranges: Vec<(u64, u64)>,
    /// The chunk's index in the checkpoint, from 0.
    pub number: u64,
    pub is_last: bool,
    pub partial: Bytes,
}

/// Why runs of a schedule are skipped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeftOut {
    /// No master was running when the runs were due, or the schedule was paused.
    Missed,
    /// An earlier run had not ended.
    Overlap,
    /// The run could not be submitted.
    Refused(ErrorRecord),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewJob {
    pub facts: JobFacts,
    /// Unix time before which the job does not run.
    pub not_before_ms: Option<u64>,
    /// The spec as JSON. Empty for an in-memory store, whose master keeps the spec itself.
    pub spec: Bytes,
    /// BLAKE3 of the spec. Reusing an idempotency key with a different digest is refused.
    pub digest: [u8; 32],
    /// If a schedule submits this job, the Unix time for which that run was scheduled.
    pub due_ms: Option<u64>,
    /// Maximum number of dependents of one job.
    pub dependents_max: u32,
    /// Set if this job verifies another job by running its shards again.
    pub recheck: Option<RecheckRecord>,
    pub limits: BTreeMap<String, u32>,
    /// The token that is charged for opening the job's namespace; see
    /// [`JobRecord::opened_by`](super::record::JobRecord::opened_by).
    pub opened_by: Option<u64>,
    /// The webhook to call when the job ends.
    pub notify: Option<String>,
    /// The token that submitted the job; see [`JobRecord::owner`](super::record::JobRecord::owner). Older entries lack
    /// this field.
    #[serde(deserialize_with = "crate::appended::default_at_end")]
    pub owner: Option<TokenId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Logout {
    pub session: SessionId,
    /// Unix time at which the session's last cookie expires.
    pub ends_at_ms: u64,
    /// Maximum number of logged-out sessions remembered per token.
    pub kept_max: u32,
}

/// A request of a worker to join, with a token whose secret was already verified.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinCommand {
    pub token: TokenId,
    pub node_id: NodeId,
    /// BLAKE3 of the certificate request. Repeating the same request is idempotent.
    pub request: [u8; 32],
    /// Maximum number of workers that have joined with tokens.
    pub workers_max: u32,
    /// Unix time at which the worker's first certificate expires.
    pub expires_at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Completion {
    pub job: JobId,
    /// The epoch of the master that granted the lease.
    pub epoch: Epoch,
    pub shard: ShardId,
    pub first_row: u64,
    pub rows: u64,
    pub failed: u64,
    /// The first rows of the shard that failed, with their errors.
    #[serde(with = "remote::row_errors")]
    pub errors: Vec<RowError>,
    pub output: OutputRecord,
    /// The node that computed the shard.
    pub made_by: Option<NodeId>,
    /// The output's offset in its job's result file. It is not serialised, because it is set only when the job log is
    /// not replicated.
    #[serde(skip)]
    pub spool: Option<SpoolRecord>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Conclusion {
    pub job: JobId,
    /// The proposer's epoch. Commands of earlier epochs are refused.
    pub epoch: Epoch,
    #[serde(with = "remote::StateDef")]
    pub state: JobState,
    pub error: Option<ErrorRecord>,
    /// If set, the only failed row to report, which is the lowest row that failed. If the job succeeded, this row is
    /// beyond the job's row limit, so no failed row is reported.
    pub only_row: Option<u64>,
    pub result: Option<super::record::ResultHead>,
    /// The counts of verified shards. They belong either to this job or, if this job is a verification, to the job that
    /// it verifies.
    pub verified: Option<VerifiedCounts>,
    /// The results that are estimates, if any. Older commands lack this field.
    #[serde(deserialize_with = "super::record::default_at_end")]
    pub estimates: Option<ResultEstimates>,
    /// The rows of a job that an abort found committed. After a restore, the job log may lack its shards.
    #[serde(deserialize_with = "super::record::default_at_end")]
    pub committed_rows: Option<u64>,
}

/// Shards of a job that were executed twice with the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedCounts {
    pub job: JobId,
    pub shards: u64,
    /// How many of `shards` ran twice on the same worker.
    pub alone: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The command was carried out.
    Done,
    Leading(Epoch),
    Accepted(JobId),
    Scheduled(ScheduleId),
    TokenAdded(TokenId),
    /// The worker is now a member of the cluster.
    Joined {
        number: u64,
        zone: String,
    },
    /// Another worker has joined under this id.
    NodeTaken,
    /// The limit on joined workers is reached.
    TooManyWorkers,
    /// The idempotency key was used before for the same spec, by the job or schedule with this id.
    Known(u64),
    /// The idempotency key was used for another spec.
    KeyReused(u64),
    /// The command has no effect, because the job, shard or run has already ended.
    Ignored,
    /// The command was refused, because its proposer's epoch is no longer current.
    Stale,
    /// The job, schedule, token or worker does not exist.
    Unknown,
    NotEnded,
    /// The command does not apply, because the job has already ended.
    Ended,
    TooManyDependents(JobId),
    /// A retry is refused, because this dependency did not succeed.
    Hopeless(JobId),
}
