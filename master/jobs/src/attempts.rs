//! The table of attempts: each granted lease, by job, until its result is recorded or discarded.
//!
//! Only the dispatcher writes the table. Clients read it directly, so it has its own lock. It is kept in memory: a
//! restarted master grants new leases. The statistics of a job's stages are kept with its attempts, and for as long.

use super::history::History;
use parking_lot::Mutex;
use quipu_api::detail::{AttemptList, AttemptOutcome, AttemptView, NodeAttempt, ShardMap};
use quipu_master_stages::figures::{JobFigures, StageKey};
use quipu_net::wire::Lease;
use quipu_node::telemetry::spans::TraceSpan;
use quipu_scheduler::table::CountedTable;
use quipu_spec::ids::{AttemptId, JobId, NodeId, WorkerId};
use quipu_spec::stage::Stage;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// The maximum number of ended jobs whose attempts are kept.
pub(crate) const JOBS_KEPT_MAX: usize = 256;
/// The maximum number of attempts kept for all ended stages of a job together.
const STAGE_ATTEMPTS_KEPT_MAX: usize = 512;
/// The maximum bytes kept of a worker's message about an attempt.
const NOTE_BYTES_MAX: usize = 240;

/// The phase of a live attempt.
///
/// ```text
///   leased --> Offered --accepted, progressed--> Running <-- adopted
///                 |                                 |
///                 +-------- completed --------------+
///                                |
///                                v
///                            Delivering --its output counts--> Recording --durable--> ended: completed
///
///   Offered, Running, Delivering --rejected, failed, returned, expired, superseded, stopped, lost--> ended: same
/// ```
/// The output of an attempt that has ended may still arrive and count: the first completion wins, whatever became of
/// the attempt. It is then counted by [`AttemptTable::recording`], and its entry stays in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptPhase {
    /// The lease was sent, and the worker has not accepted it yet.
    Offered { since: Instant },
    /// The worker has accepted the lease, and is running or has queued the shard.
    Running,
    /// The worker has a result, which is waiting for the store, being fetched or being written.
    Delivering,
    /// The result was accepted, and its record is being written.
    Recording {
        /// The Unix time at which the result arrived.
        ended_at_ms: u64,
    },
}

impl AttemptPhase {
    fn may_become(self, next: Self) -> bool {
        matches!(
            (self, next),
            (Self::Offered { .. }, Self::Running)
                | (Self::Offered { .. } | Self::Running, Self::Delivering)
                | (Self::Delivering, Self::Recording { .. })
        )
    }
}

pub struct NewAttempt {
    pub lease: Lease,
    /// The worker's connection, and its node.
    pub worker: WorkerId,
    pub node: NodeId,
    pub first_row: u64,
    pub rows: u64,
    /// Whether another attempt of the same shard is running.
    pub speculative: bool,
    pub now_ms: u64,
    /// [`AttemptPhase::Offered`], or [`AttemptPhase::Running`] for an adopted attempt.
    pub phase: AttemptPhase,
    /// The span of the lease, if the attempt is traced.
    pub span: Option<TraceSpan>,
}

/// How a completion relates to the known state of its attempt; see [`AttemptTable::delivering`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announced {
    /// The worker reports this completion for the first time: the attempt enters [`AttemptPhase::Delivering`].
    First,
    /// The worker has reported this completion before, and the output is already arriving.
    Again,
    /// The attempt has ended, or was never known.
    Late,
}

struct Attempt {
    worker: WorkerId,
    view: AttemptView,
    phase: AttemptPhase,
    /// Whether another attempt of the same shard completed first.
    beaten: bool,
    span: Option<TraceSpan>,
}

impl Attempt {
    fn advance(&mut self, next: AttemptPhase) -> bool {
        let legal = self.phase.may_become(next);
        if legal {
            self.phase = next;
        }
        legal
    }

    fn is_recording(&self) -> bool {
        matches!(self.phase, AttemptPhase::Recording { .. })
    }
}

#[derive(Default)]
struct JobAttempts {
    /// The number of attempts so far.
    total: u64,
    live: CountedTable<Lease, Attempt>,
    /// The sum of the rows that the live attempts have done.
    rows_running: u64,
    /// The number of completions whose records are being written, including late completions of ended attempts.
    recording: usize,
    history: History,
    figures: JobFigures,
    /// The total number of attempts in the job's ended stages; `stage_history` keeps the latest of them. An active
    /// stage has its own entry in the table.
    stage_total: u64,
    stage_history: VecDeque<AttemptView>,
    /// The active helper job that computes this job's column totals.
    totals_job: Option<JobId>,
}

