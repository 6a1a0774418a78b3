//! Parses a shard's text into blocks of rows, on a worker.

mod cells;

pub(super) use cells::scalar_of;

use super::cell::{plain_float, plain_int};
use super::{
    CsvCursor, Field, JsonCursor, KeySink, NestedNames, RECORD_BYTES_MAX, STRING_CELL_BYTES_MAX, TableError,
    check_delimiter, scan_object, shorten,
};
use cells::{RowFault, WantedColumn, set_json};
use quipu_columnar::format_name;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError};
use quipu_spec::calendar::parse_date;
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, RowFormat, TableColumn, TableFormat, TableSchema};
use std::collections::{HashMap, HashSet};
use std::ops::Range;

/// A reader of CSV or JSON-lines rows, typed by a schema.
#[derive(Debug)]
pub struct TableReader<'a> {
    bytes: &'a [u8],
    next_row: u64,
    wanted: Vec<WantedColumn>,
    row_cursor: RowCursor<'a>,
}

#[derive(Debug)]
enum RowCursor<'a> {
    Csv(Box<CsvRows<'a>>),
    Ndjson { cursor: JsonCursor<'a>, keys: Keys<'a> },
}

#[derive(Debug)]
struct CsvRows<'a> {
    cursor: CsvCursor<'a>,
    /// The first `fields_max` fields of the most recently read record.
    fields: Vec<Field>,
    fields_max: usize,
    /// The number of fields in a valid record.
    columns: usize,
    /// The wanted fields of the rows that are being parsed, row by row.
    cells: Vec<Field>,
    becomes_json: bool,
}

/// Number of cells that are split from their records before they are parsed. It is small enough that the cells and
/// their records stay in the CPU cache.
const CELLS_AT_ONCE: usize = 1024;

/// The errors of rows, each with its row's index in the block.
type Faults = Vec<(usize, RowFault)>;

impl<'a> TableReader<'a> {
    /// Creates a reader of `bytes`, which have no CSV header and begin with row `first_row`, a multiple of
    /// [`BLOCK_ROWS`]. `wanted` lists the columns to read by their indexes in the schema, each at most once.
    pub fn new(schema: &TableSchema, wanted: &[usize], bytes: &'a [u8], first_row: u64) -> Result<Self, TableError> {
        Self::with_texts(schema, wanted, &[], bytes, first_row)
    }

    /// Like [`Self::new`], but each block also has the original text of the columns listed in `texts`, whether or not
    /// they are `wanted`. The text of `texts[i]` is in the block's column `wanted.len() + i`, and is read as if the
    /// column's type were string.
    pub fn with_texts(
        schema: &TableSchema,
        wanted: &[usize],
        texts: &[usize],
        bytes: &'a [u8],
        first_row: u64,
    ) -> Result<Self, TableError> {
        let bad = |reason: String| TableError::BadSchema { reason };
        if !first_row.is_multiple_of(BLOCK_ROWS) {
            return Err(bad(format!("row {first_row} does not begin a block")));
        }
        let mut first_slots = HashMap::new();
        let column = |(slot, index): (usize, &usize)| {
            let (first_slot, is_text) = (*first_slots.entry(*index).or_insert(slot), slot >= wanted.len());
            let column = if is_text || first_slot == slot { schema.columns.get(*index) } else { None };
            let column = column.ok_or_else(|| bad(format!("column {index} is wanted twice or does not exist")))?;
            let ty = if is_text { ColumnType::String } else { column.ty };
            Ok(WantedColumn {
                index: *index,
                column: TableColumn { ty, ..column.clone() },
                first_slot,
                is_copied: false,
            })
        };
        let wanted = wanted.iter().chain(texts).enumerate().map(column).collect::<Result<Vec<_>, TableError>>()?;
        let row_cursor = match schema.format {
            TableFormat::Csv => {
                check_delimiter(schema.delimiter)?;
                let fields_max = wanted.iter().map(|wanted| wanted.index + 1).max().unwrap_or(0);
                let (cursor, columns) = (CsvCursor::new(bytes, schema.delimiter), schema.columns.len());
                let (fields, cells) = (Vec::new(), Vec::new());
                RowCursor::Csv(Box::new(CsvRows { cursor, fields, fields_max, columns, cells, becomes_json: false }))
            }
            TableFormat::Ndjson => {
                RowCursor::Ndjson { cursor: JsonCursor::new(bytes), keys: Keys::new(schema, &wanted) }
            }
            other => return Err(TableError::NotText { format: format_name(other) }),
        };
        Ok(Self { bytes, next_row: first_row, wanted, row_cursor })
    }

