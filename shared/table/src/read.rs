//! A shard's bytes as blocks of rows: the worker's side.

use super::cell::{is_long_int, null_hint, parse_flag, plain_float, plain_int, trim, type_that_reads};
use super::columnar::format_name;
use super::spelling::{self, option_hint};
use super::{
    CsvCursor, Field, JsonCursor, KeySink, NestedNames, RECORD_BYTES_MAX, STRING_CELL_BYTES_MAX, TableError,
    check_delimiter, scan_object, shorten,
};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, RowFormat, Scalar, TableColumn, TableFormat, TableSchema};
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

/// Reads rows as a schema says.
#[derive(Debug)]
pub struct TableReader<'a> {
    bytes: &'a [u8],
    next_row: u64,
    wanted: Vec<WantedColumn>,
    form: RowCursor<'a>,
}

/// A column that the formula reads.
#[derive(Debug)]
struct WantedColumn {
    index: usize,
    column: TableColumn,
    /// The first slot that reads the same column of the table.
    first_slot: usize,
}

#[derive(Debug)]
enum RowCursor<'a> {
    Csv { cursor: Box<CsvCursor<'a>>, fields: Vec<Field>, columns: usize, fields_max: usize, becomes_json: bool },
    Ndjson { cursor: JsonCursor<'a>, keys: Keys<'a> },
}

struct RowFault {
    code: Code,
    message: String,
}

impl<'a> TableReader<'a> {
    /// Reads `bytes`, whose first record is row `first_row` (a multiple of [`BLOCK_ROWS`]; a CSV header is not among
    /// them), and of it the columns `wanted`, by their indexes in the schema, each once.
    pub fn new(schema: &TableSchema, wanted: &[usize], bytes: &'a [u8], first_row: u64) -> Result<Self, TableError> {
        Self::with_texts(schema, wanted, &[], bytes, first_row)
    }

