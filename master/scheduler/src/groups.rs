//! Fair sharing and rate limits for groups of jobs.
//!
//! **Fair sharing.** Groups share executor time by weight, whatever their jobs (start-time fair queueing). A group's
//! virtual time (`pass`) is the time of its attempts divided by its weight, and the group with the lowest virtual time
//! is served next. An attempt is charged its expected time when it is leased, more if it overruns, and its actual time
//! at the end. A group that was idle resumes at the virtual time of the others, so it cannot save up unused time. A
//! group that is ahead is remembered, even without jobs, until the others catch up, so its excess usage still counts
//! against its next jobs.
//!
//! **Rate limits.** A group may have a token bucket, in thousandths of rows and on the scheduler's clock. A lease takes
//! its rows from the bucket, which may go into debt; then only that group's jobs wait. In any interval, a group
//! therefore gets at most the rows that its rate allows, plus one bucket and one shard. Leases from before a restart of
//! the master are not counted.

use super::context::{SchedulerContext, TimerKey};
use super::jobs::{Leasable, ReadyKey};
use super::table::CountedTable;
use super::types::{GroupTerms, Millis};
use super::workers::NodeKey;
use quipu_spec::ids::JobId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The capacity of a token bucket, in milliseconds of its rate. It is large enough for shards of a useful size, and
/// small enough to limit bursts.
pub(super) const BUCKET_MS: u64 = 1_000;
/// A throttled group resumes once its token bucket is refilled to `capacity / RESUME_DIVISOR`. With a lower threshold,
/// its jobs would stop and start with every shard.
const RESUME_DIVISOR: i128 = 4;
/// A token bucket counts thousandths of a row.
const MILLIROWS: i128 = 1_000;

/// How far a group's virtual time may be ahead, in executor microseconds, for it to reserve a worker for a quarantined
/// shard. The reserved worker needs time to become idle, and meanwhile every lease changes the order of the groups.
const QUARANTINE_LEAD_US: u64 = 1_000_000;
/// Maximum number of unused groups dropped at a time. It exceeds the number that one call can add, and is small enough
/// to keep the call cheap.
const FORGOTTEN_MAX: usize = 2;

/// Identifies a group within this scheduler. Keys are never reused.
pub(super) type GroupKey = u32;

#[derive(Clone, Debug)]
struct Bucket {
    rows_per_s: u64,
    /// The tokens in the bucket, in thousandths of a row. Negative if leases have taken more than the bucket held.
    millirows: i128,
    filled_at: Millis,
}

impl Bucket {
    fn full(rows_per_s: u64, now: Millis) -> Self {
        let mut bucket = Self { rows_per_s, millirows: 0, filled_at: now };
        bucket.millirows = bucket.capacity();
        bucket
    }

    /// Returns the capacity in millirows. It is at least one row, because otherwise a throttled group would never
    /// resume.
    fn capacity(&self) -> i128 {
        (i128::from(self.rows_per_s) * i128::from(BUCKET_MS)).max(MILLIROWS)
    }

    fn fill(&mut self, now: Millis) {
        let elapsed_ms = i128::from(now.saturating_sub(self.filled_at));
        // Milliseconds multiplied by rows per second give thousandths of a row.
        let filled = self.millirows + elapsed_ms * i128::from(self.rows_per_s);
        self.millirows = filled.min(self.capacity());
        self.filled_at = self.filled_at.max(now);
    }