/// Returns the key range that covers all leases of a shard. A shard keeps its number and its rows over all attempts of
/// an epoch.
fn shard_leases(lease: &Lease) -> RangeInclusive<Lease> {
    Lease { attempt: AttemptId(0), ..*lease }..=Lease { attempt: AttemptId(u64::MAX), ..*lease }
}

impl JobAttempts {
    /// Returns the job's own attempts, ended or live.
    fn views(&self) -> impl Iterator<Item = &AttemptView> {
        self.history.views().chain(self.live.values().map(|attempt| &attempt.view))
    }

    fn keep_stage(&mut self, total: u64, views: Vec<AttemptView>) {
        self.stage_total += total;
        self.stage_history.extend(views);
        let surplus = self.stage_history.len().saturating_sub(STAGE_ATTEMPTS_KEPT_MAX);
        self.stage_history.drain(..surplus);
    }

    /// Sets the rows that an attempt has done. Returns false if the attempt is not live.
    fn progressed(&mut self, lease: &Lease, rows_done: u64) -> bool {
        let Some(attempt) = self.live.get_mut(lease) else { return false };
        attempt.advance(AttemptPhase::Running);
        let before = std::mem::replace(&mut attempt.view.rows_done, rows_done.min(attempt.view.rows));
        self.rows_running = self.rows_running - before + attempt.view.rows_done;
        true
    }

    fn end(&mut self, lease: &Lease, outcome: AttemptOutcome, now_ms: u64, note: Option<&str>) -> bool {
        let Some(Attempt { mut view, beaten, span, .. }) = self.live.remove(lease) else { return false };
        self.rows_running -= view.rows_done;
        view.outcome = if beaten { AttemptOutcome::Superseded } else { outcome };
        view.ended_at_ms = Some(now_ms.max(view.started_at_ms));
        view.note = note.map(|note| clipped(note).to_owned());
        if let Some(mut span) = span {
            span.set("quipu.attempt.outcome", outcome.name());
            if outcome.went_wrong() {
                span.fail(outcome.name(), note.unwrap_or_default());
            }
        }
        let runs_elsewhere = self.live.range(shard_leases(lease)).next().is_some();
        let again =
            !matches!(view.outcome, AttemptOutcome::Completed | AttemptOutcome::Superseded | AttemptOutcome::Stopped);
        if again && !runs_elsewhere {
            self.history.queued.insert(view.first_row, view.rows);
        }
        self.history.push(*lease, view);
        true
    }

    /// Ends every attempt whose result is not being recorded, and returns their number.
    fn end_all(&mut self, outcome: AttemptOutcome, now_ms: u64) -> usize {
        let open = self.live.iter().filter(|(_, attempt)| !attempt.is_recording());
        let leases: Vec<Lease> = open.map(|(lease, _)| *lease).collect();
        for lease in &leases {
            self.end(lease, outcome, now_ms, None);
        }
        leases.len()
    }

    /// Ends the attempts whose records are being written, for use when the store's response will never arrive. Returns
    /// the number of pending records.
    fn end_recordings(&mut self) -> usize {
        let phases = self.live.iter().map(|(lease, attempt)| (*lease, attempt.phase));
        let recording: Vec<(Lease, u64)> = phases
            .filter_map(|(lease, phase)| match phase {
                AttemptPhase::Recording { ended_at_ms } => Some((lease, ended_at_ms)),
                _ => None,
            })
            .collect();
        for (lease, ended_at_ms) in recording {
            self.end(&lease, AttemptOutcome::Completed, ended_at_ms, None);
        }
        std::mem::take(&mut self.recording)
    }
}

#[derive(Default)]
struct AttemptsByJob {
    jobs: BTreeMap<JobId, JobAttempts>,
    /// The jobs that are no longer active, in the order in which they ended.
    ended: VecDeque<JobId>,
    /// Sum of [`JobAttempts::recording`].
    recording: usize,
}

impl AttemptsByJob {
    /// Returns the total number of attempts in a job's stages, and the attempts that are still retained.
    fn for_stages(&self, id: JobId) -> (u64, Vec<AttemptView>) {
        let Some(job) = self.jobs.get(&id) else { return (0, Vec::new()) };
        let (mut total, mut views) = job.totals_job.map(|totals| self.for_totals(totals)).unwrap_or_default();
        total += job.stage_total;
        views.extend(job.stage_history.iter().cloned());
        for stage in job.figures.own_stages().into_iter().filter_map(|stage| self.jobs.get(&stage.id(id))) {
            total += stage.total;
            views.extend(stage.views().cloned());
        }
        (total, views)
    }

