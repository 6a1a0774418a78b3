//! Renders the rows of a columnar table, with computed columns, as text.
//!
//! Numbers and text are written as in every other output. A 32-bit float has the shortest digits that read back to the
//! same 32 bits; dates, times and timestamps use ISO 8601; a duration is the number of its units; a decimal has all its
//! digits, as a string in JSON; bytes are base64; nested values are JSON.

use super::decimals::{write_decimal, write_units};
use super::layout::{computed, object_keys, own_names};
use super::{
    Cell, OutputCell, OutputLayout, RowText, end_csv_line, json_escape_bytes, quote_from, write_csv_text,
    write_json_text,
};
use arrow_array::cast::AsArray;
use arrow_array::types::{
    ArrowPrimitiveType, Date32Type, Date64Type, Decimal32Type, Decimal64Type, Decimal128Type, Decimal256Type,
    DurationMicrosecondType, DurationMillisecondType, DurationNanosecondType, DurationSecondType, Float16Type,
    Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, Time32MillisecondType, Time32SecondType,
    Time64MicrosecondType, Time64NanosecondType, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use arrow_array::{Array, RecordBatch, StringArray, StringViewArray};
use arrow_buffer::NullBuffer;
use arrow_schema::{DataType, TimeUnit};
use base64::prelude::BASE64_STANDARD;
use quipu_spec::block::Values;
use quipu_spec::calendar::{write_date, write_time, write_timestamp};
use quipu_spec::job::{RowFormat, TableSchema};
use std::io::Write;

const MILLISECONDS_A_DAY: i64 = 86_400_000;

/// Writes a columnar table's rows and computed columns as text.
#[derive(Clone, Debug)]
pub struct ColumnsRenderer {
    format: RowFormat,
    /// The output's columns. Input columns are identified by their indexes in a batch.
    layout: OutputLayout,
    /// For JSON output, the text that precedes each value, such as `{"x":` and `,"y":`.
    keys: Vec<Vec<u8>>,
}

impl ColumnsRenderer {
    /// Creates a renderer for a table of `schema`, and an output with this layout and format. `decoded` lists the
    /// columns of each batch, in order.
    pub fn new(schema: &TableSchema, layout: &OutputLayout, decoded: &[usize], format: RowFormat) -> Self {
        let names = own_names(schema);
        let keys = object_keys(layout.headers(|input| names.get(input).copied().unwrap_or_default()).into_iter());
        let layout = layout.with_inputs_at(|input| decoded.binary_search(&input).ok());
        Self { format, layout, keys }
    }

    /// Appends the rows of a block that was decoded as `batch`, except for the rows that the output omits. `values` has
    /// the results of each formula. Returns false if `out` filled up first; further calls append the rest.
    pub fn render(&self, batch: &RecordBatch, values: &[Values], out: &mut RowText) -> bool {
        let columns = Vec::from_iter(batch.columns().iter().map(|array| CsvColumn::new(array.as_ref())));
        for row in out.rows_left(self.layout.rows(values)) {
            let start = out.len();
            if self.layout.is_hole(values, row) {
                continue;
            }
            match self.format {
                RowFormat::Csv => {
                    for (index, cell) in self.layout.cells().iter().enumerate() {
                        if index > 0 {
                            out.push(b',');
                        }
                        match *cell {
                            OutputCell::Input(column) => columns[column].write(out, row),
                            OutputCell::Computed(formula) => computed(values, formula, row).csv(out, b','),
                        }
                    }
                    end_csv_line(out, start);
                }
                RowFormat::Ndjson => {
                    for (cell, key) in self.layout.cells().iter().zip(&self.keys) {
                        out.extend_from_slice(key);
                        match *cell {
                            OutputCell::Input(column) => write_json_value(out, batch.column(column), row),
                            OutputCell::Computed(formula) => computed(values, formula, row).json(out),
                        }
                    }
                    out.extend_from_slice(b"}\n");
                }
                // `ColumnarWriter` writes the columnar formats.
                RowFormat::Parquet | RowFormat::Arrow => {}
                RowFormat::Plain => {
                    for (index, cell) in self.layout.plain().enumerate() {
                        if index > 0 {
                            out.push(b'\t');
                        }
                        match cell {
                            OutputCell::Input(column) => write_plain_value(out, batch.column(column), row),
                            OutputCell::Computed(formula) => computed(values, formula, row).plain(out),
                        }
                    }
                    out.push(b'\n');
                }
            }
            if !out.end_row(row, start) {
                return false;
            }
        }
        out.end_block()
    }
}

/// A column that is written as CSV. Common types are downcast once, because that costs as much as writing a value.
struct CsvColumn<'a> {
    array: &'a dyn Array,
    nulls: Option<&'a NullBuffer>,
    values: CsvValues<'a>,
}

