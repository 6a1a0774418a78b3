//! A radix sort of words that end with an index.

/// The bits that one pass orders.
pub(super) const DIGIT_BITS: u32 = 10;
const DIGIT_MASK: u64 = (1 << DIGIT_BITS) - 1;
/// Fewer words than this are sorted by comparison.
const RADIX_WORDS_MIN: usize = 1024;
/// A sort orders this many more bits than number its words, so that few different words agree in all of them.
const SPARE_BITS: u32 = 3;

/// Returns the bits in which some of at least one word differ.
pub(super) fn differing_bits(words: &[u64]) -> u64 {
    words.iter().fold(0, |bits, word| bits | word ^ words[0])
}

/// Copies words in the stable order of their digit at `shift`. Returns the end of each digit's words.
pub(super) fn scatter(from: &[u64], to: &mut [u64], shift: u32) -> [u32; 1 << DIGIT_BITS] {
    let digit = |word: u64| (word >> shift & DIGIT_MASK) as usize;
    let (mut starts, mut total) = ([0_u32; 1 << DIGIT_BITS], 0);
    from.iter().for_each(|word| starts[digit(*word)] += 1);
    for start in &mut starts {
        total += std::mem::replace(start, total);
    }
    for word in from {
        let start = &mut starts[digit(*word)];
        to[*start as usize] = *word;
        *start += 1;
    }
    starts
}

/// Sorts words whose bits in `index_mask` ascend. Passes order only the highest digits that differ, and then the words
/// that agree in those are sorted where they are out of order.
pub(super) fn sort_words(words: &mut [u64], scratch: &mut Vec<u64>, index_mask: u64) {
    if words.len() < RADIX_WORDS_MIN {
        return words.sort_unstable();
    }
    if words.is_sorted() {
        return;
    }
    let (mut differing, mut shifts, mut bits) = (differing_bits(words) & !index_mask, Vec::new(), 0);
    while differing != 0 && bits < words.len().ilog2() + SPARE_BITS {
        let shift = differing.ilog2().saturating_sub(DIGIT_BITS - 1).max(index_mask.count_ones());
        bits += (differing >> shift).count_ones();
        differing &= (1 << shift) - 1;
        shifts.push(shift);
    }
    scratch.resize(scratch.len().max(words.len()), 0);
    let (mut to, mut from) = (&mut scratch[..words.len()], &mut *words);
    for shift in shifts.iter().rev() {
        scatter(from, to, *shift);
        std::mem::swap(&mut from, &mut to);
    }
    if shifts.len() % 2 == 1 {
        to.copy_from_slice(from);
    }
    let (Some(shift), 1..) = (shifts.last(), differing) else { return };
    let mut rest = words;
    while let Some(descent) = rest.windows(2).position(|pair| pair[0] > pair[1]) {
        let digits = rest[descent] >> shift;
        let differs = |word: &u64| word >> shift != digits;
        let start = rest[..descent].iter().rposition(differs).map_or(0, |before| before + 1);
        let end = rest[descent..].iter().position(differs).map_or(rest.len(), |len| descent + len);
        sort_words(&mut rest[start..end], scratch, index_mask);
        rest = &mut rest[end..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xxhash_rust::xxh3::xxh3_64;

    #[test]
    fn radix_sort_matches_a_comparison_sort() {
        let shapes: [fn(u64) -> u64; 6] = [
            |n| n,
            |n| n & 0x8000_0000_0003_0000,
            |n| n >> (n % 48),
            |n| if n % 1_000 == 0 { n } else { n >> 34 },
            |n| ((n % 100_000) as f64 / 7.0).to_bits(),
            |n| (n % 50).wrapping_mul(0x9e37_79b9_7f4a_7c15),
        ];
        for (shape, key) in shapes.iter().enumerate() {
            let mut words = Vec::from_iter((0..30_000_u64).map(|row| key(xxh3_64(&row.to_le_bytes())) & !0xffff | row));
            let mut expected = words.clone();
            expected.sort_unstable();
            sort_words(&mut words, &mut Vec::new(), 0xffff);
            assert!(words == expected, "shape {shape}");
        }
    }
}
