//! Schedules an embedded job over local text files, whose master and worker share one [`TextScan`] instead of an index.
//!
//! If the job outputs rows, they must stay in order, so the master reads slightly ahead of the leases. Reductions merge
//! in any order and need long shards, so they lease tickets ([`BlockOrder::Interleaved`]), and the executors advance
//! the scan.

use super::admission::{Admission, AdmittedJob};
use super::sizing::SHARD_BYTES_TARGET;
use parking_lot::Mutex;
use quipu_api::service::JobView;
use quipu_calc::table::dataset::{BlockOrder, PartBytes, PartOpener, ScanProgress, ScannedTable, TextScan};
use quipu_master_input::dataset::AdmittedParts;
use quipu_scheduler::{CutShard, Done, JobPlan, RowRange};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::dataset::{PartLocation, TablePart};
use quipu_spec::ids::Epoch;
use quipu_spec::job::{JobKind, TableInput};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The size of the range from which tickets are leased: more rows than any file has.
pub const TICKET_ROWS: u64 = 1 << 48;
/// The bytes that are read before the first lease. A smaller table needs no tickets.
const HEAD_BYTES: u64 = 256 << 10;
/// The number of read-ahead steps that fit into a scan's memory. One lease may span two steps.
const KEPT_STEPS: u64 = 12;

pub struct JobScan {
    pub text: Arc<TextScan>,
    table_bytes: u64,
    /// The bytes that are read ahead at a time.
    step_bytes: u64,
    reduces: bool,
    leases: Mutex<ScanLeases>,
}

#[derive(Default)]
struct ScanLeases {
    /// The order of the first pass, once the start of the table has been read.
    order: Option<BlockOrder>,
    /// The end of the highest lease.
    end: u64,
    /// The bounds of all leases of tickets.
    bounds: BTreeSet<u64>,
    /// The epoch of the dispatcher for which a thread is reading ahead.
    reader: Option<Epoch>,
}

impl JobScan {
    /// Returns the scan of a job, or `None` if it needs an index. Blocks on the disk.
    pub(crate) fn open(admission: &Admission, job: &AdmittedJob) -> Option<Self> {
        let (bytes_max, spec) = (admission.scan_bytes_max?, &*job.spec);
        let JobKind::Map { input, schema, .. } = &spec.kind else { return None };
        // Window functions and the cache read the rows before their shards do. Runs and the shards of a retried job
        // are identified by their rows.
        let needs_rows = spec.queue.retries > 0 || (spec.reduces() && spec.sink.is_some());
        if schema.format.is_columnar() || !job.windows.is_empty() || spec.queue.cache || needs_rows {
            return None;
        }
        let parts = match input {
            TableInput::Shared { path, version } => {
                let place = PartLocation::Shared { path: path.clone(), version: *version };
                vec![TablePart { name: path.clone(), place, values: Vec::new(), rewritten: false, counted: None }]
            }
            TableInput::Dataset(dataset) => dataset.parts.clone(),
            TableInput::Uploaded { .. } => return None,
        };
        let dirs = admission.dirs_of(&spec.queue.namespace);
        let opener = Arc::new(AdmittedParts::new(dirs, Arc::clone(&admission.stores), None).ok()?);
        let bytes = |part: &TablePart| match &part.place {
            PartLocation::Shared { version, .. } => version.map(|version| version.bytes),
            PartLocation::Uploaded { .. } | PartLocation::Object(_) => None,
        };
        let table_bytes = parts.iter().try_fold(0, |sum, part| bytes(part)?.checked_add(sum))?;
        // Executors must not wait for a file that is still being written.
        if let [part] = &parts[..]
            && !matches!(opener.open(part, None), Ok(PartBytes::File(file)) if file.is_complete().unwrap_or(false))
        {
            return None;
        }
        let is_dataset = matches!(input, TableInput::Dataset(_));
        let text = TextScan::new(ScannedTable { parts, schema: schema.clone(), opener, is_dataset }, bytes_max);
        let (step_bytes, reduces) = (SHARD_BYTES_TARGET.min(bytes_max / KEPT_STEPS), job.reducers.is_some());
        Some(Self { text: Arc::new(text), table_bytes, step_bytes, reduces, leases: Mutex::default() })
    }

    /// Returns the order of the blocks in a pass over the rows, once shards may be leased.
    pub fn order(&self, pass: u8) -> Option<BlockOrder> {
        if pass == 0 { self.leases.lock().order } else { Some(BlockOrder::Fixed) }
    }

