//! Logarithms.
//!
//! x = 2^e m with m between the square roots of 1/2 and 2. With f = m - 1 and s = f / (2 + f), ln m = 2 atanh s =
//! f - f^2/2 + s (f^2/2 + R(s^2)), where only the last, small part is rounded before the end (Sun's fdlibm).

use super::blocks::{BATCH_ROWS, Batch, exceeds};
use super::exp::{LN_2_LOWER, LN_2_UPPER};
use super::parts::{Pair, canonicalize_nan, halves, polynomial, select};
use super::strip::{Strip, stage};

/// The bits of the square root of 1/2.
const SQRT_HALF: u64 = 0x3fe6_a09e_667f_3bcd;
const FRACTION: u64 = 0x000f_ffff_ffff_ffff;
/// The bits of 2^52. With an integer below 2^52 in the lowest bits, the float is 2^52 plus that integer.
const TWO_52: u64 = 0x4330_0000_0000_0000;
/// 2^52 plus the exponent bias.
const TWO_52_BIASED: f64 = 4_503_599_627_371_519.0;
/// 2^54, which scales a subnormal number into the normal range.
const LIFT: f64 = 18_014_398_509_481_984.0;
const LIFT_EXPONENT: f64 = 54.0;

/// Minimax polynomial in s^2 for 2 (atanh(s) / s - 1) / s^2, for s up to its value at m = sqrt(2). The relative error
/// of atanh is 2^-57.
const ATANH_TWICE: [f64; 7] = [
    0.666_666_666_666_671,
    0.399_999_999_995_171_8,
    0.285_714_287_300_113_33,
    0.222_221_990_053_930_76,
    0.181_835_764_308_910_6,
    0.153_130_301_785_603_1,
    0.148_119_362_411_350_8,
];

/// Minimax polynomial in s^2 for (atanh(s) / s - 1 - s^2 / 3) / s^4, on the same range. The relative error of atanh is
/// 2^-69.
const ATANH_TAIL: [f64; 8] = [
    0.199_999_999_999_999_98,
    0.142_857_142_857_164_67,
    0.111_111_111_101_738_12,
    0.090_909_092_736_040_7,
    0.076_922_886_805_486_08,
    0.066_677_939_476_906_91,
    0.058_442_452_504_473_33,
    0.059_420_005_403_768_57,
];

/// If |x| is below this value, ln(1 + x) rounds to x or to an adjacent float.
const SAME_AS_LOG1P: f64 = 1e-17;

/// 1/3 and its rounding error.
const THIRD: f64 = 0.333_333_333_333_333_3;
const THIRD_REST: f64 = 1.850_371_707_708_594e-17;

/// 1 / ln 2 and 1 / ln 10, each split into its upper 26 bits and the rest.
const LOG2_E_UPPER: f64 = 1.442_695_021_629_333_5;
const LOG2_E_LOWER: f64 = 1.925_962_991_126_617_5e-8;
const LOG10_E_UPPER: f64 = 0.434_294_477_105_140_7;
const LOG10_E_LOWER: f64 = 4.798_111_141_615_973e-9;
/// log10(2), split into its upper 40 bits, whose product with an exponent is exact, and the rest.
const LOG10_2_UPPER: f64 = 0.301_029_995_663_611_77;
const LOG10_2_LOWER: f64 = 3.694_239_077_158_931e-13;

/// Returns (e, m) with x = 2^e m and m in [sqrt(1/2), sqrt(2)), for finite x > 0.
#[inline(always)]
fn split(x: f64) -> (f64, f64) {
    let subnormal = x < f64::MIN_POSITIVE;
    let (e, m) = split_normal(select(subnormal, x * LIFT, x));
    (e - select(subnormal, LIFT_EXPONENT, 0.0), m)
}

#[inline(always)]
fn split_normal(x: f64) -> (f64, f64) {
    split_at(x, SQRT_HALF)
}

