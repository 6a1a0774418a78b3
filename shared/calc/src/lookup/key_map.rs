//! Maps the keys of a lookup to its rows.

use super::keys::whole_number;
use foldhash::quality::RandomState;
use hashbrown::HashTable;
use quipu_kernel::columns::bounds;
use quipu_kernel::prefetch::prefetch_line;
use quipu_spec::block::Column;
use std::hash::BuildHasher;

/// The maximum size of the bitmap of [`DenseKeys`], in bits per key. Sparser keys use a hash table.
const BITS_PER_KEY: u64 = 64;

/// A map from lookup keys, encoded by [`super::keys::write_key`], to indexes that fit in 32 bits.
#[derive(Debug)]
pub(super) enum KeyMap {
    Hashed(HashedKeys),
    Dense(DenseKeys),
}

#[derive(Debug, Default)]
pub(super) struct HashedKeys {
    /// The hasher is randomly seeded, so that a crafted table cannot cause hash collisions.
    hasher: RandomState,
    entries: HashTable<Entry>,
    /// The concatenated bytes of all keys.
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct Entry {
    start: usize,
    len: u32,
    value: u32,
}

impl Entry {
    fn key<'b>(&self, bytes: &'b [u8]) -> &'b [u8] {
        &bytes[self.start..][..self.len as usize]
    }
}

/// A set of int keys from a small range, stored as a bitmap. The number of set bits before a key's bit is the key's
/// rank.
#[derive(Debug)]
pub(super) struct DenseKeys {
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
    pub(super) fn dense(column: &Column) -> Option<Self> {
        let (Column::Int(keys) | Column::Date(keys) | Column::Timestamp(keys)) = column else { return None };
        DenseKeys::from_ascending(keys).or_else(|| DenseKeys::from_unsorted(keys)).map(Self::Dense)
    }

    /// Inserts a key into a hashed map. If the key exists, returns its value and leaves it unchanged.
    pub(super) fn insert(&mut self, key: &[u8], value: usize) -> Option<usize> {
        let Self::Hashed(HashedKeys { hasher, entries, bytes }) = self else { unreachable!("a dense map is complete") };
        let hash = hasher.hash_one(key);
        if let Some(entry) = entries.find(hash, |entry| entry.key(bytes) == key) {
            return Some(entry.value as usize);
        }
        let entry = Entry { start: bytes.len(), len: key.len() as u32, value: value as u32 };
        bytes.extend_from_slice(key);
        entries.insert_unique(hash, entry, |entry| hasher.hash_one(entry.key(bytes)));
        None
    }

    /// Replaces the value of an existing key in a hashed map.
    pub(super) fn replace(&mut self, key: &[u8], value: usize) {
        if let Self::Hashed(HashedKeys { hasher, entries, bytes }) = self
            && let Some(entry) = entries.find_mut(hasher.hash_one(key), |entry| entry.key(bytes) == key)
        {
            entry.value = value as u32;
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<usize> {
        match self {
            Self::Hashed(HashedKeys { hasher, entries, bytes }) => {
                entries.find(hasher.hash_one(key), |entry| entry.key(bytes) == key).map(|entry| entry.value as usize)
            }
            Self::Dense(map) => map.get(whole_number(key)?),
        }
    }

    /// Appends the result of [`Self::get`] for each key to `values`. The keys are the parts of `bytes` between
    /// consecutive `bounds`.
    ///
    /// Each step is a loop of its own, so that the cache misses of its keys overlap.
    pub(super) fn get_all(&self, bytes: &[u8], bounds: &[usize], values: &mut Vec<Option<u32>>) {
        let keys = bounds.windows(2).map(|ends| &bytes[ends[0]..ends[1]]);
        let exact = |key| self.get(key).map(|value| value as u32);
        let Self::Hashed(HashedKeys { hasher, entries, bytes: stored }) = self else {
            return values.extend(keys.map(exact));
        };
        let hashes = Vec::from_iter(keys.clone().map(|key| hasher.hash_one(key)));
        let candidates = Vec::from_iter(hashes.iter().map(|hash| entries.find(*hash, |_| true)));
        for entry in candidates.iter().flatten() {
            prefetch_line(stored.as_ptr().wrapping_add(entry.start).addr());
        }
        values.extend(keys.zip(candidates).map(|(key, candidate)| {
            let entry = candidate?;
            if entry.key(stored) == key { Some(entry.value) } else { exact(key) }
        }));
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        (match self {
            // A hash table needs 1.5 times its new size while it grows.
            Self::Hashed(keys) => keys.entries.allocation_size() * 3 / 2 + keys.bytes.len(),
            Self::Dense(map) => size_of_val(&*map.words) + size_of_val(&*map.rows),
        }) as u64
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

    #[inline]
    pub(super) fn get(&self, key: i64) -> Option<usize> {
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
    fn batch_finds_present_keys_behind_colliding_ones() {
        let (mut map, mut bytes, mut bounds) = (KeyMap::default(), Vec::new(), vec![0]);
        for number in 0..30_000 {
            let key = number.to_string().repeat(1 + number % 5);
            if number % 3 > 0 {
                map.insert(key.as_bytes(), number);
            }
            bytes.extend(key.bytes());
            bounds.push(bytes.len());
        }
        let mut values = Vec::new();
        map.get_all(&bytes, &bounds, &mut values);
        let expected = bounds.windows(2).map(|ends| map.get(&bytes[ends[0]..ends[1]]).map(|value| value as u32));
        assert_eq!(values, Vec::from_iter(expected));
        assert!(values.iter().flatten().count() >= 20_000 && values.contains(&None));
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
