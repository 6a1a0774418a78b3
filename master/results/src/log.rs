//! The results of one job: the outputs of its shards, in row order.
//!
//! One interface covers two kinds of storage. *In memory* (embedded), rows are buffered until the single reader takes
//! them, and the scheduler's window bounds the buffer. *On disk* (cluster), a small output is stored with its shard's
//! record, and a larger one in a file that is synced before the record. Both stay readable until the job is removed.
//! Disk space is reserved before an output is fetched ([`ResultLog::room`]).
//!
//! If the master sorts or limits a job's rows, the outputs are *hidden*: readers wait for the result that replaces
//! them.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use quipu_api::service::{Code, ServiceError};
use quipu_master_store::apply::UNMERGED_BYTES_MAX;
use quipu_master_store::blobs;
use quipu_master_store::blobs::{Blob, BlobRange, OutputBlob};
use quipu_master_store::ledger::{ByteLedger, StorageReservation, StoredKind};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{OutputRecord, ResultChunkRecord, ResultHead, SpoolRecord};
use quipu_master_store::{Store, StoreError, files, unknown_job};
use quipu_net::tasks;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Semaphore, watch};

/// Larger outputs go into the results' file. Smaller ones go into the store with their shard's record, because a file
/// would cost two more syncs.
pub const RECORD_BYTES_MAX: usize = 4096;
/// Like [`RECORD_BYTES_MAX`], for a list of files, whose record shares a commit with those of other shards.
const FILE_LIST_RECORD_BYTES_MAX: usize = 32 << 10;
/// The maximum bytes of a job's rows that are stored in records. Beyond it, small outputs also go to the file, where
/// they count against the namespace's quota.
const RECORDED_BYTES_MAX: u64 = 1 << 20;
/// The maximum bytes of an on-disk output that are buffered per reader, however slow it is. A chunk of this size is
/// compressed in less than a millisecond.
const PIECE_BYTES_MAX: u64 = 64 << 10;
/// Limits how many threads check large outputs against their digests at once, so that readers cannot take every CPU.
static LONG_OUTPUTS: Semaphore = Semaphore::const_new(2);

#[derive(Clone, Debug)]
pub enum StoredRows {
    /// In memory.
    Memory(Bytes),
    /// In the shard's record.
    Record,
    Spooled {
        offset: u64,
        len: u64,
        digest: [u8; 32],
    },
    /// In a blob named by its digest, on this master or on others.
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
    /// The lowest row that fails the job. Readers stop before its shard, so that their rows have no gap.
    failed_row: Option<u64>,
    /// Whether the segments are hidden outputs.
    is_hidden: bool,
    /// The total rows in the counted hidden outputs, and the highest end row of their shards.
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
    /// Bytes that went into the shards' records since the master was started.
    recorded_bytes: u64,
    file: Option<Arc<File>>,
}

enum Storage {
    /// In memory, with the callback of [`ResultLog::on_window_moved`].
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
    /// Whether the log was created with hidden outputs.
    hides_outputs: bool,
    changed: watch::Sender<()>,
}

impl ResultLog {
    /// Creates a log that keeps rows in memory for one reader.
    pub fn in_memory(header: Bytes) -> Self {
        Self::new(header, Storage::Memory(Mutex::new(Box::new(|| {}))), ResultParts::default())
    }

    /// Opens a log on the disk, with its recorded outputs.
    pub fn on_disk(header: Bytes, place: DiskResults) -> Result<Self, StoreError> {
        let log = Self::new(header, Storage::Disk(place), ResultParts::default());
        log.find_recorded()?;
        Ok(log)
    }

    /// Loads the recorded outputs, including those that a dispatcher died before learning of.
    pub fn find_recorded(&self) -> Result<(), StoreError> {
        let Storage::Disk(place) = &self.storage else { return Ok(()) };
        let (mut segments, is_shared) = (BTreeMap::new(), place.store.is_shared());
        let places = place.store.spool_offsets(place.job)?;
        place.store.shards(place.job, &mut |first_row, shard| {
            let offset = match shard.output {
                OutputRecord::Spooled { offset, .. } => Some(offset),
                OutputRecord::Inline(_) | OutputRecord::Filed { .. } => {
                    places.get(&first_row).map(|place| place.offset)
                }
                OutputRecord::None | OutputRecord::Partial(_) | OutputRecord::Run(_) => return true,
            };
            let stored = match (OutputBlob::from_record(place.job, first_row, &shard.output), offset) {
                (None, _) => StoredRows::Record,
                (Some(OutputBlob { len, digest, .. }), Some(offset)) if !is_shared => {
                    StoredRows::Spooled { offset, len, digest }
                }
                (Some(blob), _) => StoredRows::Blob(blob),
            };
            segments.insert(first_row, (shard.rows, stored));
            true
        })?;
        self.lock().segments.extend(segments);
        self.changed.send_replace(());
        Ok(())
    }

