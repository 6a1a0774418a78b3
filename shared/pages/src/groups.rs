//! Reads the row groups of a footer in one pass, and keeps only what a reader of pages needs.
//!
//! The scan accepts the usual fields in ascending order, and nothing that the `parquet` crate rejects. Any other footer
//! is left to that crate, which also words the errors. Field ids are those of `parquet.thrift`.

use super::layout::encoding_of;
use super::legacy::omits_dictionary_headers;
use super::thrift::schema_prefix;
use parquet::basic::{Compression, CompressionCodec, EncodingMask, Type};
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, ParquetMetaData, RowGroupMetaData};

// The types of Thrift's compact protocol.
const TRUE: u8 = 1;
const FALSE: u8 = 2;
const I16: u8 = 4;
const I32: u8 = 5;
const I64: u8 = 6;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;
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
    /// Splits a footer into its row groups and the unchecked footer of the same file without rows. The row groups are
    /// valid only if they [fit](Self::fit) that footer. Returns `None` for an unusual or damaged footer.
    pub fn scan(footer: &[u8]) -> Option<(Self, Vec<u8>)> {
        let head = schema_prefix(footer)?;
        let mut fields = Fields { rest: &footer[head.len()..], id: 2 };
        let mut all = Self { rows: fields.integer(3, I64)?, groups: Vec::new() };
        fields.list(4, STRUCT, |fields| {
            let columns = all.groups.last().map_or(COLUMNS_GUESS, |(_, chunks)| chunks.len());
            fields.structure(|fields| group(fields, columns)).map(|group| all.groups.push(group))
        })?;
        Some((all, [head, NO_ROWS, fields.rest].concat()))
    }

    /// Returns whether the scanned chunks have the types of `file`, and need no correction of their sizes.
    pub fn fit(&self, file: &FileMetaData) -> bool {
        let types = || file.schema_descr().columns().iter().map(|column| column.physical_type());
        self.groups.iter().all(|(_, chunks)| chunks.iter().map(|chunk| chunk.physical_type).eq(types()))
            && !file.created_by().is_some_and(omits_dictionary_headers)
    }
}

fn group(fields: &mut Fields<'_>, columns: usize) -> Option<(i64, Vec<ChunkFacts>)> {
    let mut chunks = Vec::with_capacity(columns);
    fields.list(1, STRUCT, |fields| fields.structure(chunk).map(|chunk| chunks.push(chunk)))?;
    fields.integer(2, I64)?;
    let rows = fields.integer(3, I64)?;
    // The sorting columns.
    fields.list(4, STRUCT, |fields| fields.structure(|own| own.integer(1, I32).and(own.flag(2)).and(own.flag(3))));
    fields.skip_integers([(5, I64), (6, I64), (7, I16)]);
    Some((rows, chunks))
}

fn chunk(fields: &mut Fields<'_>) -> Option<ChunkFacts> {
    fields.integer(2, I64)?;
    let chunk = fields.field(3, STRUCT, |fields| fields.structure(column_metadata))?;
    // The locations of the page indexes.
    fields.skip_integers([(4, I64), (5, I32), (6, I64), (7, I32)]);
    Some(chunk)
}

fn column_metadata(fields: &mut Fields<'_>) -> Option<ChunkFacts> {
    let ty = fields.integer(1, I32)?;
    let physical_type = *Type::VARIANTS.iter().find(|known| **known as i64 == ty)?;
    let mut encodings = EncodingMask::default();
    fields.list(2, I32, |fields| encoding_of(fields.zigzag()?).map(|encoding| encodings.insert(encoding)))?;
    fields.list(3, BINARY, Fields::binary);
    let codec = fields.integer(4, I32)?;
    let codec = Compression::from(*CompressionCodec::VARIANTS.iter().find(|known| **known as i64 == codec)?);
    let values = fields.integer(5, I64)?;
    let uncompressed = fields.integer(6, I64)?;
    let len = fields.integer(7, I64)?.cast_unsigned();
    let data = fields.integer(9, I64)?;
    fields.integer(10, I64);
    // Some writers store 0 for "no dictionary".
    let dictionary = fields.integer(11, I64).filter(|offset| *offset != 0);
    fields.field(12, STRUCT, |fields| fields.structure(|fields| check_statistics(fields, physical_type)));
    // The counts of pages by encoding, the Bloom filter's location, and the size statistics.
    fields.list(13, STRUCT, |fields| fields.structure(|own| (1..4).try_for_each(|id| own.integer(id, I32).map(drop))));
    fields.skip_integers([(14, I64), (15, I32)]);
    fields.field(16, STRUCT, |fields| {
        fields.structure(|sizes| {
            sizes.integer(1, I64);
            sizes.list(2, I64, Fields::varint);
            sizes.list(3, I64, Fields::varint);
            Some(())
        })
    });
    let (start, has_dictionary) = (dictionary.unwrap_or(data).cast_unsigned(), dictionary.is_some());
    Some(ChunkFacts { start, len, uncompressed, values, encodings, codec, has_dictionary, physical_type })
}

