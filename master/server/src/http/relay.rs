//! Lets any master serve any request. A follower relays to the leader what only the leader knows or may change, and
//! streams the response back. It never redirects, because clients drop their token when they change hosts.
//!
//! The follower's guard has admitted the request within its own limits; the leader's guard checks it again, against the
//! latest tokens. Masters authenticate each other with the cluster secret ([`PeerChannel`]), so the leader trusts the
//! client address that the follower reports.

use super::leader_pool::{DIAL_PAUSE, LeaderPool};
use super::{ApiState, Declared, NextStage, streams};
use crate::ui;
use crate::web::headers::{BUSY_RETRY_AFTER_S, accepts_html, request_host};
use crate::web::limiter::Connection;
use crate::web::refusal::{Refusal, bad_query};
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::uri::{PathAndQuery, Scheme};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, Uri, Version, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use quipu_api::api::{APPLIED_HEADER, BATCH_PATH, JOBS_PATH, LEADER_HEADER, QUERIES_PATH};
use quipu_api::service::Code;
use quipu_master_access::pool::{PermitPool, PermitUsage, client_of};
use quipu_master_access::shares::Claim;
use quipu_master_cluster::leadership::{Lead, Leader, Leadership, ReplicaState};
use quipu_master_jobs::errors::store_error;
use quipu_master_store::{Store, StoreError};
use quipu_net::link::PeerChannel;
use quipu_spec::access::Caller;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The ALPN protocol between masters: HTTP/2, on the port that serves clients.
pub const PROTOCOL: &[u8] = b"quipu-masters/1";

/// The header that counts how often a request was relayed.
const HOPS_HEADER: &str = "quipu-hops";
/// Maximum number of relays, so that a request does not loop while the masters disagree about the leader.
const HOPS_MAX: u64 = 2;
/// Maximum attempts to send a request over connections that turn out to be closed.
const TRIES_MAX: u32 = 3;
/// How long a master that has lost the leadership may take to finish a response, such as the response to the request
/// that transferred the leadership.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Headers that are not relayed to the leader: hop-by-hop headers, and the forwarding headers of proxies, since this
/// master adds its own `Forwarded` header.
const NOT_PASSED_ON: [&str; 12] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
    "expect",
    "host",
    "forwarded",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-host",
    HOPS_HEADER,
];

/// What a master with a replicated job log needs for relaying: the current leader, and a channel to its peers.
#[derive(Clone)]
pub struct MasterPeers {
    pub leadership: Leadership,
    pub replica: watch::Receiver<ReplicaState>,
    /// The channel that speaks [`PROTOCOL`].
    pub channel: PeerChannel,
    /// How long requests wait for a leader: longer than an election takes.
    pub time_limit: Duration,
}

/// Marks a response relayed from the leader. The leader's guard has processed it, so it is returned unchanged.
#[derive(Clone, Copy, Debug)]
pub(super) struct PassedOn;

pub(super) struct Relay {
    peers: MasterPeers,
    connections: LeaderPool,
    /// The times of the first and the latest request that found no leader; `None` if a later request has found a
    /// leader.
    leaderless: Mutex<Option<(Instant, Instant)>>,
    permits: Arc<PermitPool<Option<IpAddr>, ()>>,
    /// Whether this master serves clients over TLS. If it does, the other masters do too.
    is_secure: bool,
}

/// Why the leader has not answered.
enum Unanswered {
    /// The request was not sent.
    NotAsked(String),
    /// The request was sent, and the leader may have executed it.
    Lost(String),
}

/// The master that answers a request.
enum Answerer {
    /// This master answers, whether or not it is the leader.
    Anyone,
    /// This master answers, as long as it remains the leader.
    Us,
    Leader(Leader),
    NoLeader,
}

fn answerer(lead: &Lead, endpoint: &Declared, uri: &Uri, has_caller: bool) -> Answerer {
    let is_admitted = has_caller || !endpoint.access.needs_token();
    let is_anyones = endpoint.is_anywhere || (endpoint.may_be_stale && asks_for_stale(uri));
    match lead {
        _ if is_anyones && is_admitted => Answerer::Anyone,
        Lead::Here { .. } if is_admitted => Answerer::Us,
        Lead::Elsewhere(leader) => Answerer::Leader(leader.clone()),
        // `Lead::Here` is reached only if this master became the leader after it had decided to let the leader check a
        // token that it did not know.
        Lead::Here { .. } | Lead::Unknown => Answerer::NoLeader,
    }
}

