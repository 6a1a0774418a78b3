//! Reads a job's results: streams them to clients, checks their digests, and fetches missing outputs from other
//! masters.

use super::{ResultLog, ResultsEnd, Storage, StoredRows};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use quipu_api::service::{Code, ServiceError};
use quipu_master_store::blobs::{Blob, BlobRange, OutputBlob};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::OutputRecord;
use quipu_master_store::{blobs, unknown_job};
use quipu_net::tasks;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// The maximum bytes of an on-disk output that are buffered per reader, however slow it is. A chunk of this size is
/// compressed in less than a millisecond.
const READ_CHUNK_BYTES_MAX: u64 = 64 << 10;

/// Limits how many threads check large outputs against their digests at once, so that readers cannot take every CPU.
static LONG_OUTPUTS: Semaphore = Semaphore::const_new(2);

impl ResultLog {
    /// Returns whether in-memory results have had their one reader.
    pub fn is_taken(&self) -> bool {
        self.inner.lock().taken
    }

    /// Streams the results after their first `offset` bytes; the stream yields an error if there are fewer. Fails if
    /// in-memory results have already been read.
    pub fn read_from(
        self: &Arc<Self>,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        if !self.is_on_disk() && std::mem::replace(&mut self.inner.lock().taken, true) {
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

    /// Passes the intermediate output that begins at `first_row` to `take`, and returns the row at which its shard
    /// ends. This call blocks. If reading fails, the I/O error has a [`ServiceError`] as its cause.
    pub fn read_output(&self, first_row: u64, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<u64> {
        let unreadable = |what| io::Error::other(self.unreadable(first_row, what));
        let segment = self.inner.lock().segments.get(&first_row).cloned();
        let (rows, stored) = segment.ok_or_else(|| unreadable("they are missing".to_owned()))?;
        let (first, mut rest) = self.read_or_fetch(first_row, &stored).map_err(io::Error::other)?;
        take(&first)?;
        while rest.len > 0 {
            take(&self.read_chunk(&mut rest).map_err(unreadable)?)?;
        }
        Ok(first_row + rows)
    }

    /// Reads all results of an ended job, and returns their digest and length. This call blocks.
    pub fn digest(&self) -> Result<(blake3::Hash, u64), ServiceError> {
        let (segments, end) = {
            let inner = self.inner.lock();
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
            let unreadable = |what| self.unreadable(first_row, what);
            let (first, mut rest) = self.read_or_fetch(first_row, &stored)?;
            add(&first);
            while rest.len > 0 {
                add(&self.read_chunk(&mut rest).map_err(unreadable)?);
            }
        }
        Ok((hasher.finalize(), len))
    }

    /// Returns the first chunk of a shard's output and the location of the rest, after checking the whole output
    /// against its digest.
    async fn begin_output(
        self: &Arc<Self>,
        first_row: u64,
        stored: StoredRows,
    ) -> Result<(Bytes, BlobRange), ServiceError> {
        if let StoredRows::Memory(bytes) = stored {
            return Ok((bytes, BlobRange::default()));
        }
        let is_long = stored.file_bytes().is_some_and(|len| len > READ_CHUNK_BYTES_MAX);
        // Acquiring cannot fail, because the semaphore is never closed.
        let _turn = if is_long { LONG_OUTPUTS.acquire().await.ok() } else { None };
        self.read_on_blocking_thread(move |log| log.read_or_fetch(first_row, &stored)).await
    }

    /// Reads the next chunk of an output in a file.
    async fn read_next_chunk(
        self: &Arc<Self>,
        first_row: u64,
        mut range: BlobRange,
    ) -> Result<(Bytes, BlobRange), ServiceError> {
        let read =
            move |log: &Self| Ok((log.read_chunk(&mut range).map_err(|what| log.unreadable(first_row, what))?, range));
        self.read_on_blocking_thread(read).await
    }

    async fn read_on_blocking_thread<T: Send + 'static>(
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
            Storage::Disk(disk) if matches!(disk.store.output(disk.job, first_row), Ok(None)) => unknown_job(disk.job),
            _ => ServiceError::new(Code::SpoolRead, format!("read results from row {first_row} on: {what}")),
        }
    }

    /// Like [`Self::begin_output`], but blocks. Fetches a missing or damaged output from another master.
    fn read_or_fetch(&self, first_row: u64, stored: &StoredRows) -> Result<(Bytes, BlobRange), ServiceError> {
        let read = || self.read_stored(first_row, stored).map_err(|what| self.unreadable(first_row, what));
        let (StoredRows::Blob(blob), Storage::Disk(disk)) = (stored, &self.storage) else { return read() };
        let blob = OutputBlob { first_row: Some(first_row), ..*blob };
        match (read(), disk.store.replicas()) {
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
            (StoredRows::Temporary(file, range), _) => {
                Ok((file.read(range.clone()).map_err(|error| error.to_string())?.into(), BlobRange::default()))
            }
            (StoredRows::Record, Storage::Disk(disk)) => match disk.store.output(disk.job, first_row) {
                Ok(Some(OutputRecord::Inline(bytes))) => Ok((bytes, BlobRange::default())),
                Ok(_) => Err("they are not there".into()),
                Err(error) => Err(error.to_string()),
            },
            (&StoredRows::Spooled { offset, len, digest }, Storage::Disk(disk)) => {
                let read = self.read_checked(BlobRange { path: disk.path.as_path().into(), offset, len }, digest)?;
                read.ok_or_else(|| format!("results/{} is damaged at byte {offset}", disk.job))
            }
            (StoredRows::Blob(blob), Storage::Disk(disk)) => {
                let range = blobs::locate(&*disk.store, disk.dir(), blob).ok_or("they are missing")?;
                self.read_checked(range, blob.digest)?.ok_or_else(|| {
                    // Remove the damaged blob so that it counts as missing. If that fails, the next read finds it
                    // damaged again.
                    let _ = std::fs::remove_file(blob.path(disk.dir()));
                    "they are damaged".into()
                })
            }
            (_, Storage::Memory(_)) => Err("they are not in memory".into()),
        }
    }

    /// Returns the first chunk of a range and the rest of the range, or `None` if the whole range does not match
    /// `digest`.
    fn read_checked(&self, mut unread: BlobRange, digest: [u8; 32]) -> Result<Option<(Bytes, BlobRange)>, String> {
        let first = self.read_chunk(&mut unread)?;
        let rest = unread.clone();
        let mut hasher = blake3::Hasher::new();
        hasher.update(&first);
        while unread.len > 0 {
            hasher.update(&self.read_chunk(&mut unread)?);
        }
        Ok((hasher.finalize() == digest).then_some((first, rest)))
    }

    /// Reads the first chunk of a range, and advances the range past it. The file is opened each time, so that a
    /// stalled reader does not pin the disk space of a forgotten job.
    fn read_chunk(&self, range: &mut BlobRange) -> Result<Bytes, String> {
        let Storage::Disk(disk) = &self.storage else { return Err("they are not on the disk".into()) };
        let len = range.len.min(READ_CHUNK_BYTES_MAX);
        let mut bytes = vec![0; len as usize];
        let read = File::open(&range.path).and_then(|file| file.read_exact_at(&mut bytes, range.offset));
        read.map_err(|error| format!("results/{} ({error})", disk.job))?;
        range.skip(len);
        Ok(bytes.into())
    }
}

/// Splits a large buffer of results into chunks that share its memory.
pub fn split_into_chunks(chunk: Result<Bytes, ServiceError>) -> Vec<Result<Bytes, ServiceError>> {
    match chunk {
        Ok(bytes) => bytes.chunks(READ_CHUNK_BYTES_MAX as usize).map(|part| Ok(bytes.slice_ref(part))).collect(),
        Err(error) => vec![Err(error)],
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
        self.log.inner.lock().is_being_read = false;
        self.log.notify_window_moved();
    }
}

impl Reader {
    async fn next(&mut self) -> Option<Result<Bytes, ServiceError>> {
        self.log.inner.lock().is_being_read = true;
        loop {
            if self.done {
                return None;
            }
            if self.rest.len > 0 {
                let skipped = self.to_skip.min(self.rest.len);
                self.to_skip -= skipped;
                self.rest.skip(skipped);
                if self.rest.len > 0 {
                    let chunk = self.log.read_next_chunk(self.first_row, self.rest.clone()).await;
                    return Some(match self.take(chunk) {
                        Ok(chunk) => Ok(chunk),
                        Err(error) => Err(self.reason_of(error).await),
                    });
                }
            }
            self.changed.borrow_and_update();
            match self.peek_next() {
                Next::Segment(rows, stored) => {
                    let first_row = self.row;
                    (self.first_row, self.row) = (first_row, first_row + rows);
                    self.log.inner.lock().rows_taken = self.row;
                    self.log.notify_window_moved();
                    if let Some(len) = stored.file_bytes()
                        && self.begun
                        && len <= self.to_skip
                    {
                        // The whole output is skipped and need not be read.
                        self.to_skip -= len;
                        continue;
                    }
                    let chunk = self.log.begin_output(first_row, stored).await;
                    let body = match self.take(chunk) {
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
                // Waiting cannot fail, because the channel's sender belongs to the log, which outlives its readers.
                Next::Wait => self.changed.changed().await.ok()?,
            }
        }
    }

    /// Returns the real cause of a failed read. The outputs of a failed or cancelled job are deleted before its readers
    /// learn that it has ended, so on an `UnknownJob` error this method waits for the job's own error.
    async fn reason_of(&mut self, error: ServiceError) -> ServiceError {
        while error.known_code() == Some(Code::UnknownJob) {
            self.changed.borrow_and_update();
            let end = self.log.inner.lock().end.clone();
            match end {
                Some(ResultsEnd::Error(reason)) => return reason,
                Some(_) => break,
                None if self.changed.changed().await.is_err() => break,
                None => {}
            }
        }
        error
    }

    fn take(&mut self, chunk: Result<(Bytes, BlobRange), ServiceError>) -> Result<Bytes, ServiceError> {
        self.done = chunk.is_err();
        let (bytes, rest) = chunk?;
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

    fn peek_next(&self) -> Next {
        let mut inner = self.log.inner.lock();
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
