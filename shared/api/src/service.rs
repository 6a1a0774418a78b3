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
    /// Returns the reason if jobs are not currently accepted.
    fn ready(&self) -> Result<(), ServiceError> {
        Ok(())
    }
    /// Returns warnings for an operator, as sentences without a final stop.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Evaluates formulas synchronously, without a job or anything durable. Returns one outcome per formula, in order,
    /// including those that fail. A request over a limit fails with [`ErrorKind::TooLarge`], [`ErrorKind::Busy`] or
    /// [`ErrorKind::Deadline`], and can be submitted as a job.
    ///
    /// The work is charged to `caller`. A remote client ignores `caller`, because its token identifies it.
    async fn evaluate_with_notes(&self, caller: &Caller, request: EvalRequest) -> Result<Evaluated, ServiceError>;
    /// Evaluates like [`Self::evaluate_with_notes`], but drops the warnings.
    async fn evaluate(&self, caller: &Caller, request: EvalRequest) -> Result<Vec<Outcome>, ServiceError> {
        Ok(self.evaluate_with_notes(caller, request).await?.outcomes)
    }
    /// Analyses a formula without evaluating it. The rules and the charging are those of [`Self::evaluate`].
    async fn check(&self, caller: &Caller, request: CheckRequest) -> Result<CheckAnswer, ServiceError>;
    /// Checks a workbook and plans its passes. A master applies its own limits and the namespace's functions, and
    /// charges the work as in [`Self::evaluate`].
    async fn plan_workbook(
        &self,
        _caller: &Caller,
        request: WorkbookRequest,
    ) -> Result<(BookPlan, WorkbookTables), ServiceError> {
        Ok(request.plan(&Default::default(), |_| {}))
    }

    /// Accepts a job and returns its current view. An error means that no job was created. The formula of a one-formula
    /// job is checked here, while those of an `eval` fail individually.
    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError>;
    /// Accepts many jobs with one commit; the answers are in the order of the requests. Accepted jobs are durable when
    /// this returns.
    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError>;
    /// Submits the spec of a finished job as a new job, which waits for the latest retries of the old job's
    /// dependencies. Fails with [`ErrorKind::Conflict`] if the job has not finished, or if one of those retries did not
    /// succeed.
    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError>;
    /// Re-executes shards of a successful job, as a new job whose result is a
    /// [`SignedStatement`](crate::statement::SignedStatement). `permille` is the number of shards per thousand. By
    /// default, a small job is verified in full and a large one in part.
    async fn verify(
        &self,
        _job: JobId,
        _permille: Option<u32>,
        _idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        Err(ServiceError::new(Code::NotVerifiable, "this cluster keeps no results to compare with"))
    }
    /// Removes a finished job with its results. Fails with [`ErrorKind::Conflict`] if the job has not finished.
    async fn forget(&self, job: JobId) -> Result<(), ServiceError>;
    /// Explains the state of a job in human-readable lines.
    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError>;
    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError>;
    /// Returns the progress of each part of a job's rows.
    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError>;
    /// Returns all running attempts of a job, and the most recent finished ones since the master started.
    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError>;
    /// Returns the last attempts on a node, latest start first.
    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError>;
    /// Cancels a job, and returns once its end is durable. A job that has already finished is not an error.
    async fn cancel(&self, job: JobId) -> Result<(), ServiceError>;
    /// Changes all selected jobs.
    async fn change_jobs(&self, selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError>;
    /// Pauses or resumes all jobs of a namespace, or the whole queue. During a pause, running shards finish and no more
    /// are leased; clients and schedules can still submit jobs.
    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError>;
    async fn job(&self, job: JobId) -> Result<JobView, ServiceError>;
    async fn jobs(&self, query: JobQuery) -> Result<Vec<JobView>, ServiceError>;
    /// Counts jobs by state, in one namespace or in all. The cost does not depend on the number of jobs.
    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError>;
    /// Streams the job's view now and at each change, at most ten times a second. Ends after the final state.
    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError>;
    /// Streams the job's results in row order as they are produced: rendered rows in the spec's format (CSV with its
    /// header), or one JSON document of the reductions. Ends with an error if the job fails or is cancelled.
    async fn results(&self, job: JobId) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError>;
    /// Streams the results from byte `offset`, to resume a download; the bytes are the same each time. An offset past
    /// the end yields an empty stream or an error.
    async fn results_from(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let mut left = offset;
        let rest = self.results(job).await?.map_ok(move |mut piece| {
            let skipped = left.min(piece.len() as u64);
            left -= skipped;
            // `skipped` is at most the chunk's length.
            piece.split_off(skipped as usize)
        });
        Ok(rest.try_filter(|piece| std::future::ready(!piece.is_empty())).boxed())
    }
    /// Stores a table's bytes for a later `map` in this namespace.
    async fn upload(
        &self,
        namespace: &Namespace,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.upload_announced(namespace, None, bytes).await
    }
    /// Stores an upload that must have `digest`, if given. While its bytes arrive, an unreplicated master accepts one
    /// `map` over it, if the table is text and the job has no retries; that job fails if the upload does. Other
    /// submissions fail with [`Code::UnknownUpload`] until the upload has finished.
    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError>;
    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError>;
    /// Returns a snapshot of the cluster. The rates of jobs are averages since their acceptance.
    async fn cluster(&self) -> Result<ClusterView, ServiceError>;
    /// Asks a worker to finish its running shards and leave.
    async fn drain(&self, node: NodeId) -> Result<(), ServiceError>;
    /// Removes a node that has left or was lost from the list of nodes.
    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError>;
    async fn add_schedule(
        &self,
        spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError>;
    /// Returns the schedules of one namespace or of all, sorted by id.
    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError>;
    /// Returns one schedule.
    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError>;
    /// Replaces a schedule's spec, within its namespace. Jobs that it has submitted are unchanged.
    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError>;
    /// Submits a schedule's job now, even if earlier runs are unfinished. The cron pattern is unaffected.
    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError>;
    /// Pauses, resumes or removes a schedule; jobs that it has submitted stay. Returns its present (or last) state.
    async fn change_schedule(&self, schedule: ScheduleId, change: ScheduleChange)
    -> Result<ScheduleView, ServiceError>;
    /// Atomically adds functions, or new versions of them, to a namespace. `caller` is recorded as their author.
    async fn add_functions(
        &self,
        _caller: &Caller,
        _functions: NewFunctions,
    ) -> Result<Vec<FunctionView>, ServiceError> {
        Err(ServiceError::new(Code::NoLibrary, "this cluster keeps no functions"))
    }
    /// Returns the functions of one namespace or of all, sorted by name.
    async fn functions(&self, _namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        Ok(Vec::new())
    }
    /// Returns the directories and URLs that the jobs of a namespace may read in place and write; by default the
    /// caller's.
    async fn storage(&self, _namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        Ok(NamespaceStorage::default())
    }
    /// Removes and returns a function that no other function calls. Jobs that have started keep it.
    async fn remove_function(&self, _namespace: &Namespace, _name: &str) -> Result<FunctionView, ServiceError> {
        Err(ServiceError::new(Code::NoLibrary, "this cluster keeps no functions"))
    }
    /// Creates a token. Only its digest is stored.
    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError>;
    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError>;
    /// Revokes a token immediately.
    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError>;
    /// Creates a token with which workers join without the cluster's secret. Only its digest is stored.
    async fn add_join_token(&self, _token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        Err(ServiceError::new(Code::NoJoining, "this cluster takes no further workers"))
    }
    /// Returns the join tokens that are neither used up nor expired.
    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        Ok(Vec::new())
    }
    /// Returns the built-in functions that formulas of a namespace may call.
    fn function_set(&self, _namespace: &Namespace) -> FunctionSet {
        FunctionSet::All
    }
    /// Returns the number of workers that the cluster wants.
    async fn scale(&self, _bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        Err(ServiceError::new(Code::NoSuchRoute, "this service does not estimate the number of workers"))
    }
    /// Returns the masters that share the job log; empty if the log is not replicated.
    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        Ok(Vec::new())
    }
    /// Returns the masters as the contacted master sees them. Works even while there is no leader.
    async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
        self.masters().await
    }
    /// Streams a consistent snapshot of everything that the cluster stores, in the format of `quipu store import`.
    async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        Err(no_backup())
    }
    /// Promotes a master to a voter, removes it from the cluster, or transfers leadership to it.
    async fn change_master(&self, _master: String, _change: MasterChange) -> Result<(), ServiceError> {
        Err(ServiceError::new(Code::MastersStay, "this cluster has a single master, whose job log is not replicated"))
    }
    /// Immediately expels a worker that joined with a token.
    async fn revoke_node(&self, _node: NodeId) -> Result<(), ServiceError> {
        Err(ServiceError::new(Code::NoJoining, "this cluster takes no further workers"))
    }
}

