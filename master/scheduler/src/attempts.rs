//! Tracks each attempt from its lease until its worker reports its end, and counts the outcomes of attempts.

use super::context::{SchedulerContext, TimerKey};
use super::groups::{AttemptCost, Groups};
use super::table::CountedTable;
use super::types::{Effect, Millis};
use super::workers::NodeKey;
use quipu_spec::ids::{AttemptId, WorkerId};
use quipu_spec::scheduling::Lease;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptEnd {
    /// The attempt's output was accepted.
    Completed,
    /// Another attempt of the same shard completed first.
    Superseded,
    /// The attempt is no longer needed: its job has ended, or an earlier row has failed.
    Unwanted,
    /// The lease expired: the worker reported no progress for `lease_ttl_ms`.
    Expired,
    /// The worker reported that the attempt failed.
    Failed,
    /// The worker rejected the attempt, or returned it unstarted.
    Returned,
    Lost,
}

/// An attempt, which occupies one of its worker's credits.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub lease: Lease,
    pub worker: WorkerId,
    pub node: NodeKey,
    pub first_row: u64,
    pub speculative: bool,
    pub granted_at: Millis,
    pub renewed_at: Millis,
    pub accepted: bool,
    /// Rows done, once the attempt has reported progress.
    pub progress: Option<u64>,
    /// Time of the first progress report.
    running_since: Option<Millis>,
    pub cost: AttemptCost,
    /// Time at which the lease ended, or `None` while it is live. An ended attempt holds its credit until its worker
    /// reports.
    pub ended_at: Option<Millis>,
    /// Due time of the attempt's timer.
    timer_at: Millis,
}

impl Attempt {
    pub(crate) fn is_live(&self) -> bool {
        self.ended_at.is_none()
    }

    /// Returns the time since the attempt's first progress report.
    fn running_us(&self, now: Millis) -> u64 {
        self.running_since.map_or(0, |since| now.saturating_sub(since) * 1_000)
    }

    /// Estimates the running time of an attempt whose worker did not report that time. The estimate is at most the age
    /// of the lease.
    pub(crate) fn ran_us(&self, now: Millis) -> u64 {
        let expected_us = self.cost.charged_us / self.cost.slots;
        self.running_us(now).max(expected_us).min(now.saturating_sub(self.granted_at) * 1_000)
    }

