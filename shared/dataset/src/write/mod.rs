//! Writes results to an object store or as a directory of files, in two steps: stage, then commit once the job has succeeded.
//!
//! If workers write the files themselves, a worker also commits them, and the job's result is the list of those files.

mod commit;
mod direct;
mod drift;
mod empty;
mod enums;
mod foreign;
mod late;
mod notation;
mod overlap;
mod partitions;
mod repeat;
mod replaced;
mod review;
mod run_files;
pub mod split;
mod split_text;
mod text_file;
mod text_types;

pub use direct::{WorkerRun, copied_group_rows};
pub use drift::sink_advisories;
pub use enums::EnumColumns;
pub use late::RunWatch;
pub use overlap::output_file_warning;
pub use repeat::{RunOrigin, TableOrigin};
pub use review::CommitReview;

use crate::cancel::Cancel;
use crate::dir::layout::{PRIVATE_DIR, absolute, name_of, staged_path};
use crate::dir::{DatasetDir, DatasetRun, Manifest, Selection, new_run_id};
use crate::error::DatasetError;
use crate::output_file::refuse_dataset_file;
use crate::read::DatasetVersion;
use empty::UntypedColumns;
use quipu_calc::ReduceError;
use quipu_calc::program::JobProgram;
use quipu_calc::run_ids::{identity_of_key, with_identity};
use quipu_calc::table::columnar::Codec;
use quipu_node::config::LimitsConfig;
use quipu_node::files::SharedDirs;
use quipu_node::objects::{FailedUpload, ObjectStores, ObjectUrl, UploadQueue, is_url};
use quipu_spec::dataset::{CommitMode, DatasetFile, DatasetRead, FILE_ROWS};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, RowFormat};
use run_files::ReadFailure;
use split::{Splitter, column_types, file_name, read_header, types_of};
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// The maximum size of the files that a client uploads while it encodes the next one.
const UPLOADING_BYTES_MAX: u64 = 64 << 20;
/// Rows of text are split faster if they lie within the buffer through which the results are read.
const RESULT_BUFFER_BYTES: usize = 64 << 10;

