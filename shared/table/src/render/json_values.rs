//! Locates the value of each column in the records of JSON lines, for an output that writes them one by one.

use crate::json_record::each_member;
use crate::read::{KeyUse, ObjectScanner};
use crate::{KeySink, NestedNames, scan_object};
use quipu_spec::error::Code;
use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;

/// The names of a table's columns.
#[derive(Clone, Debug)]
pub(super) struct JsonColumns {
    /// Maps each key to the index of its column in the schema.
    pub(super) by_key: HashMap<String, usize>,
    pub(super) nested: NestedNames,
    pub(super) count: usize,
}

pub(super) struct JsonValues<'c, 'a> {
    columns: &'c JsonColumns,
    bytes: &'a [u8],
    scanner: ObjectScanner<'a>,
    values: Vec<Option<&'a str>>,
}

impl<'c, 'a> JsonValues<'c, 'a> {
    pub(super) fn new(columns: &'c JsonColumns, bytes: &'a [u8]) -> Self {
        let scanner = ObjectScanner::new(bytes, columns.count, columns.nested.outer_count());
        Self { columns, bytes, scanner, values: vec![None; columns.count] }
    }

    /// Returns the JSON text of each column's value in a record; all `None` if the record is not an object.
    pub(super) fn locate(&mut self, range: &Range<usize>, fault: Option<Code>) -> &[Option<&'a str>] {
        if fault.is_some() || !self.scan_quickly(range) {
            self.parse(self.bytes.get(range.clone()).unwrap_or_default(), fault);
        }
        &self.values
    }

    /// Returns false if the record needs the general parser.
    fn scan_quickly(&mut self, range: &Range<usize>) -> bool {
        let JsonColumns { by_key, nested, .. } = self.columns;
        let usage = |name: &str, is_nested: bool| {
            let slot = if is_nested { nested.slot(name) } else { by_key.get(name).copied() };
            Some(KeyUse { slot, outer: nested.outer_number(name) })
        };
        let Some(Ok(record)) = self.bytes.get(range.clone()).map(str::from_utf8) else { return false };
        if !self.scanner.scan(range, &usage) {
            return false;
        }
        for (value, field) in self.values.iter_mut().zip(&self.scanner.values) {
            let Range { start, end } = field.range();
            *value = (start < end).then(|| &record[start - range.start..end - range.start]);
        }
        true
    }

    fn parse(&mut self, record: &'a [u8], fault: Option<Code>) {
        self.values.fill(None);
        // The first scan fails on any value that is not UTF-8, also on one that the output omits.
        let is_object = fault != Some(Code::BadRecord)
            && (scan_object(record, self).is_ok()
                || each_member(record, &mut |key, json| {
                    if let Some(slot) = self.key(key) {
                        self.value(slot, json);
                    }
                }));
        if is_object { self.columns.nested.fill(record, &mut self.values) } else { self.values.fill(None) }
    }
}

impl<'a> KeySink<'a> for JsonValues<'_, 'a> {
    fn key(&mut self, key: &str) -> Option<usize> {
        self.columns.by_key.get(key).copied()
    }

    fn value(&mut self, slot: usize, json: &'a str) {
        self.values[slot] = Some(json);
    }
}

/// Returns the text of a JSON value: a string without its quotes, and any other value as it is. Returns `None` for null.
/// Half a surrogate pair has no UTF-8, and keeps its escape.
#[doc(hidden)]
pub fn text_of_json(json: &str) -> Option<Cow<'_, str>> {
    let Some(escaped) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return (json != "null").then_some(Cow::Borrowed(json));
    };
    if !escaped.contains('\\') {
        return Some(Cow::Borrowed(escaped));
    }
    let text = serde_json::from_str(json).or_else(|_| serde_json::from_str(&with_literal_surrogates(json)));
    Some(text.map_or(Cow::Borrowed(escaped), Cow::Owned))
}

/// Doubles the backslash of each escape that is half a surrogate pair.
fn with_literal_surrogates(mut json: &str) -> String {
    const ESCAPE_BYTES: usize = r"\ud800".len();
    let unit =
        |text: &str, at: usize| u16::from_str_radix(text.get(at..at + ESCAPE_BYTES)?.strip_prefix(r"\u")?, 16).ok();
    let mut out = String::with_capacity(json.len());
    while let Some(at) = json.find('\\') {
        let (len, is_half) = match (unit(json, at), unit(json, at + ESCAPE_BYTES)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => (2 * ESCAPE_BYTES, false),
            (Some(0xd800..0xe000), _) => (1, true),
            _ => (if json[at..].starts_with(r"\\") { 2 } else { 1 }, false),
        };
        out.push_str(&json[..at + len]);
        out.extend(is_half.then_some('\\'));
        json = &json[at + len..];
    }
    out + json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_half_a_surrogate_pair_keeps_its_escape() {
        let json = r#""\u00e9\n\"\\ud83d \ud83d\ude00\ude00é\ud83d\ud83d\u0041\ud83d""#;
        assert_eq!(text_of_json(json).unwrap(), "é\n\"\\ud83d 😀\\ude00é\\ud83d\\ud83dA\\ud83d");
    }

    const MEMBER: &str = r#""(a|b|é|a\.b|\\u0061)": ?(1|null|NaN|"é\\n"|\[2,3\]|\{"b":4(,"b":5)?\}|\{"0":\{\}\})"#;

    proptest::proptest! {
        #[test]
        fn scanner_finds_the_values_of_the_general_parser(
            records in proptest::collection::vec(proptest::collection::vec(MEMBER, 0..4), 1..9),
        ) {
            let names = ["a", "é", "a.b", "b.0"];
            let by_key = names.map(String::from).into_iter().zip(0..).collect();
            let columns = JsonColumns { by_key, nested: NestedNames::among(names.into_iter()), count: names.len() };
            let text = String::from_iter(records.iter().map(|members| format!("{{{}}}\n", members.join(","))));
            let (mut values, mut cursor) = (JsonValues::new(&columns, text.as_bytes()), crate::JsonCursor::new(text.as_bytes()));
            while let Some(range) = cursor.next_record() {
                let found = values.locate(&range, None).to_vec();
                values.parse(&text.as_bytes()[range.clone()], None);
                assert_eq!(found, values.values, "{}", &text[range]);
            }
        }
    }
}
