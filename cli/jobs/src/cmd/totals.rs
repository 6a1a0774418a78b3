//! Runs the passes that a job needs first: for totals, such as `sum(qty)` in `qty / sum(qty)`, and for window functions.

use crate::cmd::args::JobArgs;
use crate::cmd::input::{InputTable, TableUse, blocking};
use crate::cmd::runner::{self, Submission};
use crate::cmd::{Context, Session, lookup};
use crate::failure::{Exit, Failure};
use quipu_api::service::{Code, ServiceError};
use quipu_calc::formula::add_needed;
use quipu_calc::totals::{EarlierPass, has_earlier_pass};
use quipu_calc::windows::WindowPass;
use quipu_dataset::{temporary_table, window_values};
use quipu_spec::job::JobSpec;

/// Binds the totals and windows of `spec`, whose tables must be handed over. `lookups` are the tables of its lookups in
/// the order of their names, and get those of the windows.
pub(crate) async fn bind(
    (context, session): (&Context, &Session),
    spec: &mut JobSpec,
    args: &JobArgs,
    lookups: &mut Vec<InputTable>,
) -> Result<(), Failure> {
    let limits = &session.formula_limits;
    if session.remote && (!spec.sort.is_empty() || has_earlier_pass(spec, limits)) {
        // A function of the cluster hides a total or window function of the same name, and a sort needs its type.
        let library = session.cluster_functions(context).await?;
        let mut definitions = spec.symbols.definitions.clone();
        add_needed(&mut definitions, &[&library], spec.formulas());
        spec.symbols.definitions = definitions;
    }
    let submission =
        |job: &JobSpec| Submission { spec: job.clone(), key: uuid::Uuid::new_v4().to_string(), no_wait: args.no_wait };
    while let Some(pass) = EarlierPass::next(spec, limits).map_err(ServiceError::from)? {
        match pass {
            EarlierPass::Totals(pass) => {
                let mut output = Vec::new();
                runner::collect(session, submission(&pass.job), &mut output, u64::MAX).await?;
                pass.bind(spec, &output, limits).map_err(ServiceError::from)?;
            }
            EarlierPass::Windows(pass) => {
                let table = run_windows(session, &pass, submission(&pass.job)).await?;
                let name = pass.bind(spec, lookup::table_for(session, spec, &table).await?);
                lookups.insert(spec.lookups.range(..name).count(), table);
            }
        }
    }
    Ok(())
}

/// Returns a table with the values of the window functions of a pass.
async fn run_windows(session: &Session, pass: &WindowPass, submission: Submission) -> Result<InputTable, Failure> {
    // The scan takes about three times the memory of its arguments.
    let bytes_max = session.formula_limits.effective().lookup_bytes_max / 2;
    let mut output = Vec::new();
    super::warnings::review(session, &mut pass.job.clone())?;
    let job = runner::collect(session, submission, &mut output, bytes_max).await;
    if output.len() as u64 > bytes_max {
        let message = format!(
            "the arguments of window functions take more than {bytes_max} bytes, which is half of \
             limits.formula.lookup_bytes_max"
        );
        return Err(
            Failure::from(ServiceError::new(Code::LookupTooLarge, message)).hint("filter the rows, or raise it")
        );
    }
    runner::warn_of_failed_rows(session, &job?);
    let pass = pass.clone();
    let scan = move || {
        let values = window_values(&pass, output).map_err(|error| Failure::new(Exit::Evaluation, error.to_string()))?;
        Ok(temporary_table(&values.schema(), &[values])?)
    };
    let path = blocking(&session.signals, scan).await?.into_temp_path();
    session.signals.leftover(Some(path.to_path_buf()));
    let mut table = lookup::open_table(session, &[], &[path.to_path_buf()], TableUse::default()).await?;
    table.keep_alive(path);
    Ok(table)
}
