//! Splits in-memory CSV into records and fields.

use super::scan::{BLOCK, Marks, ScanState, WINDOW, scan};
use super::stray_quotes::has_joined_rows;
use std::borrow::Cow;
use std::ops::Range;

/// One field of a record, as a byte range of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Field {
    start: usize,
    end: usize,
}

impl Field {
    /// Returns the field's raw bytes, including any quotes.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn raw(self, bytes: &[u8]) -> &[u8] {
        bytes.get(self.start..self.end).unwrap_or_default()
    }

    /// Whether the field begins with a quote.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn is_quoted(self, bytes: &[u8]) -> bool {
        self.raw(bytes).first() == Some(&b'"')
    }

    /// Returns the field's text, with its quotes removed and doubled quotes unescaped.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn text(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        match self.raw(bytes) {
            [b'"', rest @ ..] => unquote(rest),
            raw => Cow::Borrowed(raw),
        }
    }
}

/// Returns whether a line has only blanks and delimiters. Such a line is not a record.
#[cfg_attr(not(debug_assertions), inline)]
pub fn is_blank_line(line: &[u8], delimiter: u8) -> bool {
    line.iter().all(|byte| matches!(byte, b' ' | b'\t') || *byte == delimiter)
}

/// Unescapes the text after an opening quote. Bytes after the closing quote are appended verbatim.
fn unquote(rest: &[u8]) -> Cow<'_, [u8]> {
    let Some(first) = memchr::memchr(b'"', rest) else { return Cow::Borrowed(rest) };
    if first + 1 == rest.len() {
        return Cow::Borrowed(&rest[..first]);
    }
    let mut text = Vec::with_capacity(rest.len());
    let mut rest = rest;
    while let Some(quote) = memchr::memchr(b'"', rest) {
        text.extend_from_slice(&rest[..quote]);
        rest = &rest[quote + 1..];
        if rest.first() != Some(&b'"') {
            break;
        }
        text.push(b'"');
        rest = &rest[1..];
    }
    text.extend_from_slice(rest);
    Cow::Owned(text)
}

/// The byte range of a CSV record, its number of fields, and any quoting problems.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsvRecord {
    /// The record's byte range, without the line end.
    pub range: Range<usize>,
    /// The number of fields.
    pub fields: usize,
    /// Whether the input ended inside a quoted field.
    pub unclosed: bool,
    /// Whether the record is really several rows that two stray quotes have joined.
    pub is_joined: bool,
}

/// Iterates over the records of a CSV file, or of a chunk that begins with a record.
#[derive(Debug)]
pub struct CsvCursor<'a> {
    bytes: &'a [u8],
    delimiter: u8,
    /// The position from which the next record is read.
    position: usize,
    marks: Marks,
    /// The first byte that is not yet scanned. `state` is the scanner's state at that byte.
    scanned: usize,
    state: ScanState,
    /// The offset in `bytes` of the most recently scanned window.
    base: usize,
    stops: Stops,
    /// The indexes in `stops` of the first unread field end and of the first unread record end.
    next_stop: usize,
    next_end: usize,
    /// The end offset of the most recent scan window in which a field may have text after its closing quote.
    suspect_end: usize,
}

/// The offsets of the delimiters and record ends in one scanned window of the input.
#[derive(Debug)]
struct Stops {
    /// The offset of each delimiter and record end, with spare capacity for writing past the last one.
    offsets: Vec<u16>,
    len: usize,
    /// The indexes of the record ends in `offsets`.
    ends: Vec<u16>,
}

