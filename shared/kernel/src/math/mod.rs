//! The one definition of each math function, named by [`NUMERICS_VERSION`].
//!
//! Every path of the product computes a function of a value here: the interpreter of rows through its table of
//! functions, the engine a block at a time. A block's value at an index is what the function of one value gives, bit
//! for bit, whatever the vector width of the machine.
//!
//! Functions that IEEE 754 defines exactly are the standard library's. The rest are kernels of our own, without
//! branches, tables or fused operations, so that the compiler makes vector code of a loop over them, with bit-identical
//! results for every width. No crate gives that: `sleef` needs nightly; `wide` and `pxfm` fuse where the target can, and their
//! bits differ with it; `pxfm`, `core-math` (C) and `libm` compute one value at a time. libm's sine, cosine and tangent
//! serve arguments beyond 26 million, and its error and gamma functions all arguments.

mod blocks;
mod distributions;
mod exp;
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
#[cfg(test)]
mod tests;
mod trig;
mod whole;

pub use distributions::{COUNT_VARIANCE_MAX, TRIALS_MAX, is_shape};
pub use distributions::{DistributionFamily, DistributionFunction};
pub(crate) use round::FLOAT_POWERS_OF_TEN;
pub use round::PLACES_MAX;
pub use whole::TWO_63;
pub use whole::{IntFunction, factorial, float_to_int};

use crate::prefetch::BlockPrefetcher;
use blocks::{Kernel1, Kernel2};
use kernels::Swapped;
use std::cmp::Ordering;

/// Names the set of math definitions; attempts of one job run on one numerics version only.
pub const NUMERICS_VERSION: u32 = 6;

/// `$body` with the kernel of a function as type `$kernel`.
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

/// `$body` with the kernel of a function as type `$kernel`.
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
    /// e to the power.
    Exp,
    /// 2 to the power.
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
    /// e to the power, minus 1.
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
    /// Probability that a standard normal variable is below.
    NormCdf,
    /// Inverse of [`Self::NormCdf`].
    NormInv,
    /// Degrees of an angle in radians.
    Degrees,
    /// Radians of an angle in degrees.
    Radians,
}

/// Functions of two floats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Function2 {
    /// First to the power of the second.
    Pow,
    /// Logarithm of the first to the base of the second.
    Log,
    /// Angle of the point (second, first).
    Atan2,
    /// Square root of the sum of both squares.
    Hypot,
    /// Remainder with the sign of the first.
    Rem,
    /// Remainder with the sign of the second.
    Mod,
    /// Greatest whole number not above the quotient.
    FloorDiv,
    /// The first rounded to as many decimal places as the second says, halves away from 0.
    RoundTo,
    /// The same with halves to the even digit.
    RoundEven,
}

/// An argument over a block of rows.
#[derive(Clone, Copy, Debug)]
pub enum Argument<'a> {
    /// One value a row.
    Each(&'a [f64]),
    /// The same value for all rows.
    All(f64),
}

impl Function1 {
    /// Every function.
    pub const ALL: [Self; 28] = [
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

    /// Units of the last place within which every value is of the exact one; above 1 for those that come from libm and
    /// from Wichura's algorithm.
    pub fn ulps_max(self) -> f64 {
        match self {
            Self::Gamma => 12.0,
            Self::NormInv => 6.0,
            Self::Erfc | Self::NormCdf | Self::LnGamma => 4.0,
            _ => 1.0,
        }
    }

    /// The function of one value.
    pub fn of(self, x: f64) -> f64 {
        with_kernel1!(self, K => K::of(x))
    }

    /// The function of each value of a block; `out` is as long as `x`.
    pub fn over(self, x: &[f64], out: &mut [f64]) {
        self.over_prefetching(x, out, &mut BlockPrefetcher::default());
    }

    /// Like [`Self::over`], and meanwhile advances `prefetcher`.
    pub fn over_prefetching(self, x: &[f64], out: &mut [f64], prefetcher: &mut BlockPrefetcher) {
        with_kernel1!(self, K => blocks::each1::<K>(x, out, prefetcher));
    }
}

impl Function2 {
    /// Every function.
    pub const ALL: [Self; 9] = [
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

    /// The function of one pair; `Pow` of (1, y) and (x, 0) is 1 for every x and y, NaN included.
    pub fn of(self, x: f64, y: f64) -> f64 {
        with_kernel2!(self, K => K::of(x, y))
    }

    /// The function of each pair of a block; slices are as long as `out`.
    pub fn over(self, x: Argument<'_>, y: Argument<'_>, out: &mut [f64]) {
        match (x, y) {
            (Argument::Each(x), Argument::Each(y)) => with_kernel2!(self, K => blocks::each2::<K>(x, y, out)),
            (Argument::Each(x), Argument::All(y)) => self.over_firsts(x, y, out),
            (Argument::All(x), Argument::Each(y)) => {
                with_kernel2!(self, K => blocks::each_first::<Swapped<K>>(y, x, out));
            }
            (Argument::All(x), Argument::All(y)) => out.fill(self.of(x, y)),
        }
    }

    /// One second argument for all rows, which for powers may be one that takes a single operation.
    fn over_firsts(self, x: &[f64], y: f64, out: &mut [f64]) {
        match self {
            Self::Pow if y == 2.0 => blocks::each1::<kernels::Square>(x, out, &mut BlockPrefetcher::default()),
            Self::Pow if y == 0.5 => blocks::each1::<kernels::Root>(x, out, &mut BlockPrefetcher::default()),
            Self::Pow if y == -1.0 => blocks::each1::<kernels::Inverse>(x, out, &mut BlockPrefetcher::default()),
            _ => with_kernel2!(self, K => blocks::each_first::<K>(x, y, out)),
        }
    }
}

/// The lower of two floats: NaN gives way to a number, and -0 is below +0.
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

/// The higher of two floats: NaN gives way to a number, and +0 is above -0.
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

/// How an int compares with a float; `None` for NaN. Neither is rounded: 2^53 + 1 is above the float 2^53.
pub fn order(int: i64, float: f64) -> Option<Ordering> {
    let nearest = int as f64;
    // Rounding never changes the order of two numbers except to make them equal, and equal ones are whole.
    if nearest == float { Some(i128::from(int).cmp(&(float as i128))) } else { nearest.partial_cmp(&float) }
}

/// Bits of the one NaN of tables and results, so that its sign and payload never depend on the platform.
pub const CANONICAL_NAN: u64 = 0x7ff8_0000_0000_0000;

/// The float, with [`CANONICAL_NAN`] for every NaN.
#[inline(always)]
pub fn canonical(x: f64) -> f64 {
    if x.is_nan() { f64::from_bits(CANONICAL_NAN) } else { x }
}
