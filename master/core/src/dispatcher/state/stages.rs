//! Passes the stages of a job's [`StageGraph`] to the scheduler, and their outputs and outcomes to the graph.

use super::DispatcherState;
use crate::dispatcher::job_end::JobEnd;
use crate::dispatcher::phase::JobPhase;
use crate::dispatcher::recording::CompletedOutput;
use crate::dispatcher::{reducing, serving};
use quipu_api::detail::AttemptOutcome;
use quipu_api::service::ServiceError;
use quipu_calc::estimates::estimates_of_files;
use quipu_master_input::assembly::IndexAssembly;
use quipu_master_jobs::entry::JobEntry;
use quipu_master_stages::figures::StageKey;
use quipu_master_stages::graph::{FinalStage, StageGraph, StageOutput, StageStart, bytes_of, check_strict};
use quipu_master_store::record::{OutputRecord, ResultHead};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::wire::Lease;
use quipu_node::objects::is_url;
use quipu_scheduler::storage::StorageEvent;
use quipu_scheduler::{JobOutcome, JobPlan, RowRange, SchedulerEvent};
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::stage::Stage;

/// How long a commit to an object store may run before it counts as a straggler. The commit mostly waits for object
/// copies, which a speculative attempt would only request again.
const OBJECT_COMMIT_STRAGGLER_MS: u64 = 30_000;

impl DispatcherState {
    pub(super) fn graph(&mut self, JobEntry { id, admitted, .. }: &JobEntry) -> &mut StageGraph {
        let windows = || admitted.windows.iter().map(|(plan, _)| plan.clone()).collect();
        self.stages
            .entry(*id)
            .or_insert_with(|| StageGraph::new(admitted.plan.clone(), windows(), admitted.spec.worker_commits()))
    }

    pub(super) fn stages_of(&self, job: JobId) -> Vec<Stage> {
        self.stages.get(&job).map(StageGraph::active).unwrap_or_default()
    }

    pub(super) fn is_waiting(&self, job: JobId, stage: Stage) -> bool {
        self.stages.get(&job).is_some_and(|graph| graph.is_waiting(stage))
            || (stage == Stage::Commit && !self.outputs.may_commit(job))
    }

    /// Starts the stage in which workers index a job's table, unless the job was stopped meanwhile.
    pub(crate) fn begin_index_stage(&mut self, job: JobId, assembly: IndexAssembly) {
        if matches!(self.phases.get(job), Some(JobPhase::Running))
            && let Some(entry) = self.ctx.job(job)
        {
            self.graph(&entry).begin_index(assembly);
            self.follow_stages(&entry);
        }
    }

    /// Starts the stage in which workers merge a job's runs or commit its files, unless the job was stopped meanwhile.
    pub(crate) fn begin_prepared_stage(&mut self, job: JobId, stage: Result<FinalStage, ServiceError>) {
        let is_due = matches!(self.phases.get(job), Some(JobPhase::Reducing)) && self.stages_of(job).is_empty();
        if !is_due {
            return;
        }
        let Some(entry) = self.ctx.job(job) else { return };
        match stage {
            Ok(stage) => self.graph(&entry).begin_final(stage),
            Err(error) => self.fail_job(job, error),
        }
        self.follow_stages(&entry);
    }

