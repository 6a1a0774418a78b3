//! Rounds floats in a direction, to decimal places or to a multiple.
//!
//! As in spreadsheets, only 15 significant digits decide, so `0.1 + 0.2` rounds up to 0.3 and not to 0.4.

use crate::decimal::{Rounding, from_float, nearest_float};
use crate::math::FLOAT_POWERS_OF_TEN;

/// 2^52. Every float of at least this magnitude is an integer.
const INTEGERS: f64 = 4_503_599_627_370_496.0;
/// With more integer digits, a quotient has too few fractional digits to tell a fraction from a rounding error.
const WHOLE_DIGITS_MAX: usize = 13;
/// Half a unit of the 15th digit, relative to the next power of ten.
const TOLERANCE: f64 = 5e-16;

/// Rounds `quotient`, which is `x` in some unit, to an integer. Returns `None` if `x` has no digits to round.
fn count(x: f64, quotient: f64, rounding: Rounding) -> Option<i64> {
    if x == 0.0 || quotient.is_nan() || quotient.abs() >= INTEGERS {
        return None;
    }
    // The quotient may have underflowed.
    let size = quotient.abs().max(f64::MIN_POSITIVE);
    let nearest_half = (2.0 * size).round() / 2.0;
    let power = FLOAT_POWERS_OF_TEN[..=WHOLE_DIGITS_MAX].iter().find(|power| size < **power);
    let is_near = nearest_half > 0.0 && power.is_some_and(|power| (size - nearest_half).abs() <= power * TOLERANCE);
    let size = if is_near { nearest_half } else { size };
    let (whole, rest, is_negative) = (size as i64, size.fract(), quotient.is_sign_negative());
    let count = whole + i64::from(rounding.goes_up(whole % 2 == 1, is_negative, rest > 0.0, || rest.total_cmp(&0.5)));
    Some(if is_negative { -count } else { count })
}

/// Rounds `x` to decimal places. Returns `None` if they are beyond [`crate::math::PLACES_MAX`], on either side.
pub fn to_places(x: f64, places: i64, rounding: Rounding) -> Option<f64> {
    let power = FLOAT_POWERS_OF_TEN.get(usize::try_from(places.unsigned_abs()).ok()?)?;
    Some(if places >= 0 {
        count(x, x * power, rounding).map_or(x, |count| count as f64 / power)
    } else {
        count(x, x / power, rounding).map_or(x, |count| count as f64 * power)
    })
}

/// Rounds `x / multiple` to an integer, and returns that many multiples. `multiple` must be finite and not 0.
pub fn to_multiple(x: f64, multiple: f64, rounding: Rounding) -> f64 {
    let Some(count) = count(x, x / multiple, rounding) else { return x };
    // The decimal product makes 3 times 0.1 equal to 0.3.
    let exact = from_float(multiple).and_then(|unit| Some((unit.units().checked_mul(count.into())?, unit.scale())));
    exact.map_or(count as f64 * multiple + 0.0, |(units, scale)| nearest_float(units, scale))
}
