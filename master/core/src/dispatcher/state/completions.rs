//! Handles a completed shard: fetches its output, stores it, asks the scheduler whether it counts, and records it.

use super::DispatcherState;
use crate::dispatcher::recording::{Completed, CompletedOutput, RecordedShard};
use crate::dispatcher::reducing;
use crate::dispatcher::transfers::{
    OutputDestination, PullRequest, SHARD_OUTPUT_BYTES_MAX, StoredOutput, TransferError, TransferPeer, Transfers,
};
use crate::dispatcher::{Delivered, DispatcherMessage, selecting};
use bytes::Bytes;
use quipu_api::detail::AttemptOutcome;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::reduce::JobReducers;
use quipu_master_jobs::attempts::Announced;
use quipu_master_jobs::recheck::Recheck;
use quipu_master_store::StoreError;
use quipu_master_store::command::CommandOutcome;
use quipu_master_store::ledger::{RECORD_COPIES, StorageReservation};
use quipu_master_store::record::OutputRecord;
use quipu_net::wire::{Lease, Payload, WorkerCommand};
use quipu_scheduler::{ResultDigest, SchedulerEvent};
use quipu_spec::access::Namespace;
use quipu_spec::ids::WorkerId;
use quipu_spec::stage::Stage;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often an output transfer renews its lease within `lease_ttl_ms`.
const RENEWALS_PER_LEASE: u64 = 10;

