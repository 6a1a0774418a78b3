//! Guards each attempt against storage that has changed since the master probed it, and tells a fault of this worker's
//! storage from a fault of the job.

use crate::task::{AttemptFailure, ShardTask, TaskInput};
use quipu_calc::program::{ProgramInput, ProgramOutput};
use quipu_calc::table::dataset::Pieces;
use quipu_dataset::SharedStorage;
use quipu_node::files::SharedFolders;
use quipu_node::probe::ProbedStorage;
use quipu_spec::error::Code;
use quipu_spec::job::{JobKind, TableInput};
use quipu_spec::stage::Stage;
use quipu_spec::storage::{PinnedInput, StorageFault, StorageProblem, normalized_folder};
use std::sync::Arc;

pub(crate) fn probed(storage: &SharedStorage) -> ProbedStorage {
    let (inputs, outputs) = (storage.folders.clone(), storage.output_folders.clone());
    ProbedStorage { inputs, outputs, stores: Arc::clone(&storage.stores), checks_urls: true }
}

/// Runs an attempt. Its result counts only if the output was on the lease's mount both before and after it.
pub(crate) fn guarded(
    task: &ShardTask,
    storage: &Arc<SharedStorage>,
    execute: impl FnOnce() -> Result<ProgramOutput, AttemptFailure>,
) -> Result<ProgramOutput, AttemptFailure> {
    // An embedded worker has the storage of its master.
    if storage.folders == SharedFolders::Any {
        return execute();
    }
    let own = probed(storage);
    let sink = task.job.sink.get().filter(|sink| !sink.only_compares);
    let folder = sink.map(|sink| normalized_folder(&sink.dataset.folder));
    let output_fault = |problem| AttemptFailure::storage(StorageFault::Output(problem));
    let check_mount = || match folder.as_ref().map(|folder| own.mount(folder)).transpose() {
        Ok(Some(mount)) if task.mount.as_deref() != Some(&mount) => Err(output_fault(StorageProblem::Remounted)),
        found => found.map(drop).map_err(output_fault),
    };
    check_mount()?;
    let result = execute();
    check_mount()?;
    let may_be_storage = |failure: &AttemptFailure| {
        let codes = [Code::TableChanged, Code::UnreadableTable, Code::UrlNotAllowed];
        failure.lost.is_none() && !task.control.is_cancelled() && failure.code.is_none_or(|code| codes.contains(&code))
    };
    if result.as_ref().is_err_and(may_be_storage) {
        if let Some((input, problem)) = own.read(inputs_of(task, storage)) {
            return Err(AttemptFailure::storage(StorageFault::Input(input, problem)));
        }
        // A full disk or an unreachable store is the same for all workers, and counts as a failed attempt.
        if let Some(Err(problem @ StorageProblem::Denied(_))) = folder.map(|folder| own.check_writable(&folder)) {
            return Err(output_fault(problem));
        }
    }
    result
}

/// Returns the files and objects that a shard reads in place.
fn inputs_of(task: &ShardTask, storage: &Arc<SharedStorage>) -> Vec<PinnedInput> {
    let is_dataset = matches!(task.job.spec.kind, JobKind::Map { input: TableInput::Dataset(_), .. });
    let has_pieces =
        is_dataset && Stage::of(task.lease.job).is_none_or(|stage| stage == Stage::Index || stage.reads_rows());
    match &task.input {
        TaskInput::File(range) | TaskInput::Unindexed(range) => {
            vec![PinnedInput::File { path: range.path.clone(), version: range.version }]
        }
        TaskInput::Here(ProgramInput::Records(list)) if has_pieces => {
            let pieces = Pieces::parse(list, storage.clone());
            pieces.iter().flat_map(Pieces::part_places).filter_map(PinnedInput::from_place).collect()
        }
        _ => Vec::new(),
    }
}
