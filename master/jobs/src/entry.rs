//! The job table. It outlives the dispatcher, which recovers its jobs from here after a restart, and clients read it
//! directly. Only an active job has an entry. For other jobs, the index has the few fields that are always needed and
//! the store has the rest.

use crate::admission::{Admission, AdmittedJob};
use crate::attempts::AttemptTable;
use crate::lookups::LookupFiles;
use crate::recheck::Recheck;
use crate::scan::JobScan;
use crate::schedules::ScheduleFigures;
use crate::view::view_with_progress;
use parking_lot::{Mutex, MutexGuard};
use quipu_api::service::{Code, JobState, JobView, ServiceError, ShardCounts};
use quipu_calc::budget::Charge;
use quipu_calc::reduce::JobReducers;
use quipu_calc::table::dataset::BlockOrder;
use quipu_master_access::storage_calls::StorageCalls;
use quipu_master_input::dataset::RowIndex;
use quipu_master_results::log::ResultLog;
use quipu_master_stages::partials::{Recorded, SpillSpace, job_error};
use quipu_master_store::apply::Changes;
use quipu_master_store::command::VerifiedCounts;
use quipu_master_store::index::{Index, JobCounts, Opener};
use quipu_master_store::memory::{HeldKind, MemoryLedger};
use quipu_master_store::record::{JobRecord, TotalsLink};
use quipu_master_store::sequencer::unix_ms;
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::ids::JobId;
use quipu_spec::job::JobSpec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// Groups that can be spilled leave `1 / SPARED_PART` of a namespace's memory budget free, for data that cannot be
/// spilled.
const SPARED_PART: u64 = 8;

pub struct JobEntry {
    pub id: JobId,
    /// The accepted spec and its plan.
    pub admitted: AdmittedJob,
    pub traceparent: Option<String>,
    pub accepted_at: Instant,
    /// The number of retries left for failures that the job did not cause.
    pub retries_left: u32,
    /// The number of retries so far.
    pub retries: u32,
    pub results: Arc<ResultLog>,
    /// The byte offsets of the table's records, for a `map` without a `scan`.
    pub index: Option<Arc<RowIndex>>,
    pub scan: Option<Arc<JobScan>>,
    /// Whether the job is suspended until there is disk space for its results.
    pub is_held: AtomicBool,
    /// Set if the job verifies another job by executing its shards again.
    pub recheck: Option<Recheck>,
    pub lookups: Arc<LookupFiles>,
    /// The job whose totals this job computes.
    pub totals_for: Option<JobId>,
    recorded: Mutex<Recorded>,
    /// The memory budget reserved for the job's in-memory data.
    memory: Mutex<Option<Charge>>,
    view: watch::Sender<JobView>,
}

quipu_spec::impl_send_sync!(JobEntry {
    id,
    admitted,
    traceparent,
    accepted_at,
    retries_left,
    retries,
    results,
    index,
    scan,
    is_held,
    recheck,
    lookups,
    totals_for,
    recorded,
    memory,
    view
});

impl JobEntry {
    /// Creates the entry of a job that is becoming active, with its recorded progress.
    pub fn new(
        id: JobId,
        record: &JobRecord,
        age: Duration,
        admitted: AdmittedJob,
        recorded: Recorded,
        results: Arc<ResultLog>,
        index: Option<Arc<RowIndex>>,
    ) -> Self {
        let (view, _) = watch::channel(view_with_progress(id, record, &recorded.progress));
        let now = Instant::now();
        Self {
            id,
            admitted,
            traceparent: record.fixed.traceparent.clone(),
            accepted_at: now.checked_sub(age).unwrap_or(now),
            retries_left: record.fixed.retries_max.saturating_sub(record.retries),
            retries: record.retries,
            results,
            index,
            scan: None,
            is_held: AtomicBool::new(false),
            recheck: None,
            lookups: Arc::default(),
            totals_for: if let Some(TotalsLink::ComputesFor(owner)) = record.totals { Some(owner) } else { None },
            recorded: Mutex::new(recorded),
            memory: Mutex::default(),
            view,
        }
    }

