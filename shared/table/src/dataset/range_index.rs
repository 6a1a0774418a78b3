//! Indexes byte ranges of a text file independently of each other, so that workers can do it in parallel.
//!
//! A line end at an arbitrary offset may be inside or outside quotes. The following bytes are scanned under both
//! assumptions until the two scans agree on the end of a record, and the range is cut there. The cut depends only on
//! the bytes around it, so adjacent ranges choose the same cut.
//!
//! If the two scans never agree, the line end is assumed to be outside quotes. A wrong assumption is always detected:
//! the first range starts at the start of the file, and every range checks that it ends between two records.

use super::{CsvLayout, PartBytes};
use crate::scan::{BLOCK, Marks, ScanState, WINDOW, scan};
use crate::{RecordIndexer, TableError};
use quipu_spec::job::{TableFormat, TableSchema};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A [`RangeIndex`] stores the offset of every `STRIDE`-th record.
pub const STRIDE: u64 = 256;
/// Maximum number of bytes that are searched for a record boundary after a requested offset.
const CUT_DISTANCE_MAX: u64 = 128 << 10;
/// Size of each read when scanning forward from an indexed record to one of the next [`STRIDE`] records.
const SEEK_BYTES: u64 = 16 << 10;

/// The index of the records that begin in one byte range of a text file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeIndex {
    /// The byte range, after both ends were moved to record boundaries.
    pub bytes: Range<u64>,
    /// The number of records, excluding any header.
    pub records: u64,
    /// The number of line feeds.
    pub lines: u64,
    /// The positions of the first record and of every [`STRIDE`]-th record after it, as (bytes, lines). Each position
    /// is relative to the previous entry, and the first is relative to the start of the range.
    pub steps: Vec<(u64, u64)>,
    /// The file's columns, if they differ from the dataset's. Set only for the first range of a dataset's file.
    pub layout: Option<CsvLayout>,
}

/// The position of a block of rows in a text file: the block begins `records_after` records after the record at
/// `offset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockStart {
    /// The byte offset of the start of a record.
    pub offset: u64,
    /// The line number at `offset`, counted from 1. Only datasets use it.
    pub line: u64,
    /// The number of records between `offset` and the block. It is 0 unless workers have built the index.
    pub records_after: u8,
}

/// Moves both ends of `bytes` forward to record boundaries, and indexes the records between them. Calls
/// `should_continue` between reads.
///
/// Returns `None` if no boundary is found, the assumed end turns out to be inside a record, a record is too long, or
/// `should_continue` returns false. The caller must then run a [`RecordIndexer`] over the whole file, which either
/// indexes the file or reports the faulty line.
///
/// # Errors
/// The file can't be read, or has changed.
pub fn index_range(
    file: &PartBytes,
    schema: &TableSchema,
    bytes: Range<u64>,
    should_continue: &dyn Fn() -> bool,
) -> Result<Option<RangeIndex>, TableError> {
    let Some((start, end)) = cut(file, schema, bytes.start)?.zip(cut(file, schema, bytes.end)?) else {
        return Ok(None);
    };
    let mut indexer = RecordIndexer::new(schema)?.starting_at(start, STRIDE);
    let mut buffer = vec![0; end.saturating_sub(start).min(file.read_bytes() as u64) as usize];
    for offset in (start..end).step_by(file.read_bytes()) {
        let chunk = &mut buffer[..(end - offset).min(file.read_bytes() as u64) as usize];
        file.read_into(offset, chunk)?;
        if indexer.push(chunk).is_err() || !should_continue() {
            return Ok(None);
        }
    }
    let is_whole = (end == file.bytes() && indexer.open_quote().is_none()) || indexer.is_between_records();
    if !is_whole {
        return Ok(None);
    }
    let (lines, record_lines) = (indexer.line_feeds(), indexer.lines().to_vec());
    Ok(indexer.finish().ok().map(|index| {
        let positions = index.blocks.into_iter().zip(record_lines);
        let before = std::iter::once((start, 1)).chain(positions.clone());
        let steps =
            positions.zip(before).map(|(position, before)| (position.0 - before.0, position.1 - before.1)).collect();
        RangeIndex { bytes: start..end, records: index.records, lines, steps, layout: None }
    }))
}

/// Returns the offset just after a line end at or after `offset`, at which to split the file. The start and the end of
/// the file are valid results too.
fn cut(file: &PartBytes, schema: &TableSchema, offset: u64) -> Result<Option<u64>, TableError> {
    let file_bytes = file.bytes();
    if offset == 0 || offset >= file_bytes {
        return Ok(Some(offset.min(file_bytes)));
    }
    let bytes = file.read(offset, CUT_DISTANCE_MAX.min(file_bytes - offset) as usize)?;
    let found = match schema.format {
        TableFormat::Csv => memchr::memchr2(b'\n', b'\r', &bytes)
            .map(|end| end + 1 + common_record_end(&bytes[end + 1..], schema.delimiter).unwrap_or(0)),
        _ => memchr::memchr(b'\n', &bytes).map(|end| end + 1),
    };
    let is_last = offset + bytes.len() as u64 == file_bytes;
    Ok(found.map(|found| offset + found as u64).or(is_last.then_some(file_bytes)))
}

