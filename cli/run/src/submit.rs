//! Submits a query without following its job.

use crate::failure::Failure;
use crate::runner::{JobOptions, Submission};
use crate::staged::apply_strict;
use crate::submit_retry::SubmitRetry;
use crate::{Context, DirectOutput, QueueRequest, Session, warnings};
use quipu_api::service::JobView;
use quipu_plan::{JobStart, PlanOptions};
use quipu_spec::job::JobSpec;
use quipu_spec::query::Query;
use std::path::PathBuf;

/// A `map`, `sweep` or `sample` that is submitted to a cluster, and keeps running after this process exits.
#[derive(Debug, Default)]
pub struct QuerySubmit {
    /// The query. Its `output` and `limit` fields are overwritten from this struct's `output` and `queue` options.
    pub query: Query,
    pub job: JobOptions,
    pub output: DirectOutput,
    pub queue: QueueRequest,
    /// Whether the table's columns are listed even if standard error is not a terminal.
    pub is_verbose: bool,
}

impl QuerySubmit {
    /// Plans the query and uploads its tables. Returns the session and the job's spec, which the caller passes to
    /// [`QueueRequest::submit`] or puts in a schedule.
    pub async fn prepare(self, context: &Context) -> Result<(Session, JobSpec), Failure> {
        let Self { query, job, output, queue, is_verbose } = self;
        queue.check()?;
        let copied = query.table.as_ref().filter(|table| !table.shared).and_then(|table| table.paths.first());
        queue.check_file(copied.map(PathBuf::as_path), "to read the file again in each run, add --shared; ")?;
        let output = output.output(query.format, &context.config().limits)?;
        let query = Query { output, limit: queue.row_limit()?, ..query };
        let options = PlanOptions {
            start: if query.table.is_some() { JobStart::AfterColumns } else { JobStart::AfterInput },
            resolution: queue.resolution(),
            is_repeatable: job.idempotency_key.is_some(),
            ..PlanOptions::default()
        };
        let session = Session::open(context).await?;
        let mut spec = session.prepare(&query, &options, is_verbose).await?.spec;
        apply_strict(&session, &mut spec);
        Ok((session, spec))
    }
}

impl QueueRequest {
    /// Submits a job with these options under an idempotency key.
    pub async fn submit(
        &self,
        session: &Session,
        mut spec: JobSpec,
        key: String,
        no_wait: bool,
    ) -> Result<JobView, Failure> {
        self.complete(session, &mut spec.queue).await?;
        warnings::review_submitted(session, &mut spec)?;
        SubmitRetry::new(session, no_wait).submit(Submission { spec, key, no_wait }.request(session)).await
    }
}
