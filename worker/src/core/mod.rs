//! The worker's state machine: leases in, outputs out, no I/O.
//!
//! A lease waits in the queue (for its input, then for a slot), runs on a slot, and is finished: its output is kept
//! until the master acknowledges it, over reconnects. The worker accepts no more leases than the credits that `Hello`
//! announced.
//!
//! A restarted master has another epoch and, if nothing is lost, the same store. Running and finished attempts are then
//! announced in `Hello` and wait for its answer: they continue under a new lease, or are dropped. With another store
//! they are dropped at once, because the same ids refer to different jobs in that store.

mod lookups;
mod outputs;

use outputs::{Finished, Outputs, UNACKNOWLEDGED_BYTES_MAX};

use crate::exchange::spilled_input::SpilledInput;
use crate::task::{AttemptFailure, JobSink, OpenJob, RunByteCounter, ShardTask, TaskInput};
use bytes::{Bytes, BytesMut};
use quipu_calc::program::{ProgramInput, ProgramOutput, RunControl};
use quipu_calc::table::dataset::ScannedInput;
use quipu_net::host::HostLoad;
use quipu_net::wire::{
    CHUNK_BYTES, CHUNKS_IN_FLIGHT, HeldShard, Hello, INLINE_BYTES_MAX, Lease, RunSources, SPARE_SLOTS, ShardInput,
    WorkerCommand, WorkerEvent,
};
use quipu_spec::access::Namespace;
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::ids::{Epoch, Generation, JobId, NodeId};
use quipu_spec::stage::Stage;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// The maximum bytes of a shard's input that a worker pulls into memory. A larger input is spilled.
const SHARD_INPUT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The number of progress periods after which an unacknowledged completion is sent again.
const PERIODS_UNANSWERED_MAX: u32 = 5;

/// The running time after which a shard counts as long, so that other namespaces may use the spare slots.
const LONG_SHARD: Duration = Duration::from_millis(250);

/// How long a drained worker waits for the master to confirm the drain.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(2);

/// The index of an executor. Indexes at or above the worker's slot count belong to spare slots; see [`SPARE_SLOTS`].
pub type Slot = usize;

#[derive(Clone, Debug)]
pub struct WorkerIdentity {
    pub node_id: NodeId,
    pub generation: Generation,
    /// A unique id for this start of the process.
    pub boot_id: Uuid,
    pub slots: u32,
    pub credits: u32,
    pub zone: String,
    /// The worker's weight in the weighted placement.
    pub weight: u32,
    pub tier: TierChoice,
}

/// When a worker drains by itself, for batch systems and autoscalers. The default is never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retirement {
    /// Drain after being idle for this long.
    pub idle: Option<Duration>,
    /// Drain at this time, even if busy.
    pub at: Option<Instant>,
}

#[derive(Debug)]
pub enum CoreEvent {
    Connected,
    Disconnected,
    Commanded(WorkerCommand),
    /// A master in this process shares its scan of an open job's table. The job's leases then name no input.
    ScanShared(JobId, ScannedInput),
    /// A slot's executor was started, or started again.
    ExecutorReady(Slot),
    AttemptFinished {
        slot: Slot,
        lease: Lease,
        busy_us: u64,
        /// The attempt's output, or the reason why it failed.
        result: Result<ProgramOutput, AttemptFailure>,
    },
    ProgressDue,
    /// A job may still need runs that this worker holds, so the worker does not count as idle.
    RunsNeeded,
    HostMeasured(HostLoad),
    /// The worker must finish its running attempts, return its queued leases, and leave the cluster.
    DrainRequested,
}

#[derive(Debug)]
pub(crate) enum CoreEffect {
    Send(WorkerEvent),
    Execute {
        slot: Slot,
        task: ShardTask,
    },
    /// Append a chunk to an input.
    Spill(Arc<SpilledInput>, Bytes),
    /// The drain is complete, so the worker must leave the cluster.
    Leave,
}

