//! A worker's part in the stages of a job: it indexes byte ranges, and writes and merges runs of groups or rows.

use crate::sink::{self, ShardWriter};
use crate::task::{AttemptFailure, JobSink, OpenJob, ShardTask, output_without_rows};
use bytes::Bytes;
use quipu_calc::budget::{Charge, OverBudget};
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_calc::reduce::{GroupFileIndex, ReduceError, group_file};
use quipu_calc::table::TableFile;
use quipu_calc::table::dataset::range_index::{RangeIndex, index_range};
use quipu_calc::table::dataset::{PartBytes, Pieces};
use quipu_dataset::SharedStorage;
use quipu_dataset::encode::RunSorter;
use quipu_net::wire::FileRange;
use quipu_spec::block::RowError;
use quipu_spec::dataset::ByteRanges;
use quipu_spec::error::Code;
use quipu_spec::stage::{GroupFile, KeyRange};
use std::io;
use std::sync::{Arc, PoisonError};

/// Memory for the cached indexes of one job's files. Further ones are read for each key range.
const INDEX_BYTES_MAX: usize = 64 << 20;
const RANGE_ADVICE: &str = "give fewer --file-rows, and keys that differ within their first 200 bytes";

/// Finds the records in a byte range.
pub(crate) fn index_file(task: &ShardTask, file: TableFile, range: &FileRange) -> Result<ProgramOutput, RunError> {
    let (file, bytes) = (PartBytes::File(Arc::new(file)), range.offset..range.offset.saturating_add(range.len));
    let index = index_range(&file, task.job.schema()?, bytes, &|| task.control.check().is_ok());
    let index = index.map_err(|error| RunError::of_file(&range.path, error))?;
    index_output(task, index.as_ref().map(std::slice::from_ref))
}

/// Finds the records in byte ranges of a dataset's files.
pub(crate) fn index_pieces(task: &ShardTask, pieces: &Pieces) -> Result<ProgramOutput, RunError> {
    index_output(task, pieces.index(task.job.schema()?, &|| task.control.check().is_ok()).as_deref())
}

fn index_output(task: &ShardTask, indexes: Option<&[RangeIndex]>) -> Result<ProgramOutput, RunError> {
    task.control.check()?;
    Ok(output_without_rows(postcard::to_stdvec(&indexes).map_err(|error| RunError::Input(error.to_string()))?.into()))
}

fn too_large(over: OverBudget) -> AttemptFailure {
    AttemptFailure {
        reason: format!("a key range needs more memory than a worker has: {over}; {RANGE_ADVICE}"),
        code: over.is_final().then_some(Code::WorkerMemory),
    }
}

