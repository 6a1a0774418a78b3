//! Writes a column chunk of decimals. Its pages end where the `parquet` crate ends them, because `--verify` compares
//! the bytes that workers of different releases have encoded.

use super::hybrid::write_hybrid;
use crate::Codec;
use arrow_array::{Array, Decimal128Array};
use bytes::Bytes;
use foldhash::fast::RandomState;
use parquet::basic::{Compression, Encoding, PageType};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, PageEncodingStats};
use parquet::file::statistics::{Statistics, ValueStatistics};
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;
use std::collections::HashMap;
use std::ops::Range;

const VALUE_BYTES: usize = size_of::<i128>();
/// A page ends once it has this many rows.
const PAGE_ROWS: usize = 20_000;
/// Once the dictionary has this many entries, later pages are plain.
const DICTIONARY_ENTRIES: usize = 4096;
/// In an array that mixes nulls and values, those two limits are checked at this interval.
const MIXED_ROWS: usize = 1024;

/// Encodes one chunk of a flat, optional column of 16-byte decimals, with Snappy and version 1 pages.
pub struct DecimalChunkWriter {
    leaf: ColumnDescPtr,
    /// The index of each dictionary entry.
    dictionary: HashMap<i128, u16, RandomState>,
    is_plain: bool,
    /// The current page's definition levels, and its dictionary indexes or plain values.
    levels: Vec<u16>,
    indexes: Vec<u16>,
    plain: Vec<[u8; VALUE_BYTES]>,
    pages: Vec<CompressedPage>,
    /// The least and the greatest value.
    bounds: [i128; 2],
    rows: usize,
    nulls: usize,
}

impl DecimalChunkWriter {
    /// Creates a writer for a column of decimals. Returns `None` if they have another layout.
    pub fn new(leaf: &ColumnDescPtr) -> Option<Self> {
        let layout = (leaf.type_length(), leaf.max_def_level(), leaf.max_rep_level());
        (layout == (VALUE_BYTES as i32, 1, 0)).then(|| Self {
            leaf: leaf.clone(),
            dictionary: HashMap::default(),
            is_plain: false,
            levels: Vec::new(),
            indexes: Vec::new(),
            plain: Vec::new(),
            pages: Vec::new(),
            bounds: [i128::MAX, i128::MIN],
            rows: 0,
            nulls: 0,
        })
    }

    /// Appends the rows of `array`.
    pub fn write(&mut self, array: &Decimal128Array) -> Result<()> {
        let split = |rows: Range<usize>, len| rows.clone().step_by(len).map(move |at| at..rows.end.min(at + len));
        let is_mixed = array.nulls().is_some() && array.null_count() < array.len();
        for batch in split(0..array.len(), if is_mixed { MIXED_ROWS } else { PAGE_ROWS }) {
            // Without nulls, a batch is long enough to overfill the dictionary, so it is split further.
            let may_overfill = array.nulls().is_none() && !self.is_plain;
            let len = if may_overfill { DICTIONARY_ENTRIES + 1 - self.dictionary.len() } else { batch.len() };
            for rows in split(batch, len) {
                self.push_rows(array, rows);
                let is_full = self.dictionary.len() >= DICTIONARY_ENTRIES;
                if self.levels.len() >= PAGE_ROWS || is_full != self.is_plain {
                    self.end_page()?;
                }
                self.is_plain = is_full;
            }
        }
        self.rows += array.len();
        self.nulls += array.null_count();
        Ok(())
    }

    fn push_rows(&mut self, array: &Decimal128Array, rows: Range<usize>) {
        let values = &array.values()[rows.clone()];
        if let Some(nulls) = array.nulls().map(|all| all.slice(rows.start, rows.len())) {
            self.levels.extend(nulls.iter().map(u16::from));
            self.push_values(&Vec::from_iter(nulls.valid_indices().map(|row| values[row])));
        } else {
            self.levels.resize(self.levels.len() + rows.len(), 1);
            self.push_values(values);
        }
    }

