//! Begins and ends the auxiliary stages of jobs, and takes their outputs.

use super::DispatcherState;
use crate::dispatcher::ending::Ending;
use crate::dispatcher::phase::JobPhase;
use crate::dispatcher::recording::CompletedOutput;
use crate::dispatcher::serving;
use crate::dispatcher::stages::{StageState, bytes_of};
use crate::jobs::entry::JobEntry;
use quipu_api::detail::AttemptOutcome;
use quipu_api::service::{Code, ServiceError};
use quipu_master_input::assembly::IndexAssembly;
use quipu_master_store::record::{OutputRecord, ResultHead};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::wire::Lease;
use quipu_scheduler::{JobOutcome, JobPlan, RowRange, SchedulerEvent};
use quipu_spec::ids::JobId;
use quipu_spec::stage::Stage;

impl DispatcherState {
    /// Has the workers index a job's table, unless the job was stopped meanwhile.
    pub fn begin_index_stage(&mut self, job: JobId, assembly: IndexAssembly) {
        if let Some(entry) = self.ctx.job(job).filter(|_| matches!(self.phases.get(job), Some(JobPhase::Running))) {
            self.begin_stage(&entry, StageState::Index(assembly));
        }
    }

    /// Has the workers merge a job's groups or commit its files, unless the job was stopped meanwhile.
    pub fn begin_prepared_stage(&mut self, job: JobId, stage: Result<Box<StageState>, ServiceError>) {
        let is_reducing = matches!(self.phases.get(job), Some(JobPhase::Reducing));
        match (self.ctx.job(job).filter(|_| is_reducing), stage) {
            (Some(entry), Ok(stage)) => self.begin_stage(&entry, *stage),
            (Some(_), Err(error)) => self.fail_job(job, error),
            (None, _) => {}
        }
    }

    fn begin_stage(&mut self, entry: &JobEntry, state: StageState) {
        let id = state.stage().id(entry.id);
        if self.stages.contains_key(&id) {
            return;
        }
        let (priority, is_paused) = self.priority_and_pause(entry);
        let mut plan = state.plan(JobPlan { priority, is_paused, ..entry.admitted.plan.clone() });
        plan.verification.permille = if state.stage() == Stage::Commit { 0 } else { self.verified_permille(entry) };
        self.stages.insert(id, state);
        self.step(SchedulerEvent::JobSubmitted { job: id, plan });
    }

    /// Returns the ids of a job's running stages.
    pub(super) fn stages_of(&self, job: JobId) -> Vec<JobId> {
        Stage::ALL.into_iter().map(|stage| stage.id(job)).filter(|id| self.stages.contains_key(id)).collect()
    }

    /// Stops a stage, here and on the workers.
    pub(super) fn stop_stage(&mut self, id: JobId) -> Option<StageState> {
        let state = self.stages.remove(&id)?;
        self.ctx.attempts().forget(id);
        self.transfers.end_job(self.ctx.epoch, id);
        self.peers.close_job(id);
        self.step(SchedulerEvent::JobCancelled { job: id });
        Some(state)
    }

    /// Takes an output that the scheduler has accepted.
    pub(super) fn stage_shard_done(&mut self, lease: Lease, units: RowRange, output: CompletedOutput) {
        let (Some(entry), Some(state), OutputRecord::Inline(bytes)) =
            (self.ctx.job(lease.job), self.stages.get_mut(&lease.job), output.stored.record)
        else {
            return;
        };
        self.ctx.attempts().ended(&lease, AttemptOutcome::Completed, unix_ms(), None);
        match state {
            StageState::Index(assembly) => {
                let Some(index) = &entry.index else { return };
                if assembly.add(bytes_of(units), &bytes).is_err() {
                    return self.end_index_stage(lease.job);
                }
                let progress = index.adopt(assembly);
                self.rows_indexed(
                    entry.id,
                    entry.charge_memory(self.ctx.args.opener.ledger.memory()).map(|()| progress),
                );
            }
            StageState::Commit { committed, .. } => *committed = bytes,
            StageState::Merge(merge) => {
                if let Some(error) = output.counts.errors.into_iter().next() {
                    merge.fail(error);
                } else if let Err(error) = merge.add(units, bytes) {
                    self.fail_job(entry.id, error);
                }
            }
        }
    }

    /// Ends an index stage. If the index is incomplete, a sequential pass replaces it, which also gives exact errors.
    fn end_index_stage(&mut self, id: JobId) {
        if self.stop_stage(id).is_some()
            && let Some(entry) = self.ctx.job(id)
            && entry.index.as_ref().is_some_and(|index| !index.is_built())
        {
            tracing::info!(job_id = %entry.id, "workers could not index the table; the master reads it");
            serving::index_rows(&self.ctx, &entry, false);
        }
    }

    /// Handles the outcome with which the scheduler has ended a stage.
    pub(super) fn end_stage(&mut self, id: JobId, outcome: JobOutcome) {
        // Only `stop_stage` cancels a stage, which may have begun again since.
        if outcome == JobOutcome::Cancelled {
            return;
        }
        if Stage::of(id) == Some(Stage::Index) {
            return self.end_index_stage(id);
        }
        let (Some(state), Some(entry)) = (self.stop_stage(id), self.ctx.job(id)) else { return };
        let reason = self.phases.last_failure(entry.id).unwrap_or("its workers were lost");
        let result = match (state, outcome) {
            (StageState::Merge(merge), JobOutcome::Succeeded) if entry.admitted.spec.worker_commits() => {
                return self.begin_stage(&entry, StageState::commit(&merge.file_list()));
            }
            (StageState::Merge(merge), JobOutcome::Succeeded) => Ok(ResultHead::Document(merge.file_list())),
            (StageState::Merge(_), JobOutcome::Poisoned { first_row, attempts, .. }) => {
                let message =
                    format!("merging key range {first_row} of job {} failed {attempts} times: {reason}", entry.id);
                Err(ServiceError::new(Code::PoisonShard, message))
            }
            (StageState::Merge(merge), _) => Err(merge.error().unwrap_or_else(|| {
                ServiceError::new(Code::ResultsDiffer, "two workers merged a key range differently")
            })),
            (StageState::Commit { committed, .. }, JobOutcome::Succeeded) => Ok(ResultHead::Document(committed)),
            _ => Err(ServiceError::new(Code::PoisonShard, format!("the commit of job {} failed: {reason}", entry.id))),
        };
        if self.phases.end_reducing(entry.id) {
            self.propose_end(&entry, Ending::of_result(&entry, result));
        }
    }

    pub(super) fn explain_stages(&self, job: JobId) -> Vec<String> {
        let sorts_rows = self.ctx.job(job).is_some_and(|entry| entry.admitted.spec.sorts_rows());
        let explain = |id: JobId| {
            let headline = match &self.stages[&id] {
                StageState::Index(_) => "workers are finding the records of the table".into(),
                StageState::Commit { .. } => "a worker is committing the files".into(),
                StageState::Merge(merge) => format!(
                    "workers are merging the {}: {} of {} key ranges are done",
                    if sorts_rows { "sorted rows" } else { "groups" },
                    merge.ranges_done(),
                    merge.ranges.count()
                ),
            };
            // The scheduler's first line counts rows. While the table is indexed, the job's own lines say the rest.
            let details = self.core.explain(id).into_iter().skip(1).filter(move |_| id != Stage::Index.id(job));
            std::iter::once(headline).chain(details)
        };
        self.stages_of(job).into_iter().flat_map(explain).collect()
    }
}
