//! Applies one change to many jobs in one request.

use super::MasterService;
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection, JobSelector};
use quipu_api::service::{Code, JobQuery, JobState, ServiceError};
use quipu_master_jobs::errors::{store_error, unknown_job};
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::index::PausedBy;
use quipu_master_store::reads::Reads;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of jobs changed in one commit, which bounds how long other commands wait.
const COMMIT_JOBS_MAX: usize = 5_000;
/// How long a request waits for the ends of cancelled jobs to be recorded.
const ENDED_WITHIN: Duration = Duration::from_secs(30);
/// How often that request checks whether a job's end needs a worker.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The number of jobs read from the index while holding its lock.
const INDEX_CHUNK: usize = 4_096;

/// For each job, whether it was changed, or the error that prevented the change.
type Outcomes = Vec<(JobId, Result<bool, ServiceError>)>;

impl MasterService {
    pub(super) async fn change_selected(
        &self,
        selection: JobSelection,
        change: JobChange,
    ) -> Result<ChangedJobs, ServiceError> {
        let named: BTreeSet<JobId> = selection.jobs.iter().filter_map(JobSelector::named).collect();
        let select = move |service: &Self| Ok(service.select(&selection, change));
        let (jobs, mut answer) = self.on_blocking_thread(select).await?;
        for jobs in jobs.chunks(COMMIT_JOBS_MAX) {
            let outcomes = match change {
                JobChange::Cancel => {
                    answer.changed += self.end_jobs(jobs).await?;
                    continue;
                }
                JobChange::Forget => self.forget_jobs(jobs.to_vec()).await?,
                JobChange::Pause => self.set_terms(jobs, Some(true), None).await?,
                JobChange::Resume => self.set_terms(jobs, Some(false), None).await?,
                JobChange::Prioritise(priority) => self.set_terms(jobs, None, Some(priority)).await?,
            };
            for (job, outcome) in outcomes {
                match outcome {
                    Ok(is_changed) => answer.changed += u64::from(is_changed),
                    Err(error) if named.contains(&job) => answer.refuse(job, error),
                    // The job's state has changed since it was selected.
                    Err(_) => {}
                }
            }
        }
        Ok(answer)
    }

    /// Pauses or resumes jobs, or gives them another priority.
    async fn set_terms(
        &self,
        jobs: &[JobId],
        paused: Option<bool>,
        priority: Option<i8>,
    ) -> Result<Outcomes, ServiceError> {
        let commands = jobs.iter().map(|&job| Command::ChangeJob { job, paused, priority }).collect();
        let outcomes = self.store().decide(commands).await.map_err(store_error)?;
        self.notify_dispatcher();
        let outcome = |(&job, outcome): (&JobId, CommandOutcome)| {
            let is_changed = match outcome {
                CommandOutcome::Done => Ok(true),
                CommandOutcome::Ignored => Ok(false),
                CommandOutcome::Ended => Err(ServiceError::new(Code::JobEnded, format!("job {job} has ended"))),
                _ => Err(unknown_job(job)),
            };
            (job, is_changed)
        };
        Ok(jobs.iter().zip(outcomes).map(outcome).collect())
    }

    /// Pauses or resumes a namespace, or the whole queue.
    pub(super) async fn pause(&self, namespace: Option<Namespace>, paused: bool) -> Result<(), ServiceError> {
        // Serialise pausing and resuming, so that the index ends up with the state that was recorded last.
        let _one = self.jobs.pausing.lock().await;
        let command = Command::PauseQueue { namespace, paused };
        self.store().decide(vec![command]).await.map_err(store_error)?;
        self.on_blocking_thread(|service| {
            let (namespaces, is_all) = service.store().pauses().map_err(store_error)?;
            service.jobs.index(|index| index.pause(namespaces, is_all));
            Ok(())
        })
        .await?;
        self.notify_dispatcher();
        Ok(())
    }

    fn notify_dispatcher(&self) {
        // A dispatcher that is still starting reads the index itself.
        if let Some(dispatcher) = &*self.dispatcher.borrow() {
            dispatcher.jobs_changed();
        }
    }

    /// Returns the selected jobs without duplicates, newest first. If the head of the queue were cancelled first, the
    /// jobs behind it would be opened needlessly.
    fn select(&self, selection: &JobSelection, change: JobChange) -> (Vec<JobId>, ChangedJobs) {
        let JobSelection { jobs, states, labels, name, namespace, schedule } = selection.clone();
        let named = JobQuery { states, labels, name, namespace, schedule, ..JobQuery::default() };
        let mut others = named.clone();
        if others.states.is_empty() {
            others.states = JobState::ALL.into_iter().filter(|state| change.suits(*state)).collect();
        }
        let (mut found, mut answer) = (Vec::new(), ChangedJobs::default());
        for selector in jobs {
            match selector {
                JobSelector::One(number) => {
                    let job = JobId(number);
                    let known = self.jobs.index(|index| Some((index.namespace_of(job)?, index.state(job)?)));
                    match known.filter(|(own, _)| named.namespace.as_ref().is_none_or(|wanted| wanted == own)) {
                        Some((_, state)) => found.extend(self.fits(&named, job, state).then_some(job)),
                        None => answer.refuse(job, unknown_job(job)),
                    }
                }
                JobSelector::Range(first, last) => {
                    let after = first.checked_sub(1).map(JobId);
                    self.find(&JobQuery { after, ..others.clone() }, JobId(last), usize::MAX, &mut found);
                }
                JobSelector::Last(count) => {
                    let newest = JobQuery { newest_first: true, ..others.clone() };
                    self.find(&newest, JobId(0), count as usize, &mut found);
                }
                JobSelector::All => self.find(&others, JobId(u64::MAX), usize::MAX, &mut found),
            }
        }
        found.sort_unstable_by(|a, b| b.cmp(a));
        found.dedup();
        answer.selected = found.len() as u64 + answer.refused_total;
        (found, answer)
    }

