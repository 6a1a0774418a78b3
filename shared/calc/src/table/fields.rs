//! Values within the objects and arrays of JSON-lines, by dotted names: `geo.lat`, `tags.0`.

use super::json_record::members;
use serde_json::value::RawValue;

/// Levels that a dotted name reaches; each one reads its part of the record again.
const DEPTH_MAX: usize = 16;

/// The members of an object, or the elements of an array under their numbers.
fn children(json: &[u8]) -> Vec<(String, &str)> {
    match json.first() {
        Some(b'{') => members(json).unwrap_or_default(),
        Some(b'[') => {
            let elements: Vec<&RawValue> = serde_json::from_slice(json).unwrap_or_default();
            elements.into_iter().enumerate().map(|(number, json)| (number.to_string(), json.get())).collect()
        }
        _ => Vec::new(),
    }
}

/// The JSON text of the value that a dotted name leads to.
pub(crate) fn nested_value<'r>(record: &'r [u8], name: &str) -> Option<&'r str> {
    name.contains('.').then(|| descend(record, name, DEPTH_MAX))?
}

fn descend<'r>(json: &'r [u8], name: &str, depth: usize) -> Option<&'r str> {
    // Of a key that an object has twice, the last value counts; and a key may have dots itself.
    children(json).into_iter().rev().find_map(|(key, value)| match name.strip_prefix(&key)? {
        "" => Some(value),
        rest => descend(value.as_bytes(), rest.strip_prefix('.')?, depth.checked_sub(1)?),
    })
}

/// Tells the dotted name and the text of each value within `json` that holds no others, as far as its name is `wanted`.
pub(super) fn each_leaf(name: &str, json: &str, wanted: &dyn Fn(&str) -> bool, tell: &mut dyn FnMut(&str, &str)) {
    if name.len() > super::VARIABLE_BYTES_MAX || name.matches('.').count() >= DEPTH_MAX {
        return;
    }
    for (key, value) in children(json.as_bytes()) {
        let name = format!("{name}.{key}");
        if value.starts_with(['{', '[']) {
            each_leaf(&name, value, wanted, tell);
        } else if wanted(&name) {
            tell(&name, value);
        }
    }
}
