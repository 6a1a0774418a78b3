//! Checks that the master's own mounts were right when it resolved a job's tables.
//!
//! Workers that have the job's files list its paths too, and vote. The job starts once the master and the workers that
//! agree with it are a majority. If a worker finds other files, the master lists again: a directory that has changed
//! on the master's same mounts was written to after planning, and is no reason to disagree.
//!
//! A worker that lacks the job's files may be stale itself, so it counts only with evidence against the master: a
//! newer version of a file, or a contradicting listing.

use super::context::{ANSWER_TIMEOUT_MS, CheckFailure, ProbeContext, ProbedNode};
use crate::types::Millis;
use quipu_spec::ids::WorkerId;
use quipu_spec::storage::{ListingDigest, Listings, ProbeId, ProbeRequest, StorageProblem};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of voting workers, which bounds the load on the file server.
const VOTERS_MAX: usize = 6;
/// How long a node may take to list before it is asked again.
const REPEAT_MS: Millis = 10_000;
/// How long NFS caches attributes by default.
const CACHE_MS: Millis = 60_000;

#[derive(Clone, Debug)]
pub(super) struct ListingVote {
    probe: ProbeId,
    planned: Listings,
    /// The workers that have the job's files, and wait for the vote.
    pub waiting: BTreeSet<WorkerId>,
    lacking: BTreeMap<WorkerId, LackingWorker>,
    asked: BTreeMap<ProbedNode, Millis>,
    /// The latest answer of each waiting worker, and when it arrived.
    answers: BTreeMap<WorkerId, (Millis, Listings)>,
    /// The latest answer of the master.
    current: Listings,
    answered_at: Option<Millis>,
    disputed_at: Option<Millis>,
}

/// A worker that does not have one of the job's files in its pinned version.
#[derive(Clone, Debug, Default)]
struct LackingWorker {
    has_newer_file: bool,
    found: Option<Listings>,
}

impl LackingWorker {
    fn is_undecided(&self) -> bool {
        !self.has_newer_file && self.found.is_none()
    }
}

impl ListingVote {
    pub(super) fn new(probe: ProbeId, planned: Listings) -> Self {
        let (waiting, lacking, asked, answers, current) = Default::default();
        Self { probe, planned, waiting, lacking, asked, answers, current, answered_at: None, disputed_at: None }
    }

    fn ask(&mut self, node: ProbedNode, context: &mut ProbeContext) {
        if self.asked.get(&node).is_none_or(|at| at + REPEAT_MS <= context.now) {
            self.asked.insert(node, context.now);
            context.send(node, self.probe, ProbeRequest::List(self.planned.keys().cloned().collect()));
        }
    }

    /// Adds a worker that has the job's files, or has it vote again.
    pub(super) fn add(&mut self, worker: WorkerId, context: &mut ProbeContext) {
        self.lacking.remove(&worker);
        self.waiting.insert(worker);
        if self.waiting.len() <= VOTERS_MAX || self.answers.contains_key(&worker) {
            self.ask(ProbedNode::Worker(worker), context);
        }
    }

    /// Adds a worker that lacks one of the job's files, or has another version of it.
    pub(super) fn add_lacking(&mut self, worker: WorkerId, has_newer_file: bool) {
        if self.waiting.contains(&worker) {
            self.forget(worker);
        }
        self.lacking.entry(worker).or_default().has_newer_file = has_newer_file;
    }

    pub(super) fn forget(&mut self, worker: WorkerId) {
        self.lacking.remove(&worker);
        self.waiting.remove(&worker);
        self.answers.remove(&worker);
        self.asked.remove(&ProbedNode::Worker(worker));
    }

    /// Repeats overdue requests, and replaces lost voters.
    pub(super) fn tick(&mut self, context: &mut ProbeContext) {
        let others = self.waiting.iter().filter(|worker| !self.answers.contains_key(worker));
        let others = others.take(VOTERS_MAX.saturating_sub(self.answers.len())).copied().map(ProbedNode::Worker);
        for node in Vec::from_iter(others.chain(self.asked.keys().copied())) {
            self.ask(node, context);
        }
        // Workers without the job's files list only if the others have not settled the vote.
        if self.answers.is_empty() {
            return;
        }
        let undecided = self.lacking.iter().filter(|(_, worker)| worker.is_undecided());
        for worker in Vec::from_iter(undecided.map(|(id, _)| *id).take(VOTERS_MAX)) {
            self.ask(ProbedNode::Worker(worker), context);
        }
        if self.objections() > 0 {
            self.disputed_at.get_or_insert(context.now);
        }
    }

