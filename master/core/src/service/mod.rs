//! The master's implementation of [`JobService`], which in-process clients and the HTTP API call.

mod backup;
mod changes;
mod detail;
mod masters;
mod schedules;

pub use masters::MasterGroup;

pub use schedules::unknown_schedule;

use crate::dispatcher::DispatcherHandle;
use crate::dispatcher::spans::commit;
use crate::errors::{no_uploads, store_error, unknown_job};
use crate::jobs::admission::Admission;
use crate::jobs::entry::{JobEntry, JobTable};
use crate::jobs::opening::{JobOpener, JobOrigin};
use crate::jobs::planning::CheckedJob;
use crate::jobs::view::{view_of, view_with_progress};
use crate::scaling::Autoscaler;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use quipu_api::detail::{AttemptList, ClusterView, JobDetail, JobTally, NodeAttempt, ShardMap};
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated};
use quipu_api::library::{FunctionView, NewFunctions};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection};
use quipu_api::service::{
    Code, JobQuery, JobService, JobState, JobView, MasterChange, MasterView, NO_WORKER, NamespaceStorage, NodeView,
    ScheduleChange, ScheduleView, ServiceError, SubmitRequest, Upload,
};
use quipu_api::workbook::{WorkbookRequest, WorkbookTables};
use quipu_calc::budget::Charge;
use quipu_calc::workbook::BookPlan;
use quipu_master_access::tokens::TokenTable;
use quipu_master_cluster::joined_workers::JoinedWorkers;
use quipu_master_cluster::nodes::NodeTable;
use quipu_master_cluster::rivals::Rival;
use quipu_master_eval::{EvalEngine, Payer};
use quipu_master_results::log::{ResultLog, in_pieces};
use quipu_master_store::Store;
use quipu_master_store::blobs::Blob;
use quipu_master_store::command::CommandOutcome;
use quipu_master_store::index::{Index, Opener};
use quipu_master_store::keys::{is_of_another_version, is_of_older_client};
use quipu_master_store::memory::{HeldKind, charged_bytes};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::ResultHead;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::tasks;
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};
use quipu_scheduler::{JOBS_NAMED_MAX, name_jobs};
use quipu_spec::access::{
    Caller, IssuedJoinToken, IssuedToken, JoinTokenView, Namespace, NewJoinToken, NewToken, TokenView,
};
use quipu_spec::ids::{JobId, NodeId, ScheduleId, TokenId};
use quipu_spec::job::{AxisValues, Draw, FunctionSet, JobKind, JobSpec, ScheduleSpec, TableInput};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The minimum interval between the updates sent to a watcher.
const WATCH_PERIOD: Duration = Duration::from_millis(100);
/// How often a watcher checks the progress of the totals that its job waits for.
const TOTALS_WATCH_PERIOD: Duration = Duration::from_millis(500);
/// The maximum number of parts (formulas, variables, values) in a request that is checked on the runtime's thread.
/// Larger requests are checked on a blocking thread.
const PREPARED_AT_ONCE_MAX: usize = 32;
/// The bytes of a function definition that count as one part, since they take about as long to check.
const DEFINED_AT_ONCE: usize = 256;
/// Memory of a spec, as a multiple of its JSON: it is parsed, and may be compiled.
const SPEC_FACTOR: u64 = 6;
/// The number of ids read from the index at a time while jobs are listed.
const LIST_CHUNK: usize = 256;

/// The master's service for clients. Cheap to clone.
#[derive(Clone)]
pub struct MasterService {
    pub dispatcher: watch::Receiver<Option<DispatcherHandle>>,
    pub jobs: Arc<JobTable>,
    pub nodes: Arc<NodeTable>,
    pub opener: JobOpener,
    pub tokens: Arc<TokenTable>,
    /// The workers that joined with a token; `None` if the master has no link.
    pub joined: Option<Arc<JoinedWorkers>>,
    /// The masters that share the job log, if it is replicated.
    pub masters: Option<Arc<dyn MasterGroup>>,
    pub eval: Arc<EvalEngine>,
    pub scaler: Arc<Autoscaler>,
}

quipu_spec::impl_send_sync!(MasterService { dispatcher, jobs, nodes, opener, tokens, joined, masters, eval, scaler });

impl MasterService {
    fn dispatcher(&self) -> Result<DispatcherHandle, ServiceError> {
        self.dispatcher
            .borrow()
            .clone()
            .ok_or_else(|| ServiceError::new(Code::Starting, "the master is starting").retry_after(1))
    }

