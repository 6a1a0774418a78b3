//! Direct writes: workers write a job's files, and one worker commits or aborts them.

use super::{DatasetWriter, OutputTarget, RunOrigin, UntypedColumns, WriteOptions, empty_results};
use crate::dir::layout::{is_final_path, staged_path, unconditional_markers};
use crate::dir::{DatasetDir, Manifest};
use crate::error::DatasetError;
use crate::storage::SharedStorage;
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::{Codec, ColumnarFile, Source};
use quipu_node::files::SharedDirs;
use quipu_node::objects::{ObjectError, is_url};
use quipu_spec::dataset::{CommitMode, DatasetCommit, DatasetSink, ShardFiles, directory_of, run_of};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, TableInput};
use std::collections::HashSet;
use std::io::{BufReader, Read};
use std::sync::Arc;
use uuid::Uuid;

impl WriteOptions {
    /// Sets `spec.sink` and `spec.commit`, which tell workers where to write and how to commit. Only an embedded
    /// cluster uses `run` as the run's ID.
    fn set_sink(&self, spec: &mut JobSpec, dir: &str, mode: CommitMode, codec: Option<Codec>, run: &str) {
        let codec = Codec::NAMES.into_iter().find(|(_, known)| Some(*known) == codec);
        spec.sink = Some(DatasetSink {
            folder: dir.to_owned(),
            run: run.to_owned(),
            partition_by: self.partition_by.clone(),
            file_rows: self.file_rows,
            compression: codec.map(|(name, _)| name.to_owned()),
        });
        spec.commit = Some(DatasetCommit { mode, unsafe_commit: self.unsafe_commit, ..DatasetCommit::default() });
    }
}

/// Computes the value of [`JobSpec::copied_group_rows`] from the footer of the job's input file, if the input is a
/// shared file.
pub fn copied_group_rows(spec: &JobSpec, dirs: &SharedDirs, limits: &FormulaLimits) -> Option<u64> {
    let JobKind::Map { input: TableInput::Shared { path, .. }, schema, .. } = &spec.kind else { return None };
    if !spec.copy_chunks || spec.reduces() {
        return None;
    }
    let file = ColumnarFile::open(schema.format, Source::file(dirs.open(None, path.as_ref()).ok()?).ok()?).ok()?;
    JobProgram::compile(spec, limits, TierChoice::Auto).ok()?.copied_group_rows(&file)
}

impl OutputTarget {
    /// Changes `spec` so that workers write and commit its results. This process needs no access to the directory.
    pub fn delegate(&self, spec: &mut JobSpec, codec: Option<Codec>) {
        self.options.set_sink(spec, &self.location, self.mode, codec, "");
        spec.output_read = self.overwritten_read().or(spec.output_read.take());
        spec.copied_group_rows = copied_group_rows(spec, &SharedDirs::Any, &self.limits);
    }
}

impl DatasetWriter {
    /// Changes `spec` so that workers write and commit its results, if the options ask for a direct write.
    pub fn set_sink(&self, spec: &mut JobSpec) {
        if self.options.direct {
            self.options.set_sink(spec, &self.dir.root, self.mode, Some(self.splitter.codec), &self.run.id);
            spec.output_read = if self.mode.replaces_rows() { self.read.clone() } else { None };
            spec.copied_group_rows = copied_group_rows(spec, &SharedDirs::Any, &self.limits);
        }
    }

    /// Checks that this client sees the commit of a direct write whose result is `file_list`. All workers may agree on
    /// other storage than the client's.
    pub(super) fn confirm_direct(&self, file_list: &[u8]) -> Result<(), DatasetError> {
        let shards = serde_json::Deserializer::from_slice(file_list).into_iter::<ShardFiles>().map_while(Result::ok);
        let mut files = Vec::from_iter(shards.flat_map(|shard| shard.files));
        files.dedup_by(|one, other| directory_of(&one.path) == directory_of(&other.path));
        // A partition may be on a mount that the worker lacks. Look in the order in which a file moves: staged,
        // published, and then replaced in the manifest.
        let lacks = |path: &str| self.dir.lacks_local_file(&staged_path(path)) && self.dir.lacks_local_file(path);
        let missing = files.iter().find(|file| lacks(&file.path));
        // The job has succeeded, so a failure to read the manifest must not make its user repeat it.
        let Ok(manifest) = self.dir.manifest().map(|seen| seen.manifest) else { return Ok(()) };
        let unknown = files.first().filter(|file| run_of(&file.path).is_some_and(|run| !manifest.has_committed(run)));
        let missing = missing.filter(|file| manifest.paths().any(|path| path == file.path));
        let Some(file) = unknown.or(missing) else { return Ok(()) };
        Err(DatasetError::InvalidData {
            message: format!("a worker committed {}, which is not there", self.dir.at(&file.path)),
            hint: Some(
                "the rows are in the workers' storage, unless the dataset was deleted since; --direct needs storage that \
                 this machine and all workers share",
            ),
        })
    }

