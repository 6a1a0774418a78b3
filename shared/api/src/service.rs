//! [`JobService`], the interface between clients and a cluster, and the views that it returns.
//!
//! The master implements the trait, the HTTP API exposes it, and the HTTP client implements it again. A command therefore
//! works the same on an embedded and on a remote cluster.

use crate::detail::{AttemptList, ClusterView, JobDetail, JobTally, NodeAttempt, ShardMap};
use crate::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated, Outcome};
use crate::library::{FunctionView, NewFunctions};
use crate::scale::{ScaleBounds, ScaleView};
use crate::selection::{ChangedJobs, JobChange, JobSelection};
pub use crate::stages::StagedProgress;
pub use crate::storage::NamespaceStorage;
use crate::workbook::{WorkbookRequest, WorkbookTables};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use quipu_calc::workbook::BookPlan;
use quipu_spec::access::{
    Caller, IssuedJoinToken, IssuedToken, JoinTokenView, Namespace, NewJoinToken, NewToken, TokenView,
};
use quipu_spec::block::RowError;
pub use quipu_spec::error::{Code, CodeText, ErrorKind, Place, ServiceError};
use quipu_spec::ids::{JobId, NodeId, Role, ScheduleId, TokenId};
use quipu_spec::job::{Dependency, FunctionSet, JobSpec, ResultEstimates, ResultFormat, ScheduleSpec};
pub use quipu_spec::scheduling::{BreakerState, NO_WORKER, ShardCounts};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

