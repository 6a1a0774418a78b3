//! Evaluates formulas over blocks of rows, and generates the rows of sweeps and samples ([`source`]). The language
//! itself belongs in `quipu-formula`.
//!
//! Three tiers give identical results:
//!
//! - **evalexpr**: an [`Evaluator`] walks the parsed tree row by row. It handles formulas that have no intermediate
//!   representation ([`Plan::typed`]), and very small blocks.
//! - The **interpreter** runs the intermediate representation over chunks of rows, with SIMD loops.
//! - The **JIT** (feature `jit`) takes over once a process has evaluated enough rows of a formula.
//!
//! The interpreter and the JIT only detect which rows fail. Those rows run again on evalexpr for the exact error.
//!
//! A [`Plan`] is built once per process and formula, and is shared. An [`Engine`] belongs to one executor.

#![warn(missing_docs, unnameable_types)]

mod calls;
mod dictionary;
mod elements;
#[cfg(feature = "jit")]
mod fused;
mod grid;
mod inputs;
mod interpreter;
#[cfg(feature = "jit")]
mod jit;
mod joined;
mod lanes;
mod loops;
mod mixed;
mod plan;
mod ranges;
mod results;
mod row;
mod sets;
mod slices;
pub mod source;
#[cfg(test)]
mod tests;
mod texts;
mod wide;

#[cfg(feature = "jit")]
#[doc(hidden)]
pub use jit::{ElementFormat, ElementKind, StridedCode, StridedScratch};
pub use joined::no_column;
pub use plan::{FormulaFacts, Plan};
pub use row::{ColumnRead, RowProgram, RowRegisters};
pub use slices::InputSlice;

use inputs::{Widened, fits};
use interpreter::Registers;
use lanes::RowChecks;
use quipu_formula::{Evaluator, ValueCharge};
use quipu_ir::{Input, ReadColumn, RegisterType, TypedFormula};
use quipu_kernel::budget::OverBudget;
use quipu_kernel::columns::bounds;
use quipu_kernel::control::RunControl;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Column, Decimals, RowError, RowState, Values};
use quipu_spec::error::{Code, CodeText};
use quipu_spec::evaluation::EvalTier;
use quipu_spec::job::{OnError, Scalar};
use results::{booleans, decimals, set_states, set_value, strings, words};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wide::{Interpreted, ResultSlots};

/// The number of lanes in which the floats of a block are summed.
pub const SUM_LANES: usize = 16;

/// The maximum number of failing rows that get an error message. Later failures are only counted, since a shard reports
/// just its first few errors.
const EXPLAINED_ROWS_MAX: usize = 1_000;
/// The number of blocks that an engine times in order to choose between two ways of detecting failures: range analysis,
/// which proves that no row fails, and checking each operation. Range analysis is faster when the columns are in cache,
/// and slower when they come from main memory.
const TRIAL_BLOCKS: u32 = 16;
/// Blocks with fewer rows than this run on evalexpr, which needs no set-up.
const FEW_ROWS: usize = 8;
/// After this many consecutive blocks overflow 64 bits, an engine stops computing decimals as scaled ints.
const SCALED_MISSES_MAX: u32 = 8;

/// Evaluates one formula for one executor.
pub struct Engine {
    plan: Arc<Plan>,
    evaluator: Evaluator,
    registers: Registers,
    #[cfg(feature = "jit")]
    scratch: jit::Scratch,
    #[cfg(feature = "jit")]
    fused: Option<Box<fused::FusedRun>>,
    widened: Widened,
    grid: Option<Box<grid::GridRun>>,
    scaled_misses: u32,
    /// A scratch buffer of 64-bit results. It holds a boolean result before the conversion to `bool`, or the results of
    /// a block that is evaluated again to find its failing rows.
    wide: Vec<u64>,
    /// Like `wide`, with one buffer for each result of a joined plan.
    wide_results: Vec<Vec<u64>>,
    marks: Vec<u64>,
    bounds: Vec<(i64, i64)>,
    ranges: Vec<(i64, i64)>,
    explained: usize,
    explains_all: bool,
    mixed: MixedResults,
    trial: Trial,
    /// Rows evaluated by each tier, in the order of [`EvalTier::ALL`].
    tier_rows: [u64; EvalTier::ALL.len()],
}

