//! Evaluates a frequently used formula on the row program and the column engine.
//!
//! Neither reports errors. They leave a row that fails, or that may take long, to the tree-walking evaluator.

use super::scope::{CheckedType, Variable};
use quipu_calc::engine::{Engine, Plan, RowProgram, RowRegisters};
use quipu_calc::formula::{Formula, FormulaLimits, ValueRef};
use quipu_calc::ir::TypedFormula;
use quipu_spec::block::{Block, Column, Values};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, OnError, Scalar};
use std::ops::Range;
use std::sync::Arc;

/// The limits on a string's length, a call's fuel and the number of calls. Together they limit a row to a few
/// microseconds.
const TEXT_BYTES_MAX: usize = 256;
const CALL_FUEL_MAX: u64 = 2_048;
const CALLS_MAX: u64 = 8;
/// The maximum fuel that the tree-walking evaluator charges per token for copying a string of [`TEXT_BYTES_MAX`].
const TOKEN_FUEL: usize = 4 * TEXT_BYTES_MAX;
/// The memory of a plan and its row program is estimated from a fixed size, a size per instruction, and a factor per
/// byte of their strings. Strings are stored several times, and also as compiled patterns.
const PLAN_BYTES: usize = 4 << 10;
const INSTRUCTION_BYTES: usize = 384;
const TEXT_FACTOR: usize = 24;
/// The nanoseconds that it takes to move a value into a block or out of it.
const COPY_NS: f64 = 2.5;
/// The row program's cost model: nanoseconds to dispatch an instruction, and its slowdown against the column engine.
const STEP_NS: f64 = 2.0;
const ROW_FACTOR: f64 = 4.0;

pub(super) struct CompiledFormula {
    /// The estimated nanoseconds of a row on the row program, and within a block.
    pub(super) row_ns: f64,
    pub(super) block_row_ns: f64,
    plan: Arc<Plan>,
    program: RowProgram,
    /// The types of the columns, if the formula may run on the column engine.
    block_types: Option<Vec<ColumnType>>,
}

impl CompiledFormula {
    /// Compiles `formula` with one column for each variable. Returns `None` if only the tree-walking evaluator can run it.
    pub(super) fn new(formula: &Formula, types: &[(String, CheckedType)], limits: &FormulaLimits) -> Option<Self> {
        // Compiled code does not meter tuple literals, nor strings that are only tested for null.
        let tokens = formula.token_count();
        let bytes = TEXT_BYTES_MAX + tokens * size_of::<Scalar>();
        if limits.value_bytes_max < bytes
            || limits.fuel_max < (tokens * TOKEN_FUEL) as u64
            || limits.value_depth_max < 2
        {
            return None;
        }
        let has_nulls = types.iter().any(|(_, ty)| *ty == CheckedType::Null);
        if has_nulls && formula.reads_cells() {
            return None;
        }
        let compile = |null_type: &ColumnType| {
            let column = |(name, ty): &(String, CheckedType)| match ty {
                CheckedType::Null => Some((name.clone(), *null_type)),
                CheckedType::Plain(ty) => Some((name.clone(), *ty)),
                CheckedType::Tuple(_) => None,
            };
            let columns = types.iter().map(column).collect::<Option<Vec<_>>>()?;
            let plan = Plan::new(formula, &columns, &[], limits, TierChoice::Interpreter);
            let typed = plan.vectorised().filter(|typed| typed.calls() <= CALLS_MAX)?;
            let program = RowProgram::new(&plan, &columns)?.bounded(TEXT_BYTES_MAX, CALL_FUEL_MAX);
            // A block cannot be interrupted, so use block evaluation only if no row can consume much fuel.
            let runs_blocks = !has_nulls && !typed.has_texts();
            let block_types = runs_blocks.then(|| columns.iter().map(|(_, ty)| *ty).collect());
            let block_row_ns = (columns.len() + 1) as f64 * COPY_NS + typed.cost_ns();
            let row_ns = typed.instructions().len() as f64 * STEP_NS + block_row_ns * ROW_FACTOR;
            Some(Self { row_ns, block_row_ns, plan: Arc::new(plan), program, block_types })
        };
        // A null has no type, and gives the same result in a column of any type for which the formula compiles.
        let null_types = [ColumnType::Int, ColumnType::String, ColumnType::Boolean];
        null_types.iter().take(if has_nulls { null_types.len() } else { 1 }).find_map(compile)
    }

