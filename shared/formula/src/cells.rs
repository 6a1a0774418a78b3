//! The `cell::` functions, which give a value the meaning that it has in a spreadsheet. A formula with a leading `=` is
//! rewritten to them.

use super::calls::{self, Outcome, describe};
use super::error::ErrorCode;
use super::functions::FunctionInfo;
use super::lowering::{CellUse, Lowering, SpecialForm};
use super::meter::{Meter, ValueFailure};
use super::parse::Formula;
use super::tree::{is_null, unwrapped};
use super::types::Findings;
use super::value::Value;
use evalexpr::{Node, Operator};
use quipu_kernel::math::{Function1, Function2};
use quipu_spec::calendar::MICROSECONDS_PER_DAY;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use quipu_syntax::type_set::{TypeSet, ValueShape};
use std::ops::Range;

/// The prefix of these functions, which cannot be left out.
pub(super) const MODULE: &str = "cell::";
/// 1899-12-30, the date with the serial number 0.
const DAY_ZERO: i64 = -25_569;
/// The digits that a spreadsheet keeps after the first one.
pub const LATER_DIGITS: f64 = 14.0;
/// The range of magnitudes that are rounded. Outside it, the 15th digit is beyond the supported decimal places.
pub const ROUNDED_SIZES: Range<f64> = 1e-8..1e15;

/// Returns the value of a blank cell in a column of this type.
pub fn blank(ty: ColumnType) -> Scalar {
    match ty {
        ColumnType::Int => Scalar::Int(0),
        ColumnType::Float => Scalar::Float(0.0),
        ColumnType::Boolean => Scalar::Boolean(false),
        ColumnType::String => Scalar::String(String::new()),
        ColumnType::Date => Scalar::Date(DAY_ZERO),
        ColumnType::Timestamp => Scalar::Timestamp(DAY_ZERO * MICROSECONDS_PER_DAY),
        ColumnType::Decimal(places) => Scalar::Decimal(Decimal::new(0, places.unwrap_or(0)).unwrap_or(Decimal::ZERO)),
    }
}

/// Rounds to 15 significant digits.
pub(super) fn significant(x: f64) -> f64 {
    if !ROUNDED_SIZES.contains(&x.abs()) {
        return x;
    }
    Function2::RoundTo.apply(x, LATER_DIGITS - Function1::Log10.apply(x.abs()).floor())
}

impl Formula {
    /// Returns whether the formula uses spreadsheet semantics, in which a null variable may count as a blank cell. The
    /// value of a blank cell depends on the variable's type.
    pub fn reads_cells(&self) -> bool {
        self.functions().iter().any(|name| name.starts_with(MODULE))
    }

    /// Returns the variable that `node` reads, if its nulls are blank cells. The nulls of a local variable, a total or
    /// a window function stay null.
    pub fn cell_variable<'t>(&self, node: &'t Node) -> Option<&'t str> {
        let operator = unwrapped(node).operator();
        let Operator::VariableIdentifierRead { identifier: name } = operator else { return None };
        (!is_null(operator) && !name.ends_with(')') && !self.assigned().contains(name)).then_some(name)
    }
}

/// Converts a value that is not null.
pub(super) fn convert(info: &FunctionInfo, value: &Value, meter: &Meter) -> Outcome {
    let Lowering::Special(SpecialForm::Cell(usage)) = info.lowering else { return calls::unpacked(info, value, meter) };
    let fail = |code, message: &str| Err(ValueFailure::new(code, message));
    match (usage, value) {
        (_, Value::Empty) => Err(calls::wrong_count(info, value)),
        (CellUse::Key, Value::Float(x)) => Ok(Value::Float(significant(*x))),
        (CellUse::Key, Value::String(_)) => calls::to_lowercase(info, value, meter),
        (CellUse::Value | CellUse::Key, _)
        | (CellUse::Text, Value::String(_))
        | (CellUse::Match, Value::Boolean(true)) => Ok(value.clone()),
        (CellUse::Match, Value::Boolean(false)) => {
            fail(ErrorCode::ArgumentOutOfRange, "no case matches (#N/A): add one for this value")
        }
        (CellUse::Match, _) => Err(calls::wrong_type(info, "a boolean", value)),
        (_, Value::Tuple(_)) => Err(calls::wrong_type(info, "a single value", value)),
        (CellUse::Text, Value::Boolean(own)) => Ok(Value::String(if *own { "TRUE" } else { "FALSE" }.into())),
        // Adding 0 turns -0 into 0.
        (CellUse::Text, Value::Float(x)) => calls::string_from(info, &Value::Float(significant(*x) + 0.0), meter),
        (CellUse::Text, _) => calls::string_from(info, value, meter),
        (CellUse::Number | CellUse::Divisor, Value::Boolean(own)) => convert(info, &Value::Int((*own).into()), meter),
        (_, Value::String(_)) => fail(ErrorCode::WrongType, &format!("{} is not a number{TEXT_HINT}", describe(value))),
        (CellUse::Divisor, _) => match calls::number(info, value)? {
            0.0 => fail(ErrorCode::DivisionByZero, "division by 0 (#DIV/0!): give a fallback, as in IFERROR(a/b, 0)"),
            divisor => Ok(Value::Float(divisor)),
        },
        (CellUse::Finite, _) if !calls::number(info, value)?.is_finite() => fail(
            ErrorCode::ArgumentOutOfRange,
            "the result is not a finite number (#NUM!): give a fallback, as in IFERROR(SQRT(a), 0)",
        ),
        (CellUse::Number | CellUse::Finite, _) => Ok(value.clone()),
    }
}

const TEXT_HINT: &str = ": convert it with VALUE(..), or join text with &";

impl<'a> Findings<'a> {
    /// Checks a call of a `cell::` function of one value.
    pub(super) fn cell(&mut self, usage: CellUse, node: &'a Node, token: Option<usize>) -> ValueShape {
        let (shape, formula) = (self.infer(node).shape, self.formula);
        let given = shape.types;
        let counts = if given.may_be(TypeSet::BOOLEAN) { TypeSet::INT } else { TypeSet::NONE };
        let terms = TypeSet::NUMBER | TypeSet::MOMENT;
        let (wanted, name, result) = match usage {
            CellUse::Value | CellUse::Key => return shape,
            CellUse::Number => (terms | TypeSet::BOOLEAN, "a number", (given & terms) | counts),
            CellUse::Text => (TypeSet::SCALAR, "a single value", TypeSet::STRING),
            CellUse::Divisor => (TypeSet::NUMBER | TypeSet::BOOLEAN, "a number", TypeSet::FLOAT),
            CellUse::Finite => (TypeSet::NUMBER, "a number", given & TypeSet::NUMBER),
            CellUse::Match => (TypeSet::BOOLEAN, "a boolean", TypeSet::BOOLEAN),
        };
        let what = token.and_then(|token| formula.source_of(formula.tokens().get(token)?)).unwrap_or_default();
        if given.is_never(wanted) {
            let hint = if given == TypeSet::STRING { TEXT_HINT } else { "" };
            let message = format!("{what} takes {name}, not {}{hint}", given.describe());
            self.refuse_where_reached(token, ValueFailure::new(ErrorCode::WrongType, message));
            return TypeSet::ANY.into();
        }
        self.want(what, wanted, given, token);
        if usage == CellUse::Text && matches!(given, TypeSet::DATE | TypeSet::TIMESTAMP) {
            self.note(format!("{what} takes a date as ISO text, not as a spreadsheet's serial number: write str(d)"));
        }
        result.into()
    }
}
