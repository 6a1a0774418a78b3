//! Maps the keys of a lookup to its rows.

use crate::values::{append_key, whole_number};
use foldhash::quality::RandomState;
use hashbrown::HashTable;
use quipu_kernel::columns::bounds;
use quipu_kernel::prefetch::prefetch_line;
use quipu_spec::block::{Block, Column};
use std::hash::BuildHasher;
use std::hint::black_box;
use std::ops::Range;

/// The maximum size of the bitmap of [`DenseKeys`], in bits per key. Sparser keys use a hash table.
const BITS_PER_KEY: u64 = 64;
/// The longest key that fits in an [`Entry`] of 16 bytes.
const INLINE_BYTES: usize = 10;
/// The size of a batch of keys whose entries stay in the processor's cache.
const BATCH_BYTES: usize = 4096;
const PREFETCH_KEYS: usize = 16;

/// A map from lookup keys, encoded by [`crate::write_key`], to indexes that fit in 32 bits.
#[derive(Debug)]
pub enum KeyMap {
    /// Keys of any type.
    Hashed(HashedKeys),
    /// Distinct ints of a small range.
    Dense(DenseKeys),
}

/// A hash table of encoded keys.
#[derive(Debug, Default)]
pub struct HashedKeys {
    /// The hasher is randomly seeded, so that a crafted table cannot cause hash collisions.
    hasher: RandomState,
    entries: HashTable<Entry>,
    /// The concatenated bytes of the long keys.
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct Entry {
    key: StoredKey,
    value: u32,
}

#[derive(Debug)]
enum StoredKey {
    /// A short key, such as one int, which is compared without a second cache miss.
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    /// A part of [`HashedKeys::bytes`]. Its start is in little-endian order.
    Spilled { start: [u8; 7], len: u32 },
}

/// Encoded keys that are hashed and searched together, so that their cache misses overlap.
#[derive(Debug, Default)]
pub struct KeyBatch {
    bytes: Vec<u8>,
    /// The row of each key, and its range in `bytes`.
    keys: Vec<(usize, Range<usize>)>,
}

impl KeyBatch {
    /// Replaces the keys by those in the `columns` of the next `rows`. Returns false if no row is left.
    pub fn fill(&mut self, block: &Block, columns: &[usize], rows: &mut impl Iterator<Item = usize>) -> bool {
        self.bytes.clear();
        self.keys.clear();
        while self.bytes.len() < BATCH_BYTES
            && let Some(row) = rows.next()
        {
            let start = self.bytes.len();
            append_key(&mut self.bytes, block, columns, row);
            self.keys.push((row, start..self.bytes.len()));
        }
        !self.keys.is_empty()
    }

    /// Returns each row with its key.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.keys.iter().map(|(row, range)| (*row, &self.bytes[range.clone()]))
    }
}

impl Entry {
    /// Creates an entry, and appends a long `key` to `stored`.
    fn new(key: &[u8], value: usize, stored: &mut Vec<u8>) -> Self {
        let mut bytes = [0; INLINE_BYTES];
        let key = if let Some(own) = bytes.get_mut(..key.len()) {
            own.copy_from_slice(key);
            StoredKey::Inline { len: key.len() as u8, bytes }
        } else {
            let [start @ .., _] = (stored.len() as u64).to_le_bytes();
            stored.extend_from_slice(key);
            StoredKey::Spilled { start, len: key.len() as u32 }
        };
        Self { key, value: value as u32 }
    }

    /// Compares keys of one or two words without a call, whose wider loads would touch the next cache line.
    #[inline(always)]
    fn has_key(&self, key: &[u8], stored: &[u8]) -> bool {
        let own = self.key(stored);
        match key.len() {
            len if len != own.len() => false,
            8..=16 => own.first_chunk::<8>() == key.first_chunk() && own.last_chunk::<8>() == key.last_chunk(),
            _ => own == key,
        }
    }

    #[inline(always)]
    fn key<'b>(&'b self, stored: &'b [u8]) -> &'b [u8] {
        match self.key {
            StoredKey::Inline { len, ref bytes } => &bytes[..len.into()],
            StoredKey::Spilled { start: [a, b, c, d, e, f, g], len } => {
                &stored[u64::from_le_bytes([a, b, c, d, e, f, g, 0]) as usize..][..len as usize]
            }
        }
    }
}

/// A set of int keys from a small range, stored as a bitmap. The number of set bits before a key's bit is the key's
/// rank.
#[derive(Debug)]
pub struct DenseKeys {
    low: i64,
    /// Each word of the bitmap, with the number of set bits in all earlier words.
    words: Vec<(u64, u32)>,
    /// The table row of each key, indexed by the key's rank. Empty if the table is sorted by ascending key, because
    /// each rank then equals the row number.
    rows: Vec<u32>,
}

