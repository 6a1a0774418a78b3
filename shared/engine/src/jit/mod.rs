//! The JIT tier: compiles the intermediate representation to AVX2 or NEON code, for long runs.
//!
//! An operation without vector instructions, such as `sin` or an int division, is a kernel over a chunk of rows. [`plan`]
//! splits a formula at the kernels, and this module calls them, so generated code makes no calls. Each segment between
//! them passes through [`operations`], [`unroll`], [`allocation`] and the processor's encoder. Rows that do not fill a
//! loop iteration overlap others or are padded, so there is no scalar version of the code whose results could differ.
//!
//! Results are bit-identical to [`quipu_ir::apply_unary`] and `apply_binary`. Nothing is contracted or
//! reordered: each instruction becomes the same IEEE 754 operations on every machine.

mod allocation;
#[cfg(not(target_arch = "aarch64"))]
mod avx2;
mod code;
mod element;
#[cfg(target_arch = "aarch64")]
mod neon;
mod operations;
mod plan;
mod speculation;
mod stretches;
mod strided;
#[cfg(test)]
mod tests;
mod unroll;
mod vector;

pub use element::{ElementFormat, ElementKind};
pub(crate) use stretches::{Stretches, rotated, run_stretches};
pub use strided::{StridedCode, StridedScratch};

use crate::SUM_LANES;
use crate::lanes::{self, Lanes, RowChecks};
#[cfg(not(target_arch = "aarch64"))]
use avx2 as encoder;
use bytemuck::{cast_slice, cast_slice_mut};
use code::MachineCode;
#[cfg(target_arch = "aarch64")]
use neon as encoder;
use plan::{Call, CodePlan, CodeStep, Kernel, Operand};
use quipu_ir::{TypedFormula, UnaryOperation};
use quipu_kernel::prefetch::{BlockPrefetcher, LINE_BYTES};
use smallvec::SmallVec;
use std::ops::Range;
use vector::{FAILURE_VECTOR, VECTOR_ROWS};

/// The number of rows that one iteration of the narrowest compiled loop processes.
const PASS_ROWS: usize = SUM_LANES;

/// The maximum size of a formula that the JIT compiles, in work units: an operation counts as 1, and an operation with
/// a failure check as 5. The code of a longer formula would not fit in the instruction cache, so it is interpreted.
const COMPILED_WORK_MAX: usize = 2048;

/// The work units that a failure check adds to an operation, which itself counts as 1.
const CHECK_WORK: usize = 4;

/// The number of rows per chunk in a formula that calls math kernels. Each intermediate buffer then takes 8 KiB, so a
/// few of them stay in the fastest caches, while the call overhead per chunk is negligible.
const CHUNK_ROWS: usize = 1024;

/// The minimum number of rows per chunk, even for a formula that needs many buffers.
const CHUNK_ROWS_MIN: usize = 64;

/// The maximum total number of values in the intermediate buffers of one chunk. They take 1 MiB, the size of a core's
/// L2 cache.
const CHUNK_VALUES: usize = 128 * 1024;

/// A JIT-compiled formula. Its memory is freed on drop.
#[derive(Debug)]
pub(crate) struct Compiled {
    code: MachineCode,
    plan: CodePlan,
    inputs: usize,
    results: usize,
    options: CodeOptions,
    /// Rows per chunk. Unlimited if the formula has no kernels.
    chunk_rows: usize,
}

/// Whether the compiled code checks for rows that fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checks {
    /// The code detects failing rows.
    Checked,
    /// The caller has proven that no row fails: the code has no checks, and int arithmetic wraps.
    Proven,
    /// Like `Checked`, but also fails rows whose ints are too large for [`speculation`]. Requires input formats.
    Speculative,
}

/// Options that select which variant of a formula's code is generated.
#[derive(Clone, Debug)]
pub(crate) struct CodeOptions {
    pub checks: Checks,
    /// For each input, whether it is constant during a call. Such an input is passed as a one-element slice.
    pub uniform: Vec<bool>,
    /// Whether the code is for [`Compiled::sum`] instead of [`Compiled::run`]. The only result must then be a float.
    pub sums: bool,
    /// For [`StridedCode`], the formats of the inputs and results. Otherwise empty.
    pub formats: Vec<ElementFormat>,
    /// Whether speculative code supports factors and dividends of up to 64 bits, at the cost of more instructions.
    pub has_large_ints: bool,
    /// Whether the only result, which must be a slice, is written with non-temporal stores. Each call must then cover
    /// whole cache lines of it.
    pub is_uncached: bool,
}

impl From<Checks> for CodeOptions {
    fn from(checks: Checks) -> Self {
        Self {
            checks,
            uniform: Vec::new(),
            sums: false,
            formats: Vec::new(),
            has_large_ints: false,
            is_uncached: false,
        }
    }
}

