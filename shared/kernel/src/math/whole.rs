//! Integer functions. Each takes at most about 100 steps.

/// 2^63, the smallest float that is greater than every `i64`.
pub const TWO_63: f64 = 9_223_372_036_854_775_808.0;

/// Functions of two ints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IntFunction {
    /// Greatest common divisor.
    Gcd,
    /// Least common multiple.
    Lcm,
    /// The binomial coefficient.
    Binomial,
}

impl IntFunction {
    /// Applies the function. Returns `None` on overflow, or if a binomial coefficient has a negative argument.
    pub fn apply(self, a: i64, b: i64) -> Option<i64> {
        match self {
            Self::Gcd => i64::try_from(gcd(a.unsigned_abs(), b.unsigned_abs())).ok(),
            Self::Lcm if a == 0 || b == 0 => Some(0),
            Self::Lcm => {
                let (a, b) = (a.unsigned_abs(), b.unsigned_abs());
                i64::try_from((a / gcd(a, b)).checked_mul(b)?).ok()
            }
            Self::Binomial if b == 0 => Some(1),
            Self::Binomial => binomial(u64::try_from(a).ok()?, u64::try_from(b).ok()?),
        }
    }
}

fn gcd(mut a: u64, mut b: u64) -> u64 {
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

/// Returns n choose k. Intermediate coefficients only grow, so the loop finishes or overflows within 33 steps.
fn binomial(n: u64, k: u64) -> Option<i64> {
    if k > n {
        return Some(0);
    }
    let mut found = 1_u64;
    for step in 0..k.min(n - k) {
        let next = u128::from(found) * u128::from(n - step) / u128::from(step + 1);
        found = u64::try_from(next).ok().filter(|next| i64::try_from(*next).is_ok())?;
    }
    i64::try_from(found).ok()
}

/// Returns the integer part of a float, if it fits in an int.
#[inline(always)]
pub fn float_to_int(x: f64) -> Option<i64> {
    (-TWO_63..TWO_63).contains(&x).then_some(x as i64)
}

/// Returns `n!`, or `None` if `n` is negative or above 20, where it overflows.
#[inline]
pub fn factorial(n: i64) -> Option<i64> {
    const ALL: [i64; 21] = {
        let (mut all, mut n) = ([1; 21], 1);
        while n < all.len() {
            all[n] = all[n - 1] * n as i64;
            n += 1;
        }
        all
    };
    ALL.get(usize::try_from(n).ok()?).copied()
}

#[test]
fn int_functions_are_exact_or_fail() {
    let apply = IntFunction::apply;
    assert_eq!((apply(IntFunction::Gcd, -12, 18), apply(IntFunction::Gcd, 0, 0)), (Some(6), Some(0)));
    assert_eq!((apply(IntFunction::Gcd, i64::MIN, 0), apply(IntFunction::Gcd, i64::MIN, 6)), (None, Some(2)));
    assert_eq!((apply(IntFunction::Lcm, -4, 6), apply(IntFunction::Lcm, i64::MAX, 2)), (Some(12), None));
    assert_eq!((apply(IntFunction::Binomial, 49, 6), apply(IntFunction::Binomial, 5, 9)), (Some(13_983_816), Some(0)));
    assert_eq!(apply(IntFunction::Binomial, 66, 33), Some(7_219_428_434_016_265_740));
    assert_eq!((apply(IntFunction::Binomial, 67, 33), apply(IntFunction::Binomial, i64::MAX, 1 << 62)), (None, None));
    assert_eq!(
        (apply(IntFunction::Binomial, -1, 1), apply(IntFunction::Binomial, i64::MAX, i64::MAX - 1)),
        (None, Some(i64::MAX))
    );
    assert_eq!([-1, 0, 20, 21].map(factorial), [None, Some(1), Some(2_432_902_008_176_640_000), None]);
}
