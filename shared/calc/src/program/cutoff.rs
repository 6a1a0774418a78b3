//! Bounds the [threshold](super::threshold) of a columnar table that is stored in the order of its sort key, or in the
//! reverse order. In the reverse order, every row would pass its shard's own threshold.
//!
//! The `limit`-th smallest [rank](ranks) among any of the job's output rows is a *cutoff*: no row with a greater rank
//! is within the limit. A shard that detects an order *probes* the rows at the better end for one: those of the whole
//! table if it can evaluate them, and otherwise its own. The order only selects these rows, so a wrong guess cannot
//! change the result.
//!
//! Verification and the recovery of lost runs need all attempts at a shard to have the same output. So a cutoff must
//! not depend on other shards, on the tier, or on transient errors.

use super::columnar::{OpenFile, at, filled_array};
use super::filter::FilterRun;
use super::formula_run::FormulaRun;
use super::nulls::{BlockFill, NullValue};
use super::output::ShardText;
use super::ranks::ranks;
use super::run::{Rows, ShardRun, load_block};
use super::supplied::SupplyRun;
use super::threshold::KeySource;
use super::{JobProgram, ProgramInput};
use crate::error::{RunError, StepError};
use arrow_array::ArrayRef;
use parking_lot::Mutex;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::job::{JobKind, RowFormat, TableSchema};
use quipu_table::columnar::{ColumnarReader, Decode, RowsRequest};
use quipu_table::render::OutputColumns;
use std::ops::Range;
use std::sync::Arc;

/// The number of a shard's first output rows, and of its latest ones, that are compared to detect an order.
const SAMPLE_ROWS: usize = 64;
/// The memory limit of a probe. It is a separate budget, so that other shards cannot affect the outcome.
const PROBE_BYTES_MAX: u64 = 32 << 20;
/// A probe gives up after this many rows, or after a quarter of the rows in its scope.
const PROBE_ROWS_MAX: u64 = 128 * BLOCK_ROWS;
/// The maximum rows of each step of a probe after the first: about one row group.
const STEP_ROWS_MAX: u64 = 32 * BLOCK_ROWS;
/// The number of rows ruled out by statistics that count as one row towards [`PROBE_ROWS_MAX`].
const PRUNED_ROWS_PER_ROW: u64 = 64;

#[derive(Clone, Copy, PartialEq)]
enum End {
    Head,
    Tail,
}

/// The cutoff from each [`End`] of a single file, once a shard has probed it.
#[derive(Debug, Default)]
pub(super) struct Cutoffs([Mutex<Option<f64>>; 2]);

/// Returns the finite ranks of the rows that the output has.
fn output_ranks(ranks: &[f64], states: &[RowState]) -> impl DoubleEndedIterator<Item = f64> + Clone {
    ranks.iter().zip(states).filter(|(rank, state)| rank.is_finite() && **state != RowState::Hole).map(|row| *row.0)
}

/// The ranks of a shard's first output rows, and of its latest ones from last to first.
#[derive(Default)]
struct OrderSample {
    first: Vec<f64>,
    latest: Vec<f64>,
}

impl OrderSample {
    /// Adds the ranks of a block. Returns the end towards which the ranks appear to fall.
    fn push(&mut self, ranks: impl DoubleEndedIterator<Item = f64> + Clone) -> Option<End> {
        self.first.extend(ranks.clone().take(SAMPLE_ROWS - self.first.len()));
        self.latest = ranks.rev().chain(self.latest.iter().copied()).take(SAMPLE_ROWS).collect();
        let least = self.first.iter().copied().reduce(f64::min)?;
        let greatest = self.first.iter().copied().reduce(f64::max)?;
        if self.latest.iter().filter(|rank| **rank < least).count() > SAMPLE_ROWS / 2 {
            Some(End::Tail)
        } else if self.latest.iter().filter(|rank| **rank > greatest).count() > SAMPLE_ROWS / 2 {
            Some(End::Head)
        } else {
            None
        }
    }
}

/// Watches a shard's ranks for an order, and probes for a cutoff.
pub(super) struct CutoffSearch<'a> {
    job: &'a JobProgram,
    task: &'a ShardRun<'a>,
    schema: &'a TableSchema,
    output: &'a OutputColumns,
    key: KeySource,
    /// The index in the table of the key, unless it is computed.
    stored: Option<usize>,
    /// Whether a probe needs the formulas, because they compute the key or may drop rows.
    evaluates: bool,
    limit: usize,
    sample: OrderSample,
    is_probed: [bool; 2],
    /// An error of a probe that another attempt may not have.
    pub(super) transient_error: Option<RunError>,
}

