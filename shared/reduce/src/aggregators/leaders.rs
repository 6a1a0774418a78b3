//! The best few rows of many groups, in flat arrays: the kernel of `top` and `bottom`, and of `min` and `max` of
//! decimals.
//!
//! Values are compared as 64-bit keys. One pass over a block drops the rows below their group's threshold, and the
//! others are serialized into one buffer, so a group needs no allocation.

use super::AggregateRows;
use crate::cells::{put_cell, put_cells};
use crate::encoding::{SIGN, ordered_bits, put_count};
use crate::prefetch::{ROWS_AHEAD, prefetch};
use quipu_spec::block::{Column, Decimals};
use quipu_spec::job::ColumnType;

/// The most rows per group. Every group has slots for all of them, and an insertion moves the slots behind it.
const ROWS_MAX: usize = 16;
/// The bytes of displaced rows are freed when they reach twice the bytes of the kept rows, within these bounds.
const GARBAGE_BYTES_MIN: usize = 64 << 10;
const GARBAGE_BYTES_MAX: usize = 12 << 20;

/// A kept row: its key, and its span of [`Leaders::bytes`]. A free slot has no bytes.
#[derive(Clone, Copy, Debug, Default)]
struct LeaderSlot {
    key: u64,
    start: usize,
    len: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Leaders {
    highest: bool,
    rows_max: usize,
    keeps_inputs: bool,
    /// The type of the values so far. Keys of different types are not comparable.
    ty: Option<ColumnType>,
    /// The row after those added so far. Rows must ascend, so that a new row loses every tie.
    next_row: u64,
    /// For each group, the least key with which a row may be kept.
    thresholds: Vec<u64>,
    /// For each group, `rows_max` slots in rank order.
    slots: Vec<LeaderSlot>,
    bytes: Vec<u8>,
    garbage_bytes: usize,
}

impl Leaders {
    /// Returns `None` if `rows_max` rows per group are too many.
    pub(super) fn new(highest: bool, rows_max: usize, keeps_inputs: bool) -> Option<Self> {
        (1..=ROWS_MAX).contains(&rows_max).then(|| Self { highest, rows_max, keeps_inputs, ..Self::default() })
    }

    /// Returns the column's type, and a ranking key for each value. Keys increase with the value if `highest` is set,
    /// and decrease otherwise.
    fn keys(&self, column: &Column) -> Option<(ColumnType, Vec<u64>)> {
        let flip = if self.highest { 0 } else { u64::MAX };
        let (ty, ints) = match column {
            Column::Float(all) => {
                return Some((ColumnType::Float, all.iter().map(|x| ordered_bits(x + 0.0) ^ flip).collect()));
            }
            Column::Int(all) => (ColumnType::Int, all),
            Column::Date(all) => (ColumnType::Date, all),
            Column::Timestamp(all) => (ColumnType::Timestamp, all),
            Column::Decimal(Decimals::Scaled { units, scale }) => (ColumnType::Decimal(Some(*scale)), units),
            _ => return None,
        };
        Some((ty, ints.iter().map(|int| int.cast_unsigned() ^ SIGN ^ flip).collect()))
    }

    /// Adds the rows whose group is below `count`. Returns `None`, and adds nothing, if their values have no keys that
    /// compare with the earlier ones, or if they precede earlier rows.
    pub(super) fn push(&mut self, rows: &AggregateRows<'_>, groups: &[u32], count: usize) -> Option<()> {
        if groups.iter().all(|group| *group as usize >= count) {
            return Some(());
        }
        let (ty, keys) = self.keys(&rows.values.column)?;
        if *self.ty.get_or_insert(ty) != ty || rows.number(0) < self.next_row {
            return None;
        }
        self.next_row = rows.number(groups.len() - 1) + 1;
        self.thresholds.resize(count, 0);
        self.slots.resize(count * self.rows_max, LeaderSlot::default());
        // Load the thresholds in a loop of their own, in which their cache misses overlap.
        let (thresholds, last) = (&self.thresholds[..], count - 1);
        let thresholds = Vec::from_iter(groups.iter().map(|group| thresholds[last.min(*group as usize)]));
        let (mut candidates, mut len) = (vec![0_u32; groups.len()], 0);
        for (((group, key), threshold), row) in groups.iter().zip(&keys).zip(thresholds).zip(0_usize..) {
            candidates[len] = row as u32;
            len += usize::from((*group as usize <= last) & (*key >= threshold));
        }
        candidates.truncate(len);
        for (index, row) in candidates.iter().map(|row| *row as usize).enumerate() {
            if let Some(later) = candidates.get(index + ROWS_AHEAD / 2) {
                self.slots_of(groups[*later as usize] as usize).iter().for_each(prefetch);
            }
            self.offer(groups[row] as usize, keys[row], rows, row);
        }
        Some(())
    }

