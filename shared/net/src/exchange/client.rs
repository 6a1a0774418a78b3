//! Fetches runs (intermediate data of shards) from other workers, with one connection per worker.

use super::{FOUND, MISSING, in_time};
use crate::link::PeerChannel;
use crate::wire::{CHUNK_BYTES, PeerAccess, RunAnswer, RunPart};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// How long an unused connection stays open, and how long an unreachable worker is not dialled again.
const RETENTION: Duration = Duration::from_secs(60);

#[derive(Default)]
enum PeerConnection {
    #[default]
    Closed,
    Open(Box<TlsStream<TcpStream>>, Instant),
    Unreachable(Instant),
}

/// Connections by node name.
type PeerConnections = BTreeMap<String, Arc<tokio::sync::Mutex<PeerConnection>>>;

pub struct ExchangeClient {
    channel: PeerChannel,
    peers: Mutex<PeerConnections>,
}

impl ExchangeClient {
    pub fn new(channel: PeerChannel) -> Self {
        Self { channel, peers: Mutex::default() }
    }

    /// Fetches a byte range of a run from another worker. The range must not be empty.
    pub fn fetch(&self, access: PeerAccess, part: RunPart) -> BoxFuture<'static, RunAnswer> {
        let (channel, peer) =
            (self.channel.clone(), Arc::clone(self.peers.lock().entry(access.name.clone()).or_default()));
        async move {
            let mut peer = peer.lock().await;
            if matches!(*peer, PeerConnection::Unreachable(_)) {
                return RunAnswer::Unreachable;
            }
            request(&channel, &mut peer, &access, part).await.unwrap_or_else(|error| {
                tracing::warn!(worker = access.name, address = %access.address, %error, "cannot fetch runs from a worker; asking the master (worker.exchange)");
                *peer = PeerConnection::Unreachable(Instant::now());
                RunAnswer::Unreachable
            })
        }
        .boxed()
    }

    /// Closes connections that have been idle for `RETENTION`, and forgets dial or request failures that are as old.
    pub fn sweep(&self) {
        self.peers.lock().retain(|_, peer| match peer.try_lock().as_deref() {
            Ok(PeerConnection::Open(_, at) | PeerConnection::Unreachable(at)) if at.elapsed() < RETENTION => true,
            _ => Arc::strong_count(peer) > 1,
        });
    }
}

async fn request(
    channel: &PeerChannel,
    peer: &mut PeerConnection,
    access: &PeerAccess,
    part: RunPart,
) -> io::Result<RunAnswer> {
    let mut stream = match std::mem::take(peer) {
        PeerConnection::Open(stream, _) => stream,
        _ => match in_time(channel.connect(access.address)).await? {
            (stream, name) if name.as_str() == access.name => Box::new(stream),
            (_, name) => return Err(io::Error::other(format!("{name} answers at its address"))),
        },
    };
    let request = postcard::to_stdvec(&(&access.ticket, part)).map_err(io::Error::other)?;
    in_time(stream.write_all(&[&(request.len() as u16).to_be_bytes()[..], &request].concat())).await?;
    in_time(stream.flush()).await?;
    let answer = match in_time(stream.read_u8()).await? {
        FOUND => {
            let mut bytes = vec![0; part.len as usize];
            for chunk in bytes.chunks_mut(CHUNK_BYTES) {
                in_time(stream.read_exact(chunk)).await?;
            }
            RunAnswer::Found(bytes.into())
        }
        MISSING => RunAnswer::Missing,
        _ => RunAnswer::Refused,
    };
    *peer = PeerConnection::Open(stream, Instant::now());
    Ok(answer)
}
