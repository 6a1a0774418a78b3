//! Splits the intermediate representation into compiled segments, which are separated by calls of kernels.
//!
//! A kernel processes a whole chunk, so it cannot run inside the compiled loop. Steps are ordered by level: kernels of
//! level 1 depend only on segment 0, kernels of level 2 depend on kernels of level 1, and so on. A value that a later
//! step reads is stored in a slot, which is a buffer for one chunk. Operations are scheduled as late as possible, so
//! that fewer values are stored.

use super::{Checks, CodeOptions};
use quipu_ir::{BinaryOperation, Operation, Register, TypedFormula, UnaryOperation};
use quipu_kernel::math::Function2;

/// The exponents whose powers are defined by a single IEEE 754 operation.
pub(super) const PLAIN_EXPONENTS: [f64; 3] = [2.0, 0.5, -1.0];

/// The steps that compute a formula over a chunk.
#[derive(Debug, Default, PartialEq)]
pub(super) struct CodePlan {
    pub steps: Vec<CodeStep>,
    /// For each register, the slot that stores it, if any.
    pub slot_of: Vec<Option<usize>>,
    /// The peak number of live slots.
    pub slots: usize,
}

#[derive(Debug, PartialEq)]
pub(super) enum CodeStep {
    Segment(Segment),
    Kernel(Kernel),
}

