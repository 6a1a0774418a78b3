//! The `json` function, which extracts a value from a JSON string by its path.

use super::calls::{Outcome, exactly, string};
use super::conversions::unreadable;
use super::functions::FunctionInfo;
use super::meter::Meter;
use super::value::Value;
use serde_json::Value as Json;

/// The fuel that `json` charges per byte of its input. The whole parsed document is held in memory while the path is
/// looked up.
const UNITS_PER_BYTE: usize = 4;

/// Returns the value at a path, or null if there is none.
pub(super) fn json(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, path] = exactly(info, argument)?;
    let (text, path) = (string(info, text)?, string(info, path)?);
    meter.charge(text.len().saturating_mul(UNITS_PER_BYTE))?;
    let document: Json = serde_json::from_str(text).map_err(|_| unreadable(info, text, "JSON"))?;
    let value = find(&document, path).map_or(Value::Empty, value);
    meter.admit(&value)?;
    Ok(value)
}

/// Returns the value at `path`, which is either a dotted path such as `a.b[0]` or a JSON pointer (RFC 6901) such as
/// `/a/b/0`. A pointer can also address keys that contain dots.
fn find<'j>(document: &'j Json, path: &str) -> Option<&'j Json> {
    if path.starts_with('/') {
        return document.pointer(path);
    }
    let mut steps = path.strip_prefix('$').unwrap_or(path).split(['.', '[', ']']).filter(|step| !step.is_empty());
    steps.try_fold(document, |value, step| match value {
        Json::Object(members) => members.get(step),
        Json::Array(elements) => elements.get(step.parse::<usize>().ok()?),
        _ => None,
    })
}

/// Converts JSON to a formula value. An array becomes a tuple, and an object becomes a string of JSON. The JSON
/// parser's depth limit bounds the recursion.
fn value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Empty,
        Json::Bool(boolean) => Value::Boolean(*boolean),
        Json::Number(number) => match number.as_i64() {
            Some(int) => Value::Int(int),
            None => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => Value::String(text.clone()),
        Json::Array(elements) => Value::Tuple(elements.iter().map(value).collect()),
        Json::Object(_) => Value::String(json.to_string()),
    }
}
