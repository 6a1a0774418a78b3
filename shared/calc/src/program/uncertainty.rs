//! Decides which jobs can have error bars, a stopping rule or a sensitivity analysis.

use super::CompileError;
use super::compile::refuse;
use super::totals::{bound_total, unbound_call};
use crate::ordering::bare_key;
use crate::result_list::with_complete_groups;
use crate::row_number::reads_row_number;
use quipu_engine::source::{Replicates, RowSource, SweepSource};
use quipu_formula::FormulaLimits;
use quipu_reduce::{VALUES_KEPT_MAX, scalar_json};
use quipu_spec::error::Code;
use quipu_spec::job::{Axis, AxisValues, JobKind, JobSpec, OnError, Reduction, SampleMethod, Scalar};
use std::collections::BTreeSet;

/// Returns the replicates of a sample, if it has a valid number of them.
pub(super) fn replicates_of(spec: &JobSpec) -> Option<Replicates> {
    let JobKind::Sample { rows, .. } = spec.kind else { return None };
    Replicates::new(rows, spec.uncertainty.replicate_count()?.into())
}

/// Returns the index of the axis that a group key names.
pub(super) fn axis_of(spec: &JobSpec, key: &str) -> Option<usize> {
    let name = bare_key(key.trim());
    spec.over.iter().position(|axis| axis.name == name)
}

/// Returns the first duplicate value of `axis`, assuming that the axis has more than one point.
fn repeated_value(axis: &Axis) -> Option<Scalar> {
    let mut seen = BTreeSet::new();
    match &axis.values {
        AxisValues::List(all) => all.iter().find(|value| !seen.insert(format!("{value:?}"))).cloned(),
        AxisValues::Linspace { start, stop, .. } if start == stop => Some(start.clone()),
        _ => None,
    }
}

/// Returns advice for an error message: how to put each point of a pooled axis in a separate group.
fn pooling_remedy(axis: &Axis) -> String {
    match repeated_value(axis) {
        Some(value) => format!("list the value {:.80} only once", scalar_json(value).to_string()),
        None => format!("give each point a group of its own (--by {})", axis.name),
    }
}

/// Returns each pooled axis with its number of points. An axis is pooled if several of its points fall in one group.
/// All points use the same draws, so the rows of such a group are not independent.
pub(super) fn pooled_axes(spec: &JobSpec) -> impl Iterator<Item = (&Axis, u64)> {
    let keys = BTreeSet::from_iter(spec.by.iter().filter_map(|key| axis_of(spec, key)));
    let pooled = spec
        .over
        .iter()
        .enumerate()
        .filter(move |(index, axis)| !keys.contains(index) || repeated_value(axis).is_some());
    let points = |axis| SweepSource::new(std::slice::from_ref(axis)).map_or(1, |grid| grid.rows());
    pooled.map(move |(_, axis)| (axis, points(axis))).filter(|(_, points)| *points > 1)
}

/// Rejects a job for which the requested error bars, stopping rule or Sobol indices cannot be computed correctly.
pub(super) fn check_uncertainty(spec: &JobSpec, limits: &FormulaLimits) -> Result<(), CompileError> {
    let option = match &spec.uncertainty {
        own if own.sensitivity => "--sensitivity",
        own if own.replicates.is_some() => "--replicates",
        own if own.errors => "--errors",
        own if own.until.is_some() => "--until",
        _ => return Ok(()),
    };
    let problem = problem_of(&with_complete_groups(spec), limits);
    problem.map_or(Ok(()), |problem| Err(refuse(Code::BadField)(&format!("{option} {problem}"))))
}

fn problem_of(spec: &JobSpec, limits: &FormulaLimits) -> Option<String> {
    let JobKind::Sample { rows, method, .. } = spec.kind else { return Some("applies only to a sample".into()) };
    let mut reductions = spec.reductions.iter().chain(spec.aggregates.iter().map(|own| &own.reduction));
    // `latin` and `sobol` allow replicates without a reduction, because replicates change the values that are drawn.
    let own = &spec.uncertainty;
    let lists_replicates = method != SampleMethod::Random && !own.errors && own.until.is_none();
    if !spec.reduces() && !lists_replicates {
        return Some("needs results, such as --reduce mean".into());
    }
    if let Some(call) = unbound_call(spec, limits).as_deref().or(bound_total(spec)) {
        return Some(format!("needs independent rows, but {call:.80} makes each row depend on the others"));
    }
    let Some(count) = spec.uncertainty.replicate_count() else {
        return if method != SampleMethod::Random {
            Some("needs independent rows, which latin and sobol do not give; add --replicates 16".into())
        } else if let Some((axis, _)) = pooled_axes(spec).next() {
            let (name, remedy) = (&axis.name, pooling_remedy(axis));
            Some(format!(
                "needs independent rows, but the points of {name} have the same draws; {remedy}, or add --replicates 16"
            ))
        } else {
            let may_estimate = spec.sink.is_some() && rows > VALUES_KEPT_MAX as u64;
            (may_estimate && reductions.any(|own| own.as_quantile().is_some()))
                .then(|| "needs exact quantiles, which workers can't merge; leave out --direct".into())
        };
    };
    if replicates_of(spec).is_none() {
        let max = Replicates::COUNT_MAX;
        Some(format!("can't divide {rows} draws into {count} replicates; it takes 2 to {max}, each with a draw"))
    } else if spec.sink.is_some() && spec.reduces() {
        Some("needs all replicates in one place; leave out --direct".into())
    } else if spec.uncertainty.sensitivity {
        sensitivity_problem(spec)
    } else {
        use Reduction::{Argmax, Argmin, AutoHistogram, Histogram};
        reductions
            .any(|own| matches!(own, Argmin | Argmax | Histogram { .. } | AutoHistogram { .. }))
            .then(|| "does not take histogram, argmin and argmax; compute them in another job".into())
    }
}

fn sensitivity_problem(spec: &JobSpec) -> Option<String> {
    if !spec.reductions.is_empty() || !spec.aggregates.is_empty() || spec.exact {
        Some("has results of its own; leave out --reduce and --exact".into())
    } else if spec.on_error != OnError::Fail || spec.end_row.is_some() {
        Some("needs a value in every row; leave out --on-error".into())
    } else if reads_row_number(spec) {
        Some("can't attribute the variance of row_number() to a draw".into())
    } else if let Some(key) = spec.by.iter().find(|key| axis_of(spec, key).is_none()) {
        Some(format!("groups only by axes (--over), and {key:.80} is not one"))
    } else {
        let (axis, _) = pooled_axes(spec).next()?;
        Some(format!("gives indices for each point of {}; {}", axis.name, pooling_remedy(axis)))
    }
}
