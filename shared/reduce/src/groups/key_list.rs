//! The encoded keys of a shard's groups, by group number.

use super::keys::{PREFIX_BYTES, ShortKey};
use crate::prefetch::prefetch_aligned;
use crate::radix::{sorted_indexes, sorted_short_indexes};

/// The length that is recorded for a key of more than [`PREFIX_BYTES`].
const LONG: u8 = u8::MAX;

#[derive(Clone, Debug, Default)]
pub(super) struct GroupKeys {
    /// A short key padded with zeros, or the start and the end of a long key in `long`. Their fixed size lets a lookup
    /// compare a short key with one memory access.
    cells: Vec<[u8; PREFIX_BYTES]>,
    lens: Vec<u8>,
    long: Vec<u8>,
    short_bytes: usize,
}

impl GroupKeys {
    pub(super) fn len(&self) -> usize {
        self.cells.len()
    }

    /// Returns the total length of the keys.
    pub(super) fn bytes(&self) -> usize {
        self.short_bytes + self.long.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.cells) + self.lens.len() + self.long.len()
    }

    #[inline(always)]
    pub(super) fn push_short(&mut self, (key, len): ShortKey) {
        self.cells.push(key.to_be_bytes());
        self.lens.push(len as u8);
        self.short_bytes += len;
    }

    pub(super) fn push_long(&mut self, key: &[u8]) {
        let start = self.long.len();
        self.long.extend_from_slice(key);
        self.cells.push(((start as u128) << 64 | self.long.len() as u128).to_ne_bytes());
        self.lens.push(LONG);
    }

    /// Returns the padded key of a group whose key is short.
    #[inline(always)]
    pub(super) fn short(&self, group: usize) -> u128 {
        u128::from_be_bytes(self.cells[group])
    }

    /// Returns the key of a group whose key is long.
    #[inline(always)]
    pub(super) fn long(&self, group: usize) -> &[u8] {
        let span = u128::from_ne_bytes(self.cells[group]);
        &self.long[(span >> 64) as usize..span as usize]
    }

    #[inline(always)]
    pub(super) fn get(&self, group: usize) -> &[u8] {
        match self.lens[group] {
            LONG => self.long(group),
            len => &self.cells[group][..len.into()],
        }
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, group: usize) {
        prefetch_aligned(&self.cells, group);
    }

    /// Returns the groups in key order.
    pub(super) fn sorted(&self) -> Vec<usize> {
        if self.long.is_empty() {
            sorted_short_indexes(self.len(), |group| self.short(group))
        } else if self.short_bytes == 0 {
            sorted_indexes(self.len(), |group| self.long(group))
        } else {
            sorted_indexes(self.len(), |group| self.get(group))
        }
    }
}
