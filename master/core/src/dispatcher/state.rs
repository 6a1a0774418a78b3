//! Handles each message and each scheduler effect by calling the dispatcher's parts in the right order.

use super::chores::{Chores, DueRead};
use super::core::{Core, SchedulerStep};
use super::ending::{Ending, Endings, ProposedEnding, cancelled, deadline_passed};
use super::holding::Holding;
use super::leasing::Leasing;
use super::merging::{CheckpointEnd, Compaction, Merging};
use super::peers::{ConnectedWorker, Peers};
use super::recording::{Completed, CompletedOutput, RecordedShard, Recorder};
use super::reducing::{self, PassEnd};
use super::serving::{self, Found, Serving};
use super::spans::JobSpans;
use super::transfers::{
    OutputDestination, PullRequest, SHARD_OUTPUT_BYTES_MAX, StoredOutput, TransferError, TransferPeer, Transfers,
};
use super::{Context, Delivered, DispatcherMessage, WorkerConnection};
use crate::input::table_index::IndexProgress;
use crate::jobs::attempts::Announced;
use crate::jobs::entry::JobEntry;
use crate::jobs::index::Index;
use crate::jobs::recheck::Recheck;
use bytes::Bytes;
use quipu_api::detail::AttemptOutcome;
use quipu_api::service::{BreakerState, Code, CodeText, ErrorKind, JobState, NodeState, ServiceError, ShardCounts};
use quipu_calc::reduce::JobReducers;
use quipu_master_store::StoreError;
use quipu_master_store::command::CommandOutcome;
use quipu_master_store::ledger::{RECORD_COPIES, StorageRoom};
use quipu_master_store::record::{OutputRecord, ResultHead};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::wire::{Hello, Lease, Payload, WorkerCommand, WorkerEvent};
use quipu_scheduler::{Effect, JobOutcome, Millis, ResultDigest, RowRange, SchedulerEvent, WorkerFacts};
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use quipu_spec::trace::trace_id_of;
use ractor::ActorProcessingErr;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long a new dispatcher opens jobs before it takes messages of workers.
const TAKE_OVER_MAX: Duration = Duration::from_secs(1);
/// A pull renews its lease this many times in `lease_ttl_ms`.
const RENEWALS_PER_LEASE: u64 = 10;

/// State of a [`super::Dispatcher`].
pub(crate) struct DispatcherState {
    ctx: Context,
    core: Core,
    peers: Peers,
    transfers: Arc<Transfers>,
    recorder: Recorder,
    endings: Endings,
    serving: Serving,
    holding: Holding,
    merging: Merging,
    /// Jobs of which nothing is leased yet, as [`serving::needs_reindex`] says.
    unplaced: BTreeSet<JobId>,
    /// Jobs between the last row of a pass and what follows it; the scheduler does not have them.
    reducing: BTreeSet<JobId>,
    chores: Chores,
    spans: JobSpans,
}

impl DispatcherState {
    pub(super) fn new(ctx: Context, transfers: Arc<Transfers>) -> Self {
        Self {
            core: Core::new(ctx.epoch, &ctx.args.tunables.get()),
            ctx,
            peers: Peers::default(),
            transfers,
            recorder: Recorder::default(),
            endings: Endings::default(),
            serving: Serving::default(),
            holding: Holding::default(),
            merging: Merging::default(),
            unplaced: BTreeSet::new(),
            reducing: BTreeSet::new(),
            chores: Chores::default(),
            spans: JobSpans::default(),
        }
    }

    /// Continues the jobs of the last dispatcher of this process, or of the last master.
    pub(super) async fn take_over(&mut self) -> Result<(), ActorProcessingErr> {
        let jobs = Arc::clone(&self.ctx.args.jobs);
        jobs.attempts.lost_all(unix_ms());
        self.ctx.args.nodes.unlink_all();
        let served = jobs.active();
        let ids: BTreeSet<JobId> = served.iter().map(|entry| entry.id).collect();
        jobs.index(|index| index.keep_active(|job| ids.contains(&job)));
        let opener = self.ctx.args.opener.clone();
        let read = move || -> Result<Vec<_>, StoreError> {
            served.into_iter().map(|entry| Ok((Found::read(&opener, &entry)?, entry))).collect()
        };
        for (found, entry) in tokio::task::spawn_blocking(read).await?? {
            match found {
                Found::Unfinished(mut recorded) => {
                    if reducing::bypasses_store(&self.ctx, &entry) {
                        recorded.reducers = entry.recorded().reducers.take();
                    }
                    *entry.recorded() = *recorded;
                    entry.show_failed_rows();
                    self.spans.begin(&entry);
                    self.schedule(&entry);
                }
                Found::Ended(record, result) => {
                    let error = record.error.map(Into::into);
                    let ending = Ending { state: record.state, error, result, only_row: None };
                    ending.publish(&self.ctx, &mut self.spans, entry.id);
                }
                Found::Gone => jobs.stop_serving(entry.id, false),
            }
        }
        self.begin_chores();
        // Workers offer what they hold of these jobs as soon as they are linked.
        let begun = Instant::now();
        while begun.elapsed() < TAKE_OVER_MAX
            && let Some(open) = self.serving.next(&self.ctx)
        {
            let job = open.job();
            let opened = open.opened().await;
            self.serve(job, opened);
        }
        self.serving.open_next(&self.ctx);
        Ok(())
    }

    pub(super) fn follow_tunables(&mut self) {
        for event in self.core.follow_tunables(self.ctx.args.tunables.get()) {
            self.step(event);
        }
    }

    pub(super) fn begin_chores(&mut self) {
        self.chores.begin(&self.ctx);
    }

    /// Ends overdue jobs, and continues the chores.
    pub(super) fn due_read(&mut self, read: DueRead) {
        for &(job, deadline_ms) in &read.overdue {
            // A job that became active in the meantime has its deadline in the scheduler.
            if !self.ctx.args.jobs.index(|index| index.is_active(job)) {
                self.end_unserved(job, deadline_passed(job, deadline_ms));
            }
        }
        self.chores.go_on(&self.ctx, read);
    }

