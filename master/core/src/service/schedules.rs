//! Recurring jobs. A schedule is a record in the store, and the commit that submits a run also advances that record, so
//! a crash cannot submit a run twice.

use super::{MasterService, run_to_completion};
use async_trait::async_trait;
use quipu_api::calendar::CronPattern;
use quipu_api::service::{
    Code, EndedRun, JobView, RefusedRun, ScheduleChange, ScheduleService, ScheduleView, ServiceError, SubmitRequest,
};
use quipu_calc::estimates::apply_quantile_default;
use quipu_calc::totals::bound_total;
use quipu_master_jobs::errors::store_error;
use quipu_master_jobs::opening::JobOpener;
use quipu_master_jobs::schedules::spec_of;
use quipu_master_jobs::submission::JobOrigin;
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::keys::{KeyOwner, is_from_another_version, scoped_key};
use quipu_master_store::ledger::{StorageReservation, StoredKind};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{RunEnd, ScheduleRecord, Table};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::spec_json::SpecJson;
use quipu_net::tasks;
use quipu_node::config::LimitsConfig;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::CommitMode;
use quipu_spec::error::ErrorKind;
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::{JobSpec, MissedRuns, ScheduleSpec};
use std::sync::Arc;

#[async_trait]
impl ScheduleService for MasterService {
    async fn add_schedule(
        &self,
        spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError> {
        if let Some(fetch) = self.opener.fetch_uploads([&spec.job]) {
            fetch.await?;
        }
        let service = self.clone();
        run_to_completion(async move { add(&service, spec, idempotency_key).await }).await
    }

    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError> {
        all(self, namespace).await
    }

    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError> {
        one(self, schedule).await
    }

    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError> {
        if let Some(fetch) = self.opener.fetch_uploads([&spec.job]) {
            fetch.await?;
        }
        let service = self.clone();
        run_to_completion(async move { edit(&service, schedule, spec).await }).await
    }

    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let ScheduleSpec { job: mut spec, after, .. } = one(self, schedule).await?.spec;
        let unfinished = move |service: &Self| service.opener.unfinished_runs_of(&after, &service.jobs);
        spec.queue.after = self.on_blocking_thread(unfinished).await?;
        let request = SubmitRequest { spec, traceparent: None, idempotency_key, token: None };
        let (service, origin) = (self.clone(), JobOrigin::Schedule { schedule, due_ms: None });
        let job = run_to_completion(async move { service.accept_one(request, origin).await }).await?;
        Ok(JobView { schedule: Some(schedule), ..job })
    }

    async fn change_schedule(
        &self,
        schedule: ScheduleId,
        change: ScheduleChange,
    ) -> Result<ScheduleView, ServiceError> {
        let service = self.clone();
        run_to_completion(async move { apply_change(&service, schedule, change).await }).await
    }
}

async fn add(
    service: &MasterService,
    spec: ScheduleSpec,
    idempotency_key: Option<String>,
) -> Result<ScheduleView, ServiceError> {
    let store = &service.opener.store;
    if !store.is_durable() {
        let message = "an embedded cluster ends with its command; a recurring job needs a master with --cluster";
        return Err(ServiceError::new(Code::NoSchedules, message));
    }
    service.opener.ledger.disk().check()?;
    let (json, spec) = checked(service, None, spec).await?;
    let digest = *blake3::Hasher::new().update(b"schedule").update(&json).finalize().as_bytes();
    let namespace = &spec.job.queue.namespace;
    let key = idempotency_key.map(|key| (scoped_key(KeyOwner::Schedule, namespace.as_str(), &key), digest));
    let is_known =
        || key.as_ref().is_some_and(|(key, _)| matches!(store.kv().get(Table::Keys, key.as_bytes()), Ok(Some(_))));
    let reservation = match reserve_schedule(service, namespace, json.len() as u64) {
        // A repeated request needs no reservation: the store returns the existing schedule.
        Err(_) if is_known() => StorageReservation::default(),
        reservation => reservation?,
    };
    let command = Command::AddSchedule { spec: json.into(), key };
    let outcome = store.decide(vec![command]).await.map_err(store_error)?;
    let is_the_same = |id| {
        let Ok(Some(record)) = store.schedule(ScheduleId(id)) else { return false };
        is_from_another_version(&spec, record.spec.len() as u64, || Some(record.spec))
    };
    let id = match outcome[..] {
        [CommandOutcome::Scheduled(id)] => {
            if let Some(charge) = reservation.written() {
                service.opener.ledger.schedule_added(id, namespace.clone(), charge);
            }
            id
        }
        [CommandOutcome::Known(id)] => ScheduleId(id),
        [CommandOutcome::KeyReused(id)] if is_the_same(id) => ScheduleId(id),
        [CommandOutcome::KeyReused(id)] => {
            let message =
                format!("this idempotency key was used for schedule {id} with another body; choose a new key");
            return Err(ServiceError::new(Code::IdempotencyKeyReused, message));
        }
        _ => return Err(ServiceError::new(Code::Store, format!("the store answered {outcome:?}"))),
    };
    one(service, id).await
}

