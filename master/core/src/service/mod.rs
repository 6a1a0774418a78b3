//! The master's implementation of [`JobService`], which in-process clients and the HTTP API call. Each part of the
//! service has its own file; this file has their shared helpers.

mod accept;
mod backup;
mod changes;
mod cluster;
mod data;
mod detail;
mod eval;
mod functions;
mod masters;
mod queue;
mod schedules;
mod status;
mod tokens;
mod watching;

pub use masters::MasterGroup;
pub use schedules::unknown_schedule;

use crate::dispatcher::DispatcherHandle;
use crate::scaling::Autoscaler;
use quipu_api::service::{Code, JobService, JobState, JobView, ServiceError};
use quipu_calc::budget::Charge;
use quipu_master_access::tokens::TokenTable;
use quipu_master_cluster::joined_workers::JoinedWorkers;
use quipu_master_cluster::nodes::NodeTable;
use quipu_master_eval::EvalEngine;
use quipu_master_jobs::admission::Admission;
use quipu_master_jobs::entry::{JobEntry, JobTable};
use quipu_master_jobs::errors::{store_error, unknown_job};
use quipu_master_jobs::opening::JobOpener;
use quipu_master_jobs::view::{view_of, view_with_progress};
use quipu_master_store::Store;
use quipu_master_store::memory::HeldKind;
use quipu_master_store::reads::Reads;
use quipu_net::tasks;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use quipu_spec::job::JobSpec;
use std::sync::Arc;
use tokio::sync::watch;

/// The memory needed to parse and possibly compile a spec, as a multiple of its JSON size.
const SPEC_FACTOR: u64 = 6;

/// The master's service for clients. Cheap to clone.
#[derive(Clone)]
pub struct MasterService {
    pub dispatcher: watch::Receiver<Option<DispatcherHandle>>,
    pub jobs: Arc<JobTable>,
    pub nodes: Arc<NodeTable>,
    pub opener: JobOpener,
    pub tokens: Arc<TokenTable>,
    /// The workers that joined with a token; `None` if the master does not listen for workers.
    pub joined: Option<Arc<JoinedWorkers>>,
    /// The masters that share the job log, if it is replicated.
    pub masters: Option<Arc<dyn MasterGroup>>,
    pub eval: Arc<EvalEngine>,
    pub scaler: Arc<Autoscaler>,
}

quipu_spec::impl_send_sync!(MasterService { dispatcher, jobs, nodes, opener, tokens, joined, masters, eval, scaler });

impl JobService for MasterService {}

impl MasterService {
    fn dispatcher(&self) -> Result<DispatcherHandle, ServiceError> {
        self.dispatcher
            .borrow()
            .clone()
            .ok_or_else(|| ServiceError::new(Code::Starting, "the master is starting").retry_after(1))
    }

    fn store(&self) -> &Arc<Store> {
        &self.opener.store
    }

    fn admission(&self) -> Arc<Admission> {
        self.opener.admission.get()
    }

    /// Returns the view of a job, whether it is active or not.
    pub fn view(&self, job: JobId) -> Result<JobView, ServiceError> {
        if let Some(entry) = self.jobs.get(job) {
            return Ok(entry.view());
        }
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        let paused = self.jobs.index(|index| index.paused_by(job)).is_some();
        let view = if record.state.is_final() {
            view_of(job, &record)
        } else {
            view_with_progress(job, &record, &self.store().progress(job).map_err(store_error)?)
        };
        let progress = if view.state == JobState::Succeeded { None } else { self.staged_progress(job) };
        Ok(JobView { paused, progress, ..view })
    }

    pub fn spec(&self, job: JobId) -> Result<JobSpec, ServiceError> {
        match self.jobs.spec(job) {
            Some(spec) => Ok(JobSpec::clone(&spec)),
            None => self.opener.spec(job),
        }
    }

    /// Reserves memory for a job's spec, until the charge is dropped.
    fn charge_spec(&self, job: JobId) -> Result<Charge, ServiceError> {
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        self.charge_specs(Some(&record.fixed.namespace), record.fixed.spec_bytes)
    }

    /// Reserves memory for specs with `bytes` bytes of JSON.
    fn charge_specs(&self, namespace: Option<&Namespace>, bytes: u64) -> Result<Charge, ServiceError> {
        let charged = self.opener.ledger.memory().charge(HeldKind::Bodies, namespace, bytes * SPEC_FACTOR);
        charged.map_err(|over| {
            let message = format!("no memory to read {bytes} bytes of specs: {over}");
            ServiceError::new(Code::BodyMemory, message).retry_after(1)
        })
    }

    /// Runs `work` on a blocking thread, so that reading several records or compiling a formula delays no other
    /// request.
    async fn on_blocking_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let service = self.clone();
        let done = tasks::spawn_blocking(move || work(&service)).await;
        done.unwrap_or_else(|panic| {
            Err(ServiceError::new(Code::Panic, format!("the request hit an internal error: {panic}")))
        })
    }

    /// Waits until a job is active or has ended. Returns its entry, if it has one.
    async fn until_served(&self, job: JobId) -> Result<Option<Arc<JobEntry>>, ServiceError> {
        loop {
            let notifier = self.jobs.notifier(job);
            let notified = notifier.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            // Read the state first. A job can start and end between the two reads, and an embedded job's results are
            // only in its entry.
            let has_ended = self.view(job)?.state.is_final();
            let entry = self.jobs.get(job);
            if entry.is_some() || has_ended {
                return Ok(entry);
            }
            notified.await;
        }
    }

    fn joined_workers(&self) -> Result<&JoinedWorkers, ServiceError> {
        let none =
            || ServiceError::new(Code::NoJoining, "an embedded cluster takes no further workers; give --cluster");
        self.joined.as_deref().ok_or_else(none)
    }
}

/// Runs `work` to completion even if the client disconnects, because the steps after a commit must not be skipped.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, ServiceError>> + Send + 'static,
) -> Result<T, ServiceError> {
    let done = tasks::spawn(work).await;
    done.unwrap_or_else(|panic| {
        Err(ServiceError::new(Code::Panic, format!("the request hit an internal error: {panic}")))
    })
}
