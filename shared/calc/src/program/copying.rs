//! Copies the unchanged column chunks of Parquet files into the output without decoding them.

use super::columnar::{COPIES_WRITTEN, at, written_bytes};
use super::output::ShardText;
use super::run::Rows;
use super::{JobProgram, ProgramInput};
use crate::error::{RunError, StepError};
use arrow_array::RecordBatch;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Values};
use quipu_spec::job::{JobKind, RowFormat, TableInput, TableSchema};
use quipu_table::TableError;
use quipu_table::columnar::{ChunkCopy, ColumnarFile, ColumnarReader, CopyTarget, Decode, RowsRequest};
use quipu_table::dataset::{CopiedPart, PartSlices};
use quipu_table::render::{CopyError, CopyingWriter, OutputCell, OutputColumns};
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
        let (JobKind::Map { schema, .. }, Some(target)) = (&self.spec.kind, self.copy_target()) else {
            return Ok(range.clone());
        };
        let last_group = || -> Result<_, StepError> {
            let last = self.copied_parts(range, input).pop();
            Ok(match last.map(|last| CopiedPart::open(last, &self.file.parts, schema, &target)).transpose()? {
                Some(part) => Some(part.rows),
                None => {
                    self.single_copy(input, schema, &target)?.and_then(|copy| Some(copy.groups_from(range).pop()?.1))
                }
            })
        };
        let last = last_group().map_err(|error| match error {
            StepError::Memory(over) => RunError::Memory { first: range.start + 1, over },
            StepError::Run(error) => error,
        })?;
        Ok(range.start..last.map_or(range.end, |rows| rows.end.max(range.end)))
    }

    /// Returns the files of a dataset's shard, if their row groups are kept.
    fn copied_parts(&self, range: &Range<u64>, input: &ProgramInput) -> Vec<(u64, PartSlices)> {
        match input {
            ProgramInput::Dataset(slices) if self.spec.copy_parts => slices.by_file(range),
            _ => Vec::new(),
        }
    }

    fn single_copy(
        &self,
        input: &ProgramInput,
        schema: &TableSchema,
        target: &CopyTarget,
    ) -> Result<Option<ChunkCopy>, StepError> {
        Ok(self.file.single(input, schema)?.and_then(|(_, file)| ChunkCopy::new(&file, target)))
    }

    /// Returns a description of the job's output for copying column chunks, or `None` if the job may not copy chunks.
    pub(super) fn copy_target(&self) -> Option<CopyTarget> {
        let spec = &*self.spec;
        let JobKind::Map { schema, input, .. } = &spec.kind else { return None };
        let is_allowed = spec.copy_chunks
            && (spec.copy_parts || !matches!(input, TableInput::Dataset(_)))
            && schema.format.is_columnar()
            && spec.format == RowFormat::Parquet
            && spec.keeps_all_rows()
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
pub(super) struct CopyingRows<'a> {
    plan: CopyPlan<'a>,
    /// The file that is being read, and the later files of a dataset.
    file: Option<CopiedFile>,
    later: std::vec::IntoIter<(u64, PartSlices)>,
    batch: Option<RecordBatch>,
    charge: Charge,
}

struct CopyPlan<'a> {
    job: &'a JobProgram,
    schema: &'a TableSchema,
    output: &'a OutputColumns,
    target: CopyTarget,
    memory: &'a Arc<RunMemory>,
}

struct CopiedFile {
    path: String,
    reader: ColumnarReader,
    writer: CopyingWriter,
    /// Set for a file of a dataset.
    part: Option<CopiedPart>,
}

