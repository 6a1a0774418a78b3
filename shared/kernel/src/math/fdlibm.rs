//! The exponential function, logarithm and power over strips, bit-identical to those of the `libm` crate.
//!
//! libm defines the error and gamma functions and the tails of the normal quantile in terms of these, and they round
//! differently from our own kernels. Each supports only the arguments that those callers need.
//!
//! Here and in `erf.rs` and `gamma.rs`, the coefficients and the order of the operations are those of libm (MIT), which
//! has most of them from Sun's fdlibm under this notice:
//!
//! Copyright (C) 1993, 2004 by Sun Microsystems, Inc. All rights reserved. Developed at SunPro, a Sun Microsystems,
//! Inc. business. Permission to use, copy, modify, and distribute this software is freely granted, provided that this
//! notice is preserved.

use super::log::split_at;
use super::parts::{horner, nearest, select};
use super::strip::{Strip, stage};
use std::f64::consts::{LN_2, LOG2_E};

/// ln 2, split after 32 bits, and after 21 bits.
const LN_2_LONG: [f64; 2] = [0.693_147_180_369_123_8, 1.908_214_929_270_587_7e-10];
const LN_2_SHORT: [f64; 2] = [0.693_147_182_464_599_6, -1.904_654_299_957_768e-9];
/// A polynomial in r^2 for (r coth(r / 2) - 2) / r^2.
const COTH: [f64; 5] = [
    0.166_666_666_666_666_02,
    -0.002_777_777_777_701_559_3,
    6.613_756_321_437_934e-5,
    -1.653_390_220_546_525_2e-6,
    4.138_136_797_057_238_5e-8,
];
/// The even and odd coefficients of a polynomial in s^2 for 2 (atanh(s) / s - 1) / s^2.
const ATANH_EVEN: [f64; 4] =
    [0.666_666_666_666_673_5, 0.285_714_287_436_623_9, 0.181_835_721_616_180_5, 0.147_981_986_051_165_86];
const ATANH_ODD: [f64; 3] = [0.399_999_999_994_094_2, 0.222_221_984_321_497_84, 0.153_138_376_992_093_73];
/// A polynomial in s^2 for (3 atanh(s) / s - 3 - s^2) / s^4.
const ATANH_THRICE: [f64; 6] = [
    0.599_999_999_999_994_6,
    0.428_571_428_578_550_2,
    0.333_333_329_818_377_43,
    0.272_728_123_808_534,
    0.230_660_745_775_561_75,
    0.206_975_017_800_338_42,
];
/// 2 / (3 ln 2): rounded, and split in two.
const TO_LOG2: f64 = 0.961_796_693_925_975_6;
const TO_LOG2_PARTS: [f64; 2] = [0.961_796_700_954_437_3, -7.028_461_650_952_758e-9];
/// log2(3/2), split in two.
const LOG2_THREE_HALVES: [f64; 2] = [0.584_962_487_220_764_2, 1.350_039_202_129_749e-8];

/// Returns the smallest float with these upper 32 bits. libm selects its formulas by those bits.
pub(super) const fn threshold(upper: u32) -> f64 {
    f64::from_bits((upper as u64) << 32)
}

/// Clears the lower 32 bits.
#[inline(always)]
pub(super) fn shorten(x: f64) -> f64 {
    f64::from_bits(x.to_bits() >> 32 << 32)
}

/// Returns x 2^k for an integer k, if both x and the result are normal.
#[inline(always)]
fn add_exponent(x: f64, k: f64) -> f64 {
    f64::from_bits(x.to_bits().wrapping_add(nearest(k).1 << 52))
}

/// Returns c such that e^r = 1 + r + r c / (2 - c).
fn exp_correction(r: &Strip) -> Strip {
    stage!(r -> r - r * r * horner(r * r, &COTH))
}

