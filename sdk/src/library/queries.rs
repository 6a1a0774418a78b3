//! Runs a [`Query`] on a [`Cluster`].

use crate::library::cluster::{Cluster, Running};
use crate::library::error::Error;
use crate::library::output::Output;
use futures_util::TryStreamExt;
use quipu_api::driver::bind_totals;
use quipu_api::service::{Code, JobState, JobView, ServiceError};
use quipu_dataset::Cancel;
use quipu_dataset::encode::{ClientSpace, LimitReached, SortLimit};
use quipu_plan::{
    CollectedWarnings, JobStart, PlanOptions, Planner, PreparedJob, Resolution, TableOpener, job_warnings,
    stored_warnings, take_row_window,
};
use quipu_spec::job::{JobSpec, OnError};
use quipu_spec::query::Query;
use std::io;
use std::sync::Arc;

impl Cluster {
    /// Runs a query to completion, and keeps its output in memory. [`Output::job`] has the warnings.
    ///
    /// Paths are resolved in this process. A remote cluster gets the files as uploads, unless their table is `shared`.
    /// Without an `output`, the format must be text.
    pub async fn query(&self, query: &Query) -> Result<Output, Error> {
        if query.output.is_none() && query.format.is_columnar() {
            let message = "an Output is text; for Parquet or Arrow, give the query an output, or submit and stream it";
            return Err(ServiceError::new(Code::BadField, message).into());
        }
        let resolution = if query.output.is_some() { Resolution::Frozen } else { Resolution::Foreground };
        let PreparedJob { spec, tables: _tables, .. } = self.prepare(query, resolution).await?;
        let mut spec = bind_totals(&**self.parts(), spec).await?;
        match query.output.is_none().then(|| take_row_window(&mut spec, query.limit)).flatten() {
            Some(window) => self.run_window(spec, &window).await,
            None => self.run(spec).await,
        }
    }

    /// Submits a query, and returns once its tables are uploaded.
    ///
    /// A remote cluster computes the query's totals, and resolves `shared` tables once the job's dependencies have
    /// ended. With an embedded cluster, keep the returned handle until the job has ended: it owns the temporary copies
    /// of tables.
    pub async fn submit_query(&self, query: &Query) -> Result<Running, Error> {
        let waits = !query.queue.after.is_empty();
        let resolution = if waits { Resolution::AfterDependencies } else { Resolution::FirstRun };
        let PreparedJob { mut spec, tables, .. } = self.prepare(query, resolution).await?;
        if self.is_embedded() {
            spec = bind_totals(&**self.parts(), spec).await?;
        }
        Ok(self.submit(spec).await?.keeping(tables))
    }

    /// Returns a planner with the permissions of this process, and the collector of its warnings.
    pub(super) fn planner(&self) -> (Planner, Arc<CollectedWarnings>) {
        let (config, warnings) = (self.config(), Arc::new(CollectedWarnings::default()));
        let opener = TableOpener::for_user(&config.limits, Cancel::default(), warnings.clone());
        let planner = Planner { service: Arc::clone(self.parts()), is_remote: !self.is_embedded(), config, opener };
        (planner, warnings)
    }

    async fn prepare(&self, query: &Query, resolution: Resolution) -> Result<PreparedJob, ServiceError> {
        let (planner, warnings) = self.planner();
        let options = PlanOptions { start: JobStart::AfterColumns, resolution, ..PlanOptions::default() };
        let mut job = planner.prepare(query, &options).await?;
        for warning in job_warnings(&job.spec, &planner.config.limits.formula)? {
            warnings.insert(&warning);
        }
        job.spec.warnings = stored_warnings(&warnings.texts());
        Ok(job)
    }

    /// Runs a job until it has produced the rows that `window` (the sort order and row limit) selects. Unless the rows
    /// are sorted, a row past the limit cannot fail the job.
    pub(super) async fn run_window(&self, mut spec: JobSpec, window: &SortLimit) -> Result<Output, Error> {
        let mut attempt = self.fill_window(spec.clone(), window).await?;
        let has_stopped = attempt.is_full || (attempt.failure.is_some() && spec.on_error == OnError::Fail);
        if has_stopped
            && window.sort.is_empty()
            && let Some(error) = attempt.job.row_errors.first()
        {
            spec.end_row = Some(error.row);
            attempt = Some(self.fill_window(spec, window).await?).filter(|before| before.is_full).unwrap_or(attempt);
        }
        match attempt.failure {
            Some(failure) => Err(failure.into()),
            None => Output::new(attempt.bytes, JobView { state: JobState::Succeeded, error: None, ..attempt.job }),
        }
    }

    async fn fill_window(&self, mut spec: JobSpec, window: &SortLimit) -> Result<WindowAttempt, Error> {
        let (full, mut bytes) = (LimitReached::default(), Vec::new());
        let space = ClientSpace::new(&self.config().worker, quipu_net::host::memory_bytes_max(), self.worker_budget());
        let mut encoder = window.encoder_within(&mut spec, &full, Box::new(space));
        spec.client_limit = window.row_limit();
        let unreadable = |error: io::Error| Error::Results(error.to_string());
        let running = self.submit(spec).await?;
        let mut chunks = running.stream().await?;
        let failure = loop {
            match chunks.try_next().await {
                Ok(Some(chunk)) => encoder.push(&chunk, &mut bytes).map_err(unreadable)?,
                ended => break ended.err(),
            }
            if full.is_set() {
                running.cancel().await?;
                break None;
            }
        };
        if failure.is_none() {
            encoder.finish(&mut bytes).map_err(unreadable)?;
        }
        Ok(WindowAttempt { job: running.view().await?, failure, is_full: full.is_set(), bytes })
    }
}

/// One run of a job, and the rows that it produced after sorting and limiting.
struct WindowAttempt {
    job: JobView,
    failure: Option<ServiceError>,
    is_full: bool,
    bytes: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use crate::{Cluster, Error, Map, Output, Sweep};
    use serde_json::{Value, json};

    /// Returns a map over the example table, whose prices are 2.5, 8, 16, 9 and 25.
    fn sales() -> Map {
        Map::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/workbook/sales.csv"))
    }

    fn column(output: &Output, name: &str) -> Value {
        output.rows().map(|row| row.unwrap()[name].clone()).collect()
    }

    #[tokio::test]
    async fn sort_and_limit_work_on_a_formula_with_a_column_total() {
        let cluster = Cluster::embedded(1).await.unwrap();
        let map = sales().set("rest", "max(price) - price").sort("rest").limit(2);
        assert_eq!(column(&map.run(&cluster).await.unwrap(), "rest"), json!([0.0, 9.0]));
    }

    #[tokio::test]
    async fn submitted_query_can_filter_by_a_column_total() {
        let cluster = Cluster::embedded(1).await.unwrap();
        let running = sales().filter("price == max(price)").submit(&cluster).await.unwrap();
        assert_eq!(column(&running.output().await.unwrap(), "price"), json!([25.0]));
    }

    #[tokio::test]
    async fn error_in_a_row_beyond_the_limit_does_not_fail_the_job() {
        let cluster = Cluster::embedded(1).await.unwrap();
        let output = Sweep::new("6 % x").over("x=4,5,0").limit(2).run(&cluster).await.unwrap();
        assert_eq!(column(&output, "result"), json!([2, 1]));
    }

    #[tokio::test]
    async fn misspelt_column_gives_an_unknown_variable_error() {
        let cluster = Cluster::embedded(1).await.unwrap();
        let outcome = sales().formula("prise").run(&cluster).await;
        assert!(matches!(outcome, Err(Error::Service(error)) if error.code == "unknown_variable"));
    }
}
