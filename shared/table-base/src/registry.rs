//! Attaches in-process state to a file, so that an embedded cluster finds it when it opens the file by path.

use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Weak};

/// Device and inode.
type FileId = (u64, u64);

fn id_of(file: &File) -> io::Result<FileId> {
    file.metadata().map(|facts| (facts.dev(), facts.ino()))
}

/// A map from files to weakly held values. An entry exists until its value is dropped. The value must keep the file
/// open, so that the inode is not reused for another file.
pub struct FileRegistry<T>(Mutex<Vec<(FileId, Weak<T>)>>);

impl<T> Default for FileRegistry<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> FileRegistry<T> {
    /// Creates an empty registry.
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Attaches a value to a file, until the last clone of the returned `Arc` is dropped.
    pub fn insert(&self, file: &File, value: T) -> io::Result<Arc<T>> {
        let (id, value) = (id_of(file)?, Arc::new(value));
        let mut entries = self.0.lock();
        entries.retain(|(_, other)| other.strong_count() > 0);
        entries.push((id, Arc::downgrade(&value)));
        Ok(value)
    }

    /// Returns the value that is attached to a file, if any.
    pub fn find(&self, file: &File) -> io::Result<Option<Arc<T>>> {
        let entries = self.0.lock().clone();
        if entries.is_empty() {
            return Ok(None);
        }
        let id = id_of(file)?;
        Ok(entries.iter().filter(|(own, _)| *own == id).find_map(|(_, value)| value.upgrade()))
    }
}
