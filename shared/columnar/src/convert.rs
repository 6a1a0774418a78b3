//! Converts an array to a wider type, or to another unit of time.

use super::cells::fill;
use super::schema::is_conflict;
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal256Type, DecimalType, Int32Type, Int64Type};
use arrow_array::{
    Array, ArrayRef, BinaryArray, Decimal128Array, Decimal256Array, FixedSizeListArray, Float64Array, Int32Array,
    Int64Array, LargeBinaryArray, LargeListArray, LargeStringArray, ListArray, MapArray, StructArray, UInt64Array,
    make_array, new_null_array,
};
use arrow_buffer::{ArrowNativeType, OffsetBuffer, i256};
use arrow_schema::{ArrowError, DataType, Field, Fields, TimeUnit};
use quipu_spec::block::Column;
use quipu_spec::decimal::POWERS_OF_TEN;
use quipu_spec::job::{ColumnType, TableColumn};
use quipu_table_base::TableError;
use std::collections::HashMap;
use std::sync::Arc;

/// A callback that charges the size of an array of nulls to the memory budget, before the array is allocated.
pub(crate) type Reserve<'r> = &'r mut dyn FnMut(u64) -> Result<(), TableError>;

/// Converts `array` to the type of `field`. Struct fields that the array lacks are filled with nulls, and times are
/// rounded down if the new unit is coarser.
///
/// # Errors
/// If the array's type cannot be converted to the field's type, or a value is outside the range of the new type.
pub fn converted(array: &ArrayRef, field: &Field, reserve: Reserve<'_>) -> Result<ArrayRef, TableError> {
    use DataType as T;
    let (own, ty) = (array.data_type(), field.data_type());
    let mismatch = || TableError::OtherColumns { found: format!("{}: {own}", field.name()) };
    let misfit = |error: ArrowError| TableError::BadSchema { reason: error.to_string() };
    let nulls = array.nulls().cloned();
    Ok(match (own, ty) {
        _ if own == ty => Arc::clone(array),
        _ if own.is_null() || is_conflict(field) => null_array(ty, array.len(), reserve)?,
        (T::Int32, T::Int64) => Arc::new(array.as_primitive::<Int32Type>().unary::<_, Int64Type>(i64::from)),
        (_, T::Float64) if own.is_numeric() => Arc::new(Float64Array::new(floats(array).into(), nulls)),
        (T::Utf8, T::LargeUtf8) => Arc::new(array.as_string::<i32>().iter().collect::<LargeStringArray>()),
        (T::Utf8View, T::LargeUtf8) => Arc::new(array.as_string_view().iter().collect::<LargeStringArray>()),
        // A job stored by an earlier release expects Parquet ENUM columns as binary, although they are read as strings.
        (T::Utf8, T::Binary) => Arc::new(BinaryArray::from(array.as_string::<i32>().clone())),
        (T::Binary, T::LargeBinary) => Arc::new(array.as_binary::<i32>().iter().collect::<LargeBinaryArray>()),
        (T::BinaryView, T::LargeBinary) => Arc::new(array.as_binary_view().iter().collect::<LargeBinaryArray>()),
        (T::FixedSizeBinary(_), T::LargeBinary) => {
            Arc::new(array.as_fixed_size_binary().iter().collect::<LargeBinaryArray>())
        }
        (T::Struct(own_fields), T::Struct(fields)) => {
            let mut columns: HashMap<_, _> = numbered(own_fields).zip(array.as_struct().columns()).collect();
            let column = |(key, field): (_, &Arc<Field>)| match columns.remove(&key) {
                Some(column) => converted(column, field, reserve),
                None => null_array(field.data_type(), array.len(), reserve),
            };
            let all = numbered(fields).zip(fields).map(column).collect::<Result<Vec<_>, _>>()?;
            if !columns.is_empty() {
                return Err(mismatch());
            }
            Arc::new(StructArray::try_new_with_length(fields.clone(), all, nulls, array.len()).map_err(misfit)?)
        }
        (T::Map(..), T::Map(entry, sorted)) => {
            let (map, T::Struct(fields)) = (array.as_map(), entry.data_type()) else { return Err(mismatch()) };
            // Match a map's key and value fields by position, because writers give them different names.
            let columns = map.entries().columns().iter().zip(fields);
            let columns = columns.map(|(column, field)| converted(column, field, reserve)).collect::<Result<_, _>>()?;
            let entries = StructArray::try_new(fields.clone(), columns, None).map_err(misfit)?;
            let offsets = map.offsets().clone();
            Arc::new(MapArray::try_new(Arc::clone(entry), offsets, entries, nulls, *sorted).map_err(misfit)?)
        }
        (T::List(_), T::List(item)) => {
            let list = array.as_list::<i32>();
            let values = converted(list.values(), item, reserve)?;
            Arc::new(ListArray::try_new(Arc::clone(item), list.offsets().clone(), values, nulls).map_err(misfit)?)
        }
        (T::FixedSizeList(_, own_len), T::FixedSizeList(item, len)) if own_len == len => {
            let values = converted(array.as_fixed_size_list().values(), item, reserve)?;
            Arc::new(FixedSizeListArray::try_new(Arc::clone(item), *len, values, nulls).map_err(misfit)?)
        }
        (_, T::LargeList(item)) => {
            let (offsets, values) = list_parts(array).ok_or_else(mismatch)?;
            let values = converted(values, item, reserve)?;
            Arc::new(LargeListArray::try_new(Arc::clone(item), offsets, values, nulls).map_err(misfit)?)
        }
        (_, T::Decimal256(digits, scale)) => {
            let more =
                digits_and_scale(own).and_then(|(_, own)| u32::try_from(i16::from(*scale) - i16::from(own)).ok());
            let values = wide_decimals(array, more.ok_or_else(mismatch)?, *digits);
            Arc::new(values.ok_or_else(|| out_of_range(field, own))?.with_data_type(ty.clone()))
        }
        _ => {
            let (times, per) = ratio(own, ty).ok_or_else(mismatch)?;
            rescaled(array, times, per, ty).ok_or_else(|| out_of_range(field, own))?
        }
    })
}

