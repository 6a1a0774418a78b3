//! Converts JSON documents to one object per line, without validating the objects.

use quipu_calc::table::json_syntax::append_compact;
use quipu_calc::table::standard_json;
use serde::de::IgnoredAny;
use std::collections::HashSet;
use std::io::{self, BufRead, Write};

/// The maximum number of bytes of a JSON key that are stored. A longer key is assumed not to be a column name.
const KEY_BYTES_MAX: usize = 256;
/// The maximum number of candidate keys for `--json-key` that an error message lists.
const KEYS_LISTED_MAX: usize = 10;

/// Where the rows are in a JSON file that does not have one object per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JsonRows {
    /// The rows are the elements of one array.
    Array,
    /// The rows are lines that end with a bare carriage return.
    Returns,
    /// The rows are objects that span several lines each.
    Objects,
    /// The rows are in an array under a key of the top-level object.
    Below {
        key: String,
        /// Whether the key was given with `--json-key` rather than detected.
        is_chosen: bool,
    },
}

/// The guess for a file that is one object with an array of objects. It may be an envelope around rows, or one row.
#[derive(Clone, Debug)]
pub(super) struct EnvelopeGuess {
    /// The key of the array.
    pub(super) key: String,
    /// Whether the array's elements are taken as the rows.
    pub(super) is_unwrapped: bool,
    pub(super) other_keys: Vec<String>,
    /// A key that the job uses, and that both the object and the array's elements have.
    pub(super) shared_key: Option<String>,
}

/// The keys at the start of a file that is one object with an array of objects.
struct DocumentKeys {
    /// The key of the first such array.
    key: String,
    others: Vec<String>,
    /// The keys of the array's elements, in lowercase.
    inner: HashSet<String>,
}

impl DocumentKeys {
    fn read(head: &[u8]) -> Option<Self> {
        let (mut first, mut is_in_rows, mut others, mut inner) = (None, false, Vec::new(), HashSet::new());
        walk_document(head, |walker, token, _| match token {
            Token::Colon if walker.depth == 1 => {
                others.push(walker.key());
                is_in_rows = false;
            }
            Token::Colon if walker.depth == 3 && is_in_rows => _ = inner.insert(walker.inner_key().to_lowercase()),
            _ if walker.begins_rows && first.is_none() => (first, is_in_rows) = (others.pop(), true),
            _ => {}
        })?;
        Some(Self { key: first?, others, inner })
    }
}

/// Visits the tokens of `head` that are not blank, each with the byte before it that is not blank. Returns `None` if
/// `head` has more than one JSON value.
fn walk_document(head: &[u8], mut visit: impl FnMut(&Walker, Token, u8)) -> Option<()> {
    let mut walker = Walker::default();
    for byte in head {
        let (was_over, previous) = (walker.is_over, walker.previous);
        match walker.step(*byte) {
            Token::Blank => {}
            _ if was_over => return None,
            token => visit(&walker, token, previous),
        }
    }
    Some(())
}

/// Returns whether the text is a JSON array of objects.
pub(super) fn is_json_array(head: &[u8]) -> bool {
    let mut characters = head.iter().filter(|byte| !byte.is_ascii_whitespace());
    characters.next() == Some(&b'[') && matches!(characters.next(), Some(b'{' | b']'))
}

/// Returns the first key with an empty array, if the text is a single object.
pub(super) fn empty_array_key(head: &[u8]) -> Option<String> {
    let mut key = None;
    walk_document(head.trim_ascii_start().starts_with(b"{").then_some(head)?, |walker, token, previous| {
        if (token, previous, walker.depth) == (Token::Close, b'[', 1) {
            key.get_or_insert_with(|| walker.key());
        }
    })?;
    key
}

