//! Computes window functions from the output of a [`WindowPass`], in memory and in time that is linear in the rows.

use crate::encode::{canonical_floats, decode_arrow};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int64Type, UInt32Type};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, BooleanArray, PrimitiveArray, RecordBatch, UInt32Array};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, DataType};
use arrow_select::concat::concat_batches;
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take;
use quipu_calc::Decimal;
use quipu_calc::windows::{ROW_COLUMN, WindowCall, WindowFunction, WindowPass};
use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

/// Why window functions have no values.
#[derive(Debug, thiserror::Error)]
pub enum WindowError {
    /// The sum of this call does not fit its type.
    #[error("{0:.80} overflows; write float(..) around its argument")]
    Overflow(String),
    /// The arguments cannot be decoded, or are too large.
    #[error("read the arguments of window functions: {0}")]
    Arguments(#[from] ArrowError),
}

/// Returns the table for [`WindowPass::bind`], given the `output` of the pass.
///
/// # Errors
/// A sum overflows, or the output is not that of the pass.
pub fn window_values(pass: &WindowPass, output: Vec<u8>) -> Result<RecordBatch, WindowError> {
    let mut all = decode_arrow(output).and_then(|(types, batches)| concat_batches(&types, &batches))?;
    if let Some(is_readable) = all.column(0).nulls() {
        all = filter_record_batch(&all, &BooleanArray::from(is_readable.inner().clone()))?;
    }
    let rows = u32::try_from(all.num_rows()).map_err(|_| ArrowError::OffsetOverflowError(all.num_rows()))?;
    let mut columns = vec![(ROW_COLUMN, Arc::clone(all.column(0)))];
    for (call, inputs) in &pass.calls {
        let keys: Vec<&ArrayRef> = inputs[1..].iter().map(|input| all.column(*input)).collect();
        let scan = WindowScan { call, groups: groups(&keys, rows)?, values: all.column(inputs[0]) };
        columns.push((&call.text, scan.compute()?));
    }
    Ok(RecordBatch::try_from_iter(columns)?)
}

/// Converts columns to bytes that compare as their values do.
fn comparable(columns: &[&ArrayRef]) -> Result<Rows, ArrowError> {
    let converter =
        RowConverter::new(columns.iter().map(|column| SortField::new(column.data_type().clone())).collect())?;
    converter.convert_columns(&columns.iter().copied().map(canonical_floats).collect::<Vec<_>>())
}

/// Returns the rows of each group, in row order.
fn groups(keys: &[&ArrayRef], rows: u32) -> Result<Vec<Vec<u32>>, ArrowError> {
    if keys.is_empty() {
        return Ok(vec![(0..rows).collect()]);
    }
    let keys = comparable(keys)?;
    let mut groups: HashMap<_, Vec<u32>> = HashMap::new();
    keys.iter().zip(0..rows).for_each(|(key, row)| groups.entry(key).or_default().push(row));
    Ok(groups.into_values().collect())
}

struct WindowScan<'a> {
    call: &'a WindowCall,
    groups: Vec<Vec<u32>>,
    values: &'a ArrayRef,
}

