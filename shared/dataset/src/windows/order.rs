//! Holds and sorts a partition's rows in memory, so that a scan can read them in an order other than the input order.

use crate::sort::{KeyList, estimated_bytes};
use arrow_array::{Int64Array, RecordBatch};
use arrow_row::Rows;
use arrow_schema::ArrowError;
use arrow_select::interleave::interleave_record_batch;

/// The number of rows in a batch of the sorted partition.
const SORTED_BATCH_ROWS: usize = 16_384;
/// The memory that sorting takes for each row, apart from its key.
const SORT_BYTES: usize = 32;

/// The batches of a partition, each with the sort keys of its rows.
#[derive(Default)]
pub(super) struct UnsortedPartition {
    batches: Vec<(RecordBatch, Rows)>,
    bytes: usize,
}

impl UnsortedPartition {
    /// Adds a batch with its sort keys.
    pub(super) fn push(&mut self, batch: RecordBatch, keys: Rows) {
        // Count the sort's memory now, so that an oversized partition fails before that memory is allocated.
        self.bytes += estimated_bytes(batch.columns()) + keys.size() + batch.num_rows() * SORT_BYTES;
        self.batches.push((batch, keys));
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Sorts the rows, keeping ties in input order. `is_reversed` means that the batches were pushed in reverse input
    /// order.
    pub(super) fn sort(mut self, is_reversed: bool) -> SortedPartition {
        if is_reversed {
            self.batches.reverse();
        }
        let (mut batches, mut keys, mut starts) = (Vec::new(), KeyList::default(), vec![0]);
        for (batch, own) in self.batches {
            keys.extend(&own);
            starts.push(starts[batches.len()] + batch.num_rows());
            batches.push(batch);
        }
        let (order, ties) = keys.order_with_ties();
        let mut positions = vec![0; order.len()];
        order.iter().zip(0..).for_each(|(row, position)| positions[*row as usize] = position);
        SortedPartition { batches, starts, order, ties: ties.into(), positions, bytes: self.bytes }
    }
}

pub(super) struct SortedPartition {
    batches: Vec<RecordBatch>,
    /// The index of each batch's first row among all rows, and then their number.
    starts: Vec<usize>,
    /// The indexes of the rows in sorted order.
    order: Vec<u32>,
    /// For each row in sorted order, the sorted position of the first row with the same key.
    ties: Int64Array,
    /// For each row in input order, the row's position in sorted order.
    positions: Vec<u32>,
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

    /// Returns the sorted batch at `index`, and a number for each of its rows that is equal for rows with the same sort
    /// key.
    pub(super) fn sorted_batch(&self, index: usize) -> Result<(RecordBatch, Int64Array), ArrowError> {
        let first = index * SORTED_BATCH_ROWS;
        let locate = |row: &u32| {
            let batch = self.starts.partition_point(|start| *start <= *row as usize) - 1;
            (batch, *row as usize - self.starts[batch])
        };
        let rows = Vec::from_iter(self.order[first..].iter().take(SORTED_BATCH_ROWS).map(locate));
        Ok((interleave_record_batch(&Vec::from_iter(&self.batches), &rows)?, self.ties.slice(first, rows.len())))
    }

    /// Gathers the computed values for the input batch at `index`, in input order. `values` holds the computed values
    /// of each sorted batch.
    pub(super) fn in_input_order(&self, values: &[RecordBatch], index: usize) -> Result<RecordBatch, ArrowError> {
        let positions = self.positions[self.starts[index]..self.starts[index + 1]].iter().map(|at| *at as usize);
        let rows = positions.map(|at| (at / SORTED_BATCH_ROWS, at % SORTED_BATCH_ROWS));
        interleave_record_batch(&Vec::from_iter(values), &Vec::from_iter(rows))
    }
}
