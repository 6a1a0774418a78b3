//! Handles the outcomes of compactions, checkpoints and reduction passes.

use super::DispatcherState;
use crate::dispatcher::job_end::{JobEnd, JobResult};
use crate::dispatcher::merging::{CheckpointEnd, Compaction};
use crate::dispatcher::phase::JobPhase;
use crate::dispatcher::reducing::PassEnd;
use quipu_api::service::ServiceError;
use quipu_master_jobs::entry::JobEntry;
use quipu_master_results::chunks::DOCUMENT_CHUNK_BYTES;
use quipu_master_stages::partials::job_error;
use quipu_master_store::record::ResultHead;
use quipu_scheduler::JobOutcome;
use quipu_spec::ids::JobId;
use std::sync::Arc;

impl DispatcherState {
    pub(super) fn follow_partials(&mut self, entry: &Arc<JobEntry>, new_bytes: u64) -> Result<(), ServiceError> {
        let was_behind = self.merging.state.is_behind(entry.id);
        self.merging.follow(&self.ctx, entry, new_bytes)?;
        if was_behind != self.merging.state.is_behind(entry.id) {
            self.sync_priority_and_pause(entry);
        }
        Ok(())
    }

    pub(crate) fn compacted(&mut self, job: JobId, compacted: Result<Box<Compaction>, ServiceError>) {
        if !self.merging.state.end_compaction(job) {
            return;
        }
        let Some(entry) = self.ctx.job(job) else { return self.phases.forget(job) };
        let adopted = compacted.and_then(|compaction| {
            // Skip the checkpoint if all rows are done: the job is about to get its result, or to start another pass.
            if !matches!(self.phases.get(job), Some(JobPhase::Reducing)) {
                self.merging.checkpoint(&self.ctx, &entry, &compaction);
            }
            entry.recorded().adopt(compaction.runs).map_err(job_error)
        });
        // True if the job's last rows were completed during the compaction.
        let is_done = self.phases.end_reducing(job);
        if let Err(error) = adopted.and_then(|()| self.follow_partials(&entry, 0)) {
            let wanted = entry.recorded().groups().map_or(0, |groups| groups.run_bytes() as u64);
            return self.hold_or_fail(job, wanted, error);
        }
        if is_done {
            self.end_job(job, JobOutcome::Succeeded);
        }
    }

    pub(crate) fn checkpoint_ended(&mut self, job: JobId, end: &CheckpointEnd) {
        self.merging.checkpoint_ended(&self.ctx, job, end);
    }

    pub(crate) fn pass_ended(&mut self, job: JobId, end: Result<PassEnd, ServiceError>) {
        if !self.phases.end_reducing(job) {
            return;
        }
        let Some(entry) = self.ctx.job(job) else { return self.phases.forget(job) };
        match end {
            Ok(PassEnd::Again(reducers, start)) => {
                tracing::info!(job_id = %job, pass = u32::from(reducers.pass()) + 1, "rows are read again");
                entry.recorded().begin_pass(*reducers, start);
                self.schedule(&entry);
            }
            Ok(PassEnd::Result(result, permit)) => {
                self.end_reduced(&entry, Ok(result));
                if let Some(permit) = permit {
                    self.phases.keep_permit(job, permit);
                }
            }
            Ok(PassEnd::Selected(end)) => self.propose_end(&entry, end.into_job_end(&entry)),
            Ok(PassEnd::Digest(digest)) => {
                let Some(recheck) = &entry.recheck else { return };
                self.end_reduced(
                    &entry,
                    recheck.finish(Some(digest)).map(|document| (ResultHead::Document(document), Default::default())),
                );
            }
            Err(error) => {
                // Retry only when the free disk space exceeds what this failed attempt had written.
                let wanted = entry.results.drop_chunks() + DOCUMENT_CHUNK_BYTES as u64;
                self.hold_or_fail(job, wanted, error);
            }
        }
    }

    fn end_reduced(&mut self, entry: &JobEntry, result: Result<JobResult, ServiceError>) {
        self.propose_end(entry, JobEnd::from_result(entry, result));
        if self.phases.is_concluding(entry.id) {
            entry.recorded().reducers = None;
        }
    }
}
