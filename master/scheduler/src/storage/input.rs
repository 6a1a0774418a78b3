//! Checks that a worker has a job's inputs in the versions that the master saw at submission.
//!
//! A worker cannot tell a changed input from a stale copy. The master can: if it still finds the pinned version, the
//! worker is at fault. Otherwise the job fails, and no worker is blamed.

use super::context::{ANSWER_TIMEOUT_MS, CheckFailure, CheckId, ProbeContext, ProbedNode, Verdicts};
use super::listing::ListingVote;
use crate::types::Millis;
use quipu_spec::error::Code;
use quipu_spec::ids::WorkerId;
use quipu_spec::storage::{Listings, PinnedInput, ProbeRequest, StorageProblem};
use std::collections::BTreeMap;

/// Maximum number of inputs that are checked because a shard could not read them, in addition to the sampled inputs.
const SUSPECTS_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct InputCheck {
    id: CheckId,
    pub path: String,
    sample: Vec<PinnedInput>,
    /// The vote on the master's listings, until it is won. No worker passes before that.
    pub vote: Option<Box<ListingVote>>,
    /// The inputs that some worker could not read, latest first.
    suspects: Vec<PinnedInput>,
    /// The nodes that have not answered their probe yet, and when it was sent.
    asked: BTreeMap<ProbedNode, Millis>,
    /// The job's error, once the master has found that the input itself has changed.
    error: Option<(Code, String)>,
    pub verdicts: Verdicts,
}

/// Returns whether the problem may lie with the input rather than the worker.
fn may_be_change(problem: &StorageProblem) -> bool {
    matches!(problem, StorageProblem::Missing | StorageProblem::OtherVersion | StorageProblem::NewerVersion)
}

impl InputCheck {
    /// Starts the check. With `listings`, even empty ones, workers also vote on what the master found.
    pub(super) fn start(
        id: CheckId,
        sample: Vec<PinnedInput>,
        listings: Option<Listings>,
        context: &mut ProbeContext,
    ) -> Self {
        let path =
            sample.first().map(|input| input.path().to_owned()).or_else(|| listings.as_ref()?.keys().next().cloned());
        let vote = listings.map(|listings| Box::new(ListingVote::new(context.probe_id(id, 0), listings)));
        let (suspects, asked, error, verdicts) = Default::default();
        let mut check = Self { id, path: path.unwrap_or_default(), sample, vote, suspects, asked, error, verdicts };
        for worker in Vec::from_iter(context.workers.keys().copied()) {
            check.ask(worker, context);
        }
        check
    }

    pub(super) fn is_idle(&self) -> bool {
        self.asked.is_empty() && self.verdicts.faults.is_empty()
    }

    pub(super) fn take_error(&mut self) -> Option<(Code, String)> {
        self.error.take()
    }

    pub(super) fn ask(&mut self, worker: WorkerId, context: &mut ProbeContext) {
        let others = self.sample.iter().filter(|input| !self.suspects.contains(input));
        let inputs = self.suspects.iter().chain(others).cloned().collect();
        self.send(ProbedNode::Worker(worker), inputs, context);
    }

    fn send(&mut self, to: ProbedNode, inputs: Vec<PinnedInput>, context: &mut ProbeContext) {
        self.asked.entry(to).or_insert(context.now);
        context.send(to, context.probe_id(self.id, 0), ProbeRequest::Read(inputs));
    }

    pub(super) fn forget(&mut self, worker: WorkerId, context: &mut ProbeContext) {
        self.asked.remove(&ProbedNode::Worker(worker));
        self.vote.iter_mut().for_each(|vote| vote.forget(worker));
        self.verdicts.forget(worker, context);
    }

    /// Handles a worker that has the pinned inputs.
    fn pass(&mut self, worker: WorkerId, context: &mut ProbeContext) {
        let Some(vote) = &mut self.vote else { return self.verdicts.pass(worker, None, context) };
        vote.add(worker, context);
        if self.verdicts.faults.get(&worker).is_some_and(|fault| fault.problem != StorageProblem::OtherListing) {
            self.verdicts.forget(worker, context);
        }
    }

