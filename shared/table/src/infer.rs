//! The schema of a table, guessed from its first records.

use super::cell::{CellKind, EXACT_INT_MAX, MomentKind, classify, is_long_int, null_hint, parse_int};
use super::fields::walk;
use super::{
    BOM, COLUMNS_MAX, CsvCursor, Field, HEADER_BYTES_MAX, INFER_BYTES_MAX, INFER_ROWS_MAX, JsonCursor, KeySink,
    NOTES_MAX, RecordIndexer, TableError, check_delimiter, columnar, names, scan_object, shorten,
};
use quipu_kernel::syntax::is_identifier;
use quipu_spec::job::{ColumnType, TableColumn, TableFormat, TableSchema};
use std::collections::HashMap;
use std::io::Read;

/// Bytes read at once.
const READ_BYTES: usize = 64 * 1024;

const TAKEN_AS_UTC: &str = "has times without an offset, which are taken as UTC";
const ROUNDS: &str = "is float, which rounds whole numbers";

/// Whether one of [`Inferred::notes`] says that formulas may not see in a column what the file means.
pub fn warns_of(note: &str, variable: &str) -> bool {
    is_warning(note) && note.contains(&format!("column {variable:?} "))
}

pub(super) fn is_warning(note: &str) -> bool {
    [TAKEN_AS_UTC, ROUNDS].iter().any(|warning| note.contains(warning))
}

pub(super) fn rounding_note(name: &str, digits: &str) -> String {
    format!("column {name:?} {ROUNDS} such as {digits}; --types {name}=string keeps them")
}

/// Facts about a table that are known before a byte is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InferOptions {
    /// Form of the bytes.
    pub format: TableFormat,
    /// Separator of a CSV file.
    pub delimiter: u8,
}

impl Default for InferOptions {
    fn default() -> Self {
        Self { format: TableFormat::Csv, delimiter: b',' }
    }
}

/// A property of a table that may make a result differ from what the user means.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableWarning {
    /// The header of a column: the warning applies only to jobs that read it. `None` for the whole table.
    pub column: Option<String>,
    /// The cause and the remedy.
    pub text: String,
}

/// A schema, and what there is to say about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inferred {
    /// Names and types.
    pub schema: TableSchema,
    /// Rows that it was inferred from.
    pub rows_seen: u64,
    /// Whether the table has no other rows.
    pub is_whole: bool,
    /// Columns without a value so far, by their places: any type fits them.
    pub empty: Vec<usize>,
    /// For people: replaced names, columns whose type may surprise. At most [`NOTES_MAX`] and one.
    pub notes: Vec<String>,
    /// Reasons why a result may not be what the user means.
    pub warnings: Vec<TableWarning>,
    /// How the columns of one text write their dates or times, by their places.
    pub(super) moments: Vec<Option<MomentKind>>,
    /// The names of its columns of ints that have one which no float is, each with its digits.
    pub(super) inexact: Vec<(String, String)>,
}

/// Infers the schema from the first [`INFER_ROWS_MAX`] records, or fewer where they take over [`INFER_BYTES_MAX`].
/// The reader is left somewhere behind them.
pub fn infer(reader: impl Read, options: InferOptions) -> Result<Inferred, TableError> {
    let (bytes, complete) = read_sample(reader, options, INFER_ROWS_MAX)?;
    infer_bytes(&bytes, complete, options)
}

/// The head of a file with at least so many rows, as far as [`INFER_BYTES_MAX`] allows, and whether it is the whole file.
pub fn read_sample(mut reader: impl Read, options: InferOptions, rows: u64) -> Result<(Vec<u8>, bool), TableError> {
    let mut indexer = RecordIndexer::with_format(options.format, options.delimiter)?;
    let mut bytes = Vec::new();
    loop {
        let start = bytes.len();
        if (&mut reader).take(start.clamp(READ_BYTES / 32, READ_BYTES) as u64).read_to_end(&mut bytes)? == 0 {
            return Ok((bytes, true));
        }
        indexer.push(&bytes[start..])?;
        // One more than are wanted, so that the last one wanted is known to be whole.
        if indexer.records() > rows || bytes.len() >= INFER_BYTES_MAX {
            return Ok((bytes, false));
        }
    }
}

