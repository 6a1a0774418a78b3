//! Decodes results in Parquet or Arrow into record batches, and renders those in another row format.

use super::Encoder;
use super::error::unconvertible;
use arrow_array::RecordBatch;
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::{FileWriter, StreamWriter};
use arrow_schema::{ArrowError, SchemaRef};
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use quipu_calc::render::{
    ColumnarWriter, ColumnsRenderer, MapRenderer, OutputCell, OutputColumns, OutputLayout, RowText, columnar_header,
    compacted, is_sort_key, keyed_header, keyed_text,
};
use quipu_calc::table::columnar::Source;
use quipu_calc::table::{check_text_output, infer_columnar};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{RowState, Values};
use quipu_spec::job::{RowFormat, TableFormat, TableSchema};
use std::io::{self, Write};

/// Rendered text is written in chunks of this many bytes. The chunk size grows if a single row is longer.
const TEXT_BYTES: usize = 1 << 20;
/// The end-of-stream marker of an Arrow IPC stream. A job's results omit it, so it is appended for decoding.
const END_OF_STREAM: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];

/// Receives the schema of a job's result once, and then the result's record batches.
pub(super) trait BatchSink: Send {
    fn begin(&mut self, types: &SchemaRef, out: &mut dyn Write) -> io::Result<()>;
    fn batch(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()>;
    fn end(&mut self, out: &mut dyn Write) -> io::Result<()>;
    /// Returns whether the sink needs no more rows. If so, input that is cut off is not an error.
    fn is_full(&self) -> bool {
        false
    }
}

/// Returns an encoder that decodes Arrow results and passes the batches to `sink`.
pub(super) fn from_arrow(sink: Box<dyn BatchSink>) -> Box<dyn Encoder> {
    Box::new(ArrowMessages { decoder: StreamDecoder::new(), has_begun: false, sink })
}

/// Returns an encoder that decodes Parquet results and passes the batches to `sink`.
pub(super) fn from_parquet(sink: Box<dyn BatchSink>) -> Box<dyn Encoder> {
    Box::new(ParquetParts { partial: Vec::new(), has_begun: false, sink })
}

/// Returns the schema of Arrow results, decoded from `header`, their first IPC message.
pub(super) fn types_of_arrow(header: &[u8]) -> Option<SchemaRef> {
    decode_arrow(header.to_vec()).ok().map(|(types, _)| types)
}

/// Decodes a job's complete Arrow results. The batches reuse the memory of `results` without copying, where alignment
/// allows.
///
/// # Errors
/// If `results` is not a complete Arrow result.
pub fn decode_arrow(results: Vec<u8>) -> Result<(SchemaRef, Vec<RecordBatch>), ArrowError> {
    decode_messages(&[results.into()])
}

/// Like [`decode_arrow`], for results in several chunks.
pub(crate) fn decode_messages(chunks: &[Bytes]) -> Result<(SchemaRef, Vec<RecordBatch>), ArrowError> {
    let mut decoder = StreamDecoder::new();
    let mut batches = Vec::new();
    for bytes in chunks.iter().cloned().chain([Bytes::from_static(&END_OF_STREAM)]) {
        let mut bytes = bytes.into();
        while let Some(batch) = decoder.decode(&mut bytes)? {
            batches.push(batch);
        }
    }
    decoder.finish()?;
    Ok((decoder.schema().ok_or_else(cut_off)?, batches))
}

fn cut_off() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the result is cut off")
}

fn damaged(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

struct ArrowMessages {
    decoder: StreamDecoder,
    has_begun: bool,
    sink: Box<dyn BatchSink>,
}

impl Encoder for ArrowMessages {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.push_shared(Bytes::copy_from_slice(bytes), out)
    }

    fn push_shared(&mut self, bytes: Bytes, out: &mut dyn Write) -> io::Result<()> {
        let mut bytes = bytes.into();
        loop {
            let batch = self.decoder.decode(&mut bytes).map_err(damaged)?;
            if let Some(types) = self.decoder.schema()
                && !self.has_begun
            {
                self.has_begun = true;
                self.sink.begin(&types, out)?;
            }
            // If the decoder returns no batch, it has consumed all bytes.
            let Some(batch) = batch else { return Ok(()) };
            self.sink.batch(&batch, out)?;
        }
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.has_begun && self.sink.is_full() {
            return self.sink.end(out);
        }
        // The end-of-stream marker also completes a stream that has a schema but no batch.
        self.push(&END_OF_STREAM, out)?;
        self.decoder.finish().map_err(damaged)?;
        if self.has_begun { self.sink.end(out) } else { Err(cut_off()) }
    }
}

