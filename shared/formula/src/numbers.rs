//! Evaluates the numeric functions that consist of several operations, on single values. `quipu_ir::lower::numbers` lowers
//! the same functions to the intermediate representation.

use super::calls::{self, Outcome, exactly, int, number, without_nulls, wrong_count, wrong_type};
use super::decimals;
use super::error::ErrorCode;
use super::functions::FunctionInfo;
use super::meter::{Meter, ValueFailure};
use super::operators;
use super::value::Value;
use quipu_kernel::decimal::Rounding;
use quipu_kernel::math;
use quipu_kernel::math::{DistributionFunction, Function2, IntFunction, PLACES_MAX};
use quipu_spec::decimal::Decimal;
use std::slice;

/// Returns the error for a well-typed argument outside the function's domain.
pub(super) fn out_of_range(info: &FunctionInfo, message: &str) -> ValueFailure {
    ValueFailure::new(ErrorCode::ArgumentOutOfRange, format!("{} {message}", info.name))
}

pub(super) fn too_many_places(info: &FunctionInfo, places: i64) -> ValueFailure {
    out_of_range(info, &format!("takes -{PLACES_MAX} to {PLACES_MAX} decimal places, not {places}"))
}

fn overflow(info: &FunctionInfo, arguments: &str) -> ValueFailure {
    let message = format!("{}({arguments}) does not fit in a 64-bit int", info.name);
    ValueFailure::new(ErrorCode::IntOverflow, message)
}

/// Returns the arguments, which must be one or more numbers, given separately or as a tuple.
fn numbers<'v>(info: &FunctionInfo, argument: &'v Value) -> Result<&'v [Value], ValueFailure> {
    let elements = match argument {
        Value::Tuple(elements) => elements.as_slice(),
        Value::Empty => &[],
        _ => slice::from_ref(argument),
    };
    match elements.iter().find(|element| !matches!(element, Value::Int(_) | Value::Float(_) | Value::Decimal(_))) {
        _ if elements.is_empty() => Err(wrong_count(info, argument)),
        Some(other) => Err(wrong_type(info, "numbers", other)),
        None => Ok(elements),
    }
}

pub(super) fn round(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    to_places(info, argument, Function2::RoundTo, Rounding::HalfUp)
}

pub(super) fn round_even(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    to_places(info, argument, Function2::RoundEven, Rounding::HalfEven)
}

fn to_places(info: &FunctionInfo, argument: &Value, function: Function2, rounding: Rounding) -> Outcome {
    if let [Value::Decimal(decimal), places @ ..] = calls::arguments(argument) {
        return decimals::round(info, *decimal, places, rounding, argument);
    }
    let Value::Tuple(_) = argument else {
        return Ok(Value::Float(function.apply(number(info, argument)?, 0.0)));
    };
    let [value, places] = exactly(info, argument)?;
    let (value, places) = (number(info, value)?, int(info, places)?);
    if !(-PLACES_MAX..=PLACES_MAX).contains(&places) {
        return Err(too_many_places(info, places));
    }
    Ok(Value::Float(function.apply(value, places as f64)))
}

pub(super) fn sign(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    match argument {
        Value::Int(int) => Ok(Value::Int(int.signum())),
        Value::Decimal(decimal) => Ok(Value::Decimal(Decimal::from(decimal.units().signum() as i64))),
        _ => {
            let value = number(info, argument)?;
            Ok(Value::Float(if value == 0.0 || value.is_nan() { value } else { value.signum() }))
        }
    }
}

/// Computes `min(max(value, low), high)`.
pub(super) fn clamp(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [value, low, high] = exactly(info, argument)?;
    let raised = calls::max(info, &Value::Tuple(vec![value.clone(), low.clone()]), meter)?;
    calls::min(info, &Value::Tuple(vec![raised, high.clone()]), meter)
}

pub(super) fn modulo(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    divide(info, argument, Function2::Mod, |rest, _, divisor, is_below| if is_below { rest + divisor } else { rest })
}

pub(super) fn floor_div(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    divide(info, argument, Function2::FloorDiv, |_, quotient, _, is_below| quotient - i64::from(is_below))
}

/// Computes `mod` or `floor_div`. For int arguments, the callback `ints` computes the result. It receives the truncated
/// remainder, the truncated quotient, the divisor, and whether the remainder is nonzero and differs in sign from the
/// divisor.
fn divide(info: &FunctionInfo, argument: &Value, floats: Function2, ints: fn(i64, i64, i64, bool) -> i64) -> Outcome {
    let [dividend, divisor] = exactly(info, argument)?;
    if matches!(dividend, Value::Decimal(_)) || matches!(divisor, Value::Decimal(_)) {
        return decimals::divide_whole(info, dividend, divisor, floats);
    }
    let (Value::Int(a), Value::Int(b)) = (dividend, divisor) else {
        return Ok(Value::Float(floats.apply(number(info, dividend)?, number(info, divisor)?)));
    };
    match (a.checked_rem(*b), a.checked_div(*b)) {
        (Some(rest), Some(quotient)) => Ok(Value::Int(ints(rest, quotient, *b, rest != 0 && (rest ^ b) < 0))),
        _ if *b == 0 => {
            let message = format!("{}({a}, 0) has no int result: make one argument a float, as in 1.0", info.name);
            Err(ValueFailure::new(ErrorCode::DivisionByZero, message))
        }
        _ => Err(overflow(info, &format!("{a}, {b}"))),
    }
}

