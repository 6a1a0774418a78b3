//! Tests of a real dispatcher with scripted workers.

use super::{DispatcherArgs, DispatcherHandle, DispatcherMessage, WorkerConnection};
use crate::jobs::admission::Admission;
use crate::jobs::entry::JobTable;
use crate::jobs::opening::{JobOpener, ResultStorage};
use crate::service::MasterService;
use crate::tree::MasterTree;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quipu_api::detail::StateCounts;
use quipu_api::selection::{JobChange, JobSelection, JobSelector};
use quipu_api::service::{
    Code, DataService, ErrorKind, JobQuery, JobState, JobView, NodeState, QueueService, ScheduleService, ServiceError,
    StatusService, SubmitRequest,
};
use quipu_api::statement::{DifferingRows, SignedStatement, Statement};
use quipu_calc::reduce::{JobReducers, ReducerSet};
use quipu_master_access::webhook_hosts::WebhookHosts;
use quipu_master_eval::library::LibraryTable;
use quipu_master_eval::{EvalConfig, EvalEngine};
use quipu_master_input::uploads::Uploads;
use quipu_master_results::log::StoredRows;
use quipu_master_store::command::{Command, CommandOutcome, Completion};
use quipu_master_store::kv::{Each, Kv, Writes};
use quipu_master_store::memory::HeldKind;
use quipu_master_store::reads::Reads as _;
use quipu_master_store::record::{FunctionRecord, OutputRecord, PlaceRecord, Table};
use quipu_master_store::sequencer::{Decided, Sequencer};
use quipu_master_store::{Layout, Opened, StoreError};
use quipu_net::wire::{
    CHUNK_BYTES, ExchangeCommand, ExchangeEvent, Hello, Lease, Payload, RunAnswer, RunPart, ShardInput, ShardOutput,
    WorkerCommand, WorkerEvent,
};
use quipu_node::config::LimitsConfig;
use quipu_node::files::SharedFolders;
use quipu_node::live::Live;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::ids::{Generation, JobId, NodeId, Role, ScheduleId, ShardId, WorkerId};
use quipu_spec::job::{
    Axis, AxisValues, ColumnType, Dependency, JobKind, JobSpec, OnError, Reduction, RowFormat, TableColumn,
    TableFormat, TableInput, TableSchema,
};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::ThreadId;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

struct Sent(mpsc::UnboundedSender<WorkerCommand>);

impl WorkerConnection for Sent {
    fn send(&self, command: WorkerCommand) {
        // The test may have ended and no longer listen.
        let _ = self.0.send(command);
    }

    fn close(&self) {}
}

/// A worker that its test scripts.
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
                self.say(WorkerEvent::ShardAccepted(lease));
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

    fn say(&self, event: WorkerEvent) {
        self.dispatcher.worker_said(self.id, event);
    }

    fn complete(&self, lease: Lease, rows: u64, errors: Vec<RowError>, payload: Payload) {
        let (tier, failed) = (EvalTier::Jit, errors.len() as u64);
        let output = ShardOutput { tier, rows, rows_left: 0, failed, errors, payload, run_bytes: Default::default() };
        self.say(WorkerEvent::ShardCompleted { lease, busy_us: 1_000, output });
    }
}

/// A master without a link.
struct Bench {
    tree: MasterTree,
    master: MasterService,
    opener: JobOpener,
    folder: tempfile::TempDir,
}

impl Bench {
    /// Starts a master with a store in a temporary directory, whose tables are wrapped by `through`.
    async fn start(jobs_active_max: usize, through: impl FnOnce(Arc<dyn Kv>) -> Arc<dyn Kv>) -> Self {
        Self::start_with(jobs_active_max, through, |sequencer| sequencer).await
    }

    /// Like [`Self::start`], with the store's sequencer wrapped by `ordered`.
    async fn start_with(
        jobs_active_max: usize,
        through: impl FnOnce(Arc<dyn Kv>) -> Arc<dyn Kv>,
        ordered: impl FnOnce(Box<dyn Sequencer>) -> Box<dyn Sequencer>,
    ) -> Self {
        let folder = tempfile::tempdir().expect("folder");
        let jobs = Arc::new(JobTable::new(u64::MAX, false));
        let table = Arc::clone(&jobs);
        let opened = Opened::on_disk(folder.path()).expect("opens").through(through);
        let store = opened.start(Arc::new(move |changes| table.apply(changes))).expect("starts").through(ordered);
        let layout = Layout::new(folder.path());
        let admission = Admission::new(&LimitsConfig::default(), &Default::default(), SharedFolders::Below(Vec::new()));
        let opener = JobOpener {
            store: Arc::new(store),
            admission: Live::new(admission),
            uploads: Some(Arc::new(Uploads::open(layout.uploads(), 1 << 30, Arc::default()).expect("uploads"))),
            results: ResultStorage::Disk { folder: layout.results(), job_bytes_max: 1 << 30 },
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
            jobs_kept_max: 1_000,
            catch_up_max: 0,
            disk_wait: Duration::from_secs(3600),
            shared_files: false,
            metrics: Default::default(),
        };
        let nodes = Arc::clone(&args.nodes);
        let tree = MasterTree::start(args).await.expect("starts");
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
        Self { tree, master: service, opener, folder }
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
        let record = self.opener.store.job(job).expect("reads").expect("there");
        record.error.expect("an error").into()
    }

