//! State and types shared by all checks: the time, the workers, the pending effects, and verdicts.

use super::history::MountHistory;
use crate::types::{Millis, SchedulerEvent};
use quipu_spec::error::Code;
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use quipu_spec::storage::{Mount, ProbeId, ProbeRequest, StorageProblem, UsedMount};
use std::collections::{BTreeMap, BTreeSet};

/// How long a node may take to answer a probe after another node has answered it.
pub(super) const ANSWER_TIMEOUT_MS: Millis = 2_000;
/// The initial delay before a failed check is repeated. It doubles up to `RETRY_MAX_MS`.
const RETRY_MS: Millis = 500;
const RETRY_MAX_MS: Millis = 4_000;
/// The bits of a [`ProbeId`] that count the rounds of its check.
const ROUND_BITS: u32 = 24;

/// A node that answers probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbedNode {
    Worker(WorkerId),
    /// The leading master. It only reads, and need not have the output directory mounted.
    Master,
}

/// Commands that the dispatcher must execute for the storage checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageEffect {
    Probe {
        to: ProbedNode,
        probe: ProbeId,
        request: ProbeRequest,
    },
    /// Pass this event to the scheduler.
    Schedule(SchedulerEvent),
    /// Fail the job, if it still has shards to run.
    FailJob {
        job: JobId,
        code: Code,
        message: String,
    },
    /// Durably store this list of mounts, replacing the previous list.
    RecordMounts(Vec<UsedMount>),
    /// Refresh the reported storage faults, because [`super::StorageChecks::faults`] may have changed.
    ShowFaults,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CheckId(u64);

#[derive(Clone, Debug)]
pub(super) struct ProbedWorker {
    pub node: NodeId,
    pub joined_at: Millis,
}

#[derive(Clone, Debug)]
pub(super) struct ProbeContext {
    pub now: Millis,
    pub workers: BTreeMap<WorkerId, ProbedWorker>,
    /// Workers that have timed out and not answered since. A round does not wait for them.
    pub silent: BTreeSet<WorkerId>,
    /// Time until which the master is not probed for buckets, because such a probe timed out.
    pub buckets_unreachable_until: Millis,
    pub history: MountHistory,
    /// The workers whose verdicts the current check has changed.
    pub changed: Vec<WorkerId>,
    pub have_faults_changed: bool,
    pub effects: Vec<StorageEffect>,
    seed: u64,
    checks_started: u64,
}

impl ProbeContext {
    pub(super) fn new(seed: u64, used: Vec<UsedMount>) -> Self {
        let (workers, silent, changed, effects) = Default::default();
        let history = MountHistory::new(used);
        Self {
            now: 0,
            workers,
            silent,
            buckets_unreachable_until: 0,
            history,
            changed,
            have_faults_changed: false,
            effects,
            seed,
            checks_started: 0,
        }
    }

    pub(super) fn add_worker(&mut self, worker: WorkerId, node: NodeId) {
        self.workers.insert(worker, ProbedWorker { node, joined_at: self.now });
    }

    pub(super) fn remove_worker(&mut self, worker: WorkerId) -> bool {
        self.silent.remove(&worker);
        self.workers.remove(&worker).is_some()
    }

    /// Records that a node has answered. Returns false if the node is a worker that is not connected.
    pub(super) fn hear(&mut self, from: ProbedNode) -> bool {
        let ProbedNode::Worker(worker) = from else { return true };
        self.silent.remove(&worker);
        self.workers.contains_key(&worker)
    }

    pub(super) fn next_check(&mut self) -> CheckId {
        self.checks_started += 1;
        CheckId(self.checks_started)
    }

    pub(super) fn probe_id(&self, check: CheckId, round: u64) -> ProbeId {
        ProbeId(self.seed ^ ((check.0 << ROUND_BITS) | (round % (1 << ROUND_BITS))))
    }

    pub(super) fn check_of(&self, probe: ProbeId) -> CheckId {
        CheckId((probe.0 ^ self.seed) >> ROUND_BITS)
    }

    pub(super) fn send(&mut self, to: ProbedNode, probe: ProbeId, request: ProbeRequest) {
        self.effects.push(StorageEffect::Probe { to, probe, request });
    }

    pub(super) fn schedule(&mut self, event: SchedulerEvent) {
        self.effects.push(StorageEffect::Schedule(event));
    }

    /// Returns a node's name for use in error messages.
    pub(super) fn name(&self, node: ProbedNode) -> String {
        let ProbedNode::Worker(worker) = node else { return "the master".to_owned() };
        self.workers.get(&worker).map_or_else(|| "a lost worker".to_owned(), |worker| format!("worker {}", worker.node))
    }
}

/// Why one worker has failed a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CheckFailure {
    pub path: String,
    pub problem: StorageProblem,
    /// Whether the worker has not answered at all.
    pub is_silent: bool,
    /// Whether the worker is known to be at fault, so that the cluster's status shows the failure.
    pub is_shown: bool,
}

impl CheckFailure {
    pub(super) fn new(path: &str, problem: StorageProblem) -> Self {
        Self { path: path.to_owned(), problem, is_silent: false, is_shown: true }
    }

    pub(super) fn silent(path: &str) -> Self {
        Self { is_silent: true, ..Self::new(path, StorageProblem::Unresponsive) }
    }
}

/// The results of a check. A worker that is in neither `passed` nor `faults` has no result yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Verdicts {
    /// The workers that passed the check, each with the mount on which it sees the output directory.
    pub passed: BTreeMap<WorkerId, Option<Mount>>,
    pub faults: BTreeMap<WorkerId, CheckFailure>,
    /// When the check is repeated.
    pub retry_at: Option<Millis>,
    /// The number of retries since all workers last passed.
    pub retries: u32,
}

impl Verdicts {
    pub(super) fn has_passed(&self, worker: WorkerId) -> bool {
        self.passed.contains_key(&worker)
    }

    pub(super) fn pass(&mut self, worker: WorkerId, mount: Option<Mount>, context: &mut ProbeContext) {
        self.forget(worker, context);
        self.passed.insert(worker, mount);
    }

    pub(super) fn fail(&mut self, worker: WorkerId, finding: CheckFailure, context: &mut ProbeContext) {
        if self.faults.get(&worker) != Some(&finding) {
            self.forget(worker, context);
            self.faults.insert(worker, finding);
            context.have_faults_changed = true;
        }
        self.retry_later(context);
    }

    pub(super) fn forget(&mut self, worker: WorkerId, context: &mut ProbeContext) {
        self.passed.remove(&worker);
        context.have_faults_changed |= self.faults.remove(&worker).is_some();
        context.changed.push(worker);
    }

    pub(super) fn retry_later(&mut self, context: &ProbeContext) {
        self.retry_at.get_or_insert(context.now + (RETRY_MS << self.retries.min(16)).min(RETRY_MAX_MS));
    }

    /// Returns whether it is time to repeat the check, and if so clears the retry time.
    pub(super) fn take_retry(&mut self, context: &ProbeContext) -> bool {
        let is_due = self.retry_at.take_if(|at| *at <= context.now).is_some();
        self.retries += u32::from(is_due);
        is_due
    }
}