impl Inferred {
    /// Adds columns for the `wanted` ones among the nested values in the head of a file of JSON-lines.
    pub fn add_nested(&mut self, head: &[u8], wanted: &dyn Fn(&str) -> bool) {
        let head = head.strip_prefix(BOM).unwrap_or(head);
        let (mut cursor, mut keys) = (JsonCursor::new(head), Keys::default());
        for (row, record) in (1..=INFER_ROWS_MAX).zip(std::iter::from_fn(|| cursor.next_record())) {
            walk(&head[record], &mut |name, json| {
                let holds_others = json.starts_with(['{', '[']);
                if !holds_others
                    && name.contains('.')
                    && wanted(name)
                    && let Some(slot) = keys.key(name)
                {
                    keys.seen[slot].json(json, row);
                }
                holds_others
            });
        }
        let columns = &mut self.schema.columns;
        for (name, seen) in keys.headers.into_iter().zip(keys.seen) {
            if is_identifier(&name) && columns.iter().all(|column| column.variable != name) {
                self.empty.extend((seen.filled() == 0).then_some(columns.len()));
                columns.push(seen.column(name.clone(), name));
            }
        }
    }
}

/// Infers the schema from the head of a file; `complete` says that it is the whole file.
pub fn infer_bytes(bytes: &[u8], complete: bool, options: InferOptions) -> Result<Inferred, TableError> {
    let body = bytes.strip_prefix(BOM).unwrap_or(bytes);
    match options.format {
        TableFormat::Csv => infer_csv(body, complete, options.delimiter),
        TableFormat::Ndjson => infer_json(body, complete),
        other => Err(TableError::NotText { format: columnar::format_name(other) }),
    }
}

#[derive(Clone, Debug, Default)]
struct Seen {
    ints: u64,
    floats: u64,
    booleans: u64,
    texts: u64,
    /// What all texts say, if they are all days or moments.
    moments: Option<MomentKind>,
    /// The first text that is none, behind some that are.
    first_other: Option<(u64, String)>,
    /// `"NaN"`, `"inf"`, `"-inf"` as JSON strings: floats among numbers, else text.
    float_words: u64,
    nested: u64,
    /// Whole numbers outside 64 bits.
    long_ints: u64,
    /// A whole number that no float has, as text.
    inexact: Option<String>,
    /// Row from 1 and text of the first cell that is text.
    first_text: Option<(u64, String)>,
}

impl Seen {
    fn cell(&mut self, cell: &[u8], row: u64) {
        match classify(cell) {
            CellKind::Empty => {}
            CellKind::Boolean => self.booleans += 1,
            CellKind::Text => self.text(cell, false, row),
            CellKind::Int => {
                self.ints += 1;
                let large = |value: i64| value.unsigned_abs() > EXACT_INT_MAX;
                if self.inexact.is_none() && parse_int(cell).is_some_and(large) {
                    self.inexact = Some(shorten(cell));
                }
            }
            CellKind::Float if is_long_int(cell) => {
                self.long_ints += 1;
                if self.long_ints == 1 {
                    self.inexact = Some(shorten(cell));
                }
            }
            CellKind::Float => self.floats += 1,
        }
    }

    fn text(&mut self, cell: &[u8], is_json: bool, row: u64) {
        let inner = cell.strip_prefix(b"\"").and_then(|cell| cell.strip_suffix(b"\"")).filter(|_| is_json);
        let kind = || MomentKind::of(inner.unwrap_or(cell));
        if self.texts == 0 {
            self.moments = kind();
        } else if let Some(before) = self.moments {
            self.moments = kind().and_then(|kind| kind.with(before));
            self.first_other = self.moments.is_none().then(|| (row, shorten(cell) + &null_hint(cell)));
        }
        self.texts += 1;
        if self.first_text.is_none() {
            self.first_text = Some((row, shorten(cell) + &null_hint(cell)));
        }
    }

    fn json(&mut self, json: &str, row: u64) {
        match json.as_bytes() {
            b"null" => {}
            [b'"', ..] if matches!(json, "\"NaN\"" | "\"inf\"" | "\"-inf\"") => self.float_words += 1,
            [b'"', ..] => self.text(json.as_bytes(), true, row),
            [b'{' | b'[', ..] => self.nested += 1,
            token => self.cell(token, row),
        }
    }

