//! Applies a job's row limit within a shard.

use crate::exchange::RunReader;
use crate::stages::with_sorter;
use crate::task::{AttemptFailure, OpenJob};
use quipu_calc::program::{JobProgram, ProgramOutput, RunError};
use quipu_dataset::encode::count_arrow_rows;

/// Drops the rows of a shard that cannot be within the job's limit.
pub(crate) fn top_rows(reader: RunReader<'_>, mut output: ProgramOutput) -> Result<ProgramOutput, AttemptFailure> {
    if reader.task.job.spec.limit.is_none_or(|limit| count_arrow_rows(&output.bytes) <= limit) {
        return Ok(output);
    }
    // Release the output's memory charge, so that shards that wait for memory hold none and cannot deadlock. The sorter
    // charges the output again.
    output.charge = None;
    let advice = "raise worker.memory_bytes_max";
    if let Some(bytes) = with_sorter(reader, advice, |sorter, reserve| sorter.top_rows(&output.bytes, reserve))? {
        output.bytes = bytes.into();
    }
    // The rows are already in memory, so an exhausted memory budget does not fail the shard.
    output.charge = reader.memory.charge(output.bytes.len() as u64).ok();
    Ok(output)
}

/// Discards a row error that occurs after the row limit of an unordered job is reached. `run` runs the shard again.
///
/// If the rows before the failed row reach the limit, the output has only those rows and no error. Otherwise, a shard
/// that fails the job still yields those rows, because they may reach the limit together with the rows of earlier
/// shards.
pub(crate) fn before_failure(
    job: &OpenJob,
    output: ProgramOutput,
    run: impl FnOnce(&JobProgram) -> Result<ProgramOutput, AttemptFailure>,
) -> Result<ProgramOutput, AttemptFailure> {
    let (Some(limit), Some(error)) = (job.spec.limit, output.errors.first()) else { return Ok(output) };
    let is_fatal = job.spec.fails_with(output.failed);
    if !is_fatal && count_arrow_rows(&output.bytes) < limit {
        return Ok(output);
    }
    let before = run(&job.program_before(error.row).map_err(RunError::from)?)?;
    Ok(if before.failed > 0 {
        output
    } else if count_arrow_rows(&before.bytes) >= limit {
        before
    } else if is_fatal {
        ProgramOutput { bytes: before.bytes, charge: before.charge, ..output }
    } else {
        output
    })
}
