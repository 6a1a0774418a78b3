//! The memory, threads and disk space that a sort may use.

use quipu_calc::budget::ByteBudget;
use quipu_node::config::WorkerConfig;
use quipu_node::spill::client_spill_directory;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The memory of a client before it has any rows: code, stacks and caches.
const PROGRAM_BYTES: u64 = 48 << 20;
/// A client's sort has this much memory even if none is left.
const SORT_BYTES_MIN: u64 = 8 << 20;
/// The memory for the output encoder, and for the allocator's free lists, if a client has enough.
const OVERHEAD_BYTES: u64 = 128 << 20;
/// Fragmentation takes up to `1 / FRAGMENTED_PART` of the memory, because runs are allocated between temporary buffers.
const FRAGMENTED_PART: u64 = 5;

/// Provides the memory budget, the threads and the spill file for an external sort.
pub trait SortSpace: Send {
    /// Returns the memory budget in bytes. Rows that do not fit are spilled to a file. The budget may shrink during
    /// the sort.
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

/// The [`SortSpace`] of a client.
#[derive(Clone, Debug)]
pub struct ClientSpace {
    memory: ClientMemory,
    threads: usize,
    directory: PathBuf,
}

#[derive(Clone, Debug)]
enum ClientMemory {
    /// The sort has these bytes to itself.
    Own(usize),
    /// The sort has what an embedded worker leaves of `bytes`.
    Shared { bytes: u64, worker: Option<Arc<ByteBudget>> },
}

impl ClientSpace {
    /// Creates a space with the slots of `config`, or all cores. If `config` limits the memory, the sort shares it with
    /// the rest of the process, including an embedded worker with the budget `worker`. Otherwise the sort has a quarter
    /// of `machine_bytes`.
    pub fn new(config: &WorkerConfig, machine_bytes: Option<u64>, worker: Option<Arc<ByteBudget>>) -> Self {
        let threads = match config.slots {
            0 => quipu_calc::cores(),
            slots => slots as usize,
        };
        let memory = if let Some(unsorted) = Self::unsorted_bytes_max(config) {
            ClientMemory::Shared { bytes: config.memory_bytes_max.saturating_sub(PROGRAM_BYTES + unsorted), worker }
        } else {
            let bytes = machine_bytes.and_then(|bytes| (bytes / 4).try_into().ok());
            ClientMemory::Own(bytes.unwrap_or(TemporarySpace.memory_bytes()))
        };
        Self { memory, threads, directory: client_spill_directory(config) }
    }

    #[cfg(test)]
    pub(crate) fn fixed(memory_bytes: usize, threads: usize) -> Self {
        Self { memory: ClientMemory::Own(memory_bytes), threads, directory: std::env::temp_dir() }
    }

    /// Returns the directory to which rows spill.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the memory for rows on their way from the shards to the sort, if `config` limits the memory.
    pub fn unsorted_bytes_max(config: &WorkerConfig) -> Option<u64> {
        (config.memory_bytes_max > 0).then_some(config.memory_bytes_max / 8)
    }
}

impl SortSpace for ClientSpace {
    fn memory_bytes(&self) -> usize {
        match &self.memory {
            ClientMemory::Own(bytes) => *bytes,
            ClientMemory::Shared { bytes, worker } => {
                let left = bytes.saturating_sub(worker.as_ref().map_or(0, |budget| budget.used()));
                let overhead = (OVERHEAD_BYTES + left / FRAGMENTED_PART).min(left / 2);
                (left - overhead).max(SORT_BYTES_MIN).try_into().unwrap_or(usize::MAX)
            }
        }
    }

    fn threads(&self) -> usize {
        self.threads
    }

    fn create_file(&mut self) -> io::Result<File> {
        tempfile::tempfile_in(&self.directory)
    }
}
