//! Warnings about results that are estimates.

use quipu_reduce::{DISTINCT_EXACT_MAX, VALUES_KEPT_MAX, aggregate_name};
use quipu_spec::job::{Aggregate, JobSpec, Reduction};

/// Returns a warning for each kind of estimate that the results of a job over `rows` rows may have. With the `document` of a
/// job without groups, counts of distinct values that are exact get none.
pub fn estimate_warnings(spec: &JobSpec, rows: u64, document: Option<&[u8]>) -> Vec<String> {
    use Reduction::{Distinct, Median, Quantile, QuantileBy};
    let plain = spec.reductions.iter().map(|reduction| Aggregate {
        reduction: reduction.clone(),
        of: None,
        with: None,
        name: None,
    });
    let all: Vec<Aggregate> = plain.chain(spec.aggregates.iter().cloned()).filter(|_| !spec.exact).collect();
    let document = document.and_then(|bytes| serde_json::from_slice::<serde_json::Value>(bytes).ok());
    let may_be_estimate = |aggregate: &Aggregate| {
        let count = document.as_ref().and_then(|document| document["result"][aggregate_name(aggregate)].as_u64());
        aggregate.reduction == Distinct && count.unwrap_or(rows) > DISTINCT_EXACT_MAX as u64
    };
    let is_quantile = |one: &Aggregate| matches!(one.reduction, Median | Quantile(_) | QuantileBy { exact: false, .. });
    let mut warnings = Vec::new();
    if rows > VALUES_KEPT_MAX as u64 && all.iter().any(is_quantile) {
        warnings.push(format!(
            "a quantile of more than {VALUES_KEPT_MAX} values is an estimate, up to 0.1 % off; --exact makes it exact"
        ));
    }
    if all.iter().any(may_be_estimate) {
        warnings.push(format!(
            "a distinct count above {DISTINCT_EXACT_MAX} is an estimate, typically 0.4 % off; for the exact number, count the \
             rows that --by gives"
        ));
    }
    warnings
}
