//! The simulated master: the core, and a shell that commits records before it acknowledges them.

use super::{Act, STEPS_MAX, World};
use crate::sim::invariants::{AFTER_STEP, ON_EFFECT, SAMPLED, SAMPLED_STEPS};
use crate::sim::process::{Command, Output, Report};
use crate::sim::rng::Counted;
use crate::sim::store::Record;
use crate::{Effect, JobOutcome, Scheduler, SchedulerEvent};
use quipu_spec::ids::{Epoch, JobId, WorkerId};
use quipu_spec::scheduling::Lease;

impl World {
    /// Steps the core, checks the invariants, and executes the effects.
    pub(super) fn deliver(&mut self, event: SchedulerEvent) {
        if self.ledger.armed_at.is_some_and(|at| at <= self.now) && event != SchedulerEvent::TimerFired {
            let epoch = self.ledger.epoch;
            self.deliver(SchedulerEvent::TimerFired);
            if self.ledger.epoch != epoch {
                // The master crashed in that step, so `event` is lost.
                return;
            }
        }
        self.steps += 1;
        self.measures.see_step();
        assert!(self.steps < STEPS_MAX, "invariant no_hot_loop: {event:?} at {}", self.now);
        self.ledger.now = self.now;
        self.ledger.see_event(&event);
        self.count_event(&event);
        let mut effects = Vec::new();
        self.core.step(self.now, event.clone(), &mut effects);
        for effect in effects {
            if self.crashes_now() {
                return;
            }
            for (name, holds) in ON_EFFECT {
                assert!(holds(&self.ledger, &effect), "invariant {name}: {effect:?} after {event:?} at {}", self.now);
            }
            self.count_effect(&effect);
            self.measures.see_effect(self.now, &effect);
            self.ledger.see_effect(&effect);
            self.carry_out(&event, effect);
        }
        let sampled = if self.steps.is_multiple_of(SAMPLED_STEPS) { SAMPLED } else { &[] };
        for (name, holds) in AFTER_STEP.iter().chain(sampled) {
            assert!(
                holds(&self.ledger, &self.core),
                "invariant {name}: after {event:?} at {}: {:#?}",
                self.now,
                self.core
            );
        }
        self.ledger.end_step();
    }

    fn carry_out(&mut self, event: &SchedulerEvent, effect: Effect) {
        match effect {
            Effect::LeaseShard { worker, lease, first_row, rows, .. } => {
                self.send_command(worker, Command::Lease { lease, first_row, rows });
            }
            Effect::CancelAttempt { worker, lease } => self.send_command(worker, Command::Cancel(lease)),
            Effect::AdoptShard { worker, held, lease, .. } => self.send_command(worker, Command::Adopt { held, lease }),
            Effect::AcknowledgeShard { .. } if self.store.proposed() > self.store.committed() => {
                self.counts.note(Counted::AcknowledgementHeld);
                self.held_back.push_back((self.store.proposed(), effect));
            }
            Effect::AcknowledgeShard { worker, lease } => self.acknowledge_shard(worker, lease),
            Effect::CloseWorker { worker } => self.break_link(worker),
            Effect::ShowBreaker { .. } | Effect::ShowVerified { .. } => {}
            Effect::ArmTimer(at) => self.at(at, Act::Timer(self.ledger.epoch, at)),
            Effect::RecordCompletion { job, shard, first_row, rows, .. } => {
                let failed_row = self.ledger.completed.and_then(|(.., row)| row);
                if let SchedulerEvent::ShardCompleted { busy_us, .. } = event {
                    self.measures.see_record(*busy_us);
                }
                self.propose(Record::Completed { job, shard, first_row, rows, failed_row });
            }
            Effect::EndJob { job, outcome } => self.propose(Record::Ended { job, outcome }),
        }
    }

    fn crashes_now(&mut self) -> bool {
        if self.crash_after == Some(0) {
            self.crash_master();
            return true;
        }
        self.crash_after = self.crash_after.map(|left| left - 1);
        false
    }

    // The store.

    pub(super) fn propose(&mut self, record: Record) {
        self.store.propose(record);
        self.begin_commit();
    }

