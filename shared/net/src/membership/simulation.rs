//! Deterministic simulation of drivers on a virtual network, in virtual time. The same seed gives the same run.

use super::Now;
use super::driver::{Driver, Timing};
use super::events::{DownReason, MemberEvent};
use super::identity::{Identity, Member};
use super::observer::GROUP_SIZE;
use super::seal::Sealer;
use quipu_spec::ids::{Generation, NodeId, Role};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;
use uuid::Uuid;

const TIMING: Timing = Timing { period: Duration::from_millis(500), suspicion: Duration::from_millis(1500) };
const UNIX_MS: u64 = 1_800_000_000_000;
/// Datagrams that a socket keeps while its process is paused.
const SOCKET_DATAGRAMS_MAX: usize = 200;

struct Node {
    driver: Driver,
    clock_off_ms: i64,
    alive: bool,
    paused: bool,
    /// The time under which the node is in [`Network::timeouts`], if it runs.
    due: Option<Duration>,
    socket: VecDeque<(SocketAddr, Vec<u8>)>,
    events: Vec<(Duration, MemberEvent)>,
}

struct Network {
    now: Duration,
    rng: StdRng,
    loss: f64,
    /// The nodes that start as masters.
    masters: Vec<usize>,
    /// Each node's side of a partition. Nodes on different sides can't reach each other.
    sides: Vec<u8>,
    nodes: Vec<Node>,
    /// The next timeout and the index of each running node.
    timeouts: BTreeSet<(Duration, usize)>,
    wire: BTreeMap<(Duration, u64), (SocketAddr, usize, Vec<u8>)>,
    sent: u64,
    bytes: u64,
}

fn address(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (n / 250) as u8, (n % 250) as u8 + 1], 7400))
}

/// The inverse of [`address`].
fn index_of(node: SocketAddr) -> Option<usize> {
    let SocketAddr::V4(v4) = node else { return None };
    let [_, _, high, low] = v4.ip().octets();
    let n = usize::from(high) * 250 + usize::from(low.checked_sub(1)?);
    (address(n) == node).then_some(n)
}

fn member(n: usize, generation: u64) -> Member {
    Member {
        identity: Identity {
            node_id: NodeId::try_from(format!("worker-{n}")).unwrap(),
            generation: Generation(generation),
            role: Role::Worker,
            rpc: None,
            http: None,
            store: None,
            slots: 4,
            zone: "zone-a".into(),
            version: "0.1.0".into(),
            boot_id: Uuid::from_u128((n as u128) << 64 | u128::from(generation)),
            log: None,
            leads: None,
        },
        gossip: address(n),
    }
}

impl Network {
    /// Creates `count` nodes, which all use the first `seeds` of them as seeds.
    fn new(seed: u64, count: usize, seeds: usize) -> Self {
        Self::with_masters(seed, count, seeds, Vec::new())
    }

    fn with_masters(seed: u64, count: usize, seeds: usize, masters: Vec<usize>) -> Self {
        let mut network = Self {
            masters,
            now: Duration::ZERO,
            rng: StdRng::seed_from_u64(seed),
            loss: 0.0,
            sides: vec![0; count],
            nodes: Vec::new(),
            timeouts: BTreeSet::new(),
            wire: BTreeMap::new(),
            sent: 0,
            bytes: 0,
        };
        for n in 0..count {
            let driver = network.boot(n, 1, seeds, 0);
            network.nodes.push(Node {
                driver,
                clock_off_ms: 0,
                alive: true,
                paused: false,
                due: None,
                socket: VecDeque::new(),
                events: Vec::new(),
            });
        }
        for n in 0..count {
            network.drain(n);
        }
        network
    }