    /// Submits a job over an uploaded table, which workers pull. Returns the job and the path of the upload.
    async fn submit_table(&self, table: &'static [u8]) -> (JobId, PathBuf) {
        let bytes = stream::iter([Ok(Bytes::from_static(table))]).boxed();
        let digest = self.master.upload(&Namespace::default(), bytes).await.expect("taken").digest;
        let column = TableColumn::new("x", "x", ColumnType::Int);
        let schema = TableSchema { format: TableFormat::Csv, delimiter: b',', columns: vec![column], arrow: None };
        let path = Layout::new(self.folder.path()).uploads().join(&digest);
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
        worker.say(WorkerEvent::Joined(Hello {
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
        self.dispatcher().tell(DispatcherMessage::Hold(gate));
        release
    }

    /// Waits until the dispatcher has handled all earlier messages.
    async fn settle(&self) {
        let nobody = NodeId::random(Role::Worker);
        self.dispatcher().drain(nobody).await.expect_err("nobody is there");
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

#[tokio::test]
async fn relay_serves_only_leased_job() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut workers = Vec::new();
    for (id, namespace) in [(1, "a"), (2, "b")] {
        let mut spec = sweep(10);
        spec.queue.namespace = namespace.parse().expect("a namespace");
        let mut worker = bench.join(id, 1).await;
        bench.submit(spec).await;
        workers.push((worker.leased().await.0, worker));
    }
    let [(own, reader), (foreign, holder)] = &mut workers[..] else { unreachable!() };
    let run = quipu_spec::stage::StageRun { first_row: 0, index_offset: 0, bytes: 1, checksum: 0 };
    for (request, lease) in [(1, Lease { job: foreign.job, ..*own }), (2, *own)] {
        let (holder, part) = (holder.node.clone(), RunPart { run, offset: 0, len: 1 });
        reader.say(WorkerEvent::Exchange(ExchangeEvent::RunWanted { lease, request, holder, part }));
    }
    let WorkerCommand::Exchange(answer) = reader.next().await else { panic!("no answer") };
    assert_eq!(answer, ExchangeCommand::DeliverRun { request: 1, answer: RunAnswer::Refused });
    let WorkerCommand::Exchange(ExchangeCommand::ReadRun { namespace, job, .. }) = holder.next().await else {
        panic!("not relayed")
    };
    assert_eq!((namespace.as_str(), job), ("a", own.job));
    bench.tree.stop().await;
}

#[tokio::test]
async fn final_view_counts_last_shard() {
    let bench = Bench::start(10, |kv| kv).await;
    let job = bench.submit(sweep(1)).await;
    let mut worker = bench.join(1, 1).await;
    let (lease, _, rows, _) = worker.leased().await;
    let mut views = bench.jobs().get(job).expect("it is served").subscribe();
    worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
    let view = views.wait_for(|view| view.state.is_final()).await.expect("it ends").clone();
    assert_eq!((view.state, view.shards.done), (JobState::Succeeded, 1));
}

#[tokio::test]
async fn transfers_bypass_busy_dispatcher() {
    let bench = Bench::start(10, |kv| kv).await;
    let (job, _) = bench.submit_table(b"x\n1\n2\n3\n").await;
    let mut worker = bench.join(1, 1).await;
    let (lease, _, rows, input) = worker.leased().await;
    let ShardInput::Pulled { len } = input else { panic!("{input:?}") };
    assert_eq!((lease.job, rows, len), (job, 3, 6));
    let held = bench.hold();
    worker.say(WorkerEvent::InputWanted { lease, offset: 0 });
    match worker.next().await {
        WorkerCommand::DeliverInput { bytes, .. } => assert_eq!(bytes, &b"1\n2\n3\n"[..]),
        other => panic!("{other:?}"),
    }
    drop(held);

    let output = vec![b'7'; CHUNK_BYTES * 3];
    worker.complete(lease, rows, Vec::new(), ready(&output));
    let fetched = |command| match command {
        WorkerCommand::FetchOutput { offset, .. } => offset as usize,
        other => panic!("{other:?}"),
    };
    let mut asked = vec![fetched(worker.next().await), fetched(worker.next().await)];
    let held = bench.hold();
    for number in 0..3 {
        let offset = asked[number];
        let bytes = Bytes::copy_from_slice(&output[offset..offset + CHUNK_BYTES]);
        worker.say(WorkerEvent::OutputDelivered { lease, offset: offset as u64, bytes });
        if number == 0 {
            asked.push(fetched(worker.next().await));
        }
    }
    drop(held);
    worker.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    let results = bench.master.results(job).await.expect("results");
    let results: Vec<Bytes> = results.map(|piece| piece.expect("bytes")).collect().await;
    assert!(results.concat().ends_with(&output), "the output is among the results");
    bench.tree.stop().await;
}

#[tokio::test]
async fn next_pass_ignores_stale_partial() {
    use quipu_calc::program::{JobProgram, ProgramInput};
    let spec = JobSpec { reductions: vec![Reduction::AutoHistogram { bins: 2 }], ..sweep(7) };
    let compile = || JobProgram::compile(&spec, &Default::default(), Default::default()).expect("a job");
    let memory = quipu_calc::memory::RunMemory::new(quipu_calc::budget::ByteBudget::new("test", u64::MAX));
    let partial = |program: JobProgram| {
        Payload::Inline(program.run(0..7, &ProgramInput::Generated, &Arc::default(), &memory).expect("runs").bytes)
    };
    let bench = Bench::start(10, |kv| kv).await;
    let job = bench.submit(spec.clone()).await;
    let mut worker = bench.join(1, 1).await;
    let (first, ..) = worker.leased().await;
    worker.complete(first, 7, Vec::new(), partial(compile()));
    worker.acknowledged(first).await;
    let WorkerCommand::BeginPass { start, .. } = worker.next().await else { panic!("no second pass") };
    let (stale, ..) = worker.leased().await;
    worker.complete(stale, 7, Vec::new(), partial(compile()));
    worker.acknowledged(stale).await;
    let (second, ..) = worker.leased().await;
    let entry = bench.jobs().get(job).expect("served");
    worker.complete(second, 7, Vec::new(), partial(compile().in_pass(&start).expect("a pass")));
    let held = bench.hold();
    // Wait until a new master would find the second pass in the store.
    while bench.opener.recorded(job, &entry.admitted).expect("reads").start.as_ref() != Some(&start) {
        tokio::task::yield_now().await;
    }
    drop(held);
    let result = String::from_utf8(results_of(&bench, job).await).expect("text");
    assert!(result.contains(r#""rows":7,"#) && result.contains(r#""edges":[0.0,3.0,6.0],"counts":[3,4]"#), "{result}");
    bench.tree.stop().await;
}

async fn results_of(bench: &Bench, job: JobId) -> Vec<u8> {
    let results = bench.master.results(job).await.expect("results");
    results.map(|piece| piece.expect("bytes")).collect::<Vec<Bytes>>().await.concat()
}

#[tokio::test]
async fn later_verification_names_faulty_worker() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = sweep(10);
    spec.queue.notify = Some("https://a.example/".into());
    let admission = (*bench.opener.admission.get()).clone();
    let webhooks = Arc::new(WebhookHosts::new(&["a.example".into()]));
    bench.opener.admission.set(Admission { webhooks, ..admission.clone() });
    let job = bench.submit(spec).await;
    // A verification job sends no notification, so the webhook's host need not be allowed any more.
    bench.opener.admission.set(admission);
    let (mut liar, lie) = (bench.join(1, 1).await, &b"3\n"[..]);
    let (lease, _, rows, _) = liar.leased().await;
    liar.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(lie)));
    liar.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    let mut other = bench.join(2, 1).await;
    for (bytes, differ) in [(&b"1\n"[..], 1), (lie, 0)] {
        let again = bench.master.verify(job, None, None).await.expect("accepted").id;
        let (lease, first_row, rows, _) = other.leased().await;
        assert_eq!((lease.job, first_row, rows), (again, 0, 10));
        other.complete(lease, rows, Vec::new(), ready(bytes));
        other.acknowledged(lease).await;
        bench.until(again, |state| state == JobState::Succeeded).await;
        let signed: SignedStatement = serde_json::from_slice(&results_of(&bench, again).await).expect("a statement");
        let Statement { job: of, result, verified, .. } = signed.statement;
        let whole = blake3::hash(&results_of(&bench, job).await);
        assert_eq!((of, result), (job, whole.to_hex().to_string()));
        assert_eq!((verified.shards, verified.shards_total, verified.differ), (1, 1, differ));
        let (made_by, again_by) = (Some(liar.node.clone()), Some(other.node.clone()));
        let differing = DifferingRows { first_row: 0, rows: 10, made_by, again_by };
        assert_eq!(verified.differing, vec![differing; differ as usize]);
    }
    let view = bench.master.job(job).await.expect("the job");
    assert_eq!((view.shards.verified, view.shards.verified_alone), (1, 0), "it is kept with the job");
    bench.tree.stop().await;
}

#[tokio::test]
async fn disputed_job_names_wrong_worker() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = sweep(10);
    spec.queue.verify_permille = 1_000;
    let job = bench.submit(spec).await;
    let mut workers = Vec::new();
    for id in 1..=3 {
        workers.push(bench.join(id, 1).await);
    }
    for (worker, bytes) in workers.iter_mut().zip([&b"1\n"[..], b"3\n", b"1\n"]) {
        let (lease, _, rows, _) = worker.leased().await;
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(bytes)));
        worker.acknowledged(lease).await;
    }
    bench.until(job, |state| state == JobState::Failed).await;
    let error = bench.recorded_error(job);
    assert_eq!(error.code, "results_differ");
    assert!(error.message.ends_with(&format!("worker {} is wrong", workers[1].node)), "{error:?}");
    bench.tree.stop().await;
}

/// A FIFO that replaces a table's file, and blocks its readers until it is dropped.
struct Gate(PathBuf);

impl Gate {
    fn shut(path: PathBuf) -> Self {
        std::fs::remove_file(&path).expect("a file");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        Self(path)
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        // Opening a FIFO for both reading and writing never blocks, and unblocks its readers while it stays open.
        std::mem::forget(std::fs::File::options().read(true).write(true).open(&self.0));
    }
}

