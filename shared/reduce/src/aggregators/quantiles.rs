//! Computes quantiles. A group with few values keeps them all. A larger group uses a sketch for an estimate, or further
//! passes over the rows for an exact result.
//!
//! The first pass's sketch determines the 21 leading bits of the value at a rank. Each further pass looks only at the
//! values that start with the known bits, called a window. The pass keeps these values if there are few, and otherwise
//! builds a histogram of their next 15 bits, so there are at most four passes. "Few" refers to the count over all rows,
//! never within a shard.

mod interval;
mod shortfall;

pub(super) use interval::IntervalAggregator;
pub(super) use shortfall::ShortfallAggregator;

use super::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::ReduceError;
use crate::confidence::interval_ranks;
use crate::encoding::{
    Words, absorb_count, from_ordered_bits, ordered_bits, put, put_count, put_sorted, take, take_count, take_words,
};
use crate::lanes::Dense;
use crate::sketch;
use crate::sketch::{Sketch, SketchRepr};
use quipu_kernel::decimal::to_float;
use quipu_spec::block::Column;
use quipu_spec::job::{QuantileMethod, Reduction};

/// Maximum number of values that a group stores individually. Up to this count, the group's quantiles are exact after
/// one pass over the rows.
pub const VALUES_KEPT_MAX: usize = 65_536;
/// The number of values that are buffered before they are added to a sketch in one batch.
const BATCH: usize = 1_024;
/// Maximum number of values that a [`RankWindow`] stores individually. The limit ensures that the windows for 64
/// quantiles fit in a partial.
const WINDOW_VALUES_MAX: usize = 16_384;
const BITS_PER_PASS: u32 = 15;
/// The number of values that are compared with a [`RankWindow`] together. Most such chunks have no value in it.
const CHUNK_VALUES: usize = 32;

/// A quantile's probability and interpolation method.
type QuantileSpec = (f64, QuantileMethod);

/// Returns the two adjacent ranks, among `count` sorted values, between which a quantile lies, and the quantile's
/// fractional distance from the lower rank.
fn ranks((p, method): QuantileSpec, count: u64) -> ([u64; 2], f64) {
    let last = count.saturating_sub(1);
    let position = p * last as f64;
    let position = match method {
        QuantileMethod::Linear => position,
        QuantileMethod::Lower => position.floor(),
        QuantileMethod::Higher => position.ceil(),
        QuantileMethod::Nearest => position.round_ties_even(),
        QuantileMethod::CiLow => interval_ranks(p, count)[0].max(0.0),
        QuantileMethod::CiHigh => interval_ranks(p, count)[1].max(0.0),
        QuantileMethod::HazenLow => (p * count as f64 - 1.0).max(0.0),
        QuantileMethod::HazenHigh => p * count as f64,
    };
    ([position.floor(), position.ceil()].map(|rank| (rank as u64).min(last)), position.fract())
}

/// Returns the infinite end of a confidence interval that reaches beyond the least or the greatest of `count` values.
fn unbounded_end((p, method): QuantileSpec, count: u64) -> Option<f64> {
    match method {
        QuantileMethod::CiLow if interval_ranks(p, count)[0] < 0.0 => Some(f64::NEG_INFINITY),
        QuantileMethod::CiHigh if interval_ranks(p, count)[1] > count as f64 - 1.0 => Some(f64::INFINITY),
        _ => None,
    }
}

/// Interpolates linearly between `low` and `high`. It computes from the nearer endpoint, so that rounding never puts
/// the result outside the interval.
fn interpolate(low: f64, high: f64, share: f64) -> f64 {
    let width = high - low;
    if low == high {
        low
    } else if !width.is_finite() {
        low * (1.0 - share) + high * share
    } else if share < 0.5 {
        low + width * share
    } else {
        high - width * (1.0 - share)
    }
}

/// Maps `x` to an integer that sorts like the float. -0 and +0 map to the same integer.
#[inline(always)]
fn bits_of(x: f64) -> u64 {
    ordered_bits(x + 0.0)
}

#[multiversion::multiversion(targets("x86_64+avx2"))]
fn all_bits(values: &[f64]) -> Words {
    let mut all = Words::from_elem(0, values.len());
    for (bits, x) in all.iter_mut().zip(values) {
        *bits = bits_of(*x);
    }
    all
}

/// A range of floats: those whose sortable bit pattern equals `first` in all but the lowest `free` bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct BitRange {
    first: u64,
    free: u32,
}

impl BitRange {
    /// Returns a range that holds the sketch's bucket of `x`.
    fn bucket(x: f64) -> Self {
        Self { first: bits_of(x) >> sketch::SHIFT << sketch::SHIFT, free: sketch::SHIFT }
    }

