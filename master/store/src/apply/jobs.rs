//! Commands on jobs and on the queue: submit, conclude, postpone, release, change, forget and pause.

use super::{Applier, dependencies, idempotency, schedules, shards};
use crate::StoreError;
use crate::command::{CommandOutcome, Conclusion, NewJob};
use crate::progress::Progress;
use crate::record::{
    ErrorRecord, JobRecord, KeyRecord, NoticeRecord, OutputState, PAUSED_QUEUE_KEY, ROLLBACK_KEY, ResultHead,
    ShardRecord, Table, TotalsLink, VerifiedRecord, encode, job_key, pair_key, planned_spec_key,
};
use bytes::Bytes;
use quipu_api::service::JobState;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Epoch, JobId, ShardId};
use quipu_spec::job::DependencyEnd;
use std::cmp::Reverse;

pub(super) fn submit(
    applier: &mut Applier<'_>,
    new: NewJob,
    totals: Option<TotalsLink>,
) -> Result<CommandOutcome, StoreError> {
    if let Some(key) = &new.facts.idempotency_key
        && let Some(outcome) = idempotency::earlier_outcome(applier, key, new.digest)?
    {
        return Ok(outcome);
    }
    let job = JobId(applier.meta.last_job + 1);
    if let Some(schedule) = new.facts.schedule {
        let Some(mut record) = applier.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
        if let Some(due_ms) = new.due_ms {
            if record.paused || due_ms <= record.decided_at(applier.now_ms()) {
                return Ok(CommandOutcome::Ignored);
            }
            record.decided_ms = due_ms;
        }
        record.last_at_ms = new.due_ms.or(Some(new.facts.submitted_at_ms));
        record.last_job = Some(job);
        record.refused = None;
        record.runs += 1;
        applier.put_schedule(schedule, &record);
    }
    let mut waits = Vec::new();
    let mut broken = None;
    for dependency in &new.facts.after {
        // A job may not wait for a job of another namespace.
        let other = applier.job(dependency.job)?.filter(|other| other.fixed.namespace == new.facts.namespace);
        let Some(other) = other else { return Ok(CommandOutcome::Unknown) };
        if !other.state.is_final() {
            let key = pair_key(dependency.job, 0);
            let waiting = applier.draft.pairs(Table::Waits, &key, &job_key(JobId(dependency.job.0 + 1)))?;
            if waiting.len() >= new.dependents_max as usize {
                return Ok(CommandOutcome::TooManyDependents(dependency.job));
            }
            waits.push(dependency.job);
        } else if dependency.on == DependencyEnd::Success && other.state != JobState::Succeeded {
            broken = Some(dependency.job);
        }
    }
    if let Some(failed) = broken
        && new.facts.retry_of.is_some()
    {
        return Ok(CommandOutcome::Hopeless(failed));
    }
    applier.meta.last_job = job.0;
    for other in &waits {
        applier.draft.put(Table::Waits, &pair_key(*other, job.0), Bytes::new());
    }
    if let Some(key) = &new.facts.idempotency_key {
        applier.draft.put(Table::Keys, key.as_bytes(), encode(&KeyRecord { id: job.0, digest: new.digest }));
    }
    if !new.spec.is_empty() {
        applier.draft.put(Table::Specs, &job_key(job), new.spec);
    }
    if let Some(url) = new.notify {
        applier.draft.put(Table::Notices, &job_key(job), encode(&NoticeRecord { url }));
    }
    let now_ms = new.facts.submitted_at_ms;
    let state = match (broken, new.not_before_ms) {
        (Some(_), _) => JobState::Failed,
        (None, Some(at_ms)) if at_ms > now_ms => JobState::Scheduled,
        (None, _) if !waits.is_empty() => JobState::Waiting,
        (None, _) => JobState::Queued,
    };
    let may_be_repeat = match new.due_ms {
        Some(due_ms) => applier.read(Table::Pauses, ROLLBACK_KEY)?.is_some_and(|at_ms: u64| due_ms <= at_ms),
        None => false,
    };
    let record = JobRecord {
        state,
        not_before_ms: new.not_before_ms,
        retries: 0,
        error: broken.map(|failed| dependencies::dependency_failed(failed, may_be_repeat)),
        ended_at_ms: broken.map(|_| now_ms),
        rows_total: new.facts.rows_total,
        rows_done: 0,
        rows_failed: 0,
        row_errors: Vec::new(),
        shards_done: 0,
        paused: false,
        verified: new.recheck.map(|recheck| VerifiedRecord { recheck: Some(recheck), ..VerifiedRecord::default() }),
        limits: new.limits,
        opened_by: new.opened_by,
        owner: new.owner,
        estimates: None,
        output: None,
        totals,
        may_be_repeat,
        fixed: new.facts,
    };
    if broken.is_some() {
        schedules::record_end(applier, job, &record)?;
    }
    applier.put_job(job, record);
    Ok(CommandOutcome::Accepted(job))
}