    pub(super) fn chores_done(&mut self, forgotten: Vec<JobId>, more: bool) {
        self.chores.done(&self.ctx, forgotten);
        self.serving.open_next(&self.ctx);
        match more {
            true => self.chores.begin(&self.ctx),
            false => self.chores.watch_clock(&self.ctx),
        }
    }

    /// Closes every connection. A durable job continues with the next master; a client that waits for it here is told
    /// that this master stops.
    pub(super) fn stop(&mut self) {
        self.peers.close_all();
        for entry in self.ctx.args.jobs.active() {
            if !self.ctx.store().is_durable() {
                entry.become_state(JobState::Cancelled, Some(stopped()));
            }
            entry.results.finish_error(stopped());
        }
    }
}

/// Steps of the scheduler.
impl DispatcherState {
    /// Gives the scheduler an event, and carries out the effects.
    pub(super) fn step(&mut self, event: SchedulerEvent) {
        self.step_with(event, None);
    }

    /// The same for a completion, whose output is recorded if the scheduler says so.
    fn step_with(&mut self, event: SchedulerEvent, output: Option<CompletedOutput>) {
        if !self.core.enqueue(event, output) {
            return;
        }
        while let Some(SchedulerStep { effects, mut output, cancelled_as, worker }) =
            self.core.next_step(&self.ctx.args.metrics)
        {
            for effect in effects {
                self.execute(effect, &mut output, cancelled_as);
            }
            if let Some(worker) = worker {
                self.show_load(worker);
            }
        }
    }

    fn execute(&mut self, effect: Effect, output: &mut Option<CompletedOutput>, cancelled_as: AttemptOutcome) {
        match effect {
            Effect::RecordCompletion { job, shard, lease, first_row, rows } => {
                let Some(output) = output.take() else {
                    // The scheduler records what was just handed to it, so this is a broken invariant.
                    panic!("completion of job {job} shard {shard} was recorded without its output");
                };
                self.transfers.end_input(&lease);
                self.record(lease, RowRange { first_row, rows }, output);
            }
            Effect::AcknowledgeShard { worker, lease } => {
                self.attempt_ended(&lease, AttemptOutcome::Superseded, None);
                if self.ctx.attempts().is_recording(Some(lease.job)) {
                    self.recorder.acknowledge_later(worker, lease);
                } else {
                    self.peers.send(worker, WorkerCommand::AcknowledgeShard { lease });
                }
            }
            Effect::LeaseShard { worker, lease, first_row, rows, speculative } => {
                self.lease(worker, lease, RowRange { first_row, rows }, speculative);
            }
            Effect::AdoptShard { worker, held, lease, first_row, rows } => {
                self.leasing().adopt(worker, held, lease, RowRange { first_row, rows });
            }
            Effect::CancelAttempt { worker, lease } => {
                self.attempt_ended(&lease, cancelled_as, None);
                self.peers.send(worker, WorkerCommand::CancelAttempt { lease });
            }
            Effect::CloseWorker { worker } => {
                tracing::warn!(node_id = self.name_of(worker), "worker does not answer, its connection is closed");
                self.part(worker, NodeState::Lost);
            }
            Effect::ShowBreaker { worker, state, open_ms } => self.show_breaker(worker, state, open_ms),
            Effect::ShowVerified { job, is_alone } => {
                if let Some(entry) = self.ctx.job(job) {
                    entry.update(|view| {
                        view.shards.verified += 1;
                        view.shards.verified_alone += u64::from(is_alone);
                    });
                }
            }
            Effect::EndJob { job, outcome } => self.end_job(job, outcome),
            Effect::ArmTimer(at) => self.core.arm_timer(at, &self.ctx.myself),
        }
    }

    fn record(&mut self, lease: Lease, rows: RowRange, mut output: CompletedOutput) {
        let mut merged = Ok(());
        if let OutputRecord::Partial(bytes) = &output.stored.record
            && let Some(entry) = self.ctx.job(lease.job).filter(|entry| reducing::bypasses_store(&self.ctx, entry))
        {
            merged = entry.recorded().merge(bytes);
            output.stored.record = OutputRecord::None;
        }
        if let Some(bytes) = output.stored.record.partial()
            && let Some(entry) = self.ctx.job(lease.job)
            && self.ctx.store().takes_as_run(bytes, entry.partial_bytes())
        {
            output.stored.record = OutputRecord::Run(bytes.clone());
        }
        self.recorder.propose(&self.ctx, lease, rows, output);
        if let Err(error) = merged {
            self.fail_job(lease.job, reducing::job_error(error));
        }
    }

    fn lease(&mut self, worker: WorkerId, lease: Lease, range: RowRange, speculative: bool) {
        let Some(entry) = self.ctx.job(lease.job) else { return };
        if self.endings.is_proposed(lease.job) {
            // The scheduler is about to be told, and cancels the lease.
            return;
        }
        if let Err(error) = self.leasing().lease(&entry, worker, lease, range, speculative) {
            return self.fail_job(lease.job, error);
        }
        self.show_load(worker);
        // A job that continues after a restart, or that is retried, is not counted a second time.
        let is_first =
            entry.become_state(JobState::Running, None) && entry.retries == 0 && entry.view().shards.done == 0;
        if is_first {
            self.ctx.args.metrics.job_queue.observe_time(entry.accepted_at.elapsed());
        }
        self.show_progress(lease.job);
    }

