//! Notes on surprising results of formulas: `7 / 2` is 3.

use crate::cmd::Session;
use quipu_calc::formula::Formula;
use quipu_calc::program::JobProgram;
use quipu_calc::reduce::VALUES_KEPT_MAX;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, Reduction};

/// Tells what surprises people in the formula of a job; without a terminal only what leaves it empty or cuts it.
pub(crate) fn tell(session: &Session, spec: &JobSpec) {
    if !session.ui.quiet {
        for note in notes(spec, &session.formula_limits) {
            if session.ui.takes_notes() || Formula::is_warning(&note) {
                session.ui.say(format_args!("note: {note}"));
            }
        }
    }
}

/// Whether a job has quantiles that are estimates where there are many values.
pub(crate) fn may_estimate(spec: &JobSpec) -> bool {
    use Reduction::{Median, Quantile, QuantileBy};
    let mut all = spec.reductions.iter().chain(spec.aggregates.iter().map(|one| &one.reduction));
    !spec.exact && all.any(|reduction| matches!(reduction, Median | Quantile(_) | QuantileBy { exact: false, .. }))
}

/// Says so of such a job: an error of 0.1 % may be more than the values differ.
pub(crate) fn tell_of_estimates(session: &Session, rows: u64) {
    if !session.ui.quiet && rows > VALUES_KEPT_MAX as u64 {
        session.ui.say(format_args!(
            "note: a quantile of more than {VALUES_KEPT_MAX} values is an estimate, up to 0.1 % off; --exact makes it exact"
        ));
    }
}

/// Notes on the job's formula, or on the first formula of a batch that needs any. None for a job that will be refused:
/// the cluster's error explains more.
fn notes(spec: &JobSpec, limits: &FormulaLimits) -> Vec<String> {
    let program = JobProgram::compile(spec, limits, TierChoice::Auto);
    program.map(|program| program.notes()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::job::{JobKind, Scalar};

    fn spec(kind: JobKind, bindings: Vec<(String, Scalar)>) -> JobSpec {
        JobSpec { bindings, ..JobSpec::new(kind) }
    }

    fn eval(formulas: &[&str], bindings: Vec<(String, Scalar)>) -> Vec<String> {
        let formulas = formulas.iter().map(|f| (*f).to_string()).collect();
        notes(&spec(JobKind::Eval { formulas }, bindings), &FormulaLimits::default())
    }

    fn sweep(formula: &str, axis: &str) -> Vec<String> {
        notes(&sweep_spec(formula, axis), &FormulaLimits::default())
    }

    fn sweep_spec(formula: &str, axis: &str) -> JobSpec {
        let axes = vec![quipu_calc::source::parse_axis(axis).unwrap()];
        spec(JobKind::Sweep { formula: formula.into(), name: "result".into(), axes }, Vec::new())
    }

    #[test]
    fn integer_division_is_noted_once() {
        assert_eq!(eval(&["1 +", "7.0 / 2.0", "7 / 2", "9 / 2"], Vec::new()).len(), 1);
        assert_eq!(eval(&["a / 2"], vec![("a".into(), Scalar::Int(7))]).len(), 1);
        assert_eq!(eval(&["a / 2"], vec![("a".into(), Scalar::Float(7.0))]), Vec::<String>::new());
    }

    #[test]
    fn types_of_inputs_count() {
        assert_eq!(sweep("x / 2", "x=0:10:1").len(), 1);
        assert_eq!(sweep("x / 2", "x=0.0:1.0/5"), Vec::<String>::new());
    }

    #[test]
    fn limits_are_those_of_the_configuration() {
        let long = sweep_spec(&format!("x / 2{}", " + x".repeat(1_000)), "x=0:10:1");
        assert_eq!(notes(&long, &FormulaLimits::default()), Vec::<String>::new());
        assert_eq!(notes(&long, &FormulaLimits::CEILING).len(), 1);
    }
}
