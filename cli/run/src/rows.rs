//! Runs the job of `map`, `sweep` or `sample`, and writes its rows or reductions to the output.

use crate::failure::Failure;
use crate::limit;
use crate::origin::{has_files_of, is_part, real_path, table_origins};
use crate::output::Format;
use crate::output::destination::Destination;
use crate::output::encoder::{Encoder, Verbatim};
use crate::output_options::{OutputOptions, Results, refuse_binary};
use crate::rejects::RejectOptions;
use crate::runner::{self, JobOptions, Submission};
use crate::staged::{DatasetOptions, DirectOutput, PendingOutput, StagedOutput};
use crate::{Context, Session, plot, totals, warnings};
use quipu_api::service::JobView;
use quipu_calc::table::columnar::drop_row_metadata;
use quipu_dataset::encode::csv_delimiter;
use quipu_dataset::{RunOrigin, is_dir};
use quipu_plan::{
    JobStart, JobTables, OpenTable, PlanOperation, PlanOptions, PlanStage, PreparedJob, limit_rows, take_row_window,
};
use quipu_spec::access::Namespace;
use quipu_spec::job::{JobKind, JobSpec, RowFormat};
use quipu_spec::query::Query;
use std::path::Path;

/// A `map`, `sweep` or `sample` command that submits its job, waits for it and writes the results.
#[derive(Debug, Default)]
pub struct QueryRun {
    /// The query. Its `format` and `output` fields are ignored, because this struct's output options determine them.
    pub query: Query,
    pub job: JobOptions,
    pub output: OutputOptions,
    pub dataset: DatasetOptions,
    pub rejects: RejectOptions,
    /// Whether the job starts while a text table is still uploading.
    pub is_pipelined: bool,
    /// Whether to list the table's columns even if standard error is not a terminal.
    pub is_verbose: bool,
}

impl QueryRun {
    /// Checks the options and returns the stages of the query. It runs no job and writes no output.
    pub async fn explain(self, context: &Context) -> Result<Vec<PlanStage>, Failure> {
        let Self { query, output, dataset, rejects, .. } = self;
        rejects.check(query.on_error)?;
        let file = output.file().map(Path::to_path_buf);
        let plan = RowsPlan::new(context, query.reduces(), query.has_groups(), output)?;
        let (format, is_direct) = (plan.staged(context, dataset.clone())?.rows(), dataset.direct);
        let direct = DirectOutput { output: file.clone(), compression: None, dataset };
        let output = if is_direct { direct.output(format, &context.config().limits)? } else { None };
        let query = Query { format, output, ..query };
        let mut stages = Session::open(context).await?.explain(&query).await?;
        if !is_direct && let Some((stage, file)) = stages.last_mut().zip(file) {
            stage.steps.push(PlanOperation { operation: "write", detail: file.display().to_string() });
        }
        Ok(stages)
    }

    /// Plans the query, computes its totals, runs it, and writes its results.
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { query, job, output, dataset, rejects, is_pipelined, is_verbose } = self;
        rejects.check(query.on_error)?;
        let (limit, partition_by) = (query.limit, dataset.partition_by.clone());
        let plan = RowsPlan::new(context, query.reduces(), query.has_groups(), output)?;
        let plan = RowsPlan { limit, ..plan }.staged(context, dataset)?;
        let partition_by = plan.output_path().is_some_and(is_dir).then_some(partition_by);
        let session = Session::open(context).await?;
        let start = if query.table.is_none() {
            JobStart::AfterInput
        } else if session.remote && is_pipelined {
            JobStart::DuringUpload
        } else if session.remote && !rejects.reads_table() {
            JobStart::AfterColumns
        } else if !session.remote && limit.is_none() && !session.ui.is_strict() {
            // Start the job while the input is still being copied. `--limit` and `--strict` rule this out, because they
            // need the whole input file to be read before any output is written.
            JobStart::DuringCopy
        } else {
            JobStart::AfterInput
        };
        let options =
            PlanOptions { start, partition_by, is_repeatable: job.idempotency_key.is_some(), ..PlanOptions::default() };
        let errors = query.errors || (plan.format.is_chart() && query.until.is_some());
        let query = Query { format: plan.rows(), errors, output: None, ..query };
        let PreparedJob { mut spec, tables, .. } = session.prepare(&query, &options, is_verbose).await?;
        totals::bind(&session, &mut spec, job.no_wait).await?;
        let plan = plan.reading(&tables, &job)?;
        if query.table.is_none() {
            return plan.run(&session, spec, &job).await;
        }
        if let Some(host) = &context.ui.host {
            host.adapt(&mut spec, limit.is_some(), None, &session.formula_limits)?;
        }
        rejects.run(&session, plan, (spec, &tables), &job).await
    }
}