#[derive(Debug)]
struct Queued {
    task: ShardTask,
    /// The state of the input's transfer, while it is being pulled.
    transfer: Option<Transfer>,
}

#[derive(Debug)]
struct Transfer {
    len: u64,
    asked: u64,
    received: u64,
    /// The received bytes, unless they are spilled.
    bytes: BytesMut,
    /// Chunks that arrived out of order, because the master reads concurrently requested chunks in parallel.
    early: BTreeMap<u64, Bytes>,
}

#[derive(Debug)]
enum SlotState {
    /// The slot's executor is being started.
    Down,
    Idle,
    Running(RunningAttempt),
    /// The slot runs an attempt that is no longer wanted, and will stop soon.
    Abandoned {
        task_lease: Lease,
    },
}

#[derive(Debug)]
struct RunningAttempt {
    /// The attempt's current lease, as the master knows it. It changes when a new leader adopts the attempt.
    lease: Lease,
    /// The lease under which the attempt began, which the executor uses.
    task_lease: Lease,
    first_row: u64,
    rows: u64,
    control: Arc<RunControl>,
    run_bytes: Arc<RunByteCounter>,
    namespace: Namespace,
    since: Instant,
}

#[derive(Debug)]
pub(crate) struct WorkerCore {
    identity: WorkerIdentity,
    /// The maximum bytes of a payload that is sent inline with its completion.
    inline_bytes_max: usize,
    epoch: Option<Epoch>,
    store: Option<Uuid>,
    connected: bool,
    /// Whether the master has sent `Welcome` on this connection.
    welcomed: bool,
    /// Whether the last master that answered refused this worker, and so will accept none of its outputs.
    is_refused: bool,
    draining: bool,
    /// Whether the connected master has confirmed the drain. A message sent just before a link closes may not arrive,
    /// and a worker that leaves unannounced counts as lost.
    drain_is_known: bool,
    /// When the draining worker ran out of work.
    drained_at: Option<Instant>,
    left: bool,
    retirement: Retirement,
    /// When the worker was last busy, or started.
    busy_at: Option<Instant>,
    jobs: BTreeMap<JobId, Arc<OpenJob>>,
    queue: VecDeque<Queued>,
    slots: Vec<SlotState>,
    outputs: Outputs,
    lookups: lookups::LookupCache,
}

impl WorkerCore {
    /// Creates a worker that is not connected and whose executors are starting.
    ///
    /// If `embedded`, outputs stay in the process, so all are sent inline. `lookup_bytes_max` limits the total size of
    /// lookup files.
    pub(crate) fn new(identity: WorkerIdentity, retirement: Retirement, embedded: bool, lookup_bytes_max: u64) -> Self {
        let slots = (0..identity.slots + SPARE_SLOTS).map(|_| SlotState::Down).collect();
        let inline_bytes_max = if embedded { usize::MAX } else { INLINE_BYTES_MAX };
        Self {
            identity,
            inline_bytes_max,
            epoch: None,
            store: None,
            connected: false,
            welcomed: false,
            is_refused: false,
            draining: false,
            drain_is_known: false,
            drained_at: None,
            left: false,
            retirement,
            busy_at: None,
            jobs: BTreeMap::new(),
            queue: VecDeque::new(),
            slots,
            outputs: Outputs::default(),
            lookups: lookups::LookupCache::new(lookup_bytes_max, embedded),
        }
    }

