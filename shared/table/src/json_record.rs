//! Splits JSON-lines into records, and objects into members.

use quipu_table_base::json_syntax::plain_members;
use serde::de::{DeserializeSeed, Deserializer as _, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::str::Utf8Chunk;

/// Maximum number of characters kept from a JSON parser's error message, because the message may quote the input.
const REASON_CHARS_MAX: usize = 200;

/// Why a record is not a JSON object.
#[derive(Debug, thiserror::Error)]
#[error("{reason} at byte {byte}")]
pub(crate) struct InvalidObject {
    /// The parser's message, without its position.
    reason: String,
    /// The position of the error in the record, from 1.
    byte: usize,
}

/// Whether `byte` is JSON whitespace other than a line feed.
pub(crate) fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r')
}

/// Iterates over the non-blank lines.
#[derive(Debug)]
pub(crate) struct JsonCursor<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> JsonCursor<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    /// Returns the next non-blank line, without the blanks around it.
    pub(crate) fn next_record(&mut self) -> Option<Range<usize>> {
        while self.position < self.bytes.len() {
            let start = self.position;
            let end = memchr::memchr(b'\n', &self.bytes[start..]).map_or(self.bytes.len(), |length| start + length);
            self.position = (end + 1).min(self.bytes.len());
            let line = &self.bytes[start..end];
            let first = line.iter().position(|byte| !is_blank(*byte));
            let last = line.iter().rposition(|byte| !is_blank(*byte));
            if let (Some(first), Some(last)) = (first, last) {
                return Some(start + first..start + last + 1);
            }
        }
        None
    }

    /// Returns whether a line feed follows the record that ends at `end`. Without a line feed, the record may be
    /// truncated.
    pub(crate) fn is_complete(&self, end: usize) -> bool {
        memchr::memchr(b'\n', &self.bytes[end..]).is_some()
    }
}

/// Receives an object's members as they are parsed.
pub(crate) trait KeySink<'a> {
    /// Returns the slot number to pass to `value` for this key, or `None` to skip the key's value.
    fn key(&mut self, key: &str) -> Option<usize>;
    /// Receives a value's JSON text. If an object repeats a key, the last value wins.
    fn value(&mut self, slot: usize, json: &'a str);
}

/// Parses one JSON object, and passes its members to `sink`. The whole record is validated, including skipped values.
/// `NaN`, `Infinity` and `-Infinity`, which Python writes, are accepted as numbers. A record that contains them is
/// parsed twice, so the sink may receive a member twice.
pub(crate) fn scan_object<'a>(record: &'a [u8], sink: &mut impl KeySink<'a>) -> Result<(), InvalidObject> {
    scan_strictly(record, sink).or_else(|error| {
        let masked = MaskedJson::new(record).ok_or(error)?;
        scan_strictly(&masked.bytes, &mut Unmasking { masked: &masked, sink })
    })
}

/// Passes the members of a masked copy to `sink`, with their original values.
struct Unmasking<'s, 'a, S> {
    masked: &'s MaskedJson<'a>,
    sink: &'s mut S,
}

impl<'a, S: KeySink<'a>> KeySink<'_> for Unmasking<'_, 'a, S> {
    fn key(&mut self, key: &str) -> Option<usize> {
        self.sink.key(key)
    }

    fn value(&mut self, slot: usize, json: &str) {
        self.sink.value(slot, self.masked.original(json));
    }
}

/// A copy of JSON in which each bare `NaN` and `Infinity` is replaced by a number of the same length.
pub(super) struct MaskedJson<'a> {
    original: &'a [u8],
    pub(super) bytes: Vec<u8>,
}

impl<'a> MaskedJson<'a> {
    /// Creates the masked copy of `original`. Returns `None` if `original` has no unquoted `NaN` or `Infinity`.
    pub(super) fn new(original: &'a [u8]) -> Option<Self> {
        let (mut bytes, mut is_text, mut at) = (Vec::new(), false, 0);
        while let Some(byte) = original.get(at) {
            match byte {
                b'\\' => at += 1,
                b'"' => is_text = !is_text,
                b'N' | b'I' if !is_text => {
                    let word =
                        ["NaN", "Infinity"].into_iter().find(|word| original[at..].starts_with(word.as_bytes()))?;
                    if original.get(at + word.len()).is_some_and(u8::is_ascii_alphanumeric) {
                        return None;
                    }
                    if bytes.is_empty() {
                        bytes.extend_from_slice(original);
                    }
                    bytes[at..at + word.len()].copy_from_slice(&b"0.000000"[..word.len()]);
                    at += word.len() - 1;
                }
                _ => {}
            }
            at += 1;
        }
        (!bytes.is_empty()).then_some(Self { original, bytes })
    }