impl<'a> CutoffSearch<'a> {
    /// Creates the search for the first sort key. Returns `None` unless the table is columnar.
    pub(super) fn new(job: &'a JobProgram, task: &'a ShardRun<'a>, key: KeySource) -> Option<Self> {
        let (JobKind::Map { schema, .. }, Some(output)) = (&job.spec.kind, &job.output) else { return None };
        if !schema.format.is_columnar() || job.spec.format != RowFormat::Arrow || job.unique_columns.is_some() {
            return None;
        }
        let stored = output.input_of(key.column).map(|slot| job.rows_request(0..0).columns(schema)[slot]);
        let evaluates = stored.is_none() || !job.spec.keeps_all_rows();
        let set = job.formulas.as_ref()?;
        let mut plans = set.formulas.iter().map(|own| &own.plan).chain(set.condition.iter().map(|own| &own.plan));
        // A probe reports no progress, and other shards may wait for it, so it must not run expensive formulas.
        if evaluates && !plans.all(|plan| plan.formula().is_metered()) {
            return None;
        }
        let limit = job.threshold_rows()?;
        let (sample, is_probed, transient_error) = Default::default();
        Some(Self { job, task, schema, output, key, stored, evaluates, limit, sample, is_probed, transient_error })
    }

    /// Takes the ranks of the shard's next block. Returns a new cutoff, or infinity.
    pub(super) fn cutoff(&mut self, ranks: &[f64], states: &[RowState]) -> f64 {
        let end = self.sample.push(output_ranks(ranks, states));
        let Some(end) = end.filter(|end| !self.is_probed[*end as usize]) else { return f64::INFINITY };
        self.is_probed[end as usize] = true;
        self.find(end).unwrap_or_else(|error| {
            self.transient_error = Some(error);
            f64::INFINITY
        })
    }

    fn find(&self, end: End) -> Result<f64, RunError> {
        let (cutoff, range) = (self.table_cutoff(end)?, &self.task.range);
        // The threshold already starts with the shard's own head.
        if cutoff.is_finite() || end == End::Head || range.end - range.start <= self.first_step_rows() {
            return Ok(cutoff);
        }
        self.task.depends_on_end.set(true);
        ignoring_permanent_errors(self.probe(range.clone(), end))
    }

    /// Returns the cutoff that all shards of a single file share.
    fn table_cutoff(&self, end: End) -> Result<f64, RunError> {
        // A shard has the window values of its own rows only.
        let needs_windows = self.evaluates && self.task.lookups.iter().any(|lookup| lookup.window_values.is_some());
        let rows = self.job.file.rows().filter(|rows| *rows > self.first_step_rows() && !needs_windows);
        let (ProgramInput::File { .. }, Some(rows)) = (self.task.input, rows) else { return Ok(f64::INFINITY) };
        let mut known = self.job.file.cutoffs.0[end as usize].lock();
        let cutoff = known.map_or_else(|| ignoring_permanent_errors(self.probe(0..rows, end)), Ok)?;
        Ok(*known.insert(cutoff))
    }

    /// Returns more rows than the limit, because some may be null or out of order.
    fn first_step_rows(&self) -> u64 {
        2 * self.limit as u64 + BLOCK_ROWS
    }

    /// Reads `scope` from `end` inwards, in growing steps, until it has found as many output rows as the limit.
    fn probe(&self, mut scope: Range<u64>, end: End) -> Result<f64, StepError> {
        let memory = RunMemory::new(ByteBudget::new("the cutoff of a sort", PROBE_BYTES_MAX));
        let (file, mut found) = (self.job.file.without_caches(), Vec::new());
        let mut rows_left = PROBE_ROWS_MAX.min((scope.end - scope.start) / 4);
        let mut len = self.first_step_rows();
        while found.len() < self.limit {
            if rows_left == 0 || scope.is_empty() {
                return Ok(f64::INFINITY);
            }
            let split = match end {
                End::Head => (scope.start + len).next_multiple_of(BLOCK_ROWS).min(scope.end),
                End::Tail => (scope.end.saturating_sub(len) / BLOCK_ROWS * BLOCK_ROWS).max(scope.start),
            };
            let (head, tail) = (scope.start..split, split..scope.end);
            let (step, rest) = if end == End::Head { (head, tail) } else { (tail, head) };
            rows_left =
                rows_left.saturating_sub(self.read_ranks(self.open(&file, step, &memory)?, &memory, &mut found)?);
            (scope, len) = (rest, STEP_ROWS_MAX.min(4 * len).min(rows_left));
        }
        Ok(*found.select_nth_unstable_by(self.limit - 1, f64::total_cmp).1)
    }

