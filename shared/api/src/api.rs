//! The paths, headers, media types, bodies and errors of the HTTP API, shared by the server and the client.
//!
//! The body of `POST /v1/jobs` is the job spec itself; the idempotency key and the trace context are headers.

use crate::service::{Code, CodeText, ErrorKind, JobView, MasterView, NodeView, Place, ScheduleView, ServiceError};
use quipu_spec::job::ResultFormat;
use quipu_spec::trace::TraceParent;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Jobs: `POST` submits, `GET` lists.
pub const JOBS_PATH: &str = "/v1/jobs";
/// Many jobs: `POST` takes a [`SubmitRequest`](crate::service::SubmitRequest) a line, and answers a [`BatchLine`] each.
pub const BATCH_PATH: &str = "/v1/jobs:batch";
/// How many jobs there are: `GET`.
pub const COUNT_PATH: &str = "/v1/jobs:count";
/// The queue: `POST` to its actions `:pause` and `:resume`.
pub const QUEUE_PATH: &str = "/v1/queue";
/// Formulas that are evaluated at once: `POST` takes an [`EvalRequest`](crate::eval::EvalRequest).
pub const EVAL_PATH: &str = "/v1/eval";
/// Facts about a formula before it is evaluated: `POST` takes a [`CheckRequest`](crate::eval::CheckRequest).
pub const CHECK_PATH: &str = "/v1/check";
/// The functions of formulas.
pub const FUNCTIONS_PATH: &str = "/v1/functions";
/// Path at which queries are submitted.
pub const QUERIES_PATH: &str = "/v1/queries";
/// Path of the directories and URLs that a namespace may use.
pub const STORAGE_PATH: &str = "/v1/storage";
/// Functions that namespaces have for all their formulas: `GET` lists, `POST` adds.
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
/// The same now and at each change, at most twice a second, as server-sent events.
pub const EVENTS_PATH: &str = "/v1/events";
/// Tokens: `GET` lists, `POST` makes one, `DELETE` of one revokes it.
pub const TOKENS_PATH: &str = "/v1/tokens";
/// Tokens with which workers join.
pub const JOIN_TOKENS_PATH: &str = "/v1/join-tokens";
/// Browsers: `GET` gives the form, `POST` opens a session.
pub const LOGIN_PATH: &str = "/login";
/// Browsers: `POST` ends the session.
pub const LOGOUT_PATH: &str = "/logout";
/// Versions of the product, its protocol and its numerics.
pub const VERSION_PATH: &str = "/v1/version";
/// The API as an OpenAPI document.
pub const DOCUMENT_PATH: &str = "/openapi.json";
/// The same to browse.
pub const DOCS_PATH: &str = "/docs";
/// Metrics of the master for Prometheus.
pub const METRICS_PATH: &str = "/metrics";
/// The use of the master's processors, as a profile in pprof's form.
pub const CPU_PROFILE_PATH: &str = "/debug/pprof/profile";
/// The use of the master's memory.
pub const HEAP_PATH: &str = "/debug/pprof/heap";
/// The master's threads.
pub const THREADS_PATH: &str = "/debug/threads";
/// Answers while the process runs; needs no token.
pub const HEALTH_PATH: &str = "/healthz";
/// Answers 200 while jobs are accepted; needs no token.
pub const READY_PATH: &str = "/readyz";

/// The header with the key of a submission; the same key never makes two jobs.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";
/// The header with the URL of the leading master, in answers of that one which another master hands back.
pub const LEADER_HEADER: &str = "quipu-leader";
/// The header with the number of the last command that an answer knows of, where the client takes a stale one.
pub const APPLIED_HEADER: &str = "quipu-applied";
/// The header of the W3C trace context.
pub const TRACEPARENT_HEADER: &str = "traceparent";
/// Media type of batches and their answers: one JSON document a line.
pub const NDJSON_MEDIA_TYPE: &str = "application/x-ndjson";
/// Media type of errors (RFC 9457).
pub const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";

/// Jobs of a page if the request does not say.
pub const PAGE_JOBS_DEFAULT: usize = 100;
/// Jobs in a page at most: a page is built in memory.
pub const PAGE_JOBS_MAX: usize = 1000;
/// Bytes of an idempotency key at most; it is kept as long as its job.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;

/// Every token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TokenList {
    /// By id.
    pub tokens: Vec<quipu_spec::access::TokenView>,
}

/// The join tokens that are still valid.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenList {
    /// By id.
    pub tokens: Vec<quipu_spec::access::JoinTokenView>,
}

/// A page of jobs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobPage {
    /// Oldest first, or newest first where that was asked for.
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
    /// Seconds after which to try this line again, where that helps.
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
    /// The submission's outcome; `None` if the line has neither a job nor an error.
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
    /// By id.
    pub schedules: Vec<ScheduleView>,
}

/// The nodes of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeList {
    /// By id.
    pub nodes: Vec<NodeView>,
}

/// The masters that share the job log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct MasterList {
    /// Empty if the job log is not replicated.
    pub masters: Vec<MasterView>,
}

/// Versions that the master runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionView {
    /// Version of the product.
    pub version: String,
    /// `quipu_net::PROTOCOL_VERSION`.
    pub protocol: u32,
    /// [`quipu_calc::NUMERICS_VERSION`].
    pub numerics: u32,
}

/// The media type of a results stream.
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
    /// Kind of problem, the same for every one of its kind.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// This occurrence: the input, the position and the fix.
    pub detail: String,
    /// Stable code, such as `unknown_variable`.
    #[schema(value_type = String)]
    pub code: CodeText,
    /// Machine-readable kind; some kinds share a status.
    pub kind: ErrorKind,
    /// Formula, line and column, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
}

impl Problem {
    /// The problem for `error` with `status`. Its `retry_after_s` is sent as the header `Retry-After`.
    pub fn new(error: &ServiceError, status: u16) -> Self {
        Self {
            type_uri: format!("urn:quipu:problem:{}", error.code),
            title: title(error.kind).into(),
            status,
            detail: error.message.clone(),
            code: error.code.clone(),
            kind: error.kind,
            place: error.place.clone(),
        }
    }

    /// The error that this problem describes.
    pub fn into_error(self, retry_after_s: Option<u64>) -> ServiceError {
        ServiceError { kind: self.kind, code: self.code, message: self.detail, place: self.place, retry_after_s }
    }
}

/// The kind of error for a bare status, from an answer that is no [`Problem`]: that of a proxy, or of a server that is
/// no master.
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

/// Whether this is a trace context of W3C's version 00 with a trace and a span. Others are ignored, as the standard
/// requires.
pub fn is_traceparent(text: &str) -> bool {
    text.parse::<TraceParent>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::{BatchLine, Problem, check_idempotency_key, kind_of};
    use crate::service::{Code, ErrorKind, Place, ServiceError};
    use quipu_spec::ids::JobId;

    #[test]
    fn problem_keeps_an_error_whole() {
        let place = Place { formula: "a*b".into(), line: 1, column: 2 };
        let error = ServiceError::new(Code::IntOverflow, "row 3 overflows").at(Some(place)).retry_after(7);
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
    fn batch_lines_tell_of_a_job_or_of_an_error() {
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
    fn bare_status_means_the_kind_that_answers_with_it() {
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
    fn idempotency_keys_fit_a_header() {
        assert!(check_idempotency_key("3f9c-a").is_ok());
        for bad in ["", "a b", "a\nb", "clé", &"x".repeat(129)] {
            assert_eq!(check_idempotency_key(bad).unwrap_err().code, "bad_idempotency_key", "{bad:?}");
        }
    }
}
