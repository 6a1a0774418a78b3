//! Formula errors, each with a stable code and a message.

pub use quipu_spec::error::Code as ErrorCode;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Bytes of hostile text that a message may repeat.
const ECHO_BYTES_MAX: usize = 60;

/// An error of a formula, or of its evaluation in one row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}{}", place(self))]
pub struct FormulaError {
    /// For programs.
    pub code: ErrorCode,
    /// For people: names the input and the fix.
    pub message: String,
    /// Line of the place, from 1; `None` where the place is not known.
    pub line: Option<u32>,
    /// Column of the place in characters, from 1.
    pub column: Option<u32>,
    /// Bytes of the formula's text that the error is about; empty at the end of the text.
    pub range: Option<Range<usize>>,
}

/// The place as the end of a message.
fn place(error: &FormulaError) -> String {
    match (error.line, error.column) {
        (Some(1), Some(column)) => format!(" (at character {column})"),
        (Some(line), Some(column)) => format!(" (at line {line}, character {column})"),
        _ => String::new(),
    }
}

impl FormulaError {
    /// An error whose place is not known.
    pub(super) fn new(code: ErrorCode, message: String) -> Self {
        Self { code, message, line: None, column: None, range: None }
    }

    /// An error at the character of `text` that begins at a byte.
    pub(super) fn at(code: ErrorCode, message: String, text: &str, byte: usize) -> Self {
        let length = text.get(byte..).and_then(|rest| rest.chars().next()).map_or(0, char::len_utf8);
        Self::new(code, message).with_place(text, byte..byte + length)
    }

    /// The same error of a function that the formula calls: the message says where it is there.
    pub(super) fn in_function(self, name: &str) -> Self {
        Self::new(self.code, format!("in the function {}{}: {}", echo(name), place(&self), self.message))
    }

    pub(super) fn with_place(mut self, text: &str, range: Range<usize>) -> Self {
        let start = text.floor_char_boundary(range.start);
        let before = &text[..start];
        let line_start = before.rfind('\n').map_or(0, |at| at + 1);
        let line = before.bytes().filter(|&b| b == b'\n').count() + 1;
        let column = before[line_start..].chars().count() + 1;
        self.line = u32::try_from(line).ok();
        self.column = u32::try_from(column).ok();
        self.range = Some(start..range.end.clamp(start, text.len()));
        self
    }
}

/// Text of a user for use in a message: short, on one line, with nothing that a terminal would obey.
pub(super) fn echo(text: &str) -> String {
    let mut short = String::new();
    for character in text.chars() {
        let printable = if character.is_control() { '\u{fffd}' } else { character };
        if short.len() + printable.len_utf8() > ECHO_BYTES_MAX {
            short.push_str("...");
            break;
        }
        short.push(printable);
    }
    short
}
