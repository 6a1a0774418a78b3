//! A real master, and the steps that bring its jobs into a given state.

use crate::spy::ServiceSpy;
use crate::wait_until;
use crate::worker::{HeldLease, ScriptedWorker};
use bytes::Bytes;
use quipu_api::driver::collect_results;
use quipu_api::service::{
    Code, JobQuery, JobState, JobView, NodeView, QueueService, ServiceError, StatusService, SubmitRequest,
};
use quipu_master_access::tokens::TokenTable;
use quipu_master_core::dispatcher::Tunables;
use quipu_master_core::local::{LocalMaster, LocalMasterArgs};
use quipu_master_core::service::MasterService;
use quipu_master_eval::{EvalConfig, EvalEngine};
use quipu_master_input::uploads::Uploads;
use quipu_master_jobs::admission::Admission;
use quipu_master_jobs::opening::ResultStorage;
use quipu_master_store::{Layout, Opened};
use quipu_node::config::{LimitsConfig, SchedulerSettings};
use quipu_node::files::SharedDirs;
use quipu_spec::ids::JobId;
use quipu_spec::job::JobSpec;
use std::collections::BTreeMap;
use std::sync::Arc;
use tempfile::TempDir;

/// The scripted worker reports no progress, so its leases must outlast any test.
const LEASE_TTL_MS: u64 = 3_600_000;

/// Where a [`TestMaster`] keeps its job log.
#[derive(Clone, Copy)]
pub enum JobLog {
    Memory,
    /// Slower. Needed for schedules, tokens and backups, and to retry a job that never ran.
    Disk,
}

/// A master with one scripted worker, `worker-1`. Like a cluster's, it takes uploads, and its results can be read again.
pub struct TestMaster {
    /// The service for the code under test.
    pub spy: Arc<ServiceSpy>,
    /// The same service without recording or faults, for arranging and checking state.
    pub service: Arc<MasterService>,
    worker: Arc<ScriptedWorker>,
    _directory: TempDir,
}

impl TestMaster {
    pub async fn start() -> Self {
        Self::start_with(JobLog::Memory, EvalEngine::new(EvalConfig::default())).await
    }

