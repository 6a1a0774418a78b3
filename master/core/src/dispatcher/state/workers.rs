//! Handles the connections and messages of workers.

use super::DispatcherState;
use crate::dispatcher::WorkerConnection;
use crate::dispatcher::recording::Completed;
use bytes::Bytes;
use quipu_api::detail::AttemptOutcome;
use quipu_api::service::{Code, CodeText, ErrorKind, NodeState, ServiceError};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::trust::node_name;
use quipu_net::wire::{Hello, WorkerCommand, WorkerEvent};
use quipu_scheduler::storage::{ProbedNode, StorageEvent};
use quipu_scheduler::{SchedulerEvent, WorkerFacts};
use quipu_spec::ids::{NodeId, Role, WorkerId};
use quipu_spec::stage::Stage;
use std::sync::Arc;

impl DispatcherState {
    pub(crate) fn worker_connected(&mut self, worker: WorkerId, link: Arc<dyn WorkerConnection>) {
        self.peers.connect(worker, link);
    }

    pub(crate) fn handle_worker_event(&mut self, worker: WorkerId, event: WorkerEvent) {
        if self.peers.hello(worker).is_none() && !matches!(event, WorkerEvent::Joined(_)) {
            tracing::debug!(worker_id = %worker, "message before hello dropped");
            return;
        }
        if let Some(foreign) = event.leases().iter().find(|lease| self.core.belongs_to_other_node(worker, lease)) {
            // Only a faulty worker reports another node's lease. Disconnect it and requeue its shards; the other node
            // is unaffected.
            tracing::warn!(
                node_id = self.name_of(worker), job_id = %foreign.job, shard_id = %foreign.shard, attempt = %foreign.attempt,
                "worker reported an attempt leased to another node; closing its connection"
            );
            return self.disconnect_worker(worker, NodeState::Lost);
        }
        match event {
            WorkerEvent::Joined(hello) => self.welcome(worker, hello),
            WorkerEvent::ShardAccepted(lease) => {
                if let Some(round_trip) = self.ctx.attempts().accepted(&lease) {
                    self.ctx.args.metrics.round_trip.observe_time(round_trip);
                }
                self.step(SchedulerEvent::ShardAccepted { worker, lease });
            }
            WorkerEvent::ShardRejected { lease, reason } => {
                tracing::debug!(job_id = %lease.job, shard_id = %lease.shard, worker_id = %worker, reason, "shard rejected");
                self.attempt_ended(&lease, AttemptOutcome::Rejected, Some(&reason));
                self.step(SchedulerEvent::ShardRejected { worker, lease });
            }
            WorkerEvent::ShardProgressed { lease, rows_done } => {
                if self.ctx.attempts().progressed(&lease, rows_done) {
                    self.show_progress(lease.job);
                }
                self.step(SchedulerEvent::ShardProgressed { worker, lease, rows_done });
            }
            WorkerEvent::ShardCompleted { lease, busy_us, output } => {
                // The job's namespace is charged for the reported busy time, so cap it at the age of the lease.
                let busy_us = busy_us.min(self.core.busy_us_max(&lease));
                self.shard_completed(Completed { worker, lease, busy_us, output });
            }
            WorkerEvent::ShardFailed { lease, reason, code: Some(code) } => {
                let is_denied = code == Code::UrlNotAllowed.as_str();
                // A commit needs more permissions than the storage check tests, and another worker may have them.
                if is_denied && Stage::from_id(lease.job) == Some(Stage::Commit) && self.core.has_untried_node(&lease) {
                    return self.attempt_failed(worker, lease, reason);
                }
                self.attempt_ended(&lease, AttemptOutcome::Failed, Some(&reason));
                // Fail the job first, so that the rejection below frees the credit without retrying the shard.
                if self.core.wants(&lease) {
                    let reason = if is_denied { self.on_worker(worker, reason) } else { reason };
                    self.fail_job(lease.job, worker_error(code, reason));
                }
                self.step(SchedulerEvent::ShardRejected { worker, lease });
            }
            WorkerEvent::ShardFailed { lease, reason, code: None } => {
                self.attempt_failed(worker, lease, reason);
            }
            WorkerEvent::RunLost { lease, source } => self.run_lost(worker, lease, &source),
            WorkerEvent::StorageFailed { lease, fault } => self.storage_failed(worker, lease, fault),
            WorkerEvent::FilesLost { lease, positions, reason } => self.files_lost(worker, lease, &positions, reason),
            WorkerEvent::StorageProbed { probe, answer } => {
                self.step_storage(StorageEvent::Answered { from: ProbedNode::Worker(worker), probe, answer });
            }
            WorkerEvent::Exchange(event) => self.exchange_event(worker, event),
            // Only followers answer a request for the leader's address.
            WorkerEvent::LeaderWanted => {}
            WorkerEvent::HostReported(host) => {
                if let Some(hello) = self.peers.hello(worker) {
                    self.ctx.args.nodes.host(&hello.node_id, &host);
                }
                self.step(SchedulerEvent::HostReported { worker, host });
            }
            // The attempt has ended (live attempts get their input from `transfers`). An empty chunk tells the worker
            // to stop.
            WorkerEvent::InputWanted { lease, offset } => {
                self.peers.send(worker, WorkerCommand::DeliverInput { lease, offset, bytes: Bytes::new() });
            }
            WorkerEvent::LookupWanted { lease, offset } => {
                self.peers.send(worker, WorkerCommand::DeliverLookup { lease, offset, bytes: Bytes::new() });
            }
            // `DispatcherHandle` routes this event directly to `Transfers`.
            WorkerEvent::OutputDelivered { .. } => {}
            WorkerEvent::DrainStarted { returned } => {
                if let Some(peer) = self.peers.get_mut(worker) {
                    peer.draining = true;
                }
                self.peers.send(worker, WorkerCommand::DrainWorker);
                if let Some(hello) = self.peers.hello(worker) {
                    tracing::info!(node_id = %hello.node_id, returned = returned.len(), "worker drains");
                    self.ctx.args.nodes.draining(&hello.node_id);
                }
                for lease in &returned {
                    self.attempt_ended(lease, AttemptOutcome::Returned, None);
                }
                self.step(SchedulerEvent::WorkerDraining { worker, returned });
            }
        }
    }