    fn last(self) -> u64 {
        self.first | ((1 << self.free) - 1)
    }
}

/// The values that one pass over the rows finds within a [`BitRange`], and the number of values below that range.
#[derive(Clone, Debug, Default)]
struct RankWindow {
    range: BitRange,
    below: u64,
    /// `ones` marks the bits that are 1 in some value of the range, and `zeros` the bits that are 0 in some value. If
    /// the two masks do not overlap, all values in the range are equal.
    ones: u64,
    zeros: u64,
    values: Vec<u64>,
    /// A histogram of the next [`BITS_PER_PASS`] bits of the values. Empty while the values themselves are kept.
    counts: Vec<u64>,
}

impl RankWindow {
    fn free_after(&self) -> u32 {
        self.range.free.saturating_sub(BITS_PER_PASS)
    }

    #[inline(always)]
    fn contains(&self, bits: u64) -> bool {
        (bits ^ self.range.first) >> self.range.free == 0
    }

    #[inline(always)]
    fn add(&mut self, bits: u64) {
        self.below = self.below.wrapping_add(u64::from(bits < self.range.first));
        if self.contains(bits) {
            self.insert(bits);
        }
    }

    fn insert(&mut self, bits: u64) {
        (self.ones, self.zeros) = (self.ones | bits, self.zeros | !bits);
        let bin = ((bits ^ self.range.first) >> self.free_after()) as usize;
        match self.counts.get_mut(bin) {
            Some(count) => *count += 1,
            None => self.values.push(bits),
        }
        if self.values.len() > WINDOW_VALUES_MAX {
            self.begin_counts();
        }
    }

    fn begin_counts(&mut self) {
        self.counts.resize(1 << (self.range.free - self.free_after()), 0);
        std::mem::take(&mut self.values).into_iter().for_each(|bits| self.insert(bits));
    }

