//! Range analysis: proves from the bounds of a block's integer columns that no row can fail.
//!
//! Most data is far from the limits of i64, so one pass over the integer columns replaces the checks of a whole block.

use quipu_ir::{BinaryOperation as B, Instruction, Operation, RegisterType, TypedFormula, UnaryOperation as U};
use quipu_kernel::math::{IntFunction, factorial};

/// The least and greatest value of an int register. Booleans and floats are not tracked.
type Range = (i64, i64);

const ANY: Range = (i64::MIN, i64::MAX);

/// Returns whether no row can fail if its int inputs are within `bounds`. `bounds` has one range per input; the ranges
/// of non-int inputs are ignored.
pub(super) fn cannot_fail(formula: &TypedFormula, bounds: &[Range], ranges: &mut Vec<Range>) -> bool {
    ranges.clear();
    for instruction in formula.instructions() {
        match range_of(instruction, bounds, |register| ranges[register as usize]) {
            Some(range) => ranges.push(range),
            None => return false,
        }
    }
    true
}

/// Returns the range of each register, or `None` for one whose operation may fail.
#[cfg(feature = "jit")]
pub(super) fn infer(formula: &TypedFormula, bounds: &[Range]) -> Vec<Option<Range>> {
    let mut ranges: Vec<Option<Range>> = Vec::with_capacity(formula.instructions().len());
    for instruction in formula.instructions() {
        ranges.push(range_of(instruction, bounds, |register| ranges[register as usize].unwrap_or(ANY)));
    }
    ranges
}

/// Returns the range of the result, or `None` if the operation may fail. `at` gives the range of an operand.
fn range_of(instruction: &Instruction, bounds: &[Range], at: impl Fn(u32) -> Range) -> Option<Range> {
    match instruction.operation {
        _ if instruction.ty != RegisterType::Int && !instruction.operation.can_fail() => Some(ANY),
        Operation::Input(input) => Some(bounds[input as usize]),
        Operation::Constant(bits) => Some((bits as i64, bits as i64)),
        Operation::Unary(operation, a) => unary(operation, at(a)),
        Operation::Binary(operation, a, b) => binary(operation, at(a), at(b)),
        Operation::Select(_, a, b) => Some((at(a).0.min(at(b).0), at(a).1.max(at(b).1))),
    }
}

fn unary(operation: U, (low, high): Range) -> Option<Range> {
    match operation {
        U::NegateInt => Some((high.checked_neg()?, low.checked_neg()?)),
        U::AbsInt => {
            let (a, b) = (low.checked_abs()?, high.checked_abs()?);
            let least = if low <= 0 && high >= 0 { 0 } else { a.min(b) };
            Some((least, a.max(b)))
        }
        U::BitNot => Some((!high, !low)),
        // The bounds of floats and decimals are not tracked.
        U::FloatToInt | U::FloatToDecimal | U::DecimalToInt | U::Decimal(_) => None,
        U::Factorial => Some((factorial(low)?, factorial(high)?)),
        U::Date(precision, function) => (!function.can_fail(precision)).then_some(ANY),
        _ => Some(ANY),
    }
}