    /// Sets the view's row count if the scan is complete, or an extrapolated estimate while the scan is running.
    pub fn show_rows(&self, view: &mut JobView) {
        let progress @ ScanProgress { rows, bytes, is_complete, .. } = self.text.progress();
        let estimate = || (rows as f64 / bytes as f64 * self.table_bytes as f64) as u64;
        view.rows_total = is_complete.then_some(rows);
        view.rows_estimate = (rows > 0 && progress.is_open()).then(estimate);
    }

    pub fn note_lease(&self, RowRange { first_row, rows }: RowRange, pass: u8) {
        let mut leases = self.leases.lock();
        leases.end = leases.end.max(first_row + rows);
        if pass == 0 && leases.order == Some(BlockOrder::Interleaved) {
            leases.bounds.extend([first_row, first_row + rows]);
        }
    }

    /// Adjusts `plan` and `done` for the scan before they are submitted to the scheduler.
    pub fn schedule(&self, plan: &mut JobPlan, done: &mut Done, pass: u8) {
        // Do not prefetch shards of whole row groups: they are large, and a waiting shard's text stays in memory.
        plan.prefetches &= self.reduces || plan.granule == BLOCK_ROWS;
        if self.order(pass) != Some(BlockOrder::Interleaved) {
            return;
        }
        (plan.rows_known, done.failed_row) = (TICKET_ROWS, None);
        done.ranges.iter_mut().for_each(|range| range.rows = range.rows.next_multiple_of(BLOCK_ROWS));
        // Repeat the unfinished leases of an earlier dispatcher, because their tickets may have blocks.
        let mut bounds = self.leases.lock().bounds.clone();
        bounds.extend(done.ranges.iter().map(|range| range.first_row + range.rows).chain([0]));
        let is_done = |row| done.ranges.iter().any(|own| (own.first_row..own.first_row + own.rows).contains(row));
        let unfinished = bounds.iter().zip(bounds.iter().skip(1)).filter(|(first_row, _)| !is_done(*first_row));
        let ranges = unfinished.map(|(&first_row, end)| RowRange { first_row, rows: end - first_row });
        done.cut = ranges.map(|rows| CutShard { rows, made_by: None }).collect();
    }

    /// Returns the row up to which the master should read next, if the leases are close to the cursor.
    fn goal(&self, leases: &ScanLeases, plan: &JobPlan) -> Option<u64> {
        let progress = self.text.progress();
        let rows = (self.step_bytes as f64 * progress.rows as f64 / progress.bytes as f64) as u64;
        let step = rows.min(plan.shard_rows_max).max(1).next_multiple_of(plan.granule);
        // With a second step, reading continues while the first is being leased.
        let ahead = if plan.granule == BLOCK_ROWS { step + 1 } else { step };
        let is_due =
            leases.order == Some(BlockOrder::Fixed) && progress.is_open() && progress.rows < leases.end + ahead;
        is_due.then_some(progress.rows - progress.rows % plan.granule + step)
    }

    /// Returns whether the dispatcher of `epoch` must start [`Self::read_ahead`] now.
    pub fn begin_reading(&self, plan: &JobPlan, epoch: Epoch) -> bool {
        let mut leases = self.leases.lock();
        // The reader of an earlier dispatcher does not report to this one.
        let is_due = leases.order.is_none() || leases.reader.is_some() || self.goal(&leases, plan).is_some();
        is_due && leases.reader.replace(epoch) != Some(epoch)
    }

    /// Reads the rows of the next leases, and calls `report` after each step. Blocks on the disk.
    pub fn read_ahead(&self, plan: &JobPlan, epoch: Epoch, report: &dyn Fn()) {
        self.text.read_until(&|progress| progress.bytes >= HEAD_BYTES);
        let is_interleaved = self.reduces && !self.text.progress().has_ended();
        let order = if is_interleaved { BlockOrder::Interleaved } else { BlockOrder::Fixed };
        loop {
            let goal = {
                let mut leases = self.leases.lock();
                if leases.reader != Some(epoch) {
                    return;
                }
                leases.order.get_or_insert(order);
                let goal = self.goal(&leases, plan);
                leases.reader = goal.and(Some(epoch));
                goal
            };
            report();
            let Some(goal) = goal else { return };
            self.text.read_until(&|progress| progress.rows >= goal);
        }
    }
}