    fn open(&self, file: &OpenFile, rows: Range<u64>, memory: &Arc<RunMemory>) -> Result<ProbeRows, StepError> {
        let first = self.task.range.start;
        let input = match self.task.input {
            ProgramInput::Dataset(slices) => {
                &ProgramInput::Dataset(Arc::new(slices.columnar_subset(rows.start - first..rows.end - first)))
            }
            input => input,
        };
        let request = RowsRequest {
            wanted: if self.evaluates { &self.job.wanted_columns } else { &[] },
            decode: Decode::AllTyped.deferred(),
            kept: Some(Vec::from_iter(self.stored)),
            ..self.job.rows_request(rows)
        };
        let key = request.columns(self.schema).into_iter().enumerate().find(|(_, column)| Some(*column) == self.stored);
        let (path, reader) = file.reader(input, self.schema, (request, &self.job.columns), memory)?;
        Ok(ProbeRows { path: path.to_owned(), reader, key, null_values: self.job.replaced_columns() })
    }

    /// Adds the ranks of the output rows among `rows` to `found`. Returns the work that this took, in rows.
    fn read_ranks(&self, mut rows: ProbeRows, memory: &Arc<RunMemory>, found: &mut Vec<f64>) -> Result<u64, StepError> {
        let (job, control) = (self.job, self.task.control);
        let start =
            |set| FormulaRun::new(set, SupplyRun::new(job, self.task.lookups, memory, control)?, memory, control);
        let mut formulas = if self.evaluates { job.formulas.as_ref().map(start).transpose()? } else { None };
        let mut filter = job.filter.as_ref().map(|filter| FilterRun::new(filter, memory, control)).transpose()?;
        let (fill, mut block, mut values, mut work) = (BlockFill::new(job), Block::default(), Vec::new(), 0);
        while rows.next(&mut block)? {
            if rows.is_pruned() {
                work += block.len as u64 / PRUNED_ROWS_PER_ROW;
                continue;
            }
            work += block.len as u64;
            let (mut offsets, mut states) = (None, &[RowState::Valid; BLOCK_ROWS as usize][..]);
            if let Some(formulas) = &mut formulas {
                let (own, _) = load_block(&job.spec, &mut rows, filter.as_mut(), &mut block)?;
                fill.apply(&mut block);
                formulas.evaluate(&mut block, own, job.spec.on_error, &mut values)?;
                (offsets, states) = (own.offsets, self.output.states(&values));
            }
            control.check()?;
            if formulas.as_ref().is_some_and(|formulas| job.spec.fails_with(formulas.errors.len() as u64)) {
                return Ok(PROBE_ROWS_MAX);
            }
            if block.len > 0 {
                let keys = self.key.read(self.output, &mut rows, (&block, &values), offsets)?;
                found.extend(output_ranks(&ranks(&keys, self.key.descending), states));
            }
        }
        Ok(work)
    }
}

/// Returns no cutoff for an error that every attempt would have. The shard that needs those rows reports it.
fn ignoring_permanent_errors(cutoff: Result<f64, StepError>) -> Result<f64, RunError> {
    match cutoff {
        Err(StepError::Run(error)) if error.code().is_none() => Err(error),
        cutoff => Ok(cutoff.unwrap_or(f64::INFINITY)),
    }
}

/// The rows of one step of a probe. Their only output column is the key.
struct ProbeRows {
    path: String,
    reader: ColumnarReader,
    /// The index of a stored key among the reader's columns, and in the table.
    key: Option<(usize, usize)>,
    null_values: Vec<NullValue>,
}

impl Rows for ProbeRows {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        Ok(self.reader.begin_block(block).map_err(|error| at(&self.path, error))?.is_some())
    }

    fn is_pruned(&self) -> bool {
        self.reader.is_pruned()
    }

    fn is_deferred(&self, column: usize) -> bool {
        self.reader.is_deferred(column)
    }

    fn load(&mut self, column: usize, offsets: Option<&[u32]>, block: &mut Block) -> Result<(), StepError> {
        self.reader.load(column, offsets, block).map_err(|error| at(&self.path, error))
    }

    fn output_array(&mut self, _column: usize) -> Result<Option<ArrayRef>, StepError> {
        let Some((slot, column)) = self.key else { return Ok(None) };
        let array = self.reader.read_output(slot).map_err(|error| at(&self.path, error))?;
        filled_array(array, &self.null_values, column).map(Some)
    }

    fn render(&mut self, _block: &Block, _values: &[Values], _out: &mut ShardText) -> Result<(), StepError> {
        Ok(())
    }
}
