//! A worker's part in the stages of a job: it indexes byte ranges, and writes and merges runs of groups or rows.

use crate::exchange::RunReader;
use crate::serial_merge;
use crate::sink::{self, ShardWriter};
use crate::task::{AttemptFailure, JobSink, ShardTask, output_without_rows};
use bytes::Bytes;
use quipu_calc::budget::{Charge, OverBudget};
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_calc::reduce::{GroupReducers, JobReducers, ReduceError, group_file};
use quipu_calc::table::TableFile;
use quipu_calc::table::dataset::range_index::{RangeIndex, index_range};
use quipu_calc::table::dataset::{PartBytes, PartSlices};
use quipu_dataset::encode::RunSorter;
use quipu_net::wire::{FileRange, RunBytes};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use quipu_spec::job::ResultEstimates;
use quipu_spec::stage::{KeyRange, Stage};
use std::io;
use std::sync::Arc;

const RANGE_ADVICE: &str = "give fewer --file-rows, or leave out --direct. Keys that agree in their first 200 bytes are \
                            never split: put the part that differs first, as a key of its own";

/// Finds the records in a byte range.
pub(crate) fn index_file(task: &ShardTask, file: TableFile, range: &FileRange) -> Result<ProgramOutput, RunError> {
    let (file, bytes) = (PartBytes::File(Arc::new(file)), range.offset..range.offset.saturating_add(range.len));
    let index = index_range(&file, task.job.schema()?, bytes, &|| task.control.check().is_ok());
    let index = index.map_err(|error| RunError::from_file_error(&range.path, error))?;
    index_output(task, index.as_ref().map(std::slice::from_ref))
}

/// Finds the records in byte ranges of a dataset's files.
pub(crate) fn index_spans(task: &ShardTask, spans: &PartSlices) -> Result<ProgramOutput, RunError> {
    index_output(task, spans.index(task.job.schema()?, &|| task.control.check().is_ok()).as_deref())
}

fn index_output(task: &ShardTask, indexes: Option<&[RangeIndex]>) -> Result<ProgramOutput, RunError> {
    task.control.check()?;
    Ok(output_without_rows(postcard::to_stdvec(&indexes).map_err(|error| RunError::Input(error.to_string()))?.into()))
}

/// Runs `step`, which charges the memory budget. If it fails because other shards hold the memory, it runs again with
/// the whole budget to itself. If even that is too little, the error names the `subject` and gives `advice`.
pub(crate) fn within_memory<T>(
    RunReader { task, memory, .. }: RunReader<'_>,
    [subject, advice]: [&str; 2],
    step: impl Fn() -> Result<Result<T, OverBudget>, AttemptFailure>,
) -> Result<T, AttemptFailure> {
    let mut done = {
        let _entered = memory.enter();
        step()?
    };
    if done.as_ref().is_err_and(|over| !over.is_final()) {
        let _alone = memory.enter_alone(|| task.control.check().is_err());
        done = step()?;
    }
    done.map_err(|over| too_large(over, [subject, advice]))
}

pub(crate) fn too_large(over: OverBudget, [subject, advice]: [&str; 2]) -> AttemptFailure {
    let reason = format!("{subject} needs more memory than a worker has: {over}; {advice}");
    AttemptFailure::new(reason, over.is_final().then_some(Code::WorkerMemory))
}

fn range_too_large(over: OverBudget) -> AttemptFailure {
    too_large(over, ["a key range", RANGE_ADVICE])
}