    /// Returns whether the relative `path` is the final name of one of this run's files.
    fn is_own(&self, path: &str) -> bool {
        is_final_path(path) && run_of(path) == Some(&self.run.id)
    }

    fn read_file_list(&mut self, file_list: &mut dyn Read) -> Result<(), DatasetError> {
        self.plan_columns();
        for shard in serde_json::Deserializer::from_reader(BufReader::new(file_list)).into_iter() {
            let ShardFiles { files, mut types, .. } =
                shard.map_err(|error| DatasetError::FileList(error.to_string()))?;
            if let Some(foreign) = files.iter().find(|file| !self.is_own(&file.path)) {
                return Err(DatasetError::FileList(format!("{:?} is not a file of this run", foreign.path)));
            }
            self.run.files.extend(files);
            self.run.types.append(&mut types);
        }
        Ok(())
    }

    /// If the run has no files, writes one file without rows, so that the dataset still has a schema.
    fn write_empty_file(&mut self) -> Result<(), DatasetError> {
        if self.run.files.is_empty() {
            let no_header =
                |error: &dyn std::fmt::Display| DatasetError::data(format!("no worker had a row, and here: {error}"));
            let mut spec = self.spec.clone();
            self.options.set_sink(&mut spec, &self.dir.root, self.mode, Some(self.splitter.codec), &self.run.id);
            let program =
                JobProgram::compile(&spec, &self.limits, TierChoice::Auto).map_err(|error| no_header(&error))?;
            self.write_files(&empty_results(&program).map_err(|error| no_header(&error))?[..])?;
        }
        Ok(())
    }
}

/// A dataset run that a worker commits. Several attempts may commit it, even concurrently, and the run is still added
/// only once. Its methods block.
pub struct WorkerRun(DatasetWriter);

impl WorkerRun {
    /// Creates a handle to the run that the job `spec` writes to `sink`.
    ///
    /// # Errors
    /// If the worker may not write to the sink's URL.
    pub fn new(
        spec: &JobSpec,
        sink: &DatasetSink,
        storage: &SharedStorage,
        limits: &FormulaLimits,
    ) -> Result<Self, DatasetError> {
        let dir = DatasetDir::for_worker(sink, storage)?;
        let DatasetCommit { mode, unsafe_commit, .. } = spec.commit.unwrap_or_default();
        let partition_by = sink.partition_by.clone();
        let options = WriteOptions { partition_by, direct: true, unsafe_commit, ..WriteOptions::default() };
        let (location, stores) = (sink.folder.clone(), Arc::clone(&storage.stores));
        let (origin, limits) = (RunOrigin { sort: spec.sort.clone(), ..RunOrigin::default() }, limits.clone());
        let target = OutputTarget {
            location,
            options,
            mode,
            read: Vec::new(),
            empty_columns: UntypedColumns::default(),
            input_files: HashSet::new(),
            key: None,
            origin,
            stores,
            limits,
        };
        let codec = sink.compression.as_deref().and_then(Codec::named).unwrap_or(Codec::Snappy);
        let mut writer = DatasetWriter::new(target, JobSpec { sort: Vec::new(), ..spec.clone() }, codec);
        writer.dir.dirs = dir.dirs;
        writer.is_on_worker = true;
        writer.run.id.clone_from(&sink.run);
        Ok(Self(writer))
    }

    /// Makes the run refuse to change the given directories of the dataset, which are mount points on other nodes.
    /// This worker may lack such a mount, and would change the directory beneath it.
    #[must_use]
    pub fn with_nested_mounts(mut self, points: Vec<String>) -> Self {
        self.0.dir.nested_mounts = points;
        self
    }

