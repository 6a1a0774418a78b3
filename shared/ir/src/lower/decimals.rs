//! Lowers decimal functions and operators. `quipu_formula::decimals` evaluates them for single values.

use super::{Lowered, Lowerer, untyped};
use crate::{BinaryOperation, Comparison, ExpensiveFunction, Register, RegisterType, UnaryOperation};
use evalexpr::Operator;
use quipu_formula::lowering::Lowering;
use quipu_formula::{FunctionInfo, function_index};
use quipu_kernel::decimal;
use quipu_kernel::decimal::{DecimalFunction, DecimalPair, Rounding};
use quipu_spec::decimal::{DIGITS_MAX, Decimal};

impl Lowerer<'_> {
    pub(super) fn is_decimal(&self, register: Register) -> bool {
        self.ty(register) == RegisterType::Decimal
    }

    /// Emits a decimal constant. The instruction stores the constant's index in the table of decimals.
    pub(super) fn decimal(&mut self, value: Decimal) -> Lowered<Register> {
        let index = self.builder.intern_decimal(value);
        self.constant(index as u64, RegisterType::Decimal)
    }

    /// Returns the value of a register that holds a decimal constant.
    fn known(&self, register: Register) -> Option<Decimal> {
        if !self.is_decimal(register) {
            return None;
        }
        self.bits(register).map(|index| self.builder.decimals()[index as usize])
    }

    /// Converts a number to a decimal.
    pub(super) fn as_decimal(&mut self, register: Register, what: &str) -> Lowered<Register> {
        let bits = self.bits(register);
        match self.ty(register) {
            RegisterType::Decimal => Ok(register),
            RegisterType::Int => match bits {
                Some(bits) => self.decimal(Decimal::from(bits.cast_signed())),
                None => self.unary(UnaryOperation::IntToDecimal, register, RegisterType::Decimal),
            },
            RegisterType::Float => match bits.and_then(|bits| decimal::from_rounded_float(f64::from_bits(bits))) {
                Some(value) => self.decimal(value),
                None => self.unary(UnaryOperation::FloatToDecimal, register, RegisterType::Decimal),
            },
            other => untyped(format!("{what} of a {} fails in every row", other.name())),
        }
    }

    /// Converts a decimal to the nearest float.
    pub(super) fn decimal_to_float(&mut self, register: Register) -> Lowered<Register> {
        match self.known(register) {
            Some(value) => self.constant(decimal::to_float(value).to_bits(), RegisterType::Float),
            None => self.unary(UnaryOperation::DecimalToFloat, register, RegisterType::Float),
        }
    }

    pub(super) fn decimal_unary(&mut self, function: DecimalFunction, a: Register) -> Lowered<Register> {
        match self.known(a).and_then(|a| function.apply(a)) {
            Some(value) => self.decimal(value),
            None => self.unary(UnaryOperation::Decimal(function), a, RegisterType::Decimal),
        }
    }

    fn decimal_binary(&mut self, pair: DecimalPair, a: Register, b: Register, what: &str) -> Lowered<Register> {
        let (a, b) = (self.as_decimal(a, what)?, self.as_decimal(b, what)?);
        match self.known(a).zip(self.known(b)).and_then(|(a, b)| pair.apply(a, b)) {
            Some(value) => self.decimal(value),
            None => self.binary(BinaryOperation::Decimal(pair), a, b, RegisterType::Decimal),
        }
    }

    /// Lowers an arithmetic operator with a decimal operand. Returns `None` for other operators and operands.
    pub(super) fn decimal_operator(
        &mut self,
        operator: &Operator,
        a: Register,
        b: Register,
    ) -> Option<Lowered<Register>> {
        if !self.is_decimal(a) && !self.is_decimal(b) {
            return None;
        }
        Some(match operator {
            Operator::Add => self.decimal_binary(DecimalPair::Add, a, b, "+"),
            Operator::Sub => self.decimal_binary(DecimalPair::Subtract, a, b, "-"),
            Operator::Mul => self.decimal_binary(DecimalPair::Multiply, a, b, "*"),
            Operator::Div => untyped("/ of decimals fails in every row"),
            Operator::Mod => self.quotient(DecimalPair::Remainder, a, b),
            _ => return None,
        })
    }

    /// Lowers a comparison of a decimal with a number. Returns `None` for other operands.
    pub(super) fn decimal_comparison(
        &mut self,
        comparison: Comparison,
        a: Register,
        b: Register,
    ) -> Option<Lowered<Register>> {
        use RegisterType::{Decimal, Float, Int};
        match (self.ty(a), self.ty(b)) {
            (Decimal, Decimal | Int) | (Int, Decimal) => {}
            (Float, Decimal) => return self.decimal_comparison(comparison.exchanged(), b, a),
            // A comparison must not round its float operand, so only a constant with few digits is converted.
            (Decimal, Float) if self.bits(b).map(f64::from_bits).and_then(decimal::from_float).is_some() => {}
            (Decimal, Float) => {
                self.effects.crosses_types = true;
                return Some(self.binary(
                    BinaryOperation::CompareDecimalFloat(comparison),
                    a,
                    b,
                    RegisterType::Boolean,
                ));
            }
            _ => return None,
        }
        Some(self.as_decimal(a, "a comparison").and_then(|a| {
            let b = self.as_decimal(b, "a comparison")?;
            match self.known(a).zip(self.known(b)) {
                Some((a, b)) => {
                    let holds = comparison.holds(Some(decimal::order(a, b)));
                    self.constant(holds.into(), RegisterType::Boolean)
                }
                None => self.binary(BinaryOperation::CompareDecimal(comparison), a, b, RegisterType::Boolean),
            }
        }))
    }

    /// Lowers a function call that has a decimal argument. Returns `None` if no argument is a decimal, or if the
    /// function needs no special case for decimals.
    pub(super) fn decimal_function(
        &mut self,
        lowering: Lowering,
        name: &str,
        arguments: &[Register],
    ) -> Option<Lowered<Register>> {
        use RegisterType::{Boolean, Int};
        if !arguments.iter().any(|argument| self.is_decimal(*argument)) {
            return None;
        }
        let whole = |rounding| DecimalFunction::Round(0, rounding);
        Some(match (lowering, arguments) {
            (Lowering::Floor, [a]) => self.decimal_unary(whole(Rounding::Floor), *a),
            (Lowering::Ceil, [a]) => self.decimal_unary(whole(Rounding::Ceil), *a),
            (Lowering::Trunc, [a]) => self.decimal_unary(whole(Rounding::Down), *a),
            (Lowering::Round, [a, places @ ..]) if self.is_decimal(*a) => {
                self.round_decimal(Rounding::HalfUp, *a, places)
            }
            (Lowering::RoundEven, [a, places @ ..]) if self.is_decimal(*a) => {
                self.round_decimal(Rounding::HalfEven, *a, places)
            }
            (Lowering::Abs, [a]) => self.decimal_unary(DecimalFunction::Abs, *a),
            (Lowering::Min, [first, rest @ ..]) => self.fold_decimals(DecimalPair::Min, *first, rest, "min"),
            (Lowering::Max, [first, rest @ ..]) => self.fold_decimals(DecimalPair::Max, *first, rest, "max"),
            (Lowering::Sign, [a]) => self.decimal_sign(*a).and_then(|sign| self.as_decimal(sign, "sign")),
            (Lowering::FloorDiv, [a, b]) => self.quotient(DecimalPair::Divide(0, Rounding::Floor), *a, *b),
            (Lowering::Mod, [a, b]) => self.decimal_modulo(*a, *b),
            (Lowering::ToInt, [a]) => self.unary(UnaryOperation::DecimalToInt, *a, Int),
            (Lowering::ToBool, [a]) => {
                let zero = self.decimal(Decimal::ZERO);
                zero.and_then(|zero| {
                    self.binary(BinaryOperation::CompareDecimal(Comparison::NotEqual), *a, zero, Boolean)
                })
            }
            (Lowering::ToNumber, _) => untyped(format!("{name} of decimals")),
            _ => return None,
        })
    }

    /// Lowers directed rounding, such as up or down, to a number of decimal places or to a multiple. Returns `None` for
    /// other calls.
    pub(super) fn directed_rounding(
        &mut self,
        info: &FunctionInfo,
        arguments: &[Register],
    ) -> Option<Lowered<Register>> {
        let (&a, rest) = arguments.split_first()?;
        let (rounding, multiple) = match (info.lowering, rest) {
            (Lowering::RoundUp, _) => (Rounding::Up, None),
            (Lowering::RoundDown, _) | (Lowering::Trunc, [_]) => (Rounding::Down, None),
            (Lowering::Floor, [multiple]) => (Rounding::Floor, Some(*multiple)),
            (Lowering::Ceil, [multiple]) => (Rounding::Ceil, Some(*multiple)),
            (Lowering::RoundMultiple, [multiple]) => (Rounding::HalfUp, Some(*multiple)),
            _ => return None,
        };
        if !self.is_decimal(a) {
            self.effects.has_texts = true;
            return Some(self.emit_call(
                ExpensiveFunction::Body(function_index(info.name)? as u16),
                arguments,
                RegisterType::Float,
            ));
        }
        let Some(multiple) = multiple else { return Some(self.round_decimal(rounding, a, rest)) };
        Some(self.as_decimal(multiple, info.name).and_then(|multiple| {
            if self.known(multiple).is_none_or(|multiple| multiple.units() <= 0) {
                return untyped("it rounds a decimal to a multiple that is not a positive constant");
            }
            let count = self.quotient(DecimalPair::Divide(0, rounding), a, multiple)?;
            self.decimal_binary(DecimalPair::Multiply, count, multiple, info.name)
        }))
    }

    fn fold_decimals(
        &mut self,
        pair: DecimalPair,
        first: Register,
        rest: &[Register],
        what: &str,
    ) -> Lowered<Register> {
        let first = self.as_decimal(first, what)?;
        rest.iter().try_fold(first, |best, next| self.decimal_binary(pair, best, *next, what))
    }

    /// Returns the value of a call's decimal places argument, which must be a constant from `least` to `DIGITS_MAX`.
    fn places(&self, places: Register, least: i64) -> Lowered<i8> {
        self.all(&[places], RegisterType::Int, "the number of decimal places")?;
        match self.bits(places).map(u64::cast_signed) {
            Some(places) if (least..=i64::from(DIGITS_MAX)).contains(&places) => Ok(places as i8),
            Some(_) => untyped("this number of decimal places fails in every row"),
            None => untyped("it has decimal places that depend on the row"),
        }
    }

    fn round_decimal(&mut self, rounding: Rounding, a: Register, places: &[Register]) -> Lowered<Register> {
        let places = match places {
            [] => 0,
            [places] => self.places(*places, -i64::from(DIGITS_MAX))?,
            _ => return untyped("round has the wrong number of arguments"),
        };
        self.decimal_unary(DecimalFunction::Round(places, rounding), a)
    }

    pub(super) fn divide(
        &mut self,
        rounding: Rounding,
        a: Register,
        b: Register,
        places: Register,
    ) -> Lowered<Register> {
        let places = self.places(places, 0)?;
        self.quotient(DecimalPair::Divide(places.unsigned_abs(), rounding), a, b)
    }

    /// Lowers the sign of a decimal, as an int.
    fn decimal_sign(&mut self, a: Register) -> Lowered<Register> {
        let zero = self.constant(0, RegisterType::Int)?;
        [(Comparison::Less, -1_i64), (Comparison::Greater, 1)].into_iter().try_fold(zero, |sign, (side, unit)| {
            let (is_there, unit) =
                (self.comparison(side, a, zero)?, self.constant(unit.cast_unsigned(), RegisterType::Int)?);
            self.select(is_there, unit, sign)
        })
    }

    fn decimal_modulo(&mut self, a: Register, b: Register) -> Lowered<Register> {
        let (b, zero) = (self.as_decimal(b, "mod")?, self.decimal(Decimal::ZERO)?);
        let rest = self.quotient(DecimalPair::Remainder, a, b)?;
        let (rest_sign, divisor_sign) = (self.decimal_sign(rest)?, self.decimal_sign(b)?);
        let differ = self.comparison(Comparison::NotEqual, rest_sign, divisor_sign)?;
        let is_rest = self.comparison(Comparison::NotEqual, rest, zero)?;
        let is_other_side = self.both(differ, is_rest)?;
        let more = self.select(is_other_side, b, zero)?;
        self.decimal_binary(DecimalPair::Add, rest, more, "mod")
    }

    /// Lowers a quotient or remainder of decimals.
    fn quotient(&mut self, pair: DecimalPair, a: Register, b: Register) -> Lowered<Register> {
        let (mut a, mut b) = (self.as_decimal(a, "divide")?, self.as_decimal(b, "divide")?);
        // In rows that do not take the current branch, divide 0 by 1. Replacing only the divisor is not enough, because
        // every divisor overflows for some dividend.
        let guard = self.guards.active.take();
        if let Some(guard) = guard {
            let (zero, one) = (self.constant(0, RegisterType::Decimal)?, self.constant(1, RegisterType::Decimal)?);
            (a, b) = (self.select(guard, a, zero)?, self.select(guard, b, one)?);
        }
        let quotient = self.decimal_binary(pair, a, b, "divide");
        self.guards.active = guard;
        quotient
    }
}
