//! Evaluates a formula over borrowed arrays: spreads their tiles over threads, and writes the results.
//!
//! `out` may overlap the inputs. The results of a tile then wait until every tile that shares its memory has been read.

#![allow(unsafe_code, reason = "threads write to interleaved tiles of one array")]

use super::fused::{FusedCall, TileInput};
use super::tile::{PerColumn, TileColumn, TileEvaluator, TileProgram};
use super::variant::{FormulaVariant, report_failures};
use crate::arrays::{self, ArrayTile, BorrowedArray, Dtype, LoopOrder, TileBuffer, TiledArray, Tiling, bytes_of};
use crate::error::raised;
use crate::morsels::{MorselPlan, lock};
use bytemuck::cast_slice;
use pyo3::prelude::*;
use quipu_calc::engine::StridedScratch;
use quipu_calc::ir::RegisterType;
use quipu_calc::{ColumnType, Expression, RowError, Scalar};
use quipu_run::failure::Failure;
use quipu_spec::error::{Code, ServiceError};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Mutex;
use std::thread::{self, ThreadId};

pub(super) enum ArrayOperand<'a> {
    Array { array: &'a BorrowedArray, nan_is_null: bool },
    Repeated(Dtype, u64),
}

impl<'a> ArrayOperand<'a> {
    pub(super) fn from_array(array: &'a BorrowedArray, is_series: bool) -> Self {
        Self::Array { array, nan_is_null: is_series && array.dtype.column_type() == ColumnType::Float }
    }

    pub(super) fn from_number(value: &Scalar) -> Option<Self> {
        match value {
            Scalar::Float(float) => Some(Self::Repeated(Dtype::Float64, float.to_bits())),
            Scalar::Int(int) => Some(Self::Repeated(Dtype::Int64, int.cast_unsigned())),
            _ => None,
        }
    }

    /// Returns the type, and whether NaN is null.
    pub(super) fn column(&self) -> (RegisterType, bool) {
        (RegisterType::from_column(self.dtype().column_type()), matches!(self, Self::Array { nan_is_null: true, .. }))
    }

    pub(super) fn dtype(&self) -> Dtype {
        match self {
            Self::Array { array, .. } => array.dtype,
            Self::Repeated(dtype, _) => *dtype,
        }
    }
}

/// The caller's requirements for the result array.
#[derive(Clone, Copy)]
pub(super) struct ArrayRequest<'a, 'py> {
    pub(super) out: Option<&'a Bound<'py, PyAny>>,
    /// The dtype of a new array, if not that of the formula.
    pub(super) dtype: Option<Dtype>,
    /// The variables that are pandas Series. NaN means null in them, and also in a newly allocated float result.
    pub(super) series: &'a [String],
}

/// The values, and a mask of the null rows if one is needed.
pub(super) type ArrayResult<'py> = (Bound<'py, PyAny>, Option<Bound<'py, PyAny>>);

/// A program, with the arguments of [`TileProgram::new`] and the buffers of its threads.
pub(super) struct ArrayProgram {
    pub(super) tiles: TileProgram,
    pub(super) columns: Vec<(RegisterType, bool)>,
    pub(super) is_series: bool,
    /// Idle buffers, each with the thread that used them last. That thread's CPU cache still holds them.
    idle: Mutex<Vec<(ThreadId, Box<TileScratch>)>>,
}

impl ArrayProgram {
    /// Returns `None` if the results are not numbers or booleans.
    pub(super) fn new(expression: &Expression, columns: &[(RegisterType, bool)], is_series: bool) -> Option<Self> {
        let tiles = TileProgram::new(expression, columns, is_series)?;
        Some(Self { tiles, columns: columns.to_vec(), is_series, idle: Mutex::default() })
    }

