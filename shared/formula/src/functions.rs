//! Defines [`FunctionInfo`], which describes one built-in function. Also looks functions up by name, and calls their
//! implementations.

use super::calls;
use super::cells;
use super::dates;
use super::error::ErrorCode;
use super::lowering::{Lowering, SpecialForm};
use super::meter::{Meter, ValueFailure};
use super::numbers;
use super::table::FUNCTIONS;
use super::value::Value;
use quipu_kernel::calendar::DateField;
use quipu_kernel::math::{DistributionFunction, Function1, Function2};
use quipu_spec::job::ColumnType;
use quipu_syntax::signature::CallForm;
use std::sync::LazyLock;

/// How many arguments a function takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arguments {
    /// Exactly one argument. A tuple counts as several arguments.
    One,
    /// One argument of any type. Several arguments are passed as one tuple.
    Any,
    /// Exactly this number of arguments.
    Exactly(usize),
    /// A minimum and a maximum, both inclusive.
    Between(usize, usize),
    /// At least this number of arguments.
    AtLeast(usize),
}

/// A function of the language.
#[derive(Clone, Copy, Debug)]
pub struct FunctionInfo {
    /// The name in formulas, including the module.
    pub name: &'static str,
    /// The parameters, optional ones last, and the result type: `x: number, places: int = 0 -> float`.
    pub signature: &'static str,
    /// The number of arguments, derived from the signature.
    pub arguments: Arguments,
    /// Whether `--functions math` allows this function.
    pub math: bool,
    /// The result type, if it is fixed.
    pub result: Option<ColumnType>,
    /// A one-line description.
    pub summary: &'static str,
    /// An example call, and the value that it returns.
    pub example: (&'static str, &'static str),
    /// Help text that describes what happens if an argument is null.
    pub nulls: &'static str,
    /// The errors that well-typed arguments can cause.
    pub errors: &'static [ErrorCode],
    /// Whether a call with numeric or boolean arguments always returns a number or boolean, and consumes no fuel.
    pub(super) from_scalars: bool,
    /// Whether tuple literals in a call, such as key-value pairs, are treated as nested argument lists rather than
    /// built as tuple values.
    pub takes_tables: bool,
    /// Whether the function can return a non-null result although an entry of its inline table is null.
    pub(super) takes_null_entries: bool,
    /// How the function is lowered to the intermediate representation.
    pub lowering: Lowering,
    /// The lists of parameters that the body accepts, if they differ from the signature's.
    forms: &'static [&'static str],
    body: FunctionBody,
}

/// The implementation of a function.
#[derive(Clone, Copy, Debug)]
pub(super) enum FunctionBody {
    Float(fn(f64) -> f64),
    Math(Function1),
    MathPair(Function2),
    Test(fn(f64) -> bool),
    Int(fn(i64) -> i64),
    IntPair(fn(i64, i64) -> i64),
    DateField(DateField),
    Distribution(DistributionFunction),
    General(fn(&FunctionInfo, &Value, &Meter) -> Result<Value, ValueFailure>),
}

/// The help text on null arguments that applies to most functions.
pub(super) const NULL_IN_NULL_OUT: &str = "the row is null";

/// Creates an entry of the function table. The arity and result type are derived from the signature.
pub(super) const fn function(
    name: &'static str,
    signature: &'static str,
    lowering: Lowering,
    body: FunctionBody,
    summary: &'static str,
    example: (&'static str, &'static str),
) -> FunctionInfo {
    let bytes = signature.as_bytes();
    let result = if ends_with(bytes, b"-> float") {
        Some(ColumnType::Float)
    } else if ends_with(bytes, b"-> int") {
        Some(ColumnType::Int)
    } else if ends_with(bytes, b"-> boolean") {
        Some(ColumnType::Boolean)
    } else if ends_with(bytes, b"-> string") {
        Some(ColumnType::String)
    } else if ends_with(bytes, b"-> date") {
        Some(ColumnType::Date)
    } else if ends_with(bytes, b"-> timestamp") {
        Some(ColumnType::Timestamp)
    } else if ends_with(bytes, b"-> decimal") {
        Some(ColumnType::Decimal(None))
    } else {
        None
    };
    FunctionInfo {
        name,
        signature,
        arguments: arguments(bytes),
        math: true,
        result,
        summary,
        example,
        nulls: NULL_IN_NULL_OUT,
        errors: &[],
        from_scalars: !ends_with(bytes, b"-> string")
            && !ends_with(bytes, b"-> tuple")
            && !ends_with(bytes, b"-> tuple of string")
            && !matches!(body, FunctionBody::Distribution(_)),
        takes_tables: false,
        takes_null_entries: false,
        lowering,
        forms: &[],
        body,
    }
}

impl FunctionInfo {
    /// Sets the errors that the function can give besides type errors.
    pub(super) const fn fails(mut self, errors: &'static [ErrorCode]) -> Self {
        self.errors = errors;
        self
    }

