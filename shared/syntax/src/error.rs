//! Formula errors, each with a stable code and a message.

pub use quipu_spec::error::Code as ErrorCode;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Maximum bytes of untrusted text that a message quotes.
const ECHO_BYTES_MAX: usize = 60;

/// An error of a formula, or of its evaluation in one row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}{}", position_suffix(self))]
pub struct FormulaError {
    /// The stable, machine-readable code.
    pub code: ErrorCode,
    /// The human-readable message, which says what input is wrong and how to fix it.
    pub message: String,
    /// The 1-based line of the error, if known.
    pub line: Option<u32>,
    /// The 1-based column of the error, in characters.
    pub column: Option<u32>,
    /// The byte range of the error in the formula. An error at the end of the formula has an empty range.
    pub range: Option<Range<usize>>,
}

/// Formats the error's position as a suffix for its message.
fn position_suffix(error: &FormulaError) -> String {
    match (error.line, error.column) {
        (Some(1), Some(column)) => format!(" (at character {column})"),
        (Some(line), Some(column)) => format!(" (at line {line}, character {column})"),
        _ => String::new(),
    }
}

impl FormulaError {
    /// Creates an error without a position.
    pub fn new(code: ErrorCode, message: String) -> Self {
        Self { code, message, line: None, column: None, range: None }
    }

    /// Creates an error at the character of `text` that starts at the offset `byte`.
    pub fn at(code: ErrorCode, message: String, text: &str, byte: usize) -> Self {
        let length = text.get(byte..).and_then(|rest| rest.chars().next()).map_or(0, char::len_utf8);
        Self::new(code, message).with_span(text, byte..byte + length)
    }

    /// Attributes the error to the function `name`, and moves its position into the message.
    pub fn in_function(self, name: &str) -> Self {
        Self::new(self.code, format!("in the function {}{}: {}", echo(name), position_suffix(&self), self.message))
    }

    /// Sets the position to a byte range of `text`.
    pub fn with_span(mut self, text: &str, range: Range<usize>) -> Self {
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

/// Sanitises user text for a message: truncates it and replaces control characters, including line breaks.
pub fn echo(text: &str) -> String {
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
