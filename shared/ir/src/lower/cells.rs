//! Lowers the `cell::` functions. `quipu_formula::cells` evaluates them for single values.

use super::{Lowered, Lowerer, Term, untyped};
use crate::{BinaryOperation, Comparison, Register, RegisterType, UnaryOperation};
use evalexpr::Node;
use quipu_formula::FunctionInfo;
use quipu_formula::cells::{LATER_DIGITS, ROUNDED_SIZES, blank};
use quipu_formula::lowering::{CellUse, Lowering};
use quipu_kernel::math::{Function1, Function2};

impl Lowerer<'_> {
    pub(super) fn cell(&mut self, name: &str, usage: CellUse, node: &Node) -> Lowered<Term> {
        let mut term = self.value(node)?;
        let variable = self.formula.cell_variable(node);
        let column = self.variables.iter().find(|(own, _)| Some(own.as_str()) == variable);
        let blanks = term.null.zip(column.map(|(_, ty)| *ty));
        if let (Some((null, ty)), false) = (blanks, usage == CellUse::Text) {
            let zero = self.bound(&blank(ty))?;
            term = Term { register: self.select(null, zero, term.register)?, null: None };
        }
        term = self.strictly(&[term], |this, registers| this.converted_cell(name, usage, registers[0]))?;
        if let (Some((null, _)), CellUse::Text) = (blanks, usage) {
            let empty = self.text_constant("")?;
            term = Term { register: self.select(null, empty, term.register)?, null: None };
        }
        Ok(term)
    }

    fn converted_cell(&mut self, name: &str, usage: CellUse, a: Register) -> Lowered<Register> {
        use RegisterType::{Boolean, Decimal, Float, Int, Text};
        let (value, holds) = match (usage, self.ty(a)) {
            (CellUse::Key, Float) => return self.significant(a),
            (CellUse::Key, Text) => return self.text_function_named("str::to_lowercase", a),
            (CellUse::Number, Boolean) => return self.convert(Lowering::ToInt, name, a),
            (CellUse::Number, Text) => return untyped("it computes with a string"),
            (CellUse::Value | CellUse::Key | CellUse::Number, _)
            | (CellUse::Text, Text)
            | (CellUse::Finite, Int | Decimal) => {
                return Ok(a);
            }
            (CellUse::Text, _) => return self.text_function_named(name, a),
            (CellUse::Divisor, _) => {
                let (divisor, zero) = (self.convert(Lowering::ToFloat, name, a)?, self.constant(0, Float)?);
                (divisor, self.comparison(Comparison::NotEqual, divisor, zero)?)
            }
            (CellUse::Finite, Float) => (a, self.unary(UnaryOperation::IsFinite, a, Boolean)?),
            (CellUse::Match, Boolean) => (a, a),
            (_, other) => return untyped(format!("{name} of a {} fails in every row", other.name())),
        };
        let fails = self.not(holds)?;
        self.fail_where(fails)?;
        Ok(value)
    }

    fn text_function_named(&mut self, name: &str, a: Register) -> Lowered<Register> {
        let Some(info) = self.formula.function(name) else { return untyped(format!("{name} is not built in")) };
        self.text_function(info, &[a])
    }

    fn significant(&mut self, x: Register) -> Lowered<Register> {
        use RegisterType::Float;
        let [digits, least, beyond] =
            [LATER_DIGITS, ROUNDED_SIZES.start, ROUNDED_SIZES.end].map(|own| self.constant(own.to_bits(), Float));
        let size = self.abs(x)?;
        let logarithm = self.unary(UnaryOperation::Math(Function1::Log10), size, Float)?;
        let exponent = self.unary(UnaryOperation::Floor, logarithm, Float)?;
        let places = self.binary(BinaryOperation::SubFloat, digits?, exponent, Float)?;
        let rounded = self.pair(Function2::RoundTo, "round", x, places)?;
        let is_large = self.comparison(Comparison::GreaterEqual, size, least?)?;
        let is_small = self.comparison(Comparison::Less, size, beyond?)?;
        let is_rounded = self.both(is_large, is_small)?;
        self.select(is_rounded, rounded, x)
    }

    /// Lowers `min`, `max` or `mean` over a `cell::list`. `nodes` holds the list's cells, of which there are at least
    /// two.
    pub(super) fn over_cells(&mut self, info: &FunctionInfo, nodes: &[Node]) -> Lowered<Term> {
        let (never, mut is_empty) =
            (self.constant(0, RegisterType::Boolean)?, self.constant(1, RegisterType::Boolean)?);
        let mut cells = Vec::with_capacity(nodes.len());
        for node in nodes {
            let term = self.value(node)?;
            let null = term.null.unwrap_or(never);
            is_empty = self.both(is_empty, null)?;
            cells.push((null, term.register));
        }
        let register = if info.lowering == Lowering::Mean {
            self.mean_of_cells(&cells)?
        } else {
            self.extreme_of_cells(info, &cells)?
        };
        Ok(Term { register, null: (is_empty != never).then_some(is_empty) })
    }

    /// Lowers the mean of the cells that are not blank. Each entry of `cells` is a null flag and a value.
    fn mean_of_cells(&mut self, cells: &[(Register, Register)]) -> Lowered<Register> {
        use RegisterType::Float;
        // Blank cells contribute -0.0, the additive identity. Adding +0.0 would turn a sum of -0.0 into +0.0.
        let (neutral, one) = (self.constant((-0.0_f64).to_bits(), Float)?, self.constant(1.0_f64.to_bits(), Float)?);
        let (mut sum, mut count) = (neutral, neutral);
        for &(null, value) in cells {
            let value = self.by_cases(&[value], &|this, own| this.float(own[0], "mean"))?;
            for (total, term) in [(&mut sum, value), (&mut count, one)] {
                let term = self.select(null, neutral, term)?;
                *total = self.binary(BinaryOperation::AddFloat, *total, term, Float)?;
            }
        }
        self.binary(BinaryOperation::DivFloat, sum, count, Float)
    }

    /// Lowers `min` or `max` of the cells that are not blank. Each blank cell takes the value of a non-blank one,
    /// because a duplicate does not change the result.
    fn extreme_of_cells(&mut self, info: &FunctionInfo, cells: &[(Register, Register)]) -> Lowered<Register> {
        let (_, mut present) = cells[0];
        for &(null, value) in cells {
            if self.is_text(value) {
                return untyped(format!("{} of a string fails in every row", info.name));
            }
            self.check_alike(info.name, present, value)?;
            present = self.select(null, present, value)?;
        }
        let mut values = Vec::with_capacity(cells.len());
        for &(null, value) in cells {
            self.check_alike(info.name, present, value)?;
            values.push(self.select(null, present, value)?);
        }
        self.by_cases(&values, &|this, own| this.builtin(info.lowering, info.name, own))
    }
}