fn out_of_range(field: &Field, own: &DataType) -> TableError {
    let (name, ty) = (field.name(), field.data_type());
    let remedy = match ty {
        DataType::Timestamp(TimeUnit::Nanosecond, _) => format!("--types {name}=timestamp reads it in microseconds"),
        _ if ty.is_decimal() => format!("--types {name}=float reads it"),
        _ => "leave the column out with --select".to_owned(),
    };
    TableError::Parts(format!("column {name:?} holds a value of {own} that does not fit {ty}; {remedy}"))
}

/// Returns each field's name with the number of earlier fields of the same name.
pub(crate) fn numbered(fields: &Fields) -> impl Iterator<Item = (&str, usize)> {
    let mut seen: HashMap<&str, usize> = HashMap::new();
    let names = fields.iter().map(|field| field.name().as_str());
    names.map(move |name| (name, *seen.entry(name).and_modify(|count| *count += 1).or_default()))
}

fn null_array(ty: &DataType, len: usize, reserve: Reserve<'_>) -> Result<ArrayRef, TableError> {
    reserve(null_bytes(ty).saturating_mul(len as u64))?;
    Ok(new_null_array(ty, len))
}

/// Returns the maximum bytes that one null occupies in an array of type `ty`. In a fixed-size type, a null takes as
/// much space as a value.
pub fn null_bytes(ty: &DataType) -> u64 {
    let size = |size: &i32| u64::try_from(*size).unwrap_or(u64::MAX);
    match ty {
        DataType::FixedSizeBinary(bytes) => size(bytes),
        DataType::FixedSizeList(field, len) => null_bytes(field.data_type()).saturating_mul(size(len)),
        DataType::Struct(fields) => {
            fields.iter().map(|child| null_bytes(child.data_type())).fold(1, u64::saturating_add)
        }
        DataType::Union(fields, _) => {
            fields.iter().map(|child| null_bytes(child.1.data_type())).fold(1, u64::saturating_add)
        }
        ty => ty.primitive_width().unwrap_or(size_of::<u128>()) as u64,
    }
}

fn floats(array: &ArrayRef) -> Vec<f64> {
    let mut values = Column::Float(Vec::new());
    fill(array, &TableColumn::new("", "", ColumnType::Float), 0, &mut values, &mut None, &mut Vec::new());
    if let Column::Float(values) = values { values } else { Vec::new() }
}

/// Returns the offsets and the elements of any kind of list.
fn list_parts(array: &ArrayRef) -> Option<(OffsetBuffer<i64>, &ArrayRef)> {
    match array.data_type() {
        DataType::LargeList(_) => Some((array.as_list::<i64>().offsets().clone(), array.as_list::<i64>().values())),
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            Some((OffsetBuffer::new(list.value_offsets().iter().map(|at| i64::from(*at)).collect()), list.values()))
        }
        DataType::FixedSizeList(_, len) => {
            let lengths = std::iter::repeat_n(usize::try_from(*len).ok()?, array.len());
            Some((OffsetBuffer::from_lengths(lengths), array.as_fixed_size_list().values()))
        }
        _ => None,
    }
}

/// Returns the decimal digits and the scale of an integer or decimal type.
pub(crate) fn digits_and_scale(ty: &DataType) -> Option<(u8, i8)> {
    use DataType as T;
    Some(match ty {
        T::Int8 | T::UInt8 => (3, 0),
        T::Int16 | T::UInt16 => (5, 0),
        T::Int32 | T::UInt32 => (10, 0),
        T::Int64 => (19, 0),
        T::UInt64 => (20, 0),
        T::Decimal32(digits, scale)
        | T::Decimal64(digits, scale)
        | T::Decimal128(digits, scale)
        | T::Decimal256(digits, scale) => (*digits, *scale),
        _ => return None,
    })
}