    /// Returns the original text at the position of `value`, which must be a slice of the masked copy `self.bytes`.
    pub(super) fn original(&self, value: &str) -> &'a str {
        let start = value.as_ptr().addr().wrapping_sub(self.bytes.as_ptr().addr());
        let original = self.original.get(start..).and_then(|rest| rest.get(..value.len()));
        original.and_then(|original| str::from_utf8(original).ok()).unwrap_or("null")
    }
}

/// Like [`MaskedJson::new`], but faster for JSON that has no such word.
fn masked_words(json: &[u8]) -> Option<MaskedJson<'_>> {
    let has_word =
        memchr::memchr2_iter(b'N', b'I', json).any(|at| matches!(json.get(at..at + 3), Some(b"NaN" | b"Inf")));
    has_word.then(|| MaskedJson::new(json)).flatten()
}

/// Replaces each bare `NaN`, `Infinity` and `-Infinity`, which standard JSON lacks, by the string that stands for the same
/// float in computed columns. Rows that are copied from JSON input may have them.
pub fn standard_json(json: &[u8]) -> Cow<'_, [u8]> {
    let Some(masked) = masked_words(json) else { return Cow::Borrowed(json) };
    let mut out = Vec::with_capacity(json.len());
    for (at, byte) in json.iter().enumerate() {
        if masked.bytes[at] == *byte {
            out.push(*byte);
        } else if masked.bytes[at..].starts_with(b"0.") {
            let sign = out.pop_if(|sign| *sign == b'-');
            out.extend_from_slice(match (byte, sign) {
                (b'N', _) => b"\"NaN\"",
                (_, None) => b"\"inf\"",
                (_, Some(_)) => b"\"-inf\"",
            });
        }
    }
    Cow::Owned(out)
}

fn scan_strictly<'a>(record: &'a [u8], sink: &mut impl KeySink<'a>) -> Result<(), InvalidObject> {
    let mut deserializer = serde_json::Deserializer::from_slice(record);
    let result = deserializer.deserialize_map(ObjectVisitor(sink)).and_then(|()| deserializer.end());
    result.map_err(|error| {
        let text = error.to_string();
        // Remove the position from the parser's message. Each record is parsed on its own, so the line number would
        // always be 1.
        let reason = text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
        InvalidObject { reason: reason.chars().take(REASON_CHARS_MAX).collect(), byte: error.column() }
    })
}

struct ObjectVisitor<'s, S>(&'s mut S);

impl<'a, S: KeySink<'a>> Visitor<'a> for ObjectVisitor<'_, S> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(slot) = map.next_key_seed(KeySeed(self.0))? {
            match slot {
                Some(slot) => self.0.value(slot, map.next_value::<&'a RawValue>()?.get()),
                None => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }
}

struct KeySeed<'s, S>(&'s mut S);

impl<'a, S: KeySink<'a>> DeserializeSeed<'a> for KeySeed<'_, S> {
    type Value = Option<usize>;

    fn deserialize<D: serde::Deserializer<'a>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'a, S: KeySink<'a>> Visitor<'a> for KeySeed<'_, S> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<Self::Value, E> {
        Ok(self.0.key(key))
    }
}

/// Calls `visit` once with the key and the value's bytes of each member. The values need not be UTF-8. Returns false if
/// the record is not an object.
pub(super) fn each_raw_member<'a>(record: &'a [u8], visit: &mut dyn FnMut(&str, &'a [u8])) -> bool {
    if let Some(members) = str::from_utf8(record).ok().and_then(plain_members) {
        members.into_iter().for_each(|(key, value)| visit(key, value.as_bytes()));
        return true;
    }
    let mut text = masked_words(record).map_or(Cow::Borrowed(record), |masked| Cow::Owned(masked.bytes));
    if str::from_utf8(record).is_err() {
        // A key with such a byte is still an error.
        if scan_strictly(&text, &mut NoValues).is_err() {
            return false;
        }
        let mask = |chunk: Utf8Chunk<'_>| [chunk.valid().as_bytes(), &b"???"[..chunk.invalid().len()]].concat();
        text = Cow::Owned(text.utf8_chunks().flat_map(mask).collect());
    }
    let mut visit = |key: &str, value: &str| {
        let start = value.as_ptr().addr() - text.as_ptr().addr();
        visit(key, &record[start..start + value.len()]);
    };
    scan_strictly(&text, &mut Members { key: String::new(), visit: &mut visit }).is_ok()
}

/// Like [`each_raw_member`], but passes over the values that are not UTF-8.
pub(super) fn each_member<'a>(record: &'a [u8], visit: &mut dyn FnMut(&str, &'a str)) -> bool {
    each_raw_member(record, &mut |key, value| {
        if let Ok(value) = str::from_utf8(value) {
            visit(key, value);
        }
    })
}

struct NoValues;

impl KeySink<'_> for NoValues {
    fn key(&mut self, _key: &str) -> Option<usize> {
        None
    }

    fn value(&mut self, _slot: usize, _json: &str) {}
}

