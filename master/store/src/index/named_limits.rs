//! Named concurrency limits (`--limit license=5`): how many of a namespace's jobs with that limit name may be active at
//! a time. If jobs give different maximums for one name, the newest unfinished job's maximum applies.

use quipu_spec::ids::JobId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Default)]
struct NamedLimit {
    /// Unfinished jobs that name this limit, each with the maximum that it sets.
    jobs: BTreeMap<JobId, u32>,
    active: u32,
    /// Jobs that were next in the queue while the limit was reached, in queue order.
    held: BTreeSet<(i16, JobId)>,
}

impl NamedLimit {
    fn max(&self) -> u32 {
        self.jobs.last_key_value().map_or(u32::MAX, |(_, max)| *max)
    }

    fn has_capacity(&self) -> bool {
        self.active < self.max()
    }
}

/// A namespace's number in the index, and the name of a limit.
type LimitKey = (u32, Arc<str>);

#[derive(Debug, Default)]
pub(super) struct NamedLimits {
    limits: BTreeMap<LimitKey, NamedLimit>,
    /// The named limits of each unfinished job. Jobs without limits have no entry.
    by_job: BTreeMap<JobId, Vec<LimitKey>>,
    /// Jobs that count against their limits although they are not active, because they have started and wait for their
    /// totals.
    reserved: BTreeSet<JobId>,
}

impl NamedLimits {
    pub(super) fn insert(&mut self, job: JobId, namespace: u32, limits: &BTreeMap<String, u32>) {
        if limits.is_empty() || self.by_job.contains_key(&job) {
            return;
        }
        let keys = limits.iter().map(|(name, max)| {
            let key = (namespace, Arc::from(name.as_str()));
            self.limits.entry(key.clone()).or_default().jobs.insert(job, *max);
            key
        });
        let keys = keys.collect();
        self.by_job.insert(job, keys);
    }

    /// Removes an ended job, which must be neither active nor held. Returns the held jobs that may now be requeued.
    pub(super) fn remove(&mut self, job: JobId) -> Vec<JobId> {
        self.reserve(job, false);
        let next = self.next_for(job);
        for key in self.by_job.remove(&job).unwrap_or_default() {
            if let Some(limit) = self.limits.get_mut(&key) {
                limit.jobs.remove(&job);
                if limit.jobs.is_empty() {
                    self.limits.remove(&key);
                }
            }
        }
        next
    }

    /// Counts a job against its limits, or stops counting it if `is_active` is false.
    pub(super) fn count(&mut self, job: JobId, is_active: bool) {
        for key in self.by_job.get(&job).into_iter().flatten() {
            if let Some(limit) = self.limits.get_mut(key) {
                limit.active = if is_active { limit.active + 1 } else { limit.active - 1 };
            }
        }
    }

    /// Sets whether a started job keeps counting against its limits while it waits for its totals.
    pub(super) fn reserve(&mut self, job: JobId, is_reserved: bool) {
        let has_changed = if is_reserved { self.reserved.insert(job) } else { self.reserved.remove(&job) };
        if has_changed {
            self.count(job, is_reserved);
        }
    }

    /// If one of the limits of `job` is reached, holds the job back until [`Self::next_for`] returns it. Returns
    /// whether the job is now held.
    pub(super) fn hold(&mut self, job: JobId, order: i16) -> bool {
        if self.reserved.contains(&job) {
            return false;
        }
        let keys = self.by_job.get(&job).map_or(&[][..], Vec::as_slice);
        let reached = keys.iter().find(|key| self.limits.get(key).is_some_and(|limit| !limit.has_capacity()));
        let Some(limit) = reached.and_then(|key| self.limits.get_mut(key)) else { return false };
        limit.held.insert((order, job))
    }

    /// Stops holding a job that leaves the queue or changes its position there.
    pub(super) fn release(&mut self, job: JobId, order: i16) {
        for key in self.by_job.get(&job).into_iter().flatten() {
            if let Some(limit) = self.limits.get_mut(key) {
                limit.held.remove(&(order, job));
            }
        }
    }

    /// For each limit of `job` that has capacity, removes and returns the first job that the limit holds back. One job
    /// per limit is enough, because the next is released when that job starts, ends or is held by another limit.
    pub(super) fn next_for(&mut self, job: JobId) -> Vec<JobId> {
        let keys = self.by_job.get(&job).map_or(&[][..], Vec::as_slice);
        let mut next = Vec::new();
        for key in keys {
            let limit = self.limits.get_mut(key).filter(|limit| limit.has_capacity());
            next.extend(limit.and_then(|limit| limit.held.pop_first()).map(|(_, job)| job));
        }
        next
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.limits.is_empty() && self.by_job.is_empty()
    }

    /// Returns the name and the maximum of the limit that holds a job.
    pub(super) fn held_by(&self, job: JobId, order: i16) -> Option<(&str, u32)> {
        let key = self.by_job.get(&job)?.iter().find(|key| self.limits[*key].held.contains(&(order, job)))?;
        Some((&key.1, self.limits[key].max()))
    }
}