    fn leasing(&mut self) -> Leasing<'_> {
        Leasing { ctx: &self.ctx, peers: &mut self.peers, spans: &mut self.spans, transfers: &self.transfers }
    }

    /// An attempt died on a worker that lives: its shard runs again.
    fn attempt_failed(&mut self, worker: WorkerId, lease: Lease, reason: String) {
        let Lease { job, shard, attempt, .. } = lease;
        let is_first = self.core.wants(&lease) && self.endings.last_failure(job).is_none();
        // One line for each job, whatever the number of its shards.
        if is_first {
            tracing::warn!(job_id = %job, shard_id = %shard, attempt = %attempt, node_id = self.name_of(worker), error = reason, "attempt died, the shard runs again; further ones of this job are told at debug");
        } else {
            tracing::debug!(job_id = %job, shard_id = %shard, attempt = %attempt, worker_id = %worker, error = reason, "attempt died");
        }
        self.attempt_ended(&lease, AttemptOutcome::Failed, Some(&reason));
        if self.core.wants(&lease) {
            self.endings.attempt_failed(job, reason);
        }
        self.step(SchedulerEvent::ShardFailed { worker, lease });
    }

    /// An attempt has ended, and its output is not known to be its shard's.
    fn attempt_ended(&mut self, lease: &Lease, outcome: AttemptOutcome, note: Option<&str>) {
        self.ctx.attempts().ended(lease, outcome, unix_ms(), note);
        self.transfers.end_input(lease);
    }
}

/// Connections and messages of workers.
impl DispatcherState {
    pub(super) fn worker_connected(&mut self, worker: WorkerId, link: Arc<dyn WorkerConnection>) {
        self.peers.connect(worker, link);
    }

    pub(super) fn worker_said(&mut self, worker: WorkerId, event: WorkerEvent) {
        if self.peers.hello(worker).is_none() && !matches!(event, WorkerEvent::Joined(_)) {
            tracing::debug!(worker_id = %worker, "message before hello dropped");
            return;
        }
        if let Some(foreign) = event.leases().iter().find(|lease| self.core.is_of_another_node(worker, lease)) {
            // No worker that works does this. Its own shards run elsewhere, and the other node's go on.
            tracing::warn!(
                node_id = self.name_of(worker), job_id = %foreign.job, shard_id = %foreign.shard, attempt = %foreign.attempt,
                "worker speaks of an attempt that another node was given, its connection is closed"
            );
            return self.part(worker, NodeState::Lost);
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
                // The namespace of its job pays for this time: a worker can't claim more than it had.
                let busy_us = busy_us.min(self.core.busy_us_max(&lease));
                self.shard_completed(Completed { worker, lease, busy_us, output });
            }
            WorkerEvent::ShardFailed { lease, reason, code: Some(code) } => {
                self.attempt_ended(&lease, AttemptOutcome::Failed, Some(&reason));
                // The answer frees the credit; the job ends before its shard could run again.
                if self.core.wants(&lease) {
                    self.fail_job(lease.job, told_by_worker(code, reason));
                }
                self.step(SchedulerEvent::ShardRejected { worker, lease });
            }
            WorkerEvent::ShardFailed { lease, reason, code: None } => {
                self.attempt_failed(worker, lease, reason);
            }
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
            // Goes to the transfers.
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

    /// Takes a worker into the schedule, or refuses it with both versions named.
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
            return self.let_wait(worker, hello);
        }
        // The same node on an older connection: it has not noticed the loss yet, or its agent was restarted.
        match self.peers.of_node(&hello.node_id) {
            Some(older) if older != worker => self.worker_replaced(older),
            Some(_) => self.lose_attempts(worker),
            None => {}
        }
        if self.peers.get(worker).is_none() {
            return;
        }
        // Somebody may have waited for the older connection to go, and has its turn now.
        if self.is_taken(worker, &hello) {
            return self.let_wait(worker, hello);
        }
        tracing::info!(
            node_id = %hello.node_id, generation = hello.generation.0, slots = hello.slots, zone = hello.zone,
            "worker joined"
        );
        self.peers.welcome(worker, hello.clone());
        let (epoch, lease_ttl_ms, store) = (self.ctx.epoch, self.core.lease_ttl_ms(), self.ctx.store().id());
        self.peers.send(worker, WorkerCommand::Welcome { epoch, lease_ttl_ms, store });
        self.ctx.args.nodes.joined(&hello);
        let mut held = if hello.store == Some(store) { hello.held } else { Vec::new() };
        if !self.peers.get(worker).is_some_and(|peer| peer.link.holds_secret()) {
            // Nobody can check its claims on shards of an older epoch, by which it could choose the shards that it gets.
            held.retain(|held| held.lease.epoch == epoch);
        }
        let facts = WorkerFacts {
            node: hello.node_id,
            slots: hello.slots,
            credits: hello.credits,
            zone: hello.zone,
            weight: hello.weight,
        };
        self.step(SchedulerEvent::WorkerJoined { worker, facts, held });
    }

    /// Whether another process is connected under this node's id.
    fn is_taken(&self, worker: WorkerId, hello: &Hello) -> bool {
        let first = self.peers.of_node(&hello.node_id).filter(|first| *first != worker);
        first.and_then(|first| self.peers.hello(first)).is_some_and(|first| first.boot_id != hello.boot_id)
    }

    /// Two workers have one node id: the first keeps it as long as its connection lives, and then the second has its turn.
    /// A worker whose machine was lost is back in time with that.
    fn let_wait(&mut self, worker: WorkerId, hello: Hello) {
        let reason = format!(
            "another worker is connected as {}: give each worker a --node-id of its own, or none; this one is taken when \
             that one has gone",
            hello.node_id
        );
        tracing::warn!(node_id = %hello.node_id, boot_id = %hello.boot_id, "a second worker of this id waits until the first has gone");
        self.ctx.args.nodes.contested(&hello.node_id);
        self.peers.send(worker, WorkerCommand::Refuse { reason });
        if let Some(peer) = self.peers.get_mut(worker) {
            peer.waiting = Some(hello);
        }
    }

    /// A worker lives and has a newer connection: it hands back what it had on this one, and no shard has killed it.
    pub(super) fn worker_replaced(&mut self, worker: WorkerId) {
        self.hand_back(worker);
        self.part(worker, NodeState::Known);
    }

    /// Returns a worker's shards to the queue, without counting their attempts as failed.
    fn hand_back(&mut self, worker: WorkerId) {
        let returned = self.ctx.attempts().held_by(worker);
        for lease in &returned {
            self.attempt_ended(lease, AttemptOutcome::Returned, None);
        }
        self.step(SchedulerEvent::WorkerDraining { worker, returned });
    }

    pub(super) fn worker_disconnected(&mut self, worker: WorkerId) {
        // A draining worker leaves without a message once it has nothing to do. Leases may have been on their way to it.
        let has_drained =
            self.peers.get(worker).is_some_and(|peer| peer.draining) && !self.ctx.attempts().is_busy(worker);
        if has_drained {
            self.hand_back(worker);
        }
        self.part(worker, if has_drained { NodeState::Left } else { NodeState::Lost });
    }

    /// It has gone as an operator has asked, and is no loss to be alarmed by.
    pub(super) fn worker_expelled(&mut self, worker: WorkerId) {
        let node_id = self.peers.get(worker).and_then(|peer| Some(peer.hello.as_ref()?.node_id.clone()));
        self.part(worker, NodeState::Left);
        if let Some(node_id) = node_id {
            self.ctx.args.nodes.revoked(&node_id);
        }
    }

    /// Closes a connection, after which its node is in this state.
    fn part(&mut self, worker: WorkerId, next: NodeState) {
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

    /// The attempts of a worker are lost, and its transfers end.
    fn lose_attempts(&mut self, worker: WorkerId) {
        self.ctx.attempts().lost(worker, unix_ms());
        self.transfers.end_worker(worker);
        self.step(SchedulerEvent::WorkerLost { worker });
    }

    pub(super) fn drain(&mut self, node: &NodeId) -> Result<(), ServiceError> {
        match self.peers.of_node(node) {
            Some(worker) => {
                self.peers.send(worker, WorkerCommand::DrainWorker);
                Ok(())
            }
            None => {
                let message = format!("no worker {node} is connected; `quipu node list` shows those that are");
                Err(ServiceError::new(Code::UnknownNode, message))
            }
        }
    }
}

