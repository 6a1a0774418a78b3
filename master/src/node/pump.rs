//! Carries messages between the workers' links and the dispatcher.

use super::peer::CertifiedPeer;
use quipu_master_cluster::leadership::Leadership;
use quipu_master_core::dispatcher::{DispatcherHandle, WorkerConnection};
use quipu_net::link::{LinkEvent, MasterLink, PeerId};
use quipu_net::wire::{WorkerCommand, WorkerEvent};
use quipu_spec::ids::{NodeId, WorkerId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The dispatcher's end of one worker's link.
struct RemoteLink {
    link: Arc<MasterLink>,
    peer: PeerId,
    holds_secret: bool,
}

impl WorkerConnection for RemoteLink {
    fn send(&self, command: WorkerCommand) {
        if let Err(error) = self.link.send(self.peer, command) {
            tracing::warn!(peer = %self.peer, %error, "message to a worker not sent, its link is closed");
            self.link.close(self.peer);
        }
    }

    fn close(&self) {
        self.link.close(self.peer);
    }

    fn holds_secret(&self) -> bool {
        self.holds_secret
    }
}

/// Forwards link events to the current dispatcher until the link or the supervisor stops.
///
/// Every link is closed when the dispatcher restarts, and when this master gains or loses leadership. Workers then
/// reconnect, learn who leads, and introduce themselves again. A follower registers no worker.
pub(super) async fn pump(
    link: Arc<MasterLink>,
    mut dispatchers: watch::Receiver<Option<DispatcherHandle>>,
    mut leadership: Leadership,
    mut expulsions: mpsc::UnboundedReceiver<NodeId>,
    messages_per_s_max: u32,
) {
    let mut peers: BTreeMap<PeerId, CertifiedPeer> = BTreeMap::new();
    dispatchers.borrow_and_update();
    loop {
        let event = tokio::select! {
            event = link.recv() => event,
            changed = dispatchers.changed() => {
                if changed.is_err() {
                    return;
                }
                dispatchers.borrow_and_update();
                for peer in peers.keys() {
                    link.close(*peer);
                }
                continue;
            }
            _ = leadership.changed() => {
                link.close_all();
                continue;
            }
            Some(expelled) = expulsions.recv() => {
                let dispatcher = dispatchers.borrow().clone();
                if let Some(dispatcher) = dispatcher {
                    // Notify the dispatcher before the link closes, so that the worker's unread messages are ignored.
                    for (peer, _) in peers.iter().filter(|(_, certified)| certified.has_joined_as(&expelled)) {
                        dispatcher.worker_expelled(WorkerId(peer.0));
                    }
                }
                link.close_joined(&expelled);
                continue;
            }
        };
        let Some(event) = event else { return };
        let dispatcher = dispatchers.borrow().clone();
        match event {
            LinkEvent::Connected { peer, node_name, joined, .. } => {
                tracing::debug!(peer = %peer, node = node_name.as_str(), "link opened");
                let holds_secret = joined.is_none();
                peers.insert(peer, CertifiedPeer::new(node_name, joined, messages_per_s_max));
                if let Some(dispatcher) = dispatcher
                    && leadership.is_here()
                {
                    let link = RemoteLink { link: Arc::clone(&link), peer, holds_secret };
                    dispatcher.worker_connected(WorkerId(peer.0), Arc::new(link));
                }
            }
            LinkEvent::Disconnected { peer, is_replaced } => {
                peers.remove(&peer);
                match dispatcher {
                    Some(dispatcher) if is_replaced => dispatcher.worker_replaced(WorkerId(peer.0)),
                    Some(dispatcher) => dispatcher.worker_disconnected(WorkerId(peer.0)),
                    None => {}
                }
            }
            LinkEvent::Frame { peer, message } => {
                let Some(certified) = peers.get(&peer) else { continue };
                match (certified.admit(message), dispatcher) {
                    (Ok(WorkerEvent::LeaderWanted), _) => {
                        if let Some(address) = leadership.leader_rpc() {
                            // If the send fails, the worker asks again.
                            let _ = link.send(peer, WorkerCommand::DialLeader { address });
                        }
                    }
                    (Ok(message), Some(dispatcher)) => dispatcher.handle_worker_event(WorkerId(peer.0), message),
                    (Ok(_), None) => {}
                    (Err(violation), _) => {
                        let reason = violation.to_string();
                        tracing::warn!(node = certified.name.as_str(), reason, "worker misbehaves, its link is closed");
                        peers.remove(&peer);
                        link.close(peer);
                        if let Some(dispatcher) = dispatchers.borrow().as_ref() {
                            dispatcher.worker_disconnected(WorkerId(peer.0));
                        }
                    }
                }
            }
        }
    }
}
