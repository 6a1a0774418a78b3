//! Reads the files of a text table in order, and cuts their bytes at the boundaries of blocks.

use super::records::CsvLayout;
use super::scan_buffers::{ScanBuffer, ScanBuffers};
use super::{FILE_READ_BYTES, PartBytes, PartOpener};
use crate::{RecordIndexer, TableError};
use bytes::Bytes;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::dataset::TablePart;
use quipu_spec::job::{TableFormat, TableSchema};
use std::ops::Range;
use std::sync::Arc;

/// The limits on the size of one read.
const READ_BYTES_MIN: usize = 32 << 10;
const READ_BYTES_MAX: usize = 1 << 20;

/// A table of local text files.
#[derive(Debug)]
pub struct ScannedTable {
    /// The files in row order.
    pub parts: Vec<TablePart>,
    /// The table's schema.
    pub schema: TableSchema,
    /// Opens the files.
    pub opener: Arc<dyn PartOpener>,
    /// Whether the table is a dataset. Otherwise it is one file with exactly the schema's columns.
    pub is_dataset: bool,
}

/// The part of a block that lies in one file.
#[derive(Clone, Debug)]
pub(super) struct BlockSegment {
    /// The file's index in the table.
    pub part: usize,
    /// The number of rows in earlier files.
    pub rows_before: u64,
    pub rows: Range<u64>,
    /// The byte range in the file. It starts at a record, or at 0, before the header, if the block began in an earlier
    /// file.
    pub bytes: Range<u64>,
    /// The line number at the start of `bytes`.
    pub line: u64,
    pub layout: Option<Arc<CsvLayout>>,
}

/// A segment with its bytes, if they fit into the scan's memory.
pub(super) type ReadSegment = (BlockSegment, Option<Bytes>);

#[derive(Debug)]
pub(super) struct ScanCursor {
    /// The incomplete segment. Its bytes end where the next read begins.
    segment: BlockSegment,
    file: Option<CursorFile>,
    /// The last bytes of `segment` are in `buffer`, or in `tail` if their buffer went to the previous segment.
    buffer: Option<ScanBuffer>,
    tail: Vec<u8>,
    /// The length of the latest whole block.
    block_bytes: usize,
}

#[derive(Debug)]
struct CursorFile {
    bytes: PartBytes,
    len: u64,
    indexer: RecordIndexer,
}

impl ScanCursor {
    pub(super) fn new() -> Self {
        let segment = BlockSegment { part: 0, rows_before: 0, rows: 0..0, bytes: 0..0, line: 1, layout: None };
        Self { segment, file: None, buffer: None, tail: Vec::new(), block_bytes: FILE_READ_BYTES }
    }

    pub(super) fn is_at_end(&self, table: &ScannedTable) -> bool {
        self.segment.part == table.parts.len()
    }

    /// Reads once, and returns the segments that this completes.
    pub(super) fn advance(
        &mut self,
        table: &ScannedTable,
        buffers: &Arc<ScanBuffers>,
    ) -> Result<Vec<ReadSegment>, TableError> {
        let Some(part) = table.parts.get(self.segment.part) else { return Ok(Vec::new()) };
        let file = self.file.take().map_or_else(|| self.open(table, part), Ok);
        file.and_then(|file| self.read(table, file, buffers)).map_err(|error| error.in_part(&part.name))
    }

    fn open(&self, table: &ScannedTable, part: &TablePart) -> Result<CursorFile, TableError> {
        let bytes = table.opener.open(part, None)?;
        if let (PartBytes::File(file), false) = (&bytes, table.is_dataset) {
            file.check_columns(&table.schema)?;
        }
        let indexer = RecordIndexer::new(&table.schema)?.after_records(self.segment.rows_before);
        Ok(CursorFile { len: bytes.source()?.len(), bytes, indexer })
    }

