//! Numbers the groups of a scan in the order of their first rows.

use super::{group_keys, key_column};
use crate::sort::KeyList;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, RecordBatch, StringArray};
use arrow_schema::ArrowError;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use quipu_calc::windows::WindowScan;
use std::hash::BuildHasher;

/// The memory overhead in bytes of one group, excluding the group's key.
const GROUP_BYTES: usize = 48;
/// The number of recently seen int keys that are found without hashing.
const RECENT_INTS: usize = 4096;
/// A key that is shorter than this is stored in its entry of the hash table.
const INLINE_BYTES: usize = 16;
/// The key of null, which is neither an int nor UTF-8.
const NULL: &[u8] = &[0xff];

#[derive(Default)]
pub(super) struct ScanGroups {
    hasher: RandomState,
    /// The groups with short keys. Each key is followed by a set bit, which marks its length.
    short: HashTable<([u8; INLINE_BYTES], u32)>,
    /// For each other group, the hash of its key, the key's index in `keys`, and the group's number.
    long: HashTable<(u64, u32, u32)>,
    keys: KeyList,
    /// A direct-mapped cache of int keys with their groups.
    recent: Vec<(i64, u32)>,
    bytes: usize,
}

impl ScanGroups {
    pub(super) fn len(&self) -> usize {
        self.short.len() + self.long.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the group of each row, adding any new groups.
    pub(super) fn numbers(&mut self, scan: &WindowScan, batch: &RecordBatch) -> Result<Vec<u32>, ArrowError> {
        if scan.keys.is_empty() {
            return Ok(vec![self.number(NULL); batch.num_rows()]);
        }
        if scan.keys.len() == 1 {
            let column = key_column(scan, batch, scan.keys.start);
            if let Some(texts) = column.as_string_opt::<i32>() {
                return Ok(self.text_numbers(texts));
            }
            if let Some(ints) = column.as_primitive_opt::<Int64Type>() {
                // A slot starts with a key that belongs to another slot, and so matches nothing.
                self.recent.extend((self.recent.len()..RECENT_INTS).map(|slot| (slot as i64 + 1, 0)));
                if column.null_count() == 0 {
                    return Ok(ints.values().iter().map(|int| self.int_number(*int)).collect());
                }
                let number = |int| if let Some(int) = int { self.int_number(int) } else { self.number(NULL) };
                return Ok(ints.iter().map(number).collect());
            }
        }
        Ok(group_keys(scan, batch)?.iter().map(|key| self.number(key.data())).collect())
    }

    fn text_numbers(&mut self, texts: &StringArray) -> Vec<u32> {
        let (bytes, nulls) = (texts.value_data(), texts.nulls());
        let number = |(row, ends): (usize, &[i32])| {
            if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                return self.number(NULL);
            }
            let (rest, len) = (&bytes[ends[0] as usize..], (ends[1] - ends[0]) as usize);
            match rest.first_chunk() {
                Some(head) if len < INLINE_BYTES => self.short_number(u128::from_le_bytes(*head), len),
                _ => self.number(&rest[..len]),
            }
        };
        texts.value_offsets().windows(2).enumerate().map(number).collect()
    }

    #[inline(always)]
    fn int_number(&mut self, key: i64) -> u32 {
        let slot = key as usize % RECENT_INTS;
        if self.recent[slot].0 != key {
            self.recent[slot] = (key, self.short_number(key.cast_unsigned().into(), size_of::<i64>()));
        }
        self.recent[slot].1
    }

    /// Returns the group whose key is the lowest `len` bytes of `head`.
    #[inline(always)]
    fn short_number(&mut self, head: u128, len: usize) -> u32 {
        let end = 1_u128 << (8 * len);
        let key = head & end.wrapping_sub(1) | end;
        match self.short.find(self.hasher.hash_one(key), |(own, _)| u128::from_le_bytes(*own) == key) {
            Some((_, group)) => *group,
            None => self.add_short(key, len),
        }
    }

    #[inline(never)]
    fn add_short(&mut self, key: u128, len: usize) -> u32 {
        let entry = (key.to_le_bytes(), self.next_number(len));
        let hash = |(own, _): &(_, u32)| self.hasher.hash_one(u128::from_le_bytes(*own));
        self.short.insert_unique(hash(&entry), entry, hash);
        entry.1
    }

    fn number(&mut self, key: &[u8]) -> u32 {
        if key.len() < INLINE_BYTES {
            return self.short_number(key.iter().rfold(0, |head, byte| head << 8 | u128::from(*byte)), key.len());
        }
        let hash = self.hasher.hash_one(key);
        if let Some((.., group)) = self.long.find(hash, |(own, index, _)| *own == hash && self.keys.get(*index) == key)
        {
            return *group;
        }
        let group = self.next_number(key.len());
        self.long.insert_unique(hash, (hash, self.long.len() as u32, group), |(own, ..)| *own);
        self.keys.push(key);
        group
    }

    /// Counts the memory of a group that is about to be added, and returns its number.
    fn next_number(&mut self, key_bytes: usize) -> u32 {
        self.bytes += GROUP_BYTES + key_bytes;
        u32::try_from(self.len()).expect("the groups of a partition fit in memory")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_strings_are_numbered_by_first_row() {
        let text = |row: usize| match row % 4 {
            0 => None,
            1 => Some("\0".repeat(row % 19)),
            2 => Some("\u{1}".repeat(row % 19)),
            _ => Some(format!("é{:1$}", row % 1_001, 11 + row % 5)),
        };
        let texts = StringArray::from_iter((0..30_000).map(text).chain([text(3)])).slice(3, 29_998);
        let mut numbers = std::collections::HashMap::new();
        let expected = Vec::from_iter(texts.iter().map(|text| {
            let next = numbers.len() as u32;
            *numbers.entry(text).or_insert(next)
        }));
        assert_eq!(ScanGroups::default().text_numbers(&texts), expected);
    }
}
