//! The client side of replication: sends Raft messages as HTTP/2 requests. Snapshots use separate connections, so that
//! votes and entries never wait for them.

use super::connection::LogConnection;
use super::directory::{Directory, read_entry};
use crate::raft::commit_notices::without_needless_notices;
use crate::raft::snapshot::{Outgoing, SnapshotData};
use crate::raft::vitals::Vitals;
use crate::raft::wire::{AppendReply, VoteMessage};
use crate::raft::{LeaderId, LogMember, MemberConfig, MemberId, Types, Vote};
use axum::body::{Body, to_bytes};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream};
use hyper::{Request, StatusCode};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use quipu_master_store::blobs::CHUNK_BYTES;
use quipu_net::link::PeerChannel;
use quipu_net::tasks;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The protocol between the masters of a log (ALPN).
pub const PROTOCOL: &[u8] = b"quipu-log/1";

/// Maximum size of a message between masters. An entry may hold one large command, but any client request is smaller
/// than this.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Timeout for appending entries, which includes the follower's disk sync.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the log keeps the entries that follow a snapshot, so that the master that installed the snapshot can catch
/// up.
const CATCH_UP: Duration = Duration::from_secs(10);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Ping timeout, after which a connection is closed and dialled again.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Ping timeout on connections where a ping may wait behind megabytes of a snapshot or of blobs.
const BULK_PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The requests that a [`LogPort`](super::port::LogPort) answers, by their paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCall {
    Append,
    Vote,
    PreVote,
    TransferLeader,
    Snapshot,
    Join,
    Health,
    /// Answered once the master has applied a given entry, and has the blobs that the log refers to up to it.
    CatchUp,
    PutBlob,
    HasBlobs,
    GetBlob,
}

quipu_spec::named!(LogCall {
    Append = "append",
    Vote = "vote",
    PreVote = "pre-vote",
    TransferLeader = "transfer-leader",
    Snapshot = "snapshot",
    Join = "join",
    Health = "health",
    CatchUp = "catch-up",
    PutBlob = "put-blob",
    HasBlobs = "has-blobs",
    GetBlob = "get-blob",
});

/// The traffic that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// Heartbeats. Only Raft opens this connection, so its task runs on Raft's runtime and waits for no other work.
    Heartbeats,
    /// Entries. Only Raft opens this connection too.
    Entries,
    /// Votes, health reports and other small requests.
    Control,
    States,
    Blobs,
}

/// The open connection to a master, if any. A task that is connecting holds the lock.
type Slot = Arc<tokio::sync::Mutex<Option<LogConnection>>>;

/// The client for connections to the other masters.
#[derive(Clone)]
pub struct LogNetwork {
    channel: PeerChannel,
    directory: Directory,
    vitals: Arc<Vitals>,
    slots: Arc<Mutex<BTreeMap<(MemberId, Purpose), Slot>>>,
}

impl LogNetwork {
    pub fn new(channel: PeerChannel, directory: Directory, vitals: Arc<Vitals>) -> Self {
        Self { channel, directory, vitals, slots: Arc::default() }
    }

    fn peer(&self, member: MemberId, entry: Option<&BasicNode>, purpose: Purpose) -> LogPeer {
        let fallback = entry.and_then(read_entry).map(|(_, address)| address);
        LogPeer { network: self.clone(), member, fallback, purpose }
    }

    /// Returns a client for a member of this log, on the connection that suits `call`, which must not be a Raft
    /// message.
    pub fn member(&self, log: &LogMember, member: MemberId, call: LogCall) -> LogPeer {
        let purpose = match call {
            LogCall::PutBlob | LogCall::GetBlob => Purpose::Blobs,
            // Health reports share the connection for votes, so that it is already open when an election begins.
            _ => Purpose::Control,
        };
        self.peer(member, log.members().membership().get_node(&member), purpose)
    }

    /// Sends another master a request that is not a Raft message, and returns its answer.
    pub async fn ask<A: DeserializeOwned>(
        &self,
        member: MemberId,
        call: LogCall,
        message: &impl Serialize,
        time_limit: Duration,
    ) -> io::Result<A> {
        self.peer(member, None, Purpose::States).call(call, message, time_limit).await
    }
}

impl RaftNetworkFactory<Types> for LogNetwork {
    type Network = LogPeer;

    /// Returns the client for votes and entries.
    async fn new_client(&mut self, target: MemberId, node: &BasicNode) -> LogPeer {
        self.peer(target, Some(node), Purpose::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &BasicNode) -> LogPeer {
        self.peer(target, Some(node), Purpose::Heartbeats)
    }

    async fn new_snapshot_client(&mut self, target: MemberId, node: &BasicNode) -> LogPeer {
        self.peer(target, Some(node), Purpose::States)
    }
}

/// A client for another master, over one connection.
#[derive(Clone)]
pub struct LogPeer {
    network: LogNetwork,
    member: MemberId,
    /// The address in the Raft membership, used if gossip has none.
    fallback: Option<SocketAddr>,
    purpose: Purpose,
}

impl LogPeer {
    fn slot(&self) -> Slot {
        Arc::clone(self.network.slots.lock().entry((self.member, self.purpose)).or_default())
    }

    fn control(&self) -> Self {
        Self { purpose: Purpose::Control, ..self.clone() }
    }

