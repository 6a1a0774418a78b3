//! `lag` and `lead` that move values and null flags as they are stored: any column of a scan without keys, and 64-bit
//! values by one row within groups.

use crate::sort::estimated_bytes;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, PrimitiveArray, new_null_array};
use arrow_buffer::{ArrowNativeType, BooleanBuffer};
use arrow_schema::ArrowError;
use arrow_select::concat::concat;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The values of a scan without keys that have been read, but not yet returned.
#[derive(Default)]
pub(super) struct DelayedValues {
    /// The values in the order of the scan. Each part is in row order.
    parts: VecDeque<ArrayRef>,
    rows: usize,
    bytes: usize,
}

impl DelayedValues {
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the value `offset` rows before each row of `array`, or with `is_lead` after it.
    pub(super) fn shift(
        &mut self,
        array: &ArrayRef,
        offset: usize,
        is_lead: bool,
    ) -> Result<ShiftedValues, ArrowError> {
        let missing = (offset - self.rows).min(array.len());
        let mut results = vec![new_null_array(array.data_type(), missing)];
        (self.rows, self.bytes) = (self.rows + array.len(), self.bytes + part_bytes(array));
        self.parts.push_back(Arc::clone(array));
        while self.rows > offset
            && let Some(part) = self.parts.pop_front()
        {
            (self.rows, self.bytes) = (self.rows - part.len(), self.bytes - part_bytes(&part));
            let kept = offset.saturating_sub(self.rows);
            let (taken_at, kept_at) = if is_lead { (kept, 0) } else { (0, part.len() - kept) };
            results.push(part.slice(taken_at, part.len() - kept));
            if kept > 0 {
                let rest = part.slice(kept_at, kept);
                (self.rows, self.bytes) = (self.rows + kept, self.bytes + part_bytes(&rest));
                self.parts.push_front(rest);
            }
        }
        if let Some(rest) = self.parts.back_mut() {
            // A copy, because a slice would keep all arguments of its shard in memory.
            let copy = concat(&[rest, &rest.slice(0, 0)])?;
            self.bytes = self.bytes - part_bytes(rest) + part_bytes(&copy);
            *rest = copy;
        }
        if is_lead {
            results.reverse();
        }
        Ok(ShiftedValues(results))
    }
}

/// The shifted values of consecutive rows, as slices of the arguments.
pub(super) struct ShiftedValues(Vec<ArrayRef>);

impl ShiftedValues {
    /// Returns the values of `rows`. They are copied only if they span several slices.
    pub(super) fn slice(&self, rows: Range<usize>) -> Result<ArrayRef, ArrowError> {
        let (mut parts, mut first) = (Vec::new(), 0);
        for part in &self.0 {
            let [start, end] = [rows.start, rows.end].map(|row| row.saturating_sub(first).min(part.len()));
            parts.extend((start < end).then(|| part.slice(start, end - start)));
            first += part.len();
        }
        if parts.is_empty() {
            return Ok(self.0[0].slice(0, 0));
        }
        concat(&Vec::from_iter(parts.iter().map(AsRef::as_ref)))
    }

    /// Returns a copy of all values, which keeps no arguments in memory.
    pub(super) fn to_array(&self) -> Result<ArrayRef, ArrowError> {
        concat(&Vec::from_iter(self.0.iter().map(AsRef::as_ref)))
    }
}

fn part_bytes(part: &ArrayRef) -> usize {
    estimated_bytes(std::slice::from_ref(part))
}

/// For each group, the value of the row that was scanned last.
#[derive(Default)]
pub(super) struct NeighbourValues<T> {
    values: Vec<T>,
    /// Whether the group has such a row, and its value is not null.
    is_valid: Vec<bool>,
}