    /// Starts to sync the records proposed so far. Later ones go into the next commit.
    fn begin_commit(&mut self) {
        if self.is_committing || self.store.proposed() == self.store.committed() {
            return;
        }
        self.is_committing = true;
        let mut delay_ms = self.rng.within(0..20);
        if self.fault(5, Counted::StoreStalled) {
            delay_ms += self.rng.within(1_000..8_000);
        }
        self.at(self.now + delay_ms, Act::Commit(self.ledger.epoch, self.store.proposed()));
    }

    pub(super) fn commit(&mut self, epoch: Epoch, up_to: u64) {
        if epoch != self.ledger.epoch {
            return;
        }
        if self.master_paused_until > self.now {
            self.at(self.master_paused_until, Act::Commit(epoch, up_to));
            return;
        }
        self.is_committing = false;
        for record in self.store.commit(up_to) {
            if self.crashes_now() {
                return;
            }
            match record {
                Record::Submitted { job, plan } => {
                    self.acknowledged_submits.insert(job);
                    self.deliver(SchedulerEvent::JobSubmitted { job, plan });
                }
                Record::Ended { job, outcome } => self.acknowledge_end(job, outcome),
                Record::Completed { .. } => {}
            }
            if epoch != self.ledger.epoch {
                return;
            }
        }
        while let Some((_, effect)) = self.held_back.pop_front_if(|(position, _)| *position <= up_to) {
            if self.crashes_now() {
                return;
            }
            if let Effect::AcknowledgeShard { worker, lease } = effect {
                self.acknowledge_shard(worker, lease);
            }
        }
        self.begin_commit();
    }

    pub(super) fn acknowledge_end(&mut self, job: JobId, outcome: JobOutcome) {
        self.acknowledged_submits.insert(job);
        let truth = &self.jobs[job.0 as usize - 1];
        if !self.acknowledged_ends.contains_key(&job) {
            let is_poisoned = matches!(outcome, JobOutcome::Poisoned { .. });
            self.measures.see_job_end(self.now - truth.submitted_at, is_poisoned && truth.poison.is_none());
        }
        let first = *self.acknowledged_ends.entry(job).or_insert(outcome);
        assert!(first == outcome, "invariant acknowledged_end_never_changes: {job} {first:?} {outcome:?}");
    }

    /// Lets the worker drop its output, after checking that no crash can make it necessary again.
    fn acknowledge_shard(&mut self, worker: WorkerId, lease: Lease) {
        let durable = self.store.recover().get(&lease.job).filter(|job| job.outcome.is_none());
        if let (Some(job), Some(seen)) = (durable, self.ledger.leases.get(&lease)) {
            let is_void = job.failed_row.is_some_and(|row| row <= seen.first_row);
            let is_durable = job.overlaps(seen.first_row, seen.first_row + seen.rows);
            let is_unconfirmed = job.plan.verification.chooses(seen.first_row);
            assert!(
                is_void || is_durable || is_unconfirmed,
                "invariant acknowledged_shard_is_durable: {lease:?} at {}",
                self.now
            );
        }
        self.send_command(worker, Command::Acknowledge(lease));
    }

    /// Checks that the store has everything that was acknowledged to clients.
    pub(super) fn check_promises(&self) {
        let durable = self.store.recover();
        for job in &self.acknowledged_submits {
            assert!(durable.contains_key(job), "invariant acknowledged_submit_is_durable: {job}");
        }
        for (job, &outcome) in &self.acknowledged_ends {
            let found = durable.get(job).and_then(|job| job.outcome);
            assert!(found == Some(outcome), "invariant acknowledged_end_is_durable: {job} {outcome:?} {found:?}");
        }
    }

