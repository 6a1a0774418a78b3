//! Rewrites CSV from a dialect that workers cannot read into standard CSV.
//!
//! Every byte that no option concerns is copied. The copy therefore has the same values, malformed rows and line numbers
//! as the file, unless a header is added or is far from the start.

use super::dialect::{Dialect, HEAD_BYTES, Quote};
use super::requote::StandardQuotes;
use memchr::memmem::Finder;
use quipu_calc::render::record::csv_line;
use quipu_calc::table::cell::trim;
use quipu_calc::table::{ChunkMarks, CsvCursor, CsvRecord, Field, RECORD_BYTES_MAX, TextLayout, is_blank_line};
use std::collections::VecDeque;
use std::io::{self, BufRead, Read, Write};
use std::ops::Range;

/// The number of bytes that are read at once.
const CHUNK_BYTES: usize = 256 << 10;

/// Rewrites the records of `source`, which starts at the header, as standard CSV, applying the `dialect` options and
/// the detected `layout`.
pub(super) fn rewrite(
    dialect: &Dialect,
    layout: TextLayout,
    source: &mut dyn BufRead,
    out: &mut dyn Write,
) -> io::Result<()> {
    let quote = dialect.quote.map_or(Some(b'"'), |Quote(quote)| quote);
    let editor = RecordEditor::new(dialect, &layout);
    if quote == Some(b'"') && !layout.has_padded_quotes {
        return editor.copy(source, CHUNK_BYTES, out);
    }
    editor.copy(&mut StandardQuotes::new(source, quote, dialect.comment, &layout), CHUNK_BYTES, out)
}

/// Applies the options to records with standard quotes.
struct RecordEditor<'a> {
    dialect: &'a Dialect,
    layout: &'a TextLayout,
    /// The cells that are null.
    nulls: Vec<String>,
    /// For each byte, whether a cell that begins with it, after any quote, may be null.
    null_starts: [bool; 256],
    /// The number of columns, once the first record is read.
    columns: Option<usize>,
    /// The output that is not written yet.
    text: Vec<u8>,
    /// The offset in the input up to which `text` accounts for it.
    copied: usize,
    /// The offsets in `text` of the latest rows, as many as `--skip-footer` drops.
    footer: VecDeque<usize>,
}

impl<'a> RecordEditor<'a> {
    fn new(dialect: &'a Dialect, layout: &'a TextLayout) -> Self {
        // `--null` splits its values at commas, so a number with a decimal comma can be given with a point.
        let numbers = dialect.null.iter().filter(|null| null.parse::<f64>().is_ok());
        let has_commas = dialect.numbers().is_some_and(|format| format.decimal == b',');
        let localised = numbers.filter(|null| has_commas && null.contains('.')).map(|null| null.replace('.', ","));
        let nulls = Vec::from_iter(dialect.null.iter().cloned().chain(localised));
        let null_starts = std::array::from_fn(|byte| {
            let is_dropped = byte == usize::from(b'"') || (byte as u8).is_ascii_whitespace();
            nulls.iter().any(|null| is_dropped || null.bytes().next() == Some(byte as u8))
        });
        Self {
            dialect,
            layout,
            nulls,
            null_starts,
            columns: None,
            text: Vec::new(),
            copied: 0,
            footer: VecDeque::new(),
        }
    }

