//! Lowers `for`, `solve`, `integrate`, and indexing such as `z[k]`.
//!
//! A loop's body is first lowered into the enclosing formula, with placeholder registers for the loop's state. The
//! instructions that depend on a placeholder or can fail then move into a [`TypedLoop`], and the loop invariants remain
//! outside it. Loop state has no null flags, and a `try` around a loop does not catch its failures, so rows with a null
//! or a failure are deferred to the tree-walking evaluator.

use super::guards::Guards;
use super::variables::UndoMark;
use super::{Lowered, Lowerer, Term, untyped};
use crate::loops::{ElementSource, LoopBody, TypedLoop};
use crate::{BinaryOperation, ExpensiveFunction, Register, RegisterType, UnaryOperation};
use evalexpr::{Node, Operator, Value};
use quipu_formula::lowering::LoopKind;
use quipu_formula::tree::{LoopCall, TokenCursor, nodes_of, target, unwrapped};
use quipu_formula::{LoopBounds, value_bytes};
use quipu_spec::job::Scalar;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;

/// An upper bound on how many times the tree-walking evaluator charges fuel for one use of a constant string or tuple.
const PAYMENTS: u64 = 4;
const WIDE_VALUES: &str = "a loop computes with strings or decimals";

/// The loops that have been lowered so far, and the tuples and draws that have been indexed.
#[derive(Default)]
pub(super) struct Loops {
    pub(super) bounds: LoopBounds,
    pub(super) lowered: Vec<TypedLoop>,
    pub(super) elements: Vec<ElementSource>,
    /// The name that each of `elements` has in the formula.
    pub(super) element_names: Vec<String>,
    /// The maximum number of steps of each loop that encloses the current node, outermost first.
    pub(super) open: Vec<u64>,
    /// An upper bound on the fuel that the tree-walking evaluator charges for the constant strings and tuples in loops.
    pub(super) fuel: u64,
}

/// The state of the enclosing formula while a loop's body is lowered.
struct OpenLoop {
    guards: Guards,
    locals: UndoMark,
    calls: u64,
    has_texts: bool,
    parameters: Range<Register>,
}