    /// Handles an event. No other method changes the worker's state, and the effects depend only on that state, `now`
    /// and `event`.
    pub(crate) fn step(&mut self, now: Instant, event: CoreEvent, effects: &mut Vec<CoreEffect>) {
        match event {
            CoreEvent::Connected => {
                (self.connected, self.welcomed) = (true, false);
                effects.push(CoreEffect::Send(WorkerEvent::Joined(self.hello())));
            }
            CoreEvent::Disconnected => {
                (self.connected, self.welcomed) = (false, false);
                // Drop the queued shards, which the master leases to other workers. Running attempts continue, because
                // they may still complete first.
                self.queue.clear();
            }
            CoreEvent::Commanded(command) => self.handle_command(now, command, effects),
            CoreEvent::ScanShared(job, scan) => {
                if let Some(job) = self.jobs.get(&job) {
                    job.scan.get_or_init(|| scan);
                }
            }
            CoreEvent::ExecutorReady(slot) => {
                let before = std::mem::replace(&mut self.slots[slot], SlotState::Idle);
                if let SlotState::Running(RunningAttempt { lease, .. }) = before {
                    let reason = format!(
                        "the executor of slot {slot} died; if a row is the cause, find it with a smaller input"
                    );
                    self.send(WorkerEvent::ShardFailed { lease, reason, code: None }, effects);
                }
            }
            CoreEvent::AttemptFinished { slot, lease, busy_us, result } => {
                self.finish_attempt(slot, lease, busy_us, result, effects);
            }
            CoreEvent::ProgressDue => {
                self.report_progress(effects);
                self.retire(now, effects);
            }
            CoreEvent::HostMeasured(host) => {
                if self.welcomed {
                    self.send(WorkerEvent::HostReported(host), effects);
                }
            }
            CoreEvent::RunsNeeded => self.busy_at = Some(now),
            CoreEvent::DrainRequested => self.drain(effects),
        }
        self.fetch_lookups(effects);
        self.fill_slots(now, effects);
        let owes = self.connected && !self.is_refused && !self.outputs.is_empty();
        if self.draining && !self.left && self.busy_slots() == 0 && !owes && self.queue.is_empty() {
            let waited = now.saturating_duration_since(*self.drained_at.get_or_insert(now));
            if self.drain_is_known || !self.welcomed || waited >= FAREWELL_TIMEOUT {
                self.left = true;
                effects.push(CoreEffect::Leave);
            }
        }
    }

    /// Returns whether the worker has a shard: queued, running or not yet acknowledged.
    pub(crate) fn is_busy(&self) -> bool {
        self.busy_slots() > 0 || !self.queue.is_empty() || !self.outputs.is_empty()
    }

    fn running(&self) -> impl Iterator<Item = &RunningAttempt> {
        self.slots.iter().filter_map(|slot| match slot {
            SlotState::Running(running) => Some(running),
            _ => None,
        })
    }

    fn busy_slots(&self) -> usize {
        let is_busy = |slot: &&SlotState| matches!(slot, SlotState::Running(_) | SlotState::Abandoned { .. });
        self.slots.iter().filter(is_busy).count()
    }

    /// Returns the attempts to announce in `Hello`. Finished attempts come first, because they need no more work and
    /// the master adopts at most one attempt per credit.
    fn held(&self) -> Vec<HeldShard> {
        let running = self.running().filter(|running| !running.control.is_cancelled());
        let held = |running: &RunningAttempt| HeldShard {
            lease: running.lease,
            first_row: running.first_row,
            rows: running.rows,
        };
        self.outputs.held().chain(running.map(held)).collect()
    }

    fn hello(&self) -> Hello {
        Hello {
            node_id: self.identity.node_id.clone(),
            generation: self.identity.generation,
            boot_id: self.identity.boot_id,
            slots: self.identity.slots,
            credits: self.identity.credits,
            zone: self.identity.zone.clone(),
            weight: self.identity.weight,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: quipu_net::PROTOCOL_VERSION,
            numerics: quipu_calc::NUMERICS_VERSION,
            store: self.store,
            held: self.held(),
        }
    }

    fn send(&self, event: WorkerEvent, effects: &mut Vec<CoreEffect>) {
        if self.connected {
            effects.push(CoreEffect::Send(event));
        }
    }

