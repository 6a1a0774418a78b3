//! Reads formulas from a file: one on each line.

use crate::output::eval::Item;
use quipu_calc::render::EvalFailure;
use quipu_spec::error::Code;
use std::io::{self, BufRead};

/// Maximum length of a line, so that a file without line breaks does not exhaust memory. The cluster's limit for a
/// formula is far lower.
const LINE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of formulas per job.
const JOB_FORMULAS_MAX: usize = 250_000;
/// Total formula bytes after which no more formulas are added to a job. Encoded as JSON, the formulas then stay below
/// the default `limits.request_bytes_max` of 16 MiB, even if every other character is a quote.
const JOB_BYTES_MAX: usize = 6 << 20;

pub(crate) struct FormulaReader<R> {
    lines: R,
    at_start: bool,
}

impl<R: BufRead> FormulaReader<R> {
    pub(crate) fn new(lines: R) -> Self {
        Self { lines, at_start: true }
    }

    /// Returns the formulas for the next job. The list is empty at the end of the file.
    pub(crate) fn next_job(&mut self) -> io::Result<Vec<Item>> {
        let (mut items, mut bytes) = (Vec::new(), 0);
        while items.len() < JOB_FORMULAS_MAX && bytes < JOB_BYTES_MAX {
            let Some(line) = self.next_line()? else { break };
            match line {
                FormulaLine::TooLong => items.push(unreadable(
                    Code::FormulaTooLong,
                    format!("the line is longer than {LINE_BYTES_MAX} bytes; write one formula per line"),
                )),
                FormulaLine::Whole(line) => match String::from_utf8(line) {
                    Ok(line) if line.trim().is_empty() => {}
                    Ok(line) => {
                        bytes += line.len();
                        items.push(Item::Formula(line));
                    }
                    Err(error) => {
                        let at = error.utf8_error().valid_up_to();
                        items.push(unreadable(
                            Code::InvalidUtf8,
                            format!("the line is not UTF-8: byte {} is invalid", at + 1),
                        ));
                    }
                },
            }
        }
        Ok(items)
    }

    /// Reads a line without its terminator (LF or CRLF).
    fn next_line(&mut self) -> io::Result<Option<FormulaLine>> {
        let (mut line, mut too_long, mut any) = (Vec::new(), false, false);
        loop {
            let buffer = match self.lines.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                buffer => buffer?,
            };
            if buffer.is_empty() {
                break;
            }
            any = true;
            let end = buffer.iter().position(|b| *b == b'\n');
            let chunk = &buffer[..end.unwrap_or(buffer.len())];
            too_long |= line.len() + chunk.len() > LINE_BYTES_MAX;
            if !too_long {
                line.extend_from_slice(chunk);
            }
            let used = chunk.len() + usize::from(end.is_some());
            self.lines.consume(used);
            if end.is_some() {
                break;
            }
        }
        if !any {
            return Ok(None);
        }
        if std::mem::take(&mut self.at_start) && line.starts_with(b"\xef\xbb\xbf") {
            line.drain(..3);
        }
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        Ok(Some(if too_long { FormulaLine::TooLong } else { FormulaLine::Whole(line) }))
    }
}

enum FormulaLine {
    Whole(Vec<u8>),
    TooLong,
}

fn unreadable(code: Code, message: String) -> Item {
    Item::Unreadable(EvalFailure { code: code.into(), message, line: None, column: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Vec<Item> {
        // A small buffer makes lines span several reads.
        FormulaReader::new(io::BufReader::with_capacity(3, bytes)).next_job().unwrap()
    }

    fn formulas(bytes: &[u8]) -> Vec<String> {
        read(bytes)
            .into_iter()
            .map(|item| match item {
                Item::Formula(text) => text,
                Item::Unreadable(error) => format!("<{}>", error.code),
            })
            .collect()
    }

    #[test]
    fn reader_yields_only_non_blank_lines() {
        assert_eq!(formulas(b"\xef\xbb\xbf1+1\r\n\n  \t\r\n2 \n3"), ["1+1", "2 ", "3"]);
        assert_eq!(formulas(b""), Vec::<String>::new());
        assert_eq!(formulas(b"\n\n"), Vec::<String>::new());
    }

    #[test]
    fn unreadable_line_does_not_affect_others() {
        assert_eq!(formulas(b"1\n\xff\xfe\n2\n"), ["1", "<invalid_utf8>", "2"]);
        let mut long = vec![b'1'; LINE_BYTES_MAX + 1];
        long.extend_from_slice(b"\n2\n");
        assert_eq!(formulas(&long), ["<formula_too_long>", "2"]);
    }

    #[test]
    fn line_at_length_limit_is_accepted() {
        let long = vec![b'1'; LINE_BYTES_MAX];
        let items = FormulaReader::new(&long[..]).next_job().unwrap();
        assert!(matches!(&items[..], [Item::Formula(f)] if f.len() == LINE_BYTES_MAX));
    }

    #[test]
    fn many_formulas_are_split_into_jobs() {
        let text = "1\n".repeat(JOB_FORMULAS_MAX + 5);
        let mut reader = FormulaReader::new(text.as_bytes());
        let sizes: Vec<_> = (0..3).map(|_| reader.next_job().unwrap().len()).collect();
        assert_eq!(sizes, [JOB_FORMULAS_MAX, 5, 0]);
    }
}
