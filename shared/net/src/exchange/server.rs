//! Serves a worker's runs to other workers.

use super::{FOUND, MISSING, REFUSED, in_time};
use crate::link::PeerChannel;
use crate::tasks;
use crate::ticket::{RunTicket, TicketGate, TicketKey};
use crate::wire::RunPart;
use futures_util::FutureExt;
use parking_lot::Mutex;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use rustls::server::Acceptor;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

/// Maximum number of connections that are still in their handshake. Further connections wait in the listener's backlog.
const HANDSHAKES_MAX: usize = 64;
/// Maximum number of open connections. Each fetching worker needs one connection, which buffers at most one chunk.
const CONNECTIONS_MAX: usize = 4096;
/// How long the server keeps an idle connection open. Clients close their idle connections sooner.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause after a failed accept, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A callback that reads a byte range of a run, or returns `None` unless the run belongs to the given namespace and
/// job. It may block.
pub type ReadRun = Arc<dyn Fn(&Namespace, JobId, RunPart) -> Option<Vec<u8>> + Send + Sync>;

/// Serves this worker's runs to other workers. The server stops when it is dropped.
pub struct ExchangeServer {
    service: Arc<RunService>,
    task: AbortHandle,
}

struct RunService {
    channel: PeerChannel,
    gate: Mutex<TicketGate>,
    read: ReadRun,
}

impl ExchangeServer {
    pub fn start(listener: TcpListener, channel: PeerChannel, read: ReadRun) -> Self {
        let service = Arc::new(RunService { channel, gate: Mutex::default(), read });
        Self { task: tasks::spawn(Arc::clone(&service).accept(listener)).abort_handle(), service }
    }

    /// Invalidates all tickets, and returns the key for new ones.
    pub fn rotate_key(&self) -> TicketKey {
        self.service.gate.lock().rotate()
    }
}

impl Drop for ExchangeServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl RunService {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let (handshakes, mut connections) = (Arc::new(Semaphore::new(HANDSHAKES_MAX)), JoinSet::new());
        for number in 0.. {
            let Ok(handshake) = Arc::clone(&handshakes).acquire_owned().await else { return };
            let accepted = listener.accept().await;
            while connections.try_join_next().is_some() {}
            match accepted {
                Ok((stream, address)) if connections.len() < CONNECTIONS_MAX => {
                    let log = move |end| tracing::debug!(%address, ?end, "exchange connection closed");
                    connections.spawn(Arc::clone(&self).serve(stream, number, handshake).map(log).boxed());
                }
                _ => sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, number: u64, handshake: OwnedSemaphorePermit) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let accept = async { self.channel.accept(LazyConfigAcceptor::new(Acceptor::default(), stream).await?).await };
        let (mut stream, reader) = in_time(accept).await?;
        drop(handshake);
        loop {
            let mut request = vec![0; timeout(IDLE_TIMEOUT, stream.read_u16()).await??.into()];
            in_time(stream.read_exact(&mut request)).await?;
            let (ticket, part): (RunTicket, RunPart) = postcard::from_bytes(&request).map_err(io::Error::other)?;
            let is_admitted = self.gate.lock().admits(&ticket, &reader, number);
            let mut chunks = part.chunks();
            let requested = if is_admitted { chunks.next() } else { None };
            let (status, first) = match requested {
                Some(chunk) => self.read(&ticket, chunk).await.map_or((MISSING, Vec::new()), |bytes| (FOUND, bytes)),
                None => (REFUSED, Vec::new()),
            };
            in_time(stream.write_all(&[&[status], &first[..]].concat())).await?;
            drop(first);
            while status == FOUND
                && let Some(chunk) = chunks.next()
            {
                let bytes = self.read(&ticket, chunk).await.ok_or(io::ErrorKind::NotFound)?;
                in_time(stream.write_all(&bytes)).await?;
            }
            in_time(stream.flush()).await?;
        }
    }

    async fn read(&self, ticket: &RunTicket, part: RunPart) -> Option<Vec<u8>> {
        let (read, namespace, job) = (Arc::clone(&self.read), ticket.namespace.clone(), ticket.job);
        tasks::spawn_blocking(move || read(&namespace, job, part)).await.ok()?
    }
}
