//! Evaluates numeric formulas on the table's columns in place, and writes their values into the result's.
//!
//! This handles blocks in which no row fails, and in which a null only makes the formulas that read it null. The
//! condition may treat nulls in any way. An ordinary shard continues from the first other block.

use super::collect::{CollectedColumn, ShardCollector};
use super::input::{MemoryInput, ScanValues, ShardValues};
use super::nulls::{ConditionColumn, is_false_for_nan, kept_nulls};
use super::sums::ShardSums;
use super::texts::test_texts;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int32Type, Int64Type};
use arrow_array::{Array, ArrayRef, BooleanArray, Int64Array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::DataType;
use bytemuck::{cast_slice, cast_slice_mut};
use quipu_calc::engine::{Engine, InputSlice, Plan};
use quipu_calc::ir::{Instruction, Operation};
use quipu_calc::program::{SlicePlan, SliceStep};
use quipu_calc::table::columnar::{MemoryTable, fill, packed_flags};
use quipu_calc::table::render::arrow_type;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Column;
use quipu_spec::job::{ColumnType, TableColumn};
use std::ops::Range;
use std::sync::Arc;

/// The number of rows that are evaluated together. A few columns of this length fit in the L2 cache.
const CHUNK_ROWS: u64 = 4 * BLOCK_ROWS;
/// The minimum row count of a long table. At this size, compiling a formula pays off within one job, and a column
/// exceeds the L2 cache.
const LONG_ROWS_MIN: u64 = 200_000;

/// What one shard keeps for one step.
#[derive(Default)]
struct StepState {
    /// `None` for a formula that shares the values of the step that it copies.
    engine: Option<Engine>,
    /// The output column that takes the values.
    output: Option<usize>,
    is_read: bool,
    /// Whether the step is a column of strings that a test reads.
    is_tested: bool,
    /// Whether a formula other than the condition needs to know which NaNs stand for null.
    needs_nulls: bool,
    /// Whether the condition needs to know which NaNs stand for null, unless it is exact (see `is_exact`).
    decides_by_nulls: bool,
    /// For a condition whose compiled code looks for nulls, the columns in which NaN is null. Otherwise empty.
    nan_is_null: Vec<bool>,
    /// Whether the condition's compiled code has handled all nulls of the current rows, which must all be NaNs.
    is_exact: bool,
    /// The current rows of a column or a window function.
    array: Option<ArrayRef>,
    /// A buffer for computed values that are not part of the result.
    scratch: Vec<u64>,
    /// For a running sum of ints, its last value and the nulls of the current rows.
    sums: (Option<i64>, Option<NullBuffer>),
}

pub(super) struct SliceRun<'a> {
    pub(super) plan: &'a SlicePlan,
    pub(super) input: &'a MemoryInput,
    pub(super) scans: &'a [ScanValues<'a>],
}

