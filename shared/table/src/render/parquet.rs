//! Output as Parquet: workers encode whole row groups, and the writer of the file concatenates them.
//!
//! A row group ends at each multiple of [`group_rows`], and the caller ends it after a block that takes it to
//! [`GROUP_BYTES`]. Shards begin only where a group ends, so the file does not depend on them. In transit, each group is a
//! part: a small Parquet file prefixed with its length. A part without rows comes first, and names the columns.

use super::footer::{FooterWriter, MAGIC, chunk_range};
use super::row_group::RowGroupWriter;
use crate::TableError;
use crate::parallel::in_parallel;
use arrow_array::RecordBatch;
use arrow_schema::{Metadata, Schema, SchemaRef};
use bytes::{Bytes, BytesMut};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::arrow::{ARROW_SCHEMA_META_KEY, ArrowWriter, parquet_to_arrow_schema};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, KeyValue, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::file::statistics::{Statistics, ValueStatistics};
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;
use quipu_columnar::{
    Codec, converted, encode_types, output_types, parquet_schemas, with_categoricals, with_parquet_units,
};
use quipu_pages::{ChunkWriter, without_bounds};
use quipu_spec::BLOCK_ROWS;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of blocks per row group, which applies to tables with few columns. It gives as many rows as DuckDB's
/// row groups have.
const GROUP_BLOCKS_MAX: u64 = 30;
/// Maximum number of cells per row group, so tables with more columns have smaller groups.
const GROUP_CELLS_MAX: u64 = 8 * 1024 * 1024;
/// The encoded size at which a row group is full. Writing it takes four times as much memory, which a worker with one
/// slot has by default.
const GROUP_BYTES: usize = 32 << 20;
/// The least share of a row group that is worth a thread for recompressing it.
const THREAD_BYTES_MIN: usize = 64 << 10;
/// Size of each part's length prefix.
const LENGTH_BYTES: usize = 8;
/// Maximum size of a part. A larger length prefix is taken as corruption.
const PART_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
/// The `created_by` value in the footer of each part (a row group in transit). It must never change, because
/// verification compares the digests of parts that different releases may have encoded.
const PART_CREATED_BY: &str = "quipu version 0.1.0 (build 0.1.0)";
/// The `created_by` value in the footer of the final Parquet file.
const FILE_CREATED_BY: &str =
    concat!("quipu version ", env!("CARGO_PKG_VERSION"), " (build ", env!("CARGO_PKG_VERSION"), ")");

/// Returns the rows per row group for an output of `columns` columns, computed ones included. The result is a multiple
/// of [`BLOCK_ROWS`].
pub fn group_rows(columns: usize) -> u64 {
    let blocks = GROUP_CELLS_MAX / (columns.max(1) as u64).saturating_mul(BLOCK_ROWS);
    blocks.clamp(1, GROUP_BLOCKS_MAX) * BLOCK_ROWS
}

pub(super) fn properties(codec: Codec) -> WriterProperties {
    WriterProperties::builder()
        .set_created_by(PART_CREATED_BY.to_owned())
        .set_compression(codec.to_parquet())
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_offset_index_disabled(true)
        .set_dictionary_page_size_limit(ChunkWriter::DICTIONARY_BYTES_MAX)
        .set_max_row_group_row_count(None)
        .build()
}

/// Creates a Parquet writer for batches of `schema`. The batches must first be converted with [`in_parquet_units`].
pub(super) fn writer(schema: &Schema, properties: WriterProperties) -> Result<ArrowWriter<Vec<u8>>> {
    let (schema, columns) = parquet_schemas(schema)?;
    // Also store the schema's metadata as Parquet key-value pairs, because only Arrow-based readers decode the embedded
    // Arrow schema.
    let pairs = schema.metadata().iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
    let properties = properties.into_builder().set_key_value_metadata(Some(pairs.collect())).build();
    let options = ArrowWriterOptions::new().with_properties(properties).with_parquet_schema(columns);
    ArrowWriter::try_new_with_options(Vec::new(), Arc::new(schema), options)
}

