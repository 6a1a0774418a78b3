//! The state of the scheduler as its events and effects show it, without its internal state.

use super::store::Store;
use crate::{Effect, JobOutcome, JobPlan, Millis, SchedulerConfig, SchedulerEvent, WorkerFacts};
use quipu_spec::ids::{AttemptId, Epoch, JobId, NodeId, ShardId, WorkerId};
use quipu_spec::scheduling::HostLoad;
use quipu_spec::scheduling::{HeldShard, Lease};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A worker that has joined.
#[derive(Debug)]
pub(super) struct SeenWorker {
    pub credits: u32,
    pub draining: bool,
    /// Leases that the worker has not reported.
    pub held: BTreeSet<Lease>,
    pub paused_until: Millis,
    /// Rows of the largest shard that the worker completed, by job.
    pub proven: BTreeMap<JobId, u64>,
    pub heard_at: Millis,
    /// As `heard_at`, but ignoring host reports.
    pub heard_of_work_at: Millis,
    pub facts: WorkerFacts,
    /// The latest host report.
    pub host: HostLoad,
}

/// The failures of a node, over all its connections.
#[derive(Debug, Default)]
pub(super) struct SeenNode {
    /// Failed attempts of shards that other nodes completed, since this node's last completion.
    pub failures: u64,
    /// All events since the node's last completion that might count against it.
    pub incidents: u64,
}

/// The leases that a group of jobs got.
#[derive(Debug, Default)]
pub(super) struct SeenGroup {
    pub rows_per_s: Option<u64>,
    /// The largest excess of the group's leases over its rate, in any period that ends at `leased_at`.
    pub excess_millirows: u64,
    pub leased_at: Millis,
    /// Rows of the largest shard since the rate was set.
    pub shard_rows_max: u64,
}

impl SeenGroup {
    /// Returns the excess, in millirows, after a lease of `rows` rows at `now`.
    pub(super) fn excess_with(&self, now: Millis, rows: u64) -> u64 {
        let allowed = (now - self.leased_at) * self.rows_per_s.unwrap_or(0);
        self.excess_millirows.saturating_sub(allowed) + rows * 1_000
    }
}

/// A lease of this epoch.
#[derive(Debug)]
pub(super) struct SeenLease {
    pub worker: WorkerId,
    pub first_row: u64,
    pub rows: u64,
    pub accepted: bool,
    pub progressed: bool,
    pub granted_at: Millis,
    pub renewed_at: Millis,
    /// Whether the shard had died so often that it must run alone.
    pub quarantined: bool,
    /// Time of the first cancellation.
    pub cancelled_at: Option<Millis>,
    /// Whether the lease was cancelled because it expired.
    pub expired: bool,
    /// Whether the lease adopted an attempt of an older epoch.
    pub adopted: bool,
    pub node: NodeId,
}

#[derive(Debug)]
pub(super) struct SeenJob {
    pub plan: JobPlan,
    pub rows_known: u64,
    pub rows_final: bool,
    pub window: u64,
    /// Recorded ranges: first row to (end row, shard).
    pub records: BTreeMap<u64, (u64, ShardId)>,
    /// The lowest recorded failed row, if it ends the job.
    pub failing: Option<u64>,
    /// The row range of each shard. Shards of earlier epochs are included only if they were recorded.
    pub ranges: BTreeMap<ShardId, (u64, u64)>,
    /// Deaths in this epoch.
    pub deaths: BTreeMap<ShardId, u32>,
    /// Time of failure of each shard whose last attempt failed, and which must back off.
    pub failed_at: BTreeMap<ShardId, Millis>,
    /// Nodes that have reported a failed attempt, by open shard.
    pub failures: BTreeMap<ShardId, Vec<NodeId>>,
    pub outcome: Option<JobOutcome>,
}

impl SeenJob {
    fn new(plan: &JobPlan) -> Self {
        Self {
            rows_known: plan.rows_known,
            rows_final: plan.rows_final,
            window: plan.up_to_row,
            plan: plan.clone(),
            records: BTreeMap::new(),
            failing: None,
            ranges: BTreeMap::new(),
            deaths: BTreeMap::new(),
            failed_at: BTreeMap::new(),
            failures: BTreeMap::new(),
            outcome: None,
        }
    }

