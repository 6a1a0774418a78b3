//! A table that the command reads itself, with the readers of a cluster.

use crate::error::DatasetError;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::RunMemory;
use quipu_calc::table::dataset::{DatasetIndex, Pieces, RowPlace, TableSummary, in_parallel};
use quipu_node::config::Config;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::TableSchema;
use std::ops::Range;
use std::sync::Arc;

/// Its methods block.
pub struct LocalTable {
    index: DatasetIndex,
    /// The names and types of its columns.
    pub schema: TableSchema,
    /// How many threads `memory` is meant for.
    threads: usize,
    /// The memory budget for decoding rows.
    pub memory: Arc<RunMemory>,
}

impl LocalTable {
    /// Rows that are read together.
    pub const SHARD_ROWS: u64 = 4 * BLOCK_ROWS;

    pub(super) fn new(index: DatasetIndex, schema: TableSchema, config: &Config) -> Self {
        let threads = match config.worker.slots {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            slots => slots as usize,
        };
        let budget = ByteBudget::new("worker.memory_bytes_max", config.worker.memory_bytes(threads as u32, None));
        Self { index, schema, threads, memory: RunMemory::new(budget) }
    }

    /// Finds all rows.
    pub fn count_rows(&self) -> Result<u64, DatasetError> {
        self.index.build(|_, _| {})?;
        Ok(self.index.rows_known())
    }

    /// Of rows that were found.
    pub fn pieces(&self, rows: &Range<u64>) -> Result<Arc<Pieces>, DatasetError> {
        self.index.pieces(rows).map(Arc::new).map_err(DatasetError::Table)
    }

    /// Where a row is. Rows behind its block are not looked for any more.
    pub fn place_of(&self, row: u64) -> Option<RowPlace> {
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

    /// Summarises each column over the first `rows` rows, which [`count_rows`](Self::count_rows) has indexed.
    pub fn summarise(&self, rows: u64) -> Result<TableSummary, DatasetError> {
        let mut summary = TableSummary::empty(&self.schema)?;
        let of_shard = |first: &u64| {
            let shard = *first..rows.min(first + Self::SHARD_ROWS);
            TableSummary::of(self.pieces(&shard)?, &self.schema, shard, &self.memory).map_err(DatasetError::Table)
        };
        let mut firsts = (0..rows).step_by(Self::SHARD_ROWS as usize).peekable();
        while firsts.peek().is_some() {
            let some: Vec<u64> = firsts.by_ref().take(4 * self.threads).collect();
            for later in in_parallel(&some, self.threads, of_shard) {
                summary.merge(later?);
            }
        }
        Ok(summary)
    }

    /// Puts file and line behind the `row N: ` that begins a message, as workers do for tables of many files; blocks.
    pub fn locate_error(&self, message: &str) -> Option<String> {
        let (row, reason) = message.strip_prefix("row ")?.split_once(": ")?;
        let place = self.place_of(row.parse::<u64>().ok()?.checked_sub(1)?)?;
        place.line.map(|_| format!("row {row}: {place}: {reason}"))
    }
}
