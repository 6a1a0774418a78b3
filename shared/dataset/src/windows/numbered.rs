//! Arguments or values of window functions with their row numbers, which take no memory if they are consecutive.

use super::aggregate::values_of;
use crate::sort::{bytes_of, estimated_bytes};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array, new_null_array};
use arrow_buffer::ScalarBuffer;
use arrow_schema::{ArrowError, Schema, SchemaRef};
use arrow_select::concat::concat;
use arrow_select::take::take;
use quipu_calc::lookup::WindowValues;
use quipu_spec::block::{Column, TextList};
use std::ops::Range;
use std::sync::Arc;

/// Ascending row numbers, counted from 1.
enum RowNumbers {
    Consecutive(Range<i64>),
    Listed(ScalarBuffer<i64>),
}

/// A batch whose first column holds ascending row numbers.
pub(super) struct NumberedRows {
    types: SchemaRef,
    numbers: RowNumbers,
    /// The other columns.
    columns: Vec<ArrayRef>,
}

impl NumberedRows {
    /// Concatenates batches. Returns `None` if they have no rows.
    pub(super) fn new(batches: &[RecordBatch]) -> Result<Option<Self>, ArrowError> {
        let numbers = || batches.iter().flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().iter());
        let Some((first, last)) = numbers().next().zip(numbers().next_back()) else { return Ok(None) };
        let column = |index| concat(&Vec::from_iter(batches.iter().map(|batch| batch.column(index).as_ref())));
        let numbers = if (last + 1 - first) as usize == batches.iter().map(RecordBatch::num_rows).sum::<usize>() {
            RowNumbers::Consecutive(*first..last + 1)
        } else {
            RowNumbers::Listed(column(0)?.as_primitive::<Int64Type>().values().clone())
        };
        let columns = (1..batches[0].num_columns()).map(column).collect::<Result<_, _>>()?;
        Ok(Some(Self { types: batches[0].schema(), numbers, columns }))
    }

    pub(super) fn len(&self) -> usize {
        self.rows_before(i64::MAX)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let numbers = if let RowNumbers::Listed(numbers) = &self.numbers { size_of_val(&**numbers) } else { 0 };
        numbers + estimated_bytes(&self.columns)
    }

    #[inline]
    fn number(&self, row: usize) -> i64 {
        match &self.numbers {
            RowNumbers::Consecutive(numbers) => numbers.start + row as i64,
            RowNumbers::Listed(numbers) => numbers[row],
        }
    }

    fn rows_before(&self, number: i64) -> usize {
        match &self.numbers {
            RowNumbers::Consecutive(numbers) => (number.clamp(numbers.start, numbers.end) - numbers.start) as usize,
            RowNumbers::Listed(numbers) => numbers.partition_point(|own| *own < number),
        }
    }

    /// Returns the values of column `index` for the input `rows`; `index` does not count the row-number column. Returns
    /// `None` unless the stored row numbers are consecutive and cover `rows`.
    pub(super) fn column_of_rows(&self, index: usize, rows: &Range<u64>) -> Option<ArrayRef> {
        let RowNumbers::Consecutive(numbers) = &self.numbers else { return None };
        let offset = usize::try_from(rows.start as i64 + 1 - numbers.start).ok()?;
        ((rows.end as i64) < numbers.end).then(|| self.columns[index].slice(offset, (rows.end - rows.start) as usize))
    }

    /// Returns the `columns` of these `rows`, or of all rows. Column 0 holds the row numbers.
    pub(super) fn batch(&self, columns: &[usize], rows: Option<&UInt32Array>) -> Result<RecordBatch, ArrowError> {
        let numbers: ScalarBuffer<i64> = match (&self.numbers, rows) {
            (_, Some(rows)) => rows.values().iter().map(|row| self.number(*row as usize)).collect(),
            (RowNumbers::Consecutive(numbers), None) => numbers.clone().collect(),
            (RowNumbers::Listed(numbers), None) => numbers.clone(),
        };
        let column = |index: &usize| match (index.checked_sub(1), rows) {
            (None, _) => Ok(Arc::new(Int64Array::new(numbers.clone(), None)) as ArrayRef),
            (Some(index), None) => Ok(Arc::clone(&self.columns[index])),
            (Some(index), Some(rows)) => take(&self.columns[index], rows, None),
        };
        let arrays = columns.iter().map(column).collect::<Result<_, _>>()?;
        RecordBatch::try_new(Arc::new(self.types.project(columns)?), arrays)
    }
}

/// Collects the values that `parts`, which have the schema `types`, hold for the input `rows`.
pub(super) fn window_values(types: &Schema, parts: &[&NumberedRows], rows: &Range<u64>) -> WindowValues {
    let [start, end] = [rows.start, rows.end].map(|row| 1_i64.saturating_add_unsigned(row));
    let mut parts = Vec::from_iter(parts.iter().map(|part| (*part, part.rows_before(start)..part.rows_before(end))));
    parts.retain(|(_, own)| !own.is_empty());
    let first = parts.iter().map(|(part, own)| part.number(own.start)).min().unwrap_or(1);
    let last = parts.iter().map(|(part, own)| part.number(own.end - 1)).max().unwrap_or(0);
    let nulls = types.fields().iter().skip(1).map(|field| values_of(&new_null_array(field.data_type(), 1), 0));
    let (mut positions, mut calls, mut count) = (vec![0; (last + 1 - first) as usize], Vec::from_iter(nulls), 0_u32);
    let has_nulls = parts.iter().flat_map(|(part, _)| &part.columns).any(|column| column.null_count() > 0);
    let is_ordered =
        parts.iter().flat_map(|(part, own)| [own.start, own.end - 1].map(|row| part.number(row))).is_sorted();
    let len = parts.iter().map(|(_, own)| own.len()).sum();
    for (index, call) in calls.iter_mut().enumerate() {
        call.states.reserve_exact(len);
        match &mut call.column {
            Column::Int(ints) => ints.reserve_exact(len),
            Column::Float(floats) => floats.reserve_exact(len),
            Column::String(texts) => {
                let bytes = parts.iter().map(|(part, own)| bytes_of(&part.columns[index..=index], own.clone())).sum();
                *texts.plain() = TextList::with_capacity(1 + len, bytes);
                texts.push("");
            }
            _ => {}
        }
    }
    for (part, own) in parts {
        for (call, column) in calls.iter_mut().zip(&part.columns) {
            let mut more = values_of(&column.slice(own.start, own.len()), 0);
            call.column.append(&mut more.column);
            call.states.append(&mut more.states);
        }
        let (indexes, start) = (count + 1..count + 1 + own.len() as u32, (part.number(own.start) - first) as usize);
        count += own.len() as u32;
        match &part.numbers {
            RowNumbers::Consecutive(_) => {
                positions[start..].iter_mut().zip(indexes).for_each(|(at, index)| *at = index);
            }
            RowNumbers::Listed(numbers) => {
                numbers[own]
                    .iter()
                    .zip(indexes)
                    .for_each(|(number, index)| positions[(number - first) as usize] = index);
            }
        }
    }
    let is_complete = count as usize == positions.len() && !has_nulls;
    WindowValues { first_row: first.unsigned_abs() - 1, positions, calls, is_complete, is_ordered }
}