    /// Like [`Self::new`], but a block also has the original text of the columns `texts`, whether they are `wanted` or not:
    /// `texts[i]` is the string column `wanted.len() + i`. It holds what the column would hold if its type were string.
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
            let column = schema.columns.get(*index).filter(|_| is_text || first_slot == slot);
            let column = column.ok_or_else(|| bad(format!("column {index} is wanted twice or does not exist")))?;
            let ty = if is_text { ColumnType::String } else { column.ty };
            Ok(WantedColumn { index: *index, column: TableColumn { ty, ..column.clone() }, first_slot })
        };
        let wanted = wanted.iter().chain(texts).enumerate().map(column).collect::<Result<Vec<_>, TableError>>()?;
        let form = match schema.format {
            TableFormat::Csv => {
                check_delimiter(schema.delimiter)?;
                let fields_max = wanted.iter().map(|wanted| wanted.index + 1).max().unwrap_or(0);
                let cursor = Box::new(CsvCursor::new(bytes, schema.delimiter));
                let columns = schema.columns.len();
                RowCursor::Csv { cursor, fields: Vec::new(), columns, fields_max, becomes_json: false }
            }
            TableFormat::Ndjson => {
                RowCursor::Ndjson { cursor: JsonCursor::new(bytes), keys: Keys::new(schema, &wanted) }
            }
            other => return Err(TableError::NotText { format: format_name(other) }),
        };
        Ok(Self { bytes, next_row: first_row, wanted, form })
    }

    /// Makes errors of the rows that this output could not keep: bytes of CSV that are no text in JSON, JSON objects with
    /// the `names` of results among their keys, and, where the output's columns are fixed, with keys that inference has not
    /// seen.
    pub fn for_output(mut self, format: RowFormat, names: &[String]) -> Self {
        match (&mut self.form, format) {
            (RowCursor::Csv { becomes_json, .. }, RowFormat::Ndjson) => *becomes_json = true,
            (RowCursor::Ndjson { keys, .. }, RowFormat::Ndjson) => keys.output_names = names.iter().cloned().collect(),
            (RowCursor::Ndjson { keys, .. }, RowFormat::Csv | RowFormat::Parquet | RowFormat::Arrow) => {
                keys.refuse_new = true;
            }
            (_, RowFormat::Plain) | (RowCursor::Csv { .. }, _) => {}
        }
        self
    }

    /// Reads up to [`BLOCK_ROWS`] rows, with one column for each that is wanted, and tells where each record stands in
    /// the bytes, without its line end. Gives how many rows there were, 0 at the end.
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
        let mut rows = 0;
        while (rows as u64) < BLOCK_ROWS {
            let Some(range) = self.read_row(block, rows)? else { break };
            records.push(range);
            rows += 1;
        }
        for nulls in block.nulls.iter_mut().flatten() {
            nulls.resize(rows, false);
        }
        block.len = rows;
        self.next_row += rows as u64;
        Ok(rows)
    }

    fn read_row(&mut self, block: &mut Block, row: usize) -> Result<Option<Range<usize>>, TableError> {
        let (range, fault) = match &mut self.form {
            RowCursor::Csv { cursor, fields, columns, fields_max, becomes_json } => {
                let Some(record) = cursor.next_record(fields, *fields_max) else { return Ok(None) };
                let mut fault = csv_fault(&record, *columns);
                for (slot, wanted) in self.wanted.iter().enumerate() {
                    let field = fields.get(wanted.index);
                    let is_plain = wanted.column.spelling.numbers.is_none();
                    if is_plain
                        && field.is_some_and(|field| push_plain(&mut block.columns[slot], field.raw(self.bytes)))
                    {
                        continue;
                    }
                    let cell = field.map_or(Cow::Borrowed(&b""[..]), |field| field.text(self.bytes));
                    let result = set_text(&mut block.columns[slot], &wanted.column, &cell);
                    note_cell(result, &mut block.nulls[slot], row, &mut fault);
                }
                if *becomes_json && fault.is_none() {
                    fault = text_fault(&self.bytes[record.range.clone()]);
                }
                (record.range, fault)
            }
            RowCursor::Ndjson { cursor, keys } => {
                let Some(range) = cursor.next_record() else { return Ok(None) };
                let mut fault = keys.scan(&self.bytes[range.clone()]);
                for (slot, wanted) in self.wanted.iter().enumerate() {
                    let result = set_json(&mut block.columns[slot], &wanted.column, keys.values[wanted.first_slot]);
                    note_cell(result, &mut block.nulls[slot], row, &mut fault);
                }
                (range, fault)
            }
        };
        let number = block.first_row + row as u64;
        if range.len() as u64 > RECORD_BYTES_MAX {
            // The indexer has refused such a file, so that this one is not what was indexed.
            let place = format!("row {}", number + 1);
            let line = memchr::memchr_iter(b'\n', &self.bytes[..range.start]).count() as u64 + 1;
            return Err(TableError::RecordTooLong {
                place,
                line,
                max: RECORD_BYTES_MAX,
                hint: "has the file changed?",
            });
        }
        if let Some(RowFault { code, message }) = fault {
            block.bad_rows.push(RowError::new(number, code, message));
        }
        Ok(Some(range))
    }
}

/// The fault of a record as a whole, whatever its cells hold.
fn csv_fault(record: &super::csv_record::CsvRecord, columns: usize) -> Option<RowFault> {
    let fields = record.fields;
    let (code, message) = if record.unclosed {
        (Code::UnclosedQuote, "a quote is opened and never closed".to_string())
    } else if fields < columns {
        (Code::MissingCell, format!("it has {fields} of {columns} fields; an empty cell needs its delimiter too"))
    } else if fields > columns {
        (Code::ExtraCells, format!("it has {fields} fields, but the header has {columns}; quote delimiters in cells"))
    } else {
        return None;
    };
    Some(RowFault { code, message })
}