impl Default for KeyMap {
    fn default() -> Self {
        Self::Hashed(HashedKeys::default())
    }
}

impl KeyMap {
    /// Maps each value of a column to its row. `None` unless the values are distinct ints of a small range.
    #[must_use]
    pub fn dense(column: &Column) -> Option<Self> {
        let (Column::Int(keys) | Column::Date(keys) | Column::Timestamp(keys)) = column else { return None };
        DenseKeys::from_ascending(keys).or_else(|| DenseKeys::from_unsorted(keys)).map(Self::Dense)
    }

    /// Inserts a key into a hashed map. If the key exists, returns its value and leaves it unchanged.
    pub fn insert(&mut self, key: &[u8], value: usize) -> Option<usize> {
        let Self::Hashed(HashedKeys { hasher, entries, bytes }) = self else { unreachable!("a dense map is complete") };
        let hash = hasher.hash_one(key);
        if let Some(entry) = entries.find(hash, |entry| entry.has_key(key, bytes)) {
            return Some(entry.value as usize);
        }
        let entry = Entry::new(key, value, bytes);
        entries.insert_unique(hash, entry, |entry| hasher.hash_one(entry.key(bytes)));
        None
    }

    /// Replaces the value of an existing key in a hashed map.
    pub fn replace(&mut self, key: &[u8], value: usize) {
        if let Self::Hashed(HashedKeys { hasher, entries, bytes }) = self
            && let Some(entry) = entries.find_mut(hasher.hash_one(key), |entry| entry.has_key(key, bytes))
        {
            entry.value = value as u32;
        }
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<usize> {
        match self {
            Self::Hashed(HashedKeys { hasher, entries, bytes }) => {
                entries.find(hasher.hash_one(key), |entry| entry.has_key(key, bytes)).map(|entry| entry.value as usize)
            }
            Self::Dense(map) => map.get(whole_number(key)?),
        }
    }

    /// Loads the part of a hashed map that [`Self::insert`] reads first for each key.
    pub fn prefetch(&self, batch: &KeyBatch) {
        if let Self::Hashed(keys) = self {
            black_box(keys.candidates(batch));
        }
    }

    /// Appends the result of [`Self::get`] for each key to `values`.
    pub fn get_all(&self, batch: &KeyBatch, values: &mut Vec<Option<u32>>) {
        let exact = |key| self.get(key).map(|value| value as u32);
        let Self::Hashed(keys) = self else { return values.extend(batch.iter().map(|(_, key)| exact(key))) };
        let (candidates, stored) = (keys.candidates(batch), &keys.bytes);
        let first_bytes = Vec::from_iter(candidates.iter().map(|entry| entry.map(|entry| entry.key(stored).as_ptr())));
        values.extend(batch.iter().zip(candidates).zip(PREFETCH_KEYS..).map(|(((_, key), candidate), later)| {
            if let Some(Some(first)) = first_bytes.get(later) {
                prefetch_line(first.addr());
            }
            let entry = candidate?;
            if entry.has_key(key, stored) { Some(entry.value) } else { exact(key) }
        }));
    }

    /// Returns a lower bound on the [memory](Self::memory_bytes) of a hashed map with `count` keys.
    #[must_use]
    pub fn least_bytes(count: usize) -> u64 {
        ((count / 7 * 8).next_power_of_two() * size_of::<Entry>() * 3 / 2) as u64
    }

    /// Makes space for `count` more keys in a hashed map.
    pub fn reserve(&mut self, count: usize) {
        if let Self::Hashed(HashedKeys { hasher, entries, bytes }) = self {
            entries.reserve(count, |entry| hasher.hash_one(entry.key(bytes)));
        }
    }

    /// Returns the memory to charge for the map.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        (match self {
            // A hash table needs 1.5 times its new size while it grows.
            Self::Hashed(keys) => keys.entries.allocation_size() * 3 / 2 + keys.bytes.len(),
            Self::Dense(map) => size_of_val(&*map.words) + size_of_val(&*map.rows),
        }) as u64
    }
}

impl HashedKeys {
    /// Returns the first entry that may have each key, without reading it.
    fn candidates(&self, batch: &KeyBatch) -> Vec<Option<&Entry>> {
        let hashes = Vec::from_iter(batch.iter().map(|(_, key)| self.hasher.hash_one(key)));
        hashes.iter().map(|hash| self.entries.find(*hash, |_| true)).collect()
    }
}

