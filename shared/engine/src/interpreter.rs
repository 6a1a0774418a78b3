//! The vectorised interpreter: runs the intermediate representation one operation at a time, over chunks that fit in
//! cache.
//!
//! Setup takes a few microseconds, so it pays off from a handful of rows. The loops are in [`super::lanes`].

use super::lanes::{self, Lanes, RowChecks};
use super::sets::{Execution, IntSet, executions};
use super::wide::WideRegisters;
use quipu_ir::{Operation, RegisterType, TypedFormula};
use quipu_kernel::columns::make_canonical;

/// The number of rows per chunk. One register then takes 8 KiB, so a few registers fit in the L1 cache and many in L2.
const CHUNK_ROWS: usize = 1024;
/// The maximum number of registers in use at the same time, at 8 KiB each. A formula that needs more registers runs on
/// evalexpr.
pub(super) const REGISTERS_MAX: usize = 256;

/// A formula, ready to be interpreted. Shared by threads.
#[derive(Debug)]
pub(crate) struct RegisterProgram {
    steps: Vec<RegisterStep>,
    /// The location of each result, and whether it is a float.
    results: Vec<(StepOperand, bool)>,
    registers: usize,
}

#[derive(Debug)]
struct RegisterStep {
    operation: Operation,
    /// If present, the step looks up its first operand in this set instead.
    set: Option<Box<IntSet>>,
    operands: [StepOperand; 3],
    target: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum StepOperand {
    Input(usize),
    Constant(u64),
    Register(usize),
}

/// The interpreter's registers for one thread. They grow as needed and never shrink.
#[derive(Debug, Default)]
pub(crate) struct Registers {
    values: Vec<Box<Chunk>>,
    /// A spare buffer, which is swapped with the target register while a step writes that register.
    spare: Box<Chunk>,
    /// The registers of programs with decimals or strings.
    pub(super) wide: WideRegisters,
}

/// A register's values, aligned to the widest vector.
#[derive(Debug)]
#[repr(align(64))]
struct Chunk([u64; CHUNK_ROWS]);

impl Default for Chunk {
    fn default() -> Self {
        Self([0; CHUNK_ROWS])
    }
}

impl RegisterProgram {
    /// Builds a program. Returns `None` if it would need too many registers.
    pub(crate) fn new(formula: &TypedFormula) -> Option<Self> {
        let instructions = formula.instructions();
        let executions = executions(formula);
        // For each register of the formula, the last instruction that reads it; the result is read at the end.
        let mut last_use = vec![0; instructions.len()];
        for (index, instruction) in instructions.iter().enumerate() {
            let (operands, n) = executions[index].operands(instruction.operation);
            for operand in &operands[..n] {
                last_use[*operand as usize] = index;
            }
        }
        for result in formula.results() {
            last_use[*result as usize] = instructions.len();
        }
        let mut locations = Vec::with_capacity(instructions.len());
        let mut steps = Vec::new();
        let (mut free, mut registers) = (Vec::new(), 0);
        for (index, (instruction, execution)) in instructions.iter().zip(executions).enumerate() {
            let operation = instruction.operation;
            let location = match operation {
                Operation::Input(input) => StepOperand::Input(input as usize),
                Operation::Constant(bits) => StepOperand::Constant(bits),
                _ if matches!(execution, Execution::Skipped) => StepOperand::Constant(0),
                _ => {
                    // Allocate the target register before freeing the operands' registers. The target must differ from
                    // them, because the step reads the operands while it writes the target.
                    let target = free.pop().unwrap_or_else(|| {
                        registers += 1;
                        registers - 1
                    });
                    let (operands, n) = execution.operands(operation);
                    let mut at = [StepOperand::Constant(0); 3];
                    for (at, operand) in at.iter_mut().zip(&operands[..n]) {
                        *at = locations[*operand as usize];
                    }
                    let set = if let Execution::Lookup(_, set) = execution { Some(Box::new(set)) } else { None };
                    steps.push(RegisterStep { operation, set, operands: at, target });
                    for operand in &operands[..n] {
                        if last_use[*operand as usize] == index
                            && let StepOperand::Register(register) = locations[*operand as usize]
                            && !free.contains(&register)
                        {
                            free.push(register);
                        }
                    }
                    if last_use[index] == 0 {
                        // Nothing reads this value, so free its register at once. The operation is executed only
                        // because it can fail.
                        free.push(target);
                    }
                    StepOperand::Register(target)
                }
            };
            locations.push(location);
        }
        let result = |result: &u32| (locations[*result as usize], formula.type_of(*result) == RegisterType::Float);
        let results = formula.results().iter().map(result).collect();
        (registers <= REGISTERS_MAX).then_some(Self { steps, results, registers })
    }