impl CodeOptions {
    fn is_uniform(&self, input: usize) -> bool {
        self.uniform.get(input) == Some(&true)
    }
}

/// The reason why a formula was not compiled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JitError {
    /// Compiling would take too long.
    #[error(
        "the formula is too long for the JIT: its operations count {work} where {COMPILED_WORK_MAX} are allowed (one \
         on ints that may overflow counts {})", 1 + CHECK_WORK
    )]
    TooLong {
        /// The formula's size, in the work units of the compilation limit.
        work: usize,
    },
    /// The formula uses an iterative int function, a date function or a call. These take many steps on any tier, so
    /// they are not compiled.
    #[error("gcd, lcm, binomial and factorial are interpreted")]
    IntFunction,
    /// The JIT does not support this processor.
    #[error("the JIT needs x86-64 with AVX2, or 64-bit Arm")]
    Processor,
    /// The system refuses executable memory, as a hardened system may.
    #[error("get executable memory: {0}; allow it to this process or switch the compiler off")]
    Memory(std::io::Error),
    /// Assembly failed, for example because a loop is longer than the range of a branch instruction.
    #[error("assemble the formula: {0}")]
    Assemble(#[from] dynasmrt::DynasmError),
}

/// Per-thread buffers, reused across formulas. They grow to fit the largest formula and never shrink.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    slots: Vec<SlotBuffer>,
    frame: SlotBuffer,
    /// The argument table of [`MachineCode::call`].
    table: Vec<u64>,
    /// The rows of each input and result, padded to a whole loop iteration.
    padded: Vec<u64>,
    kernel_failed: bool,
    prefetcher: BlockPrefetcher,
}

/// A buffer for one chunk of an intermediate value. It is aligned to a cache line, so that no vector of a kernel spans
/// two lines.
#[derive(Debug, Default)]
struct SlotBuffer {
    values: Vec<u64>,
    start: usize,
}

impl SlotBuffer {
    fn new(rows: usize) -> Self {
        let values = vec![0; rows + LINE_BYTES / size_of::<u64>()];
        Self { start: values.as_ptr().addr().wrapping_neg() % LINE_BYTES / size_of::<u64>(), values }
    }

    fn rows(&self) -> &[u64] {
        &self.values[self.start..]
    }

    fn rows_mut(&mut self) -> &mut [u64] {
        &mut self.values[self.start..]
    }
}

impl Compiled {
    /// Compiles `formula` to machine code.
    ///
    /// # Errors
    /// If the formula is too long, the processor too old, or the system refuses executable memory.
    pub(crate) fn new(formula: &TypedFormula, checks: Checks) -> Result<Self, JitError> {
        Self::with_options(formula, checks.into())
    }

    /// Like [`Self::new`], but takes all code generation options.
    pub(crate) fn with_options(formula: &TypedFormula, options: CodeOptions) -> Result<Self, JitError> {
        if formula.instructions().iter().any(|instruction| instruction.operation.is_int_function()) {
            return Err(JitError::IntFunction);
        }
        let work = work(formula, options.checks);
        if work > COMPILED_WORK_MAX {
            return Err(JitError::TooLong { work });
        }
        let plan = CodePlan::new(formula, &options);
        let chunk_rows = match plan.slots {
            0 => usize::MAX - usize::MAX % PASS_ROWS,
            // Round the chunk size down to a multiple of `CHUNK_ROWS_MIN`, so that a chunk always consists of whole
            // loop iterations.
            slots => (CHUNK_VALUES / slots).clamp(CHUNK_ROWS_MIN, CHUNK_ROWS) / CHUNK_ROWS_MIN * CHUNK_ROWS_MIN,
        };
        let code = MachineCode::compile(formula, &plan, &options, code::load)?;
        let (inputs, results) = (formula.inputs().len(), formula.results().len());
        Ok(Self { code, plan, inputs, results, options, chunk_rows })
    }

    /// Evaluates the formula into `outs`, one slice per result. `inputs[i]` holds the bits of input i, for at least as
    /// many rows as each of `outs`. Booleans are 0 or 1, and every NaN in a result is
    /// [`quipu_kernel::math::canonical`]. Returns whether any row failed; the results of such rows are meaningless.
    ///
    /// # Panics
    /// If the number of inputs, results or rows does not match.
    pub(crate) fn run(&self, scratch: &mut Scratch, inputs: &[&[u64]], outs: &mut [&mut [u64]]) -> bool {
        let rows = outs.first().map_or(0, |out| out.len());
        assert!(!self.options.sums && outs.len() == self.results, "wrong number of result columns");
        assert!(outs.iter().all(|out| out.len() == rows), "the results differ in length");
        scratch.prepare(self);
        if rows >= PASS_ROWS {
            self.chunks(scratch, inputs, outs, 0..rows);
        } else if rows > 0 {
            self.padded(scratch, inputs, outs, rows);
        }
        scratch.has_failed()
    }