/// Runs a step of the job's sort, and charges the memory that it reserves. If other shards hold that memory, it runs again
/// alone. `advice` says what to do if the memory is too small even then.
fn with_sorter<T>(
    (task, memory): (&ShardTask, &RunMemory),
    advice: &str,
    step: impl Fn(&RunSorter<'_>, &mut dyn FnMut(usize) -> io::Result<()>) -> io::Result<T>,
) -> Result<T, AttemptFailure> {
    let failed = |error| AttemptFailure { reason: format!("sort the rows: {error}"), code: Some(Code::BadField) };
    let sorter = RunSorter::new(&task.job.spec, task.job.program().map_err(RunError::from)?).map_err(failed)?;
    let is_over = || task.control.check().is_err();
    let attempt = || {
        let (mut charge, mut over) = (memory.charge(0)?, None);
        let done = step(&sorter, &mut |bytes| {
            over = memory.resize(&mut charge, bytes as u64).err();
            if over.is_some() || is_over() { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
        });
        over.map_or(Ok(done), Err)
    };
    let mut done = {
        let _entered = memory.enter();
        attempt()
    };
    if done.as_ref().is_err_and(|over| !over.is_final()) {
        let _alone = memory.enter_alone(is_over);
        done = attempt();
    }
    task.control.check().map_err(RunError::from)?;
    let too_small = |over: OverBudget| AttemptFailure {
        reason: format!("sorting needs more memory than a worker has: {over}; {advice}"),
        code: over.is_final().then_some(Code::WorkerMemory),
    };
    done.map_err(too_small)?.map_err(failed)
}

fn path_of(sink: &JobSink, file: &GroupFile) -> String {
    sink::temporary_path(sink, &format!("{:016x}-{:016x}.groups", file.first_row, file.checksum))
}

/// Writes the groups or rows in `output` as a sorted file, and returns an output that summarises them.
pub(crate) fn write_run(
    task: &ShardTask,
    sink: &JobSink,
    mut output: ProgramOutput,
    storage: &SharedStorage,
    memory: &RunMemory,
) -> Result<ProgramOutput, AttemptFailure> {
    let damaged = |error: ReduceError| AttemptFailure { reason: error.to_string(), code: Some(error.code()) };
    let run = match task.job.spec.sorts_rows() {
        true => {
            // The sort charges the output anew, so that shards which wait for each other hold no charges.
            output.charge = None;
            with_sorter((task, memory), "raise worker.memory_bytes_max", |sorter, reserve| {
                sorter.sort(&output.bytes, task.first_row, reserve)
            })?
        }
        false => group_file(&output.bytes, task.first_row).map_err(damaged)?,
    };
    let Some((file, summary)) = run else {
        return Ok(ProgramOutput { bytes: Bytes::new(), charge: None, ..output });
    };
    let mut files = ShardWriter::new(task, sink, storage);
    files.put(&path_of(sink, &summary.file), &file)?;
    files.sync()?;
    Ok(ProgramOutput { bytes: summary.to_bytes().into(), charge: None, ..output })
}

/// Merges consecutive ranges of keys, up to the first that fails. The output has one line of files for each.
pub(crate) fn merge(
    task: &ShardTask,
    ranges: &[KeyRange],
    storage: &SharedStorage,
    memory: &RunMemory,
) -> Result<ProgramOutput, AttemptFailure> {
    let sink =
        task.job.sink.get().ok_or_else(|| RunError::Input("a key range came for a job without a sink".into()))?;
    let (mut files, mut lines) = (ShardWriter::new(task, sink, storage), Vec::new());
    for (number, range) in (task.first_row..).zip(ranges) {
        let input = RangeInput { task, sink, range, storage, memory };
        match if task.job.spec.sorts_rows() { Ok(merge_rows(&input)?) } else { merge_groups(&input)? } {
            Ok(rows) => lines.extend_from_slice(&sink::write_rows(&mut files, number, [&[], &rows], memory)?),
            Err(error) => {
                // As a failed row, so that the job reports the first range that fails, whichever fails soonest.
                let errors = vec![RowError::new(number, error.code(), error.to_string())];
                return Ok(ProgramOutput { failed: 1, errors, ..output_without_rows(Bytes::new()) });
            }
        }
    }
    files.sync()?;
    Ok(output_without_rows(lines.into()))
}

/// The files that have a range of keys.
struct RangeInput<'a> {
    task: &'a ShardTask,
    sink: &'a JobSink,
    range: &'a KeyRange,
    storage: &'a SharedStorage,
    memory: &'a RunMemory,
}

impl RangeInput<'_> {
    /// Passes each file to `take`, which returns the bytes of memory that it holds in all.
    fn read(
        &self,
        mut take: impl FnMut(&dyn ByteRanges, &GroupFileIndex) -> Result<u64, ReduceError>,
    ) -> Result<Charge, AttemptFailure> {
        let Self { task, sink, range, storage, memory } = *self;
        let mut charge = memory.charge(0).map_err(too_large)?;
        for file in &range.files {
            task.control.check().map_err(RunError::from)?;
            let path = path_of(sink, file);
            // Without a code: another worker, or a later attempt, may be able to read it.
            let unreadable = |error: &dyn std::fmt::Display| AttemptFailure {
                reason: format!("read the temporary file {}{path}: {error}", sink.dataset.folder),
                code: None,
            };
            let bytes = sink::open(sink, storage, &path).map_err(|error| unreadable(&error))?;
            let held = index_of(&task.job, &*bytes, file).and_then(|index| take(&*bytes, &index));
            memory.resize(&mut charge, held.map_err(|error| unreadable(&error))?).map_err(too_large)?;
        }
        Ok(charge)
    }
}

/// Returns the sorted rows of a range.
fn merge_rows(input: &RangeInput<'_>) -> Result<Vec<u8>, AttemptFailure> {
    let (mut runs, mut held) = (Vec::new(), 0);
    input.read(|file, index| {
        let run = index.read_range(file, input.range)?;
        held += run.len() as u64;
        runs.push(run);
        Ok(held)
    })?;
    with_sorter((input.task, input.memory), RANGE_ADVICE, |sorter, reserve| sorter.merge(&runs, reserve))
}

/// Returns the rows of the groups in a range, or the error of a group.
fn merge_groups(input: &RangeInput<'_>) -> Result<Result<Vec<u8>, ReduceError>, AttemptFailure> {
    let (program, memory) = (input.task.job.program().map_err(RunError::from)?, input.memory);
    let mut reducers = program.reducers().cloned();
    let groups = (reducers.as_mut().and_then(|reducers| reducers.groups()))
        .ok_or_else(|| RunError::Input("a key range came for a job without groups".into()))?;
    let mut charge = input.read(|file, index| groups.read_range(file, index, input.range))?;
    let (mut rows, mut over) = (Vec::new(), None);
    let written = program.result_shape().write_groups(groups, memory.budget().max(), &mut |bytes| {
        over = memory.grow(&mut charge, bytes.len() as u64).err();
        rows.extend_from_slice(bytes);
        if over.is_some() { Err(ReduceError::ResultTooLarge(rows.len() as u64)) } else { Ok(()) }
    });
    over.map_or(Ok(written.map(|()| rows)), |over| Err(too_large(over)))
}

fn index_of(job: &OpenJob, bytes: &dyn ByteRanges, file: &GroupFile) -> Result<Arc<GroupFileIndex>, ReduceError> {
    let cache = || job.group_indexes.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(index) = cache().0.get(&file.checksum) {
        return Ok(Arc::clone(index));
    }
    let index = Arc::new(GroupFileIndex::read(bytes, file)?);
    let (indexes, cached_bytes) = &mut *cache();
    if *cached_bytes < INDEX_BYTES_MAX && indexes.insert(file.checksum, Arc::clone(&index)).is_none() {
        *cached_bytes += index.memory_bytes();
    }
    Ok(index)
}
