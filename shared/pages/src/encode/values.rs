//! The interface between the writer of pages and the encoders of each type.

use arrow_array::Array;
use parquet::file::metadata::ColumnChunkMetaDataBuilder;
use std::ops::Range;

/// A chunk's dictionary, and the values of its current page.
#[derive(Default)]
pub(super) struct EncodedValues {
    /// The body of the dictionary page.
    pub(super) dictionary: Vec<u8>,
    /// The limit on the dictionary's bytes keeps this below 2^16.
    pub(super) entries: u16,
    /// Whether the dictionary is full, so that values go to `plain` instead of `indexes`.
    pub(super) is_plain: bool,
    pub(super) indexes: Vec<u16>,
    pub(super) plain: Vec<u8>,
}

/// Encodes the non-null values of one column chunk, and collects their statistics.
pub(super) trait ValueEncoder: Send {
    /// Returns how many of the first values of `rows` fill `bytes` in the plain encoding: at least one, and possibly more
    /// than there are.
    fn count_within(&self, array: &dyn Array, rows: Range<usize>, bytes: usize) -> usize;

    fn push(&mut self, array: &dyn Array, rows: Range<usize>, out: &mut EncodedValues);

    /// Frees the hash table, after which only plain values are pushed.
    fn drop_dictionary(&mut self);

    fn memory_bytes(&self) -> usize;

    fn add_statistics(&self, chunk: ColumnChunkMetaDataBuilder, nulls: u64) -> ColumnChunkMetaDataBuilder;
}
