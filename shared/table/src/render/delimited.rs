//! Rewrites CSV that Quipu has rendered: changes its delimiter, and finds or escapes cells that a spreadsheet would run
//! as formulas.

use super::write_csv_text;
use crate::CsvCursor;
use memchr::{memchr, memchr2, memmem, memrchr};
use quipu_spec::job::{JobKind, JobSpec, TableFormat};
use std::borrow::Cow;
use std::io::{self, Write};

/// The full-width forms of `=`, `+`, `-` and `@`, which spreadsheets accept in some locales.
const FULL_WIDTH_SIGNS: [&str; 4] = ["＝", "＋", "－", "＠"];
/// The first UTF-8 byte of every full-width sign.
const FULL_WIDTH_LEAD: u8 = 0xef;

/// Returns the delimiter of a job's CSV results: the input's delimiter if the job outputs the rows of a CSV table, and
/// otherwise a comma.
pub fn csv_delimiter(spec: &JobSpec) -> u8 {
    match &spec.kind {
        JobKind::Map { schema, .. } if schema.format == TableFormat::Csv && !spec.reduces() => schema.delimiter,
        _ => b',',
    }
}

/// Buffers input that arrives in chunks of any size, and returns only complete records.
#[derive(Debug)]
pub struct RecordBuffer {
    delimiter: Option<u8>,
    /// The incomplete last record.
    partial: Vec<u8>,
}

impl RecordBuffer {
    /// Creates a buffer for CSV with this delimiter, or, given `None`, for a format with one record per line.
    pub fn new(delimiter: Option<u8>) -> Self {
        Self { delimiter, partial: Vec::new() }
    }

    /// Adds a chunk of input. Returns the records that are now complete, with their line endings.
    pub fn push<'a>(&mut self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        if self.partial.is_empty() {
            let (records, rest) = bytes.split_at(self.complete_bytes(bytes));
            self.partial.extend_from_slice(rest);
            return Cow::Borrowed(records);
        }
        self.partial.extend_from_slice(bytes);
        let end = memchr(b'\n', bytes).map_or(0, |_| self.complete_bytes(&self.partial));
        if end == 0 {
            return Cow::Borrowed(&[]);
        }
        let rest = self.partial.split_off(end);
        Cow::Owned(std::mem::replace(&mut self.partial, rest))
    }

    /// Returns the remaining incomplete record, if any, with a line feed appended.
    pub fn finish(&mut self) -> Vec<u8> {
        if !self.partial.is_empty() {
            self.partial.push(b'\n');
        }
        std::mem::take(&mut self.partial)
    }

    /// Returns the offset after the last line feed that is outside of quotes.
    fn complete_bytes(&self, bytes: &[u8]) -> usize {
        let next_quote = |from: usize| self.delimiter.and_then(|_| memchr(b'"', &bytes[from..])).map(|at| from + at);
        let (mut end, mut at) = (0, 0);
        loop {
            let quote = next_quote(at);
            end = memrchr(b'\n', &bytes[at..quote.unwrap_or(bytes.len())]).map_or(end, |line| at + line + 1);
            let Some(quote) = quote else { return end };
            at = quote + 1;
            // A quote starts a quoted field only if it is the first byte of the field.
            let mut is_open = quote == 0 || bytes[quote - 1] == b'\n' || Some(bytes[quote - 1]) == self.delimiter;
            while is_open {
                let Some(quote) = next_quote(at) else { return end };
                is_open = bytes.get(quote + 1) == Some(&b'"');
                at = quote + 1 + usize::from(is_open);
            }
        }
    }
}

/// The fields of a record, without their quotes. An empty field without quotes is null.
pub type RecordFields<'a> = [Option<Cow<'a, [u8]>>];

