//! Evaluates a numeric formula directly on the caller's input and output slices, without copying the data into a
//! `Block`.

use super::lanes::RowChecks;
use super::wide::Interpreted;
use super::{Engine, Plan};
use bytemuck::cast_slice;
use multiversion::multiversion;
use quipu_formula::FormulaType;
use quipu_ir::{RegisterType, TypedFormula};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::ColumnType;
use smallvec::SmallVec;
use std::ops::Range;

/// Ints up to this magnitude are exact as floats.
const EXACT_INT_MAX: u64 = 1 << 53;

/// A column without nulls.
#[derive(Clone, Copy, Debug)]
pub enum InputSlice<'a> {
    /// The bits of 64-bit ints or floats.
    Bits(&'a [u64]),
    /// The same bits in every row.
    Repeated(u64),
    /// 32-bit floats, which are widened to 64 bits.
    Float32(&'a [f32]),
    /// 32-bit ints, which are widened to 64 bits.
    Int32(&'a [i32]),
    /// Booleans as bytes: 0 is false, and any other value is true.
    Boolean(&'a [u8]),
}

impl InputSlice<'_> {
    /// Converts the values in `rows` to 64 bits each and stores them in `bits`. Does nothing for values that can be
    /// read in place. On entry, `bits` holds the values of the previous block.
    fn widen(self, rows: Range<usize>, bits: &mut Vec<u64>) {
        match self {
            Self::Bits(_) => {}
            Self::Repeated(value) => bits.resize(rows.len(), value),
            Self::Float32(values) => {
                bits.clear();
                bits.extend(values[rows].iter().map(|value| f64::from(*value).to_bits()));
            }
            Self::Int32(values) => {
                bits.clear();
                bits.extend(values[rows].iter().map(|value| i64::from(*value).cast_unsigned()));
            }
            Self::Boolean(values) => {
                bits.clear();
                bits.extend(values[rows].iter().map(|value| u64::from(*value != 0)));
            }
        }
    }
}

impl Plan {
    /// Returns the type that [`Engine::evaluate_slices`] writes, or `None` if that method does not support the formula.
    /// A mix of ints and floats is written as floats.
    pub fn slice_type(&self) -> Option<ColumnType> {
        if !matches!(self.interpreter(), Some(Interpreted::Bits(_))) {
            return None;
        }
        let typed = self.vectorised()?;
        match self.value_type() {
            _ if typed.defers() || typed.makes_nulls() || !typed.tests().is_empty() => None,
            FormulaType::IntOrFloat => Some(ColumnType::Float),
            FormulaType::One(ty @ (ColumnType::Int | ColumnType::Float | ColumnType::Boolean)) => Some(ty),
            _ => None,
        }
    }

    /// Builds a plan of [`TypedFormula::masked`] for [`Engine::evaluate_masked_slices`]. Returns `None`
    /// unless the formula is vectorised and uses only 64-bit values.
    #[doc(hidden)]
    pub fn masked(&self, columns: &[(RegisterType, bool)], wants_mask: bool) -> Option<Self> {
        Self::joined(self.maskable()?.masked(columns, wants_mask), self)
    }

    /// Returns the intermediate representation, if [`TypedFormula::masked`] accepts it.
    pub(super) fn maskable(&self) -> Option<&TypedFormula> {
        let typed =
            self.vectorised().filter(|typed| !typed.defers() && !typed.has_texts() && typed.tests().is_empty())?;
        let has_bits = |program: &Interpreted| matches!(program, Interpreted::Bits(_));
        (has_bits(self.interpreter()?) && self.nulls().is_none_or(has_bits)).then_some(typed)
    }
}

impl Engine {
    /// Like [`Self::evaluate_slices`] from row 0, but compiles at once, which pays for a long column. In the columns
    /// that `nan_is_null` marks, NaN is null. A null result is NaN, 0 or false.
    ///
    /// Returns false if a row may fail or there is no code. The caller must then evaluate the rows in another way.
    #[doc(hidden)]
    #[cfg_attr(not(feature = "jit"), allow(unused_variables))]
    pub fn evaluate_fused(&mut self, columns: &[InputSlice<'_>], nan_is_null: &[bool], out: &mut [u8]) -> bool {
        #[cfg(feature = "jit")]
        return super::fused::evaluate(self, columns, nan_is_null, out);
        #[cfg(not(feature = "jit"))]
        false
    }

    /// Evaluates the rows from `first_row` on into `out`, which has one byte per boolean, or eight aligned bytes per number.
    ///
    /// Returns false if a row fails or the plan has no [`Plan::slice_type`]. [`Self::evaluate`] then reports the cause.
    pub fn evaluate_slices(&mut self, columns: &[InputSlice<'_>], first_row: usize, out: &mut [u8]) -> bool {
        self.evaluate_masked_slices(columns, first_row, out, &mut [])
    }

    /// Like [`Self::evaluate_slices`]. If the plan is [masked](Plan::masked) and has a second result, that result is
    /// written to `mask`, one byte per row. Otherwise `mask` must be empty.
    #[doc(hidden)]
    pub fn evaluate_masked_slices(
        &mut self,
        columns: &[InputSlice<'_>],
        first_row: usize,
        out: &mut [u8],
        mask: &mut [u8],
    ) -> bool {
        let plan = self.plan.without_nulls();
        let (Some(ty), Some(typed), Some(Interpreted::Bits(program))) =
            (self.plan.slice_type(), plan.vectorised(), plan.interpreter())
        else {
            return false;
        };
        let sources = typed
            .inputs()
            .iter()
            .map(|input| if input.nulls { InputSlice::Repeated(0) } else { columns[input.column] });
        let mut widened: SmallVec<[_; 8]> = sources.clone().map(|_| Vec::new()).collect();
        let row_bytes = if ty == ColumnType::Boolean { 1 } else { size_of::<u64>() };
        let mut firsts = (first_row..first_row + out.len() / row_bytes).step_by(BLOCK_ROWS as usize);
        let (mut later, mut masks) = (out, mask.chunks_mut(BLOCK_ROWS as usize));
        firsts.all(|first| {
            let out = later.split_off_mut(..later.len().min(BLOCK_ROWS as usize * row_bytes)).unwrap_or_default();
            let rows = first..first + out.len() / row_bytes;
            let mut inputs = SmallVec::<[&[u64]; 8]>::new();
            for (source, bits) in sources.clone().zip(&mut widened) {
                source.widen(rows.clone(), bits);
                inputs.push(if let InputSlice::Bits(all) = source { &all[rows.clone()] } else { bits });
            }
            let mut compute = |outs: &mut [&mut [u64]]| {
                #[cfg(feature = "jit")]
                if plan.tier(rows.len()) == super::EvalTier::Jit
                    && let Some(compiled) = plan.compiled(false)
                {
                    let later_inputs = sources.clone().filter_map(|source| match source {
                        InputSlice::Bits(all) => Some(cast_slice(&all[rows.end..])),
                        _ => None,
                    });
                    compiled.prefetch(&mut self.scratch, later_inputs.chain([&*later]));
                    return compiled.run(&mut self.scratch, &inputs, outs);
                }
                let checks = if typed.can_fail() { RowChecks::Any } else { RowChecks::Proven };
                program.run(&mut self.registers, &inputs, outs, checks)
            };
            let mut fails = |outs: &mut [&mut [u64]]| {
                let Some(mask) = masks.next() else { return compute(outs) };
                self.marks.resize(rows.len(), 0);
                let failed = compute(&mut [&mut *outs[0], &mut self.marks]);
                narrow(&self.marks, mask);
                failed
            };
            if ty == ColumnType::Boolean {
                self.wide.resize(rows.len(), 0);
                let failed = fails(&mut [&mut self.wide]);
                narrow(&self.wide, out);
                return !failed;
            }
            let out: &mut [u64] = bytemuck::cast_slice_mut(out);
            if !typed.is_mixed() {
                return !fails(&mut [out]);
            }
            self.wide.resize(2 * rows.len(), 0);
            let (ints, are_ints) = self.wide.split_at_mut(rows.len());
            !fails(&mut [out, ints, are_ints]) && merge_ints(cast_slice(ints), are_ints, out)
        })
    }
}

#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
fn narrow(bits: &[u64], booleans: &mut [u8]) {
    for (boolean, bits) in booleans.iter_mut().zip(bits) {
        *boolean = u8::from(*bits != 0);
    }
}

/// Overwrites `floats` with the converted value from `ints` in each row where `are_ints` is nonzero. Returns whether
/// all those conversions are exact.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
fn merge_ints(ints: &[i64], are_ints: &[u64], floats: &mut [u64]) -> bool {
    /// Adding a small int to this float's bit pattern adds the same amount to its value.
    const MAGIC: f64 = (3_u64 << 51) as f64;
    // AVX2 cannot convert 64-bit ints to floats, so use `MAGIC`, which works for magnitudes below 2^51.
    let mut union = 0;
    for ((float, int), is_int) in floats.iter_mut().zip(ints).zip(are_ints) {
        let mask = u64::from(*is_int != 0).wrapping_neg();
        union |= int.wrapping_add(1 << 51).cast_unsigned() & mask;
        let converted = f64::from_bits(MAGIC.to_bits().wrapping_add_signed(*int)) - MAGIC;
        *float = converted.to_bits() & mask | *float & !mask;
    }
    if union >> 52 == 0 {
        return true;
    }
    let mut largest = 0;
    for ((float, int), is_int) in floats.iter_mut().zip(ints).zip(are_ints) {
        let mask = u64::from(*is_int != 0).wrapping_neg();
        largest = largest.max(int.unsigned_abs() & mask);
        *float = (*int as f64).to_bits() & mask | *float & !mask;
    }
    largest <= EXACT_INT_MAX
}