    /// Returns whether rows held from an older epoch are whole granules that the job needs and no shard covers.
    pub(super) fn is_adoptable(&self, first_row: u64, rows: u64) -> bool {
        let end_row = first_row + rows;
        let is_last = self.rows_final && end_row == self.rows_known;
        let is_whole = rows > 0
            && first_row.is_multiple_of(self.plan.granule)
            && (end_row.is_multiple_of(self.plan.granule) || is_last);
        let is_needed = end_row <= self.rows_known && self.failing.is_none_or(|row| end_row <= row);
        // Every shard of this epoch is done, open or above a failing row.
        let is_free = self.ranges.values().all(|&(first, rows)| first + rows <= first_row || end_row <= first);
        self.outcome.is_none() && is_whole && is_needed && is_free
    }

    /// Returns the lowest row that is not recorded.
    pub(super) fn prefix(&self) -> u64 {
        let mut row = 0;
        for (&first_row, &(end_row, _)) in &self.records {
            if first_row != row {
                break;
            }
            row = end_row;
        }
        row
    }
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub config: SchedulerConfig,
    pub now: Millis,
    pub epoch: Epoch,
    pub workers: BTreeMap<WorkerId, SeenWorker>,
    pub leases: BTreeMap<Lease, SeenLease>,
    /// The leases that are not reported, cancelled, or held by a lost worker.
    pub live: BTreeSet<Lease>,
    pub issued: BTreeSet<(Epoch, AttemptId)>,
    pub jobs: BTreeMap<JobId, SeenJob>,
    pub armed_at: Option<Millis>,
    /// The completion under way in this step, with its failed row.
    pub completed: Option<(WorkerId, Lease, Option<u64>)>,
    /// Live leases that were cancelled in this step.
    pub cancelled: Vec<Lease>,
    pub shards_leased: BTreeSet<(Epoch, JobId, ShardId)>,
    /// Shards of older epochs held by the worker that joins in this step.
    pub held: Vec<HeldShard>,
    /// Number of `held` shards adopted or ended so far.
    pub answered: usize,
    /// The lowest priority of each group that got a lease in this step, speculative attempts aside.
    pub served: BTreeMap<Arc<str>, i8>,
    /// Leases of this step.
    pub granted: Vec<(WorkerId, Lease)>,
    /// The lowest value that `breaker_failures` has had.
    pub breaker_failures_min: u32,
    pub nodes: BTreeMap<NodeId, SeenNode>,
    pub groups: BTreeMap<Arc<str>, SeenGroup>,
}

impl Ledger {
    pub(super) fn new(config: SchedulerConfig) -> Self {
        Self {
            breaker_failures_min: config.settings.breaker_failures,
            config,
            now: 0,
            epoch: Epoch(1),
            workers: BTreeMap::new(),
            leases: BTreeMap::new(),
            live: BTreeSet::new(),
            issued: BTreeSet::new(),
            jobs: BTreeMap::new(),
            armed_at: None,
            completed: None,
            cancelled: Vec::new(),
            shards_leased: BTreeSet::new(),
            held: Vec::new(),
            answered: 0,
            served: BTreeMap::new(),
            granted: Vec::new(),
            nodes: BTreeMap::new(),
            groups: BTreeMap::new(),
        }
    }

    /// Resets the ledger to the durable state, as a new master finds it.
    pub(super) fn restart(&mut self, epoch: Epoch, store: &Store) {
        self.epoch = epoch;
        self.workers.clear();
        self.leases.clear();
        self.live.clear();
        self.armed_at = None;
        self.nodes.clear();
        self.groups.clear();
        self.jobs.retain(|job, _| store.recover().contains_key(job));
        for (&id, durable) in store.recover() {
            let job = self.jobs.entry(id).or_insert_with(|| SeenJob::new(&durable.plan));
            job.deaths.clear();
            job.failed_at.clear();
            job.failures.clear();
            job.records.clone_from(&durable.ranges);
            job.ranges = job.records.iter().map(|(&row, &(end_row, shard))| (shard, (row, end_row - row))).collect();
            (job.failing, job.outcome) = (durable.failed_row, durable.outcome);
        }
    }

