//! The scheduler: a pure core. Time and events come in, effects go out; no async, no clock, no random source, no I/O.
//!
//! ```text
//!   job events ----------+                       +--> RecordCompletion, then AcknowledgeShard
//!   worker events -------+--> Scheduler::step ---+--> LeaseShard, CancelAttempt, CloseWorker
//!   TimerFired ----------+                       +--> EndJob, ArmTimer
//! ```
//!
//! The rows of a job are cut into shards in row order, each at the moment it is leased. An attempt lives from its
//! lease to the worker's report:
//!
//! ```text
//!   leased --> completed                    the first completion of a shard wins, whatever became of the attempt
//!      |-----> rejected, handed back        the shard waits again
//!      |-----> failed                       the shard backs off and then waits again; one more failure is counted
//!      |-----> worker lost                  the shard waits again; one more failure is counted
//!      +-----> ended (expired, or another attempt won, or the job ended)
//!                 the worker is notified, and the credit stays taken until it reports: a paused worker is not
//!                 oversubscribed. It is asked again each lease time, and one that never answers is closed.
//! ```
//!
//! Recovery is `Scheduler::new(epoch + 1)` and [`SchedulerEvent::JobRecovered`]. Attempts that workers still hold from
//! an earlier epoch are adopted as they join, so no work is lost. The dispatcher must follow these rules:
//! - Execute effects in order. A record may be committed later, but then every [`Effect::AcknowledgeShard`] waits until
//!   all that was proposed before it is committed.
//! - Feed [`SchedulerEvent::JobSubmitted`] once the job is committed: after a crash its id may otherwise be given to
//!   another job, for which workers would deliver rows of this one.
//! - Feed [`SchedulerEvent::JobRecovered`] for every job before the first [`SchedulerEvent::WorkerJoined`], or attempts
//!   that could be adopted are thrown away.
//! - Feed [`SchedulerEvent::ShardProgressed`] while a large output is being fetched, so that its lease does not expire.

mod attempts;
mod breaker;
mod context;
pub mod fair_queue;
mod groups;
mod jobs;
mod leasing;
pub mod merging;
mod placement;
mod pool;
mod queries;
mod rate;
#[cfg(test)]
mod sim;
pub mod storage;
pub mod table;
#[cfg(test)]
mod tests;
mod types;
mod verifying;
mod workers;
pub mod zones;

pub use attempts::AttemptCounts;
pub use queries::{JOBS_NAMED_MAX, name_jobs};
pub use types::{
    CutShard, Done, Effect, GroupTerms, JobOutcome, JobPlan, Millis, ResultDigest, RowRange, SchedulerConfig,
    SchedulerEvent, Verification, WorkerFacts,
};
pub use workers::WorkerLoad;

use attempts::{Attempt, AttemptEnd, Attempts};
use context::{SchedulerContext, TimerKey};
use groups::{GroupKey, Groups};
use jobs::{Job, Jobs, Shard};
use quipu_spec::ids::{AttemptId, Epoch, JobId, WorkerId};
use quipu_spec::scheduling::{HeldShard, Lease};
use std::collections::{BTreeMap, BTreeSet};
use workers::{NodeKey, Worker, Workers};

/// Decides which worker executes which rows, and when a job has ended. Each field keeps its own indexes consistent;
/// this type has the rules that span several fields.
#[derive(Clone, Debug)]
pub struct Scheduler {
    epoch: Epoch,
    context: SchedulerContext,
    jobs: Jobs,
    workers: Workers,
    attempts: Attempts,
    groups: Groups,
    /// The workers that may run each restricted job.
    admitted: BTreeMap<JobId, BTreeSet<WorkerId>>,
}

impl Scheduler {
    /// Creates an empty scheduler. `epoch` must be higher than that of every earlier master.
    pub fn new(epoch: Epoch, config: SchedulerConfig) -> Self {
        Self {
            epoch,
            context: SchedulerContext::new(config),
            jobs: Jobs::default(),
            workers: Workers::default(),
            attempts: Attempts::default(),
            groups: Groups::default(),
            admitted: BTreeMap::new(),
        }
    }

