//! The master's end of the link: accepts workers.

use super::config::{LinkConfig, LinkLimits, MasterStatus};
use super::handshake::{Channel, HandshakeError, read_preface, write_preface, write_status};
use super::hub::{self, Hub};
use super::join::{self, WorkerRegistry};
use super::node::Node;
use super::{LinkError, MasterLink};
use crate::log_rate::LogRateLimiter;
use crate::tasks;
use crate::trust::proof::Side;
use crate::trust::tls::JOIN_PROTOCOL;
use crate::trust::{JoinedWorker, NodeTrust};
use crate::wire::{WorkerCommand, WorkerEvent};
use quipu_spec::ids::{NodeId, Role};
use rustls::ServerConfig;
use rustls::server::Acceptor;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio_rustls::LazyConfigAcceptor;

/// The pause after a failed accept. A failure usually means that the process is out of file descriptors, so retrying at
/// once would busy-loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type MasterHub = Hub<WorkerEvent, WorkerCommand>;

impl MasterLink {
    /// Binds the address and starts to accept workers; port 0 picks a free port. Returns the bound address too.
    pub async fn start(bind: SocketAddr, config: LinkConfig) -> Result<(Self, SocketAddr), LinkError> {
        config.limits.check()?;
        let tls = config.trust.link_server_config()?;
        let join_tls = config.trust.join_server_config()?;
        let fail = |source| LinkError::Bind { address: bind, source };
        let listener = TcpListener::bind(bind).await.map_err(fail)?;
        let local_addr = listener.local_addr().map_err(fail)?;
        let (hub, events) = Hub::new(config.limits.clone());
        let node = Arc::new(Node::start(&config, &hub).await?);
        let server = Arc::new(Acceptance {
            tls,
            joining: config.registry.zip(join_tls),
            trust: config.trust,
            status: config.status,
            leader: config.leader,
            refusals: LogRateLimiter::new(config.limits.refusals_logged_per_s_max),
            limits: config.limits,
            hub: hub.clone(),
            node: node.clone(),
        });
        Ok((Self::new(hub, events, node, server.run(listener)), local_addr))
    }

    /// Closes every link, including links that are still being set up. Workers reconnect and read this master's new
    /// status.
    pub fn close_all(&self) {
        self.hub.close_all("the master has begun or ceased to lead");
    }

    /// Closes all links of the worker `node_id`, if it joined with a token. This includes links that are still being
    /// set up.
    pub fn close_joined(&self, node_id: &NodeId) {
        self.hub.close_joined(node_id);
    }
}

struct Acceptance {
    tls: Arc<ServerConfig>,
    /// The registry of workers that join with a token, and the TLS configuration for their certificate requests.
    joining: Option<(Arc<dyn WorkerRegistry>, Arc<ServerConfig>)>,
    trust: Arc<NodeTrust>,
    status: Arc<dyn Fn() -> MasterStatus + Send + Sync>,
    leader: Arc<dyn Fn() -> Option<SocketAddr> + Send + Sync>,
    limits: LinkLimits,
    hub: Arc<MasterHub>,
    node: Arc<Node>,
    /// The rate limit for logging refused connections, of which any client can cause an unlimited number.
    refusals: LogRateLimiter,
}

/// The handshakes in progress. They are aborted when the accept loop ends.
#[derive(Default)]
struct Handshakes(VecDeque<AbortHandle>);

impl Drop for Handshakes {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

impl Acceptance {
    async fn run(self: Arc<Self>, listener: TcpListener) {
        let mut handshakes = Handshakes::default();
        loop {
            let (stream, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accept a worker's connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            handshakes.0.retain(|handshake| !handshake.is_finished());
            if handshakes.0.len() >= self.limits.handshakes_max
                && let Some(oldest) = handshakes.0.pop_front()
            {
                oldest.abort();
                self.hub.count_evicted_handshake();
            }
            let this = self.clone();
            let handshake = tasks::spawn(async move {
                if let Err(error) = this.take_in(stream).await {
                    this.hub.count_failed_handshake();
                    if let Some(left_out) = this.refusals.pass(Instant::now()) {
                        tracing::info!(%address, %error, left_out, "refused a connection");
                    }
                }
            });
            handshakes.0.push_back(handshake.abort_handle());
        }
    }

    async fn take_in(&self, stream: TcpStream) -> Result<(), HandshakeError> {
        let limit = self.limits.handshake_timeout;
        tokio::time::timeout(limit, self.handshake(stream)).await.map_err(|_| HandshakeError::Timeout(limit))?
    }

    async fn handshake(&self, stream: TcpStream) -> Result<(), HandshakeError> {
        stream.set_nodelay(true)?;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let is_for_certificate =
            start.client_hello().alpn().is_some_and(|mut protocols| protocols.any(|name| name == JOIN_PROTOCOL));
        if is_for_certificate && let Some((registry, tls)) = &self.joining {
            let mut stream = start.into_stream(Arc::clone(tls)).await?;
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let certified = certificate.and_then(JoinedWorker::from_certificate);
            return join::answer(&mut stream, certified, &self.trust, &**registry, (self.leader)()).await;
        }
        let mut stream = start.into_stream(Arc::clone(&self.tls)).await?;
        let channel = Channel::from_server(stream.get_ref().1)?;
        write_preface(&mut stream, Side::Server, &channel, &self.trust).await?;
        let announced = (self.status)();
        write_status(&mut stream, announced).await?;
        let name = read_preface(&mut stream, Side::Client, &channel, &self.trust).await?;
        if name.role() != Role::Worker {
            return Err(HandshakeError::WrongRole(name.to_string(), Role::Worker));
        }
        let joined = channel.joined(&self.trust).cloned();
        self.check_member(joined.as_ref())?;
        // Close any old session with this worker. A worker redials only after it has abandoned its old connection,
        // which may still be half-open on this side.
        self.hub.close_name(&name, hub::REPLACED);
        self.hub.gone(&name).await;
        let admission = self.hub.admit(&name, channel.token, joined.clone())?;
        // Check the membership again: if the worker was revoked since the first check, the revocation found no session
        // to close.
        self.check_member(joined.as_ref())?;
        if (self.status)() != announced {
            return Err(HandshakeError::LeaderChanged);
        }
        stream.get_mut().1.set_buffer_limit(Some(super::TLS_BUFFER_BYTES));
        self.node.open(Box::new(admission.guard(stream)), true);
        Ok(())
    }

    /// Checks that a worker that joined with a token is still a member of the cluster.
    fn check_member(&self, joined: Option<&JoinedWorker>) -> Result<(), HandshakeError> {
        match joined {
            Some(worker) if !self.joining.as_ref().is_some_and(|(registry, _)| registry.has(worker)) => {
                Err(HandshakeError::Revoked(worker.node_id.clone()))
            }
            _ => Ok(()),
        }
    }
}