/// Calls `each` with the fields of every record, and stops at the first error.
pub fn for_each_record(
    records: &[u8],
    delimiter: u8,
    each: &mut dyn FnMut(&RecordFields<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let (mut cursor, mut fields, mut texts) = (CsvCursor::new(records, delimiter), Vec::new(), Vec::new());
    while cursor.next_record(&mut fields, usize::MAX).is_some() {
        texts.clear();
        texts.extend(fields.iter().map(|field| (!field.raw(records).is_empty()).then(|| field.text(records))));
        each(&texts)?;
    }
    Ok(())
}

/// Returns `records` without the first record, which is the header.
pub fn without_header(records: &[u8], delimiter: u8) -> &[u8] {
    let header = CsvCursor::new(records, delimiter).next_record(&mut Vec::new(), 0);
    &records[header.map_or(0, |header| header.range.end)..]
}

/// Returns the length of the first `count_max` complete `records` with their line endings, and their number. They are
/// CSV with this delimiter, or lines.
#[doc(hidden)]
pub fn first_records(records: &[u8], delimiter: Option<u8>, count_max: usize) -> (usize, usize) {
    let Some(delimiter) = delimiter else {
        return memchr::memchr_iter(b'\n', records)
            .take(count_max)
            .fold((0, 0), |(_, count), end| (end + 1, count + 1));
    };
    let (mut cursor, mut fields, mut len) = (CsvCursor::new(records, delimiter), Vec::new(), 0);
    for count in 0..count_max {
        let Some(record) = cursor.next_record(&mut fields, 0) else { return (records.len(), count) };
        len = records.len().min(record.range.end + 1 + usize::from(records[record.range.end..].starts_with(b"\r\n")));
    }
    (len, count_max)
}

/// What happens to a cell that a spreadsheet would run as a formula.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormulaCells {
    /// Cells are not checked.
    Keep,
    /// The cell is unchanged, and [`CsvRewriter::first_formula`] returns the first cell that looks like a formula.
    Find,
    /// The cell is prefixed with an apostrophe.
    Escape,
}

/// Rewrites CSV that arrives in chunks of any size. Fields that need no change keep their bytes.
#[derive(Debug)]
pub struct CsvRewriter {
    records: RecordBuffer,
    from: u8,
    to: u8,
    formulas: FormulaCells,
    first_formula: Option<String>,
    rewritten: Vec<u8>,
}

impl CsvRewriter {
    /// Creates a rewriter that changes the delimiter `from` to `to`.
    pub fn new(from: u8, to: u8, formulas: FormulaCells) -> Self {
        let records = RecordBuffer::new(Some(from));
        Self { records, from, to, formulas, first_formula: None, rewritten: Vec::new() }
    }

    /// Adds a chunk of input, and writes the records that are now complete to `out`.
    pub fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let records = self.records.push(bytes);
        self.rewrite(&records, out)
    }

    /// Writes the remaining buffered record, if the input did not end with a line ending.
    pub fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let record = self.records.finish();
        self.rewrite(&record, out)
    }

    /// Returns the first cell that looks like a formula, if the mode is [`FormulaCells::Find`] and there was such a
    /// cell.
    pub fn first_formula(&self) -> Option<&str> {
        self.first_formula.as_deref()
    }

    fn rewrite(&mut self, records: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let (from, to) = (self.from, self.to);
        let has_formula = self.formulas != FormulaCells::Keep && self.find_formula(records);
        let escapes = has_formula && self.formulas == FormulaCells::Escape;
        if !escapes && from == to {
            return out.write_all(records);
        }
        self.rewritten.clear();
        if escapes || memchr2(b'"', to, records).is_some() {
            self.rewrite_fields(records, escapes);
        } else {
            self.rewritten.extend(records.iter().map(|&byte| if byte == from { to } else { byte }));
        }
        out.write_all(&self.rewritten)
    }

    fn find_formula(&mut self, records: &[u8]) -> bool {
        if !may_have_formula(records, self.from) {
            return false;
        }
        let (mut cursor, mut fields) = (CsvCursor::new(records, self.from), Vec::new());
        while cursor.next_record(&mut fields, usize::MAX).is_some() {
            let Some(text) = fields.iter().map(|field| field.text(records)).find(|text| is_formula(text)) else {
                continue;
            };
            if self.formulas == FormulaCells::Find {
                self.first_formula = Some(String::from_utf8_lossy(&text).into_owned());
                self.formulas = FormulaCells::Keep;
            }
            return true;
        }
        false
    }

    fn rewrite_fields(&mut self, records: &[u8], escapes: bool) {
        let (mut cursor, mut fields) = (CsvCursor::new(records, self.from), Vec::new());
        let out = &mut self.rewritten;
        while cursor.next_record(&mut fields, usize::MAX).is_some() {
            for (index, field) in fields.iter().enumerate() {
                if index > 0 {
                    out.push(self.to);
                }
                let (raw, text) = (field.raw(records), field.text(records));
                if escapes && is_formula(&text) {
                    write_csv_text(out, &[b"'", &*text].concat(), self.to);
                } else if self.from == self.to || raw.is_empty() {
                    out.extend_from_slice(raw);
                } else {
                    write_csv_text(out, &text, self.to);
                }
            }
            out.push(b'\n');
        }
    }
}

