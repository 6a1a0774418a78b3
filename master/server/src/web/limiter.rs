//! Places for what stays open: events of jobs, results, and the cluster as it changes. Each kind has its own, so that
//! results can be read while everybody watches; each is shared by token or namespace, and then by address. A stream ends
//! with the token that it was opened with, and when a smaller holder needs its place.

use super::headers::BUSY_RETRY_AFTER_S;
use super::refusal::Refusal;
use axum::body::{Body, HttpBody};
use axum::http::uri::Authority;
use axum::response::Response;
use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::{BoxFuture, FutureExt, pending, select};
use futures_util::stream::BoxStream;
use hyper::body::{Frame, SizeHint};
use quipu_api::service::{Code, ServiceError};
use quipu_master_core::access::places::{HeldPlace, InUse, PlaceUsage, SharedPlaces, client_of};
use quipu_master_core::access::shares::Claim;
use quipu_master_core::access::tokens::TokenTable;
use quipu_spec::access::{AccessRole, Caller, Namespace};
use quipu_spec::ids::TokenId;
use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Answers of a stream that is never at rest, between two looks at whether it may go on.
const ANSWERS_PER_LOOK: u32 = 64;

/// Information on the connection, as an extension of each of its requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connection {
    /// The address on which it came in.
    pub(crate) local: Option<IpAddr>,
    /// The address from which it comes: the client's, also behind trusted proxies.
    pub(crate) peer: Option<IpAddr>,
    /// Whether the client speaks TLS with a trusted proxy.
    pub(crate) is_secure: bool,
    /// The host that the client has named to it.
    pub(crate) outer_host: Option<Authority>,
    /// Whether another master has made it, which asks for its own clients.
    pub(crate) is_master: bool,
    /// Whether it came when all places were in use: it gets one answer, and is closed.
    pub(crate) is_overflow: bool,
    /// Its place.
    pub(crate) usage: Option<Arc<PlaceUsage>>,
}

/// Bytes of an answer that is whole and needs nobody to wait for it: the system takes them at once.
pub(crate) const SMALL_ANSWER_BYTES: u64 = 64 << 10;

/// An answer's body with something that lasts until it is sent.
pub(crate) struct HeldBody<T> {
    body: Body,
    _held: T,
}

impl<T: Send + Unpin + 'static> HeldBody<T> {
    pub(crate) fn around(body: Body, held: T) -> Body {
        Body::new(Self { body, _held: held })
    }
}

/// Keeps a connection in use for as long as it takes to send this answer.
pub(crate) fn in_use_until_sent(response: Response, in_use: Option<InUse>) -> Response {
    let is_small = response.body().size_hint().exact().is_some_and(|bytes| bytes <= SMALL_ANSWER_BYTES);
    match in_use {
        Some(in_use) if !is_small => response.map(|body| HeldBody::around(body, in_use)),
        _ => response,
    }
}

impl<T: Unpin> HttpBody for HeldBody<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    Events,
    /// Results of a job, or of formulas.
    Results,
    /// The cluster as it changes.
    Watch,
}

/// Whose streams share one part of the places.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tenant {
    Namespace(Namespace),
    Token(TokenId),
    /// Holders of the cluster's own token.
    Cluster,
}

impl Tenant {
    fn of(caller: &Caller) -> Self {
        match (&caller.namespace, caller.token) {
            (Some(namespace), _) => Self::Namespace(namespace.clone()),
            (None, Some(token)) => Self::Token(token),
            (None, None) => Self::Cluster,
        }
    }
}

type TenantPlaces = Arc<SharedPlaces<Tenant, Option<IpAddr>>>;

/// The places of every kind.
pub(crate) struct StreamPlaces {
    events: TenantPlaces,
    results: TenantPlaces,
    watchers: TenantPlaces,
    token_table: Arc<TokenTable>,
}

impl fmt::Debug for StreamPlaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamPlaces").finish_non_exhaustive()
    }
}

impl StreamPlaces {
    pub fn new(events: usize, results: usize, watchers: usize, token_table: Arc<TokenTable>) -> Self {
        let [events, results, watchers] = [events, results, watchers].map(SharedPlaces::new);
        Self { events, results, watchers, token_table }
    }

    pub fn count(&self, kind: StreamKind) -> usize {
        self.of(kind).0.count()
    }

    fn of(&self, kind: StreamKind) -> (&TenantPlaces, Code, &'static str) {
        match kind {
            StreamKind::Events => (&self.events, Code::TooManyStreams, "limits.event_streams_max"),
            StreamKind::Results => (&self.results, Code::TooManyStreams, "limits.result_streams_max"),
            StreamKind::Watch => (&self.watchers, Code::TooManyWatchers, "limits.watchers_max"),
        }
    }

