//! Streaming responses: server-sent events for the API and the dashboard, and results.

use super::headers::{BUFFERING, STREAMED};
use crate::feed::Snapshot;
use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use quipu_api::service::ServiceError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// An SSE comment. It keeps a silent stream alive, and shows both sides whether the connection is broken.
const KEEP_ALIVE: &[u8] = b":\n\n";

/// Streams the snapshots that a watcher receives.
pub(crate) fn snapshots(receiver: watch::Receiver<Option<Arc<Snapshot>>>) -> impl Stream<Item = Arc<Snapshot>> + Send {
    stream::unfold(receiver, |mut receiver| async {
        loop {
            receiver.changed().await.ok()?;
            let snapshot = receiver.borrow_and_update().clone();
            if let Some(snapshot) = snapshot {
                return Some((snapshot, receiver));
            }
        }
    })
}

/// Builds a response of server-sent events. It sends a comment after each silence of `keep_alive`.
pub(crate) fn event_stream(
    events: impl Stream<Item = Result<Bytes, ServiceError>> + Send + 'static,
    keep_alive: Duration,
) -> Response {
    let chunks = stream::unfold(events.boxed(), move |mut events| async move {
        let chunk = match timeout(keep_alive, events.next()).await {
            Ok(chunk) => chunk?,
            Err(_) => Ok(Bytes::from_static(KEEP_ALIVE)),
        };
        Some((chunk, events))
    });
    streamed("text/event-stream", chunks)
}

/// Builds a response whose chunks are sent as they are produced, even through a proxy. After an error, the connection
/// is closed before the end of the chunked body, so that a truncated response never looks complete.
pub(crate) fn streamed(
    media_type: &'static str,
    chunks: impl Stream<Item = Result<Bytes, ServiceError>> + Send + 'static,
) -> Response {
    let chunks = chunks.then(|chunk| async move {
        if let Err(error) = &chunk {
            tracing::debug!(code = error.code.as_str(), %error, "stream interrupted");
            // Passing on the error discards the connection's unsent bytes, so yield first to let the connection send
            // them. Yield twice, because with compression the first yield only flushes the compressor.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        }
        chunk
    });
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CACHE_CONTROL, STREAMED),
        (HeaderName::from_static(BUFFERING), "no"),
    ];
    (headers, Body::from_stream(chunks)).into_response()
}
