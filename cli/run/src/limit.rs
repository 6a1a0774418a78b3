//! Applies `--limit` and `--sort` on the client, to the rows that a job returns. Groups are instead limited and sorted
//! by the job.

use crate::failure::{Exit, Failure};
use crate::output::destination::Destination;
use crate::output::encoder::Encoder;
use crate::runner::{self, JobOptions, OnInterrupt, Submission};
use crate::signals::Signals;
use crate::submit_retry::SubmitRetry;
use crate::{Session, warnings};
use bytes::Bytes;
use quipu_api::service::{JobState, JobView};
use quipu_calc::program::{CompileError, JobProgram};
use quipu_dataset::encode::{LimitReached, SortLimit};
use quipu_dataset::scratch_file;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, OnError};
use std::fs::File;
use std::io::{self, BufReader, Seek, Write};
use std::path::{Path, PathBuf};

/// The most bytes that are passed to the output's encoder at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Runs a job until it has produced the rows that `window` (the sort order and row limit) selects, and writes them
/// through `encoder`.
pub(crate) async fn run(
    session: &Session,
    (mut spec, window, args): (JobSpec, &SortLimit, &JobOptions),
    encoder: &mut dyn Encoder,
    out: &mut Destination,
) -> Result<JobView, Failure> {
    warnings::review_sort(session, &spec, &window.sort);
    // Look for warnings in the spec that `sortable_by` returns, because only that spec contains the formulas of the
    // sort keys.
    let mut reviewed = if window.sort.is_empty() { spec.clone() } else { spec.sortable_by(&window.sort) };
    warnings::review(session, &mut reviewed)?;
    spec.warnings = reviewed.warnings;
    let first = Attempt::run(session, &spec, window, args.key(1), args).await;
    let mut attempt = first.map_err(|failure| attribute_sort_key(session, &spec, failure))?;
    // A failed row beyond the row limit must not fail the command. To find out whether the first failed row is beyond
    // the limit, rerun the job on the rows before it.
    let has_stopped = attempt.is_full || (attempt.failure.is_some() && spec.on_error == OnError::Fail);
    let may_be_past_limit = has_stopped && window.sort.is_empty();
    if may_be_past_limit && let Some(error) = attempt.job.row_errors.first() {
        spec.end_row = Some(error.row);
        let before = Attempt::run(session, &spec, window, args.key(2), args).await?;
        if before.is_full {
            attempt = before;
        }
    }
    let Attempt { mut job, failure, spool, unfinished, spill_dir, .. } = attempt;
    failure.map_or(Ok(()), Err)?;
    job.state = JobState::Succeeded;
    runner::warn_of_failed_rows(session, &job);
    session.ui.check_strict()?;
    let output = EncodedOutput { encoder, out, signals: &session.signals, has_failed: false };
    let replayed = output.write_rows(spool, unfinished, spill_dir.as_deref());
    if session.signals.has_arrived() {
        return Err(runner::interrupted());
    }
    replayed?;
    // Check `--strict` again, because the encoder may have printed a warning.
    session.ui.check_strict().map(|()| job)
}

/// Marks the error for an unknown sort key as a client error, because the client sorts the rows. `spec` is the job
/// without its sort order. The exception is a host program that keeps the input table: the sort keys are then output
/// columns of the job, so an unknown key remains a compiler error.
fn attribute_sort_key(session: &Session, spec: &JobSpec, failure: Failure) -> Failure {
    let is_sort_key_error = failure.code.as_deref() == Some("bad_name")
        && session.ui.host.as_ref().is_none_or(|host| host.layout.get().is_none())
        && JobProgram::compile(spec, &session.formula_limits, TierChoice::Auto).is_ok();
    Failure { is_from_client: failure.is_from_client || is_sort_key_error, ..failure }
}

/// Returns the failure for a file in `spill_dir`, or else in the temporary directory.
fn temporary_file_failure(error: &io::Error, spill_dir: Option<&Path>) -> Failure {
    let temporary = std::env::temp_dir();
    let (directory, setting) = spill_dir.map_or((&*temporary, "TMPDIR"), |path| (path, "worker.spill_dir"));
    let failure = Failure::write(error, &format!("a temporary file in {}", directory.display()));
    failure.hint(format!("set {setting} to a directory with enough free space"))
}

/// Writes to a destination through its encoder. Writes fail after Ctrl-C, which interrupts a long merge or copy.
struct EncodedOutput<'a> {
    encoder: &'a mut dyn Encoder,
    out: &'a mut Destination,
    signals: &'a Signals,
    /// Whether the encoder or the destination has returned an error.
    has_failed: bool,
}

impl EncodedOutput<'_> {
    /// Writes the contents of `spool`, and then the rows that the encoder `unfinished` still holds.
    fn write_rows(
        mut self,
        mut spool: File,
        unfinished: Option<Box<dyn Encoder>>,
        spill_dir: Option<&Path>,
    ) -> Result<(), Failure> {
        let copied =
            spool.rewind().and_then(|()| io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, spool), &mut self));
        match copied.and_then(|_| unfinished.map_or(Ok(()), |mut window| window.finish(&mut self))) {
            Ok(()) => self.encoder.finish(self.out).map_err(|error| self.out.failure(&error)),
            Err(error) if self.has_failed => Err(self.out.failure(&error)),
            Err(error) => Err(selection_failure(&error, spill_dir)
                .unwrap_or_else(|| Failure::new(Exit::Internal, format!("sort and limit the rows: {error}")))),
        }
    }
}

