//! Files that this process is still appending to, so that its embedded cluster can already read them.
//!
//! A job names its table by path. A [`TableFile`](crate::TableFile) looks its file up in this registry, so that it does
//! not report the growth as a modification, and can tell when the file is complete.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

static GROWING: Mutex<Vec<Weak<GrowingFile>>> = Mutex::new(Vec::new());

fn growing() -> MutexGuard<'static, Vec<Weak<GrowingFile>>> {
    GROWING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Marks a file as growing for as long as it lives.
#[derive(Debug)]
pub struct GrowingFile {
    /// Device and inode.
    id: (u64, u64),
    /// Keeps other files from getting that inode.
    _file: File,
    /// Whether it was written to its end, once the writer has stopped.
    is_whole: OnceLock<bool>,
}

fn id_of(file: &File) -> io::Result<(u64, u64)> {
    file.metadata().map(|facts| (facts.dev(), facts.ino()))
}

impl GrowingFile {
    /// Marks a file that only this process writes to, and only at its end.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn new(file: &File) -> io::Result<Arc<Self>> {
        let marked = Arc::new(Self { id: id_of(file)?, _file: file.try_clone()?, is_whole: OnceLock::new() });
        let mut all = growing();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&marked));
        Ok(marked)
    }

    pub(crate) fn find(file: &File) -> io::Result<Option<Arc<Self>>> {
        let all: Vec<Arc<Self>> = growing().iter().filter_map(Weak::upgrade).collect();
        if all.is_empty() {
            return Ok(None);
        }
        let id = id_of(file)?;
        Ok(all.into_iter().find(|marked| marked.id == id))
    }

    /// Tells readers that nothing more will be written. Only the first call counts.
    pub fn end(&self, is_whole: bool) {
        self.is_whole.get_or_init(|| is_whole);
    }

    /// Whether all its bytes are there.
    ///
    /// # Errors
    /// The writer has stopped before the end.
    pub fn is_complete(&self) -> io::Result<bool> {
        match self.is_whole.get() {
            Some(false) => Err(io::Error::other("its copy could not be completed")),
            is_whole => Ok(is_whole.is_some()),
        }
    }
}
