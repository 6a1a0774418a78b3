//! The in-memory index of all jobs. Since there may be millions, it has only what is needed to choose the next job and
//! to track due times. It is a pure function of the store's records: no clock, no I/O.

mod named_limits;
mod parked;

use crate::record::{JobRecord, OutputState, TotalsLink};
use named_limits::NamedLimits;
use parked::ParkedJobs;
use quipu_api::service::JobState;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, ScheduleId, TokenId};
use quipu_spec::job::Dependency;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IndexedJob {
    state: JobState,
    priority: i8,
    /// When a scheduled job is due.
    not_before_ms: u64,
    /// The deadline of a job that has not ended.
    deadline_at_ms: Option<u64>,
    /// When an ended job may be removed.
    kept_until_ms: u64,
    spec_bytes: u32,
    /// The position of the job's namespace in [`Index::namespaces`].
    namespace: u32,
    /// Whether the job waits, or has waited, for other jobs.
    has_dependencies: bool,
    /// Whether the job itself is paused, as opposed to its namespace or the queue.
    is_paused: bool,
    /// Whether the job computes the totals of another job.
    is_stage: bool,
}

/// The attributes of an active job that its namespace's counters depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ActiveJob {
    priority: i8,
    namespace: u32,
    is_paused: bool,
    spec_bytes: u32,
}

/// The pause that holds a job back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PausedBy {
    Job,
    Namespace(Namespace),
    Queue,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub pending: usize,
    pub pending_bytes: u64,
    /// The number of individually paused jobs, excluding jobs that compute the totals of other jobs.
    pub paused: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobCounts {
    /// The current number of jobs in each durable state, in the order of [`JobState::ALL`].
    pub states: [u64; JobState::ALL.len()],
    /// The number of jobs that were submitted since [`Index::begin_counting`].
    pub submitted: u64,
    /// The number of jobs that have ended since [`Index::begin_counting`], by final state in the order of
    /// [`JobState::ALL`].
    pub ended: [u64; JobState::ALL.len()],
}

impl JobCounts {
    /// Counts a job's change of state; `before` is `None` for a new job.
    fn count(&mut self, before: Option<JobState>, now: JobState) {
        self.states[now as usize] += 1;
        self.submitted += u64::from(before.is_none());
        self.ended[now as usize] += u64::from(now.is_final() && before.is_none_or(|before| !before.is_final()));
    }

    pub fn add(&mut self, other: &Self) {
        self.submitted += other.submitted;
        for (own, others) in [(&mut self.states, &other.states), (&mut self.ended, &other.ended)] {
            own.iter_mut().zip(others).for_each(|(own, other)| *own += other);
        }
    }
}

/// The index's state for a namespace that has jobs, or whose first jobs are being submitted.
#[derive(Debug, Default)]
struct IndexedNamespace {
    name: Namespace,
    usage: Usage,
    counts: JobCounts,
    queue: NamespaceQueue,
    /// The number of jobs that are being submitted, and are not in the index yet.
    arriving: usize,
    /// The token whose submission opened this namespace, if any. While the namespace has unfinished jobs, it counts
    /// against that token's limit on open namespaces.
    opened_by: Option<Opener>,
}

impl IndexedNamespace {
    fn is_open(&self) -> bool {
        self.usage.pending + self.arriving > 0
    }
}

/// The token that opened a namespace, by submitting a job to it when it had no unfinished jobs. A namespace that is not
/// in the configuration counts against its opener's limit on open namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Opener {
    /// The cluster token, schedules and retries, which share one limit on open namespaces.
    Cluster,
    Token(TokenId),
}

impl Opener {
    /// Returns the number that records store for this opener: 0 for the cluster, since token ids start at 1.
    pub fn number(self) -> u64 {
        match self {
            Self::Cluster => 0,
            Self::Token(token) => token.0,
        }
    }

    fn from_number(number: u64) -> Self {
        if number == 0 { Self::Cluster } else { Self::Token(TokenId(number)) }
    }
}

/// The queued and the active jobs of a namespace.
#[derive(Debug, Default)]
struct NamespaceQueue {
    /// Queued jobs in the order in which they are activated: highest priority, then oldest.
    queued: BTreeSet<(i16, JobId)>,
    /// Number of active jobs per priority key.
    active_by_priority: BTreeMap<i16, usize>,
    active: usize,
    /// Number of active jobs that are paused. They stay in memory, but other jobs may be activated in their place.
    paused: usize,
    /// Bytes of the specs of all active jobs, paused or not.
    active_bytes: u64,
    /// The namespace's rank in [`Index::next`].
    rank: Option<usize>,
}

impl NamespaceQueue {
    /// Adds an active job to the counts, or removes it if `is_there` is false.
    fn count(&mut self, job: ActiveJob, is_there: bool) {
        let bytes = u64::from(job.spec_bytes);
        let change = |count: &mut usize| if is_there { *count += 1 } else { *count -= 1 };
        if job.is_paused {
            change(&mut self.paused);
        } else {
            change(&mut self.active);
            change(self.active_by_priority.entry(queue_key(job.priority)).or_default());
        }
        self.active_bytes = if is_there { self.active_bytes + bytes } else { self.active_bytes.saturating_sub(bytes) };
    }

    /// Returns the namespace's rank: the number of its active jobs that compete with its next queued job. Only jobs of
    /// the same or a higher priority count, so that a flood of low-priority jobs does not block the queued job. The
    /// rank is at least a quarter of all the namespace's active jobs, so that ever higher priorities cannot activate an
    /// unbounded number of jobs.
    fn rank(&self) -> Option<usize> {
        let &(key, _) = self.queued.first()?;
        let as_important: usize = self.active_by_priority.range(..=key).map(|(_, count)| count).sum();
        Some(as_important.max(self.active / ACTIVE_FACTOR))
    }
}

/// Limit on a namespace's active jobs of all priorities, as a multiple of its share of `limits.jobs_active_max`.
const ACTIVE_FACTOR: usize = 4;
/// Limit on the spec bytes of all active jobs. Namespaces have equal shares, and each may always activate one job. In
/// memory, a spec of many short formulas takes 14 times its text.
const ACTIVE_BYTES_MAX: u64 = 32 << 20;
/// A namespace may have this many paused active jobs, or its share of `limits.jobs_active_max` if that is larger. At
/// that limit, no further job of the namespace is activated.
const ACTIVE_PAUSED_MIN: usize = 16;

