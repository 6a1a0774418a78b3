//! Compiles a formula for the element types and strides of a caller's arrays, so that one loop loads, converts,
//! computes and stores.

#![allow(unsafe_code, reason = "arrays may be interleaved or written in place, which slices cannot express")]

use super::{Checks, CodeOptions, Compiled, ElementFormat, PASS_ROWS, Scratch, encoder};
use crate::lanes::Lanes;
use quipu_ir::TypedFormula;
use quipu_kernel::prefetch::LINE_BYTES;
use smallvec::SmallVec;
use std::ops::Range;
use std::slice::from_raw_parts;
use std::sync::OnceLock;

/// After the code for small ints fails, this many runs go directly to the code for large ints.
const LARGE_RUNS: u32 = 32;
/// The minimum row count for non-temporal stores. Below it, the store fence costs more time than they save.
const UNCACHED_ROWS_MIN: usize = 1024;

/// A formula that is compiled for arrays. It assumes that divisors and the ints in conversions are below 2^49,
/// and reports a failure if they are not.
#[derive(Debug)]
pub struct StridedCode {
    formula: TypedFormula,
    small: Compiled,
    /// The code for large factors and dividends, which is compiled when `small` first fails.
    large: OnceLock<Option<Compiled>>,
    /// Like `small`, with non-temporal stores.
    uncached: OnceLock<Option<Compiled>>,
}

/// The buffers of one thread for [`StridedCode::run`].
#[derive(Debug, Default)]
pub struct StridedScratch {
    buffers: Scratch,
    large_runs: u32,
}

impl StridedCode {
    /// The minimum number of rows that [`Self::run`] accepts.
    pub const ROWS_MIN: usize = PASS_ROWS;

    /// Compiles a formula of numbers and booleans. `formats` describes the inputs and then the results, and must match
    /// their types. Returns `None` if the JIT does not support the formula, a format or the processor.
    pub fn new(formula: &TypedFormula, formats: &[ElementFormat]) -> Option<Self> {
        let (inputs, results) = formats.split_at(formula.inputs().len());
        assert_eq!(results.len(), formula.results().len(), "wrong number of formats");
        let are_supported = inputs.iter().all(|own| own.is_readable()) && results.iter().all(|own| own.is_writable());
        if !(encoder::CONVERTS_ELEMENTS && are_supported) {
            return None;
        }
        let uniform = inputs.iter().map(|input| input.stride == 0).collect();
        let options = CodeOptions { uniform, formats: formats.to_vec(), ..Checks::Speculative.into() };
        let small = Compiled::with_options(formula, options).ok()?;
        Some(Self { formula: formula.clone(), small, large: OnceLock::new(), uncached: OnceLock::new() })
    }

    /// Returns whether the result may overwrite an input. The code must be infallible, since a retry needs the input.
    pub fn can_overwrite_input(&self) -> bool {
        let results = &self.small.options.formats[self.small.inputs..];
        !self.small.code.can_fail
            && matches!(results, [only] if only.is_contiguous())
            && self.small.plan.writes_results_last()
    }

    /// Evaluates at least [`Self::ROWS_MIN`] rows. Returns false if a row fails, an int is too large for this code, or
    /// a result does not fit its format. All results are then arbitrary.
    ///
    /// # Safety
    /// For each format, `arrays` must have the first of `rows` elements, which nothing else writes during the call.
    /// An input that [is a slice](ElementFormat::is_slice) must be aligned. Results must be writable, not read by
    /// anything else, and overlap nothing, except that with [`Self::can_overwrite_input`] the result may overlap
    /// contiguous inputs of its element size that do not start before it.
    pub unsafe fn run(&self, scratch: &mut StridedScratch, arrays: &[*mut u8], rows: usize) -> bool {
        // SAFETY: both variants use the caller's formats. `large` runs only if no input is overwritten.
        let mut run = |code: &Compiled| unsafe { code.run_strided(&mut scratch.buffers, arrays, rows) };
        if (scratch.large_runs == 0 || !self.small.code.can_fail) && run(&self.small) {
            return true;
        }
        let options = || CodeOptions { has_large_ints: true, ..self.small.options.clone() };
        let large = self.large.get_or_init(|| Compiled::with_options(&self.formula, options()).ok());
        scratch.large_runs = scratch.large_runs.checked_sub(1).unwrap_or(LARGE_RUNS);
        large.as_ref().is_some_and(run)
    }

