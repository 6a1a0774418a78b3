//! A scalar interpreter of the intermediate representation, for low-latency evaluation of a single row.
//!
//! Every register has 64 bits. A string is stored as a span of a buffer, and a decimal as an index into a list, so
//! `Select` works on all types. [`compile`] builds a program, and [`wide`] runs its steps on strings and decimals. The
//! interpreter only detects that a row fails; the tree-walking evaluator then gives the row's outcome.

mod compile;
#[cfg(test)]
mod tests;
mod wide;

use quipu_formula::ValueRef;
use quipu_ir::{
    BinaryOperation, BodyCall, Register, RegisterType, TextTest, UnaryOperation, apply_binary, apply_unary,
};
use quipu_kernel::math;
use quipu_spec::calendar::{DATES, TIMESTAMPS};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use wide::WideStep;

/// A formula compiled for single rows. Threads share it, each with its own registers.
#[derive(Debug, Default)]
pub struct RowProgram {
    reads: Vec<ColumnRead>,
    with_nulls: Routine,
    /// A shorter routine for rows whose inputs are not null.
    without_nulls: Routine,
    tests: Vec<TextTest>,
    wide_steps: Vec<WideStep>,
    /// The initial contents of [`RowRegisters`], which hold the constants.
    bits: Vec<u64>,
    decimals: Vec<Decimal>,
    text: String,
    /// The function and the number of arguments of each [`BodyCall`].
    bodies: Vec<(u16, usize)>,
    /// The maximum length of a string; `None` if the formula only tests whether strings are null.
    text_bytes_max: Option<usize>,
    call_fuel: u64,
    defers: bool,
}

/// The state of one thread that runs a [`RowProgram`].
#[derive(Default)]
pub struct RowRegisters {
    bits: Vec<u64>,
    decimals: Vec<Decimal>,
    /// The constant strings, followed by those of the current row.
    text: String,
    bodies: Vec<BodyCall>,
    has_nulls: bool,
}

/// A column whose value the formula reads.
#[derive(Clone, Copy, Debug)]
pub struct ColumnRead {
    /// The index among the columns that the formula was compiled for.
    pub column: usize,
    ty: ColumnType,
    /// Whether a null in this column makes the row null.
    is_strict: bool,
    /// The register that holds the column's value. It exists even if no step reads it, because a failed row is
    /// evaluated again on evalexpr, which needs the value.
    value: Register,
    /// The register of the null flag.
    null: Register,
}

#[derive(Clone, Copy, Debug)]
struct TypedRegister {
    register: Register,
    ty: RegisterType,
}

impl Default for TypedRegister {
    fn default() -> Self {
        Self { register: 0, ty: RegisterType::Int }
    }
}

#[derive(Debug, Default)]
struct Routine {
    /// Each step, with the register that it writes.
    steps: Vec<(RowStep, Register)>,
    result: TypedRegister,
    /// For a result that is an int in only some rows, the registers `[int, is_int]`.
    mixed: Option<[Register; 2]>,
    /// The register of the result's null flag, if the result can be null.
    null: Option<Register>,
}

#[derive(Clone, Copy, Debug)]
enum RowStep {
    Unary(UnaryOperation, Register),
    Binary(BinaryOperation, Register, Register),
    Select(Register, Register, Register),
    /// Applies one of the program's `tests` to a string.
    Test(u32, Register),
    /// Runs one of the program's `wide_steps`.
    Wide(u32),
}

impl RowProgram {
    /// Limits the evaluation time per row: the program fails if a string is longer than `text_bytes`, or if a call
    /// needs more than `call_fuel`.
    #[must_use]
    pub fn bounded(self, text_bytes: usize, call_fuel: u64) -> Self {
        let text_bytes_max = self.text_bytes_max.map(|max| max.min(text_bytes));
        Self { text_bytes_max, call_fuel: self.call_fuel.min(call_fuel), ..self }
    }

    /// Returns the columns that the formula reads, in order of first use.
    pub fn reads(&self) -> &[ColumnRead] {
        &self.reads
    }

    /// Returns whether a row that fails here may succeed on the tree-walking evaluator.
    pub fn defers(&self) -> bool {
        self.defers
    }

    /// Returns a new set of registers for one thread.
    pub fn registers(&self) -> RowRegisters {
        let text_bytes = self.text_bytes_max.unwrap_or(0);
        let body =
            |&(function, arguments): &(u16, usize)| BodyCall::new(function, arguments, self.call_fuel, text_bytes);
        RowRegisters {
            bits: self.bits.clone(),
            decimals: self.decimals.clone(),
            text: self.text.clone(),
            bodies: self.bodies.iter().map(body).collect(),
            has_nulls: false,
        }
    }

    /// Starts a new row. The caller must then call [`Self::set`] for each column in [`Self::reads`].
    #[inline]
    pub fn begin(&self, registers: &mut RowRegisters) {
        registers.text.truncate(self.text.len());
        registers.has_nulls = false;
    }

