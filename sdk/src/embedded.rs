//! An in-process cluster: the same master and worker actors as in a real cluster, without listeners or configuration
//! files.

use crate::service::JobService;
use quipu_api::service::{self as parts, Code, ServiceError};
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::BudgetGrowth;
use quipu_calc::table::dataset::ScannedInput;
use quipu_dataset::SharedStorage;
use quipu_dataset::encode::ClientSpace;
use quipu_master_core::dispatcher::{DispatcherHandle, WorkerConnection};
use quipu_master_core::local::{LocalMaster, LocalMasterArgs, LocalMasterError};
use quipu_master_core::service::MasterService;
use quipu_master_jobs::admission::Admission;
use quipu_master_jobs::entry::JobPin;
use quipu_master_store::StoreError;
use quipu_master_store::memory::HeldKind;
use quipu_net::host::memory_bytes_max;
use quipu_net::tasks;
use quipu_net::wire::WorkerCommand;
use quipu_node::config::{LimitsConfig, WorkerConfig};
use quipu_node::files::SharedDirs;
use quipu_node::spill::{client_spill_directory, usable_spill_dir};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::{Generation, JobId, NodeId, Role, WorkerId};
use quipu_worker::cache::ShardCache;
use quipu_worker::core::{CoreEvent, Retirement, WorkerIdentity};
use quipu_worker::exchange::{RunExchange, RunStore};
use quipu_worker::message::AgentMessage;
use quipu_worker::tree::{WorkerTree, WorkerTreeArgs};
use ractor::ActorRef;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Maximum number of finished jobs that an embedded cluster keeps, apart from those that are still in use.
const JOBS_KEPT_MAX: usize = 1000;

/// Returns `limits.formula.lookup_bytes_max` for an embedded cluster: a quarter of this machine's memory, and at least
/// the default.
pub fn lookup_bytes_max() -> u64 {
    FormulaLimits::default().lookup_bytes_max.max(memory_bytes_max().unwrap_or(0) / 4)
}

/// A running embedded cluster.
pub struct Embedded {
    master: Arc<LocalMaster>,
    worker: Arc<WorkerTree>,
    service: Arc<MasterService>,
    introducer: JoinHandle<()>,
    monitor: JoinHandle<()>,
}

