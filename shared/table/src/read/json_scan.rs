//! Locates the wanted values in a JSON object, and skips the others after checking their syntax.
//!
//! The records of a file nearly always have their keys in the same order. The scanner remembers which key followed
//! which, so it recognises a key with one comparison, and neither decodes nor hashes it.
//!
//! It reports no errors. It declines each record that is invalid or unusual, and `serde_json` then parses that record.

use crate::{COLUMNS_MAX, Field, HEADER_BYTES_MAX};
use quipu_table_base::json_syntax::{skip_blanks, skip_string, skip_value};
use std::collections::HashMap;
use std::mem::replace;
use std::ops::Range;

/// Maximum nesting depth of a wanted value. Dotted names allow more.
const DEPTH_MAX: usize = 8;

/// What a reader needs of the values that have one name.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyUse {
    /// The index at which the value is stored, if it is wanted.
    pub(crate) slot: Option<usize>,
    /// The name's number among those in which a wanted value is nested, if it is one.
    pub(crate) outer: Option<usize>,
}

/// Returns the use of a dotted name, given whether it is nested. `None` declines the record.
type Resolve<'r> = &'r dyn Fn(&str, bool) -> Option<KeyUse>;

/// A key of an object or an index of an array, below one parent.
#[derive(Debug, Default)]
struct KnownKey {
    /// The text between the previous value and this key's value, such as `, "id": `.
    text: Vec<u8>,
    /// The first 16 bytes of `text`, and their mask.
    head: (u128, u128),
    /// The dotted name, with a final dot.
    path: String,
    usage: KeyUse,
    /// The key that followed this one most recently.
    next: Option<usize>,
    /// The most recent first key within this key's value.
    first: Option<usize>,
    children: HashMap<Vec<u8>, usize>,
}

impl KnownKey {
    #[inline(always)]
    fn begins(&self, rest: &[u8]) -> bool {
        match rest.first_chunk() {
            Some(head) if self.text.len() <= 16 => u128::from_le_bytes(*head) & self.head.1 == self.head.0,
            _ => rest.starts_with(&self.text),
        }
    }
}

#[derive(Debug)]
pub(crate) struct ObjectScanner<'a> {
    bytes: &'a [u8],
    /// The first entry stands for the record itself.
    keys: Vec<KnownKey>,
    key_bytes: usize,
    /// The JSON text of the last record's wanted values, by slot. A missing value is empty.
    pub(crate) values: Vec<Field>,
    /// The start of the current record.
    start: usize,
    /// The position of the most recent value of each [outer](KeyUse::outer) name.
    outer_positions: Vec<usize>,
}

impl<'a> ObjectScanner<'a> {
    pub(crate) fn new(bytes: &'a [u8], slots: usize, outer_names: usize) -> Self {
        let (keys, values) = (vec![KnownKey::default()], vec![Field::default(); slots]);
        Self { bytes, keys, key_bytes: 0, values, start: 0, outer_positions: vec![0; outer_names] }
    }

    /// Fills `values` from a record, whose encoding is not checked. Returns false if it declines the record.
    pub(crate) fn scan(&mut self, record: &Range<usize>, resolve: Resolve<'_>) -> bool {
        self.values.fill(Field::default());
        self.start = record.start;
        self.object(record.start, 0, 0, resolve) == Some(record.end)
    }

    /// Scans the object at `at`, which is the value of `parent`. Returns its end.
    fn object(&mut self, mut at: usize, parent: usize, depth: usize, resolve: Resolve<'_>) -> Option<usize> {
        let (bytes, mut previous, mut expected) = (self.bytes, None::<usize>, self.keys[parent].first);
        loop {
            let rest = bytes.get(at..)?;
            let key = match expected {
                Some(key) if self.keys[key].begins(rest) => key,
                _ => {
                    let sign = skip_blanks(bytes, at);
                    let start = match (previous, bytes.get(sign)?) {
                        (Some(_), b'}') => return Some(sign + 1),
                        (None, b'{') if bytes.get(sign + 1) == Some(&b'}') => return Some(sign + 2),
                        (Some(_), b',') | (None, b'{') => skip_blanks(bytes, sign + 1),
                        _ => return None,
                    };
                    let key = self.unexpected_key(at, start, parent, resolve)?;
                    match previous {
                        Some(previous) => self.keys[previous].next = Some(key),
                        None => self.keys[parent].first = Some(key),
                    }
                    key
                }
            };
            (previous, expected) = (Some(key), self.keys[key].next);
            at = self.value(skip_blanks(bytes, at + self.keys[key].text.len()), key, depth, resolve)?;
        }
    }

