//! The results of one job: the outputs of its shards, in row order.
//!
//! One interface covers two kinds of storage. *In memory* (embedded), rows are buffered until the single reader takes
//! them, and the scheduler's window bounds the buffer. *On disk* (cluster), a small output is stored with its shard's
//! record, and a larger one in a file that is synced before the record. Both stay readable until the job is removed.
//! Disk space is reserved before an output is fetched ([`ResultLog::reserve`]).
//!
//! If the master sorts or limits a job's rows, the shards' outputs are intermediate and *hidden* from readers, who wait
//! for the final result that replaces them.

mod reading;

pub use reading::split_into_chunks;

use crate::local_spill::LocalSpill;
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::reduce::{RunFile, RunStorage};
use quipu_master_store::apply::UNMERGED_BYTES_MAX;
use quipu_master_store::blobs::{Blob, OutputBlob};
use quipu_master_store::ledger::{ByteLedger, StorageReservation, StoredKind};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{OutputRecord, ResultChunkRecord, ResultHead, SpoolRecord};
use quipu_master_store::{Store, StoreError, blobs, files};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// The maximum size of an output that is stored in its shard's record, which saves two syncs. Larger outputs go into
/// the results' file.
pub const RECORD_BYTES_MAX: usize = 4096;
/// Like [`RECORD_BYTES_MAX`], but for an output that is a list of files. Its record is committed together with the
/// records of other shards.
const FILE_LIST_RECORD_BYTES_MAX: usize = 32 << 10;
/// The maximum total bytes of a job's outputs that are stored in shard records. Beyond this limit, small outputs also
/// go to the results file, where they count against the namespace's quota.
const RECORDED_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub enum StoredRows {
    /// The rows are in memory.
    Memory(Bytes),
    /// The rows are in this range of an embedded master's temporary file.
    Temporary(Arc<dyn RunFile>, Range<usize>),
    /// The rows are in the shard's record.
    Record,
    Spooled {
        offset: u64,
        len: u64,
        digest: [u8; 32],
    },
    /// The rows are in a blob named by its digest, on this master or on others.
    Blob(OutputBlob),
}

#[derive(Clone, Debug)]
enum ResultsEnd {
    Rows(u64),
    Document(Bytes),
    Error(ServiceError),
}

#[derive(Debug, Default)]
struct ResultParts {
    /// The row count and location of each output, keyed by first row.
    segments: BTreeMap<u64, (u64, StoredRows)>,
    end: Option<ResultsEnd>,
    /// The lowest row that fails the job. Readers stop before that row's shard, so that the rows they return have no
    /// gap.
    failed_row: Option<u64>,
    /// Whether `segments` holds intermediate outputs, which readers must not see.
    is_hidden: bool,
    /// The total rows in the intermediate outputs counted so far, and the highest end row of their shards.
    counted: (u64, u64),
    /// Whether the single reader of in-memory results has been created.
    taken: bool,
    /// The first row that the reader has not taken yet.
    rows_taken: u64,
    /// Whether the reader has asked for rows, and has not been dropped.
    is_being_read: bool,
    /// The number of rows that were kept in memory, and their bytes.
    measured: (u64, u64),
    /// The length in bytes of the results' file so far.
    spooled_bytes: u64,
    blob_bytes: u64,
    /// The number of outputs that are being written to the disk.
    writing: usize,
    /// The bytes of output stored in shard records since the master started.
    recorded_bytes: u64,
    file: Option<Arc<File>>,
}

enum Storage {
    /// The rows are in memory. Holds the callback of [`ResultLog::on_window_moved`].
    Memory(Mutex<Box<dyn Fn() + Send>>),
    Disk(DiskResults),
}

#[derive(Clone)]
pub struct DiskResults {
    pub store: Arc<Store>,
    pub job: JobId,
    /// The namespace whose quota the results count against.
    pub namespace: Namespace,
    pub ledger: Arc<ByteLedger>,
    /// The path of the results' file, which is created on first use.
    pub path: PathBuf,
    pub bytes_max: u64,
}

