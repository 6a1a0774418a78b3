//! The records that the store writes. A type that clients also see has a separate stored representation in [`remote`],
//! so changing the type causes a compile error instead of silently changing the stored format. Ids are stored as
//! numbers and namespaces as names. Each record starts with its format version; `tests/golden.txt` pins the bytes.

pub(super) mod remote;
mod tables;

pub use tables::{META_KEY, Table, job_key, last_number};
pub(crate) use tables::{MOUNTS_KEY, PAUSED_QUEUE_KEY, ROLLBACK_KEY, pair_key, planned_spec_key};

use super::StoreError;
pub use crate::appended::default_at_end;
use bytes::Bytes;
use quipu_api::service::{CodeText, ErrorKind, FormulaPosition, JobState, ServiceError};
use quipu_spec::access::{AccessRole, Namespace};
use quipu_spec::block::RowError;
use quipu_spec::ids::{JobId, NodeId, ScheduleId, ShardId, TokenId};
use quipu_spec::job::{Dependency, ResultEstimates, ResultFormat};
use quipu_spec::storage::{Mount, UsedMount};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// Version of the record format. Opening a store with another version fails.
pub(crate) const FORMAT_VERSION: u8 = 2;

/// The stored representation of [`UsedMount`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountRecord {
    pub dir: String,
    pub point: String,
    pub source: String,
    pub is_network: bool,
}

impl From<UsedMount> for MountRecord {
    fn from(UsedMount { dir, mount: Mount { point, source, is_network } }: UsedMount) -> Self {
        Self { dir, point, source, is_network }
    }
}

impl From<MountRecord> for UsedMount {
    fn from(MountRecord { dir, point, source, is_network }: MountRecord) -> Self {
        Self { dir, mount: Mount { point, source, is_network } }
    }
}

/// The store's metadata record, called its head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Identifies this store. An imported copy gets a new id.
    pub id: uuid::Uuid,
    /// Number of the last command that was applied.
    pub last_applied: u64,
    /// The current leader's epoch, which is the sequence number of its first command.
    pub epoch: u64,
    pub last_job: u64,
    pub last_schedule: u64,
    pub last_token: u64,
    /// Unix time of the last entry. Older records lack this field.
    #[serde(deserialize_with = "default_at_end")]
    pub last_ms: u64,
}

impl Meta {
    /// Returns the metadata for a copy of this store that is restored from a backup. The copy gets a new store id. Its
    /// job, schedule and token counters skip ahead, past every id that the original store can have issued after the
    /// backup.
    pub fn restored(self, now_ms: u64) -> Self {
        const SKIPPED_MIN: u64 = 1_000_000;
        /// The number of ids skipped for each millisecond since the last command, which is more than a master can
        /// issue. At this rate, ids remain exactly representable as JSON numbers for 2,800 years.
        const SKIPPED_PER_MS: u64 = 100;
        let skipped = SKIPPED_MIN + now_ms.saturating_sub(self.last_ms) * SKIPPED_PER_MS;
        let skip = |last: u64| (last + skipped).next_multiple_of(1_000);
        Self {
            id: uuid::Uuid::new_v4(),
            last_job: skip(self.last_job),
            last_schedule: skip(self.last_schedule),
            last_token: skip(self.last_token),
            ..self
        }
    }
}

