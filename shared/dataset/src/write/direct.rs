//! Commits the files that workers wrote, in the client or on a worker.

use super::{DatasetWriter, OutputTarget, PendingCommit, WriteOptions, empty_results};
use crate::error::DatasetError;
use crate::folder::{dataset_folders, run_of};
use crate::storage::SharedStorage;
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::{Codec, ColumnarFile, Source};
use quipu_node::objects::is_url;
use quipu_spec::dataset::{CommitMode, DatasetCommit, DatasetSink, ShardFiles};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, TableInput};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;

impl WriteOptions {
    /// Tells workers where to write. `client_run` is the id of the run if the client commits it.
    fn set_sink(&self, spec: &mut JobSpec, folder: &str, codec: Option<Codec>, client_run: Option<&str>) {
        let codec = Codec::NAMES.into_iter().find(|(_, known)| Some(*known) == codec);
        spec.sink = Some(DatasetSink {
            folder: folder.to_owned(),
            run: client_run.unwrap_or_default().to_owned(),
            partition_by: self.partition_by.clone(),
            file_rows: self.file_rows,
            compression: codec.map(|(name, _)| name.to_owned()),
        });
        let mode = match (self.overwrite, self.append) {
            (true, _) => CommitMode::Overwrite,
            (false, true) => CommitMode::Append,
            (false, false) => CommitMode::Create,
        };
        spec.commit = Some(DatasetCommit { mode, unsafe_commit: self.unsafe_commit, by_client: client_run.is_some() });
    }
}

/// Reads [`JobSpec::copied_group_rows`] from the footer of a shared file.
fn copied_group_rows(spec: &JobSpec, limits: &FormulaLimits) -> Option<u64> {
    let JobKind::Map { input: TableInput::Shared { path, .. }, schema, .. } = &spec.kind else { return None };
    (spec.copy_chunks && !spec.reduces()).then_some(())?;
    let file = ColumnarFile::open(schema.format, File::open(path).and_then(Source::file).ok()?).ok()?;
    JobProgram::compile(spec, limits, TierChoice::Auto).ok()?.copied_group_rows(&file)
}

impl OutputTarget {
    /// Has workers write and commit the results of `spec`. This process needs no access to the directory.
    pub fn delegate(&self, spec: &mut JobSpec, codec: Option<Codec>) {
        self.options.set_sink(spec, &self.location, codec, None);
        spec.copied_group_rows = copied_group_rows(spec, &self.limits);
    }
}

impl DatasetWriter {
    /// Tells workers where to write, if they write the files.
    pub fn set_sink(&self, spec: &mut JobSpec) {
        if self.options.direct {
            self.options.set_sink(spec, &self.folder.root, Some(self.splitter.codec), Some(&self.run.id));
            spec.copied_group_rows = copied_group_rows(spec, &self.limits);
        }
    }

    /// Returns whether a relative path belongs to this run.
    fn is_own(&self, path: &str) -> bool {
        dataset_folders(path).contains(&"") && run_of(path) == Some(&self.run.id)
    }

    /// Records the files that workers have written, for the client to commit.
    pub(super) fn collect(mut self, file_list: &mut dyn Read) -> Result<PendingCommit, DatasetError> {
        self.read_file_list(file_list)?;
        Ok(PendingCommit::new(move || {
            // Other programs would read the rows of superseded attempts twice.
            self.verify_files()?.iter().try_for_each(|path| self.folder.remove(path))?;
            self.commit()
        }))
    }

