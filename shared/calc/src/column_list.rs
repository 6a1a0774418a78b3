//! Parses lists of columns, such as those of `--by` and `--drop`. A name that has a comma or an `=` is written in backticks.

use quipu_formula::{Formula, FormulaLimits};
use quipu_kernel::syntax::{leading_quoted, split_with_blanks, unquoted};
use quipu_reduce::split_name;

/// The error for a list of renames that does not have the syntax `OLD=NEW,..`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write it as OLD=NEW, such as qty=quantity")]
pub struct RenameSyntaxError;

/// Splits a group key `NAME=FORMULA` into its name and its formula, without trimming whitespace from either. The key
/// has no name if its `=` is part of a comparison, of a chain of assignments, or of a comment.
pub fn parse_key(text: &str) -> (Option<String>, String) {
    let split = match leading_quoted(text) {
        Some((name, length)) => {
            let rest = text[length..].trim_start().strip_prefix('=').filter(|rest| !rest.starts_with('='));
            rest.map(|rest| (name, rest))
        }
        None => {
            let name = split_name(text).0.filter(|name| !name.contains("//") && !name.contains("/*"));
            name.and(text.split_once('=')).map(|(name, rest)| (name.to_owned(), rest))
        }
    };
    // A `;` does not always chain statements: in alternative syntax, it may be in single quotes or separate arguments.
    let has_chain = |formula: &str| {
        formula.split('"').step_by(2).any(|code| code.contains(';'))
            && !Formula::parse(formula, &FormulaLimits::CEILING)
                .is_ok_and(|own| !own.has_statements() && own.is_respelled())
    };
    match split.filter(|(_, formula)| !has_chain(formula)) {
        Some((name, formula)) => (Some(name), formula.to_owned()),
        None => (None, text.to_owned()),
    }
}

/// Splits a list of column names at the commas outside parentheses and quotes. If that fails because a name has an
/// unclosed parenthesis or quote, splits at every comma.
fn parts(text: &str) -> Vec<&str> {
    split_with_blanks(text).unwrap_or_else(|_| text.split(',').map(str::trim).collect())
}

fn bare(name: &str) -> String {
    unquoted(name.trim()).unwrap_or_else(|| name.trim().to_owned())
}

/// Parses a list `NAME,..`.
pub fn parse_names(text: &str) -> Vec<String> {
    parts(text).into_iter().map(bare).collect()
}

/// Splits a list of column names at its commas, except within backticks, which are kept. In a list without backticks,
/// blanks, quotes and parentheses are part of the names.
pub fn split_headers(text: &str) -> Vec<String> {
    let parts = if text.contains('`') { split_with_blanks(text).ok() } else { None };
    parts.unwrap_or_else(|| text.split(',').collect()).into_iter().map(str::to_owned).collect()
}

/// Like [`split_headers`], but removes the backticks.
pub fn parse_headers(text: &str) -> Vec<String> {
    split_headers(text).into_iter().map(|name| unquoted(&name).unwrap_or(name)).collect()
}

/// Parses a list `OLD=NEW,..`. Text that contains only one `=` is a single rename, even if it contains commas.
///
/// # Errors
/// An entry has no `=`.
pub fn parse_renames(text: &str) -> Result<Vec<(String, String)>, RenameSyntaxError> {
    let rename = |part: &str| {
        let part = part.trim();
        let (old, new) = match leading_quoted(part) {
            Some((_, length)) => (&part[..length], part[length..].trim_start().strip_prefix('=')?),
            None if part.ends_with('`') => part.split_once('=')?,
            None => part.rsplit_once('=')?,
        };
        Some((bare(old), bare(new)))
    };
    let entries = if text.matches('=').count() == 1 { vec![text] } else { parts(text) };
    entries.into_iter().map(rename).collect::<Option<_>>().ok_or(RenameSyntaxError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_key_is_named_only_by_a_single_equals_sign() {
        for (text, name, formula) in [
            ("y=year(d)", Some("y"), "year(d)"),
            ("big=x == 1", Some("big"), "x == 1"),
            ("`a=b`=x", Some("a=b"), "x"),
            ("x == 1", None, "x == 1"),
            ("x>=1", None, "x>=1"),
            ("x // 1=north", None, "x // 1=north"),
            ("`a=b` == 1", None, "`a=b` == 1"),
            ("t = x; t", None, "t = x; t"),
        ] {
            assert_eq!(parse_key(text), (name.map(String::from), formula.to_owned()), "{text}");
        }
    }

    #[test]
    fn column_with_any_header_can_be_renamed() {
        for (text, expected) in [
            ("a=b, c=d", vec![("a", "b"), ("c", "d")]),
            ("Last, First=name", vec![("Last, First", "name")]),
            ("x>=1=big", vec![("x>=1", "big")]),
            ("size (\")=inches", vec![("size (\")", "inches")]),
            ("`a,b`=`c=d`,e=`f=`", vec![("a,b", "c=d"), ("e", "f=")]),
        ] {
            let renames = parse_renames(text).unwrap();
            assert_eq!(Vec::from_iter(renames.iter().map(|(old, new)| (&**old, &**new))), expected, "{text}");
        }
        assert_eq!(parse_renames("a"), Err(RenameSyntaxError));
    }
}