    fn push_values(&mut self, values: &[i128]) {
        self.bounds = values.iter().fold(self.bounds, |[low, high], value| [low.min(*value), high.max(*value)]);
        if self.is_plain {
            self.plain.extend(values.iter().map(|value| value.to_be_bytes()));
        } else {
            self.indexes.extend(values.iter().map(|value| {
                let next = self.dictionary.len() as u16;
                *self.dictionary.entry(*value).or_insert(next)
            }));
        }
    }

    fn end_page(&mut self) -> Result<()> {
        let mut levels = Vec::new();
        write_hybrid(&self.levels, 1, &mut levels);
        let mut body = [&(levels.len() as u32).to_le_bytes(), &levels[..], self.plain.as_flattened()].concat();
        if !self.is_plain {
            let width = self.dictionary.len().next_power_of_two().ilog2();
            body.push(width as u8);
            write_hybrid(&self.indexes, width as usize, &mut body);
        }
        let page = Page::DataPage {
            buf: compressed(&body)?,
            num_values: self.levels.len() as u32,
            encoding: if self.is_plain { Encoding::PLAIN } else { Encoding::RLE_DICTIONARY },
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        self.pages.push(CompressedPage::new(page, body.len()));
        self.levels.clear();
        self.indexes.clear();
        self.plain.clear();
        Ok(())
    }

    /// Returns the approximate size of the writer's buffers.
    pub fn memory_bytes(&self) -> usize {
        self.pages.iter().map(CompressedPage::compressed_size).sum::<usize>()
            + self.dictionary.capacity() * size_of::<(i128, u16)>()
            + (self.levels.capacity() + self.indexes.capacity()) * size_of::<u16>()
            + self.plain.capacity() * VALUE_BYTES
    }

    fn dictionary_page(&self) -> Result<CompressedPage> {
        let mut entries = vec![[0; VALUE_BYTES]; self.dictionary.len()];
        for (value, index) in &self.dictionary {
            entries[usize::from(*index)] = value.to_be_bytes();
        }
        let (buf, num_values) = (compressed(entries.as_flattened())?, entries.len() as u32);
        let page = Page::DictionaryPage { buf, num_values, encoding: Encoding::PLAIN, is_sorted: false };
        Ok(CompressedPage::new(page, entries.len() * VALUE_BYTES))
    }

    /// Returns the chunk's bytes, and its metadata with offsets into them.
    pub fn finish(mut self) -> Result<(Bytes, ColumnChunkMetaData)> {
        if !self.levels.is_empty() {
            self.end_page()?;
        }
        self.pages.insert(0, self.dictionary_page()?);
        let runs = self.pages.chunk_by(|one, other| one.encoding() == other.encoding());
        let page_counts = Vec::from_iter(runs.map(|run| PageEncodingStats {
            page_type: run[0].page_type(),
            encoding: run[0].encoding(),
            count: run.len() as i32,
        }));
        let mut out = TrackedWrite::new(Vec::with_capacity(self.memory_bytes()));
        let (mut data_offset, mut uncompressed) = (0, 0);
        for page in self.pages {
            let written = SerializedPageWriter::new(&mut out).write_page(page)?;
            uncompressed += written.uncompressed_size;
            if written.page_type == PageType::DICTIONARY_PAGE {
                data_offset = out.bytes_written();
            }
        }
        let [min, max] = self.bounds.map(|bound| (self.nulls < self.rows).then(|| bound.to_be_bytes().to_vec().into()));
        let statistics = ValueStatistics::new(min, max, None, Some(self.nulls as u64), false);
        let metadata = ColumnChunkMetaData::builder(self.leaf)
            .set_compression(Compression::SNAPPY)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_page_encoding_stats(page_counts)
            .set_num_values(self.rows as i64)
            .set_total_compressed_size(out.bytes_written() as i64)
            .set_total_uncompressed_size(uncompressed as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(data_offset as i64)
            .set_statistics(Statistics::FixedLenByteArray(statistics.with_backwards_compatible_min_max(true)))
            .set_definition_level_histogram(Some(vec![self.nulls as i64, (self.rows - self.nulls) as i64].into()));
        Ok((out.into_inner()?.into(), metadata.build()?))
    }
}

/// Compresses a page, and releases the spare capacity of its buffer.
fn compressed(body: &[u8]) -> Result<Bytes> {
    Ok(Codec::Snappy.compress(body)?.into_boxed_slice().into())
}
