//! Loops in the intermediate representation.
//!
//! The enclosing formula sees a loop as a call. One step of the loop is a sequence of stages over numbered columns:
//! straight-line formulas, which the JIT can compile, and the calls between them, which include inner loops.

use super::{BinaryOperation, ExpensiveFunction, Input, Instruction, Operation, Register, RegisterType, TypedFormula};
use quipu_formula::IndexedValues;
use quipu_formula::lowering::LoopKind;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// The number of loop columns whose values depend on the step but not on the row. They hold the counter of `for`, or
/// the quadrature node and weight of `integrate`.
pub const STEP_COLUMNS: usize = 2;

/// A lowered loop. Its columns are numbered in this order: the [`STEP_COLUMNS`], the arguments of the loop's call, and
/// the results of each stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypedLoop {
    /// The function that the loop computes.
    pub kind: LoopKind,
    /// The maximum number of steps.
    pub steps: u64,
    /// The number of arguments.
    pub arguments: usize,
    /// The number of state variables. The first `states` arguments are their initial values, and the other arguments
    /// are loop invariants. For `solve`, the state variables are the fields of a [`RootSearch`](super::RootSearch).
    pub states: usize,
    /// Whether a stage reads any of the [`STEP_COLUMNS`].
    pub reads_step: bool,
    /// The stages of one step, in order.
    pub stages: Vec<LoopStage>,
    /// The columns that the last stage writes. For `solve`, they hold the function's value. For other loops, they hold
    /// the next state, followed by the loop condition if there is one. A row whose condition is false leaves the loop,
    /// and keeps the state from before that step.
    pub results: Range<usize>,
}

/// One stage of a loop's step. Its output columns directly follow those of the previous stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoopStage {
    /// A formula without calls, which writes a column for each result.
    Formula(Box<TypedFormula>),
    /// A call, which writes one column. The fields are the function, its arguments, and a guard that is true in the
    /// rows that make the call.
    Call(ExpensiveFunction, Vec<LoopOperand>, LoopOperand),
}

/// An operand of a call within a loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoopOperand {
    /// A column of the loop.
    Column(usize),
    /// The bits of a constant.
    Constant(u64),
}

/// The values that an [`ExpensiveFunction::Element`] indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElementSource {
    /// The bits of the elements of a constant tuple.
    Tuple(Arc<[u64]>),
    /// An indexed draw.
    Draw(Arc<dyn IndexedValues>),
}

/// Returns the registers whose values an instruction reads. For a call, they are its arguments and then its guard.
fn values_read(instructions: &[Instruction], register: Register) -> Vec<Register> {
    let operation = instructions[register as usize].operation;
    let Operation::Binary(BinaryOperation::Call(_), mut list, taken) = operation else {
        let (operands, count) = operation.operands();
        return operands[..count].to_vec();
    };
    let mut read = vec![taken];
    while let Operation::Binary(_, before, last) = instructions[list as usize].operation {
        read.push(last);
        list = before;
    }
    read.reverse();
    read
}

/// A loop's body while its instructions are still part of the enclosing formula.
pub(super) struct LoopBody<'a> {
    pub(super) instructions: &'a [Instruction],
    /// The placeholder registers for the [`STEP_COLUMNS`] and the state variables. The body's instructions follow them.
    pub(super) parameters: Range<Register>,
    pub(super) results: &'a [Register],
}

