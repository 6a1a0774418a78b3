//! Exact sums whose state takes 32 bytes. They rely on the fact that every float, and every product of two floats, is
//! an integer times a power of two.
//!
//! The sum of ordinary data fits in 128 bits with an exponent. A sum that does not fit becomes a [`LongSum`].

use super::Numeric;
use super::long_sum::LongSum;
use crate::encoding::{put_count, put_slice, take_count, take_slice};
use crate::prefetch::prefetch;
use crate::wide;
use num_bigint::{BigInt, Sign};
use quipu_kernel::decimal::i256;
use std::ops::{Add, Mul, Sub};

/// The largest left shift after which an addend of magnitude up to 2^64 still fits in 128 bits.
pub(super) const SHIFT_MAX: u32 = 62;
/// The number of extra low bits that a sum reserves when its first addend is a float, so that adding smaller floats
/// rarely has to rescale the sum.
const SPARE_BITS: i32 = 24;
/// Bound on the exponent of a sum: every set bit in a sum of products of two floats lies between 2^-2304 and 2^2304.
const EXPONENT_MAX: u32 = 2_304;
/// A quotient of 64-bit ints stays a normal float when it is scaled by a power of two below this exponent.
const SCALED_EXPONENT_MAX: i32 = 900;
const PLUS_INFINITY: u8 = 1;
const MINUS_INFINITY: u8 = 2;
/// NaN has both infinity flags, because adding opposite infinities gives NaN.
const NAN: u8 = PLUS_INFINITY | MINUS_INFINITY;

/// An exact number with the value `units * 2^exponent`.
#[derive(Clone, Debug, Default)]
pub(super) struct Dyadic {
    units: BigInt,
    exponent: i32,
}

impl From<u64> for Dyadic {
    fn from(count: u64) -> Self {
        Self { units: count.into(), exponent: 0 }
    }
}

impl Add for Dyadic {
    type Output = Self;
    #[expect(clippy::suspicious_arithmetic_impl, reason = "the shift aligns the exponents")]
    fn add(self, other: Self) -> Self {
        let exponent = self.exponent.min(other.exponent);
        let aligned = |x: Self| x.units << x.exponent.abs_diff(exponent);
        Self { units: aligned(self) + aligned(other), exponent }
    }
}

impl Sub for Dyadic {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        self.add(Self { units: -other.units, exponent: other.exponent })
    }
}

impl Mul for &Dyadic {
    type Output = Dyadic;
    fn mul(self, other: Self) -> Dyadic {
        Dyadic { units: &self.units * &other.units, exponent: self.exponent + other.exponent }
    }
}

impl Dyadic {
    pub(super) fn new(units: i128, exponent: i32) -> Self {
        Self { units: units.into(), exponent }
    }

    /// Returns the exact value of `x`, or `None` if it is not finite.
    pub(super) fn finite(x: f64) -> Option<Self> {
        term(Numeric::Float(x)).map(|(units, exponent)| Self::new(units.into(), exponent))
    }

    pub(super) fn is_negative(&self) -> bool {
        self.units.sign() == Sign::Minus
    }

    /// Returns `self / divisor` as the nearest float, or `None` if the divisor is 0.
    pub(super) fn over(&self, divisor: &Self) -> Option<f64> {
        let magnitude = self.rounded_quotient(divisor, wide::nearest)?;
        Some(if self.units.sign() * divisor.units.sign() == Sign::Minus { -magnitude } else { magnitude })
    }

    /// Returns the square root of the absolute value of `self / divisor` as the nearest float, or `None` if the divisor
    /// is 0.
    pub(super) fn root_over(&self, divisor: &Self) -> Option<f64> {
        self.rounded_quotient(divisor, wide::root)
    }

    fn rounded_quotient(&self, divisor: &Self, round: fn(&[u64], i32, bool) -> f64) -> Option<f64> {
        let (above, below) = (self.units.magnitude(), divisor.units.magnitude());
        if below.bits() == 0 || above.bits() == 0 {
            return (below.bits() > 0).then_some(0.0);
        }
        // Scale the dividend so that the quotient has at least 128 bits and an even exponent, as `wide::root` requires.
        let exponent = self.exponent - divisor.exponent;
        let unit = (exponent - (130 + below.bits()).saturating_sub(above.bits()) as i32) & !1;
        let shifted = above << exponent.abs_diff(unit);
        let quotient = &shifted / below;
        Some(round(&quotient.to_u64_digits(), unit, &quotient * below != shifted))
    }
}

