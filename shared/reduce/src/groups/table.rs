//! The hash table that maps a shard's group keys to group numbers, which are assigned in order of first appearance.
//!
//! It uses linear probing, so a key's slot follows from its hash and can be prefetched. While short keys arrive in
//! ascending order, as they do from a sorted file, they are only appended to a list, and no slots are allocated. The same
//! holds while the [`DirectIndex`] knows every group.

use super::direct::DirectIndex;
use super::key_list::GroupKeys;
use super::keys::{PREFIX_BYTES, ShortKey, append_short, prefix, write_key};
use super::recent::{self, RecentTexts};
use super::slots::HashSlots;
use crate::aggregators::NO_GROUP;
use crate::key_column::KeyColumn;
use crate::prefetch::prefetch_ends;
use foldhash::quality::RandomState;
use quipu_spec::block::{Column, RowState, Texts, spread_rows};
use std::hash::BuildHasher;
use std::hint::select_unpredictable;

/// Short keys are looked up in batches of this many rows, whose keys and slots stay in the L1 cache.
const BATCH_ROWS: usize = 256;
/// The same for long keys, each of which takes up to five cache lines.
const LONG_BATCH_ROWS: usize = 64;
/// Up to this many long keys stay in the CPU cache without prefetching.
const CACHED_LONG_KEYS_MAX: usize = 2048;

