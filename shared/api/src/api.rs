//! The paths, headers, media types, bodies and errors of the HTTP API, shared by the server and the client.
//!
//! The body of `POST /v1/jobs` is the job spec itself; the idempotency key and the trace context are headers.

use crate::job::JobView;
use crate::node::{MasterView, NodeView};
use crate::schedule::ScheduleView;
use quipu_spec::error::{Code, CodeText, ErrorKind, FormulaPosition, ServiceError};
use quipu_spec::job::ResultFormat;
use quipu_spec::trace::TraceParent;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Jobs: `POST` submits, `GET` lists.
pub const JOBS_PATH: &str = "/v1/jobs";
/// Batches of jobs: `POST` takes one [`SubmitRequest`](crate::service::SubmitRequest) per line, and returns a
/// [`BatchLine`] for each.
pub const BATCH_PATH: &str = "/v1/jobs:batch";
/// Job counts: `GET`.
pub const COUNT_PATH: &str = "/v1/jobs:count";
/// The queue: `POST` to its actions `:pause` and `:resume`.
pub const QUEUE_PATH: &str = "/v1/queue";
/// Synchronous evaluation: `POST` takes an [`EvalRequest`](crate::eval::EvalRequest).
pub const EVAL_PATH: &str = "/v1/eval";
/// Static analysis of a formula: `POST` takes a [`CheckRequest`](crate::eval::CheckRequest).
pub const CHECK_PATH: &str = "/v1/check";
/// The list of built-in functions.
pub const FUNCTIONS_PATH: &str = "/v1/functions";
/// Path at which queries are submitted.
pub const QUERIES_PATH: &str = "/v1/queries";
/// Path of the directories and URLs that a namespace may use.
pub const STORAGE_PATH: &str = "/v1/storage";
/// Namespace functions: `GET` lists, `POST` adds.
pub const LIBRARY_PATH: &str = "/v1/library";
/// Recurring jobs: `GET` lists, `POST` adds.
pub const SCHEDULES_PATH: &str = "/v1/schedules";
/// Uploads: `PUT` takes a table's bytes.
pub const UPLOADS_PATH: &str = "/v1/uploads";
/// Nodes: `GET` lists.
pub const NODES_PATH: &str = "/v1/nodes";
pub const MASTERS_PATH: &str = "/v1/masters";
/// The number of workers that the cluster wants.
pub const SCALE_PATH: &str = "/v1/scale";
/// The backup of a running cluster.
pub const BACKUP_PATH: &str = "/v1/backup";
/// A snapshot of the cluster: its nodes and running jobs.
pub const CLUSTER_PATH: &str = "/v1/cluster";
/// Cluster snapshots as server-sent events: one now and one at each change, at most twice a second.
pub const EVENTS_PATH: &str = "/v1/events";
/// Tokens: `GET` lists, `POST` creates, and `DELETE` on a token revokes it.
pub const TOKENS_PATH: &str = "/v1/tokens";
/// Tokens with which workers join.
pub const JOIN_TOKENS_PATH: &str = "/v1/join-tokens";
/// Browser login: `GET` returns the form, `POST` opens a session.
pub const LOGIN_PATH: &str = "/login";
/// Browser logout: `POST` ends the session.
pub const LOGOUT_PATH: &str = "/logout";
/// Versions of the product, its protocol and its numerics.
pub const VERSION_PATH: &str = "/v1/version";
/// The API as an OpenAPI document.
pub const DOCUMENT_PATH: &str = "/openapi.json";
/// The interactive API reference.
pub const DOCS_PATH: &str = "/docs";
/// Metrics of the master for Prometheus.
pub const METRICS_PATH: &str = "/metrics";
/// The master's CPU profile, in pprof format.
pub const CPU_PROFILE_PATH: &str = "/debug/pprof/profile";
/// The master's memory usage.
pub const HEAP_PATH: &str = "/debug/pprof/heap";
/// The master's threads.
pub const THREADS_PATH: &str = "/debug/threads";
/// Liveness probe: answers while the process runs; needs no token.
pub const HEALTH_PATH: &str = "/healthz";
/// Readiness probe: answers 200 while jobs are accepted; needs no token.
pub const READY_PATH: &str = "/readyz";

/// The header with a submission's idempotency key. The same key never creates two jobs.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";
/// The header with the leader's URL, in responses that a follower relays from the leader.
pub const LEADER_HEADER: &str = "quipu-leader";
/// The header with the number of the last applied command, in responses to clients that accept stale reads.
pub const APPLIED_HEADER: &str = "quipu-applied";
/// The header of the W3C trace context.
pub const TRACEPARENT_HEADER: &str = "traceparent";
/// Media type of batches and their responses: one JSON document per line.
pub const NDJSON_MEDIA_TYPE: &str = "application/x-ndjson";
/// Media type of errors (RFC 9457).
pub const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";

