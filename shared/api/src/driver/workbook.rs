//! Runs the passes of a workbook in order, and stores the tables that later passes read.

use super::totals::{bind_totals_with, pin_files_of, pin_local_files};
use crate::service::{Code, JobService, ServiceError};
use crate::workbook::WorkbookTables;
use futures_util::{StreamExt, stream};
use quipu_calc::lookup::describe_table;
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec, TableInput, TableSchema};
use quipu_spec::lookup::LookupTable;
use quipu_workbook::{BookPass, BookPlan, KeyTotals};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use tempfile::NamedTempFile;

/// The callbacks of [`WorkbookRun::run`]: how the job of a pass is run, and where its output goes.
///
/// A final pass, which no other pass reads, goes to [`Self::run`]. An intermediate pass goes to [`Self::collect`], and then
/// to [`Self::deliver`] if its output is also a requested result. Before either, the totals within its formulas go to
/// [`Self::totals`].
#[allow(async_fn_in_trait, reason = "only some runners are `Send`, and each caller names its own")]
pub trait PassRunner {
    /// A requested result in the caller's representation, such as its bytes, a file or the id of its job.
    type Output;
    /// The runner's state for an intermediate pass while the driver stores its table.
    type Collected;
    /// The caller's error type.
    type Error: From<ServiceError>;

    /// Called before each pass.
    fn starting(&mut self, _pass: &BookPass) {}

    /// Runs a job that computes totals for a pass. Returns its id and its output.
    async fn totals(&self, pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>), Self::Error>;

    /// Runs the job of a final pass to its end, and applies [`BookPass::limit`] to rows. Its output may be of any size.
    async fn run(&mut self, pass: &BookPass, spec: JobSpec) -> Result<Self::Output, Self::Error>;

    /// Runs the job of an intermediate pass to its end. Returns its id, its whole output, and the state for
    /// [`Self::deliver`].
    async fn collect(
        &mut self,
        pass: &BookPass,
        spec: JobSpec,
    ) -> Result<(JobId, Vec<u8>, Self::Collected), Self::Error>;

    /// Turns a collected pass into a result. Further jobs can read its output from `table`.
    async fn deliver(
        &mut self,
        pass: &BookPass,
        collected: Self::Collected,
        table: TableInput,
    ) -> Result<Self::Output, Self::Error>;
}

/// One execution of a workbook. Owns the tables that its passes read.
pub struct WorkbookRun {
    service: Arc<dyn JobService>,
    namespace: Namespace,
    input: TableInput,
    lookups: BTreeMap<String, LookupTable>,
    /// Warnings about the tables, which each job carries.
    warnings: Vec<String>,
    /// Temporary files that hold the tables if the cluster accepts no uploads, as with an embedded cluster.
    files: Vec<NamedTempFile>,
}

impl WorkbookRun {
    /// Stores the inline tables in the cluster. Fails with [`Code::BadWorkbook`] if the plan has no passes.
    pub async fn start(
        service: Arc<dyn JobService>,
        namespace: Namespace,
        plan: &BookPlan,
        tables: WorkbookTables,
    ) -> Result<Self, ServiceError> {
        if plan.passes.is_empty() {
            let errors = plan.errors.iter().map(ToString::to_string).reduce(|all, next| format!("{all}\n{next}"));
            let lacks = || "the workbook's table, or that of a lookup, is not given".to_owned();
            let query_code =
                plan.errors.first().map_or(Some(Code::UnreadableTable), |first| first.query_code.parse().ok());
            let error = ServiceError::new(Code::BadWorkbook, errors.unwrap_or_else(lacks));
            return Err(ServiceError { code: error.code.with_query_code(query_code), ..error });
        }
        let input = tables.input.unwrap_or(TableInput::Uploaded { digest: String::new() });
        let (lookups, warnings) = (tables.lookups, tables.warnings);
        let mut run = Self { service, namespace, input, lookups, warnings, files: Vec::new() };
        for (name, schema, text) in tables.texts {
            let table = run.store(schema, text.into_bytes()).await?;
            match name {
                Some(name) => drop(run.lookups.insert(name, table)),
                None => run.input = input_of(table),
            }
        }
        Ok(run)
    }

