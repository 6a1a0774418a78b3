//! Converts the stored rows of a job to another row format, with the readers and renderers that workers use.

use super::batches::{
    Rendered, all_columns, all_rows, columnar_writer, from_arrow, from_parquet, render_text, write_rest,
};
use super::error::unconvertible;
use super::fields::{Fields, valid_json};
use super::types::{is_computed, result_columns};
use super::{ByLine, EncodeError, Encoder, LineEncoder, Verbatim, chain};
use quipu_calc::render::delimited::{RecordBuffer, csv_delimiter, without_header};
use quipu_calc::render::record::csv_line;
use quipu_calc::render::{ColumnarWriter, EVAL_CSV_HEADER, EvalOutcome, MapRenderer, csv_of, plain_of};
use quipu_calc::table::TableReader;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Block;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{ColumnType, JobKind, JobSpec, RowFormat, TableColumn, TableFormat, TableSchema};
use std::collections::HashSet;
use std::io::{self, Write};
use std::ops::Range;

/// The number of bytes of stored text that are buffered before parsing.
const READ_BYTES: usize = 1 << 20;

/// Returns an encoder that converts a job's stored rows, groups or `eval` outcomes to the row format `to`. CSV output
/// is comma-separated.
///
/// Stored Parquet and Arrow carry their own column types. For stored text, the types are derived from the job's input
/// columns and formulas.
///
/// # Errors
/// If the results cannot be split into columns, or the spec does not compile under `limits`.
pub fn convert(spec: &JobSpec, to: RowFormat, limits: &FormulaLimits) -> Result<Box<dyn Encoder>, EncodeError> {
    if spec.sink.is_some() {
        return if to == RowFormat::Ndjson { Ok(Box::new(Verbatim)) } else { Err(EncodeError::FileList) };
    }
    if matches!(spec.kind, JobKind::Eval { .. }) {
        return Ok(from_outcomes(to));
    }
    Ok(match spec.format {
        from if from == to => Box::new(Verbatim),
        RowFormat::Parquet => from_parquet(Box::new(Rendered::new(to))),
        RowFormat::Arrow => from_arrow(Box::new(Rendered::new(to))),
        RowFormat::Csv => from_text(TableFormat::Csv, csv_delimiter(spec), result_columns(spec, limits)?, to),
        RowFormat::Ndjson => from_ndjson(result_columns(spec, limits)?, to),
        RowFormat::Plain => from_plain(spec, result_columns(spec, limits)?, to)?,
    })
}

fn from_text(format: TableFormat, delimiter: u8, columns: Vec<TableColumn>, to: RowFormat) -> Box<dyn Encoder> {
    let is_csv = format == TableFormat::Csv;
    Box::new(TextRows {
        schema: TableSchema { format, delimiter, columns, arrow: None },
        to,
        records: RecordBuffer::new(is_csv.then_some(delimiter)),
        expects_header: is_csv,
        unread: Vec::new(),
        read_at_bytes: READ_BYTES,
        rows: 0,
        writer: None,
    })
}

/// Chains `first`, which writes comma-separated CSV, with a conversion to `to`.
fn through_csv(first: Box<dyn Encoder>, columns: Vec<TableColumn>, to: RowFormat) -> Box<dyn Encoder> {
    if to == RowFormat::Csv { first } else { chain(first, from_text(TableFormat::Csv, b',', columns, to)) }
}

fn from_ndjson(columns: Vec<TableColumn>, to: RowFormat) -> Box<dyn Encoder> {
    if !to.is_columnar() {
        return from_text(TableFormat::Ndjson, b',', columns, to);
    }
    let parents: HashSet<&str> = columns.iter().filter_map(|column| Some(column.name.split_once('.')?.0)).collect();
    let texts = columns.iter().filter(|column| column.ty == ColumnType::String && !parents.contains(&*column.name));
    let nested = NestedAsText { keys: texts.map(|column| column.name.clone()).collect(), line: Vec::new() };
    chain(Box::new(ByLine::new(nested)), from_text(TableFormat::Ndjson, b',', columns, to))
}

fn from_plain(spec: &JobSpec, mut columns: Vec<TableColumn>, to: RowFormat) -> Result<Box<dyn Encoder>, EncodeError> {
    if spec.select.is_empty() && !spec.has_groups() {
        columns.retain(|column| is_computed(spec, &column.name));
    }
    if let Some(text) = columns.iter().find(|column| column.ty == ColumnType::String) {
        return Err(EncodeError::PlainText(text.name.clone()));
    }
    let header = csv_line(columns.iter().map(|column| &column.name), b',');
    let record = |line: &[u8]| Ok(csv_line(line.split(|byte| *byte == b'\t'), b','));
    Ok(through_csv(Box::new(ByLine::new(EachLine { header, rewrite: record })), columns, to))
}

