//! The memory, threads and disk space that a sort may use.

use quipu_node::config::WorkerConfig;
use std::fs::File;
use std::io;

/// Provides the memory budget, the threads and the spill file for an external sort.
pub trait SortSpace: Send {
    /// Returns the memory budget in bytes. Rows that do not fit are spilled to a file.
    fn memory_bytes(&self) -> usize {
        128 << 20
    }

    /// Returns the number of cores that the sort may keep busy.
    fn threads(&self) -> usize {
        1
    }

    /// Creates the unnamed temporary file to which the sort spills.
    fn create_file(&mut self) -> io::Result<File>;

    /// Reserves disk space before more bytes are written to the spill file. An error ends the sort.
    fn reserve(&mut self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
}

/// A [`SortSpace`] with one thread that spills to the system's temporary directory.
#[derive(Clone, Copy, Debug)]
pub struct TemporarySpace;

impl SortSpace for TemporarySpace {
    fn create_file(&mut self) -> io::Result<File> {
        tempfile::tempfile()
    }
}

/// The [`SortSpace`] of a client, which spills to the system's temporary directory.
#[derive(Clone, Copy, Debug)]
pub struct ClientSpace {
    pub(crate) memory_bytes: usize,
    pub(crate) threads: usize,
}

impl ClientSpace {
    /// Creates a space with the slots and the memory of `config`. Their defaults are all cores, and a quarter of
    /// `machine_bytes`.
    pub fn new(config: &WorkerConfig, machine_bytes: Option<u64>) -> Self {
        let bytes = match config.memory_bytes_max {
            0 => machine_bytes.map(|bytes| bytes / 4),
            bytes => Some(bytes),
        };
        let threads = match config.slots {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            slots => slots as usize,
        };
        let memory_bytes = bytes.and_then(|bytes| bytes.try_into().ok()).unwrap_or(TemporarySpace.memory_bytes());
        Self { memory_bytes, threads }
    }
}

impl SortSpace for ClientSpace {
    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn threads(&self) -> usize {
        self.threads
    }

    fn create_file(&mut self) -> io::Result<File> {
        tempfile::tempfile()
    }
}
