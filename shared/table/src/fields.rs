//! Accesses values nested in the objects and arrays of JSON-lines records by dotted names, such as `geo.lat` and
//! `tags.0`.

use super::VARIABLE_BYTES_MAX;
use super::json_record::{MaskedJson, each_member};
use serde::de::{Deserializer as _, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::fmt;

/// Maximum nesting depth of a dotted name. Depth is limited because a nested value is parsed again at each level.
const DEPTH_MAX: usize = 16;

/// A visitor that passes each element of an array to a callback, with its index as the key.
struct Elements<'t, 'r>(&'t mut dyn FnMut(&str, &'r str));

impl<'r> Visitor<'r> for Elements<'_, 'r> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'r>>(self, mut elements: A) -> Result<(), A::Error> {
        let mut number = 0_u64;
        while let Some(json) = elements.next_element::<&'r RawValue>()? {
            (self.0)(itoa::Buffer::new().format(number), json.get());
            number += 1;
        }
        Ok(())
    }
}

fn each_element<'r>(array: &'r [u8], visit: &mut dyn FnMut(&str, &'r str)) -> bool {
    serde_json::Deserializer::from_slice(array).deserialize_seq(Elements(visit)).is_ok()
}

/// Calls `should_descend` with the dotted name and text of each value of a record, and descends into the value if
/// it returns true. Invalid JSON ends the walk; the reader of the row reports that error.
pub(super) fn walk<'r>(record: &'r [u8], should_descend: &mut dyn FnMut(&str, &'r str) -> bool) {
    descend(record, &mut String::new(), DEPTH_MAX, should_descend);
}

fn descend<'r>(json: &'r [u8], name: &mut String, depth: usize, should_descend: &mut dyn FnMut(&str, &'r str) -> bool) {
    let outer = name.len();
    let mut visit = |key: &str, value: &'r str| {
        name.truncate(outer);
        name.push_str(key);
        if name.len() <= VARIABLE_BYTES_MAX && should_descend(name, value) && depth > 0 {
            name.push('.');
            descend(value.as_bytes(), name, depth - 1, should_descend);
        }
    };
    let _is_json = match json.first() {
        Some(b'{') => each_member(json, &mut visit),
        Some(b'[') => match MaskedJson::new(json) {
            Some(masked) => each_element(&masked.bytes, &mut |key, value| visit(key, masked.original(value))),
            None => each_element(json, &mut visit),
        },
        _ => true,
    };
}

/// Returns the JSON text of the value with a dotted name, in a record that has no key of that name.
#[doc(hidden)]
pub fn nested_value<'r>(record: &'r [u8], name: &str) -> Option<&'r str> {
    let mut values = [None];
    NestedNames::among([name].into_iter()).fill(record, &mut values);
    values[0]
}

/// The columns whose names contain a dot, and which may therefore refer to nested JSON values.
#[derive(Clone, Debug, Default)]
pub(crate) struct NestedNames {
    slots: HashMap<String, usize>,
    /// The dotted names of the objects and arrays that contain the nested columns, such as `geo` for `geo.lat`.
    /// They are numbered from 0.
    outer: HashMap<String, usize>,
}

impl NestedNames {
    pub(crate) fn among<'n>(names: impl Iterator<Item = &'n str>) -> Self {
        let mut nested = Self::default();
        for (slot, name) in names.enumerate().filter(|(_, name)| name.len() <= VARIABLE_BYTES_MAX && name.contains('.'))
        {
            nested.slots.entry(name.to_owned()).or_insert(slot);
            for (dot, _) in name.match_indices('.') {
                let number = nested.outer.len();
                nested.outer.entry(name[..dot].to_owned()).or_insert(number);
            }
        }
        nested
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the index of the column with this dotted name.
    pub(crate) fn slot(&self, name: &str) -> Option<usize> {
        self.slots.get(name).copied()
    }

    /// Returns the number of the value with this dotted name, if a column is nested in it.
    pub(crate) fn outer_number(&self, name: &str) -> Option<usize> {
        self.outer.get(name).copied()
    }

    pub(crate) fn outer_count(&self) -> usize {
        self.outer.len()
    }

    /// Looks up the nested columns in `record`, and stores their JSON text in `values`. A value that a top-level key
    /// has supplied is kept.
    pub(crate) fn fill<'r>(&self, record: &'r [u8], values: &mut [Option<&'r str>]) {
        if self.slots.values().any(|slot| values[*slot].is_none()) {
            let mut earlier = vec![""; self.outer.len()];
            let supplied = Vec::from_iter(self.slots.values().filter(|slot| values[**slot].is_some()));
            walk(record, &mut |name, json| {
                if let Some(slot) = self.slots.get(name).filter(|slot| !supplied.contains(slot)) {
                    values[*slot] = Some(json);
                }
                let Some(number) = self.outer_number(name) else { return false };
                // A repeated key replaces the earlier value, with all that is nested in it.
                let replaced = std::mem::replace(&mut earlier[number], json).as_bytes().as_ptr_range();
                if !replaced.is_empty() {
                    for slot in self.slots.values() {
                        values[*slot].take_if(|value| replaced.contains(&value.as_ptr()));
                    }
                }
                true
            });
        }
    }
}
