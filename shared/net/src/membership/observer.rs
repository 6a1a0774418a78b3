//! Bounds the gossip group, so that a node's traffic does not grow with the cluster.
//!
//! In SWIM every member learns of every other, so starting n nodes spreads n² updates. Workers only need to know the
//! masters. Once the group has [`GROUP_SIZE`] members, a further worker becomes an observer: it does not join, and asks
//! for the list of masters only while it has no leader. The leader learns of an observer when the observer connects
//! over the link.

use super::identity::Peer;
use quipu_spec::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum size of the gossip group. Each seed admits workers until it knows this many members; masters always join.
pub(super) const GROUP_SIZE: usize = 64;
/// How long an admitted worker counts towards the group's size while it has not appeared in the member list.
const RESERVATION: Duration = Duration::from_secs(10);
/// While an observer is searching for a leader, it forgets a master that no answer has listed for this long.
const MASTER_TIMEOUT: Duration = Duration::from_secs(3);

/// The list of masters that a member sends to a worker. It is appended to the answer to a join request, so that older
/// releases, which have no observers, ignore it.
#[derive(Serialize, Deserialize)]
pub(super) struct ObservedMasters {
    pub(super) is_group_full: bool,
    pub(super) masters: Vec<Peer>,
}

/// The gossip addresses of the workers that this member has admitted recently, with the time of each admission.
#[derive(Default)]
pub(super) struct Reservations(BTreeMap<SocketAddr, Duration>);

impl Reservations {
    /// Returns whether the worker at `address` may join a group of `members`, and reserves its membership if so.
    pub(super) fn admit(&mut self, now: Duration, address: SocketAddr, mut members: BTreeSet<SocketAddr>) -> bool {
        self.0.retain(|_, admitted| now.saturating_sub(*admitted) < RESERVATION);
        members.extend(self.0.keys());
        let is_admitted = members.len() < GROUP_SIZE || members.contains(&address);
        if is_admitted {
            self.0.insert(address, now);
        }
        is_admitted
    }
}

/// The masters that an observer knows, each with the last time that an answer listed it.
#[derive(Default)]
pub(super) struct Observer(BTreeMap<NodeId, (Peer, Duration)>);

impl Observer {
    pub(super) fn masters(&self) -> impl Iterator<Item = &Peer> {
        self.0.values().map(|(peer, _)| peer)
    }

    pub(super) fn knows_leader(&self) -> bool {
        self.masters().any(|peer| peer.member.identity.is_leader())
    }

    pub(super) fn record(&mut self, now: Duration, masters: Vec<Peer>) {
        for peer in masters {
            if self.0.get(peer.member.id()).is_none_or(|(known, _)| known.age() <= peer.age()) {
                self.0.insert(peer.member.id().clone(), (peer, now));
            }
        }
    }

    /// Restarts the expiry timeout of every known master. The observer requested no lists of masters before `now`, so
    /// the old times say nothing about failures.
    pub(super) fn start_search(&mut self, now: Duration) {
        self.0.values_mut().for_each(|(_, listed)| *listed = now);
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|_, (_, listed)| now.saturating_sub(*listed) < MASTER_TIMEOUT);
    }
}
