//! Inverse trigonometric functions.

use super::parts::{Pair, canonicalize_nan, flip_sign, polynomial, select, sign_bit};
use std::f64::consts::{FRAC_PI_2, FRAC_PI_4, PI};

/// The rounding error of [`FRAC_PI_2`]: the exact pi/2 minus that float. The rounding errors of pi and pi/4 are
/// proportional to it.
const FRAC_PI_2_REST: f64 = 6.123_233_995_736_766e-17;
/// The tangents of pi/8 and 3 pi/8.
const TAN_PI_8: f64 = 0.414_213_562_373_095_03;
const TAN_3_PI_8: f64 = 2.414_213_562_373_095;
/// Arguments of atan are clamped to this value, at which the result is pi/2 to within the last bits.
const TAN_MAX: f64 = 1e300;
/// If a tangent is below this value, its angle rounds to the same float as the tangent itself.
const SAME_AS_TANGENT: f64 = 3.725_290_298_461_914e-9;
/// Added to a divisor to avoid 0 / 0. It is too small to change a larger divisor.
pub(super) const NOT_ZERO: f64 = f64::MIN_POSITIVE;
/// Very large values are multiplied by `SHRINK` (2^-600), and very small values by `GROW` (2^600), so that their
/// squares and reciprocals stay normal floats. `LARGE` and `SMALL` are the thresholds.
pub(super) const SHRINK: f64 = f64::from_bits((1023 - 600) << 52);
pub(super) const GROW: f64 = f64::from_bits((1023 + 600) << 52);
pub(super) const LARGE: f64 = 1e140;
pub(super) const SMALL: f64 = 1e-140;

/// Minimax polynomial in s^2 for (asin(s) / s - 1) / s^2, for s up to 1/2. The relative error of asin is 2^-58.
const ASIN: [f64; 13] = [
    0.166_666_666_666_667_02,
    0.074_999_999_999_845_11,
    0.044_642_857_163_635_94,
    0.030_381_943_144_576_987,
    0.022_372_204_933_033_622,
    0.017_351_756_627_662_217,
    0.013_979_471_035_153_566,
    0.011_407_153_963_809_95,
    0.010_748_063_085_275_116,
    0.003_780_689_950_300_956_3,
    0.021_629_907_438_300_483,
    -0.021_020_611_104_587_73,
    0.032_716_104_830_977_31,
];

/// Minimax polynomial in t^2 for (atan(t) / t - 1) / t^2, for t up to tan(pi/8). The relative error of atan is 2^-59.
const ATAN: [f64; 12] = [
    -0.333_333_333_333_333_3,
    0.199_999_999_999_985_33,
    -0.142_857_142_854_681_35,
    0.111_111_110_918_035_33,
    -0.090_909_082_365_436_95,
    0.076_922_841_417_787_9,
    -0.066_662_389_156_337_06,
    0.058_770_753_487_307_315,
    -0.052_184_053_799_338_444,
    0.045_024_070_154_198_084,
    -0.033_425_848_877_679_1,
    0.015_127_265_063_025_006,
];

/// Returns the square root of `square` as a pair: the rounded root and its rounding error.
#[inline(always)]
pub(super) fn root(square: Pair) -> Pair {
    let hi = square.hi.sqrt();
    let back = Pair::product(hi, hi);
    Pair { hi, lo: (((square.hi - back.hi) - back.lo) + square.lo) / (hi + hi + NOT_ZERO) }
}

/// Reduces the argument of asin and acos. Returns whether |x| >= 1/2, s, and asin s - s. Below 1/2, s is |x|. Otherwise
/// s is sqrt((1 - |x|) / 2), so that asin |x| = pi/2 - 2 asin s.
#[inline(always)]
fn arc(x: f64) -> (bool, f64, f64) {
    let size = x.abs();
    let outer = size >= 0.5;
    let z = select(outer, 0.5 - 0.5 * size, size * size);
    let root = root(Pair { hi: z, lo: 0.0 });
    let s = select(outer, root.hi, size);
    (outer, s, s * z * polynomial(z, &ASIN) + select(outer, root.lo, 0.0))
}

