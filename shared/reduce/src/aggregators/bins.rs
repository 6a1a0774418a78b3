//! `histogram(auto, bins)`: a first pass over the rows finds the least and the greatest finite value, and a second pass
//! counts the values in each bin.

use super::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::ReduceError;
use crate::encoding::{put, take};
use crate::histogram;
use crate::histogram::{Histogram, HistogramRepr};
use crate::lanes::Dense;
use quipu_spec::block::Column;
use quipu_spec::job::Reduction;

/// The number of values that are buffered before they are added to the histogram in one batch.
const BATCH: usize = 1_024;

#[derive(Clone, Debug)]
pub(super) struct BinsAggregator {
    pub(super) bins: u32,
}

#[derive(Clone, Debug, Default)]
pub(super) struct BinsState {
    /// In the first pass over the rows, the minimum and maximum seen so far. In the second pass, the histogram's outer
    /// edges.
    range: Option<(f64, f64)>,
    histogram: Option<Histogram>,
    waiting: Vec<f64>,
}

impl BinsState {
    fn widen(&mut self, x: f64) {
        if x.is_finite() {
            let x = x + 0.0;
            self.range = Some(self.range.map_or((x, x), |(lo, hi)| (lo.min(x), hi.max(x))));
        }
    }

    fn counted(&self) -> Option<Histogram> {
        let mut histogram = self.histogram.clone()?;
        histogram.push(&self.waiting, Dense);
        Some(histogram)
    }
}

impl BinsAggregator {
    /// Returns the histogram's range. A range that is too narrow for its bins, such as a single value, is widened on
    /// both sides.
    fn edges(&self, state: &BinsState) -> Result<(f64, f64), ReduceError> {
        let fitting = |lo, hi| histogram::check(lo, hi, self.bins).map(|()| (lo, hi));
        let (lo, hi) = state.range.unwrap_or((0.0, 1.0));
        let margin = (lo.abs() * 1e-9).max(0.5);
        fitting(lo, hi).or_else(|error| fitting(lo - margin, hi + margin).map_err(|_| error))
    }
}

impl Aggregator for BinsAggregator {
    type State = BinsState;

    fn add(&self, state: &mut BinsState, rows: &AggregateRows<'_>, row: usize) {
        let x = Numeric::at(rows.values, row).float();
        let Some(histogram) = &mut state.histogram else { return state.widen(x) };
        state.waiting.push(x);
        if state.waiting.len() == BATCH {
            histogram.push(&state.waiting, Dense);
            state.waiting.clear();
        }
    }

    fn add_all(&self, state: &mut BinsState, column: &Column) -> bool {
        let (Some(histogram), Column::Float(floats)) = (&mut state.histogram, column) else { return false };
        histogram.push(floats, Dense);
        true
    }

    fn write(&self, state: &BinsState, out: &mut Vec<u8>) {
        put(out, &(state.range, state.counted().map(|histogram| histogram.to_repr())));
    }

    fn absorb(&self, state: &mut BinsState, bytes: &mut &[u8]) -> Option<()> {
        let (range, repr): (Option<(f64, f64)>, Option<HistogramRepr>) = take(bytes)?;
        let Some((lo, hi)) = range else { return repr.is_none().then_some(()) };
        state.widen(lo);
        state.widen(hi);
        if let Some(repr) = repr {
            histogram::check(lo, hi, self.bins).ok()?;
            if state.range != range {
                return None;
            }
            let empty = Histogram::new(lo, hi, self.bins);
            let theirs = empty.clone().with_repr(repr)?;
            state.histogram.get_or_insert(empty).merge(&theirs);
        }
        Some(())
    }

    fn result(&self, state: &BinsState, _: &Reduction) -> Result<AggregateResult, ReduceError> {
        self.edges(state)?;
        let histogram = state.counted().ok_or(ReduceError::NeedsPasses("a histogram without edges"))?;
        Ok(AggregateResult::Json(histogram.to_json().to_string()))
    }

    fn heap_bytes(state: &BinsState) -> usize {
        state.histogram.as_ref().map_or(0, Histogram::memory_bytes)
    }

    fn next_pass(&self, state: &BinsState) -> Option<(BinsState, bool)> {
        let (lo, hi) = self.edges(state).ok()?;
        let histogram = Some(Histogram::new(lo, hi, self.bins));
        Some((BinsState { range: Some((lo, hi)), histogram, waiting: Vec::new() }, state.histogram.is_none()))
    }
}