    fn handle_command(&mut self, now: Instant, command: WorkerCommand, effects: &mut Vec<CoreEffect>) {
        match command {
            WorkerCommand::Welcome { epoch, store, .. } => self.welcome(epoch, store, effects),
            WorkerCommand::Refuse { reason } => {
                tracing::error!(error = reason, "the master refuses this worker");
                self.is_refused = true;
            }
            WorkerCommand::OpenJob { job, spec, limits, traceparent, is_recheck } => {
                let mut opened = OpenJob::new(job, spec, limits, self.identity.tier, traceparent);
                opened.is_recheck = is_recheck;
                self.jobs.insert(job, Arc::new(opened));
            }
            WorkerCommand::BeginPass { job, start } => {
                self.jobs.get(&job).into_iter().for_each(|job| job.begin_pass(&start));
            }
            WorkerCommand::WriteFiles { job, sink } => {
                if let Some(job) = self.jobs.get(&job) {
                    let (watch, enums) = Default::default();
                    job.sink.get_or_init(|| JobSink { dataset: *sink, watch, enums });
                }
            }
            WorkerCommand::CloseJob { job } => self.close_job(job, effects),
            WorkerCommand::LeaseShard { lease, first_row, rows, input, runs, deadline_ms, trace, proof } => {
                let deadline = deadline_ms.map(|ms| now + Duration::from_millis(ms));
                if let Some(Err(error)) = self.jobs.get(&lease.job).map(|job| self.lookups.check(&job.spec)) {
                    self.send(WorkerEvent::ShardAccepted(lease), effects);
                    let (reason, code) = (error.to_string(), Some(Code::WorkerMemory.into()));
                    return self.send(WorkerEvent::ShardFailed { lease, reason, code }, effects);
                }
                match self.accept(lease, first_row, rows, input, deadline) {
                    Ok((task, transfer)) => {
                        self.queue.push_back(Queued { task: ShardTask { runs, trace, proof, ..task }, transfer });
                        self.send(WorkerEvent::ShardAccepted(lease), effects);
                        self.pull(lease, effects);
                    }
                    Err(reason) => self.send(WorkerEvent::ShardRejected { lease, reason }, effects),
                }
            }
            WorkerCommand::AdoptShard { held, lease } => self.adopt(held, lease, effects),
            WorkerCommand::CancelAttempt { lease } => self.cancel(lease, effects),
            WorkerCommand::AcknowledgeShard { lease } => {
                self.outputs.remove(&lease);
            }
            WorkerCommand::FetchOutput { lease, offset } => {
                let bytes = self.outputs.get_mut(&lease).map_or_else(Bytes::new, |finished| {
                    finished.periods_unanswered = 0;
                    let from = usize::try_from(offset).unwrap_or(usize::MAX).min(finished.bytes.len());
                    finished.bytes.slice(from..finished.bytes.len().min(from + CHUNK_BYTES))
                });
                self.send(WorkerEvent::OutputDelivered { lease, offset, bytes }, effects);
            }
            WorkerCommand::DeliverInput { lease, offset, bytes } => self.take_input(lease, offset, bytes, effects),
            WorkerCommand::DeliverLookup { lease, offset, bytes } => self.take_lookup(lease, offset, &bytes, effects),
            WorkerCommand::DrainWorker if self.draining => self.drain_is_known = true,
            WorkerCommand::DrainWorker => self.drain(effects),
            // These commands are handled by the node and the agent, before they reach the state machine.
            WorkerCommand::DialLeader { .. } | WorkerCommand::Exchange(_) | WorkerCommand::ProbeStorage { .. } => {}
        }
    }