/// Checks a schedule, and returns its JSON for the store. `id` is set if the schedule already exists. Blocks.
fn check(service: &MasterService, id: Option<ScheduleId>, spec: &ScheduleSpec) -> Result<Vec<u8>, ServiceError> {
    CronPattern::parse(&spec.cron, &spec.time_zone)
        .map_err(|cause| ServiceError::new(Code::BadCron, cause.to_string()))?;
    let mut spec = spec.clone();
    apply_quantile_default(&mut spec.job);
    spec.job.listings.clear();
    spec.job.sources.iter_mut().for_each(|sources| sources.is_resolved = false);
    check_job(&service.opener, &spec.job)?;
    check_earlier(&service.opener, id, &spec)?;
    if spec.job.sink.is_some() && !spec.job.worker_commits() {
        return Err(quipu_master_jobs::errors::repeated_sink());
    }
    if spec.job.commit.is_some_and(|commit| commit.mode == CommitMode::Create) {
        let message = "every run of a recurring job writes to the same dataset; give --append, --overwrite or \
                       --overwrite-partitions";
        return Err(ServiceError::new(Code::BadSchedule, message));
    }
    if spec.job.queue.not_before_ms.is_some() || !spec.job.queue.after.is_empty() {
        let message =
            "a recurring job runs on its cron pattern; it can wait for other schedules, but not for a time or a job";
        return Err(ServiceError::new(Code::BadSchedule, message));
    }
    if spec.missed_within_ms.is_some() && spec.missed == MissedRuns::Skip {
        let message = "missed_within_ms selects which missed runs are caught up, and so needs \"missed\":\"run\"";
        return Err(ServiceError::new(Code::BadSchedule, message));
    }
    spec.to_json()
        .map(String::into_bytes)
        .map_err(|cause| ServiceError::new(Code::BadSpec, format!("write the schedule: {cause}")))
}

/// Runs [`check`] on a blocking thread, once the storage of the schedule's tables has capacity.
async fn checked(
    service: &MasterService,
    id: Option<ScheduleId>,
    spec: ScheduleSpec,
) -> Result<(Vec<u8>, ScheduleSpec), ServiceError> {
    let permit = match service.opener.storage_name([&spec.job]) {
        Some(storage) => Some(service.jobs.storage_calls.begin_submission(storage).await),
        None => None,
    };
    let work = move |service: &MasterService| {
        let _permit = permit;
        Ok((check(service, id, &spec)?, spec))
    };
    service.on_blocking_thread(work).await
}

