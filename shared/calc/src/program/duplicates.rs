//! Drops the duplicates within a shard from the arguments of `unique`, before the arguments are rendered.
//!
//! A row is dropped only if another row of the shard has the same key and precedes it in the order. The scan decides among
//! the remaining rows. A dropped row gets no window value, like a failed one, so this needs `OnError::Fail`.
//!
//! Verification compares the output of workers, so the choice of rows depends only on their values, and not on how a tier
//! represents them.

use super::JobProgram;
use super::ranks::ranks;
use super::run::Rows;
use super::threshold::stored_array;
use super::windows::{WindowFunction, WindowPass};
use crate::error::StepError;
use arrow_array::{Array, ArrayRef};
use arrow_schema::DataType;
use quipu_kernel::budget::Charge;
use quipu_kernel::columns::offsets_of;
use quipu_kernel::memory::RunMemory;
use quipu_reduce::{KeyColumn, KeyNumbers};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::job::{JobKind, OnError};
use quipu_table::render::{OutputCell, OutputColumns, column_of_array};
use std::borrow::Cow;

/// From this many rows on, a shard stops searching as soon as it drops too few of them.
const TRIAL_ROWS: usize = 8 * BLOCK_ROWS as usize;
/// At this number or this total size of distinct keys, a shard forgets them and starts again.
const KEYS_MAX: usize = 100_000;
const KEY_BYTES_MAX: usize = 4 << 20;

/// The columns that `unique` compares, by their indexes in the output of its arguments.
#[derive(Debug)]
pub(super) struct UniqueColumns {
    keys: Vec<usize>,
    /// The first key of the order, and whether it descends. `None` stands for the input order.
    order: Option<(usize, bool)>,
}

impl UniqueColumns {
    /// Returns `None` unless the shards of `pass` may drop duplicates.
    pub(super) fn for_pass(pass: &WindowPass) -> Option<Self> {
        let ([scan], job) = (&pass.scans[..], &pass.arguments) else { return None };
        let (keys, order) = (scan.columns[scan.keys.clone()].to_vec(), scan.order.first());
        // A block holds the copied columns of a text table. Those of a columnar one must suit `stored_key`.
        let is_columnar = matches!(&job.spec.kind, JobKind::Map { schema, .. } if schema.format.is_columnar());
        let is_copied = |column: &usize| matches!(job.layout.cells()[*column], OutputCell::Input(_));
        let types = pass.argument_types();
        let is_int =
            |column: &usize| matches!(types.field(*column).data_type(), DataType::Timestamp(..) | DataType::UInt64);
        let applies = job.spec.on_error == OnError::Fail
            && scan.calls.iter().all(|call| call.function == WindowFunction::Unique)
            && !keys.is_empty()
            && !(is_columnar && scan.columns[1..].iter().any(|column| is_copied(column) && !is_int(column)))
            && order.is_none_or(|(index, _)| !scan.decimal_texts.contains(index));
        applies.then(|| Self { keys, order: order.map(|(index, descending)| (scan.columns[*index], *descending)) })
    }
}

/// Reinterprets an array of 64-bit values as ints, which preserves equality. Also returns its null flags.
fn stored_key<'a>(array: &ArrayRef) -> (Cow<'a, Column>, Option<Vec<bool>>) {
    let ints = array.to_data().buffer::<i64>(0)[..array.len()].to_vec();
    (Cow::Owned(Column::Int(ints)), array.nulls().map(|valid| valid.iter().map(|is_valid| !is_valid).collect()))
}

/// The search for duplicates in one shard.
pub(super) struct DuplicateSearch<'a> {
    columns: &'a UniqueColumns,
    cells: &'a [OutputCell],
    output: &'a OutputColumns,
    keys: KeyNumbers,
    /// For each key, the lowest [rank](ranks) of its rows so far. In input order, all rows have the rank 0.
    lowest: Vec<f64>,
    rows_seen: usize,
    rows_kept: usize,
    charge: Charge,
    memory: &'a RunMemory,
}

impl<'a> DuplicateSearch<'a> {
    pub(super) fn for_job(job: &'a JobProgram, memory: &'a RunMemory) -> Option<Self> {
        Some(Self {
            columns: job.unique_columns.as_ref()?,
            cells: job.layout.cells(),
            output: job.output.as_ref()?,
            keys: KeyNumbers::default(),
            lowest: Vec::new(),
            rows_seen: 0,
            rows_kept: 0,
            charge: memory.charge(0).ok()?,
            memory,
        })
    }

    /// Returns how much of the limits on keys is used; 1 or more if one is reached.
    fn fullness(&self) -> f64 {
        (self.keys.count() as f64 / KEYS_MAX as f64).max(self.keys.key_bytes() as f64 / KEY_BYTES_MAX as f64)
    }