    /// Reports the changes in a job's graph to the scheduler.
    pub(super) fn follow_stages(&mut self, entry: &JobEntry) {
        let Some(starts) = self.stages.get_mut(&entry.id).map(StageGraph::take_starts) else { return };
        self.sync_priority_and_pause(entry);
        let (priority, is_paused) = self.priority_and_pause(entry);
        for StageStart { stage, plan, done } in starts {
            if stage == Stage::Commit
                && let Err(error) = self.prepare_commit(entry)
            {
                return self.fail_job(entry.id, error);
            }
            // A stage that only repeats lost shards stays marked as finished in the job's statistics.
            if done.cut.is_empty() && stage != Stage::Rows {
                let units = Some(plan.rows_known);
                self.ctx.attempts().figures(entry.id, |figures| figures.begin(StageKey::Own(stage), units));
            }
            let mut plan = JobPlan { priority, is_paused: is_paused || self.is_waiting(entry.id, stage), ..plan };
            plan.verification.permille = if stage == Stage::Commit { 0 } else { self.verified_permille(entry) };
            if stage == Stage::Commit && entry.admitted.spec.sink.as_ref().is_some_and(|sink| is_url(&sink.folder)) {
                plan.straggler_min_ms = OBJECT_COMMIT_STRAGGLER_MS;
            }
            // An earlier iteration of this loop may have failed the job.
            if self.stages.contains_key(&entry.id) {
                self.step(SchedulerEvent::JobRecovered { job: stage.id(entry.id), plan, done });
            }
        }
    }

    fn prepare_commit(&mut self, entry: &JobEntry) -> Result<(), ServiceError> {
        let (spec, Some(graph)) = (&entry.admitted.spec, self.stages.get(&entry.id)) else { return Ok(()) };
        let estimates = estimates_of_files(if spec.reduces() { graph.file_list() } else { &[] });
        if spec.commit.as_ref().is_some_and(|commit| commit.strict) {
            check_strict(&entry.recorded().progress, &estimates)?;
        }
        // Keep the estimates in the job's view: if an abort later finds the files already committed, it cannot compute
        // the estimates.
        entry.update(|view| view.estimates = estimates);
        self.outputs.begin_commit(entry.id);
        self.follow_outputs();
        self.step_storage(StorageEvent::CommitDue { job: entry.id });
        Ok(())
    }

    /// Handles a commit that found files missing: schedules them to be written again, by workers that pass a new
    /// storage check.
    pub(super) fn files_lost(&mut self, worker: WorkerId, lease: Lease, positions: &[u64], reason: String) {
        let job = lease.job.owner();
        self.attempt_ended(&lease, AttemptOutcome::Returned, Some(&reason));
        if lease.job == Stage::Commit.id(job)
            && self.core.wants(&lease)
            && self.stop_stage(job, Stage::Commit)
            && let (Some(entry), Some(graph)) = (self.ctx.job(job), self.stages.get_mut(&job))
        {
            tracing::warn!(job_id = %job, error = reason, "files of a job are lost");
            let rewritten = graph.lose_files(positions, reason);
            self.step_storage(StorageEvent::FilesLost { job });
            match rewritten {
                Ok(()) if entry.admitted.workers_merge() => reducing::prepare_stage(&self.ctx, &entry),
                Ok(()) => self.follow_stages(&entry),
                Err(error) => self.fail_job(job, error),
            }
        }
        self.step(SchedulerEvent::ShardRejected { worker, lease });
    }

    /// Interrupts a stage. Returns false if it was not active.
    pub(super) fn stop_stage(&mut self, job: JobId, stage: Stage) -> bool {
        let was_active = self.stages.get_mut(&job).is_some_and(|graph| graph.stop(stage));
        if was_active {
            self.close_stage(stage.id(job));
            self.step(SchedulerEvent::JobCancelled { job: stage.id(job) });
        }
        was_active
    }

    pub(super) fn close_stage(&mut self, id: JobId) {
        self.ctx.attempts().close_stage(id, unix_ms());
        self.transfers.end_job(self.ctx.epoch, id);
        self.peers.close_job(id);
    }

