//! Decides which draws of a job are indexed.
//!
//! Brackets are letters of a name, so `z[3]` is also a valid name of a plain draw. Such draws are indexed only if the
//! job's formulas read one of them with another index, or pass it to a function that has an index.

use quipu_kernel::syntax::is_name_char;
use quipu_spec::job::{Draw, JobKind, JobSpec, Scalar};
use std::collections::{HashMap, HashSet};

/// Splits `z[252]` into `z` and `252`.
fn parts(name: &str) -> Option<(&str, &str)> {
    name.strip_suffix(']')?.split_once('[').filter(|(base, _)| !base.is_empty())
}

/// Returns the indexed draws of a job, each with its number of elements.
pub(crate) fn indexed_draws(spec: &JobSpec) -> Vec<(&Draw, usize)> {
    let count = |text: &str| match spec.bindings.iter().rfind(|(name, _)| name == text) {
        Some((_, Scalar::Int(count))) => usize::try_from(*count).ok(),
        _ => text.parse().ok(),
    };
    let mut by_base = HashMap::new();
    for (draw, (base, text)) in spec.all_draws().filter_map(|draw| Some((draw, parts(&draw.name)?))) {
        by_base.entry(base).and_modify(|only| *only = None).or_insert(count(text).map(|count| (draw, count)));
    }
    if by_base.is_empty() {
        return Vec::new();
    }
    let columns = if let JobKind::Map { schema, .. } = &spec.kind { &schema.columns[..] } else { &[] };
    let inputs = columns.iter().map(|column| &column.variable).chain(spec.over.iter().map(|axis| &axis.name));
    let given = spec.all_draws().map(|draw| &draw.name).chain(spec.bindings.iter().map(|(name, _)| name));
    let names: HashSet<&str> =
        inputs.chain(given).chain(spec.set.keys()).chain(spec.lets.keys()).map(String::as_str).collect();
    by_base.retain(|base, only| only.is_some() && !names.contains(base));
    let has_index = |text: &str| text.contains('[') || text.contains("element");
    let may_pass = spec.symbols.definitions.iter().any(|text| has_index(text));
    let reads_element = |text: &str| {
        let may_pass = may_pass || text.contains("element");
        let words = text.split(|letter| !is_name_char(letter)).filter(|word| !names.contains(word));
        words
            .filter(|word| may_pass || word.contains('['))
            .flat_map(|word| word.split('['))
            .any(|base| by_base.contains_key(base))
    };
    // The passes of totals have only some of the formulas. All draws are indexed or none, so that each element has the
    // same Sobol dimension in every pass.
    if !spec.formulas().any(reads_element) {
        return Vec::new();
    }
    let mut draws = Vec::from_iter(by_base.into_values().flatten());
    draws.sort_unstable_by_key(|(draw, _)| &draw.name);
    draws
}