    fn filled(&self) -> u64 {
        self.ints + self.long_ints + self.floats + self.booleans + self.texts + self.float_words + self.nested
    }

    fn ty(&self) -> ColumnType {
        let whole = self.ints + self.long_ints;
        match (whole, self.floats + self.float_words, self.booleans, self.texts + self.nested) {
            // Nobody has asked for ids to be rounded: what does not fit fails its row, or, where nothing fits, is text.
            (1.., 0, 0, 0) if self.ints > 0 => ColumnType::Int,
            (_, 1.., 0, 0) if whole + self.floats > 0 => ColumnType::Float,
            (0, 0, 1.., 0) => ColumnType::Boolean,
            (0, 0, 0, 1..) if self.nested == 0 => self.moments.map_or(ColumnType::String, MomentKind::column_type),
            _ => ColumnType::String,
        }
    }

    fn column(&self, name: String, variable: String) -> TableColumn {
        let ty = self.ty();
        let needs_offset = ty == ColumnType::Timestamp && self.moments == Some(MomentKind::Absolute);
        TableColumn { name, variable, ty, needs_offset }
    }

    /// A note on the column for people, if there is something to note.
    fn note(&self, name: &str, rows: u64) -> Option<String> {
        let (numbers, filled) = (self.ints + self.long_ints + self.floats, self.filled());
        if self.nested > 0 {
            return Some(format!(
                "column {name:?} holds objects or arrays, which a formula can read only as {name}.KEY or {name}.0"
            ));
        }
        match self.ty() {
            ColumnType::String if filled == 0 && rows > 0 => {
                Some(format!("column {name:?} is empty so far, and a string or a float, as the formula takes it; --types {name}=int says otherwise"))
            }
            ColumnType::String if numbers > 0 && self.texts > 0 => {
                let (row, text) = self.first_text.as_ref()?;
                Some(format!(
                    "column {name:?} is taken as string: {numbers} of {filled} cells are numbers, but row {row} holds {text}"
                ))
            }
            ColumnType::String if self.long_ints == filled => self.inexact.as_ref().map(|digits| {
                format!("column {name:?} is taken as string: its whole numbers, such as {digits}, are outside 64 bits; --types {name}=float rounds them")
            }),
            ColumnType::Int if self.long_ints > 0 => self.inexact.as_ref().map(|digits| {
                format!("column {name:?} is int, and {digits} is outside 64 bits: such rows fail; --types {name}=string keeps them, {name}=float rounds")
            }),
            ColumnType::String if numbers > 0 || (self.booleans > 0 && self.texts > 0) => {
                Some(format!("column {name:?} mixes types and is taken as string"))
            }
            ColumnType::String => self.first_other.as_ref().map(|(row, text)| {
                format!("column {name:?} is taken as string: it begins with dates, but row {row} holds {text}")
            }),
            ColumnType::Timestamp if self.moments == Some(MomentKind::Local) => Some(format!(
                "column {name:?} {TAKEN_AS_UTC}; --types {name}=string keeps them for timestamp({name}, \"ZONE\")"
            )),
            ColumnType::Float => self.inexact.as_ref().map(|digits| rounding_note(name, digits)),
            _ => None,
        }
    }
}

fn infer_csv(bytes: &[u8], complete: bool, delimiter: u8) -> Result<Inferred, TableError> {
    check_delimiter(delimiter)?;
    let mut cursor = CsvCursor::new(bytes, delimiter);
    let mut fields = Vec::new();
    let headers = read_headers(&mut cursor, &mut fields, bytes)?;
    let is_number = |header: &String| {
        header.trim().is_empty()
            || (header.contains(|c: char| c.is_ascii_digit()) && header.trim().parse::<f64>().is_ok())
    };
    if headers.iter().all(is_number) && headers.iter().any(|header| !header.trim().is_empty()) {
        return Err(TableError::NumbersAsHeader { first: shorten(headers.join(",").as_bytes()) });
    }
    let mut seen = vec![Seen::default(); headers.len()];
    let mut rows = 0;
    let mut ragged = None;
    while rows < INFER_ROWS_MAX {
        let Some(record) = cursor.next_record(&mut fields, headers.len()) else { break };
        if !complete && record.range.end == bytes.len() {
            break;
        }
        rows += 1;
        for (field, seen) in fields.iter().zip(&mut seen) {
            seen.cell(&field.text(bytes), rows);
        }
        if record.fields != headers.len() {
            ragged.get_or_insert((rows, record.fields));
        }
    }
    let mut notes = Vec::new();
    if let Some((row, fields)) = ragged {
        notes.push(format!("row {row} has {fields} fields, but the header has {}; such rows fail", headers.len()));
    }
    let is_whole = complete && rows < INFER_ROWS_MAX;
    Ok(finish((TableFormat::Csv, delimiter), headers, &seen, (rows, is_whole), notes))
}