/// Returns whether the client accepts a possibly stale response from the contacted master.
fn asks_for_stale(uri: &Uri) -> bool {
    uri.query().is_some_and(|query| query.split('&').any(|pair| pair == STALE))
}

const STALE: &str = "stale=1";

/// Removes `stale=1`, which handlers do not know, from a request. Returns whether it was present.
pub(super) fn take_stale(request: &mut Request) -> Result<bool, Refusal> {
    let pairs = request.uri().query().into_iter().flat_map(|query| query.split('&'));
    let (asked, rest): (Vec<&str>, Vec<&str>) =
        pairs.partition(|pair| pair.split('=').next().is_some_and(|name| name == "stale"));
    if let Some(other) = asked.iter().find(|pair| **pair != STALE) {
        return Err(bad_query(format!("{other:?}: `stale` must be 1, or omitted")));
    }
    if asked.is_empty() {
        return Ok(false);
    }
    let path = request.uri().path();
    let path = if rest.is_empty() { path.to_owned() } else { format!("{path}?{}", rest.join("&")) };
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(path).ok();
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    Ok(true)
}

/// Adds the header with the number of the last applied command of the job log.
pub(super) fn note_applied(response: &mut Response, applied: u64) {
    response.headers_mut().insert(APPLIED_HEADER, HeaderValue::from(applied));
}

pub(super) async fn pass_on(State(api): ApiState, request: Request, next: impl NextStage) -> Response {
    let (Some(relay), Some(endpoint)) = (&api.relay, request.extensions().get::<Declared>().cloned()) else {
        return next.run(request).await;
    };
    let caller = request.extensions().get::<Caller>().cloned();
    let (lead, answerer) = relay.find(api.store.as_deref(), &endpoint, request.uri(), caller.is_some()).await;
    match answerer {
        Answerer::Anyone => next.run(request).await,
        Answerer::Us => relay.answer(lead, request, next).await,
        Answerer::Leader(leader) => {
            let page = Page::new(&request, caller);
            relay.ask(&lead, &leader, request).await.unwrap_or_else(|refusal| page.refuse(refusal))
        }
        Answerer::NoLeader => Page::new(&request, caller).refuse(no_leader(NO_LEADER)),
    }
}

/// Returns whether this master is still the leader, and so may answer from its own tables. Another master may have been
/// elected without its knowledge.
async fn is_current(store: Option<&Store>, endpoint: &Declared) -> bool {
    // A submission needs no leadership check here, because the job log refuses to commit for a deposed leader.
    let is_submission =
        endpoint.method == Method::POST && [JOBS_PATH, QUERIES_PATH, BATCH_PATH].contains(&endpoint.path.as_str());
    match store {
        Some(store) if !is_submission => store.confirm_lead().await.is_ok(),
        _ => true,
    }
}

/// The caller and headers of a browser's request for a page, kept so that a refusal can be rendered as a page too.
struct Page(Option<(Caller, HeaderMap)>);

impl Page {
    fn new(request: &Request, caller: Option<Caller>) -> Self {
        let is_wanted = *request.method() == Method::GET && accepts_html(request.headers());
        Self(if is_wanted { caller.map(|caller| (caller, request.headers().clone())) } else { None })
    }

    fn refuse(self, refusal: Refusal) -> Response {
        let Some((caller, headers)) = self.0 else { return refusal.into_response() };
        let mut response = ui::error_page(&caller, &headers, &refusal.into_error());
        // Make the browser retry automatically.
        response.headers_mut().insert(header::REFRESH, HeaderValue::from(BUSY_RETRY_AFTER_S));
        response
    }
}

pub(super) const NO_LEADER: &str = "there is no leader: a quorum of masters is unreachable, or an election is in \
    progress (`quipu master status` says which to start)";

fn no_leader(why: &str) -> Refusal {
    Refusal::new(Code::NoLeader, format!("{why}; nothing was done")).retry_after_s(BUSY_RETRY_AFTER_S)
}

impl Relay {
    pub(super) fn new(peers: MasterPeers, passed_on_max: usize, is_secure: bool) -> Self {
        let permits = PermitPool::new(passed_on_max);
        let connections = LeaderPool::new(peers.channel.clone());
        Self { peers, connections, leaderless: Default::default(), permits, is_secure }
    }

    pub(super) fn lead(&self) -> Lead {
        self.peers.leadership.now()
    }

    pub(super) fn replica(&self) -> ReplicaState {
        *self.peers.replica.borrow()
    }

