//! Parses the list given to `--reduce`: aggregates such as `sum(a)`, and formulas over them such as `sum(a) / sum(b)`.

use crate::ordering::{bare_key, position_of};
use quipu_formula::{Formula, FormulaLimits, call_sites};
use quipu_reduce::{
    REDUCTIONS_MAX, ReduceError, aggregate_name, parse_aggregates, plain_reductions, reduction_name, split_list,
    split_name,
};
use quipu_spec::job::{Aggregate, JobKind, JobSpec, Reduction, ResultFormula};
use quipu_spec::query::QueryFormula;
use std::borrow::Cow;
use std::sync::Arc;

/// One entry of the list given to `--reduce`.
#[derive(Clone, Debug, PartialEq)]
pub struct ResultEntry {
    /// The result that the entry produces.
    pub result: ResultFormula,
    /// If the entry is an aggregate, that aggregate. If it is a formula, the aggregates that the formula reads.
    pub aggregates: Vec<Aggregate>,
}

/// Parses a comma-separated list, such as `count,total=sum(price),round(mean(price), 2)`.
///
/// # Errors
/// An entry is neither an aggregate nor a formula over aggregates and earlier entries.
pub fn parse_results(text: &str) -> Result<Vec<ResultEntry>, ReduceError> {
    let mut entries = Vec::new();
    split_list(text)?.into_iter().try_for_each(|part| push_entry(&mut entries, None, part))?;
    Ok(entries)
}

/// Parses the results of a query.
///
/// # Errors
/// As [`parse_results`].
pub fn query_results(results: &[QueryFormula]) -> Result<Vec<ResultEntry>, ReduceError> {
    let mut entries = Vec::new();
    for QueryFormula { name, formula } in results {
        match name {
            Some(name) => push_entry(&mut entries, Some(name), formula.trim())?,
            None => split_list(formula)?.into_iter().try_for_each(|part| push_entry(&mut entries, None, part))?,
        }
    }
    Ok(entries)
}

/// Parses `part` and appends it to `entries`. If `name` is set, it overrides the name in `part` or the default name.
fn push_entry(entries: &mut Vec<ResultEntry>, name: Option<&String>, part: &str) -> Result<(), ReduceError> {
    if entries.len() > REDUCTIONS_MAX {
        return Err(ReduceError::TooMany(entries.len() + 1));
    }
    let mut entry = match parse_aggregates(part) {
        Ok(mut aggregates) => {
            if let Some(name) = name {
                aggregates.iter_mut().for_each(|aggregate| aggregate.name = Some(name.clone()));
            }
            let name = aggregates.iter().map(aggregate_name).collect();
            ResultEntry { result: ResultFormula { name, formula: None }, aggregates }
        }
        Err(error) => formula_entry(part, entries).ok_or(error)?,
    };
    entry.result.name = name.cloned().unwrap_or(entry.result.name);
    if entries.iter().any(|earlier| earlier.result.name == entry.result.name) {
        return Err(ReduceError::Repeated(entry.result.name));
    }
    entries.push(entry);
    Ok(())
}

/// Parses `call` as an aggregate, and uses the text of `call` as the aggregate's name.
pub(crate) fn aggregate_of(call: &str) -> Option<Aggregate> {
    Some(Aggregate { name: Some(call.to_owned()), ..parse_aggregates(call).ok()?.pop()? })
}

/// Returns the outermost aggregates in a formula, and the variables that the formula reads outside those aggregates.
pub fn aggregates_in(text: &str, is_result: impl Fn(&str) -> bool) -> (Vec<Aggregate>, Vec<String>) {
    let (mut aggregates, mut rest, mut end) = (Vec::new(), String::new(), 0);
    for call in call_sites(text, &FormulaLimits::CEILING) {
        if let Some(aggregate) = (call.range.start >= end).then(|| aggregate_of(&text[call.range.clone()])).flatten() {
            aggregates.push(aggregate);
            rest.extend([&text[end..call.range.start], " 0 "]);
            end = call.range.end;
        }
    }
    rest.push_str(&text[end..]);
    let formula = Formula::parse_among(&rest, &FormulaLimits::CEILING, Arc::default(), &Arc::default(), &is_result);
    let mut variables = Vec::from_iter(formula.iter().flat_map(Formula::variables).cloned());
    // Treat assigned variables as read too, because in a condition `count = 5` is a comparison that reads `count`.
    if !rest.contains([';', ',']) {
        variables.extend(formula.iter().flat_map(Formula::assigned).cloned());
    }
    if variables.iter().any(|name| name == "count" && !is_result(name)) {
        aggregates.extend(aggregate_of("count(*)").map(|rows| Aggregate { name: Some("count".into()), ..rows }));
    }
    (aggregates, variables)
}

fn formula_entry(part: &str, earlier: &[ResultEntry]) -> Option<ResultEntry> {
    let (name, text) = split_name(part);
    let is_earlier = |name: &str| earlier.iter().any(|entry| entry.result.name == name);
    let (aggregates, variables) = aggregates_in(text, is_earlier);
    let result = ResultFormula { name: name.unwrap_or(text).to_owned(), formula: Some(text.to_owned()) };
    (!aggregates.is_empty() || variables.iter().any(|name| is_earlier(name)))
        .then_some(ResultEntry { result, aggregates })
}