/// Completions: fetched where they are large and wanted, stored, decided by the scheduler, recorded.
impl DispatcherState {
    fn shard_completed(&mut self, completed: Completed) {
        let Completed { worker, lease, busy_us, .. } = completed;
        if !self.core.wants(&lease) {
            let (failed_row, digest, rows_left) = (None, ResultDigest::default(), 0);
            return self.step(SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left });
        }
        if self.ctx.attempts().delivering(&lease, busy_us, completed.output.failed) == Announced::Again {
            return;
        }
        if self.ctx.attempts().is_recording(None) && self.ctx.store().check_room().is_err() {
            return self.recorder.hold_back(completed);
        }
        self.deliver(completed);
    }

    /// Stores a wanted output; it comes back as [`DispatcherMessage::Delivered`].
    fn deliver(&mut self, completed: Completed) {
        let Completed { worker, lease, busy_us, mut output } = completed;
        let Some(entry) = self.ctx.job(lease.job) else { return };
        if entry.recheck.as_ref().is_some_and(Recheck::compares_shards) {
            // It is compared, and not kept.
            let digest = match &output.payload {
                Payload::Inline(bytes) => *blake3::hash(bytes).as_bytes(),
                Payload::Ready { digest, .. } => *digest,
            };
            let record = OutputRecord::Inline(Bytes::copy_from_slice(&digest));
            let stored = Ok(StoredOutput { rows: None, record });
            return self.delivered(Delivered { worker, lease, busy_us, counts: output, stored });
        }
        let len = match &output.payload {
            Payload::Inline(bytes) => bytes.len() as u64,
            Payload::Ready { len, .. } => *len,
        };
        let is_shared_record = entry.admitted.reducers.is_some() && self.ctx.store().is_shared();
        if len > if is_shared_record { reducing::SHARED_RECORD_BYTES_MAX } else { SHARD_OUTPUT_BYTES_MAX } {
            let message = format!("a shard made {len} bytes of output");
            return self.fail_job(lease.job, ServiceError::new(Code::OutputTooLarge, message));
        }
        // Whatever is recorded takes some of the disk; rows take it here, before they are fetched.
        let (wanted, room) = match entry.admitted.reducers {
            None => (len, entry.results.room(len)),
            Some(_) => (RECORD_COPIES * len, entry.results.check_partial(len).map(|()| StorageRoom::default())),
        };
        let room = match room {
            Ok(room) => room,
            Err(error) => return self.hold_or_fail(lease.job, wanted, error),
        };
        let destination = match (&entry.admitted.reducers, output.errors.is_empty()) {
            (None, _) => OutputDestination::Rows(Arc::clone(&entry.results), room),
            (Some(_), false) if entry.admitted.plan.fail_fast => OutputDestination::Nowhere,
            (Some(_), _) => OutputDestination::Partial,
        };
        let payload = std::mem::replace(&mut output.payload, Payload::Inline(Bytes::new()));
        let delivered = move |stored| Delivered { worker, lease, busy_us, counts: output, stored };
        match payload {
            Payload::Inline(bytes) if !destination.blocks() => {
                self.delivered(delivered(destination.store(bytes).map_err(TransferError::NotStored)));
            }
            Payload::Inline(bytes) => {
                let dispatcher = self.ctx.myself.clone();
                // A dispatcher that is gone is started again, and the worker offers the shard again.
                let done =
                    move |stored| drop(dispatcher.cast(DispatcherMessage::Delivered(Box::new(delivered(stored)))));
                Transfers::store(destination, bytes, done);
            }
            Payload::Ready { len, digest } => {
                let Some(peer) = self.peers.get(worker) else { return };
                let renew_every = Duration::from_millis(self.core.lease_ttl_ms() / RENEWALS_PER_LEASE);
                let from = TransferPeer { worker, link: Arc::clone(&peer.link), lease };
                let namespace = entry.admitted.spec.queue.namespace.clone();
                let memory = Arc::clone(self.ctx.args.opener.ledger.memory());
                let request = PullRequest { from, namespace, len, digest, destination, renew_every, memory };
                let (renewed, dispatcher) = (self.ctx.myself.clone(), self.ctx.myself.clone());
                let renew = move || drop(renewed.cast(DispatcherMessage::PullProgressed(worker, lease)));
                let done =
                    move |stored| drop(dispatcher.cast(DispatcherMessage::Delivered(Box::new(delivered(stored)))));
                self.transfers.pull(request, renew, done);
            }
        }
    }

    /// Renews the lease of an attempt whose large output is arriving.
    pub(super) fn pull_progressed(&mut self, worker: WorkerId, lease: Lease) {
        let rows_done = self.ctx.attempts().rows_of(&lease);
        self.step(SchedulerEvent::ShardProgressed { worker, lease, rows_done });
    }

    /// An output is stored: the scheduler decides whether it counts.
    pub(super) fn delivered(&mut self, delivered: Delivered) {
        let Delivered { worker, lease, busy_us, counts, stored } = delivered;
        let is_of_another_pass = |bytes: &[u8]| {
            self.ctx.job(lease.job).is_some_and(|entry| entry.recorded().pass() != JobReducers::pass_of(bytes))
        };
        match stored {
            // A worker has kept it over a restart of the master, which adopts shards by their rows.
            Ok(StoredOutput { record: OutputRecord::Partial(bytes), .. }) if is_of_another_pass(&bytes) => {
                self.attempt_ended(&lease, AttemptOutcome::Superseded, None);
                self.peers.send(worker, WorkerCommand::AcknowledgeShard { lease });
                self.step(SchedulerEvent::ShardRejected { worker, lease });
            }
            Ok(stored) => {
                self.ctx.args.metrics.executed(&counts, busy_us);
                let made_by = self.peers.hello(worker).map(|hello| hello.node_id.clone());
                if let Some(node) = &made_by {
                    self.ctx.args.nodes.completed(node, counts.rows, busy_us);
                }
                let failed_row = counts.errors.first().map(|error| error.row);
                let is_compared = self.core.verifies(lease.job);
                let digest = if is_compared { stored.digest(&counts) } else { ResultDigest::default() };
                let rows_left = counts.rows_left;
                let event = SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left };
                self.step_with(event, Some(CompletedOutput { counts, stored, made_by }));
            }
            Err(TransferError::Broken(reason)) => {
                self.attempt_failed(worker, lease, format!("its output was not fetched: {reason}"));
            }
            Err(TransferError::NotStored(error)) if self.core.wants(&lease) => self.hold_or_fail(lease.job, 0, error),
            Err(TransferError::NotStored(_)) => {
                let (failed_row, digest, rows_left) = (None, ResultDigest::default(), 0);
                self.step(SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left });
            }
        }
    }

    /// A completion is durable: it counts, and its worker may drop it.
    pub(super) fn shard_recorded(&mut self, done: RecordedShard, outcome: Result<CommandOutcome, StoreError>) {
        let (job, shard) = (done.completion.job, done.completion.shard);
        let is_durable = outcome.as_ref().is_ok_and(|outcome| *outcome != CommandOutcome::Stale);
        let became = if is_durable { AttemptOutcome::Completed } else { AttemptOutcome::Lost };
        self.ctx.attempts().recorded(&done.lease, became);
        match outcome {
            Ok(CommandOutcome::Stale) => {
                return tracing::error!(job_id = %job, shard_id = %shard, "another master leads; a completion is left to it");
            }
            Err(error) => {
                return self.ctx.not_recorded(job, "completion", &error);
            }
            Ok(CommandOutcome::Done) => {
                self.holding.progressed(job);
                self.count_recorded(&done);
            }
            // The job has ended meanwhile.
            Ok(_) => {}
        }
        for (worker, lease) in self.recorder.acknowledgements_after(&done) {
            self.peers.send(worker, WorkerCommand::AcknowledgeShard { lease });
        }
        if !self.ctx.attempts().is_recording(Some(job))
            && let Some(outcome) = self.endings.take_waiting(job)
        {
            self.end_job(job, outcome);
        }
        while self.ctx.store().check_room().is_ok()
            && let Some(held_back) = self.recorder.next_held_back()
        {
            match self.core.wants(&held_back.lease) {
                true => self.deliver(held_back),
                false => self.shard_completed(held_back),
            }
        }
    }

    /// Adds a recorded completion to what the master keeps of the job in memory.
    fn count_recorded(&mut self, RecordedShard { completion: done, stored, .. }: &RecordedShard) {
        let Some(entry) = self.ctx.job(done.job) else { return };
        let metrics = &self.ctx.args.metrics;
        metrics.shards_completed.inc();
        metrics.rows.inc_by(done.rows);
        metrics.rows_failed.inc_by(done.failed);
        let merged = entry.recorded().complete(done);
        if let Err(error) = merged {
            let error = match error.code() {
                code @ (Code::TooManyGroups | Code::JobMemory) => ServiceError::new(code, error.to_string()),
                _ => ServiceError::new(Code::BadPartial, format!("shard {}: {error}", done.shard)),
            };
            return self.fail_job(done.job, error);
        }
        let new_bytes = done.output.partial().map_or(0, |bytes| bytes.len() as u64);
        if entry.admitted.reducers.is_some()
            && let Err(error) = self.follow_partials(&entry, new_bytes)
        {
            return self.fail_job(done.job, error);
        }
        if let Some(stored) = stored {
            entry.results.commit(done.first_row, done.rows, stored.clone());
        }
        if let Some(recheck) = &entry.recheck {
            recheck.compare(done.first_row, done.rows, &done.output, done.made_by.as_ref());
        }
        entry.show_failed_rows();
        self.show_progress(done.job);
        if let Some(up_to_row) = serving::narrowed_window(&entry) {
            self.step(SchedulerEvent::WindowMoved { job: done.job, up_to_row });
        }
    }

    fn follow_partials(&mut self, entry: &Arc<JobEntry>, new_bytes: u64) -> Result<(), ServiceError> {
        let was_behind = self.merging.is_behind(entry.id);
        self.merging.follow(&self.ctx, entry, new_bytes)?;
        if was_behind != self.merging.is_behind(entry.id) {
            self.sync_priority_and_pause(entry);
        }
        Ok(())
    }

    pub(super) fn compacted(&mut self, job: JobId, compacted: Result<Box<Compaction>, ServiceError>) {
        let is_awaited = self.merging.compacted(job);
        let Some(entry) = self.ctx.job(job).filter(|_| is_awaited) else { return };
        let adopted = compacted.and_then(|compaction| {
            // A job whose rows are all done is about to have a result, or another pass.
            if !self.reducing.contains(&job) {
                self.merging.checkpoint(&self.ctx, &entry, &compaction);
            }
            entry.recorded().adopt(compaction.runs).map_err(reducing::job_error)
        });
        // Its last rows were done meanwhile.
        let is_done = self.reducing.remove(&job);
        if let Err(error) = adopted.and_then(|()| self.follow_partials(&entry, 0)) {
            let wanted = entry.recorded().groups().map_or(0, |groups| groups.run_bytes() as u64);
            return self.hold_or_fail(job, wanted, error);
        }
        if is_done {
            self.end_job(job, JobOutcome::Succeeded);
        }
    }

    pub(super) fn checkpoint_ended(&mut self, job: JobId, end: &CheckpointEnd) {
        self.merging.checkpoint_ended(&self.ctx, job, end);
    }
}

