//! Decides which draws of a job are indexed, meaning that they have several elements per row.
//!
//! A name may contain brackets, so the draw `z[3]` can be three elements or a single value named `z[3]`. Such draws are
//! indexed only if a formula reads one with a different index, or passes one to a function that uses indexing.

use crate::error::CompileError;
use quipu_formula::{Formula, FormulaLimits, name_tokens};
use quipu_kernel::syntax::{is_name_char, is_other_sign};
use quipu_spec::error::Code;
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
            .flat_map(|word| word.split('[').flat_map(|part| part.split(is_other_sign).chain([part])))
            .any(|base| by_base.contains_key(base))
    };
    // In a loop whose counter is `n`, `z[n]` reads an element, even if the draw itself is named `z[n]`.
    let loops_over_length = |text: &str| {
        let named = Vec::from_iter(by_base.values().flatten().filter(|(draw, _)| text.contains(&draw.name)));
        !named.is_empty()
            && Formula::parse(text, &FormulaLimits::CEILING).is_ok_and(|formula| {
                let loops = formula.loop_reads();
                let mut named = named.iter().filter_map(|(draw, _)| parts(&draw.name));
                named.any(|(base, length)| loops.iter().any(|(own, reads)| *own == length && reads.contains(&base)))
            })
    };
    // Index either all of these draws or none. A totals pass has only some of the job's formulas, but each element must
    // get the same Sobol dimension in every pass.
    if !spec.formulas().any(|text| reads_element(text) || loops_over_length(text)) {
        return Vec::new();
    }
    let mut draws = Vec::from_iter(by_base.into_values().flatten());
    draws.sort_unstable_by_key(|(draw, _)| &draw.name);
    draws
}

/// Rejects a formula or column name that uses a draw's length as its index, such as `z[3]` for the indexed draw `z[3]`.
/// `is_indexed` returns whether a name is that of an indexed draw.
///
/// # Errors
/// The index is out of range.
pub fn check_length_as_index(text: &str, is_indexed: &dyn Fn(&str) -> bool) -> Result<(), CompileError> {
    if !text.contains('[') {
        return Ok(());
    }
    let names = name_tokens(text);
    let all: HashSet<&str> = names.iter().map(String::as_str).collect();
    // Accept `z[n]` if the text also mentions `n` alone. That `n` may be a local variable that shadows the constant, so
    // the index is checked at run time instead.
    let mut found = names.iter().filter(|name| is_indexed(name)).filter_map(|name| parts(name));
    let Some((base, length)) = found.find(|(_, length)| !all.contains(length)) else { return Ok(()) };
    let message = format!("{base}[{length}] is out of range: {base} has {length} elements, and the first is {base}[0]");
    Err(CompileError::Spec { code: Code::BadName, message })
}

/// Applies [`check_length_as_index`] to every formula and column name of a job.
pub(crate) fn check_lengths(spec: &JobSpec) -> Result<(), CompileError> {
    let indexed: HashSet<&str> = indexed_draws(spec).into_iter().map(|(draw, _)| draw.name.as_str()).collect();
    // If an indexed draw is wrapped in a formula, that formula contains the draw's name and would fail this check. Skip
    // the check, because such a draw is rejected elsewhere with a more specific message.
    if indexed.is_empty() || spec.all_draws().any(|draw| draw.formula.is_some() && indexed.contains(&*draw.name)) {
        return Ok(());
    }
    let sorted = spec.sort.iter().chain(spec.row_sort_keys()).map(|key| &key.column);
    let names = spec.select.iter().chain(&spec.drop).chain(spec.rename.keys()).chain(sorted).map(String::as_str);
    spec.formulas().chain(names).try_for_each(|text| check_length_as_index(text, &|name| indexed.contains(name)))
}

/// Rewords the error of a formula that uses a draw such as `z[3]` as an indexed draw, although it is not one.
pub(crate) fn explain_plain_draw(spec: &JobSpec, mut refused: CompileError) -> CompileError {
    let CompileError::Formula { error, .. } = &mut refused else { return refused };
    let unknown = error.message.split_once("unknown variable ").and_then(|(_, rest)| rest.split(':').next());
    let explain = |Draw { name, .. }: &Draw| {
        let (base, length) = parts(name)?;
        if unknown == Some(base)
            && length.parse::<usize>().is_err()
            && spec.bindings.iter().all(|(own, _)| own != length)
        {
            return Some(format!("the draw {name} has no length: give it, as in -v {length}=10"));
        }
        if unknown == Some(base) {
            return Some(format!(
                "{base} needs an index: read one element, as in {base}[0], or all in a loop, as in total = 0.0; \
                 for(k, {length}, total += {base}[k]); total"
            ));
        }
        let has_index = unknown.and_then(|word| word.split_once('[')).is_some_and(|(own, _)| own == base)
            || (error.message.ends_with("has elements") && error.message.split(' ').any(|word| word == base));
        (has_index && spec.all_draws().any(|draw| draw.name == base))
            .then(|| format!("two draws are named {base}: {base} and {name}; rename one of them"))
    };
    if let Some(message) = spec.all_draws().find_map(explain) {
        error.message = message;
    }
    refused
}
