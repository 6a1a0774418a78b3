//! Writes the rows of a shard as files of a dataset, in a shared directory or an object store. The master receives only
//! the list of files.
//!
//! Files are cut at fixed row numbers, and rows are bit-identical on any worker, so every attempt writes the same
//! files. File names include part of the content digest, so an attempt with a different result overwrites nothing.
//!
//! The list has the final paths of the files. If a worker commits the job, they are staged under hidden names until
//! then.

use crate::task::{AttemptFailure, JobSink, ShardTask, output_without_rows};
use bytes::{Buf, Bytes};
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_calc::table::columnar::Codec;
use quipu_dataset::split::{self, Splitter, file_name, types_of};
use quipu_dataset::{SharedStorage, private_path, staged_path};
use quipu_node::files::SharedFileError;
use quipu_node::objects::{FailedUpload, ObjectError, UploadQueue, is_url};
use quipu_node::shared_output::StagedFile;
use quipu_spec::block::ERRORS_KEPT_MAX;
use quipu_spec::dataset::{ByteRanges, DatasetFile, ShardFiles};
use quipu_spec::error::Code;
use quipu_spec::job::{ResultEstimates, RowFormat};
use quipu_spec::stage::StageRun;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use uuid::Uuid;

/// The most copies of a shard's rows in memory at once: the buffered rows, their encoding, and the finished file.
const ROW_COPIES: u64 = 3;
/// The number of hexadecimal digits of a file's digest in its name.
const DIGEST_DIGITS: usize = 12;
/// The default and the minimum number of rows per file of a serial merge.
const SERIAL_FILE_ROWS: u64 = 1 << 19;
const SERIAL_FILE_ROWS_MIN: u64 = 1024;
/// The number of files that can share one position in their names, which have four digits for the file number. Further
/// files use the next position.
const POSITION_FILES: u64 = 10_000;
/// The maximum number of an attempt's files that wait for their sync. Each holds a file descriptor.
const STAGED_FILES_MAX: usize = 4;
/// Uploads in the background may hold `worker.memory_bytes_max / UPLOADS_PART` bytes, in addition to
/// `worker.memory_bytes_max`.
const UPLOADS_PART: u64 = 4;
const OUTPUT_URLS: &str = "cluster.output_urls of a worker";

fn final_failure(code: Code, reason: String) -> AttemptFailure {
    AttemptFailure::new(reason, Some(code))
}

/// Runs a shard in parts of `file_rows` rows, and writes each part as files. The output has one JSON line for each
/// part, which lists that part's files.
pub(crate) fn write_shard(
    task: &ShardTask,
    sink: &JobSink,
    storage: &SharedStorage,
    memory: &RunMemory,
    run: impl Fn(Range<u64>) -> Result<ProgramOutput, AttemptFailure>,
) -> Result<ProgramOutput, AttemptFailure> {
    let header = task.job.program().map_err(RunError::from)?.header();
    let (end_row, file_rows) = (task.first_row + task.rows, sink.dataset.file_rows.unwrap_or(u64::MAX).max(1));
    let (mut first_row, mut lines, mut all) = (task.first_row, Vec::new(), output_without_rows(Bytes::new()));
    let mut files = ShardWriter::new(task, sink, storage, memory);
    while first_row < end_row && all.rows_left == 0 && !task.job.spec.fails_with(all.failed) {
        let next_row = (first_row + 1).next_multiple_of(file_rows).min(end_row);
        let mut output = run(first_row..next_row)?;
        if !task.job.spec.fails_with(output.failed) {
            lines.extend(write_rows(&mut files, first_row, header, output.bytes, ResultEstimates::default(), memory)?);
        }
        all.errors.append(&mut output.errors);
        all.errors.truncate(ERRORS_KEPT_MAX);
        (all.tier, all.rows, all.failed) = (output.tier, all.rows + output.rows, all.failed + output.failed);
        if output.rows_left > 0 {
            all.rows_left = output.rows_left + end_row - next_row;
        }
        first_row = next_row;
    }
    files.sync()?;
    Ok(ProgramOutput { bytes: lines.into(), ..all })
}