    fn store(&self) -> &Arc<Store> {
        &self.opener.store
    }

    fn payer(&self, caller: &Caller) -> Payer<'_> {
        Payer { token: caller.token, tokens: &self.tokens }
    }

    fn admission(&self) -> Arc<Admission> {
        self.opener.admission.get()
    }

    /// Returns the view of a job, whether it is served or not.
    pub fn view(&self, job: JobId) -> Result<JobView, ServiceError> {
        if let Some(entry) = self.jobs.get(job) {
            return Ok(entry.view());
        }
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        let paused = self.jobs.index(|index| index.paused_by(job)).is_some();
        let view = if record.state.is_final() {
            view_of(job, &record)
        } else {
            view_with_progress(job, &record, &self.store().progress(job).map_err(store_error)?)
        };
        let progress = if view.state == JobState::Succeeded { None } else { self.staged_progress(job) };
        Ok(JobView { paused, progress, ..view })
    }

    pub fn spec(&self, job: JobId) -> Result<JobSpec, ServiceError> {
        match self.jobs.get(job) {
            Some(entry) => Ok((*entry.admitted.spec).clone()),
            None => self.opener.spec(job),
        }
    }

    /// Reserves memory for a job's spec, until the charge is dropped.
    fn charge_spec(&self, job: JobId) -> Result<Charge, ServiceError> {
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        self.charge_specs(Some(&record.fixed.namespace), record.fixed.spec_bytes)
    }

    /// Reserves memory for specs with `bytes` bytes of JSON.
    fn charge_specs(&self, namespace: Option<&Namespace>, bytes: u64) -> Result<Charge, ServiceError> {
        let charged = self.opener.ledger.memory().charge(HeldKind::Bodies, namespace, bytes * SPEC_FACTOR);
        charged.map_err(|over| {
            let message = format!("no memory to read {bytes} bytes of specs: {over}");
            ServiceError::new(Code::BodyMemory, message).retry_after(1)
        })
    }

    /// Submits one job, and returns its view just after acceptance.
    async fn accept_one(&self, request: SubmitRequest, origin: JobOrigin) -> Result<JobView, ServiceError> {
        let answer = self.accept(vec![request], origin).await?.pop();
        let (job, spec) = answer.unwrap_or_else(|| Err(undecided()))?;
        let own = Arc::clone(&spec);
        // Warnings are not stored, so the spec that an idempotency key or the cache compares stays as it was sent.
        let view = move |service: &Self| Ok(JobView { warnings: service.review(&own).1, ..service.view(job)? });
        let view = self.on_blocking_thread(view).await;
        // The job is accepted, even if it can't be read now or has been forgotten since.
        Ok(view.unwrap_or_else(|_| JobView::queued(job, &spec, unix_ms())))
    }

    /// Runs `work` on a blocking thread, so that reading several records or compiling a formula delays no other
    /// request.
    async fn on_blocking_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let service = self.clone();
        let done = tasks::spawn_blocking(move || work(&service)).await;
        done.unwrap_or_else(|panic| {
            Err(ServiceError::new(Code::Panic, format!("the request hit an internal error: {panic}")))
        })
    }

    /// Submits jobs with a single commit. Returns the id and spec of each accepted job, or its error.
    async fn accept(
        &self,
        requests: Vec<SubmitRequest>,
        origin: JobOrigin,
    ) -> Result<Vec<Result<(JobId, Arc<JobSpec>), ServiceError>>, ServiceError> {
        self.opener.ledger.disk().check()?;
        self.store().check_room().map_err(store_error)?;
        let fetch = self.opener.fetch_uploads(requests.iter().map(|request| &request.spec));
        if let Some(fetch) = fetch {
            fetch.await?;
        }
        let mut more = BTreeMap::new();
        for request in &requests {
            *more.entry(request.spec.queue.namespace.clone()).or_default() += 1;
        }
        // All jobs come from one request, and so have the same token.
        let token = requests.first().and_then(|request| request.token);
        let _arriving = self.jobs.make_room(&self.admission(), token.map_or(Opener::Cluster, Opener::Token), more)?;
        let parent = requests.iter().find_map(|request| request.traceparent.as_deref()?.parse().ok());
        let mut admission = TraceSpan::begin("admit job", SpanKind::Internal, parent);
        let trace = parent.or(admission.context());
        let opener = self.opener.clone();
        let count = requests.len();
        let parts = requests.iter().map(|request| parts(&request.spec)).sum::<usize>();
        let reads_files =
            requests.iter().any(|request| request.spec.reads_shared_file() || request.spec.is_unresolved());
        // The functions of a namespace may be far larger than the specs that call them.
        let library = Arc::clone(&self.admission().library);
        let has_functions = requests.iter().any(|request| library.has_own(&request.spec.queue.namespace));
        let prepare = move || -> (Vec<_>, Vec<Charge>) {
            let mut memory = Vec::new();
            let each = requests.into_iter().map(|mut request| {
                memory.extend(opener.charge_functions(&request.spec)?);
                request.traceparent = request.traceparent.or_else(|| trace.map(|trace| trace.to_string()));
                opener.submission(request, origin)
            });
            (each.collect(), memory)
        };
        let (prepared, _memory) = if parts <= PREPARED_AT_ONCE_MAX && !reads_files && !has_functions {
            prepare()
        } else {
            tasks::spawn_blocking(prepare)
                .await
                .map_err(|panic| ServiceError::new(Code::Undecided, format!("check the jobs: {panic}")))?
        };
        let mut commands = Vec::with_capacity(count);
        let checked: Vec<Result<CheckedJob, ServiceError>> = prepared
            .into_iter()
            .map(|prepared| {
                let (command, checked) = prepared?;
                commands.push(command);
                Ok(checked)
            })
            .collect();
        admission.set_number("quipu.jobs.count", count as u64);
        if commands.is_empty()
            && let Some(Err(refused)) = checked.first()
        {
            admission.fail(&refused.code, &refused.message);
        }
        drop(admission);
        let outcomes = if commands.is_empty() {
            Vec::new()
        } else {
            let _commit = commit(commands.len(), trace);
            self.store().decide(commands).await.map_err(store_error)?
        };
        let (mut outcomes, mut is_submitted) = (outcomes.into_iter(), false);
        let mut answers: Vec<_> = checked
            .into_iter()
            .map(|checked| {
                let CheckedJob { spec, admitted, .. } = checked?;
                let outcome = outcomes.next().ok_or_else(undecided)?;
                if let CommandOutcome::Accepted(job) = outcome {
                    tracing::debug!(job_id = %job, "job accepted");
                    if let Some(admitted) = admitted {
                        self.jobs.keep_admitted(job, Box::new(admitted));
                    }
                    is_submitted = true;
                }
                Ok((outcome, spec))
            })
            .collect();
        if is_submitted && let Some(dispatcher) = &*self.dispatcher.borrow() {
            dispatcher.jobs_submitted();
        }
        let is_reused = |answer: &Result<_, ServiceError>| matches!(answer, Ok((CommandOutcome::KeyReused(_), _)));
        if origin == JobOrigin::Client && answers.iter().any(is_reused) {
            let recognise = move |service: &Self| {
                answers.iter_mut().flatten().for_each(|(outcome, spec)| service.recognise(outcome, spec));
                Ok(answers)
            };
            answers = self.on_blocking_thread(recognise).await?;
        }
        let with_job = |(outcome, spec)| Ok((accepted(outcome)?, spec));
        Ok(answers.into_iter().map(|answer| answer.and_then(with_job)).collect())
    }

    /// Turns `KeyReused` into `Known` if a master of another version accepted the same spec under that key, or an older
    /// client submitted the same command. Reads the store.
    fn recognise(&self, outcome: &mut CommandOutcome, spec: &JobSpec) {
        let CommandOutcome::KeyReused(id) = *outcome else { return };
        let Ok(Some(record)) = self.store().job(JobId(id)) else { return };
        let (bytes, read) = (record.fixed.spec_bytes, || self.store().spec(JobId(id)).ok().flatten());
        if is_of_another_version(spec, bytes, read)
            || (record.fixed.retry_of.is_none() && is_of_older_client(spec, bytes, read))
        {
            *outcome = CommandOutcome::Known(id);
        }
    }

    /// Returns the jobs that match a query. Reads the index in chunks.
    fn list(&self, query: &JobQuery) -> Result<Vec<JobView>, ServiceError> {
        let (mut found, mut after) = (Vec::new(), query.after);
        let dependents = query.dependents_of.map(|job| self.dependents(job, query.namespace.as_ref())).transpose()?;
        // Running is not a durable state: the index has such a job as queued.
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

    /// Waits until the progress of a job that is not served has changed.
    async fn until_totals_advance(&self, job: JobId) {
        let before = self.staged_progress(job);
        while self.staged_progress(job) == before {
            tokio::time::sleep(TOTALS_WATCH_PERIOD).await;
        }
    }

    /// Waits until a job is served or has ended. Returns its entry, if it has one.
    async fn until_served(&self, job: JobId) -> Result<Option<Arc<JobEntry>>, ServiceError> {
        loop {
            let notifier = self.jobs.notifier(job);
            let notified = notifier.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if let Some(entry) = self.jobs.get(job) {
                return Ok(Some(entry));
            }
            if self.view(job)?.state.is_final() {
                return Ok(None);
            }
            notified.await;
        }
    }
}