/// Why an embedded cluster can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An actor could not be started.
    #[error("start the embedded cluster: {0}")]
    Spawn(#[from] ractor::SpawnErr),
    /// The job log in memory could not be created.
    #[error("start the embedded cluster: {0}")]
    Store(#[from] StoreError),
}

impl From<LocalMasterError> for StartError {
    fn from(error: LocalMasterError) -> Self {
        match error {
            LocalMasterError::Spawn(cause) => Self::Spawn(cause),
            LocalMasterError::Store(cause) => Self::Store(cause),
        }
    }
}

impl Embedded {
    /// Starts a master and a worker with these settings. 0 slots means one per core. Fails if a thread can't be
    /// started.
    pub async fn start(worker: &WorkerConfig, limits: &LimitsConfig) -> Result<Self, StartError> {
        let storage = SharedStorage::for_user(limits);
        let mut admission = Admission::new(limits, &BTreeMap::new(), SharedDirs::Any);
        admission.stores = Arc::clone(&storage.stores);
        admission.limits.jobs_kept_max = JOBS_KEPT_MAX;
        admission.unsorted_bytes_max = ClientSpace::unsorted_bytes_max(worker);
        admission.scan_bytes_max = Some(scan_bytes_max(worker));
        let spill = (worker.memory_bytes_max > 0).then(|| (client_spill_directory(worker), worker.memory_bytes_max));
        // A short job spends much of its time here, so the two nodes start on different threads.
        let starting = tasks::spawn(async move {
            let mut master = LocalMasterArgs::in_memory(admission);
            if let Some((directory, memory_bytes)) = spill {
                master = master.with_spill(directory, memory_bytes);
            }
            // Allow shorter shards, because dispatching a shard within one process needs no network round trip.
            master.tunables.scheduler.short_job_shard_min_ms = 2;
            LocalMaster::start(master).await
        });
        let worker = WorkerTree::start(worker_args(worker, limits, storage)).await;
        let master = starting.await.unwrap_or_else(|error| Err(ractor::SpawnErr::StartupFailed(error.into()).into()));
        match (&master, &worker) {
            (Ok((master, _)), Err(_)) => master.stop().await,
            (Err(_), Ok(worker)) => worker.stop().await,
            _ => {}
        }
        let (master, service) = master?;
        let (master, worker) = (Arc::new(master), Arc::new(worker?));
        // This master has one user, so the groups of a job may take half of the machine's memory.
        let job_bytes_max = limits.job_memory_bytes_max.max(memory_bytes_max().unwrap_or(u64::MAX) / 2);
        service.opener.ledger.memory().set_max(HeldKind::Jobs, job_bytes_max);
        let introducer = tasks::spawn(introduce(master.dispatcher(), worker.agent()));
        let monitor = tasks::spawn(monitor(Arc::clone(&master), Arc::clone(&worker)));
        Ok(Self { master, worker, service: Arc::new(service), introducer, monitor })
    }

    /// Returns the cluster as a [`JobService`].
    pub fn service(&self) -> Arc<dyn JobService> {
        Arc::clone(&self.service) as Arc<dyn JobService>
    }

    /// Returns the service as the traits that Quipu's own crates take.
    #[doc(hidden)]
    pub fn parts(&self) -> Arc<dyn parts::JobService> {
        Arc::clone(&self.service) as Arc<dyn parts::JobService>
    }

    pub(crate) fn pin(&self, job: JobId) -> JobPin {
        self.service.jobs.pin(job)
    }

    pub(crate) fn worker_budget(&self) -> Arc<ByteBudget> {
        self.worker.budget()
    }

    /// Stops the cluster, and cancels its unfinished jobs.
    pub async fn stop(self) {
        self.introducer.abort();
        self.monitor.abort();
        self.master.stop().await;
        self.worker.stop().await;
    }
}

fn slots_of(worker: &WorkerConfig) -> u32 {
    match worker.slots {
        0 => u32::try_from(quipu_calc::cores()).unwrap_or(1),
        slots => slots,
    }
}

/// Returns the memory for the text that a job has read and not yet parsed.
fn scan_bytes_max(worker: &WorkerConfig) -> u64 {
    match worker.memory_bytes_max {
        0 => worker.memory_bytes(slots_of(worker), memory_bytes_max()) / 4,
        bytes => bytes / 8,
    }
}

fn worker_args(worker: &WorkerConfig, limits: &LimitsConfig, storage: SharedStorage) -> WorkerTreeArgs {
    let slots = slots_of(worker);
    let boot_id = uuid::Uuid::new_v4();
    let identity = WorkerIdentity {
        node_id: NodeId::random(Role::Worker),
        generation: Generation(1),
        boot_id,
        slots,
        credits: slots * quipu_net::wire::CREDITS_PER_SLOT,
        zone: "embedded".into(),
        weight: 1,
        tier: worker.tier,
    };
    // The default memory budget assumes the default lookup limit, so raise the budget by as much as that limit was
    // raised.
    let lookups = limits.formula.effective().lookup_bytes_max;
    let more = lookups.saturating_sub(FormulaLimits::default().lookup_bytes_max);
    let memory_bytes_max =
        worker.memory_bytes(slots, memory_bytes_max()) + if worker.memory_bytes_max == 0 { more } else { 0 };
    let spilling = WorkerConfig { spill_dir: usable_spill_dir(worker), ..worker.clone() };
    WorkerTreeArgs {
        identity,
        embedded: true,
        retirement: Retirement::default(),
        memory_bytes_max,
        memory_growth: BudgetGrowth { slots, bytes_max: worker.grown_memory_bytes_max() },
        storage,
        exchange: RunExchange::embedded(RunStore::new(&spilling, memory_bytes_max, false)),
        cache: ShardCache::from_config(worker),
        before_task: None,
    }
}

/// Fails all jobs once a supervisor has given up, because nothing restarts a node of an embedded cluster.
async fn monitor(master: Arc<LocalMaster>, worker: Arc<WorkerTree>) {
    let node = tokio::select! {
        () = master.failed() => "master",
        () = worker.failed() => "worker",
    };
    let message = format!(
        "the {node} of the embedded cluster crashed repeatedly and has stopped; check the log and the process's limits \
         on memory and threads, and run the job in a new process"
    );
    match master.fail_jobs(ServiceError::new(Code::Panic, message)).await {}
}

/// Connects the agent to the dispatcher, and reconnects them after either restarts.
async fn introduce(
    mut dispatchers: watch::Receiver<Option<DispatcherHandle>>,
    mut agents: watch::Receiver<Option<ActorRef<AgentMessage>>>,
) {
    let connections = AtomicU64::new(0);
    loop {
        let both = (dispatchers.borrow_and_update().clone(), agents.borrow_and_update().clone());
        if let (Some(dispatcher), Some(agent)) = both {
            let worker = WorkerId(connections.fetch_add(1, Ordering::Relaxed) + 1);
            let link = Arc::new(LocalLink { agent: agent.clone() });
            // The dispatcher or the agent may already have died. Its replacement then appears in its watch channel, and
            // the next iteration connects it.
            dispatcher.worker_connected(worker, link);
            let to_master = Arc::new(move |event| dispatcher.handle_worker_event(worker, event));
            let _ = agent.cast(AgentMessage::Connected(to_master));
        }
        let gone = tokio::select! {
            changed = dispatchers.changed() => changed.is_err(),
            changed = agents.changed() => changed.is_err(),
        };
        if gone {
            return;
        }
    }
}

struct LocalLink {
    agent: ActorRef<AgentMessage>,
}

impl WorkerConnection for LocalLink {
    fn send(&self, command: WorkerCommand) {
        // Ignore a send error: a dead agent is restarted, and then reconnects.
        let _ = self.agent.cast(AgentMessage::Core(CoreEvent::Commanded(command)));
    }

    fn share_scan(&self, job: JobId, scan: ScannedInput) {
        let _ = self.agent.cast(AgentMessage::Core(CoreEvent::ScanShared(job, scan)));
    }

    fn close(&self) {
        let _ = self.agent.cast(AgentMessage::Core(CoreEvent::Disconnected));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;
    use quipu_api::driver::collect_results;
    use quipu_api::service::{JobState, SubmitRequest};
    use quipu_spec::job::{Axis, AxisValues, Dependency, JobKind, JobSpec, Reduction, TableInput};
    use ractor::ActorCell;
    use std::time::Duration;
    use tokio::time::timeout;

    const DEADLINE: Duration = Duration::from_secs(20);

    fn sweep(rows: i64) -> SubmitRequest {
        let values = AxisValues::IntRange { start: 0, stop: rows, step: 1 };
        let kind = JobKind::Sweep {
            formula: "x % 7".into(),
            name: "result".into(),
            axes: vec![Axis { name: "x".into(), values }],
        };
        let spec = JobSpec { reductions: vec![Reduction::Count, Reduction::Sum], ..JobSpec::new(kind) };
        SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }
    }

    async fn started(slots: u32) -> Embedded {
        let worker = WorkerConfig { slots, ..WorkerConfig::default() };
        Embedded::start(&worker, &LimitsConfig::default()).await.expect("starts")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn job_survives_actor_crashes() {
        let cluster = started(2).await;
        let service = cluster.service();
        let rows = 3_000_000;
        let job = service.submit(sweep(rows)).await.expect("accepted").id;
        let mut views = service.watch(job).await.expect("watched");
        while views.next().await.is_some_and(|view| view.shards.done < 2 && !view.state.is_final()) {}
        cluster.master.dispatcher().borrow().as_ref().expect("a dispatcher").cell().kill();
        cluster.worker.agent().borrow().as_ref().expect("an agent").get_cell().kill();
        let mut results = service.results(job).await.expect("results");
        let document = results.next().await.expect("a document").expect("no error");
        let expected = (0..rows).map(|x| x % 7).sum::<i64>();
        let expected = format!(
            "{{\"version\":1,\"rows\":{rows},\"failed\":0,\"result\":{{\"count\":{rows},\"sum\":{expected}}}}}\n"
        );
        assert_eq!(String::from_utf8_lossy(&document), expected, "every row once");
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn scan_of_a_csv_file_survives_actor_crashes() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let rows = String::from_iter((0..997).map(|x| format!("{x}\n")));
        std::fs::write(&file, "x\n".to_owned() + &rows.repeat(1_500)).expect("written");
        let schema = quipu_calc::table::infer_bytes(b"x\n1\n", true, Default::default()).expect("a table").schema;
        let input = TableInput::Shared { path: file.path().display().to_string(), version: None };
        let kind =
            JobKind::Map { formula: "x".into(), condition: Some("x < 9".into()), name: "y".into(), schema, input };
        let cluster = started(2).await;
        let service = cluster.parts();
        for reductions in [vec![Reduction::Count, Reduction::Variance], Vec::new()] {
            let run = async |crashes: bool| {
                let spec = JobSpec { reductions: reductions.clone(), ..JobSpec::new(kind.clone()) };
                let job = service.submit(SubmitRequest { spec, ..sweep(0) }).await.expect("accepted").id;
                let mut views = service.watch(job).await.expect("watched");
                let mut results = service.results(job).await.expect("results");
                if crashes {
                    while views.next().await.is_some_and(|view| view.shards.done == 0 && !view.state.is_final()) {}
                    let mut dispatchers = cluster.master.dispatcher();
                    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
                    cluster.worker.agent().borrow().as_ref().expect("an agent").get_cell().kill();
                    dispatchers.changed().await.expect("a new dispatcher");
                }
                let mut output = Vec::new();
                while let Some(chunk) = timeout(DEADLINE, results.next()).await.expect("the job continues") {
                    output.extend_from_slice(&chunk.expect("no error"));
                }
                output
            };
            assert_eq!(run(false).await, run(true).await);
        }
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn input_deleted_during_a_job_is_unreadable() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "x\n".to_owned() + &"1\n".repeat(500_000)).expect("written");
        let schema = quipu_calc::table::infer_bytes(b"x\n1\n", true, Default::default()).expect("a table").schema;
        let input = TableInput::Shared { path: file.path().display().to_string(), version: None };
        // The output is so long that the job cannot end before it is read.
        let formula = format!("\"{}\"", "a".repeat(1_000));
        let spec = JobSpec::new(JobKind::Map { formula, condition: None, name: "y".into(), schema, input });
        let cluster = started(1).await;
        let service = cluster.service();
        let job = service.submit(SubmitRequest { spec, ..sweep(0) }).await.expect("accepted").id;
        let mut results = service.results(job).await.expect("results");
        results.next().await.expect("rows").expect("no error");
        drop(file);
        let error = loop {
            if let Err(error) = timeout(DEADLINE, results.next()).await.expect("in time").expect("the job fails") {
                break error;
            }
        };
        assert_eq!(error.known_code(), Some(Code::UnreadableTable), "{error}");
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn back_to_back_jobs_all_succeed() {
        // A dispatcher that is still serving the previous job must not see a job before its spec is available, or the
        // job fails with `unknown_job`.
        let cluster = started(1).await;
        let service = cluster.service();
        for number in 0..500 {
            let job = service.submit(sweep(10)).await.expect("accepted").id;
            let mut results = service.results(job).await.expect("results");
            let document = results.next().await.expect("a document");
            assert!(document.is_ok(), "job {number}: {document:?}");
        }
        cluster.stop().await;
    }

    #[tokio::test]
    async fn spec_can_be_read_before_its_job_starts() {
        let cluster = started(1).await;
        let (service, mut request) = (cluster.service(), sweep(10));
        request.spec.queue.after = vec![Dependency { job: long_output(&*service).await, on: Default::default() }];
        let job = service.submit(request.clone()).await.expect("accepted").id;
        assert_eq!(service.job_detail(job).await.expect("the detail").spec.kind, request.spec.kind);
        cluster.stop().await;
    }

    /// Submits a job with several windows of output.
    async fn long_output(service: &dyn JobService) -> JobId {
        let mut request = sweep(100_000);
        request.spec.reductions.clear();
        let JobKind::Sweep { formula, .. } = &mut request.spec.kind else { unreachable!() };
        *formula = format!("\"{}\"", "a".repeat(2_000));
        service.submit(request).await.expect("accepted").id
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backpressure_survives_dispatcher_restart() {
        let cluster = started(1).await;
        let service = cluster.service();
        let job = long_output(&*service).await;
        let mut results = service.results(job).await.expect("results");
        let mut bytes = results.next().await.expect("rows").expect("no error").len();
        let stalled = async || {
            while !service.explain(job).await.unwrap_or_default().concat().contains("reads results more slowly") {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, stalled()).await.expect("the window fills");
        cluster.master.dispatcher().borrow().as_ref().expect("a dispatcher").cell().kill();
        timeout(DEADLINE, stalled()).await.expect("the window stays");
        while let Some(chunk) = timeout(DEADLINE, results.next()).await.expect("the job continues") {
            bytes += chunk.expect("no error").len();
        }
        assert!(bytes > 200_000_000, "{bytes}");
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn job_without_reader_finishes() {
        let cluster = started(1).await;
        let service = cluster.service();
        for had_reader in [false, true] {
            let job = long_output(&*service).await;
            if had_reader {
                service.results(job).await.expect("results").next().await;
            }
            timeout(DEADLINE, service.watch(job).await.expect("watched").count()).await.expect("in time");
            assert_eq!(service.job(job).await.expect("a view").state, JobState::Succeeded);
        }
        cluster.stop().await;
    }

    /// Kills each actor that a supervisor starts, until it starts no more.
    async fn kill_repeatedly<T>(mut actors: watch::Receiver<Option<T>>, cell: fn(&T) -> ActorCell) {
        loop {
            cell(actors.borrow_and_update().as_ref().expect("an actor")).kill();
            if actors.changed().await.is_err() {
                return;
            }
        }
    }

    /// Checks that `crash` fails a job that is running, one that is scheduled, and one that is submitted afterwards.
    async fn assert_crash_fails_jobs(cluster: &Embedded, node: &str, crash: impl Future<Output = ()>) {
        let service = cluster.parts();
        let served = service.submit(sweep(1 << 48)).await.expect("accepted").id;
        let mut views = service.watch(served).await.expect("watched");
        while views.next().await.expect("a view").state != JobState::Running {}
        // Without leases, the crashes cannot fail the job by poisoning one of its shards.
        service.pause_queue(None, true).await.expect("paused");
        let mut later = sweep(10);
        later.spec.queue.not_before_ms = Some(quipu_master_store::sequencer::unix_ms() + 3_600_000);
        let scheduled = service.submit(later).await.expect("accepted").id;
        let assert_fails = async |job| {
            let results = collect_results::<ServiceError>(&*service, job, |_| Ok(()));
            let error = timeout(DEADLINE, results).await.expect("in time").expect_err("no results");
            assert_eq!(error.known_code(), Some(Code::Panic), "{error}");
            assert!(error.message.starts_with(&format!("the {node} of the embedded cluster")), "{error}");
            assert_eq!(service.job(job).await.expect("a view").state, JobState::Failed);
        };
        tokio::join!(assert_fails(served), assert_fails(scheduled), crash);
        assert_fails(service.submit(sweep(10)).await.expect("accepted").id).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn jobs_fail_when_the_worker_crashes_too_often() {
        let cluster = started(1).await;
        let crash = kill_repeatedly(cluster.worker.agent(), |agent| agent.get_cell());
        assert_crash_fails_jobs(&cluster, "worker", crash).await;
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn jobs_fail_when_the_master_crashes_too_often() {
        let cluster = started(1).await;
        let crash = kill_repeatedly(cluster.master.dispatcher(), DispatcherHandle::cell);
        assert_crash_fails_jobs(&cluster, "master", crash).await;
        cluster.stop().await;
    }
}