struct Members<'t, 'a> {
    key: String,
    visit: &'t mut dyn FnMut(&str, &'a str),
}

impl<'a> KeySink<'a> for Members<'_, 'a> {
    fn key(&mut self, key: &str) -> Option<usize> {
        key.clone_into(&mut self.key);
        Some(0)
    }

    fn value(&mut self, _slot: usize, json: &'a str) {
        (self.visit)(&self.key, json);
    }
}

#[cfg(test)]
mod tests {
    use super::{JsonCursor, KeySink, scan_object};
    use proptest::prelude::{any, prop_assert_eq, proptest};

    #[derive(Default)]
    struct Collect(Vec<String>, Vec<String>);

    impl<'a> KeySink<'a> for Collect {
        fn key(&mut self, key: &str) -> Option<usize> {
            self.0.push(key.to_string());
            (!key.starts_with('_')).then_some(self.0.len())
        }
        fn value(&mut self, slot: usize, json: &'a str) {
            self.1.push(format!("{slot}:{json}"));
        }
    }

    #[test]
    fn scanner_passes_json_values_on_as_raw_text() {
        let mut sink = Collect::default();
        scan_object(br#" {"a": 1.50 ,"\u0062":"x\"y","_c":[1,{}],"d":{"e":[]}, "f":-0} "#, &mut sink).unwrap();
        assert_eq!(sink.0, ["a", "b", "_c", "d", "f"]);
        assert_eq!(sink.1, ["1:1.50", r#"2:"x\"y""#, r#"4:{"e":[]}"#, "5:-0"]);
    }

    #[test]
    fn json_record_that_is_not_an_object_is_an_error() {
        let reason = |text: &[u8]| scan_object(text, &mut Collect::default()).unwrap_err().to_string();
        assert!(reason(b"[1]").contains("expected a JSON object"), "{}", reason(b"[1]"));
        assert_eq!(reason(br#"{"a":1"#), "EOF while parsing an object at byte 6");
        assert!(reason(br#"{"a":1} {}"#).starts_with("trailing characters"));
        assert!(reason(b"{\"a\":\"\xff\"}").contains("unicode"));
        assert!(reason(b"{\"a\":01}").len() < 100);
        let long = format!("\"{}\"", "x".repeat(100_000));
        assert!(reason(long.as_bytes()).len() < 300);
    }

    #[test]
    fn deep_nesting_does_not_overflow_stack() {
        let deep = format!("{{\"a\":{}{}}}", "[".repeat(300_000), "]".repeat(300_000));
        let mut sink = Collect::default();
        scan_object(deep.as_bytes(), &mut sink).unwrap();
        let unwanted = deep.replacen("\"a\"", "\"_\"", 1);
        scan_object(unwanted.as_bytes(), &mut sink).unwrap();
        assert_eq!(sink.1.len(), 1);
    }

    #[test]
    fn blank_lines_are_skipped() {
        let bytes = b"\n \t\r\n {\"a\":1} \r\n\n{}";
        let mut cursor = JsonCursor::new(bytes);
        let mut records = Vec::new();
        while let Some(range) = cursor.next_record() {
            records.push((&bytes[range.clone()], cursor.is_complete(range.end)));
        }
        assert_eq!(records, [(&b"{\"a\":1}"[..], true), (&b"{}"[..], false)]);
    }

    proptest! {
        #[test]
        fn plain_members_agree_with_serde_json(
            line in r#" ?\{( ?"(a|é|\\n)?" ?: ?(1|01|-1.5e3|null|NaN|"\\"é"|\[1, ?\{\}\]|\[1 2\]) ?,?){0,3}\}[ }\n]{0,2}"#
        ) {
            let (masked, mut expected) = (super::MaskedJson::new(line.as_bytes()), Vec::new());
            let mut visit = |key: &str, value: &str| {
                expected.push((key.to_owned(), masked.as_ref().map_or(value, |own| own.original(value)).to_owned()));
            };
            let text = masked.as_ref().map_or(line.as_bytes(), |own| &own.bytes);
            let parsed = super::scan_strictly(text, &mut super::Members { key: String::new(), visit: &mut visit });
            match super::plain_members(&line) {
                Some(members) => {
                    assert!(parsed.is_ok());
                    assert!(members.into_iter().eq(expected.iter().map(|(key, value)| (&**key, &**value))));
                }
                None => assert!(parsed.is_err() || line.contains(['\n', '\\'])),
            }
        }

        #[test]
        fn scanner_agrees_with_serde_json(bytes in proptest::collection::vec(any::<u8>(), 0..40), json_like in r#"[{}",:a1\[\]\\]{0,12}"#) {
            let _ = scan_object(&bytes, &mut Collect::default());
            let object = serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(&json_like);
            prop_assert_eq!(scan_object(json_like.as_bytes(), &mut Collect::default()).is_ok(), object.is_ok());
        }
    }
}