    /// Runs `work` with idle engines and buffers, or new ones.
    fn with_scratch<R>(&self, work: impl FnOnce(&mut TileScratch) -> R) -> R {
        let own = thread::current().id();
        let mut idle = lock(&self.idle);
        let index = idle.iter().position(|(thread, _)| *thread == own).or(idle.len().checked_sub(1));
        let mut scratch = index.map(|index| idle.swap_remove(index).1).unwrap_or_default();
        drop(idle);
        let result = work(&mut scratch);
        lock(&self.idle).push((own, scratch));
        result
    }
}

/// The state of one thread, which is kept between calls.
#[derive(Default)]
struct TileScratch {
    evaluator: TileEvaluator,
    code: StridedScratch,
    /// Whether the compiled code has failed in this morsel. The next tiles probably have large ints too.
    has_missed: bool,
    inputs: Vec<TileBuffer>,
    results: Vec<u64>,
    /// For each row of the last tile, 1 if it is null or has failed. It may be empty if there is no such row.
    mask: Vec<u8>,
    spare: Vec<u64>,
}

/// Where the results of a tile are after its evaluation.
enum TileResults {
    Written,
    /// In [`TileScratch::results`].
    Buffered(Dtype),
    Postponed,
}

/// Results that wait to be written.
struct PendingTile {
    index: usize,
    dtype: Dtype,
    results: Vec<u64>,
}

/// What happens to a tile that has null results.
enum NullHandling<'a> {
    /// Null results are written as NaN.
    Nan,
    /// The call fails, because `out` has no mask.
    Refuse,
    /// The rest of the morsel is postponed until a mask has been allocated.
    Postpone,
    Mask(TiledArray<'a>),
}

#[derive(Default)]
struct CallOutcome {
    failed_rows: usize,
    first_failure: Option<RowError>,
    /// The first result that `out` cannot hold.
    first_overflow: Option<RowError>,
    error: Option<ServiceError>,
    has_refused_nulls: bool,
    postponed: Vec<Range<usize>>,
    /// The tiles whose memory another morsel may read.
    unwritten: Vec<PendingTile>,
}

struct ArrayCall<'a> {
    program: &'a TileProgram,
    tiling: &'a Tiling<'a>,
    inputs: Vec<TileInput<'a>>,
    fused: Option<FusedCall>,
    out: TiledArray<'a>,
    /// The greatest [`TiledArray::overlap_distance`] of an input.
    overlap: Option<usize>,
    /// Whether `out` [trails](TiledArray::trails) every input, so that a tile never waits for a later one.
    trails: bool,
    nulls: NullHandling<'a>,
    tolerates_errors: bool,
    outcome: Mutex<CallOutcome>,
}

