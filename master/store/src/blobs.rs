//! Blobs: outputs and uploads, which are too large for the job log. The log refers to them by digest.
//!
//! A single master appends outputs to one file per job, `results/JOB`. With a replicated log, each output is a file
//! `results/JOB.blobs/DIGEST`, with the same name on every master. [`locate`] finds both.

use super::files::sync_dir;
use super::reads::Reads;
pub use super::record::OutputBlob;
use super::record::{OutputRecord, ShardRecord, SpoolRecord, Table, decode, last_number, pair_key};
use super::{Store, StoreError};
use async_trait::async_trait;
use quipu_api::service::{Code, ServiceError};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DIR_SUFFIX: &str = ".blobs";
/// Size of the chunks in which a blob is read or written.
pub const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Blob {
    Output(OutputBlob),
    Upload { digest: String, owner: Namespace },
}

impl OutputBlob {
    pub fn path(&self, results: &Path) -> PathBuf {
        job_dir(results, self.job).join(hex::encode(self.digest))
    }

    /// Returns the error for an output that no master has.
    pub fn lost(&self) -> ServiceError {
        let (job, row) = (self.job, self.first_row.unwrap_or(0));
        let message = format!(
            "no master has the results of job {job} from row {row} on any more; `quipu job retry --lost {job}` computes \
             them again"
        );
        ServiceError::new(Code::OutputLost, message)
    }
}

/// Storage for copies of blobs outside this master's disk. Implement it to add another kind of storage for results.
#[async_trait]
pub trait BlobReplicas: Send + Sync {
    /// Copies a local blob, and returns once it would survive the loss of this master. Fails with
    /// [`Code::TooFewCopies`].
    async fn replicate(&self, blob: Blob) -> Result<(), ServiceError>;
    /// Fetches a blob to this master. Returns false if a quorum reports it missing and no master has it. Fails with
    /// [`Code::TooFewCopies`] if it may become available later.
    async fn fetch(&self, blob: Blob) -> Result<bool, ServiceError>;
    /// Returns the blobs that a quorum reports missing and that no master has.
    async fn lost(&self, blobs: Vec<Blob>) -> Vec<Blob>;
}

/// Blocks the calling thread until an operation on the blob replicas completes.
pub fn wait_for<T: Send + 'static>(
    work: impl Future<Output = Result<T, ServiceError>> + Send + 'static,
) -> Result<T, ServiceError> {
    let (sender, done) = std::sync::mpsc::sync_channel(1);
    // Run `work` as a task, which is dropped when the runtime shuts down. If this thread polled `work` itself, its
    // timers would panic at shutdown.
    tokio::spawn(async move { drop(sender.send(work.await)) });
    done.recv().unwrap_or_else(|_| Err(ServiceError::new(Code::TooFewCopies, "the master is stopping")))
}

/// A byte range of a file.
#[derive(Clone, Debug)]
pub struct BlobRange {
    pub path: Arc<Path>,
    pub offset: u64,
    pub len: u64,
}

impl Default for BlobRange {
    fn default() -> Self {
        Self { path: Path::new("").into(), offset: 0, len: 0 }
    }
}

impl BlobRange {
    pub fn skip(&mut self, bytes: u64) {
        self.offset += bytes;
        self.len -= bytes;
    }

    pub fn open(&self) -> io::Result<io::Take<File>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(file.take(self.len))
    }

    /// Reads the whole range, and returns its BLAKE3 digest.
    pub fn digest(&self) -> io::Result<blake3::Hash> {
        Ok(blake3::Hasher::new().update_reader(self.open()?)?.finalize())
    }
}

/// Returns the directory of a job's blobs.
pub fn job_dir(results: &Path, job: JobId) -> PathBuf {
    results.join(format!("{job}{DIR_SUFFIX}"))
}

/// Returns the job that owns the entry `name` of the `results` directory.
pub fn job_of(name: &str) -> Option<JobId> {
    let number = name.strip_suffix(DIR_SUFFIX).unwrap_or(name);
    if number.bytes().all(|byte| byte.is_ascii_digit()) { number.parse().ok().map(JobId) } else { None }
}

