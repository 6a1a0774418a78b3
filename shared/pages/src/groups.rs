//! Reads the row groups of a footer in one pass, and keeps only what a reader of pages needs.
//!
//! The scan accepts the usual fields in ascending order, and nothing that the `parquet` crate rejects. Any other footer
//! is left to that crate, which also words the errors. Field ids are those of `parquet.thrift`.

use super::layout::encoding_of;
use super::legacy::{is_unordered, omits_dictionary_headers, without_bounds};
use super::statistics::StoredStatistics;
use super::thrift::{BINARY, I16, I32, I64, LIST, STRUCT, ThriftInput, schema_prefix};
use parquet::basic::{Compression, CompressionCodec, EncodingMask, Type};
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, ParquetMetaData, RowGroupMetaData};
use parquet::file::statistics::Statistics;

/// Fields 3 and 4 of a footer without rows: a count of 0, and an empty list of row groups.
const NO_ROWS: &[u8] = &[0x10 | I64, 0, 0x10 | LIST, STRUCT];
/// The number of chunks that are allocated for the first row group. Later ones follow the previous group.
const COLUMNS_GUESS: usize = 16;

/// The location and the encoding of a column chunk, as its footer declares them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ChunkFacts {
    /// The offset of the first page. It is `u64::MAX` for a chunk in another file.
    pub start: u64,
    /// The size in the file, in bytes.
    pub len: u64,
    /// The size after decompression, in bytes.
    pub uncompressed: i64,
    /// The number of values, including nulls.
    pub values: i64,
    /// The encodings of values and levels.
    pub encodings: EncodingMask,
    /// The codec of the pages.
    pub codec: Compression,
    pub(super) has_dictionary: bool,
    physical_type: Type,
    deferred: DeferredFields,
}

/// The positions of the fields that are decoded on demand, in bytes before the end of a scanned footer.
#[derive(Clone, Copy, Debug, Default)]
struct DeferredFields {
    /// 0 if the chunk has no statistics.
    statistics: u32,
    page_indexes: u32,
}

/// Positions are not compared, so that a scanned chunk equals the same chunk from the `parquet` crate.
impl PartialEq for DeferredFields {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl ChunkFacts {
    /// Returns the bounds and the null count of a chunk of the column `leaf`, which was [scanned](RowGroups::scan) from
    /// `footer`. Bounds in an unknown sort order are left out.
    pub fn statistics(&self, footer: &[u8], file: &FileMetaData, leaf: usize) -> Option<Statistics> {
        let mut fields = ThriftInput::new(&footer[footer.len() - self.deferred.statistics as usize..]);
        let all = fields.structure(|fields| StoredStatistics::read(fields, self.physical_type))?.decode();
        Some(if is_unordered(file, leaf) { without_bounds(&all) } else { all })
    }

    /// Like [`Self::statistics`], but returns the offset and the length of the column index and of the offset index.
    pub fn page_indexes(&self, footer: &[u8], file: &FileMetaData, leaf: usize) -> Option<[(i64, i32); 2]> {
        let mut fields = ThriftInput::after_field(3, &footer[footer.len() - self.deferred.page_indexes as usize..]);
        let offsets = (fields.integer_field(4, I64)?, fields.integer_field(5, I32)? as i32);
        let values = (fields.integer_field(6, I64)?, fields.integer_field(7, I32)? as i32);
        (!is_unordered(file, leaf)).then_some([values, offsets])
    }
}

impl From<&ColumnChunkMetaData> for ChunkFacts {
    fn from(chunk: &ColumnChunkMetaData) -> Self {
        let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset());
        Self {
            start: if chunk.file_path().is_some() { u64::MAX } else { start.cast_unsigned() },
            len: chunk.compressed_size().cast_unsigned(),
            uncompressed: chunk.uncompressed_size(),
            values: chunk.num_values(),
            encodings: *chunk.encodings_mask(),
            codec: chunk.compression(),
            has_dictionary: chunk.dictionary_page_offset().is_some(),
            physical_type: chunk.column_type(),
            deferred: DeferredFields::default(),
        }
    }
}

/// The row groups that a footer declares.
#[derive(Debug, PartialEq)]
pub struct RowGroups {
    /// The file's total number of rows.
    pub rows: i64,
    /// Each row group's number of rows, and its chunks.
    pub groups: Vec<(i64, Vec<ChunkFacts>)>,
}

impl From<&ParquetMetaData> for RowGroups {
    fn from(metadata: &ParquetMetaData) -> Self {
        let group = |group: &RowGroupMetaData| (group.num_rows(), group.columns().iter().map(Into::into).collect());
        Self { rows: metadata.file_metadata().num_rows(), groups: metadata.row_groups().iter().map(group).collect() }
    }
}

