//! Numbers the groups of a scan in the order of their first rows.

use super::{group_keys, key_column};
use crate::sort::KeyList;
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_schema::ArrowError;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use quipu_calc::windows::WindowScan;
use std::hash::BuildHasher;

/// The memory overhead in bytes of one group, excluding the group's key.
const GROUP_BYTES: usize = 48;
/// The number of recently seen int keys that are found without hashing.
const RECENT_INTS: usize = 4096;

#[derive(Default)]
pub(super) struct ScanGroups {
    hasher: RandomState,
    /// The hash and the number of each group.
    table: HashTable<(u64, u32)>,
    keys: KeyList,
    /// A direct-mapped cache of int keys with their groups.
    recent: Vec<(i64, u32)>,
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
        /// The key of null, which is neither an int nor UTF-8.
        const NULL: &[u8] = &[0xff];
        if scan.keys.is_empty() {
            return Ok(vec![self.number(NULL); batch.num_rows()]);
        }
        if scan.keys.len() == 1 {
            let column = key_column(scan, batch, scan.keys.start);
            if let Some(texts) = column.as_string_opt::<i32>() {
                return Ok(texts.iter().map(|text| self.number(text.map_or(NULL, str::as_bytes))).collect());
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
