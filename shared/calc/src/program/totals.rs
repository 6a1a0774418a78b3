//! Totals: aggregates of a whole column within a row formula, as in `qty / sum(qty)`.
//!
//! A job cannot compute its own totals. Its client runs a [`TotalsPass`] first, which binds each total as a variable
//! whose name is the text of the call. Rows are filtered by the condition, and then by `unique`. A total that a filter
//! reads covers the rows that reach the first such filter. Any other total covers the rows that pass both filters.
//! [Window functions](crate::windows) are found and ordered in the same way, but run as stages of the job itself. A
//! formula that reads a lookup also depends on the lookup's keys, which may contain totals and window functions if
//! [`JobSpec::totals_in_lookup_keys`] is set.

use super::call_finder::{EarlierPass, Finder};
pub use super::call_finder::{PassCall, calls_of, has_call_in_lookup_key, has_earlier_pass};
pub use super::nesting::check_nesting;
use super::nesting::windows_too_deep;
use super::uncertainty::check_uncertainty;
pub use super::until::unmet_warning;
use super::until::{MET, next_trial, record_trial};
use super::windows::{WindowFunction, WindowPass, has_window_call};
use super::{JobProgram, scalar_of_json};
use crate::error::CompileError;
use crate::result_list::{aggregate_of, with_complete_groups};
use quipu_formula::{FormulaLimits, call_sites, function_named};
use quipu_reduce::{result_type, split_list};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{
    Aggregate, ColumnType, JobSpec, OnError, QuantileMethod, Reduction, Scalar, StopStage, WARNINGS_MAX,
};
use quipu_spec::stage::WINDOW_LEVELS_MAX;

/// Binds window functions in dependency order, by adding lookups for their values to `spec`. Stops when an unbound
/// total must be computed first. Returns the passes of the bound window functions, and the pass for that total, if any.
pub(super) fn bind_windows(
    spec: &mut JobSpec,
    limits: &FormulaLimits,
    tier: TierChoice,
) -> Result<(Vec<WindowPass>, Option<TotalsPass>), CompileError> {
    check_nesting(spec, limits)?;
    let mut passes = Vec::new();
    loop {
        let pass = match Finder::new(spec, limits).map_or(Ok(None), |finder| finder.next_pass())? {
            None => return Ok((passes, None)),
            Some(EarlierPass::Totals(totals)) => return Ok((passes, Some(totals))),
            Some(EarlierPass::Windows(..)) if passes.len() == usize::from(WINDOW_LEVELS_MAX) => {
                return Err(windows_too_deep());
            }
            Some(EarlierPass::Windows(job, calls)) => WindowPass::new(job, calls, limits, tier)?,
        };
        spec.lookups.extend(pass.scans.iter().map(|scan| (scan.name.clone(), scan.lookup.clone())));
        passes.push(pass);
    }
}

/// Whether a lookup key appears to call a total or window function, judging only by its text. If not,
/// [`JobSpec::totals_in_lookup_keys`] has no effect on the job.
pub(crate) fn may_call_in_lookup_key(spec: &JobSpec) -> bool {
    let keys = spec.lookups.values().flat_map(|lookup| lookup.join.compared());
    keys.filter(|key| key.on.contains('(')).any(|key| {
        call_sites(&key.on, &FormulaLimits::CEILING).into_iter().any(|site| {
            let call = &key.on[site.range];
            WindowFunction::from_call(&site.name, call).is_some()
                || (quipu_reduce::is_reduction(&site.name) && candidate(&site.name, call).is_some())
        })
    })
}

/// A job that computes totals for another job, or tests its stopping rule.
#[derive(Clone, Debug)]
pub struct TotalsPass {
    /// The job to run. Its output is one JSON document.
    pub job: JobSpec,
}