    /// Applies `event` at time `now`, and appends the resulting effects in order. No other public method changes the
    /// scheduler's state.
    pub fn step(&mut self, now: Millis, event: SchedulerEvent, effects: &mut Vec<Effect>) {
        std::mem::swap(&mut self.context.effects, effects);
        self.context.now = self.context.now.max(now);
        if event == SchedulerEvent::TimerFired {
            self.context.timers.disarm();
        }
        self.run_timers();
        self.handle(event);
        self.workers.keep_live(&mut self.context);
        self.dispatch();
        let straggler_at = if self.workers.has_idle_slot() { self.jobs.first_straggler_at() } else { None };
        self.context.arm_timer(straggler_at);
        std::mem::swap(&mut self.context.effects, effects);
    }

    fn handle(&mut self, event: SchedulerEvent) {
        match event {
            SchedulerEvent::JobSubmitted { job, plan } => self.add_job(job, plan, &Done::default()),
            SchedulerEvent::JobRecovered { job, plan, done } => self.add_job(job, plan, &done),
            SchedulerEvent::RowsKnown { job, rows, last } => {
                if let Some(state) = self.jobs.get_mut(job)
                    && !state.rows_final
                {
                    state.rows_known = state.rows_known.max(rows);
                    state.rows_final = last;
                    self.settle(job);
                }
            }
            SchedulerEvent::RowsEnded { job } => {
                if let Some(state) = self.jobs.get_mut(job) {
                    state.end_rows();
                    self.settle(job);
                }
            }
            SchedulerEvent::WindowMoved { job, up_to_row } => {
                if let Some(state) = self.jobs.get_mut(job) {
                    state.window = up_to_row;
                    self.settle(job);
                }
            }
            SchedulerEvent::JobChanged { job, priority, is_paused } => {
                self.jobs.change(job, priority, is_paused);
                self.settle(job);
            }
            SchedulerEvent::JobCancelled { job } => self.end_job(job, JobOutcome::Cancelled),
            SchedulerEvent::JobRestricted { job } => drop(self.admitted.insert(job, BTreeSet::new())),
            SchedulerEvent::WorkersAdmitted { job, added, removed } => {
                if let Some(admitted) = self.admitted.get_mut(&job) {
                    admitted.extend(added);
                    for worker in removed {
                        admitted.remove(&worker);
                    }
                }
            }
            SchedulerEvent::JobUnrestricted { job } => drop(self.admitted.remove(&job)),
            SchedulerEvent::WorkerJoined { worker, facts, held } => {
                self.lose_worker(worker);
                self.workers.join(worker, facts, &mut self.context);
                self.adopt_held(worker, &held);
            }
            SchedulerEvent::WorkerLost { worker } => self.lose_worker(worker),
            SchedulerEvent::WorkerDraining { worker, returned } => {
                self.workers.hear(worker, self.context.now);
                self.workers.drain(worker);
                for lease in returned {
                    if let Some(attempt) = self.report(worker, lease) {
                        self.detach(&attempt, AttemptEnd::Returned);
                    }
                }
            }
            SchedulerEvent::ShardAccepted { worker, lease } => self.renew(worker, lease, None),
            SchedulerEvent::ShardProgressed { worker, lease, rows_done } => self.renew(worker, lease, Some(rows_done)),
            SchedulerEvent::ShardRejected { worker, lease } => {
                self.workers.hear(worker, self.context.now);
                if let Some(attempt) = self.report(worker, lease) {
                    // A rejection may also be the answer to a cancellation.
                    if attempt.is_live() {
                        self.workers.back_off(worker, &mut self.context);
                    }
                    self.detach(&attempt, AttemptEnd::Returned);
                }
            }
            SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left } => {
                self.complete(worker, lease, busy_us, failed_row, digest, rows_left);
            }
            SchedulerEvent::ShardFailed { worker, lease } => {
                self.workers.hear(worker, self.context.now);
                if let Some(attempt) = self.report(worker, lease) {
                    self.detach(&attempt, AttemptEnd::Failed);
                }
            }
            SchedulerEvent::HostReported { worker, host } => {
                self.workers.trust_again(worker);
                self.workers.see_host(worker, host, &self.context.config);
            }
            SchedulerEvent::GroupChanged { group, terms } => {
                self.groups.change_terms(&group, terms, &mut self.context);
            }
            SchedulerEvent::ConfigChanged { config } => {
                self.context.config = *config;
                self.workers.reconfigure(&mut self.context);
            }
            SchedulerEvent::TimerFired => {}
        }
    }

    // The following methods add and end jobs.

    fn add_job(&mut self, job: JobId, plan: JobPlan, done: &Done) {
        if self.jobs.contains(job) {
            return;
        }
        let is_overdue = plan.deadline_at.is_some_and(|at| at <= self.context.now);
        self.jobs.insert(job, plan, done, &mut self.groups, &mut self.context);
        self.settle(job);
        if is_overdue {
            self.end_job(job, JobOutcome::DeadlinePassed);
        }
    }

    /// Ends the job if it is done, and otherwise updates its entries in the queues of its group.
    fn settle(&mut self, job: JobId) {
        match self.jobs.get(job).and_then(Job::outcome) {
            Some(outcome) => self.end_job(job, outcome),
            None => self.jobs.refresh(job, &mut self.groups),
        }
    }

    fn end_job(&mut self, job: JobId, outcome: JobOutcome) {
        let Some(state) = self.jobs.remove(job, &mut self.groups, &mut self.context) else { return };
        for shard in state.shards() {
            self.end_shard(state.group, shard, AttemptEnd::Unwanted, None);
        }
        for worker in state.measured_workers() {
            self.workers.forget_job(worker, job);
        }
        self.context.emit(Effect::EndJob { job, outcome });
    }

    /// Ends the live attempts of a removed shard. If the node `done_on` completed the shard, each failure on another
    /// node counts against that node.
    fn end_shard(&mut self, group: GroupKey, shard: &Shard, end: AttemptEnd, done_on: Option<NodeKey>) {
        for attempt in shard.state.attempts() {
            self.attempts.end(attempt, end, &mut self.context);
        }
        for &(node, leased_at) in &shard.failures {
            self.groups.forget_failure(group, node);
            if done_on.is_some_and(|done_on| done_on != node) {
                self.workers.has_failed(node, leased_at, &mut self.context);
            }
        }
    }

    // The following methods handle workers' reports about attempts.

    fn complete(
        &mut self,
        worker: WorkerId,
        lease: Lease,
        busy_us: u64,
        failed_row: Option<u64>,
        digest: ResultDigest,
        rows_left: u64,
    ) {
        self.workers.hear(worker, self.context.now);
        if lease.epoch > self.epoch {
            // The lease is from a newer leader, which needs this output. An acknowledgement would make the worker drop
            // it.
            return;
        }
        if self.belongs_to_other_node(worker, &lease) {
            // The shard was leased to another node. Discard this output, and let that node's attempt continue.
            self.context.emit(Effect::AcknowledgeShard { worker, lease });
            return;
        }
        let wanted = self.wants(&lease);
        // Look up the attempt by its lease: if the worker has reconnected, the credit belongs to its old connection.
        if self.attempts.find(&lease).is_some()
            && let Some(released) = self.release(lease.attempt, Some(busy_us))
        {
            self.attempts.counts.end(&released, AttemptEnd::Completed);
        }
        let found = if wanted { self.jobs.get(lease.job).and_then(|job| job.shard(lease.shard)) } else { None };
        let first_row = found.map(|shard| shard.first_row);
        let first_row = first_row.filter(|&first_row| self.is_confirmed(worker, &lease, first_row, digest));
        let taken = first_row.and_then(|row| self.jobs.remove_shard(lease.job, row, &mut self.context));
        let Some(shard) = taken else {
            self.context.emit(Effect::AcknowledgeShard { worker, lease });
            return;
        };
        // Count at least one row, so that the job always makes progress.
        let rows = shard.rows.saturating_sub(rows_left).max(1);
        let first_row = shard.first_row;
        self.context.emit(Effect::RecordCompletion { job: lease.job, shard: shard.id, lease, first_row, rows });
        self.context.emit(Effect::AcknowledgeShard { worker, lease });
        let Some(group) = self.jobs.get(lease.job).map(|job| job.group) else { return };
        let done_on = shard.issued.iter().find(|(attempt, _)| *attempt == lease.attempt).map(|&(_, node)| node);
        self.end_shard(group, &shard, AttemptEnd::Superseded, done_on);
        let is_there = self.workers.has_completed(worker, lease.job, rows, busy_us, &mut self.context);
        let Some(job) = self.jobs.get_mut(lease.job) else { return };
        let had_rate = job.has_rate();
        job.measure(is_there.then_some(worker), rows, busy_us);
        if rows < shard.rows {
            job.open_rest(&shard, rows);
        }
        let is_fatal = |row: &u64| job.plan.fail_fast && (first_row..first_row + rows).contains(row);
        if let Some(row) = failed_row.filter(is_fatal) {
            for shard in self.jobs.fail_row(lease.job, row, &mut self.context) {
                self.end_shard(group, &shard, AttemptEnd::Unwanted, None);
            }
        }
        if !had_rate {
            self.jobs.postpone_stragglers(lease.job, &mut self.context);
        }
        self.settle(lease.job);
    }

    /// Renews the lease of an attempt that its worker reports as still queued or running.
    fn renew(&mut self, worker: WorkerId, lease: Lease, progress: Option<u64>) {
        self.workers.hear(worker, self.context.now);
        if self.attempts.renew(worker, &lease, progress, self.context.now) {
            self.attempts.charge_running(lease.attempt, &mut self.groups, self.context.now);
            if self.attempts.find(&lease).is_some_and(Attempt::is_live) {
                self.workers.has_accepted(worker);
            }
        } else if lease.epoch <= self.epoch && !self.wants(&lease) {
            // The attempt runs without a lease, after a reconnect or a lost message, and its result is not needed. An
            // attempt whose result is needed may continue.
            self.context.emit(Effect::CancelAttempt { worker, lease });
        }
    }

    /// Releases and returns an attempt that its worker reports as ended.
    fn report(&mut self, worker: WorkerId, lease: Lease) -> Option<Attempt> {
        let is_there = self.attempts.find(&lease).is_some_and(|attempt| attempt.worker == worker);
        is_there.then(|| self.release(lease.attempt, None)).flatten()
    }

    /// Removes an attempt and returns its credit to the worker. `busy_us` is known only for a completed attempt.
    fn release(&mut self, id: AttemptId, busy_us: Option<u64>) -> Option<Attempt> {
        let attempt = self.attempts.remove(id, &mut self.context)?;
        self.workers.give_back(&attempt);
        self.groups.end_attempt(&attempt.cost, busy_us.unwrap_or_else(|| attempt.ran_us(self.context.now)));
        Some(attempt)
    }

    /// Detaches an attempt that ended without a result from its shard. The shard is then requeued, or fails its job if
    /// it has reached the limit of failed attempts.
    fn detach(&mut self, attempt: &Attempt, end: AttemptEnd) {
        self.attempts.counts.end(attempt, end);
        let (id, job, first_row) = (attempt.lease.attempt, attempt.lease.job, attempt.first_row);
        let shard = self.jobs.get_mut(job).and_then(|state| state.shard_at_mut(first_row));
        let Some(shard) = shard.filter(|shard| shard.state.attempts().any(|live| live == id)) else { return };
        if attempt.counts_as_death(end) {
            shard.deaths += 1;
            if attempt.accepted || end == AttemptEnd::Failed {
                // Prefer another node for the next attempt. An attempt that never reached its worker does not count
                // against the node.
                shard.failed_on.push(attempt.node);
            }
        }
        if end == AttemptEnd::Failed {
            shard.failures.push((attempt.node, attempt.granted_at));
            self.groups.add_failure(attempt.cost.group, attempt.node);
        }
        if let Some(other) = shard.state.attempts().find(|live| *live != id) {
            let on = self.attempts.get(other).map_or(attempt.worker, |other| other.worker);
            self.jobs.watch_shard(job, first_row, other, on, &mut self.context);
        } else if shard.deaths >= self.context.config.settings.attempts_max {
            let (shard, rows, attempts) = (shard.id, shard.rows, shard.deaths);
            self.end_job(job, JobOutcome::Poisoned { shard, first_row, rows, attempts });
            return;
        } else if end == AttemptEnd::Failed {
            self.jobs.pause_shard(job, first_row, &mut self.context);
        } else {
            self.jobs.queue_shard(job, first_row, &mut self.context);
        }
        self.jobs.refresh(job, &mut self.groups);
    }

    // The following methods handle workers that leave or join.

    fn lose_worker(&mut self, id: WorkerId) {
        let Some(mut worker) = self.workers.remove(id, &mut self.context) else { return };
        for job in Workers::measured_jobs(&worker) {
            if let Some(job) = self.jobs.get_mut(job) {
                job.forget_worker(id);
            }
        }
        let held = std::mem::take(&mut worker.held);
        let gone: Vec<Attempt> = held.into_iter().filter_map(|attempt| self.release(attempt, None)).collect();
        if !worker.draining && gone.iter().any(Attempt::is_live) {
            self.workers.has_failed(worker.node, self.context.now, &mut self.context);
        }
        for attempt in gone {
            self.detach(&attempt, AttemptEnd::Lost);
        }
    }

    /// Adopts or ends the attempts of older epochs that a worker holds when it joins. Attempts of this epoch need no
    /// adoption, because any issued attempt may complete. Attempts of a newer epoch belong to a newer master.
    fn adopt_held(&mut self, worker: WorkerId, held: &[HeldShard]) {
        let epoch = self.epoch;
        for &HeldShard { lease, first_row, rows } in held.iter().filter(|held| held.lease.epoch < epoch) {
            let has_credit = self.workers.get(worker).is_some_and(Worker::has_free_credit);
            let is_adopted = has_credit && self.jobs.get_mut(lease.job).is_some_and(|job| job.adopt(first_row, rows));
            if is_adopted {
                self.grant(worker, lease.job, first_row, Some(lease));
            } else {
                // The attempt may be finished or still running. The acknowledgement drops a finished output, and the
                // cancellation stops a running attempt.
                self.context.emit(Effect::AcknowledgeShard { worker, lease });
                self.context.emit(Effect::CancelAttempt { worker, lease });
            }
        }
    }

    // The following methods handle expired timers.

    fn run_timers(&mut self) {
        let SchedulerContext { now, config, timers, .. } = &mut self.context;
        if timers.first_at().is_some_and(|at| at + config.settings.lease_ttl_ms / 2 <= *now) {
            // The timer is far overdue, so the master's process was paused. Messages from workers may still be in its
            // mailbox.
            timers.awake_since = *now;
        }
        while let Some(key) = self.context.timers.pop_due(self.context.now) {
            match key {
                TimerKey::Attempt(id) => self.check_attempt(id),
                TimerKey::Backoff(worker) => self.workers.end_backoff(worker),
                TimerKey::Breaker(node) => self.workers.half_open(node, &mut self.context),
                TimerKey::Deadline(job) => self.end_job(job, JobOutcome::DeadlinePassed),
                TimerKey::Group(group) => self.groups.resume(group, &mut self.context),
                TimerKey::Pause(job, first_row) => {
                    self.jobs.queue_shard(job, first_row, &mut self.context);
                    self.jobs.refresh(job, &mut self.groups);
                }
            }
        }
    }

    /// Checks whether an attempt's lease has expired, or whether its worker has yet to answer a cancellation.
    fn check_attempt(&mut self, id: AttemptId) {
        let Some(attempt) = self.attempts.get(id) else { return };
        let (now, awake_since) = (self.context.now, self.context.timers.awake_since);
        let (worker, config) = (attempt.worker, &self.context.config);
        if let Some(ended_at) = attempt.ended_at {
            if ended_at.max(awake_since) + config.answer_ttl_ms <= now {
                self.context.emit(Effect::CloseWorker { worker });
                self.lose_worker(worker);
            } else {
                self.attempts.ask_to_stop(id, &mut self.context);
            }
            return;
        }
        // A queued attempt reports no progress, so any message of its worker renews its lease.
        let heard_at = self.workers.get(worker).map_or(0, |worker| worker.heard_at);
        let waits = attempt.accepted && attempt.progress.is_none();
        let renewed_at = if waits { attempt.renewed_at.max(heard_at) } else { attempt.renewed_at };
        let expires_at = renewed_at.max(awake_since) + config.settings.lease_ttl_ms;
        if expires_at > now {
            self.attempts.check_at(id, expires_at, &mut self.context);
            return;
        }
        self.attempts.end(id, AttemptEnd::Expired, &mut self.context);
        let Some(attempt) = self.attempts.get(id).cloned() else { return };
        if self.workers.suspect(worker) {
            self.workers.has_failed(attempt.node, self.context.now, &mut self.context);
        }
        self.detach(&attempt, AttemptEnd::Expired);
    }
}
