//! The HTTP client: a remote cluster as a [`JobService`].
//!
//! Every request except an upload is retried for a few seconds after a lost connection. A submission keeps its idempotency
//! key, which is chosen before the first attempt, so no job is created twice. If a master is over a limit, a request is
//! retried after the delay that the master specifies, within the same time. A submission fails immediately in that case,
//! and the caller decides whether to wait.
//!
//! A master that becomes unreachable after it has answered may be restarting, so the client waits for it: for
//! [`ClientTimeouts::restart_patience`], a minute by default. Result streams and watches then resume where they stopped. If
//! a result stream ends early, the job's view shows whether the job or only the connection failed.
//!
//! With more than one master, the client uses one until it stops answering, and then fails over to the next with the same
//! idempotency key. Every master forwards requests to the leader; during an election the client retries. An untrusted
//! certificate on any master is reported immediately.

mod batch;
mod compression;
mod eval;
mod failure;
mod masters;
mod requests;
mod results;
mod sse;
#[cfg(test)]
mod tests;
mod traced;
mod upload;
mod watch;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use failure::{RequestFailure, answered};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use masters::Masters;
use quipu_api::api::{
    BACKUP_PATH, CHECK_PATH, CLUSTER_PATH, COUNT_PATH, Explanation, IDEMPOTENCY_KEY_HEADER, JOBS_PATH,
    JOIN_TOKENS_PATH, JobPage, JoinTokenList, LIBRARY_PATH, MASTERS_PATH, MasterList, NODES_PATH, NodeList,
    PAGE_JOBS_MAX, QUEUE_PATH, SCALE_PATH, SCHEDULES_PATH, STORAGE_PATH, ScheduleList, TOKENS_PATH, TRACEPARENT_HEADER,
    TokenList, UPLOADS_PATH, VERSION_PATH, VersionView, is_traceparent,
};
use quipu_api::detail::{AttemptList, ClusterView, JobDetail, JobTally, NodeAttempt, NodeAttemptList, ShardMap};
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated};
use quipu_api::library::{FunctionView, LibraryList, NewFunctions};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::selection::{ChangedJobs, JobChange, JobSelection};
use quipu_api::service::{
    Code, ErrorKind, JobQuery, JobService, JobView, MasterChange, MasterView, NamespaceStorage, NodeView,
    ScheduleChange, ScheduleView, ServiceError, SubmitRequest, Upload,
};
use quipu_net::backoff::{Backoff, Jitter};
use quipu_spec::access::{
    Caller, IssuedJoinToken, IssuedToken, JoinTokenView, Namespace, NewJoinToken, NewToken, TokenView,
};
use quipu_spec::ids::{JobId, NodeId, ScheduleId, TokenId};
use quipu_spec::job::ScheduleSpec;
use quipu_spec::trace::TraceParent;
use requests::{chosen, json, list_path};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, RequestBuilder, Response, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

/// Maximum size of a JSON response. A page of a thousand jobs with their row errors is far smaller.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Failed tries before [`OnAway`] is called. A single lost connection does not mean that the master is unreachable.
const AWAY_TRIES: u32 = 2;
/// The longest time that a leader election takes. [`OnAway`] is not called before it has passed.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum factor by which [`ClientTimeouts::backoff`] grows, before jitter.
const BACKOFF_GROWTH_MAX: u32 = 16;
/// The longest pause between two tries, with jitter.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A callback for when the client waits for an unreachable master. Its argument is whether a job continues meanwhile.
/// It may be called many times.
pub type OnAway = Arc<dyn Fn(bool) + Send + Sync>;

/// How to reach a cluster.
pub struct ClientConfig {
    /// `https://host:port`, or `http://` to loopback; a path before `/v1` may follow. Several masters of one cluster are
    /// separated by commas.
    pub url: String,
    /// The bearer token; wiped from memory once it is in the header.
    pub token: Option<String>,
    /// Certificate authorities (PEM) to trust instead of the system's.
    pub ca_pem: Option<Vec<u8>>,
    /// Timeouts and retry limits.
    pub timeouts: ClientTimeouts,
    /// The namespace of submitted and listed jobs, for requests that do not name one.
    pub namespace: Option<Namespace>,
    /// Called while the client waits for the master.
    pub on_away: Option<OnAway>,
    /// The trace of requests that do not name one.
    pub trace: Option<TraceParent>,
}

