//! An in-process cluster: the master and worker actors of a real one, without listeners or configuration files.

use quipu_api::service::JobService;
use quipu_dataset::SharedStorage;
use quipu_master_core::dispatcher::{DispatcherArgs, DispatcherHandle, WorkerConnection};
use quipu_master_core::eval::{EvalConfig, EvalEngine};
use quipu_master_core::jobs::admission::Admission;
use quipu_master_core::jobs::entry::JobTable;
use quipu_master_core::jobs::opening::{JobOpener, ResultStorage};
use quipu_master_core::service::MasterService;
use quipu_master_core::tree::MasterTree;
use quipu_master_store::{Opened, StoreError};
use quipu_net::host::memory_bytes_max;
use quipu_net::wire::WorkerCommand;
use quipu_node::config::{LimitsConfig, WorkerConfig};
use quipu_node::files::SharedFolders;
use quipu_node::live::Live;
use quipu_spec::ids::{Generation, NodeId, Role, WorkerId};
use quipu_worker::cache::ShardCache;
use quipu_worker::core::{CoreEvent, Retirement, WorkerIdentity};
use quipu_worker::message::AgentMessage;
use quipu_worker::tree::{WorkerTree, WorkerTreeArgs};
use ractor::ActorRef;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Ended jobs that an embedded cluster keeps.
const JOBS_KEPT_MAX: usize = 1000;

/// A running embedded cluster.
pub struct Embedded {
    master: MasterTree,
    worker: WorkerTree,
    service: Arc<MasterService>,
    introducer: JoinHandle<()>,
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

impl Embedded {
    /// Starts a master and a worker with these settings; 0 slots mean one a core. Fails where a thread can't be
    /// started.
    pub async fn start(worker: &WorkerConfig, limits: &LimitsConfig) -> Result<Self, StartError> {
        let slots = match worker.slots {
            0 => std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(1)),
            slots => slots,
        };
        let (active_max, formula_limits) = (limits.jobs_active_max, limits.formula.clone());
        let eval = EvalEngine::new(EvalConfig { limits: limits.clone(), threads: 0 });
        // Nobody shares this master, so the groups of a job may take what the machine has room for.
        let job_bytes_max = limits.job_memory_bytes_max.max(memory_bytes_max().unwrap_or(u64::MAX) / 2);
        let storage = SharedStorage::of_user(limits);
        let stores = Arc::clone(&storage.stores);
        let limits = Admission { stores, ..Admission::new(limits, &BTreeMap::new(), SharedFolders::Any) };
        let jobs = Arc::new(JobTable::new(u64::MAX, true));
        let table = Arc::clone(&jobs);
        let store = Opened::in_memory().start(Arc::new(move |changes| table.apply(changes)))?;
        let opener = JobOpener {
            store: Arc::new(store),
            admission: Live::new(limits),
            uploads: None,
            results: ResultStorage::Memory,
            ledger: Arc::default(),
            sign: None,
        };
        opener.ledger.memory().set_max(quipu_master_store::memory::HeldKind::Jobs, job_bytes_max);
        let args = DispatcherArgs {
            tunables: Live::default(),
            formula_limits,
            jobs: Arc::clone(&jobs),
            nodes: Arc::default(),
            opener: opener.clone(),
            jobs_active_max: active_max,
            jobs_kept_max: JOBS_KEPT_MAX,
            catch_up_max: 0,
            disk_wait: Duration::ZERO,
            shared_files: true,
            metrics: Default::default(),
        };
        let nodes = Arc::clone(&args.nodes);
        let master = MasterTree::start(args).await?;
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
        let memory_bytes_max = worker.memory_bytes(slots, memory_bytes_max());
        let args = WorkerTreeArgs {
            identity,
            embedded: true,
            retirement: Retirement::default(),
            memory_bytes_max,
            storage,
            cache: ShardCache::of(worker),
            before_task: None,
        };
        let worker = WorkerTree::start(args).await?;
        let introducer = tokio::spawn(introduce(master.dispatcher(), worker.agent()));
        let service = Arc::new(MasterService {
            dispatcher: master.dispatcher(),
            jobs,
            nodes,
            opener,
            tokens: Arc::default(),
            joined: None,
            masters: None,
            eval,
        });
        Ok(Self { master, worker, service, introducer })
    }

    /// The cluster as a service.
    pub fn service(&self) -> Arc<dyn JobService> {
        Arc::clone(&self.service) as Arc<dyn JobService>
    }

    /// Stops everything; jobs that have not ended are cancelled.
    pub async fn stop(self) {
        self.introducer.abort();
        self.master.stop().await;
        self.worker.stop().await;
    }
}

/// Connects agent and dispatcher, again after a restart of either.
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
            // Either may be gone again by now; its successor then appears in its watch.
            dispatcher.worker_connected(worker, link);
            let to_master = Arc::new(move |event| dispatcher.worker_said(worker, event));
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
        // An agent that is gone is restarted and connects anew.
        let _ = self.agent.cast(AgentMessage::Core(CoreEvent::Commanded(command)));
    }

    fn close(&self) {
        let _ = self.agent.cast(AgentMessage::Core(CoreEvent::Disconnected));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;
    use quipu_api::service::SubmitRequest;
    use quipu_spec::job::{Axis, AxisValues, JobKind, JobSpec, Reduction};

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
    async fn job_survives_the_death_of_its_dispatcher_and_of_its_agent() {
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
    async fn jobs_that_follow_each_other_closely_are_all_served() {
        // A job was shown to a dispatcher that just served the next one before its spec was available: one in ten
        // failed with `unknown_job`.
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
}
