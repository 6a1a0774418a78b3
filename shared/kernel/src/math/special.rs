//! The error function, the gamma function and the normal distribution.

use super::Function1;
use super::exp::exp;
use super::normal::quantile;
use super::parts::{Pair, canonicalize_nan, select};
use super::strip::{Strip, stage};
use std::f64::consts::{FRAC_1_SQRT_2, FRAC_2_SQRT_PI};

/// 1 / sqrt(2) minus the float [`FRAC_1_SQRT_2`].
const FRAC_1_SQRT_2_REST: f64 = -4.833_646_656_726_457e-17;
/// Beyond this magnitude the normal CDF rounds to 0 or 1.
const NORMAL_MAX: f64 = 40.0;

pub(super) fn erf(x: f64) -> f64 {
    canonicalize_nan(libm::erf(x))
}

pub(super) fn erfc(x: f64) -> f64 {
    canonicalize_nan(libm::erfc(x))
}

pub(super) fn gamma(x: f64) -> f64 {
    canonicalize_nan(libm::tgamma(x))
}

pub(super) fn ln_gamma(x: f64) -> f64 {
    canonicalize_nan(libm::lgamma(x))
}

/// Returns the standard normal CDF, erfc(-x / sqrt(2)) / 2. In the tail, erfc amplifies the rounding error of its
/// argument up to 1400 times, so the result is corrected with the derivative of erfc.
pub(super) fn norm_cdf(x: f64) -> f64 {
    let z = erfc_argument(x);
    corrected_cdf(libm::erfc(z.hi), z.lo, exp(-z.hi * z.hi))
}

pub(super) fn norm_cdfs(x: &Strip) -> Strip {
    let [z, error, exponent] = stage!(x => {
        let z = erfc_argument(x);
        [z.hi, z.lo, -z.hi * z.hi]
    });
    let (decay, erfc) = (Function1::Exp.over_strip(&exponent), super::erf::erfc(&z));
    stage!(erfc, error, decay -> corrected_cdf(erfc, error, decay))
}

#[inline(always)]
fn erfc_argument(x: f64) -> Pair {
    let x = select(x > NORMAL_MAX, NORMAL_MAX, select(x < -NORMAL_MAX, -NORMAL_MAX, x));
    Pair::product(-x, FRAC_1_SQRT_2).plus(-x * FRAC_1_SQRT_2_REST)
}

#[inline(always)]
fn corrected_cdf(erfc: f64, error: f64, decay: f64) -> f64 {
    canonicalize_nan(0.5 * (erfc - error * FRAC_2_SQRT_PI * decay))
}

pub(super) fn norm_inv(p: f64) -> f64 {
    if p > 0.0 && p < 1.0 {
        return quantile(p);
    }
    canonicalize_nan(select(p == 0.0, f64::NEG_INFINITY, select(p == 1.0, f64::INFINITY, f64::NAN)))
}
