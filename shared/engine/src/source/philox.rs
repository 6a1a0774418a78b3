//! Philox4x32-10: random bits as a pure function of key and counter.
//!
//! Salmon, Moraes, Dror, Shaw: "Parallel random numbers: as easy as 1, 2, 3" (2011). Nothing but 32-bit integer
//! arithmetic, so the bits are the same everywhere.

use multiversion::multiversion;

const ROUNDS: usize = 10;
const MULTIPLIERS: [u64; 2] = [0xd251_1f53, 0xcd9e_8d57];
const KEY_STEPS: [u32; 2] = [0x9e37_79b9, 0xbb67_ae85];

/// The round keys: two 32-bit words for each round.
type Keys = [[u64; 2]; ROUNDS];

#[derive(Clone, Copy, Debug)]
pub(super) struct Stream {
    keys: Keys,
}

impl Stream {
    /// Creates the stream whose key is the first eight bytes of BLAKE3 over a tag, the seed and the name.
    pub(super) fn new(seed: u64, name: &str) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"quipu/v1/draw").update(&seed.to_le_bytes()).update(name.as_bytes());
        let hash = hasher.finalize();
        let (words, _) = hash.as_bytes().as_chunks::<4>();
        Self { keys: keys([u32::from_le_bytes(words[0]), u32::from_le_bytes(words[1])]) }
    }

    /// Returns the random `u64` for the given `attempt` of draw `i`. Philox yields 128 bits for the counter (i / 2,
    /// attempt); even draws use one half, and odd draws the other.
    pub(super) fn word(&self, i: u64, attempt: u32) -> u64 {
        let [low, high] = self.pair(i / 2, attempt);
        if i.is_multiple_of(2) { low } else { high }
    }

    /// Writes the random word of attempt 0 for each draw, starting at draw `first`.
    pub(super) fn words(&self, first: u64, out: &mut [u64]) {
        // Each Philox output supplies two draws. If `first` is odd, its draw uses the second half of an output, so
        // compute it separately.
        let odd = usize::from(!first.is_multiple_of(2)).min(out.len());
        let (head, out) = out.split_at_mut(odd);
        head.fill_with(|| self.word(first, 0));
        let counter = first.div_ceil(2);
        let (pairs, rest) = out.as_chunks_mut::<2>();
        let count = pairs.len() as u64;
        write_pairs(&self.keys, counter, [0, 0], pairs);
        rest.fill_with(|| self.word((counter + count) * 2, 0));
    }

    #[inline(always)]
    fn pair(&self, counter: u64, attempt: u32) -> [u64; 2] {
        let [a, b, c, d] = philox([low(counter), high(counter), attempt.into(), 0], &self.keys);
        [a | b << 32, c | d << 32]
    }
}

/// The number of counters that are processed together.
const LANES: usize = 64;

/// The intermediate Philox state of `LANES` counters, as one array per word. It is aligned for the widest vector.
#[repr(align(64))]
struct LaneStates([[u64; LANES]; 4]);

/// Writes the two random words of each of a run of consecutive counters. `counter` is the lower 64 bits of the first
/// 128-bit counter, and `rest` is the upper 64 bits of all of them.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn write_pairs(keys: &Keys, counter: u64, rest: [u64; 2], pairs: &mut [[u64; 2]]) {
    let LaneStates([a, b, c, d]) = &mut LaneStates([[0; LANES]; 4]);
    let mut first = counter;
    // Split the ten rounds into three loops, because the processor overlaps iterations only if they are short.
    for pairs in pairs.chunks_mut(LANES) {
        let len = pairs.len().min(LANES);
        for l in 0..len {
            let counter = first.wrapping_add(l as u64);
            [a[l], b[l], c[l], d[l]] = rounds([counter, high(counter), rest[0], rest[1]], &keys[..4]);
        }
        for l in 0..len {
            [a[l], b[l], c[l], d[l]] = rounds([a[l], b[l], c[l], d[l]], &keys[4..7]);
        }
        for l in 0..len {
            let [a, b, c, d] = rounds([a[l], b[l], c[l], d[l]], &keys[7..]);
            pairs[l] = [low(a) | b << 32, low(c) | d << 32];
        }
        first = first.wrapping_add(LANES as u64);
    }
}

fn keys(key: [u32; 2]) -> Keys {
    let step = |i: usize, round: usize| u64::from(key[i].wrapping_add(KEY_STEPS[i].wrapping_mul(round as u32)));
    std::array::from_fn(|round| [step(0, round), step(1, round)])
}

#[inline(always)]
fn low(x: u64) -> u64 {
    x & 0xffff_ffff
}

#[inline(always)]
fn high(x: u64) -> u64 {
    x >> 32
}

#[inline(always)]
fn philox(counter: [u64; 4], keys: &Keys) -> [u64; 4] {
    rounds(counter, keys).map(low)
}

/// Runs one round for each key. Each 32-bit word is the lower half of a `u64`, because SIMD multiplication takes its
/// operands from there. The upper half is not cleared: a compiler that knew it to be 0 would choose slower
/// multiplications.
#[inline(always)]
fn rounds([mut a, mut b, mut c, mut d]: [u64; 4], keys: &[[u64; 2]]) -> [u64; 4] {
    for key in keys {
        let first = low(a).wrapping_mul(MULTIPLIERS[0]);
        let second = low(c).wrapping_mul(MULTIPLIERS[1]);
        (a, b) = (high(second) ^ b ^ key[0], second);
        (c, d) = (high(first) ^ d ^ key[1], first);
    }
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::{Stream, keys, philox};

    /// Known answers published with Random123 (`kat_vectors`, philox4x32 10).
    #[test]
    fn philox_output_matches_the_published_test_vectors() {
        let cases = [
            ([0; 4], [0; 2], [0x6627_e8d5, 0xe169_c58d, 0xbc57_ac4c, 0x9b00_dbd8]),
            ([u32::MAX; 4], [u32::MAX; 2], [0x408f_276d, 0x41c8_3b0e, 0xa20b_c7c6, 0x6d54_51fd]),
            (
                [0x243f_6a88, 0x85a3_08d3, 0x1319_8a2e, 0x0370_7344],
                [0xa409_3822, 0x299f_31d0],
                [0xd16c_fe09, 0x94fd_cceb, 0x5001_e420, 0x2412_6ea1],
            ),
        ];
        for (counter, key, answer) in cases {
            assert_eq!(philox(counter.map(|word: u32| word.into()), &keys(key)), answer);
        }
    }

    #[test]
    fn random_words_are_the_same_in_batches_and_one_at_a_time() {
        let stream = Stream::new(7, "u");
        for first in [0, 1, 5, 16, u64::from(u32::MAX) * 2 - 3] {
            for len in [0, 1, 2, 15, 16, 17, 100, 300] {
                let mut words = vec![0; len];
                stream.words(first, &mut words);
                let expected: Vec<u64> = (0..len as u64).map(|i| stream.word(first + i, 0)).collect();
                assert_eq!(words, expected, "{len} words from {first} on");
            }
        }
    }

    #[test]
    fn random_word_depends_on_seed_name_row_and_attempt() {
        let word = Stream::new(7, "u").word(3, 0);
        assert_ne!(word, Stream::new(8, "u").word(3, 0));
        assert_ne!(word, Stream::new(7, "v").word(3, 0));
        assert_ne!(word, Stream::new(7, "u").word(3, 1));
        assert_ne!(word, Stream::new(7, "u").word(2, 0));
    }
}
