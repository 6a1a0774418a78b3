//! Chooses which master a worker takes leases from (*serves*), when it is linked to several masters.
//!
//! This module is pure: links and times are arguments. Only a leader is served, and among the masters of one store the
//! one with the highest term, because a deposed leader may not know it yet. A worker stays with the store that it has
//! served: it holds that store's shards, and a master of another store may have joined by accident. When its master
//! disconnects, the worker waits for a master of the same store. It switches immediately to a master that replaces the
//! old one at its address, and to any master after a timeout.

use quipu_net::link::{LinkedMaster, PeerId};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Serve(PeerId),
    /// Only masters with other stores are linked. Wait until this time for a master with the worker's previous store to
    /// return.
    WaitUntil(Instant),
    NoMaster,
}

#[derive(Debug)]
pub(crate) struct MasterSelector {
    /// How long to wait for a master with the worker's previous store before switching to another store.
    time_limit: Duration,
    served: Option<LinkedMaster>,
    left_at: Option<Instant>,
}

impl MasterSelector {
    pub(crate) fn new(time_limit: Duration) -> Self {
        Self { time_limit, served: None, left_at: None }
    }

    /// Returns the worker's current master, or its last master if it has none now.
    pub(crate) fn served(&self) -> Option<LinkedMaster> {
        self.served
    }

    pub(crate) fn serves(&mut self, master: LinkedMaster) {
        (self.served, self.left_at) = (Some(master), None);
    }

    pub(crate) fn lost(&mut self, now: Instant) {
        self.left_at = Some(now);
    }

    /// Returns whether the worker's current master is deposed: another master of the same store leads in a later term.
    pub(crate) fn is_deposed(&self, linked: &BTreeMap<PeerId, LinkedMaster>) -> bool {
        self.served.is_some_and(|served| {
            linked.values().any(|master| master.store == served.store && master.leads > served.leads)
        })
    }

    /// Chooses one of the linked masters, for a worker that has no current master.
    pub(crate) fn choose(&self, now: Instant, linked: &BTreeMap<PeerId, LinkedMaster>) -> Choice {
        let leading = |wanted: &dyn Fn(&LinkedMaster) -> bool| {
            let leaders = linked.iter().filter(|(_, master)| master.leads.is_some() && wanted(master));
            leaders.max_by_key(|(peer, master)| (master.leads, Reverse(**peer))).map(|(peer, _)| *peer)
        };
        let Some(served) = self.served else { return leading(&|_| true).map_or(Choice::NoMaster, Choice::Serve) };
        // An unreplicated master reports term 0 and cannot be stale, even if its store was replicated before.
        let is_current = |master: &LinkedMaster| master.leads >= served.leads || master.leads == Some(0);
        let own = leading(&|master| master.store == served.store && is_current(master))
            .or_else(|| leading(&|master| master.store != served.store && master.address == served.address));
        let deadline = self.left_at.map_or(now, |left_at| left_at + self.time_limit);
        match (own, leading(&|master| master.store != served.store)) {
            (Some(own), _) => Choice::Serve(own),
            (None, Some(other)) if now >= deadline => Choice::Serve(other),
            (None, Some(_)) => Choice::WaitUntil(deadline),
            (None, None) => Choice::NoMaster,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;
    use uuid::Uuid;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn master(store: u128, port: u16) -> LinkedMaster {
        replicated_master(store, port, Some(0))
    }

    fn replicated_master(store: u128, port: u16, leads: Option<u64>) -> LinkedMaster {
        LinkedMaster { store: Uuid::from_u128(store), leads, address: SocketAddr::from(([10, 0, 0, 1], port)) }
    }

    #[test]
    fn worker_waits_for_a_master_with_the_same_store_until_a_timeout() {
        let begun = Instant::now();
        let mut selector = MasterSelector::new(TIMEOUT);
        let stranger = (PeerId(1), master(2, 9));
        assert_eq!(selector.choose(begun, &BTreeMap::new()), Choice::NoMaster);
        assert_eq!(
            selector.choose(begun, &[stranger].into()),
            Choice::Serve(PeerId(1)),
            "the worker has served no master"
        );

        selector.serves(master(1, 1));
        selector.lost(begun);
        assert_eq!(selector.choose(begun, &[stranger].into()), Choice::WaitUntil(begun + TIMEOUT));
        let back_elsewhere = (PeerId(2), master(1, 5));
        assert_eq!(selector.choose(begun, &[stranger, back_elsewhere].into()), Choice::Serve(PeerId(2)));
        assert_eq!(selector.choose(begun + TIMEOUT, &[stranger].into()), Choice::Serve(PeerId(1)));
    }

    #[test]
    fn master_with_a_new_store_at_the_same_address_is_chosen_at_once() {
        let begun = Instant::now();
        let mut selector = MasterSelector::new(TIMEOUT);
        selector.serves(master(1, 1));
        selector.lost(begun);
        let linked = [(PeerId(1), master(2, 9)), (PeerId(2), master(3, 1))].into();
        assert_eq!(selector.choose(begun, &linked), Choice::Serve(PeerId(2)));
    }

    #[test]
    fn only_the_leader_with_the_highest_term_is_chosen() {
        let begun = Instant::now();
        let mut selector = MasterSelector::new(TIMEOUT);
        let [follower, deposed, leader] = [(1, None), (2, Some(5)), (3, Some(6))]
            .map(|(port, leads)| (PeerId(port), replicated_master(1, port as u16, leads)));
        assert_eq!(selector.choose(begun, &[follower].into()), Choice::NoMaster);
        assert_eq!(selector.choose(begun, &[follower, deposed, leader].into()), Choice::Serve(PeerId(3)));

        selector.serves(deposed.1);
        assert!(!selector.is_deposed(&[follower, deposed].into()));
        assert!(selector.is_deposed(&[follower, deposed, leader].into()));

        // The worker never returns to a deposed leader, however long the new one is unreachable.
        selector.serves(leader.1);
        selector.lost(begun);
        assert_eq!(selector.choose(begun + 2 * TIMEOUT, &[follower, deposed].into()), Choice::NoMaster);
        let elected = (PeerId(9), replicated_master(1, 1, Some(7)));
        assert_eq!(selector.choose(begun, &[elected, deposed].into()), Choice::Serve(PeerId(9)));
    }

    #[test]
    fn unreplicated_master_is_chosen_although_it_has_no_term() {
        let begun = Instant::now();
        let mut selector = MasterSelector::new(TIMEOUT);
        selector.serves(replicated_master(1, 1, Some(6)));
        selector.lost(begun);
        assert_eq!(selector.choose(begun, &[(PeerId(2), master(1, 2))].into()), Choice::Serve(PeerId(2)));
        assert!(
            !MasterSelector { served: Some(master(1, 2)), ..selector }.is_deposed(&[(PeerId(2), master(1, 2))].into())
        );
    }
}
