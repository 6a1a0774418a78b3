//! Limits long-lived streams: job events, results, and cluster changes.
//!
//! Each kind has its own permits, so watchers cannot starve readers of results. Permits are shared fairly by token or
//! namespace, and then by address. A stream ends when its token is revoked or expires, or when it is evicted for a
//! tenant that holds fewer permits.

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
use quipu_master_access::pool::{InUse, Permit, PermitPool, PermitUsage, client_of};
use quipu_master_access::shares::Claim;
use quipu_master_access::tokens::TokenTable;
use quipu_spec::access::{AccessRole, Caller, Namespace};
use quipu_spec::ids::TokenId;
use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A stream whose items are always ready checks for cancellation once per this many items.
const CANCEL_CHECK_INTERVAL: u32 = 64;

/// Describes a connection. Each of its requests carries this as an extension.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connection {
    /// The local address that accepted the connection.
    pub(crate) local: Option<IpAddr>,
    /// The client's address, resolved through trusted proxies.
    pub(crate) peer: Option<IpAddr>,
    /// Whether the client speaks TLS with a trusted proxy.
    pub(crate) is_secure: bool,
    /// The host that the client named in its request to a trusted proxy.
    pub(crate) outer_host: Option<Authority>,
    /// Whether another master opened the connection, to relay requests of its clients.
    pub(crate) is_master: bool,
    /// Whether the connection arrived when no permit was free. It gets one response, and is closed.
    pub(crate) is_overflow: bool,
    /// Tracks the use of the connection's permit.
    pub(crate) usage: Option<Arc<PermitUsage>>,
}

/// A complete response of at most this size fits the socket's buffer, so sending it never waits for the client.
pub(crate) const SMALL_ANSWER_BYTES: u64 = 64 << 10;

/// A response body that keeps a guard alive until the body is sent.
pub(crate) struct HeldBody<T> {
    body: Body,
    _held: T,
}

impl<T: Send + Unpin + 'static> HeldBody<T> {
    pub(crate) fn around(body: Body, held: T) -> Body {
        Body::new(Self { body, _held: held })
    }
}

/// Marks the connection as in use until this response is sent.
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
    /// A stream of the results of a job, of a workbook, or of synchronous evaluations.
    Results,
    /// A stream of changes to the cluster state.
    Watch,
}

/// The unit of fairness: the streams of one tenant count against one share of the permits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tenant {
    Namespace(Namespace),
    Token(TokenId),
    /// Holders of the cluster token.
    Cluster,
}

impl Tenant {
    fn from_caller(caller: &Caller) -> Self {
        match (&caller.namespace, caller.token) {
            (Some(namespace), _) => Self::Namespace(namespace.clone()),
            (None, Some(token)) => Self::Token(token),
            (None, None) => Self::Cluster,
        }
    }
}

type TenantPermits = Arc<PermitPool<Tenant, Option<IpAddr>>>;

/// Limits open streams per kind and tenant.
pub(crate) struct StreamLimiter {
    events: TenantPermits,
    results: TenantPermits,
    watchers: TenantPermits,
    token_table: Arc<TokenTable>,
}

impl fmt::Debug for StreamLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamLimiter").finish_non_exhaustive()
    }
}

impl StreamLimiter {
    pub(crate) fn new(events: usize, results: usize, watchers: usize, token_table: Arc<TokenTable>) -> Self {
        let [events, results, watchers] = [events, results, watchers].map(PermitPool::new);
        Self { events, results, watchers, token_table }
    }

    pub(crate) fn count(&self, kind: StreamKind) -> usize {
        self.pool(kind).0.count()
    }

    /// Returns the permit pool for a kind of stream, with the error code and the configuration key of its limit.
    fn pool(&self, kind: StreamKind) -> (&TenantPermits, Code, &'static str) {
        match kind {
            StreamKind::Events => (&self.events, Code::TooManyStreams, "limits.event_streams_max"),
            StreamKind::Results => (&self.results, Code::TooManyStreams, "limits.result_streams_max"),
            StreamKind::Watch => (&self.watchers, Code::TooManyWatchers, "limits.watchers_max"),
        }
    }

