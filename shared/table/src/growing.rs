//! A registry of the files that this process is still appending to, so that its embedded cluster can read them before
//! they are complete.
//!
//! A job names its table by path. A [`TableFile`](crate::TableFile) looks its file up in this registry, so that it does
//! not report the growth as a modification, and can tell when the file is complete.

use quipu_table_base::FileRegistry;
use std::fs::File;
use std::io;
use std::sync::{Arc, OnceLock};

static GROWING: FileRegistry<GrowingFile> = FileRegistry::new();

/// A guard that marks a file as growing until it is dropped.
#[derive(Debug)]
pub struct GrowingFile {
    /// Held open so that no other file can reuse the inode.
    _file: File,
    /// Whether the writer wrote the whole file. It is unset until the writer stops.
    is_whole: OnceLock<bool>,
}

impl GrowingFile {
    /// Marks a file as growing. Only this process may write to it, and only by appending.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn new(file: &File) -> io::Result<Arc<Self>> {
        GROWING.insert(file, Self { _file: file.try_clone()?, is_whole: OnceLock::new() })
    }

    pub(crate) fn find(file: &File) -> io::Result<Option<Arc<Self>>> {
        GROWING.find(file)
    }

    /// Tells readers that nothing more will be written. Calls after the first have no effect.
    pub fn end(&self, is_whole: bool) {
        self.is_whole.get_or_init(|| is_whole);
    }

    /// Returns whether the whole file has been written.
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
