//! Commands: the only way to change the store.

use super::record::{
    ErrorRecord, FunctionRecord, JobFacts, JoinTokenRecord, MountRecord, OutputRecord, OutputState, PlaceRecord,
    RecheckRecord, SessionId, TokenRecord, form,
};
use bytes::Bytes;
use quipu_api::service::{JobState, ScheduleChange};
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::ids::{Epoch, JobId, NodeId, ScheduleId, ShardId, TokenId};
use quipu_spec::job::ResultEstimates;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Commands applied at once. With the state before it, it is all that the state after it depends on, so that whoever
/// applies the same entries has the same state.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    /// When it was proposed, by the clock of whoever did. What its commands do has this time, or that of the entry before it
    /// where the clock is behind.
    pub now_ms: u64,
    pub commands: Vec<Command>,
}

/// A change, complete in itself: applying it reads no clock and draws no random number. Its form in an entry is that of
/// `tests/entries.txt`: a variant is its position here, so new ones are added at the end; whoever adds one, or a member that
/// changes an effect, raises [`FEATURE_LEVEL`](super::wire::FEATURE_LEVEL).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// A master begins to lead; commands of earlier epochs are refused from now on.
    BeginLeader,
    Submit(Box<NewJob>),
    Complete(Box<Completion>),
    Conclude(Box<Conclusion>),
    /// A job failed for a reason that is not its own, and is tried again.
    Postpone {
        job: JobId,
        /// The proposer's epoch; commands of earlier ones are refused.
        epoch: Epoch,
        /// Unix time before which it does not run.
        not_before_ms: u64,
        error: ErrorRecord,
    },
    /// A scheduled job's time has come.
    Release {
        job: JobId,
    },
    /// Let the jobs that wait for an ended one continue, or fail with it.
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
    /// The end of this job was told to its URL, or nobody wants to hear.
    DropNotice {
        job: JobId,
    },
    /// Remove an ended job with everything that belongs to it.
    Forget {
        job: JobId,
    },
    AddSchedule {
        /// Its spec as JSON.
        spec: Bytes,
        /// The client's key and the digest of what was submitted.
        key: Option<(String, [u8; 32])>,
    },
    EditSchedule {
        schedule: ScheduleId,
        /// Its new spec as JSON.
        spec: Bytes,
        /// Runs up to this time are decided, where the new pattern has others.
        decided_ms: Option<u64>,
    },
    ChangeSchedule {
        schedule: ScheduleId,
        /// When a schedule is resumed, the runs since its pause are missed.
        #[serde(with = "form::ScheduleChangeForm")]
        change: ScheduleChange,
    },
    AddToken(Box<TokenRecord>),
    /// Revoke a token, whether of clients or for joining.
    RevokeToken(TokenId),
    AddJoinToken(Box<JoinTokenRecord>),
    /// Take a worker without the secret into the cluster.
    Join(Box<JoinCommand>),
    /// A worker without the secret gets another certificate.
    RenewWorker {
        node_id: NodeId,
        number: u64,
        expires_at_ms: u64,
    },
    /// Expel a worker without the secret, and end the token that it joined with.
    RevokeWorker(NodeId),
    /// Leave out runs of a schedule.
    SkipRuns {
        schedule: ScheduleId,
        /// Up to this time.
        up_to_ms: u64,
        runs: u64,
        reason: LeftOut,
    },
    /// End a session of a browser.
    LogOut(Box<Logout>),
    /// Give a namespace a function, or another definition of one. Version and time are set when it is applied.
    AddFunction(Box<FunctionRecord>),
    RemoveFunction {
        namespace: Namespace,
        name: String,
    },
    /// The outputs of shards are at no master any more: their rows run again.
    RunAgain {
        job: JobId,
        /// The proposer's epoch; commands of earlier ones are refused.
        epoch: Epoch,
        /// By their first rows.
        shards: Vec<u64>,
    },
    AddPiece(Box<CheckpointPiece>),
    /// Replace the list of the mounts on which workers have written datasets.
    RecordMounts(Vec<MountRecord>),
    /// Set [`JobRecord::output`](super::record::JobRecord::output). That of an ended job can only be cleared.
    SetOutput {
        job: JobId,
        /// The proposer's epoch; commands of earlier ones are refused.
        epoch: Epoch,
        state: Option<OutputState>,
    },
    Plan(Box<PlanStep>),
}

