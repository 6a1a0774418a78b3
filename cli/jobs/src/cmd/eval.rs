//! `quipu eval`: evaluates a formula, or a batch of them.

use crate::cmd::args::{FormulaArgs, JobArgs, OutputArgs};
use crate::cmd::formulas::FormulaReader;
use crate::cmd::runner::{self, Submission};
use crate::cmd::{Context, Session, Terminal, argv, warnings};
use crate::failure::{Exit, Failure};
use crate::output::Format;
use crate::output::destination::Destination;
use crate::output::encoder::{ByLine, Encoder};
use crate::output::eval::{EvalWriter, Item};
use clap::Args;
use quipu_api::driver::{self, EvalRunner};
use quipu_api::eval::Outcome;
use quipu_calc::TierChoice;
use quipu_calc::program::JobProgram;
use quipu_calc::render::write_eval_line;
use quipu_dataset::encode::OUTCOME_CELLS;
use quipu_master_jobs::admission::Admission;
use quipu_net::tasks;
use quipu_node::files::SharedDirs;
use quipu_spec::job::{JobKind, JobSpec, RowFormat};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Evaluate one or more formulas
///
/// Prints one value per line, in input order. Formulas are independent: an assignment in one is not visible in the
/// next. A formula that fails produces an empty line (plain) or an error (json, ndjson, csv), and the others still run.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu eval '10 + 2 * 3'
  quipu eval 'math::sqrt(a*a + b*b)' -v a=3.0 -v b=4.0
  quipu eval -O ndjson -f formulas.txt
  printf '1 + 1\\n7 / 2\\n' | quipu eval -f -
  quipu eval -v x=3 -- '--x'
  quipu eval 'bmi(80.0, 1.8)' --define 'bmi(kg, m) = kg / (m * m)'

With -O ndjson a line is {\"index\":0,\"type\":\"int\",\"value\":16} or
{\"index\":3,\"error\":{\"code\":\"..\",\"message\":\"..\",\"line\":1,\"column\":4}}.")]
pub struct EvalArgs {
    #[command(flatten)]
    job: EvalJob,
    #[command(flatten)]
    output: OutputArgs,
}

/// The formulas of `eval`, and the options of their job.
#[derive(Debug, Args)]
pub(crate) struct EvalJob {
    /// Formulas to evaluate
    #[arg(value_name = "EXPR", required_unless_present = "file", conflicts_with = "file", value_parser = argv::formula)]
    formulas: Vec<String>,

    /// Read formulas from a file, one per line; - is standard input
    ///
    /// Blank lines are skipped and get no index.
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,

    #[command(flatten)]
    formula: FormulaArgs,
    #[command(flatten)]
    pub job: JobArgs,
}

/// Maximum number of formulas that are evaluated without starting a cluster.
const DIRECT_FORMULAS_MAX: usize = 16;

impl EvalArgs {
    /// Evaluates a few formulas on this thread, which takes less time than starting an embedded cluster. If the command
    /// needs a job or is invalid, prints nothing and returns `None`, and the caller falls back to [`Self::run`].
    pub fn run_directly(&self, context: &Context) -> Option<Result<(), Failure>> {
        let (config, formulas) = (context.config(), &self.job.formulas);
        let is_plain = config.client.cluster.is_none()
            && config.telemetry.otlp_endpoint.is_none()
            && self.output.output.is_none()
            && self.job.job.needs_no_job()
            && (1..=DIRECT_FORMULAS_MAX).contains(&formulas.len());
        if !is_plain {
            return None;
        }
        let format = self.format(context).ok()?;
        let mut spec = self.job.spec(context, formulas.clone()).ok()?;
        // A user-defined function may run for a long time and evaluation on this thread can't be interrupted, so leave
        // such formulas to a job.
        if !spec.symbols.definitions.is_empty() {
            return None;
        }
        Admission::new(&config.limits, &BTreeMap::new(), SharedDirs::Any).admit_new(&mut spec).ok()?;
        let program = JobProgram::compile(&spec, &config.limits.formula, TierChoice::Auto).ok()?;
        let print = || {
            program.notes().iter().for_each(|warning| context.ui.warn(warning));
            context.ui.check_strict()?;
            let mut out = self.output.open_for_text(&context.ui, format, OUTCOME_CELLS)?;
            let mut writer = self.writer(context, format);
            writer.inner_mut().expect(formulas.iter().cloned().map(Item::Formula).collect());
            let written = writer.push(&program.evaluate_formulas(formulas), &mut out);
            written.and_then(|()| writer.finish(&mut out)).map_err(|error| out.failure(&error))?;
            end(writer, out, &context.ui)
        };
        Some(print())
    }

    fn format(&self, context: &Context) -> Result<Format, Failure> {
        let format = self.output.format_or(context, Format::Plain)?.for_text("values of formulas")?;
        self.output.refuse_codec("values of formulas")?;
        Ok(format)
    }

