//! User-defined functions that a library caller registers, and the borrowed values that callers pass in.

use super::calls;
use super::error::{ErrorCode, echo};
use super::evaluate::{from_scalar, into_scalar};
use super::functions::{self, Arguments};
use super::meter::{Meter, ValueFailure};
use super::value::Value;
#[cfg(feature = "wasm")]
use crate::wasm::{CallFailure, WasmFunction};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use std::fmt;
use std::slice;
use std::sync::Arc;
use std::time::Instant;

/// Maximum length of a function's name.
const NAME_BYTES_MAX: usize = 64;
/// The built-in functions, besides loops and those of a module, that a user-defined function may hide. Stored
/// definitions may have these names.
const REDEFINABLE: [&str; 14] = [
    "roundup",
    "rounddown",
    "mround",
    "ceiling",
    "pmt",
    "pv",
    "fv",
    "npv",
    "irr",
    "eomonth",
    "unix_time",
    "from_unix_time",
    "any",
    "all",
];

type Body = dyn Fn(&[Scalar]) -> Result<Scalar, String> + Send + Sync;

/// The implementation of a custom function: a Rust closure or a WebAssembly export.
#[derive(Clone)]
enum CustomBody {
    Program(Arc<Body>),
    #[cfg(feature = "wasm")]
    Module(Arc<WasmFunction>),
}

/// A function that formulas may call beside the built-in ones.
///
/// The function should be pure, because the number of calls is not guaranteed. Its arguments and result count
/// against the limits, like those of built-in functions. The work inside its body is not metered.
#[derive(Clone)]
pub struct CustomFunction {
    name: Arc<str>,
    arguments: Arguments,
    types: Option<Arc<[ColumnType]>>,
    /// The result type, if it is fixed.
    result: Option<ColumnType>,
    body: CustomBody,
}

/// Why a function can't be added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CustomFunctionError {
    /// The name is that of a built-in function.
    #[error("{0} is a built-in function: give yours another name")]
    BuiltIn(String),
    /// The name is not one that a formula can call.
    #[error(
        "{0:?} is not a valid function name: use letters, digits and _, with :: between parts, at most \
         {NAME_BYTES_MAX} bytes"
    )]
    BadName(String),
}

/// Rejects a name that is invalid for a user-defined function. A loop's name is valid, and shadows that loop.
pub(super) fn check_name(name: &str) -> Result<(), CustomFunctionError> {
    if functions::find(name).is_some_and(|info| info.name == name && !info.is_loop()) && !REDEFINABLE.contains(&name) {
        return Err(CustomFunctionError::BuiltIn(name.into()));
    }
    let is_part = |part: &str| {
        let mut letters = part.chars();
        letters.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
            && letters.all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
    };
    if name.len() <= NAME_BYTES_MAX && name.split("::").all(is_part) && !super::scan::is_literal(name) {
        return Ok(());
    }
    Err(CustomFunctionError::BadName(echo(name)))
}

impl CustomFunction {
    /// Creates a function that takes values of any type. An error from `body` is quoted in the row's error.
    ///
    /// # Errors
    /// The name belongs to a built-in function, or a formula can't call it.
    pub fn new(
        name: &str,
        arguments: Arguments,
        body: impl Fn(&[Scalar]) -> Result<Scalar, String> + Send + Sync + 'static,
    ) -> Result<Self, CustomFunctionError> {
        check_name(name)?;
        let body = CustomBody::Program(Arc::new(body));
        Ok(Self { name: name.into(), arguments, types: None, result: None, body })
    }

    /// Creates a function with one parameter for each of `types`. An int is accepted for a float.
    ///
    /// # Errors
    /// The same as for [`CustomFunction::new`].
    pub fn typed(
        name: &str,
        types: &[ColumnType],
        body: impl Fn(&[Scalar]) -> Result<Scalar, String> + Send + Sync + 'static,
    ) -> Result<Self, CustomFunctionError> {
        let function = Self::new(name, Arguments::Exactly(types.len()), body)?;
        Ok(Self { types: Some(types.into()), ..function })
    }

    /// Wraps a function of a WebAssembly module.
    #[cfg(feature = "wasm")]
    pub(super) fn from_wasm(name: &str, function: WasmFunction) -> Result<Self, CustomFunctionError> {
        check_name(name)?;
        let arguments = Arguments::Exactly(function.parameters().len());
        let (types, result) = (Some(function.parameters().into()), Some(function.result()));
        Ok(Self { name: name.into(), arguments, types, result, body: CustomBody::Module(Arc::new(function)) })
    }

    /// Returns the underlying WebAssembly function, if any.
    #[cfg(feature = "wasm")]
    pub fn module(&self) -> Option<&WasmFunction> {
        match &self.body {
            CustomBody::Module(function) => Some(function),
            CustomBody::Program(_) => None,
        }
    }

    /// Returns the parameter types and the result type. Only WebAssembly functions declare both.
    pub fn signature(&self) -> Option<(&[ColumnType], ColumnType)> {
        self.types.as_deref().zip(self.result)
    }

    /// Returns whether a call can run without waiting for compilation. Blocks at most until `until`.
    #[cfg_attr(not(feature = "wasm"), expect(unused_variables, reason = "only modules are compiled"))]
    pub(super) fn is_compiled(&self, owner: &str, until: Instant) -> bool {
        match &self.body {
            CustomBody::Program(_) => true,
            #[cfg(feature = "wasm")]
            CustomBody::Module(function) => {
                function.is_compiled(owner, until.saturating_duration_since(Instant::now()))
            }
        }
    }