pub struct ResultLog {
    inner: Mutex<ResultParts>,
    header: Bytes,
    storage: Storage,
    local_spill: Option<LocalSpill>,
    /// Whether the log was created for intermediate outputs, which are hidden from readers.
    hides_outputs: bool,
    changed: watch::Sender<()>,
}

impl ResultLog {
    /// Creates a log that keeps rows in memory for one reader.
    pub fn in_memory(header: Bytes) -> Self {
        Self::new(header, Storage::Memory(Mutex::new(Box::new(|| {}))), ResultParts::default())
    }

    /// Opens a log on the disk, with its recorded outputs.
    pub fn on_disk(header: Bytes, disk: DiskResults) -> Result<Self, StoreError> {
        let log = Self::new(header, Storage::Disk(disk), ResultParts::default());
        log.find_recorded()?;
        Ok(log)
    }

    /// Loads the outputs recorded in the store, including any that the previous dispatcher did not learn of before it
    /// crashed.
    pub fn find_recorded(&self) -> Result<(), StoreError> {
        let Storage::Disk(disk) = &self.storage else { return Ok(()) };
        let (mut segments, is_shared) = (BTreeMap::new(), disk.store.is_shared());
        let locations = disk.store.spool_offsets(disk.job)?;
        disk.store.shards(disk.job, &mut |first_row, shard| {
            let offset = match shard.output {
                OutputRecord::Spooled { offset, .. } => Some(offset),
                OutputRecord::Inline(_) | OutputRecord::Filed { .. } => {
                    locations.get(&first_row).map(|record| record.offset)
                }
                OutputRecord::None | OutputRecord::Partial(_) | OutputRecord::Run(_) => return true,
            };
            let stored = match (OutputBlob::from_record(disk.job, first_row, &shard.output), offset) {
                (None, _) => StoredRows::Record,
                (Some(OutputBlob { len, digest, .. }), Some(offset)) if !is_shared => {
                    StoredRows::Spooled { offset, len, digest }
                }
                (Some(blob), _) => StoredRows::Blob(blob),
            };
            segments.insert(first_row, (shard.rows, stored));
            true
        })?;
        self.inner.lock().segments.extend(segments);
        self.changed.send_replace(());
        Ok(())
    }

    pub fn ended(disk: DiskResults, head: ResultHead) -> Result<Self, StoreError> {
        let log = match &head {
            ResultHead::Rows { header, .. } => Self::on_disk(header.clone(), disk)?,
            ResultHead::Document(_) | ResultHead::Chunks(_) => Self::for_document(disk),
        };
        log.finish_with(&head);
        Ok(log)
    }

    /// Creates a log on the disk for a job whose only result is a document.
    pub fn for_document(disk: DiskResults) -> Self {
        Self::new(Bytes::new(), Storage::Disk(disk), ResultParts::default())
    }

    fn new(header: Bytes, storage: Storage, inner: ResultParts) -> Self {
        let (changed, _) = watch::channel(());
        Self { inner: Mutex::new(inner), header, storage, local_spill: None, hides_outputs: false, changed }
    }

    /// Lets the groups of a job whose results are in memory spill to temporary files.
    pub fn with_local_spill(self, local_spill: Option<LocalSpill>) -> Self {
        Self { local_spill, ..self }
    }

    pub fn local_spill(&self) -> Option<&LocalSpill> {
        self.local_spill.as_ref()
    }

    /// Returns the storage to which the job's runs of groups may spill.
    pub fn spill_space(&self) -> Option<&dyn RunStorage> {
        self.disk().map(|disk| disk as _).or(self.local_spill().map(|spill| spill as _))
    }

    /// Hides the outputs of shards from readers.
    pub fn with_hidden_outputs(mut self) -> Self {
        self.inner.lock().is_hidden = true;
        self.hides_outputs = true;
        self
    }

    pub fn hides_outputs(&self) -> bool {
        self.hides_outputs
    }

    /// Records that the intermediate output of the shard that ends at `end_row` has `rows` rows.
    pub fn count_rows(&self, end_row: u64, rows: u64) {
        let (all, end) = &mut self.inner.lock().counted;
        (*all, *end) = (all.saturating_add(rows), end_row.max(*end));
    }

