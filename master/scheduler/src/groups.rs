//! Fair sharing and rate limits for groups of jobs.
//!
//! **Fair sharing.** Groups share executor time by weight, whatever their jobs (start-time fair queueing). A group's
//! pass is the time of its attempts divided by its weight, and the group with the lowest pass is served next. An
//! attempt is charged its expected time when it is leased, more if it overruns, and its actual time at the end. A group
//! that was idle resumes at the pass of the others, so it cannot save up unused time. A group that is ahead is
//! remembered, even without jobs, until the others catch up, so its debt outlives its jobs.
//!
//! **Rate limits.** A group may have a token bucket, in thousandths of rows and on the core's clock. A lease takes its
//! rows from the bucket, which may go into debt; then only that group's jobs wait. In any interval, a group therefore
//! gets at most the rows that its rate allows, plus one bucket and one shard. Leases from before a restart of the
//! master are not counted.

use super::context::{SchedulerContext, TimerKey};
use super::jobs::{Leasable, ReadyKey};
use super::table::CountedTable;
use super::types::{GroupTerms, Millis};
use super::workers::NodeKey;
use quipu_spec::ids::JobId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Size of a bucket, as a time: long enough for shards of a useful size, short enough to keep to the rate.
pub(super) const BUCKET_MS: u64 = 1_000;
/// A group that was in debt continues once its bucket is full to one in so many: with less, its jobs would stop and
/// start with every shard.
const RESUME_DIVISOR: i128 = 4;
/// A row in the units of a bucket.
const MILLIROWS: i128 = 1_000;

/// How far ahead of the others a group may be whose shard in quarantine gets a worker for itself, in microseconds of an
/// executor. It takes a while to empty a worker, and in that time the group's place in the order changes with every lease.
const QUARANTINE_LEAD_US: u64 = 1_000_000;
/// Unused groups that are forgotten at a time: more than can be new, and few enough for any step.
const FORGOTTEN_MAX: usize = 2;

/// The number of a group in this scheduler; it is not used again.
pub(super) type GroupKey = u32;

#[derive(Clone, Debug)]
struct Bucket {
    rows_per_s: u64,
    /// Negative while the bucket is in debt.
    millirows: i128,
    filled_at: Millis,
}

impl Bucket {
    fn full(rows_per_s: u64, now: Millis) -> Self {
        let mut bucket = Self { rows_per_s, millirows: 0, filled_at: now };
        bucket.millirows = bucket.capacity();
        bucket
    }

    /// At least one row, or the bucket would never leave its debt.
    fn capacity(&self) -> i128 {
        (i128::from(self.rows_per_s) * i128::from(BUCKET_MS)).max(MILLIROWS)
    }

    fn fill(&mut self, now: Millis) {
        let elapsed_ms = i128::from(now.saturating_sub(self.filled_at));
        // Milliseconds times rows a second are thousandths of rows.
        let filled = self.millirows + elapsed_ms * i128::from(self.rows_per_s);
        self.millirows = filled.min(self.capacity());
        self.filled_at = self.filled_at.max(now);
    }

    /// When a bucket in debt has enough to continue.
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
    /// Executors that it takes: those of the whole worker where it has that for itself.
    pub slots: u64,
    /// Microseconds of executors that the group was charged so far.
    pub charged_us: u64,
    /// Its least cost: its credit is of no use to others for a round trip, and neither is a worker that is emptied.
    pub least_us: u64,
}

/// A namespace, as far as the schedule knows it.
#[derive(Clone, Debug)]
struct Group {
    name: Arc<str>,
    weight: u32,
    /// Microseconds of executors that its attempts have taken, divided by its weight.
    pass: u64,
    bucket: Option<Bucket>,
    /// Until when the group's jobs wait; its timer is set.
    waits_until: Option<Millis>,
    /// Jobs that have not ended.
    jobs: usize,
    /// Attempts that take a credit.
    attempts: usize,
    /// Jobs with something to lease outside quarantine, in the order in which they are served.
    ready: BTreeSet<(ReadyKey, JobId)>,
    /// Jobs with a shard in quarantine that may be leased, by priority.
    quarantines: BTreeSet<(Reverse<i8>, JobId)>,
    /// Failed attempts of its open shards, by node: nobody knows yet whose fault they are.
    failures: BTreeMap<NodeKey, u32>,
}

