//! The shortest coverage interval: the closest two values whose ranks differ by `round(p * n)`.
//!
//! Above [`super::VALUES_KEPT_MAX`] values, it is found by branch and bound. A pass divides the values into bins, which
//! bound the width of every candidate. The next pass divides only the two zones in which the ends can still lie. If the
//! last pass leaves several candidates, the result has the full coverage, and is at most two bins too wide.

use super::{BitRange, QuantileAggregator, QuantileState, all_bits};
use crate::ReduceError;
use crate::aggregators::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::encoding::{absorb_count, from_ordered_bits, put, put_count, take, take_count};
use crate::json::float_json;
use crate::radix::sort_words;
use quipu_spec::block::Column;
use quipu_spec::job::{IntervalEnd, Reduction};
use std::ops::Range;

/// A bin, with the ranks of its values.
type RankedBin = (Range<u64>, Bin);

const ZONE_BINS: usize = 8_192;
/// The maximum number of passes after the first.
const DEPTH_MAX: u8 = 3;

#[derive(Clone, Debug)]
pub(in crate::aggregators) struct IntervalAggregator {
    pub(in crate::aggregators) p: f64,
}

#[derive(Clone, Debug, Default)]
pub(in crate::aggregators) struct IntervalState {
    /// The values of the first pass. Later passes use only its count.
    all: QuantileState,
    /// The number of times that the zones were narrowed; 0 in the first pass, which has none.
    depth: u8,
    /// The zones of the lower and the upper end.
    zones: [Zone; 2],
}

/// A number of values, with inclusive bounds.
#[derive(Clone, Copy, Debug)]
struct Bin {
    count: u64,
    min: f64,
    max: f64,
}

/// The values from `min` to `max` in bins of equal width, and the number of values below them.
#[derive(Clone, Debug, Default)]
struct Zone {
    min: f64,
    max: f64,
    below: u64,
    bins: Vec<Bin>,
}

impl Zone {
    fn insert(&mut self, more: Bin) {
        if self.bins.is_empty() {
            self.bins = vec![Bin { count: 0, min: f64::INFINITY, max: f64::NEG_INFINITY }; ZONE_BINS];
        }
        // Differences of halves cannot overflow.
        let share = (0.5 * more.min - 0.5 * self.min) / (0.5 * self.max - 0.5 * self.min);
        let bin = &mut self.bins[((share * ZONE_BINS as f64) as usize).min(ZONE_BINS - 1)];
        (bin.min, bin.max) = (bin.min.min(more.min), bin.max.max(more.max));
        bin.count = bin.count.saturating_add(more.count);
    }

    fn filled(&self) -> impl Iterator<Item = Bin> {
        self.bins.iter().copied().filter(|bin| bin.count > 0)
    }
}

/// Returns each of the ascending `bins` with the ranks of its values, which begin at `first`.
fn ranked(mut first: u64, bins: impl Iterator<Item = Bin>) -> Vec<(Range<u64>, Bin)> {
    let with_ranks = |bin: Bin| {
        let end = first.saturating_add(bin.count);
        (std::mem::replace(&mut first, end)..end, bin)
    };
    bins.map(with_ranks).collect()
}

impl IntervalState {
    fn push(&mut self, values: &[f64]) {
        if self.depth == 0 {
            return self.all.push(values);
        }
        self.all.count += values.len() as u64;
        for zone in &mut self.zones {
            for x in values.iter().map(|x| x + 0.0) {
                zone.below += u64::from(x < zone.min);
                if (zone.min..=zone.max).contains(&x) {
                    zone.insert(Bin { count: 1, min: x, max: x });
                }
            }
        }
    }

    /// Returns the bins in which the lower and the upper end can lie, or `None` if a value is not finite.
    fn bins(&self) -> Option<[Vec<RankedBin>; 2]> {
        let all = if self.depth > 0 {
            return Some(self.zones.each_ref().map(|zone| ranked(zone.below, zone.filled())));
        } else if let Some(sketch) = self.all.whole_sketch() {
            let (least, greatest) = sketch.finite_range()?;
            let bin = |(near, count): (f64, u64)| {
                let bucket = BitRange::bucket(near);
                let [min, max] = [bucket.first, bucket.last()].map(from_ordered_bits);
                Bin { count, min: min.max(least), max: max.min(greatest) }
            };
            ranked(0, sketch.buckets().filter(|(_, count)| *count > 0).map(bin))
        } else if self.all.values.iter().all(|x| x.is_finite()) {
            let mut values = all_bits(&self.all.values);
            sort_words(&mut values);
            ranked(0, values.into_iter().map(from_ordered_bits).map(|x| Bin { count: 1, min: x, max: x }))
        } else {
            return None;
        };
        Some([all.clone(), all])
    }
}

/// What one pass has found out about the interval.
struct Search {
    /// The shortest interval that is known to have the coverage.
    ends: [f64; 2],
    /// The zones of another pass, if one is needed.
    narrowed: Option<[Zone; 2]>,
}