    /// Acquires a permit for a stream. Fails if none is free and no other tenant holds more than this caller.
    pub(crate) fn enter(
        &self,
        kind: StreamKind,
        caller: &Caller,
        connection: &Connection,
    ) -> Result<StreamPermit, Refusal> {
        let (permits, code, key) = self.pool(kind);
        let is_cluster_operator = caller.role == AccessRole::Operate && caller.namespace.is_none();
        let claim = if is_cluster_operator { Claim::Operator } else { Claim::Share };
        let Some(slot) = permits.acquire(&Tenant::from_caller(caller), &connection.peer.map(client_of), claim) else {
            let message = format!(
                "the limit on open streams is reached, and no other client has more than you ({key}); close one"
            );
            return Err(Refusal::new(code, message).retry_after_s(BUSY_RETRY_AFTER_S));
        };
        let mut revoked = None;
        if let Some(id) = caller.token {
            // Look the token up again, because it may have been revoked since the request was admitted.
            let Some(token) = self.token_table.get(id) else { return Err(Refusal::from(token_ended())) };
            revoked = Some((token.revoked().clone(), token.expires_in()));
        }
        Ok(StreamPermit { slot, code, revoked })
    }
}

/// Resolves when the master stops. It interrupts streams that would otherwise stay open indefinitely.
pub(crate) fn stopped(stop: &CancellationToken) -> BoxFuture<'static, ServiceError> {
    stop.clone().cancelled_owned().map(|()| stopping()).boxed()
}

pub(crate) fn stopping() -> ServiceError {
    ServiceError::new(
        Code::Stopping,
        "the master is stopping, and this response is incomplete; try again when it is back",
    )
}

fn token_ended() -> ServiceError {
    ServiceError::new(Code::WrongToken, "the token of this stream is no longer valid")
}

/// A permit to keep one stream open, released on drop.
pub(crate) struct StreamPermit {
    slot: Permit<Tenant, Option<IpAddr>>,
    code: Code,
    revoked: Option<(CancellationToken, Option<Duration>)>,
}

impl StreamPermit {
    /// Resolves with the reason when the permit is evicted, or its token is revoked or expires.
    fn cancelled(&self) -> BoxFuture<'static, ServiceError> {
        let evicted = self.slot.usage().evicted().clone();
        let code = self.code;
        let (revoked, expires_in) = self.revoked.clone().unwrap_or_default();
        async move {
            let expired = expires_in.map_or_else(|| pending().boxed(), |left| tokio::time::sleep(left).boxed());
            tokio::select! {
                () = evicted.cancelled() => {
                    let message = "the limit on open streams is reached, and this idle one was closed for another client";
                    ServiceError { retry_after_s: Some(BUSY_RETRY_AFTER_S), ..ServiceError::new(code, message) }
                }
                () = revoked.cancelled() => token_ended(),
                () = expired => token_ended(),
            }
        }
        .boxed()
    }

    /// Ties this permit to a stream. The stream ends with an error if the permit is cancelled or `interrupted` resolves,
    /// so a stream that ends without an error is complete.
    pub(crate) fn hold<T, E>(
        self,
        answers: BoxStream<'static, Result<T, E>>,
        interrupted: BoxFuture<'static, ServiceError>,
        refuse: impl Fn(ServiceError) -> E + Send + 'static,
    ) -> Held<T, E> {
        let cancelled =
            select(self.cancelled(), interrupted).map(move |cancelled| refuse(cancelled.factor_first().0)).boxed();
        Held { answers, cancelled: Some(cancelled), permit: self, yielded: 0 }
    }
}

/// A stream with its permit.
pub(crate) struct Held<T, E> {
    answers: BoxStream<'static, Result<T, E>>,
    /// Resolves when the stream must end; `None` once the stream was cancelled.
    cancelled: Option<BoxFuture<'static, E>>,
    permit: StreamPermit,
    yielded: u32,
}

impl<T, E> Stream for Held<T, E> {
    type Item = Result<T, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let me = &mut *self;
        let Some(cancelled) = &mut me.cancelled else { return Poll::Ready(None) };
        let mut poll_cancelled = |cx: &mut Context<'_>| cancelled.as_mut().poll(cx);
        if me.yielded.is_multiple_of(CANCEL_CHECK_INTERVAL)
            && let Poll::Ready(error) = poll_cancelled(cx)
        {
            me.cancelled = None;
            return Poll::Ready(Some(Err(error)));
        }
        if let Poll::Ready(answer) = me.answers.as_mut().poll_next(cx) {
            me.yielded = me.yielded.wrapping_add(1);
            me.permit.slot.usage().touch();
            return Poll::Ready(answer);
        }
        if let Poll::Ready(error) = poll_cancelled(cx) {
            me.cancelled = None;
            return Poll::Ready(Some(Err(error)));
        }
        Poll::Pending
    }
}
