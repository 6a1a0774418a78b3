//! Indexes the blocks of rows in a text file, in one streaming pass.

use super::json_record::is_blank;
use super::scan::{BLOCK, LinePosition, Marks, ScanState, count_records, scan};
use super::{BLOCK_BYTES_MAX, BOM, RECORD_BYTES_MAX, TableError, check_delimiter, not_columnar};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::{TableFormat, TableSchema};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The index of a table's blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordIndex {
    /// Byte offset of the first record of each block of [`BLOCK_ROWS`] rows.
    pub blocks: Vec<u64>,
    /// Total number of rows, excluding a CSV header.
    pub records: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
}

impl RecordIndex {
    /// Returns the byte range of a shard. `first_row` must be a multiple of [`BLOCK_ROWS`], and the shard must end at a
    /// block boundary or at the end of the table; otherwise returns `None`.
    pub fn range(&self, first_row: u64, rows: u64) -> Option<Range<u64>> {
        let end_row = first_row.checked_add(rows)?;
        if !first_row.is_multiple_of(BLOCK_ROWS) || first_row >= self.records || rows == 0 {
            return None;
        }
        let block = |row: u64| self.blocks.get(usize::try_from(row / BLOCK_ROWS).ok()?).copied();
        let end = match end_row {
            end if end == self.records => self.bytes,
            end if end < self.records && end.is_multiple_of(BLOCK_ROWS) => block(end)?,
            _ => return None,
        };
        Some(block(first_row)?..end)
    }
}

/// Finds the records of a file that arrives in chunks of any size. Uses 16 bytes of memory per block.
#[derive(Clone, Debug)]
pub struct RecordIndexer {
    format: TableFormat,
    delimiter: u8,
    /// At the start of the file, the number of bytes so far, all of which match a byte order mark.
    mark_bytes: Option<usize>,
    /// In JSON lines, the blanks before a record count as between records.
    state: LinePosition,
    /// The CSV quoting state at the current position.
    quotes: ScanState,
    /// Number of bytes before the current chunk.
    offset: u64,
    /// The number of line feeds seen so far.
    line_feeds: u64,
    record_start: u64,
    record_line: u64,
    /// Whether the end of the CSV header has not been reached yet.
    header: bool,
    /// The stride between indexed records, minus 1. A record's offset is stored if `record_number & stride_mask` is 0.
    stride_mask: u64,
    blocks: Vec<u64>,
    lines: Vec<u64>,
    records: u64,
}

impl RecordIndexer {
    /// Creates an indexer for a file of this schema.
    pub fn new(schema: &TableSchema) -> Result<Self, TableError> {
        Self::with_format(schema.format, schema.delimiter)
    }

    /// Creates an indexer for a file whose schema is not known yet.
    pub(crate) fn with_format(format: TableFormat, delimiter: u8) -> Result<Self, TableError> {
        if format == TableFormat::Csv {
            check_delimiter(delimiter)?;
        }
        not_columnar(format)?;
        Ok(Self {
            format,
            delimiter,
            mark_bytes: Some(0),
            state: LinePosition::Between,
            quotes: ScanState::Open,
            offset: 0,
            line_feeds: 0,
            record_start: 0,
            record_line: 1,
            header: format == TableFormat::Csv,
            stride_mask: BLOCK_ROWS - 1,
            blocks: Vec::new(),
            lines: Vec::new(),
            records: 0,
        })
    }

    /// Returns the offsets of the blocks found so far. All but the last block are complete.
    pub fn offsets(&self) -> &[u64] {
        &self.blocks
    }

    /// Starts the row numbering at `records`, the number of rows in the dataset's earlier files.
    pub(super) fn after_records(self, records: u64) -> Self {
        Self { records, ..self }
    }

    /// Makes the indexer start at `offset`, which must be a record boundary or the start of the file, and store the
    /// offset of every `stride`-th record. `stride` must be a power of two.
    pub(super) fn starting_at(self, offset: u64, stride: u64) -> Self {
        let own = Self { offset, record_start: offset, stride_mask: stride - 1, ..self };
        if offset == 0 { own } else { Self { mark_bytes: None, header: false, ..own } }
    }

    /// Returns whether the bytes pushed so far end at a record boundary, with any CSV header already complete.
    pub(super) fn is_between_records(&self) -> bool {
        self.state == LinePosition::Between && self.mark_bytes.is_none() && !self.header
    }

