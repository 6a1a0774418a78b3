//! What a link reports to its owner: events, errors and counters.

use crate::trust::{JoinedWorker, NodeName};
use std::fmt;
use std::net::SocketAddr;
use uuid::Uuid;

/// One connection of one peer, numbered from 1 in this process: a peer that reconnects gets a new one.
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
    /// The term in which the master leads, if it does. The link closes when that changes.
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
        /// The master's status, if this node dialed one.
        master: Option<LinkedMaster>,
    },
    Frame {
        peer: PeerId,
        message: In,
    },
    /// The peer is gone. Frames in flight may be lost, and none follows this event.
    Disconnected {
        peer: PeerId,
        /// Whether the same process has reconnected, which shows that it is alive.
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
    /// The peer reads messages more slowly than they are sent.
    #[error("{queued_bytes} bytes wait for peer {peer} already")]
    QueueFull { peer: PeerId, queued_bytes: usize },
    /// The message can't be encoded, which is a defect.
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
    /// Messages without a live session.
    pub frames_stale: u64,
    pub handshakes_failed: u64,
    /// Handshakes that were replaced by newer ones.
    pub handshakes_evicted: u64,
    /// Sessions that were closed because their name was not that of their certificate.
    pub impostors: u64,
}
