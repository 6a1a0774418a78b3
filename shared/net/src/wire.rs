//! The messages of master and worker, over the link or within a process.
//!
//! Commands are imperative, events past tense. The receiver counts and drops bytes that do not decode; they never stop
//! its actor.

mod runs;

pub use runs::{
    ExchangeCommand, ExchangeEvent, FETCHES_PER_SLOT, PeerAccess, RunAnswer, RunHolder, RunPart, RunSource, RunSources,
};

use crate::host::HostLoad;
use bytes::Bytes;
use quipu_spec::dataset::DatasetSink;
use quipu_spec::error::CodeText;
use quipu_spec::evaluation::{EvalTier, FormulaLimits};
use quipu_spec::ids::{Epoch, Generation, JobId, NodeId};
use quipu_spec::job::{FileVersion, JobSpec};
pub use quipu_spec::scheduling::{CREDITS_PER_SLOT, HeldShard, Lease, SPARE_SLOTS};
use quipu_spec::stage::KeyRange;
use quipu_spec::storage::{Mount, ProbeAnswer, ProbeId, ProbeRequest, StorageFault};
use quipu_spec::trace::TraceParent;
use ractor::BytesConvertable;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::sync::Arc;

/// Largest output that is part of [`WorkerEvent::ShardCompleted`]; larger ones are pulled in chunks.
pub const INLINE_BYTES_MAX: usize = 256 * 1024;
/// Size of a pulled chunk of input or output.
pub const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum concurrent chunks of one transfer.
pub const CHUNKS_IN_FLIGHT: usize = 2;

/// Why received bytes are not a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireDecodeError {
    #[error("{0}")]
    Malformed(postcard::Error),
    #[error("a bulk frame has a message without a chunk")]
    NoChunk,
}

/// Carries any serde value as postcard; bytes that do not decode are an error value, not a panic.
#[derive(Debug, Clone)]
pub(crate) struct Wire<T>(pub Result<T, WireDecodeError>);

impl<T> Wire<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Ok(value))
    }
}

/// Any value that can be sent over the link.
pub trait WireMessage: Serialize + DeserializeOwned + Send + 'static {
    /// Returns the message's chunk of data, which the link sends without copying.
    fn chunk_mut(&mut self) -> Option<&mut Bytes>;
}

impl WireMessage for WorkerCommand {
    fn chunk_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::DeliverInput { bytes, .. }
            | Self::DeliverLookup { bytes, .. }
            | Self::Exchange(ExchangeCommand::DeliverRun { answer: RunAnswer::Found(bytes), .. }) => Some(bytes),
            _ => None,
        }
    }
}

impl WireMessage for WorkerEvent {
    fn chunk_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::OutputDelivered { bytes, .. } => Some(bytes),
            Self::Exchange(ExchangeEvent::RunRead { bytes, .. }) => bytes.as_mut(),
            _ => None,
        }
    }
}

impl<T: Serialize + DeserializeOwned> BytesConvertable for Wire<T> {
    fn into_bytes(self) -> Vec<u8> {
        self.0.ok().and_then(|value| postcard::to_stdvec(&value).ok()).unwrap_or_default()
    }
    fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(postcard::from_bytes(&bytes).map_err(WireDecodeError::Malformed))
    }
}