/// Returns the size of a spec in parts, which determines how long it takes to check.
fn parts(spec: &JobSpec) -> usize {
    let of_kind = match &spec.kind {
        JobKind::Eval { formulas } => formulas.len(),
        JobKind::Map { schema, .. } => schema.columns.len(),
        JobKind::Sweep { axes, .. } => axes.iter().map(|axis| listed(&axis.values)).sum(),
        JobKind::Sample { draws, correlations, .. } => draws.len() + correlations.len(),
    };
    // Definitions count by length, because WebAssembly modules are compiled.
    let defined = spec.symbols.definitions.iter().map(|definition| definition.len() / DEFINED_AT_ONCE).sum::<usize>();
    let looked_up = spec.lookups.values().map(|lookup| lookup.table.schema.columns.len()).sum::<usize>();
    let added = looked_up + spec.aggregates.len() + spec.by.len() + spec.all_draws().flat_map(Draw::formulas).count();
    let keys = spec.sort.len() + spec.order_by.len() + spec.unique.as_ref().map_or(0, Vec::len);
    let added = added + keys + spec.drop.len() + spec.rename.len();
    of_kind + added + spec.bindings.len() + spec.set.len() + spec.lets.len() + spec.select.len() + defined
}

fn listed(values: &AxisValues) -> usize {
    if let AxisValues::List(values) = values { values.len() } else { 1 }
}