/// Jobs from their acceptance to their end.
impl DispatcherState {
    pub(super) fn jobs_submitted(&mut self) {
        self.serving.open_next(&self.ctx);
        self.ctx.args.jobs.drop_admitted();
        self.chores.watch_clock(&self.ctx);
    }

    /// Jobs were paused or resumed, or have other priorities.
    pub(super) fn jobs_changed(&mut self) {
        for entry in self.ctx.args.jobs.active() {
            let (priority, is_paused) = self.terms(&entry);
            if entry.show_terms(priority, is_paused) {
                self.sync_priority_and_pause(&entry);
            }
        }
        self.serving.open_next(&self.ctx);
    }

    /// The priority of a job, and whether it is paused.
    fn terms(&self, entry: &JobEntry) -> (i8, bool) {
        let terms = |index: &mut Index| (index.priority(entry.id), index.paused_by(entry.id).is_some());
        let (priority, is_paused) = self.ctx.args.jobs.index(terms);
        (priority.unwrap_or(entry.admitted.plan.priority), is_paused)
    }

    /// Whether nothing of a job is leased now, although nobody has paused it.
    fn is_kept_back(&self, job: JobId) -> bool {
        self.unplaced.contains(&job) || self.merging.is_behind(job)
    }

    fn sync_priority_and_pause(&mut self, entry: &JobEntry) {
        let (priority, is_paused) = self.terms(entry);
        let is_paused = is_paused || self.is_kept_back(entry.id);
        self.step(SchedulerEvent::JobChanged { job: entry.id, priority, is_paused });
    }