#[tokio::test]
async fn blocked_table_does_not_delay_other_jobs() {
    let bench = Bench::start(10, |kv| kv).await;
    let (_, table) = bench.submit_table(b"x\n1\n2\n3\n").await;
    let mut worker = bench.join(1, 2).await;
    let (slow, ..) = worker.leased().await;
    let gate = Gate::shut(table);
    worker.say(WorkerEvent::InputWanted { lease: slow, offset: 0 });
    let quick = bench.submit(sweep(10)).await;
    for shard in 0..3 {
        let (lease, _, rows, _) = worker.leased().await;
        assert_ne!(lease.job, slow.job);
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
        worker.acknowledged(lease).await;
        if shard == 0 {
            bench.until(quick, |state| state == JobState::Succeeded).await;
        }
        if shard < 2 {
            bench.submit(sweep(10)).await;
        }
    }
    drop(gate);
    assert!(matches!(worker.next().await, WorkerCommand::DeliverInput { lease, .. } if lease == slow));
    bench.tree.stop().await;
}

#[tokio::test]
async fn poisoned_job_is_retried_if_allowed() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for (retries, state) in [(0, JobState::Failed), (1, JobState::Scheduled)] {
        let mut spec = sweep(10);
        spec.queue.retries = retries;
        let job = bench.submit(spec).await;
        loop {
            tokio::select! {
                () = bench.until(job, |reached| reached == state) => break,
                (lease, ..) = worker.leased() => {
                    worker.say(WorkerEvent::ShardFailed { lease, reason: "a test".into(), code: None });
                }
            }
        }
        let error = bench.recorded_error(job);
        assert_eq!(error.known_code(), Some(Code::PoisonShard), "{error}");
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn progress_in_memory_matches_store() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = sweep(100_000_000);
    spec.reductions = vec![Reduction::Count, Reduction::Sum];
    spec.on_error = OnError::Null;
    let job = bench.submit(spec).await;
    let mut worker = bench.join(1, 1).await;
    for shard in 0..3 {
        let (lease, first_row, rows, _) = worker.leased().await;
        let error = |row| RowError::new(row, Code::IntOverflow, "m");
        let errors = (0..shard).map(|row| error(first_row + row)).collect();
        let set = ReducerSet::new(&[Reduction::Count, Reduction::Sum], &["x".into()], false).expect("a set");
        worker.complete(lease, rows, errors, Payload::Inline(set.to_bytes().into()));
        worker.acknowledged(lease).await;
    }
    let entry = bench.jobs().get(job).expect("served");
    let stored = bench.opener.recorded(job, &entry.admitted).expect("recorded");
    {
        let memory = entry.recorded();
        let counts = |recorded: &quipu_master_stages::partials::Recorded| {
            let progress = &recorded.progress;
            (progress.ranges.clone(), progress.shards, progress.next_shard, progress.failed, progress.errors.clone())
        };
        assert_eq!(counts(&memory), counts(&stored));
        assert_eq!((memory.progress.shards, memory.progress.failed), (3, 3));
        let bytes =
            |recorded: &quipu_master_stages::partials::Recorded| recorded.reducers.as_ref().map(JobReducers::to_bytes);
        assert_eq!(bytes(&memory), bytes(&stored));
    }
    bench.tree.stop().await;
}

/// Store tables that note which thread reads them, and can make the jobs table unreadable.
struct Watched {
    kv: Arc<dyn Kv>,
    reads: Arc<Reads>,
}

struct Reads {
    runtime: ThreadId,
    /// The tables that were read on the runtime's own thread.
    blocking: Mutex<Vec<Table>>,
    elsewhere: AtomicUsize,
    jobs_unreadable: AtomicBool,
}

impl Watched {
    fn read(&self, table: Table) {
        if std::thread::current().id() == self.reads.runtime {
            self.reads.blocking.lock().expect("no panic").push(table);
        } else {
            self.reads.elsewhere.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Kv for Watched {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.read(table);
        // The commit thread must still read the jobs table, or the store would stop.
        let commits = std::thread::current().name() == Some("store");
        if table == Table::Jobs && !commits && self.reads.jobs_unreadable.load(Ordering::Relaxed) {
            return Err(StoreError::Corrupt { table: "jobs", problem: "a test".into() });
        }
        self.kv.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        self.read(table);
        self.kv.scan(table, from, to, each)
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.kv.commit(writes)
    }
}

#[tokio::test]
async fn jobs_are_counted_by_state() {
    let bench = Bench::start(2, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for _ in 0..3 {
        bench.submit(sweep(1)).await;
    }
    let count = async || bench.master.count_jobs(None).await.expect("counted").total;
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(count().await, StateCounts { queued: 2, running: 1, ..StateCounts::default() });
    worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
    bench.until(lease.job, JobState::is_final).await;
    let counts = count().await;
    assert_eq!((counts.succeeded, counts.pending()), (1, 2));
}

/// Tables that count their commits.
struct Counted {
    kv: Arc<dyn Kv>,
    commits: Arc<AtomicUsize>,
}

impl Kv for Counted {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.kv.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        self.kv.scan(table, from, to, each)
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.commits.fetch_add(1, Ordering::Relaxed);
        self.kv.commit(writes)
    }
}

fn selection(jobs: &str) -> JobSelection {
    JobSelection { jobs: JobSelector::list(jobs).expect("selectors"), ..JobSelection::default() }
}

#[tokio::test]
async fn bulk_changes_take_few_commits() {
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&commits);
    let bench = Bench::start(4, |kv| Arc::new(Counted { kv, commits: counted })).await;
    let requests = (0..2_000).map(|number| {
        let mut spec = sweep(1);
        spec.queue.labels = [("half".into(), (number % 2).to_string())].into();
        spec.queue.namespace = if number < 1_000 { "a" } else { "b" }.parse().expect("a name");
        SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }
    });
    let accepted = bench.master.submit_batch(requests.collect()).await.expect("accepted");
    assert!(accepted.iter().all(Result::is_ok));
    let change = async |selection, change| {
        let before = commits.load(Ordering::Relaxed);
        let changed = bench.master.change_jobs(selection, change).await.expect("changed");
        let commits = commits.load(Ordering::Relaxed) - before;
        assert!(commits < 50, "{commits} commits for {changed:?}");
        (changed.selected, changed.changed, changed.refused_total)
    };
    let in_a = |jobs| JobSelection { namespace: "a".parse().ok(), ..selection(jobs) };
    let half = JobSelection { labels: [("half".into(), "0".into())].into(), ..in_a("all") };
    assert_eq!(change(half, JobChange::Cancel).await, (500, 500, 0));
    let of_schedule = JobSelection { schedule: Some(ScheduleId(9)), ..selection("all") };
    assert_eq!(change(of_schedule, JobChange::Cancel).await, (0, 0, 0), "no schedule has submitted them");
    let running = JobSelection { states: vec![JobState::Running], ..selection("all") };
    assert_eq!(change(running, JobChange::Cancel).await, (0, 0, 0), "there is no worker");
    // Selects the ten newest jobs, all unfinished, and one that has ended. The other namespace's job is not visible.
    assert_eq!(change(in_a("last:10,1,2000"), JobChange::Cancel).await, (12, 10, 1));
    assert_eq!(change(in_a("all"), JobChange::Forget).await, (510, 510, 0));
    assert_eq!(change(selection("1,2,3-900"), JobChange::Forget).await, (2, 0, 2), "one is gone, one has not ended");
    let total = bench.master.count_jobs(None).await.expect("counted").total;
    assert_eq!(total, StateCounts { queued: 1_490, ..StateCounts::default() });
    bench.tree.stop().await;
}

