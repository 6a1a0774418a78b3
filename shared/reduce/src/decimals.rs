//! Exact sums of decimals. A sum does not depend on the order of its values, and keeps their scale.

use super::bounded::bounded;
use super::kernels;
use super::lanes::Mask;
use quipu_kernel::decimal;
use quipu_kernel::decimal::i256;
use quipu_spec::block::Decimals;
use quipu_spec::decimal::{DIGITS_MAX, Decimal, POWERS_OF_TEN};
use serde::Deserializer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of `sum` and `mean` for decimals: one sum for each scale.
#[derive(Clone, Debug, Default)]
pub(super) struct DecimalSums {
    /// The scale of the first value.
    scale: Option<u8>,
    /// The sum of the unscaled integers of the values that have `scale`, while it fits in 128 bits. Most sums need only
    /// this field, and never allocate `rest`.
    units: PackedUnits,
    count: u64,
    /// The sums of values with other scales, and any sum that overflowed `units`, keyed by scale.
    #[expect(clippy::box_collection, reason = "a job holds millions of states, and few have a map")]
    rest: Option<Box<BTreeMap<u8, Halves>>>,
}

/// An `i128` whose alignment does not enlarge [`DecimalSums`].
#[derive(Clone, Copy, Debug, Default)]
#[repr(Rust, packed(8))]
struct PackedUnits(i128);

/// Separate sums of the values' lower and upper 64 bits, which cannot overflow within 2^63 rows.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Halves {
    low: i128,
    high: i128,
}

/// The decimal section of a partial. It comes after the main section, and only if the column has decimals.
#[derive(Serialize, Deserialize)]
pub(super) struct DecimalsRepr {
    #[serde(deserialize_with = "bounded_sums")]
    pub(super) sums: Vec<(u8, i128, i128)>,
    pub(super) count: u64,
    pub(super) lowest: Option<Decimal>,
    pub(super) highest: Option<Decimal>,
}

impl Halves {
    fn new(units: i128) -> Self {
        Self { low: (units as u64).into(), high: units >> 64 }
    }

    /// Adds `other`. Bits of `low` above the lowest 64 are carried into `high`, so that equal sums have the same
    /// representation.
    fn add(&mut self, other: Self) {
        let low = Self::new(self.low.saturating_add(other.low));
        *self = Self { low: low.low, high: self.high.saturating_add(other.high).saturating_add(low.high) };
    }
}

impl DecimalSums {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn heap_bytes(&self) -> usize {
        // Count the size of one node of the B-tree map.
        if self.rest.is_some() { 384 } else { 0 }
    }

    /// Adds `units`, the unscaled sum of `count` decimals, if that needs no allocation. Returns whether the sum was
    /// added.
    #[inline(always)]
    pub(super) fn add_quickly(&mut self, units: i128, scale: u8, count: u64) -> bool {
        if self.scale.is_some_and(|own| own != scale) {
            return false;
        }
        let Some(sum) = self.units.0.checked_add(units) else {
            return false;
        };
        (self.scale, self.units, self.count) = (Some(scale), PackedUnits(sum), self.count.saturating_add(count));
        true
    }

    #[inline]
    pub(super) fn add_value(&mut self, value: Decimal) {
        self.add_total(value.units(), value.scale(), 1);
    }

    /// Adds `units`, the unscaled sum of `count` decimals of the given scale.
    #[inline(always)]
    pub(super) fn add_total(&mut self, units: i128, scale: u8, count: u64) {
        if !self.add_quickly(units, scale, count) {
            self.add(scale, Halves::new(units));
            self.count = self.count.saturating_add(count);
        }
    }

    pub(super) fn push<M: Mask>(&mut self, values: &Decimals, mask: M, count: u64) {
        match values {
            Decimals::Scaled { units, scale } => {
                let (low, high) = kernels::sum_of_halves(units, mask);
                self.add_total(i128::from(low) + (i128::from(high) << 32), *scale, count);
            }
            Decimals::Any(values) => {
                let valid = values.iter().enumerate().filter(|(row, _)| mask.valid(*row));
                valid.for_each(|(_, value)| self.add_value(*value));
            }
        }
    }

