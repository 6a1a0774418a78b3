//! Finds the groups of a few short strings without encoding them, in a direct-mapped cache of the hash table.

use crate::aggregators::NO_GROUP;
use std::hint::select_unpredictable;

/// With more groups than this, too many of them share a slot.
pub(super) const GROUPS_MAX: usize = SLOTS / 4;
pub(super) const TEXT_BYTES_MAX: usize = 15;
const SLOTS: usize = 1 << 13;

/// For each length, the bits of a string's bytes.
const MASKS: [u128; TEXT_BYTES_MAX + 1] = {
    let (mut masks, mut len) = ([0; TEXT_BYTES_MAX + 1], 0);
    while len <= TEXT_BYTES_MAX {
        masks[len] = (1 << (8 * len)) - 1;
        len += 1;
    }
    masks
};

/// A string and its group number. The string is padded with bytes that never occur in UTF-8.
type Slot = ([u8; 16], u32);

#[derive(Clone, Debug, Default)]
pub(super) struct RecentTexts(Vec<Slot>);

/// Returns the slot and the padded bytes of a string, unless it is too long or too near to the end of `buffer`.
#[inline(always)]
fn padded(buffer: &str, (start, end): (usize, usize)) -> Option<(usize, u128)> {
    let key =
        u128::from_le_bytes(*buffer.as_bytes().get(start..)?.first_chunk()?) | !*MASKS.get(end.wrapping_sub(start))?;
    let product =
        u128::from(key as u64 ^ 0x243f_6a88_85a3_08d3) * u128::from((key >> 64) as u64 ^ 0x61c8_8646_80b5_83eb);
    let hash = (product as u64 ^ (product >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    Some(((hash >> (u64::BITS - SLOTS.ilog2())) as usize, key))
}

impl RecentTexts {
    /// Returns the group of each span of `buffer`. `look_up` must return those of the rows that the cache lacks.
    pub(super) fn groups_of(
        &mut self,
        (buffer, spans): (&str, &[(usize, usize)]),
        nulls: Option<&[bool]>,
        look_up: impl FnOnce(&[usize]) -> Vec<u32>,
    ) -> Vec<u32> {
        // Every key ends with padding, so zeros match none.
        self.0.resize(SLOTS, ([0; 16], NO_GROUP));
        let (slots, mut groups, mut missed) = (&mut self.0[..SLOTS], vec![NO_GROUP; spans.len()], Vec::new());
        for ((group, span), row) in groups.iter_mut().zip(spans).zip(0_usize..) {
            match padded(buffer, *span) {
                Some((slot, key)) if u128::from_le_bytes(slots[slot].0) == key => *group = slots[slot].1,
                _ => missed.push(row),
            }
        }
        let is_null = |row: usize| nulls.is_some_and(|nulls| nulls[row]);
        // A null has an arbitrary span. The first one is looked up for all.
        let first_null = nulls.and_then(|nulls| nulls.iter().position(|null| *null));
        if let Some(first) = first_null {
            missed.retain(|row| !is_null(*row));
            missed.insert(missed.partition_point(|row| *row < first), first);
        }
        for (row, group) in missed.iter().zip(look_up(&missed)) {
            groups[*row] = group;
            if !is_null(*row)
                && let Some((slot, key)) = padded(buffer, spans[*row])
            {
                slots[slot] = (key.to_le_bytes(), group);
            }
        }
        let Some((nulls, of_null)) = nulls.zip(first_null.map(|row| groups[row])) else { return groups };
        groups.iter().zip(nulls).map(|(group, null)| select_unpredictable(*null, of_null, *group)).collect()
    }
}
