//! The server side of replication. It has its own port, thread and runtime, so that a heartbeat never waits for client
//! work.

use super::connection::WINDOW_BYTES;
use super::members::{Candidate, Members};
use super::network::{LogCall, MESSAGE_BYTES_MAX};
use crate::raft::wire::{AppendReply, VoteMessage};
use crate::raft::{LeaderId, MemberConfig, MemberId, Types, Vote};
use axum::body::{Body, to_bytes};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::storage::{Snapshot, SnapshotMeta};
use quipu_net::link::PeerChannel;
use quipu_net::tasks;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::fmt::Display;
use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tokio_util::sync::CancellationToken;

/// Maximum number of connections whose peer has not yet authenticated as a master.
const HANDSHAKES_MAX: usize = 32;
/// Interval of the server's pings. It is longer than the client's ping interval, because the client's pings make the
/// server's unnecessary.
const PING_PERIOD: Duration = Duration::from_secs(6);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after a failed accept, which means that the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of received chunks that wait to be written.
const CHUNKS_MAX: usize = 4;
/// Maximum size of a snapshot's header, which holds its position in the log and the membership.
const STATE_HEAD_BYTES_MAX: usize = 1 << 20;

/// The replication server. It runs until it is dropped.
pub(crate) struct LogPort {
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Drop for LogPort {
    /// Stops the server and joins its thread, so that the thread no longer uses the store.
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was logged where it happened.
            let _ = thread.join();
        }
    }
}

/// The status and message of a refused request.
struct Refused(StatusCode, String);

impl LogPort {
    /// Binds the address; port 0 takes a free one.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    }

    pub(crate) fn serve(listener: TcpListener, channel: PeerChannel, members: Arc<Members>) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let thread = std::thread::Builder::new().name("masters".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = stopped.cancelled() => {}
                    () = accept(listener, channel, members) => {}
                }
            });
            // Do not wait for a snapshot that is being received: its task ends when its stream closes.
            runtime.shutdown_background();
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

async fn accept(listener: TcpListener, channel: PeerChannel, members: Arc<Members>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "listen for other masters"),
    };
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "accept a connection of another master");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(handshake) = Arc::clone(&handshakes).try_acquire_owned() else { continue };
        let (channel, members) = (channel.clone(), Arc::clone(&members));
        tasks::spawn(async move {
            let met = timeout(HANDSHAKE_TIMEOUT, meet(stream, &channel)).await;
            drop(handshake);
            match met.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(stream) => serve(stream, members).await,
                Err(error) => tracing::debug!(%address, %error, "refused a connection to the log"),
            }
        });
    }
}

async fn meet(stream: TcpStream, channel: &PeerChannel) -> io::Result<impl Stream> {
    stream.set_nodelay(true)?;
    let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    Ok(channel.accept(begun).await?.0)
}

trait Stream: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static {}
impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static> Stream for S {}

async fn serve(stream: impl Stream, members: Arc<Members>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let members = Arc::clone(&members);
        async move {
            let answer = answer(&members, request).await.map_or_else(
                |Refused(status, why)| {
                    let mut response = Response::new(Body::from(why));
                    *response.status_mut() = status;
                    response
                },
                Response::new,
            );
            Ok::<_, Infallible>(answer)
        }
    });
    let served = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        // Pings detect a dead master, so that its transfer does not keep a thread and a disk reservation.
        .keep_alive_interval(PING_PERIOD)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "connection of another master ended");
    }
}

async fn answer(members: &Members, request: Request<Incoming>) -> Result<Body, Refused> {
    let (member, call) = called(request.uri().path())
        .ok_or_else(|| Refused(StatusCode::NOT_FOUND, format!("there is no {}", request.uri().path())))?;
    if member != members.me() {
        // The request is meant for another master that had this address before.
        let why = format!("this is master {:016x}, not {member:016x}", members.me());
        return Err(Refused(StatusCode::MISDIRECTED_REQUEST, why));
    }
    let (body, raft) = (Body::new(request.into_body()), members.raft());
    let replicas = &members.repair.replicas;
    match call {
        LogCall::Append => append(members, read(body).await?).await,
        LogCall::Health => reply(Ok::<_, Infallible>(members.own_health())),
        LogCall::CatchUp => reply(members.catch_up(read(body).await?).await),
        LogCall::PutBlob => reply(replicas.receive(body).await.map(|blob| members.repair.received(&blob))),
        LogCall::HasBlobs => reply(replicas.has(read(body).await?).await),
        LogCall::GetBlob => {
            let bytes = replicas.read(read(body).await?).await.map_err(failed)?;
            bytes.ok_or_else(|| Refused(StatusCode::GONE, "this master has no intact copy".into()))
        }
        LogCall::Vote | LogCall::PreVote if !members.fitness().may_vote(members.log().vitals.uptime()) => {
            Err(failed("this master's data directory may be an old copy, so it does not vote yet"))
        }
        LogCall::Vote => reply(raft.vote(read_vote(members, body).await?).await),
        LogCall::PreVote => reply(raft.pre_vote(read_vote(members, body).await?).await),
        LogCall::TransferLeader => reply(raft.handle_transfer_leader(read(body).await?).await),
        LogCall::Join => {
            let candidate: Candidate = read(body).await?;
            reply(members.take_in(candidate).await)
        }
        LogCall::Snapshot => {
            let (vote, snapshot) = receive(members, body).await?;
            reply(raft.install_full_snapshot(vote, snapshot).await)
        }
    }
}

