//! Joins the indexes of byte ranges, which workers deliver in any order, into one index with the byte offset of each
//! block of rows.
//!
//! The files of a table are treated as one concatenated byte sequence, and a worker is asked for a range of those
//! bytes.

use quipu_calc::table::BLOCK_BYTES_MAX;
use quipu_calc::table::dataset::range_index::{BlockStart, RangeIndex, STRIDE};
use quipu_calc::table::dataset::{CsvLayout, JoinedPart};
use quipu_spec::BLOCK_ROWS;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The length to which short files are padded, which bounds the number of files in a range.
const FILE_BYTES_MIN: u64 = 256 << 10;

/// Only a sequential pass can index the table: a range was cut inside a record, is invalid, or is close to a limit.
#[derive(Debug, PartialEq, Eq)]
pub struct NeedsSequentialPass;

/// The index of a table, assembled up to the first byte range whose index has not arrived from a worker.
#[derive(Clone, Debug, Default)]
pub struct IndexAssembly {
    /// The cache key of the complete index.
    pub(crate) identity: Option<blake3::Hash>,
    files: Vec<Range<u64>>,
    /// Byte ranges that arrived before an earlier range. Maps the requested start offset to the requested end offset
    /// and the worker's output.
    waiting: BTreeMap<u64, (u64, Option<Vec<RangeIndex>>)>,
    /// The requested end offset of the last byte range that was added to the index.
    asked_end: u64,
    /// The actual offset and line at which the indexed ranges end, in the last file of `parts`.
    end: (u64, u64),
    parts: Vec<JoinedPart>,
    blocks: Vec<BlockStart>,
}

impl IndexAssembly {
    /// Creates an empty index for files of these lengths. Returns `None` if their sum is out of range.
    pub(crate) fn new(lengths: &[u64], identity: Option<blake3::Hash>) -> Option<Self> {
        let (mut files, mut start) = (Vec::new(), 0_u64);
        for &bytes in lengths {
            let next = start.checked_add(bytes.max(FILE_BYTES_MIN)).filter(|next| i64::try_from(*next).is_ok())?;
            files.push(start..start + bytes);
            start = next;
        }
        Some(Self { identity, files, ..Self::default() })
    }

    /// Returns the end of the byte range that workers must index.
    pub fn bytes(&self) -> u64 {
        self.files.last().map_or(0, |last| last.end.max(last.start + 1))
    }

    /// Returns the number of each file that overlaps `asked`, with the overlap as offsets within that file.
    pub fn ranges(&self, asked: Range<u64>) -> Vec<(usize, Range<u64>)> {
        let first = self.files.partition_point(|file| file.start < asked.start && file.end <= asked.start);
        let files = self.files.iter().enumerate().skip(first).take_while(|(_, file)| file.start < asked.end);
        let own = |file: &Range<u64>| asked.start.saturating_sub(file.start)..asked.end.min(file.end) - file.start;
        files.map(|(number, file)| (number, own(file))).collect()
    }

    /// Adds a worker's output for the bytes that it was asked to index.
    pub fn add(&mut self, asked: Range<u64>, output: &[u8]) -> Result<(), NeedsSequentialPass> {
        self.waiting.insert(asked.start, (asked.end, postcard::from_bytes(output).ok().flatten()));
        // Add ranges in order, because only the preceding ranges prove that a range starts at a record boundary.
        while let Some((asked_end, indexes)) = self.waiting.remove(&self.asked_end) {
            let ranges = self.ranges(self.asked_end..asked_end);
            let indexes = indexes.filter(|indexes| indexes.len() == ranges.len()).ok_or(NeedsSequentialPass)?;
            for ((file, own), mut index) in ranges.into_iter().zip(indexes) {
                if own.start == 0 {
                    self.begin_file(file, index.layout.take());
                }
                self.join(&index, own.end).ok_or(NeedsSequentialPass)?;
            }
            self.asked_end = asked_end;
        }
        Ok(())
    }

    fn begin_file(&mut self, number: usize, layout: Option<CsvLayout>) {
        let (first_row, before) = self.parts.last().map_or((0, None), |last| (last.rows.end, last.layout.clone()));
        let layout = layout.map(|own| before.filter(|before| **before == own).unwrap_or_else(|| Arc::new(own)));
        let bytes = self.files[number].end - self.files[number].start;
        self.parts.push(JoinedPart { rows: first_row..first_row, bytes, layout, is_complete: false });
        self.end = (0, 1);
    }