/// Returns the offset after the first line end that is outside quotes under both assumptions: that `bytes` begin inside
/// quotes, and that they begin outside quotes.
fn common_record_end(bytes: &[u8], delimiter: u8) -> Option<usize> {
    memchr::memchr(b'"', bytes)?;
    let (mut outside, mut inside) = ((ScanState::Open, Marks::NONE), (ScanState::Quoted, Marks::NONE));
    bytes.chunks(WINDOW).enumerate().find_map(|(number, window)| {
        for (state, marks) in [&mut outside, &mut inside] {
            *state = scan(window, delimiter, *state, marks);
        }
        (0..window.len().div_ceil(BLOCK)).find_map(|word| {
            let both = outside.1.ends[word] & inside.1.ends[word];
            (both != 0).then(|| number * WINDOW + word * BLOCK + both.trailing_zeros() as usize + 1)
        })
    })
}

/// Skips `records` records, starting with the record at `offset`. Returns the offset of the next record, and the number
/// of lines skipped.
///
/// # Errors
/// The file can't be read, or has too few records, which means that it has changed since it was indexed.
pub fn record_after(
    file: &PartBytes,
    schema: &TableSchema,
    offset: u64,
    records: u8,
) -> Result<(u64, u64), TableError> {
    if records == 0 {
        return Ok((offset, 0));
    }
    let (mut indexer, file_bytes) = (RecordIndexer::new(schema)?.starting_at(offset, 1), file.bytes());
    for offset in (offset..file_bytes).step_by(SEEK_BYTES as usize) {
        indexer.push(&file.read(offset, SEEK_BYTES.min(file_bytes - offset) as usize)?)?;
        if let Some(found) = indexer.offsets().get(usize::from(records)) {
            return Ok((*found, indexer.lines()[usize::from(records)] - 1));
        }
    }
    Err(TableError::Changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{ProptestConfig, prop_assert_eq, proptest};
    use std::io::Write;

    fn open(text: &str, format: TableFormat) -> (PartBytes, TableSchema) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let schema = TableSchema { format, delimiter: b',', columns: Vec::new(), arrow: None };
        (PartBytes::from_file(file, None).unwrap(), schema)
    }

    fn in_one_pass(text: &str, format: TableFormat) -> Vec<u64> {
        let mut indexer = RecordIndexer::with_format(format, b',').unwrap().starting_at(0, 1);
        indexer.push(text.as_bytes()).unwrap();
        indexer.finish().unwrap().blocks
    }

    /// The offset of every record, or `None` if a range gives up.
    fn by_ranges(text: &str, format: TableFormat, range_bytes: u64) -> Option<Vec<u64>> {
        let ((file, schema), mut offsets, mut end) = (open(text, format), Vec::new(), 0);
        for start in (0..text.len() as u64).step_by(range_bytes as usize) {
            let index = index_range(&file, &schema, start..start + range_bytes, &|| true).unwrap()?;
            if index.bytes.start != end || index.bytes.end < end {
                return None;
            }
            end = index.bytes.end;
            for record in 0..index.records {
                let steps = index.steps[..=(record / STRIDE) as usize].iter();
                let known = steps.fold((index.bytes.start, 0), |sum, step| (sum.0 + step.0, sum.1 + step.1));
                let (offset, lines) = record_after(&file, &schema, known.0, record as u8).unwrap();
                let before = &text.as_bytes()[index.bytes.start as usize..offset as usize];
                assert_eq!(known.1 + lines, memchr::memchr_iter(b'\n', before).count() as u64);
                offsets.push(offset);
            }
        }
        Some(offsets)
    }

    #[test]
    fn byte_ranges_are_not_cut_at_quoted_newlines() {
        let row = |n| format!("{n},\"one\ntwo, \"\"{n}\"\"\r\nthree\",x\r\n");
        let text = "\u{feff}id,note,more\r\n".to_owned() + &(0..300).map(row).collect::<String>();
        for range_bytes in [101, 997, 9_000] {
            assert_eq!(by_ranges(&text, TableFormat::Csv, range_bytes), Some(in_one_pass(&text, TableFormat::Csv)));
        }
    }

    #[test]
    fn json_lines_are_cut_at_line_feeds() {
        let text = "{\"a\":\"x\"}\r\n\n {\"a\":2}\n".repeat(40);
        assert_eq!(by_ranges(&text, TableFormat::Ndjson, 37), Some(in_one_pass(&text, TableFormat::Ndjson)));
    }

    #[test]
    fn byte_range_that_ends_inside_quotes_is_not_indexed() {
        let text = format!("a\n\"{}\"\n", "x\n".repeat(CUT_DISTANCE_MAX as usize));
        let (file, schema) = open(&text, TableFormat::Csv);
        assert_eq!(index_range(&file, &schema, 0..100, &|| true).unwrap(), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        #[test]
        fn indexing_by_byte_ranges_matches_sequential_indexing(
            text in "h\n[\",\r\n ab]{0,150}",
            range_bytes in 5_u64..80,
        ) {
            if let Some(offsets) = by_ranges(&text, TableFormat::Csv, range_bytes) {
                prop_assert_eq!(offsets, in_one_pass(&text, TableFormat::Csv));
            }
        }
    }
}
