//! Wide integers: an accumulator for squares of floats, and the operations needed to round exact moments to a float.
//!
//! An unsigned integer is represented as a slice of any number of 64-bit limbs, least significant first.

/// The number of 64-bit limbs in a [`Wide`]. The square of the smallest float is 2^-2148, and a sum of 2^64 squares of
/// the largest float stays below 2^2112, so 4,260 bits and a sign bit are needed.
pub(super) const WIDE_LIMBS: usize = 67;
/// The binary exponent of the least significant bit of a [`Wide`].
pub(super) const WIDE_UNIT: i32 = -2148;
/// The exponent of the smallest float.
const FLOAT_UNIT: i32 = -1074;
const MANTISSA_BITS: i32 = 53;

/// Returns `(mantissa, position)` such that the float's magnitude is `mantissa * 2^(position - 1074)`.
#[inline]
pub(super) fn parts(x: f64) -> (u64, usize) {
    let bits = x.abs().to_bits();
    let (field, fraction) = ((bits >> 52) as usize, bits & ((1 << 52) - 1));
    if field == 0 { (fraction, 0) } else { (fraction | 1 << 52, field - 1) }
}

/// A two's complement integer in units of 2^-2148.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Wide([u64; WIDE_LIMBS]);

impl Default for Wide {
    fn default() -> Self {
        Self([0; WIDE_LIMBS])
    }
}

impl Wide {
    pub(super) fn add(&mut self, x: f64) {
        let (mantissa, position) = parts(x);
        self.add_at(position + FLOAT_UNIT.unsigned_abs() as usize, mantissa.into(), x < 0.0);
    }

    pub(super) fn add_square(&mut self, x: f64) {
        let (mantissa, position) = parts(x);
        self.add_at(2 * position, u128::from(mantissa) * u128::from(mantissa), false);
    }

    /// Adds `x * 2^position`.
    pub(super) fn add_integer(&mut self, x: u128, position: usize) {
        self.add_at(WIDE_UNIT.unsigned_abs() as usize + position, x, false);
    }

    /// Adds `part`, shifted left by `position` bits, or subtracts it if `negative` is set. Overflow is ignored, because
    /// only a damaged partial can cause it.
    fn add_at(&mut self, position: usize, part: u128, negative: bool) {
        let (limb, shift) = (position / 64, position % 64);
        let low = part << shift;
        let high = if shift == 0 { 0 } else { (part >> (128 - shift)) as u64 };
        let parts = [low as u64, (low >> 64) as u64, high];
        let mut carry = false;
        for (i, limb) in self.0.iter_mut().skip(limb).enumerate() {
            let part = parts.get(i).copied().unwrap_or(0);
            if i >= parts.len() && !carry {
                break;
            }
            let ((sum, a), b);
            if negative {
                (sum, a) = limb.overflowing_sub(part);
                (*limb, b) = sum.overflowing_sub(u64::from(carry));
            } else {
                (sum, a) = limb.overflowing_add(part);
                (*limb, b) = sum.overflowing_add(u64::from(carry));
            }
            carry = a | b;
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        let mut carry = false;
        for (mine, theirs) in self.0.iter_mut().zip(&other.0) {
            let (sum, a) = mine.overflowing_add(*theirs);
            let b;
            (*mine, b) = sum.overflowing_add(u64::from(carry));
            carry = a | b;
        }
    }

    /// Returns the accumulator's limbs, or an empty vector if its value is negative.
    pub(super) fn magnitude(&self) -> Vec<u64> {
        if self.0[WIDE_LIMBS - 1] >> 63 == 0 { self.0.to_vec() } else { Vec::new() }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|limb| limb.to_le_bytes()).collect()
    }

    /// Restores the accumulator. Returns `None` if the number of bytes is wrong.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (chunks, rest) = bytes.as_chunks::<8>();
        let limbs: Vec<u64> = chunks.iter().map(|chunk| u64::from_le_bytes(*chunk)).collect();
        if rest.is_empty() { Some(Self(limbs.try_into().ok()?)) } else { None }
    }
}

/// Returns the wide integer `limbs` multiplied by `factor`.
pub(super) fn times(limbs: &[u64], factor: u64) -> Vec<u64> {
    let mut carry = 0;
    let mut product: Vec<u64> = Vec::with_capacity(limbs.len() + 1);
    for limb in limbs {
        let part = u128::from(*limb) * u128::from(factor) + u128::from(carry);
        product.push(part as u64);
        carry = (part >> 64) as u64;
    }
    product.push(carry);
    product
}

