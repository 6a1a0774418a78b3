//! Translates each operation to Cranelift instructions, bit-identical to `apply_unary` and `apply_binary`.

use super::lanes::{Body, LaneRows};
use cranelift_codegen::ir::{InstBuilder, Value, condcodes::FloatCC, condcodes::IntCC, types};
use quipu_formula::typed::{BinaryOperation, Comparison, Operation, Register, RegisterType, UnaryOperation};
use quipu_kernel::math::TWO_63;

/// The greatest float below one half. Adding it before truncation rounds halves away from 0, without rounding up any
/// smaller fraction.
const BELOW_HALF: f64 = 0.499_999_999_999_999_94;

/// Emits the instructions that compute `register` within a segment.
pub(super) fn compute(body: &mut Body<'_, '_>, register: Register) {
    let rows = match body.shape.formula.instructions()[register as usize].operation {
        // Emit nothing for these operations. Inputs and constants are loaded where they are used, and math kernels run
        // as separate steps outside the compiled code.
        Operation::Input(_)
        | Operation::Constant(_)
        | Operation::Unary(UnaryOperation::Math(_), _)
        | Operation::Binary(BinaryOperation::Math(_), ..) => return,
        Operation::Unary(operation, a) => unary(body, operation, a),
        Operation::Binary(operation, a, b) => binary(body, operation, a, b),
        Operation::Select(condition, yes, no) => select(body, condition, yes, no),
    };
    body.set(register, rows);
}

fn unary(body: &mut Body<'_, '_>, operation: UnaryOperation, a: Register) -> LaneRows {
    use UnaryOperation as U;
    match operation {
        U::IntToFloat => int_to_float(body, a),
        U::FloatToInt => float_to_int(body, a),
        U::NegateInt | U::AbsInt | U::BitNot | U::Not if body.by_one(&[a]) => {
            let pair = body.pair(a);
            LaneRows::Pair(pair.map(|a| unary_one(body, operation, a)))
        }
        _ => {
            let a = body.vector(a);
            LaneRows::Vector(unary_vector(body, operation, a))
        }
    }
}

/// Emits the scalar version of an operation on an int or boolean.
fn unary_one(body: &mut Body<'_, '_>, operation: UnaryOperation, a: Value) -> Value {
    match operation {
        UnaryOperation::NegateInt | UnaryOperation::AbsInt => {
            if body.shape.checked {
                let failed = body.ins().icmp_imm_s(IntCC::Equal, a, i64::MIN);
                body.fail_one(failed);
            }
            if operation == UnaryOperation::AbsInt { body.ins().iabs(a) } else { body.ins().ineg(a) }
        }
        UnaryOperation::Not => body.ins().bxor_imm_u(a, 1),
        _ => body.ins().bnot(a),
    }
}

fn unary_vector(body: &mut Body<'_, '_>, operation: UnaryOperation, a: Value) -> Value {
    use UnaryOperation as U;
    match operation {
        U::NegateInt => {
            let negated = body.ins().ineg(a);
            if body.shape.checked {
                // Detect overflow by the sign bit: `i64::MIN` is the only int that is negative both before and after
                // negation.
                let failed = body.ins().band(a, negated);
                body.fail_signs(failed);
            }
            negated
        }
        U::AbsInt => {
            let value = body.ins().iabs(a);
            if body.shape.checked {
                body.fail_signs(value);
            }
            value
        }
        U::NegateFloat => body.ins().fneg(a),
        U::AbsFloat => body.ins().fabs(a),
        U::Floor => body.ins().floor(a),
        U::Ceil => body.ins().ceil(a),
        U::Round => {
            let half = body.splat(RegisterType::Float, BELOW_HALF.to_bits());
            let sign = body.splat(RegisterType::Float, (-0.0f64).to_bits());
            let sign = body.ins().band(a, sign);
            let half = body.ins().bor(half, sign);
            let sum = body.ins().fadd(a, half);
            body.ins().trunc(sum)
        }
        U::Trunc => body.ins().trunc(a),
        U::Sqrt => body.ins().sqrt(a),
        U::IsNan => body.ins().fcmp(FloatCC::Unordered, a, a),
        U::IsFinite => compare_magnitude(body, FloatCC::LessThan, a, f64::INFINITY),
        U::IsInfinite => compare_magnitude(body, FloatCC::Equal, a, f64::INFINITY),
        U::IsNormal => {
            let finite = compare_magnitude(body, FloatCC::LessThan, a, f64::INFINITY);
            let large = compare_magnitude(body, FloatCC::GreaterThanOrEqual, a, f64::MIN_POSITIVE);
            body.ins().band(finite, large)
        }
        // Only logical and bitwise NOT reach this arm. Conversions and math kernels are handled elsewhere, and int,
        // date and decimal functions are never compiled.
        _ => body.ins().bnot(a),
    }
}