/// A summary of every job, with indexes by priority, due time, deadline and retention.
#[derive(Debug, Default)]
pub struct Index {
    jobs: BTreeMap<JobId, IndexedJob>,
    /// The active jobs: those that were taken from the queue to be run.
    active: BTreeMap<JobId, ActiveJob>,
    /// Namespaces with a queued job, by rank: the namespace with the fewest active jobs comes first.
    next: BTreeSet<(usize, u32)>,
    /// The number of namespaces that have a queued or an active job.
    sharing: usize,
    scheduled: BTreeSet<(u64, JobId)>,
    deadlines: BTreeSet<(u64, JobId)>,
    kept: BTreeSet<(u64, JobId)>,
    pending_bytes: u64,
    /// Every namespace that has a job, and unused entries, whose numbers are in `free_numbers`.
    namespaces: Vec<IndexedNamespace>,
    namespace_numbers: BTreeMap<Namespace, u32>,
    free_numbers: Vec<u32>,
    /// Number of open namespaces charged to each opener.
    opened: BTreeMap<Opener, usize>,
    /// The number of jobs of all namespaces that are being submitted, and are not in the index yet.
    arriving: usize,
    uploads: BTreeMap<JobId, Arc<str>>,
    /// Jobs whose record has an [`OutputState`], and whether each [awaits a check](Self::awaits_commit_check).
    with_output: BTreeMap<JobId, bool>,
    /// The jobs that [may be repeats](JobRecord::may_be_repeat).
    repeats: BTreeSet<JobId>,
    /// Maps a waiting job to the job that computes its totals.
    awaited_totals: BTreeMap<JobId, JobId>,
    /// The unfinished jobs that schedules have submitted.
    unfinished_runs: BTreeSet<(ScheduleId, JobId)>,
    /// Number of jobs that read an upload, by digest and namespace number.
    upload_uses: BTreeMap<(Arc<str>, u32), usize>,
    /// Maps a retry to the job whose spec it repeats.
    retry_of: BTreeMap<JobId, JobId>,
    /// The pairs of `retry_of`, reversed.
    retries: BTreeSet<(JobId, JobId)>,
    /// The paused namespaces, whose jobs are not run.
    paused_namespaces: BTreeSet<Namespace>,
    is_queue_paused: bool,
    named_limits: NamedLimits,
    parked: ParkedJobs,
    /// How long an ended job is kept, unless its spec sets a retention.
    retention_ms: u64,
}

impl Index {
    /// Creates an empty index that keeps ended jobs for `retention_ms`.
    pub fn new(retention_ms: u64) -> Self {
        Self { retention_ms, ..Self::default() }
    }

    /// Applies a job's record; `None` if the job was removed.
    pub fn apply(&mut self, job: JobId, record: Option<&JobRecord>) {
        let output = record.and_then(|record| record.output.as_ref());
        match output {
            Some(state) => {
                self.with_output.insert(job, matches!(state, OutputState::Aborting { may_be_committed: true, .. }))
            }
            None => self.with_output.remove(&job),
        };
        match record.and_then(JobRecord::awaited_totals) {
            Some(totals) => self.awaited_totals.insert(job, totals),
            None => self.awaited_totals.remove(&job),
        };
        if record.is_some_and(|record| record.may_be_repeat) {
            self.repeats.insert(job);
        } else {
            self.repeats.remove(&job);
        }
        let is_aborting = matches!(output, Some(OutputState::Aborting { .. }));
        let before = self.jobs.remove(&job);
        if let Some(old) = before {
            self.remove_job(job, old);
        }
        if let Some(old) = before {
            self.namespaces[old.namespace as usize].counts.states[old.state as usize] -= 1;
        }
        let Some(record) = record else {
            if let Some(earlier) = self.retry_of.remove(&job) {
                self.retries.remove(&(earlier, job));
            }
            if let (Some(upload), Some(old)) = (self.uploads.remove(&job), before) {
                for digest in upload.split(' ') {
                    let upload_key = (Arc::from(digest), old.namespace);
                    if let Some(uses) = self.upload_uses.get_mut(&upload_key) {
                        *uses -= 1;
                        if *uses == 0 {
                            self.upload_uses.remove(&upload_key);
                        }
                    }
                }
            }
            if let Some(old) = before {
                self.close_namespace(old.namespace);
            }
            self.remove_limits(job);
            return;
        };
        if let Some(schedule) = record.fixed.schedule {
            if record.state.is_final() {
                self.unfinished_runs.remove(&(schedule, job));
            } else {
                self.unfinished_runs.insert((schedule, job));
            }
        }
        if let Some(upload) = &record.fixed.upload
            && !self.uploads.contains_key(&job)
        {
            let upload: Arc<str> = upload.as_str().into();
            let namespace = self.namespace_number(&record.fixed.namespace);
            for digest in upload.split(' ') {
                *self.upload_uses.entry((digest.into(), namespace)).or_default() += 1;
            }
            self.uploads.insert(job, upload);
        }
        // Do not record a verification job as a retry, although it also sets `retry_of`: dependents of the verified job
        // must not wait for the verification.
        if let Some(earlier) = record.fixed.retry_of
            && record.recheck().is_none()
        {
            self.retry_of.insert(job, earlier);
            self.retries.insert((earlier, job));
        }
        let retention_ms = record.fixed.retention_ms.unwrap_or(self.retention_ms);
        let indexed = IndexedJob {
            state: record.state,
            priority: record.fixed.priority,
            not_before_ms: record.not_before_ms.unwrap_or(0),
            deadline_at_ms: if is_aborting { None } else { record.fixed.deadline_at_ms },
            kept_until_ms: record.ended_at_ms.unwrap_or(0).saturating_add(retention_ms),
            spec_bytes: u32::try_from(record.fixed.spec_bytes).unwrap_or(u32::MAX),
            namespace: self.namespace_number(&record.fixed.namespace),
            has_dependencies: !record.fixed.after.is_empty(),
            is_paused: record.paused,
            is_stage: matches!(record.totals, Some(TotalsLink::ComputesFor(_))),
        };
        // An unfinished job counts its namespace against the token that opened it. This restores the counts of open
        // namespaces after a restart.
        let opener = if indexed.state.is_final() { None } else { record.opened_by.map(Opener::from_number) };
        self.open_namespace(indexed.namespace, opener);
        let counts = &mut self.namespaces[indexed.namespace as usize].counts;
        counts.count(before.map(|indexed| indexed.state), indexed.state);
        if record.state.is_final() {
            self.insert_job(job, indexed);
            self.remove_limits(job);
        } else {
            self.named_limits.insert(job, indexed.namespace, &record.limits);
            self.named_limits.reserve(job, record.awaited_totals().is_some());
            self.insert_job(job, indexed);
            self.queue_held(job);
        }
        self.close_namespace(indexed.namespace);
    }

    fn remove_limits(&mut self, job: JobId) {
        for next in self.named_limits.remove(job) {
            self.queue(next);
        }
    }

    /// For each of this job's concurrency limits that has capacity again, requeues the next job that the limit holds
    /// back.
    fn queue_held(&mut self, job: JobId) {
        for next in self.named_limits.next_for(job) {
            self.queue(next);
        }
    }

    pub fn counts(&self) -> impl Iterator<Item = (&Namespace, &JobCounts)> {
        let kept = self.namespaces.iter().filter(|namespace| namespace.counts.states.iter().any(|count| *count > 0));
        kept.map(|namespace| (&namespace.name, &namespace.counts))
    }

