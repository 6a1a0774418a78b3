//! Infers the schema of a text table from its first records.

mod clock_times;
mod evidence;
mod excluded;
mod later_rows;
mod reading;
mod recorded;
mod rules;
mod together;

pub use later_rows::SpellingSearch;
pub use recorded::declare_type;
pub use rules::{ColumnRole, ColumnRoles, InferRules};
pub(crate) use rules::{needed_order, spelling_for};
pub(crate) use together::unite_spellings;

use super::cell::{MomentKind, trim};
use super::field_changes::FieldChange;
use super::fields::walk;
use super::json_record::{each_member, each_raw_member};
use super::{
    BOM, COLUMNS_MAX, CsvCursor, Field, HEADER_BYTES_MAX, INFER_BYTES_MAX, INFER_ROWS_MAX, JsonCursor, KeySink,
    NOTES_MAX, RecordIndexer, TableError, TableWarning, check_delimiter, names, scan_object, shorten,
};
use evidence::Evidence;
use quipu_columnar::format_name;
use quipu_kernel::syntax::is_identifier;
use quipu_spec::job::{TableFormat, TableSchema};
use reading::{ColumnReading, read_columns};
use std::collections::{BTreeSet, HashMap};
use std::io::Read;
use std::sync::Arc;

/// Maximum size of each read while sampling a file.
const READ_BYTES: usize = 64 * 1024;
/// Maximum number of distinct values, over all columns, that are stored while searching for equal values with different
/// spellings (such as `1.1` and `1.10`). Each value takes about 100 bytes.
const TWIN_VALUES_MAX: usize = 200_000;

/// The format and delimiter of a table, which must be known before inference starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InferOptions {
    /// The file format.
    pub format: TableFormat,
    /// The field delimiter, if the format is CSV.
    pub delimiter: u8,
}

impl Default for InferOptions {
    fn default() -> Self {
        Self { format: TableFormat::Csv, delimiter: b',' }
    }
}

/// An inferred schema, with its notes and warnings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inferred {
    /// The names and types of the columns.
    pub schema: TableSchema,
    /// Number of rows that the schema was inferred from.
    pub rows_seen: u64,
    /// Whether inference saw every row of the table.
    pub is_whole: bool,
    /// The indexes of the columns that have no value in the sampled rows. Such a column can be given any type.
    pub empty: Vec<usize>,
    /// Notes for the user about renamed columns and about types that may be unexpected. There are at most
    /// [`NOTES_MAX`], plus a final note that says how many were omitted.
    pub notes: Vec<String>,
    /// Warnings that the table may be read differently from how the user intends.
    pub warnings: Vec<TableWarning>,
    /// For each column of a single text file, the kind of its dates or timestamps; `None` for other columns.
    pub(super) moments: Vec<Option<MomentKind>>,
    /// The statistics of the sampled rows, from which the types of a text table were inferred.
    pub(super) sample: TextSample,
    pub(super) stored: StoredFacts,
}

/// What is known about the columns of a columnar table besides their types.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoredFacts {
    /// The columns of a file that are floats, but hold only nulls.
    pub(crate) null_floats: Vec<usize>,
    /// The columns of a file that are stored as INT96.
    pub(crate) int96: Vec<usize>,
    /// The columns of a dataset whose 32-bit floats are widened, each with a file that has such floats.
    pub(crate) widened: Vec<(usize, String)>,
    /// The texts of the warnings that a column's common type may round.
    pub(crate) roundings: Vec<String>,
    /// The columns that are declared decimals and have floats as their common type, each with its warning.
    pub(crate) decimal_roundings: Vec<(usize, String)>,
    /// The texts of the warnings that a column is missing in some files, or has different types.
    pub(crate) differences: BTreeSet<String>,
    pub(crate) fields: Vec<FieldChange>,
}