/// Writes `header` followed by `rows` as files. `position` is their sort position among the job's files. Returns a JSON
/// line that lists the files and includes `estimates`.
pub(crate) fn write_rows(
    files: &mut ShardWriter<'_>,
    position: u64,
    header: &[u8],
    rows: Bytes,
    estimates: ResultEstimates,
    memory: &RunMemory,
) -> Result<Bytes, AttemptFailure> {
    let (spec, JobSink { dataset: sink, enums, .. }) = (&files.task.job.spec, files.sink);
    let bad_rows = |error: io::Error| final_failure(Code::BadField, error.to_string());
    let is_decoded = spec.format == RowFormat::Parquet && !sink.partition_by.is_empty();
    let bytes = if is_decoded { split::decoded_bytes(&rows).map_err(bad_rows)? } else { 0 };
    let other_format = if spec.format == RowFormat::Parquet { ", if need be with -O csv" } else { "" };
    let _charge = memory.charge(bytes + ROW_COPIES * rows.len() as u64).map_err(|over| AttemptFailure {
        reason: format!(
            "the files of a shard need more memory than a worker has: {over}; give fewer \
             --file-rows{other_format}, or leave out --direct"
        ),
        code: over.is_final().then_some(Code::WorkerMemory),
        lost: None,
        fault: None,
        missing_files: None,
    })?;
    // Only a serial merge splits its rows here. In other jobs, each shard or key range is already sized for one file.
    let file_rows = if spec.merges_serially() {
        sink.file_rows.unwrap_or(SERIAL_FILE_ROWS).max(SERIAL_FILE_ROWS_MIN)
    } else {
        u64::MAX
    };
    let splitter = Splitter {
        format: spec.format,
        delimiter: spec.output_delimiter(),
        partition_by: sink.partition_by.clone(),
        file_rows,
        codec: sink.compression.as_deref().and_then(Codec::named).unwrap_or(Codec::Snappy),
    };
    let (mut written, mut failure) = (ShardFiles { estimates, ..ShardFiles::default() }, None);
    let split = splitter.split_shared(header.chain(rows), &mut |dirs, file, rows| {
        if rows == 0 {
            return Ok(());
        }
        let changed = enums.conform_on_worker(&file, spec, sink, files.storage).map_err(|error| {
            failure = Some(AttemptFailure::from(error));
            io::ErrorKind::Other
        })?;
        let file = changed.map_or(file, |changed| vec![changed.into()]);
        if spec.format == RowFormat::Parquet
            && written.files.is_empty()
            && let Some(footer) = file.last()
        {
            written.types = types_of(footer)?;
        }
        let mut hasher = blake3::Hasher::new();
        for segment in &file {
            hasher.update(segment);
        }
        let blake3 = hasher.finalize().to_string();
        let number = written.files.len() as u64;
        let (position, number) = (position + number / POSITION_FILES, number % POSITION_FILES);
        let suffix = format!("{position:016x}-{number:04}-{}", &blake3[..DIGEST_DIGITS]);
        let path = format!("{dirs}{}", file_name(&sink.run, &suffix, spec.format));
        if !files.task.job.is_recheck {
            // Use a staging path only if a worker commits. A client that commits the job itself expects the final
            // paths.
            let stored = if spec.worker_commits() { staged_path(&path) } else { path.clone() };
            failure = files.put(&stored, file).err();
        }
        written.files.push(DatasetFile { path, rows, bytes: hasher.count(), blake3 });
        if failure.is_some() { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
    });
    split.map_err(|error| failure.unwrap_or_else(|| bad_rows(error)))?;
    // One of several files may keep all of `rows` in memory, but the limit on uploads counts only its own size. Such
    // uploads must end while the rows are charged.
    if spec.format == RowFormat::Parquet && !is_decoded && written.files.len() > 1 {
        files.uploads.finish().map_err(upload_failure)?;
    }
    let mut line = serde_json::to_vec(&written).map_err(|error| bad_rows(error.into()))?;
    line.push(b'\n');
    Ok(line.into())
}

/// Parses the sort position from the name of a file that [`write_rows`] has written.
pub(crate) fn position_of(path: &str) -> Option<u64> {
    u64::from_str_radix(path.rsplit('/').next()?.split('-').nth(2)?, 16).ok()
}

/// Returns the path of a sorted run that is stored in the output's storage instead of on a worker.
pub(crate) fn run_path(sink: &JobSink, run: &StageRun) -> String {
    private_path(&sink.dataset.run, &format!("{:016x}-{:016x}.groups", run.first_row, run.checksum))
}

/// Writes the files of one attempt. Each file is flushed to the disk, or uploaded, while the next file is computed.
pub(crate) struct ShardWriter<'a> {
    task: &'a ShardTask,
    sink: &'a JobSink,
    storage: &'a SharedStorage,
    staged: Vec<StagedFile<'a>>,
    uploads: UploadQueue,
    has_written: bool,
}

impl<'a> ShardWriter<'a> {
    pub(crate) fn new(task: &'a ShardTask, sink: &'a JobSink, storage: &'a SharedStorage, memory: &RunMemory) -> Self {
        let uploads = UploadQueue::new(&storage.stores, memory.budget().max() / UPLOADS_PART);
        Self { task, sink, storage, staged: Vec::new(), uploads, has_written: false }
    }

