//! Finds the minimum or maximum value, and the row in which it occurs.
//!
//! NaN counts as both the minimum and the maximum, -0 is below +0, an integer and a float are compared exactly (integer
//! 0 as +0), and among equal values the lowest row is chosen. These rules define a total order of (value, row), so any
//! grouping of the rows gives the same answer.

use super::bounded::bounded;
use super::kernels;
use super::lanes::Mask;
use super::limits::INPUTS_MAX;
use quipu_kernel::decimal;
use quipu_kernel::math;
use quipu_spec::block::{Block, Decimals};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::Scalar;
use serde::Deserializer;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Number {
    Int(i64),
    Float(f64),
    Date(i64),
    Timestamp(i64),
    Decimal(Decimal),
}

impl Number {
    /// Returns the sort position of the value's type, for comparing values of different types: numbers sort before
    /// dates, and dates before timestamps.
    fn rank(self) -> u8 {
        match self {
            Self::Int(_) | Self::Float(_) | Self::Decimal(_) => 0,
            Self::Date(_) => 1,
            Self::Timestamp(_) => 2,
        }
    }

    fn is_nan(self) -> bool {
        matches!(self, Self::Float(x) if x.is_nan())
    }
}

/// Compares two numbers, neither of which is NaN.
fn compare(a: Number, b: Number) -> Ordering {
    match (a, b) {
        (Number::Int(a), Number::Int(b))
        | (Number::Date(a), Number::Date(b))
        | (Number::Timestamp(a), Number::Timestamp(b)) => a.cmp(&b),
        (Number::Float(a), Number::Float(b)) => {
            a.partial_cmp(&b).unwrap_or(Ordering::Equal).then(b.is_sign_negative().cmp(&a.is_sign_negative()))
        }
        (Number::Int(a), Number::Float(b)) => compare_int(a, b),
        (Number::Float(a), Number::Int(b)) => compare_int(b, a).reverse(),
        (Number::Decimal(a), Number::Decimal(b)) => decimal::order(a, b),
        (Number::Decimal(a), Number::Int(b)) => decimal::order(a, Decimal::from(b)),
        (Number::Decimal(a), Number::Float(b)) => {
            let order = decimal::order_float(a, b).unwrap_or(Ordering::Equal);
            order.then(b.is_sign_negative().cmp(&(a.units() < 0)))
        }
        (Number::Int(_) | Number::Float(_), Number::Decimal(_)) => compare(b, a).reverse(),
        (a, b) => a.rank().cmp(&b.rank()),
    }
}

fn compare_int(a: i64, b: f64) -> Ordering {
    let order = math::order(a, b).unwrap_or(Ordering::Equal);
    // Break ties by sign. This affects only the int 0 and the float -0, which compare as equal; -0 must sort lower.
    order.then(b.is_sign_negative().cmp(&(a < 0)))
}

/// Whether the minimum or the maximum is sought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Lowest,
    Highest,
}

#[derive(Clone, Debug, PartialEq)]
struct Best {
    value: Number,
    row: u64,
    /// The row's inputs, if a reduction needs them.
    inputs: Vec<InputCell>,
}

/// The value of one input variable in a row. There is no variant for tuples, because an input is never a tuple.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum InputCell {
    Int(i64),
    Float(u64),
    Boolean(bool),
    String(String),
    Empty,
    Date(i64),
    Timestamp(i64),
    Decimal(Decimal),
}

impl From<Scalar> for InputCell {
    fn from(scalar: Scalar) -> Self {
        match scalar {
            Scalar::Int(x) => Self::Int(x),
            Scalar::Float(x) => Self::Float(if x.is_nan() { f64::NAN } else { x }.to_bits()),
            Scalar::Boolean(x) => Self::Boolean(x),
            Scalar::String(x) => Self::String(x),
            Scalar::Date(x) => Self::Date(x),
            Scalar::Timestamp(x) => Self::Timestamp(x),
            Scalar::Decimal(x) => Self::Decimal(x),
            Scalar::Tuple(_) | Scalar::Empty => Self::Empty,
        }
    }
}

impl From<InputCell> for Scalar {
    fn from(cell: InputCell) -> Self {
        match cell {
            InputCell::Int(x) => Self::Int(x),
            InputCell::Float(bits) => Self::Float(f64::from_bits(bits)),
            InputCell::Boolean(x) => Self::Boolean(x),
            InputCell::String(x) => Self::String(x),
            InputCell::Date(x) => Self::Date(x),
            InputCell::Timestamp(x) => Self::Timestamp(x),
            InputCell::Decimal(x) => Self::Decimal(x),
            InputCell::Empty => Self::Empty,
        }
    }
}