fn compare_magnitude(body: &mut Body<'_, '_>, condition: FloatCC, a: Value, bound: f64) -> Value {
    let magnitude = body.ins().fabs(a);
    let bound = body.splat(RegisterType::Float, bound.to_bits());
    body.ins().fcmp(condition, magnitude, bound)
}

/// Emits a conversion from ints to floats. Operands that are loaded from memory are converted as scalars, because x86
/// has no vector instruction for this conversion before AVX-512.
fn int_to_float(body: &mut Body<'_, '_>, a: Register) -> LaneRows {
    if body.is_vector(a) {
        let a = body.vector(a);
        return LaneRows::Vector(body.ins().fcvt_from_sint(types::F64X2, a));
    }
    let floats = body.pair(a).map(|a| body.ins().fcvt_from_sint(types::F64, a));
    LaneRows::Vector(body.join(types::F64X2, floats))
}

/// Emits a conversion from floats to ints, with scalar instructions as in `int_to_float`. A value outside the int range
/// saturates, and its row fails.
fn float_to_int(body: &mut Body<'_, '_>, a: Register) -> LaneRows {
    let a = body.vector(a);
    if body.shape.checked {
        let [low, high] = [-TWO_63, TWO_63].map(|end| body.splat(RegisterType::Float, end.to_bits()));
        let above = body.ins().fcmp(FloatCC::GreaterThanOrEqual, a, low);
        let below = body.ins().fcmp(FloatCC::LessThan, a, high);
        let inside = body.ins().band(above, below);
        let failed = body.ins().bnot(inside);
        body.fail_signs(failed);
    }
    let row = |body: &mut Body<'_, '_>, row: u8| {
        let float = body.ins().extractlane(a, row);
        body.ins().fcvt_to_sint_sat(types::I64, float)
    };
    LaneRows::Pair([row(body, 0), row(body, 1)])
}

fn select(body: &mut Body<'_, '_>, condition: Register, yes: Register, no: Register) -> LaneRows {
    if body.ty(yes) != RegisterType::Float && body.by_one(&[condition, yes, no]) {
        let (condition, yes, no) = (body.pair(condition), body.pair(yes), body.pair(no));
        let row = |body: &mut Body<'_, '_>, row: usize| body.ins().select(condition[row], yes[row], no[row]);
        return LaneRows::Pair([row(body, 0), row(body, 1)]);
    }
    let (mask, yes, no) = (body.vector(condition), body.vector(yes), body.vector(no));
    LaneRows::Vector(body.blend(mask, yes, no))
}

fn binary(body: &mut Body<'_, '_>, operation: BinaryOperation, a: Register, b: Register) -> LaneRows {
    use BinaryOperation as B;
    let by_one = match operation {
        B::CompareMixed(comparison) => return LaneRows::Vector(compare_mixed(body, comparison, a, b)),
        B::MulInt
        | B::DivInt
        | B::RemInt
        | B::Whole(_)
        | B::Date(..)
        | B::CompareDecimal(_)
        | B::Decimal(_)
        | B::Argument
        | B::Call(_) => true,
        B::ShiftLeft | B::ShiftRight => {
            let constant = body.shape.constant(b).filter(|by| *by < 64);
            match constant {
                Some(by) if !body.by_one(&[a]) => return LaneRows::Vector(shift_vector(body, operation, a, by)),
                _ => true,
            }
        }
        B::AddInt
        | B::SubInt
        | B::CompareInt(_)
        | B::EqualBoolean
        | B::NotEqualBoolean
        | B::And
        | B::Or
        | B::MinInt
        | B::MaxInt
        | B::BitAnd
        | B::BitOr
        | B::BitXor => body.by_one(&[a, b]),
        B::AddFloat
        | B::SubFloat
        | B::MulFloat
        | B::DivFloat
        | B::Math(_)
        | B::CompareFloat(_)
        | B::MinFloat
        | B::MaxFloat => false,
    };
    if by_one {
        let divisor = body.shape.constant(b).map(|bits| bits as i64);
        let (a, b) = (body.pair(a), body.pair(b));
        let row = |body: &mut Body<'_, '_>, row: usize| match operation {
            B::DivInt | B::RemInt => divide(body, operation, a[row], b[row], divisor),
            _ => binary_one(body, operation, a[row], b[row]),
        };
        return LaneRows::Pair([row(body, 0), row(body, 1)]);
    }
    let (a, b) = (body.vector(a), body.vector(b));
    LaneRows::Vector(binary_vector(body, operation, a, b))
}

