//! References for the error function, the gamma function and the normal distribution, which `astro-float` lacks.

use super::reference::{PRECISION, PRECISION_WIDE, ROUNDING, big};
use crate::math::Function1;
use astro_float::{BigFloat, Consts};

/// From this argument on, the continued fraction of erfc converges quickly. Below it, the series of erf does.
const FRACTION_MIN: f64 = 3.0;
/// Steps of the fraction and terms of the series that give 128 bits at that argument.
const FRACTION_STEPS: i64 = 140;
const SERIES_TERMS: i64 = 120;
/// From this argument on, Stirling's series with the terms below gives 150 bits.
const STIRLING_MIN: f64 = 60.0;
/// The Bernoulli numbers of even index from 2 on.
const BERNOULLI: [(i64, i64); 15] = [
    (1, 6),
    (-1, 30),
    (1, 42),
    (-1, 30),
    (5, 66),
    (-691, 2730),
    (7, 6),
    (-3617, 510),
    (43_867, 798),
    (-174_611, 330),
    (854_513, 138),
    (-236_364_091, 2730),
    (8_553_103, 6),
    (-23_749_461_029, 870),
    (8_615_841_276_005, 14_322),
];

fn int(value: i64) -> BigFloat {
    BigFloat::from_i64(value, PRECISION)
}

/// The constants needed to compute the references of special functions.
pub(super) struct Special<'c> {
    pub(super) consts: &'c mut Consts,
    pub(super) pi: &'c BigFloat,
}

impl Special<'_> {
    fn times(a: &BigFloat, b: &BigFloat) -> BigFloat {
        a.mul(b, PRECISION, ROUNDING)
    }

    fn over(a: &BigFloat, b: &BigFloat) -> BigFloat {
        a.div(b, PRECISION, ROUNDING)
    }

    fn plus(a: &BigFloat, b: &BigFloat) -> BigFloat {
        a.add(b, PRECISION_WIDE, ROUNDING)
    }

    /// Returns e^(-x^2) / sqrt(pi).
    fn bell(&mut self, x: &BigFloat) -> BigFloat {
        let power = x.mul_full_prec(x).neg().exp(PRECISION, ROUNDING, self.consts);
        Self::over(&power, &self.pi.sqrt(PRECISION, ROUNDING))
    }

    /// Returns erf(x). `size` is about |x|.
    fn erf(&mut self, x: &BigFloat, size: f64) -> BigFloat {
        if size >= FRACTION_MIN {
            let rest = self.erfc(&x.abs(), size);
            let found = int(1).sub(&rest, PRECISION_WIDE, ROUNDING);
            return if x.is_negative() { found.neg() } else { found };
        }
        let double_square = Self::times(&x.mul_full_prec(x), &int(2));
        let (mut term, mut sum) = (x.clone(), x.clone());
        for n in 1..SERIES_TERMS {
            term = Self::over(&Self::times(&term, &double_square), &int(2 * n + 1));
            sum = Self::plus(&sum, &term);
            // The remaining terms are below the precision of the result.
            if sum.exponent().zip(term.exponent()).is_some_and(|(sum, term)| sum - term > PRECISION as i32) {
                break;
            }
        }
        Self::times(&Self::times(&sum, &int(2)), &self.bell(x))
    }

    fn erfc(&mut self, x: &BigFloat, size: f64) -> BigFloat {
        if size < FRACTION_MIN || x.is_negative() {
            return int(1).sub(&self.erf(x, size), PRECISION_WIDE, ROUNDING);
        }
        let mut below = x.clone();
        for step in (1..FRACTION_STEPS).rev() {
            below = Self::plus(x, &Self::over(&BigFloat::from_f64(step as f64 / 2.0, PRECISION), &below));
        }
        Self::over(&self.bell(x), &below)
    }

    fn norm_cdf(&mut self, x: f64) -> BigFloat {
        let z = big(-x).div(&int(2).sqrt(PRECISION_WIDE, ROUNDING), PRECISION_WIDE, ROUNDING);
        Self::over(&self.erfc(&z, x.abs() / std::f64::consts::SQRT_2), &int(2))
    }

    /// Refines the value under test by one step of Newton's method, which squares its error.
    fn norm_inv(&mut self, p: f64) -> BigFloat {
        let near = Function1::NormInv.apply(p);
        let z = big(near);
        let miss = self.norm_cdf(near).sub(&big(p), PRECISION_WIDE, ROUNDING);
        let root = int(2).sqrt(PRECISION, ROUNDING);
        let density = Self::over(&self.bell(&Self::over(&z, &root)), &root);
        z.sub(&Self::over(&miss, &density), PRECISION_WIDE, ROUNDING)
    }

    /// Returns ln |gamma(x)| and whether gamma is negative. x must not be an integer below 1.
    fn ln_gamma(&mut self, x: f64) -> (BigFloat, bool) {
        let (mut z, mut product, mut is_negative) = (big(x), int(1), false);
        for _ in 0..(STIRLING_MIN - x).ceil().max(0.0) as u32 {
            is_negative ^= z.is_negative();
            product = Self::times(&product, &z.abs());
            z = z.add_full_prec(&int(1));
        }
        let half = Self::over(&int(1), &int(2));
        let log = z.ln(PRECISION_WIDE, ROUNDING, self.consts);
        let mut sum = z.sub(&half, PRECISION_WIDE, ROUNDING).mul(&log, PRECISION_WIDE, ROUNDING);
        sum = sum.sub(&z, PRECISION_WIDE, ROUNDING);
        let circle = Self::times(self.pi, &int(2)).ln(PRECISION, ROUNDING, self.consts);
        sum = Self::plus(&sum, &Self::times(&circle, &half));
        let square = Self::times(&z, &z);
        let mut power = z;
        for (k, (above, below)) in (1..).zip(BERNOULLI) {
            let term = Self::over(&int(above), &int(below * 2 * k * (2 * k - 1)));
            sum = Self::plus(&sum, &Self::over(&term, &power));
            power = Self::times(&power, &square);
        }
        let shift = product.ln(PRECISION_WIDE, ROUNDING, self.consts);
        (sum.sub(&shift, PRECISION_WIDE, ROUNDING), is_negative)
    }

    /// Returns the reference value of a function in its domain, or `None` if [`super::reference`] computes it.
    pub(super) fn one(&mut self, function: Function1, x: f64) -> Option<BigFloat> {
        Some(match function {
            Function1::Erf => self.erf(&big(x), x.abs()),
            Function1::Erfc => self.erfc(&big(x), x.abs()),
            Function1::NormCdf => self.norm_cdf(x),
            Function1::NormInv => self.norm_inv(x),
            Function1::LnGamma => self.ln_gamma(x).0,
            Function1::Gamma => {
                let (log, is_negative) = self.ln_gamma(x);
                let size = log.exp(PRECISION, ROUNDING, self.consts);
                if is_negative { size.neg() } else { size }
            }
            _ => return None,
        })
    }
}