    /// Crashes and restarts the master. Committed records survive, and possibly some unacknowledged ones.
    fn crash_master(&mut self) {
        self.counts.note(Counted::MasterCrash);
        self.crash_after = None;
        let epoch = Epoch(self.ledger.epoch.0 + 1);
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            self.break_link(link);
        }
        let pending = self.store.proposed() - self.store.committed();
        let durable = if self.rng.permille(500) { 0 } else { self.rng.within(0..pending + 1) };
        if durable > 0 {
            self.counts.note(Counted::DurableUnacknowledged);
        }
        if self.store.crash(durable) > 0 {
            self.counts.note(Counted::RecordsLost);
        }
        self.held_back.clear();
        self.is_committing = false;
        self.check_promises();
        self.measures.see_master_end(&self.core.attempt_counts());
        self.ledger.restart(epoch, &self.store);
        self.core = Scheduler::new(epoch, self.ledger.config.clone());
        self.set_rate();
        let open: Vec<JobId> =
            self.store.recover().iter().filter(|(_, job)| job.outcome.is_none()).map(|(&id, _)| id).collect();
        for job in open {
            let durable = &self.store.recover()[&job];
            let (mut plan, done) = (durable.plan.clone(), durable.done());
            if !plan.rows_final && self.rng.permille(300) {
                // The job's input is read again from the end of the last recorded shard.
                let read_row = durable.ranges.values().map(|&(end_row, _)| end_row).max().unwrap_or(0);
                if let Some(seen) = self.ledger.jobs.get_mut(&job) {
                    (seen.rows_known, seen.rows_final) = (read_row, false);
                }
            }
            let seen = &self.ledger.jobs[&job];
            (plan.rows_known, plan.rows_final, plan.up_to_row) = (seen.rows_known, seen.rows_final, seen.window);
            (plan.priority, plan.is_paused) = (seen.plan.priority, seen.plan.is_paused);
            self.deliver(SchedulerEvent::JobRecovered { job, plan, done });
        }
    }

    // The links.

    /// Returns whether the master can receive on this link now. While the master is paused, reschedules the message.
    pub(super) fn master_holds<A>(
        &mut self,
        link: WorkerId,
        again: fn(WorkerId, A, Output) -> Act,
        what: A,
        output: Output,
    ) -> bool {
        if self.master_paused_until > self.now {
            self.at(self.master_paused_until, again(link, what, output));
            return false;
        }
        self.links.get(&link).is_some_and(|link| link.up && link.epoch == self.ledger.epoch)
    }

    pub(super) fn reach_master(&mut self, worker: WorkerId, report: Report) {
        let no_output = Output { busy_us: 0, failed_row: None };
        if !self.master_holds(worker, |link, report, _| Act::ToMaster(link, report), report.clone(), no_output) {
            return;
        }
        match report {
            Report::Accepted(lease) => self.deliver(SchedulerEvent::ShardAccepted { worker, lease }),
            Report::Rejected(lease) => self.deliver(SchedulerEvent::ShardRejected { worker, lease }),
            Report::Progressed(lease, rows_done) => {
                self.deliver(SchedulerEvent::ShardProgressed { worker, lease, rows_done });
            }
            Report::Failed(lease) => self.deliver(SchedulerEvent::ShardFailed { worker, lease }),
            Report::Host(host) => self.deliver(SchedulerEvent::HostReported { worker, host }),
            Report::DrainStarted(returned) => self.deliver(SchedulerEvent::WorkerDraining { worker, returned }),
            Report::Completed(lease, output) => {
                // Skip the fetch when tenants compete: an executor would idle during it.
                if !self.core.wants(&lease) || self.sharing.is_some() || self.rng.permille(700) {
                    self.deliver_completion(worker, lease, output);
                } else if self.fault(50, Counted::OutputGone) {
                    self.deliver(SchedulerEvent::ShardFailed { worker, lease });
                } else {
                    let fetched_at = self.now + self.rng.within(1..2_000);
                    self.at(fetched_at, Act::Fetched(worker, lease, output));
                }
            }
        }
    }

    pub(super) fn deliver_completion(&mut self, worker: WorkerId, lease: Lease, output: Output) {
        let Output { busy_us, failed_row } = output;
        self.deliver(SchedulerEvent::ShardCompleted {
            worker,
            lease,
            busy_us,
            failed_row,
            digest: [0; 32],
            rows_left: 0,
        });
    }
}
