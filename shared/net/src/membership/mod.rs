//! Cluster membership by gossip: which nodes exist, and a hint of which have failed.
//!
//! The modules, from the lowest layer up: `seal` turns messages into datagrams that only nodes with the cluster's key
//! can create or read; `identity` has the facts that a node announces; `driver` is SWIM (the crate foca) without a
//! socket or a clock; `observer` bounds the size of the group; `gossip` is the task that owns the socket; [`probe`]
//! diagnoses a seed that does not answer. Only leases decide when work is reassigned; gossip finds nodes and hints at
//! failures.

mod driver;
mod events;
mod gossip;
mod identity;
mod observer;
pub mod probe;
mod seal;

#[cfg(test)]
mod simulation;

pub use events::{DownReason, DriverStats, MemberCounts, MemberEvent};
pub use gossip::{Gossip, GossipConfig, GossipError, GossipHandle, GossipStats, MemberEvents, Membership, is_seed};
pub use identity::{Identity, LABEL_BYTES_MAX, LogAddress, Member};
pub use seal::SealStats;

use std::time::Duration;

/// The current time, passed as an argument to code that does not read the clock itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Now {
    /// Monotonic time since any fixed origin.
    pub mono: Duration,
    /// Wall clock, milliseconds since the Unix epoch.
    pub unix_ms: u64,
}
