//! Evaluates formulas over blocks of rows, and generates the rows of sweeps and samples ([`source`]). The language
//! itself belongs in `quipu-formula`.
//!
//! Three tiers give identical results:
//!
//! - **evalexpr**: an [`Evaluator`] walks the parsed tree row by row. It handles formulas that have no intermediate
//!   representation ([`Plan::typed`]), and very small blocks.
//! - The **interpreter** ([`interpreter`]) runs the intermediate representation over chunks of rows, with SIMD loops.
//! - The **JIT** (feature `jit`) takes over once a process has evaluated enough rows of a formula.
//!
//! The interpreter and the JIT only detect which rows fail. Those rows run again on evalexpr for the exact error.
//!
//! A [`Plan`] is built once per process and formula, and is shared. An [`Engine`] belongs to one executor.

#![deny(unreachable_pub)]
#![warn(missing_docs, unnameable_types)]

mod calls;
pub mod interpreter;
#[cfg(feature = "jit")]
pub mod jit;
mod joined;
mod lanes;
mod mixed;
mod plan;
mod ranges;
mod row;
pub mod source;
#[cfg(test)]
mod tests;
mod wide;

pub use joined::no_column;
pub use plan::{FormulaFacts, JIT_ROWS_MIN, Plan};
pub use row::{ColumnRead, RowProgram};

use interpreter::Registers;
use lanes::RowChecks;
use quipu_formula::typed::{Input, RegisterType, TextTest, TypedFormula};
use quipu_formula::{Evaluator, ValueCharge};
use quipu_kernel::budget::OverBudget;
use quipu_kernel::columns::become_type;
use quipu_kernel::control::RunControl;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Column, RowError, RowState, Values};
use quipu_spec::decimal::Decimal;
use quipu_spec::error::{Code, CodeText};
use quipu_spec::evaluation::EvalTier;
use quipu_spec::job::{ColumnType, OnError, Scalar};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wide::{BlockInputs, Interpreted, ResultSlots};

/// Rows that fail beyond these are counted, not explained: a shard reports its first few only.
const EXPLAINED_ROWS_MAX: usize = 1_000;
/// Blocks by which an engine finds out whether proving that no row fails is cheaper than the checks: it is where the
/// columns are in cache, and not where they come from memory.
const TRIAL_BLOCKS: u32 = 16;
/// Blocks of fewer rows go to evalexpr, which needs no set-up.
const FEW_ROWS: usize = 8;

/// Evaluates one formula for one executor.
pub struct Engine {
    plan: Arc<Plan>,
    evaluator: Evaluator,
    registers: Registers,
    #[cfg(feature = "jit")]
    scratch: jit::Scratch,
    /// Boolean inputs as 64 bits a row, in the order of the inputs.
    widened: Vec<Vec<u64>>,
    /// A boolean result before it is narrowed, or the values of a block whose failures are looked for.
    wide: Vec<u64>,
    /// The same for each value of a joined plan.
    wide_results: Vec<Vec<u64>>,
    marks: Vec<u64>,
    bounds: Vec<(i64, i64)>,
    ranges: Vec<(i64, i64)>,
    explained: usize,
    explains_all: bool,
    trial: Trial,
    /// Rows so far, in the order of [`EvalTier::ALL`].
    tier_rows: [u64; EvalTier::ALL.len()],
}

/// The best times of a block with checks and with a proof, until one is chosen. The choice affects only the speed.
#[derive(Debug, Default)]
struct Trial {
    blocks: u32,
    with_checks: Option<Duration>,
    with_proof: Option<Duration>,
}

impl Trial {
    /// Whether to try a proof for the next block.
    fn wants_proof(&self) -> bool {
        if self.blocks < TRIAL_BLOCKS { self.blocks.is_multiple_of(2) } else { self.with_proof <= self.with_checks }
    }

    fn note(&mut self, proof: bool, time: Duration) {
        if self.blocks < TRIAL_BLOCKS {
            self.blocks += 1;
            let best = if proof { &mut self.with_proof } else { &mut self.with_checks };
            *best = Some(best.map_or(time, |best| best.min(time)));
        }
    }
}