/// Default number of jobs in a page.
pub const PAGE_JOBS_DEFAULT: usize = 100;
/// Maximum number of jobs in a page, which is built in memory.
pub const PAGE_JOBS_MAX: usize = 1000;
/// Maximum length of an idempotency key, which is kept as long as its job.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;

/// Every token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TokenList {
    /// The tokens, sorted by id.
    pub tokens: Vec<quipu_spec::access::TokenView>,
}

/// The join tokens that are still valid.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenList {
    /// The join tokens, sorted by id.
    pub tokens: Vec<quipu_spec::access::JoinTokenView>,
}

/// A page of jobs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobPage {
    /// The jobs, oldest first unless newest first was requested.
    pub jobs: Vec<JobView>,
    /// Value of `after` for the next page; null on the last.
    pub next: Option<quipu_spec::ids::JobId>,
}

/// Outcome of one non-blank line of a batch, in request order. Exactly one of `job` and `error` is present.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct BatchLine {
    /// The accepted job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<quipu_spec::ids::JobId>,
    /// Why the job was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// Seconds to wait before retrying this line, if a retry can help.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
}

impl From<Result<quipu_spec::ids::JobId, ServiceError>> for BatchLine {
    fn from(result: Result<quipu_spec::ids::JobId, ServiceError>) -> Self {
        match result {
            Ok(job) => Self { job: Some(job), ..Self::default() },
            Err(error) => Self {
                job: None,
                retry_after_s: error.retry_after_s,
                error: Some(Problem::new(&error, error.kind.status())),
            },
        }
    }
}

impl BatchLine {
    /// Returns the submission's outcome; `None` if the line has neither a job nor an error.
    pub fn into_result(self) -> Option<Result<quipu_spec::ids::JobId, ServiceError>> {
        match (self.job, self.error) {
            (Some(job), None) => Some(Ok(job)),
            (None, Some(problem)) => Some(Err(problem.into_error(self.retry_after_s))),
            _ => None,
        }
    }
}

/// An explanation of a job's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// Human-readable lines.
    pub lines: Vec<String>,
}

/// Every recurring job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScheduleList {
    /// The schedules, sorted by id.
    pub schedules: Vec<ScheduleView>,
}

/// The nodes of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeList {
    /// The nodes, sorted by id.
    pub nodes: Vec<NodeView>,
}

/// The masters that share the job log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct MasterList {
    /// The masters; empty if the job log is not replicated.
    pub masters: Vec<MasterView>,
}

/// Versions that the master runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionView {
    /// Version of the product.
    pub version: String,
    /// Version of the protocol between nodes.
    pub protocol: u32,
    /// The numerics version, which identifies the definitions of functions, draws and reductions.
    pub numerics: u32,
}

/// Returns the media type of a results stream.
pub fn result_media_type(format: ResultFormat) -> &'static str {
    match format {
        ResultFormat::Csv => "text/csv; charset=utf-8",
        ResultFormat::Ndjson => "application/x-ndjson",
        ResultFormat::Plain => "text/plain; charset=utf-8",
        ResultFormat::Json => "application/json",
        ResultFormat::Parquet => "application/vnd.quipu.parquet-parts",
        ResultFormat::Arrow => "application/vnd.apache.arrow.stream",
    }
}

/// An error as the API writes it: RFC 9457 with the members `code`, `kind` and `place`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// A URI that names the problem: `urn:quipu:problem:` and the code.
    #[serde(rename = "type")]
    pub type_uri: String,
    /// A short summary, which is the same for all problems of one kind.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A description of this occurrence: the input, the position and the fix.
    pub detail: String,
    /// Stable code, such as `unknown_variable`.
    #[schema(value_type = String)]
    pub code: CodeText,
    /// With `bad_workbook`, the code that the workbook's first mistake has in a query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub query_code: Option<CodeText>,
    /// Machine-readable kind; some kinds share a status.
    pub kind: ErrorKind,
    /// The formula, line and column of the error, if it has a position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<FormulaPosition>,
}

impl Problem {
    /// Returns the problem for `error` with `status`. Its `retry_after_s` is sent as the header `Retry-After`.
    pub fn new(error: &ServiceError, status: u16) -> Self {
        Self {
            type_uri: format!("urn:quipu:problem:{}", error.code),
            title: title(error.kind).into(),
            status,
            detail: error.message.clone(),
            code: error.code.clone(),
            query_code: error.code.query_code().map(CodeText::from),
            kind: error.kind,
            place: error.place.clone(),
        }
    }

    /// Returns the error that this problem describes.
    pub fn into_error(self, retry_after_s: Option<u64>) -> ServiceError {
        let code = self.code.with_query_code(self.query_code.and_then(|code| code.parse().ok()));
        ServiceError { kind: self.kind, code, message: self.detail, place: self.place, retry_after_s }
    }
}

