//! Holds and sorts a partition's rows in memory, so that a scan can read them in an order other than the input order.

use arrow_array::{Int64Array, RecordBatch};
use arrow_row::Rows;
use arrow_schema::ArrowError;
use arrow_select::interleave::interleave_record_batch;

/// The number of rows in a batch of the sorted partition.
const SORTED_BATCH_ROWS: usize = 16_384;
/// The number of leading bytes of a sort key that are copied into the row's [`OrderEntry`].
const PREFIX_BYTES: usize = 16;

/// A row's sort key prefix and its position in the input. Comparing entries gives the stable sort order, unless two
/// keys differ only beyond their prefixes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OrderEntry {
    prefix: (u64, u64),
    batch: u32,
    row: u32,
}

/// The batches of a partition, each with the sort keys of its rows.
#[derive(Default)]
pub(super) struct UnsortedPartition {
    batches: Vec<(RecordBatch, Rows)>,
    bytes: usize,
}

impl UnsortedPartition {
    /// Adds a batch with its sort keys. `bytes` is the batch's size in memory.
    pub(super) fn push(&mut self, batch: RecordBatch, keys: Rows, bytes: usize) {
        // Count the sort's memory now, so that an oversized partition fails before that memory is allocated.
        self.bytes += bytes + keys.size() + batch.num_rows() * (size_of::<OrderEntry>() + size_of::<u64>());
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
        let (batches, keys): (Vec<_>, Vec<_>) = self.batches.into_iter().unzip();
        let mut entries = Vec::with_capacity(keys.iter().map(Rows::num_rows).sum());
        let mut has_long_keys = false;
        for (keys, batch) in keys.iter().zip(0..) {
            for (key, row) in keys.iter().zip(0..) {
                let (mut prefix, length) = ([0; PREFIX_BYTES], key.data().len().min(PREFIX_BYTES));
                prefix[..length].copy_from_slice(&key.data()[..length]);
                has_long_keys |= key.data().len() > PREFIX_BYTES;
                let prefix = u128::from_be_bytes(prefix);
                entries.push(OrderEntry { prefix: ((prefix >> 64) as u64, prefix as u64), batch, row });
            }
        }
        let key = |entry: &OrderEntry| keys[entry.batch as usize].row(entry.row as usize);
        if has_long_keys {
            entries.sort_unstable_by(|a, b| a.prefix.cmp(&b.prefix).then_with(|| key(a).cmp(&key(b))).then(a.cmp(b)));
        } else {
            entries.sort_unstable();
        }
        let mut positions = Vec::from_iter(batches.iter().map(|batch| vec![0; batch.num_rows()]));
        let mut ties: Vec<i64> = Vec::with_capacity(entries.len());
        for (position, entry) in entries.iter().enumerate() {
            positions[entry.batch as usize][entry.row as usize] = position;
            let is_tied = |before: &usize| {
                entries[*before].prefix == entry.prefix && (!has_long_keys || key(&entries[*before]) == key(entry))
            };
            ties.push(position.checked_sub(1).filter(is_tied).map_or(position as i64, |before| ties[before]));
        }
        SortedPartition { batches, entries, ties: ties.into(), positions, bytes: self.bytes }
    }
}

pub(super) struct SortedPartition {
    batches: Vec<RecordBatch>,
    entries: Vec<OrderEntry>,
    /// For each row in sorted order, the sorted position of the first row with the same key.
    ties: Int64Array,
    /// For each row of each input batch, the row's position in sorted order.
    positions: Vec<Vec<usize>>,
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
        self.entries.len().div_ceil(SORTED_BATCH_ROWS)
    }

    /// Returns the sorted batch at `index`, and a number for each of its rows that is equal for rows with the same sort
    /// key.
    pub(super) fn sorted_batch(&self, index: usize) -> Result<(RecordBatch, Int64Array), ArrowError> {
        let first = index * SORTED_BATCH_ROWS;
        let entries = self.entries[first..].iter().take(SORTED_BATCH_ROWS);
        let rows = Vec::from_iter(entries.map(|entry| (entry.batch as usize, entry.row as usize)));
        Ok((interleave_record_batch(&Vec::from_iter(&self.batches), &rows)?, self.ties.slice(first, rows.len())))
    }

    /// Gathers the computed values for the input batch at `index`, in input order. `values` holds the computed values
    /// of each sorted batch.
    pub(super) fn in_input_order(&self, values: &[RecordBatch], index: usize) -> Result<RecordBatch, ArrowError> {
        let rows = self.positions[index].iter().map(|at| (at / SORTED_BATCH_ROWS, at % SORTED_BATCH_ROWS));
        interleave_record_batch(&Vec::from_iter(values), &Vec::from_iter(rows))
    }
}