    /// Handles a stage's output that the scheduler has accepted.
    pub(super) fn stage_shard_done(&mut self, stage: Stage, lease: Lease, units: RowRange, output: CompletedOutput) {
        let CompletedOutput { counts, stored, made_by, .. } = output;
        if let (Stage::Abort, Some(abort), OutputRecord::Inline(bytes)) =
            (stage, self.aborts.get_mut(&lease.job.owner()), &stored.record)
        {
            abort.output = bytes.clone();
            return self.ctx.attempts().ended(&lease, AttemptOutcome::Completed, unix_ms(), None);
        }
        let (Some(entry), Some(graph), OutputRecord::Inline(bytes)) =
            (self.ctx.job(lease.job), self.stages.get_mut(&lease.job.owner()), stored.record)
        else {
            return;
        };
        self.ctx.attempts().ended(&lease, AttemptOutcome::Completed, unix_ms(), None);
        if stage != Stage::Index {
            let (has_failed_rows, first_error) = (counts.failed > 0, counts.errors.into_iter().next());
            if let Err(error) =
                graph.add_output(stage, units, StageOutput { bytes, made_by, has_failed_rows, first_error })
            {
                self.fail_job(entry.id, error);
            }
        } else if let (Some(index), Some(assembly)) = (&entry.index, &mut graph.index) {
            if assembly.add(bytes_of(units), &bytes).is_err() {
                return self.end_index_stage(entry.id);
            }
            let progress = index.adopt(assembly);
            self.rows_indexed(entry.id, entry.charge_memory(self.ctx.args.opener.ledger.memory()).map(|()| progress));
        }
        if let Some(rows) = self.stages.get(&entry.id).and_then(StageGraph::merged_rows) {
            self.ctx.attempts().figures(entry.id, |figures| figures.set_merged_rows(rows));
        }
        self.show_progress(entry.id);
    }

    /// Ends an index stage. If the workers' index is incomplete, the master indexes the table sequentially instead,
    /// which also gives exact errors.
    fn end_index_stage(&mut self, job: JobId) {
        self.measure_end(Stage::Index.id(job));
        if self.stop_stage(job, Stage::Index)
            && let Some(entry) = self.ctx.job(job)
            && entry.index.as_ref().is_some_and(|index| !index.is_built())
        {
            tracing::info!(job_id = %job, "workers could not index the table; the master reads it");
            serving::index_rows(&self.ctx, &entry, false);
        }
    }

    /// Handles the outcome with which the scheduler has ended a stage.
    pub(super) fn end_stage(&mut self, job: JobId, stage: Stage, outcome: JobOutcome) {
        if stage == Stage::Abort {
            return self.end_abort(job, &outcome);
        }
        // Ignore a cancellation: it can come only from `stop_stage`, and the stage may have been restarted since.
        if outcome == JobOutcome::Cancelled || !self.stages_of(job).contains(&stage) {
            return;
        }
        if stage == Stage::Index {
            return self.end_index_stage(job);
        }
        self.close_stage(stage.id(job));
        let (Some(graph), Some(entry)) = (self.stages.get_mut(&job), self.ctx.job(job)) else { return };
        let ended = graph.end(stage, outcome, self.phases.last_failure(job).unwrap_or("its workers were lost"));
        if ended.is_ok() {
            self.measure_end(stage.id(job));
        }
        match ended {
            Ok(Some(file_list)) if self.phases.end_reducing(job) => {
                let estimates = estimates_of_files(if entry.admitted.spec.reduces() { &file_list } else { &[] });
                self.propose_end(&entry, JobEnd::from_result(&entry, Ok((ResultHead::Document(file_list), estimates))));
            }
            Ok(_) => self.follow_stages(&entry),
            Err(error) => self.fail_job(job, error),
        }
    }

    pub(super) fn explain_stages(&self, job: JobId) -> Vec<String> {
        let explain = |stage: Stage| {
            // Skip the scheduler's first line, which counts rows, unless the stage reads rows. The index stage needs no
            // details, because the job's own explanation has them.
            let lines = if stage == Stage::Index { Vec::new() } else { self.core.explain(stage.id(job)) };
            let details = lines.into_iter().skip(usize::from(!stage.reads_rows()));
            std::iter::once(self.stages[&job].explain(stage)).chain(details)
        };
        self.stages_of(job).into_iter().filter(|stage| !self.is_waiting(job, *stage)).flat_map(explain).collect()
    }
}
