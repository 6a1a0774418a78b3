//! Decides which webhooks are due. The module is pure: time and randomness are arguments.

use quipu_net::backoff::{Backoff, Jitter};
use quipu_spec::ids::JobId;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

/// The maximum number of jobs checked per poll. With more jobs, a full pass takes several polls.
const SCANNED_MAX: usize = 10_000;
/// The delay before a failed call is retried.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));

#[derive(Debug)]
pub(super) struct Notices {
    newest: JobId,
    /// The jobs that had not ended when they were last checked.
    waiting: BTreeSet<JobId>,
    /// The last job in `waiting` that was checked. The next poll continues after it.
    cursor: JobId,
    /// The pending calls, as due time, job and number of tries so far.
    due: BTreeSet<(u64, JobId, u32)>,
}

impl Notices {
    pub(super) fn new() -> Self {
        Self { newest: JobId(0), waiting: BTreeSet::new(), cursor: JobId(0), due: BTreeSet::new() }
    }

    /// Returns the highest job id that was added.
    pub(super) fn newest(&self) -> JobId {
        self.newest
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.len() + self.due.len()
    }

    pub(super) fn add(&mut self, job: JobId) {
        self.newest = self.newest.max(job);
        self.waiting.insert(job);
    }

    /// Checks whether the next jobs in `waiting` have ended, and schedules the webhook call of each that has. Returns
    /// the jobs that no longer exist.
    pub(super) fn find_ended(&mut self, has_ended: impl Fn(JobId) -> Option<bool>, now_ms: u64) -> Vec<JobId> {
        let next: Vec<JobId> =
            self.waiting.range((Excluded(self.cursor), Unbounded)).take(SCANNED_MAX).copied().collect();
        // Wrap around after the last job.
        self.cursor = if next.len() < SCANNED_MAX { JobId(0) } else { next[SCANNED_MAX - 1] };
        let mut gone = Vec::new();
        for job in next {
            match has_ended(job) {
                Some(false) => continue,
                Some(true) => {
                    self.due.insert((now_ms, job, 0));
                }
                None => gone.push(job),
            }
            self.waiting.remove(&job);
        }
        gone
    }

    /// Takes the next webhook call that is due, with its attempt number.
    pub(super) fn next(&mut self, now_ms: u64) -> Option<(JobId, u32)> {
        let first = *self.due.first().filter(|(at_ms, ..)| *at_ms <= now_ms)?;
        self.due.remove(&first);
        Some((first.1, first.2 + 1))
    }

    /// Schedules a retry of a call that has failed `tries` times. `random` is uniform in `0..=1`.
    pub(super) fn again(&mut self, job: JobId, tries: u32, now_ms: u64, random: f64) {
        let pause = RETRY_BACKOFF.jittered(tries.saturating_sub(1), Jitter::Centred, random);
        self.due.insert((now_ms + pause.as_millis() as u64, job, tries));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhook_is_due_once_its_job_has_ended() {
        let mut notices = Notices::new();
        (1..=3).for_each(|job| notices.add(JobId(job)));
        let ended = |job: JobId| [None, Some(true), Some(false), None][job.0 as usize];
        assert_eq!(notices.find_ended(ended, 5), [JobId(3)]);
        assert_eq!((notices.next(4), notices.next(5), notices.next(5)), (None, Some((JobId(1), 1)), None));
        assert_eq!((notices.count(), notices.newest()), (1, JobId(3)));
        assert_eq!(notices.find_ended(|_| Some(true), 6), []);
        assert_eq!(notices.next(6), Some((JobId(2), 1)));
    }

    #[test]
    fn retry_delay_doubles_up_to_ten_minutes() {
        let mut notices = Notices::new();
        for (tries, pause_ms) in [(1, 1_000), (2, 2_000), (5, 16_000), (40, 600_000)] {
            notices.again(JobId(1), tries, 0, 0.5);
            assert_eq!((notices.next(pause_ms - 1), notices.next(pause_ms)), (None, Some((JobId(1), tries + 1))));
        }
    }

    #[test]
    fn waiting_jobs_are_polled_in_batches() {
        let mut notices = Notices::new();
        (1..=SCANNED_MAX as u64 + 5).for_each(|job| notices.add(JobId(job)));
        let last = JobId(SCANNED_MAX as u64 + 5);
        for _ in 0..3 {
            notices.find_ended(|job| Some(job == last), 0);
        }
        assert_eq!(notices.next(0), Some((last, 1)));
    }
}
