//! Dictionary-encodes the group keys of a shard. Shards do so in parallel, and a scan then hashes each key once per
//! shard, instead of once per row and pass.

use super::groups::ScanGroups;
use super::{decoded_batch, key_rows, partition_members};
use crate::sort::{estimated_bytes, is_flat};
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_row::Row;
use arrow_schema::ArrowError;
use arrow_select::concat::concat_batches;
use arrow_select::interleave::interleave_record_batch;
use arrow_select::take::take_record_batch;
use quipu_calc::render::coded::is_coded;
use quipu_calc::windows::WindowScan;

/// Encoding is abandoned beyond this number of keys, or with fewer rows per key, so that a failed attempt costs little.
const KEYS_MAX: usize = 8192;
const ROWS_PER_KEY_MIN: usize = 8;

pub(super) struct CodedKeys {
    /// The scan's arguments in the first row of each key, in row order.
    entries: RecordBatch,
    /// The indexes of the entries of each partition.
    partitions: Vec<UInt32Array>,
    /// The entry of each row.
    codes: Vec<u16>,
}

impl CodedKeys {
    /// Encodes the keys of `scan` in the arguments of its pass. Returns `None` unless they repeat often.
    pub(super) fn new(scan: &WindowScan, batches: &[RecordBatch]) -> Result<Option<Self>, ArrowError> {
        let has_row_sizes = |column: &ArrayRef| is_flat(column.data_type()) || is_coded(column);
        // A single batch is held without copying, so its keys could not be freed.
        if scan.keys.is_empty() || batches.len() < 2 || !batches[0].columns().iter().all(has_row_sizes) {
            return Ok(None);
        }
        let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
        let (mut groups, mut firsts, mut codes) = (ScanGroups::default(), Vec::new(), Vec::with_capacity(rows));
        for batch in batches {
            let (batch, known) = (batch.project(&scan.columns)?, groups.len());
            let numbers = groups.numbers(scan, &batch)?;
            if groups.len() > KEYS_MAX.min(rows / ROWS_PER_KEY_MIN) {
                return Ok(None);
            }
            if groups.len() > known || firsts.is_empty() {
                let mut rest = numbers.iter().zip(0_u32..);
                let first_row = |new| rest.find(|(number, _)| **number as usize == new).map(|(_, row)| row);
                let rows = UInt32Array::from_iter_values((known..groups.len()).filter_map(first_row));
                firsts.push(decoded_batch(&take_record_batch(&batch, &rows)?)?);
            }
            codes.extend(numbers.iter().map(|number| *number as u16));
        }
        let entries = concat_batches(firsts[0].schema_ref(), &firsts)?;
        let partitions = partition_members(scan, &entries)?.into_iter().map(|(_, entries)| entries).collect();
        Ok(Some(Self { entries, partitions, codes }))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        estimated_bytes(self.entries.columns()) + self.entries.num_rows() * size_of::<u32>() + size_of_val(&*self.codes)
    }

    /// Like [`partition_members`], for the encoded rows.
    pub(super) fn members(&self, scan: &WindowScan) -> Vec<(u64, UInt32Array)> {
        let (mut owners, mut members) = (vec![0; self.entries.num_rows()], vec![Vec::new(); self.partitions.len()]);
        for (partition, entries) in self.partitions.iter().enumerate() {
            entries.values().iter().for_each(|entry| owners[*entry as usize] = partition);
        }
        self.codes.iter().zip(0_u32..).for_each(|(code, row)| members[owners[usize::from(*code)]].push(row));
        members.iter_mut().for_each(Vec::shrink_to_fit);
        scan.partitions.clone().zip(members.into_iter().map(UInt32Array::from)).collect()
    }

    /// Like [`ScanGroups::numbers`], for a partition with its members, or for all rows.
    pub(super) fn numbers(
        &self,
        scan: &WindowScan,
        partition: Option<(u64, UInt32Array)>,
        groups: &mut ScanGroups,
    ) -> Result<Vec<u32>, ArrowError> {
        let Some((partition, rows)) = partition else {
            let numbers = groups.numbers(scan, &self.entries)?;
            return Ok(self.codes.iter().map(|code| numbers[usize::from(*code)]).collect());
        };
        let own = &self.partitions[(partition - scan.partitions.start) as usize];
        let mut numbers = vec![0; self.entries.num_rows()];
        for (entry, number) in own.values().iter().zip(groups.numbers(scan, &take_record_batch(&self.entries, own)?)?) {
            numbers[*entry as usize] = number;
        }
        Ok(rows.values().iter().map(|row| numbers[usize::from(self.codes[*row as usize])]).collect())
    }

    /// Returns the rows of the encoded `batches` that are the first of their key in the scan's order.
    pub(super) fn first_rows(&self, scan: &WindowScan, batches: &[RecordBatch]) -> Result<RecordBatch, ArrowError> {
        let order = batches.iter().map(|batch| key_rows(scan, &batch.project(&scan.columns)?, &scan.order));
        let order = order.collect::<Result<Vec<_>, _>>()?;
        let (mut firsts, mut codes) = (vec![None::<(Row<'_>, _)>; self.entries.num_rows()], self.codes.iter());
        for (index, keys) in order.iter().enumerate() {
            for ((row, key), code) in keys.iter().enumerate().zip(&mut codes) {
                let first = &mut firsts[usize::from(*code)];
                if first.is_none_or(|(lowest, _)| key < lowest) {
                    *first = Some((key, (index, row)));
                }
            }
        }
        let mut rows = Vec::from_iter(firsts.into_iter().flatten().map(|(_, row)| row));
        rows.sort_unstable();
        let batches = batches.iter().map(decoded_batch).collect::<Result<Vec<_>, _>>()?;
        interleave_record_batch(&Vec::from_iter(&batches), &rows)
    }
}
