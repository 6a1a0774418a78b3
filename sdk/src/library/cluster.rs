//! [`Cluster`], the handle to an embedded or remote cluster, and [`Running`], the handle to a submitted job.

use crate::client::{ClientConfig, HttpClient};
use crate::embedded::Embedded;
use crate::library::error::Error;
use crate::library::output::Output;
use crate::service::JobService;
use crate::service::flat::PartsAdapter;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quipu_api::driver::{self, EvalRunner};
use quipu_api::eval::{EvalRequest, Evaluated, Outcome};
use quipu_api::service::{self as parts, JobView, ServiceError, SubmitRequest};
use quipu_calc::budget::ByteBudget;
use quipu_calc::estimates::estimate_warnings;
use quipu_calc::render::EvalOutcome;
use quipu_master_jobs::entry::JobPin;
use quipu_node::config::{Config, LimitsConfig, WorkerConfig};
use quipu_plan::JobTables;
use quipu_spec::access::Caller;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec, OnError, RowFormat};
use std::sync::Arc;

/// A cluster that runs jobs. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    service: Arc<dyn JobService>,
    /// The same service as `service`.
    parts: Arc<dyn parts::JobService>,
    /// The embedded cluster, if any. It lives as long as the last handle.
    embedded: Option<Arc<Embedded>>,
    /// The limits under which this process reads tables and formulas.
    config: Arc<Config>,
}

impl Cluster {
    /// Starts a cluster inside this process with `slots` executors; 0 means one per core. It listens on no socket, and
    /// its threads run until [`Self::stop`].
    pub async fn embedded(slots: u32) -> Result<Self, Error> {
        let worker = WorkerConfig { slots, ..WorkerConfig::default() };
        Self::embedded_within(&worker, &LimitsConfig::default()).await
    }

    /// Like [`Self::embedded`], with the given worker settings (slots, tier and memory) and limits.
    pub async fn embedded_within(worker: &WorkerConfig, limits: &LimitsConfig) -> Result<Self, Error> {
        let embedded = Embedded::start(worker, limits).await?;
        let config = Arc::new(Config { worker: worker.clone(), limits: limits.clone(), ..Config::default() });
        Ok(Self { service: embedded.service(), parts: embedded.parts(), embedded: Some(Arc::new(embedded)), config })
    }

    /// Wraps any implementation of [`JobService`].
    pub fn over(service: Arc<dyn JobService>) -> Self {
        Self { parts: Arc::new(PartsAdapter(Arc::clone(&service))), service, embedded: None, config: Arc::default() }
    }

    /// Creates a handle to a remote cluster's HTTP API. No request is sent yet.
    pub fn connect(config: ClientConfig) -> Result<Self, Error> {
        Ok(Self::over(Arc::new(HttpClient::new(config)?)))
    }

    /// Stops an embedded cluster and its threads, if this is its last handle. Unfinished jobs are cancelled.
    pub async fn stop(self) {
        if let Some(embedded) = self.embedded.and_then(Arc::into_inner) {
            embedded.stop().await;
        }
    }

    /// Returns the underlying service, which offers every operation.
    pub fn service(&self) -> &Arc<dyn JobService> {
        &self.service
    }

    /// Returns the service as the traits that Quipu's own crates take.
    #[doc(hidden)]
    pub fn parts(&self) -> &Arc<dyn parts::JobService> {
        &self.parts
    }

    pub(super) fn is_embedded(&self) -> bool {
        self.embedded.is_some()
    }

    /// Returns the memory budget of the embedded worker, if there is one.
    #[doc(hidden)]
    pub fn worker_budget(&self) -> Option<Arc<ByteBudget>> {
        self.embedded.as_deref().map(Embedded::worker_budget)
    }