    /// Adds a worker to the scheduler, or refuses it if its version or node id conflicts.
    fn welcome(&mut self, worker: WorkerId, hello: Hello) {
        let ours = (quipu_net::PROTOCOL_VERSION, quipu_calc::NUMERICS_VERSION);
        if (hello.protocol, hello.numerics) != ours {
            let reason = format!(
                "worker {} {} speaks protocol {} with numerics {}, this master {} speaks protocol {} with numerics {}; \
                 run the same version on both",
                hello.node_id,
                hello.version,
                hello.protocol,
                hello.numerics,
                env!("CARGO_PKG_VERSION"),
                ours.0,
                ours.1
            );
            tracing::error!(node_id = %hello.node_id, error = reason, "worker refused");
            self.ctx.args.nodes.refused(&hello, &reason);
            self.peers.send(worker, WorkerCommand::Refuse { reason });
            return;
        }
        if self.is_taken(worker, &hello) {
            return self.park(worker, hello);
        }
        // The node may still have an older connection: its loss was not noticed yet, or the worker's agent was
        // restarted.
        match self.peers.find_node(&hello.node_id) {
            Some(older) if older != worker => self.worker_replaced(older),
            Some(_) => self.lose_attempts(worker),
            None => {}
        }
        if self.peers.get(worker).is_none() {
            return;
        }
        // Closing the older connection may have admitted a worker that was waiting for this node id.
        if self.is_taken(worker, &hello) {
            return self.park(worker, hello);
        }
        tracing::info!(
            node_id = %hello.node_id, generation = hello.generation.0, slots = hello.slots, zone = hello.zone,
            "worker joined"
        );
        self.peers.welcome(worker, hello.clone());
        let name = node_name(Role::Worker, &hello.node_id, hello.boot_id);
        self.holders.join(worker, hello.node_id.clone(), name, hello.slots);
        let (epoch, lease_ttl_ms, store) = (self.ctx.epoch, self.core.lease_ttl_ms(), self.ctx.store().id());
        self.peers.send(worker, WorkerCommand::Welcome { epoch, lease_ttl_ms, store });
        self.ctx.args.nodes.joined(&hello);
        let mut held = if hello.store == Some(store) { hello.held } else { Vec::new() };
        if !self.peers.get(worker).is_some_and(|peer| peer.link.holds_secret()) {
            // Ignore this untrusted worker's claims to shards of an earlier epoch: they cannot be verified, and would
            // let it choose its shards.
            held.retain(|held| held.lease.epoch == epoch);
        }
        // Drop merge shards of an earlier epoch: their leader may have assigned different key ranges to the same units.
        held.retain(|held| held.lease.epoch == epoch || Stage::from_id(held.lease.job) != Some(Stage::Merge));
        let facts = WorkerFacts {
            node: hello.node_id.clone(),
            slots: hello.slots,
            credits: hello.credits,
            zone: hello.zone,
            weight: hello.weight,
        };
        self.step(SchedulerEvent::WorkerJoined { worker, facts, held });
        self.step_storage(StorageEvent::WorkerJoined { worker, node: hello.node_id });
    }

    /// Returns true if another process is connected under this node id.
    fn is_taken(&self, worker: WorkerId, hello: &Hello) -> bool {
        let first = self.peers.find_node(&hello.node_id).filter(|first| *first != worker);
        first.and_then(|first| self.peers.hello(first)).is_some_and(|first| first.boot_id != hello.boot_id)
    }

