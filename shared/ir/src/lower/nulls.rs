//! Lowers null propagation and the functions that handle nulls: `is_null`, `coalesce` and `nullif`.

use super::{Lowered, Lowerer, Term, untyped};
use crate::{BinaryOperation, Comparison, Input, Register, RegisterType};
use evalexpr::{Node, Operator};
use std::collections::BTreeMap;

impl Lowerer<'_> {
    /// Lowers an operation whose result is null if any operand is null. The operation is guarded, so that it cannot
    /// fail in those null rows.
    pub(super) fn strictly(
        &mut self,
        operands: &[Term],
        operation: impl Fn(&mut Self, &[Register]) -> Lowered<Register>,
    ) -> Lowered<Term> {
        let null = self.any_null(operands)?;
        let outer = self.guards.active;
        if let Some(null) = null {
            let there = self.not(null)?;
            self.guards.active = Some(self.within(there)?);
        }
        let registers: Vec<Register> = operands.iter().map(|operand| operand.register).collect();
        let register = self.by_cases(&registers, &operation)?;
        self.guards.active = outer;
        Ok(Term { register, null })
    }

    /// Returns a register that is true where any term is null, or `None` if no term can be null.
    pub(super) fn any_null(&mut self, terms: &[Term]) -> Lowered<Option<Register>> {
        let mut any = None;
        for null in terms.iter().filter_map(|term| term.null) {
            any = match any {
                Some(any) if any != null => Some(self.binary(BinaryOperation::Or, any, null, RegisterType::Boolean)?),
                _ => Some(null),
            };
        }
        Ok(any)
    }

    /// Returns a term of type `ty` that is null in every row.
    pub(super) fn null(&mut self, ty: RegisterType) -> Lowered<Term> {
        self.effects.makes_nulls = true;
        Ok(Term { register: self.constant(0, ty)?, null: Some(self.constant(1, RegisterType::Boolean)?) })
    }

    /// Returns the null flag of a column, or `None` if its nulls make the whole row null or are replaced by a binding.
    pub(super) fn nulls_of(&mut self, column: usize) -> Lowered<Option<Register>> {
        let name = &self.variables[column].0;
        let is_strict = self.formula.names().strict.contains(name) || self.binding(name).is_some();
        let input = Input::nulls(column);
        if is_strict { Ok(None) } else { self.input(input).map(Some) }
    }

    pub(super) fn is_null(&mut self, node: &Node) -> Lowered<Term> {
        // If the argument is a column, read only its null flag and not its values. This also works for text columns.
        let column = match node.operator() {
            Operator::VariableIdentifierRead { identifier } if !self.locals.contains(identifier) => {
                self.variables.iter().position(|(known, _)| known == identifier)
            }
            _ => None,
        };
        let null = match column {
            Some(column) => {
                self.cursor.take(node.operator());
                self.nulls_of(column)?
            }
            None => match self.optional(node)? {
                Some(term) => term.null,
                None => Some(self.constant(1, RegisterType::Boolean)?),
            },
        };
        let never = self.absent_flag()?;
        Ok(Term { register: null.unwrap_or(never), null: None })
    }

    /// Returns an always-false null flag, for a value that has no null flag. In a formula with loops, the flag is not
    /// constant-folded: a deferred row may still be null, so the null branch must contribute to the result type.
    fn absent_flag(&mut self) -> Lowered<Register> {
        if self.formula.names().has_loops { self.unfolded_false() } else { self.constant(0, RegisterType::Boolean) }
    }

    pub(super) fn coalesce(&mut self, nodes: &[Node]) -> Lowered<Term> {
        let always = self.constant(1, RegisterType::Boolean)?;
        let never = self.constant(0, RegisterType::Boolean)?;
        // `null` is true in the rows where all arguments so far are null.
        let mut null = always;
        let mut found: Option<Term> = None;
        for (index, node) in nodes.iter().enumerate() {
            let (next, assigned) = self.branch(null, node)?;
            self.join(Term { register: null, null: None }, &assigned, &BTreeMap::new())?;
            let Some(next) = next else { continue };
            found = Some(match found {
                None => next,
                Some(before) => {
                    let (next, before) = self.alike("coalesce", Some(next), Some(before))?;
                    Term { register: self.select(null, next.register, before.register)?, null: None }
                }
            });
            let absent = if index + 1 < nodes.len() { self.absent_flag()? } else { never };
            null = self.both(null, next.null.unwrap_or(absent))?;
        }
        let Some(found) = found else { return untyped("coalesce is null in every row") };
        Ok(Term { null: (null != never).then_some(null), ..found })
    }

    pub(super) fn null_if(&mut self, [value, other]: [&Node; 2]) -> Lowered<Term> {
        let value = self.value(value)?;
        let other = self.compared_with(value, other)?;
        self.effects.makes_nulls = true;
        let mut is_equal = self.by_cases(&[value.register, other.register], &|this, both| {
            this.comparison(Comparison::Equal, both[0], both[1])
        })?;
        if let Some(null) = other.null {
            let there = self.not(null)?;
            is_equal = self.both(there, is_equal)?;
        }
        let null = self.any_null(&[value, Term { null: Some(is_equal), ..value }])?;
        Ok(Term { null, ..value })
    }
}