/// Returns whether the text begins a single object that has an array under the key `""`.
fn has_array_under_empty_key(head: &[u8]) -> bool {
    let mut is_found = false;
    let walked = walk_document(head, |walker, token, _| {
        is_found |= (token, walker.previous, walker.depth) == (Token::Open, b'[', 2) && walker.key == b"\"\"";
    });
    walked.is_some() && is_found
}

/// Returns whether a lowercase extension declares one object per line.
pub(super) fn is_lines_extension(extension: &str) -> bool {
    matches!(extension, "ndjson" | "jsonl")
}

/// Returns whether the first object continues beyond its first line.
fn is_indented(head: &[u8]) -> bool {
    let mut lines = head.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    matches!(
        (lines.next(), lines.next()),
        (Some([b'{'] | [b'{', .., b'{' | b',']), Some([b'"', ..]))
            | (Some([b'{']), Some([b'}']))
            | (Some([b'{', .., b'[']), Some(_))
    )
}

/// Returns the text before the first line feed, without the blanks around it.
fn first_line(head: &[u8]) -> &[u8] {
    head.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii_end()
}

fn as_line_feed(byte: u8) -> u8 {
    if byte == b'\r' { b'\n' } else { byte }
}

impl JsonRows {
    /// Returns where the rows are with an empty `--json-key`: under that key if the document that begins with `head` has
    /// an array there, and otherwise at the top level.
    pub(super) fn for_empty_key(head: &[u8]) -> Option<Self> {
        if has_array_under_empty_key(head) {
            return Some(Self::Below { key: String::new(), is_chosen: true });
        }
        Self::detect(head, true, &|_| true).0
    }

    /// Detects where the rows are from `head`, the start of a file that begins with a JSON object. Returns `None` for
    /// ordinary NDJSON. An object on one line counts as a row if `is_lines` says that the file is NDJSON, or if
    /// `is_named` says that the job uses one of the object's keys. Also returns the guess, if the job does not decide.
    pub(super) fn detect(
        head: &[u8],
        is_lines: bool,
        is_named: &dyn Fn(&str) -> bool,
    ) -> (Option<Self>, Option<EnvelopeGuess>) {
        if first_line(head).contains(&b'\r') {
            // Within a value, a carriage return is only a blank.
            let is_one_value = serde_json::from_slice::<IgnoredAny>(&standard_json(first_line(head))).is_ok();
            let head: Vec<u8> = head.iter().map(|byte| as_line_feed(*byte)).collect();
            let (rows, guess) = Self::detect(&head, is_lines, is_named);
            return (rows.or((!is_one_value).then_some(Self::Returns)), guess);
        }
        let is_indented = is_indented(head);
        let whole_objects = is_indented.then_some(Self::Objects);
        let keys = if is_lines && !is_indented { None } else { DocumentKeys::read(head) };
        let Some(DocumentKeys { key, others, inner }) = keys else { return (whole_objects, None) };
        if is_named(&key) {
            let shared_key = inner.contains(&key.to_lowercase()).then(|| key.clone());
            let guess = EnvelopeGuess { key, is_unwrapped: false, other_keys: others, shared_key };
            return (whole_objects, Some(guess).filter(|guess| guess.shared_key.is_some()));
        }
        let (shared, outer): (Vec<_>, Vec<_>) =
            others.iter().filter(|key| is_named(key)).partition(|key| inner.contains(&key.to_lowercase()));
        if !is_indented && !outer.is_empty() {
            return (None, None);
        }
        let shared_key = shared.first().map(|key| (*key).clone());
        let is_unwrapped = is_indented || shared_key.is_none();
        let rows = is_unwrapped.then(|| Self::Below { key: key.clone(), is_chosen: false });
        (rows, Some(EnvelopeGuess { key, is_unwrapped, other_keys: others, shared_key }))
    }