/// Runs a step of the job's sort, and charges the memory that it reserves.
pub(crate) fn with_sorter<T>(
    reader: RunReader<'_>,
    advice: &str,
    step: impl Fn(&RunSorter<'_>, &mut dyn FnMut(usize) -> io::Result<()>) -> io::Result<T>,
) -> Result<T, AttemptFailure> {
    let RunReader { task, memory, .. } = reader;
    let failed = |error| AttemptFailure::new(format!("sort the rows: {error}"), Some(Code::BadField));
    let sorter = RunSorter::new(&task.job.spec, task.job.program().map_err(RunError::from)?).map_err(failed)?;
    within_memory(reader, ["sorting", advice], || {
        let (mut charge, mut over) = (memory.charge(0).map_err(range_too_large)?, None);
        let done = step(&sorter, &mut |bytes| {
            over = memory.resize(&mut charge, bytes as u64).err();
            if over.is_some() || task.control.check().is_err() { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
        });
        task.control.check().map_err(RunError::from)?;
        over.map_or_else(|| done.map(Ok).map_err(failed), |over| Ok(Err(over)))
    })
}

/// Returns the row at which a shard must end if its `output` is too large to sort. The remaining rows go to a new
/// shard.
pub(crate) fn earlier_end(RunReader { task, memory, .. }: RunReader<'_>, output: &ProgramOutput) -> Option<u64> {
    let spec = &task.job.spec;
    // A shard that is recomputed or verified must not end early, because all its attempts must cover the same rows.
    let may_end = spec.selects_rows() && Stage::from_id(task.lease.job).is_none() && spec.queue.verify_permille == 0;
    let parts = RunSorter::estimated_bytes(output.bytes.len() as u64, output.rows).div_ceil(memory.budget().max());
    (may_end && parts > 1 && output.rows > BLOCK_ROWS)
        .then(|| task.first_row + (output.rows / parts / BLOCK_ROWS).max(1) * BLOCK_ROWS)
}

/// Keeps the groups or rows in `output` as a sorted run, and returns an output that summarises them.
pub(crate) fn write_run(
    reader: RunReader<'_>,
    sink: &JobSink,
    mut output: ProgramOutput,
) -> Result<ProgramOutput, AttemptFailure> {
    let RunReader { task, exchange, storage, .. } = reader;
    let damaged = |error: ReduceError| AttemptFailure::new(error.to_string(), Some(error.code()));
    let run = if task.job.spec.selects_rows() {
        // Release the output's memory charge, so that shards that wait for memory hold none and cannot deadlock. The
        // sort charges the output again.
        output.charge = None;
        with_sorter(reader, "raise worker.memory_bytes_max", |sorter, reserve| {
            sorter.sort(&output.bytes, task.first_row, reserve)
        })?
    } else {
        group_file(&output.bytes, task.first_row).map_err(damaged)?
    };
    let Some((bytes, summary)) = run.map(|(bytes, summary)| (Bytes::from(bytes), summary)) else {
        return Ok(ProgramOutput { bytes: Bytes::new(), charge: None, ..output });
    };
    let hold = || {
        let mut run = exchange.store.begin_run(&task.job.spec.queue.namespace, task.lease.job.owner());
        run.append(bytes.clone()).inspect_err(|error| tracing::debug!(%error, "a run goes to the output's storage"))?;
        task.run_bytes.add(run.written());
        run.finish(summary.file);
        io::Result::Ok(())
    };
    // Write a recomputed run to the output's storage, which outlives this worker. A job then finishes even if it runs
    // longer than any worker lives.
    let was_lost = Stage::from_id(task.lease.job) == Some(Stage::Rows);
    if was_lost || !exchange.is_reachable() || hold().is_err() {
        let mut files = ShardWriter::new(task, sink, storage, reader.memory);
        files.put(&sink::run_path(sink, &summary.file), vec![bytes.clone()])?;
        files.sync()?;
        let written = bytes.len() as u64;
        task.run_bytes.add(RunBytes { written, spilled: written, ..RunBytes::default() });
    }
    Ok(ProgramOutput { bytes: summary.to_bytes().into(), charge: None, ..output })
}

/// Merges key ranges, and writes them as files. The output has one JSON line per range that lists its files, or the
/// error of the lowest range that fails. A serial merge outputs a single line for all ranges.
pub(crate) fn merge(reader: RunReader<'_>, ranges: &[KeyRange]) -> Result<ProgramOutput, AttemptFailure> {
    let RunReader { task, storage, memory, .. } = reader;
    let sink =
        task.job.sink.get().ok_or_else(|| RunError::Input("a key range came for a job without a sink".into()))?;
    let all = reader.runs_of(Stage::Rows);
    let source = |first_row: &u64| all.binary_search_by_key(first_row, |source| source.run.first_row).map(|at| all[at]);
    // Merge the ranges whose runs are all local first, while the runs of other workers are being fetched.
    let mut order = Vec::from_iter(ranges.iter().enumerate());
    let is_serial = task.job.spec.merges_serially();
    if !is_serial {
        order.sort_by_cached_key(|(_, range)| {
            range.runs.iter().flat_map(source).any(|source| !reader.is_local(&source))
        });
    }
    let reads =
        order.iter().flat_map(|(_, range)| range.runs.iter().map(|run| source(run).map(|source| (source, *range))));
    let (sources, wanted): (Vec<_>, Vec<_>) =
        reads.collect::<Result<_, _>>().map_err(|_| RunError::Input("a key range came without its runs".into()))?;
    let (mut files, mut lines, mut errors) =
        (ShardWriter::new(task, sink, storage, memory), vec![Bytes::new(); ranges.len()], Vec::new());
    reader.read_all(&sources, &|read, index, run| index.read_range(run, wanted[read]), |parts| {
        for (position, range) in order.into_iter().take(if is_serial { 1 } else { usize::MAX }) {
            let reduces = task.job.spec.reduces();
            let merged = if is_serial && reduces {
                serial_merge::ordered_groups(reader, ranges, parts)?
            } else if is_serial {
                Ok((serial_merge::first_rows(reader, parts)?, ResultEstimates::default()))
            } else if reduces {
                merge_groups(reader, &mut parts.take(range.runs.len()))?
            } else {
                Ok((merge_rows(reader, &mut parts.take(range.runs.len()))?, ResultEstimates::default()))
            };
            match merged {
                Ok((rows, estimates)) => {
                    lines[position] = sink::write_rows(&mut files, range.number, &[], rows.into(), estimates, memory)?;
                }
                Err(error) => errors.push(RowError::new(range.number, error.code(), error.to_string())),
            }
        }
        Ok::<_, AttemptFailure>(())
    })?;
    if let Some(first) = errors.into_iter().min_by_key(|error| error.row) {
        return Ok(ProgramOutput { failed: 1, errors: vec![first], ..output_without_rows(Bytes::new()) });
    }
    files.sync()?;
    Ok(output_without_rows(lines.concat().into()))
}

/// An iterator that yields, for each run, its entries within one key range.
pub(crate) type RangeParts<'a> = &'a mut dyn Iterator<Item = Result<Bytes, AttemptFailure>>;

/// The encoded result rows of the merged groups with their estimates, or the error of a group that failed.
pub(crate) type MergedGroups = Result<(Vec<u8>, ResultEstimates), ReduceError>;

/// Returns the sorted rows of a range.
fn merge_rows(reader: RunReader<'_>, parts: RangeParts<'_>) -> Result<Vec<u8>, AttemptFailure> {
    let (mut runs, mut charge) = (Vec::new(), reader.memory.charge(0).map_err(range_too_large)?);
    for part in parts {
        let part = part?;
        reader.memory.grow(&mut charge, part.len() as u64).map_err(range_too_large)?;
        runs.push(part);
    }
    drop(charge);
    with_sorter(reader, RANGE_ADVICE, |sorter, reserve| sorter.merge(&runs, reserve))
}

/// Reads the groups of a key range. Returns them with their charge against the memory budget.
pub(crate) fn read_groups(
    reader: RunReader<'_>,
    parts: RangeParts<'_>,
) -> Result<(Box<GroupReducers>, Charge), AttemptFailure> {
    let (program, memory) = (reader.task.job.program().map_err(RunError::from)?, reader.memory);
    let Some(JobReducers::Groups(mut groups)) = program.reducers().cloned() else {
        return Err(RunError::Input("a key range came for a job without groups".into()).into());
    };
    let mut charge = memory.charge(0).map_err(range_too_large)?;
    for part in parts {
        let held =
            groups.add_entries(part?).map_err(|error| AttemptFailure::new(format!("merge a run: {error}"), None))?;
        memory.resize(&mut charge, held).map_err(range_too_large)?;
    }
    Ok((groups, charge))
}

/// Merges the groups of a range.
fn merge_groups(reader: RunReader<'_>, parts: RangeParts<'_>) -> Result<MergedGroups, AttemptFailure> {
    let (program, memory) = (reader.task.job.program().map_err(RunError::from)?, reader.memory);
    let (groups, mut charge) = read_groups(reader, parts)?;
    let (mut rows, mut over) = (Vec::new(), None);
    let written = program.result_shape().write_groups(&groups, memory.budget().max(), None, &mut |bytes| {
        over = memory.grow(&mut charge, bytes.len() as u64).err();
        rows.extend_from_slice(bytes);
        if over.is_some() { Err(ReduceError::ResultTooLarge(rows.len() as u64)) } else { Ok(()) }
    });
    let merged = written.map(|estimates| (rows, ResultEstimates { is_direct: true, ..estimates }));
    over.map_or(Ok(merged), |over| Err(range_too_large(over)))
}