    pub(super) fn job_opened(&mut self, job: JobId, opened: Result<Arc<JobEntry>, ServiceError>) {
        self.serve(job, opened);
        self.serving.open_next(&self.ctx);
    }

    /// A job is open: it is scheduled.
    fn serve(&mut self, job: JobId, opened: Result<Arc<JobEntry>, ServiceError>) {
        let is_cancelled = self.serving.opened(job);
        let is_overdue = self.serving.note_room(job, opened.as_ref().err()) >= Some(self.ctx.args.disk_wait);
        match opened {
            _ if is_cancelled => self.end_unserved(job, cancelled(job)),
            // Its end was on its way to the disk when its turn came, and may be there by now.
            _ if self.endings.is_proposed(job) || self.ctx.args.jobs.is_over(job) => {}
            Ok(entry) => {
                let trace_id = trace_id_of(entry.traceparent.as_deref());
                tracing::info!(job_id = %job, kind = entry.admitted.spec.kind.name(), trace_id, "job is served");
                self.ctx.args.jobs.insert(Arc::clone(&entry));
                self.spans.begin(&entry);
                self.schedule(&entry);
            }
            Err(error) if serving::may_open_later(&error) && !is_overdue => self.ctx.args.jobs.stop_serving(job, false),
            Err(error) => self.end_unserved(job, error),
        }
    }

    /// Brings a job into the schedule, if its results have room. Gives the room, which is the job's once it has outputs.
    fn schedule(&mut self, entry: &Arc<JobEntry>) -> Option<StorageRoom> {
        let wanted = serving::bytes_wanted(entry).max(self.holding.wanted(entry.id));
        let room = entry.results.room(wanted);
        if let Err(error) = &room
            && error.known_code() == Some(Code::DiskFull)
        {
            self.hold_or_fail(entry.id, wanted, error.clone());
            return None;
        }
        self.holding.resume(entry.id);
        entry.is_held.store(false, Ordering::Relaxed);
        // Its groups may have waited for room, or were read from the job log.
        let has_groups = entry.recorded().groups().is_some();
        if has_groups && let Err(error) = self.merging.follow(&self.ctx, entry, 0) {
            self.fail_job(entry.id, error);
            return None;
        }
        let verified_permille = self.core.verified_permille(&entry.admitted.plan.group);
        let terms = self.terms(entry);
        entry.show_terms(terms.0, terms.1);
        if serving::needs_reindex(entry) {
            self.unplaced.insert(entry.id);
        }
        let terms = (terms.0, terms.1 || self.is_kept_back(entry.id));
        self.step(serving::submission(entry, self.core.now(), verified_permille, terms));
        serving::index_rows(&self.ctx, entry);
        // Over its quota it fails when it is known how much it takes.
        room.ok()
    }

    pub(super) fn rows_indexed(&mut self, job: JobId, found: Result<IndexProgress, ServiceError>) {
        match found {
            Ok(IndexProgress { rows, last }) => {
                if let Some(entry) = self.ctx.job(job)
                    && last
                {
                    entry.update(|view| view.rows_total = Some(rows));
                }
                self.step(SchedulerEvent::RowsKnown { job, rows, last });
                if self.unplaced.contains(&job)
                    && let Some(entry) = self.ctx.job(job).filter(|entry| last || !serving::needs_reindex(entry))
                {
                    self.unplaced.remove(&job);
                    self.sync_priority_and_pause(&entry);
                }
            }
            Err(error) => self.fail_job(job, error),
        }
    }

