//! Workers and their nodes: which are eligible for work, and their capacity. The rules that exclude unhealthy workers
//! never leave work waiting:
//!
//! - A worker under pressure gets nothing only while another is healthy: present, with a closed breaker and no
//!   pressure. [`super::pool`] applies this to the workers that can take a given shard.
//! - If every present worker is quarantined, the one that was quarantined first is probed immediately.

use super::attempts::Attempt;
use super::breaker::{Breaker, Circuit};
use super::context::{SchedulerContext, TimerKey};
use super::rate::Rate;
use super::table::{CountedTable, visit};
use super::types::{Effect, Millis, SchedulerConfig, WorkerFacts};
use quipu_spec::ids::{AttemptId, JobId, NodeId, WorkerId};
use quipu_spec::scheduling::HostLoad;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of disconnected nodes whose breakers are kept.
const NODES_GONE_MAX: usize = 4_096;
/// The load, in thousandths, at which every slot of a worker is busy.
const LOAD_FULL_PERMILLE: u64 = 1_000;
/// The virtual time by which one lease advances a worker of weight 1. It is large enough that dividing it by the
/// largest weight loses little precision.
const STRIDE: u64 = 1 << 20;

/// Returns the virtual time by which one lease advances a worker of this weight.
pub(super) fn stride(weight: u32) -> u64 {
    STRIDE / u64::from(weight.max(1))
}

/// A hash of a node's name, equal on every master. It is the first half of a BLAKE3 digest, because workers choose
/// their names and must not be able to find a collision.
pub(super) type NodeKey = u128;

pub(super) fn node_key(node: &NodeId) -> NodeKey {
    let digest = blake3::hash(node.as_str().as_bytes());
    digest.as_bytes().first_chunk().map_or(0, |half| u128::from_be_bytes(*half))
}

/// A node's breaker and connections. A disconnected node is kept while its breaker has failures. Otherwise a node that
/// crashes with each attempt would reconnect with no recorded failures.
#[derive(Clone, Debug, Default)]
struct Node {
    breaker: Breaker,
    /// The node's connections. There are several if the node reconnects before the loss of its old connection is
    /// detected.
    connections: BTreeSet<WorkerId>,
}

#[derive(Clone, Debug)]
pub(super) struct Worker {
    pub facts: WorkerFacts,
    pub node: NodeKey,
    /// The credits that the worker announced, capped per slot.
    pub credits: u32,
    /// The number of extra leases allowed beyond `credits`, each for a group that has no other lease.
    spare_credits: u32,
    /// Attempts that hold a credit: live ones, and ended ones that the worker has not reported yet.
    pub held: BTreeSet<AttemptId>,
    pub draining: bool,
    /// Whether a lease expired and the worker has sent no message since.
    pub suspect: bool,
    /// The running attempt of a quarantined shard, if any. The worker gets no other lease until it ends.
    pub exclusive: Option<AttemptId>,
    /// End of the worker's backoff after a rejection. A timer is set for it.
    pub backoff_until: Option<Millis>,
    /// Rejections since the worker last accepted a lease.
    rejections: u32,
    pub heard_at: Millis,
    /// The worker's throughput over all jobs, for display only.
    rate: Option<Rate>,
    /// The jobs that store a throughput measurement for this worker.
    measured: BTreeSet<JobId>,
    shards_done: u64,
    host: HostLoad,
    /// Whether the worker's host exceeds a pressure limit.
    pub strained: bool,
    /// The attempt that was last leased to this worker, for round-robin placement.
    pub last_granted: AttemptId,
    /// Virtual time, for weighted placement.
    pub pass: u64,
    /// The worker's key in `Workers::free`, if it is in that set.
    free_key: Option<FreeKey>,
    /// The worker's contribution to `Workers::census`.
    part: Census,
}

/// The sort key of a free worker: whether it has only spare credits left, then its load.
type FreeKey = (bool, u64);