    /// A place for a stream of this caller.
    pub(crate) fn enter(
        &self,
        kind: StreamKind,
        caller: &Caller,
        connection: &Connection,
    ) -> Result<StreamPlace, Refusal> {
        let (places, code, key) = self.of(kind);
        let rules_all = caller.role == AccessRole::Operate && caller.namespace.is_none();
        let claim = if rules_all { Claim::Operator } else { Claim::Share };
        let Some(place) = places.enter(&Tenant::of(caller), &connection.peer.map(client_of), claim) else {
            let message =
                format!("as many streams are open as may be, and nobody has more than you ({key}); close one");
            return Err(Refusal::new(code, message).retry_after_s(BUSY_RETRY_AFTER_S));
        };
        let mut revoked = None;
        if let Some(id) = caller.token {
            // Revoked since the request was let in.
            let Some(token) = self.token_table.get(id) else { return Err(Refusal::from(token_ended())) };
            revoked = Some((token.revoked().clone(), token.expires_in()));
        }
        Ok(StreamPlace { place, code, revoked })
    }
}

/// Ready when the master stops: of a stream that goes on for as long as its subject does.
pub(crate) fn stopped(stop: &CancellationToken) -> BoxFuture<'static, ServiceError> {
    stop.clone().cancelled_owned().map(|()| stopping()).boxed()
}

pub(crate) fn stopping() -> ServiceError {
    ServiceError::new(Code::Stopping, "the master is being stopped, and this is not all; ask again when it is back")
}

fn token_ended() -> ServiceError {
    ServiceError::new(Code::WrongToken, "the token of this stream is no longer good")
}

/// A stream's place, until it is dropped.
pub(crate) struct StreamPlace {
    place: HeldPlace<Tenant, Option<IpAddr>>,
    code: Code,
    revoked: Option<(CancellationToken, Option<Duration>)>,
}

impl StreamPlace {
    /// Ready when the stream has to end, with the reason.
    fn over(&self) -> BoxFuture<'static, ServiceError> {
        let (evicted, code) = (self.place.usage().evicted().clone(), self.code);
        let (revoked, expires_in) = self.revoked.clone().unwrap_or_default();
        async move {
            let expired = expires_in.map_or_else(|| pending().boxed(), |left| tokio::time::sleep(left).boxed());
            tokio::select! {
                () = evicted.cancelled() => {
                    let message = "all places for streams are taken, and this one was silent while another had none";
                    ServiceError { retry_after_s: Some(BUSY_RETRY_AFTER_S), ..ServiceError::new(code, message) }
                }
                () = revoked.cancelled() => token_ended(),
                () = expired => token_ended(),
            }
        }
        .boxed()
    }

    /// Answers that end with an error when the stream has to, or when it is `interrupted`: what ends without one is
    /// whole.
    pub(crate) fn hold<T, E>(
        self,
        answers: BoxStream<'static, Result<T, E>>,
        interrupted: BoxFuture<'static, ServiceError>,
        refuse: impl Fn(ServiceError) -> E + Send + 'static,
    ) -> Held<T, E> {
        let over = select(self.over(), interrupted).map(move |over| refuse(over.factor_first().0)).boxed();
        Held { answers, over: Some(over), place: self, given: 0 }
    }
}

/// Answers with their place.
pub(crate) struct Held<T, E> {
    answers: BoxStream<'static, Result<T, E>>,
    /// None after the end.
    over: Option<BoxFuture<'static, E>>,
    place: StreamPlace,
    given: u32,
}

impl<T, E> Stream for Held<T, E> {
    type Item = Result<T, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let me = &mut *self;
        let Some(over) = &mut me.over else { return Poll::Ready(None) };
        let mut is_over = |cx: &mut Context<'_>| over.as_mut().poll(cx);
        if me.given.is_multiple_of(ANSWERS_PER_LOOK)
            && let Poll::Ready(error) = is_over(cx)
        {
            me.over = None;
            return Poll::Ready(Some(Err(error)));
        }
        if let Poll::Ready(answer) = me.answers.as_mut().poll_next(cx) {
            me.given = me.given.wrapping_add(1);
            me.place.place.usage().touch();
            return Poll::Ready(answer);
        }
        if let Poll::Ready(error) = is_over(cx) {
            me.over = None;
            return Poll::Ready(Some(Err(error)));
        }
        Poll::Pending
    }
}