/// Checks the job of a schedule against the current files, or without them if they do not exist yet.
fn check_job(opener: &JobOpener, job: &JobSpec) -> Result<(), ServiceError> {
    let admission = opener.admission.get();
    if job.is_unresolved() {
        opener.check_new(&admission, &mut job.clone(), false)?;
    }
    match opener.check_new(&admission, &mut job.clone(), true) {
        Err(error) if !(job.is_unresolved() && error.kind == ErrorKind::NotFound) => return Err(error),
        _ => {}
    }
    if job.reads_shared_file()
        && let Some(total) = bound_total(job)
    {
        let message = format!("every run would use today's value of {total:.80}; remove it from the job's bindings");
        return Err(ServiceError::new(Code::BadSchedule, message));
    }
    opener.check_input(job)
}

/// Checks the schedules that a schedule depends on.
fn check_earlier(opener: &JobOpener, id: Option<ScheduleId>, spec: &ScheduleSpec) -> Result<(), ServiceError> {
    if spec.after.is_empty() {
        return Ok(());
    }
    opener.store.check_planning().map_err(store_error)?;
    // A run may also depend on the previous run, so one dependency must stay free for that.
    let limit = opener.admission.get().limits.dependencies_max;
    if spec.after.len() >= limit {
        let message = format!("a schedule waits for fewer than {limit} others (limits.dependencies_max)");
        return Err(ServiceError::new(Code::TooManyDependencies, message));
    }
    let known = opener.ledger.schedules(Some(&spec.job.queue.namespace));
    if let Some(unknown) = spec.after.iter().find(|other| !known.contains(other)) {
        return Err(unknown_schedule(*unknown));
    }
    if id.is_some_and(|id| spec.after.iter().any(|other| *other >= id)) {
        let message = "a schedule can wait only for schedules that were added before it";
        return Err(ServiceError::new(Code::BadSchedule, message));
    }
    Ok(())
}