impl TotalsPass {
    /// Returns the next pass that `spec` needs, or `None` once all of its totals are bound.
    ///
    /// # Errors
    /// A total depends on itself, or the job has too many totals.
    pub fn next(spec: &JobSpec, limits: &FormulaLimits) -> Result<Option<Self>, CompileError> {
        check_uncertainty(spec, limits)?;
        if let Some(job) = next_trial(spec) {
            return Ok(Some(Self { job }));
        }
        let complete = with_complete_groups(spec);
        if Finder::new(&complete, limits).is_none() {
            return Ok(None);
        }
        let (_, pass) = bind_windows(&mut complete.into_owned(), limits, TierChoice::Auto)?;
        // Remove the internal lookups of window values from the pass's job, because that job computes its window
        // functions itself.
        Ok(pass.map(|mut pass| {
            pass.job.lookups.retain(|name, _| spec.lookups.contains_key(name));
            pass
        }))
    }

    /// Binds the totals in `spec` to the values in the `output` of [`Self::job`], and adds any
    /// [`omitted_rows_warning`] to its warnings.
    ///
    /// # Errors
    /// `output` is not the output of this pass.
    pub fn bind(&self, spec: &mut JobSpec, output: &[u8], limits: &FormulaLimits) -> Result<(), CompileError> {
        let document: serde_json::Value = serde_json::from_slice(output)
            .map_err(|error| CompileError::Spec { code: Code::BadPartial, message: format!("read totals: {error}") })?;
        if self.condition().is_some() {
            record_trial(spec, &self.job, document["result"][MET] == true);
            return Ok(());
        }
        if let Some(warning) = omitted_rows_warning(&self.job, output) {
            spec.warnings.truncate(WARNINGS_MAX - 1);
            spec.warnings.push(warning);
        }
        self.bind_document(spec, &document, limits)
    }

    /// Returns the condition, if this pass tests a stopping rule.
    pub fn condition(&self) -> Option<&str> {
        self.job.uncertainty.condition_in(StopStage::Trial)
    }

    fn bind_document(
        &self,
        spec: &mut JobSpec,
        document: &serde_json::Value,
        limits: &FormulaLimits,
    ) -> Result<(), CompileError> {
        for (name, ty) in JobProgram::compile(&self.job, limits, TierChoice::Auto)?.result_shape().aggregates() {
            let value = &document["result"][name];
            let total = self.job.aggregates.iter().find(|total| total.name.as_ref() == Some(name));
            let ty = ty.map(|ty| total.map_or(ty, |total| total_type(&total.reduction, ty)));
            bind_total(spec, name, scalar_of_json(value, ty), if value.is_null() { ty } else { None });
        }
        Ok(())
    }
}

/// Returns a warning if any rows failed in a [`TotalsPass`], given its `job` and `output`. The job that reads the
/// totals does not evaluate their arguments, so it cannot report these rows.
pub fn omitted_rows_warning(job: &JobSpec, output: &[u8]) -> Option<String> {
    // A trial of a stopping rule needs no warning, because the final job repeats its draws and reports the failures.
    if job.on_error == OnError::Fail || job.uncertainty.condition_in(StopStage::Trial).is_some() {
        return None;
    }
    let document: serde_json::Value = serde_json::from_slice(output).ok()?;
    let failed = document["failed"].as_u64().filter(|&failed| failed > 0)?;
    let names: Vec<&str> = job.aggregates.iter().filter_map(|total| total.name.as_deref()).collect();
    let rows = if failed == 1 { "row" } else { "rows" };
    let which = if names.len() > 1 { "one or more of " } else { "" };
    Some(format!("{failed} {rows} with an error did not count in {which}{:.200}", names.join(", ")))
}

/// Returns the type of a total, given the `result` type of its reduction. The two differ only for the sum of a string
/// column: a column without values is inferred as strings, and its sum is the int 0.
pub(super) fn total_type(reduction: &Reduction, result: ColumnType) -> ColumnType {
    if matches!((reduction, result), (Reduction::Sum, ColumnType::String)) { ColumnType::Int } else { result }
}

/// Binds `value` to the total whose call text is `name`. If the value is null, `null_type` gives the total's type.
pub fn bind_total(spec: &mut JobSpec, name: &str, value: Scalar, null_type: Option<ColumnType>) {
    spec.bindings.push((name.to_owned(), value));
    spec.null_types.extend(null_type.map(|ty| (name.to_owned(), ty)));
    spec.symbols.vars_only.iter_mut().for_each(|allowed| allowed.push((name.to_owned(), None)));
}

