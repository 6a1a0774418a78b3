//! Top-k filter for a sort with a limit. It drops the rows of a shard that cannot be within the limit, before their
//! other columns are read or rendered.
//!
//! The threshold is the `limit`-th smallest sort key so far. It is applied after the formulas, so it does not change
//! which rows fail. It depends only on the shard's own rows and on its [cutoff](super::cutoff), so all
//! attempts at a shard have the same output.

use super::JobProgram;
use super::cutoff::CutoffSearch;
use super::key_encoding::{KeyEncoder, numeric_keys};
use super::run::{Rows, ShardRun, narrow};
use super::sort_keys::sort_column;
use crate::error::{RunError, StepError};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, ArrayRef, UInt32Array};
use arrow_schema::{ArrowError, DataType};
use arrow_select::take::take;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, RowState, Values};
use quipu_table::render::OutputColumns;

/// The largest limit for which shards keep a threshold.
pub const THRESHOLD_ROWS_MAX: u64 = 100_000;
/// The memory limit for `Threshold::best`. A block whose keys would exceed it does not tighten the threshold.
const BEST_BYTES_MAX: u64 = 16 << 20;
/// The memory overhead of a [`RankedKey`] in bytes, not counting the encoded key.
const KEY_BYTES: u64 = 64;

/// An encoded sort key, and the [rank](ranks) of its first column.
type RankedKey = (Box<[u8]>, f64);

#[derive(Clone, Copy)]
pub(super) struct KeySource {
    /// The index among the typed columns of the output.
    pub(super) column: usize,
    pub(super) descending: bool,
    is_stringified: bool,
}

impl KeySource {
    /// Returns the key's column for `block` and `values`, which hold the source's rows at `offsets`.
    pub(super) fn read(
        &self,
        output: &OutputColumns,
        rows: &mut dyn Rows,
        (block, values): (&Block, &[Values]),
        offsets: Option<&[u32]>,
    ) -> Result<ArrayRef, StepError> {
        let array = match stored_array(rows, output.input_of(self.column), offsets)? {
            Some(stored) => stored,
            None => output.column(self.column, block, values).map_err(failed)?,
        };
        Ok(match array.as_string_opt::<i32>() {
            Some(texts) if self.is_stringified => numeric_keys(texts),
            _ => array,
        })
    }
}

pub(super) struct Threshold<'a> {
    output: &'a OutputColumns,
    keys: Vec<KeySource>,
    encoder: KeyEncoder,
    limit: usize,
    /// The `limit` smallest keys so far, and any larger keys that have not been trimmed yet.
    best: Vec<RankedKey>,
    /// The current threshold. A later row is kept only if its key is smaller.
    bound: Option<RankedKey>,
    /// No row with a greater rank is within the limit.
    cutoff: f64,
    search: Option<CutoffSearch<'a>>,
    offsets: Vec<u32>,
    charge: Charge,
    memory: &'a RunMemory,
}

fn failed(error: ArrowError) -> StepError {
    RunError::Output(format!("write rows: {error}")).into()
}

/// Returns the rows at `offsets` of the column `input` of the last record batch. Returns `None` without an input, or if
/// the source has no record batches.
pub(super) fn stored_array(
    rows: &mut dyn Rows,
    input: Option<usize>,
    offsets: Option<&[u32]>,
) -> Result<Option<ArrayRef>, StepError> {
    match (input.map_or(Ok(None), |input| rows.output_array(input))?, offsets) {
        (Some(all), Some(offsets)) => take(&all, &UInt32Array::from(offsets.to_vec()), None).map(Some).map_err(failed),
        (all, _) => Ok(all),
    }
}

impl JobProgram {
    /// Returns the client's row limit, if it is small enough for shards to keep a threshold.
    pub(super) fn threshold_rows(&self) -> Option<usize> {
        self.spec.client_limit.filter(|rows| (1..=THRESHOLD_ROWS_MAX).contains(rows)).map(|rows| rows as usize)
    }
}

impl<'a> Threshold<'a> {
    /// Creates the threshold, or returns `None` unless the job's rows are sorted and have a small enough limit. Also
    /// returns `None` for an invalid sort key, which the sort reports later.
    pub(super) fn for_job(job: &'a JobProgram, task: &'a ShardRun<'a>) -> Option<Self> {
        let (limit, output) = job.threshold_rows().zip(job.output.as_ref())?;
        let (fields, stringified) = (output.schema().fields(), job.stringified_columns());
        let names = Vec::from_iter(fields.iter().map(|field| field.name().as_str()));
        let mut keys = Vec::new();
        for key in job.spec.row_sort_keys() {
            let column = sort_column(key, &names).ok()?;
            let is_stringified = stringified.contains(fields[column].name());
            keys.push(KeySource { column, descending: key.descending, is_stringified });
        }
        let types = keys.iter().map(|key| (fields[key.column].data_type().clone(), key.descending));
        let (encoder, charge) = (KeyEncoder::new(types.collect()).ok()?, task.memory.charge(0).ok()?);
        let first = keys.first().filter(|key| !key.is_stringified);
        let search = first.and_then(|key| CutoffSearch::new(job, task, *key));
        Some(Self {
            output,
            keys,
            encoder,
            limit,
            best: Vec::new(),
            bound: None,
            cutoff: f64::INFINITY,
            search,
            offsets: Vec::new(),
            charge,
            memory: task.memory,
        })
    }

