//! Connects the scan of a job's table ([`JobScan`](quipu_master_jobs::scan::JobScan)) with the scheduler.

use super::DispatcherState;
use crate::dispatcher::DispatcherMessage;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::table::dataset::BlockOrder;
use quipu_master_input::table_index::{IndexProgress, table_code};
use quipu_master_jobs::entry::JobEntry;
use quipu_master_jobs::scan::TICKET_ROWS;
use quipu_net::tasks;
use quipu_scheduler::{JobOutcome, SchedulerEvent};
use quipu_spec::ids::JobId;
use std::sync::Arc;

/// Corrects the outcome that the scheduler reports for a job with a scan. The scheduler sees a scan error as the end of
/// the table, so that an earlier failed row takes precedence however far the scan has read ahead. If the job leases
/// tickets, the scheduler knows neither the failed rows nor the row count.
pub(super) fn outcome_of(entry: &JobEntry, outcome: JobOutcome) -> Result<JobOutcome, ServiceError> {
    let (Some(scan), JobOutcome::Succeeded) = (&entry.scan, &outcome) else { return Ok(outcome) };
    let (has_tickets, rows_total, unreadable) =
        (entry.leases_tickets(), entry.rows_total(), scan.text.progress().error);
    let progress = &entry.recorded().progress;
    match (progress.errors.first(), unreadable) {
        (Some(error), _) if has_tickets && entry.admitted.plan.fail_fast => {
            Ok(JobOutcome::FailedRow { row: error.row })
        }
        (_, Some(error)) => Err(ServiceError::new(table_code(&error), error.to_string())),
        _ if !has_tickets || rows_total == Some(progress.rows()) => Ok(outcome),
        _ => Err(ServiceError::new(Code::NoInput, "the job's shards ended before its table did")),
    }
}

impl DispatcherState {
    /// Starts reading ahead in a job's table in the background, if the next leases need more rows.
    pub(super) fn read_ahead(&self, entry: &Arc<JobEntry>) {
        let epoch = self.ctx.epoch;
        if let Some(scan) = entry.scan.clone()
            && scan.begin_reading(&entry.admitted.plan, epoch)
        {
            let (entry, dispatcher) = (Arc::clone(entry), self.ctx.myself.clone());
            tasks::spawn_blocking(move || {
                let report = || drop(dispatcher.cast(DispatcherMessage::Scanned(entry.id)));
                scan.read_ahead(&entry.admitted.plan, epoch, &report);
            });
        }
    }

    /// Tells the scheduler which rows or tickets it may lease.
    pub(crate) fn follow_scan(&mut self, job: JobId) {
        let Some(entry) = self.ctx.job(job) else { return };
        let (Some(scan), Some(order)) = (&entry.scan, entry.block_order()) else { return };
        let progress = scan.text.progress();
        entry.update(|view| scan.show_rows(view));
        match order {
            BlockOrder::Fixed if progress.error.is_some() => {
                self.step(SchedulerEvent::RowsKnown { job, rows: progress.rows, last: true });
            }
            BlockOrder::Fixed => {
                let found = IndexProgress { rows: progress.rows, last: progress.is_complete };
                self.rows_indexed(job, Ok(found));
            }
            BlockOrder::Interleaved if progress.is_exhausted() => self.step(SchedulerEvent::RowsEnded { job }),
            BlockOrder::Interleaved => self.step(SchedulerEvent::RowsKnown { job, rows: TICKET_ROWS, last: false }),
        }
    }

    /// Calls [`Self::follow_scan`] after a shard ends, if the job leases tickets. Returns whether it does.
    ///
    /// With `fail_fast`, a failed row stops the scan. Running shards continue, because they may find an earlier
    /// failure.
    pub(super) fn follow_tickets(&mut self, job: JobId, has_failed_row: bool) -> bool {
        let Some(entry) = self.ctx.job(job).filter(|entry| entry.leases_tickets()) else { return false };
        if has_failed_row && entry.admitted.plan.fail_fast {
            entry.stop_reading();
        }
        self.follow_scan(job);
        true
    }
}
