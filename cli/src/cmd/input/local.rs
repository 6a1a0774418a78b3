//! A table that the command reads itself, with the readers of a cluster.

use super::table_failure;
use crate::failure::Failure;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::RunMemory;
use quipu_calc::table::dataset::{DatasetIndex, Pieces, RowPlace};
use quipu_node::config::Config;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::TableSchema;
use std::ops::Range;
use std::sync::Arc;

/// Its methods block.
pub(crate) struct LocalTable {
    index: DatasetIndex,
    pub(crate) schema: TableSchema,
    /// How many threads `memory` is meant for.
    pub(crate) threads: usize,
    pub(crate) memory: Arc<RunMemory>,
}

impl LocalTable {
    /// Rows that are read together.
    pub(crate) const SHARD_ROWS: u64 = 4 * BLOCK_ROWS;

    pub(super) fn new(index: DatasetIndex, schema: TableSchema, config: &Config) -> Self {
        let threads = match config.worker.slots {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            slots => slots as usize,
        };
        let budget = ByteBudget::new("worker.memory_bytes_max", config.worker.memory_bytes(threads as u32, None));
        Self { index, schema, threads, memory: RunMemory::new(budget) }
    }

    /// Finds all rows.
    pub(crate) fn count_rows(&self) -> Result<u64, Failure> {
        self.index.build(|_, _| {}).map_err(|error| table_failure(&error))?;
        Ok(self.index.rows_known())
    }

    /// Of rows that were found.
    pub(crate) fn pieces(&self, rows: &Range<u64>) -> Result<Arc<Pieces>, Failure> {
        self.index.pieces(rows).map(Arc::new).map_err(|error| table_failure(&error))
    }

    /// Where a row is. Rows behind its block are not looked for any more.
    pub(crate) fn place_of(&self, row: u64) -> Option<RowPlace> {
        let stop_behind = |known, _| {
            if known > row {
                self.index.stop();
            }
        };
        self.index.build(stop_behind).ok()?;
        let first = row / BLOCK_ROWS * BLOCK_ROWS;
        let pieces = self.index.pieces(&(first..self.index.rows_known().min(first + BLOCK_ROWS))).ok()?;
        pieces.places(&self.schema, &[row - first]).ok()?.pop()
    }
}