    pub(super) fn runs_blocks(&self) -> bool {
        self.block_types.is_some()
    }

    pub(super) fn registers(&self) -> RowRegisters {
        self.program.registers()
    }

    /// Returns the value of a row, unless the row is left to the tree-walking evaluator.
    pub(super) fn row(&self, registers: &mut RowRegisters, variables: &[Variable<'_>], row: usize) -> Option<Scalar> {
        self.program.begin(registers);
        for read in self.program.reads() {
            let value = match variables[read.column].at(row) {
                Scalar::Int(int) => ValueRef::Int(*int),
                Scalar::Float(float) => ValueRef::Float(*float),
                Scalar::Boolean(boolean) => ValueRef::Boolean(*boolean),
                Scalar::String(text) if text.len() <= TEXT_BYTES_MAX => ValueRef::String(text),
                Scalar::Date(days) => ValueRef::Date(*days),
                Scalar::Timestamp(microseconds) => ValueRef::Timestamp(*microseconds),
                Scalar::Decimal(decimal) => ValueRef::Decimal(*decimal),
                Scalar::Empty => ValueRef::Null,
                Scalar::String(_) | Scalar::Tuple(_) => return None,
            };
            if !self.program.set(registers, read, value) {
                return None;
            }
        }
        self.program.run(registers)
    }

    /// Evaluates `rows` on the column engine, if it can run them. Their values must have the compiled types.
    pub(super) fn block(&self, variables: &[Variable<'_>], rows: Range<usize>) -> Option<Values> {
        let typed = variables.iter().zip(self.block_types.as_ref()?);
        let columns = typed.map(|(variable, ty)| column(*variable, *ty, rows.clone())).collect::<Option<_>>()?;
        let block = Block { len: rows.len(), columns, nulls: vec![None; variables.len()], ..Block::default() };
        let mut values = Values::default();
        Engine::new(&self.plan).evaluate(&block, None, OnError::Skip, &mut values);
        Some(values)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let bytes = |typed: &TypedFormula| {
            let texts = typed.texts().iter().map(String::len).chain(typed.tests().iter().map(|test| test.bytes()));
            typed.instructions().len() * INSTRUCTION_BYTES + texts.sum::<usize>() * TEXT_FACTOR
        };
        PLAN_BYTES + self.plan.vectorised().map_or(0, |typed| bytes(typed) + typed.nulls().map_or(0, bytes))
    }
}

/// Copies values of the type `ty` into a column. Returns `None` if a string is too long.
fn column(variable: Variable<'_>, ty: ColumnType, rows: Range<usize>) -> Option<Column> {
    let values = rows.map(|row| variable.at(row));
    let mut column = Column::from_type(ty);
    match &mut column {
        Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints) => {
            ints.extend(values.map(|value| match value {
                Scalar::Int(int) | Scalar::Date(int) | Scalar::Timestamp(int) => *int,
                _ => 0,
            }));
        }
        Column::Float(floats) => floats.extend(values.map(|value| if let Scalar::Float(x) = value { *x } else { 0.0 })),
        Column::Boolean(booleans) => booleans.extend(values.map(|value| matches!(value, Scalar::Boolean(true)))),
        other => {
            for value in values {
                match (&mut *other, value) {
                    (Column::String(texts), Scalar::String(text)) if text.len() <= TEXT_BYTES_MAX => texts.push(text),
                    (Column::Decimal(decimals), Scalar::Decimal(decimal)) => decimals.push(*decimal),
                    _ => return None,
                }
            }
        }
    }
    Some(column)
}
