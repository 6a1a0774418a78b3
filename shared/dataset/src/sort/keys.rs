//! Finds the stable order of encoded keys.
//!
//! Each row is one word: the first bits in which the keys differ, followed by the row's index. The words are sorted by
//! radix, and rows that tie are sorted again by the next bits of their keys.

use arrow_array::LargeBinaryArray;
use arrow_buffer::OffsetBuffer;
use arrow_row::Rows;
use std::ops::Range;

/// Fewer words than this are sorted by comparison.
const RADIX_WORDS_MIN: usize = 1024;
/// The bits that one pass of the radix sort orders.
const DIGIT_BITS: u32 = 10;

/// Collects the encoded keys of several batches.
pub(crate) struct KeyList {
    bytes: Vec<u8>,
    offsets: Vec<i64>,
}

impl Default for KeyList {
    fn default() -> Self {
        Self { bytes: Vec::new(), offsets: vec![0] }
    }
}

impl KeyList {
    pub(crate) fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.offsets.push(self.bytes.len() as i64);
    }

    pub(crate) fn extend(&mut self, keys: &Rows) {
        let Ok(all) = keys.clone().try_into_binary() else {
            return keys.iter().for_each(|key| self.push(key.data()));
        };
        let (start, offsets) = (self.bytes.len() as i64, all.value_offsets());
        self.bytes.extend_from_slice(&all.value_data()[..offsets[keys.num_rows()] as usize]);
        self.offsets.extend(offsets[1..].iter().map(|end| start + i64::from(*end)));
    }

    #[inline]
    pub(crate) fn get(&self, row: u32) -> &[u8] {
        &self.bytes[self.offsets[row as usize] as usize..self.offsets[row as usize + 1] as usize]
    }

    /// Returns the indexes of the first `limit` keys in sort order.
    pub(crate) fn order(&self, limit: usize) -> Vec<u32> {
        order(&self.bytes, &self.offsets, limit, &mut |_| {})
    }

    /// Returns the indexes of all keys in sort order, and for each position in that order the first with the same key.
    pub(crate) fn order_with_ties(&self) -> (Vec<u32>, Vec<i64>) {
        let mut ties = Vec::from_iter(0..self.offsets.len() as i64 - 1);
        let order =
            order(&self.bytes, &self.offsets, usize::MAX, &mut |equal| ties[equal.clone()].fill(equal.start as i64));
        (order, ties)
    }

    pub(crate) fn into_array(self) -> LargeBinaryArray {
        LargeBinaryArray::new(OffsetBuffer::new(self.offsets.into()), self.bytes.into(), None)
    }
}

/// Returns the indexes of the first `limit` keys in sort order, and calls `on_tie` with the positions of each set of
/// equal keys. There must be fewer than 2^32 keys.
pub(super) fn order(bytes: &[u8], offsets: &[i64], limit: usize, on_tie: &mut dyn FnMut(Range<usize>)) -> Vec<u32> {
    let count = u32::try_from(offsets.len() - 1).expect("callers bound the rows that they sort at once");
    let index_bits = u32::BITS - count.leading_zeros();
    let index_mask = (1_u64 << index_bits) - 1;
    let span = |word: u64| {
        let row = (word & index_mask) as usize;
        (offsets[row] as usize, offsets[row + 1] as usize)
    };
    let (mut all, mut scratch) = (Vec::from_iter(0..u64::from(count)), Vec::new());
    // Each entry is a range of rows, and the number of leading bytes in which their keys agree.
    let mut tied = Vec::from_iter((count > 1).then_some((0..all.len(), 0)));
    while let Some((range, depth)) = tied.pop() {
        let words = &mut all[range.clone()];
        scratch.clear();
        scratch.extend(words.iter().map(|word| eight_bytes(bytes, span(*word), depth)));
        let differing = scratch.iter().fold(0, |bits, own| bits | (own ^ scratch[0]));
        let (equal_bits, mut compared) = (differing.leading_zeros(), 8);
        let shifted = differing.unbounded_shl(equal_bits);
        for (word, own) in words.iter_mut().zip(&scratch) {
            *word = own.unbounded_shl(equal_bits) & !index_mask | *word & index_mask;
        }
        sort_words(words, &mut scratch, shifted & !index_mask);
        if shifted & index_mask != 0 {
            compared = (equal_bits + u64::BITS - index_bits) as usize / 8;
        }
        let mut first = range.start;
        for equal in words.chunk_by(|a, b| a ^ b <= index_mask) {
            if equal.len() > 1 && first < limit {
                let ((start, end), positions) = (span(equal[0]), first..first + equal.len());
                if end - start > depth + compared {
                    tied.push((positions, depth + compared));
                } else {
                    on_tie(positions);
                }
            }
            first += equal.len();
        }
    }
    all.iter().take(limit).map(|word| (word & index_mask) as u32).collect()
}

