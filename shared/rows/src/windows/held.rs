//! Arguments and values that stay in memory as columns, because the process that computes them also reads them.

use super::coded::CodedKeys;
use super::groups::ScanGroups;
use super::numbered::NumberedRows;
use super::{ShardArguments, WindowError, partition_members};
use crate::sort::estimated_bytes;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::ArrowError;
use parking_lot::Mutex;
use quipu_calc::budget::{ByteBudget, Charge};
use quipu_calc::windows::{WindowPass, WindowScan};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Arguments of a scan, with the group of each row if it is known. In that case, the key columns may have no values.
pub(super) type ScanBatch = (RecordBatch, Option<Vec<u32>>);

/// The arguments of one shard.
pub struct HeldArguments {
    /// The arguments, without the columns that only serve as encoded keys.
    rows: NumberedRows,
    /// The encoded keys of scans, by the number of their first partition.
    coded: BTreeMap<u64, CodedKeys>,
    /// The rows of each partition, by partition number. A scan's rows are divided when it first needs a partition.
    members: Mutex<BTreeMap<u64, UInt32Array>>,
    _charge: Charge,
}

impl HeldArguments {
    /// Keeps a shard's arguments. Returns `None` if they have no rows or exceed `budget`.
    ///
    /// # Errors
    /// If `arguments` were not produced by the argument program of `pass`.
    pub fn new(
        pass: &WindowPass,
        arguments: &ShardArguments,
        budget: &Arc<ByteBudget>,
    ) -> Result<Option<Self>, WindowError> {
        let bytes: usize = arguments.batches.iter().map(|batch| estimated_bytes(batch.columns())).sum();
        let Ok(mut charge) = budget.charge(bytes as u64) else { return Ok(None) };
        let (mut batches, mut coded) = (arguments.readable_rows()?, BTreeMap::new());
        // For `unique` in input order, the shard has already dropped the rows whose keys repeat.
        for scan in pass.scans.iter().filter(|scan| !(pass.drops_duplicates() && scan.order.is_empty())) {
            match CodedKeys::new(scan, &batches)? {
                Some(keys) if pass.drops_duplicates() => batches = vec![keys.first_rows(scan, &batches)?],
                keys => coded.extend(keys.map(|keys| (scan.partitions.start, keys))),
            }
        }
        let reads = |scan: &WindowScan, column: usize| {
            let is_coded = |index| scan.keys.contains(&index) && coded.contains_key(&scan.partitions.start);
            scan.columns.iter().enumerate().any(|(index, own)| *own == column && !is_coded(index))
        };
        let is_read = |column| pass.scans.iter().any(|scan| reads(scan, column));
        let Some(rows) = NumberedRows::with_columns(&batches, &is_read)? else { return Ok(None) };
        let key_bytes: usize = coded.values().map(CodedKeys::memory_bytes).sum();
        let bytes = rows.memory_bytes() + key_bytes + pass.scans.len() * rows.len() * size_of::<u32>();
        Ok(charge.resize(bytes as u64).ok().map(|()| Self { rows, coded, members: Mutex::default(), _charge: charge }))
    }

    /// Divides the rows among the partitions of `scan`, unless another thread is busy with them. Threads that call this
    /// for all shards thereby share the work.
    ///
    /// # Errors
    /// If `scan` does not belong to the pass.
    pub fn prepare(&self, scan: &WindowScan) -> Result<(), WindowError> {
        Ok(self.members.try_lock().map_or(Ok(()), |mut members| self.divide(scan, &mut members))?)
    }

    fn divide(&self, scan: &WindowScan, members: &mut BTreeMap<u64, UInt32Array>) -> Result<(), ArrowError> {
        if !scan.keys.is_empty() && !members.contains_key(&scan.partitions.start) {
            members.extend(match self.coded.get(&scan.partitions.start) {
                Some(keys) => keys.members(scan),
                None => partition_members(scan, &self.rows.batch(&scan.columns, None)?)?,
            });
        }
        Ok(())
    }

    /// Returns the rows of a partition of `scan`, or `None` for all rows.
    fn rows_of(&self, scan: &WindowScan, partition: Option<u64>) -> Result<Option<UInt32Array>, ArrowError> {
        let Some(partition) = partition else { return Ok(None) };
        let mut members = self.members.lock();
        self.divide(scan, &mut members)?;
        Ok(members.get(&partition).cloned())
    }

    /// Like [`Self::batch`], but returns only the row numbers.
    pub(super) fn row_numbers(&self, scan: &WindowScan, partition: Option<u64>) -> Result<RecordBatch, ArrowError> {
        self.rows.batch(&[0], self.rows_of(scan, partition)?.as_ref())
    }

    /// Returns the arguments of `scan` for one partition, or for all of them. Encoded keys are numbered in `groups`.
    pub(super) fn batch(
        &self,
        scan: &WindowScan,
        partition: Option<u64>,
        groups: &mut ScanGroups,
    ) -> Result<ScanBatch, ArrowError> {
        let rows = self.rows_of(scan, partition)?;
        let batch = self.rows.batch(&scan.columns, rows.as_ref())?;
        let keys = self.coded.get(&scan.partitions.start);
        Ok((batch, keys.map(|keys| keys.numbers(scan, partition.zip(rows), groups)).transpose()?))
    }
}

/// The in-memory results of a window scan, for one partition or for all partitions.
pub struct HeldValues {
    /// The values with their chunk keys. Once the scan has finished, the keys ascend.
    pub(super) spans: Vec<(u64, NumberedRows)>,
    pub(super) charge: Charge,
}

impl HeldValues {
    pub(super) fn empty(budget: &Arc<ByteBudget>) -> Option<Self> {
        Some(Self { spans: Vec::new(), charge: budget.charge(0).ok()? })
    }

    /// Returns a call's values for the input `rows`, if they were scanned in one batch.
    pub fn column_of_rows(&self, call: usize, rows: &Range<u64>) -> Option<ArrayRef> {
        self.spans.iter().find_map(|(_, span)| span.column_of_rows(call, rows))
    }

    pub(super) fn within(&self, keys: Range<u64>) -> impl Iterator<Item = &NumberedRows> {
        let [start, end] = [keys.start, keys.end].map(|key| self.spans.partition_point(|(own, _)| *own < key));
        self.spans[start..end].iter().map(|(_, rows)| rows)
    }
}