fn binary(operation: B, a: Range, b: Range) -> Option<Range> {
    match operation {
        B::AddInt => Some((a.0.checked_add(b.0)?, a.1.checked_add(b.1)?)),
        B::SubInt => Some((a.0.checked_sub(b.1)?, a.1.checked_sub(b.0)?)),
        B::MulInt => {
            let corners = [a.0.checked_mul(b.0)?, a.0.checked_mul(b.1)?, a.1.checked_mul(b.0)?, a.1.checked_mul(b.1)?];
            Some((corners.into_iter().min()?, corners.into_iter().max()?))
        }
        B::DivInt | B::RemInt => {
            let by_zero = b.0 <= 0 && b.1 >= 0;
            let overflows = a.0 == i64::MIN && b.0 <= -1 && b.1 >= -1;
            // Neither quotient nor remainder exceeds the dividend's magnitude.
            let most = a.0.checked_neg().map_or(i64::MAX, |low| low.max(a.1).max(0));
            let least = a.1.wrapping_neg().min(a.0).min(0);
            (!by_zero && !overflows).then_some((least, most))
        }
        B::Whole(IntFunction::Gcd) => (a.0 > i64::MIN && b.0 > i64::MIN).then_some((0, i64::MAX)),
        B::Whole(_) | B::Decimal(_) | B::Call(_) => None,
        B::Date(_, function) => (!function.can_fail()).then_some(ANY),
        B::ShiftRight if b.0 == b.1 && (0..64).contains(&b.0) => Some((a.0 >> b.0, a.1 >> b.0)),
        B::BitAnd | B::BitOr | B::BitXor => {
            let magnitudes = [a.0, a.1, b.0, b.1].into_iter().fold(0, |all, end| all | (end ^ (end >> 63)));
            let most = i64::MAX >> (magnitudes.leading_zeros() - 1);
            Some((!most, most))
        }
        B::ShiftLeft | B::ShiftRight => (b.0 >= 0 && b.1 <= 63).then_some(ANY),
        B::MinInt => Some((a.0.min(b.0), a.1.min(b.1))),
        B::MaxInt => Some((a.0.max(b.0), a.1.max(b.1))),
        _ => Some(ANY),
    }
}

#[cfg(test)]
mod tests {
    use super::{ANY, IntFunction, binary, unary};
    use proptest::prelude::{prop_assert, proptest};
    use quipu_ir::{BinaryOperation as B, UnaryOperation as U, apply_binary, apply_unary};

    const EDGES: [i64; 13] =
        [i64::MIN, i64::MIN + 1, -4_000_000_000, -64, -2, -1, 0, 1, 2, 63, 64, 3_037_000_499, i64::MAX];

    fn range(a: usize, b: usize) -> (i64, i64) {
        (EDGES[a.min(b)], EDGES[a.max(b)])
    }

    proptest! {
        #[test]
        fn inferred_range_of_an_operation_contains_every_result(
            corners in [0_usize..13, 0..13, 0..13, 0..13],
            picks in [0_usize..13, 0..13],
        ) {
            let (a, b) = (range(corners[0], corners[1]), range(corners[2], corners[3]));
            let (x, y) = (EDGES[picks[0]], EDGES[picks[1]]);
            if x < a.0 || x > a.1 || y < b.0 || y > b.1 {
                return Ok(());
            }
            for operation in [
                B::AddInt, B::SubInt, B::MulInt, B::DivInt, B::RemInt, B::MinInt, B::MaxInt, B::ShiftLeft, B::ShiftRight, B::BitAnd,
                B::BitOr, B::BitXor, B::Whole(IntFunction::Gcd), B::Whole(IntFunction::Lcm), B::Whole(IntFunction::Binomial),
            ] {
                if let Some(range) = binary(operation, a, b) {
                    let value = apply_binary(operation, x as u64, y as u64).map(|bits| bits as i64);
                    prop_assert!(value.is_some_and(|value| range.0 <= value && value <= range.1), "{operation:?} {x} {y} {range:?}");
                }
            }
            for operation in [U::NegateInt, U::AbsInt, U::BitNot, U::Factorial] {
                if let Some(range) = unary(operation, a) {
                    let value = apply_unary(operation, x as u64).map(|bits| bits as i64);
                    prop_assert!(value.is_some_and(|value| range.0 <= value && value <= range.1), "{operation:?} {x} {range:?}");
                }
            }
        }
    }

    #[test]
    fn no_range_is_inferred_for_an_operation_that_may_fail() {
        assert_eq!(binary(B::MulInt, (-1000, 1000), (-1000, 1000)), Some((-1_000_000, 1_000_000)));
        assert_eq!(binary(B::AddInt, ANY, (0, 1)), None);
        assert_eq!(binary(B::DivInt, ANY, (0, 9)), None);
        assert_eq!(binary(B::DivInt, ANY, (1, 9)), Some(ANY));
        assert_eq!(binary(B::ShiftLeft, ANY, (0, 64)), None);
    }
}
