//! The state that all parts of the scheduler share: the time, the tunables, the timers, and the effects so far.

use super::groups::GroupKey;
use super::types::{Effect, Millis, SchedulerConfig};
use super::workers::NodeKey;
use quipu_spec::ids::{AttemptId, JobId, WorkerId};
use std::collections::BTreeSet;

/// Identifies what is due when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerKey {
    /// The lease expires, or its cancellation is sent again.
    Attempt(AttemptId),
    /// The worker may be tried again after a rejection.
    Backoff(WorkerId),
    /// The node's open breaker half-opens.
    Breaker(NodeKey),
    Deadline(JobId),
    /// The group may be leased rows again.
    Group(GroupKey),
    /// The shard with this first row may be leased again after a failure.
    Pause(JobId, u64),
}

/// The timers of all parts; the shell keeps one timer for the first of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    due: BTreeSet<(Millis, TimerKey)>,
    armed_at: Option<Millis>,
    /// Time at which the master last resumed after a pause of its process. Workers' silence counts from here.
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

    /// Records that the shell's timer has fired.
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

    /// Arms the shell's timer for the first of the timers, or for `other_at` if that is earlier. An armed timer that is
    /// early enough stays.
    pub(crate) fn arm_timer(&mut self, other_at: Option<Millis>) {
        let Some(at) = self.timers.first_at().into_iter().chain(other_at).min() else { return };
        if self.timers.armed_at.is_none_or(|armed_at| at < armed_at) {
            self.timers.armed_at = Some(at);
            self.emit(Effect::ArmTimer(at));
        }
    }
}
