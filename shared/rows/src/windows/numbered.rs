//! Arguments or values of window functions with their row numbers, which take no memory if they are consecutive.

use super::aggregate::{append_states, values_of};
use super::gather::gather;
use crate::sort::{bytes_of, estimated_bytes};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type};
use arrow_array::{ArrayRef, Int64Array, NullArray, RecordBatch, UInt16Array, UInt32Array, new_null_array};
use arrow_buffer::ScalarBuffer;
use arrow_schema::{ArrowError, Field, Schema, SchemaRef};
use arrow_select::concat::concat;
use arrow_select::take::take;
use quipu_calc::lookup::WindowValues;
use quipu_calc::render::coded::decoded;
use quipu_spec::block::{Column, RowState, TextList, Texts, Values};
use std::ops::Range;
use std::sync::Arc;

/// Window values are searched for repeated strings if their mean length is at least this. Shorter strings fit in the
/// memory that a shard is sized for.
const LONG_TEXT_BYTES: usize = 256;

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
    /// If set, the index in `columns` of each row's values, which have primitive types. Arguments have no codes.
    codes: Option<UInt16Array>,
}

impl NumberedRows {
    /// Concatenates batches, and decodes their dictionaries. Returns `None` if they have no rows.
    pub(super) fn new(batches: &[RecordBatch]) -> Result<Option<Self>, ArrowError> {
        Self::with_columns(batches, &|_| true)
    }

    /// Like [`Self::new`], but the columns that are not kept get the type `Null`, which takes no memory.
    pub(super) fn with_columns(
        batches: &[RecordBatch],
        is_kept: &dyn Fn(usize) -> bool,
    ) -> Result<Option<Self>, ArrowError> {
        let len: usize = batches.iter().map(RecordBatch::num_rows).sum();
        let numbers = || batches.iter().flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().iter());
        let Some((first, last)) = numbers().next().zip(numbers().next_back()) else { return Ok(None) };
        let column = |index| {
            let parts = batches.iter().map(|batch| decoded(batch.column(index))).collect::<Result<Vec<_>, _>>()?;
            concat(&Vec::from_iter(parts.iter().map(AsRef::as_ref)))
        };
        let numbers = if (last + 1 - first) as usize == len {
            RowNumbers::Consecutive(*first..last + 1)
        } else {
            RowNumbers::Listed(column(0)?.as_primitive::<Int64Type>().values().clone())
        };
        let (mut types, mut columns) = (batches[0].schema(), Vec::new());
        for index in 1..types.fields().len() {
            let own = if is_kept(index) { column(index)? } else { Arc::new(NullArray::new(len)) };
            if own.data_type() != types.field(index).data_type() {
                let mut fields = types.fields().to_vec();
                fields[index] = Arc::new(Field::new(fields[index].name(), own.data_type().clone(), true));
                types = Arc::new(Schema::new(fields));
            }
            columns.push(own);
        }
        Ok(Some(Self { types, numbers, columns, codes: None }))
    }

    /// Replaces the columns by `columns`, which have one value for each group. `groups` has the group of each row.
    pub(super) fn with_group_values(self, types: SchemaRef, columns: Vec<ArrayRef>, groups: &[u32]) -> Self {
        Self { types, columns, codes: Some(Vec::from_iter(groups.iter().map(|group| *group as u16)).into()), ..self }
    }

    pub(super) fn len(&self) -> usize {
        self.rows_before(i64::MAX)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let numbers = if let RowNumbers::Listed(numbers) = &self.numbers { size_of_val(&**numbers) } else { 0 };
        let columns = self.columns.chunks(1).filter(|own| !own[0].data_type().is_null()).map(estimated_bytes);
        numbers + columns.sum::<usize>() + self.codes.as_ref().map_or(0, |codes| size_of_val(&**codes.values()))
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
        let len = ((rows.end as i64) < numbers.end).then_some((rows.end - rows.start) as usize)?;
        let Some(codes) = &self.codes else { return Some(self.columns[index].slice(offset, len)) };
        take(&self.columns[index], &codes.slice(offset, len), None).ok()
    }

    /// Stores an index for each of `rows` in `positions`, which begins at the row number of the first one.
    fn scatter(&self, rows: Range<usize>, indexes: impl Iterator<Item = u32>, positions: &mut [u32]) {
        let RowNumbers::Listed(numbers) = &self.numbers else {
            return positions.iter_mut().zip(indexes).for_each(|(at, index)| *at = index);
        };
        let first = numbers[rows.start];
        numbers[rows].iter().zip(indexes).for_each(|(number, index)| positions[(number - first) as usize] = index);
    }

    /// Returns the `columns` of these `rows`, or of all rows. Column 0 holds the row numbers.
    pub(super) fn batch(&self, columns: &[usize], rows: Option<&UInt32Array>) -> Result<RecordBatch, ArrowError> {
        let numbers: ScalarBuffer<i64> = match (&self.numbers, rows) {
            (_, Some(rows)) => rows.values().iter().map(|row| self.number(*row as usize)).collect(),
            (RowNumbers::Consecutive(numbers), None) => numbers.clone().collect(),
            (RowNumbers::Listed(numbers), None) => numbers.clone(),
        };
        let column = |index: &usize| match (index.checked_sub(1), rows, &self.codes) {
            (None, ..) => Ok(Arc::new(Int64Array::new(numbers.clone(), None)) as ArrayRef),
            (Some(index), None, None) => Ok(Arc::clone(&self.columns[index])),
            (Some(index), None, Some(codes)) => take(&self.columns[index], codes, None),
            (Some(index), Some(rows), _) => gather(&self.columns[index], rows),
        };
        let arrays = columns.iter().map(column).collect::<Result<_, _>>()?;
        RecordBatch::try_new(Arc::new(self.types.project(columns)?), arrays)
    }
}