    /// Scans the array at `at`, which is the value of `parent`. Returns its end.
    #[inline(never)]
    fn array(&mut self, mut at: usize, parent: usize, depth: usize, resolve: Resolve<'_>) -> Option<usize> {
        if self.bytes.get(at + 1) == Some(&b']') {
            return Some(at + 2);
        }
        let (mut index, mut digits) = (0_usize, itoa::Buffer::new());
        loop {
            let name = digits.format(index);
            let known = self.keys[parent].children.get(name.as_bytes()).copied();
            let key = known.or_else(|| self.add(parent, name.as_bytes(), name, resolve))?;
            at = skip_blanks(self.bytes, self.value(skip_blanks(self.bytes, at + 1), key, depth, resolve)?);
            match self.bytes.get(at)? {
                b',' => index += 1,
                b']' => return Some(at + 1),
                _ => return None,
            }
        }
    }

    #[inline(always)]
    fn value(&mut self, at: usize, key: usize, depth: usize, resolve: Resolve<'_>) -> Option<usize> {
        // The general parser decides between two values of one name.
        let KeyUse { slot, outer } = self.keys[key].usage;
        let is_repeated = outer.is_some_and(|outer| replace(&mut self.outer_positions[outer], at) > self.start);
        let end = match outer.and_then(|_| self.bytes.get(at)) {
            Some(_) if depth == DEPTH_MAX || is_repeated => return None,
            Some(b'{') => self.object(at, key, depth + 1, resolve)?,
            Some(b'[') => self.array(at, key, depth + 1, resolve)?,
            _ => skip_value(self.bytes, at)?,
        };
        let is_first = slot.is_none_or(|slot| replace(&mut self.values[slot], (at..end).into()).is_empty());
        is_first.then_some(end)
    }

    /// Looks up or adds the key whose text begins at `at`, and whose opening quote is at `quote`.
    #[inline(never)]
    fn unexpected_key(&mut self, at: usize, quote: usize, parent: usize, resolve: Resolve<'_>) -> Option<usize> {
        let (bytes, end) = (self.bytes, skip_string(self.bytes, quote)?);
        let colon = skip_blanks(bytes, end);
        if *bytes.get(colon)? != b':' {
            return None;
        }
        let text = &bytes[at..skip_blanks(bytes, colon + 1)];
        let known = self.keys[parent].children.get(text).copied();
        known.or_else(|| self.add(parent, text, &serde_json::from_slice::<String>(&bytes[quote..end]).ok()?, resolve))
    }

    /// Adds a key, unless the known keys have reached the limits of a table's header.
    fn add(&mut self, parent: usize, text: &[u8], name: &str, resolve: Resolve<'_>) -> Option<usize> {
        let (key, key_bytes) = (self.keys.len(), self.key_bytes + text.len() + self.keys[parent].path.len());
        if key > COLUMNS_MAX || key_bytes > HEADER_BYTES_MAX {
            return None;
        }
        let name = self.keys[parent].path.clone() + name;
        let usage = resolve(&name, parent > 0)?;
        let head =
            text.iter().take(16).rfold((0, 0), |(head, mask), byte| (head << 8 | u128::from(*byte), mask << 8 | 0xff));
        self.keys.push(KnownKey { text: text.to_vec(), head, path: name + ".", usage, ..KnownKey::default() });
        self.keys[parent].children.insert(text.to_vec(), key);
        self.key_bytes = key_bytes;
        Some(key)
    }
}
