//! The hash table of a shard: gives each key a number, in the order in which they come.

use super::keys::{PREFIX_BYTES, prefix, sorted_places, write_key};
use crate::reduce::KeyColumn;
use crate::reduce::laws::NO_GROUP;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use quipu_spec::block::{Column, RowState};
use std::hash::BuildHasher;

/// Where the key is one int, the groups of those from 0 up to this are found by their place in a list.
const SMALL_INTS: usize = 1 << 17;
/// Bytes for a group beside its key and its states.
const GROUP_BYTES: usize = 48;

/// Keys one after the other.
#[derive(Clone, Debug, Default)]
struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl KeyList {
    /// A key with its prefix.
    #[inline(always)]
    fn get(&self, place: usize) -> (u128, &[u8]) {
        let (start, end) = (place.checked_sub(1).map_or(0, |before| self.ends[before]), self.ends[place]);
        (prefix(&self.bytes[start..], end - start), &self.bytes[start..end])
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct KeyTable {
    /// Its seed is random, so that no table is made to collide. Nothing depends on the order of hashes.
    hasher: RandomState,
    /// Each group with the prefix of its key, which mostly is all of it.
    groups: HashTable<([u8; PREFIX_BYTES], u32)>,
    keys: KeyList,
    small: Vec<u32>,
    /// The keys of a block.
    scratch: KeyList,
}

impl KeyTable {
    pub(super) fn len(&self) -> usize {
        self.keys.ends.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.len() * GROUP_BYTES + self.keys.bytes.len() + self.scratch.bytes.len()
    }

    #[inline(always)]
    pub(super) fn group_of(&mut self, (first, key): (u128, &[u8])) -> u32 {
        let Self { hasher, groups, keys, .. } = self;
        let hash_of = |(first, key): (u128, &[u8])| match key.len() {
            ..=PREFIX_BYTES => hasher.hash_one(first),
            _ => hasher.hash_one(key),
        };
        let (hash, first) = (hash_of((first, key)), first.to_ne_bytes());
        let is_it = |(known, group): &([u8; PREFIX_BYTES], u32)| {
            *known == first && (key.len() <= PREFIX_BYTES || keys.get(*group as usize).1 == key)
        };
        if let Some((_, group)) = groups.find(hash, is_it) {
            return *group;
        }
        let group = keys.ends.len() as u32;
        keys.bytes.extend_from_slice(key);
        keys.ends.push(keys.bytes.len());
        groups.insert_unique(hash, (first, group), |(_, group)| hash_of(keys.get(*group as usize)));
        group
    }

    /// The group of each row of a block.
    pub(super) fn groups_of(&mut self, keys: &[KeyColumn<'_>], states: &[RowState]) -> Vec<u32> {
        let (ints, nulls): (&[i64], _) = match keys {
            [KeyColumn { column: Column::Int(ints) | Column::Date(ints), nulls }] => (ints, *nulls),
            _ => (&[], None),
        };
        let small = |row: usize| {
            let int = ints.get(row).filter(|_| nulls.is_none_or(|nulls| nulls.get(row) != Some(&true)))?;
            usize::try_from(*int).ok().filter(|int| *int < SMALL_INTS)
        };
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.bytes.clear();
        scratch.ends.clear();
        let (mut groups, mut open) = (vec![NO_GROUP; states.len()], Vec::with_capacity(states.len()));
        // Keys are written first and looked up afterwards: reading a word right after its bytes were written is slow.
        for (row, _) in states.iter().enumerate().filter(|(_, state)| **state != RowState::Hole) {
            match small(row).and_then(|int| self.small.get(int)) {
                Some(&group) if group != NO_GROUP => groups[row] = group,
                _ => {
                    keys.iter().for_each(|key| write_key(&mut scratch.bytes, key, row));
                    scratch.ends.push(scratch.bytes.len());
                    open.push(row);
                }
            }
        }
        for (place, row) in open.into_iter().enumerate() {
            groups[row] = self.group_of(scratch.get(place));
            if let Some(int) = small(row) {
                self.small.resize(self.small.len().max(int + 1), NO_GROUP);
                self.small[int] = groups[row];
            }
        }
        self.scratch = scratch;
        groups
    }

    /// Each key with its group, in the order of the keys.
    pub(super) fn sorted(&self) -> impl Iterator<Item = (&[u8], usize)> {
        sorted_places(self.len(), |group| self.keys.get(group)).map(|group| (self.keys.get(group).1, group))
    }
}
