//! Lowers evalexpr's tree to the intermediate representation.
//!
//! This module walks the tree and hands each node to the module of its subject:
//!
//! - [`builder`] emits instructions, and [`guards`] keeps them from failing in rows that do not evaluate them.
//! - [`control`], [`nulls`] and [`variables`] lower branches, `try`, null propagation and assignments.
//! - [`operators`] lowers operators, and [`mixed`] handles numbers that are an int or a float depending on the row.
//! - [`loops`] lowers loops and indexing, and [`cells`] lowers the conversions of spreadsheet cells.
//! - [`functions`] dispatches calls to [`numbers`], [`dates`], [`decimals`], [`tables`], [`texts`] and [`calls`].

mod builder;
mod calls;
mod cells;
mod control;
mod dates;
mod decimals;
mod functions;
pub(super) mod guards;
mod loops;
mod mixed;
mod nulls;
mod numbers;
mod operators;
mod tables;
mod texts;
mod variables;

pub(super) use self::builder::{PLACEHOLDERS, intern_after};

use self::builder::Builder;
use self::guards::Guards;
use self::loops::Loops;
use self::variables::{Locals, assigned_operator};
use crate::{Register, RegisterType, TypedFormula, UnaryOperation};
use evalexpr::{Node, Operator, Value};
use quipu_formula::tree::{SpecialCall, TokenCursor, is_null, special_call};
use quipu_formula::{Formula, with_levels};
use quipu_kernel::decimal::DecimalFunction;
use quipu_spec::job::{ColumnType, Scalar};

/// The reason why a formula cannot be lowered, and its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}{}", .character.map(|at| format!(" at character {at}")).unwrap_or_default())]
pub struct Untyped {
    /// A message for the user.
    pub reason: String,
    /// The 1-based character position in the formula, if known.
    pub character: Option<usize>,
}

type Lowered<T> = Result<T, Untyped>;

fn untyped<T>(reason: impl Into<String>) -> Lowered<T> {
    Err(Untyped { reason: reason.into(), character: None })
}

impl TypedFormula {
    /// Lowers a formula for the columns `variables` and the constants `bindings`. A binding that has the name of a
    /// column replaces that column's nulls.
    ///
    /// # Errors
    /// The formula has a value that no register can hold, or whose type is not known statically.
    pub fn new(
        formula: &Formula,
        variables: &[(String, ColumnType)],
        bindings: &[(String, Scalar)],
    ) -> Result<Self, Untyped> {
        Self::lower(formula, variables, bindings, false)
    }

    /// Returns the number of decimal places of a formula's result, without lowering the conditions of its `if` calls.
    /// Use this when [`Self::new`] fails only because a condition cannot be lowered.
    pub fn places_of_branches(
        formula: &Formula,
        variables: &[(String, ColumnType)],
        bindings: &[(String, Scalar)],
    ) -> Option<u8> {
        Self::lower(formula, variables, bindings, true).ok()?.places
    }

    fn lower(
        formula: &Formula,
        variables: &[(String, ColumnType)],
        bindings: &[(String, Scalar)],
        skips_conditions: bool,
    ) -> Result<Self, Untyped> {
        let is_column = |name: &str| variables.iter().any(|(known, _)| known == name);
        let bounds =
            formula.loop_bounds(&is_column, bindings, formula.fuel_max()).or_else(|error| untyped(error.message))?;
        let mut lowerer = Lowerer {
            loops: Loops { bounds, ..Loops::default() },
            skips_conditions,
            formula,
            variables,
            bindings,
            cursor: TokenCursor::new(formula.tokens()),
            builder: Builder::new(),
            guards: Guards::default(),
            locals: Locals::default(),
            effects: Effects::default(),
        };
        let tree = formula.tree();
        // Reserve twice the usual stack for each level of the tree, because lowering one level takes up to 5 KiB in an
        // unoptimised build.
        let result = with_levels(2 * tree.depth(), || lowerer.value(tree.root()))?;
        if lowerer.effects.has_texts && lowerer.effects.has_try && formula.assigns() {
            // In the tree-walking evaluator, each `try` copies the assigned variables. Copying strings consumes fuel
            // that the engine would not count, so this formula is not lowered.
            return untyped("it has strings, assignments and try");
        }
        // The lowered form would give such a column a scale, and so another type than existing datasets have for it.
        if lowerer.effects.crosses_types && lowerer.is_decimal(result.register) {
            return untyped("its value is a decimal that depends on a comparison or conversion between types");
        }
        // The engine charges no fuel for constants in loops. If the formula has other strings, those may use the whole
        // fuel limit, so its loops must need no fuel.
        let has_texts = lowerer.effects.has_texts || lowerer.builder.has_tests();
        if lowerer.loops.fuel > if has_texts { 0 } else { formula.fuel_max() / 2 } {
            return untyped("the strings and tuples in its loops may exceed fuel_max");
        }
        let nulls = result.null.map(|null| Box::new(lowerer.finish(null, false, None)));
        Ok(lowerer.finish(result.register, true, nulls))
    }
}