    /// Returns whether the intermediate outputs of the shards before `row` are known to have at least `rows` rows in
    /// total.
    pub fn has_rows_before(&self, row: u64, rows: u64) -> bool {
        let (all, end) = self.inner.lock().counted;
        all >= rows && end <= row
    }

    /// Removes the file of intermediate outputs, once the final result that replaces them is recorded. This call
    /// blocks.
    pub fn remove_hidden_outputs(&self) {
        let Storage::Disk(disk) = &self.storage else { return };
        self.inner.lock().file = None;
        // With a replicated job log, the results file does not exist. Instead, each master removes the blobs that no
        // record refers to.
        match std::fs::remove_file(&disk.path) {
            Ok(()) => disk.ledger.results_cut(disk.job, blobs::stored_bytes(disk.dir(), disk.job)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(job_id = %disk.job, %error, "remove unsorted rows"),
        }
    }

    /// Returns the first bytes of the results, before any row.
    pub fn header(&self) -> &Bytes {
        &self.header
    }

    /// Returns whether rows go to the disk, so that [`Self::put`] may block.
    pub fn is_on_disk(&self) -> bool {
        self.disk().is_some()
    }

    pub fn disk(&self) -> Option<&DiskResults> {
        if let Storage::Disk(disk) = &self.storage { Some(disk) } else { None }
    }

    /// Reserves disk space for `len` bytes of a shard's output, before they are fetched. Fails with [`Code::DiskFull`]
    /// if the disk is full, and with [`Code::NamespaceStorage`] over the quota of the job's namespace.
    pub fn reserve(&self, len: u64) -> Result<StorageReservation, ServiceError> {
        self.reserve_beyond(len, RECORD_BYTES_MAX)
    }

    /// Like [`Self::reserve`], for the list of files that a shard has written.
    pub fn reserve_file_list(&self, len: u64) -> Result<StorageReservation, ServiceError> {
        self.reserve_beyond(len, FILE_LIST_RECORD_BYTES_MAX)
    }

    /// Reserves disk space for an output of `len` bytes. An output of at most `record_bytes` is stored in its shard's
    /// record, and needs no reservation.
    fn reserve_beyond(&self, len: u64, record_bytes: usize) -> Result<StorageReservation, ServiceError> {
        match &self.storage {
            Storage::Memory(_) => Ok(StorageReservation::default()),
            Storage::Disk(disk)
                if len <= record_bytes as u64 && self.inner.lock().recorded_bytes <= RECORDED_BYTES_MAX =>
            {
                disk.ledger.disk().check().map(|()| StorageReservation::default())
            }
            Storage::Disk(disk) => disk.ledger.reserve(&disk.namespace, StoredKind::Results, len),
        }
    }

    /// Charges the result of a job's reductions to the namespace's quota, before that result is recorded. Fails like
    /// [`Self::reserve`].
    pub fn charge_document(&self, len: u64) -> Result<(), ServiceError> {
        let Storage::Disk(disk) = &self.storage else { return Ok(()) };
        disk.ledger.document_removed(disk.job);
        if len > RECORD_BYTES_MAX as u64 {
            disk.ledger.check_record(&disk.namespace, len)?;
            disk.ledger.document_found(disk.job, &disk.namespace, len);
        }
        Ok(())
    }

    /// Checks that there is disk space for a partial of `len` bytes. Fails like [`Self::reserve`].
    pub fn check_partial(&self, len: u64) -> Result<(), ServiceError> {
        match &self.storage {
            Storage::Memory(_) => Ok(()),
            Storage::Disk(disk) if len <= UNMERGED_BYTES_MAX as u64 => disk.ledger.disk().check(),
            Storage::Disk(disk) => disk.ledger.check_record(&disk.namespace, len),
        }
    }

    /// Moves the write position back to the end of the recorded outputs, since later bytes belong to no shard. Returns
    /// false while an output is being written.
    pub fn rewind(&self) -> bool {
        let mut inner = self.inner.lock();
        if inner.writing > 0 {
            return false;
        }
        let (mut file_end, mut blob_bytes) = (0, 0);
        for (_, stored) in inner.segments.values() {
            match stored {
                StoredRows::Spooled { offset, len, .. } => file_end = file_end.max(offset + len),
                StoredRows::Blob(blob) => blob_bytes += blob.len,
                StoredRows::Memory(_) | StoredRows::Temporary(..) | StoredRows::Record => {}
            }
        }
        (inner.spooled_bytes, inner.blob_bytes) = (file_end, blob_bytes);
        match &self.storage {
            // Another master may have been the leader when the blobs were written, so this master's ledger may not
            // include them.
            Storage::Disk(disk) if blob_bytes > 0 => {
                disk.ledger.results_found(disk.job, &disk.namespace, file_end + blob_bytes);
            }
            Storage::Disk(disk) => disk.ledger.results_cut(disk.job, file_end),
            Storage::Memory(_) => {}
        }
        true
    }

    /// Stores a shard's output, durably if it goes to the disk; [`Self::commit`] makes it part of the results. Returns
    /// its location, and its entry for the shard's record. Fails if the file is at its limit or can't be written, and
    /// with [`Code::DiskFull`] if the disk has filled up since the reservation.
    pub fn put(
        &self,
        bytes: Bytes,
        reservation: StorageReservation,
    ) -> Result<(StoredRows, OutputRecord), ServiceError> {
        self.put_as(bytes, reservation, false)
    }

    /// Like [`Self::put`]. With `is_blob`, even an unreplicated master stores the bytes outside the job's file.
    fn put_as(
        &self,
        bytes: Bytes,
        reservation: StorageReservation,
        is_blob: bool,
    ) -> Result<(StoredRows, OutputRecord), ServiceError> {
        let len = bytes.len() as u64;
        let disk = match &self.storage {
            Storage::Memory(_) => return Ok((StoredRows::Memory(bytes), OutputRecord::None)),
            Storage::Disk(_) if !reservation.is_charged() => {
                self.inner.lock().recorded_bytes += len;
                return Ok((StoredRows::Record, OutputRecord::Inline(bytes)));
            }
            Storage::Disk(disk) => disk,
        };
        let blob = OutputBlob { job: disk.job, first_row: None, len, digest: *blake3::hash(&bytes).as_bytes() };
        let spool = {
            let mut inner = self.inner.lock();
            if let Some(ResultsEnd::Error(error)) = &inner.end {
                return Err(error.clone());
            }
            let offset = inner.spooled_bytes;
            if offset + inner.blob_bytes + len > disk.bytes_max {
                return Err(ServiceError::new(
                    Code::SpoolFull,
                    format!(
                        "results are over the limit of {} bytes (limits.job_spool_bytes_max); use --reduce, or raise it",
                        disk.bytes_max
                    ),
                ));
            }
            let file = match &inner.file {
                _ if is_blob || disk.store.is_shared() => None,
                Some(file) => Some(Arc::clone(file)),
                None => {
                    let file = disk.open().map_err(|error| disk.write_error("open the file of results", &error))?;
                    Some(Arc::clone(inner.file.insert(Arc::new(file))))
                }
            };
            match file {
                Some(_) => inner.spooled_bytes += len,
                None => inner.blob_bytes += len,
            }
            inner.writing += 1;
            file.map(|file| (file, offset))
        };
        let digest = blob.digest;
        let written = match spool {
            Some((file, offset)) => {
                disk.append(&file, offset, &bytes).map(|()| StoredRows::Spooled { offset, len, digest })
            }
            None if disk.store.is_shared() => disk.replicate(blob, &bytes).map(|()| StoredRows::Blob(blob)),
            None => blobs::write(disk.dir(), &blob, &bytes[..])
                .map(|()| StoredRows::Blob(blob))
                .map_err(|error| disk.write_error(&format!("write {len} bytes of results"), &error)),
        };
        let mut inner = self.inner.lock();
        inner.writing -= 1;
        let stored = written?;
        // When a job fails, its file and its quota charge are removed, so no new charge may be added afterwards.
        if !matches!(inner.end, Some(ResultsEnd::Error(_)))
            && let Some(charge) = reservation.written()
        {
            disk.ledger.results_written(disk.job, charge);
        }
        Ok((stored, OutputRecord::Filed { len, digest }))
    }

    /// Stores the next chunk of a large document. This call blocks, and fails like [`Self::reserve`] and [`Self::put`].
    pub(crate) fn put_chunk(&self, bytes: Bytes) -> Result<ResultChunkRecord, ServiceError> {
        let reservation = self.reserve(bytes.len() as u64)?;
        // Store the chunk as a blob if the job's file holds intermediate outputs, because that file will be removed.
        self.put_as(bytes, reservation, self.hides_outputs)
            .map(|(stored, output)| ResultChunkRecord { output, spool: stored.location() })
    }

    /// Drops the chunks of an unfinished document, and returns their size in bytes.
    pub fn drop_chunks(&self) -> u64 {
        let inner = self.inner.lock();
        let (bytes, file) = (inner.spooled_bytes + inner.blob_bytes, inner.file.clone());
        drop(inner);
        let is_rewound = self.rewind();
        if self.hides_outputs {
            // Do not truncate the file, because it holds the shards' intermediate outputs, which are still needed.
            let inner = self.inner.lock();
            return bytes.saturating_sub(inner.spooled_bytes + inner.blob_bytes);
        }
        if is_rewound && let Some(Err(error)) = file.map(|file| file.set_len(0)) {
            tracing::warn!(%error, "truncate a result file");
        }
        bytes
    }

    /// Records a row that fails the job. Call this before the row's shard is committed or loaded from the store.
    pub fn end_before(&self, row: u64) {
        let mut inner = self.inner.lock();
        inner.failed_row = Some(inner.failed_row.map_or(row, |earlier| earlier.min(row)));
    }

    pub fn commit(&self, first_row: u64, rows: u64, stored: StoredRows) {
        let mut inner = self.inner.lock();
        if let StoredRows::Memory(bytes) = &stored {
            inner.measured.0 += rows;
            inner.measured.1 += bytes.len() as u64;
        }
        inner.segments.insert(first_row, (rows, stored));
        drop(inner);
        self.changed.send_replace(());
    }

    /// Returns the average size in bytes of the rows that were kept in memory.
    pub fn row_bytes(&self) -> u64 {
        let (rows, bytes) = self.inner.lock().measured;
        bytes / rows.max(1)
    }

    /// Returns the row at which the backpressure window of in-memory results starts. This is the reader's position.
    /// Without a reader it is the number of rows computed, because a caller may wait for the job's end before it reads.
    pub fn window_start(&self) -> u64 {
        let inner = self.inner.lock();
        if inner.is_being_read && !self.hides_outputs { inner.rows_taken } else { inner.measured.0 }
    }

    /// Sets the callback for when the reader has moved [`Self::window_start`].
    pub fn on_window_moved(&self, callback: impl Fn() + Send + 'static) {
        if let Storage::Memory(slot) = &self.storage {
            *slot.lock() = Box::new(callback);
        }
    }

    fn notify_window_moved(&self) {
        if let Storage::Memory(callback) = &self.storage {
            callback.lock()();
        }
    }

    /// Ends the log with a recorded result.
    pub fn finish_with(&self, head: &ResultHead) {
        self.drop_hidden();
        match head {
            ResultHead::Rows { rows, .. } => self.finish_rows(*rows),
            ResultHead::Document(document) => self.finish_document(document.clone()),
            ResultHead::Chunks(chunks) => {
                for (chunk, row) in chunks.iter().zip(0..) {
                    let blob = self.disk().and_then(|disk| OutputBlob::from_record(disk.job, row, &chunk.output));
                    self.commit(row, 1, blob.map_or(StoredRows::Record, StoredRows::Blob));
                }
                self.finish_rows(chunks.len() as u64);
            }
        }
    }

    fn finish_rows(&self, rows: u64) {
        self.finish(ResultsEnd::Rows(rows));
    }

    fn finish_document(&self, document: Bytes) {
        self.finish(ResultsEnd::Document(document));
    }

    pub fn finish_error(&self, error: ServiceError) {
        self.finish(ResultsEnd::Error(error));
        if self.hides_outputs {
            self.inner.lock().segments.clear();
        }
    }

    /// Removes the shards' intermediate outputs from `segments`, to make way for the chunks of the final result.
    fn drop_hidden(&self) {
        let mut inner = self.inner.lock();
        if std::mem::take(&mut inner.is_hidden) {
            inner.segments.clear();
            inner.failed_row = None;
        }
    }

    fn finish(&self, end: ResultsEnd) {
        self.inner.lock().end.get_or_insert(end);
        self.changed.send_replace(());
    }
}

impl StoredRows {
    /// Returns the output's offset in its job's file, if it is stored there.
    pub fn location(&self) -> Option<SpoolRecord> {
        if let Self::Spooled { offset, .. } = *self { Some(SpoolRecord { offset }) } else { None }
    }

