//! Timeouts of a connection and its requests. An HTTP/2 client can hold many requests open without sending a byte, so
//! this module detects idle connections and unread responses. HTTP/1.1 has its own timeouts for both, once the first
//! bytes have identified the protocol.

use super::ProtocolLimits;
use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Whether a connection may stay open.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    Healthy,
    /// No request for `h2_idle_timeout`: the connection is shut down gracefully.
    Idle,
    /// The client keeps the connection open without making progress. It is closed immediately, for the given reason.
    Dead(&'static str),
}

pub(super) struct Clocks {
    begun: Instant,
    inner: Mutex<ConnectionActivity>,
}

struct ConnectionActivity {
    /// Whether the connection has turned out to be HTTP/1.1.
    is_http1: bool,
    requests: Vec<Weak<Clock>>,
    active: usize,
    /// Whether the client has sent a request.
    asked: bool,
    idle_since: Instant,
}

pub(super) struct Clock {
    clocks: Arc<Clocks>,
    /// When the last chunk of the response was handed to the client, in milliseconds since the connection opened; 0
    /// while the next chunk is being produced.
    waits_since_ms: AtomicU64,
}

impl Clocks {
    pub(super) fn new() -> Self {
        let begun = Instant::now();
        let inner =
            ConnectionActivity { is_http1: false, requests: Vec::new(), active: 0, asked: false, idle_since: begun };
        Self { begun, inner: Mutex::new(inner) }
    }

    /// Marks the connection as HTTP/1.1, which has its own timeouts and is not checked here.
    pub(super) fn note_http1(&self) {
        self.inner.lock().is_http1 = true;
    }

    pub(super) fn begin(self: &Arc<Self>) -> Arc<Clock> {
        let clock = Arc::new(Clock { clocks: Arc::clone(self), waits_since_ms: AtomicU64::new(0) });
        let mut inner = self.inner.lock();
        (inner.asked, inner.active) = (true, inner.active + 1);
        if inner.requests.len() >= 2 * inner.active {
            inner.requests.retain(|request| request.strong_count() > 0);
        }
        inner.requests.push(Arc::downgrade(&clock));
        clock
    }

    /// Returns whether no request is being answered, and the protocol is HTTP/2 or not known yet.
    pub(super) fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        !inner.is_http1 && inner.active == 0
    }

    fn ms(&self, at: Instant) -> u64 {
        u64::try_from(at.duration_since(self.begun).as_millis()).unwrap_or(u64::MAX).max(1)
    }

    pub(super) fn check(&self, protocol: &ProtocolLimits, idle_timeout: Duration, now: Instant) -> Liveness {
        let inner = self.inner.lock();
        if inner.is_http1 {
            return Liveness::Healthy;
        }
        if inner.active == 0 {
            let idle = now.duration_since(inner.idle_since);
            return if !inner.asked && idle >= protocol.head_timeout {
                Liveness::Dead("it sends no request")
            } else if inner.asked && idle >= idle_timeout {
                Liveness::Idle
            } else {
                Liveness::Healthy
            };
        }
        let stall_ms = u64::try_from(protocol.write_stall_timeout.as_millis()).unwrap_or(u64::MAX);
        let now_ms = self.ms(now);
        let stalls = |clock: Arc<Clock>| match clock.waits_since_ms.load(Ordering::Relaxed) {
            0 => false,
            since_ms => now_ms.saturating_sub(since_ms) >= stall_ms,
        };
        if inner.requests.iter().filter_map(Weak::upgrade).any(stalls) {
            return Liveness::Dead("the client does not read the response");
        }
        Liveness::Healthy
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        let mut inner = self.clocks.inner.lock();
        inner.active -= 1;
        inner.idle_since = Instant::now();
    }
}

/// A response body that records when it began to wait for capacity in the client's flow-control window.
pub(super) struct Clocked {
    body: Body,
    clock: Arc<Clock>,
}

impl Clocked {
    pub(super) fn new(body: Body, clock: Arc<Clock>) -> Self {
        Self { body, clock }
    }
}

impl HttpBody for Clocked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        // The body is polled again only when the client's flow-control window has capacity. So the time from returning
        // a chunk until the next poll is spent waiting for the client.
        let waits_since_ms = match &frame {
            Poll::Ready(Some(Ok(_))) => self.clock.clocks.ms(Instant::now()),
            _ => 0,
        };
        self.clock.waits_since_ms.store(waits_since_ms, Ordering::Relaxed);
        frame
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
    fn http1_connections_are_exempt_from_liveness_checks() {
        let (protocol, clocks) = (ProtocolLimits::default(), Clocks::new());
        let late = clocks.begun + Duration::from_secs(10_000);
        assert_ne!(clocks.check(&protocol, protocol.h2_idle_timeout, late), Liveness::Healthy);
        clocks.note_http1();
        assert_eq!(clocks.check(&protocol, protocol.h2_idle_timeout, late), Liveness::Healthy);
    }

    #[test]
    fn idle_and_stalled_connections_have_separate_timeouts() {
        let protocol = ProtocolLimits::default();
        let clocks = Arc::new(Clocks::new());
        let at = |seconds| clocks.begun + Duration::from_secs(seconds);
        assert_eq!(clocks.check(&protocol, protocol.h2_idle_timeout, at(29)), Liveness::Healthy);
        assert_eq!(clocks.check(&protocol, protocol.h2_idle_timeout, at(30)), Liveness::Dead("it sends no request"));
        let clock = clocks.begin();
        assert_eq!(
            clocks.check(&protocol, protocol.h2_idle_timeout, at(10_000)),
            Liveness::Healthy,
            "a pending response has no timeout"
        );
        clock.waits_since_ms.store(1_000, Ordering::Relaxed);
        assert_eq!(clocks.check(&protocol, protocol.h2_idle_timeout, at(600)), Liveness::Healthy);
        assert_eq!(
            clocks.check(&protocol, protocol.h2_idle_timeout, at(601)),
            Liveness::Dead("the client does not read the response")
        );
        drop(clock);
        assert_eq!(clocks.check(&protocol, protocol.h2_idle_timeout, at(299)), Liveness::Healthy);
        assert_eq!(clocks.check(&protocol, protocol.h2_idle_timeout, at(301)), Liveness::Idle);
        for _ in 0..1000 {
            drop(clocks.begin());
        }
        assert!(clocks.inner.lock().requests.len() < 10, "finished requests are dropped");
    }
}