/// The state of `min` and `argmin`, or of `max` and `argmax`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Extreme {
    end: End,
    best: Option<Best>,
}

const DATE: u64 = 1;
const TIMESTAMP: u64 = 2;
/// The type tag of a decimal minimum or maximum. The value does not fit in 64 bits, so it is stored separately, in
/// [`super::decimals::DecimalsRepr`].
const DECIMAL: u64 = 3;

/// The serialized form of [`Extreme`] in a partial.
#[derive(Serialize, Deserialize)]
pub(super) struct ExtremeRepr {
    int: Option<i64>,
    /// The bits of the float if `int` is `None`. Otherwise the int's type: 0, [`DATE`], [`TIMESTAMP`] or [`DECIMAL`].
    float: u64,
    row: u64,
    #[serde(deserialize_with = "bounded_cells")]
    inputs: Vec<InputCell>,
}

impl Extreme {
    pub(super) fn new(end: End) -> Self {
        Self { end, best: None }
    }

    /// Returns whether the value would replace the current minimum or maximum.
    fn improves(&self, value: Number, row: u64) -> bool {
        let Some(best) = &self.best else { return true };
        if value.is_nan() {
            return !best.value.is_nan() || row < best.row;
        }
        if best.value.is_nan() {
            return false;
        }
        let order = compare(value, best.value);
        let order = if self.end == End::Lowest { order } else { order.reverse() };
        order.is_lt() || (order.is_eq() && row < best.row)
    }

    /// Adds a block's floats. `bounds` holds the block's minimum, its maximum, and whether it contains NaN.
    pub(super) fn push_floats<M: Mask>(
        &mut self,
        values: &[f64],
        mask: M,
        bounds: (f64, f64, bool),
        first_row: u64,
        inputs: impl Fn(usize) -> Vec<InputCell>,
    ) {
        let (least, greatest, nan) = bounds;
        let bound = if self.end == End::Lowest { least } else { greatest };
        // A bound of zero does not say whether the block has -0, +0 or both. So for a minimum search for -0 before +0,
        // and for a maximum search for +0 before -0.
        let (first, second) = if nan {
            (f64::NAN, f64::NAN)
        } else if bound != 0.0 {
            (bound, bound)
        } else if self.end == End::Lowest {
            (-0.0, 0.0)
        } else {
            (0.0, -0.0)
        };
        if !self.improves(Number::Float(first), first_row) {
            return;
        }
        let found = if nan {
            (0..values.len()).find(|&i| mask.valid(i) && values[i].is_nan())
        } else {
            kernels::position(values, mask, first).or_else(|| kernels::position(values, mask, second))
        };
        if let Some(i) = found {
            let value = if nan { f64::NAN } else { values[i] };
            self.take(Number::Float(value), first_row + i as u64, || inputs(i));
        }
    }

    /// Adds a block's integers. `number` wraps an integer as an int, a date or a timestamp. `bounds` holds the block's
    /// minimum and maximum.
    pub(super) fn push_ints<M: Mask>(
        &mut self,
        values: &[i64],
        number: fn(i64) -> Number,
        mask: M,
        bounds: (i64, i64),
        first_row: u64,
        inputs: impl Fn(usize) -> Vec<InputCell>,
    ) {
        let bound = if self.end == End::Lowest { bounds.0 } else { bounds.1 };
        if !self.improves(number(bound), first_row) {
            return;
        }
        if let Some(i) = (0..values.len()).find(|&i| values[i] == bound && mask.valid(i)) {
            self.take(number(bound), first_row + i as u64, || inputs(i));
        }
    }

    /// Adds a block's decimals.
    pub(super) fn push_decimals<M: Mask>(
        &mut self,
        values: &Decimals,
        mask: M,
        first_row: u64,
        inputs: impl Fn(usize) -> Vec<InputCell>,
    ) {
        // If all decimals have the same scale, find the block's minimum and maximum first, because only rows with those
        // values can become the new extreme.
        let ends = if let Decimals::Scaled { units, .. } = values {
            Some((units, kernels::int_bounds(units, mask)))
        } else {
            None
        };
        let can_win = |i: &usize| ends.is_none_or(|(units, (low, high))| units[*i] == low || units[*i] == high);
        for i in (0..values.len()).filter(|i| can_win(i) && mask.valid(*i)) {
            self.take(Number::Decimal(values.get(i)), first_row + i as u64, || inputs(i));
        }
    }

