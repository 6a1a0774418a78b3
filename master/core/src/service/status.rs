//! The master's service for the state and progress of jobs.

use super::watching::WatchState;
use super::{MasterService, changes};
use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt};
use quipu_api::detail::{AttemptList, JobDetail, JobTally, ShardMap};
use quipu_api::service::{Code, JobQuery, JobState, JobView, NO_WORKER, ServiceError, StatusService};
use quipu_master_jobs::errors::{store_error, unknown_job};
use quipu_master_store::index::Index;
use quipu_master_store::reads::Reads;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::tasks;
use quipu_scheduler::{JOBS_NAMED_MAX, name_jobs};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::collections::BTreeSet;

/// The number of ids read from the index at a time while jobs are listed.
const LIST_CHUNK: usize = 256;

#[async_trait]
impl StatusService for MasterService {
    async fn job(&self, job: JobId) -> Result<JobView, ServiceError> {
        self.view(job)
    }

    async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError> {
        let service = self.clone();
        let listed = tasks::spawn_blocking(move || service.list(&query)).await;
        listed.unwrap_or_else(|panic| Err(ServiceError::new(Code::List, format!("list the jobs: {panic}"))))
    }

    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError> {
        Ok(self.tally(namespace))
    }

    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError> {
        let begin = WatchState::new(self.clone(), job, self.view(job)?);
        Ok(stream::unfold(begin, |mut watching| async move {
            let view = watching.next().await?;
            Some((view, watching))
        })
        .boxed())
    }

    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        let view = self.view(job)?;
        let paused = self.jobs.index(|index| index.paused_by(job)).map(|by| changes::explain_pause(job, &by));
        if let (false, Some(failure)) = (view.state.is_final(), self.store().failure()) {
            return Ok(vec![failure.to_string()]);
        }
        if self.jobs.index(|index| index.awaits_commit_check(job)) {
            return self.dispatcher()?.explain(job).await;
        }
        let mut lines = Vec::from_iter(paused);
        if view.state == JobState::Waiting
            && let Some(totals) = self.jobs.index(|index| index.awaited_totals(job))
        {
            // The helper job that computes the totals is paused and resumed together with this job.
            if !lines.is_empty() {
                lines.push("its totals are not computed yet".to_owned());
                return Ok(lines);
            }
            lines.push(format!("workers are computing its totals, as job {totals}"));
            lines.extend(self.explain(totals).await.unwrap_or_default());
            return Ok(lines);
        }
        if self.jobs.get(job).is_some() && !view.state.is_final() {
            lines.extend(self.dispatcher()?.explain(job).await?);
            return Ok(lines);
        }
        lines.extend(self.explain_unserved(&view));
        if matches!(view.state, JobState::Waiting | JobState::Queued | JobState::Running) && !self.nodes.has_worker() {
            lines.push(NO_WORKER.to_owned());
        }
        Ok(lines)
    }

    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError> {
        let _memory = self.charge_spec(job)?;
        let view = self.job(job).await?;
        self.on_blocking_thread(move |service| service.detail_of(&view)).await
    }

    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError> {
        let _memory = self.charge_spec(job)?;
        self.on_blocking_thread(move |service| service.shard_map(job)).await
    }

    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError> {
        self.attempts_of(job)
    }
}

impl MasterService {
    /// Returns the jobs that match a query. Reads the index in chunks.
    fn list(&self, query: &JobQuery) -> Result<Vec<JobView>, ServiceError> {
        let (mut found, mut after) = (Vec::new(), query.after);
        let dependents = query.dependents_of.map(|job| self.dependents(job, query.namespace.as_ref())).transpose()?;
        // The index lists running jobs as queued, because `Running` is not a stored state.
        let may_be = |state: JobState| {
            query.states.is_empty()
                || query.states.contains(&state)
                || (state == JobState::Queued && query.states.contains(&JobState::Running))
        };
        loop {
            let chunk: Vec<JobId> = self.jobs.index(|index| {
                let ids = index
                    .after(after, query.newest_first, query.namespace.as_ref())
                    .filter(|(job, state)| may_be(*state) && dependents.as_ref().is_none_or(|jobs| jobs.contains(job)));
                ids.map(|(job, _)| job).take(LIST_CHUNK.max(query.limit)).collect()
            });
            let Some(last) = chunk.last() else { return Ok(found) };
            after = Some(*last);
            for job in chunk {
                // The job may have been removed since the index was read.
                let Ok(view) = self.view(job) else { continue };
                if query.fits(&view) {
                    found.push(view);
                    if found.len() >= query.limit {
                        return Ok(found);
                    }
                }
            }
        }
    }