/// One step in the planning of a queued job that has no recorded shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlanStep {
    pub job: JobId,
    /// The proposer's epoch; commands of earlier ones are refused.
    pub epoch: Epoch,
    /// The job's spec as JSON, with its inputs resolved and the totals so far bound.
    pub spec: Bytes,
    /// The job that computes its next totals, for which it then waits.
    pub totals: Option<NewJob>,
}

/// A range of keys of a checkpoint: see [`StoredRuns`](super::progress::StoredRuns).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckpointPiece {
    pub job: JobId,
    /// The proposer's epoch; commands of earlier ones are refused.
    pub epoch: Epoch,
    /// The rows whose groups the checkpoint has, as in [`Progress::ranges`](super::progress::Progress::ranges).
    pub ranges: Vec<(u64, u64)>,
    /// From 0 on.
    pub number: u64,
    pub is_last: bool,
    pub partial: Bytes,
}

/// Why runs of a schedule are left out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeftOut {
    /// No master ran when they were due, or the schedule was paused.
    Missed,
    /// An earlier run had not ended.
    Overlap,
    /// The run could not be submitted.
    Refused(ErrorRecord),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewJob {
    pub facts: JobFacts,
    /// Unix time before which it does not run.
    pub not_before_ms: Option<u64>,
    /// Its spec as JSON; empty where the store is in memory, whose master keeps the spec itself.
    pub spec: Bytes,
    /// BLAKE3 of the spec: the same key with another one is refused.
    pub digest: [u8; 32],
    /// When the run was due, if a schedule submits the job.
    pub due_ms: Option<u64>,
    /// Largest number of jobs that may wait for the same one.
    pub dependents_max: u32,
    /// Set where it executes shards of another job again.
    pub recheck: Option<RecheckRecord>,
    pub limits: BTreeMap<String, u32>,
    /// As in [`JobRecord::opened_by`](super::record::JobRecord::opened_by).
    pub opened_by: Option<u64>,
    /// The URL that is told of its end.
    pub notify: Option<String>,
    /// As in [`JobRecord::owner`](super::record::JobRecord::owner). Older entries end before it.
    #[serde(deserialize_with = "crate::appended::default_at_end")]
    pub owner: Option<TokenId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Logout {
    pub session: SessionId,
    /// When the last cookie of it would have ended.
    pub ends_at_ms: u64,
    /// Ended sessions of one token that are remembered.
    pub kept_max: u32,
}

/// A worker that joins with a token whose secret was right.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinCommand {
    pub token: TokenId,
    pub node_id: NodeId,
    /// BLAKE3 of its certificate request: the same one again is the same joining.
    pub request: [u8; 32],
    /// Workers without the secret at most.
    pub workers_max: u32,
    /// When its first certificate ends.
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
    /// The first failed rows.
    #[serde(with = "form::row_errors")]
    pub errors: Vec<RowError>,
    pub output: OutputRecord,
    /// The node that made it.
    pub made_by: Option<NodeId>,
    /// Where the output is in its job's file, at a master that has its log for itself; so it does not travel.
    #[serde(skip)]
    pub place: Option<PlaceRecord>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Conclusion {
    pub job: JobId,
    /// The proposer's epoch; commands of earlier ones are refused.
    pub epoch: Epoch,
    #[serde(with = "form::StateForm")]
    pub state: JobState,
    pub error: Option<ErrorRecord>,
    /// Set where only the lowest failed row is reported. If the job has succeeded, that row is past its limit, and none is.
    pub only_row: Option<u64>,
    pub result: Option<super::record::ResultHead>,
    /// Shards that were verified meanwhile, of this job or of another one.
    pub verified: Option<VerifiedCounts>,
    /// The results that are estimates, if any. Older commands end before it.
    #[serde(deserialize_with = "super::record::default_at_end")]
    pub estimates: Option<ResultEstimates>,
}

/// Shards of a job that were executed twice with the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedCounts {
    pub job: JobId,
    pub shards: u64,
    /// Those of them that one worker has made alone.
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
    /// A worker belongs to the cluster.
    Joined {
        number: u64,
        zone: String,
    },
    /// Another worker has joined under this id.
    NodeTaken,
    /// The largest number of workers has joined.
    TooManyWorkers,
    /// The key was used for the same thing before.
    Known(u64),
    /// The key was used for another spec.
    KeyReused(u64),
    /// The command has no effect, because the job, shard or run has already ended.
    Ignored,
    /// The proposer's epoch is over.
    Stale,
    /// The job, schedule, token or worker does not exist.
    Unknown,
    NotEnded,
    /// The job has ended.
    Ended,
    TooManyDependents(JobId),
    /// A job is to be tried again, and this one, which it waits for, did not succeed.
    Hopeless(JobId),
}