/// Returns the jobs that have an entry in `results`, possibly with duplicates.
pub fn jobs(results: &Path) -> impl Iterator<Item = JobId> + use<> {
    fs::read_dir(results).into_iter().flatten().flatten().filter_map(|file| job_of(file.file_name().to_str()?))
}

/// Returns the size of a job's results on this master's disk.
pub fn stored_bytes(results: &Path, job: JobId) -> u64 {
    let blobs = fs::read_dir(job_dir(results, job)).into_iter().flatten().flatten().map(|file| file.metadata());
    blobs.chain([fs::metadata(results.join(job.to_string()))]).flatten().map(|file| file.len()).sum()
}

/// Removes the results of a job, if there are any.
pub fn remove(results: &Path, job: JobId) -> io::Result<()> {
    let removed = [fs::remove_file(results.join(job.to_string())), fs::remove_dir_all(job_dir(results, job))];
    removed
        .into_iter()
        .filter_map(Result::err)
        .find(|error| error.kind() != io::ErrorKind::NotFound)
        .map_or(Ok(()), Err)
}

/// Returns the location of an output on this master, if it is there. Does not read its bytes.
pub fn locate(store: &impl Reads, results: &Path, blob: &OutputBlob) -> Option<BlobRange> {
    let within = |path: PathBuf, offset: u64| {
        let is_there = fs::metadata(&path).is_ok_and(|file| file.len() >= offset.saturating_add(blob.len));
        is_there.then(|| BlobRange { path: path.into(), offset, len: blob.len })
    };
    within(blob.path(results), 0).or_else(|| within(results.join(blob.job.to_string()), offset(store, blob)?))
}

/// Returns the offset of an output in its job's result file.
fn offset(store: &impl Reads, blob: &OutputBlob) -> Option<u64> {
    let first_row = blob.first_row?;
    if let Some(spool) = store.kv().get(Table::SpoolOffsets, &pair_key(blob.job, first_row)).ok()? {
        return decode::<SpoolRecord>(Table::SpoolOffsets, &spool).ok().map(|spool| spool.offset);
    }
    match store.output(blob.job, first_row).ok()?? {
        OutputRecord::Spooled { offset, .. } => Some(offset),
        _ => None,
    }
}

/// Stores an output durably. The file gets its final name only once it is complete and matches its digest.
pub fn write(results: &Path, blob: &OutputBlob, bytes: impl Read) -> io::Result<()> {
    let dir = job_dir(results, blob.job);
    fs::create_dir_all(&dir)?;
    let mut part = tempfile::Builder::new().prefix(".part-").tempfile_in(&dir)?;
    let mut bytes = super::files::Hashing::new(bytes.take(blob.len));
    io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, &mut bytes), part.as_file_mut())?;
    if bytes.digest() != blob.digest {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the bytes do not match their digest"));
    }
    if !cfg!(feature = "unsafe-no-sync") {
        part.as_file().sync_data()?;
    }
    part.persist(blob.path(results)).map_err(|error| error.error)?;
    sync_dir(&dir).and_then(|()| sync_dir(results))
}

/// Calls `each` with the outputs of every job.
pub fn all_outputs(store: &Store, each: &mut dyn FnMut(OutputBlob)) -> Result<(), StoreError> {
    store.kv().scan(Table::Shards, &[], &[0xff; 17], &mut |key, value| {
        let shard: ShardRecord = decode(Table::Shards, value)?;
        let job = JobId(last_number(&key[..key.len().min(8)]));
        OutputBlob::from_record(job, last_number(key), &shard.output).into_iter().for_each(&mut *each);
        Ok(true)
    })
}

pub fn outputs(store: &Store, job: JobId) -> Result<Vec<OutputBlob>, StoreError> {
    let mut outputs = Vec::new();
    store.shards(job, &mut |first_row, shard| {
        outputs.extend(OutputBlob::from_record(job, first_row, &shard.output));
        true
    })?;
    Ok(outputs)
}