    pub(super) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config)
    }

    /// Evaluates independent formulas, and returns their values or failures in input order. A few formulas are
    /// evaluated synchronously; many or slow formulas run as a job.
    pub async fn eval<F: Into<String>>(
        &self,
        formulas: impl IntoIterator<Item = F>,
    ) -> Result<Vec<EvalOutcome>, Error> {
        let formulas: Vec<String> = formulas.into_iter().map(Into::into).collect();
        let spec =
            JobSpec { on_error: OnError::Null, format: RowFormat::Ndjson, ..JobSpec::new(JobKind::Eval { formulas }) };
        driver::evaluate(&*self.parts, spec, &mut InMemory(self)).await
    }

    /// Evaluates formulas with variables, as `POST /v1/eval` does. Returns their outcomes and the warnings about them.
    pub async fn evaluate(&self, request: EvalRequest) -> Result<Evaluated, Error> {
        Ok(self.service.evaluate_with_notes(&Caller::cluster(), request).await?)
    }

    /// Submits a job without waiting for it.
    pub async fn submit(&self, spec: JobSpec) -> Result<Running, Error> {
        let request = SubmitRequest {
            spec,
            traceparent: None,
            idempotency_key: Some(uuid::Uuid::new_v4().to_string()),
            token: None,
        };
        let JobView { id, warnings, .. } = self.service.submit(request).await?;
        let pin = self.embedded.as_ref().map(|embedded| embedded.pin(id));
        Ok(Running { id, warnings, service: Arc::clone(&self.parts), _tables: None, _pin: pin })
    }

    /// Runs a job to completion, and keeps its whole output in memory.
    pub async fn run(&self, spec: JobSpec) -> Result<Output, Error> {
        self.submit(spec).await?.output().await
    }
}

/// Runs the jobs that evaluate a list of formulas, and keeps their outcomes in memory.
struct InMemory<'a>(&'a Cluster);

impl EvalRunner for InMemory<'_> {
    type Output = Vec<EvalOutcome>;
    type Error = Error;

    fn accept(&mut self, _spec: &JobSpec, outcomes: Vec<Outcome>) -> Result<Vec<EvalOutcome>, Error> {
        Ok((0..).zip(outcomes).map(|(index, outcome)| EvalOutcome::new(index, outcome)).collect())
    }

    async fn run_job(&mut self, spec: JobSpec) -> Result<Vec<EvalOutcome>, Error> {
        let output = self.0.run(spec).await?;
        let read = |line| serde_json::from_str(line).map_err(|error| Error::Results(format!("{line}: {error}")));
        output.text().lines().map(read).collect()
    }
}

/// A submitted job.
pub struct Running {
    id: JobId,
    /// The job's warnings, which only the response to the submission carries.
    warnings: Vec<String>,
    service: Arc<dyn parts::JobService>,
    /// Keeps the temporary copies of the job's tables alive.
    _tables: Option<Box<JobTables>>,
    /// Keeps the job in an embedded cluster, however many later jobs end.
    _pin: Option<JobPin>,
}

impl Running {
    pub(super) fn keeping(self, tables: JobTables) -> Self {
        Self { _tables: Some(Box::new(tables)), ..self }
    }

    /// Returns the job's id.
    pub fn id(&self) -> JobId {
        self.id
    }

    /// Returns the job's current state, including the warnings from its submission and those about estimated results.
    pub async fn view(&self) -> Result<JobView, Error> {
        let view = self.service.job(self.id).await?;
        let warnings = self.warnings.iter().cloned().chain(estimate_warnings(&view.estimates)).collect();
        Ok(JobView { warnings, ..view })
    }

    /// Cancels the job; its output then ends with an error.
    pub async fn cancel(&self) -> Result<(), Error> {
        Ok(self.service.cancel(self.id).await?)
    }

    /// Streams the output in chunks, in row order. From the first poll until the stream is dropped, an embedded job
    /// runs only a bounded number of rows ahead of the reader.
    pub async fn stream(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, Error> {
        Ok(self.service.results(self.id).await?)
    }

    /// Waits for the job to end, and returns its whole output.
    pub async fn output(&self) -> Result<Output, Error> {
        let bytes = driver::collect_results::<Error>(&*self.service, self.id, |_| Ok(())).await?;
        Output::new(bytes, self.view().await?)
    }
}