#[tokio::test]
async fn paused_work_is_not_leased_until_resumed() {
    let bench = Bench::start(1, |kv| kv).await;
    let change = async |job: JobId, change| {
        let changed = bench.master.change_jobs(selection(&job.to_string()), change).await.expect("changed");
        assert_eq!((changed.changed, changed.refused), (1, Vec::new()));
    };
    let explained = async |job, words: &str| {
        let lines = bench.master.explain(job).await.expect("explained");
        assert!(lines.iter().any(|line| line.contains(words)), "{words}: {lines:?}");
    };
    let finish = async |worker: &mut Worker, lease, rows| {
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
        worker.acknowledged(lease).await;
    };
    let mut worker = bench.join(1, 1).await;
    let long = bench.submit(sweep(100_000_000)).await;
    let (lease, _, rows, _) = worker.leased().await;
    change(long, JobChange::Pause).await;
    explained(long, &format!("quipu job resume {long}")).await;
    assert!(bench.master.job(long).await.expect("there").paused);

    // The running shard finishes, and other jobs are still scheduled.
    let second = bench.submit(sweep(1)).await;
    finish(&mut worker, lease, rows).await;
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(lease.job, second);
    bench.master.pause_queue(None, true).await.expect("paused");
    let third = bench.submit(sweep(1)).await;
    finish(&mut worker, lease, rows).await;
    explained(third, "quipu queue resume").await;

    // The pauses survive a restart of the dispatcher.
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("another one");
    let mut worker = bench.join(2, 1).await;
    explained(long, "is paused").await;
    assert!(worker.commands.try_recv().is_err(), "nothing was leased until it had answered");
    bench.master.pause_queue(None, false).await.expect("resumed");
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(lease.job, third);
    change(long, JobChange::Resume).await;
    finish(&mut worker, lease, rows).await;
    assert_eq!(worker.leased().await.0.job, long);
    let ended = bench.master.change_jobs(selection(&third.to_string()), JobChange::Pause).await.expect("an answer");
    assert_eq!(ended.refused[0].error.code, "job_ended");
    bench.tree.stop().await;
}

#[tokio::test]
async fn recorded_output_survives_restart() {
    let bench = Bench::start(1, |kv| kv).await;
    let (total, job) = (10_000, bench.submit(sweep(10_000)).await);
    let mut worker = bench.join(1, 1).await;
    let (lease, first_row, rows, _) = worker.leased().await;
    let reading = bench.master.results(job).await.expect("results");

    // Store and record the output, and kill the dispatcher before it learns of the record.
    let held = bench.hold();
    let results = Arc::clone(&bench.jobs().get(job).expect("served").results);
    let output = Bytes::from(b"7\n".repeat(5_000));
    let room = results.room(output.len() as u64).expect("room");
    let (stored, record) = results.put(output.clone(), room).expect("stored");
    let StoredRows::Spooled { offset, .. } = stored else { panic!("{stored:?}") };
    let (epoch, place) = (lease.epoch, Some(PlaceRecord { offset }));
    let completion = Completion {
        job,
        epoch,
        shard: lease.shard,
        first_row,
        rows,
        failed: 0,
        errors: Vec::new(),
        output: record,
        made_by: None,
        place,
    };
    let recorded = bench.opener.store.decide(vec![Command::Complete(Box::new(completion))]).await.expect("recorded");
    assert_eq!(recorded, [CommandOutcome::Done]);
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    drop(held);
    dispatchers.changed().await.expect("another one");

    let (mut worker, mut done) = (bench.join(2, 1).await, rows);
    let rest = Bytes::from(b"8\n".repeat(5_000));
    while done < total {
        let (lease, _, rows, _) = worker.leased().await;
        worker.complete(lease, rows, Vec::new(), Payload::Inline(rest.clone()));
        worker.acknowledged(lease).await;
        done += rows;
    }
    let read = reading.map(|piece| piece.expect("bytes")).collect::<Vec<Bytes>>();
    let read = tokio::time::timeout(Duration::from_secs(60), read).await.expect("all of them").concat();
    assert!(read.windows(output.len()).any(|part| part == output), "what was recorded is not written over");
    assert_eq!(results_of(&bench, job).await, read);
    bench.tree.stop().await;
}

/// A restarted dispatcher must report the failed row's own error, not the generic `row_failed`.
#[tokio::test]
async fn recorded_row_error_survives_restart() {
    let bench = Bench::start(1, |kv| kv).await;
    let job = bench.submit(sweep(10_000)).await;
    let (lease, first_row, rows, _) = bench.join(1, 1).await.leased().await;
    let held = bench.hold();
    let errors = vec![RowError { row: first_row, code: Code::DivisionByZero.into(), message: "1 / 0".into() }];
    let (epoch, shard, output) = (lease.epoch, lease.shard, OutputRecord::None);
    let completion =
        Completion { job, epoch, shard, first_row, rows, failed: 1, errors, output, made_by: None, place: None };
    bench.opener.store.decide(vec![Command::Complete(Box::new(completion))]).await.expect("recorded");
    bench.tree.dispatcher().borrow().as_ref().expect("a dispatcher").cell().kill();
    drop(held);
    bench.until(job, JobState::is_final).await;
    assert_eq!(bench.recorded_error(job).code, "division_by_zero");
    bench.tree.stop().await;
}

#[tokio::test]
async fn unrecorded_rows_wait_for_reindex() {
    let bench = Bench::start(1, |kv| kv).await;
    let first = bench.submit(sweep(1)).await;
    let mut worker = bench.join(1, 1).await;
    let (lease, ..) = worker.leased().await;
    assert_eq!(lease.job, first);
    let table: &'static [u8] = ("x\n".to_owned() + &"1\n".repeat(10_000)).leak().as_bytes();
    let (job, _) = bench.submit_table(table).await;
    // Simulate an earlier master that recorded the second block but not the first.
    let completion = Completion {
        job,
        epoch: lease.epoch,
        shard: ShardId(2),
        first_row: BLOCK_ROWS,
        rows: BLOCK_ROWS,
        failed: 0,
        errors: Vec::new(),
        output: OutputRecord::Inline(Bytes::from_static(b"2\n")),
        made_by: None,
        place: None,
    };
    let recorded = bench.opener.store.decide(vec![Command::Complete(Box::new(completion))]).await.expect("recorded");
    assert_eq!(recorded, [CommandOutcome::Done]);
    worker.complete(lease, 1, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
    worker.acknowledged(lease).await;
    let (lease, first_row, rows, _) = worker.leased().await;
    assert_eq!((lease.job, first_row), (job, 0));
    assert!(rows <= BLOCK_ROWS, "{rows}");
    bench.tree.stop().await;
}

#[tokio::test]
async fn next_leader_removes_orphaned_results() {
    let bench = Bench::start(1, |kv| kv).await;
    let (queued, cancelled) = (bench.submit(sweep(10)).await, bench.submit(sweep(10)).await);
    bench.master.cancel(cancelled).await.expect("cancelled");
    bench.until(cancelled, |state| state == JobState::Cancelled).await;
    let file = |job: JobId| Layout::new(bench.folder.path()).results().join(job.to_string());
    let orphans = [file(cancelled), file(JobId(99))];
    std::fs::create_dir_all(Layout::new(bench.folder.path()).results()).expect("a folder");
    for path in orphans.iter().chain([&file(queued)]) {
        std::fs::write(path, b"left by a crash").expect("written");
    }
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("another one");
    let gone = async {
        while orphans.iter().any(|path| path.exists()) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), gone).await.expect("they are removed");
    assert!(file(queued).exists(), "its shards may be recorded");
    bench.tree.stop().await;
}

/// A master that leads for a second time must not list workers as up, since they may have died in between.
#[tokio::test]
async fn worker_is_not_up_until_relinked() {
    let bench = Bench::start(1, |kv| kv).await;
    let state = || bench.master.nodes.all().remove(0).state;
    let worker = bench.join(1, 1).await;
    bench.settle().await;
    assert_eq!(state(), NodeState::Up);
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("another one");
    assert_eq!(state(), NodeState::Known);
    let _again = bench.connect(2, 1, worker.node);
    bench.settle().await;
    assert_eq!(state(), NodeState::Up);
    bench.tree.stop().await;
}

/// Refuses the first `Forget` command, like a leader that has briefly lost its quorum.
struct RefusesOnce {
    sequencer: Box<dyn Sequencer>,
    has_refused: Arc<AtomicBool>,
}

