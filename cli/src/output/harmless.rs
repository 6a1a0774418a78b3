//! Text of others for terminals. Names, labels and results may hold characters that a terminal obeys: control characters
//! (C0 and C1), and those that turn the direction of writing, so that a line reads as another one.

use serde::Serialize;
use std::borrow::Cow;
use std::io::{self, Write};

/// Whether a terminal obeys this character instead of showing it. Line breaks and tabs are no harm.
pub(crate) fn is_harmful(c: char) -> bool {
    (c.is_control() && c != '\n' && c != '\t') || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes harmful characters as `\uXXXX`: within JSON that is the same text.
pub(crate) struct Harmless<W> {
    out: W,
    /// The begun character at the end of what was written so far: two bytes at most, for all harmful ones have three.
    begun: Vec<u8>,
    is_on: bool,
}

impl<W: Write> Harmless<W> {
    pub(crate) fn new(out: W) -> Self {
        Self { out, begun: Vec::new(), is_on: true }
    }

    /// For bytes that somebody reads only where this is a terminal.
    pub(crate) fn only_if(is_terminal: bool, out: W) -> Self {
        Self { is_on: is_terminal, ..Self::new(out) }
    }
}

impl<W: Write> Write for Harmless<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_on {
            return self.out.write(bytes);
        }
        let text = match std::mem::take(&mut self.begun) {
            begun if begun.is_empty() => Cow::Borrowed(bytes),
            begun => Cow::Owned([begun.as_slice(), bytes].concat()),
        };
        let mut written = 0;
        let mut at = 0;
        while at < text.len() {
            let (harmful, length) = match text[at..] {
                [b'\n' | b'\t', ..] => (None, 1),
                [byte @ (..0x20 | 0x7f), ..] => (Some(u32::from(byte)), 1),
                [0xc2, byte @ 0x80..0xa0, ..] => (Some(u32::from(byte)), 2),
                [0xe2, second @ (0x80 | 0x81), third @ 0x80..0xc0, ..] => {
                    let c = 0x2000 | (u32::from(second & 0x3f) << 6) | u32::from(third & 0x3f);
                    (char::from_u32(c).filter(|c| is_harmful(*c)).map(u32::from), 3)
                }
                [0xc2] | [0xe2] | [0xe2, 0x80 | 0x81] => {
                    self.begun = text[at..].to_vec();
                    break;
                }
                _ => (None, 1),
            };
            if let Some(c) = harmful {
                self.out.write_all(&text[written..at])?;
                write!(self.out, "\\u{c:04x}")?;
                written = at + length;
            }
            at += length;
        }
        self.out.write_all(&text[written..at])?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes a value as JSON that is no harm to a terminal, on lines of its own.
pub(crate) fn write_pretty_json(out: &mut dyn Write, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
    serde_json::to_writer_pretty(Harmless::new(&mut *out), value)?;
    writeln!(out)
}

/// The same, on one line.
pub(crate) fn write_json_line(out: &mut dyn Write, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
    serde_json::to_writer(Harmless::new(&mut *out), value)?;
    writeln!(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{202e}b\u{9b}2Jc\u{2066}\u{2069}\u{202a} é数→\u{2065}\u{7f}\u{200b}€ \u{a0}";

    #[test]
    fn pieces_of_any_size_are_the_same_harmless_text() {
        for size in 1..HOSTILE.len() {
            let mut out = Vec::new();
            let mut harmless = Harmless::new(&mut out);
            for piece in HOSTILE.as_bytes().chunks(size) {
                harmless.write_all(piece).unwrap();
            }
            let text = String::from_utf8(out).unwrap();
            let expected = "a\\u202eb\\u009b2Jc\\u2066\\u2069\\u202a é数→\u{2065}\\u007f\u{200b}€ \u{a0}";
            assert_eq!(text, expected, "pieces of {size}");
        }
    }

    #[test]
    fn json_says_the_same_to_a_program() {
        let mut out = Vec::new();
        write_pretty_json(&mut out, &[HOSTILE]).unwrap();
        write_json_line(&mut out, &[HOSTILE]).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(!text.contains(is_harmful), "{text:?}");
        for line in serde_json::Deserializer::from_str(&text).into_iter::<Vec<String>>() {
            assert_eq!(line.unwrap(), [HOSTILE]);
        }
    }

    #[test]
    fn what_no_terminal_reads_is_as_it_was() {
        let mut out = Vec::new();
        Harmless::only_if(false, &mut out).write_all(HOSTILE.as_bytes()).unwrap();
        assert_eq!(out, HOSTILE.as_bytes());
    }
}
