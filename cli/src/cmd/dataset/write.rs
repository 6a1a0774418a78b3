//! Output to a store, or in many files. Results go through a pipe to a thread that writes them, and count only once the job has
//! succeeded. Where workers write the files, the results are the list of these.

use super::folder::{DatasetFolder, DatasetRun, Manifest, SeenManifest, dataset_folders, new_run_id};
use crate::cmd::input::{object_failure, store_failure};
use crate::failure::{Exit, Failure};
use crate::output::Format;
use crate::output::destination::Destination;
use clap::Args;
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::Codec;
use quipu_calc::table::dataset::common_type;
use quipu_dataset::split::{Splitter, file_name, types_of};
use quipu_node::config::LimitsConfig;
use quipu_node::objects::{ObjectStores, ObjectUrl, is_url};
use quipu_spec::dataset::{DatasetFile, DatasetSink, FILE_ROWS, ShardFiles};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, RowFormat};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, BufWriter, PipeReader};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use tokio::task::JoinHandle;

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

    /// Have the workers write the files into the store, and not this command
    ///
    /// The cluster allows that for the prefixes of cluster.output_urls. Each shard becomes files of its own, so --file-rows counts
    /// rows of the input [default: as many as are expected to take 16 MiB].
    #[arg(long, conflicts_with = "idempotency_key")]
    direct: bool,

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
    limits: FormulaLimits,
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
                "--partition-by, --file-rows, --overwrite, --append, --direct and --unsafe-commit are for a folder",
            )
            .hint("name one with a slash at its end: -o FOLDER/"));
        }
        if is_folder && !matches!(rows, Some(Format::Parquet | Format::Csv | Format::Ndjson)) {
            return Err(Failure::usage("a folder takes rows as parquet, csv or ndjson").hint("give -O, or name a file"));
        }
        if is_url(&target) && ObjectUrl::parse(&target).map_err(|error| object_failure(&target, &error))?.is_web() {
            return Err(Failure::usage("web servers are only read from").hint("write to s3://, gs:// or az://"));
        }
        if args.direct && !is_url(&target) {
            return Err(
                Failure::usage("--direct is for a folder in an object store").hint("give -o s3://BUCKET/FOLDER/")
            );
        }
        Ok((is_folder || is_url(&target)).then(|| Self {
            target,
            args,
            stores: Arc::new(ObjectStores::of_user(limits)),
            limits: limits.formula.clone(),
        }))
    }

    /// Whether it takes results as the service renders them, and not as one file.
    pub(crate) fn takes_results(&self) -> bool {
        is_folder(self.target.as_ref())
    }

    /// Checks that it may be written, and starts its thread. The job learns where its workers are to write.
    pub(crate) async fn start(
        self,
        spec: &mut JobSpec,
        codec: Option<Codec>,
    ) -> Result<(Destination, Staging), Failure> {
        let (results, pipe) = io::pipe().map_err(|error| Failure::write(&error, &self.target))?;
        let out = Destination::Stream { file: BufWriter::new(OwnedFd::from(pipe).into()), path: (&self.target).into() };
        if !self.takes_results() {
            return Ok((out, Staging(tokio::task::spawn_blocking(move || self.stage_object(results)))));
        }
        let limits = self.limits.clone();
        let writer = RunWriter::new(self, spec, codec.unwrap_or(Codec::Snappy));
        let writer = ended(tokio::task::spawn_blocking(move || writer.check().map(|()| writer))).await?;
        spec.sink = writer.sink();
        let direct = spec.sink.is_some().then(|| (spec.clone(), limits));
        let stage = move || match direct {
            Some((spec, limits)) => writer.collect(results, spec, limits),
            None => writer.stage(results),
        };
        Ok((out, Staging(tokio::task::spawn_blocking(stage))))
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
    has_workers_writing: bool,
}

