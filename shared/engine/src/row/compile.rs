//! Translates the intermediate representation into a [`RowProgram`].

use super::wide::{RowCall, RowCallee, WideStep};
use super::{ColumnRead, Routine, RowProgram, RowStep, TypedRegister, push_text};
use crate::Plan;
use quipu_ir::{
    BinaryOperation, ExpensiveFunction, Instruction, Operation, Register, RegisterType, TextKernel, TypedFormula,
    call_arguments,
};
use quipu_kernel::text::LikePattern;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::ColumnType;
use std::collections::HashMap;

/// The maximum total length of the strings that one row reads and builds. It keeps spans within 32 bits.
const ROW_TEXT_BYTES_MAX: usize = 16 << 20;

impl RowProgram {
    /// Compiles the formula of `plan`, which must have been made for `columns`. Returns `None` if the formula has no
    /// intermediate representation, or if it has loops or indexes, or calls a distribution or a module.
    pub fn new(plan: &Plan, columns: &[(String, ColumnType)]) -> Option<Self> {
        let typed = plan.vectorised().filter(|typed| typed.loops().is_empty())?;
        let mut program = Self {
            tests: typed.tests().to_vec(),
            call_fuel: plan.call_context().text_limits(0).fuel,
            defers: typed.defers(),
            ..Self::default()
        };
        for read in typed.reads() {
            let ty = columns[read.column].1;
            let value = program.add_register(RegisterType::from_column(ty));
            let null = program.add_register(RegisterType::Boolean);
            program.reads.push(ColumnRead { column: read.column, ty, is_strict: read.is_strict, value, null });
        }
        program.with_nulls = program.routine(typed, typed.nulls())?;
        program.without_nulls = if typed.makes_nulls() {
            program.routine(typed, typed.nulls())?
        } else {
            program.routine(typed.without_null_flags().as_ref().unwrap_or(typed), None)?
        };
        if typed.has_texts() || !typed.tests().is_empty() {
            program.text_bytes_max = Some(plan.text_bytes_max()?.min(ROW_TEXT_BYTES_MAX / program.bits.len()));
        }
        (program.text.len() <= ROW_TEXT_BYTES_MAX).then_some(program)
    }

    fn routine(&mut self, typed: &TypedFormula, nulls: Option<&TypedFormula>) -> Option<Routine> {
        let mut builder = RoutineBuilder { program: self, steps: Vec::new(), known: HashMap::new() };
        let results = builder.append(typed)?;
        // Compute the null flag after the value. Its steps add no failures, since such a row has already failed.
        let null = match nulls {
            Some(nulls) => Some(builder.append(nulls)?[0]),
            None => None,
        };
        let result = TypedRegister { register: results[0], ty: typed.result_type() };
        let mixed = typed.is_mixed().then(|| [results[1], results[2]]);
        Some(Routine { steps: builder.steps, result, mixed, null })
    }

    /// Adds a register. `decimals[0]` is reserved and holds zero, so that 0 is a valid register value for every type.
    fn add_register(&mut self, ty: RegisterType) -> Register {
        let mut bits = 0;
        if ty == RegisterType::Decimal {
            bits = self.decimals.len().max(1);
            self.decimals.resize(bits + 1, Decimal::ZERO);
        }
        self.bits.push(bits as u64);
        self.bits.len() as Register - 1
    }

    fn set_constant(&mut self, typed: &TypedFormula, TypedRegister { register, ty }: TypedRegister, bits: u64) {
        let own = &mut self.bits[register as usize];
        // The index may be out of range: a null is lowered to constant 0, even if no constant of its type exists.
        match ty {
            RegisterType::Text => {
                *own = push_text(&mut self.text, typed.texts().get(bits as usize).map_or("", String::as_str));
            }
            RegisterType::Decimal => {
                self.decimals[*own as usize] = typed.decimals().get(bits as usize).copied().unwrap_or(Decimal::ZERO);
            }
            _ => *own = bits,
        }
    }

    fn add_wide(&mut self, step: WideStep) -> RowStep {
        self.wide_steps.push(step);
        RowStep::Wide(self.wide_steps.len() as u32 - 1)
    }