/// The fault of a record that is no text.
fn text_fault(record: &[u8]) -> Option<RowFault> {
    let valid = std::str::from_utf8(record).err()?.valid_up_to();
    let message =
        format!("it holds {}, which is not UTF-8; set the encoding with --encoding", shorten(&record[valid..]));
    Some(RowFault { code: Code::InvalidUtf8, message })
}

/// Records the result of a cell: whether it is null, and the row's first fault.
fn note_cell(result: Result<bool, RowFault>, nulls: &mut Option<Vec<bool>>, row: usize, fault: &mut Option<RowFault>) {
    match result {
        Ok(false) => {}
        Ok(true) => {
            let nulls = nulls.get_or_insert_with(|| Vec::with_capacity(BLOCK_ROWS as usize));
            nulls.resize(row, false);
            nulls.push(true);
        }
        Err(found) => {
            fault.get_or_insert(found);
        }
    }
}

/// Pushes a number that is written as most are; false where the cell has to be looked at more closely.
fn push_plain(values: &mut Column, raw: &[u8]) -> bool {
    match values {
        Column::Float(values) => plain_float(raw).map(|value| values.push(value)).is_some(),
        Column::Int(values) => plain_int(raw).map(|value| values.push(value)).is_some(),
        _ => false,
    }
}