    /// Starts counting submitted and ended jobs. Jobs that were loaded from the store are not counted.
    pub fn begin_counting(&mut self) {
        for IndexedNamespace { counts, .. } in &mut self.namespaces {
            (counts.submitted, counts.ended) = (0, Default::default());
        }
    }

    /// Returns the number of a namespace, assigning one if necessary.
    fn namespace_number(&mut self, namespace: &Namespace) -> u32 {
        if let Some(number) = self.namespace_numbers.get(namespace) {
            return *number;
        }
        let number = self.free_numbers.pop().unwrap_or_else(|| {
            self.namespaces.push(IndexedNamespace::default());
            self.namespaces.len() as u32 - 1
        });
        self.namespaces[number as usize] = IndexedNamespace { name: namespace.clone(), ..Default::default() };
        self.namespace_numbers.insert(namespace.clone(), number);
        number
    }

    /// Charges a namespace to `opener`, unless it is already open.
    fn open_namespace(&mut self, number: u32, opener: Option<Opener>) {
        let namespace = &mut self.namespaces[number as usize];
        if let Some(opener) = opener
            && !namespace.is_open()
            && namespace.opened_by.is_none()
        {
            namespace.opened_by = Some(opener);
            *self.opened.entry(opener).or_default() += 1;
        }
    }

    /// Stops charging a namespace to its opener once its last job has ended, and drops the namespace once its last job
    /// is forgotten.
    fn close_namespace(&mut self, number: u32) {
        let namespace = &mut self.namespaces[number as usize];
        if namespace.is_open() {
            return;
        }
        if let Some(opener) = namespace.opened_by.take()
            && let Some(count) = self.opened.get_mut(&opener)
        {
            *count -= 1;
            if *count == 0 {
                self.opened.remove(&opener);
            }
        }
        if namespace.counts.states.iter().all(|count| *count == 0) {
            self.namespace_numbers.remove(&namespace.name);
            self.free_numbers.push(number);
        }
    }

    fn insert_job(&mut self, job: JobId, indexed: IndexedJob) {
        self.jobs.insert(job, indexed);
        if indexed.state.is_final() {
            self.remove_active(job);
            self.kept.insert((indexed.kept_until_ms, job));
            return;
        }
        self.pending_bytes += u64::from(indexed.spec_bytes);
        let usage = &mut self.namespaces[indexed.namespace as usize].usage;
        usage.pending += 1;
        usage.pending_bytes += u64::from(indexed.spec_bytes);
        usage.paused += usize::from(indexed.is_paused && !indexed.is_stage);
        if let Some(at_ms) = indexed.deadline_at_ms {
            self.deadlines.insert((at_ms, job));
        }
        match indexed.state {
            JobState::Queued if self.active.contains_key(&job) => {
                self.remove_active(job);
                self.insert_active(job, indexed);
            }
            JobState::Queued => self.queue(job),
            JobState::Scheduled => {
                self.remove_active(job);
                self.scheduled.insert((indexed.not_before_ms, job));
            }
            _ => {}
        }
    }

    fn remove_job(&mut self, job: JobId, old: IndexedJob) {
        self.change_queue(old.namespace, |queue| {
            queue.queued.remove(&(queue_key(old.priority), job));
        });
        self.named_limits.release(job, queue_key(old.priority));
        self.parked.remove(job);
        self.scheduled.remove(&(old.not_before_ms, job));
        self.kept.remove(&(old.kept_until_ms, job));
        if let Some(at_ms) = old.deadline_at_ms {
            self.deadlines.remove(&(at_ms, job));
        }
        if !old.state.is_final() {
            self.pending_bytes -= u64::from(old.spec_bytes);
            let usage = &mut self.namespaces[old.namespace as usize].usage;
            usage.pending -= 1;
            usage.pending_bytes -= u64::from(old.spec_bytes);
            usage.paused -= usize::from(old.is_paused && !old.is_stage);
        }
    }

    /// Activates and returns the next job: the first queued job of the namespace with the fewest active jobs.
    /// Namespaces with jobs have equal shares of `active_max`, regardless of priorities, and at least one job each. If
    /// a namespace's share shrinks, the jobs that are already active still run to their end.
    pub fn activate_next(&mut self, active_max: usize) -> Option<JobId> {
        if self.is_queue_paused {
            return None;
        }
        loop {
            let (namespace, order, job) = self.first_in_turn(active_max)?;
            self.change_queue(namespace, |queue| {
                queue.queued.remove(&(order, job));
            });
            if self.named_limits.hold(job, order) {
                self.queue_held(job);
            } else {
                self.insert_active(job, *self.jobs.get(&job)?);
                return Some(job);
            }
        }
    }

    fn first_in_turn(&self, active_max: usize) -> Option<(u32, i16, JobId)> {
        let (sharing, bytes_max) = (self.sharing.max(1), ACTIVE_BYTES_MAX / self.sharing.max(1) as u64);
        let in_part = self.next.iter().take_while(|(rank, _)| *rank < (active_max / sharing).max(1));
        let mut namespaces = in_part.map(|(_, namespace)| *namespace);
        let namespace = namespaces.find(|namespace| {
            let queue = &self.namespaces[*namespace as usize].queue;
            let bytes = queue.queued.first().map_or(0, |(_, job)| self.spec_bytes(*job));
            let has_capacity = queue.active + queue.paused == 0 || queue.active_bytes + bytes <= bytes_max;
            has_capacity
                && queue.paused < (active_max / sharing).max(ACTIVE_PAUSED_MIN)
                && !self.paused_namespaces.contains(&self.namespaces[*namespace as usize].name)
        })?;
        self.namespaces[namespace as usize].queue.queued.first().map(|&(order, job)| (namespace, order, job))
    }

    fn insert_active(&mut self, job: JobId, IndexedJob { priority, namespace, is_paused, spec_bytes, .. }: IndexedJob) {
        let active = ActiveJob { priority, namespace, is_paused, spec_bytes };
        self.active.insert(job, active);
        self.change_queue(namespace, |queue| queue.count(active, true));
        self.named_limits.count(job, true);
        self.queue_held(job);
    }

    /// Puts a job into the queue, unless it is paused.
    fn queue(&mut self, job: JobId) {
        if let Some(&IndexedJob { priority, namespace, is_paused: false, .. }) = self.jobs.get(&job) {
            self.change_queue(namespace, |queue| {
                queue.queued.insert((queue_key(priority), job));
            });
        }
    }

    /// Sets the paused namespaces, and whether the whole queue is paused. All other namespaces are resumed.
    pub fn pause(&mut self, namespaces: BTreeSet<Namespace>, is_queue_paused: bool) {
        (self.paused_namespaces, self.is_queue_paused) = (namespaces, is_queue_paused);
    }

