//! Steps the scheduler and executes its effects.

use super::DispatcherState;
use crate::dispatcher::core::SchedulerStep;
use crate::dispatcher::leasing::Leasing;
use crate::dispatcher::recording::CompletedOutput;
use crate::dispatcher::reducing;
use quipu_api::detail::AttemptOutcome;
use quipu_api::service::{JobState, NodeState};
use quipu_calc::reduce::JobReducers;
use quipu_master_stages::outputs::Grant;
use quipu_master_stages::partials::job_error;
use quipu_master_store::record::OutputRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::wire::{Lease, WorkerCommand};
use quipu_scheduler::{Effect, RowRange, SchedulerEvent};
use quipu_spec::ids::WorkerId;
use quipu_spec::stage::Stage;

impl DispatcherState {
    /// Passes an event to the scheduler and executes the effects.
    pub(crate) fn step(&mut self, event: SchedulerEvent) {
        self.step_with(event, None);
    }

    /// Like [`Self::step`], with the output to record if the scheduler accepts a completion.
    pub(super) fn step_with(&mut self, event: SchedulerEvent, output: Option<CompletedOutput>) {
        if !self.core.enqueue(event, output) {
            return;
        }
        while let Some(SchedulerStep { effects, mut output, cancelled_as, worker }) =
            self.core.next_step(&self.ctx.args.metrics)
        {
            for effect in effects {
                self.execute(effect, &mut output, cancelled_as);
            }
            if let Some(worker) = worker {
                self.show_load(worker);
            }
        }
    }

    fn execute(&mut self, effect: Effect, output: &mut Option<CompletedOutput>, cancelled_as: AttemptOutcome) {
        match effect {
            Effect::RecordCompletion { job, shard, lease, first_row, rows } => {
                let Some(output) = output.take() else {
                    // The scheduler records only the completion that it was just given, so a missing output is a bug.
                    panic!("completion of job {job} shard {shard} was recorded without its output");
                };
                self.transfers.end_input(&lease);
                self.measure_shard(job, rows, &output);
                match Stage::from_id(job) {
                    Some(stage) => self.stage_shard_done(stage, lease, RowRange { first_row, rows }, output),
                    None => self.record(lease, RowRange { first_row, rows }, output),
                }
            }
            Effect::AcknowledgeShard { worker, lease } => {
                self.attempt_ended(&lease, AttemptOutcome::Superseded, None);
                if self.ctx.attempts().is_recording(Some(lease.job)) {
                    self.recorder.acknowledge_later(worker, lease);
                } else {
                    self.peers.send(worker, WorkerCommand::AcknowledgeShard { lease });
                }
            }
            Effect::LeaseShard { worker, lease, first_row, rows, speculative } => {
                self.lease(Grant { worker, lease, range: RowRange { first_row, rows }, speculative });
            }
            Effect::AdoptShard { worker, held, lease, first_row, rows } => {
                self.note_lease(lease);
                self.leasing().adopt(worker, held, lease, RowRange { first_row, rows });
            }
            Effect::CancelAttempt { worker, lease } => {
                self.outputs.withdraw(lease);
                self.attempt_ended(&lease, cancelled_as, None);
                self.peers.send(worker, WorkerCommand::CancelAttempt { lease });
            }
            Effect::CloseWorker { worker } => {
                tracing::warn!(node_id = self.name_of(worker), "worker does not answer, its connection is closed");
                self.disconnect_worker(worker, NodeState::Lost);
            }
            Effect::ShowBreaker { worker, state, open_ms } => self.show_breaker(worker, state, open_ms),
            Effect::ShowVerified { job, is_alone } => {
                if let Some(entry) = self.ctx.job(job) {
                    entry.update(|view| {
                        view.shards.verified += 1;
                        view.shards.verified_alone += u64::from(is_alone);
                    });
                }
            }
            Effect::EndJob { job, outcome } => match Stage::from_id(job) {
                Some(stage) => self.end_stage(job.owner(), stage, outcome),
                None => self.end_job(job, outcome),
            },
            Effect::ArmTimer(at) => self.core.arm_timer(at, &self.ctx.myself),
        }
    }

