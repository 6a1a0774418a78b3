//! Arguments and values that stay in memory as columns, because the process that computes them also reads them.

use super::numbered::NumberedRows;
use super::{WindowError, argument_rows, partition_members};
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::ArrowError;
use parking_lot::Mutex;
use quipu_calc::budget::{ByteBudget, Charge};
use quipu_calc::program::ProgramOutput;
use quipu_calc::windows::{WindowPass, WindowScan};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The arguments of one shard.
pub struct HeldArguments {
    rows: NumberedRows,
    /// The rows of each partition, by partition number. A scan's rows are divided when it first needs a partition.
    members: Mutex<BTreeMap<u64, UInt32Array>>,
    _charge: Charge,
}

impl HeldArguments {
    /// Keeps a shard's output of [`WindowPass::arguments`]. Returns `None` if it has no rows or exceeds `budget`.
    ///
    /// # Errors
    /// If `output` was not produced by the argument program of `pass`.
    pub fn new(
        pass: &WindowPass,
        output: &ProgramOutput,
        budget: &Arc<ByteBudget>,
    ) -> Result<Option<Self>, WindowError> {
        let Ok(mut charge) = budget.charge(output.bytes.len() as u64) else { return Ok(None) };
        let Some(rows) = argument_rows(pass, output)? else { return Ok(None) };
        let bytes = rows.memory_bytes() + pass.scans.len() * rows.len() * size_of::<u32>();
        Ok(charge.resize(bytes as u64).ok().map(|()| Self { rows, members: Mutex::default(), _charge: charge }))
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
            members.extend(partition_members(scan, &self.rows.batch(&scan.columns, None)?)?);
        }
        Ok(())
    }

    /// Returns the arguments of `scan` for one partition, or for all of them.
    pub(super) fn batch(&self, scan: &WindowScan, partition: Option<u64>) -> Result<RecordBatch, ArrowError> {
        let mut rows = None;
        if let Some(partition) = partition {
            let mut members = self.members.lock();
            self.divide(scan, &mut members)?;
            rows = members.get(&partition).cloned();
        }
        self.rows.batch(&scan.columns, rows.as_ref())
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
