//! Divides a column chunk into pages, which end where the `parquet` crate ends them.

use super::hybrid::{write_hybrid, write_run};
use super::numbers::NumberEncoder;
use super::texts::TextEncoder;
use super::values::{EncodedValues, ValueEncoder};
use crate::{Codec, general};
use arrow_array::Array;
use arrow_schema::DataType;
use bytes::Bytes;
use parquet::basic::{Compression, Encoding, LogicalType, PageType, Type};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, PageEncodingStats};
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;
use std::ops::Range;

/// A page ends once it has this many rows, or this many bytes of plain values.
const PAGE_ROWS: usize = 20_000;
const PAGE_BYTES: usize = 1024 * 1024;
/// In a required column, and in an array that mixes nulls and values, the limits are checked at this interval.
const BATCH_ROWS: usize = 1024;
/// An upper bound on the size of a page header without statistics.
const HEADER_BYTES_MAX: usize = 64;

/// Encodes one chunk of a flat column, with Snappy and version 1 pages.
pub struct ChunkWriter {
    leaf: ColumnDescPtr,
    ty: DataType,
    encoder: Box<dyn ValueEncoder>,
    values: EncodedValues,
    /// The current page's definition levels, up to its last null at least.
    levels: Vec<u16>,
    page_rows: usize,
    pages: Vec<CompressedPage>,
    rows: usize,
    nulls: usize,
}

impl ChunkWriter {
    /// Maximum size of a column's dictionary in a row group. Beyond this size the column falls back to plain encoding,
    /// because hashing values that rarely repeat takes several times as long as writing them.
    pub const DICTIONARY_BYTES_MAX: usize = 64 * 1024;

    /// Creates a writer for arrays of type `ty`. Returns `None` for a type that only the `parquet` crate writes.
    pub fn new(leaf: &ColumnDescPtr, ty: &DataType) -> Option<Self> {
        use DataType::{Date32, Decimal128, Float32, Float64, Int8, Int16, Int32, Int64, Timestamp};
        let encoder = match (ty, leaf.physical_type()) {
            (Int8 | Int16 | Int32 | Date32 | Decimal128(..), Type::INT32) => NumberEncoder::<i32>::boxed(),
            (Int64 | Timestamp(..) | Decimal128(..), Type::INT64) => NumberEncoder::<i64>::boxed(),
            (Decimal128(..), Type::FIXED_LEN_BYTE_ARRAY) if leaf.type_length() == 16 => NumberEncoder::<i128>::boxed(),
            (Float32, Type::FLOAT) => NumberEncoder::<f32>::boxed(),
            (Float64, Type::DOUBLE) => NumberEncoder::<f64>::boxed(),
            _ if ty.is_string() && leaf.logical_type_ref() == Some(&LogicalType::String) => {
                Box::<TextEncoder>::default()
            }
            _ => return None,
        };
        Some(Self {
            leaf: leaf.clone(),
            ty: ty.clone(),
            encoder,
            values: EncodedValues::default(),
            levels: Vec::new(),
            page_rows: 0,
            pages: Vec::new(),
            rows: 0,
            nulls: 0,
        })
    }

    fn is_optional(&self) -> bool {
        self.leaf.max_def_level() > 0
    }

    /// Appends the rows of `array`.
    pub fn write(&mut self, array: &dyn Array) -> Result<()> {
        let has_type = *array.data_type() == self.ty || (array.data_type().is_string() && self.ty.is_string());
        if !has_type || (array.null_count() > 0 && !self.is_optional()) {
            return Err(general(format!("column {:?} has another type", self.leaf.name())));
        }
        let split = |rows: Range<usize>, len| rows.clone().step_by(len).map(move |at| at..rows.end.min(at + len));
        let is_uniform = self.is_optional() && (array.nulls().is_none() || array.null_count() == array.len());
        for batch in split(0..array.len(), if is_uniform { PAGE_ROWS } else { BATCH_ROWS }) {
            // A short batch of numbers cannot exceed a limit by much.
            let is_split = is_uniform || self.ty.is_string();
            let len = if is_split { self.rows_within_limit(array, batch.clone()) } else { batch.len() };
            split(batch, len).try_for_each(|rows| self.push_rows(array, rows))?;
        }
        self.rows += array.len();
        self.nulls += array.null_count();
        Ok(())
    }

    /// Estimates how many of `rows` fill the dictionary, or a page if that is full.
    fn rows_within_limit(&self, array: &dyn Array, rows: Range<usize>) -> usize {
        let EncodedValues { is_plain, dictionary, .. } = &self.values;
        let bytes = if *is_plain { PAGE_BYTES } else { Self::DICTIONARY_BYTES_MAX - dictionary.len() };
        let values = rows.len() - array.nulls().map_or(0, |all| all.slice(rows.start, rows.len()).null_count());
        (self.encoder.count_within(array, rows.clone(), bytes) * rows.len()).div_ceil(values.max(1))
    }

