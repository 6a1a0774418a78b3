//! The hash table of a shard: gives each key a number, in the order in which they come.

use super::keys::{PREFIX_BYTES, append_short, prefix, sorted_places, write_key, write_short};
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
/// Marks the number of a group whose key is longer than its prefix.
const IS_LONG: u32 = 1 << 31;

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
    /// The long keys of a block.
    scratch: KeyList,
}

impl KeyTable {
    pub(super) fn len(&self) -> usize {
        self.keys.ends.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.len() * GROUP_BYTES + self.keys.bytes.len() + self.scratch.bytes.len()
    }

    /// The group of a key with its prefix.
    pub(super) fn group_of(&mut self, (first, key): (u128, &[u8])) -> u32 {
        if key.len() <= PREFIX_BYTES {
            return self.group_of_short(first, key.len());
        }
        let hash = self.hasher.hash_one(key);
        let is_it = |(known, group): &([u8; PREFIX_BYTES], u32)| {
            *known == first.to_ne_bytes() && self.keys.get((group & !IS_LONG) as usize).1 == key
        };
        if let Some((_, group)) = self.groups.find(hash, is_it) {
            return group & !IS_LONG;
        }
        self.keys.bytes.extend_from_slice(key);
        self.insert(hash, first, IS_LONG)
    }

    #[inline(always)]
    fn group_of_short(&mut self, key: u128, len: usize) -> u32 {
        let hash = self.hasher.hash_one(key);
        // No longer key has this prefix, since no key is the beginning of another one.
        if let Some((_, group)) = self.groups.find(hash, |(known, _)| u128::from_ne_bytes(*known) == key) {
            return *group;
        }
        write_short(&mut self.keys.bytes, key, len);
        self.insert(hash, key, 0)
    }

    /// Gives a number to the key whose bytes were just appended.
    fn insert(&mut self, hash: u64, first: u128, mark: u32) -> u32 {
        let Self { hasher, groups, keys, .. } = self;
        let group = keys.ends.len() as u32;
        keys.ends.push(keys.bytes.len());
        groups.insert_unique(hash, (first.to_ne_bytes(), group | mark), |(first, group)| match group & IS_LONG {
            0 => hasher.hash_one(u128::from_ne_bytes(*first)),
            _ => hasher.hash_one(keys.get((group & !IS_LONG) as usize).1),
        });
        group
    }

    /// The group of each row of a block.
    #[inline(never)]
    pub(super) fn groups_of(&mut self, keys: &[KeyColumn<'_>], states: &[RowState]) -> Vec<u32> {
        let ints: &[i64] = match keys {
            [KeyColumn { column: Column::Int(ints) | Column::Date(ints), nulls: None }] => ints,
            _ => &[],
        };
        let known = |(int, state): (&i64, &RowState)| {
            let group = usize::try_from(*int).ok().and_then(|int| self.small.get(int));
            *group.filter(|_| *state != RowState::Hole).unwrap_or(&NO_GROUP)
        };
        let mut groups: Vec<u32> = ints.iter().zip(states).map(known).collect();
        groups.resize(states.len(), NO_GROUP);
        let is_open = |row: &usize| groups[*row] == NO_GROUP && states[*row] != RowState::Hole;
        let mut open = Vec::with_capacity(states.len());
        open.extend((0..states.len()).filter(is_open));
        let mut short = vec![(0, 0); open.len()];
        keys.iter().for_each(|key| append_short(&mut short, key, &open));
        let (mut scratch, mut long) = (std::mem::take(&mut self.scratch), Vec::new());
        scratch.bytes.clear();
        scratch.ends.clear();
        for (row, (key, len)) in open.into_iter().zip(short) {
            if len > PREFIX_BYTES {
                keys.iter().for_each(|key| write_key(&mut scratch.bytes, key, row));
                scratch.ends.push(scratch.bytes.len());
                long.push(row);
                continue;
            }
            groups[row] = self.group_of_short(key, len);
            if let Some(int) = ints.get(row).and_then(|int| usize::try_from(*int).ok()).filter(|int| *int < SMALL_INTS)
            {
                self.small.resize(self.small.len().max(int + 1), NO_GROUP);
                self.small[int] = groups[row];
            }
        }
        // Keys are written first and looked up afterwards: reading a word right after its bytes were written is slow.
        for (place, row) in long.into_iter().enumerate() {
            groups[row] = self.group_of(scratch.get(place));
        }
        self.scratch = scratch;
        groups
    }

    /// Each key with its group, in the order of the keys.
    pub(super) fn sorted(&self) -> impl Iterator<Item = (&[u8], usize)> {
        sorted_places(self.len(), |group| self.keys.get(group)).map(|group| (self.keys.get(group).1, group))
    }
}