fn accepted(outcome: CommandOutcome) -> Result<JobId, ServiceError> {
    match outcome {
        CommandOutcome::Accepted(job) => Ok(job),
        CommandOutcome::Known(id) => Ok(JobId(id)),
        CommandOutcome::KeyReused(id) => Err(ServiceError::new(
            Code::IdempotencyKeyReused,
            format!("this idempotency key was used for job {id} with another body; choose a new key"),
        )),
        CommandOutcome::Unknown => Err(ServiceError::new(
            Code::UnknownDependency,
            "a job that this one depends on does not exist; `quipu job list` lists the jobs",
        )),
        CommandOutcome::TooManyDependents(job) => Err(ServiceError::new(
            Code::TooManyDependents,
            format!("too many jobs wait for job {job} already (limits.dependents_max)"),
        )),
        CommandOutcome::Hopeless(job) => Err(ServiceError::new(
            Code::DependencyFailed,
            format!(
                "the job waits for job {job}, which did not succeed; try both again: quipu job retry --with-dependents \
                 {job}"
            ),
        )),
        outcome @ (CommandOutcome::Done
        | CommandOutcome::Leading(_)
        | CommandOutcome::Scheduled(_)
        | CommandOutcome::TokenAdded(_)
        | CommandOutcome::Joined { .. }
        | CommandOutcome::NodeTaken
        | CommandOutcome::TooManyWorkers
        | CommandOutcome::Ignored
        | CommandOutcome::Stale
        | CommandOutcome::NotEnded
        | CommandOutcome::Ended) => Err(ServiceError::new(Code::Store, format!("the store answered {outcome:?}"))),
    }
}

/// Runs `work` to completion even if the client disconnects, because the steps after a commit must not be skipped.
async fn to_its_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, ServiceError>> + Send + 'static,
) -> Result<T, ServiceError> {
    let done = tasks::spawn(work).await;
    done.unwrap_or_else(|panic| {
        Err(ServiceError::new(Code::Panic, format!("the request hit an internal error: {panic}")))
    })
}

fn undecided() -> ServiceError {
    ServiceError::new(Code::Undecided, "the store gave no answer")
}