pub(crate) struct RowsPlan {
    format: Format,
    output: OutputOptions,
    /// Whether the output consists of rows or groups, rather than a single document of reductions.
    has_rows: bool,
    staged: Option<StagedOutput>,
    /// Whether the commit removes rows of a dataset.
    replaces_rows: bool,
    /// Whether workers commit as they do under `--strict`, and so not after a failed row.
    pub commits_strictly: bool,
    /// What a dataset compares to recognise a repeat of the job.
    pub origin: RunOrigin,
    limit: Option<u64>,
    namespace: Namespace,
    /// For a convergence chart, the results of the smaller samples.
    earlier: Vec<u8>,
}

impl RowsPlan {
    pub(crate) fn new(
        context: &Context,
        is_reduced: bool,
        has_groups: bool,
        output: OutputOptions,
    ) -> Result<Self, Failure> {
        let reduced = is_reduced && !has_groups;
        let otherwise = if is_reduced && context.ui.stdout_terminal && output.file().is_none() {
            Format::Table
        } else if reduced {
            Format::Json
        } else {
            Format::Csv
        };
        let mut format = output.format_of_values(!reduced).unwrap_or(output.format_or(context, otherwise)?);
        if reduced && !format.is_chart() {
            let is_dir = output.file().is_some_and(quipu_dataset::is_dir);
            let hinted = |failure: Failure| if is_dir { failure.hint("name a file, or give --by") } else { failure };
            format = format.for_text("reductions").map_err(hinted)?;
        }
        if output.file().is_none() && context.ui.stdout_terminal {
            refuse_binary(format)?;
        }
        let namespace = context.config().client.namespace.clone().unwrap_or_default();
        Ok(Self {
            format,
            output,
            has_rows: !reduced,
            staged: None,
            replaces_rows: false,
            commits_strictly: false,
            origin: RunOrigin::default(),
            limit: None,
            namespace,
            earlier: Vec::new(),
        })
    }

    /// If the output is a directory or in object storage, arranges for it to be staged and then committed.
    pub(crate) fn staged(self, context: &Context, args: DatasetOptions) -> Result<Self, Failure> {
        let rows = self.has_rows.then_some(self.format);
        let replaces_rows = args.overwrite || args.overwrite_partitions;
        let staged = StagedOutput::for_output(self.output.file(), args, rows, &context.config().limits)?;
        Ok(Self { staged, replaces_rows, ..self })
    }

    /// Returns the output's file or directory.
    pub(crate) fn output_path(&self) -> Option<&Path> {
        self.output.file()
    }

    /// Returns whether workers write and commit the output.
    pub(crate) fn is_direct(&self) -> bool {
        self.staged.as_ref().is_some_and(StagedOutput::is_direct)
    }

    /// Returns whether the commit of the output may remove or replace files of `table`.
    pub(crate) fn may_remove(&self, table: &OpenTable) -> Result<bool, Failure> {
        match self.output.file() {
            Some(output) if self.replaces_rows => has_files_of(table, output),
            Some(output) => Ok(is_part(&real_path(output), table)),
            None => Ok(false),
        }
    }

    /// Limits the output to its first `limit` rows.
    pub(crate) fn limited(self, limit: Option<u64>) -> Self {
        Self { limit, ..self }
    }

    /// Tells the staged output, if there is one, which table versions the job reads, so that its commit can detect a
    /// concurrent change. For a job with an idempotency key, also records the tables' files.
    pub(crate) fn reading(mut self, tables: &JobTables, job: &JobOptions) -> Result<Self, Failure> {
        if let Some(output) = self.output.file()
            && self.staged.is_some()
            && job.idempotency_key.is_some()
        {
            self.origin.tables = table_origins(tables, output)?;
        }
        self.staged.iter_mut().for_each(|staged| staged.note_read(tables));
        Ok(self)
    }

    /// See [`StagedOutput::repeats_workbook`].
    pub(crate) async fn repeats_workbook(self, session: &Session, job: &JobOptions) -> bool {
        let (Some(staged), Some(key)) = (self.staged, &job.idempotency_key) else { return false };
        staged.takes_results() && staged.repeats_workbook(session, key, self.origin, self.namespace).await
    }

    /// Returns the format in which the job renders its rows.
    pub(crate) fn rows(&self) -> RowFormat {
        self.format.rows()
    }

    fn keeps_types(&self) -> bool {
        matches!(self.format, Format::Arrow | Format::Parquet)
    }

