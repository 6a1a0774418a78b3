//! Decimal arithmetic, shared by all evaluation tiers. An operation either keeps every digit of its result or fails.

use quipu_spec::decimal::{DIGITS_MAX, Decimal, POWERS_OF_TEN};
use std::cmp::Ordering;

pub use arrow_buffer::i256;

/// 10^15. A decimal number whose digits, read as an integer, are below this bound converts to a float and back without
/// loss. Any further digits of a float may be rounding error.
const FLOAT_DIGITS: i64 = 10_i64.pow(f64::DIGITS);
/// Integers up to this value are exact as floats.
const EXACT_WHOLE: i128 = 1 << f64::MANTISSA_DIGITS;
/// Powers of ten up to this exponent are exact as floats.
const EXACT_SCALE_MAX: u8 = 22;
/// The exponent of the largest power of ten that fits in 256 bits.
const WIDE_DIGITS_MAX: u32 = 76;

/// The rounding mode that applies when a decimal loses digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rounding {
    /// Rounds to the nearest value, with ties away from 0.
    HalfUp,
    /// Rounds to the nearest value, with ties to the even digit.
    HalfEven,
    /// Rounds towards 0.
    Down,
    /// Rounds towards negative infinity.
    Floor,
    /// Rounds towards positive infinity.
    Ceil,
    /// Rounds away from 0.
    Up,
}

impl Rounding {
    /// Returns whether this rounding mode increments the magnitude of a truncated quotient. `half` returns the ordering
    /// of twice the remainder against the divisor.
    pub(crate) fn goes_up(
        self,
        is_odd: bool,
        is_negative: bool,
        has_rest: bool,
        half: impl FnOnce() -> Ordering,
    ) -> bool {
        match self {
            _ if !has_rest => false,
            Self::HalfUp => half().is_ge(),
            Self::HalfEven => match half() {
                Ordering::Equal => is_odd,
                order => order.is_gt(),
            },
            Self::Down => false,
            Self::Up => true,
            Self::Floor => is_negative,
            Self::Ceil => !is_negative,
        }
    }
}

/// Functions of one decimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DecimalFunction {
    /// Negation.
    Negate,
    /// The absolute value.
    Abs,
    /// Rounds to this many decimal places. A negative count rounds to tens, hundreds and so on.
    Round(i8, Rounding),
}

/// Functions of two decimals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DecimalPair {
    /// The sum, with the larger scale of the operands.
    Add,
    /// The difference, with the larger scale of the operands.
    Subtract,
    /// The product, with the sum of both scales.
    Multiply,
    /// The minimum, with the larger scale of the operands.
    Min,
    /// The maximum, with the larger scale of the operands.
    Max,
    /// The quotient, rounded to this many decimal places.
    Divide(u8, Rounding),
    /// The remainder of a truncating division, with the larger scale of the operands.
    Remainder,
}

impl DecimalFunction {
    /// Applies the function. Returns `None` if the result needs more than 38 digits.
    #[inline]
    pub fn apply(self, a: Decimal) -> Option<Decimal> {
        match self {
            Self::Negate => Decimal::new(-a.units(), a.scale()),
            Self::Abs => Decimal::new(a.units().abs(), a.scale()),
            Self::Round(places, rounding) => round(a, places, rounding),
        }
    }
}

impl DecimalPair {
    /// Applies the function. Returns `None` if the result needs more than 38 digits, or the divisor is 0.
    #[inline]
    pub fn apply(self, a: Decimal, b: Decimal) -> Option<Decimal> {
        match self {
            Self::Add => add(a, b),
            Self::Subtract => add(a, Decimal::new(-b.units(), b.scale())?),
            Self::Multiply => multiply(a, b),
            Self::Min => rescale(if order(b, a).is_lt() { b } else { a }, a.scale().max(b.scale())),
            Self::Max => rescale(if order(b, a).is_gt() { b } else { a }, a.scale().max(b.scale())),
            Self::Divide(places, rounding) => divide(a, b, places, rounding),
            Self::Remainder => {
                let scale = a.scale().max(b.scale());
                // An operand may overflow 128 bits at the common scale, so compute in 256 bits.
                let wide = |x: Decimal| widened(x.units(), u32::from(scale - x.scale()));
                Decimal::new(wide(a)?.checked_rem(wide(b)?)?.to_i128()?, scale)
            }
        }
    }
}

