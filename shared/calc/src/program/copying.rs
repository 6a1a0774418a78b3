//! Copies the unchanged column chunks of a Parquet file into the output without decoding them.

use super::columnar::{COPIES_WRITTEN, at, written_bytes};
use super::output::ShardText;
use super::run::Rows;
use super::{JobProgram, ProgramInput};
use crate::error::{RunError, StepError};
use arrow_array::RecordBatch;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Values};
use quipu_spec::job::{JobKind, RowFormat, TableSchema};
use quipu_table::columnar::{ChunkCopy, ColumnarFile, ColumnarReader, CopyTarget, Decode, RowsRequest};
use quipu_table::render::{CopyError, CopyingWriter, OutputCell};
use std::ops::Range;
use std::sync::Arc;

impl JobProgram {
    /// Returns the median number of rows per row group of `file`, if the job copies its column chunks.
    pub fn copied_group_rows(&self, file: &ColumnarFile) -> Option<u64> {
        let groups = ChunkCopy::new(file, &self.copy_target()?)?.groups_from(&(0..file.rows()));
        let mut sizes = Vec::from_iter(groups.iter().map(|(_, rows)| rows.end - rows.start));
        sizes.sort_unstable();
        sizes.get(sizes.len() / 2).copied()
    }

    /// Returns the rows that the shard of `range` evaluates. If it copies column chunks, they extend to the end of its
    /// last row group.
    ///
    /// # Errors
    /// The shard's file cannot be opened.
    pub fn evaluated_rows(&self, range: &Range<u64>, input: &ProgramInput) -> Result<Range<u64>, RunError> {
        let mut end = range.end;
        if let JobKind::Map { schema, .. } = &self.spec.kind
            && schema.format.is_columnar()
            && let Some(target) = self.copy_target()
        {
            let file = self.file.single(input, schema).map_err(|error| match error {
                StepError::Memory(over) => RunError::Memory { first: range.start + 1, over },
                StepError::Run(error) => error,
            })?;
            let last = file.and_then(|(_, file)| ChunkCopy::new(&file, &target)?.groups_from(range).pop());
            end = last.map_or(end, |(_, rows)| rows.end.max(end));
        }
        Ok(range.start..end)
    }

    /// Returns a description of the job's output for copying column chunks, or `None` if the job may not copy chunks.
    pub(super) fn copy_target(&self) -> Option<CopyTarget> {
        let spec = &*self.spec;
        let is_allowed = spec.copy_chunks
            && spec.format == RowFormat::Parquet
            && spec.keeps_all_rows()
            && spec.rename.is_empty()
            && self.replaced_columns().is_empty();
        if !is_allowed {
            return None;
        }
        let types = Arc::clone(self.output.as_ref()?.schema());
        let passed_on = |cell: &OutputCell| if let OutputCell::Input(column) = *cell { Some(column) } else { None };
        Some(CopyTarget {
            cells: self.layout.cells().iter().map(passed_on).collect(),
            types,
            takes_zstd: spec.copy_zstd,
        })
    }
}

/// A row source that copies unchanged column chunks to the output. It reads past the end of the shard's range, up to
/// the end of the shard's last row group.
pub(super) struct CopyingRows {
    path: String,
    reader: ColumnarReader,
    writer: CopyingWriter,
    batch: Option<RecordBatch>,
    charge: Charge,
    memory: Arc<RunMemory>,
}

impl CopyingRows {
    /// Opens the row source, or returns `None` if the job or its file does not allow copying column chunks. All shards
    /// of a job make the same decision.
    pub(super) fn open(
        range: &Range<u64>,
        input: &ProgramInput,
        prepared: &JobProgram,
        schema: &TableSchema,
        memory: &Arc<RunMemory>,
    ) -> Result<Option<Self>, StepError> {
        let Some((all, target)) = prepared.output.as_ref().zip(prepared.copy_target()) else { return Ok(None) };
        let file = prepared.file.single(input, schema)?;
        let Some(copy) = file.and_then(|(_, file)| ChunkCopy::new(&file, &target)) else { return Ok(None) };

        let copied: Vec<bool> = copy.copied().collect();
        let mut request = RowsRequest { kept: Some(copy.decoded(&target)), ..prepared.rows_request(range.clone()) };
        if request.kept.as_ref().is_some_and(Vec::is_empty) {
            request.decode = Decode::Wanted;
        }
        let encoded = all.without(&copied, &prepared.layout, &request.columns(schema));
        let writer = CopyingWriter::new(copy, all.clone(), encoded, range);
        request.rows.end = writer.end_row().unwrap_or(0).max(range.end);
        let (path, reader) = prepared.file.reader(input, schema, (request, &prepared.columns), memory)?;
        let path = path.to_owned();
        Ok(Some(Self { path, reader, writer, batch: None, charge: memory.charge(0)?, memory: Arc::clone(memory) }))
    }
}

impl Rows for CopyingRows {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        // Free the previous batch before decoding the next one.
        self.batch = None;
        self.batch = self.reader.next_block(block).map_err(|error| at(&self.path, error))?;
        Ok(self.batch.is_some())
    }

    fn render(&mut self, block: &Block, values: &[Values], out: &mut ShardText) -> Result<(), StepError> {
        let Some(batch) = &self.batch else { return Ok(()) };
        let rows = block.first_row..block.first_row + block.len as u64;
        // Charge the copied column chunks twice, because a remote one is in memory twice while it is appended.
        let chunks = self.memory.charge(2 * self.writer.copied_bytes(rows.end))?;
        self.memory.grow(&mut self.charge, COPIES_WRITTEN * written_bytes(batch, values))?;
        out.append(|out| {
            // Once they are written, `append` charges them as part of the output.
            let _chunks = chunks;
            self.writer.write(rows, batch, values, out).map_err(|error| match error {
                CopyError::Input(error) => at(&self.path, error),
                CopyError::Output(error) => RunError::Output(format!("write rows: {error}")).into(),
            })
        })?;
        // A row group cannot end early here, and is in memory twice when it is written.
        self.memory.fit_large(self.writer.buffered_bytes());
        Ok(self.memory.resize(&mut self.charge, self.writer.buffered_bytes())?)
    }
}
