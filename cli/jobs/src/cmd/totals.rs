//! Runs the passes that compute a job's totals, such as `sum(qty)` in `qty / sum(qty)`.

use crate::cmd::args::JobArgs;
use crate::cmd::runner::{self, Submission};
use crate::cmd::{Context, Session, warnings};
use crate::failure::Failure;
use quipu_api::driver::{pin_files_of, pin_local_files};
use quipu_api::service::ServiceError;
use quipu_calc::formula::add_needed;
use quipu_calc::totals::{TotalsPass, has_earlier_pass};
use quipu_spec::job::JobSpec;

/// Binds the totals of `spec`, whose tables must be handed over.
pub(crate) async fn bind(
    (context, session): (&Context, &Session),
    spec: &mut JobSpec,
    args: &JobArgs,
) -> Result<(), Failure> {
    let limits = &session.formula_limits;
    if session.remote && (!spec.sort.is_empty() || has_earlier_pass(spec, limits)) {
        // A function of the cluster hides a total or window function of the same name, and a sort needs its type.
        let library = session.cluster_functions(context).await?;
        let mut definitions = spec.symbols.definitions.clone();
        add_needed(&mut definitions, &[&library], spec.formulas());
        spec.symbols.definitions = definitions;
    }
    while let Some(pass) = TotalsPass::next(spec, limits).map_err(ServiceError::from)? {
        // Only this job has the formulas within the totals.
        warnings::review(session, &mut pass.job.clone())?;
        pin_local_files(spec);
        let submission =
            Submission { spec: pass.job.clone(), key: uuid::Uuid::new_v4().to_string(), no_wait: args.no_wait };
        let mut output = Vec::new();
        let job = runner::collect(session, submission, &mut output).await?;
        runner::warn_of_estimates(session, &job);
        pin_files_of(&*session.service, job.id, spec).await?;
        pass.bind(spec, &output, limits).map_err(ServiceError::from)?;
    }
    Ok(())
}
