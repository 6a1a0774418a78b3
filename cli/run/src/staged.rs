//! Writes output to an object store or a directory. Results go through a pipe to a thread that stages them, and are
//! committed only if the job succeeds.

use crate::failure::{Exit, Failure};
use crate::output::Format;
use crate::output::destination::Destination;
use crate::signals::blocking;
use crate::{Session, runner};
use quipu_calc::estimates::may_estimate;
use quipu_calc::table::columnar::Codec;
use quipu_dataset::{
    CommitReview, DatasetError, OutputFile, OutputTarget, PendingCommit, RunOrigin, WriteOptions, is_dir,
    output_file_warning,
};
use quipu_node::config::LimitsConfig;
use quipu_node::objects::is_url;
use quipu_plan::JobTables;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::CommitMode;
use quipu_spec::job::{JobSpec, OnError, RowFormat};
use quipu_spec::query::QueryOutput;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// How long an interrupted command waits for a running write check, which tests that the output location is writable.
const CHECK_END_TIMEOUT: Duration = Duration::from_secs(10);

/// How rows are written to a directory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatasetOptions {
    /// Partition rows into directories NAME=VALUE by these output columns.
    pub partition_by: Vec<String>,
    /// Start new files after N rows; for Parquet, at the end of the row group.
    pub file_rows: Option<u64>,
    /// Replace an existing dataset.
    pub overwrite: bool,
    /// Replace only the partitions to which the job writes rows.
    pub overwrite_partitions: bool,
    /// Append to an existing dataset.
    pub append: bool,
    /// Have the workers write the files, merge groups and sort rows, without the master.
    pub direct: bool,
    /// Commit without conditional writes, for object storage that lacks them; one of two concurrent runs can be lost.
    pub unsafe_commit: bool,
}

impl DatasetOptions {
    fn target(self, location: &str, limits: &LimitsConfig) -> Result<OutputTarget, DatasetError> {
        let Self { partition_by, file_rows, overwrite, overwrite_partitions, append, direct, unsafe_commit } = self;
        let options = WriteOptions { partition_by, file_rows, overwrite, append, direct, unsafe_commit };
        let target = OutputTarget::new(location, options, limits)?;
        if overwrite_partitions { target.overwrite_partitions() } else { Ok(target) }
    }
}

/// The output options of a job from `quipu submit`, whose files the workers write because no client waits for the job.
#[derive(Debug, Default)]
pub struct DirectOutput {
    /// The directory in which workers write and commit the rows.
    pub output: Option<PathBuf>,
    /// The codec of Parquet files.
    pub compression: Option<String>,
    pub dataset: DatasetOptions,
}

impl DirectOutput {
    /// Checks the options, and returns the output dataset that they describe, or `None` if there is no `-o DIR/`.
    pub(crate) fn output(&self, format: RowFormat, limits: &LimitsConfig) -> Result<Option<QueryOutput>, Failure> {
        if self.compression.is_some() && format != RowFormat::Parquet {
            return Err(
                Failure::usage("--compression of a directory applies only to Parquet").hint("add --rows-as parquet")
            );
        }
        let target = match self.output.as_deref().filter(|path| is_dir(path)).and_then(Path::to_str) {
            Some(location) if self.dataset.direct => Some(self.dataset.clone().target(location, limits)?),
            _ if self.output.is_none() && self.dataset == DatasetOptions::default() => None,
            _ => {
                return Err(Failure::usage(
                    "a submitted job writes files only with -o DIR/ --direct; DIR/ ends with a slash",
                )
                .hint("without them, fetch the rows with `quipu job result ID -o FILE`"));
            }
        };
        let DatasetOptions { partition_by, file_rows, unsafe_commit, .. } = self.dataset.clone();
        let mode = match self.dataset {
            DatasetOptions { overwrite: true, .. } => CommitMode::Overwrite,
            DatasetOptions { overwrite_partitions: true, .. } => CommitMode::OverwritePartitions,
            DatasetOptions { append: true, .. } => CommitMode::Append,
            _ => CommitMode::Create,
        };
        let (directory, compression) = (target.map(|target| target.location().to_owned()), self.compression.clone());
        Ok(directory.map(|directory| QueryOutput {
            directory,
            mode,
            partition_by,
            file_rows,
            compression,
            unsafe_commit,
        }))
    }
}

/// With `--strict`, sets `commit.strict` in `spec`, so that workers do not commit the output if a row failed or a
/// result is an estimate.
pub(crate) fn apply_strict(session: &Session, spec: &mut JobSpec) {
    // Set `commit.strict` only if the job can continue after failed rows or can estimate, because older masters reject
    // the field.
    let is_strict = session.ui.is_strict() && (spec.on_error != OnError::Fail || may_estimate(spec));
    spec.commit.iter_mut().for_each(|commit| commit.strict = is_strict);
}

