//! Runs the passes of a workbook in order, and stores the tables that later passes read.

use crate::service::{Code, JobService, ServiceError};
use crate::workbook::WorkbookTables;
use futures_util::{StreamExt, stream};
use quipu_calc::lookup::describe_table;
use quipu_calc::workbook::{BookPass, BookPlan};
use quipu_spec::access::Namespace;
use quipu_spec::job::{JobSpec, TableInput, TableSchema};
use quipu_spec::lookup::LookupTable;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use tempfile::NamedTempFile;

/// A workbook between its passes. Its caller runs [`Self::job`] of each pass in turn, and gives the output of those that are
/// read to [`Self::keep`].
pub struct WorkbookRun {
    service: Arc<dyn JobService>,
    namespace: Namespace,
    input: TableInput,
    lookups: BTreeMap<String, LookupTable>,
    /// In place of uploads, which an embedded cluster does not take.
    files: Vec<NamedTempFile>,
}

impl WorkbookRun {
    /// Gives the cluster the tables that are texts. Fails for a plan that can't be run.
    pub async fn start(
        service: Arc<dyn JobService>,
        namespace: Namespace,
        plan: &BookPlan,
        tables: WorkbookTables,
    ) -> Result<Self, ServiceError> {
        if plan.passes.is_empty() {
            let errors = plan.errors.iter().map(ToString::to_string).reduce(|all, next| format!("{all}\n{next}"));
            let lacks = || "the workbook's table, or that of a lookup, is not given".to_owned();
            return Err(ServiceError::new(Code::BadWorkbook, errors.unwrap_or_else(lacks)));
        }
        let input = tables.input.unwrap_or(TableInput::Uploaded { digest: String::new() });
        let mut run = Self { service, namespace, input, lookups: tables.lookups, files: Vec::new() };
        for (name, schema, text) in tables.texts {
            let table = run.store(schema, text.into_bytes()).await?;
            match name {
                Some(name) => drop(run.lookups.insert(name, table)),
                None => run.input = input_of(table),
            }
        }
        Ok(run)
    }

    pub fn job(&self, pass: &BookPass) -> JobSpec {
        let mut spec = pass.job(&self.input, &self.lookups);
        spec.queue.namespace = self.namespace.clone();
        spec
    }

    /// Makes the output of a pass a table that later jobs can read.
    pub async fn keep(&mut self, pass: &BookPass, output: Vec<u8>) -> Result<TableInput, ServiceError> {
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