pub(super) fn in_parquet_units(batch: &RecordBatch) -> Result<RecordBatch> {
    let fields: Vec<_> = batch.schema_ref().fields().iter().map(with_parquet_units).collect();
    let columns = batch.columns().iter().zip(&fields).map(|(array, field)| converted(array, field, &mut |_| Ok(())));
    let columns = columns.collect::<std::result::Result<_, _>>();
    let columns = columns.map_err(|error| ParquetError::General(error.to_string()))?;
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}

/// Patches the Parquet footer at the end of `file`, so that all `columns` declare the type-defined sort order for their
/// statistics.
///
/// The `parquet` crate always declares the IEEE 754 total order for floats, and polars 1 and DataFusion 47 cannot open
/// a file that declares that order. The column orders are the footer's last field: a Thrift union of three bytes for
/// each column.
fn declare_type_order(file: &mut [u8], columns: usize) -> Result<()> {
    const TYPE_ORDER: [u8; 3] = [0x1c, 0, 0];
    const TOTAL_ORDER: [u8; 3] = [0x2c, 0, 0];
    /// The number of bytes after the column orders: the end marker of the footer's Thrift struct, the footer's length,
    /// and the magic bytes.
    const TAIL_BYTES: usize = 9;
    let unexpected = || ParquetError::General("the footer does not end with the orders of its columns".into());
    let start = file.len().checked_sub(TAIL_BYTES + columns * TYPE_ORDER.len()).ok_or_else(unexpected)?;
    for order in &mut file[start..].as_chunks_mut().0[..columns] {
        if ![TYPE_ORDER, TOTAL_ORDER].contains(order) {
            return Err(unexpected());
        }
        *order = TYPE_ORDER;
    }
    Ok(())
}

/// Adjusts the min/max statistics of a float column chunk to Parquet's type-defined order, in which a zero minimum must
/// be -0.0 and a zero maximum +0.0. A chunk that is known to hold NaN gets no bounds, because readers that sort NaN
/// last would skip it by mistake. Most writers do not count NaNs; a chunk copied from such a writer's file keeps the
/// bounds that it has in the input.
fn with_type_order_bounds(chunk: ColumnChunkMetaData) -> Result<ColumnChunkMetaData> {
    fn bounded<T: Copy + PartialOrd + std::ops::Neg<Output = T>>(
        typed: &ValueStatistics<T>,
        zero: T,
    ) -> ValueStatistics<T> {
        let is_nan = |bound: &T| bound.partial_cmp(&zero).is_none();
        let has_nan = typed.nan_count_opt().is_some_and(|count| count > 0)
            || [typed.min_opt(), typed.max_opt()].into_iter().flatten().any(is_nan);
        let bound =
            |bound: Option<&T>, zero| if has_nan { None } else { bound.map(|at| if *at == zero { zero } else { *at }) };
        ValueStatistics::new(
            bound(typed.min_opt(), -zero),
            bound(typed.max_opt(), zero),
            None,
            typed.null_count_opt(),
            false,
        )
    }
    let statistics = match chunk.statistics() {
        Some(Statistics::Float(typed)) => Statistics::Float(bounded(typed, 0.0)),
        Some(Statistics::Double(typed)) => Statistics::Double(bounded(typed, 0.0)),
        // Only float columns have a NaN count, so a fixed-length byte array with a NaN count holds 16-bit floats.
        Some(all @ Statistics::FixedLenByteArray(typed)) if typed.nan_count_opt().is_some() => without_bounds(all),
        _ => return Ok(chunk),
    };
    chunk.into_builder().set_statistics(statistics).build()
}

pub(super) struct ParquetGroups {
    schema: SchemaRef,
    group_rows: u64,
    /// The writer of the current row group. `end` is the row after that group.
    group: Option<RowGroupWriter>,
    end: u64,
}

impl ParquetGroups {
    pub(super) fn new(schema: SchemaRef) -> Self {
        let group_rows = group_rows(schema.fields().len());
        // Drop the schema's metadata here, because only the output's header (its first part, without rows) carries the
        // metadata.
        let schema = Arc::new(Schema::new(schema.fields().clone()));
        Self { schema, group_rows, group: None, end: 0 }
    }