impl Sequencer for RefusesOnce {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        if matches!(commands[..], [Command::Forget { .. }]) && !self.has_refused.swap(true, Ordering::Relaxed) {
            return decided(Err(StoreError::NotLeader { leader: None }));
        }
        self.sequencer.propose(commands, decided);
    }

    fn waiting_bytes(&self) -> usize {
        self.sequencer.waiting_bytes()
    }

    fn failure(&self) -> Option<StoreError> {
        self.sequencer.failure()
    }
}

/// A dispatcher that kept waiting for the refused chores would never release or forget another job.
#[tokio::test]
async fn chores_continue_after_refused_command() {
    let has_refused = Arc::new(AtomicBool::new(false));
    let refusing = |sequencer| -> Box<dyn Sequencer> {
        Box::new(RefusesOnce { sequencer, has_refused: Arc::clone(&has_refused) })
    };
    let bench = Bench::start_with(1, |kv| kv, refusing).await;
    let mut short_lived = sweep(10);
    (short_lived.deadline_ms, short_lived.queue.retention_ms) = (Some(1), Some(1));
    let job = bench.submit(short_lived).await;
    let forgotten = async {
        while bench.jobs().index(|index| index.state(job)).is_some() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), forgotten).await.expect("it is forgotten");
    assert!(has_refused.load(Ordering::Relaxed));
    bench.tree.stop().await;
}

#[tokio::test]
async fn priority_change_reorders_jobs() {
    let bench = Bench::start(1, |kv| kv).await;
    let jobs = [bench.submit(sweep(1)).await, bench.submit(sweep(1)).await, bench.submit(sweep(1)).await];
    let set =
        |job: JobId, priority| bench.master.change_jobs(selection(&job.to_string()), JobChange::Prioritise(priority));
    assert_eq!(set(jobs[2], 7).await.expect("changed").changed, 1);
    assert_eq!(set(jobs[2], 7).await.expect("an answer").changed, 0, "it has that priority");
    assert_eq!(bench.master.job(jobs[2]).await.expect("there").priority, 7);
    while bench.jobs().get(jobs[2]).is_none() {
        tokio::task::yield_now().await;
    }
    let mut worker = bench.join(1, 1).await;
    let mut order = Vec::new();
    for _ in jobs {
        let (lease, _, rows, _) = worker.leased().await;
        order.push(lease.job);
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
        worker.acknowledged(lease).await;
    }
    // The last job does not wait behind the first, which has a lower priority.
    assert_eq!(order, [jobs[2], jobs[0], jobs[1]]);
    bench.tree.stop().await;
}

/// The queue advances while its jobs are cancelled, so some jobs are opened while their ends are being written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_cancelled_while_opening_is_not_served() {
    let bench = Bench::start(3, |kv| kv).await;
    for round in 0..40 {
        let requests = (0..40).map(|_| {
            let spec = sweep(1);
            SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }
        });
        let accepted = bench.master.submit_batch(requests.collect()).await.expect("accepted");
        let cancel = accepted.into_iter().map(|job| bench.master.cancel(job.expect("accepted")));
        assert!(futures_util::future::join_all(cancel).await.iter().all(Result::is_ok), "round {round}");
        let total = bench.master.count_jobs(None).await.expect("counted").total;
        assert_eq!((total.pending(), total.cancelled), (0, 40 * (round + 1)), "round {round}");
        assert!(bench.jobs().active().is_empty(), "round {round}");
    }
    // The scheduler has no cancelled job left, so the only credit goes to the next job.
    let next = bench.submit(sweep(1)).await;
    let mut worker = bench.join(1, 1).await;
    assert_eq!(worker.leased().await.0.job, next);
    bench.tree.stop().await;
}

/// Starts a master that serves one job at a time. The dispatcher runs on the only thread of the test's runtime.
async fn watched() -> (Bench, Arc<Reads>) {
    let reads = Arc::new(Reads {
        runtime: std::thread::current().id(),
        blocking: Mutex::default(),
        elsewhere: AtomicUsize::new(0),
        jobs_unreadable: AtomicBool::new(false),
    });
    let watched = Arc::clone(&reads);
    (Bench::start(1, |kv| Arc::new(Watched { kv, reads: watched })).await, reads)
}

#[tokio::test]
async fn submit_succeeds_if_record_is_unreadable() {
    let (bench, reads) = watched().await;
    let served = bench.submit(sweep(10)).await;
    while bench.master.jobs.get(served).is_none() {
        tokio::task::yield_now().await;
    }
    reads.jobs_unreadable.store(true, Ordering::Relaxed);
    let view = bench.accepted(sweep(10)).await;
    assert_eq!((view.id, view.state), (JobId(2), JobState::Queued));
    assert!(bench.master.job(view.id).await.is_err());
    bench.tree.stop().await;
}

#[tokio::test]
async fn store_is_read_on_blocking_threads() {
    let (bench, reads) = watched().await;
    let served = bench.submit(sweep(10)).await;
    let mut overdue = sweep(10);
    overdue.deadline_ms = Some(1);
    let overdue = bench.submit(overdue).await;
    bench.until(overdue, |state| state == JobState::Failed).await;

    // The next dispatcher takes over the served job.
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("another one");
    let mut worker = bench.join(1, 1).await;
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(lease.job, served);
    worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
    bench.until(served, |state| state == JobState::Succeeded).await;
    assert!(reads.elsewhere.load(Ordering::Relaxed) > 0);
    let blocking = || reads.blocking.lock().expect("no panic").clone();
    assert!(blocking().is_empty(), "{:?}", blocking());

    // Client requests read at most a job's record on the runtime's thread.
    let rows: Vec<_> = bench.master.results(served).await.expect("results").collect().await;
    assert!(rows.iter().all(Result::is_ok), "{rows:?}");
    bench.master.job_detail(served).await.expect("a detail");
    bench.master.job_shards(served).await.expect("a map");
    bench.master.retry(served, None).await.expect("accepted");
    assert!(blocking().iter().all(|table| *table == Table::Jobs), "{:?}", blocking());
    bench.tree.stop().await;
}