    pub(super) fn results_taken(&mut self, job: JobId, row: u64) {
        if let Some(entry) = self.ctx.job(job) {
            let up_to_row = serving::window(&entry, row);
            self.step(SchedulerEvent::WindowMoved { job, up_to_row });
        }
    }

    pub(super) fn explain(&self, job: JobId) -> Vec<String> {
        let held = self.holding.explain(job, self.ctx.args.disk_wait);
        held.into_iter().chain(self.core.explain(job)).collect()
    }

    /// An output can't be stored: its job has to wait for room, or fails.
    fn hold_or_fail(&mut self, job: JobId, wanted: u64, error: ServiceError) {
        if !matches!(error.known_code(), Some(Code::DiskFull | Code::TooFewCopies)) {
            return self.fail_job(job, error);
        }
        if self.ctx.job(job).is_none() || self.endings.is_proposed(job) {
            return;
        }
        if self.holding.hold(job, wanted, error.clone()) {
            tracing::warn!(job_id = %job, bytes = wanted, error = error.message, "job is held until its results have room");
            self.stop_attempts(job);
            self.step(SchedulerEvent::JobCancelled { job });
            if let Some(entry) = self.ctx.job(job) {
                entry.is_held.store(true, Ordering::Relaxed);
                entry.update(|view| (view.shards.queued, view.shards.leased) = (0, 0));
            }
        }
        self.holding.watch(&self.ctx.myself);
    }

    /// Lets jobs go on that have room again, and ends those that have waited for too long.
    pub(super) fn look_for_room(&mut self) {
        self.holding.looked();
        self.ctx.store().free_room();
        // Kept until all are through: room for one of them is not room for each.
        let mut rooms = Vec::new();
        for (job, waited, error) in self.holding.held() {
            let Some(entry) = self.ctx.job(job) else {
                self.holding.forget(job);
                continue;
            };
            let deadline_ms = entry.admitted.spec.deadline_ms.filter(|ms| entry.age_ms() >= *ms);
            if let Some(deadline_ms) = deadline_ms {
                self.propose_end(&entry, Ending::without_result(deadline_passed(job, deadline_ms)));
            } else if waited >= self.ctx.args.disk_wait {
                let message =
                    format!("{}; the job has waited for {} s (limits.disk_wait_ms)", error.message, waited.as_secs());
                self.propose_end(
                    &entry,
                    Ending::without_result(ServiceError { message, retry_after_s: None, ..error }),
                );
            } else if !self.ctx.attempts().is_recording(Some(job)) && entry.results.rewind() {
                rooms.extend(self.schedule(&entry));
            }
        }
        self.holding.watch(&self.ctx.myself);
    }

    pub(super) fn cancel(&mut self, job: JobId) {
        // The job's end is being written. The cancellation is kept and applies only if the job is retried instead.
        if self.serving.cancel(job) || self.endings.cancel(job) {
            return;
        }
        if let Some(entry) = self.ctx.job(job) {
            match self.holding.is_held(job) || self.reducing.contains(&job) {
                true => self.propose_end(&entry, Ending::without_result(cancelled(job))),
                false => self.step(SchedulerEvent::JobCancelled { job }),
            }
        } else if self.ctx.args.jobs.index(|index| index.state(job)).is_some_and(|state| !state.is_final()) {
            self.end_unserved(job, cancelled(job));
        }
    }

    /// The scheduler says that a job has ended.
    fn end_job(&mut self, job: JobId, outcome: JobOutcome) {
        let Some(entry) = self.ctx.job(job) else { return };
        if self.endings.is_proposed(job) || self.holding.is_held(job) {
            return;
        }
        if self.ctx.attempts().is_recording(Some(job)) {
            return self.endings.wait(job, outcome);
        }
        self.show_progress(job);
        if matches!(outcome, JobOutcome::Succeeded)
            && (self.merging.is_running(job) || reducing::end_pass(&self.ctx, &entry, &self.merging.permits))
        {
            self.reducing.insert(job);
            return self.stop_attempts(job);
        }
        let ending = Ending::of(&entry, outcome, self.endings.last_failure(job), |worker| self.name_of(worker));
        self.propose_end(&entry, ending);
    }

    pub(super) fn pass_ended(&mut self, job: JobId, end: Result<PassEnd, ServiceError>) {
        let is_awaited = self.reducing.remove(&job);
        let Some(entry) = self.ctx.job(job).filter(|_| is_awaited) else { return };
        match end {
            Ok(PassEnd::Again(reducers, start)) => {
                tracing::info!(job_id = %job, pass = u32::from(reducers.pass()) + 1, "rows are read again");
                entry.recorded().begin_pass(*reducers, start);
                self.schedule(&entry);
            }
            Ok(PassEnd::Result(result, permit)) => {
                self.end_reduced(&entry, Ok(result));
                self.merging.recording.extend(permit.filter(|_| self.endings.is_proposed(job)).map(|own| (job, own)));
            }
            Ok(PassEnd::Digest(digest)) => {
                let Some(recheck) = &entry.recheck else { return };
                self.end_reduced(&entry, recheck.finish(Some(digest)).map(ResultHead::Document));
            }
            Err(error) => {
                // It begins again when there is more room than it has had.
                let wanted = entry.results.drop_pieces() + reducing::PIECE_BYTES as u64;
                self.hold_or_fail(job, wanted, error);
            }
        }
    }

    fn end_reduced(&mut self, entry: &JobEntry, result: Result<ResultHead, ServiceError>) {
        self.propose_end(entry, Ending::of_result(entry, result));
        if self.endings.is_proposed(entry.id) {
            entry.recorded().reducers = None;
        }
    }