/// Returns a copy of `spec` in which each unbound total is bound to a null of the right type, and the passes that would
/// compute those totals. The copy can be checked and explained without reading a row. If `spec` has a stopping rule,
/// the copy omits the rule, and the returned passes include the rule's next pass.
///
/// # Errors
/// [`TotalsPass::next`] fails, or a pass does not compile.
pub fn with_placeholders(spec: &JobSpec, limits: &FormulaLimits) -> Result<(JobSpec, Vec<TotalsPass>), CompileError> {
    let (mut spec, mut passes) = (spec.clone(), Vec::new());
    while let Some(pass) = TotalsPass::next(&spec, limits)? {
        if pass.condition().is_some() {
            JobProgram::compile(&pass.job, limits, TierChoice::Auto)?;
            spec.uncertainty.until = None;
        } else {
            pass.bind_document(&mut spec, &serde_json::Value::Null, limits)?;
        }
        passes.push(pass);
    }
    Ok((spec, passes))
}

/// Returns the call text of one of the unbound totals in `spec`, or the condition of its pending stopping rule.
pub fn unbound_total(spec: &JobSpec, limits: &FormulaLimits) -> Option<String> {
    if let Some(condition) = spec.uncertainty.condition_in(StopStage::Pending) {
        Some(condition.to_owned())
    } else if has_window_call(spec) {
        // Plan the passes in full, because whether a call is a total may depend on the result type of a window
        // function.
        TotalsPass::next(spec, limits).ok()??.job.aggregates.pop()?.name
    } else {
        unbound_call(spec, limits)
    }
}

/// Returns the call text of a window function or an unbound total in `spec`, if there is any.
pub fn unbound_call(spec: &JobSpec, limits: &FormulaLimits) -> Option<String> {
    let spec = with_complete_groups(spec);
    Finder::new(&spec, limits)?.first_call()
}

/// Returns the call text of one of the totals that are already bound in `spec`, if there is any.
pub fn bound_total(spec: &JobSpec) -> Option<&str> {
    spec.bindings.iter().map(|(name, _)| name.as_str()).find(|name| name.ends_with(')') && aggregate_of(name).is_some())
}

/// Returns whether `call`, a call of the function `name` in a row formula, could be a total or a window function.
#[doc(hidden)]
pub fn may_read_other_rows(name: &str, call: &str) -> bool {
    WindowFunction::from_call(name, call).is_some() || candidate(name, call).is_some()
}

/// If `call`, a call of the function `name` in a row formula, could be a total, returns its aggregate. Only the text of
/// the call is examined.
pub(super) fn candidate(name: &str, call: &str) -> Option<Aggregate> {
    let arguments = split_list(call.split_once('(')?.1.strip_suffix(')')?).ok()?;
    // A built-in function with several arguments, such as `max(a, b)`, is not a total: it combines them within the row.
    if arguments.len() == 1 || function_named(name).is_err() { exact_aggregate(call) } else { None }
}

/// Parses `call` as an aggregate that has an explicit argument and a scalar result.
pub(super) fn exact_aggregate(call: &str) -> Option<Aggregate> {
    let is_one_value = |reduction: &Reduction| result_type(reduction, ColumnType::Int) != ColumnType::String;
    let mut aggregate = aggregate_of(call).filter(|own| own.of.is_some() && is_one_value(&own.reduction))?;
    // Always compute the quantiles of a total exactly, because a formula cannot indicate that its value is an estimate.
    aggregate.reduction = match aggregate.reduction {
        Reduction::Median => Reduction::QuantileBy { p: 0.5, method: QuantileMethod::Linear, exact: true },
        Reduction::Quantile(p) => Reduction::QuantileBy { p, method: QuantileMethod::Linear, exact: true },
        Reduction::QuantileBy { p, method, .. } => Reduction::QuantileBy { p, method, exact: true },
        other => other,
    };
    Some(aggregate)
}
