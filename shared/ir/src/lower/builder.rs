//! Builds the list of instructions: constant folding, common subexpression elimination, and removal of dead code.

use super::guards::harmless;
use super::{Effects, Lowered, Lowerer, untyped};
use crate::fold::{apply_binary, apply_unary};
use crate::text_test::TextTest;
use crate::{
    BinaryOperation, INSTRUCTIONS_MAX, Input, Instruction, Operation, ReadColumn, Register, RegisterType, TypedFormula,
    UnaryOperation,
};
use quipu_kernel::decimal::{DecimalFunction, DecimalPair};
use quipu_spec::decimal::{DIGITS_MAX, Decimal};
use std::collections::HashMap;

/// The number of placeholder entries at the start of the table of decimal constants. The placeholders are the decimals
/// 0 and 1, at indexes 0 and 1, so the constant bits 0 and 1 have the same meaning for decimals as for ints.
/// Placeholders are used only where their value cannot affect a result: in null rows, and as the safe operands that
/// guards substitute.
pub(crate) const PLACEHOLDERS: usize = 2;

/// The instructions emitted so far, and the tables that they index.
pub(super) struct Builder {
    inputs: Vec<Input>,
    instructions: Vec<Instruction>,
    /// The register of each instruction, so that equal instructions share one.
    known: HashMap<Instruction, Register>,
    /// Decimal constants, which do not fit in the 64 bits of an instruction.
    decimals: Vec<Decimal>,
    /// The string constants. The first is the empty string, which is the placeholder value in null rows.
    texts: Vec<String>,
    tests: Vec<TextTest>,
}

impl Builder {
    pub(super) fn new() -> Self {
        Self {
            inputs: Vec::new(),
            instructions: Vec::new(),
            known: HashMap::new(),
            decimals: vec![Decimal::ZERO, Decimal::ONE],
            texts: vec![String::new()],
            tests: Vec::new(),
        }
    }

    /// Returns the operation that defines a register.
    pub(super) fn operation(&self, register: Register) -> Operation {
        self.instructions[register as usize].operation
    }

    pub(super) fn instructions(&self) -> &[Instruction] {
        &self.instructions
    }

    /// Replaces an instruction with an unused constant, after the instruction has been moved into a loop.
    pub(super) fn erase(&mut self, register: Register) {
        let instruction = &mut self.instructions[register as usize];
        self.known.remove(instruction);
        instruction.operation = Operation::Constant(0);
    }

    /// Returns true if an equal instruction has been emitted.
    pub(super) fn contains(&self, instruction: Instruction) -> bool {
        self.known.contains_key(&instruction)
    }

    pub(super) fn has_tests(&self) -> bool {
        !self.tests.is_empty()
    }

    pub(super) fn decimals(&self) -> &[Decimal] {
        &self.decimals
    }

    /// Returns the index of a decimal constant, adding it if it is new.
    pub(super) fn intern_decimal(&mut self, value: Decimal) -> usize {
        intern_after(&mut self.decimals, PLACEHOLDERS, value)
    }

    /// Returns the index of a string constant, adding it if it is new.
    pub(super) fn intern_text(&mut self, text: &str) -> usize {
        intern(&mut self.texts, text.to_owned())
    }

    /// Returns the index of a text predicate, adding it if it is new.
    pub(super) fn intern_test(&mut self, test: TextTest) -> usize {
        intern(&mut self.tests, test)
    }
}

fn intern<T: PartialEq>(table: &mut Vec<T>, value: T) -> usize {
    intern_after(table, 0, value)
}

/// Returns the index of `value` in `table`, searching from index `first`. Appends the value if it is not found.
pub(crate) fn intern_after<T: PartialEq>(table: &mut Vec<T>, first: usize, value: T) -> usize {
    (first..table.len()).find(|index| table[*index] == value).unwrap_or_else(|| {
        table.push(value);
        table.len() - 1
    })
}