/// Returns e^x, for x from -700 to -2^-27.
pub(super) fn exp(x: &Strip) -> Strip {
    let [k, r] = stage!(x => {
        let k = select(x <= -threshold(0x3fd6_2e43), (LOG2_E * x - 0.5).trunc(), 0.0);
        [k, (x - k * LN_2_LONG[0]) - k * LN_2_LONG[1]]
    });
    let c = exp_correction(&r);
    stage!(x, k, r, c -> add_exponent(1.0 + (r * c / (2.0 - c) - k * LN_2_LONG[1] + (x - k * LN_2_LONG[0])), k))
}

/// Returns ln x, for positive normal x.
pub(super) fn ln(x: &Strip) -> Strip {
    let [e, f, s] = stage!(x => {
        let (e, m) = split_at(x, threshold(0x3fe6_a09e).to_bits());
        [e, m - 1.0, (m - 1.0) / (2.0 + (m - 1.0))]
    });
    let series = stage!(s -> {
        let fourth = (s * s) * (s * s);
        s * s * horner(fourth, &ATANH_EVEN) + fourth * horner(fourth, &ATANH_ODD)
    });
    stage!(e, f, s, series -> {
        let half_square = 0.5 * f * f;
        s * (half_square + series) + e * LN_2_LONG[1] - half_square + f + e * LN_2_LONG[0]
    })
}

/// Returns log2 x as the sum of a shortened float and the rest, for normal x above 2.
fn log2_parts(x: &Strip) -> [Strip; 2] {
    // x = 2^e m, and ln(m / centre) = 2 atanh s.
    let [e, m, centre, inverse] = stage!(x => {
        let (e, m) = split_at(x, threshold(0x3feb_b67a).to_bits());
        let centre = select(m < threshold(0x3ff3_988f), 1.0, 1.5);
        [e, m, centre, 1.0 / (m + centre)]
    });
    let [s, s_lo] = stage!(m, centre, inverse => {
        let s = (m - centre) * inverse;
        // This is about m + centre, with few enough bits for an exact product.
        let offset = if centre == 1.0 { 0x2008_0000 } else { 0x200c_0000 };
        let sum = f64::from_bits((m.to_bits() >> 33).wrapping_add(offset) << 32);
        [s, inverse * (((m - centre) - shorten(s) * sum) - shorten(s) * (m - (sum - centre)))]
    });
    let series = stage!(s, s_lo -> (s * s) * (s * s) * horner(s * s, &ATANH_THRICE) + s_lo * (shorten(s) + s));
    let [hi, lo] = stage!(s, s_lo, series => {
        let square = shorten(s) * shorten(s);
        let factor = shorten(3.0 + square + series);
        [shorten(s) * factor, s_lo * factor + (series - ((factor - 3.0) - square)) * s]
    });
    stage!(hi, lo, e, centre => {
        let offset = |part: usize| select(centre == 1.0, 0.0, LOG2_THREE_HALVES[part]);
        let short = shorten(hi + lo);
        let large = TO_LOG2_PARTS[0] * short;
        let small = TO_LOG2_PARTS[1] * short + (lo - (short - hi)) * TO_LOG2 + offset(1);
        let log = shorten(large + small + offset(0) + e);
        [log, small - (log - e - offset(0) - large)]
    })
}

/// Returns x^y, for x above 2 and a normal result. `y` must not be a multiple of 1/2 from -1 to 2.
pub(super) fn pow(x: &Strip, y: &Strip) -> Strip {
    let [hi, lo] = log2_parts(x);
    let [k, hi, lo] = stage!(y, hi, lo => {
        let (hi, lo) = (shorten(y) * hi, (y - shorten(y)) * hi + y * lo);
        let sum = hi + lo;
        let k = select(sum.abs() < threshold(0x3fe0_0001), 0.0, (sum + 0.5_f64.copysign(sum)).trunc());
        [k, hi - k, lo]
    });
    let [r, r_lo] = stage!(hi, lo => {
        let short = shorten(hi + lo);
        let (large, small) = (short * LN_2_SHORT[0], (lo - (short - hi)) * LN_2 + short * LN_2_SHORT[1]);
        [large + small, small - ((large + small) - large)]
    });
    let c = exp_correction(&r);
    stage!(k, r, r_lo, c -> add_exponent(1.0 - (r * c / (c - 2.0) - (r_lo + r * r_lo) - r), k))
}