impl Engine {
    /// For one executor and shard.
    pub fn new(plan: &Arc<Plan>) -> Self {
        let mut registers = Registers::default();
        registers.wide.calls = plan.call_context();
        Self {
            plan: Arc::clone(plan),
            evaluator: plan.evaluator(),
            registers,
            #[cfg(feature = "jit")]
            scratch: jit::Scratch::default(),
            widened: Vec::new(),
            wide: Vec::new(),
            wide_results: Vec::new(),
            marks: Vec::new(),
            bounds: Vec::new(),
            ranges: Vec::new(),
            explained: 0,
            explains_all: false,
            trial: Trial::default(),
            tier_rows: [0; EvalTier::ALL.len()],
        }
    }

    /// Charges texts and tuples of blocks to a memory, and ends a block with its run.
    pub fn of_run(mut self, memory: &Arc<RunMemory>, control: &Arc<RunControl>) -> Result<Self, OverBudget> {
        self.evaluator.charge_values(ValueCharge::new(memory)?);
        self.evaluator.end_with(control);
        self.explains_all = control.keeps_errors();
        self.registers.wide.calls.control = Some(Arc::clone(control));
        Ok(self)
    }

    /// Fails if there was no memory for the values of the last block, which are then incomplete.
    pub fn check_memory(&mut self) -> Result<(), OverBudget> {
        self.evaluator.check_memory()
    }

    /// The tier that has evaluated most rows so far; the faster one of two with equal numbers.
    pub fn main_tier(&self) -> EvalTier {
        Self::main_tier_of([self])
    }