#[async_trait]
impl JobService for MasterService {
    fn ready(&self) -> Result<(), ServiceError> {
        self.opener.ledger.disk().check()?;
        if let Some(trouble) = self.store().failure() {
            return Err(store_error(trouble));
        }
        if !self.nodes.rivals().is_empty() && !self.nodes.has_worker() {
            // This endpoint is unauthenticated, so the message names no node.
            let message = "it has no worker, and the cluster has another master with a separate store";
            return Err(ServiceError::new(Code::NotReady, message));
        }
        self.dispatcher().map(drop)
    }

    fn warnings(&self) -> Vec<String> {
        let masters = self.masters.iter().flat_map(|members| members.views()).filter_map(|master| master.warning());
        self.nodes.rivals().iter().map(Rival::warning).chain(masters).collect()
    }

    async fn evaluate_with_notes(&self, caller: &Caller, mut request: EvalRequest) -> Result<Evaluated, ServiceError> {
        self.admission().complete(&request.namespace, &mut request.symbols, request.subject.formulas());
        self.eval.evaluate(self.payer(caller), request).await
    }

    async fn check(&self, caller: &Caller, mut request: CheckRequest) -> Result<CheckAnswer, ServiceError> {
        let formula = [request.formula.as_str()].into_iter();
        self.admission().complete(&request.namespace, &mut request.symbols, formula);
        self.eval.check(self.payer(caller), request).await
    }

    async fn plan_workbook(
        &self,
        caller: &Caller,
        request: WorkbookRequest,
    ) -> Result<(BookPlan, WorkbookTables), ServiceError> {
        let (admission, namespace) = (self.admission(), request.namespace.clone());
        let owner = namespace.clone();
        let plan = move || {
            request.plan_with(
                &admission.limits.formula,
                None,
                |book| book.complete(|symbols, formulas| admission.complete(&namespace, symbols, formulas)),
                |book, tables| quipu_plan::open_shared_tables(book, tables, &admission.table_access(&namespace)),
            )
        };
        self.eval.once(self.payer(caller), &owner, plan).await
    }

    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError> {
        let service = self.clone();
        to_its_end(async move { service.accept_one(request, JobOrigin::Client).await }).await
    }

    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError> {
        let service = self.clone();
        let answers = to_its_end(async move { service.accept(requests, JobOrigin::Client).await }).await?;
        Ok(answers.into_iter().map(|answer| answer.map(|(job, _)| job)).collect())
    }

    async fn verify(
        &self,
        job: JobId,
        permille: Option<u32>,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let refuse = |message| Err(ServiceError::new(Code::NotVerifiable, message));
        if !self.store().is_durable() {
            return refuse("an embedded cluster keeps no results to compare with".into());
        }
        if permille.is_some_and(|permille| !(1..=1_000).contains(&permille)) {
            return Err(ServiceError::new(Code::BadVerify, "permille is a number from 1 to 1000"));
        }
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        if record.state != JobState::Succeeded {
            return refuse(format!(
                "job {job} is {}; only a job that has succeeded can be verified",
                record.state.name()
            ));
        }
        if record.recheck().is_some() {
            return refuse(format!("job {job} is a verification itself"));
        }
        let _memory = self.charge_spec(job)?;
        let mut spec = self.on_blocking_thread(move |service| service.spec(job)).await?;
        spec.name = Some(format!("verification of job {job}"));
        (spec.queue.not_before_ms, spec.queue.after, spec.queue.verify_permille) = (None, Vec::new(), 0);
        // The webhook was already notified of the job, and its host may no longer be allowed.
        spec.queue.notify = None;
        // A verification only compares the files of its shards, and commits nothing.
        spec.commit = None;
        let request = SubmitRequest { spec, traceparent: None, idempotency_key, token: None };
        let (service, origin) = (self.clone(), JobOrigin::Recheck { job, permille });
        to_its_end(async move { service.accept_one(request, origin).await }).await
    }

    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError> {
        let view = self.view(job)?;
        if !view.state.is_final() {
            return Err(not_ended(job, view.state));
        }
        let record = self.store().job(job).map_err(store_error)?;
        if let Some(again) = record.and_then(|record| record.recheck()) {
            return self.verify(again.job, again.permille, idempotency_key).await;
        }
        let _memory = self.charge_spec(job)?;
        let checked = move |service: &Self| {
            let is_stored = service.store().is_durable();
            let spec = if is_stored { service.opener.submitted_spec(job)? } else { service.spec(job)? };
            service.opener.check_totals(&spec).map(|()| spec)
        };
        let mut spec = self.on_blocking_thread(checked).await?;
        spec.queue.not_before_ms = None;
        if let (Some(sink), Some(commit)) = (&mut spec.sink, &mut spec.commit) {
            // All retries of a failed job keep the identity of its run, so that they add its rows once.
            if std::mem::take(&mut commit.by_client) || view.state == JobState::Succeeded {
                sink.run.clear();
            }
        }
        self.jobs.index(|index| index.move_to_last_tries(&mut spec.queue.after));
        let snapshot = snapshot_warning(job, &spec);
        let request = SubmitRequest { spec, traceparent: view.traceparent, idempotency_key, token: None };
        let service = self.clone();
        let mut again = to_its_end(async move { service.accept_one(request, JobOrigin::Retry(job)).await }).await?;
        again.warnings.extend(snapshot);
        Ok(JobView { retry_of: Some(job), ..again })
    }

