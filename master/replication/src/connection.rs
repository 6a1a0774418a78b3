//! An HTTP/2 connection to another master.
//!
//! It uses `h2` directly, which sends a small request in one write. hyper's client takes two writes and three more
//! tasks, and those are a large part of what a commit costs the leader.

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use h2::client::{Builder, SendRequest};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use hyper::{Request, Response};
use quipu_net::tasks;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// HTTP/2 flow-control window of a stream, and of a connection.
pub(crate) const WINDOW_BYTES: u32 = 4 << 20;

#[derive(Clone)]
pub(crate) struct LogConnection {
    requests: SendRequest<Bytes>,
    /// Whether the peer has answered since the last check, which makes a ping unnecessary.
    has_answered: Arc<AtomicBool>,
    task: AbortHandle,
}

impl LogConnection {
    /// Opens a connection, whose task runs on the current runtime. It closes if a ping takes over `ping_timeout`.
    pub(crate) async fn open(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        ping_timeout: Duration,
    ) -> io::Result<Self> {
        let mut builder = Builder::new();
        builder.enable_push(false).initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (requests, mut connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        let (pings, has_answered) = (connection.ping_pong().expect("this is the only call"), Arc::default());
        let silent = until_silent(pings, Arc::clone(&has_answered), ping_timeout);
        let task = tasks::spawn(async move {
            tokio::select! {
                biased;
                ended = connection => tracing::debug!(?ended, "connection to another master ended"),
                () = silent => tracing::debug!("another master has not answered a ping"),
            }
        });
        Ok(Self { requests, has_answered, task: task.abort_handle() })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.task.is_finished()
    }

    /// Sends a request. The rest of its body is dropped if the response arrives first.
    pub(crate) async fn send(mut self, head: Request<()>, body: Body) -> io::Result<Response<Body>> {
        poll_fn(|cx| self.requests.poll_ready(cx)).await.map_err(io::Error::other)?;
        let is_empty = body.is_end_stream();
        let (response, stream) = self.requests.send_request(head, is_empty).map_err(io::Error::other)?;
        let response = tokio::select! {
            biased;
            Err(error) = send_body(body, stream), if !is_empty => return Err(io::Error::other(error)),
            response = response => response.map_err(io::Error::other)?,
        };
        self.has_answered.store(true, Ordering::Relaxed);
        Ok(response.map(|stream| received_body(stream, self.has_answered)))
    }
}

/// Returns once the peer has failed to answer a ping.
async fn until_silent(mut pings: PingPong, has_answered: Arc<AtomicBool>, ping_timeout: Duration) {
    loop {
        sleep(ping_timeout / 2).await;
        if !has_answered.swap(false, Ordering::Relaxed)
            && !matches!(timeout(ping_timeout, pings.ping(Ping::opaque())).await, Ok(Ok(_)))
        {
            return;
        }
    }
}

/// Sends a body, and buffers at most one chunk beyond the peer's window. Fails only if the body cannot be read: the
/// response reports a failure of the stream.
async fn send_body(body: Body, mut stream: SendStream<Bytes>) -> Result<(), axum::Error> {
    let mut chunks = body.into_data_stream();
    loop {
        let chunk = chunks.next().await.transpose().inspect_err(|_| stream.send_reset(Reason::INTERNAL_ERROR))?;
        let is_last = chunk.is_none() || chunks.is_end_stream();
        if stream.send_data(chunk.unwrap_or_default(), is_last).is_err() || is_last {
            return Ok(());
        }
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            let Some(Ok(_)) = poll_fn(|cx| stream.poll_capacity(cx)).await else { return Ok(()) };
        }
    }
}

fn received_body(stream: RecvStream, has_answered: Arc<AtomicBool>) -> Body {
    let chunks = stream::try_unfold(stream, async |mut stream| {
        let Some(chunk) = stream.data().await.transpose()? else { return Ok(None) };
        stream.flow_control().release_capacity(chunk.len()).map(|()| Some((chunk, stream)))
    });
    Body::from_stream(chunks.inspect(move |_| has_answered.store(true, Ordering::Relaxed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::to_bytes;
    use hyper::body::Incoming;
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use std::sync::atomic::AtomicUsize;

    const PING_TIMEOUT: Duration = Duration::from_secs(2);
    const CHUNK: Bytes = Bytes::from_static(&[7; 50_000]);

    async fn connect() -> LogConnection {
        let (client, server) = tokio::io::duplex(1 << 16);
        let service = service_fn(async |request: Request<Incoming>| {
            let answer = match request.uri().path() {
                "/echo" => to_bytes(Body::new(request.into_body()), usize::MAX).await?,
                "/refuse" => "no".into(),
                _ => std::future::pending().await,
            };
            Ok::<_, axum::Error>(Response::new(Body::from(answer)))
        });
        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(server), service));
        LogConnection::open(client, PING_TIMEOUT).await.unwrap()
    }

    async fn post(connection: &LogConnection, path: &str, body: Body) -> io::Result<Bytes> {
        let head = Request::post(format!("https://masters/{path}")).body(()).unwrap();
        to_bytes(connection.clone().send(head, body).await?.into_body(), usize::MAX).await.map_err(io::Error::other)
    }

    fn chunks() -> impl stream::Stream<Item = io::Result<Bytes>> {
        stream::repeat_with(|| Ok(CHUNK))
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_of_any_size_arrive_whole() {
        let connection = connect().await;
        for count in [0, 1, 200] {
            for body in [Body::from(CHUNK.repeat(count)), Body::from_stream(chunks().take(count))] {
                assert!(post(&connection, "echo", body).await.unwrap() == CHUNK.repeat(count), "{count}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn early_response_ends_the_upload() {
        assert_eq!(post(&connect().await, "refuse", Body::from_stream(chunks())).await.unwrap(), "no");
    }

    #[tokio::test(start_paused = true)]
    async fn unreadable_body_fails_only_its_request() {
        let connection = connect().await;
        let body = Body::from_stream(chunks().take(3).chain(stream::iter([Err(io::Error::other("bad disk"))])));
        assert_eq!(post(&connection, "echo", body).await.unwrap_err().to_string(), "bad disk");
        assert_eq!(post(&connection, "echo", "a".into()).await.unwrap(), "a");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_peer_limits_the_upload_and_stays_connected() {
        static READ: AtomicUsize = AtomicUsize::new(0);
        let connection = connect().await;
        let body =
            Body::from_stream(chunks().take(1_000).inspect(|_| _ = READ.fetch_add(CHUNK.len(), Ordering::Relaxed)));
        assert!(timeout(10 * PING_TIMEOUT, post(&connection, "hang", body)).await.is_err());
        assert!(READ.load(Ordering::Relaxed) < WINDOW_BYTES as usize);
        assert_eq!(post(&connection, "echo", "a".into()).await.unwrap(), "a");
    }

    #[tokio::test(start_paused = true)]
    async fn silent_peer_closes_the_connection() {
        let (client, _server) = tokio::io::duplex(1 << 16);
        let connection = LogConnection::open(client, PING_TIMEOUT).await.unwrap();
        assert!(timeout(2 * PING_TIMEOUT, post(&connection, "echo", "a".into())).await.unwrap().is_err());
        assert!(connection.is_closed());
    }
}
