//! Rejects jobs whose order is ambiguous, or in which an order-dependent call would not receive the rows in that order.

use super::compile::refuse;
use super::totals::candidate;
use super::windows::{WindowCall, WindowFunction};
use crate::error::CompileError;
use crate::ordering::{bare_key, formula_of, position_of, variable_named};
use crate::result_list::{key_names, result_names};
use quipu_formula::{FormulaLimits, call_sites, defined_name};
use quipu_spec::error::Code;
use quipu_spec::job::{JobSpec, Reduction, SortKey};

/// Returns whether the sort key `key` refers to one of `names`, which are output columns of a grouped job.
pub(crate) fn is_among(spec: &JobSpec, names: &[String], key: &SortKey) -> bool {
    let name = bare_key(&key.column);
    position_of(&Vec::from_iter(names.iter().map(String::as_str)), spec.old_name(&name)).is_some()
}

/// Rejects a key of `sort` or `order_by` that is one column's name before `rename`, and another's after it.
pub(super) fn check_renamed_keys(spec: &JobSpec) -> Result<(), CompileError> {
    if spec.rename.is_empty() {
        return Ok(());
    }
    let of_groups = [key_names(spec), result_names(spec)].concat();
    let of_groups = Vec::from_iter(of_groups.iter().map(String::as_str));
    let (old, new): (Vec<_>, Vec<_>) = spec.rename.iter().map(|(old, new)| (old.as_str(), new.as_str())).unzip();
    let sorted = if spec.reduces() { &spec.sort[..] } else { spec.row_sort_keys() };
    let keys = sorted.iter().map(|key| (key, spec.reduces())).chain(spec.order_by.iter().map(|key| (key, false)));
    for (key, is_of_groups) in keys {
        let name = bare_key(key.column.trim());
        let column = |name: &str| {
            if is_of_groups {
                position_of(&of_groups, name).map(|at| of_groups[at])
            } else {
                variable_named(spec, name)
            }
        };
        let lookup = name.split_once('.').map_or(&*name, |(lookup, _)| lookup);
        let in_lookup = (!is_of_groups && spec.lookups.contains_key(lookup)).then_some(&*name);
        let Some(index) = position_of(&new, &name) else { continue };
        if let (Some(own), Some(renamed)) = (column(&name).or(in_lookup), column(old[index]))
            && own != renamed
        {
            let (own, renamed, new) = (formula_of(own), formula_of(renamed), new[index]);
            return Err(refuse(Code::BadName)(&format!(
                "the sort key {name:.80} is ambiguous, because {renamed:.80} is renamed to {new:.80}; write ({own:.80}) or \
                 ({renamed:.80}), with the parentheses, for a column by its old name"
            )));
        }
    }
    Ok(())
}

/// Returns the function name and the text of each call in a job's formulas. Omits calls of user-defined functions, and
/// the aggregate that is the first argument of `over`.
fn calls(spec: &JobSpec) -> Vec<(String, &str)> {
    let is_defined = |name: &str| spec.symbols.definitions.iter().any(|own| defined_name(own) == name);
    let mut calls = Vec::new();
    for text in spec.formulas().filter(|text| text.contains('(')) {
        let mut follows_over = false;
        for site in call_sites(text, &FormulaLimits::CEILING).into_iter().filter(|site| !is_defined(&site.name)) {
            if !std::mem::replace(&mut follows_over, site.name.eq_ignore_ascii_case("over")) {
                calls.push((site.name, &text[site.range]));
            }
        }
    }
    calls
}

/// Rejects the aggregates `first` and `last` outside `over` in a job whose rows are ordered by `order`. These
/// aggregates read the rows in input order, and would ignore `order`.
pub fn check_first_and_last(spec: &JobSpec, order: &[SortKey]) -> Result<(), CompileError> {
    let keys = key_names(spec);
    // Ordering only by group keys is allowed: the rows of a group tie on those keys, and so stay in input order.
    if order.iter().all(|key| is_among(spec, &keys, key)) {
        return Ok(());
    }
    let totals = Vec::from_iter(calls(spec).into_iter().filter_map(|(name, call)| candidate(&name, call)));
    let aggregates = spec.aggregates.iter().chain(&totals).map(|own| (&own.reduction, own.of.as_deref()));
    for (reduction, argument) in aggregates.chain(spec.reductions.iter().map(|reduction| (reduction, None))) {
        let name = match reduction {
            Reduction::First => "first",
            Reduction::Last => "last",
            _ => continue,
        };
        let call = format!("{name}({:.80})", argument.unwrap_or("X"));
        let by = String::from_iter(spec.by.iter().flat_map(|key| [", ", key.trim()]));
        let ordered = if spec.reduces() { format!("max(over({call}{by:.200}))") } else { format!("over({call})") };
        return Err(refuse(Code::BadReduction)(&format!(
            "{call} reads the rows in input order, whatever --order-by says; write {ordered} for that order, or use \
             --sort to order only the output"
        )));
    }
    Ok(())
}

/// Rejects a key of `order_by` that names an aggregate result, if `unique` or a window function needs a row order.
/// `unique` and window functions run before the rows are grouped, when no aggregate result exists yet.
pub(crate) fn check_results_as_order(spec: &JobSpec) -> Result<(), CompileError> {
    let (keys, results) = (key_names(spec), result_names(spec));
    let is_aggregate = |text: &str| text.split_once('(').is_some_and(|(name, _)| candidate(name, text).is_some());
    let is_result = |key: &&SortKey| {
        is_among(spec, &results, key) || (is_aggregate(key.column.trim()) && !is_among(spec, &keys, key))
    };
    let Some(key) = spec.order_by.iter().find(is_result) else { return Ok(()) };
    let needs_order = |name: &str, call: &str| {
        WindowFunction::from_call(name, call).is_some_and(|function| {
            WindowCall::parse(call, function, &spec.bindings).is_ok_and(|own| own.needs_order())
        })
    };
    let window = calls(spec).into_iter().find(|(name, call)| needs_order(name, call)).map(|(_, call)| call);
    let has_unique_keys = spec.unique.as_ref().is_some_and(|own| !own.is_empty());
    let Some(reader) = has_unique_keys.then_some("--unique").or(window) else { return Ok(()) };
    Err(refuse(Code::BadField)(&format!(
        "--order-by {:.80} names a result of the groups, but {reader:.80} reads the rows before they are grouped; sort \
         the groups with --sort, and --order-by then names columns of the rows; to pick among the groups, pipe them to a \
         second quipu map",
        key.column
    )))
}