/// The identity of a worker; sent first on every connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    pub node_id: NodeId,
    pub generation: Generation,
    /// Identifies this process's start; part of its node name on the link.
    pub boot_id: uuid::Uuid,
    pub slots: u32,
    /// The number of shards that the worker holds at once.
    pub credits: u32,
    /// The failure domain, for display and placement.
    pub zone: String,
    /// The worker's weight in the weighted placement.
    pub weight: u32,
    /// Version of the product.
    pub version: String,
    /// [`crate::PROTOCOL_VERSION`].
    pub protocol: u32,
    /// `quipu_calc::NUMERICS_VERSION`.
    pub numerics: u32,
    /// The store of the master that granted the leases in `held`; `None` before the first welcome.
    pub store: Option<uuid::Uuid>,
    /// Attempts that run here, or have finished and were not acknowledged.
    pub held: Vec<HeldShard>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WorkerCommand {
    /// Answer to [`Hello`]: the worker gets leases from now on.
    Welcome {
        /// The epoch of this master; commands of older epochs are refused from now on.
        epoch: Epoch,
        /// How long a lease lives without progress.
        lease_ttl_ms: u64,
        /// The store of this master: leases of an older epoch of the same store may be adopted.
        store: uuid::Uuid,
    },
    /// Continue an attempt whose lease is of an older epoch, under a new lease.
    AdoptShard {
        /// The lease in [`Hello`].
        held: Lease,
        /// The new lease.
        lease: Lease,
    },
    /// Answer to [`Hello`]: the worker is refused, for a reason that names both versions.
    Refuse {
        reason: String,
    },
    /// Announces a job before its first shard on this connection.
    OpenJob {
        job: JobId,
        /// The spec; the `formulas` of an `eval` are left out and come with each shard.
        #[serde(with = "as_json")]
        spec: Arc<JobSpec>,
        /// The master's limits on its formulas.
        limits: FormulaLimits,
        /// W3C trace context of the client's command.
        traceparent: Option<String>,
    },
    /// The job has ended: forget it, and stop its attempts.
    CloseJob {
        job: JobId,
    },
    LeaseShard {
        lease: Lease,
        first_row: u64,
        rows: u64,
        input: ShardInput,
        runs: RunSources,
        /// Time left until the job's deadline.
        deadline_ms: Option<u64>,
        /// The trace context of the lease's span, if spans are exported.
        trace: Option<TraceParent>,
        /// Identifies the output storage, if the job writes a dataset. The attempt is valid only if it writes to that
        /// storage.
        proof: Option<Box<OutputProof>>,
    },
    /// Stop an attempt: another one won, or the lease has ended.
    CancelAttempt {
        lease: Lease,
    },
    /// The completion is recorded or not needed: drop its output.
    AcknowledgeShard {
        lease: Lease,
    },
    /// Send a chunk of a completed shard's output.
    FetchOutput {
        lease: Lease,
        offset: u64,
    },
    /// A chunk of a shard's input, the answer to [`WorkerEvent::InputWanted`].
    DeliverInput {
        lease: Lease,
        /// Byte offset within the shard's input.
        offset: u64,
        /// The bytes; empty if the master no longer has them.
        bytes: Bytes,
    },
    /// Accept no more leases, finish the running shards, and leave. Also the answer to [`WorkerEvent::DrainStarted`].
    DrainWorker,
    /// Follows [`Self::OpenJob`] if the job makes another pass over its rows. Each shard begins with this partial.
    BeginPass {
        job: JobId,
        start: Bytes,
    },
    /// The answer to [`WorkerEvent::LookupWanted`]: a chunk of one table, empty if the master no longer has it.
    DeliverLookup {
        lease: Lease,
        offset: u64,
        bytes: Bytes,
    },
    /// Follows [`Self::OpenJob`] if workers write the job's rows to storage. With `only_compares`, files are encoded
    /// but not written.
    WriteFiles {
        job: JobId,
        sink: Box<DatasetSink>,
        only_compares: bool,
    },
    /// A follower's answer to [`WorkerEvent::LeaderWanted`].
    DialLeader {
        address: std::net::SocketAddr,
    },
    Exchange(ExchangeCommand),
    /// Probe shared storage, and answer with [`WorkerEvent::StorageProbed`].
    ProbeStorage {
        probe: ProbeId,
        request: ProbeRequest,
    },
}

/// A spec travels as JSON, as it is stored: it omits the options that are not set, which postcard cannot represent.
mod as_json {
    use super::{Arc, JobSpec};
    use crate::spec_json::SpecJson;
    use serde::{Deserialize, Deserializer, Serializer, de, ser};

