//! Rewrites a formula over decimals as one over ints, for columns whose values have one scale and fit in 64 bits.
//!
//! Each decimal register becomes an int register with a static scale. Every int operation is checked, so a row either
//! gets the same value as in the original formula or fails. A block with a failed row must run on the original.

use super::lower::PLACEHOLDERS;
use super::{
    BinaryOperation as B, Comparison, Input, Instruction, Operation, Register, RegisterType, TypedFormula,
    UnaryOperation as U, apply_binary,
};
use quipu_kernel::decimal::{DecimalFunction, DecimalPair, Rounding};
use quipu_spec::decimal::DIGITS_MAX;
use std::collections::HashMap;

/// The factor for checking that an int converts to a float exactly: multiplying by it overflows if the int has more
/// bits than a float's mantissa.
const MANTISSA_CHECK: i64 = 1 << (63 - f64::MANTISSA_DIGITS);
/// The same for an int of at most 15 digits.
const DIGITS_CHECK: i64 = i64::MAX / 10_i64.pow(f64::DIGITS) + 1;

/// The replacement for a register of the original formula.
#[derive(Clone, Copy)]
enum Replacement {
    /// A register that is not a decimal.
    Same(Register),
    Units(Units),
    /// A decimal constant whose value cannot affect a result, and so is valid at any scale.
    Placeholder(Register),
}

#[derive(Clone, Copy)]
struct Units {
    register: Register,
    scale: u8,
}

#[derive(Default)]
struct Rewriter {
    instructions: Vec<Instruction>,
    known: HashMap<Instruction, Register>,
    replacements: Vec<Replacement>,
}

impl TypedFormula {
    /// Returns an equivalent formula that computes decimals as scaled ints. Returns `None` if this formula has no
    /// decimals, if a scale is unknown or depends on the row, or if a call takes a decimal. The returned formula does
    /// not compute which rows are null.
    pub fn scaled(&self) -> Option<Self> {
        let is_decimal = |instruction: &Instruction| instruction.ty == RegisterType::Decimal;
        if !self.instructions.iter().any(is_decimal) {
            return None;
        }
        let mut rewriter = Rewriter::default();
        for instruction in &self.instructions {
            let replacement = rewriter.replace(self, *instruction)?;
            rewriter.replacements.push(replacement);
        }
        let result = |result: &Register| match rewriter.replacements[*result as usize] {
            Replacement::Same(register) => (register, None),
            Replacement::Units(units) => (units.register, Some(units.scale)),
            Replacement::Placeholder(register) => (register, Some(0)),
        };
        let (results, result_scales) = self.results.iter().map(result).unzip();
        let as_units = |input: &Input| match input.ty {
            RegisterType::Decimal => Input { ty: RegisterType::Int, ..*input },
            _ => *input,
        };
        let (inputs, instructions) = (self.inputs.iter().map(as_units).collect(), rewriter.instructions);
        Some(Self { inputs, instructions, results, result_scales, decimals: Vec::new(), nulls: None, ..self.clone() })
    }
}