/// What the caller does with results that are ints in some rows, and floats or decimals in others.
#[derive(Clone, Copy)]
enum MixedResults {
    Kept,
    /// See [`Engine::only_for_sums`].
    Summed,
    /// See [`Engine::convert_mixed_results`].
    Converted,
}

/// Timings that decide whether an engine uses per-operation checks or range analysis. It records the shortest time per
/// block for each method. The choice affects only speed.
#[derive(Debug, Default)]
struct Trial {
    blocks: u32,
    with_checks: Option<Duration>,
    with_proof: Option<Duration>,
}

impl Trial {
    /// Returns whether to try range analysis instead of per-operation checks for the next block.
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
    /// Creates an engine for one executor and shard.
    pub fn new(plan: &Arc<Plan>) -> Self {
        let mut registers = Registers::default();
        registers.wide.calls = plan.call_context();
        registers.wide.loops.choice = plan.choice();
        Self {
            plan: Arc::clone(plan),
            evaluator: plan.evaluator(),
            registers,
            #[cfg(feature = "jit")]
            scratch: jit::Scratch::default(),
            #[cfg(feature = "jit")]
            fused: None,
            widened: Widened::default(),
            grid: None,
            scaled_misses: 0,
            wide: Vec::new(),
            wide_results: Vec::new(),
            marks: Vec::new(),
            bounds: Vec::new(),
            ranges: Vec::new(),
            explained: 0,
            explains_all: false,
            mixed: MixedResults::Kept,
            trial: Trial::default(),
            tier_rows: [0; EvalTier::ALL.len()],
        }
    }

    /// Charges the strings and tuples of blocks to `memory`, and stops evaluating a block once `control` is cancelled
    /// or past its deadline.
    pub fn for_run(mut self, memory: &Arc<RunMemory>, control: &Arc<RunControl>) -> Result<Self, OverBudget> {
        self.evaluator.charge_values(ValueCharge::new(memory)?);
        self.evaluator.end_with(control);
        self.explains_all = control.keeps_errors();
        self.registers.wide.calls.control = Some(Arc::clone(control));
        Ok(self)
    }

    /// Declares that the caller only sums and counts the results. A formula such as `max(x, 0)` may then return its int
    /// 0 as a float or decimal, like its other rows, which is much faster than building a mixed column.
    pub fn only_for_sums(&mut self) {
        if self.plan.vectorised().is_some_and(|typed| !typed.makes_nulls()) {
            self.mixed = MixedResults::Summed;
        }
    }

    /// Declares that the caller converts the ints of a formula such as `max(x, 0)` to the type of its other rows. The
    /// engine may then do so itself, which is much faster than building a mixed column.
    pub fn convert_mixed_results(&mut self) {
        self.mixed = MixedResults::Converted;
    }

    /// Fails if the values of the last block exceeded the memory budget. Those values are then incomplete.
    pub fn check_memory(&mut self) -> Result<(), OverBudget> {
        self.evaluator.check_memory()
    }

    /// Returns the tier that has evaluated the most rows so far. A tie goes to the faster tier.
    pub fn main_tier(&self) -> EvalTier {
        Self::main_tier_of([self])
    }