    /// Fails, so that the shard is retried, if a transient error has left it with more rows than other attempts have.
    pub(super) fn finish(self) -> Result<(), RunError> {
        self.search.and_then(|search| search.transient_error).map_or(Ok(()), Err)
    }

    /// Removes the rows beyond the threshold from `block` and `values`, which hold the source's rows at `offsets`.
    /// Returns the offsets of the remaining rows.
    pub(super) fn apply<'s>(
        &'s mut self,
        rows: &mut dyn Rows,
        (block, values): (&mut Block, &mut [Values]),
        offsets: Option<&'s [u32]>,
    ) -> Result<Option<&'s [u32]>, StepError> {
        // Keep all rows if a value does not fit its output column, so that writing the block still fails the job.
        if block.len == 0 || !self.output.accepts(values) {
            return Ok(offsets);
        }
        let output = self.output;
        let kept = if self.is_ruled_out(rows) {
            Vec::new()
        } else {
            self.passing(output.states(values), &mut |key| key.read(output, rows, (block, values), offsets))?
        };
        if kept.len() == block.len {
            return Ok(offsets);
        }
        self.offsets = narrow((block, values), offsets, &kept);
        Ok(Some(&self.offsets))
    }

    /// Returns the greatest rank that may be within the limit.
    fn rank_max(&self) -> f64 {
        self.bound.as_ref().map_or(self.cutoff, |(_, rank)| rank.min(self.cutoff))
    }

    /// Returns whether the statistics of the first key show that the last block has no candidate. Nulls rank last.
    fn is_ruled_out(&self, rows: &dyn Rows) -> bool {
        let key = &self.keys[0];
        let bounds = self.output.input_of(key.column).and_then(|input| rows.output_bounds(input));
        bounds.is_some_and(|bounds| ranks(&bounds, key.descending).iter().all(|rank| *rank > self.rank_max()))
    }

    /// Returns the rows of a block that are within the threshold, and tightens the threshold. Calls `read` for the
    /// later key columns only if the first column leaves any candidates.
    fn passing(
        &mut self,
        states: &[RowState],
        read: &mut dyn FnMut(&KeySource) -> Result<ArrayRef, StepError>,
    ) -> Result<Vec<u32>, StepError> {
        let first = read(&self.keys[0])?;
        let ranks = ranks(&first, self.keys[0].descending);
        let mut rows = self.candidates(&ranks, states);
        // The search sees only blocks with candidates, so that the output does not depend on statistics.
        if let Some(search) = &mut self.search
            && !rows.is_empty()
        {
            self.cutoff = self.cutoff.min(search.cutoff(&ranks, states));
            rows.retain(|row| ranks[*row as usize] <= self.cutoff);
        }
        let rows = UInt32Array::from(rows);
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let columns = [Ok(first)].into_iter().chain(self.keys[1..].iter().map(read));
        let columns = columns.map(|all| take(&all?, &rows, None).map_err(failed)).collect::<Result<Vec<_>, _>>()?;
        let keys = self.encoder.encode(&columns).map_err(failed)?;
        let mut passing = Vec::from_iter(rows.values().iter().copied().zip(keys.iter().map(|key| key.data())));
        passing.retain(|(_, key)| self.bound.as_ref().is_none_or(|(bound, _)| *key < &**bound));
        let bytes = passing.iter().map(|(_, key)| KEY_BYTES + key.len() as u64).sum();
        if self.charge.bytes() + bytes <= BEST_BYTES_MAX {
            self.memory.grow(&mut self.charge, bytes)?;
            self.best.extend(passing.iter().map(|(row, key)| (Box::from(*key), ranks[*row as usize])));
        }
        // Trim `best` only once it exceeds the limit by a quarter, so that selection costs amortised O(1) per key.
        if self.best.len() > self.limit + self.limit / 4 {
            let (_, bound, _) = self.best.select_nth_unstable_by(self.limit - 1, |a, b| a.0.cmp(&b.0));
            passing.retain(|(_, key)| *key <= &*bound.0);
            self.bound = Some(bound.clone());
            self.best.truncate(self.limit);
            self.charge.shrink_to(self.best.iter().map(|(key, _)| KEY_BYTES + key.len() as u64).sum());
        }
        Ok(passing.into_iter().map(|(row, _)| row).collect())
    }

    /// Returns the output rows that may pass, judging by their ranks alone.
    fn candidates(&self, ranks: &[f64], states: &[RowState]) -> Vec<u32> {
        const LANES: usize = 64;
        let (bound, mut rows) = (self.rank_max(), Vec::new());
        for (chunk, first) in ranks.chunks(LANES).zip((0..).step_by(LANES)) {
            // Unlike `any`, this loop is vectorised.
            if chunk.iter().filter(|rank| **rank <= bound).count() > 0 {
                let passes = |row: &usize| ranks[*row] <= bound && states[*row] != RowState::Hole;
                rows.extend((first..first + chunk.len()).filter(passes).map(|row| row as u32));
            }
        }
        if rows.len() > self.limit {
            let mut own = Vec::from_iter(rows.iter().map(|row| ranks[*row as usize]));
            let bound = *own.select_nth_unstable_by(self.limit - 1, f64::total_cmp).1;
            rows.retain(|row| ranks[*row as usize] <= bound);
        }
        rows
    }
}

