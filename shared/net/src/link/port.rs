//! The only actor of a process that peers can call.
//!
//! With ractor_cluster, any peer can call every actor whose messages are serialisable. So the port is the only such
//! actor, and it only passes bytes to the hub. It has no supervisor and never fails, because invalid bytes decode to
//! `PortMessage::Malformed`.

use super::handshake::SessionToken;
use ractor::message::{BoxedDowncastErr, SerializedMessage};
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, Message, pg};
use std::sync::Arc;

/// The ractor process group through which peers find each other's port actor.
const GROUP: &str = "quipu.link";
/// The variant name of the only valid serialised message. A message with any other name is malformed.
const VARIANT: &str = "frame";

/// Receives the messages of peers.
pub(super) trait Inbox: Send + Sync + 'static {
    fn frame(&self, token: SessionToken, payload: Vec<u8>);
    /// Handles bytes that are not a valid message.
    fn malformed(&self);
}

/// The messages that the port actor receives from peers. Local actors never send it any.
pub(super) enum PortMessage {
    Frame { token: SessionToken, payload: Vec<u8> },
    Malformed,
}

// This is implemented by hand, because ractor_cluster's derived decoder panics on malformed bytes, and malformed
// messages should be counted instead.
impl Message for PortMessage {
    fn serializable() -> bool {
        true
    }

    fn serialize(self) -> Result<SerializedMessage, BoxedDowncastErr> {
        match self {
            Self::Frame { token, payload } => Ok(SerializedMessage::Cast {
                variant: VARIANT.to_owned(),
                args: payload,
                metadata: Some(token.to_vec()),
            }),
            Self::Malformed => Err(BoxedDowncastErr),
        }
    }

    fn deserialize(message: SerializedMessage) -> Result<Self, BoxedDowncastErr> {
        let SerializedMessage::Cast { variant, args: payload, metadata: Some(token) } = message else {
            return Ok(Self::Malformed);
        };
        match SessionToken::try_from(token) {
            Ok(token) if variant == VARIANT => Ok(Self::Frame { token, payload }),
            _ => Ok(Self::Malformed),
        }
    }
}

pub(super) struct Port;

impl Actor for Port {
    type Msg = PortMessage;
    type State = Arc<dyn Inbox>;
    type Arguments = Arc<dyn Inbox>;

    async fn pre_start(
        &self,
        myself: ActorRef<PortMessage>,
        inbox: Arc<dyn Inbox>,
    ) -> Result<Self::State, ActorProcessingErr> {
        pg::join(GROUP.to_owned(), vec![myself.get_cell()]);
        Ok(inbox)
    }

    async fn handle(
        &self,
        _myself: ActorRef<PortMessage>,
        message: PortMessage,
        inbox: &mut Arc<dyn Inbox>,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            PortMessage::Frame { token, payload } => inbox.frame(token, payload),
            PortMessage::Malformed => inbox.malformed(),
        }
        Ok(())
    }
}

/// Returns the peer's port actor for a session, or `None` if that actor is not known yet.
pub(super) fn remote_port(session_node: ractor_cluster::NodeId) -> Option<ActorCell> {
    pg::get_members(&GROUP.to_owned())
        .into_iter()
        .find(|cell| matches!(cell.get_id(), ActorId::Remote { node_id, .. } if node_id == session_node))
}

/// Sends a message to a peer's port actor. Returns false if that actor no longer exists.
pub(super) fn send(port: &ActorCell, token: SessionToken, payload: Vec<u8>) -> bool {
    PortMessage::Frame { token, payload }.serialize().is_ok_and(|message| port.send_serialized(message).is_ok())
}
