//! The handle through which the rest of the master talks to the dispatcher.

use super::transfers::{Transfers, WorkerConnection};
use super::{Dispatcher, DispatcherArgs, DispatcherMessage};
use quipu_api::service::{Code, ServiceError};
use quipu_net::wire::WorkerEvent;
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use ractor::{Actor, ActorCell, ActorRef, RpcReplyPort, SpawnErr};
use std::sync::Arc;

/// How long the dispatcher may take to answer.
const ANSWER_MS_MAX: u64 = 10_000;

/// A handle to a running dispatcher. Messages to a stopped dispatcher are lost: its successor finds accepted jobs in
/// the store, and every worker reports to the successor again.
#[derive(Clone)]
pub struct DispatcherHandle {
    actor: ActorRef<DispatcherMessage>,
    transfers: Arc<Transfers>,
}

quipu_spec::impl_send_sync!(DispatcherHandle { actor, transfers });

impl DispatcherHandle {
    pub(crate) async fn start(args: DispatcherArgs, supervisor: ActorCell) -> Result<Self, SpawnErr> {
        let transfers = Arc::new(Transfers::default());
        let (actor, _) = Actor::spawn_linked(None, Dispatcher, (args, Arc::clone(&transfers)), supervisor).await?;
        Ok(Self { actor, transfers })
    }

    /// Returns the actor's cell, for supervision and for tests that kill the dispatcher.
    pub fn cell(&self) -> ActorCell {
        self.actor.get_cell()
    }

    pub(super) fn send(&self, message: DispatcherMessage) {
        let _ = self.actor.cast(message);
    }

    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(RpcReplyPort<T>) -> DispatcherMessage,
    ) -> Result<T, ServiceError> {
        ractor::call_t!(self.actor, question, ANSWER_MS_MAX)
            .map_err(|_| ServiceError::new(Code::Restarting, "the master's dispatcher does not answer").retry_after(1))
    }

    /// Notifies the dispatcher that new jobs are in the store.
    pub(crate) fn jobs_submitted(&self) {
        self.send(DispatcherMessage::Submitted);
    }

    /// Notifies the dispatcher that jobs were paused, resumed or reprioritised. The index has their new state.
    pub(crate) fn jobs_changed(&self) {
        self.send(DispatcherMessage::JobsChanged);
    }

    pub fn tunables_changed(&self) {
        self.send(DispatcherMessage::TunablesChanged);
    }

    /// Cancels jobs. Fails while the dispatcher is being restarted.
    pub(crate) fn cancel(&self, jobs: Vec<JobId>) -> Result<(), ServiceError> {
        self.actor
            .cast(DispatcherMessage::Cancel(jobs))
            .map_err(|_| ServiceError::new(Code::Restarting, "the master's dispatcher is restarting").retry_after(1))
    }

    /// Explains why a job is in its current state.
    pub(crate) async fn explain(&self, job: JobId) -> Result<Vec<String>, ServiceError> {
        self.ask(|reply| DispatcherMessage::Explain(job, reply)).await
    }

    /// Drains a worker. Fails if the worker is not connected, or the dispatcher does not answer.
    pub(crate) async fn drain(&self, node: NodeId) -> Result<(), ServiceError> {
        self.ask(|reply| DispatcherMessage::Drain(node, reply)).await?
    }

    /// Registers a worker's connection, under an id that was never used before.
    pub fn worker_connected(&self, worker: WorkerId, link: Arc<dyn WorkerConnection>) {
        self.send(DispatcherMessage::WorkerConnected(worker, link));
    }

    /// Forwards a worker's event. Chunks of inputs and outputs go directly to the transfers, bypassing the dispatcher's
    /// mailbox.
    pub fn handle_worker_event(&self, worker: WorkerId, event: WorkerEvent) {
        match event {
            WorkerEvent::OutputDelivered { lease, offset, bytes } => {
                self.transfers.output_delivered(worker, lease, offset, bytes);
            }
            WorkerEvent::LookupWanted { lease, offset } if self.transfers.lookup_wanted(worker, lease, offset) => {}
            WorkerEvent::InputWanted { lease, offset } if self.transfers.input_wanted(worker, lease, offset) => {}
            event => self.send(DispatcherMessage::WorkerEventReceived(worker, event)),
        }
    }

    pub fn worker_disconnected(&self, worker: WorkerId) {
        self.send(DispatcherMessage::WorkerDisconnected(worker));
    }

    pub fn worker_expelled(&self, worker: WorkerId) {
        self.send(DispatcherMessage::WorkerExpelled(worker));
    }

    /// Reports that a worker's connection was replaced by a newer one from the same process.
    pub fn worker_replaced(&self, worker: WorkerId) {
        self.send(DispatcherMessage::WorkerReplaced(worker));
    }
}
