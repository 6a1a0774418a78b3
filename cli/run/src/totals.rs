//! Runs the passes that compute a job's totals, such as `sum(qty)` in `qty / sum(qty)`.

use crate::failure::Failure;
use crate::runner::{self, Submission};
use crate::{Session, warnings};
use quipu_api::driver::bind_totals_with;
use quipu_calc::totals::omitted_rows_warning;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec};

/// Computes the column totals that `spec` uses, and binds their values in `spec`. The cluster must be able to read the
/// job's tables.
pub(crate) async fn bind(session: &Session, spec: &mut JobSpec, no_wait: bool) -> Result<(), Failure> {
    let has_rule = spec.uncertainty.until.is_some();
    bind_totals_with(&*session.service, spec, &session.formula_limits, |job| run(session, job, no_wait)).await?;
    if let JobKind::Sample { rows, .. } = spec.kind
        && has_rule
        && spec.uncertainty.until.is_none()
    {
        session.ui.say_unless_quiet(format_args!("note: --until holds at {rows} draws"));
    }
    Ok(())
}

/// Runs a job that computes totals, and returns its id and its output.
pub(crate) async fn run(session: &Session, spec: JobSpec, no_wait: bool) -> Result<(JobId, Vec<u8>), Failure> {
    let (job, output) = collect(session, spec.clone(), no_wait).await?;
    if let Some(warning) = omitted_rows_warning(&spec, &output) {
        session.ui.warn(&warning);
    }
    Ok((job, output))
}

/// Runs a job that another job needs, and returns its id and its output. Failed rows are not reported.
pub(crate) async fn collect(session: &Session, spec: JobSpec, no_wait: bool) -> Result<(JobId, Vec<u8>), Failure> {
    // Check this job for warnings too, because the arguments of the totals appear in no other job's formulas.
    warnings::review(session, &mut spec.clone())?;
    let (submission, mut output) = (Submission { spec, key: uuid::Uuid::new_v4().to_string(), no_wait }, Vec::new());
    let job = runner::collect(session, submission, &mut output).await?;
    runner::warn_of_estimates(session, &job);
    Ok((job.id, output))
}
