//! Renders the rows of a text table, with computed columns, as text.
//!
//! If the output has the input's format, the input's fields stay as they are, byte for byte, except for `--trim`.

use super::json_values::{JsonColumns, JsonValues, text_of_json};
use super::layout::{computed, object_key, object_keys, own_names};
use super::padded::Prefix;
use super::replaced::{ReplacedCells, replaced_in, with_replaced_values};
use super::rows::csv_header;
use super::{
    Cell, OutputCell, OutputLayout, RowText, end_csv_record, json_escape_bytes, write_csv_text, write_json_text,
};
use crate::cell::{parse_flag, trim};
use crate::json_record::each_raw_member;
use crate::spelling;
use crate::{CsvCursor, Field, NestedNames};
use quipu_spec::block::{Block, Values};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, RowFormat, TableColumn, TableFormat, TableSchema};
use std::borrow::Cow;
use std::ops::Range;

/// If a filter keeps fewer than one in this many CSV records, each of them is split into fields on its own.
const SPARSE_ROWS: usize = 8;

/// Writes a table's rows and computed columns.
#[derive(Clone, Debug)]
pub struct MapRenderer {
    schema: TableSchema,
    layout: OutputLayout,
    format: RowFormat,
    /// The decimal separator of computed numbers in CSV.
    decimal: u8,
    /// Whether CSV output removes the blanks around copied cells. A table with a padded header keeps them, because
    /// readers detect that layout.
    trims: bool,
    /// For JSON output, the text that precedes each value, such as `{"a":` and `,"result":`.
    keys: Vec<Prefix>,
    /// The key of each computed column, without a leading brace or comma: `"result":`.
    name_keys: Vec<Prefix>,
    json: JsonColumns,
    fields: Vec<Field>,
}

/// The values of one output row that are not copied from the input record: formula results and replaced cells.
#[derive(Clone, Copy)]
struct Computed<'a> {
    values: &'a [Values],
    replaced: &'a [ReplacedCells],
    row: usize,
}

impl<'a> Computed<'a> {
    fn cell(self, formula: usize) -> Cell<'a> {
        computed(self.values, formula, self.row)
    }

    /// Returns the computed or replaced value of an output cell. If the cell must be copied from the input record
    /// instead, returns `Err` with the input column's index.
    fn resolve(self, cell: OutputCell) -> Result<Cell<'a>, usize> {
        match cell {
            OutputCell::Computed(formula) => Ok(self.cell(formula)),
            OutputCell::Input(input) => {
                let own = replaced_in(self.replaced, self.row).find(|cells| cells.column == input);
                own.map(|cells| Cell::from(&cells.value)).ok_or(input)
            }
        }
    }
}

impl MapRenderer {
    /// Creates a renderer for a table of `schema`, and an output with this layout and format. The layout's names must
    /// have passed [`crate::check_output_name`].
    pub fn new(schema: &TableSchema, layout: &OutputLayout, format: RowFormat) -> Self {
        let names = own_names(schema);
        let keys = object_keys(layout.headers(|input| names.get(input).copied().unwrap_or_default()).into_iter());
        let name_keys = layout.names().iter().map(|name| object_key(b"", name)).collect();
        let by_key = schema.columns.iter().enumerate().map(|(index, column)| (column.name.clone(), index)).collect();
        let (schema, layout) = (schema.clone(), layout.clone());
        let columns = schema.columns.iter().enumerate();
        let nested =
            NestedNames::among(columns.map(|(input, own)| if layout.is_inner_value(input) { "" } else { &own.name }));
        let decimal = if schema.format == TableFormat::Csv { spelling::decimal_separator(&schema) } else { b'.' };
        let is_padded = schema.columns.len() > 1 && schema.columns[1..].iter().all(|own| own.name.starts_with(' '));
        let trims = (schema.format, format) == (TableFormat::Csv, RowFormat::Csv)
            && !is_padded
            && schema.columns.iter().any(|column| column.spelling.trim);
        let json = JsonColumns { by_key, nested, count: schema.columns.len() };
        Self { schema, layout, format, decimal, trims, keys, name_keys, json, fields: Vec::new() }
    }

    /// Returns the header line if the output is CSV, and otherwise `None`.
    pub fn header(&self) -> Option<Vec<u8>> {
        let names = self.layout.headers(|input| self.schema.columns.get(input).map_or("", |column| &column.name));
        (self.format == RowFormat::Csv).then(|| csv_header(names.into_iter(), self.delimiter()))
    }

