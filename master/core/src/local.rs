//! A single master without listeners: the job log, the dispatcher and the job service, wired together in this process.

use crate::dispatcher::{DispatcherArgs, DispatcherHandle, Tunables};
use crate::service::MasterService;
use crate::tree::MasterTree;
use quipu_api::service::{JobState, ServiceError};
use quipu_master_eval::{EvalConfig, EvalEngine};
use quipu_master_input::uploads::Uploads;
use quipu_master_jobs::admission::Admission;
use quipu_master_jobs::entry::JobTable;
use quipu_master_jobs::opening::{JobOpener, ResultStorage};
use quipu_master_results::local_spill::LocalSpill;
use quipu_master_store::command::{Command, Conclusion};
use quipu_master_store::reads::Reads;
use quipu_master_store::{Opened, Store, StoreError};
use quipu_node::live::Live;
use quipu_spec::ids::{Epoch, JobId};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The arguments for starting a [`LocalMaster`].
pub struct LocalMasterArgs {
    /// The job log. It must be empty.
    pub store: Opened,
    pub admission: Admission,
    pub results: ResultStorage,
    /// The storage for uploads. Without it, the master refuses them.
    pub uploads: Option<Arc<Uploads>>,
    pub eval: Arc<EvalEngine>,
    pub tunables: Tunables,
}

impl LocalMasterArgs {
    /// Returns the arguments for a master that writes no files and accepts no uploads.
    pub fn in_memory(admission: Admission) -> Self {
        let eval = EvalEngine::new(EvalConfig { limits: admission.limits.clone(), threads: 0 });
        Self {
            store: Opened::in_memory(),
            admission,
            results: ResultStorage::Memory { spill: None },
            uploads: None,
            eval,
            tunables: Tunables::default(),
        }
    }

    /// Makes the master spill groups to temporary files in `directory`, for a process that may use `memory_bytes`.
    pub fn with_spill(self, directory: PathBuf, memory_bytes: u64) -> Self {
        Self { results: ResultStorage::Memory { spill: Some(LocalSpill::new(directory, memory_bytes)) }, ..self }
    }
}

/// Why a [`LocalMaster`] cannot start.
#[derive(Debug, thiserror::Error)]
pub enum LocalMasterError {
    #[error(transparent)]
    Spawn(#[from] ractor::SpawnErr),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A running master whose clients and workers are in the same process.
pub struct LocalMaster {
    tree: MasterTree,
    jobs: Arc<JobTable>,
    store: Arc<Store>,
    /// Notified after each commit of the job log.
    committed: Arc<Notify>,
}

impl LocalMaster {
    /// Starts a master, and returns it with its service. Workers connect through [`Self::dispatcher`].
    pub async fn start(args: LocalMasterArgs) -> Result<(Self, MasterService), LocalMasterError> {
        let LocalMasterArgs { store, admission, results, uploads, eval, tunables } = args;
        let jobs = Arc::new(JobTable::new(u64::MAX, true));
        let tokens = Arc::clone(&admission.tokens);
        let committed = Arc::new(Notify::new());
        let store = {
            let jobs = Arc::clone(&jobs);
            let tokens = Arc::clone(&tokens);
            let committed = Arc::clone(&committed);
            Arc::new(store.start(Arc::new(move |changes| {
                jobs.apply(changes);
                tokens.apply(changes);
                committed.notify_one();
            }))?)
        };
        let limits = admission.limits.clone();
        let opener = JobOpener {
            store: Arc::clone(&store),
            admission: Live::new(admission),
            uploads,
            results,
            ledger: Arc::default(),
            sign: None,
        };
        let args = DispatcherArgs {
            tunables: Live::new(tunables),
            formula_limits: limits.formula,
            jobs: Arc::clone(&jobs),
            nodes: Arc::default(),
            opener: opener.clone(),
            jobs_active_max: limits.jobs_active_max,
            jobs_kept_max: limits.jobs_kept_max,
            catch_up_max: 0,
            disk_wait: Duration::ZERO,
            shared_files: true,
            metrics: Default::default(),
        };
        let nodes = Arc::clone(&args.nodes);
        let tree = MasterTree::start(args).await?;
        let service = MasterService {
            scaler: crate::scaling::Autoscaler::new(Default::default(), &jobs, &nodes),
            dispatcher: tree.dispatcher(),
            jobs: Arc::clone(&jobs),
            nodes,
            opener,
            tokens,
            joined: None,
            masters: None,
            eval,
        };
        Ok((Self { tree, jobs, store, committed }, service))
    }

    /// Returns the current dispatcher, which changes after a restart.
    pub fn dispatcher(&self) -> watch::Receiver<Option<DispatcherHandle>> {
        self.tree.dispatcher()
    }

    /// Resolves when the supervisor has stopped restarting the dispatcher.
    pub async fn failed(&self) {
        self.tree.failed().await;
    }

    /// Stops the dispatcher. Jobs that have not ended are cancelled.
    pub async fn stop(&self) {
        self.tree.stop().await;
    }

    /// Stops the dispatcher and fails every unfinished job with `error`. While the returned future is polled, it also
    /// fails each new job.
    pub async fn fail_jobs(&self, error: ServiceError) -> Infallible {
        // A stopping dispatcher cancels its active jobs, so fail them with `error` first.
        self.fail_served(&error);
        self.stop().await;
        loop {
            if let Err(cause) = self.record_failures(&error).await {
                tracing::error!(error = %cause, "record the failure of jobs");
            }
            self.committed.notified().await;
        }
    }

    fn fail_served(&self, error: &ServiceError) {
        for entry in self.jobs.active() {
            entry.set_state(JobState::Failed, Some(error.clone()));
            entry.results.finish_error(error.clone());
            self.jobs.stop_serving(entry.id, true);
        }
    }

    async fn record_failures(&self, error: &ServiceError) -> Result<(), StoreError> {
        let unfinished: Vec<JobId> = self.jobs.index(|index| {
            // Fail the newest jobs first, so that a dependent job gets `error` and not the error for a failed
            // dependency.
            let jobs = index.after(None, true, None).filter(|(_, state)| !state.is_final());
            jobs.map(|(job, _)| job).take(index.pending_count()).collect()
        });
        if unfinished.is_empty() {
            return Ok(());
        }
        let epoch = Epoch(self.store.meta()?.map_or(0, |meta| meta.epoch));
        let mut commands = Vec::with_capacity(unfinished.len());
        for job in unfinished {
            self.jobs.take_admitted(job);
            commands.push(Command::Conclude(Box::new(Conclusion {
                job,
                epoch,
                state: JobState::Failed,
                error: Some(error.clone().into()),
                only_row: None,
                result: None,
                verified: None,
                estimates: None,
                committed_rows: None,
            })));
        }
        self.store.decide(commands).await.map(drop)
    }
}