    async fn forget(&self, job: JobId) -> Result<(), ServiceError> {
        let service = self.clone();
        let forgotten = to_its_end(async move { service.forget_jobs(vec![job]).await }).await?;
        forgotten.into_iter().try_for_each(|(_, outcome)| outcome.map(drop))
    }

    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        let view = self.view(job)?;
        let paused = self.jobs.index(|index| index.paused_by(job)).map(|by| changes::explain_pause(job, &by));
        let mut lines = Vec::from_iter(paused);
        if view.state == JobState::Waiting
            && let Some(totals) = self.jobs.index(|index| index.awaited_totals(job))
        {
            // The job of the totals is paused and resumed with this one.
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

    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError> {
        Ok(self.attempts_on(&node))
    }

    async fn cancel(&self, job: JobId) -> Result<(), ServiceError> {
        self.view(job)?;
        let service = self.clone();
        to_its_end(async move { service.end_jobs(&[job]).await.map(drop) }).await
    }

    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError> {
        let service = self.clone();
        to_its_end(async move { service.change_selected(selection, change).await }).await
    }

    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError> {
        let (service, namespace) = (self.clone(), namespace.cloned());
        to_its_end(async move { service.pause(namespace, paused).await }).await
    }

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
        let first = self.view(job)?;
        let begin = Watching { service: self.clone(), job, first: Some(first), entry: None, ended: false };
        Ok(stream::unfold(begin, |mut watching| async move {
            let view = watching.next().await?;
            Some((view, watching))
        })
        .boxed())
    }

