//! Top-k filter for a sort with a limit. It drops the rows of a shard that cannot be within the limit, before their
//! other columns are read or rendered.
//!
//! The threshold is the `limit`-th smallest sort key so far. It is applied after the formulas, so it does not change
//! which rows fail. It depends only on the shard's own rows and on its [cutoff](super::cutoff), so all
//! attempts at a shard have the same output, unless the caller supplies a [`SharedThreshold`].

use super::JobProgram;
use super::cutoff::CutoffSearch;
use super::key_encoding::{KeyEncoder, numeric_keys};
use super::ranks::{compare_rows, ranks};
use super::run::{Rows, ShardRun, narrow};
use super::shared_threshold::SharedThreshold;
use super::sort_keys::sort_column;
use crate::error::{RunError, StepError};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, UInt32Array};
use arrow_schema::ArrowError;
use arrow_select::take::take;
use quipu_kernel::budget::Charge;
use quipu_kernel::columns::offsets_of;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, RowState, Values};
use quipu_table::render::OutputColumns;
use std::cmp::Ordering;
use std::ops::Range;

/// The largest limit for which shards keep a threshold.
pub const THRESHOLD_ROWS_MAX: u64 = 100_000;
/// The memory limit for [`BestKeys`]. A block whose keys would exceed it does not tighten the threshold.
const BEST_BYTES_MAX: u64 = 16 << 20;
/// The bytes that are charged for each of the [`BestKeys`], apart from the encoded key.
const KEY_BYTES: u64 = 64;
/// Encoding this many keys of a block costs less than comparing them with the threshold column by column.
const ENCODED_ROWS_MAX: usize = 64;

/// The [rank](ranks) of a sort key's first column, and the encoded key. Pairs compare as their keys do, and the ranks
/// decide most comparisons.
type RankedKey<'k> = (f64, &'k [u8]);

/// The smallest keys so far, and any larger keys that have not been trimmed yet.
#[derive(Default)]
struct BestKeys {
    /// The rank of each key, and its location in `bytes`.
    entries: Vec<(f64, Range<usize>)>,
    bytes: Vec<u8>,
}

impl BestKeys {
    fn push(&mut self, (rank, key): RankedKey<'_>) {
        self.entries.push((rank, self.bytes.len()..self.bytes.len() + key.len()));
        self.bytes.extend_from_slice(key);
    }

    fn memory_bytes(&self) -> u64 {
        KEY_BYTES * self.entries.len() as u64 + self.bytes.len() as u64
    }

