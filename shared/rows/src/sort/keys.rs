//! Finds the stable order of encoded keys.
//!
//! Each row is one word: the first bits in which the keys differ, followed by the row's index. The words are sorted by
//! radix, and rows that tie are sorted again by the next bits of their keys. The keys of a window
//! function's partition are first split into ranges that fit in the processor's cache, and that threads can share.

use super::radix::{DIGIT_BITS, differing_bits, scatter, sort_words};
use crate::tasks::map_in_order;
use arrow_array::cast::AsArray;
use arrow_array::{LargeBinaryArray, UInt32Array};
use arrow_buffer::OffsetBuffer;
use arrow_row::Rows;
use arrow_schema::ArrowError;
use arrow_select::take::take;
use quipu_calc::prefetch::prefetch_line;
use std::cmp::Ordering;
use std::io;
use std::iter::{from_fn, once};
use std::ops::Range;

/// The most words whose sort stays in the processor's cache. Tests need fewer keys to exceed a small value.
const CACHED_WORDS_MAX: usize = if cfg!(test) { 200 } else { 1 << 16 };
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

/// Collects encoded keys.
#[derive(Default)]
pub(crate) struct KeyList {
    bytes: Vec<u8>,
    len: usize,
    /// The length of all keys, while `offsets` is empty.
    width: usize,
    offsets: Vec<i64>,
}

impl KeyList {
    #[inline]
    pub(crate) fn push(&mut self, key: &[u8]) {
        if self.len == 0 {
            self.width = key.len();
        } else if self.offsets.is_empty() && key.len() != self.width {
            self.offsets.extend((0..=self.len).map(|row| (row * self.width) as i64));
        }
        self.bytes.extend_from_slice(key);
        self.len += 1;
        if !self.offsets.is_empty() {
            self.offsets.push(self.bytes.len() as i64);
        }
    }

    /// Like [`Self::push`] for each key.
    pub(crate) fn append(&mut self, keys: Rows) {
        let (count, width) = (keys.num_rows(), if self.len > 0 { Some(self.width) } else { keys.lengths().next() });
        if self.offsets.is_empty()
            && let Some(width) = width.filter(|width| keys.lengths().all(|own| own == *width))
        {
            self.bytes.extend_from_slice(&binary_array(keys).value_data()[..count * width]);
            (self.len, self.width) = (self.len + count, width);
        } else {
            keys.iter().for_each(|key| self.push(key.data()));
        }
    }

    #[inline]
    pub(crate) fn get(&self, row: u32) -> &[u8] {
        let row = row as usize;
        match self.offsets.get(row..row + 2) {
            Some(ends) => &self.bytes[ends[0] as usize..ends[1] as usize],
            None => &self.bytes[row * self.width..][..self.width],
        }
    }

    fn sorter(&self) -> KeySorter<'_> {
        KeySorter::new(&self.bytes, &self.offsets, self.offsets.is_empty().then_some(self.width), self.len)
    }

    /// Returns the indexes of the first `limit` keys in sort order.
    pub(crate) fn order(&self, limit: usize) -> Vec<u32> {
        self.sorter().order(limit)
    }

    /// Returns all keys in sort order, which `threads` threads find.
    pub(crate) fn order_with_ties(&self, threads: usize) -> io::Result<Vec<SortedKey>> {
        let sorter = self.sorter();
        if sorter.is_sorted() {
            let mut first_equal = 0;
            let key = |row: u32| {
                if row > 0 && sorter.compare_with_previous(row).is_ne() {
                    first_equal = row;
                }
                SortedKey(u64::from(first_equal) << u32::BITS | u64::from(row))
            };
            return Ok((0..sorter.count).map(key).collect());
        }
        let mut all = Vec::from_iter(0..self.len as u64);
        let mut ranges = sorter.split(&mut all).into_iter().peekable();
        // A task takes adjacent ranges until it has enough words.
        let (mut tasks, mut rest) = (Vec::new(), &mut all[..]);
        while let Some(first) = ranges.peek().map(|tied| tied.range.start) {
            let own = Vec::from_iter(from_fn(|| ranges.next_if(|tied| tied.range.start < first + CACHED_WORDS_MAX)));
            let len = own.last().map_or(0, |tied| tied.range.end - first);
            tasks.push((first, rest.split_off_mut(..len).expect("the ranges cover the words"), own));
        }
        let sort = |(first, words, ranges): (usize, &mut [u64], Vec<TiedRange>)| {
            let mut ties = Vec::from_iter(0..words.len() as u32);
            let tied = ranges
                .into_iter()
                .map(|tied| TiedRange { range: tied.range.start - first..tied.range.end - first, ..tied });
            sorter.sort(words, tied.collect(), usize::MAX, &mut |equal| ties[equal.clone()].fill(equal.start as u32));
            for (word, tie) in words.iter_mut().zip(ties) {
                *word = (first as u64 + u64::from(tie)) << u32::BITS | *word & sorter.index_mask;
            }
        };
        map_in_order(tasks, threads, &sort, &mut |()| Ok(()))?;
        Ok(all.into_iter().map(SortedKey).collect())
    }
}