    pub(super) fn listed(&mut self, from: ProbedNode, found: Listings, context: &mut ProbeContext) {
        let Some(vote) = &mut self.vote else { return };
        for (worker, finding) in vote.answered(from, found, context) {
            self.verdicts.fail(worker, finding, context);
        }
        self.count_votes(context);
    }

    /// Ends the vote if it is won. Outvoted workers pass too, because they read only the files that the master chose.
    fn count_votes(&mut self, context: &mut ProbeContext) {
        if let Some(vote) = self.vote.take_if(|vote| vote.is_won(self.asked.len(), context.now)) {
            vote.waiting.iter().for_each(|worker| self.verdicts.pass(*worker, None, context));
        }
    }

    /// Handles the answer to a probe, or an input fault that an attempt reported. A late answer is harmless, because
    /// each shard checks the version of the input that it reads.
    pub(super) fn answered(
        &mut self,
        from: ProbedNode,
        fault: Option<(PinnedInput, StorageProblem)>,
        context: &mut ProbeContext,
    ) {
        self.asked.remove(&from);
        let ProbedNode::Worker(worker) = from else { return self.master_answered(fault, context) };
        let Some((input, problem)) = fault else { return self.pass(worker, context) };
        match &mut self.vote {
            Some(vote) if may_be_change(&problem) => vote.add_lacking(worker, problem == StorageProblem::NewerVersion),
            Some(vote) => vote.forget(worker),
            None => {}
        }
        let mut finding = CheckFailure::new(input.path(), problem);
        let asks_master = may_be_change(&finding.problem);
        finding.is_shown = !asks_master || self.verdicts.faults.get(&worker) == Some(&finding);
        self.verdicts.fail(worker, finding, context);
        self.suspects.retain(|known| *known != input);
        self.suspects.insert(0, input);
        self.suspects.truncate(SUSPECTS_MAX);
        if asks_master && !self.asked.contains_key(&ProbedNode::Master) {
            self.send(ProbedNode::Master, self.suspects.clone(), context);
        }
    }

    fn master_answered(&mut self, fault: Option<(PinnedInput, StorageProblem)>, context: &mut ProbeContext) {
        let Some((input, problem)) = fault.filter(|(_, problem)| may_be_change(problem)) else {
            for finding in self.verdicts.faults.values_mut() {
                context.have_faults_changed |= !std::mem::replace(&mut finding.is_shown, true);
            }
            return;
        };
        let path = input.path();
        let changed = |what| format!("{path:.300}: {what} after the job was submitted");
        self.error = match (&input, problem) {
            (_, StorageProblem::OtherVersion | StorageProblem::NewerVersion) => Some((Code::TableChanged, changed("the file was written to"))),
            (PinnedInput::Object(_), _) => Some((Code::TableChanged, changed("the object was deleted"))),
            // Do not fail the job yet: the master may have lost its own mount, and some worker may still find the
            // input.
            _ if self.verdicts.faults.len() < context.workers.len() => None,
            _ => self.verdicts.faults.keys().next().map(|worker| {
                let worker = context.name(ProbedNode::Worker(*worker));
                let message = format!(
                    "neither {worker} nor the master finds {path:.300}: it was removed, or its file system is not mounted"
                );
                (Code::StorageUnavailable, message)
            }),
        };
    }

    pub(super) fn tick(&mut self, context: &mut ProbeContext) {
        let now = context.now;
        let overdue = self.asked.iter().filter(|(_, at)| **at + ANSWER_TIMEOUT_MS <= now).map(|(node, _)| *node);
        for node in Vec::from_iter(overdue) {
            self.asked.remove(&node);
            if let ProbedNode::Worker(worker) = node {
                self.verdicts.fail(worker, CheckFailure::silent(&self.path), context);
            }
        }
        self.count_votes(context);
        self.vote.iter_mut().for_each(|vote| vote.tick(context));
        if self.verdicts.take_retry(context) {
            for worker in Vec::from_iter(self.verdicts.faults.keys().copied()) {
                self.ask(worker, context);
            }
        }
    }
}