/// A [`Dyadic`] that needs no allocation.
#[derive(Clone, Copy)]
pub(super) struct ShortDyadic {
    units: i256,
    exponent: i32,
}

impl From<ShortDyadic> for Dyadic {
    fn from(ShortDyadic { units, exponent }: ShortDyadic) -> Self {
        let units = units.to_i128().map_or_else(|| BigInt::from_signed_bytes_le(&units.to_le_bytes()), BigInt::from);
        Self { units, exponent }
    }
}

impl ShortDyadic {
    /// Divides by a positive count, and applies [`wide::nearest`] or [`wide::root`]. Returns `None` if `self` is negative.
    pub(super) fn over(self, count: u64, round: fn(&[u64], i32, bool) -> f64) -> Option<f64> {
        if self.units <= i256::ZERO {
            return (self.units == i256::ZERO).then_some(0.0);
        }
        // The quotient gets more than 128 bits and an even exponent, as `wide::root` requires.
        let unit = (self.exponent - self.units.leading_zeros() as i32 + 1) & !1;
        let (low, high) = (self.units << self.exponent.abs_diff(unit) as u8).to_parts();
        let mut limbs = [low as u64, (low >> 64) as u64, high as u64, (high >> 64) as u64];
        let is_inexact = wide::divide(&mut limbs, count);
        Some(round(&limbs, unit, is_inexact))
    }
}

/// Returns `(units, exponent)` such that `x` equals `units * 2^exponent`, or `None` if `x` is not finite.
#[inline(always)]
pub(super) fn term(x: Numeric) -> Option<(i64, i32)> {
    match x {
        Numeric::Int(x) => Some((x, 0)),
        Numeric::Float(x) => {
            let (mantissa, position) = wide::parts(x);
            let units = mantissa.cast_signed();
            x.is_finite().then_some((if x < 0.0 { units.wrapping_neg() } else { units }, position as i32 - 1074))
        }
    }
}

/// An exact sum with the value `units * 2^exponent`. Once that does not fit, `long` holds the sum, and `units` is 0.
#[derive(Clone, Debug, Default)]
pub(super) struct ExactSum {
    units: i128,
    exponent: i32,
    /// Flags for the infinities that were added.
    special: u8,
    long: Option<Box<LongSum>>,
}

impl ExactSum {
    /// Resets each field. Assigning the default would copy it from the stack, with loads that stall on its stores.
    #[inline(always)]
    pub(super) fn clear(&mut self) {
        (self.units, self.exponent, self.special, self.long) = (0, 0, 0, None);
    }

    #[inline(always)]
    pub(super) fn add(&mut self, x: Numeric) {
        match term(x) {
            Some((units, exponent)) => self.add_short(units.into(), exponent),
            None if x.float().is_nan() => self.special = NAN,
            None => self.special |= if x.float() > 0.0 { PLUS_INFINITY } else { MINUS_INFINITY },
        }
    }

    /// Adds `x` without rescaling or allocating. Returns false, leaving the sum unchanged, if that is not possible.
    #[inline(always)]
    pub(super) fn add_quickly(&mut self, x: Numeric) -> bool {
        if let Some(long) = &mut self.long {
            return term(x).is_some_and(|(units, exponent)| long.add_in_place(units.into(), exponent));
        }
        if let (Numeric::Int(int), 0) = (x, self.exponent) {
            return self.units.checked_add(int.into()).map(|sum| self.units = sum).is_some();
        }
        let Some((units, exponent)) = term(x) else { return false };
        if self.units == 0 && matches!(x, Numeric::Float(_)) {
            self.exponent = exponent.wrapping_sub(SPARE_BITS);
        }
        let shift = exponent.wrapping_sub(self.exponent).cast_unsigned();
        if shift > SHIFT_MAX {
            return units == 0;
        }
        let sum = self.units.checked_add(i128::from(units).wrapping_mul((1_i64 << shift).into()));
        self.units = sum.unwrap_or(self.units);
        sum.is_some()
    }

    /// Adds `units * 2^exponent`, where the magnitude of `units` is at most 2^64.
    #[inline(always)]
    fn add_short(&mut self, units: i128, exponent: i32) {
        let shift = exponent.wrapping_sub(self.exponent).cast_unsigned();
        if let Some(long) = &mut self.long {
            long.add(units, exponent);
        } else if shift <= SHIFT_MAX
            && let Some(sum) = self.units.checked_add(units << shift)
        {
            self.units = sum;
        } else {
            self.add_any(units, exponent);
        }
    }

