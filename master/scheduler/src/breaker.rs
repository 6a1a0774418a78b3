//! Circuit breaking: a node whose attempts keep failing gets no work for a while, and is then probed with one shard.
//!
//! ```text
//!            failures in a row                      timeout, or all breakers are open
//!   closed ---------------------> open ----------------------------------------> half-open: one probe at a time
//!     ^                              ^------------ a failure: twice as long -------'     |
//!     '------------------------------------------------------------ a completion ---------'
//! ```
//!
//! Three things count as a node's failure. A failed attempt counts once another node has completed the shard, because
//! the job may be at fault. A connection that is lost with live leases counts once, however many leases there were, and
//! so does a period without messages in which leases expire. Any completion resets the count. A half-open breaker
//! reopens only for the failure of an attempt that was leased after it half-opened.

use super::types::{Millis, SchedulerConfig};
use quipu_spec::ids::AttemptId;
use quipu_spec::scheduling::BreakerState;

/// The number of times that a breaker can open before its timeout stops doubling.
const DOUBLINGS_MAX: u32 = 16;

/// The state of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Circuit {
    Closed,
    Open {
        since: Millis,
        /// Time at which the breaker half-opens. A timer is set for it.
        until: Millis,
    },
    HalfOpen {
        since: Millis,
        /// The attempt that tests whether the node works again.
        probe: Option<AttemptId>,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Breaker {
    pub circuit: Circuit,
    /// Failures since the node's last completion.
    pub failures: u32,
    /// Number of openings since the breaker was last closed.
    openings: u32,
    /// Whether another node has contradicted a result of this node.
    is_distrusted: bool,
}

impl Default for Breaker {
    fn default() -> Self {
        Self::CLOSED
    }
}

impl Breaker {
    pub(crate) const CLOSED: Self = Self { circuit: Circuit::Closed, failures: 0, openings: 0, is_distrusted: false };

    /// Returns the time until the breaker half-opens, or 0 if it is not open.
    pub(crate) fn open_ms(&self, now: Millis) -> Millis {
        match self.circuit {
            Circuit::Open { until, .. } => until.saturating_sub(now),
            _ => 0,
        }
    }

    /// Returns whether the node may get work.
    pub(crate) fn lets_through(&self) -> bool {
        matches!(self.circuit, Circuit::Closed | Circuit::HalfOpen { probe: None, .. })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.circuit == Circuit::Closed
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.circuit, Circuit::Open { .. })
    }

    pub(crate) fn is_half_open(&self) -> bool {
        matches!(self.circuit, Circuit::HalfOpen { .. })
    }

    /// Returns whether the breaker is in its initial state, and so need not be kept.
    pub(crate) fn is_plain(&self) -> bool {
        self.is_closed() && self.failures == 0
    }

    pub(crate) fn state(&self) -> BreakerState {
        match self.circuit {
            Circuit::Closed => BreakerState::Closed,
            Circuit::Open { .. } => BreakerState::Open,
            Circuit::HalfOpen { .. } => BreakerState::HalfOpen,
        }
    }

    /// Counts a failure. A closed breaker opens at the failure limit. A half-open one opens immediately, unless the
    /// attempt was leased before it half-opened.
    pub(crate) fn fail(&mut self, leased_at: Millis, now: Millis, config: &SchedulerConfig) {
        self.failures = self.failures.saturating_add(1);
        if matches!(self.circuit, Circuit::HalfOpen { since, .. } if since <= leased_at) {
            self.open(now, config);
        }
        self.judge(now, config);
    }

    /// Closes the breaker after a completed attempt, unless it was opened for a wrong result. Completing an earlier
    /// lease does not prove that the node's results are correct.
    pub(crate) fn complete(&mut self) {
        if !(self.is_open() && self.is_distrusted) {
            *self = Self::CLOSED;
        }
    }

    /// Opens the breaker for the maximum time, because the node's results cannot be trusted.
    pub(crate) fn distrust(&mut self, now: Millis, config: &SchedulerConfig) {
        self.openings = self.openings.max(DOUBLINGS_MAX);
        self.is_distrusted = true;
        self.open(now, config);
    }

    /// Opens the breaker if it is closed and has reached the failure limit, which a new configuration may have lowered.
    pub(crate) fn judge(&mut self, now: Millis, config: &SchedulerConfig) {
        if self.is_closed() && self.failures >= config.settings.breaker_failures {
            self.open(now, config);
        }
    }

    fn open(&mut self, now: Millis, config: &SchedulerConfig) {
        let doublings = self.openings.min(DOUBLINGS_MAX);
        let open_ms = (config.settings.breaker_open_ms << doublings).min(config.settings.breaker_open_max_ms).max(1);
        self.openings += 1;
        self.circuit = Circuit::Open { since: now, until: now + open_ms };
    }
}
