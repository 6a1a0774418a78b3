//! Equality and order of keys. Numbers are compared by their values, whatever their types.

use quipu_kernel::math;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::Scalar;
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

/// Makes `key` bytes that are the same for equal values of these columns. As in groups, nulls are equal, and so are NaNs.
pub(super) fn write_key(key: &mut Vec<u8>, block: &Block, columns: &[usize], row: usize) {
    key.clear();
    for column in columns {
        match &block.columns[*column] {
            _ if is_null(block, *column, row) => key.push(KeyTag::Null as u8),
            Column::String(texts) => write_text(key, &texts[row]),
            Column::Int(ints) => write(key, KeyTag::Whole, &ints[row].to_le_bytes()),
            other => write_value(key, &other.get(row)),
        }
    }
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