    /// Returns the number of individually paused jobs, in one namespace or in all.
    pub fn paused_count(&self, namespace: Option<&Namespace>) -> u64 {
        match namespace {
            Some(namespace) => self.usage(namespace).paused as u64,
            None => self.namespaces.iter().map(|namespace| namespace.usage.paused as u64).sum(),
        }
    }

    /// Returns the paused namespaces, and whether the whole queue is paused.
    pub fn pauses(&self) -> (&BTreeSet<Namespace>, bool) {
        (&self.paused_namespaces, self.is_queue_paused)
    }

    /// Returns the pause that keeps a job from being leased, if any.
    pub fn paused_by(&self, job: JobId) -> Option<PausedBy> {
        let indexed = self.jobs.get(&job).filter(|indexed| !indexed.state.is_final())?;
        let namespace = &self.namespaces[indexed.namespace as usize].name;
        if indexed.is_paused {
            Some(PausedBy::Job)
        } else if self.is_queue_paused {
            Some(PausedBy::Queue)
        } else {
            self.paused_namespaces.contains(namespace).then(|| PausedBy::Namespace(namespace.clone()))
        }
    }

    pub fn priority(&self, job: JobId) -> Option<i8> {
        self.jobs.get(&job).map(|indexed| indexed.priority)
    }

    fn spec_bytes(&self, job: JobId) -> u64 {
        self.jobs.get(&job).map_or(0, |indexed| u64::from(indexed.spec_bytes))
    }

    /// Applies `change` to a namespace's queue, and updates `self.sharing` and `self.next` to match.
    fn change_queue(&mut self, namespace: u32, change: impl FnOnce(&mut NamespaceQueue)) {
        let queue = &mut self.namespaces[namespace as usize].queue;
        let shares = |queue: &NamespaceQueue| usize::from(queue.active > 0 || !queue.queued.is_empty());
        self.sharing -= shares(queue);
        change(queue);
        self.sharing += shares(queue);
        let rank = queue.rank();
        if rank != queue.rank {
            if let Some(old) = std::mem::replace(&mut queue.rank, rank) {
                self.next.remove(&(old, namespace));
            }
            self.next.extend(rank.map(|rank| (rank, namespace)));
        }
    }

    /// Puts an active job back into the queue.
    pub fn deactivate(&mut self, job: JobId) {
        if self.remove_active(job) && self.state(job) == Some(JobState::Queued) {
            self.queue(job);
        }
    }

    /// Deactivates a job, and keeps it out of the queue until [`Self::unpark`] or a change of its record.
    pub fn park(&mut self, job: JobId, storage: Arc<str>) {
        if self.remove_active(job)
            && let Some(&IndexedJob { state: JobState::Queued, priority, namespace, .. }) = self.jobs.get(&job)
        {
            self.parked.insert(job, (storage, namespace), queue_key(priority));
        }
    }

    /// Requeues each namespace's first `most` parked jobs for each storage that is no longer stalled.
    pub fn unpark(&mut self, most: usize, is_stalled: impl Fn(&str) -> bool) {
        for job in self.parked.ready(most, is_stalled) {
            self.parked.remove(job);
            self.queue(job);
        }
    }

    /// Returns the storage for which a parked job waits.
    pub fn parked_for(&self, job: JobId) -> Option<Arc<str>> {
        self.parked.storage_of(job)
    }

    /// Returns whether the limit on active jobs allows another queued job to start.
    pub fn has_capacity(&self, active_max: usize) -> bool {
        self.first_in_turn(active_max).is_some()
    }

    /// Requeues every active job for which `is_kept` returns false.
    pub fn keep_active(&mut self, is_kept: impl Fn(JobId) -> bool) {
        let lost: Vec<JobId> = self.active.keys().copied().filter(|job| !is_kept(*job)).collect();
        for job in lost {
            self.deactivate(job);
        }
    }

    fn remove_active(&mut self, job: JobId) -> bool {
        let Some(active) = self.active.remove(&job) else { return false };
        self.change_queue(active.namespace, |queue| queue.count(active, false));
        self.named_limits.count(job, false);
        self.queue_held(job);
        true
    }

    /// Returns the jobs that may have uncommitted files.
    pub fn with_output(&self) -> Vec<JobId> {
        self.with_output.keys().copied().collect()
    }

    /// Returns whether a job was stopped, and cannot end before a worker has checked whether it has committed.
    pub fn awaits_commit_check(&self, job: JobId) -> bool {
        self.with_output.get(&job) == Some(&true) && self.state(job).is_some_and(|state| !state.is_final())
    }

    pub fn may_be_repeat(&self, job: JobId) -> bool {
        self.repeats.contains(&job)
    }

    /// Returns the job that computes the totals for which `job` waits.
    pub fn awaited_totals(&self, job: JobId) -> Option<JobId> {
        self.awaited_totals.get(&job).copied()
    }

    pub fn is_active(&self, job: JobId) -> bool {
        self.active.contains_key(&job)
    }

    /// Returns the number of queued jobs that are not active, outside paused namespaces.
    pub fn waiting_count(&self) -> u64 {
        let running =
            self.namespaces.iter().filter(|own| !self.is_queue_paused && !self.paused_namespaces.contains(&own.name));
        running.map(|own| own.queue.queued.len() as u64).sum()
    }

    pub fn active_count(&self) -> usize {
        self.active.len()
    }

    /// Returns how many queued jobs of the same namespace precede `job`, and the first `named_max` of them with their
    /// priorities.
    pub fn ahead_of(&self, job: JobId, named_max: usize) -> (usize, Vec<(JobId, i8)>) {
        let Some(indexed) = self.jobs.get(&job) else { return (0, Vec::new()) };
        let queue = &self.namespaces[indexed.namespace as usize].queue;
        let ahead = queue.queued.range(..(queue_key(indexed.priority), job));
        let named = |&(_, job): &(i16, JobId)| (job, self.jobs.get(&job).map_or(0, |indexed| indexed.priority));
        (ahead.clone().count(), ahead.take(named_max).map(named).collect())
    }

    /// Returns the named limit that holds a job back, and the number of jobs that the limit allows.
    pub fn held_by(&self, job: JobId) -> Option<(String, u32)> {
        let order = queue_key(self.jobs.get(&job)?.priority);
        self.named_limits.held_by(job, order).map(|(name, jobs)| (name.to_owned(), jobs))
    }

    pub fn state(&self, job: JobId) -> Option<JobState> {
        self.jobs.get(&job).map(|indexed| indexed.state)
    }