impl Rewriter {
    fn replace(&mut self, formula: &TypedFormula, Instruction { operation, ty }: Instruction) -> Option<Replacement> {
        let units = |register, scale| Some(Replacement::Units(Units { register, scale }));
        let same = |register| Some(Replacement::Same(register));
        match operation {
            Operation::Input(input) if ty == RegisterType::Decimal => {
                units(self.emit(operation, RegisterType::Int), formula.inputs[input as usize].scale?)
            }
            Operation::Constant(index) if ty == RegisterType::Decimal => {
                let value = formula.decimals[index as usize];
                let register = self.int(value.units().try_into().ok()?);
                if index < PLACEHOLDERS as u64 {
                    Some(Replacement::Placeholder(register))
                } else {
                    units(register, value.scale())
                }
            }
            Operation::Unary(U::IntToDecimal, a) => units(self.same(a)?, 0),
            Operation::Unary(U::FloatToDecimal, _) => None,
            Operation::Unary(U::DecimalToInt, a) => same(self.round(self.units(a)?, 0, Rounding::Down)?),
            Operation::Unary(U::DecimalToFloat, a) => same(self.nearest_float(self.units(a)?, MANTISSA_CHECK)?),
            Operation::Unary(U::Decimal(function), a) => {
                let a = self.units(a)?;
                match function {
                    DecimalFunction::Negate => units(self.unary(U::NegateInt, a.register), a.scale),
                    DecimalFunction::Abs => units(self.unary(U::AbsInt, a.register), a.scale),
                    DecimalFunction::Round(places, rounding) => {
                        let scale = u8::try_from(places).ok()?;
                        units(self.round(a, scale, rounding)?, scale)
                    }
                }
            }
            Operation::Binary(B::CompareDecimal(comparison), a, b) => {
                let ([a, b], _) = self.aligned(self.units(a)?, self.units(b)?)?;
                same(self.compare(comparison, a, b))
            }
            // A decimal of at most 15 digits is the printed form of its nearest float.
            Operation::Binary(B::CompareDecimalFloat(comparison), a, b) => {
                let a = self.nearest_float(self.units(a)?, DIGITS_CHECK)?;
                same(self.emit(Operation::Binary(B::CompareFloat(comparison), a, self.same(b)?), ty))
            }
            Operation::Binary(B::Decimal(pair), a, b) => {
                self.pair(pair, self.units(a)?, self.units(b)?).map(Replacement::Units)
            }
            Operation::Select(condition, yes, no) if ty == RegisterType::Decimal => {
                let (a, b) = (self.units(yes)?, self.units(no)?);
                let scale = match [yes, no].map(|branch| self.replacements[branch as usize]) {
                    [Replacement::Placeholder(_), _] => b.scale,
                    [_, Replacement::Placeholder(_)] => a.scale,
                    _ => Some(a.scale).filter(|scale| *scale == b.scale)?,
                };
                units(self.select(self.same(condition)?, a.register, b.register), scale)
            }
            _ if ty == RegisterType::Decimal => None,
            Operation::Input(_) | Operation::Constant(_) => same(self.emit(operation, ty)),
            Operation::Unary(own, a) => same(self.emit(Operation::Unary(own, self.same(a)?), ty)),
            Operation::Binary(own, a, b) => same(self.emit(Operation::Binary(own, self.same(a)?, self.same(b)?), ty)),
            Operation::Select(a, b, c) => {
                same(self.emit(Operation::Select(self.same(a)?, self.same(b)?, self.same(c)?), ty))
            }
        }
    }

    fn same(&self, original: Register) -> Option<Register> {
        if let Replacement::Same(register) = self.replacements[original as usize] { Some(register) } else { None }
    }

    fn units(&self, original: Register) -> Option<Units> {
        match self.replacements[original as usize] {
            Replacement::Units(units) => Some(units),
            Replacement::Placeholder(register) => Some(Units { register, scale: 0 }),
            Replacement::Same(_) => None,
        }
    }

    fn pair(&mut self, pair: DecimalPair, a: Units, b: Units) -> Option<Units> {
        let operation = match pair {
            DecimalPair::Multiply => {
                let scale = Some(a.scale + b.scale).filter(|scale| *scale <= DIGITS_MAX)?;
                return Some(Units { register: self.binary(B::MulInt, a.register, b.register), scale });
            }
            DecimalPair::Divide(scale, rounding) => {
                let ([a, b], _) = self.aligned(a, Units { scale: b.scale + scale, ..b })?;
                return Some(Units { register: self.quotient(a, b, rounding), scale });
            }
            DecimalPair::Add => B::AddInt,
            DecimalPair::Subtract => B::SubInt,
            DecimalPair::Min => B::MinInt,
            DecimalPair::Max => B::MaxInt,
            DecimalPair::Remainder => B::RemInt,
        };
        let ([a, b], scale) = self.aligned(a, b)?;
        Some(Units { register: self.binary(operation, a, b), scale })
    }

    /// Converts both values to the larger of their scales. Returns the two scaled ints, and that scale.
    fn aligned(&mut self, a: Units, b: Units) -> Option<([Register; 2], u8)> {
        let scale = a.scale.max(b.scale);
        Some(([self.round(a, scale, Rounding::Down)?, self.round(b, scale, Rounding::Down)?], scale))
    }

