//! Lowers function calls, by the [`Lowering`] in the function's table entry.
//!
//! Calls with tuples, or with strings that must be constant, are recognised first, in the syntax tree. Calls with
//! numeric arguments reach [`Lowerer::builtin`] with their arguments in registers.

use super::{Lowered, Lowerer, Term, untyped};
use crate::{BinaryOperation, Register, RegisterType, UnaryOperation};
use evalexpr::{Node, Operator};
use quipu_formula::lowering::Lowering;
use quipu_formula::tree::{SpecialCall, special_call, unwrapped};
use quipu_kernel::calendar::has_only_date_fields;
use quipu_kernel::math::Function2;

impl Lowerer<'_> {
    pub(super) fn call(&mut self, name: &str, argument: &Node) -> Lowered<Term> {
        let inner = unwrapped(argument);
        if let Some(SpecialCall::CellList(cells @ [_, _, ..])) = special_call(inner)
            && let Some(info) = self.formula.function(name)
            && matches!(info.lowering, Lowering::Min | Lowering::Max | Lowering::Mean)
        {
            self.cursor.take(inner.operator());
            return self.over_cells(info, cells);
        }
        let nodes = if *inner.operator() == Operator::Tuple { inner.children() } else { std::slice::from_ref(inner) };
        if let Some(called) = self.call_with_texts(name, nodes) {
            return called;
        }
        if let Some(called) = self.text_call(name, nodes) {
            return called;
        }
        if let Some(info) = self.formula.function(name).filter(|info| info.takes_tables) {
            return self.call_with_tables(info, nodes);
        }
        let reads_only_date = match (self.formula.function(name).map(|info| info.name), nodes) {
            (Some("date_format"), [_, pattern]) => self.text(pattern).is_some_and(|text| has_only_date_fields(&text)),
            (name, _) => name == Some("eomonth"),
        };
        let mut arguments = Vec::with_capacity(nodes.len());
        for node in nodes {
            arguments.push(self.value(node)?);
        }
        self.strictly(&arguments, |this, registers| match *registers {
            // Dates repeat far more often than timestamps, so the engine can memoise the call.
            [value, ref rest @ ..] if reads_only_date && this.ty(value) == RegisterType::Timestamp => {
                let date = this.date_from(&[value])?;
                this.function(name, &[&[date], rest].concat())
            }
            _ => this.function(name, registers),
        })
    }

    /// Lowers a call whose arguments are in registers. `name` is the name as written in the formula.
    fn function(&mut self, name: &str, arguments: &[Register]) -> Lowered<Register> {
        if let Some(called) = self.expensive_call(name, arguments) {
            return called;
        }
        let Some(info) = self.formula.function(name) else { return unsupported(name) };
        if info.is_loop() {
            return unsupported(name);
        }
        if !info.arguments.takes(arguments.len()) {
            return untyped(format!("{} has the wrong number of arguments", info.name));
        }
        if matches!(info.lowering, Lowering::Body | Lowering::Text(_)) || arguments.iter().any(|a| self.is_text(*a)) {
            return self.text_function(info, arguments);
        }
        self.directed_rounding(info, arguments).unwrap_or_else(|| self.builtin(info.lowering, info.name, arguments))
    }

    /// Lowers a built-in function. The caller must have checked the number of arguments. `name` is only for messages.
    ///
    /// The match names every lowering, so that a new variant does not compile until it is handled here.
    pub(super) fn builtin(&mut self, lowering: Lowering, name: &str, arguments: &[Register]) -> Lowered<Register> {
        use BinaryOperation as B;
        use Lowering as L;
        use RegisterType::{Boolean, Float, Int};
        use UnaryOperation as U;
        if let Some(called) = self.decimal_function(lowering, name, arguments) {
            return called;
        }
        match lowering {
            L::Math(function) => self.float_unary(U::Math(function), Float, name, arguments),
            L::Floor => self.float_unary(U::Floor, Float, name, arguments),
            L::Ceil => self.float_unary(U::Ceil, Float, name, arguments),
            L::Trunc => self.float_unary(U::Trunc, Float, name, arguments),
            L::Sqrt => self.float_unary(U::Sqrt, Float, name, arguments),
            L::IsNan => self.float_unary(U::IsNan, Boolean, name, arguments),
            L::IsFinite => self.float_unary(U::IsFinite, Boolean, name, arguments),
            L::IsInfinite => self.float_unary(U::IsInfinite, Boolean, name, arguments),
            L::IsNormal => self.float_unary(U::IsNormal, Boolean, name, arguments),
            L::BitNot => self.int_unary(U::BitNot, name, arguments),
            L::Factorial => self.int_unary(U::Factorial, name, arguments),
            L::BitAnd => self.int_binary(B::BitAnd, name, arguments),
            L::BitOr => self.int_binary(B::BitOr, name, arguments),
            L::BitXor => self.int_binary(B::BitXor, name, arguments),
            L::ShiftLeft => self.int_binary(B::ShiftLeft, name, arguments),
            L::ShiftRight => self.int_binary(B::ShiftRight, name, arguments),
            L::IntPair(function) => self.int_binary(B::Whole(function), name, arguments),
            L::MathPair(function) => exactly(name, arguments).and_then(|[a, b]| self.pair(function, name, a, b)),
            L::Round => match *arguments {
                [a, places] => self.round(Function2::RoundTo, name, a, places),
                _ => self.float_unary(U::Round, Float, name, arguments),
            },
            L::RoundEven => match *arguments {
                [a] => {
                    let places = self.constant(0, Int)?;
                    self.round(Function2::RoundEven, name, a, places)
                }
                [a, places] => self.round(Function2::RoundEven, name, a, places),
                _ => unsupported(name),
            },
            L::Abs => exactly(name, arguments).and_then(|[a]| self.abs(a)),
            L::Sign => exactly(name, arguments).and_then(|[a]| self.sign(a)),
            L::Mod => exactly(name, arguments).and_then(|[a, b]| self.modulo(a, b)),
            L::FloorDiv => exactly(name, arguments).and_then(|[a, b]| self.floor_div(a, b)),
            L::Clamp => exactly(name, arguments).and_then(|[a, low, high]| self.clamp(a, low, high)),
            L::Min | L::Max => self.extreme(lowering, name, arguments),
            L::Sum => self.sum(name, arguments[0], &arguments[1..]),
            L::Mean => self.mean(name, arguments[0], &arguments[1..]),
            L::Median => self.median(arguments),
            L::Polynomial => match arguments {
                [x, coefficients @ .., last] => self.polynomial(name, *x, coefficients, *last),
                _ => unsupported(name),
            },
            L::ToInt | L::ToFloat | L::ToBool | L::ToNumber => {
                exactly(name, arguments).and_then(|[a]| self.convert(lowering, name, a))
            }
            L::ToDecimal => exactly(name, arguments).and_then(|[a]| self.as_decimal(a, name)),
            L::Divide(rounding) => {
                exactly(name, arguments).and_then(|[a, b, places]| self.divide(rounding, a, b, places))
            }
            L::Date => self.date_from(arguments),
            L::Timestamp => exactly(name, arguments).and_then(|[a]| self.timestamp_from(name, a)),
            L::DateField(field) => exactly(name, arguments).and_then(|[a]| self.utc_field(field, name, a)),
            // These functions can be lowered only if their arguments are constant strings or inline tables. `call`
            // handles those cases before this point.
            L::DateAdd | L::DateDiff => unsupported(name),
            L::Contains | L::Lookup | L::Step | L::Interpolate | L::Element => unsupported(name),
            // These cases are handled earlier: special forms in `value`, and distribution functions in
            // `expensive_call`.
            L::Special(_) | L::Distribution(_) => unsupported(name),
            // These cases are handled earlier, in `text_function` and `directed_rounding`.
            L::Body | L::Text(_) | L::RoundUp | L::RoundDown | L::RoundMultiple => unsupported(name),
        }
    }

    /// Converts a number to a float, and emits a unary operation on it whose result has type `ty`.
    fn float_unary(
        &mut self,
        operation: UnaryOperation,
        ty: RegisterType,
        name: &str,
        arguments: &[Register],
    ) -> Lowered<Register> {
        let [a] = exactly(name, arguments)?;
        let a = self.float(a, name)?;
        self.unary(operation, a, ty)
    }

    fn int_unary(&mut self, operation: UnaryOperation, name: &str, arguments: &[Register]) -> Lowered<Register> {
        let [a] = exactly(name, arguments)?;
        self.all(&[a], RegisterType::Int, name)?;
        self.unary(operation, a, RegisterType::Int)
    }

    fn int_binary(&mut self, operation: BinaryOperation, name: &str, arguments: &[Register]) -> Lowered<Register> {
        let [a, b] = exactly(name, arguments)?;
        self.all(&[a, b], RegisterType::Int, name)?;
        self.binary(operation, a, b, RegisterType::Int)
    }
}

/// Returns the arguments as an array if there are exactly `N`. Otherwise, as when optional arguments are given, returns
/// the error that the call cannot be lowered.
fn exactly<const N: usize>(name: &str, arguments: &[Register]) -> Lowered<[Register; N]> {
    arguments.try_into().or_else(|_| unsupported(name))
}

fn unsupported<T>(name: &str) -> Lowered<T> {
    untyped(format!("{name} is not computed by the engine"))
}
