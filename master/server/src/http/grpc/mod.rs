//! The gRPC API. It is served on the same port as the HTTP API, and its calls pass the same `guard` middleware.
//!
//! [`router`] has the services; [`translate`] wraps the guard, turns problem+json into the status of a call, and
//! enforces a call's deadline. [`quipu`] answers the calls, [`health`] the probes, [`convert`] converts the messages,
//! and [`memory`] charges them.

mod convert;
mod health;
mod memory;
mod quipu;

/// Messages, servers and clients, as generated from `proto/quipu/v1/quipu.proto`.
#[allow(missing_docs, clippy::all, rust_2018_idioms)]
pub mod proto {
    tonic::include_proto!("quipu.v1");

    /// The protobuf descriptors, for gRPC reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/quipu.bin"));
}

use super::arrival::Arrival;
use super::{Api, HttpState, NextStage};
use crate::web::endpoint::{Access, BodyLimit, Endpoint};
use crate::web::refusal::{Refusal, Refused};
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, Version, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use convert::{status_of, status_of_http};
use health::Probes;
use hyper::body::{Frame, SizeHint};
use memory::charge_call;
use proto::quipu_server::QuipuServer;
use quipu::Calls;
use quipu_api::service::Code;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tonic::Status;
use tonic_health::pb::health_server::HealthServer;

/// The path of `Evaluate`, the only gRPC call whose client may stay silent indefinitely. The call takes a stream permit
/// instead of a request permit.
const EVALUATE_PATH: &str = "/quipu.v1.Quipu/Evaluate";
/// The only gRPC call that needs no token.
const CHECK_HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";
/// Maximum size of a health check message, which holds only the name of a service.
const HEALTH_BYTES_MAX: usize = 256;
const TIMEOUT_HEADER: &str = "grpc-timeout";

/// Declares the gRPC calls. Calls that change nothing are not audited.
pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    vec![
        Endpoint::call("/quipu.v1.Quipu/Submit", Access::SUBMIT),
        Endpoint::call("/quipu.v1.Quipu/Cancel", Access::SUBMIT),
        Endpoint::call("/quipu.v1.Quipu/CheckWorkbook", Access::SUBMIT),
        Endpoint::call("/quipu.v1.Quipu/RunWorkbook", Access::SUBMIT),
        Endpoint::call("/quipu.v1.Quipu/GetJob", Access::READ).not_audited(),
        Endpoint::call("/quipu.v1.Quipu/Watch", Access::READ).not_audited(),
        Endpoint::call("/quipu.v1.Quipu/Results", Access::READ).not_audited(),
        Endpoint::call(EVALUATE_PATH, Access::SUBMIT).anywhere().limited(BodyLimit::Eval).not_audited(),
        Endpoint::call("/quipu.v1.Quipu/Eval", Access::SUBMIT).anywhere().limited(BodyLimit::Eval).not_audited(),
        Endpoint::call("/quipu.v1.Quipu/Check", Access::READ).anywhere().limited(BodyLimit::Eval).not_audited(),
        // The health check needs no token, like `/readyz`.
        Endpoint::call(CHECK_HEALTH_PATH, Access::Probe)
            .anywhere()
            .limited(BodyLimit::Bytes(HEALTH_BYTES_MAX))
            .not_audited(),
        Endpoint::call("/grpc.health.v1.Health/Watch", Access::READ).anywhere().not_audited(),
        Endpoint::call("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Access::READ)
            .anywhere()
            .not_audited(),
    ]
}

pub(super) fn router(api: &Arc<Api>) -> Router {
    let max = api.limits.request_bytes_max;
    let calls = QuipuServer::new(Calls::new(Arc::clone(api))).max_decoding_message_size(max);
    let probes = HealthServer::new(Probes::new(Arc::clone(api))).max_decoding_message_size(HEALTH_BYTES_MAX);
    let mut routes = tonic::service::Routes::new(calls).add_service(probes);
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1();
    match reflection {
        Ok(reflection) => routes = routes.add_service(reflection.max_decoding_message_size(max)),
        // Building the reflection service can't fail: its descriptors are part of the binary.
        Err(error) => tracing::error!(%error, "no gRPC reflection"),
    }
    // Unknown paths get the same response as in the HTTP API.
    let router = routes.into_axum_router().reset_fallback();
    router.layer(middleware::from_fn_with_state(Arc::clone(api), charge_call))
}

#[derive(Clone, Copy, Debug)]
struct CallDeadline(Instant);

