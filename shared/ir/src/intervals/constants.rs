//! Evaluates calls with constant arguments, such as `eomonth("2024-02-01")`. The lowering does not fold them, because
//! they consume each row's fuel.

use crate::{
    BinaryOperation, BodyCall, ExpensiveFunction, Operation, RegisterType, TextKernel, TypedFormula, call_arguments,
};
use quipu_formula::ValueRef;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::Scalar;

/// The maximum fuel and result size of one call, which keeps the compilation of a job quick.
const CALL_UNITS_MAX: usize = 1024;

/// Returns the value of each register that is a constant, or a successful call whose arguments are such registers.
pub(super) fn fold(typed: &TypedFormula, limits: &FormulaLimits) -> Vec<Option<Scalar>> {
    let fuel = (limits.fuel_max / 2 / typed.calls().max(1)).min(CALL_UNITS_MAX as u64);
    let bytes_max = limits.value_bytes_max.min(CALL_UNITS_MAX);
    let mut values = Vec::<Option<Scalar>>::new();
    for instruction in &typed.instructions {
        let value = match instruction.operation {
            Operation::Constant(bits) => constant(typed, bits, instruction.ty),
            Operation::Binary(BinaryOperation::Call(function), list, _) => {
                let arguments: Option<Vec<_>> = call_arguments(&typed.instructions, list)
                    .iter()
                    .map(|argument| values[*argument as usize].as_ref())
                    .collect();
                let value = arguments.and_then(|arguments| call(function, &arguments, fuel, bytes_max));
                value.filter(|value| value.column_type().map(RegisterType::from_column) == Some(instruction.ty))
            }
            _ => None,
        };
        values.push(value);
    }
    values
}

fn constant(typed: &TypedFormula, bits: u64, ty: RegisterType) -> Option<Scalar> {
    Some(match ty {
        RegisterType::Int => Scalar::Int(bits.cast_signed()),
        RegisterType::Date => Scalar::Date(bits.cast_signed()),
        RegisterType::Timestamp => Scalar::Timestamp(bits.cast_signed()),
        RegisterType::Float => Scalar::Float(f64::from_bits(bits)),
        RegisterType::Boolean => Scalar::Boolean(bits != 0),
        RegisterType::Decimal => Scalar::Decimal(*typed.decimals.get(bits as usize)?),
        RegisterType::Text => Scalar::String(typed.texts.get(bits as usize)?.clone()),
    })
}

fn call(function: ExpensiveFunction, arguments: &[&Scalar], fuel: u64, bytes_max: usize) -> Option<Scalar> {
    let index = match (function, arguments) {
        (ExpensiveFunction::Text(TextKernel::Concat), [Scalar::String(a), Scalar::String(b)]) => {
            return (a.len() + b.len() <= bytes_max).then(|| Scalar::String(a.clone() + b));
        }
        (ExpensiveFunction::Text(kernel), _) => kernel.function()?,
        (ExpensiveFunction::Body(index), _) => index,
        _ => return None,
    };
    let mut body = BodyCall::new(index, arguments.len(), fuel, bytes_max);
    for (position, argument) in arguments.iter().enumerate() {
        let value = match argument {
            Scalar::Int(x) => ValueRef::Int(*x),
            Scalar::Date(x) => ValueRef::Date(*x),
            Scalar::Timestamp(x) => ValueRef::Timestamp(*x),
            Scalar::Float(x) => ValueRef::Float(*x),
            Scalar::Boolean(x) => ValueRef::Boolean(*x),
            Scalar::Decimal(x) => ValueRef::Decimal(*x),
            Scalar::String(text) if text.len() <= bytes_max => ValueRef::String(text),
            _ => return None,
        };
        body.set(position, value);
    }
    body.call()
}