impl RowGroups {
    /// Splits a footer into its row groups and three parts that form the unchecked footer of the same file without rows.
    /// The row groups are valid only if they [fit](Self::fit) that footer. Returns `None` for an unusual or damaged
    /// footer. `known_head` is the first part from an earlier scan: an equal schema is not traversed again.
    pub fn scan<'f>(footer: &'f [u8], known_head: Option<&[u8]>) -> Option<(Self, [&'f [u8]; 3])> {
        let head = match known_head {
            Some(known) if footer.starts_with(known) => &footer[..known.len()],
            _ => schema_prefix(footer)?,
        };
        let mut fields = ThriftInput::after_field(2, &footer[head.len()..]);
        let mut all = Self { rows: fields.integer_field(3, I64)?, groups: Vec::new() };
        fields.list_field(4, STRUCT, |fields| {
            let columns = all.groups.last().map_or(COLUMNS_GUESS, |(_, chunks)| chunks.len());
            fields.structure(|fields| group(fields, columns)).map(|group| all.groups.push(group))
        })?;
        Some((all, [head, NO_ROWS, fields.rest]))
    }

    /// Returns whether the scanned chunks have the types of `file`, and need no correction of their sizes.
    pub fn fit(&self, file: &FileMetaData) -> bool {
        let types = || file.schema_descr().columns().iter().map(|column| column.physical_type());
        self.groups.iter().all(|(_, chunks)| chunks.iter().map(|chunk| chunk.physical_type).eq(types()))
            && !file.created_by().is_some_and(omits_dictionary_headers)
    }
}

fn group(fields: &mut ThriftInput<'_>, columns: usize) -> Option<(i64, Vec<ChunkFacts>)> {
    let mut chunks = Vec::with_capacity(columns);
    fields.list_field(1, STRUCT, |fields| fields.structure(chunk).map(|chunk| chunks.push(chunk)))?;
    fields.integer_field(2, I64)?;
    let rows = fields.integer_field(3, I64)?;
    // The sorting columns.
    fields.list_field(4, STRUCT, |fields| {
        fields.structure(|own| own.integer_field(1, I32).and(own.flag_field(2)).and(own.flag_field(3)))
    });
    fields.skip_integers([(5, I64), (6, I64), (7, I16)]);
    Some((rows, chunks))
}

fn chunk(fields: &mut ThriftInput<'_>) -> Option<ChunkFacts> {
    fields.integer_field(2, I64)?;
    let mut chunk = fields.field(3, STRUCT, |fields| fields.structure(column_metadata))?;
    chunk.deferred.page_indexes = fields.rest.len().try_into().ok()?;
    fields.skip_integers([(4, I64), (5, I32), (6, I64), (7, I32)]);
    Some(chunk)
}

fn column_metadata(fields: &mut ThriftInput<'_>) -> Option<ChunkFacts> {
    let ty = fields.integer_field(1, I32)?;
    let physical_type = *Type::VARIANTS.iter().find(|known| **known as i64 == ty)?;
    let mut encodings = EncodingMask::default();
    fields
        .list_field(2, I32, |fields| encoding_of(fields.integer().ok()?).map(|encoding| encodings.insert(encoding)))?;
    fields.list_field(3, BINARY, |fields| fields.binary().ok());
    let codec = fields.integer_field(4, I32)?;
    let codec = Compression::from(*CompressionCodec::VARIANTS.iter().find(|known| **known as i64 == codec)?);
    let values = fields.integer_field(5, I64)?;
    let uncompressed = fields.integer_field(6, I64)?;
    let len = fields.integer_field(7, I64)?.cast_unsigned();
    let data = fields.integer_field(9, I64)?;
    fields.integer_field(10, I64);
    // Some writers store 0 for "no dictionary".
    let dictionary = fields.integer_field(11, I64).filter(|offset| *offset != 0);
    let mut deferred = DeferredFields::default();
    fields.field(12, STRUCT, |fields| {
        deferred.statistics = fields.rest.len().try_into().ok()?;
        fields.structure(|fields| StoredStatistics::read(fields, physical_type).map(drop))
    });
    // The counts of pages by encoding, the Bloom filter's location, and the size statistics.
    fields.list_field(13, STRUCT, |fields| {
        fields.structure(|own| (1..4).try_for_each(|id| own.integer_field(id, I32).map(drop)))
    });
    fields.skip_integers([(14, I64), (15, I32)]);
    fields.field(16, STRUCT, |fields| {
        fields.structure(|sizes| {
            sizes.integer_field(1, I64);
            sizes.list_field(2, I64, |sizes| sizes.integer().ok());
            sizes.list_field(3, I64, |sizes| sizes.integer().ok());
            Some(())
        })
    });
    let (start, has_dictionary) = (dictionary.unwrap_or(data).cast_unsigned(), dictionary.is_some());
    Some(ChunkFacts { start, len, uncompressed, values, encodings, codec, has_dictionary, physical_type, deferred })
}