    /// Fails if the run was aborted, or if the directory's current contents do not allow the run.
    pub fn check(&self) -> Result<(), DatasetError> {
        let DatasetWriter { dir, run, .. } = &self.0;
        if dir.is_marked_aborted(&run.id)? && !self.is_committed()? {
            return Err(dir.aborted(&run.id));
        }
        self.0.check().map(drop)
    }

    /// Runs [`Self::check`] before a worker's first shard, which begins at `first_row`. In an object store and for an
    /// append, only the job's first shard lists the directory.
    pub fn check_before_shard(mut self, first_row: u64) -> Result<(), DatasetError> {
        self.0.lists_other_files = first_row == 0 || !(is_url(&self.0.dir.root) || self.0.mode == CommitMode::Append);
        self.check()
    }

    /// Repeats [`Self::check`] before `file_list` is committed. If the dataset is in an object store and some worker
    /// has written a file, that worker passed [`Self::check_before_shard`], so the checks that the commit itself makes
    /// are skipped.
    pub fn recheck(&self, file_list: &[u8]) -> Result<(), DatasetError> {
        let mut shards =
            serde_json::Deserializer::from_slice(file_list).into_iter::<ShardFiles>().map_while(Result::ok);
        if is_url(&self.0.dir.root) && shards.any(|shard| !shard.files.is_empty()) {
            return self.0.check_conditions();
        }
        self.check()
    }

    /// Returns whether an attempt has committed this run, or an earlier run with the same identity.
    pub fn is_committed(&self) -> Result<bool, DatasetError> {
        self.0.is_in(&self.0.dir.manifest()?.manifest)
    }

    /// Commits and publishes the files in `file_list`, which has one [`ShardFiles`] per line. Returns the run's files in the
    /// dataset. The run must have passed [`Self::check`] or [`Self::recheck`].
    pub fn commit(mut self, mut file_list: &[u8]) -> Result<ShardFiles, DatasetError> {
        let manifest = if self.is_committed()? {
            self.0.publish(&Manifest::default())?
        } else {
            self.0.read_file_list(&mut file_list)?;
            self.0.write_empty_file()?;
            // If the commit fails, remove leftover files: the run may have been aborted meanwhile, and this attempt may
            // have written files after the abort.
            self.announce_and_commit().inspect_err(|_| drop(self.0.dir.reclaim()))?
        };
        Ok(self.files_in(&manifest))
    }

    /// Commits the run. If an abort could not stop the commit, a marker makes it wait for the outcome.
    fn announce_and_commit(&mut self) -> Result<Manifest, DatasetError> {
        if !self.0.dir.is_unconditional {
            return self.0.commit();
        }
        let marker = format!("{}{}", unconditional_markers(&self.0.run.id), Uuid::new_v4());
        let committed = self.0.dir.mark(&marker).and_then(|()| self.0.commit());
        if !self.0.may_count {
            // Content withdraws the marker, and needs no permission to delete. If this fails, an abort reports the
            // outcome as unknown.
            let _ = self.0.dir.put(&marker, b"withdrawn", &self.0.run.id);
        }
        committed
    }

    /// Returns the paths in `file_list` whose files must be written again before the run can be committed.
    ///
    /// # Errors
    /// If the commit would be refused even after the missing files are written again.
    pub fn missing_files(mut self, mut file_list: &[u8]) -> Result<Vec<String>, DatasetError> {
        self.0.read_file_list(&mut file_list)?;
        self.check()?;
        let missing = self.0.missing_paths()?;
        Ok(if self.is_committed()? { Vec::new() } else { missing })
    }

    /// Ends the run of a job that has failed or was cancelled. No attempt can commit it afterwards, and its files are removed.
    /// If it is already committed, completes its publication instead, and returns its files in the dataset.
    ///
    /// # Errors
    /// [`DatasetError::Cleanup`] if the run is committed. After any other error, the call may be repeated.
    pub fn abort(self) -> Result<Option<ShardFiles>, DatasetError> {
        // The enclosing dataset forbids writing here, so no attempt wrote anything to abort. Writing an abort marker
        // would create directories inside that dataset.
        if self.0.is_off_limits() {
            return Ok(None);
        }
        let DatasetWriter { dir, run, .. } = &self.0;
        let runs = std::slice::from_ref(&run.id);
        if dir.fence(runs)?.has_committed(&run.id)
            || (dir.is_unconditional && dir.await_unconditional_commit(&run.id)?)
        {
            return Ok(Some(self.files_in(&self.0.publish(&Manifest::default())?)));
        }
        // The outcome is certain even if hidden objects stay. The next writer that may delete them does so.
        let mut failures = dir.reconcile(runs)?.into_iter().filter(|(path, error)| {
            is_final_path(path) || !matches!(error, DatasetError::Object { error: ObjectError::Denied(_), .. })
        });
        failures.find(|(path, _)| run_of(path) == Some(&run.id)).map_or(Ok(None), |(_, error)| Err(error))
    }

