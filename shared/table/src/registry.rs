//! Attaches in-process state to a file, so that an embedded cluster finds it when it opens the file by path.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Device and inode.
type FileId = (u64, u64);

fn id_of(file: &File) -> io::Result<FileId> {
    file.metadata().map(|facts| (facts.dev(), facts.ino()))
}

/// Values by file. An entry lasts as long as its value, which must keep the file open so that its inode is not reused.
pub(crate) struct FileRegistry<T>(Mutex<Vec<(FileId, Weak<T>)>>);

impl<T> FileRegistry<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    pub(crate) fn insert(&self, file: &File, value: T) -> io::Result<Arc<T>> {
        let (id, value) = (id_of(file)?, Arc::new(value));
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|(_, other)| other.strong_count() > 0);
        entries.push((id, Arc::downgrade(&value)));
        Ok(value)
    }

    pub(crate) fn find(&self, file: &File) -> io::Result<Option<Arc<T>>> {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if entries.is_empty() {
            return Ok(None);
        }
        let id = id_of(file)?;
        Ok(entries.iter().filter(|(own, _)| *own == id).find_map(|(_, value)| value.upgrade()))
    }
}
