//! Powers, and logarithms to any base.

use super::exp::exp_of_pair;
use super::log::{ln, ln_pair};
use super::parts::{Pair, canonicalize_nan, flip_sign, select, sign_bit};

/// Every float of at least 2^52 is an integer, and every float of at least 2^53 is an even integer.
const INTEGERS: f64 = 4_503_599_627_370_496.0;
const EVEN: f64 = 9_007_199_254_740_992.0;
/// 2^65. Exponents are clamped to this, since a larger one gives 0 or infinity for every base but 1.
const EXPONENT_MAX: f64 = 36_893_488_147_419_103_232.0;

/// Returns whether `y` is 2, 0.5 or -1, the exponents for which x^y is computed by a single IEEE 754 operation.
#[inline(always)]
pub(super) fn is_plain(y: f64) -> bool {
    y == 2.0 || y == 0.5 || y == -1.0
}

/// Returns x^y for an exponent that [`is_plain`] accepts.
#[inline(always)]
pub(super) fn pow_plain(x: f64, y: f64) -> f64 {
    if y == 2.0 {
        square(x)
    } else if y == 0.5 {
        root(x)
    } else {
        inverse(x)
    }
}

#[inline(always)]
pub(super) fn square(x: f64) -> f64 {
    canonicalize_nan(x * x)
}

/// Returns x^0.5. Unlike `sqrt`, this function returns +0 for -0, and positive infinity for negative infinity.
#[inline(always)]
pub(super) fn root(x: f64) -> f64 {
    canonicalize_nan(select(x == f64::NEG_INFINITY, f64::INFINITY, (x + 0.0).sqrt()))
}

#[inline(always)]
pub(super) fn inverse(x: f64) -> f64 {
    canonicalize_nan(1.0 / x)
}

/// Returns x^y for the exponents that `is_plain` rejects. Computes e^(y ln |x|), with the logarithm and the product
/// accurate to 65 bits.
#[inline(always)]
pub(super) fn pow(x: f64, y: f64) -> f64 {
    let base = x.abs();
    let bounded = select(y > EXPONENT_MAX, EXPONENT_MAX, select(y < -EXPONENT_MAX, -EXPONENT_MAX, y));
    let log = ln_pair(base);
    let product = Pair::product(bounded, log.hi).plus(bounded * log.lo);
    let power = exp_of_pair(product);

    let size = y.abs();
    let shifted = size + INTEGERS;
    let is_integer = size >= INTEGERS || shifted - INTEGERS == size;
    let unit = if size < INTEGERS { shifted.to_bits() } else { size.to_bits() } & 1;
    let odd = if is_integer && size < EVEN { unit } else { 0 };

    let at_zero = select(y < 0.0, f64::INFINITY, 0.0);
    let at_infinity = select(y < 0.0, 0.0, f64::INFINITY);
    let power = select(base == 0.0, at_zero, power);
    let power = select(base == f64::INFINITY, at_infinity, power);
    let undefined = (x < 0.0 && x > f64::NEG_INFINITY && !is_integer) || x.is_nan() || y.is_nan();
    let power = select(undefined, f64::NAN, flip_sign(power, odd & sign_bit(x)));
    canonicalize_nan(select(x == 1.0 || y == 0.0, 1.0, power))
}

/// Returns ln x / ln base, rounded once.
#[inline(always)]
pub(super) fn log(x: f64, base: f64) -> f64 {
    let (above, below) = (ln_pair(x), ln_pair(base));
    let quotient = above.quotient(below).rounded();
    // Zeros, infinities, negative numbers and a base of 1 use the plain quotient of the two logarithms.
    let plain = ln(x) / ln(base);
    let near = x > 0.0 && x < f64::INFINITY && base > 0.0 && base < f64::INFINITY && base != 1.0;
    canonicalize_nan(select(near, quotient, plain))
}
