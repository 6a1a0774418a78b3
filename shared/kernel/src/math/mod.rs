//! The math functions that all evaluation tiers share. [`NUMERICS_VERSION`] identifies their definitions.
//!
//! Every tier computes its functions here: the row interpreter through its function table, and the engine a block at a
//! time. A block's results are bit-identical to those of single values, whatever the machine's vector width.
//!
//! Functions that IEEE 754 defines exactly come from the standard library. The rest are our own kernels, without
//! branches, tables or fused operations, so that loops over them vectorise with bit-identical results at every width.
//! No crate offers that: `sleef` needs nightly; `wide` and `pxfm` fuse operations where the target can, so their
//! results depend on it; `pxfm`, `core-math` (C) and `libm` compute one value at a time. libm supplies the sine, cosine
//! and tangent of arguments beyond 26 million, and the error and gamma functions of single values. Over blocks, we
//! repeat its operations for those functions in vector lanes.

mod blocks;
mod counts;
mod distributions;
mod erf;
mod exp;
mod fdlibm;
mod gamma;
mod hyperbolic;
mod inverse;
mod kernels;
mod log;
pub mod normal;
pub mod odds;
mod parts;
mod power;
mod root;
mod round;
mod special;
mod strip;
#[cfg(test)]
mod tests;
mod trig;
mod whole;

pub use distributions::{COUNT_VARIANCE_MAX, TRIALS_MAX, is_shape};
pub use distributions::{DistributionFamily, DistributionFunction};
pub(crate) use round::FLOAT_POWERS_OF_TEN;
pub use round::PLACES_MAX;
pub use strip::STRIP_ROWS;
pub use whole::TWO_63;
pub use whole::{IntFunction, factorial, float_to_int};

use crate::prefetch::BlockPrefetcher;
use blocks::{Kernel1, Kernel2};
use kernels::Swapped;
use std::cmp::Ordering;
use strip::{STRIP_ROWS_MIN, Strip};

/// The version of the math definitions. All attempts of one job run on the same version.
pub const NUMERICS_VERSION: u32 = 6;

/// Fewer powers than this are computed faster in a single loop than in strips.
const POW_ROWS_MIN: usize = 64;

/// Evaluates `$body` with `$kernel` bound to the kernel type of `$function`.
macro_rules! with_kernel1 {
    ($function:expr, $kernel:ident => $body:expr) => {
        with_kernel1!(@ $function, $kernel => $body; Cbrt Exp Exp2 Ln Log2 Log10 Sin Cos Tan Asin Acos Atan Sinh Cosh Tanh Asinh Acosh Atanh Expm1 Log1p Erf Erfc Gamma LnGamma NormCdf NormInv Degrees Radians)
    };
    (@ $function:expr, $kernel:ident => $body:expr; $($name:ident)+) => {
        match $function {
            $(Self::$name => {
                type $kernel = kernels::$name;
                $body
            })+
        }
    };
}

/// Evaluates `$body` with `$kernel` bound to the kernel type of `$function`.
macro_rules! with_kernel2 {
    ($function:expr, $kernel:ident => $body:expr) => {
        with_kernel2!(@ $function, $kernel => $body; Pow Log Atan2 Hypot Rem Mod FloorDiv RoundTo RoundEven)
    };
    (@ $function:expr, $kernel:ident => $body:expr; $($name:ident)+) => {
        match $function {
            $(Self::$name => {
                type $kernel = kernels::$name;
                $body
            })+
        }
    };
}

/// Functions of one float that are not exact operations of IEEE 754.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Function1 {
    /// Cube root.
    Cbrt,
    /// e^x.
    Exp,
    /// 2^x.
    Exp2,
    /// Natural logarithm.
    Ln,
    /// Logarithm to base 2.
    Log2,
    /// Logarithm to base 10.
    Log10,
    /// Sine of radians.
    Sin,
    /// Cosine of radians.
    Cos,
    /// Tangent of radians.
    Tan,
    /// Arc sine.
    Asin,
    /// Arc cosine.
    Acos,
    /// Arc tangent.
    Atan,
    /// Hyperbolic sine.
    Sinh,
    /// Hyperbolic cosine.
    Cosh,
    /// Hyperbolic tangent.
    Tanh,
    /// Inverse hyperbolic sine.
    Asinh,
    /// Inverse hyperbolic cosine.
    Acosh,
    /// Inverse hyperbolic tangent.
    Atanh,
    /// e^x - 1.
    Expm1,
    /// Natural logarithm of 1 plus the value.
    Log1p,
    /// Error function.
    Erf,
    /// 1 minus the error function.
    Erfc,
    /// Gamma function.
    Gamma,
    /// Natural logarithm of the gamma function's magnitude.
    LnGamma,
    /// Cumulative distribution function of the standard normal distribution.
    NormCdf,
    /// Inverse of [`Self::NormCdf`].
    NormInv,
    /// Converts radians to degrees.
    Degrees,
    /// Converts degrees to radians.
    Radians,
}

