//! Runs the passes of a workbook and writes its results.

use super::{OpenBook, require_valid, test_runner};
use crate::failure::{Exit, Failure};
use crate::origin::{is_input, real_path};
use crate::output::destination::Destination;
use crate::output::encoder::Encoder;
use crate::rows::RowsPlan;
use crate::runner::{self, JobOptions, Submission};
use crate::{Context, DatasetOptions, OutputOptions, RejectOptions, Session, limit, totals};
use quipu_api::driver::{PassRunner, WorkbookRun};
use quipu_api::workbook::WorkbookTables;
use quipu_calc::lookup::check_size;
use quipu_dataset::is_dir;
use quipu_plan::{JobTables, take_row_window};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, QueueOptions, RowFormat, Scalar, TableInput};
use quipu_workbook::{BookCellKind, BookPass, BookPlan, REDUCE, ROWS};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Instant;

/// The options of `quipu run`, which runs a workbook.
#[derive(Debug, Default)]
pub struct WorkbookCommand {
    pub book: PathBuf,
    /// A table to use instead of the workbook's input.
    pub inputs: Vec<PathBuf>,
    /// Values that override variables of the workbook.
    pub vars: Vec<(String, Scalar)>,
    /// The name of the only result to compute, from `--show`.
    pub show: Option<String>,
    /// Whether to run the workbook's tests instead of computing its results.
    pub test: bool,
    /// Whether the nodes open the input by its path, so that it is not uploaded.
    pub shared: bool,
    pub output: OutputOptions,
    pub dataset: DatasetOptions,
    pub job: JobOptions,
    /// The name given to every job that the workbook submits.
    pub name: Option<String>,
    /// The time that all jobs together may take.
    pub deadline_ms: Option<u64>,
    pub queue: QueueOptions,
}

impl WorkbookCommand {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let session = Session::open(context).await?;
        let mut open = OpenBook::read(context, &session, &self.book, &self.vars).await?;
        let mut jobs = BookJobs { session: &session, args: &self, begun: Instant::now(), count: 0 };
        if self.test {
            return test_runner::run_all(&open, &mut jobs).await;
        }
        open.book.input.options.shared |= self.shared;
        open.partition_by.clone_from(&self.dataset.partition_by);
        open.open_tables(&session, &self.inputs).await?;
        let mut outputs = self.outputs(context, &session, &open)?;
        let plan = open.plan(&session, Some(outputs.keys().cloned().collect()));
        // A committed rewrite may have removed columns that the workbook reads.
        if !plan.errors.is_empty()
            && let Some((_, output)) = outputs.pop_first()
            && output.reading(&open.tables, &self.job)?.repeats_workbook(&session, &self.job).await
        {
            return Ok(());
        }
        require_valid(&session, &plan)?;
        let tables = open.hand_over(&session).await?;
        let run = WorkbookRun::start(session.service.clone(), Namespace::default(), &plan, tables).await?;
        let mut writer = ResultWriter { jobs, outputs, tables: &open.tables, plan: &plan };
        let written = run.run(&plan.passes, &mut writer).await?;
        let mut is_partial = written.iter().any(|(_, out)| out.is_none());
        for out in written.into_iter().filter_map(|(_, out)| out) {
            out.commit_if(|| session.ui.check_strict()).map_err(|failure| {
                if is_partial { failure.hint("other outputs of the workbook are already written") } else { failure }
            })?;
            is_partial = true;
        }
        Ok(())
    }

    fn writes_dataset(&self) -> bool {
        self.output.file().is_some_and(is_dir)
    }

    /// Returns the destination and format of each requested result, by its name.
    fn outputs(
        &self,
        context: &Context,
        session: &Session,
        open: &OpenBook,
    ) -> Result<BTreeMap<String, RowsPlan>, Failure> {
        let OutputOptions { output, format, .. } = &self.output;
        let mut files = BTreeMap::new();
        let is_chosen = self.show.is_some() || output.is_some() || format.is_some();
        let is_single = is_chosen || open.book.outputs.is_empty() || self.dataset != DatasetOptions::default();
        if is_single {
            files.insert(self.show.clone().unwrap_or_else(|| open.book.results().remove(0)), output.clone());
        } else {
            let mut taken = BTreeSet::new();
            for (result, file) in &open.book.outputs {
                let path = open.dir.resolve(&file.text).map_err(|error| Failure::new(Exit::Data, error.to_string()))?;
                let real = real_path(&path);
                let is_rewrite = result == ROWS && self.inputs.iter().any(|input| real_path(input) == real);
                if (!is_rewrite && is_input(&real, &open.tables)) || !taken.insert(real) {
                    // The workbook's own check names the line, if the paths are spelled alike.
                    require_valid(session, &open.plan(session, None))?;
                    return Err(Failure::new(Exit::Data, format!("{} is an input or another output too", file.text)));
                }
                files.insert(result.clone(), Some(path));
            }
        }
        let plan = |(result, output): (String, Option<PathBuf>)| {
            let mut args = self.output.clone();
            args.output = output;
            let mut plan = RowsPlan::new(context, result != ROWS, result != ROWS && result != REDUCE, args)?;
            if self.job.idempotency_key.is_some() {
                let texts = Vec::from_iter(open.book.source_texts());
                plan.origin.workbook = Some(serde_json::json!([texts, self.vars, result]).to_string());
            }
            Ok((result, if is_single { plan.staged(context, self.dataset.clone())? } else { plan }))
        };
        files.into_iter().map(plan).collect()
    }
}