// Implemented by hand, so that the token never reaches a log.
impl fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientConfig")
            .field("url", &self.url)
            .field("token", &self.token.as_ref().map(|_| "***"))
            .field("ca_pem", &self.ca_pem.is_some())
            .field("timeouts", &self.timeouts)
            .finish()
    }
}

impl ClientConfig {
    /// Returns a configuration with the system's certificate authorities and the default timeouts.
    pub fn new(url: impl Into<String>, token: Option<String>) -> Self {
        Self {
            url: url.into(),
            token,
            ca_pem: None,
            timeouts: ClientTimeouts::default(),
            namespace: None,
            on_away: None,
            trace: None,
        }
    }
}

/// The client's timeouts and retry limits.
#[derive(Clone, Debug)]
pub struct ClientTimeouts {
    /// Timeout for establishing a connection, including TLS.
    pub connect: Duration,
    /// Timeout for a whole response, or for the head of a stream.
    pub request: Duration,
    /// Longest silence on an event stream. The server sends a comment every 15 s.
    pub event_idle: Duration,
    /// Maximum number of tries of a request at each master, including the first, and of a lost watch.
    pub tries_max: u32,
    /// Delay before the second try of a master. It doubles with each further try, and has 50 % jitter.
    pub backoff: Duration,
    /// Time after the first try within which a request is retried, whether the connection was lost or the master was
    /// busy.
    pub retry_within: Duration,
    /// How long to wait for an unreachable master that has answered before.
    pub restart_patience: Duration,
}

impl Default for ClientTimeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(5),
            request: Duration::from_secs(60),
            event_idle: Duration::from_secs(45),
            tries_max: 4,
            backoff: Duration::from_millis(100),
            retry_within: Duration::from_secs(20),
            restart_patience: Duration::from_secs(60),
        }
    }
}

/// Reaction to a master that is over a limit (429).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Busy {
    /// Waits for the master's `Retry-After` delay, within [`ClientTimeouts::retry_within`].
    Wait,
    /// Fails immediately, so that the caller decides whether and how long to wait.
    Tell,
}

/// A cluster over HTTP. Clones share their connections.
#[derive(Clone)]
pub struct HttpClient {
    masters: Arc<Masters>,
    timeouts: ClientTimeouts,
    namespace: Option<Namespace>,
    /// Whether any master has ever answered.
    reached: Arc<AtomicBool>,
    on_away: Option<OnAway>,
    /// Whether this client follows a job, which continues while the master is unreachable.
    following: bool,
    trace: Option<TraceParent>,
}

quipu_spec::impl_send_sync!(HttpClient { masters, timeouts, namespace, reached, on_away, following, trace });

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpClient").field("base", &self.url()).finish_non_exhaustive()
    }
}

impl HttpClient {
    /// Creates a client without sending anything. An invalid `config` fails with [`ErrorKind::Usage`].
    pub fn new(config: ClientConfig) -> Result<Self, ServiceError> {
        let ClientConfig { url, token, ca_pem, timeouts, namespace, on_away, trace } = config;
        let masters = Arc::new(Masters::new(&url, token, ca_pem.as_deref(), timeouts.connect)?);
        Ok(Self { masters, timeouts, namespace, reached: Arc::default(), on_away, following: false, trace })
    }

    /// Returns the URL of the current master.
    pub fn url(&self) -> &str {
        self.base().as_str()
    }

    fn base(&self) -> &Url {
        &self.masters.asked().base
    }

    /// Fetches the master's version.
    pub async fn version(&self) -> Result<VersionView, ServiceError> {
        self.get(VERSION_PATH).await
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let master = self.masters.asked();
        let mut url = master.base.clone();
        let (path, query) = path.split_once('?').map_or((path, None), |(path, query)| (path, Some(query)));
        url.set_path(&format!("{}{}", master.base.path(), path.trim_start_matches('/')));
        url.set_query(query);
        master.http.request(method, url)
    }

    /// Replaces the default namespace with this client's namespace, if it has one.
    fn place(&self, namespace: &mut Namespace) {
        if namespace.is_default()
            && let Some(own) = &self.namespace
        {
            *namespace = own.clone();
        }
    }

    /// Marks this client as following a job.
    fn following(self) -> Self {
        Self { following: true, ..self }
    }