    #[inline]
    pub(super) fn add_any(&mut self, units: i128, exponent: i32) {
        if units == 0 {
            return;
        }
        if let Some(long) = &mut self.long {
            return long.add(units, exponent);
        }
        if self.units != 0 {
            let least = exponent.min(self.exponent);
            let aligned = |units: i128, exponent: i32| {
                let shift = exponent.abs_diff(least);
                (shift < units.unsigned_abs().leading_zeros()).then(|| units << shift)
            };
            let both = aligned(units, exponent).zip(aligned(self.units, self.exponent));
            if let Some(sum) = both.and_then(|(a, b)| a.checked_add(b)) {
                (self.units, self.exponent) = (sum, least);
                return;
            }
            return self.make_long().add(units, exponent);
        }
        (self.units, self.exponent) = (units, exponent);
    }

    #[cold]
    fn make_long(&mut self) -> &mut LongSum {
        let long = self.long.get_or_insert_default();
        long.add(std::mem::take(&mut self.units), self.exponent);
        long
    }

    /// Returns the sum, or `None` if an infinity or NaN was added.
    pub(super) fn total(&self) -> Option<Dyadic> {
        let (units, exponent) =
            self.long.as_ref().map_or_else(|| (self.units.into(), self.exponent), |long| long.total());
        (self.special == 0).then_some(Dyadic { units, exponent })
    }

    /// Returns the sum as an `i128`, or `None` if it does not fit. Intended for sums to which only ints were added.
    pub(super) fn int(&self) -> Option<i128> {
        let shift = u32::try_from(self.exponent).ok().filter(|shift| *shift < 127 && self.long.is_none())?;
        Some(self.units << shift).filter(|int| int >> shift == self.units)
    }

    /// Returns the sum divided by a positive count, as the nearest float.
    pub(super) fn over(&self, count: u64) -> f64 {
        match self.special {
            0 if self.long.is_some() => self.total().and_then(|sum| sum.over(&count.into())).unwrap_or(f64::NAN),
            0 if self.units == 0 => 0.0,
            // The cast or the division rounds, but never both, and scaling within the normal floats is exact.
            0 if self.exponent.abs() < SCALED_EXPONENT_MAX
                && (self.units.unsigned_abs() | u128::from(count)) >> if count == 1 { 63 } else { 53 } == 0 =>
            {
                self.units as i64 as f64 / count as f64 * f64::from_bits(((self.exponent + 1023) as u64) << 52)
            }
            0 => {
                let shift = self.units.unsigned_abs().leading_zeros();
                let (above, below) = (self.units.unsigned_abs() << shift, u128::from(count));
                let quotient = if count == 1 { above } else { above / below };
                let limbs = [quotient as u64, (quotient >> 64) as u64];
                let magnitude = wide::nearest(&limbs, self.exponent - shift as i32, quotient * below != above);
                if self.units < 0 { -magnitude } else { magnitude }
            }
            PLUS_INFINITY => f64::INFINITY,
            MINUS_INFINITY => f64::NEG_INFINITY,
            _ => f64::NAN,
        }
    }

    #[inline(always)]
    pub(super) fn heap_bytes(&self) -> usize {
        self.long.as_ref().map_or(0, |long| long.memory_bytes())
    }

    #[inline(always)]
    pub(super) fn prefetch_heap(&self) {
        if let Some(long) = &self.long {
            prefetch(&**long);
        }
    }

    /// Serializes the sum as an odd integer in two's complement, followed by its binary exponent. A sum that is 0 or
    /// not finite is written as an empty integer, with the `special` flags in place of the exponent.
    #[inline]
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let exponent = if self.long.is_some()
            && let Some(Dyadic { units, exponent }) = self.total()
            && let Some(zeros) = units.trailing_zeros()
        {
            put_slice(out, &(units >> zeros).to_signed_bytes_le());
            exponent + zeros as i32
        } else if self.long.is_none() && self.special == 0 && self.units != 0 {
            let zeros = self.units.trailing_zeros();
            let units = self.units >> zeros;
            let len = (128 - (units ^ (units >> 127)).leading_zeros()) / 8 + 1;
            // Equivalent to `put_slice`, but a fixed-length copy compiles without a call to `memcpy`.
            out.push(len as u8);
            out.extend_from_slice(&units.to_le_bytes());
            out.truncate(out.len() - (16 - len as usize));
            self.exponent + zeros as i32
        } else {
            put_slice(out, &[]);
            self.special.into()
        };
        put_count(out, ((exponent << 1) ^ (exponent >> 31)).cast_unsigned().into());
    }

    #[inline]
    pub(super) fn absorb(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let units = take_slice(bytes).filter(|units| units.len() <= EXPONENT_MAX as usize / 4)?;
        let zigzag = take_count(bytes).filter(|zigzag| *zigzag <= u64::from(2 * EXPONENT_MAX))? as i32;
        let exponent = (zigzag >> 1) ^ -(zigzag & 1);
        match units.len() {
            0 => self.special |= u8::try_from(exponent).ok().filter(|special| *special <= NAN)?,
            1..=16 => self.add_any(signed_int(units), exponent),
            len => {
                // Only the most significant chunk has a sign.
                let (chunks, top) = units.split_at((len - 1) / 8 * 8);
                let long = self.make_long();
                long.add(signed_int(top), exponent + 8 * chunks.len() as i32);
                for (chunk, exponent) in chunks.as_chunks().0.iter().zip((exponent..).step_by(64)) {
                    long.add(u64::from_le_bytes(*chunk).into(), exponent);
                }
            }
        }
        Some(())
    }
}