/// The statistics and diagnostics that inference keeps from the first rows of a text file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TextSample {
    /// The columns whose type is known from elsewhere, such as the manifest of a dataset.
    pub(crate) declared: Vec<usize>,
    pub(crate) rules: Arc<InferRules>,
    /// The statistics of each column's sampled cells.
    evidence: Vec<Evidence>,
    /// The number of notes, at the start of [`Inferred::notes`], that are not about the type of a column.
    file_notes: usize,
    /// The string columns that look like numbers or dates, as pairs of a variable name and a hint on how to parse the
    /// column as numbers or dates.
    pub(crate) hints: Vec<(String, String)>,
    /// Warnings that apply only if a job sorts by the warning's column.
    pub(crate) order_doubts: Vec<TableWarning>,
    /// The headers of the columns whose numbers are stored as text.
    stored_as_text: Vec<String>,
}

/// Infers the schema from the first [`INFER_ROWS_MAX`] records, or fewer if they exceed [`INFER_BYTES_MAX`]. The reader
/// is left at an unspecified position after them.
pub fn infer(reader: impl Read, options: InferOptions) -> Result<Inferred, TableError> {
    let (bytes, complete) = read_sample(reader, options, INFER_ROWS_MAX)?;
    infer_bytes(&bytes, complete, options)
}

/// Reads the start of a file until it has at least `rows` rows or reaches [`INFER_BYTES_MAX`]. Returns the bytes, and
/// whether they are the whole file.
pub fn read_sample(mut reader: impl Read, options: InferOptions, rows: u64) -> Result<(Vec<u8>, bool), TableError> {
    let mut indexer = RecordIndexer::with_format(options.format, options.delimiter)?;
    let mut bytes = Vec::new();
    loop {
        let start = bytes.len();
        if (&mut reader).take(start.clamp(READ_BYTES / 32, READ_BYTES) as u64).read_to_end(&mut bytes)? == 0 {
            return Ok((bytes, true));
        }
        indexer.push(&bytes[start..])?;
        // Read until one more row than requested has begun, which proves that the last requested row is complete.
        if indexer.records() > rows || bytes.len() >= INFER_BYTES_MAX {
            return Ok((bytes, false));
        }
    }
}

impl Inferred {
    /// Returns the string columns that look like numbers or dates, as pairs of a variable name and a hint on how to
    /// parse the column as numbers or dates.
    pub fn hints(&self) -> &[(String, String)] {
        &self.sample.hints
    }

    /// Returns the warnings that apply only if a job sorts by the warning's column.
    pub fn order_doubts(&self) -> &[TableWarning] {
        &self.sample.order_doubts
    }

    /// Returns the headers of the columns whose numbers are stored as text, whichever type they were given.
    pub fn stored_as_text(&self) -> &[String] {
        &self.sample.stored_as_text
    }

    /// Returns the columns of a Parquet file that are floats, but hold only nulls.
    pub fn null_floats(&self) -> &[usize] {
        &self.stored.null_floats
    }

    /// Returns the columns of a Parquet file that are stored as INT96.
    pub fn int96_columns(&self) -> &[usize] {
        &self.stored.int96
    }

    /// Records the notes, warnings and hints of a column.
    fn report(&mut self, reading: ColumnReading) {
        let ColumnReading { column, note, warning, hint, order_doubt, is_stored_as_text, .. } = reading;
        let column_warning = |text| TableWarning { column: Some(column.name.clone()), text };
        self.notes.extend(note);
        self.warnings.extend(warning.map(column_warning));
        self.sample.order_doubts.extend(order_doubt.map(column_warning));
        self.sample.stored_as_text.extend(is_stored_as_text.then_some(column.name));
        self.sample.hints.extend(hint.map(|hint| (column.variable, hint)));
    }