    fn welcome(&mut self, epoch: Epoch, store: Uuid, effects: &mut Vec<CoreEffect>) {
        if self.store != Some(store) {
            self.abandon_all();
        } else if self.epoch != Some(epoch) {
            self.queue.clear();
        }
        (self.epoch, self.store, self.welcomed, self.is_refused) = (Some(epoch), Some(store), true, false);
        if self.draining {
            self.drain_is_known = false;
            self.send(WorkerEvent::DrainStarted { returned: Vec::new() }, effects);
        }
        // Resend only the completions of this epoch. Older attempts must be adopted first, or the master would
        // acknowledge and discard their outputs.
        for (lease, finished) in self.outputs.iter_mut() {
            finished.periods_unanswered = 0;
            if lease.epoch == epoch {
                effects.push(CoreEffect::Send(finished.completed(*lease)));
            }
        }
    }

    /// Silently drops all jobs and attempts after a switch to another store, where the same ids may refer to different
    /// jobs.
    fn abandon_all(&mut self) {
        for slot in &mut self.slots {
            if let SlotState::Running(RunningAttempt { task_lease, control, .. }) = slot {
                control.cancel();
                *slot = SlotState::Abandoned { task_lease: *task_lease };
            }
        }
        self.queue.clear();
        self.outputs.retain(|_| false);
        self.jobs.clear();
    }

    /// Continues the attempt `held` under the new `lease`. A repeated command is answered again.
    fn adopt(&mut self, held: Lease, lease: Lease, effects: &mut Vec<CoreEffect>) {
        if self.epoch == Some(lease.epoch) {
            if let Some(mut finished) = self.outputs.remove(&held) {
                finished.periods_unanswered = 0;
                self.outputs.keep(lease, finished);
            }
            for slot in &mut self.slots {
                if let SlotState::Running(running) = slot
                    && running.lease == held
                    && !running.control.is_cancelled()
                {
                    running.lease = lease;
                }
            }
        }
        let answer = if let Some(finished) = self.outputs.get(&lease) {
            finished.completed(lease)
        } else if self.running().any(|running| running.lease == lease) {
            WorkerEvent::ShardAccepted(lease)
        } else {
            WorkerEvent::ShardRejected { lease, reason: "the attempt to adopt is no longer on this worker".into() }
        };
        self.send(answer, effects);
    }

    /// Accepts a lease, or returns the reason for rejecting it.
    fn accept(
        &self,
        lease: Lease,
        first_row: u64,
        rows: u64,
        input: ShardInput,
        deadline: Option<Instant>,
    ) -> Result<(ShardTask, Option<Transfer>), String> {
        if self.epoch != Some(lease.epoch) {
            return Err(format!("lease of epoch {} in epoch {:?}", lease.epoch, self.epoch.map(|epoch| epoch.0)));
        }
        if self.draining {
            return Err("the worker is draining".into());
        }
        if self.outputs.is_over_limit() {
            let limit = UNACKNOWLEDGED_BYTES_MAX;
            return Err(format!("outputs of {limit} bytes and more wait for the master's acknowledgement"));
        }
        let spare = self.slots[self.identity.slots as usize..].iter();
        let spare = spare.filter(|slot| !matches!(slot, SlotState::Down)).count();
        if self.queue.len() + self.busy_slots() >= self.identity.credits as usize + spare {
            return Err(format!("all {} credits are in use", self.identity.credits));
        }
        let Some(job) = self.jobs.get(&lease.job).cloned() else {
            return Err(format!("job {} is not open here", lease.job));
        };
        let (input, transfer) = match input {
            ShardInput::Generated => {
                (TaskInput::Here(job.scan.get().cloned().map_or(ProgramInput::Generated, ProgramInput::Scanned)), None)
            }
            ShardInput::Formulas(formulas) => (TaskInput::Here(ProgramInput::Formulas(formulas)), None),
            ShardInput::File(range) => (TaskInput::File(range), None),
            ShardInput::Unindexed(range) => (TaskInput::Unindexed(range), None),
            ShardInput::Groups(ranges) => (TaskInput::Groups(ranges), None),
            ShardInput::Pulled { len } => {
                let (input, bytes) = if len > SHARD_INPUT_BYTES_MAX {
                    let spilled = SpilledInput::new(job.spec.queue.namespace.clone(), lease.job.owner(), len);
                    (TaskInput::Spilled(Arc::new(spilled)), BytesMut::new())
                } else {
                    (TaskInput::Here(ProgramInput::Records(Bytes::new())), BytesMut::with_capacity(len as usize))
                };
                (input, Some(Transfer { len, asked: 0, received: 0, bytes, early: BTreeMap::new() }))
            }
        };
        // Keep all row errors when computing the arguments of window functions, because the job's regular shards report
        // them later.
        let keeps_errors = matches!(Stage::from_id(lease.job), Some(Stage::Window(..))) && !job.spec.fails_with(1);
        let control = RunControl::new(deadline).with_namespace(job.spec.queue.namespace.clone());
        let control =
            control.with_all_errors(keeps_errors).with_fixed_end(job.is_recheck && lease.job == lease.job.owner());
        let (control, runs) = (Arc::new(control), RunSources::default());
        Ok((
            ShardTask {
                lease,
                job,
                first_row,
                rows,
                input,
                runs,
                lookups: Vec::new(),
                trace: None,
                proof: None,
                control,
                run_bytes: Arc::default(),
            },
            transfer,
        ))
    }