    /// Returns all attempts of a helper job that computes totals, labelled as the totals stage of the job that needs
    /// them.
    fn for_totals(&self, id: JobId) -> (u64, Vec<AttemptView>) {
        let (mut total, mut views) = self.for_stages(id);
        if let Some(job) = self.jobs.get(&id) {
            total += job.total;
            views.extend(job.views().cloned());
        }
        views.iter_mut().for_each(|view| view.stage = Some(StageKey::Totals.name()));
        (total, views)
    }

    /// Adds a job to the list of ended jobs, and drops the oldest if there are more than [`JOBS_KEPT_MAX`].
    fn retire(&mut self, job: JobId) {
        self.ended.retain(|ended| *ended != job);
        self.ended.push_back(job);
        if self.ended.len() > JOBS_KEPT_MAX
            && let Some(oldest) = self.ended.pop_front()
        {
            self.jobs.remove(&oldest);
        }
    }
}

/// The attempts of the active jobs, and of the last [`JOBS_KEPT_MAX`] ended jobs.
#[derive(Default)]
pub struct AttemptTable {
    inner: Mutex<AttemptsByJob>,
}

impl AttemptTable {
    fn change<T>(&self, lease: &Lease, change: impl FnOnce(&mut Attempt) -> T) -> Option<T> {
        self.inner.lock().jobs.get_mut(&lease.job)?.live.get_mut(lease).map(change)
    }

    pub fn begin(&self, new: NewAttempt) {
        let NewAttempt { lease, worker, node, first_row, rows, speculative, now_ms, phase, span } = new;
        let mut inner = self.inner.lock();
        let job = inner.jobs.entry(lease.job).or_default();
        job.total += 1;
        let again =
            job.history.queued.remove(&first_row).is_some() || job.live.range(shard_leases(&lease)).next().is_some();
        if again {
            job.history.retried(first_row, rows);
        }
        let view = AttemptView {
            attempt: lease.attempt,
            shard: lease.shard,
            node,
            first_row,
            rows,
            rows_done: 0,
            speculative,
            started_at_ms: now_ms,
            ended_at_ms: None,
            outcome: AttemptOutcome::Running,
            note: None,
            stage: Stage::from_id(lease.job).map(|stage| StageKey::Own(stage).name()),
        };
        let before = job.live.insert(lease, Attempt { worker, view, phase, beaten: false, span });
        job.rows_running -= before.map_or(0, |before| before.view.rows_done);
    }

    /// Notes that the worker has accepted the lease. Returns the round trip time, on the first call only.
    pub fn accepted(&self, lease: &Lease) -> Option<Duration> {
        let accept = |attempt: &mut Attempt| match attempt.phase {
            AttemptPhase::Offered { since } => attempt.advance(AttemptPhase::Running).then(|| since.elapsed()),
            _ => None,
        };
        self.change(lease, accept).flatten()
    }

    /// Notes the progress of an attempt. Returns false if the attempt is not live.
    pub fn progressed(&self, lease: &Lease, rows_done: u64) -> bool {
        self.inner.lock().jobs.get_mut(&lease.job).is_some_and(|job| job.progressed(lease, rows_done))
    }

    /// Returns the row count of an attempt's shard, or 0 if the attempt has ended.
    pub fn rows_of(&self, lease: &Lease) -> u64 {
        self.change(lease, |attempt| attempt.view.rows).unwrap_or(0)
    }

    pub fn first_row_of(&self, lease: &Lease) -> Option<u64> {
        self.change(lease, |attempt| attempt.view.first_row)
    }

    /// Notes that the worker has announced a result with `failed` failed rows.
    pub fn delivering(&self, lease: &Lease, busy_us: u64, failed: u64) -> Announced {
        let deliver = |attempt: &mut Attempt| {
            if !attempt.advance(AttemptPhase::Delivering) {
                return Announced::Again;
            }
            if let Some(span) = &mut attempt.span {
                span.set_number("quipu.attempt.busy_us", busy_us);
                span.set_number("quipu.rows.failed", failed);
            }
            Announced::First
        };
        self.change(lease, deliver).unwrap_or(Announced::Late)
    }

