//! Runs loops across rows: each step advances all unfinished rows of a chunk, compiled or interpreted.
//!
//! The unfinished rows occupy the first lanes of a loop's columns. When a row ends or fails, the last unfinished row
//! moves into its lane, so no step computes finished rows. Lanes are independent, so their order changes no result.

use super::calls::{CHUNK_ROWS, CallContext};
use super::elements;
use super::interpreter::{RegisterProgram, Registers};
#[cfg(feature = "jit")]
use super::jit::{Checks, Compiled, Scratch};
use super::lanes::{Lanes, RowChecks};
use multiversion::multiversion;
use quipu_ir::{
    ElementSource, ExpensiveFunction, LoopKind, LoopOperand, LoopStage, RootSearch, STEP_COLUMNS, TypedFormula,
    TypedLoop, quadrature_point,
};
use quipu_spec::evaluation::TierChoice;
#[cfg(feature = "jit")]
use std::sync::OnceLock;
#[cfg(feature = "jit")]
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of columns in all loops of a formula, at 8 KiB each. A formula with more runs on evalexpr.
const COLUMNS_MAX: usize = 512;
/// Steps between two checks for cancellation or a passed deadline.
const STEPS_UNCHECKED: u32 = 64;
/// A stage is JIT-compiled once the process has interpreted it for this many lanes, summed over all steps.
#[cfg(feature = "jit")]
const JIT_LANES_MIN: u64 = 500_000;
/// Compiled code is fastest for multiples of this many lanes, and flags are tested in groups of this size.
const GROUP_LANES: usize = 16;

/// The loops and indexed values of a formula, ready to run. Shared by threads.
#[derive(Debug)]
pub(super) struct LoopProgram {
    /// Each loop, with one program for each of its `LoopStage::Formula` stages.
    loops: Vec<(TypedLoop, Vec<StageProgram>)>,
    elements: Vec<ElementSource>,
}

#[derive(Debug)]
struct StageProgram {
    /// The column of each input.
    inputs: Vec<usize>,
    can_fail: bool,
    interpreter: RegisterProgram,
    #[cfg(feature = "jit")]
    interpreted_lanes: AtomicU64,
    #[cfg(feature = "jit")]
    compiled: OnceLock<Option<Compiled>>,
}

/// The buffers of a formula's loops, for one thread.
#[derive(Debug, Default)]
pub(super) struct LoopBuffers {
    #[cfg_attr(not(feature = "jit"), allow(dead_code))]
    pub(super) choice: TierChoice,
    frames: Vec<Frame>,
    registers: Option<Box<Registers>>,
    #[cfg(feature = "jit")]
    scratch: Scratch,
    /// Counts the steps of all loops, to pace the checks for cancellation.
    steps: u32,
}

/// A column's values, aligned to the widest vector.
#[derive(Debug)]
#[repr(align(64))]
struct LaneValues([u64; CHUNK_ROWS]);

/// Columns are boxed so that a step can exchange the state and the next state without copying them.
type LoopColumn = Box<LaneValues>;

/// The state of one running loop.
#[derive(Debug, Default)]
struct Frame {
    columns: Vec<LoopColumn>,
    /// For each occupied lane, the index of its row in the caller's columns.
    rows: Vec<usize>,
    /// For each lane, nonzero if it has failed in this step.
    failed: Vec<u64>,
    /// The final value of each state variable, indexed by variable and then by the caller's row.
    finals: Vec<Vec<u64>>,
}

/// The operands and results of a call.
pub(super) struct CallRows<'a> {
    pub(super) arguments: &'a [Lanes<'a>],
    /// For each row, nonzero if the row takes the branch that contains the call.
    pub(super) taken: Lanes<'a>,
    pub(super) out: &'a mut [u64],
    /// For each row, nonzero if it has failed. The call skips such rows, and marks those in which it fails.
    pub(super) marks: &'a mut [u64],
}

impl LoopProgram {
    /// Returns `None` if the loops need too many columns or registers.
    pub(super) fn new(formula: &TypedFormula) -> Option<Self> {
        if formula.loops().iter().map(|own| own.results.end + own.states).sum::<usize>() > COLUMNS_MAX {
            return None;
        }
        let mut loops = Vec::new();
        for own in formula.loops() {
            let programs = own.stages.iter().filter_map(|stage| match stage {
                LoopStage::Formula(formula) => Some(StageProgram::new(formula)),
                LoopStage::Call(..) => None,
            });
            loops.push((own.clone(), programs.collect::<Option<_>>()?));
        }
        Some(Self { loops, elements: formula.elements().to_vec() })
    }

