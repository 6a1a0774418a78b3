//! Lowers the functions that take inline tables. `quipu_formula::tables` evaluates them for single values.

use super::dates::Comparand;
use super::{Lowered, Lowerer, Term, untyped};
use crate::{BinaryOperation, Comparison, ExpensiveFunction, Register, RegisterType, TextKernel, UnaryOperation};
use evalexpr::{Node, Operator};
use quipu_formula::FunctionInfo;
use quipu_formula::lowering::Lowering;
use quipu_formula::tree::unwrapped;

/// The shortest list of strings that is searched by one call. Statistics can decide the comparisons of a shorter one.
const LIST_TEXTS_MIN: usize = 4;

impl Lowerer<'_> {
    pub(super) fn call_with_tables(&mut self, info: &FunctionInfo, nodes: &[Node]) -> Lowered<Term> {
        let name = info.name;
        match (info.lowering, nodes) {
            (Lowering::Contains, [elements, x]) if *unwrapped(elements).operator() == Operator::Tuple => {
                self.contains(unwrapped(elements).children(), x)
            }
            (Lowering::Lookup, [x, entries @ .., otherwise]) if !entries.is_empty() => {
                let x = self.value(x)?;
                let entries = self.entries(name, x, Comparison::Equal, entries)?;
                let otherwise = self.optional(otherwise)?;
                self.pick(name, x, entries.into_iter().rev(), otherwise)
            }
            (Lowering::Step, [x, before, entries @ ..]) if !entries.is_empty() => {
                let x = self.value(x)?;
                let before = self.optional(before)?;
                let entries = self.entries(name, x, Comparison::LessEqual, entries)?;
                self.pick(name, x, entries.into_iter(), before)
            }
            (Lowering::Interpolate, [x, points @ ..]) if points.len() >= 2 => self.interpolate_with_nulls(x, points),
            _ => not_a_table(name),
        }
    }

    /// Finishes a key of a table in which `x` is searched.
    fn key(&mut self, x: Term, key: Comparand) -> Lowered<Term> {
        self.effects.crosses_types |= matches!(key, Comparand::Text(_)) && !self.is_text(x.register);
        self.beside(x, key)
    }

    /// Compares a key with `x`. The result is false where the key is null.
    fn key_matches(&mut self, comparison: Comparison, key: Term, x: Term) -> Lowered<Register> {
        let holds = self.strictly(&[key, x], |this, both| this.comparison(comparison, both[0], both[1]))?.register;
        let Some(null) = key.null else { return Ok(holds) };
        let is_there = self.not(null)?;
        self.both(is_there, holds)
    }

    fn contains(&mut self, elements: &[Node], x: &Node) -> Lowered<Term> {
        let operands: Vec<_> = elements.iter().map(|element| self.comparand(element)).collect::<Lowered<_>>()?;
        let x = self.value(x)?;
        let elements: Vec<Term> = operands.into_iter().map(|element| self.key(x, element)).collect::<Lowered<_>>()?;
        let is_constant_text =
            |term: &Term| self.is_text(term.register) && self.bits(term.register).is_some() && term.null.is_none();
        if self.is_text(x.register) && elements.len() >= LIST_TEXTS_MIN && elements.iter().all(is_constant_text) {
            let search = ExpensiveFunction::Text(TextKernel::IsOneOf);
            return self.strictly(&[&[x], &elements[..]].concat(), |this, all| {
                this.emit_call(search, all, RegisterType::Boolean)
            });
        }
        let mut register = self.constant(0, RegisterType::Boolean)?;
        for element in &elements {
            let is_equal = self.key_matches(Comparison::Equal, *element, x)?;
            register = self.either(register, is_equal)?;
        }
        let Some(has_null) = self.any_null(&elements)? else { return Ok(Term { register, null: x.null }) };
        let is_missing = self.not(register)?;
        let found = Term { register, null: Some(self.both(is_missing, has_null)?) };
        Ok(Term { register, null: self.any_null(&[x, found])? })
    }

    /// Lowers the key-value pairs of an inline table. For each pair, returns a register that is true where the key
    /// matches `x` under `comparison`, and the pair's value.
    fn entries(
        &mut self,
        name: &str,
        x: Term,
        comparison: Comparison,
        nodes: &[Node],
    ) -> Lowered<Vec<(Register, Option<Term>)>> {
        let mut entries = Vec::with_capacity(nodes.len());
        for node in nodes {
            let [key, value] = pair(name, node)?;
            let key = self.comparand(key).and_then(|key| self.key(x, key))?;
            entries.push((self.key_matches(comparison, key, x)?, self.optional(value)?));
        }
        Ok(entries)
    }

    /// Selects the value of the last entry that matches `x`, or `found` if none does. A value of `None` is the literal
    /// `null`.
    pub(super) fn pick(
        &mut self,
        name: &str,
        x: Term,
        entries: impl Iterator<Item = (Register, Option<Term>)>,
        mut found: Option<Term>,
    ) -> Lowered<Term> {
        for (is_match, value) in entries {
            if value.is_some() || found.is_some() {
                let (value, other) = self.alike(name, value, found)?;
                found = Some(self.choose(is_match, value, other)?);
            }
        }
        let Some(found) = found else { return untyped(format!("{name} is null in every row")) };
        Ok(Term { null: self.any_null(&[x, found])?, ..found })
    }

    /// Lowers `interpolate`. If a point's `y` is null, 0 is substituted for it, and the result is null wherever `x` is
    /// strictly between the two neighbouring points.
    fn interpolate_with_nulls(&mut self, x: &Node, nodes: &[Node]) -> Lowered<Term> {
        let x = self.value(x)?;
        let mut operands = vec![x];
        let mut nulls = Vec::with_capacity(nodes.len());
        for node in nodes {
            let [position, y] = pair("interpolate", node)?;
            operands.push(self.value(position)?);
            let y = self.value(y)?;
            let mut register = self.by_cases(&[y.register], &|this, y| this.float(y[0], "interpolate"))?;
            if let Some(null) = y.null {
                let zero = self.constant(0, RegisterType::Float)?;
                register = self.select(null, zero, register)?;
            }
            operands.push(Term { register, null: None });
            nulls.push(y.null);
        }
        let mut value = self.strictly(&operands, |this, all| this.interpolate(all[0], all[1..].as_chunks().0))?;
        let position = |index: usize| operands.get(1 + 2 * index).map(|position| position.register);
        for (index, null) in nulls.into_iter().enumerate() {
            let Some(mut null) = null else { continue };
            let previous = index.checked_sub(1).and_then(position);
            for (comparison, neighbour) in [(Comparison::Greater, previous), (Comparison::Less, position(index + 1))] {
                let Some(neighbour) = neighbour else { continue };
                let is_within = self.by_cases(&[x.register, neighbour], &|this, both| {
                    let (x, neighbour) = (this.float(both[0], "interpolate")?, this.float(both[1], "interpolate")?);
                    this.comparison(comparison, x, neighbour)
                })?;
                null = self.both(null, is_within)?;
            }
            value.null = self.any_null(&[value, Term { null: Some(null), ..value }])?;
        }
        Ok(value)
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
            let offset = self.binary(SubFloat, x, from, Float)?;
            let more = self.binary(MulFloat, offset, slope, Float)?;
            let mut there = self.binary(AddFloat, low, more, Float)?;
            let is_finite = self.unary(UnaryOperation::IsFinite, slope, Boolean)?;
            if self.bits(is_finite) != Some(1) {
                let (share, one) =
                    (self.binary(DivFloat, offset, run, Float)?, self.constant(1.0_f64.to_bits(), Float)?);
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

fn pair<'n>(name: &str, node: &'n Node) -> Lowered<[&'n Node; 2]> {
    let node = unwrapped(node);
    match (node.operator(), node.children()) {
        (Operator::Tuple, [first, second]) => Ok([first, second]),
        _ => not_a_table(name),
    }
}

fn not_a_table<T>(name: &str) -> Lowered<T> {
    untyped(format!("{name} has an argument that is not a table, or the wrong number of them"))
}