/// How rows are written to a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Output columns whose values become directories `NAME=VALUE`.
    pub partition_by: Vec<String>,
    /// The number of rows after which new output files are started. Must be at least 1.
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
pub fn is_dir(output: &Path) -> bool {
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

/// Compiles a job for Parquet output, whose header has the type of each column.
fn typed_program(spec: &JobSpec, limits: &FormulaLimits) -> Option<JobProgram> {
    let spec = JobSpec { format: RowFormat::Parquet, sink: None, ..spec.clone() };
    JobProgram::compile(&spec, limits, TierChoice::Auto).ok()
}

/// Returns the result bytes that a job produces if it has no rows.
fn empty_results(program: &JobProgram) -> Result<Vec<u8>, ReduceError> {
    match program.reducers() {
        Some(groups) => program.result_shape().finish(groups.clone(), 0, 0, u64::MAX),
        None => Ok(program.header().to_vec()),
    }
}

/// Output that is written but not yet visible to readers. Dropping this value removes the output, which blocks the
/// thread.
pub struct PendingCommit(Box<dyn FnOnce() -> Result<Option<String>, DatasetError> + Send>);

impl PendingCommit {
    fn new(commit: impl FnOnce() -> Result<Option<String>, DatasetError> + Send + 'static) -> Self {
        Self(Box::new(commit))
    }

    /// Makes the output visible atomically. This method blocks.
    pub fn commit(self) -> Result<(), DatasetError> {
        self.commit_with_advisory().map(drop)
    }

    /// Like [`Self::commit`]. Returns a warning if the interrupted commit of another run could not be completed.
    pub fn commit_with_advisory(self) -> Result<Option<String>, DatasetError> {
        (self.0)()
    }
}

/// A directory or an object to write to.
pub struct OutputTarget {
    location: String,
    options: WriteOptions,
    mode: CommitMode,
    /// The versions of the job's tables, which may include the output dataset.
    read: Vec<DatasetVersion>,
    empty_columns: UntypedColumns,
    /// The names of the files of the job's input.
    input_files: HashSet<String>,
    key: Option<String>,
    origin: RunOrigin,
    stores: Arc<ObjectStores>,
    limits: FormulaLimits,
}

impl OutputTarget {
    /// Creates the target for a path or URL, and validates the options without accessing the location.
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
        let location: &str = if options.direct && !is_url(location) {
            // Make the path absolute, because workers have a different working directory.
            &plain_directory(location).map_err(|error| DatasetError::write(location, error))?
        } else {
            location
        };
        if options.file_rows == Some(0) {
            return Err(DatasetError::options("--file-rows is at least 1"));
        }
        let stores = Arc::new(ObjectStores::for_user(limits));
        let mode = if options.overwrite {
            CommitMode::Overwrite
        } else if options.append {
            CommitMode::Append
        } else {
            CommitMode::Create
        };
        Ok(Self {
            location: location.to_owned(),
            options,
            mode,
            read: Vec::new(),
            empty_columns: UntypedColumns::default(),
            input_files: HashSet::new(),
            key: None,
            origin: RunOrigin::default(),
            stores,
            limits: limits.formula.clone(),
        })
    }

    /// Makes the run replace only the partitions to which it writes rows.
    ///
    /// # Errors
    /// If the options have no partition columns, or ask to overwrite or append.
    pub fn overwrite_partitions(self) -> Result<Self, DatasetError> {
        if self.options.partition_by.is_empty() || self.mode != CommitMode::Create {
            let message = "--overwrite-partitions needs --partition-by, and excludes --overwrite and --append";
            return Err(DatasetError::options(message));
        }
        Ok(Self { mode: CommitMode::OverwritePartitions, ..self })
    }

    /// Sets the idempotency key for the run that [`Self::begin_run`] starts, within the job's namespace. If the dataset
    /// already has a committed run with that key, the new run adds nothing. If workers write the files, submit the job
    /// with the same key.
    pub fn with_key(self, key: &str) -> Self {
        Self { key: Some(key.to_owned()), ..self }
    }

    /// Records the dataset [versions](crate::OpenDataset::versions) of a table that the job reads. If the job reads the
    /// dataset that it overwrites, its commit fails when another run has committed since the read.
    pub fn note_read(&mut self, versions: &[DatasetVersion]) {
        self.read.extend_from_slice(versions);
        if self.mode.replaces_rows() {
            self.read.extend(DatasetVersion::from_aliases(versions, &self.location, &self.stores));
        }
    }

    /// Records the files of the job's input, and its columns without values, whose types are only guesses.
    pub fn note_input(&mut self, input: &crate::OpenDataset) {
        self.empty_columns = UntypedColumns::new(input);
        if self.mode == CommitMode::OverwritePartitions {
            self.input_files = input.parts().iter().map(|part| name_of(&part.name).to_owned()).collect();
        }
    }

    /// Returns the version of the output dataset that the job read, if the job replaces rows of that dataset.
    fn overwritten_read(&self) -> Option<DatasetRead> {
        if self.mode.replaces_rows() {
            DatasetVersion::oldest_read(self.read.iter(), &self.location, &SharedDirs::Any)
        } else {
            None
        }
    }

    /// Returns the path or URL.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Whether the workers write the files.
    pub fn is_direct(&self) -> bool {
        self.options.direct
    }

    /// Uploads `bytes` as one object, which becomes visible when the returned value is committed. This method blocks.
    pub fn stage_object(self, bytes: &mut dyn Read) -> Result<PendingCommit, DatasetError> {
        let url = self.location;
        refuse_dataset_file(&url, &self.stores)?;
        let staged = self.stores.stage(&url, bytes).map_err(|error| DatasetError::write(&url, error))?;
        Ok(PendingCommit::new(move || {
            staged.finish().map(|()| None).map_err(|error| DatasetError::object(&url, error))
        }))
    }

    /// Begins a run that writes the results of `spec` into the directory. `codec` applies to Parquet, and defaults to
    /// Snappy. This method blocks.
    ///
    /// # Errors
    /// If the target is not a directory, the format cannot be split into files, or the existing dataset does not allow the run.
    pub fn begin_run(self, spec: JobSpec, codec: Option<Codec>) -> Result<DatasetWriter, DatasetError> {
        if !is_dir(self.location.as_ref()) {
            return Err(DatasetError::options(format!("{} is not a directory: end it with a slash", self.location)));
        }
        if !matches!(spec.format, RowFormat::Parquet | RowFormat::Csv | RowFormat::Ndjson) {
            return Err(DatasetError::options("a directory takes rows as parquet, csv or ndjson"));
        }
        let mut writer = DatasetWriter::new(self, spec, codec.unwrap_or(Codec::Snappy));
        match writer.check()? {
            Some(warnings) => writer.warnings = warnings,
            None => writer.is_repeat = true,
        }
        Ok(writer)
    }
}