/// Selects and orders jobs. The default is all of them, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobQuery {
    /// Only jobs that come after this one in the order of the answer.
    pub after: Option<JobId>,
    /// The maximum number of jobs to return.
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
    /// Only jobs that depend on this one, directly or transitively. A retried job is represented by its latest retry.
    pub dependents_of: Option<JobId>,
}

impl JobQuery {
    /// Returns whether a job matches the query, ignoring its namespace and its position.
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
    /// Submits nothing until the schedule is resumed.
    Pause,
    /// Resumes the schedule. Runs that were due during the pause count as missed.
    Resume,
    Remove,
}

/// A recurring job as clients see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScheduleView {
    /// The schedule's id.
    pub id: ScheduleId,
    /// The accepted schedule.
    pub spec: ScheduleSpec,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// Unix time of the next run; null if the pattern has no further run, or while the schedule is paused.
    pub next_at_ms: Option<u64>,
    /// Unix time at which the last run was due.
    pub last_at_ms: Option<u64>,
    /// The job of the last run.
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

/// A finished run of a schedule. Its job may have been deleted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EndedRun {
    /// The run's job.
    pub job: JobId,
    /// The job's final state.
    pub state: JobState,
    /// Unix time at which the run finished.
    pub at_ms: u64,
    /// Why the run failed.
    #[serde(default)]
    pub error: Option<ServiceError>,
}

