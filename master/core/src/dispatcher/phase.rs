//! The phase of each job in the dispatcher: a state machine with no clock and no I/O.
//!
//! ```text
//!  (queued) --begin_opening--> Opening --end_opening--> (queued)
//!     |
//!     | serve      +--await_records--> AwaitingRecords --end_awaiting_records--+
//!     v            |                         | hold                            |
//!  Running --------+                         v                                 |
//!     ^            +-------hold-----------> Held ---------resume---------------+
//!     |            |                         ^                                 |
//!     |            |                         | hold                            |
//!     |            +--begin_reducing----> Reducing -------end_reducing---------+
//!     |                                                                        |
//!     +------------------------------------------------------------------------+
//!
//!  any phase, or (queued) --conclude--> Concluding --end_concluding--> (ended, or queued for a retry)
//! ```
//! A job in parentheses has no phase: only the store and the job index know it. A transition that does not start from
//! the job's phase does nothing, so the late outcome of a background task cannot revive a job.
//!
//! Three kinds of state are independent of the phase:
//! - [`TrackedJob`] has the state that spans several phases of an active job.
//! - Compactions and checkpoints run in the background in any phase; [`super::merging`] tracks them.
//! - An opening cannot be interrupted, and a queued job stays in the queue until its end is durable. So a job can be
//!   opened while it is `Concluding`. That opening is part of the [`PendingEnd`].

use super::job_end::JobEnd;
use quipu_api::service::ServiceError;
use quipu_master_access::permits::NamespacePermit;
use quipu_scheduler::JobOutcome;
use quipu_spec::ids::JobId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// What the dispatcher is doing with a job.
pub(super) enum JobPhase {
    /// The job's entry is being built from its stored state.
    Opening,
    /// The job is in the scheduler. A job also passes briefly through this phase when it moves between two other
    /// phases.
    Running,
    /// The scheduler has ended the job, but records of its completed shards are still being written, and the result
    /// must include them. A cancellation replaces the stored outcome, and no later event overrides a cancellation.
    AwaitingRecords(JobOutcome),
    /// All rows of a pass are done. The job waits for its last compaction, or for the merge or sort that yields its
    /// result or its next pass.
    Reducing,
    /// The job is suspended because its results cannot be stored; the error says why. It has no running attempts.
    Held(ServiceError),
    /// The job's end, or its postponement for a retry, is being written to the store, or waits until the job's
    /// uncommitted files are removed.
    Concluding(Box<PendingEnd>),
}

/// A job's outcome while it is being written to the store.
pub(super) struct PendingEnd {
    pub job_end: JobEnd,
    /// Whether the job was cancelled too late to change `job_end`. This matters only if the job is to be retried.
    pub is_cancelled: bool,
    /// A permit held for a large result, so that such results do not accumulate in the store's queue.
    pub permit: Option<NamespacePermit>,
    is_opening: bool,
}

/// A job's wait for disk space. It is kept after [`JobPhase::Held`] until a shard is recorded, so that a job still
/// times out if it resumes and is suspended again without progress.
struct DiskWait {
    since: Instant,
    /// The size of the output that did not fit.
    bytes: u64,
}

/// A job's phase, and the state that lasts from [`JobPhases::serve`] to [`JobPhases::conclude`].
struct TrackedJob {
    phase: JobPhase,
    /// Whether leases wait for the input to be indexed again; see [`super::serving::needs_reindex`].
    is_reindexing: bool,
    /// Why the last attempt failed, as its worker reported it.
    last_failure: Option<String>,
    disk_wait: Option<DiskWait>,
}

impl TrackedJob {
    fn new(phase: JobPhase) -> Self {
        Self { phase, is_reindexing: false, last_failure: None, disk_wait: None }
    }

    fn is_served(&self) -> bool {
        !matches!(self.phase, JobPhase::Opening | JobPhase::Concluding(_))
    }

    fn awaits_cancellation(&self) -> bool {
        matches!(self.phase, JobPhase::AwaitingRecords(JobOutcome::Cancelled))
    }

    fn is_opening(&self) -> bool {
        match &self.phase {
            JobPhase::Opening => true,
            JobPhase::Concluding(conclusion) => conclusion.is_opening,
            _ => false,
        }
    }

    /// If the job waits for disk space, returns how long it has waited and why.
    fn held(&self, now: Instant) -> Option<(Duration, &ServiceError)> {
        let JobPhase::Held(error) = &self.phase else { return None };
        let wait = self.disk_wait.as_ref()?;
        Some((now.saturating_duration_since(wait.since), error))
    }
}