    /// Runs `function`, which may also be a loop or an element access. Returns whether a row failed.
    pub(super) fn call(
        &self,
        function: ExpensiveFunction,
        call: CallRows<'_>,
        context: &CallContext,
        buffers: &mut LoopBuffers,
    ) -> bool {
        match function {
            ExpensiveFunction::Loop(index) => self.run(index.into(), call, context, buffers),
            ExpensiveFunction::LoopState(index, state) => {
                call.out.copy_from_slice(&buffers.frames[usize::from(index)].finals[usize::from(state)]);
                false
            }
            ExpensiveFunction::Element(index) => {
                elements::read(&self.elements[usize::from(index)], call.arguments, call.taken, call.out, call.marks)
            }
            ExpensiveFunction::Defer => {
                call.taken.write(call.out);
                call.marks.iter_mut().zip(call.out).fold(0, |any, (mark, taken)| {
                    *mark |= *taken;
                    any | *taken
                }) != 0
            }
            _ => context.call(function, call.arguments, call.taken, call.out, call.marks),
        }
    }

    fn run(&self, index: usize, mut call: CallRows<'_>, context: &CallContext, buffers: &mut LoopBuffers) -> bool {
        let own = &self.loops[index].0;
        buffers.frames.resize_with(self.loops.len(), Frame::default);
        let mut frame = std::mem::take(&mut buffers.frames[index]);
        frame.columns.resize_with(own.results.end, || Box::new(LaneValues([0; CHUNK_ROWS])));
        frame.failed.resize(CHUNK_ROWS, 0);
        frame.finals.resize_with(if own.kind == LoopKind::Solve { 1 } else { own.states }, Vec::new);
        frame.finals.iter_mut().for_each(|values| values.resize(call.out.len(), 0));
        let mut any = false;
        for first in (0..call.out.len()).step_by(CHUNK_ROWS) {
            frame.load(&call, first);
            any |= self.run_chunk(index, &mut frame, &mut call, context, buffers);
        }
        buffers.frames[index] = frame;
        any
    }

    /// Runs the loop until every row in `frame` has finished. Returns whether any row failed.
    fn run_chunk(
        &self,
        index: usize,
        frame: &mut Frame,
        call: &mut CallRows<'_>,
        context: &CallContext,
        buffers: &mut LoopBuffers,
    ) -> bool {
        let own = &self.loops[index].0;
        let mut any = false;
        for step in 0..own.steps {
            if frame.rows.is_empty() {
                break;
            }
            if buffers.steps == 0 && context.control.as_ref().is_some_and(|control| control.check().is_err()) {
                frame.rows.iter().for_each(|row| call.marks[*row] = 1);
                return true;
            }
            buffers.steps = (buffers.steps + 1) % STEPS_UNCHECKED;
            frame.begin_step(own, step);
            let mut has_failed = self.run_stages(index, frame, context, buffers);
            has_failed |= frame.advance(own, step);
            any |= has_failed;
            frame.release_lanes(own, step, has_failed, call);
        }
        for (lane, row) in frame.rows.iter().enumerate() {
            call.out[*row] = own.steps;
            for (values, column) in frame.finals.iter_mut().zip(&frame.columns[STEP_COLUMNS..]) {
                values[*row] = column.0[lane];
            }
        }
        any
    }

    /// Runs the stages of one step. Returns whether a lane failed.
    fn run_stages(&self, index: usize, frame: &mut Frame, context: &CallContext, buffers: &mut LoopBuffers) -> bool {
        let (own, programs) = &self.loops[index];
        let (lanes, mut programs, mut any) = (frame.rows.len(), programs.iter(), false);
        let mut first = STEP_COLUMNS + own.arguments;
        for stage in &own.stages {
            let (read, written) = frame.columns.split_at_mut(first);
            let (written, marks) = (&mut written[..stage.width()], &mut frame.failed[..lanes]);
            first += written.len();
            any |= match stage {
                LoopStage::Formula(formula) => {
                    programs.next().is_some_and(|program| program.run(formula, read, written, marks, buffers))
                }
                LoopStage::Call(function, arguments, taken) => {
                    let operand = |operand: &LoopOperand| match *operand {
                        LoopOperand::Column(column) => Lanes::Each(&read[column].0[..lanes]),
                        LoopOperand::Constant(bits) => Lanes::All(bits),
                    };
                    let (arguments, taken) = (&Vec::from_iter(arguments.iter().map(operand)), operand(taken));
                    self.call(
                        *function,
                        CallRows { arguments, taken, out: &mut written[0].0[..lanes], marks },
                        context,
                        buffers,
                    )
                }
            };
        }
        any
    }
}

