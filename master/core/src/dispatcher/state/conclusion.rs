//! Ends jobs: stops their attempts, records the end in the store, and only then publishes it.

use super::{DispatcherState, scans};
use crate::dispatcher::DispatcherMessage;
use crate::dispatcher::job_end::{JobEnd, cancelled, deadline_passed};
use crate::dispatcher::phase::{JobPhase, PendingEnd};
use crate::dispatcher::{reducing, selecting};
use quipu_api::service::{Code, ServiceError};
use quipu_master_jobs::entry::JobEntry;
use quipu_master_store::StoreError;
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::ledger::RECORD_COPIES;
use quipu_master_store::record::ResultHead;
use quipu_master_store::rollback::REPEAT_HINT;
use quipu_master_store::sequencer::unix_ms;
use quipu_scheduler::storage::StorageEvent;
use quipu_scheduler::{JobOutcome, SchedulerEvent};
use quipu_spec::ids::JobId;
use quipu_spec::stage::Stage;

impl DispatcherState {
    pub(crate) fn cancel(&mut self, job: JobId) {
        if self.phases.defer_cancellation(job) {
            return;
        }
        if let Some(entry) = self.ctx.job(job) {
            match self.phases.get(job) {
                // In these phases the job is not in the scheduler, so end it directly.
                Some(JobPhase::Held(_) | JobPhase::Reducing) => {
                    self.propose_end(&entry, JobEnd::without_result(cancelled(job)));
                }
                _ => self.step(SchedulerEvent::JobCancelled { job }),
            }
        } else if self.ctx.args.jobs.index(|index| index.state(job)).is_some_and(|state| !state.is_final()) {
            self.end_unserved(job, cancelled(job));
        }
    }

    /// Ends the jobs in the reducing phase whose deadline has passed. They are no longer in the scheduler, which
    /// enforces the other deadlines.
    pub(super) fn end_overdue_reductions(&mut self) {
        for job in self.phases.all_reducing() {
            if let Some(entry) = self.ctx.job(job)
                && let Some(deadline_ms) = entry.admitted.spec.deadline_ms
                && entry.age_ms() >= deadline_ms
            {
                self.propose_end(&entry, JobEnd::without_result(deadline_passed(job, deadline_ms)));
            }
        }
    }

    /// Returns a job that cannot be opened yet to the queue, or ends it if its deadline has passed.
    ///
    /// The deadline is checked here because housekeeping ends only inactive jobs, and this job is activated again
    /// immediately.
    pub(super) fn requeue(&mut self, job: JobId, cause: &ServiceError) {
        self.ctx.args.jobs.stop_serving(job, false);
        self.end_if_overdue(job, &cause.message);
    }

    /// Ends the jobs whose deadline has passed while their opening waits for shared storage.
    pub(super) fn end_overdue_openings(&mut self) {
        for (job, (storage, _)) in self.ctx.args.jobs.storage_calls.openings() {
            if matches!(self.phases.get(job), Some(JobPhase::Opening)) {
                self.end_if_overdue(job, &format!("the master was still opening its tables in {storage:.300}"));
            }
        }
    }

    fn end_if_overdue(&mut self, job: JobId, cause: &str) {
        if self.ctx.args.jobs.index(|index| index.is_overdue(job, unix_ms())) {
            let message = format!("job {job} could not start within its deadline: {cause}");
            self.end_unserved(job, ServiceError::new(Code::DeadlinePassed, message));
        }
    }

    /// Handles the outcome with which the scheduler has ended a job.
    pub(super) fn end_job(&mut self, job: JobId, outcome: JobOutcome) {
        let Some(entry) = self.ctx.job(job) else { return self.phases.forget(job) };
        if matches!(self.phases.get(job), Some(JobPhase::Concluding(_) | JobPhase::Held(_))) {
            return;
        }
        if self.ctx.attempts().is_recording(Some(job)) {
            self.flush_records();
            return self.phases.await_records(job, outcome);
        }
        let outcome = match scans::outcome_of(&entry, outcome) {
            Ok(outcome) => outcome,
            Err(error) => return self.propose_end(&entry, JobEnd::without_result(error)),
        };
        self.show_progress(job);
        if matches!(outcome, JobOutcome::Succeeded) {
            self.measure_end(job);
        }
        if matches!(outcome, JobOutcome::Succeeded) && entry.admitted.ends_with_stage() {
            self.step_storage(StorageEvent::InputsRead { job });
            reducing::prepare_stage(&self.ctx, &entry);
            self.phases.begin_reducing(job);
            return self.stop_attempts(job);
        }
        if matches!(outcome, JobOutcome::Succeeded)
            && (self.merging.state.is_compacting(job) || reducing::end_pass(&self.ctx, &entry, &self.merging.permits))
        {
            self.phases.begin_reducing(job);
            return self.stop_attempts(job);
        }
        if selecting::begin(&self.ctx, &entry, &outcome, &self.merging.permits) {
            self.measure_end(job);
            self.phases.begin_reducing(job);
            return self.stop_attempts(job);
        }
        let job_end =
            JobEnd::from_outcome(&entry, outcome, self.phases.last_failure(job), |worker| self.name_of(worker));
        self.propose_end(&entry, job_end);
    }

