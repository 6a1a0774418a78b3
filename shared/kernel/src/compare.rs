//! Comparison operators, and the order of two values of any types.

use crate::{decimal, math};
use quipu_spec::job::Scalar;
use std::cmp::Ordering;

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Comparison {
    /// `==`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterEqual,
}

impl Comparison {
    /// Returns whether the comparison holds for operands in this `order`. `None` means that one of them is NaN.
    pub fn holds(self, order: Option<Ordering>) -> bool {
        match self {
            Self::Equal => order == Some(Ordering::Equal),
            Self::NotEqual => order != Some(Ordering::Equal),
            Self::Less => order.is_some_and(Ordering::is_lt),
            Self::LessEqual => order.is_some_and(Ordering::is_le),
            Self::Greater => order.is_some_and(Ordering::is_gt),
            Self::GreaterEqual => order.is_some_and(Ordering::is_ge),
        }
    }

    /// Returns the equivalent comparison for swapped operands.
    pub fn exchanged(self) -> Self {
        match self {
            Self::Equal | Self::NotEqual => self,
            Self::Less => Self::Greater,
            Self::LessEqual => Self::GreaterEqual,
            Self::Greater => Self::Less,
            Self::GreaterEqual => Self::LessEqual,
        }
    }
}

/// Compares two values. Returns `None` for a null, a NaN or incomparable types.
pub fn order(first: &Scalar, second: &Scalar) -> Option<Ordering> {
    use Scalar::{Boolean, Date, Decimal, Float, Int, String, Timestamp};
    match (first, second) {
        (Int(a), Int(b)) | (Date(a), Date(b)) | (Timestamp(a), Timestamp(b)) => Some(a.cmp(b)),
        (Float(a), Float(b)) => a.partial_cmp(b),
        (String(a), String(b)) => Some(a.cmp(b)),
        (Boolean(a), Boolean(b)) => Some(a.cmp(b)),
        (Int(a), Float(b)) => math::order(*a, *b),
        (Decimal(a), Decimal(b)) => Some(decimal::order(*a, *b)),
        (Decimal(a), Int(b)) => Some(decimal::order(*a, (*b).into())),
        // Compare as floats, so that a bound of 0.1 that was parsed as a float equals the decimal 0.1.
        (Decimal(a), Float(b)) => decimal::to_float(*a).partial_cmp(b),
        (Float(_), Int(_)) | (Int(_) | Float(_), Decimal(_)) => order(second, first).map(Ordering::reverse),
        _ => None,
    }
}
