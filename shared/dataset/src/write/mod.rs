//! Writes results to an object store or as a directory of files, in two steps: stage, then commit once the job has succeeded.
//!
//! If workers write the files themselves, the job's results are the list of those files.

mod direct;
pub(crate) mod encode;
pub mod split;

pub use direct::WorkerRun;

use crate::error::DatasetError;
use crate::folder::{DatasetFolder, DatasetRun, Manifest, PRIVATE_FOLDER, SeenManifest, new_run_id};
use quipu_calc::ReduceError;
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::{Codec, same_name};
use quipu_calc::table::dataset::may_append;
use quipu_node::config::LimitsConfig;
use quipu_node::objects::{ObjectError, ObjectStores, ObjectUrl, is_url};
use quipu_spec::dataset::{DatasetFile, FILE_ROWS};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, RowFormat};
use split::{Splitter, column_types, file_name, read_header, types_of};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

/// The most attempts to commit against concurrent runs.
const COMMIT_TRIES_MAX: usize = 100;
/// The most writes of the manifest that may end without an answer.
const UNANSWERED_WRITES_MAX: usize = 3;
/// The most overwritten runs that a manifest remembers.
const REPLACED_RUNS_MAX: usize = 1_000;

/// How rows are written to a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Output columns whose values become directories `NAME=VALUE`.
    pub partition_by: Vec<String>,
    /// The number of rows after which new files begin; at least 1.
    pub file_rows: Option<u64>,
    /// Replace an existing dataset.
    pub overwrite: bool,
    /// Add to an existing dataset.
    pub append: bool,
    /// Let the workers write the files.
    pub direct: bool,
    /// Accept an object store without conditional writes, in which one of two concurrent runs can be lost.
    pub unsafe_commit: bool,
}

/// Returns whether an output path or URL names a directory, which it does by a trailing slash.
pub fn is_folder(output: &Path) -> bool {
    output.as_os_str().as_encoded_bytes().ends_with(b"/")
}

/// Returns the absolute path of a directory that may not exist yet, without `..` and with a trailing slash.
fn plain_directory(location: &str) -> io::Result<String> {
    let path = std::path::absolute(location)?;
    let plain = match path.ancestors().find(|ancestor| ancestor.ends_with("..")) {
        Some(up) => up.canonicalize()?.join(path.strip_prefix(up).map_err(io::Error::other)?),
        None => path,
    };
    Ok(format!("{}/", plain.to_str().ok_or(io::ErrorKind::InvalidFilename)?.trim_end_matches('/')))
}

/// Returns the results that a job has without any row.
fn empty_results(program: &JobProgram) -> Result<Vec<u8>, ReduceError> {
    match program.reducers() {
        Some(groups) => program.result_shape().finish(groups.clone(), 0, 0, u64::MAX),
        None => Ok(program.header().to_vec()),
    }
}

/// Output that is written but not yet visible. Dropping it removes the output, and blocks.
pub struct PendingCommit(Box<dyn FnOnce() -> Result<(), DatasetError> + Send>);

impl PendingCommit {
    fn new(commit: impl FnOnce() -> Result<(), DatasetError> + Send + 'static) -> Self {
        Self(Box::new(commit))
    }

    /// Makes the output visible atomically. Blocks.
    pub fn commit(self) -> Result<(), DatasetError> {
        (self.0)()
    }
}

/// A directory or an object to write to.
pub struct OutputTarget {
    location: String,
    options: WriteOptions,
    stores: Arc<ObjectStores>,
    limits: FormulaLimits,
}

