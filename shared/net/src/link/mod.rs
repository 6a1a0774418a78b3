//! The link between workers and masters: ractor_cluster over mutual TLS, plus the limits and checks that ractor_cluster
//! lacks.
//!
//! ```text
//!  worker                                            master
//!  WorkerLink: dials, redials                        MasterLink: accepts
//!     | TCP, TLS 1.3, both with certificates            |      server
//!     | preface: name, clock, proof of the secret       |      handshake
//!     |          and of a master its store and term     |
//!     v                                                 v
//!  Guard(stream) ---> NodeServer <===== frames =====> NodeServer <--- Guard(stream)
//!                        |  Port (the only remotable actor of the process)
//!                        v
//!                      Hub: which peer, in which order ---> recv()
//! ```
//!
//! ractor_cluster carries frames between authenticated streams and finds the peer's [`port`] through a process group.
//! Peers are authenticated before ractor_cluster gets their streams, so its own listener is bound to loopback and
//! refuses every handshake, and its cookie is a constant. A frame identifies its session by a token that both ends
//! export from their TLS session, so that a frame of an old or foreign session is dropped, whatever path it took.
//! Chunks of data travel in separate frames that bypass ractor_cluster ([`bulk`]).
//!
//! A worker that lacks the cluster secret has a certificate signed by a master instead ([`mod@join`]); then the
//! certificates alone authenticate both ends.
//!
//! Masters connect to each other for other protocols, with the same handshake ([`PeerChannel`]).
//!
//! A process can have only one link, because ractor's registries of actors and process groups are global.

mod bulk;
mod client;
mod config;
mod events;
mod frames;
mod guard;
mod handshake;
mod hub;
mod join;
mod node;
mod peers;
mod port;
mod server;

pub use config::{LinkConfig, LinkLimits, MasterStatus};
pub use events::{LinkEvent, LinkStats, LinkedMaster, PeerId, SendError};
pub use join::{JoinApplication, JoinError, JoinRefusal, WorkerRegistry, join, keep_joined};
pub use peers::PeerChannel;

use crate::wire::{CHUNK_BYTES, WireMessage, WorkerCommand, WorkerEvent};
use hub::{Events, Hub};
use node::Node;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// The version of the link's preface. A node with another version is refused, and the error states both versions.
pub(crate) const LINK_VERSION: u8 = 3;
/// The size of the TLS send buffer. It holds a whole encrypted chunk, so that writing a chunk takes one system call.
const TLS_BUFFER_BYTES: usize = CHUNK_BYTES + 1024;

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("listen for workers on {address}: {source}")]
    Bind { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Trust(#[from] crate::trust::TrustError),
    #[error("start the link's {what}: {problem}")]
    Start { what: &'static str, problem: String },
    /// This process already has a link. There can be only one, because ractor's registries are global to the process.
    #[error("this process has a link already: stop it before starting another")]
    AlreadyRunning,
    #[error("link limit {key}: {problem}")]
    Limit { key: &'static str, problem: String },
}

/// One end of the link, which receives `In` and sends `Out`.
pub struct Link<In: WireMessage, Out: WireMessage> {
    hub: Arc<Hub<In, Out>>,
    events: Events<In>,
    node: Arc<Node>,
    tasks: Mutex<JoinSet<()>>,
}

/// The worker's end of the link, which holds its connections to all masters that it knows.
pub type WorkerLink = Link<WorkerCommand, WorkerEvent>;
/// The master's end of the link, which holds its connections to all its workers.
pub type MasterLink = Link<WorkerEvent, WorkerCommand>;

impl<In: WireMessage, Out: WireMessage> Link<In, Out> {
    /// Creates a link, and spawns `connect`, the task that dials or accepts connections until the link stops.
    fn new(
        hub: Arc<Hub<In, Out>>,
        events: Events<In>,
        node: Arc<Node>,
        connect: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let mut tasks = JoinSet::new();
        tasks.spawn(connect);
        // If the node server fails, stop the hub, so that `recv` returns `None` and its caller learns of the failure.
        let (watched, stopped) = (node.clone(), hub.clone());
        tasks.spawn(async move {
            watched.failed().await;
            tracing::error!("the link's node server has failed");
            stopped.stop();
        });
        Self { hub, events, node, tasks: Mutex::new(tasks) }
    }

    /// Returns the next event, or `None` after the link has stopped. Only one task may call this.
    pub async fn recv(&self) -> Option<LinkEvent<In>> {
        hub::recv(&self.events).await
    }

    pub fn send(&self, peer: PeerId, message: Out) -> Result<(), SendError> {
        self.hub.send(peer, message)
    }

    /// Waits until everything queued for a peer is written. Returns false if the peer disconnects first.
    pub async fn flush(&self, peer: PeerId) -> bool {
        self.hub.flush(peer).await
    }

    /// Closes the connection to a peer at once, and discards the messages queued for the peer. The worker reconnects as
    /// long as the master's address is in the worker's list of masters.
    pub fn close(&self, peer: PeerId) {
        self.hub.close(peer);
    }

    pub fn stats(&self) -> LinkStats {
        self.hub.stats()
    }

    /// Closes all connections and waits for the link to stop. `recv` then returns the remaining events.
    pub async fn stop(&self) {
        self.tasks.lock().await.shutdown().await;
        self.hub.stop();
        self.node.stop().await;
    }
}

impl<In: WireMessage, Out: WireMessage> Drop for Link<In, Out> {
    fn drop(&mut self) {
        self.hub.stop();
    }
}

#[cfg(test)]
mod tests;
