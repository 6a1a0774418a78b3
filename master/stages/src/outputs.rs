//! Tracks the uncommitted files of jobs whose output workers commit. Decides when a commit may begin, and when a job
//! that has not succeeded may end.
//!
//! ```text
//!  (none) --lease--> StagedRecording --> Staged --> CommitRecording --> CommitAllowed --lease--> CommitLeased --> (none)
//!                          |               |              |                  |                       |
//!                          +---------------+----abort-----+------------------+-----------------------+--> Aborting --> (none)
//! ```
//! A job is reported as failed or cancelled only if it has not committed and never will. That is certain before the
//! first lease of its commit, so the job's end waits only briefly for the abort, which continues afterwards. After that
//! lease only the storage has the answer, and the end waits until a worker has either fenced the run or found it
//! committed.
//!
//! The job log has an [`OutputState`] before any shard, commit or abort is leased, so a new leader continues from
//! there, and knows of every job that may have files.

use bytes::Bytes;
use quipu_master_store::record::{ErrorRecord, OutputState};
use quipu_net::backoff::Backoff;
use quipu_net::wire::Lease;
use quipu_scheduler::{JobPlan, Millis, RowRange, Verification};
use quipu_spec::dataset::DatasetSink;
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::job::{JobKind, JobSpec, QueueOptions};
use quipu_spec::stage::Stage;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long a job that cannot have committed waits for the removal of its files before it ends. An interrupted client
/// waits 3 s for the job to end.
pub const ABORT_WAIT_MS: Millis = 2_000;
const ABORT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// A lease that the scheduler has granted to a worker.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Grant {
    pub worker: WorkerId,
    pub lease: Lease,
    pub range: RowRange,
    pub speculative: bool,
}

/// An action that the caller must execute. Effects are executed in order.
#[derive(Debug, PartialEq)]
pub enum OutputEffect {
    /// Write the state to the job log, then call [`DirectOutputs::recorded`].
    Record(JobId, Option<OutputState>),
    /// Send a lease that [`DirectOutputs::defer`] had deferred, if the scheduler still wants it.
    Send(Grant),
    /// The job's commit stage may be leased.
    AllowCommit(JobId),
    /// Run [`Stage::Abort`], then call [`DirectOutputs::abort_ended`].
    StartAbort(JobId),
    /// Record the end of the job, which [`DirectOutputs::abort`] had deferred.
    End(JobId, HeldEnd),
}

/// The outcome of a job whose end was deferred until its abort.
#[derive(Debug, PartialEq)]
pub enum HeldEnd {
    Unchanged,
    /// The commit took effect before the abort, so the job succeeds with this list of files.
    Committed(Bytes),
    /// No worker can tell whether the job's files were committed. The string gives the reason.
    InDoubt(String),
}

/// How an abort stage has ended.
#[derive(Debug)]
pub enum AbortOutcome {
    /// The abort's shard completed. Its output lists the job's files if they were already committed, and is otherwise
    /// empty.
    Answered(Bytes),
    /// The abort failed, and a retry may succeed. The string gives the reason.
    Failed(String),
    /// The abort cannot succeed. The string gives the reason.
    Refused(String),
}

enum OutputPhase {
    /// Holds the leases that wait until the job log says that the job may have files.
    StagedRecording(Vec<Grant>),
    Staged,
    CommitRecording,
    CommitAllowed,
    CommitLeased,
    Aborting(PendingAbort),
}

struct PendingAbort {
    step: AbortStep,
    /// How long the end of the job is deferred; `None` once the job has ended.
    hold: Option<EndHold>,
    failures: u32,
    last_failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum AbortStep {
    Recording,
    Due(Millis),
    Running,
}

/// How long the end of a job is deferred while its abort runs.
#[derive(Clone, Copy, PartialEq)]
enum EndHold {
    Until(Millis),
    UntilAnswered,
}

/// The jobs that may have uncommitted files. After each transition, the caller must execute the effects from
/// [`Self::next_effect`].
#[derive(Default)]
pub struct DirectOutputs {
    jobs: BTreeMap<JobId, OutputPhase>,
    effects: VecDeque<OutputEffect>,
}

impl DirectOutputs {
    pub fn next_effect(&mut self) -> Option<OutputEffect> {
        self.effects.pop_front()
    }

    pub fn may_commit(&self, job: JobId) -> bool {
        matches!(self.jobs.get(&job), Some(OutputPhase::CommitAllowed | OutputPhase::CommitLeased))
    }

