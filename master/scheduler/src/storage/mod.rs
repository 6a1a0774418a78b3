//! Decides which workers may run a job that reads shared inputs or writes a dataset. Like the scheduler, it is pure.
//!
//! ```text
//!   job starts --+--> input check:  each worker opens the pinned files --------+--> a worker that passes both is
//!                '--> output check: workers mark and look; one view is chosen -'    admitted to the job's shards
//! ```
//! A check is repeated while a worker fails it, and when a worker joins or a shard reports a storage fault. A job fails
//! once no worker has been admitted for [`WAIT_MS`]. A check with faults outlives its job, so that the cluster's status
//! shows them until they are repaired.

mod context;
mod history;
mod input;
mod listing;
mod output;
#[cfg(test)]
mod tests;
mod views;

pub use context::{ProbedNode, StorageEffect};

use crate::types::{Millis, SchedulerEvent};
use context::{CheckFailure, CheckId, ProbeContext, Verdicts};
use input::InputCheck;
use listing::ListingVote;
use output::OutputCheck;
use quipu_spec::error::Code;
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use quipu_spec::stage::Stage;
use quipu_spec::storage::{
    ACCEPT_FILE, Mount, ProbeAnswer, ProbeId, StorageFault, StorageNeeds, StorageProblem, UsedMount,
};
use std::collections::{BTreeMap, BTreeSet};

/// How often the dispatcher sends [`StorageEvent::Tick`], unless the checks are idle.
pub const TICK_MS: Millis = 250;
/// How long a job waits while every worker has a fault. A healthy worker may be restarting or reconnecting.
const WAIT_MS: Millis = 10_000;
/// How long a check with faults outlives its job. At most `WATCHES_MAX` such checks are kept.
const WATCH_MS: Millis = 3_600_000;
const WATCHES_MAX: usize = 16;
/// Delay after a worker joins before the configured output directories are probed. Workers that join during the delay
/// are covered by the same probe.
const SURVEY_DELAY_MS: Millis = 1_000;
/// Maximum number of workers named in an error, and of paths shown per worker.
const NAMED_MAX: usize = 3;

/// The input events of the storage checks. `job` identifies a job with all its stages, or one stage that has its own
/// storage needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageEvent {
    WorkerJoined {
        worker: WorkerId,
        node: NodeId,
    },
    WorkerLost {
        worker: WorkerId,
    },
    /// A job has started. Must be sent before the job is submitted to the scheduler.
    JobStarted {
        job: JobId,
        needs: StorageNeeds,
    },
    /// The master has found more of its own mount points inside the job's output.
    MountsFound {
        job: JobId,
        points: Vec<String>,
    },
    /// A stage that cleans up must not wait longer for unavailable storage than a job does.
    WaitLimited {
        job: JobId,
    },
    /// A job was paused or resumed. A paused job does not fail for lack of workers.
    JobPaused {
        job: JobId,
        is_paused: bool,
    },
    /// All rows of the job are computed. Its later stages do not read the input, which the commit may remove.
    InputsRead {
        job: JobId,
    },
    /// The job is about to commit. Must be sent before its commit stage is submitted to the scheduler.
    CommitDue {
        job: JobId,
    },
    /// The commit has not found all files, so a worker may have written to other storage.
    FilesLost {
        job: JobId,
    },
    /// A job has ended. Must be sent after the scheduler has ended the job.
    JobEnded {
        job: JobId,
    },
    Answered {
        from: ProbedNode,
        probe: ProbeId,
        answer: ProbeAnswer,
    },
    AttemptFailed {
        worker: WorkerId,
        job: JobId,
        fault: StorageFault,
    },
    Tick,
}

#[derive(Clone, Debug)]
enum Check {
    Input(InputCheck),
    Output(OutputCheck),
}

impl Check {
    fn verdicts(&self) -> &Verdicts {
        match self {
            Self::Input(check) => &check.verdicts,
            Self::Output(check) => &check.verdicts,
        }
    }

    fn path(&self) -> &str {
        match self {
            Self::Input(check) => &check.path,
            Self::Output(check) => &check.path,
        }
    }