    fn record(&mut self, lease: Lease, mut rows: RowRange, mut output: CompletedOutput) {
        if self.ctx.job(lease.job).is_some_and(|entry| entry.leases_tickets()) {
            // Record only the tickets that have rows, so that the recorded ranges add up to the table's rows.
            rows.rows = output.counts.rows;
            if rows.rows == 0 {
                return self.attempt_ended(&lease, AttemptOutcome::Completed, None);
            }
        }
        let mut merged = Ok(());
        if let OutputRecord::Partial(bytes) = &output.stored.record
            && let Some(entry) = self.ctx.job(lease.job)
            && reducing::bypasses_store(&self.ctx, &entry, JobReducers::pass_of(bytes))
        {
            merged = entry.recorded().append(bytes);
            output.stored.record = OutputRecord::None;
        }
        if let Some(bytes) = output.stored.record.partial()
            && let Some(entry) = self.ctx.job(lease.job)
            && self.ctx.store().takes_as_run(bytes, entry.partial_bytes())
        {
            output.stored.record = OutputRecord::Run(bytes.clone());
        }
        self.recorder.propose(&self.ctx, lease, rows, output);
        if let Err(error) = merged {
            self.fail_job(lease.job, job_error(error));
        }
    }

    pub(super) fn lease(&mut self, grant: Grant) {
        let Grant { worker, lease, range, speculative } = grant;
        if Stage::from_id(lease.job) == Some(Stage::Abort) {
            if let Some(abort) = self.aborts.get(&lease.job.owner()).cloned() {
                self.leasing().lease_abort(abort, worker, lease, speculative);
            }
            return self.show_load(worker);
        }
        let Some(entry) = self.ctx.job(lease.job) else { return };
        let is_stopped_stage =
            Stage::from_id(lease.job).is_some_and(|stage| !self.stages_of(entry.id).contains(&stage));
        if self.phases.is_concluding(entry.id) || is_stopped_stage {
            // The scheduler's next queued event stops the job or stage, and cancels this lease.
            return;
        }
        self.note_lease(lease);
        if self.outputs.defer(grant) {
            return;
        }
        if let (Some(scan), None) = (&entry.scan, Stage::from_id(lease.job)) {
            scan.note_lease(range, entry.recorded().pass());
            self.read_ahead(&entry);
        }
        if let Err(error) = self.leasing().lease(&entry, worker, lease, range, speculative) {
            return self.fail_job(entry.id, error);
        }
        self.show_load(worker);
        // A job that continues after a restart, or that is retried, is not counted a second time.
        let is_first = entry.set_state(JobState::Running, None) && entry.retries == 0 && entry.view().shards.done == 0;
        if is_first {
            self.ctx.args.metrics.job_queue.observe_time(entry.accepted_at.elapsed());
        }
        self.measure_lease(lease.job);
        self.show_progress(lease.job);
    }

    fn leasing(&mut self) -> Leasing<'_> {
        Leasing {
            ctx: &self.ctx,
            stages: &mut self.stages,
            holders: &mut self.holders,
            peers: &mut self.peers,
            spans: &mut self.spans,
            storage: &self.storage.checks,
            transfers: &self.transfers,
        }
    }

    /// Handles an attempt that failed on a live worker. Its shard runs again.
    pub(super) fn attempt_failed(&mut self, worker: WorkerId, lease: Lease, reason: String) {
        let (job, Lease { shard, attempt, .. }) = (lease.job.owner(), lease);
        let is_first = self.core.wants(&lease) && self.phases.last_failure(job).is_none();
        // Warn once per job, however many shards it has.
        if is_first {
            tracing::warn!(job_id = %job, shard_id = %shard, attempt = %attempt, node_id = self.name_of(worker), error = reason, "attempt failed, retrying the shard; further failures of this job are logged at debug level");
        } else {
            tracing::debug!(job_id = %job, shard_id = %shard, attempt = %attempt, worker_id = %worker, error = reason, "attempt died");
        }
        self.attempt_ended(&lease, AttemptOutcome::Failed, Some(&reason));
        let reason = self.on_worker(worker, reason);
        if Stage::from_id(lease.job) == Some(Stage::Abort)
            && let Some(abort) = self.aborts.get_mut(&job)
        {
            abort.last_failure = Some(reason);
        } else if self.core.wants(&lease) {
            self.phases.attempt_failed(job, reason);
        }
        self.step(SchedulerEvent::ShardFailed { worker, lease });
    }

    /// Ends an attempt that has no accepted output.
    pub(super) fn attempt_ended(&mut self, lease: &Lease, outcome: AttemptOutcome, note: Option<&str>) {
        self.ctx.attempts().ended(lease, outcome, unix_ms(), note);
        self.transfers.end_input(lease);
    }
}