    fn boot(&mut self, n: usize, generation: u64, seeds: usize, clock_off_ms: i64) -> Driver {
        let sealer = Sealer::new(&[[7; 32]], self.rng.random());
        let now = Now { mono: self.now, unix_ms: self.unix_ms(clock_off_ms) };
        let mut me = member(n, generation);
        if self.masters.contains(&n) {
            me.identity.role = Role::Master;
        }
        let mut driver = Driver::new(now, me, TIMING, sealer, self.rng.random());
        driver.set_seeds(now, (0..seeds).map(address).collect());
        driver
    }

    fn restart(&mut self, n: usize, generation: u64, seeds: usize) {
        let off = self.nodes[n].clock_off_ms;
        self.nodes[n].driver = self.boot(n, generation, seeds, off);
        self.nodes[n].alive = true;
        self.nodes[n].socket.clear();
        self.drain(n);
    }

    fn unix_ms(&self, off_ms: i64) -> u64 {
        (UNIX_MS + self.now.as_millis() as u64).checked_add_signed(off_ms).unwrap()
    }

    fn now(&self, n: usize) -> Now {
        Now { mono: self.now, unix_ms: self.unix_ms(self.nodes[n].clock_off_ms) }
    }

    fn leave(&mut self, n: usize) {
        let now = self.now(n);
        self.nodes[n].driver.leave(now);
        self.drain(n);
        self.nodes[n].alive = false;
    }

    /// Resumes a paused node. Its timers fire before its queued datagrams are read, which is the worst order.
    fn resume(&mut self, n: usize) {
        self.nodes[n].paused = false;
        let now = self.now(n);
        self.nodes[n].driver.handle_timeout(now);
        while let Some((from, mut datagram)) = self.nodes[n].socket.pop_front() {
            self.nodes[n].driver.handle_datagram(now, from, &mut datagram);
        }
        self.drain(n);
    }

    /// Sends the pending datagrams of node `n`, and records its events and its next timeout.
    fn drain(&mut self, n: usize) {
        while let Some((to, datagram)) = self.nodes[n].driver.poll_datagram() {
            self.sent += 1;
            self.bytes += datagram.len() as u64;
            let Some(to) = index_of(to).filter(|to| *to < self.nodes.len()) else { continue };
            let lost = self.rng.random::<f64>() < self.loss || self.sides[n] != self.sides[to];
            if !lost {
                let due = self.now + Duration::from_micros(self.rng.random_range(200..1500));
                self.wire.insert((due, self.sent), (address(n), to, datagram));
            }
        }
        while let Some(event) = self.nodes[n].driver.poll_event() {
            self.nodes[n].events.push((self.now, event));
        }
        self.schedule(n);
    }

    fn schedule(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let due = if node.alive && !node.paused { Some(node.driver.next_timeout().max(self.now)) } else { None };
        if due == node.due {
            return;
        }
        if let Some(old) = std::mem::replace(&mut node.due, due) {
            self.timeouts.remove(&(old, n));
        }
        if let Some(due) = due {
            self.timeouts.insert((due, n));
        }
    }

    /// Updates the timeouts of all nodes, which a test may have changed since the last step.
    fn schedule_all(&mut self) {
        for n in 0..self.nodes.len() {
            self.schedule(n);
        }
    }

    /// Runs the next event. Returns false if there is none until `end`.
    fn step(&mut self, end: Duration) -> bool {
        let timeout = self.timeouts.first().copied();
        let arrival = self.wire.first_key_value().map(|(key, _)| *key);
        match (timeout, arrival) {
            (timeout, Some(key)) if key.0 <= end && timeout.is_none_or(|(due, _)| key.0 <= due) => {
                self.now = key.0;
                let Some((from, n, mut datagram)) = self.wire.remove(&key) else { return true };
                let now = self.now(n);
                let node = &mut self.nodes[n];
                if node.paused && node.socket.len() < SOCKET_DATAGRAMS_MAX {
                    node.socket.push_back((from, datagram));
                } else if node.alive && !node.paused {
                    node.driver.handle_datagram(now, from, &mut datagram);
                    self.drain(n);
                }
            }
            (Some((due, n)), _) if due <= end => {
                self.now = due;
                let now = self.now(n);
                self.nodes[n].driver.handle_timeout(now);
                self.drain(n);
            }
            _ => {
                self.now = end;
                return false;
            }
        }
        true
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        self.schedule_all();
        while self.step(end) {}
    }

