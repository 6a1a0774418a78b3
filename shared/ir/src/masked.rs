//! Rewrites a numeric formula for plain arrays, which have no null flags and one type for all rows. One pass then
//! computes both the values and the mask of null rows.

use super::RegisterType::{Boolean, Float, Int};
use super::{
    BinaryOperation as B, Input, Instruction, Operation, Register, RegisterType, TypedFormula, UnaryOperation as U,
};
use std::collections::HashMap;

/// Ints up to this magnitude are exact as floats.
const EXACT_INT_MAX: i64 = 1 << 53;

impl TypedFormula {
    /// Returns a formula for plain arrays, in which input `i` reads column `i`. `columns` gives each column's type, and
    /// whether NaN means null in that column. `self` and its [`Self::nulls`] must have no decimals, strings or calls.
    ///
    /// The first result is the formula's value, or NaN, 0 or false in a null row. A mixed number is converted to a
    /// float, and a row fails if its int exceeds 2^53 in magnitude. Null rows are evaluated too, and so may fail. If
    /// `wants_mask` is true and a row can be null, a second result is true in the null rows.
    pub fn masked(&self, columns: &[(RegisterType, bool)], wants_mask: bool) -> Self {
        let mut masker = Masker { columns, formula: Self::default(), known: HashMap::new() };
        for (column, (ty, _)) in columns.iter().enumerate() {
            masker.input(Input::values(column, *ty));
        }
        let mut results = masker.append(self);
        if let [float, int, is_int] = results[..] {
            results = vec![masker.merge(float, int, is_int)];
        }
        let strict = self.reads.iter().filter(|read| read.is_strict && columns[read.column].1);
        let mut flags = Vec::from_iter(strict.map(|read| masker.is_nan(read.column)));
        if self.makes_nulls || columns.iter().any(|(_, nan_is_null)| *nan_is_null) {
            flags.extend(self.nulls().map(|nulls| masker.append(nulls)[0]));
        }
        if let Some(is_null) = flags.into_iter().reduce(|a, b| masker.emit(Operation::Binary(B::Or, a, b), Boolean)) {
            let ty = self.result_type();
            let filler = masker.emit(Operation::Constant(if ty == Float { f64::NAN.to_bits() } else { 0 }), ty);
            results[0] = masker.emit(Operation::Select(is_null, filler, results[0]), ty);
            results.extend(wants_mask.then_some(is_null));
        }
        let formula = Self { results, ..masker.formula };
        formula.without_null_flags().unwrap_or(formula)
    }
}

/// Builds the masked formula. The first instructions read the columns in order, so column `i` is in register `i`.
struct Masker<'a> {
    columns: &'a [(RegisterType, bool)],
    formula: TypedFormula,
    known: HashMap<Instruction, Register>,
}

impl Masker<'_> {
    fn emit(&mut self, operation: Operation, ty: RegisterType) -> Register {
        *self.known.entry(Instruction { operation, ty }).or_insert_with_key(|instruction| {
            self.formula.instructions.push(*instruction);
            self.formula.instructions.len() as Register - 1
        })
    }

    fn input(&mut self, input: Input) -> Register {
        let index = super::lower::intern_after(&mut self.formula.inputs, 0, input);
        self.emit(Operation::Input(index as u32), input.ty)
    }

    fn is_nan(&mut self, column: usize) -> Register {
        self.emit(Operation::Unary(U::IsNan, column as Register), Boolean)
    }

    /// Appends the instructions of `source`, and returns its results.
    fn append(&mut self, source: &TypedFormula) -> Vec<Register> {
        // Replace null inputs if the formula converts a float to an int or calls a math kernel: a NaN would make the
        // conversion fail, and send the kernel down its slow path.
        let replaces_nulls = source.instructions.iter().any(|own| {
            matches!(own.operation, Operation::Unary(U::FloatToInt | U::Math(_), _) | Operation::Binary(B::Math(_), ..))
        });
        let mut renamed: Vec<Register> = Vec::with_capacity(source.instructions.len());
        for &Instruction { operation, ty } in &source.instructions {
            renamed.push(match operation {
                Operation::Input(index) => self.read(source.inputs[index as usize], replaces_nulls),
                other => self.emit(other.with_operands(|operand| renamed[operand as usize]), ty),
            });
        }
        source.results.iter().map(|result| renamed[*result as usize]).collect()
    }

    fn read(&mut self, input: Input, replaces_nulls: bool) -> Register {
        match (input.nulls, self.columns[input.column].1) {
            (true, true) => self.is_nan(input.column),
            (true, false) => self.input(input),
            (false, true) if replaces_nulls => {
                let (is_null, half) =
                    (self.is_nan(input.column), self.emit(Operation::Constant(0.5_f64.to_bits()), Float));
                self.emit(Operation::Select(is_null, half, input.column as Register), Float)
            }
            (false, _) => input.column as Register,
        }
    }

    fn merge(&mut self, float: Register, int: Register, is_int: Register) -> Register {
        let converted = match self.formula.instructions[int as usize].operation {
            Operation::Constant(bits) if (-EXACT_INT_MAX..=EXACT_INT_MAX).contains(&bits.cast_signed()) => {
                Operation::Constant((bits.cast_signed() as f64).to_bits())
            }
            _ => {
                let zero = self.emit(Operation::Constant(0), Int);
                let selected = self.emit(Operation::Select(is_int, int, zero), Int);
                // Fail the row if the int's magnitude exceeds `EXACT_INT_MAX`: one of these two sums then overflows.
                for offset in [i64::MAX - EXACT_INT_MAX, i64::MIN + EXACT_INT_MAX] {
                    let offset = self.emit(Operation::Constant(offset.cast_unsigned()), Int);
                    self.emit(Operation::Binary(B::AddInt, selected, offset), Int);
                }
                Operation::Unary(U::IntToFloat, int)
            }
        };
        let converted = self.emit(converted, Float);
        self.emit(Operation::Select(is_int, converted, float), Float)
    }
}
