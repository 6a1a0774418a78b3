//! Rewrites CSV from a dialect that workers cannot read into standard CSV.

use super::dialect::{Dialect, Quote};
use quipu_calc::render::end_csv_record;
use quipu_calc::render::record::{csv_line, write_field};
use quipu_calc::table::cell::{CellKind, classify, trim};
use quipu_calc::table::{RECORD_BYTES_MAX, TextLayout};
use std::collections::VecDeque;
use std::io::{self, BufRead, Write};

/// Rewrites the records of `source`, which starts at the header, as standard CSV, applying the `dialect` options and
/// the detected `layout`. An empty line replaces each skipped one, so that rows keep their line numbers below a header.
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
    write_empty_lines(std::mem::take(&mut record.skipped_lines), out)?;
    out.write_all(&match &names {
        Some(names) => csv_line(names, delimiter),
        None => csv_line(record.cells().map(|(cell, _)| cell), delimiter),
    })?;
    let (mut has_row, mut held, mut line) = (names.is_some() || next(&mut record)?, VecDeque::new(), Vec::new());
    while has_row {
        line.clear();
        write_row(dialect, &record, columns, delimiter, &mut line);
        held.push_back((record.skipped_lines, std::mem::take(&mut line)));
        if let Some((skipped, oldest)) =
            (held.len() > usize::from(dialect.skip_footer)).then(|| held.pop_front()).flatten()
        {
            write_empty_lines(skipped, out)?;
            out.write_all(&oldest)?;
            line = oldest;
        }
        has_row = next(&mut record)?;
    }
    Ok(())
}

pub(super) fn write_empty_lines(count: u64, out: &mut dyn Write) -> io::Result<()> {
    (0..count).try_for_each(|_| out.write_all(b"\n"))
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
    for (index, (cell, quoted)) in record.cells().enumerate() {
        // Quotes tell type inference that a number may be text. Text after the closing quote gets a warning, or fails
        // its row, as it does in a file that is not rewritten.
        let keeps_quotes = |length: &usize| match cell.get(*length) {
            Some(next) => *next != b'"',
            None => matches!(classify(cell), CellKind::Int | CellKind::Float),
        };
        if dialect.null.iter().any(|null| null.as_bytes() == cell.trim_ascii()) {
            write_field(line, index, b"", delimiter);
        } else if let Some((inside, after)) = quoted.filter(keeps_quotes).map(|length| cell.split_at(length)) {
            write_field(line, index, b"", delimiter);
            line.push(b'"');
            for part in inside.split_inclusive(|byte| *byte == b'"') {
                line.extend(part.iter().chain(part.last().filter(|byte| **byte == b'"')));
            }
            line.extend(b"\"".iter().chain(after));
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
    /// For each cell, its end offset in `text`, and that of its quoted part if it has one.
    ends: Vec<(u32, Option<u32>)>,
    /// The number of empty lines and comments before the record.
    skipped_lines: u64,
    /// Whether the last line ended with a carriage return, to which a following line feed belongs.
    has_return: bool,
}

impl Record {
    /// Returns the text of each cell, and the length of its quoted part.
    fn cells(&self) -> impl Iterator<Item = (&[u8], Option<usize>)> {
        let starts = std::iter::once(0).chain(self.ends.iter().map(|(end, _)| *end));
        starts.zip(&self.ends).map(|(start, (end, quoted))| {
            (&self.text[start as usize..*end as usize], quoted.map(|end| (end - start) as usize))
        })
    }

    /// Drops the cells beyond `width`, if they are all blank.
    fn cut(&mut self, width: Option<usize>) {
        if let Some(width) = width.filter(|width| self.cells().skip(*width).all(|(cell, _)| trim(cell).is_empty())) {
            self.ends.truncate(width);
        }
    }

    /// Ends the last cell. Returns false, and clears the record, if it has only blanks and delimiters.
    fn finish(&mut self, quoted_end: Option<u32>) -> bool {
        self.ends.push((self.text.len() as u32, quoted_end));
        let has_content = !trim(&self.text).is_empty() || self.ends.iter().any(|(_, quoted)| quoted.is_some());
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
        record.skipped_lines = 0;
        let (mut state, mut quoted_end) = (State::FieldStart, None);
        loop {
            let bytes = source.fill_buf()?;
            if bytes.is_empty() && state != State::Quoted {
                return Ok(record.finish(quoted_end));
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
                let (is_quote, follows_return) = (Some(byte) == self.quote, record.has_return);
                record.has_return = byte == b'\r';
                state = match state {
                    State::Quoted if is_quote => {
                        quoted_end = Some(record.text.len() as u32);
                        State::Closed
                    }
                    State::Quoted | State::Closed if is_quote || state == State::Quoted => {
                        record.text.push(byte);
                        State::Quoted
                    }
                    _ if byte == b'\n' && follows_return => state,
                    _ if matches!(byte, b'\n' | b'\r') => {
                        if record.finish(quoted_end) {
                            source.consume(at + 1);
                            return Ok(true);
                        }
                        record.skipped_lines += 1;
                        State::FieldStart
                    }
                    State::Comment => State::Comment,
                    State::FieldStart if record.ends.is_empty() && Some(byte) == self.comment => State::Comment,
                    _ if byte == self.delimiter => {
                        record.ends.push((record.text.len() as u32, quoted_end.take()));
                        State::FieldStart
                    }
                    State::FieldStart if is_quote => State::Quoted,
                    State::FieldStart if byte == b' ' && self.skips_blanks => State::FieldStart,
                    _ => {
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