    /// Stores a column's value. Returns false if it does not have the column's type, if it is a date out of range or a
    /// string that might exceed a limit, or if it is a null that makes the whole row null.
    #[inline(always)]
    pub fn set(&self, registers: &mut RowRegisters, read: &ColumnRead, value: ValueRef<'_>) -> bool {
        registers.bits[read.value as usize] = match (value, read.ty) {
            (ValueRef::Float(float), ColumnType::Float) => float.to_bits(),
            (ValueRef::Int(int), ColumnType::Int) => int.cast_unsigned(),
            (ValueRef::Boolean(boolean), ColumnType::Boolean) => boolean.into(),
            (ValueRef::Date(days), ColumnType::Date) if DATES.contains(&days) => days.cast_unsigned(),
            (ValueRef::Timestamp(time), ColumnType::Timestamp) if TIMESTAMPS.contains(&time) => time.cast_unsigned(),
            (ValueRef::String(text), ColumnType::String) => match self.text_bytes_max {
                None => 0,
                Some(max) if text.len() <= max => push_text(&mut registers.text, text),
                Some(_) => return false,
            },
            (ValueRef::Decimal(decimal), ColumnType::Decimal(scale))
                if scale.is_none_or(|scale| scale == decimal.scale()) =>
            {
                self.store_decimal(registers, read.value, decimal)
            }
            (ValueRef::Null, _) if !read.is_strict => {
                registers.has_nulls = true;
                0
            }
            _ => return false,
        };
        if !read.is_strict {
            registers.bits[read.null as usize] = matches!(value, ValueRef::Null).into();
        }
        true
    }

    /// Stores a decimal at the index that is reserved for `register`, and returns that index.
    #[inline]
    fn store_decimal(&self, registers: &mut RowRegisters, register: Register, decimal: Decimal) -> u64 {
        let index = self.bits[register as usize];
        registers.decimals[index as usize] = decimal;
        index
    }

    /// Computes the row whose columns were set in `registers`. Returns `None` if it fails. Null is [`Scalar::Empty`].
    #[inline]
    pub fn run(&self, registers: &mut RowRegisters) -> Option<Scalar> {
        let routine = if registers.has_nulls { &self.with_nulls } else { &self.without_nulls };
        self.run_steps(&routine.steps, registers)?;
        if routine.null.is_some_and(|null| registers.bits(null) != 0) {
            return Some(Scalar::Empty);
        }
        if let Some([int, is_int]) = routine.mixed
            && registers.bits(is_int) != 0
        {
            return Some(Scalar::Int(registers.bits(int).cast_signed()));
        }
        let TypedRegister { register, ty } = routine.result;
        let bits = registers.bits(register);
        Some(match ty {
            RegisterType::Int => Scalar::Int(bits.cast_signed()),
            RegisterType::Float => Scalar::Float(math::canonical(f64::from_bits(bits))),
            RegisterType::Boolean => Scalar::Boolean(bits != 0),
            RegisterType::Date => Scalar::Date(bits.cast_signed()),
            RegisterType::Timestamp => Scalar::Timestamp(bits.cast_signed()),
            RegisterType::Decimal => Scalar::Decimal(registers.decimal(register)),
            RegisterType::Text => Scalar::String(registers.text(register).to_owned()),
        })
    }

    #[inline]
    fn run_steps(&self, steps: &[(RowStep, Register)], registers: &mut RowRegisters) -> Option<()> {
        for (step, target) in steps {
            let at = |register: Register| registers.bits(register);
            registers.bits[*target as usize] = match *step {
                RowStep::Binary(operation, a, b) => apply_binary(operation, at(a), at(b))?,
                RowStep::Unary(operation, a) => apply_unary(operation, at(a))?,
                RowStep::Select(condition, yes, no) => at(if at(condition) == 0 { no } else { yes }),
                RowStep::Test(test, text) => self.tests[test as usize].holds(registers.text(text)).into(),
                RowStep::Wide(step) => self.run_wide(&self.wide_steps[step as usize], *target, registers)?,
            };
        }
        Some(())
    }
}

impl RowRegisters {
    /// Returns the value that was set for a column of the current row.
    pub fn get(&self, read: &ColumnRead) -> ValueRef<'_> {
        if self.bits(read.null) != 0 {
            return ValueRef::Null;
        }
        self.value(TypedRegister { register: read.value, ty: RegisterType::from_column(read.ty) })
    }

    #[inline]
    fn bits(&self, register: Register) -> u64 {
        self.bits[register as usize]
    }

    #[inline]
    fn decimal(&self, register: Register) -> Decimal {
        self.decimals[self.bits(register) as usize]
    }

    #[inline]
    fn span(&self, register: Register) -> std::ops::Range<usize> {
        let bits = self.bits(register);
        (bits >> 32) as usize..bits as u32 as usize
    }

    #[inline]
    fn text(&self, register: Register) -> &str {
        &self.text[self.span(register)]
    }

    fn value(&self, TypedRegister { register, ty }: TypedRegister) -> ValueRef<'_> {
        let bits = self.bits(register);
        match ty {
            RegisterType::Int => ValueRef::Int(bits.cast_signed()),
            RegisterType::Float => ValueRef::Float(f64::from_bits(bits)),
            RegisterType::Boolean => ValueRef::Boolean(bits != 0),
            RegisterType::Date => ValueRef::Date(bits.cast_signed()),
            RegisterType::Timestamp => ValueRef::Timestamp(bits.cast_signed()),
            RegisterType::Decimal => ValueRef::Decimal(self.decimal(register)),
            RegisterType::Text => ValueRef::String(self.text(register)),
        }
    }
}

/// Appends `text` to `buffer`, and returns its span.
#[inline]
fn push_text(buffer: &mut String, text: &str) -> u64 {
    let start = buffer.len();
    buffer.push_str(text);
    span_from(start, buffer)
}

/// Returns the span from `start` to the end of `buffer`, packed as `start << 32 | end`.
#[inline]
fn span_from(start: usize, buffer: &str) -> u64 {
    (start as u64) << 32 | buffer.len() as u64
}
