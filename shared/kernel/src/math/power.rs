//! Powers, and logarithms to any base.

use super::Argument;
use super::exp::{exp_of_pair, normal_exp_of_pairs};
use super::log::{ln, ln_pair, ln_pairs};
use super::parts::{Pair, canonicalize_nan, flip_sign, select, sign_bit};
use super::strip::{STRIP_ROWS, Strip, stage};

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
    with_special_cases(x, y, exp_of_pair(times_exponent(ln_pair(x.abs()), y)))
}

/// Writes x^y for any exponents. The logarithm of a constant base is computed once.
pub(super) fn pow_in_strips(bases: Argument<'_>, exponents: Argument<'_>, out: &mut [f64]) {
    for (first, out) in (0..).step_by(STRIP_ROWS).zip(out.chunks_mut(STRIP_ROWS)) {
        let len = out.len();
        let [x, y] = [bases, exponents].map(|argument| match argument {
            Argument::Each(values) => Strip::from_slice(&values[first..first + len]),
            Argument::All(value) => Strip::filled(len, value),
        });
        let [mut hi, mut lo] = match bases {
            Argument::Each(_) => ln_pairs(&x),
            Argument::All(base) => ln_pair(base.abs()).parts().map(|part| Strip::filled(len, part)),
        };
        [hi, lo] = stage!(hi, lo, y => times_exponent(Pair { hi, lo }, y).parts());
        let power = match normal_exp_of_pairs(&hi, &lo) {
            Some(power) if x.rows_in(f64::MIN_POSITIVE..f64::INFINITY).is_full() => power,
            Some(power) if is_integer_power(&x, exponents) => {
                let odd = u64::from(y[0] % 2.0 != 0.0);
                stage!(x, power -> flip_sign(power, odd & sign_bit(x)))
            }
            power => {
                let power = power.unwrap_or_else(|| stage!(hi, lo -> exp_of_pair(Pair { hi, lo })));
                stage!(x, y, power -> with_special_cases(x, y, power))
            }
        };
        out.copy_from_slice(&power);
        if !matches!(exponents, Argument::All(y) if !is_plain(y)) {
            let plain = stage!(y -> select(is_plain(y), 1.0, 0.0)).rows_in(1.0..2.0);
            plain.for_each_descending(|row| out[row] = pow_plain(x[row], y[row]));
        }
    }
}

/// Returns whether the exponent is a constant integer, and all bases are normal numbers.
fn is_integer_power(x: &Strip, exponents: Argument<'_>) -> bool {
    matches!(exponents, Argument::All(y) if y.fract() == 0.0)
        && stage!(x -> x.abs()).rows_in(f64::MIN_POSITIVE..f64::INFINITY).is_full()
}

#[inline(always)]
fn times_exponent(log: Pair, y: f64) -> Pair {
    let bounded = select(y > EXPONENT_MAX, EXPONENT_MAX, y);
    let bounded = select(bounded < -EXPONENT_MAX, -EXPONENT_MAX, bounded);
    Pair::product(bounded, log.hi).plus(bounded * log.lo)
}

/// Returns x^y, given `power` = e^(y ln |x|). They differ only if x is not positive and finite, or y is NaN.
#[inline(always)]
fn with_special_cases(x: f64, y: f64, power: f64) -> f64 {
    let base = x.abs();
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
