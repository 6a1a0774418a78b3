//! Exact summation for `--exact`, at nearly the speed of a plain loop.
//!
//! Each chunk of values is split along common grids. Adding and subtracting `1.5 * 2^k` rounds a value to a multiple of
//! 2^(k-52) without any other error, and 1,024 such multiples, each below 2^(k-10), sum to less than 2^(k+1), which is
//! exact in a float in any order. The rounding residue is 44 bits smaller and goes to the next grid (Rump, Ogita, Oishi
//! 2008: "Accurate floating-point summation", the extraction of high-order parts). Three grids cover all bits of
//! ordinary data. Any residue below them is split again a few times, and then added to the accumulator value by value,
//! as are values too large for a grid. The result is the exact sum, however it was split.
//!
//! Each square is represented exactly by two floats (Dekker 1971, Veltkamp's splitting), which are added in the same
//! way. Squares that would overflow or underflow a float are computed with integers.

use super::kernels::{self, GRIDS};
use super::lanes::Mask;
use super::wide::Wide;

/// The number of values in a chunk, all of which are rounded to the same grids. The error bounds in the module
/// documentation hold for up to 2^10 values.
const CHUNK: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: i32 = 10;
/// The number of times that a chunk's rounding residues are split again before the rest is added value by value. Few
/// residues remain after this many rounds, even if the data spans all magnitudes.
const ROUNDS: usize = 4;
/// The number of bits of each value that one rounding grid extracts. It is less than a float's 53 bits, to leave space
/// for the sign and for summing a whole chunk exactly.
const GRID_STEP: i32 = 44;
/// The greatest exponent of a rounding grid. It is low enough that a sum of values on the grid cannot overflow.
const GRID_MAX: i32 = 1020;
/// The least exponent of a rounding grid. At this exponent, the grid's spacing equals the smallest positive float.
const GRID_MIN: i32 = -1022;
/// Calls `add` with a series of floats whose exact sum equals the exact sum of the `values` that `mask` selects.
pub(super) fn sum<M: Mask>(values: &[f64], mask: M, mut add: impl FnMut(f64)) {
    for_each_chunk(values, mask, |chunk| sum_chunk(chunk, &mut add));
}

/// Adds the exact squares of `values` to `total`. If a value is not finite, `total` becomes meaningless.
pub(super) fn squares<M: Mask>(values: &[f64], mask: M, total: &mut Wide) {
    let (mut products, mut errors) = ([0.0; CHUNK], [0.0; CHUNK]);
    for_each_chunk(values, mask, |chunk| {
        let (products, errors) = (&mut products[..chunk.len()], &mut errors[..chunk.len()]);
        if kernels::squares(chunk, products, errors) {
            sum_chunk(products, &mut |x| total.add(x));
            sum_chunk(errors, &mut |x| total.add(x));
        } else {
            chunk.iter().for_each(|x| total.add_square(*x));
        }
    });
}

/// Adds the squares of integers.
pub(super) fn int_squares<M: Mask>(values: &[i64], mask: M, total: &mut Wide) {
    // Sum the low and the high 64 bits of the squares separately, so that up to 2^64 squares can be added without
    // overflow.
    let (mut low, mut high) = (0_u128, 0_u128);
    for (i, x) in values.iter().enumerate() {
        let x = if mask.valid(i) { u128::from(x.unsigned_abs()) } else { 0 };
        let square = x.wrapping_mul(x);
        low = low.wrapping_add(square & u128::from(u64::MAX));
        high = high.wrapping_add(square >> 64);
    }
    total.add_integer(low, 0);
    total.add_integer(high, 64);
}

/// Calls `each` for every chunk of `values`, with 0 in place of the rows that `mask` excludes.
fn for_each_chunk<M: Mask>(values: &[f64], mask: M, mut each: impl FnMut(&[f64])) {
    if M::DENSE {
        return values.chunks(CHUNK).for_each(each);
    }
    let mut buffer = [0.0; CHUNK];
    for (p, chunk) in values.chunks(CHUNK).enumerate() {
        let chosen = &mut buffer[..chunk.len()];
        kernels::choose(chunk, mask, p * CHUNK, chosen);
        each(chosen);
    }
}

fn sum_chunk(chunk: &[f64], add: &mut impl FnMut(f64)) {
    let mut buffer = [0.0; CHUNK];
    let rests = &mut buffer[..chunk.len()];
    for round in 0..ROUNDS {
        let values = if round == 0 { chunk } else { &*rests };
        let greatest = kernels::greatest_magnitude(values);
        if greatest == 0 {
            return;
        }
        // If the greatest value is subnormal, this formula overestimates its exponent, which is harmless.
        let first = (greatest >> 52) as i32 - 1023 + CHUNK_BITS;
        if first > GRID_MAX {
            return values.iter().for_each(|x| add(*x));
        }
        let grids: [f64; GRIDS] = std::array::from_fn(|i| {
            let k = (first - GRID_STEP * i as i32).max(GRID_MIN);
            f64::from_bits(((k + 1023) as u64) << 52 | 1 << 51)
        });
        let (sums, left) = kernels::extract(values, grids);
        sums.into_iter().for_each(&mut *add);
        if !left {
            return;
        }
        if round == 0 {
            rests.copy_from_slice(chunk);
        }
        kernels::keep_rests(rests, grids);
    }
    rests.iter().filter(|rest| **rest != 0.0).for_each(|rest| add(*rest));
}
