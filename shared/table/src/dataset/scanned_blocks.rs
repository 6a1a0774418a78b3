//! Gives a shard the text of its blocks from a [`TextScan`].

use super::scan_cursor::{BlockSegment, ReadSegment};
use super::slices::{PartSlice, TextSpan};
use super::{PartBytes, PartSlices, RowLocation, TextScan};
use crate::TableError;
use bytes::Bytes;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use std::ops::Range;
use std::sync::Arc;

/// How a shard's range maps to the table's blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockOrder {
    /// The range holds the numbers of rows that the scan has already read.
    Fixed,
    /// Each [`BLOCK_ROWS`] of the range are a ticket, which is bound to the table's next block when it is first used.
    /// Concurrent shards of any length thus share one position in the table, and a repeated shard gets the same blocks.
    ///
    /// A range may be split, but never merged with another. This keeps its blocks in ascending order, and its unbound
    /// tickets last.
    Interleaved,
}

/// The input of shards whose table is being scanned.
#[derive(Clone, Debug)]
pub struct ScannedInput {
    /// The job's scan.
    pub scan: Arc<TextScan>,
    /// Which blocks a shard gets.
    pub order: BlockOrder,
}

impl ScannedInput {
    /// Returns the blocks of a shard, whose range must begin at a multiple of [`BLOCK_ROWS`].
    pub fn blocks<'a>(&'a self, range: &Range<u64>, memory: &'a RunMemory) -> ScannedBlocks<'a> {
        let numbers = range.start / BLOCK_ROWS..range.end.div_ceil(BLOCK_ROWS);
        ScannedBlocks { input: self, numbers, memory, file: None, text: Bytes::new(), charge: None }
    }

    /// Returns the number of a shard's first row, for messages.
    pub fn first_row(&self, range: &Range<u64>) -> u64 {
        self.block(range.start / BLOCK_ROWS).map_or(0, |block| block * BLOCK_ROWS)
    }

    fn block(&self, number: u64) -> Option<u64> {
        match self.order {
            BlockOrder::Fixed => Some(number),
            BlockOrder::Interleaved => self.scan.claim(number),
        }
    }

    /// Returns the locations of ascending rows of a dataset, or nothing if the table is a single file.
    ///
    /// # Errors
    /// A file can't be read.
    pub fn locations(&self, rows: &[u64]) -> Result<Vec<RowLocation>, TableError> {
        let mut locations = Vec::new();
        if self.scan.table.is_dataset {
            for rows in rows.chunk_by(|one, other| one / BLOCK_ROWS == other / BLOCK_ROWS) {
                let slices = self.slices(self.scan.take(rows[0] / BLOCK_ROWS));
                let offsets = Vec::from_iter(rows.iter().map(|row| row % BLOCK_ROWS));
                locations.extend(slices.locations(&self.scan.table.schema, &offsets)?);
            }
        }
        Ok(locations)
    }

    fn slices(&self, segments: Vec<ReadSegment>) -> PartSlices {
        let table = &self.scan.table;
        let slice = |(BlockSegment { part: number, rows_before, rows, bytes, line, layout }, kept): ReadSegment| {
            let (part, rows) = (table.parts[number].clone(), rows.start - rows_before..rows.end - rows_before);
            let text = TextSpan { bytes, line, records_after: [0; 2], layout };
            (PartSlice { number, part, dir: None, rows, text, sent_bytes: None }, kept)
        };
        PartSlices { slices: segments.into_iter().map(slice).collect(), opener: Arc::clone(&table.opener) }
    }
}

/// The blocks of one shard.
#[derive(Debug)]
pub struct ScannedBlocks<'a> {
    input: &'a ScannedInput,
    /// The remaining blocks or tickets.
    numbers: Range<u64>,
    memory: &'a RunMemory,
    /// The file of the latest segment, with its index.
    file: Option<(usize, PartBytes)>,
    text: Bytes,
    charge: Option<Charge>,
}