    /// Makes the reader fail the rows that an output in `format` could not represent. For JSON output, these are CSV
    /// records that are not UTF-8, and JSON objects that already have a key in `names`. For an output with fixed
    /// columns, these are JSON objects with keys that inference has not seen.
    pub fn for_output(mut self, format: RowFormat, names: &[String]) -> Self {
        match (&mut self.row_cursor, format) {
            (RowCursor::Csv(csv), RowFormat::Ndjson) => csv.becomes_json = true,
            (RowCursor::Ndjson { keys, .. }, RowFormat::Ndjson) => keys.output_names = names.iter().cloned().collect(),
            (RowCursor::Ndjson { keys, .. }, RowFormat::Csv | RowFormat::Parquet | RowFormat::Arrow) => {
                keys.refuse_new = true;
            }
            (_, RowFormat::Plain) | (RowCursor::Csv(_), _) => {}
        }
        self
    }

    /// Makes the reader fail each row whose JSON object has a key that is not in the schema, because the output would
    /// lose that key.
    pub fn refusing_new_keys(self) -> Self {
        self.for_output(RowFormat::Csv, &[])
    }

    /// Marks the block columns at `slots` as only copied to the output, and not read by any formula. Their strings may
    /// have any length, and a nested JSON value is read as its text.
    pub fn copying(mut self, slots: &[usize]) -> Self {
        for slot in slots {
            self.wanted[*slot].is_copied = self.wanted[*slot].column.ty == ColumnType::String;
        }
        self
    }

    /// Reads up to [`BLOCK_ROWS`] rows with the wanted columns, and fills `records` with the byte range of each record,
    /// without its line end. Returns the number of rows, or 0 at the end.
    pub fn next_block(&mut self, block: &mut Block, records: &mut Vec<Range<usize>>) -> Result<usize, TableError> {
        records.clear();
        block.bad_rows.clear();
        block.first_row = self.next_row;
        block.columns.resize_with(self.wanted.len(), || Column::Int(Vec::new()));
        block.nulls.clear();
        block.nulls.resize(self.wanted.len(), None);
        for (column, wanted) in block.columns.iter_mut().zip(&self.wanted) {
            column.reset(wanted.column.ty);
        }
        let mut faults = Faults::new();
        let Self { bytes, wanted, .. } = self;
        match &mut self.row_cursor {
            RowCursor::Csv(csv) => while csv.read_rows(bytes, wanted, block, records, &mut faults) {},
            RowCursor::Ndjson { cursor, keys } => {
                while let Some(range) = ((records.len() as u64) < BLOCK_ROWS).then(|| cursor.next_record()).flatten() {
                    let row = records.len();
                    faults.extend(keys.scan(&bytes[range.clone()]).map(|fault| (row, fault)));
                    for (slot, wanted) in wanted.iter().enumerate() {
                        let result = set_json(&mut block.columns[slot], wanted, keys.values[wanted.first_slot]);
                        note_cell(result, &mut block.nulls[slot], row, &mut faults);
                    }
                    records.push(range);
                }
            }
        }
        if let Some((row, range)) = (1..).zip(&*records).find(|(_, range)| range.len() as u64 > RECORD_BYTES_MAX) {
            // The indexer refuses such records, so the file must have changed since it was indexed.
            return Err(TableError::RecordTooLong {
                record: format!("row {}", block.first_row + row),
                line: memchr::memchr_iter(b'\n', &self.bytes[..range.start]).count() as u64 + 1,
                max: RECORD_BYTES_MAX,
                hint: "has the file changed?",
            });
        }
        let error = |(row, RowFault { code, message })| RowError::new(self.next_row + row as u64, code, message);
        block.bad_rows.extend(faults.into_iter().map(error));
        block.len = records.len();
        for nulls in block.nulls.iter_mut().flatten() {
            nulls.resize(block.len, false);
        }
        self.next_row += block.len as u64;
        Ok(block.len)
    }
}

