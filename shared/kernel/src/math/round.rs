//! Rounding to decimal places, and floor division.

use super::parts::{canonicalize_nan, flip_sign, halves, select, sign_bit};

/// The maximum number of decimal places, before or after the point, that a float can be rounded to. Powers of ten up to
/// 10^22 are exact as floats.
pub const PLACES_MAX: i64 = 22;
pub(crate) const FLOAT_POWERS_OF_TEN: [f64; PLACES_MAX as usize + 1] = [
    1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20,
    1e21, 1e22,
];
/// 2^52. Every float of at least this magnitude is an integer.
const INTEGERS: f64 = 4_503_599_627_370_496.0;
/// 2^25. The product of an integer up to this value and either of the [`halves`] of a float is exact.
const QUOTIENT_MAX: f64 = 33_554_432.0;

/// Rounds `x` to `places` digits after the decimal point, or before the point if `places` is negative. `x` is treated
/// as the shortest decimal number that parses as `x`, so it is a tie whenever the decimal midpoint parses as `x`. For
/// example, 2.675 becomes 2.68, although the float is slightly below 2.675.
#[inline(always)]
fn to_places(x: f64, places: f64, at_half: impl Fn(f64) -> bool) -> f64 {
    // If `places` is NaN, the cast turns it into 0.
    let power = FLOAT_POWERS_OF_TEN[(places.abs() as usize).min(PLACES_MAX as usize)];
    let after = places >= 0.0;
    let times = |value: f64, after: bool| if after { value * power } else { value / power };
    let size = x.abs();
    let units = times(size, after);
    let whole = units.floor();
    let half = times(whole + 0.5, !after);
    let up = size > half || (size == half && at_half(whole));
    let rounded = times(whole + select(up, 1.0, 0.0), !after);
    // Large numbers, infinities and NaN have no digits at the rounding position, so they are returned unchanged.
    canonicalize_nan(select(units < INTEGERS, rounded, size).copysign(x))
}

#[inline(always)]
pub(super) fn half_away(x: f64, places: f64) -> f64 {
    select(places.is_nan(), f64::NAN, to_places(x, places, |_| true))
}

#[inline(always)]
pub(super) fn half_even(x: f64, places: f64) -> f64 {
    select(places.is_nan(), f64::NAN, to_places(x, places, |whole| (whole * 0.5).floor() != whole * 0.5))
}

/// Returns whether the `near_` functions are valid: the quotient is small, and no product overflows or underflows.
#[inline(always)]
pub(super) fn are_near(x: f64, y: f64) -> bool {
    (y.abs() > 1e-100) & (y.abs() < 1e100) & (x.abs() < y.abs() * QUOTIENT_MAX)
}

/// Returns `x % y` without a loop. The floor of the float quotient is either correct or too large by 1. In both cases,
/// subtracting the exact product of that quotient and `y` from `x` gives a value that a float represents exactly.
#[inline(always)]
pub(super) fn near_remainder(x: f64, y: f64) -> f64 {
    let rest = minus_multiple(x.abs(), (x.abs() / y.abs()).floor(), y.abs());
    (rest + select(rest < 0.0, y.abs(), 0.0)).copysign(x)
}

/// Computes [`modulo`]. The truncated quotient leaves an exact remainder of either sign, so only the last sum rounds.
#[inline(always)]
pub(super) fn near_modulo(x: f64, y: f64) -> f64 {
    let rest = minus_multiple(flip_sign(x, sign_bit(y)), (x / y).trunc(), y.abs());
    flip_sign(rest + select(rest < 0.0, y.abs(), 0.0), sign_bit(y))
}

/// Computes [`floor_div`] with one division.
#[inline(always)]
pub(super) fn near_floor_div(x: f64, y: f64) -> f64 {
    let whole = (x / y).trunc();
    whole - select(minus_multiple(flip_sign(x, sign_bit(y)), whole, y.abs()) < 0.0, 1.0, 0.0)
}

/// Returns x - whole * y exactly, where `whole` is the truncated float quotient of `x` and `y`.
#[inline(always)]
fn minus_multiple(x: f64, whole: f64, y: f64) -> f64 {
    let (upper, lower) = halves(y);
    (x - whole * upper) - whole * lower
}

/// Returns the remainder with the sign of `x`. The caller has already computed it as `rest`.
#[inline(always)]
pub(super) fn remainder(_x: f64, _y: f64, rest: f64) -> f64 {
    canonicalize_nan(rest)
}

/// Returns the remainder with the sign of `y`.
#[inline(always)]
pub(super) fn modulo(_x: f64, y: f64, rest: f64) -> f64 {
    let rest = if rest == 0.0 { rest.copysign(y) } else { rest };
    canonicalize_nan(if rest * y.signum() < 0.0 { rest + y } else { rest })
}

