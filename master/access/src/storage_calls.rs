//! Limits the threads that wait for shared storage. A call to a hung mount cannot be interrupted, so without a limit one
//! outage would take every blocking thread of the master.

use parking_lot::Mutex;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Epoch, JobId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The time after which the opening of a job counts as slow.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// The number of slow openings at which a storage is stalled.
const SLOW_OPENINGS_MAX: usize = 16;
/// The number of submissions that use one storage at a time.
const SUBMISSIONS_MAX: usize = 32;
/// The limit on slow openings, and on submissions, over all storages: each a quarter of tokio's blocking threads.
const THREADS_MAX: usize = 128;
/// The number of workbooks that open tables in one storage at a time.
const WORKBOOKS_MAX: usize = 2;
/// The limit on workbooks over all storages. It is low because their memory is not charged to a budget.
const ALL_WORKBOOKS_MAX: usize = 8;
/// The duration of a call after which operators are warned about its storage.
pub const WARN_AFTER: Duration = Duration::from_secs(10);

/// The shared directories and buckets that a job reads, as a list for messages.
pub type StorageName = Arc<str>;

/// The calls to shared storage that are in progress. Like their threads, it outlives a dispatcher.
pub struct StorageCalls {
    /// The storage and start time of each opening.
    openings: Mutex<BTreeMap<(Epoch, JobId), (StorageName, Instant)>>,
    submissions: Mutex<BTreeMap<StorageName, Arc<Semaphore>>>,
    all_submissions: Arc<Semaphore>,
    /// The calls of submissions and workbooks.
    requests: Mutex<Vec<Weak<StorageCall>>>,
}

/// A request's use of a storage, which lasts until this is dropped.
pub struct StorageCall {
    storage: StorageName,
    since: Instant,
    /// The namespace, if the request is a workbook.
    workbook_of: Option<Namespace>,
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
    _call: Arc<StorageCall>,
}

impl Default for StorageCalls {
    fn default() -> Self {
        Self {
            openings: Mutex::default(),
            submissions: Mutex::default(),
            all_submissions: Arc::new(Semaphore::new(THREADS_MAX)),
            requests: Mutex::default(),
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
            Arc::clone(
                submissions.entry(Arc::clone(&storage)).or_insert_with(|| Arc::new(Semaphore::new(SUBMISSIONS_MAX))),
            )
        };
        let all = Arc::clone(&self.all_submissions);
        // Acquiring cannot fail, because the semaphores are never closed.
        let held = [own.acquire_owned().await.ok(), all.acquire_owned().await.ok()];
        SubmissionPermit { _held: held, _call: add_call(&mut self.requests.lock(), storage, None) }
    }

    /// Notes that a workbook opens its tables. Returns `None` if another of its namespace is still opening tables in
    /// `storage`, or too many of any namespace are.
    pub fn begin_workbook(&self, namespace: &Namespace, storage: StorageName) -> Option<Arc<StorageCall>> {
        let mut requests = self.requests.lock();
        let all = requests.iter().filter_map(Weak::upgrade).filter(|call| call.workbook_of.is_some());
        let mut same_storage = all.clone().filter(|call| call.storage == storage);
        if all.count() >= ALL_WORKBOOKS_MAX
            || same_storage.clone().count() >= WORKBOOKS_MAX
            || same_storage.any(|call| call.workbook_of.as_ref() == Some(namespace))
        {
            return None;
        }
        Some(add_call(&mut requests, storage, Some(namespace.clone())))
    }

    /// Returns the storages with a call that has lasted at least `duration`.
    pub fn awaited_for(&self, duration: Duration) -> BTreeSet<StorageName> {
        let mut calls = Vec::from_iter(self.openings.lock().values().cloned());
        let requests = self.requests.lock();
        calls.extend(requests.iter().filter_map(Weak::upgrade).map(|call| (Arc::clone(&call.storage), call.since)));
        calls.into_iter().filter(|(_, since)| since.elapsed() >= duration).map(|(storage, _)| storage).collect()
    }
}

fn add_call(
    calls: &mut Vec<Weak<StorageCall>>,
    storage: StorageName,
    workbook_of: Option<Namespace>,
) -> Arc<StorageCall> {
    let call = Arc::new(StorageCall { storage, since: Instant::now(), workbook_of });
    calls.retain(|call| call.strong_count() > 0);
    calls.push(Arc::downgrade(&call));
    call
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
    fn workbooks_are_limited_by_namespace_and_storage() {
        let calls = StorageCalls::default();
        let begin = |namespace: &str, storage: &str| calls.begin_workbook(&namespace.parse().unwrap(), storage.into());
        let _first = begin("a", "/hung").unwrap();
        assert!(begin("a", "/hung").is_none());
        let _second = begin("b", "/hung").unwrap();
        assert!(begin("c", "/hung").is_none());
        let others = Vec::from_iter((0..100).map_while(|number| begin("a", &format!("/{number}"))));
        assert_eq!(others.len(), ALL_WORKBOOKS_MAX - 2);
    }

    #[test]
    fn storage_is_awaited_until_its_call_ends() {
        let calls = StorageCalls::default();
        let held = (
            calls.begin_opening(Epoch(1), JobId(1), "/a".into()),
            calls.begin_submission("/b".into()).now_or_never(),
            calls.begin_workbook(&Namespace::default(), "/c".into()),
        );
        assert_eq!(calls.awaited_for(Duration::ZERO), ["/a", "/b", "/c"].map(StorageName::from).into());
        assert!(calls.awaited_for(Duration::MAX).is_empty());
        drop(held);
        assert!(calls.awaited_for(Duration::ZERO).is_empty());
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