/// Returns the kind of error for the status of a response that is not a [`Problem`], such as one from a proxy or from a
/// server that is not a master.
pub fn kind_of(status: u16) -> ErrorKind {
    match status {
        401 => ErrorKind::Unauthenticated,
        403 => ErrorKind::Forbidden,
        404 => ErrorKind::NotFound,
        409 => ErrorKind::Conflict,
        413 | 414 | 431 => ErrorKind::TooLarge,
        422 => ErrorKind::Invalid,
        408 | 429 => ErrorKind::Busy,
        400..=499 => ErrorKind::Usage,
        502..=504 => ErrorKind::Unreachable,
        _ => ErrorKind::Internal,
    }
}

fn title(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Usage => "The request is malformed",
        ErrorKind::Invalid => "A formula or its data is refused",
        ErrorKind::NotFound => "There is no such thing",
        ErrorKind::Conflict => "The request conflicts with what is there",
        ErrorKind::Evaluation => "A row failed",
        ErrorKind::Cancelled => "The job was cancelled",
        ErrorKind::Deadline => "The deadline passed",
        ErrorKind::Busy => "Over a limit, try again",
        ErrorKind::TooLarge => "Larger than a limit allows",
        ErrorKind::Unauthenticated => "A valid token is needed",
        ErrorKind::Forbidden => "Not allowed",
        ErrorKind::Unreachable => "The cluster can't be reached",
        ErrorKind::Internal => "The service failed",
    }
}

/// Checks an idempotency key: 1 to [`IDEMPOTENCY_KEY_BYTES_MAX`] visible ASCII characters, so that it fits a header.
pub fn check_idempotency_key(key: &str) -> Result<(), ServiceError> {
    if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic()) {
        return Ok(());
    }
    let message = format!("the idempotency key is not 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters");
    Err(ServiceError::new(Code::BadIdempotencyKey, message))
}

/// Returns whether `text` is a W3C trace context of version 00 with a trace and a span. The standard requires that any
/// other text is ignored.
pub fn is_traceparent(text: &str) -> bool {
    text.parse::<TraceParent>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::{BatchLine, Problem, check_idempotency_key, kind_of};
    use crate::service::{Code, ErrorKind, FormulaPosition, ServiceError};
    use quipu_spec::ids::JobId;

    #[test]
    fn error_round_trips_through_a_problem_document() {
        let position = FormulaPosition { formula: "a*b".into(), line: 1, column: 2 };
        let error = ServiceError::new(Code::IntOverflow, "row 3 overflows").at(Some(position)).retry_after(7);
        let problem = Problem::new(&error, error.kind.status());
        let json = serde_json::to_value(&problem).unwrap();
        assert_eq!(json["type"], "urn:quipu:problem:int_overflow");
        assert_eq!(json["status"], 422);
        assert_eq!(json["kind"], "evaluation");
        assert_eq!(json["place"]["column"], 2);
        let back: Problem = serde_json::from_value(json).unwrap();
        assert_eq!(back.into_error(Some(7)), error);
    }

    #[test]
    fn batch_lines_round_trip() {
        let error = ServiceError::new(Code::TooManyJobs, "too many").retry_after(2);
        for result in [Ok(JobId(17)), Err(error)] {
            let json = serde_json::to_string(&BatchLine::from(result.clone())).unwrap();
            let back: BatchLine = serde_json::from_str(&json).unwrap();
            assert_eq!(back.into_result(), Some(result), "{json}");
        }
        assert_eq!(serde_json::to_string(&BatchLine::from(Ok(JobId(17)))).unwrap(), r#"{"job":17}"#);
        assert_eq!(BatchLine::default().into_result(), None);
    }

    #[test]
    fn http_status_without_a_problem_document_maps_to_an_error_kind() {
        for kind in [
            ErrorKind::Usage,
            ErrorKind::Invalid,
            ErrorKind::NotFound,
            ErrorKind::Conflict,
            ErrorKind::Busy,
            ErrorKind::TooLarge,
            ErrorKind::Unauthenticated,
            ErrorKind::Forbidden,
            ErrorKind::Unreachable,
            ErrorKind::Internal,
        ] {
            assert_eq!(kind_of(kind.status()), kind);
        }
        assert_eq!(kind_of(502), ErrorKind::Unreachable);
        assert_eq!(kind_of(418), ErrorKind::Usage);
        assert_eq!(kind_of(302), ErrorKind::Internal);
    }

    #[test]
    fn idempotency_key_must_be_visible_ascii() {
        assert!(check_idempotency_key("3f9c-a").is_ok());
        for bad in ["", "a b", "a\nb", "clé", &"x".repeat(129)] {
            assert_eq!(check_idempotency_key(bad).unwrap_err().code, "bad_idempotency_key", "{bad:?}");
        }
    }
}
