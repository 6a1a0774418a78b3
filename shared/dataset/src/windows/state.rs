//! The running state of one call of a window function, for each group.

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, BooleanArray, Float64Array, PrimitiveArray, StringArray};
use arrow_schema::{ArrowError, DataType};
use quipu_calc::Decimal;
use quipu_calc::windows::{WindowCall, WindowFunction};
use std::rc::Rc;
use std::sync::Arc;

/// A window function's argument or result, of any column type. Booleans, dates and unscaled decimals are stored as
/// `Int`.
#[derive(Clone, Debug, Default, PartialEq, PartialOrd)]
enum WindowValue {
    #[default]
    Null,
    Int(i128),
    Float(f64),
    Text(Rc<str>),
    Overflow,
}

use WindowValue::{Float, Int, Null, Overflow, Text};

impl WindowValue {
    fn text_bytes(&self) -> usize {
        if let Text(text) = self { text.len() } else { 0 }
    }

    fn is_nan(&self) -> bool {
        matches!(self, Float(value) if value.is_nan())
    }
}

/// The aggregate of a range of consecutive values, and the number of non-null values in the range.
type Folded = (WindowValue, u64);

/// The sliding-window state of one group, using van Herk's method. The group's rows are cut into chunks as long as the
/// window, so each window is the end of one chunk followed by the start of the next. Values are never subtracted, so a
/// huge or infinite value affects only the windows that contain it.
#[derive(Default)]
struct GroupWindow {
    prefix: Folded,
    /// A ring buffer as long as the window. Entries before `position` hold the current chunk's values. Each later entry
    /// holds the aggregate of the previous chunk from that index to its end; for `lag` and `lead`, it holds just the
    /// previous chunk's value.
    ring: Vec<Folded>,
    /// The index in `ring` for the next value. `rank` and `dense_rank` use this field for the last row's rank instead.
    position: usize,
}

pub(super) struct CallState<'a> {
    call: &'a WindowCall,
    groups: Vec<GroupWindow>,
    /// The total number of entries in the ring buffers of all groups. `capacity` is the total capacity of those
    /// buffers.
    held: usize,
    capacity: usize,
    /// The number of values seen so far and their total text length. Their ratio estimates the size of each buffered
    /// value.
    seen: (usize, usize),
}

impl<'a> CallState<'a> {
    pub(super) fn new(call: &'a WindowCall) -> Self {
        Self { call, groups: Vec::new(), held: 0, capacity: 0, seen: (0, 0) }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let texts = (self.held + self.groups.len()) * (self.seen.1 / self.seen.0.max(1));
        size_of_val(&*self.groups) + self.capacity * size_of::<Folded>() + texts
    }

    /// Computes the call's results for the next rows, given each row's argument and group. The inner `Err` holds the
    /// index of the first row that overflows.
    ///
    /// For `rank` and `dense_rank`, `arguments` are numbers that are equal for rows with the same sort key.
    pub(super) fn compute(
        &mut self,
        arguments: &ArrayRef,
        groups: &[usize],
        ty: &DataType,
    ) -> Result<Result<ArrayRef, usize>, ArrowError> {
        let mut values = values_in(arguments)?;
        self.seen =
            (self.seen.0 + values.len(), self.seen.1 + values.iter().map(WindowValue::text_bytes).sum::<usize>());
        let count = groups.iter().max().map_or(0, |last| last + 1);
        self.groups.resize_with(self.groups.len().max(count), GroupWindow::default);
        let scale = if let DataType::Decimal128(_, scale) = arguments.data_type() { scale.unsigned_abs() } else { 0 };
        let (function, unit) = (self.call.function, 10_u128.pow(scale.into()) as f64);
        for step in 0..values.len() {
            let row = if function == WindowFunction::Lead { values.len() - 1 - step } else { step };
            values[row] = match (function, self.advance(groups[row], std::mem::take(&mut values[row]))) {
                (WindowFunction::Unique, (_, count)) => Int((count == 1).into()),
                (WindowFunction::Mean, (Int(sum), count)) => Float(sum as f64 / (unit * count as f64)),
                (WindowFunction::Mean, (Float(sum), count)) => Float(sum / count as f64),
                (_, (value, _)) => value,
            };
        }
        let fits = |value: &WindowValue| match (value, ty) {
            (Int(value), DataType::Int64) => i64::try_from(*value).is_ok(),
            (Int(units), DataType::Decimal128(..)) => Decimal::new(*units, scale).is_some(),
            _ => !matches!(value, Overflow),
        };
        Ok(values.iter().position(|value| !fits(value)).map_or_else(|| Ok(array_of(&values, ty)), Err))
    }