    /// Requests chunks of a queued lease's input, up to the limit on chunks in flight.
    fn pull(&mut self, lease: Lease, effects: &mut Vec<CoreEffect>) {
        let connected = self.connected;
        let Some(transfer) = self.transfer_mut(lease) else { return };
        let in_flight_max = (CHUNKS_IN_FLIGHT * CHUNK_BYTES) as u64;
        while transfer.asked < transfer.len && transfer.asked < transfer.received + in_flight_max {
            if connected {
                effects.push(CoreEffect::Send(WorkerEvent::InputWanted { lease, offset: transfer.asked }));
            }
            transfer.asked += CHUNK_BYTES as u64;
        }
    }

    /// Gives queued shards their lookup tables, and requests the missing ones.
    fn fetch_lookups(&mut self, effects: &mut Vec<CoreEffect>) {
        self.lookups.retain_fetches(|lease| self.queue.iter().any(|queued| queued.task.lease == lease));
        let requests = self.lookups.supply_all(self.queue.iter_mut().map(|queued| &mut queued.task));
        effects.extend(requests.into_iter().map(CoreEffect::Send));
    }

    fn take_lookup(&mut self, lease: Lease, offset: u64, bytes: &[u8], effects: &mut Vec<CoreEffect>) {
        let Some(answer) = self.lookups.take(lease, offset, bytes) else { return };
        if matches!(answer, WorkerEvent::ShardFailed { .. }) {
            self.queue.retain(|queued| queued.task.lease != lease);
        }
        self.send(answer, effects);
    }

    fn transfer_mut(&mut self, lease: Lease) -> Option<&mut Transfer> {
        self.queue.iter_mut().find(|queued| queued.task.lease == lease)?.transfer.as_mut()
    }

    fn take_input(&mut self, lease: Lease, offset: u64, bytes: Bytes, effects: &mut Vec<CoreEffect>) {
        let Some(queued) = self.queue.iter_mut().find(|queued| queued.task.lease == lease) else { return };
        let Some(transfer) = &mut queued.transfer else { return };
        let expected = transfer.received;
        let is_asked_for = (expected..transfer.asked).contains(&offset) && transfer.early.len() < CHUNKS_IN_FLIGHT;
        if bytes.is_empty() || !is_asked_for || offset + bytes.len() as u64 > transfer.len {
            self.queue.retain(|queued| queued.task.lease != lease);
            let reason = format!("the input from byte {offset} on did not arrive (expected byte {expected})");
            self.send(WorkerEvent::ShardFailed { lease, reason, code: None }, effects);
            return;
        }
        transfer.early.insert(offset, bytes);
        while let Some(chunk) = transfer.early.remove(&transfer.received) {
            transfer.received += chunk.len() as u64;
            match &queued.task.input {
                TaskInput::Spilled(input) => effects.push(CoreEffect::Spill(Arc::clone(input), chunk)),
                _ => transfer.bytes.extend_from_slice(&chunk),
            }
        }
        // The executor reports why an input could not be spilled.
        let has_failed = matches!(&queued.task.input, TaskInput::Spilled(input) if input.has_failed());
        if transfer.received < transfer.len && !has_failed {
            self.pull(lease, effects);
        } else if let (Some(transfer), TaskInput::Here(input)) = (queued.transfer.take(), &mut queued.task.input) {
            *input = ProgramInput::Records(transfer.bytes.freeze());
        }
    }