    /// Returns the time at which an exhausted bucket has refilled enough for its group to resume.
    fn resumes_at(&self) -> Millis {
        let missing = (self.capacity() / RESUME_DIVISOR - self.millirows).max(1);
        let rate = i128::from(self.rows_per_s.max(1));
        let wait_ms = (missing + rate - 1) / rate;
        self.filled_at.saturating_add(u64::try_from(wait_ms).unwrap_or(u64::MAX))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptCost {
    pub group: GroupKey,
    /// Number of slots that the attempt occupies. An attempt that runs alone occupies all slots of its worker.
    pub slots: u64,
    /// Executor microseconds charged to the group so far.
    pub charged_us: u64,
    /// The minimum charge in executor microseconds. Even a short attempt occupies a credit for a round trip, or a whole
    /// worker if it runs alone.
    pub least_us: u64,
}

/// The scheduler's state of one namespace.
#[derive(Clone, Debug)]
struct Group {
    name: Arc<str>,
    weight: u32,
    /// The group's virtual time: the executor microseconds used by its attempts, divided by its weight.
    pass: u64,
    bucket: Option<Bucket>,
    /// Time until which the rate limit suspends the group's jobs. A timer is set for it.
    waits_until: Option<Millis>,
    /// The number of the group's jobs that have not ended.
    jobs: usize,
    /// The number of the group's attempts that occupy a credit of a worker.
    attempts: usize,
    /// Jobs that can lease a non-quarantined shard, in scheduling order.
    ready: BTreeSet<(ReadyKey, JobId)>,
    /// Jobs that can lease a quarantined shard, ordered by priority.
    quarantines: BTreeSet<(Reverse<i8>, JobId)>,
    /// The number of failed attempts of the group's unfinished shards, by node. It is not yet known whether the shard
    /// or the node is at fault.
    failures: BTreeMap<NodeKey, u32>,
}

/// The jobs and groups that are scheduled before a given job.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// Jobs of the same group with a higher priority, in scheduling order.
    pub jobs: Vec<(JobId, i8)>,
    /// Number of other jobs of equal priority, which take turns with the job.
    pub equals: usize,
    /// Number of ready groups that are scheduled before the job's group.
    pub groups: usize,
}

/// A group's membership in each set of `Groups`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GroupSets {
    ready: bool,
    unserved: bool,
    quarantined: bool,
    unused: bool,
}

impl Group {
    fn new(name: Arc<str>) -> Self {
        Self {
            name,
            weight: GroupTerms::default().weight,
            pass: 0,
            bucket: None,
            waits_until: None,
            jobs: 0,
            attempts: 0,
            ready: BTreeSet::new(),
            quarantines: BTreeSet::new(),
            failures: BTreeMap::new(),
        }
    }

    fn sets(&self) -> GroupSets {
        let served = self.ready.first().map(|&((priority, _), _)| priority);
        // A quarantined shard must not reserve a worker that a job of higher priority could use.
        let is_first = |&(priority, _): &(Reverse<i8>, JobId)| served.is_none_or(|served| priority <= served);
        let may_lease = self.waits_until.is_none();
        GroupSets {
            ready: may_lease && served.is_some(),
            unserved: may_lease && served.is_some() && self.attempts == 0,
            quarantined: may_lease && self.quarantines.first().is_some_and(is_first),
            unused: self.jobs + self.attempts == 0
                && self.bucket.is_none()
                && self.weight == GroupTerms::default().weight,
        }
    }

    fn share_of(&self, busy_us: u64) -> u64 {
        busy_us.div_ceil(u64::from(self.weight))
    }
}

/// Every group that has a job, an attempt, a non-default weight or rate limit, or a virtual time ahead of the other
/// groups.
#[derive(Clone, Debug, Default)]
pub(super) struct Groups {
    keys: BTreeMap<Arc<str>, GroupKey>,
    groups: CountedTable<GroupKey, Group>,
    next_key: GroupKey,
    /// Groups that can lease a non-quarantined shard, ordered by virtual time.
    ready: BTreeSet<(u64, GroupKey)>,
    /// Ready groups that have no attempt, ordered by virtual time.
    unserved: BTreeSet<(u64, GroupKey)>,
    /// Groups whose next shard is quarantined, ordered by virtual time.
    quarantined: BTreeSet<(u64, GroupKey)>,
    /// Groups without work, which are kept only to remember their virtual time.
    unused: BTreeSet<(u64, GroupKey)>,
    /// The highest virtual time at which any group was granted a lease.
    pass: u64,
}

impl Groups {
    /// Applies `change` to a group, and updates every set that contains it.
    fn change(&mut self, key: GroupKey, change: impl FnOnce(&mut Group)) {
        let Some(group) = self.groups.get_mut(&key) else { return };
        let (entry, before) = ((group.pass, key), group.sets());
        change(group);
        let now = group.sets();
        if (now.ready || now.quarantined) && !(before.ready || before.quarantined) {
            group.pass = group.pass.max(self.pass);
        }
        let next = (group.pass, key);
        if (entry, before) == (next, now) {
            return;
        }
        let sets = [
            (&mut self.ready, before.ready, now.ready),
            (&mut self.unserved, before.unserved, now.unserved),
            (&mut self.quarantined, before.quarantined, now.quarantined),
            (&mut self.unused, before.unused, now.unused),
        ];
        for (set, was_in, is_in) in sets {
            if was_in {
                set.remove(&entry);
            }
            if is_in {
                set.insert(next);
            }
        }
    }