    /// Returns the first bytes of the output: a length-prefixed Parquet file that has the schema but no rows.
    pub(super) fn header(schema: &SchemaRef) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        let mut empty = writer(schema, properties(Codec::Snappy))?;
        let footer = empty.finish()?;
        write_part(empty.inner(), &footer, &mut out)?;
        Ok(out)
    }

    /// Adds the rows of a block that begins with `first_row`.
    pub(super) fn write(&mut self, first_row: u64, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        if first_row >= self.end {
            self.finish(out)?;
            self.end = (first_row / self.group_rows + 1) * self.group_rows;
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let group = match &mut self.group {
            Some(group) => group,
            none => none.insert(RowGroupWriter::new(&self.schema, Codec::Snappy)?),
        };
        group.write(batch)
    }

    pub(super) fn is_full(&self) -> bool {
        self.group.as_ref().is_some_and(|group| group.encoded_bytes() >= GROUP_BYTES)
    }

    /// Returns the memory used by the current row group.
    pub(super) fn buffered_bytes(&self) -> u64 {
        self.group.as_ref().map_or(0, RowGroupWriter::memory_bytes)
    }

    pub(super) fn finish(&mut self, out: &mut Vec<u8>) -> Result<()> {
        let Some(group) = self.group.take() else { return Ok(()) };
        let (file, footer) = group.finish()?;
        write_part(&file, &footer, out)
    }
}

fn write_part(file: &[u8], footer: &ParquetMetaData, out: &mut Vec<u8>) -> Result<()> {
    let columns = footer.file_metadata().schema_descr().num_columns();
    let start = begin_part(out);
    out.extend_from_slice(file);
    end_part(out, start, columns)
}

/// Appends a placeholder for a part's length prefix to `out`, and returns the offset at which the part's bytes will
/// start.
pub(super) fn begin_part(out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    out.len()
}

pub(super) fn end_part(out: &mut [u8], start: usize, columns: usize) -> Result<()> {
    let (before, part) = out.split_at_mut(start);
    before[start - LENGTH_BYTES..].copy_from_slice(&(part.len() as u64).to_le_bytes());
    declare_type_order(part, columns)
}

/// Returns the metadata for a copy of `chunk` that is the column `leaf` of another file.
pub(super) fn copied_chunk(chunk: &ColumnChunkMetaData, leaf: &ColumnDescPtr) -> Result<ColumnChunkMetaData> {
    let start = chunk.byte_range().0.cast_signed();
    let mut metadata = ColumnChunkMetaData::builder(Arc::clone(leaf))
        .set_compression(chunk.compression())
        .set_encodings_mask(*chunk.encodings_mask())
        .set_num_values(chunk.num_values())
        .set_total_compressed_size(chunk.compressed_size())
        .set_total_uncompressed_size(chunk.uncompressed_size())
        .set_dictionary_page_offset(chunk.dictionary_page_offset().map(|_| 0))
        .set_data_page_offset(chunk.data_page_offset() - start);
    if let Some(statistics) = chunk.statistics() {
        // Drop min and max statistics that use Parquet's deprecated fields, because their sort order may differ from
        // the order that the output declares.
        let is_deprecated = statistics.is_min_max_deprecated();
        metadata = metadata.set_statistics(if is_deprecated { without_bounds(statistics) } else { statistics.clone() });
    }
    metadata.build()
}

/// Concatenates the row groups of a result, which arrive as small Parquet files (parts), into one Parquet file.
#[derive(Default)]
pub struct ParquetJoiner {
    partial: BytesMut,
    /// The compression codec of the output file; `None` keeps the codec of each incoming column chunk.
    codec: Option<Codec>,
    /// The number of threads that recompress the columns of a row group. The default, 0, is like 1.
    threads: usize,
    footer: Option<FooterWriter>,
    /// The next bytes of the file, most of which are slices of parts.
    segments: Vec<Bytes>,
}

impl ParquetJoiner {
    /// Creates a joiner for a file with this codec.
    pub fn with_codec(codec: Codec) -> Self {
        Self { codec: Some(codec), ..Self::default() }
    }

    /// Lets the joiner recompress columns on this many threads. The file is the same.
    #[must_use]
    pub fn with_threads(self, threads: usize) -> Self {
        Self { threads, ..self }
    }

