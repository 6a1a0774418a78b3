//! The table of functions and their kernels.

use super::blocks::{Batch, Kernel1, Kernel2};
use super::{exp, hyperbolic, inverse, log, power, root, round, special, trig};

macro_rules! staged {
    ($function:path) => {
        const IS_STAGED: bool = true;

        #[inline(always)]
        fn in_stages(x: &Batch, out: &mut Batch, scratch: &mut [Batch; 3]) -> bool {
            $function(x, out, scratch)
        }
    };
}

macro_rules! plain1 {
    ($($name:ident = $function:path $(| $staged:path)?),+ $(,)?) => {$(
        pub(super) struct $name;

        impl Kernel1 for $name {
            #[inline(always)]
            fn fast(x: f64) -> f64 {
                $function(x)
            }

            $(staged!($staged);)?
        }
    )+};
}

macro_rules! reduced1 {
    ($($name:ident = $function:path $(| $staged:path)?, far: $far:path),+ $(,)?) => {$(
        pub(super) struct $name;

        impl Kernel1 for $name {
            #[inline(always)]
            fn fast(x: f64) -> f64 {
                $function(x)
            }

            #[inline(always)]
            fn is_hard(x: f64) -> bool {
                trig::is_far(x)
            }

            fn slow(x: f64) -> f64 {
                super::parts::canonicalize_nan($far(x))
            }

            $(staged!($staged);)?
        }
    )+};
}

macro_rules! plain2 {
    ($($name:ident = $function:path),+ $(,)?) => {$(
        pub(super) struct $name;

        impl Kernel2 for $name {
            #[inline(always)]
            fn fast(x: f64, y: f64) -> f64 {
                $function(x, y)
            }
        }
    )+};
}

/// Defines two-argument kernels that are computed from the exact remainder `x % y`. Processors have no instruction for
/// that remainder.
macro_rules! with_remainder {
    ($($name:ident = $function:path, near: $near:path),+ $(,)?) => {$(
        pub(super) struct $name;

        impl Kernel2 for $name {
            #[inline(always)]
            fn fast(x: f64, y: f64) -> f64 {
                $near(x, y)
            }

            #[inline(always)]
            fn is_hard(x: f64, y: f64) -> bool {
                !round::are_near(x, y)
            }

            fn slow(x: f64, y: f64) -> f64 {
                $function(x, y, x % y)
            }
        }
    )+};
}

plain1!(
    Cbrt = root::cbrt,
    Exp = exp::exp | exp::exp_in_stages,
    Exp2 = exp::exp2,
    Ln = log::ln | log::ln_in_stages,
    Log2 = log::log2,
    Log10 = log::log10,
    Asin = inverse::asin,
    Acos = inverse::acos,
    Atan = inverse::atan,
    Sinh = hyperbolic::sinh,
    Cosh = hyperbolic::cosh,
    Tanh = hyperbolic::tanh,
    Asinh = hyperbolic::asinh,
    Acosh = hyperbolic::acosh,
    Atanh = hyperbolic::atanh,
    Expm1 = hyperbolic::expm1,
    Log1p = log::log1p,
    Erf = special::erf,
    Erfc = special::erfc,
    Gamma = special::gamma,
    LnGamma = special::ln_gamma,
    NormCdf = special::norm_cdf,
    NormInv = special::norm_inv,
    Degrees = trig::degrees,
    Radians = trig::radians,
    Square = power::square,
    Root = power::root,
    Inverse = power::inverse,
);

reduced1!(
    Sin = trig::sin | trig::in_stages::<false>, far: libm::sin,
    Cos = trig::cos | trig::in_stages::<true>, far: libm::cos,
    Tan = trig::tan, far: libm::tan,
);

plain2!(
    Log = power::log,
    Atan2 = inverse::atan2,
    Hypot = root::hypot,
    RoundTo = round::half_away,
    RoundEven = round::half_even,
);

with_remainder!(
    Rem = round::remainder, near: round::near_remainder,
    Mod = round::modulo, near: round::near_modulo,
    FloorDiv = round::floor_div, near: round::near_floor_div,
);

pub(super) struct Pow;

impl Kernel2 for Pow {
    #[inline(always)]
    fn fast(x: f64, y: f64) -> f64 {
        power::pow(x, y)
    }

    #[inline(always)]
    fn is_hard(_x: f64, y: f64) -> bool {
        power::is_plain(y)
    }

    fn slow(x: f64, y: f64) -> f64 {
        power::pow_plain(x, y)
    }
}

/// A kernel with its arguments in the other order.
pub(super) struct Swapped<K>(std::marker::PhantomData<K>);

impl<K: Kernel2> Kernel2 for Swapped<K> {
    #[inline(always)]
    fn fast(x: f64, y: f64) -> f64 {
        K::fast(y, x)
    }

    #[inline(always)]
    fn is_hard(x: f64, y: f64) -> bool {
        K::is_hard(y, x)
    }

    fn slow(x: f64, y: f64) -> f64 {
        K::slow(y, x)
    }
}
