//! Renders values as JSON, as CSV, or as human-readable plain text.
//!
//! Rows are rendered where they are computed, so that a client only concatenates shards. [`RowRenderer`] renders
//! generated rows, and [`MapRenderer`] renders the rows of a text table.
//!
//! Floats are written so that they read back bit-identically (`1.0`, `1e300`), except that the plain format shows `8`
//! for `8.0`. NaN and infinities are `NaN`, `inf` and `-inf`; JSON has them as strings, like dates and decimals.

mod batch;
#[doc(hidden)]
pub mod coded;
mod columnar;
mod columns;
mod compact;
mod computed;
mod copying;
mod decimals;
pub mod delimited;
mod footer;
mod ipc;
mod json_values;
mod keyed;
mod layout;
mod map;
mod padded;
mod parquet;
pub mod record;
mod replaced;
mod row_group;
mod rows;
mod text;
mod text_column;

pub use batch::{OutputColumns, ResultColumn, is_sort_key};
pub use batch::{date_array, decimal_array, timestamp_array, type_of as arrow_type};
pub use columnar::{ColumnarWriteError, ColumnarWriter, columnar_header, unit_rows};
pub use columns::ColumnsRenderer;
pub use compact::compacted;
pub use computed::column_of_array;
pub use copying::{CopyError, CopyingWriter};
pub use ipc::IpcJoiner;
pub use json_values::text_of_json;
pub use keyed::{KeyedWriter, keyed_header, keyed_schema, keyed_text};
pub use layout::{OutputCell, OutputLayout, own_names};
pub use map::MapRenderer;
pub use parquet::{ParquetJoiner, group_rows};
pub use replaced::{ReplacedCells, holds, with_nulls_as};
pub use rows::RowRenderer;
pub use text::RowText;

use crate::csv_record::is_blank_line;
use quipu_kernel::calendar::{write_day, write_moment};
use quipu_spec::block::Column;
use quipu_spec::decimal::Decimal;
use quipu_spec::digits::{write_int, write_short_float};
use quipu_spec::job::Scalar;
use std::io::Write;

/// Estimated bytes that a result and its separator add to a row of text.
pub const RESULT_BYTES_GUESS: usize = 26;

/// The plain format uses an exponent from this magnitude on, where floats no longer represent every integer.
const PLAIN_EXPONENT_FROM: f64 = 1e16;
/// The plain format uses an exponent below this magnitude.
const PLAIN_EXPONENT_BELOW: f64 = 1e-5;

/// Returns the name of the value's type, as evalexpr's `typeof` does.
pub fn type_name(value: &Scalar) -> &'static str {
    match value {
        Scalar::Int(_) => "int",
        Scalar::Float(_) => "float",
        Scalar::Boolean(_) => "boolean",
        Scalar::String(_) => "string",
        Scalar::Tuple(_) => "tuple",
        Scalar::Empty => "empty",
        Scalar::Date(_) => "date",
        Scalar::Timestamp(_) => "timestamp",
        Scalar::Decimal(_) => "decimal",
    }
}

/// A value borrowed from a column, so that strings need not be copied.
#[derive(Clone, Copy, Debug)]
pub enum Cell<'a> {
    /// An integer.
    Int(i64),
    /// A float.
    Float(f64),
    /// A boolean.
    Boolean(bool),
    /// A string.
    Text(&'a str),
    /// A tuple.
    Tuple(&'a [Scalar]),
    /// Days since the Unix epoch.
    Date(i64),
    /// Microseconds since the Unix epoch.
    Timestamp(i64),
    /// A decimal.
    Decimal(Decimal),
    /// No value.
    Null,
}

impl<'a> From<&'a Scalar> for Cell<'a> {
    fn from(value: &'a Scalar) -> Self {
        match value {
            Scalar::Int(value) => Self::Int(*value),
            Scalar::Float(value) => Self::Float(*value),
            Scalar::Boolean(value) => Self::Boolean(*value),
            Scalar::String(text) => Self::Text(text),
            Scalar::Tuple(values) => Self::Tuple(values),
            Scalar::Date(days) => Self::Date(*days),
            Scalar::Timestamp(microseconds) => Self::Timestamp(*microseconds),
            Scalar::Decimal(decimal) => Self::Decimal(*decimal),
            Scalar::Empty => Self::Null,
        }
    }
}

