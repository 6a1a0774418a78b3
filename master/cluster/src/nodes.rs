//! The nodes of the cluster as clients see them. Gossip reports which nodes exist, and connections show which workers
//! are active.
//!
//! Departed nodes stay listed for a while, in memory only: a restarted master does not know them.

use crate::conflicts::ConflictingMaster;
use crate::leadership::{Lead, Leadership};
use parking_lot::Mutex;
use quipu_api::detail::{NODES_REPORTED_MAX, StorageFaultView};
use quipu_api::service::{BreakerState, Code, NodeState, NodeView, ServiceError};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::host::HostLoad;
use quipu_net::wire::Hello;
use quipu_node::config::LimitsConfig;
use quipu_spec::ids::{NodeId, Role};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Weight of the newest shard in a worker's measured rate.
const RATE_WEIGHT: f64 = 0.2;
/// The maximum number of listed nodes. When the list is full, the node that departed first is removed.
const NODES_MAX: usize = 10_000;
const STORAGE_NOTE: &str = "it cannot use some shared storage, and gets only other shards; see `quipu status`";

#[derive(Clone, Debug)]
pub struct GossipNode {
    pub id: NodeId,
    pub role: Role,
    pub slots: u32,
    pub zone: String,
    pub version: String,
    pub gossip: String,
}

#[derive(Debug)]
pub struct NodeTable {
    shard_us: AtomicU64,
    nodes: Mutex<BTreeMap<NodeId, NodeView>>,
    /// How long a departed node stays listed, in milliseconds.
    gone_ms: u64,
    conflicts: Mutex<Vec<ConflictingMaster>>,
    storage_faults: Mutex<Vec<StorageFaultView>>,
    /// This master's id, and its view of the leadership.
    led: OnceLock<(NodeId, Leadership)>,
}

impl Default for NodeTable {
    fn default() -> Self {
        Self::new(LimitsConfig::default().nodes_gone_ms)
    }
}

fn set_state(node: &mut NodeView, state: NodeState) {
    if node.state != state {
        (node.state, node.since_ms) = (state, unix_ms());
    }
}

impl NodeTable {
    pub fn new(gone_ms: u64) -> Self {
        Self {
            nodes: Mutex::default(),
            gone_ms,
            conflicts: Mutex::default(),
            storage_faults: Mutex::default(),
            shard_us: AtomicU64::new(0),
            led: OnceLock::new(),
        }
    }

    /// Starts tracking `leadership`, so that the leader is marked in the list.
    pub fn follow(&self, me: NodeId, leadership: Leadership) {
        // Ignore a second call, which would set the same value.
        let _ = self.led.set((me, leadership));
    }

    /// Returns whether this master can reach a leader. A single master always can.
    pub(crate) fn has_leader(&self) -> bool {
        self.led.get().is_none() || self.leader().is_some()
    }

    fn leader(&self) -> Option<NodeId> {
        let (me, leadership) = self.led.get()?;
        match leadership.now() {
            Lead::Here { .. } => Some(me.clone()),
            Lead::Elsewhere(leader) => Some(leader.node_id),
            Lead::Unknown => None,
        }
    }

    pub fn all(&self) -> Vec<NodeView> {
        self.all_at(unix_ms())
    }

    /// Returns the nodes at `now_ms`, after forgetting those that departed more than `gone_ms` ago.
    fn all_at(&self, now_ms: u64) -> Vec<NodeView> {
        let (leader, mut nodes) = (self.leader(), self.nodes.lock());
        nodes.retain(|_, node| !node.state.is_gone() || now_ms.saturating_sub(node.since_ms) < self.gone_ms);
        let faults = self.storage_faults();
        let shown = |node: &NodeView| {
            // Any client may list nodes, so the note about a node's storage fault does not reveal the faulty path.
            let has_fault = faults.iter().any(|fault| fault.node_id == node.id);
            let note = node.note.clone().or_else(|| has_fault.then(|| STORAGE_NOTE.to_owned()));
            // An idle worker is shown with a rate of zero.
            let rows_per_s = if node.leased > 0 { node.rows_per_s } else { 0.0 };
            NodeView { rows_per_s, note, leader: leader.as_ref() == Some(&node.id), ..node.clone() }
        };
        nodes.values().map(shown).collect()
    }

    /// Removes a departed node.
    pub fn forget(&self, id: &NodeId) -> Result<(), ServiceError> {
        let mut nodes = self.nodes.lock();
        match nodes.get(id).map(|node| node.state) {
            Some(state) if state.is_gone() => {
                nodes.remove(id);
                Ok(())
            }
            Some(state) => {
                let message = format!("node {id} is {state}, and only one that has left or was lost can be forgotten");
                Err(ServiceError::new(Code::NodeIsThere, message))
            }
            None => {
                let message = format!("there is no node {id}; `quipu node list` lists the nodes");
                Err(ServiceError::new(Code::UnknownNode, message))
            }
        }
    }

    /// Returns the masters of this cluster that lead a separate store.
    pub fn conflicts(&self) -> Vec<ConflictingMaster> {
        self.conflicts.lock().clone()
    }

