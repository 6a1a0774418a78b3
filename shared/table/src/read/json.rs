//! Splits JSON lines into the values of the wanted columns.

use super::cells::{Faults, RowFault, WantedColumn, text_fault};
use super::json_scan::{KeyUse, ObjectScanner};
use crate::csv_record::FieldBatch;
use crate::json_record::each_raw_member;
use crate::{Field, JsonCursor, KeySink, NestedNames, scan_object, shorten};
use quipu_spec::error::Code;
use quipu_spec::job::TableSchema;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

#[derive(Debug)]
pub(super) struct JsonLineParser<'a> {
    bytes: &'a [u8],
    cursor: JsonCursor<'a>,
    scanner: ObjectScanner<'a>,
    pub(super) keys: Keys<'a>,
}

impl<'a> JsonLineParser<'a> {
    pub(super) fn new(bytes: &'a [u8], schema: &TableSchema, wanted: &[WantedColumn]) -> Self {
        let keys = Keys::new(schema, wanted);
        let scanner = ObjectScanner::new(bytes, wanted.len(), keys.nested.outer_count());
        Self { bytes, cursor: JsonCursor::new(bytes), scanner, keys }
    }

    /// Fills `batch` with the JSON text of the next records' values, and appends the records' ranges and faults.
    pub(super) fn split(&mut self, batch: &mut FieldBatch, records: &mut Vec<Range<usize>>, faults: &mut Faults) {
        while !batch.is_full()
            && let Some(range) = self.cursor.next_record()
        {
            if !self.scan_quickly(&range) {
                faults.extend(self.keys.scan(&self.bytes[range.clone()]).map(|fault| (records.len(), fault)));
                for (field, json) in self.scanner.values.iter_mut().zip(&self.keys.values) {
                    let start = json.and_then(|json| self.bytes.element_offset(json.as_bytes().first()?));
                    *field = start.zip(*json).map_or(0..0, |(start, json)| start..start + json.len()).into();
                }
            }
            batch.push(&self.scanner.values);
            records.push(range);
        }
    }

    /// Runs the scanner on a record. Returns false if the record needs the general parser.
    fn scan_quickly(&mut self, range: &Range<usize>) -> bool {
        let (record, is_utf8) = (&self.bytes[range.clone()], |text| str::from_utf8(text).is_ok());
        if !self.scanner.scan(range, &|name, is_nested| self.keys.usage(name, is_nested)) {
            false
        } else if record.is_ascii() {
            true
        } else if self.keys.nested.is_empty() && self.keys.written.is_empty() {
            self.scanner.values.iter().all(|value| is_utf8(value.raw(self.bytes)))
        } else {
            is_utf8(record)
        }
    }
}

/// Returns the texts of JSON `values` as cells: a string without its quotes, a null as an empty cell, and
/// [`Field::NOT_PLAIN`] for a value that has no such text.
pub(super) fn plain_cells<'f>(bytes: &[u8], values: &[Field], buffer: &'f mut Vec<Field>) -> &'f [Field] {
    buffer.clear();
    buffer.extend(values.iter().map(|value| match value.raw(bytes) {
        [b'n', ..] => value.emptied(),
        [b'"', text @ .., _] if !text.is_empty() && memchr::memchr(b'\\', text).is_none() => value.inner(),
        [b'"' | b'{' | b'[', ..] => Field::NOT_PLAIN,
        _ => *value,
    }));
    buffer
}

/// The general parser, which extracts the values of the wanted columns from any JSON object.
#[derive(Debug)]
pub(super) struct Keys<'a> {
    /// Maps each key of the schema to its index among the wanted columns, or to `None` if the column is not wanted.
    slots: HashMap<String, Option<usize>>,
    /// JSON text of the wanted values of the current record.
    values: Vec<Option<&'a str>>,
    nested: NestedNames,
    pub(super) refuse_new: bool,
    pub(super) output_names: HashSet<String>,
    /// The keys whose values the output copies as text, whole or in part.
    pub(super) written: HashSet<String>,
    /// The first key of the current record that the output cannot represent.
    refused: Option<(Code, String)>,
}

impl<'a> Keys<'a> {
    fn new(schema: &TableSchema, wanted: &[WantedColumn]) -> Self {
        let mut slots: HashMap<String, Option<usize>> =
            schema.columns.iter().map(|column| (column.name.clone(), None)).collect();
        for wanted in wanted {
            slots.insert(wanted.column.name.clone(), Some(wanted.first_slot));
        }
        let nested = NestedNames::among(wanted.iter().map(|wanted| wanted.column.name.as_str()));
        Self {
            slots,
            nested,
            values: vec![None; wanted.len()],
            refuse_new: false,
            output_names: HashSet::new(),
            written: HashSet::new(),
            refused: None,
        }
    }

    /// Returns the error code for a top-level key that the output cannot represent.
    fn refusal(&self, key: &str) -> Option<Code> {
        if self.refuse_new && !self.slots.contains_key(key) {
            return Some(Code::NewKey);
        }
        self.output_names.contains(key).then_some(Code::NameTaken)
    }

    /// Returns what is needed of the values with a dotted name, or `None` if they fail their rows.
    fn usage(&self, name: &str, is_nested: bool) -> Option<KeyUse> {
        let slot = if is_nested { self.nested.slot(name) } else { self.slots.get(name).copied().flatten() };
        (is_nested || self.refusal(name).is_none()).then(|| KeyUse { slot, outer: self.nested.outer_number(name) })
    }

