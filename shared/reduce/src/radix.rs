//! Sorts 64-bit words, and byte strings through such words.

use crate::prefetch::prefetch_ends;

/// Fewer words than this are sorted by comparison.
const RADIX_WORDS_MIN: usize = 256;
/// The widest digit, whose counters still fit in the L1 cache.
const DIGIT_BITS_MAX: u32 = 11;
/// The number of bytes of each key that one round of [`sorted_indexes`] looks at.
const WINDOW_BYTES: usize = 32;
/// Keys are sorted by comparison if they are fewer than this, or still tie after [`ROUNDS_MAX`] rounds.
const PACKED_KEYS_MIN: usize = 48;
const ROUNDS_MAX: usize = 6;
/// A sort of at most this many keys finds them in the CPU cache.
const CACHED_KEYS_MAX: u64 = 1 << 15;
/// At most this many scattered keys stay in the CPU cache and the TLB from one pass to the next.
const SCATTERED_KEYS_MAX: usize = 1 << 10;
const PREFETCHED_AT_ONCE: usize = 128;

/// Sorts `words`. Two counting passes order them by the leading bits of their range, which leaves few out of order.
pub(super) fn sort_words(words: &mut [u64]) {
    if words.len() < RADIX_WORDS_MIN || u32::try_from(words.len()).is_err() || words.is_sorted() {
        return words.sort_unstable();
    }
    let (least, greatest) = word_bounds(words);
    let bits = (words.len().ilog2() / 2 + 4).min(DIGIT_BITS_MAX);
    let shift = (u64::BITS - (greatest - least).leading_zeros()).saturating_sub(2 * bits);
    let leading = |word: u64| word.wrapping_sub(least).wrapping_shr(shift) as usize;
    let mask = (1 << bits) - 1;
    let (low, high) = (|word| leading(word) & mask, |word| leading(word).wrapping_shr(bits));
    let mut counts = vec![0_u32; 2 << bits];
    let (lows, highs) = counts.split_at_mut(1 << bits);
    for word in words.iter().copied() {
        lows[low(word)] = lows[low(word)].wrapping_add(1);
        highs[high(word)] = highs[high(word)].wrapping_add(1);
    }
    let mut scratch = vec![0; words.len()];
    distribute(words, &mut scratch, lows, low);
    distribute(&scratch, words, highs, high);
    drop(scratch);
    let mut rest = words;
    while let Some(descent) = rest.windows(2).position(|pair| pair[0] > pair[1]) {
        let shared = leading(rest[descent]);
        let ties = |word: &&u64| leading(**word) == shared;
        let start = descent - rest[..descent].iter().rev().take_while(ties).count();
        let end = descent + rest[descent..].iter().take_while(ties).count();
        sort_words(&mut rest[start..end]);
        rest = &mut rest[end..];
    }
}

#[multiversion::multiversion(targets("x86_64+avx2"))]
fn word_bounds(words: &[u64]) -> (u64, u64) {
    let (mut least, mut greatest) = (u64::MAX, 0);
    for word in words {
        (least, greatest) = (least.min(*word), greatest.max(*word));
    }
    (least, greatest)
}

/// Copies `from` to `to` in the stable order of a digit. `counts` has the frequency of each digit.
#[inline(always)]
fn distribute(from: &[u64], to: &mut [u64], counts: &mut [u32], digit: impl Fn(u64) -> usize) {
    let mut start = 0_u32;
    for count in counts.iter_mut() {
        start = start.wrapping_add(std::mem::replace(count, start));
    }
    for word in from {
        let next = &mut counts[digit(*word)];
        to[*next as usize] = *word;
        *next = next.wrapping_add(1);
    }
}

/// Returns the indexes of `count` keys in key order. No key may be a proper prefix of another.
///
/// Words sort several times faster than anything else. So each key is reduced to a word that holds the first bits in
/// which any keys differ, followed by the key's index. Keys that tie are sorted again by their next bytes.
pub(super) fn sorted_indexes<'a>(count: usize, key: impl Fn(usize) -> &'a [u8]) -> Vec<usize> {
    indexes_by(count, |words, index_mask| sort_by_keys(words, index_mask, (0, 0), &key))
}

/// Like [`sorted_indexes`], for keys that are numbers.
pub(super) fn sorted_short_indexes(count: usize, key: impl Fn(usize) -> u128) -> Vec<usize> {
    indexes_by(count, |words, index_mask| sort_by_numbers(words, index_mask, &key))
}