/// Returns the formula type of each output column, if the job has a [`typed_program`].
fn output_types(program: Option<&JobProgram>, partition_by: &[String]) -> BTreeMap<String, String> {
    let header = program.and_then(|program| empty_results(program).ok());
    header.and_then(|header| column_types(&header, partition_by).ok()).unwrap_or_default()
}

/// What the check of a run's directory has found. Only the `suspect` warnings are errors in strict mode.
#[derive(Default)]
struct RunWarnings {
    suspect: Vec<String>,
    advisories: Vec<String>,
    /// Whether the run may have another schema than the dataset.
    may_drift: bool,
    /// Set after the commit, if a file of another run could not be published or removed.
    unfinished: OnceLock<String>,
}

/// Writes one run of a dataset. Dropping it before the commit removes its files.
pub struct DatasetWriter {
    dir: DatasetDir,
    options: WriteOptions,
    mode: CommitMode,
    /// The runs and partitions of the output dataset that the job read as input, used to detect a conflicting commit.
    read: Option<DatasetRead>,
    spec: JobSpec,
    limits: FormulaLimits,
    splitter: Splitter,
    slots: u32,
    cancel: Cancel,
    run: DatasetRun,
    origin: RunOrigin,
    /// The names of the input columns without a value in the sampled rows.
    empty_columns: Vec<String>,
    input_files: HashSet<String>,
    warnings: RunWarnings,
    read_failure: ReadFailure,
    /// The lock that shows other processes that the run is alive.
    owner: Option<File>,
    /// Whether the commit may have succeeded. If so, a manifest may list the run's files, and they must not be removed
    /// on drop.
    may_count: bool,
    /// Whether this writer runs on a worker, where other attempts may commit the same files.
    is_on_worker: bool,
    /// Whether `check_overlap` lists the directory to look for files that are not part of the dataset.
    lists_other_files: bool,
    is_repeat: bool,
    /// Whether the target is a local directory that did not exist before the run.
    is_new_directory: bool,
}

impl DatasetWriter {
    fn new(target: OutputTarget, spec: JobSpec, codec: Codec) -> Self {
        let read = target.overwritten_read().or_else(|| spec.output_read.clone());
        let read = read.or_else(|| DatasetRead::from_job(&spec, &absolute(&target.location)));
        let OutputTarget { location, options, mode, key, origin, stores, limits, empty_columns, input_files, .. } =
            target;
        let identity = key.map(|key| identity_of_key(&spec.queue.namespace, &key));
        let (partition_by, file_rows) = (options.partition_by.clone(), options.file_rows.unwrap_or(FILE_ROWS));
        let splitter =
            Splitter { format: spec.format, delimiter: spec.output_delimiter(), partition_by, file_rows, codec };
        let formulas = spec.formulas().filter(|formula| !formula.is_empty()).map(str::to_owned).collect();
        let run = DatasetRun {
            id: identity.map_or_else(new_run_id, |identity| with_identity(&new_run_id(), &identity)),
            quipu: env!("CARGO_PKG_VERSION").into(),
            formulas,
            types: BTreeMap::new(),
            columns: BTreeMap::new(),
            fingerprint: repeat::fingerprint(&spec, &origin, (mode, &options.partition_by), read.is_some()),
            spellings: BTreeMap::new(),
            durations: BTreeMap::new(),
            directory: None,
            is_deletion: false,
            files: Vec::new(),
        };
        Self {
            is_new_directory: !is_url(&location) && !Path::new(&location).exists(),
            dir: DatasetDir {
                is_unconditional: options.unsafe_commit && is_url(&location),
                ..DatasetDir::for_user(&location, &stores)
            },
            options,
            mode,
            read,
            spec,
            limits,
            splitter,
            slots: 0,
            cancel: Cancel::default(),
            run,
            origin,
            empty_columns: empty_columns.names,
            input_files,
            warnings: RunWarnings::default(),
            read_failure: ReadFailure::default(),
            owner: None,
            may_count: false,
            is_on_worker: false,
            lists_other_files: true,
            is_repeat: false,
        }
    }

