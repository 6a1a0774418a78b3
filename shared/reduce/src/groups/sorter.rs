//! An external sort of keys with values. Its sorted runs share one file, and are merged in one pass.

use super::exchange::first_entries;
use super::runs::{RunFile, RunStorage, SortedRun, SpanIndex, for_ranges, write_entry};
use crate::ReduceError;
use std::sync::Arc;

/// The maximum size of a run. Sorting it takes about as much again.
const RUN_BYTES_MAX: usize = 16 << 20;

/// Sorts entries by their keys, which must be distinct. No key may be a prefix of another.
pub struct EntrySorter {
    run_bytes_max: usize,
    unsorted: Vec<u8>,
    file: Box<dyn RunFile>,
    file_bytes: usize,
    /// The offset of each run in the file, and its index.
    runs: Vec<(usize, SpanIndex)>,
}

impl EntrySorter {
    /// Creates a sorter with a file in `storage`.
    ///
    /// # Errors
    /// [`ReduceError::Storage`].
    pub fn new(storage: &dyn RunStorage) -> Result<Self, ReduceError> {
        let run_bytes_max = (storage.memory_bytes_max() / 2).min(RUN_BYTES_MAX);
        Ok(Self { run_bytes_max, unsorted: Vec::new(), file: storage.create()?, file_bytes: 0, runs: Vec::new() })
    }

    /// Adds an entry.
    ///
    /// # Errors
    /// [`ReduceError::Storage`].
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), ReduceError> {
        write_entry(&mut self.unsorted, key, value);
        if self.unsorted.len() > self.run_bytes_max { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> Result<(), ReduceError> {
        let run = first_entries(&[std::mem::take(&mut self.unsorted).into()], usize::MAX);
        self.runs.push((self.file_bytes, SpanIndex::with_checksums(&run)?));
        self.file_bytes += run.len();
        self.file.append(&run)
    }

    /// Calls `decode` on consecutive ranges of the sorted values, on several threads, and passes the results to `take` in
    /// order. `decode` is expected to produce about `value_bytes` for each value.
    ///
    /// # Errors
    /// The file cannot be written or read, or `decode` or `take` fails.
    pub fn finish<T: Send + 'static>(
        mut self,
        value_bytes: usize,
        decode: impl Fn(Vec<&[u8]>) -> Result<T, ReduceError> + Sync,
        take: impl FnMut(T) -> Result<(), ReduceError>,
    ) -> Result<(), ReduceError> {
        self.spill()?;
        let file = Arc::<dyn RunFile>::from(self.file);
        let runs = self.runs.into_iter().map(|(start, index)| SortedRun::in_file(Arc::clone(&file), start, index));
        let runs = Vec::from_iter(runs);
        for_ranges(
            &runs,
            (value_bytes, usize::MAX),
            |range| decode(range.flatten().map(|entry| entry.states).collect()),
            take,
        )
    }
}
