//! Loops over a block, compiled for each vector width that the machine may have.
//!
//! Every loop either works in [`LANES`] fixed lanes or has an order-independent result, so it is bit-identical at every
//! width. None fuses a product with a sum.

use super::lanes::{Dense, LANES, Mask, add};
use multiversion::multiversion;
use quipu_spec::block::RowState;

/// The number of rounding grids that an exact sum splits values on. Three cover all bits of ordinary data.
pub(super) const GRIDS: usize = 3;
/// Squares of magnitudes between 2^-480 and 2^500, and their errors, are normal floats.
const SQUARE_MIN: f64 = f64::from_bits((1023 - 480) << 52);
const SQUARE_MAX: f64 = f64::from_bits((1023 + 500) << 52);
/// 2^27 + 1, which splits 53 bits into two halves of 26 bits and a sign.
const SPLITTER: f64 = 134_217_729.0;
/// Values that a histogram or a sketch processes in one batch.
pub(super) const CHUNK: usize = 1024;

/// Calls `f(lane, value, is_valid)` for each row of a block in order, and then with invalid padding up to a multiple of
/// [`LANES`].
///
/// A loop that ended early would need the lanes in memory. With padding, they stay in vector registers.
#[inline(always)]
fn each_row<M: Mask, T: Copy + Default>(values: &[T], mask: M, mut f: impl FnMut(usize, T, bool)) {
    let (chunks, rest) = values.as_chunks::<LANES>();
    for (c, chunk) in chunks.iter().enumerate() {
        let valid = mask.chunk(c);
        for l in 0..LANES {
            f(l, chunk[l], M::DENSE || valid[l]);
        }
    }
    if !rest.is_empty() {
        let (mut chunk, mut valid) = ([T::default(); LANES], [false; LANES]);
        chunk[..rest.len()].copy_from_slice(rest);
        valid[..rest.len()].copy_from_slice(&mask.chunk(chunks.len())[..rest.len()]);
        for l in 0..LANES {
            f(l, chunk[l], valid[l]);
        }
    }
}

/// Like [`each_row`], with `neutral` in place of invalid values.
#[inline(always)]
fn each<M: Mask, T: Copy + Default>(values: &[T], mask: M, neutral: T, mut f: impl FnMut(usize, T)) {
    each_row(values, mask, |l, x, valid| f(l, if valid { x } else { neutral }));
}

/// Folds the valid values with an order-independent function, so the compiler may choose the lanes.
#[inline(always)]
fn fold<M: Mask, T: Copy, A>(values: &[T], mask: M, neutral: T, start: A, f: impl Fn(A, T) -> A) -> A {
    match mask.flags() {
        None => values.iter().fold(start, |a, x| f(a, *x)),
        Some(flags) => values.iter().zip(flags).fold(start, |a, (x, valid)| f(a, if *valid { *x } else { neutral })),
    }
}

/// Returns the sum of a block's floats.
///
/// A lane starts at +0 and is therefore never -0, so adding +0 for a masked row changes no bit.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn sum<M: Mask>(values: &[f64], mask: M) -> f64 {
    let mut lanes = [0.0; LANES];
    each(values, mask, 0.0, |l, x| {
        lanes[l] += x;
    });
    add(lanes)
}

/// Returns the sum of the differences from `origin`.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn sum_of_differences<M: Mask>(values: &[f64], mask: M, origin: f64) -> f64 {
    let mut lanes = [0.0; LANES];
    each(values, mask, origin, |l, x| {
        lanes[l] += x - origin;
    });
    add(lanes)
}

/// Returns the sums of the differences from `mean`, and of their squares.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn deviations<M: Mask>(values: &[f64], mask: M, mean: f64) -> (f64, f64) {
    let (mut sums, mut squares) = ([0.0; LANES], [0.0; LANES]);
    each(values, mask, mean, |l, x| {
        let d = x - mean;
        sums[l] += d;
        squares[l] += d * d;
    });
    (add(sums), add(squares))
}

