//! Classifies each word of a formula, before the table's columns are known.

use quipu_calc::formula::{CallSite, Formula, ambiguous_names, call_sites, code_ranges};
use quipu_calc::table::words;
use quipu_calc::totals::may_read_other_rows;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::SortKey;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WordKind {
    /// A name that the formula may read from a column.
    Variable,
    /// A part of a string or a comment.
    Text,
    /// A function, a keyword, or a name that the formula assigns.
    Other,
}

/// One occurrence of a word in a formula.
pub(super) struct Occurrence<'t> {
    pub(super) word: &'t str,
    pub(super) range: Range<usize>,
    pub(super) kind: WordKind,
}

/// Returns the [`words`] of `text`, which may also be a header, or a list with its own syntax. A word counts as a variable
/// if that cannot be ruled out.
pub(super) fn occurrences<'t>(text: &'t str, limits: &FormulaLimits) -> Vec<Occurrence<'t>> {
    let (variables, code) = (variables(text, limits), code_ranges(text, limits));
    let is_text = |at: usize| {
        let next = |code: &Vec<Range<usize>>| code.get(code.partition_point(|token| token.end <= at)).cloned();
        code.as_ref().is_some_and(|code| next(code).is_none_or(|token| at < token.start))
    };
    let classify = |word: &'t str| {
        let start = word.as_ptr().addr() - text.as_ptr().addr();
        let range = start..start + word.len();
        let is_called = text[range.end..].starts_with('(');
        let kind = if is_text(start) {
            WordKind::Text
        } else if !is_called && variables.as_ref().is_none_or(|variables| variables.contains(word)) {
            WordKind::Variable
        } else {
            WordKind::Other
        };
        Occurrence { word, range, kind }
    };
    words(text).map(classify).collect()
}

/// Returns the names that a formula may read from columns and the words within them, or `None` if it does not parse.
fn variables(text: &str, limits: &FormulaLimits) -> Option<BTreeSet<String>> {
    let (mut names, mut end) = (free_names(text, limits)?, 0);
    // Totals and window functions read the columns that the formula's own variables hide.
    for CallSite { name, range } in call_sites(text, limits) {
        if range.start >= end && range.len() < text.len() && may_read_other_rows(&name, &text[range.clone()]) {
            end = range.end;
            names.extend(free_names(&text[range], limits).into_iter().flatten());
        }
    }
    let with_parts = names.iter().flat_map(|name| {
        // The key of `rank` may end with its direction.
        let column = SortKey::parse(name).column;
        Vec::from_iter(words(&column).chain([column.trim_matches('`'), name]).map(Into::into))
    });
    // A header that stands alone may look like a keyword.
    Some(with_parts.chain([text.trim().to_owned()]).collect())
}

/// Returns the variables of a formula in both of its readings: `True` or `[@a]` is a name only if a column has it.
fn free_names(text: &str, limits: &FormulaLimits) -> Option<Vec<String>> {
    let among_columns = (!ambiguous_names(text).is_empty())
        .then(|| Formula::parse_among(text, limits, Arc::default(), &Arc::default(), &|name| !name.contains(QUOTES)));
    let names = |formula: Formula| {
        // In a condition, `a = 1` is a comparison.
        let compared = if text.contains(';') { &[] } else { formula.assigned() };
        [formula.variables(), compared].concat()
    };
    let readings = among_columns.into_iter().chain([Formula::parse(text, limits)]).flatten();
    readings.map(names).reduce(|one, other| [one, other].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_kind(formula: &str, kind: WordKind) -> String {
        let all = occurrences(formula, &FormulaLimits::default());
        let own = all.iter().filter(|own| own.kind == kind && !own.word.contains(':'));
        Vec::from_iter(BTreeSet::from_iter(own.map(|own| own.word))).join(" ")
    }

    #[test]
    fn variables_are_found_in_every_spelling() {
        for (formula, expected) in [
            ("year(t) + year", "t year"),
            (r#"a == "b \" c" || d == 'e' /* f */"#, "a d"),
            ("case when a > 1 then b else 0 end", "a b"),
            ("extract(year from t)", "t"),
            ("own = 2; own + a", "a"),
            ("a = a + 1; a", "a"),
            ("rank(a:desc)", "a"),
            ("`a b` + c.d", "a a b b c.d"),
            ("count(*) + a", "a"),
            ("end", "end"),
            ("(a = 3)", "a"),
            ("'a'", ""),
            ("t = 0; for(a, 1, t = mean(a)); t", "a"),
            ("a in (1, 2) and b between c and (d)", "a b c d"),
            ("True + not", "True not"),
            ("a×b", "a a×b b"),
            ("a' + b'", "a a' b b'"),
            ("5\" pipe", "pipe"),
        ] {
            assert_eq!(of_kind(formula, WordKind::Variable), expected, "{formula}");
        }
    }

    #[test]
    fn bracketed_names_are_variables() {
        for name in ["a", "a-b", "a=b", "null", "a b"] {
            for formula in [format!("=[{name}] * 2"), format!("=[@{name}]>[@x]"), format!("=MAX([@[{name}]], 1)")] {
                let all = occurrences(&formula, &FormulaLimits::default());
                let is_found = all.iter().any(|own| own.word == name && own.kind == WordKind::Variable);
                assert!(is_found, "{formula}");
            }
        }
    }

    #[test]
    fn one_word_has_a_kind_for_each_occurrence() {
        let formula = r#"len(len) + len("len") /* len */"#;
        let kinds = Vec::from_iter(occurrences(formula, &FormulaLimits::default()).iter().map(|own| own.kind));
        use WordKind::{Other, Text, Variable};
        assert_eq!(kinds, [Other, Variable, Other, Text, Text]);
    }
}
