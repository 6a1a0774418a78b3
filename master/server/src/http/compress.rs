//! Chooses which responses are compressed: text, but never events, which must not wait in a compressor. The number of
//! concurrent compressions is limited to leave CPU time for other work; further responses are sent uncompressed.

use crate::web::limiter::HeldBody;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{Extensions, HeaderMap, StatusCode, Version};
use axum::response::Response;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tower_http::CompressionLevel;
use tower_http::compression::predicate::{And, SizeAbove};
use tower_http::compression::{Compression, Predicate};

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

type CompressedType = fn(StatusCode, Version, &HeaderMap, &Extensions) -> bool;

/// A router that compresses its responses.
#[derive(Clone)]
pub(super) struct CompressingRouter {
    router: TowerToHyperService<Compression<Router, And<SizeAbove, CompressedType>>>,
    /// One permit for each response that is being compressed.
    permits: Arc<Semaphore>,
}

impl CompressingRouter {
    /// Wraps `router`, using the fastest level to leave CPU time for formulas.
    pub(super) fn new(router: Router) -> Self {
        let wanted: CompressedType = is_text;
        let router = Compression::new(router)
            .quality(CompressionLevel::Fastest)
            .compress_when(SizeAbove::new(COMPRESSED_FROM_BYTES).and(wanted));
        let permits = Semaphore::new(Handle::current().metrics().num_workers().div_ceil(THREADS_PER_COMPRESSED));
        Self { router: TowerToHyperService::new(router), permits: Arc::new(permits) }
    }

    /// Handles a request. The response is uncompressed if no permit is left.
    pub(super) fn answer(&self, mut request: Request<Incoming>) -> impl Future<Output = Response> + use<> {
        let is_wanted = request.headers().contains_key(ACCEPT_ENCODING);
        let permit = is_wanted.then(|| Arc::clone(&self.permits).try_acquire_owned().ok()).flatten();
        if permit.is_none() {
            request.headers_mut().remove(ACCEPT_ENCODING);
        }
        self.router.call(request).map(|Ok(response)| match permit {
            Some(permit) if response.headers().contains_key(CONTENT_ENCODING) => {
                response.map(|body| HeldBody::around(Body::new(body), permit))
            }
            _ => response.map(Body::new),
        })
    }
}

fn is_text(_: StatusCode, _: Version, headers: &HeaderMap, _: &Extensions) -> bool {
    let given = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = given.split(';').next().unwrap_or_default().trim();
    COMPRESSED.iter().any(|known| essence.eq_ignore_ascii_case(known))
}
