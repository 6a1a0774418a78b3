//! The merge stage of a job with a limit or with sorted groups, in which one shard reads all runs. Its memory grows
//! with the rows that it writes, and not with those that it reads.

use crate::exchange::RunReader;
use crate::stages::{MergedGroups, RangeParts, read_groups, too_large, with_sorter};
use crate::task::AttemptFailure;
use quipu_calc::budget::OverBudget;
use quipu_calc::program::RunError;
use quipu_calc::reduce::{ReduceError, count_entries, first_entries};
use quipu_spec::error::Code;
use quipu_spec::job::ResultEstimates;
use quipu_spec::stage::KeyRange;

const ADVICE: &str = "give a smaller --limit, raise worker.memory_bytes_max, or leave out --direct";
/// The overhead in bytes of sorting one entry.
const ENTRY_BYTES: usize = 56;
/// Groups that wait to be sorted may use `1 / SORTED_PART` of the worker's memory. That memory is not charged to the
/// budget.
const SORTED_PART: u64 = 4;

fn output_too_large(over: OverBudget) -> AttemptFailure {
    too_large(over, ["the sorted or limited output", ADVICE])
}

/// Returns the first rows of all runs, up to the job's limit.
pub(crate) fn first_rows(reader: RunReader<'_>, parts: RangeParts<'_>) -> Result<Vec<u8>, AttemptFailure> {
    let RunReader { task, memory, .. } = reader;
    let limit = task.job.spec.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let (mut runs, mut rows, mut charge) = (Vec::new(), 0, memory.charge(0).map_err(output_too_large)?);
    for part in parts {
        let part = part?;
        memory.grow(&mut charge, part.len() as u64).map_err(output_too_large)?;
        rows += count_entries(&part);
        runs.push(part);
        if rows > limit.saturating_mul(2) {
            let scratch_bytes = charge.bytes() + (rows * ENTRY_BYTES) as u64;
            memory.grow(&mut charge, scratch_bytes).map_err(output_too_large)?;
            let first = first_entries(&runs, limit);
            memory.resize(&mut charge, first.len() as u64).map_err(output_too_large)?;
            (runs, rows) = (vec![first], limit);
        }
    }
    drop(charge);
    with_sorter(reader, ADVICE, |sorter, reserve| sorter.merge(&runs, reserve))
}

/// Sorts and limits the groups of all ranges, which it reads one after another.
pub(crate) fn ordered_groups(
    reader: RunReader<'_>,
    ranges: &[KeyRange],
    parts: RangeParts<'_>,
) -> Result<MergedGroups, AttemptFailure> {
    let RunReader { task, memory, .. } = reader;
    let shape = task.job.program().map_err(RunError::from)?.result_shape();
    let (bytes_max, mut charge) = (memory.budget().max() / SORTED_PART, memory.charge(0).map_err(output_too_large)?);
    let (mut rows, mut over, mut failure) = (Vec::new(), None, None);
    let mut write = |bytes: &[u8]| {
        over = memory.grow(&mut charge, bytes.len() as u64).err();
        rows.extend_from_slice(bytes);
        if over.is_some() { Err(ReduceError::ResultTooLarge(rows.len() as u64)) } else { Ok(()) }
    };
    let written = shape.write_blocks(task.job.spec.format, bytes_max, None, &mut write, &mut |take| {
        let (mut estimates, mut count) = (ResultEstimates::default(), 0_u64);
        for range in ranges {
            let read = read_groups(reader, &mut parts.take(range.runs.len()));
            // This placeholder error only stops the writer. The caller receives `failure` instead.
            let (groups, _charge) = read.map_err(|cause| {
                failure = Some(cause);
                ReduceError::ResultTooLarge(bytes_max)
            })?;
            let groups_max = groups.plan().groups_max;
            estimates.merge(groups.for_each_block(bytes_max, &mut |block| {
                count += block.len as u64;
                if count > groups_max { Err(ReduceError::TooManyGroups(groups_max)) } else { take(block) }
            })?);
        }
        Ok(estimates)
    });
    match (failure.or(over.map(output_too_large)), written) {
        (Some(failure), _) => Err(failure),
        (None, Err(error @ ReduceError::ResultTooLarge(_))) => {
            Err(AttemptFailure::new(format!("{error}; {ADVICE}"), Some(Code::WorkerMemory)))
        }
        (None, written) => Ok(written.map(|estimates| (rows, ResultEstimates { is_direct: true, ..estimates }))),
    }
}