impl IntervalAggregator {
    /// Returns `None` if there is no value, or one is not finite.
    fn search(&self, state: &IntervalState) -> Option<Search> {
        let span = ((self.p * state.all.count as f64 + 0.5) as u64).min(state.all.count.checked_sub(1)?);
        let [lows, highs] = state.bins()?;
        let (mut pairs, mut highs) = (Vec::new(), &highs[..]);
        for (ranks, low) in lows {
            let [start, end] = [ranks.start, ranks.end].map(|rank| rank.saturating_add(span));
            highs = &highs[highs.iter().take_while(|(ranks, _)| ranks.end <= start).count()..];
            pairs.extend(highs.iter().take_while(|(ranks, _)| ranks.start < end).map(|(_, high)| [low, *high]));
        }
        let widest = pairs.iter().map(|[low, high]| [low.min, high.max]);
        let ends = widest.min_by(|a, b| (a[1] - a[0]).total_cmp(&(b[1] - b[0])))?;
        let width = ends[1] - ends[0];
        pairs.retain(|[low, high]| high.min - low.max <= width);
        let may_shrink = state.depth < DEPTH_MAX && pairs.iter().any(|[low, high]| high.min - low.max < width);
        let (first, last) = pairs.first().zip(pairs.last())?;
        let zones = [0, 1].map(|end| Zone { min: first[end].min, max: last[end].max, ..Zone::default() });
        // The bounds of a sketch's buckets are not among the values, so they cannot be the result.
        Some(Search { ends, narrowed: (may_shrink || state.all.sketch.is_some()).then_some(zones) })
    }
}

impl Aggregator for IntervalAggregator {
    type State = IntervalState;

    fn add(&self, state: &mut IntervalState, rows: &AggregateRows<'_>, row: usize) {
        state.push(&[Numeric::at(rows.values, row).float()]);
    }

    fn add_all(&self, state: &mut IntervalState, column: &Column) -> bool {
        let Column::Float(floats) = column else { return false };
        state.push(floats);
        true
    }

    fn write(&self, state: &IntervalState, out: &mut Vec<u8>) {
        state.all.write(out);
        out.push(state.depth);
        if state.depth == 0 {
            return;
        }
        for zone in &state.zones {
            put(out, &(zone.min, zone.max));
            put_count(out, zone.below);
            put_count(out, zone.filled().count() as u64);
            zone.filled().for_each(|bin| put(out, &(bin.count, bin.min, bin.max)));
        }
    }

    fn absorb(&self, state: &mut IntervalState, bytes: &mut &[u8]) -> Option<()> {
        state.all.absorb(bytes, 0)?;
        let depth = take::<u8>(bytes).filter(|depth| *depth <= DEPTH_MAX)?;
        if depth == 0 {
            return Some(());
        }
        let is_first = std::mem::replace(&mut state.depth, depth) == 0;
        for zone in &mut state.zones {
            let known = (zone.min, zone.max);
            (zone.min, zone.max) = take::<(f64, f64)>(bytes).filter(|range| is_first || *range == known)?;
            absorb_count(&mut zone.below, bytes)?;
            for _ in 0..take_count(bytes)? {
                let (count, min, max) = take(bytes)?;
                zone.insert(Bin { count, min, max });
            }
        }
        Some(())
    }

    fn result(&self, state: &IntervalState, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        let [low, high] = match self.search(state) {
            None if state.all.count == 0 => return Ok(None.into()),
            None => [f64::NAN; 2],
            Some(Search { ends, narrowed: None }) => ends,
            Some(_) => return Err(ReduceError::NeedsPasses("an interval")),
        };
        Ok(match reduction {
            Reduction::Interval { end: Some(IntervalEnd::Low), .. } => Some(low).into(),
            Reduction::Interval { end: Some(IntervalEnd::High), .. } => Some(high).into(),
            _ => AggregateResult::Json(format!(r#"{{"low":{},"high":{}}}"#, float_json(low), float_json(high))),
        })
    }

    fn heap_bytes(state: &IntervalState) -> usize {
        let bins: usize = state.zones.iter().map(|zone| size_of_val(&*zone.bins)).sum();
        QuantileAggregator::heap_bytes(&state.all) + bins
    }

    fn next_pass(&self, state: &IntervalState) -> Option<(IntervalState, bool)> {
        if state.depth == 0 && state.all.sketch.is_none() {
            return None;
        }
        let narrowed = self.search(state)?.narrowed;
        let is_wanted = narrowed.is_some();
        // A finished search repeats its last pass, so that the passes of other reductions do not change its result.
        let same = state.zones.each_ref().map(|zone| Zone { min: zone.min, max: zone.max, ..Zone::default() });
        let (depth, zones) = (state.depth + u8::from(is_wanted), narrowed.unwrap_or(same));
        Some((IntervalState { all: QuantileState::default(), depth, zones }, is_wanted))
    }
}
