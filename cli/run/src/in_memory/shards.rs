//! Cuts a table in memory into shards, and runs them on the host program's threads.

use super::collect::{RowCollector, ShardCollector};
use super::input::{FailedRows, MemoryInput, ScanValues};
use super::windows::ShardWindows;
use crate::host::CommandHost;
use crate::hosted::CollectedRows;
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::{BudgetGrowth, RunMemory};
use quipu_calc::program::{JobProgram, ProgramOutput};
use quipu_calc::reduce::JobReducers;
use quipu_calc::table::columnar::MemoryTable;
use quipu_dataset::encode::count_arrow_rows;
use quipu_net::host::memory_bytes_max;
use quipu_node::config::Config;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::JobSpec;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The least estimated work of a shard, which is several times the cost of starting it and its thread.
const SHARD_NS_MIN: f64 = 150_000.0;
/// The estimated cost of a row apart from its formulas.
const ROW_NS: f64 = 3.0;
/// The number of shards per thread. With several, the threads finish at about the same time.
const THREAD_SHARDS: u64 = 8;
const SHARD_ROWS_MAX: u64 = 256 * BLOCK_ROWS;
/// The maximum rows of a shard if its window arguments should fit in the CPU cache, or if the job has a row limit.
const SHORT_SHARD_ROWS: u64 = 8 * BLOCK_ROWS;

/// Runs a task on this thread, and on up to the given number of others. Returns when no thread runs it any more.
pub type ShardThreads = fn(usize, &(dyn Fn() + Sync));

/// Runs programs over one table. Its methods return `None` if a shard fails or is interrupted.
pub(super) struct ShardRunner<'a> {
    pub(super) rows: u64,
    input: MemoryInput,
    threads: u32,
    spread: ShardThreads,
    config: &'a Config,
    host: &'a CommandHost,
}