/// Rewrites a whole document, as [`CsvRewriter`] does.
pub fn rewrite_csv(csv: &[u8], from: u8, to: u8, formulas: FormulaCells) -> Vec<u8> {
    let (mut rewriter, mut out) = (CsvRewriter::new(from, to, formulas), Vec::new());
    // Writing into a Vec does not fail.
    let _ = rewriter.push(csv, &mut out).and_then(|()| rewriter.finish(&mut out));
    out
}

/// Returns whether a cell begins with a character of OWASP's list for CSV injection, and is not a negative number.
fn is_formula(cell: &[u8]) -> bool {
    match cell {
        [b'=' | b'+' | b'@' | b'\t' | b'\r' | b'\n', ..] | b"-" => true,
        b"-inf" => false,
        [b'-', ..] => !cell.windows(2).all(|pair| continues_number(pair[0], pair[1])),
        [FULL_WIDTH_LEAD, ..] => FULL_WIDTH_SIGNS.iter().any(|sign| cell.starts_with(sign.as_bytes())),
        _ => false,
    }
}

/// Returns whether `byte` may follow `before` in a number, which may have a decimal comma and thousands separators.
#[inline(always)]
fn continues_number(before: u8, byte: u8) -> bool {
    let is_exponent = |byte: u8| byte | 0x20 == b'e';
    let is_inner = (byte == b',') | (byte == b' ') | is_exponent(byte);
    let is_sign = (byte == b'-') | (byte == b'+');
    (byte.wrapping_sub(b'0') < 10) | (byte == b'.') | (is_inner & (before != b'-')) | (is_sign & is_exponent(before))
}

/// A quick prefilter for spreadsheet formulas: returns false only if no cell is a formula. That is the case if every
/// cell that begins with a sign is a negative number. The loop has no branches, so that it is vectorised.
#[multiversion::multiversion(targets("x86_64+avx2"))]
fn may_have_formula(records: &[u8], delimiter: u8) -> bool {
    let (mut signs, mut minuses, mut texts) = (0_u8, 0_u8, 0_u8);
    let mut look = |earlier: u8, before: u8, byte: u8| {
        let is_quoted = before == b'"';
        let is_start = (before == delimiter) | (before == b'\n') | is_quoted;
        let is_end = (byte == delimiter) | (byte == b'\n');
        let is_sign = (byte == b'=') | (byte == b'+') | (byte == b'@') | (byte == FULL_WIDTH_LEAD);
        let is_opened = is_quoted & ((earlier == delimiter) | (earlier == b'\n') | (earlier == b'\r'));
        let is_control = (byte <= b'\r') & (is_opened | !is_end);
        let is_minus = is_start & (byte == b'-');
        signs |= u8::from(is_start & (is_sign | is_control));
        minuses |= u8::from(is_minus);
        texts |= u8::from(!(is_minus | (is_end & (before != b'-')) | continues_number(before, byte)));
    };
    let head = Vec::from_iter(b"\n\n".iter().chain(records.iter().take(2)).copied());
    for bytes in [&head[..], records] {
        let from = |start: usize| bytes.get(start..).unwrap_or_default();
        for ((&earlier, &before), &byte) in bytes.iter().zip(from(1)).zip(from(2)) {
            look(earlier, before, byte);
        }
    }
    signs != 0 || (minuses & texts != 0 && may_have_text_after_minus(records, delimiter))
}

