//! The dispatcher: the actor around the scheduler.
//!
//! The master's supervisor owns it. It converts messages to events, steps the scheduler and executes the effects in
//! order: a record is written before its acknowledgement. After a crash it restarts under a new epoch, recovers its
//! jobs and their recorded shards from the job table, and welcomes the workers again. A restarted master has an empty
//! table, and activates the jobs that are queued in the store.
//!
//! ```text
//!   handle --+-- control --> actor: state --+-- core        scheduler, clock, event queue
//!            |                              |-- phases      the phase of each job
//!            |                              |-- peers       connected workers and the jobs announced to them
//!            |                              |-- recorder    completions being written to the store
//!            |                              |-- serving     opens queued jobs
//!            |                              |-- merging     compacts groups in the background
//!            |                              |-- stages      indexing and merging by workers
//!            |                              |-- storage     which workers share a job's inputs and output
//!            |                              |-- outputs     commits and aborts of the files that workers write
//!            |                              `-- housekeeping time-driven work
//!            `-- bytes ----> transfers      inputs and outputs, which never wait for the actor
//! ```
//! [`state`] owns these parts and calls them. [`phase`] has the diagram of a job's phases, and
//! [`quipu_master_jobs::attempts`] tracks the state of each attempt.

mod core;
mod handle;
mod housekeeping;
mod job_end;
mod leasing;
mod merging;
mod peers;
mod phase;
mod pinning;
mod recording;
mod reducing;
mod selecting;
mod serving;
pub(crate) mod spans;
mod state;
#[cfg(test)]
mod tests;
mod transfers;

pub use handle::DispatcherHandle;
pub use transfers::WorkerConnection;

use crate::metrics::DispatchMetrics;
use housekeeping::DueRead;
use quipu_api::service::ServiceError;
use quipu_master_cluster::nodes::NodeTable;
use quipu_master_input::assembly::IndexAssembly;
use quipu_master_input::table_index::IndexProgress;
use quipu_master_jobs::attempts::AttemptTable;
use quipu_master_jobs::entry::{JobEntry, JobTable};
use quipu_master_jobs::opening::JobOpener;
use quipu_master_stages::outputs::AbortStage;
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::record::OutputState;
use quipu_master_store::{Store, StoreError};
use quipu_net::wire::{Lease, ShardOutput, WorkerEvent};
use quipu_node::config::{NamespaceQuota, SchedulerSettings};
use quipu_node::live::Live;
use quipu_scheduler::{GroupTerms, SchedulerConfig, SchedulerEvent};
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::{Epoch, JobId, NodeId, WorkerId};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use recording::RecordedShard;
use state::DispatcherState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use transfers::{StoredOutput, TransferError, Transfers};

#[derive(Clone)]
pub struct DispatcherArgs {
    pub tunables: Live<Tunables>,
    pub formula_limits: FormulaLimits,
    pub jobs: Arc<JobTable>,
    pub nodes: Arc<NodeTable>,
    /// The store, and everything else that is needed to open a job.
    pub opener: JobOpener,
    /// The maximum number of concurrently active jobs.
    pub jobs_active_max: usize,
    /// The maximum number of finished jobs that are retained.
    pub jobs_kept_max: usize,
    /// The maximum number of a schedule's missed runs that are caught up.
    pub catch_up_max: u32,
    /// How long a job waits for disk space.
    pub disk_wait: Duration,
    /// Whether workers open a table's file themselves, by its path.
    pub shared_files: bool,
    pub metrics: DispatchMetrics,
}

/// The dispatcher's settings that can change at run time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tunables {
    pub scheduler: SchedulerConfig,
    /// The limits that a namespace's jobs share, for namespaces that are named in the configuration.
    pub namespaces: BTreeMap<Arc<str>, GroupTerms>,
    /// The minimum fraction of shards to verify, in thousandths, for each namespace that configures it.
    pub verified_permille: BTreeMap<Arc<str>, u32>,
}

impl Tunables {
    pub fn new(scheduler: &SchedulerSettings, namespaces: &BTreeMap<Namespace, NamespaceQuota>) -> Self {
        let terms = |(name, quota): (&Namespace, &NamespaceQuota)| {
            let weight = quota.weight.unwrap_or(GroupTerms::default().weight);
            (name.to_string().into(), GroupTerms { weight, rows_per_s: quota.rows_per_s_max })
        };
        let verified =
            |(name, quota): (&Namespace, &NamespaceQuota)| Some((name.to_string().into(), quota.verify_permille?));
        Self {
            scheduler: scheduler.clone().into(),
            namespaces: namespaces.iter().map(terms).collect(),
            verified_permille: namespaces.iter().filter_map(verified).collect(),
        }
    }
}

/// Values that stay constant for the lifetime of a dispatcher.
struct Context {
    args: DispatcherArgs,
    myself: ActorRef<DispatcherMessage>,
    epoch: Epoch,
}

impl Context {
    fn store(&self) -> &Arc<Store> {
        &self.args.opener.store
    }

