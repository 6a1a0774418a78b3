//! Executes the effects of [`DirectOutputs`](quipu_master_stages::outputs::DirectOutputs): records the states of
//! uncommitted files, and runs the stage that aborts a run. That stage may outlive its job's entry.

use super::DispatcherState;
use crate::dispatcher::DispatcherMessage;
use crate::dispatcher::job_end::JobEnd;
use crate::dispatcher::phase::JobPhase;
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_master_stages::outputs::{ABORT_WAIT_MS, AbortOutcome, AbortStage, HeldEnd, OutputEffect};
use quipu_master_store::StoreError;
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{OutputState, ResultHead};
use quipu_net::tasks;
use quipu_net::wire::Lease;
use quipu_scheduler::storage::StorageEvent;
use quipu_scheduler::{JobOutcome, Millis, SchedulerEvent};
use quipu_spec::dataset::ShardFiles;
use quipu_spec::ids::JobId;
use quipu_spec::scheduling::STORAGE_FAILED;
use quipu_spec::stage::Stage;
use quipu_spec::storage::COMMITTED_HINT;
use ractor::ActorProcessingErr;
use std::sync::Arc;
use std::time::Duration;

/// Returns the number of rows in the list of files that an abort found committed.
fn rows_in(file_list: &[u8]) -> u64 {
    let ShardFiles { files, .. } = serde_json::from_slice(file_list).unwrap_or_default();
    files.iter().map(|file| file.rows).fold(0, u64::saturating_add)
}

impl DispatcherState {
    /// Reads the states of jobs' output files that earlier leaders have recorded. Call it before any job is scheduled.
    pub(super) async fn recover_outputs(&mut self) -> Result<(), ActorProcessingErr> {
        let (store, jobs) = (Arc::clone(self.ctx.store()), self.ctx.args.jobs.index(|index| index.with_output()));
        if jobs.is_empty() {
            return Ok(());
        }
        let read =
            move || -> Result<Vec<_>, StoreError> { jobs.into_iter().map(|job| Ok((job, store.job(job)?))).collect() };
        for (job, record) in tasks::spawn_blocking(read).await?? {
            if let Some(record) = record
                && let Some(state) = record.output
                && let Some(error) = self.outputs.recover(job, state, record.state.is_final())
            {
                self.phases.conclude(job, JobEnd::without_result(error.into()));
            }
        }
        Ok(())
    }

    /// Notes that a worker was granted `lease`, and so may write output files.
    pub(super) fn note_lease(&mut self, lease: Lease) {
        let worker_commits = self.ctx.job(lease.job).is_some_and(|entry| entry.admitted.spec.worker_commits());
        if worker_commits
            && Stage::from_id(lease.job) != Some(Stage::Abort)
            && !self.phases.is_concluding(lease.job.owner())
        {
            self.outputs.leased(lease.job);
            self.follow_outputs();
        }
    }

    /// Starts removing the uncommitted files of a job that has not succeeded. Returns true if the job's end must wait
    /// for that abort.
    pub(super) fn abort_before(&mut self, job: JobId, job_end: &JobEnd) -> bool {
        let Some(error) = job_end.error.clone() else {
            self.outputs.succeeded(job);
            return false;
        };
        let ends_at = if !self.peers.has_workers() {
            self.core.now()
        } else if self.ctx.args.shared_files {
            // An embedded cluster stops after its job, so it cannot leave an abort for later.
            Millis::MAX
        } else {
            self.core.now() + ABORT_WAIT_MS
        };
        if !self.outputs.abort(job, error.into(), ends_at) {
            return false;
        }
        self.flush_records();
        self.phases.conclude(job, job_end.clone());
        self.follow_outputs();
        self.ctx.myself.send_after(Duration::from_millis(ABORT_WAIT_MS), || DispatcherMessage::Tick);
        true
    }

    pub(super) fn tick_outputs(&mut self) {
        self.outputs.tick(self.core.now());
        self.follow_outputs();
    }