    /// Infers the types of new columns from their `evidence`, and appends the columns to the schema. `names` holds the
    /// header and the variable name of each.
    fn add_columns(&mut self, names: Vec<(String, String)>, mut evidence: Vec<Evidence>) {
        evidence.iter_mut().for_each(|seen| seen.is_partial = !self.is_whole);
        for (reading, seen) in read_columns(names, &evidence, self).into_iter().zip(&evidence) {
            self.empty.extend((seen.filled() == 0).then_some(self.schema.columns.len()));
            self.moments.push(reading.moments);
            self.schema.columns.push(reading.column.clone());
            self.report(reading);
        }
        self.sample.evidence.extend(evidence);
        self.limit_notes();
    }

    fn limit_notes(&mut self) {
        if self.notes.len() > NOTES_MAX + 1 {
            let more = self.notes.len() - NOTES_MAX;
            self.notes.truncate(NOTES_MAX);
            self.notes.push(format!("and {more} more such notes"));
        }
    }

    /// Adds a column for each nested value whose dotted name `wanted` accepts. `head` is the start of a JSON-lines
    /// file.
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
                    keys.seen[slot].recorded = self.sample.rules.recorded_for(name);
                    keys.seen[slot].json(json, row, &self.sample.rules);
                }
                holds_others
            });
        }
        let is_new =
            |name: &str| is_identifier(name) && self.schema.columns.iter().all(|column| column.variable != name);
        let new = keys.headers.into_iter().zip(keys.seen).filter(|(name, _)| is_new(name));
        let (names, evidence) = new.map(|(name, seen)| ((name.clone(), name), seen)).unzip();
        self.add_columns(names, evidence);
    }
}

/// Infers the schema from `bytes`, the start of a file. `complete` is whether `bytes` is the whole file.
pub fn infer_bytes(bytes: &[u8], complete: bool, options: InferOptions) -> Result<Inferred, TableError> {
    infer_with(bytes, complete, options, Arc::default())
}

/// Like [`infer_bytes`], but applies the user's `rules` for reading the table.
pub fn infer_with(
    bytes: &[u8],
    complete: bool,
    options: InferOptions,
    rules: Arc<InferRules>,
) -> Result<Inferred, TableError> {
    let body = bytes.strip_prefix(BOM).unwrap_or(bytes);
    match options.format {
        TableFormat::Csv => infer_csv(body, complete, options.delimiter, rules),
        TableFormat::Ndjson => infer_json(body, complete, rules),
        other => Err(TableError::NotText { format: format_name(other) }),
    }
}

fn infer_csv(bytes: &[u8], complete: bool, delimiter: u8, rules: Arc<InferRules>) -> Result<Inferred, TableError> {
    check_delimiter(delimiter)?;
    let mut cursor = CsvCursor::new(bytes, delimiter);
    let mut fields = Vec::new();
    let headers = read_headers(&mut cursor, &mut fields, bytes)?;
    let is_number = |header: &String| {
        header.trim().is_empty()
            || (header.contains(|c: char| c.is_ascii_digit()) && header.trim().parse::<f64>().is_ok())
    };
    if !rules.has_header && headers.iter().all(is_number) && headers.iter().any(|header| !header.trim().is_empty()) {
        return Err(TableError::NumbersAsHeader { first: shorten(headers.join(",").as_bytes()) });
    }
    let mut seen = vec![Evidence::default(); headers.len()];
    note_recorded(&headers, &mut seen, &rules);
    let is_padded = headers.len() > 1 && fields[1..].iter().all(|field| field.raw(bytes).starts_with(b" "));
    let mut rows = 0;
    let mut ragged = None;
    while rows < INFER_ROWS_MAX {
        let Some(record) = cursor.next_record(&mut fields, headers.len()) else { break };
        if !complete && record.range.end == bytes.len() {
            break;
        }
        rows += 1;
        if record.fields != headers.len() {
            ragged.get_or_insert((rows, record.fields));
            continue;
        }
        for (field, seen) in fields.iter().zip(&mut seen) {
            seen.csv(&field.text(bytes), field.is_quoted(bytes), rows, &rules);
        }
    }
    for seen in &mut seen {
        seen.trims = is_padded || rules.trim;
    }
    find_twins(bytes, delimiter, rows, &mut seen);
    let mut notes = Vec::new();
    if let Some((row, fields)) = ragged {
        notes.push(format!("row {row} has {fields} fields, but the header has {}; such rows fail", headers.len()));
    }
    let is_whole = complete && rows < INFER_ROWS_MAX;
    Ok(finish((TableFormat::Csv, delimiter), headers, seen, (rows, is_whole), notes, rules))
}