/// A key's place in the sort order.
#[derive(Clone, Copy)]
pub(crate) struct SortedKey(u64);

impl SortedKey {
    /// Returns the index of the key in its list.
    pub(crate) fn index(self) -> u32 {
        self.0 as u32
    }

    /// Returns the first position in the order that has the same key.
    pub(crate) fn first_equal(self) -> u32 {
        (self.0 >> u32::BITS) as u32
    }
}

/// Returns the indexes of the first `limit` keys in sort order.
pub(super) fn order(keys: &LargeBinaryArray, limit: usize) -> Vec<u32> {
    KeySorter::from_array(keys).order(limit)
}

/// Returns whether no key is less than the one before it.
pub(super) fn is_sorted(keys: &LargeBinaryArray) -> bool {
    KeySorter::from_array(keys).is_sorted()
}

/// Like [`order`], but also returns those keys.
pub(super) fn ordered_keys(
    keys: &LargeBinaryArray,
    limit: usize,
) -> Result<(LargeBinaryArray, UInt32Array), ArrowError> {
    let sorter = KeySorter::from_array(keys);
    let order = UInt32Array::from(sorter.order(limit));
    let Some(width) = sorter.width.filter(|width| *width <= WINDOW_BYTES) else {
        return Ok((take(keys, &order, None)?.as_binary().clone(), order));
    };
    // Copies of a constant length need no call. Each overwrites the excess of the one before.
    let mut bytes = vec![0_u8; order.len() * width + WINDOW_BYTES];
    for (row, at) in order.values().iter().zip(0_usize..) {
        bytes[at * width..][..WINDOW_BYTES].copy_from_slice(sorter.window(*row as usize * width));
    }
    bytes.truncate(order.len() * width);
    Ok((LargeBinaryArray::try_new(OffsetBuffer::from_repeated_length(width, order.len()), bytes.into(), None)?, order))
}

/// A range of words whose keys agree in their first `depth` bytes.
#[derive(Clone)]
struct TiedRange {
    range: Range<usize>,
    depth: usize,
    /// If the words already hold the next bits of their keys, the number of bytes that those cover completely.
    loaded_bytes: Option<usize>,
}

impl TiedRange {
    fn new(range: Range<usize>, depth: usize) -> Self {
        Self { range, depth, loaded_bytes: None }
    }
}

struct KeySorter<'a> {
    bytes: &'a [u8],
    offsets: &'a [i64],
    /// Keys of one length, such as numbers, are located without their offsets, which would miss the cache.
    width: Option<usize>,
    count: u32,
    index_mask: u64,
    /// A padded copy of the last bytes, because a window may extend beyond its key.
    tail: Vec<u8>,
}

impl<'a> KeySorter<'a> {
    fn new(bytes: &'a [u8], offsets: &'a [i64], width: Option<usize>, count: usize) -> Self {
        let count = u32::try_from(count).expect("callers bound the rows that they sort at once");
        let tail = [&bytes[bytes.len().saturating_sub(WINDOW_BYTES)..], &[0; WINDOW_BYTES]].concat();
        Self { bytes, offsets, width, count, index_mask: (1 << (u32::BITS - count.leading_zeros())) - 1, tail }
    }

    fn from_array(keys: &'a LargeBinaryArray) -> Self {
        let offsets = keys.value_offsets();
        let width = offsets.get(1).map(|end| (end - offsets[0]) as usize);
        let width = width.filter(|width| offsets.windows(2).all(|ends| (ends[1] - ends[0]) as usize == *width));
        let bytes = if width.is_some() { &keys.value_data()[offsets[0] as usize..] } else { keys.value_data() };
        Self::new(bytes, offsets, width, offsets.len() - 1)
    }

    fn order(&self, limit: usize) -> Vec<u32> {
        let mut all = Vec::from_iter(0..u64::from(self.count));
        self.sort(&mut all, vec![TiedRange::new(0..self.count as usize, 0)], limit, &mut |_| {});
        all.iter().take(limit).map(|word| (word & self.index_mask) as u32).collect()
    }