    async fn results(&self, job: JobId) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        self.results_from(job, 0).await
    }

    async fn results_from(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let view = self.view(job)?;
        if let Some(entry) = self.jobs.get(job) {
            return entry.results.read_from(offset);
        }
        if view.state.is_final() {
            return self.on_blocking_thread(move |service| service.ended_results(job, offset)).await;
        }
        let service = self.clone();
        let rows = stream::once(async move {
            match service.until_served(job).await? {
                Some(entry) => entry.results.read_from(offset),
                None => service.on_blocking_thread(move |service| service.ended_results(job, offset)).await,
            }
        });
        Ok(rows.try_flatten().boxed())
    }

    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.opener.ledger.disk().check()?;
        let uploads = self.opener.uploads.as_ref().ok_or_else(no_uploads)?;
        let upload = match digest {
            // Jobs may read an unfinished upload only on a single master, since the others get no part of it before its
            // end.
            Some(digest) => uploads.receive_announced(namespace, digest, !self.store().is_shared(), bytes).await?,
            None => uploads.receive(namespace, bytes).await?,
        };
        if let Some(replicas) = self.store().replicas() {
            replicas.replicate(Blob::Upload { digest: upload.digest.clone(), owner: namespace.clone() }).await?;
        }
        Ok(upload)
    }

    async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        self.stream_backup().await
    }

    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError> {
        Ok(self.nodes.all())
    }

    async fn cluster(&self) -> Result<ClusterView, ServiceError> {
        Ok(self.cluster_view())
    }

    async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.dispatcher()?.drain(node).await
    }

    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.nodes.forget(&node)
    }

    async fn add_schedule(
        &self,
        spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError> {
        if let Some(fetch) = self.opener.fetch_uploads([&spec.job]) {
            fetch.await?;
        }
        let service = self.clone();
        to_its_end(async move { schedules::add(&service, spec, idempotency_key).await }).await
    }

    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError> {
        schedules::all(self, namespace).await
    }

    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError> {
        schedules::one(self, schedule).await
    }

    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError> {
        if let Some(fetch) = self.opener.fetch_uploads([&spec.job]) {
            fetch.await?;
        }
        let service = self.clone();
        to_its_end(async move { schedules::edit(&service, schedule, spec).await }).await
    }

    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let ScheduleSpec { job: mut spec, after, .. } = schedules::one(self, schedule).await?.spec;
        let unfinished = move |service: &Self| service.opener.unfinished_runs_of(&after, &service.jobs);
        spec.queue.after = self.on_blocking_thread(unfinished).await?;
        let request = SubmitRequest { spec, traceparent: None, idempotency_key, token: None };
        let (service, origin) = (self.clone(), JobOrigin::Schedule { schedule, due_ms: None });
        let job = to_its_end(async move { service.accept_one(request, origin).await }).await?;
        Ok(JobView { schedule: Some(schedule), ..job })
    }

    async fn change_schedule(
        &self,
        schedule: ScheduleId,
        change: ScheduleChange,
    ) -> Result<ScheduleView, ServiceError> {
        let service = self.clone();
        to_its_end(async move { schedules::change(&service, schedule, change).await }).await
    }

    async fn add_functions(&self, caller: &Caller, functions: NewFunctions) -> Result<Vec<FunctionView>, ServiceError> {
        let (service, caller) = (self.clone(), caller.clone());
        let permit = self.admission().library.permits.take(Some(&functions.namespace)).await;
        let add = async move {
            let _permit = permit;
            let admission = service.admission();
            admission.library.add(service.store(), &admission.limits, &caller, functions).await
        };
        to_its_end(add).await
    }

    async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        Ok(self.admission().library.all(namespace))
    }

    async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        Ok(self.admission().storage_of(&namespace.cloned().unwrap_or_default()))
    }

    async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError> {
        let (service, namespace, name) = (self.clone(), namespace.clone(), name.to_owned());
        let permit = self.admission().library.permits.take(Some(&namespace)).await;
        let remove = async move {
            let _permit = permit;
            let admission = service.admission();
            admission.library.remove(service.store(), &admission.limits, &namespace, &name).await
        };
        to_its_end(remove).await
    }

    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError> {
        self.tokens.issue(self.store(), token).await
    }

    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError> {
        Ok(self.tokens.all())
    }

    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError> {
        self.tokens.revoke(self.store(), token).await
    }

    async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        self.joined_workers()?.issue(token).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        self.joined_workers().map_or(Ok(Vec::new()), |workers| workers.tokens())
    }

    fn function_set(&self, namespace: &Namespace) -> FunctionSet {
        self.admission().function_set(namespace)
    }

    async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        if bounds.min.zip(bounds.max).is_some_and(|(min, max)| min > max) {
            return Err(ServiceError::new(Code::BadQuery, "`min` must be at most `max`"));
        }
        let deposed = || ServiceError::new(Code::NoLeader, "this master is no longer the leader").retry_after(1);
        self.scaler.view(bounds).ok_or_else(deposed)
    }

    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        match &self.masters {
            Some(members) => {
                let mut views = members.views();
                if let Some(leader) = views.iter_mut().find(|master| master.leader && master.trouble.is_none()) {
                    leader.trouble = self.nodes.rivals().first().map(Rival::warning);
                }
                Ok(views)
            }
            None => Ok(Vec::new()),
        }
    }

    async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError> {
        let Some(members) = self.masters.clone() else {
            return Err(ServiceError::new(
                Code::MastersStay,
                "this cluster has a single master, whose job log is not replicated",
            ));
        };
        to_its_end(async move { members.change(&master, change).await }).await
    }

    async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError> {
        let service = self.clone();
        to_its_end(async move { service.joined_workers()?.revoke(&node).await }).await
    }
}

impl MasterService {
    fn joined_workers(&self) -> Result<&JoinedWorkers, ServiceError> {
        let none =
            || ServiceError::new(Code::NoJoining, "an embedded cluster takes no further workers; give --cluster");
        self.joined.as_deref().ok_or_else(none)
    }

