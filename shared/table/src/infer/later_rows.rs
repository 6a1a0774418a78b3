//! Inspects selected columns in more rows than the sample that types are inferred from.

use super::reading::equal_texts_warning;
use super::rules::ColumnRole;
use super::together::{header_keys, keys};
use super::{Inferred, TWIN_VALUES_MAX, TableWarning, TextSample, csv_headers};
use crate::cell::{MomentKind, trim};
use crate::fields::walk;
use crate::{BOM, CsvCursor, JsonCursor, shorten, spelling};
use quipu_spec::job::{ColumnType, TableFormat, TableSchema};
use std::collections::HashMap;
use std::sync::Arc;

/// A cell as it is written in its file.
#[derive(Clone, Copy)]
enum RawCell<'t> {
    Csv { text: &'t [u8], is_quoted: bool },
    Json(&'t str),
}

/// Calls `visit` for each cell of the columns at `positions`, with the row number, the column's index in `schema`, and
/// the cell. `head` is the start of one file of the table, and `complete` is whether `head` is the whole file.
fn visit_cells(
    schema: &TableSchema,
    positions: &[usize],
    (head, complete): (&[u8], bool),
    visit: &mut dyn FnMut(u64, usize, RawCell<'_>),
) {
    let head = head.strip_prefix(BOM).unwrap_or(head);
    if schema.format == TableFormat::Ndjson {
        let wanted: HashMap<&str, usize> =
            positions.iter().map(|position| (&*schema.columns[*position].name, *position)).collect();
        let has_nested = wanted.keys().any(|name| name.contains('.'));
        let mut cursor = JsonCursor::new(head);
        for (row, record) in (1..).zip(std::iter::from_fn(|| cursor.next_record())) {
            if complete || record.end < head.len() {
                walk(&head[record], &mut |name, json| {
                    wanted.get(name).into_iter().for_each(|position| visit(row, *position, RawCell::Json(json)));
                    has_nested
                });
            }
        }
        return;
    }
    let headers = csv_headers(head, schema.delimiter).unwrap_or_default();
    let in_file: HashMap<_, usize> = header_keys(headers.iter()).zip(0..).collect();
    let keys: Vec<_> = keys(&schema.columns).collect();
    let wanted: Vec<(usize, usize)> =
        positions.iter().filter_map(|position| Some((*position, *in_file.get(&keys[*position])?))).collect();
    let Some(fields_max) = wanted.iter().map(|(_, index)| index + 1).max() else { return };
    let (mut cursor, mut fields, mut row) = (CsvCursor::new(head, schema.delimiter), Vec::new(), 0);
    cursor.next_record(&mut fields, 0);
    while let Some(record) = cursor.next_record(&mut fields, fields_max) {
        row += 1;
        if record.fields == headers.len() && (complete || record.range.end < head.len()) {
            for (position, index) in &wanted {
                let field = fields[*index];
                visit(row, *position, RawCell::Csv { text: &field.text(head), is_quoted: field.is_quoted(head) });
            }
        }
    }
}

impl Inferred {
    /// Infers the types of the [empty](Self::empty) columns at `positions` from `head`, a longer prefix of the same
    /// text file. `complete` is whether `head` is the whole file. Call this before any type is overridden.
    pub fn fill_empty(&mut self, positions: &[usize], head: &[u8], complete: bool) {
        let (rules, file_notes) = (Arc::clone(&self.sample.rules), self.sample.file_notes);
        let mut evidence = self.sample.evidence.clone();
        visit_cells(&self.schema, positions, (head, complete), &mut |row, position, cell| match cell {
            RawCell::Csv { text, is_quoted } => evidence[position].csv(text, is_quoted, row, &rules),
            RawCell::Json(json) => evidence[position].json(json, row, &rules),
        });
        if evidence == self.sample.evidence {
            return;
        }
        for position in positions {
            // A formula treats an empty column as float in a division. If later rows hold only integers, keep such a
            // column float, so that the division does not become an integer division.
            evidence[*position].prefers_float =
                ColumnRole::Divided.applies(&rules.roles, &self.schema.columns[*position]);
        }
        let names = self.schema.columns.drain(..).map(|column| (column.name, column.variable)).collect();
        self.sample = TextSample { rules, file_notes, ..TextSample::default() };
        self.notes.truncate(file_notes);
        self.warnings.retain(|warning| warning.column.is_none());
        self.empty.clear();
        self.moments.clear();
        self.add_columns(names, evidence);
    }
}

/// Returns whether `text` has seconds with more than six decimal places. It is much faster than splitting records.
fn may_have_nanoseconds(text: &[u8]) -> bool {
    memchr::memchr_iter(b':', text).any(|colon| match text.get(colon + 3..colon + 11) {
        Some([b'.' | b',', places @ ..]) => places.iter().all(u8::is_ascii_digit),
        _ => false,
    })
}

/// Searches columns of a text table for different cells that may parse to the same value: floats that differ only in their
/// spelling, such as `1.1` and `1.10`, and timestamps with nanoseconds.
#[derive(Debug)]
pub struct SpellingSearch<'s> {
    schema: &'s TableSchema,
    /// The columns in which no such cell has been found so far.
    positions: Vec<usize>,
    /// The first text seen for each value, keyed by the column's index and the bits of the float.
    texts: HashMap<(usize, u64), Box<[u8]>>,
    warnings: Vec<TableWarning>,
}

impl<'s> SpellingSearch<'s> {
    /// Starts a search of the columns at `positions`.
    pub fn new(schema: &'s TableSchema, positions: Vec<usize>) -> Self {
        Self { schema, positions, texts: HashMap::new(), warnings: Vec::new() }
    }

    /// Returns whether searching another file could add a warning.
    pub fn is_open(&self) -> bool {
        !self.positions.is_empty()
    }

    /// Searches `head`, the start of one of the table's files. `complete` is whether `head` is the whole file.
    pub fn search(&mut self, head: &[u8], complete: bool) {
        let Self { schema, positions, texts, warnings } = self;
        let is_time = |position: &usize| schema.columns[*position].ty == ColumnType::Timestamp;
        if positions.iter().all(is_time) && !may_have_nanoseconds(head) {
            return;
        }
        visit_cells(schema, &positions.clone(), (head, complete), &mut |_, position, cell| {
            let column = &schema.columns[position];
            let text = match cell {
                RawCell::Csv { text, .. } => trim(text),
                RawCell::Json(json) => json.as_bytes(),
            };
            let name = &column.variable;
            let mut warn = |text| {
                if positions.contains(&position) {
                    // A warning about a column applies only if formulas parse it, which a sort does not count as.
                    warnings.push(TableWarning { column: (!is_time(&position)).then(|| column.name.clone()), text });
                    positions.retain(|other| *other != position);
                }
            };
            if is_time(&position) {
                if MomentKind::has_nanoseconds(text) {
                    warn(format!(
                        "column {name:?} has nanoseconds after its first rows, which keys cut to microseconds; --types \
                         {name}=string keeps them, and {name}=timestamp accepts the cut"
                    ));
                }
                return;
            }
            let value = spelling::float(column.spelling, text).filter(|value| value.is_finite());
            let Some(key) = value.map(|value| (position, value.to_bits())) else { return };
            match texts.get(&key) {
                Some(first) if **first != *text => {
                    warn(equal_texts_warning(name, &format!("{} and {}", shorten(first), shorten(text))));
                }
                None if texts.len() < TWIN_VALUES_MAX => drop(texts.insert(key, text.into())),
                _ => {}
            }
        });
    }

    /// Returns a warning for each column in which such a cell was found.
    pub fn finish(self) -> Vec<TableWarning> {
        self.warnings
    }
}
