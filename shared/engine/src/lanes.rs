//! The interpreter's loops: one operation over a chunk of rows, compiled for each SIMD width.
//!
//! A value takes 64 bits per row; booleans are 0 and 1. At every width, the results are those of
//! `quipu_ir::apply_unary` and `apply_binary`.

use multiversion::multiversion;
use quipu_ir::{BinaryOperation, Comparison, UnaryOperation};
use quipu_kernel::calendar::{DateField, DateFunction, DatePair, DateUnit, Precision};
use quipu_kernel::math;
use quipu_kernel::math::{Argument, TWO_63};
use quipu_spec::decimal::Decimal;

/// The values of one operand for a chunk of rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lanes<'a> {
    /// One value per row.
    Each(&'a [u64]),
    /// The same value for all rows.
    All(u64),
}

/// How failing rows are treated.
#[derive(Debug)]
pub(super) enum RowChecks<'a> {
    /// The caller has proven that no row can fail, so nothing is checked.
    Proven,
    /// Reports only whether any row fails.
    Any,
    /// Marks each failing row with a nonzero value.
    Mark(&'a mut [u64]),
}

impl RowChecks<'_> {
    /// Reborrows the checks for another operation.
    pub(super) fn again(&mut self) -> RowChecks<'_> {
        match self {
            Self::Proven => RowChecks::Proven,
            Self::Any => RowChecks::Any,
            Self::Mark(marks) => RowChecks::Mark(marks),
        }
    }
}

/// Ints of at most this many bits can be divided as floats without changing the truncated quotient. A non-integer
/// quotient then has a relative distance of at least 2^-50 from the nearest integer, while the relative rounding error
/// is at most 2^-53.
pub(super) const FLOAT_DIVISION_BITS: u32 = 50;
/// The float 1.5 * 2^52. Adding an int of at most 51 bits to this float changes its bit pattern by that int, which
/// converts between the two types on processors that have no vector instruction for it.
pub(super) const CONVERSION_OFFSET: f64 = 6_755_399_441_055_744.0;

#[inline(always)]
fn small_int_to_float(int: u64) -> f64 {
    float(CONVERSION_OFFSET.to_bits().wrapping_add(int)) - CONVERSION_OFFSET
}

#[inline(always)]
fn small_float_to_int(whole: f64) -> u64 {
    (whole + CONVERSION_OFFSET).to_bits().wrapping_sub(CONVERSION_OFFSET.to_bits())
}

#[inline(always)]
fn float(bits: u64) -> f64 {
    f64::from_bits(bits)
}

#[inline(always)]
fn each(a: Lanes<'_>, out: &mut [u64], f: impl Fn(u64) -> u64) {
    match a {
        Lanes::Each(a) => {
            for (out, a) in out.iter_mut().zip(a) {
                *out = f(*a);
            }
        }
        Lanes::All(a) => out.fill(f(a)),
    }
}

#[inline(always)]
fn pairs(a: Lanes<'_>, b: Lanes<'_>, out: &mut [u64], f: impl Fn(u64, u64) -> u64) {
    match (a, b) {
        (Lanes::Each(a), Lanes::Each(b)) => {
            for ((out, a), b) in out.iter_mut().zip(a).zip(b) {
                *out = f(*a, *b);
            }
        }
        (Lanes::Each(a), Lanes::All(b)) => {
            for (out, a) in out.iter_mut().zip(a) {
                *out = f(*a, b);
            }
        }
        (Lanes::All(a), Lanes::Each(b)) => {
            for (out, b) in out.iter_mut().zip(b) {
                *out = f(a, *b);
            }
        }
        (Lanes::All(a), Lanes::All(b)) => out.fill(f(a, b)),
    }
}

