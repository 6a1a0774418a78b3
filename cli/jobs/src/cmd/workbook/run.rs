//! `quipu run`: runs the passes of a workbook and writes its results.

use super::{OpenBook, require_sound, trial};
use crate::cmd::args::{JobArgs, OutputArgs};
use crate::cmd::rows::RowsPlan;
use crate::cmd::runner::{self, Submission};
use crate::cmd::{Context, Session, lookup, parse};
use crate::failure::{Exit, Failure};
use crate::output::destination::Destination;
use crate::output::encoder::Encoder;
use clap::Args;
use quipu_api::driver::{PassRunner, WorkbookRun};
use quipu_api::workbook::WorkbookTables;
use quipu_calc::lookup::check_size;
use quipu_calc::workbook::{BookPass, REDUCE, ROWS};
use quipu_spec::access::Namespace;
use quipu_spec::job::{JobSpec, RowFormat, Scalar, TableInput};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Instant;

/// Run a workbook: a TOML file of formulas, lookups, totals and groups that refer to each other
///
/// Its results are `rows`, `reduce` and each group. Those with a file under `[output]` are written there once all
/// passes have succeeded. If there is none, or with --show, -o or -O, one result is written as by `quipu map`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu run sales.toml
  quipu run sales.toml march.csv -v vat=0.11 --show region -O table
  quipu run sales.toml --test

A workbook (docs/WORKBOOKS.md):
  input.paths = ['sales.csv']
  set.revenue = 'price * qty'
  set.share = 'revenue / region.total'
  group.region.total = 'sum(revenue)'")]
pub struct WorkbookArgs {
    /// The workbook
    book: PathBuf,

    /// A table to use instead of the workbook's input
    #[arg(value_name = "INPUT")]
    inputs: Vec<PathBuf>,

    /// Override a variable of the workbook; repeatable
    #[arg(short = 'v', long = "var", value_name = "NAME=VALUE", value_parser = parse::binding)]
    pub(crate) vars: Vec<(String, Scalar)>,

    /// Compute only this result: rows, reduce, or the name of a group
    #[arg(long, value_name = "RESULT")]
    show: Option<String>,

    /// Run the workbook's tests instead (exit code 1 if one fails)
    #[arg(long, conflicts_with_all = ["inputs", "show", "output", "format"])]
    test: bool,

    #[command(flatten)]
    pub(crate) output: OutputArgs,

    #[command(flatten)]
    job: JobArgs,
}

impl WorkbookArgs {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let session = Session::open(context).await?;
        let mut open = OpenBook::read(context, &session, &self.book, &self.vars).await?;
        let mut jobs = BookJobs { session: &session, args: &self.job, begun: Instant::now(), count: 0 };
        if self.test {
            return trial::run_all(&open, &mut jobs).await;
        }
        self.output.file().map_or(Ok(()), Destination::refuse_directory)?;
        open.open_tables(&session, &self.inputs).await?;
        let outputs = self.outputs(context, &open)?;
        let plan = open.plan(&session, Some(outputs.keys().cloned().collect()));
        require_sound(&session, &plan)?;
        let tables = open.hand_over(&session).await?;
        let run = WorkbookRun::start(session.service.clone(), Namespace::default(), &plan, tables).await?;
        let mut writer = ResultWriter { jobs, outputs, passes: plan.passes.len() };
        let written = run.run(&plan.passes, &mut writer).await?;
        written.into_iter().try_for_each(|(_, out)| out.commit_if(|| session.ui.check_strict()))
    }

    /// Returns the destination and format of each requested result, by its name.
    fn outputs(&self, context: &Context, open: &OpenBook) -> Result<BTreeMap<String, RowsPlan>, Failure> {
        let OutputArgs { output, format, .. } = &self.output;
        let mut files = BTreeMap::new();
        if self.show.is_some() || output.is_some() || format.is_some() || open.book.outputs.is_empty() {
            files.insert(self.show.clone().unwrap_or_else(|| open.book.results().remove(0)), output.clone());
        } else {
            for (result, file) in &open.book.outputs {
                let path = open.folder.resolve(&file.text).map_err(|error| Failure::new(Exit::Data, error))?;
                files.insert(result.clone(), Some(path));
            }
        }
        let plan = |(result, output): (String, Option<PathBuf>)| {
            let mut args = self.output.clone();
            args.output = output;
            let plan = RowsPlan::of(context, result != ROWS, result != ROWS && result != REDUCE, args)?;
            Ok((result, plan))
        };
        files.into_iter().map(plan).collect()
    }
}

impl OpenBook {
    async fn hand_over(&self, session: &Session) -> Result<WorkbookTables, Failure> {
        if self.schemas.input.is_none() {
            return Err(Failure::usage("the workbook names no table").hint("give one as INPUT, or as input.paths"));
        }
        let mut tables = WorkbookTables::default();
        for (name, table) in &self.tables {
            match name {
                Some(name) => drop(tables.lookups.insert(name.clone(), lookup::hand_over(session, table).await?)),
                None => tables.input = Some(table.hand_over(session).await?),
            }
        }
        Ok(tables)
    }
}