impl DenseKeys {
    /// Returns an empty bitmap for keys from `low` to `high`, or `None` if that range is too wide for `count` keys.
    fn spanning((low, high): (i64, i64), count: usize) -> Option<Self> {
        let range = Some(high.abs_diff(low)).filter(|range| *range < BITS_PER_KEY * count as u64)?;
        Some(Self { low, words: vec![(0, 0); range as usize / 64 + 1], rows: Vec::new() })
    }

    /// Builds the bitmap in one pass, keeping the current word in a register. Returns `None` unless the keys strictly
    /// ascend.
    fn from_ascending(keys: &[i64]) -> Option<Self> {
        let (&low, later) = keys.split_first()?;
        let mut map = Self::spanning((low, *keys.last()?), keys.len())?;
        let (mut previous, mut word, mut bits) = (low, 0, 1);
        for &key in later {
            if key <= previous {
                return None;
            }
            let offset = key.wrapping_sub(low).cast_unsigned();
            if offset as usize / 64 != word {
                map.words.get_mut(word)?.0 = bits;
                (word, bits) = (offset as usize / 64, 0);
            }
            (previous, bits) = (key, bits | 1 << (offset % 64));
        }
        map.words.get_mut(word)?.0 = bits;
        map.count_ranks();
        Some(map)
    }

    fn from_unsorted(keys: &[i64]) -> Option<Self> {
        let mut map = Self::spanning(bounds(keys), keys.len())?;
        for offset in keys.iter().map(|key| key.abs_diff(map.low)) {
            map.words[offset as usize / 64].0 |= 1 << (offset % 64);
        }
        if map.count_ranks() != keys.len() {
            return None;
        }
        let mut rows = vec![0; keys.len()];
        for (row, key) in keys.iter().enumerate() {
            rows[map.get(*key)?] = row as u32;
        }
        Some(Self { rows, ..map })
    }

    /// Stores with each word the number of set bits in earlier words. Returns the total.
    fn count_ranks(&mut self) -> usize {
        let mut count = 0;
        for (bits, before) in &mut self.words {
            (*before, count) = (count, count + bits.count_ones());
        }
        count as usize
    }

    /// Returns the row of a key.
    #[inline]
    #[must_use]
    pub fn get(&self, key: i64) -> Option<usize> {
        let offset = usize::try_from(key.checked_sub(self.low)?).ok()?;
        let ((bits, before), bit) = (*self.words.get(offset / 64)?, 1 << (offset % 64));
        let rank = (before + (bits & (bit - 1)).count_ones()) as usize;
        (bits & bit != 0).then(|| self.rows.get(rank).map_or(rank, |row| *row as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_close_below_the_memory_of_a_map() {
        assert_eq!(size_of::<Entry>(), 16);
        for count in [1, 7, 8, 896, 897, 100_000] {
            let mut map = KeyMap::default();
            map.reserve(count);
            assert!((KeyMap::least_bytes(count)..3 * KeyMap::least_bytes(count) + 500).contains(&map.memory_bytes()));
        }
    }

    #[test]
    fn batch_finds_present_keys_behind_colliding_ones() {
        let texts = Column::String((0..30_000).map(|row: usize| format!("{row}{:1$}", "", row % 20)).collect());
        let block = Block { len: texts.len(), columns: vec![texts], ..Block::default() };
        let (mut map, mut batch, mut values) = (KeyMap::default(), KeyBatch::default(), Vec::new());
        let mut rows = (0..block.len).filter(|row| row % 3 > 0);
        while batch.fill(&block, &[0], &mut rows) {
            batch.iter().for_each(|(row, key)| _ = map.insert(key, row));
        }
        let mut rows = 0..block.len;
        while batch.fill(&block, &[0], &mut rows) {
            map.get_all(&batch, &mut values);
        }
        assert!(values == Vec::from_iter((0..block.len).map(|row| (row % 3 > 0).then_some(row as u32))));
    }

    #[test]
    fn dense_map_accepts_any_key_order() {
        for keys in [vec![7], vec![-3, 0, 60, 61, 200], vec![1, 190, 2], vec![9, 5, 1], vec![i64::MAX - 1, i64::MAX]] {
            let Some(KeyMap::Dense(map)) = KeyMap::dense(&Column::Int(keys.clone())) else { panic!("{keys:?}") };
            for key in (-9..300).chain([i64::MIN, i64::MAX]) {
                assert_eq!(map.get(key), keys.iter().position(|own| *own == key), "{key} in {keys:?}");
            }
        }
        for keys in [vec![], vec![1, 1], vec![1, 2, 2, 3], vec![0, 1 << 40, 1 << 41, 1], vec![i64::MIN, i64::MAX]] {
            assert!(KeyMap::dense(&Column::Int(keys.clone())).is_none(), "{keys:?}");
        }
    }
}
