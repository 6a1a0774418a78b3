//! What the gossip driver reports: membership events and counters.

use super::identity::Member;
use super::seal::SealStats;
use quipu_spec::ids::NodeId;
use std::net::SocketAddr;

#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "few are alive at a time")]
pub enum MemberEvent {
    Up(Member),
    Down(Member, DownReason),
    /// A node restarted before its failure was detected. The work of its previous incarnation is lost.
    NewGeneration {
        member: Member,
        previous: Member,
    },
    /// A member announced a change to its identity, for example that it is now the leader.
    Changed(Member),
    /// An authentic datagram was refused for its timestamp: the sender's clock or ours is wrong, or an old datagram was
    /// replayed.
    ClockSkew {
        /// The sender's node id, if the datagram contains it.
        node: Option<NodeId>,
        from: SocketAddr,
        /// The sender's clock minus ours.
        skew_ms: i64,
    },
    /// A node outside this cluster sent gossip.
    Stranger {
        from: SocketAddr,
        /// The sender's cluster id, which is known only if the sender has the same secret as this node.
        cluster_id: Option<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DownReason {
    Left,
    Failed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DriverStats {
    pub seal: SealStats,
    /// Authentic messages that the protocol refused.
    pub refused_messages: u64,
    /// The number of times that this node rejoined after it was wrongly declared down.
    pub renewals: u64,
    pub pauses: u64,
    pub clock_skews: u64,
}

/// Counts of the other members by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberCounts {
    pub alive: u64,
    pub suspect: u64,
    /// The number of members that have left or failed, and are still remembered.
    pub down: u64,
}