/// Decodes Parquet results, which are a sequence of Parquet files, each preceded by its length.
struct ParquetParts {
    partial: Vec<u8>,
    has_begun: bool,
    sink: Box<dyn BatchSink>,
}

impl Encoder for ParquetParts {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.partial.extend_from_slice(bytes);
        let mut rest = &self.partial[..];
        while let Some((length, tail)) = rest.split_first_chunk()
            && let Some((part, tail)) = tail.split_at_checked(u64::from_le_bytes(*length) as usize)
        {
            let reader = ParquetRecordBatchReaderBuilder::try_new(Bytes::copy_from_slice(part)).map_err(damaged)?;
            if !std::mem::replace(&mut self.has_begun, true) {
                self.sink.begin(reader.schema(), out)?;
            }
            for batch in reader.with_batch_size(BLOCK_ROWS as usize).build().map_err(damaged)? {
                self.sink.batch(&batch.map_err(damaged)?, out)?;
            }
            rest = tail;
        }
        let taken = self.partial.len() - rest.len();
        self.partial.drain(..taken);
        Ok(())
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.has_begun && self.partial.is_empty() { self.sink.end(out) } else { Err(cut_off()) }
    }
}

/// Returns the layout of an output that has all `count` columns.
pub(super) fn all_columns(count: usize) -> OutputLayout {
    OutputLayout::chosen((0..count).map(OutputCell::Input).collect(), Vec::new(), 0)
}

/// Returns row states that mark all `count` rows as valid, so that a renderer writes them all.
pub(super) fn all_rows(count: usize) -> [Values; 1] {
    [Values { states: vec![RowState::Valid; count], ..Values::default() }]
}

/// Calls `render` repeatedly until it returns true, which means that all rows are rendered. The text is passed to
/// `write` in chunks of complete rows.
pub(super) fn render_text(
    render: &mut dyn FnMut(&mut RowText) -> bool,
    write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut capacity = TEXT_BYTES;
    let mut text = RowText::with_limit(capacity);
    while !render(&mut text) {
        if text.is_empty() {
            capacity *= 2;
            text.set_capacity(capacity);
        } else {
            write(&text)?;
            text.clear();
        }
    }
    write(&text)
}

/// Converts an Arrow schema to a [`TableSchema`], by inferring it from an empty Arrow file.
fn table_of(types: &SchemaRef) -> io::Result<TableSchema> {
    let file = FileWriter::try_new(Vec::new(), types).and_then(FileWriter::into_inner).map_err(unconvertible)?;
    Ok(infer_columnar(TableFormat::Arrow, Source::bytes(file.into())).map_err(unconvertible)?.schema)
}

/// Returns a renderer that writes record batches in the text `format`, and the header bytes that precede the rows.
pub(super) fn text_renderer(types: &SchemaRef, format: RowFormat) -> io::Result<(ColumnsRenderer, Vec<u8>)> {
    let schema = table_of(types)?;
    check_text_output(&schema, RowFormat::Csv, |_| true).map_err(unconvertible)?;
    let (layout, decoded) = (all_columns(schema.columns.len()), Vec::from_iter(0..schema.columns.len()));
    let header = MapRenderer::new(&schema, &layout, format).header().unwrap_or_default();
    Ok((ColumnsRenderer::new(&schema, &layout, &decoded, format), header))
}

/// Writes the header of an output in the columnar `format` to `out`, and returns the writer for the rows.
pub(super) fn columnar_writer(
    schema: &TableSchema,
    format: RowFormat,
    out: &mut dyn Write,
) -> io::Result<ColumnarWriter> {
    let layout = all_columns(schema.columns.len());
    let columns = OutputColumns::for_table(schema, &layout, Vec::new()).map_err(unconvertible)?;
    out.write_all(&columnar_header(format, &columns).map_err(unconvertible)?)?;
    ColumnarWriter::new(format, columns).map_err(unconvertible)?.ok_or_else(|| unconvertible("the format is text"))
}

