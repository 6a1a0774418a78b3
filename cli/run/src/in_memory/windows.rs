//! Computes window functions within the shards. Each shard evaluates its arguments, and then takes its turn at the scans,
//! so that no column is stored whole.

use super::collect::RowCollector;
use super::input::{MemoryInput, ScanValues, ShardValues};
use super::slices::stored_output;
use super::sums::{ShardSums, only_int_sums};
use arrow_array::{ArrayRef, RecordBatch};
use parking_lot::{Condvar, Mutex};
use quipu_calc::program::JobProgram;
use quipu_calc::windows::{WindowPass, WindowScan};
use quipu_dataset::windows::PartitionScan;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The memory limit for the groups of a scan. Above it, the job runs faster on a cluster, which scans partitions in
/// parallel.
const SCAN_BYTES_MAX: u64 = 16 << 20;
/// How long a shard polls for its turn before it sleeps. A simple scan takes less time than waking a thread.
const SPIN: Duration = Duration::from_micros(100);

/// The window functions of one program.
pub(super) struct ShardWindows<'a> {
    passes: Vec<RunningPass<'a>>,
    input: &'a MemoryInput,
}

struct RunningPass<'a> {
    pass: &'a WindowPass,
    /// The first row that has not been scanned. It changes only while `state` is locked.
    scanned: AtomicU64,
    state: Mutex<PassState<'a>>,
    advanced: Condvar,
    /// The pass's scan, if it has [only sums of ints](only_int_sums).
    summed: Option<&'a WindowScan>,
}

/// What a shard hands to the next one. A pass has either scans or sums.
#[derive(Default)]
struct PassState<'a> {
    scans: Vec<PartitionScan<'a>>,
    sums: Vec<Option<i64>>,
}

impl<'a> ShardWindows<'a> {
    /// Returns `None` if there are several `shards`, and a function needs the rows of later ones.
    pub(super) fn new(program: &'a JobProgram, shards: u64, input: &'a MemoryInput) -> Option<Self> {
        let begin = |pass: &'a WindowPass| {
            let scan = |scan| PartitionScan::new(pass, scan).ok().filter(|scan| shards <= 1 || scan.is_streaming());
            let summed = only_int_sums(pass);
            let mut state = PassState::default();
            match summed {
                Some(scan) => state.sums = vec![None; scan.calls.len()],
                None => state.scans = pass.scans.iter().map(scan).collect::<Option<_>>()?,
            }
            Some(RunningPass {
                pass,
                scanned: AtomicU64::new(0),
                state: Mutex::new(state),
                advanced: Condvar::new(),
                summed,
            })
        };
        let passes = program.window_passes().iter().map(begin).collect::<Option<_>>()?;
        Some(Self { passes, input })
    }

    /// Returns the values of all scans for a shard. Waits for all earlier shards to be scanned.
    pub(super) fn values(&self, rows: &Range<u64>) -> Option<Vec<ScanValues<'a>>> {
        let mut all = Vec::new();
        for running in &self.passes {
            let values = self.scan(running, rows, &all)?;
            all.extend(running.pass.scans.iter().zip(values));
        }
        Some(all)
    }

    fn scan(
        &self,
        running: &RunningPass<'_>,
        rows: &Range<u64>,
        earlier: &[ScanValues<'_>],
    ) -> Option<Vec<ShardValues>> {
        let Some(scan) = running.summed else {
            let batches = [self.arguments(running.pass, rows, earlier)?];
            let advance = |scan: &mut PartitionScan<'_>| {
                let values = scan.next_values(&batches, self.input.memory.budget()).ok()??;
                (scan.memory_bytes() <= SCAN_BYTES_MAX).then(|| ShardValues::Held(Arc::new(values)))
            };
            return self.in_turn(running, rows, |state| state.scans.iter_mut().map(advance).collect());
        };
        let plan = running.pass.arguments.slice_plan();
        let columns = scan.values.iter().map(|own| scan.columns[own.start]);
        let stored = columns.clone().map(|column| stored_output(plan?, column, &self.input.table, rows));
        let terms: Vec<ArrayRef> = if let Some(stored) = stored.collect() {
            self.input.control.add_rows(rows.end - rows.start);
            stored
        } else {
            let batch = self
                .arguments(running.pass, rows, earlier)
                .filter(|all| all.num_rows() as u64 == rows.end - rows.start)?;
            columns.map(|column| Arc::clone(batch.column(column))).collect()
        };
        let mut calls = terms.iter().map(|terms| ShardSums::new(terms, rows.start)).collect::<Option<Vec<_>>>()?;
        self.in_turn(running, rows, |state| {
            calls.iter_mut().zip(&mut state.sums).try_for_each(|(own, sum)| own.follow(sum))
        })?;
        Some(vec![ShardValues::Sums(calls)])
    }

    /// Evaluates the arguments of a pass. Returns `None` if a row fails.
    fn arguments(&self, pass: &WindowPass, rows: &Range<u64>, earlier: &[ScanValues<'_>]) -> Option<RecordBatch> {
        let arguments = &pass.arguments;
        let mut collector = RowCollector::new(arguments.output_types()?, rows.clone(), rows.end - rows.start, false);
        if self.input.run_into(arguments, rows.clone(), earlier, collector.shards().next()?)?.count > 0 {
            return None;
        }
        Some(collector.finish()?.batch)
    }

    /// Calls `advance` once all shards before `rows` have done so.
    fn in_turn<T>(
        &self,
        running: &RunningPass<'_>,
        rows: &Range<u64>,
        advance: impl FnOnce(&mut PassState<'_>) -> Option<T>,
    ) -> Option<T> {
        let begun = Instant::now();
        while running.scanned.load(Ordering::Relaxed) != rows.start && begun.elapsed() < SPIN {
            std::hint::spin_loop();
        }
        let mut state = running.state.lock();
        while running.scanned.load(Ordering::Relaxed) != rows.start {
            self.input.control.check().ok()?;
            running.advanced.wait(&mut state);
        }
        let values = advance(&mut state)?;
        running.scanned.store(rows.end, Ordering::Relaxed);
        running.advanced.notify_all();
        Some(values)
    }

    /// Lets the waiting shards see that the job is cancelled.
    pub(super) fn wake_all(&self) {
        for running in &self.passes {
            let _state = running.state.lock();
            running.advanced.notify_all();
        }
    }
}
