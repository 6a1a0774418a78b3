//! Looks up the idempotency keys of jobs and schedules.

use super::Applier;
use crate::StoreError;
use crate::command::CommandOutcome;
use crate::keys::{KeyOwner, ScopedKey};
use crate::record::{KeyRecord, Table};
use quipu_net::spec_json::SpecJson;
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::ScheduleSpec;

/// Returns the outcome to repeat if `key` was used before. `digest` identifies the spec, to detect reuse of the key
/// with a different spec.
pub(super) fn earlier_outcome(
    applier: &Applier<'_>,
    key: &str,
    digest: [u8; 32],
) -> Result<Option<CommandOutcome>, StoreError> {
    let known: Option<KeyRecord> = match applier.read(Table::Keys, key.as_bytes())? {
        Some(known) => Some(known),
        None => find_legacy_key(applier, key)?,
    };
    Ok(known.map(|known| {
        if known.digest == digest { CommandOutcome::Known(known.id) } else { CommandOutcome::KeyReused(known.id) }
    }))
}

/// Looks up an idempotency key in the format of earlier versions. That format does not identify the namespace, so a
/// match is confirmed against the record of the job or schedule that owns the key.
fn find_legacy_key(applier: &Applier<'_>, key: &str) -> Result<Option<KeyRecord>, StoreError> {
    let Some(scoped) = ScopedKey::parse(key) else { return Ok(None) };
    let earlier = scoped.earlier_text();
    let Some(known) = applier.read::<KeyRecord>(Table::Keys, earlier.as_bytes())? else { return Ok(None) };
    let is_same_owner = match scoped.owner {
        KeyOwner::Job => applier.job(JobId(known.id))?.is_some_and(|job| {
            job.fixed.idempotency_key.as_ref() == Some(&earlier) && job.fixed.namespace.as_str() == scoped.namespace
        }),
        KeyOwner::Schedule => applier.schedule(ScheduleId(known.id))?.is_some_and(|schedule| {
            schedule.idempotency_key.as_ref() == Some(&earlier)
                && ScheduleSpec::from_json(&schedule.spec)
                    .is_ok_and(|spec| spec.job.queue.namespace.as_str() == scoped.namespace)
        }),
    };
    Ok(is_same_owner.then_some(known))
}