    /// Like [`Self::main_tier`], over the rows of all `engines`.
    pub fn main_tier_of<'e>(engines: impl IntoIterator<Item = &'e Self>) -> EvalTier {
        let mut rows = [0; EvalTier::ALL.len()];
        for engine in engines {
            rows.iter_mut().zip(engine.tier_rows).for_each(|(rows, more)| *rows += more);
        }
        let rows = |tier: &EvalTier| rows[*tier as usize];
        EvalTier::ALL.into_iter().max_by_key(rows).filter(|tier| rows(tier) > 0).unwrap_or_default()
    }

    /// Evaluates the `selected` rows of a block (one flag per row; `None` selects all) into `values`, reusing its
    /// buffers. Unselected rows get the state `Hole` and cannot fail. Behaves like [`Evaluator::evaluate_where`],
    /// except that errors after the first `EXPLAINED_ROWS_MAX` may have neither code nor message.
    pub fn evaluate(&mut self, block: &Block, selected: Option<&[bool]>, on_error: OnError, values: &mut Values) {
        let plan = Arc::clone(&self.plan);
        let tier = plan.for_block(block).tier(block.len);
        let typed = plan.vectorised().filter(|typed| tier != EvalTier::Evalexpr && fits(&plan, typed, block));
        let by = typed.and_then(|typed| self.evaluate_typed(&plan, typed, tier, block, selected, on_error, values));
        if by.is_none() {
            // Free the previous block's strings before allocating new ones.
            values.column = Column::Float(Vec::new());
            let by_entries = dictionary::evaluate(&plan, &mut self.evaluator, block, selected);
            *values = by_entries.unwrap_or_else(|| self.evaluator.evaluate_where(block, selected, on_error));
        }
        self.tier_rows[by.unwrap_or(EvalTier::Evalexpr) as usize] += block.len as u64;
    }

    /// Returns the tier that computed the block, or `None` if the whole block must run on the tree evaluator.
    #[allow(clippy::too_many_arguments, reason = "the only caller passes its own arguments through")]
    fn evaluate_typed(
        &mut self,
        plan: &Plan,
        typed: &TypedFormula,
        mut tier: EvalTier,
        block: &Block,
        selected: Option<&[bool]>,
        on_error: OnError,
        values: &mut Values,
    ) -> Option<EvalTier> {
        values.first_row = block.first_row;
        values.errors.clear();
        values.states.clear();
        values.states.resize(block.len, RowState::Valid);
        let failed_state = match on_error {
            OnError::Null => RowState::Null,
            OnError::Skip | OnError::Fail => RowState::Hole,
        };
        set_states(typed, block, selected, failed_state, values);
        self.registers.wide.is_incomplete = false;
        if let Some(scaled_tier) = self.compute_scaled(plan, block, values) {
            tier = scaled_tier;
        } else if mixed::is_int_or_decimal(typed) {
            return None;
        } else if self.compute_column(plan, typed, tier, block, values) {
            if !typed.defers() {
                self.mark_failed(plan, typed, block);
            }
            if self.registers.wide.is_incomplete {
                return None;
            }
            self.explain_failed(block, typed.defers(), failed_state, values)?;
        }
        if typed.has_texts() {
            self.evaluator.charge_texts(self.registers.wide.charged_bytes());
        }
        if let (Some(typed), Some(program)) = (typed.nulls(), plan.nulls()) {
            self.mark_nulls(plan, typed, program, block, values);
        }
        mixed::narrow(values);
        (!self.registers.wide.is_incomplete).then_some(tier)
    }

    /// Computes decimals as scaled 64-bit ints. Returns the tier, or `None` if the block needs 128-bit decimals.
    fn compute_scaled(&mut self, plan: &Plan, block: &Block, values: &mut Values) -> Option<EvalTier> {
        if self.scaled_misses >= SCALED_MISSES_MAX {
            return None;
        }
        let scaled = plan.scaled()?;
        let typed = scaled.vectorised().filter(|typed| fits(plan, typed, block))?;
        let tier = scaled.for_block(block).tier(block.len);
        let failed = self.compute_column(scaled, typed, tier, block, values);
        self.scaled_misses = if failed { self.scaled_misses + 1 } else { 0 };
        (!failed).then_some(tier)
    }

    /// Computes `values.column`, and returns whether a row failed. `values.states` must already be set.
    fn compute_column(
        &mut self,
        plan: &Plan,
        typed: &TypedFormula,
        tier: EvalTier,
        block: &Block,
        values: &mut Values,
    ) -> bool {
        let (rows, column) = (block.len, &mut values.column);
        // A constant boolean has a fast path, because reductions count their rows with the formula `true`.
        if let Some(constant) = typed.constant_boolean() {
            booleans(column, rows).fill(constant);
            return false;
        }
        let plan = plan.for_block(block);
        let typed = plan.vectorised().unwrap_or(typed);
        if typed.defers() {
            // Mark every row that is not valid, because function calls skip the rows that are set in `marks`.
            self.marks.clear();
            self.marks.extend(values.states.iter().map(|state| u64::from(*state != RowState::Valid)));
        }
        self.widened.fill(typed, block);
        let wants_proof = self.trial.wants_proof() && !typed.defers();
        let start = Instant::now();
        let proven = !typed.can_fail() || (wants_proof && self.proven(typed, block));
        let mut wide = std::mem::take(&mut self.wide);
        let mut compute = |out: ResultSlots<'_, '_>| self.compute(plan, typed, tier, proven, block, out);
        let failed = match typed.result_type() {
            _ if typed.is_mixed() => {
                wide.resize(3 * rows, 0);
                let (others, rest) = wide.split_at_mut(rows);
                let (ints, are_ints) = rest.split_at_mut(rows);
                let failed = compute(ResultSlots::Bits(&mut [others, ints, are_ints]));
                // `mark_nulls` may still change the state of a row with a null input.
                let has_null = |row: usize| {
                    let nulls = |read: &ReadColumn| block.nulls.get(read.column)?.as_ref();
                    self.plan.nulls().is_some() && typed.reads().iter().filter_map(nulls).any(|nulls| nulls[row])
                };
                let is_valid = |row: usize| values.states[row] == RowState::Valid && !has_null(row);
                let (results, scale) = ([&*others, ints, are_ints], typed.result_scale(0));
                match if failed { MixedResults::Kept } else { self.mixed } {
                    MixedResults::Summed if mixed::write_for_sum(results, scale, &is_valid, column) => {}
                    MixedResults::Converted => mixed::write_converted(results, scale, column),
                    _ => mixed::write(others, scale, ints, are_ints, column),
                }
                failed
            }
            RegisterType::Boolean => {
                wide.resize(rows, 0);
                let failed = compute(ResultSlots::Bits(&mut [&mut wide]));
                lanes::narrow(&wide, booleans(column, rows));
                failed
            }
            RegisterType::Decimal => compute(ResultSlots::Decimals(decimals(column, rows))),
            RegisterType::Text => compute(ResultSlots::Texts(strings(column), rows)),
            ty => compute(ResultSlots::Bits(&mut [words(column, ty, typed.result_scale(0), rows)])),
        };
        self.wide = wide;
        self.trial.note(wants_proof, start.elapsed());
        failed
    }

    /// Runs the program that computes where the formula's result is null, and sets the state of those rows to `Null`.
    fn mark_nulls(
        &mut self,
        plan: &Plan,
        typed: &TypedFormula,
        program: &Interpreted,
        block: &Block,
        values: &mut Values,
    ) {
        let has_nulls = |input: &Input| input.nulls && matches!(block.nulls.get(input.column), Some(Some(_)));
        if !typed.makes_nulls() && !typed.inputs().iter().any(has_nulls) {
            return;
        }
        self.wide.resize(block.len, 0);
        if !self.find_scaled_nulls(plan, block) {
            self.find_nulls(typed, program, block);
        }
        for (state, null) in values.states.iter_mut().zip(&self.wide) {
            *state =
                std::hint::select_unpredictable((*null != 0) & (*state == RowState::Valid), RowState::Null, *state);
        }
    }

    /// Like [`Self::find_nulls`], with decimals as scaled ints. Returns false if the block needs 128-bit decimals.
    fn find_scaled_nulls(&mut self, plan: &Plan, block: &Block) -> bool {
        let is_usable = |(typed, _): &&(_, _)| self.scaled_misses < SCALED_MISSES_MAX && fits(plan, typed, block);
        let Some((typed, program)) = plan.scaled_nulls().filter(is_usable) else { return false };
        self.widened.fill(typed, block);
        let inputs = self.widened.inputs(typed, block);
        !program.run(&mut self.registers, &inputs, ResultSlots::Bits(&mut [&mut self.wide]), RowChecks::Any)
    }

    /// Sets `wide` to a nonzero value in the rows whose result is null.
    fn find_nulls(&mut self, typed: &TypedFormula, program: &Interpreted, block: &Block) {
        self.widened.fill(typed, block);
        let inputs = self.widened.inputs(typed, block);
        let unmarked = |marks: &[u64]| marks.iter().filter(|mark| **mark == 0).count();
        let unmarked_before = typed.has_texts().then(|| unmarked(&self.marks));
        // The program that finds null rows normally needs no failure checks: any row that would fail in it has already
        // failed while the formula's value was computed.
        let checks = if typed.defers() { RowChecks::Mark(&mut self.marks) } else { RowChecks::Proven };
        program.run(&mut self.registers, &inputs, ResultSlots::Bits(&mut [&mut self.wide]), checks);
        // This program has its own memos, so it can run out of space for strings where the formula's program did not.
        self.registers.wide.is_incomplete |= unmarked_before.is_some_and(|before| unmarked(&self.marks) < before);
        if typed.defers() {
            // Do not set marked rows to null. They were re-evaluated on evalexpr, which has already set their final
            // state.
            self.wide.iter_mut().zip(&self.marks).for_each(|(null, mark)| *null &= u64::from(*mark == 0));
        }
    }

    /// Returns whether range analysis, using the minimum and maximum of each int column, proves that no row of the
    /// block can fail.
    fn proven(&mut self, typed: &TypedFormula, block: &Block) -> bool {
        self.bounds.clear();
        self.bounds.extend(typed.inputs().iter().map(|input| match &block.columns[input.column] {
            Column::Int(values) | Column::Decimal(Decimals::Scaled { units: values, .. })
                if !input.nulls && input.ty == RegisterType::Int =>
            {
                bounds(values)
            }
            _ => (0, 0),
        }));
        ranges::cannot_fail(typed, &self.bounds, &mut self.ranges)
    }

    /// Computes the block. Returns whether a row failed.
    fn compute(
        &mut self,
        plan: &Plan,
        typed: &TypedFormula,
        tier: EvalTier,
        proven: bool,
        block: &Block,
        mut out: ResultSlots<'_, '_>,
    ) -> bool {
        if let ResultSlots::Bits(outs) = &mut out
            && self.compute_hoisted(typed, tier, block, outs)
        {
            return false;
        }
        let inputs = self.widened.inputs(typed, block);
        #[cfg(feature = "jit")]
        let out = match out {
            ResultSlots::Bits(outs) if tier == EvalTier::Jit => match plan.compiled(proven) {
                Some(compiled) => return compiled.run(&mut self.scratch, &inputs.bits, outs),
                None => ResultSlots::Bits(outs),
            },
            out => out,
        };
        let checks = if typed.defers() {
            RowChecks::Mark(&mut self.marks)
        } else if proven {
            RowChecks::Proven
        } else {
            RowChecks::Any
        };
        plan.interpreter().is_some_and(|program| program.run(&mut self.registers, &inputs, out, checks))
    }

    /// Marks the rows that fail.
    fn mark_failed(&mut self, plan: &Plan, typed: &TypedFormula, block: &Block) {
        self.marks.clear();
        self.marks.resize(block.len, 0);
        self.widened.fill(typed, block);
        self.wide.resize(block.len, 0);
        let inputs = self.widened.inputs(typed, block);
        if let Some(program) = plan.interpreter() {
            program.run(
                &mut self.registers,
                &inputs,
                ResultSlots::Bits(&mut [&mut self.wide]),
                RowChecks::Mark(&mut self.marks),
            );
        }
    }

    /// Re-evaluates on evalexpr each row that is marked as failed but still has the state `Valid`. evalexpr supplies
    /// the row's error. If `defers` is true, the row may succeed on evalexpr, and its value is stored. Returns `None`
    /// if the result column cannot hold that value.
    fn explain_failed(
        &mut self,
        block: &Block,
        defers: bool,
        failed_state: RowState,
        values: &mut Values,
    ) -> Option<()> {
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
                    Ok(value) if defers => {
                        set_value(&mut values.column, index, &value)?;
                        values.states[index] = RowState::Valid;
                        continue;
                    }
                    // The row failed on a fast tier but succeeded on evalexpr, which tests are meant to rule out.
                    // Report an error, because that is safer than a possibly wrong value.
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
        Some(())
    }
}
