//! Runs the jobs that compute the totals in a job's formulas, such as `sum(qty)` in `qty / sum(qty)`.

use super::collect_results;
use crate::service::{JobService, ServiceError, SubmitRequest};
use quipu_calc::totals::TotalsPass;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::JobSpec;

/// Returns `spec` with its totals bound, once the jobs that compute them have ended.
pub async fn bind_totals(service: &dyn JobService, mut spec: JobSpec) -> Result<JobSpec, ServiceError> {
    // The cluster applies its own limits to each job.
    let limits = FormulaLimits::CEILING;
    while let Some(pass) = TotalsPass::next(&spec, &limits)? {
        let request = SubmitRequest { spec: pass.job.clone(), traceparent: None, idempotency_key: None, token: None };
        let job = service.submit(request).await?.id;
        let output = collect_results(service, job, |_| Ok::<_, ServiceError>(())).await?;
        pass.bind(&mut spec, &output, &limits)?;
    }
    Ok(spec)
}
