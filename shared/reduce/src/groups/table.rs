//! The hash table that maps a shard's group keys to group numbers, which are assigned in order of first appearance.
//!
//! It uses linear probing, so a key's slot follows from its hash and can be prefetched. While short keys arrive in
//! ascending order, as they do from a sorted file, they are only appended to a list, and no slots are allocated. The same
//! holds while the [`DirectIndex`] knows every group.

use super::direct::DirectIndex;
use super::keys::{PREFIX_BYTES, ShortKey, append_short, prefix, write_key, write_short};
use super::long::LongSlots;
use super::recent::{self, RecentTexts};
use crate::aggregators::NO_GROUP;
use crate::key_column::KeyColumn;
use crate::prefetch::{ROWS_AHEAD, is_beyond_cache, prefetch_probes};
use crate::radix::sorted_indexes;
use foldhash::quality::RandomState;
use quipu_spec::block::{Column, RowState, Texts, spread_rows};
use std::hash::BuildHasher;

/// The minimum number of slots in the hash table. The table also has at least two slots for each short key.
const SLOTS_MIN: usize = 1 << 10;

/// Keys stored contiguously.
#[derive(Clone, Debug, Default)]
struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl KeyList {
    #[inline(always)]
    fn bytes_of(&self, index: usize) -> &[u8] {
        &self.bytes[index.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[index]]
    }

    /// Returns the key at an index, with its prefix.
    #[inline(always)]
    fn get(&self, index: usize) -> (u128, &[u8]) {
        let (start, end) = (index.checked_sub(1).map_or(0, |before| self.ends[before]), self.ends[index]);
        (prefix(&self.bytes[start..], end - start), &self.bytes[start..end])
    }
}

/// A slot of the hash table: a group number, and the group's short key.
#[derive(Clone, Copy, Debug)]
struct KeySlot {
    prefix: [u8; PREFIX_BYTES],
    group: u32,
}

const FREE: KeySlot = KeySlot { prefix: [0; PREFIX_BYTES], group: NO_GROUP };

#[derive(Clone, Debug, Default)]
pub(super) struct KeyTable {
    /// The hasher is randomly seeded, so that no input can be crafted to cause collisions. No result depends on the
    /// order of hashes.
    hasher: RandomState,
    /// The hash table's slots, whose number is a power of two. No slots are allocated as long as keys arrive in
    /// ascending order.
    slots: Vec<KeySlot>,
    /// The slots of the keys that do not fit in a [`KeySlot`]. It is empty as long as `slots` is.
    long: LongSlots,
    keys: KeyList,
    /// Whether keys were appended out of order before there were slots.
    is_shuffled: bool,
    /// Whether most keys of the last lookup were too long for a [`ShortKey`].
    are_long: bool,
    direct: DirectIndex,
    recent: RecentTexts,
    /// A reusable buffer for the keys of the current block that do not fit in a [`ShortKey`].
    scratch: KeyList,
}

impl KeyTable {
    pub(super) fn len(&self) -> usize {
        self.keys.ends.len()
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.keys.bytes.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let indexes = size_of_val(&*self.slots) + self.long.memory_bytes() + self.direct.memory_bytes();
        indexes + size_of_val(&*self.keys.ends) + self.keys.bytes.len() + self.scratch.bytes.len()
    }

    #[inline(always)]
    fn hash(&self, (first, key): (u128, &[u8])) -> u64 {
        if key.len() <= PREFIX_BYTES { self.hasher.hash_one(first) } else { self.hasher.hash_one(key) }
    }

    /// Returns the group number of `key`, which is a pair of the key's prefix and its bytes. Adds a group if the key is
    /// new.
    pub(super) fn group_of(&mut self, key: (u128, &[u8])) -> u32 {
        self.ensure_capacity();
        match key {
            (first, short) if short.len() <= PREFIX_BYTES => self.group_of_short(self.hash(key), (first, short.len())),
            _ => self.group_of_long(self.hash(key), key.1),
        }
    }

    /// Returns the index of the first slot in the probe sequence of `hash` that is free or satisfies `is_wanted`.
    #[inline(always)]
    fn probe(&self, hash: u64, is_wanted: impl Fn(&KeySlot) -> bool) -> usize {
        let mask = self.slots.len().wrapping_sub(1);
        let mut at = hash as usize & mask;
        while self.slots[at].group != NO_GROUP && !is_wanted(&self.slots[at]) {
            at = at.wrapping_add(1) & mask;
        }
        at
    }