    fn run_until(&mut self, limit: Duration, what: &str, done: impl Fn(&Self) -> bool) -> Duration {
        let (start, end) = (self.now, self.now + limit);
        self.schedule_all();
        while !done(self) {
            assert!(self.step(end), "not within {limit:?}: {what}");
        }
        self.now - start
    }

    /// Returns whether every live node sees exactly the other live nodes on its side.
    fn agrees(&self) -> bool {
        let is_peer =
            |n: usize, other: usize| other != n && self.nodes[other].alive && self.sides[other] == self.sides[n];
        let live = || (0..self.nodes.len()).filter(|n| self.nodes[*n].alive);
        // Most calls end at this cheaper test.
        let has_count =
            |n: usize| self.nodes[n].driver.members().count() == live().filter(|other| is_peer(n, *other)).count();
        live().all(has_count)
            && live().all(|n| {
                let seen: BTreeSet<SocketAddr> = self.nodes[n].driver.members().map(|member| member.gossip).collect();
                live().filter(|other| is_peer(n, *other)).all(|other| seen.contains(&address(other)))
            })
    }

    fn masters_seen(&self, n: usize) -> Vec<SocketAddr> {
        let masters = self.nodes[n].driver.members().filter(|member| member.identity.role == Role::Master);
        masters.map(|member| member.gossip).collect()
    }

    fn set_linked(&mut self, is_linked: bool) {
        for n in 0..self.nodes.len() {
            let now = self.now(n);
            self.nodes[n].driver.set_linked(now, is_linked);
        }
    }

    /// Returns a worker that is outside the gossip group.
    fn observer(&self) -> usize {
        (1..self.nodes.len()).find(|n| self.nodes[*n].driver.member_counts().alive == 0).unwrap()
    }

    fn events(&self, n: usize, since: Duration) -> impl Iterator<Item = &MemberEvent> {
        self.nodes[n].events.iter().filter(move |(at, _)| *at >= since).map(|(_, event)| event)
    }

    fn downs(&self, since: Duration) -> Vec<(usize, NodeId, DownReason)> {
        let nodes = 0..self.nodes.len();
        nodes
            .flat_map(|n| {
                self.events(n, since).filter_map(move |event| match event {
                    MemberEvent::Down(member, reason) => Some((n, member.id().clone(), *reason)),
                    _ => None,
                })
            })
            .collect()
    }
}

fn seconds(s: u64) -> Duration {
    Duration::from_secs(s)
}

fn joined(seed: u64, count: usize) -> Network {
    let mut network = Network::new(seed, count, 2);
    network.run_until(seconds(10), "join", Network::agrees);
    network
}

#[test]
fn nodes_can_join_with_a_worker_as_their_seed() {
    for seed in 0..20 {
        let mut network = Network::new(seed, 8, 1);
        let took = network.run_until(seconds(5), "join", Network::agrees);
        assert!(took < seconds(3), "seed {seed}: {took:?}");
        network.run_for(seconds(30));
        assert_eq!(network.downs(Duration::ZERO), [], "seed {seed}");
    }
}

#[test]
fn sixty_nodes_join_within_seconds() {
    let mut network = Network::new(1, 60, 3);
    let took = network.run_until(seconds(20), "join", Network::agrees);
    assert!(took < seconds(5), "{took:?}");
    assert_eq!(network.downs(Duration::ZERO), []);
}

/// Returns one master, and workers that have found it and are linked.
fn large_cluster(count: usize) -> Network {
    let mut network = Network::with_masters(1, count, 1, vec![0]);
    network.run_for(seconds(3));
    assert!((1..count).all(|n| network.masters_seen(n) == [address(0)]));
    network.set_linked(true);
    network
}