/// Returns the sums of the integers' lower and upper 32 bits, which cannot overflow within a block.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn sum_of_halves<M: Mask>(values: &[i64], mask: M) -> (u64, i64) {
    // Use two passes, because the compiler does not vectorise a combined one.
    let low = fold(values, mask, 0, 0, |low: u64, x: i64| low.wrapping_add(x as u64 & 0xffff_ffff));
    let high = fold(values, mask, 0, 0, |high: i64, x: i64| high.wrapping_add(x >> 32));
    (low, high)
}

/// Returns the minimum and maximum of a block's floats, ignoring NaN, and whether there was a NaN. Either zero may
/// stand for both. With no values, the minimum is infinity and the maximum is minus infinity.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn bounds<M: Mask>(values: &[f64], mask: M) -> (f64, f64, bool) {
    let (mut least, mut greatest) = ([f64::INFINITY; LANES], [f64::NEG_INFINITY; LANES]);
    let mut nan = [0_u64; LANES];
    // Use comparisons, because `f64::min` leaves the choice between zeros to the processor.
    each_row(values, mask, |l, x, valid| {
        least[l] = if valid & (x < least[l]) { x } else { least[l] };
        greatest[l] = if valid & (x > greatest[l]) { x } else { greatest[l] };
        nan[l] |= u64::from(valid & x.is_nan());
    });
    let least = least.into_iter().fold(f64::INFINITY, |a, b| if b < a { b } else { a });
    let greatest = greatest.into_iter().fold(f64::NEG_INFINITY, |a, b| if b > a { b } else { a });
    (least, greatest, nan.into_iter().any(|lane| lane != 0))
}

/// Returns the minimum and maximum of a block's integers, or `(i64::MAX, i64::MIN)` if there are none.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn int_bounds<M: Mask>(values: &[i64], mask: M) -> (i64, i64) {
    let least = fold(values, mask, i64::MAX, i64::MAX, i64::min);
    let greatest = fold(values, mask, i64::MIN, i64::MIN, i64::max);
    (least, greatest)
}

/// Returns the first valid row that is bit-identical to `wanted`.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn position<M: Mask>(values: &[f64], mask: M, wanted: f64) -> Option<usize> {
    let wanted = wanted.to_bits();
    let (chunks, rest) = values.as_chunks::<LANES>();
    for (c, chunk) in chunks.iter().enumerate() {
        // Test the whole chunk first, which takes one or two vector comparisons.
        if chunk.iter().fold(false, |any, x| any | (x.to_bits() == wanted))
            && let Some(l) = (0..LANES).find(|&l| chunk[l].to_bits() == wanted && mask.valid(c * LANES + l))
        {
            return Some(c * LANES + l);
        }
    }
    let start = chunks.len() * LANES;
    (0..rest.len()).find(|&l| rest[l].to_bits() == wanted && mask.valid(start + l)).map(|l| start + l)
}

/// Counts the valid booleans that are true.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn truths<M: Mask>(values: &[bool], mask: M) -> u64 {
    // Sum chunks in a `u8`, because that vectorises.
    const BYTE: usize = u8::MAX as usize;
    let count = |chunk: &[bool], flags: Option<&[bool]>| match flags {
        None => chunk.iter().fold(0_u8, |n, truth| n.wrapping_add(u8::from(*truth))),
        Some(flags) => chunk.iter().zip(flags).fold(0_u8, |n, (a, b)| n.wrapping_add(u8::from(*a & *b))),
    };
    match mask.flags() {
        None => values.chunks(BYTE).map(|chunk| u64::from(count(chunk, None))).sum(),
        Some(flags) => {
            values.chunks(BYTE).zip(flags.chunks(BYTE)).map(|(chunk, flags)| u64::from(count(chunk, Some(flags)))).sum()
        }
    }
}

/// Converts integers to the nearest floats.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn to_floats(ints: &[i64], floats: &mut [f64]) {
    for (float, int) in floats.iter_mut().zip(ints) {
        *float = *int as f64;
    }
}