impl LoopBody<'_> {
    fn operation(&self, register: Register) -> Operation {
        self.instructions[register as usize].operation
    }

    fn is_call(&self, register: Register) -> bool {
        matches!(self.operation(register), Operation::Binary(BinaryOperation::Call(_), ..))
    }

    /// Returns the registers that cannot be computed before the loop, because they depend on the step or can fail.
    pub(super) fn varying(&self) -> BTreeSet<Register> {
        let mut varying = BTreeSet::from_iter(self.parameters.clone());
        for register in self.parameters.end..self.instructions.len() as Register {
            let (operands, count) = self.operation(register).operands();
            if self.operation(register).can_fail() || operands[..count].iter().any(|operand| varying.contains(operand))
            {
                varying.insert(register);
            }
        }
        varying
    }

    /// Returns the loop, and the registers of its invariants. Returns `None` if a step has decimals or strings.
    pub(super) fn extract(
        &self,
        kind: LoopKind,
        steps: u64,
        varying: &BTreeSet<Register>,
    ) -> Option<(TypedLoop, Vec<Register>)> {
        let mut used = BTreeSet::from_iter(self.results.iter().copied());
        for &register in varying.iter().rev() {
            if used.contains(&register) || self.operation(register).can_fail() {
                used.extend(values_read(self.instructions, register).into_iter().chain([register]));
            }
        }
        let is_wide =
            |own: &Register| matches!(self.instructions[*own as usize].ty, RegisterType::Decimal | RegisterType::Text);
        if used.iter().any(is_wide) {
            return None;
        }
        let is_variable = |register: &Register| !matches!(self.operation(*register), Operation::Constant(_));
        let invariants: Vec<Register> = used.difference(varying).copied().filter(is_variable).collect();
        let mut columns: HashMap<Register, usize> =
            self.parameters.clone().chain(invariants.iter().copied()).zip(0..).collect();
        let computed = used.intersection(varying).copied().filter(|register| *register >= self.parameters.end);
        let (levels, exported) = self.levels(computed);
        let (mut stages, mut count) = (Vec::new(), columns.len());
        let (last, earlier) = levels.split_last()?;
        for level in earlier {
            let (calls, plain): (Vec<Register>, Vec<Register>) = level.iter().partition(|own| self.is_call(**own));
            if let Some(any) = plain.last() {
                // Always export the last register, because a stage needs a result even if it only checks for failures.
                let results = Vec::from_iter(plain.iter().copied().filter(|own| exported.contains(own) || own == any));
                stages.push(self.formula(&plain, &results, &columns));
                columns.extend(results.iter().copied().zip(count..));
                count += results.len();
            }
            for call in calls {
                stages.push(self.call(call, &columns)?);
                columns.insert(call, count);
                count += 1;
            }
        }
        stages.push(self.formula(last, self.results, &columns));
        let reads_step = self.parameters.clone().take(STEP_COLUMNS).any(|register| used.contains(&register));
        let (states, results) = (self.parameters.len() - STEP_COLUMNS, count..count + self.results.len());
        Some((
            TypedLoop { kind, steps, arguments: states + invariants.len(), states, reads_step, stages, results },
            invariants,
        ))
    }

    /// Groups registers into levels by the length of the longest chain of calls that they depend on. The last level has
    /// no calls. Also returns the registers that are results, or are read by a call or a later level.
    fn levels(&self, computed: impl Iterator<Item = Register>) -> (Vec<Vec<Register>>, BTreeSet<Register>) {
        let (mut levels, mut ready) = (vec![Vec::new()], BTreeMap::new());
        let mut exported = BTreeSet::from_iter(self.results.iter().copied());
        for register in computed {
            let read = values_read(self.instructions, register);
            let level = read.iter().filter_map(|operand| ready.get(operand).copied()).max().unwrap_or(0);
            let own = level + usize::from(self.is_call(register));
            exported.extend(read.into_iter().filter(|operand| ready.get(operand) != Some(&own)));
            ready.insert(register, own);
            levels.resize(levels.len().max(own + 1), Vec::new());
            levels[level].push(register);
        }
        (levels, exported)
    }

    fn call(&self, register: Register, columns: &HashMap<Register, usize>) -> Option<LoopStage> {
        let Operation::Binary(BinaryOperation::Call(function), ..) = self.operation(register) else { return None };
        let operand = |register: Register| match self.operation(register) {
            Operation::Constant(bits) => LoopOperand::Constant(bits),
            _ => LoopOperand::Column(columns[&register]),
        };
        let mut arguments = Vec::from_iter(values_read(self.instructions, register).into_iter().map(operand));
        let taken = arguments.pop()?;
        Some(LoopStage::Call(function, arguments, taken))
    }

    /// Builds the stage that computes `registers` and writes `results`. `columns` maps each register that is already
    /// computed to the loop column that holds it.
    fn formula(&self, registers: &[Register], results: &[Register], columns: &HashMap<Register, usize>) -> LoopStage {
        let (mut formula, mut renamed) = (TypedFormula::default(), HashMap::<Register, Register>::new());
        let with_operands =
            |register: &Register| values_read(self.instructions, *register).into_iter().chain([*register]);
        for register in registers.iter().flat_map(with_operands).chain(results.iter().copied()) {
            if renamed.contains_key(&register) {
                continue;
            }
            let Instruction { operation, ty } = self.instructions[register as usize];
            let operation = match columns.get(&register) {
                Some(column) => {
                    formula.inputs.push(Input::values(*column, ty));
                    Operation::Input(formula.inputs.len() as u32 - 1)
                }
                None => operation.with_operands(|operand| renamed[&operand]),
            };
            renamed.insert(register, formula.instructions.len() as Register);
            formula.instructions.push(Instruction { operation, ty });
        }
        formula.results = results.iter().map(|result| renamed[result]).collect();
        LoopStage::Formula(Box::new(formula))
    }
}

impl LoopStage {
    /// Returns the number of columns that the stage writes.
    pub fn width(&self) -> usize {
        match self {
            Self::Formula(formula) => formula.results().len(),
            Self::Call(..) => 1,
        }
    }
}

impl fmt::Display for TypedLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut column = STEP_COLUMNS + self.arguments;
        let (name, state) = (self.kind.name(), STEP_COLUMNS..STEP_COLUMNS + self.states);
        write!(f, "{name}, at most {} steps, with its state in columns {state:?}", self.steps)?;
        for stage in &self.stages {
            match stage {
                LoopStage::Formula(formula) => {
                    formula.to_string().lines().try_for_each(|line| write!(f, "\n  {line}"))?;
                }
                LoopStage::Call(function, arguments, _) => write!(f, "\n  Call({function:?}) {arguments:?}")?,
            }
            write!(f, " to columns {:?}", column..column + stage.width())?;
            column += stage.width();
        }
        Ok(())
    }
}