/// Writes the requested results of a workbook. They are committed only after all passes have succeeded.
struct ResultWriter<'a> {
    jobs: BookJobs<'a>,
    outputs: BTreeMap<String, RowsPlan>,
    /// The number of passes in the plan.
    passes: usize,
}

impl ResultWriter<'_> {
    fn take_output(&mut self, pass: &BookPass) -> Result<RowsPlan, Failure> {
        let unexpected = || Failure::new(Exit::Internal, format!("result {} was not requested", pass.result));
        self.outputs.remove(&pass.result).ok_or_else(unexpected)
    }

    /// Runs a job and streams its output to the destination of `output`.
    async fn write(&mut self, pass: &BookPass, spec: JobSpec, output: &RowsPlan) -> Result<Destination, Failure> {
        let (mut encoder, mut out) = output.open(self.jobs.session, &spec)?;
        let shows_rows = out.is_stdout() && pass.result == ROWS;
        self.jobs.run(JobSpec { format: output.rows(), ..spec }, encoder.as_mut(), &mut out, shows_rows).await?;
        Ok(out)
    }
}

impl PassRunner for ResultWriter<'_> {
    type Output = Destination;
    type Collected = (JobSpec, Vec<u8>);
    type Error = Failure;

    fn starting(&mut self, pass: &BookPass) {
        self.jobs.session.note(format_args!("pass {} of {}: {}", pass.number, self.passes, pass.result));
    }

    async fn run(&mut self, pass: &BookPass, spec: JobSpec) -> Result<Destination, Failure> {
        let output = self.take_output(pass)?;
        self.write(pass, spec, &output).await
    }

    async fn collect(&mut self, _pass: &BookPass, spec: JobSpec) -> Result<(Vec<u8>, Self::Collected), Failure> {
        let bytes = self.jobs.collect(spec.clone()).await?;
        Ok((bytes.clone(), (spec, bytes)))
    }

    async fn deliver(
        &mut self,
        pass: &BookPass,
        (spec, bytes): Self::Collected,
        table: TableInput,
    ) -> Result<Destination, Failure> {
        let output = self.take_output(pass)?;
        if pass.result != REDUCE && output.rows() != RowFormat::Ndjson {
            // A job converts the stored groups to the requested format, without reading the input again.
            return self.write(pass, pass.copy_job(table), &output).await;
        }
        let (mut encoder, mut out) = output.open(self.jobs.session, &spec)?;
        let written = encoder.push(&bytes, &mut out).and_then(|()| encoder.finish(&mut out));
        written.map_err(|error| out.failure(&error))?;
        Ok(out)
    }
}

/// Runs the jobs of one command, which share its options and its deadline.
pub(super) struct BookJobs<'a> {
    pub session: &'a Session,
    args: &'a JobArgs,
    begun: Instant,
    count: u64,
}

impl BookJobs<'_> {
    /// Runs a job whose output is small enough for a lookup.
    pub async fn collect(&mut self, spec: JobSpec) -> Result<Vec<u8>, Failure> {
        let bytes_max = self.session.formula_limits.effective().lookup_bytes_max;
        let mut collected = CollectedOutput { bytes: Vec::new(), bytes_max };
        let ran = self.run(spec, &mut collected, &mut Destination::open(None)?, false).await;
        collected.check().map_err(|error| Failure::new(Exit::Data, error.to_string()))?;
        ran.map(|()| collected.bytes)
    }

    async fn run(
        &mut self,
        mut spec: JobSpec,
        encoder: &mut dyn Encoder,
        out: &mut Destination,
        shows_rows: bool,
    ) -> Result<(), Failure> {
        let Self { session, args, .. } = *self;
        self.count += 1;
        // The deadline is that of the command.
        spec.deadline_ms = args.deadline_ms().map(|ms| ms.saturating_sub(self.begun.elapsed().as_millis() as u64));
        (spec.queue, spec.name) = (args.queue()?, args.name().or(spec.name.take()));
        let submission = Submission { spec, key: args.key(self.count), no_wait: args.no_wait };
        let job = runner::run(session, submission, encoder, out, session.ui.progress(shows_rows)).await?;
        runner::verdict(session, &job)
    }
}

struct CollectedOutput {
    bytes: Vec<u8>,
    bytes_max: u64,
}

impl CollectedOutput {
    fn check(&self) -> io::Result<()> {
        check_size(self.bytes.len() as u64, self.bytes_max).map_err(io::Error::other)
    }
}

impl Encoder for CollectedOutput {
    fn push(&mut self, bytes: &[u8], _out: &mut dyn Write) -> io::Result<()> {
        self.bytes.extend_from_slice(bytes);
        self.check()
    }

    fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}
