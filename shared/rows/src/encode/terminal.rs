//! Makes untrusted text safe for terminals, which interpret control characters (C0 and C1) and bidirectional overrides
//! instead of showing them.

use std::borrow::Cow;
use std::io::{self, Write};

/// Returns whether `c` is a control character or bidirectional override that a terminal would interpret. Returns false
/// for line feeds and tabs.
pub fn is_harmful(c: char) -> bool {
    (c.is_control() && c != '\n' && c != '\t') || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces each character for which [`is_harmful`] is true with its `\u{XX}` escape.
pub fn sanitise(text: &str) -> Cow<'_, str> {
    if !text.contains(is_harmful) {
        return Cow::Borrowed(text);
    }
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_harmful(c) { safe.extend(c.escape_unicode()) } else { safe.push(c) }
    }
    Cow::Owned(safe)
}

/// A writer that escapes characters that a terminal would interpret as `\uXXXX`. Inside a JSON string, the escape
/// leaves the value unchanged.
pub struct EscapingWriter<W> {
    out: W,
    /// The first bytes, at most two, of a UTF-8 character that the last write left incomplete.
    partial: Vec<u8>,
    is_on: bool,
}

impl<W: Write> EscapingWriter<W> {
    /// Creates a writer that escapes what it writes to `out`.
    pub fn new(out: W) -> Self {
        Self { out, partial: Vec::new(), is_on: true }
    }

    /// Creates a writer that escapes only if `is_terminal` is true, and otherwise passes all bytes to `out` unchanged.
    pub fn only_if(is_terminal: bool, out: W) -> Self {
        Self { is_on: is_terminal, ..Self::new(out) }
    }
}

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_on {
            return self.out.write(bytes);
        }
        write_escaped(&mut self.partial, bytes, &mut self.out)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes `bytes` to `out` with harmful characters escaped. This function is not generic, so that its loop is compiled
/// with this crate's optimisation level.
fn write_escaped(partial: &mut Vec<u8>, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
    let text = match std::mem::take(partial) {
        start if start.is_empty() => Cow::Borrowed(bytes),
        start => Cow::Owned([start.as_slice(), bytes].concat()),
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
                *partial = text[at..].to_vec();
                break;
            }
            _ => (None, 1),
        };
        if let Some(c) = harmful {
            out.write_all(&text[written..at])?;
            write!(out, "\\u{c:04x}")?;
            written = at + length;
        }
        at += length;
    }
    out.write_all(&text[written..at])
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{202e}b\u{9b}2Jc\u{2066}\u{2069}\u{202a} é数→\u{2065}\u{7f}\u{200b}€ \u{a0}";

    #[test]
    fn escaping_does_not_depend_on_chunking() {
        for size in 1..HOSTILE.len() {
            let mut out = Vec::new();
            let mut harmless = EscapingWriter::new(&mut out);
            for chunk in HOSTILE.as_bytes().chunks(size) {
                harmless.write_all(chunk).unwrap();
            }
            let text = String::from_utf8(out).unwrap();
            let expected = "a\\u202eb\\u009b2Jc\\u2066\\u2069\\u202a é数→\u{2065}\\u007f\u{200b}€ \u{a0}";
            assert_eq!(text, expected, "chunks of {size} bytes");
        }
    }

    #[test]
    fn output_is_not_escaped_unless_it_goes_to_a_terminal() {
        let mut out = Vec::new();
        EscapingWriter::only_if(false, &mut out).write_all(HOSTILE.as_bytes()).unwrap();
        assert_eq!(out, HOSTILE.as_bytes());
    }
}
