//! Guards each attempt against storage that has changed since the master probed it, and distinguishes a fault of this
//! worker's storage from a fault of the job.
//!
//! A directory is recognized by its mount, and a bucket by the worker's marker file in it. Checking the marker file
//! takes a request, so ordinary shards skip it: the commit detects if their files went to another store.

use crate::commit;
use crate::task::{AttemptFailure, ShardTask, TaskInput};
use quipu_calc::program::{ProgramInput, ProgramOutput};
use quipu_calc::table::dataset::PartSlices;
use quipu_dataset::{SharedStorage, listings};
use quipu_node::files::SharedDirs;
use quipu_node::probe::ProbedStorage;
use quipu_spec::error::Code;
use quipu_spec::job::{JobKind, TableInput};
use quipu_spec::stage::Stage;
use quipu_spec::storage::{PinnedInput, StorageFault, StorageNeeds, StorageProblem, normalized_dir};
use std::sync::Arc;

pub(crate) fn probed(storage: &SharedStorage) -> ProbedStorage {
    let (inputs, outputs) = (storage.folders.clone(), storage.output_folders.clone());
    ProbedStorage { inputs, outputs, stores: Arc::clone(&storage.stores), checks_urls: true, list: listings }
}

/// Runs an attempt. Its result is accepted only if the output directory is on the storage that the lease names, both
/// before and after the attempt.
pub(crate) fn guarded(
    task: &ShardTask,
    storage: &Arc<SharedStorage>,
    execute: impl Fn() -> Result<ProgramOutput, AttemptFailure>,
) -> Result<ProgramOutput, AttemptFailure> {
    // An embedded worker needs no check, because it shares its master's storage.
    if storage.folders == SharedDirs::Any {
        return execute().map_err(|failure| finalize_if_unreadable(failure, task, storage));
    }
    let own = probed(storage);
    let sink = if task.job.is_recheck { None } else { task.job.sink.get() };
    let dir = sink.map(|sink| normalized_dir(&sink.dataset.folder));
    let output_fault = |problem| AttemptFailure::storage(StorageFault::Output(problem));
    let (stage, proof) = (Stage::from_id(task.lease.job), task.proof.as_deref());
    let check_mount = || match dir.as_ref().map(|dir| own.mount(dir)).transpose() {
        Ok(Some(mount)) if proof.is_none_or(|proof| proof.mount != mount) => {
            Err(output_fault(StorageProblem::Remounted))
        }
        found => found.map(drop).map_err(output_fault),
    };
    // Check the bucket's marker file only for commits and aborts, which decide the job's outcome, and for recomputed
    // shards, which have few retries.
    let needs_mark = matches!(stage, Some(Stage::Rows | Stage::Commit | Stage::Abort));
    let has_mark = || match (&dir, proof.and_then(|proof| proof.mark)) {
        (Some(dir), Some((probe, number))) if needs_mark => own.has_bucket_mark(dir, probe, number),
        _ => Ok(true),
    };
    let check_mark = || match has_mark() {
        Ok(true) => Ok(()),
        Ok(false) => Err(output_fault(StorageProblem::Remounted)),
        Err(StorageProblem::Io(reason)) => {
            Err(AttemptFailure::new(format!("check the output's storage: {reason:.400}"), None))
        }
        Err(problem) => Err(output_fault(problem)),
    };
    check_mount()?;
    check_mark()?;
    let mut result = execute();
    if result.as_ref().is_err_and(|failure| failure.code == Some(Code::TableChanged)) {
        // The file system may have cached an earlier version of a file. The probe refreshes that cache.
        let mut files = inputs_of(task, storage);
        files.retain(|input| matches!(input, PinnedInput::File { .. }));
        if !files.is_empty() && own.read(files).is_none() {
            result = execute();
        }
    }
    check_mount()?;
    if result.is_ok() {
        check_mark()?;
        // Confirm the commit, because the storage may have been swapped and swapped back between the checks before and
        // after the attempt.
        if stage == Some(Stage::Commit) && dir.is_some() {
            commit::confirm(&task.job, storage)?;
        }
    } else if !task.control.is_cancelled() && has_mark() == Ok(false) {
        return Err(output_fault(StorageProblem::Remounted));
    }
    let may_be_storage = |failure: &AttemptFailure| {
        let codes = [Code::TableChanged, Code::UnreadableTable, Code::UrlNotAllowed];
        failure.lost.is_none() && !task.control.is_cancelled() && failure.code.is_none_or(|code| codes.contains(&code))
    };
    if result.as_ref().is_err_and(may_be_storage) {
        if let Some((input, problem)) = own.read(inputs_of(task, storage)) {
            return Err(AttemptFailure::storage(StorageFault::Input(input, problem)));
        }
        // Only denied access is a fault of this worker. A full disk or an unreachable store affects all workers, and
        // counts as an ordinary failed attempt.
        if let Some(Err(problem @ StorageProblem::Denied(_))) = dir.map(|dir| own.check_writable(&dir)) {
            return Err(output_fault(problem));
        }
    }
    result
}

/// Makes the failure of an embedded worker final if an input file was deleted or may no longer be read. No other worker
/// could read the file, so retries would only end in `poison_shard`.
fn finalize_if_unreadable(failure: AttemptFailure, task: &ShardTask, storage: &Arc<SharedStorage>) -> AttemptFailure {
    if failure.code.is_some() || failure.lost.is_some() || task.control.is_cancelled() {
        return failure;
    }
    let mut files = inputs_of(task, storage);
    files.retain(|input| matches!(input, PinnedInput::File { .. }));
    match probed(storage).read(files) {
        Some((_, StorageProblem::Missing | StorageProblem::Denied(_) | StorageProblem::BadPath(_))) => {
            AttemptFailure { code: Some(Code::UnreadableTable), ..failure }
        }
        _ => failure,
    }
}

/// Returns the files and objects that a shard reads in place.
fn inputs_of(task: &ShardTask, storage: &Arc<SharedStorage>) -> Vec<PinnedInput> {
    let is_dataset = matches!(task.job.spec.kind, JobKind::Map { input: TableInput::Dataset(_), .. });
    let has_spans =
        is_dataset && Stage::from_id(task.lease.job).is_none_or(|stage| stage == Stage::Index || stage.reads_rows());
    match &task.input {
        TaskInput::File(range) | TaskInput::Unindexed(range) => {
            vec![PinnedInput::File { path: range.path.clone(), version: range.version }]
        }
        TaskInput::Here(ProgramInput::Records(list)) if has_spans => {
            let spans = PartSlices::parse(list, storage.clone());
            spans.iter().flat_map(PartSlices::part_locations).filter_map(PinnedInput::from_location).collect()
        }
        // The lease of a scanned shard does not name its files.
        TaskInput::Here(ProgramInput::Scanned(_)) => match &task.job.spec.kind {
            JobKind::Map { input: TableInput::Dataset(dataset), .. } => {
                dataset.parts.iter().filter_map(|part| PinnedInput::from_location(&part.place)).collect()
            }
            _ => StorageNeeds::from_spec(&task.job.spec).inputs,
        },
        _ => Vec::new(),
    }
}
