//! Implements `--rejects` and `--strict-exit`, and adds the file name, line number and hints to the error of a job over
//! a table.

use crate::failure::{Exit, Failure};
use crate::origin::{is_input, real_path};
use crate::output::destination::Destination;
use crate::rows::RowsPlan;
use crate::runner::JobOptions;
use crate::signals::blocking;
use crate::staged::PendingOutput;
use crate::{Session, runner, warnings};
use quipu_calc::table::words;
use quipu_dataset::{format_of_extension, words_of};
use quipu_node::objects::is_url;
use quipu_plan::{JobTables, OpenTable};
use quipu_spec::job::{JobSpec, OnError};
use std::io::Write;
use std::path::{Path, PathBuf};

/// The reason that a master gives for refusing a strict commit.
const STRICT_REASON: &str = "--strict makes warnings errors";

/// How failed rows are reported when `--on-error` lets the job continue.
#[derive(Clone, Debug, Default)]
pub struct RejectOptions {
    /// Write failed rows to this CSV file, with their file, line and reason; requires --on-error null or skip.
    pub rejects: Option<PathBuf>,
    /// Exit with 1 if a row failed, even with --on-error null or skip; the output is still complete.
    pub strict_exit: bool,
}

impl RejectOptions {
    /// Returns whether the client must rerun the job locally over the table, which `--rejects` does to find the failed
    /// rows.
    pub(crate) fn reads_table(&self) -> bool {
        self.rejects.is_some()
    }

    pub(crate) fn check(&self, on_error: OnError) -> Result<(), Failure> {
        match (&self.rejects, on_error) {
            (Some(_), OnError::Fail) => Err(Failure::usage("--rejects is for jobs that continue after a row fails")
                .hint("add --on-error skip, or --on-error null")),
            (Some(path), _) if is_url(&path.to_string_lossy()) => Err(Failure::usage("--rejects needs a local file")),
            _ => Ok(()),
        }
    }

    /// Runs a job over a table, and reports its failed rows. Unless workers commit the output, the rejects are
    /// complete before that commit, which may replace the table.
    pub(crate) async fn run(
        &self,
        session: &Session,
        mut plan: RowsPlan,
        (spec, tables): (JobSpec, &JobTables),
        args: &JobOptions,
    ) -> Result<(), Failure> {
        let Some(table) = &tables.table else { return plan.run(session, spec, args).await };
        if let Some(warning) = plan.output_path().and_then(|path| table.own_output_warning(path.to_str()?)) {
            session.ui.warn(&warning);
        }
        let out = self.rejects.as_deref().map(|path| Destination::open(Some(path))).transpose()?;
        session.signals.leftover(out.as_ref().and_then(Destination::temporary));
        let is_in_output = match &self.rejects {
            Some(path) if out.as_ref().and_then(Destination::temporary).is_some() => {
                check_location(session, path, plan.output_path(), tables)?
            }
            _ => false,
        };
        let is_direct = plan.is_direct();
        let load_lookups = || session.planner.opener.load_lookups(&spec, tables);
        // A worker's commit may remove the files of a lookup or of the table. Only lookups fit in memory.
        let follows_commit = is_direct && out.is_some();
        let lookups = follows_commit.then(load_lookups).transpose()?;
        let replaces_table = out.is_some() && plan.may_remove(table)?;
        let loses_rejects = follows_commit && !session.ui.is_strict() && replaces_table;
        plan.commits_strictly = loses_rejects;
        let ended = plan.run_until_commit(session, spec.clone(), args).await;
        let is_committed = is_direct && ended.is_ok();
        let late = |failure: Failure| if is_committed { failure.after_commit() } else { failure };
        // If the job failed on its data while the input was still being copied, finish the copy: an error about a
        // corrupt file explains the failure better than the job's own error.
        let has_read = ended
            .as_ref()
            .err()
            .is_none_or(|failure| failure.position.is_none() && matches!(failure.exit, Exit::Evaluation | Exit::Data));
        if let Some(copy) = table.take_unfinished()
            && has_read
        {
            let warnings = blocking(&session.signals, move || Ok(copy.finish()?)).await.map_err(late)?;
            warnings.iter().for_each(|text| session.ui.warn(text));
        }
        let (job, output) = match ended {
            Ok(Some(ended)) => ended,
            Ok(None) => return Ok(()),
            Err(failure) if loses_rejects && failure.message.contains(STRICT_REASON) => {
                let reason = "with --direct, --rejects cannot read the rows that the job overwrites";
                let message = failure.message.replace(STRICT_REASON, reason);
                return Err(Failure { message, ..failure }.hint("leave --direct out, or write to another directory"));
            }
            Err(failure) => return Err(explained(session, failure, &spec, table).await),
        };
        runner::verdict(session, &job)?;
        let is_failure = self.strict_exit && job.rows_failed > 0;
        let mut hidden_rejects = None;
        // The table may have changed since the committed run, whose rejects are then the only record of its missing rows.
        if let (PendingOutput::Staged { is_repeat: true, .. }, Some(path), false) = (&output, &self.rejects, is_direct)
            && path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
        {
            session.ui.advise(&format!("{} is left unchanged, because this run commits no rows", path.display()));
        } else if let Some(mut out) = out {
            let (table, limits) = (table.local(&session.planner.config), session.formula_limits.clone());
            let lookups = lookups.map_or_else(load_lookups, Ok)?;
            // Keep computing the sort keys, because an error in a sort key also fails a row. Do not sort, because
            // rejected rows are written in input order.
            let spec = JobSpec { sort: Vec::new(), ..spec.shard_spec().into_owned() };
            let write = move || {
                let first_failed = job.row_errors.first().map(|error| error.row);
                let warning =
                    table.write_rejects_checked(&spec, &lookups, &limits, first_failed, job.rows_failed, &mut out)?;
                out.flush().map_err(|error| out.failure(&error))?;
                if let Some(warning) = &warning
                    && replaces_table
                {
                    return Err(Failure::new(Exit::Data, warning.clone())
                        .hint("the output would replace them; write it elsewhere"));
                }
                // A dataset's commit would refuse the file as another program's.
                Ok((if is_in_output { Some(out) } else { out.commit().map(|()| None)? }, warning))
            };
            let warning;
            (hidden_rejects, warning) = blocking(&session.signals, write).await.map_err(late)?;
            warning.iter().for_each(|text| session.ui.advise(text));
        }
        output.commit(session).await?;
        hidden_rejects.map_or(Ok(()), Destination::commit).map_err(Failure::after_commit)?;
        if is_failure { Err(Failure::silent(Exit::Evaluation)) } else { Ok(()) }
    }
}

