//! Lowers the functions that take inline tables. [`crate::tables`] evaluates them for single values.

use super::{Lowered, Lowerer, Term, untyped};
use crate::functions::FunctionInfo;
use crate::lowering::Lowering;
use crate::tree::unwrapped;
use crate::typed::{BinaryOperation, Comparison, Register, RegisterType, UnaryOperation};
use evalexpr::{Node, Operator};

impl Lowerer<'_> {
    pub(super) fn call_with_tables(&mut self, info: &FunctionInfo, nodes: &[Node]) -> Lowered<Term> {
        let name = info.name;
        let mut terms = Vec::new();
        // The length of each tuple argument; `None` for a scalar.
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
            match (info.lowering, &widths[..], registers) {
                (Lowering::Contains, [Some(_), None], [elements @ .., x]) => {
                    let mut found = this.constant(0, RegisterType::Boolean)?;
                    for element in elements {
                        let is_equal = this.comparison(Comparison::Equal, *element, *x)?;
                        found = this.either(found, is_equal)?;
                    }
                    Ok(found)
                }
                (Lowering::Lookup, [None, pairs @ .., None], [x, entries @ .., otherwise]) if is_pairs(pairs, 1) => {
                    this.pick(name, *x, Comparison::Equal, entries.as_chunks().0.iter().rev(), *otherwise)
                }
                (Lowering::Step, [None, None, pairs @ ..], [x, before, entries @ ..]) if is_pairs(pairs, 1) => {
                    this.pick(name, *x, Comparison::LessEqual, entries.as_chunks().0.iter(), *before)
                }
                (Lowering::Interpolate, [None, pairs @ ..], [x, points @ ..]) if is_pairs(pairs, 2) => {
                    this.interpolate(*x, points.as_chunks().0)
                }
                _ => untyped(format!("{name} has an argument that is not a table, or the wrong number of them")),
            }
        })
    }

    /// Selects the value of the last entry whose key satisfies `comparison` with `x`, or `found` if there is none.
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