    fn key(&mut self, name: &Arc<str>) -> GroupKey {
        if let Some(&key) = self.keys.get(name) {
            return key;
        }
        let key = self.next_key;
        self.next_key += 1;
        self.keys.insert(Arc::clone(name), key);
        self.groups.insert(key, Group::new(Arc::clone(name)));
        self.unused.insert((0, key));
        key
    }

    /// Counts a new job in the group `name`, and returns the group's key.
    pub(crate) fn enter(&mut self, name: &Arc<str>) -> GroupKey {
        let key = self.key(name);
        self.change(key, |group| group.jobs += 1);
        key
    }

    pub(crate) fn leave(&mut self, key: GroupKey, job: JobId, leasable: Leasable) {
        self.queue(key, job, leasable, Leasable::default());
        self.change(key, |group| group.jobs -= 1);
        self.forget_unused();
    }

    /// Updates the group's queues after a change in what a job can lease.
    pub(crate) fn queue(&mut self, key: GroupKey, job: JobId, before: Leasable, now: Leasable) {
        self.change(key, |group| {
            if let Some(key) = before.ready {
                group.ready.remove(&(key, job));
            }
            if let Some(priority) = before.quarantined {
                group.quarantines.remove(&(priority, job));
            }
            group.ready.extend(now.ready.map(|key| (key, job)));
            group.quarantines.extend(now.quarantined.map(|priority| (priority, job)));
        });
    }

    /// Drops unused groups whose virtual time is not ahead of the other groups.
    fn forget_unused(&mut self) {
        for _ in 0..FORGOTTEN_MAX {
            let Some(&(pass, key)) = self.unused.first().filter(|(pass, _)| *pass <= self.pass) else { return };
            self.unused.remove(&(pass, key));
            if let Some(group) = self.groups.remove(&key) {
                self.keys.remove(&group.name);
            }
        }
    }

    // The following methods determine the order in which groups and jobs are scheduled.

    /// Returns the next job of each ready group, in scheduling order. If `may_be_overtaken` is true for a job, the
    /// following job of its group is returned too.
    pub(crate) fn next_ready(&self, may_be_overtaken: impl Fn(JobId) -> bool + Copy) -> impl Iterator<Item = JobId> {
        self.next_of(&self.ready, may_be_overtaken)
    }

    /// Returns the jobs of [`Self::next_ready`] whose groups have nothing running.
    pub(crate) fn next_unserved(&self, may_be_overtaken: impl Fn(JobId) -> bool + Copy) -> impl Iterator<Item = JobId> {
        self.next_of(&self.unserved, may_be_overtaken)
    }

    fn next_of(
        &self,
        groups: &BTreeSet<(u64, GroupKey)>,
        may_be_overtaken: impl Fn(JobId) -> bool + Copy,
    ) -> impl Iterator<Item = JobId> {
        groups.iter().filter_map(|(_, key)| self.groups.get(key)).flat_map(move |group| {
            let mut jobs = group.ready.iter().map(|&(_, job)| job);
            std::iter::successors(jobs.next(), move |&job| {
                let next = jobs.next()?;
                may_be_overtaken(job).then_some(next)
            })
        })
    }

    /// Returns the jobs and groups that are scheduled before a ready job with this group and priority.
    pub(crate) fn ahead_of(&self, key: GroupKey, priority: i8) -> Ahead {
        let Some(group) = self.groups.get(&key) else { return Ahead::default() };
        let first_equal = ((Reverse(priority), 0), JobId(0));
        let equal = group.ready.range(first_equal..).take_while(|((own, _), _)| *own == Reverse(priority));
        Ahead {
            jobs: group.ready.range(..first_equal).map(|&((Reverse(priority), _), job)| (job, priority)).collect(),
            equals: equal.count().saturating_sub(1),
            groups: self.ready.range(..(group.pass, key)).count(),
        }
    }

    /// Returns the highest virtual time at which a group may still lease a shard out of fair-share order.
    fn lead(&self) -> u64 {
        self.ready.first().map_or(u64::MAX, |&(pass, _)| pass.saturating_add(QUARANTINE_LEAD_US))
    }

