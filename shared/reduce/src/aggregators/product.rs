//! `product` and `geomean` as a sum of logarithms in fixed point.
//!
//! Multiplying floats directly would depend on their order, and could overflow midway. A sum of fixed-point logarithms
//! has neither problem. Each logarithm has an error below 2^-88, so a product that is representable, such as 24, comes
//! out exactly. The logarithm and the exponential are computed by multiplying with factors `1 + 2^-k`, each of which
//! takes only a shift and an addition (Briggs' method).

use super::dyadic::term;
use super::{AggregateResult, AggregateRows, Aggregator, Numeric, included_rows};
use crate::encoding::{absorb_count, put, put_count, take};
use crate::prefetch::prefetch_at;
use crate::{ReduceError, wide};
use multiversion::multiversion;
use quipu_spec::block::Values;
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
/// For each run of [`RUN_FACTORS`] factors, the sum of the logarithms of each subset, indexed by its bit mask.
static SUBSET_LOGS: [[u128; 1 << RUN_FACTORS]; FACTORS / RUN_FACTORS + 1] = {
    let (mut sums, mut k) = ([[0; _]; _], 0);
    while k <= FACTORS {
        let (run, bit, mut subset) = (k / RUN_FACTORS, 1 << (k % RUN_FACTORS), 0);
        while subset < bit {
            sums[run][bit | subset] = LOGS[k] + sums[run][subset];
            subset += 1;
        }
        k += 1;
    }
    sums
};
const RUN_FACTORS: usize = 7;
/// The number of logarithms that are computed together. Each is a chain of dependent steps.
const LANES: usize = 64;

/// Bit flags that record which special values, such as zero or infinity, were among the factors.
const ZERO: u8 = 1;
const INFINITY: u8 = 2;
/// NaN is represented by setting both flags, because 0 times infinity is NaN.
const NAN: u8 = ZERO | INFINITY;
const NEGATIVE: u8 = 4;

/// Replaces up to [`LANES`] fixed-point numbers, each at least 1 and below 2, by their logarithms.
///
/// A number is multiplied by each factor that leaves it at most 2. It is held in two limbs of 63 bits, because SIMD
/// additions have no carry flag.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn ln_all(numbers: &mut [u128]) {
    const LIMB_MAX: u64 = u64::MAX >> 1;
    const TWO: u64 = ((2 * ONE) >> 63) as u64;
    let (mut highs, mut lows, mut factors) = ([0_u64; LANES], [0_u64; LANES], [0_u64; LANES]);
    for ((high, low), x) in highs.iter_mut().zip(&mut lows).zip(&*numbers) {
        (*high, *low) = ((x >> 63) as u64, *x as u64 & LIMB_MAX);
    }
    for k in 0..LOGS.len() {
        for lane in 0..LANES {
            let (high, low) = (highs[lane], lows[lane]);
            let sum = low.wrapping_add((low >> k | high << (63 - k)) & LIMB_MAX);
            let (next_high, next_low) = (high.wrapping_add(high >> k).wrapping_add(sum >> 63), sum & LIMB_MAX);
            let fits = next_high.wrapping_sub((next_low == 0).into()).cast_signed() < TWO.cast_signed();
            highs[lane] = if fits { next_high } else { high };
            lows[lane] = if fits { next_low } else { low };
            factors[lane] |= if fits { 1 << k } else { 0 };
        }
    }
    for (lane, number) in numbers.iter_mut().enumerate() {
        let mut to_two = (2 * ONE - (u128::from(highs[lane]) << 63 | u128::from(lows[lane]))) / 2;
        for (run, sums) in SUBSET_LOGS.iter().enumerate() {
            to_two = to_two.wrapping_add(sums[(factors[lane] >> (run * RUN_FACTORS)) as usize % sums.len()]);
        }
        *number = LN_2.saturating_sub(to_two);
    }
}

/// Multiplies the product of each row's group by the row's value.
#[inline(always)]
fn multiply_rows(states: &mut [LogSum], values: &Values, rows: &[usize], group_of: impl Fn(usize) -> usize) {
    let (mut factors, mut logs) = ([(0.0, None); LANES], [ONE; LANES]);
    for rows in rows.chunks(LANES) {
        for ((row, (x, octaves)), mantissa) in rows.iter().zip(&mut factors).zip(&mut logs) {
            prefetch_at(states, group_of(*row));
            let number = Numeric::at(values, *row);
            *x = number.float();
            (*octaves, *mantissa) = match term(number) {
                None | Some((0, _)) => (None, ONE),
                Some((units, exponent)) => {
                    let top = units.unsigned_abs().ilog2();
                    (Some(exponent + top.cast_signed()), u128::from(units.unsigned_abs()) << (FRACTION_BITS - top))
                }
            };
        }
        ln_all(&mut logs[..rows.len()]);
        for ((row, &(x, octaves)), log) in rows.iter().zip(&factors).zip(&logs) {
            let state = &mut states[group_of(*row)];
            state.count += 1;
            state.is_negative ^= x.is_sign_negative() && !x.is_nan();
            state.seen |= if x < 0.0 { NEGATIVE } else { 0 };
            match octaves {
                Some(octaves) => state.multiply(octaves.into(), *log),
                None if x == 0.0 => state.seen |= ZERO,
                None => state.seen |= if x.is_nan() { NAN } else { INFINITY },
            }
        }
    }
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
    #[inline]
    fn multiply(&mut self, octaves: i128, log: u128) {
        let carries = self.log + log >= LN_2;
        self.log = self.log + log - std::hint::select_unpredictable(carries, LN_2, 0);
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
        multiply_rows(std::slice::from_mut(state), rows.values, &[row], |_| 0);
    }

    fn add_block(&self, states: &mut [LogSum], rows: &AggregateRows<'_>, groups: &[u32]) -> Option<Vec<usize>> {
        multiply_rows(states, rows.values, &included_rows(groups), |row| groups[row] as usize);
        Some(Vec::new())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn ln(mut x: u128) -> u128 {
        let mut to_two = 0;
        for (k, log) in LOGS.iter().enumerate() {
            if x + (x >> k) <= 2 * ONE {
                (x, to_two) = (x + (x >> k), to_two + log);
            }
        }
        LN_2.saturating_sub(to_two + (2 * ONE - x) / 2)
    }

    #[test]
    fn logarithms_in_lanes_match_128_bit_arithmetic() {
        let spread = (0..5_000_u64).map(|n| ONE | u128::from(n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 60);
        // One factor takes these to 2, or just beside it.
        let edges = (1..=FACTORS).flat_map(|k| [0, 1, 2, 3].map(|less| 2 * ONE + 1 - 2 * ONE / ((1 << k) + 1) - less));
        let mut numbers = Vec::from_iter(spread.chain(edges).chain([ONE + 1, 2 * ONE - 1]));
        let expected = Vec::from_iter(numbers.iter().copied().map(ln));
        numbers.chunks_mut(LANES).for_each(ln_all);
        assert!(numbers == expected);
    }
}