    fn join(&mut self, RangeIndex { bytes, records, lines, steps, .. }: &RangeIndex, asked_end: u64) -> Option<()> {
        let (part, (mut offset, mut line)) = (self.parts.last_mut()?, self.end);
        if bytes.start != offset || !(asked_end..=part.bytes).contains(&bytes.end) {
            return None;
        }
        let len = bytes.end.checked_sub(bytes.start)?;
        if *records.max(lines) > len || steps.len() as u64 != records.div_ceil(STRIDE) {
            return None;
        }
        let (first_block, end_row) = (part.rows.start.div_ceil(BLOCK_ROWS) as usize, part.rows.end + records);
        // The exact size of a block is unknown, so allow only half of `BLOCK_BYTES_MAX`.
        let fits = |blocks: &[BlockStart], end: u64| {
            blocks[first_block..].last().is_none_or(|last| end - last.offset <= BLOCK_BYTES_MAX / 2)
        };
        for (step, row) in steps.iter().zip((part.rows.end..).step_by(STRIDE as usize)) {
            offset = offset.checked_add(step.0).filter(|offset| *offset < bytes.end && fits(&self.blocks, *offset))?;
            line += step.1.min(step.0);
            let block_row = row.next_multiple_of(BLOCK_ROWS);
            if block_row < end_row.min(row + STRIDE) {
                self.blocks.push(BlockStart { offset, line, records_after: u8::try_from(block_row - row).ok()? });
            }
        }
        (part.rows.end, part.is_complete) = (end_row, asked_end == part.bytes);
        self.end = (bytes.end, self.end.1 + lines);
        fits(&self.blocks, bytes.end).then_some(())
    }

    /// Returns the files that are indexed so far. The last file may be only partly indexed.
    pub(crate) fn parts(&self) -> &[JoinedPart] {
        &self.parts
    }

    /// Returns the block starts found so far.
    pub(crate) fn blocks(&self) -> &[BlockStart] {
        &self.blocks
    }

    /// Returns the number of rows, once all byte ranges are indexed.
    pub(crate) fn rows(&self) -> Option<u64> {
        if self.asked_end >= self.bytes() { self.parts.last().map(|last| last.rows.end) } else { None }
    }

    /// Returns an upper bound on the memory that the complete index uses.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let layouts = self.parts.iter().filter_map(|part| part.layout.as_deref()).map(CsvLayout::memory_bytes);
        let lists = size_of_val(&*self.files) + size_of_val(&*self.parts) + size_of_val(&*self.blocks);
        (size_of::<Self>() + lists) as u64 + layouts.sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a worker's output for one-line records of ten bytes, given the first and end row in each file.
    fn output(files: &[(u64, u64)]) -> Vec<u8> {
        let index = |&(first, end): &(u64, u64)| {
            let records = end - first;
            let steps = (0..records.div_ceil(STRIDE)).map(|step| step.min(1) * STRIDE).map(|rows| (rows * 10, rows));
            RangeIndex { bytes: first * 10..end * 10, records, lines: records, steps: steps.collect(), layout: None }
        };
        postcard::to_stdvec(&Some(Vec::from_iter(files.iter().map(index)))).unwrap()
    }

    /// Returns the first row of each block, counted within its file.
    fn block_rows(assembly: &IndexAssembly) -> Vec<u64> {
        assert!(assembly.blocks().iter().all(|start| start.line == start.offset / 10 + 1));
        assembly.blocks().iter().map(|start| start.offset / 10 + u64::from(start.records_after)).collect()
    }

    #[test]
    fn indexes_of_byte_ranges_can_arrive_in_any_order() {
        let mut assembly = IndexAssembly::new(&[130_000], None).unwrap();
        assembly.add(81_915..140_000, &output(&[(8_192, 13_000)])).unwrap();
        assembly.add(0..39_999, &output(&[(0, 4_000)])).unwrap();
        assert_eq!((assembly.blocks().len(), assembly.rows()), (1, None));
        assembly.add(39_999..81_915, &output(&[(4_000, 8_192)])).unwrap();
        assert_eq!(block_rows(&assembly), [0, 4_096, 8_192, 12_288]);
        assert_eq!(assembly.rows(), Some(13_000));
    }

    #[test]
    fn rows_are_numbered_consecutively_across_files() {
        let mut assembly = IndexAssembly::new(&[50_000, 0, 80_000, 0], None).unwrap();
        let cut = 2 * FILE_BYTES_MIN + 10_000;
        assert_eq!(assembly.ranges(0..cut), [(0, 0..50_000), (1, 0..0), (2, 0..10_000)]);
        assert_eq!(assembly.ranges(50_000..FILE_BYTES_MIN), []);
        assembly.add(0..cut, &output(&[(0, 5_000), (0, 0), (0, 1_000)])).unwrap();
        assert_eq!(Vec::from_iter(assembly.parts().iter().map(|part| part.is_complete)), [true, true, false]);
        assembly.add(cut..assembly.bytes(), &output(&[(1_000, 8_000), (0, 0)])).unwrap();
        assert_eq!(block_rows(&assembly), [0, 4_096, 3_192, 7_288]);
        assert_eq!(assembly.rows(), Some(13_000));
    }

    #[test]
    fn invalid_range_index_forces_sequential_indexing() {
        let wrong = [&[(11, 20)][..], &[(10, 19)], &[(10, 21)], &[]].map(output);
        for second in wrong.into_iter().chain([vec![0], vec![1, 0xff]]) {
            let mut assembly = IndexAssembly::new(&[200], None).unwrap();
            assembly.add(0..100, &output(&[(0, 10)])).unwrap();
            assert_eq!(assembly.add(100..200, &second), Err(NeedsSequentialPass));
        }
    }
}