/// Like [`pairs`], for an `f` that returns a value and a flag that is nonzero if the row fails.
#[inline(always)]
fn checked(
    a: Lanes<'_>,
    b: Lanes<'_>,
    out: &mut [u64],
    checks: RowChecks<'_>,
    f: impl Fn(u64, u64) -> (u64, u64),
) -> bool {
    let mut any = 0;
    let mut one = |out: &mut u64, a: u64, b: u64| {
        let (value, failed) = f(a, b);
        *out = value;
        any |= failed;
        failed
    };
    match checks {
        RowChecks::Mark(marks) => {
            for ((out, mark), i) in out.iter_mut().zip(marks).zip(0_usize..) {
                *mark |= one(out, a.at(i), b.at(i));
            }
        }
        RowChecks::Any | RowChecks::Proven => match (a, b) {
            (Lanes::Each(a), Lanes::Each(b)) => {
                for ((out, a), b) in out.iter_mut().zip(a).zip(b) {
                    one(out, *a, *b);
                }
            }
            (Lanes::Each(a), Lanes::All(b)) => {
                for (out, a) in out.iter_mut().zip(a) {
                    one(out, *a, b);
                }
            }
            (Lanes::All(a), Lanes::Each(b)) => {
                for (out, b) in out.iter_mut().zip(b) {
                    one(out, a, *b);
                }
            }
            (Lanes::All(a), Lanes::All(b)) => {
                for out in out.iter_mut() {
                    one(out, a, b);
                }
            }
        },
    }
    any != 0
}

/// Converts an optional value to the value and failure flag that [`checked`] expects.
#[inline(always)]
fn or_failed(value: Option<i64>) -> (u64, u64) {
    value.map_or((0, 1), |value| (value as u64, 0))
}

/// The values of one decimal operand for a chunk of rows.
#[derive(Clone, Copy)]
pub(super) enum DecimalLanes<'a> {
    Each(&'a [Decimal]),
    All(Decimal),
}

impl DecimalLanes<'_> {
    #[inline(always)]
    pub(super) fn at(self, row: usize) -> Decimal {
        match self {
            Self::Each(values) => values[row],
            Self::All(value) => value,
        }
    }
}

impl Lanes<'_> {
    #[inline(always)]
    pub(super) fn at(self, i: usize) -> u64 {
        match self {
            Self::Each(values) => values[i],
            Self::All(value) => value,
        }
    }

    pub(super) fn write(self, out: &mut [u64]) {
        match self {
            Self::Each(values) => out.copy_from_slice(values),
            Self::All(value) => out.fill(value),
        }
    }

    /// Returns the number of bits, from 0 to 63, that the largest absolute value of this int operand needs.
    #[inline(always)]
    fn magnitude_bits(self) -> u32 {
        let magnitude = |value: u64| value ^ ((value as i64) >> 63) as u64;
        let all = match self {
            Self::Each(values) => values.iter().fold(0, |all, value| all | magnitude(*value)),
            Self::All(value) => magnitude(value),
        };
        u64::BITS - all.leading_zeros()
    }

    fn argument(&self) -> Argument<'_> {
        match self {
            Self::Each(values) => Argument::Each(bytemuck::cast_slice(values)),
            Self::All(value) => Argument::All(float(*value)),
        }
    }
}

/// Runs a unary operation. Returns whether a row failed.
pub(super) fn unary(operation: UnaryOperation, a: Lanes<'_>, out: &mut [u64], checks: RowChecks<'_>) -> bool {
    match (operation, a) {
        (UnaryOperation::Math(function), Lanes::Each(a)) => {
            function.over(bytemuck::cast_slice(a), bytemuck::cast_slice_mut(out));
            false
        }
        (UnaryOperation::Math(function), Lanes::All(a)) => {
            out.fill(function.apply(float(a)).to_bits());
            false
        }
        _ => unary_loop(operation, a, out, checks),
    }
}

/// Runs a binary operation. Returns whether a row failed.
pub(super) fn binary(
    operation: BinaryOperation,
    a: Lanes<'_>,
    b: Lanes<'_>,
    out: &mut [u64],
    checks: RowChecks<'_>,
) -> bool {
    use BinaryOperation as B;
    match operation {
        B::Math(function) => {
            function.over(a.argument(), b.argument(), bytemuck::cast_slice_mut(out));
            false
        }
        B::MulInt | B::DivInt | B::RemInt => int_loop(operation, a, b, out, checks),
        _ => binary_loop(operation, a, b, out, checks),
    }
}

/// Expands to a separate copy of a loop for each enum variant, with the variant bound to the constant `$known`.
/// Divisors that depend on the variant then become compile-time constants, so the loop can be vectorised.
macro_rules! loops {
    ($value:expr, $ty:ident: $($variant:ident)+, |$known:ident| $body:expr) => {
        $(if $value == $ty::$variant {
            const $known: $ty = $ty::$variant;
            return $body;
        })+
    };
}

