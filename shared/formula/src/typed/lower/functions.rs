//! Lowers function calls.

use super::{Lowered, Lowerer, Term, untyped};
use crate::functions;
use crate::tree::unwrapped;
use crate::typed::{BinaryOperation, Register, RegisterType, UnaryOperation};
use evalexpr::{Node, Operator};
use quipu_kernel::math::{Function2, IntFunction};

impl Lowerer<'_> {
    pub(super) fn call(&mut self, name: &str, argument: &Node) -> Lowered<Term> {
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
