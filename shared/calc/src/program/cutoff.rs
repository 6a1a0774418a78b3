//! Bounds the [threshold](super::threshold) of all shards of a file that is stored in the order of its sort key, or in
//! the reverse order. In the reverse order, every row would pass its shard's own threshold.
//!
//! If the job drops no rows, the `limit`-th smallest [rank](ranks) among any of the table's rows is a *cutoff*: no row
//! with a greater rank is within the limit. The apparent order only selects the rows to take it from, so a wrong guess
//! cannot change the result. A cutoff does not depend on where a shard ends, so a shard that has ended early has the
//! same output when it is recomputed.

use super::columnar::at;
use super::nulls::filled_batch;
use super::threshold::ranks;
use super::{JobProgram, ProgramInput};
use crate::error::StepError;
use parking_lot::Mutex;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Block;
use quipu_spec::job::{JobKind, RowFormat, TableSchema};
use quipu_table::columnar::{Decode, RowsRequest};
use std::sync::Arc;

/// The number of rows at the start of a shard, and at the end of a block, that are compared to detect an order.
const SAMPLE_ROWS: usize = 64;
/// The memory limit for reading a cutoff. It is a separate budget, so that other shards cannot affect the outcome.
const READ_BYTES_MAX: u64 = 32 << 20;

#[derive(Clone, Copy)]
enum FileEnd {
    Head,
    Tail,
}

/// The cutoff from each [`FileEnd`], once a shard has read it.
#[derive(Debug, Default)]
pub(super) struct Cutoffs([Mutex<Option<f64>>; 2]);

/// Watches a shard's ranks for an order.
pub(super) struct CutoffSearch<'a> {
    job: &'a JobProgram,
    schema: &'a TableSchema,
    input: &'a ProgramInput,
    /// The index in the table of the first sort key.
    column: usize,
    descending: bool,
    limit: usize,
    /// The least and the greatest finite rank of the shard's first rows.
    first: Option<[f64; 2]>,
}

impl<'a> CutoffSearch<'a> {
    /// Creates the search for a key that is the column `slot` of the shard's record batches. Returns `None` if the job
    /// may drop rows, or if the shard cannot read the whole table.
    pub(super) fn new(job: &'a JobProgram, input: &'a ProgramInput, slot: usize, descending: bool) -> Option<Self> {
        let (JobKind::Map { schema, .. }, ProgramInput::File { .. }) = (&job.spec.kind, input) else { return None };
        let keeps_all_rows = job.spec.keeps_all_rows() && job.unique_columns.is_none();
        if !(keeps_all_rows && schema.format.is_columnar() && job.spec.format == RowFormat::Arrow) {
            return None;
        }
        let column = *job.rows_request(0..0).columns(schema).get(slot)?;
        Some(Self { job, schema, input, column, descending, limit: job.threshold_rows()?, first: None })
    }

    /// Takes the ranks of the shard's next block. Returns a cutoff, which is infinite if they show no order.
    pub(super) fn cutoff(&mut self, ranks: &[f64]) -> Result<f64, StepError> {
        let Some(end) = self.best_end(ranks) else { return Ok(f64::INFINITY) };
        let mut known = self.job.file.cutoffs.0[end as usize].lock();
        let cutoff = match known.map_or_else(|| self.read(end), Ok) {
            Err(StepError::Memory(_)) => f64::INFINITY,
            read => read?,
        };
        Ok(*known.insert(cutoff))
    }

    /// Returns the end of the file towards which the ranks appear to fall.
    fn best_end(&mut self, ranks: &[f64]) -> Option<FileEnd> {
        let finite = ranks.iter().copied().filter(|rank| rank.is_finite());
        if self.first.is_none() {
            let first = finite.clone().take(SAMPLE_ROWS);
            self.first = first.clone().reduce(f64::min).zip(first.reduce(f64::max)).map(Into::into);
        }
        let ([least, greatest], last) = (self.first?, finite.rev().take(SAMPLE_ROWS));
        if last.clone().filter(|rank| *rank < least).count() > SAMPLE_ROWS / 2 {
            Some(FileEnd::Tail)
        } else if last.filter(|rank| *rank > greatest).count() > SAMPLE_ROWS / 2 {
            Some(FileEnd::Head)
        } else {
            None
        }
    }

    fn read(&self, end: FileEnd) -> Result<f64, StepError> {
        // Read more rows than the limit, because some may be null or out of order.
        let len = 2 * self.limit as u64 + BLOCK_ROWS;
        let file = self.job.file.single(self.input, self.schema)?;
        let Some((path, file)) = file.filter(|(_, file)| file.rows() > len) else { return Ok(f64::INFINITY) };
        let rows = match end {
            FileEnd::Head => 0..len,
            FileEnd::Tail => (file.rows() - len) / BLOCK_ROWS * BLOCK_ROWS..file.rows(),
        };
        let (decode, kept) = (Decode::AllTyped, Some(vec![self.column]));
        let request = RowsRequest { wanted: &[], decode, kept, whole_blocks: false, rows, predicates: &[] };
        let memory = RunMemory::new(ByteBudget::new("the cutoff of a sort", READ_BYTES_MAX));
        let mut reader = file.read(self.schema, request, &memory, &Arc::default()).map_err(|error| at(path, error))?;
        let (null_values, mut block, mut all) = (self.job.replaced_columns(), Block::default(), Vec::new());
        while let Some(batch) = reader.next_block(&mut block).map_err(|error| at(path, error))? {
            all.extend(ranks(filled_batch(&batch, &null_values, &[self.column])?.column(0), self.descending));
        }
        Ok(*all.select_nth_unstable_by(self.limit - 1, f64::total_cmp).1)
    }
}