#[async_trait]
pub trait JobService: Send + Sync + 'static {
    /// Why jobs are not accepted now, if they are not.
    fn ready(&self) -> Result<(), ServiceError> {
        Ok(())
    }
    /// Warnings for an operator, in sentences without a final stop.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Evaluates formulas at once: no job, nothing durable. Outcomes are in their order; a formula without a value has
    /// an outcome, too. A request over a limit fails with [`ErrorKind::TooLarge`], [`ErrorKind::Busy`] or
    /// [`ErrorKind::Deadline`], and can be submitted as a job.
    ///
    /// `caller` pays for it. The client of another process is its token there, whatever stands here.
    async fn evaluate_with_notes(&self, caller: &Caller, request: EvalRequest) -> Result<Evaluated, ServiceError>;
    /// The same as [`Self::evaluate_with_notes`], without the warnings.
    async fn evaluate(&self, caller: &Caller, request: EvalRequest) -> Result<Vec<Outcome>, ServiceError> {
        Ok(self.evaluate_with_notes(caller, request).await?.outcomes)
    }
    /// Says what is known of a formula without evaluating it. The same rules and the same payer as in
    /// [`Self::evaluate`].
    async fn check(&self, caller: &Caller, request: CheckRequest) -> Result<CheckAnswer, ServiceError>;
    /// Checks a workbook and plans its passes. A master does that under its own limits and with the functions of the
    /// namespace; the same payer as in [`Self::evaluate`].
    async fn plan_workbook(
        &self,
        _caller: &Caller,
        request: WorkbookRequest,
    ) -> Result<(BookPlan, WorkbookTables), ServiceError> {
        Ok(request.plan(&Default::default(), |_| {}))
    }

    /// Accepts a job and gives it as it is, or says why not: an error means that there is no new job. Formulas of
    /// one-formula jobs are checked here; those of `eval` fail one by one.
    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError>;
    /// Accepts many jobs with one commit; the answers are in the order of the requests. Accepted jobs are durable when
    /// this returns.
    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError>;
    /// Submits the spec of an ended job as a new job, which waits for the last tries of what the job waited for.
    /// [`ErrorKind::Conflict`] if the job has not ended, or if one of those did not succeed.
    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError>;
    /// Executes shards of a job that has succeeded again, as a new job whose result is a
    /// [`SignedStatement`](crate::statement::SignedStatement). `permille` says how many of a thousand; without it all of a
    /// small job, and some of a large one.
    async fn verify(
        &self,
        _job: JobId,
        _permille: Option<u32>,
        _idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        Err(ServiceError::new(Code::NotVerifiable, "this cluster keeps no results to compare with"))
    }
    /// Removes an ended job with its results; [`ErrorKind::Conflict`] if it has not ended.
    async fn forget(&self, job: JobId) -> Result<(), ServiceError>;
    /// Explains the state of a job, in lines for people.
    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError>;
    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError>;
    /// The progress of each part of a job's rows.
    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError>;
    /// A job's attempts: all running ones, and the last ended ones since the master's start.
    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError>;
    /// The last attempts on a node, latest start first.
    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError>;
    /// Cancels a job, and returns once its end is durable; no error if it has ended.
    async fn cancel(&self, job: JobId) -> Result<(), ServiceError>;
    /// Changes all selected jobs.
    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError>;
    /// Pauses or resumes all jobs of a namespace, or the whole queue: what runs finishes its shards, and nothing more is
    /// leased. Jobs can be submitted meanwhile, and schedules go on to do so.
    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError>;
    async fn job(&self, job: JobId) -> Result<JobView, ServiceError>;
    async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError>;
    /// How many jobs there are by state, in one namespace or in all. Its cost does not depend on their number.
    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError>;
    /// The job now and at each change (at most ten a second); ends after the final state.
    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError>;
    /// The job's results in row order, as they come: rendered rows in the spec's format (CSV with its header), or one
    /// JSON document of the reductions. Ends with an error where the job fails or is cancelled.
    async fn results(&self, job: JobId) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError>;
    /// The results without their first bytes, for a caller that has these: they are the same bytes each time. An offset
    /// after their end gives nothing, or an error.
    async fn results_from(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let mut left = offset;
        let rest = self.results(job).await?.map_ok(move |mut piece| {
            let skipped = left.min(piece.len() as u64);
            left -= skipped;
            // At most its length.
            piece.split_off(skipped as usize)
        });
        Ok(rest.try_filter(|piece| std::future::ready(!piece.is_empty())).boxed())
    }
    /// Takes a table's bytes for a later `map` of this namespace.
    async fn upload(
        &self,
        namespace: &Namespace,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.upload_announced(namespace, None, bytes).await
    }
    /// The same for bytes that must have this digest. A single master then accepts one `map` of text without retries while they
    /// come, which fails if the upload does; where it can't, it says [`Code::UnknownUpload`] until the upload has ended.
    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError>;
    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError>;
    /// A snapshot of the cluster. Rates of jobs are those since their acceptance.
    async fn cluster(&self) -> Result<ClusterView, ServiceError>;
    /// Asks a worker to finish what it has and leave.
    async fn drain(&self, node: NodeId) -> Result<(), ServiceError>;
    /// Removes a node from the list that has left or was lost.
    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError>;
    async fn add_schedule(
        &self,
        spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError>;
    /// The schedules of a namespace, or all, by id.
    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError>;
    /// One recurring job.
    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError>;
    /// Replaces what a schedule says, within its namespace; jobs that it has submitted stay as they are.
    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError>;
    /// Submits the job of a schedule now, whatever else of it runs. Its pattern goes on as before.
    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError>;
    /// Pauses, resumes or removes a schedule; jobs that it has submitted stay. Returns its present (or last) state.
    async fn change_schedule(&self, schedule: ScheduleId, change: ScheduleChange)
    -> Result<ScheduleView, ServiceError>;
    /// Adds functions to a namespace's library, or new versions of them: all, or none. `caller` is named as who did.
    async fn add_functions(
        &self,
        _caller: &Caller,
        _functions: NewFunctions,
    ) -> Result<Vec<FunctionView>, ServiceError> {
        Err(ServiceError::new(Code::NoLibrary, "this cluster keeps no functions"))
    }
    /// The functions of a namespace, or of all, by name.
    async fn functions(&self, _namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        Ok(Vec::new())
    }
    /// The directories and URLs that the jobs of a namespace may read in place and write; by default the caller's.
    async fn storage(&self, _namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        Ok(NamespaceStorage::default())
    }
    /// Removes a function that no other one calls; gives it as it was. Jobs that have begun keep it.
    async fn remove_function(&self, _namespace: &Namespace, _name: &str) -> Result<FunctionView, ServiceError> {
        Err(ServiceError::new(Code::NoLibrary, "this cluster keeps no functions"))
    }
    /// Makes a token, of which only a digest is kept.
    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError>;
    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError>;
    /// Revokes a token at once.
    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError>;
    /// Makes a token with which workers join that do not hold the cluster's secret; a digest of it is kept.
    async fn add_join_token(&self, _token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        Err(ServiceError::new(Code::NoJoining, "this cluster takes no further workers"))
    }
    /// The join tokens that are neither used up nor expired.
    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        Ok(Vec::new())
    }
    /// The built-in functions that formulas of a namespace may call.
    fn function_set(&self, _namespace: &Namespace) -> FunctionSet {
        FunctionSet::All
    }
    /// The number of workers that the cluster wants.
    async fn scale(&self, _bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        Err(ServiceError::new(Code::NoSuchRoute, "this service does not estimate the number of workers"))
    }
    /// The masters that share the job log; none where one has it for itself.
    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        Ok(Vec::new())
    }
    /// The same as the master at hand sees them, which answers also while none leads.
    async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
        self.masters().await
    }
    /// Everything that the cluster keeps, as of one moment, in the form that `quipu store import` takes.
    async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        Err(no_backup())
    }
    /// Gives a master a vote, takes it out of them, or lets it lead.
    async fn change_master(&self, _master: String, _change: MasterChange) -> Result<(), ServiceError> {
        Err(ServiceError::new(Code::MastersStay, "this cluster has a single master, whose job log is not replicated"))
    }
    /// Expels a worker that has joined so, at once.
    async fn revoke_node(&self, _node: NodeId) -> Result<(), ServiceError> {
        Err(ServiceError::new(Code::NoJoining, "this cluster takes no further workers"))
    }
}

