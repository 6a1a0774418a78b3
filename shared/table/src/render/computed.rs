//! Converts the Arrow array of a formula's results back to a column of values.

use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow_schema::DataType;
use quipu_spec::block::{Column, TextList, Texts};
use quipu_spec::decimal::Decimal;

/// Returns the values of a computed column, or `None` if no formula has its type. The values of nulls are arbitrary.
#[doc(hidden)]
pub fn column_of_array(array: &dyn Array) -> Option<Column> {
    Some(match array.data_type() {
        DataType::Boolean => Column::Boolean(array.as_boolean().values().iter().collect()),
        DataType::Int64 => Column::Int(array.as_primitive::<Int64Type>().values().to_vec()),
        DataType::Float64 => Column::Float(array.as_primitive::<Float64Type>().values().to_vec()),
        DataType::Decimal128(_, scale) => {
            // Only the units of a null can be out of range.
            let decimal = |units: &i128| Decimal::new(*units, scale.cast_unsigned()).unwrap_or(Decimal::ZERO);
            Column::Decimal(array.as_primitive::<Decimal128Type>().values().iter().map(decimal).collect())
        }
        DataType::Date32 => {
            Column::Date(array.as_primitive::<Date32Type>().values().iter().copied().map(i64::from).collect())
        }
        DataType::Timestamp(..) => {
            Column::Timestamp(array.as_primitive_opt::<TimestampMicrosecondType>()?.values().to_vec())
        }
        DataType::Utf8 => {
            let texts = array.as_string::<i32>();
            let offsets = texts.value_offsets();
            let (first, mut list) = (offsets[0] as usize, TextList::default());
            let spans = offsets.windows(2).map(|ends| (ends[0] as usize - first, ends[1] as usize - first));
            let all = str::from_utf8(&texts.value_data()[first..offsets[texts.len()] as usize]).ok()?;
            list.extend_from_spans(all, &Vec::from_iter(spans));
            Column::String(Texts::Plain(list))
        }
        _ => return None,
    })
}
