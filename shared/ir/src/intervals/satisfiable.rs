//! Searches for values of a condition's undecided operands that make it true.
//!
//! Three-valued logic reads an operand several times, and intervals treat each read as independent. So they cannot show
//! that `(a && b) || c` is never true if `a` and `c` are false or null, but `b` is unknown.

use crate::{BinaryOperation, Instruction, Operation, Register, UnaryOperation};

/// The maximum number of alternatives that a search tries. It also bounds the depth of the recursion.
const BRANCHES_MAX: u32 = 128;

/// Returns false if `result` cannot be true, given the known `values` of boolean registers.
pub(super) fn may_hold(instructions: &[Instruction], values: Vec<Option<bool>>, result: Register) -> bool {
    Assumptions { values, clauses: Vec::new() }.allow(instructions, (result, true), &mut 0)
}

#[derive(Clone)]
struct Assumptions {
    values: Vec<Option<bool>>,
    /// Pairs of registers of which at least one must have the given value.
    clauses: Vec<([Register; 2], bool)>,
}

impl Assumptions {
    /// Returns false if giving a register this value leads to a contradiction.
    fn allow(mut self, instructions: &[Instruction], goal: (Register, bool), branches: &mut u32) -> bool {
        let mut goals = vec![goal];
        while let Some((register, value)) = goals.pop().or_else(|| self.take_implied()) {
            match (self.values[register as usize].replace(value), instructions[register as usize].operation) {
                (Some(known), _) if known != value => return false,
                (None, Operation::Unary(UnaryOperation::Not, a)) => goals.push((a, !value)),
                (None, Operation::Binary(operation @ (BinaryOperation::And | BinaryOperation::Or), a, b)) => {
                    if value == (operation == BinaryOperation::And) {
                        goals.extend([(a, value), (b, value)]);
                    } else {
                        self.clauses.push(([a, b], value));
                    }
                }
                _ => {}
            }
        }
        let Some((either, value)) = self.clauses.pop() else { return true };
        *branches += 1;
        *branches > BRANCHES_MAX || either.iter().any(|one| self.clone().allow(instructions, (*one, value), branches))
    }

    /// Removes a clause of which one register is decided, and returns the assignment that satisfies it.
    fn take_implied(&mut self) -> Option<(Register, bool)> {
        let known = |register: Register| self.values[register as usize];
        let at = self.clauses.iter().rposition(|([a, b], _)| known(*a).or(known(*b)).is_some())?;
        let ([a, b], value) = self.clauses.swap_remove(at);
        Some((if known(a) == Some(!value) || known(b) == Some(value) { b } else { a }, value))
    }
}
