//! Runs the process's ractor_cluster node server, which gets its streams only from the link's own handshake.

use super::LinkError;
use super::config::LinkConfig;
use super::hub::Hub;
use super::port::{Inbox, Port, PortMessage};
use crate::trust::{NodeName, crypto_provider};
use crate::wire::WireMessage;
use parking_lot::Mutex;
use ractor::concurrency::JoinHandle;
use ractor::{Actor, ActorRef};
use ractor_cluster::node::{NodeConnectionMode, NodeServerSessionInformation};
use ractor_cluster::{ClusterBidiStream, IncomingEncryptionMode, NodeEventSubscription, NodeServer, NodeServerMessage};
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_rustls::TlsAcceptor;

/// The cookie for ractor_cluster's handshake. It is a constant, because TLS and the preface have already authenticated
/// the peer. A secret cookie would not help: the cookie handshake is open to reflection attacks, and its single cookie
/// per process would prevent rotating the secret.
const COOKIE: &str = "quipu/v1/link";

/// Returns a node's name for ractor_cluster. The name is also used as the host, because ractor_cluster treats equal
/// connection strings as a connection to itself, and two nodes may have the same port.
pub(super) fn cluster_name(name: &NodeName) -> String {
    format!("{name}@{name}")
}

/// Whether this process has a link.
static RUNNING: AtomicBool = AtomicBool::new(false);

/// A guard that ensures that a process has only one link. Dropping it allows another link to start.
struct Claim;

impl Claim {
    fn take() -> Result<Self, LinkError> {
        if RUNNING.swap(true, Ordering::AcqRel) { Err(LinkError::AlreadyRunning) } else { Ok(Self) }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        RUNNING.store(false, Ordering::Release);
    }
}

pub(super) struct Node {
    server: ActorRef<NodeServerMessage>,
    port: ActorRef<PortMessage>,
    handles: Mutex<Option<(JoinHandle<()>, JoinHandle<()>)>>,
    claim: Mutex<Option<Claim>>,
}

impl Node {
    pub(super) async fn start<In: WireMessage, Out: WireMessage>(
        config: &LinkConfig,
        hub: &Arc<Hub<In, Out>>,
    ) -> Result<Self, LinkError> {
        let claim = Claim::take()?;
        let fail = |what| move |error: ractor::SpawnErr| LinkError::Start { what, problem: error.to_string() };
        let inbox: Arc<dyn Inbox> = hub.clone();
        let (port, port_handle) = Actor::spawn(None, Port, inbox).await.map_err(fail("port"))?;
        let name = config.trust.name().to_string();
        let closed = IncomingEncryptionMode::Tls(refusing_acceptor()?);
        let node =
            NodeServer::new(0, COOKIE.to_owned(), name.clone(), name, Some(closed), Some(NodeConnectionMode::Isolated))
                .with_listen_addr(IpAddr::V4(Ipv4Addr::LOCALHOST))
                .with_max_inbound_frame_size(config.limits.frame_bytes_max as u64);
        let (server, server_handle) = match Actor::spawn(None, node, ()).await {
            Ok(started) => started,
            Err(error) => {
                port.stop(None);
                return Err(fail("node server")(error));
            }
        };
        let node = Self {
            server,
            port,
            handles: Mutex::new(Some((server_handle, port_handle))),
            claim: Mutex::new(Some(claim)),
        };
        let subscription = Box::new(Subscription { hub: hub.clone() });
        node.server
            .cast(NodeServerMessage::SubscribeToEvents { id: "link".to_owned(), subscription })
            .map_err(|error| LinkError::Start { what: "node server", problem: error.to_string() })?;
        Ok(node)
    }

    /// Hands an accepted or dialed stream to the node server. If the node server has stopped, the stream is dropped,
    /// which closes it.
    pub(super) fn open(&self, stream: Box<dyn ClusterBidiStream>, is_server: bool) {
        let _ = self.server.cast(NodeServerMessage::ConnectionOpenedExternal { stream, is_server });
    }

    /// Waits until the node server stops unexpectedly, which indicates a bug and leaves the link unusable.
    pub(super) async fn failed(&self) {
        let _ = self.server.wait(None).await;
    }

    pub(super) async fn stop(&self) {
        self.server.stop(None);
        self.port.stop(None);
        let handles = self.handles.lock().take();
        if let Some((server, port)) = handles {
            let _ = server.await;
            let _ = port.await;
        }
        self.claim.lock().take();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.server.stop(None);
        self.port.stop(None);
    }
}

struct Subscription<In, Out> {
    hub: Arc<Hub<In, Out>>,
}

impl<In: WireMessage, Out: WireMessage> NodeEventSubscription for Subscription<In, Out> {
    fn node_session_opened(&self, _session: NodeServerSessionInformation) {}

    fn node_session_disconnected(&self, session: NodeServerSessionInformation) {
        self.hub.disconnected(&session);
    }

    fn node_session_authenticated(&self, session: NodeServerSessionInformation) {
        self.hub.authenticated(&session);
    }

    fn node_session_ready(&self, session: NodeServerSessionInformation) {
        self.hub.ready(&session);
    }
}

/// Returns an acceptor without a certificate, so that every handshake with the node server's own listener fails.
fn refusing_acceptor() -> Result<TlsAcceptor, LinkError> {
    #[derive(Debug)]
    struct NoCertificate;
    impl ResolvesServerCert for NoCertificate {
        fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
            None
        }
    }
    let config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| LinkError::Start { what: "node server", problem: error.to_string() })?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(NoCertificate));
    Ok(TlsAcceptor::from(Arc::new(config)))
}
