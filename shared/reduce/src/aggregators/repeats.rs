//! Drops the hashes that a group has received recently, so that `distinct` of few values has little to sort.

use std::borrow::Cow;

/// The number of slots, which take 64 KiB.
const SLOTS: usize = 1 << 13;
/// Fewer rows do not repay the allocation of the slots.
const ROWS_MIN: usize = 256;
/// The number of blocks that bypass the filter after a block with hardly any repeats.
const PAUSE_BLOCKS: u32 = 15;

/// A direct-mapped cache of hashes. A hash has a different slot in each group, so a slot need not store its group.
#[derive(Clone, Debug)]
pub(super) struct RepeatFilter {
    /// A free slot holds 0, so that hash is never dropped.
    slots: Vec<u64>,
    paused_blocks: u32,
}

impl RepeatFilter {
    pub(super) fn new() -> Self {
        Self { slots: vec![0; SLOTS], paused_blocks: 0 }
    }

    /// Returns whether [`Self::apply`] may be called for a block of `rows`, given the total number of `groups`.
    pub(super) fn suits(rows: usize, groups: usize) -> bool {
        rows >= ROWS_MIN && groups <= SLOTS
    }

    /// Removes rows whose group is known to have their hash. The caller must add all other rows to their groups.
    pub(super) fn apply(&mut self, groups: &mut Cow<'_, [u32]>, hashes: &mut Vec<u64>) {
        if self.paused_blocks > 0 {
            self.paused_blocks -= 1;
            return;
        }
        let (slots, rows) = (&mut self.slots[..SLOTS], hashes.len());
        retain_words(groups.to_mut(), hashes, |group, hash| {
            let known = std::mem::replace(&mut slots[(hash as usize ^ group as usize) % SLOTS], hash);
            (known != hash) | (hash == 0)
        });
        if hashes.len() > rows - rows / 8 {
            self.paused_blocks = PAUSE_BLOCKS;
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.slots)
    }
}

/// Keeps the rows whose group and word `keeps` accepts, without a branch for each row.
#[inline(always)]
pub(super) fn retain_words(groups: &mut Vec<u32>, words: &mut Vec<u64>, mut keeps: impl FnMut(u32, u64) -> bool) {
    let (rows, mut len) = (groups.len().min(words.len()), 0);
    let (own_groups, own_words) = (&mut groups[..rows], &mut words[..rows]);
    for row in 0..rows {
        let (group, word) = (own_groups[row], own_words[row]);
        (own_groups[len], own_words[len]) = (group, word);
        len += usize::from(keeps(group, word));
    }
    groups.truncate(len);
    words.truncate(len);
}