/// A run of a schedule that was not submitted. The schedule continues with the next one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RefusedRun {
    /// Unix time at which the run was due.
    pub at_ms: u64,
    /// Why the run was refused: a quota, for example, or a formula that is no longer allowed.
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
    /// The token that submitted the job. Set by the server, never by a request.
    #[serde(skip)]
    pub token: Option<TokenId>,
}

/// An accepted upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Upload {
    /// BLAKE3 of the bytes, in hexadecimal.
    pub digest: String,
    /// The upload's size in bytes.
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
    /// Returns whether the state never changes again.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled)
    }

    /// Returns whether the transition to `next` is allowed. A job that is retried after a failure returns to
    /// [`Self::Scheduled`], and one whose master restarted returns to [`Self::Queued`]. A final state never changes.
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
    /// The job's id.
    pub id: JobId,
    /// `eval`, `map`, `sweep` or `sample`.
    pub kind: String,
    /// The name that the job was submitted with.
    pub name: Option<String>,
    /// The job's namespace.
    #[serde(default)]
    pub namespace: Namespace,
    /// The format of the job's results.
    pub format: ResultFormat,
    /// The job's state.
    pub state: JobState,
    /// Unix time at which the job was accepted.
    pub submitted_at_ms: u64,
    /// Time from the job's acceptance to its end, or to now.
    pub elapsed_ms: u64,
    /// The total number of rows, once known.
    pub rows_total: Option<u64>,
    /// Rows done.
    pub rows_done: u64,
    /// Rows that failed.
    pub rows_failed: u64,
    /// The errors of the first failed rows.
    pub row_errors: Vec<RowError>,
    /// The job's shards, counted by state.
    pub shards: ShardCounts,
    /// Why the job failed or was cancelled.
    pub error: Option<ServiceError>,
    /// The W3C trace context that the job runs under.
    pub traceparent: Option<String>,
    /// The job's key-value labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Jobs of a higher priority are served first.
    #[serde(default)]
    pub priority: i8,
    /// Whether the job, its namespace or the queue is paused, so that no more shards are leased.
    #[serde(default)]
    pub paused: bool,
    /// The jobs that this one waits for, or has waited for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
    /// Unix time before which the job does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<u64>,
    /// Unix time at which the job finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// The number of retries after infrastructure failures.
    #[serde(default)]
    pub retries: u32,
    /// The job whose spec this one repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<JobId>,
    /// The schedule that submitted the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleId>,
    /// The token that submitted the job; absent for the cluster token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<TokenId>,
    /// Warnings that the result may not be what was intended. Only the response to the submission has them; afterwards
    /// they are in the job's detail.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The results that are estimates, once the job has succeeded.
    #[serde(default, skip_serializing_if = "ResultEstimates::is_empty")]
    pub estimates: ResultEstimates,
    /// The progress over all stages, if the job has totals, window functions or a merge, and has not succeeded.
    /// `rows_done` counts only the stage `rows`.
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

    /// Returns whether the job has finished with results: it succeeded, or it is an `eval` in which some formulas
    /// failed.
    pub fn has_results(&self) -> bool {
        let formulas_failed = |error: &ServiceError| error.known_code() == Some(Code::FormulasFailed);
        self.state == JobState::Succeeded
            || self.state == JobState::Failed && self.error.as_ref().is_some_and(formulas_failed)
    }

    /// Creates the view of a newly queued job from its spec and its submission time.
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
    /// Returns whether the node has left or was lost. Such a node stays listed for a while.
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Left | Self::Lost)
    }
}