/// The phases of all jobs that are opening, active or concluding.
#[derive(Default)]
pub(super) struct JobPhases {
    jobs: BTreeMap<JobId, TrackedJob>,
    /// The number of jobs that are being opened. It is cached because it is read for every job that leaves the queue.
    openings: usize,
}

/// Methods that read the phases of jobs.
impl JobPhases {
    pub(super) fn get(&self, job: JobId) -> Option<&JobPhase> {
        self.jobs.get(&job).map(|tracked| &tracked.phase)
    }

    pub(super) fn openings(&self) -> usize {
        self.openings
    }

    pub(super) fn is_concluding(&self, job: JobId) -> bool {
        matches!(self.get(job), Some(JobPhase::Concluding(_)))
    }

    /// Returns the jobs in [`JobPhase::Reducing`].
    pub(super) fn all_reducing(&self) -> Vec<JobId> {
        let reducing = self.jobs.iter().filter(|(_, tracked)| matches!(tracked.phase, JobPhase::Reducing));
        reducing.map(|(job, _)| *job).collect()
    }

    pub(super) fn is_reindexing(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|tracked| tracked.is_reindexing)
    }

    pub(super) fn last_failure(&self, job: JobId) -> Option<&str> {
        self.jobs.get(&job)?.last_failure.as_deref()
    }

    /// Returns the bytes of disk space that a job is known to need, or 0.
    pub(super) fn bytes_wanted(&self, job: JobId) -> u64 {
        let wait = self.jobs.get(&job).and_then(|tracked| tracked.disk_wait.as_ref());
        wait.map_or(0, |wait| wait.bytes)
    }

    /// If a job waits for disk space, returns how long it has waited and why.
    pub(super) fn held(&self, job: JobId, now: Instant) -> Option<(Duration, &ServiceError)> {
        self.jobs.get(&job)?.held(now)
    }

    /// Returns the jobs that wait for disk space, ordered by id, each with the time waited so far and the reason.
    pub(super) fn all_held(&self, now: Instant) -> impl Iterator<Item = (JobId, Duration, &ServiceError)> {
        self.jobs.iter().filter_map(move |(job, tracked)| {
            let (waited, error) = tracked.held(now)?;
            Some((*job, waited, error))
        })
    }
}

/// Methods that move a job from one phase to another.
impl JobPhases {
    pub(super) fn begin_opening(&mut self, job: JobId) {
        match self.phase_mut(job) {
            None => self.insert(job, JobPhase::Opening),
            Some(JobPhase::Concluding(conclusion)) if !conclusion.is_opening => conclusion.is_opening = true,
            Some(_) => return,
        }
        self.openings += 1;
    }

    /// Marks a job as no longer being opened.
    pub(super) fn end_opening(&mut self, job: JobId) {
        if !self.jobs.get(&job).is_some_and(TrackedJob::is_opening) {
            return;
        }
        if let Some(JobPhase::Concluding(conclusion)) = self.phase_mut(job) {
            conclusion.is_opening = false;
        } else {
            self.jobs.remove(&job);
        }
        self.openings -= 1;
    }

    /// Moves a job to [`JobPhase::Running`] after it was opened, or taken over from the previous dispatcher.
    pub(super) fn serve(&mut self, job: JobId) {
        self.jobs.entry(job).or_insert_with(|| TrackedJob::new(JobPhase::Running));
    }

    pub(super) fn await_records(&mut self, job: JobId, outcome: JobOutcome) {
        if let Some(phase @ JobPhase::Running) = self.phase_mut(job) {
            *phase = JobPhase::AwaitingRecords(outcome);
        }
    }

    /// Returns the scheduler's outcome if the job was awaiting records.
    pub(super) fn end_awaiting_records(&mut self, job: JobId) -> Option<JobOutcome> {
        let phase = self.phase_mut(job)?;
        match std::mem::replace(phase, JobPhase::Running) {
            JobPhase::AwaitingRecords(outcome) => Some(outcome),
            other => {
                *phase = other;
                None
            }
        }
    }

    pub(super) fn begin_reducing(&mut self, job: JobId) {
        if let Some(phase @ JobPhase::Running) = self.phase_mut(job) {
            *phase = JobPhase::Reducing;
        }
    }

    /// Moves a job from [`JobPhase::Reducing`] back to [`JobPhase::Running`]. Returns false if it was not reducing.
    pub(super) fn end_reducing(&mut self, job: JobId) -> bool {
        let Some(phase @ JobPhase::Reducing) = self.phase_mut(job) else { return false };
        *phase = JobPhase::Running;
        true
    }

