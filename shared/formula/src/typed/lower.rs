//! From evalexpr's tree to the typed form.

use super::fold::{apply_binary, apply_unary};
use super::{
    BinaryOperation, Comparison, INSTRUCTIONS_MAX, Input, Instruction, Operation, ReadColumn, Register, RegisterType,
    TextTest, TypedFormula, UnaryOperation,
};
use crate::definitions::plain_name;
use crate::functions;
use crate::parse::Formula;
use crate::stack::with_levels;
use crate::tree::{Form, Places, form, is_null, unwrapped};
use evalexpr::{Node, Operator, Value};
use quipu_kernel::decimal::DecimalFunction;
use quipu_kernel::math;
use quipu_kernel::math::{Function2, IntFunction, PLACES_MAX};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Why a formula has no typed form, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}{}", .character.map(|at| format!(" at character {at}")).unwrap_or_default())]
pub struct Untyped {
    /// For people.
    pub reason: String,
    /// The character of the formula, from 1, where that is known.
    pub character: Option<usize>,
}

pub(super) type Lowered<T> = Result<T, Untyped>;

pub(super) fn untyped<T>(reason: impl Into<String>) -> Lowered<T> {
    Err(Untyped { reason: reason.into(), character: None })
}

impl TypedFormula {
    /// Makes the typed form for columns of these names and types and for `bindings`, which are
    /// the values for nulls of columns that have the same name.
    ///
    /// # Errors
    /// The formula does not consist of numbers and booleans whose types are known before a row is seen.
    pub fn new(
        formula: &Formula,
        variables: &[(String, ColumnType)],
        bindings: &[(String, Scalar)],
    ) -> Result<Self, Untyped> {
        let mut lowerer = Lowerer {
            formula,
            variables,
            bindings,
            places: Places::new(formula.tokens()),
            inputs: Vec::new(),
            instructions: Vec::new(),
            decimals: decimals_of(bindings),
            tests: Vec::new(),
            known: HashMap::new(),
            assigned: HashMap::new(),
            guard: None,
            caught: None,
            branches: 0,
            undo: Vec::new(),
            makes_nulls: false,
            calls: 0,
            defers: false,
        };
        let tree = formula.tree();
        let result = with_levels(tree.depth(), || lowerer.value(tree.root()))?;
        let nulls = result.null.map(|null| Box::new(lowerer.finish(null, false, None)));
        Ok(lowerer.finish(result.register, true, nulls))
    }
}

pub(super) struct Lowerer<'a> {
    pub(super) formula: &'a Formula,
    pub(super) variables: &'a [(String, ColumnType)],
    bindings: &'a [(String, Scalar)],
    pub(super) places: Places<'a>,
    pub(super) inputs: Vec<Input>,
    pub(super) instructions: Vec<Instruction>,
    /// Constants that are decimals.
    pub(super) decimals: Vec<Decimal>,
    pub(super) tests: Vec<TextTest>,
    known: HashMap<Instruction, Register>,
    assigned: HashMap<String, Assigned>,
    /// Where operations are in a branch, whether it is taken: elsewhere they can't fail.
    pub(super) guard: Option<Register>,
    /// Within `try`: whether an operation has failed so far.
    caught: Option<Register>,
    /// How many branches are open.
    branches: usize,
    /// The values of variables before each assignment within branches.
    undo: Vec<(String, Option<Assigned>)>,
    /// Whether a row can be null although its inputs are not.
    makes_nulls: bool,
    pub(super) calls: u64,
    pub(super) defers: bool,
}

/// A value, which is arbitrary in rows where it is null.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Term {
    pub(super) register: Register,
    /// Whether it is null; none where it never is, unless the whole row is.
    pub(super) null: Option<Register>,
}

/// An assigned variable's value; `None` where its type, or whether it holds anything, depends on the row.
type Assigned = Option<Term>;

/// The last assignments of a branch.
type BranchAssignments = BTreeMap<String, Assigned>;

