//! JSON that is safe to print to a terminal.

pub(crate) use quipu_dataset::encode::{EscapingWriter, is_harmful};

use serde::Serialize;
use std::io::{self, Write};

/// Writes a value as JSON with indentation.
pub fn write_pretty_json(out: &mut dyn Write, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
    serde_json::to_writer_pretty(EscapingWriter::new(&mut *out), value)?;
    writeln!(out)
}

/// Writes a value as one line of JSON.
pub fn write_json_line(out: &mut dyn Write, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
    serde_json::to_writer(EscapingWriter::new(&mut *out), value)?;
    writeln!(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{202e}b\u{9b}2Jc\u{2066}\u{2069}\u{202a} é数→\u{2065}\u{7f}\u{200b}€ \u{a0}";

    #[test]
    fn escaped_json_round_trips() {
        let mut out = Vec::new();
        write_pretty_json(&mut out, &[HOSTILE]).unwrap();
        write_json_line(&mut out, &[HOSTILE]).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(!text.contains(is_harmful), "{text:?}");
        for line in serde_json::Deserializer::from_str(&text).into_iter::<Vec<String>>() {
            assert_eq!(line.unwrap(), [HOSTILE]);
        }
    }
}
