//! A cluster as a handle.

use crate::client::{ClientConfig, HttpClient};
use crate::embedded::Embedded;
use crate::library::error::Error;
use crate::library::output::Output;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use quipu_api::driver::WorkbookRun;
use quipu_api::driver::evaluate_at_once;
use quipu_api::service::{JobService, JobView, ServiceError, SubmitRequest};
use quipu_api::workbook::WorkbookRequest;
use quipu_calc::formula::{FunctionLibrary, add_needed};
use quipu_calc::render::EvalOutcome;
use quipu_node::config::{LimitsConfig, WorkerConfig};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec, OnError, RowFormat, SymbolPolicy};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A cluster that runs jobs. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    service: Arc<dyn JobService>,
    /// Lives as long as the last handle.
    _embedded: Option<Arc<Embedded>>,
}

impl Cluster {
    /// A cluster inside this process with this many executors; 0 means one a core. Nothing listens, and it ends with
    /// its last handle.
    pub async fn embedded(slots: u32) -> Result<Self, Error> {
        let worker = WorkerConfig { slots, ..WorkerConfig::default() };
        Self::embedded_within(&worker, &LimitsConfig::default()).await
    }

    /// The same with other settings than the default ones: slots, tier and memory of the worker, and the limits.
    pub async fn embedded_within(worker: &WorkerConfig, limits: &LimitsConfig) -> Result<Self, Error> {
        let embedded = Embedded::start(worker, limits).await?;
        Ok(Self { service: embedded.service(), _embedded: Some(Arc::new(embedded)) })
    }

    /// A cluster behind any implementation of the service.
    pub fn over(service: Arc<dyn JobService>) -> Self {
        Self { service, _embedded: None }
    }

    /// A remote cluster, over its HTTP API; nothing is sent yet.
    pub fn connect(config: ClientConfig) -> Result<Self, Error> {
        Ok(Self::over(Arc::new(HttpClient::new(config)?)))
    }

    /// The service itself, with all its calls.
    pub fn service(&self) -> &Arc<dyn JobService> {
        &self.service
    }

    /// Evaluates formulas one by one; outcomes are in input order, and a failure is a value too. A few formulas are
    /// answered at once, without a job; many, and slow ones, are a job.
    pub async fn eval<F: Into<String>>(
        &self,
        formulas: impl IntoIterator<Item = F>,
    ) -> Result<Vec<EvalOutcome>, Error> {
        let formulas: Vec<String> = formulas.into_iter().map(Into::into).collect();
        if let Some(outcomes) = evaluate_at_once(&*self.service, &formulas, &[], &SymbolPolicy::default()).await? {
            return Ok((0..).zip(outcomes).map(|(index, outcome)| EvalOutcome::new(index, outcome)).collect());
        }
        let spec =
            JobSpec { on_error: OnError::Null, format: RowFormat::Ndjson, ..JobSpec::new(JobKind::Eval { formulas }) };
        let output = self.run(spec).await?;
        let read = |line| serde_json::from_str(line).map_err(|error| Error::Results(format!("{line}: {error}")));
        output.text().lines().map(read).collect()
    }

    /// Submits a job and returns at once.
    pub async fn submit(&self, spec: JobSpec) -> Result<Running, Error> {
        let request = SubmitRequest {
            spec,
            traceparent: None,
            idempotency_key: Some(uuid::Uuid::new_v4().to_string()),
            token: None,
        };
        let id = self.service.submit(request).await?.id;
        Ok(Running { id, service: Arc::clone(&self.service) })
    }

    /// Runs the passes of a workbook, and keeps its results in memory by their names.
    pub async fn run_workbook(&self, request: WorkbookRequest) -> Result<BTreeMap<String, Output>, Error> {
        let namespace = request.namespace.clone();
        let functions = self.service.functions(Some(&namespace)).await?;
        let library: FunctionLibrary = functions.into_iter().map(|function| function.definition).collect();
        // The cluster holds each pass to its own limits.
        let (plan, tables) = request.plan(&FormulaLimits::CEILING, |book| {
            book.complete(|symbols, formulas| add_needed(&mut symbols.definitions, &[&library], formulas));
        });
        let mut run = WorkbookRun::start(Arc::clone(&self.service), namespace, &plan, tables).await?;
        let mut results = BTreeMap::new();
        for pass in plan.passes {
            let output = self.run(run.job(&pass)).await?;
            if pass.is_read {
                run.keep(&pass, output.text().into()).await?;
            }
            results.extend(pass.is_wanted.then_some((pass.result, output)));
        }
        Ok(results)
    }

    /// Runs a job to its end and keeps its whole output in memory.
    pub async fn run(&self, spec: JobSpec) -> Result<Output, Error> {
        self.submit(spec).await?.output().await
    }
}

/// A submitted job.
pub struct Running {
    id: JobId,
    service: Arc<dyn JobService>,
}

impl Running {
    /// The job's number.
    pub fn id(&self) -> JobId {
        self.id
    }

    /// The job as it is now.
    pub async fn view(&self) -> Result<JobView, Error> {
        Ok(self.service.job(self.id).await?)
    }

    /// Cancels the job; its output then ends with an error.
    pub async fn cancel(&self) -> Result<(), Error> {
        Ok(self.service.cancel(self.id).await?)
    }

    /// The output in pieces, in row order, as they come.
    pub async fn stream(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, Error> {
        Ok(self.service.results(self.id).await?)
    }

    /// The whole output, once the job has ended.
    pub async fn output(&self) -> Result<Output, Error> {
        let mut pieces = self.stream().await?;
        let mut bytes = BytesMut::new();
        while let Some(piece) = pieces.next().await {
            bytes.extend_from_slice(&piece?);
        }
        Output::new(bytes.freeze(), self.view().await?)
    }
}
