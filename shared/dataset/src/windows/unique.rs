//! Removes the duplicates within a shard before its arguments are held, so that the scan of `unique` reads fewer rows.
//!
//! The scan emits false for every row of such a shard, and a second value for each remaining row. True takes precedence.

use super::groups::ScanGroups;
use super::key_rows;
use super::numbered::NumberedRows;
use crate::sort::is_flat;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{BooleanArray, Int64Array, RecordBatch};
use arrow_buffer::BooleanBuffer;
use arrow_schema::ArrowError;
use arrow_select::interleave::interleave_record_batch;
use quipu_calc::budget::ByteBudget;
use quipu_calc::windows::{WindowFunction, WindowScan};
use quipu_spec::BLOCK_ROWS;
use std::sync::Arc;

/// Returns whether a scan computes only `unique`.
pub(super) fn is_unique(scan: &WindowScan) -> bool {
    matches!(&scan.calls[..], [call] if call.function == WindowFunction::Unique)
}

/// Returns the rows of a shard's arguments that are the first of their group in the scan's order. Returns `None` if
/// duplicates are too rare to repay the search, or if the search exceeds `budget`.
pub(super) fn first_rows(
    scan: &WindowScan,
    batches: &[RecordBatch],
    budget: &Arc<ByteBudget>,
) -> Result<Option<RecordBatch>, ArrowError> {
    // Rows that are gathered from other columns may keep the buffers of all rows alive.
    let is_copied = |batch: &RecordBatch| batch.columns().iter().all(|column| is_flat(column.data_type()));
    if !batches.first().is_some_and(is_copied) {
        return Ok(None);
    }
    let Ok(mut charge) = budget.charge(0) else { return Ok(None) };
    let (mut groups, mut firsts, mut keys) = (ScanGroups::default(), Vec::new(), Vec::new());
    let (mut rows, mut key_bytes) = (0, 0);
    for (index, batch) in batches.iter().enumerate() {
        let batch = batch.project(&scan.columns)?;
        let members = groups.numbers(scan, &batch)?;
        rows += members.len();
        if rows >= BLOCK_ROWS as usize && groups.len() > rows / 4 * 3 {
            return Ok(None);
        }
        if !scan.order.is_empty() {
            keys.push(key_rows(scan, &batch, &scan.order)?);
            key_bytes += keys[index].size();
        }
        for (row, group) in members.into_iter().enumerate() {
            let Some(first) = firsts.get_mut(group as usize) else {
                firsts.push((index, row));
                continue;
            };
            if keys.last().is_some_and(|own| own.row(row) < keys[first.0].row(first.1)) {
                *first = (index, row);
            }
        }
        if charge.resize((groups.memory_bytes() + size_of_val(&*firsts) + key_bytes) as u64).is_err() {
            return Ok(None);
        }
    }
    firsts.sort_unstable();
    interleave_record_batch(&Vec::from_iter(batches), &firsts).map(Some)
}

/// Returns the value false for each row of a shard's arguments. The result shares no buffer with them.
pub(super) fn all_false(scan: &WindowScan, batches: &[RecordBatch]) -> Result<Option<NumberedRows>, ArrowError> {
    let numbers = batches.iter().map(|batch| &batch.column(0).as_primitive::<Int64Type>().values()[..]);
    let numbers = Int64Array::from(Vec::from_iter(numbers).concat());
    let values = BooleanArray::from(BooleanBuffer::new_unset(numbers.len()));
    NumberedRows::new(&[RecordBatch::try_new(Arc::clone(&scan.types), vec![Arc::new(numbers), Arc::new(values)])?])
}
