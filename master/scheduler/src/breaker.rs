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
//! the job may be at fault. A connection lost with live leases, and a silence that lets a lease expire, count once
//! each, however many leases there were. Any completion resets the count. A half-open node is judged only by its newer
//! leases.

use super::types::{Millis, SchedulerConfig};
use quipu_spec::ids::AttemptId;
use quipu_spec::scheduling::BreakerState;

/// Openings after which the time does not grow any more.
const DOUBLINGS_MAX: u32 = 16;

/// The state of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Circuit {
    Closed,
    Open {
        since: Millis,
        /// Its timer is set.
        until: Millis,
    },
    HalfOpen {
        since: Millis,
        /// The attempt that is to show whether the node works again.
        probe: Option<AttemptId>,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Breaker {
    pub circuit: Circuit,
    /// Failures since its last completion.
    pub failures: u32,
    /// How often it has opened since it was last closed.
    openings: u32,
    /// Whether it has made a result that another node's contradicts.
    is_distrusted: bool,
}

impl Default for Breaker {
    fn default() -> Self {
        Self::CLOSED
    }
}

impl Breaker {
    pub const CLOSED: Self = Self { circuit: Circuit::Closed, failures: 0, openings: 0, is_distrusted: false };

    /// How long the node still gets no work.
    pub fn open_ms(&self, now: Millis) -> Millis {
        match self.circuit {
            Circuit::Open { until, .. } => until.saturating_sub(now),
            _ => 0,
        }
    }

    /// Whether the node may get work.
    pub fn lets_through(&self) -> bool {
        matches!(self.circuit, Circuit::Closed | Circuit::HalfOpen { probe: None, .. })
    }

    pub fn is_closed(&self) -> bool {
        self.circuit == Circuit::Closed
    }

    pub fn is_open(&self) -> bool {
        matches!(self.circuit, Circuit::Open { .. })
    }

    pub fn is_half_open(&self) -> bool {
        matches!(self.circuit, Circuit::HalfOpen { .. })
    }

    /// Whether the breaker is as new, so that it need not be kept.
    pub fn is_plain(&self) -> bool {
        self.is_closed() && self.failures == 0
    }

    pub fn state(&self) -> BreakerState {
        match self.circuit {
            Circuit::Closed => BreakerState::Closed,
            Circuit::Open { .. } => BreakerState::Open,
            Circuit::HalfOpen { .. } => BreakerState::HalfOpen,
        }
    }

    /// Counts a failure: it opens a closed breaker where it is the last of enough, and a half-open one at once, unless the
    /// attempt was leased before.
    pub fn fail(&mut self, leased_at: Millis, now: Millis, config: &SchedulerConfig) {
        self.failures = self.failures.saturating_add(1);
        if matches!(self.circuit, Circuit::HalfOpen { since, .. } if since <= leased_at) {
            self.open(now, config);
        }
        self.judge(now, config);
    }

    /// A completion closes it, unless it is open because results can't be trusted: what the node had before proves nothing.
    pub fn complete(&mut self) {
        if !(self.is_open() && self.is_distrusted) {
            *self = Self::CLOSED;
        }
    }

    /// Opens for as long as can be: the node's results can't be trusted.
    pub fn distrust(&mut self, now: Millis, config: &SchedulerConfig) {
        self.openings = self.openings.max(DOUBLINGS_MAX);
        self.is_distrusted = true;
        self.open(now, config);
    }

    /// Opens a closed breaker that has enough failures: the limit may have changed.
    pub fn judge(&mut self, now: Millis, config: &SchedulerConfig) {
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
