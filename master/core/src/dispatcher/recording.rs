//! Writes the records of completed shards to the store. A worker may drop its output only after the record is durable.

use super::transfers::StoredOutput;
use super::{Context, DispatcherMessage};
use quipu_master_jobs::entry::JobEntry;
use quipu_master_results::log::StoredRows;
use quipu_master_store::StoreError;
use quipu_master_store::command::{Command, CommandOutcome, Completion};
use quipu_master_store::record::OutputRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::wire::{Lease, ShardOutput};
use quipu_node::telemetry::spans::TraceSpan;
use quipu_scheduler::RowRange;
use quipu_spec::ids::{NodeId, WorkerId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;

/// How long a shard's completion may wait to be committed in a batch with others. On a replicated master, a commit
/// costs several times as much as all other work for a shard. A new leader repeats at most this much work.
const BATCH_DELAY: Duration = Duration::from_secs(1);
const BATCH_SHARDS_MAX: usize = 256;
/// The maximum size of an output that is batched. Larger ones are recorded immediately.
const BATCHED_BYTES_MAX: usize = 64 << 10;

/// A shard's result as its worker reported it, with the stored output.
pub(super) struct CompletedOutput {
    pub counts: ShardOutput,
    pub stored: StoredOutput,
    pub made_by: Option<NodeId>,
    pub busy_us: u64,
}

/// A completed shard as its worker reported it.
pub(super) struct Completed {
    pub worker: WorkerId,
    pub lease: Lease,
    pub busy_us: u64,
    pub output: ShardOutput,
}

/// A completed shard whose record is being written.
pub(crate) struct RecordedShard {
    number: u64,
    pub(super) lease: Lease,
    pub(super) completion: Completion,
    /// The location of the shard's rows, if they are not part of the job's results yet.
    pub(super) stored: Option<StoredRows>,
    /// See [`StoredOutput::hidden_rows`].
    pub(super) hidden_rows: u64,
}

/// Proposes the records of completed shards to the store, and queues the messages that must wait for those records.
#[derive(Default)]
pub(super) struct Recorder {
    /// The sequence number of the last proposed completion. The store decides completions in this order.
    proposed: u64,
    /// Pending acknowledgements, each with the sequence number of the completion that must be durable first.
    acknowledgements: VecDeque<(u64, WorkerId, Lease)>,
    /// Completions that arrived while the store was busy. Their number is bounded, because each uses one of its
    /// worker's credits.
    held_back: VecDeque<Completed>,
    /// Completions that wait to be committed together, each with the trace span of its lease.
    batch: Vec<(Box<RecordedShard>, Option<TraceSpan>)>,
    /// The timer of the current batch. It ends with that batch, so that it cannot cut a later one short.
    batch_timer: Option<AbortHandle>,
}

impl Recorder {
    /// Proposes the record of a completion that the scheduler has accepted.
    pub(super) fn propose(&mut self, ctx: &Context, lease: Lease, rows: RowRange, output: CompletedOutput) {
        let CompletedOutput { counts, stored: StoredOutput { rows: mut stored, record, hidden_rows }, made_by, .. } =
            output;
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
            spool: stored.as_ref().and_then(StoredRows::location),
        };
        if let Some(in_memory) = stored.take_if(|stored| matches!(stored, StoredRows::Memory(_)))
            && let Some(entry) = ctx.args.jobs.get(lease.job)
        {
            // Commit in-memory rows now: they would be lost if the dispatcher died before the store answered.
            entry.end_results_before(&completion.errors);
            entry.results.commit(rows.first_row, rows.rows, in_memory);
        }
        self.proposed += 1;
        let span = ctx.attempts().recording(&lease, unix_ms());
        let may_wait = may_wait(ctx, &completion);
        let shard = RecordedShard { number: self.proposed, lease, completion, stored, hidden_rows };
        self.add_to_batch(ctx, shard, span, may_wait);
    }

    fn add_to_batch(&mut self, ctx: &Context, shard: RecordedShard, span: Option<TraceSpan>, may_wait: bool) {
        self.batch.push((Box::new(shard), span));
        if !may_wait || self.batch.len() >= BATCH_SHARDS_MAX {
            self.flush(ctx);
        } else if self.batch.len() == 1 {
            self.batch_timer = Some(ctx.myself.send_after(BATCH_DELAY, || DispatcherMessage::BatchDue).abort_handle());
        }
    }

    /// Proposes the batched completions. Each outcome arrives as [`DispatcherMessage::Recorded`], in order.
    pub(super) fn flush(&mut self, ctx: &Context) {
        if self.batch.is_empty() {
            return;
        }
        if let Some(timer) = self.batch_timer.take() {
            timer.abort();
        }
        let (batch, dispatcher) = (std::mem::take(&mut self.batch), ctx.myself.clone());
        let commands: Vec<Command> =
            batch.iter().map(|(shard, _)| Command::Complete(Box::new(shard.completion.clone()))).collect();
        let traced = batch.iter().filter_map(|(_, span)| span.as_ref());
        let commits: Vec<_> = traced.map(|span| super::spans::commit(commands.len(), span.context())).collect();
        let decided = move |outcomes: Result<Vec<CommandOutcome>, StoreError>| {
            drop(commits);
            let mut outcomes = outcomes.map(Vec::into_iter);
            for (shard, span) in batch {
                if let Some(mut span) = span {
                    span.set("quipu.attempt.outcome", quipu_api::detail::AttemptOutcome::Completed.name());
                }
                let outcome = outcomes.as_mut().map(|all| all.next().unwrap_or(CommandOutcome::Ignored));
                // If the dispatcher has stopped, its successor reads the outcome from the store.
                let _ = dispatcher.cast(DispatcherMessage::Recorded(shard, outcome.map_err(|error| error.clone())));
            }
        };
        ctx.store().propose(commands, Box::new(decided));
    }

    /// Returns the acknowledgements that are due now that `done` and all earlier completions are on disk.
    pub(super) fn acknowledgements_after(&mut self, done: &RecordedShard) -> Vec<(WorkerId, Lease)> {
        let mut due = Vec::new();
        while let Some((_, worker, lease)) = self.acknowledgements.pop_front_if(|(after, ..)| *after <= done.number) {
            due.push((worker, lease));
        }
        due
    }

    /// Defers an acknowledgement until all proposed completions are durable. A duplicate output may be dropped only
    /// once the first completion is durable.
    pub(super) fn acknowledge_later(&mut self, worker: WorkerId, lease: Lease) {
        self.acknowledgements.push_back((self.proposed, worker, lease));
    }

    /// Defers a completion until the store's queue has capacity.
    pub(super) fn hold_back(&mut self, completed: Completed) {
        if !self.held_back.iter().any(|held| held.lease == completed.lease) {
            self.held_back.push_back(completed);
        }
    }

    /// Takes the oldest completion that was held back.
    pub(super) fn next_held_back(&mut self) -> Option<Completed> {
        self.held_back.pop_front()
    }
}

