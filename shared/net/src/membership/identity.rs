//! The identity of a node, and how gossip distinguishes its incarnations.

use quipu_spec::ids::{Generation, NodeId, Role};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use uuid::Uuid;

/// The maximum length in bytes of a node's zone and version strings. They must be short, because one message contains
/// dozens of identities.
pub const LABEL_BYTES_MAX: usize = 64;

/// The properties of a node that rarely change. Properties that change every second (load, rates, draining) are sent on
/// the link instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's name, unique in the cluster.
    pub node_id: NodeId,
    /// The node's generation, which must increase on every start under the same name.
    pub generation: Generation,
    pub role: Role,
    /// The address at which a master listens for workers.
    pub rpc: Option<SocketAddr>,
    /// The address at which a master serves clients.
    pub http: Option<SocketAddr>,
    /// The id of the store for which this master is the leader. Masters of different stores know nothing of each
    /// other's jobs.
    pub store: Option<Uuid>,
    /// The number of executors; 0 for a master.
    pub slots: u32,
    /// The failure domain, for display and placement; at most [`LABEL_BYTES_MAX`] bytes.
    pub zone: String,
    /// Version of the product; at most [`LABEL_BYTES_MAX`] bytes.
    pub version: String,
    /// A UUID that is new for each start of the node's process.
    pub boot_id: Uuid,
    /// The Raft address of a master that replicates its log.
    pub log: Option<LogAddress>,
    /// The term in which this master is the leader of its replicated log. Only the claim with the highest term is
    /// valid, since a deposed leader may not know yet that it was replaced.
    pub leads: Option<u64>,
}

impl Identity {
    /// Whether this node is a master that claims to lead. A master without replication always claims to lead.
    pub(super) fn is_leader(&self) -> bool {
        self.role == Role::Master && (self.leads.is_some() || self.log.is_none())
    }
}

/// A master's member id and address in its replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogAddress {
    /// The master's Raft member id, which is tied to its data directory.
    pub member: u64,
    pub address: SocketAddr,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub identity: Identity,
    /// The member's gossip address.
    pub gossip: SocketAddr,
}

impl Member {
    pub fn id(&self) -> &NodeId {
        &self.identity.node_id
    }

    /// Returns whether `self` and `other` describe the same run of a process: the same boot id and generation.
    pub(crate) fn is_same_incarnation(&self, other: &Self) -> bool {
        self.identity.boot_id == other.identity.boot_id && self.identity.generation == other.identity.generation
    }
}

/// A member as stored in foca's list, which is keyed by gossip address. If two members have the same address, the newer
/// identity replaces the older.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Peer {
    pub(super) member: Member,
    /// The number of times that this incarnation announced a change, or rejoined after being wrongly declared down.
    /// foca never revives an identity that is down, so rejoining needs a new identity.
    pub(super) renewal: u32,
    /// Set before a node leaves, so that other members can distinguish a graceful leave from a failure.
    pub(super) leaving: bool,
}

impl Peer {
    pub(super) fn new(member: Member) -> Self {
        Self { member, renewal: 0, leaving: false }
    }

    /// Returns a sort key for the successive identities of one node name or address. The identity with the highest key
    /// is the current one.
    pub(super) fn age(&self) -> (Generation, u32, Uuid) {
        (self.member.identity.generation, self.renewal, self.member.identity.boot_id)
    }
}

impl foca::Identity for Peer {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        let renewal = self.renewal.checked_add(1)?;
        // A node that is leaving does not renew its identity when others declare it down.
        (!self.leaving).then(|| Self { renewal, ..self.clone() })
    }

    fn addr(&self) -> SocketAddr {
        self.member.gossip
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.age() > adversary.age()
    }
}
