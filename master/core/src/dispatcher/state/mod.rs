//! The dispatcher's state, its start and stop, and its periodic housekeeping. Each submodule handles the messages of
//! one subject by calling the dispatcher's parts. [`super::phase`] shows the phases through which they move a job.

mod completions;
mod conclusion;
mod effects;
mod exchange;
mod figures;
mod holding;
mod jobs;
mod outputs;
mod reductions;
mod scans;
mod stages;
mod storage;
mod views;
mod workers;

use super::Context;
use super::core::Core;
use super::housekeeping::{DueRead, Housekeeping};
use super::job_end::{JobEnd, deadline_passed};
use super::merging::Merging;
use super::peers::Peers;
use super::phase::JobPhases;
use super::recording::Recorder;
use super::reducing;
use super::serving::{Found, JobToOpen, Serving, report_opening};
use super::spans::JobSpans;
use super::transfers::Transfers;
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_master_stages::graph::StageGraph;
use quipu_master_stages::holders::RunHolders;
use quipu_master_stages::outputs::{AbortStage, DirectOutputs};
use quipu_master_store::StoreError;
use quipu_master_store::reads::Reads;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::tasks;
use quipu_spec::ids::JobId;
use ractor::ActorProcessingErr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a new dispatcher opens jobs before it handles messages from workers.
const TAKE_OVER_MAX: Duration = Duration::from_secs(1);

/// State of a [`super::Dispatcher`].
pub(crate) struct DispatcherState {
    ctx: Context,
    core: Core,
    peers: Peers,
    transfers: Arc<Transfers>,
    recorder: Recorder,
    phases: JobPhases,
    serving: Serving,
    merging: Merging,
    /// The stage graph of each active job that has started a stage.
    stages: BTreeMap<JobId, StageGraph>,
    holders: RunHolders,
    storage: storage::CheckedStorage,
    outputs: DirectOutputs,
    /// The abort stages that are in the scheduler, keyed by job.
    aborts: BTreeMap<JobId, AbortStage>,
    housekeeping: Housekeeping,
    spans: JobSpans,
    /// Whether a [`super::DispatcherMessage::DiskCheckDue`] is pending.
    is_disk_check_armed: bool,
}

impl DispatcherState {
    pub(super) fn new(ctx: Context, transfers: Arc<Transfers>) -> Self {
        Self {
            core: Core::new(ctx.epoch, &ctx.args.tunables.get()),
            storage: storage::CheckedStorage::new(&ctx, Vec::new()),
            ctx,
            peers: Peers::default(),
            transfers,
            recorder: Recorder::default(),
            phases: JobPhases::default(),
            serving: Serving::default(),
            merging: Merging::default(),
            stages: BTreeMap::new(),
            holders: RunHolders::default(),
            outputs: DirectOutputs::default(),
            aborts: BTreeMap::new(),
            housekeeping: Housekeeping::default(),
            spans: JobSpans::default(),
            is_disk_check_armed: false,
        }
    }

