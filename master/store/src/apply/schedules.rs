//! Commands on schedules: add, edit, pause, resume, remove, and skip runs.

use super::{Applier, idempotency};
use crate::StoreError;
use crate::command::{CommandOutcome, LeftOut};
use crate::record::{JobRecord, KeyRecord, RunHistory, ScheduleRecord, Table, encode};
use bytes::Bytes;
use quipu_api::service::ScheduleChange;
use quipu_spec::ids::{JobId, ScheduleId};

pub(super) fn add_schedule(
    applier: &mut Applier<'_>,
    spec: Bytes,
    key: Option<(String, [u8; 32])>,
) -> Result<CommandOutcome, StoreError> {
    if let Some((key, digest)) = &key
        && let Some(outcome) = idempotency::earlier_outcome(applier, key, *digest)?
    {
        return Ok(outcome);
    }
    applier.meta.last_schedule += 1;
    let schedule = ScheduleId(applier.meta.last_schedule);
    if let Some((key, digest)) = &key {
        applier.draft.put(Table::Keys, key.as_bytes(), encode(&KeyRecord { id: schedule.0, digest: *digest }));
    }
    let record = ScheduleRecord {
        spec,
        created_at_ms: applier.now_ms(),
        paused: false,
        decided_ms: applier.now_ms(),
        last_at_ms: None,
        last_job: None,
        runs: 0,
        missed: 0,
        idempotency_key: key.map(|(key, _)| key),
        refused: None,
        history: RunHistory::default(),
    };
    applier.put_schedule(schedule, &record);
    Ok(CommandOutcome::Scheduled(schedule))
}

pub(super) fn edit_schedule(
    applier: &mut Applier<'_>,
    schedule: ScheduleId,
    spec: Bytes,
    decided_ms: Option<u64>,
) -> Result<CommandOutcome, StoreError> {
    let Some(mut record) = applier.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
    record.spec = spec;
    record.decided_ms = record.decided_at(applier.now_ms()).max(decided_ms.unwrap_or(0));
    applier.put_schedule(schedule, &record);
    Ok(CommandOutcome::Done)
}

pub(super) fn change_schedule(
    applier: &mut Applier<'_>,
    schedule: ScheduleId,
    change: ScheduleChange,
) -> Result<CommandOutcome, StoreError> {
    let Some(mut record) = applier.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
    match change {
        ScheduleChange::Pause => record.paused = true,
        ScheduleChange::Resume => record.paused = false,
        ScheduleChange::Remove => {
            applier.draft.remove(Table::Schedules, &schedule.0.to_be_bytes());
            if let Some(key) = &record.idempotency_key {
                applier.draft.remove(Table::Keys, key.as_bytes());
            }
            applier.changes.schedules = true;
            return Ok(CommandOutcome::Done);
        }
    }
    applier.put_schedule(schedule, &record);
    Ok(CommandOutcome::Done)
}

pub(super) fn skip_runs(
    applier: &mut Applier<'_>,
    schedule: ScheduleId,
    up_to_ms: u64,
    runs: u64,
    reason: LeftOut,
) -> Result<CommandOutcome, StoreError> {
    let Some(mut record) = applier.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
    if up_to_ms <= record.decided_at(applier.now_ms()) {
        return Ok(CommandOutcome::Ignored);
    }
    record.decided_ms = up_to_ms;
    record.missed += runs;
    match reason {
        LeftOut::Missed => {}
        LeftOut::Overlap => record.history.overlapped += runs,
        LeftOut::Refused(error) => {
            record.refused = Some((up_to_ms, error));
            record.history.refused += runs;
            record.history.failures_in_a_row += runs;
        }
    }
    applier.put_schedule(schedule, &record);
    Ok(CommandOutcome::Done)
}

/// Adds the end of a job to the history of its schedule, if it has one.
pub(super) fn record_end(applier: &mut Applier<'_>, job: JobId, record: &JobRecord) -> Result<(), StoreError> {
    if let Some(schedule) = record.fixed.schedule
        && let Some(mut owner) = applier.schedule(schedule)?
    {
        owner.history.ended(job, record);
        applier.put_schedule(schedule, &owner);
    }
    Ok(())
}
