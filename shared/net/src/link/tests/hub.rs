//! The hub alone, without a node server.

use crate::link::events::PeerId;
use crate::link::handshake::HandshakeError;
use crate::link::hub::Hub;
use crate::link::port::Inbox;
use crate::link::{LinkLimits, SendError};
use crate::trust::{NodeName, node_name};
use crate::wire::{WorkerCommand, WorkerEvent};
use quipu_spec::ids::{NodeId, Role};
use std::sync::Arc;
use uuid::Uuid;

type TestHub = Hub<WorkerEvent, WorkerCommand>;

fn name() -> NodeName {
    node_name(Role::Worker, &NodeId::random(Role::Worker), Uuid::new_v4())
}

fn hub(peers_max: usize) -> Arc<TestHub> {
    TestHub::new(LinkLimits { peers_max, ..LinkLimits::default() }).0
}

// The in-flight frames of a closed session are dropped, so the layer above must acknowledge and resend.
#[test]
fn frames_of_unauthenticated_sessions_are_dropped_as_stale() {
    let hub = hub(8);
    hub.frame([1; 16], vec![5]);
    let admission = hub.admit(&name(), [1; 16], None).ok().unwrap();
    hub.frame([1; 16], vec![5]);
    drop(admission);
    hub.frame([1; 16], vec![5]);
    let stats = hub.stats();
    assert_eq!((stats.frames_stale, stats.frames_received, stats.peers), (3, 0, 0));
}

#[test]
fn second_session_with_the_same_node_name_is_refused() {
    let hub = hub(8);
    let name = name();
    let first = hub.admit(&name, [1; 16], None).ok().unwrap();
    assert!(matches!(hub.admit(&name, [2; 16], None), Err(HandshakeError::Duplicate(taken)) if taken == name));
    assert_eq!(
        hub.send(first.peer, WorkerCommand::DrainWorker),
        Err(SendError::NotConnected(first.peer)),
        "admitted is not connected"
    );
    let peer = first.peer;
    drop(first);
    let second = hub.admit(&name, [2; 16], None).ok().unwrap();
    assert!(second.peer > peer, "numbers are not used twice");
}

#[test]
fn peers_beyond_the_limit_are_refused() {
    let hub = hub(2);
    let one = hub.admit(&name(), [1; 16], None).ok().unwrap();
    let _two = hub.admit(&name(), [2; 16], None).ok().unwrap();
    assert!(matches!(hub.admit(&name(), [3; 16], None), Err(HandshakeError::Full(2))));
    drop(one);
    assert!(hub.admit(&name(), [3; 16], None).is_ok());
    hub.stop();
    assert!(matches!(hub.admit(&name(), [4; 16], None), Err(HandshakeError::Full(_))), "a stopped link admits no peer");
}

#[tokio::test]
async fn end_of_a_session_wakes_the_tasks_that_wait_for_it() {
    let hub = hub(8);
    let name = name();
    let admission = hub.admit(&name, [1; 16], None).ok().unwrap();
    let waiting = tokio::spawn({
        let (hub, name, peer) = (hub.clone(), name.clone(), admission.peer);
        async move {
            hub.gone(&name).await;
            hub.ended(peer).await
        }
    });
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    drop(admission);
    assert!(!super::support::within("the end", waiting).await.unwrap(), "it never was connected");
    assert!(!hub.ended(PeerId(99)).await);
}
