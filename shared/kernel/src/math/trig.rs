//! Sine, cosine and tangent.
//!
//! The argument is reduced to x = n pi/2 + r, where |r| <= pi/4 and r is the sum of two floats (Cody and Waite's
//! reduction). Polynomials then give the sine and cosine of r. libm computes arguments beyond [`REDUCED_MAX`], one at a
//! time.

use super::blocks::{BATCH_ROWS, Batch, exceeds};
use super::parts::{Pair, canonicalize_nan, flip_sign, nearest, polynomial, select, sign_bit};
use std::f64::consts::{FRAC_2_PI, PI};

/// The largest |x| that this module reduces to n pi/2 + r. It keeps n below 2^24, so the products of n with the first
/// three parts of pi/2 (29 bits each) are exact, and r has 116 bits after the point. So r is accurate to the last bit
/// even for the float in this range that is closest to a multiple of pi/2. That float is about 2^-57 away, because the
/// range has about 2^57 floats.
pub(super) const REDUCED_MAX: f64 = 26_000_000.0;

const FRAC_PI_2: [f64; 4] =
    [1.570_796_325_802_803, 9.920_935_774_287_987e-10, 2.251_741_770_634_657_8e-18, 3.521_559_865_183_2e-27];

/// Minimax polynomial in r^2 for (sin(r) / r - 1) / r^2, for |r| <= pi/4. The relative error of sin is 2^-56.
const SIN: [f64; 6] = [
    -0.166_666_666_666_666_4,
    0.008_333_333_333_323_662,
    -0.000_198_412_698_301_443_96,
    2.755_731_365_185_335e-6,
    -2.505_073_457_109_687_2e-8,
    1.589_471_058_326_95e-10,
];

/// Minimax polynomial in r^2 for (cos(r) - 1 + r^2 / 2) / r^4, for |r| <= pi/4, accurate to 2^-61.
const COS: [f64; 6] = [
    0.041_666_666_666_666_65,
    -0.001_388_888_888_888_284,
    2.480_158_729_462_800_4e-5,
    -2.755_731_573_861_338e-7,
    2.087_589_773_869_997e-9,
    -1.136_798_188_149_192_6e-11,
];

/// Returns |x| modulo pi/2, and a `u64` that holds the number of quarter turns in its lowest bits.
#[inline(always)]
fn reduce(x: f64) -> (Pair, u64) {
    let (n, turns) = nearest(x * FRAC_2_PI);
    (subtract_lower_parts(x - n * FRAC_PI_2[0], n), turns)
}

/// Continues the argument reduction. `FRAC_PI_2` holds pi/2 as a sum of four floats; this function subtracts `n` times
/// the last three from `first`.
#[inline(always)]
fn subtract_lower_parts(first: f64, n: f64) -> Pair {
    // In each subtraction, the left operand is a multiple of the ulp of the product that is subtracted. So
    // `sum_ordered` (Dekker's algorithm) returns the exact rounding error.
    let second = Pair::sum_ordered(first, -(n * FRAC_PI_2[1]));
    let third = Pair::sum_ordered(second.hi, -(n * FRAC_PI_2[2]));
    Pair { hi: third.hi, lo: (second.lo + third.lo) - n * FRAC_PI_2[3] }
}

/// Evaluates the sine's polynomial, or the cosine's for odd `turns`.
#[inline(always)]
fn series_tail(r: f64, turns: u64) -> f64 {
    select(turns & 1 != 0, polynomial(r * r, &COS), polynomial(r * r, &SIN))
}

/// Returns sin(r + turns * pi/2).
#[inline(always)]
fn sin_reduced(r: Pair, turns: u64) -> f64 {
    sin_from_tail(r, turns, series_tail(r.hi, turns))
}