fn note_recorded(headers: &[String], seen: &mut [Evidence], rules: &InferRules) {
    for (header, seen) in headers.iter().zip(seen) {
        seen.recorded = rules.recorded_for(header);
    }
}

/// Looks for twins, which are two cells of a column that differ only in spelling: quoted numbers such as `"1.10"` and
/// `"1.1"`, or a string with and without blanks around it.
fn find_twins(bytes: &[u8], delimiter: u8, rows: u64, seen: &mut [Evidence]) {
    let candidates = seen.iter().enumerate().filter(|(_, seen)| seen.may_have_twins());
    let mut columns: Vec<_> = candidates.map(|(index, _)| (index, HashMap::new())).collect();
    let Some(fields_max) = columns.last().map(|(index, _)| index + 1) else { return };
    let (mut cursor, mut fields) = (CsvCursor::new(bytes, delimiter), Vec::new());
    let mut values_left = TWIN_VALUES_MAX;
    cursor.next_record(&mut fields, 0);
    for _ in 0..rows {
        if cursor.next_record(&mut fields, fields_max).is_none_or(|record| record.fields != seen.len()) {
            continue;
        }
        for (index, firsts) in &mut columns {
            let seen = &mut seen[*index];
            if seen.twins.is_some() {
                continue;
            }
            let Some(field) = fields.get(*index) else { continue };
            let text = field.text(bytes);
            let Some(value) = seen.twin_key(&text) else { continue };
            match firsts.get(&value).map(|first: &Field| first.text(bytes)) {
                Some(first) if first != text && (!seen.is_numeric() || trim(&first) != trim(&text)) => {
                    seen.twins = Some(format!("{} and {}", shorten(&first), shorten(&text)).into());
                }
                None if values_left > 0 => {
                    values_left -= 1;
                    firsts.insert(value, *field);
                }
                _ => {}
            }
        }
    }
}

/// Like [`find_twins`] for JSON lines, in which only strings can be twins.
fn find_json_twins(bytes: &[u8], rows: u64, keys: &mut Keys<'_>) {
    if !keys.seen.iter().any(Evidence::may_have_twins) {
        return;
    }
    let (mut cursor, mut firsts) = (JsonCursor::new(bytes), HashMap::new());
    for record in (0..rows).map_while(|_| cursor.next_record()) {
        each_member(&bytes[record], &mut |key, json| {
            let (Some(&index), [b'"', text @ .., b'"']) = (keys.by_name.get(key), json.as_bytes()) else { return };
            let (seen, value) = (&mut keys.seen[index], trim(text));
            if seen.may_have_twins() && seen.twins.is_none() && !value.is_empty() && firsts.len() < TWIN_VALUES_MAX {
                let first = *firsts.entry((index, value)).or_insert(text);
                seen.twins = (first != text).then(|| format!("{} and {}", shorten(first), shorten(text)).into());
            }
        });
    }
}

/// Returns the names of a CSV table's columns, given its first bytes without a byte order mark.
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

/// The keys seen so far in the sampled JSON objects, with statistics of their values.
#[derive(Default)]
struct Keys<'a> {
    headers: Vec<String>,
    header_bytes: usize,
    by_name: HashMap<String, usize>,
    /// The index that follows that of the last key found. Most records have their keys in the same order.
    expected: usize,
    seen: Vec<Evidence>,
    /// The values of the current record, each with its key's index. They are added to the statistics only if the whole
    /// record is valid JSON.
    values: Vec<(usize, &'a str)>,
}

