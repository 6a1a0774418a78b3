//! Chooses which responses are compressed: text, but never events, which must not wait in a compressor. The number of
//! concurrent compressions is limited to leave CPU time for other work; further responses are sent uncompressed.

use crate::web::limiter::HeldBody;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode, Version};
use axum::response::Response;
use futures_util::FutureExt;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower_http::CompressionLevel;
use tower_http::compression::predicate::SizeAbove;
use tower_http::compression::{Compression, Predicate};
use tower_service::Service;

/// Minimum size of a response that is compressed. Smaller responses fit in one packet anyway.
const COMPRESSED_FROM_BYTES: u64 = 1024;

/// Compression may occupy at most `1 / THREADS_PER_COMPRESSED` of the runtime's threads, so that some threads stay free
/// for other requests.
const THREADS_PER_COMPRESSED: usize = 2;

/// Media types that are compressed. Columnar results are not: their writers already compress them, or their readers map
/// them into memory.
const COMPRESSED: [&str; 11] = [
    "application/javascript",
    "application/json",
    "application/problem+json",
    "application/x-ndjson",
    "image/svg+xml",
    "text/css",
    "text/csv",
    "text/html",
    "text/javascript",
    "text/plain",
    "application/openmetrics-text",
];

pub(super) struct Compressor {
    /// One permit for each response that is being compressed.
    permits: Arc<Semaphore>,
}

/// The `Accept-Encoding` headers of a request, and the permit to compress its response.
pub(super) struct AcceptedEncodings(Vec<HeaderValue>, OwnedSemaphorePermit);

impl Compressor {
    pub(super) fn new() -> Self {
        let permits = Semaphore::new(Handle::current().metrics().num_workers().div_ceil(THREADS_PER_COMPRESSED));
        Self { permits: Arc::new(permits) }
    }

    /// Returns the encodings that a request accepts. If no permit is left, removes them from the request instead.
    pub(super) fn accepted(&self, headers: &mut HeaderMap) -> Option<AcceptedEncodings> {
        headers.get(ACCEPT_ENCODING)?;
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            headers.remove(ACCEPT_ENCODING);
            return None;
        };
        Some(AcceptedEncodings(headers.get_all(ACCEPT_ENCODING).iter().cloned().collect(), permit))
    }

    /// Compresses a response if that is worthwhile, at the fastest level to leave CPU time for formulas.
    pub(super) fn compress(accepted: Option<AcceptedEncodings>, response: Response) -> Response {
        let (encodings, permit) = accepted.map(|AcceptedEncodings(all, permit)| (all, permit)).unzip();
        let encodings = encodings.unwrap_or_default();
        let wanted = SizeAbove::new(COMPRESSED_FROM_BYTES).and(is_text);
        // Only a quality value, as in `identity;q=0`, can make an uncompressed response unacceptable.
        if !wanted.should_compress(&response) && !encodings.iter().any(|value| value.as_bytes().contains(&b';')) {
            return response;
        }
        let mut request = Request::new(response);
        request.headers_mut().extend(encodings.into_iter().map(|value| (ACCEPT_ENCODING, value)));
        let mut compression = Compression::new(Answered).quality(CompressionLevel::Fastest).compress_when(wanted);
        let Ok(response) = compression.call(request).now_or_never().expect("the response is ready");
        match permit {
            Some(permit) if response.headers().contains_key(CONTENT_ENCODING) => {
                response.map(|body| HeldBody::around(Body::new(body), permit))
            }
            _ => response.map(Body::new),
        }
    }
}

/// A service that returns the response that a request carries, since [`Compression`] can only wrap a service.
struct Answered;

impl Service<Request<Response>> for Answered {
    type Response = Response;
    type Error = Infallible;
    type Future = Ready<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Response>) -> Self::Future {
        ready(Ok(request.into_body()))
    }
}

fn is_text(_: StatusCode, _: Version, headers: &HeaderMap, _: &Extensions) -> bool {
    let given = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = given.split(';').next().unwrap_or_default().trim();
    COMPRESSED.iter().any(|known| essence.eq_ignore_ascii_case(known))
}
