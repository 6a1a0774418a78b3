//! The state of one call of the window function `over`: one aggregate per group, which must see all of the group's rows
//! before it has a value.

use super::WindowError;
use super::groups::ScanGroups;
use arrow_array::{Array, ArrayRef, Int64Array};
use arrow_schema::{ArrowError, DataType};
use quipu_calc::reduce::{NumberedGroups, ReduceError};
use quipu_calc::render::{ResultColumn, column_of_array};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Column, RowState, Values};
use quipu_spec::job::{ColumnType, Reduction, Scalar};
use std::sync::Arc;

pub(super) enum AggregateState {
    /// The same reducer states that `--by` uses. `rows` counts the rows so far, because `first` and `last` compare row
    /// numbers.
    Reducing { groups: NumberedGroups, rows: u64 },
    /// An exact distinct count, which keeps every value. `--by` instead estimates large counts with a warning, but a
    /// per-row value cannot carry that warning. `pairs` numbers the pairs of a group and a value.
    Distinct { pairs: Box<ScanGroups>, counts: Vec<i64> },
    /// The finished aggregate values, one per group.
    Complete(ArrayRef),
}

impl AggregateState {
    /// Creates the state for arguments of these `types`.
    pub(super) fn new(reduction: &Reduction, types: &[&DataType]) -> Self {
        if *reduction == Reduction::Distinct {
            return Self::Distinct { pairs: Box::default(), counts: Vec::new() };
        }
        let types = Vec::from_iter(types.iter().map(|ty| column_type(ty).0));
        Self::Reducing { groups: NumberedGroups::new(std::slice::from_ref(reduction), &types), rows: 0 }
    }

    /// Returns whether the aggregate compares its arguments bytewise. If so, the caller must encode them so that equal
    /// values have equal bytes.
    pub(super) fn compares(&self) -> bool {
        matches!(self, Self::Distinct { .. })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Reducing { groups, .. } => groups.memory_bytes(),
            Self::Distinct { pairs, counts } => size_of_val(&**counts) + pairs.memory_bytes(),
            Self::Complete(values) => values.get_array_memory_size(),
        }
    }

    /// Adds rows with these `arguments`. `members` holds each row's group, and `count` is the total number of groups.
    pub(super) fn push(&mut self, arguments: &[ArrayRef], members: &[u32], count: usize) -> Result<(), ArrowError> {
        match self {
            Self::Reducing { groups, rows } => {
                groups.grow(count);
                for (first, members) in (0..).step_by(BLOCK_ROWS as usize).zip(members.chunks(BLOCK_ROWS as usize)) {
                    let block = |all: &ArrayRef| values_of(&all.slice(first, members.len()), *rows);
                    let columns = Vec::from_iter(arguments.iter().map(block));
                    groups.push(&Vec::from_iter(&columns), Some(members));
                    *rows += members.len() as u64;
                }
            }
            Self::Distinct { pairs, counts } => {
                counts.resize(count, 0);
                let groups = Arc::new(Int64Array::from_iter_values(members.iter().map(|group| (*group).into())));
                let mut next = pairs.len() as u32;
                for (row, pair) in pairs.numbers_of_keys(&[groups, Arc::clone(&arguments[0])])?.into_iter().enumerate()
                {
                    if pair == next {
                        next += 1;
                        counts[members[row] as usize] += i64::from(arguments[0].is_valid(row));
                    }
                }
            }
            Self::Complete(_) => {}
        }
        Ok(())
    }

    /// Ends a pass over the rows. If the aggregate needs no further pass, computes the final value, of type `ty`, for
    /// each of the `count` groups.
    pub(super) fn end_pass(&mut self, call: &str, count: usize, ty: &DataType) -> Result<(), WindowError> {
        let failed = |error: ReduceError| WindowError::Aggregate(call.to_owned(), error);
        let values: ArrayRef = match self {
            Self::Reducing { groups, rows } => {
                if groups.begin_next_pass().map_err(failed)? {
                    *rows = 0;
                    return Ok(());
                }
                let results = (0..count).map(|group| groups.result(group, 0)).collect::<Result<Vec<_>, _>>();
                let results = results.map_err(failed)?;
                let state = |value: &Scalar| if *value == Scalar::Empty { RowState::Null } else { RowState::Valid };
                let states = results.iter().map(state).collect();
                column_type(ty).1.array(&Values { column: Column::Mixed(results), states, ..Values::default() })?
            }
            Self::Distinct { counts, .. } => Arc::new(Int64Array::from(std::mem::take(counts))),
            Self::Complete(_) => return Ok(()),
        };
        *self = Self::Complete(values);
        Ok(())
    }

    /// Returns the aggregate's value for each group, or `None` if it needs another pass over the rows.
    pub(super) fn values(&self) -> Option<&ArrayRef> {
        if let Self::Complete(values) = self { Some(values) } else { None }
    }
}

/// Returns the formula column type and the result column kind that correspond to the Arrow type `ty`.
fn column_type(ty: &DataType) -> (ColumnType, ResultColumn) {
    match ty {
        DataType::Int64 => (ColumnType::Int, ResultColumn::Int),
        DataType::Float64 => (ColumnType::Float, ResultColumn::Float),
        DataType::Boolean => (ColumnType::Boolean, ResultColumn::Boolean),
        DataType::Date32 => (ColumnType::Date, ResultColumn::Date),
        DataType::Timestamp(..) => (ColumnType::Timestamp, ResultColumn::Timestamp),
        DataType::Decimal128(_, scale) => {
            (ColumnType::Decimal(Some(scale.unsigned_abs())), ResultColumn::Decimal(scale.unsigned_abs()))
        }
        _ => (ColumnType::String, ResultColumn::Text),
    }
}

/// Converts an Arrow array of a formula's results back to [`Values`].
pub(super) fn values_of(array: &ArrayRef, first_row: u64) -> Values {
    let column = column_of_array(array).expect("a formula has this type");
    let mut states = Vec::new();
    append_states(&mut states, array);
    Values { first_row, column, states, errors: Vec::new() }
}

/// Appends the state of each row of `array`.
pub(super) fn append_states(states: &mut Vec<RowState>, array: &ArrayRef) {
    let first = states.len();
    states.resize(first + array.len(), RowState::Valid);
    if let Some(valid) = array.nulls() {
        (!valid.inner()).set_indices().for_each(|row| states[first + row] = RowState::Null);
    }
}
