//! `quipu job result`: writes a job's stored result in any output format.

use crate::cmd::Session;
use crate::cmd::output_args::{OutputArgs, Results};
use crate::cmd::runner::{self, OnInterrupt};
use crate::cmd::select::{self, Selectors, resolve_one};
use crate::failure::Failure;
use crate::output::Format;
use crate::output::encoder::Encoder;
use clap::Args;
use quipu_dataset::encode::{self, OUTCOME_CELLS};
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, ResultFormat, RowFormat};

#[derive(Debug, Args)]
pub struct ResultArgs {
    /// The job
    #[arg(value_name = "JOB", value_parser = select::selectors)]
    job: Selectors,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

impl ResultArgs {
    pub async fn run(self, session: &Session) -> Result<(), Failure> {
        let id = resolve_one(session, &self.job).await?;
        let stored = match session.service.job(id).await?.format {
            ResultFormat::Csv => Format::Csv,
            ResultFormat::Ndjson => Format::Ndjson,
            ResultFormat::Plain => Format::Plain,
            ResultFormat::Json => Format::Json,
            ResultFormat::Parquet => Format::Parquet,
            ResultFormat::Arrow => Format::Arrow,
        };
        let format =
            self.output.format_of_values(stored != Format::Json).unwrap_or(self.output.format_or_rendered(stored)?);
        let mut encoder = self.encoder(session, id, stored, format).await?;
        let mut out = self.output.open(format)?;
        session.signals.leftover(out.temporary());
        let progress = session.ui.progress(out.is_stdout());
        let job = runner::follow(session, id, encoder.as_mut(), &mut out, progress, OnInterrupt::Leave).await?;
        out.commit_if(|| session.ui.check_strict())?;
        runner::verdict(session, &job)
    }

    async fn encoder(
        &self,
        session: &Session,
        id: JobId,
        stored: Format,
        format: Format,
    ) -> Result<Box<dyn Encoder>, Failure> {
        let has_rows = stored != Format::Json;
        if !has_rows && !format.is_chart() {
            format.for_text("reductions")?;
        }
        let mut results = Results { has_rows, delimiter: b',', spec: None };
        let converts = has_rows && stored.rows() != format.rows();
        if !(converts
            || self.output.capture.is_some()
            || format.is_chart()
            || format == Format::Xlsx
            || self.output.rewrites_csv(format))
        {
            return self.output.encoder(session, format, results);
        }
        let spec = session.service.job_detail(id).await?.spec;
        results.spec = Some(&spec);
        if stored == Format::Csv {
            results.delimiter = encode::csv_delimiter(&spec);
        }
        let encoder = self.output.encoder(session, format, results)?;
        let convert = |to| encode::convert(&spec, to, &session.formula_limits).map_err(|error| Failure::from(&error));
        Ok(match spec.kind {
            // Each outcome has its own type, which a column of Arrow cannot express.
            JobKind::Eval { .. } if format == Format::Xlsx => encode::chain(
                convert(RowFormat::Csv)?,
                encode::xlsx_of_csv(OUTCOME_CELLS, self.output.warn(&session.ui)),
            ),
            _ if converts => encode::chain(convert(format.rows())?, encoder),
            _ => encoder,
        })
    }
}