impl OpenBook {
    async fn hand_over(&self, session: &Session) -> Result<WorkbookTables, Failure> {
        let Session { planner, signals, .. } = session;
        let input = match &self.tables.table {
            Some(input) => Some(signals.interruptible(planner.provide_table(input)).await?),
            None if self.book.generates_rows() => None,
            None => {
                let hint = "give one as INPUT, or as input.paths; a sample needs sample.rows";
                return Err(Failure::usage("the workbook names no table").hint(hint));
            }
        };
        let mut tables = WorkbookTables { input, ..WorkbookTables::default() };
        for (name, table) in &self.tables.lookups {
            tables.lookups.insert(name.clone(), signals.interruptible(planner.provide_lookup(table)).await?);
        }
        Ok(tables)
    }
}

/// Writes the requested results of a workbook. They are committed only after all passes have succeeded.
struct ResultWriter<'a> {
    jobs: BookJobs<'a>,
    outputs: BTreeMap<String, RowsPlan>,
    tables: &'a JobTables,
    plan: &'a BookPlan,
}

impl ResultWriter<'_> {
    fn take_output(&mut self, pass: &BookPass) -> Result<RowsPlan, Failure> {
        let unexpected = || Failure::new(Exit::Internal, format!("result {} was not requested", pass.result));
        self.outputs.remove(&pass.result).ok_or_else(unexpected)
    }

    /// Runs a job and streams its output to the destination of `output`.
    async fn write(&mut self, pass: &BookPass, spec: JobSpec, output: RowsPlan) -> Result<Destination, Failure> {
        let (output, spec) =
            output.charted(self.jobs.session, self.jobs.with_options(spec), self.jobs.args.job.no_wait).await?;
        let (mut encoder, mut out) = output.open(self.jobs.session, &spec)?;
        self.jobs.run(JobSpec { format: output.rows(), ..spec }, pass.limit, encoder.as_mut(), &mut out).await?;
        // Report a full disk before any output is committed.
        out.flush().map_err(|error| out.failure(&error))?;
        Ok(out)
    }
}

