//! Filters bitmaps by a row mask, and converts a mask to row indexes.

use arrow_buffer::BooleanBuffer;
use multiversion::multiversion;

/// Returns the `len` bits at which `mask` is set.
pub(super) fn compress_bits(bits: &BooleanBuffer, mask: &BooleanBuffer, len: usize) -> BooleanBuffer {
    #[inline(always)]
    fn with(
        compress: impl Fn(u64, u64) -> u64,
        bits: &BooleanBuffer,
        mask: &BooleanBuffer,
        len: usize,
    ) -> BooleanBuffer {
        let (mut words, mut at) = (vec![0_u64; len / 64 + 2], 0);
        for (word, kept) in bits.bit_chunks().iter_padded().zip(mask.bit_chunks().iter_padded()) {
            let shifted = u128::from(compress(word, kept)) << (at % 64);
            words[at / 64] |= shifted as u64;
            words[at / 64 + 1] = (shifted >> 64) as u64;
            at += kept.count_ones() as usize;
        }
        BooleanBuffer::new(words.into(), 0, len)
    }
    #[cfg(target_arch = "x86_64")]
    #[allow(unsafe_code, reason = "Arrow uses this instruction only if the build targets it")]
    if is_x86_feature_detected!("bmi2") && is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "bmi2,popcnt")]
        fn with_pext(bits: &BooleanBuffer, mask: &BooleanBuffer, len: usize) -> BooleanBuffer {
            with(|word, kept| std::arch::x86_64::_pext_u64(word, kept), bits, mask, len)
        }
        // SAFETY: the processor has both features.
        return unsafe { with_pext(bits, mask, len) };
    }
    with(arrow_buffer::bit_util::compress, bits, mask, len)
}

/// Writes the positions of the set bits, counted from `first`, and returns their number.
#[multiversion(targets("x86_64+avx2+bmi1+popcnt"))]
pub(super) fn write_positions(mask: &BooleanBuffer, mut first: u64, out: &mut [u64]) -> usize {
    /// For each byte, the positions of its set bits.
    static POSITIONS: [[u8; 8]; 256] = {
        let (mut table, mut byte) = ([[0; 8]; 256], 1_usize);
        while byte < 256 {
            let higher = u64::from_le_bytes(table[byte & (byte - 1)]);
            table[byte] = (higher << 8 | byte.trailing_zeros() as u64).to_le_bytes();
            byte += 1;
        }
        table
    };
    let mut at = 0_usize;
    for mut word in mask.bit_chunks().iter_padded() {
        if word.count_ones() > 4 && out.len() - at >= 64 {
            // Eight values are written for each byte, so that no branch depends on its bits.
            for (byte, base) in word.to_le_bytes().into_iter().zip([0, 8, 16, 24, 32, 40, 48, 56]) {
                let positions = POSITIONS[usize::from(byte)];
                for (cell, position) in out[at..][..8].iter_mut().zip(positions) {
                    *cell = first.wrapping_add(base).wrapping_add(position.into());
                }
                at = at.wrapping_add(byte.count_ones() as usize);
            }
        } else {
            while word != 0 {
                out[at] = first + u64::from(word.trailing_zeros());
                (word, at) = (word & (word - 1), at + 1);
            }
        }
        first += 64;
    }
    at
}