    /// Consumes the next chunk of a result, of any size. Returns the next bytes of the file.
    ///
    /// # Errors
    /// The bytes are not valid parts, or a page copied from the input is damaged. For a damaged page, the error wraps a
    /// [`TableError`].
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.push_into(bytes, &mut out).map(|()| out)
    }

    /// Like [`Self::push`], but writes the next bytes of the file to `out`, and reuses its buffers.
    ///
    /// # Errors
    /// As [`Self::push`], or writing to `out` fails.
    pub fn push_into(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.partial.extend_from_slice(bytes);
        while let Some(end) = part_end(&self.partial)? {
            let part = self.partial.split_to(end).freeze();
            self.write_prefixed(&part, out)?;
        }
        Ok(())
    }

    /// Like [`Self::push_into`], but does not copy the whole parts with which `bytes` begins.
    ///
    /// # Errors
    /// As [`Self::push_into`].
    pub fn push_shared(&mut self, mut bytes: Bytes, out: &mut dyn Write) -> io::Result<()> {
        while self.partial.is_empty()
            && let Some(end) = part_end(&bytes)?
        {
            self.write_prefixed(&bytes.split_to(end), out)?;
        }
        self.push_into(&bytes, out)
    }

    fn write_prefixed(&mut self, part: &Bytes, out: &mut dyn Write) -> io::Result<()> {
        self.append(&part.slice(LENGTH_BYTES..)).map_err(broken)?;
        // A job that fails before its first row group writes nothing.
        if self.segments != [MAGIC] {
            self.segments.drain(..).try_for_each(|segment| out.write_all(&segment))?;
        }
        Ok(())
    }

    /// Ends the result, and returns the rest of the file.
    ///
    /// # Errors
    /// The result is not complete.
    pub fn finish(self) -> io::Result<Vec<u8>> {
        Ok(self.into_segments()?.concat())
    }

    fn into_segments(mut self) -> io::Result<Vec<Bytes>> {
        let footer = if self.partial.is_empty() { self.footer } else { None };
        let footer = footer.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "the result is cut off"))?;
        let columns = footer.leaves().len();
        let mut footer = footer.finish().map_err(broken)?;
        declare_type_order(&mut footer, columns).map_err(broken)?;
        self.segments.push(footer.into());
        Ok(self.segments)
    }

    /// Concatenates the row groups of the Parquet files `header` and `groups`, which have no length prefixes. Returns
    /// the whole file.
    ///
    /// # Errors
    /// The bytes are not valid parts.
    pub fn join(header: &Bytes, groups: &[Bytes], codec: Codec) -> io::Result<Vec<u8>> {
        Ok(Self::with_codec(codec).join_segments(header, groups)?.concat())
    }

    /// Like [`Self::join`], but returns consecutive segments that share the memory of `groups`. The last is the footer.
    ///
    /// # Errors
    /// The bytes are not valid parts.
    pub fn join_segments(mut self, header: &Bytes, groups: &[Bytes]) -> io::Result<Vec<Bytes>> {
        std::iter::once(header).chain(groups).try_for_each(|part| self.append(part)).map_err(broken)?;
        self.into_segments()
    }

    /// Encodes batches of one schema as a whole Parquet file. Only the entries of `metadata` that apply to the batches'
    /// columns are kept.
    ///
    /// # Errors
    /// If there is no batch, or Parquet cannot represent the type of a column.
    pub fn file_of(batches: &[RecordBatch], metadata: &Metadata, codec: Codec) -> io::Result<Vec<u8>> {
        let schema = batches.first().ok_or(io::ErrorKind::UnexpectedEof)?.schema();
        let names = schema.fields().iter().map(|field| field.name().as_str()).collect();
        let schema = output_types(metadata, schema.fields().to_vec(), &names);
        let rows = group_rows(schema.fields().len()) as usize;
        let mut joiner = Self::default();
        let mut encode = || {
            let mut group = RowGroupWriter::new(&schema, codec)?;
            for batch in batches {
                let mut start = 0;
                while start < batch.num_rows() {
                    if group.rows() == rows {
                        joiner.append(&group.finish()?.0.into())?;
                        group = RowGroupWriter::new(&schema, codec)?;
                    }
                    let len = (rows - group.rows()).min(batch.num_rows() - start);
                    group.write(&batch.slice(start, len))?;
                    start += len;
                }
            }
            joiner.append(&group.finish()?.0.into())
        };
        encode().map_err(broken)?;
        joiner.finish()
    }

    /// Returns a copy of the Parquet `file` with the same pages, but with `schema` as its schema. The columns of
    /// `schema` must have the same physical types as those of the file.
    ///
    /// # Errors
    /// If the file is damaged, or its columns do not match `schema`.
    pub fn relabel(file: &Bytes, schema: &Schema) -> io::Result<Vec<u8>> {
        let mut joiner = Self::default();
        let mut copy = || -> Result<()> {
            let header = writer(schema, properties(Codec::Snappy))?.into_inner()?;
            joiner.append(&header.into())?;
            let footer = joiner.footer.as_mut().expect("the header begins the file");
            let leaves = footer.leaves().to_vec();
            let metadata = ParquetMetaDataReader::new().parse_and_finish(file)?;
            for group in metadata.row_groups() {
                let physical_types = group.columns().iter().map(ColumnChunkMetaData::column_type);
                if !physical_types.eq(leaves.iter().map(|leaf| leaf.physical_type())) {
                    return Err(ParquetError::General("the file has other columns than the schema".into()));
                }
                let mut chunks = Vec::new();
                for (chunk, leaf) in group.columns().iter().zip(&leaves) {
                    joiner.segments.push(file.slice(chunk_range(file, chunk)?));
                    chunks.push(copied_chunk(chunk, leaf)?);
                }
                footer.add_group(chunks, group.num_rows().cast_unsigned())?;
            }
            Ok(())
        };
        copy().map_err(broken)?;
        joiner.finish()
    }

    /// Appends the row groups of `part`, a small Parquet file. The first part determines the schema.
    fn append(&mut self, part: &Bytes) -> Result<()> {
        let metadata = ParquetMetaDataReader::new().parse_and_finish(part)?;
        let footer = match &mut self.footer {
            Some(footer) => footer,
            none => {
                let first = metadata.file_metadata();
                self.segments.push(Bytes::from_static(MAGIC));
                none.insert(FooterWriter::new(first.schema_descr().root_schema_ptr(), file_properties(first)?)?)
            }
        };
        let new_codec =
            |chunk: &ColumnChunkMetaData| self.codec.filter(|codec| codec.to_parquet() != chunk.compression());
        for group in metadata.row_groups() {
            let mut chunks = group.columns().to_vec();
            if chunks.iter().any(|chunk| new_codec(chunk).is_some()) {
                // Copy the unchanged chunks too, because a slice would keep the whole part in memory.
                let mut pages = Vec::with_capacity(part.len());
                let convert = |index: &usize| match new_codec(&group.columns()[*index]) {
                    Some(codec) => recompressed(part, group.column(*index), group.num_rows() as usize, codec),
                    None => Ok((part.clone(), group.column(*index).clone())),
                };
                // Begin with the largest columns, so that the threads end together.
                let mut order = Vec::from_iter(0..chunks.len());
                order.sort_by_key(|index| Reverse(chunks[*index].uncompressed_size()));
                let threads = self.threads.min(part.len().div_ceil(THREAD_BYTES_MIN));
                let converted = BTreeMap::from_iter(order.iter().zip(in_parallel(&order, threads, convert)));
                for (chunk, converted) in chunks.iter_mut().zip(converted.into_values()) {
                    let source;
                    (source, *chunk) = converted?;
                    pages.extend_from_slice(&source[chunk_range(&source, chunk)?]);
                }
                pages.shrink_to_fit();
                self.segments.push(pages.into());
            } else {
                let ranges: Vec<Range<usize>> =
                    chunks.iter().map(|chunk| chunk_range(part, chunk)).collect::<Result<_>>()?;
                let adjacent = ranges.chunk_by(|one, next| one.end == next.start);
                self.segments.extend(adjacent.map(|run| part.slice(run[0].start..run[run.len() - 1].end)));
            }
            let chunks = chunks.into_iter().map(with_type_order_bounds).collect::<Result<_>>()?;
            footer.add_group(chunks, group.num_rows().cast_unsigned())?;
        }
        Ok(())
    }
}

