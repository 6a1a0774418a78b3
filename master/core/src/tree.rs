//! The supervision tree of a master.
//!
//! ```text
//! supervisor (one for one, 20 restarts in 10 s)
//!  `- dispatcher           the scheduler's shell; restarts under a new epoch from the table of jobs
//! ```
//! Gossip, worker connections and HTTP are not actors. They are tasks that `quipu-master` starts and stops with the
//! node.

use crate::dispatcher::{DispatcherArgs, DispatcherHandle};
use futures_util::FutureExt;
use quipu_master_cluster::leadership::{Lead, Leadership};
use quipu_master_store::StoreError;
use quipu_net::supervise::{ChildSpec, RestartIntensity, Supervisor, SupervisorArgs, SupervisorMessage, shut_down};
use quipu_net::tasks;
use ractor::{Actor, ActorRef, SpawnErr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How long the dispatcher may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay before restarting a supervision tree that has failed. A new leader may still be waiting to hear from the
/// other masters, and a deposed leader may not know yet that it was deposed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of consecutive failures while this master is confirmed as the leader. More failures indicate a
/// local fault, and the master stops retrying.
const FAILURES_MAX: u32 = 50;

/// Reloads the state that a new leader needs before it begins.
pub type BeforeLeading = Box<dyn Fn() -> Result<(), StoreError> + Send + Sync>;

/// The supervision tree of a master with a replicated log. It runs only while that master leads.
pub struct LeadersTree {
    dispatcher: watch::Receiver<Option<DispatcherHandle>>,
    stop: CancellationToken,
    gave_up: CancellationToken,
    task: JoinHandle<()>,
}

impl LeadersTree {
    pub fn start(args: DispatcherArgs, leadership: Leadership, before: BeforeLeading) -> Self {
        let (sender, dispatcher) = watch::channel(None);
        let (stop, gave_up) = (CancellationToken::new(), CancellationToken::new());
        let keeper = TreeKeeper { args, leadership, before, sender: Arc::new(sender), stop: stop.clone() };
        let signal = gave_up.clone();
        let task = tasks::spawn(async move {
            if keeper.run().await.is_err() {
                signal.cancel();
            }
        });
        Self { dispatcher, stop, gave_up, task }
    }
}

struct TreeKeeper {
    args: DispatcherArgs,
    leadership: Leadership,
    before: BeforeLeading,
    sender: Arc<watch::Sender<Option<DispatcherHandle>>>,
    stop: CancellationToken,
}

/// The error returned when the supervision tree keeps failing although this master is the leader.
struct GaveUp;

impl TreeKeeper {
    /// Runs a supervision tree until the term ends or the master stops. Returns true if the tree failed before that.
    async fn lead(&self, term: u64) -> bool {
        let start = async {
            (self.before)().map_err(|error| SpawnErr::StartupFailed(error.into()))?;
            MasterTree::start_as(self.args.clone(), Arc::clone(&self.sender)).await
        };
        // The start must be cancellable: without a quorum, the dispatcher's first command is never decided.
        let tree = match self.stop.run_until_cancelled(start).await {
            Some(Ok(tree)) => tree,
            Some(Err(error)) => {
                tracing::debug!(term, %error, "this master is not ready to lead yet");
                return true;
            }
            None => return false,
        };
        let lead = Lead::Here { term };
        let has_failed = tokio::select! {
            () = self.leadership.over(&lead) => false,
            () = tree.failed() => true,
            () = self.stop.cancelled() => false,
        };
        self.sender.send_replace(None);
        tree.stop().await;
        has_failed
    }

    async fn run(self) -> Result<(), GaveUp> {
        let mut failures = 0;
        loop {
            let term = tokio::select! {
                biased;
                () = self.stop.cancelled() => return Ok(()),
                term = self.leadership.won() => term,
            };
            let has_failed = self.lead(term).await;
            self.args.nodes.unlink_all();
            // The next leader continues these jobs. If that is this master again, it reloads them from the store.
            for job in self.args.jobs.active() {
                self.args.jobs.stop_serving(job.id, false);
            }
            if !has_failed {
                failures = 0;
                continue;
            }
            failures = if self.args.opener.store.confirm_lead().await.is_ok() { failures + 1 } else { 0 };
            if failures > FAILURES_MAX {
                return Err(GaveUp);
            }
            tokio::select! {
                () = sleep(RETRY_PAUSE) => {}
                () = self.stop.cancelled() => return Ok(()),
            }
        }
    }
}

/// The supervision tree of a master, with or without a replicated log.
pub enum NodeTree {
    Alone(MasterTree),
    Shared(LeadersTree),
}

impl NodeTree {
    pub fn dispatcher(&self) -> watch::Receiver<Option<DispatcherHandle>> {
        match self {
            Self::Alone(tree) => tree.dispatcher(),
            Self::Shared(tree) => tree.dispatcher.clone(),
        }
    }

    /// Resolves when restarting the dispatcher has failed too often.
    pub async fn failed(&self) {
        match self {
            Self::Alone(tree) => tree.failed().await,
            Self::Shared(tree) => tree.gave_up.cancelled().await,
        }
    }

    pub async fn stop(self) {
        match self {
            Self::Alone(tree) => tree.stop().await,
            Self::Shared(tree) => {
                tree.stop.cancel();
                // A panic was logged where it happened.
                let _ = tree.task.await;
            }
        }
    }
}

pub struct MasterTree {
    supervisor: ActorRef<SupervisorMessage>,
    dispatcher: watch::Receiver<Option<DispatcherHandle>>,
}

impl MasterTree {
    pub async fn start(args: DispatcherArgs) -> Result<Self, SpawnErr> {
        Self::start_as(args, Arc::new(watch::Sender::new(None))).await
    }

    /// Like [`Self::start`], but publishes each dispatcher through an existing `sender`.
    async fn start_as(
        args: DispatcherArgs,
        sender: Arc<watch::Sender<Option<DispatcherHandle>>>,
    ) -> Result<Self, SpawnErr> {
        let dispatcher = sender.subscribe();
        let child = ChildSpec::new("dispatcher", move |supervisor| {
            let (args, sender) = (args.clone(), Arc::clone(&sender));
            async move {
                let dispatcher = DispatcherHandle::start(args, supervisor).await?;
                let cell = dispatcher.cell();
                sender.send_replace(Some(dispatcher));
                Ok(cell)
            }
            .boxed()
        });
        let args =
            SupervisorArgs { name: "master".into(), children: vec![child], intensity: RestartIntensity::default() };
        let (supervisor, _) = Actor::spawn(None, Supervisor, args).await?;
        Ok(Self { supervisor, dispatcher })
    }

    pub fn dispatcher(&self) -> watch::Receiver<Option<DispatcherHandle>> {
        self.dispatcher.clone()
    }

    /// Resolves when the supervisor has stopped restarting the dispatcher.
    pub async fn failed(&self) {
        // Ignore the result: the wait ends whenever the supervisor stops, for any reason.
        let _ = self.supervisor.wait(None).await;
    }

    /// Stops the dispatcher; jobs that have not ended are cancelled.
    pub async fn stop(&self) {
        shut_down(&self.supervisor, STOP_TIMEOUT).await;
    }
}