    /// Limits the cores on which [`Self::stage`] partitions rows, like `worker.slots`. The default, 0, allows all.
    pub fn with_slots(mut self, slots: u32) -> Self {
        self.slots = slots;
        self
    }

    /// Makes [`Self::stage`] fail before its next file once `cancel` is cancelled.
    pub fn with_cancel(mut self, cancel: Cancel) -> Self {
        self.cancel = cancel;
        self
    }

    /// Returns warnings about other tables in, above or below the directory, whose rows readers would get together with
    /// this run's rows.
    pub fn warnings(&self) -> &[String] {
        &self.warnings.suspect
    }

    /// Returns the warnings that leave the run's result valid. They are no errors in strict mode.
    pub fn advisories(&self) -> &[String] {
        &self.warnings.advisories
    }

    /// Takes the run's owner lock, which is held as long as this writer lives. If the process is killed, the next
    /// writer on this machine finds the lock free and removes the run's files. This method blocks.
    pub fn claim(&mut self) -> Result<(), DatasetError> {
        if self.owner.is_none() && !self.is_on_worker {
            self.owner = self.dir.claim(&self.run.id)?;
        }
        Ok(())
    }

    /// Reads all of the job's results and writes them as staged files. If workers write the files instead, the job
    /// itself commits when it succeeds, and the returned commit only confirms that. This method blocks.
    pub fn stage(mut self, results: &mut dyn Read) -> Result<PendingCommit, DatasetError> {
        if self.options.direct {
            let mut file_list = Vec::new();
            results.read_to_end(&mut file_list).map_err(|error| DatasetError::data(error.to_string()))?;
            return Ok(PendingCommit::new(move || self.confirm_direct(&file_list).map(|()| None)));
        }
        if !self.is_repeat {
            let Err(error) = self.write_results(results) else {
                return Ok(PendingCommit::new(move || self.commit().map(|_| self.warnings.unfinished.take())));
            };
            // Ignore the error if a concurrent run with the same idempotency key has committed, because that commit
            // removes the files that this run is writing.
            let manifest = self.dir.manifest().map(|seen| seen.manifest).unwrap_or_default();
            if !self.is_in(&manifest).unwrap_or(false) {
                // An abort removes the file that is being written, which would be reported as a missing directory.
                let id = &self.run.id;
                let is_aborted = manifest.has_aborted(id) || self.dir.is_marked_aborted(id).unwrap_or(false);
                return Err(if is_aborted { self.dir.aborted(id) } else { error });
            }
        }
        io::copy(results, &mut io::sink()).map_err(|error| DatasetError::data(error.to_string()))?;
        // A repeated run adds no files but still publishes, because the earlier run with the same idempotency key may
        // have been killed before it published its files.
        Ok(PendingCommit::new(move || self.publish(&Manifest::default()).map(|_| self.warnings.unfinished.take())))
    }

    fn write_results(&mut self, results: &mut dyn Read) -> Result<(), DatasetError> {
        let (mut results, mut header) = (BufReader::with_capacity(RESULT_BUFFER_BYTES, results), Vec::new());
        if self.splitter.format == RowFormat::Parquet {
            let broken = |error: io::Error| DatasetError::data(error.to_string());
            header = read_header(&mut results).map_err(broken)?;
            self.run.columns = column_types(&header, &self.splitter.partition_by).map_err(broken)?;
        } else {
            self.plan_columns();
        }
        self.claim()?;
        self.write_files(Read::chain(&header[..], results))
    }