impl Lowerer<'_> {
    /// Only what is used, gives the result or, where failures count, can fail.
    fn finish(&self, result: Register, fails: bool, nulls: Option<Box<TypedFormula>>) -> TypedFormula {
        let count = self.instructions.len();
        let mut used = vec![false; count];
        let cases = self.cases(result);
        let results = cases.map_or(vec![result], |[is_int, int, float]| vec![float, int, is_int]);
        results.iter().for_each(|result| used[*result as usize] = true);
        for index in (0..count).rev() {
            let operation = self.instructions[index].operation;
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
        for (index, mut instruction) in self.instructions.iter().copied().enumerate().filter(|(index, _)| used[*index])
        {
            let to = |register: Register| renamed[register as usize];
            instruction.operation = match instruction.operation {
                Operation::Input(input) => {
                    inputs.push(self.inputs[input as usize]);
                    Operation::Input(inputs.len() as u32 - 1)
                }
                Operation::Constant(bits) => Operation::Constant(bits),
                Operation::Unary(operation, a) => Operation::Unary(operation, to(a)),
                Operation::Binary(operation, a, b) => Operation::Binary(operation, to(a), to(b)),
                Operation::Select(a, b, c) => Operation::Select(to(a), to(b), to(c)),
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
        let makes_nulls = self.makes_nulls;
        let (decimals, tests) = (self.decimals.clone(), self.tests.clone());
        let places = self.most_places(result);
        let results = results.iter().map(|result| renamed[*result as usize]).collect();
        let (calls, defers, is_mixed) = (self.calls, self.defers, cases.is_some());
        TypedFormula {
            inputs,
            instructions,
            decimals,
            tests,
            results,
            places,
            reads,
            nulls,
            makes_nulls,
            calls,
            defers,
            is_mixed,
        }
    }

    pub(super) fn emit(&mut self, operation: Operation, ty: RegisterType) -> Lowered<Register> {
        let instruction = Instruction { operation, ty };
        if let Some(register) = self.known.get(&instruction) {
            return Ok(*register);
        }
        if self.instructions.len() >= INSTRUCTIONS_MAX {
            return untyped(format!("it has more than {INSTRUCTIONS_MAX} operations"));
        }
        let register = self.instructions.len() as Register;
        self.instructions.push(instruction);
        self.known.insert(instruction, register);
        Ok(register)
    }

    pub(super) fn constant(&mut self, bits: u64, ty: RegisterType) -> Lowered<Register> {
        self.emit(Operation::Constant(bits), ty)
    }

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

    /// The condition under which an operation counts, if it can fail and is in a branch or within `try`. Where the branch
    /// is not taken, and where the failure is caught, it gets an operand with which it can't fail: no tier needs to know of
    /// either.
    fn guard_of(&mut self, operation: Operation, ty: RegisterType) -> Lowered<Option<Register>> {
        let is_harmless = match operation {
            Operation::Binary(BinaryOperation::DivInt | BinaryOperation::RemInt, _, by) => {
                self.bits(by).is_some_and(|by| !matches!(by.cast_signed(), 0 | -1))
            }
            Operation::Binary(BinaryOperation::ShiftLeft | BinaryOperation::ShiftRight, _, by) => {
                self.bits(by).is_some_and(|by| by < 64)
            }
            _ => !operation.can_fail(),
        };
        // The same operation outside of the branch fails there anyway.
        if is_harmless || self.known.contains_key(&Instruction { operation, ty }) {
            return Ok(None);
        }
        let Some(caught) = self.caught.take() else { return Ok(self.guard) };
        // What finds out whether it fails can't fail itself.
        let guard = self.guard.take();
        let fails = self.fails(operation)?;
        self.guard = guard;
        let Some(mut fails) = fails else {
            (self.caught, self.defers) = (Some(caught), true);
            return Ok(guard);
        };
        if let Some(guard) = guard {
            fails = self.both(guard, fails)?;
        }
        self.caught = Some(self.either(caught, fails)?);
        let works = self.not(fails)?;
        self.within(works).map(Some)
    }

    /// Whether an operation that can fail does; none where only computing it shows that.
    fn fails(&mut self, operation: Operation) -> Lowered<Option<Register>> {
        use BinaryOperation as B;
        use RegisterType::{Boolean, Float, Int};
        let int = |this: &mut Self, value: i64| this.constant(value.cast_unsigned(), Int);
        let (least, greatest, zero) = (int(self, i64::MIN)?, int(self, i64::MAX)?, int(self, 0)?);
        let fails = match operation {
            Operation::Unary(UnaryOperation::NegateInt | UnaryOperation::AbsInt, a) => {
                self.comparison(Comparison::Equal, a, least)
            }
            Operation::Unary(UnaryOperation::Factorial, a) => {
                let last = int(self, 20)?;
                self.is_outside(a, zero, last)
            }
            Operation::Unary(UnaryOperation::FloatToInt, a) => {
                let beyond = -(i64::MIN as f64);
                let (low, high) = (self.constant((-beyond).to_bits(), Float)?, self.constant(beyond.to_bits(), Float)?);
                let is_high = self.binary(B::CompareFloat(Comparison::GreaterEqual), a, low, Boolean)?;
                let is_low = self.binary(B::CompareFloat(Comparison::Less), a, high, Boolean)?;
                let fits = self.both(is_high, is_low)?;
                self.not(fits)
            }
            Operation::Binary(B::ShiftLeft | B::ShiftRight, _, b) => {
                let last = int(self, 63)?;
                self.is_outside(b, zero, last)
            }
            Operation::Binary(B::DivInt | B::RemInt, a, b) => {
                let minus_one = int(self, -1)?;
                let (is_minus, is_least) =
                    (self.comparison(Comparison::Equal, b, minus_one)?, self.comparison(Comparison::Equal, a, least)?);
                let (overflows, by_zero) =
                    (self.both(is_minus, is_least)?, self.comparison(Comparison::Equal, b, zero)?);
                self.either(overflows, by_zero)
            }
            // The bounds of `a` are computed from those of the result, on the side where that can't overflow.
            Operation::Binary(sum @ (B::AddInt | B::SubInt), a, b) => {
                let (below, above) = (self.binary(B::MinInt, b, zero, Int)?, self.binary(B::MaxInt, b, zero, Int)?);
                let (inverse, for_least, for_greatest) =
                    if sum == B::AddInt { (B::SubInt, below, above) } else { (B::AddInt, above, below) };
                let low = self.binary(inverse, least, for_least, Int)?;
                let high = self.binary(inverse, greatest, for_greatest, Int)?;
                self.is_outside(a, low, high)
            }
            Operation::Binary(B::MulInt, a, b) => {
                let (one, minus_one) = (int(self, 1)?, int(self, -1)?);
                let (is_minus, is_least) =
                    (self.comparison(Comparison::Equal, b, minus_one)?, self.comparison(Comparison::Equal, a, least)?);
                let overflows = self.both(is_minus, is_least)?;
                // No quotient by 0 or -1 is needed.
                let is_other = self.is_outside(b, minus_one, zero)?;
                let by = self.select(is_other, b, one)?;
                let (of_least, of_greatest) =
                    (self.binary(B::DivInt, least, by, Int)?, self.binary(B::DivInt, greatest, by, Int)?);
                let low = self.binary(B::MinInt, of_least, of_greatest, Int)?;
                let high = self.binary(B::MaxInt, of_least, of_greatest, Int)?;
                let is_outside = self.is_outside(a, low, high)?;
                self.either(overflows, is_outside)
            }
            _ => return Ok(None),
        };
        fails.map(Some)
    }

    /// Makes the rows fail where a condition holds, by a shift that is too far.
    fn fail_where(&mut self, condition: Register) -> Lowered<()> {
        let (zero, far) = (self.constant(0, RegisterType::Int)?, self.constant(64, RegisterType::Int)?);
        let by = self.select(condition, far, zero)?;
        self.binary(BinaryOperation::ShiftLeft, zero, by, RegisterType::Int).map(drop)
    }

    /// Whether an int is below `low` or above `high`.
    fn is_outside(&mut self, a: Register, low: Register, high: Register) -> Lowered<Register> {
        let (is_below, is_above) =
            (self.comparison(Comparison::Less, a, low)?, self.comparison(Comparison::Greater, a, high)?);
        self.either(is_below, is_above)
    }

    /// The condition under which a part counts that is evaluated only where `when` holds.
    pub(super) fn within(&mut self, when: Register) -> Lowered<Register> {
        match self.guard {
            None => Ok(when),
            Some(outer) => self.both(outer, when),
        }
    }

    fn either(&mut self, a: Register, b: Register) -> Lowered<Register> {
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

    /// Whether one of the terms is null.
    fn any_null(&mut self, terms: &[Term]) -> Lowered<Option<Register>> {
        let mut any = None;
        for null in terms.iter().filter_map(|term| term.null) {
            any = match any {
                Some(any) if any != null => Some(self.binary(BinaryOperation::Or, any, null, RegisterType::Boolean)?),
                _ => Some(null),
            };
        }
        Ok(any)
    }

    /// Lowers an operation whose value is null where an operand is: there it can't fail.
    pub(super) fn strictly(
        &mut self,
        operands: &[Term],
        operation: impl Fn(&mut Self, &[Register]) -> Lowered<Register>,
    ) -> Lowered<Term> {
        let null = self.any_null(operands)?;
        let outer = self.guard;
        if let Some(null) = null {
            let there = self.not(null)?;
            self.guard = Some(self.within(there)?);
        }
        let registers: Vec<Register> = operands.iter().map(|operand| operand.register).collect();
        let register = self.by_cases(&registers, &operation)?;
        self.guard = outer;
        Ok(Term { register, null })
    }

    /// Lowers what is evaluated only where `when` holds; gives no term for `null`.
    fn branch(&mut self, when: Register, node: &Node) -> Lowered<(Option<Term>, BranchAssignments)> {
        let outer = self.guard;
        self.guard = Some(self.within(when)?);
        let before = self.undo.len();
        self.branches += 1;
        let value = self.optional(node)?;
        self.branches -= 1;
        self.guard = outer;
        let mut assignments = BranchAssignments::new();
        for (name, before) in self.undo.split_off(before).into_iter().rev() {
            let last = match before {
                Some(before) => self.assigned.insert(name.clone(), before),
                None => self.assigned.remove(&name),
            };
            assignments.entry(name).or_insert(last.flatten());
        }
        Ok((value, assignments))
    }

    /// Makes what two branches assigned depend on which of them was taken.
    fn join(&mut self, condition: Term, yes: &BranchAssignments, no: &BranchAssignments) -> Lowered<()> {
        let names: BTreeSet<&String> = yes.keys().chain(no.keys()).collect();
        for name in names {
            if !(yes.contains_key(name) && no.contains_key(name)) && self.type_of(name)?.is_none() {
                // Only the branch can read it.
                self.assign(name, None);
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
            self.assign(name, assigned);
        }
        Ok(())
    }

    /// One of two terms of the same type.
    fn choose(&mut self, condition: Register, yes: Term, no: Term) -> Lowered<Term> {
        let null = if yes.null.is_some() || no.null.is_some() {
            let never = self.constant(0, RegisterType::Boolean)?;
            Some(self.select(condition, yes.null.unwrap_or(never), no.null.unwrap_or(never))?)
        } else {
            None
        };
        Ok(Term { register: self.select(condition, yes.register, no.register)?, null })
    }

    /// The value of a type that is null in every row.
    fn null(&mut self, ty: RegisterType) -> Lowered<Term> {
        self.makes_nulls = true;
        Ok(Term { register: self.constant(0, ty)?, null: Some(self.constant(1, RegisterType::Boolean)?) })
    }

    /// Two values of one type, of which one may be `null`, whose type is the other's.
    fn alike(&mut self, name: &str, a: Option<Term>, b: Option<Term>) -> Lowered<(Term, Term)> {
        let (a, b) = match (a, b) {
            (Some(a), Some(b)) => (a, b),
            (Some(a), None) => (a, self.null(self.ty(a.register))?),
            (None, Some(b)) => (self.null(self.ty(b.register))?, b),
            (None, None) => return untyped(format!("{name} is null in every row")),
        };
        self.check_alike(name, a.register, b.register)?;
        Ok((a, b))
    }

    fn assign(&mut self, name: &str, value: Assigned) {
        let before = self.assigned.insert(name.to_owned(), value);
        if self.branches > 0 {
            self.undo.push((name.to_owned(), before));
        }
    }

    pub(super) fn bits(&self, register: Register) -> Option<u64> {
        match self.instructions[register as usize].operation {
            Operation::Constant(bits) => Some(bits),
            _ => None,
        }
    }

    pub(super) fn ty(&self, register: Register) -> RegisterType {
        self.instructions[register as usize].ty
    }

    pub(super) fn float(&mut self, register: Register, what: &str) -> Lowered<Register> {
        match self.ty(register) {
            RegisterType::Float => Ok(register),
            RegisterType::Int => self.unary(UnaryOperation::IntToFloat, register, RegisterType::Float),
            RegisterType::Decimal => self.decimal_to_float(register),
            other => untyped(format!("{what} of a {} fails in every row", other.name())),
        }
    }

    pub(super) fn all(&self, registers: &[Register], ty: RegisterType, what: &str) -> Lowered<()> {
        match registers.iter().find(|register| self.ty(**register) != ty) {
            None => Ok(()),
            Some(other) => {
                untyped(format!("{what} takes {}s: with {}s it fails in every row", ty.name(), self.ty(*other).name()))
            }
        }
    }

    /// The place of the last token taken, for reasons.
    fn placed<T>(&self, token: Option<usize>, result: Lowered<T>) -> Lowered<T> {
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

    /// The value of a node; none for `null`, which has no type.
    fn optional(&mut self, node: &Node) -> Lowered<Option<Term>> {
        match (node.operator(), node.children()) {
            (Operator::RootNode, [only]) => self.optional(only),
            (operator, _) if is_null(operator) => Ok(None),
            _ => self.value(node).map(Some),
        }
    }

    pub(super) fn value(&mut self, node: &Node) -> Lowered<Term> {
        let children = node.children();
        let literal = |register: Lowered<Register>| Ok(Term { register: register?, null: None });
        match (node.operator(), children) {
            (Operator::RootNode, [only]) => self.value(only),
            (Operator::RootNode, _) => untyped("its value is empty"),
            (Operator::Const { value }, _) => match value {
                Value::Int(int) => literal(self.constant(*int as u64, RegisterType::Int)),
                Value::Float(float) => literal(self.constant(float.to_bits(), RegisterType::Float)),
                Value::Boolean(boolean) => literal(self.constant((*boolean).into(), RegisterType::Boolean)),
                Value::String(_) => untyped("it has a string"),
                Value::Tuple(_) | Value::Empty => untyped("it has a tuple"),
            },
            (operator, _) if is_null(operator) => untyped("it computes with null"),
            (Operator::VariableIdentifierRead { identifier }, _) => {
                let token = self.places.take(node.operator());
                let read = self.read(identifier);
                self.placed(token, read)
            }
            (Operator::Chain, [first @ .., last]) => {
                for statement in first {
                    self.statement(statement)?;
                }
                self.value(last)
            }
            (Operator::Tuple, _) => untyped("its value is a tuple"),
            (Operator::FunctionIdentifier { identifier }, [argument]) => {
                let token = self.places.take(node.operator());
                let called = match form(node) {
                    Some(Form::If(parts)) => self.choice(parts),
                    Some(Form::IsNull(value)) => self.is_null(value),
                    Some(Form::Coalesce(values)) => self.coalesce(values),
                    Some(Form::NullIf(parts)) => self.null_if(parts),
                    Some(Form::Try(parts)) => self.attempt(parts),
                    None => self.call(identifier, argument),
                };
                self.placed(token, called)
            }
            (operator @ (Operator::And | Operator::Or), [left, right]) => {
                let a = self.value(left)?;
                let token = self.places.take(operator);
                let lowered = self.logic(operator, a, right);
                self.placed(token, lowered)
            }
            (Operator::Neg, [operand]) => {
                let token = self.places.take(node.operator());
                let a = self.value(operand)?;
                let negated = self.strictly(&[a], |this, registers| match this.ty(registers[0]) {
                    RegisterType::Int => this.unary(UnaryOperation::NegateInt, registers[0], RegisterType::Int),
                    RegisterType::Float => this.unary(UnaryOperation::NegateFloat, registers[0], RegisterType::Float),
                    RegisterType::Decimal => this.of_decimal(DecimalFunction::Negate, registers[0]),
                    other => untyped(format!("the negative of a {} fails in every row", other.name())),
                });
                self.placed(token, negated)
            }
            (Operator::Not, [operand]) => {
                let token = self.places.take(node.operator());
                let a = self.value(operand)?;
                let inverted = self.strictly(&[a], |this, registers| {
                    this.all(registers, RegisterType::Boolean, "!")?;
                    this.not(registers[0])
                });
                self.placed(token, inverted)
            }
            (operator, [left, right]) if assigned_operator(operator).is_none() => {
                if let Some(compared) = self.text_comparison(operator, [left, right]) {
                    return compared;
                }
                let (operands, token) = self.operands(operator, [left, right])?;
                let result =
                    self.strictly(&operands, |this, registers| this.operator(operator, registers[0], registers[1]));
                self.placed(token, result)
            }
            _ => untyped("an assignment has no value"),
        }
    }

    /// Part of a chain whose value is dropped; only operations that can fail are kept.
    fn statement(&mut self, node: &Node) -> Lowered<()> {
        match (node.operator(), node.children()) {
            (Operator::RootNode, [only]) => self.statement(only),
            (Operator::RootNode, []) => Ok(()),
            (operator, [target, right]) if assigned_operator(operator).is_some() => {
                let Operator::VariableIdentifierWrite { identifier } = target.operator() else {
                    return untyped("it assigns to something other than a name");
                };
                self.places.take(target.operator());
                let token = self.places.take(operator);
                let assigned = self.assignment(operator, identifier, right);
                self.placed(token, assigned)
            }
            _ => self.value(node).map(|_| ()),
        }
    }

    fn assignment(&mut self, operator: &Operator, name: &str, right: &Node) -> Lowered<()> {
        let right = self.value(right)?;
        let value = match assigned_operator(operator).flatten() {
            None => right,
            Some(applied) => {
                let current = self.read(name)?;
                self.strictly(&[current, right], |this, registers| this.operator(&applied, registers[0], registers[1]))?
            }
        };
        let held = self.assigned.get(name).copied().flatten();
        if self.type_of(name)?.is_some() && held.iter().chain([&value]).any(|term| self.cases(term.register).is_some())
        {
            return untyped(format!("whether {} keeps its type depends on the row", plain_name(name)));
        }
        if let Some(current) = self.type_of(name)?
            && current != self.ty(value.register)
        {
            return untyped(format!(
                "a variable that holds {} is assigned {}, which fails in every row",
                current.name(),
                self.ty(value.register).name()
            ));
        }
        self.assign(name, Some(value));
        Ok(())
    }

    /// The type that a variable holds, if it holds anything.
    fn type_of(&self, name: &str) -> Lowered<Option<RegisterType>> {
        if let Some(assigned) = self.assigned.get(name) {
            return held(name, *assigned).map(|held| Some(self.ty(held.register)));
        }
        if let Some((_, ty)) = self.variables.iter().find(|(known, _)| known == name) {
            return match RegisterType::of_column(*ty) {
                Some(ty) => Ok(Some(ty)),
                None => untyped("it reads text"),
            };
        }
        match self.binding(name) {
            Some(value) => self.bound(value).map(|(_, ty)| Some(ty)),
            // Assigned first, the name of a constant is a variable like any other.
            None if functions::constant(name).is_some() && self.formula.variables().iter().any(|read| read == name) => {
                Ok(Some(RegisterType::Float))
            }
            None => Ok(None),
        }
    }

    fn bound(&self, value: &Scalar) -> Lowered<(u64, RegisterType)> {
        match value {
            Scalar::Int(int) => Ok((*int as u64, RegisterType::Int)),
            Scalar::Float(float) => Ok((float.to_bits(), RegisterType::Float)),
            Scalar::Boolean(boolean) => Ok(((*boolean).into(), RegisterType::Boolean)),
            Scalar::Date(days) => Ok((*days as u64, RegisterType::Date)),
            Scalar::Timestamp(microseconds) => Ok((*microseconds as u64, RegisterType::Timestamp)),
            Scalar::Decimal(decimal) => {
                let place = self.decimals.iter().position(|known| known == decimal).unwrap_or_default();
                Ok((place as u64, RegisterType::Decimal))
            }
            Scalar::String(_) => untyped("it reads text"),
            Scalar::Tuple(_) | Scalar::Empty => untyped("it reads a tuple"),
        }
    }

    /// The value that is bound to a name: for a column it stands in place of nulls.
    pub(super) fn binding(&self, name: &str) -> Option<&Scalar> {
        self.bindings.iter().rfind(|(known, _)| known == name).map(|(_, value)| value)
    }

    pub(super) fn is_assigned(&self, name: &str) -> bool {
        self.assigned.contains_key(name)
    }

    /// Whether a name stands for a bound value alone.
    pub(super) fn is_bound(&self, name: &str) -> bool {
        !self.assigned.contains_key(name) && !self.variables.iter().any(|(known, _)| known == name)
    }

    /// Whether a column is null, where that does not make the whole row null.
    pub(super) fn nulls_of(&mut self, column: usize) -> Lowered<Option<Register>> {
        let name = &self.variables[column].0;
        let is_strict = self.formula.names().strict.contains(name) || self.binding(name).is_some();
        let input = Input { column, ty: RegisterType::Boolean, nulls: true, test: None };
        if is_strict { Ok(None) } else { self.input(input).map(Some) }
    }

    pub(super) fn input(&mut self, input: Input) -> Lowered<Register> {
        let index = self.inputs.iter().position(|known| *known == input).unwrap_or_else(|| {
            self.inputs.push(input);
            self.inputs.len() - 1
        });
        self.emit(Operation::Input(index as u32), input.ty)
    }

    fn read(&mut self, name: &str) -> Lowered<Term> {
        if let Some(assigned) = self.assigned.get(name) {
            return held(name, *assigned);
        }
        if let Some(column) = self.variables.iter().position(|(known, _)| known == name) {
            let Some(ty) = RegisterType::of_column(self.variables[column].1) else {
                return untyped(format!("the column {name} is text"));
            };
            let register = self.input(Input { column, ty, nulls: false, test: None })?;
            let Some(value) = self.binding(name) else {
                return Ok(Term { register, null: self.nulls_of(column)? });
            };
            let (bits, bound) = self.bound(value)?;
            if bound != ty {
                return untyped(format!("nulls of {name} are {} where its values are {}", bound.name(), ty.name()));
            }
            let is_null = self.input(Input { column, ty: RegisterType::Boolean, nulls: true, test: None })?;
            let value = self.constant(bits, ty)?;
            return Ok(Term { register: self.select(is_null, value, register)?, null: None });
        }
        match self.binding(name) {
            Some(value) => {
                let (bits, ty) = self.bound(value)?;
                Ok(Term { register: self.constant(bits, ty)?, null: None })
            }
            None => match functions::constant(name) {
                Some(constant) => {
                    Ok(Term { register: self.constant(constant.to_bits(), RegisterType::Float)?, null: None })
                }
                None => untyped("it reads an unknown variable"),
            },
        }
    }

    pub(super) fn operator(&mut self, operator: &Operator, a: Register, b: Register) -> Lowered<Register> {
        use BinaryOperation as B;
        if let Some(days) = self.days(operator, a, b) {
            return days;
        }
        if let Some(decimal) = self.decimal_operator(operator, a, b) {
            return decimal;
        }
        match operator {
            Operator::Add => self.arithmetic("+", B::AddInt, B::AddFloat, a, b),
            Operator::Sub => self.arithmetic("-", B::SubInt, B::SubFloat, a, b),
            Operator::Mul => self.arithmetic("*", B::MulInt, B::MulFloat, a, b),
            Operator::Div => self.arithmetic("/", B::DivInt, B::DivFloat, a, b),
            Operator::Mod => self.arithmetic("%", B::RemInt, B::Math(Function2::Rem), a, b),
            Operator::Exp => self.pair(Function2::Pow, "^", a, b),
            Operator::And | Operator::Or => {
                let (operation, sign) = if *operator == Operator::And { (B::And, "&&") } else { (B::Or, "||") };
                self.all(&[a, b], RegisterType::Boolean, sign)?;
                self.binary(operation, a, b, RegisterType::Boolean)
            }
            _ => match crate::typed::comparison_of(operator) {
                Some(comparison) => self.comparison(comparison, a, b),
                None => untyped("it has an operator that is not for numbers"),
            },
        }
    }

    /// `if` of three arguments.
    fn choice(&mut self, [condition, yes, no]: [&Node; 3]) -> Lowered<Term> {
        let condition = self.value(condition)?;
        self.all(&[condition.register], RegisterType::Boolean, "if")?;
        let otherwise = self.not(condition.register)?;
        let (yes, assigned) = self.branch_of(condition, condition.register, yes)?;
        let (no, assigned_otherwise) = self.branch_of(condition, otherwise, no)?;
        self.join(condition, &assigned, &assigned_otherwise)?;
        let (yes, no) = self.alike("if", yes, no)?;
        let chosen = self.choose(condition.register, yes, no)?;
        Ok(Term { null: self.any_null(&[condition, chosen])?, ..chosen })
    }

    /// A branch that is taken where `when` holds, if the condition is not null.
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

    /// `&&` and `||`, whose right side is evaluated where the left one does not decide.
    fn logic(&mut self, operator: &Operator, a: Term, right: &Node) -> Lowered<Term> {
        let (sign, operation) =
            if *operator == Operator::And { ("&&", BinaryOperation::And) } else { ("||", BinaryOperation::Or) };
        self.all(&[a.register], RegisterType::Boolean, sign)?;
        let undecided = if *operator == Operator::And { a.register } else { self.not(a.register)? };
        let (b, assigned) = self.branch_of(a, undecided, right)?;
        self.join(Term { register: undecided, ..a }, &assigned, &BTreeMap::new())?;
        let Some(b) = b else { return untyped(format!("{sign} has null on its right")) };
        self.all(&[b.register], RegisterType::Boolean, sign)?;
        let null_of_b = b.null.map(|null| self.both(undecided, null)).transpose()?;
        let null = self.any_null(&[a, Term { null: null_of_b, ..b }])?;
        Ok(Term { register: self.binary(operation, a.register, b.register, RegisterType::Boolean)?, null })
    }

    fn is_null(&mut self, node: &Node) -> Lowered<Term> {
        // Of a column no value is needed, so that it may be text.
        let column = match node.operator() {
            Operator::VariableIdentifierRead { identifier } if !self.assigned.contains_key(identifier) => {
                self.variables.iter().position(|(known, _)| known == identifier)
            }
            _ => None,
        };
        let null = match column {
            Some(column) => {
                self.places.take(node.operator());
                self.nulls_of(column)?
            }
            None => match self.optional(node)? {
                Some(term) => term.null,
                None => Some(self.constant(1, RegisterType::Boolean)?),
            },
        };
        let never = self.constant(0, RegisterType::Boolean)?;
        Ok(Term { register: null.unwrap_or(never), null: None })
    }

    fn coalesce(&mut self, nodes: &[Node]) -> Lowered<Term> {
        let always = self.constant(1, RegisterType::Boolean)?;
        let never = self.constant(0, RegisterType::Boolean)?;
        // Whether all values so far are null.
        let mut null = always;
        let mut found: Option<Term> = None;
        for node in nodes {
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
            null = self.both(null, next.null.unwrap_or(never))?;
        }
        let Some(found) = found else { return untyped("coalesce is null in every row") };
        Ok(Term { null: (null != never).then_some(null), ..found })
    }

    /// `try`: what the first value assigns counts where it does not fail.
    fn attempt(&mut self, [value, otherwise]: [&Node; 2]) -> Lowered<Term> {
        let always = self.constant(1, RegisterType::Boolean)?;
        let never = self.constant(0, RegisterType::Boolean)?;
        let outer = self.caught.replace(never);
        let (value, assigned) = self.branch(always, value)?;
        let mut fails = std::mem::replace(&mut self.caught, outer).unwrap_or(never);
        if self.defers && fails == never {
            // A false that is not folded: evalexpr may still take the other value, whose type counts.
            fails = self.emit(Operation::Binary(BinaryOperation::And, never, never), RegisterType::Boolean)?;
        }
        let works = self.not(fails)?;
        self.join(Term { register: works, null: None }, &assigned, &BTreeMap::new())?;
        let (otherwise, assigned) = self.branch(fails, otherwise)?;
        self.join(Term { register: fails, null: None }, &assigned, &BTreeMap::new())?;
        let (value, otherwise) = self.alike("try", value, otherwise)?;
        self.choose(fails, otherwise, value)
    }

    fn null_if(&mut self, [value, other]: [&Node; 2]) -> Lowered<Term> {
        let value = self.value(value)?;
        let other = self.compared_with(value, other)?;
        self.makes_nulls = true;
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

    fn arithmetic(
        &mut self,
        sign: &str,
        ints: BinaryOperation,
        floats: BinaryOperation,
        a: Register,
        b: Register,
    ) -> Lowered<Register> {
        if self.ty(a) == RegisterType::Int && self.ty(b) == RegisterType::Int {
            return self.binary(ints, a, b, RegisterType::Int);
        }
        let (a, b) = (self.float(a, sign)?, self.float(b, sign)?);
        self.binary(floats, a, b, RegisterType::Float)
    }

    fn pair(&mut self, function: Function2, name: &str, a: Register, b: Register) -> Lowered<Register> {
        let (a, b) = (self.float(a, name)?, self.float(b, name)?);
        self.binary(BinaryOperation::Math(function), a, b, RegisterType::Float)
    }

    pub(super) fn comparison(&mut self, comparison: Comparison, a: Register, b: Register) -> Lowered<Register> {
        use RegisterType::{Boolean, Date, Float, Int, Timestamp};
        if let Some(compared) = self.decimal_comparison(comparison, a, b) {
            return compared;
        }
        let is_equality = matches!(comparison, Comparison::Equal | Comparison::NotEqual);
        let operation = match (self.ty(a), self.ty(b)) {
            (Int, Int) | (Date, Date) | (Timestamp, Timestamp) => BinaryOperation::CompareInt(comparison),
            (Float, Float) => BinaryOperation::CompareFloat(comparison),
            (Int, Float) => return self.mixed(comparison, a, b),
            (Float, Int) => return self.mixed(comparison.exchanged(), b, a),
            (Boolean, Boolean) if comparison == Comparison::Equal => BinaryOperation::EqualBoolean,
            (Boolean, Boolean) if is_equality => BinaryOperation::NotEqualBoolean,
            // Values of different types are never equal.
            _ if is_equality => return self.constant((comparison == Comparison::NotEqual).into(), Boolean),
            (a, b) => return untyped(format!("a comparison of {} with {} fails in every row", a.name(), b.name())),
        };
        self.binary(operation, a, b, Boolean)
    }

    /// Compares an int with a float. With a constant that is one comparison of the other operand's type.
    fn mixed(&mut self, comparison: Comparison, int: Register, float: Register) -> Lowered<Register> {
        use RegisterType::{Boolean, Float, Int};
        if let Some(constant) = self.bits(int).map(u64::cast_signed)
            && math::order(constant, constant as f64).is_some_and(Ordering::is_eq)
        {
            let constant = self.constant((constant as f64).to_bits(), Float)?;
            return self.binary(BinaryOperation::CompareFloat(comparison.exchanged()), float, constant, Boolean);
        }
        let Some(constant) = self.bits(float).map(f64::from_bits) else {
            return self.binary(BinaryOperation::CompareMixed(comparison), int, float, Boolean);
        };
        // The first whole number on the side where the comparison changes; no int is equal to another float.
        let bound = match comparison {
            Comparison::Less | Comparison::GreaterEqual => constant.ceil(),
            Comparison::LessEqual | Comparison::Greater => constant.floor(),
            Comparison::Equal | Comparison::NotEqual if constant.fract() == 0.0 => constant,
            Comparison::Equal | Comparison::NotEqual => f64::NAN,
        };
        let order = [i64::MIN, i64::MAX].map(|end| math::order(end, bound));
        if order[0] == order[1] {
            return self.constant(comparison.holds(order[0]).into(), Boolean);
        }
        let bound = self.constant((bound as i64).cast_unsigned(), Int)?;
        self.binary(BinaryOperation::CompareInt(comparison), int, bound, Boolean)
    }

    fn call(&mut self, name: &str, argument: &Node) -> Lowered<Term> {
        let inner = unwrapped(argument);
        let nodes = if *inner.operator() == Operator::Tuple { inner.children() } else { std::slice::from_ref(inner) };
        if let Some(called) = self.call_with_texts(name, nodes) {
            return called;
        }
        if let Some(called) = self.text_call(name, nodes) {
            return called;
        }
        if let Some(info) = self.formula.function(name).filter(|info| info.takes_tables) {
            return self.call_with_tables(info.name, nodes);
        }
        let mut arguments = Vec::with_capacity(nodes.len());
        for node in nodes {
            arguments.push(self.value(node)?);
        }
        self.strictly(&arguments, |this, registers| this.function(name, registers))
    }

    pub(super) fn function(&mut self, name: &str, arguments: &[Register]) -> Lowered<Register> {
        use BinaryOperation as B;
        use RegisterType::{Boolean, Float, Int};
        use UnaryOperation as U;
        if let Some(called) = self.expensive_call(name, arguments) {
            return called;
        }
        let info = self.formula.function(name);
        let name = info.map_or(name, |info| info.name);
        if info.is_some_and(|info| !info.arguments.takes(arguments.len())) {
            return untyped(format!("{name} has the wrong number of arguments"));
        }
        if let Some(function) = info.and_then(functions::FunctionInfo::math_function) {
            return match (function, arguments) {
                (functions::MathFunction::One(function), [a]) => {
                    let a = self.float(*a, name)?;
                    self.unary(U::Math(function), a, Float)
                }
                (functions::MathFunction::Two(function), [a, b]) => self.pair(function, name, *a, *b),
                _ => untyped(format!("{name} has the wrong number of arguments")),
            };
        }
        if let Some(called) = info.and_then(|info| self.date_function(info, arguments)) {
            return called;
        }
        if let Some(called) = info.and_then(|info| self.decimal_function(info, arguments)) {
            return called;
        }
        let exact = |operation, ty| Some((operation, ty));
        let of_float = match name {
            "floor" => exact(U::Floor, Float),
            "ceil" => exact(U::Ceil, Float),
            "round" => exact(U::Round, Float),
            "trunc" => exact(U::Trunc, Float),
            "math::sqrt" => exact(U::Sqrt, Float),
            "math::is_nan" => exact(U::IsNan, Boolean),
            "math::is_finite" => exact(U::IsFinite, Boolean),
            "math::is_infinite" => exact(U::IsInfinite, Boolean),
            "math::is_normal" => exact(U::IsNormal, Boolean),
            _ => None,
        };
        let of_ints = match name {
            "bitand" => Some(B::BitAnd),
            "bitor" => Some(B::BitOr),
            "bitxor" => Some(B::BitXor),
            "shl" => Some(B::ShiftLeft),
            "shr" => Some(B::ShiftRight),
            "gcd" => Some(B::Whole(IntFunction::Gcd)),
            "lcm" => Some(B::Whole(IntFunction::Lcm)),
            "binomial" => Some(B::Whole(IntFunction::Binomial)),
            _ => None,
        };
        match (name, arguments) {
            (_, [a]) if of_float.is_some() => {
                let (operation, ty) = of_float.unwrap_or((U::Sqrt, Float));
                let a = self.float(*a, name)?;
                self.unary(operation, a, ty)
            }
            (_, [a, b]) if of_ints.is_some() => {
                self.all(&[*a, *b], Int, name)?;
                self.binary(of_ints.unwrap_or(B::BitAnd), *a, *b, Int)
            }
            ("bitnot", [a]) => {
                self.all(&[*a], Int, name)?;
                self.unary(U::BitNot, *a, Int)
            }
            ("factorial", [a]) => {
                self.all(&[*a], Int, name)?;
                self.unary(U::Factorial, *a, Int)
            }
            ("int" | "float" | "bool" | "number", [a]) => self.convert(name, *a),
            ("round_even", [a]) => {
                let places = self.constant(0, Int)?;
                self.round(Function2::RoundEven, name, *a, places)
            }
            ("round", [a, places]) => self.round(Function2::RoundTo, name, *a, *places),
            ("round_even", [a, places]) => self.round(Function2::RoundEven, name, *a, *places),
            ("sign", [a]) => self.sign(*a),
            ("clamp", [a, low, high]) => {
                let raised = self.function("max", &[*a, *low])?;
                self.by_cases(&[raised, *high], &|this, both| this.function("min", both))
            }
            ("mod", [a, b]) => self.modulo(*a, *b),
            ("floor_div", [a, b]) => self.floor_div(*a, *b),
            ("sum", [first, rest @ ..]) => {
                arguments.iter().try_for_each(|argument| self.number(*argument, name))?;
                rest.iter().try_fold(*first, |sum, next| self.operator(&Operator::Add, sum, *next))
            }
            ("mean", [first, rest @ ..]) => {
                let first = self.float(*first, name)?;
                let sum = rest.iter().try_fold(first, |sum, next| {
                    let next = self.float(*next, name)?;
                    self.binary(B::AddFloat, sum, next, Float)
                })?;
                let count = self.constant((arguments.len() as f64).to_bits(), Float)?;
                self.binary(B::DivFloat, sum, count, Float)
            }
            ("median", [_, ..]) => self.median(arguments),
            ("polynomial", [x, coefficients @ .., last]) => {
                let x = self.float(*x, name)?;
                let last = self.float(*last, name)?;
                coefficients.iter().rev().try_fold(last, |sum, coefficient| {
                    let coefficient = self.float(*coefficient, name)?;
                    let product = self.binary(B::MulFloat, sum, x, Float)?;
                    self.binary(B::AddFloat, product, coefficient, Float)
                })
            }
            ("math::abs", [a]) => match self.ty(*a) {
                Int => self.unary(U::AbsInt, *a, Int),
                Float => self.unary(U::AbsFloat, *a, Float),
                other => untyped(format!("math::abs of a {} fails in every row", other.name())),
            },
            ("min" | "max", [first, _, ..]) => {
                let ty = self.ty(*first);
                if ty == Boolean || arguments.iter().any(|argument| self.ty(*argument) == Boolean) {
                    return untyped(format!("{name} of a boolean fails in every row"));
                }
                if arguments.iter().any(|argument| self.ty(*argument) != ty) {
                    return self.mixed_extreme(name, arguments);
                }
                let operation = match (name, ty) {
                    ("min", Float) => B::MinFloat,
                    ("min", _) => B::MinInt,
                    (_, Float) => B::MaxFloat,
                    _ => B::MaxInt,
                };
                arguments[1..].iter().try_fold(*first, |best, next| self.binary(operation, best, *next, ty))
            }
            _ => untyped(format!("{name} is not computed by the engine")),
        }
    }
}

/// The first two decimals, which stand for operands that can't fail, and those that are bound.
fn decimals_of(bindings: &[(String, Scalar)]) -> Vec<Decimal> {
    let bound = bindings.iter().filter_map(|(_, value)| match value {
        Scalar::Decimal(decimal) => Some(*decimal),
        _ => None,
    });
    [Decimal::ZERO, Decimal::ONE].into_iter().chain(bound).collect()
}

/// A second operand with which an operation of ints can't fail, whatever the first one is.
pub(super) fn harmless(operation: BinaryOperation) -> u64 {
    let is_one = matches!(
        operation,
        BinaryOperation::DivInt | BinaryOperation::RemInt | BinaryOperation::Whole(IntFunction::Gcd)
    );
    is_one.into()
}

/// The value of a variable.
fn held(name: &str, assigned: Assigned) -> Lowered<Term> {
    match assigned {
        Some(held) => Ok(held),
        None => untyped(format!("what {} holds depends on the row", plain_name(name))),
    }
}

/// Functions that are made of several operations; `formula::numbers` defines them.
impl Lowerer<'_> {
    fn number(&self, register: Register, what: &str) -> Lowered<()> {
        match self.ty(register) {
            RegisterType::Int | RegisterType::Float | RegisterType::Decimal => Ok(()),
            other => untyped(format!("{what} of a {} fails in every row", other.name())),
        }
    }

    fn convert(&mut self, name: &str, a: Register) -> Lowered<Register> {
        use RegisterType::{Boolean, Float, Int};
        let zero = self.constant(0, self.ty(a))?;
        match (name, self.ty(a)) {
            ("int", Int) | ("float" | "number", Float) | ("bool", Boolean) => Ok(a),
            ("int", Float) => self.unary(UnaryOperation::FloatToInt, a, Int),
            ("int", Boolean) => {
                let (one, zero) = (self.constant(1, Int)?, self.constant(0, Int)?);
                self.select(a, one, zero)
            }
            ("float", Boolean) => {
                let (one, zero) = (self.constant(1.0_f64.to_bits(), Float)?, self.constant(0, Float)?);
                self.select(a, one, zero)
            }
            ("bool", Int) => self.binary(BinaryOperation::CompareInt(Comparison::NotEqual), a, zero, Boolean),
            ("bool", Float) => self.binary(BinaryOperation::CompareFloat(Comparison::NotEqual), a, zero, Boolean),
            _ => self.float(a, name),
        }
    }

    fn round(&mut self, function: Function2, name: &str, a: Register, places: Register) -> Lowered<Register> {
        self.all(&[places], RegisterType::Int, name)?;
        match self.bits(places).map(|bits| bits as i64) {
            Some(constant) if (-PLACES_MAX..=PLACES_MAX).contains(&constant) => self.pair(function, name, a, places),
            Some(_) => untyped(format!("{name} to so many decimal places fails in every row")),
            None => {
                let least = self.constant((-PLACES_MAX).cast_unsigned(), RegisterType::Int)?;
                let most = self.constant(PLACES_MAX.cast_unsigned(), RegisterType::Int)?;
                let is_outside = self.is_outside(places, least, most)?;
                self.fail_where(is_outside)?;
                self.pair(function, name, a, places)
            }
        }
    }

    fn sign(&mut self, a: Register) -> Lowered<Register> {
        use RegisterType::{Boolean, Float, Int};
        self.number(a, "sign")?;
        if self.ty(a) == Int {
            let (low, high) = (self.constant(-1_i64 as u64, Int)?, self.constant(1, Int)?);
            let raised = self.binary(BinaryOperation::MaxInt, a, low, Int)?;
            return self.binary(BinaryOperation::MinInt, raised, high, Int);
        }
        let zero = self.constant(0, Float)?;
        let mut sign = a;
        for (comparison, unit) in [(Comparison::Less, -1.0_f64), (Comparison::Greater, 1.0)] {
            let unit = self.constant(unit.to_bits(), Float)?;
            let is_beyond = self.binary(BinaryOperation::CompareFloat(comparison), a, zero, Boolean)?;
            sign = self.select(is_beyond, unit, sign)?;
        }
        Ok(sign)
    }

    /// For ints: the remainder, and `when` it has another sign than the divisor, the value that goes with that, else 0.
    fn remainder(&mut self, a: Register, b: Register, when: Register) -> Lowered<(Register, Register)> {
        use RegisterType::{Boolean, Int};
        let zero = self.constant(0, Int)?;
        let rest = self.binary(BinaryOperation::RemInt, a, b, Int)?;
        let signs = self.binary(BinaryOperation::BitXor, rest, b, Int)?;
        let differ = self.binary(BinaryOperation::CompareInt(Comparison::Less), signs, zero, Boolean)?;
        let is_rest = self.binary(BinaryOperation::CompareInt(Comparison::NotEqual), rest, zero, Boolean)?;
        let below = self.binary(BinaryOperation::And, differ, is_rest, Boolean)?;
        Ok((rest, self.select(below, when, zero)?))
    }

    fn modulo(&mut self, a: Register, b: Register) -> Lowered<Register> {
        if (self.ty(a), self.ty(b)) != (RegisterType::Int, RegisterType::Int) {
            return self.pair(Function2::Mod, "mod", a, b);
        }
        // Numbers of different signs: the sum never overflows.
        let (rest, more) = self.remainder(a, b, b)?;
        self.binary(BinaryOperation::AddInt, rest, more, RegisterType::Int)
    }

    fn floor_div(&mut self, a: Register, b: Register) -> Lowered<Register> {
        if (self.ty(a), self.ty(b)) != (RegisterType::Int, RegisterType::Int) {
            return self.pair(Function2::FloorDiv, "floor_div", a, b);
        }
        let one = self.constant(1, RegisterType::Int)?;
        let (_, less) = self.remainder(a, b, one)?;
        let quotient = self.binary(BinaryOperation::DivInt, a, b, RegisterType::Int)?;
        self.binary(BinaryOperation::SubInt, quotient, less, RegisterType::Int)
    }

    /// Sorts the values by comparing and exchanging neighbours.
    fn median(&mut self, arguments: &[Register]) -> Lowered<Register> {
        use RegisterType::{Boolean, Float};
        let mut sorted = Vec::with_capacity(arguments.len());
        for argument in arguments {
            sorted.push(self.float(*argument, "median")?);
        }
        let mut any_nan = self.constant(0, Boolean)?;
        for value in sorted.clone() {
            let is_nan = self.unary(UnaryOperation::IsNan, value, Boolean)?;
            any_nan = self.binary(BinaryOperation::Or, any_nan, is_nan, Boolean)?;
        }
        for end in 1..sorted.len() {
            for at in (0..end).rev() {
                let (a, b) = (sorted[at], sorted[at + 1]);
                sorted[at] = self.binary(BinaryOperation::MinFloat, a, b, Float)?;
                sorted[at + 1] = self.binary(BinaryOperation::MaxFloat, a, b, Float)?;
            }
        }
        let half = sorted.len() / 2;
        let middle = if sorted.len() % 2 == 1 {
            sorted[half]
        } else {
            let sum = self.binary(BinaryOperation::AddFloat, sorted[half - 1], sorted[half], Float)?;
            let two = self.constant(2.0_f64.to_bits(), Float)?;
            self.binary(BinaryOperation::DivFloat, sum, two, Float)?
        };
        let nan = self.constant(f64::NAN.to_bits(), Float)?;
        self.select(any_nan, nan, middle)
    }
}

/// Functions whose tuples are arguments; `formula::tables` defines them.
impl Lowerer<'_> {
    fn call_with_tables(&mut self, name: &str, nodes: &[Node]) -> Lowered<Term> {
        let mut terms = Vec::new();
        // For each argument the number of its elements; none for a value.
        let mut widths = Vec::with_capacity(nodes.len());
        for node in nodes.iter().map(unwrapped) {
            let is_tuple = *node.operator() == Operator::Tuple;
            let elements = if is_tuple { node.children() } else { std::slice::from_ref(node) };
            widths.push(is_tuple.then_some(elements.len()));
            for element in elements {
                terms.push(self.value(element)?);
            }
        }
        self.strictly(&terms, |this, registers| {
            let is_pairs =
                |widths: &[Option<usize>], min| widths.len() >= min && widths.iter().all(|width| *width == Some(2));
            match (name, &widths[..], registers) {
                ("contains", [Some(_), None], [elements @ .., x]) => {
                    let mut found = this.constant(0, RegisterType::Boolean)?;
                    for element in elements {
                        let is_equal = this.comparison(Comparison::Equal, *element, *x)?;
                        found = this.either(found, is_equal)?;
                    }
                    Ok(found)
                }
                ("lookup", [None, pairs @ .., None], [x, entries @ .., otherwise]) if is_pairs(pairs, 1) => {
                    this.pick(name, *x, Comparison::Equal, entries.as_chunks().0.iter().rev(), *otherwise)
                }
                ("step", [None, None, pairs @ ..], [x, before, entries @ ..]) if is_pairs(pairs, 1) => {
                    this.pick(name, *x, Comparison::LessEqual, entries.as_chunks().0.iter(), *before)
                }
                ("interpolate", [None, pairs @ ..], [x, points @ ..]) if is_pairs(pairs, 2) => {
                    this.interpolate(*x, points.as_chunks().0)
                }
                _ => untyped(format!("{name} has an argument that is no table, or the wrong number of them")),
            }
        })
    }

    /// The value of the last entry whose key compares so with `x`, else `found`.
    fn pick<'e>(
        &mut self,
        name: &str,
        x: Register,
        comparison: Comparison,
        entries: impl Iterator<Item = &'e [Register; 2]>,
        mut found: Register,
    ) -> Lowered<Register> {
        for [key, value] in entries {
            self.check_alike(name, found, *value)?;
            let is_there = self.comparison(comparison, *key, x)?;
            found = self.select(is_there, *value, found)?;
        }
        Ok(found)
    }

    fn interpolate(&mut self, x: Register, points: &[[Register; 2]]) -> Lowered<Register> {
        use BinaryOperation::{AddFloat, CompareFloat, DivFloat, MulFloat, SubFloat};
        use RegisterType::{Boolean, Float};
        let mut x = self.float(x, "interpolate")?;
        let mut line = Vec::with_capacity(points.len());
        for [x, y] in points {
            line.push([self.float(*x, "interpolate")?, self.float(*y, "interpolate")?]);
        }
        for pair in line.windows(2) {
            let run = self.binary(SubFloat, pair[1][0], pair[0][0], Float)?;
            let is_finite = self.unary(UnaryOperation::IsFinite, run, Boolean)?;
            let is_right = self.comparison(Comparison::Less, pair[0][0], pair[1][0])?;
            let rises = self.both(is_finite, is_right)?;
            let falls = self.not(rises)?;
            self.fail_where(falls)?;
        }
        let ([[first, _], ..], [.., [last, level]]) = (&line[..], &line[..]) else {
            return untyped("interpolate has no points");
        };
        for (comparison, end) in [(Comparison::Less, *first), (Comparison::Greater, *last)] {
            let is_beyond = self.binary(CompareFloat(comparison), x, end, Boolean)?;
            x = self.select(is_beyond, end, x)?;
        }
        let mut value = self.constant(f64::NAN.to_bits(), Float)?;
        for pair in line.windows(2) {
            let [[from, low], [to, high]] = [pair[0], pair[1]];
            let (rise, run) = (self.binary(SubFloat, high, low, Float)?, self.binary(SubFloat, to, from, Float)?);
            let slope = self.binary(DivFloat, rise, run, Float)?;
            let way = self.binary(SubFloat, x, from, Float)?;
            let more = self.binary(MulFloat, way, slope, Float)?;
            let mut there = self.binary(AddFloat, low, more, Float)?;
            let is_finite = self.unary(UnaryOperation::IsFinite, slope, Boolean)?;
            if self.bits(is_finite) != Some(1) {
                let (share, one) = (self.binary(DivFloat, way, run, Float)?, self.constant(1.0_f64.to_bits(), Float)?);
                let rest = self.binary(SubFloat, one, share, Float)?;
                let (low, high) =
                    (self.binary(MulFloat, low, rest, Float)?, self.binary(MulFloat, high, share, Float)?);
                let mean = self.binary(AddFloat, low, high, Float)?;
                there = self.select(is_finite, there, mean)?;
            }
            let is_there = self.binary(CompareFloat(Comparison::GreaterEqual), x, from, Boolean)?;
            value = self.select(is_there, there, value)?;
        }
        let is_end = self.binary(CompareFloat(Comparison::GreaterEqual), x, *last, Boolean)?;
        self.select(is_end, *level, value)
    }
}

/// For an operator that assigns: the operator that it applies first, if any.
fn assigned_operator(operator: &Operator) -> Option<Option<Operator>> {
    Some(match operator {
        Operator::Assign => None,
        Operator::AddAssign => Some(Operator::Add),
        Operator::SubAssign => Some(Operator::Sub),
        Operator::MulAssign => Some(Operator::Mul),
        Operator::DivAssign => Some(Operator::Div),
        Operator::ModAssign => Some(Operator::Mod),
        Operator::ExpAssign => Some(Operator::Exp),
        Operator::AndAssign => Some(Operator::And),
        Operator::OrAssign => Some(Operator::Or),
        _ => return None,
    })
}
