//! Writes a job's stored result in any output format.

use crate::Session;
use crate::failure::Failure;
use crate::output::Format;
use crate::output::encoder::Encoder;
use crate::output_options::{OutputOptions, Results};
use crate::runner::{self, OnInterrupt};
use quipu_api::client_rows::selecting_spec;
use quipu_calc::totals::unbound_total;
use quipu_dataset::encode::{self, LimitReached, OUTCOME_CELLS, SortLimit};
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec, ResultFormat, RowFormat};

impl OutputOptions {
    /// Waits for a job, and writes its result.
    pub async fn write_result(&self, session: &Session, id: JobId) -> Result<(), Failure> {
        let view = session.service.job(id).await?;
        let selecting = match selecting_spec(&*session.service, &view).await? {
            Some(spec) => Some(planned_spec(session, id, spec).await?),
            None => None,
        };
        let (selector, spec) = selecting.map(|stored| client_selection(session, stored)).unzip();
        let stored = match spec.as_ref().map_or(view.format, JobSpec::result_format) {
            ResultFormat::Csv => Format::Csv,
            ResultFormat::Ndjson => Format::Ndjson,
            ResultFormat::Plain => Format::Plain,
            ResultFormat::Json => Format::Json,
            ResultFormat::Parquet => Format::Parquet,
            ResultFormat::Arrow => Format::Arrow,
        };
        let format = self.format_of_values(stored != Format::Json).unwrap_or(self.format_or_rendered(stored)?);
        if stored == Format::Json && !format.is_chart() {
            format.for_text("reductions")?;
        }
        // Report an unwritable output now, because the encoder may have to wait for the job's start.
        let mut out = self.open(&session.ui, format)?;
        session.signals.leftover(out.temporary());
        let mut encoder = self.result_encoder(session, id, spec, stored, format).await?;
        if let Some(selector) = selector {
            encoder = encode::chain(selector, encoder);
        }
        let progress = session.ui.progress(out.is_stdout());
        let job = runner::follow(session, id, encoder.as_mut(), &mut out, progress, OnInterrupt::Leave).await?;
        out.commit_if(|| session.ui.check_strict())?;
        runner::verdict(session, &job)
    }

    /// Returns the encoder that converts a job's results from the format `stored` to `format`. `spec` describes the
    /// results; if it is `None`, the job's own spec is used.
    async fn result_encoder(
        &self,
        session: &Session,
        id: JobId,
        spec: Option<JobSpec>,
        stored: Format,
        format: Format,
    ) -> Result<Box<dyn Encoder>, Failure> {
        let has_rows = stored != Format::Json;
        let mut results = Results { has_rows, delimiter: b',', spec: None };
        let converts = has_rows && stored.rows() != format.rows();
        if !(converts
            || self.capture.is_some()
            || format.is_chart()
            || format == Format::Xlsx
            || self.rewrites_csv(format))
        {
            return self.encoder(session, format, results);
        }
        let spec = match spec {
            Some(spec) => spec,
            None => planned_spec(session, id, session.service.job_detail(id).await?.spec).await?,
        };
        results.spec = Some(&spec);
        if stored == Format::Csv {
            results.delimiter = encode::csv_delimiter(&spec);
        }
        let encoder = self.encoder(session, format, results)?;
        let convert = |to| encode::convert(&spec, to, &session.formula_limits).map_err(|error| Failure::from(&error));
        Ok(match spec.kind {
            // The formulas of an `eval` job can have different types, which one Arrow column cannot hold, so convert
            // through CSV.
            JobKind::Eval { .. } if format == Format::Xlsx => {
                encode::chain(convert(RowFormat::Csv)?, encode::xlsx_of_csv(OUTCOME_CELLS, self.warn(&session.ui)))
            }
            _ if converts => encode::chain(convert(format.rows())?, encoder),
            _ => encoder,
        })
    }
}

/// Returns the spec that describes a job's results, given its `current` spec. The columns, their types and the delimiter
/// are known only once the master has resolved the job's tables and bound its totals, which precedes the first result.
async fn planned_spec(session: &Session, id: JobId, current: JobSpec) -> Result<JobSpec, Failure> {
    if !current.is_unresolved() && unbound_total(&current, &session.formula_limits).is_none() {
        return Ok(current);
    }
    runner::wait_for_results(session, id).await?;
    Ok(session.service.job_detail(id).await?.spec)
}

/// Returns an encoder that applies a stored job's sort order and row limit to its rows, as the submitting client would.
/// Also returns the spec that describes the encoder's output.
fn client_selection(session: &Session, stored: JobSpec) -> (Box<dyn Encoder>, JobSpec) {
    let limit = stored.client_limit.unwrap_or(u64::MAX);
    let window = SortLimit { limit, sort: stored.row_sort_keys().to_vec() };
    let spec = JobSpec { format: stored.cell_format(), keyed_text: None, sort_columns: Vec::new(), ..stored };
    let selector = window.encoder_within(&mut spec.clone(), &LimitReached::default(), session.sort_space());
    (selector, spec)
}
