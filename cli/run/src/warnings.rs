//! Warnings: reasons why a result may not be what the user intended. They are printed once, stored in the job's spec,
//! and are errors under `--strict`.

use crate::failure::{Exit, Failure};
use crate::{Session, Terminal};
use quipu_calc::program::{JobProgram, lost_metadata};
use quipu_dataset::{DatasetDir, OpenDataset, output_file_warning};
use quipu_node::config::LimitsConfig;
use quipu_node::objects::is_url;
use quipu_plan::{CollectedWarnings, PlanObserver, checkable_jobs, column_warnings, formula_warnings, stored_warnings};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{JobKind, JobSpec, RowFormat, SortKey};
use std::path::Path;
use std::sync::Arc;

/// Maximum number of columns that are listed when a table's columns are printed.
const COLUMNS_SHOWN_MAX: usize = 30;

/// The warnings of one command.
#[derive(Debug, Default)]
pub struct Warnings {
    is_strict: bool,
    given: CollectedWarnings,
    /// The advisories that were printed under `--strict`.
    advised: CollectedWarnings,
}

impl Warnings {
    pub(crate) fn new(is_strict: bool) -> Arc<Self> {
        Arc::new(Self { is_strict, ..Self::default() })
    }
}

/// Prints the planner's warnings and notes, and the columns of each table that it opens.
pub(crate) struct PlanReport {
    pub ui: Terminal,
    /// Whether to list a table's columns even if standard error is not a terminal.
    pub is_verbose: bool,
}

impl PlanObserver for PlanReport {
    fn warn(&self, text: &str) {
        self.ui.warn(text);
    }

    fn advise(&self, text: &str) {
        self.ui.advise(text);
    }

    fn note(&self, text: &str) {
        self.ui.note(format_args!("{text}"));
    }

    fn opened(&self, table: &OpenDataset) {
        let say = |text: &str| if self.is_verbose { self.ui.say(format_args!("{text}")) } else { self.note(text) };
        let all = &table.schema.columns;
        let shown =
            all.iter().take(COLUMNS_SHOWN_MAX).map(|column| format!("{} {}", column.variable, column.ty.name()));
        let more = (all.len() > COLUMNS_SHOWN_MAX).then(|| format!("and {} more", all.len() - COLUMNS_SHOWN_MAX));
        say(&format!("columns: {}", Vec::from_iter(shown.chain(more)).join(", ")));
        table.notes.iter().filter(|note| !table.warnings.contains(note)).for_each(|note| say(&format!("note: {note}")));
    }
}

impl Terminal {
    /// Warns about a result. Each distinct text is reported once.
    pub fn warn(&self, text: &str) {
        if self.warnings.given.insert(text) && !self.warnings.is_strict {
            self.alert(text);
        }
    }

    /// Like [`Self::warn`], for a warning that leaves the command's result valid, and so is no error under `--strict`.
    pub(crate) fn advise(&self, text: &str) {
        if !self.warnings.is_strict {
            self.warn(text);
        } else if self.warnings.advised.insert(text) {
            self.alert(text);
        }
    }

    /// Warns about something that does not affect results, such as a cluster without workers.
    pub fn alert(&self, text: &str) {
        self.say_unless_quiet(format_args!("warning: {text}"));
    }

    /// Returns the warnings about results so far.
    pub(crate) fn given_warnings(&self) -> Vec<String> {
        self.warnings.given.texts()
    }

    pub(crate) fn is_strict(&self) -> bool {
        self.warnings.is_strict
    }

    /// Fails under `--strict` if there has been a warning.
    pub fn check_strict(&self) -> Result<(), Failure> {
        let given = self.warnings.given.texts();
        if !self.warnings.is_strict || given.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Exit::Data, given.join("\n  ")).hint("--strict makes warnings errors"))
    }
}

/// Prints the warnings about a job's formulas, and stores all of the command's warnings so far in `spec`. Fails under
/// `--strict` if there are any.
pub fn review(session: &Session, spec: &mut JobSpec) -> Result<(), Failure> {
    warn_of_formulas(session, spec)?;
    record(session, spec)
}

/// Like [`review`], for a job whose totals the master computes.
pub fn review_submitted(session: &Session, spec: &mut JobSpec) -> Result<(), Failure> {
    if matches!(spec.kind, JobKind::Eval { .. }) {
        return review(session, spec);
    }
    for job in checkable_jobs(spec, &session.formula_limits) {
        warn_of_lost_metadata(session, &job, job.format);
        warn_of_formulas(session, &job)?;
    }
    // A worker cannot show a warning. An object store is not asked, because a submission needs no credentials for it.
    if spec.commit.is_some_and(|commit| commit.mode.replaces_rows())
        && let Some(sink) = spec.sink.as_ref().filter(|sink| !is_url(&sink.folder))
        && let Ok(dir) = DatasetDir::new(&sink.folder, &LimitsConfig::default())
        && let Some(warning) = dir.unknown_run_warning()
    {
        session.ui.advise(&warning);
    }
    record(session, spec)
}

fn warn_of_formulas(session: &Session, spec: &JobSpec) -> Result<(), Failure> {
    warn_of_columns(session, spec, spec.format.is_columnar())?;
    // In `map 2023 2024 --reduce 'sum(x)'`, the name of a missing directory is a valid formula.
    if let JobKind::Map { formula, .. } = &spec.kind
        && !spec.aggregates.is_empty()
        && formula.bytes().take_while(u8::is_ascii_digit).count() >= "YYYY".len()
        && formula.bytes().all(|byte| byte.is_ascii_digit() || b"-/".contains(&byte))
    {
        session.ui.advise(&format!("{formula} is taken for the formula; if it is an input, check that it exists"));
    }
    let warnings = formula_warnings(spec, &session.formula_limits, session.ui.is_strict());
    warnings.iter().for_each(|warning| session.ui.warn(warning));
    Ok(())
}

fn record(session: &Session, spec: &mut JobSpec) -> Result<(), Failure> {
    spec.warnings = stored_warnings(&session.ui.warnings.given.texts());
    session.ui.check_strict()
}

/// Prints the warnings about the input columns that the job uses. `keeps_types` is true if the output format preserves
/// Arrow types.
pub(crate) fn warn_of_columns(session: &Session, spec: &JobSpec, keeps_types: bool) -> Result<(), Failure> {
    let known = session.ui.host.as_ref().map_or(&[][..], |host| &host.options.caveats);
    let warnings = column_warnings(spec, known, keeps_types, &session.formula_limits)?;
    warnings.iter().for_each(|warning| session.ui.warn(warning));
    Ok(())
}

/// Warns if the output is a local file inside a dataset.
pub(crate) fn warn_of_output_file(ui: &Terminal, file: Option<&Path>) {
    if let Some(warning) = file.and_then(Path::to_str).filter(|path| !is_url(path)).and_then(output_file_warning) {
        ui.warn(&warning);
    }
}

/// Prints the warning, if any, about how a job's window functions relate to sorting its rows by `keys` on the client.
pub(crate) fn review_sort(session: &Session, spec: &JobSpec, keys: &[SortKey]) {
    if !keys.is_empty()
        && let Ok(program) = JobProgram::compile(spec, &session.formula_limits, TierChoice::Auto)
        && let Some(warning) = program.sort_note(keys)
    {
        session.ui.warn(&warning);
    }
}

/// Warns about the logical types and metadata of the job's table that are lost when rows are written in `format`.
pub(crate) fn warn_of_lost_metadata(session: &Session, spec: &JobSpec, format: RowFormat) {
    lost_metadata(spec, format, &session.formula_limits).iter().for_each(|warning| session.ui.warn(warning));
}
