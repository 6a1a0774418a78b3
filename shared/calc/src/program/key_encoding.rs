//! Encodes the sort keys of rows and groups as bytes whose bytewise order is the sort order. Nulls come last in both
//! ascending and descending order, -0 equals 0, and NaN is the greatest number.

use arrow_array::cast::AsArray;
use arrow_array::types::{ArrowPrimitiveType, Float16Type, Float32Type, Float64Type};
use arrow_array::{
    ArrayRef, BooleanArray, Decimal128Array, Float64Array, Int64Array, LargeStringArray, StringArray, make_array,
};
use arrow_buffer::NullBuffer;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, DataType, SortOptions};
use quipu_spec::block::{Column, Decimals};
use quipu_spec::decimal::{DIGITS_MAX, Decimal};
use std::sync::Arc;

/// Converts the columns of keys to Arrow's row format.
#[derive(Debug)]
pub struct KeyEncoder(RowConverter);

impl KeyEncoder {
    /// Creates an encoder from the type of each key and whether it is descending.
    ///
    /// # Errors
    /// A key's type cannot be sorted.
    pub fn new(keys: Vec<(DataType, bool)>) -> Result<Self, ArrowError> {
        let field = |(ty, descending)| SortField::new_with_options(ty, SortOptions { descending, nulls_first: false });
        RowConverter::new(keys.into_iter().map(field).collect()).map(Self)
    }

    /// Returns the encoded sort key of each row.
    ///
    /// # Errors
    /// The column types differ from the types that the encoder was created with.
    pub fn encode(&self, columns: &[ArrayRef]) -> Result<Rows, ArrowError> {
        self.0.convert_columns(&Vec::from_iter(columns.iter().map(canonical_floats)))
    }

    /// Returns the columns of one key from [`Self::encode`]. A dictionary becomes an array of its value.
    pub(super) fn decode(&self, key: &[u8]) -> Result<Vec<ArrayRef>, ArrowError> {
        self.0.convert_rows([self.0.parser().parse(key)])
    }
}

/// Normalises floats at any depth, so that -0 equals 0 and every NaN comes after all numbers. This is needed because
/// Arrow's row format orders floats by their bits, and the sign bit of a NaN depends on the processor.
pub fn canonical_floats(column: &ArrayRef) -> ArrayRef {
    if let Some(floats) = column.as_primitive_opt::<Float64Type>() {
        Arc::new(floats.unary::<_, Float64Type>(|x| if x.is_nan() { f64::NAN.abs() } else { x + 0.0 }))
    } else if let Some(floats) = column.as_primitive_opt::<Float32Type>() {
        Arc::new(floats.unary::<_, Float32Type>(|x| if x.is_nan() { f32::NAN.abs() } else { x + 0.0 }))
    } else if let Some(floats) = column.as_primitive_opt::<Float16Type>() {
        type Half = <Float16Type as ArrowPrimitiveType>::Native;
        Arc::new(floats.unary::<_, Float16Type>(|x| if x.is_nan() { Half::NAN } else { x + Half::ZERO }))
    } else if column.data_type().is_nested() {
        let data = column.to_data();
        let children = data.child_data().iter().map(|child| canonical_floats(&make_array(child.clone())).to_data());
        let children = children.collect();
        // The children keep their types, lengths and nulls, so the result is valid if the column is.
        data.into_builder().child_data(children).build().map_or_else(|_| Arc::clone(column), make_array)
    } else {
        Arc::clone(column)
    }
}

/// Returns the floor of a decimal, and its fractional part at the maximum scale.
fn whole_and_fraction(exact: Decimal) -> (i128, i128) {
    let (units, unit) = (exact.units(), 10_i128.pow(exact.scale().into()));
    (units.div_euclid(unit), units.rem_euclid(unit) * 10_i128.pow((DIGITS_MAX - exact.scale()).into()))
}