    /// Copies the rows of `source` to `out` as NDJSON, one row per line.
    pub(super) fn write_lines(&self, mut source: impl BufRead, out: &mut impl Write) -> io::Result<()> {
        let (rows_depth, what) = match self {
            Self::Returns => return source.bytes().try_for_each(|byte| out.write_all(&[as_line_feed(byte?)])),
            Self::Objects => (0, "object"),
            Self::Array => (1, "array"),
            Self::Below { .. } => (2, "object"),
        };
        let (mut walker, mut is_in_rows, mut is_found) = (Walker::default(), rows_depth == 0, false);
        let (mut keys_with_rows, mut last, mut is_empty) = (Vec::new(), Token::Blank, false);
        let mut members = Vec::new();
        while let Some(byte) = io::Read::bytes(&mut source).next() {
            let (byte, before, was_over) = (byte?, walker.depth, walker.is_over);
            let (previous, token) = (walker.previous, walker.step(byte));
            let follows_blank = std::mem::replace(&mut last, token) == Token::Blank;
            if walker.begins_rows && keys_with_rows.len() < KEYS_LISTED_MAX {
                keys_with_rows.push(walker.key());
            }
            match token {
                Token::Blank => {}
                _ if was_over && rows_depth > 0 => {
                    let hint = if what == "object" { "; if each object is a row, give --json-key ''" } else { "" };
                    return Err(io::Error::other(format!("the file has data after the end of the JSON {what}{hint}")));
                }
                // These may be rows after a bracket that has closed their array too early.
                Token::Open if rows_depth == 2 && before == 1 && previous != b':' => {
                    return Err(io::Error::other("a value in the JSON object has no key; a bracket may be misplaced"));
                }
                // A page without rows may be `{}`, or have a null in place of the array.
                Token::Close if (before, previous) == (1, b'{') && rows_depth == 2 => is_empty = true,
                Token::Other if (before, previous, byte) == (1, b':', b'n') && rows_depth == 2 => {
                    is_empty |= matches!(self, Self::Below { key, .. } if *key == walker.key());
                }
                Token::Open if byte == b'[' && walker.depth == rows_depth => {
                    is_in_rows = !matches!(self, Self::Below { key, .. } if *key != walker.key());
                    if is_in_rows && std::mem::replace(&mut is_found, true) {
                        return Err(io::Error::other(format!("it has several arrays under {:?}", walker.key())));
                    }
                }
                _ if !is_in_rows => {}
                Token::Comma if before == rows_depth => out.write_all(b"\n")?,
                Token::Close if before == rows_depth && rows_depth > 0 => {
                    is_in_rows = false;
                    out.write_all(b"\n")?;
                }
                Token::Close if walker.depth == 0 => out.write_all(&[byte, b'\n'])?,
                // Without its comma, an element is still a row of its own.
                Token::Open if before == rows_depth && rows_depth > 0 && previous == b'}' => {
                    out.write_all(&[b'\n', byte])?;
                }
                // Keep a blank within a value, so that `1 2` remains an error.
                Token::Other if follows_blank && !b"[{,:".contains(&previous) => out.write_all(&[b' ', byte])?,
                _ => out.write_all(&[byte])?,
            }
            // The walker needs to see only the braces of a row, unless the row is irregular or crosses a buffer's end.
            if (token, byte, before) == (Token::Open, b'{', rows_depth)
                && is_in_rows
                && let Some(len) = append_compact(source.fill_buf()?, &mut members)
            {
                out.write_all(&members)?;
                members.clear();
                source.consume(len);
            }
        }
        let keys = keys_with_rows.join(", ");
        match self {
            _ if walker.depth > 0 => Err(io::Error::other(format!(
                "the JSON {what} has no end; the file is cut off, or a bracket or quote is missing"
            ))),
            Self::Below { key, .. } if !is_found && !is_empty => {
                let choice = if keys.is_empty() { String::new() } else { format!("; --json-key takes one of: {keys}") };
                Err(io::Error::other(format!("it has no array under {key:?}{choice}")))
            }
            Self::Below { is_chosen: false, .. } if keys_with_rows.len() > 1 => {
                Err(io::Error::other(format!("it has rows under several keys; --json-key takes one of: {keys}")))
            }
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    Blank,
    Open,
    Close,
    Comma,
    Colon,
    Other,
}

/// Follows the nesting of JSON byte by byte.
#[derive(Default)]
struct Walker {
    depth: u64,
    is_text: bool,
    is_escaped: bool,
    /// The last string at depth 1, with its quotes.
    key: Vec<u8>,
    /// The last string at depth 3, with its quotes.
    inner_key: Vec<u8>,
    /// The last byte outside strings that is not blank.
    previous: u8,
    /// Whether the last byte opened the first object in an array that is a value of the top-level object.
    begins_rows: bool,
    /// Whether the first top-level JSON value has ended.
    is_over: bool,
}

impl Walker {
    fn key(&self) -> String {
        serde_json::from_slice(&self.key).unwrap_or_default()
    }

    fn inner_key(&self) -> String {
        serde_json::from_slice(&self.inner_key).unwrap_or_default()
    }

    fn step(&mut self, byte: u8) -> Token {
        self.begins_rows = false;
        if self.is_text || byte == b'"' {
            if matches!(self.depth, 1 | 3) {
                let key = if self.depth == 1 { &mut self.key } else { &mut self.inner_key };
                if !self.is_text {
                    key.clear();
                }
                if key.len() < KEY_BYTES_MAX {
                    key.push(byte);
                }
            }
            self.is_text = !self.is_text || byte != b'"' || self.is_escaped;
            (self.is_escaped, self.previous) = (byte == b'\\' && !self.is_escaped, b'"');
            return Token::Other;
        }
        let token = match byte {
            b' ' | b'\t' | b'\n' | b'\r' => return Token::Blank,
            b'[' | b'{' => {
                self.begins_rows = self.depth == 2 && (self.previous, byte) == (b'[', b'{');
                self.depth += 1;
                Token::Open
            }
            b']' | b'}' => {
                self.depth = self.depth.saturating_sub(1);
                self.is_over |= self.depth == 0;
                Token::Close
            }
            b',' => Token::Comma,
            b':' => Token::Colon,
            _ => Token::Other,
        };
        self.previous = byte;
        token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_after_the_end_of_their_array_are_an_error() {
        let below = JsonRows::Below { key: "k".into(), is_chosen: false };
        for text in [r#"{"k":[{"a":1}],{"a":2}}"#, r#"{"k":[{"a":1}},{"a":2}]}"#, r#"{"k":[{"a":1}] [{"a":2}]}"#] {
            let error = below.write_lines(text.as_bytes(), &mut Vec::new()).unwrap_err();
            assert!(error.to_string().contains("has no key"), "{text}: {error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn rows_are_the_same_whatever_the_buffer_holds(
            rows in r#"(\{([ \n]{0,2}("a "|"\\"[}]"|"\n"|12|nul|:|,|\[ ?\]|\{"b" : 1 \}|\]|")){0,8}\s?\}[, \n]{0,2}){0,4}"#
        ) {
            let below = JsonRows::Below { key: "k".into(), is_chosen: false };
            let documents = [(JsonRows::Array, format!("[{rows}]")), (below, format!(r#"{{"k": [{rows}], "z": [{{ }}]}}"#))];
            for (layout, text) in documents.into_iter().chain([(JsonRows::Objects, rows.clone())]) {
                // No row fits into a buffer of one byte, except an empty one.
                let [bytewise, short, whole] = [1, 20, 4096].map(|capacity| {
                    let (source, mut out) = (io::BufReader::with_capacity(capacity, text.as_bytes()), Vec::new());
                    (layout.write_lines(source, &mut out).map_err(|error| error.to_string()), out)
                });
                assert_eq!(short, bytewise, "{text}");
                assert_eq!(whole, bytewise, "{text}");
            }
        }
    }
}
