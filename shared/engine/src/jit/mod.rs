//! The JIT tier: compiles the intermediate representation with Cranelift, for long runs.
//!
//! The code handles two rows per 128-bit vector, and several vectors per loop iteration. An operation without a vector
//! instruction, such as integer multiplication, runs on each lane in turn. Rows that do not fill an iteration run in
//! padded buffers, so there is no scalar version of the code whose results could differ. Functions that IEEE 754 does
//! not define exactly are block kernels of [`quipu_kernel::math`]. The code is split at their calls ([`plan`]) and this
//! module calls them, so generated code makes no calls.
//!
//! Results are bit-identical to [`quipu_formula::typed::apply_unary`] and `apply_binary`. Nothing is contracted or
//! reordered: each instruction becomes the same IEEE 754 operations on every machine.

mod code;
mod emit;
mod lanes;
mod operations;
mod plan;
#[cfg(test)]
mod tests;

use code::MachineCode;
use plan::{Call, CodePlan, CodeStep, Kernel, Operand};
use quipu_formula::typed::TypedFormula;
use quipu_kernel::math::Argument;
use quipu_kernel::prefetch::{BlockPrefetcher, LINE_BYTES};
use std::ops::Range;

/// The maximum size of a formula that the JIT compiles, in work units: an operation counts as 1, and an operation with
/// a failure check as 5. Compiling takes 4 us per operation in short formulas. The time grows superlinearly, especially
/// for checked int operations, and is about 30 to 60 ms at this limit. Longer formulas run on the interpreter.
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
    /// Rows per iteration of the compiled loops.
    pass_rows: usize,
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
    #[error("the JIT does not support this processor: {0}")]
    Processor(String),
    /// The system refuses executable memory, as a hardened system may.
    #[error("get executable memory: {0}; allow it to this process or switch the compiler off")]
    Memory(String),
    /// A bug in the compiler.
    #[error("compile the formula: {0}")]
    Compile(String),
}

/// Per-thread buffers, reused across formulas. They grow to fit the largest formula and never shrink.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    slots: Vec<SlotBuffer>,
    /// The address table of columns, results and slots that is passed to the compiled code.
    table: Vec<usize>,
    /// The last rows of each column, padded to a whole loop iteration.
    padded: Vec<u64>,
    padded_out: Vec<u64>,
    prefetcher: BlockPrefetcher,
}

/// A buffer for one chunk of an intermediate value. It is aligned to a cache line, so that no vector of a kernel spans
/// two lines.
#[derive(Debug, Default)]
struct SlotBuffer {
    values: Vec<f64>,
    start: usize,
}

impl SlotBuffer {
    fn new(rows: usize) -> Self {
        let values = vec![0.0; rows + LINE_BYTES / size_of::<f64>()];
        Self { start: values.as_ptr().addr().wrapping_neg() % LINE_BYTES / size_of::<f64>(), values }
    }

    fn rows(&self) -> &[f64] {
        &self.values[self.start..]
    }

    fn rows_mut(&mut self) -> &mut [f64] {
        &mut self.values[self.start..]
    }
}

impl Compiled {
    /// Compiles `formula` to machine code.
    ///
    /// # Errors
    /// If the formula is too long, the processor too old, or the system refuses executable memory.
    pub(crate) fn new(formula: &TypedFormula, checks: Checks) -> Result<Self, JitError> {
        if formula.instructions().iter().any(|instruction| instruction.operation.is_int_function()) {
            return Err(JitError::IntFunction);
        }
        let work = work(formula, checks);
        if work > COMPILED_WORK_MAX {
            return Err(JitError::TooLong { work });
        }
        let plan = CodePlan::new(formula).ok_or_else(|| JitError::Compile("a value has no place".into()))?;
        let pass_rows = emit::pass_rows(formula);
        let chunk_rows = match plan.slots {
            0 => usize::MAX - usize::MAX % pass_rows,
            // Round the chunk size down to a multiple of `CHUNK_ROWS_MIN`, so that a chunk always consists of whole
            // loop iterations.
            slots => (CHUNK_VALUES / slots).clamp(CHUNK_ROWS_MIN, CHUNK_ROWS) / CHUNK_ROWS_MIN * CHUNK_ROWS_MIN,
        };
        let code = MachineCode::compile(formula, &plan, checks)?;
        let (inputs, results) = (formula.inputs().len(), formula.results().len());
        Ok(Self { code, plan, inputs, results, pass_rows, chunk_rows })
    }

    /// Evaluates the formula into `outs`, one slice per result. `inputs[i]` holds the bits of input i, for at least as
    /// many rows as each of `outs`. Booleans are 0 or 1, and every NaN in a result is
    /// [`quipu_kernel::math::canonical`]. Returns whether any row failed; the results of such rows are meaningless.
    ///
    /// # Panics
    /// If the number of inputs, results or rows does not match.
    pub(crate) fn run(&self, scratch: &mut Scratch, inputs: &[&[u64]], outs: &mut [&mut [u64]]) -> bool {
        let rows = outs.first().map_or(0, |out| out.len());
        assert!(inputs.len() == self.inputs && outs.len() == self.results, "wrong number of input or result columns");
        assert!(inputs.iter().all(|input| input.len() >= rows), "an input is shorter than the results");
        assert!(outs.iter().all(|out| out.len() == rows), "the results differ in length");
        scratch.reserve(self);
        let whole = rows - rows % self.pass_rows;
        let mut failed = false;
        let mut first = 0;
        while first < whole {
            let last = first.saturating_add(self.chunk_rows).min(whole);
            failed |= self.chunk(scratch, |index| &inputs[index][first..last], outs, first..last);
            first = last;
        }
        if whole < rows {
            failed |= self.tail(scratch, inputs, outs, whole..rows);
        }
        failed
    }