    /// The node of a worker, for people.
    fn name_of(&self, worker: WorkerId) -> String {
        match self.peers.hello(worker) {
            Some(hello) => hello.node_id.to_string(),
            None => format!("of connection {worker}, which is closed"),
        }
    }

    /// Ends a job for a reason that the scheduler does not know.
    fn fail_job(&mut self, job: JobId, error: ServiceError) {
        if let Some(entry) = self.ctx.job(job)
            && !self.endings.is_proposed(job)
        {
            self.propose_end(&entry, Ending::without_result(error));
        }
        self.step(SchedulerEvent::JobCancelled { job });
    }

    fn propose_end(&mut self, entry: &JobEntry, ending: Ending) {
        let job = entry.id;
        if let Some(ResultHead::Document(document)) = &ending.result
            && let Err(error) = entry.results.charge_document(document.len() as u64)
        {
            // With its partials the job can wait for room, and make its result again.
            let can_wait = entry.recorded().reducers.is_some();
            if can_wait {
                return self.hold_or_fail(job, RECORD_COPIES * document.len() as u64, error);
            }
            return self.fail_job(job, error);
        }
        if let Some(ResultHead::Pieces(_)) = &ending.result {
            // They were counted when they were written, and the partials go.
            self.ctx.args.opener.ledger.document_removed(job);
        }
        self.holding.forget(job);
        self.release(job);
        let commit = self.spans.conclude(job);
        match &ending.error {
            Some(error) if ending.may_be_tried_again(entry, &self.ctx) => {
                self.endings.postpone(&self.ctx, commit, entry, error.clone());
            }
            _ => self.endings.conclude(&self.ctx, commit, job, ending),
        }
    }

    fn end_unserved(&mut self, job: JobId, error: ServiceError) {
        if !self.serving.is_opening(job) && !self.endings.is_proposed(job) {
            self.ctx.args.jobs.take_admitted(job);
            let commit = self.spans.conclude(job);
            self.endings.conclude(&self.ctx, commit, job, Ending::without_result(error));
        }
    }

    /// Stops the attempts of a job, here and on the workers. Its cost does not depend on the number of other jobs.
    fn release(&mut self, job: JobId) {
        if let Some(index) = self.ctx.job(job).and_then(|entry| entry.index.clone()) {
            index.stop();
        }
        self.unplaced.remove(&job);
        self.reducing.remove(&job);
        self.merging.forget(job);
        self.stop_attempts(job);
    }

    fn stop_attempts(&mut self, job: JobId) {
        self.ctx.attempts().stop_job(job, unix_ms());
        self.transfers.end_job(self.ctx.epoch, job);
        self.peers.close_job(job);
    }

    /// The end is durable: now it may be published.
    pub(super) fn job_concluded(&mut self, job: JobId, outcome: Result<CommandOutcome, StoreError>) {
        self.merging.recording.remove(&job);
        let Some(ProposedEnding { ending, cancelled: is_cancelled }) = self.endings.take_proposed(job) else { return };
        match outcome {
            Ok(CommandOutcome::Done) => {}
            Ok(CommandOutcome::Stale) => {
                self.spans.forget(job);
                return tracing::error!(job_id = %job, "another master leads; a job's end is left to it");
            }
            Ok(_) => {
                self.spans.forget(job);
                return self.ctx.args.jobs.stop_serving(job, true);
            }
            Err(cause) => {
                self.spans.forget(job);
                // The end of the job is not on disk, so no client may hear of it.
                return self.ctx.not_recorded(job, "end of a job", &cause);
            }
        }
        ending.publish(&self.ctx, &mut self.spans, job);
        if is_cancelled && !ending.state.is_final() {
            self.end_unserved(job, cancelled(job));
        }
        self.serving.open_next(&self.ctx);
    }
}

/// Updates of what clients see.
impl DispatcherState {
    fn show_load(&mut self, worker: WorkerId) {
        let leased = self.core.leased_by(worker);
        if let Some(ConnectedWorker { hello: Some(hello), leased_shown, .. }) = self.peers.get_mut(worker)
            && std::mem::replace(leased_shown, leased) != leased
        {
            self.ctx.args.nodes.leased(&hello.node_id, leased);
        }
    }

    fn show_breaker(&mut self, worker: WorkerId, state: BreakerState, open_ms: Millis) {
        let Some(Hello { node_id: node, .. }) = self.peers.hello(worker) else { return };
        match state {
            BreakerState::Open => {
                tracing::warn!(node_id = %node, open_ms, "worker quarantined: its attempts keep failing");
            }
            BreakerState::HalfOpen => tracing::info!(node_id = %node, "quarantined worker tried with one shard"),
            BreakerState::Closed => tracing::info!(node_id = %node, "worker out of quarantine"),
        }
        self.ctx.args.nodes.breaker(node, state, open_ms);
    }

    fn show_progress(&self, job: JobId) {
        let Some(entry) = self.ctx.job(job) else { return };
        let running = self.ctx.attempts().rows_running(job);
        // The scheduler also counts completions whose records are still being written.
        let (done, shards) = {
            let recorded = entry.recorded();
            (recorded.progress.rows(), recorded.progress.shards)
        };
        let counts = self.core.job_counts(job).map(|counts| ShardCounts { done: shards, ..counts });
        entry.update(|view| {
            if !view.state.is_final() {
                view.rows_done = view.rows_total.map_or(done + running, |total| (done + running).min(total));
                if let Some(counts) = counts {
                    let ShardCounts { verified, verified_alone, .. } = view.shards;
                    view.shards = ShardCounts { verified, verified_alone, ..counts };
                }
            }
        });
    }
}

/// The error of a job as its worker reported it. A newer worker may send a code that is unknown here.
fn told_by_worker(code: CodeText, message: String) -> ServiceError {
    let kind = code.parse().map_or(ErrorKind::Internal, Code::kind);
    ServiceError { kind, code, message, place: None, retry_after_s: None }
}

fn stopped() -> ServiceError {
    let message = "the master stopped before the job was done; a durable job goes on when it is started again";
    ServiceError::new(Code::MasterStopped, message)
}