/// Writes the approximate bin of each value, from 0 to `last`. A value below `lo` gets `last + 1`, one above `hi` gets
/// `last + 2`, and NaN gets `last + 3`.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn bins_near(values: &[f64], bins: &mut [u32; CHUNK], (lo, hi): (f64, f64), bins_per_unit: f64, last: u32) {
    /// Adding this leaves an integer in the lowest bits, which is faster than a range-checked conversion.
    const TO_BITS: f64 = 4_503_599_627_370_496.0; // 2^52
    /// Nearly a half. Subtracting it makes rounding to nearest round down, except for values just below an edge.
    const DOWN: f64 = 0.499_999;
    let top = f64::from(last);
    for (bin, &x) in bins.iter_mut().zip(values) {
        let scaled = (x - lo) * bins_per_unit - DOWN;
        let scaled = if scaled < top { scaled } else { top };
        let scaled = if scaled > 0.0 { scaled } else { 0.0 };
        let inside = (scaled + TO_BITS).to_bits() as u32;
        let outside = last.wrapping_add(if x < lo { 1 } else { 2 });
        let outside = if x.is_nan() { last.wrapping_add(3) } else { outside };
        *bin = if (x >= lo) & (x <= hi) { inside } else { outside };
    }
}

/// Copies the valid values, and writes 0 for the others. The values begin at row `start` of the masked block.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn choose<M: Mask>(values: &[f64], mask: M, start: usize, chosen: &mut [f64]) {
    match mask.flags().and_then(|flags| flags.get(start..)) {
        None => chosen.copy_from_slice(values),
        Some(flags) => {
            for ((slot, x), valid) in chosen.iter_mut().zip(values).zip(flags) {
                *slot = if *valid { *x } else { 0.0 };
            }
        }
    }
}

/// Returns the bits of the greatest magnitude. Those of NaN and infinity exceed those of any finite float.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn greatest_magnitude(values: &[f64]) -> u64 {
    fold(values, Dense, 0.0, 0, |greatest, x| x.abs().to_bits().max(greatest))
}

/// Returns the sum of the values' parts on each grid, and whether any value has a residue. The grids make every sum
/// exact.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn extract(values: &[f64], grids: [f64; GRIDS]) -> ([f64; GRIDS], bool) {
    let [mut first, mut second, mut third] = [[0.0; LANES]; GRIDS];
    let mut left = [0_u64; LANES];
    each(values, Dense, 0.0, |l, x| {
        let a = (x + grids[0]) - grids[0];
        let x = x - a;
        let b = (x + grids[1]) - grids[1];
        let x = x - b;
        let c = (x + grids[2]) - grids[2];
        first[l] += a;
        second[l] += b;
        third[l] += c;
        // Ignore the sign of a zero residue.
        left[l] |= (x - c).abs().to_bits();
    });
    ([add(first), add(second), add(third)], left.iter().any(|left| *left != 0))
}

/// Replaces each value with its residue after the grids of [`extract`].
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn keep_rests(values: &mut [f64], grids: [f64; GRIDS]) {
    for x in values {
        for grid in grids {
            *x -= (*x + grid) - grid;
        }
    }
}

/// Writes each square as a rounded product and its error. Returns false if any pair would be inexact. All slices have
/// the same length.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn squares(values: &[f64], products: &mut [f64], errors: &mut [f64]) -> bool {
    let mut wild = 0_u64;
    for ((x, product), error) in values.iter().zip(products.iter_mut()).zip(errors.iter_mut()) {
        let size = x.abs();
        let (large_enough, small_enough) = (size >= SQUARE_MIN, size <= SQUARE_MAX);
        let exact = large_enough & small_enough | (size == 0.0);
        wild |= u64::from(!exact);
        let splitter = SPLITTER * x;
        let high = splitter - (splitter - x);
        let low = x - high;
        *product = x * x;
        *error = low * low - ((*product - high * high) - (high + high) * low);
    }
    wild == 0
}

/// Counts the rows that have a value. It sums chunks in a `u8`, because that vectorises.
pub(super) fn count_valid(states: &[RowState]) -> usize {
    let count = |states: &[RowState]| states.iter().fold(0_u8, |n, s| n.wrapping_add(u8::from(*s == RowState::Valid)));
    states.chunks(u8::MAX as usize).map(|states| usize::from(count(states))).sum()
}