    /// Like [`Self::run`], for arrays that exceed the caches. Where it can, it writes the result without loading its
    /// old contents from memory.
    ///
    /// # Safety
    /// As for [`Self::run`], but the result must overlap no input.
    pub unsafe fn run_uncached(&self, scratch: &mut StridedScratch, arrays: &[*mut u8], rows: usize) -> bool {
        const { assert!((PASS_ROWS * size_of::<u64>()).is_multiple_of(LINE_BYTES)) };
        let (small, buffers) = (&self.small, &mut scratch.buffers);
        let start = arrays[small.inputs].addr();
        let options = || CodeOptions { is_uncached: true, ..small.options.clone() };
        if matches!(small.options.formats[small.inputs..], [only] if only.is_slice())
            && start.is_multiple_of(size_of::<u64>())
            && rows >= UNCACHED_ROWS_MIN
            && small.plan.slots == 0
            && scratch.large_runs == 0
            && let Some(uncached) = self.uncached.get_or_init(|| Compiled::with_options(&self.formula, options()).ok())
        {
            let first = start.wrapping_neg() % LINE_BYTES / size_of::<u64>() + PASS_ROWS;
            let end = rows - (rows - first) % PASS_ROWS - PASS_ROWS;
            buffers.prepare(uncached);
            buffers.prepare(small);
            for (code, own) in [(small, 0..first), (uncached, first..end), (small, end..rows)] {
                // SAFETY: the caller's guarantees apply, and `first..end` covers whole lines of the result.
                unsafe { code.strided_chunks(buffers, arrays, own) };
            }
            if !buffers.has_failed() {
                return true;
            }
        }
        // SAFETY: the caller's guarantees apply.
        unsafe { self.run(scratch, arrays, rows) }
    }
}

impl Compiled {
    /// # Safety
    /// As for [`StridedCode::run`].
    unsafe fn run_strided(&self, scratch: &mut Scratch, arrays: &[*mut u8], rows: usize) -> bool {
        let formats = &self.options.formats;
        assert!(arrays.len() == formats.len() && rows >= PASS_ROWS, "the call does not fit the code");
        scratch.prepare(self);
        if rows > self.chunk_rows {
            let slices = arrays.iter().zip(formats).filter(|(_, format)| format.is_contiguous());
            let later = slices.map(|(array, format)| {
                // SAFETY: the elements are contiguous, and the slices are dropped before any array is written.
                let all = unsafe { from_raw_parts(*array, rows * format.bytes) };
                &all[self.chunk_rows * format.bytes..]
            });
            self.prefetch(scratch, later);
        }
        let (result, tail) = (self.inputs, rows % PASS_ROWS);
        let bytes = formats[result].bytes;
        let is_just_ahead = |input: &*mut u8| input.addr().wrapping_sub(arrays[result].addr()) < PASS_ROWS * bytes;
        if tail == 0 || !formats[result].is_contiguous() || !arrays[..result].iter().any(is_just_ahead) {
            // SAFETY: the caller's guarantees apply, and no row is computed again after its input is overwritten.
            unsafe { self.strided_chunks(scratch, arrays, 0..rows) };
            return !scratch.has_failed();
        }
        // The last iteration rereads inputs that the previous one overwrites, so run it first, into a buffer.
        let (mut last, first) = ([0_u64; PASS_ROWS], rows - PASS_ROWS);
        let (last, mut redirected) = (last.as_mut_ptr().cast::<u8>(), SmallVec::<[_; 16]>::from_slice(arrays));
        redirected[result] = last.wrapping_sub(first * bytes);
        // SAFETY: a result that overwrites an input is contiguous, so its last rows fit in the buffer.
        unsafe {
            self.strided_chunks(scratch, &redirected, first..rows);
            self.strided_chunks(scratch, arrays, 0..rows - tail);
            arrays[result].add(first * bytes).copy_from_nonoverlapping(last, PASS_ROWS * bytes);
        }
        !scratch.has_failed()
    }

    /// # Safety
    /// The requirements of [`StridedCode::run`] must hold for the elements in `rows`.
    unsafe fn strided_chunks(&self, scratch: &mut Scratch, arrays: &[*mut u8], rows: Range<usize>) {
        let formats = &self.options.formats;
        for rows in self.chunk_ranges(rows) {
            let start = |index: usize| arrays[index].wrapping_offset(rows.start.cast_signed() * formats[index].stride);
            // SAFETY: the caller guarantees that each array has at least one element.
            let value =
                |index: usize| formats[index].widen(unsafe { from_raw_parts(arrays[index], formats[index].bytes) });
            scratch.table.clear();
            scratch.table.extend((0..arrays.len()).map(|index| match formats[index].stride {
                0 => value(index),
                _ => start(index).expose_provenance() as u64,
            }));
            let input = |index: usize| match formats[index].stride {
                0 => Lanes::All(value(index)),
                // SAFETY: the plan passes to a kernel only those inputs that are slices, and these are aligned. No
                // result is written while a kernel runs.
                _ => Lanes::Each(unsafe { from_raw_parts(start(index).cast(), rows.len()) }),
            };
            // SAFETY: for each array, the table holds its uniform value or the address of the chunk's first row.
            unsafe { self.steps(scratch, rows.len(), &input) };
        }
    }
}