    /// Keeps only the `count` smallest keys, and returns the greatest of them.
    fn trim(&mut self, count: usize) -> RankedKey<'_> {
        let Self { mut entries, bytes } = std::mem::take(self);
        let key = |(rank, span): &(f64, Range<usize>)| (*rank, &bytes[span.clone()]);
        entries.select_nth_unstable_by(count - 1, |a, b| {
            a.0.partial_cmp(&b.0).expect("no rank is NaN").then_with(|| key(a).1.cmp(key(b).1))
        });
        *self = Self { entries: Vec::with_capacity(entries.len()), bytes: Vec::with_capacity(bytes.len()) };
        entries[..count].iter().for_each(|entry| self.push(key(entry)));
        let (rank, span) = self.entries[count - 1].clone();
        (rank, &self.bytes[span])
    }
}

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
    best: BestKeys,
    /// The current threshold. A later row is kept only if its key is smaller.
    bound: Option<(f64, Box<[u8]>)>,
    /// No row with a greater rank is within the limit.
    cutoff: f64,
    search: Option<CutoffSearch<'a>>,
    shared: Option<&'a SharedThreshold>,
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
            best: BestKeys::default(),
            bound: None,
            cutoff: f64::INFINITY,
            search,
            shared: task.shared_threshold,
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
        self.cutoff = self.shared.map_or(self.cutoff, |shared| shared.cutoff().min(self.cutoff));
        let (output, states) = (self.output, self.output.states(values));
        let kept = if self.is_ruled_out(rows) {
            Vec::new()
        } else {
            self.passing(block.first_row, states, &mut |key| key.read(output, rows, (block, values), offsets))?
        };
        if kept.len() == block.len {
            return Ok(offsets);
        }
        self.offsets = narrow((block, values), offsets, &kept);
        Ok(Some(&self.offsets))
    }

    /// Returns the greatest rank that may be within the limit.
    fn rank_max(&self) -> f64 {
        self.bound.as_ref().map_or(self.cutoff, |(rank, _)| rank.min(self.cutoff))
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
        first_row: u64,
        states: &[RowState],
        read: &mut dyn FnMut(&KeySource) -> Result<ArrayRef, StepError>,
    ) -> Result<Vec<u32>, StepError> {
        let mut columns = vec![read(&self.keys[0])?];
        let ranks = ranks(&columns[0], self.keys[0].descending);
        let rows = self.candidates(&ranks, states);
        // The search sees only blocks with candidates, so that the output does not depend on statistics.
        if let Some(search) = &mut self.search
            && !rows.is_empty()
        {
            self.cutoff = self.cutoff.min(search.cutoff(&ranks, states));
        }
        let mut rows = self.break_ties(rows, &mut columns, read)?;
        let mut rank_max = self.cutoff;
        if rows.len() > self.limit {
            let mut own = Vec::from_iter(rows.iter().map(|row| ranks[*row as usize]));
            rank_max = rank_max.min(*own.select_nth_unstable_by(self.limit - 1, f64::total_cmp).1);
        }
        rows.retain(|row| ranks[*row as usize] <= rank_max);
        let rows = UInt32Array::from(rows);
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let unread = &self.keys[columns.len()..];
        let columns = columns.into_iter().map(Ok).chain(unread.iter().map(read));
        let columns = columns.map(|all| take(&all?, &rows, None).map_err(failed)).collect::<Result<Vec<_>, _>>()?;
        let keys = self.encoder.encode(&columns).map_err(failed)?;
        let ranked = rows.values().iter().zip(&keys).map(|(row, key)| (*row, (ranks[*row as usize], key.data())));
        let mut passing: Vec<(u32, RankedKey<'_>)> = ranked.collect();
        if let Some((rank, bound)) = &self.bound {
            passing.retain(|(_, key)| *key < (*rank, bound));
        }
        let bytes = passing.iter().map(|(_, (_, key))| KEY_BYTES + key.len() as u64).sum();
        if self.charge.bytes() + bytes <= BEST_BYTES_MAX {
            self.memory.grow(&mut self.charge, bytes)?;
            passing.iter().for_each(|(_, key)| self.best.push(*key));
        }
        // Trim `best` only once it exceeds the limit by a quarter, so that selection costs amortised O(1) per key.
        if self.best.entries.len() > self.limit + self.limit / 4 {
            let (rank, bound) = self.best.trim(self.limit);
            passing.retain(|(_, key)| *key <= (rank, bound));
            self.bound = Some((rank, bound.into()));
            self.charge.shrink_to(self.best.memory_bytes());
        }
        if let Some(shared) = self.shared {
            shared.push(first_row, passing.iter().map(|(_, (rank, _))| *rank), self.limit);
        }
        Ok(passing.into_iter().map(|(row, _)| row).collect())
    }

    /// Returns the output rows that may pass, judging by their ranks alone.
    fn candidates(&self, ranks: &[f64], states: &[RowState]) -> Vec<u32> {
        let (bound, mut rows) = (self.rank_max(), Vec::new());
        // Unlike `any`, this loop is vectorised.
        if ranks.iter().filter(|rank| **rank <= bound).count() > 0 {
            let passes = |(rank, state): (&f64, &RowState)| (*rank <= bound) & (*state != RowState::Hole);
            offsets_of(&Vec::from_iter(ranks.iter().zip(states).map(passes)), &mut rows);
        }
        rows
    }

    /// Drops the `rows` that do not precede the threshold, by comparing one key column after the other. This resolves
    /// equal ranks, as of repeated values or strings with a common prefix. Appends to `columns` as far as it needs.
    fn break_ties(
        &self,
        mut rows: Vec<u32>,
        columns: &mut Vec<ArrayRef>,
        read: &mut dyn FnMut(&KeySource) -> Result<ArrayRef, StepError>,
    ) -> Result<Vec<u32>, StepError> {
        let is_flat = |key: &KeySource| !self.output.schema().field(key.column).data_type().is_nested();
        if rows.len() <= ENCODED_ROWS_MAX || !self.keys.iter().all(is_flat) {
            return Ok(rows);
        }
        let Some((_, bound)) = &self.bound else { return Ok(rows) };
        let mut preceding = Vec::new();
        for (index, bound) in self.encoder.decode(bound).map_err(failed)?.iter().enumerate() {
            if index == columns.len() {
                columns.push(read(&self.keys[index])?);
            }
            let orders = compare_rows(&columns[index], &rows, bound, self.keys[index].descending);
            preceding.extend(rows_with_order(&rows, &orders, Ordering::Less));
            rows = rows_with_order(&rows, &orders, Ordering::Equal);
            if rows.is_empty() {
                break;
            }
        }
        preceding.sort_unstable();
        Ok(preceding)
    }
}

fn rows_with_order(rows: &[u32], orders: &[Ordering], wanted: Ordering) -> Vec<u32> {
    let mut indexes = Vec::new();
    offsets_of(&Vec::from_iter(orders.iter().map(|order| *order == wanted)), &mut indexes);
    indexes.into_iter().map(|index| rows[index as usize]).collect()
}