    /// Returns how many shards were verified while the job was active. For a verification job, these are the shards of
    /// the job that it checks.
    pub fn verified(&self) -> Option<VerifiedCounts> {
        if let Some(recheck) = &self.recheck {
            return Some(recheck.verified());
        }
        let ShardCounts { verified: shards, verified_alone: alone, .. } = self.view.borrow().shards;
        (shards > 0).then_some(VerifiedCounts { job: self.id, shards, alone })
    }

    pub fn rows_total(&self) -> Option<u64> {
        self.view.borrow().rows_total
    }

    /// Returns the order of the blocks in the current pass, if the job has a scan and may lease shards.
    pub fn block_order(&self) -> Option<BlockOrder> {
        self.scan.as_ref()?.order(self.recorded().pass())
    }

    /// Returns whether the ranges of the job's shards are tickets instead of row numbers.
    pub fn leases_tickets(&self) -> bool {
        self.block_order() == Some(BlockOrder::Interleaved)
    }

    /// Stops the indexing or the scan of the job's table.
    pub fn stop_reading(&self) {
        if let Some(index) = &self.index {
            index.stop();
        }
        if let Some(scan) = &self.scan {
            scan.text.stop();
            self.update(|view| scan.show_rows(view));
        }
    }

    pub fn view(&self) -> JobView {
        self.timed(self.view.borrow().clone())
    }

    pub fn subscribe(&self) -> watch::Receiver<JobView> {
        self.view.subscribe()
    }

    /// Fills in the running time of a job that has not ended.
    pub fn timed(&self, mut view: JobView) -> JobView {
        if !view.state.is_final() {
            view.elapsed_ms = self.age_ms();
        }
        view
    }

    pub fn update(&self, change: impl FnOnce(&mut JobView)) {
        self.view.send_modify(change);
    }

    /// Publishes the job's priority and whether it is paused. Returns whether either has changed.
    pub fn show_terms(&self, priority: i8, paused: bool) -> bool {
        self.view.send_if_modified(|view| {
            let before = (view.priority, view.paused);
            (view.priority, view.paused) = (priority, paused);
            before != (priority, paused)
        })
    }

    /// Copies the count and the errors of the recorded failed rows to the job's view.
    pub fn show_failed_rows(&self) {
        let (failed, errors) = {
            let recorded = self.recorded();
            (recorded.progress.failed, recorded.progress.errors.clone())
        };
        self.update(|view| (view.rows_failed, view.row_errors) = (failed, errors));
    }

    /// Ends the streamed results before the first of `errors`, if a failed row fails the job.
    pub fn end_results_before(&self, errors: &[RowError]) {
        if self.admitted.plan.fail_fast
            && let Some(error) = errors.first()
        {
            self.results.end_before(error.row);
        }
    }

