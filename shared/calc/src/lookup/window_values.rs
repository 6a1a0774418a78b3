//! The values of window functions for a shard's rows. They are addressed by row number, so no key index is needed.

use quipu_spec::block::{Column, RowState, Values};
use std::hint::select_unpredictable;
use std::ops::Range;

/// The results of the window function calls that one scan computed.
#[derive(Debug)]
pub struct WindowValues {
    /// The input row that `positions[0]` describes, counted from 0.
    pub first_row: u64,
    /// For each row, the index of its values in `calls`; 0 if it has none.
    pub positions: Vec<u32>,
    /// The results of each window function call. Index 0 holds a null, which rows without a result refer to.
    pub calls: Vec<Values>,
    /// Whether every row in `positions` has values, and none of them is null.
    pub is_complete: bool,
    /// Whether `calls` has the values in row order.
    pub is_ordered: bool,
}

impl WindowValues {
    pub(crate) fn memory_bytes(&self) -> u64 {
        let bytes = |call: &Values| match &call.column {
            Column::String(texts) => texts.memory_bytes() + call.states.len(),
            _ => (size_of::<i128>() + 1) * call.states.len(),
        };
        (size_of_val(&*self.positions) + self.calls.iter().map(bytes).sum::<usize>()) as u64
    }

    /// Returns the range of `positions`, if they are consecutive.
    fn adjacent(&self, positions: &[u32]) -> Option<Range<usize>> {
        let range = *positions.first()? as usize..*positions.last()? as usize + 1;
        (self.is_ordered && range.start > 0 && range.len() == positions.len()).then_some(range)
    }

    /// Fills `out` with the results of window call `call` for the block that begins at `first_row`. If `offsets` is
    /// set, only the rows at those offsets in the block are included.
    pub(crate) fn fill(&self, call: usize, first_row: u64, offsets: Option<&[u32]>, out: &mut Values) {
        let (values, first) = (&self.calls[call], first_row.wrapping_sub(self.first_row) as usize);
        if offsets.is_none()
            && let Some(positions) = self.positions.get(first..first.saturating_add(out.states.len()))
        {
            if let Some(adjacent) = self.adjacent(positions) {
                if !self.is_complete {
                    for (state, own) in out.states.iter_mut().zip(&values.states[adjacent.clone()]) {
                        *state = select_unpredictable(*state == RowState::Valid, *own, *state);
                    }
                }
                out.column = match &values.column {
                    Column::Int(all) => Column::Int(all[adjacent].to_vec()),
                    Column::Float(all) => Column::Float(all[adjacent].to_vec()),
                    column => column.gather(positions),
                };
                return;
            }
            if self.is_complete {
                out.column = values.column.gather(positions);
                return;
            }
        }
        let position = |offset: usize| self.positions.get(first.wrapping_add(offset)).copied().unwrap_or(0);
        let positions: Vec<u32> = match offsets {
            Some(offsets) => offsets.iter().map(|offset| position(*offset as usize)).collect(),
            None => (0..out.states.len()).map(position).collect(),
        };
        for (state, position) in out.states.iter_mut().zip(&positions) {
            if *state == RowState::Valid {
                *state = values.states[*position as usize];
            }
        }
        out.column = values.column.gather(&positions);
    }
}