    /// Returns whether lookups make the program faster than compiled code, which compares with every member of a set.
    pub(super) fn outruns_jit(&self) -> bool {
        /// The time of a lookup and of another step, in compiled comparisons.
        const LOOKUP_COST: usize = 40;
        const STEP_COST: usize = 8;
        let members: usize = self.steps.iter().flat_map(|step| &step.set).map(|set| set.members).sum();
        members > self.steps.iter().map(|step| if step.set.is_some() { LOOKUP_COST } else { STEP_COST }).sum()
    }

    /// Runs the program, and writes each result to one slice of `outs`. The length of those slices is the number of
    /// rows. `inputs[i]` holds the bits of the formula's input i, for at least that many rows. Returns whether any row
    /// failed, unless `checks` disables the checks. The values of failed rows are arbitrary.
    pub(super) fn run(
        &self,
        registers: &mut Registers,
        inputs: &[&[u64]],
        outs: &mut [&mut [u64]],
        mut checks: RowChecks<'_>,
    ) -> bool {
        if registers.values.len() < self.registers {
            registers.values.resize_with(self.registers, Box::default);
        }
        let mut any = false;
        let all = outs.first().map_or(0, |out| out.len());
        // If the last step computes the only result, it writes directly to the output. The last step may instead be an
        // unused operation that is executed only because it can fail.
        let last = self.steps.last().map(|step| StepOperand::Register(step.target));
        let is_direct = matches!(self.results[..], [(result, _)] if last == Some(result));
        for start in (0..all).step_by(CHUNK_ROWS) {
            let rows = start..all.min(start + CHUNK_ROWS);
            let mut checks = match &mut checks {
                RowChecks::Proven => RowChecks::Proven,
                RowChecks::Any => RowChecks::Any,
                RowChecks::Mark(marks) => RowChecks::Mark(&mut marks[rows.clone()]),
            };
            for (index, step) in self.steps.iter().enumerate() {
                std::mem::swap(&mut registers.values[step.target], &mut registers.spare);
                let Registers { values, spare, .. } = registers;
                let to = match &mut *outs {
                    [only] if is_direct && index + 1 == self.steps.len() => &mut only[rows.clone()],
                    _ => &mut spare.0[..rows.len()],
                };
                let [a, b, c] = step.operands.map(|location| match location {
                    StepOperand::Input(input) => Lanes::Each(&inputs[input][rows.clone()]),
                    StepOperand::Constant(bits) => Lanes::All(bits),
                    StepOperand::Register(register) => Lanes::Each(&values[register].0[..rows.len()]),
                });
                any |= match (&step.set, step.operation) {
                    (Some(set), _) => {
                        set.contains(a, to);
                        false
                    }
                    (None, Operation::Unary(operation, _)) => lanes::unary(operation, a, to, checks.again()),
                    (None, Operation::Binary(operation, ..)) => lanes::binary(operation, a, b, to, checks.again()),
                    (None, Operation::Select(..)) => {
                        lanes::select(a, b, c, to);
                        false
                    }
                    (None, Operation::Input(_) | Operation::Constant(_)) => false,
                };
                std::mem::swap(&mut values[step.target], spare);
            }
            for ((result, is_float), out) in self.results.iter().zip(&mut *outs) {
                let out = &mut out[rows.clone()];
                match *result {
                    StepOperand::Input(input) => out.copy_from_slice(&inputs[input][rows.clone()]),
                    StepOperand::Constant(bits) => out.fill(bits),
                    StepOperand::Register(_) if is_direct => {}
                    StepOperand::Register(register) => {
                        out.copy_from_slice(&registers.values[register].0[..rows.len()]);
                    }
                }
                if *is_float {
                    make_canonical(out);
                }
            }
        }
        any
    }
}
