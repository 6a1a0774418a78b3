//! Lowers arithmetic and comparison operators, once their operands are in registers.

use super::{Lowered, Lowerer, untyped};
use crate::{BinaryOperation, Comparison, Register, RegisterType, TextKernel};
use evalexpr::Operator;
use quipu_kernel::math;
use quipu_kernel::math::Function2;
use std::cmp::Ordering;

impl Lowerer<'_> {
    pub(super) fn operator(&mut self, operator: &Operator, a: Register, b: Register) -> Lowered<Register> {
        use BinaryOperation as B;
        if let Some(days) = self.days(operator, a, b) {
            return days;
        }
        if let Some(decimal) = self.decimal_operator(operator, a, b) {
            return decimal;
        }
        if matches!(operator, Operator::Div | Operator::Mod) {
            self.check_divisor(b)?;
        }
        match operator {
            Operator::Add if self.is_text(a) => self.text_operator(TextKernel::Concat, a, b),
            Operator::Add => self.arithmetic("+", B::AddInt, B::AddFloat, a, b),
            Operator::Sub => self.arithmetic("-", B::SubInt, B::SubFloat, a, b),
            Operator::Mul => self.arithmetic("*", B::MulInt, B::MulFloat, a, b),
            Operator::Div if self.formula.divides_as_floats() => {
                let (a, b) = (self.float(a, "/")?, self.float(b, "/")?);
                self.binary(B::DivFloat, a, b, RegisterType::Float)
            }
            Operator::Div => self.arithmetic("/", B::DivInt, B::DivFloat, a, b),
            Operator::Mod => self.arithmetic("%", B::RemInt, B::Math(Function2::Rem), a, b),
            Operator::Exp => self.pair(Function2::Pow, "^", a, b),
            _ => match quipu_formula::tree::comparison_of(operator) {
                Some(comparison) => self.comparison(comparison, a, b),
                None => untyped("it has an operator that is not for numbers"),
            },
        }
    }

    /// In the end-user profile, fails each row in which an int or float `divisor` is zero.
    pub(super) fn check_divisor(&mut self, divisor: Register) -> Lowered<()> {
        let ty = self.ty(divisor);
        if !self.formula.is_end_user() || !matches!(ty, RegisterType::Int | RegisterType::Float) {
            return Ok(());
        }
        let zero = self.constant(0, ty)?;
        let is_zero = self.comparison(Comparison::Equal, divisor, zero)?;
        self.fail_where(is_zero)
    }

    fn arithmetic(
        &mut self,
        sign: &str,
        ints: BinaryOperation,
        floats: BinaryOperation,
        a: Register,
        b: Register,
    ) -> Lowered<Register> {
        if self.ty(a) == RegisterType::Int && self.ty(b) == RegisterType::Int {
            return self.binary(ints, a, b, RegisterType::Int);
        }
        let (a, b) = (self.float(a, sign)?, self.float(b, sign)?);
        self.binary(floats, a, b, RegisterType::Float)
    }

    pub(super) fn pair(&mut self, function: Function2, name: &str, a: Register, b: Register) -> Lowered<Register> {
        let (a, b) = (self.float(a, name)?, self.float(b, name)?);
        self.binary(BinaryOperation::Math(function), a, b, RegisterType::Float)
    }

    pub(super) fn comparison(&mut self, comparison: Comparison, a: Register, b: Register) -> Lowered<Register> {
        use RegisterType::{Boolean, Date, Float, Int, Timestamp};
        if let Some(compared) = self.decimal_comparison(comparison, a, b) {
            return compared;
        }
        if self.is_text(a) || self.is_text(b) {
            return self.text_operator(TextKernel::Compare(comparison), a, b);
        }
        let is_equality = matches!(comparison, Comparison::Equal | Comparison::NotEqual);
        let operation = match (self.ty(a), self.ty(b)) {
            (Int, Int) | (Date, Date) | (Timestamp, Timestamp) => BinaryOperation::CompareInt(comparison),
            (Float, Float) => BinaryOperation::CompareFloat(comparison),
            (Int, Float) => return self.mixed(comparison, a, b),
            (Float, Int) => return self.mixed(comparison.exchanged(), b, a),
            (Boolean, Boolean) if comparison == Comparison::Equal => BinaryOperation::EqualBoolean,
            (Boolean, Boolean) if is_equality => BinaryOperation::NotEqualBoolean,
            // Values of different types are never equal.
            _ if is_equality => return self.constant((comparison == Comparison::NotEqual).into(), Boolean),
            (a, b) => return untyped(format!("a comparison of {} with {} fails in every row", a.name(), b.name())),
        };
        self.binary(operation, a, b, Boolean)
    }

    /// Emits an exact comparison of an int with a float. If one operand is a constant, it is converted to the other
    /// operand's type where possible, so that an ordinary comparison suffices.
    fn mixed(&mut self, comparison: Comparison, int: Register, float: Register) -> Lowered<Register> {
        use RegisterType::{Boolean, Float, Int};
        if let Some(constant) = self.bits(int).map(u64::cast_signed)
            && math::order(constant, constant as f64).is_some_and(Ordering::is_eq)
        {
            let constant = self.constant((constant as f64).to_bits(), Float)?;
            return self.binary(BinaryOperation::CompareFloat(comparison.exchanged()), float, constant, Boolean);
        }
        let Some(constant) = self.bits(float).map(f64::from_bits) else {
            return self.binary(BinaryOperation::CompareMixed(comparison), int, float, Boolean);
        };
        // Replace the float constant with the int bound that gives the same result for every int. For `==` and `!=`
        // with a fractional constant, use NaN, because no int equals it.
        let bound = match comparison {
            Comparison::Less | Comparison::GreaterEqual => constant.ceil(),
            Comparison::LessEqual | Comparison::Greater => constant.floor(),
            Comparison::Equal | Comparison::NotEqual if constant.fract() == 0.0 => constant,
            Comparison::Equal | Comparison::NotEqual => f64::NAN,
        };
        let order = [i64::MIN, i64::MAX].map(|end| math::order(end, bound));
        if order[0] == order[1] {
            return self.constant(comparison.holds(order[0]).into(), Boolean);
        }
        let bound = self.constant((bound as i64).cast_unsigned(), Int)?;
        self.binary(BinaryOperation::CompareInt(comparison), int, bound, Boolean)
    }
}
