//! Splits in-memory CSV into records and fields.

use super::scan::{BLOCK, Marks, ScanState, WINDOW, scan_fields};
use super::stray_quotes::has_joined_rows;
use std::borrow::Cow;
use std::ops::Range;

/// One field of a record, as a byte range of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Field {
    pub(crate) start: usize,
    pub(crate) end: usize,
}

impl From<Range<usize>> for Field {
    #[inline]
    fn from(Range { start, end }: Range<usize>) -> Self {
        Self { start, end }
    }
}

impl Field {
    /// A sentinel for a cell whose text is not a range of the file, such as one with escapes. It counts as non-empty.
    pub const NOT_PLAIN: Self = Self { start: usize::MAX, end: 0 };

    /// Returns the offsets of the field's raw bytes.
    #[inline]
    pub fn range(self) -> Range<usize> {
        self.start..self.end
    }

    /// Whether the field has no bytes.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.start == self.end
    }

    /// Returns an empty field at the same position.
    #[inline]
    pub fn emptied(self) -> Self {
        Self { end: self.start, ..self }
    }

    /// Returns a quoted field without its first and last byte.
    #[inline]
    pub fn inner(self) -> Self {
        Self { start: self.start + 1, end: self.end - 1 }
    }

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
    /// The same for a window that may have a quoted field, and for one that may have an escaped quote.
    quoted_end: usize,
    escaped_end: usize,
}

/// The wanted fields of consecutive records, column by column.
#[derive(Debug)]
pub struct FieldBatch {
    /// For each column, the index of its field in a record.
    indexes: Vec<usize>,
    fields: Vec<Field>,
    capacity: usize,
    rows: usize,
    rows_max: usize,
}

impl FieldBatch {
    /// The number of fields in a batch. It is small enough that they and their records stay in the CPU cache.
    const FIELDS: usize = 2000;
    /// The minimum number of rows, which amortises the cost of each column in a wide table.
    const ROWS_MIN: usize = 33;

    /// Creates a batch of the fields at `indexes`.
    pub fn new(indexes: Vec<usize>) -> Self {
        let capacity = (Self::FIELDS / indexes.len().max(1)).max(Self::ROWS_MIN);
        Self { fields: vec![Field::default(); capacity * indexes.len()], indexes, capacity, rows: 0, rows_max: 0 }
    }

    /// Removes all rows. The batch is then full at `rows_max` rows, or earlier.
    pub fn reset(&mut self, rows_max: usize) {
        (self.rows, self.rows_max) = (0, rows_max.min(self.capacity));
    }

    /// Whether no more rows may be added.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.rows == self.rows_max
    }

    /// Adds the row of a record with these fields. A missing field is empty.
    pub fn push(&mut self, record: &[Field]) {
        for (column, index) in self.indexes.iter().enumerate() {
            self.fields[column * self.capacity + self.rows] = record.get(*index).copied().unwrap_or_default();
        }
        self.rows += 1;
    }

    /// Returns the fields of a column.
    pub fn column(&self, column: usize) -> &[Field] {
        &self.fields[column * self.capacity..][..self.rows]
    }
}

/// The offsets of the delimiters and record ends in one scanned window of the input.
#[derive(Debug)]
struct Stops {
    /// The offset of each delimiter and record end, with spare capacity for writing past the last one.
    offsets: Vec<u16>,
    len: usize,
    /// The indexes of the record ends in `offsets`, also with spare capacity.
    ends: Vec<u16>,
    ends_len: usize,
}

/// Converts the first `words` words of the bitmaps in `marks` to offsets of delimiters and record ends.
///
/// It writes `STOPS` offsets and two ends at a time, even if fewer bits are set. A loop that handles one bit per
/// iteration would suffer a branch misprediction at its exit.
#[multiversion::multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
fn list_stops<const STOPS: usize>(marks: &Marks, words: usize, stops: &mut Stops) {
    let (offsets, indexes, mut len, mut ends_len) = (&mut stops.offsets[..], &mut stops.ends[..], 0_usize, 0_usize);
    for word in 0..words.min(marks.ends.len()) {
        let (bits, mut ends) = (marks.delimiters[word] | marks.ends[word], marks.ends[word]);
        let mut at = ends_len;
        ends_len = ends_len.wrapping_add(ends.count_ones() as usize);
        loop {
            for index in &mut indexes[at..][..2] {
                *index = (len as u16).wrapping_add((bits & !ends & ends.wrapping_sub(1)).count_ones() as u16);
                ends &= ends.wrapping_sub(1);
            }
            if ends == 0 {
                break;
            }
            at += 2;
        }
        let (mut bits, mut at, base) = (bits, len, (word * BLOCK) as u16);
        len = len.wrapping_add(bits.count_ones() as usize);
        loop {
            for offset in &mut offsets[at..][..STOPS] {
                *offset = base.wrapping_add(bits.trailing_zeros() as u16);
                bits &= bits.wrapping_sub(1);
            }
            if bits == 0 {
                break;
            }
            at += STOPS;
        }
    }
    (stops.len, stops.ends_len) = (len, ends_len);
}

