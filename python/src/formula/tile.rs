//! Evaluates a formula over the elements of one tile. In a column from pandas, NaN is null.

use crate::arrays::Dtype;
use crate::morsels::lock;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type};
use arrow_array::{ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatch, UInt64Array};
use bytemuck::{cast_slice, cast_slice_mut};
use quipu_calc::engine::{ElementFormat, Engine, InputSlice, Plan, StridedCode};
use quipu_calc::formula::FormulaType;
use quipu_calc::ir::RegisterType;
use quipu_calc::{ColumnEvaluator, ColumnType, Expression, RowError};
use quipu_spec::error::{Code, ServiceError};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::{Arc, Mutex};

pub(super) type PerColumn<T> = SmallVec<[T; 8]>;

/// Compile once this many rows have been interpreted, which takes about as long as compiling.
const COMPILED_ROWS_MIN: usize = 1 << 16;
/// From this length, a formula gains more from compiling, so each of its rows counts [`LONG_WEIGHT`] times.
const LONG_INSTRUCTIONS_MIN: usize = 20;
const LONG_WEIGHT: usize = 4;
/// The maximum number of layouts for which a program keeps code.
const LAYOUTS_MAX: usize = 16;

/// The values of one variable in one tile.
#[derive(Clone, Copy)]
pub(super) struct TileColumn<'a> {
    pub(super) name: &'a str,
    /// The dtype from which the values were widened.
    pub(super) dtype: Dtype,
    pub(super) bits: &'a [u64],
    pub(super) nan_is_null: bool,
}

impl TileColumn<'_> {
    fn to_arrow(self, rows: Range<usize>) -> ArrayRef {
        let bits = &self.bits[rows];
        match self.dtype {
            Dtype::Bool => Arc::new(BooleanArray::new(bits.iter().map(|bit| *bit != 0).collect(), None)),
            Dtype::UInt64 => Arc::new(UInt64Array::from(bits.to_vec())),
            Dtype::Float32 | Dtype::Float64 => {
                let floats: &[f64] = cast_slice(bits);
                let has_nulls = self.nan_is_null && floats.iter().any(|float| float.is_nan());
                let validity = has_nulls.then(|| floats.iter().map(|float| !float.is_nan()).collect());
                Arc::new(Float64Array::new(floats.to_vec().into(), validity))
            }
            _ => Arc::new(Int64Array::from(cast_slice::<_, i64>(bits).to_vec())),
        }
    }
}