    /// Lists the overloads that the type check uses instead of the signature. See [`quipu_syntax::signature`].
    pub(super) const fn forms(mut self, forms: &'static [&'static str]) -> Self {
        self.forms = forms;
        self
    }

    /// Replaces the implementation.
    pub(super) const fn with_body(mut self, body: FunctionBody) -> Self {
        self.body = body;
        self
    }

    /// Documents the effect of a null argument, if it does not always make the result null.
    pub(super) const fn with_nulls(mut self, nulls: &'static str) -> Self {
        self.nulls = nulls;
        self
    }

    /// Marks the function as searching an inline table that may contain nulls. A null entry makes the result null only
    /// if the result depends on that entry. `nulls` is the help text for this behaviour.
    pub(super) const fn with_null_entries(mut self, nulls: &'static str) -> Self {
        self.takes_null_entries = true;
        self.with_nulls(nulls)
    }

    /// Makes the function take several arguments as one tuple.
    pub(super) const fn takes_any(mut self) -> Self {
        self.arguments = Arguments::Any;
        self
    }

    /// Makes the function treat tuple literals in a call as nested argument lists rather than as tuple values.
    pub(super) const fn with_tables(mut self) -> Self {
        self.takes_tables = true;
        self
    }

    /// Marks the function as consuming fuel even if its arguments are numbers.
    pub(super) const fn metered(mut self) -> Self {
        self.from_scalars = false;
        self
    }

    /// Excludes the function from the set that `--functions math` allows.
    pub(super) const fn outside_math(mut self) -> Self {
        self.math = false;
        self
    }
}

const fn ends_with(bytes: &[u8], end: &[u8]) -> bool {
    let Some(start) = bytes.len().checked_sub(end.len()) else { return false };
    let mut at = 0;
    while at < end.len() {
        if bytes[start + at] != end[at] {
            return false;
        }
        at += 1;
    }
    true
}

/// Derives the arity from a signature: each parameter has a colon, an optional one has `=`, and `..` means variadic.
const fn arguments(signature: &[u8]) -> Arguments {
    let (mut parameters, mut defaults, mut more, mut at) = (0, 0, false, 0);
    while at < signature.len() {
        match signature[at] {
            b':' => parameters += 1,
            b'=' => defaults += 1,
            b'.' => more = true,
            _ => {}
        }
        at += 1;
    }
    if more {
        return Arguments::AtLeast(parameters);
    }
    match (parameters, defaults) {
        (1, 0) => Arguments::One,
        (_, 0) => Arguments::Exactly(parameters),
        _ => Arguments::Between(parameters - defaults, parameters),
    }
}

/// The built-in constants. A variable with the same name as a constant shadows that constant.
pub const CONSTANTS: [(&str, f64); 3] =
    [("pi", std::f64::consts::PI), ("e", std::f64::consts::E), ("tau", std::f64::consts::TAU)];

/// Returns the constant of this name.
pub fn constant(name: &str) -> Option<f64> {
    CONSTANTS.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
}

/// Returns the function of this name. The module may be omitted: `sqrt` is `math::sqrt`.
pub(super) fn find(name: &str) -> Option<&'static FunctionInfo> {
    function_index(name).map(|index| &FUNCTIONS[index])
}

/// Returns the special form that has this name, if any.
pub(super) fn special_form(name: &str) -> Option<SpecialForm> {
    // The parser calls this for every token, so avoid a search of the whole function table.
    static FORMS: LazyLock<Vec<(&str, SpecialForm)>> = LazyLock::new(|| {
        let forms = FUNCTIONS.iter().filter_map(|info| match info.lowering {
            Lowering::Special(form) => Some((info.name, form)),
            _ => None,
        });
        forms.collect()
    });
    FORMS.iter().find(|(known, _)| *known == name).map(|(_, form)| *form)
}

/// Returns the position of a function in [`FUNCTIONS`].
pub fn function_index(name: &str) -> Option<usize> {
    let is_short = |info: &FunctionInfo| {
        let module = info.name.strip_suffix(name).and_then(|rest| rest.strip_suffix("::"));
        module.is_some_and(|module| !module.contains(':')) && !info.name.starts_with(cells::MODULE)
    };
    FUNCTIONS.iter().position(|info| info.name == name).or_else(|| FUNCTIONS.iter().position(is_short))
}

impl Arguments {
    /// Returns whether `given` is a valid number of arguments.
    pub fn takes(self, given: usize) -> bool {
        match self {
            Self::Any => true,
            Self::One => given == 1,
            Self::Exactly(count) => given == count,
            Self::Between(low, high) => (low..=high).contains(&given),
            Self::AtLeast(low) => given >= low,
        }
    }

