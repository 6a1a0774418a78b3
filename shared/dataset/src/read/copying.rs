//! Writes the temporary copy of an input file, subject to a size limit. The copy can be written in the background while
//! the job already reads it.

use super::dialect::WriteCopy;
use crate::cancel::Cancel;
use crate::error::DatasetError;
use quipu_calc::table::{GrowingFile, INFER_BYTES_MAX};
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Once a copy has this many bytes, it contains the whole sample from which column types are inferred.
const SAMPLED_BYTES: u64 = INFER_BYTES_MAX as u64 + (4 << 20);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A temporary file whose writes fail once the table's copies exceed `limits.table_copy_bytes_max`.
pub(super) struct BoundedCopy {
    pub(super) file: File,
    pub(super) cancel: Cancel,
    /// The total bytes written so far to all temporary copies of the table's files.
    pub(super) copied: Arc<AtomicU64>,
    pub(super) bytes_max: u64,
    /// The handle through which readers follow the growing copy, if it is written in the background.
    pub(super) growing: Option<Arc<GrowingFile>>,
}

impl Write for BoundedCopy {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.cancel.is_cancelled() || self.growing.as_ref().is_some_and(|file| file.is_complete().is_err()) {
            return Err(io::Error::other(DatasetError::Cancelled));
        }
        let (len, max) = (bytes.len() as u64, self.bytes_max);
        if self.copied.fetch_add(len, Ordering::Relaxed) + len > max {
            let problem = format!("unpacked, the table takes more than {max} bytes (limits.table_copy_bytes_max)");
            return Err(io::Error::other(problem));
        }
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A guard that, when dropped, tells the readers of an incomplete copy that it has failed.
struct FailOnDrop(Arc<GrowingFile>);

impl Drop for FailOnDrop {
    fn drop(&mut self) {
        self.0.end(false);
    }
}

/// A temporary copy that a background thread is writing. Dropping this value stops the thread.
pub(super) struct BackgroundCopy {
    thread: JoinHandle<io::Result<()>>,
    _growing: FailOnDrop,
}

impl BackgroundCopy {
    /// Starts writing the copy on a new thread, and blocks until the copy is long enough to infer column types. Returns
    /// `None` if the copy is already complete by then.
    pub(super) fn start(write: WriteCopy<'static>, mut out: BoundedCopy) -> io::Result<Option<Self>> {
        let (growing, file) = (GrowingFile::new(&out.file)?, out.file.try_clone()?);
        out.growing = Some(Arc::clone(&growing));
        let own = FailOnDrop(Arc::clone(&growing));
        let thread = std::thread::Builder::new().spawn(move || write(&mut out).inspect(|()| own.0.end(true)))?;
        let copy = Self { thread, _growing: FailOnDrop(growing) };
        while !copy.thread.is_finished() {
            if file.metadata()?.len() >= SAMPLED_BYTES {
                return Ok(Some(copy));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        copy.finish().map(|()| None)
    }

    /// Waits until the copy is complete.
    pub(super) fn finish(self) -> io::Result<()> {
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}
