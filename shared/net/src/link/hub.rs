//! The sessions of a link, and the order of their events.
//!
//! Frames come from the port actor, while connect and disconnect events come from the node server actor, so they can
//! arrive out of order. The hub buffers a peer's frames until the peer is connected, and drops frames that arrive after
//! the peer has disconnected.

use super::bulk;
use super::config::LinkLimits;
use super::events::{LinkEvent, LinkStats, LinkedMaster, PeerId, SendError};
use super::guard::{Gate, Guard};
use super::handshake::{HandshakeError, SessionToken};
use super::port::{self, Inbox};
use crate::trust::{JoinedWorker, NodeName};
use crate::wire::{Wire, WireMessage};
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_spec::ids::NodeId;
use ractor::{ActorCell, BytesConvertable};
use ractor_cluster::node::NodeServerSessionInformation;
use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Notify, mpsc};

/// The reason for closing a session when the same process opens a newer session.
pub(super) const REPLACED: &str = "the worker has a newer link";

#[derive(Default)]
struct Counters {
    frames_sent: AtomicU64,
    frames_received: AtomicU64,
    bytes_sent: AtomicU64,
    bytes_received: AtomicU64,
    frames_refused: AtomicU64,
    frames_undecodable: AtomicU64,
    frames_stale: AtomicU64,
    handshakes_failed: AtomicU64,
    handshakes_evicted: AtomicU64,
    impostors: AtomicU64,
}