    /// Starts a master that evaluates formulas synchronously with `eval`.
    pub async fn start_with(log: JobLog, eval: Arc<EvalEngine>) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let store = match log {
            JobLog::Memory => Opened::in_memory(),
            JobLog::Disk => Opened::on_disk(directory.path()).expect("a job log"),
        };
        let layout = Layout::new(directory.path());
        std::fs::create_dir_all(layout.results()).expect("a directory for results");
        let limits = LimitsConfig::default();
        let uploads = Uploads::open(layout.uploads(), limits.upload_bytes_max, Arc::default()).expect("uploads");
        let tokens = Arc::new(TokenTable::new(Vec::new(), limits.tokens_max, limits.token_requests_per_s_max));
        let scheduler = SchedulerSettings { lease_ttl_ms: LEASE_TTL_MS, ..SchedulerSettings::default() };
        let args = LocalMasterArgs {
            store,
            admission: Admission { tokens, ..Admission::new(&limits, &BTreeMap::new(), SharedDirs::Any) },
            results: ResultStorage::Disk { dir: layout.results(), job_bytes_max: limits.job_spool_bytes_max },
            uploads: Some(Arc::new(uploads)),
            eval,
            tunables: Tunables::new(&scheduler, &BTreeMap::new()),
        };
        // The master's actors end with the test's runtime.
        let (master, service) = LocalMaster::start(args).await.expect("the master starts");
        let worker = ScriptedWorker::join(master.dispatcher().borrow().clone().expect("a dispatcher"));
        wait_until("the worker joins", || service.nodes.all().iter().any(|node| node.cpu_pressure.is_some())).await;
        let service = Arc::new(service);
        Self { spy: ServiceSpy::new(service.clone()), service, worker, _directory: directory }
    }

    pub fn view(&self, job: JobId) -> JobView {
        self.service.view(job).expect("the job exists")
    }

    /// Returns all jobs, oldest first.
    pub async fn jobs(&self) -> Vec<JobView> {
        self.service.jobs(JobQuery { limit: usize::MAX, ..JobQuery::default() }).await.expect("jobs are listed")
    }

    /// Returns the whole output of a job that succeeds.
    pub async fn output(&self, job: JobId) -> Vec<u8> {
        collect_results::<ServiceError>(&*self.service, job, |_| Ok(())).await.expect("the job has results")
    }

    pub fn worker(&self) -> NodeView {
        self.service.nodes.all().remove(0)
    }

    /// Returns the contents of all uploads.
    pub fn uploads(&self) -> Vec<Vec<u8>> {
        let uploads = self.service.opener.uploads.as_ref().expect("uploads");
        let paths = uploads.list(None, usize::MAX).into_iter().filter_map(|(.., upload)| uploads.path(&upload.digest));
        paths.map(|path| std::fs::read(path).expect("a readable upload")).collect()
    }

    /// Submits a job, and does not wait for it to start.
    pub async fn submit(&self, spec: &JobSpec) -> JobId {
        self.service.submit(request(spec)).await.expect("the job is accepted").id
    }

    /// Pauses the queue, and adds `count` jobs that stay in it.
    pub async fn add_queued(&self, spec: &JobSpec, count: usize) {
        self.pause_queue(true).await;
        for answer in self.service.submit_batch(vec![request(spec); count]).await.expect("the batch is accepted") {
            answer.expect("the job is accepted");
        }
    }

    /// Adds a job that runs until the test ends it.
    pub async fn add_running(&self, spec: &JobSpec) -> JobId {
        let job = self.submit(spec).await;
        self.until(job, JobState::Running).await;
        job
    }

    pub async fn add_succeeded(&self, spec: &JobSpec) -> JobId {
        let job = self.submit(spec).await;
        self.succeed(job).await;
        job
    }

    pub async fn add_failed(&self, spec: &JobSpec, code: Code) -> JobId {
        let job = self.submit(spec).await;
        self.fail(job, code).await;
        job
    }

    pub async fn add_cancelled(&self, spec: &JobSpec) -> JobId {
        let job = self.add_running(spec).await;
        self.cancel(job).await;
        job
    }

    pub async fn pause_queue(&self, paused: bool) {
        self.service.pause_queue(None, paused).await.expect("the queue is changed");
    }

    /// Waits until a job exists and is in `state`.
    pub async fn until(&self, job: JobId, state: JobState) {
        let what = format!("job {job} is {}", state.name());
        wait_until(&what, || self.service.view(job).is_ok_and(|view| view.state == state)).await;
    }

    /// Completes the next row of an `eval` job with `output`, and waits until it is recorded.
    pub async fn emit(&self, job: JobId, output: &str) {
        let shard = self.next_shard(job).await;
        let recorded = self.rows_recorded(job);
        self.worker.complete_row(&shard, Bytes::copy_from_slice(output.as_bytes()));
        wait_until("the row is recorded", || self.rows_recorded(job) > recorded).await;
    }

    /// Evaluates the remaining rows of a job, and waits until it has succeeded.
    pub async fn succeed(&self, job: JobId) {
        while Some(self.rows_recorded(job)) < self.view(job).rows_total {
            let recorded = self.rows_recorded(job);
            let shard = self.next_shard(job).await;
            self.worker.run(shard, &self.service.spec(job).expect("the job is served"));
            wait_until("the shard is recorded", || self.rows_recorded(job) > recorded).await;
        }
        self.until(job, JobState::Succeeded).await;
    }

    /// Fails the next shard of a job with `code`, and waits until the job has failed.
    pub async fn fail(&self, job: JobId, code: Code) {
        self.worker.fail(&self.next_shard(job).await, code);
        self.until(job, JobState::Failed).await;
    }

    pub async fn cancel(&self, job: JobId) {
        self.service.cancel(job).await.expect("the job is cancelled");
    }

    fn rows_recorded(&self, job: JobId) -> u64 {
        self.service.jobs.get(job).map_or(0, |entry| entry.recorded().progress.rows())
    }

    /// Waits for the lease of the first row that is not done.
    async fn next_shard(&self, job: JobId) -> HeldLease {
        let mut shard = None;
        wait_until("a shard is leased", || {
            shard = self.worker.take(job, self.rows_recorded(job));
            shard.is_some()
        })
        .await;
        shard.expect("a lease")
    }
}

fn request(spec: &JobSpec) -> SubmitRequest {
    SubmitRequest { spec: spec.clone(), traceparent: None, idempotency_key: None, token: None }
}