fn from_outcomes(to: RowFormat) -> Box<dyn Encoder> {
    fn outcome(line: &[u8]) -> io::Result<EvalOutcome> {
        Ok(serde_json::from_slice(line)?)
    }
    match to {
        RowFormat::Ndjson => Box::new(Verbatim),
        RowFormat::Plain => {
            let value = |line: &[u8]| Ok((plain_of(&outcome(line)?) + "\n").into_bytes());
            Box::new(ByLine::new(EachLine { header: Vec::new(), rewrite: value }))
        }
        RowFormat::Csv | RowFormat::Parquet | RowFormat::Arrow => {
            let record = |line: &[u8]| Ok(csv_of(&outcome(line)?).into_bytes());
            let column =
                |name| TableColumn::new(name, name, if name == "index" { ColumnType::Int } else { ColumnType::String });
            let columns = EVAL_CSV_HEADER.trim_end().split(',').map(column).collect();
            let csv = EachLine { header: EVAL_CSV_HEADER.into(), rewrite: record };
            through_csv(Box::new(ByLine::new(csv)), columns, to)
        }
    }
}

/// Writes `header`, and then each input line as converted by `rewrite`.
struct EachLine {
    /// The header. Empty once it is written.
    header: Vec<u8>,
    rewrite: fn(&[u8]) -> io::Result<Vec<u8>>,
}

impl LineEncoder for EachLine {
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&std::mem::take(&mut self.header))?;
        out.write_all(&(self.rewrite)(line)?)
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&std::mem::take(&mut self.header))
    }
}

/// Rewrites NDJSON lines so that arrays and objects in string columns become JSON-encoded strings, because a columnar
/// output stores tuples as such strings.
struct NestedAsText {
    keys: HashSet<String>,
    line: Vec<u8>,
}

impl LineEncoder for NestedAsText {
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.line.clear();
        if line.iter().skip(1).any(|byte| matches!(byte, b'[' | b'{')) {
            self.line.push(b'{');
            for (index, (key, value)) in serde_json::from_slice::<Fields>(&valid_json(line)?)?.0.iter().enumerate() {
                if index > 0 {
                    self.line.push(b',');
                }
                serde_json::to_writer(&mut self.line, key)?;
                self.line.push(b':');
                if value.get().starts_with(['[', '{']) && self.keys.contains(key) {
                    serde_json::to_writer(&mut self.line, value.get())?;
                } else {
                    self.line.extend_from_slice(value.get().as_bytes());
                }
            }
            self.line.push(b'}');
        } else {
            self.line.extend_from_slice(line);
        }
        self.line.push(b'\n');
        out.write_all(&self.line)
    }

    fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

/// Converts CSV or NDJSON to another row format. It parses whole blocks of rows, so that the output does not depend on
/// how the input is split into chunks.
struct TextRows {
    schema: TableSchema,
    to: RowFormat,
    records: RecordBuffer,
    expects_header: bool,
    /// Complete records that have not been converted yet. The first of them has the row number `self.rows`.
    unread: Vec<u8>,
    read_at_bytes: usize,
    rows: u64,
    /// The output writer, or `None` until the output's header has been written.
    writer: Option<BlockWriter>,
}

enum BlockWriter {
    Text(Box<MapRenderer>),
    Columnar(ColumnarWriter),
}

impl BlockWriter {
    fn begin(schema: &TableSchema, to: RowFormat, out: &mut dyn Write) -> io::Result<Self> {
        if to.is_columnar() {
            return columnar_writer(schema, to, out).map(Self::Columnar);
        }
        let renderer = MapRenderer::new(schema, &all_columns(schema.columns.len()), to);
        out.write_all(&renderer.header().unwrap_or_default())?;
        Ok(Self::Text(Box::new(renderer)))
    }

    fn write(&mut self, bytes: &[u8], records: &[Range<usize>], block: &Block, out: &mut dyn Write) -> io::Result<()> {
        let rows = all_rows(block.len);
        match self {
            Self::Text(renderer) => {
                render_text(&mut |text| renderer.render(bytes, records, block, &rows, text), &mut |text| {
                    out.write_all(text)
                })
            }
            Self::Columnar(writer) => {
                let mut encoded = Vec::new();
                writer.write_block(block, &rows, &mut encoded).map_err(unconvertible)?;
                writer.end_full_row_group(&mut encoded).map_err(unconvertible)?;
                out.write_all(&encoded)
            }
        }
    }
}

