//! Static type inference. It reports the operators and [calls](super::call_types) that fail for their types in every
//! row that reaches them, and notes on likely mistakes.

use super::check::Symbols;
use super::dates;
use super::decimals;
use super::error::{ErrorCode, FormulaError, echo};
use super::inlining::plain_name;
use super::loop_syntax::ELEMENT;
use super::lowering::LoopKind;
use super::meter::ValueFailure;
use super::notation;
use super::parse::{Formula, IndexCall};
use super::scan;
use super::stack::with_levels;
use super::tree::{LoopCall, SpecialCall, TokenCursor, is_null, nodes_of, special_call, target, unwrapped};
use super::value;
use evalexpr::{Node, Operator, Value};
use quipu_spec::job::ColumnType;
use quipu_syntax::type_set::{ElementTypes, TypeSet, ValueShape};
use std::collections::HashMap;
use std::mem;

/// Maximum number of warnings per formula. Users would not read more.
const NOTES_MAX: usize = 3;
/// The maximum number of type errors that are reported. Locating an error scans the text before it, so this limit
/// bounds the cost.
const ERRORS_MAX: usize = 16;
/// The maximum length of a tuple variable whose element types are tracked. Each use takes time linear in the length.
const ELEMENTS_MAX: usize = 64;

/// The words that begin the warning about a type error that only some rows reach.
pub const FAILING_BRANCH_NOTE: &str = "a row that takes this branch fails";
const SEMICOLON_NOTE: &str = "a formula that ends with ; has no value: leave that out";
const ASSIGNMENT_NOTE: &str = "= assigns and has no value: write == to compare";

/// The type of a formula's non-null values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormulaType {
    /// The same type in every row.
    One(ColumnType),
    /// An int in some rows and a float in others. An example is `max(x, 0)` for a float column `x`.
    IntOrFloat,
    /// Tuples, another mix of types, or a function result of unknown type.
    Any,
}

impl FormulaType {
    /// Returns the type if it is the same in every row.
    pub fn one(self) -> Option<ColumnType> {
        if let Self::One(ty) = self { Some(ty) } else { None }
    }

    /// Returns the type that grouped aggregation uses for the values. A mix of ints and floats is aggregated as floats.
    pub fn in_groups(self) -> Option<ColumnType> {
        if self == Self::IntOrFloat { Some(ColumnType::Float) } else { self.one() }
    }
}

/// The sources of an inferred type. They decide how a type conflict is reported.
#[derive(Clone, Copy, Default)]
pub(super) struct Basis {
    /// The type depends on a variable in [`Symbols::assumed`].
    pub(super) is_assumed: bool,
    /// The type depends on a value of unknown type, so the set may include types that never occur.
    pub(super) is_unknown: bool,
    /// The type comes from a tuple, its elements, or the common type of a function's arguments. A conflict is then an
    /// error only if every row fails.
    pub(super) is_indirect: bool,
}

impl Basis {
    fn include(&mut self, other: Self) {
        self.is_assumed |= other.is_assumed;
        self.is_unknown |= other.is_unknown;
        self.is_indirect |= other.is_indirect;
    }
}

#[derive(Clone)]
pub(super) struct InferredType {
    pub(super) shape: ValueShape,
    pub(super) basis: Basis,
}

impl From<TypeSet> for InferredType {
    fn from(types: TypeSet) -> Self {
        Self { shape: types.into(), basis: Basis::default() }
    }
}

impl Formula {
    /// Returns a few warnings about likely mistakes, such as integer division, chained `^`, or a literal that shadows a
    /// column.
    pub fn notes(&self, symbols: &Symbols) -> Vec<String> {
        let is_column = |name: &str| self.definitions().name_table().quoted(name).is_some();
        self.notes_among(symbols, &|name| is_column(name) || self.has_variable(symbols, name))
    }

    /// Like [`Self::notes`], but `symbols` may omit variables that the formula does not read. Without `vars_only`, any
    /// name after `//` might then be a variable, so the warning that `//` is not a division applies to every name.
    pub fn notes_with_unknown_variables(&self, symbols: &Symbols) -> Vec<String> {
        if symbols.policy.vars_only.is_some() { self.notes(symbols) } else { self.notes_among(symbols, &|_| true) }
    }

    /// Whether a variable of this name exists or is declared, even if the formula does not read it.
    fn has_variable(&self, symbols: &Symbols, name: &str) -> bool {
        let mut known = symbols.variables.iter().chain(symbols.policy.vars_only.iter().flatten());
        self.definitions().name_table().is_other(name) || known.any(|(own, _)| own == name)
    }