#[test]
fn idle_gossip_traffic_is_independent_of_cluster_size() {
    let datagrams = [GROUP_SIZE, 400].map(|count| {
        let mut network = large_cluster(count);
        network.run_for(seconds(4));
        let before = network.sent;
        network.run_for(seconds(10));
        assert_eq!(network.nodes[0].driver.members().count(), GROUP_SIZE - 1);
        assert_eq!(network.downs(Duration::ZERO), []);
        network.sent - before
    });
    assert!(datagrams[1] < datagrams[0] + datagrams[0] / 5, "{datagrams:?}");
}

#[test]
fn gossip_observer_finds_the_master_at_its_new_address() {
    let mut network = large_cluster(GROUP_SIZE + 3);
    let observer = network.observer();
    let moved = (observer + 1..GROUP_SIZE + 3).chain(1..observer).next().unwrap();
    // Only the observer and the new master remain, and only the master knows the other's address.
    network.nodes.iter_mut().enumerate().for_each(|(n, node)| node.alive = n == observer);
    network.masters = vec![moved];
    network.restart(moved, 2, 0);
    let now = network.now(moved);
    network.nodes[moved].driver.set_seeds(now, vec![address(observer)]);
    network.set_linked(false);
    network.run_until(seconds(5), "the new master", |network| network.masters_seen(observer) == [address(moved)]);
}

#[test]
fn new_node_can_use_a_gossip_observer_as_its_seed() {
    let mut network = large_cluster(GROUP_SIZE + 3);
    let observer = network.observer();
    let newcomer = if observer == 1 { 2 } else { 1 };
    network.restart(newcomer, 2, 0);
    let now = network.now(newcomer);
    network.nodes[newcomer].driver.set_seeds(now, vec![address(observer)]);
    // The group is silent, so the newcomer learns of the master through the observer.
    network.nodes.iter_mut().enumerate().for_each(|(n, node)| node.alive = [0, observer, newcomer].contains(&n));
    network.drain(newcomer);
    network.run_until(seconds(3), "the master", |network| network.masters_seen(newcomer) == [address(0)]);
}

#[test]
fn all_members_report_a_dead_node_as_failed() {
    for seed in 0..20 {
        let mut network = joined(seed, 6);
        let start = network.now;
        network.nodes[3].alive = false;
        let took = network.run_until(seconds(30), "failure", Network::agrees);
        assert!(took < seconds(8), "seed {seed}: {took:?}");
        let downs = network.downs(start);
        assert_eq!(downs.len(), 5, "seed {seed}: {downs:?}");
        assert!(downs.iter().all(|(_, id, reason)| id.as_str() == "worker-3" && *reason == DownReason::Failed));
    }
}

#[test]
fn graceful_departure_of_a_node_is_reported_at_once() {
    for seed in 0..20 {
        let mut network = joined(seed, 6);
        let start = network.now;
        network.leave(0);
        let took = network.run_until(seconds(5), "goodbye", Network::agrees);
        assert!(took < seconds(1), "seed {seed}: {took:?}");
        let downs = network.downs(start);
        assert_eq!(downs.len(), 5, "seed {seed}: {downs:?}");
        assert!(downs.iter().all(|(_, id, reason)| id.as_str() == "worker-0" && *reason == DownReason::Left));
        network.run_for(seconds(20));
        assert!(network.agrees(), "seed {seed}: a member that left has returned");
    }
}

#[test]
fn node_that_left_can_come_back() {
    let mut network = joined(1, 4);
    network.leave(2);
    network.run_for(seconds(2));
    network.restart(2, 2, 2);
    network.run_until(seconds(5), "return", Network::agrees);
}

#[test]
fn quick_restart_is_not_reported_as_a_failure() {
    for seed in 0..20 {
        let mut network = joined(seed, 5);
        network.run_for(seconds(3));
        let start = network.now;
        network.restart(4, 2, 2);
        network.run_for(seconds(6));
        assert!(network.agrees(), "seed {seed}");
        assert_eq!(network.downs(start), [], "seed {seed}");
        for n in 0..4 {
            let events: Vec<_> = network.events(n, start).collect();
            let expected = MemberEvent::NewGeneration { member: member(4, 2), previous: member(4, 1) };
            assert_eq!(events, [&expected], "seed {seed}, node {n}");
        }
    }
}