/// A job, without its spec and its rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobRecord {
    /// The job's state. It is never [`JobState::Running`], which is not a durable state.
    #[serde(with = "remote::StateDef")]
    pub state: JobState,
    pub fixed: JobFacts,
    /// Unix time before which the job does not run. Each retry sets a new time.
    pub not_before_ms: Option<u64>,
    /// The number of times that the job has been retried.
    pub retries: u32,
    /// The reason why the job failed, or is being retried.
    pub error: Option<ErrorRecord>,
    pub ended_at_ms: Option<u64>,
    /// The job's total number of rows, once it is known.
    pub rows_total: Option<u64>,
    /// Completed rows. This count and the counts below are set when the job ends.
    pub rows_done: u64,
    pub rows_failed: u64,
    #[serde(with = "remote::row_errors")]
    pub row_errors: Vec<RowError>,
    pub shards_done: u64,
    /// A paused job gets no leases. Older records lack this field.
    #[serde(deserialize_with = "default_at_end")]
    pub paused: bool,
    #[serde(deserialize_with = "default_at_end")]
    pub verified: Option<VerifiedRecord>,
    /// Concurrency limits by name, shared with other jobs that use the name. Fixed at submission.
    #[serde(deserialize_with = "default_at_end")]
    pub limits: BTreeMap<String, u32>,
    /// The token whose limit on open namespaces the job's namespace counts against, unless an operator configured the
    /// namespace. 0 is the cluster token.
    #[serde(deserialize_with = "default_at_end")]
    pub opened_by: Option<u64>,
    /// The token that submitted the job; `None` for the cluster token and for a schedule.
    #[serde(deserialize_with = "default_at_end")]
    pub owner: Option<TokenId>,
    /// The results that are estimates, if any.
    #[serde(deserialize_with = "default_at_end")]
    pub estimates: Option<ResultEstimates>,
    /// The state of the job's output files. It is set while workers may have written files that are neither committed
    /// nor removed, even after the job has ended.
    #[serde(deserialize_with = "default_at_end")]
    pub output: Option<OutputState>,
    #[serde(deserialize_with = "default_at_end")]
    pub totals: Option<TotalsLink>,
    /// Whether this run of a schedule was due before a [rollback](crate::rollback), and so may have run already.
    #[serde(deserialize_with = "default_at_end")]
    pub may_be_repeat: bool,
}

/// Links a job with the job that computes a pass of its totals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TotalsLink {
    /// This job waits for the given job, whose totals are not yet bound in this job's spec.
    Awaits(JobId),
    /// This job computes totals for the given job, and does not appear in job lists.
    ComputesFor(JobId),
}

/// The state of a job's output files, which a worker commits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OutputState {
    /// Workers may have written files. The commit stage has not been leased to a worker.
    Staged,
    /// The commit stage may have been leased to a worker.
    Committing,
    /// The output files are being removed. The job then ends with `error`, unless the abort finds that the files were
    /// already committed.
    Aborting { error: ErrorRecord, may_be_committed: bool },
}

impl JobRecord {
    /// Returns the job that computes the totals for which this job waits.
    pub fn awaited_totals(&self) -> Option<JobId> {
        if let Some(TotalsLink::Awaits(job)) = self.totals { Some(job) } else { None }
    }

    /// Returns the shards to run again, if this job verifies another job.
    pub fn recheck(&self) -> Option<RecheckRecord> {
        self.verified.and_then(|verified| verified.recheck)
    }
}

/// How much of a job was verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedRecord {
    /// The number of shards that ran twice with the same result. If the job was verified more than once, this is the
    /// highest such count.
    pub shards: u64,
    /// How many of `shards` ran twice on the same worker.
    pub alone: u64,
    /// Set if this job verifies another job by running its shards again.
    pub recheck: Option<RecheckRecord>,
}

/// The parameters of a verification job, which select the shards of another job that it executes again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecheckRecord {
    /// The job being verified.
    pub job: JobId,
    /// How many of every thousand shards run again. `None` selects all shards of a small job, and a sample of a large
    /// one.
    pub permille: Option<u32>,
    /// Seed that selects the shards to run again.
    pub key: u64,
}