impl<T: ArrowNativeType> NeighbourValues<T> {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.values) + self.is_valid.len()
    }

    /// Returns the previous value in each row's group, or with `is_lead` the next. `count` is the total number of groups.
    pub(super) fn shift<A: ArrowPrimitiveType<Native = T>>(
        &mut self,
        array: &ArrayRef,
        (groups, count): (&[u32], usize),
        is_lead: bool,
    ) -> ArrayRef {
        self.values.resize(count, T::default());
        self.is_valid.resize(count, false);
        let (mut values, mut is_valid) = (array.as_primitive::<A>().values().to_vec(), vec![true; array.len()]);
        for row in array.nulls().map(|valid| !valid.inner()).iter().flat_map(BooleanBuffer::set_indices) {
            (values[row], is_valid[row]) = (T::default(), false);
        }
        exchange(&mut values, &mut self.values, groups, is_lead);
        exchange(&mut is_valid, &mut self.is_valid, groups, is_lead);
        let nulls =
            is_valid.contains(&false).then(|| BooleanBuffer::collect_bool(is_valid.len(), |row| is_valid[row]).into());
        Arc::new(PrimitiveArray::<A>::new(values.into(), nulls).with_data_type(array.data_type().clone()))
    }
}

/// Exchanges each of `values` with its group's entry in `last`, from first to last or in reverse.
fn exchange<T>(values: &mut [T], last: &mut [T], groups: &[u32], is_reversed: bool) {
    let rows = values.iter_mut().zip(groups);
    let swap = |(value, group): (&mut T, &u32)| std::mem::swap(value, &mut last[*group as usize]);
    if is_reversed { rows.rev().for_each(swap) } else { rows.for_each(swap) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::types::Float64Type;
    use arrow_array::{Float64Array, StringArray};

    #[test]
    fn delayed_values_continue_across_batches() {
        let text = |row: usize| (row % 7 != 3 && row < 100).then(|| "é".repeat(row));
        let column: ArrayRef = Arc::new(StringArray::from_iter((0..100).map(text)));
        for (offset, is_lead) in [0, 1, 2, 3, 40, 100, usize::MAX].into_iter().flat_map(|n| [(n, false), (n, true)]) {
            let (mut state, mut batches) = (DelayedValues::default(), [0..1, 1..1, 1..4, 4..60, 60..62, 62..100]);
            if is_lead {
                batches.reverse();
            }
            for rows in batches {
                let own = state.shift(&column.slice(rows.start, rows.len()), offset, is_lead).unwrap();
                let source = |row: usize| if is_lead { row.checked_add(offset) } else { row.checked_sub(offset) };
                let expected = StringArray::from_iter(rows.map(|row| text(source(row)?)));
                assert_eq!(own.to_array().unwrap().as_string(), &expected, "offset {offset}, lead: {is_lead}");
                let (first, len) = (expected.len() / 3, expected.len() / 2);
                assert_eq!(own.slice(first..first + len).unwrap().as_string(), &expected.slice(first, len));
                assert!(state.rows <= offset);
            }
        }
    }

    #[test]
    fn shifts_continue_across_batches() {
        let value = |row: usize| (row % 7 != 3).then_some(row as f64);
        let column: ArrayRef = Arc::new(Float64Array::from_iter((0..100).map(value)));
        for (count, is_lead) in [(1, false), (1, true), (3, false), (3, true)] {
            let (mut state, mut batches) = (NeighbourValues::default(), [0..1, 1..1, 1..4, 4..100]);
            if is_lead {
                batches.reverse();
            }
            for rows in batches {
                let groups = Vec::from_iter(rows.clone().map(|row| (row % count) as u32));
                let own = state.shift::<Float64Type>(&column.slice(rows.start, rows.len()), (&groups, count), is_lead);
                let source = |row: usize| if is_lead { Some(row + count) } else { row.checked_sub(count) };
                let expected = rows.map(|row| value(source(row).filter(|row| *row < 100)?));
                assert_eq!(Vec::from_iter(own.as_primitive::<Float64Type>()), Vec::from_iter(expected));
            }
        }
    }
}
