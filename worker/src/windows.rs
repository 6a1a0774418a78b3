//! A worker's part in window functions: it partitions their arguments, scans partitions, and gives shards their values.

use crate::exchange::{NewRun, RunReader};
use crate::task::{AttemptFailure, ShardTask, output_without_rows};
use bytes::Bytes;
use quipu_calc::budget::OverBudget;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_calc::reduce::RunIndex;
use quipu_calc::windows::WindowPass;
use quipu_dataset::windows::{
    FAILURES_KEY, KeyedChunks, PartitionScan, WindowError, failures_of, partition, value_keys, values_of,
};
use quipu_net::wire::RunSource;
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use quipu_spec::stage::{Stage, WindowStep};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Chunks are stored in batches of this size.
const SEGMENT_BYTES: usize = 256 << 10;

impl From<WindowError> for AttemptFailure {
    fn from(error: WindowError) -> Self {
        Self::new(error.to_string(), None)
    }
}

pub(crate) fn pass_of(task: &ShardTask, level: u8) -> Result<&WindowPass, RunError> {
    let pass = task.job.program()?.window_passes().get(usize::from(level));
    pass.ok_or_else(|| RunError::Input("a stage came for window functions that the job does not have".into()))
}

/// Returns all lookups that these rows of the shard need, in the order of their names.
pub(crate) fn lookups(reader: RunReader<'_>, rows: &Range<u64>) -> Result<Vec<Arc<LoadedLookup>>, AttemptFailure> {
    let (task, stage) = (reader.task, Stage::of(reader.task.lease.job).unwrap_or(Stage::Rows));
    let read = |sources: &[RunSource], keys: Range<u64>| -> Result<Vec<Bytes>, AttemptFailure> {
        reader.read_all(sources, &|_, index, run| index.read_chunks(run, keys.clone()), |chunks| chunks.collect())
    };
    let mut all = BTreeMap::from_iter(task.job.spec.lookups.keys().zip(task.lookups.iter().cloned()));
    let passes = task.job.program().map_err(RunError::from)?.window_passes().iter().zip(0..);
    for (pass, level) in passes.take_while(|(_, level)| Stage::Window(*level, WindowStep::Scan) < stage) {
        let [arguments, values] =
            [WindowStep::Arguments, WindowStep::Scan].map(|step| reader.runs_of(Stage::Window(level, step)));
        let failures = failures_of(&read(arguments, FAILURES_KEY..FAILURES_KEY + 1)?)?;
        for scan in &pass.scans {
            let own =
                Vec::from_iter(values.iter().copied().filter(|source| scan.partitions.contains(&source.run.first_row)));
            all.insert(&scan.name, values_of(scan, &read(&own, value_keys(scan, rows))?, &failures)?);
        }
    }
    Ok(all.into_values().collect())
}

/// Keeps the `output` of a shard of arguments as a run. Its failed rows count only once the job's own shards repeat them.
pub(crate) fn keep_arguments(
    reader: RunReader<'_>,
    level: u8,
    mut output: ProgramOutput,
) -> Result<ProgramOutput, AttemptFailure> {
    let (pass, mut run) = (pass_of(reader.task, level)?, ChunkWriter::new(reader));
    output.errors.iter_mut().for_each(|error| pass.name_call(error));
    if reader.task.job.spec.fails_with(output.failed) {
        return Ok(output);
    }
    run.write(partition(pass, &output)?)?;
    Ok(ProgramOutput { bytes: run.finish()?, errors: Vec::new(), charge: None, ..output })
}

/// Computes the values of a partition, and keeps them as a run. If other shards hold the memory, it runs again alone.
pub(crate) fn scan(reader: RunReader<'_>, level: u8) -> Result<ProgramOutput, AttemptFailure> {
    let advice = "use fewer groups or shorter windows, or raise worker.memory_bytes_max";
    crate::stages::within_memory(reader, ["a window function", advice], || try_scan(reader, level))
}

fn try_scan(reader: RunReader<'_>, level: u8) -> Result<Result<ProgramOutput, OverBudget>, AttemptFailure> {
    let (pass, unit) = (pass_of(reader.task, level)?, reader.task.first_row);
    let scan = pass.scans.iter().find(|scan| scan.partitions.contains(&unit));
    let scan = scan.ok_or_else(|| RunError::Input("a scan came for a partition that the job does not have".into()))?;
    let mut sources = reader.runs_of(Stage::Window(level, WindowStep::Arguments)).to_vec();
    if scan.is_reversed {
        sources.reverse();
    }
    let (mut state, mut run, mut charge) = (PartitionScan::new(pass, scan)?, ChunkWriter::new(reader), None);
    reader.read_all(&sources, &|_, index, run| index.read_chunks(run, unit..unit + 1), |chunks| {
        for chunk in chunks {
            match state.push(&chunk?) {
                Err(error @ WindowError::Overflow(..)) => {
                    // As a failed row, so that the job reports the first partition that fails, whichever fails soonest.
                    let errors = vec![RowError::new(unit, Code::IntOverflow, error.to_string())];
                    return Ok(Ok(ProgramOutput { failed: 1, errors, ..output_without_rows(Bytes::new()) }));
                }
                values => run.write(values?)?,
            }
            drop(charge.take());
            match reader.memory.charge(state.memory_bytes()) {
                Ok(new) => charge = Some(new),
                Err(over) => return Ok(Err(over)),
            }
        }
        Ok(Ok(output_without_rows(run.finish()?)))
    })
}

struct ChunkWriter<'a> {
    run: NewRun<'a>,
    first_row: u64,
    index: RunIndex,
    segment: Vec<u8>,
}

impl<'a> ChunkWriter<'a> {
    fn new(RunReader { task, exchange, .. }: RunReader<'a>) -> Self {
        let run = exchange.store.begin_run(&task.job.spec.queue.namespace, task.lease.job.owner());
        Self { run, first_row: task.first_row, index: RunIndex::default(), segment: Vec::new() }
    }

    fn write(&mut self, chunks: KeyedChunks) -> Result<(), AttemptFailure> {
        for (key, chunk) in chunks {
            self.index.push_chunk(key, &chunk);
            self.segment.extend_from_slice(&chunk);
            if self.segment.len() >= SEGMENT_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), AttemptFailure> {
        // Without a code: another worker may have space.
        let appended = self
            .run
            .append(Bytes::copy_from_slice(&self.segment))
            .inspect_err(|error| tracing::warn!(%error, "no space for a run"));
        self.segment.clear();
        appended.map_err(|error| AttemptFailure::new(error.to_string(), None))
    }

    /// Returns the shard's output.
    fn finish(mut self) -> Result<Bytes, AttemptFailure> {
        let (index, run) = self.index.encode(self.first_row);
        if run.index_offset == 0 {
            return Ok(Bytes::new());
        }
        self.segment.extend(index);
        self.flush()?;
        self.run.finish(run);
        Ok(postcard::to_stdvec(&run).map_err(|error| RunError::Input(error.to_string()))?.into())
    }
}