    fn copy(mut self, source: &mut dyn Read, chunk_bytes: usize, out: &mut dyn Write) -> io::Result<()> {
        let (mut input, mut marks) = (Vec::new(), ChunkMarks::default());
        loop {
            // A long record is scanned again after each read, so the reads grow with it.
            let wanted = chunk_bytes.max(input.len());
            let is_last = source.take(wanted as u64).read_to_end(&mut input)? < wanted;
            let searches = !is_last && self.edits_only_nulls() && {
                marks.scan(&input, self.layout.delimiter);
                !marks.may_have_stray_quote
            };
            let used = if searches { self.edit_nulls(&input, &marks)? } else { self.edit(&input, is_last)? };
            input.drain(..used);
            let is_before_header = self.columns.is_none() && !is_last;
            let ready = self.footer.front().copied().unwrap_or(if is_before_header { 0 } else { self.text.len() });
            out.write_all(&self.text[..ready])?;
            if is_last {
                return Ok(());
            }
            self.text.drain(..ready);
            self.footer.iter_mut().for_each(|start| *start -= ready);
            if input.len().max(self.text.len() / self.footer.len().max(1)) as u64 > RECORD_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "a row has no end within {RECORD_BYTES_MAX} bytes; is a quote never closed? --quote none takes quotes as text"
                )));
            }
        }
    }

    /// Returns whether the remaining records change only where their bytes contain one of the `nulls`.
    fn edits_only_nulls(&self) -> bool {
        let Dialect { comment, pad, skip_footer, .. } = *self.dialect;
        self.columns.is_some()
            && (comment, pad, skip_footer, self.layout.width) == (None, false, 0, None)
            && self.nulls.iter().all(|null| !null.is_empty() && !null.contains('"'))
    }

    /// Like [`Self::edit`], but searches for the `nulls` instead of splitting every record.
    fn edit_nulls(&mut self, input: &[u8], marks: &ChunkMarks) -> io::Result<usize> {
        let (input, delimiter) = (&input[..marks.lines_end()], self.layout.delimiter);
        let find = |finder: &Finder<'_>, from: usize| finder.find(&input[from..]).map_or(input.len(), |at| from + at);
        let finders = self.nulls.iter().map(|null| Finder::new(null).into_owned());
        let mut matches = Vec::from_iter(finders.map(|finder| (find(&finder, 0), finder)));
        let mut fields = Vec::new();
        self.copied = 0;
        while let Some(position) = matches.iter().map(|(at, _)| *at).min().filter(|at| *at < input.len()) {
            let field = marks.field_at(position);
            let Range { start, mut end } = field.range();
            let filled = input[..start].iter().rposition(|byte| ![b' ', b'\t', delimiter].contains(byte));
            if filled.is_none_or(|before| is_line_end(&input[before])) {
                // Only blanks precede the field, so the whole line may become blank.
                let start = filled.map_or(0, |before| before + 1);
                fields.clear();
                fields.push(marks.field_at(start));
                end = fields[0].range().end;
                while input[end] == delimiter {
                    fields.push(marks.field_at(end + 1));
                    end = fields[fields.len() - 1].range().end;
                }
                if !is_blank_line(&input[start..end], delimiter) {
                    let record =
                        CsvRecord { range: start..end, fields: fields.len(), unclosed: false, is_joined: false };
                    self.add(input, &record, &fields)?;
                }
            } else if self.is_null_text(input, field) {
                self.replace(input, field.range(), b"");
            }
            for (at, finder) in matches.iter_mut().filter(|(at, _)| *at <= end) {
                *at = find(finder, end + 1);
            }
        }
        self.replace(input, input.len()..input.len(), b"");
        Ok(input.len())
    }

    /// Converts the complete lines of `input`, and returns their length.
    fn edit(&mut self, input: &[u8], is_last: bool) -> io::Result<usize> {
        let (mut rest, mut fields) = (input, Vec::new());
        let mut cursor = CsvCursor::new(rest, self.layout.delimiter);
        let fields_max = if self.layout.width.is_some() || !self.dialect.null.is_empty() { usize::MAX } else { 0 };
        let mut read = 0;
        self.copied = 0;
        let end = loop {
            let Some(record) = cursor.next_record(&mut fields, fields_max) else {
                // The blanks and delimiters after the last line may begin a record.
                let line_start = rest.iter().rposition(is_line_end).map_or(0, |end| end + 1);
                break if is_last { rest.len() } else { line_start.max(read) };
            };
            let (start, is_comment) = (record.range.start, Some(rest[record.range.start]) == self.dialect.comment);
            let line_end = || rest[start..].iter().position(is_line_end).map_or(rest.len(), |length| start + length);
            read = if is_comment { line_end() } else { record.range.end };
            if read == rest.len() && !is_last {
                break start;
            }
            if !is_comment {
                self.add(rest, &record, &fields)?;
                continue;
            }
            self.replace(rest, start..read, b"");
            if read != record.range.end {
                // The cursor has taken a quote in the comment for the start of a cell.
                (rest, self.copied, read) = (&rest[read..], 0, 0);
                cursor = CsvCursor::new(rest, self.layout.delimiter);
            }
        };
        self.replace(rest, end..end, b"");
        Ok(input.len() - rest.len() + end)
    }

    /// Copies `input` up to `range`, and writes `text` in place of that range.
    fn replace(&mut self, input: &[u8], range: Range<usize>, text: &[u8]) {
        self.text.extend_from_slice(&input[self.copied..range.start]);
        self.text.extend_from_slice(text);
        self.copied = range.end;
        // The header must be in the first bytes of the copy, so a long run of empty lines before it is omitted.
        if self.columns.is_none() && self.text.len() > HEAD_BYTES {
            self.text.clear();
        }
    }

    #[inline(always)]
    fn is_null(&self, input: &[u8], field: Field) -> bool {
        let may_be_null = match field.raw(input) {
            [b'"', first, ..] | [first, ..] => self.null_starts[usize::from(*first)],
            [] => false,
        };
        may_be_null && self.is_null_text(input, field)
    }

    #[inline(never)]
    fn is_null_text(&self, input: &[u8], field: Field) -> bool {
        let text = field.text(input);
        self.nulls.iter().any(|null| null.as_bytes() == text.trim_ascii())
    }

    /// Applies the options to a record of `input`.
    fn add(&mut self, input: &[u8], record: &CsvRecord, mut fields: &[Field]) -> io::Result<()> {
        let (dialect, delimiter, Range { start, end }) = (self.dialect, self.layout.delimiter, record.range.clone());
        let (mut cells, mut kept_end) = (record.fields, end);
        let is_blank = |field: &Field| trim(&field.text(input)).is_empty();
        if let Some((kept, extra)) = self.layout.width.and_then(|width| fields.split_at_checked(width))
            && let Some(last) = kept.last()
            && extra.iter().all(is_blank)
        {
            (fields, cells, kept_end) = (kept, kept.len(), last.range().end);
        }
        let mut is_row = true;
        if self.columns.is_none() {
            let names = column_names(dialect, cells)?;
            self.replace(input, start..start, b"");
            self.text.extend(names.iter().flat_map(|names| csv_line(names, delimiter)));
            (self.columns, is_row) = (Some(names.as_ref().map_or(cells, Vec::len)), names.is_some());
        }
        if (record.unclosed || record.is_joined) && input[start..end].trim_ascii_end().iter().any(is_line_end) {
            // A stray quote has joined rows to the footer. The reader must see this record, and report it.
            self.footer.clear();
        } else if is_row && dialect.skip_footer > 0 {
            self.footer.push_back(self.text.len() + start - self.copied);
            self.footer.drain(..self.footer.len().saturating_sub(dialect.skip_footer.into()));
        }
        if record.unclosed {
            return Ok(());
        }
        let is_null = |editor: &Self, field: &Field| is_row && editor.is_null(input, *field);
        // A line of only blanks and delimiters would be no row, so its first cell gets quotes.
        if let [first, others @ ..] = fields
            && fields.iter().all(|field| is_null(self, field) || trim(field.raw(input)).is_empty())
        {
            let text = if is_null(self, first) { &[] } else { first.raw(input) };
            self.replace(input, first.range(), &[b"\"", text, b"\""].concat());
            fields = others;
        }
        for field in fields {
            if is_null(self, field) {
                self.replace(input, field.range(), b"");
            }
        }
        let padding = if dialect.pad { self.columns.unwrap_or(0).saturating_sub(cells) } else { 0 };
        if padding > 0 || kept_end < end {
            self.replace(input, kept_end..end, b"");
            self.text.resize(self.text.len() + padding, delimiter);
        }
        Ok(())
    }
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::proptest;

    fn edited(dialect: &Dialect, text: &str, chunk_bytes: usize) -> String {
        let (layout, mut out) = (&TextLayout { delimiter: b',', ..TextLayout::default() }, Vec::new());
        RecordEditor::new(dialect, layout).copy(&mut text.as_bytes(), chunk_bytes, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    proptest! {
        #[test]
        fn options_without_effect_copy_every_byte(text in "[a,\" \r\n]{0,60}", chunk_bytes in 1..70_usize) {
            let dialect = Dialect { null: vec!["NA".into()], comment: Some(b'#'), ..Dialect::default() };
            assert_eq!(edited(&dialect, &text, chunk_bytes), text);
        }

        #[test]
        fn search_finds_the_nulls_of_split_records(
            text in "((|n|nn|-|a|an|a-|\"n\"|\" - \"|\"a,n\n\"|\"n\"\"\"|\"n\"n| n| ){1,2}(,|,|\n|\r\n)){0,90}",
            null in proptest::sample::subsequence(&["n", "-", "nn", "a,n", " ", ","], 0..4),
            chunk_bytes in 1..150_usize,
            no_header: bool,
        ) {
            let dialect = Dialect { null: null.into_iter().map(Into::into).collect(), no_header, ..Dialect::default() };
            assert_eq!(edited(&dialect, &text, chunk_bytes), edited(&dialect, &text, CHUNK_BYTES));
        }

        #[test]
        fn copy_does_not_depend_on_the_chunks(
            text in "[an#,,\" \r\n\n]{0,60}", chunk_bytes in 1..20_usize, skip_footer in 0..3_u8, no_header: bool,
        ) {
            let (null, comment) = (vec!["n".into()], Some(b'#'));
            let dialect = Dialect { null, comment, pad: true, skip_footer, no_header, ..Dialect::default() };
            assert_eq!(edited(&dialect, &text, chunk_bytes), edited(&dialect, &text, CHUNK_BYTES));
        }
    }
}