impl<'a> CsvCursor<'a> {
    /// Creates a cursor at the start of `bytes`.
    pub fn new(bytes: &'a [u8], delimiter: u8) -> Self {
        let (marks, state) = (Marks::NONE, ScanState::Open);
        let offsets = vec![0; bytes.len().min(WINDOW) + BLOCK];
        let stops = Stops { ends: offsets.clone(), offsets, len: 0, ends_len: 0 };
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
            quoted_end: 0,
            escaped_end: 0,
        }
    }

    /// Returns the next record, and replaces the contents of `fields` with its first `fields_max` fields.
    pub fn next_record(&mut self, fields: &mut Vec<Field>, fields_max: usize) -> Option<CsvRecord> {
        fields.clear();
        let (mut record_start, mut start, mut count) = (self.position, self.position, 0_usize);
        loop {
            let end = self.stops.ends[..self.stops.ends_len].get(self.next_end).map(|end| usize::from(*end) + 1);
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

    /// Adds the next records to `batch`, and their ranges to `records`, for as long as they have `columns` fields and
    /// valid quotes, and end in the scanned window. [`Self::next_record`] reads the record after them.
    pub fn split_regular(&mut self, columns: usize, batch: &mut FieldBatch, records: &mut Vec<Range<usize>>) {
        if self.position < self.suspect_end || self.next_stop == 0 {
            return;
        }
        let (offsets, base, bytes) = (&self.stops.offsets[..], self.base, self.bytes);
        let (fields, indexes, mut row) = (&mut batch.fields[..], &batch.indexes[..], batch.rows);
        let between = |before: u16, end: u16| base.wrapping_add(usize::from(before) + 1)..base.wrapping_add(end.into());
        // The index in `offsets` of the previous line's end.
        let mut before = self.next_stop - 1;
        let mut ends = &self.stops.ends[self.next_end..self.stops.ends_len];
        while let [end, later @ ..] = ends
            && row < batch.rows_max
        {
            let end = usize::from(*end);
            let (own, range) = (&offsets[before..=end], between(offsets[before], offsets[end]));
            if !is_blank_line(&bytes[range.clone()], self.delimiter) {
                if end - before != columns {
                    break;
                }
                let mut at = row;
                for index in indexes {
                    fields[at] = between(own[*index], own[*index + 1]).into();
                    at = at.wrapping_add(batch.capacity);
                }
                records.push(range);
                row += 1;
            }
            (before, ends) = (end, later);
        }
        (self.next_stop, self.next_end) = (before + 1, self.stops.ends_len - ends.len());
        (self.position, batch.rows) = (base + usize::from(offsets[before]) + 1, row);
    }

    /// Returns the texts of `fields`, which this cursor has read in this order: each field without its quotes, or
    /// [`Field::NOT_PLAIN`].
    pub fn unquoted<'f>(&self, fields: &'f [Field], buffer: &'f mut Vec<Field>) -> &'f [Field] {
        let is_quoted = |field: &Field| self.bytes.get(field.start) == Some(&b'"');
        if fields.first().is_none_or(|first| first.start >= self.quoted_end) || !fields.iter().any(is_quoted) {
            return fields;
        }
        let irregular_end = self.suspect_end.max(self.escaped_end);
        buffer.clear();
        buffer.extend(fields.iter().map(|field| match field.raw(self.bytes) {
            [b'"', text @ .., b'"'] if field.start >= irregular_end || !text.contains(&b'"') => field.inner(),
            [b'"', ..] => Field::NOT_PLAIN,
            _ => *field,
        }));
        buffer
    }

    #[inline]
    fn record(&self, range: Range<usize>, fields: usize, unclosed: bool) -> CsvRecord {
        let is_joined = range.start < self.suspect_end && has_joined_rows(&self.bytes[range.clone()], self.delimiter);
        CsvRecord { range, fields, unclosed, is_joined }
    }

    /// Scans the next window of the input for delimiters and record ends. Returns false at the end of the input.
    fn scan_window(&mut self) -> bool {
        let window = &self.bytes[self.scanned..self.bytes.len().min(self.scanned + WINDOW)];
        self.state = scan_fields(window, self.delimiter, self.state, &mut self.marks);
        // The previous window predicts how many stops a word has.
        let list = if self.stops.len < 6 * WINDOW / BLOCK { list_stops::<9> } else { list_stops::<14> };
        list(&self.marks, window.len().div_ceil(BLOCK), &mut self.stops);
        (self.base, self.scanned) = (self.scanned, self.scanned + window.len());
        (self.next_stop, self.next_end) = (0, 0);
        if self.marks.may_have_stray_quote {
            self.suspect_end = self.scanned;
        }
        if self.marks.may_have_quote {
            self.quoted_end = self.scanned;
        }
        if self.marks.may_have_escape {
            self.escaped_end = self.scanned;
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