/// Stores `entries` in `spec` as its aggregates and results. `spec.by` must already be set.
pub(crate) fn set_results(spec: &mut JobSpec, entries: &[ResultEntry]) {
    let (shown, formulas): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| entry.result.formula.is_none());
    let mut aggregates: Vec<Aggregate> = shown.iter().flat_map(|entry| entry.aggregates.clone()).collect();
    let shown_count = aggregates.len();
    add_hidden(&mut aggregates, formulas.iter().flat_map(|entry| entry.aggregates.clone()).collect(), spec);
    if formulas.is_empty() && aggregates.len() == shown_count {
        (spec.reductions, spec.aggregates) = plain_reductions(aggregates);
    } else {
        spec.aggregates = aggregates;
        spec.results = entries.iter().map(|entry| entry.result.clone()).collect();
    }
}

/// Appends each `hidden` aggregate that `aggregates` lacks.
pub(crate) fn add_hidden(aggregates: &mut Vec<Aggregate>, mut hidden: Vec<Aggregate>, spec: &JobSpec) {
    // Add a hidden `count` for each `distinct` in a grouped job. The estimate of distinct values is capped at the
    // number of values, which only this count provides.
    let distinct =
        aggregates.iter().chain(&hidden).filter(|one| one.reduction == Reduction::Distinct && !spec.by.is_empty());
    let counts: Vec<Aggregate> =
        distinct.map(|one| Aggregate { reduction: Reduction::Count, name: None, ..one.clone() }).collect();
    hidden.extend(counts);
    for aggregate in hidden {
        if aggregates.iter().all(|known| aggregate_name(known) != aggregate_name(&aggregate)) {
            aggregates.push(aggregate);
        }
    }
}

/// Returns the names of a job's group keys.
pub fn key_names(spec: &JobSpec) -> Vec<String> {
    let name = |(index, key): (usize, &String)| match spec.by_names.get(index) {
        Some(Some(name)) => name.trim().to_owned(),
        _ => bare_key(key.trim()),
    };
    spec.by.iter().enumerate().map(name).collect()
}

/// Returns the names of a job's results, before any is dropped or renamed.
pub(crate) fn result_names(spec: &JobSpec) -> Vec<String> {
    match &spec.results[..] {
        [] => spec.reductions.iter().map(reduction_name).chain(spec.aggregates.iter().map(aggregate_name)).collect(),
        results => results.iter().map(|result| result.name.clone()).collect(),
    }
}

/// Returns the job with the additional aggregates that only `having` and `sort` read. Also, if the whole text of a
/// group key `NAME=FORMULA` is a column header, the key is changed to refer to that column.
pub fn with_complete_groups(spec: &JobSpec) -> Cow<'_, JobSpec> {
    let mut complete = Cow::Borrowed(spec);
    if let JobKind::Map { schema, .. } = &spec.kind {
        for (index, (name, key)) in spec.by_names.iter().zip(&spec.by).enumerate() {
            let header = name.as_ref().map(|name| format!("{name}={key}"));
            if let Some(header) = header.filter(|text| schema.columns.iter().any(|own| own.name.trim() == text)) {
                let complete = complete.to_mut();
                (complete.by[index], complete.by_names[index]) = (header, None);
            }
        }
    }
    // Add nothing to a job that has no groups or too many aggregates. Too many aggregates are reported when the job is
    // compiled.
    let is_valid = !spec.by.is_empty() && spec.reductions.len() + spec.aggregates.len() <= REDUCTIONS_MAX;
    if !is_valid || (spec.having.is_none() && spec.sort.is_empty()) {
        return complete;
    }
    let (keys, results) = (key_names(&complete), result_names(spec));
    let names = Vec::from_iter(keys.iter().chain(&results).map(String::as_str));
    let is_column = |key: &&String| {
        let name = bare_key(key);
        position_of(&names, &name).is_some() || spec.rename.values().any(|new| *new == name)
    };
    let sorted = spec.sort.iter().take(names.len() + REDUCTIONS_MAX).map(|key| &key.column);
    let texts = spec.having.iter().chain(sorted.filter(|key| !is_column(key)));
    let hidden = texts.flat_map(|text| aggregates_in(text, |name| names.contains(&name)).0);
    let hidden = Vec::from_iter(hidden.filter(|one| !names.contains(&aggregate_name(one).as_str())));
    if !hidden.is_empty() && !results.is_empty() {
        let complete = complete.to_mut();
        if complete.results.is_empty() {
            complete.results = results.iter().map(|name| ResultFormula { name: name.clone(), formula: None }).collect();
        }
        add_hidden(&mut complete.aggregates, hidden, spec);
    }
    complete
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aggregates(text: &str) -> Vec<String> {
        parse_results(text).unwrap().iter().flat_map(|entry| &entry.aggregates).map(aggregate_name).collect()
    }

    #[test]
    fn only_outermost_aggregates_are_extracted_from_a_formula() {
        assert_eq!(aggregates("sum(a) / sum(b * 2)"), ["sum(a)", "sum(b * 2)"]);
        assert_eq!(aggregates("max(sum(a), 0) + mean(min(a, b))"), ["sum(a)", "mean(min(a, b))"]);
        assert_eq!(aggregates("sum(a) / count"), ["sum(a)", "count"]);
        assert_eq!(aggregates("s=sum(a),round(s, 2)"), ["s"]);
    }

    #[test]
    fn result_formula_without_aggregates_is_rejected() {
        assert!(matches!(parse_results("round(a, 2)"), Err(ReduceError::Unknown { .. })));
    }
}
