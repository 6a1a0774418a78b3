//! The HTTP client: a remote cluster as a [`JobService`](crate::service::JobService).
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
mod service;
mod sse;
#[cfg(test)]
mod tests;
mod traced;
mod upload;
mod watch;

use bytes::{Bytes, BytesMut};
use failure::{RequestFailure, answered};
use futures_util::StreamExt;
use masters::Masters;
use quipu_api::api::{VERSION_PATH, VersionView};
use quipu_api::service::{Code, ErrorKind, ServiceError, StatusService};
use quipu_net::backoff::{Backoff, Jitter};
use quipu_spec::access::Namespace;
use quipu_spec::trace::TraceParent;
use requests::json;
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

/// The number of failed tries after which [`OnAway`] is called. A single lost connection does not mean that the master
/// is unreachable.
const UNREACHABLE_TRIES: u32 = 2;

/// The longest time that a leader election takes. [`OnAway`] is not called before it has passed.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum factor by which [`ClientTimeouts::backoff`] grows, before jitter.
const BACKOFF_GROWTH_MAX: u32 = 16;

/// The longest pause between two tries, with jitter.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A callback that is called while the client waits for an unreachable master, possibly many times. Its argument is
/// `true` if the client is following a job, which keeps running in the meantime.
pub type OnAway = Arc<dyn Fn(bool) + Send + Sync>;

/// The configuration of an [`HttpClient`].
pub struct ClientConfig {
    /// The master's URL: `https://host:port`, or `http://` for loopback. It may end with a path prefix, which precedes
    /// `/v1`. The URLs of several masters of one cluster are separated by commas.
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
    /// The trace context for requests that do not specify their own.
    pub trace: Option<TraceParent>,
}

// `Debug` is implemented by hand, so that the token never appears in a log.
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
    /// Maximum number of tries of a request at each master, including the first try. It also limits the reconnections
    /// of a job watch.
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

/// What the client does when a master answers 429 because a limit is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Busy {
    /// Waits for the master's `Retry-After` delay, within [`ClientTimeouts::retry_within`].
    Wait,
    /// Fails immediately, so that the caller decides whether and how long to wait.
    Fail,
}

/// A client of a cluster's HTTP API. Clones share their connections.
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

/// Builds the request for each try. It is a trait object, so that the retry loop is compiled once.
type MakeRequest<'a> = dyn Fn() -> RequestBuilder + Sync + 'a;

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
    fn apply_namespace(&self, namespace: &mut Namespace) {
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
            // Counting jobs serves as a probe, because it succeeds only when there is a leader.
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

    /// Sends a request with retries, and returns the response if it is a success.
    async fn send(&self, make: &MakeRequest<'_>, busy: Busy) -> Result<Response, ServiceError> {
        self.masters.prefer_nearest().await;
        let begun = Instant::now();
        let (mut tries, mut busy_since, mut is_reported) = (0, None, false);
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
            // After a TLS error, try the other masters, because one of them may have a valid certificate.
            let is_certificate_of_one = masters > 1 && failure.is_tls && (waits || tries < masters);
            // Every master is tried at least once, however long the first one took to time out.
            if !(failure.may_retry && (waits || tries_on || tries < masters) || is_certificate_of_one) {
                // If the last master was unreachable, report an earlier `NoLeader` error from a live master instead,
                // because it is more informative.
                let is_silence = failure.error.known_code() == Some(Code::Unreachable);
                return Err(if is_silence { leaderless.unwrap_or(failure.error) } else { failure.error });
            }
            self.masters.pass(turn);
            let is_one_of_several = masters > 1 || failure.error.known_code() == Some(Code::NoLeader);
            let is_unreachable =
                if is_one_of_several { elapsed >= ELECTION_TIMEOUT } else { tries >= UNREACHABLE_TRIES };
            if waits
                && is_unreachable
                && !is_reported
                && let Some(on_away) = &self.on_away
            {
                is_reported = true;
                on_away(self.following);
            }
            tracing::debug!(tries, error = %failure.error, "request retried");
            // Try the next master immediately, and back off only after a full round.
            if tries % masters == 0 {
                self.back_off(tries / masters).await;
            }
        }
    }

    /// Sends a request once, and waits at most the request timeout for the response headers.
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
    async fn ask<T: DeserializeOwned>(
        &self,
        make: impl Fn() -> RequestBuilder + Sync,
        busy: Busy,
    ) -> Result<T, ServiceError> {
        let body = self.ask_bytes(&make, busy).await?;
        serde_json::from_slice(&body).map_err(|error| {
            let message = format!("read the answer of {}: {error}; is it a Quipu master of this version?", self.base());
            ServiceError::new(Code::BadAnswer, message)
        })
    }

    /// Like [`Self::ask`], but returns the raw response body.
    async fn ask_bytes(&self, make: &MakeRequest<'_>, busy: Busy) -> Result<Bytes, ServiceError> {
        let response = self.send(make, busy).await?;
        let read = read_answer(self.base(), response);
        tokio::time::timeout(self.timeouts.request, read)
            .await
            .map_err(|_| RequestFailure::timed_out(self.base(), self.timeouts.request).error)?
    }
}

async fn read_answer(base: &Url, response: Response) -> Result<Bytes, ServiceError> {
    let mut chunks = response.bytes_stream();
    let mut whole = BytesMut::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| RequestFailure::from_reqwest(base, &error).error)?;
        if whole.len() + chunk.len() > ANSWER_BYTES_MAX {
            let message = format!("the answer of {base} is larger than {ANSWER_BYTES_MAX} bytes");
            return Err(ServiceError::new(Code::AnswerTooLarge, message));
        }
        whole.extend_from_slice(&chunk);
    }
    Ok(whole.freeze())
}