/// Selects and orders jobs. The default is all of them, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobQuery {
    /// Only jobs that come after this one in the order of the answer.
    pub after: Option<JobId>,
    /// At most so many.
    pub limit: usize,
    /// Newest first instead of oldest first.
    pub newest_first: bool,
    /// Only jobs in one of these states; empty for all.
    pub states: Vec<JobState>,
    pub labels: BTreeMap<String, String>,
    pub name: Option<String>,
    pub namespace: Option<Namespace>,
    /// Only jobs that this schedule has submitted.
    pub schedule: Option<ScheduleId>,
    /// Only jobs that wait or waited for this one, directly or not; of those that were tried again, the last tries.
    pub dependents_of: Option<JobId>,
}

impl JobQuery {
    /// Whether a job is in the selection, apart from its namespace and its position.
    pub fn fits(&self, job: &JobView) -> bool {
        (self.states.is_empty() || self.states.contains(&job.state))
            && self.name.as_ref().is_none_or(|name| job.name.as_ref() == Some(name))
            && (self.schedule.is_none() || job.schedule == self.schedule)
            && self.labels.iter().all(|(key, value)| job.labels.get(key) == Some(value))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScheduleChange {
    /// Nothing is submitted until it is resumed.
    Pause,
    /// Continues; runs in between count as missed.
    Resume,
    Remove,
}

/// A recurring job as clients see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScheduleView {
    /// Its id.
    pub id: ScheduleId,
    /// The accepted schedule.
    pub spec: ScheduleSpec,
    /// Whether it is paused.
    pub paused: bool,
    /// Unix time of the next run; none where the pattern has no further one, or while it is paused.
    pub next_at_ms: Option<u64>,
    /// Unix time at which the last run was due.
    pub last_at_ms: Option<u64>,
    /// The job of that run.
    pub last_job: Option<JobId>,
    /// Jobs submitted so far.
    pub runs: u64,
    /// Runs skipped so far.
    pub missed: u64,
    /// The last run that was refused, until a later one is submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedRun>,
    /// The run that ended last.
    #[serde(default)]
    pub last_end: Option<EndedRun>,
    /// Runs that failed or were refused since the last success.
    #[serde(default)]
    pub failures_in_a_row: u64,
}

/// A run of a schedule that has ended; its job may be forgotten.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EndedRun {
    /// Its job.
    pub job: JobId,
    /// How it ended.
    pub state: JobState,
    /// Unix time of its end.
    pub at_ms: u64,
    /// Why it failed.
    #[serde(default)]
    pub error: Option<ServiceError>,
}

/// A run of a schedule that was not submitted. The schedule continues with the next one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RefusedRun {
    /// Unix time at which it was due.
    pub at_ms: u64,
    /// Why: a quota, for example, or a formula that is no longer allowed.
    pub error: ServiceError,
}

/// A job to be accepted.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitRequest {
    /// The job.
    pub spec: JobSpec,
    /// W3C trace context of the caller.
    #[serde(default)]
    pub traceparent: Option<String>,
    /// Chosen by the client and reused for retries; the same key with a different spec is rejected.
    #[serde(default)]
    pub idempotency_key: Option<String>,
    /// The token that submitted it. Set by the server, never by a request.
    #[serde(skip)]
    pub token: Option<TokenId>,
}

/// An accepted upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Upload {
    /// BLAKE3 of the bytes, in hexadecimal.
    pub digest: String,
    /// Its size in bytes.
    pub bytes: u64,
}

/// State of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// Waiting for its start time.
    Scheduled,
    /// Waiting for other jobs.
    Waiting,
    /// Waiting in the queue: no shard is leased yet.
    Queued,
    /// At least one shard was leased.
    Running,
    /// Every row is done, and any failed rows are allowed by `on_error`.
    Succeeded,
    /// Ended with an error. An `eval` whose formulas failed still has its result.
    Failed,
    /// Ended on request.
    Cancelled,
}