/// Returns the end of the first length-prefixed part in `bytes`, or `None` if it is incomplete.
fn part_end(bytes: &[u8]) -> io::Result<Option<usize>> {
    let Some(len) = bytes.first_chunk().map(|head| u64::from_le_bytes(*head)) else { return Ok(None) };
    if len > PART_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a row group is longer than any"));
    }
    Ok(Some(LENGTH_BYTES + len as usize).filter(|end| *end <= bytes.len()))
}

fn broken(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(cause) if cause.is::<TableError>() => io::Error::new(io::ErrorKind::InvalidData, cause),
        error => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
    }
}

/// Returns the writer properties for the final file, given the metadata of its first part. This adds the dictionary
/// types of categorical columns to the Arrow schema. Parts omit those types, so that code that reads parts need not
/// handle dictionaries.
fn file_properties(part: &FileMetaData) -> Result<WriterProperties> {
    let mut pairs = part.key_value_metadata().cloned();
    if let Some(types) = with_categoricals(&parquet_to_arrow_schema(part.schema_descr(), pairs.as_ref())?) {
        for pair in pairs.iter_mut().flatten().filter(|pair| pair.key == ARROW_SCHEMA_META_KEY) {
            pair.value = Some(encode_types(&types));
        }
    }
    let properties = properties(Codec::Snappy).into_builder().set_key_value_metadata(pairs);
    Ok(properties.set_created_by(FILE_CREATED_BY.to_owned()).build())
}