/// Returns `count` indexes in the order of `sort`, which gets them as words, and the mask of the bits that it must keep.
fn indexes_by(count: usize, sort: impl FnOnce(&mut [u64], u64)) -> Vec<usize> {
    let index_mask = count.next_power_of_two() as u64 - 1;
    let mut words = Vec::from_iter(0..count as u64);
    sort(&mut words, index_mask);
    words.into_iter().map(|word| (word & index_mask) as usize).collect()
}

/// Sorts words by the numbers whose indexes they end with.
fn sort_by_numbers(words: &mut [u64], index_mask: u64, key: &impl Fn(usize) -> u128) {
    let number = |word: &u64| key((word & index_mask) as usize);
    if words.len() < PACKED_KEYS_MIN {
        return words.sort_unstable_by_key(number);
    }
    let first = number(&words[0]);
    let mut differing = words.iter().fold(0, |bits, word| bits | number(word) ^ first);
    // Each field is a run of differing bits within one half of the numbers: whether that is the high half, the rotation
    // that moves the bits to their position in the word, and their mask there.
    let (mut fields, mut used) = (Vec::new(), 0);
    while differing != 0 && used < index_mask.leading_zeros() {
        let start = differing.leading_zeros();
        let width = (differing << start).leading_ones().min(64 - start % 64).min(index_mask.leading_zeros() - used);
        fields.push((start < 64, start.wrapping_sub(used), !(u64::MAX >> width) >> used));
        differing &= u128::MAX.unbounded_shr(start + width);
        used += width;
    }
    for word in words.iter_mut() {
        let own = number(word);
        *word = fields.iter().fold(*word & index_mask, |word, &(is_high, rotation, mask)| {
            word | (if is_high { own >> 64 } else { own } as u64).rotate_left(rotation) & mask
        });
    }
    sort_words(words);
    if differing != 0 {
        for tied in words.chunk_by_mut(|a, b| a ^ b <= index_mask).filter(|tied| tied.len() > 1) {
            sort_by_numbers(tied, index_mask, key);
        }
    }
}

/// Sorts words by the keys whose indexes they end with. The keys agree in their first `depth` bytes.
fn sort_by_keys<'a>(
    words: &mut [u64],
    index_mask: u64,
    (depth, round): (usize, usize),
    key: &impl Fn(usize) -> &'a [u8],
) {
    let tail = |word: u64| key((word & index_mask) as usize).get(depth..).unwrap_or_default();
    // Only the first round reads the keys in memory order. Later ones overlap their cache misses in this short loop.
    let are_scattered = round > 0 && index_mask >= CACHED_KEYS_MAX;
    let prefetch = |words: &[u64]| {
        if are_scattered {
            for tail in words.iter().map(|word| tail(*word)) {
                prefetch_ends(&tail[..tail.len().min(WINDOW_BYTES)]);
            }
        }
    };
    if words.len() < PACKED_KEYS_MIN || round == ROUNDS_MAX {
        prefetch(words);
        // The next few bytes decide most comparisons, without a call to `memcmp`.
        for word in words.iter_mut() {
            *word = window(tail(*word))[0].swap_bytes() & !index_mask | *word & index_mask;
        }
        words.sort_unstable();
        let ties = words.chunk_by_mut(|a, b| a ^ b <= index_mask);
        return ties.for_each(|tied| tied.sort_unstable_by_key(|word| tail(*word)));
    }
    let (first, mut differing, mut longest) = (window(tail(words[0])), [0; WINDOW_BYTES / 8], 0);
    for batch in words.chunks(PREFETCHED_AT_ONCE) {
        prefetch(batch);
        for tail in batch.iter().map(|word| tail(*word)) {
            let own = window(tail);
            differing = std::array::from_fn(|at| differing[at] | own[at] ^ first[at]);
            longest = longest.max(tail.len());
        }
    }
    // Each field is the offset of a byte, the mask of its bits that differ, and their position in the word.
    let (mut fields, mut position, mut covered) = (Vec::new(), u64::BITS, 0);
    for byte in differing.into_iter().flat_map(u64::to_le_bytes) {
        let width = u8::BITS - byte.leading_zeros();
        if position < index_mask.count_ones() + width {
            break;
        }
        if width > 0 {
            position -= width;
            fields.push((covered, u8::MAX >> byte.leading_zeros(), position));
        }
        covered += 1;
    }
    let are_evicted = words.len() > SCATTERED_KEYS_MAX;
    for batch in words.chunks_mut(PREFETCHED_AT_ONCE) {
        if are_evicted {
            prefetch(batch);
        }
        for word in batch {
            let tail = tail(*word);
            *word = fields.iter().fold(*word & index_mask, |word, &(offset, mask, position)| {
                word | u64::from(tail.get(offset).map_or(0, |byte| byte & mask)).wrapping_shl(position)
            });
        }
    }
    sort_words(words);
    if covered < longest {
        for tied in words.chunk_by_mut(|a, b| a ^ b <= index_mask).filter(|tied| tied.len() > 1) {
            sort_by_keys(tied, index_mask, (depth + covered, round + 1), key);
        }
    }
}

