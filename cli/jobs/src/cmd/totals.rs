//! Runs the jobs that compute the totals in a job's formulas, such as `sum(qty)` in `qty / sum(qty)`.

use crate::cmd::Session;
use crate::cmd::args::JobArgs;
use crate::cmd::runner::{self, Submission};
use crate::failure::Failure;
use quipu_api::service::ServiceError;
use quipu_calc::totals::TotalsPass;
use quipu_spec::job::JobSpec;

/// Binds the totals of `spec`. The tables of the job must be handed over.
pub(crate) async fn bind(session: &Session, spec: &mut JobSpec, args: &JobArgs) -> Result<(), Failure> {
    let limits = &session.formula_limits;
    while let Some(pass) = TotalsPass::next(spec, limits).map_err(ServiceError::from)? {
        let submission =
            Submission { spec: pass.job.clone(), key: uuid::Uuid::new_v4().to_string(), no_wait: args.no_wait };
        let output = runner::collect(session, submission).await?;
        pass.bind(spec, &output, limits).map_err(ServiceError::from)?;
    }
    Ok(())
}