    fn notes_among(&self, symbols: &Symbols, is_variable: &dyn Fn(&str) -> bool) -> Vec<String> {
        let mut findings = Findings::new(self, symbols);
        self.name_warnings(symbols).iter().for_each(|warning| findings.note(warning.clone()));
        for literal in self.given_tokens().iter().filter(|token| token.kind == scan::Kind::Literal) {
            let name = self.text().get(literal.start..literal.end).unwrap_or_default();
            // Check that the token is also spelled as a literal. A named constant that is compared with a 32-bit float
            // column has been rewritten to a literal token, and needs no warning.
            if scan::is_literal(name) && self.has_variable(symbols, name) {
                let name = echo(name);
                findings
                    .note(format!("{name} in the formula is a literal, not the variable of that name: write `{name}`"));
            }
        }
        notation::notes(self, is_variable).take(NOTES_MAX).for_each(|note| findings.note(note));
        if findings.visit_all() == TypeSet::EMPTY {
            findings.notes.splice(..0, self.why_empty().map(String::from));
            findings.notes.truncate(NOTES_MAX);
        }
        findings.notes
    }

    /// Returns a warning that explains the likely mistake, if the formula yields no value.
    fn why_empty(&self) -> Option<&'static str> {
        match self.given_tokens().last().map(|token| token.kind) {
            Some(scan::Kind::Semicolon) => Some(SEMICOLON_NOTE),
            _ => self.assigns().then_some(ASSIGNMENT_NOTE),
        }
    }

    /// Returns errors for operators and functions whose operands have the wrong type in every row.
    /// The variables in `refused` have errors of their own, and cause none here.
    pub(super) fn type_errors(&self, symbols: &Symbols, refused: &[&str]) -> Vec<FormulaError> {
        let mut findings = Findings::new(self, symbols);
        findings.assigned.extend(refused.iter().map(|name| (*name, TypeSet::ANY.into())));
        findings.visit_all();
        findings.errors
    }

    /// Returns whether the formula's value may have exactly this type.
    pub fn may_give(&self, symbols: &Symbols, ty: ColumnType) -> bool {
        !Findings::new(self, symbols).visit_all().is_never(TypeSet::from_column(Some(ty)))
    }

    /// Returns whether every value has the type `wanted`. An int counts as a float and as a decimal.
    pub fn always_gives(&self, symbols: &Symbols, wanted: ColumnType) -> bool {
        Findings::new(self, symbols).visit_all().is_always(accepted_as(wanted))
    }

    /// Checks that the formula's value can have the type `wanted`. An int counts as a float and as a decimal.
    ///
    /// # Errors
    /// The value has another type in every row or, with the profile for end users, in any branch.
    pub fn check_result(&self, symbols: &Symbols, wanted: ColumnType) -> Result<(), FormulaError> {
        let mut findings = Findings::new(self, symbols);
        let (given, accepted) = (findings.visit_all(), accepted_as(wanted));
        let is_mixed = self.is_end_user() && !findings.basis.is_unknown && !given.is_always(accepted);
        if !given.is_never(accepted) && !is_mixed {
            return Ok(());
        }
        let mut message = format!("the formula gives {}, where its value must be {}", given.describe(), wanted.name());
        if given == TypeSet::EMPTY
            && let Some(note) = self.why_empty()
        {
            message = format!("{message}; {note}");
        }
        let (text, start) = (self.text(), self.given_tokens().first().map_or(0, |token| token.start));
        let end = self.given_tokens().last().map_or(text.len(), |token| token.end);
        Err(FormulaError::new(ErrorCode::WrongType, message).with_span(text, start..end))
    }

    /// Infers the type of the formula's value.
    pub fn value_type(&self, symbols: &Symbols) -> FormulaType {
        let given = Findings::new(self, symbols).visit_all();
        match ColumnType::ALL.into_iter().find(|ty| TypeSet::from_column(Some(*ty)) == given) {
            Some(ty) => FormulaType::One(ty),
            None if given == TypeSet::INT | TypeSet::FLOAT => FormulaType::IntOrFloat,
            None => FormulaType::Any,
        }
    }

    /// Whether the formula's value is an int in some rows and a decimal in the others.
    pub fn is_int_or_decimal(&self, symbols: &Symbols) -> bool {
        Findings::new(self, symbols).visit_all() == TypeSet::INT | TypeSet::DECIMAL
    }

    /// Returns the number of nodes in the tree.
    pub fn nodes(&self) -> usize {
        self.tree().nodes()
    }
}