/// Returns the first bytes of a key as little-endian words, padded with zeros.
#[inline(always)]
fn window(key: &[u8]) -> [u64; WINDOW_BYTES / 8] {
    let mut words = [0; WINDOW_BYTES / 8];
    let Some(last) = key.last_chunk().map(|last| u64::from_le_bytes(*last)) else {
        words[0] = key.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        return words;
    };
    for (at, word) in words.iter_mut().enumerate() {
        *word = match key.as_chunks().0.get(at) {
            Some(whole) => u64::from_le_bytes(*whole),
            None => last.unbounded_shr(8 * (8 * at + 8 - key.len()) as u32),
        };
    }
    words
}

#[cfg(test)]
mod tests {
    use super::{sort_words, sorted_indexes, sorted_short_indexes};
    use proptest::collection::vec;
    use proptest::prelude::{Strategy, any, prop_assert, proptest};

    #[test]
    fn keys_beyond_the_cache_sort_like_their_bytes() {
        let key = |n: usize| format!("{}/{}\0", ["", "café.example", "shop.example.com"][n % 3], n * 7_919 % 9_001);
        let keys = Vec::from_iter((0..=super::CACHED_KEYS_MAX as usize).map(key));
        let mut expected = Vec::from_iter(&keys);
        expected.sort_unstable();
        assert!(
            sorted_indexes(keys.len(), |index| keys[index].as_bytes())
                .into_iter()
                .map(|index| &keys[index])
                .eq(expected)
        );
    }

    proptest! {
        #[test]
        fn radix_sort_matches_a_comparison_sort(
            words in vec(any::<u64>(), 0..900),
            outliers in vec(any::<u64>(), 0..3),
            shift in 0..64_u32,
        ) {
            let mut words = Vec::from_iter(words.into_iter().map(|word| word >> shift).chain(outliers));
            let mut expected = words.clone();
            expected.sort_unstable();
            sort_words(&mut words);
            prop_assert!(words == expected);
        }

        #[test]
        fn packed_keys_sort_like_their_bytes(
            stems in vec(vec(1..=u8::MAX, 0..40), 1..4),
            shared in proptest::sample::select(vec![0, 5, 31, 250]),
            ends in vec(any::<u32>(), 0..400),
        ) {
            let key = |end: &u32| {
                let stem = &stems[*end as usize % stems.len()];
                [&vec![7; shared][..], stem, format!("{}\0", end >> (end % 31)).as_bytes()].concat()
            };
            let keys = Vec::from_iter(ends.iter().map(key));
            let mut expected = Vec::from_iter(&keys);
            expected.sort_unstable();
            let order = sorted_indexes(keys.len(), |index| &keys[index]);
            prop_assert!(order.into_iter().map(|index| &keys[index]).eq(expected));
        }

        #[test]
        fn packed_numbers_sort_like_the_numbers(
            stems in vec(any::<u128>(), 1..5),
            mask in proptest::prop_oneof![any::<u128>(), (0..128_u32).prop_map(|shift| u128::MAX << shift)],
            shift in 0..128_u32,
            ends in vec(any::<u128>(), 0..700),
        ) {
            let key = |(row, end): (usize, &u128)| stems[row % stems.len()] ^ (end & mask) >> shift;
            let keys = Vec::from_iter(ends.iter().enumerate().map(key));
            let mut expected = keys.clone();
            expected.sort_unstable();
            let order = sorted_short_indexes(keys.len(), |index| keys[index]);
            prop_assert!(order.into_iter().map(|index| keys[index]).eq(expected));
        }
    }
}