pub(super) fn sum(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let Some(argument) = without_nulls(argument) else { return Ok(Value::Int(0)) };
    let numbers = numbers(info, &argument)?;
    numbers[1..].iter().try_fold(numbers[0].clone(), |sum, next| operators::add(&sum, next, meter))
}

fn floats(info: &FunctionInfo, argument: &Value) -> Result<Vec<f64>, ValueFailure> {
    numbers(info, argument)?.iter().map(|value| number(info, value)).collect()
}

pub(super) fn mean(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let Some(argument) = without_nulls(argument) else { return Ok(Value::Empty) };
    let values = floats(info, &argument)?;
    // Start from the first value: a sum that starts at 0 would lose the sign of -0.
    let sum = values.iter().copied().reduce(|sum, next| sum + next).unwrap_or(0.0);
    Ok(Value::Float(sum / values.len() as f64))
}

pub(super) fn median(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let Some(argument) = without_nulls(argument) else { return Ok(Value::Empty) };
    let mut values = floats(info, &argument)?;
    if values.iter().any(|value| value.is_nan()) {
        return Ok(Value::Float(f64::NAN));
    }
    values.sort_unstable_by(f64::total_cmp);
    let half = values.len() / 2;
    let is_odd = values.len() % 2 == 1;
    Ok(Value::Float(if is_odd { values[half] } else { (values[half - 1] + values[half]) / 2.0 }))
}

pub(super) fn gcd(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    call_int_function(info, argument, IntFunction::Gcd)
}

pub(super) fn lcm(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    call_int_function(info, argument, IntFunction::Lcm)
}

pub(super) fn binomial(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let [n, k] = exactly(info, argument)?;
    // Allow `binomial(n, 0)`, which is 1, even for negative `n`. In rows that do not take a branch, the intermediate
    // representation substitutes 0 for `k`, and the call must then succeed for any `n`.
    if int(info, k)? < 0 || (int(info, n)? < 0 && *k != Value::Int(0)) {
        return Err(out_of_range(info, "takes no negative ints"));
    }
    call_int_function(info, argument, IntFunction::Binomial)
}

fn call_int_function(info: &FunctionInfo, argument: &Value, function: IntFunction) -> Outcome {
    let [a, b] = exactly(info, argument)?;
    let (a, b) = (int(info, a)?, int(info, b)?);
    function.apply(a, b).map(Value::Int).ok_or_else(|| overflow(info, &format!("{a}, {b}")))
}

pub(super) fn factorial(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let n = int(info, argument)?;
    math::factorial(n).map(Value::Int).ok_or_else(|| {
        let message = format!("takes an int of 0 to 20, not {n}: math::gamma(n + 1.0) is its value as a float");
        out_of_range(info, &message)
    })
}

pub(super) fn call_distribution(
    info: &FunctionInfo,
    function: DistributionFunction,
    argument: &Value,
    meter: &Meter,
) -> Outcome {
    let given = floats(info, argument)?;
    if given.len() != function.arguments() {
        return Err(wrong_count(info, argument));
    }
    let numbers = std::array::from_fn(|index| given.get(index).copied().unwrap_or_default());
    let refuse = || out_of_range(info, &format!("takes {}, not {given:?}", function.domain()));
    let units = function.units(numbers).ok_or_else(refuse)?;
    if units > meter.left() {
        return Err(ValueFailure::out_of_fuel(info.name));
    }
    meter.spend(units);
    let value = function.apply(numbers);
    Ok(if function.gives_counts() { Value::Int(value as i64) } else { Value::Float(value) })
}

/// Rounds `x` to an `f32`, and returns the `f64` that its printed digits parse to.
pub(super) fn as_float32(x: f64) -> f64 {
    let single = x as f32;
    match shortest_decimal(single.abs()) {
        Some(size) => size.copysign(x),
        None => single.to_string().parse().unwrap_or(x),
    }
}

/// Returns the decimal with the fewest digits that rounds to `size`, if `size` is zero or between 2^-40 and 2^24. There
/// the digits and their power of ten are exact, so their quotient is correctly rounded.
fn shortest_decimal(size: f32) -> Option<f64> {
    const POWERS: [f64; 23] = {
        let (mut powers, mut places) = ([1.0; 23], 1);
        while places < powers.len() {
            powers[places] = 10.0 * powers[places - 1];
            places += 1;
        }
        powers
    };
    let exponent = (size.to_bits() >> 23).cast_signed() - 127;
    if !(-40..24).contains(&exponent) {
        return (size == 0.0).then_some(0.0);
    }
    // Begin with five or six digits. No two such decimals round to the same `f32`, so none with fewer is missed.
    let places = (4 - ((exponent * 1233) >> 12)).max(0) as usize;
    let nearest = |power: &f64| (f64::from(size) * power + 0.5) as i64 as f64 / power;
    POWERS[places..].iter().map(nearest).find(|decimal| *decimal as f32 == size)
}

#[cfg(test)]
mod tests {
    use super::as_float32;

    #[test]
    fn float32_gives_the_printed_digits() {
        let round =
            (-45..39).flat_map(|exponent| [1.0, 2.5, 9.999_999].map(|digits: f32| digits * 10_f32.powi(exponent)));
        let powers_of_two = (0..512).flat_map(|high: u32| [high << 23, (high << 23).wrapping_sub(1)]);
        for single in (0..=u32::MAX).step_by(20_011).chain(powers_of_two).map(f32::from_bits).chain(round) {
            let printed: f64 = single.to_string().parse().unwrap();
            assert_eq!(as_float32(single.into()).to_bits(), printed.to_bits(), "{single}");
        }
    }
}