impl Worker {
    fn new(now: Millis, mut facts: WorkerFacts, config: &SchedulerConfig) -> Self {
        facts.slots = facts.slots.max(1);
        let credits_max = facts.slots.saturating_mul(config.credits_per_slot_max.max(1));
        let host = HostLoad::default();
        Self {
            node: node_key(&facts.node),
            credits: facts.credits.clamp(1, credits_max),
            spare_credits: config.spare_credits,
            facts,
            held: BTreeSet::new(),
            draining: false,
            suspect: false,
            exclusive: None,
            backoff_until: None,
            rejections: 0,
            heard_at: now,
            rate: None,
            measured: BTreeSet::new(),
            shards_done: 0,
            strained: config.is_strained_by(&host),
            host,
            last_granted: AttemptId(0),
            pass: 0,
            free_key: None,
            part: Census::default(),
        }
    }

    /// Returns whether the worker is neither draining nor unresponsive, and so can get work now or later.
    pub(crate) fn is_present(&self) -> bool {
        !self.draining && !self.suspect
    }

    pub(crate) fn has_free_credit(&self) -> bool {
        self.held.len() < self.credits as usize
    }

    fn current_free_key(&self) -> Option<FreeKey> {
        let has_spare = || self.held.len() < (self.credits + self.spare_credits) as usize;
        (self.has_free_credit() || has_spare()).then(|| (!self.has_free_credit(), self.load_permille()))
    }

    pub(crate) fn has_idle_slot(&self) -> bool {
        self.load_permille() < LOAD_FULL_PERMILLE
    }

    /// Returns the leases per thousand slots. Below 1,000, a slot is idle.
    pub(crate) fn load_permille(&self) -> u64 {
        self.held.len() as u64 * 1_000 / u64::from(self.facts.slots)
    }
}

/// Counts of workers by condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Census {
    /// The number of present workers: those that are neither draining nor unresponsive.
    pub present: u64,
    /// The number of present workers that have a closed breaker and whose host is not overloaded.
    pub fit: u64,
    /// The number of present workers with an open breaker.
    pub open: u64,
    /// Slots of all workers that are not draining.
    pub slots: u64,
    /// The total slots of workers that are neither draining nor unresponsive. `present_held` counts their leases.
    pub present_slots: u64,
    pub present_held: u64,
}

impl Census {
    pub(crate) fn new(worker: &Worker, breaker: &Breaker) -> Self {
        let (present, slots) = (worker.is_present(), u64::from(worker.facts.slots));
        let if_present = |count: u64| if present { count } else { 0 };
        Self {
            present: if_present(1),
            fit: if_present(u64::from(breaker.is_closed() && !worker.strained)),
            open: if_present(u64::from(breaker.is_open())),
            slots: if worker.draining { 0 } else { slots },
            present_slots: if_present(slots),
            present_held: if_present(worker.held.len() as u64),
        }
    }

    fn change(&mut self, change: impl Fn(u64, u64) -> u64, part: Self) {
        self.present = change(self.present, part.present);
        self.fit = change(self.fit, part.fit);
        self.open = change(self.open, part.open);
        self.slots = change(self.slots, part.slots);
        self.present_slots = change(self.present_slots, part.present_slots);
        self.present_held = change(self.present_held, part.present_held);
    }

    pub(crate) fn add(&mut self, part: Self) {
        self.change(|mine, theirs| mine + theirs, part);
    }

    fn subtract(&mut self, part: Self) {
        self.change(|mine, theirs| mine - theirs, part);
    }
}

#[derive(Clone, Debug)]
pub(super) struct Workers {
    table: CountedTable<WorkerId, Worker>,
    nodes: BTreeMap<NodeKey, Node>,
    /// Nodes without a connection.
    nodes_gone: BTreeSet<NodeKey>,
    /// Workers that may get work, least loaded first, followed by those with only spare credits.
    free: BTreeSet<(FreeKey, WorkerId)>,
    /// The worker that gets no new leases, so that it becomes idle and can run a quarantined shard.
    reserved: Option<WorkerId>,
    pub census: Census,
    /// Whether workers on overloaded hosts get work anyway, because no healthy worker exists.
    strain_ignored: bool,
    /// Virtual time, for the weighted placement.
    pass: u64,
}