/// Replaces a schedule's spec. A new pattern or time zone takes effect from now, so no earlier run counts as missed.
async fn edit(service: &MasterService, id: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError> {
    let before = one(service, id).await?.spec;
    if spec.job.queue.namespace != before.job.queue.namespace {
        let message = format!("schedule {id} stays in namespace {}; add another one", before.job.queue.namespace);
        return Err(ServiceError::new(Code::BadSchedule, message));
    }
    let (json, spec) = checked(service, Some(id), spec).await?;
    let namespace = &spec.job.queue.namespace;
    let reservation = reserve_bytes(service, namespace, json.len() as u64)?;
    let is_same_pattern = (&spec.cron, &spec.time_zone) == (&before.cron, &before.time_zone);
    let decided_ms = (!is_same_pattern).then(unix_ms);
    let command = Command::EditSchedule { schedule: id, spec: json.into(), decided_ms };
    match service.opener.store.decide(vec![command]).await.map_err(store_error)?[..] {
        [CommandOutcome::Done] => {
            if let Some(charge) = reservation.written() {
                service.opener.ledger.schedule_removed(id);
                service.opener.ledger.schedule_added(id, namespace.clone(), charge);
            }
            one(service, id).await
        }
        _ => Err(unknown_schedule(id)),
    }
}

/// Checks the limits on schedules, and reserves storage for one more in a namespace.
fn reserve_schedule(
    service: &MasterService,
    namespace: &Namespace,
    bytes: u64,
) -> Result<StorageReservation, ServiceError> {
    let ledger = &service.opener.ledger;
    let limits = &service.opener.admission.get().limits;
    let (own, own_max) = (ledger.schedules(Some(namespace)).len(), limits.namespace_schedules_max);
    if own >= own_max {
        let message = format!(
            "namespace {namespace} has {own} schedules, and the limit is {own_max} (limits.namespace_schedules_max)"
        );
        return Err(ServiceError::new(Code::TooManySchedules, message));
    }
    if ledger.schedules(None).len() >= limits.schedules_max {
        return Err(too_many(limits));
    }
    reserve_bytes(service, namespace, bytes)
}

fn too_many(limits: &LimitsConfig) -> ServiceError {
    let (count_max, bytes_max) = (limits.schedules_max, limits.schedule_bytes_max);
    let message = format!(
        "a limit on schedules is reached: {count_max} schedules (limits.schedules_max), or {bytes_max} bytes of their \
         specs (limits.schedule_bytes_max)"
    );
    ServiceError::new(Code::TooManySchedules, message)
}

fn reserve_bytes(
    service: &MasterService,
    namespace: &Namespace,
    bytes: u64,
) -> Result<StorageReservation, ServiceError> {
    let ledger = &service.opener.ledger;
    let limits = &service.opener.admission.get().limits;
    let stored: u64 = ledger.stored().iter().map(|(_, bytes)| bytes[StoredKind::Schedules as usize]).sum();
    if stored + bytes > limits.schedule_bytes_max {
        return Err(too_many(limits));
    }
    ledger.reserve(namespace, StoredKind::Schedules, bytes)
}

/// Reads schedules on a blocking thread, skipping those that were removed.
async fn read(service: &MasterService, ids: Vec<ScheduleId>) -> Result<Vec<ScheduleView>, ServiceError> {
    let store = Arc::clone(&service.opener.store);
    let read = move || {
        let found = ids.into_iter().filter_map(|id| match store.schedule(id) {
            Ok(record) => record.map(|record| view_of(id, &record)),
            Err(error) => Some(Err(store_error(error))),
        });
        found.collect()
    };
    let read = tasks::spawn_blocking(read).await;
    read.unwrap_or_else(|panic| Err(ServiceError::new(Code::Store, format!("read the schedules: {panic}"))))
}

async fn one(service: &MasterService, id: ScheduleId) -> Result<ScheduleView, ServiceError> {
    read(service, vec![id]).await?.pop().ok_or_else(|| unknown_schedule(id))
}

/// Returns the schedules of a namespace, or all. Reads no records of other namespaces.
async fn all(service: &MasterService, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError> {
    let ledger = &service.opener.ledger;
    let stored = ledger.stored();
    let seen = stored.iter().filter(|(owner, _)| namespace.is_none_or(|wanted| wanted == owner));
    let bytes = seen.map(|(_, bytes)| bytes[StoredKind::Schedules as usize]).sum();
    let _memory = service.charge_specs(namespace, bytes)?;
    read(service, ledger.schedules(namespace)).await
}

async fn apply_change(
    service: &MasterService,
    id: ScheduleId,
    change: ScheduleChange,
) -> Result<ScheduleView, ServiceError> {
    let before = one(service, id).await?;
    let command = Command::ChangeSchedule { schedule: id, change };
    let outcome = service.opener.store.decide(vec![command]).await.map_err(store_error)?;
    match (&outcome[..], change) {
        ([CommandOutcome::Done], ScheduleChange::Remove) => {
            service.opener.ledger.schedule_removed(id);
            Ok(before)
        }
        ([CommandOutcome::Done], _) => one(service, id).await,
        _ => Err(unknown_schedule(id)),
    }
}

fn view_of(id: ScheduleId, record: &ScheduleRecord) -> Result<ScheduleView, ServiceError> {
    let spec = spec_of(record)?;
    let pattern = CronPattern::parse(&spec.cron, &spec.time_zone).ok();
    let next_at_ms =
        if record.paused { None } else { pattern.and_then(|pattern| pattern.next_after(record.decided_at(unix_ms()))) };
    Ok(ScheduleView {
        id,
        spec,
        paused: record.paused,
        next_at_ms,
        last_at_ms: record.last_at_ms,
        last_job: record.last_job,
        runs: record.runs,
        missed: record.missed,
        refused: record.refused.clone().map(|(at_ms, error)| RefusedRun { at_ms, error: error.into() }),
        last_end: record.history.last_end.clone().map(|RunEnd { job, state, at_ms, error }| EndedRun {
            job,
            state,
            at_ms,
            error: error.map(Into::into),
        }),
        failures_in_a_row: record.history.failures_in_a_row,
    })
}

pub fn unknown_schedule(id: ScheduleId) -> ServiceError {
    let message = format!("there is no schedule {id}; `quipu schedule list` lists them");
    ServiceError::new(Code::UnknownSchedule, message)
}
