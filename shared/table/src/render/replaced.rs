//! Writes other values in place of a table's nulls and unreadable cells.

use super::{write_json, write_json_text};
use arrow_array::cast::AsArray;
use arrow_array::types::{ArrowPrimitiveType, Float16Type};
use arrow_array::{
    Array, ArrayRef, BooleanArray, LargeStringArray, StringArray, StringViewArray, make_array, new_null_array,
};
use arrow_buffer::{Buffer, i256};
use arrow_schema::{ArrowError, DataType, TimeUnit};
use arrow_select::zip::zip;
use quipu_kernel::decimal::{from_float, nearest_float, with_places};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{Scalar, TableSchema};
use std::sync::Arc;

const MILLISECONDS_A_DAY: i128 = 86_400_000;

/// The cells to replace in one column of a block of text records, and their replacement value.
#[derive(Clone, Debug)]
pub struct ReplacedCells {
    /// The index of the column in the table.
    pub column: usize,
    /// The value to write; [`Scalar::Empty`] for null.
    pub value: Scalar,
    /// For each row, whether its cell is replaced.
    pub rows: Vec<bool>,
}

pub(super) fn replaced_in(all: &[ReplacedCells], row: usize) -> impl Iterator<Item = &ReplacedCells> {
    all.iter().filter(move |cells| cells.rows.get(row) == Some(&true))
}

/// Returns the JSON object `record` with the `replaced` values substituted, and all other bytes unchanged. `own` has
/// the original text of each column's value, as slices of `record`.
pub(super) fn with_replaced_values<'a>(
    record: &[u8],
    own: &[Option<&str>],
    schema: &TableSchema,
    replaced: impl Iterator<Item = &'a ReplacedCells>,
) -> Vec<u8> {
    let (mut present, missing): (Vec<_>, Vec<_>) = replaced.partition(|cells| own[cells.column].is_some());
    let span = |cells: &ReplacedCells| {
        let json = own[cells.column].unwrap_or_default();
        let start = json.as_ptr().addr() - record.as_ptr().addr();
        start..start + json.len()
    };
    present.sort_by_key(|cells| span(cells).start);
    let (mut out, mut copied) = (Vec::with_capacity(record.len()), 0);
    for cells in present {
        // Skip a value that lies within an object that was already replaced.
        if let Some(before) = record.get(copied..span(cells).start) {
            out.extend_from_slice(before);
            write_json(&mut out, &cells.value);
            copied = span(cells).end;
        }
    }
    out.extend_from_slice(&record[copied..record.len() - 1]);
    for cells in missing.into_iter().filter(|cells| !matches!(cells.value, Scalar::Empty)) {
        if out.trim_ascii() != b"{" {
            out.push(b',');
        }
        write_json_text(&mut out, &schema.columns[cells.column].name);
        out.push(b':');
        write_json(&mut out, &cells.value);
    }
    out.push(b'}');
    out
}

/// Returns `array` with `value` in place of its nulls. An array of Arrow's `Null` type is first converted to the type
/// `widened`.
///
/// # Errors
/// The type cannot hold the value; see [`holds`].
pub fn with_nulls_as(array: &ArrayRef, value: &Scalar, widened: &DataType) -> Result<ArrayRef, ArrowError> {
    let array = if array.data_type().is_null() { new_null_array(widened, array.len()) } else { Arc::clone(array) };
    let array = match array.as_any_dictionary_opt() {
        Some(coded) => arrow_select::take::take(coded.values(), coded.keys(), None)?,
        None => array,
    };
    let Some(valid) = array.nulls().filter(|nulls| nulls.null_count() > 0) else { return Ok(array) };
    let misfit = || ArrowError::CastError(format!("{value:?} does not fit the type {}", array.data_type()));
    let value = arrow_array::Scalar::new(single(value, array.data_type()).ok_or_else(misfit)?);
    zip(&BooleanArray::new(valid.inner().clone(), None), &array, &value)
}

/// Returns whether a column of type `ty` can store `value`. The value must be exact, except that a float column may
/// round it.
pub fn holds(ty: &DataType, value: &Scalar) -> bool {
    single(value, ty).is_some()
}

/// Returns an array of type `ty` whose only element is `value`, or `None` if the type cannot store the value.
fn single(value: &Scalar, ty: &DataType) -> Option<ArrayRef> {
    let bytes = match (value, ty) {
        (Scalar::Boolean(value), DataType::Boolean) => return Some(Arc::new(BooleanArray::from(vec![*value]))),
        (Scalar::String(text), DataType::Utf8) => return Some(Arc::new(StringArray::from_iter_values([text]))),
        (Scalar::String(text), DataType::LargeUtf8) => {
            return Some(Arc::new(LargeStringArray::from_iter_values([text])));
        }
        (Scalar::String(text), DataType::Utf8View) => return Some(Arc::new(StringViewArray::from_iter_values([text]))),
        (_, DataType::Float64) => Buffer::from_slice_ref([float(value)?]),
        (_, DataType::Float32) => Buffer::from_slice_ref([float(value)? as f32]),
        (_, DataType::Float16) => {
            Buffer::from_slice_ref([<Float16Type as ArrowPrimitiveType>::Native::from_f64(float(value)?)])
        }
        _ => {
            let (units, width) = (units(value, ty)?, ty.primitive_width()?);
            let bits = 8 * width.min(size_of::<i128>()) as u32;
            let fits =
                if ty.is_unsigned_integer() { units >> bits == 0 } else { matches!(units >> (bits - 1), 0 | -1) };
            Buffer::from_slice_ref(fits.then_some(&i256::from_i128(units).to_le_bytes()[..width])?)
        }
    };
    new_null_array(ty, 1).to_data().into_builder().nulls(None).buffers(vec![bytes]).build().ok().map(make_array)
}

fn float(value: &Scalar) -> Option<f64> {
    match *value {
        Scalar::Int(int) => Some(int as f64),
        Scalar::Float(float) => Some(float),
        Scalar::Decimal(decimal) => Some(nearest_float(decimal.units(), decimal.scale())),
        _ => None,
    }
}

/// Returns the integer that a column of this type stores for `value`, if that loses no digit.
fn units(value: &Scalar, ty: &DataType) -> Option<i128> {
    let number = match (value, ty) {
        (&Scalar::Date(days), DataType::Date32) => return Some(days.into()),
        (&Scalar::Date(days), DataType::Date64) => return Some(i128::from(days) * MILLISECONDS_A_DAY),
        (&Scalar::Timestamp(microseconds), DataType::Timestamp(unit, _)) => {
            let unit_ns = match unit {
                TimeUnit::Second => 1_000_000_000,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond => 1_000,
                TimeUnit::Nanosecond => 1,
            };
            let nanoseconds = i128::from(microseconds) * 1_000;
            return (nanoseconds % unit_ns == 0).then_some(nanoseconds / unit_ns);
        }
        (&Scalar::Int(int), _) => Decimal::from(int),
        (&Scalar::Float(float), _) => from_float(float)?,
        (&Scalar::Decimal(decimal), _) => decimal,
        _ => return None,
    };
    match *ty {
        DataType::Decimal32(digits, scale)
        | DataType::Decimal64(digits, scale)
        | DataType::Decimal128(digits, scale)
        | DataType::Decimal256(digits, scale) => {
            let units = with_places(number, u8::try_from(scale).ok()?)?.units();
            units.unsigned_abs().checked_ilog10().is_none_or(|log| log < digits.into()).then_some(units)
        }
        _ => with_places(number, 0).map(Decimal::units),
    }
}
