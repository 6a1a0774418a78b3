//! Translates the int operations that have vector instructions only for small operands. A larger operand fails its
//! row, and the caller then evaluates the rows with general code.

use super::operations::{SIGN, Translator, VectorNode};
use super::vector::VectorOperation as V;
use crate::lanes::{CONVERSION_OFFSET, FLOAT_DIVISION_BITS};
use quipu_ir::{BinaryOperation as B, Operation, Register, UnaryOperation as U};
use quipu_kernel::math::TWO_63;

/// The maximum width in bits, including the sign, of an int that is converted and divided with float arithmetic.
const SMALL_BITS: u32 = FLOAT_DIVISION_BITS + 1;
/// An int product cannot overflow if its float estimate is below this bound, which allows for three rounding errors.
const PRODUCT_MAX: f64 = TWO_63 * (1.0 - 8.0 * f64::EPSILON);
const TWO_32: f64 = (1_u64 << 32) as f64;

impl Translator<'_> {
    /// Emits a fast path for small operands, and returns its node. Returns `None` if `operation` has no such path.
    pub(super) fn speculate(&mut self, operation: Operation, has_large_ints: bool) -> Option<usize> {
        Some(match operation {
            Operation::Unary(U::IntToFloat, a) => self.nearest_float(a),
            Operation::Unary(U::FloatToInt, a) => {
                let a = self.value(a);
                self.fail_unless_below(a, (1_u64 << SMALL_BITS) as f64);
                let whole = self.one(V::Trunc, a);
                self.small_to_int(whole)
            }
            Operation::Binary(B::CompareMixed(comparison), a, b) => {
                let (a, b) = (self.small_to_float(a), self.value(b));
                self.compare_floats(comparison, a, b)
            }
            Operation::Binary(B::MulInt, a, b) => self.product(a, b, has_large_ints),
            Operation::Binary(operation @ (B::DivInt | B::RemInt), a, b) => {
                let is_large = has_large_ints && self.bits(a) > SMALL_BITS;
                let is_quotient = operation == B::DivInt;
                if is_large { self.large_division(is_quotient, a, b) } else { self.small_division(is_quotient, a, b) }
            }
            _ => return None,
        })
    }

    /// Returns the number of bits, sign included, that hold every value of an int register.
    fn bits(&self, register: Register) -> u32 {
        let bits = |int: i64| 65 - (int ^ (int >> 63)).leading_zeros();
        self.ranges[register as usize].map_or(64, |(low, high)| bits(low).max(bits(high)))
    }

    /// Returns the value of an int register, and fails the rows in which it needs more than `bits` bits.
    pub(super) fn bounded(&mut self, register: Register, bits: u32) -> usize {
        let value = self.value(register);
        if self.bits(register) > bits {
            let unsigned = self.with_constant(V::AddInt, value, 1 << (bits - 1));
            self.fail_if_wider(unsigned, bits);
            self.ranges[register as usize] = Some((i64::MIN >> (64 - bits), i64::MAX >> (64 - bits)));
        }
        value
    }

    /// Returns the value of an int register, if it is the same in all rows.
    fn known(&self, register: Register) -> Option<i64> {
        self.ranges[register as usize].and_then(|(low, high)| (low == high).then_some(low))
    }

    fn fail_unless_below(&mut self, float: usize, magnitude: f64) {
        let is_below = self.compare_magnitude(V::LessFloat, float, magnitude);
        let is_beyond = self.not(is_below);
        self.push(VectorNode::Fail(is_beyond));
    }

    fn product(&mut self, a: Register, b: Register, has_large_ints: bool) -> usize {
        let (short, long) = if self.bits(a) <= self.bits(b) { (a, b) } else { (b, a) };
        let (a, b) = (self.value(short), self.value(long));
        if self.is_checked && has_large_ints {
            let (x, y) = (self.nearest_float(short), self.nearest_float(long));
            let estimate = self.two(V::MulFloat, x, y);
            self.fail_unless_below(estimate, PRODUCT_MAX);
        } else if self.is_checked {
            // The factors may have 64 bits in total, so a narrow one, such as a constant, lets the other be wider.
            let bits = self.bits(short).min(32);
            self.bounded(short, bits);
            self.bounded(long, 64 - bits);
        }
        if self.bits(long) <= 32 { self.two(V::MulSignedHalves, a, b) } else { self.wrapping_product(a, b) }
    }

    fn divisor(&mut self, register: Register) -> usize {
        // Reserve one bit, because the residual in `large_division` may slightly exceed the divisor.
        self.bounded(register, SMALL_BITS - 1);
        let divisor = self.nearest_float(register);
        if self.is_checked {
            let is_zero = self.with_constant(V::EqualFloat, divisor, 0);
            self.push(VectorNode::Fail(is_zero));
        }
        divisor
    }

    fn small_division(&mut self, is_quotient: bool, a: Register, b: Register) -> usize {
        let (dividend, divisor) = (self.small_to_float(a), self.divisor(b));
        let quotient = self.two(V::DivFloat, dividend, divisor);
        let quotient = self.one(V::Trunc, quotient);
        if is_quotient { self.small_to_int(quotient) } else { self.remainder(dividend, divisor, quotient) }
    }

    /// Divides a 64-bit dividend by estimating the quotient with floats, and then correcting it. The estimate's
    /// residual is at most the divisor plus 2^12 in magnitude, which is small enough to divide exactly as a float.
    fn large_division(&mut self, is_quotient: bool, a: Register, b: Register) -> usize {
        let (dividend, divisor) = (self.nearest_float(a), self.divisor(b));
        let quotient = self.two(V::DivFloat, dividend, divisor);
        if self.is_checked {
            self.fail_unless_below(quotient, TWO_63);
        }
        let (estimate, a, b) = (self.nearest_int(quotient), self.value(a), self.value(b));
        let multiple = self.wrapping_product(estimate, b);
        let rest = self.two(V::SubInt, a, multiple);
        let rest = self.exact_float(rest);
        // Int division rounds toward zero, so round the correction down if the quotient is positive, and otherwise up.
        let sign = self.with_constant(V::And, quotient, SIGN);
        let correction = self.two(V::DivFloat, rest, divisor);
        let correction = self.two(V::Xor, correction, sign);
        let correction = self.one(V::Floor, correction);
        let correction = self.two(V::Xor, correction, sign);
        if !is_quotient {
            return self.remainder(rest, divisor, correction);
        }
        let correction = self.small_to_int(correction);
        self.two(V::AddInt, estimate, correction)
    }

    /// Returns `dividend - quotient * divisor` as an int. The arguments must be floats with small integer values.
    fn remainder(&mut self, dividend: usize, divisor: usize, quotient: usize) -> usize {
        let multiple = self.two(V::MulFloat, quotient, divisor);
        let rest = self.two(V::SubFloat, dividend, multiple);
        self.small_to_int(rest)
    }

    fn small_to_float(&mut self, register: Register) -> usize {
        self.bounded(register, SMALL_BITS);
        self.nearest_float(register)
    }

    fn nearest_float(&mut self, register: Register) -> usize {
        let int = self.value(register);
        match self.known(register) {
            Some(known) => self.constant((known as f64).to_bits()),
            None if self.bits(register) <= SMALL_BITS => self.exact_float(int),
            None => self.int_to_float(int),
        }
    }

    fn exact_float(&mut self, small: usize) -> usize {
        let shifted = self.with_constant(V::AddInt, small, CONVERSION_OFFSET.to_bits());
        self.with_constant(V::SubFloat, shifted, CONVERSION_OFFSET.to_bits())
    }

    /// Rounds a float of up to 2^63 in magnitude to an int, modulo 2^64.
    fn nearest_int(&mut self, float: usize) -> usize {
        // Adding `offset` rounds the float to a multiple of 2^32, and leaves its upper half in the low mantissa bits.
        let offset = (CONVERSION_OFFSET * TWO_32).to_bits();
        let shifted = self.with_constant(V::AddFloat, float, offset);
        let high = self.with_constant(V::SubFloat, shifted, offset);
        let low = self.two(V::SubFloat, float, high);
        let (high, low) = (self.with_constant(V::ShiftLeft, shifted, 32), self.small_to_int(low));
        self.two(V::AddInt, high, low)
    }

    fn small_to_int(&mut self, whole: usize) -> usize {
        let shifted = self.with_constant(V::AddFloat, whole, CONVERSION_OFFSET.to_bits());
        self.with_constant(V::SubInt, shifted, CONVERSION_OFFSET.to_bits())
    }
}