#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
fn date_loop(
    precision: Precision,
    function: DateFunction,
    a: Lanes<'_>,
    out: &mut [u64],
    checks: RowChecks<'_>,
) -> bool {
    /// Applies a date function that cannot fail, as it involves no time zone.
    #[inline(always)]
    fn apply_all(precision: Precision, function: DateFunction, a: &[u64], out: &mut [u64]) -> bool {
        for (out, a) in out.iter_mut().zip(a) {
            *out = function.apply(precision, *a as i64).unwrap_or_default() as u64;
        }
        false
    }
    use DateFunction::{Convert, Field, Truncate};
    use Precision::{Day, Microsecond};
    match (precision, function, a) {
        (Day, Field(field), Lanes::Each(a)) => {
            loops!(field, DateField: Year Quarter Month Week Day Weekday YearDay, |F| apply_all(Day, Field(F), a, out));
        }
        (Microsecond, Field(field), Lanes::Each(a)) => {
            loops!(field, DateField: Year Month Day Weekday Hour Minute Second, |F| apply_all(Microsecond, Field(F), a, out));
        }
        (Day, Truncate(unit), Lanes::Each(a)) => {
            loops!(unit, DateUnit: Week Month Quarter Year, |U| apply_all(Day, Truncate(U), a, out));
        }
        (Microsecond, Truncate(unit), Lanes::Each(a)) => {
            loops!(unit, DateUnit: Minute Hour Day Month, |U| apply_all(Microsecond, Truncate(U), a, out));
        }
        (Day, Convert, Lanes::Each(a)) => return apply_all(Day, Convert, a, out),
        (Microsecond, Convert, Lanes::Each(a)) => return apply_all(Microsecond, Convert, a, out),
        _ => {}
    }
    checked(a, Lanes::All(0), out, checks, |a, _| or_failed(function.apply(precision, a as i64)))
}