/// Returns eight bytes of a key from `depth` on, padded with zeros.
#[inline]
fn eight_bytes(bytes: &[u8], (start, end): (usize, usize), depth: usize) -> u64 {
    let start = end.min(start + depth);
    let (rest, length) = (&bytes[start..], (end - start).min(8));
    let word = rest.first_chunk().copied().unwrap_or_else(|| std::array::from_fn(|at| *rest.get(at).unwrap_or(&0)));
    u64::from_be_bytes(word) & !u64::MAX.unbounded_shr(8 * length as u32)
}

/// Sorts words that are already in order apart from their `differing` bits. `scratch` is as long as `words`.
fn sort_words(words: &mut [u64], scratch: &mut [u64], mut differing: u64) {
    const DIGIT_MASK: u64 = (1 << DIGIT_BITS) - 1;
    if words.len() < RADIX_WORDS_MIN || words.is_sorted() {
        return words.sort_unstable();
    }
    let (mut from, mut to, mut is_swapped) = (words, scratch, false);
    while differing != 0 {
        let shift = differing.trailing_zeros();
        differing &= !(DIGIT_MASK << shift);
        let digit = |word: u64| (word >> shift & DIGIT_MASK) as usize;
        let (mut starts, mut total) = ([0_u32; 1 << DIGIT_BITS], 0);
        from.iter().for_each(|word| starts[digit(*word)] += 1);
        for start in &mut starts {
            total += std::mem::replace(start, total);
        }
        for word in &*from {
            let start = &mut starts[digit(*word)];
            to[*start as usize] = *word;
            *start += 1;
        }
        (from, to, is_swapped) = (to, from, !is_swapped);
    }
    if is_swapped {
        to.copy_from_slice(from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xxhash_rust::xxh3::xxh3_64;

    #[test]
    fn key_order_matches_a_stable_sort() {
        let shapes: [fn(u64) -> Vec<u8>; 6] = [
            |_| Vec::new(),
            |n| n.to_be_bytes().into(),
            |n| (n & 0x8000_0000_0003_0101).to_be_bytes().into(),
            |n| [&[(n % 2) as u8][..], &(n % 300).to_be_bytes()].concat(),
            |n| format!("a long common prefix/{}/{}\0", n % 3, n % 1_001).into(),
            |n| [vec![0; n as usize % 30], vec![1]].concat(),
        ];
        for (shape, key) in shapes.iter().enumerate() {
            for count in [0_u32, 1, 2, 255, 256, 5_000] {
                let mut keys = KeyList::default();
                (0..count).for_each(|row| keys.push(&key(xxh3_64(&row.to_le_bytes()))));
                let mut expected = Vec::from_iter(0..count);
                expected.sort_by_key(|row| keys.get(*row));
                let first_equal =
                    |row: &u32| expected.partition_point(|other| keys.get(*other) < keys.get(*row)) as i64;
                assert_eq!(keys.order_with_ties().1, Vec::from_iter(expected.iter().map(first_equal)));
                for limit in [usize::MAX, 100, 1, 0] {
                    expected.truncate(limit);
                    assert_eq!(keys.order(limit), expected, "shape {shape}, {count} keys");
                }
            }
        }
    }
}
