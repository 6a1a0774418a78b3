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
/// The number of recently seen short text keys that are found without the hash table.
const RECENT_TEXTS: usize = 2048;
/// The key of null, which is neither an int nor UTF-8.
const NULL: &[u8] = &[0xff];

#[derive(Default)]
pub(super) struct ScanGroups {
    hasher: RandomState,
    /// The hash and the number of each group.
    table: HashTable<(u64, u32)>,
    keys: KeyList,
    /// A direct-mapped cache of int keys with their groups.
    recent: Vec<(i64, u32)>,
    /// The same for texts of up to 15 bytes, each of which is followed by a set bit, so that none is 0.
    recent_texts: Vec<(u128, u32)>,
    bytes: usize,
}

impl ScanGroups {
    pub(super) fn len(&self) -> usize {
        self.table.len()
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
        self.recent_texts.resize(RECENT_TEXTS, (0, 0));
        let (bytes, nulls) = (texts.value_data(), texts.nulls());
        let number = |(row, ends): (usize, &[i32])| {
            if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                return self.number(NULL);
            }
            let (rest, len) = (&bytes[ends[0] as usize..], (ends[1] - ends[0]) as usize);
            let Some(head) = rest.first_chunk::<16>().filter(|head| len < head.len()) else {
                return self.number(&rest[..len]);
            };
            let end = 1_u128 << (8 * len);
            let key = u128::from_le_bytes(*head) & end.wrapping_sub(1) | end;
            let hash = (key as u64 ^ ((key >> 64) as u64).rotate_left(21)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let slot = (hash >> (u64::BITS - RECENT_TEXTS.ilog2())) as usize;
            if self.recent_texts[slot].0 != key {
                self.recent_texts[slot] = (key, self.number(&rest[..len]));
            }
            self.recent_texts[slot].1
        };
        texts.value_offsets().windows(2).enumerate().map(number).collect()
    }

    #[inline(always)]
    fn int_number(&mut self, key: i64) -> u32 {
        let slot = key as usize % RECENT_INTS;
        if self.recent[slot].0 != key {
            self.recent[slot] = (key, self.number(&key.to_le_bytes()));
        }
        self.recent[slot].1
    }

    fn number(&mut self, key: &[u8]) -> u32 {
        let hash = self.hasher.hash_one(key);
        if let Some((_, group)) = self.table.find(hash, |(own, group)| *own == hash && self.keys.get(*group) == key) {
            return *group;
        }
        let group = u32::try_from(self.table.len()).expect("the groups of a partition fit in memory");
        self.table.insert_unique(hash, (hash, group), |(own, _)| *own);
        self.keys.push(key);
        self.bytes += GROUP_BYTES + key.len();
        group
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_cache_does_not_change_group_numbers() {
        let text = |row: usize| match row % 4 {
            0 => None,
            1 => Some("\0".repeat(row % 19)),
            2 => Some("\u{1}".repeat(row % 19)),
            _ => Some(format!("{:1$}", row % 1_001, 13 + row % 5)),
        };
        let (texts, mut plain) =
            (StringArray::from_iter((0..30_000).map(text)).slice(3, 29_997), ScanGroups::default());
        let expected = Vec::from_iter(texts.iter().map(|text| plain.number(text.map_or(NULL, str::as_bytes))));
        assert_eq!(ScanGroups::default().text_numbers(&texts), expected);
    }
}
