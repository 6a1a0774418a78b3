//! Submits opened jobs to the scheduler, and keeps their priority, paused state and known row count up to date.

use super::DispatcherState;
use crate::dispatcher::DispatcherMessage;
use crate::dispatcher::serving::{self, OpenedJob};
use quipu_api::service::{Code, ServiceError};
use quipu_master_input::table_index::IndexProgress;
use quipu_master_jobs::entry::JobEntry;
use quipu_master_store::index::Index;
use quipu_master_store::ledger::StorageReservation;
use quipu_scheduler::SchedulerEvent;
use quipu_scheduler::storage::StorageEvent;
use quipu_spec::ids::JobId;
use quipu_spec::stage::Stage;
use quipu_spec::trace::trace_id_of;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl DispatcherState {
    pub(crate) fn jobs_submitted(&mut self) {
        self.open_next();
        self.ctx.args.jobs.drop_admitted();
        self.housekeeping.watch_clock(&self.ctx);
    }

    /// Applies changed priorities and paused states to the active jobs.
    pub(crate) fn jobs_changed(&mut self) {
        for entry in self.ctx.args.jobs.active() {
            let (priority, is_paused) = self.priority_and_pause(&entry);
            if entry.show_terms(priority, is_paused) {
                self.sync_priority_and_pause(&entry);
            }
        }
        self.open_next();
    }

    /// Returns a job's priority, and whether a user has paused it.
    pub(super) fn priority_and_pause(&self, entry: &JobEntry) -> (i8, bool) {
        let terms = |index: &mut Index| (index.priority(entry.id), index.paused_by(entry.id).is_some());
        let (priority, is_paused) = self.ctx.args.jobs.index(terms);
        (priority.unwrap_or(entry.admitted.plan.priority), is_paused)
    }

    /// Returns true if the job's leases wait for reindexing, a compaction or an earlier stage.
    fn is_throttled(&self, job: JobId) -> bool {
        self.phases.is_reindexing(job) || self.merging.state.is_behind(job) || self.is_waiting(job, Stage::Rows)
    }

    /// Sends a job's priority and paused state to the scheduler. A throttled job counts as paused.
    pub(super) fn sync_priority_and_pause(&mut self, entry: &JobEntry) {
        let (priority, is_paused) = self.priority_and_pause(entry);
        self.step_storage(StorageEvent::JobPaused { job: entry.id, is_paused });
        for stage in self.stages_of(entry.id) {
            let (job, is_paused) = (stage.id(entry.id), is_paused || self.is_waiting(entry.id, stage));
            self.step(SchedulerEvent::JobChanged { job, priority, is_paused });
        }
        let is_paused = is_paused || self.is_throttled(entry.id);
        self.step(SchedulerEvent::JobChanged { job: entry.id, priority, is_paused });
    }

    /// Opens queued jobs while there is capacity.
    pub(super) fn open_next(&mut self) {
        self.serving.open_next(&self.ctx, &mut self.phases);
    }

    pub(crate) fn job_opened(&mut self, job: JobId, opened: serving::OpenOutcome) {
        self.serve(job, opened);
        self.open_next();
    }

    /// Handles the outcome of opening a job: schedules the job, returns it to the queue, or ends it.
    pub(super) fn serve(&mut self, job: JobId, opened: serving::OpenOutcome) {
        self.phases.end_opening(job);
        let is_overdue = self.serving.note_disk_wait(job, opened.as_ref().err()) >= Some(self.ctx.args.disk_wait);
        match opened {
            // The job began to end before or during its opening, and its end may be durable by now.
            _ if self.phases.is_concluding(job) || self.ctx.args.jobs.is_over(job) => {}
            Ok(OpenedJob::Stalled(storage)) => self.ctx.args.jobs.index(|index| index.park(job, storage)),
            Ok(OpenedJob::AwaitsTotals) => self.ctx.args.jobs.stop_serving(job, false),
            Ok(OpenedJob::Ready(entry)) => {
                let trace_id = trace_id_of(entry.traceparent.as_deref());
                tracing::info!(job_id = %job, kind = entry.admitted.spec.kind.name(), trace_id, "job is served");
                self.ctx.args.jobs.insert(Arc::clone(&entry));
                self.phases.serve(job);
                self.spans.begin(&entry);
                self.schedule(&entry);
            }
            Err(error) if serving::may_open_later(&error) && !is_overdue => self.requeue(job, &error),
            Err(error) => self.end_unserved(job, error),
        }
    }

    /// Submits a job to the scheduler, or suspends it if its results do not fit on the disk. Returns the reserved
    /// space, which the caller keeps while it schedules other jobs.
    pub(super) fn schedule(&mut self, entry: &Arc<JobEntry>) -> Option<StorageReservation> {
        if entry.admitted.spec.worker_commits() && entry.recorded().progress.shards > 0 {
            self.outputs.resume(entry.id);
            self.follow_outputs();
        }
        let wanted = serving::bytes_wanted(entry).max(self.phases.bytes_wanted(entry.id));
        let reservation = entry.results.reserve(wanted);
        if let Err(error) = &reservation
            && error.known_code() == Some(Code::DiskFull)
        {
            self.hold_or_fail(entry.id, wanted, error.clone());
            return None;
        }
        self.phases.resume(entry.id);
        self.plan_figures(entry);
        entry.is_held.store(false, Ordering::Relaxed);
        // Check the memory of the job's groups now: they may have waited for disk space, or were just read from the job
        // log.
        let has_groups = entry.recorded().groups().is_some();
        if has_groups && let Err(error) = self.merging.follow(&self.ctx, entry, 0) {
            self.fail_job(entry.id, error);
            return None;
        }
        let verified_permille = self.verified_permille(entry);
        let terms = self.priority_and_pause(entry);
        entry.show_terms(terms.0, terms.1);
        let has_run = entry.recorded().progress.shards > 0;
        self.require_storage(entry.id, &entry.admitted.spec, entry.recheck.is_none(), has_run);
        self.step_storage(StorageEvent::JobPaused { job: entry.id, is_paused: terms.1 });
        if serving::needs_reindex(entry) {
            self.phases.set_reindexing(entry.id, true);
        }
        if !entry.admitted.windows.is_empty() {
            self.graph(entry).begin_windows();
            self.follow_stages(entry);
        }
        let terms = (terms.0, terms.1 || self.is_throttled(entry.id));
        let (dispatcher, job) = (self.ctx.myself.clone(), entry.id);
        entry.results.on_window_moved(move || drop(dispatcher.cast(DispatcherMessage::ResultsTaken(job))));
        self.step(serving::submission(entry, self.core.now(), verified_permille, terms));
        // A job with verification trusts no single worker, so it must not depend on an index that one worker builds.
        let by_workers = !self.ctx.args.shared_files && verified_permille == 0 && entry.recheck.is_none();
        serving::index_rows(&self.ctx, entry, by_workers);
        self.read_ahead(entry);
        self.follow_scan(entry.id);
        // A job over its quota fails later, when the size of its output is known.
        reservation.ok()
    }

    /// Returns the fraction of a job's shards that are verified, in thousandths.
    pub(super) fn verified_permille(&self, entry: &JobEntry) -> u32 {
        let plan = &entry.admitted.plan;
        plan.verification.permille.max(self.core.verified_permille(&plan.group))
    }

    pub(crate) fn rows_indexed(&mut self, job: JobId, found: Result<IndexProgress, ServiceError>) {
        match found {
            Ok(IndexProgress { rows, last }) => {
                if let Some(entry) = self.ctx.job(job)
                    && last
                {
                    entry.update(|view| view.rows_total = Some(rows));
                }
                self.stages.entry(job).and_modify(|graph| graph.rows_known(rows, last));
                let stages = self.stages_of(job).into_iter().filter(|stage| stage.reads_rows());
                for job in stages.map(|stage| stage.id(job)).chain([job]) {
                    self.step(SchedulerEvent::RowsKnown { job, rows, last });
                }
                if self.phases.is_reindexing(job)
                    && let Some(entry) = self.ctx.job(job).filter(|entry| last || !serving::needs_reindex(entry))
                {
                    self.phases.set_reindexing(job, false);
                    self.sync_priority_and_pause(&entry);
                }
            }
            Err(error) => self.fail_job(job, error),
        }
    }

    pub(crate) fn move_window(&mut self, job: JobId) {
        if let Some(up_to_row) = self.ctx.job(job).and_then(|entry| serving::window(&entry)) {
            self.step(SchedulerEvent::WindowMoved { job, up_to_row });
        }
    }

    pub(crate) fn explain(&self, job: JobId) -> Vec<String> {
        if let Some(lines) = self.explain_abort(job) {
            return lines;
        }
        let mut own = if self.is_waiting(job, Stage::Rows) { Vec::new() } else { self.core.explain(job) };
        // Replace the scheduler's first line, because it counts tickets instead of rows.
        if let (Some(line), Some(entry)) = (own.first_mut(), self.ctx.job(job).filter(|entry| entry.leases_tickets())) {
            *line = format!("{} rows are done; the table is still being read", entry.view().rows_done);
        }
        self.explain_hold(job)
            .into_iter()
            .chain(self.storage.checks.explain(job))
            .chain(self.explain_stages(job))
            .chain(own)
            .collect()
    }
}