    /// Returns the separator of CSV output, which is the input's if that is CSV too.
    fn delimiter(&self) -> u8 {
        if self.schema.format == TableFormat::Csv { self.schema.delimiter } else { b',' }
    }

    /// Returns the decimal separator of a number in CSV. A replaced cell has that of the other cells in its column.
    fn decimal_of(&self, cell: OutputCell) -> u8 {
        let OutputCell::Input(input) = cell else { return self.decimal };
        self.schema.columns[input].spelling.numbers.map_or(b'.', |format| format.decimal)
    }

    /// Appends the rows of a block, except for the rows that the output omits. `records` are the rows' byte ranges in
    /// `bytes`, from [`crate::TableReader::next_block`], and `values` has the results of each formula. An unreadable
    /// row that is kept (`--on-error null`) is repaired to fit the output: cells are added or dropped, and a non-object
    /// becomes an object. Returns false if `out` filled up first; further calls append the rest.
    pub fn render(
        &mut self,
        bytes: &[u8],
        records: &[Range<usize>],
        block: &Block,
        values: &[Values],
        out: &mut RowText,
    ) -> bool {
        self.render_replacing((bytes, records), &[], block, values, out)
    }

    /// Like [`Self::render`], but writes the values in `replaced` instead of the corresponding input cells.
    pub fn render_replacing(
        &mut self,
        (bytes, records): (&[u8], &[Range<usize>]),
        replaced: &[ReplacedCells],
        block: &Block,
        values: &[Values],
        out: &mut RowText,
    ) -> bool {
        let rows = out.rows_left(self.layout.rows(values).min(records.len()));
        let begin = records.get(rows.start).map_or(0, |first| first.start);
        let span = bytes.get(begin..records.last().map_or(0, |last| last.end)).unwrap_or_default();
        // The records are consecutive in `span`, so a single CSV cursor can split all of them into fields.
        let is_chosen = !self.layout.keeps_inputs() || self.trims;
        let needs_fields = self.schema.format == TableFormat::Csv
            && (self.format == RowFormat::Ndjson || is_chosen || !replaced.is_empty());
        let kept = || rows.clone().filter(|row| !self.layout.is_hole(values, *row)).count();
        let is_sparse = needs_fields && SPARSE_ROWS * kept() < rows.len();
        let mut cursor = (needs_fields && !is_sparse).then(|| CsvCursor::new(span, self.schema.delimiter));
        let fields_max =
            if is_chosen { self.layout.inputs().max().map_or(0, |last| last + 1) } else { self.schema.columns.len() };
        let writes_values = self.format == RowFormat::Csv || is_chosen;
        let mut json = (self.schema.format == TableFormat::Ndjson).then(|| JsonValues::new(&self.json, bytes));
        let mut bad_rows = block.bad_rows.iter().peekable();
        for row in rows {
            let (start, range) = (out.len(), &records[row]);
            let number = block.first_row + row as u64;
            while bad_rows.next_if(|bad| bad.row < number).is_some() {}
            let fault = bad_rows.next_if(|bad| bad.row == number).and_then(|bad| bad.code.parse().ok());
            if let Some(cursor) = &mut cursor {
                cursor.next_record(&mut self.fields, fields_max);
            }
            if self.layout.is_hole(values, row) {
                continue;
            }
            let computed = Computed { values, replaced, row };
            let has_replaced = replaced_in(replaced, row).next().is_some();
            let record = bytes.get(range.clone()).unwrap_or_default();
            if !out.fits_text(record, json_escape_bytes) {
                return out.end_row(row, start);
            }
            if is_sparse {
                CsvCursor::new(record, self.schema.delimiter).next_record(&mut self.fields, fields_max);
            }
            let span = if is_sparse { record } else { span };
            let objects = match &mut json {
                Some(json) if writes_values || has_replaced => json.locate(range, fault),
                _ => &[],
            };
            match (self.schema.format, self.format) {
                _ if is_chosen => self.chosen(objects, span, fault, computed, out),
                (_, RowFormat::Plain) => {
                    for (index, formula) in self.layout.formulas().enumerate() {
                        if index > 0 {
                            out.push(b'\t');
                        }
                        computed.cell(formula).plain(out);
                    }
                    out.push(b'\n');
                }
                (TableFormat::Csv, _) if has_replaced => self.chosen(objects, span, fault, computed, out),
                (TableFormat::Ndjson, RowFormat::Ndjson) if has_replaced && fault != Some(Code::BadRecord) => {
                    let record = with_replaced_values(record, objects, &self.schema, replaced_in(replaced, row));
                    self.json_to_json(&record, fault, computed, out);
                }
                (TableFormat::Csv, RowFormat::Csv) => self.csv_to_csv(record, fault, computed, out),
                (TableFormat::Csv, RowFormat::Ndjson) => self.csv_to_json(span, computed, out),
                (TableFormat::Ndjson, RowFormat::Ndjson) => self.json_to_json(record, fault, computed, out),
                (TableFormat::Ndjson, RowFormat::Csv) => self.chosen(objects, span, fault, computed, out),
                // Columnar tables and outputs have their own renderers.
                (_, RowFormat::Csv | RowFormat::Ndjson | RowFormat::Parquet | RowFormat::Arrow) => {}
            }
            if !out.end_row(row, start) {
                return false;
            }
        }
        out.end_block()
    }

