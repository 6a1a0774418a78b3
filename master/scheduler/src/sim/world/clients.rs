//! Simulated clients, which resubmit a job until it is acknowledged, and wait until its end is acknowledged.

use super::{Act, World};
use crate::SchedulerEvent;
use crate::sim::store::Record;
use quipu_spec::ids::JobId;

/// Chance per step that a client changes its job, in simulations with such clients.
const CHANGED_PERMILLE: u64 = 150;

impl World {
    pub(super) fn step_job(&mut self, index: usize) {
        if self.master_paused_until > self.now {
            self.at(self.master_paused_until, Act::JobStep(index));
            return;
        }
        let job = JobId(index as u64 + 1);
        let truth = &self.jobs[index];
        let (rows, window_rows, step_ms) = (truth.rows, truth.window_rows, truth.step_ms);
        let cancel_at = truth.cancel_at;
        let plan = truth.plan.clone();
        if self.acknowledged_ends.contains_key(&job) {
            if cancel_at.is_some() {
                // A client may cancel a job that has just ended.
                self.deliver(SchedulerEvent::JobCancelled { job });
            }
            return;
        }
        self.at(self.now + step_ms, Act::JobStep(index));
        let Some(seen) = self.ledger.jobs.get(&job) else {
            if !self.store.is_submit_pending(job) {
                self.propose(Record::Submitted { job, plan });
            }
            return;
        };
        if let Some(outcome) = seen.outcome {
            // The outcome may have become durable just before a crash that lost the acknowledgement.
            if self.store.recover()[&job].outcome.is_some() {
                self.acknowledge_end(job, outcome);
            }
            return;
        }
        let (rows_known, rows_final, prefix, window) = (seen.rows_known, seen.rows_final, seen.prefix(), seen.window);
        let (priority, was_paused) = (seen.plan.priority, seen.plan.is_paused);
        self.acknowledged_submits.insert(job);
        if cancel_at.is_some_and(|at| at <= self.now) {
            self.deliver(SchedulerEvent::JobCancelled { job });
            return;
        }
        let is_calm = self.is_calm();
        if let Some(rng) = &mut self.changes
            && (is_calm && was_paused || !is_calm && rng.permille(CHANGED_PERMILLE))
        {
            let is_paused = !is_calm && rng.permille(500);
            let priority = if rng.permille(300) { rng.pick(&[-100, 0, 7]) } else { priority };
            return self.deliver(SchedulerEvent::JobChanged { job, priority, is_paused });
        }
        if !rows_final {
            let known = rows.min(rows_known + self.rng.within(1..rows / 4 + 2));
            let last = known == rows && self.rng.permille(500);
            self.deliver(SchedulerEvent::RowsKnown { job, rows: known, last });
        }
        if let Some(window_rows) = window_rows
            && prefix + window_rows > window
        {
            self.deliver(SchedulerEvent::WindowMoved { job, up_to_row: prefix + window_rows });
        }
    }
}
