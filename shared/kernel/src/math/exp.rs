//! The exponential functions to the bases e and 2.
//!
//! e^x = 2^k e^r, where k is the integer nearest x / ln 2 and |r| <= ln 2 / 2, so a polynomial approximates e^r. r is
//! kept as two floats, so the error is little more than the final rounding.

use super::blocks::{BATCH_ROWS, Batch, exceeds};
use super::parts::{Pair, canonicalize_nan, halves, nearest, polynomial, scale, select};
use super::strip::{Strip, stage};
use std::f64::consts::{LN_2, LOG2_E};

/// ln 2 as the sum of two floats; the first has 42 bits, so that its product with an exponent is exact.
pub(super) const LN_2_UPPER: f64 = 0.693_147_180_559_890_3;
pub(super) const LN_2_LOWER: f64 = 5.497_923_018_708_371e-14;
/// ln 2 minus [`LN_2`].
const LN_2_REST: f64 = 2.319_046_813_846_299_6e-17;

/// e^x overflows to infinity above `EXP_MAX`, and underflows to 0 below `EXP_MIN`.
const EXP_MAX: f64 = 710.0;
const EXP_MIN: f64 = -746.0;
const EXP2_MAX: f64 = 1025.0;
const EXP2_MIN: f64 = -1076.0;
/// If |x| is at most this value, e^x is a normal float: neither subnormal nor infinite.
const EXP_NORMAL_MAX: f64 = 700.0;

/// Minimax polynomial for (e^r - 1 - r) / r^2 on |r| <= ln 2 / 2. The relative error of e^r is 2^-57.
pub(super) const EXP: [f64; 10] = [
    0.500_000_000_000_001,
    0.166_666_666_666_664_16,
    0.041_666_666_666_535_1,
    0.008_333_333_333_493_557,
    0.001_388_888_894_252_319_3,
    0.000_198_412_695_059_461_8,
    2.480_149_410_068_738_6e-5,
    2.755_758_850_696_521_5e-6,
    2.762_993_103_726_997e-7,
    2.499_903_940_701_841e-8,
];

/// Returns e^r, for |r| up to about ln 2 / 2.
#[inline(always)]
fn near_one(r: Pair) -> Pair {
    let one = Pair::sum_ordered(1.0, r.hi);
    one.plus(r.lo + r.hi * r.hi * polynomial(r.hi, &EXP))
}

/// Reduces x to k ln 2 + r, for |x| below 800. Returns r, and a `u64` that holds k in its lowest bits.
#[inline(always)]
fn reduce(x: Pair) -> (Pair, u64) {
    let (k, bits) = nearest(x.hi * LOG2_E);
    (Pair::sum_ordered(x.hi - k * LN_2_UPPER, x.lo - k * LN_2_LOWER), bits)
}

#[inline(always)]
pub(super) fn exp(x: f64) -> f64 {
    exp_of_pair(Pair { hi: x, lo: 0.0 })
}

/// Computes [`exp`] of a batch. Returns false if any argument's magnitude exceeds `EXP_NORMAL_MAX`.
#[inline(always)]
pub(super) fn exp_in_stages(x: &Batch, out: &mut Batch, [highs, lows, scales]: &mut [Batch; 3]) -> bool {
    let mut excess = 0;
    for row in 0..BATCH_ROWS {
        excess |= exceeds(x[row].abs(), EXP_NORMAL_MAX);
        let (k, bits) = nearest(x[row] * LOG2_E);
        Pair { hi: highs[row], lo: lows[row] } = Pair::sum_ordered(x[row] - k * LN_2_UPPER, k * -LN_2_LOWER);
        scales[row] = f64::from_bits(bits << 52);
    }
    if excess < 0 {
        return false;
    }
    for (hi, lo) in highs.iter().zip(&mut *lows) {
        *lo += hi * hi * polynomial(*hi, &EXP);
    }
    for row in 0..BATCH_ROWS {
        let power = Pair::sum_ordered(1.0, highs[row]).plus(lows[row]).rounded();
        // The result is a normal float, so it can be multiplied by 2^k by adding k to its exponent bits.
        out[row] = f64::from_bits(power.to_bits().wrapping_add(scales[row].to_bits()));
    }
    true
}

/// Returns e raised to the sum of two floats.
#[inline(always)]
pub(super) fn exp_of_pair(x: Pair) -> f64 {
    let inside = x.hi < EXP_MAX && x.hi > EXP_MIN;
    let hi = select(x.hi > EXP_MAX, EXP_MAX, select(x.hi < EXP_MIN, EXP_MIN, x.hi));
    let (r, k) = reduce(Pair { hi, lo: select(inside, x.lo, 0.0) });
    canonicalize_nan(scale(near_one(r).rounded(), k))
}

/// Returns [`exp_of_pair`] of each row, or `None` if any result might not be a normal float.
pub(super) fn normal_exp_of_pairs(hi: &Strip, lo: &Strip) -> Option<Strip> {
    if !hi.rows_in(-EXP_NORMAL_MAX..EXP_NORMAL_MAX).is_full() {
        return None;
    }
    let [hi, lo, scale] = stage!(hi, lo => {
        let (r, k) = reduce(Pair { hi, lo });
        [r.hi, r.lo, f64::from_bits(k << 52)]
    });
    let series = stage!(hi -> hi * hi * polynomial(hi, &EXP));
    Some(stage!(hi, lo, series, scale -> {
        let power = Pair::sum_ordered(1.0, hi).plus(lo + series).rounded();
        f64::from_bits(power.to_bits().wrapping_add(scale.to_bits()))
    }))
}

/// Returns e^x / 2^k as the sum of two floats, and a `u64` that holds k in its lowest bits. |x| must be below 800.
#[inline(always)]
pub(super) fn exp_unscaled(x: f64) -> (Pair, u64) {
    let (r, k) = reduce(Pair { hi: x, lo: 0.0 });
    let power = near_one(r);
    (Pair::sum_ordered(power.hi, power.lo), k)
}

/// Like [`exp_unscaled`], but the two parts are not normalised. The bits of the third strip hold k.
pub(super) fn exps_unscaled(x: &Strip) -> [Strip; 3] {
    let [hi, lo, k] = stage!(x => {
        let (r, k) = reduce(Pair { hi: x, lo: 0.0 });
        [r.hi, r.lo, f64::from_bits(k)]
    });
    let [hi, lo] = stage!(hi, lo => near_one(Pair { hi, lo }).parts());
    [hi, lo, k]
}

#[inline(always)]
pub(super) fn exp2(x: f64) -> f64 {
    /// ln 2, split into the upper half of its significand and the rest.
    const UPPER: f64 = f64::from_bits(LN_2.to_bits() & !0x7ff_ffff);
    const LOWER: f64 = LN_2 - UPPER;
    let x = select(x > EXP2_MAX, EXP2_MAX, select(x < EXP2_MIN, EXP2_MIN, x));
    let (k, bits) = nearest(x);
    let rest = x - k;
    let (upper, lower) = halves(rest);
    let r = rest * LN_2;
    let error = ((upper * UPPER - r) + upper * LOWER + lower * UPPER) + lower * LOWER;
    canonicalize_nan(scale(near_one(Pair { hi: r, lo: error + rest * LN_2_REST }).rounded(), bits))
}
