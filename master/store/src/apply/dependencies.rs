//! Dependencies between jobs: queues or fails the dependents of a job that has ended.

use super::{Applier, schedules};
use crate::StoreError;
use crate::command::CommandOutcome;
use crate::record::{ErrorRecord, JobRecord, OutputState, Table, job_key, last_number, pair_key};
use crate::rollback::REPEAT_HINT;
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_spec::ids::JobId;
use quipu_spec::job::DependencyEnd;

/// Finds ended jobs whose dependents are still waiting, because the previous leader died before it queued or failed
/// them.
pub(super) fn find_unsettled(applier: &mut Applier<'_>) -> Result<(), StoreError> {
    let mut last = None;
    for key in applier.draft.pairs(Table::Waits, &[], &[0xff; 17])?.keys() {
        let job = JobId(last_number(&key[..key.len().min(8)]));
        if last.replace(job) != Some(job) && applier.job(job)?.is_none_or(|record| record.state.is_final()) {
            applier.to_settle.push(job);
        }
    }
    Ok(())
}

/// Queues the dependents of `ended` that wait for no other job. If `ended` did not succeed, fails the dependents that
/// required its success.
pub(super) fn settle(applier: &mut Applier<'_>, ended: JobId, succeeded: bool) -> Result<(), StoreError> {
    let waiting = applier.draft.pairs(Table::Waits, &pair_key(ended, 0), &job_key(JobId(ended.0 + 1)))?;
    for key in waiting.keys() {
        applier.draft.remove(Table::Waits, key);
        let waiter = JobId(last_number(key));
        let Some(mut record) = applier.job(waiter)?.filter(|record| !record.state.is_final()) else { continue };
        let wants_success =
            record.fixed.after.iter().any(|other| other.job == ended && other.on == DependencyEnd::Success);
        if wants_success && !succeeded {
            record.state = JobState::Failed;
            let mut error = dependency_failed(ended, record.may_be_repeat);
            if record.output == Some(OutputState::Committing) {
                error.message += "; the rows may be committed, if the job ran before the job log was restored";
            }
            record.error = Some(error);
            record.ended_at_ms = Some(applier.now_ms());
            schedules::record_end(applier, waiter, &record)?;
            applier.to_settle.push(waiter);
        } else if record.state == JobState::Waiting && !is_waiting(applier, &record)? {
            record.state = JobState::Queued;
        } else {
            continue;
        }
        applier.put_job(waiter, record);
    }
    Ok(())
}

/// Returns true while one of the dependencies of this job has not ended.
pub(super) fn is_waiting(applier: &Applier<'_>, record: &JobRecord) -> Result<bool, StoreError> {
    for other in record.fixed.after.iter().map(|dependency| dependency.job).chain(record.awaited_totals()) {
        // A dependency without a record was removed after its end, so it counts as ended.
        if applier.job(other)?.is_some_and(|other| !other.state.is_final()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Queues or fails the dependents of a job that ended in an earlier log entry. A job that was forgotten since counts as
/// succeeded.
pub(super) fn settle_ended(applier: &mut Applier<'_>, job: JobId) -> Result<CommandOutcome, StoreError> {
    let succeeded = applier.job(job)?.is_none_or(|record| record.state == JobState::Succeeded);
    settle(applier, job, succeeded)?;
    Ok(CommandOutcome::Done)
}

pub(super) fn dependency_failed(job: JobId, may_be_repeat: bool) -> ErrorRecord {
    let hint = if may_be_repeat { REPEAT_HINT } else { "" };
    ServiceError::new(Code::DependencyFailed, format!("job {job}, which this one waited for, did not succeed{hint}"))
        .into()
}
