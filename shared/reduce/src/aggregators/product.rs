//! `product` and `geomean` as a sum of logarithms in fixed point.
//!
//! Multiplying floats directly would depend on their order, and could overflow midway. A sum of fixed-point logarithms
//! has neither problem. Each logarithm has an error below 2^-88, so a product that is representable, such as 24, comes
//! out exactly. The logarithm and the exponential are computed by multiplying with factors `1 + 2^-k`, each of which
//! takes only a shift and an addition (Briggs' method).

use super::dyadic::term;
use super::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::encoding::{absorb_count, put, put_count, take};
use crate::{ReduceError, wide};
use quipu_spec::job::Reduction;

const FRACTION_BITS: u32 = 124;
const ONE: u128 = 1 << FRACTION_BITS;
/// The number of factors `1 + 2^-k` that the logarithm uses. The remaining factor `1 + r` is so close to 1 that `r`
/// approximates its logarithm with an error of r^2 / 2.
const FACTORS: usize = 44;
/// A table of `ln(1 + 2^-k)` in fixed point, computed from the power series of `2 atanh(1 / (2^(k+1) + 1))`.
const LOGS: [u128; FACTORS + 1] = {
    let (mut logs, mut k) = ([0; FACTORS + 1], 0);
    while k <= FACTORS {
        let base = (2_u128 << k) + 1;
        let (mut power, mut odd) = (2 * ONE / base, 1);
        while power > 0 {
            logs[k] += power / odd;
            power /= base * base;
            odd += 2;
        }
        k += 1;
    }
    logs
};
const LN_2: u128 = LOGS[0];

/// Bit flags that record which special values, such as zero or infinity, were among the factors.
const ZERO: u8 = 1;
const INFINITY: u8 = 2;
/// NaN is represented by setting both flags, because 0 times infinity is NaN.
const NAN: u8 = ZERO | INFINITY;
const NEGATIVE: u8 = 4;

/// Returns the logarithm of a fixed-point number from 1 to 2.
fn ln(mut x: u128) -> u128 {
    let mut to_two = 0_u128;
    for (k, log) in LOGS.iter().enumerate() {
        let next = x.wrapping_add(x >> k);
        (x, to_two) = std::hint::select_unpredictable(next <= 2 * ONE, (next, to_two.wrapping_add(*log)), (x, to_two));
    }
    LN_2.saturating_sub(to_two + (2 * ONE - x) / 2)
}

/// Returns `2^octaves * e^log` as the nearest float, for `log` below ln 2.
fn exp(octaves: i128, mut log: u128) -> f64 {
    let mut x = ONE;
    for k in 1..FRACTION_BITS as usize {
        if let Some(left) = log.checked_sub(LOGS.get(k).copied().unwrap_or(ONE >> k)) {
            (x, log) = (x + (x >> k), left);
        }
    }
    let unit = octaves.clamp(-2_000, 2_000) as i32 - FRACTION_BITS as i32;
    wide::nearest(&[x as u64, (x >> 64) as u64], unit, false)
}

#[derive(Clone, Debug)]
pub(super) struct ProductAggregator;

/// A product whose magnitude is `2^octaves * e^log`.
#[derive(Clone, Debug, Default)]
pub(super) struct LogSum {
    count: u64,
    octaves: i128,
    log: u128,
    seen: u8,
    is_negative: bool,
}

impl LogSum {
    fn multiply(&mut self, octaves: i128, log: u128) {
        let carries = self.log + log >= LN_2;
        self.log = self.log + log - if carries { LN_2 } else { 0 };
        self.octaves = self.octaves.saturating_add(octaves).saturating_add(carries.into());
    }

    /// Returns the `n`th root of the product's absolute value.
    fn root(&self, n: u64) -> f64 {
        match self.seen & NAN {
            ZERO => 0.0,
            INFINITY => f64::INFINITY,
            NAN => f64::NAN,
            _ => {
                let (left, divisor) = (self.octaves.rem_euclid(n.into()).cast_unsigned(), u128::from(n));
                let log = left * (LN_2 / divisor) + (left * (LN_2 % divisor) + self.log) / divisor;
                exp(self.octaves.div_euclid(n.into()), log)
            }
        }
    }
}

impl Aggregator for ProductAggregator {
    type State = LogSum;

    fn add(&self, state: &mut LogSum, rows: &AggregateRows<'_>, row: usize) {
        let number = Numeric::at(rows.values, row);
        let x = number.float();
        state.count += 1;
        state.is_negative ^= x.is_sign_negative() && !x.is_nan();
        state.seen |= if x < 0.0 { NEGATIVE } else { 0 };
        match term(number) {
            None => state.seen |= if x.is_nan() { NAN } else { INFINITY },
            Some((0, _)) => state.seen |= ZERO,
            Some((units, exponent)) => {
                let top = units.unsigned_abs().ilog2();
                let mantissa = u128::from(units.unsigned_abs()) << (FRACTION_BITS - top);
                state.multiply(i128::from(exponent) + i128::from(top), ln(mantissa));
            }
        }
    }

    fn write(&self, state: &LogSum, out: &mut Vec<u8>) {
        put_count(out, state.count);
        put(out, &(state.octaves, state.log, state.seen, state.is_negative));
    }

    fn absorb(&self, state: &mut LogSum, bytes: &mut &[u8]) -> Option<()> {
        absorb_count(&mut state.count, bytes)?;
        let (octaves, log, seen, is_negative): (i128, u128, u8, bool) = take(bytes)?;
        state.seen |= seen;
        state.is_negative ^= is_negative;
        (log < LN_2).then(|| state.multiply(octaves, log))
    }

    fn result(&self, state: &LogSum, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        let value = match reduction {
            Reduction::Product => Some(if state.is_negative { -state.root(1) } else { state.root(1) }),
            _ if state.seen & NEGATIVE != 0 => Some(f64::NAN),
            _ => (state.count > 0).then(|| state.root(state.count)),
        };
        Ok(value.into())
    }
}
