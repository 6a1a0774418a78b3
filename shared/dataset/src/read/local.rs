//! Reads a table in this process, with the same readers that workers use.

use super::statistics::{ColumnStates, ColumnStatistics};
use crate::error::DatasetError;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::{BudgetGrowth, RunMemory};
use quipu_calc::reduce::ReduceError;
use quipu_calc::table::dataset::{DatasetIndex, PartSlices, RowLocation, TableSummary, in_parallel};
use quipu_node::config::Config;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Block;
use quipu_spec::job::TableSchema;
use std::ops::Range;
use std::sync::Arc;

fn failed(error: ReduceError) -> DatasetError {
    DatasetError::data(format!("compute the statistics of a column: {error}"))
}

/// A table that is read in this process. Its methods block.
pub struct LocalTable {
    index: DatasetIndex,
    /// The names and types of the table's columns.
    pub schema: TableSchema,
    /// The number of threads that `memory` is sized for.
    threads: usize,
    pub(super) is_in_memory: bool,
    /// The memory budget for decoding rows.
    pub memory: Arc<RunMemory>,
}

impl LocalTable {
    /// The number of rows in one local shard, the unit in which the table is read.
    pub const SHARD_ROWS: u64 = 4 * BLOCK_ROWS;

    pub(super) fn new(index: DatasetIndex, schema: TableSchema, is_in_memory: bool, config: &Config) -> Self {
        let threads = match config.worker.slots {
            0 => quipu_calc::cores(),
            slots => slots as usize,
        };
        let budget = ByteBudget::new("worker.memory_bytes_max", config.worker.memory_bytes(threads as u32, None));
        let growth = BudgetGrowth { slots: threads as u32, bytes_max: config.worker.grown_memory_bytes_max() };
        let memory = RunMemory::growing(budget, growth);
        memory.fit_columns(schema.columns.len());
        Self { index, schema, threads, is_in_memory, memory }
    }

    /// Indexes the whole table, and returns its number of rows.
    pub fn count_rows(&self) -> Result<u64, DatasetError> {
        self.index.build(|_, _| {})?;
        Ok(self.index.rows_known())
    }

    /// Returns the slices of the table's files that hold `rows`. [`count_rows`](Self::count_rows) must have indexed
    /// those rows.
    pub fn spans(&self, rows: &Range<u64>) -> Result<Arc<PartSlices>, DatasetError> {
        self.index.slices(rows).map(Arc::new).map_err(DatasetError::Table)
    }

    /// An alias of [`Self::spans`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn pieces(&self, rows: &Range<u64>) -> Result<Arc<PartSlices>, DatasetError> {
        self.spans(rows)
    }

    /// An alias of [`Self::position_of`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn place_of(&self, row: u64) -> Option<RowLocation> {
        self.position_of(row)
    }

    /// Returns the file and line of `row`. Indexes the table only as far as that row's block, and indexing cannot be
    /// resumed afterwards.
    pub fn position_of(&self, row: u64) -> Option<RowLocation> {
        let stop_behind = |known, _| {
            if known > row {
                self.index.stop();
            }
        };
        self.index.build(stop_behind).ok()?;
        let first = row / BLOCK_ROWS * BLOCK_ROWS;
        let spans = self.index.slices(&(first..self.index.rows_known().min(first + BLOCK_ROWS))).ok()?;
        spans.locations(&self.schema, &[row - first]).ok()?.pop()
    }

    /// Indexes only the first block, after which indexing cannot be resumed. Returns the block's row count, and whether
    /// it is the table's only block.
    pub(super) fn index_first_block(&self) -> Option<(u64, bool)> {
        let stop_behind = |known, _| {
            if known > BLOCK_ROWS {
                self.index.stop();
            }
        };
        self.index.build(stop_behind).ok()?;
        let known = self.index.rows_known();
        Some((known.min(BLOCK_ROWS), known <= BLOCK_ROWS))
    }

    /// Summarises each column over the first `rows` rows, which [`count_rows`](Self::count_rows) has indexed.
    pub fn summarise(&self, rows: u64) -> Result<TableSummary, DatasetError> {
        self.summarise_into(rows, &mut [])
    }

    /// Like [`Self::summarise`], but also returns the statistics of each column that has a summary. For exact
    /// quartiles, a large table is read up to four times.
    pub fn describe(&self, rows: u64) -> Result<(TableSummary, Vec<Option<ColumnStatistics>>), DatasetError> {
        let readable = TableSummary::empty(&self.schema)?.columns;
        let types = self.schema.columns.iter().zip(&readable).filter(|(_, summary)| summary.is_some());
        let mut states = Vec::from_iter(types.map(|(column, _)| ColumnStates::new(column.ty)));
        let summary = self.summarise_into(rows, &mut states)?;
        while states.iter_mut().try_fold(false, |any, own| own.end_pass().map(|wants| any | wants)).map_err(failed)? {
            self.summarise_into(rows, &mut states)?;
        }
        let mut states = states.iter();
        let statistics = readable.iter().map(|own| own.as_ref().and_then(|_| states.next()).map(ColumnStates::finish));
        Ok((summary, statistics.map(Option::transpose).collect::<Result<_, _>>().map_err(failed)?))
    }

    /// Summarises the first `rows` rows, and adds their values to `states`, which has one entry for each column that
    /// formulas can read.
    fn summarise_into(&self, rows: u64, states: &mut [ColumnStates]) -> Result<TableSummary, DatasetError> {
        let mut summary = TableSummary::empty(&self.schema)?;
        let initial = Vec::from_iter(states.iter().map(ColumnStates::for_shard));
        let summarize_shard = |first: &u64| {
            let (shard, mut own) = (*first..rows.min(first + Self::SHARD_ROWS), initial.clone());
            let mut push = |block: &Block| own.iter_mut().enumerate().for_each(|(index, own)| own.push(block, index));
            let summary = TableSummary::with_blocks(self.spans(&shard)?, &self.schema, shard, &self.memory, &mut push);
            summary.map(|summary| (summary, own)).map_err(DatasetError::Table)
        };
        let mut firsts = (0..rows).step_by(Self::SHARD_ROWS as usize).peekable();
        while firsts.peek().is_some() {
            let some: Vec<u64> = firsts.by_ref().take(4 * self.threads).collect();
            for later in in_parallel(&some, self.threads, summarize_shard) {
                let (later, more) = later?;
                summary.merge(later);
                states.iter_mut().zip(&more).try_for_each(|(own, more)| own.merge(more)).map_err(failed)?;
            }
        }
        Ok(summary)
    }

    /// Inserts the file and line into a message that begins with `row N: `, as workers do for tables of many files.
    /// Indexing stops permanently after that row, so call [`count_rows`](Self::count_rows) first if the count is
    /// needed.
    pub fn locate_error(&self, message: &str) -> Option<String> {
        let (row, reason) = message.strip_prefix("row ")?.split_once(": ")?;
        let position = self.position_of(row.parse::<u64>().ok()?.checked_sub(1)?)?;
        position.line.map(|_| format!("row {row}: {position}: {reason}"))
    }
}
