//! [`Cluster`], the handle to an embedded or remote cluster, and [`Running`], the handle to a submitted job.

use crate::client::{ClientConfig, HttpClient};
use crate::embedded::Embedded;
use crate::library::error::Error;
use crate::library::output::Output;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quipu_api::driver::{self, EvalRunner};
use quipu_api::eval::{EvalRequest, Evaluated, Outcome};
use quipu_api::service::{JobService, JobView, ServiceError, SubmitRequest};
use quipu_calc::estimates::estimate_warnings;
use quipu_calc::render::EvalOutcome;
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
    /// Lives as long as the last handle.
    embedded: Option<Arc<Embedded>>,
    /// The limits under which this side reads tables and formulas.
    config: Arc<Config>,
}

impl Cluster {
    /// A cluster inside this process with this many executors; 0 means one a core. Nothing listens, and its threads run
    /// until [`Self::stop`].
    pub async fn embedded(slots: u32) -> Result<Self, Error> {
        let worker = WorkerConfig { slots, ..WorkerConfig::default() };
        Self::embedded_within(&worker, &LimitsConfig::default()).await
    }

    /// The same with other settings than the default ones: slots, tier and memory of the worker, and the limits.
    pub async fn embedded_within(worker: &WorkerConfig, limits: &LimitsConfig) -> Result<Self, Error> {
        let embedded = Embedded::start(worker, limits).await?;
        let config = Arc::new(Config { worker: worker.clone(), limits: limits.clone(), ..Config::default() });
        Ok(Self { service: embedded.service(), embedded: Some(Arc::new(embedded)), config })
    }

    /// A cluster behind any implementation of the service.
    pub fn over(service: Arc<dyn JobService>) -> Self {
        Self { service, embedded: None, config: Arc::default() }
    }

    /// A remote cluster, over its HTTP API; nothing is sent yet.
    pub fn connect(config: ClientConfig) -> Result<Self, Error> {
        Ok(Self::over(Arc::new(HttpClient::new(config)?)))
    }

    /// Stops an embedded cluster and its threads, if this is its last handle. Unfinished jobs are cancelled.
    pub async fn stop(self) {
        if let Some(embedded) = self.embedded.and_then(Arc::into_inner) {
            embedded.stop().await;
        }
    }

    /// The service itself, with all its calls.
    pub fn service(&self) -> &Arc<dyn JobService> {
        &self.service
    }

    pub(super) fn is_embedded(&self) -> bool {
        self.embedded.is_some()
    }

    pub(super) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config)
    }

    /// Evaluates formulas one by one; outcomes are in input order, and a failure is a value too. A few formulas are
    /// answered at once, without a job; many, and slow ones, are a job.
    pub async fn eval<F: Into<String>>(
        &self,
        formulas: impl IntoIterator<Item = F>,
    ) -> Result<Vec<EvalOutcome>, Error> {
        let formulas: Vec<String> = formulas.into_iter().map(Into::into).collect();
        let spec =
            JobSpec { on_error: OnError::Null, format: RowFormat::Ndjson, ..JobSpec::new(JobKind::Eval { formulas }) };
        driver::evaluate(&*self.service, spec, &mut InMemory(self)).await
    }

    /// Evaluates formulas with variables, as `POST /v1/eval` does. Returns their outcomes and the warnings about them.
    pub async fn evaluate(&self, request: EvalRequest) -> Result<Evaluated, Error> {
        Ok(self.service.evaluate_with_notes(&Caller::cluster(), request).await?)
    }

    /// Submits a job and returns at once.
    pub async fn submit(&self, spec: JobSpec) -> Result<Running, Error> {
        let request = SubmitRequest {
            spec,
            traceparent: None,
            idempotency_key: Some(uuid::Uuid::new_v4().to_string()),
            token: None,
        };
        let JobView { id, warnings, .. } = self.service.submit(request).await?;
        Ok(Running { id, warnings, service: Arc::clone(&self.service), _tables: None })
    }

    /// Runs a job to its end and keeps its whole output in memory.
    pub async fn run(&self, spec: JobSpec) -> Result<Output, Error> {
        self.submit(spec).await?.output().await
    }
}

/// Runs the jobs of the driver, and keeps their output in memory.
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
    /// Only the answer to its submission has them.
    warnings: Vec<String>,
    service: Arc<dyn JobService>,
    /// Keeps the temporary copies of its tables.
    _tables: Option<Box<JobTables>>,
}

impl Running {
    pub(super) fn keeping(self, tables: JobTables) -> Self {
        Self { _tables: Some(Box::new(tables)), ..self }
    }

    /// The job's number.
    pub fn id(&self) -> JobId {
        self.id
    }

    /// The job as it is now, with the warnings of its submission and those about its estimates.
    pub async fn view(&self) -> Result<JobView, Error> {
        let view = self.service.job(self.id).await?;
        let warnings = self.warnings.iter().cloned().chain(estimate_warnings(&view.estimates)).collect();
        Ok(JobView { warnings, ..view })
    }

    /// Cancels the job; its output then ends with an error.
    pub async fn cancel(&self) -> Result<(), Error> {
        Ok(self.service.cancel(self.id).await?)
    }

    /// The output in chunks, in row order, as they come. From the first poll until the stream is dropped, an embedded
    /// job runs only a bounded number of rows ahead of it.
    pub async fn stream(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, Error> {
        Ok(self.service.results(self.id).await?)
    }

    /// The whole output, once the job has ended.
    pub async fn output(&self) -> Result<Output, Error> {
        let bytes = driver::collect_results::<Error>(&*self.service, self.id, |_| Ok(())).await?;
        Output::new(bytes, self.view().await?)
    }
}
