//! Equality and order of keys. Numbers are compared by their values, whatever their types.

use quipu_kernel::calendar::{date_text, parse_date};
use quipu_kernel::decimal::to_float;
use quipu_kernel::math;
use quipu_reduce::column_of_values;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{ColumnType, Scalar};
use std::cmp::Ordering;

/// The type tag that precedes each value in an encoded key.
#[derive(Clone, Copy)]
enum KeyTag {
    Null,
    Whole,
    Float,
    Decimal,
    Text,
}

/// Returns whether a cell is null.
#[inline]
#[must_use]
pub fn is_null(block: &Block, column: usize, row: usize) -> bool {
    block.nulls.get(column).and_then(Option::as_ref).is_some_and(|nulls| nulls[row])
}

/// Returns the value of a cell, which is empty for null.
#[inline]
#[must_use]
pub fn value(block: &Block, column: usize, row: usize) -> Scalar {
    if is_null(block, column, row) { Scalar::Empty } else { block.columns[column].get(row) }
}

const DAY_MICROSECONDS: i64 = 86_400_000_000;

/// Whether a key of type `given` must be converted before it is compared with a lookup column of type `wanted`.
/// Conversion is needed because type inference can assign different types to the same identifiers or dates in two
/// files.
#[must_use]
pub fn is_converted(given: ColumnType, wanted: ColumnType, by_order: bool) -> bool {
    use ColumnType::{Date, Int, String, Timestamp};
    match (given, wanted) {
        (Date, Timestamp) | (Timestamp, Date) | (String, Date) => true,
        // Convert to or from text only for equality keys, because numbers written as text do not sort numerically.
        (Int | Date, String) | (String, Int) => !by_order,
        _ => false,
    }
}

/// The type of a key column of a lookup.
#[derive(Clone, Copy, Debug)]
pub struct LookupKeyType {
    /// The type of its values.
    pub ty: ColumnType,
    /// Whether the lookup's file stores the column as 32-bit floats.
    pub is_float32: bool,
    /// Whether the user declared the column as a string. The cell `007` then does not match the int key 7.
    pub is_declared_text: bool,
}

/// Returns whether several values in a lookup column of type `wanted` can match the same key of type `given`. For
/// example, the strings `01234` and `1234` both match the int 1234.
#[must_use]
pub fn has_aliases(given: ColumnType, wanted: ColumnType) -> bool {
    use ColumnType::{Date, Int, String, Timestamp};
    matches!((given, wanted), (Int | Date, String) | (Date, Timestamp))
}

/// Converts a value between types for which [`is_converted`] is true. A timestamp becomes its day in UTC, and text that
/// does not parse becomes null.
fn convert(value: Scalar, ty: ColumnType) -> Scalar {
    match (value, ty) {
        (Scalar::Int(int), _) => Scalar::String(int.to_string()),
        (Scalar::Date(days), ColumnType::String) => Scalar::String(date_text(days)),
        (Scalar::Date(days), _) => Scalar::Timestamp(days.saturating_mul(DAY_MICROSECONDS)),
        (Scalar::Timestamp(moment), _) => Scalar::Date(moment.div_euclid(DAY_MICROSECONDS)),
        (Scalar::String(text), ColumnType::Date) => {
            parse_date(text.trim().as_bytes()).map_or(Scalar::Empty, Scalar::Date)
        }
        (Scalar::String(text), _) => text.trim().parse().map_or(Scalar::Empty, Scalar::Int),
        _ => Scalar::Empty,
    }
}

/// Returns the 32-bit float that prints as `value`, widened to 64 bits like the cells of the lookup's table. If no
/// 32-bit float prints as `value`, returns `value` unrounded.
fn widened_float32(value: Scalar) -> Scalar {
    let x = match value {
        Scalar::Float(x) => x,
        Scalar::Int(int) => int as f64,
        Scalar::Decimal(decimal) => to_float(decimal),
        _ => return Scalar::Empty,
    };
    let narrow = x as f32;
    let is_printed = f64::from(narrow) != x && narrow.to_string().parse() == Ok(x);
    Scalar::Float(if is_printed { f64::from(narrow) } else { x })
}

/// Returns the `compared` columns of a block converted to the `wanted` types, or `None` if no column needs conversion.
#[must_use]
pub fn converted_keys(block: &Block, compared: &[usize], wanted: &[LookupKeyType]) -> Option<Block> {
    let needs_conversion = |(column, wanted): (&usize, &LookupKeyType)| {
        let given = (block.len > 0).then(|| block.columns[*column].get(0).column_type()).flatten();
        wanted.is_float32 || given.is_some_and(|given| is_converted(given, wanted.ty, false))
    };
    if !compared.iter().zip(wanted).any(needs_conversion) {
        return None;
    }
    let convert_column = |(column, wanted): (&usize, &LookupKeyType)| {
        if !needs_conversion((column, wanted)) {
            return (block.columns[*column].clone(), block.nulls.get(*column).cloned().flatten());
        }
        let converted = |value| if wanted.is_float32 { widened_float32(value) } else { convert(value, wanted.ty) };
        column_of_values(wanted.ty, &mut (0..block.len).map(|row| converted(value(block, *column, row))))
    };
    let (columns, nulls) = compared.iter().zip(wanted).map(convert_column).unzip();
    Some(Block { first_row: block.first_row, len: block.len, columns, nulls, bad_rows: Vec::new() })
}