    pub(super) fn serialize<S: Serializer>(spec: &JobSpec, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&spec.to_json().map_err(ser::Error::custom)?)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<JobSpec>, D::Error> {
        JobSpec::from_json(String::deserialize(deserializer)?.as_bytes()).map(Arc::new).map_err(de::Error::custom)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardInput {
    /// Generated from the spec alone (sweep, sample).
    Generated,
    /// Formulas of an `eval`, in order.
    Formulas(Vec<String>),
    /// A byte range of a file that the worker can open.
    File(FileRange),
    /// Bytes that the worker pulls from the master.
    Pulled { len: u64 },
    /// A byte range of a text file whose records are to be found.
    Unindexed(FileRange),
    /// Groups that are to be merged and written.
    Groups(Vec<KeyRange>),
}

/// Identifies the shared output storage that a worker's probe has confirmed, so that the worker can recognise it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputProof {
    pub mount: Mount,
    /// The probe round and number of the worker's marker object in a bucket, because two stores may have the same
    /// `mount`.
    pub mark: Option<(ProbeId, u64)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileRange {
    pub path: String,
    /// The directory that symbolic links in the path must not leave; `None` if master and worker are one process.
    #[serde(rename = "folder")]
    pub dir: Option<String>,
    /// The expected version of the file. Any other is refused.
    pub version: Option<FileVersion>,
    /// First byte of the first record.
    pub offset: u64,
    /// Bytes up to the end of the last record.
    pub len: u64,
    /// How many records to skip after the given start and after the given end to reach the real bounds of the range. An
    /// index that workers built has the offsets of only some records.
    pub records_after: [u8; 2],
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkerEvent {
    Joined(Hello),
    ShardAccepted(Lease),
    /// The worker has no credit for the lease, or is draining.
    ShardRejected {
        lease: Lease,
        reason: String,
    },
    /// Sent each second for each running attempt; renews its lease.
    ShardProgressed {
        lease: Lease,
        rows_done: u64,
    },
    ShardCompleted {
        lease: Lease,
        /// Execution time, for the worker's rate.
        busy_us: u64,
        output: ShardOutput,
    },
    /// The attempt failed (its executor panicked, its input was lost); the shard has to run again.
    ShardFailed {
        lease: Lease,
        reason: String,
        /// Set if every attempt would fail in the same way: the job then fails at once with this code.
        code: Option<CodeText>,
    },
    InputWanted {
        lease: Lease,
        /// Byte offset within the shard's input.
        offset: u64,
    },
    /// A chunk of output, the answer to [`WorkerCommand::FetchOutput`].
    OutputDelivered {
        lease: Lease,
        offset: u64,
        /// The bytes; empty if the worker no longer has them.
        bytes: Bytes,
    },
    /// The load of the worker's host; sent each second.
    HostReported(HostLoad),
    /// The worker has begun to drain and hands back the leases that it has not begun.
    DrainStarted {
        returned: Vec<Lease>,
    },
    /// A shard waits for a table of its job's lookups.
    LookupWanted {
        lease: Lease,
        /// Byte offset within the concatenation of all lookup tables, ordered by name.
        offset: u64,
    },
    /// Asks a follower for the leader's address.
    LeaderWanted,
    /// The attempt has ended because a run that it reads is missing or damaged.
    RunLost {
        lease: Lease,
        source: RunSource,
    },
    Exchange(ExchangeEvent),
    StorageProbed {
        probe: ProbeId,
        answer: ProbeAnswer,
    },
    /// The attempt has ended because this worker cannot use the job's shared storage. Another worker may.
    StorageFailed {
        lease: Lease,
        fault: StorageFault,
    },
    /// The attempt at a commit has ended because files of the job are not in the shared storage.
    FilesLost {
        lease: Lease,
        /// The position in the name of each lost file: a row of its shard, or its key range.
        positions: Vec<u64>,
        reason: String,
    },
}

impl WorkerEvent {
    /// Returns the leases that the event refers to.
    pub fn leases(&self) -> &[Lease] {
        match self {
            Self::ShardAccepted(lease)
            | Self::ShardRejected { lease, .. }
            | Self::ShardProgressed { lease, .. }
            | Self::ShardCompleted { lease, .. }
            | Self::ShardFailed { lease, .. }
            | Self::InputWanted { lease, .. }
            | Self::LookupWanted { lease, .. }
            | Self::RunLost { lease, .. }
            | Self::StorageFailed { lease, .. }
            | Self::FilesLost { lease, .. }
            | Self::Exchange(ExchangeEvent::RunWanted { lease, .. })
            | Self::OutputDelivered { lease, .. } => std::slice::from_ref(lease),
            Self::DrainStarted { returned } => returned,
            Self::Joined(_)
            | Self::HostReported(_)
            | Self::LeaderWanted
            | Self::Exchange(_)
            | Self::StorageProbed { .. } => &[],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardOutput {
    /// The tier that evaluated most of its rows.
    pub tier: EvalTier,
    pub rows: u64,
    /// Rows at the end of the shard that are not part of the output, because it would have become too long. They get a
    /// new shard.
    pub rows_left: u64,
    pub failed: u64,
    /// The first failed rows, in row order; at most [`quipu_spec::block::ERRORS_KEPT_MAX`].
    pub errors: Vec<quipu_spec::block::RowError>,
    pub payload: Payload,
    pub run_bytes: RunBytes,
}

/// The bytes of runs that a shard has read and written, for display only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunBytes {
    pub read: u64,
    /// The part of `read` that came from other workers or from the output's storage.
    pub fetched: u64,
    pub written: u64,
    /// The part of `written` that went to a disk or to the output's storage.
    pub spilled: u64,
}

impl RunBytes {
    pub fn add(&mut self, more: Self) {
        self.read = self.read.saturating_add(more.read);
        self.fetched = self.fetched.saturating_add(more.fetched);
        self.written = self.written.saturating_add(more.written);
        self.spilled = self.spilled.saturating_add(more.spilled);
    }
}

/// The output of a shard: rendered rows, or the postcard encoding of a reducer set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Payload {
    Inline(Bytes),
    /// The worker keeps the bytes until they are acknowledged.
    Ready {
        len: u64,
        /// The BLAKE3 hash of the bytes.
        digest: [u8; 32],
    },
}

#[cfg(test)]
mod tests;
