//! Checks, in rounds, that all workers reach the same storage under the path of a dataset.
//!
//! ```text
//!   Mark: each worker creates a file --> Look: each looks for these --> Witness: so does the master --> Clean
//!                                                    '------- all agree, on a recorded mount -----------^
//! ```
//! The marker files have new names in each round, so neither a copy of the directory nor a cache of failed lookups can
//! mislead the check.
//!
//! Two object stores may have one endpoint name. So in a bucket, the marker file with which a worker passed the check
//! is kept until the job ends, and the worker's leases name that file.

use super::context::{ANSWER_TIMEOUT_MS, CheckFailure, CheckId, ProbeContext, ProbedNode, StorageEffect, Verdicts};
use super::views::{SharedView, ViewChoice, Views, is_bucket};
use crate::types::Millis;
use quipu_spec::ids::WorkerId;
use quipu_spec::storage::{
    Mount, NESTED_MOUNTS_MAX, ProbeAnswer, ProbeFindings, ProbeId, ProbeMark, ProbeRequest, StorageProblem,
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum duration of one phase of a probe round, even if no node has answered.
const PHASE_MAX_MS: Millis = 4 * ANSWER_TIMEOUT_MS;
/// How long the master is not probed for buckets after a timeout, so that it does not delay other jobs.
const BUCKETS_UNREACHABLE_MS: Millis = 60_000;
/// If the last probe round is at least this old, a bucket is probed again before the commit. A copy of the bucket that
/// was made after that round would contain the same marker files.
const BUCKET_PROOF_MS: Millis = 1_000;
/// The name of the nonexistent dataset that is probed when a configured directory is checked without a job.
const SURVEY_DATASET: &str = "_quipu-survey/";
/// Maximum size of a mount's description. A longer description comes from a faulty worker, and must not reach the job
/// log.
const MOUNT_BYTES_MAX: usize = 8_192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundPhase {
    Mark,
    Look,
    Witness,
}

#[derive(Clone, Debug)]
struct Round {
    probe: ProbeId,
    phase: RoundPhase,
    /// The workers that were connected when the round started.
    workers: Vec<WorkerId>,
    /// The nodes that have not answered yet in this phase.
    pending: BTreeSet<ProbedNode>,
    /// Whether any node has answered without an error in this phase.
    has_success: bool,
    deadline: Millis,
    marks: BTreeMap<WorkerId, ProbeMark>,
    /// The mount on which each node created its marker file.
    mounts: BTreeMap<ProbedNode, Mount>,
    reports: BTreeMap<ProbedNode, ProbeFindings>,
    faults: BTreeMap<WorkerId, CheckFailure>,
}

impl Round {
    fn begin(&mut self, phase: RoundPhase, nodes: Vec<ProbedNode>, dir: &str, context: &mut ProbeContext) {
        // Sort the marker files in the deepest directories first: a node that lacks a mount may still share the
        // directories above the mount point.
        let mut marks = Vec::from_iter(self.marks.values().copied());
        marks.sort();
        for &node in &nodes {
            let (dir, marks) = (dir.to_owned(), marks.clone());
            let request = match (phase, node) {
                (RoundPhase::Mark, ProbedNode::Worker(worker)) => ProbeRequest::Mark { dir, number: worker.0 },
                (_, ProbedNode::Worker(worker)) => {
                    ProbeRequest::Look { dir, marks, own: self.marks.get(&worker).copied() }
                }
                (_, ProbedNode::Master) => ProbeRequest::Look { dir, marks, own: None },
            };
            context.send(node, self.probe, request);
        }
        let wait_ms = if phase == RoundPhase::Witness { ANSWER_TIMEOUT_MS } else { PHASE_MAX_MS };
        (self.phase, self.has_success, self.deadline) = (phase, false, context.now + wait_ms);
        self.pending = BTreeSet::from_iter(nodes);
    }

    fn is_phase_over(&self, context: &ProbeContext) -> bool {
        let is_silent = |node: &ProbedNode| matches!(node, ProbedNode::Worker(id) if context.silent.contains(id));
        self.pending.is_empty()
            || self.deadline <= context.now
            || (self.has_success && self.pending.iter().all(is_silent))
    }

    /// Returns the number of workers whose storage is unknown.
    fn unknown(&self) -> usize {
        let is_unknown = |(worker, finding): &(&WorkerId, &CheckFailure)| {
            !self.reports.contains_key(&ProbedNode::Worker(**worker))
                && matches!(
                    finding.problem,
                    StorageProblem::Unresponsive | StorageProblem::Io(_) | StorageProblem::Remounted
                )
        };
        self.faults.iter().filter(is_unknown).count()
    }

    fn clean(self, is_accepted: bool, context: &mut ProbeContext) {
        let (connected, lost): (Vec<_>, Vec<_>) = self.workers.iter().partition(|id| context.workers.contains_key(*id));
        for &worker in connected {
            let orphans = lost.iter().map(|worker: &&WorkerId| worker.0).collect();
            context.send(ProbedNode::Worker(worker), self.probe, ProbeRequest::Clean { orphans, is_accepted });
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct OutputCheck {
    id: CheckId,
    /// The dataset that is probed.
    dir: String,
    /// The path shown in error messages: the dataset, or the configured directory if that is what is checked.
    pub path: String,
    has_job: bool,
    rounds: u64,
    last_started_at: Millis,
    round: Option<Round>,
    /// Whether a worker has joined during the round.
    is_outdated: bool,
    /// For each worker that passed, the round whose marker file it must still find. Empty unless a job writes to a
    /// bucket.
    proofs: BTreeMap<WorkerId, ProbeId>,
    /// The finished rounds whose marker files are not deleted yet. The flag is true if the round relied on the file
    /// with which an operator accepts new storage.
    uncleaned: Vec<(Round, bool)>,
    /// Whether some of the job's files went to a different object store. A second node must then confirm that a worker
    /// sees the right store.
    needs_second_node: bool,
    /// The mount points that the master, or most nodes on the chosen storage, have had inside the dataset.
    pub nested_mounts: BTreeSet<String>,
    pub verdicts: Verdicts,
}

impl OutputCheck {
    pub(super) fn start(id: CheckId, dir: String, nested_mounts: Vec<String>, context: &mut ProbeContext) -> Self {
        Self { nested_mounts: BTreeSet::from_iter(nested_mounts), ..Self::new(id, dir.clone(), dir, true, context) }
    }

    /// Checks a configured directory without a job. Reports faults only on evidence that the directory itself is
    /// shared, since it may just contain shared mounts.
    pub(super) fn survey(id: CheckId, root: String, context: &mut ProbeContext) -> Self {
        Self::new(id, format!("{root}{SURVEY_DATASET}"), root, false, context)
    }

    fn new(id: CheckId, dir: String, path: String, has_job: bool, context: &mut ProbeContext) -> Self {
        let verdicts = Verdicts::default();
        let mut check = Self {
            id,
            dir,
            path,
            has_job,
            rounds: 0,
            last_started_at: 0,
            round: None,
            is_outdated: false,
            proofs: BTreeMap::new(),
            uncleaned: Vec::new(),
            needs_second_node: false,
            nested_mounts: BTreeSet::new(),
            verdicts,
        };
        check.repeat(context);
        check
    }

    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none() && self.verdicts.retry_at.is_none()
    }

    /// Starts a probe round now, or after the current round ends.
    pub(super) fn repeat(&mut self, context: &mut ProbeContext) {
        self.is_outdated = self.round.is_some();
        if self.is_outdated || context.workers.is_empty() {
            return;
        }
        self.rounds += 1;
        self.last_started_at = context.now;
        self.verdicts.retry_at = None;
        let workers = Vec::from_iter(context.workers.keys().copied());
        let nodes = workers.iter().copied().map(ProbedNode::Worker).collect();
        let (probe, phase) = (context.probe_id(self.id, self.rounds), RoundPhase::Mark);
        let (pending, has_success, deadline, marks, mounts, reports, faults) = Default::default();
        let round = Round { probe, phase, workers, pending, has_success, deadline, marks, mounts, reports, faults };
        self.round.insert(round).begin(phase, nodes, &self.dir, context);
    }

    /// Returns the round in which a worker created the marker file that identifies its bucket.
    pub(super) fn proof_of(&self, worker: WorkerId) -> Option<ProbeId> {
        self.proofs.get(&worker).copied()
    }

    pub(super) fn commit_due(&mut self, context: &mut ProbeContext) {
        if is_bucket(&self.dir) && self.last_started_at + BUCKET_PROOF_MS <= context.now {
            self.renew(context);
        }
    }

    pub(super) fn files_lost(&mut self, context: &mut ProbeContext) {
        self.needs_second_node = is_bucket(&self.dir);
        self.renew(context);
    }

    pub(super) fn job_ended(&mut self, context: &mut ProbeContext) {
        (self.has_job, self.needs_second_node) = (false, false);
        self.proofs.clear();
        self.remove_unused_marks(context);
    }

    /// Discards the results of all workers that passed, so that each must pass a new round before it is admitted.
    fn renew(&mut self, context: &mut ProbeContext) {
        for worker in Vec::from_iter(self.verdicts.passed.keys().copied()) {
            self.verdicts.forget(worker, context);
        }
        self.remove_unused_marks(context);
        self.abandon_round(context);
        self.repeat(context);
    }

    fn remove_unused_marks(&mut self, context: &mut ProbeContext) {
        self.proofs.retain(|worker, _| self.verdicts.has_passed(*worker));
        let used = BTreeSet::from_iter(self.proofs.values().copied());
        for (round, is_accepted) in self.uncleaned.extract_if(.., |(round, _)| !used.contains(&round.probe)) {
            round.clean(is_accepted, context);
        }
    }

    pub(super) fn abandon_round(&mut self, context: &mut ProbeContext) {
        if let Some(round) = self.round.take() {
            round.clean(false, context);
        }
    }

    pub(super) fn forget(&mut self, worker: WorkerId, context: &mut ProbeContext) {
        self.verdicts.forget(worker, context);
        // This worker's report may be needed to tell which other workers share storage, so restart the round.
        if self.round.as_ref().is_some_and(|round| round.workers.contains(&worker)) {
            self.abandon_round(context);
            self.repeat(context);
        }
    }

    pub(super) fn attempt_failed(&mut self, worker: WorkerId, problem: StorageProblem, context: &mut ProbeContext) {
        self.verdicts.fail(worker, CheckFailure::new(&self.path, problem), context);
    }

    pub(super) fn answered(
        &mut self,
        from: ProbedNode,
        probe: ProbeId,
        answer: ProbeAnswer,
        context: &mut ProbeContext,
    ) {
        let Some(round) = self.round.as_mut().filter(|round| round.probe == probe) else { return };
        let matches_phase = matches!(answer, ProbeAnswer::Mark(_)) == (round.phase == RoundPhase::Mark);
        if !matches_phase || !round.pending.remove(&from) {
            return;
        }
        let outcome = match (answer, from) {
            (ProbeAnswer::Mark(marked), ProbedNode::Worker(worker)) => marked.map(|(levels_up, mount)| {
                round.mounts.insert(from, mount);
                round.marks.insert(worker, ProbeMark { levels_up, number: worker.0 });
            }),
            (ProbeAnswer::Look(Err(problem)), _) => Err(problem),
            (ProbeAnswer::Look(Ok(found)), _)
                if found.mount.point.len() + found.mount.source.len() <= MOUNT_BYTES_MAX =>
            {
                if round.mounts.get(&from).is_some_and(|marked| *marked != found.mount || found.seen.is_empty()) {
                    Err(StorageProblem::Remounted)
                } else {
                    round.reports.insert(from, found);
                    Ok(())
                }
            }
            _ => Err(StorageProblem::Io("its answer to a probe is invalid".into())),
        };
        match (outcome, from) {
            (Ok(()), _) if !std::mem::replace(&mut round.has_success, true) => {
                // A worker that is always slower than the others gets more time in later rounds.
                round.deadline = round.deadline.min(context.now + (ANSWER_TIMEOUT_MS << self.verdicts.retries.min(2)));
            }
            (Err(problem), ProbedNode::Worker(worker)) => {
                round.faults.entry(worker).or_insert_with(|| CheckFailure::new(&self.path, problem));
            }
            _ => {}
        }
        self.advance(context);
    }

    pub(super) fn tick(&mut self, context: &mut ProbeContext) {
        if self.round.is_some() {
            self.advance(context);
        } else if self.verdicts.take_retry(context) {
            self.repeat(context);
        }
    }

    fn advance(&mut self, context: &mut ProbeContext) {
        let Some(mut round) = self.round.take_if(|round| round.is_phase_over(context)) else { return };
        let late = std::mem::take(&mut round.pending);
        for node in &late {
            if let ProbedNode::Worker(worker) = *node {
                context.silent.insert(worker);
                round.faults.entry(worker).or_insert_with(|| CheckFailure::silent(&self.path));
            } else if is_bucket(&self.dir) {
                context.buckets_unreachable_until = context.now + BUCKETS_UNREACHABLE_MS;
            }
        }
        let views = Views::new(&self.dir, &round.marks, &round.reports, round.unknown(), &context.history);
        match round.phase {
            _ if round.marks.is_empty() => return self.conclude(round, &views, context),
            RoundPhase::Mark => {
                // A worker that cannot write may still know where the dataset is.
                let nodes = round.workers.iter().copied().map(ProbedNode::Worker).filter(|node| !late.contains(node));
                round.begin(RoundPhase::Look, nodes.collect(), &self.dir, context);
            }
            RoundPhase::Look if views.need_witness(context) => {
                round.begin(RoundPhase::Witness, vec![ProbedNode::Master], &self.dir, context);
            }
            RoundPhase::Look | RoundPhase::Witness => return self.conclude(round, &views, context),
        }
        self.round = Some(round);
    }

    /// Adds the mounts inside the dataset that most nodes have, and at least two. Any other is a fault of its workers,
    /// which leave the commit to the rest.
    fn add_nested_mounts(&mut self, round: &Round, view: &SharedView) {
        let mut counts = BTreeMap::<&String, usize>::new();
        for point in view.nodes.iter().filter_map(|node| round.reports.get(node)).flat_map(|found| &found.nested_mounts)
        {
            *counts.entry(point).or_default() += 1;
        }
        counts.retain(|point, count| *count > (view.nodes.len() / 2).max(1) && point.len() <= MOUNT_BYTES_MAX);
        self.add_mounts(counts.into_keys().cloned());
    }

    pub(super) fn add_mounts(&mut self, points: impl IntoIterator<Item = String>) {
        let capacity = NESTED_MOUNTS_MAX.saturating_sub(self.nested_mounts.len());
        self.nested_mounts.extend(points.into_iter().take(capacity));
    }

    fn conclude(&mut self, round: Round, views: &Views, context: &mut ProbeContext) {
        // Forget the marker file of any worker that has failed since the last round, so that it gets a new marker file.
        self.remove_unused_marks(context);
        let is_unconfirmed = self.needs_second_node && round.reports.len() == 1;
        let choice = match views.choose(context) {
            ViewChoice::Chosen(view) if is_unconfirmed && !view.is_accepted => ViewChoice::Undecided,
            choice => choice,
        };
        let chosen = if let ViewChoice::Chosen(view) = choice { Some(view) } else { None };
        let is_quiet = self.path != self.dir && !chosen.is_some_and(SharedView::has_evidence);
        self.verdicts.retry_at = None;
        for &worker in &round.workers {
            let node = ProbedNode::Worker(worker);
            let finding = round.faults.get(&worker).cloned();
            match finding.or_else(|| Some(CheckFailure::new(&self.path, views.problem(node, choice, context)?))) {
                _ if is_quiet => self.verdicts.forget(worker, context),
                Some(mut finding) => {
                    finding.is_shown = !matches!(finding.problem, StorageProblem::Link(_) | StorageProblem::BadPath(_))
                        || chosen.is_some();
                    self.verdicts.fail(worker, finding, context);
                }
                None if chosen.is_some() => {
                    self.verdicts.pass(worker, round.reports.get(&node).map(|found| found.mount.clone()), context);
                    if self.has_job && is_bucket(&self.dir) {
                        // Keep the worker's earlier marker file, because a running attempt may be about to look for it.
                        self.proofs.entry(worker).or_insert(round.probe);
                    }
                }
                None => {
                    self.verdicts.forget(worker, context);
                    self.verdicts.retry_later(context);
                }
            }
        }
        if self.verdicts.retry_at.is_none() {
            self.verdicts.retries = 0;
        }
        let used =
            chosen.filter(|view| view.has_writer && (self.has_job || (view.is_certain() && !views.is_doubted(view))));
        if let Some(view) = used {
            self.add_nested_mounts(&round, view);
            // Do not record the mount of a worker that cannot write: it created no marker file, so no other node has
            // confirmed its mount.
            let proven =
                view.nodes.iter().filter(|node| **node == ProbedNode::Master || round.mounts.contains_key(node));
            let mounts = proven.filter_map(|node| round.reports.get(node)).map(|found| &found.mount);
            if let Some(list) = context.history.record(&self.dir, mounts.collect()) {
                context.effects.push(StorageEffect::RecordMounts(list));
            }
        }
        self.uncleaned.push((round, used.is_some_and(|view| view.is_accepted)));
        self.remove_unused_marks(context);
        if self.is_outdated {
            self.repeat(context);
        }
    }
}