/// The registers that one compiled function computes.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Segment {
    pub computed: Vec<Register>,
    /// Indexes of the formula's results that this segment writes.
    pub results: Vec<usize>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Kernel {
    pub call: Call,
    pub out: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Call {
    One(UnaryOperation, Operand),
    Two(BinaryOperation, Operand, Operand),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Operand {
    Input(usize),
    Slot(usize),
    /// One value for all rows.
    Constant(u64),
}

impl CodePlan {
    /// Plans the steps of `formula`.
    pub(super) fn new(formula: &TypedFormula, options: &CodeOptions) -> Self {
        let kernels: Vec<bool> =
            registers(formula).map(|register| is_kernel(formula, register, options.checks)).collect();
        let schedule = schedule(formula, &kernels);
        let last = schedule.iter().copied().max().unwrap_or(0);
        let mut planner = Planner::new(formula, options, &kernels, &schedule);
        for level in 0..=last {
            for register in registers(formula) {
                if kernels[register as usize] && schedule[register as usize] == level {
                    planner.kernel(register);
                }
            }
            planner.free(time(level, true));
            planner.segment(level);
        }
        planner.plan
    }

    /// Returns whether only the last step writes results.
    pub(super) fn writes_results_last(&self) -> bool {
        let writes = |step: &CodeStep| matches!(step, CodeStep::Segment(segment) if !segment.results.is_empty());
        !self.steps.iter().rev().skip(1).any(writes)
    }
}

/// Returns the bits of `register`, if it is a constant.
pub(super) fn constant(formula: &TypedFormula, register: Register) -> Option<u64> {
    if let Operation::Constant(bits) = operation(formula, register) { Some(bits) } else { None }
}

/// Returns whether `register` has no vector instructions, and so is computed by one of the interpreter's kernels.
fn is_kernel(formula: &TypedFormula, register: Register, checks: Checks) -> bool {
    use BinaryOperation as B;
    match operation(formula, register) {
        Operation::Binary(B::Math(Function2::Pow), _, exponent) => {
            !constant(formula, exponent).is_some_and(|bits| PLAIN_EXPONENTS.contains(&f64::from_bits(bits)))
        }
        Operation::Binary(B::Math(Function2::RoundEven), _, places) if checks == Checks::Speculative => {
            constant(formula, places) != Some(0)
        }
        Operation::Unary(UnaryOperation::Math(_), _) | Operation::Binary(B::Math(_), ..) => true,
        // Speculative code compiles the fallible operations below inline, so that its kernels never fail.
        _ if checks == Checks::Speculative => false,
        Operation::Binary(B::ShiftLeft | B::ShiftRight, _, by) => !matches!(constant(formula, by), Some(0..64)),
        Operation::Binary(B::MulInt, ..) => checks == Checks::Checked,
        Operation::Unary(UnaryOperation::FloatToInt, _)
        | Operation::Binary(B::DivInt | B::RemInt | B::CompareMixed(_), ..) => true,
        _ => false,
    }
}

fn registers(formula: &TypedFormula) -> impl DoubleEndedIterator<Item = Register> + use<> {
    0..formula.instructions().len() as Register
}

fn operation(formula: &TypedFormula, register: Register) -> Operation {
    formula.instructions()[register as usize].operation
}

fn operands(operation: Operation) -> impl Iterator<Item = Register> {
    let (operands, count) = operation.operands();
    operands.into_iter().take(count)
}

/// Returns whether the operation is a column or constant, which is available to every step.
fn is_free(operation: Operation) -> bool {
    matches!(operation, Operation::Input(_) | Operation::Constant(_))
}

/// Returns the first level at which each register can be computed.
fn levels(formula: &TypedFormula, kernels: &[bool]) -> Vec<usize> {
    let mut levels: Vec<usize> = Vec::with_capacity(formula.instructions().len());
    for (instruction, is_kernel) in formula.instructions().iter().zip(kernels) {
        let needs = operands(instruction.operation).map(|operand| levels[operand as usize]).max().unwrap_or(0);
        levels.push(needs + usize::from(*is_kernel));
    }
    levels
}

/// Returns the level at which each register is computed: kernels as early as possible, and everything else just before
/// its first reader.
fn schedule(formula: &TypedFormula, kernels: &[bool]) -> Vec<usize> {
    let mut needed_by = vec![usize::MAX; kernels.len()];
    let mut schedule = levels(formula, kernels);
    for register in registers(formula).rev() {
        let operation = operation(formula, register);
        let index = register as usize;
        let is_kernel = kernels[index];
        if !is_kernel && needed_by[index] != usize::MAX {
            schedule[index] = needed_by[index];
        }
        // The kernels of a level run before the compiled segment of that level, so a kernel's arguments must be
        // computed in the previous level.
        let before = schedule[index].saturating_sub(usize::from(is_kernel));
        for operand in operands(operation) {
            let needed = &mut needed_by[operand as usize];
            *needed = before.min(*needed);
        }
    }
    schedule
}

struct Planner<'a> {
    formula: &'a TypedFormula,
    kernels: &'a [bool],
    schedule: &'a [usize],
    /// For each register, the [`time`] of the last step that reads it from its slot.
    read_until: Vec<Option<usize>>,
    /// Slots whose value is no longer read.
    unused: Vec<usize>,
    plan: CodePlan,
}

/// Returns a step's position in execution order: the kernels of a level come before its segment.
fn time(level: usize, is_kernel: bool) -> usize {
    2 * level + usize::from(!is_kernel)
}

impl<'a> Planner<'a> {
    fn new(formula: &'a TypedFormula, options: &CodeOptions, kernels: &'a [bool], schedule: &'a [usize]) -> Self {
        // Kernels read only slices of 64-bit values, so an input in another format is first converted into a slot.
        let is_converted = |operation| match operation {
            Operation::Input(index) => {
                options.formats.get(index as usize).is_some_and(|own| own.stride != 0 && !own.is_slice())
            }
            _ => false,
        };
        let mut read_until = vec![None; schedule.len()];
        for register in registers(formula) {
            let reader = operation(formula, register);
            let at = time(schedule[register as usize], kernels[register as usize]);
            for operand in operands(reader) {
                let computed = operation(formula, operand);
                let level = schedule[operand as usize];
                let same_code = !kernels[register as usize] && !kernels[operand as usize] && level == at / 2;
                if (!is_free(computed) && !same_code) || (kernels[register as usize] && is_converted(computed)) {
                    let until: &mut Option<usize> = &mut read_until[operand as usize];
                    *until = Some(until.map_or(at, |until| until.max(at)));
                }
            }
        }
        for result in formula.results().iter().filter(|result| kernels[**result as usize]) {
            let at = time(schedule[*result as usize], false);
            let until = &mut read_until[*result as usize];
            *until = Some(until.map_or(at, |until| until.max(at)));
        }
        let plan = CodePlan { slot_of: vec![None; schedule.len()], ..CodePlan::default() };
        Self { formula, kernels, schedule, read_until, unused: Vec::new(), plan }
    }

    fn source(&self, register: Register) -> Operand {
        match operation(self.formula, register) {
            Operation::Input(index) if self.plan.slot_of[register as usize].is_none() => Operand::Input(index as usize),
            Operation::Constant(bits) => Operand::Constant(bits),
            _ => Operand::Slot(self.plan.slot_of[register as usize].expect("a value of an earlier step has a slot")),
        }
    }

    fn take_slot(&mut self, register: Register) -> usize {
        let slot = self.unused.pop().unwrap_or_else(|| {
            self.plan.slots += 1;
            self.plan.slots - 1
        });
        self.plan.slot_of[register as usize] = Some(slot);
        slot
    }

    fn kernel(&mut self, register: Register) {
        let call = match operation(self.formula, register) {
            Operation::Unary(operation, a) => Call::One(operation, self.source(a)),
            Operation::Binary(operation, a, b) => Call::Two(operation, self.source(a), self.source(b)),
            other => unreachable!("{other:?} is no kernel"),
        };
        let out = self.take_slot(register);
        self.plan.steps.push(CodeStep::Kernel(Kernel { call, out }));
    }

    fn segment(&mut self, level: usize) {
        let mut segment = Segment::default();
        for register in registers(self.formula).filter(|register| self.schedule[*register as usize] == level) {
            let operation = operation(self.formula, register);
            let is_stored = self.read_until[register as usize].is_some();
            if !self.kernels[register as usize] && (is_stored || !is_free(operation)) {
                segment.computed.push(register);
                if is_stored {
                    self.take_slot(register);
                }
            }
        }
        let is_written_here = |result: Register| {
            if is_free(operation(self.formula, result)) { level == 0 } else { self.schedule[result as usize] == level }
        };
        let results = self.formula.results().iter().enumerate().filter(|(_, result)| is_written_here(**result));
        segment.results = results.map(|(index, _)| index).collect();
        if !segment.results.is_empty() || !segment.computed.is_empty() {
            self.plan.steps.push(CodeStep::Segment(segment));
        }
        self.free(time(level, false));
    }

    /// Frees the slots whose last reader is the step at time `now`. Call this after planning that step, so that no step
    /// writes to a slot that it also reads.
    fn free(&mut self, now: usize) {
        for (register, until) in self.read_until.iter().enumerate() {
            if *until == Some(now)
                && let Some(slot) = self.plan.slot_of[register]
            {
                self.unused.push(slot);
            }
        }
    }
}