    /// Returns the direct and indirect dependents of `job`, each as its last retry. Reads the records of all later jobs
    /// that have dependencies.
    fn dependents(&self, job: JobId, namespace: Option<&Namespace>) -> Result<BTreeSet<JobId>, ServiceError> {
        if self
            .jobs
            .index(|index| index.namespace_of(job))
            .is_none_or(|own| namespace.is_some_and(|asked| *asked != own))
        {
            return Err(unknown_job(job));
        }
        let (first, later) = self.jobs.index(|index| (index.first_try(job), index.waiters_after(job)));
        let (mut families, mut found) = (BTreeSet::from([first]), BTreeSet::new());
        for (first, job) in later {
            let Some(record) = self.store().job(job).map_err(store_error)? else { continue };
            let waited = |index: &mut Index| {
                record.fixed.after.iter().any(|other| families.contains(&index.first_try(other.job)))
            };
            if self.jobs.index(waited) {
                families.insert(first);
                found.insert(job);
            }
        }
        Ok(found)
    }

    /// Explains why an inactive job is in its current state.
    fn explain_unserved(&self, view: &JobView) -> Vec<String> {
        match view.state {
            JobState::Scheduled => {
                let at_ms = view.not_before_ms.unwrap_or_default();
                let in_ms = at_ms.saturating_sub(unix_ms());
                let mut lines = vec![format!("scheduled to start in {}.{:03} s", in_ms / 1000, in_ms % 1000)];
                lines.extend(
                    view.error
                        .iter()
                        .map(|error| format!("the job will be retried after this error: {}", error.message)),
                );
                lines
            }
            JobState::Waiting => view
                .after
                .iter()
                .filter_map(|other| Some((other, self.view(other.job).ok()?)))
                .filter(|(_, other)| !other.state.is_final())
                .map(|(dependency, other)| {
                    format!("waiting for job {}, which is {}", dependency.job, other.state.name())
                })
                .collect(),
            JobState::Queued | JobState::Running => {
                if let Some((name, jobs)) = self.jobs.index(|index| index.held_by(view.id)) {
                    return vec![format!(
                        "waiting for the concurrency limit {name} (at most {jobs} running in this namespace)"
                    )];
                }
                if let Some(storage) = self.jobs.index(|index| index.parked_for(view.id)) {
                    return vec![format!(
                        "waiting for storage: its tables are in {storage:.300}, and the master is still opening those of \
                         earlier jobs; check the master's mounts and object stores"
                    )];
                }
                if self.jobs.index(|index| index.is_active(view.id)) {
                    let Some((storage, waited)) = self.jobs.storage_calls.openings().remove(&view.id) else {
                        return vec!["the master is starting the job".to_owned()];
                    };
                    let seconds = waited.as_secs();
                    return vec![format!("the master has been opening its tables in {storage:.300} for {seconds} s")];
                }
                let active_max = self.admission().limits.jobs_active_max;
                let has_capacity = self.jobs.index(|index| index.has_capacity(active_max));
                let limit = if has_capacity { "" } else { " (limits.jobs_active_max)" };
                // Reveal no jobs of other namespaces.
                let (ahead, first) = self.jobs.index(|index| index.ahead_of(view.id, JOBS_NAMED_MAX));
                let named = if ahead > 0 { format!(": {}", name_jobs(&first, ahead)) } else { String::new() };
                vec![format!("waiting in the queue{limit}; jobs ahead of it in this namespace: {ahead}{named}")]
            }
            JobState::Succeeded | JobState::Failed | JobState::Cancelled => {
                let mut lines = vec![format!("the job has ended: {}", view.state.name())];
                lines.extend(view.error.iter().map(|error| format!("{} ({})", error.message, error.code)));
                lines
            }
        }
    }
}