    /// Like [`Self::run`], but adds the result of row i to `lanes[i % SUM_LANES]`, in row order. No lane may be -0.
    pub(crate) fn sum(
        &self,
        scratch: &mut Scratch,
        inputs: &[&[u64]],
        rows: usize,
        lanes: &mut [f64; SUM_LANES],
    ) -> bool {
        assert!(self.options.sums, "this code writes columns");
        scratch.prepare(self);
        let whole = rows - rows % PASS_ROWS;
        scratch.sums().copy_from_slice(lanes);
        self.chunks(scratch, inputs, &mut [], 0..whole);
        lanes.copy_from_slice(scratch.sums());
        if whole < rows {
            // Run one iteration on zeroed sums, so that each lane holds one row's result. Add only the leftover rows.
            scratch.sums().fill(0.0);
            let first = rows.saturating_sub(PASS_ROWS);
            if whole > 0 {
                self.chunks(scratch, inputs, &mut [], first..rows);
            } else {
                self.padded(scratch, inputs, &mut [], rows);
            }
            let last_rows = &scratch.sums()[whole - first..rows - first];
            lanes.iter_mut().zip(last_rows).for_each(|(lane, value)| *lane += value);
        }
        scratch.has_failed()
    }

    /// Makes the kernels of the next [`Self::run`] prefetch `columns`.
    pub(crate) fn prefetch<'a>(&self, scratch: &mut Scratch, columns: impl Iterator<Item = &'a [u8]>) {
        let prefetches = |step: &&CodeStep| {
            matches!(step, CodeStep::Kernel(Kernel { call: Call::One(UnaryOperation::Math(_), _), .. }))
        };
        scratch.prefetcher.start(columns, self.plan.steps.iter().filter(prefetches).count());
    }

    /// Evaluates fewer rows than a loop iteration takes. They are padded with copies of the first row, so the padding
    /// fails only if that row does.
    fn padded(&self, scratch: &mut Scratch, inputs: &[&[u64]], outs: &mut [&mut [u64]], rows: usize) {
        let mut buffer = std::mem::take(&mut scratch.padded);
        buffer.resize((inputs.len() + outs.len()) * PASS_ROWS, 0);
        let mut columns = buffer.chunks_exact_mut(PASS_ROWS);
        {
            let mut padded_inputs = SmallVec::<[&[u64]; 16]>::new();
            for (input, padded) in inputs.iter().zip(&mut columns) {
                padded.fill(input[0]);
                padded[..rows].iter_mut().zip(*input).for_each(|(to, from)| *to = *from);
                padded_inputs.push(padded);
            }
            let mut padded_outs: SmallVec<[&mut [u64]; 16]> = columns.collect();
            self.chunks(scratch, &padded_inputs, &mut padded_outs, 0..PASS_ROWS);
            for (out, padded) in outs.iter_mut().zip(&padded_outs) {
                out.copy_from_slice(&padded[..rows]);
            }
        }
        scratch.padded = buffer;
    }

    /// Evaluates `rows` in chunks. The range must be empty or have at least [`PASS_ROWS`] rows. If its length is not a
    /// multiple of [`PASS_ROWS`], some rows are computed twice.
    fn chunks(&self, scratch: &mut Scratch, inputs: &[&[u64]], outs: &mut [&mut [u64]], rows: Range<usize>) {
        assert_eq!(inputs.len(), self.inputs, "wrong number of input columns");
        self.chunk_ranges(rows).for_each(|rows| self.chunk(scratch, inputs, outs, rows));
    }

    fn chunk_ranges(&self, mut rows: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        std::iter::from_fn(move || {
            let start = rows.start;
            rows.start = start.saturating_add(self.chunk_rows).min(rows.end);
            (start < rows.end).then(|| start.min(rows.start - PASS_ROWS)..rows.start)
        })
    }

    fn chunk(&self, scratch: &mut Scratch, inputs: &[&[u64]], outs: &mut [&mut [u64]], range: Range<usize>) {
        let table = &mut scratch.table;
        let input = |index: usize| {
            let values = inputs[index];
            if self.options.is_uniform(index) { Lanes::All(values[0]) } else { Lanes::Each(&values[range.clone()]) }
        };
        table.clear();
        table.extend((0..self.inputs).map(|index| match input(index) {
            Lanes::All(value) => value,
            Lanes::Each(values) => values.as_ptr().expose_provenance() as u64,
        }));
        table.extend(outs.iter_mut().map(|out| address(&mut out[range.clone()])));
        table.resize(self.inputs + self.results, 0);
        // SAFETY: each address in the table points to a slice that covers `range`, and `outs` lacks a result only if
        // the code sums it. Results are borrowed mutably, so they overlap nothing.
        #[allow(unsafe_code, reason = "machine code is called by address")]
        unsafe {
            self.steps(scratch, range.len(), &input);
        }
    }

    /// Runs the segments and kernels over one chunk. `input` gives the inputs that kernels read.
    ///
    /// # Safety
    /// `scratch.table` must have exactly the entries that [`MachineCode::call`] needs for the inputs and results.
    #[allow(unsafe_code, reason = "machine code is called by address")]
    unsafe fn steps<'a>(&self, scratch: &mut Scratch, rows: usize, input: &dyn Fn(usize) -> Lanes<'a>) {
        let Scratch { slots, frame, table, prefetcher, kernel_failed, .. } = scratch;
        table.extend(slots[..self.plan.slots].iter_mut().map(|slot| address(&mut slot.rows_mut()[..rows])));
        let mut segment = 0;
        for step in &self.plan.steps {
            match step {
                CodeStep::Segment(_) => {
                    // SAFETY: the caller guarantees valid inputs and results. Each slot has `rows` values, and is not
                    // moved or resized while the table is in use: kernels only borrow its contents.
                    unsafe { self.code.call(segment, table, 0..rows, frame.rows_mut()) };
                    segment += 1;
                }
                CodeStep::Kernel(kernel) => {
                    // Move the output buffer out of `slots`, so that the argument buffers can be borrowed while it is
                    // written. A kernel's output slot is never one of its arguments.
                    let mut values = std::mem::take(&mut slots[kernel.out]);
                    let argument = |source: Operand| match source {
                        Operand::Input(index) => input(index),
                        Operand::Slot(slot) => Lanes::Each(&slots[slot].rows()[..rows]),
                        Operand::Constant(bits) => Lanes::All(bits),
                    };
                    let out = &mut values.rows_mut()[..rows];
                    *kernel_failed |= match kernel.call {
                        Call::One(UnaryOperation::Math(function), a) if let Lanes::Each(a) = argument(a) => {
                            function.over_prefetching(cast_slice(a), cast_slice_mut(out), prefetcher);
                            false
                        }
                        Call::One(operation, a) => lanes::unary(operation, argument(a), out, RowChecks::Any),
                        Call::Two(operation, a, b) => {
                            lanes::binary(operation, argument(a), argument(b), out, RowChecks::Any)
                        }
                    };
                    slots[kernel.out] = values;
                }
            }
        }
    }
}

