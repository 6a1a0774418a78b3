//! Finds the stable order of encoded keys.
//!
//! Each row is one word: the first bits in which the keys differ, followed by the row's index. The words are sorted by
//! radix, and rows that tie are sorted again by the next bits of their keys.

use arrow_array::LargeBinaryArray;
use arrow_buffer::OffsetBuffer;
use arrow_row::Rows;
use quipu_calc::prefetch::prefetch_line;
use std::cmp::Ordering;
use std::ops::Range;

/// Fewer words than this are sorted by comparison.
const RADIX_WORDS_MIN: usize = 1024;
/// The bits that one pass of the radix sort orders.
const DIGIT_BITS: u32 = 10;
/// The number of bytes of each key that one round searches for differing bits.
const WINDOW_BYTES: usize = 2 * size_of::<u128>();
/// Keys are prefetched this many rows ahead, because those of tied rows are scattered.
const PREFETCH_ROWS: usize = 24;

/// Converts encoded rows to an array. Their bytes are copied only if they exceed Arrow's 32-bit offsets.
pub(crate) fn binary_array(rows: Rows) -> LargeBinaryArray {
    if i32::try_from(rows.size()).is_err() {
        return LargeBinaryArray::from_iter_values(&rows);
    }
    let (offsets, bytes, _) = rows.try_into_binary().expect("the size was checked").into_parts();
    LargeBinaryArray::new(OffsetBuffer::new(offsets.iter().copied().map(i64::from).collect()), bytes, None)
}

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

    /// Concatenates the keys of several batches, freeing each batch as soon as it is copied.
    pub(crate) fn from_batches(batches: Vec<Rows>) -> Self {
        let mut list = Self::default();
        list.bytes.reserve_exact(batches.iter().flat_map(Rows::lengths).sum());
        list.offsets.reserve_exact(batches.iter().map(Rows::num_rows).sum());
        for keys in batches.into_iter().map(binary_array) {
            let (start, offsets) = (list.bytes.len() as i64, keys.value_offsets());
            list.bytes.extend_from_slice(&keys.value_data()[..offsets[offsets.len() - 1] as usize]);
            list.offsets.extend(offsets[1..].iter().map(|end| start + end));
        }
        list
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
}