    /// Determines which master answers a request. Waits during an election, so that clients need not retry.
    async fn find(&self, store: Option<&Store>, endpoint: &Declared, uri: &Uri, has_caller: bool) -> (Lead, Answerer) {
        let begun = Instant::now();
        loop {
            let lead = self.lead();
            let (answerer, is_there) = match answerer(&lead, endpoint, uri, has_caller) {
                Answerer::Anyone => return (lead, Answerer::Anyone),
                Answerer::Us if is_current(store, endpoint).await => (Answerer::Us, true),
                Answerer::Us | Answerer::NoLeader => (Answerer::NoLeader, false),
                Answerer::Leader(leader) => {
                    let is_there = tokio::select! {
                        connection = self.connections.get(leader.http) => connection.is_ok(),
                        () = self.peers.leadership.over(&lead) => false,
                    };
                    (Answerer::Leader(leader), is_there)
                }
            };
            if !self.may_be_electing(is_there) || begun.elapsed() >= self.peers.time_limit {
                return (lead, answerer);
            }
            // Check again after `DIAL_PAUSE` or a change of leader, whichever comes first.
            let _ = timeout(DIAL_PAUSE, self.peers.leadership.over(&lead)).await;
        }
    }

    /// Records whether a request found a leader, and returns whether the request should wait for an election. Once
    /// there has been no leader for longer than an election takes, requests stop waiting: they would use up the permits
    /// of requests that need no leader.
    fn may_be_electing(&self, has_leader: bool) -> bool {
        let (now, time_limit) = (Instant::now(), self.peers.time_limit);
        let mut leaderless = self.leaderless.lock();
        let since = leaderless.filter(|(_, last)| now - *last < time_limit).map_or(now, |(since, _)| since);
        *leaderless = (!has_leader).then_some((since, now));
        !has_leader && now - since < time_limit
    }

    /// Handles a request as the leader, and returns an error if this master loses the leadership first. Otherwise a
    /// leader that is cut off by a network partition would wait for the job log until the network heals.
    async fn answer(&self, lead: Lead, request: Request, next: impl NextStage) -> Response {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let deposed = self.peers.leadership.over(&lead).then(|()| sleep(LAST_ANSWER_TIMEOUT));
        let response = tokio::select! {
            biased;
            response = next.run(request) => Some(response),
            () = deposed => None,
        };
        match response {
            Some(response) => self.while_leading(response, lead),
            None if is_read => no_leader("this master is no longer the leader").into_response(),
            None => Refusal::from(store_error(StoreError::Undecided)).into_response(),
        }
    }

    /// Aborts a streamed response when this master loses the leadership. Later data would be stale, and the client
    /// retries.
    fn while_leading(&self, response: Response, lead: Lead) -> Response {
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        let over = self.over(lead, None);
        response.map(|body| Body::new(LedBody { body, over: Some(over), usage: None, _held: () }))
    }