/// Sets a cell from text; gives whether it is null. Every column gets a value, whatever the cell holds.
fn set_text(values: &mut Column, column: &TableColumn, cell: &[u8]) -> Result<bool, RowFault> {
    // The result for a numeric or boolean cell whose text does not fit.
    let misfit = || if trim(cell).is_empty() { Ok(true) } else { Err(cell_fault(column, cell)) };
    match values {
        Column::Int(values) => {
            let value = spelling::int(column.spelling, cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Float(values) => {
            let value = spelling::float(column.spelling, cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Date(values) => {
            let value = spelling::date(column.spelling, cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Timestamp(values) => {
            let value = spelling::timestamp(column.spelling, cell);
            values.push(value.map_or(0, |(microseconds, _)| microseconds));
            if column.needs_offset && value.is_some_and(|(_, has_offset)| !has_offset) {
                return Err(offset_fault(column, cell));
            }
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Decimal(values) => {
            let places = if let ColumnType::Decimal(places) = column.ty { places } else { None };
            let value = spelling::decimal(column.spelling, cell, places);
            match value {
                Some(value) => values.push(value),
                None => values.push_filler(),
            }
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Boolean(values) => {
            let value = parse_flag(cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::String(values) => {
            let result = check_text(column, if column.spelling.trim { trim(cell) } else { cell });
            values.push(result.as_ref().map_or("", |text| text));
            result.map(str::is_empty)
        }
        Column::Mixed(_) => Ok(true),
    }
}

/// The value of a text of a path that stands for the cells of this column.
pub(super) fn scalar_of(column: &TableColumn, text: Option<&str>) -> Result<Scalar, TableError> {
    let Some(text) = text else { return Ok(Scalar::Empty) };
    if let (ColumnType::Int, Ok(number)) = (column.ty, text.parse()) {
        // Also with zeros in front, as in `month=03`.
        return Ok(Scalar::Int(number));
    }
    let mut values = Column::of_type(column.ty);
    let is_null = set_text(&mut values, column, text.as_bytes()).map_err(|fault| TableError::Parts(fault.message))?;
    Ok(if is_null { Scalar::Empty } else { values.get(0) })
}

/// Sets a cell from a value's JSON text.
fn set_json(values: &mut Column, column: &TableColumn, json: Option<&str>) -> Result<bool, RowFault> {
    let json = json.unwrap_or("null");
    match json.as_bytes() {
        b"null" => {
            let _ = set_text(values, column, b"");
            Ok(true)
        }
        [b'{', ..] => nested_fault(values, column, "an object"),
        [b'[', ..] => nested_fault(values, column, "an array"),
        [b'"', inner @ .., b'"'] => {
            let text = match memchr::memchr(b'\\', inner) {
                None => Cow::Borrowed(inner),
                // Lone surrogates are the one thing that a scanned string may still hide.
                Some(_) => match serde_json::from_str::<String>(json) {
                    Ok(text) => Cow::Owned(text.into_bytes()),
                    Err(_) => {
                        let _ = set_text(values, column, b"");
                        let message = format!("column {:?} holds text with half a surrogate pair", column.variable);
                        return Err(RowFault { code: Code::InvalidUtf8, message });
                    }
                },
            };
            let null = set_text(values, column, &text)?;
            match column.ty {
                // JSON has null for null, so that empty text is text.
                ColumnType::String => Ok(false),
                _ if null => Err(cell_fault(column, &text)),
                _ => Ok(false),
            }
        }
        token => set_text(values, column, token),
    }
}

fn nested_fault(values: &mut Column, column: &TableColumn, what: &str) -> Result<bool, RowFault> {
    let _ = set_text(values, column, b"");
    let message = format!("column {:?} holds {what}, which a formula can't read", column.variable);
    Err(RowFault { code: Code::CellType, message })
}

/// The cell as text that a formula may read.
fn check_text<'c>(column: &TableColumn, cell: &'c [u8]) -> Result<&'c str, RowFault> {
    let variable = &column.variable;
    if cell.len() > STRING_CELL_BYTES_MAX {
        let message = format!(
            "column {variable:?} holds {} bytes of text; a formula reads at most {STRING_CELL_BYTES_MAX}",
            cell.len()
        );
        return Err(RowFault { code: Code::CellTooLong, message });
    }
    std::str::from_utf8(cell).map_err(|_| {
        let message = format!(
            "column {variable:?} holds {}, which is not UTF-8; set the encoding with --encoding",
            shorten(cell)
        );
        RowFault { code: Code::InvalidUtf8, message }
    })
}

fn offset_fault(TableColumn { variable, .. }: &TableColumn, cell: &[u8]) -> RowFault {
    let message = format!(
        "column {variable:?} holds {}, without the offset that its first rows have; --types {variable}=timestamp takes it as UTC",
        shorten(cell)
    );
    RowFault { code: Code::CellType, message }
}

fn cell_fault(column: &TableColumn, cell: &[u8]) -> RowFault {
    let TableColumn { variable, ty, .. } = column;
    if *ty == ColumnType::Int && is_long_int(cell) {
        let message = format!(
            "column {variable:?} holds {}, which is outside the 64 bits of an int; --types {variable}=string keeps it, and \
             {variable}=float rounds it",
            shorten(cell)
        );
        return RowFault { code: Code::CellType, message };
    }
    if let Some(remedy) = option_hint(column, cell) {
        let (cell, ty) = (shorten(cell), ty.name());
        let message = format!("column {variable:?} holds {cell}, which is not a valid {ty}; {remedy}");
        return RowFault { code: Code::CellType, message };
    }
    let reads = spelling::plain_number(column.spelling, cell, |plain| Some(type_that_reads(plain, *ty)));
    let reads = reads.unwrap_or(ColumnType::String).name();
    let message = format!(
        "column {variable:?} holds {}, which is not a valid {}; --types {variable}={reads} reads it{}",
        shorten(cell),
        ty.name(),
        null_hint(cell)
    );
    RowFault { code: Code::CellType, message }
}

/// Finds wanted values in objects.
#[derive(Debug)]
struct Keys<'a> {
    /// Every column's slot among the wanted, by key.
    slots: HashMap<String, Option<usize>>,
    /// JSON text of the wanted values of the record at hand.
    values: Vec<Option<&'a str>>,
    nested: Box<NestedNames>,
    refuse_new: bool,
    output_names: HashSet<String>,
    /// The first key of the record at hand that spoils the output.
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

    /// Reads an object's wanted values, or says what is wrong with it.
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