/// Decodes 1 to 16 bytes in little-endian two's complement, with loads that may overlap.
#[inline(always)]
fn signed_int(bytes: &[u8]) -> i128 {
    let len = bytes.len();
    if len > 8
        && let Some((low, high)) = bytes.first_chunk().zip(bytes.last_chunk())
    {
        i128::from(i64::from_le_bytes(*high)) << (8 * (len - 8)) | i128::from(u64::from_le_bytes(*low))
    } else if let Some((low, high)) = bytes.first_chunk().zip(bytes.last_chunk()) {
        (i64::from(i32::from_le_bytes(*high)) << (8 * (len - 4)) | i64::from(u32::from_le_bytes(*low))).into()
    } else {
        let (top, middle) = (len - 1, (len - 1) / 2);
        (i32::from(bytes[top].cast_signed()) << (8 * top)
            | i32::from(bytes[middle]) << (8 * middle)
            | i32::from(bytes[0]))
        .into()
    }
}

/// A sum of products, whose low and high bits are added separately so that each part fits in 128 bits.
#[derive(Clone, Debug, Default)]
pub(super) struct ProductSum([ExactSum; 2]);

impl ProductSum {
    /// Adds the product of two results of [`term`].
    #[inline(always)]
    pub(super) fn add(&mut self, a: Option<(i64, i32)>, b: Option<(i64, i32)>) {
        let [low, high] = &mut self.0;
        let Some((a, b)) = a.zip(b) else {
            low.special = NAN;
            return;
        };
        let (units, exponent) = (i128::from(a.0).wrapping_mul(b.0.into()), a.1 + b.1);
        low.add_short(units & ((1 << SHIFT_MAX) - 1), exponent);
        high.add_short(units >> SHIFT_MAX, exponent + SHIFT_MAX as i32);
    }

    /// Adds many int products at once. `total` is their sum, and `negative` is how many of them are negative; each
    /// product's magnitude must be below 2^62. The serialized state is the same as if each product had been added with
    /// [`Self::add`].
    pub(super) fn add_total(&mut self, total: i64, negative: i64) {
        self.add_halves([i128::from(total) + (i128::from(negative) << SHIFT_MAX), (-negative).into()], 0);
    }

    /// Adds the sums of the low and of the high bits of products. The low bits are in units of `2^exponent`.
    pub(super) fn add_halves(&mut self, [low, high]: [i128; 2], exponent: i32) {
        self.0[0].add_any(low, exponent);
        self.0[1].add_any(high, exponent + SHIFT_MAX as i32);
    }

    /// Prepares an empty sum for the squares of floats near `x`, with spare low bits for smaller ones.
    #[inline(always)]
    pub(super) fn prepare_squares(&mut self, x: Numeric) {
        if let (Numeric::Float(_), Some((_, exponent)), [0, 0]) = (x, term(x), self.0.each_ref().map(|half| half.units))
        {
            self.0[0].exponent = 2 * exponent - SPARE_BITS;
            self.0[1].exponent = self.0[0].exponent + SHIFT_MAX as i32;
        }
    }

