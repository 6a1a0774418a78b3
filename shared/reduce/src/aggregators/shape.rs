//! `skewness` and `kurtosis`, from exact sums of the first four powers. Each result is rounded only once.

use super::dyadic::Dyadic;
use super::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::encoding::{absorb_count, put, put_count, take, take_count};
use crate::prefetch::prefetch_whole;
use crate::{ReduceError, wide};
use quipu_spec::block::Column;
use quipu_spec::job::Reduction;

/// The number of consecutive binary exponents in a band. A mantissa that is aligned within its band fits in 64 bits.
const BAND_EXPONENTS: usize = 12;
/// The power k of a 64-bit mantissa has k limbs, so the first four powers have ten.
const LIMBS: usize = 10;
/// The number of highest bands that are prefetched. Ordinary data has no more.
const PREFETCHED_BANDS: usize = 3;

#[derive(Clone, Debug)]
pub(super) struct ShapeAggregator;

#[derive(Clone, Debug, Default)]
pub(super) struct PowerSums {
    count: u64,
    has_non_finite: bool,
    /// For each band of exponents that has a value, in ascending order: the sum of each limb of each power.
    bands: Vec<(u8, [i128; LIMBS])>,
}

impl PowerSums {
    fn band(&mut self, band: u8) -> &mut [i128; LIMBS] {
        let index = self.bands.binary_search_by_key(&band, |(own, _)| *own).unwrap_or_else(|index| {
            self.bands.reserve_exact(1);
            self.bands.insert(index, (band, [0; LIMBS]));
            index
        });
        &mut self.bands[index].1
    }

    fn add(&mut self, x: f64) {
        self.count += 1;
        self.has_non_finite |= !x.is_finite();
        if x == 0.0 || !x.is_finite() {
            return;
        }
        let (mantissa, position) = wide::parts(x);
        let factor = mantissa << (position % BAND_EXPONENTS);
        let sums = self.band((position / BAND_EXPONENTS) as u8);
        let mut limbs = [1_u64, 0, 0, 0];
        for power in 1..5 {
            let (sign, mut carry) = (-i128::from(x < 0.0 && power % 2 == 1), 0);
            for (limb, sum) in limbs[..power].iter_mut().zip(&mut sums[first_limb(power)..]) {
                (*limb, carry) = limb.carrying_mul(factor, carry);
                // Fewer than 2^63 limbs cannot overflow the sum.
                *sum = sum.wrapping_add((i128::from(*limb) ^ sign).wrapping_sub(sign));
            }
        }
    }

    fn total(&self, power: usize) -> Dyadic {
        let mut total = Dyadic::default();
        for (band, sums) in &self.bands {
            let exponent = (i32::from(*band) * BAND_EXPONENTS as i32 - 1074) * power as i32;
            for (limb, sum) in (0..).zip(&sums[first_limb(power)..][..power]) {
                total = total + Dyadic::new(*sum, exponent + 64 * limb);
            }
        }
        total
    }
}

fn first_limb(power: usize) -> usize {
    power * (power - 1) / 2
}

fn product(counts: &[u64], factors: &[&Dyadic]) -> Dyadic {
    let scale = counts.iter().fold(Dyadic::from(1), |product, count| &product * &Dyadic::from(*count));
    factors.iter().fold(scale, |product, factor| &product * *factor)
}

impl Aggregator for ShapeAggregator {
    type State = PowerSums;

    fn add(&self, state: &mut PowerSums, rows: &AggregateRows<'_>, row: usize) {
        state.add(Numeric::at(rows.values, row).float());
    }

    fn add_all(&self, state: &mut PowerSums, column: &Column) -> bool {
        let Column::Float(floats) = column else { return false };
        floats.iter().for_each(|x| state.add(*x));
        true
    }

    fn write(&self, state: &PowerSums, out: &mut Vec<u8>) {
        put_count(out, state.count);
        put(out, &(state.has_non_finite, &state.bands));
    }

    fn absorb(&self, state: &mut PowerSums, bytes: &mut &[u8]) -> Option<()> {
        absorb_count(&mut state.count, bytes)?;
        state.has_non_finite |= take::<bool>(bytes)?;
        for _ in 0..take_count(bytes)? {
            for sum in state.band(take(bytes)?) {
                *sum = sum.checked_add(take(bytes)?)?;
            }
        }
        Some(())
    }

    fn result(&self, state: &PowerSums, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        let (n, is_skewness) = (state.count, *reduction == Reduction::Skewness);
        if n < if is_skewness { 3 } else { 4 } {
            return Ok(None.into());
        }
        if state.has_non_finite {
            return Ok(Some(f64::NAN).into());
        }
        let [s1, s2, s3, s4] = &[1, 2, 3, 4].map(|power| state.total(power));
        // `mk` is the central moment of order k, times n^k.
        let m2 = &(product(&[n], &[s2]) - s1 * s1);
        if is_skewness {
            let m3 = &(product(&[n, n], &[s3]) - product(&[3, n], &[s1, s2]) + product(&[2], &[s1, s1, s1]));
            let magnitude = product(&[n, n - 1], &[m3, m3]).root_over(&product(&[n - 2, n - 2], &[m2, m2, m2]));
            return Ok(magnitude.map(|magnitude| if m3.is_negative() { -magnitude } else { magnitude }).into());
        }
        let m4 = product(&[n, n, n], &[s4]) - product(&[4, n, n], &[s1, s3]) + product(&[6, n], &[s1, s1, s2])
            - product(&[3], &[s1, s1, s1, s1]);
        let excess = product(&[n - 1, n + 1], &[&m4]) - product(&[3, n - 1, n - 1], &[m2, m2]);
        Ok(excess.over(&product(&[n - 2, n - 3], &[m2, m2])).into())
    }

    #[inline]
    fn prefetch_heap(state: &PowerSums) {
        state.bands.iter().rev().take(PREFETCHED_BANDS).for_each(prefetch_whole);
    }

    fn heap_bytes(state: &PowerSums) -> usize {
        size_of_val(&*state.bands)
    }
}