    /// Returns the length of an output that is in a file.
    fn file_bytes(&self) -> Option<u64> {
        match *self {
            Self::Spooled { len, .. } | Self::Blob(OutputBlob { len, .. }) => Some(len),
            Self::Memory(_) | Self::Temporary(..) | Self::Record => None,
        }
    }
}

impl DiskResults {
    /// Returns the directory of all jobs' results.
    pub(crate) fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    pub fn write_error(&self, doing: &str, error: &std::io::Error) -> ServiceError {
        match error.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                ServiceError::new(Code::DiskFull, format!("{doing}: {error}"))
            }
            _ => ServiceError::new(Code::SpoolWrite, format!("{doing} (results/{}): {error}", self.job)),
        }
    }

    /// Writes an output into the job's file, durably.
    fn append(&self, file: &File, offset: u64, bytes: &[u8]) -> Result<(), ServiceError> {
        let written = file
            .write_all_at(bytes, offset)
            .and_then(|()| if cfg!(feature = "unsafe-no-sync") { Ok(()) } else { file.sync_data() });
        written.map_err(|error| self.write_error(&format!("write {} bytes of results", bytes.len()), &error))
    }

    /// Stores an output durably on this master and on a quorum. A disk error does not fail the job: the job is
    /// suspended, and another master may be the leader by the time it resumes.
    fn replicate(&self, blob: OutputBlob, bytes: &[u8]) -> Result<(), ServiceError> {
        let too_few = |message| ServiceError::new(Code::TooFewCopies, message);
        blobs::write(self.dir(), &blob, bytes)
            .map_err(|error| too_few(format!("write {} bytes of results: {}", blob.len, error.kind())))?;
        let replicas = self.store.replicas().ok_or_else(|| too_few("the master is stopping".to_owned()))?;
        blobs::wait_for(async move { replicas.replicate(Blob::Output(blob)).await })
    }

    /// Opens the file, and creates it durably if it is missing.
    fn open(&self) -> std::io::Result<File> {
        let file = File::options().create(true).truncate(false).read(true).write(true).open(&self.path)?;
        if let Some(dir) = self.path.parent() {
            files::sync_dir(dir)?;
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;

    async fn collect(log: &Arc<ResultLog>) -> Result<Vec<u8>, ServiceError> {
        let mut stream = log.read_from(0)?;
        let mut all = Vec::new();
        while let Some(chunk) = stream.next().await {
            all.extend_from_slice(&chunk?);
        }
        Ok(all)
    }

    fn put(log: &ResultLog, first_row: u64, text: &'static str) {
        let (stored, _) =
            log.put(Bytes::from_static(text.as_bytes()), StorageReservation::default()).expect("disk space");
        log.commit(first_row, text.len() as u64, stored);
    }

    #[tokio::test]
    async fn shard_outputs_are_streamed_in_row_order_after_the_header() {
        let log = Arc::new(ResultLog::in_memory(Bytes::from_static(b"h")));
        put(&log, 2, "cd");
        put(&log, 0, "ab");
        log.finish_rows(4);
        assert_eq!(collect(&log).await.expect("rows"), b"habcd");
        assert_eq!(log.read_from(0).err().expect("read once").code, "results_taken");
    }

    #[tokio::test]
    async fn reader_waits_for_missing_segment() {
        let log = Arc::new(ResultLog::in_memory(Bytes::new()));
        put(&log, 2, "cd");
        log.finish_rows(4);
        let reader = tokio::spawn({
            let log = Arc::clone(&log);
            async move { collect(&log).await }
        });
        put(&log, 0, "ab");
        assert_eq!(reader.await.expect("no panic").expect("rows"), b"abcd");
    }

    #[tokio::test]
    async fn stream_stops_before_failed_shard() {
        let log = Arc::new(ResultLog::in_memory(Bytes::new()));
        put(&log, 4, "ef");
        log.end_before(3);
        log.commit(2, 2, StoredRows::Memory(Bytes::new()));
        put(&log, 0, "ab");
        log.finish_error(ServiceError::new(Code::SpoolFull, "any error"));
        let read: Vec<_> = log.read_from(0).expect("first read").map(Result::ok).collect().await;
        assert_eq!(read, [Some(Bytes::from_static(b"ab")), None]);
    }

    #[tokio::test]
    async fn reader_gets_the_final_result_instead_of_intermediate_outputs() {
        let log = Arc::new(ResultLog::in_memory(Bytes::new()).with_hidden_outputs());
        put(&log, 0, "ba");
        let reader = tokio::spawn({
            let log = Arc::clone(&log);
            async move { collect(&log).await }
        });
        tokio::task::yield_now().await;
        log.finish_with(&ResultHead::Document(Bytes::from_static(b"ab")));
        assert_eq!(reader.await.expect("no panic").expect("rows"), b"ab");
    }

    #[tokio::test]
    async fn empty_results_still_have_their_header() {
        let log = Arc::new(ResultLog::in_memory(Bytes::from_static(b"x,result\n")));
        log.finish_rows(0);
        assert_eq!(collect(&log).await.expect("rows"), b"x,result\n");
    }

    #[tokio::test]
    async fn reading_from_an_offset_skips_the_earlier_bytes() {
        for offset in 0..=5 {
            let log = Arc::new(ResultLog::in_memory(Bytes::from_static(b"h")));
            put(&log, 0, "ab");
            put(&log, 2, "cd");
            log.finish_rows(4);
            let rest: Vec<Bytes> =
                log.read_from(offset).expect("first read").map(|chunk| chunk.expect("rows")).collect().await;
            assert_eq!(rest.concat(), b"habcd"[offset as usize..], "{offset}");
            assert!(rest.iter().all(|chunk| !chunk.is_empty()), "{rest:?}");
        }
        let log = Arc::new(ResultLog::in_memory(Bytes::new()));
        log.finish_document(Bytes::from_static(b"{}"));
        let beyond = log.read_from(3).expect("first read").next().await.expect("an answer").expect_err("too far");
        assert_eq!(beyond.code, "offset_beyond_end");
    }

    #[tokio::test]
    async fn reading_a_deleted_output_returns_the_error_of_its_job() {
        let dir = tempfile::tempdir().expect("a directory");
        let opened = quipu_master_store::Opened::on_disk(dir.path()).expect("opens");
        let disk = DiskResults {
            store: Arc::new(opened.start(Arc::new(|_| {})).expect("starts")),
            job: JobId(7),
            namespace: Namespace::default(),
            ledger: Arc::default(),
            path: dir.path().join("7"),
            bytes_max: 1,
        };
        for (is_forgotten, code) in [(false, "cancelled"), (true, "unknown_job")] {
            let log = Arc::new(ResultLog::on_disk(Bytes::new(), disk.clone()).expect("a log"));
            // The store no longer has a record of this output.
            log.commit(0, 1, StoredRows::Record);
            let reader = tokio::spawn({
                let log = Arc::clone(&log);
                async move { collect(&log).await }
            });
            tokio::task::yield_now().await;
            if is_forgotten {
                log.finish_rows(1);
            } else {
                log.finish_error(ServiceError::new(Code::Cancelled, "cancelled on request"));
            }
            assert_eq!(reader.await.expect("no panic").expect_err("no rows").code, code);
        }
    }

    #[tokio::test]
    async fn result_stream_ends_with_the_error_of_a_failed_job() {
        let log = Arc::new(ResultLog::in_memory(Bytes::new()));
        log.finish_error(ServiceError::new(Code::Panic, "y"));
        assert_eq!(collect(&log).await.expect_err("error").code, "panic");
    }
}