    #[inline(always)]
    fn group_of_short(&mut self, hash: u64, (key, len): ShortKey) -> u32 {
        let at = self.probe(hash, |slot| u128::from_ne_bytes(slot.prefix) == key);
        if self.slots[at].group != NO_GROUP {
            return self.slots[at].group;
        }
        write_short(&mut self.keys.bytes, key, len);
        self.insert(at, key)
    }

    fn group_of_long(&mut self, hash: u64, key: &[u8]) -> u32 {
        let new = self.len() as u32;
        let group = self.long.find_or_insert(hash as u32, new, |group| self.keys.bytes_of(group as usize) == key);
        if group == new {
            self.keys.bytes.extend_from_slice(key);
            self.keys.ends.push(self.keys.bytes.len());
        }
        group
    }

    fn short_keys(&self) -> usize {
        self.len() - self.long.len()
    }

    /// Assigns the next group number and the free slot `at` to the key whose bytes were just appended.
    #[inline(never)]
    fn insert(&mut self, at: usize, first: u128) -> u32 {
        let group = self.len() as u32;
        self.keys.ends.push(self.keys.bytes.len());
        self.slots[at] = KeySlot { prefix: first.to_ne_bytes(), group };
        self.ensure_capacity();
        group
    }

    /// Grows the table if needed to keep more than half of its slots free.
    #[inline(always)]
    fn ensure_capacity(&mut self) {
        if 2 * self.short_keys() >= self.slots.len() {
            self.grow();
        }
    }

    #[cold]
    fn grow(&mut self) {
        let more = vec![FREE; SLOTS_MIN.max((2 * self.short_keys() + 1).next_power_of_two())];
        if self.slots.is_empty() {
            self.slots = more;
            for group in 0..self.len() {
                let (first, _) = self.keys.get(group);
                let at = self.probe(self.hasher.hash_one(first), |_| false);
                self.slots[at] = KeySlot { prefix: first.to_ne_bytes(), group: group as u32 };
            }
            return;
        }
        // Reinserting the old slots in order writes both halves of the new table sequentially.
        for slot in std::mem::replace(&mut self.slots, more).into_iter().filter(|slot| slot.group != NO_GROUP) {
            let at = self.probe(self.hasher.hash_one(u128::from_ne_bytes(slot.prefix)), |_| false);
            self.slots[at] = slot;
        }
    }

    /// Prefetches the hash table slot for the key that comes [`ROWS_AHEAD`] positions after `index`.
    #[inline(always)]
    fn look_ahead(&self, hashes: &[u64], index: usize) {
        if is_beyond_cache(&self.slots)
            && let Some(hash) = hashes.get(index + ROWS_AHEAD)
        {
            prefetch_probes(&self.slots, *hash as usize & (self.slots.len() - 1));
        }
    }