impl Frame {
    /// Assigns a lane to each row that enters the loop, and loads its arguments. The chunk starts at row `first`.
    fn load(&mut self, call: &CallRows<'_>, first: usize) {
        let rows = first..call.out.len().min(first + CHUNK_ROWS);
        self.rows.clear();
        self.rows.extend(rows.filter(|row| call.marks[*row] == 0 && call.taken.at(*row) != 0));
        for (column, argument) in self.columns[STEP_COLUMNS..].iter_mut().zip(call.arguments) {
            match *argument {
                Lanes::All(bits) => column.0[..self.rows.len()].fill(bits),
                Lanes::Each(values) => column.0.iter_mut().zip(&self.rows).for_each(|(lane, row)| *lane = values[*row]),
            }
        }
    }

    fn begin_step(&mut self, own: &TypedLoop, step: u64) {
        let lanes = self.rows.len();
        if own.kind == LoopKind::Integrate {
            let (node, weight) = quadrature_point(step, own.steps);
            self.columns[0].0[..lanes].fill(node.to_bits());
            self.columns[1].0[..lanes].fill(weight.to_bits());
        } else if own.reads_step {
            self.columns[0].0[..lanes].fill(step);
        }
    }

    /// Advances the state variables to their next values. If the loop can end early, the last column is then nonzero
    /// for the lanes that continue. Returns whether a lane failed.
    fn advance(&mut self, own: &TypedLoop, step: u64) -> bool {
        let (before, results) = self.columns.split_at_mut(own.results.start);
        match (own.kind, &mut before[STEP_COLUMNS..][..own.states]) {
            (LoopKind::Solve, [x, a, fa, b, fb]) => {
                advance_searches(step, x, a, fa, b, fb, &mut results[0], &mut self.failed[..self.rows.len()])
            }
            (_, state) => {
                state.swap_with_slice(&mut results[..own.states]);
                false
            }
        }
    }

    /// Frees the lanes that ended or failed in this step, and stores their rows' results and failure marks.
    fn release_lanes(&mut self, own: &TypedLoop, step: u64, has_failed: bool, call: &mut CallRows<'_>) {
        let has_flag = own.results.len() != own.states;
        if !(has_flag || has_failed) {
            return;
        }
        // A `for` loop's final state is the one before this step, which `advance` has swapped into the result columns.
        let finals = if own.kind == LoopKind::Solve { STEP_COLUMNS } else { own.results.start };
        let (flag, mut end) = (own.results.end - 1, self.rows.len());
        // Scan backwards, so that `swap_remove` always fills a freed lane with a row that is still running.
        loop {
            let flags = &self.columns[flag].0[..end];
            let (first, mut ended) = if has_failed {
                let has_ended = |lane: &usize| self.failed[*lane] != 0 || (has_flag && flags[*lane] == 0);
                (0..end).rfind(has_ended).map_or((0, 0), |lane| (lane, 1))
            } else {
                last_zeros(flags)
            };
            if ended == 0 {
                return;
            }
            while let Some(bit) = ended.checked_ilog2() {
                ended ^= 1 << bit;
                let lane = first + bit as usize;
                let row = self.rows.swap_remove(lane);
                (call.out[row], call.marks[row]) = (step, std::mem::take(&mut self.failed[lane]));
                for (values, column) in self.finals.iter_mut().zip(&self.columns[finals..]) {
                    values[row] = column.0[lane];
                }
                for column in &mut self.columns[STEP_COLUMNS..][..own.arguments] {
                    column.0[lane] = column.0[self.rows.len()];
                }
            }
            end = first;
        }
    }
}

/// Returns the first lane of the last group that has a zero flag, and a bit mask of its zeros; `(0, 0)` if none has.
#[multiversion(targets("x86_64+avx2"))]
fn last_zeros(flags: &[u64]) -> (usize, u64) {
    let zeros = |group: &[u64]| group.iter().rev().fold(0, |bits, flag| bits << 1 | (flag ^ 1));
    let (groups, rest) = flags.as_chunks::<GROUP_LANES>();
    if zeros(rest) != 0 {
        return (flags.len() - rest.len(), zeros(rest));
    }
    for (index, group) in groups.iter().enumerate().rev() {
        // Compare whole words, because testing a single bit would compile to vector shuffles.
        if group.iter().fold(0, |any, flag| any | (flag ^ 1)) != 0 {
            return (index * GROUP_LANES, zeros(group));
        }
    }
    (0, 0)
}