fn to_batch(columns: &[TileColumn<'_>], rows: Range<usize>) -> Result<RecordBatch, ServiceError> {
    let arrays = columns.iter().map(|column| (column.name, column.to_arrow(rows.clone()), true));
    RecordBatch::try_from_iter_with_nullable(arrays)
        .map_err(|error| ServiceError::new(Code::WrongType, error.to_string()))
}

/// The compiled code of a program for the formats of some calls, newest first.
#[derive(Default)]
struct CodeCache {
    entries: Vec<(Vec<ElementFormat>, Option<Arc<StridedCode>>)>,
    missed_rows: usize,
}

/// A formula whose results are numbers or booleans.
pub(super) struct TileProgram {
    expression: Expression,
    /// `Float64`, `Int64` or `Bool`.
    pub(super) dtype: Dtype,
    /// Whether null results are only NaN, and need no mask.
    pub(super) null_is_nan: bool,
    /// Computes the values and the mask in one pass. Without it, each tile goes through Arrow.
    plan: Option<Arc<Plan>>,
    code: Mutex<CodeCache>,
}

impl TileProgram {
    /// `columns` has the type of each column, and whether its NaNs are null. Set `is_series` for a pandas result.
    pub(super) fn new(expression: &Expression, columns: &[(RegisterType, bool)], is_series: bool) -> Option<Self> {
        let plan = expression.plan();
        let dtype = match plan.output_type() {
            FormulaType::One(ColumnType::Float) | FormulaType::IntOrFloat => Dtype::Float64,
            FormulaType::One(ColumnType::Int) => Dtype::Int64,
            FormulaType::One(ColumnType::Boolean) => Dtype::Bool,
            _ => return None,
        };
        let null_is_nan = is_series && dtype == Dtype::Float64;
        let plan = plan.masked(columns, !null_is_nan).map(|plan| Arc::new(plan.for_rows(Some(u64::MAX))));
        Some(Self { expression: expression.clone(), dtype, null_is_nan, plan, code: Mutex::default() })
    }

    pub(super) fn is_vectorised(&self) -> bool {
        self.plan.is_some()
    }

    /// Returns whether the plan and the code have the mask of null rows as their second result.
    pub(super) fn has_mask(&self) -> bool {
        self.plan.as_deref().and_then(Plan::vectorised).is_some_and(|typed| typed.results().len() > 1)
    }

    /// Returns the code for a call of `rows` rows, if it exists or is worth compiling.
    pub(super) fn code(&self, formats: &[ElementFormat], rows: usize) -> Option<Arc<StridedCode>> {
        let typed = self.plan.as_ref()?.vectorised()?;
        let mut cache = lock(&self.code);
        if let Some((_, code)) = cache.entries.iter().find(|(known, _)| known == formats) {
            return code.clone();
        }
        cache.missed_rows += if typed.instructions().len() < LONG_INSTRUCTIONS_MIN { rows } else { LONG_WEIGHT * rows };
        if cache.missed_rows < COMPILED_ROWS_MIN {
            return None;
        }
        let code = StridedCode::new(typed, formats).map(Arc::new);
        cache.missed_rows = 0;
        cache.entries.insert(0, (formats.to_vec(), code.clone()));
        cache.entries.truncate(LAYOUTS_MAX);
        code
    }

    /// Returns the error of a failed row. Creates a new evaluator, because an evaluator reports the errors of only its
    /// first few failed rows.
    pub(super) fn explain(&self, columns: &[TileColumn<'_>], row: usize) -> Option<RowError> {
        self.expression.column_evaluator().evaluate_array(&to_batch(columns, row..row + 1).ok()?).ok()?.1.pop()
    }
}

/// The engines of one thread for one [`TileProgram`].
#[derive(Default)]
pub(super) struct TileEvaluator {
    engine: Option<Engine>,
    arrow: Option<ColumnEvaluator>,
}

impl TileEvaluator {
    /// Writes the results to `out`, and returns the failed rows. Null and failed rows are NaN, 0 or false, and 1 in
    /// `mask`. On entry, `mask` has a byte for each row if the program [has a mask](TileProgram::has_mask).
    pub(super) fn evaluate(
        &mut self,
        program: &TileProgram,
        columns: &[TileColumn<'_>],
        out: &mut [u8],
        mask: &mut Vec<u8>,
    ) -> Result<Vec<RowError>, ServiceError> {
        let mut unsigned = columns.iter().filter(|column| column.dtype == Dtype::UInt64);
        if let Some(plan) = &program.plan
            && unsigned.all(|column| column.bits.iter().fold(0, |all, bits| all | bits).cast_signed() >= 0)
        {
            let slices: PerColumn<_> = columns.iter().map(|column| InputSlice::Bits(column.bits)).collect();
            if self.engine.get_or_insert_with(|| Engine::new(plan)).evaluate_masked_slices(&slices, 0, out, mask) {
                return Ok(Vec::new());
            }
        }
        self.evaluate_arrow(program, columns, out, mask)
    }

    /// Evaluates a copy of the tile like any Arrow table.
    fn evaluate_arrow(
        &mut self,
        program: &TileProgram,
        columns: &[TileColumn<'_>],
        out: &mut [u8],
        mask: &mut Vec<u8>,
    ) -> Result<Vec<RowError>, ServiceError> {
        let evaluator = self.arrow.get_or_insert_with(|| program.expression.column_evaluator());
        let (array, errors) = evaluator.evaluate_array(&to_batch(columns, 0..out.len() / program.dtype.size())?)?;
        match program.dtype {
            Dtype::Bool => out.iter_mut().zip(array.as_boolean().values()).for_each(|(to, from)| *to = from.into()),
            Dtype::Int64 => out.copy_from_slice(cast_slice(array.as_primitive::<Int64Type>().values())),
            _ => out.copy_from_slice(cast_slice(array.as_primitive::<Float64Type>().values())),
        }
        mask.clear();
        if let Some(validity) = array.nulls() {
            mask.extend(validity.iter().map(|is_valid| u8::from(!is_valid)));
            fill_nulls(program.dtype, mask, out);
        }
        Ok(errors)
    }
}

fn fill_nulls(dtype: Dtype, nulls: &[u8], out: &mut [u8]) {
    if dtype == Dtype::Bool {
        for (value, null) in out.iter_mut().zip(nulls) {
            *value &= !null;
        }
        return;
    }
    let filler = if dtype == Dtype::Float64 { f64::NAN.to_bits() } else { 0 };
    for (value, null) in cast_slice_mut::<_, u64>(out).iter_mut().zip(nulls) {
        let mask = u64::from(*null).wrapping_neg();
        *value = *value & !mask | filler & mask;
    }
}