impl ScannedBlocks<'_> {
    /// Returns the records of the current block, with the table's columns.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Moves to the next block and returns its first row, or `None` at the end of the shard. Blocks on I/O. A failed
    /// scan ends the shard too: its owner reports [`ScanProgress::error`](super::ScanProgress::error).
    ///
    /// The block's text is charged to the shard's memory if `is_charged`, or if it must be rewritten.
    ///
    /// # Errors
    /// A file has changed or can't be read, or the block exceeds the memory.
    pub fn advance(&mut self, is_charged: bool) -> Result<Option<u64>, TableError> {
        // Release the buffer first, so that the next read reuses it.
        (self.text, self.charge) = (Bytes::new(), None);
        let Some(block) = self.numbers.next().and_then(|number| self.input.block(number)) else { return Ok(None) };
        let scan = &self.input.scan;
        let segments = scan.take(block);
        for (segment, _) in &segments {
            self.with_file(segment, |file| file.check(Ok(())))?;
        }
        let is_verbatim = |own: &BlockSegment| own.layout.is_none() && scan.table.parts[own.part].values.is_empty();
        (self.text, self.charge) = match &segments[..] {
            [(segment, kept)] if is_verbatim(segment) => {
                let len = segment.bytes.end - segment.bytes.start;
                let charge = is_charged.then(|| self.memory.charge(len)).transpose()?;
                let read = |file: &PartBytes| file.read(segment.bytes.start, len as usize).map(Bytes::from);
                (kept.clone().map_or_else(|| self.with_file(segment, read), Ok)?, charge)
            }
            _ => {
                let (text, charge) = self.input.slices(segments).records(&scan.table.schema, self.memory)?;
                (text, Some(charge))
            }
        };
        Ok(Some(block * BLOCK_ROWS))
    }

    /// Calls `work` with a segment's file. Each shard opens its files by path, to detect that one was replaced.
    fn with_file<T>(
        &mut self,
        segment: &BlockSegment,
        work: impl FnOnce(&PartBytes) -> Result<T, TableError>,
    ) -> Result<T, TableError> {
        let table = &self.input.scan.table;
        let part = &table.parts[segment.part];
        let known = self.file.take().filter(|(number, _)| *number == segment.part);
        let file = known.map_or_else(|| table.opener.open(part, None).map(|file| (segment.part, file)), Ok);
        file.and_then(|file| work(&self.file.insert(file).1)).map_err(|error| error.in_part(&part.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataset::records::each_record;
    use crate::dataset::{PartOpener, ScannedTable};
    use quipu_kernel::budget::ByteBudget;
    use quipu_spec::dataset::{ByteRanges, PartLocation, TablePart};
    use std::sync::atomic::{AtomicUsize, Ordering};

    const ROWS: u64 = 9 * BLOCK_ROWS + 5;
    const AMPLE_BYTES: u64 = 64 << 20;

    /// A file that counts the bytes that are read from it.
    #[derive(Debug)]
    struct CountedFile(String, AtomicUsize);

    impl ByteRanges for CountedFile {
        fn bytes(&self) -> u64 {
            self.0.len() as u64
        }

        fn read(&self, offset: u64, len: usize) -> std::io::Result<Vec<u8>> {
            self.1.fetch_add(len, Ordering::Relaxed);
            Ok(self.0.as_bytes()[offset as usize..][..len].to_vec())
        }
    }

    #[derive(Debug)]
    struct CountedFiles(Vec<Arc<CountedFile>>);

    impl PartOpener for CountedFiles {
        fn open(&self, part: &TablePart, _: Option<&str>) -> Result<PartBytes, TableError> {
            Ok(PartBytes::Ranges(self.0[part.name.parse::<usize>().unwrap()].clone()))
        }
    }

    /// Returns a record of two lines. The second block is longer than a read.
    fn record(row: u64) -> String {
        format!("{row},\"a\n{}\"", "b".repeat(if row / BLOCK_ROWS == 1 { 99 } else { 9 }))
    }

    /// Returns a scan of files that begin at `starts`.
    fn scan(starts: &[u64], order: BlockOrder, bytes_max: u64) -> (ScannedInput, Arc<CountedFiles>) {
        let file = |(start, end): (&u64, &u64)| {
            let text = (*start..*end).fold("\u{feff}n,t".to_owned(), |text, row| text + "\r\n" + &record(row));
            Arc::new(CountedFile(text, AtomicUsize::new(0)))
        };
        let files = Arc::new(CountedFiles(starts.iter().zip(starts[1..].iter().chain([&ROWS])).map(file).collect()));
        let part = |number: usize| {
            let place = PartLocation::Shared { path: String::new(), version: None };
            TablePart { name: number.to_string(), place, values: Vec::new(), rewritten: false, counted: None }
        };
        let schema = crate::infer_bytes(b"n,t\n1,a\n", true, Default::default()).unwrap().schema;
        let parts = (0..starts.len()).map(part).collect();
        let table = ScannedTable { parts, schema, opener: files.clone(), is_dataset: starts.len() > 1 };
        (ScannedInput { scan: Arc::new(TextScan::new(table, bytes_max)), order }, files)
    }

    /// Runs a shard, checks its records, and returns the numbers of its blocks.
    fn run(input: &ScannedInput, numbers: Range<u64>) -> Vec<u64> {
        let memory = RunMemory::new(ByteBudget::new("memory", AMPLE_BYTES));
        let mut blocks = input.blocks(&(numbers.start * BLOCK_ROWS..numbers.end * BLOCK_ROWS), &memory);
        let mut found = Vec::new();
        while let Some(first) = blocks.advance(true).unwrap() {
            let mut rows = first..ROWS.min(first + BLOCK_ROWS);
            each_record(&input.scan.table.schema, blocks.text(), |range| {
                assert_eq!(&blocks.text()[range], record(rows.next().unwrap()).as_bytes());
            });
            assert_eq!(rows.next(), None);
            found.push(first / BLOCK_ROWS);
        }
        found
    }

    #[test]
    fn concurrent_shards_read_each_byte_once() {
        for starts in [&[0][..], &[0, 7, 7, BLOCK_ROWS, 5 * BLOCK_ROWS + 1, ROWS]] {
            let (input, files) = scan(starts, BlockOrder::Interleaved, AMPLE_BYTES);
            let mut blocks = crate::dataset::in_parallel(&[0, 20, 40], 3, |at| run(&input, *at..at + 20)).concat();
            blocks.sort_unstable();
            assert_eq!(blocks, Vec::from_iter(0..10));
            for file in &files.0 {
                assert_eq!(file.1.load(Ordering::Relaxed), file.0.len());
            }
        }
    }

    #[test]
    fn repeated_shard_gets_the_same_blocks() {
        let (input, _) = scan(&[0, 7], BlockOrder::Interleaved, AMPLE_BYTES);
        assert_eq!(run(&input, 10..11), [0]);
        assert_eq!(run(&input, 0..2), [1, 2]);
        assert_eq!(run(&input, 10..12), [0, 3]);
        input.scan.stop();
        assert_eq!(run(&input, 0..10), [1, 2]);
    }

    #[test]
    fn blocks_beyond_the_memory_limit_are_read_again() {
        for bytes_max in [0, 400 << 10] {
            let (input, files) = scan(&[0], BlockOrder::Fixed, bytes_max);
            input.scan.read_until(&|_| false);
            assert_eq!(run(&input, 0..10), Vec::from_iter(0..10));
            let file = &files.0[0];
            assert!(file.1.load(Ordering::Relaxed) + bytes_max as usize >= 2 * file.0.len() - "\u{feff}n,t\r\n".len());
        }
    }

    #[test]
    fn rows_of_a_dataset_are_located_in_their_files() {
        let (input, _) = scan(&[0, 7], BlockOrder::Fixed, AMPLE_BYTES);
        input.scan.read_until(&|_| false);
        let found = input.locations(&[6, 7, 10_007]).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(ToString::to_string)), ["0:14", "1:2", "1:20002"]);
    }
}
