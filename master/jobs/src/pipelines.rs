//! Turns the dependencies between schedules into dependencies between their runs.

use crate::entry::JobTable;
use crate::errors::store_error;
use crate::opening::JobOpener;
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_master_store::reads::Reads;
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::{Dependency, DependencyEnd};

impl JobOpener {
    /// Returns the unfinished latest runs of `schedules`, as dependencies. Fails if a schedule's latest run has ended
    /// without success, or it has none. Blocks.
    pub fn unfinished_runs_of(
        &self,
        schedules: &[ScheduleId],
        jobs: &JobTable,
    ) -> Result<Vec<Dependency>, ServiceError> {
        let runs = schedules.iter().filter_map(|schedule| self.unfinished_run_of(*schedule, jobs).transpose());
        runs.map(|run| Ok(Dependency { job: run?, on: DependencyEnd::Success })).collect()
    }

    fn unfinished_run_of(&self, schedule: ScheduleId, jobs: &JobTable) -> Result<Option<JobId>, ServiceError> {
        let failure = |reason: &str| {
            ServiceError::new(
                Code::DependencyFailed,
                format!("schedule {schedule}, which this one waits for, {reason}"),
            )
        };
        let record = self.store.schedule(schedule).map_err(store_error)?.ok_or_else(|| failure("was removed"))?;
        if record.refused.is_some() {
            return Err(failure("could not start its latest run"));
        }
        let first_try = record.last_job.ok_or_else(|| failure("has not run yet"))?;
        let (job, state) = jobs.index(|index| {
            let job = index.last_try(first_try);
            (job, index.state(job))
        });
        // If the job was forgotten, the schedule's history still has its state.
        match state.or(record.history.last_end.filter(|end| end.job == job).map(|end| end.state)) {
            Some(JobState::Succeeded) => Ok(None),
            Some(state) if !state.is_final() => Ok(Some(job)),
            _ => Err(failure(&format!("did not succeed in its latest run, job {job}"))),
        }
    }
}
