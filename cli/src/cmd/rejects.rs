//! Rows that failed: where the first one is, and a file of all.
//!
//! A job keeps the count of its failed rows and the first few. Rows fail in the same way wherever they are computed, so the
//! command finds the others in a second pass of its own, which ends at the last of them.

use crate::cmd::args::JobArgs;
use crate::cmd::input::{InputTable, LocalTable, blocking, table_failure, words_of};
use crate::cmd::rows::RowsPlan;
use crate::cmd::{Context, Session, lookup, runner};
use crate::failure::{Exit, Failure};
use crate::output::destination::Destination;
use clap::Args;
use quipu_api::service::JobView;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{JobProgram, ProgramInput, RunControl};
use quipu_calc::table::dataset::RowPlace;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::RowError;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, OnError};
use std::path::PathBuf;
use std::sync::Arc;

const HEADER: [&str; 6] = ["file", "line", "row", "code", "reason", "text"];

/// What is told of rows that `--on-error` lets pass.
#[derive(Debug, Args)]
#[command(next_help_heading = "Rows")]
pub(crate) struct RejectArgs {
    /// Write failed rows to this CSV file, with their file, line and reason; requires --on-error null or skip
    #[arg(long, value_name = "FILE")]
    rejects: Option<PathBuf>,

    /// Exit with 1 if a row failed, even with --on-error null or skip; the output is still complete
    #[arg(long)]
    strict_exit: bool,
}

impl RejectArgs {
    pub(crate) fn check(&self, on_error: OnError) -> Result<(), Failure> {
        match (&self.rejects, on_error) {
            (Some(_), OnError::Fail) => Err(Failure::usage("--rejects is for jobs that go on past a row that fails")
                .hint("add --on-error skip, or --on-error null")),
            _ => Ok(()),
        }
    }

    /// Runs a job over a table, and tells of the rows that failed.
    pub(crate) async fn run(
        &self,
        (context, session): (&Context, &Session),
        plan: RowsPlan,
        (spec, table, lookups): (JobSpec, &InputTable, &[InputTable]),
        args: &JobArgs,
    ) -> Result<(), Failure> {
        let out = self.rejects.as_deref().map(|path| Destination::open(Some(path))).transpose()?;
        session.signals.leftover(out.as_ref().and_then(Destination::temporary));
        let job = match plan.run_to_end(session, spec.clone(), args).await {
            Ok(job) => job,
            Err(failure) => return Err(explained(context, session, failure, &spec, table).await),
        };
        runner::verdict(session, &job)?;
        let is_failure = self.strict_exit && job.rows_failed > 0;
        if let Some(out) = out {
            let (table, limits) = (table.local(context.config()), session.formula_limits.clone());
            let lookups =
                spec.lookups.values().zip(lookups).map(|(own, table)| lookup::load(session, table, &own.join));
            let lookups = lookups.collect::<Result<Vec<_>, _>>()?;
            blocking(&session.signals, move || write_rejects(&table, &lookups, (&spec, &job), &limits, out)).await?;
        }
        if is_failure { Err(Failure::silent(Exit::Evaluation)) } else { Ok(()) }
    }
}

/// A failure with what only this side knows of the table: its name, and why a column has its type.
async fn explained(
    context: &Context,
    session: &Session,
    mut failure: Failure,
    spec: &JobSpec,
    table: &InputTable,
) -> Failure {
    if failure.place.is_some() {
        failure.hint = failure.hint.or_else(|| table.advice.clone());
    }
    if failure.place.is_some() || failure.exit == Exit::Evaluation {
        failure.hint = failure.hint.or_else(|| table.surprise(&words_of(spec)));
        if failure.message.contains("takes a string") {
            failure.hint = failure.hint.or_else(|| table.dates_as_text(&words_of(spec)));
        }
    }
    if failure.exit == Exit::Evaluation && table.local_file().is_some() {
        let (table, message) = (table.local(context.config()), failure.message.clone());
        if let Ok(Some(message)) = blocking(&session.signals, move || Ok(with_place(&table, &message))).await {
            failure.message = message;
        }
    }
    failure
}

fn internal(error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Internal, format!("find the rows that failed: {error}"))
}

/// Writes the failed rows of a job as CSV; blocks.
fn write_rejects(
    table: &LocalTable,
    lookups: &[Arc<LoadedLookup>],
    (spec, job): (&JobSpec, &JobView),
    limits: &FormulaLimits,
    mut out: Destination,
) -> Result<(), Failure> {
    let mut writer = csv::Writer::from_writer(&mut out);
    writer.write_record(HEADER).map_err(internal)?;
    if let Some(first) = job.row_errors.first() {
        let program = JobProgram::compile(spec, limits, TierChoice::Auto).map_err(internal)?;
        let (rows, control) = (table.count_rows()?, Arc::new(RunControl::keeping_errors()));
        let (mut next, mut found) = (first.row / BLOCK_ROWS * BLOCK_ROWS, 0);
        while next < rows && found < job.rows_failed {
            let shard = next..rows.min((next / LocalTable::SHARD_ROWS + 1) * LocalTable::SHARD_ROWS);
            let pieces = table.pieces(&shard)?;
            let input = ProgramInput::Pieces(Arc::clone(&pieces));
            let output = program.run_with(shard.clone(), &input, lookups, &control, &table.memory).map_err(internal)?;
            let failed: Vec<u64> = output.errors.iter().map(|error| error.row - shard.start).collect();
            let places = pieces.places(&table.schema, &failed).map_err(|error| table_failure(&error))?;
            for (error, place) in output.errors.iter().zip(places) {
                writer.write_record(record(error, place)).map_err(internal)?;
            }
            (next, found) = (shard.end - output.rows_left, found + output.failed);
        }
        if found != job.rows_failed {
            return Err(internal(format_args!("{} did, and now {found} do; has the table changed?", job.rows_failed)));
        }
    }
    writer.flush().map_err(internal)?;
    drop(writer);
    out.commit()
}

fn record(error: &RowError, RowPlace { file, row, line, text }: RowPlace) -> impl Iterator<Item = Vec<u8>> {
    let line = line.map(|line| line.to_string()).unwrap_or_default();
    let fields = [file, line, row.to_string(), error.code.to_string(), error.message.clone()];
    fields.into_iter().map(String::into_bytes).chain([text.into()])
}

/// Puts file and line behind the `row N: ` that begins a message, as workers do for tables of many files; blocks.
pub(crate) fn with_place(table: &LocalTable, message: &str) -> Option<String> {
    let (row, reason) = message.strip_prefix("row ")?.split_once(": ")?;
    let place = table.place_of(row.parse::<u64>().ok()?.checked_sub(1)?)?;
    place.line.map(|_| format!("row {row}: {place}: {reason}"))
}
