//! Reference values with hundreds of bits, from `astro-float`, and a float's distance from them.

use super::special::Special;
use crate::math::{Function1, Function2};
use astro_float::{BigFloat, Consts, RoundingMode, Sign};

/// Bits of the reference: twice a float's, plus a margin for rounding in sums.
pub(super) const PRECISION: usize = 192;
/// Bits for sums whose terms may cancel, and for arguments within one ulp of a function's zero.
pub(super) const PRECISION_WIDE: usize = 320;
/// The last bits of a reference do not matter, and rounding them is slow when they are all 0.
pub(super) const ROUNDING: RoundingMode = RoundingMode::None;
/// The exponent of the smallest ulp: the spacing of subnormal floats, 2^-1074.
const LAST_EXPONENT: i64 = -1074;
/// The logarithm beyond which a power is infinite or 0 as a float, and the exponent that stands in for such a power.
const POWER_MAX: f64 = 1000.0;
const FAR_EXPONENT: i32 = 100_000;
/// The exponent that scales subnormal floats into the normal range.
const LIFT: i32 = 64;
/// Bits of a float's significand.
const DIGITS: i64 = 53;

/// Computes references.
pub(super) struct Reference {
    consts: Consts,
    pi: BigFloat,
}

pub(super) fn big(x: f64) -> BigFloat {
    if !x.is_subnormal() {
        return BigFloat::from_f64(x, PRECISION_WIDE);
    }
    // `astro-float` reads the exponent of a subnormal float as one too high.
    let mut lifted = BigFloat::from_f64(x * 2.0_f64.powi(LIFT), PRECISION_WIDE);
    let exponent = lifted.exponent().unwrap_or(0);
    lifted.set_exponent(exponent - LIFT);
    lifted
}

impl Reference {
    pub(super) fn new() -> Self {
        let mut consts = Consts::new().expect("memory for constants");
        let pi = consts.pi(PRECISION_WIDE, ROUNDING);
        Self { consts, pi }
    }

    /// Returns the reference value of a function at a finite argument in its domain.
    pub(super) fn one(&mut self, function: Function1, x: f64) -> BigFloat {
        if let Some(found) = (Special { consts: &mut self.consts, pi: &self.pi }).one(function, x) {
            return found;
        }
        let size = x.abs();
        let (x, p, rm, cc) = (big(x), PRECISION, ROUNDING, &mut self.consts);
        let two = big(2.0);
        match function {
            Function1::Cbrt => x.cbrt(p, rm),
            Function1::Exp => x.exp(p, rm, cc),
            Function1::Exp2 => big(2.0).pow(&x, p, rm, cc),
            Function1::Ln => x.ln(p, rm, cc),
            Function1::Log2 => x.log2(p, rm, cc),
            Function1::Log10 => x.log10(p, rm, cc),
            Function1::Sin => x.sin(p, rm, cc),
            Function1::Cos => x.cos(p, rm, cc),
            Function1::Tan => x.tan(p, rm, cc),
            Function1::Asin => x.asin(p, rm, cc),
            Function1::Acos => x.acos(p, rm, cc),
            Function1::Atan => x.atan(p, rm, cc),
            Function1::Sinh => x.sinh(p, rm, cc),
            Function1::Cosh => x.cosh(p, rm, cc),
            Function1::Tanh => x.tanh(p, rm, cc),
            Function1::Asinh => x.asinh(p, rm, cc),
            Function1::Acosh => x.acosh(p, rm, cc),
            Function1::Atanh => x.atanh(p, rm, cc),
            // 2 e^(x/2) sinh(x/2) and 2 atanh(x / (2 + x)) lose nothing near 0.
            Function1::Expm1 => {
                let half = x.div(&two, p, rm);
                half.exp(p, rm, cc).mul(&half.sinh(p, rm, cc), p, rm).mul(&two, p, rm)
            }
            Function1::Log1p if size < 0.5 => x.div(&x.add_full_prec(&two), p, rm).atanh(p, rm, cc).mul(&two, p, rm),
            Function1::Log1p => x.add_full_prec(&big(1.0)).ln(p, rm, cc),
            Function1::Degrees => x.mul(&big(180.0), p, rm).div(&self.pi, p, rm),
            Function1::Radians => x.mul(&self.pi, p, rm).div(&big(180.0), p, rm),
            Function1::Erf
            | Function1::Erfc
            | Function1::Gamma
            | Function1::LnGamma
            | Function1::NormCdf
            | Function1::NormInv => x,
        }
    }

