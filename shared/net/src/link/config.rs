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
    /// For a master: the registry of workers that join with a token. With `None`, no worker can join with a token.
    pub registry: Option<Arc<dyn WorkerRegistry>>,
    /// For a master: the status that it reports to workers that dial it. When the status changes, its links must be
    /// closed ([`MasterLink::close_all`](super::MasterLink::close_all)), so that workers reconnect and read it again.
    pub status: Arc<dyn Fn() -> MasterStatus + Send + Sync>,
    /// For a master: returns the address at which workers can dial the leader, if another master is the leader.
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

/// The store id and the leadership term that a master reports to workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MasterStatus {
    /// The id of the master's store.
    pub store: Uuid,
    /// The term in which this master is the leader, or `None` if it is not the leader. A master without replicas is the
    /// leader in term 0.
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
    /// Timeout for the TLS handshake plus the exchange of prefaces, which together need three round trips.
    pub handshake_timeout: Duration,
    /// Maximum concurrent handshakes. At the limit, a new handshake evicts the oldest, so that silent clients cannot
    /// block others.
    pub handshakes_max: usize,
    /// Maximum log lines per second about refused connections. The next line that is logged reports how many were
    /// suppressed.
    pub refusals_logged_per_s_max: u32,
    /// Maximum number of connected peers. At the limit, new peers are refused.
    pub peers_max: usize,
    /// Maximum bytes read from a peer before ractor_cluster authenticates the peer. Authentication takes about 400
    /// bytes; the remainder allows for the messages that a peer sends right afterwards.
    pub preauth_bytes_max: usize,
    /// Timeout for ractor_cluster to authenticate the peer, measured from when the stream is handed to ractor_cluster.
    pub preauth_timeout: Duration,
    /// How long a peer may be silent before the link is closed. Peers ping every 1 to 5 s.
    pub idle_timeout: Duration,
    /// How long a write may make no progress before the link is closed.
    pub write_stall_timeout: Duration,
    /// Largest inbound frame; a larger one closes the link.
    pub frame_bytes_max: usize,
    /// The maximum size of an encoded message, well below `frame_bytes_max`. `send` refuses a larger message, and the
    /// link stays open.
    pub message_bytes_max: usize,
    /// Maximum bytes queued for one peer and not yet written. `send` refuses more, because ractor_cluster's own queue
    /// is unbounded.
    pub outbound_bytes_max: usize,
    /// Maximum bytes received from one peer that `recv` has not yet returned. Above this limit, reading from the peer's
    /// socket pauses.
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
