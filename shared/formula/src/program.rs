//! The executable tree of a formula, built from evalexpr's parse tree. Variables are resolved to slots, and functions
//! and operators to their implementations. Conditionals have their own node types, because evalexpr would evaluate
//! every branch.

use super::functions::FunctionInfo;
use super::indexed::IndexedVariable;
use super::lowering::LoopKind;
use super::operators::BinaryBody;
use super::parse::{Formula, IndexCall};
use super::stack::with_levels;
use super::tree::{LoopCall, SpecialCall, TokenCursor, is_null, special_call, unwrapped};
use super::value::Value;
use evalexpr::{Node, Operator};

/// The index of a node (a `Part`) in a `Program`.
pub(super) type PartId = usize;

/// The index of the token that a node was parsed from, which gives the position of an error.
pub(super) type TokenIndex = Option<usize>;

pub(super) enum Part {
    Constant(Value),
    Null,
    /// Reads a variable's slot.
    Read(usize),
    /// Assigns to a slot. A compound assignment first applies its operator to the old and the new value.
    Assign(usize, Option<BinaryBody>, PartId, TokenIndex),
    Negate(PartId, TokenIndex),
    Not(PartId, TokenIndex),
    Binary(BinaryBody, [PartId; 2], TokenIndex),
    And([PartId; 2], TokenIndex),
    Or([PartId; 2], TokenIndex),
    /// Computes the value that `&&=` (if the flag is true) or `||=` (if it is false) assigns. These operators evaluate
    /// their right side first and do not short-circuit.
    LogicAssigned(bool, [PartId; 2], TokenIndex),
    /// An `if`: the condition and the two branches. Only one branch is evaluated.
    If([PartId; 3], TokenIndex),
    IsNull(PartId),
    Coalesce(Box<[PartId]>),
    NullIf([PartId; 2]),
    /// A `try`: the expression, its fallback on failure, and the slots that the expression assigns.
    Try([PartId; 2], Box<[usize]>),
    /// Calls a `cell::` function. The slot is that of its argument, if a null there is a blank cell.
    Cell(&'static FunctionInfo, PartId, Option<usize>, TokenIndex),
    /// A `cell::list`, and whether it serves as the argument list of a call.
    CellList(Box<[PartId]>, bool),
    /// Calls a function. Several arguments are passed as one tuple.
    Call(Callee, PartId, TokenIndex),
    /// The arguments of a call.
    Arguments(Box<[PartId]>),
    Tuple(Box<[PartId]>),
    Chain(Box<[PartId]>),
    Loop(Box<LoopPart>),
    Element(Box<ElementPart>),
}

pub(super) struct LoopPart {
    pub(super) kind: LoopKind,
    /// See [`LoopCall::id`].
    pub(super) id: usize,
    /// The slot of the loop's variable.
    pub(super) variable: usize,
    /// The arguments that are evaluated before the first step.
    pub(super) once: Vec<PartId>,
    /// The body or function, and then the condition if there is one.
    pub(super) repeated: Vec<RepeatedPart>,
    pub(super) token: TokenIndex,
}

/// An argument that each step of a loop evaluates, with the slots that it assigns.
pub(super) struct RepeatedPart {
    pub(super) part: PartId,
    pub(super) assigned: Box<[usize]>,
}

/// Reads an element of the variable in `slot`, without copying the others.
pub(super) struct ElementPart {
    pub(super) function: &'static FunctionInfo,
    pub(super) slot: usize,
    pub(super) draw: Option<IndexedVariable>,
    pub(super) index: PartId,
    pub(super) token: TokenIndex,
}

#[derive(Clone, Copy)]
pub(super) enum Callee {
    Named(&'static FunctionInfo),
    /// A custom function, by its index.
    Custom(usize),
    Unknown,
}

impl Callee {
    /// Returns whether the function treats tuple literals in a call as nested argument lists rather than as tuple
    /// values.
    pub(super) fn takes_tables(self) -> bool {
        matches!(self, Self::Named(info) if info.takes_tables)
    }
}

pub(super) struct Program {
    parts: Vec<Part>,
    root: PartId,
    depth: usize,
    scalar_only: bool,
}

impl Program {
    pub(super) fn new(formula: &Formula) -> Self {
        let tree = formula.tree();
        let mut compiler =
            Compiler { formula, cursor: TokenCursor::new(formula.tokens()), parts: Vec::new(), scalar_only: true };
        let root = with_levels(tree.depth(), || compiler.part(tree.root(), false));
        Self { parts: compiler.parts, root, depth: tree.depth(), scalar_only: compiler.scalar_only }
    }

