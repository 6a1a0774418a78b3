//! The slots of a hash table with linear probing. A slot holds a hash and a group number, but no key, so that more slots
//! fit in the CPU cache, and growing reads no key.

use crate::aggregators::NO_GROUP;
use crate::prefetch::prefetch_aligned;
use std::hint::select_unpredictable;

const SLOTS_MIN: usize = 1 << 10;

#[derive(Clone, Copy, Debug)]
struct HashSlot {
    hash: u32,
    group: u32,
}

#[derive(Clone, Debug, Default)]
pub(super) struct HashSlots {
    /// Empty, or a power of two of slots, of which at least half are free.
    slots: Vec<HashSlot>,
    len: usize,
}

impl HashSlots {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.slots)
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, hash: u32) {
        prefetch_aligned(&self.slots, hash as usize & self.slots.len().wrapping_sub(1));
    }

    /// Returns a group with this hash from the first two probes, or else [`NO_GROUP`], without a branch. The table must
    /// not be empty.
    #[inline(always)]
    pub(super) fn candidate(&self, hash: u32) -> u32 {
        let slot = |at: u32| self.slots[at as usize & self.slots.len().wrapping_sub(1)];
        let (first, second) = (slot(hash), slot(hash.wrapping_add(1)));
        let other = select_unpredictable(second.hash == hash, second.group, NO_GROUP);
        select_unpredictable(first.hash == hash, first.group, other)
    }

    /// Returns the group with this hash that satisfies `has_key`. If there is none, adds and returns the group `new`.
    #[inline(always)]
    pub(super) fn find_or_insert(&mut self, hash: u32, new: u32, has_key: impl Fn(u32) -> bool) -> u32 {
        if self.len >= self.slots.len() / 2 {
            self.grow();
        }
        let at = self.probe(hash, |slot| slot.hash == hash && has_key(slot.group));
        if self.slots[at].group == NO_GROUP {
            self.slots[at] = HashSlot { hash, group: new };
            self.len += 1;
        }
        self.slots[at].group
    }

    #[inline(always)]
    fn probe(&self, hash: u32, is_wanted: impl Fn(HashSlot) -> bool) -> usize {
        let mask = self.slots.len().wrapping_sub(1);
        let mut at = hash as usize & mask;
        while self.slots[at].group != NO_GROUP && !is_wanted(self.slots[at]) {
            at = at.wrapping_add(1) & mask;
        }
        at
    }

    #[cold]
    fn grow(&mut self) {
        let more = vec![HashSlot { hash: 0, group: NO_GROUP }; SLOTS_MIN.max(2 * self.slots.len())];
        let mut old = std::mem::replace(&mut self.slots, more);
        // Half of the slots are free, so a branch that skips them would be unpredictable.
        let mut used = 0;
        for at in 0..old.len() {
            let slot = old[at];
            old[used] = slot;
            used += usize::from(slot.group != NO_GROUP);
        }
        for slot in &old[..used] {
            let at = self.probe(slot.hash, |_| false);
            self.slots[at] = *slot;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HashSlots;

    #[test]
    fn keys_with_equal_hashes_stay_apart() {
        let mut slots = HashSlots::default();
        for key in (0..3_000_u32).chain(0..3_000) {
            let hash = !(key / 3).wrapping_mul(0x9e37_79b9);
            assert_eq!(slots.find_or_insert(hash, slots.len() as u32, |group| group == key), key);
        }
    }
}