/// Writes the alias of a lookup's row to `key`. The alias is the row's key, normalised by converting it to the job's
/// key types and back, and then encoded. `given` holds the job's type for each key column that
/// [has aliases](has_aliases). Returns false if no key of the job can match the row.
pub fn write_alias(
    key: &mut Vec<u8>,
    table: &Block,
    columns: &[usize],
    given: &[Option<ColumnType>],
    row: usize,
) -> bool {
    key.clear();
    for (column, given) in columns.iter().zip(given) {
        let mut own = value(table, *column, row);
        if let Some((given, ty)) = given.zip(own.column_type()) {
            own = convert(convert(own, given), ty);
        }
        if own == Scalar::Empty {
            return false;
        }
        write_value(key, &own);
    }
    true
}

/// Encodes the `columns` of a row into `key`, so that equal values have equal bytes. As in group keys, null equals null
/// and NaN equals NaN.
pub fn write_key(key: &mut Vec<u8>, block: &Block, columns: &[usize], row: usize) {
    key.clear();
    append_key(key, block, columns, row);
}

/// Like [`write_key`], but keeps the bytes in `key`.
#[inline(always)]
pub(crate) fn append_key(key: &mut Vec<u8>, block: &Block, columns: &[usize], row: usize) {
    for column in columns {
        match &block.columns[*column] {
            _ if is_null(block, *column, row) => key.push(KeyTag::Null as u8),
            Column::String(texts) => write_text(key, &texts[row]),
            Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints) => {
                write(key, KeyTag::Whole, &ints[row].to_le_bytes());
            }
            other => write_value(key, &other.get(row)),
        }
    }
}

/// Decodes a key that consists of a single integer.
pub(crate) fn whole_number(key: &[u8]) -> Option<i64> {
    Some(i64::from_le_bytes(key.strip_prefix(&[KeyTag::Whole as u8])?.try_into().ok()?))
}

#[inline(always)]
fn write(key: &mut Vec<u8>, tag: KeyTag, bytes: &[u8]) {
    key.push(tag as u8);
    key.extend_from_slice(bytes);
}

#[inline(always)]
fn write_text(key: &mut Vec<u8>, text: &str) {
    write(key, KeyTag::Text, text.as_bytes());
    // Terminate with a byte that never occurs in UTF-8.
    key.push(u8::MAX);
}

fn write_value(key: &mut Vec<u8>, value: &Scalar) {
    match value {
        Scalar::Int(int) | Scalar::Date(int) | Scalar::Timestamp(int) => write(key, KeyTag::Whole, &int.to_le_bytes()),
        Scalar::Boolean(truth) => write_value(key, &Scalar::Int(i64::from(*truth))),
        Scalar::Float(x) if math::order(*x as i64, *x) == Some(Ordering::Equal) => {
            write_value(key, &Scalar::Int(*x as i64));
        }
        Scalar::Float(x) => write(key, KeyTag::Float, &if x.is_nan() { f64::NAN } else { *x }.to_le_bytes()),
        Scalar::Decimal(decimal) => {
            let (mut units, mut scale) = (decimal.units(), decimal.scale());
            while scale > 0 && units % 10 == 0 {
                (units, scale) = (units / 10, scale - 1);
            }
            if let (Ok(int), 0) = (i64::try_from(units), scale) {
                return write_value(key, &Scalar::Int(int));
            }
            write(key, KeyTag::Decimal, &units.to_le_bytes());
            key.push(scale);
        }
        Scalar::String(text) => write_text(key, text),
        Scalar::Empty | Scalar::Tuple(_) => key.push(KeyTag::Null as u8),
    }
}

/// Formats the `columns` of a row for an error message.
#[must_use]
pub fn shown(block: &Block, columns: &[usize], row: usize) -> String {
    let one = |column: &usize| {
        // Extract the bare value: a scalar serialises as a JSON object with one member, whose name is the scalar's
        // type.
        let json = serde_json::to_value(value(block, *column, row)).unwrap_or_default();
        let inner = json.as_object().and_then(|object| object.values().next());
        format!("{:.80}", inner.unwrap_or(&serde_json::Value::Null).to_string())
    };
    columns.iter().map(one).collect::<Vec<_>>().join(", ")
}