impl Default for Workers {
    fn default() -> Self {
        Self {
            table: CountedTable::default(),
            nodes: BTreeMap::new(),
            nodes_gone: BTreeSet::new(),
            free: BTreeSet::new(),
            reserved: None,
            census: Census::default(),
            strain_ignored: true,
            pass: 0,
        }
    }
}

impl Workers {
    pub(crate) fn get(&self, id: WorkerId) -> Option<&Worker> {
        self.table.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (WorkerId, &Worker)> {
        self.table.iter().map(|(&id, worker)| (id, worker))
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn free(&self) -> impl Iterator<Item = (WorkerId, &Worker)> {
        let free = self.free.iter().take_while(|((is_full, _), _)| !is_full);
        free.inspect(|_| visit()).filter_map(|(_, id)| Some((*id, self.table.get(id)?)))
    }

    pub(crate) fn has_free_worker(&self) -> bool {
        self.free.first().is_some_and(|((is_full, _), _)| !is_full)
    }

    /// Returns whether all regular credits are in use, but some worker still has a spare credit.
    pub(crate) fn is_only_spare_left(&self) -> bool {
        self.free.first().is_some_and(|((is_full, _), _)| *is_full)
    }

    /// Returns the first worker with a free or spare credit that satisfies `may_be`.
    pub(crate) fn with_spare_credit(&self, may_be: impl Fn(WorkerId, &Worker) -> bool) -> Option<WorkerId> {
        let is_fit = |id: &WorkerId| self.get(*id).is_some_and(|worker| may_be(*id, worker));
        self.free.iter().map(|&(_, id)| id).find(is_fit)
    }

    /// Returns whether a worker that may get work has an idle executor.
    pub(crate) fn has_idle_slot(&self) -> bool {
        self.free.first().is_some_and(|&((is_full, load), _)| !is_full && load < LOAD_FULL_PERMILLE)
    }

    /// Returns a worker with an idle slot that satisfies `may_be`.
    pub(crate) fn idle_where(&self, may_be: impl Fn(WorkerId, &Worker) -> bool) -> Option<WorkerId> {
        let idle = self.free.iter().take_while(|&&((is_full, load), _)| !is_full && load < LOAD_FULL_PERMILLE);
        idle.map(|&(_, worker)| worker).find(|&id| self.get(id).is_some_and(|worker| may_be(id, worker)))
    }

    pub(crate) fn breaker(&self, worker: &Worker) -> &Breaker {
        const CLOSED: &Breaker = &Breaker::CLOSED;
        self.nodes.get(&worker.node).map_or(CLOSED, |node| &node.breaker)
    }

    /// Returns whether a worker may get work, regardless of its load.
    pub(crate) fn is_willing(&self, worker: &Worker) -> bool {
        self.takes_leases(worker) && !self.is_spared(worker)
    }

    /// Returns whether a worker may get work, regardless of its load and of its host's pressure.
    pub(crate) fn takes_leases(&self, worker: &Worker) -> bool {
        worker.is_present()
            && worker.exclusive.is_none()
            && worker.backoff_until.is_none()
            && self.breaker(worker).lets_through()
    }

    /// Returns whether a worker can eventually get work, regardless of its host's pressure.
    pub(crate) fn is_available(&self, worker: &Worker) -> bool {
        worker.is_present() && !self.breaker(worker).is_open()
    }

    /// Returns whether a worker is skipped in favour of healthy workers, because its host is overloaded.
    pub(crate) fn is_spared(&self, worker: &Worker) -> bool {
        worker.strained && !self.strain_ignored
    }

    pub(crate) fn is_strain_ignored(&self) -> bool {
        self.strain_ignored
    }

    // The following methods add and remove workers.

    pub(crate) fn join(&mut self, id: WorkerId, facts: WorkerFacts, context: &mut SchedulerContext) {
        let worker = Worker::new(context.now, facts, &context.config);
        let key = worker.node;
        self.table.insert(id, worker);
        self.nodes_gone.remove(&key);
        let node = self.nodes.entry(key).or_default();
        node.connections.insert(id);
        node.breaker.judge(context.now, &context.config);
        if let Circuit::HalfOpen { probe, .. } = &mut node.breaker.circuit {
            // Allow a new probe attempt: the previous probe was leased on another connection, which may have failed
            // long ago.
            *probe = None;
        }
        if !node.breaker.is_closed() {
            let state = node.breaker.state();
            context.emit(Effect::ShowBreaker { worker: id, state, open_ms: node.breaker.open_ms(context.now) });
        }
        self.refresh_node(key);
    }

    /// Removes a worker from every index. The caller must end its attempts, and remove its throughput from the jobs
    /// that store it.
    pub(crate) fn remove(&mut self, id: WorkerId, context: &mut SchedulerContext) -> Option<Worker> {
        let worker = self.table.remove(&id)?;
        self.census.subtract(worker.part);
        if let Some(key) = worker.free_key {
            self.free.remove(&(key, id));
        }
        if let Some(at) = worker.backoff_until {
            context.timers.remove(at, TimerKey::Backoff(id));
        }
        self.reserved.take_if(|reserved| *reserved == id);
        if let Some(node) = self.nodes.get_mut(&worker.node) {
            node.connections.remove(&id);
        }
        self.forget_node(worker.node, context);
        Some(worker)
    }

    /// Drops a disconnected node, unless its breaker has failures. If more than `NODES_GONE_MAX` such nodes are kept,
    /// evicts an arbitrary node.
    fn forget_node(&mut self, key: NodeKey, context: &mut SchedulerContext) {
        let Some(node) = self.nodes.get(&key).filter(|node| node.connections.is_empty()) else { return };
        if node.breaker.is_plain() {
            self.nodes.remove(&key);
            self.nodes_gone.remove(&key);
            return;
        }
        self.nodes_gone.insert(key);
        if self.nodes_gone.len() > NODES_GONE_MAX
            && let Some(any) = self.nodes_gone.pop_first()
            && let Some(node) = self.nodes.remove(&any)
            && let Circuit::Open { until, .. } = node.breaker.circuit
        {
            context.timers.remove(until, TimerKey::Breaker(any));
        }
    }

    pub(crate) fn drain(&mut self, id: WorkerId) {
        self.change(id, |worker| worker.draining = true);
    }

    // The following methods handle reports from workers.

    /// Records a message from the worker about one of its attempts.
    pub(crate) fn hear(&mut self, id: WorkerId, now: Millis) {
        if let Some(worker) = self.table.get_mut(&id) {
            worker.heard_at = now;
        }
        self.trust_again(id);
    }

    /// Clears the worker's `suspect` flag. Does not renew its queued leases, which may never have arrived.
    pub(crate) fn trust_again(&mut self, id: WorkerId) {
        if self.table.get_mut(&id).is_some_and(|worker| std::mem::take(&mut worker.suspect)) {
            self.refresh(id);
        }
    }

    /// Marks a worker as suspect after a lease expired. Returns false if it was already suspect, draining or gone.
    pub(crate) fn suspect(&mut self, id: WorkerId) -> bool {
        let is_new = self.table.get(&id).is_some_and(|worker| worker.is_present());
        self.change(id, |worker| worker.suspect = true);
        is_new
    }

    pub(crate) fn see_host(&mut self, id: WorkerId, host: HostLoad, config: &SchedulerConfig) {
        self.change(id, |worker| {
            worker.host = host;
            worker.strained = config.is_strained_by(&host);
        });
    }

    /// Suspends leasing to a worker that has rejected a lease, with exponential backoff.
    pub(crate) fn back_off(&mut self, id: WorkerId, context: &mut SchedulerContext) {
        let Some(worker) = self.table.get_mut(&id) else { return };
        let config = &context.config;
        let pause_ms = (config.reject_backoff_ms << worker.rejections.min(16)).min(config.reject_backoff_max_ms);
        worker.rejections += 1;
        let at = context.now + pause_ms;
        if let Some(before) = worker.backoff_until.replace(at) {
            context.timers.remove(before, TimerKey::Backoff(id));
        }
        context.timers.insert(at, TimerKey::Backoff(id));
        self.refresh(id);
    }

    pub(crate) fn end_backoff(&mut self, id: WorkerId) {
        self.change(id, |worker| worker.backoff_until = None);
    }

    pub(crate) fn has_accepted(&mut self, id: WorkerId) {
        if let Some(worker) = self.table.get_mut(&id) {
            worker.rejections = 0;
        }
    }

    /// Records a completed shard. Returns false if the worker is gone.
    pub(crate) fn has_completed(
        &mut self,
        id: WorkerId,
        job: JobId,
        rows: u64,
        busy_us: u64,
        context: &mut SchedulerContext,
    ) -> bool {
        let Some(worker) = self.table.get_mut(&id) else { return false };
        worker.rejections = 0;
        worker.measured.insert(job);
        Rate::measure(&mut worker.rate, rows, busy_us);
        worker.shards_done += 1;
        let node = worker.node;
        self.change_breaker(node, context, |breaker, _| breaker.complete());
        true
    }

    /// Removes an ended job from the set of jobs that store a throughput measurement for this worker.
    pub(crate) fn forget_job(&mut self, id: WorkerId, job: JobId) {
        if let Some(worker) = self.table.get_mut(&id) {
            worker.measured.remove(&job);
        }
    }

    // The following methods track the credits and reservations of workers.

    pub(crate) fn take_credit(&mut self, id: WorkerId, attempt: AttemptId) {
        let Some(worker) = self.table.get_mut(&id) else { return };
        worker.held.insert(attempt);
        worker.last_granted = attempt;
        let pass = worker.pass.max(self.pass);
        (self.pass, worker.pass) = (pass, pass + stride(worker.facts.weight));
        let key = worker.node;
        if let Some(node) = self.nodes.get_mut(&key)
            && let Circuit::HalfOpen { probe, .. } = &mut node.breaker.circuit
        {
            probe.get_or_insert(attempt);
            self.refresh_node(key);
        }
        self.refresh(id);
    }

    pub(crate) fn give_back(&mut self, attempt: &Attempt) {
        let id = attempt.lease.attempt;
        if let Some(worker) = self.table.get_mut(&attempt.worker) {
            worker.held.remove(&id);
            worker.exclusive.take_if(|exclusive| *exclusive == id);
        }
        if let Some(node) = self.nodes.get_mut(&attempt.node)
            && let Circuit::HalfOpen { probe, .. } = &mut node.breaker.circuit
        {
            probe.take_if(|probe| *probe == id);
            self.refresh_node(attempt.node);
        }
        self.refresh(attempt.worker);
    }

    /// Gives the worker no other work while it holds `attempt`.
    pub(crate) fn make_exclusive(&mut self, id: WorkerId, attempt: AttemptId) {
        self.change(id, |worker| worker.exclusive = Some(attempt));
    }

    /// Reserves a worker, so that it gets no new shards and becomes idle.
    pub(crate) fn reserve(&mut self, id: WorkerId) {
        let before = self.reserved.replace(id);
        for worker in before.into_iter().chain([id]) {
            self.refresh(worker);
        }
    }

    pub(crate) fn release_reserved(&mut self) {
        if let Some(worker) = self.reserved.take() {
            self.refresh(worker);
        }
    }

    pub(crate) fn reserved(&self) -> Option<WorkerId> {
        self.reserved
    }

    // The following methods update the circuit breakers of nodes.

    /// Counts a failure against a node. `leased_at` is the time of the failed attempt's lease, or the current time if
    /// the node itself failed.
    pub(crate) fn has_failed(&mut self, node: NodeKey, leased_at: Millis, context: &mut SchedulerContext) {
        self.nodes.entry(node).or_default();
        self.change_breaker(node, context, |breaker, context| breaker.fail(leased_at, context.now, &context.config));
        self.forget_node(node, context);
    }

    /// Opens the breaker of a node whose result differs from another node's.
    pub(crate) fn distrust(&mut self, node: NodeKey, context: &mut SchedulerContext) {
        self.change_breaker(node, context, |breaker, context| breaker.distrust(context.now, &context.config));
    }

    pub(crate) fn half_open(&mut self, node: NodeKey, context: &mut SchedulerContext) {
        self.change_breaker(node, context, |breaker, context| {
            if breaker.is_open() {
                breaker.circuit = Circuit::HalfOpen { since: context.now, probe: None };
            }
        });
    }

    /// Changes a breaker, updates everything that depends on it, and reports a new state.
    fn change_breaker(
        &mut self,
        key: NodeKey,
        context: &mut SchedulerContext,
        change: impl FnOnce(&mut Breaker, &SchedulerContext),
    ) {
        let Some(node) = self.nodes.get_mut(&key) else { return };
        let before = (node.breaker.circuit, node.breaker.state());
        change(&mut node.breaker, context);
        if node.breaker.circuit == before.0 {
            return;
        }
        if let Circuit::Open { until, .. } = before.0 {
            context.timers.remove(until, TimerKey::Breaker(key));
        }
        if let Circuit::Open { until, .. } = node.breaker.circuit {
            context.timers.insert(until, TimerKey::Breaker(key));
        }
        let (state, open_ms) = (node.breaker.state(), node.breaker.open_ms(context.now));
        if state != before.1 {
            for &worker in &node.connections {
                context.emit(Effect::ShowBreaker { worker, state, open_ms });
            }
        }
        self.refresh_node(key);
    }

    // The following methods apply rules that involve all workers.

    pub(crate) fn reconfigure(&mut self, context: &mut SchedulerContext) {
        for worker in self.table.values_mut() {
            worker.strained = context.config.is_strained_by(&worker.host);
        }
        for id in self.table.keys().copied().collect::<Vec<_>>() {
            self.refresh(id);
        }
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.change_breaker(node, context, |breaker, context| breaker.judge(context.now, &context.config));
        }
    }

    /// Ensures that breakers and host pressure never exclude all workers. Called after each event, before any shard is
    /// leased.
    pub(crate) fn keep_live(&mut self, context: &mut SchedulerContext) {
        if self.census.present > 0 && self.census.open == self.census.present {
            let opened_at = |worker: &Worker| match self.breaker(worker).circuit {
                Circuit::Open { since, .. } if worker.is_present() => Some(since),
                _ => None,
            };
            let opened = self.table.iter().filter_map(|(&id, worker)| Some((opened_at(worker)?, id, worker.node)));
            if let Some((.., longest)) = opened.min() {
                self.half_open(longest, context);
            }
        }
        let ignored = self.census.fit == 0;
        if std::mem::replace(&mut self.strain_ignored, ignored) != ignored {
            let strained = self.table.iter().filter(|(_, worker)| worker.strained).map(|(&id, _)| id);
            for worker in strained.collect::<Vec<_>>() {
                self.refresh(worker);
            }
        }
    }

    fn change(&mut self, id: WorkerId, change: impl FnOnce(&mut Worker)) {
        if let Some(worker) = self.table.get_mut(&id) {
            change(worker);
            self.refresh(id);
        }
    }

    fn refresh_node(&mut self, key: NodeKey) {
        let connections = self.nodes.get(&key).map(|node| node.connections.clone());
        for id in connections.into_iter().flatten() {
            self.refresh(id);
        }
    }

    /// Updates a worker's entry in `free`, and its contribution to the counts in `census`.
    fn refresh(&mut self, id: WorkerId) {
        let Some(worker) = self.table.get(&id) else { return };
        let part = Census::new(worker, self.breaker(worker));
        let may_get = self.is_willing(worker) && self.reserved != Some(id);
        let key = if may_get { worker.current_free_key() } else { None };
        let Some(worker) = self.table.get_mut(&id) else { return };
        self.census.subtract(std::mem::replace(&mut worker.part, part));
        self.census.add(part);
        if key != worker.free_key {
            if let Some(old) = std::mem::replace(&mut worker.free_key, key) {
                self.free.remove(&(old, id));
            }
            self.free.extend(key.map(|key| (key, id)));
        }
    }

    // The following methods return the state of workers for display.

    pub(crate) fn load(&self, id: WorkerId) -> Option<WorkerLoad> {
        self.table.get(&id).map(|worker| WorkerLoad {
            slots: worker.facts.slots,
            credits: worker.credits,
            leased: worker.held.len() as u32,
            draining: worker.draining,
            suspect: worker.suspect,
            rows_per_s: worker.rate.as_ref().map_or(0.0, |rate| rate.rows_per_us * 1e6),
            shards_done: worker.shards_done,
        })
    }

    pub(crate) fn measured_jobs(worker: &Worker) -> impl Iterator<Item = JobId> {
        worker.measured.iter().copied()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct WorkerLoad {
    pub slots: u32,
    /// Leases that the worker may hold.
    pub credits: u32,
    /// Leases that the worker holds, including ended ones that it has not reported.
    pub leased: u32,
    pub draining: bool,
    /// Whether a lease expired and the worker has sent no message since.
    pub suspect: bool,
    /// Rows per second of one executor over the latest shards, or 0 before the first.
    pub rows_per_s: f64,
    /// Shards completed on this connection.
    pub shards_done: u64,
}

#[cfg(test)]
impl Workers {
    pub(crate) fn get_mut(&mut self, id: WorkerId) -> Option<&mut Worker> {
        self.table.get_mut(&id)
    }

    pub(crate) fn is_eligible(&self, worker: &Worker) -> bool {
        self.is_available(worker) && !self.is_spared(worker)
    }

    pub(crate) fn timers(&self) -> impl Iterator<Item = (Millis, TimerKey)> {
        let pauses = self.iter().filter_map(|(id, worker)| Some((worker.backoff_until?, TimerKey::Backoff(id))));
        let breakers = self.nodes.iter().filter_map(|(&key, node)| match node.breaker.circuit {
            Circuit::Open { until, .. } => Some((until, TimerKey::Breaker(key))),
            _ => None,
        });
        pauses.chain(breakers)
    }

    /// Returns whether `free` and `census` agree with the state of each worker.
    pub(crate) fn indices_hold(&self) -> bool {
        let may_be_given = |id, worker: &Worker| self.is_willing(worker) && self.reserved != Some(id);
        let free = self.iter().filter(|(id, worker)| may_be_given(*id, worker));
        let mut census = Census::default();
        self.iter().for_each(|(_, worker)| census.add(Census::new(worker, self.breaker(worker))));
        let mut free = Vec::from_iter(free.filter_map(|(id, worker)| Some((worker.current_free_key()?, id))));
        free.sort_unstable();
        free.iter().eq(&self.free) && census == self.census
    }

    /// Returns whether each node lists exactly its workers, and every disconnected node has a breaker that is not in
    /// its initial state.
    pub(crate) fn nodes_hold(&self) -> bool {
        let by_worker: BTreeSet<_> = self.iter().map(|(id, worker)| (worker.node, id)).collect();
        let by_node = self.nodes.iter().flat_map(|(&key, node)| node.connections.iter().map(move |&id| (key, id)));
        let gone = self.nodes.iter().filter(|(_, node)| node.connections.is_empty());
        by_worker == by_node.collect()
            && gone.clone().all(|(_, node)| !node.breaker.is_plain())
            && gone.map(|(&key, _)| key).collect::<BTreeSet<_>>() == self.nodes_gone
    }
}
