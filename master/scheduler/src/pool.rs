//! The workers among which a job's next shard is placed.
//!
//! A worker on an overloaded host normally gets no shards while any healthy worker exists. Only the pool's own workers
//! count for this rule, so it ignores a healthy worker that lacks the job's storage or has just failed the shard.

use super::workers::{NodeKey, Worker, Workers};
use quipu_spec::ids::WorkerId;
use std::collections::BTreeSet;

#[derive(Clone)]
pub(super) struct WorkerPool<'a> {
    workers: &'a Workers,
    /// The workers that may run the job, or `None` for all.
    admitted: Option<&'a BTreeSet<WorkerId>>,
    excluded: Vec<NodeKey>,
    /// Whether workers on overloaded hosts may be assigned shards. True only if the pool has no other eligible workers.
    ignores_strain: bool,
}

impl<'a> WorkerPool<'a> {
    pub(crate) fn new(workers: &'a Workers, admitted: Option<&'a BTreeSet<WorkerId>>) -> Self {
        let mut pool = Self { workers, admitted, excluded: Vec::new(), ignores_strain: false };
        pool.ignores_strain = admitted.is_some() && !pool.has_eligible();
        pool
    }

    /// Excludes `nodes`, unless no eligible worker would remain.
    pub(crate) fn avoiding(self, nodes: &[NodeKey]) -> Self {
        let smaller = self.without(nodes);
        if nodes.is_empty() || smaller.has_eligible() { smaller } else { self }
    }

    /// Excludes the nodes on which a shard has failed, if another worker can take the shard, even a busy one.
    pub(crate) fn retrying(self, failed_on: &[NodeKey]) -> Self {
        if failed_on.is_empty() {
            return self;
        }
        let mut smaller = self.without(failed_on);
        smaller.ignores_strain |= !smaller.has_eligible();
        let will_take =
            |(id, worker): (WorkerId, &Worker)| smaller.is_eligible(id, worker) && worker.backoff_until.is_none();
        if smaller.members().any(will_take) { smaller } else { self }
    }

    /// Adds the workers on overloaded hosts to the pool, if the shard has failed on all other workers.
    pub(crate) fn preferring_other_than(mut self, failed_on: &[NodeKey]) -> Self {
        if !self.without(failed_on).has_eligible() {
            self.ignores_strain |= Self { ignores_strain: true, ..self.without(failed_on) }.has_eligible();
        }
        self
    }

    fn without(&self, nodes: &[NodeKey]) -> Self {
        Self { excluded: [&self.excluded[..], nodes].concat(), ..*self }
    }

    pub(crate) fn contains(&self, id: WorkerId, worker: &Worker) -> bool {
        self.admitted.is_none_or(|admitted| admitted.contains(&id)) && !self.excluded.contains(&worker.node)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = (WorkerId, &'a Worker)> {
        let workers = self.workers;
        let all = self.admitted.is_none().then(|| workers.iter()).into_iter().flatten();
        let admitted = self.admitted.into_iter().flatten().filter_map(move |&id| Some((id, workers.get(id)?)));
        all.chain(admitted).filter(|(_, worker)| !self.excluded.contains(&worker.node))
    }

    fn has_eligible(&self) -> bool {
        self.has_eligible_where(|_| true)
    }

    pub(crate) fn has_eligible_where(&self, is_wanted: impl Fn(NodeKey) -> bool) -> bool {
        self.members().any(|(id, worker)| is_wanted(worker.node) && self.is_eligible(id, worker))
    }

    /// Returns whether a worker is in this pool and can eventually get a shard.
    pub(crate) fn is_eligible(&self, id: WorkerId, worker: &Worker) -> bool {
        self.contains(id, worker) && self.workers.is_available(worker) && self.tolerates(worker)
    }

    /// Returns whether a worker of this pool may get a shard now, regardless of its load.
    pub(crate) fn is_willing(&self, worker: &Worker) -> bool {
        self.workers.takes_leases(worker) && self.tolerates(worker)
    }

    fn tolerates(&self, worker: &Worker) -> bool {
        self.ignores_strain || !self.workers.is_spared(worker)
    }

    /// Returns the workers with a free credit, least loaded first.
    pub(crate) fn free(&self) -> impl Iterator<Item = (WorkerId, &'a Worker)> {
        let mut spared = Vec::new();
        if self.ignores_strain {
            spared.extend(self.members().filter(|&(id, worker)| {
                self.workers.is_spared(worker)
                    && self.is_willing(worker)
                    && worker.has_free_credit()
                    && self.workers.reserved() != Some(id)
            }));
            spared.sort_by_key(|(_, worker)| worker.load_permille());
        }
        let is_empty = self.admitted.is_some_and(BTreeSet::is_empty);
        let free = self.workers.free().take_while(move |_| !is_empty);
        free.filter(|&(id, worker)| self.contains(id, worker)).chain(spared)
    }

    /// Chooses the worker for a quarantined shard that has failed on the nodes `failed_on`. The worker gets the shard
    /// once it is idle. Order of preference: a node where the shard has not failed, a worker without recent failures,
    /// an idle or already reserved worker. `suspects` are the nodes on which other unfinished shards have failed.
    /// Returns `None` if the preferred worker cannot get work now.
    pub(crate) fn for_quarantined(&self, failed_on: &[NodeKey], suspects: &[NodeKey]) -> Option<WorkerId> {
        let breaker = |worker: &Worker| self.workers.breaker(worker);
        let failures = |worker: &Worker| failed_on.iter().filter(|node| **node == worker.node).count();
        let has_failed =
            |worker: &Worker| failures(worker) > 0 || breaker(worker).failures > 0 || suspects.contains(&worker.node);
        let rank = |(id, worker): (WorkerId, &Worker)| {
            let is_reserved = self.workers.reserved() == Some(id);
            let load = worker.load_permille();
            (failures(worker), has_failed(worker), !breaker(worker).is_closed(), load != 0, !is_reserved, load, id)
        };
        let willing = self.members().filter(|(_, worker)| self.is_willing(worker));
        let (failed, is_suspect, .., worker) = willing.map(rank).min()?;
        let is_better = |other: &Worker| (failures(other) > 0, has_failed(other)) < (failed > 0, is_suspect);
        (!self.members().any(|(id, other)| self.is_eligible(id, other) && is_better(other))).then_some(worker)
    }
}