pub(super) struct Findings<'a> {
    pub(super) formula: &'a Formula,
    pub(super) symbols: &'a Symbols,
    cursor: TokenCursor<'a>,
    /// The types of the variables assigned so far.
    assigned: HashMap<&'a str, InferredType>,
    /// The number of conditional branches that enclose the current node. An assignment inside a branch may not be
    /// executed.
    branches: usize,
    /// The combined [`Basis`] of the current node's operands so far.
    pub(super) basis: Basis,
    /// Whether a failure in a branch is an error, and a possible failure a warning.
    pub(super) is_strict: bool,
    /// The number of certain or possible failures that were found, reported or not.
    pub(super) faults: usize,
    notes: Vec<String>,
    errors: Vec<FormulaError>,
}

impl<'a> Findings<'a> {
    fn new(formula: &'a Formula, symbols: &'a Symbols) -> Self {
        Self {
            formula,
            symbols,
            cursor: TokenCursor::new(formula.tokens()),
            assigned: HashMap::new(),
            branches: 0,
            basis: Basis::default(),
            is_strict: symbols.checks_every_branch || formula.is_end_user(),
            faults: 0,
            notes: Vec::new(),
            errors: Vec::new(),
        }
    }

    fn visit_all(&mut self) -> TypeSet {
        let tree = self.formula.tree();
        with_levels(tree.depth(), || self.visit(tree.root()))
    }

    pub(super) fn note(&mut self, note: String) {
        if self.notes.len() < NOTES_MAX && !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Formats a token's position for a warning. Skips the formatting once there are `NOTES_MAX` warnings, since no
    /// more are reported.
    pub(super) fn position_text(&self, token: Option<usize>) -> String {
        if self.notes.len() == NOTES_MAX {
            return String::new();
        }
        let Some(token) = token.and_then(|token| self.formula.tokens().get(token)) else { return String::new() };
        if let Some((function, _)) = self.formula.definitions().source_of(token) {
            return format!(" in the function {function}");
        }
        let column = self.formula.text().get(..token.start).map_or(0, |before| before.chars().count()) + 1;
        format!(" at character {column}")
    }

    #[cold]
    fn fail(&mut self, token: Option<usize>, message: String) {
        self.refuse(token, ValueFailure::new(ErrorCode::WrongType, message));
    }

    #[cold]
    pub(super) fn refuse(&mut self, token: Option<usize>, failure: ValueFailure) {
        if !self.basis.is_indirect {
            self.error(token, failure);
        } else if !self.basis.is_assumed {
            self.refuse_where_reached(token, failure);
        }
    }

    /// Reports a failure as an error, or as a warning if it is in a branch that might never be taken.
    #[cold]
    pub(super) fn refuse_where_reached(&mut self, token: Option<usize>, failure: ValueFailure) {
        if self.branches == 0 || self.is_strict {
            return self.error(token, failure);
        }
        self.faults += 1;
        self.note(format!("{FAILING_BRANCH_NOTE}{}: {}", self.position_text(token), failure.message));
    }

    /// Warns about an operand whose type depends on the row, and is wrong in some rows.
    #[cold]
    pub(super) fn doubt(&mut self, token: Option<usize>, problem: &str) {
        self.faults += 1;
        self.note(format!("some rows may fail{}: {problem}", self.position_text(token)));
    }

    fn may_doubt(&self) -> bool {
        self.is_strict && !self.basis.is_unknown && !self.basis.is_assumed
    }

    /// Reports a comparison that does not fail, but whose result does not depend on its operands.
    fn refuse_comparison(&mut self, token: Option<usize>, message: String) {
        if !self.basis.is_indirect {
            self.fail(token, message);
        } else if self.may_warn() {
            self.note(message);
        }
    }

    /// Returns whether an operation that succeeds may get a warning. With indirect types, a formula that earlier
    /// releases accept gets none, because `--strict` would then refuse it.
    fn may_warn(&self) -> bool {
        let formula = self.formula;
        !self.basis.is_indirect
            || self.is_strict
            || formula.is_respelled()
            || formula.names().has_loops
            || formula.functions().iter().any(|name| name == ELEMENT)
    }

    fn error(&mut self, token: Option<usize>, failure: ValueFailure) {
        self.faults += 1;
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(self.formula.error_at(token, failure.code, failure.message));
        }
    }