    /// Streams the results of a job that is no longer served.
    fn ended_results(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        let (namespace, bytes) = (Some(&record.fixed.namespace), self.opener.ledger.document_bytes(job));
        // A document is read whole. One that is larger than the budget is read alone.
        let budget = self.opener.ledger.memory().budget(HeldKind::Bodies, namespace);
        let charge = budget.charge(bytes.min(budget.max())).map_err(|over| {
            let message = format!("no memory to read {bytes} bytes of results: {over}");
            ServiceError::new(Code::BodyMemory, message).retry_after(1)
        })?;
        let Some(head) = self.store().result(job).map_err(store_error)? else {
            let error = record.error.map_or_else(|| unknown_job(job), Into::into);
            return Ok(stream::iter([Err(error)]).boxed());
        };
        if let Some(blob) = self.opener.lost_outputs(job)?.first() {
            // A concurrent `forget` also removes the files, so report an unknown job first.
            return self.view(job).and(Err(blob.lost()));
        }
        let disk = self.opener.disk_results(job, &record.fixed.namespace).ok_or_else(|| unknown_job(job))?;
        let read = |head| Arc::new(ResultLog::ended(disk, head).map_err(store_error)?).read_from(offset);
        match head {
            // Split the document into chunks, because the server would charge a large buffer a second time.
            ResultHead::Document(document) if bytes > 0 => {
                let whole = read(ResultHead::Document(charged_bytes(document, charge)))?;
                Ok(whole.flat_map(|piece| stream::iter(in_pieces(piece))).boxed())
            }
            head => read(head),
        }
    }

    /// Explains why a job that is not served is in its state.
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
                // Reveal no jobs of other namespaces.
                let (ahead, first) = self.jobs.index(|index| index.ahead_of(view.id, JOBS_NAMED_MAX));
                let named = if ahead > 0 { format!(": {}", name_jobs(&first, ahead)) } else { String::new() };
                vec![format!(
                    "waiting in the queue (limits.jobs_active_max); jobs ahead of it in this namespace: {ahead}{named}"
                )]
            }
            JobState::Succeeded | JobState::Failed | JobState::Cancelled => {
                let mut lines = vec![format!("the job has ended: {}", view.state.name())];
                lines.extend(view.error.iter().map(|error| format!("{} ({})", error.message, error.code)));
                lines
            }
        }
    }
}

/// Returns a warning if a retry of `job`, which was submitted as `spec`, does not see new files or changed lookups.
fn snapshot_warning(job: JobId, spec: &JobSpec) -> Option<String> {
    let has_file_list = matches!(spec.kind, JobKind::Map { input: TableInput::Dataset(_), .. });
    let kept = match (has_file_list, spec.lookups.is_empty()) {
        _ if spec.sources.is_some() => return None,
        (false, true) => return None,
        (false, false) => "lookups",
        (true, true) => "list of files",
        (true, false) => "list of files and the lookups",
    };
    Some(format!(
        "job {job} is a snapshot, so its retry keeps the {kept} of the first run; for current data, repeat the command, or \
         use `quipu submit` with --shared"
    ))
}

/// The state of a stream of a job's views. The job has an entry only while it is served.
struct Watching {
    service: MasterService,
    job: JobId,
    first: Option<JobView>,
    entry: Option<(Arc<JobEntry>, watch::Receiver<JobView>)>,
    ended: bool,
}

impl Watching {
    async fn next(&mut self) -> Option<JobView> {
        if self.ended {
            return None;
        }
        let view = match self.first.take() {
            Some(view) => view,
            None => self.change().await?,
        };
        self.ended = view.state.is_final();
        Some(view)
    }

    async fn change(&mut self) -> Option<JobView> {
        loop {
            let Some((entry, changes)) = &mut self.entry else {
                let served = tokio::select! {
                    served = self.service.until_served(self.job) => served.ok()?,
                    () = self.service.until_totals_advance(self.job) => None,
                };
                match served {
                    Some(entry) => {
                        let changes = entry.subscribe();
                        self.entry = Some((Arc::clone(&entry), changes));
                        return Some(entry.view());
                    }
                    None => return self.service.view(self.job).ok(),
                }
            };
            // A retry replaces the job's entry.
            let waits_again = entry.view().state == JobState::Scheduled;
            if waits_again {
                self.entry = None;
                continue;
            }
            changes.changed().await.ok()?;
            if !changes.borrow().state.is_final() {
                tokio::time::sleep(WATCH_PERIOD).await;
            }
            let view = entry.timed(changes.borrow_and_update().clone());
            return Some(view);
        }
    }
}

fn not_ended(job: JobId, state: JobState) -> ServiceError {
    let message = format!("job {job} is {}; cancel it first, or wait for its end", state.name());
    ServiceError::new(Code::JobNotEnded, message)
}
