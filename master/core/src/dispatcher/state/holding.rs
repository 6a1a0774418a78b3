//! Suspends (holds) jobs whose results do not fit on the disk.
//!
//! A held job has no attempts, so it takes no worker time from other jobs, and the output that did not fit is dropped.
//! When there is space again, the job resumes from its recorded progress, as it would after a restart.

use super::DispatcherState;
use crate::dispatcher::DispatcherMessage;
use crate::dispatcher::job_end::{JobEnd, deadline_passed};
use quipu_api::service::{Code, ServiceError};
use quipu_scheduler::SchedulerEvent;
use quipu_spec::ids::JobId;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often free disk space is checked while a job waits for it.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl DispatcherState {
    /// Suspends a job if its output of `wanted` bytes may become storable later, and fails the job otherwise.
    pub(super) fn hold_or_fail(&mut self, job: JobId, wanted: u64, error: ServiceError) {
        if !matches!(error.known_code(), Some(Code::DiskFull | Code::TooFewCopies)) {
            return self.fail_job(job, error);
        }
        if self.ctx.job(job).is_none() || self.phases.is_concluding(job) {
            return;
        }
        if self.phases.hold(job, wanted, error.clone(), Instant::now()) {
            tracing::warn!(job_id = %job, bytes = wanted, error = error.message, "job is waiting for disk space for its results");
            self.stop_attempts(job);
            self.step(SchedulerEvent::JobCancelled { job });
            if let Some(entry) = self.ctx.job(job) {
                entry.is_held.store(true, Ordering::Relaxed);
                entry.update(|view| (view.shards.queued, view.shards.leased) = (0, 0));
            }
        }
        self.arm_disk_check();
    }

    /// Resumes the suspended jobs whose results fit on the disk again, and ends those that have waited too long.
    pub(crate) fn check_disk_space(&mut self) {
        self.is_disk_check_armed = false;
        self.ctx.store().reclaim_space();
        // Keep the reservations until the loop ends, so that two jobs do not resume on the same free space.
        let mut reservations = Vec::new();
        let held: Vec<_> =
            self.phases.all_held(Instant::now()).map(|(job, waited, error)| (job, waited, error.clone())).collect();
        for (job, waited, error) in held {
            let Some(entry) = self.ctx.job(job) else {
                self.phases.forget(job);
                continue;
            };
            let deadline_ms = entry.admitted.spec.deadline_ms.filter(|ms| entry.age_ms() >= *ms);
            if let Some(deadline_ms) = deadline_ms {
                self.propose_end(&entry, JobEnd::without_result(deadline_passed(job, deadline_ms)));
            } else if waited >= self.ctx.args.disk_wait {
                let message =
                    format!("{}; the job has waited for {} s (limits.disk_wait_ms)", error.message, waited.as_secs());
                self.propose_end(
                    &entry,
                    JobEnd::without_result(ServiceError { message, retry_after_s: None, ..error }),
                );
            } else if !self.ctx.attempts().is_recording(Some(job)) && entry.results.rewind() {
                reservations.extend(self.schedule(&entry));
            }
        }
        self.arm_disk_check();
    }

    /// Schedules the next check of free disk space, if any job waits for space.
    fn arm_disk_check(&mut self) {
        if !self.is_disk_check_armed && self.phases.all_held(Instant::now()).next().is_some() {
            self.is_disk_check_armed = true;
            self.ctx.myself.send_after(DISK_CHECK_INTERVAL, || DispatcherMessage::DiskCheckDue);
        }
    }

    /// Returns an explanation for the user if the job waits for disk space.
    pub(super) fn explain_hold(&self, job: JobId) -> Option<String> {
        let (waited, error) = self.phases.held(job, Instant::now())?;
        Some(format!(
            "blocked for {} s: {}; the job continues when space is available, or fails after {} s (limits.disk_wait_ms)",
            waited.as_secs(),
            error.message,
            self.ctx.args.disk_wait.as_secs()
        ))
    }
}