impl OutputTarget {
    /// Validates a path or URL, without accessing it.
    ///
    /// # Errors
    /// For a web URL or an unknown scheme, and for options that do not fit the location.
    pub fn new(location: &str, options: WriteOptions, limits: &LimitsConfig) -> Result<Self, DatasetError> {
        if is_url(location)
            && ObjectUrl::parse(location).map_err(|error| DatasetError::object(location, error))?.is_web()
        {
            return Err(DatasetError::InvalidOptions {
                message: "http and https URLs are read-only".into(),
                hint: Some("write to s3://, gs:// or az://"),
            });
        }
        let location = match options.direct && !is_url(location) {
            // Workers have another working directory.
            true => &plain_directory(location).map_err(|error| DatasetError::write(location, error))?,
            false => location,
        };
        if options.file_rows == Some(0) {
            return Err(DatasetError::options("--file-rows is at least 1"));
        }
        let stores = Arc::new(ObjectStores::of_user(limits));
        Ok(Self { location: location.to_owned(), options, stores, limits: limits.formula.clone() })
    }

    /// Returns the path or URL.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Whether the workers write the files.
    pub fn is_direct(&self) -> bool {
        self.options.direct
    }

    /// Uploads `bytes` as one object. Blocks.
    pub fn stage_object(self, bytes: &mut dyn Read) -> Result<PendingCommit, DatasetError> {
        let url = self.location;
        let staged = self.stores.stage(&url, bytes).map_err(|error| DatasetError::write(&url, error))?;
        Ok(PendingCommit::new(move || staged.finish().map_err(|error| DatasetError::object(&url, error))))
    }

    /// Begins a run that writes the results of `spec` into the directory. `codec` applies to Parquet, and defaults to Snappy. Blocks.
    ///
    /// # Errors
    /// If the target is not a directory, the format cannot be split into files, or the existing dataset does not allow the run.
    pub fn begin_run(self, spec: JobSpec, codec: Option<Codec>) -> Result<DatasetWriter, DatasetError> {
        if !is_folder(self.location.as_ref()) {
            return Err(DatasetError::options(format!("{} is not a directory: end it with a slash", self.location)));
        }
        if !matches!(spec.format, RowFormat::Parquet | RowFormat::Csv | RowFormat::Ndjson) {
            return Err(DatasetError::options("a directory takes rows as parquet, csv or ndjson"));
        }
        let writer = DatasetWriter::new(self, spec, codec.unwrap_or(Codec::Snappy));
        writer.check()?;
        Ok(writer)
    }
}

/// Writes one run of a dataset. Dropping it before the commit removes its files.
pub struct DatasetWriter {
    folder: DatasetFolder,
    options: WriteOptions,
    spec: JobSpec,
    limits: FormulaLimits,
    splitter: Splitter,
    run: DatasetRun,
    /// Whether a manifest may list its files, in which case they must stay.
    may_count: bool,
    has_workers_writing: bool,
    /// Whether it is a local directory that did not exist before the run.
    is_new_directory: bool,
}

impl DatasetWriter {
    fn new(OutputTarget { location, options, stores, limits }: OutputTarget, spec: JobSpec, codec: Codec) -> Self {
        let (partition_by, file_rows) = (options.partition_by.clone(), options.file_rows.unwrap_or(FILE_ROWS));
        let splitter =
            Splitter { format: spec.format, delimiter: spec.output_delimiter(), partition_by, file_rows, codec };
        let formulas = spec.formulas().filter(|formula| !formula.is_empty()).map(str::to_owned).collect();
        let run = DatasetRun {
            id: new_run_id(),
            quipu: env!("CARGO_PKG_VERSION").into(),
            formulas,
            types: BTreeMap::new(),
            columns: BTreeMap::new(),
            files: Vec::new(),
        };
        Self {
            is_new_directory: !is_url(&location) && !Path::new(&location).exists(),
            folder: DatasetFolder::of_user(&location, &stores),
            options,
            spec,
            limits,
            splitter,
            run,
            may_count: false,
            has_workers_writing: false,
        }
    }

    fn check(&self) -> Result<(), DatasetError> {
        let seen = self.folder.manifest()?;
        if self.is_in(&seen) {
            return Ok(());
        }
        self.manifest_after(&seen)?;
        if self.options.unsafe_commit { Ok(()) } else { self.folder.probe(&new_run_id()) }
    }