    pub(super) fn is_wanted(&self, lease: &Lease) -> bool {
        let (Some(job), Some(seen)) = (self.jobs.get(&lease.job), self.leases.get(lease)) else { return false };
        job.outcome.is_none()
            && !job.records.contains_key(&seen.first_row)
            && job.failing.is_none_or(|row| seen.first_row < row)
    }

    pub(super) fn is_quarantined(&self, lease: &Lease) -> bool {
        let deaths = self.jobs.get(&lease.job).and_then(|job| job.deaths.get(&lease.shard)).copied();
        deaths.unwrap_or(0) >= self.config.quarantine_deaths
    }

    pub(super) fn live(&self, job: JobId, shard: ShardId) -> impl Iterator<Item = &SeenLease> {
        let is_same_shard = move |lease: &&Lease| lease.job == job && lease.shard == shard;
        self.live.iter().filter(is_same_shard).filter_map(|lease| self.leases.get(lease))
    }

    fn die(&mut self, lease: Lease) {
        if let Some(job) = self.jobs.get_mut(&lease.job) {
            *job.deaths.entry(lease.shard).or_default() += 1;
        }
    }

    fn count_incident(&mut self, node: &NodeId) {
        self.nodes.entry(node.clone()).or_default().incidents += 1;
    }

    fn node_of(&self, worker: WorkerId) -> Option<NodeId> {
        self.workers.get(&worker).map(|seen| seen.facts.node.clone())
    }

