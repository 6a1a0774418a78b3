//! The messages that the agent and the executors receive.

use crate::core::{CoreEvent, Slot};
use crate::task::ShardTask;
use quipu_net::wire::WorkerEvent;
use ractor::ActorRef;
use std::sync::Arc;

/// Sends an event to the master. Never blocks; an event that can't be sent is lost, and the lease then expires.
pub type SendToMaster = Arc<dyn Fn(WorkerEvent) + Send + Sync>;

#[expect(clippy::large_enum_variant, reason = "nearly every message is of the large variant")]
pub enum AgentMessage {
    /// The worker has a link to the master.
    Connected(SendToMaster),
    /// A slot's executor was started, or started again.
    ExecutorReady { slot: Slot, executor: ActorRef<ExecutorMessage> },
    /// Any other event, which the agent passes on to its state machine.
    Core(CoreEvent),
}

impl ractor::Message for AgentMessage {}

pub enum ExecutorMessage {
    Execute(Box<ShardTask>),
    /// The agent was restarted, so the executor must report to this new agent from now on.
    ServeAgent(ActorRef<AgentMessage>),
}

impl ractor::Message for ExecutorMessage {}
