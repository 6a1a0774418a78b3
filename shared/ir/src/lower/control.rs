//! Lowers `if`, `&&`, `||` and `try`. Both branches are computed under guards, and a `Select` merges their values and
//! their assignments.

use super::variables::BranchAssignments;
use super::{Lowered, Lowerer, Term, untyped};
use crate::{BinaryOperation, Operation, Register, RegisterType};
use evalexpr::{Node, Operator};
use quipu_formula::tree::assigns;
use std::collections::{BTreeMap, BTreeSet};

impl Lowerer<'_> {
    /// Lowers `if`.
    pub(super) fn choice(&mut self, [condition, yes, no]: [&Node; 3]) -> Lowered<Term> {
        let is_skipped = self.skips_conditions && !condition.iter().any(|node| assigns(node.operator()));
        let crosses_types = self.effects.crosses_types;
        let condition =
            if is_skipped { Term { register: self.unfolded_false()?, null: None } } else { self.value(condition)? };
        // A decimal column has a scale even if a condition is not lowered; see `places_of_branches`.
        self.effects.crosses_types = crosses_types;
        self.all(&[condition.register], RegisterType::Boolean, "if")?;
        let otherwise = self.not(condition.register)?;
        let (yes, assigned) = self.branch_of(condition, condition.register, yes)?;
        let (no, assigned_otherwise) = self.branch_of(condition, otherwise, no)?;
        self.join(condition, &assigned, &assigned_otherwise)?;
        let (yes, no) = self.alike("if", yes, no)?;
        let chosen = self.choose(condition.register, yes, no)?;
        Ok(Term { null: self.any_null(&[condition, chosen])?, ..chosen })
    }

    /// Lowers an `if` whose value is unused, so its branches may be assignments or empty. Rows whose condition is null
    /// are deferred to the tree-walking evaluator, which is supported only in formulas that have a loop.
    pub(super) fn conditional_statement(&mut self, [condition, yes, no]: [&Node; 3]) -> Lowered<()> {
        let condition = self.value(condition)?;
        self.all(&[condition.register], RegisterType::Boolean, "if")?;
        let register = self.not_null(condition)?;
        let otherwise = self.not(register)?;
        let ((), yes) = self.guarded(register, |this| this.statement(yes))?;
        let ((), no) = self.guarded(otherwise, |this| this.statement(no))?;
        self.join(Term { register, null: None }, &yes, &no)
    }

    /// Lowers `&&` and `||`. The right operand is skipped in rows where the left operand determines the result.
    pub(super) fn logic(&mut self, operator: &Operator, a: Term, right: &Node) -> Lowered<Term> {
        let is_and = *operator == Operator::And;
        let left = self.null_as(a, is_and)?;
        let undecided = if is_and { left } else { self.not(left)? };
        let (b, assigned) = self.branch(undecided, right)?;
        self.join(Term { register: undecided, null: None }, &assigned, &BTreeMap::new())?;
        let b = b.map_or_else(|| self.null(RegisterType::Boolean), Ok)?;
        self.three_valued(is_and, a, b)
    }

    /// Combines the operands of `&&` or `||`. The result is null only where neither operand alone determines it.
    pub(super) fn three_valued(&mut self, is_and: bool, a: Term, b: Term) -> Lowered<Term> {
        let operation = if is_and { BinaryOperation::And } else { BinaryOperation::Or };
        let (left, right) = (self.null_as(a, is_and)?, self.null_as(b, is_and)?);
        let register = self.binary(operation, left, right, RegisterType::Boolean)?;
        let Some(has_null) = self.any_null(&[a, b])? else { return Ok(Term { register, null: None }) };
        let undecided = if is_and { register } else { self.not(register)? };
        Ok(Term { register, null: Some(self.both(undecided, has_null)?) })
    }

    /// Replaces the nulls in a boolean operand with the operator's identity: true for `&&`, and false for `||`.
    fn null_as(&mut self, operand: Term, is_and: bool) -> Lowered<Register> {
        self.all(&[operand.register], RegisterType::Boolean, if is_and { "&&" } else { "||" })?;
        match operand.null {
            None => Ok(operand.register),
            Some(null) if is_and => self.either(operand.register, null),
            Some(null) => {
                let there = self.not(null)?;
                self.both(operand.register, there)
            }
        }
    }

    /// Lowers `try`. Assignments in the first argument take effect only in rows where it succeeds.
    pub(super) fn attempt(&mut self, [value, otherwise]: [&Node; 2]) -> Lowered<Term> {
        let always = self.constant(1, RegisterType::Boolean)?;
        let never = self.constant(0, RegisterType::Boolean)?;
        self.effects.has_try = true;
        let outer = self.guards.caught.replace(never);
        let (value, assigned) = self.branch(always, value)?;
        let mut fails = std::mem::replace(&mut self.guards.caught, outer).unwrap_or(never);
        if self.effects.defers && fails == never {
            // No failure is predicted here, but a row may still fail and be re-evaluated by the tree-walking evaluator,
            // which then uses the fallback. Keep the fallback from being folded away, so that its type contributes to
            // the result type.
            fails = self.unfolded_false()?;
        }
        let works = self.not(fails)?;
        self.join(Term { register: works, null: None }, &assigned, &BTreeMap::new())?;
        let (otherwise, assigned) = self.branch(fails, otherwise)?;
        self.join(Term { register: fails, null: None }, &assigned, &BTreeMap::new())?;
        let (value, otherwise) = self.alike("try", value, otherwise)?;
        self.choose(fails, otherwise, value)
    }

    /// Returns a register that is always false but is hidden from constant folding. A `Select` with this condition
    /// therefore keeps both of its alternatives.
    pub(super) fn unfolded_false(&mut self) -> Lowered<Register> {
        let never = self.constant(0, RegisterType::Boolean)?;
        self.emit(Operation::Binary(BinaryOperation::And, never, never), RegisterType::Boolean)
    }

    /// Lowers a branch that is taken where `when` holds and `condition` is not null.
    fn branch_of(
        &mut self,
        condition: Term,
        when: Register,
        node: &Node,
    ) -> Lowered<(Option<Term>, BranchAssignments)> {
        let when = match condition.null {
            None => when,
            Some(null) => {
                let there = self.not(null)?;
                self.both(there, when)?
            }
        };
        self.branch(when, node)
    }

    /// Lowers `node` under the guard `when` and rolls back its assignments. Returns its value (`None` for the literal
    /// `null`) and those assignments.
    pub(super) fn branch(&mut self, when: Register, node: &Node) -> Lowered<(Option<Term>, BranchAssignments)> {
        self.guarded(when, |this| this.optional(node))
    }

    fn guarded<T>(
        &mut self,
        when: Register,
        lower: impl FnOnce(&mut Self) -> Lowered<T>,
    ) -> Lowered<(T, BranchAssignments)> {
        let outer = self.guards.active;
        self.guards.active = Some(self.within(when)?);
        let checkpoint = self.locals.begin_branch();
        let value = lower(self)?;
        let assignments = self.locals.end_branch(checkpoint);
        self.guards.active = outer;
        Ok((value, assignments))
    }

    /// Merges the variable assignments of two branches. Each variable gets its value from `yes` where `condition` is
    /// true, and from `no` elsewhere.
    pub(super) fn join(&mut self, condition: Term, yes: &BranchAssignments, no: &BranchAssignments) -> Lowered<()> {
        let names: BTreeSet<&String> = yes.keys().chain(no.keys()).collect();
        for name in names {
            if !(yes.contains_key(name) && no.contains_key(name)) && self.type_of(name)?.is_none() {
                // The variable is new and only one branch assigns it, so whether it is defined depends on the row.
                self.locals.assign(name, None);
                continue;
            }
            if condition.null.is_some() {
                return untyped("it assigns a variable in a branch whose condition may be null");
            }
            let mut after = |assignments: &BranchAssignments| match assignments.get(name) {
                Some(assigned) => Ok(*assigned),
                None if self.type_of(name)?.is_some() => self.read(name).map(Some),
                None => Ok(None),
            };
            let (yes, no) = (after(yes)?, after(no)?);
            let assigned = match (yes, no) {
                (Some(yes), Some(no)) if self.ty(yes.register) == self.ty(no.register) => {
                    Some(self.choose(condition.register, yes, no)?)
                }
                _ => None,
            };
            self.locals.assign(name, assigned);
        }
        Ok(())
    }

    /// Selects between two terms, including their null flags.
    pub(super) fn choose(&mut self, condition: Register, yes: Term, no: Term) -> Lowered<Term> {
        let null = if yes.null.is_some() || no.null.is_some() {
            let never = self.constant(0, RegisterType::Boolean)?;
            Some(self.select(condition, yes.null.unwrap_or(never), no.null.unwrap_or(never))?)
        } else {
            None
        };
        Ok(Term { register: self.select(condition, yes.register, no.register)?, null })
    }

    /// Unifies the types of two values. The literal `null` takes the type of the other value.
    pub(super) fn alike(&mut self, name: &str, a: Option<Term>, b: Option<Term>) -> Lowered<(Term, Term)> {
        let (a, b) = match (a, b) {
            (Some(a), Some(b)) => (a, b),
            (Some(a), None) => (a, self.null(self.ty(a.register))?),
            (None, Some(b)) => (self.null(self.ty(b.register))?, b),
            (None, None) => return untyped(format!("{name} is null in every row")),
        };
        self.check_alike(name, a.register, b.register)?;
        Ok((a, b))
    }
}