/// Fails if the file `rejects` would replace the job's output or one of its inputs, and warns if a dataset's readers
/// or a later run would read it. Returns whether it is in the output's directory.
fn check_location(
    session: &Session,
    rejects: &Path,
    output: Option<&Path>,
    tables: &JobTables,
) -> Result<bool, Failure> {
    let refuse = |what| Failure::usage(format!("--rejects names {what}")).hint("give the rejects a file of their own");
    let [path, output] = [rejects, output.unwrap_or("/dev/stdout".as_ref())].map(real_path);
    if path == output {
        return Err(refuse("the output file"));
    }
    if is_input(&path, tables) {
        return Err(refuse("an input file"));
    }
    let below = path.strip_prefix(output).ok();
    let is_table = path.extension().and_then(|end| format_of_extension(end.to_str()?)).is_some();
    if is_table && below.is_some_and(|below| !below.iter().any(|name| name.to_string_lossy().starts_with(['_', '.']))) {
        session.ui.warn(&format!(
            "{} is inside the output dataset, whose readers would get its rows too; write the rejects outside it",
            rejects.display()
        ));
    } else if is_table && tables.table.as_ref().is_some_and(|table| table.would_select(&rejects.to_string_lossy())) {
        session.ui.warn(&format!(
            "{} is among the input's files, so a later run would read the rejects as rows; write them elsewhere",
            rejects.display()
        ));
    } else {
        warnings::warn_of_output_file(&session.ui, Some(rejects));
    }
    Ok(below.is_some())
}

/// Adds to `failure` the details that only the client knows: the name of the table's file, and how a column's type was
/// inferred.
async fn explained(session: &Session, mut failure: Failure, spec: &JobSpec, table: &OpenTable) -> Failure {
    if failure.position.is_some() {
        failure.hint = failure.hint.or_else(|| table.advice.clone());
    }
    if failure.position.is_some() || failure.exit == Exit::Evaluation {
        failure.hint = failure.hint.or_else(|| table.surprise(&words_of(spec)));
        if failure.message.contains("takes a string") {
            failure.hint = failure.hint.or_else(|| table.dates_as_text(&words_of(spec)));
        }
        failure.hint = failure.hint.or_else(|| match failure.code.as_deref()? {
            "not_a_number" if failure.message.contains("is a string") => table.strings_as_numbers(spec),
            "unknown_variable" => {
                table.later_keys().or_else(|| words(&failure.message).find_map(|word| table.nested_column(word)))
            }
            _ => None,
        });
    }
    if failure.exit == Exit::Evaluation && table.local_file().is_some() {
        let (table, message) = (table.local(&session.planner.config), failure.message.clone());
        if let Ok(Some(message)) = blocking(&session.signals, move || Ok(table.locate_error(&message))).await {
            failure.message = message;
        }
    }
    failure
}
