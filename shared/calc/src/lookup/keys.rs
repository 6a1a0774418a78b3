//! Equality and order of keys. Numbers are compared by their values, whatever their types.

use quipu_kernel::calendar::{date_text, parse_date};
use quipu_kernel::math;
use quipu_reduce::column_of_values;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{ColumnType, Scalar};
use std::cmp::Ordering;

/// The first byte of a value in a key.
#[derive(Clone, Copy)]
enum KeyTag {
    Null,
    Whole,
    Float,
    Decimal,
    Text,
}

pub(super) fn is_null(block: &Block, column: usize, row: usize) -> bool {
    block.nulls.get(column).and_then(Option::as_ref).is_some_and(|nulls| nulls[row])
}

pub(super) fn value(block: &Block, column: usize, row: usize) -> Scalar {
    if is_null(block, column, row) { Scalar::Empty } else { block.columns[column].get(row) }
}

const DAY_MICROSECONDS: i64 = 86_400_000_000;

/// Whether a key of type `given` is converted to find a row by a column of type `wanted`. Inference can give the same codes
/// or days different types in two files.
pub(super) fn is_converted(given: ColumnType, wanted: ColumnType, by_order: bool) -> bool {
    use ColumnType::{Date, Int, String, Timestamp};
    match (given, wanted) {
        (Date, Timestamp) | (Timestamp, Date) | (String, Date) => true,
        // Text is not in the order of its numbers.
        (Int | Date, String) | (String, Int) => !by_order,
        _ => false,
    }
}

/// Returns the `compared` columns of a block in the `wanted` types, if any has to be converted. A timestamp stands for its
/// day in UTC, and a text that is no value of the type for null.
pub(crate) fn converted_keys(block: &Block, compared: &[usize], wanted: &[ColumnType]) -> Option<Block> {
    let needs_conversion = |(column, wanted): (&usize, &ColumnType)| {
        let given = (block.len > 0).then(|| block.columns[*column].get(0).column_type()).flatten();
        given.is_some_and(|given| is_converted(given, *wanted, false))
    };
    compared.iter().zip(wanted).any(needs_conversion).then_some(())?;
    let convert = |(column, ty): (&usize, &ColumnType)| {
        if !needs_conversion((column, ty)) {
            return (block.columns[*column].clone(), block.nulls.get(*column).cloned().flatten());
        }
        let converted = |row| match (value(block, *column, row), ty) {
            (Scalar::Int(int), _) => Scalar::String(int.to_string()),
            (Scalar::Date(days), ColumnType::String) => Scalar::String(date_text(days)),
            (Scalar::Date(days), _) => Scalar::Timestamp(days.saturating_mul(DAY_MICROSECONDS)),
            (Scalar::Timestamp(moment), _) => Scalar::Date(moment.div_euclid(DAY_MICROSECONDS)),
            (Scalar::String(text), ColumnType::Date) => {
                parse_date(text.trim().as_bytes()).map_or(Scalar::Empty, Scalar::Date)
            }
            (Scalar::String(text), _) => text.trim().parse().map_or(Scalar::Empty, Scalar::Int),
            _ => Scalar::Empty,
        };
        column_of_values(*ty, &mut (0..block.len).map(converted))
    };
    let (columns, nulls) = compared.iter().zip(wanted).map(convert).unzip();
    Some(Block { first_row: block.first_row, len: block.len, columns, nulls, bad_rows: Vec::new() })
}

/// Makes `key` bytes that are the same for equal values of these columns. As in groups, nulls are equal, and so are NaNs.
pub(super) fn write_key(key: &mut Vec<u8>, block: &Block, columns: &[usize], row: usize) {
    key.clear();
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

/// The value of a key that is one whole number.
pub(super) fn whole_number(key: &[u8]) -> Option<i64> {
    Some(i64::from_le_bytes(key.strip_prefix(&[KeyTag::Whole as u8])?.try_into().ok()?))
}

fn write(key: &mut Vec<u8>, tag: KeyTag, bytes: &[u8]) {
    key.push(tag as u8);
    key.extend_from_slice(bytes);
}

fn write_text(key: &mut Vec<u8>, text: &str) {
    write(key, KeyTag::Text, text.as_bytes());
    // No UTF-8 has this byte.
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

/// Values of a row as a message shows them.
pub(super) fn shown(block: &Block, columns: &[usize], row: usize) -> String {
    let one = |column: &usize| {
        // In JSON a value stands under the name of its type.
        let json = serde_json::to_value(value(block, *column, row)).unwrap_or_default();
        let inner = json.as_object().and_then(|object| object.values().next());
        format!("{:.80}", inner.unwrap_or(&serde_json::Value::Null).to_string())
    };
    columns.iter().map(one).collect::<Vec<_>>().join(", ")
}
