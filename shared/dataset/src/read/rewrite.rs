//! Rewrites CSV from a dialect that workers cannot read into standard CSV.

use super::dialect::{Dialect, Quote};
use quipu_calc::render::end_csv_record;
use quipu_calc::render::record::{csv_line, write_field};
use quipu_calc::table::cell::{CellKind, classify, trim};
use quipu_calc::table::{RECORD_BYTES_MAX, TextLayout, joins_rows};
use std::collections::VecDeque;
use std::io::{self, BufRead, Write};

/// Rewrites the records of `source`, which starts at the header, as standard CSV, applying the `dialect` options and
/// the detected `layout`.
pub(super) fn rewrite(
    dialect: &Dialect,
    layout: TextLayout,
    source: &mut dyn BufRead,
    out: &mut dyn Write,
) -> io::Result<()> {
    let delimiter = layout.delimiter;
    let quote = dialect.quote.map_or(Some(b'"'), |Quote(quote)| quote);
    let syntax = Syntax { delimiter, quote, comment: dialect.comment, skips_blanks: layout.has_padded_quotes };
    let mut record = Record::default();
    let mut next = |record: &mut Record| syntax.read(source, record).inspect(|_| record.cut(layout.width));
    if !next(&mut record)? {
        return Ok(());
    }
    let names = column_names(dialect, record.ends.len())?;
    let columns = names.as_ref().map_or(record.ends.len(), Vec::len);
    out.write_all(&match &names {
        Some(names) => csv_line(names, delimiter),
        None => csv_line(record.cells().map(|(cell, _)| cell), delimiter),
    })?;
    let (mut has_row, mut held, mut line) = (names.is_some() || next(&mut record)?, VecDeque::new(), Vec::new());
    while has_row {
        line.clear();
        write_row(dialect, &record, columns, delimiter, &mut line);
        held.push_back(std::mem::take(&mut line));
        if let Some(oldest) = (held.len() > usize::from(dialect.skip_footer)).then(|| held.pop_front()).flatten() {
            out.write_all(&oldest)?;
            line = oldest;
        }
        has_row = next(&mut record)?;
    }
    Ok(())
}

/// Returns the column names from `--names`, or `c1`, `c2` and so on for `--no-header`. Returns `None` if the file has a
/// header.
fn column_names(dialect: &Dialect, cells: usize) -> io::Result<Option<Vec<String>>> {
    match dialect.names.len() {
        0 if dialect.no_header => Ok(Some((1..=cells).map(|number| format!("c{number}")).collect())),
        0 => Ok(None),
        names if names == cells || (dialect.pad && names > cells) => Ok(Some(dialect.names.clone())),
        names => Err(io::Error::other(format!("--names has {names} names, but the first row has {cells} cells"))),
    }
}

fn write_row(dialect: &Dialect, record: &Record, columns: usize, delimiter: u8, line: &mut Vec<u8>) {
    for (index, (cell, is_quoted)) in record.cells().enumerate() {
        let text = cell.trim_ascii();
        if text.is_empty() || dialect.null.iter().any(|null| null.as_bytes() == text) {
            write_field(line, index, b"", delimiter);
        } else if is_quoted && matches!(classify(cell), CellKind::Int | CellKind::Float) {
            // Keep the quotes around a number, because they tell type inference that the value may be text.
            write_field(line, index, b"", delimiter);
            line.extend(b"\"".iter().chain(cell).chain(b"\""));
        } else {
            write_field(line, index, cell, delimiter);
        }
    }
    if dialect.pad {
        (record.ends.len()..columns).for_each(|index| write_field(line, index, b"", delimiter));
    }
    end_csv_record(line, 0, delimiter);
}

#[derive(Default)]
struct Record {
    /// The text of all cells.
    text: Vec<u8>,
    /// For each cell, its end offset in `text` and whether it was quoted.
    ends: Vec<(u32, bool)>,
}