    /// Writes an output row one cell at a time, in the order of the layout. For CSV input, `self.fields` must hold the
    /// record's fields; for JSON, `objects` holds its values.
    fn chosen(
        &self,
        objects: &[Option<&str>],
        span: &[u8],
        fault: Option<Code>,
        computed: Computed<'_>,
        out: &mut Vec<u8>,
    ) {
        let (start, delimiter) = (out.len(), self.delimiter());
        let is_csv = self.schema.format == TableFormat::Csv;
        for (index, cell) in self.layout.cells().iter().enumerate() {
            let is_absent = |input: usize| objects.get(input) == Some(&None) && self.layout.is_inner_value(input);
            match self.format {
                RowFormat::Ndjson if matches!(*cell, OutputCell::Input(input) if is_absent(input)) => continue,
                RowFormat::Ndjson => self.keys[index].write(out),
                _ if index == 0 => {}
                RowFormat::Plain => out.push(b'\t'),
                _ => out.push(delimiter),
            }
            match computed.resolve(*cell) {
                Ok(value) => match self.format {
                    RowFormat::Ndjson => value.json(out),
                    RowFormat::Plain => value.plain(out),
                    _ => value.localised_csv(out, delimiter, self.decimal_of(*cell)),
                },
                Err(input) if is_csv => {
                    let field = self.fields.get(input);
                    let text = field.map_or(Cow::Borrowed(&b""[..]), |field| field.text(span));
                    match (self.format, field) {
                        (RowFormat::Ndjson, _) => write_typed(out, &self.schema.columns[input], &text),
                        (RowFormat::Plain, _) if self.schema.columns[input].spelling.trim => {
                            out.extend_from_slice(trim(&text));
                        }
                        (RowFormat::Plain, _) => out.extend_from_slice(&text),
                        _ if self.trims && self.schema.columns[input].spelling.trim && trim(&text) != &*text => {
                            if !trim(&text).is_empty() {
                                write_csv_text(out, trim(&text), delimiter);
                            }
                        }
                        (_, Some(field)) if fault.is_none() => out.extend_from_slice(field.raw(span)),
                        _ if text.is_empty() => {}
                        _ => write_csv_text(out, &text, delimiter),
                    }
                }
                Err(input) => match (self.format, objects.get(input).copied().flatten()) {
                    (RowFormat::Ndjson, json) => out.extend_from_slice(json.unwrap_or("null").as_bytes()),
                    (RowFormat::Plain, json) => {
                        out.extend_from_slice(json.and_then(text_of_json).unwrap_or_default().as_bytes());
                    }
                    (_, json) => {
                        if let Some(text) = json.and_then(text_of_json) {
                            write_csv_text(out, text.as_bytes(), b',');
                        }
                    }
                },
            }
        }
        match self.format {
            RowFormat::Ndjson if out.len() == start => out.extend_from_slice(b"{}\n"),
            RowFormat::Ndjson => {
                out[start] = b'{';
                out.extend_from_slice(b"}\n");
            }
            RowFormat::Plain => out.push(b'\n'),
            _ => end_csv_record(out, start, delimiter),
        }
    }