pub(super) fn conclude(applier: &mut Applier<'_>, end: Conclusion) -> Result<CommandOutcome, StoreError> {
    let mut record = match applier.open_job(end.job, end.epoch)? {
        Ok(record) => record,
        Err(refused) => return Ok(refused),
    };
    let key = job_key(end.job);
    let progress: Progress = applier.read(Table::Progress, &key)?.unwrap_or_default();
    if progress.unmerged > 0 || progress.runs.is_some() || matches!(end.result, None | Some(ResultHead::Chunks(_))) {
        // The shard records are no longer needed: the `Conclude` command carries the result, or the job has no result.
        shards::remove_shards(applier, end.job)?;
    }
    if let Some(ResultHead::Chunks(chunks)) = &end.result {
        for (chunk, row) in chunks.iter().zip(0..) {
            let record = ShardRecord { shard: ShardId(0), rows: 1, output: chunk.output.clone(), made_by: None };
            shards::put_output(applier, end.job, row, &record, chunk.spool);
        }
    }
    applier.draft.remove(Table::Progress, &key);
    record.state = end.state;
    record.error = end.error;
    record.estimates = end.estimates;
    record.ended_at_ms = Some(applier.now_ms());
    let committed_rows = end.committed_rows.map_or(0, |rows| record.rows_total.unwrap_or(rows));
    record.rows_done = progress.rows().max(committed_rows);
    record.shards_done = progress.shards;
    (record.rows_failed, record.row_errors) = match end.only_row {
        None => (progress.failed, progress.errors),
        Some(_) if end.state == JobState::Succeeded => (0, Vec::new()),
        Some(row) => (1, progress.errors.into_iter().filter(|error| error.row == row).collect()),
    };
    if end.result.is_some() {
        record.rows_total = Some(record.rows_done);
    }
    if let Some(result) = end.result {
        applier.draft.put(Table::Results, &key, encode(&result));
    }
    let succeeded = end.state == JobState::Succeeded;
    if succeeded {
        record.output = None;
    }
    if let Some(verified) = end.verified {
        let count = |record: &mut JobRecord| {
            let counts = record.verified.get_or_insert_default();
            // The same shards may have been verified before, so keep the larger of the two counts instead of their sum.
            if (counts.shards, Reverse(counts.alone)) < (verified.shards, Reverse(verified.alone)) {
                (counts.shards, counts.alone) = (verified.shards, verified.alone);
            }
        };
        if verified.job == end.job {
            count(&mut record);
        } else if let Some(mut other) = applier.job(verified.job)? {
            count(&mut other);
            applier.put_job(verified.job, other);
        }
    }
    schedules::record_end(applier, end.job, &record)?;
    applier.put_job(end.job, record);
    dependencies::settle(applier, end.job, succeeded)?;
    Ok(CommandOutcome::Done)
}

pub(super) fn postpone(
    applier: &mut Applier<'_>,
    job: JobId,
    epoch: Epoch,
    not_before_ms: u64,
    error: ErrorRecord,
) -> Result<CommandOutcome, StoreError> {
    let mut record = match applier.open_job(job, epoch)? {
        Ok(record) => record,
        Err(refused) => return Ok(refused),
    };
    record.state = JobState::Scheduled;
    record.not_before_ms = Some(not_before_ms);
    record.retries += 1;
    record.error = Some(error);
    applier.put_job(job, record);
    Ok(CommandOutcome::Done)
}