/// Returns (e, m) with x = 2^e m, for normal x > 0. `least` has the bits of the smallest m, from 1/2 to 1.
#[inline(always)]
pub(super) fn split_at(x: f64, least: u64) -> (f64, f64) {
    let bits = x.to_bits().wrapping_add(1.0_f64.to_bits().wrapping_sub(least));
    let e = f64::from_bits((bits >> 52) | TWO_52) - TWO_52_BIASED;
    let m = f64::from_bits((bits & FRACTION).wrapping_add(least));
    (e, m)
}

/// Returns the IEEE 754 value of the logarithm if `x` is 0, infinite, negative or NaN. Otherwise returns `log`.
#[inline(always)]
fn at_the_edges(x: f64, log: f64) -> f64 {
    let log = select(x == 0.0, f64::NEG_INFINITY, log);
    let log = select(x == f64::INFINITY, f64::INFINITY, log);
    select(x >= 0.0, log, f64::NAN)
}

/// Returns the terms of ln m: f, f^2/2 and s (f^2/2 + R).
#[inline(always)]
fn log_parts(m: f64) -> (f64, f64, f64) {
    let f = m - 1.0;
    let s = f / (2.0 + f);
    let z = s * s;
    let half_square = 0.5 * f * f;
    (f, half_square, s * (half_square + z * polynomial(z, &ATANH_TWICE)))
}

#[inline(always)]
pub(super) fn ln(x: f64) -> f64 {
    // Pass -0 rather than 0: adding -0 never changes a float, so the compiler can remove the additions in `ln_plus`.
    ln_plus(x, -0.0, -0.0)
}

/// Computes [`ln`] of a batch. Returns false unless all its values are positive normal numbers.
#[inline(always)]
pub(super) fn ln_in_stages(x: &Batch, out: &mut Batch, [e, f, s]: &mut [Batch; 3]) -> bool {
    let mut excess = 0;
    for row in 0..BATCH_ROWS {
        // This also rejects negative arguments, for which one of the two calls of `exceeds` returns a negative number.
        excess |= exceeds(f64::MIN_POSITIVE, x[row]) | exceeds(x[row], f64::MAX);
        let (exponent, m) = split_normal(x[row]);
        (e[row], f[row]) = (exponent, m - 1.0);
        s[row] = f[row] / (2.0 + f[row]);
    }
    if excess < 0 {
        return false;
    }
    for (s, tail) in s.iter().zip(&mut *out) {
        *tail = s * s * polynomial(s * s, &ATANH_TWICE);
    }
    for row in 0..BATCH_ROWS {
        let half_square = 0.5 * f[row] * f[row];
        let rest = s[row] * (half_square + out[row]);
        let sum = Pair::sum_ordered(e[row] * LN_2_UPPER, f[row]);
        out[row] = sum.hi + (sum.lo - (half_square - (rest + e[row] * LN_2_LOWER)));
    }
    true
}

/// Returns ln(1 + x), corrected for the rounding error of the sum.
#[inline(always)]
pub(super) fn log1p(x: f64) -> f64 {
    let sum = Pair::sum(1.0, x);
    let log = ln_plus(sum.hi, -0.0, sum.lo / sum.hi);
    // Returning x for tiny arguments also keeps the sign of 0.
    canonicalize_nan(select(x.abs() < SAME_AS_LOG1P, x, log))
}

/// Returns ln(2^k x) + small.
#[inline(always)]
pub(super) fn ln_plus(x: f64, k: f64, small: f64) -> f64 {
    let (e, m) = split(x);
    let e = e + k;
    let (f, half_square, rest) = log_parts(m);
    let sum = Pair::sum_ordered(e * LN_2_UPPER, f);
    at_the_edges(x, sum.hi + (sum.lo - (half_square - (rest + (e * LN_2_LOWER + small)))))
}

