//! The list of `--reduce`: aggregates such as `sum(a)`, and formulas over them such as `sum(a) / sum(b)`.

use quipu_formula::{Formula, FormulaLimits, call_sites};
use quipu_reduce::{ReduceError, aggregate_name, parse_aggregates, plain_reductions, split_list, split_name};
use quipu_spec::job::{Aggregate, JobSpec, Reduction, ResultFormula};

/// One entry of the list.
#[derive(Clone, Debug, PartialEq)]
pub struct ResultEntry {
    /// The result that it gives.
    pub result: ResultFormula,
    /// The aggregate that it is, or those that its formula reads.
    pub aggregates: Vec<Aggregate>,
}

/// Reads a comma-separated list, such as `count,total=sum(price),round(mean(price), 2)`.
///
/// # Errors
/// An entry is neither an aggregate nor a formula over aggregates and earlier entries.
pub fn parse_results(text: &str) -> Result<Vec<ResultEntry>, ReduceError> {
    let mut entries: Vec<ResultEntry> = Vec::new();
    for part in split_list(text)? {
        let entry = match parse_aggregates(part) {
            Ok(aggregates) => {
                let name = aggregates.iter().map(aggregate_name).collect();
                ResultEntry { result: ResultFormula { name, formula: None }, aggregates }
            }
            Err(error) => formula_entry(part, &entries).ok_or(error)?,
        };
        if entries.iter().any(|earlier| earlier.result.name == entry.result.name) {
            return Err(ReduceError::Repeated(entry.result.name));
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Returns the aggregate that `call` is, named by that text.
pub(crate) fn aggregate_of(call: &str) -> Option<Aggregate> {
    Some(Aggregate { name: Some(call.to_owned()), ..parse_aggregates(call).ok()?.pop()? })
}

fn formula_entry(part: &str, earlier: &[ResultEntry]) -> Option<ResultEntry> {
    let (name, text) = split_name(part);
    let (mut aggregates, mut rest, mut end) = (Vec::new(), String::new(), 0);
    for call in call_sites(text, &FormulaLimits::CEILING) {
        if let Some(aggregate) = (call.range.start >= end).then(|| aggregate_of(&text[call.range.clone()])).flatten() {
            aggregates.push(aggregate);
            rest.extend([&text[end..call.range.start], " 0 "]);
            end = call.range.end;
        }
    }
    rest.push_str(&text[end..]);
    let formula = Formula::parse(&rest, &FormulaLimits::CEILING).ok();
    let variables = formula.as_ref().map_or(&[][..], Formula::variables);
    let is_earlier = |name: &String| earlier.iter().any(|entry| entry.result.name == *name);
    if variables.iter().any(|name| name == "count" && !is_earlier(name)) {
        aggregates.extend(aggregate_of("count(*)").map(|rows| Aggregate { name: Some("count".into()), ..rows }));
    }
    let result = ResultFormula { name: name.unwrap_or(text).to_owned(), formula: Some(text.to_owned()) };
    (!aggregates.is_empty() || variables.iter().any(is_earlier)).then_some(ResultEntry { result, aggregates })
}

/// Gives a job these results. Its keys must be set before.
pub fn set_results(spec: &mut JobSpec, entries: &[ResultEntry]) {
    let (shown, formulas): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| entry.result.formula.is_none());
    let mut aggregates: Vec<Aggregate> = shown.iter().flat_map(|entry| entry.aggregates.clone()).collect();
    let mut hidden: Vec<Aggregate> = formulas.iter().flat_map(|entry| entry.aggregates.clone()).collect();
    // In a group, an estimate of distinct values is capped only by a count that is computed beside it.
    let distinct =
        aggregates.iter().chain(&hidden).filter(|one| one.reduction == Reduction::Distinct && !spec.by.is_empty());
    let counts: Vec<Aggregate> =
        distinct.map(|one| Aggregate { reduction: Reduction::Count, name: None, ..one.clone() }).collect();
    hidden.extend(counts);
    let shown_count = aggregates.len();
    for aggregate in hidden {
        if aggregates.iter().all(|known| aggregate_name(known) != aggregate_name(&aggregate)) {
            aggregates.push(aggregate);
        }
    }
    if formulas.is_empty() && aggregates.len() == shown_count {
        (spec.reductions, spec.aggregates) = plain_reductions(aggregates);
    } else {
        spec.aggregates = aggregates;
        spec.results = entries.iter().map(|entry| entry.result.clone()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aggregates(text: &str) -> Vec<String> {
        parse_results(text).unwrap().iter().flat_map(|entry| &entry.aggregates).map(aggregate_name).collect()
    }

    #[test]
    fn formulas_read_their_outermost_aggregates() {
        assert_eq!(aggregates("sum(a) / sum(b * 2)"), ["sum(a)", "sum(b * 2)"]);
        assert_eq!(aggregates("max(sum(a), 0) + mean(min(a, b))"), ["sum(a)", "mean(min(a, b))"]);
        assert_eq!(aggregates("sum(a) / count"), ["sum(a)", "count"]);
        assert_eq!(aggregates("s=sum(a),round(s, 2)"), ["s"]);
    }

    #[test]
    fn formula_without_aggregates_is_an_unknown_reduction() {
        assert!(matches!(parse_results("round(a, 2)"), Err(ReduceError::Unknown { .. })));
    }
}
