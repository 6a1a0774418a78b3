//! Evaluates a formula over a grid, computing each term only as often as its axes change.
//!
//! [`hoisting`] chooses the terms, [`cache`] holds their values, and [`program`] evaluates the rest for each row. Every
//! value comes from the same operations as without hoisting. If one of them fails, the engine evaluates the block
//! without hoisting, which finds the failing rows.

mod cache;
mod hoisting;
mod program;
mod projection;
#[cfg(test)]
mod tests;

use crate::source::SweepSource;
use crate::{Engine, Plan, SUM_LANES, booleans, lanes, words};
use program::{GridInput, GridProgram, GridSink, LEVELS, TierBuffers};
use quipu_ir::{Input, RegisterType, TypedFormula};
use quipu_kernel::budget::{ByteBudget, Charge};
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::evaluation::EvalTier;
use std::ops::Range;
use std::sync::Arc;

/// An engine stops hoisting after this many consecutive blocks with a failure.
const MISSES_MAX: u32 = 8;

/// The hoisted form of an engine's formula.
pub(crate) struct GridRun {
    program: GridProgram,
    /// The address of the `TypedFormula` that `program` was built from. A plan has several variants of its formula.
    formula: usize,
    /// The result's type, if the formula has a single result that is never null and depends only on axes.
    column_type: Option<RegisterType>,
    misses: u32,
    _charge: Charge,
}

impl Plan {
    /// Returns the plan that evaluates the blocks of a grid, which have no nulls.
    fn for_grid(&self) -> &Self {
        self.for_block(&Block::default())
    }
}

impl Engine {
    /// Enables hoisting. Every block must then hold consecutive rows of `sweep`. `axes[i]` is the axis that column i
    /// holds, if any. The caches are sized to fit the free memory in `budget`, and are charged to it.
    pub fn use_grid(&mut self, sweep: &SweepSource, axes: &[Option<usize>], budget: &Arc<ByteBudget>) {
        let Some(typed) = self.plan.for_grid().vectorised().filter(|typed| typed.is_splittable()) else { return };
        let input = |input: &Input| match (axes.get(input.column), input.ty) {
            (Some(Some(_)), _) if input.nulls => GridInput::NoNulls,
            (Some(Some(axis)), RegisterType::Int | RegisterType::Float) => GridInput::Axis(*axis, sweep.walk(*axis)),
            _ => GridInput::Other,
        };
        let inputs: Vec<GridInput> = typed.inputs().iter().map(input).collect();
        let (lens, free) = (sweep.lens(), budget.max().saturating_sub(budget.used()));
        let mut left = free;
        let Some(program) = GridProgram::new(typed, &inputs, &lens, LEVELS, &mut left) else { return };
        let Ok(charge) = budget.charge(free - left) else { return };
        let is_plain = |own: &TypedFormula| own.results().len() == 1 && !own.makes_nulls() && own.tests().is_empty();
        let is_column = self.plan.vectorised().is_some_and(is_plain)
            && !typed.has_texts()
            && typed.result_scale(0).is_none()
            && axes.iter().all(Option::is_some)
            && !inputs.iter().any(|input| matches!(input, GridInput::Other));
        let (formula, column_type) = (std::ptr::from_ref(typed).addr(), is_column.then(|| typed.result_type()));
        self.grid = Some(Box::new(GridRun { program, formula, column_type, misses: 0, _charge: charge }));
    }

    /// Evaluates rows of the grid without a block of inputs. Returns false if the caller must use [`Self::evaluate`],
    /// because a row may fail or be null, or because the formula reads more than numeric axes.
    pub fn evaluate_grid(&mut self, rows: Range<u64>, values: &mut Values) -> bool {
        let Some(ty) = self.grid.as_ref().and_then(|grid| grid.column_type) else { return false };
        let len = (rows.end - rows.start) as usize;
        values.first_row = rows.start;
        values.errors.clear();
        values.states.clear();
        values.states.resize(len, RowState::Valid);
        if ty != RegisterType::Boolean {
            return self.run_grid(rows, GridSink::Columns(&mut [words(&mut values.column, ty, None, len)]));
        }
        let mut wide = std::mem::take(&mut self.wide);
        wide.resize(len, 0);
        let is_done = self.run_grid(rows, GridSink::Columns(&mut [&mut wide]));
        lanes::narrow(&wide, booleans(&mut values.column, len));
        self.wide = wide;
        is_done
    }

    /// Like [`Self::evaluate_grid`], but adds the float result of row i to lane `i % SUM_LANES` instead of storing it.
    /// Returns `None` unless the formula is JIT-compiled.
    pub fn sum_grid(&mut self, rows: Range<u64>) -> Option<[f64; SUM_LANES]> {
        let mut lanes = [0.0; SUM_LANES];
        let can_sum =
            self.grid.as_ref()?.column_type? == RegisterType::Float && self.tier_rows[EvalTier::Jit as usize] > 0;
        (can_sum && self.run_grid(rows, GridSink::Sum(&mut lanes))).then_some(lanes)
    }

    fn run_grid(&mut self, rows: Range<u64>, sink: GridSink<'_, '_>) -> bool {
        let len = rows.end - rows.start;
        let tier = self.plan.for_grid().tier(len as usize);
        let mut buffers = TierBuffers {
            registers: &mut self.registers,
            #[cfg(feature = "jit")]
            scratch: (tier == EvalTier::Jit).then_some(&mut self.scratch),
        };
        let is_done = tier != EvalTier::Evalexpr
            && self.grid.as_mut().is_some_and(|grid| grid.program.run(rows, None, sink, &mut buffers).is_some());
        self.tier_rows[tier as usize] += if is_done { len } else { 0 };
        is_done
    }

    /// Computes a block with hoisted terms. Returns false if it must be computed without them.
    pub(crate) fn compute_hoisted(
        &mut self,
        typed: &TypedFormula,
        tier: EvalTier,
        block: &Block,
        outs: &mut [&mut [u64]],
    ) -> bool {
        let Some(grid) = &mut self.grid else { return false };
        let rows = block.first_row..block.first_row + block.len as u64;
        // Expensive calls must skip marked rows, which the hoisted program cannot do.
        let skips_rows = typed.defers() && self.marks.iter().any(|mark| *mark != 0);
        if grid.formula != std::ptr::from_ref(typed).addr() || skips_rows || grid.misses >= MISSES_MAX {
            return false;
        }
        let _ = tier;
        let mut buffers = TierBuffers {
            registers: &mut self.registers,
            #[cfg(feature = "jit")]
            scratch: (tier == EvalTier::Jit).then_some(&mut self.scratch),
        };
        let inputs = self.widened.inputs(typed, block);
        let is_done = grid.program.run(rows, Some(&inputs.bits), GridSink::Columns(outs), &mut buffers).is_some();
        grid.misses = if is_done { 0 } else { grid.misses + 1 };
        is_done
    }
}