    /// Fails over to a master that answers, and waits for a leader. Called before a request that can't be retried.
    async fn find_master(&self) -> Result<(), ServiceError> {
        if self.masters.count() > 1 {
            // This request succeeds only when there is a leader.
            self.count_jobs(None).await?;
        }
        Ok(())
    }

    /// Creates a token. The request is not retried, because that might create a second token.
    async fn make_token<T: DeserializeOwned>(&self, path: &str, token: &impl Serialize) -> Result<T, ServiceError> {
        self.find_master().await?;
        let request = self.request(Method::POST, path).header(CONTENT_TYPE, "application/json");
        let sent = self.send_once(request.body(json("token", token)?)).await.map_err(|failure| failure.error)?;
        let body = Zeroizing::new(read_answer(self.base(), answered(self.base(), sent).await?).await?.to_vec());
        serde_json::from_slice(&body).map_err(|_| {
            // Do not quote the answer in the message: it may contain the new token.
            let message = format!("the response of {} is not a token", self.base());
            ServiceError::new(Code::BadAnswer, message)
        })
    }

    /// Sends a request with retries, and returns the response if it is a success. `make` builds the request for each
    /// try.
    async fn send(&self, make: impl Fn() -> RequestBuilder, busy: Busy) -> Result<Response, ServiceError> {
        self.masters.prefer_nearest().await;
        let begun = Instant::now();
        let (mut tries, mut busy_since, mut is_told) = (0, None, false);
        let (masters, mut leaderless) = (self.masters.count(), None);
        loop {
            tries += 1;
            let turn = self.masters.turn();
            let failure = match self.send_once(make()).await {
                Ok(response) => match (answered(self.base(), response).await, busy) {
                    (Err(error), Busy::Wait) if error.kind == ErrorKind::Busy => {
                        let since = *busy_since.get_or_insert_with(Instant::now);
                        let pause = self.pause(&error, since).ok_or(error)?;
                        tokio::time::sleep(pause).await;
                        // The master answered, so the count of connection failures starts again.
                        tries = 0;
                        continue;
                    }
                    // The master is starting or stopping, or there is no leader: treat this like a lost connection.
                    (Err(error), _) if error.kind == ErrorKind::Unreachable => {
                        let is_cluster = matches!(error.known_code(), Some(Code::NoLeader | Code::Undecided));
                        self.reached.fetch_or(is_cluster, Ordering::Relaxed);
                        RequestFailure { may_retry: self.is_reached(), is_tls: false, error }
                    }
                    (answer, _) => {
                        let foreign =
                            answer.as_ref().is_err_and(|error| error.known_code() == Some(Code::ForeignAnswer));
                        self.reached.fetch_or(!foreign, Ordering::Relaxed);
                        return answer;
                    }
                },
                Err(failure) => failure,
            };
            let elapsed = begun.elapsed();
            let waits = self.is_reached() && elapsed < self.timeouts.restart_patience;
            let tries_on =
                tries < self.timeouts.tries_max.saturating_mul(masters) && elapsed < self.timeouts.retry_within;
            if failure.error.known_code() == Some(Code::NoLeader) {
                leaderless = Some(failure.error.clone());
            }
            // Another master may have a valid certificate.
            let is_certificate_of_one = masters > 1 && failure.is_tls && (waits || tries < masters);
            // Every master is tried at least once, however long the first one took to time out.
            if !(failure.may_retry && (waits || tries_on || tries < masters) || is_certificate_of_one) {
                // A live master's `NoLeader` is more informative than a dead master's connection error.
                let is_silence = failure.error.known_code() == Some(Code::Unreachable);
                return Err(if is_silence { leaderless.unwrap_or(failure.error) } else { failure.error });
            }
            self.masters.pass(turn);
            let is_one_of_several = masters > 1 || failure.error.known_code() == Some(Code::NoLeader);
            let is_away = if is_one_of_several { elapsed >= ELECTION_TIMEOUT } else { tries >= AWAY_TRIES };
            if waits
                && is_away
                && !is_told
                && let Some(on_away) = &self.on_away
            {
                is_told = true;
                on_away(self.following);
            }
            tracing::debug!(tries, error = %failure.error, "request retried");
            // Try the next master immediately, and back off only after a full round.
            if tries % masters == 0 {
                self.back_off(tries / masters).await;
            }
        }
    }

