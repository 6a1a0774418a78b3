//! Warnings: reasons why a result may not be what the user means. They are printed once, travel with the job, and are errors
//! under `--strict`.

use crate::cmd::{Session, Terminal, caveats};
use crate::failure::{Exit, Failure};
use quipu_calc::program::{JobProgram, lost_metadata};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, RowFormat, SortKey, WARNING_BYTES_MAX, WARNINGS_MAX};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The warnings of one command.
#[derive(Debug, Default)]
pub struct Warnings {
    is_strict: bool,
    given: Mutex<Vec<String>>,
}

impl Warnings {
    pub(super) fn new(is_strict: bool) -> Arc<Self> {
        Arc::new(Self { is_strict, given: Mutex::default() })
    }

    fn given(&self) -> MutexGuard<'_, Vec<String>> {
        self.given.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Terminal {
    /// Warns about a result, once for each text.
    pub fn warn(&self, text: &str) {
        let mut given = self.warnings.given();
        if given.iter().all(|earlier| earlier != text) {
            given.push(text.to_owned());
            if !self.warnings.is_strict {
                self.alert(text);
            }
        }
    }

    /// Warns about something that does not affect results, such as a cluster without workers.
    pub fn alert(&self, text: &str) {
        self.say_unless_quiet(format_args!("warning: {text}"));
    }

    pub(crate) fn is_strict(&self) -> bool {
        self.warnings.is_strict
    }

    /// Fails under `--strict` if there has been a warning.
    pub fn check_strict(&self) -> Result<(), Failure> {
        let given = self.warnings.given();
        if !self.warnings.is_strict || given.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Exit::Data, given.join("\n  ")).hint("--strict makes warnings errors"))
    }
}

/// Warns about the formulas of a job, and records all warnings so far in its spec.
pub(crate) fn review(session: &Session, spec: &mut JobSpec) -> Result<(), Failure> {
    caveats::review(session, spec, spec.format.is_columnar())?;
    of_formulas(spec, &session.formula_limits, session.ui.is_strict())
        .iter()
        .for_each(|warning| session.ui.warn(warning));
    let shortened = |text: &String| text[..text.floor_char_boundary(WARNING_BYTES_MAX)].to_owned();
    spec.warnings = session.ui.warnings.given().iter().take(WARNINGS_MAX).map(shortened).collect();
    session.ui.check_strict()
}

/// Warns about the window functions of a job whose rows this client sorts by `keys`.
pub(crate) fn review_sort(session: &Session, spec: &JobSpec, keys: &[SortKey]) {
    if !keys.is_empty()
        && let Ok(program) = JobProgram::compile(spec, &session.formula_limits, TierChoice::Auto)
        && let Some(warning) = program.sort_note(keys)
    {
        session.ui.warn(&warning);
    }
}

/// Warns about the logical types and the metadata of the job's table that rows in `format` lose.
pub(crate) fn of_lost_metadata(session: &Session, spec: &JobSpec, format: RowFormat) {
    lost_metadata(spec, format, &session.formula_limits).iter().for_each(|warning| session.ui.warn(warning));
}

/// A job that will be refused has none: the cluster's error explains more.
fn of_formulas(spec: &JobSpec, limits: &FormulaLimits, is_strict: bool) -> Vec<String> {
    let Ok(program) = JobProgram::compile(spec, limits, TierChoice::Auto) else { return Vec::new() };
    match &spec.kind {
        // Parsing a long batch on this thread would otherwise delay the job.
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
        of_formulas(&spec(JobKind::Eval { formulas }, bindings), &FormulaLimits::default(), false)
    }

    fn sweep(formula: &str, axis: &str) -> Vec<String> {
        of_formulas(&sweep_spec(formula, axis), &FormulaLimits::default(), false)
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
        assert_eq!(of_formulas(&long, &FormulaLimits::default(), false), Vec::<String>::new());
        assert_eq!(of_formulas(&long, &FormulaLimits::CEILING, false).len(), 1);
    }
}
