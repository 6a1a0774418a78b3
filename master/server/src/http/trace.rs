//! Server spans. If traces are exported, each admitted request gets a span. Refused requests get none, so that a flood
//! of them does not displace other spans.

use super::{Declared, NextStage};
use crate::web::endpoint::Access;
use crate::web::limiter::Connection;
use axum::body::{Body, HttpBody};
use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, HeaderValue, Version, header};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use quipu_api::api::TRACEPARENT_HEADER;
use quipu_node::telemetry::export::is_on;
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};
use quipu_spec::trace::TraceParent;
use std::pin::Pin;
use std::task::{Context, Poll};

const GRPC_STATUS: &str = "grpc-status";

/// Traces a request. The new span's context replaces the caller's in the `traceparent` header, where handlers read it.
pub(super) async fn trace(mut request: Request, next: impl NextStage) -> Response {
    let is_probe = request.extensions().get::<Declared>().is_some_and(|endpoint| endpoint.access == Access::Probe);
    if !is_on() || is_probe {
        return next.run(request).await;
    }
    let mut span = begin(&request);
    if let Some(context) = span.context()
        && let Ok(value) = HeaderValue::try_from(context.to_string())
    {
        request.headers_mut().insert(TRACEPARENT_HEADER, value);
    }
    let response = next.run(request).await;
    let status = response.status();
    span.set("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.fail(status.as_str(), status.canonical_reason().unwrap_or_default());
    }
    note_grpc_status(&mut span, response.headers());
    // Move the span into the response body, so that the span lasts until the whole body is sent.
    if span.is_recording() { response.map(|body| Body::new(Traced { body, span })) } else { response }
}

fn begin(request: &Request) -> TraceSpan {
    let (method, path) = (request.method(), request.uri().path());
    let mut callers = request.headers().get_all(TRACEPARENT_HEADER).iter();
    // A `traceparent` header that is sent twice is ambiguous, so it is ignored.
    let first = callers.next();
    let parent = if callers.next().is_none() { first } else { None };
    let parent = parent.and_then(|text| text.to_str().ok()?.parse::<TraceParent>().ok());
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let grpc = is_grpc(request.headers()).then(|| path.trim_start_matches('/').split_once('/')).flatten();
    let name = match (grpc, route) {
        (Some((service, method)), Some(_)) => format!("{service}/{method}"),
        (_, Some(route)) => format!("{method} {route}"),
        (_, None) => method.to_string(),
    };
    let mut span = TraceSpan::begin(name, SpanKind::Server, parent);
    if !span.is_recording() {
        return span;
    }
    span.set("http.request.method", method.to_string());
    span.set("url.path", path.to_owned());
    if let Some(route) = route {
        span.set("http.route", route.to_owned());
    }
    let version = match request.version() {
        Version::HTTP_2 => "2",
        Version::HTTP_10 => "1.0",
        _ => "1.1",
    };
    span.set("network.protocol.version", version);
    if let Some(Connection { peer: Some(peer), .. }) = request.extensions().get() {
        span.set("client.address", peer.to_canonical().to_string());
    }
    if let Some((service, method)) = grpc {
        span.set("rpc.system", "grpc");
        span.set("rpc.service", service.to_owned());
        span.set("rpc.method", method.to_owned());
    }
    span
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

fn note_grpc_status(span: &mut TraceSpan, headers: &HeaderMap) {
    let status = headers.get(GRPC_STATUS).and_then(|value| value.to_str().ok()?.parse::<i64>().ok());
    if let Some(status) = status {
        span.set("rpc.grpc.status_code", status);
    }
}

/// A body that keeps its request's span until it has been sent.
struct Traced {
    body: Body,
    span: TraceSpan,
}

impl HttpBody for Traced {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    note_grpc_status(&mut self.span, trailers);
                }
            }
            Some(Err(error)) => self.span.fail("body_broken", &error.to_string()),
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
