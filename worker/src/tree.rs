//! The supervision tree of a worker.
//!
//! ```text
//! supervisor (one for one, 20 restarts in 10 s)
//!  |- agent                the only one that talks to the master
//!  |- executor 0           its own OS thread
//!  `- executor N-1
//! ```
//! A restarted executor reports to the agent; a restarted agent is announced to the executors and, through
//! [`WorkerTree::agent`], to the task that keeps the connection to the master.

use crate::agent::{Agent, AgentArgs};
use crate::cache::ShardCache;
use crate::core::{Retirement, WorkerIdentity};
use crate::exchange::RunExchange;
use crate::executor::{BeforeTask, Executor, ExecutorArgs};
use crate::message::{AgentMessage, ExecutorMessage};
use futures_util::FutureExt;
use parking_lot::Mutex;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::{BudgetGrowth, RunMemory};
use quipu_dataset::SharedStorage;
use quipu_net::supervise::{ChildSpec, RestartIntensity, Supervisor, SupervisorArgs, SupervisorMessage, shut_down};
use quipu_net::wire::SPARE_SLOTS;
use quipu_spec::evaluation::FormulaLimits;
use ractor::{Actor, ActorRef, SpawnErr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long child actors may take to stop. It is long enough to finish a block of the slowest formula.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Lookup files may use `worker.memory_bytes_max / LOOKUPS_PART` bytes, in addition to `worker.memory_bytes_max`. An
/// embedded worker has no tenants, so it allows the largest lookups that a job may have.
const LOOKUPS_PART: u64 = 4;

pub struct WorkerTreeArgs {
    pub identity: WorkerIdentity,
    pub embedded: bool,
    pub retirement: Retirement,
    /// The memory limit in bytes for all executors together (`worker.memory_bytes_max`).
    pub memory_bytes_max: u64,
    /// How far that limit grows for a wide table.
    pub memory_growth: BudgetGrowth,
    /// The shared storage in which tables may be opened by path.
    pub storage: SharedStorage,
    pub exchange: Arc<RunExchange>,
    /// The cache of shard outputs, if `worker.cache_dir` is set.
    pub cache: Option<Arc<ShardCache>>,
    /// A hook that is called with each task before it runs. Tests use it to inject a panic.
    pub before_task: Option<BeforeTask>,
}

pub struct WorkerTree {
    supervisor: ActorRef<SupervisorMessage>,
    agent: watch::Receiver<Option<ActorRef<AgentMessage>>>,
    left: watch::Receiver<bool>,
    budget: Arc<ByteBudget>,
}

/// The live executors, by slot.
type Executors = Arc<Mutex<Vec<Option<ActorRef<ExecutorMessage>>>>>;
type MakeExecutorArgs = Arc<dyn Fn(usize, ActorRef<AgentMessage>) -> ExecutorArgs + Send + Sync>;

impl WorkerTree {
    /// Starts the supervisor, the agent and the executors. Fails if a thread or an actor can't be started.
    pub async fn start(args: WorkerTreeArgs) -> Result<Self, SpawnErr> {
        let slots = (args.identity.slots + SPARE_SLOTS) as usize;
        let executors: Executors = Arc::new(Mutex::new(vec![None; slots]));
        let (agent_sender, agent) = watch::channel(None);
        let agent_sender = Arc::new(agent_sender);
        let (left_sender, left) = watch::channel(false);
        let agent_args = AgentArgs {
            identity: args.identity,
            embedded: args.embedded,
            retirement: args.retirement,
            exchange: Arc::clone(&args.exchange),
            storage: crate::storage::probed(&args.storage),
            prober: Default::default(),
            lookup_bytes_max: if args.embedded {
                FormulaLimits::CEILING.lookup_bytes_max
            } else {
                args.memory_bytes_max / LOOKUPS_PART
            },
            left: left_sender,
        };

        let budget = ByteBudget::new("worker.memory_bytes_max", args.memory_bytes_max);
        let memory = RunMemory::growing(Arc::clone(&budget), args.memory_growth);
        let storage = Arc::new(args.storage);
        let mut children = Vec::with_capacity(slots + 1);
        children.push(agent_child(agent_args, Arc::clone(&agent_sender), Arc::clone(&executors)));
        let executor_args: MakeExecutorArgs = Arc::new(move |slot, agent| ExecutorArgs {
            slot,
            agent,
            memory: Arc::clone(&memory),
            storage: Arc::clone(&storage),
            exchange: Arc::clone(&args.exchange),
            cache: args.cache.clone(),
            before_task: args.before_task.clone(),
        });
        children.extend(
            (0..slots)
                .map(|slot| executor_child(slot, agent.clone(), Arc::clone(&executors), Arc::clone(&executor_args))),
        );
        let supervisor_args =
            SupervisorArgs { name: "worker".into(), children, intensity: RestartIntensity::default() };
        let (supervisor, _) = Actor::spawn(None, Supervisor, supervisor_args).await?;
        Ok(Self { supervisor, agent, left, budget })
    }

    /// Returns the memory budget of the executors.
    pub fn budget(&self) -> Arc<ByteBudget> {
        Arc::clone(&self.budget)
    }

    pub fn agent(&self) -> watch::Receiver<Option<ActorRef<AgentMessage>>> {
        self.agent.clone()
    }

    pub fn left(&self) -> watch::Receiver<bool> {
        self.left.clone()
    }

    pub async fn failed(&self) {
        // Ignore the result: the wait ends when the supervisor stops, for whatever reason.
        let _ = self.supervisor.wait(None).await;
    }

    pub async fn stop(&self) {
        shut_down(&self.supervisor, STOP_TIMEOUT).await;
    }
}

fn agent_child(
    args: AgentArgs,
    sender: Arc<watch::Sender<Option<ActorRef<AgentMessage>>>>,
    executors: Executors,
) -> ChildSpec {
    ChildSpec::new("agent", move |supervisor| {
        let (args, sender, executors) = (args.clone(), Arc::clone(&sender), Arc::clone(&executors));
        async move {
            let (agent, _) = Actor::spawn_linked(None, Agent, args, supervisor).await?;
            sender.send_replace(Some(agent.clone()));
            for executor in executors.lock().iter().flatten() {
                // Ignore a failed send: if the executor has stopped, the restarted executor looks up the new agent
                // itself.
                let _ = executor.cast(ExecutorMessage::ServeAgent(agent.clone()));
            }
            Ok(agent.get_cell())
        }
        .boxed()
    })
}

fn executor_child(
    slot: usize,
    agent: watch::Receiver<Option<ActorRef<AgentMessage>>>,
    executors: Executors,
    args: MakeExecutorArgs,
) -> ChildSpec {
    ChildSpec::new(format!("executor {slot}"), move |supervisor| {
        let (agent, executors, args) = (agent.clone(), Arc::clone(&executors), Arc::clone(&args));
        async move {
            let Some(agent) = agent.borrow().clone() else {
                return Err(SpawnErr::StartupFailed("the agent starts before its executors".into()));
            };
            let executor = Executor::start(args(slot, agent), supervisor).await?;
            executors.lock()[slot] = Some(executor.clone());
            Ok(executor.get_cell())
        }
        .boxed()
    })
    .concurrent()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::CoreEvent;
    use quipu_net::wire::{Lease, Payload, ShardInput, WorkerCommand, WorkerEvent};
    use quipu_spec::evaluation::FormulaLimits;
    use quipu_spec::ids::{AttemptId, Epoch, Generation, JobId, NodeId, Role, ShardId};
    use quipu_spec::job::{JobKind, JobSpec};
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::sync::mpsc;

    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn next(events: &mut mpsc::UnboundedReceiver<WorkerEvent>) -> WorkerEvent {
        tokio::time::timeout(TIMEOUT, events.recv()).await.expect("an event in time").expect("the worker lives")
    }

    #[tokio::test]
    async fn panicking_executor_is_restarted() {
        let panicked = Arc::new(AtomicBool::new(false));
        let before_task: BeforeTask = {
            let panicked = Arc::clone(&panicked);
            Arc::new(move |_| assert!(panicked.swap(true, Ordering::SeqCst), "the first attempt dies"))
        };
        let identity = WorkerIdentity {
            node_id: NodeId::random(Role::Worker),
            generation: Generation(1),
            boot_id: uuid::Uuid::nil(),
            slots: 1,
            credits: 2,
            zone: String::new(),
            weight: 1,
            tier: Default::default(),
        };
        let args = WorkerTreeArgs {
            identity,
            embedded: true,
            retirement: Retirement::default(),
            memory_bytes_max: 1 << 20,
            memory_growth: BudgetGrowth::default(),
            storage: SharedStorage::for_user(&Default::default()),
            exchange: RunExchange::embedded(crate::exchange::RunStore::new(&Default::default(), 0, false)),
            cache: None,
            before_task: Some(before_task),
        };
        let tree = WorkerTree::start(args).await.expect("starts");
        let agent = tree.agent().borrow().clone().expect("an agent");
        let (sender, mut events) = mpsc::unbounded_channel();
        let to_master = Arc::new(move |event| {
            let _ = sender.send(event);
        });
        agent.cast(AgentMessage::Connected(to_master)).expect("agent lives");
        assert!(matches!(next(&mut events).await, WorkerEvent::Joined(_)));
        let send = |command| agent.cast(AgentMessage::Core(CoreEvent::Commanded(command))).expect("agent lives");
        send(WorkerCommand::Welcome { epoch: Epoch(1), lease_ttl_ms: 1000, store: uuid::Uuid::nil() });
        let spec = Arc::new(JobSpec::new(JobKind::Eval { formulas: vec![] }));
        send(WorkerCommand::OpenJob {
            job: JobId(1),
            spec,
            limits: FormulaLimits::default(),
            traceparent: None,
            is_recheck: false,
        });
        let lease = |attempt| Lease { epoch: Epoch(1), job: JobId(1), shard: ShardId(0), attempt: AttemptId(attempt) };
        let run = |attempt| {
            let input = ShardInput::Formulas(vec!["1 + 2".into()]);
            send(WorkerCommand::LeaseShard {
                lease: lease(attempt),
                first_row: 0,
                rows: 1,
                input,
                runs: Default::default(),
                deadline_ms: None,
                trace: None,
                proof: None,
            });
        };
        run(1);
        assert_eq!(next(&mut events).await, WorkerEvent::ShardAccepted(lease(1)));
        loop {
            match next(&mut events).await {
                WorkerEvent::ShardFailed { lease: failed, .. } => break assert_eq!(failed, lease(1)),
                WorkerEvent::ShardProgressed { .. } => {}
                other => panic!("{other:?}"),
            }
        }
        run(2);
        let output = loop {
            match next(&mut events).await {
                WorkerEvent::ShardCompleted { lease: done, output, .. } if done == lease(2) => break output,
                WorkerEvent::ShardAccepted(_) | WorkerEvent::ShardProgressed { .. } => {}
                other => panic!("{other:?}"),
            }
        };
        let Payload::Inline(bytes) = output.payload else { panic!("{output:?}") };
        assert_eq!(&bytes[..], b"{\"index\":0,\"type\":\"int\",\"value\":3}\n");
        tree.stop().await;
    }
}
