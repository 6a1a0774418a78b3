//! Counts the situations that a simulation reached, to report them and to check coverage.

use super::World;
use crate::sim::rng::Counted;
use crate::{Effect, JobOutcome, SchedulerEvent};
use quipu_spec::ids::AttemptId;
use quipu_spec::scheduling::{BreakerState, Lease, PlacementPolicy};
use std::cmp::Reverse;

impl World {
    pub(super) fn count_event(&mut self, event: &SchedulerEvent) {
        match event {
            SchedulerEvent::ShardCompleted { lease, .. } if lease.epoch < self.ledger.epoch => {
                self.counts.note(Counted::StaleCompletion);
            }
            SchedulerEvent::ShardCompleted { lease, .. } if !self.ledger.is_wanted(lease) => {
                self.counts.note(Counted::DuplicateCompletion);
            }
            SchedulerEvent::ShardFailed { lease, .. } => {
                let job = self.ledger.jobs.get(&lease.job);
                if job.is_some_and(|job| job.failed_at.contains_key(&lease.shard)) {
                    self.counts.note(Counted::ShardPaused);
                }
            }
            SchedulerEvent::WorkerDraining { returned, .. } if !returned.is_empty() => {
                self.counts.note(Counted::Returned);
            }
            SchedulerEvent::JobRecovered { done, .. } => {
                self.counts.note(Counted::Recovered);
                if done.failed_row.is_some() {
                    self.counts.note(Counted::RecoveredFailing);
                }
            }
            _ => {}
        }
    }

    pub(super) fn count_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::LeaseShard { speculative: true, .. } => self.counts.note(Counted::Speculation),
            Effect::LeaseShard { lease, worker, .. } => {
                self.counts.note(match self.core.context.config.settings.placement {
                    PlacementPolicy::LeastLoaded => Counted::PlacedLeastLoaded,
                    PlacementPolicy::RoundRobin => Counted::PlacedRoundRobin,
                    PlacementPolicy::Weighted => Counted::PlacedWeighted,
                    PlacementPolicy::ConsistentHash => Counted::PlacedConsistentHash,
                    PlacementPolicy::ZoneSpread => Counted::PlacedZoneSpread,
                });
                if self.core.workers.get(*worker).is_some_and(|worker| worker.strained) {
                    self.counts.note(Counted::StrainedServed);
                }
                if self.core.jobs.iter().any(|(_, job)| self.core.groups.waits(job.group)) {
                    self.counts.note(Counted::GroupWaited);
                }
                if self.ledger.is_quarantined(lease) {
                    self.counts.note(Counted::Quarantine);
                }
                let earlier = Lease { attempt: AttemptId(0), ..*lease }..*lease;
                if self.ledger.leases.range(earlier).any(|(_, seen)| seen.adopted) {
                    self.counts.note(Counted::RequeuedAdopted);
                }
                let priority = self.ledger.jobs[&lease.job].plan.priority;
                if self.core.groups.ready_jobs().any(|(_, (Reverse(waiting), _), _)| waiting < priority) {
                    self.counts.note(Counted::PriorityServed);
                }
            }
            Effect::RecordCompletion { lease, .. } => {
                let seen = &self.ledger.leases[lease];
                if seen.expired {
                    self.counts.note(Counted::LateCompletion);
                }
                if seen.adopted {
                    self.counts.note(Counted::CompletedAdopted);
                }
            }
            Effect::AcknowledgeShard { lease, .. } if self.ledger.held.iter().any(|held| held.lease == *lease) => {
                self.counts.note(Counted::HeldEnded);
            }
            Effect::ShowBreaker { state, .. } => self.counts.note(match state {
                BreakerState::Closed => Counted::BreakerClosed,
                BreakerState::Open => Counted::BreakerOpened,
                BreakerState::HalfOpen => Counted::BreakerHalfOpened,
            }),
            Effect::CloseWorker { .. } => self.counts.note(Counted::WorkerClosed),
            Effect::EndJob { outcome, .. } => self.counts.note(match outcome {
                JobOutcome::Succeeded => Counted::Succeeded,
                JobOutcome::FailedRow { .. } => Counted::FailedRow,
                JobOutcome::Poisoned { .. } => Counted::Poisoned,
                JobOutcome::DeadlinePassed => Counted::DeadlinePassed,
                JobOutcome::Disputed { .. } => panic!("invariant honest_workers_agree: {effect:?}"),
                JobOutcome::Cancelled => Counted::JobCancelled,
            }),
            _ => {}
        }
    }
}