/// An output that is staged and then committed: a dataset directory, or an object in an object store.
pub(crate) struct StagedOutput(OutputTarget);

/// A handle to the thread that stages an output's files.
pub(crate) struct Staging {
    thread: JoinHandle<Result<PendingCommit, DatasetError>>,
    review: Option<CommitReview>,
    /// Whether workers write and commit the files, so that the job's outcome counts even after a signal.
    is_direct: bool,
    is_repeat: bool,
}

async fn ended<T>(thread: JoinHandle<Result<T, DatasetError>>) -> Result<T, Failure> {
    let result = thread.await.map_err(|error| Failure::new(Exit::Internal, format!("write the output: {error}")))?;
    Ok(result?)
}

fn report_repeat(session: &Session, key: &str) {
    session.ui.alert(&format!("a run with the key {key} was committed to the dataset before, so nothing is written"));
}

impl StagedOutput {
    /// Returns the staged output for the path `output`, or `None` for a local file or standard output. `rows` is the
    /// output format, or `None` if the result is a single document of reductions.
    pub(crate) fn for_output(
        output: Option<&Path>,
        args: DatasetOptions,
        rows: Option<Format>,
        limits: &LimitsConfig,
    ) -> Result<Option<Self>, Failure> {
        let target = output.and_then(Path::to_str).unwrap_or_default();
        let is_dir = is_dir(target.as_ref());
        if !is_dir && args != DatasetOptions::default() {
            return Err(Failure::usage(
                "--partition-by, --file-rows, --overwrite, --overwrite-partitions, --append, --direct and --unsafe-commit \
                 are for a directory",
            )
            .hint("end the path with a slash: -o DIR/"));
        }
        if is_dir && rows.is_none() {
            return Err(
                Failure::usage("a directory takes rows, and --reduce without --by has one result").hint("name a file")
            );
        }
        if is_dir && !matches!(rows, Some(Format::Parquet | Format::Csv | Format::Ndjson)) {
            return Err(
                Failure::usage("a directory takes rows as parquet, csv or ndjson").hint("give -O, or name a file")
            );
        }
        if !is_dir && !is_url(target) {
            return Ok(None);
        }
        Ok(Some(Self(args.target(target, limits)?)))
    }

    /// Records the versions of the tables that the job reads, so that the commit cannot overwrite a table that has
    /// changed since.
    pub(crate) fn note_read(&mut self, tables: &JobTables) {
        self.0.note_read(&Vec::from_iter(tables.versions().cloned()));
        tables.table.iter().for_each(|input| self.0.note_input(input));
    }

    /// Returns whether this output is a directory. A directory takes the results as the service renders them, without
    /// encoding them as one file.
    pub(crate) fn takes_results(&self) -> bool {
        is_dir(self.0.location().as_ref())
    }

    /// Returns whether the workers write the files.
    pub(crate) fn is_direct(&self) -> bool {
        self.0.is_direct()
    }

    /// Returns whether the command repeats a workbook's committed rewrite, and reports it if so.
    pub(crate) async fn repeats_workbook(
        self,
        session: &Session,
        key: &str,
        origin: RunOrigin,
        namespace: Namespace,
    ) -> bool {
        let target = self.0.with_key(key).with_origin(origin);
        let is_repeat = ended(spawn_blocking(move || target.repeats_workbook(namespace))).await.unwrap_or(false);
        if is_repeat {
            report_repeat(session, key);
        }
        is_repeat
    }