#[test]
fn restart_is_recognised_although_the_clock_was_set_back() {
    let mut network = Network::new(1, 4, 2);
    network.restart(3, 1_000_000, 2);
    network.run_until(seconds(10), "join", Network::agrees);
    let start = network.now;
    network.restart(3, 5, 2);
    network.run_for(seconds(10));
    assert!(network.agrees());
    assert_eq!(network.nodes[3].driver.me().identity.generation, Generation(1_000_001));
    for n in 0..3 {
        let seen = network.events(n, start).find_map(|event| match event {
            MemberEvent::NewGeneration { member, .. } => Some(member.identity.generation),
            _ => None,
        });
        assert_eq!(seen, Some(Generation(1_000_001)), "node {n}");
    }
}

#[test]
fn restart_on_new_port_replaces_old_address() {
    let mut network = joined(1, 5);
    let start = network.now;
    network.nodes[4].alive = false;
    network.nodes[4].driver = {
        let mut moved = member(3, 9);
        moved.gossip = address(4);
        let sealer = Sealer::new(&[[7; 32]], [99; 16]);
        let mut driver = Driver::new(network.now(4), moved, TIMING, sealer, 5);
        driver.set_seeds(network.now(4), vec![address(0)]);
        driver
    };
    // The process of worker-3 is gone, and a new one of that name runs at the address of worker-4.
    network.nodes[3].alive = false;
    network.nodes[4].alive = true;
    network.drain(4);
    network.run_for(seconds(10));
    let names: Vec<&str> = network.nodes[0].driver.members().map(|member| member.id().as_str()).collect();
    assert_eq!(names, ["worker-1", "worker-2", "worker-3"]);
    let found = network.nodes[0].driver.members().find(|member| member.id().as_str() == "worker-3").unwrap();
    assert_eq!(found.gossip, address(4));
    assert!(network.downs(start).iter().all(|(_, id, _)| id.as_str() == "worker-4"));
}

#[test]
fn partitioned_cluster_heals() {
    for seed in 0..10 {
        let mut network = joined(seed, 6);
        network.sides = vec![0, 0, 0, 1, 1, 1];
        let split = network.run_until(seconds(60), "split", Network::agrees);
        assert!(split < seconds(20), "seed {seed}: {split:?}");
        network.sides = vec![0; 6];
        let healed = network.run_until(seconds(120), "heal", Network::agrees);
        assert!(healed < seconds(40), "seed {seed}: {healed:?}");
        let start = network.now;
        network.run_for(seconds(30));
        assert_eq!(network.downs(start), [], "seed {seed}");
    }
}

#[test]
fn long_partition_heals_through_seeds() {
    let mut network = joined(3, 4);
    network.sides = vec![0, 0, 1, 1];
    network.run_for(seconds(700));
    assert!(network.agrees());
    network.sides = vec![0; 4];
    network.run_until(seconds(60), "heal", Network::agrees);
}

#[test]
fn node_resumed_after_a_pause_evicts_no_member() {
    for seed in 0..10 {
        for pause in [2, 10, 60] {
            let mut network = joined(seed, 6);
            network.run_for(seconds(2));
            network.nodes[0].paused = true;
            network.run_for(seconds(pause));
            let woke = network.now;
            network.resume(0);
            network.run_until(seconds(30), "the paused node is back", Network::agrees);
            network.run_for(seconds(20));
            let mine: Vec<_> = network.downs(woke).into_iter().filter(|(n, ..)| *n == 0).collect();
            assert_eq!(mine, [], "seed {seed}, {pause} s");
            let others: Vec<_> =
                network.downs(woke).into_iter().filter(|(_, id, _)| id.as_str() != "worker-0").collect();
            assert_eq!(others, [], "seed {seed}, {pause} s");
            assert!(network.agrees(), "seed {seed}, {pause} s");
        }
    }
}