    fn is_in(&self, seen: &SeenManifest) -> bool {
        seen.as_ref().is_some_and(|(manifest, _)| manifest.has_committed(&self.run.id))
    }

    /// Returns the manifest with this run added.
    fn manifest_after(&self, seen: &SeenManifest) -> Result<Manifest, DatasetError> {
        let (format, partition_by) = (self.splitter.format, self.splitter.partition_by.clone());
        let refuse = |what: &str, hint| DatasetError::InvalidData {
            message: format!("{} holds a dataset {what}", self.folder.root),
            hint: Some(hint),
        };
        let mut runs = match seen.as_ref().filter(|_| !self.options.overwrite) {
            None => Vec::new(),
            Some(_) if !self.options.append => return Err(refuse("already", "give --overwrite or --append")),
            Some((old, _)) if (old.format, &old.partition_by) == (format, &partition_by) => old.runs.clone(),
            Some((old, _)) => {
                let own = format!("as {:?} with the partitions {:?}", old.format, old.partition_by);
                return Err(refuse(&own, "--append needs the same format and --partition-by"));
            }
        };
        let of_runs: BTreeSet<_> = runs.iter().flat_map(|run| &run.types).collect();
        for (name, old) in of_runs {
            let respelled = || self.run.types.iter().find(|(own, _)| same_name(own, name)).map(|(_, new)| new);
            if let Some(new) = self.run.types.get(name).or_else(respelled).filter(|new| !are_read_together(old, new)) {
                let hint =
                    "nothing was appended; --types, or a conversion in the formula, gives the column the same type";
                return Err(refuse(&format!("whose column {name:?} is {old}, and not {new}"), hint));
            }
        }
        runs.push(self.run.clone());
        let mut replaced = Vec::new();
        if let Some((old, _)) = seen {
            replaced.clone_from(&old.replaced);
            replaced.extend(old.runs.iter().filter(|_| self.options.overwrite).map(|run| run.id.clone()));
            replaced.drain(..replaced.len().saturating_sub(REPLACED_RUNS_MAX));
        }
        Ok(Manifest { format, partition_by, runs, replaced })
    }

    /// Reads the job's results to their end, and writes the files or records those that workers wrote. Blocks.
    pub fn stage(mut self, results: &mut dyn Read) -> Result<PendingCommit, DatasetError> {
        if self.options.direct {
            return self.collect(results);
        }
        let (mut results, mut header) = (BufReader::new(results), Vec::new());
        if self.splitter.format == RowFormat::Parquet {
            let broken = |error: io::Error| DatasetError::data(error.to_string());
            header = read_header(&mut results).map_err(broken)?;
            self.run.columns = column_types(&header).map_err(broken)?;
        } else {
            self.run.columns = self.planned_types();
        }
        self.write_files(Read::chain(&header[..], results))?;
        Ok(PendingCommit::new(move || self.commit()))
    }

    /// Returns the types that the output would have as Parquet. Empty for groups as text, whose types readers
    /// infer.
    fn planned_types(&self) -> BTreeMap<String, String> {
        let spec = JobSpec { format: RowFormat::Parquet, sink: None, ..self.spec.clone() };
        let program = JobProgram::compile(&spec, &self.limits, TierChoice::Auto).ok();
        let has_types = !self.spec.reduces() || self.spec.format == RowFormat::Parquet;
        let header = program.filter(|_| has_types).and_then(|program| empty_results(&program).ok());
        header.and_then(|header| column_types(&header).ok()).unwrap_or_default()
    }

