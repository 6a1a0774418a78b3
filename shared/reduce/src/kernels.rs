//! Loops over a block, compiled for each vector width that the machine may have.
//!
//! Every loop either works in [`LANES`] fixed lanes or has an order-independent result, so it is bit-identical at every
//! width. No loop uses fused multiply-add.

use super::lanes::{Dense, LANES, Mask, add};
use multiversion::multiversion;
use quipu_spec::block::RowState;

/// The number of rounding grids into which exact summation splits each value (see the `exact` module). Three grids
/// cover all bits of ordinary data.
pub(super) const GRIDS: usize = 3;
/// If a value's magnitude is between 2^-480 and 2^500, both its square and the square's rounding error are normal
/// floats.
const SQUARE_MIN: f64 = f64::from_bits((1023 - 480) << 52);
const SQUARE_MAX: f64 = f64::from_bits((1023 + 500) << 52);
/// Veltkamp's constant 2^27 + 1, which splits a float's 53-bit mantissa into two signed halves of 26 bits.
const SPLITTER: f64 = 134_217_729.0;
/// The number of values that a histogram or a sketch processes in one batch.
pub(super) const CHUNK: usize = 1024;

/// Calls `f(lane, value, is_valid)` for each row of a block in order. It then calls `f` with `is_valid` false until the
/// number of calls is a multiple of [`LANES`].
///
/// This padding lets the compiler keep the per-lane accumulators in vector registers. A loop that could end in the
/// middle of a chunk would force them into memory.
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

/// Folds the valid values with `f`. The result of `f` must not depend on the order of the values, so that the compiler
/// may vectorise the loop in any way.
#[inline(always)]
fn fold<M: Mask, T: Copy, A>(values: &[T], mask: M, neutral: T, start: A, f: impl Fn(A, T) -> A) -> A {
    match mask.flags() {
        None => values.iter().fold(start, |a, x| f(a, *x)),
        Some(flags) => values.iter().zip(flags).fold(start, |a, (x, valid)| f(a, if *valid { *x } else { neutral })),
    }
}

/// Returns the sum of a block's floats.
///
/// A row that `mask` excludes adds +0. That never changes a lane's sum, because the sum starts at +0 and so is never
/// -0.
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
    // Sum the low and the high halves in separate loops, because the compiler does not vectorise a combined loop.
    let low = fold(values, mask, 0, 0, |low: u64, x: i64| low.wrapping_add(x as u64 & 0xffff_ffff));
    let high = fold(values, mask, 0, 0, |high: i64, x: i64| high.wrapping_add(x >> 32));
    (low, high)
}

/// Returns the minimum and maximum of a block's floats, ignoring NaN, and whether there was a NaN. If the block
/// contains both -0 and +0, a bound of zero may have either sign. With no values, the minimum is infinity and the
/// maximum is minus infinity.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn bounds<M: Mask>(values: &[f64], mask: M) -> (f64, f64, bool) {
    let (mut least, mut greatest) = ([f64::INFINITY; LANES], [f64::NEG_INFINITY; LANES]);
    let mut nan = [0_u64; LANES];
    // Use explicit comparisons, because whether `f64::min` returns -0 or +0 for two zeros depends on the processor.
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

/// Returns the index of the first valid row whose value is bit-identical to `wanted`.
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
    // Count up to 255 values at a time in a `u8`, because the compiler vectorises that loop.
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
    /// Adding this constant to a float leaves the rounded integer in the low bits of the sum, which is faster than a
    /// range-checked conversion.
    const TO_BITS: f64 = 4_503_599_627_370_496.0; // 2^52
    /// Slightly less than 0.5. Subtracting it before rounding to the nearest integer has the effect of rounding down,
    /// except for values just below a bin edge.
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

/// Copies `values` to `chosen`, with 0 in place of the rows that `mask` excludes. `values[0]` corresponds to row
/// `start` of the mask.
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

/// Returns the bit pattern of the greatest absolute value. The patterns of NaN and infinity are greater than that of
/// any finite float.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn greatest_magnitude(values: &[f64]) -> u64 {
    fold(values, Dense, 0.0, 0, |greatest, x| x.abs().to_bits().max(greatest))
}

/// Splits each value into one part per rounding grid. Returns the exact sum of the parts for each grid, and whether any
/// value has a residue below the finest grid.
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

/// Replaces each value with the residue that remains after subtracting the parts that [`extract`] sums.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn keep_rests(values: &mut [f64], grids: [f64; GRIDS]) {
    for x in values {
        for grid in grids {
            *x -= (*x + grid) - grid;
        }
    }
}

/// Writes each value's rounded square to `products`, and the rounding error to `errors`. Returns false if any square
/// cannot be represented exactly by these two floats. All three slices must have the same length.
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

/// Counts the rows that have a value. It counts up to 224 rows at a time in a `u8`, because the compiler vectorises
/// that loop.
pub(super) fn count_valid(states: &[RowState]) -> usize {
    let count = |states: &[RowState]| states.iter().fold(0_u8, |n, s| n.wrapping_add(u8::from(*s == RowState::Valid)));
    states.chunks(7 * 32).map(|states| usize::from(count(states))).sum()
}