    fn push_rows(&mut self, array: &dyn Array, rows: Range<usize>) -> Result<()> {
        if let Some(nulls) = array.nulls().filter(|nulls| nulls.null_count() > 0) {
            self.levels.resize(self.page_rows + rows.len(), 1);
            let missing = !&nulls.inner().slice(rows.start, rows.len());
            missing.set_indices().for_each(|row| self.levels[self.page_rows + row] = 0);
        }
        self.page_rows += rows.len();
        self.encoder.push(array, rows, &mut self.values);
        let is_full = self.values.dictionary.len() >= Self::DICTIONARY_BYTES_MAX;
        if is_full || self.page_rows >= PAGE_ROWS || self.values.plain.len() >= PAGE_BYTES {
            self.end_page()?;
        }
        if is_full { self.end_dictionary() } else { Ok(()) }
    }

    fn end_page(&mut self) -> Result<()> {
        let mut body = Vec::new();
        if self.is_optional() {
            if self.levels.is_empty() {
                write_run(1, self.page_rows, 1, &mut body);
            } else {
                self.levels.resize(self.page_rows, 1);
                write_hybrid(&self.levels, 1, &mut body);
            }
            body.splice(..0, (body.len() as u32).to_le_bytes());
        }
        let encoding = if self.values.is_plain {
            body.extend(std::mem::take(&mut self.values.plain));
            Encoding::PLAIN
        } else {
            let width = self.values.entries.len().next_power_of_two().ilog2();
            body.push(width as u8);
            write_hybrid(&self.values.indexes, width as usize, &mut body);
            Encoding::RLE_DICTIONARY
        };
        let page = Page::DataPage {
            buf: compressed(&body)?,
            num_values: std::mem::take(&mut self.page_rows) as u32,
            encoding,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        self.pages.push(CompressedPage::new(page, body.len()));
        self.levels.clear();
        self.values.indexes.clear();
        Ok(())
    }

    fn end_dictionary(&mut self) -> Result<()> {
        let EncodedValues { dictionary, entries, .. } = std::mem::take(&mut self.values);
        self.values.is_plain = true;
        let (buf, num_values) = (compressed(&dictionary)?, entries.len() as u32);
        let page = Page::DictionaryPage { buf, num_values, encoding: Encoding::PLAIN, is_sorted: false };
        self.pages.insert(0, CompressedPage::new(page, dictionary.len()));
        Ok(())
    }

    fn pages_bytes(&self) -> usize {
        self.pages.iter().map(|page| HEADER_BYTES_MAX + page.compressed_size()).sum()
    }

    /// Returns the approximate size of the chunk so far. Unlike its memory, that does not depend on allocations.
    pub fn encoded_bytes(&self) -> usize {
        self.pages_bytes() + self.values.dictionary.len() + self.values.plain.len()
    }

    /// Returns the approximate size of the writer's buffers.
    pub fn memory_bytes(&self) -> usize {
        let EncodedValues { dictionary, entries, indexes, plain, .. } = &self.values;
        self.pages_bytes()
            + self.encoder.memory_bytes()
            + (self.levels.capacity() + indexes.capacity()) * size_of::<u16>()
            + dictionary.capacity()
            + entries.allocation_size()
            + plain.len()
    }

    /// Returns the chunk's bytes, and its metadata with offsets into them.
    pub fn finish(mut self) -> Result<(Bytes, ColumnChunkMetaData)> {
        if self.page_rows > 0 {
            self.end_page()?;
        }
        if !self.values.is_plain {
            self.end_dictionary()?;
        }
        let runs = self.pages.chunk_by(|one, other| one.encoding() == other.encoding());
        let page_counts = Vec::from_iter(runs.map(|run| PageEncodingStats {
            page_type: run[0].page_type(),
            encoding: run[0].encoding(),
            count: run.len() as i32,
        }));
        let histogram = self.is_optional().then(|| vec![self.nulls as i64, (self.rows - self.nulls) as i64].into());
        let mut out = TrackedWrite::new(Vec::with_capacity(self.pages_bytes()));
        let (mut data_offset, mut uncompressed) = (0, 0);
        for page in self.pages {
            let written = SerializedPageWriter::new(&mut out).write_page(page)?;
            uncompressed += written.uncompressed_size;
            if written.page_type == PageType::DICTIONARY_PAGE {
                data_offset = out.bytes_written();
            }
        }
        let metadata = ColumnChunkMetaData::builder(self.leaf)
            .set_compression(Compression::SNAPPY)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_page_encoding_stats(page_counts)
            .set_num_values(self.rows as i64)
            .set_total_compressed_size(out.bytes_written() as i64)
            .set_total_uncompressed_size(uncompressed as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(data_offset as i64)
            .set_definition_level_histogram(histogram);
        Ok((out.into_inner()?.into(), self.encoder.add_statistics(metadata, self.nulls as u64).build()?))
    }
}

/// Compresses a page, and releases the spare capacity of its buffer.
fn compressed(body: &[u8]) -> Result<Bytes> {
    Ok(Codec::Snappy.compress(body)?.into_boxed_slice().into())
}