    fn write_files(&mut self, results: impl BufRead) -> Result<(), DatasetError> {
        let mut failure = None;
        let split = self.splitter.split(results, &mut |folders, bytes, rows| {
            let place = format!("{:08}", self.run.files.len());
            let path = format!("{folders}{}", file_name(&self.run.id, &place, self.splitter.format));
            if self.splitter.format == RowFormat::Parquet && self.run.files.is_empty() {
                self.run.types = types_of(bytes)?;
            }
            failure = self.folder.put(&path, bytes).err();
            self.run.files.push(DatasetFile {
                path,
                rows,
                bytes: bytes.len() as u64,
                blake3: blake3::hash(bytes).to_string(),
            });
            if failure.is_some() { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
        });
        split.map_err(|error| failure.unwrap_or_else(|| DatasetError::data(error.to_string())))
    }

    fn commit(&mut self) -> Result<(), DatasetError> {
        // The manifest that the last write was to replace, and the errors of writes that may have succeeded.
        let (mut replaced, mut errors) = (None, Vec::new());
        for _ in 0..COMMIT_TRIES_MAX {
            let seen = self.folder.manifest().map_err(|error| self.in_doubt(error))?;
            // A write may succeed although its response is lost, or conflict with its own retry.
            if self.is_in(&seen) {
                return self.remove_replaced(&replaced);
            }
            let is_unanswered =
                |error: &_| matches!(error, DatasetError::Object { error: ObjectError::Unavailable(_), .. });
            let is_last = errors.len() == UNANSWERED_WRITES_MAX;
            if let Some(error) = errors.pop_if(|error| is_last || !is_unanswered(error)) {
                return Err(self.in_doubt(error));
            }
            self.may_count = false;
            let new = self.manifest_after(&seen)?;
            self.may_count = true;
            // Writing again is safe: of two writes on the same condition, at most one succeeds.
            match self.folder.replace_manifest(&seen, &new) {
                Ok(true) => return self.remove_replaced(&seen),
                Ok(false) => {}
                Err(error) => errors.push(error),
            }
            replaced = seen;
        }
        Err(DatasetError::Contended { root: self.folder.root.clone() })
    }

    /// Adds to the error of an unreachable store that a write of the manifest may have succeeded.
    fn in_doubt(&self, error: DatasetError) -> DatasetError {
        match error {
            DatasetError::Object { url, error: ObjectError::Unavailable(reason) } if self.may_count => {
                let id = &self.run.id;
                let reason =
                    format!("{reason}; the rows may be committed: repeat the run only if the manifest lacks {id}");
                DatasetError::Object { url, error: ObjectError::Unavailable(reason) }
            }
            error => error,
        }
    }

    /// Removes the files of the dataset that `--overwrite` has replaced.
    fn remove_replaced(&self, replaced: &SeenManifest) -> Result<(), DatasetError> {
        let mut paths = replaced.iter().filter(|_| self.options.overwrite).flat_map(|(old, _)| old.paths());
        paths.try_for_each(|path| self.folder.remove(path)).map_err(|error| DatasetError::Cleanup(Box::new(error)))
    }
}

/// Returns whether a column of the Arrow type `other` may be appended to one of the type `one`.
fn are_read_together(one: &str, other: &str) -> bool {
    one == other || one.parse().ok().zip(other.parse().ok()).is_some_and(|(one, other)| may_append(&one, &other))
}

impl Drop for DatasetWriter {
    fn drop(&mut self) {
        // On a worker, another attempt may commit the same files.
        if self.may_count || self.folder.confinement.is_some() {
            return;
        }
        // `quipu dataset clean` removes whatever is left.
        if self.has_workers_writing {
            // A worker may rename a temporary file between its listing and its removal.
            for _ in 0..2 {
                let _ = self.found_files().unwrap_or_default().iter().try_for_each(|path| self.folder.remove(path));
            }
        } else {
            let _ = self.run.files.iter().try_for_each(|file| self.folder.remove(&file.path));
        }
        if self.is_new_directory && self.has_workers_writing {
            let _ = [PRIVATE_FOLDER, ""].into_iter().try_for_each(|path| std::fs::remove_dir(self.folder.at(path)));
        }
    }
}

#[cfg(test)]
mod tests;