    fn is_sorted(&self) -> bool {
        (1..self.count).all(|row| self.compare_with_previous(row).is_ge())
    }

    #[inline(always)]
    fn compare_with_previous(&self, row: u32) -> Ordering {
        let (own, previous) = (self.span(row.into()), self.span((row - 1).into()));
        match self.width {
            // Short keys are compared as numbers, which needs no call.
            Some(width @ 1..=16) => {
                let number = |start| u128::from_be_bytes(self.window(start).as_chunks().0[0]) >> (8 * (16 - width));
                number(own.0).cmp(&number(previous.0))
            }
            _ => self.bytes[own.0..own.1].cmp(&self.bytes[previous.0..previous.1]),
        }
    }

    /// Returns the start and the end of a word's key.
    #[inline(always)]
    fn span(&self, word: u64) -> (usize, usize) {
        let row = (word & self.index_mask) as usize;
        match self.width {
            // These are offsets into `bytes`, so they need no overflow check.
            Some(width) => (row.wrapping_mul(width), row.wrapping_mul(width).wrapping_add(width)),
            None => (self.offsets[row] as usize, self.offsets[row + 1] as usize),
        }
    }

    fn key_len(&self, word: u64) -> usize {
        let (start, end) = self.span(word);
        end - start
    }

    #[inline(always)]
    fn window(&self, start: usize) -> &[u8; WINDOW_BYTES] {
        let in_tail = || self.tail[start - self.bytes.len().saturating_sub(WINDOW_BYTES)..].first_chunk();
        self.bytes[start..].first_chunk().or_else(in_tail).expect("the tail is padded")
    }

    #[inline(always)]
    fn prefetch(&self, word: Option<&u64>, depth: usize) {
        let Some(word) = word else { return };
        let address = self.bytes.as_ptr().addr().wrapping_add(self.span(*word).0).wrapping_add(depth);
        prefetch_line(address);
        prefetch_line(address.wrapping_add(WINDOW_BYTES - 1));
    }

    /// Fills `words` with the next bits in which their keys differ, after `depth` equal bytes. Returns the number of
    /// bytes that those bits cover completely.
    fn load(&self, words: &mut [u64], depth: usize, fields: &mut Vec<BitField>) -> usize {
        match self.width {
            // Tied words are in row order, so these are the keys from first to last.
            Some(width) if words.len() == self.count as usize => self.load_from(words, depth, fields, |_, row| {
                (row.wrapping_mul(width), row.wrapping_mul(width).wrapping_add(width))
            }),
            _ => self.load_from(words, depth, fields, |words, at| {
                self.prefetch(words.get(at + PREFETCH_ROWS), depth);
                self.span(words[at])
            }),
        }
    }

    /// Like [`Self::load`], where `span` returns the start and the end of the key of the word at a position.
    #[inline(always)]
    fn load_from(
        &self,
        words: &mut [u64],
        depth: usize,
        fields: &mut Vec<BitField>,
        span: impl Fn(&[u64], usize) -> (usize, usize),
    ) -> usize {
        let halves = |start: usize| {
            let own = self.window(start + depth).as_chunks().0;
            (u128::from_ne_bytes(own[0]), u128::from_ne_bytes(own[1]))
        };
        let (model, mut differing, mut shortest) = (halves(self.span(words[0]).0), (0, 0), depth + WINDOW_BYTES);
        for at in 0..words.len() {
            let (start, end) = span(words, at);
            let own = halves(start);
            differing = (differing.0 | own.0 ^ model.0, differing.1 | own.1 ^ model.1);
            shortest = shortest.min(end - start);
        }
        let differing = [differing.0.to_ne_bytes(), differing.1.to_ne_bytes()];
        let index_bits = self.index_mask.count_ones();
        let compared = choose_fields(&differing.as_flattened()[..shortest - depth], index_bits, fields);
        assert!(compared > 0, "no key is a proper prefix of another");
        if !fields.is_empty() {
            for at in 0..words.len() {
                let own = self.window(span(words, at).0 + depth);
                words[at] = fields.iter().fold(words[at] & self.index_mask, |word, field| word | field.extract(own));
            }
        }
        compared
    }