/// Keys stored contiguously.
#[derive(Clone, Debug, Default)]
struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl KeyList {
    /// Returns the key at an index, with its prefix.
    #[inline(always)]
    fn get(&self, index: usize) -> (u128, &[u8]) {
        let (start, end) = (index.checked_sub(1).map_or(0, |before| self.ends[before]), self.ends[index]);
        (prefix(&self.bytes[start..], end - start), &self.bytes[start..end])
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct KeyTable {
    /// The hasher is randomly seeded, so that no input can be crafted to cause collisions. No result depends on the
    /// order of hashes.
    hasher: RandomState,
    /// The slots of the keys that fit in a [`ShortKey`], and those of the others.
    short: HashSlots,
    long: HashSlots,
    keys: GroupKeys,
    /// Whether the keys have slots. Until then, all are short.
    is_hashed: bool,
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
        self.keys.len()
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.keys.bytes()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let indexes = self.short.memory_bytes() + self.long.memory_bytes() + self.direct.memory_bytes();
        indexes + self.keys.memory_bytes() + self.scratch.bytes.len()
    }

    #[inline(always)]
    fn hash(&self, (first, key): (u128, &[u8])) -> u32 {
        if key.len() <= PREFIX_BYTES { self.hash_short(first) } else { self.hasher.hash_one(key) as u32 }
    }

    #[inline(always)]
    fn hash_short(&self, key: u128) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    /// Returns the group number of `key`, which is a pair of the key's prefix and its bytes. Adds a group if the key is
    /// new.
    pub(super) fn group_of(&mut self, key: (u128, &[u8])) -> u32 {
        self.hash_appended();
        self.find_or_insert(self.hash(key), key)
    }

    #[inline(always)]
    fn find_or_insert(&mut self, hash: u32, (first, key): (u128, &[u8])) -> u32 {
        if key.len() <= PREFIX_BYTES {
            return self.find_or_insert_short(hash, (first, key.len()));
        }
        let new = self.len() as u32;
        let group = self.long.find_or_insert(hash, new, |group| self.keys.long(group as usize) == key);
        if group == new {
            self.keys.push_long(key);
        }
        group
    }

    #[inline(always)]
    fn find_or_insert_short(&mut self, hash: u32, key: ShortKey) -> u32 {
        let new = self.len() as u32;
        let group = self.short.find_or_insert(hash, new, |group| self.keys.short(group as usize) == key.0);
        if group == new {
            self.keys.push_short(key);
        }
        group
    }

    /// Gives slots to the keys that were only appended. All later keys are hashed too.
    fn hash_appended(&mut self) {
        if std::mem::replace(&mut self.is_hashed, true) {
            return;
        }
        for group in 0..self.len() {
            self.short.find_or_insert(self.hash_short(self.keys.short(group)), group as u32, |_| false);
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
        let (mut groups, mut long) = (vec![NO_GROUP; open.len()], Vec::new());
        if self.are_long {
            long.extend(0..open.len());
        } else {
            let mut short = Vec::new();
            for (batch, (rows, groups)) in open.chunks(BATCH_ROWS).zip(groups.chunks_mut(BATCH_ROWS)).enumerate() {
                short.clear();
                short.resize(rows.len(), (0, 0));
                keys.iter().for_each(|key| append_short(&mut short, key, rows));
                if !self.append_unhashed(&short, are_new, groups) {
                    self.look_up_short(&short, groups, |index| long.push(batch * BATCH_ROWS + index));
                }
            }
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.bytes.clear();
        scratch.ends.clear();
        for index in &long {
            keys.iter().for_each(|key| write_key(&mut scratch.bytes, key, open[*index]));
            scratch.ends.push(scratch.bytes.len());
        }
        // Hash and look up the long keys only after all of them are encoded, because loading a word right after its
        // bytes were stored one by one is slow.
        let hashes = Vec::from_iter((0..long.len()).map(|index| self.hash(scratch.get(index))));
        for (index, row) in long.into_iter().enumerate() {
            if index.is_multiple_of(LONG_BATCH_ROWS) {
                self.prefetch_long(&hashes[index..hashes.len().min(index + LONG_BATCH_ROWS)]);
            }
            groups[row] = self.find_or_insert(hashes[index], scratch.get(index));
        }
        self.are_long = 2 * scratch.ends.len() > open.len() && scratch.bytes.len() > PREFIX_BYTES * scratch.ends.len();
        self.scratch = scratch;
        groups
    }

    /// Prefetches the slots, spans and bytes of the keys with these hashes. Each loop reads what the one before it fetched.
    #[inline(never)]
    fn prefetch_long(&self, hashes: &[u32]) {
        for hash in hashes {
            // A key that was treated as long may turn out to be short.
            self.short.prefetch(*hash);
            self.long.prefetch(*hash);
        }
        if self.long.len() <= CACHED_LONG_KEYS_MAX {
            return;
        }
        let (mut groups, mut count) = ([0; LONG_BATCH_ROWS], 0);
        for hash in hashes {
            let group = self.long.candidate(*hash);
            groups[count] = group as usize;
            count += usize::from(group != NO_GROUP);
        }
        groups[..count].iter().for_each(|group| self.keys.prefetch(*group));
        groups[..count].iter().for_each(|group| prefetch_ends(self.keys.long(*group)));
    }

    /// Sets the `groups` of a batch of keys, and calls `on_long` with the index of each key that does not fit.
    ///
    /// Each loop prefetches what the next one reads. Only new keys and those with several collisions take a branch.
    #[inline(never)]
    fn look_up_short(&mut self, keys: &[ShortKey], groups: &mut [u32], mut on_long: impl FnMut(usize)) {
        self.hash_appended();
        let mut hashes = [0; BATCH_ROWS];
        for (hash, (key, _)) in hashes.iter_mut().zip(keys) {
            *hash = self.hash_short(*key);
            self.short.prefetch(*hash);
        }
        let mut missed: [u16; BATCH_ROWS] = std::array::from_fn(|index| index as u16);
        let mut count = keys.len();
        if self.short.len() > 0 {
            // `NO_GROUP` reads the last key instead.
            let last = self.len() - 1;
            let readable = |group: u32| select_unpredictable(group == NO_GROUP, last, group as usize);
            for (group, hash) in groups.iter_mut().zip(&hashes) {
                *group = self.short.candidate(*hash);
                self.keys.prefetch(readable(*group));
            }
            count = 0;
            for ((group, (key, len)), index) in groups.iter().zip(keys).zip(0_usize..) {
                let differs = self.keys.short(readable(*group)) != *key;
                missed[count] = index as u16;
                count += usize::from(differs | (*group == NO_GROUP) | (*len > PREFIX_BYTES));
            }
        }
        for index in missed[..count].iter().map(|index| usize::from(*index)) {
            match keys[index] {
                key @ (_, ..=PREFIX_BYTES) => groups[index] = self.find_or_insert_short(hashes[index], key),
                _ => on_long(index),
            }
        }
    }

    /// If `keys` are known to be new, or continue the ascending order of all earlier keys, appends them without hashing
    /// and sets their `groups`. Otherwise returns false and changes nothing.
    fn append_unhashed(&mut self, keys: &[ShortKey], are_new: bool, groups: &mut [u32]) -> bool {
        if self.is_hashed || keys.iter().any(|(_, len)| *len > PREFIX_BYTES) {
            return false;
        }
        let mut last = self.len().checked_sub(1).map(|group| self.keys.short(group));
        let ascends = !self.is_shuffled && last.into_iter().chain(keys.iter().map(|(key, _)| *key)).is_sorted();
        if !ascends && !are_new {
            return false;
        }
        self.is_shuffled = !ascends;
        for (group, key) in groups.iter_mut().zip(keys) {
            if last.replace(key.0) != Some(key.0) {
                self.keys.push_short(*key);
            }
            *group = self.len() as u32 - 1;
        }
        true
    }

    /// Returns whether the groups are known to be numbered in key order.
    pub(super) fn is_sorted(&self) -> bool {
        !self.is_hashed && !self.is_shuffled
    }

    /// Returns the groups in key order.
    pub(super) fn sorted(&self) -> impl Iterator<Item = usize> {
        let (in_order, others) = if self.is_sorted() { (self.len(), Vec::new()) } else { (0, self.keys.sorted()) };
        (0..in_order).chain(others)
    }

    #[inline(always)]
    pub(super) fn key(&self, group: usize) -> &[u8] {
        self.keys.get(group)
    }
}
