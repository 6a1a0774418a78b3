//! Holds and sorts a partition's rows in memory, so that a scan can read them in an order other than the input order.

use crate::sort::{KeyList, SortedKey, estimated_bytes, interleaved};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow_row::Rows;
use arrow_schema::ArrowError;
use arrow_select::concat::concat;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// The number of rows in a batch of the sorted partition.
const SORTED_BATCH_ROWS: usize = 16_384;
/// The memory that sorting takes for each row, apart from its key.
const SORT_BYTES: usize = 40;
/// The distance between the rows whose batch is recorded, so that finding the batch of a row needs no binary search.
const SAMPLE_ROWS: usize = 256;

/// The batches of a partition, with the sort keys and the groups of their rows.
#[derive(Default)]
pub(super) struct UnsortedPartition {
    /// Each batch with its groups, which are omitted if they are all 0.
    batches: Vec<(RecordBatch, Vec<u32>)>,
    keys: KeyList,
    bytes: usize,
}

impl UnsortedPartition {
    /// Adds a batch with its sort keys and groups. Only its first `columns` are kept: the row numbers and the arguments.
    pub(super) fn push(
        &mut self,
        batch: &RecordBatch,
        columns: usize,
        keys: Rows,
        groups: Vec<u32>,
    ) -> Result<(), ArrowError> {
        // Count the sort's memory now, so that an oversized partition fails before that memory is allocated.
        // All columns count, because those of a decoded chunk share one buffer.
        self.bytes += estimated_bytes(batch.columns()) + keys.size() + batch.num_rows() * SORT_BYTES;
        self.keys.append(keys);
        let groups = if groups.iter().any(|group| *group > 0) { groups } else { Vec::new() };
        self.batches.push((batch.project(&Vec::from_iter(0..columns))?, groups));
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Puts batches that were pushed in reverse input order into input order.
    pub(super) fn reverse(&mut self) {
        let mut end = self.batches.iter().map(|(batch, _)| batch.num_rows() as u32).sum::<u32>();
        let pushed = std::mem::take(&mut self.keys);
        self.batches.reverse();
        for (batch, _) in &self.batches {
            let start = end - batch.num_rows() as u32;
            (start..end).for_each(|row| self.keys.push(pushed.get(row)));
            end = start;
        }
    }

    /// Sorts the rows on `threads` threads, keeping ties in input order.
    pub(super) fn sort(self, group_count: usize, threads: usize) -> io::Result<SortedPartition> {
        let order = self.keys.order_with_ties(threads)?;
        drop(self.keys);
        let (mut batches, mut groups, mut starts) = (Vec::new(), Vec::new(), vec![0]);
        for (batch, members) in self.batches {
            starts.push(starts[batches.len()] + batch.num_rows());
            if group_count > 1 {
                groups.extend(members);
                groups.resize(starts[batches.len() + 1], 0);
            }
            batches.push(batch);
        }
        let batch_of = |row| starts.partition_point(|start| *start <= row) - 1;
        let sampled_batches = (0..order.len()).step_by(SAMPLE_ROWS).map(batch_of).collect();
        let positions = order.iter().zip(0..).any(|(key, position)| key.index() != position).then(|| {
            let mut positions = vec![0; order.len()];
            order.iter().zip(0..).for_each(|(key, position)| positions[key.index() as usize] = position);
            positions
        });
        // Number the groups in sorted order, which decides whose error an aggregate reports.
        let (mut numbers, mut next) = (vec![u32::MAX; group_count], 0);
        let renumber = |key: &SortedKey| {
            let number = &mut numbers[groups[key.index() as usize] as usize];
            if *number == u32::MAX {
                (*number, next) = (next, next + 1);
            }
            *number
        };
        let groups = (group_count > 1).then(|| Vec::from_iter(order.iter().map(renumber)).into());
        Ok(SortedPartition { batches, groups, starts, sampled_batches, order, positions, bytes: self.bytes })
    }
}

pub(super) struct SortedPartition {
    batches: Vec<RecordBatch>,
    /// The group of each row in sorted order, if there are several.
    groups: Option<UInt32Array>,
    /// The index of each batch's first row among all rows, and then their number.
    starts: Vec<usize>,
    /// The batch of every [`SAMPLE_ROWS`]-th row.
    sampled_batches: Vec<usize>,
    order: Vec<SortedKey>,
    /// For each row in input order, the row's position in sorted order; `None` if the two orders are the same.
    positions: Option<Vec<u32>>,
    bytes: usize,
}

impl SortedPartition {
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of batches in input order.
    pub(super) fn input_batches(&self) -> usize {
        self.batches.len()
    }