    /// Partitions the words by the first bits in which their keys differ, until each range fits in the processor's cache
    /// or has equal keys. Returns the ranges in order.
    fn split(&self, all: &mut Vec<u64>) -> Vec<TiedRange> {
        let (mut ranges, mut pending, mut fields) = (Vec::new(), vec![TiedRange::new(0..all.len(), 0)], Vec::new());
        while let Some(tied) = pending.pop() {
            let TiedRange { range, depth, loaded_bytes } = tied.clone();
            if range.len() <= CACHED_WORDS_MAX || self.key_len(all[range.start]) == depth {
                ranges.extend((!range.is_empty()).then_some(tied));
                continue;
            }
            let compared = loaded_bytes.unwrap_or_else(|| self.load(&mut all[range.clone()], depth, &mut fields));
            let differing = differing_bits(&all[range.clone()]) & !self.index_mask;
            if differing == 0 {
                pending.push(TiedRange::new(range, depth + compared));
                continue;
            }
            let mut parted = vec![0; range.len()];
            let shift = differing.ilog2().saturating_sub(DIGIT_BITS - 1).max(self.index_mask.count_ones());
            let ends = scatter(&all[range.clone()], &mut parted, shift);
            let starts = once(0).chain(ends[..ends.len() - 1].iter().copied());
            let parts = starts.zip(ends).map(|(start, end)| range.start + start as usize..range.start + end as usize);
            let loaded = |range| TiedRange { range, depth, loaded_bytes: Some(compared) };
            pending.extend(Vec::from_iter(parts).into_iter().rev().map(loaded));
            if range.len() == all.len() { *all = parted } else { all[range].copy_from_slice(&parted) }
        }
        ranges
    }

    /// Sorts the `tied` ranges of `all` up to position `limit`. Calls `on_tie` with the positions of each set of equal
    /// keys.
    fn sort(&self, all: &mut [u64], mut tied: Vec<TiedRange>, limit: usize, on_tie: &mut dyn FnMut(Range<usize>)) {
        let (mut scratch, mut fields) = (Vec::new(), Vec::new());
        while let Some(TiedRange { range, depth, loaded_bytes }) = tied.pop() {
            let words = &mut all[range.clone()];
            match words {
                [] | [_] => continue,
                // Most ties are pairs, which one comparison decides, however long their keys are.
                [a, b] => {
                    let rest = |(start, end): (usize, usize)| &self.bytes[start + depth..end];
                    match rest(self.span(*a)).cmp(rest(self.span(*b))) {
                        Ordering::Less => {}
                        Ordering::Equal => on_tie(range),
                        Ordering::Greater => std::mem::swap(a, b),
                    }
                    continue;
                }
                [first, ..] if self.key_len(*first) == depth => {
                    on_tie(range);
                    continue;
                }
                _ => {}
            }
            let compared = loaded_bytes.unwrap_or_else(|| self.load(words, depth, &mut fields));
            sort_words(words, &mut scratch, self.index_mask);
            let mut first = range.start;
            for equal in words.chunk_by(|a, b| a ^ b <= self.index_mask) {
                if equal.len() > 1 && first < limit {
                    let positions = first..first + equal.len();
                    if self.key_len(equal[0]) > depth + compared {
                        tied.push(TiedRange::new(positions, depth + compared));
                    } else {
                        on_tie(positions);
                    }
                }
                first += equal.len();
            }
        }
    }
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
            // The leading keys are given in order.
            for (count, sorted) in
                [(0_u32, 0), (1, 0), (2, 0), (7, 0), (255, 0), (256, 0), (5_000, 0), (900, 899), (900, 900)]
            {
                let mut given = Vec::from_iter((0..count).map(|row| key(xxh3_64(&row.to_le_bytes()))));
                given[..sorted].sort();
                let mut keys = KeyList::default();
                given.iter().for_each(|key| keys.push(key));
                assert!((0..count).all(|row| keys.get(row) == given[row as usize]));
                assert_eq!(keys.sorter().is_sorted(), given.is_sorted(), "shape {shape}, {count} keys");
                let mut expected = Vec::from_iter(0..count);
                expected.sort_by_key(|row| keys.get(*row));
                let first_equal = |row: u32| expected.partition_point(|other| keys.get(*other) < keys.get(row)) as u32;
                for threads in [1, 3] {
                    let sorted = keys.order_with_ties(threads).unwrap();
                    let found = sorted.iter().map(|key| (key.index(), key.first_equal()));
                    assert!(found.eq(expected.iter().map(|row| (*row, first_equal(*row)))), "shape {shape}, {count}");
                }
                for limit in [usize::MAX, 100, 1, 0] {
                    expected.truncate(limit);
                    assert_eq!(keys.order(limit), expected, "shape {shape}, {count} keys");
                    let array = LargeBinaryArray::from_iter_values((0..count).map(|row| keys.get(row)));
                    let (sorted, _) = ordered_keys(&array, limit).unwrap();
                    assert!(
                        sorted.iter().eq(expected.iter().map(|row| Some(keys.get(*row)))),
                        "shape {shape}, {count}"
                    );
                }
            }
        }
    }
}
