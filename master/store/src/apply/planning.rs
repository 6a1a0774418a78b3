//! Records the planning of a job at its start: the spec with its inputs resolved, and the jobs that compute its totals.

use super::{Applier, jobs};
use crate::StoreError;
use crate::command::{CommandOutcome, PlanStep};
use crate::record::{Table, TotalsLink, job_key, pair_key, planned_spec_key};
use bytes::Bytes;
use quipu_api::service::JobState;

pub(super) fn plan(applier: &mut Applier<'_>, step: PlanStep) -> Result<CommandOutcome, StoreError> {
    let PlanStep { job, epoch, spec, totals } = step;
    let mut record = match applier.open_job(job, epoch)? {
        Ok(record) => record,
        Err(refused) => return Ok(refused),
    };
    // All recorded shards of a job must belong to one spec, so a job with progress is not planned again.
    if record.state != JobState::Queued || applier.draft.get(Table::Progress, &job_key(job))?.is_some() {
        return Ok(CommandOutcome::Ignored);
    }
    let earlier_bytes = applier.draft.get(Table::Specs, &planned_spec_key(job))?.map_or(0, |earlier| earlier.len());
    record.fixed.spec_bytes = record.fixed.spec_bytes + spec.len() as u64 - earlier_bytes as u64;
    record.totals = None;
    if let Some(new) = totals {
        let outcome = jobs::submit(applier, new, Some(TotalsLink::ComputesFor(job)))?;
        let CommandOutcome::Accepted(totals) = outcome else { return Ok(outcome) };
        (record.state, record.totals) = (JobState::Waiting, Some(TotalsLink::Awaits(totals)));
        applier.draft.put(Table::Waits, &pair_key(totals, job.0), Bytes::new());
    }
    applier.draft.put(Table::Specs, &planned_spec_key(job), spec);
    applier.put_job(job, record);
    Ok(CommandOutcome::Done)
}