    /// Returns the number of batches in sorted order.
    pub(super) fn sorted_batches(&self) -> usize {
        self.order.len().div_ceil(SORTED_BATCH_ROWS)
    }

    /// Returns the input batch that holds a row, and the row's index in that batch.
    fn locate(&self, row: u32) -> (usize, usize) {
        let mut batch = self.sampled_batches[row as usize / SAMPLE_ROWS];
        while self.starts[batch + 1] <= row as usize {
            batch += 1;
        }
        (batch, row as usize - self.starts[batch])
    }

    /// Returns the row number of a `row` of the sorted batch at `index`.
    pub(super) fn row_number(&self, index: usize, row: usize) -> i64 {
        let (batch, row) = self.locate(self.order[index * SORTED_BATCH_ROWS + row].index());
        self.batches[batch].column(0).as_primitive::<Int64Type>().value(row)
    }

    /// Returns the sorted batch at `index`, and the group of each of its rows. Instead of row numbers, its first column
    /// holds numbers that are equal for rows with the same sort key.
    pub(super) fn sorted_batch(&self, index: usize) -> Result<(RecordBatch, UInt32Array), ArrowError> {
        let (first, types) = (index * SORTED_BATCH_ROWS, self.batches[0].schema());
        let len = SORTED_BATCH_ROWS.min(self.order.len() - first);
        let keys = &self.order[first..][..len];
        let ties = Int64Array::from_iter_values(keys.iter().map(|key| key.first_equal().into()));
        let mut columns: Vec<ArrayRef> = vec![Arc::new(ties)];
        if self.positions.is_none() {
            for column in 1..types.fields().len() {
                let part = |batch: usize| (self.starts[batch], self.batches[batch].column(column));
                columns.push(consecutive(
                    (self.locate(first as u32).0..self.batches.len()).map(part),
                    first..first + len,
                )?);
            }
        } else if types.fields().len() > 1 {
            let rows = Vec::from_iter(keys.iter().map(|key| self.locate(key.index())));
            for column in 1..types.fields().len() {
                let parts = Vec::from_iter(self.batches.iter().map(|batch| batch.column(column).as_ref()));
                columns.push(interleaved(&parts, &rows)?);
            }
        }
        let groups = self.groups.as_ref().map_or_else(|| vec![0; len].into(), |all| all.slice(first, len));
        Ok((RecordBatch::try_new(types, columns)?, groups))
    }

    /// Returns the row numbers and the computed values of the input batch at `index`. `values` holds the computed
    /// columns of each sorted batch.
    pub(super) fn in_input_order(&self, values: &[Vec<ArrayRef>], index: usize) -> Result<Vec<ArrayRef>, ArrowError> {
        let own = self.starts[index]..self.starts[index + 1];
        let positions = self.positions.as_ref().map_or(&[][..], |all| &all[own.clone()]).iter().map(|at| *at as usize);
        let rows = Vec::from_iter(positions.map(|at| (at / SORTED_BATCH_ROWS, at % SORTED_BATCH_ROWS)));
        // The numbers are copied, so that they do not keep a decoded chunk alive.
        let numbers = self.batches[index].column(0).as_primitive::<Int64Type>().values().to_vec();
        let mut columns: Vec<ArrayRef> = vec![Arc::new(Int64Array::from(numbers))];
        for call in 0..values.first().map_or(0, Vec::len) {
            columns.push(if self.positions.is_some() {
                interleaved(&Vec::from_iter(values.iter().map(|batch| batch[call].as_ref())), &rows)?
            } else {
                let part = |batch: usize| (batch * SORTED_BATCH_ROWS, &values[batch][call]);
                consecutive((own.start / SORTED_BATCH_ROWS..values.len()).map(part), own.clone())?
            });
        }
        Ok(columns)
    }
}

/// Returns the `rows` of a column, given its parts from the one that has the first of them, each with its first row.
fn consecutive<'a>(
    parts: impl Iterator<Item = (usize, &'a ArrayRef)>,
    rows: Range<usize>,
) -> Result<ArrayRef, ArrowError> {
    let slices = Vec::from_iter(parts.take_while(|(first, _)| *first < rows.end).map(|(first, part)| {
        let start = rows.start.saturating_sub(first);
        part.slice(start, part.len().min(rows.end - first) - start)
    }));
    concat(&Vec::from_iter(slices.iter().map(AsRef::as_ref)))
}