/// The work that is served before a job.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// Jobs of its group with a higher priority, in their order.
    pub jobs: Vec<(JobId, i8)>,
    /// Others of its priority, which take turns with it.
    pub equals: usize,
    /// Groups that have had less.
    pub groups: usize,
}

/// In which of the sets of groups one stands.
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
        // None empties a worker that a job of a higher priority could use.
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

/// Every group with a job, an attempt or terms of its own, and those that have had more than the others.
#[derive(Clone, Debug, Default)]
pub(super) struct Groups {
    keys: BTreeMap<Arc<str>, GroupKey>,
    groups: CountedTable<GroupKey, Group>,
    next_key: GroupKey,
    /// Groups with something to lease outside quarantine, by pass.
    ready: BTreeSet<(u64, GroupKey)>,
    /// Those of them without an attempt.
    unserved: BTreeSet<(u64, GroupKey)>,
    /// Groups whose next shard is one in quarantine, by pass.
    quarantined: BTreeSet<(u64, GroupKey)>,
    /// Groups that are known for their pass alone.
    unused: BTreeSet<(u64, GroupKey)>,
    /// The highest pass at which a group was served.
    pass: u64,
}

impl Groups {
    /// The only place where a group changes, and with it every set in which it stands.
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

    /// A job is there.
    pub fn enter(&mut self, name: &Arc<str>) -> GroupKey {
        let key = self.key(name);
        self.change(key, |group| group.jobs += 1);
        key
    }

    pub fn leave(&mut self, key: GroupKey, job: JobId, leasable: Leasable) {
        self.queue(key, job, leasable, Leasable::default());
        self.change(key, |group| group.jobs -= 1);
        self.forget_unused();
    }