    /// Returns the group of each row of a block.
    #[inline(never)]
    pub(super) fn groups_of(&mut self, keys: &[KeyColumn<'_>], states: &[RowState]) -> Vec<u32> {
        if let Some(cells) = self.direct.cells_of(keys, states) {
            let mut direct = std::mem::take(&mut self.direct);
            let are_new = direct.knows_all(self.len());
            let groups = direct.groups_of(&cells, |rows| self.look_up(keys, rows, are_new));
            self.direct = direct;
            return groups;
        }
        let are_valid = crate::kernels::count_valid(states) == states.len();
        if let [KeyColumn { column: Column::String(texts @ Texts::Plain(list)), nulls }] = keys
            && are_valid
            && texts.longest() <= recent::TEXT_BYTES_MAX
            && (1..=recent::GROUPS_MAX).contains(&self.len())
        {
            let mut recent = std::mem::take(&mut self.recent);
            let groups = recent.groups_of(list.parts(), *nulls, |rows| self.look_up(keys, rows, false));
            self.recent = recent;
            return groups;
        }
        let mut rows = Vec::from_iter(0..states.len());
        if !are_valid {
            rows.retain(|row| states[*row] != RowState::Hole);
        }
        let mut groups = self.look_up(keys, &rows, false);
        if rows.len() < states.len() {
            let offsets = Vec::from_iter(rows.iter().map(|row| *row as u32));
            spread_rows(&mut groups, &offsets, states.len(), NO_GROUP);
        }
        groups
    }

    /// Looks up the keys of the rows listed in `open` in the hash table, and returns their group numbers. Adds a group
    /// for each new key. With `are_new`, the keys are known to be new and distinct.
    fn look_up(&mut self, keys: &[KeyColumn<'_>], open: &[usize], are_new: bool) -> Vec<u32> {
        let (mut short, mut long) = (Vec::new(), Vec::new());
        if self.are_long {
            long.extend(0..open.len());
        } else {
            short = vec![(0, 0); open.len()];
            keys.iter().for_each(|key| append_short(&mut short, key, open));
            if let Some(groups) = self.append_unhashed(&short, are_new) {
                return groups;
            }
        }
        let mut groups = vec![NO_GROUP; open.len()];
        self.ensure_capacity();
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.bytes.clear();
        scratch.ends.clear();
        let hashes: Vec<u64> = short.iter().map(|(key, _)| self.hasher.hash_one(*key)).collect();
        for (index, (key, len)) in short.into_iter().enumerate() {
            self.look_ahead(&hashes, index);
            if len > PREFIX_BYTES {
                long.push(index);
                continue;
            }
            groups[index] = self.group_of_short(hashes[index], (key, len));
        }
        for index in &long {
            keys.iter().for_each(|key| write_key(&mut scratch.bytes, key, open[*index]));
            scratch.ends.push(scratch.bytes.len());
        }
        // Hash and look up the long keys only after all of them are encoded, because loading a word right after its
        // bytes were stored one by one is slow.
        let hashes: Vec<u64> = (0..long.len()).map(|index| self.hash(scratch.get(index))).collect();
        for (index, row) in long.into_iter().enumerate() {
            self.look_ahead(&hashes, index);
            if let Some(hash) = hashes.get(index + ROWS_AHEAD) {
                self.long.prefetch(*hash as u32);
            }
            groups[row] = match scratch.get(index) {
                (_, long) if long.len() > PREFIX_BYTES => self.group_of_long(hashes[index], long),
                // A key that was treated as long may turn out to fit in a prefix.
                (first, short) => self.group_of_short(hashes[index], (first, short.len())),
            };
        }
        self.are_long = 2 * scratch.ends.len() > open.len() && scratch.bytes.len() > PREFIX_BYTES * scratch.ends.len();
        self.scratch = scratch;
        groups
    }

    /// If `keys` are known to be new, or continue the ascending order of all earlier keys, appends them without hashing
    /// and returns their groups. Otherwise returns `None` and changes nothing.
    fn append_unhashed(&mut self, keys: &[ShortKey], are_new: bool) -> Option<Vec<u32>> {
        if !self.slots.is_empty() || keys.iter().any(|(_, len)| *len > PREFIX_BYTES) {
            return None;
        }
        let mut last = self.len().checked_sub(1).map(|group| self.keys.get(group).0);
        let ascends = !self.is_shuffled && last.into_iter().chain(keys.iter().map(|(key, _)| *key)).is_sorted();
        self.is_shuffled |= are_new && !ascends;
        let group_of = |&(key, len): &ShortKey| {
            if last.replace(key) != Some(key) {
                write_short(&mut self.keys.bytes, key, len);
                self.keys.ends.push(self.keys.bytes.len());
            }
            self.len() as u32 - 1
        };
        (ascends || are_new).then(|| keys.iter().map(group_of).collect())
    }

    /// Returns whether the groups are known to be numbered in key order.
    pub(super) fn is_sorted(&self) -> bool {
        self.slots.is_empty() && !self.is_shuffled
    }

    /// Returns the groups in key order.
    pub(super) fn sorted(&self) -> impl Iterator<Item = usize> {
        let (in_order, to_sort) = if self.is_sorted() { (self.len(), 0) } else { (0, self.len()) };
        (0..in_order).chain(sorted_indexes(to_sort, |group| self.key(group)))
    }

    #[inline(always)]
    pub(super) fn key(&self, group: usize) -> &[u8] {
        self.keys.bytes_of(group)
    }
}
