//! The messages between a master and a worker, over the link or within a process.
//!
//! Commands are imperative, events past tense. The receiver counts and drops bytes that do not decode; invalid bytes
//! never stop the receiving actor.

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

/// The maximum size of a shard's output that is sent inside [`WorkerEvent::ShardCompleted`]. The master fetches a
/// larger output in chunks.
pub const INLINE_BYTES_MAX: usize = 256 * 1024;
/// The size of the chunks in which a shard's input or output is fetched.
pub const CHUNK_BYTES: usize = 256 * 1024;
/// The maximum number of chunks of one transfer that are in flight at the same time.
pub const CHUNKS_IN_FLIGHT: usize = 2;

/// Why received bytes are not a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireDecodeError {
    #[error("{0}")]
    Malformed(postcard::Error),
    #[error("a bulk frame has a message without a chunk")]
    NoChunk,
}

/// A wrapper that encodes any serde value with postcard. Bytes that do not decode produce an `Err` inside the wrapper,
/// not a panic.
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

/// The identity and state of a worker. It is the worker's first message on every connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    pub node_id: NodeId,
    pub generation: Generation,
    /// A UUID that is new for each start of the worker's process. It is part of the worker's node name on the link.
    pub boot_id: uuid::Uuid,
    pub slots: u32,
    /// The maximum number of shards that the worker accepts at the same time.
    pub credits: u32,
    /// The failure domain, for display and placement.
    pub zone: String,
    /// The worker's weight in the weighted placement.
    pub weight: u32,
    /// Version of the product.
    pub version: String,
    /// The worker's [`crate::PROTOCOL_VERSION`].
    pub protocol: u32,
    /// The worker's `quipu_calc::NUMERICS_VERSION`.
    pub numerics: u32,
    /// The store id of the master that granted the leases in `held`; `None` if no master has welcomed this worker yet.
    pub store: Option<uuid::Uuid>,
    /// The attempts that are running on the worker, or have finished but were not acknowledged by the master.
    pub held: Vec<HeldShard>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WorkerCommand {
    /// Accepts the worker's [`Hello`]. From now on the master sends leases to the worker.
    Welcome {
        /// The master's epoch. From now on the worker refuses commands from older epochs.
        epoch: Epoch,
        /// The time after which a lease expires if the worker reports no progress.
        lease_ttl_ms: u64,
        /// The id of the master's store. Leases from an older epoch can be adopted only if they come from the same
        /// store.
        store: uuid::Uuid,
    },
    /// Tells the worker to continue an attempt from an older epoch under a new lease.
    AdoptShard {
        /// The old lease, as the worker reported it in [`Hello`].
        held: Lease,
        /// The new lease.
        lease: Lease,
    },
    /// Rejects the worker's [`Hello`]. The reason states the versions of both the master and the worker.
    Refuse {
        reason: String,
    },
    /// Announces a job before its first shard on this connection.
    OpenJob {
        job: JobId,
        /// The job's spec. For an `eval` job, `formulas` is omitted, because each shard carries its own formulas.
        #[serde(with = "as_json")]
        spec: Arc<JobSpec>,
        /// The master's limits on the job's formulas.
        limits: FormulaLimits,
        /// W3C trace context of the client's command.
        traceparent: Option<String>,
        /// Whether the job repeats recorded shards of an earlier job, to compare their digests.
        is_recheck: bool,
    },
    /// Tells the worker that the job has ended, so the worker must stop the job's attempts and drop its state.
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
        /// Identifies the output storage that the worker has probed, if the job writes a dataset. The attempt is valid
        /// only if it writes to the same storage.
        proof: Option<Box<OutputProof>>,
    },
    /// Tells the worker to stop an attempt, because another attempt of the shard completed first or the lease has
    /// ended.
    CancelAttempt {
        lease: Lease,
    },
    /// Tells the worker to drop a completed shard's output, because the master has recorded it or does not need it.
    AcknowledgeShard {
        lease: Lease,
    },
    /// Asks the worker to send a chunk of a completed shard's output.
    FetchOutput {
        lease: Lease,
        offset: u64,
    },
    /// A chunk of a shard's input, the answer to [`WorkerEvent::InputWanted`].
    DeliverInput {
        lease: Lease,
        /// Byte offset within the shard's input.
        offset: u64,
        /// The chunk's bytes; empty if the master no longer has the input.
        bytes: Bytes,
    },
    /// Tells the worker to accept no more leases, finish its running shards, and leave the cluster. The master also
    /// sends this in answer to [`WorkerEvent::DrainStarted`].
    DrainWorker,
    /// Sent after [`Self::OpenJob`] if the job makes another pass over its rows. `start` is the partial (intermediate
    /// result) from which each shard of the pass starts.
    BeginPass {
        job: JobId,
        start: Bytes,
    },
    /// The answer to [`WorkerEvent::LookupWanted`]: a chunk of a lookup table. The chunk is empty if the master no
    /// longer has the table.
    DeliverLookup {
        lease: Lease,
        offset: u64,
        bytes: Bytes,
    },
    /// Follows [`Self::OpenJob`] if workers write the job's rows to storage.
    WriteFiles {
        job: JobId,
        sink: Box<DatasetSink>,
    },
    /// A follower's answer to [`WorkerEvent::LeaderWanted`].
    DialLeader {
        address: std::net::SocketAddr,
    },
    Exchange(ExchangeCommand),
    /// Tells the worker to probe shared storage, and to answer with [`WorkerEvent::StorageProbed`].
    ProbeStorage {
        probe: ProbeId,
        request: ProbeRequest,
    },
}

