//! Exact sums. The per-block sums of floats are added in a wide fixed-point accumulator, and integers are added in an
//! `i128`.
//!
//! Both kinds of addition are associative and commutative, so neither the order nor the grouping of shards matters.

use super::exact;
use super::kernels;
use super::lanes::Mask;
use super::wide::{self, WIDE_UNIT, Wide};
use bitrep::SumF64;
use serde::{Deserialize, Serialize};

/// The number of 64-bit limbs in the float accumulator, which is a two's complement integer in units of 2^-1074, with
/// the low limb first.
const LIMBS: usize = 34;

/// The state of `sum` and `mean`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sums {
    /// The sum of the integers, which cannot overflow within 2^63 rows.
    ints: i128,
    int_count: u64,
    /// The exact total of the per-block sums of the floats.
    floats: SumF64,
    float_count: u64,
}

/// A sum, before its conversion to the result's type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Total {
    /// The sum if all values were integers, or if there were no values.
    Int(i128),
    /// The sum if at least one value was a float.
    Float(f64),
}

/// The serialized form of [`Sums`] in a partial.
#[derive(Serialize, Deserialize)]
pub(super) struct SumsRepr {
    ints: i128,
    int_count: u64,
    floats: Option<Vec<u8>>,
    float_count: u64,
}

impl Sums {
    pub(super) fn push_ints<M: Mask>(&mut self, values: &[i64], mask: M, count: u64) {
        let (low, high) = kernels::sum_of_halves(values, mask);
        self.ints = self.ints.saturating_add(i128::from(low) + (i128::from(high) << 32));
        self.int_count = self.int_count.saturating_add(count);
    }

    pub(super) fn push_floats<M: Mask>(&mut self, values: &[f64], mask: M, count: u64) {
        if count == 0 {
            return;
        }
        let sum = kernels::sum(values, mask);
        if sum.is_finite() {
            self.floats.add(sum);
        } else {
            // The block's sum is not finite, so add the values one by one. One SIMD lane may have overflowed although
            // the true sum is finite, or infinities in different lanes may have produced NaN.
            for (i, x) in values.iter().enumerate() {
                if mask.valid(i) {
                    self.floats.add(*x);
                }
            }
        }
        self.float_count = self.float_count.saturating_add(count);
    }

    /// Adds the finite sum of a block's `count` floats.
    pub(super) fn push_block_sum(&mut self, sum: f64, count: u64) {
        self.floats.add(sum);
        self.float_count = self.float_count.saturating_add(count);
    }

    /// Adds booleans as 0 and 1.
    pub(super) fn add_truths(&mut self, truths: u64, count: u64) {
        self.ints = self.ints.saturating_add(truths.into());
        self.int_count = self.int_count.saturating_add(count);
    }

    /// Adds each float of a block exactly, instead of adding the block's rounded sum.
    pub(super) fn push_floats_exactly<M: Mask>(&mut self, values: &[f64], mask: M, count: u64) {
        exact::sum(values, mask, |part| self.floats.add(part));
        self.float_count = self.float_count.saturating_add(count);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.ints = self.ints.saturating_add(other.ints);
        self.int_count = self.int_count.saturating_add(other.int_count);
        self.floats.merge(&other.floats);
        self.float_count = self.float_count.saturating_add(other.float_count);
    }

    /// Returns the sum, which is the integer 0 for no rows.
    pub(super) fn total(&self) -> Total {
        if self.float_count == 0 { Total::Int(self.ints) } else { Total::Float(self.exact().value()) }
    }

    /// Returns the sum and the count of the ints, or `None` if there are floats.
    pub(super) fn ints(&self) -> Option<(i128, u64)> {
        (self.float_count == 0).then_some((self.ints, self.int_count))
    }

    /// Returns the exact sum divided by the count, rounded once, or `None` for no rows.
    pub(super) fn mean(&self) -> Option<f64> {
        let count = self.int_count.saturating_add(self.float_count);
        (count > 0).then(|| divide(&self.exact(), count))
    }

    /// Returns the exact total of the ints and the floats, in one float accumulator.
    fn exact(&self) -> SumF64 {
        let mut exact = self.floats.clone();
        // Add the int sum in chunks of 48 bits, because each chunk is exactly representable as a float. The top chunk
        // carries the sign.
        let mut rest = self.ints;
        let mut weight = 1.0;
        while rest != 0 && rest != -1 {
            exact.add((rest & 0xffff_ffff_ffff) as f64 * weight);
            rest >>= 48;
            weight *= 281_474_976_710_656.0; // 2^48
        }
        if rest == -1 {
            exact.add(-weight);
        }
        exact
    }

    pub(super) fn to_repr(&self) -> SumsRepr {
        SumsRepr {
            ints: self.ints,
            int_count: self.int_count,
            floats: (self.float_count > 0).then(|| self.floats.to_bytes().to_vec()),
            float_count: self.float_count,
        }
    }

    pub(super) fn from_repr(repr: &SumsRepr) -> Option<Self> {
        let floats = match &repr.floats {
            None => SumF64::new(),
            Some(bytes) => SumF64::from_bytes(bytes.as_slice().try_into().ok()?)?,
        };
        let fits = repr.floats.is_some() == (repr.float_count > 0)
            && repr.ints.unsigned_abs() <= u128::from(repr.int_count) << 63;
        fits.then_some(Self { ints: repr.ints, int_count: repr.int_count, floats, float_count: repr.float_count })
    }
}

