//! Compiles the segments of a formula to machine code, and calls that code. The code's memory is first writable and
//! then executable, never both at once.

use super::operations::VectorNode;
use super::plan::{CodePlan, CodeStep};
use super::vector::{FAILURE_VECTOR, VECTOR_ROWS};
use super::{CodeOptions, JitError, PASS_ROWS, encoder, operations, unroll};
use dynasmrt::cache_control::{prepare_for_execution, synchronize_icache};
use dynasmrt::mmap::{ExecutableBuffer, MutableBuffer};
use quipu_ir::TypedFormula;
use quipu_kernel::prefetch::LINE_BYTES;
use std::io;
use std::ops::Range;

#[derive(Debug)]
pub(super) struct MachineCode {
    memory: ExecutableBuffer,
    /// The offset of each segment's function in `memory`.
    entries: Vec<usize>,
    constants: Vec<u64>,
    /// The size of the frame that the code needs.
    pub frame_words: usize,
    /// Whether a segment can fail a row.
    pub can_fail: bool,
}

/// A compiled segment. It takes the argument table, the bytes to process per column, the frame, the constants and the
/// byte offset of the first row.
type Entry = unsafe extern "C" fn(*const u64, usize, *mut u64, *const u64, usize);

/// Copies machine code into executable memory.
pub(super) fn load(bytes: &[u8]) -> io::Result<ExecutableBuffer> {
    let mut memory = MutableBuffer::new(bytes.len())?;
    memory.set_len(bytes.len());
    memory.copy_from_slice(bytes);
    let memory = memory.make_exec()?;
    synchronize_icache(&memory);
    Ok(memory)
}

impl MachineCode {
    pub(super) fn compile(
        formula: &TypedFormula,
        plan: &CodePlan,
        options: &CodeOptions,
        load: fn(&[u8]) -> io::Result<ExecutableBuffer>,
    ) -> Result<Self, JitError> {
        if !encoder::is_supported() {
            return Err(JitError::Processor);
        }
        let (mut bytes, mut entries, mut constants) = (Vec::new(), Vec::new(), Vec::new());
        let (mut frame_vectors, mut can_fail) = (FAILURE_VECTOR + 1, false);
        for step in &plan.steps {
            let CodeStep::Segment(segment) = step else { continue };
            let nodes = operations::translate(formula, (plan, segment), options, &mut constants);
            can_fail |= nodes.iter().any(|node| matches!(node, VectorNode::Fail(_)));
            let loops = unroll::vector_loops(&nodes);
            frame_vectors = loops.iter().fold(frame_vectors, |most, own| most.max(own.frame_vectors));
            bytes.resize(bytes.len().next_multiple_of(LINE_BYTES), 0);
            entries.push(bytes.len());
            bytes.extend(encoder::encode(&loops, options.is_uncached)?);
        }
        let memory = load(&bytes).map_err(JitError::Memory)?;
        Ok(Self { memory, entries, constants, frame_words: frame_vectors * VECTOR_ROWS, can_fail })
    }

    /// Runs a segment over `rows`. If the row count is not a multiple of [`PASS_ROWS`], the last iteration overlaps the
    /// one before it.
    ///
    /// # Safety
    /// `table` must have an entry for each input, result and slot of this code's formula and plan, in that order. The
    /// entry of a uniform input is its value, and that of a summed result is ignored. Each other entry must be the
    /// address of a column whose `rows` exist, and are not written by anything else during the call. Results and slots
    /// must be writable and overlap nothing, except as [`super::StridedCode::run`] allows.
    #[allow(unsafe_code, reason = "machine code is called by address")]
    #[inline(always)]
    pub(super) unsafe fn call(&self, segment: usize, table: &[u64], rows: Range<usize>, frame: &mut [u64]) {
        assert!(rows.len() >= PASS_ROWS, "too few rows for one iteration");
        let (code, frame) = (&self.memory[self.entries[segment]..], &mut frame[..self.frame_words]);
        let [bytes, offset] = [rows.len(), rows.start].map(|rows| rows * size_of::<u64>());
        prepare_for_execution(code);
        // SAFETY: the encoder has written a function with the signature of `Entry` at this offset. It accesses only the
        // frame, the constants and the columns. The caller guarantees that the columns are valid.
        unsafe {
            let entry = std::mem::transmute::<*const u8, Entry>(code.as_ptr());
            entry(table.as_ptr(), bytes, frame.as_mut_ptr(), self.constants.as_ptr(), offset);
        }
    }
}