#[test]
fn node_does_not_evict_members_it_suspected_before_a_pause() {
    for seed in 0..20 {
        for before_ms in [1_200, 1_500, 1_900] {
            let mut network = joined(seed, 6);
            // Isolate node 0 until it suspects others but has not declared them down, then pause it.
            network.sides[0] = 1;
            network.run_for(Duration::from_millis(before_ms));
            network.sides[0] = 0;
            network.nodes[0].paused = true;
            network.run_for(seconds(20));
            let woke = network.now;
            // The datagrams sent in the meantime overflowed its socket buffer.
            network.nodes[0].socket.clear();
            network.resume(0);
            network.run_for(seconds(30));
            let mine: Vec<_> = network.downs(woke).into_iter().filter(|(n, ..)| *n == 0).collect();
            assert_eq!(mine, [], "seed {seed}, {before_ms} ms");
            assert!(network.agrees(), "seed {seed}, {before_ms} ms");
            let renewals: u64 = network.nodes[1..].iter().map(|node| node.driver.stats().renewals).sum();
            assert_eq!(renewals, 0, "seed {seed}, {before_ms} ms: a member was declared down");
        }
    }
}

#[test]
fn stale_gossip_queued_during_a_pause_evicts_no_member() {
    let mut delivered = 0;
    for seed in 0..20 {
        let mut network = joined(seed, 6);
        network.sides[4] = 1;
        network.run_until(seconds(20), "a member evicts the isolated node", |network| {
            (1..6).any(|n| n != 4 && network.nodes[n].driver.members().count() == 4)
        });
        if network.nodes[0].driver.members().count() < 5 {
            continue; // Node 0 already knows of the eviction.
        }
        network.nodes[0].paused = true;
        network.run_for(seconds(5));
        network.sides[4] = 0;
        network.run_for(seconds(30));
        let woke = network.now;
        network.resume(0);
        network.run_for(seconds(20));
        delivered += 1;
        let mine: Vec<_> = network.downs(woke).into_iter().filter(|(n, ..)| *n == 0).collect();
        assert_eq!(mine, [], "seed {seed}");
        assert!(network.agrees(), "seed {seed}");
    }
    assert!(delivered > 5, "the scenario occurred only {delivered} times");
}

#[test]
fn node_resumed_after_a_pause_delays_its_failure_reports() {
    let mut network = joined(5, 5);
    network.nodes[0].paused = true;
    network.run_for(seconds(1));
    network.nodes[4].alive = false;
    network.run_for(seconds(20));
    let woke = network.now;
    network.resume(0);
    network.run_until(seconds(20), "the failure is detected", Network::agrees);
    let first =
        network.nodes[0].events.iter().find(|(at, event)| *at >= woke && matches!(event, MemberEvent::Down(..)));
    let (at, _) = first.unwrap();
    assert!(*at - woke >= TIMING.period * 2, "reported {:?} after waking", *at - woke);
}

#[test]
fn wrongly_evicted_node_rejoins() {
    let mut network = joined(2, 5);
    let start = network.now;
    network.sides[4] = 1;
    network.run_until(seconds(30), "cut off", Network::agrees);
    network.sides[4] = 0;
    network.run_until(seconds(60), "back", Network::agrees);
    assert!(network.nodes[4].driver.stats().renewals > 0);
    let back = network
        .events(0, start)
        .filter(|event| matches!(event, MemberEvent::Up(member) if *member == self::member(4, 1)));
    assert_eq!(back.count(), 1, "same start of the same process, once");
}