/// Evaluates `variant`, whose columns are `operands`. Returns `None`, without an effect, if the shapes do not match,
/// or `out` cannot be written directly.
pub(super) fn evaluate<'py>(
    py: Python<'py>,
    variant: &FormulaVariant,
    shared: &ArrayProgram,
    operands: &[(&str, ArrayOperand<'_>)],
    request: ArrayRequest<'_, 'py>,
    tolerates_errors: bool,
) -> PyResult<Option<ArrayResult<'py>>> {
    let program = &shared.tiles;
    let inputs = operands.iter().filter_map(|(_, operand)| match operand {
        ArrayOperand::Array { array, .. } => Some(*array),
        ArrayOperand::Repeated(..) => None,
    });
    let inputs: PerColumn<_> = inputs.collect();
    let given = request.out.and_then(BorrowedArray::from_python);
    let Some(order) = LoopOrder::new(&inputs, given.as_ref()) else { return Ok(None) };
    let result = match request.out {
        Some(out) => out.clone(),
        None => arrays::empty(py, &order, request.dtype.unwrap_or(program.dtype))?,
    };
    let out = given.or_else(|| BorrowedArray::from_python(&result));
    let Some(out) = out.filter(|out| out.is_writable() && out.dtype.accepts(program.dtype)) else { return Ok(None) };
    variant.warn(py)?;

    let mask_array;
    let nulls = match request.out {
        Some(_) => NullHandling::Refuse,
        None if program.null_is_nan => NullHandling::Nan,
        None => NullHandling::Postpone,
    };
    let streams = program.is_vectorised()
        && FusedCall::result_dtype(program, out.dtype) == out.dtype
        && inputs.iter().all(|input| !input.may_overlap(&out));
    let plan = MorselPlan::new(order.rows, variant.row_ns);
    let arrays: PerColumn<_> = inputs.iter().copied().chain([&out]).collect();
    let tiling = Tiling::new(&order, &arrays, plan.rows, streams);
    // SAFETY: `tiling` is made for the inputs and `out`, and a mask has the shape and order of a new `out`. The call
    // takes all tiles from `tiling`.
    let tiled = |array| unsafe { TiledArray::new(array, &tiling) };
    let inputs = Vec::from_iter(operands.iter().map(|(name, operand)| {
        let (bits, array) = match operand {
            ArrayOperand::Array { array, .. } => (&[][..], Some(tiled(*array))),
            ArrayOperand::Repeated(_, value) => (std::slice::from_ref(value), None),
        };
        (TileColumn { name, dtype: operand.dtype(), bits, nan_is_null: operand.column().1 }, array)
    }));
    let out = tiled(&out);
    let overlap = inputs.iter().filter_map(|(_, input)| out.overlap_distance(input.as_ref()?, &tiling)).max();
    let mut call = ArrayCall {
        program,
        tiling: &tiling,
        fused: FusedCall::new(program, &tiling, &inputs, &out),
        trails: inputs.iter().filter_map(|(_, input)| input.as_ref()).all(|input| out.trails(input, &tiling)),
        inputs,
        out,
        overlap,
        nulls,
        tolerates_errors,
        outcome: Mutex::default(),
    };

    let run = |call: &ArrayCall<'_>, morsels: &mut (dyn Iterator<Item = Range<usize>> + Send)| {
        plan.run(py, morsels, |tiles| shared.with_scratch(|scratch| call.run_morsel(tiles, scratch)))
    };
    run(&call, &mut plan.shrinking(tiling.count(), tiling.tile(0).rows))?;
    let postponed = std::mem::take(&mut lock(&call.outcome).postponed);
    let mut mask = None;
    if !postponed.is_empty() {
        let mask = mask.insert(arrays::empty(py, &order, Dtype::Bool)?);
        // Each postponed tile writes its part of the mask.
        if postponed.iter().map(Range::len).sum::<usize>() < tiling.count() {
            mask.call_method1("fill", (false,))?;
        }
        mask_array = BorrowedArray::from_python(mask).expect("a new array can be borrowed");
        call.nulls = NullHandling::Mask(tiled(&mask_array));
        run(&call, &mut postponed.into_iter())?;
    }
    call.finish(py, &plan).map(|()| Some((result, mask)))
}