impl<'a> Cell<'a> {
    /// Returns the value of a column at a row, or null if the column is too short.
    #[inline]
    fn at(column: &'a Column, row: usize) -> Self {
        match column {
            Column::Int(values) => values.get(row).map(|value| Self::Int(*value)),
            Column::Float(values) => values.get(row).map(|value| Self::Float(*value)),
            Column::Boolean(values) => values.get(row).map(|value| Self::Boolean(*value)),
            Column::Date(values) => values.get(row).map(|value| Self::Date(*value)),
            Column::Timestamp(values) => values.get(row).map(|value| Self::Timestamp(*value)),
            Column::Decimal(values) => (row < values.len()).then(|| Self::Decimal(values.get(row))),
            Column::String(values) => values.get(row).map(Self::Text),
            Column::Mixed(values) => values.get(row).map(Self::from),
        }
        .unwrap_or(Self::Null)
    }

    fn json(self, out: &mut Vec<u8>) {
        match self {
            Self::Int(value) => write_int(out, value),
            Self::Float(value) if value.is_finite() => write_float(out, value),
            Self::Float(value) => {
                out.push(b'"');
                write_float(out, value);
                out.push(b'"');
            }
            Self::Boolean(value) => write_boolean(out, value),
            Self::Text(text) => write_json_text(out, text),
            Self::Tuple(values) => {
                out.push(b'[');
                for (index, value) in values.iter().enumerate() {
                    if index > 0 {
                        out.push(b',');
                    }
                    Self::from(value).json(out);
                }
                out.push(b']');
            }
            // Write decimals as JSON strings, like dates, because most programs would parse a JSON number as a float.
            Self::Date(_) | Self::Timestamp(_) | Self::Decimal(_) => {
                out.push(b'"');
                self.plain(out);
                out.push(b'"');
            }
            Self::Null => out.extend_from_slice(b"null"),
        }
    }

    fn plain(self, out: &mut Vec<u8>) {
        match self {
            Self::Int(value) => write_int(out, value),
            Self::Float(value) => write_plain_float(out, value),
            Self::Boolean(value) => write_boolean(out, value),
            Self::Text(text) => out.extend_from_slice(text.as_bytes()),
            Self::Date(days) => write_day(out, days),
            Self::Timestamp(microseconds) => write_moment(out, microseconds),
            Self::Decimal(decimal) => decimal.write(out),
            Self::Tuple(values) => {
                out.push(b'(');
                for (index, value) in values.iter().enumerate() {
                    if index > 0 {
                        out.extend_from_slice(b", ");
                    }
                    match value {
                        Scalar::String(text) => write_literal(out, text),
                        Scalar::Empty => out.extend_from_slice(b"()"),
                        value => Self::from(value).plain(out),
                    }
                }
                out.push(b')');
            }
            Self::Null => {}
        }
    }

    /// Like [`Self::csv`], with `decimal` as the decimal separator of a number.
    #[inline]
    fn localised_csv(self, out: &mut Vec<u8>, delimiter: u8, decimal: u8) {
        let start = out.len();
        self.csv(out, delimiter);
        if decimal != b'.' && matches!(self, Self::Float(_) | Self::Decimal(_)) {
            out[start..].iter_mut().filter(|byte| **byte == b'.').for_each(|byte| *byte = decimal);
            quote_from(out, start, delimiter);
        }
    }

    /// Appends the value to `out` as a CSV field.
    pub fn csv(self, out: &mut Vec<u8>, delimiter: u8) {
        match self {
            Self::Int(value) => write_int(out, value),
            Self::Float(value) => write_float(out, value),
            Self::Boolean(value) => write_boolean(out, value),
            Self::Text(text) => write_csv_text(out, text.as_bytes(), delimiter),
            Self::Date(_) | Self::Timestamp(_) | Self::Decimal(_) => self.plain(out),
            Self::Tuple(_) => {
                let mut plain = Vec::new();
                self.plain(&mut plain);
                write_quoted(out, &plain);
            }
            Self::Null => {}
        }
    }
}

/// Writes a value as JSON. Ints are exact, and floats use the shortest form that round-trips (`1.0`). `"NaN"`, `"inf"`
/// and `"-inf"` are strings, tuples are arrays, and the empty value is null.
pub fn write_json(out: &mut Vec<u8>, value: &Scalar) {
    Cell::from(value).json(out);
}

/// Writes a value in the human-readable plain format. Text is unquoted, `8.0` is written as `8`, large floats as
/// `1e300`, tuples as `(1, 2.5, "a")`, and the empty value as nothing.
pub fn write_plain(out: &mut Vec<u8>, value: &Scalar) {
    Cell::from(value).plain(out);
}

/// Writes a value as a CSV field. Text is quoted if necessary, and empty text is `""`, because an empty field is null.
/// A tuple is written in the plain format and quoted.
pub(crate) fn write_csv_field(out: &mut Vec<u8>, value: &Scalar, delimiter: u8) {
    Cell::from(value).csv(out, delimiter);
}

