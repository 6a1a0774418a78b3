//! A worker's part in window functions: it partitions their arguments, scans partitions, and gives shards their values.

use crate::exchange::{HeldWindows, NewRun, RunReader};
use crate::task::{AttemptFailure, ShardTask, output_without_rows};
use bytes::Bytes;
use quipu_calc::budget::OverBudget;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{ProgramInput, ProgramOutput, RunError};
use quipu_calc::reduce::RunIndex;
use quipu_calc::windows::WindowPass;
use quipu_dataset::windows::{
    ChunkSink, FAILURES_KEY, HeldArguments, HeldValues, KeyedChunks, PartitionScan, ScanInput, ShardArguments,
    WindowError, failures_of, value_keys, values_within,
};
use quipu_net::wire::RunSource;
use quipu_spec::block::RowError;
use quipu_spec::stage::{Stage, StageRun, WindowStep};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Chunks are appended to a run in batches of this many bytes.
const SEGMENT_BYTES: usize = 256 << 10;
/// The key of the chunk that identifies arguments that are held as columns.
const HELD_KEY: u64 = FAILURES_KEY + 1;
/// One scan reads all partitions at once if its groups take at most this much memory. They then stay in the
/// processor's cache, and the scan costs less than dividing the rows.
const WHOLE_SCAN_BYTES_MAX: u64 = 4 << 20;

impl From<WindowError> for AttemptFailure {
    fn from(error: WindowError) -> Self {
        Self::new(error.to_string(), None)
    }
}

pub(crate) fn pass_of(task: &ShardTask, level: u8) -> Result<&WindowPass, RunError> {
    let pass = task.job.program()?.window_passes().get(usize::from(level));
    pass.ok_or_else(|| RunError::Input("a stage came for window functions that the job does not have".into()))
}

/// Returns the columns of a level, if this worker runs all stages. A verified job always has runs, because the master
/// compares their checksums.
fn held_windows(RunReader { task, exchange, .. }: RunReader<'_>, level: u8) -> Option<Arc<HeldWindows>> {
    let queue = &task.job.spec.queue;
    (exchange.is_embedded() && queue.verify_permille == 0)
        .then(|| exchange.store.windows(&queue.namespace, task.lease.job.owner(), level))
}