    fn writer(&self, context: &Context, format: Format) -> ByLine<EvalWriter> {
        let alone = self.job.formulas.len() == 1;
        ByLine::new(EvalWriter::new(format, alone, Box::new(io::stderr()), context.ui.colour))
    }

    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let format = self.format(context)?;
        self.job.check()?;
        let mut batch = self.job.batch()?;
        let session = Session::open(context).await?;
        let mut out = self.output.open_for_text(&session.ui, format, OUTCOME_CELLS)?;
        session.signals.leftover(out.temporary());
        let mut writer = self.writer(context, format);
        let mut jobs = 0;
        let deadline = self.job.job.deadline().map(|time| Instant::now() + time);
        loop {
            let items = tokio::select! {
                biased;
                () = session.signals.first() => return Err(runner::interrupted()),
                items = batch.next() => items?,
            };
            if items.is_empty() {
                break;
            }
            let formulas: Vec<String> = items
                .iter()
                .filter_map(|item| match item {
                    Item::Formula(text) => Some(text.clone()),
                    Item::Unreadable(_) => None,
                })
                .collect();
            writer.inner_mut().expect(items);
            if formulas.is_empty() {
                // No line of this batch could be read, so there is nothing to evaluate. Each line gets its own error.
                writer.finish(&mut out).map_err(|error| out.failure(&error))?;
                continue;
            }
            let mut spec = self.job.spec(context, formulas)?;
            spec.deadline_ms = deadline.map(left_ms).transpose()?;
            let mut output = EvalOutput {
                session: &session,
                args: &self.job.job,
                jobs: &mut jobs,
                encoder: &mut writer,
                out: &mut out,
            };
            driver::evaluate(&*session.service, spec, &mut output).await?;
        }
        end(writer, out, &context.ui)
    }
}

/// Commits the output, and fails if any formula failed.
fn end(writer: ByLine<EvalWriter>, mut out: Destination, ui: &Terminal) -> Result<(), Failure> {
    let mut writer = writer.into_inner();
    writer.end(&mut out).map_err(|error| out.failure(&error))?;
    out.commit_if(|| ui.check_strict())?;
    writer.verdict()
}

impl EvalJob {
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.formula.bindings()?;
        self.job.queue().map(drop)
    }

    pub(crate) fn batch(&self) -> Result<Batch, Failure> {
        Batch::open(self.formulas.clone(), self.file.as_deref())
    }

    pub(crate) fn spec(&self, context: &Context, formulas: Vec<String>) -> Result<JobSpec, Failure> {
        let kind = JobKind::Eval { formulas };
        Ok(JobSpec {
            bindings: self.formula.bindings()?,
            symbols: self.formula.symbols(context, kind.formulas()),
            format: RowFormat::Ndjson,
            deadline_ms: self.job.deadline_ms(),
            name: self.job.name(),
            queue: self.job.queue()?,
            ..JobSpec::new(kind)
        })
    }
}

/// Writes the outcomes of one batch of formulas.
struct EvalOutput<'a> {
    session: &'a Session,
    args: &'a JobArgs,
    /// The number of jobs that the command has submitted.
    jobs: &'a mut u64,
    encoder: &'a mut dyn Encoder,
    out: &'a mut Destination,
}

impl EvalRunner for EvalOutput<'_> {
    type Output = ();
    type Error = Failure;

    fn allows_synchronous(&self) -> bool {
        self.session.remote && self.args.needs_no_job()
    }

    async fn interrupted(&self) -> Failure {
        self.session.signals.first().await;
        runner::interrupted()
    }

    fn accept(&mut self, spec: &JobSpec, outcomes: Vec<Outcome>) -> Result<(), Failure> {
        warnings::review(self.session, &mut spec.clone())?;
        // The encoder expects the result lines of an `eval` job, so render the outcomes in that format.
        let mut lines = Vec::new();
        for (index, outcome) in (0..).zip(&outcomes) {
            write_eval_line(&mut lines, index, outcome);
        }
        let written = self.encoder.push(&lines, self.out).and_then(|()| self.encoder.finish(self.out));
        written.map_err(|error| self.out.failure(&error))
    }

    async fn run_job(&mut self, spec: JobSpec) -> Result<(), Failure> {
        *self.jobs += 1;
        let submission = Submission { spec, key: self.args.key(*self.jobs), no_wait: self.args.no_wait };
        let progress = self.session.ui.progress(self.out.is_stdout());
        runner::run(self.session, submission, self.encoder, self.out, progress).await?;
        Ok(())
    }
}

/// Returns the milliseconds left until the command's deadline, which all of its jobs share.
fn left_ms(at: Instant) -> Result<u64, Failure> {
    let left = at.saturating_duration_since(Instant::now());
    match u64::try_from(left.as_millis()) {
        Ok(0) => Err(Failure::new(Exit::Deadline, "the deadline passed")),
        Ok(ms) => Ok(ms),
        Err(_) => Ok(u64::MAX),
    }
}

/// The source of the formulas.
pub(crate) enum Batch {
    /// Formulas from the command line, all returned by the first call of `next`.
    Arguments(Vec<Item>),
    /// Formulas from a file. `reader` is `None` while a blocking task reads from it.
    File { reader: Option<FormulaReader<Box<dyn BufRead + Send>>>, name: String },
}

impl Batch {
    fn open(formulas: Vec<String>, file: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = file else {
            return Ok(Self::Arguments(formulas.into_iter().map(Item::Formula).collect()));
        };
        let (lines, name): (Box<dyn BufRead + Send>, String) = if path == Path::new("-") {
            (Box::new(BufReader::new(io::stdin())), "standard input".into())
        } else {
            let name = path.display().to_string();
            let file = File::open(path).map_err(|error| Failure::read(&error, &name))?;
            (Box::new(BufReader::new(file)), name)
        };
        Ok(Self::File { reader: Some(FormulaReader::new(lines)), name })
    }

    /// Returns the formulas for the next job. The list is empty at the end of the input.
    pub(crate) async fn next(&mut self) -> Result<Vec<Item>, Failure> {
        match self {
            Self::Arguments(items) => Ok(std::mem::take(items)),
            Self::File { reader, name } => {
                let Some(mut lines) = reader.take() else { return Ok(Vec::new()) };
                // Read on a blocking thread, because reading standard input may block indefinitely.
                let read = tasks::spawn_blocking(move || (lines.next_job(), lines)).await;
                let (items, lines) =
                    read.map_err(|error| Failure::new(Exit::Internal, format!("read {name}: {error}")))?;
                *reader = Some(lines);
                items.map_err(|error| Failure::read(&error, name))
            }
        }
    }
}