    /// Returns the line number of each offset in [`Self::offsets`].
    pub(super) fn lines(&self) -> &[u64] {
        &self.lines
    }

    pub(super) fn line_feeds(&self) -> u64 {
        self.line_feeds
    }

    /// If the bytes pushed so far end inside quotes, returns the line number at which the last record begins.
    pub(super) fn open_quote(&self) -> Option<u64> {
        (self.quotes == ScanState::Quoted).then_some(self.record_line)
    }

    /// Fails if a file of a table with several `parts` ends inside quotes, because the field would continue into the
    /// next file.
    pub(super) fn check_end_of_part(&self, parts: usize) -> Result<(), TableError> {
        match self.open_quote() {
            Some(line) if parts > 1 => {
                Err(TableError::Parts(format!("a quote of the row at line {line} is never closed")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the number of rows seen so far, including a last row that is still incomplete.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Indexes the next bytes of the file.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), TableError> {
        let start = self.skip_mark(bytes);
        if start < bytes.len() {
            match self.format {
                TableFormat::Csv => self.push_csv(bytes, start)?,
                TableFormat::Ndjson => self.push_json(bytes, start)?,
                other => not_columnar(other)?,
            }
        }
        self.offset += bytes.len() as u64;
        if self.state == LinePosition::Within {
            self.check_length(self.offset, self.quotes == ScanState::Quoted)?;
        }
        Ok(())
    }

    /// Finishes indexing after the last bytes of the file, and returns the index.
    pub fn finish(mut self) -> Result<RecordIndex, TableError> {
        if matches!(self.mark_bytes, Some(1..)) {
            self.begin_record(0);
            self.state = LinePosition::Within;
        }
        if self.state == LinePosition::Within {
            self.check_length(self.offset, self.quotes == ScanState::Quoted)?;
        }
        Ok(RecordIndex { blocks: self.blocks, records: self.records, bytes: self.offset })
    }

    /// Skips a byte order mark at the start of the file. Returns the number of bytes consumed from this chunk.
    fn skip_mark(&mut self, bytes: &[u8]) -> usize {
        let Some(seen) = self.mark_bytes.take() else { return 0 };
        let equal = BOM[seen..].iter().zip(bytes).take_while(|(mark, byte)| mark == byte).count();
        if seen + equal == BOM.len() {
            return equal;
        }
        if equal == bytes.len() {
            self.mark_bytes = Some(seen + equal);
        } else if seen + equal > 0 {
            // Bytes that match only the start of a byte order mark are data, and begin the first record.
            self.begin_record(0);
            self.state = LinePosition::Within;
            self.quotes = ScanState::Plain;
        }
        equal
    }

    fn push_csv(&mut self, bytes: &[u8], mut at: usize) -> Result<(), TableError> {
        let mut marks = Marks::NONE;
        loop {
            if !self.header {
                at += self.skip_records(self.offset + at as u64, &bytes[at..]);
            }
            let Some(block) = bytes[at..].chunks(BLOCK).next() else { return Ok(()) };
            self.quotes = scan(block, self.delimiter, self.quotes, &mut marks);
            let padding = marks.delimiters[0] | marks.blanks[0];
            self.take_block(self.offset + at as u64, block.len(), marks.ends[0], marks.line_feeds[0], padding)?;
            at += block.len();
        }
    }

    /// Counts the records in `bytes`, which start at `base`, until shortly before one whose offset must be stored or
    /// whose length must be checked. Returns the number of bytes consumed.
    fn skip_records(&mut self, base: u64, bytes: &[u8]) -> usize {
        let block_limit = self.blocks.last().map_or(u64::MAX, |block| block + BLOCK_BYTES_MAX);
        let len = block_limit.min(self.record_start + RECORD_BYTES_MAX).saturating_sub(base).min(bytes.len() as u64);
        let records_max = self.records.wrapping_neg() & self.stride_mask;
        let count = count_records(&bytes[..len as usize], self.delimiter, (self.quotes, self.state), records_max);
        (self.quotes, self.state) = count.state;
        self.records += count.records;
        self.line_feeds += count.line_feeds;
        if let Some(start) = count.last_line {
            let later_lines = memchr::memchr_iter(b'\n', &bytes[start..count.bytes]).count() as u64;
            (self.record_start, self.record_line) = (base + start as u64, self.line_after(0) - later_lines);
        }
        count.bytes
    }

    /// Processes up to [`BLOCK`] bytes starting at `base`. The bitmaps mark record ends, line feeds, and padding
    /// (blanks or delimiters).
    fn take_block(
        &mut self,
        base: u64,
        len: usize,
        ends: u64,
        line_feeds: u64,
        padding: u64,
    ) -> Result<(), TableError> {
        // Find the starts of lines: the bytes that follow a line end and are not line ends themselves. Each line
        // extends to the next line end.
        let all = u64::MAX >> BLOCK.saturating_sub(len);
        let is_leading = self.state == LinePosition::Leading;
        let after_end = ends << 1 | u64::from(self.state == LinePosition::Between);
        let begins = !ends & after_end & all;
        // Find the first byte of each line that is not padding (a blank or a delimiter). Adding the line's start
        // bit to `padding` propagates a carry through the leading padding to that byte.
        let contents = padding.wrapping_add(begins | u64::from(is_leading)) & !padding & !ends & all;
        let mut events = begins | contents | (ends & !after_end);
        while events != 0 {
            let bit = events & events.wrapping_neg();
            let at = base + u64::from(bit.trailing_zeros());
            if begins & bit != 0 {
                (self.record_start, self.record_line) = (at, self.line_after(line_feeds & bit.wrapping_sub(1)));
                self.state = LinePosition::Leading;
            }
            if contents & bit != 0 {
                self.count_record();
                self.state = LinePosition::Within;
            }
            if ends & bit != 0 && std::mem::replace(&mut self.state, LinePosition::Between) == LinePosition::Within {
                self.end_record(at)?;
            }
            events ^= bit;
        }
        self.line_feeds += u64::from(line_feeds.count_ones());
        Ok(())
    }

    fn push_json(&mut self, bytes: &[u8], mut position: usize) -> Result<(), TableError> {
        while position < bytes.len() {
            if self.state == LinePosition::Within {
                let Some(found) = memchr::memchr(b'\n', &bytes[position..]) else { break };
                position += found;
                self.end_record(self.offset + position as u64)?;
                self.state = LinePosition::Between;
            } else if bytes[position] == b'\n' {
                self.line_feeds += 1;
                position += 1;
            } else if is_blank(bytes[position]) {
                position += 1;
            } else {
                self.begin_record(self.offset + position as u64);
                self.state = LinePosition::Within;
            }
        }
        Ok(())
    }

    /// Returns the line number of a byte. `line_feeds` is the bitmap of the line feeds before that byte that
    /// `self.line_feeds` does not include yet.
    fn line_after(&self, line_feeds: u64) -> u64 {
        self.line_feeds + u64::from(line_feeds.count_ones()) + 1
    }

    /// Begins a record at `offset`, on the current line.
    fn begin_record(&mut self, offset: u64) {
        (self.record_start, self.record_line) = (offset, self.line_after(0));
        self.count_record();
    }

    /// Counts the record that begins at `record_start`.
    fn count_record(&mut self) {
        if self.header {
            return;
        }
        if self.records & self.stride_mask == 0 {
            self.blocks.push(self.record_start);
            self.lines.push(self.record_line);
        }
        self.records += 1;
    }

    fn end_record(&mut self, end: u64) -> Result<(), TableError> {
        self.check_length(end, false)?;
        self.header = false;
        Ok(())
    }

    /// Checks that neither the current record nor its block is too long, given that both extend at least to the offset
    /// `end`.
    fn check_length(&self, end: u64, in_quotes: bool) -> Result<(), TableError> {
        if end - self.record_start > RECORD_BYTES_MAX {
            return Err(TableError::RecordTooLong {
                record: if self.header { "the header".to_string() } else { format!("row {}", self.records) },
                line: self.record_line,
                max: RECORD_BYTES_MAX,
                hint: if in_quotes { "a quote is opened and never closed" } else { "is this a table of text?" },
            });
        }
        match self.blocks.last() {
            Some(block) if end - block > BLOCK_BYTES_MAX => Err(TableError::BlockTooLong {
                first: (self.records - 1) / BLOCK_ROWS * BLOCK_ROWS + 1,
                last: self.records,
                max: BLOCK_BYTES_MAX,
            }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
