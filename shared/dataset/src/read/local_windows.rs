//! Computes a job's window functions over a local table on one thread, keeping intermediate data in a temporary file.

use super::local::LocalTable;
use crate::temporary::scratch_file;
use crate::windows::{
    ChunkSink, FAILURES_KEY, KeyedChunks, PartitionScan, ScanInput, ShardArguments, failures_of, value_keys, values_of,
};
use bytes::Bytes;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{JobProgram, ProgramInput, RunControl};
use quipu_calc::windows::WindowPass;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Maps each chunk key to the `(offset, length)` of its chunks in the temporary file.
type StoredChunks = BTreeMap<u64, Vec<(u64, usize)>>;

/// All lookup tables of a job, including the tables that hold the computed values of its window functions.
pub(super) struct LocalLookups<'a> {
    tables: BTreeMap<&'a String, Arc<LoadedLookup>>,
    file: Option<File>,
    /// One entry per finished window pass: the pass, its failed rows keyed by shard, and the computed values of each of
    /// its scans.
    passes: Vec<(&'a WindowPass, StoredChunks, Vec<StoredChunks>)>,
}

impl<'a> LocalLookups<'a> {
    /// Computes the program's window functions over the first `rows` rows. `tables` are the job's ordinary lookup
    /// tables.
    pub(super) fn new(
        table: &LocalTable,
        rows: u64,
        program: &'a JobProgram,
        tables: &[Arc<LoadedLookup>],
    ) -> io::Result<Self> {
        let tables = program.spec().lookups.keys().zip(tables.iter().cloned()).collect();
        let file = (!program.window_passes().is_empty()).then(|| scratch_file(table.is_in_memory)).transpose()?;
        let mut lookups = Self { tables, file, passes: Vec::new() };
        for pass in program.window_passes() {
            let (arguments, failures) = lookups.evaluate(table, rows, pass)?;
            lookups.passes.push((pass, failures, lookups.scan(pass, arguments)?));
        }
        Ok(lookups)
    }

    /// Returns the lookups for a shard, in the order of their names.
    pub(super) fn for_rows(&self, rows: &Range<u64>) -> io::Result<Vec<Arc<LoadedLookup>>> {
        Ok(self.by_name(rows)?.into_values().collect())
    }

    fn by_name(&self, rows: &Range<u64>) -> io::Result<BTreeMap<&String, Arc<LoadedLookup>>> {
        let read = |chunks: &StoredChunks, keys: Range<u64>| -> io::Result<Vec<Bytes>> {
            chunks.range(keys).flat_map(|(_, all)| all).map(|chunk| self.read(*chunk)).collect()
        };
        let mut all = self.tables.clone();
        for (pass, failures, scans) in &self.passes {
            let shards = rows.start / LocalTable::SHARD_ROWS..rows.end.div_ceil(LocalTable::SHARD_ROWS);
            let failures = failures_of(&read(failures, shards)?).map_err(io::Error::other)?;
            for (scan, values) in pass.scans.iter().zip(scans) {
                let chunks = read(values, value_keys(scan, rows))?;
                all.insert(&scan.name, values_of(scan, &chunks, &failures).map_err(io::Error::other)?);
            }
        }
        Ok(all)
    }

    /// Evaluates the arguments of a pass's window functions. Returns the stored argument chunks keyed by partition, and
    /// the failed rows keyed by shard.
    fn evaluate(&self, table: &LocalTable, rows: u64, pass: &WindowPass) -> io::Result<(StoredChunks, StoredChunks)> {
        let (mut arguments, mut failures, mut next) = (StoredChunks::new(), StoredChunks::new(), 0);
        let control = Arc::new(RunControl::keeping_errors());
        while next < rows {
            let number = next / LocalTable::SHARD_ROWS;
            let shard = next..rows.min((number + 1) * LocalTable::SHARD_ROWS);
            let input = ProgramInput::Dataset(table.spans(&shard).map_err(io::Error::other)?);
            let mut lookups = self.by_name(&shard)?;
            // Keep only the lookups that this pass reads, because the keys of the other lookups may depend on this
            // pass's results.
            lookups.retain(|name, _| pass.arguments.spec().lookups.contains_key(*name));
            let lookups = Vec::from_iter(lookups.into_values());
            let computed = pass.arguments.run_unencoded(shard.clone(), (&input, &lookups), &control, &table.memory);
            let (mut output, batches) = computed.map_err(io::Error::other)?;
            output.errors.iter_mut().for_each(|error| pass.name_call(error));
            next = shard.end - output.rows_left;
            self.write(ShardArguments { output, batches }.partition(pass)?, &mut arguments)?;
            failures.entry(number).or_default().extend(arguments.remove(&FAILURES_KEY).unwrap_or_default());
        }
        Ok((arguments, failures))
    }

    fn scan(&self, pass: &WindowPass, arguments: StoredChunks) -> io::Result<Vec<StoredChunks>> {
        let mut values = vec![StoredChunks::new(); pass.scans.len()];
        for (partition, mut chunks) in arguments {
            let number = pass.scans.partition_point(|scan| scan.partitions.end <= partition);
            let scan = PartitionScan::new(pass, &pass.scans[number])?;
            if pass.scans[number].is_reversed {
                chunks.reverse();
            }
            let read = |take: ChunkSink<'_, io::Error>| {
                chunks.iter().try_for_each(|chunk| take(ScanInput::Encoded(&self.read(*chunk)?)))
            };
            scan.run(&read, &mut |chunks, _| self.write(chunks, &mut values[number]))?;
        }
        Ok(values)
    }

    fn write(&self, chunks: KeyedChunks, stored: &mut StoredChunks) -> io::Result<()> {
        let mut file = self.file.as_ref().ok_or(io::ErrorKind::NotFound)?;
        chunks.into_iter().try_for_each(|(key, chunk)| {
            stored.entry(key).or_default().push((file.stream_position()?, chunk.len()));
            file.write_all(&chunk)
        })
    }

    fn read(&self, (offset, len): (u64, usize)) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.file.as_ref().ok_or(io::ErrorKind::NotFound)?.read_exact_at(&mut bytes, offset).map(|()| bytes.into())
    }
}
