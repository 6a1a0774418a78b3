//! Writes the values of an Arrow array as text.
//!
//! Numbers and text are written as in every other output. A 32-bit float has the shortest digits that read back to the
//! same 32 bits; dates, times and timestamps use ISO 8601; a duration is the number of its units; a decimal has all its
//! digits, as a string in JSON; bytes are base64; nested values are JSON.

use super::decimals::write_decimal;
use super::layout::object_keys;
use super::padded::{Prefix, write_if_plain};
use super::{RowText, json_escape_bytes, quote_from, write_boolean, write_csv_text, write_float, write_json_text};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal256Type, Float16Type};
use arrow_array::{
    Array, Decimal256Array, Float16Array, GenericStringArray, LargeStringArray, OffsetSizeTrait, StringArray,
    StringViewArray, downcast_primitive_array,
};
use arrow_buffer::{ArrowNativeType, BooleanBuffer, NullBuffer};
use arrow_schema::{DataType, TimeUnit};
use base64::prelude::BASE64_STANDARD;
use quipu_spec::calendar::{write_date, write_time, write_timestamp};
use quipu_spec::digits::{write_int, write_padded, write_units};
use quipu_spec::job::RowFormat;
use std::io::Write;
use std::ops::Range;

const MILLISECONDS_A_DAY: i64 = 86_400_000;

/// An array that is downcast once, because a downcast costs as much as writing a value.
pub(super) struct TextColumn<'a> {
    nulls: Option<&'a NullBuffer>,
    values: TypedValues<'a>,
}

