//! Verification by redundant execution: a result is accepted once two nodes have produced the same digest.
//!
//! ```text
//!   first result --> kept as its digest --> same digest again -----> recorded
//!                                      '--> another digest: both workers are quarantined, the job is held
//!                                              '--> third result, or no node left to produce one --> the job ends
//! ```
//!
//! A single node produces both results itself, which detects faulty memory but not a dishonest worker.

use super::Scheduler;
use super::jobs::ShardResult;
use super::types::{Effect, JobOutcome, ResultDigest};
use super::workers::NodeKey;
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::scheduling::Lease;

/// Maximum number of unconfirmed shards leased in one step. The rest wait for later steps.
const UNCONFIRMED_TRIED_MAX: usize = 4;
/// Number of unconfirmed shards scanned in one step, so that the shards of a namespace that must wait do not block
/// those of other namespaces.
const UNCONFIRMED_SEEN_MAX: usize = 64;

impl Scheduler {
    /// Returns whether a result may be recorded. If the result still needs confirmation, stores its digest. If it is
    /// the third result after two conflicting results, ends the job.
    pub(super) fn is_confirmed(
        &mut self,
        worker: WorkerId,
        lease: &Lease,
        first_row: u64,
        digest: ResultDigest,
    ) -> bool {
        let Some(job) = self.jobs.get(lease.job) else { return false };
        let Some(shard) = job.shard_at(first_row) else { return true };
        if !job.plan.verification.chooses(first_row) {
            return true;
        }
        let node = self.workers.get(worker).map_or(0, |worker| worker.node);
        let result = ShardResult { attempt: lease.attempt, worker, node, digest };
        let (rows, results) = (shard.rows, shard.results.clone());
        // A node may confirm its own result only if no other node is available.
        let is_for_others = results.first().is_some_and(|first| first.node == node)
            && self.pool(lease.job).has_eligible_where(|other| other != node && !shard.failed_on.contains(&other));
        let is_same = |other: &ShardResult| other.digest == digest;
        match results[..] {
            [] => self.await_result(lease.job, first_row, result),
            [first] if is_same(&first) && is_for_others => {
                if let Some(shard) = self.jobs.get_mut(lease.job).and_then(|job| job.shard_at_mut(first_row)) {
                    shard.results.clear();
                }
                self.await_result(lease.job, first_row, result);
            }
            [first] if is_same(&first) => {
                self.context.emit(Effect::ShowVerified { job: lease.job, is_alone: first.node == node });
                return true;
            }
            [first] => {
                for node in [first.node, node] {
                    self.workers.distrust(node, &mut self.context);
                }
                if let Some(job) = self.jobs.get_mut(lease.job) {
                    job.is_disputed = true;
                }
                self.await_result(lease.job, first_row, result);
            }
            [first, second, ..] => {
                let wrong = if [first.node, second.node].contains(&node) {
                    // A node that produced one of the conflicting results cannot break the tie.
                    None
                } else if is_same(&first) {
                    Some(second.worker)
                } else if is_same(&second) {
                    Some(first.worker)
                } else {
                    None
                };
                let workers = (first.worker, second.worker);
                self.end_job(lease.job, JobOutcome::Disputed { first_row, rows, workers, wrong });
            }
        }
        false
    }

    fn await_result(&mut self, job: JobId, first_row: u64, result: ShardResult) {
        let attempts = self.jobs.get(job).and_then(|job| job.shard_at(first_row)).map(|shard| shard.state.attempts());
        let (mine, others): (Vec<_>, Vec<_>) =
            attempts.into_iter().flatten().partition(|attempt| *attempt == result.attempt);
        if let ([_], [other]) = (&mine[..], &others[..]) {
            // The shard's other attempt is still running, and will confirm this result.
            let on = self.attempts.get(*other).map_or(result.worker, |other| other.worker);
            self.jobs.watch_shard(job, first_row, *other, on, &mut self.context);
        }
        self.jobs.await_result(job, first_row, result, &mut self.context);
        self.jobs.refresh(job, &mut self.groups);
    }

    /// Leases shards that need a confirming result, to nodes that have not produced a result for them yet.
    pub(super) fn lease_unconfirmed(&mut self) {
        let may_lead =
            |&(job, _): &(JobId, u64)| self.jobs.get(job).is_some_and(|state| self.groups.may_lead(state.group));
        let seen = self.jobs.unconfirmed().take(UNCONFIRMED_SEEN_MAX);
        let waiting: Vec<_> = seen.filter(may_lead).take(UNCONFIRMED_TRIED_MAX).collect();
        for (job, first_row) in waiting {
            let Some(state) = self.jobs.get(job).filter(|state| self.groups.may_lead(state.group)) else { continue };
            let Some(shard) = state.shard_at(first_row) else { continue };
            let is_other = |node: NodeKey| shard.results.iter().all(|result| result.node != node);
            let pool = self.pool(job);
            let other = pool.free().find(|(_, worker)| is_other(worker.node)).map(|(id, _)| id);
            let any = pool.free().next().map(|(id, _)| id);
            let worker = match (other, &shard.results[..]) {
                (Some(worker), _) => worker,
                _ if pool.has_eligible_where(is_other) => continue,
                (None, [first, second, ..]) => {
                    let (rows, workers) = (shard.rows, (first.worker, second.worker));
                    self.end_job(job, JobOutcome::Disputed { first_row, rows, workers, wrong: None });
                    continue;
                }
                (None, _) => match any {
                    Some(worker) => worker,
                    None => continue,
                },
            };
            self.grant(worker, job, first_row, None);
        }
    }
}
