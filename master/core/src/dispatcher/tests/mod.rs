//! Tests of a real dispatcher with scripted workers. This file is their harness.

mod completions;
mod failures;
mod groups;
mod housekeeping;
mod hung_storage;
mod interruptions;
mod queue;
mod restarts;
mod store;
mod submissions;
mod transfers;
mod verification;
mod warnings;
mod workers;

use super::{Context, DispatcherArgs, DispatcherHandle, DispatcherMessage, WorkerConnection};
use crate::service::MasterService;
use crate::tree::MasterTree;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quipu_api::service::{DataService, JobState, JobView, QueueService, ServiceError, SubmitRequest};
use quipu_master_eval::{EvalConfig, EvalEngine};
use quipu_master_input::uploads::Uploads;
use quipu_master_jobs::admission::Admission;
use quipu_master_jobs::entry::JobTable;
use quipu_master_jobs::opening::{JobOpener, ResultStorage};
use quipu_master_store::kv::Kv;
use quipu_master_store::reads::Reads as _;
use quipu_master_store::sequencer::Sequencer;
use quipu_master_store::{Layout, Opened};
use quipu_net::wire::{Hello, Lease, Payload, ShardInput, ShardOutput, WorkerCommand, WorkerEvent};
use quipu_node::config::LimitsConfig;
use quipu_node::files::SharedDirs;
use quipu_node::live::Live;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::ids::{Epoch, Generation, JobId, NodeId, Role, WorkerId};
use quipu_spec::job::{
    Axis, AxisValues, ColumnType, JobKind, JobSpec, TableColumn, TableFormat, TableInput, TableSchema,
};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

struct Sent(mpsc::UnboundedSender<WorkerCommand>);

impl WorkerConnection for Sent {
    fn send(&self, command: WorkerCommand) {
        // The test may have ended and no longer listen.
        let _ = self.0.send(command);
    }

    fn close(&self) {}
}

/// A scripted worker.
struct Worker {
    id: WorkerId,
    node: NodeId,
    dispatcher: DispatcherHandle,
    commands: mpsc::UnboundedReceiver<WorkerCommand>,
    earlier: VecDeque<WorkerCommand>,
}

impl Worker {
    /// Returns the next command, skipping `OpenJob` and `CloseJob`.
    async fn next(&mut self) -> WorkerCommand {
        if let Some(command) = self.earlier.pop_front() {
            return command;
        }
        loop {
            match self.commands.recv().await.expect("a command") {
                WorkerCommand::OpenJob { .. } | WorkerCommand::CloseJob { .. } => {}
                command => return command,
            }
        }
    }