quipu_spec::named!(JobState {
    Scheduled = "scheduled",
    Waiting = "waiting",
    Queued = "queued",
    Running = "running",
    Succeeded = "succeeded",
    Failed = "failed",
    Cancelled = "cancelled",
});

impl JobState {
    /// Whether it never changes again.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled)
    }

    /// The allowed changes. A job that is tried again after a failure returns to [`Self::Scheduled`], and one whose
    /// master was restarted to [`Self::Queued`]; a final state never changes.
    pub fn may_become(self, next: Self) -> bool {
        use JobState::{Cancelled, Failed, Queued, Running, Scheduled, Succeeded, Waiting};
        match self {
            Scheduled => matches!(next, Waiting | Queued | Failed | Cancelled),
            Waiting => matches!(next, Queued | Failed | Cancelled),
            Queued => matches!(next, Waiting | Running | Scheduled | Succeeded | Failed | Cancelled),
            Running => matches!(next, Queued | Scheduled | Succeeded | Failed | Cancelled),
            Succeeded | Failed | Cancelled => false,
        }
    }
}

/// A job as clients see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobView {
    /// Its id.
    pub id: JobId,
    /// `eval`, `map`, `sweep` or `sample`.
    pub kind: String,
    /// The name given with it.
    pub name: Option<String>,
    /// The namespace that it belongs to.
    #[serde(default)]
    pub namespace: Namespace,
    /// The format of its results: [`JobSpec::result_format`].
    pub format: ResultFormat,
    /// Its state.
    pub state: JobState,
    /// Unix time of its acceptance.
    pub submitted_at_ms: u64,
    /// Time from its acceptance to its end or to now.
    pub elapsed_ms: u64,
    /// Rows in all, once known.
    pub rows_total: Option<u64>,
    /// Rows done.
    pub rows_done: u64,
    /// Rows that failed.
    pub rows_failed: u64,
    /// The first of them.
    pub row_errors: Vec<RowError>,
    /// Its shards.
    pub shards: ShardCounts,
    /// Why it failed or was cancelled.
    pub error: Option<ServiceError>,
    /// W3C trace context that it runs under.
    pub traceparent: Option<String>,
    /// Its key-value labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Jobs of a higher priority are served first.
    #[serde(default)]
    pub priority: i8,
    /// Whether the job, its namespace or the queue is paused, so that no more shards are leased.
    #[serde(default)]
    pub paused: bool,
    /// Jobs that it waits for, or has waited for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
    /// Unix time before which it does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<u64>,
    /// Unix time of its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// Times that it was retried after an infrastructure failure.
    #[serde(default)]
    pub retries: u32,
    /// The job whose spec it repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<JobId>,
    /// The schedule that submitted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleId>,
    /// The token that it was submitted with; none for the cluster's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<TokenId>,
    /// Warnings that its result may not be what it seems to mean. Only the answer to its submission has them; later, they are
    /// in its detail.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Its results that are estimates, once it has succeeded.
    #[serde(default, skip_serializing_if = "ResultEstimates::is_empty")]
    pub estimates: ResultEstimates,
    /// Its progress over all stages, if it has totals, window functions or a merge, and has not succeeded. `rows_done` counts
    /// only the stage `rows`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<StagedProgress>,
}

impl JobView {
    /// Returns the finished part of the job and the whole, in one unit; `None` while its size is unknown.
    pub fn completion(&self) -> Option<(u64, u64)> {
        match &self.progress {
            Some(progress) => Some((progress.permille.into(), 1000)),
            None => self.rows_total.map(|total| (self.rows_done, total)),
        }
    }

    /// Whether the job has ended with results: it succeeded, or formulas failed, of which each has an outcome.
    pub fn has_results(&self) -> bool {
        let formulas_failed = |error: &ServiceError| error.known_code() == Some(Code::FormulasFailed);
        self.state == JobState::Succeeded
            || self.state == JobState::Failed && self.error.as_ref().is_some_and(formulas_failed)
    }