    /// If the value at `rank` lies in this window, returns a narrower bit range that contains the value.
    fn narrow(&self, rank: u64) -> Option<BitRange> {
        let rank = rank.checked_sub(self.below)?;
        if rank < self.values.len() as u64 {
            return Some(BitRange { first: *self.values.clone().select_nth_unstable(rank as usize).1, free: 0 });
        }
        let mut passed = 0_u64;
        let bin = self.counts.iter().position(|count| {
            passed = passed.saturating_add(*count);
            passed > rank
        })?;
        Some(match self.ones & self.zeros {
            0 => BitRange { first: self.ones, free: 0 },
            _ => BitRange { first: self.range.first | (bin as u64) << self.free_after(), free: self.free_after() },
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        put(out, &(self.ones, self.zeros, !self.counts.is_empty()));
        self.counts.iter().chain([&self.below]).for_each(|count| put_count(out, *count));
        put_sorted(out, &mut self.values.clone());
    }

    fn absorb(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let (ones, zeros, has_counts): (u64, u64, bool) = take(bytes)?;
        (self.ones, self.zeros) = (self.ones | ones, self.zeros | zeros);
        if has_counts {
            self.begin_counts();
            self.counts.iter_mut().try_for_each(|count| absorb_count(count, bytes))?;
        }
        absorb_count(&mut self.below, bytes)?;
        take_words(bytes)?.for_each(|bits| self.add(bits));
        Some(())
    }
}

/// Like [`RankWindow::add`] for each value.
#[multiversion::multiversion(targets("x86_64+avx2"))]
fn add_chunks(window: &mut RankWindow, chunks: &[[f64; CHUNK_VALUES]]) {
    let (first, last) = (window.range.first, window.range.last());
    for chunk in chunks {
        let (below, above) = chunk.iter().map(|x| bits_of(*x)).fold((0_u64, 0_u64), |(below, above), bits| {
            (below.wrapping_add((bits < first).into()), above.wrapping_add((bits > last).into()))
        });
        if below + above == CHUNK_VALUES as u64 {
            window.below = window.below.wrapping_add(below);
        } else {
            chunk.iter().for_each(|x| window.add(bits_of(*x)));
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct QuantileAggregator {
    pub(super) exact: bool,
    pub(super) questions: Vec<QuantileSpec>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct QuantileState {
    count: u64,
    /// All values of the group while there is no sketch. Afterwards, a buffer of the values not yet added to the
    /// sketch.
    values: Vec<f64>,
    sketch: Option<Box<Sketch>>,
    sketch_bytes: usize,
    /// The value ranges that are searched for exact quantiles in the second and later passes over the rows. In those
    /// passes, `values` is not used.
    windows: Vec<RankWindow>,
}

impl QuantileState {
    #[inline(always)]
    fn push(&mut self, values: &[f64]) {
        self.count += values.len() as u64;
        if self.windows.is_empty() {
            self.values.extend_from_slice(values);
            self.bound();
        }
        let (chunks, rest) = values.as_chunks();
        for window in &mut self.windows {
            if !chunks.is_empty() {
                add_chunks(window, chunks);
            }
            rest.iter().for_each(|x| window.add(bits_of(*x)));
        }
    }

    #[inline(always)]
    fn values_max(&self) -> usize {
        if self.sketch.is_some() { BATCH } else { VALUES_KEPT_MAX }
    }

    #[inline(always)]
    fn bound(&mut self) {
        if self.values.len() > self.values_max() {
            self.fill_sketch();
        }
    }

    fn fill_sketch(&mut self) {
        let sketch = self.sketch.get_or_insert_default();
        self.values.chunks(4 * BATCH).for_each(|values| sketch.push(values, Dense));
        self.sketch_bytes = sketch.memory_bytes();
        self.values.clear();
        self.values.shrink_to(4 * BATCH);
    }

    /// Returns a copy of the sketch that also includes the buffered values, or `None` if the group has no sketch.
    fn whole_sketch(&self) -> Option<Box<Sketch>> {
        let mut sketch = self.sketch.clone()?;
        sketch.push(&self.values, Dense);
        Some(sketch)
    }

    fn narrow(&self, rank: u64) -> Option<BitRange> {
        self.windows.iter().filter_map(|window| window.narrow(rank)).min_by_key(|range| range.free)
    }

    fn write(&self, out: &mut Vec<u8>) {
        put_count(out, self.count);
        out.push(self.sketch.is_some().into());
        if let Some(sketch) = self.whole_sketch() {
            put(out, &sketch.to_repr());
        }
        let kept: &[f64] = if self.sketch.is_none() { &self.values } else { &[] };
        put_sorted(out, &mut all_bits(kept));
        put_count(out, self.windows.len() as u64);
        for window in &self.windows {
            put(out, &(window.range.first, window.range.free));
            window.write(out);
        }
    }

    fn absorb(&mut self, bytes: &mut &[u8], windows_max: u64) -> Option<()> {
        absorb_count(&mut self.count, bytes)?;
        if take::<bool>(bytes)? {
            let repr: SketchRepr = take(bytes)?;
            self.sketch.get_or_insert_default().merge(&Sketch::from_repr(&repr)?);
            self.fill_sketch();
        }
        self.values.extend(take_words(bytes)?.map(from_ordered_bits));
        self.bound();
        let windows = take_count(bytes).filter(|windows| *windows <= windows_max)?;
        for position in 0..windows as usize {
            let (first, free) = take::<(u64, u32)>(bytes).filter(|(_, free)| *free <= sketch::SHIFT)?;
            let range = BitRange { first, free };
            if position == self.windows.len() {
                self.windows.push(RankWindow { range, ..RankWindow::default() });
            }
            self.windows.get_mut(position).filter(|window| window.range == range)?.absorb(bytes)?;
        }
        Some(())
    }
}

/// Builds and serializes a quantile state from a sketch of `count` values.
pub(crate) fn state_of_sketch(count: u64, sketch: Sketch) -> Vec<u8> {
    let mut bytes = Vec::new();
    QuantileState { count, sketch: Some(Box::new(sketch)), ..QuantileState::default() }.write(&mut bytes);
    bytes
}

impl Aggregator for QuantileAggregator {
    type State = QuantileState;
    const WORDS_KEPT: Option<usize> = Some(VALUES_KEPT_MAX);

    #[inline(always)]
    fn add(&self, state: &mut QuantileState, rows: &AggregateRows<'_>, row: usize) {
        state.push(&[Numeric::at(rows.values, row).float()]);
    }

    fn words(&self, column: &Column) -> Option<Vec<u64>> {
        Some(match column {
            Column::Float(all) => all.iter().map(|x| x.to_bits()).collect(),
            Column::Int(all) => all.iter().map(|x| (*x as f64).to_bits()).collect(),
            Column::Decimal(all) => all.iter().map(|x| to_float(x).to_bits()).collect(),
            _ => return None,
        })
    }

    fn add_words(&self, state: &mut QuantileState, words: &[u64]) {
        state.push(bytemuck::cast_slice(words));
    }

    #[inline(always)]
    fn add_word_quickly(&self, state: &mut QuantileState, word: u64) -> bool {
        let x = f64::from_bits(word);
        if state.windows.is_empty() {
            if state.values.len() >= state.values.capacity().min(state.values_max()) {
                return false;
            }
            state.values.push(x);
        } else if state.windows.iter().any(|window| window.contains(bits_of(x))) {
            return false;
        } else {
            state.windows.iter_mut().for_each(|window| window.add(bits_of(x)));
        }
        state.count += 1;
        true
    }

    fn add_all(&self, state: &mut QuantileState, column: &Column) -> bool {
        let Column::Float(floats) = column else { return false };
        state.push(floats);
        true
    }

    fn clear(state: &mut QuantileState) {
        (state.count, state.sketch, state.sketch_bytes) = (0, None, 0);
        state.values.clear();
        state.values.shrink_to(BATCH);
        state.windows.clear();
    }

    fn write(&self, state: &QuantileState, out: &mut Vec<u8>) {
        state.write(out);
    }

    fn absorb(&self, state: &mut QuantileState, bytes: &mut &[u8]) -> Option<()> {
        state.absorb(bytes, 2 * self.questions.len() as u64)
    }

    fn result(&self, state: &QuantileState, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        let question = if state.count > 0 { reduction.as_quantile() } else { None };
        let Some(question) = question else { return Ok(None.into()) };
        let (ranks, share) = ranks(question, state.count);
        let sketch = state.whole_sketch();
        let found = match &sketch {
            Some(sketch) if sketch.has_nan() => [Some(f64::NAN); 2],
            Some(_) if self.exact => [None; 2],
            Some(sketch) => ranks.map(|rank| sketch.at_rank(rank).map(|(x, _)| x)),
            None if !state.windows.is_empty() => ranks.map(|rank| {
                state.narrow(rank).filter(|range| range.free == 0).map(|range| from_ordered_bits(range.first))
            }),
            None if state.values.len() as u64 != state.count => return Err(ReduceError::DAMAGED),
            None if state.values.iter().fold(false, |has_nan, x| has_nan | x.is_nan()) => [Some(f64::NAN); 2],
            None => {
                let mut all = all_bits(&state.values);
                let (_, low, above) = all.select_nth_unstable(ranks[0] as usize);
                let high = if ranks[0] == ranks[1] { Some(*low) } else { above.iter().copied().min() };
                [Some(*low), high].map(|bits| bits.map(from_ordered_bits))
            }
        };
        let [Some(low), Some(high)] = found else { return Err(ReduceError::NeedsPasses("an exact quantile")) };
        let value = unbounded_end(question, state.count).unwrap_or_else(|| interpolate(low, high, share));
        let errors = sketch.iter().flat_map(|sketch| ranks.map(|rank| sketch.at_rank(rank))).flatten();
        let error = errors.map(|(_, error)| error).fold(0.0, f64::max);
        Ok(if error > 0.0 && value.is_finite() {
            AggregateResult::Estimate { value, error }
        } else {
            Some(value).into()
        })
    }

    #[inline(always)]
    fn heap_bytes(state: &QuantileState) -> usize {
        let windows: usize = state.windows.iter().map(|window| window.values.capacity() + window.counts.len()).sum();
        (state.values.capacity() + windows) * size_of::<u64>() + state.sketch_bytes
    }

    fn next_pass(&self, state: &QuantileState) -> Option<(QuantileState, bool)> {
        let sketch = state.whole_sketch().filter(|sketch| self.exact && !sketch.has_nan());
        let narrow = |rank: u64| match &sketch {
            Some(sketch) => sketch.at_rank(rank).map(|(near, _)| BitRange::bucket(near)),
            None => state.narrow(rank),
        };
        let all_ranks = self.questions.iter().flat_map(|question| ranks(*question, state.count).0);
        let mut ranges: Vec<BitRange> = all_ranks.map(narrow).collect::<Option<_>>()?;
        ranges.sort_unstable();
        ranges.dedup();
        let is_wanted = ranges.iter().any(|range| range.free > 0);
        let windows = ranges.into_iter().map(|range| RankWindow { range, ..RankWindow::default() }).collect();
        Some((QuantileState { windows, ..QuantileState::default() }, is_wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_fill_a_window_like_single_values() {
        let values = Vec::from_iter((0..50_001_i32).map(|row| match row % 1_009 {
            0 => f64::NAN,
            1 => -0.0,
            2 => f64::NEG_INFINITY,
            3 => 1_026.0_f64.next_down(),
            _ => f64::from(row * 7_919 % 20_001 - 10_000) / 8.0,
        }));
        for center in [0.0, -1_024.0, 1_024.0, 3.125] {
            let written = |chunk_values: usize| {
                let window = RankWindow { range: BitRange::bucket(center), ..RankWindow::default() };
                let (mut state, mut bytes) =
                    (QuantileState { windows: vec![window], ..Default::default() }, Vec::new());
                values.chunks(chunk_values).for_each(|chunk| state.push(chunk));
                assert!(!state.windows[0].values.is_empty());
                state.write(&mut bytes);
                bytes
            };
            assert_eq!(written(4_096), written(1), "around {center}");
        }
    }
}