    pub fn ended(place: DiskResults, head: ResultHead) -> Result<Self, StoreError> {
        let log = match &head {
            ResultHead::Rows { header, .. } => Self::on_disk(header.clone(), place)?,
            ResultHead::Document(_) | ResultHead::Chunks(_) => Self::of_document(place),
        };
        log.finish_with(&head);
        Ok(log)
    }

    /// Creates a log on the disk for a job whose only result is a document.
    pub fn of_document(place: DiskResults) -> Self {
        Self::new(Bytes::new(), Storage::Disk(place), ResultParts::default())
    }

    fn new(header: Bytes, storage: Storage, inner: ResultParts) -> Self {
        let (changed, _) = watch::channel(());
        Self { inner: Mutex::new(inner), header, storage, hides_outputs: false, changed }
    }

    /// Hides the outputs of shards from readers.
    pub fn with_hidden_outputs(mut self) -> Self {
        self.lock().is_hidden = true;
        self.hides_outputs = true;
        self
    }

    pub fn hides_outputs(&self) -> bool {
        self.hides_outputs
    }

    /// Notes that the recorded shard ending at `end_row` has `rows` rows in its hidden output.
    pub fn count_rows(&self, end_row: u64, rows: u64) {
        let (all, end) = &mut self.lock().counted;
        (*all, *end) = (all.saturating_add(rows), end_row.max(*end));
    }

    /// Returns whether the shards before `row` are known to have at least `rows` rows in their hidden outputs.
    pub fn has_rows_before(&self, row: u64, rows: u64) -> bool {
        let (all, end) = self.lock().counted;
        all >= rows && end <= row
    }