    /// Returns whether a quarter of the rows is expected to be dropped by the time that the limits on keys are reached.
    /// With keys in random order, that share grows in proportion to the known keys.
    pub(super) fn is_worthwhile(&self) -> bool {
        let (fullness, dropped) = (self.fullness().min(1.0), self.rows_seen - self.rows_kept);
        (self.rows_seen < TRIAL_ROWS && fullness < 1.0) || 4.0 * dropped as f64 >= self.rows_seen as f64 * fullness
    }

    /// Returns the rows of a block that may be the first of their key, or `None` for all rows. The block holds the
    /// source's rows at `offsets`.
    pub(super) fn candidates(
        &mut self,
        rows: &mut dyn Rows,
        (block, values): (&Block, &[Values]),
        offsets: Option<&[u32]>,
    ) -> Result<Option<Vec<u32>>, StepError> {
        // Keep all rows if a value does not fit its output column, so that writing the block still fails the job.
        if block.len == 0 || !self.output.accepts(values) {
            return Ok(None);
        }
        if self.fullness() >= 1.0 {
            (self.keys, self.lowest, self.rows_seen, self.rows_kept) = Default::default();
        }
        let mut stored = |column: usize| stored_array(rows, self.output.input_of(column), offsets);
        let mut columns = Vec::new();
        for key in &self.columns.keys {
            let column = stored(*key)?.as_ref().map(stored_key).or_else(|| self.key(*key, block, values));
            let Some(column) = column else { return Ok(None) };
            columns.push(column);
        }
        let order = self.columns.order.map_or(Ok(None), |(column, _)| stored(column))?;
        let Some(ranks) = self.ranks(order, block, values) else { return Ok(None) };
        let keys = Vec::from_iter(columns.iter().map(|(column, nulls)| KeyColumn { column, nulls: nulls.as_deref() }));
        let numbers = self.keys.numbers(&keys, self.output.states(values));
        let has_new_keys = self.keys.count() > self.lowest.len();
        self.lowest.resize(self.keys.count(), f64::INFINITY);
        let (lowest, mut kept) = (&mut self.lowest[..], Vec::new());
        if self.columns.order.is_some() {
            for (number, rank) in numbers.iter().zip(&ranks) {
                if let Some(lowest) = lowest.get_mut(*number as usize) {
                    *lowest = if rank < lowest { *rank } else { *lowest };
                }
            }
            let is_lowest = |(number, rank): (&u32, &f64)| lowest.get(*number as usize) == Some(rank);
            offsets_of(&Vec::from_iter(numbers.iter().zip(&ranks).map(is_lowest)), &mut kept);
        } else if has_new_keys {
            let is_new = |key: &u32| lowest.get_mut(*key as usize).is_some_and(|rank| std::mem::take(rank) > 0.0);
            offsets_of(&Vec::from_iter(numbers.iter().map(is_new)), &mut kept);
        }
        self.rows_seen += numbers.iter().filter(|number| **number != u32::MAX).count();
        self.rows_kept += kept.len();
        self.memory.resize(&mut self.charge, (self.keys.memory_bytes() + size_of_val(&*self.lowest)) as u64)?;
        Ok(Some(kept))
    }

    fn ranks(&self, stored: Option<ArrayRef>, block: &Block, values: &[Values]) -> Option<Vec<f64>> {
        let Some((column, descending)) = self.columns.order else { return Some(Vec::new()) };
        Some(ranks(&stored.or_else(|| self.output.column(column, block, values).ok())?, descending))
    }

    /// Returns the output column `index`, in the type of the output, with its null flags.
    fn key<'b>(
        &self,
        index: usize,
        block: &'b Block,
        values: &'b [Values],
    ) -> Option<(Cow<'b, Column>, Option<Vec<bool>>)> {
        let (column, nulls) = if let OutputCell::Computed(formula) = self.cells[index] {
            let Values { column, states, .. } = &values[formula];
            let nulls = Vec::from_iter(states.iter().map(|state| *state != RowState::Valid));
            (column, Some(nulls).filter(|nulls| nulls.iter().fold(false, |any, null| any | null)))
        } else {
            let input = self.output.input_of(index)?;
            (block.columns.get(input)?, block.nulls.get(input).cloned().flatten())
        };
        let has_type = matches!(
            (column, self.output.schema().field(index).data_type()),
            (Column::Boolean(_), DataType::Boolean)
                | (Column::Int(_), DataType::Int64)
                | (Column::Float(_), DataType::Float64)
                | (Column::Decimal(_), DataType::Decimal128(..))
                | (Column::Date(_), DataType::Date32)
                | (Column::Timestamp(_), DataType::Timestamp(..))
                | (Column::String(_), DataType::Utf8)
        );
        if has_type && column.len() == block.len {
            return Some((Cow::Borrowed(column), nulls));
        }
        let array = self.output.column(index, block, values).ok()?;
        Some((Cow::Owned(column_of_array(&array)?), Some((0..array.len()).map(|row| array.is_null(row)).collect())))
    }
}