/// Writes the shortest digits that read back bit-identically, or `NaN`, `inf` or `-inf`.
fn write_float(out: &mut Vec<u8>, value: f64) {
    if write_short_float(out, value) {
        return;
    }
    let mut buffer = zmij::Buffer::new();
    let text = buffer.format(value).as_bytes();
    match text {
        // From 1e16 on, `zmij` writes an exponent with a plus sign, which the output omits.
        _ if value.abs() >= 1e16 => out.extend(text.iter().filter(|byte| **byte != b'+')),
        text => out.extend_from_slice(text),
    }
}

fn write_plain_float(out: &mut Vec<u8>, value: f64) {
    let size = value.abs();
    // Writing into a Vec does not fail.
    let _ = if size == 0.0 || !value.is_finite() || (PLAIN_EXPONENT_BELOW..PLAIN_EXPONENT_FROM).contains(&size) {
        write!(out, "{value}")
    } else {
        write!(out, "{value:e}")
    };
}

/// Has no branch on the value, which is often unpredictable.
#[inline]
fn write_boolean(out: &mut Vec<u8>, value: bool) {
    out.extend_from_slice(&[*b"false", *b"true "][usize::from(value)]);
    out.truncate(out.len() - usize::from(value));
}

/// Returns the extra bytes that JSON needs to escape a byte of text.
fn json_escape_bytes(byte: u8) -> usize {
    match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        0..=0x1f => 5,
        _ => 0,
    }
}

/// Writes text as a JSON string.
pub fn write_json_text(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    let bytes = text.as_bytes();
    let mut written = 0;
    let searched = if padded::is_plain(bytes, b'\\') { &[] } else { bytes };
    for (index, byte) in searched.iter().enumerate() {
        if !matches!(byte, b'"' | b'\\' | 0..=0x1f) {
            continue;
        }
        out.extend_from_slice(&bytes[written..index]);
        written = index + 1;
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            byte => {
                let _ = write!(out, "\\u{byte:04x}");
            }
        }
    }
    out.extend_from_slice(&bytes[written..]);
    out.push(b'"');
}

/// Writes text as a formula's string literal.
fn write_literal(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    for byte in text.bytes() {
        if matches!(byte, b'"' | b'\\') {
            out.push(b'\\');
        }
        out.push(byte);
    }
    out.push(b'"');
}

/// Writes text as a CSV field.
pub fn write_csv_text(out: &mut Vec<u8>, text: &[u8], delimiter: u8) {
    if needs_quotes(text, delimiter) { write_quoted(out, text) } else { out.extend_from_slice(text) }
}

fn needs_quotes(text: &[u8], delimiter: u8) -> bool {
    /// Text of at least this length is searched with vector instructions.
    const LONG_BYTES: usize = 64;
    if text.len() >= LONG_BYTES {
        return memchr::memchr2(delimiter, b'"', text).is_some() || memchr::memchr2(b'\n', b'\r', text).is_some();
    }
    let is_special = |byte: &u8| *byte == delimiter || matches!(byte, b'"' | b'\n' | b'\r');
    text.is_empty() || (!padded::is_plain(text, delimiter) && text.iter().any(is_special))
}

fn write_quoted(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for (index, part) in text.split(|byte| *byte == b'"').enumerate() {
        if index > 0 {
            out.extend_from_slice(b"\"\"");
        }
        out.extend_from_slice(part);
    }
    out.push(b'"');
}

/// Quotes `out[start..]` in place as a CSV field, if that text needs quotes.
fn quote_from(out: &mut Vec<u8>, start: usize, delimiter: u8) {
    let text = &out[start..];
    if !needs_quotes(text, delimiter) {
        return;
    }
    let quotes = text.iter().filter(|byte| **byte == b'"').count();
    let end = out.len();
    out.resize(end + quotes + 2, b'"');
    // Copy backwards, so that no byte is overwritten before it is moved.
    let mut to = out.len() - 1;
    for from in (start..end).rev() {
        let byte = out[from];
        to -= 1;
        out[to] = byte;
        if byte == b'"' {
            to -= 1;
            out[to] = b'"';
        }
    }
    out[start] = b'"';
}

/// Ends a comma-separated line that began at `start`, as [`end_csv_record`] does.
pub fn end_csv_line(out: &mut Vec<u8>, start: usize) {
    end_csv_record(out, start, b',');
}

/// Ends a CSV line that began at `start`. If the line has only blanks and delimiters, its first field is quoted,
/// because readers would otherwise skip the line.
#[inline]
pub fn end_csv_record(out: &mut Vec<u8>, start: usize, delimiter: u8) {
    if is_blank_line(&out[start..], delimiter) {
        let end = out[start..].iter().position(|byte| *byte == delimiter).map_or(out.len(), |length| start + length);
        out.insert(end, b'"');
        out.insert(start, b'"');
    }
    out.push(b'\n');
}

#[cfg(test)]
mod tests;