    /// The same of several engines together.
    pub fn main_tier_of<'e>(engines: impl IntoIterator<Item = &'e Self>) -> EvalTier {
        let mut rows = [0; EvalTier::ALL.len()];
        for engine in engines {
            rows.iter_mut().zip(engine.tier_rows).for_each(|(rows, more)| *rows += more);
        }
        let rows = |tier: &EvalTier| rows[*tier as usize];
        EvalTier::ALL.into_iter().max_by_key(rows).filter(|tier| rows(tier) > 0).unwrap_or_default()
    }

    /// Evaluates the rows of a block that are `selected` (one flag a row; `None` is all) into `values`, whose buffers are
    /// used again. The other rows are holes and can't fail. See [`Evaluator::evaluate_where`]: the same, but that errors
    /// beyond the first have neither code nor message.
    pub fn evaluate(&mut self, block: &Block, selected: Option<&[bool]>, on_error: OnError, values: &mut Values) {
        let plan = Arc::clone(&self.plan);
        let tier = plan.tier(block.len);
        let by = match plan.vectorised() {
            Some(typed) if tier != EvalTier::Evalexpr && fits(&plan, typed, block) => {
                self.evaluate_typed(&plan, typed, tier, block, selected, on_error, values);
                tier
            }
            _ => {
                // Frees its texts before the next ones are made.
                values.column = Column::Float(Vec::new());
                *values = self.evaluator.evaluate_where(block, selected, on_error);
                EvalTier::Evalexpr
            }
        };
        self.tier_rows[by as usize] += block.len as u64;
    }

    #[allow(clippy::too_many_arguments, reason = "one caller, which has them all")]
    fn evaluate_typed(
        &mut self,
        plan: &Plan,
        typed: &TypedFormula,
        tier: EvalTier,
        block: &Block,
        selected: Option<&[bool]>,
        on_error: OnError,
        values: &mut Values,
    ) {
        let rows = block.len;
        values.first_row = block.first_row;
        values.errors.clear();
        values.states.clear();
        values.states.resize(rows, RowState::Valid);
        let failed_state = match on_error {
            OnError::Null => RowState::Null,
            OnError::Skip | OnError::Fail => RowState::Hole,
        };
        set_states(typed, block, selected, failed_state, values);
        if typed.defers() {
            // No function is called in a row that is marked.
            self.marks.clear();
            self.marks.extend(values.states.iter().map(|state| u64::from(*state != RowState::Valid)));
        }
        self.widen(typed, block);
        let wants_proof = self.trial.wants_proof() && !typed.defers();
        let start = Instant::now();
        let proven = !typed.can_fail() || (wants_proof && self.proven(typed, block));
        let failed = match typed.result_type() {
            _ if typed.is_mixed() => {
                let mut wide = std::mem::take(&mut self.wide);
                wide.resize(3 * rows, 0);
                let (floats, rest) = wide.split_at_mut(rows);
                let (ints, are_ints) = rest.split_at_mut(rows);
                let failed =
                    self.compute(plan, typed, tier, proven, block, ResultSlots::Bits(&mut [floats, ints, are_ints]));
                mixed::write(floats, ints, are_ints, &mut values.column);
                self.wide = wide;
                failed
            }
            ty @ (RegisterType::Int | RegisterType::Date | RegisterType::Timestamp) => {
                let out = bytemuck::cast_slice_mut(ints(values, ty, rows));
                self.compute(plan, typed, tier, proven, block, ResultSlots::Bits(&mut [out]))
            }
            RegisterType::Float => {
                let out = bytemuck::cast_slice_mut(floats(values, rows));
                self.compute(plan, typed, tier, proven, block, ResultSlots::Bits(&mut [out]))
            }
            RegisterType::Boolean => {
                let mut wide = std::mem::take(&mut self.wide);
                wide.resize(rows, 0);
                let failed = self.compute(plan, typed, tier, proven, block, ResultSlots::Bits(&mut [&mut wide]));
                lanes::narrow(&wide, booleans(values, rows));
                self.wide = wide;
                failed
            }
            RegisterType::Decimal => {
                let out = ResultSlots::Decimals(decimals(values, rows));
                self.compute(plan, typed, tier, proven, block, out)
            }
        };
        self.trial.note(wants_proof, start.elapsed());
        if failed && !typed.defers() {
            self.mark_failed(plan, typed, block);
        }
        if failed {
            self.explain_failed(block, typed.defers(), failed_state, values);
        }
        if let (Some(typed), Some(program)) = (typed.nulls(), plan.nulls()) {
            self.mark_nulls(typed, program, block, values);
        }
        mixed::narrow(values);
    }

    /// Finds the rows that are null although the formula could be computed.
    fn mark_nulls(&mut self, typed: &TypedFormula, program: &Interpreted, block: &Block, values: &mut Values) {
        let has_nulls = |input: &Input| input.nulls && matches!(block.nulls.get(input.column), Some(Some(_)));
        if !typed.makes_nulls() && !typed.inputs().iter().any(has_nulls) {
            return;
        }
        self.widen(typed, block);
        self.wide.resize(block.len, 0);
        let inputs = inputs(typed, block, &self.widened);
        // A row whose operations fail here has failed before.
        let checks = if typed.defers() { RowChecks::Mark(&mut self.marks) } else { RowChecks::Proven };
        program.run(&mut self.registers, &inputs, ResultSlots::Bits(&mut [&mut self.wide]), checks);
        if typed.defers() {
            // Evalexpr has decided the rows that are marked.
            self.wide.iter_mut().zip(&self.marks).for_each(|(null, mark)| *null &= u64::from(*mark == 0));
        }
        for (state, null) in values.states.iter_mut().zip(&self.wide) {
            if *null != 0 && *state == RowState::Valid {
                *state = RowState::Null;
            }
        }
    }

    /// Widens boolean columns, and nulls that the formula asks for.
    fn widen(&mut self, typed: &TypedFormula, block: &Block) {
        self.widened.resize_with(typed.inputs().len(), Vec::new);
        for (input, widened) in typed.inputs().iter().zip(&mut self.widened) {
            if let (Some(test), Some(Column::String(texts))) = (input.test, block.columns.get(input.column)) {
                answer(&typed.tests()[test], &texts[..block.len], widened);
                continue;
            }
            let booleans = match (input.nulls, block.columns.get(input.column), block.nulls.get(input.column)) {
                (false, Some(Column::Boolean(values)), _) => values,
                (true, _, Some(Some(nulls))) => nulls,
                (true, ..) => {
                    widened.clear();
                    widened.resize(block.len, 0);
                    continue;
                }
                (false, ..) => continue,
            };
            widened.resize(booleans.len(), 0);
            lanes::widen(booleans, widened);
        }
    }

    /// Whether the bounds of the block's ints prove that no row of it can fail.
    fn proven(&mut self, typed: &TypedFormula, block: &Block) -> bool {
        self.bounds.clear();
        self.bounds.extend(typed.inputs().iter().map(|input| match &block.columns[input.column] {
            Column::Int(values) if !input.nulls => lanes::bounds(values),
            _ => (0, 0),
        }));
        ranges::cannot_fail(typed, &self.bounds, &mut self.ranges)
    }

    /// Computes the block; gives whether a row failed.
    fn compute(
        &mut self,
        plan: &Plan,
        typed: &TypedFormula,
        tier: EvalTier,
        proven: bool,
        block: &Block,
        out: ResultSlots<'_, '_>,
    ) -> bool {
        let inputs = inputs(typed, block, &self.widened);
        #[cfg(feature = "jit")]
        let out = match out {
            ResultSlots::Bits(outs) if tier == EvalTier::Jit => match plan.compiled(proven) {
                Some(compiled) => return compiled.run(&mut self.scratch, &inputs.bits, outs),
                None => ResultSlots::Bits(outs),
            },
            out => out,
        };
        let _ = tier;
        let checks = match proven {
            _ if typed.defers() => RowChecks::Mark(&mut self.marks),
            true => RowChecks::Proven,
            false => RowChecks::Any,
        };
        plan.interpreter().is_some_and(|program| program.run(&mut self.registers, &inputs, out, checks))
    }

    /// Marks the rows that fail.
    fn mark_failed(&mut self, plan: &Plan, typed: &TypedFormula, block: &Block) {
        self.marks.clear();
        self.marks.resize(block.len, 0);
        self.wide.resize(block.len, 0);
        let inputs = inputs(typed, block, &self.widened);
        if let Some(program) = plan.interpreter() {
            program.run(
                &mut self.registers,
                &inputs,
                ResultSlots::Bits(&mut [&mut self.wide]),
                RowChecks::Mark(&mut self.marks),
            );
        }
    }

    /// Runs the marked rows that have a value again on evalexpr, which says why they fail, or, where the typed form
    /// `defers` to it, what they are.
    fn explain_failed(&mut self, block: &Block, defers: bool, failed_state: RowState, values: &mut Values) {
        let marked = self.marks.iter().enumerate().filter(|(_, mark)| **mark != 0).map(|(index, _)| index);
        let before = values.errors.len();
        for index in marked.filter(|index| values.states[*index] == RowState::Valid).collect::<Vec<_>>() {
            let row = block.first_row + index as u64;
            values.states[index] = failed_state;
            let explained = if defers {
                !self.evaluator.is_over()
            } else {
                self.explains_all || self.explained < EXPLAINED_ROWS_MAX
            };
            let (code, message) = if explained {
                self.explained += 1;
                match self.evaluator.evaluate_row(block, index) {
                    Err(error) => (error.code.into(), error.to_string()),
                    Ok(Scalar::Empty) if defers => {
                        values.states[index] = RowState::Null;
                        continue;
                    }
                    Ok(value) if defers && set_value(&mut values.column, index, &value) => {
                        values.states[index] = RowState::Valid;
                        continue;
                    }
                    // The tiers are tested to agree; if they ever do not, no value is better than a wrong one.
                    Ok(_) => (
                        Code::TiersDisagree.into(),
                        "the engine's tiers disagree on this row; please report it".to_owned(),
                    ),
                }
            } else {
                (CodeText::default(), String::new())
            };
            values.errors.push(RowError { row, code, message });
        }
        if before > 0 {
            values.errors.sort_by_key(|error| error.row);
        }
    }
}