    /// Returns the jobs after `after` in the given direction with their durable states, optionally of one namespace.
    /// Omits jobs that compute the totals of others.
    pub fn after<'a>(
        &'a self,
        after: Option<JobId>,
        backwards: bool,
        namespace: Option<&Namespace>,
    ) -> Box<dyn Iterator<Item = (JobId, JobState)> + 'a> {
        let number = namespace.map(|namespace| self.namespace_numbers.get(namespace).copied());
        let item = move |(job, indexed): (&JobId, &IndexedJob)| {
            let is_in_namespace = number.is_none_or(|number| number == Some(indexed.namespace));
            (is_in_namespace && !indexed.is_stage).then_some((*job, indexed.state))
        };
        match (after, backwards) {
            (None, false) => Box::new(self.jobs.iter().filter_map(item)),
            (Some(after), false) => Box::new(self.jobs.range(JobId(after.0.saturating_add(1))..).filter_map(item)),
            (None, true) => Box::new(self.jobs.iter().rev().filter_map(item)),
            (Some(after), true) => Box::new(self.jobs.range(..after).rev().filter_map(item)),
        }
    }

    /// Returns the original job of a chain of retries, which may be `job` itself.
    pub fn first_try(&self, mut job: JobId) -> JobId {
        while let Some(earlier) = self.retry_of.get(&job) {
            job = *earlier;
        }
        job
    }

    /// Returns the newest job among `job`, its original and all their retries.
    pub fn last_try(&self, job: JobId) -> JobId {
        let mut last = self.first_try(job);
        let mut open = vec![last];
        while let Some(job) = open.pop() {
            last = last.max(job);
            open.extend(self.retries.range((job, JobId(0))..=(job, JobId(u64::MAX))).map(|(_, later)| *later));
        }
        last
    }

    /// Points each dependency of a retried job at its latest retry. Drops forgotten dependencies, which count as ended.
    pub fn move_to_last_tries(&self, after: &mut Vec<Dependency>) {
        for other in after.iter_mut() {
            other.job = self.last_try(other.job);
        }
        after.retain(|other| self.jobs.contains_key(&other.job));
    }

    /// Returns the jobs of the same namespace that were submitted after `job` and have dependencies. Each is a pair of
    /// the original job and its latest retry. The pairs are sorted by original job, so every job comes after its
    /// dependencies.
    pub fn waiters_after(&self, job: JobId) -> Vec<(JobId, JobId)> {
        let (first, namespace) = (self.first_try(job), self.jobs.get(&job).map(|indexed| indexed.namespace));
        let later = self
            .jobs
            .range(first..)
            .filter(|(_, indexed)| indexed.has_dependencies && Some(indexed.namespace) == namespace);
        let mut waiters: Vec<(JobId, JobId)> = later
            .map(|(job, _)| (self.first_try(*job), *job))
            .filter(|(other, job)| *other > first && self.last_try(*job) == *job)
            .collect();
        waiters.sort_unstable();
        waiters
    }

    pub fn usage(&self, namespace: &Namespace) -> Usage {
        let number = self.namespace_numbers.get(namespace);
        number.map_or_else(Usage::default, |number| self.namespaces[*number as usize].usage.clone())
    }

    pub fn namespace_of(&self, job: JobId) -> Option<Namespace> {
        let indexed = self.jobs.get(&job)?;
        Some(self.namespaces[indexed.namespace as usize].name.clone())
    }

    /// Returns the uploads that jobs read, as digest and owner.
    pub fn used_uploads(&self) -> Vec<(String, Namespace)> {
        self.upload_uses
            .keys()
            .map(|(digest, number)| (digest.to_string(), self.namespaces[*number as usize].name.clone()))
            .collect()
    }

    /// Returns the number of jobs that are being submitted.
    pub fn arriving_count(&self) -> usize {
        self.arriving
    }

    pub fn arriving_at(&self, namespace: &Namespace) -> usize {
        let number = self.namespace_numbers.get(namespace);
        number.map_or(0, |number| self.namespaces[*number as usize].arriving)
    }

    /// Returns whether a namespace has jobs that have not ended, or that are being submitted.
    pub fn is_open(&self, namespace: &Namespace) -> bool {
        let number = self.namespace_numbers.get(namespace);
        number.is_some_and(|number| self.namespaces[*number as usize].is_open())
    }

    /// Returns the number of open namespaces charged to `opener`, and the total for all openers.
    pub fn opened(&self, opener: Opener) -> (usize, usize) {
        (self.opened.get(&opener).copied().unwrap_or(0), self.opened.values().sum())
    }

    /// Counts jobs that are being submitted, until [`Self::arrived`]. If this opens their namespace, it is charged to
    /// `opener`.
    pub fn expect(&mut self, namespace: &Namespace, jobs: usize, opener: Option<Opener>) {
        let number = self.namespace_number(namespace);
        self.open_namespace(number, opener);
        self.namespaces[number as usize].arriving += jobs;
        self.arriving += jobs;
    }

    /// Stops counting jobs as being submitted, because they are now in the index or were refused.
    pub fn arrived(&mut self, namespace: &Namespace, jobs: usize) {
        let Some(&number) = self.namespace_numbers.get(namespace) else { return };
        self.namespaces[number as usize].arriving -= jobs;
        self.arriving -= jobs;
        self.close_namespace(number);
    }

    pub fn pending_count(&self) -> usize {
        self.jobs.len() - self.kept.len()
    }

    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes
    }

    /// Returns up to `most` scheduled jobs that are due.
    pub fn due(&self, now_ms: u64, most: usize) -> Vec<JobId> {
        self.scheduled.iter().take_while(|(at_ms, _)| *at_ms <= now_ms).take(most).map(|(_, job)| *job).collect()
    }

    /// Returns up to `most` inactive jobs whose deadline has passed. The scheduler enforces the deadlines of active
    /// jobs.
    pub fn overdue(&self, now_ms: u64, most: usize) -> Vec<JobId> {
        let passed = self.deadlines.iter().take_while(|(at_ms, _)| *at_ms <= now_ms).map(|(_, job)| *job);
        passed.filter(|job| !self.is_active(*job)).take(most).collect()
    }

    /// Returns whether a job has not ended, although its deadline has passed.
    pub fn is_overdue(&self, job: JobId, now_ms: u64) -> bool {
        let unfinished = self.jobs.get(&job).filter(|indexed| !indexed.state.is_final());
        unfinished.and_then(|indexed| indexed.deadline_at_ms).is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Returns up to `most` ended jobs that may be removed: jobs whose retention has passed, and jobs that are neither in
    /// use nor among the `kept_max` that expire last.
    pub fn outdated(&self, now_ms: u64, kept_max: usize, most: usize, is_in_use: impl Fn(JobId) -> bool) -> Vec<JobId> {
        let over = self.kept.len().saturating_sub(kept_max);
        let passed = |(at, (until_ms, _)): &(usize, &(u64, JobId))| *at < over || *until_ms <= now_ms;
        let candidates = self.kept.iter().enumerate().take_while(passed).map(|(_, kept)| *kept);
        let unused = candidates.filter(|&(until_ms, job)| until_ms <= now_ms || !is_in_use(job));
        unused.take(most).map(|(_, job)| job).collect()
    }

    /// Returns the earliest time at which a scheduled job is due or a job's deadline passes. Ignores deadlines up to
    /// `checked_ms`, because their jobs may take a while to end.
    pub fn next_due_ms(&self, checked_ms: u64) -> Option<u64> {
        let deadline = self.deadlines.range((checked_ms.saturating_add(1), JobId(0))..).next();
        self.scheduled.first().into_iter().chain(deadline).map(|(at_ms, _)| *at_ms).min()
    }

    /// Returns a schedule's jobs that have not ended, oldest first.
    pub fn unfinished_runs(&self, schedule: ScheduleId) -> Vec<JobId> {
        let runs = self.unfinished_runs.range((schedule, JobId(0))..=(schedule, JobId(u64::MAX)));
        runs.map(|(_, job)| *job).collect()
    }

    /// Returns whether a job reads this upload, in the given namespace or in any.
    pub fn uses_upload(&self, digest: &str, namespace: Option<&Namespace>) -> bool {
        let digest: Arc<str> = digest.into();
        match namespace.map(|namespace| self.namespace_numbers.get(namespace)) {
            Some(Some(number)) => self.upload_uses.contains_key(&(digest, *number)),
            Some(None) => false,
            None => self.upload_uses.range((Arc::clone(&digest), 0)..=(digest, u32::MAX)).next().is_some(),
        }
    }
}

