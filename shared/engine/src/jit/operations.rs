//! Translates a segment to operations on one vector of rows, bit-identical to `apply_unary` and `apply_binary`.
//!
//! A boolean is a mask in a register, and 0 or 1 in memory.

use super::plan::{CodePlan, Segment, constant};
use super::vector::{VectorAddress, VectorOperation as V};
use super::{Checks, CodeOptions, ElementFormat, ElementKind};
use quipu_ir::{BinaryOperation, Comparison, Operation, Register, RegisterType, TypedFormula, UnaryOperation};
use quipu_kernel::math::{Function2, canonical};

/// The greatest float below one half. Adding it before truncation rounds halves away from 0, without rounding up any
/// smaller fraction.
const BELOW_HALF: f64 = 0.499_999_999_999_999_94;
pub(super) const SIGN: u64 = 1 << 63;
/// The number of earlier nodes that speculative code searches for a duplicate, so that `/` and `%` share a division.
const SHARED_NODES: usize = 128;

/// One step for one vector of rows. Operands are the indexes of earlier nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum VectorNode {
    /// Reads the column at this position of the argument table.
    Column(usize, Option<ElementFormat>),
    /// Reads a value that is the same in all rows.
    Uniform(VectorAddress),
    Apply(V, [usize; 3]),
    /// Writes a value to the column at this position of the argument table.
    Store {
        position: usize,
        format: Option<ElementFormat>,
        value: usize,
    },
    /// Adds a node's float value to the running sum of each lane.
    Sum(usize),
    /// Fails each row in which the node's value has its sign bit set.
    Fail(usize),
}

/// Returns the nodes of `segment`, and appends the constants that they read to `constants`.
pub(super) fn translate(
    formula: &TypedFormula,
    (plan, segment): (&CodePlan, &Segment),
    options: &CodeOptions,
    constants: &mut Vec<u64>,
) -> Vec<VectorNode> {
    let values = vec![None; formula.instructions().len()];
    let ranges = match options.checks {
        Checks::Speculative => {
            crate::ranges::infer(formula, &Vec::from_iter(options.formats.iter().map(|own| own.bounds())))
        }
        Checks::Checked | Checks::Proven => vec![None; values.len()],
    };
    let mut translator =
        Translator { formula, plan, options, constants, values, ranges, is_checked: false, nodes: Vec::new() };
    if segment.results.contains(&0) {
        translator.check_unsigned_inputs();
    }
    for &register in &segment.computed {
        let value = translator.compute(register);
        translator.values[register as usize] = Some(value);
        if let Some(position) = translator.slot_position(register) {
            translator.store(position, value, formula.type_of(register));
        }
    }
    for &index in &segment.results {
        translator.result(index);
    }
    translator.nodes
}

pub(super) struct Translator<'a> {
    formula: &'a TypedFormula,
    plan: &'a CodePlan,
    options: &'a CodeOptions,
    constants: &'a mut Vec<u64>,
    /// The node of each register that has been computed or loaded.
    values: Vec<Option<usize>>,
    /// The least and greatest value of each int register, in the rows that have not failed so far.
    pub ranges: Vec<Option<(i64, i64)>>,
    /// Whether the current operation needs a check for failures.
    pub is_checked: bool,
    nodes: Vec<VectorNode>,
}