    /// Returns a read size that ends just past a block boundary, because the bytes past the boundary must be copied.
    fn read_bytes(&self) -> usize {
        let pending = (self.segment.bytes.end - self.segment.bytes.start) as usize;
        let wanted = FILE_READ_BYTES.next_multiple_of(self.block_bytes) + self.block_bytes / 64;
        wanted.checked_sub(pending).unwrap_or(pending / 8).clamp(READ_BYTES_MIN, READ_BYTES_MAX)
    }

    fn read(
        &mut self,
        table: &ScannedTable,
        mut file: CursorFile,
        buffers: &Arc<ScanBuffers>,
    ) -> Result<Vec<ReadSegment>, TableError> {
        let offset = self.segment.bytes.end;
        let end = file.len.min(offset + self.read_bytes() as u64);
        let len = (end - offset) as usize;
        if !buffers.fits(len) {
            self.buffer = None;
        }
        let mut buffer = self.buffer.take().unwrap_or_else(|| buffers.take(self.tail.len() + len));
        let (tail, new) = buffer.extend(self.tail.len() + len).split_at_mut(self.tail.len());
        tail.copy_from_slice(&self.tail);
        self.tail.clear();
        file.bytes.read_into(offset, new)?;
        if offset == 0 && len > 0 && table.is_dataset && table.schema.format == TableFormat::Csv {
            let constants = table.parts[self.segment.part].values.len();
            let layout = CsvLayout::from_header(&table.schema, constants, &new[..len.min(FILE_READ_BYTES)])?;
            if layout.as_ref() != self.segment.layout.as_deref() {
                self.segment.layout = layout.map(Arc::new);
            }
        }
        let mut segments = self.cut_blocks(&mut file.indexer, new)?;
        let first = end - buffer.as_ref().len() as u64;
        if end == file.len {
            file.indexer.check_end_of_part(table.parts.len())?;
            segments.extend(self.cut(file.indexer.records(), end, 1));
            let next = &mut self.segment;
            (next.part, next.rows_before, next.bytes) = (next.part + 1, next.rows.end, 0..0);
        } else {
            self.file = Some(file);
            if segments.is_empty() {
                self.buffer = Some(buffer);
                return Ok(Vec::new());
            }
            self.tail.extend_from_slice(&buffer.as_ref()[self.segment.bytes.start.saturating_sub(first) as usize..]);
        }
        let text = buffers.fits(0).then(|| Bytes::from_owner(buffer));
        let text_of = |bytes: &Range<u64>| {
            Some(text.as_ref()?.slice(bytes.start.checked_sub(first)? as usize..(bytes.end - first) as usize))
        };
        Ok(segments.iter().map(|segment| (segment.clone(), text_of(&segment.bytes))).collect())
    }

    /// Returns the segments that end where a block begins in `new`, the next bytes of the file.
    fn cut_blocks(&mut self, indexer: &mut RecordIndexer, new: &[u8]) -> Result<Vec<BlockSegment>, TableError> {
        let (first_block, known) = (indexer.records().div_ceil(BLOCK_ROWS), indexer.offsets().len());
        indexer.push(new)?;
        self.segment.bytes.end += new.len() as u64;
        let starts = (first_block..).zip(indexer.offsets()[known..].iter().zip(&indexer.lines()[known..]));
        Ok(starts.filter_map(|(block, (offset, line))| self.cut(block * BLOCK_ROWS, *offset, *line)).collect())
    }

    /// Begins a segment at `row`. Returns the previous one, unless it has no rows.
    fn cut(&mut self, row: u64, offset: u64, line: u64) -> Option<BlockSegment> {
        let next = &mut self.segment;
        let done = BlockSegment { rows: next.rows.start..row, bytes: next.bytes.start..offset, ..next.clone() };
        (next.rows, next.bytes.start, next.line) = (row..row, offset, line);
        if row - done.rows.start == BLOCK_ROWS {
            self.block_bytes = (offset - done.bytes.start) as usize;
        }
        (!done.rows.is_empty()).then_some(done)
    }
}