    pub(crate) fn set_conflicts(&self, conflicts: Vec<ConflictingMaster>) {
        *self.conflicts.lock() = conflicts;
    }

    pub fn storage_faults(&self) -> Vec<StorageFaultView> {
        self.storage_faults.lock().clone()
    }

    pub fn set_storage_faults(&self, mut faults: Vec<StorageFaultView>) {
        faults.truncate(NODES_REPORTED_MAX);
        let mut shown = self.storage_faults.lock();
        for StorageFaultView { node_id, path, problem } in faults.iter().filter(|fault| !shown.contains(fault)) {
            tracing::warn!(%node_id, path, problem, "worker cannot use shared storage, and gets no shards that need it");
        }
        *shown = faults;
    }

    pub(crate) fn is_connected(&self, id: &NodeId) -> bool {
        self.nodes.lock().get(id).is_some_and(|node| matches!(node.state, NodeState::Up | NodeState::Draining))
    }

    /// Returns the term in which this master leads, if it does.
    pub fn term(&self) -> Option<u64> {
        self.led.get().map_or(Some(0), |(_, leadership)| leadership.term())
    }

    /// Returns the moving average of the slot time of recent shards, in microseconds.
    pub fn shard_us(&self) -> u64 {
        self.shard_us.load(Ordering::Relaxed)
    }

    /// Returns whether any worker is connected and not draining.
    pub fn has_worker(&self) -> bool {
        self.nodes.lock().values().any(|node| node.role == Role::Worker && node.state == NodeState::Up)
    }

    fn change(&self, id: &NodeId, change: impl FnOnce(&mut NodeView)) {
        let mut nodes = self.nodes.lock();
        if !nodes.contains_key(id) && nodes.len() >= NODES_MAX {
            let gone = nodes.values().filter(|node| node.state.is_gone()).min_by_key(|node| node.since_ms);
            match gone.map(|node| node.id.clone()) {
                Some(first) => drop(nodes.remove(&first)),
                None => return,
            }
        }
        let node = nodes.entry(id.clone()).or_insert_with(|| NodeView {
            id: id.clone(),
            role: Role::Worker,
            state: NodeState::Known,
            since_ms: unix_ms(),
            slots: 0,
            leased: 0,
            zone: String::new(),
            version: String::new(),
            gossip: None,
            rows_per_s: 0.0,
            shards_done: 0,
            note: None,
            leader: false,
            breaker: BreakerState::Closed,
            cpu_pressure: None,
            memory_pressure: None,
            memory_available_bytes: None,
        });
        change(node);
    }

    /// Records a node that gossip has discovered. A master then counts as up; a worker is up only once it has
    /// connected.
    pub fn gossiped(&self, seen: &GossipNode) {
        self.change(&seen.id, |node| {
            node.role = seen.role;
            node.slots = seen.slots;
            node.zone.clone_from(&seen.zone);
            node.version.clone_from(&seen.version);
            node.gossip = Some(seen.gossip.clone());
            if seen.role == Role::Master {
                set_state(node, NodeState::Up);
            } else if node.state.is_gone() {
                set_state(node, NodeState::Known);
            }
        });
    }

    /// Records that gossip reports a node as lost or departed. A worker whose link is open stays up.
    pub fn gossiped_down(&self, id: &NodeId, has_left: bool) {
        let gone = if has_left { NodeState::Left } else { NodeState::Lost };
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.get_mut(id)
            && (node.role == Role::Master || node.state == NodeState::Known)
        {
            set_state(node, gone);
        }
    }

    pub fn joined(&self, hello: &Hello) {
        self.change(&hello.node_id, |node| {
            node.role = Role::Worker;
            set_state(node, NodeState::Up);
            node.slots = hello.slots;
            node.zone.clone_from(&hello.zone);
            node.version.clone_from(&hello.version);
            node.leased = 0;
            node.note = None;
            node.breaker = BreakerState::Closed;
        });
    }

    pub fn host(&self, id: &NodeId, host: &HostLoad) {
        self.change(id, |node| {
            node.cpu_pressure = Some(host.cpu_pressure);
            node.memory_pressure = Some(host.memory_pressure);
            node.memory_available_bytes = host.memory_available_bytes;
        });
    }

    pub fn breaker(&self, id: &NodeId, state: BreakerState, open_ms: u64) {
        self.change(id, |node| {
            node.breaker = state;
            node.note = match state {
                BreakerState::Closed => None,
                BreakerState::Open => Some(format!("its attempts keep failing: it is quarantined for {open_ms} ms")),
                BreakerState::HalfOpen => Some("its attempts kept failing: it is tried with one shard".into()),
            };
        });
    }

    /// Notes that a worker was refused because it has another version.
    pub fn refused(&self, hello: &Hello, reason: &str) {
        self.change(&hello.node_id, |node| {
            set_state(node, NodeState::Known);
            node.slots = hello.slots;
            node.zone.clone_from(&hello.zone);
            node.version.clone_from(&hello.version);
            node.note = Some(reason.to_owned());
        });
    }

