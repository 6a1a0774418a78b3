//! Checks submitted jobs, and commits them to the job log.

use super::MasterService;
use crate::dispatcher::spans::commit;
use quipu_api::service::{Code, JobState, JobView, ServiceError, SubmitRequest};
use quipu_calc::budget::Charge;
use quipu_master_jobs::errors::store_error;
use quipu_master_jobs::planning::CheckedJob;
use quipu_master_jobs::submission::JobOrigin;
use quipu_master_store::command::CommandOutcome;
use quipu_master_store::index::Opener;
use quipu_master_store::keys::{is_from_another_version, is_from_older_client};
use quipu_master_store::reads::Reads;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::tasks;
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};
use quipu_spec::ids::JobId;
use quipu_spec::job::{AxisValues, Draw, JobKind, JobSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of parts (formulas, variables, values) in a request that is checked on the runtime's thread.
/// Larger requests are checked on a blocking thread.
const PREPARED_AT_ONCE_MAX: usize = 32;

/// The number of bytes of a function definition that take about as long to check as one part of a spec (see `parts`).
const DEFINED_AT_ONCE: usize = 256;

impl MasterService {
    /// Submits one job, and returns its view just after acceptance.
    pub(super) async fn accept_one(&self, request: SubmitRequest, origin: JobOrigin) -> Result<JobView, ServiceError> {
        let answer = self.accept(vec![request], origin).await?.pop();
        let (job, spec) = answer.unwrap_or_else(|| Err(undecided()))?;
        let own = Arc::clone(&spec);
        // Warnings are not stored, so the spec that an idempotency key or the cache compares stays as it was sent.
        let view = move |service: &Self| Ok(JobView { warnings: service.review(&own).1, ..service.view(job)? });
        let view = self.on_blocking_thread(view).await;
        // The job is accepted, even if it can't be read now or has been forgotten since.
        Ok(view.unwrap_or_else(|_| JobView::queued(job, &spec, unix_ms())))
    }

    /// Submits jobs with a single commit. Returns the id and spec of each accepted job, or its error.
    pub(super) async fn accept(
        &self,
        requests: Vec<SubmitRequest>,
        origin: JobOrigin,
    ) -> Result<Vec<Result<(JobId, Arc<JobSpec>), ServiceError>>, ServiceError> {
        self.opener.ledger.disk().check()?;
        self.store().check_capacity().map_err(store_error)?;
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
        let _arriving =
            self.jobs.reserve_capacity(&self.admission(), token.map_or(Opener::Cluster, Opener::Token), more)?;
        let parent = requests.iter().find_map(|request| request.traceparent.as_deref()?.parse().ok());
        let mut admission = TraceSpan::begin("admit job", SpanKind::Internal, parent);
        let trace = parent.or(admission.context());
        let opener = self.opener.clone();
        let count = requests.len();
        let parts = requests.iter().map(|request| parts(&request.spec)).sum::<usize>();
        let reads = |spec: &JobSpec| spec.reads_shared_file() || spec.is_unresolved() || !spec.listings.is_empty();
        let reads_files = requests.iter().any(|request| reads(&request.spec));
        // The functions of a namespace may be far larger than the specs that call them.
        let library = Arc::clone(&self.admission().library);
        let has_functions = requests.iter().any(|request| library.has_own(&request.spec.queue.namespace));
        let specs = requests.iter().map(|request| &request.spec);
        let permit = match opener.storage_name(specs.filter(|spec| origin.may_open_tables(spec))) {
            Some(storage) => Some(self.jobs.storage_calls.begin_submission(storage).await),
            None => None,
        };
        let prepare = move || -> (Vec<_>, Vec<Charge>) {
            let _permit = permit;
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
                let recognise = |(outcome, spec): (_, Arc<JobSpec>)| Ok((service.recognise(outcome, &spec)?, spec));
                Ok(answers.into_iter().map(|answer| answer.and_then(recognise)).collect())
            };
            answers = self.on_blocking_thread(recognise).await?;
        }
        let with_job = |(outcome, spec)| Ok((accepted(outcome)?, spec));
        Ok(answers.into_iter().map(|answer| answer.and_then(with_job)).collect())
    }

    /// Turns `KeyReused` into `Known` if a master of another version accepted the same spec under that key, or an older
    /// client submitted the same command. Fails with a warning if a new key could write a dataset twice. Reads the store.
    fn recognise(&self, outcome: CommandOutcome, spec: &JobSpec) -> Result<CommandOutcome, ServiceError> {
        let CommandOutcome::KeyReused(id) = outcome else { return Ok(outcome) };
        let Ok(Some(record)) = self.store().job(JobId(id)) else { return Ok(outcome) };
        let (bytes, read) = (record.fixed.spec_bytes, || self.store().spec(JobId(id)).ok().flatten());
        if is_from_another_version(spec, bytes, read)
            || (record.fixed.retry_of.is_none() && is_from_older_client(spec, bytes, read))
        {
            return Ok(CommandOutcome::Known(id));
        }
        if !spec.worker_commits() {
            return Ok(outcome);
        }
        let earlier = match self.view(JobId(id)).map(|view| view.state) {
            Ok(JobState::Succeeded) => "any rows that it wrote are committed",
            Ok(state) if !state.is_final() => "it may still commit rows",
            _ => return Ok(outcome),
        };
        let message = format!(
            "this idempotency key was used for job {id} with another body; {earlier}, and a new key would apply this \
             job too"
        );
        Err(ServiceError::new(Code::IdempotencyKeyReused, message))
    }
}

/// Returns the number of parts (formulas, variables, values) in a spec, which determines how long it takes to check.
fn parts(spec: &JobSpec) -> usize {
    let in_kind = match &spec.kind {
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
    in_kind + added + spec.bindings.len() + spec.set.len() + spec.lets.len() + spec.select.len() + defined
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

fn undecided() -> ServiceError {
    ServiceError::new(Code::Undecided, "the store gave no answer")
}