impl DispatcherState {
    pub(super) fn shard_completed(&mut self, completed: Completed) {
        let Completed { worker, lease, busy_us, .. } = completed;
        if !self.core.wants(&lease) {
            let (failed_row, digest, rows_left) = (None, ResultDigest::default(), 0);
            return self.step(SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left });
        }
        if self.ctx.attempts().delivering(&lease, busy_us, completed.output.failed) == Announced::Again {
            return;
        }
        if self.ctx.attempts().is_recording(None) && self.ctx.store().check_capacity().is_err() {
            return self.recorder.hold_back(completed);
        }
        self.deliver(completed);
    }

    /// Fetches and stores an output that the scheduler wants. The outcome returns as [`DispatcherMessage::Delivered`].
    fn deliver(&mut self, completed: Completed) {
        let Completed { worker, lease, busy_us, .. } = completed;
        if Stage::from_id(lease.job) == Some(Stage::Abort)
            && let Some(abort) = self.aborts.get(&lease.job.owner())
        {
            let namespace = abort.spec.queue.namespace.clone();
            return self.fetch(completed, OutputDestination::Record, &namespace);
        }
        let output = &completed.output;
        let Some(entry) = self.ctx.job(lease.job) else { return };
        let is_stage = lease.job != entry.id;
        if !is_stage && entry.recheck.as_ref().is_some_and(Recheck::compares_shards) {
            // A verification job keeps only the digest of the output.
            let digest = match &output.payload {
                Payload::Inline(bytes) => *blake3::hash(bytes).as_bytes(),
                Payload::Ready { digest, .. } => *digest,
            };
            let record = OutputRecord::Inline(Bytes::copy_from_slice(&digest));
            let stored = Ok(StoredOutput::in_record(record));
            return self.delivered(Delivered { worker, lease, busy_us, counts: completed.output, stored });
        }
        let len = match &output.payload {
            Payload::Inline(bytes) => bytes.len() as u64,
            Payload::Ready { len, .. } => *len,
        };
        let is_shared_record = !entry.admitted.has_row_results() && self.ctx.store().is_shared();
        let len_max = if is_shared_record { reducing::SHARED_RECORD_BYTES_MAX } else { SHARD_OUTPUT_BYTES_MAX };
        if len > len_max {
            let remedy = if entry.admitted.has_row_results() { "; select fewer or shorter columns" } else { "" };
            let message = format!("a shard made {len} bytes of output, over the limit of {len_max}{remedy}");
            return self.fail_job(lease.job, ServiceError::new(Code::OutputTooLarge, message));
        }
        // Check that the disk has space for the shard's record. Space for result rows is reserved before they are
        // fetched.
        let (wanted, reservation) = if is_stage {
            (0, Ok(StorageReservation::default()))
        } else if !entry.admitted.has_row_results() {
            (RECORD_COPIES * len, entry.results.check_partial(len).map(|()| StorageReservation::default()))
        } else if entry.admitted.spec.sink.is_some() {
            (len, entry.results.reserve_file_list(len))
        } else {
            (len, entry.results.reserve(len))
        };
        let reservation = match reservation {
            Ok(reservation) => reservation,
            Err(error) => return self.hold_or_fail(lease.job, wanted, error),
        };
        let destination = if is_stage || entry.admitted.ends_with_stage() {
            OutputDestination::Record
        } else if entry.admitted.reducers.is_none() {
            OutputDestination::Rows(Arc::clone(&entry.results), reservation)
        } else if entry.admitted.plan.fail_fast && !output.errors.is_empty() {
            OutputDestination::Nowhere
        } else {
            OutputDestination::Partial
        };
        self.fetch(completed, destination, &entry.admitted.spec.queue.namespace);
    }

    fn fetch(&mut self, completed: Completed, destination: OutputDestination, namespace: &Namespace) {
        let Completed { worker, lease, busy_us, mut output } = completed;
        let payload = std::mem::replace(&mut output.payload, Payload::Inline(Bytes::new()));
        let delivered = move |stored| Delivered { worker, lease, busy_us, counts: output, stored };
        match payload {
            Payload::Inline(bytes) if !destination.blocks() => {
                self.delivered(delivered(destination.store(bytes).map_err(TransferError::NotStored)));
            }
            Payload::Inline(bytes) => {
                let dispatcher = self.ctx.myself.clone();
                // If the dispatcher has stopped, the worker offers the shard to its successor.
                let done =
                    move |stored| drop(dispatcher.cast(DispatcherMessage::Delivered(Box::new(delivered(stored)))));
                Transfers::store(destination, bytes, done);
            }
            Payload::Ready { len, digest } => {
                let Some(peer) = self.peers.get(worker) else { return };
                let renew_every = Duration::from_millis(self.core.lease_ttl_ms() / RENEWALS_PER_LEASE);
                let from = TransferPeer { worker, link: Arc::clone(&peer.link), lease };
                let namespace = namespace.clone();
                let memory = Arc::clone(self.ctx.args.opener.ledger.memory());
                let request = PullRequest { from, namespace, len, digest, destination, renew_every, memory };
                let (renewed, dispatcher) = (self.ctx.myself.clone(), self.ctx.myself.clone());
                let renew = move || drop(renewed.cast(DispatcherMessage::PullProgressed(worker, lease)));
                let done =
                    move |stored| drop(dispatcher.cast(DispatcherMessage::Delivered(Box::new(delivered(stored)))));
                self.transfers.pull(request, renew, done);
            }
        }
    }

    /// Renews the lease of an attempt whose large output is arriving.
    pub(crate) fn pull_progressed(&mut self, worker: WorkerId, lease: Lease) {
        let rows_done = self.ctx.attempts().rows_of(&lease);
        self.step(SchedulerEvent::ShardProgressed { worker, lease, rows_done });
    }

    /// Passes a stored output to the scheduler, which decides whether it counts, or handles the failed transfer.
    pub(crate) fn delivered(&mut self, delivered: Delivered) {
        let Delivered { worker, lease, busy_us, counts, stored } = delivered;
        let is_other_pass = |bytes: &[u8]| {
            self.ctx.job(lease.job).is_some_and(|entry| entry.recorded().pass() != JobReducers::pass_of(bytes))
        };
        match stored {
            // This partial belongs to another pass. The worker kept it across a restart of the master, which adopts
            // shards by their row range and ignores the pass.
            Ok(StoredOutput { record: OutputRecord::Partial(bytes), .. }) if is_other_pass(&bytes) => {
                self.attempt_ended(&lease, AttemptOutcome::Superseded, None);
                self.peers.send(worker, WorkerCommand::AcknowledgeShard { lease });
                self.step(SchedulerEvent::ShardRejected { worker, lease });
            }
            Ok(stored) => {
                let made_by = self.peers.hello(worker).map(|hello| hello.node_id.clone());
                // Skip the shards of a stage: rates are measured in rows, and those shards use other units.
                if Stage::from_id(lease.job).is_none() {
                    self.ctx.args.metrics.executed(&counts, busy_us);
                    if let Some(node) = &made_by {
                        self.ctx.args.nodes.completed(node, counts.rows, busy_us);
                    }
                }
                let failed_row = selecting::stop_row(&self.ctx, &lease, counts.errors.first().map(|error| error.row));
                let failed_row = if self.follow_tickets(lease.job, failed_row.is_some()) { None } else { failed_row };
                let is_compared = self.core.verifies(lease.job);
                let digest = if is_compared { stored.digest(&counts) } else { ResultDigest::default() };
                let rows_left = counts.rows_left;
                let event = SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left };
                self.step_with(event, Some(CompletedOutput { counts, stored, made_by, busy_us }));
            }
            Err(TransferError::Broken(reason)) => {
                self.attempt_failed(worker, lease, format!("its output was not fetched: {reason}"));
            }
            Err(TransferError::NotStored(error)) if self.core.wants(&lease) => self.hold_or_fail(lease.job, 0, error),
            Err(TransferError::NotStored(_)) => {
                let (failed_row, digest, rows_left) = (None, ResultDigest::default(), 0);
                self.step(SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left });
            }
        }
    }

    pub(crate) fn flush_records(&mut self) {
        self.recorder.flush(&self.ctx);
    }

    /// Handles the store's response to a shard's completion record. Once the record is durable, the shard counts as
    /// done and its worker may drop the output.
    pub(crate) fn shard_recorded(&mut self, done: RecordedShard, outcome: Result<CommandOutcome, StoreError>) {
        let (job, shard) = (done.completion.job, done.completion.shard);
        let is_durable = outcome.as_ref().is_ok_and(|outcome| *outcome != CommandOutcome::Stale);
        let became = if is_durable { AttemptOutcome::Completed } else { AttemptOutcome::Lost };
        self.ctx.attempts().recorded(&done.lease, became);
        match outcome {
            Ok(CommandOutcome::Stale) => {
                return tracing::error!(job_id = %job, shard_id = %shard, "another master leads; a completion is left to it");
            }
            Err(error) => {
                return self.ctx.not_recorded(job, "completion", &error);
            }
            Ok(CommandOutcome::Done) => {
                self.phases.shard_recorded(job, Instant::now());
                self.count_recorded(&done);
            }
            // The job has ended meanwhile.
            Ok(_) => {}
        }
        for (worker, lease) in self.recorder.acknowledgements_after(&done) {
            self.peers.send(worker, WorkerCommand::AcknowledgeShard { lease });
        }
        if !self.ctx.attempts().is_recording(Some(job))
            && let Some(outcome) = self.phases.end_awaiting_records(job)
        {
            self.end_job(job, outcome);
        }
        while self.ctx.store().check_capacity().is_ok()
            && let Some(held_back) = self.recorder.next_held_back()
        {
            if self.core.wants(&held_back.lease) {
                self.deliver(held_back);
            } else {
                self.shard_completed(held_back);
            }
        }
    }

    /// Adds a recorded completion to the job's state in memory.
    fn count_recorded(&mut self, RecordedShard { completion: done, stored, hidden_rows, .. }: &RecordedShard) {
        let Some(entry) = self.ctx.job(done.job) else { return };
        let metrics = &self.ctx.args.metrics;
        metrics.shards_completed.inc();
        metrics.rows.inc_by(done.rows);
        metrics.rows_failed.inc_by(done.failed);
        let merged = entry.recorded().complete(done);
        if let Err(error) = merged {
            let error = match error.code() {
                code @ (Code::TooManyGroups | Code::JobMemory) => ServiceError::new(code, error.to_string()),
                _ => ServiceError::new(Code::BadPartial, format!("shard {}: {error}", done.shard)),
            };
            return self.fail_job(done.job, error);
        }
        let new_bytes = done.output.partial().map_or(0, |bytes| bytes.len() as u64);
        if entry.admitted.reducers.is_some()
            && let Err(error) = self.follow_partials(&entry, new_bytes)
        {
            return self.fail_job(done.job, error);
        }
        if let Some(stored) = stored {
            entry.end_results_before(&done.errors);
            entry.results.commit(done.first_row, done.rows, stored.clone());
        }
        entry.results.count_rows(done.first_row + done.rows, *hidden_rows);
        if let Some(recheck) = &entry.recheck {
            recheck.compare(done.first_row, done.rows, &done.output, done.made_by.as_ref());
        }
        entry.show_failed_rows();
        self.show_progress(done.job);
        self.move_window(done.job);
    }
}