/// Functions of two floats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Function2 {
    /// Raises the first argument to the power of the second.
    Pow,
    /// The logarithm of the first argument, with the second argument as the base.
    Log,
    /// The angle of the point whose y coordinate is the first argument and whose x coordinate is the second.
    Atan2,
    /// The square root of the sum of the squares of the two arguments.
    Hypot,
    /// The remainder of a division, with the sign of the dividend.
    Rem,
    /// The remainder of a division, with the sign of the divisor.
    Mod,
    /// The quotient, rounded down to an integer.
    FloorDiv,
    /// Rounds the first argument to the number of decimal places in the second argument, with ties away from 0.
    RoundTo,
    /// Like [`Self::RoundTo`], but rounds ties to the even digit.
    RoundEven,
}

/// The values of one function argument for a block of rows.
#[derive(Clone, Copy, Debug)]
pub enum Argument<'a> {
    /// One value per row.
    Each(&'a [f64]),
    /// The same value for all rows.
    All(f64),
}

impl Function1 {
    /// Every function.
    #[cfg(test)]
    const ALL: [Self; 28] = [
        Self::Cbrt,
        Self::Exp,
        Self::Exp2,
        Self::Ln,
        Self::Log2,
        Self::Log10,
        Self::Sin,
        Self::Cos,
        Self::Tan,
        Self::Asin,
        Self::Acos,
        Self::Atan,
        Self::Sinh,
        Self::Cosh,
        Self::Tanh,
        Self::Asinh,
        Self::Acosh,
        Self::Atanh,
        Self::Expm1,
        Self::Log1p,
        Self::Erf,
        Self::Erfc,
        Self::Gamma,
        Self::LnGamma,
        Self::NormCdf,
        Self::NormInv,
        Self::Degrees,
        Self::Radians,
    ];

    /// Returns the function's maximum error in ulps. The bound exceeds 1 for some functions that libm computes, and for
    /// the normal quantile, which uses Wichura's algorithm.
    pub fn ulps_max(self) -> f64 {
        match self {
            Self::Gamma => 12.0,
            Self::NormInv => 6.0,
            Self::Erfc | Self::NormCdf | Self::LnGamma => 4.0,
            _ => 1.0,
        }
    }

    /// Applies the function to one value.
    pub fn apply(self, x: f64) -> f64 {
        with_kernel1!(self, K => K::apply(x))
    }

    /// Applies the function to each value of a block. `out` must be as long as `x`.
    pub fn over(self, x: &[f64], out: &mut [f64]) {
        self.over_prefetching(x, out, &mut BlockPrefetcher::default());
    }

    /// Like [`Self::over`], but also prefetches part of the next block through `prefetcher`.
    pub fn over_prefetching(self, x: &[f64], out: &mut [f64], prefetcher: &mut BlockPrefetcher) {
        match self.strip_kernel() {
            Some(kernel) if x.len() >= STRIP_ROWS_MIN => {
                for (x, out) in x.chunks(STRIP_ROWS).zip(out.chunks_mut(STRIP_ROWS)) {
                    prefetcher.advance(x.len());
                    out.copy_from_slice(&kernel(&Strip::from_slice(x)));
                }
            }
            _ => with_kernel1!(self, K => blocks::each1::<K>(x, out, prefetcher)),
        }
    }

    /// Returns the vector kernel of a function that is defined piecewise.
    fn strip_kernel(self) -> Option<fn(&Strip) -> Strip> {
        Some(match self {
            Self::Erf => erf::erf,
            Self::Erfc => erf::erfc,
            Self::Gamma => gamma::gamma,
            Self::LnGamma => gamma::ln_gamma,
            Self::NormCdf => special::norm_cdfs,
            Self::NormInv => normal::strip_quantiles,
            _ => return None,
        })
    }