    /// Reads an object's wanted values. Returns the record's fault, if any.
    fn scan(&mut self, record: &'a [u8]) -> Option<RowFault> {
        self.values.fill(None);
        self.refused = None;
        if let Err(reason) = scan_object(record, self) {
            self.values.fill(None);
            let message = text_fault(record).map_or(format!("it is not a JSON object: {reason}"), |own| own.message);
            return Some(RowFault { code: Code::BadRecord, message });
        }
        self.nested.fill(record, &mut self.values);
        let Some((code, key)) = self.refused.take() else { return self.text_fault(record) };
        let message = if code == Code::NameTaken {
            format!("it has a key {} already; choose another name for the result with --as", shorten(key.as_bytes()))
        } else {
            format!(
                "its key {} is new, and this job needs all columns in advance; declare it with --types NAME=TYPE",
                shorten(key.as_bytes())
            )
        };
        Some(RowFault { code, message })
    }

    /// Returns a fault if a value is not UTF-8, and is written or holds a wanted value.
    fn text_fault(&self, record: &[u8]) -> Option<RowFault> {
        let mut fault = None;
        if str::from_utf8(record).is_err() {
            each_raw_member(record, &mut |key, value| {
                if fault.is_none() && (self.written.contains(key) || self.nested.outer_number(key).is_some()) {
                    fault = text_fault(value);
                }
            });
        }
        fault
    }
}

impl<'a> KeySink<'a> for Keys<'a> {
    fn key(&mut self, key: &str) -> Option<usize> {
        if self.refused.is_none() {
            self.refused = self.refusal(key).map(|code| (code, key.to_string()));
        }
        self.slots.get(key).copied().flatten()
    }

    fn value(&mut self, slot: usize, json: &'a str) {
        self.values[slot] = Some(json);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{Strategy, prop, prop_oneof, proptest};
    use quipu_spec::job::{ColumnType, TableColumn, TableFormat};

    const WANTED: [&[&str]; 3] = [&[], &["a", "é"], &["b", "a.b", "a.0", "b.1.a"]];

    /// Asserts that the general parser finds the same values in each record that the scanner accepts. Returns the
    /// number of those records.
    fn compare(bytes: &[u8], names: &[&str]) -> usize {
        let columns = Vec::from_iter(names.iter().map(|name| TableColumn::new(*name, *name, ColumnType::String)));
        let wanted = |(index, column)| WantedColumn { index, column, first_slot: index, is_copied: false };
        let wanted = Vec::from_iter(columns.iter().cloned().enumerate().map(wanted));
        let schema = TableSchema { format: TableFormat::Ndjson, delimiter: b',', columns, arrow: None };
        let (mut rows, mut accepted) = (JsonLineParser::new(bytes, &schema, &wanted), 0);
        while let Some(range) = rows.cursor.next_record() {
            if rows.scan_quickly(&range) {
                let shown = bytes[range.clone()].escape_ascii();
                assert!(rows.keys.scan(&bytes[range]).is_none(), "{shown}");
                let general = rows.keys.values.iter().map(|json| json.unwrap_or_default().as_bytes());
                assert!(general.eq(rows.scanner.values.iter().map(|value| value.raw(bytes))), "{shown}");
                accepted += 1;
            }
        }
        accepted
    }

    #[test]
    fn scanner_agrees_with_the_general_parser_on_single_byte_mutations() {
        for valid in [
            r#"{"a":{"b":-10.5e+3,"c":[]},"\u00e9":"x\n\u12aF é","b":[null,{"a":true},{}]}"#,
            r#"{ "a rather long key" : false, "a": [0, 123456789012] , "c": "" }"#,
            r#"{"a": [NaN, -Infinity], "b": Infinity, "é": NaN, "c": "NaN"}"#,
        ] {
            let mut text = Vec::new();
            for (at, byte) in (0..valid.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                text.extend([&valid.as_bytes()[..at], &[byte], &valid.as_bytes()[at + 1..], b"\n"].concat());
            }
            for names in WANTED {
                assert_eq!(compare(format!("{valid}\r\n{valid}").as_bytes(), names), 2);
                assert!(compare(&text, names) > valid.len());
                (0..valid.len()).for_each(|len| assert_eq!(compare(&valid.as_bytes()[..len], names), 0));
            }
        }
    }

    #[test]
    fn scanner_leaves_deeply_nested_records_to_the_general_parser() {
        let deep = format!("{{\"a\":{}{}}}", "[".repeat(300_000), "]".repeat(300_000));
        assert_eq!(compare(deep.as_bytes(), &["a"]), 0);
    }

    fn object(value: impl Strategy<Value = String>) -> impl Strategy<Value = String> {
        let member = (r#" ?"(a|b|0|é|a\.b|b\.1|\\u0061|\\ud800|)": ?"#, value).prop_map(|(key, value)| key + &value);
        prop::collection::vec(member, 0..4).prop_map(|members| format!("{{{}}}", members.join(",")))
    }

    fn value() -> impl Strategy<Value = String> {
        r#"null|true|NaN|-?Infinity|-?[0-9]{1,2}(\.[0-9])?|"(x|é|\\"|\\ud800){0,9}""#.prop_recursive(
            3,
            12,
            3,
            |inner| {
                let array = prop::collection::vec(inner.clone(), 0..3).prop_map(|all| format!("[{}]", all.join(",")));
                prop_oneof![array, object(inner)]
            },
        )
    }

    proptest! {
        #[test]
        fn scanner_agrees_with_the_general_parser_on_random_objects(
            records in prop::collection::vec(object(value()), 0..12),
        ) {
            for names in WANTED {
                assert!(compare((records.join("\n") + "\n{\"a\":1}").as_bytes(), names) > 0);
            }
        }
    }
}