/// Returns the factor and the divisor that convert the stored integers of `own` to those of `ty`.
fn ratio(own: &DataType, ty: &DataType) -> Option<(i128, i128)> {
    use DataType as T;
    let nanoseconds = |ty: &DataType| match ty {
        T::Date32 => Some(86_400_000_000_000),
        T::Date64 => Some(1_000_000),
        T::Timestamp(unit, _) | T::Time32(unit) | T::Time64(unit) | T::Duration(unit) => Some(match unit {
            TimeUnit::Second => 1_000_000_000,
            TimeUnit::Millisecond => 1_000_000,
            TimeUnit::Microsecond => 1_000,
            TimeUnit::Nanosecond => 1_i128,
        }),
        _ => None,
    };
    match (own, ty) {
        (T::Date64, T::Date32)
        | (T::Date32 | T::Date64 | T::Timestamp(..), T::Timestamp(..))
        | (T::Time32(_) | T::Time64(_), T::Time32(_) | T::Time64(_))
        | (T::Duration(_), T::Duration(_)) => {
            let (from, to) = (nanoseconds(own)?, nanoseconds(ty)?);
            Some(if from >= to { (from / to, 1) } else { (1, to / from) })
        }
        (_, T::Int64 | T::UInt64 | T::Decimal128(..)) => {
            let more = i16::from(digits_and_scale(ty)?.1) - i16::from(digits_and_scale(own)?.1);
            Some((*POWERS_OF_TEN.get(usize::try_from(more).ok()?)?, 1))
        }
        _ => None,
    }
}

/// Returns the raw integers that an array stores, with 0 for nulls. Returns `None` if any integer exceeds 128 bits.
fn stored_integers(array: &ArrayRef) -> Option<Vec<i128>> {
    fn wide<N: ArrowNativeType + Into<i128>>(values: &[N], len: usize) -> Vec<i128> {
        values[..len].iter().map(|value| (*value).into()).collect()
    }
    let (data, len) = (array.to_data(), array.len());
    let mut values = match (array.data_type().primitive_width()?, array.data_type().is_unsigned_integer()) {
        (1, false) => wide::<i8>(data.buffer(0), len),
        (2, false) => wide::<i16>(data.buffer(0), len),
        (4, false) => wide::<i32>(data.buffer(0), len),
        (8, false) => wide::<i64>(data.buffer(0), len),
        (1, true) => wide::<u8>(data.buffer(0), len),
        (2, true) => wide::<u16>(data.buffer(0), len),
        (4, true) => wide::<u32>(data.buffer(0), len),
        (8, true) => wide::<u64>(data.buffer(0), len),
        (16, _) => wide::<i128>(data.buffer(0), len),
        _ => {
            let values = array.as_primitive_opt::<Decimal256Type>()?.iter();
            return values.map(|value| value.map_or(Some(0), i256::to_i128)).collect();
        }
    };
    if let Some(nulls) = array.nulls() {
        values.iter_mut().zip(nulls).filter(|(_, is_valid)| !is_valid).for_each(|(value, _)| *value = 0);
    }
    Some(values)
}

/// Gives ints or decimals `more` decimal places. Returns `None` if a result has more than `digits` digits.
fn wide_decimals(array: &ArrayRef, more: u32, digits: u8) -> Option<Decimal256Array> {
    let values = match array.as_primitive_opt::<Decimal256Type>() {
        Some(values) => values.clone(),
        None => Decimal256Array::new(
            stored_integers(array)?.into_iter().map(i256::from_i128).collect(),
            array.nulls().cloned(),
        ),
    };
    let factor = i256::from_i128(10).checked_pow(more)?;
    let fits = |units: &i256| Decimal256Type::is_valid_decimal_precision(*units, digits);
    values.try_unary(|units| units.checked_mul(factor).filter(fits).ok_or(())).ok()
}

/// Multiplies the array's raw integers by `times`, divides them by `per`, and returns them as an array of type `ty`.
/// Returns `None` if any result does not fit in `ty`.
fn rescaled(array: &ArrayRef, times: i128, per: i128, ty: &DataType) -> Option<ArrayRef> {
    fn narrow<N: TryFrom<i128>>(values: Vec<i128>) -> Option<Vec<N>> {
        values.into_iter().map(|value| N::try_from(value).ok()).collect()
    }
    let (mut values, nulls) = (stored_integers(array)?, array.nulls().cloned());
    for value in &mut values {
        *value = if per == 1 { value.checked_mul(times)? } else { value.div_euclid(per) };
    }
    let data = match ty {
        DataType::UInt64 => UInt64Array::new(narrow::<u64>(values)?.into(), nulls).to_data(),
        DataType::Date32 | DataType::Time32(_) => Int32Array::new(narrow::<i32>(values)?.into(), nulls).to_data(),
        DataType::Decimal128(digits, _) => {
            let end = POWERS_OF_TEN.get(usize::from(*digits))?.unsigned_abs();
            if values.iter().any(|value| value.unsigned_abs() >= end) {
                return None;
            }
            Decimal128Array::new(values.into(), nulls).to_data()
        }
        _ => Int64Array::new(narrow::<i64>(values)?.into(), nulls).to_data(),
    };
    data.into_builder().data_type(ty.clone()).build().ok().map(make_array)
}
