//! Finds the warnings about a job's formulas.

use crate::column_warnings;
use quipu_calc::program::{JobProgram, lost_metadata};
use quipu_calc::totals::with_placeholders;
use quipu_spec::error::ServiceError;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, WARNING_BYTES_MAX, WARNINGS_MAX};

/// Returns jobs that can be compiled without reading any rows, and that together contain all formulas of `spec`: one
/// job for each pass that computes totals, followed by the main job with placeholders for the totals. The list is empty
/// if `spec` is unresolved or will be refused.
pub fn checkable_jobs(spec: &JobSpec, limits: &FormulaLimits) -> Vec<JobSpec> {
    let checkable = Some(spec).filter(|spec| !spec.is_unresolved()).and_then(|own| with_placeholders(own, limits).ok());
    let Some((job, passes)) = checkable else { return Vec::new() };
    passes.into_iter().map(|pass| pass.job).chain([job]).collect()
}

/// Returns the warnings about the formulas and columns of a job whose totals need not have values yet. The list may
/// contain duplicates.
///
/// # Errors
/// As [`column_warnings`].
pub fn job_warnings(spec: &JobSpec, limits: &FormulaLimits) -> Result<Vec<String>, ServiceError> {
    let mut warnings = Vec::new();
    for job in checkable_jobs(spec, limits) {
        warnings.extend(lost_metadata(&job, job.format, limits));
        warnings.extend(column_warnings(&job, &[], job.format.is_columnar(), limits)?);
        if job.sorts_rows() {
            let program = JobProgram::compile(&job, limits, TierChoice::Auto).ok();
            warnings.extend(program.and_then(|program| program.sort_note(&job.sort)));
        }
        let unsorted = if job.sorts_rows() { job.shard_spec().into_owned() } else { job };
        warnings.extend(formula_warnings(&unsorted, limits, false));
    }
    Ok(warnings)
}

/// Truncates the number and length of `warnings` to the limits for storing them in a job spec.
pub fn stored_warnings(warnings: &[String]) -> Vec<String> {
    let shortened = |text: &String| text[..text.floor_char_boundary(WARNING_BYTES_MAX)].to_owned();
    warnings.iter().take(WARNINGS_MAX).map(shortened).collect()
}

/// Returns the warnings about the formulas of a job. If the job does not compile, returns no warnings, because the
/// cluster will report a more helpful error.
pub fn formula_warnings(spec: &JobSpec, limits: &FormulaLimits, is_strict: bool) -> Vec<String> {
    let Ok(program) = JobProgram::compile(spec, limits, TierChoice::Auto) else { return Vec::new() };
    match &spec.kind {
        // Only strict mode parses every formula, because parsing a long batch on this thread delays the job.
        JobKind::Eval { formulas } if is_strict => program.notes_of_batch(formulas),
        _ => program.notes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::job::Scalar;

    fn spec(kind: JobKind, bindings: Vec<(String, Scalar)>) -> JobSpec {
        JobSpec { bindings, ..JobSpec::new(kind) }
    }

    fn eval(formulas: &[&str], bindings: Vec<(String, Scalar)>) -> Vec<String> {
        let formulas = formulas.iter().map(|f| (*f).to_string()).collect();
        formula_warnings(&spec(JobKind::Eval { formulas }, bindings), &FormulaLimits::default(), false)
    }

    fn sweep(formula: &str, axis: &str) -> Vec<String> {
        formula_warnings(&sweep_spec(formula, axis), &FormulaLimits::default(), false)
    }

    fn sweep_spec(formula: &str, axis: &str) -> JobSpec {
        let axes = vec![quipu_calc::source::parse_axis(axis).unwrap()];
        spec(JobKind::Sweep { formula: formula.into(), name: "result".into(), axes }, Vec::new())
    }

    #[test]
    fn integer_division_gives_only_one_warning() {
        assert_eq!(eval(&["1 +", "7.0 / 2.0", "7 / 2", "9 / 2"], Vec::new()).len(), 1);
        assert_eq!(eval(&["a / 2"], vec![("a".into(), Scalar::Int(7))]).len(), 1);
        assert_eq!(eval(&["a / 2"], vec![("a".into(), Scalar::Float(7.0))]), Vec::<String>::new());
    }

    #[test]
    fn warnings_depend_on_input_types() {
        assert_eq!(sweep("x / 2", "x=0:10:1").len(), 1);
        assert_eq!(sweep("x / 2", "x=0.0:1.0/5"), Vec::<String>::new());
    }

    #[test]
    fn formula_warnings_are_skipped_if_the_formula_is_too_large_to_compile() {
        let long = sweep_spec(&format!("x / 2{}", " + x".repeat(1_000)), "x=0:10:1");
        assert_eq!(formula_warnings(&long, &FormulaLimits::default(), false), Vec::<String>::new());
        assert_eq!(formula_warnings(&long, &FormulaLimits::CEILING, false).len(), 1);
    }
}