/// The attributes that are fixed when a job is submitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobFacts {
    /// `eval`, `map`, `sweep` or `sample`.
    pub kind: String,
    pub name: Option<String>,
    pub namespace: Namespace,
    #[serde(with = "remote::FormatDef")]
    pub format: ResultFormat,
    /// Unix time at which the job was accepted.
    pub submitted_at_ms: u64,
    /// Unix time of the job's deadline.
    pub deadline_at_ms: Option<u64>,
    /// W3C trace context.
    pub traceparent: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// Jobs of a higher priority run first. The priority may be changed after submission.
    pub priority: i8,
    #[serde(with = "remote::dependencies")]
    pub after: Vec<Dependency>,
    /// The maximum number of retries.
    pub retries_max: u32,
    /// How long the job is kept after its end.
    pub retention_ms: Option<u64>,
    pub idempotency_key: Option<String>,
    /// The size of the submitted spec, plus the size of the planned spec once the job has been planned.
    pub spec_bytes: u64,
    /// The job's total number of rows, if it is known at submission.
    pub rows_total: Option<u64>,
    /// Digests of the uploads that the job reads, separated by spaces.
    pub upload: Option<String>,
    /// If this job is a retry or a verification, the earlier job whose spec it repeats.
    pub retry_of: Option<JobId>,
    pub schedule: Option<ScheduleId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoticeRecord {
    /// The webhook to call when the job ends.
    pub url: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRecord {
    pub id: u64,
    /// BLAKE3 of the submitted spec.
    pub digest: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardRecord {
    pub shard: ShardId,
    pub rows: u64,
    pub output: OutputRecord,
    /// The node that computed the shard. Older records lack this field.
    #[serde(deserialize_with = "default_at_end")]
    pub made_by: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OutputRecord {
    None,
    /// The serialised state of the shard's reductions, to be merged with other partials.
    Partial(Bytes),
    /// A few rendered rows, stored in the record itself.
    Inline(Bytes),
    /// Rendered rows in the job's file of results, as earlier versions recorded them.
    Spooled {
        offset: u64,
        len: u64,
        digest: [u8; 32],
    },
    /// Rendered rows in the job's result file, at the offset in [`Table::SpoolOffsets`].
    Filed {
        len: u64,
        digest: [u8; 32],
    },
    /// A partial with too many groups to merge in the store: see [`StoredRuns`](super::progress::StoredRuns).
    Run(Bytes),
}

impl OutputRecord {
    pub fn partial(&self) -> Option<&Bytes> {
        if let Self::Partial(bytes) | Self::Run(bytes) = self { Some(bytes) } else { None }
    }
}

/// The rendered rows of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OutputBlob {
    pub job: JobId,
    /// The shard's first row, or `None` before the shard is recorded.
    pub first_row: Option<u64>,
    pub len: u64,
    pub digest: [u8; 32],
}

impl OutputBlob {
    /// Returns `None` if the output is stored in the record itself.
    pub fn from_record(job: JobId, first_row: u64, output: &OutputRecord) -> Option<Self> {
        match *output {
            OutputRecord::Spooled { len, digest, .. } | OutputRecord::Filed { len, digest } => {
                Some(Self { job, first_row: Some(first_row), len, digest })
            }
            OutputRecord::None | OutputRecord::Partial(_) | OutputRecord::Run(_) | OutputRecord::Inline(_) => None,
        }
    }
}

/// The location of an output on this master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpoolRecord {
    /// Byte offset in the job's result file.
    pub offset: u64,
}

/// The record of a job's result. It holds either the whole result, or the part that is not in the shards' records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ResultHead {
    /// A result of rows. This holds only the header and the row count; the rows are in the shards' records.
    Rows {
        header: Bytes,
        rows: u64,
    },
    Document(Bytes),
    /// A long result document, stored in chunks. Each chunk is stored like the output of a shard, with its index as the
    /// first row.
    Chunks(Vec<ResultChunkRecord>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResultChunkRecord {
    pub output: OutputRecord,
    /// The chunk's offset in its job's result file; see [`Completion::spool`](super::command::Completion::spool).
    #[serde(skip)]
    pub spool: Option<SpoolRecord>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleRecord {
    pub spec: Bytes,
    /// Unix time at which the schedule was accepted.
    pub created_at_ms: u64,
    pub paused: bool,
    /// Unix time up to which every run has been submitted or skipped.
    pub decided_ms: u64,
    /// When the last submitted run was due.
    pub last_at_ms: Option<u64>,
    pub last_job: Option<JobId>,
    pub runs: u64,
    /// The number of runs that were skipped.
    pub missed: u64,
    pub idempotency_key: Option<String>,
    /// The due time and error of the last refused run, until a later run is submitted. Older records lack this field.
    #[serde(deserialize_with = "default_at_end")]
    pub refused: Option<(u64, ErrorRecord)>,
    /// The outcomes of past runs. Older records lack this field.
    #[serde(deserialize_with = "default_at_end")]
    pub history: RunHistory,
}

/// How far `decided_ms` may be in the future before the clock that set it is taken to have been wrong.
const CLOCK_OFF_MS: u64 = 86_400_000;
/// Maximum delay between the due time of a run and its submission or skip.
const DECIDED_WITHIN_MS: u64 = 60_000;

impl ScheduleRecord {
    /// Returns the time up to which the schedule's runs have been submitted or skipped. If `decided_ms` is far ahead of
    /// `now_ms`, a wrong clock set it, and a time shortly before `now_ms` is returned so that the schedule does not
    /// stall.
    pub fn decided_at(&self, now_ms: u64) -> u64 {
        if self.decided_ms > now_ms.saturating_add(CLOCK_OFF_MS) {
            now_ms.saturating_sub(DECIDED_WITHIN_MS)
        } else {
            self.decided_ms
        }
    }
}

/// The outcomes of a schedule's past runs, which are kept even after their jobs are forgotten.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunHistory {
    pub succeeded: u64,
    pub failed: u64,
    pub cancelled: u64,
    /// The number of runs that could not be submitted.
    pub refused: u64,
    /// The number of runs that were skipped because an earlier run had not ended.
    pub overlapped: u64,
    /// The number of runs that have failed or were refused since the last successful run.
    pub failures_in_a_row: u64,
    pub last_end: Option<RunEnd>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunEnd {
    pub job: JobId,
    #[serde(with = "remote::StateDef")]
    pub state: JobState,
    pub at_ms: u64,
    pub error: Option<ErrorRecord>,
}

impl RunHistory {
    /// Counts a run whose job has ended.
    pub fn ended(&mut self, job: JobId, record: &JobRecord) {
        match record.state {
            JobState::Succeeded => (self.succeeded, self.failures_in_a_row) = (self.succeeded + 1, 0),
            JobState::Failed => {
                self.failed += 1;
                self.failures_in_a_row += 1;
            }
            _ => self.cancelled += 1,
        }
        let at_ms = record.ended_at_ms.unwrap_or(0);
        self.last_end = Some(RunEnd { job, state: record.state, at_ms, error: record.error.clone() });
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The token's name, shown in lists and in the audit log.
    pub name: String,
    #[serde(with = "remote::RoleDef")]
    pub role: AccessRole,
    pub namespace: Option<Namespace>,
    /// BLAKE3 of the token's text, which has 256 random bits: a salt or a slow hash would add no security.
    pub digest: [u8; 32],
    /// Unix time of the token's creation.
    pub created_at_ms: u64,
    /// Unix time at which the token expires.
    pub expires_at_ms: Option<u64>,
    /// The token's own limit of requests per second, if any.
    pub requests_per_s: Option<u32>,
}

/// A user-defined function that all formulas of a namespace may call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionRecord {
    pub namespace: Namespace,
    pub name: String,
    /// The number of times that the function was defined.
    pub version: u64,
    pub definition: String,
    /// A free-text description.
    pub note: String,
    /// The name of the token that added this version.
    pub added_by: String,
    /// Unix time at which this version was added.
    pub added_at_ms: u64,
}

impl FunctionRecord {
    /// Returns the key of a function. It is unique, because a namespace's name contains no space.
    pub fn key(namespace: &Namespace, name: &str) -> Vec<u8> {
        format!("{namespace} {name}").into_bytes()
    }
}

/// Identifies a browser session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionId {
    /// The token that opened the session; `None` for the cluster token.
    pub token: Option<TokenId>,
    /// A random number that distinguishes the sessions of one token.
    pub number: [u8; 16],
}

impl SessionId {
    /// Returns the session's key. Sessions of one token have adjacent keys, and 0 stands for the cluster token.
    pub fn key(self) -> [u8; 24] {
        let mut key = [0; 24];
        key[..8].copy_from_slice(&self.token.map_or(0, |token| token.0).to_be_bytes());
        key[8..].copy_from_slice(&self.number);
        key
    }

    pub fn from_key(key: [u8; 24]) -> Self {
        let (mut token, mut number) = ([0; 8], [0; 16]);
        token.copy_from_slice(&key[..8]);
        number.copy_from_slice(&key[8..]);
        Self { token: Some(TokenId(u64::from_be_bytes(token))).filter(|token| token.0 > 0), number }
    }
}

/// A logged-out session whose cookie has not expired yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogoutRecord {
    /// Unix time at which the session's last cookie expires.
    pub ends_at_ms: u64,
}

/// A token that lets workers join without the cluster's secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinTokenRecord {
    /// BLAKE3 of the token's secret, which has 256 random bits.
    pub digest: [u8; 32],
    /// The zone of workers that join with the token.
    pub zone: String,
    /// Number of workers that may still join with the token.
    pub uses_left: u32,
    /// Unix time of the token's creation.
    pub created_at_ms: u64,
    /// Unix time at which the token expires.
    pub expires_at_ms: u64,
}