    /// Suspends an active job until `bytes` fit on the disk. Returns true if it was not suspended before.
    ///
    /// The outcome in [`JobPhase::AwaitingRecords`] is dropped, because the scheduler reports it again after the job
    /// resumes. The scheduler would not report a cancellation again, so a cancelled job is not suspended.
    pub(super) fn hold(&mut self, job: JobId, bytes: u64, error: ServiceError, now: Instant) -> bool {
        let Some(tracked) = self.served_mut(job) else { return false };
        if tracked.awaits_cancellation() {
            return false;
        }
        let since = tracked.disk_wait.as_ref().map_or(now, |wait| wait.since);
        tracked.disk_wait = Some(DiskWait { since, bytes });
        let previous = std::mem::replace(&mut tracked.phase, JobPhase::Held(error));
        !matches!(previous, JobPhase::Held(_))
    }

    pub(super) fn resume(&mut self, job: JobId) {
        if let Some(phase @ JobPhase::Held(_)) = self.phase_mut(job) {
            *phase = JobPhase::Running;
        }
    }

    /// Moves a job to [`JobPhase::Concluding`], and drops the state that was tracked while it was active.
    pub(super) fn conclude(&mut self, job: JobId, job_end: JobEnd) {
        let is_opening = self.jobs.get(&job).is_some_and(TrackedJob::is_opening);
        let is_cancelled = self.jobs.get(&job).is_some_and(TrackedJob::awaits_cancellation);
        let conclusion = PendingEnd { job_end, is_cancelled, permit: None, is_opening };
        self.insert(job, JobPhase::Concluding(Box::new(conclusion)));
    }

    /// Returns the job's pending end if the job was concluding. If it is also being opened, its phase becomes
    /// [`JobPhase::Opening`].
    pub(super) fn end_concluding(&mut self, job: JobId) -> Option<PendingEnd> {
        if !self.is_concluding(job) {
            return None;
        }
        let JobPhase::Concluding(conclusion) = self.jobs.remove(&job)?.phase else { return None };
        if conclusion.is_opening {
            self.insert(job, JobPhase::Opening);
        }
        Some(*conclusion)
    }

    /// Stops tracking an active job whose entry has been removed.
    pub(super) fn forget(&mut self, job: JobId) {
        if self.served_mut(job).is_some() {
            self.jobs.remove(&job);
        }
    }

    fn insert(&mut self, job: JobId, phase: JobPhase) {
        self.jobs.insert(job, TrackedJob::new(phase));
    }

    fn phase_mut(&mut self, job: JobId) -> Option<&mut JobPhase> {
        self.jobs.get_mut(&job).map(|tracked| &mut tracked.phase)
    }

    fn served_mut(&mut self, job: JobId) -> Option<&mut TrackedJob> {
        self.jobs.get_mut(&job).filter(|tracked| tracked.is_served())
    }
}

/// Methods that update a job without changing its phase.
impl JobPhases {
    /// Defers a cancellation while the job is awaiting records or concluding. Returns false in any other phase.
    pub(super) fn defer_cancellation(&mut self, job: JobId) -> bool {
        match self.phase_mut(job) {
            Some(JobPhase::AwaitingRecords(outcome)) => *outcome = JobOutcome::Cancelled,
            Some(JobPhase::Concluding(conclusion)) => conclusion.is_cancelled = true,
            _ => return false,
        }
        true
    }

    /// Keeps a permit until the job's end is written. Releases it if the job is not concluding.
    pub(super) fn keep_permit(&mut self, job: JobId, permit: NamespacePermit) {
        if let Some(JobPhase::Concluding(conclusion)) = self.phase_mut(job) {
            conclusion.permit = Some(permit);
        }
    }

    pub(super) fn set_reindexing(&mut self, job: JobId, is_reindexing: bool) {
        if let Some(tracked) = self.served_mut(job) {
            tracked.is_reindexing = is_reindexing;
        }
    }

    pub(super) fn attempt_failed(&mut self, job: JobId, reason: String) {
        if let Some(tracked) = self.served_mut(job) {
            tracked.last_failure = Some(reason);
        }
    }

    /// Notes that a shard was recorded. This resets the disk wait timer of a suspended job, and clears that of a
    /// resumed job.
    pub(super) fn shard_recorded(&mut self, job: JobId, now: Instant) {
        let Some(tracked) = self.served_mut(job) else { return };
        match (&tracked.phase, &mut tracked.disk_wait) {
            (JobPhase::Held(_), Some(wait)) => wait.since = now,
            (_, wait) => *wait = None,
        }
    }
}

#[cfg(test)]
mod tests;
