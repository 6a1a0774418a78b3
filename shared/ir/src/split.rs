//! Extracts a part of a numeric formula, so that it can be evaluated separately from the rest.

use super::{BinaryOperation, ExpensiveFunction, Input, Instruction, Operation, Register, RegisterType, TypedFormula};

impl TypedFormula {
    /// Returns whether [`Self::part`] supports the formula: all its values fit in 64 bits, and its calls depend only on
    /// their arguments.
    pub fn is_splittable(&self) -> bool {
        self.instructions.iter().all(|instruction| match instruction.operation {
            Operation::Binary(BinaryOperation::Call(function), ..) => {
                matches!(function, ExpensiveFunction::Distribution(_) | ExpensiveFunction::Module(_))
            }
            _ => !matches!(instruction.ty, RegisterType::Decimal | RegisterType::Text),
        })
    }

    /// Returns a formula that computes the registers in `results`. It also computes those in `checked`, to detect their
    /// failures, and reads those in `given` as inputs. In the returned formula, [`Input::column`] is the register of
    /// `self` that supplies the input's value.
    pub fn part(&self, results: &[Register], checked: &[Register], given: &[Register]) -> Self {
        let [mut is_needed, mut is_given] = [(); 2].map(|()| vec![false; self.instructions.len()]);
        results.iter().chain(checked).for_each(|register| is_needed[*register as usize] = true);
        given.iter().for_each(|register| is_given[*register as usize] = true);
        for (index, instruction) in self.instructions.iter().enumerate().rev() {
            if is_needed[index] && !is_given[index] {
                let (operands, count) = instruction.operation.operands();
                operands[..count].iter().for_each(|operand| is_needed[*operand as usize] = true);
            }
        }
        let (mut part, mut renamed) = (Self::default(), vec![0; self.instructions.len()]);
        for index in (0..self.instructions.len()).filter(|index| is_needed[*index]) {
            let Instruction { operation, ty } = self.instructions[index];
            let to = |register: Register| renamed[register as usize];
            let operation = match (operation, is_given[index]) {
                (Operation::Input(_), _) | (_, true) => {
                    part.inputs.push(Input::values(index, ty));
                    Operation::Input(part.inputs.len() as u32 - 1)
                }
                (Operation::Constant(_), _) => operation,
                (Operation::Unary(own, a), _) => Operation::Unary(own, to(a)),
                (Operation::Binary(own, a, b), _) => Operation::Binary(own, to(a), to(b)),
                (Operation::Select(a, b, c), _) => Operation::Select(to(a), to(b), to(c)),
            };
            part.calls += u64::from(matches!(operation, Operation::Binary(BinaryOperation::Call(_), ..)));
            renamed[index] = part.instructions.len() as Register;
            part.instructions.push(Instruction { operation, ty });
        }
        part.results = results.iter().map(|result| renamed[*result as usize]).collect();
        part.defers = part.calls > 0;
        part
    }

    /// Returns the estimated nanoseconds per row of the instruction that computes `register`, without its operands.
    pub fn own_cost_ns(&self, register: Register) -> f64 {
        super::cost::cost_of(self.instructions[register as usize].operation)
    }
}
