//! Lowers comparisons of a text column with constant strings. Each becomes a boolean input with a [`TextTest`].

use super::{Lowered, Lowerer, Term, untyped};
use crate::lowering::Lowering;
use crate::tree::unwrapped;
use crate::typed::text_test::TextTest;
use crate::typed::{Comparison, Input, RegisterType};
use evalexpr::{Node, Operator};
use quipu_spec::job::{ColumnType, Scalar};

impl Lowerer<'_> {
    /// Returns the index of the text column that a node reads.
    fn text_column(&self, node: &Node) -> Option<usize> {
        let Operator::VariableIdentifierRead { identifier } = unwrapped(node).operator() else { return None };
        let place = || self.variables.iter().position(|(known, _)| known == identifier);
        place().filter(|column| !self.locals.contains(identifier) && self.variables[*column].1 == ColumnType::String)
    }

    /// Lowers a predicate on a text column as a boolean input.
    fn test(&mut self, column: usize, test: TextTest) -> Lowered<Term> {
        let name = &self.variables[column].0;
        // A binding may replace the column's nulls.
        let of_nulls = match self.binding(name) {
            None => None,
            Some(Scalar::String(text)) => Some(test.holds(text)),
            Some(_) => return untyped(format!("nulls of {name} are no text")),
        };
        let place = self.builder.intern_test(test);
        let input = Input { column, ty: RegisterType::Boolean, nulls: false, test: Some(place) };
        let register = self.input(input)?;
        let Some(of_nulls) = of_nulls else { return Ok(Term { register, null: self.nulls_of(column)? }) };
        let is_null = self.input(Input { nulls: true, test: None, ..input })?;
        let of_nulls = self.constant(of_nulls.into(), RegisterType::Boolean)?;
        Ok(Term { register: self.select(is_null, of_nulls, register)?, null: None })
    }

    /// Lowers a comparison of a text column with a constant string. Returns `None` for other operands.
    pub(super) fn text_comparison(&mut self, operator: &Operator, [left, right]: [&Node; 2]) -> Option<Lowered<Term>> {
        let comparison = crate::tree::comparison_of(operator)?;
        let (column, test) = match (self.text_column(left), self.text_column(right)) {
            (Some(column), None) => (column, TextTest::Compare(comparison, self.text(right)?)),
            (None, Some(column)) => (column, TextTest::Compare(comparison.exchanged(), self.text(left)?)),
            _ => return None,
        };
        self.skip(left);
        self.places.take(operator);
        self.skip(right);
        Some(self.test(column, test))
    }

    /// Consumes the token of a node that is not lowered.
    fn skip(&mut self, node: &Node) {
        self.places.take(unwrapped(node).operator());
    }

    /// Lowers a function that tests a text column against constant strings. Returns `None` for other calls.
    pub(super) fn text_call(&mut self, name: &str, nodes: &[Node]) -> Option<Lowered<Term>> {
        let info = self.formula.function(name)?;
        match (info.lowering, nodes) {
            (Lowering::StartsWith | Lowering::EndsWith, [text, part]) => {
                let (column, part) = (self.text_column(text)?, self.text(part)?);
                nodes.iter().for_each(|node| self.skip(node));
                let is_start = info.lowering == Lowering::StartsWith;
                Some(self.test(column, if is_start { TextTest::StartsWith(part) } else { TextTest::EndsWith(part) }))
            }
            (Lowering::Contains, [elements, text]) => {
                let elements = Some(unwrapped(elements)).filter(|node| *node.operator() == Operator::Tuple)?.children();
                let column = self.text_column(text)?;
                let texts = elements.iter().map(|element| self.text(element)).collect::<Option<Vec<_>>>()?;
                elements.iter().chain([text]).for_each(|node| self.skip(node));
                Some(self.test(column, TextTest::IsOneOf(texts)))
            }
            (Lowering::Lookup, [text, entries @ .., otherwise]) if !entries.is_empty() => {
                let column = self.text_column(text)?;
                let mut pairs = Vec::with_capacity(entries.len());
                for entry in entries.iter().map(unwrapped) {
                    let [key, value] = entry.children() else { return None };
                    pairs.push((key, self.text(key).filter(|_| *entry.operator() == Operator::Tuple)?, value));
                }
                self.skip(text);
                Some(self.text_lookup(column, &pairs, otherwise))
            }
            _ => None,
        }
    }

    fn text_lookup(&mut self, column: usize, pairs: &[(&Node, String, &Node)], otherwise: &Node) -> Lowered<Term> {
        // The operands are the results of the predicates, followed by the values.
        let (mut answers, mut values) = (Vec::with_capacity(pairs.len()), Vec::with_capacity(pairs.len() + 1));
        for (key, text, value) in pairs {
            self.skip(key);
            answers.push(self.test(column, TextTest::Compare(Comparison::Equal, text.clone()))?);
            values.push(self.value(value)?);
        }
        values.push(self.value(otherwise)?);
        self.strictly(&[answers, values].concat(), |this, registers| {
            let (answers, values) = registers.split_at(pairs.len());
            let mut found = values[pairs.len()];
            for (answer, value) in answers.iter().zip(values).rev() {
                this.check_alike("lookup", found, *value)?;
                found = this.select(*answer, *value, found)?;
            }
            Ok(found)
        })
    }
}
