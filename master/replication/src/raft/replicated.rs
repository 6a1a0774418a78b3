//! Proposes commands: packs them into entries, and reports their outcomes.

use super::log::LogStore;
use super::machine::Machine;
use super::snapshot::SnapshotData;
use super::vitals::Vitals;
use super::{Answer, MemberId, Proposal, Raft, Types, stopped};
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::network::NetSnapshot;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::OneshotReceiverOf;
use openraft::{Config, Instant, RaftNetworkFactory, ReadPolicy};
use quipu_master_store::StoreError;
use quipu_master_store::command::{Command, CommandOutcome, LogEntry};
use quipu_master_store::metrics::StoreMetrics;
use quipu_master_store::sequencer::{Decided, Sequencer, bytes_of, unix_ms};
use quipu_master_store::wire::level_of;
use quipu_net::tasks;
use quipu_spec::ids::JobId;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum number of commands per entry.
const ENTRY_COMMANDS_MAX: usize = 1_000;
/// Maximum bytes per entry, unless a single proposal is larger. The limit is low because a heartbeat waits behind the
/// preceding entry.
const ENTRY_BYTES_MAX: usize = 256 << 10;
/// Maximum number of entries in flight. Proposals that arrive meanwhile share the next entry.
const ENTRIES_MAX: usize = 8;
/// Threads of the log's runtime: one applies entries or installs a snapshot, one writes the log, and one runs the other
/// tasks.
const THREADS: usize = 3;
/// Timeout for a leader to confirm its leadership and apply the committed entries.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the followers may be silent, in multiples of the leader's lease, before the leader stops waiting to renew
/// it. By then they may have elected another leader.
const STALL_LEASES: u32 = 4;
/// How long a shutdown waits for the outcomes of pending proposals.
const LAST_ANSWERS: Duration = Duration::from_secs(2);

/// The sequencer of a replicated log. The leader commits with a quorum, and every other master refuses proposals.
pub(super) struct Replicated {
    raft: Raft,
    /// The highest feature level that every master can apply.
    level: AtomicU32,
    vitals: Arc<Vitals>,
    queue: Option<mpsc::UnboundedSender<Proposed>>,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    metrics: StoreMetrics,
    /// Bytes of commands that are not decided yet.
    bytes: AtomicUsize,
}

struct Proposed {
    commands: Vec<Command>,
    bytes: usize,
    decided: Decided,
}

/// An entry in flight.
struct Sent {
    at: std::time::Instant,
    /// The command count, the bytes and the callback of each proposal in the entry.
    proposers: Vec<(usize, usize, Decided)>,
    answer: OneshotReceiverOf<Types, ClientWriteResult<Types>>,
}

impl Replicated {
    /// Runs the log on its own runtime, so that waiting for the disk blocks no other work, and no other work delays a
    /// heartbeat. Fails if the log cannot be read.
    pub(super) fn start<N>(
        id: MemberId,
        config: Arc<Config>,
        network: N,
        log: LogStore<Types>,
        machine: Machine,
        metrics: StoreMetrics,
        vitals: Arc<Vitals>,
    ) -> Result<(Self, Raft), StoreError>
    where
        N: RaftNetworkFactory<Types>,
        N::Network: NetSnapshot<Types, SnapshotData = SnapshotData>,
    {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("raft")
            .enable_all()
            .build()
            .map_err(|error| StoreError::io("start the log's runtime", "", error))?;
        let (queue, proposed) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared { metrics, ..Shared::default() });
        let (theirs, (started, starting)) = (Arc::clone(&shared), std::sync::mpsc::sync_channel(1));
        let run = async move {
            let raft = match Raft::new(id, config, network, log, machine).await {
                Ok(raft) => raft,
                Err(error) => return drop(started.send(Err(stopped(error)))),
            };
            // The caller of `start` is waiting for this message, so sending cannot fail.
            let _ = started.send(Ok(raft.clone()));
            send(&raft, proposed, theirs).await;
            if let Err(error) = raft.shutdown().await {
                tracing::error!(error = %error, "end the log");
            }
        };
        let thread = std::thread::Builder::new()
            .name("raft".into())
            // Run as a task, so that a proposal wakes one thread and not two. A panic was logged where it happened.
            .spawn(move || drop(runtime.block_on(async { tasks::spawn(run).await })))
            .map_err(|error| StoreError::io("start the log's thread", "", error))?;
        let raft = starting.recv().unwrap_or_else(|_| Err(stopped("an internal error; see the log")))?;
        Ok((
            Self {
                raft: raft.clone(),
                level: AtomicU32::new(u32::MAX),
                vitals,
                queue: Some(queue),
                shared,
                thread: Some(thread),
            },
            raft,
        ))
    }
}

impl Sequencer for Replicated {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        let agreed = self.feature_level();
        if let Some(needed) = commands.iter().map(level_of).find(|needed| *needed > agreed) {
            return decided(Err(StoreError::OlderMaster { needed, agreed }));
        }
        // Refuse after a clock jump, because commands that delete or schedule were derived from the clock.
        if self.vitals.has_clock_jumped() {
            return decided(Err(StoreError::NotLeader { leader: None }));
        }
        let bytes = commands.iter().map(bytes_of).sum();
        self.shared.bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(queue) = &self.queue
            && let Err(mpsc::error::SendError(refused)) = queue.send(Proposed { commands, bytes, decided })
        {
            self.shared.decided(refused.bytes, refused.decided, Err(stopped("its thread ended")));
        }
    }

    fn confirm_lead(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(confirm_lead(&self.raft))
    }

    fn limit_features(&self, level: u32) {
        self.level.store(level, Ordering::Relaxed);
    }

    fn feature_level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    fn waiting_bytes(&self) -> usize {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    /// Returns `None` even after a failure. A master whose log has failed exits while the others continue, so its
    /// clients should retry.
    fn failure(&self) -> Option<StoreError> {
        None
    }
}