    /// Waits at most the request timeout for the head of an answer.
    async fn send_once(&self, request: RequestBuilder) -> Result<Response, RequestFailure> {
        match tokio::time::timeout(self.timeouts.request, traced::send(request, self.trace)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(RequestFailure::from_reqwest(self.base(), &error)),
            Err(_) => Err(RequestFailure::timed_out(self.base(), self.timeouts.request)),
        }
    }

    /// Returns how long to wait for a busy master, or `None` if that would exceed `retry_within` or the master sent no
    /// `Retry-After`.
    fn pause(&self, error: &ServiceError, begun: Instant) -> Option<Duration> {
        if error.known_code() == Some(Code::ForeignAnswer) {
            return None;
        }
        let pause = Duration::from_secs(error.retry_after_s?).max(self.timeouts.backoff);
        // Add jitter, so that clients with the same delay do not retry together.
        let pause = pause.mul_f64(rand::random_range(1.0..1.25));
        (begun.elapsed() + pause < self.timeouts.retry_within).then_some(pause)
    }

    fn is_reached(&self) -> bool {
        self.reached.load(Ordering::Relaxed)
    }

    async fn back_off(&self, tries: u32) {
        let first = self.timeouts.backoff;
        let backoff = Backoff::new(first, first.saturating_mul(BACKOFF_GROWTH_MAX));
        let pause = backoff.jittered(tries.saturating_sub(1), Jitter::Centred, rand::random());
        tokio::time::sleep(pause.min(BACKOFF_MAX)).await;
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ServiceError> {
        self.ask(|| self.request(Method::GET, path), Busy::Wait).await
    }

    /// Sends a request and parses its JSON response. A connection that is lost while reading the body is not retried.
    async fn ask<T: DeserializeOwned>(&self, make: impl Fn() -> RequestBuilder, busy: Busy) -> Result<T, ServiceError> {
        let body = self.ask_bytes(make, busy).await?;
        serde_json::from_slice(&body).map_err(|error| {
            let message = format!("read the answer of {}: {error}; is it a Quipu master of this version?", self.base());
            ServiceError::new(Code::BadAnswer, message)
        })
    }

    /// Like [`Self::ask`], but returns the answer's bytes.
    async fn ask_bytes(&self, make: impl Fn() -> RequestBuilder, busy: Busy) -> Result<Bytes, ServiceError> {
        let response = self.send(make, busy).await?;
        let read = read_answer(self.base(), response);
        tokio::time::timeout(self.timeouts.request, read)
            .await
            .map_err(|_| RequestFailure::timed_out(self.base(), self.timeouts.request).error)?
    }
}

async fn read_answer(base: &Url, response: Response) -> Result<Bytes, ServiceError> {
    let mut pieces = response.bytes_stream();
    let mut whole = BytesMut::new();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(|error| RequestFailure::from_reqwest(base, &error).error)?;
        if whole.len() + piece.len() > ANSWER_BYTES_MAX {
            let message = format!("the answer of {base} is larger than {ANSWER_BYTES_MAX} bytes");
            return Err(ServiceError::new(Code::AnswerTooLarge, message));
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.freeze())
}

#[async_trait]
impl JobService for HttpClient {
    async fn evaluate_with_notes(&self, _: &Caller, mut request: EvalRequest) -> Result<Evaluated, ServiceError> {
        self.place(&mut request.namespace);
        eval::evaluate(self, request).await
    }

    async fn check(&self, _: &Caller, mut request: CheckRequest) -> Result<CheckAnswer, ServiceError> {
        self.place(&mut request.namespace);
        let body = json("formula", &request)?;
        let make =
            || self.request(Method::POST, CHECK_PATH).header(CONTENT_TYPE, "application/json").body(body.clone());
        self.ask(make, Busy::Wait).await
    }

    async fn submit(&self, request: SubmitRequest) -> Result<JobView, ServiceError> {
        let SubmitRequest { mut spec, traceparent, idempotency_key, token: _ } = request;
        self.place(&mut spec.queue.namespace);
        let key = chosen(idempotency_key)?;
        let body = json("job's spec", &spec)?;
        let traceparent = traceparent.filter(|text| is_traceparent(text));
        let make = || {
            let request = self.request(Method::POST, JOBS_PATH).header(IDEMPOTENCY_KEY_HEADER, &key);
            let request = request.header(CONTENT_TYPE, "application/json").body(body.clone());
            match &traceparent {
                Some(traceparent) => request.header(TRACEPARENT_HEADER, traceparent),
                None => request,
            }
        };
        self.ask(make, Busy::Tell).await
    }