/// Records that tell the delimiter.
const SNIFFED_RECORDS: usize = 20;

/// The separator of a CSV table, from its first bytes: comma, semicolon, tab or bar, whichever cuts each record into as many
/// fields as the first; else the only one that cuts the first record; else the comma. `decimal` stands within numbers.
pub fn delimiter_of(head: &[u8], complete: bool, decimal: Option<u8>) -> u8 {
    let head = head.strip_prefix(BOM).unwrap_or(head);
    // How many fields the first record has, and whether others have as many.
    let cuts = |delimiter: u8| {
        let (mut cursor, mut fields, mut wanted, mut is_even) = (CsvCursor::new(head, delimiter), Vec::new(), 0, true);
        for number in 0..SNIFFED_RECORDS {
            let Some(record) = cursor.next_record(&mut fields, 0) else { break };
            if number == 0 {
                wanted = record.fields;
            } else if complete || record.range.end < head.len() {
                is_even &= record.fields == wanted;
            }
        }
        (wanted > 1).then_some((delimiter, is_even))
    };
    let found: Vec<(u8, bool)> =
        b",;\t|".iter().filter(|sign| Some(**sign) != decimal).filter_map(|sign| cuts(*sign)).collect();
    let even = found.iter().find(|(_, is_even)| *is_even);
    match (even, &found[..]) {
        (Some((delimiter, _)), _) | (None, [(delimiter, _)]) => *delimiter,
        _ => b',',
    }
}

/// The names of a CSV table's columns, from its first bytes without a byte order mark.
pub(super) fn csv_headers(bytes: &[u8], delimiter: u8) -> Result<Vec<String>, TableError> {
    check_delimiter(delimiter)?;
    read_headers(&mut CsvCursor::new(bytes, delimiter), &mut Vec::new(), bytes)
}

fn read_headers(cursor: &mut CsvCursor<'_>, fields: &mut Vec<Field>, bytes: &[u8]) -> Result<Vec<String>, TableError> {
    let header = cursor.next_record(fields, COLUMNS_MAX).ok_or(TableError::NoHeader)?;
    if header.fields > COLUMNS_MAX {
        return Err(TableError::TooManyColumns { max: COLUMNS_MAX });
    }
    if header.range.len() > HEADER_BYTES_MAX {
        return Err(TableError::HeaderTooLong { max: HEADER_BYTES_MAX });
    }
    fields.iter().map(|field| header_text(field, bytes)).collect()
}

fn header_text(field: &Field, bytes: &[u8]) -> Result<String, TableError> {
    String::from_utf8(field.text(bytes).into_owned()).map_err(|_| TableError::HeaderEncoding {
        hint: if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
            ", it seems to be UTF-16"
        } else {
            ""
        },
    })
}

/// The keys of all objects so far.
#[derive(Default)]
struct Keys<'a> {
    headers: Vec<String>,
    header_bytes: usize,
    by_name: HashMap<String, usize>,
    seen: Vec<Seen>,
    /// Values of the record at hand; it counts only as a whole.
    values: Vec<(usize, &'a str)>,
}

impl Keys<'_> {
    /// Forgets the record at hand, and the keys from `known` on that came with it.
    fn forget(&mut self, known: usize) {
        self.values.clear();
        self.seen.truncate(known);
        for key in self.headers.drain(known..) {
            self.header_bytes -= key.len();
            self.by_name.remove(&key);
        }
    }
}