/// Maps each value to a rank: a float that is non-decreasing in the sort order. Different values may share a rank.
pub(super) fn ranks(array: &ArrayRef, descending: bool) -> Vec<f64> {
    use DataType as T;
    let (sign, len, data) = (if descending { -1.0 } else { 1.0 }, array.len(), array.to_data());
    let float = |value: f64| sign * if value < f64::INFINITY { value } else { f64::INFINITY };
    let text = |text: Option<&str>| {
        let bytes = text.unwrap_or_default().as_bytes();
        sign * u64::from_be_bytes(std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0))) as f64
    };
    let mut ranks: Vec<f64> = match array.data_type() {
        T::Float64 => array.as_primitive::<Float64Type>().values().iter().map(|value| float(*value)).collect(),
        T::Float32 => array.as_primitive::<Float32Type>().values().iter().map(|value| float((*value).into())).collect(),
        T::Int32 | T::Date32 | T::Time32(_) | T::Decimal32(..) => {
            data.buffer::<i32>(0)[..len].iter().map(|value| sign * f64::from(*value)).collect()
        }
        T::Int64 | T::Date64 | T::Time64(_) | T::Timestamp(..) | T::Duration(_) | T::Decimal64(..) => {
            data.buffer::<i64>(0)[..len].iter().map(|value| sign * *value as f64).collect()
        }
        T::UInt64 => data.buffer::<u64>(0)[..len].iter().map(|value| sign * *value as f64).collect(),
        T::Decimal128(..) => {
            let clamped = |units: i128| units.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
            data.buffer::<i128>(0)[..len].iter().map(|units| sign * clamped(*units) as f64).collect()
        }
        T::Utf8 => array.as_string::<i32>().iter().map(text).collect(),
        T::LargeUtf8 => array.as_string::<i64>().iter().map(text).collect(),
        T::Utf8View => array.as_string_view().iter().map(text).collect(),
        _ => return vec![0.0; len],
    };
    if let Some(valid) = array.nulls() {
        (!valid.inner()).set_indices().for_each(|row| ranks[row] = f64::INFINITY);
    }
    ranks
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, StringArray};
    use std::sync::Arc;

    #[test]
    fn ranks_never_contradict_the_sort_order() {
        let floats = [f64::NAN, -f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0, 0.0, 1.5];
        let texts = ["", "a", "a\0", "é", "a long text 2", "a long text 1"];
        let arrays: [ArrayRef; 6] = [
            Arc::new(Float64Array::from_iter(floats.map(Some).into_iter().chain([None]))),
            Arc::new(StringArray::from_iter(texts.map(Some).into_iter().chain([None]))),
            Arc::new(Int64Array::from(vec![Some(i64::MAX), Some(i64::MAX - 1), None, Some(i64::MIN), Some(0)])),
            Arc::new(Date32Array::from(vec![Some(9), Some(-3), None, Some(4)]).slice(1, 3)),
            Arc::new(Decimal128Array::from(vec![Some(1 << 70), Some(-1 << 70), None, Some(4)])),
            Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)])),
        ];
        for (array, descending) in arrays.iter().flat_map(|array| [(array, false), (array, true)]) {
            let encoder = KeyEncoder::new(vec![(array.data_type().clone(), descending)]).unwrap();
            let (keys, ranks) = (encoder.encode(std::slice::from_ref(array)).unwrap(), ranks(array, descending));
            for (a, b) in (0..array.len()).flat_map(|a| (0..array.len()).map(move |b| (a, b))) {
                assert!(keys.row(a) > keys.row(b) || ranks[a] <= ranks[b], "{array:?}: rows {a} and {b}");
            }
        }
    }
}
