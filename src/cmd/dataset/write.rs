//! Output to a store, or in many files. Results go through a pipe to a thread that writes them, and count only once the job has
//! succeeded.

use super::folder::{DatasetFile, DatasetFolder, DatasetRun, Manifest, SeenManifest, file_name, new_run_id};
use super::split::Splitter;
use crate::cmd::input::{object_failure, store_failure};
use crate::failure::{Exit, Failure};
use crate::output::Format;
use crate::output::destination::Destination;
use bytes::Bytes;
use clap::Args;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use quipu_calc::table::columnar::Codec;
use quipu_calc::table::dataset::common_type;
use quipu_node::config::LimitsConfig;
use quipu_node::objects::{ObjectStores, ObjectUrl, is_url};
use quipu_spec::job::{JobKind, JobSpec, RowFormat, TableFormat};
use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, PipeReader};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use tokio::task::JoinHandle;

const FILE_ROWS: u64 = 1 << 20;
/// How often a commit begins again because another run has come between.
const COMMIT_TRIES_MAX: usize = 100;

/// How rows are written to a folder.
#[derive(Clone, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Output to a folder (-o FOLDER/ or -o s3://BUCKET/FOLDER/)")]
pub(crate) struct DatasetArgs {
    /// Put rows into folders NAME=VALUE by these columns of the output
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    partition_by: Vec<String>,

    /// Begin new files after so many rows, in Parquet at the end of their row group [default: 1048576]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    file_rows: Option<u64>,

    /// Replace the dataset that is there
    #[arg(long, conflicts_with = "append")]
    overwrite: bool,

    /// Add to the dataset that is there
    #[arg(long)]
    append: bool,

    /// Write also to a store that ignores conditions, where one of two runs at the same time can be lost
    #[arg(long)]
    unsafe_commit: bool,
}

/// Whether `--output` names a folder.
pub(crate) fn is_folder(output: &Path) -> bool {
    output.as_os_str().as_encoded_bytes().ends_with(b"/")
}

/// An output that is no single file of this machine.
pub(crate) struct StagedOutput {
    target: String,
    args: DatasetArgs,
    stores: Arc<ObjectStores>,
}

/// Makes what is staged count. If it is dropped, that is removed. Both block.
type Commit = Box<dyn FnOnce() -> Result<(), Failure> + Send>;

/// The thread that writes an output.
pub(crate) struct Staging(JoinHandle<Result<Commit, Failure>>);

async fn ended<T>(thread: JoinHandle<Result<T, Failure>>) -> Result<T, Failure> {
    thread.await.map_err(|error| Failure::new(Exit::Internal, format!("write the output: {error}")))?
}

impl StagedOutput {
    /// The output, if it is of this kind. `rows` is the form of rows, where it has them.
    pub(crate) fn of(
        output: Option<&Path>,
        args: DatasetArgs,
        rows: Option<Format>,
        limits: &LimitsConfig,
    ) -> Result<Option<Self>, Failure> {
        let target = output.and_then(Path::to_str).unwrap_or_default().to_owned();
        let is_folder = is_folder(target.as_ref());
        if !is_folder && args != DatasetArgs::default() {
            return Err(Failure::usage(
                "--partition-by, --file-rows, --overwrite, --append and --unsafe-commit are for a folder",
            )
            .hint("name one with a slash at its end: -o FOLDER/"));
        }
        if is_folder && !matches!(rows, Some(Format::Parquet | Format::Csv | Format::Ndjson)) {
            return Err(Failure::usage("a folder takes rows as parquet, csv or ndjson").hint("give -O, or name a file"));
        }
        if is_url(&target) && ObjectUrl::parse(&target).map_err(|error| object_failure(&target, &error))?.is_web() {
            return Err(Failure::usage("web servers are only read from").hint("write to s3://, gs:// or az://"));
        }
        Ok((is_folder || is_url(&target)).then(|| Self {
            target,
            args,
            stores: Arc::new(ObjectStores::of_user(limits)),
        }))
    }

    /// Whether it takes results as the service renders them, and not as one file.
    pub(crate) fn takes_results(&self) -> bool {
        is_folder(self.target.as_ref())
    }

    /// Checks that it may be written, and starts its thread.
    pub(crate) async fn start(self, spec: &JobSpec, codec: Option<Codec>) -> Result<(Destination, Staging), Failure> {
        let (results, pipe) = io::pipe().map_err(|error| Failure::write(&error, &self.target))?;
        let out = Destination::Stream { file: BufWriter::new(OwnedFd::from(pipe).into()), path: (&self.target).into() };
        if !self.takes_results() {
            return Ok((out, Staging(tokio::task::spawn_blocking(move || self.stage_object(results)))));
        }
        let writer = RunWriter::new(self, spec, codec.unwrap_or(Codec::Snappy));
        let writer = ended(tokio::task::spawn_blocking(move || writer.check().map(|()| writer))).await?;
        Ok((out, Staging(tokio::task::spawn_blocking(move || writer.stage(results)))))
    }

    fn stage_object(self, bytes: PipeReader) -> Result<Commit, Failure> {
        let url = self.target;
        let failure = |error| store_failure(&url, &error).unwrap_or_else(|| Failure::write(&error, &url));
        let staged = self.stores.stage(&url, bytes).map_err(failure)?;
        Ok(Box::new(move || staged.finish().map_err(|error| object_failure(&url, &error))))
    }
}

