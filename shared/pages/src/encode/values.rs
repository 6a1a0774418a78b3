//! The interface between the writer of pages and the encoders of each type.

use arrow_array::Array;
use hashbrown::HashTable;
use parquet::file::metadata::ColumnChunkMetaDataBuilder;
use std::ops::Range;

/// A chunk's dictionary, and the values of its current page.
#[derive(Default)]
pub(super) struct EncodedValues {
    /// The body of the dictionary page.
    pub(super) dictionary: Vec<u8>,
    /// The index of each entry, by its hash. The limit on the dictionary's bytes keeps their number below 2^16.
    pub(super) entries: HashTable<u16>,
    /// Whether the dictionary is full, so that values go to `plain` instead of `indexes`.
    pub(super) is_plain: bool,
    pub(super) indexes: Vec<u16>,
    pub(super) plain: Vec<u8>,
}

/// Adds the next index to the `entries` of a dictionary, and returns it.
pub(super) fn add_entry(entries: &mut HashTable<u16>, hash_of: impl Fn(&u16) -> u64) -> u16 {
    /// A slot takes three bytes, so large steps cost less than hashing the entries at each doubling.
    const CAPACITIES: [usize; 2] = [224, 14_336];
    let len = entries.len();
    if let Some(capacity) = CAPACITIES.into_iter().find(|capacity| *capacity > len) {
        entries.reserve(capacity - len, &hash_of);
    }
    *entries.insert_unique(hash_of(&(len as u16)), len as u16, hash_of).get()
}

/// Encodes the non-null values of one column chunk, and collects their statistics.
pub(super) trait ValueEncoder: Send {
    /// Returns how many of the first values of `rows` fill `bytes` in the plain encoding: at least one, and possibly more
    /// than there are.
    fn count_within(&self, array: &dyn Array, rows: Range<usize>, bytes: usize) -> usize;

    fn push(&mut self, array: &dyn Array, rows: Range<usize>, out: &mut EncodedValues);

    fn memory_bytes(&self) -> usize {
        0
    }

    fn add_statistics(&self, chunk: ColumnChunkMetaDataBuilder, nulls: u64) -> ColumnChunkMetaDataBuilder;
}
