//! What a link reports to its owner: events, errors and counters.

use crate::trust::{JoinedWorker, NodeName};
use std::fmt;
use std::net::SocketAddr;
use uuid::Uuid;

/// Identifies one connection to a peer. Ids count from 1 in each process, and a peer that reconnects gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A master at the other end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkedMaster {
    /// The id of the master's store.
    pub store: Uuid,
    /// The term in which the master is the leader, or `None` if it is not the leader. The link closes when this value
    /// changes.
    pub leads: Option<u64>,
    /// The address that was dialed.
    pub address: SocketAddr,
}

/// An event of a link. For each peer: `Connected`, then its frames in the order of sending, then `Disconnected`.
#[derive(Debug)]
pub enum LinkEvent<In> {
    Connected {
        peer: PeerId,
        node_name: NodeName,
        /// The identity in the peer's certificate, if the peer is a worker that joined with a token.
        joined: Option<JoinedWorker>,
        /// The master's status, if the peer is a master that this node dialed.
        master: Option<LinkedMaster>,
    },
    Frame {
        peer: PeerId,
        message: In,
    },
    /// The peer has disconnected. Frames in flight may be lost, and no frame from this peer follows this event.
    Disconnected {
        peer: PeerId,
        /// Whether a newer connection from the same process replaced this one, which shows that the peer is alive.
        is_replaced: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    #[error("peer {0} is not connected")]
    NotConnected(PeerId),
    /// The message is larger than allowed; the link is not affected.
    #[error("a message of {bytes} bytes is larger than the link's limit of {max} bytes")]
    TooLarge { bytes: usize, max: usize },
    /// The peer's outbound queue is full, because the peer reads messages more slowly than they are sent.
    #[error("{queued_bytes} bytes wait for peer {peer} already")]
    QueueFull { peer: PeerId, queued_bytes: usize },
    /// The message can't be encoded, which indicates a bug.
    #[error("a message can't be encoded")]
    Unencodable,
}

/// Counters since the link's start, and its present state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStats {
    pub peers: usize,
    /// Bytes of messages that are queued for all peers and not yet written.
    pub outbound_bytes: usize,
    pub frames_sent: u64,
    pub frames_received: u64,
    /// Bytes of messages sent, excluding TLS and framing.
    pub bytes_sent: u64,
    /// Bytes of messages received, excluding TLS and framing.
    pub bytes_received: u64,
    /// Messages that were refused because the peer's outbound queue was full.
    pub frames_refused: u64,
    pub frames_undecodable: u64,
    /// Messages that were dropped because their session had ended or was not authenticated.
    pub frames_stale: u64,
    pub handshakes_failed: u64,
    /// Handshakes that were aborted to admit newer handshakes.
    pub handshakes_evicted: u64,
    /// Sessions that were closed because the peer announced a name other than the name in its certificate.
    pub impostors: u64,
}
