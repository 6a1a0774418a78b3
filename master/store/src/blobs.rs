//! Blobs: outputs and uploads, which are too large for the job log. The log refers to them by digest.
//!
//! A single master appends outputs to one file per job, `results/JOB`. With a replicated log, each output is a file
//! `results/JOB.blobs/DIGEST`, with the same name on every master. [`locate`] finds both.

use super::files::sync_folder;
use super::reads::Reads;
pub use super::record::OutputBlob;
use super::record::{OutputRecord, PlaceRecord, ShardRecord, Table, decode, last_number, pair_key};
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

const FOLDER_SUFFIX: &str = ".blobs";
/// Bytes of a blob that are read or written at once.
pub const PIECE_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Blob {
    Output(OutputBlob),
    Upload { digest: String, owner: Namespace },
}

impl OutputBlob {
    pub fn path(&self, results: &Path) -> PathBuf {
        folder(results, self.job).join(hex::encode(self.digest))
    }

    /// The error for one that nobody has.
    pub fn lost(&self) -> ServiceError {
        let (job, row) = (self.job, self.first_row.unwrap_or(0));
        let message = format!(
            "no master has the results of job {job} from row {row} on any more; `quipu job retry --lost {job}` computes \
             them again"
        );
        ServiceError::new(Code::OutputLost, message)
    }
}

/// Where blobs are kept beside this master's disk. Another kind of storage for results implements this.
#[async_trait]
pub trait BlobReplicas: Send + Sync {
    /// Returns once a blob of this master would outlive it. Errors: [`Code::TooFewCopies`]
    async fn replicate(&self, blob: Blob) -> Result<(), ServiceError>;
    /// Brings a blob to this master; false where most masters say that they lack it, and none has it. Errors:
    /// [`Code::TooFewCopies`] where it may be there later.
    async fn fetch(&self, blob: Blob) -> Result<bool, ServiceError>;
    /// Those of these blobs that most masters say that they lack, and none has.
    async fn lost(&self, blobs: Vec<Blob>) -> Vec<Blob>;
}

/// Waits for replicas on a thread that may block.
pub fn wait_for<T: Send + 'static>(
    work: impl Future<Output = Result<T, ServiceError>> + Send + 'static,
) -> Result<T, ServiceError> {
    let (sender, done) = std::sync::mpsc::sync_channel(1);
    // A task ends with its runtime, whereas the timers of a future that is polled here would panic then.
    tokio::spawn(async move { drop(sender.send(work.await)) });
    done.recv().unwrap_or_else(|_| Err(ServiceError::new(Code::TooFewCopies, "the master is stopping")))
}

/// Bytes of a file.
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

    /// Reads all of it.
    pub fn digest(&self) -> io::Result<blake3::Hash> {
        Ok(blake3::Hasher::new().update_reader(self.open()?)?.finalize())
    }
}

/// The folder with the blobs of a job.
pub fn folder(results: &Path, job: JobId) -> PathBuf {
    results.join(format!("{job}{FOLDER_SUFFIX}"))
}

/// The job that a file or folder of `results` belongs to.
pub fn job_of(name: &str) -> Option<JobId> {
    let number = name.strip_suffix(FOLDER_SUFFIX).unwrap_or(name);
    number.parse().ok().filter(|_| number.bytes().all(|byte| byte.is_ascii_digit())).map(JobId)
}

/// The jobs that have anything in `results`; some may come twice.
pub fn jobs(results: &Path) -> impl Iterator<Item = JobId> + use<> {
    fs::read_dir(results).into_iter().flatten().flatten().filter_map(|file| job_of(file.file_name().to_str()?))
}

/// Bytes that the results of a job take here.
pub fn stored_bytes(results: &Path, job: JobId) -> u64 {
    let blobs = fs::read_dir(folder(results, job)).into_iter().flatten().flatten().map(|file| file.metadata());
    blobs.chain([fs::metadata(results.join(job.to_string()))]).flatten().map(|file| file.len()).sum()
}

/// Removes the results of a job, if there are any.
pub fn remove(results: &Path, job: JobId) -> io::Result<()> {
    let removed = [fs::remove_file(results.join(job.to_string())), fs::remove_dir_all(folder(results, job))];
    removed
        .into_iter()
        .filter_map(Result::err)
        .find(|error| error.kind() != io::ErrorKind::NotFound)
        .map_or(Ok(()), Err)
}

/// Where this master has an output, if it has it. Its bytes are not read.
pub fn locate(store: &impl Reads, results: &Path, blob: &OutputBlob) -> Option<BlobRange> {
    let within = |path: PathBuf, offset: u64| {
        let is_there = fs::metadata(&path).is_ok_and(|file| file.len() >= offset.saturating_add(blob.len));
        is_there.then(|| BlobRange { path: path.into(), offset, len: blob.len })
    };
    within(blob.path(results), 0).or_else(|| within(results.join(blob.job.to_string()), offset(store, blob)?))
}

/// Where an output is in the one file of its job.
fn offset(store: &impl Reads, blob: &OutputBlob) -> Option<u64> {
    let first_row = blob.first_row?;
    if let Some(place) = store.kv().get(Table::Places, &pair_key(blob.job, first_row)).ok()? {
        return decode::<PlaceRecord>(Table::Places, &place).ok().map(|place| place.offset);
    }
    match store.output(blob.job, first_row).ok()?? {
        OutputRecord::Spooled { offset, .. } => Some(offset),
        _ => None,
    }
}

/// Stores an output durably. It has its name only once it is whole, and has the digest that it should have.
pub fn write(results: &Path, blob: &OutputBlob, bytes: impl Read) -> io::Result<()> {
    let folder = folder(results, blob.job);
    fs::create_dir_all(&folder)?;
    let mut part = tempfile::Builder::new().prefix(".part-").tempfile_in(&folder)?;
    let mut bytes = super::files::Hashing::new(bytes.take(blob.len));
    io::copy(&mut BufReader::with_capacity(PIECE_BYTES, &mut bytes), part.as_file_mut())?;
    if bytes.digest() != blob.digest {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the bytes do not match their digest"));
    }
    if !cfg!(feature = "unsafe-no-sync") {
        part.as_file().sync_data()?;
    }
    part.persist(blob.path(results)).map_err(|error| error.error)?;
    sync_folder(&folder).and_then(|()| sync_folder(results))
}

/// Calls `each` with the outputs of every job.
pub fn all_outputs(store: &Store, each: &mut dyn FnMut(OutputBlob)) -> Result<(), StoreError> {
    store.kv().scan(Table::Shards, &[], &[0xff; 17], &mut |key, value| {
        let shard: ShardRecord = decode(Table::Shards, value)?;
        let job = JobId(last_number(&key[..key.len().min(8)]));
        OutputBlob::of(job, last_number(key), &shard.output).into_iter().for_each(&mut *each);
        Ok(true)
    })
}

pub fn outputs(store: &Store, job: JobId) -> Result<Vec<OutputBlob>, StoreError> {
    let mut outputs = Vec::new();
    store.shards(job, &mut |first_row, shard| {
        outputs.extend(OutputBlob::of(job, first_row, &shard.output));
        true
    })?;
    Ok(outputs)
}