fn address(values: &mut [u64]) -> u64 {
    values.as_mut_ptr().expose_provenance() as u64
}

/// Returns the estimated cost of compiling a formula, in the units of [`COMPILED_WORK_MAX`].
fn work(formula: &TypedFormula, checks: Checks) -> usize {
    let instructions = formula.instructions();
    let checked = match checks {
        Checks::Checked | Checks::Speculative => {
            instructions.iter().filter(|instruction| instruction.operation.can_fail()).count()
        }
        Checks::Proven => 0,
    };
    instructions.len() + CHECK_WORK * checked
}

impl Scratch {
    /// Sizes the buffers for `compiled`, and clears the failures.
    fn prepare(&mut self, compiled: &Compiled) {
        if self.slots.len() < compiled.plan.slots {
            self.slots.resize_with(compiled.plan.slots, SlotBuffer::default);
        }
        for slot in self.slots.iter_mut().take(compiled.plan.slots) {
            if slot.rows().len() < compiled.chunk_rows {
                *slot = SlotBuffer::new(compiled.chunk_rows);
            }
        }
        if self.frame.rows().len() < compiled.code.frame_words {
            self.frame = SlotBuffer::new(compiled.code.frame_words);
        }
        self.failures().fill(0);
        self.kernel_failed = false;
    }

    #[inline(always)]
    fn sums(&mut self) -> &mut [f64; SUM_LANES] {
        bytemuck::cast_mut(self.frame.rows_mut().first_chunk_mut::<SUM_LANES>().expect("a frame begins with the sums"))
    }

    fn failures(&mut self) -> &mut [i64] {
        cast_slice_mut(&mut self.frame.rows_mut()[FAILURE_VECTOR * VECTOR_ROWS..][..VECTOR_ROWS])
    }

    fn has_failed(&mut self) -> bool {
        self.kernel_failed || self.failures().iter().any(|lane| *lane < 0)
    }
}
