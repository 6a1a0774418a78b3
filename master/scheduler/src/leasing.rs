//! Leases shards after each event: chooses the next job and its worker, and grants the attempt.

use super::groups::AttemptCost;
use super::jobs::{Job, ShardState};
use super::pool::WorkerPool;
use super::workers::Worker;
use super::{Effect, Scheduler, placement};
use quipu_spec::ids::{AttemptId, JobId, WorkerId};
use quipu_spec::scheduling::Lease;
use std::collections::BTreeSet;

impl Scheduler {
    /// Leases as many shards as possible, each from the first job of the group with the lowest virtual time.
    pub(super) fn dispatch(&mut self) {
        self.lease_unconfirmed();
        self.lease_quarantined();
        let mut waiting = self.groups.next_quarantined();
        loop {
            while self.lease_ready() {
                let next = self.groups.next_quarantined();
                if next != waiting {
                    // The lease changed which quarantined shard is next. If no quarantined shard is waiting now, this
                    // call releases the reserved worker.
                    self.lease_quarantined();
                    waiting = self.groups.next_quarantined();
                }
            }
            self.lease_spare();
            self.speculate();
            // A speculative attempt changes the order of groups, which may unblock a job behind a waiting retry.
            if self.lease_ready() {
                self.lease_quarantined();
                waiting = self.groups.next_quarantined();
                continue;
            }
            if self.groups.next_quarantined() == waiting {
                break;
            }
            // A speculative attempt exhausted its group's rate limit. Release a worker reserved for a shard that must
            // now wait.
            self.lease_quarantined();
            waiting = self.groups.next_quarantined();
        }
    }

    fn admitted_to(&self, job: JobId) -> Option<&BTreeSet<WorkerId>> {
        self.admitted.get(&job).or_else(|| self.admitted.get(&job.owner()))
    }