/// A worker that used a join token. It is a member of the cluster while this record exists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinedRecord {
    /// Number of the command by which the worker joined. Certificates of an earlier join under the same id are invalid.
    pub number: u64,
    pub token: TokenId,
    pub zone: String,
    /// BLAKE3 of the worker's certificate request.
    pub request: [u8; 32],
    /// Unix time at which the worker's last certificate expires, and it stops counting against the limit of workers.
    pub expires_at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ErrorRecord {
    #[serde(with = "remote::KindDef")]
    pub kind: ErrorKind,
    pub code: String,
    pub message: String,
    /// The error's position: the formula's text, the line and the column.
    pub position: Option<(String, u32, u32)>,
}

impl From<ServiceError> for ErrorRecord {
    fn from(error: ServiceError) -> Self {
        let position = error.place.map(|position| (position.formula, position.line, position.column));
        Self { kind: error.kind, code: error.code.into(), message: error.message, position }
    }
}

impl From<ErrorRecord> for ServiceError {
    fn from(error: ErrorRecord) -> Self {
        let position = error.position.map(|(formula, line, column)| FormulaPosition { formula, line, column });
        Self {
            kind: error.kind,
            code: CodeText::received(error.code),
            message: error.message,
            place: position,
            retry_after_s: None,
        }
    }
}

