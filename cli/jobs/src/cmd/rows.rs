//! Shared by `map`, `sweep` and `sample`: writes rows or their reductions to the output.

use crate::cmd::args::{JobArgs, OutputArgs, RowJobArgs};
use crate::cmd::dataset::{DatasetArgs, StagedOutput};
use crate::cmd::input::InputTable;
use crate::cmd::limit::{self, LimitArgs};
use crate::cmd::output_args::{Results, refuse_binary};
use crate::cmd::runner::{self, Submission};
use crate::cmd::{Context, Session, caveats, warnings};
use crate::failure::Failure;
use crate::output::Format;
use crate::output::destination::Destination;
use crate::output::encoder::{Encoder, Verbatim};
use quipu_api::service::JobView;
use quipu_calc::table::columnar::drop_row_metadata;
use quipu_dataset::encode::csv_delimiter;
use quipu_spec::access::Namespace;
use quipu_spec::job::{JobKind, JobSpec, RowFormat};

pub(crate) struct RowsPlan {
    format: Format,
    output: OutputArgs,
    /// Whether the output is rows, and not one document.
    has_rows: bool,
    staged: Option<StagedOutput>,
    limit: LimitArgs,
    namespace: Namespace,
}

impl RowsPlan {
    pub(crate) fn new(
        context: &Context,
        job: &RowJobArgs,
        output: OutputArgs,
        limit: LimitArgs,
    ) -> Result<Self, Failure> {
        job.check()?;
        Ok(Self { limit, ..Self::of(context, !job.rows.aggregates().is_empty(), !job.rows.by().is_empty(), output)? })
    }

    pub(crate) fn of(
        context: &Context,
        is_reduced: bool,
        has_groups: bool,
        output: OutputArgs,
    ) -> Result<Self, Failure> {
        let reduced = is_reduced && !has_groups;
        let otherwise = match (is_reduced, context.ui.stdout_terminal && output.file().is_none()) {
            (false, _) => Format::Csv,
            (true, true) => Format::Table,
            (true, false) if !has_groups => Format::Json,
            (true, false) => Format::Csv,
        };
        let mut format = output.format_of_values(!reduced).unwrap_or(output.format_or(context, otherwise)?);
        if reduced && !format.is_chart() {
            format = format.for_text("reductions")?;
        }
        if output.file().is_none() && context.ui.stdout_terminal {
            refuse_binary(format)?;
        }
        let namespace = context.config().client.namespace.clone().unwrap_or_default();
        Ok(Self { format, output, has_rows: !reduced, staged: None, limit: LimitArgs::default(), namespace })
    }

    /// Lets the output be a folder, or be in an object store.
    pub(crate) fn staged(self, context: &Context, args: DatasetArgs) -> Result<Self, Failure> {
        let rows = self.has_rows.then_some(self.format);
        Ok(Self { staged: StagedOutput::of(self.output.file(), args, rows, &context.config().limits)?, ..self })
    }

    /// Notes the tables that the job reads.
    pub(crate) fn reading(mut self, tables: &[InputTable]) -> Self {
        self.staged.iter_mut().for_each(|staged| staged.note_read(tables));
        self
    }

    /// The format in which the job renders its rows.
    pub(crate) fn rows(&self) -> RowFormat {
        self.format.rows()
    }

    fn keeps_types(&self) -> bool {
        matches!(self.format, Format::Arrow | Format::Parquet)
    }

    fn encoder(&self, session: &Session, spec: &JobSpec) -> Result<Box<dyn Encoder>, Failure> {
        // A spreadsheet and the values of a host program pass through Arrow, but are read without its metadata.
        let is_converted = self.format == Format::Xlsx || self.output.format_of_values(self.has_rows).is_some();
        warnings::of_lost_metadata(session, spec, if is_converted { RowFormat::Csv } else { self.rows() });
        let results = Results { has_rows: self.has_rows, delimiter: csv_delimiter(spec), spec: Some(spec) };
        self.output.encoder(session, self.format, results)
    }

    /// Opens an output that is not staged, for a caller that commits it later.
    pub(crate) fn open(&self, session: &Session, spec: &JobSpec) -> Result<(Box<dyn Encoder>, Destination), Failure> {
        caveats::review(session, spec, self.keeps_types())?;
        let (encoder, out) = (self.encoder(session, spec)?, self.output.open(self.format)?);
        session.signals.leftover(out.temporary());
        Ok((encoder, out))
    }

    pub(crate) async fn run(self, session: &Session, spec: JobSpec, job: &JobArgs) -> Result<(), Failure> {
        runner::verdict(session, &self.run_to_end(session, spec, job).await?)
    }

    /// Runs the job. A file of output appears complete or not at all.
    pub(crate) async fn run_to_end(
        self,
        session: &Session,
        mut spec: JobSpec,
        job: &JobArgs,
    ) -> Result<JobView, Failure> {
        caveats::review(session, &spec, self.keeps_types())?;
        let mut window = self.limit.apply(&mut spec)?;
        let is_direct = self.staged.as_ref().is_some_and(StagedOutput::is_direct);
        if let JobKind::Map { schema, .. } = &mut spec.kind
            && (window.is_some() || self.staged.as_ref().is_some_and(StagedOutput::takes_results))
        {
            drop_row_metadata(schema);
        }
        let mut encoder = self.encoder(session, &spec)?;
        let Self { format, output, staged, namespace, .. } = self;
        let reduced = spec.reduces() && spec.by.is_empty();
        if staged.as_ref().is_some_and(StagedOutput::takes_results) {
            if output.codec().is_some() && format != Format::Parquet {
                return Err(Failure::usage("--compression of a directory applies only to Parquet"));
            }
            if output.escape_formulas && format == Format::Csv {
                return Err(Failure::usage("--escape-formulas does not apply to a directory").hint("name a file"));
            }
            encoder = Box::new(Verbatim);
            // The dataset remembers the key by its namespace.
            spec.queue.namespace = namespace;
        }
        let key = job.key(1);
        let (mut out, staging) = match staged {
            Some(staged) => staged
                .start(session, &mut spec, &key, output.codec())
                .await
                .map(|(out, staging)| (out, Some(staging)))?,
            None => (output.open(format)?, None),
        };
        session.signals.leftover(out.temporary());
        if let Some(window) = window.take_if(|_| is_direct) {
            spec.sort = window.sort;
        }
        let ran = if let Some(window) = &window {
            limit::run(session, (spec, window, job), encoder.as_mut(), &mut out).await
        } else {
            let progress = session.ui.progress(!reduced && out.is_stdout());
            let submission = Submission { spec, key, no_wait: job.no_wait };
            runner::run(session, submission, encoder.as_mut(), &mut out, progress).await
        };
        let ran = ran.and_then(|job| out.commit().map(|()| job));
        match staging {
            Some(staging) => staging.end(session, ran).await,
            None => ran,
        }
    }
}