    fn attempts(&self) -> &AttemptTable {
        &self.args.jobs.attempts
    }

    /// Returns an active job, given its own id or the id of one of its stages.
    fn job(&self, job: JobId) -> Option<Arc<JobEntry>> {
        self.args.jobs.get(job.owner())
    }

    fn send(&self, message: DispatcherMessage) {
        // The cast fails only while this actor stops; the message is then not needed.
        let _ = self.myself.cast(message);
    }

    /// Handles a failed write to the store. After a change of leadership this dispatcher cannot know what was recorded,
    /// so it stops, and the next leader starts from the job log. It also stops if an older master has just joined.
    fn not_recorded(&self, job: JobId, what: &str, error: &StoreError) {
        if error.is_leadership_change() || matches!(error, StoreError::OlderMaster { .. }) {
            tracing::info!(job_id = %job, %error, "{what} is left to the next leader");
            self.myself.kill();
        } else {
            tracing::error!(job_id = %job, %error, "{what} not recorded");
        }
    }

    /// Proposes a command; its outcome comes back as a message.
    fn propose(
        &self,
        command: Command,
        message: impl FnOnce(Result<CommandOutcome, StoreError>) -> DispatcherMessage + Send + 'static,
    ) {
        let dispatcher = self.myself.clone();
        self.store().propose(
            vec![command],
            Box::new(move |decided| {
                let outcome = decided.map(|outcomes| outcomes.into_iter().next().unwrap_or(CommandOutcome::Ignored));
                // If the dispatcher has stopped, its successor reads the outcome from the store.
                let _ = dispatcher.cast(message(outcome));
            }),
        );
    }
}

pub(crate) enum DispatcherMessage {
    Submitted,
    /// A job has been opened, or failed to open.
    Opened(JobId, serving::OpenOutcome),
    /// The store has accepted or rejected the record of a completed shard.
    Recorded(Box<RecordedShard>, Result<CommandOutcome, StoreError>),
    /// The batch of shard completions has waited for its maximum delay, and must be committed.
    BatchDue,
    Concluded(JobId, Result<CommandOutcome, StoreError>),
    /// A pass over a job's rows has ended, and its partial results are merged.
    PassEnded(JobId, Result<reducing::PassEnd, ServiceError>),
    /// Runs of a job's groups have been merged into one.
    Compacted(JobId, Result<Box<merging::Compaction>, ServiceError>),
    CheckpointEnded(JobId, merging::CheckpointEnd),
    /// The due jobs and schedules have been read from the store.
    DueRead(DueRead),
    /// The store has processed the housekeeping commands.
    HousekeepingDone {
        forgotten: Vec<JobId>,
        /// Whether more work is due.
        more: bool,
    },
    /// The store has refused the housekeeping commands.
    HousekeepingFailed(StoreError),
    TunablesChanged,
    /// Jobs were paused, resumed or reprioritised.
    JobsChanged,
    /// Check for due work.
    Tick,
    /// Explain why a job is in its current state.
    Explain(JobId, RpcReplyPort<Vec<String>>),
    Cancel(Vec<JobId>),
    Drain(NodeId, RpcReplyPort<Result<(), ServiceError>>),
    /// A worker has connected, under an id that was never used before.
    WorkerConnected(WorkerId, Arc<dyn WorkerConnection>),
    WorkerEventReceived(WorkerId, WorkerEvent),
    WorkerDisconnected(WorkerId),
    /// A worker's connection was replaced by a newer one from the same process.
    WorkerReplaced(WorkerId),
    /// A worker was disconnected because it was revoked.
    WorkerExpelled(WorkerId),
    /// The indexing of a job's table has found more rows, or has failed.
    Indexed(JobId, Result<IndexProgress, ServiceError>),
    /// The master has read ahead in the scan of a job's table.
    Scanned(JobId),
    /// A job's table needs an index stage on the workers.
    IndexWanted(JobId, Box<IndexAssembly>),
    /// The input of a job's final stage (merge or commit) was read from the records of its shards.
    StagePrepared(JobId, Result<quipu_master_stages::graph::FinalStage, ServiceError>),
    /// The store has accepted or rejected the new state of a job's output files.
    OutputRecorded(JobId, Option<OutputState>, Result<CommandOutcome, StoreError>),
    /// The spec of an inactive job was read, so that its abort stage can start.
    AbortPrepared(JobId, Box<Result<Option<AbortStage>, ServiceError>>),
    /// The client of an embedded cluster has consumed result rows, or has dropped its reader.
    ResultsTaken(JobId),
    /// More bytes of a shard's output have arrived from its worker.
    PullProgressed(WorkerId, Lease),
    /// An output is stored, or its transfer failed.
    Delivered(Box<Delivered>),
    /// Check whether the jobs that wait for disk space can resume.
    DiskCheckDue,
    /// This master has finished its own probe of shared storage.
    StorageProbed(Box<quipu_scheduler::storage::StorageEvent>),
    StorageTick,
    TimerFired,
    /// Handle no messages until the sender is dropped.
    #[cfg(test)]
    Hold(tokio::sync::oneshot::Receiver<()>),
}