/// Returns the floor of x / y, computed from the exact remainder.
#[inline(always)]
pub(super) fn floor_div(x: f64, y: f64, rest: f64) -> f64 {
    let quotient = x / y;
    if !quotient.is_finite() {
        return canonicalize_nan(quotient.floor());
    }
    if y.is_infinite() {
        return if x * y.signum() < 0.0 { -1.0 } else { quotient };
    }
    let whole = ((x - modulo(x, y, rest)) / y).round();
    canonicalize_nan(if whole == 0.0 { whole.copysign(quotient) } else { whole })
}

#[cfg(test)]
mod tests {
    use super::{PLACES_MAX, half_away, half_even};
    use crate::math::Function2::{FloorDiv, Mod};
    use proptest::prelude::{any, prop_assert_eq, proptest};

    /// Rounds the decimal digits that `x` prints as.
    fn rounded_as_text(x: f64, places: i64, even: bool) -> f64 {
        let text = format!("{:e}", x.abs());
        let (digits, exponent) = text.split_once('e').expect("an exponent");
        let digits: Vec<u64> = digits.bytes().filter(u8::is_ascii_digit).map(|digit| u64::from(digit - b'0')).collect();
        // The number of leading digits that are kept.
        let kept = exponent.parse::<i64>().expect("a whole exponent") + 1 + places;
        let kept = match usize::try_from(kept) {
            Err(_) => return 0.0_f64.copysign(x),
            Ok(kept) if kept >= digits.len() => return x,
            Ok(kept) => kept,
        };
        let whole = digits[..kept].iter().fold(0, |whole, digit| whole * 10 + digit);
        let is_half = digits[kept] == 5 && digits[kept + 1..].iter().all(|digit| *digit == 0);
        let up = if is_half && even { whole % 2 == 1 } else { digits[kept] >= 5 };
        let size: f64 = format!("{}e{}", whole + u64::from(up), -places).parse().expect("a number");
        size.copysign(x)
    }

    proptest! {
        #[test]
        fn fast_remainder_is_bit_identical_to_the_remainder_operator(
            y in 0.5_f64..1.0,
            scale in -330..330,
            times in any::<u64>(),
        ) {
            let y = y * 2_f64.powi(scale);
            for multiple in (11..64).map(|shift| (times >> shift) as f64 * y) {
                for x in [multiple, multiple.next_down(), -multiple.next_up(), multiple * 0.7, -0.0] {
                    let found = if super::are_near(x, y) { super::near_remainder(x, -y) } else { x % y };
                    prop_assert_eq!(found.to_bits(), (x % y).to_bits(), "{} % {}", x, y);
                }
            }
        }

        #[test]
        fn fast_floored_division_is_bit_identical_to_its_definition(
            y in 0.5_f64..1.0,
            scale in -340..340,
            times in any::<u64>(),
        ) {
            for y in [y, -y, 1.0, -3.0, 1_f64.next_down(), 1_f64.next_up()].map(|y| y * 2_f64.powi(scale)) {
                for multiple in (37..64).map(|shift| (times >> shift) as f64 * y) {
                    let sizes = [multiple, multiple.next_down(), multiple.next_up(), multiple * 0.7, multiple * 1e-17];
                    for x in sizes.into_iter().flat_map(|x| [x, -x]) {
                        let found = [Mod, FloorDiv].map(|function| function.apply(x, y).to_bits());
                        let defined = [super::modulo(x, y, x % y), super::floor_div(x, y, x % y)];
                        prop_assert_eq!(found, defined.map(f64::to_bits), "{} by {}", x, y);
                    }
                }
            }
        }

        #[test]
        fn rounding_a_float_matches_rounding_its_printed_digits(
            cents in -10_000_000_i64..10_000_000,
            wide in any::<f64>(),
            places in -6_i64..=12,
        ) {
            let wide = wide % 1e9;
            for x in [cents as f64 / 1000.0, cents as f64 / 64.0, cents as f64, wide] {
                let scaled = x.abs() * 10_f64.powi(places as i32);
                // Beyond 15 digits, several decimal numbers parse as the same float.
                if scaled < 1e15 {
                    prop_assert_eq!(half_away(x, places as f64).to_bits(), rounded_as_text(x, places, false).to_bits(), "{} to {}", x, places);
                    prop_assert_eq!(half_even(x, places as f64).to_bits(), rounded_as_text(x, places, true).to_bits(), "{} to {}", x, places);
                }
            }
        }
    }

    #[test]
    fn rounding_leaves_numbers_with_fewer_decimal_places_unchanged() {
        for x in [1e300, -4_503_599_627_370_497.0, f64::INFINITY, 0.1, -0.0] {
            assert_eq!(half_away(x, PLACES_MAX as f64).to_bits(), x.to_bits(), "{x}");
        }
    }
}