/// The state of lowering one formula.
struct Lowerer<'a> {
    formula: &'a Formula,
    /// The names and types of the columns.
    variables: &'a [(String, ColumnType)],
    /// Constants by name. A constant that has the name of a column replaces that column's nulls.
    bindings: &'a [(String, Scalar)],
    /// Finds the token of each node. Nodes must be visited in source order.
    cursor: TokenCursor<'a>,
    builder: Builder,
    guards: Guards,
    locals: Locals,
    effects: Effects,
    loops: Loops,
    /// Whether the conditions of `if` calls are left out, because only the result's type is needed. If so, the emitted
    /// instructions must not be run.
    skips_conditions: bool,
}

/// Properties of the whole formula that are collected during lowering.
#[derive(Default)]
struct Effects {
    /// Whether a row can be null although none of its inputs is. See [`TypedFormula::makes_nulls`].
    makes_nulls: bool,
    /// The number of expensive calls per row. See [`TypedFormula::calls`].
    calls: u64,
    /// Whether a failed row may still succeed on the tree-walking evaluator. See [`TypedFormula::defers`].
    defers: bool,
    /// Whether the formula consumes fuel for strings. See [`TypedFormula::has_texts`].
    has_texts: bool,
    /// Whether a value is an int in some rows and a decimal in others. See [`TypedFormula::mixes_decimals`].
    mixes_decimals: bool,
    has_try: bool,
    /// Whether it compares a decimal with any float, searches a table of strings for a date or timestamp, or parses a
    /// timestamp in a time zone, outside the conditions of `if`.
    crosses_types: bool,
}

/// A value and its null flag. The value is arbitrary in rows where it is null.
#[derive(Clone, Copy, PartialEq)]
struct Term {
    register: Register,
    /// The register that is true in the rows where the value is null. `None` if no flag is needed, because the value
    /// can be null only in rows whose result is null anyway.
    null: Option<Register>,
}

