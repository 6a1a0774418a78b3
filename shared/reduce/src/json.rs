//! Converts values to JSON for a job's result document.

use super::extremes::{InputCell, Number};
use quipu_kernel::calendar::{date_text, timestamp_text};
use quipu_spec::job::{Scalar, float_name};
use serde_json::{Map, Value};

/// Returns the JSON object of a value, its row number and that row's inputs.
pub(super) fn row_json(value: Value, row: u64, names: &[String], cells: &[InputCell]) -> Value {
    let inputs: Map<String, Value> = names.iter().cloned().zip(cells.iter().map(cell_json)).collect();
    serde_json::json!({ "value": value, "row": row, "inputs": inputs })
}

/// Converts a value to its JSON in a result document.
pub fn scalar_json(value: Scalar) -> Value {
    match value {
        Scalar::Tuple(elements) => elements.into_iter().map(scalar_json).collect(),
        value => cell_json(&value.into()),
    }
}

pub(super) fn number_json(number: Number) -> Value {
    match number {
        Number::Int(x) => x.into(),
        Number::Date(x) => date_text(x).into(),
        Number::Timestamp(x) => timestamp_text(x).into(),
        Number::Decimal(x) => x.to_string().into(),
        Number::Float(x) => float_json(x),
    }
}

pub(super) fn cell_json(cell: &InputCell) -> Value {
    match cell {
        InputCell::Int(x) => (*x).into(),
        InputCell::Float(bits) => float_json(f64::from_bits(*bits)),
        InputCell::Boolean(x) => (*x).into(),
        InputCell::String(x) => x.clone().into(),
        InputCell::Date(x) => date_text(*x).into(),
        InputCell::Timestamp(x) => timestamp_text(*x).into(),
        InputCell::Decimal(x) => x.to_string().into(),
        InputCell::Empty => Value::Null,
    }
}

/// Appends the text of [`cell_json`], without allocating for a number or a string.
pub(super) fn write_cell_json(out: &mut Vec<u8>, cell: &InputCell) -> Option<()> {
    match cell {
        InputCell::Int(x) => serde_json::to_writer(out, x).ok(),
        InputCell::String(x) => serde_json::to_writer(out, x).ok(),
        InputCell::Decimal(x) => {
            out.push(b'"');
            x.write(out);
            out.push(b'"');
            Some(())
        }
        _ => serde_json::to_writer(out, &cell_json(cell)).ok(),
    }
}

/// Converts a float to the shortest JSON number that round-trips. An infinity or NaN becomes a JSON string with its
/// name.
pub(super) fn float_json(x: f64) -> Value {
    match float_name(x) {
        Some(name) => name.into(),
        None => x.into(),
    }
}

pub(super) fn optional(x: Option<f64>) -> Value {
    x.map_or(Value::Null, float_json)
}
