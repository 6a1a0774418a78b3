//! Connects a shard's engines to the grid of its sweep. The engines can then hoist terms (subexpressions) out of the
//! row loop, and evaluate rows without generating the input columns.

use super::formulas::PlanReads;
use super::sheet::ValueSource;
use super::{JobProgram, RunControl};
use crate::error::StepError;
use quipu_engine::Engine;
use quipu_engine::source::{RowSource, SweepSource};
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_reduce::ReducerSet;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Values};
use std::ops::Range;
use std::sync::Arc;

/// The memory limit for a shard's hoisted terms. They are also limited to 1 / `MEMORY_DIVISOR` of the memory budget.
const TERM_BYTES_MAX: u64 = 32 << 20;
const MEMORY_DIVISOR: u64 = 32;

/// The grid whose rows a shard generates.
pub(super) struct ShardGrid<'a> {
    sweep: &'a SweepSource,
    /// The axis of each column of a block.
    axes: Vec<Option<usize>>,
    budget: Arc<ByteBudget>,
}

impl<'a> ShardGrid<'a> {
    /// Returns `None` unless the job has a grid of more than one block.
    pub(super) fn new(job: &'a JobProgram, memory: &RunMemory) -> Option<Self> {
        let (sweep, count) = job.source.as_ref()?.sweep().filter(|(sweep, _)| sweep.rows() > BLOCK_ROWS)?;
        let axes = (0..job.columns.len()).map(|column| (column < count).then_some(column)).collect();
        let bytes = TERM_BYTES_MAX.min(memory.budget().max() / MEMORY_DIVISOR);
        Some(Self { sweep, axes, budget: memory.budget().part("hoisted terms", bytes) })
    }

    /// Tells `engine` which of its input columns, listed in `reads`, are axes of the grid, so that it can hoist terms.
    pub(super) fn connect(&self, engine: &mut Engine, reads: &PlanReads) {
        let axis = |source: &ValueSource| match *source {
            ValueSource::Input(column) => self.axes[column],
            ValueSource::Formula(_) => None,
        };
        let axes = match reads {
            PlanReads::Block => self.axes.clone(),
            PlanReads::Chosen(sources) => sources.iter().map(axis).collect(),
        };
        if axes.iter().any(Option::is_some) {
            engine.use_grid(self.sweep, &axes, &self.budget);
        }
    }
}

/// Reduces the values of `engine` over `rows` without generating input columns, until a block needs those columns.
/// `after_block` charges the reducers' memory. Returns the first row that was not reduced.
pub(super) fn reduce_without_inputs(
    engine: &mut Engine,
    reducers: &mut ReducerSet,
    mut rows: Range<u64>,
    control: &RunControl,
    after_block: &mut dyn FnMut(&ReducerSet) -> Result<(), StepError>,
) -> Result<u64, StepError> {
    let (only_sums, mut values) = (reducers.only_sums(), Values::default());
    while rows.start < rows.end {
        let len = BLOCK_ROWS.min(rows.end - rows.start);
        let own = rows.start..rows.start + len;
        if !(only_sums && engine.sum_grid(own.clone()).is_some_and(|lanes| reducers.push_sum(lanes, len))) {
            let block = Block { first_row: own.start, len: len as usize, ..Block::default() };
            if !engine.evaluate_grid(own, &mut values) || reducers.push(&block, &values).is_err() {
                break;
            }
            after_block(reducers)?;
        }
        control.check()?;
        control.add_rows(len);
        rows.start += len;
    }
    Ok(rows.start)
}