    /// Restores the state that an earlier leader has recorded. If the job was being aborted and has not ended, returns
    /// its error. The abort then restarts with the next [`Self::tick`].
    pub fn recover(&mut self, job: JobId, state: OutputState, has_ended: bool) -> Option<ErrorRecord> {
        let aborting = |hold| {
            OutputPhase::Aborting(PendingAbort { step: AbortStep::Due(0), hold, failures: 0, last_failure: None })
        };
        let (phase, error) = match state {
            _ if has_ended => (aborting(None), None),
            OutputState::Staged => (OutputPhase::Staged, None),
            OutputState::Committing => (OutputPhase::CommitLeased, None),
            OutputState::Aborting { error, may_be_committed } => {
                let hold = if may_be_committed { EndHold::UntilAnswered } else { EndHold::Until(0) };
                (aborting(Some(hold)), Some(error))
            }
        };
        self.jobs.insert(job, phase);
        error
    }

    /// Resumes a job that has recorded shards. If the job has no output state, an older master ran it and may have
    /// leased its commit.
    pub fn resume(&mut self, job: JobId) {
        if !self.jobs.contains_key(&job) {
            self.enter(job, OutputPhase::CommitLeased, OutputState::Committing);
        }
    }

    /// Records that a shard of a job, or of one of its stages, was leased to a worker.
    pub fn leased(&mut self, id: JobId) {
        match self.jobs.get_mut(&id.owner()) {
            None => self.enter(id.owner(), OutputPhase::StagedRecording(Vec::new()), OutputState::Staged),
            Some(phase @ OutputPhase::CommitAllowed) if Stage::from_id(id) == Some(Stage::Commit) => {
                *phase = OutputPhase::CommitLeased;
            }
            Some(_) => {}
        }
    }

    /// Returns true if `grant` must not be sent before [`OutputEffect::Send`]. Call it after [`Self::leased`].
    pub fn defer(&mut self, grant: Grant) -> bool {
        let Some(OutputPhase::StagedRecording(deferred)) = self.jobs.get_mut(&grant.lease.job.owner()) else {
            return false;
        };
        deferred.push(grant);
        true
    }

    /// Drops a lease that the scheduler has cancelled, if it is deferred.
    pub fn withdraw(&mut self, lease: Lease) {
        if let Some(OutputPhase::StagedRecording(deferred)) = self.jobs.get_mut(&lease.job.owner()) {
            deferred.retain(|grant| grant.lease != lease);
        }
    }

    /// Prepares a job's commit stage, which must not be leased before [`Self::may_commit`].
    pub fn begin_commit(&mut self, job: JobId) {
        if matches!(self.jobs.get(&job), None | Some(OutputPhase::StagedRecording(_) | OutputPhase::Staged)) {
            self.enter(job, OutputPhase::CommitRecording, OutputState::Committing);
        }
    }

    pub fn succeeded(&mut self, job: JobId) {
        self.jobs.remove(&job);
    }

    /// Begins the abort of a job that fails with `error`, and defers the job's end until [`OutputEffect::End`]. If the
    /// commit was not leased, that effect is emitted by `ends_at` at the latest. Returns false, and does nothing, if
    /// the job has no files.
    pub fn abort(&mut self, job: JobId, error: ErrorRecord, ends_at: Millis) -> bool {
        let hold = match self.jobs.get(&job) {
            None | Some(OutputPhase::Aborting(_)) => return false,
            Some(OutputPhase::CommitLeased) => EndHold::UntilAnswered,
            Some(_) => EndHold::Until(ends_at),
        };
        let abort = PendingAbort { step: AbortStep::Recording, hold: Some(hold), failures: 0, last_failure: None };
        let state = OutputState::Aborting { error, may_be_committed: hold == EndHold::UntilAnswered };
        self.enter(job, OutputPhase::Aborting(abort), state);
        true
    }

    pub fn recorded(&mut self, job: JobId, state: &OutputState, now: Millis) {
        match (self.jobs.get_mut(&job), state) {
            (Some(OutputPhase::StagedRecording(deferred)), OutputState::Staged) => {
                self.effects.extend(deferred.drain(..).map(OutputEffect::Send));
                self.jobs.insert(job, OutputPhase::Staged);
            }
            (Some(phase @ OutputPhase::CommitRecording), OutputState::Committing) => {
                *phase = OutputPhase::CommitAllowed;
                self.effects.push_back(OutputEffect::AllowCommit(job));
            }
            (Some(OutputPhase::Aborting(abort)), OutputState::Aborting { .. }) => {
                abort.step = AbortStep::Due(now);
                abort.advance(job, now, &mut self.effects);
            }
            _ => {}
        }
    }

