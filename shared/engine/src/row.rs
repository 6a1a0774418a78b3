//! A scalar interpreter of the intermediate representation, for low-latency evaluation of a single row.
//!
//! It does not allocate. Its values and failing rows are the same as on the other tiers.

use quipu_formula::ValueRef;
use quipu_formula::typed::{Operation, ReadColumn, Register, RegisterType, TypedFormula, apply_binary, apply_unary};
use quipu_kernel::math;
use quipu_spec::calendar::{DATES, TIMESTAMPS};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use std::collections::HashMap;

/// A formula compiled for single rows. Threads share it, each with its own registers.
#[derive(Debug)]
pub struct RowProgram {
    reads: Vec<ColumnRead>,
    steps: Vec<RowStep>,
    result: usize,
    result_type: RegisterType,
    /// The register that holds the result's null flag, or `None` if no flag is computed.
    null: Option<usize>,
    /// The initial registers, which hold the constants.
    registers: Vec<u64>,
}

/// A column whose value the formula reads.
#[derive(Clone, Copy, Debug)]
pub struct ColumnRead {
    /// The index among the columns that the formula was compiled for.
    pub column: usize,
    /// The column's type. For decimals and strings, only the null flag is read.
    ty: RegisterType,
    /// Whether a null in this column makes the row null.
    is_strict: bool,
    /// The register that holds the column's value. It exists even if no step reads it, because a failed row is
    /// evaluated again on evalexpr, which needs the value.
    value: usize,
    /// The register of the null flag.
    null: usize,
}

#[derive(Clone, Copy, Debug)]
struct RowStep {
    operation: Operation,
    target: Register,
}

impl RowProgram {
    /// Compiles `typed`, which must have been lowered for `columns`. Returns `None` if the formula uses decimals or
    /// strings, or if rows that fail in it might still succeed on evalexpr.
    pub fn new(typed: &TypedFormula, columns: &[(String, ColumnType)]) -> Option<Self> {
        if typed.has_decimals() || typed.has_texts() || typed.defers() || !typed.tests().is_empty() {
            return None;
        }
        let read = |(index, read): (usize, &ReadColumn)| ColumnRead {
            column: read.column,
            ty: RegisterType::from_column(columns[read.column].1),
            is_strict: read.is_strict,
            value: 2 * index,
            null: 2 * index + 1,
        };
        let reads: Vec<ColumnRead> = typed.reads().iter().enumerate().map(read).collect();
        let registers = vec![0; 2 * reads.len()];
        let mut program =
            Self { reads, steps: Vec::new(), result: 0, result_type: typed.result_type(), null: None, registers };
        let mut known = HashMap::new();
        program.result = program.append(typed, &mut known);
        // Append the steps that compute the result's null flag. They run after the steps for the value, so any row that
        // would fail in them has already failed.
        program.null = typed.nulls().map(|nulls| program.append(nulls, &mut known));
        Some(program)
    }

    /// Appends the steps of `typed` that are not yet `known`. Returns the register of its result.
    fn append(&mut self, typed: &TypedFormula, known: &mut HashMap<Operation, Register>) -> usize {
        let mut targets: Vec<Register> = Vec::with_capacity(typed.instructions().len());
        for instruction in typed.instructions() {
            let at = |operand: Register| targets[operand as usize];
            let operation = match instruction.operation {
                Operation::Input(input) => {
                    let input = typed.inputs()[input as usize];
                    let read = self.reads.iter().find(|read| read.column == input.column);
                    let register = read.map_or(0, |read| if input.nulls { read.null } else { read.value });
                    targets.push(register as Register);
                    continue;
                }
                Operation::Constant(bits) => Operation::Constant(bits),
                Operation::Unary(operation, a) => Operation::Unary(operation, at(a)),
                Operation::Binary(operation, a, b) => Operation::Binary(operation, at(a), at(b)),
                Operation::Select(a, b, c) => Operation::Select(at(a), at(b), at(c)),
            };
            targets.push(*known.entry(operation).or_insert_with(|| {
                let target = self.registers.len() as Register;
                if let Operation::Constant(bits) = operation {
                    self.registers.push(bits);
                } else {
                    self.registers.push(0);
                    self.steps.push(RowStep { operation, target });
                }
                target
            }));
        }
        targets[typed.result() as usize] as usize
    }

