//! Runtime values: those of evalexpr, plus dates, timestamps and decimals.

use quipu_kernel::calendar;
use quipu_spec::decimal::Decimal;
use std::fmt::{self, Display, Formatter};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    String(String),
    Float(f64),
    Int(i64),
    Boolean(bool),
    Tuple(Vec<Value>),
    Empty,
    /// Days since 1970-01-01.
    Date(i64),
    /// Microseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64),
    Decimal(Decimal),
}

impl From<&evalexpr::Value> for Value {
    fn from(value: &evalexpr::Value) -> Self {
        match value {
            evalexpr::Value::String(string) => Self::String(string.clone()),
            evalexpr::Value::Float(float) => Self::Float(*float),
            evalexpr::Value::Int(int) => Self::Int(*int),
            evalexpr::Value::Boolean(boolean) => Self::Boolean(*boolean),
            evalexpr::Value::Tuple(elements) => Self::Tuple(elements.iter().map(Self::from).collect()),
            evalexpr::Value::Empty => Self::Empty,
        }
    }
}

/// Formats values as evalexpr does.
impl Display for Value {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::String(string) => write!(f, "\"{string}\""),
            Self::Float(float) => write!(f, "{float}"),
            Self::Int(int) => write!(f, "{int}"),
            Self::Boolean(boolean) => write!(f, "{boolean}"),
            Self::Date(days) => f.write_str(&calendar::date_text(*days)),
            Self::Timestamp(microseconds) => f.write_str(&calendar::timestamp_text(*microseconds)),
            Self::Decimal(decimal) => write!(f, "{decimal}"),
            Self::Empty => f.write_str("()"),
            Self::Tuple(elements) => {
                f.write_str("(")?;
                for (index, element) in elements.iter().enumerate() {
                    if index > 0 {
                        f.write_str(", ")?;
                    }
                    element.fmt(f)?;
                }
                f.write_str(")")
            }
        }
    }
}