    /// Runs `passes` in order, and stops at the first error. Returns the requested results with their names, in that order.
    pub async fn run<R: PassRunner>(
        mut self,
        passes: &[BookPass],
        runner: &mut R,
    ) -> Result<Vec<(String, R::Output)>, R::Error> {
        let (mut results, mut key_totals, mut is_pinned) = (Vec::new(), KeyTotals::default(), false);
        for pass in passes {
            runner.starting(pass);
            let mut spec = self.job(pass);
            key_totals.bind(pass, &mut spec);
            let shared = &*runner;
            // The cluster applies its own limits to each job.
            bind_totals_with(&*self.service, &mut spec, &FormulaLimits::CEILING, |job| shared.totals(pass, job))
                .await?;
            // The planner creates a pass only if another pass reads it or its result is requested.
            let output = if pass.is_read {
                key_totals.remember(pass, &spec);
                pin_local_files(&mut spec).await;
                let (job, bytes, collected) = runner.collect(pass, spec.clone()).await?;
                if !std::mem::replace(&mut is_pinned, true) {
                    // Pin the file versions that this pass has read, so that the master refuses a later pass if a
                    // shared file has changed.
                    pin_files_of(&*self.service, job, &mut spec).await?;
                    if let JobKind::Map { input, .. } = spec.kind {
                        self.input = input;
                    }
                }
                let table = self.keep(pass, bytes).await?;
                if !pass.is_wanted {
                    continue;
                }
                runner.deliver(pass, collected, table).await?
            } else {
                runner.run(pass, spec).await?
            };
            results.push((pass.result.clone(), output));
        }
        Ok(results)
    }

    fn job(&self, pass: &BookPass) -> JobSpec {
        let mut spec = pass.job(&self.input, &self.lookups);
        spec.queue.namespace = self.namespace.clone();
        spec.warnings.clone_from(&self.warnings);
        spec
    }

    /// Stores the output of a pass as a table that later jobs can read.
    async fn keep(&mut self, pass: &BookPass, output: Vec<u8>) -> Result<TableInput, ServiceError> {
        let unreadable = |error| ServiceError::new(Code::BadPartial, format!("read pass {}: {error}", pass.number));
        let table = self.store(pass.schema.clone(), pass.rows_of(output).map_err(unreadable)?).await?;
        self.lookups.insert(pass.lookup_name(), table.clone());
        Ok(input_of(table))
    }

    async fn store(&mut self, schema: TableSchema, bytes: Vec<u8>) -> Result<LookupTable, ServiceError> {
        let bytes = bytes::Bytes::from(bytes);
        match self.service.upload(&self.namespace, stream::iter([Ok(bytes.clone())]).boxed()).await {
            Ok(upload) => Ok(LookupTable { schema, digest: upload.digest, bytes: upload.bytes, path: None }),
            Err(error) if error.known_code() == Some(Code::NoUploads) => self
                .write_file(schema, &bytes)
                .map_err(|error| ServiceError::new(Code::SpoolWrite, format!("write a temporary table: {error}"))),
            Err(error) => Err(error),
        }
    }

    fn write_file(&mut self, schema: TableSchema, bytes: &[u8]) -> io::Result<LookupTable> {
        let mut file = NamedTempFile::with_prefix("quipu-pass-")?;
        file.write_all(bytes)?;
        let path = Some(file.path().to_string_lossy().into_owned());
        self.files.push(file);
        Ok(LookupTable { path, ..describe_table(schema, bytes)? })
    }
}

fn input_of(table: LookupTable) -> TableInput {
    table.path.map_or(TableInput::Uploaded { digest: table.digest }, |path| TableInput::Shared { path, version: None })
}