#[test]
fn packet_loss_evicts_no_member() {
    for (seed, loss) in (0..4).flat_map(|seed| [(seed, 0.1), (seed, 0.2)]) {
        let mut network = Network::new(seed, 10, 2);
        network.loss = loss;
        network.run_until(seconds(30), "join", Network::agrees);
        let start = network.now;
        network.run_for(seconds(120));
        assert_eq!(network.downs(start), [], "seed {seed}");
        let renewals: u64 = network.nodes.iter().map(|node| node.driver.stats().renewals).sum();
        assert_eq!(renewals, 0, "seed {seed}: a member that refuted a suspicion was declared down");
        network.nodes[7].alive = false;
        network.run_until(seconds(30), "failure", Network::agrees);
    }
}

#[test]
fn cluster_wide_clock_jump_or_a_pause_is_not_reported_as_skew() {
    let mut network = Network::new(1, 5, 1);
    network.run_until(seconds(10), "join", Network::agrees);
    let start = network.now;
    for off_ms in [3_600_000, 0, -3_600_000, 86_400_000] {
        // Set the clocks while datagrams are in flight.
        network.run_until(seconds(5), "a datagram", |network| !network.wire.is_empty());
        network.nodes.iter_mut().for_each(|node| node.clock_off_ms = off_ms);
        network.run_for(seconds(30));
    }
    network.nodes[3].paused = true;
    network.run_for(seconds(90));
    network.resume(3);
    network.run_for(seconds(30));
    for node in 0..5 {
        let reports = network.events(node, start).filter(|event| matches!(event, MemberEvent::ClockSkew { .. }));
        assert_eq!(reports.count(), 0, "node {node}");
    }
    assert!(network.agrees());
}

#[test]
fn clock_skew_is_reported_on_both_sides() {
    for off_ms in [-3_600_000, 90_000] {
        let mut network = Network::new(1, 3, 1);
        network.nodes[2].clock_off_ms = off_ms;
        network.restart(2, 2, 1);
        network.run_for(seconds(65));
        let reports: Vec<_> = network
            .events(0, Duration::ZERO)
            .filter_map(|event| match event {
                MemberEvent::ClockSkew { node, skew_ms, .. } => Some((node.clone(), *skew_ms)),
                _ => None,
            })
            .collect();
        assert!((2..=8).contains(&reports.len()), "reported {} times in a minute", reports.len());
        for (node, skew_ms) in reports {
            assert_eq!(node.unwrap().as_str(), "worker-2");
            assert!((skew_ms - off_ms).abs() < 100, "{skew_ms}");
        }
        let is_reported = network.events(2, Duration::ZERO).any(
            |event| matches!(event, MemberEvent::ClockSkew { node: Some(node), .. } if node.as_str() == "worker-0"),
        );
        assert!(is_reported, "the node with the wrong clock reported no skew");
        assert_eq!(network.nodes[0].driver.members().count(), 1);
    }
}

#[test]
fn invalid_or_replayed_datagrams_do_not_change_membership() {
    let mut network = joined(1, 3);
    let start = network.now;
    let mut rng = StdRng::seed_from_u64(9);
    let genuine: Vec<_> = std::iter::from_fn(|| {
        while network.wire.is_empty() {
            let end = network.now + seconds(1);
            network.step(end);
        }
        let copy = network.wire.first_key_value().map(|(_, sent)| sent.clone());
        let end = network.now + seconds(1);
        network.step(end);
        copy
    })
    .take(50)
    .collect();
    network.run_for(seconds(2));
    let members: Vec<_> = network.nodes[0].driver.members().cloned().collect();
    for (from, _, datagram) in genuine {
        for n in 0..3 {
            let now = network.now(n);
            network.nodes[n].driver.handle_datagram(now, from, &mut datagram.clone());
            let mut junk: Vec<u8> = (0..rng.random_range(0..1400)).map(|_| rng.random()).collect();
            network.nodes[n].driver.handle_datagram(now, from, &mut junk);
        }
    }
    network.run_for(seconds(10));
    assert!(network.agrees());
    assert_eq!(network.downs(start), []);
    assert_eq!(network.nodes[0].driver.members().cloned().collect::<Vec<_>>(), members);
}
