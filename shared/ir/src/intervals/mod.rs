//! Evaluates a formula over intervals of values, such as the minima and maxima in a file's statistics.

mod arithmetic;
mod constants;
mod logic;
mod satisfiable;

use self::logic::{always, logical, text_call, text_test, truth};
use crate::{
    BinaryOperation, ExpensiveFunction, Input, Operation, RegisterType, TypedFormula, UnaryOperation, call_arguments,
};
use quipu_kernel::compare::order;
use quipu_kernel::decimal::with_places;
use quipu_spec::decimal::Decimal;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::Scalar;

/// The least and the greatest value of a register, or `None` if they are unknown. Dates and timestamps are ints, and a
/// float may also be NaN. In rows with a null, an input has an arbitrary value that does not affect the result, so
/// those rows need not be covered.
type Interval = Option<[Scalar; 2]>;

/// What is known about a column in some rows.
#[derive(Clone, Copy, Debug)]
pub struct ColumnInterval<'b> {
    /// The least and the greatest value other than null and NaN.
    pub ends: Option<&'b [Scalar; 2]>,
    /// Whether the column is null, if that is the same in all rows.
    pub is_null: Option<bool>,
}

/// What is known about a formula in some rows.
#[derive(Clone, Debug)]
pub struct IntervalOutcome {
    /// Bounds of the values other than null and NaN. Dates and timestamps are ints.
    pub ends: Option<[Scalar; 2]>,
    /// Whether a row may fail for a reason other than a long string, or may have a value outside `ends`.
    pub may_fail: bool,
}

/// A formula that is prepared for the evaluation over intervals.
#[derive(Debug)]
pub struct IntervalFormula {
    typed: TypedFormula,
    /// The value of each register that is a constant, or a call with constant arguments.
    constants: Vec<Option<Scalar>>,
}

impl IntervalFormula {
    /// Prepares a formula, and evaluates its calls with constant arguments within `limits`.
    pub fn new(typed: TypedFormula, limits: &FormulaLimits) -> Self {
        Self { constants: constants::fold(&typed, limits), typed }
    }

    /// Returns the formula.
    pub fn typed(&self) -> &TypedFormula {
        &self.typed
    }

    /// Evaluates the formula for rows whose columns are described by `column`.
    pub fn evaluate<'b>(&self, column: &dyn Fn(usize) -> ColumnInterval<'b>) -> IntervalOutcome {
        let mut registers = Vec::<Interval>::with_capacity(self.constants.len());
        // Within `try`, a long string gives the fallback, which the registers do not show.
        let mut may_fail = self.typed.has_try && (self.typed.has_texts || !self.typed.tests.is_empty());
        for (instruction, constant) in self.typed.instructions.iter().zip(&self.constants) {
            let at = |register: u32| &registers[register as usize];
            let interval = match instruction.operation {
                _ if let Some(value) = constant => Some([value, value].map(in_register)),
                Operation::Constant(_) => None,
                Operation::Input(index) => {
                    let input = &self.typed.inputs[index as usize];
                    self.input(input, column(input.column))
                }
                Operation::Unary(UnaryOperation::Not, a) => truth(at(a)).map(|holds| always(!holds)),
                Operation::Unary(operation, a) => at(a).as_ref().and_then(|ends| arithmetic::unary(operation, ends)),
                Operation::Binary(BinaryOperation::Call(ExpensiveFunction::Text(kernel)), list, _) => {
                    if let [a, b] = call_arguments(&self.typed.instructions, list)[..] {
                        text_call(kernel, at(a), at(b))
                    } else {
                        None
                    }
                }
                Operation::Binary(operation, a, b) if instruction.ty == RegisterType::Boolean => {
                    logical(operation, at(a), at(b)).map(always)
                }
                Operation::Binary(operation, a, b) => arithmetic::binary(operation, at(a), at(b)),
                Operation::Select(condition, yes, no) => match truth(at(condition)) {
                    Some(holds) => at(if holds { yes } else { no }).clone(),
                    None => at(yes).clone().zip(at(no).clone()).and_then(|([a, b], [c, d])| hull([a, b, c, d])),
                },
            };
            // An operation has an interval only if it succeeds for all of its operands.
            let is_constant = |register: u32| self.constants[register as usize].is_some();
            may_fail |= interval.is_none() && self.typed.fails_with_short_texts(instruction.operation, &is_constant);
            let any_int = || (instruction.ty == RegisterType::Int).then(|| [i64::MIN, i64::MAX].map(Scalar::Int));
            registers.push(interval.or_else(any_int));
        }
        let (instructions, result) = (&self.typed.instructions, self.typed.result());
        let is_refuted = matches!(instructions[result as usize].operation, Operation::Binary(BinaryOperation::Or, ..))
            && !satisfiable::may_hold(instructions, registers.iter().map(truth).collect(), result);
        let ends = if is_refuted { Some(always(false)) } else { registers.swap_remove(result as usize) };
        IntervalOutcome { ends, may_fail }
    }

    fn input(&self, input: &Input, ColumnInterval { ends, is_null }: ColumnInterval<'_>) -> Interval {
        match (ends, input.test) {
            _ if input.nulls => is_null.map(always),
            (Some([Scalar::String(least), Scalar::String(greatest)]), Some(test)) => {
                text_test(&self.typed.tests[test], least, greatest).map(always)
            }
            (Some(ends), None) if order(&ends[0], &ends[1])?.is_le() => Some(ends.each_ref().map(in_register)),
            // Any value can stand for a null, and few operations fail for 1.
            (None, None) if is_null == Some(true) => {
                let one = match input.ty {
                    RegisterType::Int | RegisterType::Date | RegisterType::Timestamp => Scalar::Int(1),
                    RegisterType::Decimal => Scalar::Decimal(Decimal::ONE),
                    RegisterType::Text => Scalar::String(String::new()),
                    RegisterType::Float | RegisterType::Boolean => return None,
                };
                Some([one.clone(), one])
            }
            _ => None,
        }
    }
}

fn in_register(value: &Scalar) -> Scalar {
    match value {
        Scalar::Date(int) | Scalar::Timestamp(int) => Scalar::Int(*int),
        _ => value.clone(),
    }
}

/// Returns the least interval that contains `values`, or `None` if one of them is NaN. Decimals get the greatest
/// scale among `values`, because an overflow depends on it.
fn hull<const N: usize>(values: [Scalar; N]) -> Interval {
    let (mut least, mut greatest) = (&values[0], &values[0]);
    for value in &values {
        if order(value, least)?.is_lt() {
            least = value;
        } else if order(value, greatest)?.is_gt() {
            greatest = value;
        }
    }
    if let (Scalar::Decimal(least), Scalar::Decimal(greatest)) = (least, greatest) {
        let scale = values.iter().map(|value| if let Scalar::Decimal(own) = value { own.scale() } else { 0 }).max()?;
        return Some([with_places(*least, scale)?, with_places(*greatest, scale)?].map(Scalar::Decimal));
    }
    Some([least.clone(), greatest.clone()])
}