impl SliceRun<'_> {
    /// Computes the leading blocks of `rows`, and removes those from `rows`. Returns `None` if it stops before their end.
    pub(super) fn run(&self, rows: &mut Range<u64>, out: &mut ShardCollector<'_>) -> Option<()> {
        let mut states = self.states(out)?;
        // A scan holds its values block by block.
        let is_held = self.scans.iter().any(|(_, values)| matches!(values, ShardValues::Held(_)));
        let chunk_rows = if is_held { BLOCK_ROWS } else { CHUNK_ROWS };
        while !rows.is_empty() {
            let own = rows.start..rows.end.min(rows.start + chunk_rows);
            let mut booleans = self.evaluate(&own, &mut states, out)?;
            // Search for NaN after the evaluation, which has loaded the columns into the CPU cache.
            let mut nulls = self.nulls(&states)?;
            self.input.control.check().ok()?;
            let kept = match self.plan.condition {
                None => None,
                Some(step) => Some(self.kept(step, booleans[step].take()?, &mut states, &nulls)?),
            };
            let column = |step: &usize| match (booleans[*step].take(), nulls[*step].take()) {
                (Some(values), nulls) => CollectedColumn::Array(Arc::new(BooleanArray::new(values, nulls))),
                (None, nulls) => CollectedColumn::Written(nulls),
            };
            out.push_block(&own, kept, self.plan.outputs[..out.fields.len()].iter().map(column).collect());
            self.input.control.add_rows(own.end - own.start);
            rows.start = own.end;
        }
        Some(())
    }

    fn states(&self, out: &ShardCollector<'_>) -> Option<Vec<StepState>> {
        let mut states = Vec::<StepState>::new();
        for (index, step) in self.plan.steps.iter().enumerate() {
            let mut output = self.plan.outputs[..out.fields.len()].iter().position(|own| *own == index);
            let (mut engine, mut nan_is_null) = (None, Vec::new());
            if let SliceStep::Formula(plan, reads) = step {
                let ty = arrow_type(plan.slice_type()?);
                if output.is_some_and(|column| *out.fields[column].data_type() != ty) {
                    return None;
                }
                let origin = self.origin(index);
                if origin != index
                    && self.sums_of(&self.plan.steps[origin]).is_some()
                    && states[origin].output.is_none()
                {
                    states[origin].output = output.take();
                }
                if origin == index || output.is_some() || ty == DataType::Boolean {
                    engine = Some(Engine::new(plan));
                }
                let typed = plan.vectorised()?;
                for (column, read) in reads.iter().enumerate() {
                    states[self.origin(*read)].is_read |= engine.is_some();
                    if self.plan.condition == Some(index) {
                        states[*read].decides_by_nulls |=
                            !(self.plan.required.contains(read) && is_false_for_nan(typed, column));
                    } else {
                        states[*read].needs_nulls = true;
                    }
                }
                if self.plan.condition == Some(index) {
                    nan_is_null = self.nan_columns(reads, &states).unwrap_or_default();
                }
            } else if let SliceStep::Test(read, ..) = step {
                states[*read].is_tested = true;
            }
            states.push(StepState { engine, output, nan_is_null, ..StepState::default() });
        }
        Some(states)
    }

    /// Returns, for each column that the condition reads, whether NaN stands for null. Returns `None` if no such null
    /// affects the condition, or if it reads a step that is not a table column.
    fn nan_columns(&self, reads: &[usize], states: &[StepState]) -> Option<Vec<bool>> {
        let flag = |read: &usize| {
            let SliceStep::Column { index, .. } = self.plan.steps[*read] else { return None };
            Some(self.input.table.is_nan_null(index))
        };
        let flags = reads.iter().map(flag).collect::<Option<Vec<_>>>()?;
        reads.iter().zip(&flags).any(|(read, flag)| *flag && states[*read].decides_by_nulls).then_some(flags)
    }

    /// Returns the step whose values `step` copies, directly or not, or else `step` itself.
    fn origin(&self, step: usize) -> usize {
        copied_step(&self.plan.steps[step]).map_or(step, |read| self.origin(read))
    }

    fn scan_named(&self, name: &str) -> Option<&ShardValues> {
        self.scans.iter().find(|(scan, _)| scan.name == name).map(|(_, values)| values)
    }

    fn sums_of(&self, step: &SliceStep) -> Option<&ShardSums> {
        let SliceStep::Window(name, call, _) = step else { return None };
        if let ShardValues::Sums(calls) = self.scan_named(name)? { calls.get(*call) } else { None }
    }

    /// Runs all steps, and returns the values of the boolean ones. Only an exact condition takes nulls into account.
    fn evaluate(
        &self,
        rows: &Range<u64>,
        states: &mut [StepState],
        out: &mut ShardCollector<'_>,
    ) -> Option<Vec<Option<BooleanBuffer>>> {
        let len = (rows.end - rows.start) as usize;
        let mut spaces = Vec::from_iter(out.spaces.iter_mut().map(|space| Some(&mut space.as_mut()?[..len])));
        let (mut values, mut booleans) = (Vec::<InputSlice<'_>>::with_capacity(states.len()), vec![None; states.len()]);
        let (is_long, mut has_null_masks) = (self.input.table.rows() >= LONG_ROWS_MIN, false);
        for ((step, state), booleans) in self.plan.steps.iter().zip(states).zip(&mut booleans) {
            let StepState { engine, output, is_read, is_tested, array, scratch, sums: (last, nulls), .. } = state;
            let space = output.and_then(|column| spaces[column].take());
            let own = match step {
                SliceStep::Column { index, .. } if *is_tested => {
                    *array = Some(self.input.table.stored(*index, rows)?);
                    InputSlice::Repeated(0)
                }
                SliceStep::Test(read, test, bytes_max) => {
                    let SliceStep::Column { index, .. } = self.plan.steps[*read] else { return None };
                    let flags = &mut cast_slice_mut::<_, u8>(resized(scratch, len.div_ceil(8)))[..len];
                    test_texts(&self.input.table.stored(index, rows)?, test, *bytes_max, flags)?;
                    InputSlice::Boolean(flags)
                }
                SliceStep::Column { index, ty, .. } => {
                    let array = array.insert(readable(self.input.table.stored(*index, rows)?, *ty)?);
                    has_null_masks |= array.null_count() > 0;
                    slice_of(array)
                }
                SliceStep::Window(name, call, ty) => match self.scan_named(name)? {
                    ShardValues::Held(held) => {
                        slice_of(array.insert(readable(held.column_of_rows(*call, rows)?, *ty)?))
                    }
                    ShardValues::Sums(calls) => {
                        let is_final = space.is_some() && !*is_read && self.plan.condition.is_none();
                        let space = space.unwrap_or_else(|| resized(scratch, len));
                        *nulls = calls[*call].write(rows, last, cast_slice_mut(space), is_long && is_final);
                        InputSlice::Bits(space)
                    }
                },
                SliceStep::Formula(..) if engine.is_none() => values[copied_step(step)?],
                SliceStep::RowNumber if *is_read || space.is_some() => {
                    let (space, first) = (space.unwrap_or_else(|| resized(scratch, len)), rows.start + 1);
                    space.iter_mut().zip(first..first + len as u64).for_each(|(cell, number)| *cell = number);
                    InputSlice::Bits(space)
                }
                SliceStep::Unused if *is_read => return None,
                SliceStep::RowNumber | SliceStep::Unused => InputSlice::Repeated(0),
                SliceStep::Formula(plan, reads) => {
                    let (engine, columns) = (engine.as_mut()?, Vec::from_iter(reads.iter().map(|read| values[*read])));
                    let nan_is_null = if has_null_masks { &[] } else { &state.nan_is_null[..] };
                    let mut compute = |out: &mut [u8]| {
                        let is_fused = is_long && engine.evaluate_fused(&columns, nan_is_null, out);
                        state.is_exact = is_fused && !nan_is_null.is_empty();
                        is_fused || engine.evaluate_slices(&columns, 0, out)
                    };
                    if plan.slice_type()? == ColumnType::Boolean {
                        let flags = &mut cast_slice_mut::<_, u8>(resized(scratch, len.div_ceil(8)))[..len];
                        *booleans = Some(compute(flags).then(|| packed_flags(flags))?);
                        InputSlice::Boolean(flags)
                    } else {
                        let space = space.unwrap_or_else(|| resized(scratch, len));
                        compute(cast_slice_mut(space)).then_some(InputSlice::Bits(space))?
                    }
                }
            };
            values.push(own);
        }
        Some(booleans)
    }

    /// Returns the nulls of each step, or `None` if a null may have a result that is not null. For an inexact
    /// condition, they are the rows in which it reads a null.
    fn nulls(&self, states: &[StepState]) -> Option<Vec<Option<NullBuffer>>> {
        let mut all = Vec::<Option<NullBuffer>>::with_capacity(states.len());
        let has_exact_condition = states.iter().any(|state| state.is_exact);
        for (step, StepState { array, needs_nulls, decides_by_nulls, is_exact, sums, .. }) in
            self.plan.steps.iter().zip(states)
        {
            let needs_nulls = *needs_nulls || (*decides_by_nulls && !has_exact_condition);
            let mut nulls = None;
            match step {
                SliceStep::Column { index, is_filled, .. } if needs_nulls || *is_filled => {
                    nulls = self.input.table.nulls_of(*index, array.as_ref()?);
                }
                SliceStep::Window(..) if array.is_none() => nulls.clone_from(&sums.1),
                SliceStep::Column { .. } | SliceStep::Window(..) => nulls = array.as_ref()?.nulls().cloned(),
                SliceStep::Formula(plan, reads) if !is_exact => {
                    for (column, step) in reads.iter().enumerate().filter(|(_, step)| all[**step].is_some()) {
                        if !is_strict(plan, column) && self.plan.condition != Some(all.len()) {
                            return None;
                        }
                        nulls = NullBuffer::union(nulls.as_ref(), all[*step].as_ref());
                    }
                }
                SliceStep::Formula(..) | SliceStep::RowNumber | SliceStep::Test(..) | SliceStep::Unused => {}
            }
            let nulls = nulls.filter(|nulls| nulls.null_count() > 0);
            if nulls.is_some() && matches!(step, SliceStep::Column { is_filled: true, .. }) {
                return None;
            }
            all.push(nulls);
        }
        Some(all)
    }

    /// Returns the rows that the condition keeps, given those in which it `holds` if no value is null.
    fn kept(
        &self,
        step: usize,
        holds: BooleanBuffer,
        states: &mut [StepState],
        nulls: &[Option<NullBuffer>],
    ) -> Option<BooleanBuffer> {
        let (SliceStep::Formula(plan, reads), Some(valid)) = (&self.plan.steps[step], &nulls[step]) else {
            return Some(holds);
        };
        let kept = &holds & valid.inner();
        let rejects_nulls = |(column, read): (usize, &usize)| {
            nulls[*read].is_none() || is_strict(plan, column) || self.plan.required.contains(read)
        };
        if reads.iter().enumerate().all(rejects_nulls) {
            return Some(kept);
        }
        if states.iter().any(|state| state.is_tested) {
            return None;
        }
        let (earlier, own) = states.split_at_mut(step);
        // A required column may not have been searched for NaN yet.
        let complete = |read: &usize| match (&self.plan.steps[*read], &earlier[*read]) {
            (SliceStep::Column { index, .. }, StepState { decides_by_nulls: false, array: Some(array), .. }) => {
                self.input.table.nulls_of(*index, array)
            }
            _ => nulls[*read].clone(),
        };
        let nulls = Vec::from_iter(reads.iter().map(complete));
        let column = |(read, index): (&usize, usize)| {
            let (SliceStep::Column { ty, .. } | SliceStep::Window(_, _, ty)) = self.plan.steps[*read] else {
                return None;
            };
            Some(ConditionColumn { values: slice_of(earlier[*read].array.as_ref()?), ty, nulls: nulls[index].as_ref() })
        };
        let columns = reads.iter().zip(0..).map(column).collect::<Option<Vec<_>>>()?;
        Some(&kept | &kept_nulls(own[0].engine.as_mut()?, &columns, valid)?)
    }
}

