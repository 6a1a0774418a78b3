//! Resolves the keys of `--sort` and `--order-by` to columns or formulas.

use crate::names::named_formulas;
use quipu_formula::{Formula, FormulaLimits};
use quipu_kernel::syntax::{is_identifier, quoted, unquoted};
use quipu_spec::job::{JobKind, JobSpec, SortKey};

/// Removes the backticks from a key that is a single quoted name. Returns any other key unchanged.
pub fn bare_key(key: &str) -> String {
    unquoted(key).unwrap_or_else(|| key.to_owned())
}

fn folded(name: &str) -> String {
    name.to_lowercase().replace([' ', '_', '`'], "")
}

/// Returns the index of `wanted` in `names`. If there is no exact match, ignores letter case, spaces and underscores,
/// and returns the match only if it is unique.
pub(crate) fn position_of(names: &[&str], wanted: &str) -> Option<usize> {
    names.iter().position(|name| *name == wanted).or_else(|| {
        let wanted = folded(wanted);
        let mut similar = (0..names.len()).filter(|index| folded(names[*index]) == wanted);
        let first = similar.next()?;
        similar.next().is_none().then_some(first)
    })
}

/// Returns whether a sort key contains an operator or a call, in standard or alternative syntax.
pub fn is_computation(key: &str) -> bool {
    has_operator(key) || Formula::parse(key, &FormulaLimits::CEILING).is_ok_and(|formula| formula.is_respelled())
}

/// Returns whether a sort key contains a function call or a standard operator.
pub fn has_operator(key: &str) -> bool {
    unquoted(key).is_none() && key.contains(|c| "(+-*/%^<>=!&|".contains(c))
}

/// Returns the variable of the input column or named formula that a sort key refers to. The key may use the name from
/// before or after `rename`.
pub fn row_variable<'a>(spec: &'a JobSpec, key: &str) -> Option<&'a str> {
    variable_named(spec, spec.old_name(&bare_key(key.trim())))
}

/// Returns the variable of the input column or named formula called `wanted`. If there is no exact match, ignores
/// letter case, spaces and underscores, and returns the match only if it is unique.
pub fn variable_named<'a>(spec: &'a JobSpec, wanted: &str) -> Option<&'a str> {
    let columns = if let JobKind::Map { schema, .. } = &spec.kind { &schema.columns[..] } else { &[] };
    let names = || {
        let inputs = columns.iter().flat_map(|own| [(&*own.name, &*own.variable), (&*own.variable, &*own.variable)]);
        named_formulas(spec).map(|(name, _)| (name, name)).chain(inputs).chain(generated(spec).map(|name| (name, name)))
    };
    names().find(|(name, _)| *name == wanted).map(|(_, variable)| variable).or_else(|| {
        let wanted = folded(wanted);
        let mut similar = names().filter(|(name, _)| folded(name) == wanted).map(|(_, variable)| variable);
        similar.next().filter(|first| similar.all(|other| other == *first))
    })
}

/// Returns the names of the axes and draws that are the input columns of a sweep or a sample.
pub(crate) fn generated(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let (axes, draws) = match &spec.kind {
        JobKind::Sweep { axes, .. } => (&axes[..], &[][..]),
        JobKind::Sample { draws, .. } => (&spec.over[..], &draws[..]),
        JobKind::Map { .. } | JobKind::Eval { .. } => (&[][..], &[][..]),
    };
    axes.iter().map(|axis| axis.name.as_str()).chain(draws.iter().map(|draw| draw.name.as_str()))
}

/// Returns the formula text that refers to `variable`: its name, in backticks if it is not an identifier.
pub fn formula_of(variable: &str) -> String {
    if is_identifier(variable) { variable.to_owned() } else { quoted(variable) }
}

/// Returns the keys of [`JobSpec::order_by`], each rewritten as a formula over the input rows.
pub(crate) fn window_order(spec: &JobSpec) -> Vec<SortKey> {
    let formula = |key: &SortKey| {
        let name = bare_key(&key.column);
        let is_named = |own: &Option<String>| own.as_deref().map(str::trim) == Some(spec.old_name(&name));
        let text = spec.by_names.iter().zip(&spec.by).find(|(own, _)| is_named(own)).map_or(&key.column, |(_, by)| by);
        SortKey { column: row_variable(spec, text).map_or_else(|| text.clone(), formula_of), ..*key }
    };
    spec.order_by.iter().map(formula).collect()
}