    /// Notes that an attempt's output is accepted and its record is proposed. Returns the span of its lease.
    pub fn recording(&self, lease: &Lease, now_ms: u64) -> Option<TraceSpan> {
        let mut inner = self.inner.lock();
        inner.recording += 1;
        let job = inner.jobs.entry(lease.job).or_default();
        job.recording += 1;
        let (first_row, span) = match job.live.get_mut(lease) {
            Some(attempt) => {
                attempt.advance(AttemptPhase::Recording { ended_at_ms: now_ms });
                (attempt.view.first_row, attempt.span.take())
            }
            None => (job.history.completed_late(lease)?, None),
        };
        job.history.queued.remove(&first_row);
        let others = job.live.range_mut(shard_leases(lease)).filter(|(other, _)| *other != lease);
        others.for_each(|(_, attempt)| attempt.beaten = true);
        span
    }

    /// Notes the store's decision on a proposed record. `outcome` is [`AttemptOutcome::Completed`] if it is durable.
    pub fn recorded(&self, lease: &Lease, outcome: AttemptOutcome) {
        let mut inner = self.inner.lock();
        let Some(job) = inner.jobs.get_mut(&lease.job).filter(|job| job.recording > 0) else { return };
        job.recording -= 1;
        if let Some(attempt) = job.live.get(lease)
            && let AttemptPhase::Recording { ended_at_ms } = attempt.phase
        {
            if outcome == AttemptOutcome::Completed {
                job.progressed(lease, u64::MAX);
            }
            job.end(lease, outcome, ended_at_ms, None);
        }
        inner.recording -= 1;
    }

    /// Returns whether records are being written for `job`, or for any job if it is `None`.
    pub fn is_recording(&self, job: Option<JobId>) -> bool {
        let inner = self.inner.lock();
        match job {
            Some(job) => inner.jobs.get(&job).is_some_and(|job| job.recording > 0),
            None => inner.recording > 0,
        }
    }

    /// Ends an attempt that has no accepted result. Does nothing if the attempt has already ended, or its output is
    /// already accepted.
    pub fn ended(&self, lease: &Lease, outcome: AttemptOutcome, now_ms: u64, note: Option<&str>) {
        if let Some(job) = self.inner.lock().jobs.get_mut(&lease.job)
            && job.live.get(lease).is_some_and(|attempt| !attempt.is_recording())
        {
            job.end(lease, outcome, now_ms, note);
        }
    }

    pub fn held_by(&self, worker: WorkerId) -> Vec<Lease> {
        let inner = self.inner.lock();
        let live = inner.jobs.values().flat_map(|job| job.live.iter());
        live.filter(|(_, attempt)| attempt.worker == worker && !attempt.is_recording())
            .map(|(lease, _)| *lease)
            .collect()
    }

    /// Returns whether a worker has accepted a lease whose result the master does not have yet.
    pub fn is_busy(&self, worker: WorkerId) -> bool {
        let inner = self.inner.lock();
        let mut live = inner.jobs.values().flat_map(|job| job.live.values());
        live.any(|attempt| {
            attempt.worker == worker && matches!(attempt.phase, AttemptPhase::Running | AttemptPhase::Delivering)
        })
    }

    /// Ends the attempts of a lost connection.
    pub fn lost(&self, worker: WorkerId, now_ms: u64) {
        for job in self.inner.lock().jobs.values_mut() {
            let on_worker = job.live.iter().filter(|(_, attempt)| attempt.worker == worker && !attempt.is_recording());
            let leases: Vec<Lease> = on_worker.map(|(lease, _)| *lease).collect();
            for lease in &leases {
                job.end(lease, AttemptOutcome::Lost, now_ms, None);
            }
        }
    }

    /// Ends all attempts, after the dispatcher that granted them has stopped.
    pub fn lost_all(&self, now_ms: u64) {
        let mut inner = self.inner.lock();
        inner.recording = 0;
        for job in inner.jobs.values_mut() {
            job.end_all(AttemptOutcome::Lost, now_ms);
            job.end_recordings();
        }
    }

    /// Ends the attempts of an ended job, except those whose result is being recorded, and returns their number. The
    /// cost does not depend on other jobs.
    pub fn stop_job(&self, job: JobId, now_ms: u64) -> usize {
        self.inner.lock().jobs.get_mut(&job).map_or(0, |job| job.end_all(AttemptOutcome::Stopped, now_ms))
    }