fn power(places: u8) -> i128 {
    POWERS_OF_TEN[usize::from(places)]
}

/// Returns `units * 10^places`, or `None` on overflow.
#[inline]
fn scaled(units: i128, places: u8) -> Option<i128> {
    let power = power(places);
    // Both factors usually fit in 64 bits, and then one multiply instruction suffices.
    match (i64::try_from(units), i64::try_from(power)) {
        (Ok(units), Ok(power)) => Some(i128::from(units) * i128::from(power)),
        _ => units.checked_mul(power),
    }
}

/// Converts `a` to `scale`, which must be at least the current scale of `a`.
fn rescale(a: Decimal, scale: u8) -> Option<Decimal> {
    if a.scale() == scale {
        return Some(a);
    }
    Decimal::new(scaled(a.units(), scale - a.scale())?, scale)
}

/// Converts `a` to exactly `scale` decimal places. Returns `None` if that would drop a nonzero digit or overflow.
pub fn with_places(a: Decimal, scale: u8) -> Option<Decimal> {
    if scale >= a.scale() {
        return rescale(a, scale);
    }
    let power = power(a.scale() - scale);
    (a.units() % power == 0).then(|| Decimal::new(a.units() / power, scale))?
}

#[inline]
fn add(a: Decimal, b: Decimal) -> Option<Decimal> {
    let (coarse, fine) = if a.scale() <= b.scale() { (a, b) } else { (b, a) };
    let units = match scaled(coarse.units(), fine.scale() - coarse.scale()) {
        Some(units) => units.checked_add(fine.units())?,
        None => sum_in_parts(coarse.units(), fine.units(), power(fine.scale() - coarse.scale()))?,
    };
    Decimal::new(units, fine.scale())
}

/// Computes `coarse * power + fine` for the case that `coarse * power` alone overflows. The sum may still fit in an
/// `i128`.
#[cold]
fn sum_in_parts(coarse: i128, fine: i128, power: i128) -> Option<i128> {
    let (mut whole, mut rest) = (coarse + fine / power, fine % power);
    if whole > 0 && rest < 0 {
        (whole, rest) = (whole - 1, rest + power);
    } else if whole < 0 && rest > 0 {
        (whole, rest) = (whole + 1, rest - power);
    }
    whole.checked_mul(power)?.checked_add(rest)
}

#[inline]
fn multiply(a: Decimal, b: Decimal) -> Option<Decimal> {
    let units = match (i64::try_from(a.units()), i64::try_from(b.units())) {
        (Ok(a), Ok(b)) => i128::from(a) * i128::from(b),
        _ => a.units().checked_mul(b.units())?,
    };
    Decimal::new(units, a.scale() + b.scale())
}

/// Compares two decimals by value.
#[inline]
pub fn order(a: Decimal, b: Decimal) -> Ordering {
    match a.scale().cmp(&b.scale()) {
        Ordering::Equal => a.units().cmp(&b.units()),
        Ordering::Greater => order(b, a).reverse(),
        Ordering::Less => match scaled(a.units(), b.scale() - a.scale()) {
            Some(units) => units.cmp(&b.units()),
            // Rescaling `a` overflowed, so `a` has a larger magnitude than `b`, and the sign of `a` decides the order.
            None => a.units().cmp(&0),
        },
    }
}