/// Returns the square of the wide integer `limbs`.
pub(super) fn square(limbs: &[u64]) -> Vec<u64> {
    let mut product = vec![0_u64; 2 * limbs.len()];
    for (i, a) in limbs.iter().enumerate().filter(|(_, a)| **a != 0) {
        let mut carry = 0;
        for (slot, b) in product[i..].iter_mut().zip(limbs.iter().chain([&0])) {
            let part = u128::from(*a) * u128::from(*b) + u128::from(*slot) + u128::from(carry);
            *slot = part as u64;
            carry = (part >> 64) as u64;
        }
    }
    product
}

/// Returns `a - b`, or an empty vector if `b` is greater than `a`.
pub(super) fn minus(mut a: Vec<u64>, b: &[u64]) -> Vec<u64> {
    let longer = a.len().max(b.len());
    a.resize(longer, 0);
    let mut borrow = false;
    for (i, limb) in a.iter_mut().enumerate() {
        let (difference, first) = limb.overflowing_sub(b.get(i).copied().unwrap_or(0));
        let second;
        (*limb, second) = difference.overflowing_sub(u64::from(borrow));
        borrow = first | second;
    }
    if borrow { Vec::new() } else { a }
}

/// Divides in place by a nonzero `divisor`. Returns whether there was a remainder.
pub(super) fn divide(limbs: &mut [u64], divisor: u64) -> bool {
    let mut rest = 0;
    for limb in limbs.iter_mut().rev() {
        let part = (u128::from(rest) << 64) | u128::from(*limb);
        *limb = (part / u128::from(divisor)) as u64;
        rest = (part % u128::from(divisor)) as u64;
    }
    rest > 0
}

/// Returns the number of significant bits in the wide integer `limbs`.
fn bit_length(limbs: &[u64]) -> usize {
    limbs.iter().rposition(|limb| *limb != 0).map_or(0, |top| top * 64 + 64 - limbs[top].leading_zeros() as usize)
}

fn bit(limbs: &[u64], i: usize) -> u64 {
    limbs.get(i / 64).map_or(0, |limb| limb >> (i % 64) & 1)
}

/// Returns the 128 bits that start at bit `from`.
fn window(limbs: &[u64], from: usize) -> u128 {
    let limb = |i: usize| u128::from(limbs.get(from / 64 + i).copied().unwrap_or(0));
    let shift = from % 64;
    let low = limb(0) | limb(1) << 64;
    if shift == 0 { low } else { low >> shift | limb(2) << (128 - shift) }
}

/// Returns whether any of the lowest `n` bits is set.
fn any_below(limbs: &[u64], n: usize) -> bool {
    let whole = (n / 64).min(limbs.len());
    limbs[..whole].iter().any(|limb| *limb != 0)
        || limbs.get(n / 64).is_some_and(|limb| limb & ((1 << (n % 64)) - 1) != 0)
}

/// Returns `(limbs + rest) * 2^unit` as the nearest float, ties to even. Here `rest` is a discarded fraction below 1,
/// and `more` says whether it is nonzero.
///
/// `2^unit` must be smaller than the last bit of the result, so that `rest` only breaks ties. That holds if `2^unit` is
/// below 2^-1074, or lies at least 54 bits below the highest set bit.
pub(super) fn nearest(limbs: &[u64], unit: i32, more: bool) -> f64 {
    let bits = bit_length(limbs) as i32;
    let last = (bits + unit - MANTISSA_BITS).max(FLOAT_UNIT);
    let Ok(drop @ 1..) = usize::try_from(last - unit) else {
        // This branch is never reached if `unit` meets the precondition in this function's documentation.
        return f64::NAN;
    };
    let kept = window(limbs, drop) as u64;
    let half = bit(limbs, drop - 1) == 1;
    let up = half && (more || kept & 1 == 1 || any_below(limbs, drop - 1));
    // Rounding up needs no special handling: a carry out of the mantissa increments the exponent, and a carry out of
    // the exponent gives infinity.
    let field = (last - FLOAT_UNIT) as u64;
    if field > 2045 {
        return f64::INFINITY;
    }
    f64::from_bits((field << 52) + kept + u64::from(up))
}

/// Returns the square root of `(limbs + rest) * 2^unit` as the nearest float. Here `rest` is a discarded fraction below
/// 1, and `more` says whether it is nonzero.
///
/// `unit` must be even. Either `limbs` has at least 128 bits, or `2^unit` is at most 2^-2276, so that its square root
/// lies 64 bits below the smallest float.
pub(super) fn root(limbs: &[u64], unit: i32, more: bool) -> f64 {
    let drop = bit_length(limbs).saturating_sub(128).next_multiple_of(2);
    let top = window(limbs, drop);
    let root = top.isqrt();
    let more = more || root * root != top || any_below(limbs, drop);
    nearest(&[root as u64], (unit + drop as i32) / 2, more)
}