    /// Returns the error message for a call of `name` with `given` arguments.
    pub(super) fn count_message(self, name: &str, given: usize) -> String {
        let wanted = match self {
            Self::One | Self::Any | Self::Exactly(1) => "1 argument".into(),
            Self::Exactly(count) => format!("{count} arguments"),
            Self::Between(low, high) => format!("{low} to {high} arguments"),
            Self::AtLeast(low) => format!("{low} or more arguments"),
        };
        // Other tools disagree on the base of `log(x)`, so suggest the unambiguous alternatives.
        let is_log = given == 1 && matches!(name, "log" | "math::log");
        let hint = if is_log { ": write ln(x), log10(x) or log(x, base)" } else { "" };
        let is_quantifier = given == 1 && matches!(name, "any" | "all");
        let hint = if is_quantifier { &format!(": to test a list, write {name}(x, LIST, x > 0)") } else { hint };
        format!("{name} takes {wanted}, not {given}{hint}")
    }
}

impl FunctionInfo {
    /// Returns the maximum error in ULPs, or `None` if the result is exact or correctly rounded.
    pub(super) fn within_ulps(&self) -> Option<f64> {
        match self.body {
            FunctionBody::Math(function) => Some(function.ulps_max()),
            FunctionBody::MathPair(_) => Some(1.0),
            _ => None,
        }
    }

    /// Returns the type of the parameters, if all have the same type. An int is accepted for a float.
    pub(super) fn takes(&self) -> Option<ColumnType> {
        match self.body {
            FunctionBody::Float(_)
            | FunctionBody::Test(_)
            | FunctionBody::Math(_)
            | FunctionBody::MathPair(_)
            | FunctionBody::Distribution(_) => Some(ColumnType::Float),
            FunctionBody::Int(_) | FunctionBody::IntPair(_) => Some(ColumnType::Int),
            FunctionBody::DateField(_) | FunctionBody::General(_) => None,
        }
    }

    pub(super) fn float_body(&self) -> Option<fn(f64) -> f64> {
        if let FunctionBody::Float(body) = self.body { Some(body) } else { None }
    }

    /// Returns the parameters and the result type of the signature.
    pub(super) fn signature_parts(&self) -> (&'static str, &'static str) {
        self.signature.split_once(" -> ").unwrap_or((self.signature, "any"))
    }

    /// Returns the lists of parameters with which the function can be called.
    pub(super) fn call_forms(&self) -> Vec<CallForm> {
        match self.forms {
            [] => vec![CallForm::parse(self.signature_parts().0)],
            forms => forms.iter().map(|form| CallForm::parse(form)).collect(),
        }
    }

    /// Returns the name and types of the parameter at `index` of the signature.
    pub fn parameter(&self, index: usize) -> Option<(&'static str, &'static str)> {
        let (parameters, _) = self.signature_parts();
        let (name, types) = parameters.split(", ").nth(index)?.split_once(": ")?;
        Some((name, types.split(" = ").next()?))
    }

    /// Returns whether the signature mentions dates, timestamps or decimals.
    pub(super) fn has_typed_signature(&self) -> bool {
        ["date", "timestamp", "decimal"].iter().any(|name| self.signature.contains(name))
    }

    /// Returns whether every call of this function is a loop.
    pub fn is_loop(&self) -> bool {
        matches!(self.lowering, Lowering::Special(SpecialForm::Loop(kind)) if !kind.is_quantifier())
    }

    /// Returns the underlying distribution function, if any.
    pub fn distribution_function(&self) -> Option<DistributionFunction> {
        match self.body {
            FunctionBody::Distribution(function) => Some(function),
            _ => None,
        }
    }

    /// Calls the function. As in evalexpr, `argument` is a single value, or a tuple if there are several arguments.
    pub(super) fn call(&self, argument: &Value, meter: &Meter) -> Result<Value, ValueFailure> {
        match self.body {
            FunctionBody::Float(body) => Ok(Value::Float(body(calls::number(self, argument)?))),
            FunctionBody::Test(body) => Ok(Value::Boolean(body(calls::number(self, argument)?))),
            FunctionBody::Int(body) => Ok(Value::Int(body(calls::int(self, argument)?))),
            FunctionBody::Math(body) => Ok(Value::Float(body.apply(calls::number(self, argument)?))),
            FunctionBody::MathPair(body) => {
                let [a, b] = calls::exactly(self, argument)?;
                Ok(Value::Float(body.apply(calls::number(self, a)?, calls::number(self, b)?)))
            }
            FunctionBody::IntPair(body) => {
                let [a, b] = calls::exactly(self, argument)?;
                Ok(Value::Int(body(calls::int(self, a)?, calls::int(self, b)?)))
            }
            FunctionBody::DateField(field) => dates::field(self, argument, field),
            FunctionBody::Distribution(body) => numbers::call_distribution(self, body, argument, meter),
            FunctionBody::General(body) => body(self, argument, meter),
        }
    }
}

/// Returns whether a name starts with a digit, which suggests an implicit multiplication as in `2x (y)`.
pub(super) fn is_number_like(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_digit())
}