impl Record {
    fn cells(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let starts = std::iter::once(0).chain(self.ends.iter().map(|(end, _)| *end));
        starts.zip(&self.ends).map(|(start, (end, is_quoted))| (&self.text[start as usize..*end as usize], *is_quoted))
    }

    /// Returns the text that has been read so far for the current, unfinished cell.
    fn open_cell(&self) -> &[u8] {
        &self.text[self.ends.last().map_or(0, |(end, _)| *end as usize)..]
    }

    /// Drops the cells beyond `width`, if they are all blank.
    fn cut(&mut self, width: Option<usize>) {
        if let Some(width) = width.filter(|width| self.cells().skip(*width).all(|(cell, _)| trim(cell).is_empty())) {
            self.ends.truncate(width);
        }
    }

    /// Ends the last cell. Returns false, and clears the record, if it has only blanks and delimiters.
    fn finish(&mut self, is_quoted: bool) -> bool {
        self.ends.push((self.text.len() as u32, is_quoted));
        let has_content = !trim(&self.text).is_empty() || self.ends.iter().any(|(_, is_quoted)| *is_quoted);
        if !has_content {
            self.text.clear();
            self.ends.clear();
        }
        has_content
    }
}

struct Syntax {
    delimiter: u8,
    quote: Option<u8>,
    comment: Option<u8>,
    /// Whether spaces at the start of a field are dropped, so that a quote after them opens the field.
    skips_blanks: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    FieldStart,
    Plain,
    Quoted,
    /// The state after a quote inside a quoted field. That quote closes the field unless another quote follows.
    Closed,
    Comment,
}

impl Syntax {
    /// Reads the next record into `record`. Returns false at the end of the input.
    fn read(&self, source: &mut dyn BufRead, record: &mut Record) -> io::Result<bool> {
        record.text.clear();
        record.ends.clear();
        let (mut state, mut is_quoted, mut spans_rows) = (State::FieldStart, false, false);
        loop {
            let bytes = source.fill_buf()?;
            if bytes.is_empty() && state != State::Quoted {
                return Ok(record.finish(is_quoted));
            }
            if bytes.is_empty() {
                return Err(io::Error::other("a quote is opened and never closed; --quote none takes quotes as text"));
            }
            if (record.text.len() + record.ends.len()) as u64 > RECORD_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "a row has no end within {RECORD_BYTES_MAX} bytes; is a quote never closed? --quote none takes quotes as text"
                )));
            }
            for (at, byte) in bytes.iter().copied().enumerate() {
                let is_quote = Some(byte) == self.quote;
                state = match state {
                    State::Quoted if is_quote => State::Closed,
                    State::Quoted | State::Closed if is_quote || state == State::Quoted => {
                        record.text.push(byte);
                        State::Quoted
                    }
                    _ if matches!(byte, b'\n' | b'\r') => {
                        if record.finish(is_quoted) {
                            source.consume(at + 1);
                            return Ok(true);
                        }
                        State::FieldStart
                    }
                    State::Comment => State::Comment,
                    State::FieldStart if record.ends.is_empty() && Some(byte) == self.comment => State::Comment,
                    _ if byte == self.delimiter => {
                        record.ends.push((record.text.len() as u32, std::mem::take(&mut is_quoted)));
                        State::FieldStart
                    }
                    State::FieldStart if is_quote => {
                        is_quoted = true;
                        State::Quoted
                    }
                    State::FieldStart if byte == b' ' && self.skips_blanks => State::FieldStart,
                    _ => {
                        spans_rows = match state {
                            State::Closed => joins_rows(record.open_cell(), self.delimiter),
                            _ => spans_rows && state == State::Plain,
                        };
                        if spans_rows && !b" \t".contains(&byte) {
                            return Err(io::Error::other(
                                "a quote opens a cell and is closed within a later row; --quote none takes quotes as text",
                            ));
                        }
                        record.text.push(byte);
                        State::Plain
                    }
                };
            }
            let read = bytes.len();
            source.consume(read);
        }
    }
}
