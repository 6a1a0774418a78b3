//! `--limit`, and `--sort` of rows. The client selects these rows from the job's results; a job limits and sorts its groups.

use crate::cmd::args::JobArgs;
use crate::cmd::patience::Patience;
use crate::cmd::runner::{self, OnInterrupt, Submission};
use crate::cmd::{Session, parse, warnings};
use crate::failure::{Exit, Failure};
use crate::output::destination::Destination;
use crate::output::encoder::Encoder;
use clap::Args;
use quipu_api::service::{JobState, JobView};
use quipu_calc::program::CompileError;
use quipu_dataset::encode::{RowWindow, WindowFull};
use quipu_spec::job::{JobSpec, OnError};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, Write};

/// How many rows are written.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct LimitArgs {
    /// Write only the first N rows or groups
    ///
    /// Without --sort or --by, the job stops once it has these rows, and a later row cannot fail it.
    #[arg(long, value_name = "N", value_parser = parse::count, conflicts_with = "direct", help_heading = "Rows")]
    limit: Option<u64>,
}

impl LimitArgs {
    pub(crate) fn is_given(self) -> bool {
        self.limit.is_some()
    }

    /// Gives a job with groups its limit. For one with rows, takes its order and returns the rows to keep.
    pub(crate) fn apply(self, spec: &mut JobSpec) -> Result<Option<RowWindow>, Failure> {
        if !spec.by.is_empty() {
            spec.limit = self.limit;
            return Ok(None);
        }
        match (self.limit, spec.sort.is_empty()) {
            (None, true) => Ok(None),
            _ if spec.reduces() => {
                Err(Failure::usage("--sort and --limit need rows or groups, and --reduce without --by has one result"))
            }
            (None, false) => Err(Failure::usage("--sort of rows needs --limit").hint("the rows are sorted in memory")),
            (Some(limit), _) => Ok(Some(RowWindow { limit, sort: std::mem::take(&mut spec.sort) })),
        }
    }
}

/// Runs a job until `window` is full, and writes its rows through `encoder`.
pub(crate) async fn run(
    session: &Session,
    (mut spec, window, args): (JobSpec, &RowWindow, &JobArgs),
    encoder: &mut dyn Encoder,
    out: &mut Destination,
) -> Result<JobView, Failure> {
    warnings::review(session, &mut spec)?;
    let mut attempt = Attempt::run(session, &spec, window, args.key(1), args).await?;
    // The first failed row may be past the limit, so the rows before it are asked for again.
    let has_stopped = attempt.is_full || (attempt.failure.is_some() && spec.on_error == OnError::Fail);
    let may_be_past_limit = has_stopped && window.sort.is_empty();
    if let Some(error) = attempt.job.row_errors.first().filter(|_| may_be_past_limit) {
        spec.end_row = Some(error.row);
        let before = Attempt::run(session, &spec, window, args.key(2), args).await?;
        if before.is_full {
            attempt = before;
        }
    }
    let Attempt { mut job, failure, spool, .. } = attempt;
    failure.map_or(Ok(()), Err)?;
    job.state = JobState::Succeeded;
    runner::warn_of_failed_rows(session, &job);
    session.ui.check_strict()?;
    replay(spool, encoder, out).map_err(|error| out.failure(&error))?;
    Ok(job)
}

fn replay(mut spool: File, encoder: &mut dyn Encoder, out: &mut Destination) -> io::Result<()> {
    spool.rewind()?;
    let mut spool = BufReader::with_capacity(1 << 20, spool);
    while let bytes @ [_, ..] = spool.fill_buf()? {
        encoder.push(bytes, out)?;
        spool.consume(spool.buffer().len());
    }
    encoder.finish(out)
}

/// One job, and the rows of the window that it gave.
struct Attempt {
    job: JobView,
    failure: Option<Failure>,
    is_full: bool,
    spool: File,
}

impl Attempt {
    async fn run(
        session: &Session,
        spec: &JobSpec,
        window: &RowWindow,
        key: String,
        args: &JobArgs,
    ) -> Result<Self, Failure> {
        let (mut spec, full) = (spec.clone(), WindowFull::default());
        let spool = tempfile::tempfile().map_err(|error| Failure::write(&error, &"a temporary file"))?;
        let mut spooled =
            Spooled { window: window.encoder(&mut spec, &full), full, spool, is_full: false, refusal: None };
        let submission = Submission { spec, key, no_wait: args.no_wait };
        let id = Patience::new(session, args.no_wait).submit(submission.request(session)).await?.id;
        let (mut unused, progress) = (Destination::open(None)?, session.ui.progress(false));
        let followed = runner::follow(session, id, &mut spooled, &mut unused, progress, OnInterrupt::Cancel).await;
        let Spooled { is_full, spool, refusal, .. } = spooled;
        refusal.map_or(Ok(()), |error| Err(Failure::usage(error)))?;
        match followed.err().filter(|_| !is_full) {
            Some(failure) if failure.exit != Exit::Evaluation => Err(failure),
            failure => Ok(Self { job: session.service.job(id).await?, failure, is_full, spool }),
        }
    }
}

/// Writes a window to a file. Fails once the window is full, which makes the runner cancel the job.
struct Spooled {
    window: Box<dyn Encoder>,
    full: WindowFull,
    spool: File,
    is_full: bool,
    /// Why the window cannot be sorted.
    refusal: Option<String>,
}

impl Spooled {
    fn note_refusal(&mut self, error: &io::Error) {
        self.refusal = error.get_ref().filter(|cause| cause.is::<CompileError>()).map(ToString::to_string);
    }
}

impl Encoder for Spooled {
    fn push(&mut self, bytes: &[u8], _out: &mut dyn Write) -> io::Result<()> {
        self.window.push(bytes, &mut self.spool).inspect_err(|error| self.note_refusal(error))?;
        if !self.full.is_set() {
            return Ok(());
        }
        self.window.finish(&mut self.spool)?;
        self.is_full = true;
        Err(io::Error::other("the limit is reached"))
    }

    fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        self.window.finish(&mut self.spool).inspect_err(|error| self.note_refusal(error))
    }
}