    /// Writes a file by its path in the dataset. The file may be invisible until [`Self::sync`].
    pub(crate) fn put(&mut self, path: &str, segments: Vec<Bytes>) -> Result<(), AttemptFailure> {
        let Self { sink, storage, .. } = *self;
        self.check_cancelled()?;
        self.has_written = true;
        let whole = format!("{}{path}", sink.dataset.folder);
        if is_url(&whole) {
            let allowed = storage.stores.outputs.check(&whole, OUTPUT_URLS);
            allowed.map_err(|error| final_failure(Code::UrlNotAllowed, error.to_string()))?;
            return self.uploads.push(&whole, segments).map_err(upload_failure);
        }
        if self.staged.len() == STAGED_FILES_MAX {
            self.sync()?;
        }
        // Release the previous file's page cache for this file to reuse. That file is usually on the disk by now.
        self.staged.last().into_iter().for_each(StagedFile::release_pages);
        let temporary =
            format!("{}{}", sink.dataset.folder, private_path(&sink.dataset.run, &format!("{}.tmp", Uuid::new_v4())));
        let staged = storage.output_folders.stage_segments(whole.as_ref(), temporary.as_ref(), &segments);
        self.staged.push(staged.map_err(|error| write_failure(sink, error))?);
        Ok(())
    }

    /// Makes all files durable under their names.
    pub(crate) fn sync(&mut self) -> Result<(), AttemptFailure> {
        self.check_cancelled()?;
        self.uploads.finish().map_err(upload_failure)?;
        StagedFile::commit_all(&std::mem::take(&mut self.staged)).map_err(|error| write_failure(self.sink, error))
    }

    fn check_cancelled(&self) -> Result<(), RunError> {
        if self.task.control.is_cancelled() { Err(RunError::Cancelled) } else { Ok(()) }
    }
}

impl Drop for ShardWriter<'_> {
    fn drop(&mut self) {
        self.staged.clear();
        self.uploads.drain();
        let (JobSink { dataset, watch, .. }, is_cancelled) = (self.sink, self.task.control.is_cancelled());
        if self.has_written
            && let Err(error) = watch.discard_late_files(dataset, self.storage, is_cancelled)
        {
            tracing::debug!(%error, "cannot tell whether the run has ended; a later writer removes its files");
        }
    }
}

fn write_failure(sink: &JobSink, error: SharedFileError) -> AttemptFailure {
    match error {
        SharedFileError::Off { .. } | SharedFileError::Outside { .. } => final_failure(
            Code::UrlNotAllowed,
            format!("{} is not below a directory in cluster.output_paths of a worker", sink.dataset.folder),
        ),
        SharedFileError::Io { error, path } => {
            // Leave a full disk retryable, since another attempt may find free space. Permission and path errors are
            // permanent.
            let code = match error.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Some(Code::UrlNotAllowed),
                io::ErrorKind::InvalidFilename | io::ErrorKind::NotADirectory => Some(Code::BadField),
                _ => None,
            };
            AttemptFailure::new(format!("a worker writes {path:.300}: {error}"), code)
        }
        refused => final_failure(Code::UrlNotAllowed, refused.to_string()),
    }
}

/// Opens a file that a worker has written, by its path in the dataset.
pub(crate) fn open(sink: &JobSink, storage: &SharedStorage, path: &str) -> io::Result<Arc<dyn ByteRanges>> {
    let whole = format!("{}{path}", sink.dataset.folder);
    if is_url(&whole) {
        storage.stores.outputs.check(&whole, OUTPUT_URLS)?;
        return Ok(storage.stores.open(&storage.stores.head(&whole)?));
    }
    let file = storage.output_folders.open_output(whole.as_ref()).map_err(io::Error::other)?;
    Ok(Arc::new(WrittenFile { bytes: file.metadata()?.len(), file }))
}

#[derive(Debug)]
struct WrittenFile {
    file: File,
    bytes: u64,
}

impl ByteRanges for WrittenFile {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }
}

fn upload_failure(FailedUpload { url, error }: FailedUpload) -> AttemptFailure {
    // Retry only if the store is unreachable, since it may recover. Other errors get a code, so that a job that cannot
    // succeed does not count against workers.
    let code = match error {
        ObjectError::Unavailable(_) => None,
        ObjectError::BadUrl(_) => Some(Code::BadField),
        _ => Some(Code::UrlNotAllowed),
    };
    AttemptFailure::new(format!("a worker writes {url:.300}: {error}"), code)
}
