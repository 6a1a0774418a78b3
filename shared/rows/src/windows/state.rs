//! The running state of one call of a window function: converts Arrow arrays for the kernel of their type.

use super::kernels::{Folded, GroupRank, OVERFLOWED, PreviousTexts, RunningKernel, ranks};
use super::shift::{DelayedValues, NeighbourValues, ShiftedValues};
use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BooleanArray, Float64Array, Int64Array, PrimitiveArray, StringArray,
};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::{ArrowError, DataType};
use quipu_calc::Decimal;
use quipu_calc::windows::{WindowCall, WindowFunction};
use std::borrow::Cow;
use std::sync::Arc;

/// A call uses one of the states, depending on its function and the type of its argument.
pub(super) struct CallState<'a> {
    call: &'a WindowCall,
    ranks: Vec<GroupRank>,
    floats: RunningKernel<f64>,
    ints: RunningKernel<i128>,
    texts: RunningKernel<Option<Arc<str>>>,
    previous: PreviousTexts,
    neighbours: (NeighbourValues<f64>, NeighbourValues<i64>),
    delayed: DelayedValues,
    /// The number of texts seen so far and their total length. Their ratio estimates the size of each buffered text.
    seen: (usize, usize),
}

impl<'a> CallState<'a> {
    pub(super) fn new(call: &'a WindowCall) -> Self {
        let (ranks, floats, ints, texts, previous, neighbours, delayed, seen) = Default::default();
        Self { call, ranks, floats, ints, texts, previous, neighbours, delayed, seen }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let texts = self.texts.memory_bytes(self.seen.1 / self.seen.0.max(1)) + self.previous.memory_bytes();
        let neighbours =
            self.neighbours.0.memory_bytes() + self.neighbours.1.memory_bytes() + self.delayed.memory_bytes();
        size_of_val(&*self.ranks) + self.floats.memory_bytes(0) + self.ints.memory_bytes(0) + texts + neighbours
    }

    /// Like [`Self::compute`], but copies no values. Does nothing unless the call is a `lag` or `lead` without keys.
    pub(super) fn shift(&mut self, arguments: &ArrayRef, ty: &DataType) -> Result<Option<ShiftedValues>, ArrowError> {
        let WindowCall { function, keys, rows, .. } = self.call;
        let is_shift = matches!(function, WindowFunction::Lag | WindowFunction::Lead);
        (is_shift && keys.is_empty() && arguments.data_type() == ty)
            .then(|| self.delayed.shift(arguments, *rows, *function == WindowFunction::Lead))
            .transpose()
    }

    /// Computes the call's results for the next rows, given each row's argument and group, and the total `count` of
    /// groups. The inner `Err` holds the index of the first row that overflows.
    ///
    /// For a function that counts rows, `arguments` are numbers that are equal for rows with the same sort key.
    pub(super) fn compute(
        &mut self,
        arguments: &ArrayRef,
        (groups, count): (&[u32], usize),
        ty: &DataType,
    ) -> Result<Result<ArrayRef, usize>, ArrowError> {
        use WindowFunction::{DenseRank, FillForward, Lag, Lead, Mean, Rank, RowNumber, Sum, Unique};
        if let Some(shifted) = self.shift(arguments, ty)? {
            return shifted.to_array().map(Ok);
        }
        let (is_total, has_values) = (self.call.rows == usize::MAX, arguments.null_count() == 0);
        Ok(Ok(match (self.call.function, arguments.data_type()) {
            (function @ (RowNumber | Unique | Rank | DenseRank), _) => {
                self.ranks.resize(count, GroupRank::default());
                let ranks = ranks(function, &mut self.ranks, arguments.as_primitive::<Int64Type>().values(), groups);
                if function == Unique {
                    Arc::new(BooleanArray::from(BooleanBuffer::collect_bool(ranks.len(), |row| ranks[row] == 1)))
                } else {
                    Arc::new(Int64Array::from(ranks))
                }
            }
            (Sum, DataType::Float64) if is_total && (has_values || self.floats.has_one_value(count)) => {
                // Adding -0.0 changes no float.
                Arc::new(Float64Array::from(self.floats.sums(&filled::<Float64Type>(arguments, -0.0), groups, count)))
            }
            (Sum, DataType::Int64) if is_total && (has_values || self.ints.has_one_value(count)) => {
                let sums = self.ints.sums(&filled::<Int64Type>(arguments, 0), groups, count);
                return Ok(sums.map(|sums| Arc::new(Int64Array::from(sums)) as ArrayRef));
            }
            (function @ (Lag | Lead), given @ (DataType::Float64 | DataType::Int64 | DataType::Timestamp(..)))
                if self.call.rows == 1 && given == ty =>
            {
                let ((floats, ints), groups, is_lead) = (&mut self.neighbours, (groups, count), function == Lead);
                match given {
                    DataType::Float64 => floats.shift::<Float64Type>(arguments, groups, is_lead),
                    DataType::Int64 => ints.shift::<Int64Type>(arguments, groups, is_lead),
                    _ => ints.shift::<TimestampMicrosecondType>(arguments, groups, is_lead),
                }
            }
            (function, DataType::Float64) => {
                let mut values = folded::<Float64Type, f64>(arguments);
                self.floats.run(self.call, &mut values, groups, count);
                if function == Mean {
                    values.iter_mut().for_each(|(sum, count)| *sum /= (*count).max(1) as f64);
                }
                array_of::<Float64Type, _>(&values, ty, |(value, _)| *value)
            }
            (Lag, DataType::Utf8) if self.call.rows == 1 => {
                Arc::new(self.previous.run(false, arguments.as_string(), groups, count))
            }
            (FillForward, DataType::Utf8) if is_total => {
                Arc::new(self.previous.run(true, arguments.as_string(), groups, count))
            }
            (_, DataType::Utf8) => {
                let texts = arguments.as_string::<i32>();
                self.seen =
                    (self.seen.0 + texts.len(), self.seen.1 + texts.iter().flatten().map(str::len).sum::<usize>());
                let mut values = Vec::from_iter(texts.iter().map(|text| (text.map(Arc::from), text.is_some().into())));
                self.texts.run(self.call, &mut values, groups, count);
                Arc::new(StringArray::from_iter(values.into_iter().map(|(text, _)| text)))
            }
            (_, given) => {
                let mut values = folded_ints(arguments)?;
                self.ints.run(self.call, &mut values, groups, count);
                let scale = if let DataType::Decimal128(_, scale) = given { scale.unsigned_abs() } else { 0 };
                return Ok(array_of_ints(&values, scale, ty));
            }
        }))
    }
}

