//! Sums of decimals: exact, whatever the order, and with the places that the values have.

use super::bounded::bounded;
use super::lanes::Mask;
use quipu_kernel::decimal;
use quipu_kernel::decimal::i256;
use quipu_spec::decimal::{DIGITS_MAX, Decimal, POWERS_OF_TEN};
use serde::Deserializer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of `sum` and `mean` for decimals, by their places.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct DecimalSums {
    parts: BTreeMap<u8, Halves>,
    count: u64,
}

/// The sums of the values' lower 64 bits and of what is above them: 2^63 rows would fit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Halves {
    low: i128,
    high: i128,
}

/// The decimal part of a partial. It stands behind the rest, where there are any.
#[derive(Serialize, Deserialize)]
pub(super) struct DecimalsForm {
    #[serde(deserialize_with = "bounded_places")]
    pub(super) sums: Vec<(u8, i128, i128)>,
    pub(super) count: u64,
    pub(super) lowest: Option<Decimal>,
    pub(super) highest: Option<Decimal>,
}

impl Halves {
    fn add(&mut self, other: Self) {
        self.low = self.low.saturating_add(other.low);
        self.high = self.high.saturating_add(other.high);
    }
}

impl DecimalSums {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn push<M: Mask>(&mut self, values: &[Decimal], mask: M, count: u64) {
        // Most have the places of the value before.
        let mut run: Option<(u8, Halves)> = None;
        for (_, value) in values.iter().enumerate().filter(|(row, _)| mask.valid(*row)) {
            if let Some((scale, sum)) = run.take_if(|(scale, _)| *scale != value.scale()) {
                self.add(scale, sum);
            }
            let (_, sum) = run.get_or_insert((value.scale(), Halves::default()));
            let units = value.units();
            sum.low += i128::from(units as u64);
            sum.high += units >> 64;
        }
        if let Some((scale, sum)) = run {
            self.add(scale, sum);
        }
        self.count = self.count.saturating_add(count);
    }

    fn add(&mut self, scale: u8, sum: Halves) {
        self.parts.entry(scale).or_default().add(sum);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (scale, sum) in &other.parts {
            self.add(*scale, *sum);
        }
        self.count = self.count.saturating_add(other.count);
    }

    /// The sum with ints beside it, as units and places; none beyond 256 bits.
    fn total(&self, ints: i128) -> Option<(i256, u8)> {
        let scale = self.parts.keys().next_back().copied().unwrap_or(0);
        let mut total = i256::from_i128(ints).checked_mul(i256::from_i128(POWERS_OF_TEN[usize::from(scale)]))?;
        for (places, sum) in &self.parts {
            let high = i256::from_i128(sum.high).checked_mul(i256::from_i128(1 << 64))?;
            let sum = high.checked_add(i256::from_i128(sum.low))?;
            let unit = i256::from_i128(POWERS_OF_TEN[usize::from(scale - places)]);
            total = total.checked_add(sum.checked_mul(unit)?)?;
        }
        Some((total, scale))
    }

    /// The sum with ints beside it; none where it needs more than 38 digits.
    pub(super) fn sum(&self, ints: i128) -> Option<Decimal> {
        let (total, scale) = self.total(ints)?;
        Decimal::new(total.to_i128()?, scale)
    }

    /// The exact sum with ints beside it, divided by the number of all, as the nearest float.
    pub(super) fn mean(&self, ints: i128, int_count: u64) -> Option<f64> {
        let (total, scale) = self.total(ints)?;
        decimal::mean(total, scale, self.count.saturating_add(int_count))
    }

    pub(super) fn to_form(&self) -> (Vec<(u8, i128, i128)>, u64) {
        (self.parts.iter().map(|(scale, sum)| (*scale, sum.low, sum.high)).collect(), self.count)
    }

    /// `None` for what no sums have.
    pub(super) fn from_form(sums: &[(u8, i128, i128)], count: u64) -> Option<Self> {
        let is_sorted = sums.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let fits = |(scale, low, high): &(u8, i128, i128)| {
            let most = u128::from(count) << 64;
            *scale <= DIGITS_MAX && *low >= 0 && low.unsigned_abs() <= most && high.unsigned_abs() <= most
        };
        let parts = sums.iter().map(|(scale, low, high)| (*scale, Halves { low: *low, high: *high })).collect();
        (is_sorted && sums.iter().all(fits)).then_some(Self { parts, count })
    }
}

/// Sums of decimals, by their places.
fn bounded_places<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<(u8, i128, i128)>, D::Error> {
    bounded::<_, _, { DIGITS_MAX as usize + 1 }>(d)
}