/// Returns `exact / count`, rounded to nearest, ties to even.
fn divide(exact: &SumF64, count: u64) -> f64 {
    let Some((mut limbs, negative)) = magnitude(exact) else { return exact.value() };
    let mut remainder = 0;
    for limb in limbs.iter_mut().rev() {
        let part = (u128::from(remainder) << 64) | u128::from(*limb);
        *limb = (part / u128::from(count)) as u64;
        remainder = (part % u128::from(count)) as u64;
    }
    let magnitude = round(&limbs, u128::from(remainder) * 2, u128::from(count));
    if negative { -magnitude } else { magnitude }
}

/// Returns a sum's magnitude in units of 2^-1074, and whether it is negative, or `None` if NaN or an infinity was
/// added.
fn magnitude(exact: &SumF64) -> Option<([u64; LIMBS], bool)> {
    let bytes = exact.to_bytes();
    if bytes[LIMBS * 8] != 0 {
        return None;
    }
    let mut limbs = [0; LIMBS];
    for (limb, chunk) in limbs.iter_mut().zip(bytes.as_chunks::<8>().0) {
        *limb = u64::from_le_bytes(*chunk);
    }
    let negative = limbs[LIMBS - 1] >> 63 != 0;
    if negative {
        negate(&mut limbs);
    }
    Some((limbs, negative))
}

/// The exact sum of squares, kept alongside the [`Sums`] of the same rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Squares(Wide);

/// An exact sample variance before rounding: `limbs * 2^unit`, with `more` set if a remainder was dropped.
struct Variance {
    limbs: Vec<u64>,
    more: bool,
}

/// The number of extra low limbs that the variance has compared with the sum of squares. They give the variance's
/// square root 64 bits of precision below the smallest float.
const VARIANCE_LIMBS_BELOW: usize = 2;
const VARIANCE_UNIT: i32 = WIDE_UNIT - 64 * VARIANCE_LIMBS_BELOW as i32;

impl Squares {
    pub(super) fn push_floats<M: Mask>(&mut self, values: &[f64], mask: M) {
        exact::squares(values, mask, &mut self.0);
    }

    pub(super) fn push_ints<M: Mask>(&mut self, values: &[i64], mask: M) {
        exact::int_squares(values, mask, &mut self.0);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.0.merge(&other.0);
    }

    /// Returns the sample variance, rounded once. It is `None` for fewer than two rows, and NaN if any value was not
    /// finite.
    pub(super) fn variance(&self, sums: &Sums) -> Option<f64> {
        let exact = |v: Variance| wide::nearest(&v.limbs, VARIANCE_UNIT, v.more);
        self.exact_variance(sums).map(|found| found.map_or(f64::NAN, exact))
    }

    /// Returns the variance's square root, rounded once, even if the variance itself is outside the range of floats.
    pub(super) fn stddev(&self, sums: &Sums) -> Option<f64> {
        let exact = |v: Variance| wide::root(&v.limbs, VARIANCE_UNIT, v.more);
        self.exact_variance(sums).map(|found| found.map_or(f64::NAN, exact))
    }

    /// Returns `(n * sum of squares - square of the sum) / (n * (n - 1))`. The result is `None` for fewer than two
    /// rows, and `Some(None)` if the variance is NaN.
    fn exact_variance(&self, sums: &Sums) -> Option<Option<Variance>> {
        let n = sums.int_count.saturating_add(sums.float_count);
        if n < 2 {
            return None;
        }
        let Some((sum, _)) = magnitude(&sums.exact()) else { return Some(None) };
        let numerator = wide::minus(wide::times(&self.0.magnitude(), n), &wide::square(&sum));
        let mut limbs = [vec![0; VARIANCE_LIMBS_BELOW], numerator].concat();
        // Dividing twice equals dividing by `n * (n - 1)`, provided that both remainders are tracked.
        let first = wide::divide(&mut limbs, n);
        let second = wide::divide(&mut limbs, n - 1);
        Some(Some(Variance { limbs, more: first | second }))
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.0.to_bytes()
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Wide::from_bytes(bytes).map(Self)
    }
}

fn negate(limbs: &mut [u64; LIMBS]) {
    let mut carry = true;
    for limb in limbs {
        (*limb, carry) = (!*limb).overflowing_add(u64::from(carry));
    }
}

/// Returns `(limbs + fraction) * 2^-1074` as the nearest float, where the fraction is `half / (2 * unit)` and below 1.
fn round(limbs: &[u64; LIMBS], half: u128, unit: u128) -> f64 {
    const MANTISSA: usize = 53;
    let Some(top) = (0..LIMBS).rev().find(|&i| limbs[i] != 0) else {
        return if half > unit { f64::from_bits(1) } else { 0.0 };
    };
    let bits = top * 64 + 64 - limbs[top].leading_zeros() as usize;
    let bit = |i: usize| limbs[i / 64] >> (i % 64) & 1;
    let drop = bits.saturating_sub(MANTISSA);
    let kept = (drop..bits).rev().fold(0, |kept, i| kept << 1 | bit(i));
    let up = if drop == 0 {
        half > unit || (half == unit && kept & 1 == 1)
    } else {
        let sticky = half > 0 || (0..drop - 1).any(|i| bit(i) == 1);
        bit(drop - 1) == 1 && (sticky || kept & 1 == 1)
    };
    let kept = kept + u64::from(up);
    // If `kept` is below 2^52, it is the bit pattern of a subnormal float. Otherwise it is added to the exponent bits:
    // a carry out of the mantissa increments the exponent, and a carry out of the exponent gives infinity.
    if kept < 1 << 52 {
        return f64::from_bits(kept);
    }
    let exponent = drop as u64;
    if exponent > 2045 {
        return f64::INFINITY;
    }
    f64::from_bits((exponent << 52) + kept)
}