/// Returns a null followed by the strings of `column` in the rows of `parts`, with one copy of each run of equal strings.
/// Returns `None` unless those copies take less than `bytes_max`.
fn repeated_texts(parts: &[(&NumberedRows, Range<usize>)], column: usize, bytes_max: usize) -> Option<Values> {
    let (mut runs, mut codes, mut states) = (vec![""], vec![0], vec![RowState::Null]);
    for (part, rows) in parts {
        for text in part.columns[column].as_string_opt::<i32>()?.iter().skip(rows.start).take(rows.len()) {
            runs.extend(text.filter(|text| runs.last() != Some(text)));
            codes.push(if text.is_some() { runs.len() as u32 - 1 } else { 0 });
            states.push(if text.is_some() { RowState::Valid } else { RowState::Null });
        }
    }
    let bytes: usize = runs.iter().map(|text| text.len()).sum();
    if bytes >= bytes_max {
        return None;
    }
    let mut dictionary = TextList::with_capacity(runs.len(), bytes);
    runs.into_iter().for_each(|text| dictionary.push(text));
    let column = Column::String(Texts::Coded { dictionary: Arc::new(dictionary), codes });
    Some(Values { column, states, ..Values::default() })
}

fn append(call: &mut Values, array: &ArrayRef) {
    match &mut call.column {
        Column::Int(ints) => ints.extend_from_slice(array.as_primitive::<Int64Type>().values()),
        Column::Float(floats) => floats.extend_from_slice(array.as_primitive::<Float64Type>().values()),
        column => column.append(&mut values_of(array, 0).column),
    }
    append_states(&mut call.states, array);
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
    let is_ordered = parts.iter().all(|(part, _)| part.codes.is_none())
        && parts.iter().flat_map(|(part, own)| [own.start, own.end - 1].map(|row| part.number(row))).is_sorted();
    let is_complete = parts.iter().map(|(_, own)| own.len()).sum::<usize>() == positions.len() && !has_nulls;
    let stored = |part: &NumberedRows, own| if part.codes.is_some() { 0..part.columns[0].len() } else { own };
    let len: usize = parts.iter().map(|(part, own)| stored(part, own.clone()).len()).sum();
    let mut is_filled = vec![false; calls.len()];
    for (index, call) in calls.iter_mut().enumerate() {
        call.states.reserve_exact(len);
        match &mut call.column {
            Column::Int(ints) => ints.reserve_exact(len),
            Column::Float(floats) => floats.reserve_exact(len),
            Column::String(texts) => {
                let bytes: usize =
                    parts.iter().map(|(part, own)| bytes_of(&part.columns[index..=index], own.clone())).sum();
                if bytes >= LONG_TEXT_BYTES * len
                    && let Some(values) = repeated_texts(&parts, index, bytes / 2)
                {
                    (*call, is_filled[index]) = (values, true);
                    continue;
                }
                *texts.plain() = TextList::with_capacity(1 + len, bytes);
                texts.push("");
            }
            _ => {}
        }
    }
    for (part, own) in parts {
        let stored = stored(part, own.clone());
        for (index, (call, column)) in calls.iter_mut().zip(&part.columns).enumerate() {
            if is_filled[index] {
                continue;
            }
            append(call, &column.slice(stored.start, stored.len()));
        }
        let (positions, next) = (&mut positions[(part.number(own.start) - first) as usize..], count + 1);
        count += stored.len() as u32;
        match part.codes.as_ref().map(|codes| codes.values()[own.clone()].iter()) {
            Some(codes) => part.scatter(own, codes.map(|code| next.wrapping_add((*code).into())), positions),
            None => part.scatter(own, next..count + 1, positions),
        }
    }
    WindowValues { first_row: first.unsigned_abs() - 1, positions, calls, is_complete, is_ordered }
}