fn round(a: Decimal, places: i8, rounding: Rounding) -> Option<Decimal> {
    let dropped = i16::from(a.scale()) - i16::from(places);
    let scale = u8::try_from(places).unwrap_or(0);
    if dropped <= 0 {
        return rescale(a, scale);
    }
    let dropped = u8::try_from(dropped).unwrap_or(u8::MAX);
    let is_negative = a.units() < 0;
    let size = a.units().unsigned_abs();
    // If 39 or more digits are dropped, the power of ten does not fit in 128 bits. The whole value is then a remainder
    // of less than half the rounding unit.
    let (whole, rest, unit) = match POWERS_OF_TEN.get(usize::from(dropped)) {
        Some(unit) => (size / unit.unsigned_abs(), size % unit.unsigned_abs(), unit.unsigned_abs()),
        None => (0, size, u128::MAX),
    };
    let up = rounding.goes_up(whole % 2 == 1, is_negative, rest != 0, || rest.cmp(&(unit - rest)));
    let size = i128::try_from(whole + u128::from(up)).ok()?;
    let zeros = if size == 0 { 0 } else { places.min(0).unsigned_abs() };
    let size = size.checked_mul(*POWERS_OF_TEN.get(usize::from(zeros))?)?;
    Decimal::new(if is_negative { -size } else { size }, scale)
}

/// Returns `units * 10^zeros`, if that fits in 256 bits.
fn widened(units: i128, zeros: u32) -> Option<i256> {
    let power = |zeros: u32| i256::from_i128(POWERS_OF_TEN[zeros as usize]);
    let half = zeros.min(DIGITS_MAX.into());
    i256::from_i128(units).checked_mul(power(half))?.checked_mul(power(zeros - half))
}

fn divide(a: Decimal, b: Decimal, places: u8, rounding: Rounding) -> Option<Decimal> {
    let zeros = i32::from(places) + i32::from(b.scale()) - i32::from(a.scale());
    let (mut dividend, mut divisor) = (a.units(), b.units());
    if divisor == 0 || places > DIGITS_MAX {
        return None;
    }
    let is_negative = (dividend < 0) != (divisor < 0);
    (dividend, divisor) = (dividend.abs(), divisor.abs());
    if dividend == 0 {
        return Decimal::new(0, places);
    }
    // If the scaled dividend has more than 76 digits, the quotient has more than 38 digits and so overflows.
    if zeros + dividend.ilog10() as i32 >= WIDE_DIGITS_MAX as i32 {
        return None;
    }
    let (above, below) = (zeros.max(0).unsigned_abs(), zeros.min(0).unsigned_abs());
    let narrow = |units: i128, zeros: u32| units.checked_mul(*POWERS_OF_TEN.get(zeros as usize)?);
    let size = if let (Some(dividend), Some(divisor)) = (narrow(dividend, above), narrow(divisor, below)) {
        let (whole, rest) = (dividend / divisor, dividend % divisor);
        let half = || rest.cmp(&(divisor - rest));
        whole.checked_add(rounding.goes_up(whole % 2 == 1, is_negative, rest != 0, half).into())?
    } else {
        let (dividend, divisor) = (widened(dividend, above)?, widened(divisor, below)?);
        let (whole, rest) = (dividend.checked_div(divisor)?.to_i128()?, dividend.checked_rem(divisor)?);
        let half = || rest.cmp(&divisor.wrapping_sub(rest));
        whole.checked_add(rounding.goes_up(whole % 2 == 1, is_negative, rest != i256::ZERO, half).into())?
    };
    Decimal::new(if is_negative { -size } else { size }, places)
}

