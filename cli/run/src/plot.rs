//! Runs the jobs that the chart of a sample needs before the sample itself.

use crate::failure::Failure;
use crate::{Session, totals};
use quipu_calc::ordering::formula_of;
use quipu_calc::program::JobProgram;
use quipu_chart::{HISTOGRAM_PROBES, histogram_bins};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{Aggregate, ColumnType, JobKind, JobSpec, QueueOptions, Reduction};
use serde_json::Value;

/// A convergence chart begins at the sample's size halved this often, but not below `ROWS_MIN` draws in each replicate.
const HALVINGS_MAX: u32 = 9;
const ROWS_MIN: u64 = 16;
const HISTOGRAMS_MAX: usize = 6;

async fn run_ahead(session: &Session, spec: JobSpec, no_wait: bool) -> Result<Vec<u8>, Failure> {
    let QueueOptions { namespace, priority, cache, .. } = spec.queue.clone();
    let queue = QueueOptions { namespace, priority, cache, ..QueueOptions::default() };
    Ok(totals::collect(session, JobSpec { name: Some("chart".into()), queue, ..spec }, no_wait).await?.1)
}

/// If `spec` lists the rows of a plain sample, makes it compute a histogram of each numeric formula instead.
pub(crate) async fn reduce_to_histograms(session: &Session, spec: &mut JobSpec, no_wait: bool) -> Result<(), Failure> {
    let is_plain = spec.over.is_empty() && spec.select.len() < 2 && spec.sort.is_empty() && spec.rename.is_empty();
    if !matches!(spec.kind, JobKind::Sample { .. }) || spec.reduces() || !is_plain {
        return Ok(());
    }
    // An invalid job is reported when it is submitted.
    let Ok(program) = JobProgram::compile(spec, &session.formula_limits, TierChoice::Auto) else { return Ok(()) };
    let types = program.computed_types().into_iter().map(|ty| ty.in_groups());
    let mut columns = Vec::from_iter(program.layout().names().iter().zip(types));
    if columns.is_empty() {
        columns.extend(
            program.layout().inputs().map(|index| &program.columns()[index]).map(|(name, ty)| (name, Some(*ty))),
        );
    }
    columns.retain(|(_, ty)| !matches!(ty, Some(ColumnType::String | ColumnType::Date | ColumnType::Timestamp)));
    if !(1..=HISTOGRAMS_MAX).contains(&columns.len()) {
        return Ok(());
    }
    (spec.select, spec.drop) = (Vec::new(), Vec::new());
    let aggregate = |name: &str, reduction| Aggregate { reduction, of: Some(formula_of(name)), with: None, name: None };
    let probes = columns.iter().flat_map(|(name, _)| HISTOGRAM_PROBES.map(|p| aggregate(name, Reduction::Quantile(p))));
    let output = run_ahead(session, JobSpec { aggregates: probes.collect(), ..spec.clone() }, no_wait).await?;
    let document: Value = serde_json::from_slice(&output).unwrap_or_default();
    let mut quantiles = document["result"].as_object().into_iter().flatten().map(|(_, value)| value.as_f64());
    for (name, ty) in columns {
        let found = HISTOGRAM_PROBES.map(|_| quantiles.next().flatten().unwrap_or(f64::NAN));
        let bins = histogram_bins(found, matches!(ty, Some(ColumnType::Int | ColumnType::Boolean)));
        let reductions = [bins, Reduction::Quantile(0.05), Reduction::Median, Reduction::Quantile(0.95)];
        spec.aggregates.extend(reductions.map(|reduction| aggregate(name, reduction)));
    }
    Ok(())
}

/// If `spec` is a sample with error bars and no groups, returns its results at smaller sizes, one document per line.
pub(crate) async fn smaller_results(session: &Session, spec: &JobSpec, no_wait: bool) -> Result<Vec<u8>, Failure> {
    let mut reductions = spec.reductions.iter().chain(spec.aggregates.iter().map(|aggregate| &aggregate.reduction));
    let has_histogram =
        reductions.any(|own| matches!(own, Reduction::Histogram { .. } | Reduction::AutoHistogram { .. }));
    let mut documents = Vec::new();
    if !spec.uncertainty.shows_errors() || !spec.reduces() || spec.has_groups() || has_histogram {
        return Ok(documents);
    }
    let rows_min = ROWS_MIN * u64::from(spec.uncertainty.replicate_count().unwrap_or(1));
    for halvings in (1..=HALVINGS_MAX).rev() {
        let mut smaller = JobSpec { warnings: Vec::new(), ..spec.clone() };
        smaller.uncertainty.until = None;
        if let JobKind::Sample { rows, .. } = &mut smaller.kind
            && *rows >> halvings >= rows_min
        {
            *rows >>= halvings;
            documents.extend(run_ahead(session, smaller, no_wait).await?);
        }
    }
    Ok(documents)
}