    /// Appends to `found` at most `most` jobs that match a query, stopping after `last` in the query's order.
    fn find(&self, query: &JobQuery, last: JobId, most: usize, found: &mut Vec<JobId>) {
        let (mut after, end) = (query.after, found.len().saturating_add(most));
        let is_behind = |job: JobId| if query.newest_first { job < last } else { job > last };
        loop {
            let chunk: Vec<(JobId, JobState)> = self.jobs.index(|index| {
                index.after(after, query.newest_first, query.namespace.as_ref()).take(INDEX_CHUNK).collect()
            });
            let Some(&(reached, _)) = chunk.last() else { return };
            after = Some(reached);
            for (job, state) in chunk {
                if is_behind(job) || found.len() == end {
                    return;
                }
                if self.fits(query, job, state) {
                    found.push(job);
                }
            }
        }
    }

    /// Returns whether a job matches a query, apart from its namespace. Reads the job's record only if the index cannot
    /// decide.
    fn fits(&self, query: &JobQuery, job: JobId, recorded: JobState) -> bool {
        let has = |state| query.states.is_empty() || query.states.contains(&state);
        // The index lists running jobs as queued, because `Running` is not a stored state.
        let is_decisive = recorded != JobState::Queued || has(JobState::Queued) == has(JobState::Running);
        let needs_record = query.name.is_some() || !query.labels.is_empty() || query.schedule.is_some();
        if is_decisive && (!has(recorded) || !needs_record) {
            return has(recorded);
        }
        // The job may have been removed since the index was read.
        self.view(job).is_ok_and(|view| query.fits(&view))
    }

    /// Cancels jobs, and waits until their ends are recorded and published. Returns the number cancelled.
    ///
    /// If a job's end needs a worker and there is none, waits only until the cancellation is recorded.
    pub(super) async fn end_jobs(&self, jobs: &[JobId]) -> Result<u64, ServiceError> {
        let mut restarts = self.dispatcher.clone();
        restarts.mark_unchanged();
        let open: Vec<JobId> = jobs.iter().copied().filter(|job| !self.jobs.is_over(*job)).collect();
        if open.is_empty() {
            return Ok(0);
        }
        if let Some(failure) = self.store().failure() {
            // The store has failed, so the jobs' ends could not be recorded.
            return Err(store_error(failure));
        }
        self.dispatcher()?.cancel(open.clone())?;
        let ended = async {
            for job in &open {
                self.until_stopped(*job).await;
            }
        };
        tokio::select! {
            () = ended => {}
            _ = restarts.changed() => {
                let message = "the master's dispatcher restarted before all jobs had ended";
                return Err(ServiceError::new(Code::Restarting, message).retry_after(1));
            }
            () = tokio::time::sleep(ENDED_WITHIN) => {
                let message = "the jobs are being cancelled, but have not ended yet; `quipu job explain` says why";
                return Err(self.store().failure().map_or_else(|| ServiceError::new(Code::StoreBusy, message), store_error));
            }
        }
        let is_cancelled = |job: &&JobId| {
            self.jobs.index(|index| index.state(**job) == Some(JobState::Cancelled) || index.awaits_commit_check(**job))
        };
        Ok(open.iter().filter(is_cancelled).count() as u64)
    }

    async fn until_stopped(&self, job: JobId) {
        let lacks_worker = || self.jobs.index(|index| index.awaits_commit_check(job)) && !self.nodes.has_worker();
        // Check before creating a notifier as well as after: in a large batch, most jobs have already ended.
        while !self.jobs.is_over(job) && !lacks_worker() {
            let notifier = self.jobs.notifier(job);
            let notified = notifier.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if self.jobs.is_over(job) {
                return;
            }
            let _ = tokio::time::timeout(END_CHECK_INTERVAL, notified).await;
        }
    }

    /// Removes ended jobs with one commit.
    pub(super) async fn forget_jobs(&self, jobs: Vec<JobId>) -> Result<Outcomes, ServiceError> {
        let commands = jobs.iter().map(|&job| Command::Forget { job }).collect();
        let outcomes = self.store().decide(commands).await.map_err(store_error)?;
        self.on_blocking_thread(move |service| {
            let outcome = |(job, outcome): (JobId, CommandOutcome)| {
                let forgotten = match outcome {
                    CommandOutcome::Done => {
                        service.opener.remove_results(job);
                        Ok(true)
                    }
                    CommandOutcome::NotEnded => {
                        service.view(job).and_then(|view| Err(super::queue::not_ended(job, view.state)))
                    }
                    _ => Err(unknown_job(job)),
                };
                (job, forgotten)
            };
            Ok(jobs.into_iter().zip(outcomes).map(outcome).collect())
        })
        .await
    }
}

/// Returns the message that explains why a job is paused, and how to resume it.
pub(super) fn explain_pause(job: JobId, by: &PausedBy) -> String {
    match by {
        PausedBy::Job => format!("the job is paused: resume it with `quipu job resume {job}`"),
        PausedBy::Namespace(namespace) => {
            format!("the job's namespace is paused: resume it with `quipu queue resume --namespace {namespace}`")
        }
        PausedBy::Queue => "the queue is paused: resume it with `quipu queue resume`".to_owned(),
    }
}