#[tokio::test]
async fn job_with_failed_formulas_keeps_results() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for (on_error, state) in [(OnError::Fail, JobState::Failed), (OnError::Null, JobState::Succeeded)] {
        let formulas = vec!["1".into(), "1 / 0".into()];
        let job = bench.submit(JobSpec { on_error, ..spec(JobKind::Eval { formulas }) }).await;
        let mut waits = sweep(10);
        waits.queue.after = vec![Dependency { job, on: Default::default() }];
        let (lease, _, rows, _) = worker.leased().await;
        let waits = bench.submit(waits).await;
        let error = RowError::new(1, Code::DivisionByZero, "no");
        worker.complete(lease, rows, vec![error], Payload::Inline(Bytes::from_static(b"outcomes\n")));
        worker.acknowledged(lease).await;
        bench.until(job, |reached| reached == state).await;
        let results: Vec<_> = bench.master.results(job).await.expect("results").collect().await;
        assert_eq!(results.into_iter().collect::<Result<Vec<_>, _>>().expect("bytes").concat(), b"outcomes\n");
        let view = bench.master.job(job).await.expect("there");
        assert_eq!((view.has_results(), view.rows_failed, view.rows_total), (true, 1, Some(2)));
        match on_error {
            OnError::Fail => {
                let error = bench.recorded_error(job);
                assert_eq!(error.known_code(), Some(Code::FormulasFailed));
                assert_eq!(error.message, "1 of 2 formulas failed; first: formula 1: no (division_by_zero)");
                bench.until(waits, |reached| reached == JobState::Failed).await;
            }
            _ => assert_eq!(worker.leased().await.0.job, waits),
        }
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn retried_jobs_keep_dependencies() {
    let bench = Bench::start(10, |kv| kv).await;
    let after = |job| {
        let mut waits = sweep(10);
        waits.queue.after = vec![Dependency { job, on: Default::default() }];
        waits
    };
    let first = bench.submit(sweep(10)).await;
    let second = bench.submit(after(first)).await;
    let third = bench.submit(after(second)).await;
    bench.master.cancel(first).await.expect("cancelled");
    bench.until(third, |state| state == JobState::Failed).await;

    let alone = bench.master.retry(second, Some("alone".into())).await.expect_err("its parent was cancelled");
    assert_eq!(alone.known_code(), Some(Code::DependencyFailed));
    assert!(alone.message.contains(&format!("--with-dependents {first}")), "{alone}");

    let dependents = async |of| {
        let query = JobQuery { dependents_of: Some(of), limit: 9, ..JobQuery::default() };
        bench.master.jobs(query).await.expect("listed").iter().map(|job| job.id).collect::<Vec<_>>()
    };
    assert_eq!(dependents(first).await, [second, third]);
    let mut waited_for = Vec::new();
    for job in [first, second, third] {
        let again = bench.master.retry(job, Some(job.to_string())).await.expect("accepted");
        assert_eq!(again.after.iter().map(|other| other.job).collect::<Vec<_>>(), waited_for);
        waited_for = vec![again.id];
    }
    let last = waited_for[0];
    assert_eq!(dependents(first).await, [JobId(last.0 - 1), last]);
    assert_eq!(dependents(second).await, [last]);

    // A repeated request returns the same retry, although the first job has been retried again since.
    let fourth = bench.accepted(sweep(10)).await.id;
    bench.master.cancel(JobId(4)).await.expect("cancelled");
    bench.until(last, |state| state == JobState::Failed).await;
    bench.master.retry(JobId(4), None).await.expect("accepted");
    let known = bench.master.retry(second, Some(second.to_string())).await.expect("known");
    assert_eq!((known.id, fourth), (JobId(5), JobId(7)));
    bench.tree.stop().await;
}

#[tokio::test]
async fn forged_lease_disconnects_worker() {
    let forged = |lease: Lease| {
        let payload = Payload::Inline(Bytes::from_static(b"666\n"));
        let output = ShardOutput {
            tier: EvalTier::Jit,
            rows: 3,
            rows_left: 0,
            failed: 0,
            errors: Vec::new(),
            payload,
            run_bytes: Default::default(),
        };
        [
            WorkerEvent::ShardCompleted { lease, busy_us: 1, output },
            WorkerEvent::ShardFailed { lease, reason: "no".into(), code: None },
            WorkerEvent::ShardRejected { lease, reason: "no".into() },
            WorkerEvent::InputWanted { lease, offset: 0 },
            WorkerEvent::DrainStarted { returned: vec![lease] },
        ]
    };
    let bench = Bench::start(10, |kv| kv).await;
    let (job, _) = bench.submit_table(b"x\n1\n2\n3\n").await;
    let mut honest = bench.join(1, 1).await;
    let (lease, _, rows, _) = honest.leased().await;
    for (event, id) in forged(lease).into_iter().zip(2..) {
        let mut rogue = bench.join(id, 1).await;
        rogue.say(event);
        // The connection closes without any command about the job.
        assert!(rogue.commands.recv().await.is_none());
    }
    honest.say(WorkerEvent::InputWanted { lease, offset: 0 });
    assert!(matches!(honest.next().await, WorkerCommand::DeliverInput { bytes, .. } if bytes == b"1\n2\n3\n"[..]));
    honest.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"2\n3\n4\n")));
    honest.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    let results = bench.master.results(job).await.expect("results");
    let results: Vec<Bytes> = results.map(|piece| piece.expect("bytes")).collect().await;
    assert!(results.concat().ends_with(b"2\n3\n4\n"), "{results:?}");
    assert!(!results.concat().windows(3).any(|bytes| bytes == b"666"), "{results:?}");
    bench.tree.stop().await;
}