    /// Passes the hidden output that begins at `first_row` to `take`, and returns the row at which its shard ends.
    /// Blocks. An error of the log has a [`ServiceError`] as its cause.
    pub fn read_output(&self, first_row: u64, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<u64> {
        let unreadable = |what| io::Error::other(self.unreadable(first_row, what));
        let segment = self.lock().segments.get(&first_row).cloned();
        let (rows, stored) = segment.ok_or_else(|| unreadable("they are missing".to_owned()))?;
        let (first, mut rest) = self.read_or_fetch(first_row, &stored).map_err(io::Error::other)?;
        take(&first)?;
        while rest.len > 0 {
            take(&self.read_piece(&mut rest).map_err(unreadable)?)?;
        }
        Ok(first_row + rows)
    }

    /// Removes the file of hidden outputs, once the result that replaces them is recorded. Blocks.
    pub fn remove_hidden_outputs(&self) {
        let Storage::Disk(place) = &self.storage else { return };
        self.lock().file = None;
        // With a replicated log there is no such file, and each master removes the blobs that no record names.
        match std::fs::remove_file(&place.path) {
            Ok(()) => place.ledger.results_cut(place.job, blobs::stored_bytes(place.folder(), place.job)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(job_id = %place.job, %error, "remove unsorted rows"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ResultParts> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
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
        if let Storage::Disk(place) = &self.storage { Some(place) } else { None }
    }

    /// Reserves disk space for `len` bytes of a shard's output, before they are fetched. Fails with [`Code::DiskFull`]
    /// if the disk is full, and with [`Code::NamespaceStorage`] over the quota of the job's namespace.
    pub fn room(&self, len: u64) -> Result<StorageReservation, ServiceError> {
        self.room_beyond(len, RECORD_BYTES_MAX)
    }

    /// Like [`Self::room`], for the list of files that a shard has written.
    pub fn room_for_file_list(&self, len: u64) -> Result<StorageReservation, ServiceError> {
        self.room_beyond(len, FILE_LIST_RECORD_BYTES_MAX)
    }

    /// Reserves disk space for an output. One of up to `record_bytes` goes into its shard's record, and needs no
    /// reservation.
    fn room_beyond(&self, len: u64, record_bytes: usize) -> Result<StorageReservation, ServiceError> {
        match &self.storage {
            Storage::Memory(_) => Ok(StorageReservation::default()),
            Storage::Disk(place) if len <= record_bytes as u64 && self.lock().recorded_bytes <= RECORDED_BYTES_MAX => {
                place.ledger.disk().check().map(|()| StorageReservation::default())
            }
            Storage::Disk(place) => place.ledger.reserve(&place.namespace, StoredKind::Results, len),
        }
    }

    /// Charges the result of a job's reductions, which is about to be recorded, to its quota. Fails like
    /// [`Self::room`].
    pub fn charge_document(&self, len: u64) -> Result<(), ServiceError> {
        let Storage::Disk(place) = &self.storage else { return Ok(()) };
        place.ledger.document_removed(place.job);
        if len > RECORD_BYTES_MAX as u64 {
            place.ledger.check_record(&place.namespace, len)?;
            place.ledger.document_found(place.job, &place.namespace, len);
        }
        Ok(())
    }

    /// Checks that there is disk space for a partial of `len` bytes. Fails like [`Self::room`].
    pub fn check_partial(&self, len: u64) -> Result<(), ServiceError> {
        match &self.storage {
            Storage::Memory(_) => Ok(()),
            Storage::Disk(place) if len <= UNMERGED_BYTES_MAX as u64 => place.ledger.disk().check(),
            Storage::Disk(place) => place.ledger.check_record(&place.namespace, len),
        }
    }

    /// Moves the write position back to the end of the recorded outputs, since later bytes belong to no shard. Returns
    /// false while an output is being written.
    pub fn rewind(&self) -> bool {
        let mut inner = self.lock();
        if inner.writing > 0 {
            return false;
        }
        let (mut file_end, mut blob_bytes) = (0, 0);
        for (_, stored) in inner.segments.values() {
            match stored {
                StoredRows::Spooled { offset, len, .. } => file_end = file_end.max(offset + len),
                StoredRows::Blob(blob) => blob_bytes += blob.len,
                StoredRows::Memory(_) | StoredRows::Record => {}
            }
        }
        (inner.spooled_bytes, inner.blob_bytes) = (file_end, blob_bytes);
        match &self.storage {
            // Another master may have led when the blobs were written, so the ledger may not know them.
            Storage::Disk(place) if blob_bytes > 0 => {
                place.ledger.results_found(place.job, &place.namespace, file_end + blob_bytes);
            }
            Storage::Disk(place) => place.ledger.results_cut(place.job, file_end),
            Storage::Memory(_) => {}
        }
        true
    }

    /// Stores a shard's output, durably if it goes to the disk; [`Self::commit`] makes it part of the results. Returns
    /// its location, and its entry for the shard's record. Fails if the file is at its limit or can't be written, and
    /// with [`Code::DiskFull`] if the disk has filled up since the reservation.
    pub fn put(&self, bytes: Bytes, room: StorageReservation) -> Result<(StoredRows, OutputRecord), ServiceError> {
        self.put_as(bytes, room, false)
    }

    /// Like [`Self::put`]. With `is_blob`, even an unreplicated master stores the bytes outside the job's file.
    fn put_as(
        &self,
        bytes: Bytes,
        room: StorageReservation,
        is_blob: bool,
    ) -> Result<(StoredRows, OutputRecord), ServiceError> {
        let len = bytes.len() as u64;
        let place = match &self.storage {
            Storage::Memory(_) => return Ok((StoredRows::Memory(bytes), OutputRecord::None)),
            Storage::Disk(_) if !room.is_charged() => {
                self.lock().recorded_bytes += len;
                return Ok((StoredRows::Record, OutputRecord::Inline(bytes)));
            }
            Storage::Disk(place) => place,
        };
        let blob = OutputBlob { job: place.job, first_row: None, len, digest: *blake3::hash(&bytes).as_bytes() };
        let spool = {
            let mut inner = self.lock();
            if let Some(ResultsEnd::Error(error)) = &inner.end {
                return Err(error.clone());
            }
            let offset = inner.spooled_bytes;
            if offset + inner.blob_bytes + len > place.bytes_max {
                return Err(ServiceError::new(
                    Code::SpoolFull,
                    format!(
                        "results are over the limit of {} bytes (limits.job_spool_bytes_max); use --reduce, or raise it",
                        place.bytes_max
                    ),
                ));
            }
            let file = match &inner.file {
                _ if is_blob || place.store.is_shared() => None,
                Some(file) => Some(Arc::clone(file)),
                None => {
                    let file = place.open().map_err(|error| place.trouble("open the file of results", &error))?;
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
                place.append(&file, offset, &bytes).map(|()| StoredRows::Spooled { offset, len, digest })
            }
            None if place.store.is_shared() => place.replicate(blob, &bytes).map(|()| StoredRows::Blob(blob)),
            None => blobs::write(place.folder(), &blob, &bytes[..])
                .map(|()| StoredRows::Blob(blob))
                .map_err(|error| place.trouble(&format!("write {len} bytes of results"), &error)),
        };
        let mut inner = self.lock();
        inner.writing -= 1;
        let stored = written?;
        // Once an error is noted here, the job's file and its charge are removed, so no new charge may be added.
        if !matches!(inner.end, Some(ResultsEnd::Error(_)))
            && let Some(charge) = room.written()
        {
            place.ledger.results_written(place.job, charge);
        }
        Ok((stored, OutputRecord::Filed { len, digest }))
    }

    /// Stores the next chunk of a large document. Blocks, and fails like [`Self::room`] and [`Self::put`].
    pub fn put_piece(&self, bytes: Bytes) -> Result<ResultChunkRecord, ServiceError> {
        let room = self.room(bytes.len() as u64)?;
        // Store the chunk as a blob if there are hidden outputs, because the job's file is removed with them.
        self.put_as(bytes, room, self.hides_outputs)
            .map(|(stored, output)| ResultChunkRecord { output, spool: stored.place() })
    }

    /// Drops the chunks of an unfinished document, and returns their size in bytes.
    pub fn drop_pieces(&self) -> u64 {
        let inner = self.lock();
        let (bytes, file) = (inner.spooled_bytes + inner.blob_bytes, inner.file.clone());
        drop(inner);
        let is_rewound = self.rewind();
        if self.hides_outputs {
            // The hidden outputs stay, so the file must not be truncated.
            let inner = self.lock();
            return bytes.saturating_sub(inner.spooled_bytes + inner.blob_bytes);
        }
        if is_rewound && let Some(Err(error)) = file.map(|file| file.set_len(0)) {
            tracing::warn!(%error, "truncate a result file");
        }
        bytes
    }

    /// Notes a row that fails the job. Call it before the row's shard is committed or found.
    pub fn end_before(&self, row: u64) {
        let mut inner = self.lock();
        inner.failed_row = Some(inner.failed_row.map_or(row, |earlier| earlier.min(row)));
    }

    pub fn commit(&self, first_row: u64, rows: u64, stored: StoredRows) {
        let mut inner = self.lock();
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
        let (rows, bytes) = self.lock().measured;
        bytes / rows.max(1)
    }

    /// Returns the row at which the window of in-memory results starts. The window follows the reader. Without a reader
    /// it follows the job, because a caller may wait for the job's end before it reads.
    pub fn window_start(&self) -> u64 {
        let inner = self.lock();
        if inner.is_being_read && !self.hides_outputs { inner.rows_taken } else { inner.measured.0 }
    }

    /// Sets the callback for when the reader has moved [`Self::window_start`].
    pub fn on_window_moved(&self, callback: impl Fn() + Send + 'static) {
        if let Storage::Memory(slot) = &self.storage {
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = Box::new(callback);
        }
    }

    fn notify_window_moved(&self) {
        if let Storage::Memory(callback) = &self.storage {
            callback.lock().unwrap_or_else(PoisonError::into_inner)();
        }
    }

    /// Ends the log with a recorded result.
    pub fn finish_with(&self, head: &ResultHead) {
        self.drop_hidden();
        match head {
            ResultHead::Rows { rows, .. } => self.finish_rows(*rows),
            ResultHead::Document(document) => self.finish_document(document.clone()),
            ResultHead::Chunks(pieces) => {
                for (piece, row) in pieces.iter().zip(0..) {
                    let blob = self.disk().and_then(|place| OutputBlob::from_record(place.job, row, &piece.output));
                    self.commit(row, 1, blob.map_or(StoredRows::Record, StoredRows::Blob));
                }
                self.finish_rows(pieces.len() as u64);
            }
        }
    }

    pub fn finish_rows(&self, rows: u64) {
        self.finish(ResultsEnd::Rows(rows));
    }

    pub fn finish_document(&self, document: Bytes) {
        self.finish(ResultsEnd::Document(document));
    }

    pub fn finish_error(&self, error: ServiceError) {
        self.finish(ResultsEnd::Error(error));
        if self.hides_outputs {
            self.lock().segments.clear();
        }
    }

    /// Forgets the hidden outputs, so that the segments can be those of a result.
    fn drop_hidden(&self) {
        let mut inner = self.lock();
        if std::mem::take(&mut inner.is_hidden) {
            inner.segments.clear();
            inner.failed_row = None;
        }
    }

    fn finish(&self, end: ResultsEnd) {
        self.lock().end.get_or_insert(end);
        self.changed.send_replace(());
    }

    /// Streams the results from their start, as they arrive. Fails if in-memory results have already been read.
    pub fn read(self: &Arc<Self>) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        self.read_from(0)
    }

    /// Streams the results after their first `offset` bytes; the stream yields an error if there are fewer. Fails if
    /// in-memory results have already been read.
    pub fn read_from(
        self: &Arc<Self>,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        if !self.is_on_disk() && std::mem::replace(&mut self.lock().taken, true) {
            let message = "the results of an embedded job can be read once";
            return Err(ServiceError::new(Code::ResultsTaken, message));
        }
        let changed = self.changed.subscribe();
        let reader = Reader {
            log: Arc::clone(self),
            changed,
            row: 0,
            first_row: 0,
            rest: BlobRange::default(),
            to_skip: offset,
            begun: false,
            done: false,
        };
        Ok(stream::unfold(reader, |mut reader| async move {
            let item = reader.next().await?;
            Some((item, reader))
        })
        .boxed())
    }

    /// Reads all results of an ended job, and returns their digest and length. Blocks.
    pub fn digest(&self) -> Result<(blake3::Hash, u64), ServiceError> {
        let (segments, end) = {
            let inner = self.lock();
            (inner.segments.clone(), inner.end.clone())
        };
        let (mut hasher, mut len) = (blake3::Hasher::new(), 0);
        let mut add = |bytes: &[u8]| {
            hasher.update(bytes);
            len += bytes.len() as u64;
        };
        match end {
            Some(ResultsEnd::Document(document)) => add(&document),
            Some(ResultsEnd::Error(error)) => return Err(error),
            Some(ResultsEnd::Rows(_)) | None => add(&self.header),
        }
        for (first_row, (_, stored)) in segments {
            let trouble = |what| self.unreadable(first_row, what);
            let (first, mut rest) = self.read_or_fetch(first_row, &stored)?;
            add(&first);
            while rest.len > 0 {
                add(&self.read_piece(&mut rest).map_err(trouble)?);
            }
        }
        Ok((hasher.finalize(), len))
    }

    /// Returns the first chunk of a shard's output and the location of the rest, after checking the whole against its
    /// digest.
    async fn begin_output(
        self: &Arc<Self>,
        first_row: u64,
        stored: StoredRows,
    ) -> Result<(Bytes, BlobRange), ServiceError> {
        if let StoredRows::Memory(bytes) = stored {
            return Ok((bytes, BlobRange::default()));
        }
        let is_long = stored.file_bytes().is_some_and(|len| len > PIECE_BYTES_MAX);
        // The semaphore is never closed.
        let _turn = if is_long { LONG_OUTPUTS.acquire().await.ok() } else { None };
        self.read_apart(move |log| log.read_or_fetch(first_row, &stored)).await
    }

    /// Reads the next chunk of an output in a file.
    async fn go_on(self: &Arc<Self>, first_row: u64, mut range: BlobRange) -> Result<(Bytes, BlobRange), ServiceError> {
        let read =
            move |log: &Self| Ok((log.read_piece(&mut range).map_err(|what| log.unreadable(first_row, what))?, range));
        self.read_apart(read).await
    }

    async fn read_apart<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let log = Arc::clone(self);
        let read = tasks::spawn_blocking(move || read(&log)).await;
        read.unwrap_or_else(|error| Err(ServiceError::new(Code::SpoolRead, error.to_string())))
    }

    /// Returns the error for an output that could not be read. A missing record means that the job was forgotten or did
    /// not succeed.
    fn unreadable(&self, first_row: u64, what: String) -> ServiceError {
        match &self.storage {
            Storage::Disk(place) if matches!(place.store.output(place.job, first_row), Ok(None)) => {
                unknown_job(place.job)
            }
            _ => ServiceError::new(Code::SpoolRead, format!("read results from row {first_row} on: {what}")),
        }
    }

    /// Like [`Self::begin_output`], but blocks. Fetches a missing or damaged output from another master.
    fn read_or_fetch(&self, first_row: u64, stored: &StoredRows) -> Result<(Bytes, BlobRange), ServiceError> {
        let read = || self.read_stored(first_row, stored).map_err(|what| self.unreadable(first_row, what));
        let (StoredRows::Blob(blob), Storage::Disk(place)) = (stored, &self.storage) else { return read() };
        let blob = OutputBlob { first_row: Some(first_row), ..*blob };
        match (read(), place.store.replicas()) {
            (Err(error), Some(replicas)) if error.known_code() == Some(Code::SpoolRead) => {
                let is_fetched = blobs::wait_for(async move { replicas.fetch(Blob::Output(blob)).await })?;
                if is_fetched { read() } else { Err(blob.lost()) }
            }
            (first, _) => first,
        }
    }

    fn read_stored(&self, first_row: u64, stored: &StoredRows) -> Result<(Bytes, BlobRange), String> {
        match (stored, &self.storage) {
            (StoredRows::Memory(bytes), _) => Ok((bytes.clone(), BlobRange::default())),
            (StoredRows::Record, Storage::Disk(place)) => match place.store.output(place.job, first_row) {
                Ok(Some(OutputRecord::Inline(bytes))) => Ok((bytes, BlobRange::default())),
                Ok(_) => Err("they are not there".into()),
                Err(error) => Err(error.to_string()),
            },
            (&StoredRows::Spooled { offset, len, digest }, Storage::Disk(place)) => {
                let read = self.read_checked(BlobRange { path: place.path.as_path().into(), offset, len }, digest)?;
                read.ok_or_else(|| format!("results/{} is damaged at byte {offset}", place.job))
            }
            (StoredRows::Blob(blob), Storage::Disk(place)) => {
                let range = blobs::locate(&*place.store, place.folder(), blob).ok_or("they are missing")?;
                self.read_checked(range, blob.digest)?.ok_or_else(|| {
                    // Remove the damaged blob so that it counts as missing. If that fails, the next read finds it
                    // damaged again.
                    let _ = std::fs::remove_file(blob.path(place.folder()));
                    "they are damaged".into()
                })
            }
            (_, Storage::Memory(_)) => Err("they are not in memory".into()),
        }
    }

    /// Returns the first chunk of a range and the rest of the range, or `None` if the whole does not match `digest`.
    fn read_checked(&self, mut unread: BlobRange, digest: [u8; 32]) -> Result<Option<(Bytes, BlobRange)>, String> {
        let first = self.read_piece(&mut unread)?;
        let rest = unread.clone();
        let mut hasher = blake3::Hasher::new();
        hasher.update(&first);
        while unread.len > 0 {
            hasher.update(&self.read_piece(&mut unread)?);
        }
        Ok((hasher.finalize() == digest).then_some((first, rest)))
    }

    /// Reads the first chunk of a range, and advances the range past it. The file is opened each time, so that a
    /// stalled reader does not pin the disk space of a forgotten job.
    fn read_piece(&self, range: &mut BlobRange) -> Result<Bytes, String> {
        let Storage::Disk(place) = &self.storage else { return Err("they are not on the disk".into()) };
        let len = range.len.min(PIECE_BYTES_MAX);
        let mut bytes = vec![0; len as usize];
        let read = File::open(&range.path).and_then(|file| file.read_exact_at(&mut bytes, range.offset));
        read.map_err(|error| format!("results/{} ({error})", place.job))?;
        range.skip(len);
        Ok(bytes.into())
    }
}

/// Splits a large buffer of results into chunks that share its memory.
pub fn in_pieces(piece: Result<Bytes, ServiceError>) -> Vec<Result<Bytes, ServiceError>> {
    match piece {
        Ok(bytes) => bytes.chunks(PIECE_BYTES_MAX as usize).map(|part| Ok(bytes.slice_ref(part))).collect(),
        Err(error) => vec![Err(error)],
    }
}

impl StoredRows {
    /// Returns the output's offset in its job's file, if it is stored there.
    pub fn place(&self) -> Option<SpoolRecord> {
        if let Self::Spooled { offset, .. } = *self { Some(SpoolRecord { offset }) } else { None }
    }

    /// Returns the length of an output that is in a file.
    fn file_bytes(&self) -> Option<u64> {
        match *self {
            Self::Spooled { len, .. } | Self::Blob(OutputBlob { len, .. }) => Some(len),
            Self::Memory(_) | Self::Record => None,
        }
    }
}

impl DiskResults {
    /// Returns the directory of all jobs' results.
    pub(crate) fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    pub fn trouble(&self, doing: &str, error: &std::io::Error) -> ServiceError {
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
        written.map_err(|error| self.trouble(&format!("write {} bytes of results", bytes.len()), &error))
    }

    /// Stores an output durably on this master and on a quorum. A disk error does not fail the job: the job is held,
    /// and another master may lead by the time it resumes.
    fn replicate(&self, blob: OutputBlob, bytes: &[u8]) -> Result<(), ServiceError> {
        let too_few = |message| ServiceError::new(Code::TooFewCopies, message);
        blobs::write(self.folder(), &blob, bytes)
            .map_err(|error| too_few(format!("write {} bytes of results: {}", blob.len, error.kind())))?;
        let replicas = self.store.replicas().ok_or_else(|| too_few("the master is stopping".to_owned()))?;
        blobs::wait_for(async move { replicas.replicate(Blob::Output(blob)).await })
    }

    /// Opens the file, and creates it durably if it is missing.
    fn open(&self) -> std::io::Result<File> {
        let file = File::options().create(true).truncate(false).read(true).write(true).open(&self.path)?;
        if let Some(folder) = self.path.parent() {
            files::sync_dir(folder)?;
        }
        Ok(file)
    }
}

struct Reader {
    log: Arc<ResultLog>,
    changed: watch::Receiver<()>,
    row: u64,
    /// The first row of the current output.
    first_row: u64,
    /// The unread part of the current output.
    rest: BlobRange,
    /// The bytes still to skip, which the caller already has.
    to_skip: u64,
    begun: bool,
    done: bool,
}

enum Next {
    Segment(u64, StoredRows),
    End(ResultsEnd),
    Wait,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.log.lock().is_being_read = false;
        self.log.notify_window_moved();
    }
}

impl Reader {
    async fn next(&mut self) -> Option<Result<Bytes, ServiceError>> {
        self.log.lock().is_being_read = true;
        loop {
            if self.done {
                return None;
            }
            if self.rest.len > 0 {
                let skipped = self.to_skip.min(self.rest.len);
                self.to_skip -= skipped;
                self.rest.skip(skipped);
                if self.rest.len > 0 {
                    let piece = self.log.go_on(self.first_row, self.rest.clone()).await;
                    return Some(match self.take(piece) {
                        Ok(piece) => Ok(piece),
                        Err(error) => Err(self.reason_of(error).await),
                    });
                }
            }
            self.changed.borrow_and_update();
            match self.look() {
                Next::Segment(rows, stored) => {
                    let first_row = self.row;
                    (self.first_row, self.row) = (first_row, first_row + rows);
                    self.log.lock().rows_taken = self.row;
                    self.log.notify_window_moved();
                    if let Some(len) = stored.file_bytes()
                        && self.begun
                        && len <= self.to_skip
                    {
                        // The whole output is skipped and need not be read.
                        self.to_skip -= len;
                        continue;
                    }
                    let piece = self.log.begin_output(first_row, stored).await;
                    let body = match self.take(piece) {
                        Ok(body) => body,
                        Err(error) => return Some(Err(self.reason_of(error).await)),
                    };
                    let bytes = if self.begin() && !self.log.header.is_empty() {
                        [&self.log.header[..], &body].concat().into()
                    } else {
                        body
                    };
                    let bytes = self.skip(bytes);
                    if !bytes.is_empty() {
                        return Some(Ok(bytes));
                    }
                }
                Next::End(end) => {
                    self.done = true;
                    let last = match end {
                        ResultsEnd::Rows(_) if self.begin() => self.log.header.clone(),
                        ResultsEnd::Rows(_) => Bytes::new(),
                        ResultsEnd::Document(document) => document,
                        ResultsEnd::Error(error) => return Some(Err(error)),
                    };
                    let last = self.skip(last);
                    return match self.to_skip {
                        0 if last.is_empty() => None,
                        0 => Some(Ok(last)),
                        beyond => Some(Err(beyond_end(beyond))),
                    };
                }
                // The sender belongs to the log, which outlives its readers.
                Next::Wait => self.changed.changed().await.ok()?,
            }
        }
    }

    /// Returns the real cause of a failed read. The outputs of a failed or cancelled job are deleted before its readers
    /// learn of its end, so an `UnknownJob` error waits for that end.
    async fn reason_of(&mut self, error: ServiceError) -> ServiceError {
        while error.known_code() == Some(Code::UnknownJob) {
            self.changed.borrow_and_update();
            let end = self.log.lock().end.clone();
            match end {
                Some(ResultsEnd::Error(reason)) => return reason,
                Some(_) => break,
                None if self.changed.changed().await.is_err() => break,
                None => {}
            }
        }
        error
    }

    fn take(&mut self, piece: Result<(Bytes, BlobRange), ServiceError>) -> Result<Bytes, ServiceError> {
        self.done = piece.is_err();
        let (bytes, rest) = piece?;
        self.rest = rest;
        Ok(bytes)
    }

    fn skip(&mut self, mut bytes: Bytes) -> Bytes {
        let skipped = self.to_skip.min(bytes.len() as u64);
        self.to_skip -= skipped;
        // The cast is lossless, because `skipped` is at most the length of `bytes`.
        bytes.split_off(skipped as usize)
    }

    /// Marks the stream as begun. Returns true on the first call.
    fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.begun, true)
    }