/// Returns whether a completion may be batched because no client waits for its record. That holds if the job's rows
/// bypass the master, and its result is available only when the job ends.
fn may_wait(ctx: &Context, done: &Completion) -> bool {
    let bypasses_master = |entry: Arc<JobEntry>| {
        let job = &entry.admitted;
        job.spec.sink.is_some() || (job.shared_input && job.reducers.is_some())
    };
    let is_small = match &done.output {
        OutputRecord::Inline(bytes) | OutputRecord::Partial(bytes) => bytes.len() <= BATCHED_BYTES_MAX,
        _ => false,
    };
    is_small && done.errors.is_empty() && ctx.store().is_durable() && ctx.job(done.job).is_some_and(bypasses_master)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatcher::tests::Bench;
    use quipu_spec::ids::{AttemptId, Epoch, JobId, ShardId};

    fn shard(number: u64) -> RecordedShard {
        let lease = Lease { epoch: Epoch(1), job: JobId(1), shard: ShardId(0), attempt: AttemptId(1) };
        let completion = Completion {
            job: lease.job,
            epoch: lease.epoch,
            shard: lease.shard,
            first_row: 0,
            rows: 1,
            failed: 0,
            errors: Vec::new(),
            output: OutputRecord::Inline(Default::default()),
            made_by: None,
            spool: None,
        };
        RecordedShard { number, lease, completion, stored: None, hidden_rows: 0 }
    }

    #[tokio::test]
    async fn timer_ends_with_its_batch() {
        let bench = Bench::start(10, |kv| kv).await;
        let (ctx, mut recorder) = (bench.context(), Recorder::default());
        // The clock stands still, so a timer can end only by being aborted.
        tokio::time::pause();
        for first in [1, 3] {
            recorder.add_to_batch(&ctx, shard(first), None, true);
            let timer = recorder.batch_timer.clone().expect("each batch has a timer");
            tokio::task::yield_now().await;
            assert!(!timer.is_finished());
            recorder.add_to_batch(&ctx, shard(first + 1), None, false);
            tokio::task::yield_now().await;
            assert!(timer.is_finished());
        }
    }
}