/// Recompresses the pages of a part's column with another codec, without decoding any value.
fn recompressed(
    part: &Bytes,
    column: &ColumnChunkMetaData,
    rows: usize,
    codec: Codec,
) -> Result<(Bytes, ColumnChunkMetaData)> {
    let mut out = TrackedWrite::new(Vec::new());
    let (mut data_at, mut unpacked) = (None, 0);
    for page in SerializedPageReader::new(Arc::new(part.clone()), column, rows, None)? {
        // Workers copy input pages without decompressing them, so damage in the input is first detected here. Only
        // copied pages can be damaged.
        let mut page = page.map_err(|error| {
            let reason = format!("column {:?} has a damaged page: {error}", column.column_path().string());
            ParquetError::External(Box::new(TableError::Columnar { format: "Parquet", reason }))
        })?;
        if page.is_data_page() {
            data_at.get_or_insert(out.bytes_written());
        }
        // A page copied from the input may be a version 2 data page, whose repetition and definition levels must stay
        // uncompressed.
        let (buf, plain) = match &mut page {
            Page::DataPage { buf, .. } | Page::DictionaryPage { buf, .. } => (buf, 0),
            Page::DataPageV2 { buf, rep_levels_byte_len, def_levels_byte_len, is_compressed, .. } => {
                *is_compressed = true;
                (buf, *rep_levels_byte_len as usize + *def_levels_byte_len as usize)
            }
        };
        let len = buf.len();
        let (levels, values) = buf.split_at(plain.min(len));
        *buf = [levels, &codec.compress(values)?].concat().into();
        unpacked += SerializedPageWriter::new(&mut out).write_page(CompressedPage::new(page, len))?.uncompressed_size;
    }
    let metadata = column
        .clone()
        .into_builder()
        .set_compression(codec.to_parquet())
        .set_dictionary_page_offset((data_at != Some(0)).then_some(0))
        .set_data_page_offset(data_at.unwrap_or_default() as i64)
        .set_total_compressed_size(out.bytes_written() as i64)
        .set_total_uncompressed_size(unpacked as i64);
    Ok((out.into_inner()?.into(), metadata.build()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{ArrayRef, Float64Array, StringArray};
    use arrow_schema::{DataType, Field};
    use parquet::file::writer::SerializedFileWriter;
    use quipu_columnar::closed_chunk;

    /// Returns a part whose column of strings has `codec`.
    fn part(rows: usize, codec: Codec) -> Bytes {
        let values = || (0..rows).map(|row| (row % 7 != 3).then_some(row / 2));
        let floats = Float64Array::from_iter(values().map(|value| Some(value? as f64)));
        let texts = StringArray::from_iter(values().map(|value| Some("é".repeat(value? % 5))));
        let columns = [("x", Arc::new(floats) as ArrayRef, true), ("s", Arc::new(texts), true)];
        let batch = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let mixed = properties(Codec::Snappy).into_builder().set_column_compression("s".into(), codec.to_parquet());
        let mut writer = writer(&batch.schema(), mixed.build()).unwrap();
        writer.write(&batch).unwrap();
        writer.into_inner().unwrap().into()
    }

    /// Joins parts by passing all their pages through the `parquet` crate's writer.
    fn plain_join(parts: &[Bytes], codec: Codec) -> Vec<u8> {
        let metadata = |part| ParquetMetaDataReader::new().parse_and_finish(part).unwrap();
        let first = metadata(&parts[0]).file_metadata().clone();
        let properties = Arc::new(file_properties(&first).unwrap());
        let mut file =
            SerializedFileWriter::new(Vec::new(), first.schema_descr().root_schema_ptr(), properties).unwrap();
        for part in &parts[1..] {
            let group = metadata(part).row_group(0).clone();
            let mut next = file.next_row_group().unwrap();
            for chunk in group.columns() {
                let (bytes, chunk) = if chunk.compression() == codec.to_parquet() {
                    (part.clone(), chunk.clone())
                } else {
                    recompressed(part, chunk, group.num_rows() as usize, codec).unwrap()
                };
                let chunk = with_type_order_bounds(chunk).unwrap();
                next.append_column(&bytes, closed_chunk(chunk, group.num_rows().cast_unsigned())).unwrap();
            }
            next.close().unwrap();
        }
        let mut file = file.into_inner().unwrap();
        declare_type_order(&mut file, 2).unwrap();
        file
    }

    #[test]
    fn joined_file_has_the_bytes_of_the_parquet_crate() {
        let shapes = [(0, Codec::Snappy), (1, Codec::Snappy), (30_000, Codec::Snappy), (900, Codec::Zstd)];
        let all = shapes.map(|(rows, codec)| part(rows, codec));
        for (count, codec) in (1..=all.len()).flat_map(|count| [(count, Codec::Snappy), (count, Codec::Zstd)]) {
            let parts = &all[..count];
            let expected = plain_join(parts, codec);
            let joiner = ParquetJoiner::with_codec(codec).with_threads(2);
            assert!(joiner.join_segments(&parts[0], &parts[1..]).unwrap().concat() == expected);
            let prefixed = parts.iter().map(|part| [&(part.len() as u64).to_le_bytes(), &part[..]].concat());
            let result = Bytes::from(Vec::from_iter(prefixed).concat());
            for len in [5, 3000, result.len()] {
                let (mut joiner, mut file) = (ParquetJoiner::with_codec(codec), Vec::new());
                result.chunks(len).for_each(|chunk| joiner.push_shared(result.slice_ref(chunk), &mut file).unwrap());
                assert!([file, joiner.finish().unwrap()].concat() == expected);
            }
        }
    }

    #[test]
    fn joined_file_shares_only_parts_that_keep_their_codec() {
        let groups = [part(9, Codec::Snappy), part(9, Codec::Zstd)];
        let _file = ParquetJoiner::with_codec(Codec::Snappy).join_segments(&part(0, Codec::Snappy), &groups).unwrap();
        assert_eq!(groups.each_ref().map(Bytes::is_unique), [false, true]);
    }

    #[test]
    fn part_that_lacks_its_pages_is_an_error() {
        let whole = part(30_000, Codec::Snappy);
        let error =
            ParquetJoiner::with_codec(Codec::Snappy).join_segments(&whole.slice(whole.len() / 2..), &[]).unwrap_err();
        assert!(error.to_string().contains("outside its file"));
    }

    fn header() -> Bytes {
        let schema = Arc::new(Schema::new(vec![Field::new("x", DataType::Int64, true)]));
        Bytes::from(ParquetGroups::header(&schema).unwrap()).slice(LENGTH_BYTES..)
    }

    fn created_by(file: &Bytes) -> String {
        let metadata = ParquetMetaDataReader::new().parse_and_finish(file).unwrap();
        metadata.file_metadata().created_by().unwrap().to_owned()
    }

    #[test]
    fn footer_of_a_parquet_part_names_a_fixed_writer_version() {
        assert_eq!(created_by(&header()), "quipu version 0.1.0 (build 0.1.0)");
    }

    #[test]
    fn footer_of_a_joined_parquet_file_names_the_current_version() {
        let file =
            Bytes::from(ParquetJoiner::with_codec(Codec::Snappy).join_segments(&header(), &[]).unwrap().concat());
        assert_eq!(created_by(&file), format!("quipu version {0} (build {0})", env!("CARGO_PKG_VERSION")));
    }
}