fn bump(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// An event that `recv` has not returned yet, with the number of bytes that it counts against the peer's inbound limit.
type QueuedEvent<In> = (LinkEvent<In>, Option<(Arc<Gate>, usize)>);

struct HubSession<In> {
    name: NodeName,
    joined: Option<JoinedWorker>,
    master: Option<LinkedMaster>,
    token: SessionToken,
    gate: Arc<Gate>,
    /// The peer's port actor; `None` until the peer is connected.
    port: Option<ActorCell>,
    authenticated: bool,
    held: Vec<(In, usize)>,
}

struct HubState<In> {
    sessions: HashMap<PeerId, HubSession<In>>,
    by_token: HashMap<SessionToken, PeerId>,
    last_id: u64,
    /// The sender of the events that `recv` returns; `None` once the link has stopped.
    events: Option<mpsc::UnboundedSender<QueuedEvent<In>>>,
}

/// A session's registration in the hub. It is created before the node server gets the stream, and dropped with the
/// stream.
pub(super) struct Admitted<In: WireMessage, Out: WireMessage> {
    hub: Arc<Hub<In, Out>>,
    pub(super) peer: PeerId,
    gate: Arc<Gate>,
}

impl<In: WireMessage, Out: WireMessage> Admitted<In, Out> {
    /// Records the master at the other end of the session.
    pub(super) fn leads_to(&self, master: LinkedMaster) {
        if let Some(session) = self.hub.state.lock().sessions.get_mut(&self.peer) {
            session.master = Some(master);
        }
    }

    /// Wraps the stream in a guard, whose label identifies the session in the node server's events.
    pub(super) fn guard<S>(self, stream: S) -> Guard<S> {
        let (gate, limits) = (self.gate.clone(), self.hub.limits.clone());
        Guard { stream, label: format!("link-{}", self.peer), gate, limits, admission: Box::new(self) }
    }
}

impl<In: WireMessage, Out: WireMessage> Drop for Admitted<In, Out> {
    fn drop(&mut self) {
        self.hub.stream_ended(self.peer);
    }
}

/// The sessions of one end of the link, which receives `In` and sends `Out`.
pub(super) struct Hub<In, Out> {
    state: Mutex<HubState<In>>,
    limits: LinkLimits,
    counters: Counters,
    changed: Notify,
    sends: PhantomData<fn(Out)>,
}

pub(super) type Events<In> = tokio::sync::Mutex<mpsc::UnboundedReceiver<QueuedEvent<In>>>;

impl<In: WireMessage, Out: WireMessage> Hub<In, Out> {
    pub(super) fn new(limits: LinkLimits) -> (Arc<Self>, Events<In>) {
        // The channel is unbounded, but its memory is limited: reading from a peer pauses while too many of the peer's
        // bytes are queued.
        let (sender, receiver) = mpsc::unbounded_channel();
        let state = HubState { sessions: HashMap::new(), by_token: HashMap::new(), last_id: 0, events: Some(sender) };
        let hub = Self {
            state: Mutex::new(state),
            limits,
            counters: Counters::default(),
            changed: Notify::new(),
            sends: PhantomData,
        };
        (Arc::new(hub), tokio::sync::Mutex::new(receiver))
    }

    /// Adds a session that has passed its handshake, before the node server gets it.
    pub(super) fn admit(
        self: &Arc<Self>,
        name: &NodeName,
        token: SessionToken,
        joined: Option<JoinedWorker>,
    ) -> Result<Admitted<In, Out>, HandshakeError> {
        let mut state = self.state.lock();
        if state.sessions.values().any(|session| session.name == *name) {
            return Err(HandshakeError::Duplicate(name.clone()));
        }
        if state.events.is_none() || state.sessions.len() >= self.limits.peers_max {
            return Err(HandshakeError::Full(state.sessions.len()));
        }
        state.last_id += 1;
        let peer = PeerId(state.last_id);
        let gate = Arc::new(Gate::new(&self.limits));
        let session = HubSession {
            name: name.clone(),
            joined,
            master: None,
            token,
            gate: gate.clone(),
            port: None,
            authenticated: false,
            held: Vec::new(),
        };
        state.sessions.insert(peer, session);
        state.by_token.insert(token, peer);
        Ok(Admitted { hub: self.clone(), peer, gate })
    }

    fn peer_of(session: &NodeServerSessionInformation) -> Option<PeerId> {
        session.peer_addr.strip_prefix("link-")?.parse().ok().map(PeerId)
    }

    /// Handles the node server's authentication of a session. The session must be known to the hub, and must have
    /// announced the name in its certificate.
    pub(super) fn authenticated(&self, event: &NodeServerSessionInformation) {
        let mut state = self.state.lock();
        let Some(peer) = Self::peer_of(event) else {
            // This session was opened directly through ractor_cluster, without the link's handshake. Close it, since
            // its frames would be refused anyway.
            bump(&self.counters.impostors);
            tracing::warn!(peer_addr = %event.peer_addr, "closed a session that did not arrive over the link");
            event.actor.stop(Some("not a link".to_owned()));
            return;
        };
        let Some(session) = state.sessions.get_mut(&peer) else {
            // The session's stream has ended in the meantime.
            event.actor.stop(Some("the stream is gone".to_owned()));
            return;
        };
        let announced = event.peer_name.as_ref().map_or("", |name| name.name.as_str());
        if announced != super::node::cluster_name(&session.name) {
            bump(&self.counters.impostors);
            tracing::warn!(node_name = %session.name, announced, "closed a session that announced another name");
            session.gate.close("the peer announced another name than its certificate's");
            event.actor.stop(Some("wrong name".to_owned()));
            return;
        }
        session.authenticated = true;
        session.gate.authenticate();
    }

    /// Marks a session as connected, once both ends know each other's port.
    pub(super) fn ready(&self, event: &NodeServerSessionInformation) {
        let mut state = self.state.lock();
        let HubState { sessions, events, .. } = &mut *state;
        let Some(peer) = Self::peer_of(event) else { return };
        let Some(session) = sessions.get_mut(&peer).filter(|session| session.authenticated && session.port.is_none())
        else {
            return;
        };
        let Some(port) = port::remote_port(event.node_id) else {
            session.gate.close("the peer has no port");
            return;
        };
        session.port = Some(port);
        tracing::info!(peer = peer.0, node_name = %session.name, "link is up");
        if let Some(events) = events {
            let (node_name, joined, master) = (session.name.clone(), session.joined.clone(), session.master);
            let _ = events.send((LinkEvent::Connected { peer, node_name, joined, master }, None));
            for (message, bytes) in session.held.drain(..) {
                let _ = events.send((LinkEvent::Frame { peer, message }, Some((session.gate.clone(), bytes))));
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    pub(super) fn disconnected(&self, event: &NodeServerSessionInformation) {
        if let Some(peer) = Self::peer_of(event) {
            self.remove(peer, |_| true);
        }
    }

    /// Removes a session whose stream ended before authentication. The node server also reports ended sessions, but
    /// only those that it opened.
    fn stream_ended(&self, peer: PeerId) {
        self.remove(peer, |session| !session.authenticated);
    }

    fn remove(&self, peer: PeerId, if_so: impl FnOnce(&HubSession<In>) -> bool) {
        let mut state = self.state.lock();
        if !state.sessions.get(&peer).is_some_and(if_so) {
            return;
        }
        let Some(session) = state.sessions.remove(&peer) else { return };
        state.by_token.remove(&session.token);
        session.gate.close("the session has ended");
        if session.port.is_some() {
            let reason = session.gate.reason().unwrap_or("the peer closed it");
            tracing::info!(peer = peer.0, node_name = %session.name, reason, "link is down");
            if let Some(events) = &state.events {
                let _ = events.send((LinkEvent::Disconnected { peer, is_replaced: reason == REPLACED }, None));
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Waits until the hub has no session with the node `name`.
    pub(super) async fn gone(&self, name: &NodeName) {
        self.until(|state| state.sessions.values().all(|session| session.name != *name)).await;
    }

    /// Waits until the session of `peer` has ended. Returns whether the session had reached the connected state.
    pub(super) async fn ended(&self, peer: PeerId) -> bool {
        let mut connected = false;
        self.until(|state| match state.sessions.get(&peer) {
            Some(session) => {
                connected |= session.port.is_some();
                false
            }
            None => true,
        })
        .await;
        connected
    }

    async fn until(&self, mut done: impl FnMut(&HubState<In>) -> bool) {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if done(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn close_name(&self, name: &NodeName, reason: &'static str) {
        for session in self.state.lock().sessions.values().filter(|session| session.name == *name) {
            session.gate.close(reason);
        }
    }

    pub(super) fn close_all(&self, reason: &'static str) {
        self.state.lock().sessions.values().for_each(|session| session.gate.close(reason));
    }

    /// Closes the sessions of the worker `node_id`, if it joined with a token.
    pub(super) fn close_joined(&self, node_id: &NodeId) {
        let is_its =
            |session: &&HubSession<In>| session.joined.as_ref().is_some_and(|joined| joined.node_id == *node_id);
        self.state
            .lock()
            .sessions
            .values()
            .filter(is_its)
            .for_each(|session| session.gate.close("the worker was revoked"));
    }

    pub(super) fn close(&self, peer: PeerId) {
        if let Some(session) = self.state.lock().sessions.get(&peer) {
            session.gate.close("closed by this node");
        }
    }

    /// Closes all sessions. Afterwards `recv` returns the remaining events and then `None`.
    pub(super) fn stop(&self) {
        let peers: Vec<PeerId> = {
            let state = self.state.lock();
            state.sessions.values().for_each(|session| session.gate.close("this node stops its link"));
            state.sessions.keys().copied().collect()
        };
        peers.into_iter().for_each(|peer| self.remove(peer, |_| true));
        self.state.lock().events = None;
        self.changed.notify_waiters();
    }

    pub(super) fn send(&self, peer: PeerId, mut message: Out) -> Result<(), SendError> {
        let chunk = bulk::take_chunk(&mut message);
        let mut payload = Wire::new(message).into_bytes();
        let bytes = payload.len() + chunk.as_ref().map_or(0, Bytes::len);
        if payload.is_empty() {
            return Err(SendError::Unencodable);
        }
        if bytes > self.limits.message_bytes_max {
            return Err(SendError::TooLarge { bytes, max: self.limits.message_bytes_max });
        }
        let bulk = chunk.map(|chunk| bulk::encode(&std::mem::take(&mut payload), chunk));
        let state = self.state.lock();
        let found = state.sessions.get(&peer).and_then(|session| session.port.as_ref().map(|port| (session, port)));
        let Some((session, port)) = found else { return Err(SendError::NotConnected(peer)) };
        // Count the message while holding the hub's lock, so that the gate records messages in the order in which they
        // are sent.
        if let Err(queued_bytes) = session.gate.add_outbound(bytes, bulk, self.limits.outbound_bytes_max) {
            bump(&self.counters.frames_refused);
            return Err(SendError::QueueFull { peer, queued_bytes });
        }
        if !port::send(port, session.token, payload) {
            return Err(SendError::NotConnected(peer));
        }
        bump(&self.counters.frames_sent);
        self.counters.bytes_sent.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until everything sent to a peer is written to its socket. Returns false if the peer disconnects first.
    pub(super) async fn flush(&self, peer: PeerId) -> bool {
        let gate = self.state.lock().sessions.get(&peer).map(|session| session.gate.clone());
        match gate {
            Some(gate) => gate.flushed().await,
            None => false,
        }
    }

    fn take_bulk_body(&self, token: SessionToken) -> Option<Bytes> {
        let state = self.state.lock();
        state.sessions.get(state.by_token.get(&token)?)?.gate.take_bulk_body()
    }

    pub(super) fn count_failed_handshake(&self) {
        bump(&self.counters.handshakes_failed);
    }

    pub(super) fn count_evicted_handshake(&self) {
        bump(&self.counters.handshakes_evicted);
    }

    pub(super) fn stats(&self) -> LinkStats {
        let state = self.state.lock();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LinkStats {
            peers: state.sessions.values().filter(|session| session.port.is_some()).count(),
            outbound_bytes: state.sessions.values().map(|session| session.gate.outbound_bytes()).sum(),
            frames_sent: read(&self.counters.frames_sent),
            frames_received: read(&self.counters.frames_received),
            bytes_sent: read(&self.counters.bytes_sent),
            bytes_received: read(&self.counters.bytes_received),
            frames_refused: read(&self.counters.frames_refused),
            frames_undecodable: read(&self.counters.frames_undecodable),
            frames_stale: read(&self.counters.frames_stale),
            handshakes_failed: read(&self.counters.handshakes_failed),
            handshakes_evicted: read(&self.counters.handshakes_evicted),
            impostors: read(&self.counters.impostors),
        }
    }
}

impl<In: WireMessage, Out: WireMessage> Inbox for Hub<In, Out> {
    fn frame(&self, token: SessionToken, payload: Vec<u8>) {
        let bulk_body = if payload.is_empty() { self.take_bulk_body(token) } else { None };
        let (bytes, decoded) = match bulk_body {
            Some(body) => (body.len(), bulk::decode(&body)),
            None => (payload.len(), Wire::<In>::from_bytes(payload).0),
        };
        let mut state = self.state.lock();
        let HubState { sessions, by_token, events, .. } = &mut *state;
        let found = by_token.get(&token).and_then(|&peer| sessions.get_mut(&peer).map(|session| (peer, session)));
        let Some((peer, session)) = found.filter(|(_, session)| session.authenticated) else {
            bump(&self.counters.frames_stale);
            return;
        };
        let message = match decoded {
            Ok(message) => message,
            Err(error) => {
                bump(&self.counters.frames_undecodable);
                let error = error.to_string();
                tracing::warn!(node_name = %session.name, bytes, error, "dropped a message that does not decode");
                return;
            }
        };
        bump(&self.counters.frames_received);
        self.counters.bytes_received.fetch_add(bytes as u64, Ordering::Relaxed);
        session.gate.add_inbound(bytes);
        match events {
            Some(events) if session.port.is_some() => {
                let _ = events.send((LinkEvent::Frame { peer, message }, Some((session.gate.clone(), bytes))));
            }
            _ => session.held.push((message, bytes)),
        }
    }

    fn malformed(&self) {
        bump(&self.counters.frames_undecodable);
        tracing::warn!("dropped data that is not a link message");
    }
}

/// Returns the next event, and releases its bytes from the peer's inbound budget.
pub(super) async fn recv<In>(events: &Events<In>) -> Option<LinkEvent<In>> {
    let (event, held) = events.lock().await.recv().await?;
    if let Some((gate, bytes)) = held {
        gate.take_inbound(bytes);
    }
    Some(event)
}
