//! Read-only queries of the scheduler's state, for the dispatcher.

use super::attempts::{Attempt, AttemptCounts};
use super::jobs::{Job, ShardState};
use super::types::Millis;
use super::workers::Worker;
use super::{Scheduler, WorkerLoad, placement};
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::scheduling::Lease;
use quipu_spec::scheduling::{NO_WORKER, ShardCounts};

/// Maximum number of attempts, and of paused shards, that [`Scheduler::explain`] lists.
const ATTEMPTS_EXPLAINED_MAX: usize = 5;

/// Maximum number of jobs that [`name_jobs`] lists.
pub const JOBS_NAMED_MAX: usize = 5;

/// Formats the jobs in `first` with their priorities, followed by how many of the `count` jobs are not listed.
pub fn name_jobs(first: &[(JobId, i8)], count: usize) -> String {
    let first = &first[..first.len().min(JOBS_NAMED_MAX)];
    let names: Vec<String> =
        first.iter().map(|(job, priority)| format!("job {} (priority {priority})", job.owner())).collect();
    let rest = count - first.len();
    format!("{}{}", names.join(", "), if rest > 0 { format!(" and {rest} more") } else { String::new() })
}

impl Scheduler {
    /// Returns whether a completion of this attempt would be recorded now: if not, its output need not be fetched.
    pub fn wants(&self, lease: &Lease) -> bool {
        lease.epoch == self.epoch
            && self.jobs.get(lease.job).and_then(|job| job.shard(lease.shard)).is_some_and(|shard| {
                let has_result = shard.results.iter().any(|result| result.attempt == lease.attempt);
                !has_result && shard.issued.iter().any(|(attempt, _)| *attempt == lease.attempt)
            })
    }

    /// Returns whether the shard would have another attempt if this one failed, and a node that has not tried it.
    pub fn has_untried_node(&self, lease: &Lease) -> bool {
        self.jobs.get(lease.job).and_then(|job| job.shard(lease.shard)).is_some_and(|shard| {
            shard.deaths + 1 < self.context.config.settings.attempts_max
                && self.workers.iter().any(|(_, worker)| shard.issued.iter().all(|(_, node)| *node != worker.node))
        })
    }

    /// Returns an upper bound of an attempt's execution time, in microseconds. It is at least the target time of a
    /// shard, because the attempt may have begun under an older lease.
    pub fn busy_us_max(&self, lease: &Lease, now: Millis) -> u64 {
        let held_ms = self.attempts.find(lease).map_or(0, |attempt| now.saturating_sub(attempt.granted_at));
        held_ms.max(self.context.config.settings.shard_target_ms).saturating_mul(1_000)
    }

    /// Returns whether `lease` was granted to a node other than that of `worker`. An earlier connection of the same
    /// node is not another node. Returns false for an attempt that is no longer known, since a report of it has no
    /// effect.
    pub fn belongs_to_other_node(&self, worker: WorkerId, lease: &Lease) -> bool {
        let shard_owner = || {
            if lease.epoch != self.epoch {
                return None;
            }
            let shard = self.jobs.get(lease.job)?.shard(lease.shard)?;
            shard.issued.iter().find(|(attempt, _)| *attempt == lease.attempt).map(|(_, node)| *node)
        };
        let owner = self.attempts.find(lease).map(|attempt| attempt.node).or_else(shard_owner);
        let speaker = self.workers.get(worker).map(|worker| worker.node);
        owner.zip(speaker).is_some_and(|(owner, speaker)| owner != speaker)
    }

    /// Returns whether some of a job's shards are verified.
    pub fn verifies(&self, job: JobId) -> bool {
        self.jobs.get(job).is_some_and(|job| job.plan.verification.permille > 0)
    }

    pub fn job_counts(&self, job: JobId) -> Option<ShardCounts> {
        self.jobs.get(job).map(|job| {
            let (leased, queued) = job.leased_and_waiting();
            ShardCounts {
                queued,
                leased,
                done: job.shards_done,
                retried: job.retried,
                speculative: job.speculative,
                ..ShardCounts::default()
            }
        })
    }

