//! Runs a workbook on a [`Cluster`].

use crate::library::cluster::Cluster;
use crate::library::error::Error;
use crate::library::output::Output;
use quipu_api::driver::{PassRunner, WorkbookRun};
use quipu_api::service::ServiceError;
use quipu_api::workbook::{WorkbookRequest, WorkbookTables};
use quipu_calc::formula::{FunctionLibrary, add_needed};
use quipu_plan::{JobTables, TableOpener, WorkbookDir, fit_empty_workbook_columns, stored_warnings, take_row_window};
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, TableInput};
use quipu_workbook::{BookPass, BookPlan, Workbook};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

impl Cluster {
    /// Runs the passes of a workbook, and returns its results by name, in memory. Files that the workbook names by path
    /// are not opened.
    pub async fn run_workbook(&self, request: WorkbookRequest) -> Result<BTreeMap<String, Output>, Error> {
        let namespace = request.namespace.clone();
        let library = self.function_library(&namespace).await?;
        // Plan with the highest possible limits, because the cluster applies its own limits to each pass.
        let (plan, tables) = request.plan_with(
            &FormulaLimits::CEILING,
            None,
            |book| add_functions(book, &library),
            |book, tables| {
                fit_empty_workbook_columns(book, &mut tables.schemas, &tables.empty, &FormulaLimits::CEILING);
            },
        );
        self.run_passes(namespace, &plan, tables).await
    }

    /// Like [`Self::run_workbook`], but reads tables and included files from `directory` unless the request contains
    /// them, as `quipu run` does.
    ///
    /// Paths cannot leave the directory, but the input may be a URL. A remote cluster gets the tables as uploads, unless the
    /// input is `shared`. No file is written.
    pub async fn run_workbook_in(
        &self,
        directory: impl Into<PathBuf>,
        request: WorkbookRequest,
    ) -> Result<BTreeMap<String, Output>, Error> {
        let (dir, namespace) = (WorkbookDir(directory.into()), request.namespace.clone());
        let library = self.function_library(&namespace).await?;
        let (planner, warnings) = self.planner();
        let open = move |opener: &TableOpener| {
            let (limits, mut opened) = (FormulaLimits::CEILING, JobTables::default());
            let include = |path: &str| dir.read_included(path, &limits);
            let (plan, tables) = request.plan_with(
                &limits,
                Some(&include),
                |book| add_functions(book, &library),
                |book, tables| opened = dir.open_missing(opener, book, tables),
            );
            Ok((plan, tables, opened))
        };
        // `opened` owns the temporary copies of tables, so it lives until the last pass has ended.
        let (plan, mut tables, opened) = planner.blocking(open).await.map_err(ServiceError::from)?;
        if !plan.passes.is_empty() {
            if let Some(table) = &opened.table {
                tables.input = Some(planner.provide_table(table).await.map_err(ServiceError::from)?);
            }
            for (name, table) in &opened.lookups {
                let lookup = planner.provide_lookup(table).await.map_err(ServiceError::from)?;
                tables.lookups.insert(name.clone(), lookup);
            }
        }
        tables.warnings = stored_warnings(&warnings.texts());
        self.run_passes(namespace, &plan, tables).await
    }

    async fn function_library(&self, namespace: &Namespace) -> Result<FunctionLibrary, ServiceError> {
        let functions = self.parts().functions(Some(namespace)).await?;
        Ok(functions.into_iter().map(|function| function.definition).collect())
    }

    async fn run_passes(
        &self,
        namespace: Namespace,
        plan: &BookPlan,
        tables: WorkbookTables,
    ) -> Result<BTreeMap<String, Output>, Error> {
        let run = WorkbookRun::start(Arc::clone(self.parts()), namespace, plan, tables).await?;
        let results = run.run(&plan.passes, &mut InMemoryPasses(self)).await?;
        Ok(results.into_iter().collect())
    }
}

fn add_functions(book: &mut Workbook, library: &FunctionLibrary) {
    book.complete(|symbols, formulas| add_needed(&mut symbols.definitions, &[library], formulas));
}

/// Runs the jobs of a workbook, and keeps their output in memory.
struct InMemoryPasses<'a>(&'a Cluster);

impl PassRunner for InMemoryPasses<'_> {
    type Output = Output;
    type Collected = Output;
    type Error = Error;

    async fn totals(&self, _pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>), Error> {
        let output = self.0.run(spec).await?;
        Ok((output.job().id, output.text().into()))
    }

    async fn run(&mut self, pass: &BookPass, mut spec: JobSpec) -> Result<Output, Error> {
        match take_row_window(&mut spec, pass.limit) {
            Some(window) => self.0.run_window(spec, &window).await,
            None => self.0.run(spec).await,
        }
    }

    async fn collect(&mut self, _pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>, Output), Error> {
        let output = self.0.run(spec).await?;
        Ok((output.job().id, output.text().into(), output))
    }

    async fn deliver(&mut self, _pass: &BookPass, output: Output, _table: TableInput) -> Result<Output, Error> {
        Ok(output)
    }
}

#[cfg(test)]
mod tests {
    use crate::{Cluster, WorkbookRequest};
    use quipu_spec::error::Code;
    use serde_json::{Value, json};

    const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/workbook");

    fn request(workbook: &str) -> WorkbookRequest {
        WorkbookRequest { workbook: workbook.into(), ..WorkbookRequest::default() }
    }

    async fn revenues(request: WorkbookRequest) -> Value {
        let results = Cluster::embedded(1).await.unwrap().run_workbook_in(EXAMPLE, request).await.unwrap();
        results["rows"].rows().map(|row| row.unwrap()["revenue"].clone()).collect()
    }

    #[tokio::test]
    async fn workbook_files_are_read_from_directory() {
        assert_eq!(revenues(request("include = 'sales.toml'")).await, json!([12.5, 62.5, 50.0, 125.0]));
    }

    #[tokio::test]
    async fn files_in_the_request_override_files_in_the_directory() {
        let files = [("rates.csv".into(), "currency,rate\nEUR,2.0\nGBP,2.5\n".into())].into();
        let doubled = WorkbookRequest { files, ..request("include = 'sales.toml'") };
        assert_eq!(revenues(doubled).await, json!([25.0, 125.0, 100.0, 250.0]));
    }

    #[tokio::test]
    async fn workbook_error_includes_the_equivalent_query_error_code() {
        let cluster = Cluster::embedded(1).await.unwrap();
        let outcome = cluster.run_workbook_in(EXAMPLE, request("input.paths = 'sales.csv'\nset.y = 'z'")).await;
        let error = outcome.err().unwrap();
        assert_eq!(error.code(), Some(Code::BadWorkbook.into()));
        assert_eq!(error.query_code(), Some(Code::UnknownVariable.into()));
    }

    #[tokio::test]
    async fn paths_cannot_leave_directory() {
        let cluster = Cluster::embedded(1).await.unwrap();
        for path in ["../README.md".to_owned(), format!("{EXAMPLE}/../README.md")] {
            let outcome = cluster.run_workbook_in(EXAMPLE, request(&format!("input.paths = '{path}'"))).await;
            let error = outcome.err().unwrap().to_string();
            assert!(error.contains("not in the directory"), "{error}");
        }
    }

    #[tokio::test]
    async fn workbook_without_a_directory_cannot_open_local_files() {
        let cluster = Cluster::embedded(1).await.unwrap();
        let outcome = cluster.run_workbook(request(&format!("input.paths = '{EXAMPLE}/sales.csv'"))).await;
        let error = outcome.err().unwrap().to_string();
        assert!(error.contains("is not given"), "{error}");
    }
}
