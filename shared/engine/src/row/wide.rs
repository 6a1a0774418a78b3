//! The steps of a [`RowProgram`] that compute with decimals, or that call a function.

use super::{RowProgram, RowRegisters, TypedRegister, push_text, span_from};
use quipu_ir::{BinaryOperation, Comparison, Register, RegisterType, UnaryOperation};
use quipu_kernel::decimal;
use quipu_kernel::text::LikePattern;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::Scalar;

#[derive(Debug)]
pub(super) enum WideStep {
    Unary(UnaryOperation, Register),
    Binary(BinaryOperation, Register, Register),
    Call(RowCall),
}

#[derive(Debug)]
pub(super) struct RowCall {
    pub(super) callee: RowCallee,
    pub(super) arguments: Vec<TypedRegister>,
    /// The flag that tells whether the row takes the branch with this call.
    pub(super) taken: Register,
    pub(super) ty: RegisterType,
}

#[derive(Debug)]
pub(super) enum RowCallee {
    Compare(Comparison),
    IsOneOf,
    Concat,
    StartsWith,
    EndsWith,
    Len,
    /// A case conversion. The first function converts ASCII in place, and the second converts any other string.
    Case(fn(&mut str), fn(&str) -> String),
    Like(LikePattern),
    /// Any other function, by its index among the program's `bodies`.
    Body(usize),
    Defer,
}

impl RowProgram {
    /// Runs a step, and returns the bits for its `target`; `None` if the row fails.
    pub(super) fn run_wide(&self, step: &WideStep, target: Register, registers: &mut RowRegisters) -> Option<u64> {
        use {BinaryOperation as B, UnaryOperation as U};
        let at = |register| registers.decimal(register);
        let value = match *step {
            WideStep::Call(ref call) if registers.bits(call.taken) == 0 => return Some(0),
            WideStep::Call(ref call) => return self.call(call, target, registers),
            WideStep::Unary(U::DecimalToInt, a) => return decimal::to_int(at(a)).map(i64::cast_unsigned),
            WideStep::Unary(U::DecimalToFloat, a) => return Some(decimal::to_float(at(a)).to_bits()),
            WideStep::Binary(B::CompareDecimal(comparison), a, b) => {
                return Some(comparison.holds(Some(decimal::order(at(a), at(b)))).into());
            }
            WideStep::Binary(B::CompareDecimalFloat(comparison), a, b) => {
                return Some(comparison.holds(decimal::order_float(at(a), f64::from_bits(registers.bits(b)))).into());
            }
            WideStep::Unary(U::IntToDecimal, a) => Decimal::from(registers.bits(a).cast_signed()),
            WideStep::Unary(U::FloatToDecimal, a) => decimal::from_rounded_float(f64::from_bits(registers.bits(a)))?,
            WideStep::Unary(U::Decimal(function), a) => function.apply(at(a))?,
            WideStep::Binary(B::Decimal(function), a, b) => function.apply(at(a), at(b))?,
            WideStep::Unary(..) | WideStep::Binary(..) => unreachable!("no other operation has decimals"),
        };
        Some(self.store_decimal(registers, target, value))
    }

    fn call(&self, call: &RowCall, target: Register, registers: &mut RowRegisters) -> Option<u64> {
        let text = |index: usize| registers.text(call.arguments[index].register);
        let start = registers.text.len();
        let bits = match &call.callee {
            RowCallee::Compare(comparison) => comparison.holds(Some(text(0).cmp(text(1)))).into(),
            RowCallee::IsOneOf => (1..call.arguments.len()).any(|index| text(index) == text(0)).into(),
            RowCallee::StartsWith => text(0).starts_with(text(1)).into(),
            RowCallee::EndsWith => text(0).ends_with(text(1)).into(),
            RowCallee::Len => text(0).len() as u64,
            RowCallee::Like(pattern) if text(0).len().saturating_mul(text(1).len()) as u64 <= self.call_fuel => {
                pattern.matches(text(0)).into()
            }
            RowCallee::Like(_) | RowCallee::Defer => return None,
            RowCallee::Concat => registers.concatenate(&call.arguments),
            RowCallee::Case(convert, _) if text(0).is_ascii() => {
                let span = registers.concatenate(&call.arguments);
                convert(&mut registers.text[start..]);
                span
            }
            RowCallee::Case(_, convert) => {
                let converted = convert(text(0));
                push_text(&mut registers.text, &converted)
            }
            RowCallee::Body(body) => match (call.ty, registers.call_body(*body, &call.arguments)?) {
                (RegisterType::Int, Scalar::Int(int))
                | (RegisterType::Date, Scalar::Date(int))
                | (RegisterType::Timestamp, Scalar::Timestamp(int)) => int.cast_unsigned(),
                (RegisterType::Float, Scalar::Float(float)) => float.to_bits(),
                (RegisterType::Boolean, Scalar::Boolean(boolean)) => boolean.into(),
                (RegisterType::Decimal, Scalar::Decimal(decimal)) => self.store_decimal(registers, target, decimal),
                (RegisterType::Text, Scalar::String(text)) => push_text(&mut registers.text, &text),
                _ => return None,
            },
        };
        (registers.text.len() - start <= self.text_bytes_max?).then_some(bits)
    }
}

impl RowRegisters {
    fn concatenate(&mut self, parts: &[TypedRegister]) -> u64 {
        let start = self.text.len();
        for part in parts {
            self.text.extend_from_within(self.span(part.register));
        }
        span_from(start, &self.text)
    }

    fn call_body(&mut self, body: usize, arguments: &[TypedRegister]) -> Option<Scalar> {
        // Move `bodies` out of `self`, so that it can be mutated while the arguments borrow the registers.
        let mut bodies = std::mem::take(&mut self.bodies);
        for (index, argument) in arguments.iter().enumerate() {
            bodies[body].set(index, self.value(*argument));
        }
        self.bodies = bodies;
        self.bodies[body].call()
    }
}
