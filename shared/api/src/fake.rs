//! A scriptable in-memory [`JobService`] for tests of the HTTP server, the HTTP client and the commands.
//!
//! It runs no jobs: a test sets their views, supplies their result streams and injects errors.

use crate::detail::{AttemptList, ClusterView, JobDetail, JobTally, NodeAttempt, RunningJob, ShardMap, StateCounts};
use crate::eval::{CheckAnswer, CheckRequest, EvalRequest, EvalSubject, Outcome};
use crate::selection::{ChangedJobs, JobChange, JobSelection, JobSelector};
use crate::service::{
    Code, CodeText, ErrorKind, JobQuery, JobService, JobState, JobView, NodeState, NodeView, ScheduleChange,
    ScheduleView, ServiceError, SubmitRequest, Upload,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use quipu_calc::formula::{Definitions, Evaluator, Formula, Symbols};
use quipu_calc::render::EvalFailure;
use quipu_spec::access::{Caller, IssuedToken, Namespace, NewToken, TokenView};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::{JobId, NodeId, Role, ScheduleId, TokenId};
use quipu_spec::job::{Dependency, JobKind, JobSpec, ScheduleSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use tokio::sync::{Semaphore, watch};

/// Of a results stream.
pub type Pieces = BoxStream<'static, Result<Bytes, ServiceError>>;

/// Evaluates formulas in place of the fake's own way.
pub type Evaluate = Box<dyn Fn(EvalRequest) -> BoxFuture<'static, Result<Vec<Outcome>, ServiceError>> + Send + Sync>;

pub struct Fake {
    jobs: Mutex<Vec<watch::Sender<JobView>>>,
    /// Prepares each new job before it is visible; by default it runs and has one row.
    pub prepare: fn(&mut JobView),
    /// All submissions, including refused ones.
    pub asked: Mutex<Vec<SubmitRequest>>,
    pub requests: Mutex<Vec<SubmitRequest>>,
    pub drained: Mutex<Vec<NodeId>>,
    pub uploaded: Mutex<Vec<u8>>,
    /// The answer of every method while it is set.
    pub error: Mutex<Option<ServiceError>>,
    /// The answer of the next call of `results`.
    pub results: Mutex<Option<Pieces>>,
    /// A submission waits for a permit of it.
    pub gate: Semaphore,
    /// Number of submissions.
    pub submitting: AtomicUsize,
    /// The number of jobs of each batch.
    pub batches: Mutex<Vec<usize>>,
    /// So many further requests (submissions and reads of a job) are told to try again.
    pub busy: AtomicUsize,
    /// Whether a look at a job fails.
    pub jobs_unreadable: AtomicBool,
    /// The answer of `ready`.
    pub unready: Mutex<Option<ServiceError>>,
    pub schedules: Mutex<Vec<ScheduleView>>,
    pub tokens: Mutex<Vec<TokenView>>,
    /// The changes of jobs, such as `cancel 3`.
    pub done: watch::Sender<Vec<String>>,
    /// Whether a watch ends after the final state. By default it does not, because the server has to end it.
    pub watches_end: bool,
    pub attempts: Mutex<AttemptList>,
    /// How often the cluster was read.
    pub looks: AtomicUsize,
    /// Where a test has an engine for formulas at once.
    pub engine: OnceLock<Evaluate>,
    /// Who asked for formulas at once, and in which namespace.
    pub evaluated: Mutex<Vec<(Caller, Namespace)>>,
}

impl Default for Fake {
    fn default() -> Self {
        Self {
            jobs: Mutex::default(),
            prepare: |_| {},
            asked: Mutex::default(),
            requests: Mutex::default(),
            drained: Mutex::default(),
            uploaded: Mutex::default(),
            error: Mutex::default(),
            results: Mutex::default(),
            gate: Semaphore::new(1000),
            submitting: AtomicUsize::new(0),
            batches: Mutex::default(),
            busy: AtomicUsize::new(0),
            jobs_unreadable: AtomicBool::new(false),
            unready: Mutex::default(),
            schedules: Mutex::default(),
            tokens: Mutex::default(),
            done: watch::Sender::default(),
            watches_end: false,
            attempts: Mutex::default(),
            looks: AtomicUsize::new(0),
            engine: OnceLock::new(),
            evaluated: Mutex::default(),
        }
    }
}

/// An error whose message is made of its code, which need be none that there is.
pub fn error(kind: ErrorKind, code: &str) -> ServiceError {
    let message = format!("{code} happened");
    ServiceError { kind, code: CodeText::received(code), message, place: None, retry_after_s: None }
}

pub fn eval_spec() -> JobSpec {
    serde_json::from_str(r#"{"kind":{"eval":{"formulas":["1+2"]}}}"#).unwrap()
}

impl Fake {
    pub fn add(&self, spec: &JobSpec) -> JobId {
        let mut jobs = self.jobs.lock().unwrap();
        let id = JobId(jobs.len() as u64 + 1);
        let mut view = view(id, spec);
        (self.prepare)(&mut view);
        jobs.push(watch::Sender::new(view));
        id
    }

    pub fn change(&self, job: JobId, change: impl FnOnce(&mut JobView)) {
        self.jobs.lock().unwrap()[job.0 as usize - 1].send_modify(change);
    }

    /// Where a job stands, if it is there.
    pub fn state(&self, job: JobId) -> Option<JobState> {
        self.view_of(job).ok().map(|view| view.state)
    }

    /// How many watch a job.
    pub fn watchers(&self, job: JobId) -> usize {
        self.jobs.lock().unwrap()[job.0 as usize - 1].receiver_count()
    }

    fn note(&self, done: String) {
        self.done.send_modify(|all| all.push(done));
    }

    fn fail(&self) -> Result<(), ServiceError> {
        self.error.lock().unwrap().clone().map_or(Ok(()), Err)
    }

    fn refuse_while_busy(&self) -> Result<(), ServiceError> {
        let less = self.busy.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        match less {
            Ok(_) => Err(ServiceError { retry_after_s: Some(0), ..error(ErrorKind::Busy, "queue_full") }),
            Err(_) => Ok(()),
        }
    }

    fn ended(&self, job: JobId) -> Result<JobView, ServiceError> {
        let view = self.view_of(job)?;
        if view.state.is_final() { Ok(view) } else { Err(error(ErrorKind::Conflict, "not_ended")) }
    }

    fn view_of(&self, job: JobId) -> Result<JobView, ServiceError> {
        Ok(self.find(job)?.borrow().clone())
    }

    fn find(&self, job: JobId) -> Result<watch::Receiver<JobView>, ServiceError> {
        self.fail()?;
        let jobs = self.jobs.lock().unwrap();
        let index = usize::try_from(job.0).ok().and_then(|id| id.checked_sub(1));
        index
            .and_then(|i| jobs.get(i))
            .map(watch::Sender::subscribe)
            .ok_or_else(|| error(ErrorKind::NotFound, "no_such_job"))
    }
}

pub fn view(id: JobId, spec: &JobSpec) -> JobView {
    let queued = JobView::queued(id, spec, 1_700_000_000_000);
    JobView { state: JobState::Running, elapsed_ms: 5, rows_total: Some(1), ..queued }
}

pub fn node() -> NodeView {
    NodeView {
        id: NodeId::try_from("worker-1".to_owned()).unwrap(),
        role: Role::Worker,
        state: NodeState::Up,
        since_ms: 1_700_000_000_000,
        slots: 2,
        leased: 1,
        zone: "a".into(),
        version: "0.1.0".into(),
        gossip: Some("127.0.0.1:7701".into()),
        rows_per_s: 1.5e9,
        shards_done: 3,
        note: None,
        leader: false,
        breaker: Default::default(),
        cpu_pressure: Some(12),
        memory_pressure: Some(0),
        memory_available_bytes: Some(1 << 30),
    }
}

#[async_trait]
impl JobService for Fake {
    /// Formulas in a list, each with the variables of all.
    async fn evaluate(&self, caller: &Caller, mut request: EvalRequest) -> Result<Vec<Outcome>, ServiceError> {
        self.fail()?;
        self.evaluated.lock().unwrap().push((caller.clone(), request.namespace.clone()));
        if let Some(engine) = self.engine.get() {
            return engine(request).await;
        }
        request.declare();
        let EvalSubject::Many(evaluations) = &request.subject else { return Err(error(ErrorKind::TooLarge, "rows")) };
        let (bindings, limits) = (&request.variables.0, FormulaLimits::default());
        let symbols = Symbols::new(&[], bindings, &request.symbols);
        let value = |text: &str| {
            let definitions = Definitions::parse(&request.symbols.definitions, &limits, &[])?;
            let formula = Formula::parse_with(text, &limits, &definitions)?;
            formula.check(&symbols)?;
            Evaluator::new(&formula, &[], bindings, &limits).evaluate_once()
        };
        let outcomes = evaluations.iter().map(|one| value(&one.formula).map_err(|error| EvalFailure::from(&error)));
        Ok(outcomes.collect())
    }

    async fn check(&self, caller: &Caller, request: CheckRequest) -> Result<CheckAnswer, ServiceError> {
        self.fail()?;
        self.evaluated.lock().unwrap().push((caller.clone(), request.namespace.clone()));
        Ok(CheckAnswer::of(&request, &FormulaLimits::default()))
    }

    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError> {
        self.asked.lock().unwrap().push(request.clone());
        self.fail()?;
        self.refuse_while_busy()?;
        assert!(request.spec.name.as_deref() != Some("panic"), "told to panic");
        self.submitting.fetch_add(1, Ordering::Relaxed);
        let _permit = self.gate.acquire().await.unwrap();
        let mut requests = self.requests.lock().unwrap();
        let same = |r: &SubmitRequest| r.idempotency_key.is_some() && r.idempotency_key == request.idempotency_key;
        if let Some(index) = requests.iter().position(same) {
            let known = requests[index].spec == request.spec;
            let job = JobId(index as u64 + 1);
            return if known { self.view_of(job) } else { Err(error(ErrorKind::Conflict, "key_reused")) };
        }
        if let JobKind::Eval { formulas } = &request.spec.kind
            && formulas.is_empty()
        {
            return Err(error(ErrorKind::Invalid, "no_formula"));
        }
        let id = self.add(&request.spec);
        requests.push(request);
        self.view_of(id)
    }

    async fn cancel(&self, job: JobId) -> Result<(), ServiceError> {
        self.find(job)?;
        self.change(job, |view| view.state = JobState::Cancelled);
        self.note(format!("cancel {job}"));
        Ok(())
    }

    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError> {
        let JobSelection { jobs: selectors, states, labels, name, namespace, schedule } = selection;
        let filter = JobQuery { limit: usize::MAX, states, labels, name, schedule, ..JobQuery::default() };
        let mut views = self.jobs(filter.clone()).await?;
        views.retain(|view| namespace.as_ref().is_none_or(|wanted| view.namespace == *wanted));
        let suits = |view: &&JobView| !filter.states.is_empty() || change.suits(view.state);
        let suited: Vec<JobId> = views.iter().filter(suits).map(|view| view.id).collect();
        let mut answer = ChangedJobs::default();
        let mut jobs = BTreeSet::new();
        for selector in selectors {
            match selector {
                JobSelector::One(job) if self.find(JobId(job)).is_err() => {
                    answer.refuse(JobId(job), error(ErrorKind::NotFound, "no_such_job"));
                }
                JobSelector::One(job) => jobs.extend(views.iter().map(|view| view.id).find(|id| id.0 == job)),
                JobSelector::Range(first, last) => {
                    jobs.extend(suited.iter().filter(|job| (first..=last).contains(&job.0)));
                }
                JobSelector::Last(count) => jobs.extend(suited.iter().rev().take(count as usize)),
                JobSelector::All => jobs.extend(&suited),
            }
        }
        answer.selected = jobs.len() as u64 + answer.refused_total;
        for job in jobs {
            let changed = match change {
                JobChange::Cancel => self.cancel(job).await,
                JobChange::Forget => self.forget(job).await,
                JobChange::Pause | JobChange::Resume => {
                    self.change(job, |view| view.paused = change == JobChange::Pause);
                    self.note(format!("{} {job}", change.name()));
                    Ok(())
                }
                JobChange::Prioritise(priority) => {
                    self.change(job, |view| view.priority = priority);
                    self.note(format!("set {job} {priority}"));
                    Ok(())
                }
            };
            match changed {
                Ok(()) => answer.changed += 1,
                Err(error) => answer.refuse(job, error),
            }
        }
        Ok(answer)
    }

    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError> {
        self.fail()?;
        self.note(format!(
            "{} {}",
            if paused { "pause" } else { "resume" },
            namespace.map_or("queue", Namespace::as_str)
        ));
        Ok(())
    }

    async fn job(&self, job: JobId) -> Result<JobView, ServiceError> {
        self.refuse_while_busy()?;
        if self.jobs_unreadable.load(Ordering::Relaxed) {
            return Err(error(ErrorKind::Internal, "unreadable"));
        }
        self.view_of(job)
    }

    async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError> {
        self.fail()?;
        let mut views: Vec<_> = self.jobs.lock().unwrap().iter().map(|job| job.borrow().clone()).collect();
        if query.newest_first {
            views.reverse();
        }
        let fits = |view: &JobView| {
            let behind = query.after.is_none_or(|after| (view.id < after) == query.newest_first && view.id != after);
            behind
                && query.fits(view)
                && query.dependents_of.is_none_or(|job| view.after.iter().any(|other| other.job == job))
        };
        Ok(views.into_iter().filter(fits).take(query.limit).collect())
    }

    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError> {
        self.fail()?;
        let mut counts: BTreeMap<Namespace, StateCounts> = BTreeMap::new();
        for job in self.jobs.lock().unwrap().iter() {
            let view = job.borrow();
            *counts.entry(view.namespace.clone()).or_default().of(view.state) += 1;
        }
        counts.retain(|name, _| namespace.is_none_or(|wanted| wanted == name));
        Ok(JobTally::new(counts.into_iter().collect()))
    }

    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError> {
        let mut views = self.find(job)?;
        views.mark_changed();
        let ends = self.watches_end;
        let views = stream::unfold(Some(views), move |views| async move {
            let mut views = views?;
            views.changed().await.ok()?;
            let view = views.borrow_and_update().clone();
            let is_last = ends && view.state.is_final();
            Some((view, (!is_last).then_some(views)))
        });
        Ok(views.boxed())
    }

    async fn results(&self, job: JobId) -> Result<Pieces, ServiceError> {
        self.find(job)?;
        Ok(self.results.lock().unwrap().take().unwrap_or_else(|| stream::empty().boxed()))
    }

    async fn upload_announced(
        &self,
        _: &Namespace,
        _: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.fail()?;
        let broken = |_| error(ErrorKind::Internal, "spool_failed");
        let pieces: Vec<Bytes> = bytes.try_collect().map(|read| read.map_err(broken)).await?;
        let whole = pieces.concat();
        let upload = Upload { digest: digest_of(&whole), bytes: whole.len() as u64 };
        *self.uploaded.lock().unwrap() = whole;
        Ok(upload)
    }

    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError> {
        self.fail()?;
        Ok(vec![node()])
    }

    async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.fail()?;
        if node.as_str() == "nobody" {
            return Err(error(ErrorKind::NotFound, "no_such_node"));
        }
        self.drained.lock().unwrap().push(node);
        Ok(())
    }

    /// The only node is there.
    async fn forget_node(&self, _: NodeId) -> Result<(), ServiceError> {
        Err(error(ErrorKind::Conflict, "node_is_there"))
    }

    fn ready(&self) -> Result<(), ServiceError> {
        self.unready.lock().unwrap().clone().map_or(Ok(()), Err)
    }

    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError> {
        self.fail()?;
        self.batches.lock().unwrap().push(requests.len());
        let mut answers = Vec::with_capacity(requests.len());
        for request in requests {
            answers.push(self.submit(request).await.map(|view| view.id));
        }
        Ok(answers)
    }

    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError> {
        let again = self.ended(job)?;
        let failed = |other: &Dependency| {
            let was_tried_again = |view: &watch::Sender<JobView>| view.borrow().retry_of == Some(other.job);
            self.view_of(other.job).is_ok_and(|view| view.state != JobState::Succeeded)
                && !self.jobs.lock().unwrap().iter().any(was_tried_again)
        };
        if again.after.iter().any(failed) {
            return Err(ServiceError::new(Code::DependencyFailed, "a job did not succeed"));
        }
        let spec = self.requests.lock().unwrap().get(job.0 as usize - 1).map_or_else(eval_spec, |r| r.spec.clone());
        self.note(format!("retry {job}"));
        let retried = self.submit(SubmitRequest { spec, traceparent: None, idempotency_key, token: None }).await?;
        self.change(retried.id, |view| view.retry_of = Some(job));
        Ok(JobView { retry_of: Some(job), ..retried })
    }

    async fn forget(&self, job: JobId) -> Result<(), ServiceError> {
        self.ended(job)?;
        self.note(format!("forget {job}"));
        Ok(())
    }

    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError> {
        self.find(job)?;
        let spec = self.requests.lock().unwrap().get(job.0 as usize - 1).map_or_else(eval_spec, |r| r.spec.clone());
        Ok(JobDetail { spec, formulas: 1, form: None, warnings: Vec::new() })
    }

    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError> {
        let view = self.view_of(job)?;
        let mut map = ShardMap::new(view.rows_total.unwrap_or(0), 1);
        map.count(0, view.rows_done, |cell| &mut cell.done);
        Ok(map)
    }

    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError> {
        self.find(job)?;
        Ok(self.attempts.lock().unwrap().clone())
    }

    async fn node_attempts(&self, _node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError> {
        self.fail()?;
        let attempts = self.attempts.lock().unwrap().attempts.clone();
        Ok(attempts.into_iter().map(|attempt| NodeAttempt { job: JobId(1), attempt }).collect())
    }

    async fn cluster(&self) -> Result<ClusterView, ServiceError> {
        self.fail()?;
        self.looks.fetch_add(1, Ordering::Relaxed);
        let jobs = self.jobs(JobQuery { limit: 9, states: vec![JobState::Running], ..JobQuery::default() }).await?;
        let count = jobs.len() as u64;
        let jobs = jobs.into_iter().map(|view| RunningJob { view, rows_per_s: 0.0 }).collect();
        let nodes = vec![node()];
        let view = ClusterView { nodes, nodes_total: 1, jobs, jobs_running: count, ..ClusterView::default() };
        Ok(ClusterView { jobs_pending: count, warnings: self.warnings(), ..view })
    }

    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        let state = self.find(job)?.borrow().state;
        Ok(vec![format!("job {job} is {}", state.name()), "it is a fake".into()])
    }

    async fn add_schedule(
        &self,
        spec: ScheduleSpec,
        _idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError> {
        self.fail()?;
        let mut schedules = self.schedules.lock().unwrap();
        let view = ScheduleView {
            id: ScheduleId(schedules.len() as u64 + 1),
            spec,
            paused: false,
            next_at_ms: Some(1_800_000_000_000),
            last_at_ms: None,
            last_job: None,
            runs: 0,
            missed: 0,
            refused: None,
            last_end: None,
            failures_in_a_row: 0,
        };
        schedules.push(view.clone());
        Ok(view)
    }

    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError> {
        self.fail()?;
        let schedules = self.schedules.lock().unwrap();
        let seen = |view: &&ScheduleView| namespace.is_none_or(|wanted| view.spec.job.queue.namespace == *wanted);
        Ok(schedules.iter().filter(seen).cloned().collect())
    }

    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError> {
        let found = self.schedules(None).await?.into_iter().find(|view| view.id == schedule);
        found.ok_or_else(|| error(ErrorKind::NotFound, "unknown_schedule"))
    }

    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError> {
        self.fail()?;
        let mut schedules = self.schedules.lock().unwrap();
        let view = schedules.iter_mut().find(|view| view.id == schedule);
        let view = view.ok_or_else(|| error(ErrorKind::NotFound, "unknown_schedule"))?;
        view.spec = spec;
        Ok(view.clone())
    }

    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let spec = self.schedule(schedule).await?.spec.job;
        self.submit(SubmitRequest { spec, traceparent: None, idempotency_key, token: None }).await
    }

    async fn change_schedule(
        &self,
        schedule: ScheduleId,
        change: ScheduleChange,
    ) -> Result<ScheduleView, ServiceError> {
        self.fail()?;
        let mut schedules = self.schedules.lock().unwrap();
        let at = schedules.iter().position(|view| view.id == schedule);
        let at = at.ok_or_else(|| error(ErrorKind::NotFound, "unknown_schedule"))?;
        match change {
            ScheduleChange::Pause => schedules[at].paused = true,
            ScheduleChange::Resume => schedules[at].paused = false,
            ScheduleChange::Remove => return Ok(schedules.remove(at)),
        }
        Ok(schedules[at].clone())
    }

    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError> {
        self.fail()?;
        let mut tokens = self.tokens.lock().unwrap();
        let view = TokenView {
            id: TokenId(tokens.len() as u64 + 1),
            name: token.name,
            role: token.role,
            namespace: token.namespace,
            created_at_ms: 1_000,
            expires_at_ms: token.expires_in_ms.map(|ms| 1_000 + ms),
            requests_per_s: token.requests_per_s,
        };
        tokens.push(view.clone());
        Ok(IssuedToken { token: view, secret: "qp_new".into() })
    }

    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError> {
        self.fail()?;
        Ok(self.tokens.lock().unwrap().clone())
    }

    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError> {
        self.fail()?;
        let mut tokens = self.tokens.lock().unwrap();
        let before = tokens.len();
        tokens.retain(|view| view.id != token);
        if tokens.len() < before { Ok(()) } else { Err(error(ErrorKind::NotFound, "unknown_token")) }
    }
}

/// Stands for a digest: what it is, is the service's business.
pub fn digest_of(bytes: &[u8]) -> String {
    format!("{:064x}", bytes.iter().fold(7_u64, |hash, &b| hash.wrapping_mul(31).wrapping_add(u64::from(b))))
}