/// Returns a key that sorts the highest priority first.
fn queue_key(priority: i8) -> i16 {
    -i16::from(priority)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{RecheckRecord, VerifiedRecord};
    use crate::testing::job_record;

    fn record(state: JobState, priority: i8) -> JobRecord {
        let mut record = job_record(state);
        record.fixed.priority = priority;
        record
    }

    fn index(jobs: &[(u64, i8)]) -> Index {
        let mut index = Index::new(1_000);
        for (job, priority) in jobs {
            index.apply(JobId(*job), Some(&record(JobState::Queued, *priority)));
        }
        index
    }

    #[test]
    fn jobs_are_activated_in_order_of_priority_then_age() {
        let mut index = index(&[(1, 0), (2, 5), (3, 0), (4, -5)]);
        assert_eq!(index.ahead_of(JobId(3), 1), (2, vec![(JobId(2), 5)]));
        let order: Vec<u64> = std::iter::from_fn(|| index.activate_next(10)).map(|job| job.0).collect();
        assert_eq!(order, [2, 1, 3, 4]);
    }

    #[test]
    fn checked_deadline_is_not_due_again() {
        let mut index = index(&[]);
        let mut record = record(JobState::Queued, 0);
        record.fixed.deadline_at_ms = Some(80);
        index.apply(JobId(1), Some(&record));
        assert_eq!([79, 80].map(|checked_ms| index.next_due_ms(checked_ms)), [Some(80), None]);
    }

    #[test]
    fn parked_jobs_return_in_order_unless_they_have_ended() {
        let mut index = index(&[(1, 0), (2, 0), (3, 5), (4, 0)]);
        while let Some(job) = index.activate_next(1) {
            index.park(job, "/data".into());
        }
        index.apply(JobId(1), Some(&record(JobState::Cancelled, 0)));
        index.unpark(2, |_| true);
        assert_eq!(index.activate_next(9), None);
        index.unpark(2, |_| false);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| index.activate_next(9))), [JobId(3), JobId(2)]);
    }

    #[test]
    fn active_jobs_do_not_block_a_job_of_higher_priority() {
        let mut index = index(&[(1, 0), (2, 0), (3, 0)]);
        assert_eq!(
            [index.activate_next(2), index.activate_next(2), index.activate_next(2)].map(|j| j.is_some()),
            [true, true, false]
        );
        index.apply(JobId(4), Some(&record(JobState::Queued, 1)));
        assert_eq!(index.activate_next(2), Some(JobId(4)));
        assert_eq!(index.activate_next(2), None, "the other jobs are still active");
        index.apply(JobId(1), Some(&record(JobState::Succeeded, 0)));
        index.apply(JobId(4), Some(&record(JobState::Failed, 1)));
        assert_eq!(index.activate_next(2), Some(JobId(3)));
    }

    #[test]
    fn paused_jobs_do_not_block_the_activation_of_other_jobs() {
        let mut index = index(&[(1, 0), (2, 0), (3, 0)]);
        let pause = |index: &mut Index, job: u64, paused: bool| {
            index.apply(JobId(job), Some(&JobRecord { paused, ..record(JobState::Queued, 0) }));
        };
        assert_eq!([index.activate_next(1), index.activate_next(1)], [Some(JobId(1)), None]);
        pause(&mut index, 1, true);
        pause(&mut index, 2, true);
        assert_eq!(index.paused_by(JobId(1)), Some(PausedBy::Job));
        assert_eq!([index.activate_next(1), index.activate_next(1)], [Some(JobId(3)), None]);
        assert_eq!((index.is_active(JobId(1)), index.paused_count(None)), (true, 2), "it stays in memory");
        pause(&mut index, 2, false);
        index.apply(JobId(3), Some(&record(JobState::Succeeded, 0)));
        assert_eq!(index.activate_next(1), Some(JobId(2)));
        index.apply(JobId(2), Some(&record(JobState::Succeeded, 0)));
        // At most `ACTIVE_PAUSED_MIN` active jobs may be paused.
        for job in 10..10 + 2 * ACTIVE_PAUSED_MIN as u64 {
            pause(&mut index, job, false);
            if index.activate_next(1).is_some() {
                pause(&mut index, job, true);
            }
        }
        assert_eq!(index.active_count(), ACTIVE_PAUSED_MIN);
        pause(&mut index, 1, false);
        assert_eq!(index.activate_next(1), None, "the resumed job counts as active again");
        index.apply(JobId(1), Some(&record(JobState::Succeeded, 0)));
        assert!(index.activate_next(1).is_some());
    }

    #[test]
    fn concurrency_limit_delays_only_the_jobs_that_name_it() {
        let mut index = Index::new(1_000);
        let limited = |state: JobState, priority: i8, limits: &[(&str, u32)]| {
            let limits = limits.iter().map(|(name, jobs)| ((*name).to_owned(), *jobs)).collect();
            JobRecord { limits, ..record(state, priority) }
        };
        let put = |index: &mut Index, job: u64, state: JobState, priority: i8, limits: &[(&str, u32)]| {
            index.apply(JobId(job), Some(&limited(state, priority, limits)));
        };
        let served =
            |index: &mut Index| Vec::from_iter(std::iter::from_fn(|| index.activate_next(100)).map(|job| job.0));
        let license = &[("license", 2)][..];
        for job in 1..=6 {
            put(&mut index, job, JobState::Queued, 0, license);
        }
        put(&mut index, 7, JobState::Queued, -1, &[]);
        assert_eq!(served(&mut index), [1, 2, 7]);
        assert_eq!((index.held_by(JobId(3)), index.held_by(JobId(1))), (Some(("license".into(), 2)), None));
        // A higher priority still comes first, and a job that leaves the queue blocks no other.
        put(&mut index, 8, JobState::Queued, 5, license);
        put(&mut index, 3, JobState::Cancelled, 0, license);
        put(&mut index, 1, JobState::Succeeded, 0, license);
        assert_eq!(served(&mut index), [8]);
        put(&mut index, 2, JobState::Failed, 0, license);
        put(&mut index, 4, JobState::Cancelled, 0, license);
        assert_eq!(served(&mut index), [5]);
        // The newest job sets the limit. A job with two limits needs capacity in both.
        put(&mut index, 9, JobState::Queued, 0, &[("license", 4), ("disk", 1)]);
        put(&mut index, 10, JobState::Queued, 0, &[("disk", 1)]);
        assert_eq!(served(&mut index), [6, 9]);
        assert_eq!(index.held_by(JobId(10)), Some(("disk".into(), 1)));
        index.deactivate(JobId(9));
        assert_eq!(served(&mut index), [9], "it is first again");
        put(&mut index, 9, JobState::Succeeded, 0, &[]);
        assert_eq!(served(&mut index), [10]);
        for job in [5, 6, 8, 10] {
            put(&mut index, job, JobState::Succeeded, 0, &[]);
        }
        assert!(index.named_limits.is_empty(), "no limit is left");
    }

    #[test]
    fn jobs_of_a_paused_namespace_or_queue_are_not_activated() {
        let mut index = index(&[(1, 0)]);
        let (default, other) = (Namespace::default(), "other".parse::<Namespace>().unwrap());
        index.pause([default.clone()].into(), false);
        assert_eq!((index.activate_next(9), index.paused_by(JobId(1))), (None, Some(PausedBy::Namespace(default))));
        let mut theirs = record(JobState::Queued, 0);
        theirs.fixed.namespace = other;
        index.apply(JobId(2), Some(&theirs));
        assert_eq!(index.activate_next(9), Some(JobId(2)));
        index.pause(BTreeSet::new(), true);
        assert_eq!((index.activate_next(9), index.paused_by(JobId(2))), (None, Some(PausedBy::Queue)));
        index.pause(BTreeSet::new(), false);
        assert_eq!((index.activate_next(9), index.paused_by(JobId(2))), (Some(JobId(1)), None));
    }

    #[test]
    fn large_job_specs_block_only_their_own_namespace() {
        let mut index = Index::new(1_000);
        let add = |index: &mut Index, job: u64, state: JobState, bytes: u64, namespace: &str| {
            let mut large = record(state, 0);
            (large.fixed.spec_bytes, large.fixed.namespace) = (bytes, namespace.parse().unwrap());
            index.apply(JobId(job), Some(&large));
        };
        for job in 1..=3 {
            add(&mut index, job, JobState::Queued, 12 << 20, "large");
        }
        assert_eq!([index.activate_next(10), index.activate_next(10)], [Some(JobId(1)), Some(JobId(2))]);
        assert_eq!(index.activate_next(10), None, "a third spec exceeds the byte limit");
        add(&mut index, 4, JobState::Queued, 100, "small");
        assert_eq!([index.activate_next(10), index.activate_next(10)], [Some(JobId(4)), None]);
        for job in [1, 2] {
            add(&mut index, job, JobState::Succeeded, 12 << 20, "large");
        }
        assert_eq!(index.activate_next(10), Some(JobId(3)));
    }

    #[test]
    fn many_high_priority_jobs_do_not_starve_other_namespaces() {
        let (greedy, small): (Namespace, Namespace) = ("greedy".parse().unwrap(), "small".parse().unwrap());
        let mut index = Index::new(1_000);
        let queue = |index: &mut Index, jobs: std::ops::Range<u64>, namespace: &Namespace, priority: i8| {
            for job in jobs {
                let mut queued = record(JobState::Queued, priority);
                queued.fixed.namespace = namespace.clone();
                index.apply(JobId(job), Some(&queued));
            }
        };
        let served = |index: &mut Index| -> Vec<u64> {
            std::iter::from_fn(|| index.activate_next(10)).map(|job| job.0).collect()
        };
        queue(&mut index, 0..1_000, &greedy, 100);
        assert_eq!(served(&mut index).len(), 10, "a lone namespace gets the whole limit");
        queue(&mut index, 1_000..1_020, &small, 0);
        assert_eq!(served(&mut index), (1_000..1_005).collect::<Vec<_>>(), "namespaces get equal shares");
        // Even after one of its jobs ends, the greedy namespace is over its share.
        index.apply(JobId(1_000), Some(&record(JobState::Succeeded, 0)));
        index.apply(JobId(0), Some(&record(JobState::Succeeded, 100)));
        assert_eq!(served(&mut index), [1_005]);
        // Ever higher priorities raise its active jobs to at most four times its share.
        for priority in 101..120 {
            let first = 10_000 * priority as u64;
            queue(&mut index, first..first + 100, &greedy, priority);
            served(&mut index);
        }
        assert_eq!(index.active_count(), 4 * 5 + 5);
        index.apply(JobId(1_001), Some(&record(JobState::Succeeded, 0)));
        assert_eq!(served(&mut index), [1_006]);
    }

    #[test]
    fn index_tracks_start_times_deadlines_and_retention() {
        let mut index = Index::new(1_000);
        let mut later = record(JobState::Scheduled, 0);
        later.not_before_ms = Some(50);
        later.fixed.deadline_at_ms = Some(80);
        index.apply(JobId(1), Some(&later));
        assert_eq!((index.due(49, 9).len(), index.due(50, 9), index.next_due_ms(0)), (0, vec![JobId(1)], Some(50)));
        assert_eq!(index.overdue(80, 9), [JobId(1)]);
        index.apply(JobId(1), Some(&record(JobState::Queued, 0)));
        assert_eq!(index.activate_next(1), Some(JobId(1)));
        index.apply(JobId(1), Some(&later));
        assert!(!index.is_active(JobId(1)), "a job that is tried again waits");
        let mut ended = record(JobState::Succeeded, 0);
        ended.ended_at_ms = Some(100);
        index.apply(JobId(1), Some(&ended));
        assert_eq!(
            (index.outdated(1_099, 9, 9, |_| false).len(), index.outdated(1_100, 9, 9, |_| true)),
            (0, vec![JobId(1)])
        );
        assert_eq!(index.outdated(0, 0, 9, |_| false), [JobId(1)], "over the limit on kept jobs");
        index.apply(JobId(1), None);
        assert_eq!((index.pending_count(), index.pending_bytes(), index.next_due_ms(0)), (0, 0, None));
    }

    #[test]
    fn job_index_counts_a_finished_job_once() {
        let mut index = index(&[(1, 0), (2, 0)]);
        index.apply(JobId(3), Some(&record(JobState::Failed, 0)));
        index.begin_counting();
        let counts = |index: &Index| index.counts().next().map(|(_, counts)| *counts).expect("one namespace");
        let state = |index: &Index, state: JobState| counts(index).states[state as usize];
        assert_eq!((state(&index, JobState::Queued), state(&index, JobState::Failed)), (2, 1));
        index.apply(JobId(1), Some(&record(JobState::Succeeded, 0)));
        index.apply(JobId(1), Some(&record(JobState::Succeeded, 0)));
        index.apply(JobId(4), Some(&record(JobState::Scheduled, 0)));
        index.apply(JobId(3), None);
        let JobCounts { states, submitted, ended } = counts(&index);
        assert_eq!(states, [1, 0, 1, 0, 1, 0, 0], "{:?}", JobState::ALL);
        assert_eq!((submitted, ended), (1, [0, 0, 0, 0, 1, 0, 0]));
    }

    #[test]
    fn job_index_tracks_each_namespace_separately() {
        let (mine, other): (Namespace, Namespace) = ("mine".parse().unwrap(), "other".parse().unwrap());
        let mut index = Index::new(1_000);
        let mut job = record(JobState::Queued, 0);
        job.fixed.spec_bytes = 10;
        for (id, namespace) in [(1, &mine), (2, &other), (3, &mine)] {
            job.fixed.namespace = namespace.clone();
            index.apply(JobId(id), Some(&job));
        }
        assert_eq!(index.usage(&mine), Usage { pending: 2, pending_bytes: 20, ..Usage::default() });
        job.state = JobState::Succeeded;
        index.apply(JobId(3), Some(&job));
        assert_eq!(index.usage(&mine), Usage { pending: 1, pending_bytes: 10, ..Usage::default() });
        let listed: Vec<u64> = index.after(None, true, Some(&mine)).map(|(job, _)| job.0).collect();
        assert_eq!(listed, [3, 1]);
        assert_eq!(index.after(None, false, Some(&"none".parse().unwrap())).count(), 0);
        index.apply(JobId(1), None);
        assert_eq!((index.usage(&mine), index.usage(&other).pending), (Usage::default(), 1));
    }

    #[test]
    fn new_namespace_counts_toward_the_limit_of_the_token_that_creates_it() {
        let name: Namespace = "new".parse().unwrap();
        let (token, other) = (Opener::Token(TokenId(1)), Opener::Token(TokenId(2)));
        let mut index = Index::new(1_000);
        index.expect(&name, 2, Some(token));
        index.expect(&name, 1, Some(other));
        assert_eq!((index.opened(token), index.opened(other), index.arriving_at(&name)), ((1, 1), (0, 1), 3));
        let mut job = record(JobState::Queued, 0);
        job.fixed.namespace = name.clone();
        index.apply(JobId(1), Some(&job));
        index.arrived(&name, 3);
        assert_eq!((index.opened(token), index.arriving_count(), index.is_open(&name)), ((1, 1), 0, true));
        // Updating a job does not close its namespace, even briefly.
        index.apply(JobId(1), Some(&job));
        assert_eq!(index.opened(token), (1, 1));
        job.state = JobState::Succeeded;
        index.apply(JobId(1), Some(&job));
        assert_eq!((index.opened(token), index.is_open(&name), index.counts().count()), ((0, 0), false, 1));
        index.expect(&name, 1, None);
        assert_eq!(index.opened(token), (0, 0), "a configured namespace is not charged");
        let found = JobRecord { opened_by: Some(token.number()), ..job.clone() };
        let mut later = Index::new(1_000);
        later.apply(JobId(1), Some(&found));
        later.apply(JobId(2), Some(&JobRecord { state: JobState::Queued, ..found.clone() }));
        assert_eq!(later.opened(token), (1, 1), "also after a restart");
        later.apply(JobId(2), Some(&found));
        assert_eq!(later.opened(token), (0, 0));
        index.arrived(&name, 1);
        index.apply(JobId(1), None);
        assert_eq!(index.counts().count(), 0);
        for number in 0..1_000 {
            let name = format!("n-{number}").parse().unwrap();
            index.expect(&name, 1, Some(token));
            index.arrived(&name, 1);
        }
        assert_eq!((index.namespaces.len(), index.namespace_numbers.len()), (1, 0), "namespace numbers are reused");
    }

    #[test]
    fn all_retries_of_a_job_resolve_to_the_same_original() {
        let mut index = index(&[(1, 0), (2, 0)]);
        let retry = |index: &mut Index, job: u64, original: u64, after: &[u64]| {
            let mut again = record(JobState::Queued, 0);
            again.fixed.retry_of = Some(JobId(original));
            again.fixed.after =
                after.iter().map(|job| Dependency { job: JobId(*job), on: Default::default() }).collect();
            index.apply(JobId(job), Some(&again));
        };
        // 1 was tried again as 3 and as 5, and 3 as 6.
        for (job, original) in [(3, 1), (5, 1), (6, 3)] {
            retry(&mut index, job, original, &[]);
        }
        assert!([1, 3, 5, 6].iter().all(|job| index.first_try(JobId(*job)) == JobId(1)));
        let after = |index: &Index, jobs: &[u64]| {
            let mut after = jobs.iter().map(|job| Dependency { job: JobId(*job), on: Default::default() }).collect();
            index.move_to_last_tries(&mut after);
            after.iter().map(|other| other.job.0).collect::<Vec<_>>()
        };
        assert_eq!(after(&index, &[1, 2, 99]), [6, 2], "a forgotten job counts as ended");
        retry(&mut index, 7, 2, &[3]);
        for (job, original) in [(8, 6), (9, 7)] {
            let recheck = Some(RecheckRecord { job: JobId(original), permille: None, key: 0 });
            let mut verification = record(JobState::Failed, 0);
            verification.verified = Some(VerifiedRecord { recheck, ..VerifiedRecord::default() });
            verification.fixed.retry_of = Some(JobId(original));
            index.apply(JobId(job), Some(&verification));
        }
        assert_eq!(after(&index, &[1]), [6], "a verification is not a retry");
        assert_eq!(index.waiters_after(JobId(5)), [(JobId(2), JobId(7))]);
        index.apply(JobId(6), None);
        assert_eq!(after(&index, &[3]), [5]);
    }

    #[test]
    fn upload_is_in_use_until_its_last_job_is_removed() {
        let mut index = Index::new(1_000);
        let mut reader = record(JobState::Queued, 0);
        reader.fixed.upload = Some("abc".into());
        index.apply(JobId(1), Some(&reader));
        index.apply(JobId(2), Some(&reader));
        reader.state = JobState::Succeeded;
        index.apply(JobId(1), Some(&reader));
        index.apply(JobId(1), None);
        assert!(index.uses_upload("abc", None) && index.uses_upload("abc", Some(&Namespace::default())));
        assert!(!index.uses_upload("abc", Some(&"other".parse().expect("a name"))));
        index.apply(JobId(2), None);
        assert!(!index.uses_upload("abc", None));
    }
}
