//! Opens queued jobs and builds their submissions to the scheduler. The store may queue any number of jobs, but only a
//! bounded number is active at a time.

use super::phase::JobPhases;
use super::{Context, DispatcherMessage};
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_master_access::storage_calls::StorageName;
use quipu_master_jobs::admission::AdmittedJob;
use quipu_master_jobs::entry::{JobEntry, JobTable};
use quipu_master_jobs::opening::JobOpener;
use quipu_master_jobs::sizing::{NARROWED_ROWS_FACTOR, SHARD_BYTES_TARGET};
use quipu_master_stages::partials::Recorded;
use quipu_master_store::StoreError;
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{JobRecord, ResultHead};
use quipu_net::tasks;
use quipu_scheduler::{Done, JobPlan, Millis, RowRange, SchedulerEvent, Verification};
use quipu_spec::ids::{Epoch, JobId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of jobs that are opened at a time, apart from those whose storage is slow.
const OPENING_MAX: usize = 16;
/// The delays before reopening a job: after other masters were unavailable, and after its groups lacked disk space.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
const REOPEN_PAUSE_FOR_DISK: Duration = Duration::from_secs(2);
/// Bytes of results that may wait in memory for the reader of an embedded job.
const RESULT_WINDOW_BYTES: u64 = 32 * 1024 * 1024;
/// The number of shards that always fit into the result window, however large their rows are, because Parquet row
/// groups can't be split.
const RESULT_WINDOW_SHARDS: u64 = 6;
/// A row counts as long if it exceeds its expected size by this factor. The result window is then computed from the
/// measured row size.
const LONG_ROWS_FACTOR: u64 = 4;
/// The maximum total bytes of the `RESULT_WINDOW_SHARDS` shards when rows are long.
const LONG_ROWS_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// How far a job that left the queue has come.
pub(crate) enum OpenedJob {
    Ready(Arc<JobEntry>),
    /// The job must first wait for its column totals to be computed.
    AwaitsTotals,
    /// The job was not opened, because its storage is stalled.
    Stalled(StorageName),
}

pub(crate) type OpenOutcome = Result<OpenedJob, ServiceError>;

/// Opens jobs as they leave the queue.
#[derive(Default)]
pub(super) struct Serving {
    /// The time of the first attempt to open each job that failed for lack of disk space. The job returns to the queue
    /// between attempts.
    disk_waits: BTreeMap<JobId, Instant>,
}

/// A job that has left the queue, with everything that is needed to open it.
pub(super) struct JobToOpen {
    job: JobId,
    /// The admitted job, if it is in memory.
    admitted: Option<AdmittedJob>,
    epoch: Epoch,
    opener: JobOpener,
    jobs: Arc<JobTable>,
}

impl JobToOpen {
    pub(super) fn job(&self) -> JobId {
        self.job
    }

    /// Opens the job. Blocks on the disk and on shared storage. The job may end meanwhile; the store then refuses its plan.
    fn run(self) -> OpenOutcome {
        let Self { job, admitted, epoch, opener, jobs } = self;
        opener.run_lost_again(job, epoch)?;
        let spec = match &admitted {
            Some(admitted) => Arc::clone(&admitted.spec),
            None => Arc::new(opener.spec(job)?),
        };
        let _permit = match opener.storage_name([&*spec]) {
            Some(storage) if jobs.storage_calls.is_stalled(&storage) => return Ok(OpenedJob::Stalled(storage)),
            storage => storage.map(|storage| jobs.storage_calls.begin_opening(epoch, job, storage)),
        };
        let probe = opener.mount_probe(&spec);
        let admitted =
            if admitted.is_some() { admitted } else { opener.plan(job, Arc::unwrap_or_clone(spec), epoch)? };
        let Some(admitted) = admitted else { return Ok(OpenedJob::AwaitsTotals) };
        let entry = opener.open(job, admitted)?;
        // Wait for a hung mount here, under the permit. In `index_rows`, every active job would block a thread.
        if let Some(probe) = probe {
            probe();
        }
        Ok(OpenedJob::Ready(Arc::new(entry)))
    }

    /// Opens the job on a blocking thread.
    pub(super) async fn opened(self) -> OpenOutcome {
        let job = self.job;
        let opened = tasks::spawn_blocking(move || self.run()).await;
        if let Ok(Err(error)) = &opened
            && may_open_later(error)
        {
            tokio::time::sleep(if lacks_disk(error) { REOPEN_PAUSE_FOR_DISK } else { REOPEN_PAUSE }).await;
        }
        opened.unwrap_or_else(|panic| Err(ServiceError::new(Code::BadSpec, format!("open job {job}: {panic}"))))
    }
}

/// Returns whether opening failed for a transient reason: other masters did not answer, or the disk has no space for
/// the job's groups. Such an error does not fail the job.
pub(super) fn may_open_later(error: &ServiceError) -> bool {
    matches!(error.known_code(), Some(Code::NoLeader | Code::Undecided | Code::TooFewCopies | Code::DiskFull))
}

fn lacks_disk(error: &ServiceError) -> bool {
    error.known_code() == Some(Code::DiskFull)
}

impl Serving {
    /// Notes the outcome of opening a job. If it failed for lack of disk space, returns how long the job has waited for
    /// it.
    pub(super) fn note_disk_wait(&mut self, job: JobId, error: Option<&ServiceError>) -> Option<Duration> {
        let Some(error) = error.filter(|error| lacks_disk(error)) else {
            self.disk_waits.remove(&job);
            return None;
        };
        let since = self.disk_waits.entry(job).or_insert_with(|| {
            tracing::warn!(job_id = %job, error = error.message, "job waits for memory for its groups");
            Instant::now()
        });
        Some(since.elapsed())
    }

    /// Returns the next job to open, unless the limit on openings or active jobs is reached.
    pub(super) fn next(&mut self, ctx: &Context, phases: &mut JobPhases) -> Option<JobToOpen> {
        if phases.openings() >= OPENING_MAX + ctx.args.jobs.storage_calls.slow_openings(ctx.epoch).len() {
            return None;
        }
        let job = ctx.args.jobs.activate_next(ctx.args.jobs_active_max)?;
        phases.begin_opening(job);
        let admitted = ctx.args.jobs.take_admitted(job).map(|admitted| *admitted);
        Some(JobToOpen {
            job,
            admitted,
            epoch: ctx.epoch,
            opener: ctx.args.opener.clone(),
            jobs: Arc::clone(&ctx.args.jobs),
        })
    }

    /// Opens jobs until a limit is reached. Each outcome arrives as [`DispatcherMessage::Opened`].
    pub(super) fn open_next(&mut self, ctx: &Context, phases: &mut JobPhases) {
        let jobs = &ctx.args.jobs;
        jobs.index(|index| index.unpark(OPENING_MAX, |storage| jobs.storage_calls.is_stalled(storage)));
        while let Some(open) = self.next(ctx, phases) {
            let job = open.job;
            if ctx.store().is_durable() {
                report_opening(ctx, job, open.opened());
            } else {
                // The store is in memory, so opening does not block.
                ctx.send(DispatcherMessage::Opened(job, open.run()));
            }
        }
    }
}

/// Awaits an opening in the background. Its outcome arrives as [`DispatcherMessage::Opened`].
pub(super) fn report_opening(ctx: &Context, job: JobId, opening: impl Future<Output = OpenOutcome> + Send + 'static) {
    let dispatcher = ctx.myself.clone();
    tasks::spawn(async move {
        // If the dispatcher has stopped, its successor finds the job queued.
        let _ = dispatcher.cast(DispatcherMessage::Opened(job, opening.await));
    });
}

/// The stored state of a job that was active under the previous dispatcher.
pub(super) enum Found {
    /// The job continues from its recorded progress.
    Unfinished(Box<Recorded>),
    /// The job has ended, or waits for a retry.
    Ended(Box<JobRecord>, Option<ResultHead>),
    /// The job was deleted from the store.
    Gone,
}

impl Found {
    /// Reads the stored state of a job; blocks on the disk.
    pub(super) fn read(opener: &JobOpener, entry: &JobEntry) -> Result<Self, StoreError> {
        Ok(match opener.store.job(entry.id)? {
            Some(record) if record.state == JobState::Queued => {
                let recorded = opener.recorded(entry.id, &entry.admitted);
                let recorded = recorded.map_err(|error| StoreError::Stopped(error.message))?;
                entry.end_results_before(&recorded.progress.errors);
                if entry.admitted.has_row_results() && entry.recheck.is_none() {
                    entry.results.find_recorded()?;
                }
                Self::Unfinished(Box::new(recorded))
            }
            Some(record) => Self::Ended(Box::new(record), opener.store.result(entry.id)?),
            None => Self::Gone,
        })
    }
}

/// Returns the event that submits a job to the scheduler, with its priority and whether it is paused.
pub(super) fn submission(
    entry: &JobEntry,
    now: Millis,
    verified_permille: u32,
    (priority, is_paused): (i8, bool),
) -> SchedulerEvent {
    let mut plan = JobPlan { priority, is_paused, ..entry.admitted.plan.clone() };
    plan.verification.permille = verified_permille;
    let deadline_ms = entry.admitted.spec.deadline_ms;
    plan.deadline_at = deadline_ms.map(|ms| now.saturating_add(ms.saturating_sub(entry.age_ms())));
    // A job stops at its row limit by reporting a row as failed; see `selecting::stop_row`.
    plan.fail_fast |= entry.admitted.stops_at_limit();
    plan.up_to_row = window(entry).unwrap_or(u64::MAX);
    let job = entry.id;
    let recorded = entry.recorded();
    let progress = &recorded.progress;
    if let Some(recheck) = &entry.recheck {
        plan.verification = Verification::default();
        let done = recheck.schedule(&mut plan, progress);
        return SchedulerEvent::JobRecovered { job, plan, done };
    }
    if progress.shards == 0 && entry.scan.is_none() {
        return SchedulerEvent::JobSubmitted { job, plan };
    }
    let range = |&(first_row, end_row): &(u64, u64)| RowRange { first_row, rows: end_row - first_row };
    let mut done = Done {
        ranges: progress.ranges.iter().map(range).collect(),
        shards: progress.shards,
        next_shard: progress.next_shard,
        failed_row: if entry.admitted.plan.fail_fast { progress.errors.first().map(|error| error.row) } else { None },
        cut: Vec::new(),
    };
    // The index is being rebuilt, but the recorded rows are known to exist.
    let done_rows = progress.ranges.last().map_or(0, |&(_, end_row)| end_row);
    plan.rows_known = plan.rows_known.max(done_rows);
    if let Some(scan) = &entry.scan {
        scan.schedule(&mut plan, &mut done, recorded.pass());
    }
    SchedulerEvent::JobRecovered { job, plan, done }
}

/// Returns whether the index of the job's input, which is being rebuilt, does not cover the recorded rows yet.
pub(super) fn needs_reindex(entry: &JobEntry) -> bool {
    let recorded = entry.recorded().progress.ranges.last().map_or(0, |&(_, end_row)| end_row);
    entry.index.as_ref().is_some_and(|index| index.rows_known() < recorded)
}

/// Returns the disk space in bytes that must be free before a job runs: the estimated size of its next output.
pub(super) fn bytes_wanted(entry: &JobEntry) -> u64 {
    if !entry.admitted.has_row_results() || entry.recheck.is_some() {
        return 0;
    }
    let left = entry.admitted.plan.rows_known.saturating_sub(entry.recorded().progress.rows());
    left.saturating_mul(entry.admitted.row_bytes).min(SHARD_BYTES_TARGET)
}

/// Returns the row up to which shards may be leased, if the job keeps its rows in memory.
pub(super) fn window(entry: &JobEntry) -> Option<u64> {
    if entry.results.is_on_disk() || !entry.admitted.has_row_results() {
        return None;
    }
    let shards_rows = RESULT_WINDOW_SHARDS * entry.admitted.plan.granule;
    let rows = match long_row_bytes(entry) {
        Some(bytes) => (RESULT_WINDOW_BYTES / bytes).max(shards_rows.min(LONG_ROWS_BYTES_MAX / bytes)),
        None => (RESULT_WINDOW_BYTES / entry.admitted.row_bytes.max(1)).max(shards_rows).max(long_shards_rows(entry)),
    };
    let row_bytes = entry.results.row_bytes().max(entry.admitted.row_bytes).max(1);
    let rows = entry.admitted.unsorted_bytes_max.map_or(rows, |bytes| rows.min(bytes / row_bytes));
    Some(entry.results.window_start().saturating_add(rows.max(1)))
}

/// Returns the size of the result window, in rows, that keeps executors busy when shards have their maximum length. It
/// is capped by the memory that rows of the measured size need.
fn long_shards_rows(entry: &JobEntry) -> u64 {
    let row_bytes = entry.results.row_bytes().max(entry.admitted.row_bytes / NARROWED_ROWS_FACTOR).max(1);
    entry.admitted.plan.shard_rows_max.saturating_mul(RESULT_WINDOW_SHARDS).min(LONG_ROWS_BYTES_MAX / row_bytes)
}

fn long_row_bytes(entry: &JobEntry) -> Option<u64> {
    let found = entry.results.row_bytes();
    (found / LONG_ROWS_FACTOR > entry.admitted.row_bytes).then_some(found)
}

/// Indexes a job's table in the background, if it has one, and reports the row count as it grows. With `by_workers`, a
/// large shared text table is indexed by workers instead.
pub(super) fn index_rows(ctx: &Context, entry: &Arc<JobEntry>, by_workers: bool) {
    let (Some(index), dispatcher) = (entry.index.clone(), ctx.myself.clone()) else { return };
    let (entry, memory) = (Arc::clone(entry), Arc::clone(ctx.args.opener.ledger.memory()));
    let is_embedded = ctx.args.shared_files;
    tasks::spawn_blocking(move || {
        // If the dispatcher has stopped, its successor reads the file again.
        let notify = |found| drop(dispatcher.cast(DispatcherMessage::Indexed(entry.id, found)));
        index.measure();
        let built = entry.charge_memory(&memory).and_then(|()| {
            let report = |progress| match entry.charge_memory(&memory) {
                Ok(()) => notify(Ok(progress)),
                Err(error) => {
                    index.stop();
                    notify(Err(error));
                }
            };
            match by_workers.then(|| index.assembly_for_workers()).transpose()?.flatten() {
                Some(assembly) => {
                    let _ = dispatcher.cast(DispatcherMessage::IndexWanted(entry.id, Box::new(assembly)));
                    Ok(())
                }
                None => index.build(is_embedded, report),
            }
        });
        if let Err(error) = built {
            notify(Err(error));
        }
    });
}