pub(super) fn set_output(
    applier: &mut Applier<'_>,
    job: JobId,
    epoch: Epoch,
    state: Option<OutputState>,
) -> Result<CommandOutcome, StoreError> {
    if epoch.0 != applier.meta.epoch {
        return Ok(CommandOutcome::Stale);
    }
    let Some(mut record) = applier.job(job)? else { return Ok(CommandOutcome::Unknown) };
    if record.output == state || (record.state.is_final() && state.is_some()) {
        return Ok(CommandOutcome::Ignored);
    }
    record.output = state;
    applier.put_job(job, record);
    Ok(CommandOutcome::Done)
}

pub(super) fn release(applier: &mut Applier<'_>, job: JobId) -> Result<CommandOutcome, StoreError> {
    let Some(mut record) = applier.job(job)? else { return Ok(CommandOutcome::Unknown) };
    if record.state != JobState::Scheduled || record.not_before_ms.is_some_and(|at_ms| at_ms > applier.now_ms()) {
        return Ok(CommandOutcome::Ignored);
    }
    record.state = if dependencies::is_waiting(applier, &record)? { JobState::Waiting } else { JobState::Queued };
    applier.put_job(job, record);
    Ok(CommandOutcome::Done)
}

pub(super) fn change_job(
    applier: &mut Applier<'_>,
    job: JobId,
    paused: Option<bool>,
    priority: Option<i8>,
) -> Result<CommandOutcome, StoreError> {
    let Some(mut record) = applier.job(job)? else { return Ok(CommandOutcome::Unknown) };
    if record.state.is_final() {
        return Ok(CommandOutcome::Ended);
    }
    let before = (record.paused, record.fixed.priority);
    record.paused = paused.unwrap_or(record.paused);
    record.fixed.priority = priority.unwrap_or(record.fixed.priority);
    if before == (record.paused, record.fixed.priority) {
        return Ok(CommandOutcome::Ignored);
    }
    if let Some(totals) = record.awaited_totals() {
        change_job(applier, totals, paused, priority)?;
    }
    applier.put_job(job, record);
    Ok(CommandOutcome::Done)
}

pub(super) fn forget(applier: &mut Applier<'_>, job: JobId) -> Result<CommandOutcome, StoreError> {
    let Some(record) = applier.job(job)? else { return Ok(CommandOutcome::Unknown) };
    if !record.state.is_final() {
        return Ok(CommandOutcome::NotEnded);
    }
    let key = job_key(job);
    shards::remove_shards(applier, job)?;
    for table in [Table::Jobs, Table::Specs, Table::Results, Table::Notices] {
        applier.draft.remove(table, &key);
    }
    if let Some(idempotency_key) = &record.fixed.idempotency_key {
        applier.draft.remove(Table::Keys, idempotency_key.as_bytes());
    }
    if applier.draft.get(Table::Specs, &planned_spec_key(job))?.is_some() {
        applier.draft.remove(Table::Specs, &planned_spec_key(job));
    }
    for other in record.fixed.after.iter().map(|dependency| dependency.job).chain(record.awaited_totals()) {
        applier.draft.remove(Table::Waits, &pair_key(other, job.0));
    }
    applier.changes.jobs.push((job, None));
    Ok(CommandOutcome::Done)
}

/// Pauses or resumes one namespace, or the whole queue if none is given.
pub(super) fn pause_queue(
    applier: &mut Applier<'_>,
    namespace: Option<Namespace>,
    paused: bool,
) -> Result<CommandOutcome, StoreError> {
    let key = namespace.as_ref().map_or(PAUSED_QUEUE_KEY, |namespace| namespace.as_str().as_bytes());
    if paused {
        applier.draft.put(Table::Pauses, key, Bytes::new());
    } else {
        applier.draft.remove(Table::Pauses, key);
    }
    Ok(CommandOutcome::Done)
}

/// Removes a job's pending webhook.
pub(super) fn drop_notice(applier: &mut Applier<'_>, job: JobId) -> Result<CommandOutcome, StoreError> {
    applier.draft.remove(Table::Notices, &job_key(job));
    Ok(CommandOutcome::Done)
}