impl CsvRows<'_> {
    /// Appends a group of rows to `block`: splits their records into fields, then parses one column at a time. Returns
    /// whether the caller should call again to fill the block.
    fn read_rows(
        &mut self,
        bytes: &[u8],
        wanted: &[WantedColumn],
        block: &mut Block,
        records: &mut Vec<Range<usize>>,
        faults: &mut Faults,
    ) -> bool {
        let (first, known) = (records.len(), faults.len());
        let end = (first + (CELLS_AT_ONCE / wanted.len().max(1)).max(1)).min(BLOCK_ROWS as usize);
        self.cells.clear();
        while records.len() < end
            && let Some(record) = self.cursor.next_record(&mut self.fields, self.fields_max)
        {
            if let Some(fault) = csv_fault(&record, self.columns) {
                faults.push((records.len(), fault));
            }
            self.cells.extend(wanted.iter().map(|wanted| self.fields.get(wanted.index).copied().unwrap_or_default()));
            records.push(record.range);
        }
        for (slot, own) in wanted.iter().enumerate() {
            let (values, mut cells) = (&mut block.columns[slot], self.cells.chunks(wanted.len()).map(|row| row[slot]));
            while let Some(field) = push_plain(values, &own.column, &mut cells, bytes) {
                let row = values.len();
                note_cell(own.set(values, &field.text(bytes)), &mut block.nulls[slot], row, faults);
            }
        }
        if self.becomes_json {
            let fault = |row: usize| Some((row, text_fault(&bytes[records[row].clone()])?));
            faults.extend((first..records.len()).filter_map(fault));
        }
        // Keep only the first fault of each row.
        faults[known..].sort_by_key(|(row, _)| *row);
        faults.dedup_by_key(|(row, _)| *row);
        records.len() == end && end < BLOCK_ROWS as usize
    }
}

/// Returns the error of a record with broken quoting or the wrong number of fields. Cell values are not checked.
fn csv_fault(record: &super::csv_record::CsvRecord, columns: usize) -> Option<RowFault> {
    let fields = record.fields;
    let (code, message) = if record.unclosed {
        (
            Code::UnclosedQuote,
            "a quote is opened and never closed, so all following lines are part of this row; --quote none takes quotes as text".to_string(),
        )
    } else if record.is_joined {
        let message = "a quote opens a cell and is closed within a later row; --quote none takes quotes as text";
        (Code::UnclosedQuote, message.to_string())
    } else if fields < columns {
        (Code::MissingCell, format!("it has {fields} of {columns} fields; an empty cell needs its delimiter too"))
    } else if fields > columns {
        (Code::ExtraCells, format!("it has {fields} fields, but the header has {columns}; quote delimiters in cells"))
    } else {
        return None;
    };
    Some(RowFault { code, message })
}

/// Returns a fault if the record is not UTF-8.
fn text_fault(record: &[u8]) -> Option<RowFault> {
    let valid = std::str::from_utf8(record).err()?.valid_up_to();
    let message =
        format!("it holds {}, which is not UTF-8; set the encoding with --encoding", shorten(&record[valid..]));
    Some(RowFault { code: Code::InvalidUtf8, message })
}

/// Records the outcome of parsing a cell in `nulls` and `faults`. `Ok(true)` means null, and a cell with an error is
/// null too.
fn note_cell(result: Result<bool, RowFault>, nulls: &mut Option<Vec<bool>>, row: usize, faults: &mut Faults) {
    match result {
        Ok(false) => return,
        Ok(true) => {}
        // Keep only the first error of a row.
        Err(_) if faults.last().is_some_and(|(last, _)| *last == row) => {}
        Err(fault) => faults.push((row, fault)),
    }
    let nulls = nulls.get_or_insert_with(|| Vec::with_capacity(BLOCK_ROWS as usize));
    nulls.resize(row, false);
    nulls.push(true);
}

