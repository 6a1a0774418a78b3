//! `quipu submit`: submits jobs without waiting for them.

use crate::cmd::args::{JobArgs, QueryArgs};
use crate::cmd::eval::{Batch, EvalJob};
use crate::cmd::map::MapJob;
use crate::cmd::output_args::DirectOutputArgs;
use crate::cmd::queue::{OnEnd, QueueArgs};
use crate::cmd::runner;
use crate::cmd::sample::SampleJob;
use crate::cmd::submit_many::{self, BatchArgs};
use crate::cmd::submit_retry::SubmitRetry;
use crate::cmd::sweep::SweepJob;
use crate::cmd::{Context, Session, job, warnings};
use crate::failure::{Exit, Failure};
use crate::output::eval::Item;
use crate::output::safe_json::write_json_line;
use clap::{Args, Subcommand, ValueEnum};
use quipu_api::service::JobView;
use quipu_calc::formula::FunctionLibrary;
use quipu_run::QuerySubmit;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, RowFormat};
use quipu_spec::query::Query;
use serde::Serialize;
use std::io::{self, Write};

/// Submit a job to a cluster without waiting for it
///
/// Prints the job's ID once the job is durable on the master. Subcommands take the options of the commands with the
/// same names, plus --after, --at, --after-job and --cron to say when the job runs. The cluster keeps the result; fetch
/// it with `quipu job result`.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu submit sweep 'math::exp(-x * x)' --over x=-6.0:6.0/10000000 --reduce mean
  quipu submit map 'price * qty' sales.csv --name nightly --label team=pricing --priority 5
  quipu submit eval '1 + 1' --after-job last --after 10m
  quipu submit sample 'x' -n 1000 --draw 'x=uniform(0,1)' --cron '30 6 * * MON-FRI' --tz Europe/Paris
  quipu submit eval -f formulas.txt --each
  quipu submit batch jobs.ndjson")]
#[allow(clippy::large_enum_variant, reason = "a process has one value of it")]
pub enum SubmitCommand {
    /// Evaluate formulas
    Eval(EvalSubmit),
    /// Compute a formula for each row of a table
    Map(RowsSubmit<MapJob>),
    /// Compute a formula for each point of a grid
    Sweep(RowsSubmit<SweepJob>),
    /// Compute a formula for many random draws
    Sample(RowsSubmit<SampleJob>),
    /// Submit jobs from a file, one JSON document per line
    Batch(BatchArgs),
}

#[derive(Debug, Args)]
pub struct EvalSubmit {
    #[command(flatten)]
    job: EvalJob,

    /// Submit each formula as a separate job
    ///
    /// Prints one ID per line, and an empty line for a rejected formula.
    #[arg(long, conflicts_with_all = ["cron", "wait"], help_heading = "Submission")]
    each: bool,

    #[command(flatten)]
    queue: QueueArgs,
    #[command(flatten)]
    answer: AnswerArgs,
}

#[derive(Debug, Args)]
pub struct RowsSubmit<J: Args> {
    #[command(flatten)]
    job: J,

    /// Format in which the job stores its rows or groups
    #[arg(long, value_name = "FORMAT", default_value = "csv", help_heading = "Submission")]
    rows_as: RowFormatArg,

    #[command(flatten)]
    output: DirectOutputArgs,
    #[command(flatten)]
    queue: QueueArgs,
    #[command(flatten)]
    answer: AnswerArgs,
}

/// [`RowFormat`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum RowFormatArg {
    /// Comma-separated values with a header
    Csv,
    /// One JSON object per line
    Ndjson,
    /// Only the computed value, one per line
    Plain,
    /// Apache Parquet
    Parquet,
    /// Arrow IPC
    Arrow,
}

impl From<RowFormatArg> for RowFormat {
    fn from(format: RowFormatArg) -> Self {
        match format {
            RowFormatArg::Csv => Self::Csv,
            RowFormatArg::Ndjson => Self::Ndjson,
            RowFormatArg::Plain => Self::Plain,
            RowFormatArg::Parquet => Self::Parquet,
            RowFormatArg::Arrow => Self::Arrow,
        }
    }
}

/// Options for what `submit` prints, and for waiting on the job.
#[derive(Debug, Args)]
#[command(next_help_heading = "Submission")]
pub(crate) struct AnswerArgs {
    /// Wait for the job to end, and exit with its exit code
    #[arg(long, conflicts_with = "cron")]
    wait: bool,

    #[command(flatten)]
    on_end: OnEnd,

    /// What to print: the job's ID or its details (with --wait, its final state)
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "plain")]
    format: AnswerFormat,
}

/// The output formats of a submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AnswerFormat {
    /// The job's ID
    Plain,
    /// One JSON document per job and line
    Json,
}

impl AnswerArgs {
    fn check(&self) -> Result<(), Failure> {
        if self.on_end.is_set() && !self.wait {
            return Err(Failure::usage("--on-end runs its command locally, and so needs --wait")
                .hint("--notify URL makes the master call a webhook when the job ends"));
        }
        Ok(())
    }

    /// Prints a job that the master has accepted. With `--wait -O json` it prints nothing, because `wait` prints the
    /// job's final status.
    fn accepted(&self, job: &JobView) -> Result<(), Failure> {
        let is_printed_later = self.wait && self.format == AnswerFormat::Json;
        if is_printed_later { Ok(()) } else { print(self.format, &job.id.to_string(), job) }
    }