    pub(super) fn follow_outputs(&mut self) {
        while let Some(effect) = self.outputs.next_effect() {
            match effect {
                OutputEffect::Record(job, state) => {
                    let command = Command::SetOutput { job, epoch: self.ctx.epoch, state: state.clone() };
                    self.ctx.propose(command, move |outcome| DispatcherMessage::OutputRecorded(job, state, outcome));
                }
                OutputEffect::Send(grant) => {
                    if self.core.wants(&grant.lease) {
                        self.lease(grant);
                    }
                }
                OutputEffect::AllowCommit(job) => {
                    if let Some(entry) = self.ctx.job(job) {
                        self.sync_priority_and_pause(&entry);
                    }
                }
                OutputEffect::StartAbort(job) => self.prepare_abort(job),
                OutputEffect::End(job, end) => self.release_end(job, end),
            }
        }
    }

    pub(crate) fn output_recorded(
        &mut self,
        job: JobId,
        state: Option<OutputState>,
        outcome: Result<CommandOutcome, StoreError>,
    ) {
        match outcome {
            Ok(CommandOutcome::Stale) => return,
            // Until all masters are upgraded, the output state cannot be stored, and only this leader knows it.
            Ok(_) | Err(StoreError::OlderMaster { .. }) => {}
            Err(error) => return self.ctx.not_recorded(job, "state of a job's files", &error),
        }
        if let Some(state) = state {
            self.outputs.recorded(job, &state, self.core.now());
            self.follow_outputs();
        }
    }

    fn prepare_abort(&mut self, job: JobId) {
        if let Some(entry) = self.ctx.job(job) {
            return self.begin_abort(job, Ok(AbortStage::new(&entry.admitted.spec)));
        }
        let (opener, dispatcher) = (self.ctx.args.opener.clone(), self.ctx.myself.clone());
        tasks::spawn_blocking(move || {
            let stage = opener.spec(job).map(|spec| AbortStage::new(&spec));
            // If the dispatcher has stopped, its successor finds the abort in the job's record.
            let _ = dispatcher.cast(DispatcherMessage::AbortPrepared(job, Box::new(stage)));
        });
    }

    pub(crate) fn begin_abort(&mut self, job: JobId, stage: Result<Option<AbortStage>, ServiceError>) {
        match stage {
            Ok(Some(stage)) => {
                let (plan, spec) = (stage.plan(), Arc::clone(&stage.spec));
                self.aborts.insert(job, stage);
                self.require_storage(Stage::Abort.id(job), &spec, true, true);
                if self.is_unstarted_and_in_doubt(job) {
                    self.step_storage(StorageEvent::WaitLimited { job: Stage::Abort.id(job) });
                }
                self.step(SchedulerEvent::JobSubmitted { job: Stage::Abort.id(job), plan });
            }
            Ok(None) => self.abort_ended(job, AbortOutcome::Answered(Default::default())),
            Err(error) => self.abort_ended(job, AbortOutcome::Refused(error.message)),
        }
    }

    /// Handles the outcome with which the scheduler has ended an abort stage.
    pub(super) fn end_abort(&mut self, job: JobId, outcome: &JobOutcome) {
        let Some(stage) = self.aborts.remove(&job) else { return };
        self.close_abort(job);
        let reason = stage.last_failure.unwrap_or_else(|| "its workers were lost".into());
        let outcome = match outcome {
            JobOutcome::Succeeded => AbortOutcome::Answered(stage.output),
            _ => self.failed_abort(job, reason),
        };
        self.abort_ended(job, outcome);
    }

    /// Stops an abort stage after an error that a retry would only repeat.
    pub(super) fn fail_abort(&mut self, job: JobId, error: ServiceError) {
        if self.aborts.remove(&job).is_none() {
            return;
        }
        self.step(SchedulerEvent::JobCancelled { job: Stage::Abort.id(job) });
        self.close_abort(job);
        let outcome = match error.known_code() {
            Some(Code::UrlNotAllowed | Code::BadField | Code::CommitRefused) => AbortOutcome::Refused(error.message),
            Some(Code::StorageUnavailable) if self.is_unstarted_and_in_doubt(job) => {
                AbortOutcome::Refused(error.message)
            }
            _ => self.failed_abort(job, error.message),
        };
        self.abort_ended(job, outcome);
    }