impl Lowerer<'_> {
    /// Adds the position of `token` to an error that has none.
    fn with_position<T>(&self, token: Option<usize>, result: Lowered<T>) -> Lowered<T> {
        result.map_err(|mut untyped| {
            if untyped.character.is_none()
                && let Some(token) = token.and_then(|token| self.formula.tokens().get(token))
            {
                let before = self.formula.text().get(..token.start).unwrap_or_default();
                untyped.character = Some(before.chars().count() + 1);
            }
            untyped
        })
    }

    /// Lowers a node. Returns `None` for the literal `null`, which has no type.
    fn optional(&mut self, node: &Node) -> Lowered<Option<Term>> {
        match (node.operator(), node.children()) {
            (Operator::RootNode, [only]) => self.optional(only),
            (operator, _) if is_null(operator) => Ok(None),
            _ => self.value(node).map(Some),
        }
    }

    /// Lowers a node that must have a typed value.
    fn value(&mut self, node: &Node) -> Lowered<Term> {
        let children = node.children();
        let literal = |register: Lowered<Register>| Ok(Term { register: register?, null: None });
        match (node.operator(), children) {
            (Operator::RootNode, [only]) => self.value(only),
            (Operator::RootNode, _) => untyped("its value is empty"),
            (Operator::Const { value }, _) => match value {
                Value::Int(int) => literal(self.constant(*int as u64, RegisterType::Int)),
                Value::Float(float) => literal(self.constant(float.to_bits(), RegisterType::Float)),
                Value::Boolean(boolean) => literal(self.constant((*boolean).into(), RegisterType::Boolean)),
                Value::String(text) => literal(self.text_constant(text)),
                Value::Tuple(_) | Value::Empty => untyped("it has a tuple"),
            },
            (operator, _) if is_null(operator) => untyped("it computes with null"),
            (Operator::VariableIdentifierRead { identifier }, _) => {
                let token = self.cursor.take(node.operator());
                let read = self.read(identifier);
                self.with_position(token, read)
            }
            (Operator::Chain, [first @ .., last]) => {
                for statement in first {
                    self.statement(statement)?;
                }
                self.value(last)
            }
            (Operator::Tuple, _) => untyped("its value is a tuple"),
            (Operator::FunctionIdentifier { identifier }, [argument]) => {
                let token = self.cursor.take(node.operator());
                let called = match special_call(node) {
                    Some(SpecialCall::If(parts)) => self.choice(parts),
                    Some(SpecialCall::IsNull(value)) => self.is_null(value),
                    Some(SpecialCall::Coalesce(values)) => self.coalesce(values),
                    Some(SpecialCall::NullIf(parts)) => self.null_if(parts),
                    Some(SpecialCall::Try(parts)) => self.attempt(parts),
                    Some(SpecialCall::Loop(call)) => self.lower_loop(call),
                    Some(SpecialCall::Cell(usage, value)) => self.cell(identifier, usage, value),
                    Some(SpecialCall::CellList(_)) => untyped("it has a tuple"),
                    None => self.index_or_call(node, identifier, argument),
                };
                self.with_position(token, called)
            }
            (operator @ (Operator::And | Operator::Or), [left, right]) => {
                let a = self.value(left)?;
                let token = self.cursor.take(operator);
                let lowered = self.logic(operator, a, right);
                self.with_position(token, lowered)
            }
            (Operator::Neg, [operand]) => {
                let token = self.cursor.take(node.operator());
                let a = self.value(operand)?;
                let negated = self.strictly(&[a], |this, registers| match this.ty(registers[0]) {
                    RegisterType::Int => this.unary(UnaryOperation::NegateInt, registers[0], RegisterType::Int),
                    RegisterType::Float => this.unary(UnaryOperation::NegateFloat, registers[0], RegisterType::Float),
                    RegisterType::Decimal => this.decimal_unary(DecimalFunction::Negate, registers[0]),
                    other => untyped(format!("the negative of a {} fails in every row", other.name())),
                });
                self.with_position(token, negated)
            }
            (Operator::Not, [operand]) => {
                let token = self.cursor.take(node.operator());
                let a = self.value(operand)?;
                let inverted = self.strictly(&[a], |this, registers| {
                    this.all(registers, RegisterType::Boolean, "!")?;
                    this.not(registers[0])
                });
                self.with_position(token, inverted)
            }
            (operator, [left, right]) if assigned_operator(operator).is_none() => {
                if let Some(compared) = self.text_comparison(operator, [left, right]) {
                    return compared;
                }
                let (operands, token) = self.operands(operator, [left, right])?;
                let result =
                    self.strictly(&operands, |this, registers| this.operator(operator, registers[0], registers[1]));
                self.with_position(token, result)
            }
            _ => untyped("an assignment has no value"),
        }
    }

    /// Lowers a statement of a chain. Its value is dropped, so only assignments and operations that can fail remain.
    fn statement(&mut self, node: &Node) -> Lowered<()> {
        match (node.operator(), node.children()) {
            (Operator::RootNode, [only]) => self.statement(only),
            (Operator::RootNode, []) => Ok(()),
            (Operator::Chain, statements) => statements.iter().try_for_each(|statement| self.statement(statement)),
            (operator, _)
                if self.formula.names().has_loops
                    && let Some(SpecialCall::If(parts)) = special_call(node) =>
            {
                let token = self.cursor.take(operator);
                let lowered = self.conditional_statement(parts);
                self.with_position(token, lowered)
            }
            (operator, [target, right]) if assigned_operator(operator).is_some() => {
                let Operator::VariableIdentifierWrite { identifier } = target.operator() else {
                    return untyped("it assigns to something other than a name");
                };
                self.cursor.take(target.operator());
                let token = self.cursor.take(operator);
                let assigned = self.assignment(operator, identifier, right);
                self.with_position(token, assigned)
            }
            _ => self.value(node).map(|_| ()),
        }
    }
}
