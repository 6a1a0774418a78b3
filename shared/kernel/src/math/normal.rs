//! The quantile function of the normal distribution.
//!
//! Wichura's algorithm AS 241 (1988), routine PPND16: ratios of polynomials, with a relative error of about 1e-16. The
//! central 85 % needs no other function. The tails need a square root, which IEEE 754 defines exactly, and a logarithm
//! from `libm`, which is the same code on every machine.

// The coefficients are copied with all their published digits, although an `f64` holds fewer.
#![allow(clippy::excessive_precision)]

use super::log::ln;
use super::parts::{polynomial, select};
use super::strip::{Strip, stage};
use super::{fdlibm, special};
use multiversion::multiversion;

/// The coefficients of the numerator and the denominator for probabilities u with |u - 1/2| <= 0.425, highest power
/// first.
const MIDDLE: [[f64; 8]; 2] = [
    [
        2_509.080_928_730_122_672_7,
        33_430.575_583_588_128_105,
        67_265.770_927_008_700_853,
        45_921.953_931_549_871_457,
        13_731.693_765_509_461_125,
        1_971.590_950_306_551_442_7,
        133.141_667_891_784_377_45,
        3.387_132_872_796_366_608,
    ],
    [
        5_226.495_278_852_854_561,
        28_729.085_735_721_942_674,
        39_307.895_800_092_710_61,
        21_213.794_301_586_595_867,
        5_394.196_021_424_751_107_7,
        687.187_007_492_057_908_3,
        42.313_330_701_600_911_252,
        1.0,
    ],
];
/// Coefficients for tail probabilities down to exp(-25).
const TAIL: [[f64; 8]; 2] = [
    [
        7.745_450_142_783_414_076_4e-4,
        0.022_723_844_989_269_184_583_3,
        0.241_780_725_177_450_611_77,
        1.270_458_252_452_368_382_58,
        3.647_848_324_763_204_605_04,
        5.769_497_221_460_691_405_5,
        4.630_337_846_156_545_295_9,
        1.423_437_110_749_683_577_34,
    ],
    [
        1.050_750_071_644_416_843_24e-9,
        5.475_938_084_995_344_946e-4,
        0.015_198_666_563_616_457_196_6,
        0.148_103_976_427_480_074_59,
        0.689_767_334_985_100_004_55,
        1.676_384_830_183_803_849_4,
        2.053_191_626_637_758_821_87,
        1.0,
    ],
];
/// Coefficients for tail probabilities below exp(-25).
const FAR_TAIL: [[f64; 8]; 2] = [
    [
        2.010_334_399_292_288_132_65e-7,
        2.711_555_568_743_487_578_15e-5,
        1.242_660_947_388_078_438_6e-3,
        0.026_532_189_526_576_123_093,
        0.296_560_571_828_504_891_23,
        1.784_826_539_917_291_335_8,
        5.463_784_911_164_114_369_9,
        6.657_904_643_501_103_777_2,
    ],
    [
        2.044_263_103_389_939_785_64e-15,
        1.421_511_758_316_445_888_7e-7,
        1.846_318_317_510_054_681_8e-5,
        7.868_691_311_456_132_591e-4,
        0.014_875_361_290_850_614_852_5,
        0.136_929_880_922_735_805_31,
        0.599_832_206_555_887_937_69,
        1.0,
    ],
];

/// Probabilities within this distance of 1/2 use the approximation for the central region.
const MIDDLE_MAX: f64 = 0.425;

/// Returns the quantile of the standard normal distribution at probability `u`, for 0 < u < 1.
pub(crate) fn quantile(u: f64) -> f64 {
    let q = u - 0.5;
    if q.abs() <= MIDDLE_MAX {
        return middle(q);
    }
    let tail = if q < 0.0 { u } else { 1.0 - u };
    let r = (-libm::log(tail)).sqrt();
    let z = if r <= 5.0 { ratio(&TAIL, r - 1.6) } else { ratio(&FAR_TAIL, r - 5.0) };
    if q < 0.0 { -z } else { z }
}

/// Returns [`special::norm_inv`] of each value.
pub(super) fn strip_quantiles(u: &Strip) -> Strip {
    let [mut z, distance] = stage!(u => [middle(u - 0.5), (u - 0.5).abs()]);
    z.set_rows(&distance.rows_in(0.0..MIDDLE_MAX.next_up()).complement(), u, |u| {
        let tail = stage!(u -> select(u < 0.5, u, 1.0 - u));
        let log = fdlibm::ln(&tail);
        let mut z = stage!(u, log -> ratio(&TAIL, (-log).sqrt() - 1.6).copysign(u - 0.5));
        z.set_each(&tail.rows_in(FAR_TAIL_MAX..1.0).complement(), u, special::norm_inv);
        z
    });
    z
}