pub fn encode<T: Serialize>(record: &T) -> Vec<u8> {
    // Serialising into memory can't fail: every type here has a known length.
    postcard::to_extend(record, vec![FORMAT_VERSION]).unwrap_or_default()
}

/// Decodes a record. Fails with [`StoreError::Corrupt`], which names the table.
pub fn decode<T: DeserializeOwned>(table: Table, bytes: &[u8]) -> Result<T, StoreError> {
    match bytes.split_first() {
        Some((&FORMAT_VERSION, rest)) => {
            postcard::from_bytes(rest).map_err(|error| StoreError::corrupt(table, error.to_string()))
        }
        Some((version, _)) => Err(StoreError::corrupt(table, format!("a record has version {version}"))),
        None => Err(StoreError::corrupt(table, "a record is empty".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_a_wrong_record_version_names_the_table() {
        let mut bytes = encode(&KeyRecord { id: 1, digest: [7; 32] });
        assert_eq!(decode::<KeyRecord>(Table::Keys, &bytes).expect("as written").id, 1);
        bytes[0] = FORMAT_VERSION + 1;
        let refused = decode::<KeyRecord>(Table::Keys, &bytes).expect_err("another version").to_string();
        assert!(refused.contains("keys") && refused.contains(&format!("version {}", FORMAT_VERSION + 1)), "{refused}");
        assert!(decode::<KeyRecord>(Table::Keys, &bytes[..9]).is_err());
        assert!(decode::<KeyRecord>(Table::Keys, &[]).is_err());
    }
}
