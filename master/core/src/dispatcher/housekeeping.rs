//! Time-driven work: releases scheduled jobs, ends queued jobs whose deadline has passed, removes expired jobs and
//! submits the runs of schedules. Reading the store and compiling the jobs of schedules happen on a blocking thread.
//! A round never accesses shared storage.

use super::pinning::Pinning;
use super::{Context, DispatcherArgs, DispatcherMessage};
use bytes::Bytes;
use quipu_api::calendar::CronPattern;
use quipu_api::service::{ServiceError, SubmitRequest};
use quipu_calc::budget::Charge;
use quipu_master_access::storage_calls::{StorageName, WARN_AFTER};
use quipu_master_input::uploads::{SWEEP_PERIOD, UPLOAD_KEPT_MIN};
use quipu_master_jobs::entry::ArrivingJobs;
use quipu_master_jobs::errors::store_error;
use quipu_master_jobs::schedules::{
    EarlierRuns, RunRules, ScheduleDecision, ScheduleFigures, ScheduledUploads, SkipReason, decide, spec_of,
};
use quipu_master_jobs::submission::JobOrigin;
use quipu_master_store::apply::Changes;
use quipu_master_store::command::{Command, CommandOutcome, LeftOut};
use quipu_master_store::index::Opener;
use quipu_master_store::reads::Reads;
use quipu_master_store::record::ScheduleRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_master_store::{Store, StoreError};
use quipu_net::tasks;
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::{Dependency, DependencyEnd, JobSpec, ScheduleSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::AbortHandle;

/// The maximum number of changes of one kind in one batch.
const BATCH_MAX: usize = 1_000;
/// The maximum timer interval. It is short because the system clock may be adjusted at any time.
const PERIOD_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Housekeeping {
    is_running: bool,
    /// The next [`DispatcherMessage::Tick`], and when it is due.
    timer: Option<(Instant, AbortHandle)>,
    /// The Unix time up to which the last round found all overdue jobs.
    deadlines_checked_ms: u64,
    swept_at: Option<Instant>,
    results_swept: bool,
    schedules_read: bool,
    schedules: Arc<Vec<Recurring>>,
    /// The Unix time at which the next of `schedules` is due.
    schedule_due_ms: Option<u64>,
    /// The runs that wait for their files. A round takes them while it reads.
    pending: BTreeMap<ScheduleId, PendingRun>,
    /// Whether a pending run has become ready since the last round began.
    is_run_ready: Arc<AtomicBool>,
    /// The storages that the log last reported as slow.
    slow_storages: BTreeSet<StorageName>,
}

/// A due run whose files are being opened.
struct PendingRun {
    /// The Unix time at which the run was found due. It is decided as of then, so slow storage does not make it missed.
    found_ms: u64,
    /// The schedule's stored spec at that time.
    spec: Bytes,
    job: Pinning,
}

/// A schedule with its parsed pattern, which is cached because parsing costs more than matching.
struct Recurring {
    id: ScheduleId,
    record: ScheduleRecord,
    spec: ScheduleSpec,
    pattern: CronPattern,
}

impl Recurring {
    fn figures(&self) -> ScheduleFigures {
        ScheduleFigures {
            schedule: self.id,
            namespace: self.spec.job.queue.namespace.clone(),
            skipped: self.record.missed,
            history: self.record.history.clone(),
        }
    }
}

/// Jobs and schedules that are due, as read from the store.
pub(crate) struct DueRead {
    /// Jobs whose deadline passed while they were queued, each with that deadline in milliseconds.
    pub(super) overdue: Vec<(JobId, u64)>,
    schedules: Arc<Vec<Recurring>>,
    pending: BTreeMap<ScheduleId, PendingRun>,
    runs: DueRuns,
}

/// What a scheduled run has reserved: capacity under the job limits, and memory for the functions that it calls.
type RunReservation = (ArrivingJobs, Option<Charge>);

/// The commands of schedules that are due, at most one for each schedule.
#[derive(Default)]
struct DueRuns {
    commands: Vec<Command>,
    /// For each command, the earlier runs to cancel when the command's job is accepted.
    replaced: Vec<Vec<JobId>>,
    /// The reservations of the commands that submit a job.
    arriving: Vec<RunReservation>,
    next_due_ms: Option<u64>,
}

fn deadline_ms(store: &Store, job: JobId) -> u64 {
    let facts = store.job(job).ok().flatten().map(|record| record.fixed);
    facts.map_or(0, |facts| facts.deadline_at_ms.unwrap_or(0).saturating_sub(facts.submitted_at_ms))
}

impl DueRuns {
    fn find(
        ctx: &Context,
        schedules: &[Recurring],
        pending: &mut BTreeMap<ScheduleId, PendingRun>,
        is_run_ready: &Arc<AtomicBool>,
        now_ms: u64,
    ) -> Self {
        let args = &ctx.args;
        let retry_ms = Some(now_ms + PERIOD_MAX.as_millis() as u64);
        // The runs of paused, edited and removed schedules are not put back.
        let mut were_pending = std::mem::take(pending);
        let mut due = Self::default();
        // The schedules whose latest run may change with this batch. Schedules that depend on them have higher ids, so
        // the loop visits those later.
        let mut changing = BTreeSet::new();
        for schedule in schedules.iter().filter(|schedule| !schedule.record.paused) {
            let unfinished = args.jobs.index(|index| index.unfinished_runs(schedule.id));
            let ScheduleSpec { missed, missed_within_ms, overlap, .. } = schedule.spec;
            let rules = RunRules { missed, missed_within_ms, catch_up_max: args.catch_up_max, overlap };
            let decided_ms = schedule.record.decided_at(now_ms);
            let begun = were_pending.remove(&schedule.id).filter(|run| run.spec == schedule.record.spec);
            let found_ms = begun.as_ref().map_or(now_ms, |run| run.found_ms.min(now_ms));
            let mut decision = decide(&schedule.pattern, decided_ms, &rules, !unfinished.is_empty(), found_ms);
            if !matches!(decision, ScheduleDecision::Wait(_)) {
                changing.insert(schedule.id);
                if begun.is_none() && schedule.spec.after.iter().any(|earlier| changing.contains(earlier)) {
                    // If the batch has commands, the next round follows it at once.
                    decision = ScheduleDecision::Wait(retry_ms);
                }
            }
            match decision {
                ScheduleDecision::Wait(at_ms) => due.wake_at(at_ms),
                ScheduleDecision::Skip { runs, up_to_ms, reason } => {
                    let reason = match reason {
                        SkipReason::Missed => LeftOut::Missed,
                        SkipReason::Overlap => LeftOut::Overlap,
                    };
                    due.skip_runs(schedule.id, up_to_ms, runs, reason);
                }
                ScheduleDecision::Run { due_ms, earlier } => {
                    let origin = JobOrigin::Schedule { schedule: schedule.id, due_ms: Some(due_ms) };
                    let mut begun = begun.unwrap_or_else(|| PendingRun {
                        found_ms,
                        spec: schedule.record.spec.clone(),
                        job: Pinning::begin(ctx, schedule.spec.job.clone(), origin, is_run_ready),
                    });
                    let Some(job) = begun.job.take() else {
                        pending.insert(schedule.id, begun);
                        due.wake_at(retry_ms);
                        continue;
                    };
                    let after = if earlier == EarlierRuns::FinishFirst { unfinished.last() } else { None };
                    match job.and_then(|job| run(args, schedule, job, origin, after.copied())) {
                        Ok((command, reservation)) => {
                            due.arriving.push(reservation);
                            due.commands.push(command);
                            due.replaced.push(if earlier == EarlierRuns::Cancel { unfinished } else { Vec::new() });
                        }
                        Err(error) => due.skip_runs(schedule.id, due_ms, 1, LeftOut::Refused(error.into())),
                    }
                }
            }
        }
        due
    }

    fn wake_at(&mut self, at_ms: Option<u64>) {
        self.next_due_ms = self.next_due_ms.into_iter().chain(at_ms).min();
    }

    fn skip_runs(&mut self, schedule: ScheduleId, up_to_ms: u64, runs: u64, reason: LeftOut) {
        match &reason {
            LeftOut::Missed => tracing::warn!(schedule_id = %schedule, runs, "missed runs of a schedule skipped"),
            LeftOut::Overlap => {
                tracing::info!(schedule_id = %schedule, "run of a schedule skipped: an earlier one is still running");
            }
            LeftOut::Refused(error) => {
                tracing::warn!(schedule_id = %schedule, error = error.message, "run of a schedule rejected and skipped");
            }
        }
        self.commands.push(Command::SkipRuns { schedule, up_to_ms, runs, reason });
        self.replaced.push(Vec::new());
    }
}

impl Housekeeping {
    /// Reads the due work from the store on a blocking thread. The result arrives as [`DispatcherMessage::DueRead`].
    pub(super) fn begin(&mut self, ctx: &Context) {
        // Ticks continue while this round waits for the store, because deadlines and retries depend on them.
        self.set_timer(ctx, PERIOD_MAX);
        if std::mem::replace(&mut self.is_running, true) {
            return;
        }
        self.log_slow_storages(ctx);
        self.sweep_uploads(ctx);
        if !std::mem::replace(&mut self.results_swept, true) {
            let (opener, jobs) = (ctx.args.opener.clone(), Arc::clone(&ctx.args.jobs));
            tasks::spawn_blocking(move || {
                opener.sweep_results(&jobs);
                if opener.store.is_durable() {
                    opener.count_documents(&jobs);
                }
            });
        }
        let now_ms = unix_ms();
        let overdue = ctx.args.jobs.index(|index| index.overdue(now_ms, BATCH_MAX));
        self.deadlines_checked_ms = if overdue.len() < BATCH_MAX { now_ms } else { 0 };
        // A restarted dispatcher has no schedules cached, so it reads them even if they have not changed.
        let is_cached = std::mem::replace(&mut self.schedules_read, true);
        let changed = ctx.args.jobs.take_schedules_changed() || !is_cached;
        let is_run_ready = self.is_run_ready.swap(false, Ordering::Acquire);
        let is_due = changed || is_run_ready || self.schedule_due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        if overdue.is_empty() && !is_due {
            return self.propose(ctx, DueRuns { next_due_ms: self.schedule_due_ms, ..DueRuns::default() });
        }
        let (store, dispatcher) = (Arc::clone(ctx.store()), ctx.myself.clone());
        let (mut schedules, next_due_ms) = (Arc::clone(&self.schedules), self.schedule_due_ms);
        let (mut pending, is_run_ready) = (std::mem::take(&mut self.pending), Arc::clone(&self.is_run_ready));
        let ctx = Context { args: ctx.args.clone(), myself: ctx.myself.clone(), epoch: ctx.epoch };
        let read = move || {
            let args = &ctx.args;
            if changed {
                match store.schedules() {
                    Ok(records) => {
                        schedules = Arc::new(records.into_iter().filter_map(recurring).collect());
                        args.jobs.set_schedule_figures(schedules.iter().map(Recurring::figures).collect());
                    }
                    Err(error) => {
                        tracing::error!(error = %error, "read the schedules");
                        // The next round reads them again.
                        args.jobs.apply(&Changes { schedules: true, ..Changes::default() });
                    }
                }
            }
            let runs = if is_due {
                DueRuns::find(&ctx, &schedules, &mut pending, &is_run_ready, now_ms)
            } else {
                DueRuns { next_due_ms, ..DueRuns::default() }
            };
            let overdue = overdue.into_iter().map(|job| (job, deadline_ms(&store, job))).collect();
            DueRead { overdue, schedules, pending, runs }
        };
        tasks::spawn(async move {
            match tasks::spawn_blocking(read).await {
                // If the dispatcher has stopped, its successor finds the due work.
                Ok(read) => drop(dispatcher.cast(DispatcherMessage::DueRead(read))),
                // The read panicked. Stop the dispatcher, so that its supervisor restarts it.
                Err(_) => dispatcher.kill(),
            }
        });
    }

    pub(super) fn resume(&mut self, ctx: &Context, read: DueRead) {
        self.schedules = read.schedules;
        self.pending = read.pending;
        self.propose(ctx, read.runs);
    }

    fn propose(&mut self, ctx: &Context, runs: DueRuns) {
        let DueRuns { commands: schedule_commands, replaced, arriving, next_due_ms } = runs;
        self.schedule_due_ms = next_due_ms;
        let now_ms = unix_ms();
        let kept_max = ctx.args.jobs_kept_max;
        let due = ctx.args.jobs.index(|index| index.due(now_ms, BATCH_MAX));
        let outdated = ctx.args.jobs.outdated(now_ms, kept_max, BATCH_MAX);
        let more = !schedule_commands.is_empty() || due.len() == BATCH_MAX || outdated.len() == BATCH_MAX;
        let mut commands: Vec<Command> = due.iter().map(|&job| Command::Release { job }).collect();
        commands.extend(outdated.iter().map(|&job| Command::Forget { job }));
        commands.extend(schedule_commands);
        if commands.is_empty() {
            self.is_running = false;
            return self.watch_clock(ctx);
        }
        let dispatcher = ctx.myself.clone();
        ctx.store().propose(
            commands,
            Box::new(move |decided| {
                // The job index now counts the submitted jobs, so release their reservations.
                drop(arriving);
                let outcomes = match decided {
                    Ok(outcomes) => outcomes,
                    // The commands may still be applied. The next dispatcher finds out which work is due.
                    Err(error) if error.is_leadership_change() => return dispatcher.kill(),
                    Err(error) => return drop(dispatcher.cast(DispatcherMessage::HousekeepingFailed(error))),
                };
                let refused = |outcome: &&CommandOutcome| {
                    matches!(outcome, CommandOutcome::Unknown | CommandOutcome::KeyReused(_))
                };
                let schedule_outcomes =
                    outcomes.get(outcomes.len().saturating_sub(replaced.len())..).unwrap_or_default();
                if let Some(outcome) = schedule_outcomes.iter().find(refused) {
                    tracing::warn!(outcome = ?outcome, "run of a schedule not submitted");
                }
                let accepted = schedule_outcomes.iter().map(|outcome| matches!(outcome, CommandOutcome::Accepted(_)));
                let ended = accepted.zip(replaced).filter(|(is_accepted, _)| *is_accepted);
                // If the dispatcher has stopped, the replaced runs are not cancelled and run to completion.
                let _ = dispatcher.cast(DispatcherMessage::Cancel(ended.flat_map(|(_, jobs)| jobs).collect()));
                // If the dispatcher has stopped, its successor finds the due work.
                let _ = dispatcher.cast(DispatcherMessage::HousekeepingDone { forgotten: outdated, more });
            }),
        );
    }

    /// Logs the start and the end of each long wait for shared storage.
    fn log_slow_storages(&mut self, ctx: &Context) {
        let slow = ctx.args.jobs.storage_calls.awaited_for(WARN_AFTER);
        for storage in slow.difference(&self.slow_storages) {
            tracing::warn!(storage = &**storage, "master waits for shared storage; check its mounts and object stores");
        }
        for storage in self.slow_storages.difference(&slow) {
            tracing::info!(storage = &**storage, "master no longer waits for shared storage");
        }
        self.slow_storages = slow;
    }

    /// Removes uploads that no job reads, at most once per [`SWEEP_PERIOD`]. Recent uploads are kept, because their
    /// jobs may not have been submitted yet.
    fn sweep_uploads(&mut self, ctx: &Context) {
        if self.swept_at.is_some_and(|at| at.elapsed() < SWEEP_PERIOD) {
            return;
        }
        self.swept_at = Some(Instant::now());
        let Some(uploads) = ctx.args.opener.uploads.clone() else { return };
        let (jobs, store) = (Arc::clone(&ctx.args.jobs), Arc::clone(ctx.store()));
        tasks::spawn_blocking(move || {
            let specs: Result<Vec<_>, _> = store
                .schedules()
                .map_err(store_error)
                .and_then(|records| records.iter().map(|(_, record)| spec_of(record)).collect());
            match specs.map(|specs| ScheduledUploads::from_schedules(&specs)) {
                Ok(scheduled) => uploads.sweep(UPLOAD_KEPT_MIN, |digest, owner| {
                    scheduled.reads(digest, owner) || jobs.index(|index| index.uses_upload(digest, owner))
                }),
                Err(error) => tracing::error!(error = %error, "read the schedules; unused uploads stay"),
            }
        });
    }

    pub(super) fn done(&mut self, ctx: &Context, forgotten: Vec<JobId>) {
        self.is_running = false;
        if !forgotten.is_empty() {
            let opener = ctx.args.opener.clone();
            tasks::spawn_blocking(move || forgotten.into_iter().for_each(|job| opener.remove_results(job)));
        }
    }

    /// Ends a round whose commands the store refused. The next tick finds the same work again.
    pub(super) fn failed(&mut self, error: &StoreError) {
        tracing::warn!(%error, "due jobs and schedules were not recorded; retrying");
        (self.is_running, self.schedules_read) = (false, false);
    }

    /// Advances the timer to the next due job or schedule. It is never postponed, or a steady stream of submissions would
    /// keep it from firing.
    pub(super) fn watch_clock(&mut self, ctx: &Context) {
        let now_ms = unix_ms();
        let due_ms = ctx.args.jobs.index(|index| index.next_due_ms(self.deadlines_checked_ms));
        // The tick of a run that became ready during a round was ignored.
        let ready_ms = self.is_run_ready.load(Ordering::Acquire).then_some(now_ms);
        let due_ms = due_ms.into_iter().chain(self.schedule_due_ms).chain(ready_ms).min();
        let wait = due_ms.map_or(PERIOD_MAX, |at_ms| Duration::from_millis(at_ms.saturating_sub(now_ms).max(1)));
        let wait = wait.min(PERIOD_MAX);
        if self.timer.as_ref().is_none_or(|(due, _)| Instant::now() + wait < *due) {
            self.set_timer(ctx, wait);
        }
    }

    fn set_timer(&mut self, ctx: &Context, wait: Duration) {
        let timer = ctx.myself.send_after(wait, || DispatcherMessage::Tick);
        if let Some((_, previous)) = self.timer.replace((Instant::now() + wait, timer.abort_handle())) {
            previous.abort();
        }
    }
}

fn recurring((id, record): (ScheduleId, ScheduleRecord)) -> Option<Recurring> {
    let spec = spec_of(&record).map_err(|error| error.message);
    let pattern = spec.and_then(|spec| match CronPattern::parse(&spec.cron, &spec.time_zone) {
        Ok(pattern) => Ok((spec, pattern)),
        Err(error) => Err(error.to_string()),
    });
    match pattern {
        Ok((spec, pattern)) => Some(Recurring { id, record, spec, pattern }),
        Err(error) => {
            tracing::error!(schedule_id = %id, error, "schedule can't be followed");
            None
        }
    }
}

/// Builds the command that submits a scheduled run, under its namespace's current rules and quotas. The run waits for
/// the job `after` to end.
fn run(
    args: &DispatcherArgs,
    schedule: &Recurring,
    mut spec: JobSpec,
    origin: JobOrigin,
    after: Option<JobId>,
) -> Result<(Command, RunReservation), ServiceError> {
    let opener = &args.opener;
    spec.queue.after = opener.unfinished_runs_of(&schedule.spec.after, &args.jobs)?;
    spec.queue.after.extend(after.map(|job| Dependency { job, on: DependencyEnd::Any }));
    let one = [(spec.queue.namespace.clone(), 1)].into();
    let reservation = args.jobs.reserve_capacity(&opener.admission.get(), Opener::Cluster, one)?;
    let memory = opener.charge_functions(&spec)?;
    // A scheduled run has no client request, so it starts a new trace.
    let mut span = TraceSpan::begin("submit scheduled job", SpanKind::Internal, None);
    span.set_number("quipu.schedule.id", schedule.id.0);
    let traceparent = span.context().map(|context| context.to_string());
    let request = SubmitRequest { spec, traceparent, idempotency_key: None, token: None };
    let (command, _) = opener.submission(request, origin)?;
    Ok((command, (reservation, memory)))
}