    /// Returns the columns that the formula reads, in order of first use.
    pub fn reads(&self) -> &[ColumnRead] {
        &self.reads
    }

    /// Returns a new set of registers for one thread.
    pub fn registers(&self) -> Vec<u64> {
        self.registers.clone()
    }

    /// Computes the row whose columns were set in `registers`. Returns `None` if it fails. Null is [`Scalar::Empty`].
    #[inline]
    pub fn run(&self, registers: &mut [u64]) -> Option<Scalar> {
        for step in &self.steps {
            let at = |register: Register| registers[register as usize];
            let value = match step.operation {
                Operation::Binary(operation, a, b) => apply_binary(operation, at(a), at(b))?,
                Operation::Unary(operation, a) => apply_unary(operation, at(a))?,
                Operation::Select(condition, yes, no) => at(if at(condition) == 0 { no } else { yes }),
                Operation::Input(_) | Operation::Constant(_) => continue,
            };
            registers[step.target as usize] = value;
        }
        if self.null.is_some_and(|null| registers[null] != 0) {
            return Some(Scalar::Empty);
        }
        let bits = registers[self.result];
        Some(match self.result_type {
            RegisterType::Int => Scalar::Int(bits.cast_signed()),
            RegisterType::Float => Scalar::Float(math::canonical(f64::from_bits(bits))),
            RegisterType::Boolean => Scalar::Boolean(bits != 0),
            RegisterType::Date => Scalar::Date(bits.cast_signed()),
            RegisterType::Timestamp => Scalar::Timestamp(bits.cast_signed()),
            RegisterType::Decimal | RegisterType::Text => return None,
        })
    }
}

impl ColumnRead {
    /// Stores `value` in this column's registers. Returns false if `value` does not have the column's type, or if it is
    /// null and a null in this column makes the whole row null.
    #[inline]
    pub fn set(&self, registers: &mut [u64], value: ValueRef<'_>) -> bool {
        let bits = match (self.ty, value) {
            (RegisterType::Float, ValueRef::Float(float)) => float.to_bits(),
            (RegisterType::Int, ValueRef::Int(int)) => int.cast_unsigned(),
            (RegisterType::Boolean, ValueRef::Boolean(boolean)) => boolean.into(),
            (RegisterType::Date, ValueRef::Date(value)) if DATES.contains(&value) => value.cast_unsigned(),
            (RegisterType::Timestamp, ValueRef::Timestamp(value)) if TIMESTAMPS.contains(&value) => {
                value.cast_unsigned()
            }
            (RegisterType::Text, ValueRef::String(_)) | (RegisterType::Decimal, ValueRef::Decimal(_)) => 0,
            (_, ValueRef::Null) if !self.is_strict => 0,
            _ => return false,
        };
        registers[self.value] = bits;
        if !self.is_strict {
            registers[self.null] = (value == ValueRef::Null).into();
        }
        true
    }

    /// Returns the value that was last set.
    pub fn get(&self, registers: &[u64]) -> ValueRef<'static> {
        let bits = registers[self.value];
        match self.ty {
            _ if registers[self.null] != 0 => ValueRef::Null,
            RegisterType::Int => ValueRef::Int(bits.cast_signed()),
            RegisterType::Float => ValueRef::Float(f64::from_bits(bits)),
            RegisterType::Boolean => ValueRef::Boolean(bits != 0),
            RegisterType::Date => ValueRef::Date(bits.cast_signed()),
            RegisterType::Timestamp => ValueRef::Timestamp(bits.cast_signed()),
            RegisterType::Decimal => ValueRef::Decimal(Decimal::ZERO),
            RegisterType::Text => ValueRef::String(""),
        }
    }
}
