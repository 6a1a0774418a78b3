//! Finds the words of a job that cannot refer to its table, because they are functions, text or the job's own names.

use super::options::words_of;
use quipu_calc::formula::Formula;
use quipu_calc::result_list::with_complete_groups;
use quipu_calc::table::words;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{JobKind, JobSpec, SortKey};
use std::collections::BTreeSet;
use std::sync::Arc;

const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

/// What the words of a job mean, apart from the names of columns.
#[derive(Clone, Default)]
pub struct WordMeanings {
    /// The words that name no column.
    pub(super) non_inputs: BTreeSet<String>,
    /// The words that may be within a string.
    pub(super) texts: BTreeSet<String>,
}

impl WordMeanings {
    pub(super) fn for_job(spec: &JobSpec, limits: &FormulaLimits) -> Self {
        // The formulas over groups read the table only through the aggregates, which are then all listed.
        let mut rows = with_complete_groups(spec).into_owned();
        (rows.results, rows.having) = (Vec::new(), None);
        rows.sort.retain(|_| !spec.reduces());
        let mut meanings = Self::for_formulas(rows.formulas().chain(rows.select.iter().map(String::as_str)), limits);
        meanings.texts.extend(Self::for_formulas(spec.having.as_deref().into_iter(), limits).texts);
        let all = words_of(spec);
        meanings.non_inputs.extend(all.difference(&words_of(&rows)).cloned());
        let unnamed = match &spec.kind {
            JobKind::Map { name, formula, .. } if !formula.is_empty() => Some((name, formula)),
            _ => None,
        };
        let computed = spec.set.iter().chain(&spec.lets).chain(unnamed).map(|(name, text)| (&**name, &**text));
        let bound = spec.bindings.iter().map(|(name, _)| name).chain(spec.all_draws().map(|draw| &draw.name));
        let lookups = Vec::from_iter(spec.lookups.keys().map(String::as_str));
        meanings.exclude_own(&all, computed.chain(bound.map(|name| (&**name, ""))), &lookups, limits);
        meanings
    }

    pub(super) fn for_formulas<'f>(formulas: impl Iterator<Item = &'f str>, limits: &FormulaLimits) -> Self {
        let (mut meanings, mut read) = (Self::default(), BTreeSet::new());
        for text in formulas {
            let variables = variables(text, limits);
            for word in words(text) {
                let (before, after) = around(text, word);
                let is_quoted = before.ends_with(QUOTES) || after.starts_with(QUOTES);
                if is_quoted || !(variables.contains(word) || after.starts_with('(')) {
                    meanings.texts.insert(word.to_owned());
                }
                meanings.non_inputs.insert(word.to_owned());
            }
            read.extend(variables);
        }
        meanings.non_inputs.retain(|word| !read.contains(word));
        meanings
    }

    /// Declares that the `defined` names, each with its formula, and the columns of the `tables` are not those of the
    /// job's input. `all` has the job's words.
    pub fn exclude_own<'d>(
        &mut self,
        all: &BTreeSet<String>,
        defined: impl Iterator<Item = (&'d str, &'d str)>,
        tables: &[&str],
        limits: &FormulaLimits,
    ) {
        // A formula that reads its own name replaces the column of that name.
        let new =
            defined.filter(|(name, text)| !variables(text, limits).iter().any(|own| own.eq_ignore_ascii_case(name)));
        let joined = all.iter().filter(|word| word.split_once('.').is_some_and(|(table, _)| tables.contains(&table)));
        self.non_inputs.extend(new.map(|(name, _)| name.to_owned()).chain(joined.cloned()));
    }
}

/// Returns the text before and after `word`, which is a part of `text`.
fn around<'t>(text: &'t str, word: &str) -> (&'t str, &'t str) {
    let start = word.as_ptr().addr() - text.as_ptr().addr();
    (&text[..start], &text[start + word.len()..])
}

/// Returns the words of `text` that may be variables. The text may also be a header, or a list with its own syntax.
fn variables(text: &str, limits: &FormulaLimits) -> BTreeSet<String> {
    // A column's name takes precedence over another spelling, such as `True`.
    let among_columns =
        Formula::parse_among(text, limits, Arc::default(), &Arc::default(), &|name| !name.contains(QUOTES));
    let Ok(formula) = among_columns.or_else(|_| Formula::parse(text, limits)) else {
        return words(text).filter(|word| !around(text, word).1.starts_with('(')).map(Into::into).collect();
    };
    // In a condition, `a = 1` is a comparison.
    let compared = if text.contains(';') { &[] } else { formula.assigned() };
    // The key of `rank` may end with its direction.
    let names = formula.variables().iter().chain(compared).map(|name| SortKey::parse(name).column);
    let with_parts =
        names.flat_map(|name| Vec::from_iter(words(&name).chain([name.trim_matches('`')]).map(Into::into)));
    // A header that stands alone may look like a keyword.
    let whole = Some(text.trim()).filter(|text| !text.starts_with(QUOTES));
    with_parts.chain(whole.map(Into::into)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_variables_are_inputs() {
        for (formula, expected) in [
            ("year(t) + year", "t year"),
            (r#"a == "b \" c" || d == 'e' /* f */"#, "a d"),
            ("case when a > 1 then b else 0 end", "a b"),
            ("extract(year from t)", "t"),
            ("own = 2; own + a", "a"),
            ("rank(a:desc)", "a"),
            ("`a b` + c.d", "a a b b c.d"),
            ("count(*) + a", "a"),
            ("end", "end"),
            ("(a = 3)", "a"),
            ("'a'", ""),
        ] {
            let others = WordMeanings::for_formulas([formula].into_iter(), &FormulaLimits::default()).non_inputs;
            let inputs =
                BTreeSet::from_iter(words(formula).filter(|word| !others.contains(*word) && !word.contains(':')));
            assert_eq!(Vec::from_iter(inputs).join(" "), expected, "{formula}");
        }
    }
}