    /// Returns the open connection, or opens a new one. Connecting continues even if the caller times out, so that the
    /// next heartbeat finds the connection open.
    async fn connection(&self) -> io::Result<LogConnection> {
        let mut slot = self.slot().lock_owned().await;
        if let Some(open) = slot.as_ref().filter(|open| !open.is_closed()) {
            return Ok(open.clone());
        }
        let known = self.network.directory.get(self.member).map(|known| known.address);
        let address = known.or(self.fallback).ok_or_else(|| io::Error::other("its address is not known"))?;
        let (channel, purpose) = (self.network.channel.clone(), self.purpose);
        let dialed = tasks::spawn(async move {
            let opened = timeout(DIAL_TIMEOUT, dial(&channel, address, purpose)).await;
            let opened = opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            *slot = opened.as_ref().ok().cloned();
            opened
        });
        dialed.await.map_err(io::Error::other)?
    }

    async fn request(&self, call: LogCall, body: Body) -> io::Result<Bytes> {
        to_bytes(self.stream(call, body).await?, MESSAGE_BYTES_MAX).await.map_err(io::Error::other)
    }

    /// Sends a request, and returns the answer as a stream. Fails with [`io::ErrorKind::NotFound`] if the other master
    /// lacks the requested data.
    pub async fn stream(&self, call: LogCall, body: Body) -> io::Result<Body> {
        let connection = self.connection().await?;
        let uri = format!("https://masters/{:016x}/{}", self.member, call.name());
        let request = Request::post(uri).body(()).map_err(io::Error::other)?;
        let response = connection.send(request, body).await?;
        let (status, answer) = (response.status(), response.into_body());
        let kind = match status {
            StatusCode::OK => return Ok(answer),
            // Another master has this address now. Drop the connection, so that the next request uses the member's
            // current address.
            StatusCode::MISDIRECTED_REQUEST => {
                *self.slot().lock().await = None;
                io::ErrorKind::Other
            }
            StatusCode::GONE => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        let why = to_bytes(answer, MESSAGE_BYTES_MAX).await.map_err(io::Error::other)?;
        Err(io::Error::new(kind, String::from_utf8_lossy(&why)))
    }

    pub async fn call<A: DeserializeOwned>(
        &self,
        call: LogCall,
        message: &impl Serialize,
        time_limit: Duration,
    ) -> io::Result<A> {
        let message = postcard::to_stdvec(message).map_err(io::Error::other)?;
        let answer = timeout(time_limit, self.request(call, Body::from(message))).await;
        postcard::from_bytes(&answer.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??).map_err(io::Error::other)
    }

    /// Sends a request like [`Self::call`], but reports any failure as unreachable, so that openraft backs off.
    async fn send_rpc<A: DeserializeOwned>(
        &self,
        call: LogCall,
        message: &impl Serialize,
        time_limit: Duration,
    ) -> Result<A, RPCError<Types>> {
        self.call(call, message, time_limit).await.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }
}

async fn dial(channel: &PeerChannel, address: SocketAddr, purpose: Purpose) -> io::Result<LogConnection> {
    let (stream, _) = channel.connect(address).await?;
    let ping_timeout = match purpose {
        Purpose::Heartbeats | Purpose::Entries | Purpose::Control => PING_TIMEOUT,
        Purpose::States | Purpose::Blobs => BULK_PING_TIMEOUT,
    };
    LogConnection::open(stream, ping_timeout).await
}

impl RaftNetworkV2<Types> for LogPeer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        // Send no heartbeats while this master's disk hangs, so that the other masters elect a leader whose disk works.
        if self.network.vitals.is_disk_hung() {
            return Err(RPCError::Unreachable(Unreachable::new(&io::Error::other("this master's disk hangs"))));
        }
        let time_limit = if request.entries.is_empty() { option.hard_ttl() } else { APPEND_TIMEOUT };
        let reply: AppendReply = self.send_rpc(LogCall::Append, &request, time_limit).await?;
        reply.into_result(&request).map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, without_needless_notices(requests), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.control().send_rpc(LogCall::Vote, &VoteMessage::new(request), option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.control().send_rpc(LogCall::PreVote, &VoteMessage::new(request), option.soft_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.control().send_rpc(LogCall::TransferLeader, &request, option.soft_ttl()).await
    }

    /// Sends a snapshot without a timeout. Pings detect a dead receiver.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<LeaderId, MemberConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let failed = |error: io::Error| StreamingError::Unreachable(Unreachable::new(&error));
        let SnapshotData::Own(view) = snapshot.snapshot else {
            return Err(failed(io::Error::other("it is another master's state")));
        };
        let body = headed_body(&(vote, snapshot.meta), Outgoing::new(Arc::clone(&view))).map_err(failed)?;
        let sent = async {
            let answer = self.request(LogCall::Snapshot, body).await?;
            // Hold the snapshot's view a while longer, so that the log keeps the entries that the receiver needs next.
            tasks::spawn(async move {
                tokio::time::sleep(CATCH_UP).await;
                drop(view);
            });
            postcard::from_bytes(&answer).map_err(io::Error::other)
        };
        tokio::select! {
            sent = sent => sent.map_err(failed),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

/// Returns a body of a length-prefixed `head`, followed by `bytes` as [`read_body`] streams them.
pub(crate) fn headed_body(head: &impl Serialize, bytes: impl Read + Send + 'static) -> io::Result<Body> {
    let head = postcard::to_stdvec(head).map_err(io::Error::other)?;
    Ok(read_body(io::Cursor::new([&(head.len() as u32).to_le_bytes()[..], &head].concat()).chain(bytes)))
}

/// Returns a body that reads `bytes` as they are sent. No thread waits for a slow receiver.
pub(crate) fn read_body(bytes: impl Read + Send + 'static) -> Body {
    Body::from_stream(stream::try_unfold(bytes, |mut bytes| async move {
        let read = move || {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            (&mut bytes).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            io::Result::Ok((!chunk.is_empty()).then_some((chunk, bytes)))
        };
        tasks::spawn_blocking(read).await?
    }))
}