/// Returns whether a null in a formula's `column` always makes its value null.
fn is_strict(plan: &Plan, column: usize) -> bool {
    plan.vectorised().is_some_and(|typed| typed.reads().iter().any(|own| own.column == column && own.is_strict))
}

/// Returns the step whose values and nulls a formula copies, if it does nothing else.
fn copied_step(step: &SliceStep) -> Option<usize> {
    let SliceStep::Formula(plan, reads) = step else { return None };
    let typed = plan.vectorised()?;
    let ([Instruction { operation: Operation::Input(0), .. }], [read]) = (typed.instructions(), &reads[..]) else {
        return None;
    };
    (!typed.inputs()[0].nulls && is_strict(plan, 0)).then_some(*read)
}

/// Returns `rows` of a plan's `output` column, if that is a copy of ints in the table.
pub(super) fn stored_output(
    plan: &SlicePlan,
    output: usize,
    table: &MemoryTable,
    rows: &Range<u64>,
) -> Option<ArrayRef> {
    let source = &plan.steps[copied_step(&plan.steps[plan.outputs[output]])?];
    let SliceStep::Column { index, ty: ColumnType::Int, is_filled: false } = source else { return None };
    let ints = readable(table.stored(*index, rows)?, ColumnType::Int)?;
    let narrow = ints.as_primitive_opt::<Int32Type>();
    Some(
        narrow
            .map_or_else(|| Arc::clone(&ints), |narrow| Arc::new(narrow.unary::<_, Int64Type>(i64::from)) as ArrayRef),
    )
}