    fn encoder(&self, session: &Session, spec: &JobSpec) -> Result<Box<dyn Encoder>, Failure> {
        // Results for xlsx or a host program are transferred as Arrow but then lose their Arrow metadata, so give the
        // same warnings as for CSV.
        let is_converted = self.format == Format::Xlsx || self.output.format_of_values(self.has_rows).is_some();
        warnings::warn_of_lost_metadata(session, spec, if is_converted { RowFormat::Csv } else { self.rows() });
        let results = Results { has_rows: self.has_rows, delimiter: csv_delimiter(spec), spec: Some(spec) };
        let mut encoder = self.output.encoder(session, self.format, results)?;
        if !self.earlier.is_empty() {
            // A chart writes nothing before it has all results.
            encoder.push(&self.earlier, &mut std::io::sink()).map_err(|error| Failure::write(&error, &"the chart"))?;
        }
        Ok(encoder)
    }

    /// If the output is the chart of a sample, prepares its histograms or its convergence chart.
    pub(crate) async fn charted(
        mut self,
        session: &Session,
        mut spec: JobSpec,
        no_wait: bool,
    ) -> Result<(Self, JobSpec), Failure> {
        if self.format.is_chart() && self.limit.is_none() {
            Box::pin(plot::reduce_to_histograms(session, &mut spec, no_wait)).await?;
            self.has_rows = !spec.reduces() || spec.has_groups();
            self.earlier = Box::pin(plot::smaller_results(session, &spec, no_wait)).await?;
        }
        Ok((self, spec))
    }

    /// Opens a local file or standard output, and returns it with its encoder. The caller commits the destination
    /// later.
    pub(crate) fn open(&self, session: &Session, spec: &JobSpec) -> Result<(Box<dyn Encoder>, Destination), Failure> {
        warnings::warn_of_columns(session, spec, self.keeps_types())?;
        let (encoder, out) = (self.encoder(session, spec)?, self.output.open(&session.ui, self.format)?);
        session.signals.leftover(out.temporary());
        Ok((encoder, out))
    }

    pub(crate) async fn run(self, session: &Session, spec: JobSpec, job: &JobOptions) -> Result<(), Failure> {
        let (plan, spec) = self.charted(session, spec, job.no_wait).await?;
        let Some((job, output)) = plan.run_until_commit(session, spec, job).await? else { return Ok(()) };
        runner::verdict(session, &job)?;
        output.commit(session).await
    }

    /// Runs the job and writes its output, which the caller commits. Returns `None` if the command repeats a committed
    /// write and needs no job.
    pub(crate) async fn run_until_commit(
        self,
        session: &Session,
        mut spec: JobSpec,
        job: &JobOptions,
    ) -> Result<Option<(JobView, PendingOutput)>, Failure> {
        warnings::warn_of_columns(session, &spec, self.keeps_types())?;
        let mut window = take_row_window(&mut spec, self.limit);
        let is_direct = self.is_direct();
        if let JobKind::Map { schema, .. } = &mut spec.kind
            && (window.is_some() || self.staged.as_ref().is_some_and(StagedOutput::takes_results))
        {
            drop_row_metadata(schema);
        }
        let mut encoder = self.encoder(session, &spec)?;
        let Self { format, output, staged, namespace, mut origin, commits_strictly, .. } = self;
        if let Some(window) = &window {
            (origin.sort, origin.limit) = (window.sort.clone(), self.limit);
        }
        let reduced = spec.reduces() && !spec.has_groups();
        if staged.as_ref().is_some_and(StagedOutput::takes_results) {
            if output.codec().is_some() && format != Format::Parquet {
                return Err(Failure::usage("--compression of a directory applies only to Parquet"));
            }
            if output.escape_formulas && format == Format::Csv {
                return Err(Failure::usage("--escape-formulas does not apply to a directory").hint("name a file"));
            }
            encoder = Box::new(Verbatim);
            // Set the namespace in the spec, because the dataset records idempotency keys per namespace.
            spec.queue.namespace = namespace;
        }
        let key = job.key(1);
        let (mut out, staging) = match staged {
            Some(staged) => match staged.start(session, &mut spec, &key, origin, output.codec()).await? {
                Some((out, staging)) => (out, Some(staging)),
                None => return Ok(None),
            },
            None => (output.open(&session.ui, format)?, None),
        };
        session.signals.leftover(out.temporary());
        spec.commit.iter_mut().for_each(|commit| commit.strict |= commits_strictly);
        if is_direct && let Some(window) = window.take() {
            spec.sort = window.sort;
            limit_rows(&mut spec, self.limit);
        }
        let ran = if let Some(window) = &window {
            limit::run(session, (spec, window, job), encoder.as_mut(), &mut out).await
        } else {
            let progress = session.ui.progress(!reduced && out.is_stdout());
            let submission = Submission { spec, key, no_wait: job.no_wait };
            runner::run(session, submission, encoder.as_mut(), &mut out, progress).await
        };
        match staging {
            Some(staging) => staging.end(session, ran.and_then(|job| out.commit().map(|()| job))).await.map(Some),
            None => Ok(Some((ran?, PendingOutput::from_destination(out)?))),
        }
    }
}