/// Middleware that enforces a gRPC call's deadline, and converts HTTP error responses from any inner layer into gRPC
/// statuses.
pub(super) async fn translate(api: &Api, mut request: Request, next: impl NextStage) -> Response {
    if !is_call(request.headers()) {
        return next.run(request).await;
    }
    if request.version() < Version::HTTP_2 {
        let refusal = Refusal::new(Code::HttpVersion, "gRPC needs HTTP/2, which has trailers");
        return refusal.into_response();
    }
    let deadline = request.headers().get(TIMEOUT_HEADER).and_then(|value| parse_timeout(value.to_str().ok()?));
    let deadline = deadline.and_then(|time_limit| Instant::now().checked_add(time_limit)).map(CallDeadline);
    if let Some(deadline) = deadline {
        request.extensions_mut().insert(deadline);
    }
    let time_limit = match request.uri().path() {
        EVALUATE_PATH => None,
        CHECK_HEALTH_PATH => Some(Duration::from_millis(api.limits.anonymous_body_ms)),
        _ => Some(Duration::from_millis(api.limits.body_ms)),
    };
    if let Some(time_limit) = time_limit {
        let arrival = Arrival::new(&api.limits, Some(time_limit), Instant::now());
        request = request.map(|body| Body::new(Timely { body, arrival, alarm: None }));
    }
    let response = match deadline {
        None => next.run(request).await,
        Some(CallDeadline(at)) => match timeout_at(at, next.run(request)).await {
            Ok(response) => response,
            Err(_) => return deadline_passed().into_http(),
        },
    };
    let answers = response.headers().get(header::CONTENT_TYPE).is_some_and(|value| is_grpc(value.as_bytes()));
    if answers {
        return response;
    }
    let status = match response.extensions().get::<Refused>() {
        Some(Refused(error)) if response.status() == StatusCode::NOT_FOUND => Status::unimplemented(&error.message),
        Some(Refused(error)) => status_of(error),
        None => status_of_http(response.status()),
    };
    status.into_http()
}

fn deadline_passed() -> Status {
    Status::deadline_exceeded("the call's own deadline has passed")
}

pub(super) fn is_call(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| is_grpc(value.as_bytes()))
}

fn is_grpc(media_type: &[u8]) -> bool {
    // Do not match `application/grpc-web`, because a web page could send a request of that type.
    media_type.strip_prefix(b"application/grpc").is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Parses a `grpc-timeout` header, which has at most eight digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let unit = text.chars().next_back().filter(char::is_ascii)?;
    let digits = &text[..text.len() - 1];
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        'H' => Duration::from_secs(number * 3600),
        'M' => Duration::from_secs(number * 60),
        'S' => Duration::from_secs(number),
        'm' => Duration::from_millis(number),
        'u' => Duration::from_micros(number),
        'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

/// A request body that fails if it arrives too slowly.
struct Timely {
    body: Body,
    arrival: Arrival,
    alarm: Option<Pin<Box<Sleep>>>,
}

impl HttpBody for Timely {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let late = |refusal: Refusal| {
            let message = refusal.into_error().message;
            Poll::Ready(Some(Err(axum::Error::new(std::io::Error::new(std::io::ErrorKind::TimedOut, message)))))
        };
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            if let Some(Ok(frame)) = &frame {
                self.arrival.note(frame.data_ref().map_or(0, Bytes::len));
                if let Err(refusal) = self.arrival.check(Instant::now()) {
                    return late(refusal);
                }
            }
            return Poll::Ready(frame);
        }
        loop {
            let next_check = self.arrival.next_check();
            let alarm = self.alarm.get_or_insert_with(|| Box::pin(sleep_until(next_check)));
            std::task::ready!(alarm.as_mut().poll(cx));
            if let Err(refusal) = self.arrival.check(Instant::now()) {
                return late(refusal);
            }
            self.alarm = None;
        }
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

    #[test]
    fn grpc_timeout_is_parsed_strictly() {
        assert_eq!(parse_timeout("1S"), Some(Duration::from_secs(1)));
        assert_eq!(parse_timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(parse_timeout("250m"), Some(Duration::from_millis(250)));
        for bad in ["", "S", "1", "1s", "999999999S", "-1S", "+1S", "1é", " 1S"] {
            assert_eq!(parse_timeout(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn media_type_identifies_grpc_calls() {
        for (media_type, expected) in [
            ("application/grpc", true),
            ("application/grpc+proto", true),
            ("application/grpc-web", false),
            ("application/json", false),
        ] {
            assert_eq!(is_grpc(media_type.as_bytes()), expected, "{media_type}");
        }
    }
}
