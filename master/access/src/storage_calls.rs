//! Limits the threads that wait for shared storage. A call to a hung mount cannot be interrupted, so without a limit one
//! outage would take every blocking thread of the master.

use parking_lot::Mutex;
use quipu_net::tasks;
use quipu_spec::ids::{Epoch, JobId};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The time after which the opening of a job counts as slow.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// The number of slow openings at which a storage is stalled.
const SLOW_OPENINGS_MAX: usize = 16;
/// The number of submissions that use one storage at a time.
const SUBMISSIONS_MAX: usize = 32;
/// The limit on slow openings, and on submissions, over all storages: each a quarter of tokio's blocking threads.
const THREADS_MAX: usize = 128;
/// How long the caller waits for a new probe.
const PROBE_WAIT: Duration = Duration::from_millis(200);
/// How long the answer to a probe is valid if it arrives after [`PROBE_WAIT`].
const LATE_ANSWER_TTL: Duration = Duration::from_secs(5);

/// The shared directories and buckets that a job reads, as a list for messages.
pub type StorageName = Arc<str>;

/// The calls to shared storage that are in progress. Like their threads, it outlives a dispatcher.
pub struct StorageCalls {
    /// The storage and start time of each opening.
    openings: Mutex<BTreeMap<(Epoch, JobId), (StorageName, Instant)>>,
    submissions: Mutex<BTreeMap<StorageName, Arc<Semaphore>>>,
    all_submissions: Arc<Semaphore>,
    /// The probes that missed [`PROBE_WAIT`], each with the time of its answer.
    late_probes: Mutex<BTreeMap<StorageName, Arc<OnceLock<Instant>>>>,
}

/// Counts as an opening until it is dropped.
pub struct OpeningPermit<'a> {
    calls: &'a StorageCalls,
    key: (Epoch, JobId),
}

impl Drop for OpeningPermit<'_> {
    fn drop(&mut self) {
        self.calls.openings.lock().remove(&self.key);
    }
}

/// Counts as a submission until it is dropped.
pub struct SubmissionPermit {
    _held: [Option<OwnedSemaphorePermit>; 2],
}

impl Default for StorageCalls {
    fn default() -> Self {
        Self {
            openings: Mutex::default(),
            submissions: Mutex::default(),
            all_submissions: Arc::new(Semaphore::new(THREADS_MAX)),
            late_probes: Mutex::default(),
        }
    }
}

impl StorageCalls {
    /// Notes that the dispatcher of `epoch` opens a job's tables.
    pub fn begin_opening(&self, epoch: Epoch, job: JobId, storage: StorageName) -> OpeningPermit<'_> {
        self.openings.lock().insert((epoch, job), (storage, Instant::now()));
        OpeningPermit { calls: self, key: (epoch, job) }
    }

    /// Returns whether too many openings are slow for another to begin on `storage`.
    pub fn is_stalled(&self, storage: &str) -> bool {
        let openings = self.openings.lock();
        let slow = openings.values().filter(|(_, since)| since.elapsed() >= SLOW_AFTER);
        slow.clone().count() >= THREADS_MAX || slow.filter(|(own, _)| **own == *storage).count() >= SLOW_OPENINGS_MAX
    }

    /// Returns the jobs whose opening under `epoch` is slow.
    pub fn slow_openings(&self, epoch: Epoch) -> Vec<JobId> {
        let openings = self.openings.lock();
        let slow = openings.iter().filter(|((own, _), (_, since))| *own == epoch && since.elapsed() >= SLOW_AFTER);
        slow.map(|((_, job), _)| *job).collect()
    }

    /// Returns the storage and the duration so far of each job's latest opening.
    pub fn openings(&self) -> BTreeMap<JobId, (StorageName, Duration)> {
        let openings = self.openings.lock();
        openings.iter().map(|((_, job), (storage, since))| (*job, (Arc::clone(storage), since.elapsed()))).collect()
    }

    /// Waits until a submission may use `storage`. Move the permit to the thread that does so.
    pub async fn begin_submission(&self, storage: StorageName) -> SubmissionPermit {
        let own = {
            let mut submissions = self.submissions.lock();
            submissions.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            Arc::clone(submissions.entry(storage).or_insert_with(|| Arc::new(Semaphore::new(SUBMISSIONS_MAX))))
        };
        let all = Arc::clone(&self.all_submissions);
        // Acquiring cannot fail, because the semaphores are never closed.
        SubmissionPermit { _held: [own.acquire_owned().await.ok(), all.acquire_owned().await.ok()] }
    }

    /// Returns whether `storage` answers `probe`, which runs on another thread unless an earlier probe is still running.
    /// Blocks briefly. If the storage is only slow, a later call returns true.
    pub fn responds(&self, storage: StorageName, probe: impl FnOnce() + Send + 'static) -> bool {
        let mut late_probes = self.late_probes.lock();
        late_probes.retain(|_, answered| answered.get().is_none_or(|at| at.elapsed() < LATE_ANSWER_TTL));
        if let Some(answered) = late_probes.get(&storage) {
            return answered.get().is_some();
        }
        let (sender, receiver) = mpsc::channel();
        let answered = Arc::new(OnceLock::new());
        let answer = Arc::clone(&answered);
        tasks::spawn_blocking(move || {
            probe();
            answer.get_or_init(Instant::now);
            // The caller may have stopped waiting.
            let _ = sender.send(());
        });
        let is_late = receiver.recv_timeout(PROBE_WAIT) == Err(mpsc::RecvTimeoutError::Timeout);
        if is_late {
            late_probes.insert(storage, answered);
        }
        !is_late
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn submissions_wait_only_for_their_own_storage() {
        let calls = StorageCalls::default();
        let begin = |storage: &str| calls.begin_submission(storage.into()).now_or_never();
        let mut held = Vec::from_iter(std::iter::from_fn(|| begin("/hung")));
        assert_eq!(held.len(), SUBMISSIONS_MAX);
        assert!(begin("/healthy").is_some());
        held.pop();
        assert!(begin("/hung").is_some());
    }

    #[test]
    fn slow_openings_stall_only_their_own_storage() {
        let calls = StorageCalls::default();
        let begin = |job| calls.begin_opening(Epoch(1), JobId(job), "/hung".into());
        let mut held = Vec::from_iter((0..SLOW_OPENINGS_MAX as u64).map(begin));
        calls.openings.lock().values_mut().for_each(|(_, since)| *since -= SLOW_AFTER);
        assert!(calls.is_stalled("/hung"));
        assert!(!calls.is_stalled("/healthy"));
        held.pop();
        assert!(!calls.is_stalled("/hung"));
    }
}