impl<'a> KeySink<'a> for Keys<'a> {
    fn key(&mut self, key: &str) -> Option<usize> {
        if let Some(slot) = self.by_name.get(key) {
            return Some(*slot);
        }
        // Over the limits nothing more is kept; the caller refuses the table.
        if self.headers.len() <= COLUMNS_MAX && self.header_bytes <= HEADER_BYTES_MAX {
            let slot = self.headers.len();
            self.header_bytes += key.len();
            self.headers.push(key.to_string());
            self.by_name.insert(key.to_string(), slot);
            self.seen.push(Seen::default());
            return Some(slot);
        }
        None
    }

    fn value(&mut self, slot: usize, json: &'a str) {
        self.values.push((slot, json));
    }
}

fn infer_json(bytes: &[u8], complete: bool) -> Result<Inferred, TableError> {
    let mut cursor = JsonCursor::new(bytes);
    let mut keys = Keys::default();
    let (mut rows, mut bad_rows, mut first_bad) = (0, 0, None);
    while rows < INFER_ROWS_MAX {
        let Some(range) = cursor.next_record() else { break };
        if !complete && !cursor.is_complete(range.end) {
            break;
        }
        rows += 1;
        let known = keys.headers.len();
        let result = scan_object(&bytes[range.clone()], &mut keys);
        if keys.headers.len() > COLUMNS_MAX {
            return Err(TableError::TooManyColumns { max: COLUMNS_MAX });
        }
        if keys.header_bytes > HEADER_BYTES_MAX {
            return Err(TableError::HeaderTooLong { max: HEADER_BYTES_MAX });
        }
        match result {
            Ok(()) => {
                for (slot, json) in keys.values.drain(..) {
                    keys.seen[slot].json(json, rows);
                }
            }
            Err(reason) => {
                keys.forget(known);
                bad_rows += 1;
                first_bad.get_or_insert((rows, range.start, reason));
            }
        }
    }
    let mut notes = Vec::new();
    if let Some((row, start, reason)) = first_bad {
        if bad_rows == rows {
            let line = memchr::memchr_iter(b'\n', &bytes[..start]).count() as u64 + 1;
            return Err(TableError::NotJsonLines { line, reason });
        }
        notes.push(format!("row {row} is not a JSON object: {reason}; such rows fail"));
    } else if rows == 0 {
        return Err(TableError::NoRecords);
    }
    let is_whole = complete && rows < INFER_ROWS_MAX;
    Ok(finish((TableFormat::Ndjson, b','), keys.headers, &keys.seen, (rows, is_whole), notes))
}

fn finish(
    (format, delimiter): (TableFormat, u8),
    headers: Vec<String>,
    seen: &[Seen],
    (rows_seen, is_whole): (u64, bool),
    mut notes: Vec<String>,
) -> Inferred {
    let variables = names::variables(&headers);
    for (index, (header, variable)) in headers.iter().zip(&variables).enumerate() {
        if header.trim() != variable {
            notes.push(format!("column {} {}: formulas call it {variable}", index + 1, shorten(header.as_bytes())));
        }
    }
    notes.extend(variables.iter().zip(seen).filter_map(|(variable, seen)| seen.note(variable, rows_seen)));
    if notes.len() > NOTES_MAX {
        let more = notes.len() - NOTES_MAX;
        notes.sort_by_key(|note| !is_warning(note));
        notes.truncate(NOTES_MAX);
        notes.push(format!("and {more} more such notes"));
    }
    let ints = headers.iter().zip(seen).filter(|(_, seen)| seen.ty() == ColumnType::Int);
    let inexact = ints.filter_map(|(name, seen)| Some((name.clone(), seen.inexact.clone()?))).collect();
    let columns = headers
        .into_iter()
        .zip(variables)
        .zip(seen)
        .map(|((name, variable), seen)| seen.column(name, variable))
        .collect();
    let empty = seen.iter().enumerate().filter(|(_, seen)| seen.filled() == 0).map(|(place, _)| place).collect();
    let moments = seen.iter().map(|seen| seen.moments.filter(|kind| kind.column_type() == seen.ty())).collect();
    let schema = TableSchema { format, delimiter, columns, arrow: None };
    Inferred { schema, rows_seen, is_whole, empty, notes, warnings: Vec::new(), moments, inexact }
}

#[cfg(test)]
mod tests;