impl CopyPlan<'_> {
    fn open(&self, range: &Range<u64>, input: &ProgramInput, copy: ChunkCopy) -> Result<CopiedFile, StepError> {
        let Self { job, schema, output, target, memory } = self;
        let copied: Vec<bool> = copy.copied().collect();
        let mut request = RowsRequest { kept: Some(copy.decoded(target)), ..job.rows_request(range.clone()) };
        if request.kept.as_ref().is_some_and(Vec::is_empty) {
            request.decode = Decode::Wanted;
        }
        let encoded = output.without(&copied, &job.layout, &request.columns(schema));
        let writer = CopyingWriter::new(copy, (*output).clone(), encoded, range);
        request.rows.end = writer.end_row().unwrap_or(0).max(range.end);
        let (path, reader) = job.file.reader(input, schema, (request, &job.columns), memory)?;
        Ok(CopiedFile { path: path.to_owned(), reader, writer, part: None })
    }

    fn open_part(&self, slice: (u64, PartSlices)) -> Result<CopiedFile, StepError> {
        let part = CopiedPart::open(slice, &self.job.file.parts, self.schema, &self.target)?;
        let file = self.open(&part.rows, &ProgramInput::Dataset(Arc::clone(&part.slice)), part.copy.clone())?;
        Ok(CopiedFile { part: Some(part), ..file })
    }
}

impl CopiedFile {
    fn check(&self, copied: Result<(), TableError>) -> Result<(), StepError> {
        let checked = if let Some(part) = &self.part { part.check(copied) } else { copied };
        checked.map_err(|error| at(&self.path, error))
    }
}

impl<'a> CopyingRows<'a> {
    /// Opens the row source, or returns `None` if the job or its file does not allow copying column chunks. All shards
    /// of a job make the same decision.
    pub(super) fn open(
        range: &Range<u64>,
        input: &ProgramInput,
        job: &'a JobProgram,
        schema: &'a TableSchema,
        memory: &'a Arc<RunMemory>,
    ) -> Result<Option<Self>, StepError> {
        let Some((output, target)) = job.output.as_ref().zip(job.copy_target()) else { return Ok(None) };
        let (single, later) = (job.single_copy(input, schema, &target)?, job.copied_parts(range, input));
        if single.is_none() && later.is_empty() {
            return Ok(None);
        }
        let plan = CopyPlan { job, schema, output, target, memory };
        let file = single.map(|copy| plan.open(range, input, copy)).transpose()?;
        Ok(Some(Self { plan, file, later: later.into_iter(), batch: None, charge: memory.charge(0)? }))
    }
}

impl Rows for CopyingRows<'_> {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        // Free the previous batch before decoding the next one.
        self.batch = None;
        loop {
            if let Some(file) = &mut self.file {
                self.batch = file.reader.next_block(block).map_err(|error| at(&file.path, error))?;
                if self.batch.is_some() {
                    return Ok(true);
                }
                file.check(Ok(()))?;
            }
            self.file = None;
            let Some(slice) = self.later.next() else { return Ok(false) };
            self.file = Some(self.plan.open_part(slice)?);
        }
    }

    fn render(&mut self, block: &Block, values: &[Values], out: &mut ShardText) -> Result<(), StepError> {
        let (Some(file), Some(batch), memory) = (&mut self.file, &self.batch, self.plan.memory) else { return Ok(()) };
        let rows = block.first_row..block.first_row + block.len as u64;
        // Charge the copied column chunks twice, because a remote one is in memory twice while it is appended.
        let chunks = memory.charge(2 * file.writer.copied_bytes(rows.end))?;
        memory.grow(&mut self.charge, COPIES_WRITTEN * written_bytes(batch, values))?;
        out.append(|out| {
            // Once they are written, `append` charges them as part of the output.
            let _chunks = chunks;
            match file.writer.write(rows, batch, values, out) {
                Ok(()) => Ok(()),
                Err(CopyError::Input(error)) => file.check(Err(error)),
                Err(CopyError::Output(error)) => Err(RunError::Output(format!("write rows: {error}")).into()),
            }
        })?;
        // A row group cannot end early here, and is in memory twice when it is written.
        memory.fit_large(file.writer.buffered_bytes());
        Ok(memory.resize(&mut self.charge, file.writer.buffered_bytes())?)
    }
}