impl Keys<'_> {
    /// Discards the values of the current record, and removes the keys that the record added. `known` is the number of
    /// keys before the record.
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
        let is_expected = self.headers.get(self.expected).is_some_and(|header| header == key);
        if let Some(slot) = if is_expected { Some(self.expected) } else { self.by_name.get(key).copied() } {
            self.expected = slot + 1;
            return Some(slot);
        }
        // Stop recording keys once the limit on columns or on header bytes is exceeded. The caller then rejects the
        // table.
        if self.headers.len() <= COLUMNS_MAX && self.header_bytes <= HEADER_BYTES_MAX {
            let slot = self.headers.len();
            self.header_bytes += key.len();
            self.headers.push(key.to_string());
            self.by_name.insert(key.to_string(), slot);
            self.seen.push(Evidence::default());
            return Some(slot);
        }
        None
    }

    fn value(&mut self, slot: usize, json: &'a str) {
        self.values.push((slot, json));
    }
}

fn infer_json(bytes: &[u8], complete: bool, rules: Arc<InferRules>) -> Result<Inferred, TableError> {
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
        let result = scan_object(&bytes[range.clone()], &mut keys).or_else(|reason| {
            // A value that is not UTF-8 fails its row only in a job that uses it, so the row's other values count.
            keys.forget(known);
            let is_object = each_raw_member(&bytes[range.clone()], &mut |key, json| {
                if let Some(slot) = keys.key(key) {
                    keys.value(slot, str::from_utf8(json).unwrap_or("null"));
                }
            });
            if is_object { Ok(()) } else { Err(reason) }
        });
        if keys.headers.len() > COLUMNS_MAX {
            return Err(TableError::TooManyColumns { max: COLUMNS_MAX });
        }
        if keys.header_bytes > HEADER_BYTES_MAX {
            return Err(TableError::HeaderTooLong { max: HEADER_BYTES_MAX });
        }
        match result {
            Ok(()) => {
                note_recorded(&keys.headers[known..], &mut keys.seen[known..], &rules);
                // The JSON scanner may report a member twice; count it once.
                keys.values.sort_by_key(|(slot, _)| *slot);
                keys.values.dedup();
                for (slot, json) in keys.values.drain(..) {
                    keys.seen[slot].json(json, rows, &rules);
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
            return Err(TableError::NotJsonLines { line, reason: reason.to_string() });
        }
        notes.push(format!("row {row} is not a JSON object: {reason}; such rows fail"));
    } else if rows == 0 {
        return Err(TableError::NoRecords);
    }
    find_json_twins(bytes, rows, &mut keys);
    let is_whole = complete && rows < INFER_ROWS_MAX;
    Ok(finish((TableFormat::Ndjson, b','), keys.headers, keys.seen, (rows, is_whole), notes, rules))
}

fn finish(
    (format, delimiter): (TableFormat, u8),
    headers: Vec<String>,
    evidence: Vec<Evidence>,
    (rows_seen, is_whole): (u64, bool),
    mut notes: Vec<String>,
    rules: Arc<InferRules>,
) -> Inferred {
    let variables = names::variables(&headers);
    for (index, (header, variable)) in headers.iter().zip(&variables).enumerate() {
        if header.trim() != variable {
            notes.push(format!("column {} {}: formulas call it {variable}", index + 1, shorten(header.as_bytes())));
        }
    }
    let mut inferred = Inferred {
        schema: TableSchema { format, delimiter, columns: Vec::new(), arrow: None },
        rows_seen,
        is_whole,
        empty: Vec::new(),
        sample: TextSample { rules, file_notes: notes.len(), ..TextSample::default() },
        notes,
        warnings: Vec::new(),
        moments: Vec::new(),
        stored: StoredFacts::default(),
    };
    inferred.add_columns(headers.into_iter().zip(variables).collect(), evidence);
    inferred
}

#[cfg(test)]
mod tests;
