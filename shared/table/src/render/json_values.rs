//! Locates the value of each column in the records of JSON lines, for an output that writes them one by one.

use crate::json_record::each_member;
use crate::read::{KeyUse, ObjectScanner};
use crate::{KeySink, NestedNames, scan_object};
use quipu_spec::error::Code;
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
    pub(super) fn of(&mut self, range: &Range<usize>, fault: Option<Code>) -> &[Option<&'a str>] {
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

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: &str = r#""(a|b|é|a\.b|\\u0061)": ?(1|null|"é\\n"|\[2,3\]|\{"b":4(,"b":5)?\}|\{"0":\{\}\})"#;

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
                let found = values.of(&range, None).to_vec();
                values.parse(&text.as_bytes()[range.clone()], None);
                assert_eq!(found, values.values, "{}", &text[range]);
            }
        }
    }
}