fn check_statistics(fields: &mut Fields<'_>, ty: Type) -> Option<()> {
    let width = match ty {
        Type::BOOLEAN => Some(1),
        Type::INT32 | Type::FLOAT => Some(4),
        Type::INT64 | Type::DOUBLE => Some(8),
        Type::INT96 => Some(12),
        Type::BYTE_ARRAY | Type::FIXED_LEN_BYTE_ARRAY => None,
    };
    let bound = |fields: &mut Fields<'_>| fields.binary().filter(|len| width.is_none_or(|width| width == *len));
    fields.field(1, BINARY, bound);
    fields.field(2, BINARY, bound);
    let nulls = fields.integer(3, I64).unwrap_or(0);
    fields.integer(4, I64);
    fields.field(5, BINARY, bound);
    fields.field(6, BINARY, bound);
    fields.flag(7);
    fields.flag(8);
    let nans = fields.integer(9, I64).unwrap_or(0);
    (nulls >= 0 && nans >= 0).then_some(())
}

/// A reader that is asked for each expected field in turn, which is faster than dispatching on field ids.
struct Fields<'a> {
    rest: &'a [u8],
    /// The id of the last field that was read from the current structure.
    id: u8,
}

impl Fields<'_> {
    /// Reads the next field if it has this id and type. Callers may ignore the result for an optional field, because an
    /// invalid value discards the remaining bytes, so that the enclosing structure has no end.
    #[inline(always)]
    fn field<T>(&mut self, id: u8, ty: u8, value: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.rest = self.rest.strip_prefix(&[(id - self.id) << 4 | ty])?;
        let value = value(self);
        if value.is_none() {
            self.rest = &[];
        }
        self.id = id;
        value
    }

    #[inline(always)]
    fn integer(&mut self, id: u8, ty: u8) -> Option<i64> {
        self.field(id, ty, Self::zigzag)
    }

    fn skip_integers<const N: usize>(&mut self, fields: [(u8, u8); N]) {
        for (id, ty) in fields {
            self.integer(id, ty);
        }
    }

    fn flag(&mut self, id: u8) -> Option<bool> {
        self.field(id, TRUE, |_| Some(true)).or_else(|| self.field(id, FALSE, |_| Some(false)))
    }

    fn list<T>(&mut self, id: u8, ty: u8, mut element: impl FnMut(&mut Self) -> Option<T>) -> Option<()> {
        self.field(id, LIST, |fields| {
            let short_count = fields.rest.split_off_first().filter(|head| *head & 0x0f == ty)? >> 4;
            let count = if short_count == 15 { fields.varint()? } else { short_count.into() };
            (0..count).try_for_each(|_| element(fields).map(drop))
        })
    }

    /// Reads a structure, and fails if `read` leaves any of its fields.
    fn structure<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.id = 0;
        let value = read(self)?;
        self.rest = self.rest.strip_prefix(&[0])?;
        Some(value)
    }

    /// Skips a string, and returns its length.
    fn binary(&mut self) -> Option<usize> {
        let len = usize::try_from(self.varint()?).ok()?;
        self.rest.split_off(..len).map(<[u8]>::len)
    }

    fn zigzag(&mut self) -> Option<i64> {
        self.varint().map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for (at, byte) in self.rest.iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * at);
            if *byte < 0x80 {
                self.rest = &self.rest[at + 1..];
                return Some(value);
            }
        }
        None
    }
}