async fn append(members: &Members, request: AppendEntriesRequest<Types>) -> Result<Body, Refused> {
    // A write to a full disk would stop this master. Instead it falls behind, and catches up once there is space.
    if !request.entries.is_empty() && !members.repair.replicas.local.ledger.disk().has_log_space() {
        return Err(failed("the disk of its data directory is full"));
    }
    let answer = members.raft().append_entries(request).await.map(AppendReply::new);
    if answer.as_ref().is_ok_and(|answer| !matches!(answer, AppendReply::HigherVote(_))) {
        members.heard_leader();
    }
    reply(answer)
}

async fn read_vote(members: &Members, body: Body) -> Result<VoteRequest<Types>, Refused> {
    let message: VoteMessage = read(body).await?;
    let own = members.raft().metrics().borrow_watched().vote;
    Ok(message.into_request(own))
}

fn failed(error: impl Display) -> Refused {
    Refused(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn called(path: &str) -> Option<(MemberId, LogCall)> {
    let (member, name) = path.strip_prefix('/')?.split_once('/')?;
    let call = LogCall::ALL.into_iter().find(|call| call.name() == name)?;
    Some((MemberId::from_str_radix(member, 16).ok()?, call))
}

async fn read<T: DeserializeOwned>(body: Body) -> Result<T, Refused> {
    let bytes = to_bytes(body, MESSAGE_BYTES_MAX)
        .await
        .map_err(|error| Refused(StatusCode::BAD_REQUEST, format!("read the message: {error}")))?;
    postcard::from_bytes(&bytes).map_err(malformed)
}

fn malformed(error: impl Display) -> Refused {
    Refused(
        StatusCode::BAD_REQUEST,
        format!("the message is malformed ({error}): do all masters run the same version?"),
    )
}

fn reply<T: Serialize>(answer: Result<T, impl Display>) -> Result<Body, Refused> {
    postcard::to_stdvec(&answer.map_err(failed)?).map(Body::from).map_err(failed)
}

type ReceivedState = Snapshot<LeaderId, MemberConfig, crate::raft::snapshot::SnapshotData>;

/// Writes a snapshot from another master to separate tables as it arrives, leaving this master's state unchanged.
async fn receive(members: &Members, body: Body) -> Result<(Vote, ReceivedState), Refused> {
    let ((vote, meta), state) =
        read_head::<(Vote, SnapshotMeta<LeaderId, MemberConfig>)>(body).await.map_err(malformed)?;
    let member = members.log().clone();
    let snapshot =
        Arriving::feed(state, move |state| member.receive(state)).await.map_err(failed)?.map_err(malformed)?;
    Ok((vote, Snapshot { meta, snapshot }))
}

/// Splits a body made by [`headed_body`](super::network::headed_body) into its head and the rest.
pub(crate) async fn read_head<T: DeserializeOwned>(body: Body) -> io::Result<(T, Body)> {
    let (mut body, mut read) = (body.into_data_stream(), BytesMut::new());
    while read.len() <= STATE_HEAD_BYTES_MAX
        && let Some(chunk) = body.next().await
    {
        read.extend_from_slice(&chunk.map_err(io::Error::other)?);
        let Some((len, rest)) = read.split_first_chunk::<4>() else { continue };
        let Some((head, rest)) = rest.split_at_checked(u32::from_le_bytes(*len) as usize) else { continue };
        let rest = stream::iter([Ok(Bytes::copy_from_slice(rest))]).chain(body);
        return Ok((postcard::from_bytes(head).map_err(io::Error::other)?, Body::from_stream(rest)));
    }
    Err(io::Error::other("its header is truncated or too long"))
}

/// Adapts a streamed body to a blocking reader.
pub(crate) struct Arriving {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    chunk: Bytes,
}

impl Arriving {
    /// Runs `reader` on a blocking thread, and feeds it the body as it arrives.
    pub(crate) async fn feed<T: Send + 'static>(
        body: Body,
        reader: impl FnOnce(Self) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (chunks, arrived) = mpsc::channel(CHUNKS_MAX);
        let read = tasks::spawn_blocking(move || reader(Self { chunks: arrived, chunk: Bytes::new() }));
        let mut body = body.into_data_stream();
        while let Some(chunk) = body.next().await {
            // If the receiver is gone, the reader has failed and returns the reason.
            if chunks.send(chunk.map_err(io::Error::other)).await.is_err() {
                break;
            }
        }
        drop(chunks);
        Ok(read.await?)
    }
}

impl Read for Arriving {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.chunk = chunk?,
                None => return Ok(0),
            }
        }
        let len = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}