    /// Returns a future that yields the reason when a response must end: the leader changed, or its permit was evicted.
    fn over(&self, lead: Lead, usage: Option<&Arc<PermitUsage>>) -> BoxFuture<'static, &'static str> {
        let (leadership, evicted) = (self.peers.leadership.clone(), usage.map(|usage| usage.evicted().clone()));
        async move {
            let evicted = async {
                match evicted {
                    Some(evicted) => evicted.cancelled().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = leadership.over(&lead) => "another master leads now",
                () = evicted => "it was idle, and another client needs the connection",
            }
        }
        .boxed()
    }

    /// Relays a request to the leader.
    async fn ask(&self, lead: &Lead, leader: &Leader, request: Request) -> Result<Response, Refusal> {
        let connection = request.extensions().get::<Connection>().cloned().unwrap_or_default();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        if request.extensions().get::<Declared>().is_some_and(|endpoint| endpoint.path == streams::RESULTS_PATH) {
            // Check the client's HTTP version here, because the relayed request always reaches the leader as HTTP/2.
            streams::check_version(request.version())?;
        }
        let Some(permit) = self.permits.acquire(&connection.peer.map(client_of), &(), Claim::Share) else {
            let message = "too many requests are being forwarded to the leader (limits.passed_on_max)";
            return Err(Refusal::new(Code::TooManyRequests, message).retry_after_s(BUSY_RETRY_AFTER_S));
        };
        let request = self.addressed(request, &connection)?;
        let answer = self.exchange(lead, leader.http, request).await;
        let (answer, stream) = answer.map_err(|unanswered| match unanswered {
            Unanswered::NotAsked(why) => no_leader(&format!("the leader {} can't be reached: {why}", leader.node_id)),
            Unanswered::Lost(why) if is_read => {
                no_leader(&format!("the leader {} has not answered: {why}", leader.node_id))
            }
            Unanswered::Lost(why) => {
                let message = format!(
                    "the leader {} has not answered ({why}), and may have done this; send it again with the same \
                     idempotency key",
                    leader.node_id
                );
                Refusal::new(Code::Undecided, message).retry_after_s(BUSY_RETRY_AFTER_S)
            }
        })?;
        let (mut head, body) = answer.into_parts();
        head.version = Version::default();
        head.extensions.insert(PassedOn);
        let scheme = if self.is_secure { "https" } else { "http" };
        if let Ok(url) = HeaderValue::try_from(format!("{scheme}://{}", leader.http)) {
            head.headers.insert(LEADER_HEADER, url);
        }
        let (over, usage) = (self.over(lead.clone(), Some(permit.usage())), Arc::clone(permit.usage()));
        let body = LedBody { body: Body::new(body), over: Some(over), usage: Some(usage), _held: (permit, stream) };
        Ok(Response::from_parts(head, Body::new(body)))
    }

    /// Rewrites a request for the leader, adding the client's address and the hop count.
    fn addressed(&self, request: Request, connection: &Connection) -> Result<Request, Refusal> {
        let host = request_host(&request)?;
        let (mut head, body) = request.into_parts();
        let hops = if connection.is_master { head.headers.get(HOPS_HEADER) } else { None };
        let hops = hops.and_then(|hops| hops.to_str().ok()?.parse::<u64>().ok()).unwrap_or(0);
        if hops >= HOPS_MAX {
            return Err(no_leader("the masters have not yet agreed on a leader"));
        }
        let path = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        let uri = Uri::builder().scheme(Scheme::HTTPS).authority(host).path_and_query(path).build();
        head.uri = uri.map_err(|error| Refusal::new(Code::BadPath, format!("the path can't be forwarded: {error}")))?;
        (head.version, head.extensions) = (Version::HTTP_2, Extensions::new());
        strip(&mut head.headers);
        let forwarded = forwarded(connection, self.is_secure || connection.is_secure);
        let forwarded = HeaderValue::try_from(forwarded)
            .map_err(|error| Refusal::new(Code::BadHeader, format!("the client can't be named: {error}")))?;
        head.headers.insert(header::FORWARDED, forwarded);
        head.headers.insert(HOPS_HEADER, HeaderValue::from(hops + 1));
        Ok(Request::from_parts(head, body))
    }

    /// Sends a request and waits for the head of its response. The returned `Arc` counts the stream as open, and must
    /// live as long as the response body.
    async fn exchange(
        &self,
        lead: &Lead,
        leader: SocketAddr,
        mut request: Request,
    ) -> Result<(Response<Incoming>, Arc<()>), Unanswered> {
        let mut deposed = pin!(self.peers.leadership.over(lead));
        for _ in 0..TRIES_MAX {
            let (mut requests, stream) = tokio::select! {
                connection = self.connections.get(leader) => {
                    connection.map_err(|error| Unanswered::NotAsked(error.to_string()))?
                }
                () = &mut deposed => return Err(Unanswered::NotAsked("another master leads now".into())),
            };
            let answer = tokio::select! {
                answer = requests.try_send_request(request) => answer,
                () = &mut deposed => return Err(Unanswered::Lost("another master leads now".into())),
            };
            match answer {
                Ok(answer) => return Ok((answer, stream)),
                Err(mut failure) => match failure.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(Unanswered::Lost(failure.into_error().to_string())),
                },
            }
        }
        Err(Unanswered::NotAsked("its connections end as soon as they are made".into()))
    }
}

fn strip(headers: &mut HeaderMap) {
    let listed = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let listed: Vec<HeaderName> =
        listed.flat_map(|names| names.split(',')).filter_map(|name| name.trim().parse().ok()).collect();
    for name in listed {
        headers.remove(name);
    }
    for name in NOT_PASSED_ON {
        headers.remove(name);
    }
}

/// Builds the `Forwarded` header for the client that this master has resolved behind its proxies.
fn forwarded(connection: &Connection, is_secure: bool) -> String {
    let client = match connection.peer.map(|peer| peer.to_canonical()) {
        Some(IpAddr::V4(address)) => address.to_string(),
        Some(IpAddr::V6(address)) => format!("\"[{address}]\""),
        None => "unknown".to_owned(),
    };
    let host = connection.outer_host.as_ref().map(|host| format!(";host=\"{host}\"")).unwrap_or_default();
    format!("for={client};proto={}{host}", if is_secure { "https" } else { "http" })
}

