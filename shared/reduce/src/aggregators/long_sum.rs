//! An exact sum of any range, in carry-save form: an addition changes three digits, and propagates no carry.

use num_bigint::BigInt;

const DIGIT_BITS: i32 = 64;
/// The number of digits that a shifted 128-bit addend spans.
const ADDEND_DIGITS: usize = 3;

/// The sum of `digits[i] * 2^(DIGIT_BITS * (first + i))`. An addition changes a digit by less than 2^65, so 2^62
/// additions cannot overflow it.
#[derive(Clone, Debug, Default)]
pub(super) struct LongSum {
    first: i32,
    digits: Box<[i128]>,
}

impl LongSum {
    /// Adds `units * 2^exponent`.
    #[inline(always)]
    pub(super) fn add(&mut self, units: i128, exponent: i32) {
        if !self.add_in_place(units, exponent) && units != 0 {
            self.add_beyond(units, exponent);
        }
    }

    /// Adds `units * 2^exponent`. Returns false, leaving the sum unchanged, if that needs more digits.
    #[inline(always)]
    pub(super) fn add_in_place(&mut self, units: i128, exponent: i32) -> bool {
        let index = exponent.div_euclid(DIGIT_BITS).wrapping_sub(self.first).cast_unsigned() as usize;
        let Some(digits) = self.digits.get_mut(index..).and_then(<[_]>::first_chunk_mut::<ADDEND_DIGITS>) else {
            return false;
        };
        let shift = exponent.rem_euclid(DIGIT_BITS);
        let (low, high) = (u128::from(units as u64) << shift, units >> DIGIT_BITS << shift);
        let middle = i128::from((low >> DIGIT_BITS) as u64) + i128::from(high as u64);
        for (digit, part) in digits.iter_mut().zip([(low as u64).into(), middle, high >> DIGIT_BITS]) {
            *digit = digit.wrapping_add(part);
        }
        true
    }

    #[cold]
    fn add_beyond(&mut self, units: i128, exponent: i32) {
        let own = exponent.div_euclid(DIGIT_BITS);
        if self.digits.is_empty() {
            self.first = own;
        }
        let first = self.first.min(own);
        let (old_start, own_start) = (self.first.abs_diff(first) as usize, own.abs_diff(first) as usize);
        let mut digits = vec![0; (old_start + self.digits.len()).max(own_start + ADDEND_DIGITS)];
        digits[old_start..][..self.digits.len()].copy_from_slice(&self.digits);
        *self = Self { first, digits: digits.into() };
        self.add_in_place(units, exponent);
    }

    /// Returns `(units, exponent)` such that the sum equals `units * 2^exponent`.
    pub(super) fn total(&self) -> (BigInt, i32) {
        let (mut bytes, mut carry) = (Vec::with_capacity((self.digits.len() + 1) * size_of::<u64>()), 0);
        for digit in self.digits.iter().chain([&0]) {
            carry += digit;
            bytes.extend_from_slice(&(carry as u64).to_le_bytes());
            carry >>= DIGIT_BITS;
        }
        (BigInt::from_signed_bytes_le(&bytes), self.first * DIGIT_BITS)
    }

    #[inline(always)]
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.digits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::{Just, any, prop_assert_eq, prop_oneof, proptest};

    proptest! {
        #[test]
        fn total_matches_big_integers(
            addends in vec((prop_oneof![any::<i128>(), -2..2_i128, Just(i128::MIN), Just(i128::MAX)], -300..300), 0..40),
        ) {
            let (mut sum, mut expected) = (LongSum::default(), BigInt::ZERO);
            for (units, exponent) in addends {
                sum.add(units, exponent);
                expected += BigInt::from(units) << (exponent + 1000);
            }
            let (units, exponent) = sum.total();
            prop_assert_eq!(units << (exponent + 1000), expected);
        }
    }
}