/// Returns false only if every cell that begins with `-` is a number without quotes. The other cells are not parsed.
fn may_have_text_after_minus(records: &[u8], delimiter: u8) -> bool {
    let is_formula_at =
        |start: usize| records[start..].split(|byte| [delimiter, b'\n'].contains(byte)).next().is_some_and(is_formula);
    let has_formula_after = |before: u8| memmem::find_iter(records, &[before, b'-']).any(|at| is_formula_at(at + 1));
    memmem::find(records, b"\"-").is_some()
        || is_formula_at(0)
        || has_formula_after(b'\n')
        || has_formula_after(delimiter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(csv: &str, to: u8, formulas: FormulaCells, chunk_bytes: usize) -> String {
        let (mut rewriter, mut out) = (CsvRewriter::new(b',', to, formulas), Vec::new());
        for chunk in csv.as_bytes().chunks(chunk_bytes) {
            rewriter.push(chunk, &mut out).unwrap();
        }
        rewriter.finish(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn first_records_end_with_their_line_endings() {
        let records = b"a,b\r\n\"1\n2\",3\n4,5\n";
        let lengths = |delimiter| [0, 1, 2, 3, 9].map(|count| first_records(records, delimiter, count));
        assert_eq!(lengths(Some(b',')), [(0, 0), (5, 1), (13, 2), (17, 3), (17, 3)]);
        assert_eq!(lengths(None), [(0, 0), (5, 1), (8, 2), (13, 3), (17, 4)]);
    }

    #[test]
    fn chunk_size_does_not_change_output() {
        let csv = "=a,b\n\"x,\n=y\",5\" pipe\n\"\"\"\n\",\"@\"\"\"\n,\"\"\na\tb,-1.5\n";
        for size in 1..=csv.len() {
            let escaped = "'=a,b\n\"x,\n=y\",5\" pipe\n\"\"\"\n\",\"'@\"\"\"\n,\"\"\na\tb,-1.5\n";
            assert_eq!(rewritten(csv, b',', FormulaCells::Escape, size), escaped, "{size}");
            let tsv = "=a\tb\n\"x,\n=y\"\t\"5\"\" pipe\"\n\"\"\"\n\"\t\"@\"\"\"\n\t\"\"\n\"a\tb\"\t-1.5\n";
            assert_eq!(rewritten(csv, b'\t', FormulaCells::Keep, size), tsv, "{size}");
            assert_eq!(rewritten(csv, b',', FormulaCells::Find, size), csv, "{size}");
        }
    }

    #[test]
    fn negative_numbers_are_not_taken_for_spreadsheet_formulas() {
        for cell in ["-1", "-0.5", "-.5", "-1e-7", "-1E+7", "-1.234,5", "-inf", "a=1", "", "\u{ff21}"] {
            assert!(!is_formula(cell.as_bytes()), "{cell}");
        }
        for cell in ["=1", "+49 30", "@A1", "\tx", "\rx", "\nx", "-", "-e5", "-1+2", "-1-2", "-2+cmd|x", "＝1"] {
            assert!(is_formula(cell.as_bytes()), "{cell}");
        }
    }

    #[test]
    fn csv_injection_prefilter_flags_every_spreadsheet_formula() {
        let alphabet = b"-+=1e,;\t\n\"x";
        for number in 0..alphabet.len().pow(4) {
            let cell: Vec<u8> = (0..4).map(|at| alphabet[number / alphabet.len().pow(at) % alphabet.len()]).collect();
            for (length, delimiter) in (1..=4).flat_map(|length| b",;\t".map(|delimiter| (length, delimiter))) {
                for mut record in [vec![], vec![b'x', delimiter], b"-1\n".to_vec()] {
                    write_csv_text(&mut record, &cell[..length], delimiter);
                    record.extend([delimiter, b'1', b'\n']);
                    assert!(!is_formula(&cell[..length]) || may_have_formula(&record, delimiter), "{record:?}");
                }
            }
        }
    }

    #[test]
    fn csv_injection_prefilter_flags_no_harmless_records() {
        assert!(!may_have_formula(b"-1,-2.5e-7,,3\n-4,,,\n", b','));
        assert!(!may_have_formula(b"-1,EUR,-2.50\n-3,\"a, b\",-inf\n", b','));
        assert!(!may_have_formula(b"a-b\t\t2026-01-05\tx@y.org\n", b'\t'));
        assert!(!may_have_formula(b"\"\"\n\"a, b\"\n", b','));
    }
}
