//! The expected shortfall: the mean of the largest `n * (1 - p)` values. If that count is fractional, the smallest of
//! these values has a fractional weight.
//!
//! It takes the same passes over the rows as an exact quantile. Each pass also sums the values above the range that it
//! searches for the quantile.

use super::{BitRange, QuantileAggregator, QuantileState, RankWindow, all_bits, bits_of};
use crate::ReduceError;
use crate::aggregators::dyadic::{Dyadic, ExactSum};
use crate::aggregators::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::encoding::{absorb_count, from_ordered_bits, put_count};
use quipu_spec::block::Column;
use quipu_spec::job::Reduction;

#[derive(Clone, Debug)]
pub(in crate::aggregators) struct ShortfallAggregator {
    pub(in crate::aggregators) p: f64,
}

#[derive(Clone, Debug, Default)]
pub(in crate::aggregators) struct ShortfallState {
    quantile: QuantileState,
    /// The values above the window.
    above: TailSum,
}

#[derive(Clone, Debug, Default)]
struct TailSum {
    count: u64,
    sum: ExactSum,
}

impl TailSum {
    /// Adds the values above `limit`. All are given as sortable bits.
    fn add_above(&mut self, limit: u64, values: impl Iterator<Item = u64>) {
        for bits in values.filter(|bits| *bits > limit) {
            self.count += 1;
            self.sum.add(Numeric::Float(from_ordered_bits(bits)));
        }
    }

    /// Returns the mean of the summed values, padded with `least` to a total count of `mass`, which may be fractional.
    fn mean(&self, least: f64, mass: f64) -> f64 {
        let (Some(sum), Some(filler), Some(mass)) = (self.sum.total(), Dyadic::finite(least), Dyadic::finite(mass))
        else {
            return self.sum.over(self.count.max(1)) + least;
        };
        (sum + &(mass.clone() - self.count.into()) * &filler).over(&mass).unwrap_or(least)
    }
}

impl ShortfallState {
    fn push(&mut self, values: &[f64]) {
        self.quantile.push(values);
        if let Some(window) = self.quantile.windows.first() {
            self.above.add_above(window.range.last(), values.iter().map(|x| bits_of(*x)));
        }
    }
}

/// Whether a window has kept its values, or they are all equal.
fn is_resolved(window: &RankWindow) -> bool {
    window.counts.is_empty() || window.ones & window.zeros == 0
}

impl ShortfallAggregator {
    /// Returns the rank of the least value of the tail, and the number of values in the tail.
    fn tail(&self, count: u64) -> (u64, f64) {
        let below = self.p * count as f64;
        ((below as u64).min(count.saturating_sub(1)), count as f64 - below)
    }
}

impl Aggregator for ShortfallAggregator {
    type State = ShortfallState;

    fn add(&self, state: &mut ShortfallState, rows: &AggregateRows<'_>, row: usize) {
        state.push(&[Numeric::at(rows.values, row).float()]);
    }

    fn add_all(&self, state: &mut ShortfallState, column: &Column) -> bool {
        let Column::Float(floats) = column else { return false };
        state.push(floats);
        true
    }

    fn write(&self, state: &ShortfallState, out: &mut Vec<u8>) {
        state.quantile.write(out);
        put_count(out, state.above.count);
        state.above.sum.write(out);
    }

    fn absorb(&self, state: &mut ShortfallState, bytes: &mut &[u8]) -> Option<()> {
        state.quantile.absorb(bytes, 1)?;
        absorb_count(&mut state.above.count, bytes)?;
        state.above.sum.absorb(bytes)
    }

    fn result(&self, state: &ShortfallState, _: &Reduction) -> Result<AggregateResult, ReduceError> {
        const UNFINISHED: ReduceError = ReduceError::NeedsPasses("a shortfall");
        let (quantile, mut above) = (&state.quantile, state.above.clone());
        let (rank, mass) = self.tail(quantile.count);
        let (least, values) = match (quantile.whole_sketch(), quantile.windows.first()) {
            _ if quantile.count == 0 => return Ok(None.into()),
            (Some(sketch), _) if sketch.has_nan() => return Ok(Some(f64::NAN).into()),
            (None, Some(window)) if is_resolved(window) => {
                (window.narrow(rank).ok_or(UNFINISHED)?.first, window.values[..].into())
            }
            (None, None) if quantile.values.len() as u64 == quantile.count => {
                let mut values = all_bits(&quantile.values);
                (*values.select_nth_unstable(rank as usize).1, values)
            }
            _ => return Err(UNFINISHED),
        };
        above.add_above(least, values.into_iter());
        Ok(Some(above.mean(from_ordered_bits(least), mass)).into())
    }

    fn heap_bytes(state: &ShortfallState) -> usize {
        QuantileAggregator::heap_bytes(&state.quantile) + state.above.sum.heap_bytes()
    }

    fn next_pass(&self, state: &ShortfallState) -> Option<(ShortfallState, bool)> {
        let (quantile, (rank, _)) = (&state.quantile, self.tail(state.quantile.count));
        let range = match quantile.whole_sketch().filter(|sketch| !sketch.has_nan()) {
            Some(sketch) => BitRange::bucket(sketch.at_rank(rank)?.0),
            None => quantile.narrow(rank)?,
        };
        let windows = vec![RankWindow { range, ..RankWindow::default() }];
        let next = ShortfallState { quantile: QuantileState { windows, ..Default::default() }, ..Default::default() };
        Some((next, !quantile.windows.first().is_some_and(is_resolved)))
    }
}
