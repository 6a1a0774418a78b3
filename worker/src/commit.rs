//! The commit and abort stages: add the files of a job to their dataset, or remove them.

use crate::sink::position_of;
use crate::task::{AttemptFailure, OpenJob, ShardTask, output_without_rows};
use bytes::Bytes;
use quipu_calc::estimates::estimates_of_files;
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_dataset::{DatasetError, SharedStorage, WorkerRun};
use quipu_node::objects::{ObjectError, concurrently, is_url};
use quipu_spec::dataset::ShardFiles;
use quipu_spec::error::Code;
use std::io::ErrorKind;

fn run_of(job: &OpenJob, storage: &SharedStorage) -> Result<WorkerRun, AttemptFailure> {
    let sink = job.sink.get().ok_or_else(|| RunError::Input("a commit came for a job without a sink".into()))?;
    Ok(WorkerRun::new(&job.spec, &sink.dataset, storage, &job.limits)?)
}

/// Returns the rows of `compute` if the job's commit will be allowed, so that the job fails before it writes any files.
/// An object store is asked while the rows are computed.
pub(crate) fn checked<T>(
    task: &ShardTask,
    storage: &SharedStorage,
    compute: impl FnOnce() -> Result<T, AttemptFailure>,
) -> Result<T, AttemptFailure> {
    let ShardTask { job, first_row, .. } = task;
    if !job.spec.worker_commits() || job.sink_checked.try_lock().is_some_and(|has_passed| *has_passed) {
        return compute();
    }
    if job.sink.get().is_some_and(|sink| is_url(&sink.dataset.folder)) {
        let (rows, allowed) = concurrently(compute, || check(job, *first_row, storage));
        return allowed.and(rows);
    }
    check(job, *first_row, storage)?;
    compute()
}

fn check(job: &OpenJob, first_row: u64, storage: &SharedStorage) -> Result<(), AttemptFailure> {
    // Hold the lock during the check, so that other executors wait for its result instead of sending the same requests.
    let mut has_passed = job.sink_checked.lock();
    if !*has_passed {
        run_of(job, storage)?.check_before_shard(first_row)?;
        *has_passed = true;
    }
    Ok(())
}

/// Commits the files in `file_list`. Returns an output that lists the files as they appear in the manifest.
pub(crate) fn commit(
    job: &OpenJob,
    file_list: &[u8],
    nested_mounts: Vec<String>,
    storage: &SharedStorage,
) -> Result<ProgramOutput, AttemptFailure> {
    run_of(job, storage)?.recheck(file_list)?;
    let committed = run_of(job, storage)?.with_nested_mounts(nested_mounts).commit(file_list).map_err(|error| {
        let failure = AttemptFailure::from(error);
        // Only a real cluster looks for missing files: an embedded cluster cannot have written them to other storage.
        let may_be_lost = failure.code == Some(Code::CommitRefused) && storage.is_confined();
        let missing_files = if may_be_lost { missing_positions(job, file_list, storage) } else { None };
        AttemptFailure { missing_files, ..failure }
    })?;
    output_of(&ShardFiles { estimates: estimates_of_files(file_list), ..committed }, 1)
}

/// Returns the positions of the missing files, if nothing else prevents the commit.
fn missing_positions(job: &OpenJob, file_list: &[u8], storage: &SharedStorage) -> Option<Vec<u64>> {
    let paths = run_of(job, storage).ok()?.missing_files(file_list).ok()?;
    let mut positions = Vec::from_iter(paths.iter().filter_map(|path| position_of(path)));
    positions.dedup();
    (!positions.is_empty()).then_some(positions)
}

/// Checks that the commit that this worker just made is visible in the dataset.
pub(crate) fn confirm(job: &OpenJob, storage: &SharedStorage) -> Result<(), AttemptFailure> {
    if run_of(job, storage)?.is_committed()? {
        return Ok(());
    }
    Err(AttemptFailure::new("the manifest lacks the run after its commit; the storage has changed".into(), None))
}

/// Prevents any later commit of the run, and removes its files. Returns an empty output, or the list of the run's files
/// if it was already committed.
pub(crate) fn abort(
    job: &OpenJob,
    nested_mounts: Vec<String>,
    storage: &SharedStorage,
) -> Result<ProgramOutput, AttemptFailure> {
    match run_of(job, storage)?.with_nested_mounts(nested_mounts).abort()? {
        Some(committed) => output_of(&committed, 1),
        None => Ok(output_without_rows(Bytes::new())),
    }
}

/// Returns `failure` for a failed merge, unless the job is already committed. A new leader repeats the merge stage even
/// if the commit has already removed the stage's inputs.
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

/// Returns the error code if every attempt of this worker would fail with this error.
fn final_code(error: &DatasetError) -> Option<Code> {
    match error {
        DatasetError::Cleanup(error) => final_code(error),
        DatasetError::Object { error: ObjectError::Unavailable(_), .. } | DatasetError::Contended { .. } => None,
        DatasetError::InvalidOptions { .. } => Some(Code::BadField),
        DatasetError::Object { .. } => Some(Code::UrlNotAllowed),
        DatasetError::Read { error, .. } | DatasetError::Write { error, .. } => match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::CrossesDevices => {
                Some(Code::UrlNotAllowed)
            }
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