    /// Fails a job with an error that arose outside the scheduler.
    pub(super) fn fail_job(&mut self, job: JobId, error: ServiceError) {
        if Stage::from_id(job) == Some(Stage::Abort) {
            return self.fail_abort(job.owner(), error);
        }
        let job = job.owner();
        if let Some(entry) = self.ctx.job(job)
            && !self.phases.is_concluding(job)
        {
            self.propose_end(&entry, JobEnd::without_result(error));
        }
        self.step(SchedulerEvent::JobCancelled { job });
    }

    /// Stops an active job and records its end or its retry.
    pub(super) fn propose_end(&mut self, entry: &JobEntry, job_end: JobEnd) {
        let job = entry.id;
        if let Some(ResultHead::Document(document)) = &job_end.result
            && let Err(error) = entry.results.charge_document(document.len() as u64)
        {
            // A job that still has its partials can wait for disk space and build its result again.
            let can_wait = entry.recorded().reducers.is_some() || entry.admitted.ends_with_stage();
            if can_wait {
                return self.hold_or_fail(job, RECORD_COPIES * document.len() as u64, error);
            }
            return self.fail_job(job, error);
        }
        if let Some(ResultHead::Chunks(_)) = &job_end.result {
            // Release the quota of the partials, which are about to be deleted. The chunks were charged as they were
            // written.
            self.ctx.args.opener.ledger.document_removed(job);
        }
        self.release(job);
        match &job_end.error {
            Some(error) if job_end.may_be_tried_again(entry, &self.ctx) => {
                let (job_end, command) = JobEnd::postponed(&self.ctx, entry, error.clone());
                self.record_end(job, job_end, command);
            }
            _ => self.conclude(job, job_end),
        }
    }

    /// Ends a queued or scheduled job, without waiting for its opening.
    pub(super) fn end_unserved(&mut self, job: JobId, error: ServiceError) {
        if !self.phases.is_concluding(job) {
            self.ctx.args.jobs.take_admitted(job);
            self.conclude(job, JobEnd::without_result(error));
        }
    }

    fn conclude(&mut self, job: JobId, mut job_end: JobEnd) {
        if let Some(error) = &mut job_end.error
            && self.ctx.args.jobs.index(|index| index.may_be_repeat(job))
        {
            error.message += REPEAT_HINT;
        }
        if !self.abort_before(job, &job_end) {
            let command = job_end.command(&self.ctx, job);
            self.record_end(job, job_end, command);
        }
    }

    /// Proposes the command that records `job_end`. Its outcome returns as [`DispatcherMessage::Concluded`].
    pub(super) fn record_end(&mut self, job: JobId, job_end: JobEnd, command: Command) {
        self.flush_records();
        let commit = self.spans.conclude(job);
        self.phases.conclude(job, job_end);
        self.ctx.propose(command, move |outcome| {
            drop(commit);
            DispatcherMessage::Concluded(job, outcome)
        });
    }

    /// Stops the attempts of a job, here and on the workers. Its cost does not depend on the number of other jobs.
    fn release(&mut self, job: JobId) {
        if let Some(entry) = self.ctx.job(job) {
            entry.stop_reading();
        }
        self.merging.state.forget(job);
        self.stop_attempts(job);
        self.stages.remove(&job);
    }

    pub(super) fn stop_attempts(&mut self, job: JobId) {
        self.ctx.attempts().stop_job(job, unix_ms());
        self.transfers.end_job(self.ctx.epoch, job);
        self.peers.close_job(job);
        for stage in self.stages_of(job) {
            self.stop_stage(job, stage);
        }
    }

    /// Publishes a job's end once it is durable.
    pub(crate) fn job_concluded(&mut self, job: JobId, outcome: Result<CommandOutcome, StoreError>) {
        let Some(PendingEnd { job_end, is_cancelled, permit, .. }) = self.phases.end_concluding(job) else { return };
        drop(permit);
        self.step_storage(StorageEvent::JobEnded { job });
        match outcome {
            Ok(CommandOutcome::Done) => {}
            Ok(CommandOutcome::Stale) => {
                self.spans.forget(job);
                return tracing::error!(job_id = %job, "another master leads; a job's end is left to it");
            }
            Ok(_) => {
                self.spans.forget(job);
                return self.ctx.args.jobs.stop_serving(job, true);
            }
            Err(cause) => {
                self.spans.forget(job);
                // The end of the job is not on disk, so it must not be published.
                return self.ctx.not_recorded(job, "end of a job", &cause);
            }
        }
        if self.ctx.job(job).is_none() {
            self.ctx.attempts().close_unserved(job, unix_ms());
        }
        job_end.publish(&self.ctx, &mut self.spans, job);
        if let Some(totals) = self.ctx.args.jobs.index(|index| index.awaited_totals(job)) {
            self.cancel(totals);
        }
        if is_cancelled && !job_end.state.is_final() {
            self.end_unserved(job, cancelled(job));
        }
        self.open_next();
    }
}