    /// Checks that the output may be written, and starts the thread that stages it. Sets `spec.sink` if workers write
    /// the files. Returns `None` for a repeat whose job must not be submitted.
    pub(crate) async fn start(
        self,
        session: &Session,
        spec: &mut JobSpec,
        key: &str,
        origin: RunOrigin,
        codec: Option<Codec>,
    ) -> Result<Option<(Destination, Staging)>, Failure> {
        let location = self.0.location();
        let (mut results, pipe) = io::pipe().map_err(|error| Failure::write(&error, &location))?;
        let out = Destination::File(OutputFile::from_pipe(pipe, location.into()));
        if !self.takes_results() {
            let url = location.to_owned();
            let warning = blocking(&session.signals, move || Ok(output_file_warning(&url))).await?;
            warning.iter().for_each(|text| session.ui.warn(text));
            let thread = spawn_blocking(move || self.0.stage_object(&mut results));
            return Ok(Some((out, Staging { thread, review: None, is_direct: false, is_repeat: false })));
        }
        // A job on an embedded cluster dies with this process. So this process holds a file lock for the run, from
        // which other writers can tell whether the run has died.
        let is_direct = self.is_direct();
        let claims = is_direct && !session.remote;
        let (mut job, target) = (spec.clone(), self.0.with_key(key).with_origin(origin));
        let (slots, cancel) = (session.planner.config.worker.slots, session.signals.cancel.clone());
        let begin = move || {
            target.type_empty_columns(&mut job);
            let mut writer = target.begin_run(job.clone(), codec)?.with_slots(slots).with_cancel(cancel);
            if claims && !writer.is_repeat() {
                writer.claim()?;
            }
            Ok((writer.finish_without_job()?, writer, job))
        };
        let mut begun = pin!(ended(spawn_blocking(begin)));
        let (is_finished, mut writer, job) = tokio::select! {
            biased;
            writer = &mut begun => writer?,
            () = session.signals.first() => {
                // Wait for the object store's write check to finish, so that the check removes the probe object that it
                // created.
                if let Ok(writer) = timeout(CHECK_END_TIMEOUT, begun).await {
                    let _ = spawn_blocking(move || drop(writer)).await;
                }
                return Err(runner::interrupted());
            }
        };
        writer.warnings().iter().for_each(|warning| session.ui.warn(warning));
        writer.advisories().iter().for_each(|text| session.ui.advise(text));
        if writer.is_repeat() {
            report_repeat(session, key);
        }
        if is_finished {
            return Ok(None);
        }
        *spec = job;
        writer.set_sink(spec);
        apply_strict(session, spec);
        let (review, is_repeat) = (writer.take_review(), writer.is_repeat());
        Ok(Some((
            out,
            Staging { thread: spawn_blocking(move || writer.stage(&mut results)), review, is_direct, is_repeat },
        )))
    }
}

impl Staging {
    /// Waits for the staging thread, and returns the job's outcome `ran` with the staged output. The caller must have
    /// closed its [`Destination`]. After a signal, still waits until the thread has removed its files.
    pub(crate) async fn end<T>(
        self,
        session: &Session,
        ran: Result<T, Failure>,
    ) -> Result<(T, PendingOutput), Failure> {
        let mut thread = pin!(ended(self.thread));
        let staged = tokio::select! {
            biased;
            () = session.signals.first(), if !self.is_direct => {
                session.signals.cancel.cancel();
                if let Ok(staged) = thread.await {
                    let _ = spawn_blocking(move || drop(staged)).await;
                }
                return Err(runner::interrupted());
            }
            staged = &mut thread => staged,
        };
        match ran {
            Ok(ran) => Ok((
                ran,
                PendingOutput::Staged { commit: staged?, review: self.review.map(Box::new), is_repeat: self.is_repeat },
            )),
            // A broken pipe means that the staging thread has failed, so prefer that thread's error.
            Err(failure) if failure.exit == Exit::BrokenPipe => Err(staged.err().unwrap_or(failure)),
            Err(failure) => Err(failure),
        }
    }
}

/// The complete output of a job. Dropping it discards what is not yet visible.
pub(crate) enum PendingOutput {
    /// The output went to a stream or to memory.
    Delivered,
    File(Box<Destination>),
    Staged {
        commit: PendingCommit,
        review: Option<Box<CommitReview>>,
        /// Whether an earlier run with the same idempotency key is committed, so that this one adds no rows.
        is_repeat: bool,
    },
}

impl PendingOutput {
    /// Flushes a file. A stream is closed, because its reader may wait for that.
    pub(crate) fn from_destination(mut out: Destination) -> Result<Self, Failure> {
        if out.temporary().is_none() {
            return out.commit().map(|()| Self::Delivered);
        }
        out.flush().map_err(|error| out.failure(&error))?;
        Ok(Self::File(Box::new(out)))
    }

    /// Makes the output visible, or confirms the commit of a worker. This must be a command's last step that can fail,
    /// because users repeat a failed command.
    pub(crate) async fn commit(self, session: &Session) -> Result<(), Failure> {
        match self {
            Self::Delivered => Ok(()),
            Self::File(out) => out.commit(),
            Self::Staged { commit: staged, review, .. } => {
                session.signals.await_outcome();
                let commit = move || {
                    let unfinished = staged.commit_with_advisory()?;
                    Ok(Vec::from_iter(unfinished.into_iter().chain(review.iter().flat_map(|review| review.warnings()))))
                };
                for warning in ended(spawn_blocking(commit)).await? {
                    session.ui.advise(&warning);
                }
                Ok(())
            }
        }
    }
}