    /// A queued job of which nothing is known but what was submitted, and when.
    pub fn queued(id: JobId, spec: &JobSpec, submitted_at_ms: u64) -> Self {
        Self {
            id,
            kind: spec.kind.name().into(),
            name: spec.name.clone(),
            namespace: spec.queue.namespace.clone(),
            format: spec.result_format(),
            state: JobState::Queued,
            submitted_at_ms,
            elapsed_ms: 0,
            rows_total: None,
            rows_done: 0,
            rows_failed: 0,
            row_errors: Vec::new(),
            shards: ShardCounts::default(),
            error: None,
            traceparent: None,
            labels: spec.queue.labels.clone(),
            priority: spec.queue.priority,
            paused: false,
            after: spec.queue.after.clone(),
            not_before_ms: spec.queue.not_before_ms,
            ended_at_ms: None,
            retries: 0,
            retry_of: None,
            schedule: None,
            owner: None,
            warnings: Vec::new(),
            estimates: ResultEstimates::default(),
            progress: None,
        }
    }
}

/// State of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// Seen in gossip, not (yet) connected.
    Known,
    /// Connected and schedulable.
    Up,
    /// Finishing its running shards.
    Draining,
    /// Left gracefully: a worker after draining, a master after stopping.
    Left,
    /// Disappeared without leaving gracefully.
    Lost,
}

quipu_spec::named!(NodeState {
    Known = "known",
    Up = "up",
    Draining = "draining",
    Left = "left",
    Lost = "lost",
});

impl NodeState {
    /// Whether the node is not there any more; it is listed for a while.
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Left | Self::Lost)
    }
}

/// One of the masters that share a job log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MasterView {
    /// Its node's id.
    pub id: String,
    /// Its address for the others.
    pub address: Option<String>,
    /// Whether it leads.
    pub leader: bool,
    /// Whether it has a vote; one that joins gets it once it has caught up.
    pub votes: bool,
    /// Whether it is reachable. An unreachable master remains a member until it is removed.
    pub up: bool,
    /// Entries of the log that it still lacks, as far as the leader knows.
    pub behind: Option<u64>,
    /// Outputs and uploads that it still lacks.
    #[serde(default)]
    pub missing: Option<u64>,
    /// The version that it runs.
    #[serde(default)]
    pub version: Option<String>,
    /// Why it should not lead.
    #[serde(default)]
    pub trouble: Option<String>,
}

impl MasterView {
    /// Warnings for an operator.
    pub fn warning(&self) -> Option<String> {
        let id = &self.id;
        match &self.trouble {
            _ if !self.up => {
                Some(format!("master {id} is unreachable: start it, or another one with `--join --replace {id}`"))
            }
            trouble => trouble.as_ref().map(|trouble| format!("master {id}: {trouble}")),
        }
    }
}

pub fn no_backup() -> ServiceError {
    ServiceError::new(Code::NoBackup, "this cluster has no data directory to make a backup of")
}

/// A change to one of several masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChange {
    Add,
    Remove,
    Lead,
}

impl MasterChange {
    pub const ALL: [Self; 2] = [Self::Remove, Self::Lead];

    pub fn name(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Remove => "remove",
            Self::Lead => "lead",
        }
    }
}

/// A node as clients see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// Its id.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its state.
    pub state: NodeState,
    /// Unix time since which it is in this state.
    #[serde(default)]
    pub since_ms: u64,
    /// Executors.
    pub slots: u32,
    /// Attempts it runs or has queued.
    pub leased: u32,
    /// Zone.
    pub zone: String,
    /// Version of the product.
    pub version: String,
    /// Address of its gossip.
    pub gossip: Option<String>,
    /// Rows per second, measured over its recent shards; 0 before its first shard.
    pub rows_per_s: f64,
    /// Shards that it has completed.
    pub shards_done: u64,
    /// Why it is not given shards.
    pub note: Option<String>,
    /// Whether it is the master that leads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leader: bool,
    /// Whether it is in quarantine because its attempts keep failing.
    #[serde(default)]
    pub breaker: BreakerState,
    /// Percent of time in which tasks on its host waited for CPU.
    #[serde(default)]
    pub cpu_pressure: Option<u8>,
    /// Percent of time in which tasks on its host waited for memory.
    #[serde(default)]
    pub memory_pressure: Option<u8>,
    /// Bytes of memory available on its host.
    #[serde(default)]
    pub memory_available_bytes: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::JobState;

    #[test]
    fn no_arrow_leaves_a_final_state_and_every_state_can_end() {
        for state in JobState::ALL {
            let next: Vec<JobState> = JobState::ALL.into_iter().filter(|next| state.may_become(*next)).collect();
            assert_eq!(next.is_empty(), state.is_final(), "{state:?} may become {next:?}");
            assert!(!state.may_become(state), "{state:?} to itself is no arrow");
            assert!(state.is_final() || [JobState::Failed, JobState::Cancelled].iter().all(|end| next.contains(end)));
            assert_eq!(serde_json::to_string(&state).expect("JSON"), format!("{:?}", state.name()));
        }
    }
}
