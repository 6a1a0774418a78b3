//! The commit and abort stages: add the files of a job to their dataset, or remove them.

use crate::sink::position_of;
use crate::task::{AttemptFailure, OpenJob, output_without_rows};
use bytes::Bytes;
use quipu_calc::estimates::estimates_of_files;
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_dataset::{DatasetError, SharedStorage, WorkerRun};
use quipu_node::objects::ObjectError;
use quipu_spec::dataset::ShardFiles;
use quipu_spec::error::Code;
use std::io::ErrorKind;

fn run_of(job: &OpenJob, storage: &SharedStorage) -> Result<WorkerRun, AttemptFailure> {
    let sink = job.sink.get().ok_or_else(|| RunError::Input("a commit came for a job without a sink".into()))?;
    Ok(WorkerRun::new(&job.spec, &sink.dataset, storage, &job.limits)?)
}

/// Fails a job before it writes files that could not be committed.
pub(crate) fn check(job: &OpenJob, first_row: u64, storage: &SharedStorage) -> Result<(), AttemptFailure> {
    if !job.spec.worker_commits() {
        return Ok(());
    }
    // The other executors wait for the result, instead of sending the same requests.
    let mut has_passed = job.sink_checked.lock();
    if !*has_passed {
        run_of(job, storage)?.check_before_shard(first_row)?;
        *has_passed = true;
    }
    Ok(())
}

/// Commits the files in `file_list`. The output lists them as the manifest does.
pub(crate) fn commit(
    job: &OpenJob,
    file_list: &[u8],
    storage: &SharedStorage,
) -> Result<ProgramOutput, AttemptFailure> {
    run_of(job, storage)?.recheck(file_list)?;
    let committed = run_of(job, storage)?.commit(file_list).map_err(|error| {
        let failure = AttemptFailure::from(error);
        // The files of an embedded cluster cannot have gone to other storage.
        let may_be_lost = failure.code == Some(Code::CommitRefused) && storage.is_confined();
        let missing_files = if may_be_lost { missing_positions(job, file_list, storage) } else { None };
        AttemptFailure { missing_files, ..failure }
    })?;
    output_of(&ShardFiles { estimates: estimates_of_files(file_list), ..committed }, 1)
}

/// Returns the positions of the files that are missing, if they are all that prevents the commit.
fn missing_positions(job: &OpenJob, file_list: &[u8], storage: &SharedStorage) -> Option<Vec<u64>> {
    let paths = run_of(job, storage).ok()?.missing_files(file_list).ok()?;
    let mut positions = Vec::from_iter(paths.iter().filter_map(|path| position_of(path)));
    positions.dedup();
    (!positions.is_empty()).then_some(positions)
}

/// Fails if the dataset that this worker sees now lacks the commit that it has made.
pub(crate) fn confirm(job: &OpenJob, storage: &SharedStorage) -> Result<(), AttemptFailure> {
    if run_of(job, storage)?.is_committed()? {
        return Ok(());
    }
    Err(AttemptFailure::new("the manifest lacks the run after its commit; the storage has changed".into(), None))
}

/// Fences the run and removes its files. If the run is committed, the output lists them instead of being empty.
pub(crate) fn abort(job: &OpenJob, storage: &SharedStorage) -> Result<ProgramOutput, AttemptFailure> {
    match run_of(job, storage)?.abort()? {
        Some(committed) => output_of(&committed, 1),
        None => Ok(output_without_rows(Bytes::new())),
    }
}

/// Handles a failed merge. A new leader repeats the merge stage even if the commit has already removed its inputs.
pub(crate) fn unless_committed(
    failure: AttemptFailure,
    ranges: usize,
    job: &OpenJob,
    storage: &SharedStorage,
) -> Result<ProgramOutput, AttemptFailure> {
    let is_committed = job.spec.worker_commits() && run_of(job, storage)?.is_committed()?;
    if is_committed { output_of(&ShardFiles::default(), ranges) } else { Err(failure) }
}

fn output_of(files: &ShardFiles, lines: usize) -> Result<ProgramOutput, AttemptFailure> {
    let line = serde_json::to_string(files).map_err(|error| RunError::Input(error.to_string()))? + "\n";
    Ok(output_without_rows(line.repeat(lines).into()))
}

/// Returns the code of an error that every attempt would have. Such errors do not count against a worker.
fn final_code(error: &DatasetError) -> Option<Code> {
    match error {
        DatasetError::Cleanup(error) => final_code(error),
        DatasetError::Object { error: ObjectError::Unavailable(_), .. } | DatasetError::Contended { .. } => None,
        DatasetError::InvalidOptions { .. } => Some(Code::BadField),
        DatasetError::Object { .. } => Some(Code::UrlNotAllowed),
        DatasetError::Read { error, .. } | DatasetError::Write { error, .. } => match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => Some(Code::UrlNotAllowed),
            ErrorKind::InvalidFilename | ErrorKind::NotADirectory | ErrorKind::IsADirectory => Some(Code::BadField),
            _ => None,
        },
        _ => Some(Code::CommitRefused),
    }
}

impl From<DatasetError> for AttemptFailure {
    fn from(error: DatasetError) -> Self {
        let hint = error.hint().map(|hint| format!("; {hint}")).unwrap_or_default();
        Self::new(format!("{:.600}{hint}", error.to_string()), final_code(&error))
    }
}
