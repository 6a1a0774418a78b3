//! The `json` function, which extracts a value from a JSON string by its path.

use super::calls::{Outcome, exactly, string};
use super::conversions::unreadable;
use super::functions::FunctionInfo;
use super::meter::Meter;
use super::value::Value;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;
use std::borrow::Cow;
use std::fmt;

/// The fuel that `json` charges per byte of its input. The value at the path, which may be the whole document, is
/// parsed into a tree.
const UNITS_PER_BYTE: usize = 4;

/// Returns the value at a path, or null if there is none.
pub(super) fn json(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, path] = exactly(info, argument)?;
    let (text, path) = (string(info, text)?, string(info, path)?);
    meter.charge(text.len().saturating_mul(UNITS_PER_BYTE))?;
    let mut parser = serde_json::Deserializer::from_str(text);
    let found = Search(Some(Path::new(path))).deserialize(&mut parser).and_then(|found| parser.end().map(|()| found));
    let value = found.map_err(|_| unreadable(info, text, "JSON"))?.map_or(Value::Empty, value);
    meter.admit(&value)?;
    Ok(value)
}

/// A dotted path such as `a.b[0]`, or a JSON pointer (RFC 6901) such as `/a/b/0`. A pointer can also address keys that
/// contain dots.
#[derive(Clone, Copy)]
struct Path<'p> {
    steps: &'p str,
    is_pointer: bool,
}

impl<'p> Path<'p> {
    fn new(path: &'p str) -> Self {
        Self { steps: path.strip_prefix('$').unwrap_or(path), is_pointer: path.starts_with('/') }
    }

    /// Returns the first step and the rest of the path, unless the path is empty.
    fn split_first(self) -> Option<(Cow<'p, str>, Self)> {
        let is_separator = |sign: char| if self.is_pointer { sign == '/' } else { matches!(sign, '.' | '[' | ']') };
        let steps = if self.is_pointer {
            self.steps.strip_prefix('/')?
        } else {
            &self.steps[self.steps.find(|sign| !is_separator(sign))?..]
        };
        let (step, steps) = steps.split_at(steps.find(is_separator).unwrap_or(steps.len()));
        let is_escaped = self.is_pointer && step.contains('~');
        let step = if is_escaped { step.replace("~1", "/").replace("~0", "~").into() } else { step.into() };
        Some((step, Self { steps, ..self }))
    }

    /// Returns a step as the index of an element. In a pointer, an index has no sign and no leading zeros.
    fn index(self, step: &str) -> Option<usize> {
        if self.is_pointer && step != "0" && step.starts_with(['+', '0']) { None } else { step.parse().ok() }
    }
}

/// Parses a value, and builds only its part at the path, if there is a path. The other parts are still checked.
struct Search<'p>(Option<Path<'p>>);

impl<'j> DeserializeSeed<'j> for Search<'_> {
    type Value = Option<Json>;

    fn deserialize<D: Deserializer<'j>>(self, parser: D) -> Result<Self::Value, D::Error> {
        match self.0.map(Path::split_first) {
            Some(None) => Json::deserialize(parser).map(Some),
            step => parser.deserialize_any(Step(step.flatten())),
        }
    }
}

/// The key or index to follow within a value, and the rest of the path.
struct Step<'p>(Option<(Cow<'p, str>, Path<'p>)>);

macro_rules! visit_scalars {
    ($($method:ident($($ty:ty)?)),*) => {$(
        fn $method<E>(self $(, _: $ty)?) -> Result<Self::Value, E> {
            Ok(None)
        }
    )*};
}

impl<'j> Visitor<'j> for Step<'_> {
    type Value = Option<Json>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    visit_scalars!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_seq<A: SeqAccess<'j>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let wanted = self.0.and_then(|(step, rest)| Some((rest.index(&step)?, rest)));
        let rest_at = |at| wanted.and_then(|(index, rest)| (index == at).then_some(rest));
        let (mut found, mut at) = (None, 0);
        while let Some(own) = elements.next_element_seed(Search(rest_at(at)))? {
            (found, at) = (found.or(own), at + 1);
        }
        Ok(found)
    }

    fn visit_map<A: MapAccess<'j>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let (step, rest) = self.0.unzip();
        let mut found = None;
        while let Some(is_wanted) = members.next_key_seed(IsKey(step.as_deref()))? {
            // Of two equal keys, the last counts.
            if is_wanted {
                found = members.next_value_seed(Search(rest))?;
            } else {
                members.next_value_seed(Search(None))?;
            }
        }
        Ok(found)
    }
}

/// Compares a key with a step, without copying the key.
struct IsKey<'p>(Option<&'p str>);

impl<'j> DeserializeSeed<'j> for IsKey<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'j>>(self, parser: D) -> Result<bool, D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for IsKey<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E>(self, key: &str) -> Result<bool, E> {
        Ok(self.0 == Some(key))
    }
}

/// Converts JSON to a formula value. An array becomes a tuple, and an object becomes a string of JSON. The JSON
/// parser's depth limit bounds the recursion.
fn value(json: Json) -> Value {
    match json {
        Json::Null => Value::Empty,
        Json::Bool(boolean) => Value::Boolean(boolean),
        Json::Number(number) => match number.as_i64() {
            Some(int) => Value::Int(int),
            None => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => Value::String(text),
        Json::Array(elements) => Value::Tuple(elements.into_iter().map(value).collect()),
        Json::Object(_) => Value::String(json.to_string()),
    }
}
