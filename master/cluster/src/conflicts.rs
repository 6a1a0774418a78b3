//! Detects conflicting masters: masters of the same cluster that lead a different store.
//!
//! Conflicting masters share the workers but know nothing of each other's jobs. The cause is a command run on the wrong
//! machine, or a network partition. A master refuses to start if it finds a conflict, and reports a conflict that it
//! discovers later. Masters that share a store do not conflict.

use crate::leadership::Leadership;
use crate::nodes::NodeTable;
use quipu_master_store::Store;
use quipu_net::membership::{GossipHandle, Member, Membership};
use quipu_spec::ids::{NodeId, Role};
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

/// How long a master with seeds waits for one of them to answer, before it starts alone.
const SEEDS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConflictingMaster {
    pub node_id: NodeId,
    /// The master's link address, or its gossip address if it has none.
    pub address: SocketAddr,
}

impl fmt::Display for ConflictingMaster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.node_id, self.address)
    }
}

impl ConflictingMaster {
    /// Returns the warning for an operator, with the remedy.
    pub fn warning(&self) -> String {
        format!(
            "master {self} is also in this cluster, with a separate store: the two share neither jobs nor workers. \
             Stop one of them; its workers then move to the other, and its jobs stay in its data directory"
        )
    }
}

/// Returns the `members` that conflict with this master, ignoring a predecessor at this master's own address.
fn among(members: &[Member], me: &Member, store: Uuid) -> BTreeSet<ConflictingMaster> {
    let conflicts = members.iter().filter(|member| {
        let facts = &member.identity;
        facts.role == Role::Master && facts.store.is_some_and(|other| other != store) && member.gossip != me.gossip
    });
    conflicts
        .map(|member| ConflictingMaster {
            node_id: member.id().clone(),
            address: member.identity.rpc.unwrap_or(member.gossip),
        })
        .collect()
}

/// Watches gossip for masters that conflict with the leader of `store`.
pub struct ConflictWatcher {
    pub gossip: GossipHandle,
    pub store: Arc<Store>,
    /// The time within which gossip detects a dead node.
    pub verdict: Duration,
}

impl ConflictWatcher {
    fn conflicts(&self) -> BTreeSet<ConflictingMaster> {
        among(&self.gossip.members(), &self.gossip.me(), self.store.id())
    }

    /// Returns a live conflicting master, if gossip finds one through the seeds.
    pub async fn first(&self) -> Option<ConflictingMaster> {
        let mut events = self.gossip.events();
        if self.gossip.members().is_empty() {
            // If no seed answers, this is the first node.
            let _ = timeout(SEEDS_TIMEOUT, events.recv()).await;
        }
        let mut seen = self.conflicts();
        if !seen.is_empty() {
            sleep(self.verdict).await;
            let still = self.conflicts();
            seen.retain(|conflict| still.contains(conflict));
        }
        seen.pop_first()
    }

    /// Reports conflicting masters that appear or leave later, for as long as the master runs.
    pub async fn watch(self, nodes: Arc<NodeTable>, leadership: Leadership) {
        let (mut before, mut reported) = (BTreeSet::new(), BTreeSet::new());
        loop {
            // Only a leader checks for conflicts: a follower may not have adopted the other masters' store id yet.
            let now = if leadership.is_here() { self.conflicts() } else { BTreeSet::new() };
            let sure: BTreeSet<ConflictingMaster> = now.intersection(&before).cloned().collect();
            for conflict in sure.difference(&reported) {
                tracing::error!(warning = conflict.warning(), "the cluster has another master with a separate store");
            }
            for conflict in reported.difference(&sure) {
                tracing::info!(node_id = %conflict.node_id, "the master with a separate store has left");
            }
            if sure != reported {
                nodes.set_conflicts(sure.iter().cloned().collect());
            }
            (before, reported) = (now, sure);
            sleep(self.verdict).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_net::membership::Identity;
    use quipu_spec::ids::Generation;

    fn master(id: &str, port: u16, store: Option<Uuid>) -> Member {
        let identity = Identity {
            node_id: NodeId::try_from(id.to_owned()).unwrap(),
            generation: Generation(1),
            role: if store.is_some() { Role::Master } else { Role::Worker },
            rpc: None,
            http: None,
            store,
            slots: 0,
            zone: String::new(),
            version: String::new(),
            boot_id: Uuid::new_v4(),
            log: None,
            leads: None,
        };
        Member { identity, gossip: SocketAddr::from(([10, 0, 0, 1], port)) }
    }

    #[test]
    fn only_masters_with_a_different_store_are_conflicts() {
        let (own, other) = (Uuid::new_v4(), Uuid::new_v4());
        let me = master("me", 1, Some(own));
        let members = [
            master("replica", 2, Some(own)),
            master("worker", 3, None),
            master("predecessor", 1, Some(other)),
            master("stranger", 4, Some(other)),
        ];
        let conflicts: Vec<String> = among(&members, &me, own).iter().map(ToString::to_string).collect();
        assert_eq!(conflicts, ["stranger at 10.0.0.1:4"]);
    }
}
