//! `lag` and `lead` by one row, for columns of 64-bit values. Values and null flags are shifted as they are stored.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, PrimitiveArray};
use arrow_buffer::{ArrowNativeType, BooleanBuffer, NullBuffer};
use std::sync::Arc;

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
        let nulls = is_valid.contains(&false).then(|| NullBuffer::from(&is_valid[..]));
        Arc::new(PrimitiveArray::<A>::new(values.into(), nulls).with_data_type(array.data_type().clone()))
    }
}

/// Exchanges each of `values` with its group's entry in `last`, from first to last or in reverse.
fn exchange<T>(values: &mut [T], last: &mut [T], groups: &[u32], is_reversed: bool) {
    match (last, values.len()) {
        (_, 0) => {}
        ([last], _) if is_reversed => {
            std::mem::swap(&mut values[0], last);
            values.rotate_left(1);
        }
        ([last], _) => {
            values.rotate_right(1);
            std::mem::swap(&mut values[0], last);
        }
        (last, _) => {
            let rows = values.iter_mut().zip(groups);
            let swap = |(value, group): (&mut T, &u32)| std::mem::swap(value, &mut last[*group as usize]);
            if is_reversed { rows.rev().for_each(swap) } else { rows.for_each(swap) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::Float64Array;
    use arrow_array::types::Float64Type;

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