    fn add(&mut self, scale: u8, sum: Halves) {
        let short = Some(sum.high << 64 | sum.low).filter(|short| Halves::new(*short) == sum);
        if !short.is_some_and(|short| self.add_quickly(short, scale, 0)) {
            // Also move `self.units` into the map and reset it to 0, so that `add_quickly` can succeed for the
            // following values.
            let own = self.scale.map(|own| (own, Halves::new(std::mem::take(&mut self.units).0)));
            for (scale, sum) in own.into_iter().chain([(scale, sum)]) {
                self.rest.get_or_insert_default().entry(scale).or_default().add(sum);
            }
        }
    }

    /// Returns the sum for each scale, in ascending order of scale.
    fn parts(&self) -> Vec<(u8, Halves)> {
        let own = self.scale.map(|scale| (scale, Halves::new(self.units.0)));
        let Some(rest) = &self.rest else { return own.into_iter().collect() };
        let mut parts = BTreeMap::clone(rest);
        own.into_iter().for_each(|(scale, sum)| parts.entry(scale).or_default().add(sum));
        parts.into_iter().collect()
    }

    /// Returns the unscaled sum, its scale and the count of values, if the whole sum is in `units` and fits in 64 bits.
    #[inline]
    pub(super) fn short(&self) -> Option<(i64, u8, u64)> {
        if self.rest.is_some() {
            return None;
        }
        Some((self.units.0.try_into().ok()?, self.scale?, self.count))
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.parts().into_iter().for_each(|(scale, sum)| self.add(scale, sum));
        self.count = self.count.saturating_add(other.count);
    }

    /// Returns the sum of the decimals plus `ints`, as an unscaled integer and a scale. Returns `None` if the result
    /// overflows 256 bits.
    fn total(&self, ints: i128) -> Option<(i256, u8)> {
        if let (None, Some(scale), 0) = (&self.rest, self.scale, ints) {
            return Some((i256::from_i128(self.units.0), scale));
        }
        let parts = self.parts();
        let scale = parts.last().map_or(0, |(scale, _)| *scale);
        let mut total = i256::from_i128(ints).checked_mul(i256::from_i128(POWERS_OF_TEN[usize::from(scale)]))?;
        for (places, sum) in &parts {
            let high = i256::from_i128(sum.high).checked_mul(i256::from_i128(1 << 64))?;
            let sum = high.checked_add(i256::from_i128(sum.low))?;
            let unit = i256::from_i128(POWERS_OF_TEN[usize::from(scale - places)]);
            total = total.checked_add(sum.checked_mul(unit)?)?;
        }
        Some((total, scale))
    }

    /// Returns the sum plus `ints`, or `None` if it needs more than 38 digits.
    pub(super) fn sum(&self, ints: i128) -> Option<Decimal> {
        let (total, scale) = self.total(ints)?;
        Decimal::new(total.to_i128()?, scale)
    }

    /// Returns the exact mean of the decimals and of `int_count` ints that sum to `ints`, as the nearest float.
    pub(super) fn mean(&self, ints: i128, int_count: u64) -> Option<f64> {
        let (total, scale) = self.total(ints)?;
        decimal::mean(total, scale, self.count.saturating_add(int_count))
    }

    pub(super) fn to_repr(&self) -> (Vec<(u8, i128, i128)>, u64) {
        (self.parts().iter().map(|(scale, sum)| (*scale, sum.low, sum.high)).collect(), self.count)
    }

    /// Restores the sums from a partial. Returns `None` if they are invalid.
    pub(super) fn from_repr(sums: &[(u8, i128, i128)], count: u64) -> Option<Self> {
        let is_sorted = sums.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let fits = |(scale, low, high): &(u8, i128, i128)| {
            let most = u128::from(count) << 64;
            *scale <= DIGITS_MAX && *low >= 0 && low.unsigned_abs() <= most && high.unsigned_abs() <= most
        };
        if !is_sorted || !sums.iter().all(fits) {
            return None;
        }
        let mut all = Self { count, ..Self::default() };
        sums.iter().for_each(|(scale, low, high)| all.add(*scale, Halves { low: *low, high: *high }));
        Some(all)
    }
}

/// Deserializes the sums of decimals, at most one per scale.
fn bounded_sums<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<(u8, i128, i128)>, D::Error> {
    bounded::<_, _, { DIGITS_MAX as usize + 1 }>(d)
}