impl Translator<'_> {
    #[inline(never)]
    pub(super) fn push(&mut self, node: VectorNode) -> usize {
        if self.options.checks == Checks::Speculative
            && let Some(equal) = (0..self.nodes.len()).rev().take(SHARED_NODES).find(|own| self.nodes[*own] == node)
        {
            return equal;
        }
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    pub(super) fn one(&mut self, operation: V, a: usize) -> usize {
        self.push(VectorNode::Apply(operation, [a; 3]))
    }

    pub(super) fn two(&mut self, operation: V, a: usize, b: usize) -> usize {
        self.push(VectorNode::Apply(operation, [a, b, b]))
    }

    pub(super) fn with_constant(&mut self, operation: V, a: usize, bits: u64) -> usize {
        let b = self.constant(bits);
        self.two(operation, a, b)
    }

    fn blend(&mut self, mask: usize, yes: usize, no: usize) -> usize {
        self.push(VectorNode::Apply(V::Blend, [mask, yes, no]))
    }

    pub(super) fn not(&mut self, a: usize) -> usize {
        self.with_constant(V::Xor, a, u64::MAX)
    }

    fn negate(&mut self, a: usize) -> usize {
        let zero = self.constant(0);
        self.two(V::SubInt, zero, a)
    }

    #[inline(never)]
    pub(super) fn constant(&mut self, bits: u64) -> usize {
        let index = self.constants.iter().position(|known| *known == bits).unwrap_or_else(|| {
            self.constants.push(bits);
            self.constants.len() - 1
        });
        self.push(VectorNode::Uniform(VectorAddress::Constant(index)))
    }

    /// Fails the rows in which both values are negative.
    fn fail_if_negative(&mut self, a: usize, b: usize) {
        let both = self.two(V::And, a, b);
        self.push(VectorNode::Fail(both));
    }

    /// Fails the rows in which an unsigned value needs more than `bits` bits. `bits` must be in `1..=63`.
    pub(super) fn fail_if_wider(&mut self, unsigned: usize, bits: u32) {
        let excess = self.with_constant(V::ShiftRight, unsigned, bits.into());
        let negated = self.negate(excess);
        self.push(VectorNode::Fail(negated));
    }

    /// Fails the rows in which an unsigned input exceeds `i64::MAX`.
    fn check_unsigned_inputs(&mut self) {
        for (register, instruction) in (0..).zip(self.formula.instructions()) {
            if let Operation::Input(index) = instruction.operation
                && let Some(ElementFormat { kind: ElementKind::Unsigned, bytes: 8, .. }) = self.format(index as usize)
            {
                let value = self.value(register);
                self.push(VectorNode::Fail(value));
            }
        }
    }

    fn format(&self, position: usize) -> Option<ElementFormat> {
        self.options.formats.get(position).copied()
    }

    /// Returns the index of a register's slot in the argument table, where slots follow the inputs and results.
    fn slot_position(&self, register: Register) -> Option<usize> {
        Some(self.formula.inputs().len() + self.formula.results().len() + self.plan.slot_of[register as usize]?)
    }

    /// Returns the node that holds a register's value. Emits a load if this segment does not have the value yet.
    pub(super) fn value(&mut self, register: Register) -> usize {
        if let Some(value) = self.values[register as usize] {
            return value;
        }
        let is_boolean = self.formula.type_of(register) == RegisterType::Boolean;
        let node = match self.formula.instructions()[register as usize].operation {
            Operation::Constant(bits) => return self.constant(if is_boolean { bits.wrapping_neg() } else { bits }),
            Operation::Input(index) if self.options.is_uniform(index as usize) => {
                VectorNode::Uniform(VectorAddress::Argument(index as usize))
            }
            Operation::Input(index) => VectorNode::Column(index as usize, self.format(index as usize)),
            _ => VectorNode::Column(self.slot_position(register).expect("a value of an earlier step has a slot"), None),
        };
        let loaded = self.push(node);
        let value = match node {
            _ if !is_boolean => loaded,
            VectorNode::Column(_, Some(_)) => {
                let zero = self.constant(0);
                self.two(V::LessInt, zero, loaded)
            }
            _ => self.negate(loaded),
        };
        *self.values[register as usize].insert(value)
    }

    fn store(&mut self, position: usize, value: usize, ty: RegisterType) {
        let format = self.format(position);
        let value = if ty == RegisterType::Boolean && format.is_none() {
            self.with_constant(V::ShiftRight, value, 63)
        } else {
            value
        };
        self.push(VectorNode::Store { position, format, value });
    }

    fn result(&mut self, index: usize) {
        let register = self.formula.results()[index];
        let (mut value, ty) = (self.value(register), self.formula.type_of(register));
        if self.options.sums {
            self.push(VectorNode::Sum(value));
            return;
        }
        if ty == RegisterType::Float {
            let (is_number, nan) = (self.one(V::EqualFloat, value), self.constant(canonical(f64::NAN).to_bits()));
            value = self.blend(is_number, value, nan);
        }
        let position = self.formula.inputs().len() + index;
        if let Some(ElementFormat { kind: ElementKind::Signed, bytes, .. }) = self.format(position) {
            value = self.bounded(register, 8 * bytes as u32);
        }
        self.store(position, value, ty);
    }

    fn compute(&mut self, register: Register) -> usize {
        let operation = self.formula.instructions()[register as usize].operation;
        self.is_checked = self.options.checks != Checks::Proven && self.ranges[register as usize].is_none();
        if self.options.checks == Checks::Speculative
            && let Some(value) = self.speculate(operation, self.options.has_large_ints)
        {
            return value;
        }
        let (operands, count) = operation.operands();
        let [a, b, c] = [0, 1, 2].map(|index| if index < count { self.value(operands[index]) } else { 0 });
        match operation {
            Operation::Input(_) | Operation::Constant(_) => self.value(register),
            Operation::Unary(operation, _) => self.unary(operation, a),
            Operation::Binary(operation, _, right) => self.binary(operation, a, b, constant(self.formula, right)),
            Operation::Select(..) => self.blend(a, b, c),
        }
    }

    fn unary(&mut self, operation: UnaryOperation, a: usize) -> usize {
        use UnaryOperation as U;
        match operation {
            U::NegateInt | U::AbsInt => {
                let negated = self.negate(a);
                if self.is_checked {
                    // Only `i64::MIN` is negative both before and after negation.
                    self.fail_if_negative(a, negated);
                }
                if operation == U::AbsInt { self.binary(BinaryOperation::MaxInt, a, negated, None) } else { negated }
            }
            U::Not | U::BitNot => self.not(a),
            U::IntToFloat => self.int_to_float(a),
            U::NegateFloat => self.with_constant(V::Xor, a, SIGN),
            U::AbsFloat => self.with_constant(V::And, a, !SIGN),
            U::Floor => self.one(V::Floor, a),
            U::Ceil => self.one(V::Ceil, a),
            U::Trunc => self.one(V::Trunc, a),
            U::Sqrt => self.one(V::Sqrt, a),
            U::Round => {
                let sign = self.with_constant(V::And, a, SIGN);
                let half = self.with_constant(V::Or, sign, BELOW_HALF.to_bits());
                let sum = self.two(V::AddFloat, a, half);
                self.one(V::Trunc, sum)
            }
            U::IsNan => self.binary(BinaryOperation::CompareFloat(Comparison::NotEqual), a, a, None),
            U::IsFinite => self.compare_magnitude(V::LessFloat, a, f64::INFINITY),
            U::IsInfinite => self.compare_magnitude(V::EqualFloat, a, f64::INFINITY),
            U::IsNormal => {
                let finite = self.compare_magnitude(V::LessFloat, a, f64::INFINITY);
                let tiny = self.compare_magnitude(V::LessFloat, a, f64::MIN_POSITIVE);
                self.two(V::Xor, finite, tiny)
            }
            other => unreachable!("{other:?} is a kernel"),
        }
    }

    pub(super) fn compare_magnitude(&mut self, comparison: V, a: usize, bound: f64) -> usize {
        let magnitude = self.with_constant(V::And, a, !SIGN);
        self.with_constant(comparison, magnitude, bound.to_bits())
    }

    /// Converts ints without a conversion instruction, which AVX2 lacks. Each half of the int becomes the mantissa of a
    /// float. Removing the offsets of these floats is exact, so only the last addition rounds.
    pub(super) fn int_to_float(&mut self, a: usize) -> usize {
        /// The bits of the floats 2^52 and 2^84 + 2^63. The term 2^63 biases the signed upper half to be unsigned.
        const OFFSETS: [u64; 2] = [0x4330_0000_0000_0000, 0x4530_0000_8000_0000];
        let low = self.with_constant(V::And, a, u32::MAX.into());
        let low = self.with_constant(V::Or, low, OFFSETS[0]);
        let high = self.with_constant(V::ShiftRight, a, 32);
        let high = self.with_constant(V::Xor, high, OFFSETS[1]);
        let offsets = f64::from_bits(OFFSETS[0]) + f64::from_bits(OFFSETS[1]);
        let high = self.with_constant(V::SubFloat, high, offsets.to_bits());
        self.two(V::AddFloat, high, low)
    }

    /// Emits a binary operation. `known` is the value of `b` if `b` is a constant.
    fn binary(&mut self, operation: BinaryOperation, a: usize, b: usize, known: Option<u64>) -> usize {
        use BinaryOperation as B;
        match (operation, known) {
            (B::AddInt | B::SubInt, _) => self.add_ints(operation == B::AddInt, a, b),
            (B::MulInt, _) => self.wrapping_product(a, b),
            (B::AddFloat, _) => self.two(V::AddFloat, a, b),
            (B::SubFloat, _) => self.two(V::SubFloat, a, b),
            (B::MulFloat, _) => self.two(V::MulFloat, a, b),
            // Divide by a power of two by multiplying with its reciprocal, which is exact.
            (B::DivFloat, Some(bits)) if f64::from_bits(bits).is_normal() && bits.trailing_zeros() >= 52 => {
                self.with_constant(V::MulFloat, a, f64::from_bits(bits).recip().to_bits())
            }
            (B::DivFloat, _) => self.two(V::DivFloat, a, b),
            (B::Math(Function2::Pow), Some(exponent)) => self.power(a, f64::from_bits(exponent)),
            (B::Math(Function2::RoundEven), Some(0)) => self.one(V::RoundEven, a),
            (B::CompareInt(comparison), _) => self.compare_ints(comparison, a, b),
            (B::CompareFloat(comparison), _) => self.compare_floats(comparison, a, b),
            (B::EqualBoolean, _) => self.two(V::EqualInt, a, b),
            (B::NotEqualBoolean | B::BitXor, _) => self.two(V::Xor, a, b),
            (B::And | B::BitAnd, _) => self.two(V::And, a, b),
            (B::Or | B::BitOr, _) => self.two(V::Or, a, b),
            (B::MinInt | B::MaxInt, _) => {
                let is_less = self.two(V::LessInt, a, b);
                if operation == B::MinInt { self.blend(is_less, a, b) } else { self.blend(is_less, b, a) }
            }
            (B::MinFloat | B::MaxFloat, _) => self.extreme_float(operation == B::MinFloat, a, b),
            (B::ShiftLeft | B::ShiftRight, _) => {
                self.shift(operation == B::ShiftLeft, a, b, known.filter(|by| *by < 64))
            }
            (other, _) => unreachable!("{other:?} is a kernel"),
        }
    }

    /// Emits a shift. `known` is the shift count if `by` is a constant below 64.
    fn shift(&mut self, is_left: bool, a: usize, by: usize, known: Option<u64>) -> usize {
        if self.is_checked && known.is_none() {
            self.fail_if_wider(by, u64::BITS.ilog2());
        }
        if is_left {
            return self.two(V::ShiftLeft, a, by);
        }
        // AVX2 has no arithmetic shift of 64 bits, so the sign is extended afterwards.
        let sign = self.constant(SIGN >> known.unwrap_or(0));
        let sign = if known.is_some() { sign } else { self.two(V::ShiftRight, sign, by) };
        let shifted = self.two(V::ShiftRight, a, by);
        let flipped = self.two(V::Xor, shifted, sign);
        self.two(V::SubInt, flipped, sign)
    }

    fn add_ints(&mut self, is_sum: bool, a: usize, b: usize) -> usize {
        let value = self.two(if is_sum { V::AddInt } else { V::SubInt }, a, b);
        if self.is_checked {
            // A sum has overflowed if its sign differs from the signs of both operands. A difference has overflowed if
            // the operands have different signs and the result's sign differs from that of `a`.
            let changed = self.two(V::Xor, a, value);
            let other = self.two(V::Xor, b, if is_sum { value } else { a });
            self.fail_if_negative(changed, other);
        }
        value
    }

    pub(super) fn wrapping_product(&mut self, a: usize, b: usize) -> usize {
        let [first, second] = [(a, b), (b, a)].map(|(one, other)| {
            let high = self.with_constant(V::ShiftRight, one, 32);
            self.two(V::MulHalves, high, other)
        });
        let middle = self.two(V::AddInt, first, second);
        let (high, low) = (self.with_constant(V::ShiftLeft, middle, 32), self.two(V::MulHalves, a, b));
        self.two(V::AddInt, high, low)
    }

    /// Raises `a` to `exponent`, which must be one of [`super::plan::PLAIN_EXPONENTS`].
    fn power(&mut self, a: usize, exponent: f64) -> usize {
        if exponent == 2.0 {
            return self.one(V::MulFloat, a);
        }
        if exponent == -1.0 {
            let one = self.constant(1_f64.to_bits());
            return self.two(V::DivFloat, one, a);
        }
        // The exponent is 0.5. Unlike `sqrt`, `pow` returns +0 for -0, and infinity for negative infinity.
        let unsigned_zero = self.with_constant(V::AddFloat, a, 0);
        let root = self.one(V::Sqrt, unsigned_zero);
        let is_least = self.with_constant(V::EqualFloat, a, f64::NEG_INFINITY.to_bits());
        let infinity = self.constant(f64::INFINITY.to_bits());
        self.blend(is_least, infinity, root)
    }

    fn compare_ints(&mut self, comparison: Comparison, a: usize, b: usize) -> usize {
        use Comparison as C;
        let mask = match comparison {
            C::Equal | C::NotEqual => self.two(V::EqualInt, a, b),
            C::Less | C::GreaterEqual => self.two(V::LessInt, a, b),
            C::Greater | C::LessEqual => self.two(V::LessInt, b, a),
        };
        if matches!(comparison, C::NotEqual | C::GreaterEqual | C::LessEqual) { self.not(mask) } else { mask }
    }

    pub(super) fn compare_floats(&mut self, comparison: Comparison, a: usize, b: usize) -> usize {
        use Comparison as C;
        let mask = match comparison {
            C::Equal | C::NotEqual => self.two(V::EqualFloat, a, b),
            C::Less => self.two(V::LessFloat, a, b),
            C::LessEqual => self.two(V::LessEqualFloat, a, b),
            C::Greater => self.two(V::LessFloat, b, a),
            C::GreaterEqual => self.two(V::LessEqualFloat, b, a),
        };
        if comparison == C::NotEqual { self.not(mask) } else { mask }
    }

    /// Computes [`quipu_kernel::math::lower`] or `higher`. If only one operand is NaN, the result is the other.
    fn extreme_float(&mut self, is_min: bool, a: usize, b: usize) -> usize {
        // The comparison is false if `a` is NaN or equals `b`, so the blend then selects `b`.
        let wins = if is_min { self.two(V::LessFloat, a, b) } else { self.two(V::LessFloat, b, a) };
        let value = self.blend(wins, a, b);
        let second_is_number = self.one(V::EqualFloat, b);
        let value = self.blend(second_is_number, value, a);
        // Equal floats have the same bits, except for -0 and +0. Combine their sign bits, so that the minimum is -0 if
        // either operand is -0, and the maximum is -0 only if both are.
        let equal = self.two(V::EqualFloat, a, b);
        let zero = self.two(if is_min { V::Or } else { V::And }, a, b);
        self.blend(equal, zero, value)
    }
}