/// Receives the rows of one shard.
enum ShardSink<'a> {
    Collected(ShardCollector<'a>),
    /// Receives encoded rows or partials. `None` ends the job.
    Encoded(Box<dyn FnMut(Bytes) -> Option<()> + Send + 'a>),
}

impl<'a> ShardRunner<'a> {
    /// Opens the lookups of `spec`.
    pub(super) fn new(
        table: Arc<MemoryTable>,
        spec: &JobSpec,
        config: &'a Config,
        host: &'a CommandHost,
        spread: ShardThreads,
    ) -> Option<Self> {
        let threads = if config.worker.slots == 0 { quipu_calc::cores() as u32 } else { config.worker.slots };
        let budget =
            ByteBudget::new("worker.memory_bytes_max", config.worker.memory_bytes(threads, memory_bytes_max()));
        let growth = BudgetGrowth { slots: threads, bytes_max: config.worker.grown_memory_bytes_max() };
        let memory = RunMemory::growing(budget, growth);
        memory.fit_columns(table.types().fields().len());
        let input = MemoryInput::open(table, spec, Arc::clone(&host.control), memory)?;
        Some(Self { rows: input.table.rows(), input, threads, spread, config, host })
    }

    /// Returns the memory for a job's groups: half of what an embedded master has for all jobs.
    pub(super) fn group_bytes_max(&self) -> u64 {
        self.config.limits.job_memory_bytes_max.max(memory_bytes_max().unwrap_or(0) / 2) / 2
    }

    /// Returns the output rows of a program. With `is_numbered`, its last column is the row number.
    pub(super) fn collected(&self, program: &JobProgram, is_numbered: bool) -> Option<(CollectedRows, FailedRows)> {
        let shard_rows = self.shard_rows(program, false);
        let mut rows = RowCollector::new(program.output_types()?, 0..self.rows, shard_rows, is_numbered);
        let failed = self.run(program, shard_rows, &mut rows.shards().map(ShardSink::Collected))?;
        Some((rows.finish()?, failed))
    }

    /// Returns the encoded output rows of a program: all of them, or at least the first `limit`.
    pub(super) fn encoded(&self, program: &JobProgram, limit: Option<u64>) -> Option<(Vec<Bytes>, FailedRows)> {
        let (shard_rows, count) = (self.shard_rows(program, limit.is_some()), &AtomicU64::new(0));
        let mut shards = vec![Vec::new(); self.rows.div_ceil(shard_rows) as usize];
        let needed = shards.iter_mut().take_while(|_| limit.is_none_or(|limit| count.load(Ordering::Relaxed) < limit));
        let mut sinks = needed.map(|chunks| {
            ShardSink::Encoded(Box::new(move |bytes| {
                count.fetch_add(count_arrow_rows(&bytes), Ordering::Relaxed);
                chunks.push(bytes);
                Some(())
            }))
        });
        let failed = self.run(program, shard_rows, &mut sinks)?;
        Some((shards.concat(), failed))
    }

    /// Returns the merged partials of one pass of a program with reductions.
    pub(super) fn partial(&self, program: &JobProgram) -> Option<(JobReducers, FailedRows)> {
        let merged = Mutex::new(program.reducers()?.clone());
        let merge = |bytes: Bytes| {
            let (partial, mut merged) = (JobReducers::from_shared(&bytes).ok()?, merged.lock());
            merged.merge(partial).and_then(|()| merged.check_size()).ok()?;
            (merged.memory_bytes() <= self.group_bytes_max()).then_some(())
        };
        let mut sinks = std::iter::repeat_with(|| ShardSink::Encoded(Box::new(merge)));
        let failed = self.run(program, self.shard_rows(program, false), &mut sinks)?;
        Some((merged.into_inner(), failed))
    }

    fn shard_rows(&self, program: &JobProgram, has_limit: bool) -> u64 {
        if !program.window_passes().is_empty() {
            return SHORT_SHARD_ROWS;
        }
        // Each shard has a table of groups to fill and to merge.
        let shards = u64::from(self.threads) * if program.spec().has_groups() { 1 } else { THREAD_SHARDS };
        let rows = self.rows.div_ceil(shards).max((SHARD_NS_MIN / (ROW_NS + program.row_cost_ns())) as u64);
        rows.clamp(1, if has_limit { SHORT_SHARD_ROWS } else { SHARD_ROWS_MAX }).next_multiple_of(BLOCK_ROWS)
    }

    /// Starts shards in row order, one for each of `sinks`.
    fn run<'s>(
        &self,
        program: &JobProgram,
        shard_rows: u64,
        sinks: &mut (dyn Iterator<Item = ShardSink<'s>> + Send),
    ) -> Option<FailedRows> {
        let (shards, control) = (self.rows.div_ceil(shard_rows), &self.host.control);
        let threads = shards.clamp(1, self.threads.into());
        let programs = program.window_passes().iter().map(|pass| &pass.arguments).chain([program]);
        let row_ns: f64 = programs.map(|own| ROW_NS + own.row_cost_ns()).sum();
        if !self.host.has_time_for(row_ns * (self.rows / threads) as f64) {
            return None;
        }
        let windows = ShardWindows::new(program, shards, &self.input)?;
        let ranges = (0..shards).map(|shard| shard * shard_rows..self.rows.min((shard + 1) * shard_rows));
        let (queue, failed) = (Mutex::new(ranges.zip(sinks)), Mutex::new(FailedRows::default()));
        let run_shards = || {
            std::iter::from_fn(|| queue.lock().next()).try_for_each(|(rows, sink)| {
                let own = self.run_shard(program, rows.clone(), &windows.values(&rows)?, sink)?;
                (!program.spec().fails_with(own.count)).then(|| failed.lock().merge(own))
            })
        };
        let work = || {
            if !matches!(catch_unwind(AssertUnwindSafe(run_shards)), Ok(Some(()))) {
                control.cancel();
                windows.wake_all();
            }
        };
        self.host.begin_pass(self.rows, 1 + program.window_passes().len() as u64);
        if threads == 1 {
            work();
        } else {
            (self.spread)(threads as usize - 1, &work);
        }
        control.check().ok().map(|()| failed.into_inner())
    }

    fn run_shard(
        &self,
        program: &JobProgram,
        mut rows: Range<u64>,
        scans: &[ScanValues<'_>],
        sink: ShardSink<'_>,
    ) -> Option<FailedRows> {
        let mut sink = match sink {
            ShardSink::Collected(out) => return self.input.run_into(program, rows, scans, out),
            ShardSink::Encoded(sink) => sink,
        };
        let mut all = FailedRows::default();
        while !rows.is_empty() {
            let ProgramOutput { failed, errors, bytes, rows_left, .. } =
                self.input.run(program, rows.clone(), scans)?;
            all.merge(FailedRows { count: failed, first: errors });
            sink(bytes)?;
            rows.start = rows.end - rows_left;
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_schema::{DataType, Field, Schema};
    use quipu_spec::job::JobKind;

    /// Returns the memory budget of one slot for a table with this many columns.
    fn budget_bytes(columns: usize, configured_bytes: u64) -> u64 {
        let fields = Vec::from_iter((0..columns).map(|index| Field::new(format!("c{index}"), DataType::Int64, true)));
        let file = tempfile::tempfile().unwrap();
        let table = MemoryTable::attach(&file, Arc::new(Schema::new(fields)), &[], Vec::new()).unwrap();
        let (mut config, host) = (Config::default(), CommandHost::default());
        (config.worker.slots, config.worker.memory_bytes_max) = (1, configured_bytes);
        let spec = JobSpec::new(JobKind::Eval { formulas: Vec::new() });
        ShardRunner::new(table, &spec, &config, &host, |_, work| work()).unwrap().input.memory.budget().max()
    }

    #[test]
    fn default_memory_grows_with_the_columns() {
        let grown = (memory_bytes_max().unwrap_or(0) / 4).min(800 << 20);
        assert_eq!(budget_bytes(100, 0), grown.max(budget_bytes(1, 0)));
    }

    #[test]
    fn configured_memory_does_not_grow() {
        assert_eq!(budget_bytes(100, 64 << 20), 64 << 20);
    }
}