    /// Returns the number of workers that lack the job's files and have evidence against the master.
    fn objections(&self) -> usize {
        let is_disputed = |found: &Listings| self.disputed_path(found).is_some();
        self.lacking
            .values()
            .filter(|worker| worker.has_newer_file || worker.found.as_ref().is_some_and(is_disputed))
            .count()
    }

    /// Returns a path at which a worker's listings contradict the master's. Fewer files are no contradiction: the
    /// worker's cache may lag, and a shard reports a file that is really missing.
    fn disputed_path(&self, found: &Listings) -> Option<&str> {
        let is_disputed = |(path, planned): &(&String, &ListingDigest)| {
            let current = self.current.get(*path).filter(|current| current.mounts == planned.mounts).unwrap_or(planned);
            found.get(*path).into_iter().flat_map(|found| &found.groups).any(|(group, found)| {
                let planned = planned.groups.get(group);
                current.groups.get(group) == planned && planned.is_none_or(|own| found != own && found.0 >= own.0)
            })
        };
        self.planned.iter().find(is_disputed).map(|(path, _)| &**path)
    }

    /// Records an answer, and returns the workers that are now known to disagree with the master.
    pub(super) fn answered(
        &mut self,
        from: ProbedNode,
        found: Listings,
        context: &mut ProbeContext,
    ) -> Vec<(WorkerId, CheckFailure)> {
        let Some(asked_at) = self.asked.remove(&from) else { return Vec::new() };
        self.answered_at.get_or_insert(context.now);
        let (mut faults, mut asks_master) = (Vec::new(), false);
        match from {
            ProbedNode::Worker(worker) if self.lacking.contains_key(&worker) => {
                asks_master = self.disputed_path(&found).is_some();
                self.lacking.entry(worker).or_default().found = Some(found);
            }
            ProbedNode::Worker(worker) => drop(self.answers.insert(worker, (context.now, found))),
            ProbedNode::Master => self.current = found,
        }
        for (worker, (at, found)) in &self.answers {
            let Some(path) = self.disputed_path(found) else { continue };
            // Only a listing that began after the worker's must show the changes that the worker saw.
            if from == ProbedNode::Master && *at <= asked_at {
                faults.push((*worker, CheckFailure::new(path, StorageProblem::OtherListing)));
                self.disputed_at.get_or_insert(context.now);
            } else {
                asks_master = true;
            }
        }
        if asks_master {
            self.ask(ProbedNode::Master, context);
        }
        faults
    }

    /// Returns whether the master has a majority, however the remaining workers vote. `unchecked` workers have not yet
    /// said whether they have the job's files. A worker that cannot read a path abstains: it needs no lookup file.
    pub(super) fn is_won(&self, unchecked: usize, now: Millis) -> bool {
        let answers = self.answers.values().map(|(_, found)| found);
        let (against, others): (Vec<_>, Vec<_>) = answers.partition(|found| self.disputed_path(found).is_some());
        let agreeing = others.iter().filter(|found| found.len() == self.planned.len()).count();
        let remaining = (self.waiting.len() + unchecked).min(VOTERS_MAX).saturating_sub(self.answers.len());
        let is_closed = self.answered_at.is_some_and(|at| at + ANSWER_TIMEOUT_MS <= now);
        let while_open = |count| if is_closed { 0 } else { count };
        // Objections are not a sample, so they are weighed against all workers that have the files.
        let listing = self.waiting.iter().filter(|worker| {
            self.asked.contains_key(&ProbedNode::Worker(**worker)) && !self.answers.contains_key(worker)
        });
        let doubters = against.len() + while_open(listing.count());
        let undecided = unchecked + self.lacking.values().filter(|worker| worker.is_undecided()).count();
        !others.is_empty()
            && agreeing >= against.len() + while_open(remaining)
            && self.waiting.len().saturating_sub(doubters) >= doubters + self.objections() + while_open(undecided)
    }

    /// Returns whether the vote may still be won without a repair, so that the job must not fail yet.
    pub(super) fn is_pending(&self, now: Millis) -> bool {
        let is_cached = self.planned.values().any(|listing| listing.is_network);
        !self.waiting.is_empty() && self.disputed_at.is_none_or(|at| is_cached && now < at + CACHE_MS)
    }
}