    fn files_in(&self, manifest: &Manifest) -> ShardFiles {
        let own = manifest.run_like(&self.0.run.id).cloned();
        own.map(|run| ShardFiles { files: run.files, types: run.types, ..ShardFiles::default() }).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_node::config::LimitsConfig;
    use quipu_node::files::SharedDirs;
    use serde_json::json;
    use std::fs;
    use std::path::Path;

    fn file_of(run: u8) -> String {
        format!("quipu-{run:032x}-0.csv")
    }

    /// Commits a run of one file. Returns the number of files that it has in the dataset.
    fn commit(root: &Path, run: u8, mode: &str) -> Result<usize, DatasetError> {
        let limits = LimitsConfig::default();
        let outputs = SharedDirs::Below(vec![root.into()]);
        let storage = SharedStorage { output_folders: outputs, ..SharedStorage::for_user(&limits) };
        let sink = json!({ "folder": format!("{}/", root.display()), "run": format!("{run:032x}") });
        let kind = json!({ "eval": { "formulas": [] } });
        let spec = json!({ "kind": kind, "format": "csv", "sink": sink, "commit": { "mode": mode } });
        let spec: JobSpec = serde_json::from_value(spec).unwrap();
        let list = json!({ "files": [{ "path": file_of(run), "rows": 0, "bytes": 0, "blake3": "" }] }).to_string();
        let run = WorkerRun::new(&spec, spec.sink.as_ref().unwrap(), &storage, &limits.formula)?;
        run.check()?;
        Ok(run.commit(list.as_bytes())?.files.len())
    }

    fn with_files(runs: u8) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        (0..runs).for_each(|run| fs::write(root.path().join(file_of(run)), "").unwrap());
        root
    }

    fn committed(root: &Path) -> Vec<String> {
        let dir = crate::DatasetDir::new(root.to_str().unwrap(), &LimitsConfig::default()).unwrap();
        let mut paths = Vec::from_iter(dir.manifest().unwrap().manifest.paths().map(str::to_owned));
        assert!(paths.iter().all(|path| root.join(path).exists()));
        paths.sort();
        paths
    }

    #[test]
    fn concurrent_commit_attempts_append_each_run_once() {
        let directory = with_files(2);
        let root = directory.path();
        std::thread::scope(|scope| {
            for run in [0, 1, 0, 1, 0, 1] {
                scope.spawn(move || assert_eq!(commit(root, run, "append").unwrap(), 1));
            }
        });
        assert_eq!(committed(root), [0, 1].map(file_of));
    }

    #[test]
    fn late_commit_attempt_does_not_undo_an_overwrite() {
        let directory = with_files(3);
        let root = directory.path();
        (0..3).for_each(|run| assert_eq!(commit(root, run, "overwrite").unwrap(), 1));
        fs::write(root.join(file_of(0)), "").unwrap();
        assert_eq!(commit(root, 0, "overwrite").unwrap(), 0);
        assert_eq!(committed(root), [file_of(2)]);
        assert!(!root.join(file_of(0)).exists());
    }

    #[test]
    fn refused_runs_leave_dataset_unchanged() {
        let directory = with_files(2);
        let root = directory.path();
        assert_eq!([commit(root, 0, "create").unwrap(), commit(root, 0, "create").unwrap()], [1, 1]);
        assert!(commit(root, 1, "create").unwrap_err().to_string().contains("holds a dataset already"));
        assert!(commit(root, 2, "overwrite").unwrap_err().to_string().contains("is not there"));
        assert_eq!(committed(root), [file_of(0)]);
        fs::File::create(root.join("_quipu/manifest.json")).unwrap().set_len(1 << 30).unwrap();
        assert!(commit(root, 1, "append").unwrap_err().to_string().contains("a worker's limit"));
    }
}