    /// Records that the worker reported the lease as ended. Returns whether it was live.
    fn report(&mut self, worker: WorkerId, lease: Lease) -> bool {
        if self.leases.get(&lease).is_none_or(|seen| seen.worker != worker) {
            return false;
        }
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.held.remove(&lease);
        }
        self.live.remove(&lease)
    }

    fn lose(&mut self, worker: WorkerId) {
        let Some(SeenWorker { held, facts, .. }) = self.workers.remove(&worker) else { return };
        self.count_incident(&facts.node);
        for lease in held {
            if self.live.remove(&lease) {
                self.die(lease);
            }
        }
    }

    /// Observes an event, before the core handles it.
    pub(super) fn see_event(&mut self, event: &SchedulerEvent) {
        self.completed = None;
        self.cancelled.clear();
        self.held.clear();
        self.answered = 0;
        self.served.clear();
        self.granted.clear();
        if let SchedulerEvent::ShardAccepted { worker, .. }
        | SchedulerEvent::ShardRejected { worker, .. }
        | SchedulerEvent::ShardProgressed { worker, .. }
        | SchedulerEvent::ShardCompleted { worker, .. }
        | SchedulerEvent::HostReported { worker, .. }
        | SchedulerEvent::ShardFailed { worker, .. } = event
            && let Some(seen) = self.workers.get_mut(worker)
        {
            seen.heard_at = self.now;
            if !matches!(event, SchedulerEvent::HostReported { .. }) {
                seen.heard_of_work_at = self.now;
            }
        }
        match event {
            SchedulerEvent::JobSubmitted { job, plan } => {
                // A job that a new master has already recovered keeps its recovered state.
                self.jobs.entry(*job).or_insert_with(|| SeenJob::new(plan));
            }
            SchedulerEvent::RowsKnown { job, rows, last } => {
                if let Some(seen) = self.jobs.get_mut(job) {
                    (seen.rows_known, seen.rows_final) = (*rows, *last);
                }
            }
            SchedulerEvent::WindowMoved { job, up_to_row } => {
                if let Some(seen) = self.jobs.get_mut(job) {
                    seen.window = *up_to_row;
                }
            }
            SchedulerEvent::JobChanged { job, priority, is_paused } => {
                if let Some(seen) = self.jobs.get_mut(job) {
                    (seen.plan.priority, seen.plan.is_paused) = (*priority, *is_paused);
                }
            }
            SchedulerEvent::WorkerJoined { worker, facts, held } => {
                self.held = held.iter().filter(|held| held.lease.epoch < self.epoch).copied().collect();
                let seen = SeenWorker {
                    credits: facts.credits,
                    draining: false,
                    held: BTreeSet::new(),
                    paused_until: 0,
                    proven: BTreeMap::new(),
                    heard_at: self.now,
                    heard_of_work_at: self.now,
                    facts: facts.clone(),
                    host: HostLoad::default(),
                };
                self.workers.insert(*worker, seen);
            }
            SchedulerEvent::WorkerLost { worker } => self.lose(*worker),
            SchedulerEvent::WorkerDraining { worker, returned } => {
                if let Some(seen) = self.workers.get_mut(worker) {
                    seen.draining = true;
                }
                for lease in returned {
                    self.report(*worker, *lease);
                }
            }
            SchedulerEvent::ShardAccepted { worker, lease } | SchedulerEvent::ShardProgressed { worker, lease, .. } => {
                if let Some(seen) = self.leases.get_mut(lease).filter(|seen| seen.worker == *worker) {
                    seen.accepted = true;
                    seen.progressed |= matches!(event, SchedulerEvent::ShardProgressed { .. });
                    seen.renewed_at = self.now;
                }
            }
            SchedulerEvent::ShardRejected { worker, lease } => {
                if self.report(*worker, *lease)
                    && let Some(seen) = self.workers.get_mut(worker)
                {
                    seen.paused_until = self.now + self.config.reject_backoff_ms;
                }
            }
            SchedulerEvent::ShardCompleted { worker, lease, failed_row, .. } => {
                self.completed = Some((*worker, *lease, *failed_row));
                if let Some(holder) = self.leases.get(lease).map(|seen| seen.worker) {
                    self.report(holder, *lease);
                }
            }
            SchedulerEvent::ShardFailed { worker, lease } => {
                if self.report(*worker, *lease) {
                    self.die(*lease);
                    if let (Some(node), Some(job)) = (self.node_of(*worker), self.jobs.get_mut(&lease.job)) {
                        job.failures.entry(lease.shard).or_default().push(node);
                    }
                    if self.live(lease.job, lease.shard).next().is_none()
                        && let Some(job) = self.jobs.get_mut(&lease.job)
                    {
                        job.failed_at.insert(lease.shard, self.now);
                    }
                }
            }
            SchedulerEvent::HostReported { worker, host } => {
                if let Some(seen) = self.workers.get_mut(worker) {
                    seen.host = *host;
                }
            }
            SchedulerEvent::GroupChanged { group, terms } => {
                let seen = SeenGroup { rows_per_s: terms.rows_per_s, leased_at: self.now, ..SeenGroup::default() };
                self.groups.insert(Arc::clone(group), seen);
            }
            SchedulerEvent::ConfigChanged { config } => {
                self.breaker_failures_min = self.breaker_failures_min.min(config.settings.breaker_failures);
                self.config = SchedulerConfig::clone(config);
            }
            SchedulerEvent::TimerFired => self.armed_at = None,
            SchedulerEvent::JobRecovered { .. } | SchedulerEvent::JobCancelled { .. } => {}
            SchedulerEvent::RowsEnded { .. } => unreachable!("simulated jobs announce only rows that exist"),
            SchedulerEvent::JobRestricted { .. }
            | SchedulerEvent::WorkersAdmitted { .. }
            | SchedulerEvent::JobUnrestricted { .. } => unreachable!("the simulator of storage sends these"),
        }
    }

    /// Counts the failures of a completed shard against the other nodes on which it failed.
    fn blame(&mut self, lease: &Lease) {
        let done_on = self.leases.get(lease).map(|seen| seen.node.clone());
        let failures = self.jobs.get_mut(&lease.job).and_then(|job| job.failures.remove(&lease.shard));
        for node in failures.into_iter().flatten().filter(|node| Some(node) != done_on.as_ref()) {
            let seen = self.nodes.entry(node).or_default();
            seen.incidents += 1;
            seen.failures += 1;
        }
    }

    /// Marks the leases that this step cancelled, and that are still wanted, as expired. Call after the last effect.
    pub(super) fn end_step(&mut self) {
        for lease in std::mem::take(&mut self.cancelled) {
            let expired = self.is_wanted(&lease);
            if let Some(seen) = self.leases.get_mut(&lease) {
                seen.expired = expired;
            }
        }
    }

    /// Observes an effect, after it was checked and before it is executed.
    pub(super) fn see_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::RecordCompletion { job, shard, first_row, rows, lease } => {
                let completed = self.completed.filter(|(_, other, _)| other == lease);
                if let Some(node) = completed.and_then(|(worker, ..)| self.node_of(worker)) {
                    self.nodes.insert(node, SeenNode::default());
                }
                self.blame(lease);
                let failed_row = completed.and_then(|(.., row)| row);
                if let Some(seen) = completed.and_then(|(worker, ..)| self.workers.get_mut(&worker)) {
                    let proven = seen.proven.entry(*job).or_default();
                    *proven = (*proven).max(*rows);
                }
                if let Some(seen) = self.jobs.get_mut(job) {
                    seen.records.insert(*first_row, (first_row + rows, *shard));
                    if let Some(row) = failed_row
                        && seen.plan.fail_fast
                    {
                        seen.failing = Some(seen.failing.map_or(row, |lowest| lowest.min(row)));
                    }
                }
            }
            Effect::LeaseShard { worker, lease, first_row, rows, .. }
            | Effect::AdoptShard { worker, lease, first_row, rows, .. } => {
                self.issued.insert((lease.epoch, lease.attempt));
                self.shards_leased.insert((lease.epoch, lease.job, lease.shard));
                let Some(node) = self.node_of(*worker) else { return };
                let seen = SeenLease {
                    node,
                    worker: *worker,
                    first_row: *first_row,
                    rows: *rows,
                    accepted: false,
                    progressed: false,
                    granted_at: self.now,
                    renewed_at: self.now,
                    quarantined: self.is_quarantined(lease),
                    cancelled_at: None,
                    expired: false,
                    adopted: matches!(effect, Effect::AdoptShard { .. }),
                };
                self.answered += usize::from(seen.adopted);
                if !seen.adopted {
                    self.granted.push((*worker, *lease));
                    let job = self.jobs.get(&lease.job);
                    if let Some(group) = job.and_then(|job| self.groups.get_mut(&job.plan.group)) {
                        group.excess_millirows = group.excess_with(self.now, *rows);
                        group.leased_at = self.now;
                        group.shard_rows_max = group.shard_rows_max.max(*rows);
                    }
                }
                self.leases.insert(*lease, seen);
                self.live.insert(*lease);
                if let Some(worker) = self.workers.get_mut(worker) {
                    worker.held.insert(*lease);
                }
                if let Some(job) = self.jobs.get_mut(&lease.job) {
                    job.ranges.insert(lease.shard, (*first_row, *rows));
                    job.failed_at.remove(&lease.shard);
                    // A shard that is verified is leased out of turn the second time.
                    let is_in_turn = !job.plan.verification.chooses(*first_row);
                    if is_in_turn && matches!(effect, Effect::LeaseShard { speculative: false, .. }) {
                        self.served.insert(Arc::clone(&job.plan.group), job.plan.priority);
                    }
                }
            }
            Effect::CancelAttempt { lease, .. } => {
                let wanted = self.is_wanted(lease);
                let Some(seen) = self.leases.get_mut(lease) else { return };
                seen.cancelled_at.get_or_insert(self.now);
                if self.live.remove(lease) {
                    self.cancelled.push(*lease);
                    let (node, accepted) = (seen.node.clone(), seen.accepted);
                    if wanted {
                        self.count_incident(&node);
                    }
                    if wanted && accepted {
                        self.die(*lease);
                    }
                }
            }
            Effect::CloseWorker { worker } => self.lose(*worker),
            Effect::EndJob { job, outcome } => {
                if let Some(seen) = self.jobs.get_mut(job) {
                    seen.outcome = Some(*outcome);
                }
            }
            Effect::ArmTimer(at) => self.armed_at = Some(*at),
            Effect::ShowBreaker { .. } | Effect::ShowVerified { .. } => {}
            Effect::AcknowledgeShard { lease, .. } => {
                self.answered += usize::from(self.held.iter().any(|held| held.lease == *lease));
            }
        }
    }
}