    /// Resumes the jobs of the previous dispatcher of this process, or of the previous master.
    pub(super) async fn take_over(&mut self) -> Result<(), ActorProcessingErr> {
        let jobs = Arc::clone(&self.ctx.args.jobs);
        jobs.attempts.lost_all(unix_ms());
        self.ctx.args.nodes.unlink_all();
        let served = jobs.active();
        let ids: BTreeSet<JobId> = served.iter().map(|entry| entry.id).collect();
        jobs.index(|index| index.keep_active(|job| ids.contains(&job)));
        let store = Arc::clone(self.ctx.store());
        let mounts = tasks::spawn_blocking(move || store.mounts()).await??;
        self.storage = storage::CheckedStorage::new(&self.ctx, mounts);
        self.recover_outputs().await?;
        let opener = self.ctx.args.opener.clone();
        let read = move || -> Result<Vec<_>, StoreError> {
            served.into_iter().map(|entry| Ok((Found::read(&opener, &entry)?, entry))).collect()
        };
        for (found, entry) in tasks::spawn_blocking(read).await?? {
            match found {
                Found::Unfinished(mut recorded) => {
                    if reducing::bypasses_store(&self.ctx, &entry, recorded.pass()) {
                        recorded.take_unstored(&mut entry.recorded());
                    }
                    *entry.recorded() = *recorded;
                    entry.show_failed_rows();
                    self.phases.serve(entry.id);
                    self.spans.begin(&entry);
                    if !self.phases.is_concluding(entry.id) {
                        self.schedule(&entry);
                    }
                }
                Found::Ended(record, result) => {
                    let (error, estimates) = (record.error.map(Into::into), record.estimates.unwrap_or_default());
                    let job_end = JobEnd { state: record.state, error, result, only_row: None, estimates };
                    job_end.publish(&self.ctx, &mut self.spans, entry.id);
                }
                Found::Gone => jobs.stop_serving(entry.id, false),
            }
        }
        self.begin_housekeeping();
        // Open queued jobs first, because workers offer the outputs that they hold for those jobs as soon as they
        // connect.
        let begun = Instant::now();
        while begun.elapsed() < TAKE_OVER_MAX
            && let Some(open) = self.serving.next(&self.ctx, &mut self.phases)
        {
            self.open_now(open).await;
        }
        self.open_next();
        Ok(())
    }

    /// Opens a job and waits for the outcome, unless the job's storage is slow.
    async fn open_now(&mut self, open: JobToOpen) {
        let job = open.job();
        let mut opening = Box::pin(open.opened());
        while !self.ctx.args.jobs.storage_calls.slow_openings(self.ctx.epoch).contains(&job) {
            if let Ok(opened) = tokio::time::timeout(TAKE_OVER_MAX / 10, &mut opening).await {
                return self.serve(job, opened);
            }
        }
        report_opening(&self.ctx, job, opening);
    }

    pub(super) fn follow_tunables(&mut self) {
        for event in self.core.follow_tunables(self.ctx.args.tunables.get()) {
            self.step(event);
        }
    }

    pub(super) fn tick(&mut self) {
        self.begin_housekeeping();
        // Openings that have become slow leave capacity for others.
        self.open_next();
    }

    fn begin_housekeeping(&mut self) {
        self.end_overdue_openings();
        self.end_overdue_reductions();
        self.tick_outputs();
        self.housekeeping.begin(&self.ctx);
    }

    /// Ends overdue jobs, and continues the housekeeping.
    pub(super) fn due_read(&mut self, read: DueRead) {
        for &(job, deadline_ms) in &read.overdue {
            // Skip a job that became active in the meantime: the scheduler enforces its deadline.
            if !self.ctx.args.jobs.index(|index| index.is_active(job)) {
                self.end_unserved(job, deadline_passed(job, deadline_ms));
            }
        }
        self.housekeeping.resume(&self.ctx, read);
    }

    pub(super) fn housekeeping_done(&mut self, forgotten: Vec<JobId>, more: bool) {
        self.housekeeping.done(&self.ctx, forgotten);
        self.open_next();
        if more {
            self.begin_housekeeping();
        } else {
            self.housekeeping.watch_clock(&self.ctx);
        }
    }

    pub(super) fn housekeeping_failed(&mut self, error: &StoreError) {
        self.housekeeping.failed(error);
    }

    /// Closes every worker connection. A durable job continues under the next master; clients that wait for it on this
    /// master get an error saying that the master has stopped.
    pub(super) fn stop(&mut self) {
        self.peers.close_all();
        for entry in self.ctx.args.jobs.active() {
            if !self.ctx.store().is_durable() {
                entry.set_state(JobState::Cancelled, Some(stopped()));
            }
            entry.results.finish_error(stopped());
        }
    }
}

fn stopped() -> ServiceError {
    let message = "the master stopped before the job was done; a durable job resumes when the master restarts";
    ServiceError::new(Code::MasterStopped, message)
}