    fn note_chained_power(&mut self, token: Option<usize>) {
        let position = self.position_text(token);
        self.note(format!("^{position} works from the left: 2^3^2 is (2^3)^2, which is 64"));
    }

    fn note_division(&mut self, left: TypeSet, right: TypeSet, token: Option<usize>) {
        // The sum of a list with floats is an int only if it is the 0 of an empty list.
        let is_mixed = |types| types == TypeSet::INT | TypeSet::FLOAT && !self.basis.is_indirect;
        let may_be_int = |types| types == TypeSet::INT || is_mixed(types);
        if may_be_int(left) && may_be_int(right) && self.formula.definitions().division.is_none() && self.may_warn() {
            let position = self.position_text(token);
            self.note(format!(
                "/{position} divides two ints and drops the fraction: to keep it, write 1.0 * a / b or give --division float"
            ));
        }
    }

    /// Reports an error if `given` includes none of the `wanted` types.
    pub(super) fn want(&mut self, what: &str, wanted: TypeSet, given: TypeSet, token: Option<usize>) {
        let problem = || format!("{what} takes {}, not {}", wanted.describe(), given.describe());
        if given.is_never(wanted) {
            let hint = if wanted == TypeSet::NUMBER { moment_hint(given, given, true) } else { "" };
            self.fail(token, problem() + hint);
        } else if self.may_doubt() && !given.is_always(wanted) {
            self.doubt(token, &problem());
        }
    }

    /// Checks a node, and returns the types that its value can have.
    fn visit(&mut self, node: &'a Node) -> TypeSet {
        self.infer(node).shape.types
    }

    /// Checks a node, and returns all that is known about its value.
    pub(super) fn infer(&mut self, node: &'a Node) -> InferredType {
        let outer = mem::take(&mut self.basis);
        let shape = self.shape(unwrapped(node));
        self.basis.is_unknown |= shape.types == TypeSet::ANY;
        let basis = self.basis;
        self.basis.include(outer);
        InferredType { shape, basis }
    }

    fn shape(&mut self, node: &'a Node) -> ValueShape {
        let operator = node.operator();
        let types = match (operator, node.children()) {
            (Operator::Const { value }, _) => literal_type(value),
            (operator, _) if is_null(operator) => TypeSet::NONE,
            (Operator::VariableIdentifierRead { identifier }, _) => return self.read(identifier),
            (Operator::FunctionIdentifier { identifier }, [argument]) => {
                let token = self.cursor.take(operator);
                match special_call(node) {
                    Some(SpecialCall::If(parts)) => self.choice(parts, token),
                    Some(SpecialCall::IsNull(value)) => {
                        self.visit(value);
                        TypeSet::BOOLEAN
                    }
                    Some(SpecialCall::Coalesce(values)) => {
                        let first = self.visit(&values[0]);
                        values[1..].iter().fold(first, |types, value| types | self.branch(value))
                    }
                    Some(SpecialCall::NullIf([value, other])) => {
                        let (first, second) = (self.visit(value), self.visit(other));
                        self.check_texts([(value, second), (other, first)], token);
                        self.compare(first, second, "nullif", token);
                        first
                    }
                    Some(SpecialCall::Try([value, otherwise])) => self.branch(value) | self.branch(otherwise),
                    Some(SpecialCall::Loop(call)) if call.kind.is_over_list() => {
                        return self.visit_list_loop(call, token);
                    }
                    Some(SpecialCall::Loop(call)) => self.visit_loop(call, token),
                    Some(SpecialCall::Cell(usage, value)) => return self.cell(usage, value, token),
                    Some(SpecialCall::CellList(values)) => return self.tuple(values),
                    None if let Some(call) = self.formula.index_call(node) => self.element(&call, token),
                    None => return self.call(identifier, argument, token),
                }
            }
            (Operator::Neg, [operand]) => {
                let token = self.cursor.take(operator);
                let operand = self.visit(operand);
                self.want("-", TypeSet::NUMBER, operand, token);
                operand & TypeSet::NUMBER
            }
            (Operator::Not, [operand]) => {
                let token = self.cursor.take(operator);
                let operand = self.visit(operand);
                self.want("!", TypeSet::BOOLEAN, operand, token);
                TypeSet::BOOLEAN
            }
            (Operator::And | Operator::Or, [left, right]) => {
                let sign = if *operator == Operator::And { "&&" } else { "||" };
                let left = self.visit(left);
                let token = self.cursor.take(operator);
                let right = self.branch(right);
                self.want(sign, TypeSet::BOOLEAN, left, token);
                self.want(sign, TypeSet::BOOLEAN, right, token);
                TypeSet::BOOLEAN
            }
            (Operator::RootNode, _) => TypeSet::EMPTY,
            (Operator::Tuple, elements) => return self.tuple(elements),
            (Operator::Chain, [statements @ .., last]) => {
                for statement in statements {
                    self.visit(statement);
                }
                self.basis = Basis::default();
                return self.infer(last).shape;
            }
            (_, [left, right]) => match target(node) {
                Some(name) => {
                    let token = self.cursor.take(operator);
                    let right = self.infer(right).shape;
                    self.assign(name, operator, right, token);
                    TypeSet::EMPTY
                }
                None => {
                    let first = self.visit(left);
                    let token = self.cursor.take(operator);
                    let second = self.visit(right);
                    if operator == &Operator::Exp && left.operator() == &Operator::Exp {
                        self.note_chained_power(token);
                    }
                    let is_exact = int_literal(left)
                        .zip(int_literal(right))
                        .is_some_and(|(a, b)| a.checked_rem(b).is_none_or(|rest| rest == 0));
                    if *operator == Operator::Div && !is_exact {
                        self.note_division(first, second, token);
                    }
                    self.check_texts([(left, second), (right, first)], token);
                    self.binary(operator, first, second, token)
                }
            },
            _ => TypeSet::ANY,
        };
        types.into()
    }

