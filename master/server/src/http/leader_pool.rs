//! The HTTP/2 connections over which a follower relays requests to the leader.

use axum::body::Body;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quipu_net::link::PeerChannel;
use quipu_net::tasks;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// Maximum number of streams on one connection to the leader. Further streams open another connection.
pub(super) const STREAMS_MAX: u32 = 100;
/// The flow-control window of one relayed stream, which bounds the bytes buffered for a client that does not read its
/// response.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a failed dial is remembered. Requests that waited for the dial, or that arrive in this time, fail with its
/// error.
pub(super) const DIAL_PAUSE: Duration = Duration::from_millis(100);
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// A pool of connections to the current leader, dialled on demand.
pub(super) struct LeaderPool {
    channel: PeerChannel,
    connections: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    open: Vec<LeaderConnection>,
    /// The address, time and error message of the last failed dial.
    failed: Option<(SocketAddr, Instant, String)>,
}

struct LeaderConnection {
    address: SocketAddr,
    requests: SendRequest<Body>,
    /// Counts the connection's open streams: each stream holds a clone of this `Arc`.
    streams: Arc<()>,
}

impl LeaderPool {
    pub(super) fn new(channel: PeerChannel) -> Self {
        Self { channel, connections: Mutex::default() }
    }

    /// Returns a connection to the leader with capacity for another stream.
    pub(super) async fn get(&self, leader: SocketAddr) -> io::Result<(SendRequest<Body>, Arc<()>)> {
        let mut connections = self.connections.lock().await;
        // Drop closed connections and connections to earlier leaders from the pool. A dropped connection closes when
        // its last stream ends.
        connections.open.retain(|open| open.address == leader && !open.requests.is_closed());
        let has_capacity = |open: &&LeaderConnection| Arc::strong_count(&open.streams) <= STREAMS_MAX as usize;
        if let Some(open) = connections.open.iter().find(has_capacity) {
            return Ok((open.requests.clone(), Arc::clone(&open.streams)));
        }
        if let Some((address, at, problem)) = &connections.failed
            && *address == leader
            && at.elapsed() < DIAL_PAUSE
        {
            return Err(io::Error::other(problem.clone()));
        }
        let dialed = timeout(DIAL_TIMEOUT, self.dial(leader)).await;
        match dialed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(requests) => {
                let streams = Arc::new(());
                let open =
                    LeaderConnection { address: leader, requests: requests.clone(), streams: Arc::clone(&streams) };
                connections.open.push(open);
                Ok((requests, streams))
            }
            Err(error) => {
                tracing::debug!(%leader, %error, "connect to the leader");
                connections.failed = Some((leader, Instant::now(), error.to_string()));
                Err(error)
            }
        }
    }

    async fn dial(&self, leader: SocketAddr) -> io::Result<SendRequest<Body>> {
        let (stream, _) = self.channel.connect(leader).await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            // The connection's window is the sum of all stream windows, so a client that does not read blocks no other
            // client.
            .initial_connection_window_size(STREAM_WINDOW_BYTES * STREAMS_MAX)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT);
        let (requests, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tasks::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%leader, %error, "connection to the leader ended");
            }
        });
        Ok(requests)
    }
}