impl Lowerer<'_> {
    pub(super) fn lower_loop(&mut self, call: LoopCall<'_>) -> Lowered<Term> {
        if call.kind.is_over_list() {
            return untyped(format!("{} visits the elements of a list", call.kind.name()));
        }
        self.cursor.take(unwrapped(call.declaration()).operator());
        let mut once = Vec::new();
        for argument in call.evaluated_once() {
            let is_last = once.len() == 2;
            once.push(if is_last { self.ahead(|this| this.value(argument))? } else { self.value(argument)? });
        }
        let register = if call.kind == LoopKind::For { self.repeat(call) } else { self.over_interval(call, &once) }?;
        let last = if call.kind == LoopKind::For { call.repeated().get(1) } else { call.count() };
        for node in last.into_iter().flat_map(nodes_of) {
            self.cursor.take(node.operator());
        }
        Ok(Term { register, null: None })
    }

    /// Lowers an argument out of source order, without moving the token cursor.
    fn ahead<T>(&mut self, lower: impl FnOnce(&mut Self) -> T) -> T {
        let cursor = mem::replace(&mut self.cursor, TokenCursor::new(&[]));
        let lowered = lower(self);
        self.cursor = cursor;
        lowered
    }

    fn repeat(&mut self, call: LoopCall<'_>) -> Lowered<Register> {
        let body = &call.repeated()[0];
        let (mut names, mut initial) = (Vec::new(), Vec::new());
        for name in BTreeSet::from_iter(nodes_of(body).filter_map(target)) {
            if self.type_of(name)?.is_some() {
                names.push(name);
                initial.push(self.state(name)?);
            }
        }
        let open = self.open_loop(call, RegisterType::Int, &initial)?;
        self.bind(call.variable, open.parameters.start);
        names.iter().rev().zip(open.parameters.clone().rev()).for_each(|(name, register)| self.bind(name, register));
        if let Some(condition) = call.repeated().get(1) {
            let locals = self.locals.begin_branch();
            let holds = self.ahead(|this| this.value(condition))?;
            self.locals.end_branch(locals);
            self.all(&[holds.register], RegisterType::Boolean, "for")?;
            self.guards.active = Some(self.not_null(holds)?);
        }
        self.statement(body)?;
        let mut results = names.iter().map(|name| self.state(name)).collect::<Lowered<Vec<_>>>()?;
        results.extend(self.guards.active);
        if results.is_empty() {
            results.push(self.constant(1, RegisterType::Boolean)?);
        }
        let steps = self.close_loop(call, open, &initial, &results)?;
        for (index, (name, initial)) in names.iter().zip(initial).enumerate() {
            let register = self.final_state(steps, index, self.ty(initial))?;
            self.bind(name, register);
        }
        Ok(steps)
    }

    /// Lowers `solve` or `integrate`.
    fn over_interval(&mut self, call: LoopCall<'_>, ends: &[Term]) -> Lowered<Register> {
        use BinaryOperation::{AddFloat, MulFloat, SubFloat};
        use RegisterType::{Boolean, Float};
        let (lo, hi) = (self.loop_float(call, ends[0])?, self.loop_float(call, ends[1])?);
        for end in [lo, hi] {
            let is_finite = self.unary(UnaryOperation::IsFinite, end, Boolean)?;
            let is_invalid = self.not(is_finite)?;
            self.defer_where(is_invalid)?;
        }
        let (zero, width) = (self.constant(0, Float)?, self.binary(SubFloat, hi, lo, Float)?);
        let is_solve = call.kind == LoopKind::Solve;
        let initial = if is_solve { vec![lo, hi, zero, zero, zero] } else { vec![zero] };
        let open = self.open_loop(call, Float, &initial)?;
        let [node, weight, state] = [0, 1, 2].map(|column| open.parameters.start + column);
        let add_product = |this: &mut Self, sum, a, b| {
            let product = this.binary(MulFloat, a, b, Float)?;
            this.binary(AddFloat, sum, product, Float)
        };
        let x = if is_solve { state } else { add_product(self, lo, width, node)? };
        self.bind(call.variable, x);
        let fx = self.value(&call.repeated()[0])?;
        let fx = self.loop_float(call, fx)?;
        let result = if is_solve { fx } else { add_product(self, state, weight, fx)? };
        let steps = self.close_loop(call, open, &initial, &[result])?;
        let value = self.final_state(steps, 0, Float)?;
        if is_solve { Ok(value) } else { self.binary(MulFloat, value, width, Float) }
    }

    fn loop_float(&mut self, call: LoopCall<'_>, term: Term) -> Lowered<Register> {
        let register = self.not_null(term)?;
        self.by_cases(&[register], &|this, number| this.float(number[0], call.kind.name()))
    }

    fn bind(&mut self, name: &str, register: Register) {
        self.locals.assign(name, Some(Term { register, null: None }));
    }

    /// Returns the current value of a variable that a loop carries from step to step.
    fn state(&mut self, name: &str) -> Lowered<Register> {
        let term = self.read(name)?;
        if self.cases(term.register).is_some() {
            return untyped("the state of a loop is an int in some rows and a float in others");
        }
        self.not_null(term)
    }

    /// Returns a term's value register, and defers the rows where the term is null to the tree-walking evaluator.
    pub(super) fn not_null(&mut self, term: Term) -> Lowered<Register> {
        term.null.map_or(Ok(()), |null| self.defer_where(null))?;
        Ok(term.register)
    }

    /// Defers the rows where `condition` is true to the tree-walking evaluator. An enclosing `try` does not prevent
    /// this.
    fn defer_where(&mut self, condition: Register) -> Lowered<()> {
        let rows = self.within(condition)?;
        if self.bits(rows) != Some(0) {
            let outer = self.guards.active.replace(rows);
            self.free_call(ExpensiveFunction::Defer, &[], RegisterType::Boolean)?;
            self.guards.active = outer;
        }
        Ok(())
    }

    /// Starts lowering a loop's body. `ty` is the type of the [`STEP_COLUMNS`](crate::STEP_COLUMNS).
    fn open_loop(&mut self, call: LoopCall<'_>, ty: RegisterType, initial: &[Register]) -> Lowered<OpenLoop> {
        self.effects.defers = true;
        self.loops.open.push(self.loops.bounds.steps(call.id()));
        let locals = self.locals.begin_branch();
        self.capture(call)?;
        let first = self.placeholder(ty)?;
        let mut last = self.placeholder(ty)?;
        for register in initial {
            last = self.placeholder(self.ty(*register))?;
        }
        Ok(OpenLoop {
            guards: mem::take(&mut self.guards),
            locals,
            calls: mem::take(&mut self.effects.calls),
            has_texts: mem::take(&mut self.effects.has_texts),
            parameters: first..last + 1,
        })
    }

    /// Rebinds the variables that a loop uses without their null flags, deferring the rows in which one is null. Also
    /// adds the fuel for the loop's constant strings and tuples to [`Loops::fuel`].
    fn capture(&mut self, call: LoopCall<'_>) -> Lowered<()> {
        // Indexing a tuple does not copy it, so subtract each indexing operation from the tuple's uses.
        let (mut uses, mut bytes) = (BTreeMap::<&str, i64>::new(), 0);
        for node in call.repeated().iter().flat_map(nodes_of) {
            match node.operator() {
                Operator::VariableIdentifierRead { identifier } | Operator::VariableIdentifierWrite { identifier } => {
                    *uses.entry(identifier).or_default() += 1;
                }
                Operator::Const { value: Value::String(text) } => bytes += text.len() as u64 + 1,
                _ => self
                    .formula
                    .index_call(node)
                    .into_iter()
                    .for_each(|index| *uses.entry(index.name).or_default() -= 1),
            }
        }
        for (name, uses) in uses {
            if !self.is_bound(name) {
                let term = self.read(name)?;
                if self.is_text(term.register) {
                    return untyped(WIDE_VALUES);
                }
                let register = self.not_null(term)?;
                self.bind(name, register);
            } else if let (Some(value @ (Scalar::String(_) | Scalar::Tuple(_))), 1..) = (self.binding(name), uses) {
                bytes += (value_bytes(value) as u64 + 1) * uses.cast_unsigned();
            }
        }
        let fuel = self.loops.open.iter().fold(PAYMENTS * bytes, |fuel, steps| fuel.saturating_mul(*steps));
        self.loops.fuel = self.loops.fuel.saturating_add(fuel);
        Ok(())
    }

    /// Finishes a loop's body, and emits the call that runs the loop. The returned register holds the number of steps.
    fn close_loop(
        &mut self,
        call: LoopCall<'_>,
        open: OpenLoop,
        initial: &[Register],
        results: &[Register],
    ) -> Lowered<Register> {
        let steps = self.loops.open.pop().unwrap_or_default();
        let body = LoopBody { instructions: self.builder.instructions(), parameters: open.parameters, results };
        let varying = body.varying();
        let (Some((lowered, invariants)), false) = (body.extract(call.kind, steps, &varying), self.effects.has_texts)
        else {
            return untyped(WIDE_VALUES);
        };
        varying.into_iter().for_each(|register| self.builder.erase(register));
        self.locals.end_branch(open.locals);
        self.guards = open.guards;
        self.effects.has_texts = open.has_texts;
        self.effects.calls = self.effects.calls.saturating_mul(steps).saturating_add(open.calls);
        let function = ExpensiveFunction::Loop(self.loops.lowered.len() as u16);
        self.loops.lowered.push(lowered);
        self.free_call(function, &[initial, &invariants].concat(), RegisterType::Int)
    }

    /// Returns the final value of state variable `index` of the most recently closed loop. `steps` is the register that
    /// [`Self::close_loop`] returned.
    fn final_state(&mut self, steps: Register, index: usize, ty: RegisterType) -> Lowered<Register> {
        self.free_call(ExpensiveFunction::LoopState(self.loops.lowered.len() as u16 - 1, index as u16), &[steps], ty)
    }

    /// Emits a call that consumes no fuel, and so is not counted when the row's fuel is divided among the calls.
    fn free_call(
        &mut self,
        function: ExpensiveFunction,
        arguments: &[Register],
        ty: RegisterType,
    ) -> Lowered<Register> {
        let register = self.emit_call(function, arguments, ty)?;
        self.effects.calls -= 1;
        Ok(register)
    }

    /// Lowers an indexing operation or an ordinary function call. The caller handles special forms such as `if`.
    pub(super) fn index_or_call(&mut self, node: &Node, function: &str, argument: &Node) -> Lowered<Term> {
        match self.formula.index_call(node) {
            Some(call) => self.element(call.name, call.base, call.index),
            None => self.call(function, argument),
        }
    }

    fn element(&mut self, name: &str, base: &Node, index: &Node) -> Lowered<Term> {
        self.cursor.take(base.operator());
        let index = self.value(index)?;
        let (ty, counter) = match (self.formula.definitions().name_table().indexed(name), self.binding(name)) {
            (Some(draw), _) => (Some(draw.ty), self.read(name)?),
            (None, Some(Scalar::Tuple(elements))) if self.is_bound(name) => {
                (elements.first().and_then(Scalar::column_type), index)
            }
            _ => return untyped("it indexes a value other than a draw or a constant tuple"),
        };
        let (Some(ty), Some(source)) = (ty, self.element_source(name)) else {
            return untyped("it indexes values that are not all ints, all floats or all booleans");
        };
        self.strictly(&[counter, index], |this, registers| {
            this.all(registers, RegisterType::Int, "an index")?;
            this.free_call(ExpensiveFunction::Element(source as u16), registers, RegisterType::from_column(ty))
        })
    }

    /// Returns the position of a draw or tuple among the formula's element sources, adding it if it is new.
    fn element_source(&mut self, name: &str) -> Option<usize> {
        if let Some(known) = self.loops.element_names.iter().position(|known| known == name) {
            return Some(known);
        }
        let source = match (self.formula.definitions().name_table().indexed(name), self.binding(name)) {
            (Some(draw), _) => ElementSource::Draw(draw.values.clone()?),
            (None, Some(Scalar::Tuple(elements))) => {
                let bits = |element: &Scalar| match (&elements[0], element) {
                    (Scalar::Int(_), Scalar::Int(int)) => Some(int.cast_unsigned()),
                    (Scalar::Float(_), Scalar::Float(float)) => Some(float.to_bits()),
                    (Scalar::Boolean(_), Scalar::Boolean(boolean)) => Some(u64::from(*boolean)),
                    _ => None,
                };
                ElementSource::Tuple(elements.iter().map(bits).collect::<Option<_>>()?)
            }
            _ => return None,
        };
        self.loops.elements.push(source);
        self.loops.element_names.push(name.to_owned());
        Some(self.loops.elements.len() - 1)
    }
}