    fn callee(
        &mut self,
        typed: &TypedFormula,
        function: ExpensiveFunction,
        arguments: &[Register],
    ) -> Option<RowCallee> {
        let body = match function {
            ExpensiveFunction::Text(TextKernel::Compare(comparison)) => return Some(RowCallee::Compare(comparison)),
            ExpensiveFunction::Text(TextKernel::IsOneOf) => return Some(RowCallee::IsOneOf),
            ExpensiveFunction::Text(TextKernel::Concat) => return Some(RowCallee::Concat),
            ExpensiveFunction::Text(TextKernel::StartsWith) => return Some(RowCallee::StartsWith),
            ExpensiveFunction::Text(TextKernel::EndsWith) => return Some(RowCallee::EndsWith),
            ExpensiveFunction::Text(TextKernel::Len) => return Some(RowCallee::Len),
            ExpensiveFunction::Text(TextKernel::Lowercase) => {
                return Some(RowCallee::Case(str::make_ascii_lowercase, str::to_lowercase));
            }
            ExpensiveFunction::Text(TextKernel::Uppercase) => {
                return Some(RowCallee::Case(str::make_ascii_uppercase, str::to_uppercase));
            }
            ExpensiveFunction::Text(TextKernel::Like)
                if let Operation::Constant(index) = typed.instructions()[*arguments.get(1)? as usize].operation
                    && let Some(pattern) = typed.texts().get(index as usize) =>
            {
                return Some(RowCallee::Like(LikePattern::new(pattern)));
            }
            ExpensiveFunction::Defer => return Some(RowCallee::Defer),
            ExpensiveFunction::Text(kernel) => kernel.function()?,
            ExpensiveFunction::Body(function) => function,
            _ => return None,
        };
        self.bodies.push((body, arguments.len()));
        Some(RowCallee::Body(self.bodies.len() - 1))
    }
}

/// Identifies the computation whose value a register holds, so that common subexpressions share a register.
#[derive(PartialEq, Eq, Hash)]
enum Computed {
    Instruction(Instruction),
    Test(usize, Register),
}

struct RoutineBuilder<'p> {
    program: &'p mut RowProgram,
    steps: Vec<(RowStep, Register)>,
    known: HashMap<Computed, Register>,
}

impl RoutineBuilder<'_> {
    /// Appends the steps of `typed`, reusing values that are already computed. Returns the registers of its results.
    fn append(&mut self, typed: &TypedFormula) -> Option<Vec<Register>> {
        let mut targets = Vec::with_capacity(typed.instructions().len());
        for instruction in typed.instructions() {
            targets.push(self.register_of(typed, *instruction, &targets)?);
        }
        Some(typed.results().iter().map(|result| targets[*result as usize]).collect())
    }

    /// Returns an instruction's register, emitting a step if needed. `targets` maps earlier instructions to registers.
    fn register_of(
        &mut self,
        typed: &TypedFormula,
        instruction: Instruction,
        targets: &[Register],
    ) -> Option<Register> {
        let Instruction { operation, ty } = instruction;
        let computed = if let Operation::Input(input) = operation {
            let input = typed.inputs()[input as usize];
            let read = self.program.reads.iter().find(|read| read.column == input.column)?;
            let Some(test) = input.test else { return Some(if input.nulls { read.null } else { read.value }) };
            Computed::Test(test, read.value)
        } else {
            Computed::Instruction(Instruction { operation: operation.with_operands(|own| targets[own as usize]), ty })
        };
        if let Some(register) = self.known.get(&computed) {
            return Some(*register);
        }
        let register = self.program.add_register(ty);
        match computed {
            Computed::Test(test, text) => self.steps.push((RowStep::Test(test as u32, text), register)),
            Computed::Instruction(_) => self.emit(typed, operation, TypedRegister { register, ty }, targets)?,
        }
        self.known.insert(computed, register);
        Some(register)
    }

    fn emit(
        &mut self,
        typed: &TypedFormula,
        operation: Operation,
        target: TypedRegister,
        targets: &[Register],
    ) -> Option<()> {
        let at = |operand: Register| targets[operand as usize];
        let has_decimals = |operand| [target.ty, typed.type_of(operand)].contains(&RegisterType::Decimal);
        let step = match operation {
            Operation::Input(_) | Operation::Binary(BinaryOperation::Argument, ..) => return Some(()),
            Operation::Constant(bits) => {
                self.program.set_constant(typed, target, bits);
                return Some(());
            }
            Operation::Binary(BinaryOperation::Call(function), list, taken) => {
                let arguments = call_arguments(typed.instructions(), list);
                let callee = self.program.callee(typed, function, &arguments)?;
                let with_type = |own| TypedRegister { register: at(own), ty: typed.type_of(own) };
                let arguments = arguments.into_iter().map(with_type).collect();
                self.program.add_wide(WideStep::Call(RowCall { callee, arguments, taken: at(taken), ty: target.ty }))
            }
            Operation::Unary(own, a) if has_decimals(a) => self.program.add_wide(WideStep::Unary(own, at(a))),
            Operation::Binary(own, a, b) if has_decimals(a) => {
                self.program.add_wide(WideStep::Binary(own, at(a), at(b)))
            }
            Operation::Unary(own, a) => RowStep::Unary(own, at(a)),
            Operation::Binary(own, a, b) => RowStep::Binary(own, at(a), at(b)),
            Operation::Select(condition, yes, no) => RowStep::Select(at(condition), at(yes), at(no)),
        };
        self.steps.push((step, target.register));
        Some(())
    }
}
