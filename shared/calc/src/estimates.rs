//! Decides which quantiles are exact, and builds the warnings about results that are estimates.

use crate::result_list::with_complete_groups;
use quipu_engine::source::{RowSource, SweepSource};
use quipu_reduce::{DISTINCT_EXACT_MAX, VALUES_KEPT_MAX};
use quipu_spec::dataset::ShardFiles;
use quipu_spec::job::{JobKind, JobSpec, Reduction, ResultEstimates};

/// Returns the exact variant of a quantile reduction. Returns `None` for other reductions, and for a quantile that is
/// explicitly marked as exact or as estimated.
fn exact_variant(reduction: &Reduction) -> Option<Reduction> {
    let is_explicit =
        matches!(reduction, Reduction::QuantileBy { exact: true, .. } | Reduction::QuantileEstimate { .. });
    if is_explicit {
        return None;
    }
    reduction.as_quantile().map(|(p, method)| Reduction::QuantileBy { p, method, exact: true })
}

/// Returns the reduction that the job computes for `reduction`: its exact variant if the job has exact quantiles.
pub(crate) fn as_computed(spec: &JobSpec, reduction: &Reduction) -> Reduction {
    let exact = if spec.exact_quantiles { exact_variant(reduction) } else { None };
    exact.unwrap_or_else(|| reduction.clone())
}

/// Whether [`JobSpec::exact_quantiles`] would change how a job is computed.
pub(crate) fn has_default_quantiles(spec: &JobSpec) -> bool {
    let spec = with_complete_groups(spec);
    let mut reductions = spec.reductions.iter().chain(spec.aggregates.iter().map(|aggregate| &aggregate.reduction));
    !spec.exact && reductions.any(|reduction| exact_variant(reduction).is_some())
}

/// Whether a job has an aggregate whose result can be an estimate.
pub fn may_estimate(spec: &JobSpec) -> bool {
    let spec = with_complete_groups(spec);
    let mut reductions = spec.reductions.iter().chain(spec.aggregates.iter().map(|aggregate| &aggregate.reduction));
    reductions.any(|reduction| reduction.as_quantile().is_some() || *reduction == Reduction::Distinct)
}

/// Sets the default of [`JobSpec::exact_quantiles`] in a newly submitted job. A stored job keeps its stored setting.
pub fn apply_quantile_default(spec: &mut JobSpec) {
    // Invalid axes are reported when the job is compiled.
    let points = |axes| SweepSource::new(axes).map_or(1, |grid| grid.rows());
    let is_large = || match &spec.kind {
        JobKind::Sweep { axes, .. } => points(axes) > VALUES_KEPT_MAX as u64,
        JobKind::Sample { rows, .. } => points(&spec.over).saturating_mul(*rows) > VALUES_KEPT_MAX as u64,
        JobKind::Eval { .. } | JobKind::Map { .. } => false,
    };
    spec.exact_quantiles = spec.sink.is_none() && has_default_quantiles(spec) && (spec.exact_quantiles || is_large());
}

/// Returns which results are estimates, for a grouped job whose workers wrote the groups to files. `file_list` has one
/// [`ShardFiles`] per line.
pub fn estimates_of_files(file_list: &[u8]) -> ResultEstimates {
    let mut estimates = ResultEstimates::default();
    for shard in serde_json::Deserializer::from_slice(file_list).into_iter::<ShardFiles>().map_while(Result::ok) {
        estimates.merge(shard.estimates);
    }
    estimates
}

/// Returns a warning for each result that is an estimate.
pub fn estimate_warnings(estimates: &ResultEstimates) -> Vec<String> {
    // Do not suggest `--exact` if a distinct count is an estimate, because `--exact` would make that count fail.
    let option =
        if estimates.distinct_counts.is_empty() { "--exact" } else { "its option exact, as in median(x,exact)," };
    let condition = if estimates.is_direct { " without --direct" } else { "" };
    let quantiles = estimates.quantiles.iter().map(|(name, error)| {
        format!("{name:.80} is an estimate, up to {} off; {option} makes it exact{condition}", rounded_up(*error))
    });
    let distinct = (!estimates.distinct_counts.is_empty()).then(|| {
        format!(
            "a distinct count above {DISTINCT_EXACT_MAX} is an estimate, typically 0.4 % off; for the exact number, count the \
             rows that --by gives"
        )
    });
    quantiles.chain(distinct).collect()
}

/// Formats a positive bound with two significant digits, rounded up.
fn rounded_up(bound: f64) -> String {
    let text = format!("{bound:.15e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let digits = (digits.parse::<f64>().unwrap_or(bound) * 10.0).ceil() / 10.0;
    let rounded = format!("{digits}e{exponent}").parse::<f64>().unwrap_or(bound);
    if (1e-6..1e9).contains(&rounded) { rounded.to_string() } else { format!("{rounded:e}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::parse_axis;

    fn sweep(axis: &str) -> JobSpec {
        let kind = JobKind::Sweep { formula: "x".into(), name: "result".into(), axes: vec![parse_axis(axis).unwrap()] };
        JobSpec { reductions: vec![Reduction::Median], ..JobSpec::new(kind) }
    }

    #[test]
    fn error_bounds_of_estimates_are_rounded_up() {
        assert_eq!([0.009_581, 48.0, 991.0, 1.01e-9].map(rounded_up), ["0.0096", "48", "1000", "1.1e-9"]);
    }

    #[test]
    fn median_stays_an_estimate_unless_the_spec_sets_exact_quantiles() {
        assert_eq!(as_computed(&sweep("x=0:70000"), &Reduction::Median), Reduction::Median);
    }

    #[test]
    fn new_sweep_sets_exact_quantiles_only_if_it_is_large() {
        for (axis, expected) in [("x=0:65536", false), ("x=0:65537", true)] {
            let mut spec = sweep(axis);
            apply_quantile_default(&mut spec);
            assert_eq!(spec.exact_quantiles, expected, "{axis}");
        }
    }
}
