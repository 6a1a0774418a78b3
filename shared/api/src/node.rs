//! Nodes and masters as clients see and change them.

use quipu_spec::ids::{NodeId, Role};
use quipu_spec::scheduling::BreakerState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// State of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// Seen in gossip, not (yet) connected.
    Known,
    /// Connected and schedulable.
    Up,
    /// Finishing its running shards.
    Draining,
    /// Left gracefully: a worker after draining, a master after stopping.
    Left,
    /// Disappeared without leaving gracefully.
    Lost,
}

quipu_spec::named!(NodeState {
    Known = "known",
    Up = "up",
    Draining = "draining",
    Left = "left",
    Lost = "lost",
});

impl NodeState {
    /// Returns whether the node has left or was lost. Such a node stays listed for a while.
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Left | Self::Lost)
    }
}

/// One of the masters that share a job log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MasterView {
    /// The master's node id.
    pub id: String,
    /// The address at which other masters reach this one.
    pub address: Option<String>,
    /// Whether this master is the leader.
    pub leader: bool,
    /// Whether this master votes. A joining master becomes a voter once it has caught up.
    pub votes: bool,
    /// Whether this master is reachable. An unreachable master remains a member until it is removed.
    pub up: bool,
    /// The number of log entries that this master still lacks, as far as the leader knows.
    pub behind: Option<u64>,
    /// The number of outputs and uploads that this master still lacks.
    #[serde(default)]
    pub missing: Option<u64>,
    /// The version that this master runs.
    #[serde(default)]
    pub version: Option<String>,
    /// Why this master should not lead.
    #[serde(default)]
    pub trouble: Option<String>,
}

impl MasterView {
    /// Returns a warning for an operator if this master is unreachable or should not lead.
    pub fn warning(&self) -> Option<String> {
        let id = &self.id;
        match &self.trouble {
            _ if !self.up => {
                Some(format!("master {id} is unreachable: start it, or another one with `--join --replace {id}`"))
            }
            reason => reason.as_ref().map(|reason| format!("master {id}: {reason}")),
        }
    }
}

/// A change to a member of a replicated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChange {
    Add,
    Remove,
    Lead,
}

impl MasterChange {
    pub const ALL: [Self; 2] = [Self::Remove, Self::Lead];

    pub fn name(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Remove => "remove",
            Self::Lead => "lead",
        }
    }
}

/// A node as clients see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// The node's id.
    pub id: NodeId,
    /// The node's role.
    pub role: Role,
    /// The node's state.
    pub state: NodeState,
    /// Unix time at which the node entered its state.
    #[serde(default)]
    pub since_ms: u64,
    /// The number of shards that the node can run concurrently.
    pub slots: u32,
    /// The number of attempts that the node is running or has queued.
    pub leased: u32,
    /// The node's zone.
    pub zone: String,
    /// Version of the product.
    pub version: String,
    /// The node's gossip address.
    pub gossip: Option<String>,
    /// Rows per second, measured over the node's recent shards; 0 before its first shard.
    pub rows_per_s: f64,
    /// The number of shards that the node has completed.
    pub shards_done: u64,
    /// Why the node is not given shards.
    pub note: Option<String>,
    /// Whether the node is the leading master.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leader: bool,
    /// The state of the node's circuit breaker, which quarantines a worker whose attempts keep failing.
    #[serde(default)]
    pub breaker: BreakerState,
    /// Percent of time in which tasks on the node's host waited for CPU.
    #[serde(default)]
    pub cpu_pressure: Option<u8>,
    /// Percent of time in which tasks on the node's host waited for memory.
    #[serde(default)]
    pub memory_pressure: Option<u8>,
    /// Bytes of memory available on the node's host.
    #[serde(default)]
    pub memory_available_bytes: Option<u64>,
}