    /// Records the types and spellings of the run's columns.
    fn plan_columns(&mut self) {
        let program = typed_program(&self.spec, &self.limits);
        self.run.columns = output_types(program.as_ref(), &self.splitter.partition_by);
        if let Some(program) = &program
            && self.splitter.format != RowFormat::Parquet
        {
            text_types::record_stored_types(&mut self.run, program, &self.splitter.partition_by);
            self.record_decimals(program);
        }
        self.run.spellings = program.map(|program| self.planned_spellings(&program)).unwrap_or_default();
    }

    /// Returns whether the job has read files of its output dataset.
    fn has_read_output(&self) -> bool {
        self.read.as_ref().is_some_and(|read| !read.is_search())
    }

    fn is_partition(&self, column: &str) -> bool {
        self.splitter.partition_by.iter().any(|key| key.trim() == column.trim())
    }

    /// Returns whether some key of `columns` is not a partition column.
    fn has_file_column<T>(&self, columns: &BTreeMap<String, T>) -> bool {
        columns.keys().any(|name| !self.is_partition(name))
    }

    fn write_files(&mut self, results: impl BufRead) -> Result<(), DatasetError> {
        let (mut failure, enum_columns) = (None, EnumColumns::default());
        let extends_parquet = self.splitter.format == RowFormat::Parquet && enums::keeps_rows(self.mode);
        let mut uploads = UploadQueue::new(&self.dir.stores, UPLOADING_BYTES_MAX);
        let upload_error = |FailedUpload { url, error }| DatasetError::object(&url, error);
        let split = self.splitter.split_on(self.slots, results, &mut |dirs, bytes, rows| {
            if self.cancel.is_cancelled() {
                failure = Some(DatasetError::Cancelled);
                return Err(io::ErrorKind::Other.into());
            }
            let file = if extends_parquet {
                enum_columns.conform(&[bytes], || enums::stored_types(&self.dir, None)).map_err(|error| {
                    failure = Some(error);
                    io::ErrorKind::Other
                })?
            } else {
                None
            };
            let bytes = file.as_deref().unwrap_or(bytes);
            let position = format!("{:08}", self.run.files.len());
            let path = format!("{dirs}{}", file_name(&self.run.id, &position, self.splitter.format));
            if self.splitter.format == RowFormat::Parquet && self.run.files.is_empty() {
                self.run.types = types_of(bytes)?;
            }
            let staged = staged_path(&path);
            failure = if is_url(&self.dir.root) {
                uploads.push_copy(&self.dir.at(&staged), bytes).err().map(upload_error)
            } else {
                self.dir.put(&staged, bytes, &self.run.id).err()
            };
            self.run.files.push(DatasetFile {
                path,
                rows,
                bytes: bytes.len() as u64,
                blake3: blake3::hash(bytes).to_string(),
            });
            if failure.is_some() { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
        });
        split.map_err(|error| failure.unwrap_or_else(|| DatasetError::data(error.to_string())))?;
        uploads.finish().map_err(upload_error)
    }
}

impl Drop for DatasetWriter {
    fn drop(&mut self) {
        if self.may_count || self.is_on_worker || (self.owner.is_none() && self.run.files.is_empty()) {
            return;
        }
        // Remove this run's private files. For a direct write, remove only the owner lock, because the job commits or
        // aborts its workers' files. The next writer or `quipu dataset clean` removes anything left.
        let owner = self.dir.owner_path(&self.run.id);
        let files = self.dir.list(Selection::Private).unwrap_or_default();
        let own = files.iter().filter(|file| {
            if self.options.direct { Some(&file.path) == owner.as_ref() } else { file.run() == Some(&self.run.id) }
        });
        self.dir.remove_all(&Vec::from_iter(own.map(|file| file.path.as_str())));
        if self.is_new_directory && self.options.direct {
            let _ = [PRIVATE_DIR, ""].into_iter().try_for_each(|path| std::fs::remove_dir(self.dir.at(path)));
        }
    }
}

#[cfg(test)]
mod tests;
