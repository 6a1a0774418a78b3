//! A worker's part in the stages of a job: it indexes byte ranges, and writes and merges files of groups.

use crate::sink;
use crate::task::{AttemptFailure, JobSink, OpenJob, ShardTask, output_without_rows};
use bytes::Bytes;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_calc::reduce::{GroupFileIndex, ReduceError, group_file};
use quipu_calc::table::TableFile;
use quipu_calc::table::range_index::index_range;
use quipu_dataset::SharedStorage;
use quipu_net::wire::FileRange;
use quipu_spec::block::RowError;
use quipu_spec::dataset::ByteRanges;
use quipu_spec::error::Code;
use quipu_spec::stage::{GroupFile, KeyRange};
use std::sync::{Arc, PoisonError};

/// Memory for the cached indexes of one job's files. Further ones are read for each key range.
const INDEX_BYTES_MAX: usize = 64 << 20;

/// Finds the records in a byte range.
pub(crate) fn index(task: &ShardTask, file: &TableFile, range: &FileRange) -> Result<ProgramOutput, RunError> {
    let bytes = range.offset..range.offset.saturating_add(range.len);
    let index = index_range(file, task.job.schema()?, bytes, &|| task.control.check().is_ok());
    task.control.check()?;
    let index = index.map_err(|error| RunError::of_file(&range.path, error))?;
    Ok(output_without_rows(postcard::to_stdvec(&index).map_err(|error| RunError::Input(error.to_string()))?.into()))
}

fn path_of(sink: &JobSink, file: &GroupFile) -> String {
    sink::temporary_path(sink, &format!("{:016x}-{:016x}.groups", file.first_row, file.checksum))
}

/// Writes the groups in `output` as a file, and returns an output that summarises them.
pub(crate) fn write_groups(
    task: &ShardTask,
    sink: &JobSink,
    output: ProgramOutput,
    storage: &SharedStorage,
) -> Result<ProgramOutput, AttemptFailure> {
    let damaged = |error: ReduceError| AttemptFailure { reason: error.to_string(), code: Some(error.code()) };
    let Some((file, summary)) = group_file(&output.bytes, task.first_row).map_err(damaged)? else {
        return Ok(ProgramOutput { bytes: Bytes::new(), charge: None, ..output });
    };
    sink::put(task, sink, storage, &path_of(sink, &summary.file), &file)?;
    Ok(ProgramOutput { bytes: summary.to_bytes().into(), charge: None, ..output })
}

/// Merges consecutive ranges of keys, up to the first that fails. The output has one line of files for each.
pub(crate) fn merge(
    task: &ShardTask,
    ranges: &[KeyRange],
    storage: &SharedStorage,
    memory: &RunMemory,
) -> Result<ProgramOutput, AttemptFailure> {
    let mut lines = Vec::new();
    for numbered in (task.first_row..).zip(ranges) {
        let output = merge_range(task, numbered, storage, memory)?;
        if output.failed > 0 {
            return Ok(output);
        }
        lines.extend_from_slice(&output.bytes);
    }
    Ok(output_without_rows(lines.into()))
}

/// Merges a range of keys from all files that have it, and writes its rows as files of the dataset.
fn merge_range(
    task: &ShardTask,
    (number, range): (u64, &KeyRange),
    storage: &SharedStorage,
    memory: &RunMemory,
) -> Result<ProgramOutput, AttemptFailure> {
    let program = task.job.program().map_err(RunError::from)?;
    let mut reducers = program.reducers().cloned();
    let (groups, sink) = (reducers.as_mut().and_then(|reducers| reducers.groups()).zip(task.job.sink.get()))
        .ok_or_else(|| RunError::Input("a key range came for a job that writes no groups".into()))?;
    let too_large = |limit: &dyn std::fmt::Display, is_final: bool| AttemptFailure {
        reason: format!("a range of groups needs more memory than a worker has: {limit}; give fewer --file-rows"),
        code: is_final.then_some(Code::WorkerMemory),
    };
    let mut charge = memory.charge(0).map_err(|over| too_large(&over, false))?;
    for file in &range.files {
        task.control.check().map_err(RunError::from)?;
        let path = path_of(sink, file);
        // Without a code: another worker, or a later attempt, may be able to read it.
        let unreadable = |error: &dyn std::fmt::Display| AttemptFailure {
            reason: format!("read the groups in {}{path}: {error}", sink.dataset.folder),
            code: None,
        };
        let bytes = sink::open(sink, storage, &path).map_err(|error| unreadable(&error))?;
        let held = index_of(&task.job, &*bytes, file).and_then(|index| groups.read_range(&*bytes, &index, range));
        let held = held.map_err(|error| unreadable(&error))?;
        memory.resize(&mut charge, held).map_err(|over| too_large(&over, over.is_final()))?;
    }
    let (mut rows, mut over) = (Vec::new(), None);
    let written = program.result_shape().write_groups(groups, memory.budget().max(), &mut |bytes| {
        over = memory.grow(&mut charge, bytes.len() as u64).err();
        rows.extend_from_slice(bytes);
        if over.is_some() { Err(ReduceError::ResultTooLarge(rows.len() as u64)) } else { Ok(()) }
    });
    if let Some(over) = over {
        return Err(too_large(&over, over.is_final()));
    }
    if let Err(error) = written {
        // As a failed row, so that the job reports the first range that fails, whichever fails soonest.
        let errors = vec![RowError::new(number, error.code(), error.to_string())];
        return Ok(ProgramOutput { failed: 1, errors, ..output_without_rows(Bytes::new()) });
    }
    drop((reducers, charge));
    Ok(output_without_rows(sink::write_rows(task, sink, number, [&[], &rows], storage, memory)?))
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