/// Converts the first `words` words of the bitmaps in `marks` to offsets of delimiters and record ends.
#[multiversion::multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
fn list_stops(marks: &Marks, words: usize, stops: &mut Stops) {
    stops.ends.clear();
    let mut len = 0;
    for (word, (delimiters, ends)) in marks.delimiters.iter().zip(marks.ends).take(words).enumerate() {
        let (mut bits, mut ends, base) = (delimiters | ends, ends, (word * BLOCK) as u16);
        while ends != 0 {
            stops.ends.push(len as u16 + (bits & (ends ^ ends.wrapping_sub(1))).count_ones() as u16 - 1);
            ends &= ends.wrapping_sub(1);
        }
        let count = bits.count_ones() as usize;
        // Write twelve offsets per iteration, even if fewer bits are set. A loop that handles one bit per iteration
        // would suffer a branch misprediction at its exit.
        for twelve in stops.offsets[len..].as_chunks_mut::<12>().0 {
            for offset in twelve {
                *offset = base.wrapping_add(bits.trailing_zeros() as u16);
                bits &= bits.wrapping_sub(1);
            }
            if bits == 0 {
                break;
            }
        }
        len += count;
    }
    stops.len = len;
}

impl<'a> CsvCursor<'a> {
    /// Creates a cursor at the start of `bytes`.
    pub fn new(bytes: &'a [u8], delimiter: u8) -> Self {
        let (marks, state) = (Marks::NONE, ScanState::Open);
        let stops = Stops { offsets: vec![0; bytes.len().min(WINDOW) + BLOCK], len: 0, ends: Vec::new() };
        Self {
            bytes,
            delimiter,
            position: 0,
            marks,
            scanned: 0,
            state,
            base: 0,
            stops,
            next_stop: 0,
            next_end: 0,
            suspect_end: 0,
        }
    }

    /// Returns the next record, and replaces the contents of `fields` with its first `fields_max` fields.
    pub fn next_record(&mut self, fields: &mut Vec<Field>, fields_max: usize) -> Option<CsvRecord> {
        fields.clear();
        let (mut record_start, mut start, mut count) = (self.position, self.position, 0_usize);
        loop {
            let end = self.stops.ends.get(self.next_end).map(|end| usize::from(*end) + 1);
            let own = &self.stops.offsets[self.next_stop..end.unwrap_or(self.stops.len)];
            let base = self.base;
            fields.extend(own[..own.len().min(fields_max.saturating_sub(count))].iter().map(|offset| {
                let end = base.wrapping_add(usize::from(*offset));
                Field { start: std::mem::replace(&mut start, end.wrapping_add(1)), end }
            }));
            count += own.len();
            start = own.last().map_or(start, |last| base + usize::from(*last) + 1);
            if let Some(end) = end {
                (self.next_stop, self.next_end, self.position) = (end, self.next_end + 1, start);
                let range = record_start..start - 1;
                if !is_blank_line(&self.bytes[range.clone()], self.delimiter) {
                    return Some(self.record(range, count, false));
                }
                // Skip the blank line. The LF of a CRLF is also treated as a blank line.
                (record_start, count) = (start, 0);
                fields.clear();
            } else if !self.scan_window() {
                let end = self.bytes.len();
                self.position = end;
                if is_blank_line(&self.bytes[record_start..], self.delimiter) {
                    fields.clear();
                    return None;
                }
                if count < fields_max {
                    fields.push(Field { start, end });
                }
                let unclosed = self.state == ScanState::Quoted;
                return Some(self.record(record_start..end, count + 1, unclosed));
            }
        }
    }

    #[inline]
    fn record(&self, range: Range<usize>, fields: usize, unclosed: bool) -> CsvRecord {
        let is_joined = range.start < self.suspect_end && has_joined_rows(&self.bytes[range.clone()], self.delimiter);
        CsvRecord { range, fields, unclosed, is_joined }
    }