    /// Makes a worker wait while another worker with the same node id is connected. This lets a worker whose machine
    /// was lost rejoin once its old connection times out.
    fn park(&mut self, worker: WorkerId, hello: Hello) {
        let reason = format!(
            "another worker is connected as {}: give each worker a unique --node-id, or none; this one is accepted \
             once the other disconnects",
            hello.node_id
        );
        tracing::warn!(node_id = %hello.node_id, boot_id = %hello.boot_id, "a second worker with this id waits until the first disconnects");
        self.ctx.args.nodes.contested(&hello.node_id);
        self.peers.send(worker, WorkerCommand::Refuse { reason });
        if let Some(peer) = self.peers.get_mut(worker) {
            peer.waiting = Some(hello);
        }
    }

    /// Closes the old connection of a worker that has reconnected. Its attempts do not count as failed.
    pub(crate) fn worker_replaced(&mut self, worker: WorkerId) {
        self.return_shards(worker);
        self.disconnect_worker(worker, NodeState::Known);
    }

    /// Returns a worker's shards to the queue, without counting their attempts as failed.
    fn return_shards(&mut self, worker: WorkerId) {
        let returned = self.ctx.attempts().held_by(worker);
        for lease in &returned {
            self.attempt_ended(lease, AttemptOutcome::Returned, None);
        }
        self.step(SchedulerEvent::WorkerDraining { worker, returned });
    }

    pub(crate) fn worker_disconnected(&mut self, worker: WorkerId) {
        // A draining worker disconnects without a message once it is idle. Leases that were still in transit to it are
        // requeued.
        let has_drained =
            self.peers.get(worker).is_some_and(|peer| peer.draining) && !self.ctx.attempts().is_busy(worker);
        if has_drained {
            self.return_shards(worker);
        }
        self.disconnect_worker(worker, if has_drained { NodeState::Left } else { NodeState::Lost });
    }

    /// Closes the connection of a worker that an operator revoked. The worker does not count as lost.
    pub(crate) fn worker_expelled(&mut self, worker: WorkerId) {
        let node_id = self.peers.get(worker).and_then(|peer| Some(peer.hello.as_ref()?.node_id.clone()));
        self.disconnect_worker(worker, NodeState::Left);
        if let Some(node_id) = node_id {
            self.ctx.args.nodes.revoked(&node_id);
        }
    }

    /// Closes a connection and puts its node in the state `next`.
    pub(super) fn disconnect_worker(&mut self, worker: WorkerId, next: NodeState) {
        let Some(peer) = self.peers.disconnect(worker) else { return };
        peer.link.close();
        if let Some(Hello { node_id, .. }) = &peer.hello {
            match next {
                NodeState::Left if !peer.draining => tracing::info!(%node_id, "worker expelled, its shards run again"),
                NodeState::Left => {
                    tracing::info!(%node_id, "worker has drained and left");
                    self.ctx.args.metrics.workers_left.inc();
                }
                NodeState::Lost => {
                    tracing::warn!(%node_id, "worker lost, its shards run again");
                    self.ctx.args.metrics.workers_lost.inc();
                }
                _ => tracing::info!(%node_id, "worker has a newer connection"),
            }
            self.ctx.args.nodes.unlinked(node_id, next);
        }
        self.lose_attempts(worker);
        if let Some((next, hello)) = peer.hello.and_then(|hello| self.peers.take_waiting(&hello.node_id)) {
            self.welcome(next, hello);
        }
    }

    /// Marks a worker's attempts as lost and ends its transfers.
    fn lose_attempts(&mut self, worker: WorkerId) {
        self.ctx.attempts().lost(worker, unix_ms());
        self.transfers.end_worker(worker);
        self.holders.leave(worker).into_iter().for_each(|answer| self.send_exchange(answer));
        self.step(SchedulerEvent::WorkerLost { worker });
        self.step_storage(StorageEvent::WorkerLost { worker });
    }

    pub(crate) fn drain(&mut self, node: &NodeId) -> Result<(), ServiceError> {
        match self.peers.find_node(node) {
            Some(worker) => {
                self.peers.send(worker, WorkerCommand::DrainWorker);
                Ok(())
            }
            None => {
                let message = format!("no worker {node} is connected; `quipu node list` lists the nodes");
                Err(ServiceError::new(Code::UnknownNode, message))
            }
        }
    }

    /// Prefixes the reason of a failure with the worker's name, unless the worker is embedded.
    pub(super) fn on_worker(&self, worker: WorkerId, reason: String) -> String {
        if self.ctx.args.shared_files { reason } else { format!("on worker {}: {reason}", self.name_of(worker)) }
    }

    /// Returns a worker's node id, for messages.
    pub(super) fn name_of(&self, worker: WorkerId) -> String {
        match self.peers.hello(worker) {
            Some(hello) => hello.node_id.to_string(),
            None => format!("of connection {worker}, which is closed"),
        }
    }
}

/// Converts a job error reported by a worker. A newer worker may send a code that is unknown here.
fn worker_error(code: CodeText, message: String) -> ServiceError {
    let kind = code.parse().map_or(ErrorKind::Internal, Code::kind);
    ServiceError { kind, code, message, place: None, retry_after_s: None }
}