fn resized(scratch: &mut Vec<u64>, len: usize) -> &mut [u64] {
    scratch.resize(len, 0);
    scratch
}

/// Returns an array that [`slice_of`] accepts, or `None` if only an ordinary shard can read its values as `ty`.
fn readable(array: ArrayRef, ty: ColumnType) -> Option<ArrayRef> {
    let ints = match (ty, array.data_type()) {
        (ColumnType::Float, DataType::Float64 | DataType::Float32)
        | (ColumnType::Int, DataType::Int64 | DataType::Int32) => return Some(array),
        (ColumnType::Boolean, DataType::Boolean) => array.as_boolean().values().iter().map(i64::from).collect(),
        (ColumnType::Int | ColumnType::Date | ColumnType::Timestamp, own) if own.is_integer() || own.is_temporal() => {
            let (mut values, mut faults) = (Column::from_type(ty), Vec::new());
            fill(&array, &TableColumn::new("", "", ty), 0, &mut values, &mut None, &mut faults);
            match values {
                Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints) if faults.is_empty() => ints,
                _ => return None,
            }
        }
        _ => return None,
    };
    Some(Arc::new(Int64Array::new(ints.into(), array.nulls().cloned())))
}

fn slice_of(array: &ArrayRef) -> InputSlice<'_> {
    match array.data_type() {
        DataType::Float64 => InputSlice::Bits(cast_slice(&array.as_primitive::<Float64Type>().values()[..])),
        DataType::Float32 => InputSlice::Float32(array.as_primitive::<Float32Type>().values()),
        DataType::Int32 => InputSlice::Int32(array.as_primitive::<Int32Type>().values()),
        _ => InputSlice::Bits(cast_slice(&array.as_primitive::<Int64Type>().values()[..])),
    }
}