    /// Returns whether a job may have committed although it has no recorded shard, as after a restore. The whole queue
    /// can be in that state, so waiting for missing storage would block all other jobs.
    fn is_unstarted_and_in_doubt(&self, job: JobId) -> bool {
        self.ctx.args.jobs.index(|index| index.awaits_commit_check(job))
            && self.ctx.store().progress(job).is_ok_and(|progress| progress.shards == 0)
    }

    fn close_abort(&mut self, job: JobId) {
        self.close_stage(Stage::Abort.id(job));
        self.step_storage(StorageEvent::JobEnded { job: Stage::Abort.id(job) });
    }

    fn failed_abort(&self, job: JobId, reason: String) -> AbortOutcome {
        if self.ctx.args.shared_files {
            return AbortOutcome::Refused(reason);
        }
        tracing::warn!(job_id = %job, error = reason, "the files of a stopped job were not removed; retrying");
        AbortOutcome::Failed(reason)
    }

    fn abort_ended(&mut self, job: JobId, outcome: AbortOutcome) {
        if let AbortOutcome::Refused(reason) = &outcome {
            tracing::warn!(job_id = %job, error = reason, "the files of a stopped job cannot be removed; run `quipu dataset clean`");
        }
        self.outputs.abort_ended(job, outcome, self.core.now());
        self.follow_outputs();
    }

    fn release_end(&mut self, job: JobId, end: HeldEnd) {
        let Some(JobPhase::Concluding(pending)) = self.phases.get(job) else { return };
        let mut job_end = pending.job_end.clone();
        let mut committed_rows = None;
        match (end, &mut job_end.error) {
            (HeldEnd::Committed(files), _) => {
                let entry = self.ctx.job(job);
                // Ignore a quota error: the rows are already committed to the dataset, so the job must not fail.
                let _ = entry.as_ref().map(|entry| entry.results.charge_document(files.len() as u64));
                let rows = entry.as_ref().and_then(|entry| entry.view().rows_total).unwrap_or_else(|| rows_in(&files));
                if let Some(entry) = &entry {
                    entry.update(|view| view.rows_done = view.rows_done.max(rows));
                }
                // An older master would not apply the count.
                committed_rows = self.ctx.store().check_planning().is_ok().then_some(rows);
                let estimates = entry.map(|entry| entry.view().estimates).unwrap_or_default();
                let result = Some(ResultHead::Document(files));
                job_end = JobEnd { state: JobState::Succeeded, error: None, result, only_row: None, estimates };
            }
            (HeldEnd::InDoubt(_), Some(error)) if error.message.contains(COMMITTED_HINT) => {}
            (HeldEnd::InDoubt(reason), Some(error)) if reason.contains(COMMITTED_HINT) => {
                error.message += &format!("; {reason}");
            }
            (HeldEnd::InDoubt(reason), Some(error)) => {
                let cause = if error.message.contains(&reason) { String::new() } else { format!(": {reason}") };
                error.message += &format!("; the rows may be committed{cause}");
            }
            _ => {}
        }
        let mut command = job_end.command(&self.ctx, job);
        if let Command::Conclude(conclusion) = &mut command {
            conclusion.committed_rows = committed_rows;
        }
        self.record_end(job, job_end, command);
    }

    pub(super) fn explain_abort(&self, job: JobId) -> Option<Vec<String>> {
        let failure = self.aborts.get(&job).and_then(|stage| stage.last_failure.as_deref());
        let failure = failure.or(self.outputs.last_failure(job)).map(|reason| format!("{STORAGE_FAILED}{reason}"));
        // Skip the first line of the scheduler's explanation, which counts rows.
        let details = self.core.explain(Stage::Abort.id(job)).into_iter().skip(1);
        Some(
            std::iter::once(self.outputs.explain(job)?.to_owned())
                .chain(failure)
                .chain(self.storage.checks.explain(Stage::Abort.id(job)))
                .chain(details)
                .collect(),
        )
    }
}
