//! Calls the row-by-row implementation ("body") of a built-in function that has no dedicated instruction or kernel.

use crate::evaluate::into_scalar;
use crate::lowering::{Lowering, TextKernel};
use crate::meter::Meter;
use crate::value::Value;
use crate::{FUNCTIONS, FormulaLimits, FunctionInfo, ValueRef};
use quipu_spec::job::Scalar;

/// One call site of a function in the intermediate representation. It reuses the buffers of its arguments from row to row.
pub struct BodyCall {
    function: &'static FunctionInfo,
    meter: Meter,
    argument: Value,
}

impl TextKernel {
    /// Returns the index of the function that has this kernel, for a [`BodyCall`]; `None` for an operator.
    pub fn function(self) -> Option<u16> {
        FUNCTIONS.iter().position(|info| info.lowering == Lowering::Text(self)).map(|index| index as u16)
    }
}

impl BodyCall {
    /// Creates a call site. Each call gets `fuel`, and may build strings of up to `text_bytes_max`.
    pub fn new(function: u16, arguments: usize, fuel: u64, text_bytes_max: usize) -> Self {
        let limits = FormulaLimits { fuel_max: fuel, value_bytes_max: text_bytes_max, ..FormulaLimits::default() };
        let argument = if arguments == 1 { Value::Empty } else { Value::Tuple(vec![Value::Empty; arguments]) };
        Self { function: &FUNCTIONS[usize::from(function)], meter: Meter::new(&limits), argument }
    }

    /// Sets an argument for the next calls.
    pub fn set(&mut self, index: usize, value: ValueRef<'_>) {
        let slot = match &mut self.argument {
            Value::Tuple(arguments) => &mut arguments[index],
            only => only,
        };
        *slot = match (value, &mut *slot) {
            (ValueRef::String(text), Value::String(buffer)) => return text.clone_into(buffer),
            (ValueRef::String(text), _) => Value::String(text.into()),
            (ValueRef::Int(int), _) => Value::Int(int),
            (ValueRef::Float(float), _) => Value::Float(float),
            (ValueRef::Boolean(boolean), _) => Value::Boolean(boolean),
            (ValueRef::Date(days), _) => Value::Date(days),
            (ValueRef::Timestamp(microseconds), _) => Value::Timestamp(microseconds),
            (ValueRef::Decimal(decimal), _) => Value::Decimal(decimal),
            (ValueRef::Null, _) => Value::Empty,
        };
    }

    /// Returns the implementation if it maps a float to a float, and so cannot fail.
    pub fn float_body(&self) -> Option<fn(f64) -> f64> {
        self.function.float_body()
    }

    /// Returns the function's value, or `None` if it fails or exceeds a limit.
    pub fn call(&self) -> Option<Scalar> {
        self.meter.refill();
        self.function.call(&self.argument, &self.meter).ok().map(into_scalar)
    }
}