    /// Rounds a value to another scale, and returns it as a scaled int.
    fn round(&mut self, a: Units, scale: u8, rounding: Rounding) -> Option<Register> {
        if a.scale == scale {
            return Some(a.register);
        }
        let power = self.int(10_i64.checked_pow(a.scale.abs_diff(scale).into())?);
        Some(if scale > a.scale {
            self.binary(B::MulInt, a.register, power)
        } else {
            self.quotient(a.register, power, rounding)
        })
    }

    fn quotient(&mut self, a: Register, b: Register, rounding: Rounding) -> Register {
        let whole = self.binary(B::DivInt, a, b);
        if rounding == Rounding::Down {
            return whole;
        }
        let (zero, one, minus_one) = (self.int(0), self.int(1), self.int(-1));
        let (taken, signs) = (self.binary(B::MulInt, whole, b), self.binary(B::BitXor, a, b));
        let rest = self.binary(B::SubInt, a, taken);
        let (rest, is_negative) = (self.unary(U::AbsInt, rest), self.compare(Comparison::Less, signs, zero));
        // Round the truncated quotient away from zero if the remainder exceeds `threshold`. The other two values are
        // the adjustments for a negative and for a positive quotient.
        let (threshold, if_negative, if_positive) = match rounding {
            Rounding::Down | Rounding::Floor => (zero, minus_one, zero),
            Rounding::Ceil => (zero, zero, one),
            Rounding::Up => (zero, minus_one, one),
            Rounding::HalfUp | Rounding::HalfEven => {
                let tie = if rounding == Rounding::HalfUp { one } else { self.binary(B::BitAnd, whole, one) };
                let divisor = self.unary(U::AbsInt, b);
                let missing = self.binary(B::SubInt, divisor, rest);
                (self.binary(B::SubInt, missing, tie), minus_one, one)
            }
        };
        let grows = self.compare(Comparison::Greater, rest, threshold);
        let step = self.select(is_negative, if_negative, if_positive);
        let step = self.select(grows, step, zero);
        self.binary(B::AddInt, whole, step)
    }

    /// Converts to the nearest float. A single division of two exact floats rounds correctly. A row fails if its
    /// product with `check` overflows.
    fn nearest_float(&mut self, a: Units, check: i64) -> Option<Register> {
        let check = self.int(check);
        self.binary(B::MulInt, a.register, check);
        let units = self.emit(Operation::Unary(U::IntToFloat, a.register), RegisterType::Float);
        let power = 10_i64.checked_pow(a.scale.into())? as f64;
        let power = self.emit(Operation::Constant(power.to_bits()), RegisterType::Float);
        Some(self.emit(Operation::Binary(B::DivFloat, units, power), RegisterType::Float))
    }

    fn int(&mut self, value: i64) -> Register {
        self.emit(Operation::Constant(value.cast_unsigned()), RegisterType::Int)
    }

    fn unary(&mut self, operation: U, a: Register) -> Register {
        self.emit(Operation::Unary(operation, a), RegisterType::Int)
    }

    fn binary(&mut self, operation: B, a: Register, b: Register) -> Register {
        let folded = match [a, b].map(|register| self.instructions[register as usize].operation) {
            [Operation::Constant(a), Operation::Constant(b)] => apply_binary(operation, a, b),
            _ => None,
        };
        self.emit(folded.map_or(Operation::Binary(operation, a, b), Operation::Constant), RegisterType::Int)
    }

    fn compare(&mut self, comparison: Comparison, a: Register, b: Register) -> Register {
        self.emit(Operation::Binary(B::CompareInt(comparison), a, b), RegisterType::Boolean)
    }

    fn select(&mut self, condition: Register, yes: Register, no: Register) -> Register {
        self.emit(Operation::Select(condition, yes, no), RegisterType::Int)
    }

    fn emit(&mut self, operation: Operation, ty: RegisterType) -> Register {
        let instruction = Instruction { operation, ty };
        *self.known.entry(instruction).or_insert_with(|| {
            self.instructions.push(instruction);
            self.instructions.len() as Register - 1
        })
    }
}