/// Emits the scalar version of an operation on ints or booleans.
fn binary_one(body: &mut Body<'_, '_>, operation: BinaryOperation, a: Value, b: Value) -> Value {
    use BinaryOperation as B;
    match operation {
        B::AddInt | B::SubInt | B::MulInt if body.shape.checked => {
            let (value, failed) = match operation {
                B::AddInt => body.ins().sadd_overflow(a, b),
                B::SubInt => body.ins().ssub_overflow(a, b),
                _ => body.ins().smul_overflow(a, b),
            };
            body.fail_one(failed);
            value
        }
        B::AddInt => body.ins().iadd(a, b),
        B::SubInt => body.ins().isub(a, b),
        B::MulInt => body.ins().imul(a, b),
        B::CompareInt(comparison) => body.ins().icmp(int_condition(comparison), a, b),
        B::EqualBoolean => body.ins().icmp(IntCC::Equal, a, b),
        B::NotEqualBoolean | B::BitXor => body.ins().bxor(a, b),
        B::MinInt => body.ins().smin(a, b),
        B::MaxInt => body.ins().smax(a, b),
        B::Or | B::BitOr => body.ins().bor(a, b),
        B::ShiftLeft | B::ShiftRight => {
            if body.shape.checked {
                let failed = body.ins().icmp_imm_u(IntCC::UnsignedGreaterThan, b, 63);
                body.fail_one(failed);
            }
            if operation == B::ShiftLeft { body.ins().ishl(a, b) } else { body.ins().sshr(a, b) }
        }
        // Only logical and bitwise AND reach this arm. Divisions and float operations are handled elsewhere.
        _ => body.ins().band(a, b),
    }
}

/// Emits an int division or remainder. Dividing by 0, or `i64::MIN` by -1, would trap, so those rows divide by 1
/// instead, even in code without failure checks.
fn divide(body: &mut Body<'_, '_>, operation: BinaryOperation, a: Value, b: Value, constant: Option<i64>) -> Value {
    let divisor = if constant.is_some_and(|divisor| !matches!(divisor, 0 | -1)) {
        b
    } else {
        let by_zero = body.ins().icmp_imm_s(IntCC::Equal, b, 0);
        let by_minus_one = body.ins().icmp_imm_s(IntCC::Equal, b, -1);
        let is_least = body.ins().icmp_imm_s(IntCC::Equal, a, i64::MIN);
        let overflow = body.ins().band(by_minus_one, is_least);
        let failed = body.ins().bor(by_zero, overflow);
        if body.shape.checked {
            body.fail_one(failed);
        }
        let one = body.ins().iconst(types::I64, 1);
        body.ins().select(failed, one, b)
    };
    if operation == BinaryOperation::DivInt { body.ins().sdiv(a, divisor) } else { body.ins().srem(a, divisor) }
}

fn shift_vector(body: &mut Body<'_, '_>, operation: BinaryOperation, a: Register, by: u64) -> Value {
    let a = body.vector(a);
    let by = body.ins().iconst(types::I64, by as i64);
    if operation == BinaryOperation::ShiftLeft { body.ins().ishl(a, by) } else { body.ins().sshr(a, by) }
}

fn binary_vector(body: &mut Body<'_, '_>, operation: BinaryOperation, a: Value, b: Value) -> Value {
    use BinaryOperation as B;
    match operation {
        B::AddInt | B::SubInt => {
            let is_sum = operation == B::AddInt;
            let value = if is_sum { body.ins().iadd(a, b) } else { body.ins().isub(a, b) };
            if body.shape.checked {
                // A sum has overflowed if its sign differs from the signs of both operands. A difference has overflowed
                // if the operands have different signs and the result's sign differs from that of `a`.
                let changed = body.ins().bxor(a, value);
                let other = if is_sum { body.ins().bxor(b, value) } else { body.ins().bxor(a, b) };
                let failed = body.ins().band(changed, other);
                body.fail_signs(failed);
            }
            value
        }
        B::AddFloat => body.ins().fadd(a, b),
        B::SubFloat => body.ins().fsub(a, b),
        B::MulFloat => body.ins().fmul(a, b),
        B::DivFloat => body.ins().fdiv(a, b),
        B::CompareInt(comparison) => body.ins().icmp(int_condition(comparison), a, b),
        B::CompareFloat(comparison) => body.ins().fcmp(float_condition(comparison), a, b),
        B::EqualBoolean => body.ins().icmp(IntCC::Equal, a, b),
        B::NotEqualBoolean | B::BitXor => body.ins().bxor(a, b),
        B::Or | B::BitOr => body.ins().bor(a, b),
        B::MinInt | B::MaxInt => {
            let condition = if operation == B::MinInt { IntCC::SignedLessThan } else { IntCC::SignedGreaterThan };
            let first = body.ins().icmp(condition, a, b);
            body.blend(first, a, b)
        }
        B::MinFloat | B::MaxFloat => extreme_float(body, operation, a, b),
        // Only logical and bitwise AND reach this arm. Operations without a vector instruction are handled elsewhere.
        _ => body.ins().band(a, b),
    }
}