    fn is_idle(&self) -> bool {
        match self {
            Self::Input(check) => check.is_idle(),
            Self::Output(check) => check.is_idle(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum CheckOwner {
    Job(JobId),
    /// The check has no job, and only keeps the cluster's status current.
    Watch {
        until: Millis,
    },
}

#[derive(Clone, Debug, Default)]
struct CheckedJob {
    input: Option<CheckId>,
    output: Option<CheckId>,
    admitted: BTreeSet<WorkerId>,
    /// Time since which the job has had no admitted worker, while at least one worker has reported a fault.
    blocked_since: Option<Millis>,
    is_paused: bool,
    is_wait_limited: bool,
}

impl CheckedJob {
    fn checks(&self) -> impl Iterator<Item = CheckId> + use<> {
        self.output.into_iter().chain(self.input)
    }
}

/// The storage checks of all jobs.
#[derive(Clone, Debug)]
pub struct StorageChecks {
    context: ProbeContext,
    checks: BTreeMap<CheckId, (CheckOwner, Check)>,
    jobs: BTreeMap<JobId, CheckedJob>,
    /// The configured output directories.
    roots: Vec<String>,
    survey_at: Option<Millis>,
}

impl StorageChecks {
    /// Creates the storage checks. `seed` is a random number, from which the names of marker files are derived. `used`
    /// is the list from the last [`StorageEffect::RecordMounts`].
    pub fn new(seed: u64, used: Vec<UsedMount>, roots: Vec<String>) -> Self {
        let (checks, jobs) = Default::default();
        Self { context: ProbeContext::new(seed, used), checks, jobs, roots, survey_at: None }
    }

    /// Applies `event` at time `now`, and returns the resulting effects. No other public method changes the checks.
    pub fn step(&mut self, now: Millis, event: StorageEvent) -> Vec<StorageEffect> {
        self.context.now = now;
        match event {
            StorageEvent::WorkerJoined { worker, node } => self.join(worker, node),
            StorageEvent::WorkerLost { worker } => self.lose(worker),
            StorageEvent::JobStarted { job, needs } => self.start_job(job, needs),
            StorageEvent::MountsFound { job, points } => self.change_output(job, |check, _| check.add_mounts(points)),
            StorageEvent::WaitLimited { job } => {
                self.jobs.entry(job).and_modify(|state| state.is_wait_limited = true);
            }
            StorageEvent::JobPaused { job, is_paused } => {
                self.jobs.entry(job).and_modify(|state| state.is_paused = is_paused);
            }
            StorageEvent::InputsRead { job } => self.end_reading(job),
            StorageEvent::CommitDue { job } => self.change_output(job, OutputCheck::commit_due),
            StorageEvent::FilesLost { job } => self.change_output(job, OutputCheck::files_lost),
            StorageEvent::JobEnded { job } => {
                if self.forget_job(job) {
                    self.context.schedule(SchedulerEvent::JobUnrestricted { job });
                }
            }
            StorageEvent::Answered { from, probe, answer } => self.answered(from, probe, answer),
            StorageEvent::AttemptFailed { worker, job, fault } => self.attempt_failed(worker, job, fault),
            StorageEvent::Tick => self.tick(),
        }
        if std::mem::take(&mut self.context.have_faults_changed) {
            self.context.effects.push(StorageEffect::ShowFaults);
        }
        std::mem::take(&mut self.context.effects)
    }

    fn join(&mut self, worker: WorkerId, node: NodeId) {
        self.context.add_worker(worker, node);
        if !self.roots.is_empty() {
            self.survey_at.get_or_insert(self.context.now + SURVEY_DELAY_MS);
        }
        self.change_all(|check, context| match check {
            Check::Input(check) => check.ask(worker, context),
            Check::Output(check) => check.repeat(context),
        });
    }

    fn lose(&mut self, worker: WorkerId) {
        if self.context.remove_worker(worker) {
            self.change_all(|check, context| match check {
                Check::Input(check) => check.forget(worker, context),
                Check::Output(check) => check.forget(worker, context),
            });
        }
    }

    fn start_job(&mut self, job: JobId, needs: StorageNeeds) {
        let StorageNeeds { inputs, listings, confirms_versions, output, nested_mounts } = needs;
        self.forget_job(job);
        let reads = !inputs.is_empty() || !listings.is_empty();
        if !reads && output.is_none() {
            return;
        }
        self.context.schedule(SchedulerEvent::JobRestricted { job });
        let owner = CheckOwner::Job(job);
        let listings = (confirms_versions || !listings.is_empty()).then_some(listings);
        let input = reads
            .then(|| self.add(owner, |id, context| Check::Input(InputCheck::start(id, inputs, listings, context))));
        let output = output.map(|dir| {
            self.add(owner, |id, context| Check::Output(OutputCheck::start(id, dir, nested_mounts, context)))
        });
        self.jobs.insert(job, CheckedJob { input, output, ..CheckedJob::default() });
    }

    fn add(&mut self, owner: CheckOwner, start: impl FnOnce(CheckId, &mut ProbeContext) -> Check) -> CheckId {
        let id = self.context.next_check();
        self.checks.insert(id, (owner, start(id, &mut self.context)));
        id
    }

    fn end_reading(&mut self, job: JobId) {
        let Some(CheckedJob { input, output: Some(_), .. }) = self.jobs.get_mut(&job) else { return };
        if let Some(input) = input.take() {
            self.watch(input);
            self.change_output(job, |_, context| context.changed.extend(context.workers.keys()));
        }
    }

    fn change_output(&mut self, job: JobId, change: impl FnOnce(&mut OutputCheck, &mut ProbeContext)) {
        let Some(output) = self.jobs.get(&job).and_then(|state| state.output) else { return };
        self.change(output, |check, context| {
            if let Check::Output(check) = check {
                change(check, context);
            }
        });
    }

    fn forget_job(&mut self, job: JobId) -> bool {
        let Some(state) = self.jobs.remove(&job) else { return false };
        state.checks().for_each(|check| self.watch(check));
        true
    }

    /// Detaches a check from its job, and keeps it while it has faults or unanswered probes. The check replaces any
    /// older detached check of the same path.
    fn watch(&mut self, id: CheckId) {
        let Some((owner, check)) = self.checks.get_mut(&id) else { return };
        *owner = CheckOwner::Watch { until: self.context.now + WATCH_MS };
        match check {
            Check::Input(check) => check.vote = None,
            Check::Output(check) => check.job_ended(&mut self.context),
        }
        let (path, is_idle) = (check.path().to_owned(), check.is_idle());
        let watches = self.checks.iter().rev().filter(|(_, (owner, _))| matches!(owner, CheckOwner::Watch { .. }));
        let (replaced, kept): (Vec<_>, Vec<_>) =
            watches.partition(|(other, (_, check))| if **other == id { is_idle } else { check.path() == path });
        let removed = Vec::from_iter(replaced.into_iter().chain(kept.into_iter().skip(WATCHES_MAX)).map(|(id, _)| *id));
        removed.into_iter().for_each(|id| self.remove(id));
    }

    fn remove(&mut self, id: CheckId) {
        let Some((_, mut check)) = self.checks.remove(&id) else { return };
        self.context.have_faults_changed |= !check.verdicts().faults.is_empty();
        if let Check::Output(check) = &mut check {
            check.abandon_round(&mut self.context);
        }
    }

    fn answered(&mut self, from: ProbedNode, probe: ProbeId, answer: ProbeAnswer) {
        if !self.context.hear(from) {
            return;
        }
        self.change(self.context.check_of(probe), |check, context| match (check, answer) {
            (Check::Input(check), ProbeAnswer::Read(fault)) => check.answered(from, fault, context),
            (Check::Input(check), ProbeAnswer::List(found)) => check.listed(from, found, context),
            (Check::Output(check), answer) => check.answered(from, probe, answer, context),
            (Check::Input(_), _) => {}
        });
    }

    fn attempt_failed(&mut self, worker: WorkerId, job: JobId, fault: StorageFault) {
        let job = if self.jobs.contains_key(&job) { job } else { job.owner() };
        let Some(state) = self.jobs.get(&job) else { return };
        if !self.context.workers.contains_key(&worker) {
            return;
        }
        let id = match (&fault, state.input) {
            (StorageFault::Output(_), _) => state.output,
            (StorageFault::Input(..), Some(input)) => Some(input),
            // The job has no input check any more, but a later stage reads the input again to recompute lost runs.
            (StorageFault::Input(input, _), None) => {
                let start =
                    |id, context: &mut _| Check::Input(InputCheck::start(id, vec![input.clone()], None, context));
                let id = self.add(CheckOwner::Job(job), start);
                self.jobs.entry(job).and_modify(|state| state.input = Some(id));
                Some(id)
            }
        };
        let Some(id) = id else { return };
        self.change(id, |check, context| match (check, fault) {
            (Check::Input(check), StorageFault::Input(input, problem)) => {
                check.answered(ProbedNode::Worker(worker), Some((input, problem)), context);
            }
            (Check::Output(check), StorageFault::Output(problem)) => check.attempt_failed(worker, problem, context),
            _ => {}
        });
    }

    fn tick(&mut self) {
        let now = self.context.now;
        if self.survey_at.take_if(|at| *at <= now).is_some() {
            for root in self.roots.clone() {
                let start = |id, context: &mut _| Check::Output(OutputCheck::survey(id, root, context));
                let id = self.add(CheckOwner::Watch { until: now }, start);
                self.watch(id);
            }
        }
        self.change_all(|check, context| match check {
            Check::Input(check) => check.tick(context),
            Check::Output(check) => check.tick(context),
        });
    }

    fn change_all(&mut self, change: impl Fn(&mut Check, &mut ProbeContext)) {
        for id in Vec::from_iter(self.checks.keys().copied()) {
            self.change(id, &change);
        }
    }

    /// Applies `change` to a check, then updates the admitted workers of its job or fails the job.
    fn change(&mut self, id: CheckId, change: impl FnOnce(&mut Check, &mut ProbeContext)) {
        let Some((owner, check)) = self.checks.get_mut(&id) else { return };
        change(check, &mut self.context);
        let lost_input = if let Check::Input(check) = check { check.take_error() } else { None };
        match *owner {
            CheckOwner::Job(job) => {
                self.admit(job);
                if let Some((code, message)) = lost_input.or_else(|| self.blocked_error(job)) {
                    self.context.effects.push(StorageEffect::FailJob { job, code, message });
                }
            }
            CheckOwner::Watch { until } => {
                self.context.changed.clear();
                if lost_input.is_some() || check.is_idle() || until <= self.context.now {
                    self.remove(id);
                }
            }
        }
    }

    /// Tells the scheduler which workers may run a job, after the results of its checks have changed.
    fn admit(&mut self, job: JobId) {
        let changed = std::mem::take(&mut self.context.changed);
        let Some(state) = self.jobs.get_mut(&job) else { return };
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for worker in changed {
            let has_passed = |id| self.checks.get(&id).is_some_and(|(_, check)| check.verdicts().has_passed(worker));
            if state.checks().all(has_passed) {
                added.extend(state.admitted.insert(worker).then_some(worker));
            } else {
                removed.extend(state.admitted.take(&worker));
            }
        }
        if !added.is_empty() || !removed.is_empty() {
            self.context.schedule(SchedulerEvent::WorkersAdmitted { job, added, removed });
        }
    }

    /// Returns the first fault of each worker that a job cannot use.
    fn faults_of(&self, state: &CheckedJob) -> BTreeMap<WorkerId, &CheckFailure> {
        let mut faults = BTreeMap::new();
        for (_, check) in state.checks().filter_map(|id| self.checks.get(&id)) {
            for (worker, finding) in &check.verdicts().faults {
                faults.entry(*worker).or_insert(finding);
            }
        }
        faults
    }

    fn vote_of(&self, job: JobId) -> Option<&ListingVote> {
        let (_, Check::Input(check)) = self.checks.get(&self.jobs.get(&job)?.input?)? else { return None };
        check.vote.as_deref()
    }

    /// Returns the error that fails a job, if faults have left it without a usable worker for too long.
    fn blocked_error(&mut self, job: JobId) -> Option<(Code, String)> {
        let (state, now) = (self.jobs.get(&job)?, self.context.now);
        let faults = if state.admitted.is_empty() { self.faults_of(state) } else { BTreeMap::new() };
        let is_voting = self.vote_of(job).is_some_and(|vote| vote.is_pending(now));
        // An unresponsive worker does not start the timeout: the job waits as it would if no worker were connected.
        let is_blocked = !state.is_paused && !is_voting && faults.values().any(|finding| !finding.is_silent);
        let since = is_blocked.then(|| state.blocked_since.unwrap_or(now));
        let (code, is_final) = self.code_of(state, &faults);
        // A stage has its own storage checks only if it cleans up after its job. By default it does not fail for
        // unavailable storage, because the storage may come back.
        let may_fail = Stage::from_id(job).is_none() || state.is_wait_limited || code != Code::StorageUnavailable;
        let is_due = may_fail && since.is_some_and(|since| is_final || since + WAIT_MS <= now);
        let error = is_due.then(|| (code, self.error_message(job, &faults)));
        self.jobs.get_mut(&job)?.blocked_since = if is_due { None } else { since };
        error
    }

    /// Returns the error code for a job that no worker can run, and whether its output path is invalid on every worker.
    fn code_of(&self, state: &CheckedJob, faults: &BTreeMap<WorkerId, &CheckFailure>) -> (Code, bool) {
        let output = state.output.and_then(|id| self.checks.get(&id)).map(|(_, check)| check.path());
        let all = |is: fn(&StorageProblem) -> bool| {
            faults.len() == self.context.workers.len()
                && faults.values().all(|finding| Some(&*finding.path) == output && is(&finding.problem))
        };
        if all(|problem| matches!(problem, StorageProblem::BadPath(_))) {
            (Code::BadField, true)
        } else if all(|problem| matches!(problem, StorageProblem::Link(_))) {
            (Code::UrlNotAllowed, true)
        } else if all(|problem| matches!(problem, StorageProblem::Denied(_) | StorageProblem::NotConfigured(_))) {
            (Code::UrlNotAllowed, false)
        } else {
            (Code::StorageUnavailable, false)
        }
    }

    fn error_message(&self, job: JobId, faults: &BTreeMap<WorkerId, &CheckFailure>) -> String {
        use StorageProblem::{Replaced, Separate, Unconfirmed, Unmounted};
        let mut parts = self.describe(faults);
        let is_undecided =
            |finding: &&&CheckFailure| matches!(finding.problem, Separate(_) | Unmounted(_) | Replaced | Unconfirmed);
        if let Some(CheckFailure { path, .. }) = faults.values().find(is_undecided) {
            parts.push(format!(
                "if the storage was changed on purpose, create {path:.300}{ACCEPT_FILE} on the right one"
            ));
        }
        if self.vote_of(job).is_some() {
            parts.push("the master listed the job's files, so check its mounts too, then submit the job again".into());
        }
        format!("no worker can run job {}: {}", job.owner(), parts.join("; "))
    }

    fn describe(&self, faults: &BTreeMap<WorkerId, &CheckFailure>) -> Vec<String> {
        let mut named = Vec::from_iter(faults.iter().map(|(worker, CheckFailure { path, problem, .. })| {
            format!("{} cannot use {path:.300}: {problem}", self.context.name(ProbedNode::Worker(*worker)))
        }));
        named.sort();
        if named.len() > NAMED_MAX {
            named.truncate(NAMED_MAX);
            named.push(format!("other workers with faults: {}", faults.len() - NAMED_MAX));
        }
        named
    }
}

/// Read-only queries of the storage checks. `id` is the id of a job or of a stage.
impl StorageChecks {
    /// Returns whether no [`StorageEvent::Tick`] is needed.
    pub fn is_idle(&self) -> bool {
        self.checks.is_empty() && self.survey_at.is_none()
    }

    pub fn is_checked(&self, id: JobId) -> bool {
        self.job(id).is_some()
    }

    fn job(&self, id: JobId) -> Option<&CheckedJob> {
        self.jobs.get(&id).or_else(|| self.jobs.get(&id.owner()))
    }

    /// Returns the mount on which a worker may write the output of a job.
    pub fn mount_of(&self, id: JobId, worker: WorkerId) -> Option<&Mount> {
        self.checks.get(&self.job(id)?.output?)?.1.verdicts().passed.get(&worker)?.as_ref()
    }

    /// Returns the probe round and the number of the marker file that a worker must find in a job's output bucket.
    pub fn mark_of(&self, id: JobId, worker: WorkerId) -> Option<(ProbeId, u64)> {
        let (_, Check::Output(check)) = self.checks.get(&self.job(id)?.output?)? else { return None };
        Some((check.proof_of(worker)?, worker.0))
    }

    /// For a commit or abort stage, returns the directories of its dataset that are mount points on the master or most nodes.
    pub fn nested_mounts(&self, id: JobId) -> Vec<String> {
        match (Stage::from_id(id), self.job(id).and_then(|state| self.checks.get(&state.output?))) {
            (Some(Stage::Commit | Stage::Abort), Some((_, Check::Output(check)))) => {
                check.nested_mounts.iter().cloned().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Describes which workers a job cannot use, and why.
    pub fn explain(&self, id: JobId) -> Vec<String> {
        let Some(state) = self.job(id) else { return Vec::new() };
        let mut lines = self.describe(&self.faults_of(state));
        if lines.is_empty() && state.admitted.is_empty() && !self.context.workers.is_empty() {
            lines.push("workers are checking the job's shared storage".to_owned());
        }
        lines
    }

    /// Returns the paths that workers cannot use, up to `NAMED_MAX` of the most recent for each worker.
    pub fn faults(&self) -> Vec<(&NodeId, &str, &StorageProblem)> {
        let mut found = BTreeMap::<&NodeId, BTreeMap<&str, &StorageProblem>>::new();
        for (worker, finding) in self.checks.values().rev().flat_map(|(_, check)| &check.verdicts().faults) {
            if !finding.is_shown {
                continue;
            }
            let Some(member) = self.context.workers.get(worker) else { continue };
            let paths = found.entry(&member.node).or_default();
            if paths.len() < NAMED_MAX {
                paths.entry(&finding.path).or_insert(&finding.problem);
            }
        }
        let found = found.into_iter();
        found.flat_map(|(node, paths)| paths.into_iter().map(move |(path, problem)| (node, path, problem))).collect()
    }
}