impl PassRunner for ResultWriter<'_> {
    /// The written but uncommitted output of a pass, or `None` for the last pass, which commits its own output.
    type Output = Option<Destination>;
    type Collected = (JobSpec, Vec<u8>);
    type Error = Failure;

    fn starting(&mut self, pass: &BookPass) {
        self.jobs.session.note(format_args!("pass {} of {}: {}", pass.number, self.plan.passes.len(), pass.result));
    }

    async fn totals(&self, _pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>), Failure> {
        self.jobs.totals(spec).await
    }

    async fn run(&mut self, pass: &BookPass, spec: JobSpec) -> Result<Self::Output, Failure> {
        let output = self.take_output(pass)?;
        if pass.number < self.plan.passes.len() {
            return self.write(pass, spec, output.limited(pass.limit)).await.map(Some);
        }
        // This is the last pass, so no later failure can invalidate its output. Run and commit it as `map` does.
        let spec = self.jobs.with_options(JobSpec { format: output.rows(), ..spec });
        let mut options = self.jobs.args.job.clone();
        let mut output = output.limited(pass.limit).reading(self.tables, &options)?;
        if !self.jobs.args.writes_dataset() {
            options.idempotency_key = Some(self.jobs.next_key());
        } else if options.idempotency_key.is_some() && self.jobs.count > 0 {
            // A rewrite may change the input's columns.
            let cells = self.plan.cells.iter().filter(|cell| cell.kind != BookCellKind::Input);
            output.origin.cells = cells.map(|cell| format!("{}={}", cell.name, cell.formula)).collect();
        }
        RejectOptions::default().run(self.jobs.session, output, (spec, self.tables), &options).await?;
        Ok(None)
    }

    async fn collect(&mut self, pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>, Self::Collected), Failure> {
        let (job, bytes) = self.jobs.collect(pass, spec.clone()).await?;
        Ok((job, bytes.clone(), (spec, bytes)))
    }

    async fn deliver(
        &mut self,
        pass: &BookPass,
        (spec, bytes): Self::Collected,
        table: TableInput,
    ) -> Result<Self::Output, Failure> {
        let output = self.take_output(pass)?;
        if pass.result != REDUCE && output.rows() != RowFormat::Ndjson {
            // The groups are stored as NDJSON. Run a job that converts them to the requested format, which avoids
            // reading the input again.
            return self.write(pass, pass.copy_job(table), output).await.map(Some);
        }
        let (mut encoder, mut out) = output.open(self.jobs.session, &spec)?;
        let written = encoder.push(&bytes, &mut out).and_then(|()| encoder.finish(&mut out));
        written.and_then(|()| out.flush()).map_err(|error| out.failure(&error))?;
        Ok(Some(out))
    }
}

/// Runs the jobs of one command, which share its options and its deadline.
pub(super) struct BookJobs<'a> {
    pub session: &'a Session,
    args: &'a WorkbookCommand,
    begun: Instant,
    count: u64,
}

impl BookJobs<'_> {
    /// Runs a job that computes totals for a pass.
    pub(super) async fn totals(&self, spec: JobSpec) -> Result<(JobId, Vec<u8>), Failure> {
        totals::run(self.session, self.with_options(spec), self.args.job.no_wait).await
    }

    /// Runs the job of a pass and collects its output in memory. The output must fit the size limit of a lookup table.
    pub(super) async fn collect(&mut self, pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>), Failure> {
        let bytes_max = self.session.formula_limits.effective().lookup_bytes_max;
        let mut collected = CollectedOutput { bytes: Vec::new(), bytes_max };
        let ran = self.run(spec, pass.limit, &mut collected, &mut Destination::open(None)?).await;
        collected.check().map_err(|error| Failure::new(Exit::Data, error.to_string()))?;
        ran.map(|job| (job, collected.bytes))
    }

    /// Returns `spec` with the command's job name and queue options, and with the time left until the command's
    /// deadline.
    fn with_options(&self, spec: JobSpec) -> JobSpec {
        let deadline_ms = self.args.deadline_ms.map(|ms| ms.saturating_sub(self.begun.elapsed().as_millis() as u64));
        let name = self.args.name.clone().or_else(|| spec.name.clone());
        JobSpec { deadline_ms, name, queue: self.args.queue.clone(), ..spec }
    }

    fn next_key(&mut self) -> String {
        self.count += 1;
        // The user's key belongs to the pass that writes the dataset. Earlier passes run anew, as totals do, because
        // that pass may have changed their input.
        if self.args.writes_dataset() { uuid::Uuid::new_v4().to_string() } else { self.args.job.key(self.count) }
    }

    /// Runs a job, and writes at most `limit` of its rows.
    async fn run(
        &mut self,
        spec: JobSpec,
        limit: Option<u64>,
        encoder: &mut dyn Encoder,
        out: &mut Destination,
    ) -> Result<JobId, Failure> {
        let (session, no_wait) = (self.session, self.args.job.no_wait);
        let (mut spec, key) = (self.with_options(spec), self.next_key());
        let job = match take_row_window(&mut spec, limit) {
            Some(window) => {
                let options = JobOptions { idempotency_key: Some(key), no_wait };
                limit::run(session, (spec, &window, &options), encoder, out).await?
            }
            None => {
                runner::run(session, Submission { spec, key, no_wait }, encoder, out, session.ui.progress(false))
                    .await?
            }
        };
        runner::verdict(session, &job).map(|()| job.id)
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
