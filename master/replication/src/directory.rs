//! The addresses of the other masters, as learned from gossip.

use crate::raft::MemberId;
use openraft::BasicNode;
use quipu_master_core::leadership::Leader;
use quipu_net::membership::{GossipHandle, LogAddress, Member, MemberEvent, Membership};
use quipu_spec::ids::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A master that shares its log as gossip knew it last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownMaster {
    pub node_id: NodeId,
    /// Where it talks with the others.
    pub address: SocketAddr,
    pub http: Option<SocketAddr>,
    pub rpc: Option<SocketAddr>,
    /// The term in which it says that it leads.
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
    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, KnownMaster>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows gossip until that ends.
    pub async fn follow(self, gossip: GossipHandle) {
        let told = |event| match event {
            None => self.lock().values_mut().for_each(|known| known.leads = None),
            Some(
                MemberEvent::Up(member) | MemberEvent::NewGeneration { member, .. } | MemberEvent::Changed(member),
            ) => {
                self.add(&member);
            }
            // Its addresses stay: gossip is a hint, and the log may well reach it.
            Some(MemberEvent::Down(member, _)) => {
                self.lock()
                    .values_mut()
                    .filter(|known| known.node_id == *member.id())
                    .for_each(|known| known.leads = None);
                // A refused clone had displaced its original.
                let id_of = |master: &Member| master.identity.log.map(|log| log.member);
                gossip.members().iter().filter(|live| id_of(live) == id_of(&member)).for_each(|live| self.add(live));
            }
            Some(MemberEvent::ClockSkew { .. } | MemberEvent::Stranger { .. }) => {}
        };
        gossip.follow(told).await;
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
        let mut masters = self.lock();
        // Whoever has another data folder now is another member.
        masters.retain(|other, known| *other == member || known.node_id != facts.node_id);
        masters.insert(member, known);
    }

    pub fn get(&self, member: MemberId) -> Option<KnownMaster> {
        self.lock().get(&member).cloned()
    }

    /// Who says that it leads, in the highest term.
    pub fn leading(&self) -> Option<(MemberId, KnownMaster)> {
        let masters = self.lock();
        let leading = masters.iter().filter(|(_, known)| known.leads.is_some()).max_by_key(|(_, known)| known.leads);
        leading.map(|(member, known)| (*member, known.clone()))
    }
}

/// The separator between a master's name and its address in the log.
const AT: &str = " at ";

/// A master as the log has it: for people, and for those that gossip has not told yet.
pub fn entry(node_id: &NodeId, address: SocketAddr) -> BasicNode {
    BasicNode::new(format!("{node_id}{AT}{address}"))
}

/// The name and the address of [`entry`].
pub fn read_entry(node: &BasicNode) -> Option<(&str, SocketAddr)> {
    let (name, address) = node.addr.rsplit_once(AT)?;
    Some((name, address.parse().ok()?))
}