    /// Waits for the accepted jobs to end, if `--wait` is given.
    async fn wait(&self, session: &Session, jobs: &[JobView]) -> Result<(), Failure> {
        if !self.wait {
            return Ok(());
        }
        let ids: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
        let mut reported = 0;
        let report = async |job: &JobView| {
            reported += 1;
            self.on_end.run(session, job).await;
            if self.format == AnswerFormat::Json { print(self.format, "", job) } else { Ok(()) }
        };
        let waited = job::wait_all(session, &ids, report).await;
        if self.format == AnswerFormat::Json {
            // After an interrupt, print the jobs that are still running, so that their IDs are not lost.
            jobs[reported..].iter().try_for_each(|job| print(self.format, "", job))?;
        }
        waited
    }
}

impl SubmitCommand {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        match self {
            Self::Eval(args) => args.run(context).await,
            Self::Batch(args) => args.run(context).await,
            Self::Sweep(args) => run_rows(context, &args).await,
            Self::Sample(args) => run_rows(context, &args).await,
            Self::Map(mut args) => {
                args.job.settle_arguments()?;
                run_rows(context, &args).await
            }
        }
    }
}

async fn run_rows<J: Args + QueryArgs>(context: &Context, args: &RowsSubmit<J>) -> Result<(), Failure> {
    let submit = QuerySubmit {
        query: Query { format: args.rows_as.into(), ..args.job.query()? },
        job: args.job.job().options(),
        output: args.output.options(),
        queue: args.queue.0.clone(),
        is_verbose: args.job.is_verbose(),
    };
    args.answer.check()?;
    let (session, spec) = submit.prepare(context).await?;
    submit_one(&session, spec, args.job.job(), &args.queue, &args.answer).await
}

impl EvalSubmit {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        self.job.check()?;
        self.queue.check()?;
        if self.queue.row_limit()?.is_some() {
            return Err(Failure::usage("--limit N applies to the rows or groups of map, sweep and sample"));
        }
        self.queue.check_file(self.job.file.as_deref(), "")?;
        self.answer.check()?;
        let mut batch = self.job.batch()?;
        let session = Session::open(context).await?;
        let mut base = self.job.spec(context, Vec::new())?;
        if self.each {
            self.queue.complete(&session, &mut base.queue).await?;
            let library = FunctionLibrary::read(&context.config().functions.define);
            return submit_many::each(&session, &mut batch, &base, &library, &self.job.job, self.answer.format).await;
        }
        let mut formulas = next_formulas(&session, &mut batch).await?;
        if formulas.is_empty() {
            return Err(Failure::new(Exit::NoInput, "there is no formula to submit"));
        }
        if self.queue.cron.is_some() {
            if !next_formulas(&session, &mut batch).await?.is_empty() {
                return Err(Failure::usage("there are too many formulas for one job, and so for --cron"));
            }
            return submit_one(&session, self.job.spec(context, formulas)?, &self.job.job, &self.queue, &self.answer)
                .await;
        }
        let mut jobs = Vec::new();
        while !formulas.is_empty() {
            let key = self.job.job.key(jobs.len() as u64 + 1);
            let job = self.queue.submit(&session, self.job.spec(context, formulas)?, key, self.job.job.no_wait).await?;
            self.answer.accepted(&job)?;
            jobs.push(job);
            formulas = next_formulas(&session, &mut batch).await?;
        }
        self.answer.wait(&session, &jobs).await
    }
}

/// Returns the formulas of the next job. Fails on an unreadable input line, because the job's results would have no
/// entry to report it.
async fn next_formulas(session: &Session, batch: &mut Batch) -> Result<Vec<String>, Failure> {
    let items = tokio::select! {
        biased;
        () = session.signals.first() => return Err(runner::interrupted()),
        items = batch.next() => items?,
    };
    let readable = |item| match item {
        Item::Formula(text) => Ok(text),
        Item::Unreadable(error) => {
            Err(Failure::new(Exit::Data, format!("a formula can't be read: {} ({})", error.message, error.code)))
        }
    };
    items.into_iter().map(readable).collect()
}

/// Submits a job, or a schedule with `--cron`, and prints its ID.
async fn submit_one(
    session: &Session,
    spec: JobSpec,
    args: &JobArgs,
    queue: &QueueArgs,
    answer: &AnswerArgs,
) -> Result<(), Failure> {
    let spec = match queue.schedule(spec)? {
        Err(spec) => *spec,
        Ok(mut schedule) => {
            warnings::review_submitted(session, &mut schedule.job)?;
            queue.complete(session, &mut schedule.job.queue).await?;
            for earlier in &queue.after_schedule {
                schedule.after.push(quipu_run::select::schedule(session, earlier).await?);
            }
            let key = args.key(1);
            let mut retry = SubmitRetry::new(session, args.no_wait);
            let view =
                retry.call(async |service| service.add_schedule(schedule.clone(), Some(key.clone())).await).await?;
            return print(answer.format, &view.id.to_string(), &view);
        }
    };
    let job = queue.submit(session, spec, args.key(1), args.no_wait).await?;
    answer.accepted(&job)?;
    answer.wait(session, &[job]).await
}

fn print(format: AnswerFormat, plain: &str, whole: &impl Serialize) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    let written = match format {
        AnswerFormat::Plain => writeln!(out, "{plain}"),
        AnswerFormat::Json => write_json_line(&mut out, whole),
    };
    written.and_then(|()| out.flush()).map_err(|error| Failure::write(&error, &"standard output"))
}
