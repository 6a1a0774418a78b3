//! Queued jobs that are set aside while their storage is stalled, so that the jobs behind them can start.

use quipu_spec::ids::JobId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The name of a storage, and a namespace's number in the index.
type QueueKey = (Arc<str>, u32);

#[derive(Debug, Default)]
pub(super) struct ParkedJobs {
    queues: BTreeMap<QueueKey, BTreeSet<(i16, JobId)>>,
    by_job: BTreeMap<JobId, (QueueKey, i16)>,
}

impl ParkedJobs {
    pub(super) fn insert(&mut self, job: JobId, key: QueueKey, order: i16) {
        self.queues.entry(key.clone()).or_default().insert((order, job));
        self.by_job.insert(job, (key, order));
    }

    pub(super) fn remove(&mut self, job: JobId) {
        if let Some((key, order)) = self.by_job.remove(&job)
            && let Some(queue) = self.queues.get_mut(&key)
        {
            queue.remove(&(order, job));
            if queue.is_empty() {
                self.queues.remove(&key);
            }
        }
    }

    /// Returns each namespace's first `most` jobs for each storage that is not stalled.
    pub(super) fn ready(&self, most: usize, is_stalled: impl Fn(&str) -> bool) -> Vec<JobId> {
        let ready = self.queues.iter().filter(|((storage, _), _)| !is_stalled(storage));
        ready.flat_map(|(_, queue)| queue.iter().take(most)).map(|(_, job)| *job).collect()
    }

    pub(super) fn storage_of(&self, job: JobId) -> Option<Arc<str>> {
        self.by_job.get(&job).map(|((storage, _), _)| Arc::clone(storage))
    }
}
