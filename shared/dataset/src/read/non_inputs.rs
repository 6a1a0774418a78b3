//! Finds the words of a job that cannot refer to its table, because they are functions, text or the job's own names.

use super::options::words_of;
use quipu_calc::result_list::with_complete_groups;
use quipu_calc::table::words;
use quipu_spec::job::{JobKind, JobSpec};
use std::collections::BTreeSet;

/// Returns the [`words_of`] a job that name no column of its table.
pub(super) fn non_inputs_of_job(spec: &JobSpec) -> BTreeSet<String> {
    // The formulas over groups read the table only through the aggregates, which are then all listed.
    let mut rows = with_complete_groups(spec).into_owned();
    (rows.results, rows.having) = (Vec::new(), None);
    rows.sort.retain(|_| !spec.reduces());
    let unnamed = match &spec.kind {
        JobKind::Map { name, formula, .. } if !formula.is_empty() => Some((name, formula)),
        _ => None,
    };
    // A formula that reads its own name replaces the column of that name.
    let computed = spec.set.iter().chain(&spec.lets).chain(unnamed);
    let new = computed.filter(|(name, text)| variables(text).all(|word| !word.eq_ignore_ascii_case(name)));
    let bound = spec.bindings.iter().map(|(name, _)| name).chain(spec.all_draws().map(|draw| &draw.name));
    let own = BTreeSet::from_iter(new.map(|(name, _)| name).chain(bound).map(String::as_str));
    let is_own = |word: &str| {
        own.contains(word) || word.split_once('.').is_some_and(|(table, _)| spec.lookups.contains_key(table))
    };
    let others = non_variables(rows.formulas().chain(rows.select.iter().map(String::as_str)));
    let mut inputs = words_of(&rows);
    inputs.retain(|word| !is_own(word) && !others.contains(word));
    &words_of(spec) - &inputs
}

/// Returns the words that occur in `formulas` only as functions or within strings.
pub(super) fn non_variables<'f>(formulas: impl Iterator<Item = &'f str>) -> BTreeSet<String> {
    let formulas = Vec::from_iter(formulas);
    let read = BTreeSet::from_iter(formulas.iter().flat_map(|text| variables(text)));
    formulas.iter().flat_map(|text| words(text)).filter(|word| !read.contains(word)).map(Into::into).collect()
}

fn variables(text: &str) -> impl Iterator<Item = &str> {
    let is_in_string = string_bytes(text);
    words(text).filter(move |word| {
        let start = word.as_ptr().addr() - text.as_ptr().addr();
        is_in_string.get(start) == Some(&false) && !text[start + word.len()..].starts_with('(')
    })
}

/// Returns for each byte of a formula whether it is within a string literal.
fn string_bytes(text: &str) -> Vec<bool> {
    let (mut quote, mut is_escaped) = (None, false);
    let step = |byte: u8| {
        match quote {
            None => quote = b"\"'`".contains(&byte).then_some(byte),
            Some(open) if open == byte && !is_escaped => quote = None,
            Some(open) => is_escaped = byte == b'\\' && open != b'`' && !is_escaped,
        }
        quote.is_some_and(|open| open != b'`')
    };
    text.bytes().map(step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_omit_functions_and_strings() {
        for (formula, expected) in [
            ("year(t) + year", "t year"),
            (r#"a == "b \" c" || d == 'e'"#, "a d"),
            (r#"a + "\\" + b"#, "a b"),
            ("`it's` + b", "b it's"),
        ] {
            let found = BTreeSet::from_iter(variables(formula).filter(|word| !["it", "s"].contains(word)));
            assert_eq!(Vec::from_iter(found).join(" "), expected, "{formula}");
        }
    }
}