impl Drop for Replicated {
    fn drop(&mut self) {
        drop(self.queue.take());
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was logged where it happened.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn decided(&self, bytes: usize, decided: Decided, outcome: Result<Vec<CommandOutcome>, StoreError>) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        decided(outcome);
    }
}

fn proposal(commands: Vec<Command>) -> Proposal {
    Proposal(LogEntry { now_ms: unix_ms(), commands }.to_bytes().into())
}

async fn confirm_lead(raft: &Raft) -> Result<(), StoreError> {
    let confirmed = tokio::time::timeout(CONFIRM_TIMEOUT, raft.ensure_linearizable(ReadPolicy::ReadIndex)).await;
    confirmed.ok().and_then(Result::ok).map(drop).ok_or(StoreError::NotLeader { leader: None })
}

/// Waits for a heartbeat to renew the leader's lease after a short stall. openraft refuses entries once the followers
/// have been silent for the duration of the lease, and a refusal stops the dispatcher.
async fn renew_lease(raft: &Raft) {
    let lease = Duration::from_millis(raft.config().election_timeout_max);
    let silence =
        || raft.metrics().borrow_watched().last_quorum_acked.as_ref().map_or(Duration::ZERO, |acked| acked.elapsed());
    while silence() > lease / 2 && confirm_lead(raft).await.is_err() && silence() < lease * STALL_LEASES {
        tokio::time::sleep(lease / 10).await;
    }
}

/// Sends entries until the store is closed.
async fn send(raft: &Raft, mut queue: mpsc::UnboundedReceiver<Proposed>, shared: Arc<Shared>) {
    let (sent, answered) = mpsc::channel(ENTRIES_MAX);
    let answers = tasks::spawn(answer_proposers(raft.clone(), answered, shared));
    let mut next = queue.recv().await;
    while let (Some(first), Ok(slot)) = (next.take(), sent.reserve().await) {
        renew_lease(raft).await;
        let (mut commands, mut bytes, mut proposers) = (Vec::new(), 0, Vec::new());
        let mut add = |proposed: Proposed| {
            proposers.push((proposed.commands.len(), proposed.bytes, proposed.decided));
            bytes += proposed.bytes;
            commands.extend(proposed.commands);
            (commands.len(), bytes)
        };
        let (mut commands_now, mut bytes_now) = add(first);
        while let Ok(proposed) = queue.try_recv() {
            if commands_now + proposed.commands.len() > ENTRY_COMMANDS_MAX
                || bytes_now + proposed.bytes > ENTRY_BYTES_MAX
            {
                next = Some(proposed);
                break;
            }
            (commands_now, bytes_now) = add(proposed);
        }
        let (responder, answer) = ProgressResponder::complete_only();
        if let Err(error) = raft.client_write_ff(proposal(commands), Some(responder)).await {
            // The responder was dropped, so the task that awaits the answer sees the failure.
            tracing::error!(error = %error, "the log has failed; nothing more is accepted");
        }
        slot.send(Sent { at: std::time::Instant::now(), proposers, answer });
        if next.is_none() {
            next = queue.recv().await;
        }
    }
    drop(sent);
    // Without a quorum, the answers may never arrive.
    let _ = tokio::time::timeout(LAST_ANSWERS, answers).await;
}

/// Reports the outcomes of commands to their proposers, in the order of the entries.
async fn answer_proposers(raft: Raft, mut answered: mpsc::Receiver<Sent>, shared: Arc<Shared>) {
    while let Some(Sent { at, proposers, answer }) = answered.recv().await {
        let outcomes = match answer.await {
            Ok(Ok(response)) => {
                let Answer { outcomes, to_settle } = response.data;
                shared.metrics.commit.observe_time(at.elapsed());
                shared.metrics.commit_commands.observe(outcomes.len() as u64);
                settle(&raft, to_settle).await;
                Ok(outcomes)
            }
            Ok(Err(error)) => Err(refusal(error)),
            // This master's Raft node has stopped. The outcome is unknown, because the next leader may have the entry.
            Err(_) => Err(StoreError::Undecided),
        };
        let mut outcomes = outcomes.map(Vec::into_iter);
        for (count, bytes, decided) in proposers {
            let theirs = match &mut outcomes {
                Ok(outcomes) => Ok(outcomes.by_ref().take(count).collect()),
                Err(error) => Err(error.clone()),
            };
            shared.decided(bytes, decided, theirs);
        }
    }
}

/// Queues or fails the dependents of ended jobs, in separate log entries. If this master loses leadership, the next
/// leader does so.
async fn settle(raft: &Raft, mut jobs: Vec<JobId>) {
    while !jobs.is_empty() {
        let commands = jobs.into_iter().map(|job| Command::Settle { job }).collect();
        let Ok(response) = raft.client_write(proposal(commands)).await else { return };
        jobs = response.data.to_settle;
    }
}

fn refusal(error: ClientWriteError<Types>) -> StoreError {
    match error {
        ClientWriteError::ForwardToLeader(to) => StoreError::NotLeader { leader: to.leader_node.map(|node| node.addr) },
        ClientWriteError::LogEntryDiscarded(_) => StoreError::Undecided,
        error => stopped(error),
    }
}