    /// Scans the next window of the input for delimiters and record ends. Returns false at the end of the input.
    fn scan_window(&mut self) -> bool {
        let window = &self.bytes[self.scanned..self.bytes.len().min(self.scanned + WINDOW)];
        self.state = scan(window, self.delimiter, self.state, &mut self.marks);
        list_stops(&self.marks, window.len().div_ceil(BLOCK), &mut self.stops);
        (self.base, self.scanned) = (self.scanned, self.scanned + window.len());
        (self.next_stop, self.next_end) = (0, 0);
        if self.marks.may_have_stray_quote {
            self.suspect_end = self.scanned;
        }
        !window.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::CsvCursor;
    use proptest::prelude::{prop_assert_eq, proptest};
    use proptest::string::string_regex;

    type Rows = Vec<Vec<Vec<u8>>>;

    fn ours(bytes: &[u8], delimiter: u8) -> Rows {
        let mut cursor = CsvCursor::new(bytes, delimiter);
        let (mut rows, mut fields) = (Vec::new(), Vec::new());
        while let Some(record) = cursor.next_record(&mut fields, usize::MAX) {
            assert_eq!(record.fields, fields.len());
            rows.push(fields.iter().map(|field| field.text(bytes).into_owned()).collect());
        }
        rows
    }

    fn csv_crate(bytes: &[u8], delimiter: u8) -> Rows {
        let mut reader =
            csv::ReaderBuilder::new().has_headers(false).flexible(true).delimiter(delimiter).from_reader(bytes);
        let has_content = |record: &csv::ByteRecord| {
            let rest = &bytes[record.position().unwrap().byte() as usize..];
            let line = rest.split(|byte| b"\r\n".contains(byte)).find(|line| !line.is_empty()).unwrap();
            line.iter().any(|byte| ![b' ', b'\t', delimiter].contains(byte))
        };
        let records = reader.byte_records().map(Result::unwrap).filter(has_content);
        records.map(|record| record.iter().map(<[u8]>::to_vec).collect()).collect()
    }

    #[test]
    fn unusual_records_are_split_as_by_the_csv_crate() {
        for text in [
            "",
            "\n\r\n",
            "a",
            "a,b\nc\n",
            "a,",
            ",\n,",
            "\"a\"b,c",
            "\"a\"b\"c\",d",
            "\"a\"\"b\"",
            "a\"b\",c",
            "\"",
            "\"\"",
            "\"\"\"",
            "\"\"\"\"",
            "\"a\nb\r\"\r\n\rc",
            "a\rb\r\r\nc",
            "\"a,b\nc",
            "x,\"y",
            " \"a\",b",
            "\"a\" ,b",
        ] {
            assert_eq!(ours(text.as_bytes(), b','), csv_crate(text.as_bytes(), b','), "{text:?}");
        }
    }

    #[test]
    fn fields_beyond_the_limit_are_counted_but_not_returned() {
        let (mut cursor, mut fields) = (CsvCursor::new(b"a,b,c,d", b','), Vec::new());
        assert_eq!(cursor.next_record(&mut fields, 2).unwrap().fields, 4);
        assert_eq!(fields.len(), 2);
    }

    #[test]
    fn record_is_unclosed_only_if_the_input_ends_inside_quotes() {
        let unclosed = |text: &'static str| {
            CsvCursor::new(text.as_bytes(), b',').next_record(&mut Vec::new(), 9).unwrap().unclosed
        };
        assert!(unclosed("a,\"b\nc,d"));
        assert!(unclosed("\"a\"\""));
        assert!(!unclosed("\"a\""));
        assert!(!unclosed("a\"b"));
    }

    proptest! {
        #[test]
        fn random_text_is_split_as_by_the_csv_crate(
            text in "[\",\r\nab;\t|]{0,200}",
            delimiter in proptest::sample::select(b",;\t| b".to_vec()),
        ) {
            // Repeat the text, so that a record crosses the boundary of a scanner window.
            for text in [&text, &text.repeat(40)] {
                prop_assert_eq!(ours(text.as_bytes(), delimiter), csv_crate(text.as_bytes(), delimiter));
            }
        }

        #[test]
        fn random_tables_are_split_as_by_the_csv_crate(
            records in proptest::collection::vec(
                string_regex("([a1]{0,9},|\"([a,\n]|\"\"){0,40}\",){0,4}([a1]{0,70}|\"[a,\r\n]{0,9}\"|\"a\"b\"|a\"b)\r?\n").unwrap(),
                0..60,
            )
        ) {
            let text = records.concat();
            prop_assert_eq!(ours(text.as_bytes(), b','), csv_crate(text.as_bytes(), b','));
        }
    }
}