/// Returns the shortest decimal number that parses as `x`, as digits and a power of ten, or `None` if `x` is not
/// finite.
pub fn shortest(x: f64) -> Option<(i64, i32)> {
    if !x.is_finite() {
        return None;
    }
    let mut buffer = zmij::Buffer::new();
    let text = buffer.format_finite(x.abs());
    let (number, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let (mut digits, mut exponent) = (0_i64, exponent.parse::<i32>().ok()?);
    let mut behind_point = false;
    for byte in number.bytes() {
        match byte {
            b'.' => behind_point = true,
            byte => {
                digits = digits.checked_mul(10)?.checked_add(i64::from(byte - b'0'))?;
                exponent -= i32::from(behind_point);
            }
        }
    }
    if digits == 0 {
        return Some((0, 0));
    }
    while digits % 10 == 0 {
        (digits, exponent) = (digits / 10, exponent + 1);
    }
    Some((if x < 0.0 { -digits } else { digits }, exponent))
}

/// Converts a float to the decimal with the same digits as the printed float. Returns `None` if the result needs more
/// than 38 digits. Also returns `None` if the float prints with more than 15 digits and is not an exact integer,
/// because its rounding error would be mistaken for significant digits.
pub fn from_float(x: f64) -> Option<Decimal> {
    if let Some(short) = with_four_places(x) {
        return Some(short);
    }
    let (digits, exponent) = shortest(x)?;
    if digits.abs() >= FLOAT_DIGITS && (exponent < 0 || x.abs() > EXACT_WHOLE as f64) {
        return None;
    }
    let zeros = POWERS_OF_TEN.get(usize::try_from(exponent.max(0)).ok()?)?;
    Decimal::new(i128::from(digits).checked_mul(*zeros)?, u8::try_from(-exponent.min(0)).ok()?)
}

/// Converts a float operand of decimal arithmetic to a decimal. If the float has too many digits for [`from_float`], it
/// is rounded to 15 significant digits, which removes rounding errors like that of `1.0 - 0.07`. Returns `None` for
/// NaN, for infinities, and if the result needs more than 38 digits.
pub fn from_rounded_float(x: f64) -> Option<Decimal> {
    let fraction_digits = f64::DIGITS as usize - 1;
    let by_text = || from_float(x).or_else(|| from_float(format!("{x:.fraction_digits$e}").parse().ok()?));
    with_four_places(x).or_else(|| with_rounded_digits(x)).or_else(by_text)
}

/// Rounds `x` to 15 significant digits in integer arithmetic. Returns `None` for a tie, and unless the magnitude of `x`
/// is from 10^-7 to 10^14.
fn with_rounded_digits(x: f64) -> Option<Decimal> {
    if !(1e-7..1e14).contains(&x.abs()) {
        return None;
    }
    // The magnitude is `mantissa / 2^shift`.
    let bits = x.abs().to_bits();
    let (mantissa, shift) = (i128::from(bits & ((1 << 52) - 1) | 1 << 52), 1075 - (bits >> 52) as i32);
    // This estimate gives 15 or 16 digits, because 1233 / 4096 is just below the decimal logarithm of 2.
    let mut scale = (14 - (((52 - shift) * 1233) >> 12)) as u8;
    scale -= u8::from((mantissa * power(scale)) >> shift >= FLOAT_DIGITS.into());
    let raised = mantissa * power(scale) + (1 << (shift - 1));
    if raised.trailing_zeros() as i32 >= shift {
        return None;
    }
    let units = (raised >> shift) as i64;
    Some(with_least_scale(if x < 0.0 { -units } else { units }, scale))
}

/// Converts a float with up to four decimal places, without formatting: at most one 15-digit number rounds to `x`.
#[inline]
fn with_four_places(x: f64) -> Option<Decimal> {
    let units = (x * 1e4 + 0.5_f64.copysign(x)) as i64;
    (x.abs() < 1e11 && units as f64 / 1e4 == x).then(|| with_least_scale(units, 4))
}

fn with_least_scale(mut units: i64, mut scale: u8) -> Decimal {
    while scale > 0 && units % 10 == 0 {
        (units, scale) = (units / 10, scale - 1);
    }
    Decimal::from_i64_units(units, scale)
}

/// Compares a decimal with the shortest decimal number that parses as `x`. Returns `None` for NaN.
pub fn order_float(a: Decimal, x: f64) -> Option<Ordering> {
    // Rounding preserves the order, and a decimal of at most 15 digits is the shortest one for its nearest float.
    let rounded = to_float(a).partial_cmp(&x)?;
    if rounded.is_ne() || a.units().abs() < FLOAT_DIGITS.into() {
        return Some(rounded);
    }
    let (digits, exponent) = shortest(x)?;
    let (units, digits) = (a.units(), i128::from(digits));
    let signs = units.signum().cmp(&digits.signum());
    if signs.is_ne() || units == 0 {
        return Some(signs);
    }
    let (size, other) = (units.unsigned_abs(), digits.unsigned_abs());
    // Compare the positions of the leading digits, and then the digits themselves.
    let first = |size: u128, exponent: i32| size.ilog10() as i32 + exponent;
    let by_exponent = first(size, -i32::from(a.scale())).cmp(&first(other, exponent));
    let level = |size: u128, other: u128| size * 10_u128.pow(other.ilog10().saturating_sub(size.ilog10()));
    let order = by_exponent.then_with(|| level(size, other).cmp(&level(other, size)));
    Some(if units < 0 { order.reverse() } else { order })
}

/// Returns the nearest float.
#[inline]
pub fn to_float(a: Decimal) -> f64 {
    nearest_float(a.units(), a.scale())
}

/// Returns the float nearest to `units / 10^scale`.
#[inline]
pub fn nearest_float(units: i128, scale: u8) -> f64 {
    // If `units` and the power of ten are both exact as floats, their float quotient is correctly rounded.
    if units.unsigned_abs() <= EXACT_WHOLE.unsigned_abs() && scale <= EXACT_SCALE_MAX {
        return units as i64 as f64 / crate::math::FLOAT_POWERS_OF_TEN[usize::from(scale)];
    }
    nearest_quotient(i256::from_i128(units), scale, 1)
}

/// Returns the float nearest to `total / 10^scale / count`, by one integer division. `count` must be positive.
#[inline(never)]
fn nearest_quotient(total: i256, scale: u8, count: u64) -> f64 {
    // The factor 2^scale of the power of ten changes only the result's exponent.
    let divisor = i256::from_i128(power(scale) >> scale).wrapping_mul(i256::from_i128(count.into()));
    let size = total.wrapping_abs();
    // The quotient gets 63 or 64 bits, so that its lowest can record a remainder without affecting a tie.
    let shift = size.leading_zeros() as i32 - divisor.leading_zeros() as i32 + 63;
    let (left, right) = (shift.max(0) as u8, (-shift).max(0) as u8);
    let dividend = size << left >> right;
    let quotient = match (dividend.to_i128(), divisor.to_i128()) {
        (Some(dividend), Some(divisor)) => i256::from_parts(dividend.cast_unsigned() / divisor.cast_unsigned(), 0),
        _ => dividend.wrapping_div(divisor),
    };
    let is_inexact = quotient.wrapping_mul(divisor) << right != size << left;
    let unit = f64::from_bits(((1023 - shift - i32::from(scale)) as u64) << 52);
    let magnitude = (quotient.as_i128() as u64 | u64::from(is_inexact)) as f64 * unit;
    if total.is_negative() { -magnitude } else { magnitude }
}

/// Returns the integer part, if it fits in 64 bits.
pub fn to_int(a: Decimal) -> Option<i64> {
    i64::try_from(a.units() / power(a.scale())).ok()
}

/// Returns the float nearest to `total / 10^scale / count`, or `None` if `count` is 0.
pub fn mean(total: i256, scale: u8, count: u64) -> Option<f64> {
    if count == 0 {
        return None;
    }
    // Fast path: if the dividend and the divisor are both exact as floats, their float quotient is correctly rounded.
    let divisor = power(scale).checked_mul(count.into()).filter(|divisor| *divisor <= EXACT_WHOLE);
    if let Some((total, divisor)) =
        total.to_i128().filter(|total| (-EXACT_WHOLE..=EXACT_WHOLE).contains(total)).zip(divisor)
    {
        return Some(total as i64 as f64 / divisor as i64 as f64);
    }
    Some(nearest_quotient(total, scale, count))
}

#[cfg(test)]
mod tests;