/// Returns the values of an array, with `filler` in place of its nulls.
fn filled<A: ArrowPrimitiveType>(array: &ArrayRef, filler: A::Native) -> Cow<'_, [A::Native]> {
    let mut values = Cow::Borrowed(&array.as_primitive::<A>().values()[..]);
    if let Some(valid) = array.nulls() {
        (!valid.inner()).set_indices().for_each(|row| values.to_mut()[row] = filler);
    }
    values
}

fn folded<A: ArrowPrimitiveType, T: Default + From<A::Native>>(array: &ArrayRef) -> Vec<Folded<T>> {
    let mut values = Vec::from_iter(array.as_primitive::<A>().values().iter().map(|value| (T::from(*value), 1)));
    if let Some(valid) = array.nulls() {
        (!valid.inner()).set_indices().for_each(|row| values[row] = Folded::default());
    }
    values
}

fn folded_ints(array: &ArrayRef) -> Result<Vec<Folded<i128>>, ArrowError> {
    Ok(match array.data_type() {
        DataType::Int64 => folded::<Int64Type, _>(array),
        DataType::Date32 => folded::<Date32Type, _>(array),
        DataType::Timestamp(..) => folded::<TimestampMicrosecondType, _>(array),
        DataType::Decimal128(..) => folded::<Decimal128Type, _>(array),
        DataType::Boolean => array.as_boolean().iter().map(|own| own.map_or((0, 0), |own| (own.into(), 1))).collect(),
        other => return Err(ArrowError::SchemaError(format!("no formula has the type {other}"))),
    })
}

fn array_of<A: ArrowPrimitiveType, T>(
    values: &[Folded<T>],
    ty: &DataType,
    native: impl Fn(&Folded<T>) -> A::Native,
) -> ArrayRef {
    let valid = || NullBuffer::new(BooleanBuffer::collect_bool(values.len(), |row| values[row].1 > 0));
    let valid = values.iter().any(|(_, count)| *count == 0).then(valid);
    Arc::new(PrimitiveArray::<A>::new(values.iter().map(native).collect(), valid).with_data_type(ty.clone()))
}

/// Converts aggregates of ints with this `scale` to the type `ty`, which is float for a mean. Returns the index of the
/// first value that does not fit, if any.
fn array_of_ints(values: &[Folded<i128>], scale: u8, ty: &DataType) -> Result<ArrayRef, usize> {
    let overflows = |(value, count): &Folded<i128>| match ty {
        _ if *count == OVERFLOWED => true,
        DataType::Int64 => i64::try_from(*value).is_err(),
        DataType::Decimal128(..) => Decimal::new(*value, scale).is_none(),
        _ => false,
    };
    if let Some(row) = values.iter().position(overflows) {
        return Err(row);
    }
    let unit = 10_u128.pow(scale.into()) as f64;
    Ok(match ty {
        DataType::Int64 => array_of::<Int64Type, _>(values, ty, |(value, _)| *value as i64),
        DataType::Date32 => array_of::<Date32Type, _>(values, ty, |(value, _)| *value as i32),
        DataType::Timestamp(..) => array_of::<TimestampMicrosecondType, _>(values, ty, |(value, _)| *value as i64),
        DataType::Decimal128(..) => array_of::<Decimal128Type, _>(values, ty, |(value, _)| *value),
        DataType::Boolean => {
            Arc::new(BooleanArray::from_iter(values.iter().map(|(value, count)| (*count > 0).then_some(*value != 0))))
        }
        _ => array_of::<Float64Type, _>(values, ty, |(sum, count)| *sum as f64 / (unit * (*count).max(1) as f64)),
    })
}
