//! Runs `map` on the partitions of a table that another engine holds. Aggregates merge exactly, so the result does not
//! depend on how the table is partitioned.
//!
//! A partition's partial result is serialised as the job's spec on one line of JSON, followed by the bytes of the
//! reducers.

use crate::failure::{Exit, Failure};
use crate::host::{check_partitionable, needs_whole_table};
use crate::hosted::HostedOutput;
use crate::{Context, Session, warnings};
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_calc::estimates::estimate_warnings;
use quipu_calc::program::{JobProgram, ProgramInput, RunError};
use quipu_calc::reduce::{JobReducers, ReduceError};
use quipu_net::spec_json::SpecJson;
use quipu_plan::{PlanOptions, PreparedJob};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, RowFormat};
use quipu_spec::query::Query;
use std::sync::Arc;

fn reduce_failure(error: ReduceError) -> Failure {
    ServiceError::new(error.code(), error.to_string()).into()
}

/// Aggregates one partition on this thread, and returns the serialised partial result.
pub(crate) async fn partial(query: Query, context: &Context) -> Result<Vec<u8>, Failure> {
    let session = Session::open(context).await?;
    let query = Query { format: RowFormat::Arrow, ..query };
    let PreparedJob { mut spec, tables, .. } = session.prepare(&query, &PlanOptions::default(), false).await?;
    check_partitionable(&spec, query.limit.is_some())?;
    // Force exact sums, because an inexact sum depends on the positions of rows in their blocks, and so on the
    // partitioning. With `--by`, sums are already exact.
    spec.exact |= spec.by.is_empty();
    warnings::review(&session, &mut spec)?;
    let program = JobProgram::compile(&spec, &session.formula_limits, TierChoice::Auto).map_err(ServiceError::from)?;
    let mut merged = program.reducers().cloned().ok_or_else(|| Failure::usage("a partial needs --reduce"))?;
    let lookups = session.planner.opener.load_lookups(&spec, &tables)?;
    let table = tables.table.as_ref().ok_or_else(|| Failure::usage("a partial needs a table"))?.local(context.config());
    let mut rows = 0..table.count_rows()?;
    let run_error =
        |error: RunError| ServiceError::new(error.code().unwrap_or(Code::UnreadableTable), error.to_string());
    while !rows.is_empty() {
        let input = ProgramInput::Dataset(table.spans(&rows)?);
        let output =
            program.run_with(rows.clone(), &input, &lookups, &Arc::default(), &table.memory).map_err(run_error)?;
        if let Some(first) = output.errors.first() {
            if spec.fails_with(output.failed) {
                let code = first.code.parse().unwrap_or(Code::WrongType);
                return Err(ServiceError::new(code, first.to_string()).with_kind(ErrorKind::Evaluation).into());
            }
            session.ui.warn(&format!("{} rows of a partition failed; first: {first}", output.failed));
        }
        JobReducers::from_bytes(&output.bytes).and_then(|shard| merged.merge(shard)).map_err(reduce_failure)?;
        rows.start = rows.end - output.rows_left;
    }
    merged.compact().map_err(reduce_failure)?;
    // The merge needs to know whether estimates are allowed.
    spec.exact = query.exact;
    let line =
        spec.to_json().map(String::into_bytes).map_err(|error| Failure::new(Exit::Internal, error.to_string()))?;
    Ok([&line[..], b"\n", &merged.to_bytes()].concat())
}

/// Merges the partial results of the partitions into the job's result, which it returns with its warnings.
/// `partials` must not be empty.
pub fn merge<'p>(partials: &[&'p [u8]]) -> Result<(HostedOutput, Vec<String>), Failure> {
    let damaged = || Failure::from(ServiceError::new(Code::BadPartial, "a partial is missing or damaged"));
    let split = |partial: &'p [u8]| Some(partial.split_at(partial.iter().position(|byte| *byte == b'\n')? + 1));
    let spec = partials.first().and_then(|first| JobSpec::from_json(split(first)?.0).ok());
    let spec: JobSpec = spec.ok_or_else(damaged)?;
    let program = JobProgram::compile(&spec, &FormulaLimits::CEILING, TierChoice::Auto).map_err(ServiceError::from)?;
    let read = |partial| JobReducers::from_bytes(split(partial).ok_or_else(damaged)?.1).map_err(reduce_failure);
    let mut merged = read(partials[0])?;
    for partial in &partials[1..] {
        merged.merge(read(partial)?).map_err(reduce_failure)?;
    }
    merged.compact().and_then(|()| merged.check_size()).map_err(reduce_failure)?;
    if !spec.exact {
        merged.allow_estimates().map_err(reduce_failure)?;
    }
    if merged.next_pass().map_err(reduce_failure)?.is_some() {
        return Err(needs_whole_table("histogram(auto, ..), or an exact quantile of more than 65,536 values,"));
    }
    let (bytes, estimates) =
        program.result_shape().finish_with_estimates(merged, 0, 0, u64::MAX).map_err(reduce_failure)?;
    // Strip each warning's advice on exact values. An exact quantile needs more passes, which partitions cannot run.
    let without_remedy = |warning: &String| warning.rsplit_once("; ").map_or(&**warning, |(fact, _)| fact).to_owned();
    let warnings = estimate_warnings(&estimates).iter().map(without_remedy).collect();
    Ok((HostedOutput::from_results(&spec, bytes, None)?, warnings))
}