/// Returns the indexes of the first `limit` keys in sort order, and calls `on_tie` with the positions of each set of
/// equal keys. There must be fewer than 2^32 keys.
pub(super) fn order(bytes: &[u8], offsets: &[i64], limit: usize, on_tie: &mut dyn FnMut(Range<usize>)) -> Vec<u32> {
    let count = u32::try_from(offsets.len() - 1).expect("callers bound the rows that they sort at once");
    let index_bits = u32::BITS - count.leading_zeros();
    let index_mask = (1_u64 << index_bits) - 1;
    // Keys of one length, such as numbers, are located without their offsets, which would miss the cache.
    let width = offsets.get(1).map(|end| (end - offsets[0]) as usize);
    let width = width.filter(|width| offsets.windows(2).all(|ends| (ends[1] - ends[0]) as usize == *width));
    let span = |word: u64| {
        let row = (word & index_mask) as usize;
        match width {
            Some(width) => (offsets[0] as usize + row * width, offsets[0] as usize + (row + 1) * width),
            None => (offsets[row] as usize, offsets[row + 1] as usize),
        }
    };
    // A window may extend into the next keys, so the last ones are read from a padded copy.
    let tail_start = bytes.len().saturating_sub(WINDOW_BYTES);
    let tail = [&bytes[tail_start..], &[0; WINDOW_BYTES]].concat();
    let window = |start: usize| -> &[u8; WINDOW_BYTES] {
        bytes[start..].first_chunk().or_else(|| tail[start - tail_start..].first_chunk()).expect("the tail is padded")
    };
    let (mut all, mut scratch) = (Vec::from_iter(0..u64::from(count)), vec![0; count as usize]);
    let mut fields = Vec::new();
    // Each entry is a range of rows, and the number of leading bytes in which their keys agree.
    let mut tied = Vec::from_iter((count > 1).then_some((0..all.len(), 0)));
    while let Some((range, depth)) = tied.pop() {
        let words = &mut all[range.clone()];
        // Most ties are pairs, which one comparison decides, however long their keys are.
        if let [a, b] = words {
            let rest = |(start, end): (usize, usize)| &bytes[start + depth..end];
            match rest(span(*a)).cmp(rest(span(*b))) {
                Ordering::Less => {}
                Ordering::Equal => on_tie(range),
                Ordering::Greater => std::mem::swap(a, b),
            }
            continue;
        }
        let prefetch = |word: Option<&u64>| {
            let Some(word) = word else { return };
            let address = bytes.as_ptr().addr() + span(*word).0 + depth;
            prefetch_line(address);
            prefetch_line(address + WINDOW_BYTES);
        };
        let halves = |start: usize| {
            let own = window(start + depth).as_chunks().0;
            (u128::from_ne_bytes(own[0]), u128::from_ne_bytes(own[1]))
        };
        let (model, mut differing, mut shortest) = (halves(span(words[0]).0), (0, 0), depth + WINDOW_BYTES);
        for at in 0..words.len() {
            prefetch(words.get(at + PREFETCH_ROWS));
            let (start, end) = span(words[at]);
            let own = halves(start);
            differing = (differing.0 | own.0 ^ model.0, differing.1 | own.1 ^ model.1);
            shortest = shortest.min(end - start);
        }
        let differing = [differing.0.to_ne_bytes(), differing.1.to_ne_bytes()];
        let compared = choose_fields(&differing.as_flattened()[..shortest - depth], index_bits, &mut fields);
        if !fields.is_empty() {
            for at in 0..words.len() {
                prefetch(words.get(at + PREFETCH_ROWS));
                let own = window(span(words[at]).0 + depth);
                words[at] = fields.iter().fold(words[at] & index_mask, |word, field| word | field.extract(own));
            }
            let scratch = &mut scratch[..words.len()];
            sort_words(words, scratch, fields.iter().fold(0, |bits, field| bits | field.mask));
        }
        let mut first = range.start;
        for equal in words.chunk_by(|a, b| a ^ b <= index_mask) {
            if equal.len() > 1 && first < limit {
                let ((start, end), positions) = (span(equal[0]), first..first + equal.len());
                if end - start > depth + compared {
                    assert!(compared > 0, "no key is a proper prefix of another");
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

/// Adjacent bits of a window that are moved to a row's word.
struct BitField {
    /// The index of the eight bytes that hold the bits.
    chunk: usize,
    rotation: u32,
    /// The bits after the rotation.
    mask: u64,
}

impl BitField {
    #[inline(always)]
    fn extract(&self, window: &[u8; WINDOW_BYTES]) -> u64 {
        u64::from_be_bytes(window.as_chunks().0[self.chunk]).rotate_left(self.rotation) & self.mask
    }
}

/// Sets `fields` to pack as many of the `differing` bits as fit above a row's index, omitting the equal leading bits of
/// each byte. Returns the number of bytes that they cover completely.
fn choose_fields(differing: &[u8], index_bits: u32, fields: &mut Vec<BitField>) -> usize {
    fields.clear();
    let mut shift = u64::BITS;
    for (at, bits) in differing.iter().enumerate().filter(|(_, bits)| **bits != 0) {
        let width = bits.ilog2() + 1;
        let Some(next) = shift.checked_sub(width) else { return at };
        shift = next;
        let (chunk, rotation) = (at / 8, (shift + 8 * (at as u32 + 1)) % u64::BITS);
        let mask = u64::from(*bits) << shift & u64::MAX << index_bits;
        match fields.last_mut() {
            Some(last) if (last.chunk, last.rotation) == (chunk, rotation) => last.mask |= mask,
            _ => fields.push(BitField { chunk, rotation, mask }),
        }
        if shift < index_bits {
            return at;
        }
    }
    differing.len()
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
        let shapes: [fn(u64) -> Vec<u8>; 9] = [
            |_| Vec::new(),
            |n| n.to_be_bytes().into(),
            |n| (n & 0x8000_0000_0003_0101).to_be_bytes().into(),
            |n| [&[(n % 2) as u8][..], &(n % 300).to_be_bytes()].concat(),
            |n| format!("a long common prefix/{}/{}\0", n % 3, n % 1_001).into(),
            |n| [vec![0; n as usize % 30], vec![1]].concat(),
            |n| (0..100).map(|at| ((n % 2_000) >> (at / 9) & 1) as u8 * 0x41).collect(),
            |n| [(n % 2 * 0xff_ffff) as u32, (n >> 32) as u32].map(u32::to_be_bytes).concat(),
            |n| format!("{}é{}\0", "x".repeat(n as usize % 3 * 35), n % 700).into(),
        ];
        for (shape, key) in shapes.iter().enumerate() {
            for count in [0_u32, 1, 2, 7, 255, 256, 5_000] {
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