/// Returns ln m as the sum of two floats: the upper half of its significand, and the rest.
#[inline(always)]
fn log_halves(m: f64) -> (f64, f64) {
    let (f, half_square, rest) = log_parts(m);
    let (upper, _) = halves(f - half_square);
    (upper, ((f - upper) - half_square) + rest)
}

#[inline(always)]
pub(super) fn log2(x: f64) -> f64 {
    let (e, m) = split(x);
    let (upper, lower) = log_halves(m);
    let sum = Pair::sum_ordered(e, upper * LOG2_E_UPPER);
    let small = (upper + lower) * LOG2_E_LOWER + lower * LOG2_E_UPPER;
    at_the_edges(x, sum.hi + (sum.lo + small))
}

#[inline(always)]
pub(super) fn log10(x: f64) -> f64 {
    let (e, m) = split(x);
    let (upper, lower) = log_halves(m);
    let sum = Pair::sum_ordered(e * LOG10_2_UPPER, upper * LOG10_E_UPPER);
    let small = e * LOG10_2_LOWER + ((upper + lower) * LOG10_E_LOWER + lower * LOG10_E_UPPER);
    at_the_edges(x, sum.hi + (sum.lo + small))
}

/// Returns ln x with a relative error of about 2^-65, for finite x > 0. The low part is at most 2^-43 of the high part.
#[inline(always)]
pub(super) fn ln_pair(x: f64) -> Pair {
    let (e, m) = split(x);
    let s = atanh_argument(m);
    ln_from_atanh(e, atanh_pair(s, atanh_series(square_pair(s), atanh_tail(s.hi))))
}

/// Returns the parts of [`ln_pair`] of each magnitude.
pub(super) fn ln_pairs(x: &Strip) -> [Strip; 2] {
    let [e, m] = stage!(x => <[f64; 2]>::from(split(x.abs())));
    let [s, s_lo] = stage!(m => atanh_argument(m).parts());
    let [mut hi, mut lo] = stage!(s, s_lo => square_pair(Pair { hi: s, lo: s_lo }).parts());
    let tail = stage!(s -> atanh_tail(s));
    [hi, lo] = stage!(hi, lo, tail => atanh_series(Pair { hi, lo }, tail).parts());
    [hi, lo] = stage!(s, s_lo, hi, lo => atanh_pair(Pair { hi: s, lo: s_lo }, Pair { hi, lo }).parts());
    stage!(e, hi, lo => ln_from_atanh(e, Pair { hi, lo }).parts())
}

/// Returns s such that ln m = 2 atanh s.
#[inline(always)]
fn atanh_argument(m: f64) -> Pair {
    Pair { hi: m - 1.0, lo: 0.0 }.quotient(Pair::sum_ordered(1.0, m))
}

#[inline(always)]
fn square_pair(s: Pair) -> Pair {
    Pair::product(s.hi, s.hi).plus(2.0 * s.hi * s.lo)
}

#[inline(always)]
fn atanh_tail(s: f64) -> f64 {
    s * s * polynomial(s * s, &ATANH_TAIL)
}

/// Returns atanh(s) / s - 1, where `z` is s^2.
#[inline(always)]
fn atanh_series(z: Pair, tail: f64) -> Pair {
    let third = Pair::product(z.hi, THIRD).plus(z.hi * THIRD_REST + z.lo * THIRD);
    Pair::sum_ordered(third.hi, z.hi * tail).plus(third.lo + 2.0 * z.lo * tail)
}

#[inline(always)]
fn atanh_pair(s: Pair, series: Pair) -> Pair {
    let product = Pair::product(s.hi, series.hi).plus(s.hi * series.lo + s.lo * series.hi);
    Pair::sum_ordered(s.hi, product.hi).plus(product.lo + s.lo)
}

#[inline(always)]
fn ln_from_atanh(e: f64, atanh: Pair) -> Pair {
    Pair::sum_ordered(e * LN_2_UPPER, 2.0 * atanh.hi).plus(e * LN_2_LOWER + 2.0 * atanh.lo)
}