/// Sets a row of a column, if the value is of its type.
fn set_value(column: &mut Column, index: usize, value: &Scalar) -> bool {
    match (column, value) {
        (Column::Int(all), Scalar::Int(value))
        | (Column::Date(all), Scalar::Date(value))
        | (Column::Timestamp(all), Scalar::Timestamp(value)) => all[index] = *value,
        (Column::Float(all), Scalar::Float(value)) => all[index] = *value,
        (Column::Boolean(all), Scalar::Boolean(value)) => all[index] = *value,
        (Column::Decimal(all), Scalar::Decimal(value)) => all[index] = *value,
        (Column::Mixed(all), value) => all[index] = value.clone(),
        _ => return false,
    }
    true
}

/// Answers a test for each text.
fn answer(test: &TextTest, texts: &[String], answers: &mut Vec<u64>) {
    answers.clear();
    answers.extend(texts.iter().map(|text| u64::from(test.holds(text))));
}

/// Whether the block's columns are what the typed form was made for. Rows of very long texts may fail, which only evalexpr
/// says.
fn fits(plan: &Plan, typed: &TypedFormula, block: &Block) -> bool {
    typed.inputs().iter().all(|input| {
        let column = block.columns.get(input.column);
        column.is_some_and(|column| column.len() >= block.len)
            && match (input.test, input.ty, column) {
                _ if input.nulls => true,
                (Some(_), _, Some(Column::String(texts))) => {
                    plan.text_bytes_max().is_some_and(|max| texts[..block.len].iter().all(|text| text.len() <= max))
                }
                (None, RegisterType::Int, Some(Column::Int(_)))
                | (None, RegisterType::Float, Some(Column::Float(_)))
                | (None, RegisterType::Boolean, Some(Column::Boolean(_)))
                | (None, RegisterType::Date, Some(Column::Date(_)))
                | (None, RegisterType::Timestamp, Some(Column::Timestamp(_)))
                | (None, RegisterType::Decimal, Some(Column::Decimal(_))) => true,
                _ => false,
            }
    })
}

