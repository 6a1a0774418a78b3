//! A worker connection that accepts every lease, and holds it until the test reports an outcome.

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{JobProgram, ProgramInput};
use quipu_master_core::dispatcher::{DispatcherHandle, WorkerConnection};
use quipu_net::wire::{Hello, Lease, Payload, ShardInput, ShardOutput, WorkerCommand, WorkerEvent};
use quipu_spec::error::Code;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::ids::{Generation, JobId, NodeId, WorkerId};
use quipu_spec::job::JobSpec;
use quipu_spec::scheduling::HostLoad;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const CONNECTION: WorkerId = WorkerId(1);
/// More shards than a test holds at once.
const SLOTS: u32 = 32;

pub(crate) struct HeldLease {
    lease: Lease,
    first_row: u64,
    rows: u64,
    input: ShardInput,
}

pub(crate) struct ScriptedWorker {
    dispatcher: DispatcherHandle,
    held: Mutex<Vec<HeldLease>>,
    is_draining: AtomicBool,
}

impl ScriptedWorker {
    /// Connects to `dispatcher` as the node `worker-1`.
    pub(crate) fn join(dispatcher: DispatcherHandle) -> Arc<Self> {
        let worker = Arc::new(Self { dispatcher, held: Mutex::default(), is_draining: AtomicBool::new(false) });
        worker.dispatcher.worker_connected(CONNECTION, worker.clone());
        worker.say(WorkerEvent::Joined(Hello {
            node_id: NodeId::try_from("worker-1".to_owned()).expect("a node id"),
            generation: Generation(1),
            boot_id: uuid::Uuid::new_v4(),
            slots: SLOTS,
            credits: SLOTS,
            zone: "test".into(),
            weight: 1,
            version: env!("CARGO_PKG_VERSION").into(),
            protocol: quipu_net::PROTOCOL_VERSION,
            numerics: quipu_calc::NUMERICS_VERSION,
            store: None,
            held: Vec::new(),
        }));
        let load = HostLoad { cpu_pressure: 12, memory_pressure: 0, memory_available_bytes: Some(1 << 30) };
        worker.say(WorkerEvent::HostReported(load));
        worker
    }

    /// Removes and returns the lease of the shard of `job` that begins at `first_row`, if it has arrived.
    pub(crate) fn take(&self, job: JobId, first_row: u64) -> Option<HeldLease> {
        let mut held = self.held.lock();
        let index = held.iter().position(|shard| shard.lease.job == job && shard.first_row == first_row)?;
        Some(held.remove(index))
    }

    /// Evaluates a shard of generated rows or of formulas, and completes it.
    pub(crate) fn run(&self, shard: HeldLease, spec: &JobSpec) {
        let program = JobProgram::compile(spec, &Default::default(), Default::default()).expect("a valid job");
        let input = match shard.input {
            ShardInput::Formulas(formulas) => ProgramInput::Formulas(formulas),
            ShardInput::Generated => ProgramInput::Generated,
            other => panic!("the scripted worker reads no tables: {other:?}"),
        };
        let memory = RunMemory::new(ByteBudget::new("test", u64::MAX));
        let range = shard.first_row..shard.first_row + shard.rows;
        let done = program.run(range, &input, &Arc::default(), &memory).expect("the shard runs");
        let output = ShardOutput {
            tier: done.tier,
            rows: done.rows,
            rows_left: done.rows_left,
            failed: done.failed,
            errors: done.errors,
            payload: Payload::Inline(done.bytes),
            run_bytes: Default::default(),
        };
        self.say(WorkerEvent::ShardCompleted { lease: shard.lease, busy_us: 1_000, output });
    }

    /// Completes the first row of a shard with `bytes`. The master leases the other rows again.
    pub(crate) fn complete_row(&self, shard: &HeldLease, bytes: Bytes) {
        let output = ShardOutput {
            tier: EvalTier::Jit,
            rows: 1,
            rows_left: shard.rows - 1,
            failed: 0,
            errors: Vec::new(),
            payload: Payload::Inline(bytes),
            run_bytes: Default::default(),
        };
        self.say(WorkerEvent::ShardCompleted { lease: shard.lease, busy_us: 1_000, output });
    }

    /// Reports an error that fails the shard's job.
    pub(crate) fn fail(&self, shard: &HeldLease, code: Code) {
        let reason = format!("{code} happened");
        self.say(WorkerEvent::ShardFailed { lease: shard.lease, reason, code: Some(code.into()) });
    }

    fn say(&self, event: WorkerEvent) {
        self.dispatcher.handle_worker_event(CONNECTION, event);
    }
}

impl WorkerConnection for ScriptedWorker {
    fn send(&self, command: WorkerCommand) {
        match command {
            WorkerCommand::LeaseShard { lease, first_row, rows, input, .. } => {
                self.say(WorkerEvent::ShardAccepted(lease));
                self.held.lock().push(HeldLease { lease, first_row, rows, input });
            }
            WorkerCommand::CancelAttempt { lease } => {
                self.held.lock().retain(|shard| shard.lease != lease);
                self.say(WorkerEvent::ShardRejected { lease, reason: "cancelled".into() });
            }
            // The master answers `DrainStarted` with this command again.
            WorkerCommand::DrainWorker if !self.is_draining.swap(true, Ordering::Relaxed) => {
                self.say(WorkerEvent::DrainStarted { returned: Vec::new() });
            }
            _ => {}
        }
    }

    fn close(&self) {}
}