    /// Accepts the next lease, and returns it with its first row, row count and input.
    async fn leased(&mut self) -> (Lease, u64, u64, ShardInput) {
        match self.next().await {
            WorkerCommand::LeaseShard { lease, first_row, rows, input, .. } => {
                self.send(WorkerEvent::ShardAccepted(lease));
                (lease, first_row, rows, input)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the lease of the next cancelled attempt.
    async fn cancelled(&mut self) -> Lease {
        match self.next().await {
            WorkerCommand::CancelAttempt { lease } => lease,
            other => panic!("{other:?}"),
        }
    }

    /// Waits until a completion is acknowledged, which may be after the next lease.
    async fn acknowledged(&mut self, lease: Lease) {
        loop {
            match self.commands.recv().await.expect("a command") {
                WorkerCommand::AcknowledgeShard { lease: done } if done == lease => return,
                WorkerCommand::OpenJob { .. } | WorkerCommand::CloseJob { .. } => {}
                command => self.earlier.push_back(command),
            }
        }
    }

    fn send(&self, event: WorkerEvent) {
        self.dispatcher.handle_worker_event(self.id, event);
    }

    fn complete(&self, lease: Lease, rows: u64, errors: Vec<RowError>, payload: Payload) {
        let (tier, failed) = (EvalTier::Jit, errors.len() as u64);
        let output = ShardOutput { tier, rows, rows_left: 0, failed, errors, payload, run_bytes: Default::default() };
        self.send(WorkerEvent::ShardCompleted { lease, busy_us: 1_000, output });
    }
}

/// A test master without network listeners.
pub(super) struct Bench {
    args: DispatcherArgs,
    tree: MasterTree,
    master: MasterService,
    opener: JobOpener,
    dir: tempfile::TempDir,
}

impl Bench {
    /// Starts a master with a store in a temporary directory, whose tables are wrapped by `through`.
    pub(super) async fn start(jobs_active_max: usize, through: impl FnOnce(Arc<dyn Kv>) -> Arc<dyn Kv>) -> Self {
        Self::start_with(jobs_active_max, through, |sequencer| sequencer).await
    }

    /// Like [`Self::start`], with the store's sequencer wrapped by `ordered`.
    async fn start_with(
        jobs_active_max: usize,
        through: impl FnOnce(Arc<dyn Kv>) -> Arc<dyn Kv>,
        ordered: impl FnOnce(Box<dyn Sequencer>) -> Box<dyn Sequencer>,
    ) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let jobs = Arc::new(JobTable::new(u64::MAX, false));
        let table = Arc::clone(&jobs);
        let opened = Opened::on_disk(dir.path()).expect("opens").through(through);
        let store = opened.start(Arc::new(move |changes| table.apply(changes))).expect("starts").through(ordered);
        let layout = Layout::new(dir.path());
        let admission = Admission::new(&LimitsConfig::default(), &Default::default(), SharedDirs::Below(Vec::new()));
        let opener = JobOpener {
            store: Arc::new(store),
            admission: Live::new(admission),
            uploads: Some(Arc::new(Uploads::open(layout.uploads(), 1 << 30, Arc::default()).expect("uploads"))),
            results: ResultStorage::Disk { dir: layout.results(), job_bytes_max: 1 << 30 },
            ledger: Arc::default(),
            sign: None,
        };
        let args = DispatcherArgs {
            tunables: Live::default(),
            formula_limits: Default::default(),
            jobs: Arc::clone(&jobs),
            nodes: Arc::default(),
            opener: opener.clone(),
            jobs_active_max,
            jobs_kept_max: 10_000,
            catch_up_max: 0,
            disk_wait: Duration::from_secs(3600),
            shared_files: false,
            metrics: Default::default(),
        };
        let nodes = Arc::clone(&args.nodes);
        let tree = MasterTree::start(args.clone()).await.expect("starts");
        let service = MasterService {
            scaler: crate::scaling::Autoscaler::new(Default::default(), &jobs, &nodes),
            dispatcher: tree.dispatcher(),
            jobs,
            nodes,
            opener: opener.clone(),
            tokens: Arc::default(),
            joined: None,
            masters: None,
            eval: EvalEngine::new(EvalConfig::default()),
        };
        Self { args, tree, master: service, opener, dir }
    }

    /// Returns a context in which to test one part of the dispatcher alone.
    pub(super) fn context(&self) -> Context {
        Context { args: self.args.clone(), myself: self.dispatcher().cell().into(), epoch: Epoch(1) }
    }

    fn dispatcher(&self) -> DispatcherHandle {
        self.tree.dispatcher().borrow().clone().expect("a dispatcher")
    }

    fn jobs(&self) -> &JobTable {
        &self.master.jobs
    }

    async fn submit(&self, spec: JobSpec) -> JobId {
        self.accepted(spec).await.id
    }

    async fn accepted(&self, spec: JobSpec) -> JobView {
        self.master
            .submit(SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None })
            .await
            .expect("accepted")
    }

    /// Returns a job's error from its record, which is written shortly before clients see the error.
    fn recorded_error(&self, job: JobId) -> ServiceError {
        let record = self.opener.store.job(job).expect("reads").expect("the job exists");
        record.error.expect("an error").into()
    }

    /// Submits a job over an uploaded table, which workers pull. Returns the job and the path of the upload.
    async fn submit_table(&self, table: &'static [u8]) -> (JobId, PathBuf) {
        let bytes = stream::iter([Ok(Bytes::from_static(table))]).boxed();
        let digest = self.master.upload(&Namespace::default(), bytes).await.expect("taken").digest;
        let column = TableColumn::new("x", "x", ColumnType::Int);
        let schema = TableSchema { format: TableFormat::Csv, delimiter: b',', columns: vec![column], arrow: None };
        let path = Layout::new(self.dir.path()).uploads().join(&digest);
        let input = TableInput::Uploaded { digest };
        let (formula, name) = ("x + 1".into(), "y".into());
        let job = self.submit(spec(JobKind::Map { formula, condition: None, name, schema, input })).await;
        (job, path)
    }

    /// Connects a worker with one executor and `credits` credits, and waits for its welcome.
    async fn join(&self, id: u64, credits: u32) -> Worker {
        let mut worker = self.connect(id, credits, NodeId::random(Role::Worker));
        assert!(matches!(worker.next().await, WorkerCommand::Welcome { .. }));
        worker
    }

    /// Connects a worker and sends its `Hello`.
    fn connect(&self, id: u64, credits: u32, node_id: NodeId) -> Worker {
        let (sender, commands) = mpsc::unbounded_channel();
        let (node, earlier) = (node_id.clone(), VecDeque::new());
        let worker = Worker { id: WorkerId(id), node, dispatcher: self.dispatcher(), commands, earlier };
        worker.dispatcher.worker_connected(worker.id, Arc::new(Sent(sender)));
        worker.send(WorkerEvent::Joined(Hello {
            node_id,
            generation: Generation(1),
            boot_id: uuid::Uuid::new_v4(),
            slots: 1,
            credits,
            zone: "test".into(),
            weight: 1,
            version: "test".into(),
            protocol: quipu_net::PROTOCOL_VERSION,
            numerics: quipu_calc::NUMERICS_VERSION,
            store: None,
            held: Vec::new(),
        }));
        worker
    }

    /// Blocks the dispatcher in a message handler until the returned sender is dropped.
    fn hold(&self) -> oneshot::Sender<()> {
        let (release, gate) = oneshot::channel();
        self.dispatcher().send(DispatcherMessage::Hold(gate));
        release
    }

    /// Waits until the dispatcher has handled all earlier messages.
    async fn settle(&self) {
        let unknown_node = NodeId::random(Role::Worker);
        self.dispatcher().drain(unknown_node).await.expect_err("the node is unknown");
    }

    /// Waits until a job's state in the job table satisfies `is_reached`.
    async fn until(&self, job: JobId, is_reached: impl Fn(JobState) -> bool) {
        loop {
            let notifier = self.jobs().notifier(job);
            let notified = notifier.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if self.jobs().index(|index| index.state(job)).is_some_and(&is_reached) {
                return;
            }
            notified.await;
        }
    }
}

fn spec(kind: JobKind) -> JobSpec {
    JobSpec::new(kind)
}

fn sweep(rows: i64) -> JobSpec {
    let values = AxisValues::IntRange { start: 0, stop: rows, step: 1 };
    let axes = vec![Axis { name: "x".into(), values }];
    spec(JobKind::Sweep { formula: "x % 7".into(), name: "result".into(), axes })
}

fn ready(bytes: &[u8]) -> Payload {
    Payload::Ready { len: bytes.len() as u64, digest: *blake3::hash(bytes).as_bytes() }
}

async fn results_of(bench: &Bench, job: JobId) -> Vec<u8> {
    let results = bench.master.results(job).await.expect("results");
    results.map(|chunk| chunk.expect("bytes")).collect::<Vec<Bytes>>().await.concat()
}

/// Starts a worker that runs the shards of jobs with this spec, a block at a time, until the handle is dropped.
async fn work_on(bench: &Bench, spec: &JobSpec) -> AbortOnDropHandle<()> {
    work_with_pause(bench, spec, u64::MAX, Arc::default()).await
}

/// Like [`work_on`], but the block at `paused_row` waits until `resume` is notified.
async fn work_with_pause(bench: &Bench, spec: &JobSpec, paused_row: u64, resume: Arc<Notify>) -> AbortOnDropHandle<()> {
    use quipu_calc::program::{JobProgram, ProgramInput};
    let program = JobProgram::compile(spec, &Default::default(), Default::default()).expect("a job");
    let memory = quipu_calc::memory::RunMemory::new(quipu_calc::budget::ByteBudget::new("test", u64::MAX));
    let mut worker = bench.join(1, 1).await;
    AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(command) = worker.commands.recv().await {
            let WorkerCommand::LeaseShard { lease, first_row, rows, .. } = command else { continue };
            let block = first_row..first_row + BLOCK_ROWS;
            let partial = program.run(block, &ProgramInput::Generated, &Arc::default(), &memory).expect("runs").bytes;
            let (tier, rows_left, payload) = (EvalTier::Jit, rows - BLOCK_ROWS, Payload::Inline(partial));
            let output = ShardOutput {
                tier,
                rows: BLOCK_ROWS,
                rows_left,
                failed: 0,
                errors: Vec::new(),
                payload,
                run_bytes: Default::default(),
            };
            worker.send(WorkerEvent::ShardAccepted(lease));
            if first_row == paused_row {
                resume.notified().await;
            }
            worker.send(WorkerEvent::ShardCompleted { lease, busy_us: 1_000, output });
        }
    }))
}