    #[inline(never)]
    fn over_strip(self, x: &Strip) -> Strip {
        let mut out = Strip::new(x.len());
        self.over(x, &mut out);
        out
    }
}

impl Function2 {
    /// Every function.
    #[cfg(test)]
    const ALL: [Self; 9] = [
        Self::Pow,
        Self::Log,
        Self::Atan2,
        Self::Hypot,
        Self::Rem,
        Self::Mod,
        Self::FloorDiv,
        Self::RoundTo,
        Self::RoundEven,
    ];

    /// Applies the function to one pair. `Pow` of (1, y) and (x, 0) is 1 for every x and y, NaN included.
    pub fn apply(self, x: f64, y: f64) -> f64 {
        with_kernel2!(self, K => K::apply(x, y))
    }

    /// Applies the function to each pair of a block. Slices must be as long as `out`.
    pub fn over(self, x: Argument<'_>, y: Argument<'_>, out: &mut [f64]) {
        match (x, y) {
            (_, Argument::Each(_)) if self == Self::Pow && out.len() >= POW_ROWS_MIN => power::pow_in_strips(x, y, out),
            (Argument::Each(x), Argument::Each(y)) => with_kernel2!(self, K => blocks::each2::<K>(x, y, out)),
            (Argument::Each(x), Argument::All(y)) => self.over_firsts(x, y, out),
            (Argument::All(x), Argument::Each(y)) => {
                with_kernel2!(self, K => blocks::each_first::<Swapped<K>>(y, x, out));
            }
            (Argument::All(x), Argument::All(y)) => out.fill(self.apply(x, y)),
        }
    }

    /// Applies the function to each element of `x`, with the constant `y` as the second argument. `Pow` has faster
    /// kernels for the exponents 2, 0.5 and -1.
    fn over_firsts(self, x: &[f64], y: f64, out: &mut [f64]) {
        match self {
            Self::Pow if y == 2.0 => blocks::each1::<kernels::Square>(x, out, &mut BlockPrefetcher::default()),
            Self::Pow if y == 0.5 => blocks::each1::<kernels::Root>(x, out, &mut BlockPrefetcher::default()),
            Self::Pow if y == -1.0 => blocks::each1::<kernels::Inverse>(x, out, &mut BlockPrefetcher::default()),
            Self::Pow if out.len() >= POW_ROWS_MIN => power::pow_in_strips(Argument::Each(x), Argument::All(y), out),
            _ => with_kernel2!(self, K => blocks::each_first::<K>(x, y, out)),
        }
    }
}

/// Returns the smaller of two floats. If only one is NaN, returns the other. -0 counts as less than +0.
#[inline(always)]
pub fn lower(a: f64, b: f64) -> f64 {
    if a.is_nan() {
        b
    } else if b.is_nan() || a.total_cmp(&b).is_le() {
        a
    } else {
        b
    }
}

/// Returns the larger of two floats. If only one is NaN, returns the other. +0 counts as greater than -0.
#[inline(always)]
pub fn higher(a: f64, b: f64) -> f64 {
    if a.is_nan() {
        b
    } else if b.is_nan() || a.total_cmp(&b).is_ge() {
        a
    } else {
        b
    }
}

/// Compares an int with a float exactly: 2^53 + 1 is above the float 2^53. Returns `None` for NaN.
pub fn order(int: i64, float: f64) -> Option<Ordering> {
    let nearest = int as f64;
    // Rounding the int to a float never reverses the order, so the float comparison is right unless it finds the two
    // equal. In that case `float` is an integer, so compare both as integers.
    if nearest == float { Some(i128::from(int).cmp(&(float as i128))) } else { nearest.partial_cmp(&float) }
}

/// The bit pattern of every NaN in tables and results. Using one pattern keeps the sign and payload of NaNs independent
/// of the platform.
pub const CANONICAL_NAN: u64 = 0x7ff8_0000_0000_0000;

/// Returns `x`, or [`CANONICAL_NAN`] if it is NaN.
#[inline(always)]
pub fn canonical(x: f64) -> f64 {
    if x.is_nan() { f64::from_bits(CANONICAL_NAN) } else { x }
}