    pub(super) fn part(&self, part: PartId) -> &Part {
        &self.parts[part]
    }

    pub(super) fn root(&self) -> PartId {
        self.root
    }

    /// Returns the maximum recursion depth of an evaluation.
    pub(super) fn depth(&self) -> usize {
        self.depth
    }

    /// Returns whether scalar inputs produce only scalars, apart from argument lists, and nothing is repeated.
    pub(super) fn scalar_only(&self) -> bool {
        self.scalar_only
    }
}

struct Compiler<'a> {
    formula: &'a Formula,
    cursor: TokenCursor<'a>,
    parts: Vec<Part>,
    scalar_only: bool,
}

impl Compiler<'_> {
    /// Compiles a node. `argument` is true if the node is the argument of a function.
    fn part(&mut self, node: &Node, argument: bool) -> PartId {
        let operator = node.operator();
        let part = match (operator, node.children()) {
            (Operator::RootNode, [only]) => return self.part(only, argument),
            (Operator::Tuple, elements) if argument => Part::Arguments(self.all(elements)),
            (Operator::Tuple, elements) => {
                self.scalar_only = false;
                Part::Tuple(self.all(elements))
            }
            (Operator::Chain, statements) => Part::Chain(self.all(statements)),
            (Operator::Const { value }, _) => {
                self.scalar_only &= !matches!(value, evalexpr::Value::String(_));
                Part::Constant(value.into())
            }
            (operator, _) if is_null(operator) => Part::Null,
            (Operator::VariableIdentifierRead { identifier }, _) => Part::Read(self.slot(identifier)),
            (Operator::Neg, [operand]) => {
                let token = self.cursor.take(operator);
                Part::Negate(self.part(operand, false), token)
            }
            (Operator::Not, [operand]) => {
                let token = self.cursor.take(operator);
                Part::Not(self.part(operand, false), token)
            }
            (Operator::FunctionIdentifier { identifier }, [list]) => {
                let token = self.cursor.take(operator);
                match special_call(node) {
                    Some(SpecialCall::If(parts)) => Part::If(parts.map(|part| self.part(part, false)), token),
                    Some(SpecialCall::IsNull(value)) => Part::IsNull(self.part(value, false)),
                    Some(SpecialCall::Coalesce(values)) => Part::Coalesce(self.all(values)),
                    Some(SpecialCall::NullIf(parts)) => Part::NullIf(parts.map(|part| self.part(part, false))),
                    Some(SpecialCall::Try([value, otherwise])) => {
                        let (value, assigned) = self.with_assigned(value);
                        Part::Try([value, self.part(otherwise, false)], assigned)
                    }
                    Some(SpecialCall::Loop(call)) => self.loop_part(call, token),
                    None if let Some(call) = self.formula.index_call(node) => self.element(&call, token),
                    Some(SpecialCall::CellList(values)) => {
                        self.scalar_only &= argument;
                        Part::CellList(self.all(values), argument)
                    }
                    Some(SpecialCall::Cell(_, value)) if let Callee::Named(info) = self.callee(identifier) => {
                        let slot = self.formula.cell_variable(value).map(|name| self.slot(name));
                        Part::Cell(info, self.part(value, false), slot, token)
                    }
                    Some(SpecialCall::Cell(..)) | None => {
                        let callee = self.callee(identifier);
                        let argument = if callee.takes_tables() { self.tables(list) } else { self.part(list, true) };
                        Part::Call(callee, argument, token)
                    }
                }
            }
            (_, [left, right]) => match left.operator() {
                Operator::VariableIdentifierWrite { identifier } => {
                    let token = self.cursor.take(operator);
                    let (slot, mut value) = (self.slot(identifier), self.part(right, false));
                    if matches!(operator, Operator::AndAssign | Operator::OrAssign) {
                        let operands = [self.parts.len(), value];
                        self.parts.push(Part::Read(slot));
                        self.parts.push(Part::LogicAssigned(*operator == Operator::AndAssign, operands, token));
                        value = self.parts.len() - 1;
                    }
                    Part::Assign(slot, self.formula.binary_body(operator), value, token)
                }
                _ => {
                    let left = self.part(left, false);
                    let token = self.cursor.take(operator);
                    let operands = [left, self.part(right, false)];
                    match (operator, self.formula.binary_body(operator)) {
                        (_, Some(body)) => Part::Binary(body, operands, token),
                        (Operator::And, None) => Part::And(operands, token),
                        _ => Part::Or(operands, token),
                    }
                }
            },
            _ => Part::Constant(Value::Empty),
        };
        self.parts.push(part);
        self.parts.len() - 1
    }

