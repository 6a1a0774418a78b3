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
    ChunkSink, FAILURES_KEY, KeyedChunks, PartitionScan, WindowError, failures_of, partition, value_keys, values_of,
};
use quipu_net::wire::RunSource;
use quipu_spec::block::RowError;
use quipu_spec::stage::{Stage, WindowStep};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Chunks are appended to a run in batches of this many bytes.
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
    let (task, stage) = (reader.task, Stage::from_id(reader.task.lease.job).unwrap_or(Stage::Rows));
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
    if let Stage::Window(level, _) = stage {
        // Keep only the lookups that this window pass needs, because the keys of other lookups may depend on its
        // results.
        let needed = &pass_of(task, level)?.arguments.spec().lookups;
        all.retain(|name, _| needed.contains_key(*name));
    }
    Ok(all.into_values().collect())
}

/// Stores the window function arguments that a shard has computed as a run. Failed rows are reported only later, when
/// the job's regular shards reach them.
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

/// Computes the window function values of a partition, and stores them as a run. If other shards hold the needed
/// memory, the scan runs again with the whole budget to itself.
pub(crate) fn scan(reader: RunReader<'_>, level: u8) -> Result<ProgramOutput, AttemptFailure> {
    let advice = "use fewer groups or shorter windows, give a rank or an ordered call keys that divide its rows, or raise \
                  worker.memory_bytes_max";
    crate::stages::within_memory(reader, ["a window function", advice], || try_scan(reader, level))
}

/// Why a scan ends early.
enum ScanStop {
    Window(WindowError),
    Memory(OverBudget),
    Attempt(AttemptFailure),
}

impl From<WindowError> for ScanStop {
    fn from(error: WindowError) -> Self {
        Self::Window(error)
    }
}

fn try_scan(reader: RunReader<'_>, level: u8) -> Result<Result<ProgramOutput, OverBudget>, AttemptFailure> {
    let (pass, unit) = (pass_of(reader.task, level)?, reader.task.first_row);
    let scan = pass.scans.iter().find(|scan| scan.partitions.contains(&unit));
    let scan = scan.ok_or_else(|| RunError::Input("a scan came for a partition that the job does not have".into()))?;
    let mut sources = reader.runs_of(Stage::Window(level, WindowStep::Arguments)).to_vec();
    if scan.is_reversed {
        sources.reverse();
    }
    let read = |take: ChunkSink<'_, ScanStop>| {
        reader.read_all(&sources, &|_, index, run| index.read_chunks(run, unit..unit + 1), |chunks| {
            for chunk in chunks {
                take(&chunk.map_err(ScanStop::Attempt)?)?;
            }
            Ok(())
        })
    };
    let (mut run, mut charge) = (ChunkWriter::new(reader), None);
    let scanned = PartitionScan::new(pass, scan)?.run(&read, &mut |values, bytes| {
        reader.task.control.check().map_err(|reason| ScanStop::Attempt(RunError::from(reason).into()))?;
        run.write(values).map_err(ScanStop::Attempt)?;
        drop(charge.take());
        charge = Some(reader.memory.charge(bytes).map_err(ScanStop::Memory)?);
        Ok(())
    });
    match scanned {
        Ok(()) => Ok(Ok(output_without_rows(run.finish()?))),
        Err(ScanStop::Memory(over)) => Ok(Err(over)),
        Err(ScanStop::Attempt(failure)) => Err(failure),
        Err(ScanStop::Window(error)) => {
            let Some(code) = error.code() else { return Err(error.into()) };
            // Report the error as a failed row, so that the job reports the lowest failing partition regardless of
            // timing.
            let errors = vec![RowError::new(unit, code, error.to_string())];
            Ok(Ok(ProgramOutput { failed: 1, errors, ..output_without_rows(Bytes::new()) }))
        }
    }
}

struct ChunkWriter<'a> {
    run: NewRun<'a>,
    task: &'a ShardTask,
    index: RunIndex,
    segment: Vec<u8>,
}

impl<'a> ChunkWriter<'a> {
    fn new(RunReader { task, exchange, .. }: RunReader<'a>) -> Self {
        let run = exchange.store.begin_run(&task.job.spec.queue.namespace, task.lease.job.owner());
        Self { run, task, index: RunIndex::default(), segment: Vec::new() }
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
        // The failure has no code, so the shard is retried: another worker may have space.
        let appended = self
            .run
            .append(Bytes::copy_from_slice(&self.segment))
            .inspect_err(|error| tracing::warn!(%error, "no space for a run"));
        self.segment.clear();
        appended.map_err(|error| AttemptFailure::new(error.to_string(), None))
    }

    /// Finishes the run, and returns the shard's output, which identifies the run or is empty if the run has no data.
    fn finish(mut self) -> Result<Bytes, AttemptFailure> {
        let (index, run) = self.index.encode(self.task.first_row);
        if run.index_offset == 0 {
            return Ok(Bytes::new());
        }
        self.segment.extend(index);
        self.flush()?;
        self.task.run_bytes.add(self.run.written());
        self.run.finish(run);
        Ok(postcard::to_stdvec(&run).map_err(|error| RunError::Input(error.to_string()))?.into())
    }
}
