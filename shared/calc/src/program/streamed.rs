//! Streams the text input of a shard through a small buffer, which stays in the CPU cache. This also lets a shard that
//! only computes reductions have an input of any size.

use super::output::ShardText;
use super::run::Rows;
use super::{JobProgram, ProgramInput};
use crate::error::{RunError, StepError};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Values};
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table::dataset::SliceRecords;
use std::ops::Range;

/// The minimum size of a read, in bytes.
const READ_BYTES_MIN: usize = 512 << 10;

/// A function that fills a buffer with the input bytes at the given offset. It returns the number of bytes read, which
/// is less than the buffer's length only at the end of the input.
type ReadText<'a> = Box<dyn FnMut(u64, &mut [u8]) -> Result<usize, StepError> + 'a>;

pub(super) struct StreamedRows<'a> {
    prepared: &'a JobProgram,
    schema: &'a TableSchema,
    read: ReadText<'a>,
    /// The byte range of the shard that is not parsed yet. For a dataset, the end is unknown until it is reached.
    unparsed: Range<u64>,
    next_row: u64,
    buffer: Vec<u8>,
    /// The range of `buffer` that holds bytes that have been read but not parsed yet.
    buffered: Range<usize>,
    /// The expected size in bytes of the next block's text.
    block_bytes: usize,
    records: Vec<Range<usize>>,
    memory: &'a RunMemory,
    charge: Charge,
}

impl<'a> StreamedRows<'a> {
    /// Opens the stream. Returns `None` if the shard renders text, or if its input is already in memory.
    pub(super) fn open(
        prepared: &'a JobProgram,
        (input, schema): (&'a ProgramInput, &'a TableSchema),
        first_row: u64,
        memory: &'a RunMemory,
    ) -> Result<Option<Self>, StepError> {
        let (bytes, read): (_, ReadText<'a>) = match input {
            _ if prepared.renders_records() => return Ok(None),
            ProgramInput::File { file, offset, len } => {
                let read = |offset, out: &mut [u8]| {
                    file.read_into(offset, out).map_err(|error| RunError::from_file_error(file.path(), error))?;
                    Ok(out.len())
                };
                (*offset..offset.saturating_add(*len), Box::new(read))
            }
            ProgramInput::Dataset(slices) => {
                let mut records = SliceRecords::new(slices, schema, memory)?;
                (0..u64::MAX, Box::new(move |_, out| Ok(records.read(out)?)))
            }
            _ => return Ok(None),
        };
        Ok(Some(Self {
            prepared,
            schema,
            read,
            unparsed: bytes,
            next_row: first_row,
            buffer: Vec::new(),
            buffered: 0..0,
            block_bytes: READ_BYTES_MIN,
            records: Vec::new(),
            memory,
            charge: memory.charge(0)?,
        }))
    }

    fn bytes_left(&self) -> usize {
        usize::try_from(self.unparsed.end - self.unparsed.start).unwrap_or(usize::MAX)
    }

    /// Reads until the buffer holds `block_bytes` of unparsed input, or all of the shard's remaining input.
    fn fill(&mut self) -> Result<(), StepError> {
        let kept = self.buffered.len();
        if kept >= self.block_bytes.min(self.bytes_left()) {
            return Ok(());
        }
        let len = self.block_bytes.max(READ_BYTES_MIN).min(self.bytes_left());
        self.buffer.copy_within(self.buffered.clone(), 0);
        if len > self.buffer.len() {
            self.memory.resize(&mut self.charge, len as u64)?;
            self.buffer.reserve_exact(len - self.buffer.len());
            self.buffer.resize(len, 0);
        }
        self.buffered = 0..kept + (self.read)(self.unparsed.start + kept as u64, &mut self.buffer[kept..len])?;
        if self.buffered.end < len {
            self.unparsed.end = self.unparsed.start + self.buffered.end as u64;
        }
        Ok(())
    }
}

impl Rows for StreamedRows<'_> {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        while !self.unparsed.is_empty() {
            self.fill()?;
            let bytes = &self.buffer[self.buffered.clone()];
            let mut reader = self.prepared.block_reader(self.schema, bytes, self.next_row)?;
            let rows =
                reader.next_block(block, &mut self.records).map_err(|error| RunError::Table(error.to_string()))?;
            let mut used = self.records.last().map_or(0, |record| record.end);
            let has_line_end = match self.schema.format {
                TableFormat::Csv => used < bytes.len(),
                _ => bytes[used..].contains(&b'\n'),
            };
            if rows as u64 != BLOCK_ROWS || !has_line_end {
                if bytes.len() < self.bytes_left() {
                    // The buffer ends within the block: read more, and parse the block again.
                    self.block_bytes = bytes.len() + bytes.len() / 2;
                    continue;
                }
                used = bytes.len();
            }
            self.unparsed.start += used as u64;
            self.buffered.start += used;
            self.next_row += rows as u64;
            self.block_bytes = used + used / 8;
            return Ok(rows > 0);
        }
        Ok(false)
    }

    fn render(&mut self, _: &Block, _: &[Values], _: &mut ShardText) -> Result<(), StepError> {
        Err(RunError::Input("streamed rows cannot be rendered as text".into()).into())
    }
}