/// Serialises a spec as a JSON string, the format in which it is also stored. Postcard cannot be used, because a spec's
/// serialisation omits unset options.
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
    /// The worker generates the shard's rows from the spec alone, as for a sweep or a sample.
    Generated,
    /// The shard's formulas of an `eval` job, in order.
    Formulas(Vec<String>),
    /// A byte range of a file that the worker can open.
    File(FileRange),
    /// Bytes that the worker pulls from the master.
    Pulled { len: u64 },
    /// A byte range of a text file that is not indexed yet. The worker has to find the record boundaries in it.
    Unindexed(FileRange),
    /// The key ranges whose groups the worker has to merge and write.
    Groups(Vec<KeyRange>),
}

/// Identifies the shared output storage that a worker confirmed in a probe, so that the worker can check later that it
/// is writing to the same storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputProof {
    pub mount: Mount,
    /// For a bucket: the probe id and the number of the marker object that the worker created. The marker is needed
    /// because two different object stores may have the same `mount`.
    pub mark: Option<(ProbeId, u64)>,
    /// For a commit or abort: the directories of the dataset that are mount points on some node, and so must not change.
    pub nested_mounts: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileRange {
    pub path: String,
    /// The directory that symbolic links in the path must not leave; `None` if master and worker are one process.
    #[serde(rename = "folder")]
    pub dir: Option<String>,
    /// The expected version of the file. The worker refuses to read a file with another version.
    pub version: Option<FileVersion>,
    /// The offset of the first byte of the range's first record.
    pub offset: u64,
    /// The length in bytes from `offset` to the end of the range's last record.
    pub len: u64,
    /// The numbers of records to skip after `offset` and after `offset + len` to reach the true start and end of the
    /// range. Skipping is needed because an index that workers built has the offsets of only some records.
    pub records_after: [u8; 2],
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkerEvent {
    Joined(Hello),
    ShardAccepted(Lease),
    /// The worker rejects the lease, because it has no free capacity (credit) or is draining.
    ShardRejected {
        lease: Lease,
        reason: String,
    },
    /// Sent every second for each running attempt. It renews the attempt's lease.
    ShardProgressed {
        lease: Lease,
        rows_done: u64,
    },
    ShardCompleted {
        lease: Lease,
        /// The shard's execution time in microseconds, from which the master estimates the worker's throughput.
        busy_us: u64,
        output: ShardOutput,
    },
    /// The attempt failed, for example because its executor panicked or its input was lost. The shard has to run again.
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
        /// The chunk's bytes; empty if the worker no longer has the output.
        bytes: Bytes,
    },
    /// The load of the worker's host; sent each second.
    HostReported(HostLoad),
    /// The worker has started to drain, and returns the leases of the shards that it has not started.
    DrainStarted {
        returned: Vec<Lease>,
    },
    /// Requests a chunk of the job's lookup tables, which a shard is waiting for.
    LookupWanted {
        lease: Lease,
        /// Byte offset within the concatenation of all lookup tables, ordered by name.
        offset: u64,
    },
    /// Asks a follower for the leader's address.
    LeaderWanted,
    /// The attempt has ended because a run (intermediate data of an earlier stage) that it reads is missing or damaged.
    RunLost {
        lease: Lease,
        source: RunSource,
    },
    Exchange(ExchangeEvent),
    StorageProbed {
        probe: ProbeId,
        answer: ProbeAnswer,
    },
    /// The attempt has ended because this worker cannot use the job's shared storage. Another worker may still be able
    /// to use that storage.
    StorageFailed {
        lease: Lease,
        fault: StorageFault,
    },
    /// An attempt to commit the job's output has failed, because some of the output files are missing from the shared
    /// storage.
    FilesLost {
        lease: Lease,
        /// For each missing file, the number in the file's name. It identifies a row of the shard that wrote the file,
        /// or the file's key range.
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
    /// The execution tier that evaluated most of the shard's rows.
    pub tier: EvalTier,
    pub rows: u64,
    /// The number of rows at the end of the shard that were left out, because the output would have become too large.
    /// These rows get a new shard.
    pub rows_left: u64,
    pub failed: u64,
    /// The first failed rows, in row order; at most [`quipu_spec::block::ERRORS_KEPT_MAX`].
    pub errors: Vec<quipu_spec::block::RowError>,
    pub payload: Payload,
    pub run_bytes: RunBytes,
}

/// The number of bytes of runs (intermediate data) that a shard has read and written. Used only for display.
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
    /// The output is ready to be fetched. The worker keeps the bytes until the master acknowledges the shard.
    Ready {
        len: u64,
        /// The BLAKE3 hash of the bytes.
        digest: [u8; 32],
    },
}

#[cfg(test)]
mod tests;
