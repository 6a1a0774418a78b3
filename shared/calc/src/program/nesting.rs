//! Rejects totals and window functions that are nested too deeply. The planner visits all formulas once per nesting
//! level, so this check runs before planning, and only scans the text of the formulas.

use super::totals::candidate;
use super::window_call::WindowFunction;
use crate::error::CompileError;
use crate::names::named_formulas;
use quipu_formula::{FormulaLimits, call_sites, defined_name};
use quipu_spec::error::Code;
use quipu_spec::job::JobSpec;
use quipu_spec::stage::WINDOW_LEVELS_MAX;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

/// The maximum combined nesting depth of totals and window functions. It equals the maximum number of such calls per
/// job. Each nesting level costs one pass over the whole input.
const LEVELS_MAX: usize = quipu_reduce::REDUCTIONS_MAX;

/// The nesting depth at a position in a formula: the number of enclosing window calls, and the number of enclosing
/// totals and window calls together.
#[derive(Clone, Copy, Default)]
struct Depth {
    windows: usize,
    all: usize,
}

impl Depth {
    fn plus(self, other: Self) -> Self {
        Self { windows: self.windows + other.windows, all: self.all + other.all }
    }

    fn max(self, other: Self) -> Self {
        Self { windows: self.windows.max(other.windows), all: self.all.max(other.all) }
    }

    fn check(self) -> Result<(), CompileError> {
        if self.windows > usize::from(WINDOW_LEVELS_MAX) {
            return Err(windows_too_deep());
        }
        if self.all > LEVELS_MAX {
            let message = format!("totals and window functions are nested at most {LEVELS_MAX} deep");
            return Err(CompileError::Spec { code: Code::BadReduction, message });
        }
        Ok(())
    }
}

pub(super) fn windows_too_deep() -> CompileError {
    let message = format!("window functions are nested at most {WINDOW_LEVELS_MAX} deep");
    CompileError::Spec { code: Code::BadReduction, message }
}

/// Returns the byte range and nesting depth of each total and window call in a formula. An outer call precedes the
/// calls nested in its arguments.
fn calls_in(text: &str, spec: &JobSpec, limits: &FormulaLimits) -> Result<Vec<(Range<usize>, Depth)>, CompileError> {
    let mut calls: Vec<(Range<usize>, Depth)> = Vec::new();
    let mut follows_over = false;
    for site in call_sites(text, limits) {
        let call = &text[site.range.clone()];
        let is_aggregate_of_over = std::mem::take(&mut follows_over);
        let window = WindowFunction::from_call(&site.name, call);
        let is_total = || quipu_reduce::is_reduction(&site.name) && candidate(&site.name, call).is_some();
        let is_defined = || spec.symbols.definitions.iter().any(|definition| defined_name(definition) == site.name);
        if (window.is_some() || (!is_aggregate_of_over && is_total())) && !is_defined() {
            let own = Depth { windows: usize::from(window.is_some()), all: 1 };
            let depth = depth_at(&calls, site.range.start).plus(own);
            depth.check()?;
            calls.push((site.range, depth));
            follows_over = window == Some(WindowFunction::Over);
        }
    }
    Ok(calls)
}

fn depth_at(calls: &[(Range<usize>, Depth)], offset: usize) -> Depth {
    calls.iter().rfind(|(range, _)| range.contains(&offset)).map(|(_, depth)| *depth).unwrap_or_default()
}

/// Rejects a job whose totals or window functions are nested too deeply, within one formula or through named formulas.
/// This check works before the schema of the job's table is known.
///
/// # Errors
/// The nesting exceeds a limit.
pub fn check_nesting(spec: &JobSpec, limits: &FormulaLimits) -> Result<(), CompileError> {
    let (mut formulas, mut count) = (Vec::from_iter(named_formulas(spec)), 0);
    let indexes: HashMap<&str, usize> = formulas.iter().map(|(name, _)| *name).zip(0..).collect();
    // Skip `having` and result formulas: their names refer to group keys or results, and their outermost aggregates are
    // not totals.
    let is_group_formula = |text: &str| {
        spec.having.as_deref() == Some(text) || spec.results.iter().any(|own| own.formula.as_deref() == Some(text))
    };
    let named = formulas.iter().map(|(_, text)| *text).collect::<HashSet<_>>();
    formulas
        .extend(spec.formulas().filter(|text| !named.contains(text) && !is_group_formula(text)).map(|text| ("", text)));
    let mut all_calls = Vec::new();
    for (_, text) in &formulas {
        let calls = if text.contains('(') { calls_in(text, spec, limits)? } else { Vec::new() };
        count += calls.len();
        all_calls.push(calls);
    }
    if count <= usize::from(WINDOW_LEVELS_MAX) {
        return Ok(());
    }
    // Propagate nesting depths through named formulas in topological order. Formulas in a cycle are never visited here,
    // and are rejected later.
    let (mut readers, mut waiting) = (vec![Vec::new(); formulas.len()], vec![0_usize; formulas.len()]);
    let mut depths = Vec::new();
    for (reader, ((_, text), calls)) in formulas.iter().zip(&all_calls).enumerate() {
        depths.push(calls.iter().fold(Depth::default(), |deepest, (_, depth)| deepest.max(*depth)));
        for word in quipu_table::words(text) {
            if let Some(read) = indexes.get(word).filter(|read| **read != reader) {
                readers[*read].push((reader, depth_at(calls, word.as_ptr().addr() - text.as_ptr().addr())));
                waiting[reader] += 1;
            }
        }
    }
    let mut ready = Vec::from_iter((0..formulas.len()).filter(|index| waiting[*index] == 0));
    while let Some(read) = ready.pop() {
        depths[read].check()?;
        for (reader, enclosing) in &readers[read] {
            depths[*reader] = depths[*reader].max(depths[read].plus(*enclosing));
            waiting[*reader] -= 1;
            ready.extend((waiting[*reader] == 0).then_some(*reader));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::job::JobKind;

    fn job(formula: String) -> JobSpec {
        JobSpec::new(JobKind::Sweep { formula, name: "result".into(), axes: Vec::new() })
    }

    fn is_refused(spec: &JobSpec) -> bool {
        check_nesting(spec, &FormulaLimits::CEILING).is_err()
    }

    #[test]
    fn totals_or_windows_nested_too_deeply_are_rejected() {
        for (open, close, limit) in [("cumsum(", ")", 16), ("over(sum(", "), g)", 16), ("mean(x + ", ")", 64)] {
            let nested = |depth: usize| job(format!("{}x{}", open.repeat(depth), close.repeat(depth)));
            assert!(!is_refused(&nested(limit)), "{open}");
            assert!(is_refused(&nested(limit + 1)), "{open}");
        }
    }

    #[test]
    fn nesting_depth_adds_up_through_named_formulas() {
        let chain = |depth: usize| JobSpec {
            lets: (0..depth).map(|level| (format!("a{level}"), format!("lag(a{})", level + 1))).collect(),
            ..job("a0".into())
        };
        assert!(!is_refused(&chain(16)));
        assert!(is_refused(&chain(17)));
    }

    #[test]
    fn user_defined_functions_do_not_add_to_nesting_depth() {
        let mut spec = job(format!("{}x{}", "rank(".repeat(60), ")".repeat(60)));
        spec.symbols.definitions.push("rank(a) = a + 1".into());
        assert!(!is_refused(&spec));
    }
}