    /// Returns the workers that may run a job.
    pub(super) fn pool(&self, job: JobId) -> WorkerPool<'_> {
        WorkerPool::new(&self.workers, self.admitted_to(job))
    }

    /// Returns the workers that may run a job, except those on nodes where its group has too many failed attempts.
    /// Those nodes are avoided until attempts on other nodes show whether the job or the node is at fault.
    fn pool_for_new_work(&self, job: JobId, state: &Job) -> WorkerPool<'_> {
        self.pool(job).avoiding(&self.groups.failed_on(state.group, self.context.config.settings.breaker_failures))
    }

    /// Returns the workers that may get the next shard of a job.
    fn pool_for_next_shard(&self, job: JobId, state: &Job) -> WorkerPool<'_> {
        let failures = state.next_queued().map_or(&[][..], |shard| &shard.failures);
        self.pool_for_new_work(job, state).retrying(&Vec::from_iter(failures.iter().map(|(node, _)| *node)))
    }

    /// Returns the job that is scheduled next, and the worker that gets its shard.
    fn next_placement(&self) -> Option<(JobId, WorkerId)> {
        if !self.workers.has_free_worker() {
            return None;
        }
        let policy = self.context.config.settings.placement;
        // A restricted job that no free worker may run does not hold up the jobs behind it.
        self.groups.next_ready(|job| self.admitted_to(job).is_some()).find_map(|job| {
            let state = self.jobs.get(job)?;
            let pool = self.pool_for_next_shard(job, state);
            let worker = placement::place(policy, state, &self.workers, &self.attempts, &pool)?;
            // If there are several jobs, all of them prefetch shards. Otherwise the jobs that prefetch would take every
            // slot.
            let waits_for_slot = self.jobs.len() == 1 && !state.plan.prefetches;
            (!waits_for_slot || pool.free().any(|(_, worker)| worker.has_idle_slot())).then_some((job, worker))
        })
    }

    /// Leases a non-quarantined shard to a worker with a free credit. Returns false if there is no such shard or
    /// worker.
    fn lease_ready(&mut self) -> bool {
        self.next_placement().is_some_and(|(job, worker)| self.lease_next(job, worker))
    }

    /// If no worker has a free credit, grants one extra lease to each group that has nothing running. Such a group
    /// would otherwise wait until the shards of other groups end.
    fn lease_spare(&mut self) {
        while let Some((job, worker)) = self.next_spare()
            && self.lease_next(job, worker)
        {}
    }

    /// Returns a job of a group that has nothing running, and a worker with a spare credit for that job's next shard.
    fn next_spare(&self) -> Option<(JobId, WorkerId)> {
        if !self.workers.is_only_spare_left() {
            return None;
        }
        self.groups.next_unserved(|job| self.admitted_to(job).is_some()).find_map(|job| {
            let pool = self.pool_for_next_shard(job, self.jobs.get(job)?);
            Some((job, self.workers.with_spare_credit(|id, worker| pool.contains(id, worker))?))
        })
    }

    /// Leases the job's next shard to `worker`. Returns false if the job has no shard to lease.
    fn lease_next(&mut self, job: JobId, worker: WorkerId) -> bool {
        let Some(state) = self.jobs.get_mut(job) else { return false };
        let config = &self.context.config;
        let rows_max = self.groups.shard_rows_max(state.group);
        let node = self.workers.get(worker).map_or(0, |worker| worker.node);
        let next = state.next_cut(node);
        let next = next.or_else(|| state.next_shard(config, worker, self.workers.census.slots, rows_max));
        let Some(first_row) = next else { return false };
        self.grant(worker, job, first_row, None);
        true
    }

    /// Leases quarantined shards. Each runs alone on a worker, which is reserved until its other attempts have ended.
    fn lease_quarantined(&mut self) {
        while let Some(job) = self.groups.next_quarantined()
            && let Some(state) = self.jobs.get(job)
            && let Some(shard) = state.next_quarantined()
        {
            let made_by = shard.results.iter().map(|result| result.node);
            let elsewhere: Vec<_> = shard.failed_on.iter().copied().chain(made_by).collect();
            let failures = Vec::from_iter(shard.failures.iter().map(|(node, _)| *node));
            let pool = self.pool(job).preferring_other_than(&failures);
            let Some(worker) = pool.for_quarantined(&elsewhere, &self.groups.failed_on(state.group, 1)) else {
                // Wait for a worker on which this shard has not failed: only its result can show whether the shard or a
                // worker is at fault.
                break;
            };
            let first_row = shard.first_row;
            let idle = |worker: &Worker| worker.held.is_empty();
            if !self.workers.get(worker).is_some_and(idle) {
                self.workers.reserve(worker);
                return;
            }
            self.workers.release_reserved();
            let attempt = self.grant(worker, job, first_row, None);
            self.workers.make_exclusive(worker, attempt);
        }
        self.workers.release_reserved();
    }

    /// Starts speculative attempts of stragglers on idle slots, for jobs that have no other shard to lease.
    fn speculate(&mut self) {
        // Ready shards were already offered to all workers with a free credit, so a slot is idle only if no shard is
        // ready.
        while self.workers.has_idle_slot()
            && let Some((job, first_row)) = self.jobs.pop_straggler(self.context.now, &self.groups)
        {
            let Some(state) = self.jobs.get(job) else { continue };
            let Some(shard) = state.shard_at(first_row) else { continue };
            let ShardState::Leased { attempt, .. } = shard.state else { continue };
            let Some(running_on) = self.attempts.get(attempt).map(|attempt| attempt.worker) else { continue };
            let pool = self.pool_for_new_work(job, state);
            let may_be = |id: WorkerId, worker: &Worker| {
                id != running_on
                    && pool.contains(id, worker)
                    && shard.results.iter().all(|result| result.node != worker.node)
            };
            let may_lease = !state.plan.is_paused && !self.groups.waits(state.group);
            let other = if may_lease { self.workers.idle_where(may_be) } else { None };
            match other {
                Some(worker) => {
                    self.grant(worker, job, first_row, None);
                }
                // Restart the shard's straggler timeout. Otherwise this loop would pop the same shard forever.
                None => self.jobs.watch_shard(job, first_row, attempt, running_on, &mut self.context),
            }
        }
    }

    /// Leases an unfinished shard, or adopts the attempt that the worker holds under the older lease `held`.
    pub(super) fn grant(&mut self, worker: WorkerId, job: JobId, first_row: u64, held: Option<Lease>) -> AttemptId {
        let id = self.attempts.next_id();
        let Some(state) = self.jobs.get_mut(job) else { return id };
        let Some(shard) = state.shard_at_mut(first_row) else { return id };
        let (shard_id, rows, is_alone) = (shard.id, shard.rows, shard.state == ShardState::Quarantined);
        let speculative = shard.state.attempts().next().is_some();
        let retried = !shard.issued.is_empty();
        state.retried += u64::from(retried);
        state.speculative += u64::from(speculative);
        let config = &self.context.config;
        let slots =
            if is_alone { self.workers.get(worker).map_or(1, |worker| u64::from(worker.facts.slots)) } else { 1 };
        let least_ms = if is_alone { config.settings.shard_target_ms * slots } else { config.shard_min_ms };
        let least_us = least_ms * 1_000;
        let charged_us = (state.expected_us(rows, worker, config).saturating_mul(slots)).max(least_us);
        let cost = AttemptCost { group: state.group, slots, charged_us, least_us };
        self.attempts.counts.grant(held.is_some(), retried, speculative);
        let lease = Lease { epoch: self.epoch, job, shard: shard_id, attempt: id };
        self.context.emit(match held {
            Some(held) => Effect::AdoptShard { worker, held, lease, first_row, rows },
            None => Effect::LeaseShard { worker, lease, first_row, rows, speculative },
        });
        let node = self.workers.get(worker).map_or(0, |worker| worker.node);
        self.attempts.insert(lease, (worker, node), first_row, speculative, cost, &mut self.context);
        self.groups.begin_attempt(&cost);
        self.workers.take_credit(worker, id);
        self.jobs.lease_shard(job, first_row, id, (worker, node), &mut self.context);
        if held.is_none() {
            self.groups.take_rows(cost.group, rows, &mut self.context);
        }
        self.jobs.refresh(job, &mut self.groups);
        id
    }
}