    /// Returns the rows done and the rows known so far, for a job that has not ended.
    #[cfg(test)]
    pub(crate) fn job_rows(&self, job: JobId) -> Option<(u64, u64)> {
        self.jobs.get(job).map(|job| (job.rows_done, job.rows_known))
    }

    pub fn attempt_counts(&self) -> AttemptCounts {
        self.attempts.counts
    }

    pub fn worker_load(&self, worker: WorkerId) -> Option<WorkerLoad> {
        self.workers.load(worker)
    }

    /// Describes the state of a job for users, one line per fact. Returns no lines once the job has ended.
    pub fn explain(&self, job: JobId) -> Vec<String> {
        let Some(state) = self.jobs.get(job) else { return Vec::new() };
        let more = if state.rows_final { "" } else { " known so far" };
        let mut lines = vec![format!(
            "{} of {} rows{more} are done (completed shards: {}); {} rows have not been started",
            state.rows_done,
            state.rows_known,
            state.shards_done,
            state.uncut_rows()
        )];
        if let Some(row) = state.failing {
            lines.push(format!("row {row} failed: the job stops once the rows before it are done"));
        }
        let waiting = state.queued_count() + state.quarantined_count();
        if waiting > 0 {
            lines.push(format!("shards waiting to be retried: {waiting}"));
        }
        let paused = || {
            state.shards().filter_map(|shard| match shard.state {
                ShardState::Paused { until } => Some((shard, until.saturating_sub(self.context.now))),
                _ => None,
            })
        };
        for (shard, left_ms) in paused().take(ATTEMPTS_EXPLAINED_MAX) {
            let (id, deaths) = (shard.id, shard.deaths);
            lines.push(format!("shard {id} will be retried in {left_ms} ms (failed attempts: {deaths})"));
        }
        if paused().count() > ATTEMPTS_EXPLAINED_MAX {
            lines.push(format!("other shards with a delayed retry: {}", paused().count() - ATTEMPTS_EXPLAINED_MAX));
        }
        for shard in state.quarantined() {
            let (id, deaths, max) = (shard.id, shard.deaths, self.context.config.settings.attempts_max);
            lines.push(format!("shard {id} failed {deaths} of {max} attempts and waits to run alone on a worker"));
        }
        let unconfirmed = state.shards().filter(|shard| shard.state == ShardState::Unconfirmed).count();
        if unconfirmed > 0 {
            lines.push(format!("shards waiting for a second worker to verify their results: {unconfirmed}"));
        }
        if state.is_disputed {
            lines
                .push("two workers returned different results for a shard: the job waits for a third to decide".into());
        }
        lines.push(placement::explain(self.context.config.settings.placement, state, &self.workers, &self.attempts));
        lines.extend(self.explain_group(job));
        lines.extend(self.explain_fitness());
        let mut running: Vec<&Attempt> = state
            .shards()
            .flat_map(|shard| shard.state.attempts())
            .filter_map(|attempt| self.attempts.get(attempt))
            .collect();
        running.sort_by_key(|attempt| (attempt.granted_at, attempt.lease.attempt));
        for attempt in running.iter().take(ATTEMPTS_EXPLAINED_MAX) {
            lines.push(self.explain_attempt(attempt));
        }
        if running.len() > ATTEMPTS_EXPLAINED_MAX {
            lines.push(format!("other running attempts: {}", running.len() - ATTEMPTS_EXPLAINED_MAX));
        }
        if state.plan.is_paused {
            return lines;
        }
        let has_rows = state.rows_known > state.cursor || state.queued_count() > 0;
        if has_rows && state.window != u64::MAX && !state.is_ready() {
            lines.push(format!(
                "the client reads results more slowly than they are computed: the job waits at row {}",
                state.window
            ));
        }
        if !state.rows_final && !state.is_ready() {
            lines.push("waiting for more input".to_owned());
        }
        if state.is_ready() {
            lines.extend(self.explain_order(state));
            lines.push(self.explain_workers());
        }
        lines
    }