#[inline(always)]
fn sin_from_tail(r: Pair, turns: u64, tail: f64) -> f64 {
    let odd = turns & 1 != 0;
    let z = r.hi * r.hi;
    let half = 0.5 * z;
    let one_less = Pair::sum_ordered(1.0, -half);
    let series = z * select(odd, z, r.hi) * tail;
    // The function's derivative at `r.hi`, which is used to correct for `r.lo`.
    let slope = select(odd, -r.hi, one_less.hi);
    let sum = select(odd, one_less.hi, r.hi) + (select(odd, one_less.lo, 0.0) + (series + r.lo * slope));
    flip_sign(sum, turns >> 1)
}

#[inline(always)]
pub(super) fn sin(x: f64) -> f64 {
    let (r, turns) = reduce(x.abs());
    canonicalize_nan(flip_sign(sin_reduced(r, turns), sign_bit(x)))
}

#[inline(always)]
pub(super) fn cos(x: f64) -> f64 {
    let (r, turns) = reduce(x.abs());
    canonicalize_nan(sin_reduced(r, turns.wrapping_add(1)))
}

/// Computes [`sin`] or [`cos`] of a batch. Returns false if a magnitude exceeds [`REDUCED_MAX`].
#[inline(always)]
pub(super) fn in_stages<const IS_COS: bool>(x: &Batch, out: &mut Batch, [highs, lows, turns]: &mut [Batch; 3]) -> bool {
    let mut excess = 0;
    for row in 0..BATCH_ROWS {
        excess |= exceeds(x[row].abs(), REDUCED_MAX);
        let (n, quarters) = nearest(x[row].abs() * FRAC_2_PI);
        // Add one quarter turn to compute the cosine. For the sine of a negative argument, add two quarter turns, which
        // negates the result.
        let offset = if IS_COS { 1 } else { sign_bit(x[row]) << 1 };
        turns[row] = f64::from_bits(quarters.wrapping_add(offset));
        (highs[row], lows[row]) = (x[row].abs() - n * FRAC_PI_2[0], n);
    }
    if excess < 0 {
        return false;
    }
    for row in 0..BATCH_ROWS {
        Pair { hi: highs[row], lo: lows[row] } = subtract_lower_parts(highs[row], lows[row]);
    }
    for row in 0..BATCH_ROWS {
        out[row] = series_tail(highs[row], turns[row].to_bits());
    }
    for row in 0..BATCH_ROWS {
        out[row] = sin_from_tail(Pair { hi: highs[row], lo: lows[row] }, turns[row].to_bits(), out[row]);
    }
    true
}

#[inline(always)]
pub(super) fn tan(x: f64) -> f64 {
    let (r, turns) = reduce(x.abs());
    let odd = turns & 1 != 0;
    let z = r.hi * r.hi;
    let one_less = Pair::sum_ordered(1.0, -(0.5 * z));
    let sin = Pair::sum_ordered(r.hi, r.hi * z * polynomial(z, &SIN) + r.lo * one_less.hi);
    let cos = Pair::sum_ordered(one_less.hi, one_less.lo + (z * z * polynomial(z, &COS) - r.hi * r.lo));
    let above = Pair { hi: select(odd, cos.hi, sin.hi), lo: select(odd, cos.lo, sin.lo) };
    let below = Pair { hi: select(odd, sin.hi, cos.hi), lo: select(odd, sin.lo, cos.lo) };
    let quotient = above.quotient(below).rounded();
    canonicalize_nan(flip_sign(flip_sign(quotient, turns), sign_bit(x)))
}

/// Returns whether `x` is too large for this module's argument reduction, so that libm must compute the function.
#[inline(always)]
pub(super) fn is_far(x: f64) -> bool {
    x.abs() > REDUCED_MAX
}

/// Converts radians to degrees. The factors here and in [`radians`] are accurate to a third of an ulp.
#[inline(always)]
pub(super) fn degrees(x: f64) -> f64 {
    canonicalize_nan(x * (180.0 / PI))
}

#[inline(always)]
pub(super) fn radians(x: f64) -> f64 {
    canonicalize_nan(x * (PI / 180.0))
}
