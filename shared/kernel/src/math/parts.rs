//! Building blocks of the kernels: branch-free selection, and sums and products with their rounding errors.
//!
//! Products are never fused with sums (no `mul_add`): not every machine has that instruction, and it changes the
//! results.

/// 1.5 * 2^52. Adding it to a float below 2^51 rounds that to an integer, which ends up in the lowest bits.
const SHIFTER: f64 = 6_755_399_441_055_744.0;
/// A bit mask that keeps the upper 26 bits of a float's significand. The product of two masked floats is exact.
const UPPER_HALF: u64 = !0x7ff_ffff;
const FRACTION_BITS: u32 = 52;
const EXPONENT_BIAS: u64 = 1023;

/// Returns `a` if `condition` holds, and `b` otherwise. Both are already computed, so this needs no branch.
#[inline(always)]
pub(super) fn select(condition: bool, a: f64, b: f64) -> f64 {
    if condition { a } else { b }
}

/// Maps every NaN to one bit pattern.
#[inline(always)]
pub(super) fn canonicalize_nan(x: f64) -> f64 {
    select(x.is_nan(), f64::NAN, x)
}

/// Evaluates a polynomial whose coefficients start at the lowest power. Even and odd powers are summed separately,
/// which halves the dependency chain.
#[inline(always)]
pub(super) fn polynomial<const N: usize>(x: f64, coefficients: &[f64; N]) -> f64 {
    let square = x * x;
    let mut sums = [0.0; 2];
    for (at, coefficient) in coefficients.iter().enumerate().rev() {
        let sum = &mut sums[at & 1];
        *sum = if at + 2 >= N { *coefficient } else { *sum * square + coefficient };
    }
    sums[0] + sums[1] * x
}

/// Like [`polynomial`], but by Horner's rule, which rounds differently.
#[inline(always)]
pub(super) fn horner<const N: usize>(x: f64, coefficients: &[f64; N]) -> f64 {
    let mut sum = coefficients[N - 1];
    for at in 2..N + 1 {
        sum = sum * x + coefficients[N - at];
    }
    sum
}

/// Rounds a float below 2^51 to the nearest integer. Returns the integer twice: as a float, and modulo 2^51 in the
/// lowest bits of a `u64`.
#[inline(always)]
pub(super) fn nearest(x: f64) -> (f64, u64) {
    let shifted = x + SHIFTER;
    (shifted - SHIFTER, shifted.to_bits().wrapping_sub(SHIFTER.to_bits()))
}

/// Flips the sign of `x` if the lowest bit of `odd` is set.
#[inline(always)]
pub(super) fn flip_sign(x: f64, odd: u64) -> f64 {
    f64::from_bits(x.to_bits() ^ (odd << 63))
}

/// Returns 1 if the sign bit is set, and 0 otherwise.
#[inline(always)]
pub(super) fn sign_bit(x: f64) -> u64 {
    x.to_bits() >> 63
}

/// Returns x * 2^k, for |k| up to 2044. It multiplies by two factors of about 2^(k/2), so that results near overflow or
/// underflow are correct.
#[inline(always)]
pub(super) fn scale(x: f64, k: u64) -> f64 {
    // Halve k with an unsigned shift, after adding a bias that makes k positive. Not every processor has a signed
    // 64-bit shift.
    let half = (k.wrapping_add(4096) >> 1).wrapping_sub(2048);
    x * power_of_two(half) * power_of_two(k.wrapping_sub(half))
}

/// Returns 2^k, for -1022 <= k <= 1023.
#[inline(always)]
pub(super) fn power_of_two(k: u64) -> f64 {
    f64::from_bits(k.wrapping_add(EXPONENT_BIAS) << FRACTION_BITS)
}

/// Splits `x` exactly into the upper half of its significand and the rest.
#[inline(always)]
pub(super) fn halves(x: f64) -> (f64, f64) {
    let upper = f64::from_bits(x.to_bits() & UPPER_HALF);
    (upper, x - upper)
}

/// A number that is represented as the unevaluated sum of two floats. The low part is at most about the rounding error
/// of the high part.
#[derive(Clone, Copy)]
pub(super) struct Pair {
    pub(super) hi: f64,
    pub(super) lo: f64,
}

impl Pair {
    /// Returns the exact sum, provided that |a| >= |b| or a is 0 (Dekker).
    #[inline(always)]
    pub(super) fn sum_ordered(a: f64, b: f64) -> Self {
        let hi = a + b;
        Self { hi, lo: (a - hi) + b }
    }

    /// Returns the exact sum (Knuth).
    #[inline(always)]
    pub(super) fn sum(a: f64, b: f64) -> Self {
        let hi = a + b;
        let from_b = hi - a;
        Self { hi, lo: (a - (hi - from_b)) + (b - from_b) }
    }

    /// Returns the product with a relative error of about 2^-105 (Dekker, splitting by mask).
    #[inline(always)]
    pub(super) fn product(a: f64, b: f64) -> Self {
        let hi = a * b;
        let ((a_hi, a_lo), (b_hi, b_lo)) = (halves(a), halves(b));
        Self { hi, lo: ((a_hi * b_hi - hi) + a_hi * b_lo + a_lo * b_hi) + a_lo * b_lo }
    }

    /// Adds `small` to the low part.
    #[inline(always)]
    pub(super) fn plus(self, small: f64) -> Self {
        Self { hi: self.hi, lo: self.lo + small }
    }

    /// Returns the quotient with a relative error of about 2^-75.
    #[inline(always)]
    pub(super) fn quotient(self, by: Self) -> Self {
        let inverse = 1.0 / by.hi;
        let hi = self.hi * inverse;
        let ((q_hi, q_lo), (d_hi, d_lo)) = (halves(hi), halves(by.hi));
        let rest = (((self.hi - q_hi * d_hi) - q_hi * d_lo) - q_lo * d_hi) - q_lo * d_lo;
        Self { hi, lo: (rest + (self.lo - hi * by.lo)) * inverse }
    }

    #[inline(always)]
    pub(super) fn parts(self) -> [f64; 2] {
        [self.hi, self.lo]
    }

    /// Rounds the pair to one float.
    #[inline(always)]
    pub(super) fn rounded(self) -> f64 {
        self.hi + self.lo
    }
}
