//! Builds columns that have one value in all rows of a file: partition values, and the nulls of a missing column.

use arrow_array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, StringArray,
    TimestampMicrosecondArray, new_null_array,
};
use arrow_schema::{DataType, TimeUnit};
use quipu_spec::block::{Column, Texts};
use quipu_spec::decimal::DIGITS_MAX;
use quipu_spec::job::{ColumnType, Scalar};
use std::sync::Arc;

/// Returns the Arrow type of a partition column in a columnar dataset.
pub fn stored_type(ty: ColumnType) -> DataType {
    match ty {
        ColumnType::Int => DataType::Int64,
        ColumnType::Float => DataType::Float64,
        ColumnType::Boolean => DataType::Boolean,
        ColumnType::Date => DataType::Date32,
        ColumnType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        ColumnType::Decimal(Some(places)) => DataType::Decimal128(DIGITS_MAX, places.cast_signed()),
        ColumnType::String | ColumnType::Decimal(None) => DataType::Utf8,
    }
}

/// Returns an array that repeats `value`. `ty` is used only if the value is null.
pub(super) fn repeated(value: &Scalar, ty: &DataType, len: usize) -> ArrayRef {
    let own = value.column_type().map_or(DataType::Null, stored_type);
    match value {
        Scalar::Int(value) => Arc::new(Int64Array::from_value(*value, len)),
        Scalar::Float(value) => Arc::new(Float64Array::from_value(*value, len)),
        Scalar::Boolean(value) => Arc::new(BooleanArray::from(vec![*value; len])),
        Scalar::String(text) => Arc::new(StringArray::from_iter_values(std::iter::repeat_n(text, len))),
        Scalar::Date(days) => Arc::new(Date32Array::from_value(*days as i32, len)),
        Scalar::Timestamp(us) => Arc::new(TimestampMicrosecondArray::from_value(*us, len).with_data_type(own)),
        Scalar::Decimal(value) => Arc::new(Decimal128Array::from_value(value.units(), len).with_data_type(own)),
        Scalar::Tuple(_) | Scalar::Empty => new_null_array(ty, len),
    }
}

/// Repeats the only row of a block's column `len` times. A string becomes a dictionary with one entry.
pub(super) fn repeat_row(values: &mut Column, nulls: &mut Option<Vec<bool>>, len: usize) {
    let codes = vec![0; len];
    *values = match values {
        Column::String(texts) => Column::String(Texts::Coded { dictionary: Arc::new(texts.iter().collect()), codes }),
        _ => values.gather(&codes),
    };
    if let Some(nulls) = nulls {
        nulls.resize(len, true);
    }
}