    /// Returns whether this group may lease a shard out of fair-share order.
    pub(crate) fn may_lead(&self, key: GroupKey) -> bool {
        !self.waits(key) && self.pass(key) <= self.lead()
    }

    /// Returns the job whose quarantined shard is leased next.
    pub(crate) fn next_quarantined(&self) -> Option<JobId> {
        let (_, key) = self.quarantined.first().filter(|(pass, _)| *pass <= self.lead())?;
        self.groups.get(key)?.quarantines.first().map(|&(_, job)| job)
    }

    /// Charges a new attempt to its group.
    pub(crate) fn begin_attempt(&mut self, cost: &AttemptCost) {
        // Advance the virtual time at which new groups start. The lease goes to the first ready group, unless the shard
        // is quarantined.
        let served = self.ready.first().map_or(u64::MAX, |&(pass, _)| pass).min(self.pass(cost.group));
        self.pass = self.pass.max(served);
        self.change(cost.group, |group| {
            group.attempts += 1;
            group.pass += group.share_of(cost.charged_us);
        });
        self.forget_unused();
    }

    /// Replaces the time charged for an attempt by `busy_us`.
    pub(crate) fn correct(&mut self, cost: &AttemptCost, busy_us: u64) {
        self.change(cost.group, |group| {
            let owed = group.share_of(busy_us.max(cost.least_us));
            group.pass = (group.pass + owed).saturating_sub(group.share_of(cost.charged_us));
        });
    }

    /// Charges the final running time of an attempt, and removes it from its group's count.
    pub(crate) fn end_attempt(&mut self, cost: &AttemptCost, ran_us: u64) {
        self.correct(cost, ran_us.saturating_mul(cost.slots));
        self.change(cost.group, |group| group.attempts -= 1);
    }

    /// Returns a group's executor time divided by its weight.
    pub(crate) fn pass(&self, key: GroupKey) -> u64 {
        self.groups.get(&key).map_or(0, |group| group.pass)
    }

    pub(crate) fn weight(&self, key: GroupKey) -> u32 {
        self.groups.get(&key).map_or(GroupTerms::default().weight, |group| group.weight)
    }

    // The following methods count each group's failed attempts by node.

    /// Counts a failed attempt of an unfinished shard against `node`.
    pub(crate) fn add_failure(&mut self, key: GroupKey, node: NodeKey) {
        self.change(key, |group| *group.failures.entry(node).or_default() += 1);
    }

    /// Removes a failure counted by `add_failure`, once its shard is finished or no longer needed.
    pub(crate) fn forget_failure(&mut self, key: GroupKey, node: NodeKey) {
        self.change(key, |group| {
            if let Some(count) = group.failures.get_mut(&node) {
                *count -= 1;
            }
            group.failures.retain(|_, count| *count > 0);
        });
    }

    /// Returns the nodes with at least `failures_min` failed attempts of the group's unfinished shards.
    pub(crate) fn failed_on(&self, key: GroupKey, failures_min: u32) -> Vec<NodeKey> {
        let failures = self.groups.get(&key).into_iter().flat_map(|group| &group.failures);
        failures.filter(|(_, count)| **count >= failures_min).map(|(&node, _)| node).collect()
    }

    // The following methods enforce the rate limits of groups.

    /// Returns whether the group's rate limit has suspended its jobs.
    pub(crate) fn waits(&self, key: GroupKey) -> bool {
        self.waits_until(key).is_some()
    }

    pub(crate) fn waits_until(&self, key: GroupKey) -> Option<Millis> {
        self.groups.get(&key).and_then(|group| group.waits_until)
    }

    /// Returns the maximum rows per shard under the group's rate limit, or `u64::MAX` without one.
    pub(crate) fn shard_rows_max(&self, key: GroupKey) -> u64 {
        self.rows_per_s(key).map_or(u64::MAX, |rows_per_s| rows_per_s.saturating_mul(BUCKET_MS) / 1_000)
    }

    pub(crate) fn rows_per_s(&self, key: GroupKey) -> Option<u64> {
        self.groups.get(&key).and_then(|group| group.bucket.as_ref()).map(|bucket| bucket.rows_per_s)
    }

    /// Takes the rows of a lease from the group's bucket, and suspends the group if that empties it.
    pub(crate) fn take_rows(&mut self, key: GroupKey, rows: u64, context: &mut SchedulerContext) {
        let Some(group) = self.groups.get_mut(&key) else { return };
        let Some(bucket) = &mut group.bucket else { return };
        bucket.fill(context.now);
        bucket.millirows -= i128::from(rows) * MILLIROWS;
        if bucket.millirows <= 0 && group.waits_until.is_none() {
            self.suspend(key, context);
        }
    }

