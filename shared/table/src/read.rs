//! Parses a shard's text into blocks of rows, on a worker.

mod cells;
mod json;
mod json_scan;

pub(super) use cells::{is_valid_cell, scalar_of};
pub(super) use json_scan::{KeyUse, ObjectScanner};

use super::csv_record::FieldBatch;
use super::{CsvCursor, Field, RECORD_BYTES_MAX, TableError, check_delimiter};
use cells::{Faults, RowFault, WantedColumn, set_json, text_fault};
use json::{JsonLineParser, plain_cells};
use quipu_columnar::format_name;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, RowFormat, TableColumn, TableFormat, TableSchema};
use quipu_table_base::plain::PlainParser;
use std::collections::HashMap;
use std::ops::Range;

/// A reader of CSV or JSON-lines rows, typed by a schema.
#[derive(Debug)]
pub struct TableReader<'a> {
    bytes: &'a [u8],
    next_row: u64,
    wanted: Vec<WantedColumn>,
    /// The fast parser of each wanted column.
    parsers: Vec<PlainParser>,
    row_cursor: RowCursor<'a>,
    /// The wanted fields of the rows that are being parsed.
    batch: FieldBatch,
    /// A buffer for one column of `batch`, without quotes.
    cells: Vec<Field>,
}

#[derive(Debug)]
enum RowCursor<'a> {
    Csv(Box<CsvRows<'a>>),
    Ndjson(Box<JsonLineParser<'a>>),
}

#[derive(Debug)]
struct CsvRows<'a> {
    cursor: CsvCursor<'a>,
    /// The first `fields_max` fields of the most recently read record.
    fields: Vec<Field>,
    fields_max: usize,
    /// The number of fields in a valid record.
    columns: usize,
    becomes_json: bool,
}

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
                RowCursor::Csv(Box::new(CsvRows {
                    cursor,
                    fields: Vec::new(),
                    fields_max,
                    columns,
                    becomes_json: false,
                }))
            }
            TableFormat::Ndjson => RowCursor::Ndjson(Box::new(JsonLineParser::new(bytes, schema, &wanted))),
            other => return Err(TableError::NotText { format: format_name(other) }),
        };
        let field = |own: &WantedColumn| if schema.format == TableFormat::Csv { own.index } else { own.first_slot };
        let batch = FieldBatch::new(wanted.iter().map(field).collect());
        let parsers = wanted.iter().map(|_| PlainParser::default()).collect();
        Ok(Self { bytes, next_row: first_row, wanted, parsers, row_cursor, batch, cells: Vec::new() })
    }

    /// Makes the reader fail the rows that an output in `format` could not represent. For JSON output, these are CSV
    /// records that are not UTF-8, and JSON objects that already have a key in `names`. For an output with fixed
    /// columns, these are JSON objects with keys that inference has not seen.
    pub fn for_output(mut self, format: RowFormat, names: &[String]) -> Self {
        match (&mut self.row_cursor, format) {
            (RowCursor::Csv(csv), RowFormat::Ndjson) => csv.becomes_json = true,
            (RowCursor::Ndjson(json), RowFormat::Ndjson) => json.keys.output_names = names.iter().cloned().collect(),
            (RowCursor::Ndjson(json), RowFormat::Csv | RowFormat::Parquet | RowFormat::Arrow) => {
                json.keys.refuse_new = true;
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

    /// Makes the reader fail each row whose JSON object has invalid UTF-8 in one of the columns `names`.
    pub fn writing<'n>(mut self, names: impl Iterator<Item = &'n str>) -> Self {
        if let RowCursor::Ndjson(json) = &mut self.row_cursor {
            let with_outer = |name: &'n str| name.match_indices('.').map(|(dot, _)| &name[..dot]).chain([name]);
            json.keys.written = names.flat_map(with_outer).map(str::to_owned).collect();
        }
        self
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
        while self.read_batch(block, records, &mut faults) {}
        if self.bytes.len() as u64 > RECORD_BYTES_MAX
            && let Some((row, range)) =
                records.iter().enumerate().find(|(_, range)| range.len() as u64 > RECORD_BYTES_MAX)
        {
            // The indexer refuses such records, so the file must have changed since it was indexed.
            return Err(TableError::RecordTooLong {
                record: format!("row {}", block.first_row + row as u64 + 1),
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

    /// Appends a batch of rows to `block`: splits their records into fields, then parses one column at a time. Returns
    /// whether the caller should call again to fill the block.
    fn read_batch(&mut self, block: &mut Block, records: &mut Vec<Range<usize>>, faults: &mut Faults) -> bool {
        let (first, known) = (records.len(), faults.len());
        self.batch.reset(BLOCK_ROWS as usize - first);
        match &mut self.row_cursor {
            RowCursor::Csv(csv) => csv.split(&mut self.batch, records, faults),
            RowCursor::Ndjson(json) => json.split(&mut self.batch, records, faults),
        }
        for (slot, (values, nulls)) in block.columns.iter_mut().zip(&mut block.nulls).enumerate() {
            self.parse_column(slot, values, nulls, faults);
        }
        if matches!(&self.row_cursor, RowCursor::Csv(csv) if csv.becomes_json) {
            let fault = |row: usize| Some((row, text_fault(&self.bytes[records[row].clone()])?));
            faults.extend((first..records.len()).filter_map(fault));
        }
        // Keep only the first fault of each row.
        faults[known..].sort_by_key(|(row, _)| *row);
        faults.dedup_by_key(|(row, _)| *row);
        self.batch.is_full() && records.len() < BLOCK_ROWS as usize
    }

    /// Appends one column of the batch to `values`. A cell with an error is null.
    fn parse_column(&mut self, slot: usize, values: &mut Column, nulls: &mut Option<Vec<bool>>, faults: &mut Faults) {
        let (bytes, wanted, fields, first) = (self.bytes, &self.wanted[slot], self.batch.column(slot), values.len());
        let cells = match &self.row_cursor {
            RowCursor::Csv(csv) => csv.cursor.unquoted(fields, &mut self.cells),
            RowCursor::Ndjson(_) => plain_cells(bytes, fields, &mut self.cells),
        };
        if cells.iter().any(|cell| cell.is_empty()) {
            null_mask(nulls, first).extend(cells.iter().map(|cell| cell.is_empty()));
        }
        loop {
            self.parsers[slot].extend(values, &wanted.column, bytes, &cells[values.len() - first..]);
            let row = values.len();
            let Some(field) = fields.get(row - first) else { return };
            let is_null = match self.row_cursor {
                RowCursor::Csv(_) => wanted.set(values, &field.text(bytes)),
                RowCursor::Ndjson(_) => set_json(values, wanted, field.raw(bytes)),
            };
            if !matches!(is_null, Ok(false)) {
                null_mask(nulls, first + fields.len())[row] = true;
                faults.extend(is_null.err().map(|fault| (row, fault)));
            }
        }
    }
}

/// Returns a column's null mask, extended to `rows` rows.
fn null_mask(nulls: &mut Option<Vec<bool>>, rows: usize) -> &mut Vec<bool> {
    let nulls = nulls.get_or_insert_with(|| Vec::with_capacity(BLOCK_ROWS as usize));
    nulls.resize(rows, false);
    nulls
}

impl CsvRows<'_> {
    /// Fills `batch` with the fields of the next records, and appends the records' ranges and faults.
    fn split(&mut self, batch: &mut FieldBatch, records: &mut Vec<Range<usize>>, faults: &mut Faults) {
        while !batch.is_full()
            && let Some(record) = self.cursor.next_record(&mut self.fields, self.fields_max)
        {
            faults.extend(csv_fault(&record, self.columns).map(|fault| (records.len(), fault)));
            batch.push(&self.fields);
            records.push(record.range);
            self.cursor.split_regular(self.columns, batch, records);
        }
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

#[cfg(test)]
mod tests;