enum TypedValues<'a> {
    Null,
    Boolean(&'a BooleanBuffer),
    Int8(&'a [i8]),
    Int16(&'a [i16]),
    Int32(&'a [i32]),
    Int64(&'a [i64]),
    UInt8(&'a [u8]),
    UInt16(&'a [u16]),
    UInt32(&'a [u32]),
    UInt64(&'a [u64]),
    Float16(&'a Float16Array),
    Float32(&'a [f32]),
    Float64(&'a [f64]),
    Text(&'a StringArray),
    LargeText(&'a LargeStringArray),
    TextView(&'a StringViewArray),
    Unescaped(UnescapedValues<'a>),
    Struct(Vec<(Prefix, TextColumn<'a>)>),
    List(ListBounds<'a>, Box<TextColumn<'a>>),
}

/// Values that are strings in JSON, and that never need escaping.
enum UnescapedValues<'a> {
    /// Decimals, with their scale.
    Decimal32(&'a [i32], i8),
    Decimal64(&'a [i64], i8),
    Decimal128(&'a [i128], i8),
    Decimal256(&'a Decimal256Array),
    Date32(&'a [i32]),
    Date64(&'a [i64]),
    /// Times of day, with their units per second.
    Time32(&'a [i32], i64),
    Time64(&'a [i64], i64),
    Timestamp {
        units: &'a [i64],
        per_second: i64,
        has_zone: bool,
    },
    Bytes(&'a dyn Array),
}

enum ListBounds<'a> {
    Offsets(&'a [i32]),
    LargeOffsets(&'a [i64]),
    Fixed(usize),
}

/// Returns the values of a primitive array, whose native type must be `T`.
fn natives<T: ArrowNativeType>(array: &dyn Array) -> &[T] {
    downcast_primitive_array!(array => array.values().inner().typed_data(), other => unreachable!("{other} is not primitive"))
}

fn per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

impl<'a> TextColumn<'a> {
    pub(super) fn new(array: &'a dyn Array) -> Self {
        let list = |bounds, items: &'a dyn Array| TypedValues::List(bounds, Box::new(Self::new(items)));
        let values = match array.data_type() {
            DataType::Null => TypedValues::Null,
            DataType::Boolean => TypedValues::Boolean(array.as_boolean().values()),
            DataType::Int8 => TypedValues::Int8(natives(array)),
            DataType::Int16 => TypedValues::Int16(natives(array)),
            DataType::Int32 => TypedValues::Int32(natives(array)),
            DataType::Int64 | DataType::Duration(_) => TypedValues::Int64(natives(array)),
            DataType::UInt8 => TypedValues::UInt8(natives(array)),
            DataType::UInt16 => TypedValues::UInt16(natives(array)),
            DataType::UInt32 => TypedValues::UInt32(natives(array)),
            DataType::UInt64 => TypedValues::UInt64(natives(array)),
            DataType::Float16 => TypedValues::Float16(array.as_primitive::<Float16Type>()),
            DataType::Float32 => TypedValues::Float32(natives(array)),
            DataType::Float64 => TypedValues::Float64(natives(array)),
            DataType::Utf8 => TypedValues::Text(array.as_string()),
            DataType::LargeUtf8 => TypedValues::LargeText(array.as_string()),
            DataType::Utf8View => TypedValues::TextView(array.as_string_view()),
            DataType::Struct(fields) => {
                let keys = object_keys(fields.iter().map(|field| field.name().as_str()));
                let members = array.as_struct().columns().iter().map(|own| Self::new(own.as_ref()));
                TypedValues::Struct(keys.into_iter().zip(members).collect())
            }
            DataType::List(_) => {
                let lists = array.as_list();
                list(ListBounds::Offsets(lists.value_offsets()), lists.values().as_ref())
            }
            DataType::LargeList(_) => {
                let lists = array.as_list();
                list(ListBounds::LargeOffsets(lists.value_offsets()), lists.values().as_ref())
            }
            DataType::FixedSizeList(_, len) => {
                list(ListBounds::Fixed(len.as_usize()), array.as_fixed_size_list().values().as_ref())
            }
            DataType::Map(..) => list(ListBounds::Offsets(array.as_map().value_offsets()), array.as_map().entries()),
            _ => TypedValues::Unescaped(UnescapedValues::new(array)),
        };
        Self { nulls: array.nulls(), values }
    }

    /// Writes a value in a text format. The plain format is like CSV, but has no quotes. Callers pass a constant `format`,
    /// so that the tests of it are removed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn write(&self, format: RowFormat, out: &mut RowText, row: usize) {
        let is_null = self.nulls.is_some_and(|nulls| nulls.is_null(row));
        match if is_null { &TypedValues::Null } else { &self.values } {
            TypedValues::Null if format == RowFormat::Ndjson => out.extend_from_slice(b"null"),
            TypedValues::Null => {}
            TypedValues::Boolean(values) => write_boolean(out, values.value(row)),
            TypedValues::Int8(values) => write_int(out, values[row].into()),
            TypedValues::Int16(values) => write_int(out, values[row].into()),
            TypedValues::Int32(values) => write_int(out, values[row].into()),
            TypedValues::Int64(values) => write_int(out, values[row]),
            TypedValues::UInt8(values) => write_int(out, values[row].into()),
            TypedValues::UInt16(values) => write_int(out, values[row].into()),
            TypedValues::UInt32(values) => write_int(out, values[row].into()),
            TypedValues::UInt64(values) => write_padded(out, values[row], 1),
            TypedValues::Float16(values) => write_narrow_float(format, out, values.value(row).into()),
            TypedValues::Float32(values) => write_narrow_float(format, out, values[row]),
            TypedValues::Float64(values) => write_any_float(format, out, values[row]),
            TypedValues::Text(texts) => write_text(format, out, padded_text(texts, row)),
            TypedValues::LargeText(texts) => write_text(format, out, padded_text(texts, row)),
            TypedValues::TextView(texts) => write_text(format, out, padded_view(texts, row)),
            TypedValues::Unescaped(values) if format == RowFormat::Ndjson => {
                out.push(b'"');
                values.write(out, row);
                out.push(b'"');
            }
            TypedValues::Unescaped(values) => {
                let start = out.len();
                values.write(out, row);
                // An empty binary value differs from null.
                if out.len() == start {
                    out.extend_from_slice(b"\"\"");
                }
            }
            TypedValues::Struct(members) => write_nested(format, out, |out| write_struct(out, members, row)),
            TypedValues::List(bounds, items) => {
                write_nested(format, out, |out| write_list(out, items, bounds.items(row)));
            }
        }
    }
}

impl ListBounds<'_> {
    fn items(&self, row: usize) -> Range<usize> {
        match self {
            Self::Offsets(offsets) => offsets[row].as_usize()..offsets[row + 1].as_usize(),
            Self::LargeOffsets(offsets) => offsets[row].as_usize()..offsets[row + 1].as_usize(),
            Self::Fixed(len) => row * len..(row + 1) * len,
        }
    }
}

impl<'a> UnescapedValues<'a> {
    fn new(array: &'a dyn Array) -> Self {
        match array.data_type() {
            DataType::Decimal32(_, scale) => Self::Decimal32(natives(array), *scale),
            DataType::Decimal64(_, scale) => Self::Decimal64(natives(array), *scale),
            DataType::Decimal128(_, scale) => Self::Decimal128(natives(array), *scale),
            DataType::Decimal256(..) => Self::Decimal256(array.as_primitive::<Decimal256Type>()),
            DataType::Date32 => Self::Date32(natives(array)),
            DataType::Date64 => Self::Date64(natives(array)),
            DataType::Time32(unit) => Self::Time32(natives(array), per_second(*unit)),
            DataType::Time64(unit) => Self::Time64(natives(array), per_second(*unit)),
            DataType::Timestamp(unit, zone) => {
                Self::Timestamp { units: natives(array), per_second: per_second(*unit), has_zone: zone.is_some() }
            }
            _ => Self::Bytes(array),
        }
    }

    fn write(&self, out: &mut RowText, row: usize) {
        match *self {
            Self::Decimal32(units, scale) => write_scaled(out, units[row].into(), scale),
            Self::Decimal64(units, scale) => write_scaled(out, units[row].into(), scale),
            Self::Decimal128(units, scale) => write_scaled(out, units[row], scale),
            Self::Decimal256(units) => write_decimal(out, &units.value(row).to_string(), units.scale()),
            Self::Date32(days) => write_date(out, days[row].into()),
            Self::Date64(units) => match units[row] % MILLISECONDS_A_DAY {
                0 => write_date(out, units[row] / MILLISECONDS_A_DAY),
                _ => write_timestamp(out, units[row], 1_000, false),
            },
            Self::Time32(units, per_second) => write_time(out, units[row].into(), per_second),
            Self::Time64(units, per_second) => write_time(out, units[row], per_second),
            Self::Timestamp { units, per_second, has_zone } => write_timestamp(out, units[row], per_second, has_zone),
            Self::Bytes(array) => write_bytes(out, array, row),
        }
    }
}

fn write_scaled(out: &mut Vec<u8>, units: i128, scale: i8) {
    match (i64::try_from(units), scale) {
        (Ok(units), 0..=18) => write_units(out, units, scale.cast_unsigned()),
        _ => write_decimal(out, itoa::Buffer::new().format(units), scale),
    }
}

fn write_bytes(out: &mut RowText, array: &dyn Array, row: usize) {
    let bytes = match array.data_type() {
        DataType::Binary => array.as_binary::<i32>().value(row),
        DataType::LargeBinary => array.as_binary::<i64>().value(row),
        DataType::BinaryView => array.as_binary_view().value(row),
        DataType::FixedSizeBinary(_) => array.as_fixed_size_binary().value(row),
        // A job with a column of any other type is refused before it runs.
        _ => return,
    };
    if out.fits_text(bytes, |_| 1) {
        // Writing into a Vec does not fail.
        let _ = write!(**out, "{}", base64::display::Base64Display::new(bytes, &BASE64_STANDARD));
    }
}

#[inline]
fn write_any_float(format: RowFormat, out: &mut Vec<u8>, value: f64) {
    if format == RowFormat::Ndjson { super::Cell::Float(value).json(out) } else { write_float(out, value) }
}

/// Writes the shortest digits of a 32-bit float, in the notation that a 64-bit float with those digits has.
fn write_narrow_float(format: RowFormat, out: &mut Vec<u8>, value: f32) {
    /// The sizes at which floats of both widths have no exponent.
    const WITHOUT_EXPONENT: Range<f32> = 1e-4..1e12;
    let mut buffer = zmij::Buffer::new();
    let text = buffer.format(value);
    if WITHOUT_EXPONENT.contains(&value.abs()) {
        out.extend_from_slice(text.as_bytes());
    } else {
        write_any_float(format, out, text.parse().unwrap_or(value.into()));
    }
}

/// Returns a string, and the array's bytes from its start on.
#[inline(always)]
fn padded_text<O: OffsetSizeTrait>(texts: &GenericStringArray<O>, row: usize) -> (&str, &[u8]) {
    (texts.value(row), &texts.value_data()[texts.value_offsets()[row].as_usize()..])
}

#[inline(always)]
fn padded_view(texts: &StringViewArray, row: usize) -> (&str, &[u8]) {
    /// A view begins with the string's length. A string of at most this many bytes follows it.
    const INLINE_BYTES_MAX: usize = 12;
    let (text, view) = (texts.value(row), texts.views()[row]);
    if text.len() <= INLINE_BYTES_MAX {
        (text, &texts.views().inner()[row * size_of::<u128>() + size_of::<u32>()..])
    } else {
        (text, &texts.data_buffers()[(view >> 64) as u32 as usize][(view >> 96) as usize..])
    }
}

/// Writes a string, after checking that a long one fits in `out`.
#[inline(always)]
fn write_text(format: RowFormat, out: &mut RowText, (text, padded): (&str, &[u8])) {
    let bytes = text.as_bytes();
    match format {
        RowFormat::Ndjson if out.fits_text(bytes, json_escape_bytes) => {
            out.push(b'"');
            if write_if_plain(out, padded, text.len(), b'\\') {
                out.push(b'"');
            } else {
                out.pop();
                write_json_text(out, text);
            }
        }
        RowFormat::Csv if out.fits_text(bytes, |byte| usize::from(byte == b'"')) => {
            let is_written = !text.is_empty() && write_if_plain(out, padded, text.len(), b',');
            if !is_written {
                write_csv_text(out, bytes, b',');
            }
        }
        RowFormat::Plain if out.fits_text(bytes, |_| 0) => out.extend_from_slice(bytes),
        _ => {}
    }
}

fn write_nested(format: RowFormat, out: &mut RowText, write_json: impl FnOnce(&mut RowText)) {
    let start = out.len();
    write_json(out);
    // CSV quoting doubles each quote, which at worst doubles the text.
    let len = out.len() - start;
    if format == RowFormat::Csv && out.fits(len) {
        quote_from(out, start, b',');
    }
}

#[inline(never)]
fn write_struct(out: &mut RowText, members: &[(Prefix, TextColumn<'_>)], row: usize) {
    if members.is_empty() {
        out.push(b'{');
    }
    for (key, member) in members {
        if !out.fits(0) {
            return;
        }
        key.write(out);
        member.write(RowFormat::Ndjson, out, row);
    }
    out.push(b'}');
}

#[inline(never)]
fn write_list(out: &mut RowText, items: &TextColumn<'_>, rows: Range<usize>) {
    out.push(b'[');
    for row in rows.clone() {
        if !out.fits(0) {
            return;
        }
        if row > rows.start {
            out.push(b',');
        }
        items.write(RowFormat::Ndjson, out, row);
    }
    out.push(b']');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::Cell;
    use arrow_array::types::Int32Type;
    use arrow_array::{ArrayRef, FixedSizeListArray, Float32Array, LargeListArray, ListArray, StructArray};
    use std::sync::Arc;

    fn texts(array: &dyn Array, format: RowFormat) -> Vec<String> {
        let text = |row| {
            let mut out = RowText::with_limit(1024);
            TextColumn::new(array).write(format, &mut out, row);
            String::from_utf8(out.into_bytes()).unwrap()
        };
        (0..array.len()).map(text).collect()
    }

    fn assert_like_cells(array: &dyn Array, cells: &[Cell<'_>]) {
        for format in [RowFormat::Csv, RowFormat::Ndjson] {
            let text = |cell: &Cell<'_>| {
                let mut out = Vec::new();
                if format == RowFormat::Csv {
                    cell.csv(&mut out, b',');
                } else {
                    cell.json(&mut out);
                }
                String::from_utf8(out).unwrap()
            };
            assert_eq!(texts(array, format), Vec::from_iter(cells.iter().map(text)), "{array:?}");
        }
    }

    #[test]
    fn sliced_lists_and_structs_have_their_own_rows() {
        let rows = [Some([Some(1), Some(2)]), Some([Some(3), None]), None];
        let lists: [ArrayRef; 3] = [
            Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(rows)),
            Arc::new(LargeListArray::from_iter_primitive::<Int32Type, _, _>(rows)),
            Arc::new(FixedSizeListArray::from_iter_primitive::<Int32Type, _, _>(rows, 2)),
        ];
        for list in lists {
            assert_eq!(texts(&list.slice(1, 2), RowFormat::Plain), ["[3,null]", ""]);
            let objects = StructArray::try_from(vec![("a\"", list)]).unwrap().slice(1, 2);
            assert_eq!(texts(&objects, RowFormat::Ndjson), [r#"{"a\"":[3,null]}"#, r#"{"a\"":null}"#]);
            assert_eq!(texts(&objects, RowFormat::Csv)[0], r#""{""a\"""":[3,null]}""#);
        }
    }

    proptest::proptest! {
        #[test]
        fn strings_are_written_like_cells(all in proptest::collection::vec("[aé ]{0,30}[,\"\n\t\\\\]?a{0,2}", 2..9)) {
            let values = || all.iter().map(|text| Some(text.as_str()).filter(|text| text.len() != 5));
            let cells = Vec::from_iter(values().skip(1).map(|text| text.map_or(Cell::Null, Cell::Text)));
            assert_like_cells(&StringArray::from_iter(values()).slice(1, cells.len()), &cells);
            assert_like_cells(&LargeStringArray::from_iter(values()).slice(1, cells.len()), &cells);
            assert_like_cells(&StringViewArray::from_iter(values()).slice(1, cells.len()), &cells);
        }

        #[test]
        fn narrow_floats_are_written_like_wide_ones_with_their_digits(bits: u32, units: i16, exponent in -9..17) {
            let values = [f32::from_bits(bits), f32::from(units) * 10_f32.powi(exponent), f32::NAN, -f32::INFINITY];
            let cells = values.map(|value| Cell::Float(zmij::Buffer::new().format(value).parse().unwrap()));
            assert_like_cells(&Float32Array::from(values.to_vec()), &cells);
        }
    }
}