/// One of the masters that share a job log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MasterView {
    /// The master's node id.
    pub id: String,
    /// The address at which other masters reach this one.
    pub address: Option<String>,
    /// Whether this master is the leader.
    pub leader: bool,
    /// Whether this master votes. A joining master becomes a voter once it has caught up.
    pub votes: bool,
    /// Whether this master is reachable. An unreachable master remains a member until it is removed.
    pub up: bool,
    /// The number of log entries that this master still lacks, as far as the leader knows.
    pub behind: Option<u64>,
    /// The number of outputs and uploads that this master still lacks.
    #[serde(default)]
    pub missing: Option<u64>,
    /// The version that this master runs.
    #[serde(default)]
    pub version: Option<String>,
    /// Why this master should not lead.
    #[serde(default)]
    pub trouble: Option<String>,
}

impl MasterView {
    /// Returns a warning for an operator if this master is unreachable or should not lead.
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

/// A change to a member of a replicated cluster.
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
    /// The node's id.
    pub id: NodeId,
    /// The node's role.
    pub role: Role,
    /// The node's state.
    pub state: NodeState,
    /// Unix time at which the node entered its state.
    #[serde(default)]
    pub since_ms: u64,
    /// The number of shards that the node can run concurrently.
    pub slots: u32,
    /// The number of attempts that the node is running or has queued.
    pub leased: u32,
    /// The node's zone.
    pub zone: String,
    /// Version of the product.
    pub version: String,
    /// The node's gossip address.
    pub gossip: Option<String>,
    /// Rows per second, measured over the node's recent shards; 0 before its first shard.
    pub rows_per_s: f64,
    /// The number of shards that the node has completed.
    pub shards_done: u64,
    /// Why the node is not given shards.
    pub note: Option<String>,
    /// Whether the node is the leading master.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leader: bool,
    /// The state of the node's circuit breaker, which quarantines a worker whose attempts keep failing.
    #[serde(default)]
    pub breaker: BreakerState,
    /// Percent of time in which tasks on the node's host waited for CPU.
    #[serde(default)]
    pub cpu_pressure: Option<u8>,
    /// Percent of time in which tasks on the node's host waited for memory.
    #[serde(default)]
    pub memory_pressure: Option<u8>,
    /// Bytes of memory available on the node's host.
    #[serde(default)]
    pub memory_available_bytes: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::JobState;

    #[test]
    fn only_final_states_lack_transitions() {
        for state in JobState::ALL {
            let next: Vec<JobState> = JobState::ALL.into_iter().filter(|next| state.may_become(*next)).collect();
            assert_eq!(next.is_empty(), state.is_final(), "{state:?} may become {next:?}");
            assert!(!state.may_become(state), "{state:?} to itself is no arrow");
            assert!(state.is_final() || [JobState::Failed, JobState::Cancelled].iter().all(|end| next.contains(end)));
            assert_eq!(serde_json::to_string(&state).expect("JSON"), format!("{:?}", state.name()));
        }
    }
}