#[inline(always)]
fn middle(q: f64) -> f64 {
    q * ratio(&MIDDLE, 0.180_625 - q * q)
}

/// A probability between 0 and 1.
pub trait Probability: Copy {
    /// Returns the probability minus 1/2.
    fn above_half(self) -> f64;

    /// Returns the smaller of the probability and its complement.
    #[inline(always)]
    fn tail(self) -> f64 {
        0.5 - self.above_half().abs()
    }
}

/// Interprets a random `u64` as the probability (k + 1/2) / 2^52, where k is its upper 52 bits.
impl Probability for u64 {
    #[inline(always)]
    fn above_half(self) -> f64 {
        // Convert the bits by using them as the significand of a float in [1, 2), which is exact. A cast would be
        // slower, because only the widest SIMD instruction sets can convert ints to floats.
        (f64::from_bits(1.0_f64.to_bits() | self >> 12) - 1.5) + STEP / 2.0
    }
}

/// 2^-52, the spacing of the probabilities that a random `u64` can represent.
const STEP: f64 = 1.0 / 4_503_599_627_370_496.0;

/// Writes the quantiles of a normal distribution at these cumulative probabilities.
///
/// The results have a relative error of at most 1e-11 against [`quantile`], and are computed several times faster: a
/// wider central region covers 96 % of all probabilities, and the tails are batched.
pub fn quantiles<P: Probability>(probabilities: &[P], out: &mut [f64], mean: f64, sd: f64) {
    let (mut indexes, mut tails) = ([0; BATCH], [0.0; BATCH]);
    for (probabilities, out) in probabilities.chunks(BATCH).zip(out.chunks_mut(BATCH)) {
        wide_middles(probabilities, out, mean, sd);
        let indexes = tail_indexes(probabilities, &mut indexes);
        let probability = |index: &u16| probabilities[usize::from(*index)];
        for (tail, index) in tails.iter_mut().zip(indexes) {
            *tail = probability(index).tail();
        }
        // Round the length up to a multiple of the SIMD width. The extra results are ignored.
        near_tails(&mut tails[..indexes.len().next_multiple_of(LANES)]);
        for (z, index) in tails.iter().zip(indexes) {
            let probability = probability(index);
            let below = if probability.tail() > FAR_TAIL_MAX { *z } else { quantile(probability.tail()) };
            let z = if probability.above_half() < 0.0 { below } else { -below };
            out[usize::from(*index)] = mean + sd * z;
        }
    }
}

/// The number of values that are computed in one batch.
const BATCH: usize = 512;
/// The number of floats in the widest SIMD vector.
const LANES: usize = 8;
/// [`quantiles`] uses its central approximation for probabilities within this distance of 1/2.
const WIDE_MAX: f64 = 0.48;
/// The coefficients of the numerator and the denominator of z / q, where z is the quantile and q is the probability
/// minus 1/2. Both are polynomials in [`WIDE_MAX`]^2 - q^2, lowest power first. They come from a rational least-squares
/// fit on Chebyshev nodes, which is accurate to 2.01e-12.
const WIDE: [[f64; 8]; 2] = [
    [
        2.737_271_028_336_653e-6,
        3.082_939_814_223_646e-4,
        0.012_370_832_809_534_587,
        0.217_193_801_792_975_12,
        1.673_626_710_698_485_5,
        5.086_176_923_088_415_5,
        4.681_778_786_267_273,
        0.581_199_873_608_324_7,
    ],
    [
        6.397_520_586_876_642e-7,
        7.736_748_995_627_29e-5,
        3.403_101_206_856_304e-3,
        0.067_511_100_899_130_77,
        0.615_677_095_778_174_3,
        2.391_317_283_143_05,
        3.279_925_653_481_585_7,
        1.0,
    ],
];

/// Applies the formula of the central region to every probability.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn wide_middles<P: Probability>(probabilities: &[P], out: &mut [f64], mean: f64, sd: f64) {
    for (value, probability) in out.iter_mut().zip(probabilities) {
        let q = probability.above_half();
        let x = WIDE_MAX * WIDE_MAX - q * q;
        *value = mean + sd * (q * (polynomial(x, &WIDE[0]) / polynomial(x, &WIDE[1])));
    }
}

