//! The state that all parts of the scheduler share: the time, the tunables, the timers, and the effects so far.

use super::groups::GroupKey;
use super::types::{Effect, Millis, SchedulerConfig};
use super::workers::NodeKey;
use quipu_spec::ids::{AttemptId, JobId, WorkerId};
use std::collections::BTreeSet;

/// Identifies what is due when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerKey {
    /// The attempt's lease expires, or its cancellation is sent again.
    Attempt(AttemptId),
    /// The worker may be tried again after a rejection.
    Backoff(WorkerId),
    /// The node's open breaker half-opens.
    Breaker(NodeKey),
    Deadline(JobId),
    /// The group's rate limit allows new leases again.
    Group(GroupKey),
    /// The shard with this first row may be leased again after a failure.
    Pause(JobId, u64),
}

/// All deadlines of the scheduler. The dispatcher keeps a single timer, which is armed for the earliest deadline.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    due: BTreeSet<(Millis, TimerKey)>,
    armed_at: Option<Millis>,
    /// Time at which the master's process last resumed after a pause. Timeouts of workers count from this time at the
    /// earliest.
    pub awake_since: Millis,
}

impl Timers {
    pub(crate) fn insert(&mut self, at: Millis, key: TimerKey) {
        self.due.insert((at, key));
    }

    pub(crate) fn remove(&mut self, at: Millis, key: TimerKey) {
        self.due.remove(&(at, key));
    }

    pub(crate) fn first_at(&self) -> Option<Millis> {
        self.due.first().map(|&(at, _)| at)
    }

    pub(crate) fn pop_due(&mut self, now: Millis) -> Option<TimerKey> {
        let &(at, key) = self.due.first().filter(|(at, _)| *at <= now)?;
        self.due.remove(&(at, key));
        Some(key)
    }

    /// Records that the dispatcher's timer has fired.
    pub(crate) fn disarm(&mut self) {
        self.armed_at = None;
    }

    #[cfg(test)]
    pub(crate) fn armed_at(&self) -> Option<Millis> {
        self.armed_at
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Millis, TimerKey)> {
        self.due.iter().copied()
    }
}

#[derive(Clone, Debug)]
pub(super) struct SchedulerContext {
    pub now: Millis,
    pub config: SchedulerConfig,
    pub timers: Timers,
    /// The effects of this step so far; empty between steps.
    pub effects: Vec<Effect>,
}

impl SchedulerContext {
    pub(crate) fn new(config: SchedulerConfig) -> Self {
        Self { now: 0, config, timers: Timers::default(), effects: Vec::new() }
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Arms the dispatcher's timer for the earliest deadline, or for `other_at` if that is earlier. Does nothing if the
    /// timer is already armed to fire by then.
    pub(crate) fn arm_timer(&mut self, other_at: Option<Millis>) {
        let Some(at) = self.timers.first_at().into_iter().chain(other_at).min() else { return };
        if self.timers.armed_at.is_none_or(|armed_at| at < armed_at) {
            self.timers.armed_at = Some(at);
            self.emit(Effect::ArmTimer(at));
        }
    }
}