    fn csv_to_csv(&self, record: &[u8], fault: Option<Code>, computed: Computed<'_>, out: &mut Vec<u8>) {
        let (start, delimiter) = (out.len(), self.schema.delimiter);
        if matches!(fault, Some(Code::MissingCell | Code::ExtraCells | Code::UnclosedQuote)) {
            let (columns, mut fields) = (self.schema.columns.len(), Vec::new());
            CsvCursor::new(record, delimiter).next_record(&mut fields, columns);
            for index in 0..columns {
                if index > 0 {
                    out.push(delimiter);
                }
                match fields.get(index).map(|field| field.text(record)) {
                    Some(text) if !text.is_empty() => write_csv_text(out, &text, delimiter),
                    _ => {}
                }
            }
        } else {
            out.extend_from_slice(record);
        }
        for formula in self.layout.formulas() {
            out.push(delimiter);
            computed.cell(formula).localised_csv(out, delimiter, self.decimal);
        }
        end_csv_record(out, start, delimiter);
    }

    /// Writes the CSV record in `self.fields` as a JSON object.
    fn csv_to_json(&self, bytes: &[u8], computed: Computed<'_>, out: &mut Vec<u8>) {
        for (index, (column, key)) in self.schema.columns.iter().zip(&self.keys).enumerate() {
            key.write(out);
            let text = self.fields.get(index).map_or(Cow::Borrowed(&b""[..]), |field| field.text(bytes));
            write_typed(out, column, &text);
        }
        self.end_object(self.schema.columns.is_empty(), computed, out);
    }

    /// Writes the computed fields and ends the object.
    fn end_object(&self, first: bool, computed: Computed<'_>, out: &mut Vec<u8>) {
        if first {
            out.push(b'{');
        }
        self.end_spliced(first, computed, out);
    }

    fn json_to_json(&self, record: &[u8], fault: Option<Code>, computed: Computed<'_>, out: &mut Vec<u8>) {
        let body = match fault {
            Some(Code::BadRecord) => None,
            Some(Code::NameTaken) => {
                // The object already has the result's key, so remove that member before appending the new value.
                let start = out.len();
                out.push(b'{');
                each_raw_member(record, &mut |key, value| {
                    if self.layout.names().iter().all(|name| name != key) {
                        if out.len() > start + 1 {
                            out.push(b',');
                        }
                        write_json_text(out, key);
                        out.push(b':');
                        out.extend_from_slice(value);
                    }
                });
                return self.end_spliced(out.len() == start + 1, computed, out);
            }
            _ => record.strip_suffix(b"}"),
        };
        let Some(body) = body else { return self.end_object(true, computed, out) };
        let is_empty = body.trim_ascii() == b"{";
        out.extend_from_slice(body);
        self.end_spliced(is_empty, computed, out);
    }

    /// Appends the computed members and the closing brace to a JSON object whose other members are already in `out`.
    fn end_spliced(&self, is_empty: bool, computed: Computed<'_>, out: &mut Vec<u8>) {
        for (index, (formula, key)) in self.layout.formulas().zip(&self.name_keys).enumerate() {
            if !is_empty || index > 0 {
                out.push(b',');
            }
            key.write(out);
            computed.cell(formula).json(out);
        }
        out.extend_from_slice(b"}\n");
    }
}

/// Writes a CSV cell as a JSON value of its column's type. A cell that does not parse stays text.
fn write_typed(out: &mut Vec<u8>, &TableColumn { ty, spelling, .. }: &TableColumn, text: &[u8]) {
    let text = if spelling.trim { trim(text) } else { text };
    let cell = match ty {
        ColumnType::Int => spelling::int(spelling, text).map(Cell::Int),
        ColumnType::Float => spelling::float(spelling, text).map(Cell::Float),
        ColumnType::Boolean => parse_flag(text).map(Cell::Boolean),
        ColumnType::Date if spelling.dates.is_some() => spelling::date(spelling, text).map(Cell::Date),
        ColumnType::Timestamp if spelling.dates.is_some() => {
            spelling::timestamp(spelling, text).map(|(microseconds, _)| Cell::Timestamp(microseconds))
        }
        ColumnType::Decimal(places) if spelling.numbers.is_some() => {
            spelling::decimal(spelling, text, places).map(Cell::Decimal)
        }
        // Cells of the remaining types keep their original text.
        ColumnType::String | ColumnType::Date | ColumnType::Timestamp | ColumnType::Decimal(_) => None,
    };
    match cell {
        Some(cell) => cell.json(out),
        None if text.is_empty() || (ty != ColumnType::String && trim(text).is_empty()) => Cell::Null.json(out),
        // The strict check is several times as fast as the lossy conversion.
        None => {
            write_json_text(out, &str::from_utf8(text).map_or_else(|_| String::from_utf8_lossy(text), Cow::Borrowed));
        }
    }
}

#[cfg(test)]
mod tests;