    /// Stops an attempt in any state. Always answers, so that the master knows that the credit is free.
    fn cancel(&mut self, lease: Lease, effects: &mut Vec<CoreEffect>) {
        if let Some(running) = self.running().find(|running| running.lease == lease) {
            running.control.cancel();
            return;
        }
        self.queue.retain(|queued| queued.task.lease != lease);
        match self.outputs.get(&lease) {
            // The master was already sent a completion for this lease, so the cancellation needs no reply. The output
            // is kept until the master acknowledges that completion.
            Some(_) if self.epoch == Some(lease.epoch) => {}
            Some(finished) => self.send(finished.completed(lease), effects),
            None => self.send(WorkerEvent::ShardRejected { lease, reason: "cancelled".into() }, effects),
        }
    }

    fn close_job(&mut self, job: JobId, effects: &mut Vec<CoreEffect>) {
        self.jobs.remove(&job);
        self.outputs.retain(|lease| lease.job != job);
        let held: Vec<Lease> = self
            .queue
            .iter()
            .map(|queued| queued.task.lease)
            .chain(self.running().map(|running| running.lease))
            .filter(|lease| lease.job == job)
            .collect();
        for lease in held {
            self.cancel(lease, effects);
        }
    }

    fn finish_attempt(
        &mut self,
        slot: Slot,
        lease: Lease,
        busy_us: u64,
        result: Result<ProgramOutput, AttemptFailure>,
        effects: &mut Vec<CoreEffect>,
    ) {
        let (SlotState::Running(RunningAttempt { task_lease, .. }) | SlotState::Abandoned { task_lease }) =
            &self.slots[slot]
        else {
            return;
        };
        if *task_lease != lease {
            return;
        }
        let before = std::mem::replace(&mut self.slots[slot], SlotState::Idle);
        let SlotState::Running(RunningAttempt { lease, first_row, rows, control, run_bytes, .. }) = before else {
            return;
        };
        let cancelled = control.is_cancelled();
        match result {
            Ok(raw) => {
                let finished = Finished::new(first_row, rows, busy_us, raw, run_bytes.total(), self.inline_bytes_max);
                // The completion of an attempt from an older epoch is sent only after its adoption, unless it answers a
                // cancellation.
                if self.welcomed && (self.epoch == Some(lease.epoch) || cancelled) {
                    self.send(finished.completed(lease), effects);
                }
                self.outputs.keep(lease, finished);
            }
            Err(_) if cancelled => {
                self.send(WorkerEvent::ShardRejected { lease, reason: "cancelled".into() }, effects);
            }
            Err(AttemptFailure { lost: Some(source), .. }) => {
                self.send(WorkerEvent::RunLost { lease, source: *source }, effects);
            }
            Err(AttemptFailure { fault: Some(fault), .. }) => {
                self.send(WorkerEvent::StorageFailed { lease, fault: *fault }, effects);
            }
            Err(AttemptFailure { missing_files: Some(positions), reason, .. }) => {
                self.send(WorkerEvent::FilesLost { lease, positions, reason }, effects);
            }
            Err(AttemptFailure { reason, code, .. }) => {
                let code = code.map(Into::into);
                self.send(WorkerEvent::ShardFailed { lease, reason, code }, effects);
            }
        }
    }