    async fn cancel(&self, job: JobId) -> Result<(), ServiceError> {
        self.send(|| self.request(Method::POST, &format!("{JOBS_PATH}/{job}:cancel")), Busy::Wait).await.map(drop)
    }

    async fn change_jobs(&self, mut selection: JobSelection, change: JobChange) -> Result<ChangedJobs, ServiceError> {
        selection.namespace = selection.namespace.or_else(|| self.namespace.clone());
        let mut path = format!("{JOBS_PATH}:{}", change.name());
        if let JobChange::Prioritise(priority) = change {
            path.push_str(&format!("?priority={priority}"));
        }
        let body = json("selection of jobs", &selection)?;
        let make = || self.request(Method::POST, &path).header(CONTENT_TYPE, "application/json").body(body.clone());
        self.ask(make, Busy::Wait).await
    }

    async fn pause_queue(&self, namespace: Option<&Namespace>, paused: bool) -> Result<(), ServiceError> {
        let scope = namespace.or(self.namespace.as_ref()).map(|namespace| format!("?namespace={namespace}"));
        let path =
            format!("{QUEUE_PATH}:{}{}", if paused { "pause" } else { "resume" }, scope.as_deref().unwrap_or_default());
        self.send(|| self.request(Method::POST, &path), Busy::Wait).await.map(drop)
    }

