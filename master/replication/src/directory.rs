//! The addresses of the other masters, as learned from gossip.

use crate::raft::MemberId;
use openraft::BasicNode;
use parking_lot::Mutex;
use quipu_master_cluster::leadership::Leader;
use quipu_net::membership::{GossipHandle, LogAddress, Member, MemberEvent, Membership};
use quipu_spec::ids::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// A replicating master, as gossip last reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownMaster {
    pub node_id: NodeId,
    /// The address of the master's replication port.
    pub address: SocketAddr,
    pub http: Option<SocketAddr>,
    pub rpc: Option<SocketAddr>,
    /// The term in which the master claims to lead.
    pub leads: Option<u64>,
}

impl KnownMaster {
    pub fn leader(&self) -> Option<Leader> {
        Some(Leader { node_id: self.node_id.clone(), http: self.http?, rpc: self.rpc })
    }
}

#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<BTreeMap<MemberId, KnownMaster>>>);

impl Directory {
    /// Updates the directory from gossip, until gossip ends.
    pub async fn follow(self, gossip: GossipHandle) {
        let on_event = |event| match event {
            None => self.0.lock().values_mut().for_each(|known| known.leads = None),
            Some(
                MemberEvent::Up(member) | MemberEvent::NewGeneration { member, .. } | MemberEvent::Changed(member),
            ) => {
                self.add(&member);
            }
            // Keep the master's addresses: gossip is only a hint, and Raft may still reach it.
            Some(MemberEvent::Down(member, _)) => {
                self.0
                    .lock()
                    .values_mut()
                    .filter(|known| known.node_id == *member.id())
                    .for_each(|known| known.leads = None);
                // If the departed node was a refused clone of another master, restore that master's entry, which the
                // clone had overwritten.
                let id_of = |master: &Member| master.identity.log.map(|log| log.member);
                gossip.members().iter().filter(|live| id_of(live) == id_of(&member)).for_each(|live| self.add(live));
            }
            Some(MemberEvent::ClockSkew { .. } | MemberEvent::Stranger { .. }) => {}
        };
        gossip.follow(on_event).await;
    }

    pub(super) fn add(&self, found: &Member) {
        let facts = &found.identity;
        let Some(LogAddress { member, address }) = facts.log else { return };
        let known = KnownMaster {
            node_id: facts.node_id.clone(),
            address,
            http: facts.http,
            rpc: facts.rpc,
            leads: facts.leads,
        };
        let mut masters = self.0.lock();
        // A node with a new data directory is a new member, so drop its old entry.
        masters.retain(|other, known| *other == member || known.node_id != facts.node_id);
        masters.insert(member, known);
    }

    pub fn get(&self, member: MemberId) -> Option<KnownMaster> {
        self.0.lock().get(&member).cloned()
    }

    /// Returns the master that claims to lead in the highest term.
    pub fn leading(&self) -> Option<(MemberId, KnownMaster)> {
        let masters = self.0.lock();
        let leading = masters.iter().filter(|(_, known)| known.leads.is_some()).max_by_key(|(_, known)| known.leads);
        leading.map(|(member, known)| (*member, known.clone()))
    }
}

/// The separator between a master's name and its address in the log.
const AT: &str = " at ";

/// Returns a master's entry in the Raft membership. The entry is shown to users, and supplies the master's address
/// until gossip knows it.
pub(crate) fn entry(node_id: &NodeId, address: SocketAddr) -> BasicNode {
    BasicNode::new(format!("{node_id}{AT}{address}"))
}

/// Parses the name and the address of an [`entry`].
pub(crate) fn read_entry(node: &BasicNode) -> Option<(&str, SocketAddr)> {
    let (name, address) = node.addr.rsplit_once(AT)?;
    Some((name, address.parse().ok()?))
}