    /// Notes that a second worker has connected with this node id.
    pub fn contested(&self, id: &NodeId) {
        let note = "a second worker has the same --node-id, and waits until this one has gone";
        self.change(id, |node| node.note = Some(note.to_owned()));
    }

    pub fn revoked(&self, id: &NodeId) {
        self.change(id, |node| node.note = Some("it was revoked".to_owned()));
    }

    pub fn draining(&self, id: &NodeId) {
        self.change(id, |node| set_state(node, NodeState::Draining));
    }

    /// Notes that a worker's link is closed. `next` is [`NodeState::Left`] or [`NodeState::Lost`], or
    /// [`NodeState::Known`] if its process has a newer link.
    pub fn unlinked(&self, id: &NodeId, next: NodeState) {
        self.change(id, |node| {
            set_state(node, next);
            node.leased = 0;
            (node.breaker, node.note) = (BreakerState::Closed, None);
            (node.cpu_pressure, node.memory_pressure, node.memory_available_bytes) = (None, None, None);
        });
    }

    /// Marks all workers as disconnected, because their links ended with the dispatcher. Live workers reconnect to the
    /// next dispatcher, possibly on another master; dead workers must not be listed as up when this master leads again.
    pub fn unlink_all(&self) {
        self.set_storage_faults(Vec::new());
        let is_linked =
            |node: &&NodeView| node.role == Role::Worker && matches!(node.state, NodeState::Up | NodeState::Draining);
        let linked: Vec<NodeId> = self.nodes.lock().values().filter(is_linked).map(|node| node.id.clone()).collect();
        for id in linked {
            self.unlinked(&id, NodeState::Known);
        }
    }

    pub fn leased(&self, id: &NodeId, leased: u32) {
        self.change(id, |node| node.leased = leased);
    }

    pub fn completed(&self, id: &NodeId, rows: u64, busy_us: u64) {
        let before = self.shard_us() as f64;
        self.shard_us.store((before + RATE_WEIGHT * (busy_us as f64 - before)) as u64, Ordering::Relaxed);
        self.change(id, |node| {
            node.shards_done += 1;
            let slots = f64::from(node.slots.max(1));
            let rate = rows as f64 / (busy_us.max(1) as f64 / 1e6) * slots;
            node.rows_per_s = match node.shards_done {
                1 => rate,
                _ => node.rows_per_s + RATE_WEIGHT * (rate - node.rows_per_s),
            };
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::Leader;

    fn seen(table: &NodeTable, id: &str, role: Role) -> NodeId {
        let id = NodeId::try_from(id.to_owned()).expect("a node id");
        let (zone, version, gossip) = (String::new(), String::new(), String::new());
        table.gossiped(&GossipNode { id: id.clone(), role, slots: 1, zone, version, gossip });
        id
    }

    fn states(table: &NodeTable, now_ms: u64) -> Vec<(String, NodeState)> {
        table.all_at(now_ms).into_iter().map(|node| (node.id.to_string(), node.state)).collect()
    }

    #[test]
    fn departed_node_is_listed_until_expiry() {
        let table = NodeTable::new(1_000_000);
        let (left, lost) = (seen(&table, "a", Role::Worker), seen(&table, "b", Role::Master));
        seen(&table, "c", Role::Master);
        table.gossiped_down(&left, true);
        table.gossiped_down(&lost, false);
        let now_ms = unix_ms();
        let there = ("c".to_owned(), NodeState::Up);
        let gone = [("a".to_owned(), NodeState::Left), ("b".to_owned(), NodeState::Lost)];
        assert_eq!(states(&table, now_ms), [&gone[..], std::slice::from_ref(&there)].concat());
        assert_eq!(states(&table, now_ms + 1_000_000), [there]);
    }

    #[test]
    fn node_list_marks_only_the_current_leader() {
        let table = NodeTable::default();
        let [one, other] = ["a", "b"].map(|id| seen(&table, id, Role::Master));
        let (lead, leads) = tokio::sync::watch::channel(Lead::Here { term: 1 });
        table.follow(one.clone(), Leadership::following(leads));
        let marked = || table.all().into_iter().filter(|node| node.leader).map(|node| node.id).collect::<Vec<_>>();
        assert_eq!(marked(), [one]);
        lead.send_replace(Lead::Elsewhere(Leader {
            node_id: other.clone(),
            http: ([10, 0, 0, 1], 1).into(),
            rpc: None,
        }));
        assert_eq!(marked(), [other]);
        lead.send_replace(Lead::Unknown);
        assert_eq!(marked(), []);
    }

    #[test]
    fn only_departed_node_can_be_forgotten() {
        let table = NodeTable::default();
        let id = seen(&table, "a", Role::Worker);
        assert_eq!(table.forget(&id).expect_err("the node has not departed").code, "node_is_there");
        table.unlinked(&id, NodeState::Lost);
        table.forget(&id).expect("forgotten");
        assert_eq!(table.forget(&id).expect_err("the node is unknown").code, "unknown_node");
        // Late gossip does not add the node again.
        table.gossiped_down(&id, false);
        assert_eq!(table.all(), []);
    }
}
