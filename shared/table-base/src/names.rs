//! The names that formulas use for columns.
//!
//! A header that is an identifier is its own name (blanks around it don't count). Any other gets a replacement:
//! 1. each run of characters that are invalid in an identifier becomes one `_`, or is dropped at either end;
//! 2. a name that begins with a digit or a point, or is a literal (`nan`, `inf`, `true`, `null`), gets the prefix `_`;
//! 3. a name that is then empty, or longer than [`VARIABLE_BYTES_MAX`], becomes `column_N`, N counted from 1;
//! 4. a name that is taken gets `_2`, `_3`, ... Headers that are identifiers have priority.

use quipu_kernel::syntax::{
    VARIABLE_BYTES_MAX, is_identifier, is_literal, is_name_char, is_other_sign, leading_quoted, unquoted,
};
use quipu_spec::calendar::parse_offset;
use quipu_spec::job::ColumnType;
use std::collections::{HashMap, HashSet};

/// Bytes reserved for a suffix of `_` and a number.
const NUMBER_BYTES: usize = 8;

/// Returns whether `name` would stay within the length limit if a suffix such as `_2` were appended.
fn fits_suffix(name: &str) -> bool {
    name.len() + NUMBER_BYTES <= VARIABLE_BYTES_MAX
}

/// Converts a header to an identifier, by rules 1 to 3 in the module documentation.
fn replacement(header: &str, number: usize) -> String {
    let mut name = String::new();
    for part in header.split(|c: char| !is_name_char(c)).filter(|part| !part.is_empty()) {
        if !name.is_empty() {
            name.push('_');
        }
        name.push_str(part);
    }
    if name.starts_with(|c: char| c.is_ascii_digit() || c == '.') || is_literal(&name) {
        name.insert(0, '_');
    }
    if is_identifier(&name) && fits_suffix(&name) { name } else { format!("column_{number}") }
}

/// Returns a unique variable name for each header. Formulas refer to columns by these names.
pub fn variables(headers: &[String]) -> Vec<String> {
    let mut taken = HashSet::new();
    let mut variables: Vec<Option<String>> = headers
        .iter()
        .map(|header| header.trim())
        .map(|name| (is_identifier(name) && taken.insert(name.to_string())).then(|| name.to_string()))
        .collect();
    // The last numeric suffix tried for each name. Resuming from it keeps the time linear when thousands of headers are
    // equal.
    let mut numbers: HashMap<String, u64> = HashMap::new();
    for (index, variable) in variables.iter_mut().enumerate() {
        if variable.is_some() {
            continue;
        }
        let header = headers[index].trim();
        let base = if is_identifier(header) && fits_suffix(header) {
            header.to_string()
        } else {
            replacement(header, index + 1)
        };
        let mut name = base.clone();
        while !taken.insert(name.clone()) {
            let number = numbers.entry(base.clone()).or_insert(1);
            *number += 1;
            name = format!("{base}_{number}");
        }
        *variable = Some(name);
    }
    variables.into_iter().flatten().collect()
}

/// Returns the identifiers and backquoted names in a formula's text. They include the name of every column that the
/// formula reads.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    let plain = text.split(|c| !is_name_char(c) || c == '`').filter(|word| is_identifier(word));
    // Brackets and signs such as `×` may be letters of a name, or stand between other names.
    let joined = text.split(|c| !is_name_char(c) || c == '`').filter(|word| word.contains(is_other_sign));
    let parts = joined.flat_map(|word| {
        let is_path = word.contains("::") && !word.contains('?');
        let operands = word.split(move |c| is_other_sign(c) && !(matches!(c, '[' | ']') || (c == ':' && is_path)));
        operands.flat_map(|own| own.split(['[', ']']).skip(own.contains('[').into()).chain([own]))
    });
    let callees =
        text.rsplit('(').skip(1).filter_map(|before| before.rsplit(|c| !is_name_char(c) || is_other_sign(c)).next());
    let receivers = callees.filter_map(|callee| Some(callee.rsplit_once('.')?.0));
    let spreadsheet = text.trim_start().strip_prefix('=').unwrap_or_default();
    let bracketed =
        spreadsheet.split('[').skip(1).filter_map(|own| Some(own.split_once(']')?.0.trim_start_matches('@')));
    // An offset such as "+05:30" counts as a word, like the name of a time zone.
    let offsets = text.split(['"', '\'']).filter(|own| parse_offset(own.as_bytes()).is_some());
    let quoted = text.split('`').skip(1).step_by(2).chain(bracketed).chain(offsets);
    plain.chain(parts.chain(receivers).filter(|word| is_identifier(word))).chain(quoted)
}

/// Returns the variable name for a column with this header, assuming that no other column already uses that name.
pub fn variable_of(header: &str) -> String {
    variables(&[header.to_owned()]).concat()
}

/// Returns whether the column with this header is named `column_N`, by its position.
pub fn is_positional(header: &str) -> bool {
    !is_identifier(header.trim()) && replacement(header, 1) != replacement(header, 2)
}