impl RunWriter {
    fn new(StagedOutput { target, args, stores, .. }: StagedOutput, spec: &JobSpec, codec: Codec) -> Self {
        let (partition_by, file_rows) = (args.partition_by.clone(), args.file_rows.unwrap_or(FILE_ROWS));
        let splitter =
            Splitter { format: spec.format, delimiter: spec.output_delimiter(), partition_by, file_rows, codec };
        let formulas = spec.formulas().filter(|formula| !formula.is_empty()).map(str::to_owned).collect();
        let run = DatasetRun {
            id: new_run_id(),
            quipu: env!("CARGO_PKG_VERSION").into(),
            formulas,
            types: BTreeMap::new(),
            files: Vec::new(),
        };
        Self {
            folder: DatasetFolder { root: target, stores },
            args,
            splitter,
            run,
            may_count: false,
            has_workers_writing: false,
        }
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
        self.write_files(BufReader::new(results))?;
        Ok(Box::new(move || self.commit()))
    }

    fn write_files(&mut self, results: impl BufRead) -> Result<(), Failure> {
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
        split.map_err(|error| failure.unwrap_or_else(|| Failure::new(Exit::Data, error.to_string())))
    }

    fn sink(&self) -> Option<DatasetSink> {
        let codec = Codec::NAMES.into_iter().find(|(_, codec)| *codec == self.splitter.codec);
        self.args.direct.then(|| DatasetSink {
            folder: self.folder.root.clone(),
            run: self.run.id.clone(),
            partition_by: self.args.partition_by.clone(),
            file_rows: self.args.file_rows,
            compression: codec.map(|(name, _)| name.to_owned()),
        })
    }

    /// Whether a path below the folder is that of a file of this run.
    fn is_own(&self, path: &str) -> bool {
        let name = path.rsplit('/').next().unwrap_or_default();
        dataset_folders(path).contains(&"") && name.starts_with(&format!("quipu-{}-", self.run.id))
    }

    /// Takes the files that workers have written.
    fn collect(mut self, results: PipeReader, spec: JobSpec, limits: FormulaLimits) -> Result<Commit, Failure> {
        self.has_workers_writing = true;
        let bad =
            |what: String| Failure::new(Exit::Internal, format!("read the list of files that workers wrote: {what}"));
        for shard in serde_json::Deserializer::from_reader(BufReader::new(results)).into_iter() {
            let ShardFiles { files, mut types } = shard.map_err(|error| bad(error.to_string()))?;
            if let Some(foreign) = files.iter().find(|file| !self.is_own(&file.path)) {
                return Err(bad(format!("{:?} is no file of this run", foreign.path)));
            }
            self.run.files.extend(files);
            self.run.types.append(&mut types);
        }
        Ok(Box::new(move || {
            if self.run.files.is_empty() {
                // A file without rows gives the dataset its columns.
                let no_header = |error| Failure::new(Exit::Data, format!("no worker had a row, and here: {error}"));
                let program = JobProgram::compile(&spec, &limits, TierChoice::Auto).map_err(no_header)?;
                self.write_files(program.header())?;
            }
            // Programs that read no manifest would have some rows twice.
            let listed: BTreeSet<&String> = self.run.files.iter().map(|file| &file.path).collect();
            let mut others = self.found_files()?.into_iter().filter(|path| !listed.contains(path));
            others.try_for_each(|path| self.folder.remove(&path))?;
            self.commit()
        }))
    }

    /// The paths of all files of this run, also those of attempts that did not count.
    fn found_files(&self) -> Result<Vec<String>, Failure> {
        let found = self.folder.files_of_runs()?.into_iter().map(|(url, _)| url[self.folder.root.len()..].to_owned());
        Ok(found.filter(|path| self.is_own(path)).collect())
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

/// Whether files whose column has these types are one table.
fn are_read_together(one: &str, other: &str) -> bool {
    one == other
        || one.parse().ok().zip(other.parse().ok()).is_some_and(|(one, other)| common_type(&one, &other).is_some())
}

impl Drop for RunWriter {
    fn drop(&mut self) {
        if self.may_count {
            return;
        }
        let paths = match self.has_workers_writing {
            true => self.found_files().unwrap_or_default(),
            false => self.run.files.iter().map(|file| file.path.clone()).collect(),
        };
        // What stays is for `quipu dataset clean`.
        let _ = paths.iter().try_for_each(|path| self.folder.remove(path));
    }
}
