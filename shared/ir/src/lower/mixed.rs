//! Mixed numbers: an int in some rows and a float in others, such as `max(x, 0)` for a float column `x`. A decimal may
//! take the place of the float, as in `if(paid, price, 0)`.
//!
//! During lowering, a mixed number is a `Select` between an int and a float. The finished representation never selects
//! between different types. Instead, each operation on a mixed number is lowered once per type, as if it appeared in
//! both branches of an `if`.

use super::{Lowered, Lowerer, untyped};
use crate::{Comparison, Operation, Register, RegisterType};
use quipu_formula::lowering::Lowering;

/// The maximum number of operands of one operation that may be mixed numbers (int or float, depending on the row). Each
/// of them doubles the number of cases to lower.
const MIXED_OPERANDS_MAX: usize = 4;
/// The maximum total number of operands of an operation, if any operand is a mixed number.
const OPERANDS_MAX: usize = 64;

/// A callback that lowers an operation whose operands each have a single type.
pub(super) type LowerOperation<'f, 'a> = &'f dyn Fn(&mut Lowerer<'a>, &[Register]) -> Lowered<Register>;

impl<'a> Lowerer<'a> {
    /// If `register` is a mixed number (int or float, depending on the row), returns three registers: the flag that is
    /// true in the int rows, the int value, and the float value.
    pub(super) fn cases(&self, register: Register) -> Option<[Register; 3]> {
        match self.builder.operation(register) {
            Operation::Select(is_int, int, float) if self.ty(int) != self.ty(float) => Some([is_int, int, float]),
            _ => None,
        }
    }

    /// Checks that [`Self::select`] can choose between two values.
    pub(super) fn check_alike(&mut self, name: &str, a: Register, b: Register) -> Lowered<()> {
        use RegisterType::{Decimal, Float, Int};
        match (self.ty(a), self.ty(b)) {
            (Int, Float) | (Float, Int) => Ok(()),
            (Int, Decimal) | (Decimal, Int) => {
                self.effects.mixes_decimals = true;
                Ok(())
            }
            (a, b) if a == b => Ok(()),
            (a, b) => untyped(format!("the type of {name} depends on the row: {} or {}", a.name(), b.name())),
        }
    }

    pub(super) fn select(&mut self, condition: Register, yes: Register, no: Register) -> Lowered<Register> {
        let is_plain = self.ty(yes) == self.ty(no) && self.cases(yes).or(self.cases(no)).is_none();
        match self.bits(condition) {
            Some(condition) => Ok(if condition == 0 { no } else { yes }),
            None if yes == no => Ok(yes),
            None if is_plain => self.emit(Operation::Select(condition, yes, no), self.ty(yes)),
            None => {
                let (yes, no) = (self.parts(yes)?, self.parts(no)?);
                let mut part = |index: usize| match (yes[index], no[index]) {
                    (Some(yes), Some(no)) if index == 0 && (self.bits(yes), self.bits(no)) == (Some(1), Some(0)) => {
                        Ok(condition)
                    }
                    (Some(yes), Some(no)) => self.select(condition, yes, no),
                    (yes, no) => Ok(yes.or(no).expect("at least one branch has this type")),
                };
                let (is_int, int, other) = (part(0)?, part(1)?, part(2)?);
                self.emit(Operation::Select(is_int, int, other), self.ty(other))
            }
        }
    }

    /// Like [`Self::cases`], but also accepts a plain int or float. The register for the type that the number never has
    /// is `None`.
    fn parts(&mut self, number: Register) -> Lowered<[Option<Register>; 3]> {
        let is_int = self.ty(number) == RegisterType::Int;
        let always = self.constant(is_int.into(), RegisterType::Boolean)?;
        let plain = [Some(always), is_int.then_some(number), (!is_int).then_some(number)];
        Ok(self.cases(number).map_or(plain, |cases| cases.map(Some)))
    }

    /// Lowers an operation once for each combination of types that its operands can have.
    pub(super) fn by_cases(&mut self, operands: &[Register], operation: LowerOperation<'_, 'a>) -> Lowered<Register> {
        let mut mixed = operands.iter().filter_map(|operand| Some((*operand, self.cases(*operand)?)));
        let Some((first, [is_int, int, float])) = mixed.next() else { return operation(self, operands) };
        if mixed.count() >= MIXED_OPERANDS_MAX || operands.len() > OPERANDS_MAX {
            return untyped("too many of its arguments are ints in some rows and floats in others");
        }
        let (outer, is_float) = (self.guards.active, self.not(is_int)?);
        let mut case = |when: Register, value: Register| {
            self.guards.active = Some(self.within(when)?);
            let operands: Vec<Register> =
                operands.iter().map(|other| if *other == first { value } else { *other }).collect();
            let lowered = self.by_cases(&operands, operation);
            self.guards.active = outer;
            lowered
        };
        let (int_result, float_result) = (case(is_int, int)?, case(is_float, float)?);
        self.check_alike("a value", int_result, float_result)?;
        self.select(is_int, int_result, float_result)
    }

    /// Lowers `min` or `max` over a mix of ints and floats, by reducing each type separately and comparing the two
    /// results. A tie gives the float. If the float is NaN, the result is the int.
    pub(super) fn mixed_extreme(
        &mut self,
        lowering: Lowering,
        name: &str,
        arguments: &[Register],
    ) -> Lowered<Register> {
        let (ints, floats): (Vec<_>, Vec<_>) =
            arguments.iter().partition(|number| self.ty(**number) == RegisterType::Int);
        self.all(&floats, RegisterType::Float, name)?;
        let mut best = |all: &[Register]| if let [only] = all { Ok(*only) } else { self.builtin(lowering, name, all) };
        let (int, float) = (best(&ints)?, best(&floats)?);
        let loses = if lowering == Lowering::Min { Comparison::GreaterEqual } else { Comparison::LessEqual };
        let is_float = self.comparison(loses, int, float)?;
        let is_int = self.not(is_float)?;
        self.select(is_int, int, float)
    }
}