    /// Keeps a row if its value is a new minimum or maximum.
    pub(super) fn take(&mut self, value: Number, row: u64, inputs: impl FnOnce() -> Vec<InputCell>) {
        if self.improves(value, row) {
            self.best = Some(Best { value, row, inputs: inputs() });
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        if let Some(best) = other.best
            && self.improves(best.value, best.row)
        {
            self.best = Some(best);
        }
    }

    /// Returns the minimum or maximum, its row and the row's inputs.
    pub(super) fn best(&self) -> Option<(Number, u64, &[InputCell])> {
        self.best.as_ref().map(|best| (best.value, best.row, &best.inputs[..]))
    }

    pub(super) fn to_repr(&self) -> Option<ExtremeRepr> {
        self.best.as_ref().map(|best| {
            let (int, float) = match best.value {
                Number::Int(x) => (Some(x), 0),
                Number::Date(x) => (Some(x), DATE),
                Number::Timestamp(x) => (Some(x), TIMESTAMP),
                Number::Decimal(_) => (Some(0), DECIMAL),
                Number::Float(x) => (None, x.to_bits()),
            };
            ExtremeRepr { int, float, row: best.row, inputs: best.inputs.clone() }
        })
    }

    /// Returns the minimum or maximum, if it is a decimal.
    pub(super) fn decimal(&self) -> Option<Decimal> {
        match self.best.as_ref()?.value {
            Number::Decimal(value) => Some(value),
            _ => None,
        }
    }

    /// Restores the state from a partial. `inputs` is the expected number of input cells per row, and `decimal` is the
    /// minimum or maximum if that is a decimal. Returns `None` if `repr` is inconsistent with `inputs` or `decimal`.
    pub(super) fn from_repr(
        end: End,
        repr: Option<ExtremeRepr>,
        inputs: usize,
        decimal: Option<Decimal>,
    ) -> Option<Self> {
        let is_decimal = repr.as_ref().is_some_and(|repr| (repr.int, repr.float) == (Some(0), DECIMAL));
        if is_decimal != decimal.is_some() {
            return None;
        }
        let best = match repr {
            None => None,
            Some(repr) if repr.inputs.len() == inputs => {
                let float = f64::from_bits(repr.float);
                let float = if float.is_nan() { f64::NAN } else { float };
                let value = match (decimal, repr.int, repr.float) {
                    (Some(decimal), ..) => Number::Decimal(decimal),
                    (_, None, _) => Number::Float(float),
                    (_, Some(x), DATE) => Number::Date(x),
                    (_, Some(x), TIMESTAMP) => Number::Timestamp(x),
                    (_, Some(x), _) => Number::Int(x),
                };
                Some(Best { value, row: repr.row, inputs: repr.inputs })
            }
            Some(_) => return None,
        };
        Some(Self { end, best })
    }
}

fn bounded_cells<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<InputCell>, D::Error> {
    bounded::<_, _, INPUTS_MAX>(d)
}

#[inline]
pub(super) fn input_cell(block: &Block, column: usize, row: usize) -> InputCell {
    let is_null = block.nulls.get(column).and_then(Option::as_ref).is_some_and(|nulls| nulls[row]);
    if is_null { InputCell::Empty } else { block.columns[column].get(row).into() }
}

#[cfg(test)]
mod tests {
    use super::{Number, compare};
    use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};
    use std::cmp::Ordering;

    /// Generates an int with a float a few ulps away, so that 128-bit integers suffice for an exact reference.
    fn near_ints() -> impl Strategy<Value = (i64, f64)> {
        let int = prop_oneof![any::<i64>(), -3..3_i64, Just(i64::MAX), Just(i64::MIN), Just((1 << 53) + 1)];
        (int, -3..3_i32).prop_map(|(i, ulps)| {
            let mut x = i as f64;
            for _ in 0..ulps.abs() {
                x = if ulps > 0 { x.next_up() } else { x.next_down() };
            }
            (i, x)
        })
    }

    proptest! {
        #[test]
        fn int_float_comparison_is_exact((i, x) in near_ints()) {
            let whole = x.floor() as i128;
            let expected = i128::from(i).cmp(&whole).then(if x.floor() < x { Ordering::Less } else { Ordering::Equal });
            if !(i == 0 && x == 0.0) {
                prop_assert_eq!(compare(Number::Int(i), Number::Float(x)), expected);
                prop_assert_eq!(compare(Number::Float(x), Number::Int(i)), expected.reverse());
            }
        }
    }

    #[test]
    fn negative_zero_sorts_before_int_and_float_zero() {
        let (negative, positive) = (Number::Float(-0.0), Number::Float(0.0));
        assert_eq!(compare(negative, positive), Ordering::Less);
        assert_eq!(compare(negative, Number::Int(0)), Ordering::Less);
        assert_eq!(compare(positive, Number::Int(0)), Ordering::Equal);
        assert_eq!(compare(Number::Int(0), Number::Int(0)), Ordering::Equal);
    }
}