    async fn job(&self, job: JobId) -> Result<JobView, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}")).await
    }

    async fn jobs(&self, mut query: JobQuery) -> Result<Vec<JobView>, ServiceError> {
        query.namespace = query.namespace.or_else(|| self.namespace.clone());
        let (mut after, limit) = (query.after, query.limit);
        let mut jobs = Vec::new();
        while jobs.len() < limit {
            let page_limit = (limit - jobs.len()).min(PAGE_JOBS_MAX);
            let cursor = after.map(|job| format!("&after={job}")).unwrap_or_default();
            let page: JobPage = self.get(&(list_path(&query, page_limit) + &cursor)).await?;
            jobs.extend(page.jobs.into_iter().take(page_limit));
            match page.next {
                // A cursor that does not advance would make an endless loop.
                Some(next) if after.is_none_or(|after| next != after && (next < after) == query.newest_first) => {
                    after = Some(next);
                }
                _ => break,
            }
        }
        Ok(jobs)
    }

    async fn count_jobs(&self, namespace: Option<&Namespace>) -> Result<JobTally, ServiceError> {
        match namespace.or(self.namespace.as_ref()) {
            Some(namespace) => self.get(&format!("{COUNT_PATH}?namespace={namespace}")).await,
            None => self.get(COUNT_PATH).await,
        }
    }

    /// Reconnects when the stream is lost. After [`ClientTimeouts::tries_max`] losses and at least
    /// [`ClientTimeouts::restart_patience`] without progress of the job, the stream ends without a final state.
    async fn watch(&self, job: JobId) -> Result<BoxStream<'static, JobView>, ServiceError> {
        watch::watch(self.clone(), job).await
    }

    async fn results(&self, job: JobId) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        results::results(self.clone(), job, 0).await
    }

    async fn results_from(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        results::results(self.clone(), job, offset).await
    }

    /// Never retries, because the stream of bytes can't be read twice.
    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        let mut namespace = namespace.clone();
        self.place(&mut namespace);
        let named = (!namespace.is_default()).then(|| format!("namespace={namespace}"));
        let query: Vec<String> = named.into_iter().chain(digest.map(|digest| format!("digest={digest}"))).collect();
        let path =
            if query.is_empty() { UPLOADS_PATH.to_owned() } else { format!("{UPLOADS_PATH}?{}", query.join("&")) };
        self.find_master().await?;
        self.put_upload(&path, bytes, self.is_worth_compressing().await?).await
    }

    async fn nodes(&self) -> Result<Vec<NodeView>, ServiceError> {
        Ok(self.get::<NodeList>(NODES_PATH).await?.nodes)
    }

    async fn cluster(&self) -> Result<ClusterView, ServiceError> {
        self.get(CLUSTER_PATH).await
    }

    async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.send(|| self.request(Method::POST, &format!("{NODES_PATH}/{node}:drain")), Busy::Wait).await.map(drop)
    }

    async fn forget_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.send(|| self.request(Method::POST, &format!("{NODES_PATH}/{node}:forget")), Busy::Wait).await.map(drop)
    }

    async fn submit_batch(
        &self,
        requests: Vec<SubmitRequest>,
    ) -> Result<Vec<Result<JobId, ServiceError>>, ServiceError> {
        batch::submit(self, requests).await
    }

    async fn retry(&self, job: JobId, idempotency_key: Option<String>) -> Result<JobView, ServiceError> {
        let key = chosen(idempotency_key)?;
        let path = format!("{JOBS_PATH}/{job}:retry");
        let make = || self.request(Method::POST, &path).header(IDEMPOTENCY_KEY_HEADER, &key);
        self.ask(make, Busy::Tell).await
    }

    async fn verify(
        &self,
        job: JobId,
        permille: Option<u32>,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let key = chosen(idempotency_key)?;
        let share = permille.map(|permille| format!("?permille={permille}")).unwrap_or_default();
        let path = format!("{JOBS_PATH}/{job}:verify{share}");
        let make = || self.request(Method::POST, &path).header(IDEMPOTENCY_KEY_HEADER, &key);
        self.ask(make, Busy::Tell).await
    }

    async fn forget(&self, job: JobId) -> Result<(), ServiceError> {
        let path = format!("{JOBS_PATH}/{job}");
        self.send(|| self.request(Method::DELETE, &path), Busy::Wait).await.map(drop)
    }

    async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        Ok(self.get::<Explanation>(&format!("{JOBS_PATH}/{job}/explain")).await?.lines)
    }

    async fn job_detail(&self, job: JobId) -> Result<JobDetail, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}/detail")).await
    }

    async fn job_shards(&self, job: JobId) -> Result<ShardMap, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}/shards")).await
    }

    async fn job_attempts(&self, job: JobId) -> Result<AttemptList, ServiceError> {
        self.get(&format!("{JOBS_PATH}/{job}/attempts")).await
    }

    async fn node_attempts(&self, node: NodeId) -> Result<Vec<NodeAttempt>, ServiceError> {
        Ok(self.get::<NodeAttemptList>(&format!("{NODES_PATH}/{node}/attempts")).await?.attempts)
    }

    async fn add_schedule(
        &self,
        mut spec: ScheduleSpec,
        idempotency_key: Option<String>,
    ) -> Result<ScheduleView, ServiceError> {
        self.place(&mut spec.job.queue.namespace);
        let key = chosen(idempotency_key)?;
        let body = json("schedule", &spec)?;
        let make = || {
            let request = self.request(Method::POST, SCHEDULES_PATH).header(IDEMPOTENCY_KEY_HEADER, &key);
            request.header(CONTENT_TYPE, "application/json").body(body.clone())
        };
        self.ask(make, Busy::Tell).await
    }

    async fn schedules(&self, namespace: Option<&Namespace>) -> Result<Vec<ScheduleView>, ServiceError> {
        let mut schedules = self.get::<ScheduleList>(SCHEDULES_PATH).await?.schedules;
        schedules.retain(|view| namespace.is_none_or(|wanted| view.spec.job.queue.namespace == *wanted));
        Ok(schedules)
    }

    async fn schedule(&self, schedule: ScheduleId) -> Result<ScheduleView, ServiceError> {
        self.get(&format!("{SCHEDULES_PATH}/{schedule}")).await
    }

    async fn edit_schedule(&self, schedule: ScheduleId, spec: ScheduleSpec) -> Result<ScheduleView, ServiceError> {
        let (path, body) = (format!("{SCHEDULES_PATH}/{schedule}"), json("schedule", &spec)?);
        let make = || self.request(Method::PUT, &path).header(CONTENT_TYPE, "application/json").body(body.clone());
        self.ask(make, Busy::Tell).await
    }

    async fn run_schedule(
        &self,
        schedule: ScheduleId,
        idempotency_key: Option<String>,
    ) -> Result<JobView, ServiceError> {
        let (path, key) = (format!("{SCHEDULES_PATH}/{schedule}:run"), chosen(idempotency_key)?);
        self.ask(|| self.request(Method::POST, &path).header(IDEMPOTENCY_KEY_HEADER, &key), Busy::Tell).await
    }

    async fn change_schedule(
        &self,
        schedule: ScheduleId,
        change: ScheduleChange,
    ) -> Result<ScheduleView, ServiceError> {
        let (method, action) = match change {
            ScheduleChange::Pause => (Method::POST, ":pause"),
            ScheduleChange::Resume => (Method::POST, ":resume"),
            ScheduleChange::Remove => (Method::DELETE, ""),
        };
        let path = format!("{SCHEDULES_PATH}/{schedule}{action}");
        self.ask(|| self.request(method.clone(), &path), Busy::Wait).await
    }

    async fn add_functions(&self, _: &Caller, mut functions: NewFunctions) -> Result<Vec<FunctionView>, ServiceError> {
        self.place(&mut functions.namespace);
        let body = json("functions", &functions)?;
        let make =
            || self.request(Method::POST, LIBRARY_PATH).header(CONTENT_TYPE, "application/json").body(body.clone());
        Ok(self.ask::<LibraryList>(make, Busy::Wait).await?.functions)
    }

    async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        let scope = namespace.or(self.namespace.as_ref()).map(|namespace| format!("?namespace={namespace}"));
        Ok(self.get::<LibraryList>(&format!("{LIBRARY_PATH}{}", scope.unwrap_or_default())).await?.functions)
    }

    async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        let scope = namespace.or(self.namespace.as_ref()).map(|namespace| format!("?namespace={namespace}"));
        self.get(&format!("{STORAGE_PATH}{}", scope.unwrap_or_default())).await
    }

    async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError> {
        let mut namespace = namespace.clone();
        self.place(&mut namespace);
        let path = format!("{LIBRARY_PATH}/{name}?namespace={namespace}");
        self.ask(|| self.request(Method::DELETE, &path), Busy::Wait).await
    }

    async fn add_token(&self, token: NewToken) -> Result<IssuedToken, ServiceError> {
        self.make_token(TOKENS_PATH, &token).await
    }

    async fn add_join_token(&self, token: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        self.make_token(JOIN_TOKENS_PATH, &token).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        Ok(self.get::<JoinTokenList>(JOIN_TOKENS_PATH).await?.tokens)
    }

    async fn scale(&self, bounds: ScaleBounds) -> Result<ScaleView, ServiceError> {
        let given = [("min", bounds.min), ("max", bounds.max)].into_iter();
        let query: Vec<String> = given.filter_map(|(name, bound)| Some(format!("{name}={}", bound?))).collect();
        self.get(&format!("{SCALE_PATH}?{}", query.join("&"))).await
    }

    async fn masters(&self) -> Result<Vec<MasterView>, ServiceError> {
        Ok(self.get::<MasterList>(MASTERS_PATH).await?.masters)
    }

    async fn masters_at_hand(&self) -> Result<Vec<MasterView>, ServiceError> {
        Ok(self.get::<MasterList>(&format!("{MASTERS_PATH}?stale=1")).await?.masters)
    }

    async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let response = self.send(|| self.request(Method::POST, BACKUP_PATH), Busy::Wait).await?;
        let base = self.base().clone();
        Ok(response.bytes_stream().map_err(move |error| RequestFailure::from_reqwest(&base, &error).error).boxed())
    }

    async fn change_master(&self, master: String, change: MasterChange) -> Result<(), ServiceError> {
        let path = format!("{MASTERS_PATH}/{master}:{}", change.name());
        self.send(|| self.request(Method::POST, &path), Busy::Wait).await.map(drop)
    }

    async fn revoke_node(&self, node: NodeId) -> Result<(), ServiceError> {
        self.send(|| self.request(Method::POST, &format!("{NODES_PATH}/{node}:revoke")), Busy::Wait).await.map(drop)
    }

    async fn tokens(&self) -> Result<Vec<TokenView>, ServiceError> {
        Ok(self.get::<TokenList>(TOKENS_PATH).await?.tokens)
    }

    async fn revoke_token(&self, token: TokenId) -> Result<(), ServiceError> {
        let path = format!("{TOKENS_PATH}/{token}");
        self.send(|| self.request(Method::DELETE, &path), Busy::Wait).await.map(drop)
    }
}