    fn tuple(&mut self, elements: &'a [Node]) -> ValueShape {
        let mut each = Vec::with_capacity(elements.len());
        for element in elements {
            each.push(self.visit(element));
        }
        ValueShape::tuple(ElementTypes::Each(each.into()))
    }

    /// Reports an error for a string literal that is compared with a date or timestamp, but does not parse as that
    /// type. Operators other than comparisons reject any string in that position anyway.
    fn check_texts(&mut self, texts: [(&'a Node, TypeSet); 2], token: Option<usize>) {
        for (node, other) in texts {
            let like = match other {
                TypeSet::DATE => value::Value::Date(0),
                TypeSet::TIMESTAMP => value::Value::Timestamp(0),
                _ => continue,
            };
            if let Some(Err(failure)) = literal_text(node).map(|text| dates::read_as(&like, text)) {
                self.refuse(token, failure);
            }
        }
    }

    fn visit_list_loop(&mut self, call: LoopCall<'a>, token: Option<usize>) -> ValueShape {
        for list in call.evaluated_once() {
            let InferredType { shape, basis } = self.infer(list);
            self.want(call.kind.name(), TypeSet::TUPLE, shape.types, token);
            let types = shape.elements.sets().iter().copied().reduce(|a, b| a | b).unwrap_or(TypeSet::ANY);
            let basis = Basis { is_indirect: false, ..basis };
            self.assigned.insert(call.variable, InferredType { shape: types.into(), basis });
        }
        self.basis = Basis::default();
        let mut result = ValueShape::from(TypeSet::BOOLEAN);
        for (index, argument) in call.repeated().iter().enumerate() {
            let given = self.repeated(argument);
            if call.kind.is_quantifier() || index == 1 {
                self.want(call.kind.name(), TypeSet::BOOLEAN, given, token);
            } else {
                result = ValueShape::tuple(if given == TypeSet::ANY {
                    ElementTypes::Unknown
                } else {
                    ElementTypes::All(given)
                });
            }
        }
        result
    }

    fn visit_loop(&mut self, call: LoopCall<'a>, token: Option<usize>) -> TypeSet {
        let result = if call.kind == LoopKind::For { TypeSet::INT } else { TypeSet::FLOAT };
        self.assigned.insert(call.variable, result.into());
        if call.kind != LoopKind::For && call.reads().all(|name| name != call.variable) {
            let (function, variable) = (call.kind.name(), echo(plain_name(call.variable)));
            self.note(format!("the formula of {function} does not read its variable {variable}"));
        }
        for (index, (argument, is_repeated)) in call.arguments().enumerate() {
            let given = if is_repeated { self.repeated(argument) } else { self.visit(argument) };
            let wanted = match (call.kind, index) {
                (LoopKind::For, 1) => TypeSet::ANY,
                (LoopKind::For, 2) => TypeSet::BOOLEAN,
                _ => TypeSet::NUMBER,
            };
            self.want(call.kind.name(), wanted, given, token);
        }
        self.basis = Basis::default();
        result
    }

    /// Checks an argument that each step of a loop evaluates. Earlier variables keep their types, and new ones end with
    /// the step.
    fn repeated(&mut self, node: &'a Node) -> TypeSet {
        for name in nodes_of(node).filter_map(target) {
            // From the second step on, a variable that begins as null may have any type, and a tuple any elements.
            if let Some(InferredType { shape, basis }) = self.held(name) {
                let types = if shape.types == TypeSet::NONE { TypeSet::ANY } else { shape.types };
                self.assigned.insert(name, InferredType { shape: types.into(), basis });
            }
        }
        let before = self.assigned.clone();
        let types = self.branch(node);
        self.assigned = before;
        types
    }

    fn element(&mut self, call: &IndexCall<'a>, token: Option<usize>) -> TypeSet {
        let index = self.visit(call.index);
        self.want("an index", TypeSet::INT, index, token);
        if let Some(draw) = self.formula.definitions().name_table().indexed(call.name) {
            return TypeSet::from_column(Some(draw.ty));
        }
        let held = self.read(call.name);
        if held.types.is_never(TypeSet::TUPLE) {
            let (name, held) = (echo(plain_name(call.name)), held.types.describe());
            self.fail(token, format!("{name} is {held}, but only a tuple or an indexed draw has elements"));
        }
        self.basis.is_indirect = true;
        held.elements.one()
    }

    fn read(&mut self, name: &str) -> ValueShape {
        self.refuse_indexed(name);
        let Some(held) = self.held(name) else { return TypeSet::ANY.into() };
        self.basis.include(held.basis);
        self.basis.is_indirect |= held.shape.types == TypeSet::TUPLE;
        held.shape
    }

    /// Reports an indexed draw that is read without an index, or assigned.
    fn refuse_indexed(&mut self, name: &str) {
        if self.formula.definitions().name_table().is_indexed(name) {
            let token = self.formula.token_named(&[scan::Kind::Name, scan::Kind::Target], name);
            let base = echo(name.split('[').next().unwrap_or(name));
            self.fail(
                token,
                format!("{base} is an indexed draw: a formula can only read its elements, as in {base}[0]"),
            );
        }
    }

    /// Checks a node that only some rows evaluate.
    fn branch(&mut self, node: &'a Node) -> TypeSet {
        self.branches += 1;
        let types = self.visit(node);
        self.branches -= 1;
        types
    }

    fn choice(&mut self, [condition, yes, no]: [&'a Node; 3], token: Option<usize>) -> TypeSet {
        let condition = self.visit(condition);
        self.want("if", TypeSet::BOOLEAN, condition, token);
        self.basis = Basis::default();
        self.branch(yes) | self.branch(no)
    }

    /// Returns the possible types of a variable, or `None` if it is unknown.
    fn held(&self, name: &str) -> Option<InferredType> {
        self.assigned.get(name).cloned().or_else(|| {
            let (_, ty) = self.symbols.variables.iter().find(|(known, _)| known == name)?;
            // Treat a variable that the policy disallows as having an unknown type. It already has its own error, and
            // should not cause type errors too.
            let only = self.symbols.policy.vars_only.as_ref();
            let is_allowed = only.is_none_or(|only| only.iter().any(|(allowed, _)| allowed == name));
            let shape = match self.symbols.elements_of(name) {
                _ if !is_allowed => TypeSet::ANY.into(),
                None => TypeSet::from_column(*ty).into(),
                Some([]) => TypeSet::TUPLE.into(),
                Some(types) => {
                    let types = types.iter().map(|ty| TypeSet::from_column(Some(*ty)));
                    ValueShape::tuple(ElementTypes::All(TypeSet::union(types)))
                }
            };
            let is_assumed = self.symbols.assumed.contains(name);
            let basis = Basis {
                is_assumed,
                is_unknown: shape.types == TypeSet::ANY,
                is_indirect: shape.types == TypeSet::TUPLE,
            };
            Some(InferredType { shape, basis })
        })
    }

    fn assign(&mut self, name: &'a str, operator: &Operator, right: ValueShape, token: Option<usize>) {
        self.refuse_indexed(name);
        let ValueShape { types: right, elements } = right;
        let held = self.held(name).inspect(|held| self.basis.include(held.basis)).map(|held| held.shape.types);
        if *operator == Operator::DivAssign {
            self.note_division(held.unwrap_or(TypeSet::ANY), right, token);
        }
        let value = match operator {
            Operator::Assign => right,
            _ => self.binary(operator, held.unwrap_or(TypeSet::ANY), right, token),
        };
        if let Some(held) = held
            && value.is_never(held)
        {
            let is_sum = self.formula.names().has_loops && (held, value) == (TypeSet::INT, TypeSet::FLOAT);
            let remedy = if is_sum {
                "begin with a float, such as 0.0"
            } else if self.formula.has_statements() {
                "use another name"
            } else {
                "use another name, or write == to compare"
            };
            let message = format!(
                "{} holds {} and cannot be assigned {}: {remedy}",
                echo(plain_name(name)),
                held.describe(),
                value.describe()
            );
            self.fail(token, message);
        }
        let before = if self.branches > 0 { held.unwrap_or(TypeSet::NONE) } else { TypeSet::NONE };
        let is_tracked = held.is_none() && elements.sets().len() <= ELEMENTS_MAX;
        let shape =
            ValueShape { types: before | value, elements: if is_tracked { elements } else { ElementTypes::Unknown } };
        self.assigned.insert(name, InferredType { shape, basis: self.basis });
    }

    fn binary(&mut self, operator: &Operator, left: TypeSet, right: TypeSet, token: Option<usize>) -> TypeSet {
        let sign = token.and_then(|token| self.formula.tokens().get(token));
        let sign = sign.and_then(|token| self.formula.source_of(token)).unwrap_or("an operator");
        let faults = self.faults;
        let types = self.operation(operator, sign, [left, right], token);
        if self.faults == faults && self.may_doubt() {
            let mut pairs = left.members().flat_map(|a| right.members().map(move |b| (a, b)));
            if let Some((a, b)) = pairs.find(|(a, b)| !may_accept(operator, *a, *b)) {
                self.doubt(token, &format!("{sign} does not take {} and {}", a.describe(), b.describe()));
            }
        }
        types
    }

    fn operation(
        &mut self,
        operator: &Operator,
        sign: &str,
        [left, right]: [TypeSet; 2],
        token: Option<usize>,
    ) -> TypeSet {
        use Operator as O;
        match operator {
            O::Eq | O::Neq => {
                if left == TypeSet::NONE || right == TypeSet::NONE {
                    let not = if *operator == O::Neq { "!" } else { "" };
                    self.refuse_comparison(token, format!("{sign} with null is always null: write {not}is_null(..)"));
                }
                self.compare(left, right, sign, token);
                TypeSet::BOOLEAN
            }
            O::Add | O::AddAssign | O::Lt | O::Leq | O::Gt | O::Geq => {
                let fits = |types: TypeSet| left.may_be(types) && right.may_be(types);
                let (numbers, strings) = (fits(TypeSet::NUMBER), fits(TypeSet::STRING));
                let is_sum = matches!(operator, O::Add | O::AddAssign);
                let dates = if is_sum { days(operator, left, right) } else { TypeSet::NONE };
                if !may_accept(operator, left, right) && left != TypeSet::NONE && right != TypeSet::NONE {
                    let hint = moment_hint(left, right, is_sum);
                    let (left, right) = (left.describe(), right.describe());
                    let wanted = if is_sum {
                        "two numbers or two strings"
                    } else {
                        "two numbers, two strings, two dates or two timestamps"
                    };
                    self.fail(token, format!("{sign} takes {wanted}, not {left} and {right}{hint}"));
                    return TypeSet::ANY;
                }
                if is_sum {
                    let strings = if strings { TypeSet::STRING } else { TypeSet::NONE };
                    dates | strings | if numbers { left.promoted(right) } else { TypeSet::NONE }
                } else {
                    TypeSet::BOOLEAN
                }
            }
            O::Sub | O::SubAssign if days(operator, left, right) != TypeSet::NONE => {
                days(operator, left, right) | left.promoted(right)
            }
            O::AndAssign | O::OrAssign => {
                self.want(sign, TypeSet::BOOLEAN, left, token);
                self.want(sign, TypeSet::BOOLEAN, right, token);
                TypeSet::BOOLEAN
            }
            _ => {
                self.want(sign, TypeSet::NUMBER, left, token);
                self.want(sign, TypeSet::NUMBER, right, token);
                match operator {
                    O::Exp | O::ExpAssign => TypeSet::FLOAT,
                    O::Div | O::DivAssign if left == TypeSet::DECIMAL || right == TypeSet::DECIMAL => {
                        self.fail(token, decimals::DIVISION.into());
                        TypeSet::ANY
                    }
                    O::Div | O::DivAssign
                        if self.formula.divides_as_floats() && left.promoted(right) != TypeSet::NONE =>
                    {
                        TypeSet::FLOAT
                    }
                    _ => left.promoted(right),
                }
            }
        }
    }

    /// Reports an error if the values can never be equal.
    fn compare(&mut self, left: TypeSet, right: TypeSet, sign: &str, token: Option<usize>) {
        if left.is_never_equal(right) {
            let hint = moment_hint(left, right, false);
            let (left, right) = (left.describe(), right.describe());
            self.refuse_comparison(token, format!("{sign} compares {left} with {right}, which are never equal{hint}"));
        }
    }
}

fn literal_type(value: &Value) -> TypeSet {
    match value {
        Value::Int(_) => TypeSet::INT,
        Value::Float(_) => TypeSet::FLOAT,
        Value::Boolean(_) => TypeSet::BOOLEAN,
        Value::String(_) => TypeSet::STRING,
        Value::Tuple(_) => TypeSet::TUPLE,
        Value::Empty => TypeSet::EMPTY,
    }
}

/// Returns the types that count as a result of the type `wanted`.
fn accepted_as(wanted: ColumnType) -> TypeSet {
    let own = TypeSet::from_column(Some(wanted));
    if own.may_be(TypeSet::NUMBER) { own | TypeSet::INT } else { own }
}

fn int_literal(node: &Node) -> Option<i64> {
    let node = unwrapped(node);
    let operand = if *node.operator() == Operator::Neg { unwrapped(node.children().first()?) } else { node };
    if let Operator::Const { value: Value::Int(int) } = operand.operator() { Some(*int) } else { None }
}

/// Returns the value of a node that is a string literal.
pub(super) fn literal_text(node: &Node) -> Option<&str> {
    match unwrapped(node).operator() {
        Operator::Const { value: Value::String(text) } => Some(text),
        _ => None,
    }
}

/// Returns whether a binary operator may accept operands of these types.
fn may_accept(operator: &Operator, left: TypeSet, right: TypeSet) -> bool {
    use Operator as O;
    let both = |types| left.may_be(types) && right.may_be(types);
    match operator {
        O::Eq | O::Neq => true,
        O::Lt | O::Leq | O::Gt | O::Geq => left.may_be_ordered(right),
        O::Add | O::AddAssign if both(TypeSet::STRING) => true,
        O::Add | O::AddAssign | O::Sub | O::SubAssign if days(operator, left, right) != TypeSet::NONE => true,
        O::Div | O::DivAssign => both(TypeSet::INT | TypeSet::FLOAT),
        O::AndAssign | O::OrAssign => both(TypeSet::BOOLEAN),
        _ => both(TypeSet::NUMBER),
    }
}

/// Returns the result types of a sum or difference of dates and days.
fn days(operator: &Operator, left: TypeSet, right: TypeSet) -> TypeSet {
    let result_if = |a: TypeSet, b: TypeSet, result| {
        if left & a != TypeSet::NONE && right & b != TypeSet::NONE { result } else { TypeSet::NONE }
    };
    let date = result_if(TypeSet::DATE, TypeSet::INT, TypeSet::DATE);
    match operator {
        Operator::Add | Operator::AddAssign => date | result_if(TypeSet::INT, TypeSet::DATE, TypeSet::DATE),
        _ => date | result_if(TypeSet::DATE, TypeSet::DATE, TypeSet::INT),
    }
}

/// Returns the hint for a date or timestamp that is combined with an incompatible type.
pub(super) fn moment_hint(left: TypeSet, right: TypeSet, computes: bool) -> &'static str {
    match (left | right) & TypeSet::MOMENT {
        TypeSet::NONE => "",
        TypeSet::DATE if computes && (left | right) == TypeSet::DATE | TypeSet::FLOAT => {
            ": a date takes + and - with whole days, as in d + int(x); for all else there are date_add and date_diff"
        }
        _ if computes => ": a date takes + and - with whole days; for all else there are date_add and date_diff",
        _ => ": write date(..) or timestamp(..) around the other one",
    }
}