/// The values of each input.
fn inputs<'a>(typed: &TypedFormula, block: &'a Block, widened: &'a [Vec<u64>]) -> BlockInputs<'a> {
    let bits = |(index, input): (usize, &Input)| match &block.columns[input.column] {
        _ if input.nulls => &widened[index][..block.len],
        Column::Int(values) | Column::Date(values) | Column::Timestamp(values) => {
            bytemuck::cast_slice(&values[..block.len])
        }
        Column::Float(values) => bytemuck::cast_slice(&values[..block.len]),
        Column::Decimal(_) => &[][..],
        _ => &widened[index][..block.len],
    };
    let decimals = |input: &Input| match &block.columns[input.column] {
        Column::Decimal(values) if !input.nulls => &values[..block.len],
        _ => &[],
    };
    BlockInputs {
        bits: typed.inputs().iter().enumerate().map(bits).collect(),
        decimals: typed.inputs().iter().map(decimals).collect(),
    }
}

/// Nulls, rows that could not be read, and rows that are not selected.
fn set_states(typed: &TypedFormula, block: &Block, selected: Option<&[bool]>, failed: RowState, values: &mut Values) {
    for read in typed.reads().iter().filter(|read| read.is_strict) {
        if let Some(Some(nulls)) = block.nulls.get(read.column) {
            for (state, null) in values.states.iter_mut().zip(nulls) {
                if *null {
                    *state = RowState::Null;
                }
            }
        }
    }
    if let Some(selected) = selected {
        for (index, state) in values.states.iter_mut().enumerate() {
            if selected.get(index) != Some(&true) {
                *state = RowState::Hole;
            }
        }
    }
    for bad in &block.bad_rows {
        let index = (bad.row - block.first_row) as usize;
        if selected.is_some_and(|selected| selected.get(index) != Some(&true)) {
            continue;
        }
        if let Some(state) = values.states.get_mut(index) {
            *state = failed;
            values.errors.push(bad.clone());
        }
    }
}

/// The column of results as ints, which may stand for dates, of this many rows.
fn ints(values: &mut Values, ty: RegisterType, rows: usize) -> &mut [i64] {
    become_type(&mut values.column, ty.column_type());
    match &mut values.column {
        Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints) => {
            ints.resize(rows, 0);
            ints
        }
        _ => unreachable!("it was just made one"),
    }
}

fn floats(values: &mut Values, rows: usize) -> &mut [f64] {
    if !matches!(values.column, Column::Float(_)) {
        values.column = Column::Float(Vec::new());
    }
    match &mut values.column {
        Column::Float(floats) => {
            floats.resize(rows, 0.0);
            floats
        }
        _ => unreachable!("it was just made one"),
    }
}

fn decimals(values: &mut Values, rows: usize) -> &mut [Decimal] {
    become_type(&mut values.column, ColumnType::Decimal(None));
    match &mut values.column {
        Column::Decimal(decimals) => {
            decimals.resize(rows, Decimal::ZERO);
            decimals
        }
        _ => unreachable!("it was just made one"),
    }
}

fn booleans(values: &mut Values, rows: usize) -> &mut [bool] {
    if !matches!(values.column, Column::Boolean(_)) {
        values.column = Column::Boolean(Vec::new());
    }
    match &mut values.column {
        Column::Boolean(booleans) => {
            booleans.resize(rows, false);
            booleans
        }
        _ => unreachable!("it was just made one"),
    }
}