    /// Returns how many rows a job's running, not yet recorded attempts have processed.
    pub fn rows_running(&self, job: JobId) -> u64 {
        let inner = self.inner.lock();
        inner.jobs.get(&job).map_or(0, |job| job.rows_running)
    }

    /// Ends the attempts of a job that is no longer active. `done` lists the job's completed row ranges.
    pub fn close(&self, job: JobId, done: Vec<(u64, u64)>, now_ms: u64) {
        let mut inner = self.inner.lock();
        let attempts = inner.jobs.entry(job).or_default();
        attempts.end_all(AttemptOutcome::Stopped, now_ms);
        let given_up = attempts.end_recordings();
        attempts.history.queued.clear();
        attempts.history.done = done;
        attempts.figures.stop(now_ms);
        inner.recording -= given_up;
        inner.retire(job);
    }

    /// Closes the entry of a job that ended without becoming active. Such a job has statistics only if it waited for
    /// its totals.
    pub fn close_unserved(&self, job: JobId, now_ms: u64) {
        let mut inner = self.inner.lock();
        if let Some(attempts) = inner.jobs.get_mut(&job) {
            attempts.figures.stop(now_ms);
            inner.retire(job);
        }
    }

    /// Ends the attempts of the stage `id`, and moves them to the history of the stage's job.
    pub fn close_stage(&self, id: JobId, now_ms: u64) {
        let mut inner = self.inner.lock();
        let Some(mut stage) = inner.jobs.remove(&id) else { return };
        stage.end_all(AttemptOutcome::Stopped, now_ms);
        if let Some(job) = inner.jobs.get_mut(&id.owner()) {
            job.keep_stage(stage.total, stage.views().cloned().collect());
        }
    }

    /// Copies the attempts of the helper `job`, which has computed totals and is about to be deleted, to the job
    /// `owner`.
    pub(crate) fn close_totals(&self, job: JobId, owner: JobId) {
        let mut inner = self.inner.lock();
        let (total, views) = inner.for_totals(job);
        if let Some(owner) = inner.jobs.get_mut(&owner).filter(|owner| owner.totals_job == Some(job)) {
            owner.totals_job = None;
            owner.keep_stage(total, views);
        }
    }

    /// Initialises the stage statistics of a scheduled job, and of the job `totals_for` whose totals it computes.
    pub fn plan_stages(&self, job: JobId, totals_for: Option<JobId>, plan: impl FnOnce(&mut JobFigures)) {
        let mut inner = self.inner.lock();
        plan(&mut inner.jobs.entry(job).or_default().figures);
        if let Some(owner) = totals_for {
            let owner = inner.jobs.entry(owner).or_default();
            owner.totals_job = Some(job);
            owner.figures.plan_totals();
        }
    }

    /// Reads or changes a job's stage statistics, if the table still has them.
    pub fn figures<T>(&self, job: JobId, access: impl FnOnce(&mut JobFigures) -> T) -> Option<T> {
        self.inner.lock().jobs.get_mut(&job).map(|job| access(&mut job.figures))
    }

    pub(crate) fn reopen(&self, job: JobId) {
        self.inner.lock().ended.retain(|ended| *ended != job);
    }

    pub fn forget(&self, job: JobId) {
        let mut inner = self.inner.lock();
        if let Some(attempts) = inner.jobs.remove(&job) {
            inner.recording -= attempts.recording;
            inner.ended.retain(|ended| *ended != job);
        }
    }

    pub fn for_job(&self, job: JobId, now_ms: u64) -> AttemptList {
        let inner = self.inner.lock();
        let (stage_total, mut stage_attempts) = inner.for_stages(job);
        let Some(job) = inner.jobs.get(&job) else { return AttemptList::default() };
        let mut attempts: Vec<AttemptView> = job.views().cloned().collect();
        for list in [&mut attempts, &mut stage_attempts] {
            list.sort_by_key(|attempt| (attempt.started_at_ms, attempt.attempt));
        }
        AttemptList { total: job.total, attempts, stage_total, stage_attempts, stages: job.figures.views(now_ms) }
    }

    /// Returns at most `max` recent attempts on a node, latest start first.
    pub fn on_node(&self, node: &NodeId, max: usize) -> Vec<NodeAttempt> {
        let mut found: Vec<NodeAttempt> = Vec::new();
        for (job, attempts) in &self.inner.lock().jobs {
            let on_node = attempts.views().chain(&attempts.stage_history).filter(|view| view.node == *node);
            found.extend(on_node.map(|view| NodeAttempt { job: job.owner(), attempt: view.clone() }));
        }
        found.sort_by_key(|found| std::cmp::Reverse((found.attempt.started_at_ms, found.job, found.attempt.attempt)));
        found.truncate(max);
        found
    }

