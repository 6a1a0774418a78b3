//! Formulas that need no job.

use crate::eval::{EvalRequest, EvalSubject, Evaluation, Outcome, Variables};
use crate::service::{Code, ErrorKind, JobService, ServiceError};
use quipu_spec::access::{Caller, Namespace};
use quipu_spec::job::{Scalar, SymbolPolicy};

/// Formulas that are evaluated at once: the master's default limit for one request. More are a job, which workers
/// share.
pub const FORMULAS_AT_ONCE_MAX: usize = 1_000;

/// Evaluates formulas without a job, each for itself. None where they need one: there are too many, the service has no
/// time for them now, or one takes longer than a request may. Fails where the service refuses, in which case it would
/// refuse the job as well.
pub async fn evaluate_at_once(
    service: &dyn JobService,
    formulas: &[String],
    bindings: &[(String, Scalar)],
    symbols: &SymbolPolicy,
) -> Result<Option<Vec<Outcome>>, ServiceError> {
    if formulas.len() > FORMULAS_AT_ONCE_MAX {
        return Ok(None);
    }
    let evaluation = |formula: &String| Evaluation { formula: formula.clone(), variables: Variables::default() };
    let request = EvalRequest {
        subject: EvalSubject::Many(formulas.iter().map(evaluation).collect()),
        variables: Variables(bindings.to_vec()),
        symbols: symbols.clone(),
        cache: false,
        namespace: Namespace::default(),
    };
    match service.evaluate(&Caller::cluster(), request).await {
        Ok(outcomes) => Ok(Some(outcomes).filter(|outcomes| !outcomes.iter().any(is_late))),
        Err(error) if matches!(error.kind, ErrorKind::Busy | ErrorKind::Deadline | ErrorKind::TooLarge) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the request's time ended before this formula was evaluated.
fn is_late(outcome: &Outcome) -> bool {
    outcome.as_ref().is_err_and(|failure| failure.code == Code::DeadlinePassed.as_str())
}
