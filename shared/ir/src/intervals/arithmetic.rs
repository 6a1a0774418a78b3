//! Interval arithmetic. A function that is monotonic in each operand has its extremes at the ends of their intervals,
//! and if it does not overflow there, it overflows nowhere.

use super::{Interval, hull};
use crate::{BinaryOperation as B, UnaryOperation as U, apply_binary, apply_unary};
use quipu_kernel::calendar::{DateField, DateFunction, DatePair, DateUnit, Precision};
use quipu_kernel::compare::order;
use quipu_kernel::decimal::{self, DecimalFunction, DecimalPair};
use quipu_spec::calendar::{MICROSECONDS_PER_DAY, TIMESTAMPS};
use quipu_spec::job::Scalar::{self, Decimal, Float, Int};

/// Returns the interval of the results, or `None` if it is unknown or the operation may fail.
pub(super) fn unary(operation: U, ends: &[Scalar; 2]) -> Interval {
    if let (U::Date(precision, function), [Int(least), Int(greatest)]) = (operation, ends) {
        return date_function(precision, function, [*least, *greatest]);
    }
    let apply = |end: &Scalar| {
        Some(match (operation, end) {
            (U::NegateInt | U::AbsInt, Int(x)) => Int(apply_unary(operation, x.cast_unsigned())?.cast_signed()),
            (U::NegateFloat | U::AbsFloat | U::Floor | U::Ceil | U::Round | U::Trunc | U::Sqrt, Float(x)) => {
                Float(f64::from_bits(apply_unary(operation, x.to_bits())?))
            }
            (U::IntToFloat, Int(x)) => Float(*x as f64),
            (U::IntToDecimal, Int(x)) => Decimal((*x).into()),
            (U::DecimalToFloat, Decimal(x)) => Float(decimal::to_float(*x)),
            (U::DecimalToInt, Decimal(x)) => Int(decimal::to_int(*x)?),
            (U::Decimal(function), Decimal(x)) => Decimal(function.apply(*x)?),
            _ => return None,
        })
    };
    let [least, greatest] = hull([apply(&ends[0])?, apply(&ends[1])?])?;
    let least = match operation {
        U::AbsInt if contains_zero(ends)? => Int(0),
        U::AbsFloat if contains_zero(ends)? => Float(0.0),
        U::Decimal(DecimalFunction::Abs) if contains_zero(ends)? => Decimal(0.into()),
        _ => least,
    };
    hull([least, greatest])
}

fn date_function(precision: Precision, function: DateFunction, [least, greatest]: [i64; 2]) -> Interval {
    // Local time is not monotonic, because clocks are set back, but it is within a day of UTC.
    if let Precision::Zoned(_) = precision {
        let ends = [least.checked_sub(MICROSECONDS_PER_DAY)?, greatest.checked_add(MICROSECONDS_PER_DAY)?];
        let is_bounded =
            !matches!(function, DateFunction::Truncate(_)) && ends.iter().all(|end| TIMESTAMPS.contains(end));
        return if is_bounded { date_function(Precision::Microsecond, function, ends) } else { None };
    }
    let year = |end| DateFunction::Field(DateField::Year).apply(precision, end);
    match function {
        DateFunction::Convert | DateFunction::Truncate(_) | DateFunction::Field(DateField::Year) => {}
        DateFunction::Field(DateField::Month | DateField::Quarter) if year(least) == year(greatest) => {}
        _ => return None,
    }
    Some([function.apply(precision, least)?, function.apply(precision, greatest)?].map(Int))
}

/// Like [`unary`], for two operands.
pub(super) fn binary(operation: B, a: &Interval, b: &Interval) -> Interval {
    let (a, b) = a.as_ref().zip(b.as_ref())?;
    let is_monotonic = match (operation, b) {
        (B::RemInt, [Int(1..), Int(greatest)]) => return Some([1 - greatest, greatest - 1].map(Int)),
        (B::AddInt | B::SubInt | B::MulInt | B::MinInt | B::MaxInt | B::AddFloat | B::SubFloat | B::MulFloat, _) => {
            true
        }
        (B::DivInt | B::DivFloat, _) => !contains_zero(b)?,
        (B::Decimal(pair), _) => matches!(pair, DecimalPair::Add | DecimalPair::Subtract | DecimalPair::Multiply),
        // Adding a month can reverse the order of two timestamps, because it maps several days to one.
        (B::Date(Precision::Day | Precision::Microsecond, DatePair::Add(unit) | DatePair::Difference(unit)), _) => {
            !matches!(unit, DateUnit::Month | DateUnit::Quarter | DateUnit::Year)
        }
        _ => false,
    };
    let apply = |a: &Scalar, b: &Scalar| match (operation, a, b) {
        (B::Decimal(pair), Decimal(a), Decimal(b)) => pair.apply(*a, *b).map(Decimal),
        (B::AddFloat | B::SubFloat | B::MulFloat | B::DivFloat, ..) => {
            let (Float(a), Float(b)) = (a, b) else { return None };
            apply_binary(operation, a.to_bits(), b.to_bits()).map(f64::from_bits).map(Float)
        }
        (_, Int(a), Int(b)) => {
            apply_binary(operation, a.cast_unsigned(), b.cast_unsigned()).map(u64::cast_signed).map(Int)
        }
        _ => None,
    };
    if !is_monotonic {
        return None;
    }
    hull([apply(&a[0], &b[0])?, apply(&a[0], &b[1])?, apply(&a[1], &b[0])?, apply(&a[1], &b[1])?])
}

fn contains_zero([least, greatest]: &[Scalar; 2]) -> Option<bool> {
    Some(order(least, &Int(0))?.is_le() && order(greatest, &Int(0))?.is_ge())
}