enum CsvValues<'a> {
    Int32(&'a [i32]),
    Int64(&'a [i64]),
    Float(&'a [f64]),
    Date(&'a [i32]),
    Decimal { units: &'a [i128], scale: u8 },
    Text(&'a StringArray),
    TextView(&'a StringViewArray),
    Other,
}

impl<'a> CsvColumn<'a> {
    fn new(array: &'a dyn Array) -> Self {
        let values = match *array.data_type() {
            DataType::Int32 => CsvValues::Int32(array.as_primitive::<Int32Type>().values()),
            DataType::Int64 => CsvValues::Int64(array.as_primitive::<Int64Type>().values()),
            DataType::Float64 => CsvValues::Float(array.as_primitive::<Float64Type>().values()),
            DataType::Date32 => CsvValues::Date(array.as_primitive::<Date32Type>().values()),
            DataType::Decimal128(_, scale @ 0..=18) => CsvValues::Decimal {
                units: array.as_primitive::<Decimal128Type>().values(),
                scale: scale.cast_unsigned(),
            },
            DataType::Utf8 => CsvValues::Text(array.as_string()),
            DataType::Utf8View => CsvValues::TextView(array.as_string_view()),
            _ => CsvValues::Other,
        };
        Self { array, nulls: array.nulls(), values }
    }

    /// Writes the same bytes as [`write_csv_value`].
    fn write(&self, out: &mut RowText, row: usize) {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return;
        }
        match self.values {
            CsvValues::Int32(values) => Cell::Int(values[row].into()).csv(out, b','),
            CsvValues::Int64(values) => Cell::Int(values[row]).csv(out, b','),
            CsvValues::Float(values) => Cell::Float(values[row]).csv(out, b','),
            CsvValues::Date(days) => write_date(out, days[row].into()),
            CsvValues::Decimal { units, scale } if let Ok(units) = units[row].try_into() => {
                write_units(out, units, scale);
            }
            CsvValues::Text(texts) => write_csv_long(out, texts.value(row)),
            CsvValues::TextView(texts) => write_csv_long(out, texts.value(row)),
            CsvValues::Decimal { .. } | CsvValues::Other => write_csv_value(out, self.array, row),
        }
    }
}

fn is_null(array: &dyn Array, row: usize) -> bool {
    array.is_null(row) || *array.data_type() == DataType::Null
}

/// Writes a value as a CSV field; a null is an empty field.
fn write_csv_value(out: &mut RowText, array: &dyn Array, row: usize) {
    if is_null(array, row) {
        return;
    }
    match array.data_type() {
        DataType::Utf8 => write_csv_long(out, array.as_string::<i32>().value(row)),
        DataType::LargeUtf8 => write_csv_long(out, array.as_string::<i64>().value(row)),
        DataType::Utf8View => write_csv_long(out, array.as_string_view().value(row)),
        ty if ty.is_nested() => {
            let start = out.len();
            write_json_value(out, array, row);
            // CSV quoting doubles each quote, which at worst doubles the text. Check that `len` more bytes fit.
            let len = out.len() - start;
            if out.fits(len) {
                quote_from(out, start, b',');
            }
        }
        ty if is_float(ty) => float(array, row).csv(out, b','),
        _ if write_bare(out, array, row) => {}
        _ => {
            let start = out.len();
            write_moment(out, array, row);
            // Write an empty binary value as `""`, to distinguish it from null.
            if out.len() == start {
                out.extend_from_slice(b"\"\"");
            }
        }
    }
}

/// Writes a value as CSV does, but never in quotes.
fn write_plain_value(out: &mut RowText, array: &dyn Array, row: usize) {
    let text = match array.data_type() {
        _ if is_null(array, row) => return,
        DataType::Utf8 => array.as_string::<i32>().value(row),
        DataType::LargeUtf8 => array.as_string::<i64>().value(row),
        DataType::Utf8View => array.as_string_view().value(row),
        ty if ty.is_nested() => return write_json_value(out, array, row),
        _ => return write_csv_value(out, array, row),
    };
    if out.fits_text(text.as_bytes(), |_| 0) {
        out.extend_from_slice(text.as_bytes());
    }
}

/// Writes text as a CSV field, after checking that a long text fits in `out`.
fn write_csv_long(out: &mut RowText, text: &str) {
    if out.fits_text(text.as_bytes(), |byte| usize::from(byte == b'"')) {
        write_csv_text(out, text.as_bytes(), b',');
    }
}

/// Writes text as a JSON string, after checking that a long text fits in `out`.
fn write_json_long(out: &mut RowText, text: &str) {
    if out.fits_text(text.as_bytes(), json_escape_bytes) {
        write_json_text(out, text);
    }
}

/// Writes a value as JSON.
fn write_json_value(out: &mut RowText, array: &dyn Array, row: usize) {
    if is_null(array, row) {
        return out.extend_from_slice(b"null");
    }
    match array.data_type() {
        DataType::Utf8 => write_json_long(out, array.as_string::<i32>().value(row)),
        DataType::LargeUtf8 => write_json_long(out, array.as_string::<i64>().value(row)),
        DataType::Utf8View => write_json_long(out, array.as_string_view().value(row)),
        DataType::Struct(fields) => {
            let values = array.as_struct().columns();
            for ((field, value), index) in fields.iter().zip(values).zip(0_usize..) {
                if !out.fits(0) {
                    return;
                }
                out.push(if index == 0 { b'{' } else { b',' });
                write_json_long(out, field.name());
                out.push(b':');
                write_json_value(out, value, row);
            }
            out.extend_from_slice(if fields.is_empty() { b"{}" } else { b"}" });
        }
        DataType::List(_) => write_list(out, &*array.as_list::<i32>().value(row)),
        DataType::LargeList(_) => write_list(out, &*array.as_list::<i64>().value(row)),
        DataType::FixedSizeList(..) => write_list(out, &*array.as_fixed_size_list().value(row)),
        DataType::Map(..) => write_list(out, &array.as_map().value(row)),
        ty if is_float(ty) => float(array, row).json(out),
        ty if ty.is_decimal() => {
            out.push(b'"');
            write_bare(out, array, row);
            out.push(b'"');
        }
        _ if write_bare(out, array, row) => {}
        _ => {
            out.push(b'"');
            write_moment(out, array, row);
            out.push(b'"');
        }
    }
}

fn write_list(out: &mut RowText, values: &dyn Array) {
    out.push(b'[');
    for row in 0..values.len() {
        if !out.fits(0) {
            return;
        }
        if row > 0 {
            out.push(b',');
        }
        write_json_value(out, values, row);
    }
    out.push(b']');
}

fn is_float(ty: &DataType) -> bool {
    matches!(ty, DataType::Float64 | DataType::Float32 | DataType::Float16)
}

/// Returns a float of any width as an f64. A 16-bit or 32-bit float becomes the f64 that prints the same shortest
/// digits as the f32 does.
fn float(array: &dyn Array, row: usize) -> Cell<'static> {
    let narrow = |value: f32| {
        if value.is_finite() {
            // Format the f32 and parse the text as an f64, so that the f64 prints the same digits as the f32.
            Cell::Float(zmij::Buffer::new().format(value).parse().unwrap_or_else(|_| f64::from(value)))
        } else {
            Cell::Float(f64::from(value))
        }
    };
    match array.data_type() {
        DataType::Float16 => narrow(f32::from(native::<Float16Type>(array, row))),
        DataType::Float32 => narrow(native::<Float32Type>(array, row)),
        _ => Cell::Float(native::<Float64Type>(array, row)),
    }
}

fn native<T: ArrowPrimitiveType>(array: &dyn Array, row: usize) -> T::Native {
    array.as_primitive::<T>().value(row)
}

/// Writes a boolean, an integer, a duration or a decimal, without quotes. Returns false for any other type.
fn write_bare(out: &mut Vec<u8>, array: &dyn Array, row: usize) -> bool {
    macro_rules! int {
        ($ty:ty) => {
            out.extend_from_slice(itoa::Buffer::new().format(native::<$ty>(array, row)).as_bytes())
        };
    }
    macro_rules! decimal {
        ($ty:ty, $scale:expr) => {
            write_decimal(out, itoa::Buffer::new().format(native::<$ty>(array, row)), *$scale)
        };
    }
    match array.data_type() {
        DataType::Boolean => Cell::Boolean(array.as_boolean().value(row)).json(out),
        DataType::Int8 => int!(Int8Type),
        DataType::Int16 => int!(Int16Type),
        DataType::Int32 => int!(Int32Type),
        DataType::Int64 => int!(Int64Type),
        DataType::UInt8 => int!(UInt8Type),
        DataType::UInt16 => int!(UInt16Type),
        DataType::UInt32 => int!(UInt32Type),
        DataType::UInt64 => int!(UInt64Type),
        DataType::Duration(TimeUnit::Second) => int!(DurationSecondType),
        DataType::Duration(TimeUnit::Millisecond) => int!(DurationMillisecondType),
        DataType::Duration(TimeUnit::Microsecond) => int!(DurationMicrosecondType),
        DataType::Duration(TimeUnit::Nanosecond) => int!(DurationNanosecondType),
        DataType::Decimal32(_, scale) => decimal!(Decimal32Type, scale),
        DataType::Decimal64(_, scale) => decimal!(Decimal64Type, scale),
        DataType::Decimal128(_, scale) => decimal!(Decimal128Type, scale),
        DataType::Decimal256(_, scale) => write_decimal(out, &native::<Decimal256Type>(array, row).to_string(), *scale),
        _ => return false,
    }
    true
}

/// Writes a date, a time, a timestamp or bytes, none of which needs escaping.
fn write_moment(out: &mut RowText, array: &dyn Array, row: usize) {
    match array.data_type() {
        DataType::Date32 => write_date(out, i64::from(native::<Date32Type>(array, row))),
        DataType::Date64 => {
            let units = native::<Date64Type>(array, row);
            match units.rem_euclid(MILLISECONDS_A_DAY) {
                0 => write_date(out, units.div_euclid(MILLISECONDS_A_DAY)),
                _ => write_timestamp(out, units, 1_000, false),
            }
        }
        DataType::Time32(TimeUnit::Second) => write_time(out, i64::from(native::<Time32SecondType>(array, row)), 1),
        DataType::Time32(_) => write_time(out, i64::from(native::<Time32MillisecondType>(array, row)), 1_000),
        DataType::Time64(TimeUnit::Microsecond) => {
            write_time(out, native::<Time64MicrosecondType>(array, row), 1_000_000);
        }
        DataType::Time64(_) => write_time(out, native::<Time64NanosecondType>(array, row), 1_000_000_000),
        DataType::Timestamp(unit, zone) => {
            let (units, per_second) = match unit {
                TimeUnit::Second => (native::<TimestampSecondType>(array, row), 1),
                TimeUnit::Millisecond => (native::<TimestampMillisecondType>(array, row), 1_000),
                TimeUnit::Microsecond => (native::<TimestampMicrosecondType>(array, row), 1_000_000),
                TimeUnit::Nanosecond => (native::<TimestampNanosecondType>(array, row), 1_000_000_000),
            };
            write_timestamp(out, units, per_second, zone.is_some());
        }
        DataType::Binary => write_bytes(out, array.as_binary::<i32>().value(row)),
        DataType::LargeBinary => write_bytes(out, array.as_binary::<i64>().value(row)),
        DataType::BinaryView => write_bytes(out, array.as_binary_view().value(row)),
        DataType::FixedSizeBinary(_) => write_bytes(out, array.as_fixed_size_binary().value(row)),
        // A job with a column of any other type is refused before it runs.
        _ => {}
    }
}

fn write_bytes(out: &mut RowText, bytes: &[u8]) {
    if !out.fits_text(bytes, |_| 1) {
        return;
    }
    // Writing into a Vec does not fail.
    let _ = write!(**out, "{}", base64::display::Base64Display::new(bytes, &BASE64_STANDARD));
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{ArrayRef, Date32Array, Decimal128Array, Float64Array, Int32Array, Int64Array};
    use std::sync::Arc;

    proptest::proptest! {
        #[test]
        fn downcast_columns_give_the_same_csv(bits: i128, shift in 0..128, scale in -2..=20_i8, text in "[aé,\"\n]{0,14}") {
            let numbers = [Some(1), Some(bits >> shift), None, Some(i64::MIN.into())];
            let texts = [Some("x"), Some(text.as_str()), None, Some("")];
            let arrays: [ArrayRef; 7] = [
                Arc::new(Int32Array::from_iter(numbers.map(|number| Some(number? as i32)))),
                Arc::new(Int64Array::from_iter(numbers.map(|number| Some(number? as i64)))),
                Arc::new(Float64Array::from_iter(numbers.map(|number| Some(f64::from_bits(number? as u64))))),
                Arc::new(Date32Array::from_iter(numbers.map(|number| Some(number? as i32)))),
                Arc::new(Decimal128Array::from_iter(numbers).with_precision_and_scale(38, scale).unwrap()),
                Arc::new(StringArray::from_iter(texts)),
                Arc::new(StringViewArray::from_iter(texts)),
            ];
            for array in arrays.map(|array| array.slice(1, 3)) {
                for row in 0..array.len() {
                    let (mut own, mut expected) = (RowText::with_limit(1024), RowText::with_limit(1024));
                    CsvColumn::new(&array).write(&mut own, row);
                    write_csv_value(&mut expected, &array, row);
                    assert_eq!(*own, *expected, "{array:?}");
                }
            }
        }
    }
}