    #[inline(always)]
    fn offer(&mut self, group: usize, key: u64, rows: &AggregateRows<'_>, row: usize) {
        let slots = &mut self.slots[group * self.rows_max..][..self.rows_max];
        let rank = slots.iter().filter(|slot| (slot.len > 0) & (slot.key >= key)).count();
        let last = self.rows_max - 1;
        if rank > last {
            return;
        }
        let start = self.bytes.len();
        put_cell(&mut self.bytes, &rows.values.column, row);
        put_count(&mut self.bytes, rows.number(row));
        put_cells(&mut self.bytes, rows.block, if self.keeps_inputs { rows.block.columns.len() } else { 0 }, row);
        self.garbage_bytes += slots[last].len;
        // Copy every slot, because a loop that ends at `rank` would be mispredicted.
        for at in (1..slots.len()).rev() {
            slots[at] = slots[at - usize::from(at > rank)];
        }
        slots[rank] = LeaderSlot { key, start, len: self.bytes.len() - start };
        self.thresholds[group] = slots[last].key.saturating_add((slots[last].len > 0).into());
        let kept_bytes = self.bytes.len() - self.garbage_bytes;
        if self.garbage_bytes > (2 * kept_bytes).clamp(GARBAGE_BYTES_MIN, GARBAGE_BYTES_MAX) {
            self.free_garbage();
        }
    }

    #[cold]
    fn free_garbage(&mut self) {
        let mut kept = Vec::with_capacity(self.bytes.len());
        for slot in self.slots.iter_mut().filter(|slot| slot.len > 0) {
            let start = std::mem::replace(&mut slot.start, kept.len());
            kept.extend_from_slice(&self.bytes[start..][..slot.len]);
        }
        (self.bytes, self.garbage_bytes) = (kept, 0);
    }

    #[inline(always)]
    fn slots_of(&self, group: usize) -> &[LeaderSlot] {
        self.slots.get(group * self.rows_max..(group + 1) * self.rows_max).unwrap_or_default()
    }

    /// Returns the number of groups that may have rows.
    pub(super) fn groups(&self) -> usize {
        self.thresholds.len()
    }

    /// Appends the rows of a group as a serialized state of [`RankedAggregator`](super::ranked::RankedAggregator).
    pub(super) fn write(&self, group: usize, out: &mut Vec<u8>) {
        // Groups are usually written in order.
        let later = self.slots_of(group + ROWS_AHEAD / 2).iter();
        later.filter_map(|slot| self.bytes[slot.start..].first_chunk::<32>()).for_each(prefetch);
        let kept = self.slots_of(group).iter().filter(|slot| slot.len > 0);
        put_count(out, kept.clone().count() as u64);
        kept.for_each(|slot| out.extend_from_slice(&self.bytes[slot.start..][..slot.len]));
    }

    /// Returns the number of bytes that [`Self::write`] appends. The count of rows takes one.
    pub(super) fn written_bytes(&self, group: usize) -> usize {
        1 + self.slots_of(group).iter().map(|slot| slot.len).sum::<usize>()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.thresholds) + size_of_val(&*self.slots) + self.bytes.len()
    }
}