#[tokio::test]
async fn claimed_busy_time_is_capped() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for _ in 0..3 {
        let job = bench.submit(sweep(10)).await;
        let (lease, _, rows, _) = worker.leased().await;
        let payload = Payload::Inline(Bytes::from_static(b"1\n"));
        let output = ShardOutput {
            tier: EvalTier::Jit,
            rows,
            rows_left: 0,
            failed: 0,
            errors: Vec::new(),
            payload,
            run_bytes: Default::default(),
        };
        worker.say(WorkerEvent::ShardCompleted { lease, busy_us: u64::MAX, output });
        worker.acknowledged(lease).await;
        bench.until(job, |state| state == JobState::Succeeded).await;
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn duplicate_node_id_waits_for_disconnect() {
    let bench = Bench::start(10, |kv| kv).await;
    let node = NodeId::try_from("w".to_owned()).expect("a node id");
    let mut first = bench.connect(1, 1, node.clone());
    assert!(matches!(first.next().await, WorkerCommand::Welcome { .. }));
    let job = bench.submit(sweep(10)).await;
    let (lease, _, rows, _) = first.leased().await;
    let mut second = bench.connect(2, 1, node.clone());
    match second.next().await {
        WorkerCommand::Refuse { reason } => {
            assert!(reason.contains("as w:") && reason.contains("--node-id"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    let note = bench.master.nodes.all().into_iter().find(|seen| seen.id == node).and_then(|seen| seen.note);
    assert!(note.as_ref().is_some_and(|note| note.contains("--node-id")), "{note:?}");
    first.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
    first.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    bench.dispatcher().worker_disconnected(first.id);
    assert!(matches!(second.next().await, WorkerCommand::Welcome { .. }));
    bench.submit(sweep(10)).await;
    second.leased().await;
    bench.tree.stop().await;
}

#[tokio::test]
async fn reconnects_do_not_poison_shard() {
    let bench = Bench::start(10, |kv| kv).await;
    let job = bench.submit(sweep(10)).await;
    let node = NodeId::try_from("w".to_owned()).expect("a node id");
    for id in 1..20 {
        let mut worker = bench.connect(id, 1, node.clone());
        assert!(matches!(worker.next().await, WorkerCommand::Welcome { .. }));
        let (lease, _, rows, _) = worker.leased().await;
        if id < 19 {
            bench.dispatcher().worker_replaced(worker.id);
        } else {
            worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
        }
    }
    bench.until(job, JobState::is_final).await;
    assert_eq!(bench.jobs().index(|index| index.state(job)), Some(JobState::Succeeded));
    bench.tree.stop().await;
}

#[tokio::test]
async fn unaccepted_lease_does_not_fail_drain() {
    let bench = Bench::start(10, |kv| kv).await;
    bench.submit(sweep(10)).await;
    let state =
        |node: &NodeId| bench.master.nodes.all().into_iter().find(|seen| seen.id == *node).map(|seen| seen.state);
    let mut worker = bench.join(1, 1).await;
    let WorkerCommand::LeaseShard { .. } = worker.next().await else { panic!("no lease") };
    worker.say(WorkerEvent::DrainStarted { returned: Vec::new() });
    worker.dispatcher.worker_disconnected(worker.id);
    let mut second = bench.join(2, 1).await;
    let (lease, ..) = second.leased().await;
    assert_eq!(state(&worker.node), Some(NodeState::Left));
    // A worker that disconnects with an accepted lease has not finished its drain.
    second.say(WorkerEvent::DrainStarted { returned: Vec::new() });
    second.dispatcher.worker_disconnected(second.id);
    let mut third = bench.join(3, 1).await;
    assert_eq!(third.leased().await.0.shard, lease.shard);
    assert_eq!(state(&second.node), Some(NodeState::Lost));
    bench.tree.stop().await;
}

#[tokio::test]
async fn cancel_clears_worker_load() {
    let bench = Bench::start(10, |kv| kv).await;
    // More shards than the worker has credits for.
    let job = bench.submit(sweep(1_000_000)).await;
    let mut worker = bench.join(1, 2).await;
    let node = || bench.master.nodes.all().remove(0);
    let (first, _, rows, _) = worker.leased().await;
    let mut held = vec![worker.leased().await.0];
    worker.complete(first, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
    worker.acknowledged(first).await;
    held.push(worker.leased().await.0);
    bench.settle().await;
    assert!(node().leased == 2 && node().rows_per_s > 0.0, "{:?}", node());
    bench.master.cancel(job).await.expect("cancelled");
    for _ in 0..2 {
        let lease = worker.cancelled().await;
        assert!(held.contains(&lease));
        worker.say(WorkerEvent::ShardRejected { lease, reason: "cancelled".into() });
    }
    bench.settle().await;
    assert_eq!((node().leased, node().rows_per_s), (0, 0.0));
    bench.tree.stop().await;
}

#[tokio::test]
async fn coded_shard_failure_ends_job_immediately() {
    let bench = Bench::start(2, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    let job = bench.submit(sweep(10)).await;
    let (lease, ..) = worker.leased().await;
    let (reason, code) = ("rows need 1 GB".to_owned(), Some(Code::WorkerMemory.into()));
    worker.say(WorkerEvent::ShardFailed { lease, reason: reason.clone(), code });
    let views = bench.master.watch(job).await.expect("watched");
    let last = views.filter(|view| std::future::ready(view.state.is_final())).boxed().next().await.expect("its end");
    let error = last.error.expect("its error");
    assert_eq!((error.kind, error.code.as_str(), &error.message), (ErrorKind::TooLarge, "worker_memory", &reason));
    assert_eq!(worker.cancelled().await, lease);
    // The worker still gets work.
    let next = bench.submit(sweep(10)).await;
    assert_eq!(worker.leased().await.0.job, next);
    bench.tree.stop().await;
}

#[tokio::test]
async fn namespace_functions_are_charged() {
    let bench = Bench::start(10, |kv| kv).await;
    let (namespace, name, definition) =
        (Namespace::default(), "f".to_owned(), format!("f() = \"{}\"", "x".repeat(5_000)));
    let (note, added_by) = (String::new(), String::new());
    let record = FunctionRecord { namespace, name, version: 1, definition, note, added_by, added_at_ms: 0 };
    let library = Arc::new(LibraryTable::new(Default::default(), vec![record]));
    bench.opener.admission.set(Admission { library, ..(*bench.opener.admission.get()).clone() });
    bench.opener.ledger.memory().set_max(HeldKind::Bodies, 100_000);
    let request = |formula: &str| {
        let spec = spec(JobKind::Eval { formulas: vec![formula.into()] });
        SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }
    };
    let answers = bench.master.submit_batch(["f()", "f()", "1"].map(request).into()).await.expect("answers");
    let codes: Vec<_> = answers.iter().map(|answer| answer.as_ref().err().and_then(ServiceError::known_code)).collect();
    assert_eq!(codes, [None, Some(Code::BodyMemory), None]);
    bench.submit(request("f()").spec).await;
    bench.tree.stop().await;
}

/// Returns a job of `blocks` blocks, each of which contains all `BLOCK_ROWS` groups once.
fn grouped(blocks: u64) -> JobSpec {
    let by = vec![format!("x % {BLOCK_ROWS}")];
    JobSpec { by, reductions: vec![Reduction::Count], format: RowFormat::Ndjson, ..sweep((blocks * BLOCK_ROWS) as i64) }
}

/// Like [`grouped`], with 400 kB of groups in each block.
fn with_large_partials(blocks: u64) -> JobSpec {
    let mut spec = grouped(blocks);
    spec.by.push("str::repeat(\"k\", 80)".into());
    spec
}

/// Starts a worker that runs the shards of jobs with this spec, a block at a time, until the handle is dropped.
async fn work_on(bench: &Bench, spec: &JobSpec) -> tokio_util::task::AbortOnDropHandle<()> {
    use quipu_calc::program::{JobProgram, ProgramInput};
    let program = JobProgram::compile(spec, &Default::default(), Default::default()).expect("a job");
    let memory = quipu_calc::memory::RunMemory::new(quipu_calc::budget::ByteBudget::new("test", u64::MAX));
    let mut worker = bench.join(1, 1).await;
    tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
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
            worker.say(WorkerEvent::ShardAccepted(lease));
            worker.say(WorkerEvent::ShardCompleted { lease, busy_us: 1_000, output });
        }
    }))
}

/// Waits until a job has ended and is no longer served, and returns its error code.
async fn end_of(bench: &Bench, job: JobId) -> Option<Code> {
    bench.until(job, JobState::is_final).await;
    while bench.jobs().get(job).is_some() {
        tokio::task::yield_now().await;
    }
    bench.master.job(job).await.expect("the job").error.and_then(|error| error.known_code())
}

#[tokio::test]
async fn groups_compact_or_spill_to_fit_memory() {
    // The groups take 25,000 bytes, and the index of their spill file takes 2,000.
    for (bytes_max, error) in [(400_000, None), (40_000, None), (2_000, Some(Code::JobMemory))] {
        let bench = Bench::start(10, |kv| kv).await;
        bench.opener.ledger.memory().set_max(HeldKind::Jobs, bytes_max);
        let _worker = work_on(&bench, &grouped(24)).await;
        let job = bench.submit(grouped(24)).await;
        assert_eq!(end_of(&bench, job).await, error);
        if error.is_none() {
            let result = String::from_utf8(results_of(&bench, job).await).expect("text");
            assert_eq!(result.lines().filter(|line| line.ends_with(":24}")).count() as u64, BLOCK_ROWS);
        }
        bench.tree.stop().await;
    }
}

#[tokio::test]
async fn checkpoints_count_each_partial_once() {
    let bench = Bench::start(10, |kv| kv).await;
    bench.opener.ledger.memory().set_max(HeldKind::Jobs, 4_000_000);
    let spec = with_large_partials(60);
    let _worker = work_on(&bench, &spec).await;
    let job = bench.submit(spec).await;
    let (mut checkpoints, mut stored_bytes_max) = (std::collections::BTreeSet::new(), 0);
    let groups_with = |result: &[u8], blocks: u64| {
        String::from_utf8_lossy(result).lines().filter(|line| line.ends_with(&format!(":{blocks}}}"))).count() as u64
    };
    while !bench.master.job(job).await.expect("the job").state.is_final() {
        tokio::task::yield_now().await;
        // Check the state that a master starting now would recover.
        let Some(entry) = bench.jobs().get(job) else { continue };
        let recorded = bench.opener.recorded(job, &entry.admitted).expect("reads");
        let (rows, Some(runs)) = (recorded.progress.rows(), recorded.progress.runs) else { continue };
        let result = recorded.reducers.expect("groups").finish(rows, 0).expect("a result");
        assert_eq!(groups_with(&result, rows / BLOCK_ROWS), BLOCK_ROWS);
        checkpoints.insert(runs.present.rows);
        stored_bytes_max = stored_bytes_max.max(bench.opener.ledger.document_bytes(job));
    }
    assert!(checkpoints.len() > 1 && stored_bytes_max > 0, "{checkpoints:?}, {stored_bytes_max}");
    assert_eq!(groups_with(&results_of(&bench, job).await, 60), BLOCK_ROWS);
    bench.tree.stop().await;
}

#[tokio::test]
async fn large_group_result_is_stored_in_chunks() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = with_large_partials(16);
    spec.by[0] = "x".into();
    // The groups take 6 MB, and their rows more.
    bench.opener.ledger.memory().set_max(HeldKind::Jobs, 8_000_000);
    let _worker = work_on(&bench, &spec).await;
    let job = bench.submit(spec).await;
    assert_eq!(end_of(&bench, job).await, None);
    let (head, result) = (bench.opener.store.result(job).expect("reads"), results_of(&bench, job).await);
    assert!(
        matches!(&head, Some(quipu_master_store::record::ResultHead::Pieces(pieces)) if pieces.len() == result.len().div_ceil(4 << 20)),
        "{head:?}"
    );
    let key = |line: &str| line.strip_prefix("{\"x\":")?.split_once(',')?.0.parse().ok();
    assert!(String::from_utf8_lossy(&result).lines().map(key).eq((0..16 * BLOCK_ROWS).map(Some)));
    let rest = bench.master.results_from(job, 5_000_000).await.expect("results");
    assert!(rest.map(|piece| piece.expect("bytes")).collect::<Vec<_>>().await.concat() == result[5_000_000..]);
    // A checkpoint may still have a file open.
    while bench.opener.ledger.stored() != [(Namespace::default(), [result.len() as u64, 0, 0])] {
        tokio::task::yield_now().await;
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn new_leader_counts_only_live_partials() {
    use quipu_master_store::testing::{complete, conclude, new_job, submit};
    let bench = Bench::start(1, |kv| kv).await;
    let (store, ledger, held) = (&bench.opener.store, &bench.opener.ledger, bench.hold());
    let epoch = quipu_spec::ids::Epoch(store.meta().expect("reads").expect("somebody leads").epoch);
    let run = complete(1, epoch, 0, 1, OutputRecord::Run(vec![0; 300_000].into()));
    for (commands, kilobytes) in
        [(vec![submit(new_job(None)), run], 300), (vec![conclude(1, epoch, JobState::Cancelled)], 0)]
    {
        store.decide(commands).await.expect("decided");
        bench.opener.count_documents(bench.jobs());
        assert_eq!(ledger.document_bytes(JobId(1)) / 1_000, kilobytes);
    }
    drop(held);
    bench.tree.stop().await;
}

#[tokio::test]
async fn group_results_count_against_limits() {
    let bench = Bench::start(10, |kv| kv).await;
    let (ledger, _worker) = (&bench.opener.ledger, work_on(&bench, &grouped(1)).await);
    let limits = LimitsConfig { namespace_result_bytes_max: 150_000, ..LimitsConfig::default() };
    ledger.set_quotas(&limits, &Default::default());
    ledger.memory().set_max(HeldKind::Bodies, 300_000);
    let run = async || end_of(&bench, bench.submit(grouped(1)).await).await;
    assert_eq!([run().await, run().await], [None, Some(Code::NamespaceStorage)]);
    ledger.document_removed(JobId(1));
    bench.opener.count_documents(bench.jobs());
    assert_eq!(run().await, Some(Code::NamespaceStorage), "a new master counts them, too");

    let unread = bench.master.results(JobId(1)).await.expect("results");
    assert_eq!(bench.master.results(JobId(1)).await.err().and_then(|error| error.known_code()), Some(Code::BodyMemory));
    drop(unread);
    assert!(results_of(&bench, JobId(1)).await.len() > 100_000);
    bench.master.forget(JobId(1)).await.expect("forgotten");
    assert_eq!(run().await, None);
    bench.tree.stop().await;
}

/// A client that retries during an upgrade of the masters must not be told that its key was used for another body.
#[tokio::test]
async fn idempotency_key_survives_upgrade() {
    use quipu_master_store::keys::{KeyOwner, scoped_key};
    let bench = Bench::start(4, |kv| kv).await;
    let without_a_default = |json: &[u8]| Bytes::from(String::from_utf8_lossy(json).replace("\"exact\":false,", ""));
    let request =
        |rows| SubmitRequest { spec: sweep(rows), traceparent: None, idempotency_key: Some("key".into()), token: None };
    let (command, _) = bench.opener.submission(request(10), crate::jobs::opening::JobOrigin::Client).expect("admitted");
    let Command::Submit(mut job) = command else { panic!("{command:?}") };
    (job.spec, job.digest) = (without_a_default(&job.spec), [0; 32]);
    let schedule = |rows| -> quipu_spec::job::ScheduleSpec {
        serde_json::from_value(serde_json::json!({"cron": "0 0 1 1 *", "job": sweep(rows)})).expect("a schedule")
    };
    let spec = without_a_default(&serde_json::to_vec(&schedule(10)).expect("JSON"));
    let key = Some((scoped_key(KeyOwner::Schedule, Namespace::default().as_str(), "key"), [0; 32]));
    bench.opener.store.decide(vec![Command::Submit(job), Command::AddSchedule { spec, key }]).await.expect("decided");

    assert_eq!(bench.master.submit(request(10)).await.expect("known").id, JobId(1));
    assert_eq!(bench.master.add_schedule(schedule(10), Some("key".into())).await.expect("known").id, ScheduleId(1));
    let job = bench.master.submit(request(11)).await.expect_err("another body");
    let schedule = bench.master.add_schedule(schedule(11), Some("key".into())).await.expect_err("another body");
    assert_eq!([job.known_code(), schedule.known_code()], [Some(Code::IdempotencyKeyReused); 2]);
}

/// Calls the proposer of a completion with the store's decision.
type LateAnswer = Box<dyn FnOnce() + Send>;

/// A sequencer that lets the test decide when the dispatcher learns that a completion is recorded.
struct DelaysCompletions {
    sequencer: Box<dyn Sequencer>,
    answers: mpsc::UnboundedSender<LateAnswer>,
}

impl Sequencer for DelaysCompletions {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        if !matches!(commands[..], [Command::Complete(_)]) {
            return self.sequencer.propose(commands, decided);
        }
        let answers = self.answers.clone();
        self.sequencer.propose(commands, Box::new(move |outcome| drop(answers.send(Box::new(|| decided(outcome))))));
    }

    fn waiting_bytes(&self) -> usize {
        self.sequencer.waiting_bytes()
    }

    fn failure(&self) -> Option<StoreError> {
        self.sequencer.failure()
    }
}

async fn delaying_completions() -> (Bench, mpsc::UnboundedReceiver<LateAnswer>) {
    let (answers, late) = mpsc::unbounded_channel();
    (Bench::start_with(1, |kv| kv, |sequencer| Box::new(DelaysCompletions { sequencer, answers })).await, late)
}

/// Returns a job that reads its one shard twice.
fn two_passes() -> JobSpec {
    JobSpec { reductions: vec![Reduction::AutoHistogram { bins: 2 }], ..sweep(BLOCK_ROWS as i64) }
}

async fn assert_ends_with(bench: &Bench, job: JobId, code: Code) {
    let end = tokio::time::timeout(Duration::from_secs(20), bench.until(job, JobState::is_final));
    end.await.expect("the job ends");
    assert_eq!(bench.recorded_error(job).known_code(), Some(code));
}

#[tokio::test]
async fn cancel_during_last_record_stops_next_pass() {
    let (bench, mut late) = delaying_completions().await;
    let _worker = work_on(&bench, &two_passes()).await;
    let job = bench.submit(two_passes()).await;
    let answer = late.recv().await.expect("a completion");
    bench.dispatcher().cancel(vec![job]).expect("told");
    answer();
    assert_ends_with(&bench, job, Code::Cancelled).await;
    bench.tree.stop().await;
}

#[test]
fn deadline_ends_reducing_job() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let (bench, mut late) = delaying_completions().await;
        let _worker = work_on(&bench, &two_passes()).await;
        let job = bench.submit(JobSpec { deadline_ms: Some(300), ..two_passes() }).await;
        let (_release, released) = std::sync::mpsc::channel::<()>();
        tokio::spawn(async move {
            let Some(answer) = late.recv().await else { return };
            // The merge that ends the pass needs the only blocking thread.
            tokio::task::spawn_blocking(move || released.recv());
            answer();
        });
        assert_ends_with(&bench, job, Code::DeadlinePassed).await;
        bench.tree.stop().await;
    });
}

/// Tables in which the progress of jobs cannot be read until a leader is elected.
struct Leaderless(Arc<dyn Kv>);

impl Kv for Leaderless {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if table == Table::Progress && std::thread::current().name() != Some("store") {
            return Err(StoreError::NotLeader { leader: None });
        }
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        self.0.scan(table, from, to, each)
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.0.commit(writes)
    }
}

#[tokio::test]
async fn deadline_ends_job_that_cannot_be_opened() {
    let bench = Bench::start(1, |kv| Arc::new(Leaderless(kv))).await;
    let job = bench.submit(JobSpec { deadline_ms: Some(150), ..sweep(10) }).await;
    assert_ends_with(&bench, job, Code::DeadlinePassed).await;
    bench.tree.stop().await;
}
