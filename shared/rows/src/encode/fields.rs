//! Parses JSON objects while preserving the order of their members and the text of their values, so that numbers are
//! printed exactly as the cluster rendered them.

use super::error::EncodeError;
use super::{excerpt, sanitise};
use quipu_calc::table::standard_json;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::{fmt, io};

#[derive(Debug)]
pub(super) struct Fields(pub(super) Vec<(String, Box<RawValue>)>);

impl Fields {
    pub(super) fn get(&self, name: &str) -> Option<&RawValue> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| &**value)
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Members;
        impl<'de> Visitor<'de> for Members {
            type Value = Fields;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry()? {
                    members.push(member);
                }
                Ok(Fields(members))
            }
        }
        deserializer.deserialize_map(Members)
    }
}

/// Returns a row of NDJSON results as standard JSON. Fails if a value that was copied from the input is not UTF-8.
pub fn valid_json(line: &[u8]) -> io::Result<Cow<'_, [u8]>> {
    if str::from_utf8(line).is_ok() {
        return Ok(standard_json(line));
    }
    let row = excerpt(&sanitise(&String::from_utf8_lossy(line)));
    Err(EncodeError::DamagedInput(format!("the row {row} is not UTF-8; set the encoding with --encoding")).into())
}

/// Returns a value as plain text: strings without quotes, null as an empty string, and everything else unchanged.
pub(super) fn text(value: &RawValue) -> String {
    quipu_calc::render::text_of_json(value.get()).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_object_members_keep_their_text_and_order() {
        let fields: Fields = serde_json::from_str(r#"{"z":1e300,"a":-0.0,"s":"x\"y","n":null,"t":[1,2]}"#).unwrap();
        let shown: Vec<_> = fields.0.iter().map(|(k, v)| format!("{k}={}", text(v))).collect();
        assert_eq!(shown, ["z=1e300", "a=-0.0", "s=x\"y", "n=", "t=[1,2]"]);
        assert_eq!(fields.get("z").map(RawValue::get), Some("1e300"));
        assert!(fields.get("q").is_none());
    }
}