    /// Adds the next value of `group`, and returns the aggregate of the window that ends at this value.
    #[inline]
    fn advance(&mut self, group: usize, value: WindowValue) -> Folded {
        let WindowCall { function, rows, .. } = *self.call;
        let GroupWindow { prefix, ring, position } = &mut self.groups[group];
        match function {
            WindowFunction::RowNumber | WindowFunction::Unique => {
                prefix.1 += 1;
                return (Int(prefix.1.into()), prefix.1);
            }
            WindowFunction::Rank | WindowFunction::DenseRank => {
                prefix.1 += 1;
                if prefix.0 != value {
                    *position = if function == WindowFunction::Rank { prefix.1 as usize } else { *position + 1 };
                    prefix.0 = value;
                }
                return (Int(*position as i128), prefix.1);
            }
            _ => {}
        }
        let is_shift = matches!(function, WindowFunction::Lag | WindowFunction::Lead);
        let count = u64::from(!matches!(value, Null));
        let value = (value, count);
        if !is_shift {
            *prefix = combine(function, prefix, &value);
        }
        match rows {
            0 => return value,
            usize::MAX => return prefix.clone(),
            _ => {}
        }
        if *position == ring.len() {
            if ring.len() == ring.capacity() {
                ring.reserve_exact(ring.len().clamp(1, rows - ring.len()));
                self.capacity += ring.capacity() - ring.len();
            }
            ring.push(Folded::default());
            self.held += 1;
        }
        let shifted = std::mem::replace(&mut ring[*position], value);
        *position = if *position + 1 == rows { 0 } else { *position + 1 };
        if is_shift {
            return shifted;
        }
        if *position > 0 {
            return ring.get(*position).map_or_else(|| prefix.clone(), |suffix| combine(function, suffix, prefix));
        }
        for later in (2..rows).rev() {
            ring[later - 1] = combine(function, &ring[later - 1], &ring[later]);
        }
        std::mem::take(prefix)
    }
}

/// Combines the aggregates of two consecutive ranges of rows. A minimum or maximum is NaN if either value is, as in
/// `min` and `max`. Of two equal values, the earlier one is kept.
#[inline]
fn combine(function: WindowFunction, earlier: &Folded, later: &Folded) -> Folded {
    let value = match (function, &earlier.0, &later.0) {
        (_, Null, only) | (_, only, Null) => only.clone(),
        (WindowFunction::FillForward, _, new) => new.clone(),
        (WindowFunction::Min | WindowFunction::Max, old, new) => {
            let is_beyond = if function == WindowFunction::Min { new < old } else { new > old };
            if is_beyond || (new.is_nan() && !old.is_nan()) { new.clone() } else { old.clone() }
        }
        (_, Float(first), Float(second)) => Float(first + second),
        (_, Int(first), Int(second)) => first.checked_add(*second).map_or(Overflow, Int),
        _ => Overflow,
    };
    (value, earlier.1 + later.1)
}

fn values_in(array: &ArrayRef) -> Result<Vec<WindowValue>, ArrowError> {
    fn ints(values: &[impl Copy + Into<i128>]) -> Vec<WindowValue> {
        values.iter().map(|value| Int((*value).into())).collect()
    }
    let mut values = match array.data_type() {
        DataType::Int64 => ints(array.as_primitive::<Int64Type>().values()),
        DataType::Date32 => ints(array.as_primitive::<Date32Type>().values()),
        DataType::Timestamp(..) => ints(array.as_primitive::<TimestampMicrosecondType>().values()),
        DataType::Decimal128(..) => ints(array.as_primitive::<Decimal128Type>().values()),
        DataType::Boolean => array.as_boolean().values().iter().map(|value| Int(value.into())).collect(),
        DataType::Float64 => array.as_primitive::<Float64Type>().values().iter().copied().map(Float).collect(),
        DataType::Utf8 => {
            array.as_string::<i32>().iter().map(|text| text.map_or(Null, |text| Text(text.into()))).collect()
        }
        other => return Err(ArrowError::SchemaError(format!("no formula has the type {other}"))),
    };
    if let Some(nulls) = array.nulls() {
        values.iter_mut().zip(nulls).filter(|(_, is_valid)| !is_valid).for_each(|(value, _)| *value = Null);
    }
    Ok(values)
}

/// Converts `values` to an Arrow array. They must all fit the type `ty`.
fn array_of(values: &[WindowValue], ty: &DataType) -> ArrayRef {
    fn int(value: &WindowValue) -> Option<i128> {
        if let Int(value) = value { Some(*value) } else { None }
    }
    fn ints<T: ArrowPrimitiveType<Native: TryFrom<i128>>>(values: &[WindowValue], ty: &DataType) -> ArrayRef {
        let native = |value| int(value).and_then(|value| value.try_into().ok()).unwrap_or_default();
        let nulls = values.iter().any(|value| matches!(value, Null));
        let nulls = nulls.then(|| values.iter().map(|value| !matches!(value, Null)).collect());
        Arc::new(PrimitiveArray::<T>::new(values.iter().map(native).collect(), nulls).with_data_type(ty.clone()))
    }
    let float = |value: &WindowValue| if let Float(value) = value { Some(*value) } else { None };
    match ty {
        DataType::Int64 => ints::<Int64Type>(values, ty),
        DataType::Date32 => ints::<Date32Type>(values, ty),
        DataType::Timestamp(..) => ints::<TimestampMicrosecondType>(values, ty),
        DataType::Decimal128(..) => ints::<Decimal128Type>(values, ty),
        DataType::Boolean => Arc::new(values.iter().map(|value| Some(int(value)? != 0)).collect::<BooleanArray>()),
        DataType::Float64 => Arc::new(values.iter().map(float).collect::<Float64Array>()),
        _ => Arc::new(StringArray::from_iter(
            values.iter().map(|value| if let Text(text) = value { Some(text) } else { None }),
        )),
    }
}