    /// Returns the approximate memory use in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        match &self.body {
            CustomBody::Program(_) => 0,
            #[cfg(feature = "wasm")]
            CustomBody::Module(function) => function.memory_bytes(),
        }
    }

    /// Returns the result type, if it is fixed.
    pub(super) fn result(&self) -> Option<ColumnType> {
        self.result
    }

    /// Returns the declared type of the parameter at `index`.
    pub(super) fn parameter(&self, index: usize) -> Option<ColumnType> {
        self.types.as_deref()?.get(index).copied()
    }

    /// Returns the name that formulas call.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns how many arguments the function takes.
    pub fn arguments(&self) -> Arguments {
        self.arguments
    }

    /// Calls the function. `argument` is a single value or a tuple of several arguments, and the caller has already
    /// charged fuel for it.
    pub(super) fn call(&self, argument: &Value, meter: &Meter) -> Result<Value, ValueFailure> {
        let given = match argument {
            _ if self.arguments == Arguments::Any => slice::from_ref(argument),
            Value::Tuple(elements) => elements.as_slice(),
            Value::Empty => &[],
            _ => slice::from_ref(argument),
        };
        if !self.arguments.takes(given.len()) {
            let message = self.arguments.count_message(&self.name, given.len());
            return Err(ValueFailure::new(ErrorCode::WrongArgumentCount, message));
        }
        let mut arguments: Vec<Scalar> = given.iter().map(|value| into_scalar(value.clone())).collect();
        for (argument, wanted) in arguments.iter_mut().zip(self.types.iter().flat_map(|types| types.iter())) {
            match (&*argument, wanted) {
                (Scalar::Int(int), ColumnType::Float) => *argument = Scalar::Float(*int as f64),
                (given, wanted) if given.column_type().is_some_and(|given| wanted.takes(given)) => {}
                (given, wanted) => {
                    let given = calls::describe(&from_scalar(given));
                    let message = format!("{} takes the type {}, not {given}", self.name, wanted.name());
                    return Err(ValueFailure::new(ErrorCode::WrongType, message));
                }
            }
        }
        let failed = |error| ValueFailure::new(ErrorCode::FunctionFailed, format!("{}: {error}", self.name));
        let result = match &self.body {
            CustomBody::Program(body) => body(&arguments).map_err(failed)?,
            #[cfg(feature = "wasm")]
            CustomBody::Module(function) => {
                let bits = |argument: &Scalar| match argument {
                    Scalar::Int(int) => int.cast_unsigned(),
                    Scalar::Float(float) => float.to_bits(),
                    other => (*other == Scalar::Boolean(true)).into(),
                };
                let arguments: Vec<u64> = arguments.iter().map(bits).collect();
                let (called, units) = function.call(&arguments, meter.left(), meter.control.as_ref());
                meter.spend(units);
                let bits = called.map_err(|failure| match failure {
                    CallFailure::Trapped(why) => failed(why),
                    CallFailure::OutOfFuel | CallFailure::Interrupted => ValueFailure::out_of_fuel(&self.name),
                })?;
                match function.result() {
                    ColumnType::Int => Scalar::Int(bits.cast_signed()),
                    ColumnType::Float => Scalar::Float(f64::from_bits(bits)),
                    _ => Scalar::Boolean(bits != 0),
                }
            }
        };
        let result = from_scalar(&result);
        meter.admit(&result)?;
        Ok(result)
    }
}

impl fmt::Debug for CustomFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CustomFunction").field("name", &self.name).field("arguments", &self.arguments).finish()
    }
}

/// One value of a row, borrowed from the caller.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueRef<'a> {
    /// An int.
    Int(i64),
    /// A float.
    Float(f64),
    /// A boolean.
    Boolean(bool),
    /// A string.
    String(&'a str),
    /// A date: days since 1970-01-01.
    Date(i64),
    /// A timestamp: microseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64),
    /// A decimal.
    Decimal(Decimal),
    /// A null. If a formula reads it, the row's result is null.
    Null,
}

impl ValueRef<'_> {
    /// Returns the type, or `None` for null.
    pub fn column_type(self) -> Option<ColumnType> {
        match self {
            Self::Int(_) => Some(ColumnType::Int),
            Self::Float(_) => Some(ColumnType::Float),
            Self::Boolean(_) => Some(ColumnType::Boolean),
            Self::String(_) => Some(ColumnType::String),
            Self::Date(_) => Some(ColumnType::Date),
            Self::Timestamp(_) => Some(ColumnType::Timestamp),
            Self::Decimal(decimal) => Some(ColumnType::Decimal(Some(decimal.scale()))),
            Self::Null => None,
        }
    }
}

impl From<i64> for ValueRef<'_> {
    fn from(value: i64) -> Self {
        Self::Int(value)
    }
}

impl From<f64> for ValueRef<'_> {
    fn from(value: f64) -> Self {
        Self::Float(value)
    }
}

impl From<bool> for ValueRef<'_> {
    fn from(value: bool) -> Self {
        Self::Boolean(value)
    }
}

impl From<Decimal> for ValueRef<'_> {
    fn from(value: Decimal) -> Self {
        Self::Decimal(value)
    }
}

impl<'a> From<&'a str> for ValueRef<'a> {
    fn from(value: &'a str) -> Self {
        Self::String(value)
    }
}

impl<'a, T: Into<ValueRef<'a>>> From<Option<T>> for ValueRef<'a> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}