impl Staging {
    /// Commits the output if the job has succeeded. Its [`Destination`] is gone by now.
    pub(crate) async fn end<T>(self, ran: Result<T, Failure>) -> Result<T, Failure> {
        let staged = ended(self.0).await;
        match ran {
            Ok(ran) => ended(tokio::task::spawn_blocking(staged?)).await.map(|()| ran),
            // The pipe breaks when the thread has failed.
            Err(failure) if failure.exit == Exit::BrokenPipe => Err(staged.err().unwrap_or(failure)),
            Err(failure) => Err(failure),
        }
    }
}

/// One run into a dataset. If it is dropped, it removes its files.
struct RunWriter {
    folder: DatasetFolder,
    args: DatasetArgs,
    splitter: Splitter,
    run: DatasetRun,
    /// Whether a manifest may name its files.
    may_count: bool,
}

impl RunWriter {
    fn new(StagedOutput { target, args, stores }: StagedOutput, spec: &JobSpec, codec: Codec) -> Self {
        let delimiter = match &spec.kind {
            JobKind::Map { schema, .. } if schema.format == TableFormat::Csv && !spec.reduces() => schema.delimiter,
            _ => b',',
        };
        let (partition_by, file_rows) = (args.partition_by.clone(), args.file_rows.unwrap_or(FILE_ROWS));
        let splitter = Splitter { format: spec.format, delimiter, partition_by, file_rows, codec };
        let formulas = spec.formulas().filter(|formula| !formula.is_empty()).map(str::to_owned).collect();
        let run = DatasetRun {
            id: new_run_id(),
            quipu: env!("CARGO_PKG_VERSION").into(),
            formulas,
            types: BTreeMap::new(),
            files: Vec::new(),
        };
        Self { folder: DatasetFolder { root: target, stores }, args, splitter, run, may_count: false }
    }

    fn check(&self) -> Result<(), Failure> {
        self.manifest_after(&self.folder.manifest()?)?;
        if self.args.unsafe_commit { Ok(()) } else { self.folder.probe(&self.run.id) }
    }

    /// The manifest with this run in it.
    fn manifest_after(&self, seen: &SeenManifest) -> Result<Manifest, Failure> {
        let (format, partition_by) = (self.splitter.format, self.splitter.partition_by.clone());
        let refuse = |what: &str| Failure::new(Exit::Data, format!("{} holds a dataset {what}", self.folder.root));
        let mut runs = match seen.as_ref().filter(|_| !self.args.overwrite) {
            None => Vec::new(),
            Some(_) if !self.args.append => return Err(refuse("already").hint("give --overwrite or --append")),
            Some((old, _)) if (old.format, &old.partition_by) == (format, &partition_by) => old.runs.clone(),
            Some((old, _)) => {
                let own = format!("as {:?} with the partitions {:?}", old.format, old.partition_by);
                return Err(refuse(&own).hint("--append needs the same -O and --partition-by"));
            }
        };
        for (name, old) in runs.iter().flat_map(|run| &run.types) {
            if let Some(new) = self.run.types.get(name).filter(|new| !are_read_together(old, new)) {
                let hint =
                    "nothing was appended; --types, or a conversion in the formula, gives the column the same type";
                return Err(refuse(&format!("whose column {name:?} is {old}, and not {new}")).hint(hint));
            }
        }
        runs.push(self.run.clone());
        Ok(Manifest { format, partition_by, runs })
    }

    fn stage(mut self, results: PipeReader) -> Result<Commit, Failure> {
        let (ending, mut failure) = (format!("{:?}", self.splitter.format).to_lowercase(), None);
        let split = self.splitter.split(BufReader::new(results), &mut |folders, bytes, rows| {
            let path = format!("{folders}{}", file_name(&self.run.id, self.run.files.len() as u64, &ending));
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
        split.map_err(|error| failure.unwrap_or_else(|| Failure::new(Exit::Data, error.to_string())))?;
        Ok(Box::new(move || self.commit()))
    }

    fn commit(mut self) -> Result<(), Failure> {
        for _ in 0..COMMIT_TRIES_MAX {
            let seen = self.folder.manifest()?;
            // A write whose answer was lost is sent again, and then finds itself in its way.
            if seen.iter().any(|(now, _)| now.runs.iter().any(|run| run.id == self.run.id)) {
                return Ok(());
            }
            self.may_count = false;
            let new = self.manifest_after(&seen)?;
            self.may_count = true;
            if self.folder.replace_manifest(&seen, &new)? {
                let mut replaced = seen.iter().filter(|_| self.args.overwrite).flat_map(|(old, _)| old.paths());
                let hint = "the new dataset is committed; `quipu dataset clean` removes the files of the old one";
                return replaced.try_for_each(|path| self.folder.remove(path)).map_err(|failure| failure.hint(hint));
            }
        }
        Err(Failure::new(Exit::TryAgain, format!("other runs keep changing the dataset in {}", self.folder.root)))
    }
}

/// The types of the columns of a file of Parquet.
fn types_of(file: &[u8]) -> io::Result<BTreeMap<String, String>> {
    let schema = ParquetRecordBatchReaderBuilder::try_new(Bytes::copy_from_slice(file))?.schema().clone();
    Ok(schema.fields().iter().map(|field| (field.name().clone(), field.data_type().to_string())).collect())
}

/// Whether files whose column has these types are one table.
fn are_read_together(one: &str, other: &str) -> bool {
    one == other
        || one.parse().ok().zip(other.parse().ok()).is_some_and(|(one, other)| common_type(&one, &other).is_some())
}

impl Drop for RunWriter {
    fn drop(&mut self) {
        if !self.may_count {
            // What stays is for `quipu dataset clean`.
            let _ = self.run.files.iter().try_for_each(|file| self.folder.remove(&file.path));
        }
    }
}