    fn look(&self) -> Next {
        let mut inner = self.log.lock();
        let segment = if inner.is_hidden {
            None
        } else if self.log.is_on_disk() {
            inner.segments.get(&self.row).cloned()
        } else {
            inner.segments.remove(&self.row)
        };
        let segment = segment.filter(|(rows, _)| inner.failed_row.is_none_or(|failed| self.row + rows <= failed));
        match (segment, &inner.end) {
            (Some((rows, stored)), _) => Next::Segment(rows, stored),
            (None, Some(ResultsEnd::Rows(rows))) if self.row < *rows => Next::Wait,
            (None, Some(end)) => Next::End(end.clone()),
            (None, None) => Next::Wait,
        }
    }
}

fn beyond_end(bytes: u64) -> ServiceError {
    let message = format!("the offset is {bytes} bytes past the end of the results");
    ServiceError::new(Code::OffsetBeyondEnd, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn collect(log: &Arc<ResultLog>) -> Result<Vec<u8>, ServiceError> {
        let mut stream = log.read()?;
        let mut all = Vec::new();
        while let Some(chunk) = stream.next().await {
            all.extend_from_slice(&chunk?);
        }
        Ok(all)
    }

    fn put(log: &ResultLog, first_row: u64, text: &'static str) {
        let (stored, _) = log.put(Bytes::from_static(text.as_bytes()), StorageReservation::default()).expect("room");
        log.commit(first_row, text.len() as u64, stored);
    }

    #[tokio::test]
    async fn segments_follow_header_in_row_order() {
        let log = Arc::new(ResultLog::in_memory(Bytes::from_static(b"h")));
        put(&log, 2, "cd");
        put(&log, 0, "ab");
        log.finish_rows(4);
        assert_eq!(collect(&log).await.expect("rows"), b"habcd");
        assert_eq!(log.read().err().expect("read once").code, "results_taken");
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
        let read: Vec<_> = log.read().expect("first read").map(Result::ok).collect().await;
        assert_eq!(read, [Some(Bytes::from_static(b"ab")), None]);
    }

    #[tokio::test]
    async fn result_replaces_hidden_outputs() {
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
    async fn read_from_skips_offset_bytes() {
        for offset in 0..=5 {
            let log = Arc::new(ResultLog::in_memory(Bytes::from_static(b"h")));
            put(&log, 0, "ab");
            put(&log, 2, "cd");
            log.finish_rows(4);
            let rest: Vec<Bytes> =
                log.read_from(offset).expect("first read").map(|piece| piece.expect("rows")).collect().await;
            assert_eq!(rest.concat(), b"habcd"[offset as usize..], "{offset}");
            assert!(rest.iter().all(|piece| !piece.is_empty()), "{rest:?}");
        }
        let log = Arc::new(ResultLog::in_memory(Bytes::new()));
        log.finish_document(Bytes::from_static(b"{}"));
        let beyond = log.read_from(3).expect("first read").next().await.expect("an answer").expect_err("too far");
        assert_eq!(beyond.code, "offset_beyond_end");
    }

    #[tokio::test]
    async fn deleted_output_reports_job_error() {
        let folder = tempfile::tempdir().expect("folder");
        let opened = quipu_master_store::Opened::on_disk(folder.path()).expect("opens");
        let place = DiskResults {
            store: Arc::new(opened.start(Arc::new(|_| {})).expect("starts")),
            job: JobId(7),
            namespace: Namespace::default(),
            ledger: Arc::default(),
            path: folder.path().join("7"),
            bytes_max: 1,
        };
        for (is_forgotten, code) in [(false, "cancelled"), (true, "unknown_job")] {
            let log = Arc::new(ResultLog::on_disk(Bytes::new(), place.clone()).expect("a log"));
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
    async fn job_error_ends_stream() {
        let log = Arc::new(ResultLog::in_memory(Bytes::new()));
        log.finish_error(ServiceError::new(Code::Panic, "y"));
        assert_eq!(collect(&log).await.expect_err("error").code, "panic");
    }
}