/// Returns the first of the last `count` headers whose [variable name](variable_of) another column takes.
pub fn displaced(headers: &[String], count: usize) -> Option<&String> {
    let mut last = headers.iter().zip(variables(headers)).skip(headers.len() - count);
    last.find(|(header, variable)| !is_positional(header) && *variable != variable_of(header)).map(|(header, _)| header)
}

/// Splits a list `NAME=TYPE,..` into its entries. A name in backticks may have commas.
pub fn type_entries(mut types: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    while !types.is_empty() {
        let text = types.trim_start();
        let name_end = leading_quoted(text).map_or(0, |(_, bytes)| bytes);
        let (entry, rest) = text.split_at(text[name_end..].find(',').map_or(text.len(), |comma| name_end + comma));
        entries.push(entry.trim_end());
        types = rest.strip_prefix(',').unwrap_or(rest);
    }
    entries.retain(|entry| !entry.is_empty());
    entries
}

/// Returns the type that `--types` gives the column with this header.
pub fn given_type(types: &str, name: &str) -> Option<ColumnType> {
    let variable = variable_of(name);
    let is_column = |given: &str| {
        [name.trim(), &variable].contains(&given) || unquoted(given).is_some_and(|given| given.trim() == name.trim())
    };
    let mut given = type_entries(types).into_iter().filter_map(|entry| entry.rsplit_once('='));
    ColumnType::named(given.find(|(given, _)| is_column(given.trim()))?.1.trim())
}

#[cfg(test)]
mod tests {
    use super::{is_identifier, variables};
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    fn variables_for(headers: &[&str]) -> Vec<String> {
        variables(&headers.iter().map(|header| header.to_string()).collect::<Vec<_>>())
    }

    #[test]
    fn headers_map_to_documented_names() {
        let table = [
            ("price", "price"),
            (" price ", "price"),
            ("a.b", "a.b"),
            ("geo:lat", "geo:lat"),
            ("größe", "größe"),
            ("if", "if"),
            ("unit price (EUR)", "unit_price_EUR"),
            ("a-b", "a_b"),
            ("2024", "_2024"),
            ("1e5", "_1e5"),
            ("5e", "_5e"),
            (".5e", "_.5e"),
            ("nan", "_nan"),
            ("Infinity", "_Infinity"),
            ("true", "_true"),
            ("True", "True"),
            ("", "column_1"),
            ("--", "column_1"),
            ("a\"b", "a_b"),
            ("a\u{7}b", "a_b"),
            ("a\nb", "a_b"),
        ];
        for (header, variable) in table {
            assert_eq!(variables_for(&[header]), [variable], "{header:?}");
        }
        assert_eq!(variables_for(&[&"x".repeat(300)]), ["column_1"]);
    }

    #[test]
    fn duplicate_names_get_numeric_suffix() {
        assert_eq!(variables_for(&["x", "x", "x"]), ["x", "x_2", "x_3"]);
        assert_eq!(variables_for(&["x", "x", "x_2"]), ["x", "x_3", "x_2"]);
        assert_eq!(variables_for(&["a b", "a_b"]), ["a_b_2", "a_b"]);
        assert_eq!(variables_for(&["", "", "column_2"]), ["column_1", "column_2_2", "column_2"]);
        assert_eq!(variables_for(&["x", " x"]), ["x", "x_2"]);
    }

    #[test]
    fn duplicate_headers_get_unique_names_in_linear_time() {
        let headers = vec![String::new(); super::super::COLUMNS_MAX];
        let equal = vec!["x".to_string(); super::super::COLUMNS_MAX];
        assert_eq!(variables(&headers).len(), headers.len());
        assert_eq!(variables(&equal).last().map(String::as_str), Some("x_16384"));
    }

    proptest! {
        #[test]
        fn every_header_gets_unique_identifier(
            headers in proptest::collection::vec("[ab_2.\\-\" é]{0,4}|\\PC{0,8}|nan|inf|true", 0..12)
        ) {
            let names = variables(&headers);
            prop_assert_eq!(names.len(), headers.len());
            let unique: std::collections::HashSet<_> = names.iter().collect();
            prop_assert_eq!(unique.len(), names.len());
            for name in &names {
                prop_assert!(is_identifier(name), "{:?}", name);
            }
        }

        #[test]
        fn evalexpr_reads_identifiers_as_variables(name in "[a-z_é€\\[\\]'.:#0-9eE]{1,6}", number in any::<i64>()) {
            if is_identifier(&name) {
                let mut context = evalexpr::HashMapContext::new();
                let value = evalexpr::Value::Int(number);
                evalexpr::ContextWithMutableVariables::set_value(&mut context, name.clone(), value.clone()).unwrap();
                prop_assert_eq!(evalexpr::eval_with_context(&name, &context).unwrap(), value);
                prop_assert_eq!(evalexpr::eval_boolean_with_context(&format!("{name}-3.0 == {name} -3.0"), &context), Ok(true));
            }
        }
    }
}