    /// Computes, without storing them, the `units` that the two partial sums would have after adding the square of `x`.
    /// [`Self::set`] stores the result. Returns `None` if a sum is long, or would have to change its exponent.
    #[inline(always)]
    pub(super) fn with_square(&self, x: Numeric) -> Option<[i128; 2]> {
        if self.0.iter().any(|half| half.long.is_some()) {
            return None;
        }
        // Except for `i64::MIN`, both halves of a square fit in 64 bits.
        let (units, exponent) = term(x).filter(|(units, _)| *units != i64::MIN)?;
        let square = i128::from(units).wrapping_mul(units.into());
        let plus = |half: &ExactSum, units: i128, exponent: i32| {
            let shift =
                Some(exponent.wrapping_sub(half.exponent).cast_unsigned()).filter(|shift| *shift <= SHIFT_MAX)?;
            half.units.checked_add((u128::from(units as u64) * u128::from(1_u64 << shift)).cast_signed())
        };
        let low = plus(&self.0[0], square & ((1 << SHIFT_MAX) - 1), 2 * exponent)?;
        Some([low, plus(&self.0[1], square >> SHIFT_MAX, 2 * exponent + SHIFT_MAX as i32)?])
    }

    #[inline(always)]
    pub(super) fn set(&mut self, units: [i128; 2]) {
        [self.0[0].units, self.0[1].units] = units;
    }

    #[inline(always)]
    pub(super) fn clear(&mut self) {
        self.0.iter_mut().for_each(ExactSum::clear);
    }

    /// Returns `n * self - a * b`, or `None` if that needs big integers or is not finite.
    pub(super) fn short_centred(&self, n: u64, a: &ExactSum, b: &ExactSum) -> Option<ShortDyadic> {
        let [low, high] = &self.0;
        if [low, high, a, b].iter().any(|own| own.special != 0 || own.long.is_some()) {
            return None;
        }
        let products = [
            (low.units, n.into(), low.exponent),
            (high.units, n.into(), high.exponent),
            (a.units, b.units.checked_neg()?, a.exponent + b.exponent),
        ];
        let products = products.into_iter().filter(|(a, b, _)| *a != 0 && *b != 0);
        let least = products.clone().map(|(.., exponent)| exponent).min().unwrap_or(0);
        let mut total = i256::ZERO;
        for (a, b, exponent) in products {
            // Three spare bits hold the sign and the carries.
            let spare = a.unsigned_abs().leading_zeros() + b.unsigned_abs().leading_zeros();
            let shift = Some(exponent.abs_diff(least)).filter(|shift| shift + 3 <= spare)?;
            total = total.wrapping_add(i256::from_i128(a).wrapping_mul(i256::from_i128(b)) << shift as u8);
        }
        Some(ShortDyadic { units: total, exponent: least })
    }

    pub(super) fn total(&self) -> Option<Dyadic> {
        Some(self.0[0].total()? + self.0[1].total()?)
    }

    #[inline(always)]
    pub(super) fn heap_bytes(&self) -> usize {
        self.0[0].heap_bytes() + self.0[1].heap_bytes()
    }

    #[inline(always)]
    pub(super) fn prefetch_heap(&self) {
        self.0.iter().for_each(ExactSum::prefetch_heap);
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|half| half.write(out));
    }

    pub(super) fn absorb(&mut self, bytes: &mut &[u8]) -> Option<()> {
        self.0.iter_mut().try_for_each(|half| half.absorb(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    proptest! {
        #[test]
        fn short_arithmetic_matches_big_integers(
            rows in vec(any::<[(i64, u8); 2]>(), 1..12),
            exponent in proptest::sample::select(vec![-1020, -590, -60, 0, 450, 900]),
            spread in 1..64_u8,
            count in any::<u64>(),
        ) {
            let (mut products, [mut a, mut b]) = (ProductSum::default(), <[ExactSum; 2]>::default());
            for row in &rows {
                let value = |(int, shift): (i64, u8)| (int >> (shift % spread)) as f64 * 2_f64.powi(exponent);
                let [x, y] = row.map(value).map(Numeric::Float);
                a.add(x);
                b.add(y);
                products.add(term(x), term(y));
            }
            let (n, count) = (rows.len() as u64, (count >> spread).max(1));
            let long = &Dyadic::from(n) * &products.total().unwrap() - &a.total().unwrap() * &b.total().unwrap();
            let Some(short) = products.short_centred(n, &a, &b) else {
                prop_assert!(spread > 4);
                return Ok(());
            };
            prop_assert_eq!((Dyadic::from(short) - long.clone()).units, BigInt::ZERO);
            if !long.is_negative() {
                prop_assert_eq!(short.over(count, wide::nearest), long.over(&count.into()));
                prop_assert_eq!(short.over(count, wide::root), long.root_over(&count.into()));
            }
        }
    }
}