/// Returns the indexes of the probabilities outside the central region.
fn tail_indexes<'a, P: Probability>(probabilities: &[P], indexes: &'a mut [u16; BATCH]) -> &'a [u16] {
    let mut marks = [0; BATCH];
    mark_tails(probabilities, &mut marks);
    let mut count = 0;
    for (first, marks) in (0..).step_by(8).zip(marks.as_chunks::<8>().0) {
        let mut marks = u64::from_le_bytes(*marks);
        // Write one index even if none of the eight flags is set, because a branch on the flags would be unpredictable.
        // `count` advances only for a set flag.
        loop {
            indexes[count] = first + (marks.trailing_zeros() / 8) as u16;
            count += usize::from(marks != 0);
            marks &= marks.wrapping_sub(1);
            if marks == 0 {
                break;
            }
        }
    }
    &indexes[..count]
}

#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn mark_tails<P: Probability>(probabilities: &[P], marks: &mut [u8; BATCH]) {
    for (mark, probability) in marks.iter_mut().zip(probabilities) {
        *mark = u8::from(probability.above_half().abs() > WIDE_MAX);
    }
}

/// Tail probabilities up to this value may need the coefficients [`FAR_TAIL`]. It is slightly above exp(-25), their
/// exact threshold.
const FAR_TAIL_MAX: f64 = 1.4e-11;

/// Converts lower-tail probabilities to standard normal quantiles in place. The results are invalid for probabilities
/// below `FAR_TAIL_MAX`.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn near_tails(values: &mut [f64]) {
    for value in values {
        *value = -ratio(&TAIL, (-ln(*value)).sqrt() - 1.6);
    }
}

#[inline(always)]
fn ratio([numerator, denominator]: &[[f64; 8]; 2], x: f64) -> f64 {
    let horner = |[highest, others @ ..]: &[f64; 8]| others.iter().fold(*highest, |sum, c| sum * x + c);
    horner(numerator) / horner(denominator)
}

#[cfg(test)]
mod tests {
    use super::{Probability, quantile};

    /// Returns the probability below z, from the complementary error function.
    fn below(z: f64) -> f64 {
        libm::erfc(-z / std::f64::consts::SQRT_2) / 2.0
    }

    #[test]
    fn normal_quantile_is_the_inverse_of_the_cdf() {
        let mut z = -8.2;
        while z <= 8.2 {
            // Above 0 the probability is near 1 and imprecise, so use the symmetry.
            let found = if z <= 0.0 { quantile(below(z)) } else { -quantile(below(-z)) };
            assert!((found - z).abs() <= 2e-14 * f64::max(1.0, z.abs()), "{z} came back as {found}");
            z += 0.013;
        }
    }

    #[test]
    fn batched_quantiles_match_scalar_quantiles_to_11_digits() {
        let ends = (0..52).flat_map(|bit| [1 << 12 << bit, !(1 << 12 << bit)]);
        let words: Vec<u64> = (0..50_000).map(|i| i << 48).chain(ends).collect();
        let mut found = vec![0.0; words.len()];
        super::quantiles(&words, &mut found, 0.0, 1.0);
        for (z, word) in found.iter().zip(&words) {
            let expected = quantile(0.5 + word.above_half());
            assert!((z - expected).abs() <= 1e-11 * expected.abs(), "{z} and not {expected}");
        }
        // A result does not depend on its neighbours.
        let mut alone = vec![0.0; words.len()];
        words.chunks(7).zip(alone.chunks_mut(7)).for_each(|(words, out)| super::quantiles(words, out, 0.0, 1.0));
        assert_eq!(found, alone);
    }

    #[test]
    fn random_words_map_to_midpoints_of_probability_intervals() {
        let step = 0.5_f64.powi(52);
        for (word, u) in [(0, step / 2.0), (u64::MAX, 1.0 - step / 2.0), (3 << 62 | 0xfff, 0.75 + step / 2.0)] {
            assert_eq!(0.5 + word.above_half(), u);
        }
    }

    #[test]
    fn normal_quantiles_are_symmetric_around_zero() {
        for k in [1_u64, 2, 1000, 1 << 40, (1 << 51) - 1] {
            let u = k as f64 / (1_u64 << 52) as f64;
            assert_eq!(quantile(u), -quantile(1.0 - u));
        }
        assert_eq!(quantile(0.5), 0.0);
    }
}