/// Emits an exact comparison of an int with a float, like [`quipu_kernel::math::order`]. The int is rounded to a float
/// and compared. If the two floats are equal, the sign of the rounding error decides.
fn compare_mixed(body: &mut Body<'_, '_>, comparison: Comparison, int: Register, float: Register) -> Value {
    let ints = body.pair(int);
    let nearest = ints.map(|int| body.ins().fcvt_from_sint(types::F64, int));
    let lost = [0, 1].map(|row| {
        let whole = body.ins().fcvt_to_sint_sat(types::I64, nearest[row]);
        let lost = body.ins().isub(ints[row], whole);
        // If the int was rounded up to 2^63, converting it back saturated to `i64::MAX`, which is 1 too small. Subtract
        // that 1 from the rounding error.
        let above = body.ins().f64const(TWO_63);
        let is_cut = body.ins().fcmp(FloatCC::GreaterThanOrEqual, nearest[row], above);
        let is_cut = body.ins().uextend(types::I64, is_cut);
        body.ins().isub(lost, is_cut)
    });
    let (nearest, lost) = (body.join(types::F64X2, nearest), body.join(types::I64X2, lost));
    let float = body.vector(float);
    let nothing = body.splat(RegisterType::Int, 0);
    let by_loss = body.ins().icmp(int_condition(comparison), lost, nothing);
    let as_floats = body.ins().fcmp(float_condition(comparison), nearest, float);
    let is_equal = body.ins().fcmp(FloatCC::Equal, nearest, float);
    body.blend(is_equal, by_loss, as_floats)
}

/// Emits the minimum or maximum of two floats, like [`quipu_kernel::math::lower`] and `higher`. If only one operand is
/// NaN, the result is the other. -0 counts as less than +0.
fn extreme_float(body: &mut Body<'_, '_>, operation: BinaryOperation, a: Value, b: Value) -> Value {
    let is_min = operation == BinaryOperation::MinFloat;
    let condition = if is_min { FloatCC::LessThan } else { FloatCC::GreaterThan };
    // The comparison is false if `a` is NaN or equals `b`, so the blend then selects `b`.
    let wins = body.ins().fcmp(condition, a, b);
    let value = body.blend(wins, a, b);
    let second_is_nan = body.ins().fcmp(FloatCC::Unordered, b, b);
    let value = body.blend(second_is_nan, a, value);
    // Equal floats have the same bits, except for -0 and +0. Combine their sign bits, so that the minimum is -0 if
    // either operand is -0, and the maximum is -0 only if both are.
    let equal = body.ins().fcmp(FloatCC::Equal, a, b);
    let zero = if is_min { body.ins().bor(a, b) } else { body.ins().band(a, b) };
    body.blend(equal, zero, value)
}

fn int_condition(comparison: Comparison) -> IntCC {
    match comparison {
        Comparison::Equal => IntCC::Equal,
        Comparison::NotEqual => IntCC::NotEqual,
        Comparison::Less => IntCC::SignedLessThan,
        Comparison::LessEqual => IntCC::SignedLessThanOrEqual,
        Comparison::Greater => IntCC::SignedGreaterThan,
        Comparison::GreaterEqual => IntCC::SignedGreaterThanOrEqual,
    }
}

fn float_condition(comparison: Comparison) -> FloatCC {
    match comparison {
        Comparison::Equal => FloatCC::Equal,
        Comparison::NotEqual => FloatCC::NotEqual,
        Comparison::Less => FloatCC::LessThan,
        Comparison::LessEqual => FloatCC::LessThanOrEqual,
        Comparison::Greater => FloatCC::GreaterThan,
        Comparison::GreaterEqual => FloatCC::GreaterThanOrEqual,
    }
}