    /// Renews all running and queued leases of this worker, and resends the completions whose acknowledgement is
    /// overdue.
    fn report_progress(&mut self, effects: &mut Vec<CoreEffect>) {
        for RunningAttempt { lease, control, .. } in self.running() {
            self.send(WorkerEvent::ShardProgressed { lease: *lease, rows_done: control.rows_done() }, effects);
        }
        for queued in &self.queue {
            self.send(WorkerEvent::ShardProgressed { lease: queued.task.lease, rows_done: 0 }, effects);
        }
        let welcomed = self.welcomed;
        // Also resend completions from an older epoch. Their adoption must have been lost by now, and the master's
        // acknowledgement frees their outputs.
        for (lease, finished) in self.outputs.iter_mut() {
            finished.periods_unanswered += 1;
            if welcomed && finished.periods_unanswered.is_multiple_of(PERIODS_UNANSWERED_MAX) {
                effects.push(CoreEffect::Send(finished.completed(*lease)));
            }
        }
    }

    fn drain(&mut self, effects: &mut Vec<CoreEffect>) {
        if !self.draining {
            self.draining = true;
            let returned = self.queue.drain(..).map(|queued| queued.task.lease).collect();
            self.send(WorkerEvent::DrainStarted { returned }, effects);
        }
    }

    /// Starts draining if the worker's lifetime or idle timeout has expired.
    fn retire(&mut self, now: Instant, effects: &mut Vec<CoreEffect>) {
        if self.draining {
            return;
        }
        if self.is_busy() {
            self.busy_at = Some(now);
        }
        let idle = now.saturating_duration_since(*self.busy_at.get_or_insert(now));
        let reason = match self.retirement {
            Retirement { at: Some(at), .. } if now >= at => "its lifetime is over (worker.lifetime_ms)",
            Retirement { idle: Some(most), .. } if idle >= most => "it has been idle (worker.idle_timeout_ms)",
            _ => return,
        };
        tracing::info!(node_id = %self.identity.node_id, reason, "draining");
        self.drain(effects);
    }

    /// Returns whether every regular slot is occupied by a long-running shard.
    fn is_held_up(&self, now: Instant) -> bool {
        self.slots[..self.identity.slots as usize].iter().all(|slot| match slot {
            SlotState::Down | SlotState::Idle => false,
            SlotState::Running(running) => now.saturating_duration_since(running.since) >= LONG_SHARD,
            SlotState::Abandoned { .. } => true,
        })
    }

    fn fill_slots(&mut self, now: Instant, effects: &mut Vec<CoreEffect>) {
        for slot in 0..self.slots.len() {
            if !matches!(self.slots[slot], SlotState::Idle) {
                continue;
            }
            let is_spare = slot >= self.identity.slots as usize;
            if is_spare && !self.is_held_up(now) {
                return;
            }
            let has_none = |queued: &Queued| {
                self.running().all(|running| running.namespace != queued.task.job.spec.queue.namespace)
            };
            let may_run = |queued: &Queued| {
                queued.transfer.is_none() && queued.task.has_lookups() && (!is_spare || has_none(queued))
            };
            let Some(next) = self.queue.iter().position(may_run) else { return };
            let Some(Queued { task, .. }) = self.queue.remove(next) else { return };
            let ShardTask { lease, first_row, rows, .. } = task;
            self.slots[slot] = SlotState::Running(RunningAttempt {
                lease,
                task_lease: lease,
                first_row,
                rows,
                control: Arc::clone(&task.control),
                run_bytes: Arc::clone(&task.run_bytes),
                namespace: task.job.spec.queue.namespace.clone(),
                since: now,
            });
            effects.push(CoreEffect::Execute { slot, task });
        }
    }
}

#[cfg(test)]
mod tests;