    /// Compiles a node, and also returns the slots that it assigns.
    fn with_assigned(&mut self, node: &Node) -> (PartId, Box<[usize]>) {
        let before = self.parts.len();
        let part = self.part(node, false);
        let assigned = self.parts[before..].iter().filter_map(|part| match part {
            Part::Assign(slot, ..) => Some(*slot),
            _ => None,
        });
        (part, assigned.collect())
    }

    fn loop_part(&mut self, call: LoopCall<'_>, token: TokenIndex) -> Part {
        self.scalar_only = false;
        let (mut once, mut repeated) = (Vec::new(), Vec::new());
        for (argument, is_repeated) in call.arguments() {
            let (part, assigned) = self.with_assigned(argument);
            if is_repeated {
                repeated.push(RepeatedPart { part, assigned });
            } else {
                once.push(part);
            }
        }
        let variable = self.slot(call.variable);
        Part::Loop(Box::new(LoopPart { kind: call.kind, id: call.id(), variable, once, repeated, token }))
    }

    fn element(&mut self, call: &IndexCall<'_>, token: TokenIndex) -> Part {
        self.scalar_only = false;
        let (slot, index) = (self.slot(call.name), self.part(call.index, false));
        let draw = self.formula.definitions().name_table().indexed(call.name).cloned();
        Part::Element(Box::new(ElementPart { function: call.function, slot, draw, index, token }))
    }

    /// Compiles the arguments of a function that takes an inline table. Tuple literals among the arguments become
    /// nested argument lists, not tuple values.
    fn tables(&mut self, argument: &Node) -> PartId {
        let argument = unwrapped(argument);
        if argument.operator() != &Operator::Tuple {
            return self.part(argument, true);
        }
        let arguments = argument.children().iter().map(|element| self.part(element, true)).collect();
        self.parts.push(Part::Arguments(arguments));
        self.parts.len() - 1
    }

    fn all(&mut self, nodes: &[Node]) -> Box<[PartId]> {
        nodes.iter().map(|node| self.part(node, false)).collect()
    }

    fn callee(&mut self, name: &str) -> Callee {
        let found = self.formula.function(name);
        self.scalar_only &= found.is_some_and(|info| info.from_scalars);
        let own = || self.formula.custom_functions().iter().position(|function| function.name() == name);
        match found {
            Some(info) => Callee::Named(info),
            None => own().map_or(Callee::Unknown, Callee::Custom),
        }
    }

    fn slot(&self, name: &str) -> usize {
        self.formula.names().slot(name).unwrap_or(usize::MAX)
    }
}