/// Fast path: parses cells and appends them to `values` for as long as they are in the simplest format of their type.
/// Returns the first cell that needs the general parser.
fn push_plain(
    values: &mut Column,
    column: &TableColumn,
    cells: &mut impl Iterator<Item = Field>,
    bytes: &[u8],
) -> Option<Field> {
    #[inline(always)]
    fn numbers<T>(
        values: &mut Vec<T>,
        cells: &mut impl Iterator<Item = Field>,
        parse: impl Fn(Field) -> Option<T>,
    ) -> Option<Field> {
        cells.find(|field| parse(*field).map(|value| values.push(value)).is_none())
    }
    let is_plain = column.spelling.numbers.is_none();
    match values {
        Column::Float(values) if is_plain => numbers(values, cells, |field| plain_float(field.raw(bytes))),
        Column::Int(values) if is_plain => numbers(values, cells, |field| plain_int(field.raw(bytes))),
        Column::Date(values) => numbers(values, cells, |field| parse_date(field.raw(bytes))),
        Column::String(texts) if !column.spelling.trim => {
            let list = texts.plain();
            cells.find(|field| {
                let raw = field.raw(bytes);
                let is_bare = (1..=STRING_CELL_BYTES_MAX).contains(&raw.len()) && raw[0] != b'"';
                is_bare.then(|| std::str::from_utf8(raw).ok()).flatten().map(|text| list.push(text)).is_none()
            })
        }
        _ => cells.next(),
    }
}

/// Extracts the values of the wanted columns from JSON objects.
#[derive(Debug)]
struct Keys<'a> {
    /// Maps each key of the schema to its index among the wanted columns, or to `None` if the column is not wanted.
    slots: HashMap<String, Option<usize>>,
    /// JSON text of the wanted values of the current record.
    values: Vec<Option<&'a str>>,
    nested: Box<NestedNames>,
    refuse_new: bool,
    output_names: HashSet<String>,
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
        let nested = Box::new(NestedNames::among(wanted.iter().map(|wanted| wanted.column.name.as_str())));
        Self {
            slots,
            nested,
            values: vec![None; wanted.len()],
            refuse_new: false,
            output_names: HashSet::new(),
            refused: None,
        }
    }

    /// Reads an object's wanted values. Returns the record's fault, if any.
    fn scan(&mut self, record: &'a [u8]) -> Option<RowFault> {
        self.values.fill(None);
        self.refused = None;
        if let Err(reason) = scan_object(record, self) {
            self.values.fill(None);
            return Some(RowFault { code: Code::BadRecord, message: format!("it is not a JSON object: {reason}") });
        }
        self.nested.fill(record, &mut self.values);
        let (code, key) = self.refused.take()?;
        let message = if code == Code::NameTaken {
            format!("it has a key {} already; choose another name for the result with --as", shorten(key.as_bytes()))
        } else {
            format!(
                "its key {} is new, and the output has its columns fixed; write JSON-lines, or declare it: --types NAME=TYPE",
                shorten(key.as_bytes())
            )
        };
        Some(RowFault { code, message })
    }
}

impl<'a> KeySink<'a> for Keys<'a> {
    fn key(&mut self, key: &str) -> Option<usize> {
        let slot = self.slots.get(key);
        if self.refused.is_none() {
            if slot.is_none() && self.refuse_new {
                self.refused = Some((Code::NewKey, key.to_string()));
            } else if !self.output_names.is_empty() && self.output_names.contains(key) {
                self.refused = Some((Code::NameTaken, key.to_string()));
            }
        }
        slot.copied().flatten()
    }

    fn value(&mut self, slot: usize, json: &'a str) {
        self.values[slot] = Some(json);
    }
}

#[cfg(test)]
mod tests;