    /// Suspends the group's jobs until its token bucket has refilled enough.
    fn suspend(&mut self, key: GroupKey, context: &mut SchedulerContext) {
        self.change(key, |group| {
            let Some(bucket) = &group.bucket else { return };
            let at = bucket.resumes_at().max(context.now + 1);
            group.waits_until = Some(at);
            context.timers.insert(at, TimerKey::Group(key));
        });
    }

    /// Resumes a suspended group whose timer has fired, unless its token bucket is still exhausted.
    pub(crate) fn resume(&mut self, key: GroupKey, context: &mut SchedulerContext) {
        let mut is_in_debt = false;
        self.change(key, |group| {
            group.waits_until = None;
            if let Some(bucket) = &mut group.bucket {
                bucket.fill(context.now);
                is_in_debt = bucket.millirows <= 0;
            }
        });
        if is_in_debt {
            self.suspend(key, context);
        }
    }

    /// Changes a group's weight and rate limit. The balance of its token bucket carries over, even if negative, and is
    /// capped at the new capacity.
    pub(crate) fn change_terms(&mut self, name: &Arc<str>, terms: GroupTerms, context: &mut SchedulerContext) {
        let key = self.key(name);
        let mut is_in_debt = false;
        self.change(key, |group| {
            group.weight = terms.weight.max(1);
            if let Some(at) = group.waits_until.take() {
                context.timers.remove(at, TimerKey::Group(key));
            }
            group.bucket = terms.rows_per_s.map(|rows_per_s| {
                let mut new = Bucket::full(rows_per_s, context.now);
                if let Some(old) = &mut group.bucket {
                    old.fill(context.now);
                    new.millirows = new.millirows.min(old.millirows);
                }
                new
            });
            is_in_debt = group.bucket.as_ref().is_some_and(|bucket| bucket.millirows <= 0);
        });
        if is_in_debt {
            self.suspend(key, context);
        }
        self.forget_unused();
    }
}

#[cfg(test)]
impl Groups {
    /// Returns whether a group is suspended by its rate limit.
    pub(crate) fn is_waiting(&self, name: &str) -> bool {
        self.keys.get(name).is_some_and(|&key| self.waits(key))
    }

    /// Returns the ready jobs of each group, in scheduling order.
    pub(crate) fn ready_jobs(&self) -> impl Iterator<Item = (&str, ReadyKey, JobId)> {
        self.groups.values().flat_map(|group| group.ready.iter().map(|&(key, job)| (&*group.name, key, job)))
    }

    pub(crate) fn quarantined_jobs(&self) -> impl Iterator<Item = (&str, Reverse<i8>, JobId)> {
        self.groups
            .values()
            .flat_map(|group| group.quarantines.iter().map(|&(priority, job)| (&*group.name, priority, job)))
    }

    /// Returns the total of all groups' job and attempt counts.
    pub(crate) fn uses(&self) -> usize {
        self.groups.values().map(|group| group.jobs + group.attempts).sum()
    }

    /// Returns the number of (group, node) pairs for which failed attempts are counted.
    pub(crate) fn failures(&self) -> usize {
        self.groups.values().map(|group| group.failures.len()).sum()
    }

    pub(crate) fn count(&self) -> usize {
        self.groups.len()
    }

    /// Returns whether the sets of groups agree with each group's state.
    pub(crate) fn indices_hold(&self) -> bool {
        let is_exact = |set: &BTreeSet<(u64, GroupKey)>, is_in: fn(GroupSets) -> bool| {
            let members = || self.groups.iter().filter(|(_, group)| is_in(group.sets()));
            members().count() == set.len() && members().all(|(&key, group)| set.contains(&(group.pass, key)))
        };
        is_exact(&self.ready, |sets| sets.ready)
            && is_exact(&self.quarantined, |sets| sets.quarantined)
            && is_exact(&self.unused, |sets| sets.unused)
    }

    pub(crate) fn timers(&self) -> impl Iterator<Item = (Millis, TimerKey)> + '_ {
        self.groups.iter().filter_map(|(&key, group)| Some((group.waits_until?, TimerKey::Group(key))))
    }
}
