//! Completions whose records are being written. A worker is told to drop its output only after the record is durable.

use super::transfers::StoredOutput;
use super::{Context, DispatcherMessage};
use crate::jobs::results::StoredRows;
use quipu_master_store::command::{Command, Completion};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::wire::{Lease, ShardOutput};
use quipu_scheduler::RowRange;
use quipu_spec::ids::{NodeId, WorkerId};
use std::collections::VecDeque;

/// A result as its worker reported it, with its stored output.
pub(super) struct CompletedOutput {
    pub counts: ShardOutput,
    pub stored: StoredOutput,
    pub made_by: Option<NodeId>,
}

/// A completion as its worker reported it.
pub(super) struct Completed {
    pub worker: WorkerId,
    pub lease: Lease,
    pub busy_us: u64,
    pub output: ShardOutput,
}

/// A completion whose record is being written.
pub struct RecordedShard {
    number: u64,
    pub(super) lease: Lease,
    pub(super) completion: Completion,
    /// The place of its rows, if they are not part of the job's results yet.
    pub(super) stored: Option<StoredRows>,
}

/// Proposes records, and keeps the messages that wait for them.
#[derive(Default)]
pub(super) struct Recorder {
    /// Number of the last completion that was proposed; they are decided in this order.
    proposed: u64,
    /// The workers to tell that an output may be dropped, each after the completion of this number is durable.
    acknowledgements: VecDeque<(u64, WorkerId, Lease)>,
    /// Completions that came while the store was busy. Each holds a credit of its worker, so they are few.
    held_back: VecDeque<Completed>,
}

impl Recorder {
    /// Proposes the record of a completion that counts.
    pub fn propose(&mut self, ctx: &Context, lease: Lease, rows: RowRange, output: CompletedOutput) {
        let CompletedOutput { counts, stored: StoredOutput { rows: mut stored, record }, made_by } = output;
        let completion = Completion {
            job: lease.job,
            epoch: ctx.epoch,
            shard: lease.shard,
            first_row: rows.first_row,
            rows: rows.rows,
            failed: counts.failed,
            errors: counts.errors,
            output: record,
            made_by,
            place: stored.as_ref().and_then(StoredRows::place),
        };
        if let Some(in_memory) = stored.take_if(|stored| matches!(stored, StoredRows::Memory(_)))
            && let Some(entry) = ctx.args.jobs.get(lease.job)
        {
            // In memory: a dispatcher that dies would lose the rows on their way back from the store.
            entry.end_results_before(&completion.errors);
            entry.results.commit(rows.first_row, rows.rows, in_memory);
        }
        self.proposed += 1;
        let span = ctx.attempts().recording(&lease, unix_ms());
        let commit = span.as_ref().map(|span| super::spans::commit(1, span.context()));
        let shard = Box::new(RecordedShard { number: self.proposed, lease, completion: completion.clone(), stored });
        ctx.propose(Command::Complete(Box::new(completion)), move |outcome| {
            drop(commit);
            if let Some(mut span) = span {
                span.set("quipu.attempt.outcome", quipu_api::detail::AttemptOutcome::Completed.name());
            }
            DispatcherMessage::Recorded(shard, outcome)
        });
    }

    /// Returns the workers to acknowledge once the completion with this number, and all earlier ones, are on disk.
    pub fn acknowledgements_after(&mut self, done: &RecordedShard) -> Vec<(WorkerId, Lease)> {
        let mut due = Vec::new();
        while let Some((_, worker, lease)) = self.acknowledgements.pop_front_if(|(after, ..)| *after <= done.number) {
            due.push((worker, lease));
        }
        due
    }

    /// Acknowledges once everything before is durable: a duplicate is superfluous only when the first completion is.
    pub fn acknowledge_later(&mut self, worker: WorkerId, lease: Lease) {
        self.acknowledgements.push_back((self.proposed, worker, lease));
    }

    /// Keeps a completion until there is room in the store.
    pub fn hold_back(&mut self, completed: Completed) {
        if !self.held_back.iter().any(|held| held.lease == completed.lease) {
            self.held_back.push_back(completed);
        }
    }

    /// The oldest completion that was held back.
    pub fn next_held_back(&mut self) -> Option<Completed> {
        self.held_back.pop_front()
    }
}