impl Lowerer<'_> {
    /// Returns the formula that computes `result`, without dead code. If `fails` is true, instructions that can fail
    /// are kept even when their value is unused.
    pub(super) fn finish(&self, result: Register, fails: bool, nulls: Option<Box<TypedFormula>>) -> TypedFormula {
        let count = self.builder.instructions.len();
        let mut used = vec![false; count];
        let cases = self.cases(result);
        let results = cases.map_or(vec![result], |[is_int, int, float]| vec![float, int, is_int]);
        results.iter().for_each(|result| used[*result as usize] = true);
        for index in (0..count).rev() {
            let operation = self.builder.instructions[index].operation;
            used[index] |= fails && operation.can_fail();
            if used[index] {
                debug_assert!(self.cases(index as Register).is_none(), "an operand is an int or a float by row");
                let (operands, n) = operation.operands();
                for operand in &operands[..n] {
                    used[*operand as usize] = true;
                }
            }
        }
        let mut renamed = vec![0; count];
        let mut inputs = Vec::new();
        let mut instructions = Vec::new();
        for (index, mut instruction) in
            self.builder.instructions.iter().copied().enumerate().filter(|(index, _)| used[*index])
        {
            let to = |register: Register| renamed[register as usize];
            instruction.operation = match instruction.operation {
                Operation::Input(input) => {
                    inputs.push(self.builder.inputs[input as usize]);
                    Operation::Input(inputs.len() as u32 - 1)
                }
                other => other.with_operands(to),
            };
            renamed[index] = instructions.len() as Register;
            instructions.push(instruction);
        }
        let names = self.formula.names();
        let read = |name: &String| {
            let column = self.variables.iter().position(|(known, _)| known == name)?;
            Some(ReadColumn { column, is_strict: names.strict.contains(name) && self.binding(name).is_none() })
        };
        let reads = names.inputs.iter().filter_map(read).collect();
        let Effects { makes_nulls, calls, defers, has_try, has_texts, mixes_decimals, .. } = self.effects;
        let (decimals, tests) = (self.builder.decimals.clone(), self.builder.tests.clone());
        let places = self.most_places(results[0]);
        let results = results.iter().map(|result| renamed[*result as usize]).collect();
        let is_mixed = cases.is_some();
        TypedFormula {
            inputs,
            instructions,
            decimals,
            texts: self.builder.texts.clone(),
            has_texts,
            tests,
            results,
            result_scales: Vec::new(),
            places,
            reads,
            nulls,
            makes_nulls,
            calls,
            defers,
            has_try,
            is_mixed,
            mixes_decimals,
            loops: self.loops.lowered.clone(),
            elements: self.loops.elements.clone(),
        }
    }

    /// Returns the largest scale of a decimal register, or `None` if it depends on the row or the register is not a
    /// decimal.
    fn most_places(&self, register: Register) -> Option<u8> {
        let mut all: Vec<Option<u8>> = Vec::with_capacity(self.builder.instructions.len());
        for instruction in &self.builder.instructions {
            let at = |register: Register| all[register as usize];
            let most = |a: Register, b: Register| at(a).zip(at(b)).map(|(a, b)| a.max(b));
            let places = match instruction.operation {
                _ if instruction.ty != RegisterType::Decimal => None,
                Operation::Input(input) => self.builder.inputs[input as usize].scale,
                Operation::Constant(index) => Some(self.builder.decimals[index as usize].scale()),
                Operation::Unary(UnaryOperation::IntToDecimal, _) => Some(0),
                Operation::Unary(UnaryOperation::Decimal(DecimalFunction::Round(places, _)), _) => {
                    Some(places.max(0).unsigned_abs())
                }
                Operation::Unary(UnaryOperation::Decimal(_), a) => at(a),
                Operation::Binary(BinaryOperation::Decimal(DecimalPair::Multiply), a, b) => {
                    at(a).zip(at(b)).map(|(a, b)| a + b).filter(|places| *places <= DIGITS_MAX)
                }
                Operation::Binary(BinaryOperation::Decimal(DecimalPair::Divide(places, _)), ..) => Some(places),
                Operation::Binary(_, a, b) | Operation::Select(_, a, b) => most(a, b),
                Operation::Unary(..) => None,
            };
            all.push(places);
            if all.len() > register as usize {
                return places;
            }
        }
        None
    }

    /// Returns the register of an instruction, appending it if it is new. Neither folds constants nor applies guards.
    pub(super) fn emit(&mut self, operation: Operation, ty: RegisterType) -> Lowered<Register> {
        let instruction = Instruction { operation, ty };
        if let Some(register) = self.builder.known.get(&instruction) {
            return Ok(*register);
        }
        if self.builder.instructions.len() >= INSTRUCTIONS_MAX {
            return untyped(format!("it has more than {INSTRUCTIONS_MAX} operations"));
        }
        let register = self.builder.instructions.len() as Register;
        self.builder.instructions.push(instruction);
        self.builder.known.insert(instruction, register);
        Ok(register)
    }

    pub(super) fn constant(&mut self, bits: u64, ty: RegisterType) -> Lowered<Register> {
        self.emit(Operation::Constant(bits), ty)
    }

    /// Emits a unary operation: folded if its operand is constant, and guarded if it can fail.
    pub(super) fn unary(&mut self, operation: UnaryOperation, a: Register, ty: RegisterType) -> Lowered<Register> {
        if let Some(bits) = self.bits(a).and_then(|a| apply_unary(operation, a)) {
            return self.constant(bits, ty);
        }
        let Some(guard) = self.guard_of(Operation::Unary(operation, a), ty)? else {
            return self.emit(Operation::Unary(operation, a), ty);
        };
        let harmless = self.constant(0, self.ty(a))?;
        match self.select(guard, a, harmless)? {
            a if a == harmless => self.constant(0, ty),
            a => self.emit(Operation::Unary(operation, a), ty),
        }
    }

    /// Emits a binary operation: folded if its operands are constant, and guarded if it can fail.
    pub(super) fn binary(
        &mut self,
        operation: BinaryOperation,
        a: Register,
        b: Register,
        ty: RegisterType,
    ) -> Lowered<Register> {
        if let Some(bits) = self.folded(operation, a, b) {
            return self.constant(bits, ty);
        }
        let Some(guard) = self.guard_of(Operation::Binary(operation, a, b), ty)? else {
            return self.emit(Operation::Binary(operation, a, b), ty);
        };
        let harmless = self.constant(harmless(operation), self.ty(b))?;
        let b = self.select(guard, b, harmless)?;
        match self.folded(operation, a, b) {
            Some(bits) => self.constant(bits, ty),
            None => self.emit(Operation::Binary(operation, a, b), ty),
        }
    }

    fn folded(&self, operation: BinaryOperation, a: Register, b: Register) -> Option<u64> {
        apply_binary(operation, self.bits(a)?, self.bits(b)?)
    }

    pub(super) fn input(&mut self, input: Input) -> Lowered<Register> {
        let index = intern(&mut self.builder.inputs, input);
        self.emit(Operation::Input(index as u32), input.ty)
    }

    /// Returns a new placeholder register for a loop column. The caller must erase it after lowering the loop's body.
    pub(super) fn placeholder(&mut self, ty: RegisterType) -> Lowered<Register> {
        self.input(Input::values(usize::MAX - self.builder.instructions.len(), ty))
    }

    pub(super) fn either(&mut self, a: Register, b: Register) -> Lowered<Register> {
        match (self.bits(a), self.bits(b)) {
            (Some(1), _) | (_, Some(0)) => Ok(a),
            (_, Some(1)) | (Some(_), _) => Ok(b),
            _ => self.binary(BinaryOperation::Or, a, b, RegisterType::Boolean),
        }
    }

    pub(super) fn both(&mut self, a: Register, b: Register) -> Lowered<Register> {
        match (self.bits(a), self.bits(b)) {
            (Some(0), _) | (_, Some(1)) => Ok(a),
            (_, Some(0)) | (Some(_), _) => Ok(b),
            _ => self.binary(BinaryOperation::And, a, b, RegisterType::Boolean),
        }
    }

    pub(super) fn not(&mut self, a: Register) -> Lowered<Register> {
        self.unary(UnaryOperation::Not, a, RegisterType::Boolean)
    }

    /// Returns the bits of a register that holds a constant.
    pub(super) fn bits(&self, register: Register) -> Option<u64> {
        match self.builder.operation(register) {
            Operation::Constant(bits) => Some(bits),
            _ => None,
        }
    }

    pub(super) fn ty(&self, register: Register) -> RegisterType {
        self.builder.instructions[register as usize].ty
    }

    /// Converts a number to a float. `what` names the operation in the error.
    pub(super) fn float(&mut self, register: Register, what: &str) -> Lowered<Register> {
        match self.ty(register) {
            RegisterType::Float => Ok(register),
            RegisterType::Int => self.unary(UnaryOperation::IntToFloat, register, RegisterType::Float),
            RegisterType::Decimal => self.decimal_to_float(register),
            other => untyped(format!("{what} of a {} fails in every row", other.name())),
        }
    }

    /// Checks that all registers have type `ty`. `what` names the operation in the error.
    pub(super) fn all(&self, registers: &[Register], ty: RegisterType, what: &str) -> Lowered<()> {
        match registers.iter().find(|register| self.ty(**register) != ty) {
            None => Ok(()),
            Some(other) => {
                untyped(format!("{what} takes {}s: with {}s it fails in every row", ty.name(), self.ty(*other).name()))
            }
        }
    }
}