#[cfg(test)]
mod tests {
    use super::{Wide, divide, minus, nearest, root, square, times};
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    fn wide(x: u128) -> Vec<u64> {
        vec![x as u64, (x >> 64) as u64]
    }

    fn narrow(limbs: &[u64]) -> u128 {
        assert!(limbs.iter().skip(2).all(|limb| *limb == 0));
        u128::from(limbs[0]) | u128::from(*limbs.get(1).unwrap_or(&0)) << 64
    }

    proptest! {
        #[test]
        fn limb_arithmetic_matches_u128(a in any::<u128>(), b in any::<u64>(), c in any::<u128>(), shift in 0..64_u32) {
            let a = a >> 64 >> shift;
            prop_assert_eq!(narrow(&times(&wide(a), b)), a * u128::from(b));
            prop_assert_eq!(narrow(&square(&wide(a))), a * a);
            let (low, high) = (a.min(c), a.max(c));
            prop_assert_eq!(narrow(&minus(wide(high), &wide(low))), high - low);
            prop_assert!(low == high || minus(wide(low), &wide(high)).is_empty());
            let (divisor, mut quotient) = (u128::from(b.max(1)), wide(c));
            let rest = divide(&mut quotient, b.max(1));
            prop_assert_eq!((narrow(&quotient), rest), (c / divisor, c % divisor != 0));
        }

        #[test]
        fn float_round_trips_through_the_wide_accumulator(bits in any::<u64>(), other in any::<u64>()) {
            let (x, y) = (f64::from_bits(bits >> 1), f64::from_bits(other));
            if x.is_finite() && y.is_finite() {
                let mut sum = Wide::default();
                sum.add(y);
                sum.add(x);
                sum.add(-y);
                prop_assert_eq!(nearest(&sum.magnitude(), super::WIDE_UNIT, false).to_bits(), x.to_bits());
                let mut negative = Wide::default();
                negative.add(-x);
                sum.merge(&negative);
                prop_assert_eq!(&sum, &Wide::default());
                prop_assert!(negative.magnitude().is_empty() || x == 0.0);
            }
        }

        #[test]
        fn square_root_of_an_exact_square_is_the_original_float(bits in any::<u64>()) {
            let x = f64::from_bits(bits >> 1);
            if x.is_finite() {
                let mut sum = Wide::default();
                sum.add_square(x);
                let limbs = [vec![0, 0], sum.magnitude()].concat();
                prop_assert_eq!(root(&limbs, super::WIDE_UNIT - 128, false).to_bits(), x.to_bits());
            }
        }

        #[test]
        fn wide_integers_round_to_floats_like_a_native_cast(x in any::<u128>(), shift in 0..128_u32) {
            let x = x >> shift;
            let limbs = [vec![0; 34], wide(x)].concat();
            prop_assert_eq!(nearest(&limbs, -34 * 64, false), x as f64);
        }
    }

    #[test]
    fn remainder_affects_rounding_only_in_a_tie() {
        let middle = [0, 0, 1 << 63, (1 << 54) + 1];
        let even = nearest(&[0, 0, 1 << 63, 1 << 52], -3 * 64, false);
        assert_eq!(even, 4_503_599_627_370_496.0);
        assert_eq!(nearest(&[0, 0, 1 << 63, 1 << 52], -3 * 64, true), even.next_up());
        assert_eq!(nearest(&[0, 0, (1 << 63) - 1, 1 << 52], -3 * 64, true), even);
        assert_eq!(nearest(&middle, -3 * 64, false), (1_u64 << 54) as f64);
        assert_eq!(nearest(&[u64::MAX], -64 - 1074, true), f64::from_bits(1));
        assert_eq!(nearest(&[1 << 63], -64 - 1074, false), 0.0);
        assert_eq!(nearest(&[1 << 63], -64 - 1074, true), f64::from_bits(1));
        assert_eq!(nearest(&[u64::MAX, u64::MAX], 1023 - 127, true), f64::INFINITY);
        assert_eq!(nearest(&[u64::MAX << 11, u64::MAX], 1023 - 127, true), f64::INFINITY);
        assert_eq!(nearest(&[u64::MAX, u64::MAX << 11], 1023 - 127, true), f64::MAX);
    }
}