fn date_pair_loop(
    precision: Precision,
    function: DatePair,
    [a, b]: [Lanes<'_>; 2],
    out: &mut [u64],
    checks: RowChecks<'_>,
) -> bool {
    macro_rules! apply_checked {
        ($precision:expr, $function:expr) => {
            checked(a, b, out, checks, |a, b| or_failed($function.apply($precision, a as i64, b as i64)))
        };
    }
    match (precision, function) {
        (Precision::Day, DatePair::Add(unit)) => {
            loops!(unit, DateUnit: Day Month, |U| apply_checked!(Precision::Day, DatePair::Add(U)));
        }
        (Precision::Day, DatePair::Difference(unit)) => {
            loops!(unit, DateUnit: Day Month Year, |U| apply_checked!(Precision::Day, DatePair::Difference(U)));
        }
        (Precision::Microsecond, DatePair::Difference(unit)) => {
            loops!(unit, DateUnit: Second Minute Hour Day, |U| {
                apply_checked!(Precision::Microsecond, DatePair::Difference(U))
            });
        }
        _ => {}
    }
    apply_checked!(precision, function)
}

#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
fn unary_loop(operation: UnaryOperation, a: Lanes<'_>, out: &mut [u64], checks: RowChecks<'_>) -> bool {
    use UnaryOperation as U;
    const EXPONENT: u64 = 0x7ff;
    let exponent = |x: u64| x >> 52 & EXPONENT;
    let magnitude = |x: u64| x & (u64::MAX >> 1);
    match operation {
        U::NegateInt => {
            return checked(a, Lanes::All(0), out, checks, |a, _| {
                (0_u64.wrapping_sub(a), u64::from(a as i64 == i64::MIN))
            });
        }
        U::AbsInt => {
            return checked(a, Lanes::All(0), out, checks, |a, _| {
                ((a as i64).wrapping_abs() as u64, u64::from(a as i64 == i64::MIN))
            });
        }
        U::FloatToInt => {
            return checked(a, Lanes::All(0), out, checks, |a, _| or_failed(math::float_to_int(float(a))));
        }
        U::Factorial => {
            return checked(a, Lanes::All(0), out, checks, |a, _| or_failed(math::factorial(a as i64)));
        }
        U::NegateFloat => each(a, out, |a| a ^ (1 << 63)),
        U::Not => each(a, out, |a| a ^ 1),
        U::IntToFloat => each(a, out, |a| (a as i64 as f64).to_bits()),
        U::AbsFloat => each(a, out, magnitude),
        U::Floor => each(a, out, |a| float(a).floor().to_bits()),
        U::Ceil => each(a, out, |a| float(a).ceil().to_bits()),
        U::Round => each(a, out, |a| float(a).round().to_bits()),
        U::Trunc => each(a, out, |a| float(a).trunc().to_bits()),
        U::Sqrt => each(a, out, |a| float(a).sqrt().to_bits()),
        U::IsNan => each(a, out, |a| float(a).is_nan().into()),
        U::IsFinite => each(a, out, |a| (exponent(a) != EXPONENT).into()),
        U::IsInfinite => each(a, out, |a| (magnitude(a) == EXPONENT << 52).into()),
        U::IsNormal => each(a, out, |a| u64::from(exponent(a) != EXPONENT) & u64::from(exponent(a) != 0)),
        U::BitNot => each(a, out, |a| !a),
        U::Date(precision, function) => return date_loop(precision, function, a, out, checks),
        U::Math(function) => each(a, out, |a| function.apply(float(a)).to_bits()),
        // The loops of decimal operations are in `wide`.
        U::IntToDecimal | U::FloatToDecimal | U::DecimalToInt | U::DecimalToFloat | U::Decimal(_) => {}
    }
    false
}

#[inline(always)]
fn compare<T: PartialOrd>(
    comparison: Comparison,
    a: Lanes<'_>,
    b: Lanes<'_>,
    out: &mut [u64],
    decode: impl Fn(u64) -> T + Copy,
) {
    match comparison {
        Comparison::Equal => pairs(a, b, out, |a, b| (decode(a) == decode(b)).into()),
        Comparison::NotEqual => pairs(a, b, out, |a, b| (decode(a) != decode(b)).into()),
        Comparison::Less => pairs(a, b, out, |a, b| (decode(a) < decode(b)).into()),
        Comparison::LessEqual => pairs(a, b, out, |a, b| (decode(a) <= decode(b)).into()),
        Comparison::Greater => pairs(a, b, out, |a, b| (decode(a) > decode(b)).into()),
        Comparison::GreaterEqual => pairs(a, b, out, |a, b| (decode(a) >= decode(b)).into()),
    }
}

/// Compares an int with a float exactly, like [`math::order`]. The int is rounded to a float and compared. If the two
/// floats are equal, the sign of the rounding error decides.
#[inline(always)]
fn compare_mixed(comparison: Comparison, ints: Lanes<'_>, floats: Lanes<'_>, out: &mut [u64]) {
    #[inline(always)]
    fn exactly(ints: Lanes<'_>, floats: Lanes<'_>, out: &mut [u64], holds: impl Fn(f64, f64) -> bool) {
        if ints.magnitude_bits() <= f64::MANTISSA_DIGITS {
            return pairs(ints, floats, out, |int, x| holds(int as i64 as f64, float(x)).into());
        }
        pairs(ints, floats, out, |int, x| {
            let nearest = int as i64 as f64;
            // If the int was rounded up to 2^63, use `i64::MIN`, which equals 2^63 modulo 2^64. The wrapping
            // subtraction below then still gives the rounding error.
            let whole = if nearest >= TWO_63 { i64::MIN } else { nearest as i64 };
            let lost = (int as i64).wrapping_sub(whole) as f64;
            let (a, b) = if nearest == float(x) { (lost, 0.0) } else { (nearest, float(x)) };
            holds(a, b).into()
        });
    }
    match comparison {
        Comparison::Equal => exactly(ints, floats, out, |a, b| a == b),
        Comparison::NotEqual => exactly(ints, floats, out, |a, b| a != b),
        Comparison::Less => exactly(ints, floats, out, |a, b| a < b),
        Comparison::LessEqual => exactly(ints, floats, out, |a, b| a <= b),
        Comparison::Greater => exactly(ints, floats, out, |a, b| a > b),
        Comparison::GreaterEqual => exactly(ints, floats, out, |a, b| a >= b),
    }
}

/// Computes [`math::lower`] or [`math::higher`] without a branch. `first` returns whether to select `a` rather than
/// `b`. `zeros` combines the bits of two equal values, which decides between -0 and +0.
#[inline(always)]
fn extreme(a: u64, b: u64, first: impl Fn(f64, f64) -> bool, zeros: impl Fn(u64, u64) -> u64) -> u64 {
    let (x, y) = (float(a), float(b));
    let equal = zeros(a, b);
    let ordered = if first(x, y) { a } else { b };
    let number = if x == y { equal } else { ordered };
    let number = if x.is_nan() { b } else { number };
    if y.is_nan() { a } else { number }
}

#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
fn binary_loop(operation: BinaryOperation, a: Lanes<'_>, b: Lanes<'_>, out: &mut [u64], checks: RowChecks<'_>) -> bool {
    use BinaryOperation as B;
    match operation {
        B::AddFloat => pairs(a, b, out, |a, b| (float(a) + float(b)).to_bits()),
        B::SubFloat => pairs(a, b, out, |a, b| (float(a) - float(b)).to_bits()),
        B::MulFloat => pairs(a, b, out, |a, b| (float(a) * float(b)).to_bits()),
        B::DivFloat => pairs(a, b, out, |a, b| (float(a) / float(b)).to_bits()),
        B::CompareInt(comparison) => compare(comparison, a, b, out, |a| a as i64),
        B::CompareFloat(comparison) => compare(comparison, a, b, out, float),
        B::CompareMixed(comparison) => compare_mixed(comparison, a, b, out),
        B::EqualBoolean => pairs(a, b, out, |a, b| a ^ b ^ 1),
        B::NotEqualBoolean | B::BitXor => pairs(a, b, out, |a, b| a ^ b),
        B::And | B::BitAnd => pairs(a, b, out, |a, b| a & b),
        B::Or | B::BitOr => pairs(a, b, out, |a, b| a | b),
        B::MinInt => pairs(a, b, out, |a, b| (a as i64).min(b as i64) as u64),
        B::MaxInt => pairs(a, b, out, |a, b| (a as i64).max(b as i64) as u64),
        // -0 and +0 compare as equal but have different bits. Combine the bits of equal operands, so that -0 counts as
        // the smaller value.
        B::MinFloat => pairs(a, b, out, |a, b| extreme(a, b, |x, y| x < y, |a, b| a | b)),
        B::MaxFloat => pairs(a, b, out, |a, b| extreme(a, b, |x, y| x > y, |a, b| a & b)),
        B::AddInt => match checks {
            RowChecks::Proven => pairs(a, b, out, u64::wrapping_add),
            checks => {
                return checked(a, b, out, checks, |a, b| {
                    let sum = a.wrapping_add(b);
                    (sum, ((a ^ sum) & (b ^ sum)) >> 63)
                });
            }
        },
        B::SubInt => match checks {
            RowChecks::Proven => pairs(a, b, out, u64::wrapping_sub),
            checks => {
                return checked(a, b, out, checks, |a, b| {
                    let difference = a.wrapping_sub(b);
                    (difference, ((a ^ b) & (a ^ difference)) >> 63)
                });
            }
        },
        B::ShiftLeft => return checked(a, b, out, checks, |a, b| (a << (b & 63), u64::from(b > 63))),
        B::ShiftRight => {
            return checked(a, b, out, checks, |a, b| (((a as i64) >> (b & 63)) as u64, u64::from(b > 63)));
        }
        B::Whole(function) => {
            return checked(a, b, out, checks, |a, b| or_failed(function.apply(a as i64, b as i64)));
        }
        B::Date(precision, function) => return date_pair_loop(precision, function, [a, b], out, checks),
        B::MulInt
        | B::DivInt
        | B::RemInt
        | B::Math(_)
        | B::CompareDecimal(_)
        | B::CompareDecimalFloat(_)
        | B::Decimal(_)
        | B::Argument
        | B::Call(_) => {}
    }
    false
}

/// Runs the int operations whose fast paths depend on the operands' magnitudes.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
fn int_loop(operation: BinaryOperation, a: Lanes<'_>, b: Lanes<'_>, out: &mut [u64], checks: RowChecks<'_>) -> bool {
    use BinaryOperation as B;
    let (a_bits, b_bits) = (a.magnitude_bits(), b.magnitude_bits());
    if operation == B::MulInt {
        return if a_bits <= 31 && b_bits <= 31 {
            // Both operands fit in 32 bits, and every processor multiplies such values in one instruction.
            pairs(a, b, out, |a, b| i64::from(a as i32).wrapping_mul(i64::from(b as i32)) as u64);
            false
        } else if a_bits + b_bits <= 62 || matches!(checks, RowChecks::Proven) {
            pairs(a, b, out, u64::wrapping_mul);
            false
        } else {
            checked(a, b, out, checks, |a, b| {
                let (product, overflow) = (a as i64).overflowing_mul(b as i64);
                (product as u64, overflow.into())
            })
        };
    }
    let remainder = operation == B::RemInt;
    if a_bits <= FLOAT_DIVISION_BITS && b_bits <= FLOAT_DIVISION_BITS {
        return checked(a, b, out, checks, |a, b| {
            let (dividend, divisor) = (small_int_to_float(a), small_int_to_float(b));
            let quotient = (dividend / divisor).trunc();
            let value = if remainder { dividend - quotient * divisor } else { quotient };
            (small_float_to_int(value), (b == 0).into())
        });
    }
    if let (Lanes::Each(_), Lanes::All(divisor @ 2..=0x7fff_ffff_ffff_ffff)) = (a, b) {
        // Multiply by a reciprocal that is exact for magnitudes up to 2^63 (Granlund and Montgomery, 1994).
        let shift = (divisor - 1).ilog2();
        let reciprocal = (1_u128 << (64 + shift)).div_ceil(divisor.into()) as u64;
        each(a, out, |a| {
            let product = u128::from((a as i64).unsigned_abs()) * u128::from(reciprocal);
            let (magnitude, sign) = ((product >> 64) as u64 >> shift, ((a as i64) >> 63) as u64);
            let quotient = (magnitude ^ sign).wrapping_sub(sign);
            if remainder { a.wrapping_sub(quotient.wrapping_mul(divisor)) } else { quotient }
        });
        return false;
    }
    checked(a, b, out, checks, |a, b| {
        let (a, b) = (a as i64, b as i64);
        let value = if remainder { a.checked_rem(b) } else { a.checked_div(b) };
        or_failed(value)
    })
}

/// Writes `yes` where `condition` is true, and `no` elsewhere.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn select(condition: Lanes<'_>, yes: Lanes<'_>, no: Lanes<'_>, out: &mut [u64]) {
    #[inline(always)]
    fn choose(out: &mut [u64], rows: impl Iterator<Item = (u64, u64, u64)>) {
        for (out, (condition, yes, no)) in out.iter_mut().zip(rows) {
            *out = std::hint::select_unpredictable(condition != 0, yes, no);
        }
    }
    let n = out.len();
    match (condition, yes, no) {
        (Lanes::Each(c), Lanes::Each(yes), Lanes::Each(no)) => {
            choose(out, c[..n].iter().zip(&yes[..n]).zip(&no[..n]).map(|((c, yes), no)| (*c, *yes, *no)));
        }
        (Lanes::Each(c), Lanes::Each(yes), Lanes::All(no)) => {
            choose(out, c[..n].iter().zip(&yes[..n]).map(|(c, yes)| (*c, *yes, no)));
        }
        (Lanes::Each(c), Lanes::All(yes), Lanes::Each(no)) => {
            choose(out, c[..n].iter().zip(&no[..n]).map(|(c, no)| (*c, yes, *no)));
        }
        (Lanes::Each(c), Lanes::All(yes), Lanes::All(no)) => choose(out, c[..n].iter().map(|c| (*c, yes, no))),
        (Lanes::All(c), yes, no) => each(if c != 0 { yes } else { no }, out, |value| value),
    }
}