    /// Starts the aborts that are due, and ends the jobs that have waited long enough for their abort.
    pub fn tick(&mut self, now: Millis) {
        for (job, phase) in &mut self.jobs {
            if let OutputPhase::Aborting(abort) = phase {
                abort.advance(*job, now, &mut self.effects);
            }
        }
    }

    pub fn abort_ended(&mut self, job: JobId, outcome: AbortOutcome, now: Millis) {
        let Some(OutputPhase::Aborting(abort)) = self.jobs.get_mut(&job) else { return };
        let end = match outcome {
            AbortOutcome::Failed(reason) => {
                abort.last_failure = Some(reason);
                abort.step = AbortStep::Due(now + ABORT_BACKOFF.delay(abort.failures).as_millis() as Millis);
                abort.failures = abort.failures.saturating_add(1);
                return;
            }
            AbortOutcome::Answered(files) if !files.is_empty() => HeldEnd::Committed(files),
            AbortOutcome::Refused(reason) if abort.hold == Some(EndHold::UntilAnswered) => HeldEnd::InDoubt(reason),
            AbortOutcome::Answered(_) | AbortOutcome::Refused(_) => HeldEnd::Unchanged,
        };
        self.effects.extend(abort.hold.map(|_| OutputEffect::End(job, end)));
        // Record the job's end before clearing its output state, so that a new leader that finds the job unfinished
        // also finds that it is being aborted.
        self.effects.push_back(OutputEffect::Record(job, None));
        self.jobs.remove(&job);
    }

    /// Returns why the end of a job is deferred, or `None` if it is not deferred.
    pub fn explain(&self, job: JobId) -> Option<&'static str> {
        let OutputPhase::Aborting(abort) = self.jobs.get(&job)? else { return None };
        Some(match abort.hold? {
            EndHold::Until(_) => "the job is ending, and a worker removes its files",
            EndHold::UntilAnswered => {
                "the job was stopped, and may have committed; it ends once a worker has checked whether the commit took \
                 effect, and has published or removed its files"
            }
        })
    }

    /// Returns why the previous abort stage of a job has failed.
    pub fn last_failure(&self, job: JobId) -> Option<&str> {
        let OutputPhase::Aborting(abort) = self.jobs.get(&job)? else { return None };
        abort.last_failure.as_deref()
    }

    fn enter(&mut self, job: JobId, phase: OutputPhase, state: OutputState) {
        self.jobs.insert(job, phase);
        self.effects.push_back(OutputEffect::Record(job, Some(state)));
    }
}

impl PendingAbort {
    fn advance(&mut self, job: JobId, now: Millis, effects: &mut VecDeque<OutputEffect>) {
        if matches!(self.step, AbortStep::Due(at) if at <= now) {
            self.step = AbortStep::Running;
            effects.push_back(OutputEffect::StartAbort(job));
        }
        if self.step != AbortStep::Recording && matches!(self.hold, Some(EndHold::Until(at)) if at <= now) {
            self.hold = None;
            effects.push_back(OutputEffect::End(job, HeldEnd::Unchanged));
        }
    }
}

/// A running [`Stage::Abort`]. It does not read its job's input, which may no longer exist.
#[derive(Clone)]
pub struct AbortStage {
    /// The subset of the job's spec that a worker needs for the abort.
    pub spec: Arc<JobSpec>,
    pub sink: DatasetSink,
    /// The output of the stage's shard, once the scheduler has accepted one.
    pub output: Bytes,
    /// The reason why the last attempt failed.
    pub last_failure: Option<String>,
}

impl AbortStage {
    /// Creates the abort stage of a job. Returns `None` for a job without a sink.
    pub fn new(job: &JobSpec) -> Option<Self> {
        let spec = JobSpec {
            format: job.format,
            sink: job.sink.clone(),
            commit: job.commit,
            queue: QueueOptions { namespace: job.queue.namespace.clone(), ..QueueOptions::default() },
            ..JobSpec::new(JobKind::Eval { formulas: Vec::new() })
        };
        Some(Self { sink: job.sink.clone()?, spec: Arc::new(spec), output: Bytes::new(), last_failure: None })
    }