/// Returns whether a token that this master does not know should be checked by the leader. The token may have been
/// created after the last log entry that this master has applied.
pub(super) fn may_be_newer(relay: Option<&Relay>, refusal: &Refusal) -> bool {
    let is_behind =
        |relay: &Relay| matches!(relay.lead(), Lead::Elsewhere(_)) || relay.replica() != ReplicaState::Current;
    refusal.code() == Some(Code::WrongToken) && relay.is_some_and(is_behind)
}

/// Refuses an API token until this master has caught up with the job log, because after a crash its tables may not yet
/// contain the token's revocation.
pub(super) fn check_current(relay: Option<&Relay>, caller: Caller) -> Result<Caller, Refusal> {
    if caller.token.is_some() && relay.is_some_and(|relay| relay.replica() != ReplicaState::Current) {
        return Err(Refusal::new(
            Code::WrongToken,
            "this master can't verify tokens until it has caught up with a leader",
        ));
    }
    Ok(caller)
}

/// A response body that fails when `over` completes, so that a truncated response never looks complete.
struct LedBody<T> {
    body: Body,
    /// Yields the reason to abort; `None` once the body was aborted.
    over: Option<BoxFuture<'static, &'static str>>,
    usage: Option<Arc<PermitUsage>>,
    _held: T,
}

impl<T: Unpin> HttpBody for LedBody<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let me = &mut *self;
        let Some(over) = &mut me.over else { return Poll::Ready(None) };
        if let Poll::Ready(frame) = Pin::new(&mut me.body).poll_frame(cx) {
            if let Some(usage) = &me.usage {
                usage.touch();
            }
            return Poll::Ready(frame);
        }
        let why = std::task::ready!(over.as_mut().poll(cx));
        me.over = None;
        Poll::Ready(Some(Err(axum::Error::new(io::Error::other(why)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::endpoint::{Access, Endpoint};
    use std::collections::BTreeSet;

    #[test]
    fn unverified_token_never_reaches_handler() {
        let lead = Lead::Here { term: 1 };
        for (access, is_left) in [
            (Access::READ, true),
            (Access::OPERATE, true),
            (Access::OperateNamespace, true),
            (Access::Anonymous, false),
            (Access::Probe, false),
        ] {
            let endpoint = Declared::new(Endpoint::call("/x", access).anywhere());
            let answers = answerer(&lead, &endpoint, &Uri::from_static("/x"), false);
            assert_eq!(matches!(answers, Answerer::NoLeader), is_left, "{access:?}");
            assert!(matches!(answerer(&lead, &endpoint, &Uri::from_static("/x"), true), Answerer::Anyone));
        }
    }

    #[test]
    fn hop_by_hop_headers_are_stripped() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "keep-alive, X-Odd"),
            ("x-odd", "1"),
            ("x-forwarded-for", "192.0.2.9"),
            ("quipu-hops", "9"),
            ("authorization", "Bearer x"),
            ("idempotency-key", "k"),
            ("te", "trailers"),
        ] {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        strip(&mut headers);
        let left: BTreeSet<&str> = headers.keys().map(HeaderName::as_str).collect();
        assert_eq!(left, ["authorization", "idempotency-key", "te"].into());
    }

    #[test]
    fn stale_parameter_accepts_only_the_value_1() {
        for (uri, is_stale, rest) in [
            ("/v1/jobs?stale=1", Some(true), "/v1/jobs"),
            ("/v1/jobs?limit=5&stale=1&state=failed", Some(true), "/v1/jobs?limit=5&state=failed"),
            ("/v1/jobs?stale=0", None, "/v1/jobs?stale=0"),
            ("/v1/jobs?stale", None, "/v1/jobs?stale"),
            ("/v1/jobs?label=stale=1", Some(false), "/v1/jobs?label=stale=1"),
            ("/v1/jobs", Some(false), "/v1/jobs"),
        ] {
            let mut request = Request::get(uri).body(Body::empty()).unwrap();
            assert_eq!((take_stale(&mut request).ok(), request.uri().to_string().as_str()), (is_stale, rest));
        }
    }

    #[test]
    fn forwarded_header_follows_rfc_7239() {
        let from_peer = |peer: &str| Connection { peer: Some(peer.parse().unwrap()), ..Connection::default() };
        assert_eq!(forwarded(&from_peer("::ffff:192.0.2.1"), false), "for=192.0.2.1;proto=http");
        let behind = Connection { outer_host: Some("q.example:443".parse().unwrap()), ..from_peer("2001:db8::1") };
        assert_eq!(forwarded(&behind, true), "for=\"[2001:db8::1]\";proto=https;host=\"q.example:443\"");
    }
}