/// Writes the rows that `writer` still buffers to `out`.
pub(super) fn write_rest(writer: &mut ColumnarWriter, out: &mut dyn Write) -> io::Result<()> {
    let mut encoded = Vec::new();
    writer.finish(&mut encoded).map_err(unconvertible)?;
    out.write_all(&encoded)
}

/// Returns a sink that writes the batches of a [sortable](quipu_spec::job::JobSpec::sortable_by) job in `format`, the
/// row format that the job originally asked for.
pub(super) fn sortable_sink(format: RowFormat) -> Box<dyn BatchSink> {
    if format.is_columnar() { Box::new(Rendered::new(format)) } else { Box::new(RowTexts) }
}

/// Returns the indexes of the columns that the sink of [`sortable_sink`] needs.
pub(super) fn written_columns(types: &SchemaRef, format: RowFormat) -> Vec<usize> {
    let columns = types.fields().len();
    if format.is_columnar() {
        (0..columns).filter(|index| !is_sort_key(types.field(*index))).collect()
    } else {
        (columns.saturating_sub(1)..columns).collect()
    }
}

/// A sink for batches whose last column holds each row already rendered as text. It writes only that text.
struct RowTexts;

impl BatchSink for RowTexts {
    fn begin(&mut self, types: &SchemaRef, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(keyed_header(types))
    }

    fn batch(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(keyed_text(batch).ok_or_else(|| damaged("the rows have no text"))?)
    }

    fn end(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

/// A sink that renders record batches in `format`, exactly as a job would render the same rows.
pub(super) struct Rendered {
    format: RowFormat,
    writer: Option<BatchWriter>,
    rows: u64,
}

enum BatchWriter {
    Text(ColumnsRenderer),
    Parquet(ColumnarWriter),
    Arrow(Box<StreamWriter<Vec<u8>>>),
}

impl Rendered {
    pub(super) fn new(format: RowFormat) -> Self {
        Self { format, writer: None, rows: 0 }
    }
}

impl BatchSink for Rendered {
    fn begin(&mut self, types: &SchemaRef, out: &mut dyn Write) -> io::Result<()> {
        self.writer = Some(match self.format {
            RowFormat::Parquet => BatchWriter::Parquet(columnar_writer(&table_of(types)?, self.format, out)?),
            RowFormat::Arrow => {
                let mut writer = StreamWriter::try_new(Vec::new(), types).map_err(unconvertible)?;
                out.write_all(&std::mem::take(writer.get_mut()))?;
                BatchWriter::Arrow(Box::new(writer))
            }
            RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain => {
                let (renderer, header) = text_renderer(types, self.format)?;
                out.write_all(&header)?;
                BatchWriter::Text(renderer)
            }
        });
        Ok(())
    }

    fn batch(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()> {
        let (first_row, rows) = (self.rows, all_rows(batch.num_rows()));
        self.rows += batch.num_rows() as u64;
        match self.writer.as_mut().ok_or_else(cut_off)? {
            BatchWriter::Text(renderer) => {
                render_text(&mut |text| renderer.render(batch, &rows, text), &mut |text| out.write_all(text))
            }
            BatchWriter::Parquet(writer) => {
                let mut encoded = Vec::new();
                writer.write_batch(first_row, batch, &rows, &mut encoded).map_err(unconvertible)?;
                writer.end_full_row_group(&mut encoded).map_err(unconvertible)?;
                out.write_all(&encoded)
            }
            BatchWriter::Arrow(writer) => {
                compacted(batch).and_then(|batch| writer.write(&batch)).map_err(unconvertible)?;
                out.write_all(&std::mem::take(writer.get_mut()))
            }
        }
    }

    fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        match &mut self.writer {
            Some(BatchWriter::Parquet(writer)) => write_rest(writer, out),
            _ => Ok(()),
        }
    }
}