    /// Makes the kernels of the next [`Self::run`] prefetch `columns`.
    pub(crate) fn prefetch<'a>(&self, scratch: &mut Scratch, columns: impl Iterator<Item = &'a [u8]>) {
        let prefetches = |step: &&CodeStep| matches!(step, CodeStep::Kernel(Kernel { call: Call::One(..), .. }));
        scratch.prefetcher.start(columns, self.plan.steps.iter().filter(prefetches).count());
    }

    /// Evaluates the remaining rows that do not fill a whole loop iteration. They are padded with copies of the last
    /// row, so the padding fails only if that row does.
    fn tail(&self, scratch: &mut Scratch, inputs: &[&[u64]], outs: &mut [&mut [u64]], rows: Range<usize>) -> bool {
        let mut padded = std::mem::take(&mut scratch.padded);
        let mut padded_out = std::mem::take(&mut scratch.padded_out);
        for (input, padded) in inputs.iter().zip(padded.chunks_exact_mut(self.pass_rows)) {
            let (own, rest) = padded.split_at_mut(rows.len());
            own.copy_from_slice(&input[rows.clone()]);
            rest.fill(input[rows.end - 1]);
        }
        let column = |index: usize| &padded[index * self.pass_rows..(index + 1) * self.pass_rows];
        let mut padded_outs: Vec<&mut [u64]> = padded_out.chunks_exact_mut(self.pass_rows).take(outs.len()).collect();
        let failed = self.chunk(scratch, column, &mut padded_outs, 0..self.pass_rows);
        for (out, padded) in outs.iter_mut().zip(&padded_outs) {
            out[rows.clone()].copy_from_slice(&padded[..rows.len()]);
        }
        scratch.padded = padded;
        scratch.padded_out = padded_out;
        failed
    }

    /// Evaluates one chunk, which must consist of whole loop iterations, and writes the results to `range` in each of
    /// `outs`. `column(i)` must return exactly the chunk's rows of input i.
    fn chunk<'a>(
        &self,
        scratch: &mut Scratch,
        column: impl Fn(usize) -> &'a [u64],
        outs: &mut [&mut [u64]],
        range: Range<usize>,
    ) -> bool {
        let rows = range.len();
        let Scratch { slots, table, prefetcher, .. } = scratch;
        table.clear();
        table.extend((0..self.inputs).map(|index| column(index).as_ptr().expose_provenance()));
        table.extend(outs.iter_mut().map(|out| out[range.clone()].as_mut_ptr().expose_provenance()));
        table.extend(
            slots.iter_mut().take(self.plan.slots).map(|slot| slot.rows_mut().as_mut_ptr().expose_provenance()),
        );
        let mut failed = false;
        let mut segment = 0;
        for step in &self.plan.steps {
            match step {
                CodeStep::Segment(_) => {
                    // SAFETY: the table holds the addresses of every input, result and slot of the plan, in the order
                    // of `emit::AddressTable`. Each address points to at least `rows` values. `rows` is a positive
                    // multiple of `pass_rows`, because `range` is a non-empty chunk of whole loop iterations, and
                    // `reserve` sized the slots to `chunk_rows`. Results and slots are writable, and do not overlap.
                    // The slots are not moved or resized while the table is in use: the kernels below only borrow their
                    // contents.
                    #[allow(unsafe_code, reason = "machine code is called by address")]
                    let failed_here = unsafe { self.code.call(segment, table, rows) };
                    failed |= failed_here;
                    segment += 1;
                }
                CodeStep::Kernel(kernel) => {
                    // Move the output buffer out of `slots`, so that the argument buffers can be borrowed while it is
                    // written. A kernel's output slot is never one of its arguments.
                    let mut values = std::mem::take(&mut slots[kernel.out]);
                    let each = |source: Operand| match source {
                        Operand::Input(index) => Argument::Each(bytemuck::cast_slice(column(index))),
                        Operand::Slot(slot) => Argument::Each(&slots[slot].rows()[..rows]),
                        Operand::Constant(value) => Argument::All(value),
                    };
                    let out = &mut values.rows_mut()[..rows];
                    match kernel.call {
                        Call::One(function, a) => match each(a) {
                            Argument::Each(a) => function.over_prefetching(a, out, prefetcher),
                            Argument::All(a) => out.fill(function.apply(a)),
                        },
                        Call::Two(function, a, b) => function.over(each(a), each(b), out),
                    }
                    slots[kernel.out] = values;
                }
            }
        }
        failed
    }
}

/// Returns the estimated cost of compiling a formula, in the units of [`COMPILED_WORK_MAX`].
fn work(formula: &TypedFormula, checks: Checks) -> usize {
    let instructions = formula.instructions();
    let checked = match checks {
        Checks::Checked => instructions.iter().filter(|instruction| instruction.operation.can_fail()).count(),
        Checks::Proven => 0,
    };
    instructions.len() + CHECK_WORK * checked
}

impl Scratch {
    fn reserve(&mut self, compiled: &Compiled) {
        if self.slots.len() < compiled.plan.slots {
            self.slots.resize_with(compiled.plan.slots, SlotBuffer::default);
        }
        for slot in self.slots.iter_mut().take(compiled.plan.slots) {
            if slot.rows().len() < compiled.chunk_rows {
                *slot = SlotBuffer::new(compiled.chunk_rows);
            }
        }
        let padded = compiled.inputs * compiled.pass_rows;
        if self.padded.len() < padded {
            self.padded.resize(padded, 0);
        }
        let padded_out = compiled.results * compiled.pass_rows;
        if self.padded_out.len() < padded_out {
            self.padded_out.resize(padded_out, 0);
        }
    }
}
