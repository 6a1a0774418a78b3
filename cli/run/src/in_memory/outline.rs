//! Finds what a job's text alone shows, so that the job is compiled only once.

use quipu_calc::formula::call_sites;
use quipu_calc::reduce::is_reduction;
use quipu_calc::table::render::{OutputCell, OutputLayout};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{JobKind, JobSpec};
use std::collections::BTreeSet;

/// Returns false if the job certainly has no totals.
pub(super) fn may_have_totals(spec: &JobSpec, limits: &FormulaLimits) -> bool {
    let calls_aggregate = |text| call_sites(text, limits).iter().any(|site| is_reduction(&site.name));
    spec.reduces() || spec.formulas().filter(|text| text.contains('(')).any(calls_aggregate)
}

/// Returns the order and the names of the columns that a valid job outputs, but not the indexes of their formulas.
/// Returns `None` if only the compiler can resolve a name.
pub(super) fn output_layout(spec: &JobSpec) -> Option<OutputLayout> {
    let JobKind::Map { schema, formula, name, .. } = &spec.kind else { return None };
    if spec.reduces() || !spec.rename.is_empty() || !spec.lookups.is_empty() || spec.draws.is_some() {
        return None;
    }
    let mut added = BTreeSet::from_iter(spec.set.keys().chain((!formula.is_empty()).then_some(name)));
    let mut columns = Vec::from_iter(schema.columns.iter().enumerate().map(|(index, column)| {
        (&column.name, if added.remove(&column.variable) { OutputCell::Computed(0) } else { OutputCell::Input(index) })
    }));
    columns.extend(added.into_iter().map(|name| (name, OutputCell::Computed(0))));
    let take = |columns: &mut Vec<(&String, OutputCell)>, name: &String| {
        let is_ambiguous = schema.columns.iter().any(|own| (own.name == *name) != (own.variable == *name));
        columns.iter().position(|(own, _)| *own == name && !is_ambiguous).map(|index| columns.remove(index).1)
    };
    if !spec.select.is_empty() {
        columns = spec.select.iter().map(|name| Some((name, take(&mut columns, name)?))).collect::<Option<_>>()?;
    }
    for name in &spec.drop {
        take(&mut columns, name)?;
    }
    let computed = columns.iter().filter(|(_, cell)| matches!(cell, OutputCell::Computed(_)));
    let names = computed.map(|(name, _)| (*name).clone()).collect();
    (!columns.is_empty()).then(|| OutputLayout::chosen(columns.iter().map(|(_, cell)| *cell).collect(), names, 0))
}