    /// Counts a job's shards in the cells of `map`. The completed row ranges come from `done` for an active job, and
    /// from the history for an ended job. Returns false if neither is available.
    pub fn fill(&self, job: JobId, map: &mut ShardMap, done: Option<&[(u64, u64)]>) -> bool {
        let inner = self.inner.lock();
        let job = inner.jobs.get(&job);
        let Some(done) = done.or_else(|| job.map(|job| job.history.done.as_slice())) else { return false };
        for &(first, end) in done {
            map.count(first, end, |cell| &mut cell.done);
        }
        let Some(job) = job else { return true };
        let mut leased: Vec<(u64, u64)> = job
            .live
            .values()
            .map(|attempt| (attempt.view.first_row, attempt.view.first_row + attempt.view.rows))
            .collect();
        leased.sort_unstable();
        leased.dedup();
        for (first, end) in leased {
            map.count(first, end, |cell| &mut cell.leased);
        }
        for (&first, &rows) in &job.history.queued {
            map.count(first, first + rows, |cell| &mut cell.queued);
        }
        for (&first, &rows) in &job.history.retried {
            map.count(first, first + rows, |cell| &mut cell.retried);
        }
        true
    }
}

fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(NOTE_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::super::history::{ATTEMPTS_KEPT_MAX, WRONG_KEPT_MAX};
    use super::*;
    use quipu_scheduler::table::visits;
    use quipu_spec::ids::{Epoch, ShardId};

    const JOB: JobId = JobId(7);

    fn lease_of(job: JobId, shard: u64, attempt: u64) -> Lease {
        Lease { epoch: Epoch(1), job, shard: ShardId(shard), attempt: AttemptId(attempt) }
    }

    fn lease(shard: u64, attempt: u64) -> Lease {
        lease_of(JOB, shard, attempt)
    }

    /// Begins an attempt of a ten-row shard, with the attempt's number as its start time.
    fn begin(attempts: &AttemptTable, lease: Lease, worker: u64) {
        attempts.begin(NewAttempt {
            lease,
            worker: WorkerId(worker),
            node: NodeId::try_from(format!("worker-{worker}")).unwrap(),
            first_row: lease.shard.0 * 10,
            rows: 10,
            speculative: false,
            now_ms: lease.attempt.0,
            phase: AttemptPhase::Offered { since: Instant::now() },
            span: None,
        });
    }

    fn complete(attempts: &AttemptTable, lease: Lease, now_ms: u64) {
        attempts.delivering(&lease, 1, 0);
        attempts.recording(&lease, now_ms);
        attempts.recorded(&lease, AttemptOutcome::Completed);
    }

    fn outcomes(attempts: &AttemptTable) -> Vec<AttemptOutcome> {
        attempts.for_job(JOB, 0).attempts.iter().map(|attempt| attempt.outcome).collect()
    }

    fn map(attempts: &AttemptTable, done: &[(u64, u64)]) -> Vec<(u64, u64, u64, u64)> {
        let mut map = ShardMap::new(30, 10);
        assert!(attempts.fill(JOB, &mut map, Some(done)));
        map.cells.iter().map(|cell| (cell.done, cell.leased, cell.queued, cell.retried)).collect()
    }

    #[test]
    fn attempt_phase_transitions_match_the_diagram() {
        let phases = [
            AttemptPhase::Offered { since: Instant::now() },
            AttemptPhase::Running,
            AttemptPhase::Delivering,
            AttemptPhase::Recording { ended_at_ms: 1 },
        ];
        let arrows = phases.map(|from| phases.map(|to| from.may_become(to)));
        let expected = [
            [false, true, true, false],
            [false, false, true, false],
            [false, false, false, true],
            [false, false, false, false],
        ];
        assert_eq!(arrows, expected);
    }

    #[test]
    fn late_events_do_not_move_an_attempt_back_to_an_earlier_phase() {
        let attempts = AttemptTable::default();
        let lease = lease(0, 1);
        begin(&attempts, lease, 1);
        assert!(attempts.accepted(&lease).is_some());
        assert!(attempts.accepted(&lease).is_none(), "the round trip is measured once");
        assert_eq!(attempts.delivering(&lease, 1, 0), Announced::First);
        assert!(attempts.progressed(&lease, 9));
        assert_eq!(attempts.delivering(&lease, 1, 0), Announced::Again, "late progress does not end the delivery");
        attempts.recording(&lease, 5);
        assert!(attempts.is_recording(Some(JOB)) && attempts.is_recording(None));
        attempts.ended(&lease, AttemptOutcome::Expired, 6, None);
        attempts.lost(WorkerId(1), 6);
        assert_eq!(attempts.stop_job(JOB, 6), 0);
        assert_eq!(outcomes(&attempts), [AttemptOutcome::Running], "an attempt that is being recorded does not end");
        attempts.recorded(&lease, AttemptOutcome::Completed);
        assert!(!attempts.is_recording(Some(JOB)) && !attempts.is_recording(None));
        let view = attempts.for_job(JOB, 0).attempts.remove(0);
        assert_eq!((view.outcome, view.rows_done, view.ended_at_ms), (AttemptOutcome::Completed, 10, Some(5)));
        assert_eq!(attempts.delivering(&lease, 1, 0), Announced::Late);
        assert!(!attempts.progressed(&lease, 3));
    }

    #[test]
    fn stopping_a_job_does_not_end_the_attempts_of_other_jobs() {
        let attempts = AttemptTable::default();
        for job in 0..1_000 {
            for shard in 0..4 {
                begin(&attempts, lease_of(JobId(job), shard, shard), shard);
            }
        }
        assert_eq!(attempts.stop_job(JOB, 9), 4);
        assert_eq!(attempts.inner.lock().jobs.values().map(|job| job.live.len()).sum::<usize>(), 999 * 4);
        assert_eq!(outcomes(&attempts), [AttemptOutcome::Stopped; 4]);
    }

    #[test]
    fn cost_of_an_event_does_not_grow_with_the_number_of_attempts() {
        let cost = |shards: u64| {
            let attempts = AttemptTable::default();
            for shard in 0..shards {
                begin(&attempts, lease(shard, shard), 1);
                assert!(attempts.progressed(&lease(shard, shard), 3));
            }
            let begun_at = visits();
            begin(&attempts, lease(0, shards), 2);
            attempts.progressed(&lease(0, shards), 4);
            assert_eq!(attempts.rows_running(JOB), 3 * shards + 4);
            complete(&attempts, lease(0, shards), 5);
            attempts.ended(&lease(0, 0), AttemptOutcome::Stopped, 6, None);
            assert_eq!(attempts.rows_running(JOB), 3 * (shards - 1));
            visits() - begun_at
        };
        assert_eq!(cost(2), cost(1_000));
    }

    #[test]
    fn lost_shard_is_shown_as_retried() {
        let attempts = AttemptTable::default();
        begin(&attempts, lease(0, 1), 1);
        begin(&attempts, lease(1, 2), 2);
        complete(&attempts, lease(0, 1), 5);
        attempts.lost(WorkerId(2), 6);
        assert_eq!(map(&attempts, &[(0, 10)]), [(10, 0, 0, 0), (0, 0, 10, 0), (0, 0, 0, 0)]);
        begin(&attempts, lease(1, 3), 1);
        assert_eq!(map(&attempts, &[(0, 10)]), [(10, 0, 0, 0), (0, 10, 0, 10), (0, 0, 0, 0)]);
        assert_eq!(outcomes(&attempts), [AttemptOutcome::Completed, AttemptOutcome::Lost, AttemptOutcome::Running]);
        let seen = attempts.on_node(&NodeId::try_from("worker-1".to_owned()).unwrap(), 9);
        assert_eq!(seen.iter().map(|seen| seen.attempt.attempt.0).collect::<Vec<_>>(), [3, 1]);
    }

    #[test]
    fn slower_of_two_attempts_of_a_shard_is_marked_superseded() {
        let attempts = AttemptTable::default();
        begin(&attempts, lease(0, 1), 1);
        begin(&attempts, lease(0, 2), 2);
        complete(&attempts, lease(0, 2), 5);
        attempts.ended(&lease(0, 1), AttemptOutcome::Stopped, 6, None);
        // A second, late report changes nothing.
        attempts.ended(&lease(0, 1), AttemptOutcome::Failed, 7, None);
        assert_eq!(outcomes(&attempts), [AttemptOutcome::Superseded, AttemptOutcome::Completed]);
        assert_eq!(map(&attempts, &[(0, 10)])[0], (10, 0, 0, 10));
    }

    #[test]
    fn expired_attempt_may_still_complete() {
        let attempts = AttemptTable::default();
        begin(&attempts, lease(0, 1), 1);
        attempts.ended(&lease(0, 1), AttemptOutcome::Expired, 3, Some(&"é".repeat(NOTE_BYTES_MAX)));
        assert_eq!(map(&attempts, &[])[0], (0, 0, 10, 0));
        complete(&attempts, lease(0, 1), 9);
        assert!(!attempts.is_recording(Some(JOB)));
        assert_eq!(outcomes(&attempts), [AttemptOutcome::Completed]);
        assert_eq!(map(&attempts, &[(0, 10)])[0], (10, 0, 0, 0));
    }

    #[test]
    fn losing_all_attempts_clears_their_pending_records() {
        let attempts = AttemptTable::default();
        begin(&attempts, lease(0, 1), 1);
        begin(&attempts, lease(1, 2), 1);
        attempts.delivering(&lease(0, 1), 1, 0);
        attempts.recording(&lease(0, 1), 5);
        attempts.lost_all(8);
        assert!(!attempts.is_recording(Some(JOB)) && !attempts.is_recording(None));
        assert_eq!(outcomes(&attempts), [AttemptOutcome::Completed, AttemptOutcome::Lost]);
    }

    #[test]
    fn attempts_of_a_closed_stage_stay_listed_under_its_job() {
        let (attempts, totals, merge) = (AttemptTable::default(), JobId(8), Stage::Merge.id(JOB));
        let stages =
            || Vec::from_iter(attempts.for_job(JOB, 0).stage_attempts.into_iter().filter_map(|view| view.stage));
        attempts.plan_stages(totals, Some(JOB), |figures| figures.plan(0, false, false));
        begin(&attempts, lease_of(totals, 0, 1), 1);
        assert_eq!(stages(), ["totals"]);
        attempts.close(totals, Vec::new(), 2);
        attempts.close_totals(totals, JOB);
        attempts.forget(totals);
        attempts.plan_stages(JOB, None, |figures| figures.plan(0, true, false));
        begin(&attempts, lease_of(merge, 0, 3), 1);
        assert_eq!(stages(), ["totals", "merge"]);
        attempts.close_stage(merge, 4);
        assert_eq!(stages(), ["totals", "merge"]);
        let list = attempts.for_job(JOB, 0);
        assert_eq!((list.total, list.stage_total), (0, 2));
        assert_eq!(attempts.held_by(WorkerId(1)), []);
    }

    #[test]
    fn attempt_history_is_bounded() {
        let attempts = AttemptTable::default();
        for attempt in 0..ATTEMPTS_KEPT_MAX as u64 * 3 {
            begin(&attempts, lease(attempt, attempt), 1);
            complete(&attempts, lease(attempt, attempt), attempt);
        }
        let list = attempts.for_job(JOB, 0);
        assert_eq!((list.total, list.attempts.len()), (ATTEMPTS_KEPT_MAX as u64 * 3, ATTEMPTS_KEPT_MAX));
        for attempt in 0..ATTEMPTS_KEPT_MAX as u64 * 3 {
            let attempt = attempt + 10_000;
            begin(&attempts, lease(attempt, attempt), 1);
            let outcome = if attempt % 2 == 0 { AttemptOutcome::Failed } else { AttemptOutcome::Stopped };
            attempts.ended(&lease(attempt, attempt), outcome, attempt, None);
        }
        let kept = attempts.for_job(JOB, 0).attempts;
        assert_eq!(kept.len(), ATTEMPTS_KEPT_MAX + WRONG_KEPT_MAX);
        assert!(kept[..WRONG_KEPT_MAX].iter().all(|attempt| attempt.outcome == AttemptOutcome::Failed));
        for job in 0..JOBS_KEPT_MAX as u64 * 2 {
            attempts.close(JobId(100 + job), Vec::new(), 1);
        }
        assert_eq!(attempts.inner.lock().ended.len(), JOBS_KEPT_MAX);
        attempts.close(JOB, vec![(0, 10)], 1);
        let mut ended = ShardMap::new(30, 10);
        assert!(attempts.fill(JOB, &mut ended, None));
        assert_eq!(ended.cells[0].done, 10);
        attempts.forget(JOB);
        assert!(!attempts.fill(JOB, &mut ended, None));
        assert_eq!(attempts.inner.lock().jobs.len(), JOBS_KEPT_MAX - 1);
    }
}