impl WindowScan<'_> {
    fn compute(&self) -> Result<ArrayRef, WindowError> {
        let offset = self.call.rows;
        let sources = match self.call.function {
            WindowFunction::Sum | WindowFunction::Mean => return self.sums(),
            WindowFunction::Lag => self.shifted(|index| index.checked_sub(offset)),
            WindowFunction::Lead => self.shifted(|index| index.checked_add(offset)),
            WindowFunction::Min => self.extremes(Ordering::Less)?,
            WindowFunction::Max => self.extremes(Ordering::Greater)?,
        };
        Ok(take(self.values, &sources, None)?)
    }

    fn shifted(&self, source: impl Fn(usize) -> Option<usize>) -> UInt32Array {
        let mut sources = vec![None; self.values.len()];
        for group in &self.groups {
            for (index, row) in group.iter().enumerate() {
                sources[*row as usize] = source(index).and_then(|index| group.get(index).copied());
            }
        }
        sources.into()
    }

    /// Returns the row of each window's extreme. NaN wins, as it does in `min` and `max`.
    fn extremes(&self, wanted: Ordering) -> Result<UInt32Array, WindowError> {
        let order = comparable(&[self.values])?;
        let floats = self.values.as_primitive_opt::<Float64Type>();
        let is_nan = |row| floats.is_some_and(|floats| floats.value(row).is_nan());
        let wins = |new, old| !is_nan(old) && (is_nan(new) || order.row(new).cmp(&order.row(old)) == wanted);
        self.fold::<UInt32Type, _>(
            |row| row,
            |old, new| if wins(new, old) { new } else { old },
            |row, _| Some(row as u32),
        )
    }

    fn sums(&self) -> Result<ArrayRef, WindowError> {
        let is_mean = self.call.function == WindowFunction::Mean;
        if let Some(floats) = self.values.as_primitive_opt::<Float64Type>() {
            let finish = |sum: f64, count| Some(if is_mean { sum / f64::from(count) } else { sum });
            return Ok(Arc::new(self.fold::<Float64Type, _>(|row| floats.value(row), |a, b| a + b, finish)?));
        }
        let ty = self.values.data_type();
        let units = |row| match ty {
            DataType::Boolean => Some(self.values.as_boolean().value(row).into()),
            DataType::Int64 => Some(self.values.as_primitive::<Int64Type>().value(row).into()),
            _ => self.values.as_primitive_opt::<Decimal128Type>().map(|decimals| decimals.value(row)),
        };
        let add = |a: Option<i128>, b: Option<i128>| a?.checked_add(b?);
        let scale = if let DataType::Decimal128(_, scale) = ty { Some(scale.unsigned_abs()) } else { None };
        Ok(match scale {
            _ if is_mean => {
                let unit = 10_u128.pow(scale.unwrap_or(0).into()) as f64;
                Arc::new(
                    self.fold::<Float64Type, _>(units, add, |sum, count| {
                        Some(sum? as f64 / (unit * f64::from(count)))
                    })?,
                )
            }
            Some(scale) => {
                let sums =
                    self.fold::<Decimal128Type, _>(units, add, |sum, _| Decimal::new(sum?, scale).map(Decimal::units));
                Arc::new(sums?.with_data_type(ty.clone()))
            }
            None => Arc::new(self.fold::<Int64Type, _>(units, add, |sum, _| sum?.try_into().ok())?),
        })
    }

    /// Combines the non-null values of each window. `finish` also gets their count, and returns `None` on overflow.
    ///
    /// A group is cut into chunks of the window's length, so a window is a suffix of one chunk and a prefix of the next
    /// (van Herk's method). Nothing is subtracted, so a huge or infinite value affects only the windows that contain it.
    fn fold<T: ArrowPrimitiveType, S: Copy>(
        &self,
        value: impl Fn(usize) -> S,
        combine: impl Fn(S, S) -> S,
        finish: impl Fn(S, u32) -> Option<T::Native>,
    ) -> Result<PrimitiveArray<T>, WindowError> {
        let state = |row: &u32| self.values.is_valid(*row as usize).then(|| (value(*row as usize), 1));
        let merge = |earlier: Option<(S, u32)>, later: Option<(S, u32)>| match earlier.zip(later) {
            Some((earlier, later)) => Some((combine(earlier.0, later.0), earlier.1 + later.1)),
            None => earlier.or(later),
        };
        let mut results = vec![T::Native::default(); self.values.len()];
        let mut is_valid = vec![false; self.values.len()];
        let mut suffixes = Vec::new();
        for group in &self.groups {
            let mut previous: &[u32] = &[];
            for chunk in group.chunks(self.call.rows) {
                suffixes.clear();
                for row in previous.iter().skip(1).rev() {
                    suffixes.push(merge(state(row), suffixes.last().copied().flatten()));
                }
                let mut prefix = None;
                for row in chunk {
                    prefix = merge(prefix, state(row));
                    let Some((window, count)) = merge(suffixes.pop().flatten(), prefix) else { continue };
                    results[*row as usize] =
                        finish(window, count).ok_or_else(|| WindowError::Overflow(self.call.text.clone()))?;
                    is_valid[*row as usize] = true;
                }
                previous = chunk;
            }
        }
        Ok(PrimitiveArray::new(results.into(), Some(is_valid.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::Int64Array;

    #[test]
    fn moving_windows_match_their_definition() {
        let values: Vec<Option<i64>> = (0..200).map(|row| (row % 7 > 1).then_some(row * 7919 % 101 - 50)).collect();
        let key = |row: usize| (row * row % 5) as i64;
        let keys: ArrayRef = Arc::new(Int64Array::from_iter_values((0..200).map(key)));
        let array: ArrayRef = Arc::new(Int64Array::from(values.clone()));
        let add: fn(i64, i64) -> i64 = |a, b| a + b;
        for (function, combine) in
            [(WindowFunction::Sum, add), (WindowFunction::Min, i64::min), (WindowFunction::Max, i64::max)]
        {
            for rows in [1, 2, 3, 16, 40, 41, usize::MAX] {
                let call = WindowCall { text: String::new(), function, rows, formulas: Vec::new() };
                let scan = WindowScan { call: &call, groups: groups(&[&keys], 200).unwrap(), values: &array };
                let window = |last| (0..=last).rev().filter(move |row| key(*row) == key(last)).take(rows);
                let expected: Int64Array =
                    (0..200).map(|last| window(last).filter_map(|row| values[row]).reduce(combine)).collect();
                assert_eq!(scan.compute().unwrap().as_primitive(), &expected, "{function:?} of {rows} rows");
            }
        }
    }
}