/// Returns all lookups that these rows of the shard need, in the order of their names.
pub(crate) fn lookups(
    reader: RunReader<'_>,
    rows: &Range<u64>,
    input: &ProgramInput,
) -> Result<Vec<Arc<LoadedLookup>>, AttemptFailure> {
    let (task, stage) = (reader.task, Stage::from_id(reader.task.lease.job).unwrap_or(Stage::Rows));
    let read = |sources: &[RunSource], keys: Range<u64>| -> Result<Vec<Bytes>, AttemptFailure> {
        reader.read_all(sources, &|_, index, run| index.read_chunks(run, keys.clone()), |chunks| chunks.collect())
    };
    let mut all = BTreeMap::from_iter(task.job.spec.lookups.keys().zip(task.lookups.iter().cloned()));
    let program = task.job.program().map_err(RunError::from)?;
    let may_copy = stage == Stage::Rows && !program.window_passes().is_empty();
    let rows = &if may_copy { program.evaluated_rows(rows, input)? } else { rows.clone() };
    let passes = program.window_passes().iter().zip(0..);
    for (pass, level) in passes.take_while(|(_, level)| Stage::Window(*level, WindowStep::Scan) < stage) {
        let [arguments, values] =
            [WindowStep::Arguments, WindowStep::Scan].map(|step| reader.runs_of(Stage::Window(level, step)));
        let failures = failures_of(&read(arguments, FAILURES_KEY..FAILURES_KEY + 1)?)?;
        for scan in &pass.scans {
            let mut runs =
                Vec::from_iter(values.iter().copied().filter(|source| scan.partitions.contains(&source.run.first_row)));
            let mut columns = Vec::new();
            if let Some(held) = held_windows(reader, level) {
                columns.extend(held.whole_scan(scan.partitions.start).get().cloned().flatten());
                let partitions = held.values.lock();
                columns.extend(partitions.range(scan.partitions.clone()).map(|(_, values)| Arc::clone(values)));
                runs.retain(|source| !partitions.contains_key(&source.run.first_row));
            }
            let chunks = read(&runs, value_keys(scan, rows))?;
            all.insert(&scan.name, values_within(scan, rows, (&chunks, &columns), &failures)?);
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

/// Stores the window function arguments that a shard has computed. Failed rows are reported only later, when
/// the job's regular shards reach them.
pub(crate) fn keep_arguments(
    reader: RunReader<'_>,
    level: u8,
    mut arguments: ShardArguments,
) -> Result<ProgramOutput, AttemptFailure> {
    let (pass, mut run) = (pass_of(reader.task, level)?, ChunkWriter::new(reader));
    arguments.output.errors.iter_mut().for_each(|error| pass.name_call(error));
    if reader.task.job.spec.fails_with(arguments.output.failed) {
        return Ok(ProgramOutput { charge: None, ..arguments.output });
    }
    if let Some(held) = held_windows(reader, level)
        && let Some(columns) = HeldArguments::new(pass, &arguments, &held.budget)?
    {
        // The columns stay in memory, but the master expects a run from every accepted shard. Write a placeholder run
        // with only the failures and the row count.
        run.write(arguments.failure_chunks()?)?;
        run.write(vec![(HELD_KEY, arguments.output.rows.to_le_bytes().into())])?;
        held.arguments.lock().insert(run.id(), Arc::new(columns));
    } else {
        run.write(arguments.partition(pass)?)?;
    }
    Ok(ProgramOutput { bytes: run.finish()?, errors: Vec::new(), charge: None, ..arguments.output })
}

/// Computes the window function values of a partition, and stores them. If other shards hold the needed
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

/// Scans all partitions at once. Returns `None` if that takes too much memory or fails; the scans of the partitions then
/// report any error.
fn scan_whole(
    reader: RunReader<'_>,
    scan: PartitionScan<'_>,
    shards: &[Option<Arc<HeldArguments>>],
) -> Option<Arc<HeldValues>> {
    let shards = shards.iter().map(Option::as_ref).collect::<Option<Vec<_>>>()?;
    let _charge = reader.memory.charge(WHOLE_SCAN_BYTES_MAX).ok()?;
    let read = |take: ChunkSink<'_, Option<WindowError>>| {
        shards.iter().try_for_each(|arguments| take(ScanInput::Held(arguments, None)))
    };
    let scanned = scan.run(&read, &mut |chunks, bytes| {
        let continues = chunks.is_empty() && bytes <= WHOLE_SCAN_BYTES_MAX && reader.task.control.check().is_ok();
        if continues { Ok(()) } else { Err(None) }
    });
    scanned.ok()?.map(Arc::new)
}

fn try_scan(reader: RunReader<'_>, level: u8) -> Result<Result<ProgramOutput, OverBudget>, AttemptFailure> {
    let (pass, unit) = (pass_of(reader.task, level)?, reader.task.first_row);
    let scan = pass.scans.iter().find(|scan| scan.partitions.contains(&unit));
    let scan = scan.ok_or_else(|| RunError::Input("a scan came for a partition that the job does not have".into()))?;
    let mut sources = reader.runs_of(Stage::Window(level, WindowStep::Arguments)).to_vec();
    if scan.is_reversed {
        sources.reverse();
    }
    let held = held_windows(reader, level);
    let begin = || PartitionScan::new(pass, scan).map(|scan| scan.holding(held.as_ref().map(|held| &held.budget)));
    let shards = Vec::from_iter(sources.iter().map(|source| held.as_ref()?.arguments.lock().get(&source.run).cloned()));
    if let Some(held) = &held
        && scan.order.is_empty()
        && !scan.keys.is_empty()
        && held.whole_scan(scan.partitions.start).get_or_init(|| scan_whole(reader, begin().ok()?, &shards)).is_some()
    {
        return Ok(Ok(output_without_rows(Bytes::new())));
    }
    shards.iter().flatten().try_for_each(|arguments| arguments.prepare(scan))?;
    let sources = Vec::from_iter(sources.iter().zip(&shards).filter(|(_, held)| held.is_none()).map(|(run, _)| *run));
    let read = |take: ChunkSink<'_, ScanStop>| {
        reader.read_all(&sources, &|_, index, run| index.read_chunks(run, unit..unit + 1), |chunks| {
            shards.iter().try_for_each(|shard| match shard {
                Some(arguments) => take(ScanInput::Held(arguments, Some(unit))),
                None => {
                    chunks.next().map_or(Ok(()), |chunk| take(ScanInput::Encoded(&chunk.map_err(ScanStop::Attempt)?)))
                }
            })
        })
    };
    let (mut run, mut charge) = (ChunkWriter::new(reader), None);
    // Without keys there is one partition, so the other slots of an embedded worker have nothing to do.
    let threads = if held.is_some() && scan.keys.is_empty() { reader.exchange.store.slots } else { 1 };
    let scanned = begin()?.with_threads(threads).run(&read, &mut |values, bytes| {
        reader.task.control.check().map_err(|reason| ScanStop::Attempt(RunError::from(reason).into()))?;
        run.write(values).map_err(ScanStop::Attempt)?;
        drop(charge.take());
        reader.memory.fit_large(bytes);
        charge = Some(reader.memory.charge(bytes).map_err(ScanStop::Memory)?);
        Ok(())
    });
    match scanned {
        Ok(values) => {
            if let Some((held, values)) = held.zip(values) {
                held.values.lock().insert(unit, Arc::new(values));
            }
            Ok(Ok(output_without_rows(run.finish()?)))
        }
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

    /// Returns the id that the run would have if no more data were written to it.
    fn id(&self) -> StageRun {
        self.index.encode(self.task.first_row).1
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