impl ArrayCall<'_> {
    /// Evaluates consecutive tiles. Returns false if the call cannot continue.
    fn run_morsel(&self, tiles: Range<usize>, scratch: &mut TileScratch) -> bool {
        if let (NullHandling::Postpone, mut outcome) = (&self.nulls, lock(&self.outcome))
            && !outcome.postponed.is_empty()
        {
            outcome.postponed.push(tiles);
            return true;
        }
        scratch.inputs.resize_with(self.inputs.len(), TileBuffer::default);
        scratch.inputs.iter_mut().for_each(TileBuffer::invalidate);
        scratch.has_missed = false;
        let distance = self.overlap.unwrap_or(0);
        let last_needed = self.last_needed_row();
        let mut waiting = VecDeque::new();
        let mut unwritten = Vec::new();
        for index in tiles.clone() {
            let tile = self.tiling.tile(index);
            if last_needed.is_some_and(|row| self.tiling.row(&tile, 0) > row) {
                break;
            }
            let may_write = distance == 0 || (self.trails && index >= tiles.start + distance);
            let dtype = match self.evaluate_tile(&tile, may_write, scratch) {
                Ok(TileResults::Written) => continue,
                Ok(TileResults::Buffered(dtype)) => dtype,
                Ok(TileResults::Postponed) => {
                    lock(&self.outcome).postponed.push(index..tiles.end);
                    break;
                }
                Err(error) => {
                    lock(&self.outcome).error = Some(error);
                    return false;
                }
            };
            if may_write {
                // SAFETY: only this tile and earlier ones of this morsel share its memory, and they have been read.
                unsafe { self.write(&tile, dtype, &mut scratch.results, &mut scratch.spare) };
                continue;
            }
            let pending = PendingTile { index, dtype, results: std::mem::take(&mut scratch.results) };
            if index < tiles.start + distance || index + distance >= tiles.end {
                unwritten.push(pending);
            } else {
                waiting.push_back(pending);
            }
            if let Some(mut ready) = waiting.pop_front_if(|own| own.index + distance <= index) {
                // SAFETY: all tiles that share its memory belong to this morsel, and have been read.
                unsafe {
                    self.write(&self.tiling.tile(ready.index), ready.dtype, &mut ready.results, &mut scratch.spare);
                };
                scratch.results = ready.results;
            }
        }
        lock(&self.outcome).unwritten.append(&mut unwritten);
        true
    }

    /// Returns the first failed row so far, if tiles that start after it cannot change the call's error.
    fn last_needed_row(&self) -> Option<u64> {
        let row = lock(&self.outcome).first_failure.as_ref()?.row;
        (!self.tolerates_errors && self.tiling.order.is_row_major()).then_some(row)
    }

    /// Records the nulls of a tile. Returns false if it must be postponed.
    fn record_nulls(&self, tile: &ArrayTile, flags: &mut Vec<u8>, spare: &mut Vec<u64>) -> bool {
        match &self.nulls {
            NullHandling::Nan => {}
            NullHandling::Mask(mask) => {
                flags.resize(tile.rows, 0);
                // SAFETY: the mask is a new array, and no other morsel has this tile.
                unsafe { mask.write(tile, Dtype::Bool, flags, spare) };
            }
            _ if flags.iter().fold(0, |any, flag| any | flag) == 0 => {}
            NullHandling::Refuse => lock(&self.outcome).has_refused_nulls = true,
            NullHandling::Postpone => return false,
        }
        true
    }

    /// Evaluates a tile of this thread's morsel, and records its nulls and failures. `may_write` says that no other
    /// tile still needs its memory in `out`.
    fn evaluate_tile(
        &self,
        tile: &ArrayTile,
        may_write: bool,
        scratch: &mut TileScratch,
    ) -> Result<TileResults, ServiceError> {
        let TileScratch { code, has_missed, inputs, results, mask, spare, .. } = scratch;
        mask.resize(if self.program.has_mask() { tile.rows } else { 0 }, 0);
        if let Some(fused) = &self.fused
            && !*has_missed
        {
            let out = (fused.is_direct && may_write).then_some(&self.out);
            let mask_in_place = match &self.nulls {
                NullHandling::Mask(array) if !mask.is_empty() => array.in_place(tile),
                _ => None,
            };
            // SAFETY: the mask is a new array, and no other morsel has this tile.
            let flags = mask_in_place.map_or(&mut mask[..], |mut bytes| unsafe { bytes.as_mut() });
            let runs = fused.runs(self.tiling, tile, self.inputs.iter().zip(inputs), out, results, flags);
            // SAFETY: `fused` is made for these arrays, `out` is writable, and no other morsel has this tile. Only an
            // overlap makes `may_write` false.
            let succeeded = runs.map(|runs| unsafe { runs.evaluate(code) });
            *has_missed = succeeded == Some(false);
            if succeeded == Some(true) {
                if mask_in_place.is_none() && !self.record_nulls(tile, mask, spare) {
                    return Ok(TileResults::Postponed);
                }
                return Ok(if out.is_some() { TileResults::Written } else { TileResults::Buffered(fused.dtype) });
            }
        }
        self.evaluate_widened(tile, scratch)
    }

    /// The general case of [`Self::evaluate_tile`], over slices of 64-bit values.
    fn evaluate_widened(&self, tile: &ArrayTile, scratch: &mut TileScratch) -> Result<TileResults, ServiceError> {
        let TileScratch { evaluator, inputs, results, mask, spare, .. } = scratch;
        let mut columns = PerColumn::new();
        for ((column, array), buffer) in self.inputs.iter().zip(inputs) {
            let bits = match array {
                Some(array) => array.read(tile, buffer),
                None => buffer.repeat(column.bits[0], tile.rows),
            };
            columns.push(TileColumn { bits, ..*column });
        }
        let dtype = self.program.dtype;
        let (target, results) = match self.out.in_place(tile) {
            Some(mut bytes) if self.overlap.is_none() && self.out.dtype() == dtype => {
                // SAFETY: `out` is writable and overlaps no input, and no other morsel has this tile.
                (unsafe { bytes.as_mut() }, TileResults::Written)
            }
            _ => (bytes_of(results, tile.rows * dtype.size()), TileResults::Buffered(dtype)),
        };
        let failures = evaluator.evaluate(self.program, &columns, target, mask)?;
        if (failures.is_empty() || self.tolerates_errors) && !self.record_nulls(tile, mask, spare) {
            return Ok(TileResults::Postponed);
        }
        let numbered = failures.iter().map(|failure| (self.tiling.row(tile, failure.row as usize), failure));
        if let Some((row, failure)) = numbered.min_by_key(|(row, _)| *row) {
            let mut outcome = lock(&self.outcome);
            outcome.failed_rows += failures.len();
            if outcome.first_failure.as_ref().is_none_or(|first| row < first.row) {
                let explained = self.program.explain(&columns, failure.row as usize);
                outcome.first_failure = Some(RowError { row, ..explained.unwrap_or_else(|| failure.clone()) });
            }
        }
        Ok(results)
    }

    /// # Safety
    /// No other thread may write this tile, and every input tile that shares its memory must have been evaluated.
    unsafe fn write(&self, tile: &ArrayTile, source: Dtype, results: &mut Vec<u64>, spare: &mut Vec<u64>) {
        let values = bytes_of(results, tile.rows * source.size());
        // SAFETY: `out` is writable, and the caller guarantees exclusive access.
        if unsafe { self.out.write(tile, source, values, spare) } {
            return;
        }
        let dtype = self.out.dtype();
        let overflows = cast_slice::<_, i64>(values).iter().enumerate().filter(|(_, int)| !dtype.fits(**int));
        let first = overflows.map(|(element, int)| (self.tiling.row(tile, element), int)).min();
        let mut outcome = lock(&self.outcome);
        if let Some((row, int)) = first
            && outcome.first_overflow.as_ref().is_none_or(|first| row < first.row)
        {
            let message = format!("the result {int} does not fit in {}", dtype.name());
            outcome.first_overflow = Some(RowError { row, code: Code::IntOverflow.into(), message });
        }
    }

    /// Writes the remaining tiles, and raises the call's error or warning. All morsels must have ended.
    fn finish(&self, py: Python<'_>, plan: &MorselPlan) -> PyResult<()> {
        let mut unwritten = std::mem::take(&mut lock(&self.outcome).unwritten);
        if !unwritten.is_empty() {
            plan.run(py, unwritten.iter_mut(), |PendingTile { index, dtype, results }| {
                // SAFETY: each tile is listed once, and the inputs are no longer read.
                unsafe { self.write(&self.tiling.tile(*index), *dtype, results, &mut Vec::new()) };
                true
            })?;
        }
        let outcome = std::mem::take(&mut *lock(&self.outcome));
        if let Some(error) = outcome.error {
            return Err(raised(error));
        }
        let rows = self.tiling.order.rows as u64;
        report_failures(py, outcome.first_failure, outcome.failed_rows, rows, self.tolerates_errors)?;
        if outcome.has_refused_nulls {
            let message = "the result has nulls, so out must be a masked array; or use coalesce(..)";
            return Err(raised(Failure::usage(message)));
        }
        report_failures(py, outcome.first_overflow, 1, rows, false)
    }
}
