//! The configuration of a link.

use super::LinkError;
use super::join::WorkerRegistry;
use crate::trust::NodeTrust;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

#[derive(Clone)]
pub struct LinkConfig {
    pub trust: Arc<NodeTrust>,
    pub limits: LinkLimits,
    /// For a master: the registry of workers without the secret. `None` means that none can join.
    pub registry: Option<Arc<dyn WorkerRegistry>>,
    /// For a master: what it says of itself to workers that dial it. When that changes, its links have to be closed
    /// ([`MasterLink::close_all`](super::MasterLink::close_all)): workers ask again then.
    pub status: Arc<dyn Fn() -> MasterStatus + Send + Sync>,
    /// For a master: the leader's address for workers, if another master leads.
    pub leader: Arc<dyn Fn() -> Option<SocketAddr> + Send + Sync>,
    /// Source IP of dialed connections; the system chooses it by default.
    pub local: Option<IpAddr>,
}

impl LinkConfig {
    pub fn new(trust: Arc<NodeTrust>) -> Self {
        Self {
            trust,
            limits: LinkLimits::default(),
            registry: None,
            status: Arc::new(MasterStatus::default),
            leader: Arc::new(|| None),
            local: None,
        }
    }
}

/// A master's store and term, as it tells them to workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MasterStatus {
    /// The store that it has.
    pub store: Uuid,
    /// The term in which it leads; `None` while another master of the store does, or nobody. The only master of a store
    /// leads in term 0.
    pub leads: Option<u64>,
}

impl Default for MasterStatus {
    fn default() -> Self {
        Self { store: Uuid::nil(), leads: Some(0) }
    }
}

/// Limits of a link. All sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkLimits {
    /// For TLS and the preface together, which need three round trips.
    pub handshake_timeout: Duration,
    /// Concurrent handshakes; a further one replaces the oldest, so that silent clients do not keep others out.
    pub handshakes_max: usize,
    /// Log lines a second about connections that were refused; the next one counts those that were left out.
    pub refusals_logged_per_s_max: u32,
    /// Concurrent peers; a further one is refused.
    pub peers_max: usize,
    /// Read from a peer before ractor_cluster has authenticated it: its handshake takes about 400 bytes, the rest is
    /// what a peer sends right after it.
    pub preauth_bytes_max: usize,
    /// From the hand-over to ractor_cluster until it has authenticated the peer.
    pub preauth_timeout: Duration,
    /// Without a byte from the peer for this long, the link is closed. Peers ping every 1 to 5 s.
    pub idle_timeout: Duration,
    /// If the peer takes no bytes for this long although some are to be written, the link is closed.
    pub write_stall_timeout: Duration,
    /// Largest inbound frame; a larger one closes the link.
    pub frame_bytes_max: usize,
    /// Largest encoded message; `send` refuses a larger one, which does no other harm. Well under a frame.
    pub message_bytes_max: usize,
    /// Messages to one peer that are not yet written to its socket; with more, `send` refuses. ractor_cluster's own
    /// queue is unbounded.
    pub outbound_bytes_max: usize,
    /// Messages of one peer that `recv` has not yet returned; with more, the socket is not read.
    pub inbound_bytes_max: usize,
    /// Shortest pause between two dials of one address.
    pub redial_pause_min: Duration,
    /// Longest pause between two dials of one address.
    pub redial_pause_max: Duration,
}

impl Default for LinkLimits {
    fn default() -> Self {
        Self {
            handshake_timeout: Duration::from_secs(3),
            handshakes_max: 128,
            refusals_logged_per_s_max: 5,
            peers_max: 2048,
            preauth_bytes_max: 16 * 1024,
            preauth_timeout: Duration::from_secs(3),
            idle_timeout: Duration::from_secs(12),
            write_stall_timeout: Duration::from_secs(12),
            frame_bytes_max: 16 * 1024 * 1024,
            message_bytes_max: 8 * 1024 * 1024,
            outbound_bytes_max: 64 * 1024 * 1024,
            inbound_bytes_max: 64 * 1024 * 1024,
            redial_pause_min: Duration::from_millis(100),
            redial_pause_max: Duration::from_secs(5),
        }
    }
}

/// Upper bound of the bytes that ractor_cluster adds to a message in a frame.
const FRAME_OVERHEAD_MAX: usize = 1024;

impl LinkLimits {
    pub(super) fn check(&self) -> Result<(), LinkError> {
        let refuse = |key, problem: &str| Err(LinkError::Limit { key, problem: problem.to_owned() });
        if self.message_bytes_max + FRAME_OVERHEAD_MAX > self.frame_bytes_max {
            return refuse("message_bytes_max", "a message must fit into a frame of frame_bytes_max");
        }
        if self.outbound_bytes_max < self.message_bytes_max || self.inbound_bytes_max < self.message_bytes_max {
            return refuse("message_bytes_max", "it is larger than outbound_bytes_max or inbound_bytes_max");
        }
        if self.handshakes_max == 0 || self.peers_max == 0 {
            return refuse("peers_max", "it and handshakes_max must be at least 1");
        }
        if self.redial_pause_min.is_zero() || self.redial_pause_min > self.redial_pause_max {
            return refuse("redial_pause_min", "it must be above 0 and not above redial_pause_max");
        }
        Ok(())
    }
}