/// Returns a string whose lexicographic order is the numeric order of `text`. Numbers are ordered by their nearest
/// float, then by their exact digits. Text that is not a number comes after all numbers.
fn numeric_key(text: &str) -> String {
    let Some(float) = text.trim_matches('"').parse::<f64>().ok().filter(|float| !float.is_nan()) else {
        return format!("~{text}");
    };
    let bits = (float + 0.0).to_bits();
    let rank = if float < 0.0 { !bits } else { bits | 1 << 63 };
    let (whole, fraction) = whole_and_fraction(Decimal::parse(text.as_bytes()).unwrap_or(Decimal::ZERO));
    format!("{rank:016x}{:032x}{fraction:032x}", whole ^ i128::MIN)
}

/// Converts numbers that are written as text into strings whose lexicographic order is their numeric order.
pub fn numeric_keys(texts: &StringArray) -> ArrayRef {
    Arc::new(texts.iter().map(|text| text.map(numeric_key)).collect::<StringArray>())
}

/// Returns the arrays that serve as sort keys for a column. `nulls` is true for each null.
pub(super) fn key_arrays(column: &Column, nulls: Option<&[bool]>) -> Vec<ArrayRef> {
    let valid =
        nulls.filter(|nulls| nulls.contains(&true)).map(|nulls| NullBuffer::from_iter(nulls.iter().map(|null| !null)));
    match column {
        Column::Int(all)
        | Column::Date(all)
        | Column::Timestamp(all)
        | Column::Decimal(Decimals::Scaled { units: all, .. }) => {
            vec![Arc::new(Int64Array::new(all.clone().into(), valid))]
        }
        Column::Float(all) => vec![Arc::new(Float64Array::new(all.clone().into(), valid))],
        Column::Boolean(all) => vec![Arc::new(BooleanArray::new(all.clone().into(), valid))],
        Column::String(all) => {
            let text = |row: usize| nulls.is_none_or(|nulls| !nulls[row]).then(|| &all[row]);
            vec![Arc::new(LargeStringArray::from_iter((0..all.len()).map(text)))]
        }
        Column::Decimal(Decimals::Any(all)) => {
            let (wholes, fractions): (Vec<i128>, Vec<i128>) = all.iter().copied().map(whole_and_fraction).unzip();
            let array = |part: Vec<i128>| -> ArrayRef { Arc::new(Decimal128Array::new(part.into(), valid.clone())) };
            vec![array(wholes), array(fractions)]
        }
        // This case does not occur, because a result column never has mixed types.
        Column::Mixed(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(column: &Column, nulls: &[bool], descending: bool) -> Vec<usize> {
        let arrays = key_arrays(column, Some(nulls));
        let encoder = KeyEncoder::new(arrays.iter().map(|array| (array.data_type().clone(), descending)).collect());
        let (keys, mut rows) = (encoder.unwrap().encode(&arrays).unwrap(), Vec::from_iter(0..nulls.len()));
        rows.sort_by_key(|row| keys.row(*row));
        rows
    }

    #[test]
    fn nulls_sort_last_in_both_directions() {
        let column = Column::Float(vec![0.0, -f64::NAN, 7.0, -0.0, f64::INFINITY]);
        let nulls = [false, false, true, false, false];
        assert_eq!(order(&column, &nulls, false), [0, 3, 4, 1, 2]);
        assert_eq!(order(&column, &nulls, true), [1, 4, 0, 3, 2]);
    }

    #[test]
    fn decimals_of_any_scale_sort_by_value() {
        let texts = ["1.50", "-0.25", "1.5", "-1", "1.499999999999999999999999", "100000000000000000000000000"];
        let column = Column::Decimal(Decimals::Any(texts.map(|text| Decimal::parse(text.as_bytes()).unwrap()).into()));
        assert_eq!(order(&column, &[false; 6], false), [3, 1, 4, 0, 2, 5]);
    }
}