    /// Returns the stage's plan. The abort has priority over its namespace's jobs, which may need the storage space.
    pub fn plan(&self) -> JobPlan {
        JobPlan {
            granule: 1,
            rows_known: 1,
            rows_final: true,
            initial_rows: 1,
            shard_rows_max: 1,
            time_factor: 1,
            prefetches: false,
            straggler_min_ms: 0,
            fail_fast: true,
            deadline_at: None,
            up_to_row: u64::MAX,
            priority: i8::MAX,
            is_paused: false,
            affinity: 0,
            data_zone: None,
            group: self.spec.queue.namespace.as_str().into(),
            verification: Verification::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_api::service::{Code, ServiceError};
    use quipu_spec::ids::{AttemptId, Epoch, ShardId};

    const JOB: JobId = JobId(1);

    /// Executes the `Record` effects as if the job log answered immediately. Returns the other effects.
    fn effects(outputs: &mut DirectOutputs) -> Vec<OutputEffect> {
        let mut others = Vec::new();
        while let Some(effect) = outputs.next_effect() {
            match effect {
                OutputEffect::Record(job, state) => state.iter().for_each(|state| outputs.recorded(job, state, 0)),
                effect => others.push(effect),
            }
        }
        others
    }

    fn cancel(outputs: &mut DirectOutputs, ends_at: Millis) -> Vec<OutputEffect> {
        assert!(outputs.abort(JOB, ServiceError::new(Code::Cancelled, "").into(), ends_at));
        effects(outputs)
    }

    fn grant(shard: u64) -> Grant {
        let lease = Lease { job: JOB, shard: ShardId(shard), attempt: AttemptId(1), epoch: Epoch(1) };
        Grant { worker: WorkerId(1), lease, range: RowRange { first_row: shard, rows: 1 }, speculative: false }
    }

    /// Returns a job whose first two leases wait for the job log.
    fn with_deferred_leases() -> DirectOutputs {
        let mut outputs = DirectOutputs::default();
        for shard in 0..2 {
            outputs.leased(JOB);
            assert!(outputs.defer(grant(shard)));
        }
        outputs
    }

    #[test]
    fn first_leases_are_sent_once_the_job_log_has_the_output_state() {
        let mut outputs = with_deferred_leases();
        assert_eq!(effects(&mut outputs), [OutputEffect::Send(grant(0)), OutputEffect::Send(grant(1))]);
        assert!(!outputs.defer(grant(2)));
    }

    #[test]
    fn withdrawn_lease_is_not_sent() {
        let mut outputs = with_deferred_leases();
        outputs.withdraw(grant(0).lease);
        assert_eq!(effects(&mut outputs), [OutputEffect::Send(grant(1))]);
    }

    #[test]
    fn deferred_leases_of_a_cancelled_job_are_not_sent() {
        assert_eq!(cancel(&mut with_deferred_leases(), ABORT_WAIT_MS), [OutputEffect::StartAbort(JOB)]);
    }

    #[test]
    fn cancelled_job_ends_at_once_if_its_commit_was_never_leased() {
        let mut outputs = DirectOutputs::default();
        outputs.begin_commit(JOB);
        effects(&mut outputs);
        assert_eq!(
            cancel(&mut outputs, 0),
            [OutputEffect::StartAbort(JOB), OutputEffect::End(JOB, HeldEnd::Unchanged)]
        );
    }

    #[test]
    fn cancelled_job_ends_after_a_timeout_if_file_removal_is_slow() {
        let mut outputs = DirectOutputs::default();
        outputs.leased(JOB);
        assert_eq!(cancel(&mut outputs, ABORT_WAIT_MS), [OutputEffect::StartAbort(JOB)]);
        outputs.tick(ABORT_WAIT_MS);
        assert_eq!(effects(&mut outputs), [OutputEffect::End(JOB, HeldEnd::Unchanged)]);
    }

    #[test]
    fn failed_abort_keeps_its_reason_until_the_retry() {
        let mut outputs = DirectOutputs::default();
        outputs.resume(JOB);
        cancel(&mut outputs, 0);
        outputs.abort_ended(JOB, AbortOutcome::Failed("quota exceeded".into()), 0);
        assert_eq!(effects(&mut outputs), []);
        assert_eq!(outputs.last_failure(JOB), Some("quota exceeded"));
    }

    #[test]
    fn refused_abort_of_a_resumed_job_leaves_its_commit_outcome_unknown() {
        let mut outputs = DirectOutputs::default();
        outputs.resume(JOB);
        assert_eq!(cancel(&mut outputs, 0), [OutputEffect::StartAbort(JOB)]);
        outputs.abort_ended(JOB, AbortOutcome::Refused("denied".into()), 0);
        assert_eq!(effects(&mut outputs), [OutputEffect::End(JOB, HeldEnd::InDoubt("denied".into()))]);
    }
}