impl Write for EncodedOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.signals.has_arrived() {
            return Err(io::Error::other("interrupted"));
        }
        let bytes = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.encoder.push(bytes, self.out).map(|()| bytes.len()).inspect_err(|_| self.has_failed = true)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the failure for an error in sorting or limiting rows, unless the job's results caused it.
fn selection_failure(error: &io::Error, spill_dir: Option<&Path>) -> Option<Failure> {
    let Some(cause) = error.get_ref() else { return Some(temporary_file_failure(error, spill_dir)) };
    cause.downcast_ref::<CompileError>().map(|error| Failure::usage(error.to_string()).with_code(error.code()))
}

/// Submits a job whose rows this client sorts or limits.
async fn submit(session: &Session, spec: JobSpec, key: String, args: &JobOptions) -> Result<JobId, Failure> {
    let mut retry = SubmitRetry::new(session, args.no_wait);
    let request = |spec: JobSpec, key: String| Submission { spec, key, no_wait: args.no_wait }.request(session);
    let has_keys = spec.keyed_text.is_some() || !spec.sort_columns.is_empty();
    if args.idempotency_key.is_none() || !has_keys {
        return Ok(retry.submit(request(spec, key)).await?.id);
    }
    let id = retry.submit(request(spec.clone(), key.clone())).await?.id;
    let stored = session.service.job_detail(id).await?.spec;
    if stored.keyed_text == spec.keyed_text && stored.sort_columns == spec.sort_columns {
        return Ok(id);
    }
    // The idempotency key matched a job from an older client, whose spec lacks `sort_columns` and `keyed_text`, so its
    // result rows can't be sorted here. That job writes no files, so it is safe to submit it again under another
    // idempotency key.
    Ok(retry.submit(request(spec, format!("{key}-keyed"))).await?.id)
}

/// One run of a job, and the rows that it produced after sorting and limiting.
struct Attempt {
    job: JobView,
    failure: Option<Failure>,
    is_full: bool,
    spool: File,
    /// The encoder that sorts and limits, unless the limit was reached. Sorted rows go from it directly to the output.
    unfinished: Option<Box<dyn Encoder>>,
    /// The directory to which rows spill, if they are sorted.
    spill_dir: Option<PathBuf>,
}

impl Attempt {
    async fn run(
        session: &Session,
        spec: &JobSpec,
        window: &SortLimit,
        key: String,
        args: &JobOptions,
    ) -> Result<Self, Failure> {
        let (mut spec, full) = (spec.clone(), LimitReached::default());
        spec.client_limit = window.row_limit();
        let is_in_memory = session.ui.host.as_ref().is_some_and(|host| host.options.is_in_memory);
        let spool = scratch_file(is_in_memory).map_err(|error| temporary_file_failure(&error, None))?;
        let space = session.sort_space();
        let spill_dir = (!window.sort.is_empty()).then(|| space.directory().to_owned());
        let window = window.encoder_within(&mut spec, &full, space);
        let mut spooled = Spooled { window, full, spool, spill_dir, is_full: false, failure: None };
        let id = submit(session, spec, key, args).await?;
        let (mut unused, progress) = (Destination::open(None)?, session.ui.progress(false));
        let followed = runner::follow(session, id, &mut spooled, &mut unused, progress, OnInterrupt::Cancel).await;
        let Spooled { window, is_full, spool, spill_dir, failure, .. } = spooled;
        failure.map_or(Ok(()), Err)?;
        let failure = if is_full { None } else { followed.err() };
        let unfinished = (!is_full).then_some(window);
        match failure {
            Some(failure) if failure.exit != Exit::Evaluation => Err(failure),
            failure => Ok(Self { job: session.service.job(id).await?, failure, is_full, spool, unfinished, spill_dir }),
        }
    }
}

/// Writes the rows within the limit to a temporary file. Fails once the row limit is reached, which makes the runner
/// cancel the job.
struct Spooled {
    window: Box<dyn Encoder>,
    full: LimitReached,
    spool: File,
    spill_dir: Option<PathBuf>,
    is_full: bool,
    /// An error that this encoder raised itself. It is stored here because the runner would misreport it as an error in
    /// reading the results or writing the output.
    failure: Option<Failure>,
}

impl Encoder for Spooled {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.push_shared(Bytes::copy_from_slice(bytes), out)
    }

    fn push_shared(&mut self, bytes: Bytes, _out: &mut dyn Write) -> io::Result<()> {
        let pushed = self.window.push_shared(bytes, &mut self.spool);
        pushed.inspect_err(|error| self.failure = selection_failure(error, self.spill_dir.as_deref()))?;
        if !self.full.is_set() {
            return Ok(());
        }
        self.window.finish(&mut self.spool)?;
        self.is_full = true;
        Err(io::Error::other("the limit is reached"))
    }

    fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}
