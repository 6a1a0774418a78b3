//! The worker's end of the link: connects to masters, and reconnects.

use super::config::{LinkConfig, LinkLimits, MasterStatus};
use super::events::{LinkedMaster, PeerId};
use super::handshake::{Channel, HandshakeError, read_preface, read_status, write_preface};
use super::hub::Hub;
use super::node::Node;
use super::{LinkError, WorkerLink};
use crate::backoff::{Backoff, Jitter};
use crate::trust::NodeTrust;
use crate::trust::proof::Side;
use crate::wire::{WorkerCommand, WorkerEvent};
use quipu_spec::ids::Role;
use rustls_pki_types::ServerName;
use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

type WorkerHub = Hub<WorkerCommand, WorkerEvent>;

impl WorkerLink {
    /// Starts a worker's link, which keeps one connection to each address in `masters`. The set of addresses may
    /// change.
    ///
    /// An address that is removed is no longer dialed, but an existing connection to it is kept, since the addresses
    /// come from gossip, which is only a hint.
    pub async fn start(config: LinkConfig, masters: watch::Receiver<BTreeSet<SocketAddr>>) -> Result<Self, LinkError> {
        config.limits.check()?;
        let connector = TlsConnector::from(config.trust.link_client_config()?);
        let (hub, events) = Hub::new(config.limits.clone());
        let node = Arc::new(Node::start(&config, &hub).await?);
        let dialer = Arc::new(Dialer {
            connector,
            trust: config.trust,
            limits: config.limits,
            local: config.local,
            hub: hub.clone(),
            node: node.clone(),
        });
        Ok(Self::new(hub, events, node, dialer.run(masters)))
    }
}

struct Dialer {
    connector: TlsConnector,
    trust: Arc<NodeTrust>,
    limits: LinkLimits,
    local: Option<IpAddr>,
    hub: Arc<WorkerHub>,
    node: Arc<Node>,
}

impl Dialer {
    /// Runs one dialing task for each address, for as long as the address is in `masters`.
    async fn run(self: Arc<Self>, mut masters: watch::Receiver<BTreeSet<SocketAddr>>) {
        let mut tasks = JoinSet::new();
        let mut running: HashMap<SocketAddr, tokio::task::AbortHandle> = HashMap::new();
        loop {
            let wanted = masters.borrow_and_update().clone();
            running.retain(|_, task| !task.is_finished());
            for &address in &wanted {
                let this = self.clone();
                let masters = masters.clone();
                running.entry(address).or_insert_with(|| tasks.spawn(this.keep(address, masters)));
            }
            // If an address is added again while its task is ending, this loop restarts the task.
            tokio::select! {
                changed = masters.changed() => if changed.is_err() {
                    // The sender of `masters` was dropped. Keep the existing links until they end.
                    while tasks.join_next().await.is_some() {}
                    return;
                },
                Some(_) = tasks.join_next() => {}
            }
        }
    }

    /// Dials an address, waits for the end of its link, and repeats that until the address is removed from the list.
    async fn keep(self: Arc<Self>, address: SocketAddr, mut masters: watch::Receiver<BTreeSet<SocketAddr>>) {
        let mut pause = Pause::new(&self.limits);
        let mut last_error = String::new();
        while masters.borrow().contains(&address) {
            match self.dial(address).await {
                Ok(peer) => {
                    if self.hub.ended(peer).await {
                        pause.reset();
                        last_error.clear();
                    }
                }
                // The master is already linked under another address.
                Err(HandshakeError::Duplicate(name)) => self.hub.gone(&name).await,
                Err(error) => {
                    let error = error.to_string();
                    if error == last_error {
                        tracing::debug!(%address, error, "dial a master again");
                    } else {
                        tracing::warn!(%address, error, "dial a master");
                        last_error = error;
                    }
                }
            }
            let sleep = tokio::time::sleep(pause.next());
            let removed = masters.wait_for(|wanted| !wanted.contains(&address));
            tokio::select! {
                () = sleep => {}
                Ok(_) = removed => return,
            }
        }
    }

    async fn dial(&self, address: SocketAddr) -> Result<PeerId, HandshakeError> {
        let limit = self.limits.handshake_timeout;
        tokio::time::timeout(limit, self.handshake(address)).await.map_err(|_| HandshakeError::Timeout(limit))?
    }

    async fn handshake(&self, address: SocketAddr) -> Result<PeerId, HandshakeError> {
        let stream = match self.local {
            None => TcpStream::connect(address).await?,
            Some(local) => {
                let socket = if local.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
                socket.bind(SocketAddr::new(local, 0))?;
                socket.connect(address).await?
            }
        };
        stream.set_nodelay(true)?;
        // TLS needs no real server name here: the master's certificate is checked against the cluster's authorities,
        // and the name in the certificate is checked against the master's preface.
        let mut stream = self.connector.connect(ServerName::IpAddress(address.ip().into()), stream).await?;
        let channel = Channel::from_client(stream.get_ref().1)?;
        let name = read_preface(&mut stream, Side::Server, &channel, &self.trust).await?;
        if name.role() != Role::Master {
            return Err(HandshakeError::WrongRole(name.to_string(), Role::Master));
        }
        let MasterStatus { store, leads } = read_status(&mut stream).await?;
        let admission = self.hub.admit(&name, channel.token, None)?;
        admission.leads_to(LinkedMaster { store, leads, address });
        write_preface(&mut stream, Side::Client, &channel, &self.trust).await?;
        let peer = admission.peer;
        stream.get_mut().1.set_buffer_limit(Some(super::TLS_BUFFER_BYTES));
        self.node.open(Box::new(admission.guard(stream)), false);
        Ok(peer)
    }
}

/// The delay between dials. It doubles up to a maximum, and is scaled by a random factor from 0.5 to 1, so that workers
/// do not all dial a restarted master at once.
struct Pause {
    backoff: Backoff,
    failures: u32,
}

impl Pause {
    fn new(limits: &LinkLimits) -> Self {
        Self { backoff: Backoff::new(limits.redial_pause_min, limits.redial_pause_max), failures: 0 }
    }

    fn reset(&mut self) {
        self.failures = 0;
    }

    fn next(&mut self) -> Duration {
        let pause = self.backoff.jittered(self.failures, Jitter::UpperHalf, rand::random());
        self.failures = self.failures.saturating_add(1);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::{LinkLimits, Pause};
    use std::time::Duration;

    #[test]
    fn redial_pause_doubles_until_reset() {
        let limits = LinkLimits {
            redial_pause_min: Duration::from_millis(100),
            redial_pause_max: Duration::from_secs(1),
            ..LinkLimits::default()
        };
        let mut pause = Pause::new(&limits);
        for full_ms in [100, 200, 400, 800, 1000, 1000] {
            let drawn = pause.next();
            let full = Duration::from_millis(full_ms);
            assert!(drawn <= full && drawn >= full / 2, "{drawn:?} is not within {full:?}");
        }
        pause.reset();
        assert!(pause.next() <= Duration::from_millis(100));
    }
}