    pub fn age_ms(&self) -> u64 {
        u64::try_from(self.accepted_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Moves the job to a state if [`JobState`] allows it; returns whether it did.
    pub fn set_state(&self, next: JobState, error: Option<ServiceError>) -> bool {
        let elapsed_ms = self.age_ms();
        self.view.send_if_modified(|view| {
            let legal = view.state.may_become(next);
            if legal {
                view.state = next;
                view.error = error;
                if next == JobState::Succeeded {
                    view.progress = None;
                }
                view.elapsed_ms = elapsed_ms;
                if next.is_final() {
                    view.ended_at_ms = Some(view.submitted_at_ms + elapsed_ms);
                }
            }
            legal
        })
    }

    /// Charges an active job's merged partials and table index to the memory budget. Spills or compacts groups if they
    /// do not fit. Fails with [`Code::JobMemory`] if they still do not fit.
    pub fn charge_memory(&self, ledger: &MemoryLedger) -> Result<(), ServiceError> {
        self.charge_without_compacting(ledger).or_else(|_| {
            self.recorded().shrink(self.spill_space()).map_err(job_error)?;
            self.charge_without_compacting(ledger)
        })
    }

    pub fn spill_space(&self) -> SpillSpace<'_> {
        self.results.spill_space()
    }

    /// Returns the bytes of memory that the job's merged partials take.
    pub fn partial_bytes(&self) -> u64 {
        self.recorded().reducers.as_ref().map_or(0, JobReducers::memory_bytes)
    }

    /// Like [`Self::charge_memory`], but never spills or compacts groups, which is slow.
    pub fn charge_without_compacting(&self, ledger: &MemoryLedger) -> Result<(), ServiceError> {
        let bytes = self.partial_bytes()
            + self.index.as_ref().map_or(0, |index| index.memory_bytes())
            + self.scan.as_ref().map_or(0, |scan| scan.text.index_bytes());
        let can_spill =
            self.results.is_on_disk() && self.recorded().groups().is_some_and(|all| all.unspilled_bytes() > 0);
        let budget = ledger.budget(HeldKind::Jobs, Some(&self.admitted.spec.queue.namespace));
        let mut memory = self.memory.lock();
        let grows = bytes > memory.as_ref().map_or(0, Charge::bytes);
        let spared = (can_spill && grows).then(|| budget.charge(budget.max() / SPARED_PART)).transpose();
        let charged = spared.and_then(|_spared| match &mut *memory {
            Some(charge) => charge.resize(bytes),
            None => budget.charge(bytes).map(|charge| *memory = Some(charge)),
        });
        charged.map_err(|over| {
            let message = format!(
                "the job needs {bytes} bytes of the master's memory; its namespace already uses {} of {} ({})",
                over.used, over.max, over.limit
            );
            ServiceError::new(Code::JobMemory, message)
        })
    }

    /// Locks and returns the job's recorded progress.
    pub fn recorded(&self) -> MutexGuard<'_, Recorded> {
        self.recorded.lock()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunningCounts {
    /// The number of shards that wait for another attempt.
    pub shards_queued: u64,
    pub shards_leased: u64,
    /// The number of jobs that are suspended until there is disk space for their results.
    pub jobs_held: u64,
}

/// A reservation for jobs that are being submitted. They count as pending until it is dropped.
pub struct ArrivingJobs {
    table: Arc<JobTable>,
    jobs: BTreeMap<Namespace, usize>,
}

impl Drop for ArrivingJobs {
    fn drop(&mut self) {
        self.table.index(|index| self.jobs.iter().for_each(|(namespace, count)| index.arrived(namespace, *count)));
    }
}

/// How long after its end a job with unread results in memory is exempt from the limit on kept jobs.
const UNREAD_KEPT_MS: u64 = 60_000;

/// Exempts a job from the limit on kept jobs until it is dropped.
pub struct JobPin {
    table: Weak<JobTable>,
    job: JobId,
}

impl Drop for JobPin {
    fn drop(&mut self) {
        if let Some(table) = self.table.upgrade() {
            table.inner.lock().pinned.remove(&self.job);
        }
    }
}

/// The jobs in memory: an entry for each active job, and an index of all jobs.
pub struct JobTable {
    inner: Mutex<JobMaps>,
    /// Whether entries are kept after their job's end, because an in-memory store has no other copy.
    keeps_entries: bool,
    schedules_changed: AtomicBool,
    /// A lock that serialises pausing and resuming the queue or a namespace.
    pub pausing: tokio::sync::Mutex<()>,
    schedule_figures: Mutex<Arc<[ScheduleFigures]>>,
    pub attempts: AttemptTable,
    pub storage_calls: StorageCalls,
}

quipu_spec::impl_send_sync!(JobTable {
    inner,
    keeps_entries,
    schedules_changed,
    pausing,
    schedule_figures,
    attempts,
    storage_calls
});

struct JobMaps {
    entries: BTreeMap<JobId, Arc<JobEntry>>,
    index: Index,
    /// For each watched job without an entry, a notifier that fires when the job changes.
    notifiers: BTreeMap<JobId, Arc<Notify>>,
    /// Newly admitted jobs, cached so that a job that starts immediately need not be read from the store. An in-memory
    /// store does not keep their specs at all.
    admitted: BTreeMap<JobId, Box<AdmittedJob>>,
    /// With an in-memory store, the spec of each job. It can then be read before the job has an entry.
    specs: BTreeMap<JobId, Arc<JobSpec>>,
    /// The jobs that have a [`JobPin`].
    pinned: BTreeSet<JobId>,
}

impl JobTable {
    /// Creates an empty table. Ended jobs are kept for `retention_ms`, and their entries only if `keeps_entries`.
    pub fn new(retention_ms: u64, keeps_entries: bool) -> Self {
        let inner = JobMaps {
            entries: BTreeMap::new(),
            index: Index::new(retention_ms),
            notifiers: BTreeMap::new(),
            admitted: BTreeMap::new(),
            specs: BTreeMap::new(),
            pinned: BTreeSet::new(),
        };
        Self {
            inner: Mutex::new(inner),
            keeps_entries,
            schedules_changed: AtomicBool::new(true),
            pausing: tokio::sync::Mutex::default(),
            schedule_figures: Mutex::default(),
            attempts: AttemptTable::default(),
            storage_calls: StorageCalls::default(),
        }
    }

    /// Applies changes that have become durable.
    pub fn apply(&self, changes: &Changes) {
        if changes.schedules {
            self.schedules_changed.store(true, Ordering::Release);
        }
        let mut inner = self.inner.lock();
        for (job, record) in &changes.jobs {
            inner.index.apply(*job, record.as_ref());
            if record.is_none() {
                inner.entries.remove(job);
                inner.specs.remove(job);
                self.attempts.forget(*job);
            }
            inner.notify(*job);
        }
    }

    /// Pins a job that has no pin yet.
    pub fn pin(self: &Arc<Self>, job: JobId) -> JobPin {
        self.inner.lock().pinned.insert(job);
        JobPin { table: Arc::downgrade(self), job }
    }

    /// Returns up to `most` ended jobs that may be removed.
    pub fn outdated(&self, now_ms: u64, kept_max: usize, most: usize) -> Vec<JobId> {
        let inner = self.inner.lock();
        let awaits_reader = |entry: &Arc<JobEntry>| {
            !entry.results.is_taken() && entry.age_ms() < entry.view.borrow().elapsed_ms + UNREAD_KEPT_MS
        };
        let is_in_use = |job| inner.pinned.contains(&job) || inner.entries.get(&job).is_some_and(awaits_reader);
        inner.index.outdated(now_ms, kept_max, most, is_in_use)
    }

    /// Returns whether schedules have changed since the last call.
    pub fn take_schedules_changed(&self) -> bool {
        self.schedules_changed.swap(false, Ordering::Acquire)
    }

    /// Returns the statistics of the schedules as the dispatcher last read them, ordered by id.
    pub fn schedule_figures(&self) -> Arc<[ScheduleFigures]> {
        Arc::clone(&self.schedule_figures.lock())
    }

    pub fn set_schedule_figures(&self, figures: Arc<[ScheduleFigures]>) {
        *self.schedule_figures.lock() = figures;
    }

    /// Reads the index of all jobs.
    pub fn index<T>(&self, access: impl FnOnce(&mut Index) -> T) -> T {
        access(&mut self.inner.lock().index)
    }

    /// Reserves capacity for the jobs about to be submitted, which `jobs` counts per namespace. Fails if that exceeds a
    /// quota or a limit.
    pub fn reserve_capacity(
        self: &Arc<Self>,
        admission: &Admission,
        opener: Opener,
        jobs: BTreeMap<Namespace, usize>,
    ) -> Result<ArrivingJobs, ServiceError> {
        self.index(|index| admission.reserve_capacity(index, opener, &jobs))?;
        Ok(ArrivingJobs { table: Arc::clone(self), jobs })
    }

    pub fn keep_admitted(&self, job: JobId, admitted: Box<AdmittedJob>) {
        let mut inner = self.inner.lock();
        if self.keeps_entries {
            inner.specs.insert(job, Arc::clone(&admitted.spec));
        }
        inner.admitted.insert(job, admitted);
    }

    /// Returns the spec of a job, if it is in memory.
    pub fn spec(&self, job: JobId) -> Option<Arc<JobSpec>> {
        let inner = self.inner.lock();
        inner.entries.get(&job).map(|entry| &entry.admitted.spec).or(inner.specs.get(&job)).cloned()
    }

    pub fn take_admitted(&self, job: JobId) -> Option<Box<AdmittedJob>> {
        self.inner.lock().admitted.remove(&job)
    }

    /// Drops the admitted specs of the jobs that are still queued, if the store has them.
    pub fn drop_admitted(&self) {
        if !self.keeps_entries {
            self.inner.lock().admitted.clear();
        }
    }

    /// Activates and returns the next queued job. With an in-memory store, a job appears in the index before its spec
    /// is added to this table, and stays queued until then.
    pub fn activate_next(&self, active_max: usize) -> Option<JobId> {
        let mut inner = self.inner.lock();
        let job = inner.index.activate_next(active_max)?;
        if self.keeps_entries && !inner.admitted.contains_key(&job) {
            inner.index.deactivate(job);
            return None;
        }
        Some(job)
    }

    pub fn get(&self, id: JobId) -> Option<Arc<JobEntry>> {
        self.inner.lock().entries.get(&id).cloned()
    }

    /// Returns whether a job was forgotten, or has ended and its end is published.
    pub fn is_over(&self, job: JobId) -> bool {
        let inner = self.inner.lock();
        inner.index.state(job).is_none_or(JobState::is_final)
            && inner.entries.get(&job).is_none_or(|entry| entry.view.borrow().state.is_final())
    }

    pub fn insert(&self, entry: Arc<JobEntry>) {
        self.attempts.reopen(entry.id);
        let mut inner = self.inner.lock();
        let job = entry.id;
        inner.entries.insert(job, entry);
        inner.notify(job);
    }

    /// Deactivates a job that has ended or is returning to the queue.
    pub fn stop_serving(&self, job: JobId, ended: bool) {
        if let Some(entry) = self.get(job) {
            let done = entry.recorded().progress.ranges.clone();
            self.attempts.close(job, done, unix_ms());
            if let Some(owner) = entry.totals_for {
                self.attempts.close_totals(job, owner);
            }
        }
        let mut inner = self.inner.lock();
        if !(ended && self.keeps_entries) {
            inner.entries.remove(&job);
        }
        inner.index.deactivate(job);
        inner.notify(job);
    }

    /// Returns the entries of the active jobs that have not ended.
    pub fn active(&self) -> Vec<Arc<JobEntry>> {
        self.inner.lock().entries.values().filter(|entry| !entry.view.borrow().state.is_final()).cloned().collect()
    }

    /// Counts jobs by namespace and state. The index lists running jobs as queued, because `Running` is not a stored
    /// state.
    pub fn counts(&self) -> Vec<(Namespace, JobCounts)> {
        let inner = self.inner.lock();
        let mut running: BTreeMap<Namespace, u64> = BTreeMap::new();
        for (job, entry) in &inner.entries {
            let view = entry.view.borrow();
            // A job whose end is recorded but not yet published counts only as ended.
            if view.state == JobState::Running && inner.index.state(*job) == Some(JobState::Queued) {
                *running.entry(view.namespace.clone()).or_default() += 1;
            }
        }
        let counts = inner.index.counts().map(|(namespace, counts)| {
            let (mut counts, runs) = (*counts, running.get(namespace).copied().unwrap_or(0));
            counts.states[JobState::Queued as usize] -= runs;
            counts.states[JobState::Running as usize] += runs;
            (namespace.clone(), counts)
        });
        counts.collect()
    }

    /// Counts the shards of active jobs, and the jobs that wait for disk space. Concurrent attempts of a shard count
    /// once.
    pub fn running(&self) -> RunningCounts {
        let mut running = RunningCounts::default();
        for entry in self.inner.lock().entries.values() {
            let view = entry.view.borrow();
            if view.state.is_final() {
                continue;
            }
            running.shards_queued += view.shards.queued;
            running.shards_leased += view.shards.leased;
            running.jobs_held += u64::from(entry.is_held.load(Ordering::Relaxed));
        }
        running
    }

    pub fn notifier(&self, job: JobId) -> Arc<Notify> {
        Arc::clone(self.inner.lock().notifiers.entry(job).or_default())
    }
}

impl JobMaps {
    fn notify(&mut self, job: JobId) {
        if let Some(notifier) = self.notifiers.remove(&job) {
            notifier.notify_waiters();
        }
    }
}