impl TextRows {
    fn append(&mut self, mut records: &[u8]) {
        if !records.is_empty() && std::mem::take(&mut self.expects_header) {
            records = without_header(records, self.schema.delimiter);
        }
        self.unread.extend_from_slice(records);
    }

    fn read(&mut self, is_last: bool, out: &mut dyn Write) -> io::Result<()> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(BlockWriter::begin(&self.schema, self.to, out)?),
        };
        // Parse the columns only for columnar output. Text output is rendered from the raw records, so a cell need not
        // parse as its column's type.
        let wanted = Vec::from_iter(0..if self.to.is_columnar() { self.schema.columns.len() } else { 0 });
        let reader = TableReader::new(&self.schema, &wanted, &self.unread, self.rows).map_err(unconvertible)?;
        let mut reader = reader.copying(&wanted).for_output(self.to, &[]);
        let (mut block, mut records, mut taken) = (Block::default(), Vec::new(), 0);
        loop {
            let rows = reader.next_block(&mut block, &mut records).map_err(unconvertible)? as u64;
            let Some(last) = records.last() else { break };
            if !is_last && rows != BLOCK_ROWS {
                break;
            }
            if let Some(error) = block.bad_rows.first() {
                return Err(unconvertible(error));
            }
            writer.write(&self.unread, &records, &block, out)?;
            taken = last.end;
            self.rows += rows;
        }
        drop(reader);
        self.unread.drain(..taken);
        self.read_at_bytes = READ_BYTES.max(2 * self.unread.len());
        match writer {
            BlockWriter::Columnar(writer) if is_last => write_rest(writer, out),
            _ => Ok(()),
        }
    }
}

impl Encoder for TextRows {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let records = self.records.push(bytes);
        self.append(&records);
        if self.unread.len() >= self.read_at_bytes { self.read(false, out) } else { Ok(()) }
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let record = self.records.finish();
        self.append(&record);
        self.read(true, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(mut encoder: Box<dyn Encoder>, input: &[u8], chunk_bytes: usize) -> Vec<u8> {
        let mut out = Vec::new();
        for chunk in input.chunks(chunk_bytes) {
            encoder.push(chunk, &mut out).unwrap();
        }
        encoder.finish(&mut out).unwrap();
        out
    }

    fn from_csv(to: RowFormat) -> Box<dyn Encoder> {
        let columns = vec![TableColumn::new("n", "n", ColumnType::Int), TableColumn::new("s", "s", ColumnType::String)];
        from_text(TableFormat::Csv, b',', columns, to)
    }

    /// Returns CSV of several blocks, which is parsed in several steps.
    fn long_csv() -> Vec<u8> {
        let text = "x".repeat(200);
        let rows: String = (0..3 * BLOCK_ROWS + 5).map(|n| format!("{n},\"a\n{text}\"\n")).collect();
        format!("n,s\n{rows}").into_bytes()
    }

    #[test]
    fn chunking_does_not_change_output() {
        let csv = long_csv();
        assert!(
            encoded(from_csv(RowFormat::Arrow), &csv, 1_001) == encoded(from_csv(RowFormat::Arrow), &csv, csv.len())
        );
    }

    #[test]
    fn rows_round_trip_through_arrow_and_parquet() {
        for csv in [long_csv(), b"n,s\n".to_vec()] {
            let parquet = chain(from_csv(RowFormat::Arrow), from_arrow(Box::new(Rendered::new(RowFormat::Parquet))));
            let parquet = encoded(parquet, &csv, 70_000);
            let arrow = encoded(from_parquet(Box::new(Rendered::new(RowFormat::Arrow))), &parquet, 999);
            assert!(encoded(from_arrow(Box::new(Rendered::new(RowFormat::Csv))), &arrow, 999) == csv);
        }
    }

    #[test]
    fn error_for_a_mistyped_cell_names_its_row() {
        let mut encoder = from_csv(RowFormat::Parquet);
        encoder.push(b"n,s\n1,a\nmany,b\n", &mut io::sink()).unwrap();
        let error = encoder.finish(&mut io::sink()).unwrap_err().to_string();
        assert!(error.starts_with("convert the stored rows: row 2: "), "{error}");
    }
}