impl ractor::Message for DispatcherMessage {}

pub(crate) struct Delivered {
    worker: WorkerId,
    lease: Lease,
    busy_us: u64,
    counts: ShardOutput,
    stored: Result<StoredOutput, TransferError>,
}

pub(crate) struct Dispatcher;

impl Actor for Dispatcher {
    type Msg = DispatcherMessage;
    type State = DispatcherState;
    type Arguments = (DispatcherArgs, Arc<Transfers>);

    async fn pre_start(
        &self,
        myself: ActorRef<DispatcherMessage>,
        (args, transfers): (DispatcherArgs, Arc<Transfers>),
    ) -> Result<DispatcherState, ActorProcessingErr> {
        let began = args.opener.store.decide(vec![Command::BeginLeader]).await?;
        let [CommandOutcome::Leading(epoch)] = began[..] else {
            return Err("the store did not let this master lead".into());
        };
        args.metrics.starts.inc();
        let mut state = DispatcherState::new(Context { args, myself, epoch }, transfers);
        state.follow_tunables();
        state.take_over().await?;
        Ok(state)
    }

    async fn handle(
        &self,
        _myself: ActorRef<DispatcherMessage>,
        message: DispatcherMessage,
        state: &mut DispatcherState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            DispatcherMessage::Submitted => state.jobs_submitted(),
            DispatcherMessage::Opened(job, opened) => state.job_opened(job, opened),
            DispatcherMessage::Recorded(shard, outcome) => state.shard_recorded(*shard, outcome),
            DispatcherMessage::BatchDue => state.flush_records(),
            DispatcherMessage::Concluded(job, outcome) => state.job_concluded(job, outcome),
            DispatcherMessage::PassEnded(job, end) => state.pass_ended(job, end),
            DispatcherMessage::Compacted(job, compacted) => state.compacted(job, compacted),
            DispatcherMessage::CheckpointEnded(job, end) => state.checkpoint_ended(job, &end),
            DispatcherMessage::DueRead(read) => state.due_read(read),
            DispatcherMessage::HousekeepingDone { forgotten, more } => state.housekeeping_done(forgotten, more),
            DispatcherMessage::HousekeepingFailed(error) => state.housekeeping_failed(&error),
            DispatcherMessage::TunablesChanged => state.follow_tunables(),
            DispatcherMessage::JobsChanged => state.jobs_changed(),
            DispatcherMessage::Tick => state.tick(),
            DispatcherMessage::Explain(job, reply) => {
                // The send fails only if the caller no longer waits.
                let _ = reply.send(state.explain(job));
            }
            DispatcherMessage::Cancel(jobs) => jobs.into_iter().for_each(|job| state.cancel(job)),
            DispatcherMessage::Drain(node, reply) => {
                // The send fails only if the caller no longer waits.
                let _ = reply.send(state.drain(&node));
            }
            DispatcherMessage::WorkerConnected(worker, link) => state.worker_connected(worker, link),
            DispatcherMessage::WorkerEventReceived(worker, event) => state.handle_worker_event(worker, event),
            DispatcherMessage::WorkerDisconnected(worker) => state.worker_disconnected(worker),
            DispatcherMessage::WorkerReplaced(worker) => state.worker_replaced(worker),
            DispatcherMessage::WorkerExpelled(worker) => state.worker_expelled(worker),
            DispatcherMessage::Indexed(job, found) => state.rows_indexed(job, found),
            DispatcherMessage::Scanned(job) => state.follow_scan(job),
            DispatcherMessage::IndexWanted(job, assembly) => state.begin_index_stage(job, *assembly),
            DispatcherMessage::StagePrepared(job, stage) => state.begin_prepared_stage(job, stage),
            DispatcherMessage::OutputRecorded(job, output, outcome) => state.output_recorded(job, output, outcome),
            DispatcherMessage::AbortPrepared(job, stage) => state.begin_abort(job, *stage),
            DispatcherMessage::ResultsTaken(job) => state.move_window(job),
            DispatcherMessage::PullProgressed(worker, lease) => state.pull_progressed(worker, lease),
            DispatcherMessage::Delivered(delivered) => state.delivered(*delivered),
            DispatcherMessage::DiskCheckDue => state.check_disk_space(),
            DispatcherMessage::StorageProbed(answered) => state.step_storage(*answered),
            DispatcherMessage::StorageTick => state.storage_tick(),
            DispatcherMessage::TimerFired => state.step(SchedulerEvent::TimerFired),
            #[cfg(test)]
            DispatcherMessage::Hold(gate) => drop(gate.await),
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<DispatcherMessage>,
        state: &mut DispatcherState,
    ) -> Result<(), ActorProcessingErr> {
        state.stop();
        Ok(())
    }
}