    /// Describes the jobs and groups that are scheduled before a ready job. Reveals only the number of other groups.
    fn explain_order(&self, state: &Job) -> Vec<String> {
        let ahead = self.groups.ahead_of(state.group, state.plan.priority);
        let mut lines = Vec::new();
        if !ahead.jobs.is_empty() {
            lines.push(format!("jobs with a higher priority run first: {}", name_jobs(&ahead.jobs, ahead.jobs.len())));
        }
        if ahead.equals > 0 {
            lines.push(format!(
                "other jobs of priority {} that share the workers with this one: {}",
                state.plan.priority, ahead.equals
            ));
        }
        if ahead.groups > 0 {
            lines.push(format!(
                "namespaces that run first because they have used less of their share: {}",
                ahead.groups
            ));
        }
        lines
    }

    /// Explains the limits of a job's group, and how long the job has to wait for them.
    fn explain_group(&self, job: JobId) -> Vec<String> {
        let Some(state) = self.jobs.get(job) else { return Vec::new() };
        let (name, weight) = (&state.plan.group, self.groups.weight(state.group));
        let share = format!("workers are shared between namespaces by weight: namespace {name} has weight {weight}");
        let Some(rows_per_s) = self.groups.rows_per_s(state.group) else { return vec![share] };
        let rate = match self.groups.waits_until(state.group) {
            Some(at) => format!(
                "namespace {name} has reached its quota of {rows_per_s} rows per second: the job waits for {} ms",
                at.saturating_sub(self.context.now)
            ),
            None => format!("all jobs of namespace {name} share a quota of {rows_per_s} rows per second"),
        };
        vec![share, rate]
    }

    /// Describes the open breakers and host pressure that exclude workers.
    fn explain_fitness(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let breakers = || self.workers.iter().map(|(_, worker)| self.workers.breaker(worker));
        let open = breakers().filter(|breaker| breaker.is_open()).count();
        let tried = breakers().filter(|breaker| breaker.is_half_open()).count();
        if open + tried > 0 {
            lines.push(format!(
                "workers quarantined after {} consecutive failures: {open}; on probation: {tried}",
                self.context.config.settings.breaker_failures
            ));
        }
        let strained = self.workers.iter().filter(|(_, worker)| worker.strained).count();
        if strained > 0 {
            let is_ignored = self.workers.is_strain_ignored();
            let rule =
                if is_ignored { "they are used because no other is available" } else { "they get no new shards" };
            lines.push(format!("workers on overloaded hosts: {strained}; {rule}"));
        }
        lines
    }

    fn explain_attempt(&self, attempt: &Attempt) -> String {
        let kind = if attempt.speculative { "speculative attempt" } else { "attempt" };
        let age_ms: Millis = self.context.now - attempt.granted_at;
        let (shard, id) = (attempt.lease.shard, attempt.lease.attempt);
        let worker =
            self.workers.get(attempt.worker).map_or("a disconnected worker", |worker| worker.facts.node.as_str());
        let progress = match attempt.progress {
            Some(rows) => format!("{rows} rows done"),
            None if attempt.accepted => "accepted".to_owned(),
            None => "not accepted yet".to_owned(),
        };
        format!("shard {shard} has been on {worker} for {age_ms} ms ({kind} {id}, {progress})")
    }

    fn explain_workers(&self) -> String {
        if self.workers.len() == 0 {
            return NO_WORKER.to_owned();
        }
        let count = |is: fn(&Worker) -> bool| self.workers.iter().filter(|(_, worker)| is(worker)).count();
        let conditions = [
            (count(|worker| !worker.has_free_credit()), "busy"),
            (count(|worker| worker.draining), "draining"),
            (count(|worker| worker.suspect), "unresponsive"),
            (count(|worker| worker.backoff_until.is_some()), "backing off after rejecting a shard"),
            (count(|worker| worker.exclusive.is_some()), "reserved for a failing shard"),
        ];
        let conditions =
            conditions.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}"));
        format!(
            "the remaining rows are waiting for a free worker (workers: {} connected{})",
            self.workers.len(),
            conditions.collect::<String>()
        )
    }
}