    fn read_file_list(&mut self, file_list: &mut dyn Read) -> Result<(), DatasetError> {
        self.has_workers_writing = true;
        self.run.columns = self.planned_types();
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

    /// Checks that the listed files exist. Returns the run's other files: temporary ones and those of superseded attempts.
    fn verify_files(&mut self) -> Result<BTreeSet<String>, DatasetError> {
        if self.run.files.is_empty() {
            // A file without rows gives the dataset its columns.
            let no_header =
                |error: &dyn std::fmt::Display| DatasetError::data(format!("no worker had a row, and here: {error}"));
            let mut spec = self.spec.clone();
            self.options.set_sink(&mut spec, &self.folder.root, Some(self.splitter.codec), Some(&self.run.id));
            let program =
                JobProgram::compile(&spec, &self.limits, TierChoice::Auto).map_err(|error| no_header(&error))?;
            self.write_files(&empty_results(&program).map_err(|error| no_header(&error))?[..])?;
        }
        // Other machines may see another directory under the same path.
        let mut found = BTreeSet::from_iter(self.found_files()?);
        match self.run.files.iter().find(|file| !found.remove(&file.path)) {
            None => Ok(found),
            Some(missing) => Err(DatasetError::InvalidData {
                message: format!("a worker wrote {}, which is not there", self.folder.at(&missing.path)),
                hint: Some("nothing was committed; --direct needs a directory that this machine and all workers share"),
            }),
        }
    }

    /// Returns the paths of all files of this run, including those of superseded attempts.
    pub(super) fn found_files(&self) -> Result<Vec<String>, DatasetError> {
        self.files_of(|run| run == self.run.id)
    }

    fn files_of(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<String>, DatasetError> {
        if !is_url(&self.folder.root) && !Path::new(&self.folder.root).exists() {
            return Ok(Vec::new());
        }
        let found = self.folder.files_of_runs()?.into_iter().map(|(url, _)| url[self.folder.root.len()..].to_owned());
        Ok(found.filter(|path| run_of(path).is_some_and(&is_wanted)).collect())
    }
}

/// A run that a worker commits. Any number of attempts may do so, also concurrently, and the run is added once. Its methods
/// block.
pub struct WorkerRun(DatasetWriter);

impl WorkerRun {
    /// Refers to the run of a job.
    ///
    /// # Errors
    /// If the worker may not write to the sink's URL.
    pub fn new(
        spec: &JobSpec,
        sink: &DatasetSink,
        storage: &SharedStorage,
        limits: &FormulaLimits,
    ) -> Result<Self, DatasetError> {
        if is_url(&sink.folder) {
            let allowed = storage.stores.outputs.check(&sink.folder, "cluster.output_urls of a worker");
            allowed.map_err(|error| DatasetError::object(&sink.folder, error))?;
        }
        let DatasetCommit { mode, unsafe_commit, .. } = spec.commit.unwrap_or_default();
        let options = WriteOptions {
            partition_by: sink.partition_by.clone(),
            file_rows: None,
            overwrite: mode == CommitMode::Overwrite,
            append: mode == CommitMode::Append,
            direct: true,
            unsafe_commit,
        };
        let (location, stores) = (sink.folder.clone(), Arc::clone(&storage.stores));
        let target = OutputTarget { location, options, stores, limits: limits.clone() };
        let codec = sink.compression.as_deref().and_then(Codec::named).unwrap_or(Codec::Snappy);
        let mut writer = DatasetWriter::new(target, JobSpec { sort: Vec::new(), ..spec.clone() }, codec);
        writer.folder.confinement = Some(storage.output_folders.clone());
        writer.run.id.clone_from(&sink.run);
        Ok(Self(writer))
    }

    /// Fails if the existing dataset does not allow the run.
    pub fn check(&self) -> Result<(), DatasetError> {
        self.0.check()
    }

    /// Returns whether an attempt has committed the run.
    pub fn is_committed(&self) -> Result<bool, DatasetError> {
        Ok(self.0.is_in(&self.0.folder.manifest()?))
    }

    /// Commits the files in `file_list`, which has one [`ShardFiles`] per line. Returns the run's files in the dataset.
    pub fn commit(mut self, mut file_list: &[u8]) -> Result<ShardFiles, DatasetError> {
        self.check()?;
        if !self.is_committed()? {
            self.0.read_file_list(&mut file_list)?;
            self.0.verify_files()?;
            self.0.commit()?;
        }
        // Until now, a new leader may have needed the temporary files.
        self.clean().map_err(|error| DatasetError::Cleanup(Box::new(error)))
    }

    /// Removes the files of this run and of overwritten runs that the manifest does not list.
    fn clean(&self) -> Result<ShardFiles, DatasetError> {
        let DatasetWriter { folder, run, .. } = &self.0;
        let Some((manifest, _)) = folder.manifest()? else { return Ok(ShardFiles::default()) };
        let (listed, ended) = (BTreeSet::from_iter(manifest.paths()), manifest.replaced.iter().chain([&run.id]));
        let ended = BTreeSet::from_iter(ended.map(String::as_str));
        let found = self.0.files_of(|id| ended.contains(id))?;
        found.iter().filter(|path| !listed.contains(path.as_str())).try_for_each(|path| folder.remove(path))?;
        let own = manifest.runs.into_iter().find(|known| known.id == run.id);
        Ok(own
            .map(|run| ShardFiles { files: run.files, types: run.types, ..ShardFiles::default() })
            .unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_node::config::LimitsConfig;
    use quipu_node::files::SharedFolders;
    use serde_json::json;
    use std::fs;

    fn file_of(run: u8) -> String {
        format!("quipu-{run:032x}-0.csv")
    }

    /// Commits a run of one file. Returns the number of files that it has in the dataset.
    fn commit(root: &Path, run: u8, mode: &str) -> Result<usize, DatasetError> {
        let limits = LimitsConfig::default();
        let output_folders = SharedFolders::Below(vec![root.into()]);
        let storage = SharedStorage { output_folders, ..SharedStorage::of_user(&limits) };
        let sink = json!({ "folder": format!("{}/", root.display()), "run": format!("{run:032x}") });
        let kind = json!({ "eval": { "formulas": [] } });
        let spec = json!({ "kind": kind, "format": "csv", "sink": sink, "commit": { "mode": mode } });
        let spec: JobSpec = serde_json::from_value(spec).unwrap();
        let list = json!({ "files": [{ "path": file_of(run), "rows": 0, "bytes": 0, "blake3": "" }] }).to_string();
        let run = WorkerRun::new(&spec, spec.sink.as_ref().unwrap(), &storage, &limits.formula)?;
        Ok(run.commit(list.as_bytes())?.files.len())
    }

    fn with_files(runs: u8) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        (0..runs).for_each(|run| fs::write(root.path().join(file_of(run)), "").unwrap());
        root
    }

    fn committed(root: &Path) -> Vec<String> {
        let folder = crate::DatasetFolder::new(root.to_str().unwrap(), &LimitsConfig::default()).unwrap();
        let mut paths = Vec::from_iter(folder.manifest().unwrap().unwrap().0.paths().map(str::to_owned));
        assert!(paths.iter().all(|path| root.join(path).exists()));
        paths.sort();
        paths
    }

    #[test]
    fn concurrent_attempts_append_each_run_once() {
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
    fn a_late_attempt_does_not_undo_an_overwrite() {
        let directory = with_files(3);
        let root = directory.path();
        (0..3).for_each(|run| assert_eq!(commit(root, run, "overwrite").unwrap(), 1));
        fs::write(root.join(file_of(0)), "").unwrap();
        assert_eq!(commit(root, 0, "overwrite").unwrap(), 0);
        assert_eq!(committed(root), [file_of(2)]);
        assert!(!root.join(file_of(0)).exists());
    }

    #[test]
    fn refused_runs_leave_the_dataset_unchanged() {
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