    /// Returns whether `end` counts towards the shard's limit of failed attempts. The expiry of a lease that the worker
    /// never accepted does not count, because the shard cannot have caused it.
    pub(crate) fn counts_as_death(&self, end: AttemptEnd) -> bool {
        match end {
            AttemptEnd::Failed | AttemptEnd::Lost => true,
            AttemptEnd::Expired => self.accepted,
            AttemptEnd::Completed | AttemptEnd::Superseded | AttemptEnd::Unwanted | AttemptEnd::Returned => false,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Attempts {
    table: CountedTable<AttemptId, Attempt>,
    last: u64,
    pub counts: AttemptCounts,
}

impl Attempts {
    /// Returns an id that was never used in this epoch.
    pub(crate) fn next_id(&mut self) -> AttemptId {
        self.last += 1;
        AttemptId(self.last)
    }

    pub(crate) fn insert(
        &mut self,
        lease: Lease,
        to: (WorkerId, NodeKey),
        first_row: u64,
        speculative: bool,
        cost: AttemptCost,
        context: &mut SchedulerContext,
    ) {
        let timer_at = context.now + context.config.settings.lease_ttl_ms;
        context.timers.insert(timer_at, TimerKey::Attempt(lease.attempt));
        let attempt = Attempt {
            lease,
            worker: to.0,
            node: to.1,
            first_row,
            speculative,
            granted_at: context.now,
            renewed_at: context.now,
            accepted: false,
            progress: None,
            running_since: None,
            cost,
            ended_at: None,
            timer_at,
        };
        self.table.insert(lease.attempt, attempt);
    }

    pub(crate) fn get(&self, id: AttemptId) -> Option<&Attempt> {
        self.table.get(&id)
    }

    pub(crate) fn find(&self, lease: &Lease) -> Option<&Attempt> {
        self.table.get(&lease.attempt).filter(|attempt| attempt.lease == *lease)
    }

    /// Renews an attempt's lease after a message from its worker. Returns false if the worker has no such attempt.
    pub(crate) fn renew(&mut self, worker: WorkerId, lease: &Lease, progress: Option<u64>, now: Millis) -> bool {
        let found = self.table.get_mut(&lease.attempt);
        let Some(attempt) = found.filter(|attempt| attempt.lease == *lease && attempt.worker == worker) else {
            return false;
        };
        attempt.renewed_at = now;
        attempt.accepted = true;
        attempt.progress = progress.or(attempt.progress);
        if progress.is_some() {
            attempt.running_since.get_or_insert(now);
        }
        true
    }

    /// Charges the group for the time by which a running attempt has exceeded its estimate.
    pub(crate) fn charge_running(&mut self, id: AttemptId, groups: &mut Groups, now: Millis) {
        let Some(attempt) = self.table.get_mut(&id) else { return };
        let charged_us = attempt.running_us(now) * attempt.cost.slots;
        if charged_us > attempt.cost.charged_us {
            groups.correct(&attempt.cost, charged_us);
            attempt.cost.charged_us = charged_us;
        }
    }

    /// Removes an attempt whose worker has reported its end or has disconnected.
    pub(crate) fn remove(&mut self, id: AttemptId, context: &mut SchedulerContext) -> Option<Attempt> {
        let attempt = self.table.remove(&id)?;
        context.timers.remove(attempt.timer_at, TimerKey::Attempt(id));
        Some(attempt)
    }

    /// Ends the lease of a live attempt, and sends its worker a cancellation, which the worker must answer.
    pub(crate) fn end(&mut self, id: AttemptId, end: AttemptEnd, context: &mut SchedulerContext) {
        let Some(attempt) = self.table.get_mut(&id) else { return };
        self.counts.end(attempt, end);
        attempt.ended_at = Some(context.now);
        context.timers.remove(attempt.timer_at, TimerKey::Attempt(id));
        self.ask_to_stop(id, context);
    }

    /// Sends a cancellation to the worker of an ended attempt, and sets a timer to resend it after `lease_ttl_ms`.
    pub(crate) fn ask_to_stop(&mut self, id: AttemptId, context: &mut SchedulerContext) {
        let Some(attempt) = self.table.get_mut(&id) else { return };
        attempt.timer_at = context.now + context.config.settings.lease_ttl_ms;
        context.timers.insert(attempt.timer_at, TimerKey::Attempt(id));
        context.emit(Effect::CancelAttempt { worker: attempt.worker, lease: attempt.lease });
    }

    /// Sets the time at which a live attempt is checked again.
    pub(crate) fn check_at(&mut self, id: AttemptId, at: Millis, context: &mut SchedulerContext) {
        let Some(attempt) = self.table.get_mut(&id) else { return };
        attempt.timer_at = at;
        context.timers.insert(at, TimerKey::Attempt(id));
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Attempt> {
        self.table.values()
    }

    #[cfg(test)]
    pub(crate) fn timers(&self) -> impl Iterator<Item = (Millis, TimerKey)> {
        self.table.iter().map(|(&id, attempt)| (attempt.timer_at, TimerKey::Attempt(id)))
    }
}

/// Counts of attempts since the scheduler's start. Each granted attempt is live or has one of the outcomes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttemptCounts {
    /// The number of leases granted, including adopted and speculative ones.
    pub granted: u64,
    /// The number of attempts that workers began before a restart of the master.
    pub adopted: u64,
    /// The number of attempts that were not the first of their shard.
    pub retried: u64,
    /// The number of attempts that duplicate a straggler.
    pub speculative: u64,
    pub completed: u64,
    pub superseded: u64,
    pub unwanted: u64,
    pub expired: u64,
    pub failed: u64,
    pub returned: u64,
    pub lost: u64,
}

impl AttemptCounts {
    pub fn outcomes(&self) -> [(&'static str, u64); 7] {
        [
            ("completed", self.completed),
            ("superseded", self.superseded),
            ("unwanted", self.unwanted),
            ("expired", self.expired),
            ("failed", self.failed),
            ("returned", self.returned),
            ("lost", self.lost),
        ]
    }

    #[cfg(test)]
    pub(crate) fn live(&self) -> u64 {
        self.granted - self.outcomes().iter().map(|(_, count)| count).sum::<u64>()
    }

    pub(super) fn grant(&mut self, is_adopted: bool, is_retried: bool, is_speculative: bool) {
        self.granted += 1;
        self.adopted += u64::from(is_adopted);
        self.retried += u64::from(is_retried);
        self.speculative += u64::from(is_speculative);
    }

    /// Counts the outcome of an attempt, unless it was already counted when its lease ended.
    pub(super) fn end(&mut self, attempt: &Attempt, end: AttemptEnd) {
        if !attempt.is_live() {
            return;
        }
        let count = match end {
            AttemptEnd::Completed => &mut self.completed,
            AttemptEnd::Superseded => &mut self.superseded,
            AttemptEnd::Unwanted => &mut self.unwanted,
            AttemptEnd::Expired => &mut self.expired,
            AttemptEnd::Failed => &mut self.failed,
            AttemptEnd::Returned => &mut self.returned,
            AttemptEnd::Lost => &mut self.lost,
        };
        *count += 1;
    }
}