#[inline(always)]
pub(super) fn asin(x: f64) -> f64 {
    let (outer, s, rest) = arc(x);
    let sum = Pair::sum_ordered(FRAC_PI_2, -2.0 * s);
    let from_top = sum.hi + (sum.lo + (FRAC_PI_2_REST - 2.0 * rest));
    canonicalize_nan(flip_sign(select(outer, from_top, s + rest), sign_bit(x)))
}

#[inline(always)]
pub(super) fn acos(x: f64) -> f64 {
    let (outer, s, rest) = arc(x);
    let negative = sign_bit(x);
    // The result is 2 asin s, pi - 2 asin s or pi/2 - asin x: always a multiple of pi/2 plus or minus an arc sine.
    let (turns, double) = (select(negative == 1, 2.0, 0.0), select(outer, 2.0, 1.0));
    let turns = select(outer, turns, 1.0);
    let flip = if outer { negative } else { negative ^ 1 };
    let sum = Pair::sum_ordered(turns * FRAC_PI_2, flip_sign(double * s, flip));
    canonicalize_nan(sum.hi + (sum.lo + (turns * FRAC_PI_2_REST + flip_sign(double * rest, flip))))
}

/// Returns the angle in [0, pi/2] whose tangent is a / b, for a, b >= 0 whose reciprocals are normal floats.
#[inline(always)]
fn angle(a: f64, b: f64) -> Pair {
    let (low, high) = (a <= TAN_PI_8 * b, a >= TAN_3_PI_8 * b);
    let (difference, total) = (Pair::sum(a, -b), Pair::sum(a, b));
    // `above / below` is the tangent of the angle that remains after subtracting 0, pi/4 or pi/2.
    let above =
        Pair { hi: select(low, a, select(high, -b, difference.hi)), lo: select(low || high, 0.0, difference.lo) };
    let below = Pair { hi: select(low, b, select(high, a, total.hi)), lo: select(low || high, 0.0, total.lo) };
    let t = above.quotient(below);
    let z = t.hi * t.hi;
    let start = select(low, 0.0, select(high, FRAC_PI_2, FRAC_PI_4));
    let start_rest = select(low, 0.0, select(high, FRAC_PI_2_REST, 0.5 * FRAC_PI_2_REST));
    let sum = Pair::sum_ordered(start, t.hi);
    sum.plus(start_rest + (t.lo - t.lo * z) + t.hi * z * polynomial(z, &ATAN))
}

#[inline(always)]
pub(super) fn atan(x: f64) -> f64 {
    let size = x.abs();
    let size = select(size > TAN_MAX, TAN_MAX, size);
    canonicalize_nan(flip_sign(angle(size, 1.0).rounded(), sign_bit(x)))
}

#[inline(always)]
pub(super) fn atan2(y: f64, x: f64) -> f64 {
    let (a, b) = (y.abs(), x.abs());
    let infinite = a == f64::INFINITY || b == f64::INFINITY;
    // If either argument is infinite, replace each infinite argument with 1 and a finite argument with 0. This gives
    // the same angle.
    let a = select(infinite, select(a == f64::INFINITY, 1.0, 0.0), a);
    let b = select(infinite, select(b == f64::INFINITY, 1.0, 0.0), b);
    let b = select(a == 0.0 && b == 0.0, 1.0, b);
    let larger = select(a > b, a, b);
    let factor = select(larger > LARGE, SHRINK, select(larger < SMALL, GROW, 1.0));
    let found = angle(a * factor, b * factor);
    let same = a < b * SAME_AS_TANGENT;
    let (hi, lo) = (select(same, a / b, found.hi), select(same, 0.0, found.lo));
    let back = Pair::sum_ordered(PI, -hi);
    let beyond = back.hi + (back.lo + (2.0 * FRAC_PI_2_REST - lo));
    let angle = flip_sign(select(sign_bit(x) == 1, beyond, hi + lo), sign_bit(y));
    canonicalize_nan(select(x.is_nan() || y.is_nan(), f64::NAN, angle))
}