    /// Other things of a job can be leased than before.
    pub fn queue(&mut self, key: GroupKey, job: JobId, before: Leasable, now: Leasable) {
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

    /// Forgets groups of which nothing is known but that they have had no more than others.
    fn forget_unused(&mut self) {
        for _ in 0..FORGOTTEN_MAX {
            let Some(&(pass, key)) = self.unused.first().filter(|(pass, _)| *pass <= self.pass) else { return };
            self.unused.remove(&(pass, key));
            if let Some(group) = self.groups.remove(&key) {
                self.keys.remove(&group.name);
            }
        }
    }

    // Turns.

    /// The next job of each group with something to lease, in the order in which groups are served. A job that
    /// `may_be_overtaken` is followed by the next one of its group.
    pub fn next_ready(&self, may_be_overtaken: impl Fn(JobId) -> bool + Copy) -> impl Iterator<Item = JobId> {
        self.next_of(&self.ready, may_be_overtaken)
    }

    /// The same of groups that have nothing running.
    pub fn next_unserved(&self, may_be_overtaken: impl Fn(JobId) -> bool + Copy) -> impl Iterator<Item = JobId> {
        self.next_of(&self.unserved, may_be_overtaken)
    }

    fn next_of(
        &self,
        groups: &BTreeSet<(u64, GroupKey)>,
        may_be_overtaken: impl Fn(JobId) -> bool + Copy,
    ) -> impl Iterator<Item = JobId> {
        groups.iter().filter_map(|(_, key)| self.groups.get(key)).flat_map(move |group| {
            let mut jobs = group.ready.iter().map(|&(_, job)| job);
            std::iter::successors(jobs.next(), move |&job| jobs.next().filter(|_| may_be_overtaken(job)))
        })
    }

    /// The work that is served before a job of this priority that has something to lease.
    pub fn ahead_of(&self, key: GroupKey, priority: i8) -> Ahead {
        let Some(group) = self.groups.get(&key) else { return Ahead::default() };
        let first_equal = ((Reverse(priority), 0), JobId(0));
        let equal = group.ready.range(first_equal..).take_while(|((own, _), _)| *own == Reverse(priority));
        Ahead {
            jobs: group.ready.range(..first_equal).map(|&((Reverse(priority), _), job)| (job, priority)).collect(),
            equals: equal.count().saturating_sub(1),
            groups: self.ready.range(..(group.pass, key)).count(),
        }
    }

    /// How much a group may have had for a shard of it to be leased out of turn.
    fn lead(&self) -> u64 {
        self.ready.first().map_or(u64::MAX, |&(pass, _)| pass.saturating_add(QUARANTINE_LEAD_US))
    }

    /// Whether a shard of this group may be leased out of turn.
    pub fn may_lead(&self, key: GroupKey) -> bool {
        !self.waits(key) && self.pass(key) <= self.lead()
    }

    /// The job whose shard in quarantine is leased next.
    pub fn next_quarantined(&self) -> Option<JobId> {
        let (_, key) = self.quarantined.first().filter(|(pass, _)| *pass <= self.lead())?;
        self.groups.get(key)?.quarantines.first().map(|&(_, job)| job)
    }

    /// An attempt takes a credit.
    pub fn begin_attempt(&mut self, cost: &AttemptCost) {
        // A newcomer begins at the pass of the group that is served: the first one, but for shards in quarantine.
        let served = self.ready.first().map_or(u64::MAX, |&(pass, _)| pass).min(self.pass(cost.group));
        self.pass = self.pass.max(served);
        self.change(cost.group, |group| {
            group.attempts += 1;
            group.pass += group.share_of(cost.charged_us);
        });
        self.forget_unused();
    }

    /// An attempt takes another time than it was charged.
    pub fn correct(&mut self, cost: &AttemptCost, busy_us: u64) {
        self.change(cost.group, |group| {
            let owed = group.share_of(busy_us.max(cost.least_us));
            group.pass = (group.pass + owed).saturating_sub(group.share_of(cost.charged_us));
        });
    }

    /// An attempt gives its credit back, and has run for so long.
    pub fn end_attempt(&mut self, cost: &AttemptCost, ran_us: u64) {
        self.correct(cost, ran_us.saturating_mul(cost.slots));
        self.change(cost.group, |group| group.attempts -= 1);
    }

    /// How much a group has had, by its weight.
    pub fn pass(&self, key: GroupKey) -> u64 {
        self.groups.get(&key).map_or(0, |group| group.pass)
    }

    pub fn weight(&self, key: GroupKey) -> u32 {
        self.groups.get(&key).map_or(GroupTerms::default().weight, |group| group.weight)
    }

    // Failures.

    /// An attempt of an open shard has failed.
    pub fn add_failure(&mut self, key: GroupKey, node: NodeKey) {
        self.change(key, |group| *group.failures.entry(node).or_default() += 1);
    }

    /// Its shard is open no more.
    pub fn forget_failure(&mut self, key: GroupKey, node: NodeKey) {
        self.change(key, |group| {
            if let Some(count) = group.failures.get_mut(&node) {
                *count -= 1;
            }
            group.failures.retain(|_, count| *count > 0);
        });
    }

    /// Nodes on which so many attempts of a group's open shards have failed.
    pub fn failed_on(&self, key: GroupKey, failures_min: u32) -> Vec<NodeKey> {
        let failures = self.groups.get(&key).into_iter().flat_map(|group| &group.failures);
        failures.filter(|(_, count)| **count >= failures_min).map(|(&node, _)| node).collect()
    }

    // Rates.

    /// Whether the jobs of this group have to wait.
    pub fn waits(&self, key: GroupKey) -> bool {
        self.waits_until(key).is_some()
    }

    pub fn waits_until(&self, key: GroupKey) -> Option<Millis> {
        self.groups.get(&key).and_then(|group| group.waits_until)
    }

    /// Rows of the largest shard of a job in this group, where it has a rate.
    pub fn shard_rows_max(&self, key: GroupKey) -> u64 {
        self.rows_per_s(key).map_or(u64::MAX, |rows_per_s| rows_per_s.saturating_mul(BUCKET_MS) / 1_000)
    }

    pub fn rows_per_s(&self, key: GroupKey) -> Option<u64> {
        self.groups.get(&key).and_then(|group| group.bucket.as_ref()).map(|bucket| bucket.rows_per_s)
    }

    /// A lease takes its rows out of its group's bucket.
    pub fn take_rows(&mut self, key: GroupKey, rows: u64, context: &mut SchedulerContext) {
        let Some(group) = self.groups.get_mut(&key) else { return };
        let Some(bucket) = &mut group.bucket else { return };
        bucket.fill(context.now);
        bucket.millirows -= i128::from(rows) * MILLIROWS;
        if bucket.millirows <= 0 && group.waits_until.is_none() {
            self.suspend(key, context);
        }
    }

    /// Lets the group's jobs wait until its bucket is out of debt.
    fn suspend(&mut self, key: GroupKey, context: &mut SchedulerContext) {
        self.change(key, |group| {
            let Some(bucket) = &group.bucket else { return };
            let at = bucket.resumes_at().max(context.now + 1);
            group.waits_until = Some(at);
            context.timers.insert(at, TimerKey::Group(key));
        });
    }

    /// The timer of a waiting group has fired.
    pub fn resume(&mut self, key: GroupKey, context: &mut SchedulerContext) {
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

    /// A group has other terms from now on. A debt stays, and what was saved up is cut to the new bucket.
    pub fn change_terms(&mut self, name: &Arc<str>, terms: GroupTerms, context: &mut SchedulerContext) {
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
    /// Whether a group waits for its rate.
    pub fn is_waiting(&self, name: &str) -> bool {
        self.keys.get(name).is_some_and(|&key| self.waits(key))
    }

    /// Jobs with something to lease, by group, each in the order in which they are served.
    pub fn ready_jobs(&self) -> impl Iterator<Item = (&str, ReadyKey, JobId)> {
        self.groups.values().flat_map(|group| group.ready.iter().map(|&(key, job)| (&*group.name, key, job)))
    }

    pub fn quarantined_jobs(&self) -> impl Iterator<Item = (&str, Reverse<i8>, JobId)> {
        self.groups
            .values()
            .flat_map(|group| group.quarantines.iter().map(|&(priority, job)| (&*group.name, priority, job)))
    }

    /// Jobs and attempts that are counted.
    pub fn uses(&self) -> usize {
        self.groups.values().map(|group| group.jobs + group.attempts).sum()
    }

    /// Failed attempts of open shards.
    pub fn failures(&self) -> usize {
        self.groups.values().map(|group| group.failures.len()).sum()
    }

    pub fn count(&self) -> usize {
        self.groups.len()
    }

    /// Whether each group stands where it belongs.
    pub fn indices_hold(&self) -> bool {
        let in_set = |is_in: fn(GroupSets) -> bool| -> BTreeSet<(u64, GroupKey)> {
            let groups = self.groups.iter().filter(|(_, group)| is_in(group.sets()));
            groups.map(|(&key, group)| (group.pass, key)).collect()
        };
        in_set(|sets| sets.ready) == self.ready
            && in_set(|sets| sets.quarantined) == self.quarantined
            && in_set(|sets| sets.unused) == self.unused
    }

    pub fn timers(&self) -> impl Iterator<Item = (Millis, TimerKey)> + '_ {
        self.groups.iter().filter_map(|(&key, group)| Some((group.waits_until?, TimerKey::Group(key))))
    }
}