/// Converts a block's `bool` values to the 64-bit representation that the interpreter's loops use.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn widen(values: &[bool], out: &mut [u64]) {
    for (out, value) in out.iter_mut().zip(values) {
        *out = (*value).into();
    }
}

/// Converts the interpreter's 64-bit booleans to the `bool` values that a block stores.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
pub(super) fn narrow(values: &[u64], out: &mut [bool]) {
    for (out, value) in out.iter_mut().zip(values) {
        *out = *value != 0;
    }
}

#[cfg(test)]
mod tests {
    use super::{BinaryOperation, Lanes, RowChecks, binary};
    use quipu_ir::apply_binary;

    #[test]
    fn int_division_is_exact_at_every_magnitude() {
        let near = |int: u64| [int.wrapping_sub(1), int, int.wrapping_add(1), int.wrapping_neg(), int / 7 * 5];
        let ints: Vec<u64> = (0..64).flat_map(|bits| near(1 << bits)).collect();
        for operation in [BinaryOperation::DivInt, BinaryOperation::RemInt] {
            for (&a, &b) in ints.iter().flat_map(|a| ints.iter().map(move |b| (a, b))) {
                let mut out = [0];
                let failed = binary(operation, Lanes::Each(&[a]), Lanes::All(b), &mut out, RowChecks::Any);
                assert_eq!((!failed).then_some(out[0]), apply_binary(operation, a, b), "{operation:?} {a} {b}");
            }
        }
    }
}