    /// Returns the reference value of a function at finite, nonzero arguments in its domain, or `None` if the function
    /// is exact.
    pub(super) fn two(&mut self, function: Function2, x: f64, y: f64) -> Option<BigFloat> {
        let (p, wide, rm) = (PRECISION, PRECISION_WIDE, ROUNDING);
        Some(match function {
            // The float result is infinite or 0, so skip the slow reference computation.
            Function2::Pow if (y * x.abs().ln()).abs() > POWER_MAX => {
                let beyond = if y * x.abs().ln() > 0.0 { FAR_EXPONENT } else { -FAR_EXPONENT };
                let mut power = big(1.0);
                power.set_exponent(beyond);
                if x < 0.0 && y % 2.0 != 0.0 { power.neg() } else { power }
            }
            Function2::Pow => {
                let power = big(x.abs()).pow(&big(y), p, rm, &mut self.consts);
                if x < 0.0 && y % 2.0 != 0.0 { power.neg() } else { power }
            }
            Function2::Log => {
                let (above, below) = (big(x).ln(wide, rm, &mut self.consts), big(y).ln(wide, rm, &mut self.consts));
                above.div(&below, p, rm)
            }
            Function2::Atan2 => {
                let angle = big(x.abs()).div(&big(y.abs()), wide, rm).atan(wide, rm, &mut self.consts);
                let angle = if y < 0.0 { self.pi.sub(&angle, p, rm) } else { angle };
                if x < 0.0 { angle.neg() } else { angle }
            }
            Function2::Hypot => {
                let (x, y) = (big(x), big(y));
                x.mul_full_prec(&x).add(&y.mul_full_prec(&y), wide, rm).sqrt(p, rm)
            }
            Function2::Rem | Function2::Mod | Function2::FloorDiv | Function2::RoundTo | Function2::RoundEven => {
                return None;
            }
        })
    }
}

/// Returns |found - exact| in ulps of `exact` as a float. An infinite `found` has error 0 if the exact value rounds to
/// it, and an infinite error otherwise.
pub(super) fn error_in_ulps(found: f64, exact: &BigFloat) -> f64 {
    if exact.is_nan() || found.is_nan() {
        return f64::INFINITY;
    }
    if found.is_infinite() {
        let end = big(f64::MAX).add_full_prec(&big(2.0_f64.powi(970)));
        let size = if found > 0.0 { exact.clone() } else { exact.neg() };
        let past = size.cmp(&end).is_some_and(|order| order >= 0);
        return if past { 0.0 } else { f64::INFINITY };
    }
    if exact.is_inf() {
        return f64::INFINITY;
    }
    let exponent = if exact.is_zero() { i64::MIN / 2 } else { exact.exponent().map_or(0, i64::from) };
    let ulp = (exponent - DIGITS).max(LAST_EXPONENT);
    in_units(&big(found).sub(exact, PRECISION_WIDE, ROUNDING), ulp).abs()
}

/// Returns roughly x / 2^exponent.
fn in_units(x: &BigFloat, exponent: i64) -> f64 {
    let Some((words, _, sign, e, _)) = x.as_raw_parts() else { return f64::INFINITY };
    if x.is_zero() {
        return 0.0;
    }
    // The value is a fraction in [1/2, 1) times 2^e, with the most significant word last.
    let fraction = words.last().map_or(0.0, |word| *word as f64 / 2.0_f64.powi(64));
    let power = i32::try_from((i64::from(e) - exponent).clamp(-1000, 1000)).unwrap_or(0);
    let size = fraction * 2.0_f64.powi(power);
    if sign == Sign::Neg { -size } else { size }
}

#[test]
fn error_against_an_exact_value_is_measured_in_ulps() {
    let exact = big(1.0).add_full_prec(&big(2.0_f64.powi(-54)));
    assert_eq!(error_in_ulps(1.0, &exact), 0.25);
    assert_eq!(error_in_ulps(1.0 + f64::EPSILON, &exact), 0.75);
    assert_eq!(error_in_ulps(1.0 - f64::EPSILON, &exact), 1.25);
    assert_eq!(error_in_ulps(5e-324, &big(0.0)), 1.0);
    assert_eq!(error_in_ulps(0.0, &big(-1.5e-323)), 3.0);
    assert_eq!(error_in_ulps(f64::INFINITY, &big(f64::MAX).add_full_prec(&big(f64::MAX))), 0.0);
    assert!(error_in_ulps(f64::INFINITY, &big(f64::MAX)).is_infinite());
    assert!(error_in_ulps(f64::NEG_INFINITY, &big(f64::MAX)).is_infinite());
    let third = big(1.0).div(&big(3.0), PRECISION, ROUNDING);
    assert!((error_in_ulps(1.0 / 3.0, &third) - 1.0 / 3.0).abs() < 1e-9);
}