/// Advances each lane's [`RootSearch`] by one step. `values` holds the function's values on entry, and on return is
/// nonzero for the lanes that continue. Returns whether a lane failed.
#[multiversion(targets("x86_64+avx2"))]
#[allow(clippy::too_many_arguments, reason = "the loop vectorises only if each column is a parameter")]
fn advance_searches(
    step: u64,
    x: &mut LaneValues,
    a: &mut LaneValues,
    fa: &mut LaneValues,
    b: &mut LaneValues,
    fb: &mut LaneValues,
    values: &mut LaneValues,
    failed: &mut [u64],
) -> bool {
    let mut any = 0;
    for (lane, failed) in (0..CHUNK_ROWS).zip(failed) {
        let at = |column: &LaneValues| f64::from_bits(column.0[lane]);
        let (mut search, fx) = (RootSearch { x: at(x), a: at(a), fa: at(fa), b: at(b), fb: at(fb) }, at(values));
        *failed |= u64::from(search.fails(step, fx));
        any |= *failed;
        values.0[lane] = search.advance(step, fx).into();
        (x.0[lane], a.0[lane], fa.0[lane]) = (search.x.to_bits(), search.a.to_bits(), search.fa.to_bits());
        (b.0[lane], fb.0[lane]) = (search.b.to_bits(), search.fb.to_bits());
    }
    any != 0
}

fn first_lanes(columns: &mut [LoopColumn], lanes: usize) -> Vec<&mut [u64]> {
    columns.iter_mut().map(|column| &mut column.0[..lanes]).collect()
}

impl StageProgram {
    fn new(formula: &TypedFormula) -> Option<Self> {
        Some(Self {
            inputs: formula.inputs().iter().map(|input| input.column).collect(),
            can_fail: formula.can_fail(),
            interpreter: RegisterProgram::new(formula)?,
            #[cfg(feature = "jit")]
            interpreted_lanes: AtomicU64::new(0),
            #[cfg(feature = "jit")]
            compiled: OnceLock::new(),
        })
    }

    /// Computes the first `marks.len()` lanes, and marks each lane that fails. Returns whether any lane failed.
    #[cfg_attr(not(feature = "jit"), expect(unused_variables, reason = "only the JIT needs the formula"))]
    fn run(
        &self,
        formula: &TypedFormula,
        read: &[LoopColumn],
        written: &mut [LoopColumn],
        marks: &mut [u64],
        buffers: &mut LoopBuffers,
    ) -> bool {
        let (lanes, inputs) = (marks.len(), Vec::from_iter(self.inputs.iter().map(|column| &read[*column].0[..])));
        #[cfg(feature = "jit")]
        if let Some(compiled) = self.compiled(formula, buffers.choice, lanes) {
            // Pad the lane count only if the stage cannot fail, because stale values in free lanes could fail it.
            let padded = if self.can_fail { lanes } else { lanes.next_multiple_of(GROUP_LANES) };
            if !compiled.run(&mut buffers.scratch, &inputs, &mut first_lanes(written, padded)) {
                return false;
            }
        }
        let (registers, outs) = (buffers.registers.get_or_insert_default(), &mut first_lanes(written, lanes));
        let checks = if self.can_fail { RowChecks::Any } else { RowChecks::Proven };
        self.interpreter.run(registers, &inputs, outs, checks)
            && self.interpreter.run(registers, &inputs, outs, RowChecks::Mark(marks))
    }

    #[cfg(feature = "jit")]
    fn compiled(&self, formula: &TypedFormula, choice: TierChoice, lanes: usize) -> Option<&Compiled> {
        let is_due = || self.interpreted_lanes.fetch_add(lanes as u64, Ordering::Relaxed) >= JIT_LANES_MIN;
        if self.compiled.get().is_none() && !(choice == TierChoice::Jit || (choice == TierChoice::Auto && is_due())) {
            return None;
        }
        self.compiled.get_or_init(|| Compiled::new(formula, Checks::Checked).ok()).as_ref()
    }
}
