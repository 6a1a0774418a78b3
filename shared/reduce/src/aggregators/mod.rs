//! Aggregators that are exact, so that neither the order of rows nor the order of merging affects a result.
//!
//! An [`Aggregator`] defines the state of one group. [`Accumulators`] holds the states of many groups for all results of a
//! job, aggregator by aggregator, so that a block takes one loop for each. States are merged only through their bytes.

mod bins;
mod distinct;
mod dyadic;
mod product;
mod quantiles;
mod ranked;
mod sums;
mod totals;

pub use quantiles::VALUES_KEPT_MAX;
pub(super) use quantiles::state_of_sketch;

use super::kernels::count_valid;
use super::prefetch::{ROWS_AHEAD, is_beyond_cache, prefetch};
use super::{DISTINCT_EXACT_MAX, ReduceError};
use quipu_kernel::decimal::to_float;
use quipu_spec::block::{Block, Column, Decimals, RowState, Values};
use quipu_spec::job::{ColumnType, Reduction, ResultEstimates, Scalar};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::fmt::Debug;
use totals::{Needs, Totals, TotalsLayout};

/// The group index of an excluded row.
pub(super) const NO_GROUP: u32 = u32::MAX;
const SIGN: u64 = 1 << 63;

/// An aggregator's view of a block.
struct AggregateRows<'a> {
    block: &'a Block,
    values: &'a Values,
    /// The second column of an aggregator that has two; otherwise `values`.
    second: &'a Values,
    /// The rows' offsets in the source's block, if they are a selection from it.
    offsets: Option<&'a [u32]>,
}

impl AggregateRows<'_> {
    /// Returns the global number of a row.
    fn number(&self, row: usize) -> u64 {
        self.values.first_row + self.offsets.map_or(row as u64, |offsets| offsets[row].into())
    }
}

/// The result of a reduction.
pub(super) enum AggregateResult {
    Scalar(Scalar),
    /// A JSON document, as text.
    Json(String),
    /// A quantile that is up to `error` from the exact one.
    Estimate {
        value: f64,
        error: f64,
    },
}

impl AggregateResult {
    /// Adds the result `name` to `estimates` if it is an estimate.
    #[inline]
    pub(super) fn note_estimate(&self, name: &str, reduction: &Reduction, estimates: &mut ResultEstimates) {
        match (self, reduction) {
            (Self::Estimate { error, .. }, _) => estimates.add_quantile(name, *error),
            (Self::Scalar(Scalar::Int(count)), Reduction::Distinct) if *count > DISTINCT_EXACT_MAX as i64 => {
                estimates.distinct_counts.insert(name.to_owned());
            }
            _ => {}
        }
    }
}

impl From<Option<f64>> for AggregateResult {
    fn from(x: Option<f64>) -> Self {
        Self::Scalar(x.map_or(Scalar::Empty, |x| Scalar::Float(quipu_kernel::math::canonical(x))))
    }
}

trait Aggregator: Clone + Debug + Send + Sync + 'static {
    type State: Clone + Debug + Default + Send + Sync;

    /// Adds a row that has a value.
    fn add(&self, state: &mut Self::State, rows: &AggregateRows<'_>, row: usize);
    /// Adds a value as [`Self::add`] would, if that is fast and does not change [`Self::heap_bytes`]. Returns whether
    /// it did.
    #[inline(always)]
    fn add_quickly(&self, _state: &mut Self::State, _x: Numeric) -> bool {
        false
    }
    /// Like [`Self::add_quickly`], for a decimal.
    #[inline(always)]
    fn add_units(&self, _state: &mut Self::State, _units: i64, _scale: u8) -> bool {
        false
    }
    /// The totals that the aggregator needs, if [`Totals`] can collect them.
    const NEEDS: Option<Needs> = None;
    /// Adds rows that were summarised as totals.
    fn add_totals(&self, _state: &mut Self::State, _layout: TotalsLayout, _totals: &[i64]) {}
    /// Adds a block whose rows all have values, if there is a faster way than row by row. Returns whether it did.
    fn add_all(&self, _state: &mut Self::State, _column: &Column) -> bool {
        false
    }
    /// Appends the serialized state. The same rows always give the same bytes.
    fn write(&self, state: &Self::State, out: &mut Vec<u8>);
    /// Merges the state at the front of `bytes`. Returns `None` if the bytes are invalid.
    fn absorb(&self, state: &mut Self::State, bytes: &mut &[u8]) -> Option<()>;
    fn result(&self, state: &Self::State, reduction: &Reduction) -> Result<AggregateResult, ReduceError>;
    /// Returns the result as units and scale, if it is an int or a decimal that needs no further computation.
    fn short_result(&self, _state: &Self::State, _reduction: &Reduction) -> Option<(i64, u8)> {
        None
    }
    /// Prefetches the state's heap data.
    fn prefetch_heap(_state: &Self::State) {}
    /// Returns the bytes of the state's heap data.
    fn heap_bytes(_state: &Self::State) -> usize {
        0
    }
    /// Returns the state that a further pass starts from, and whether this aggregator needs that pass. The given state
    /// must cover all rows.
    fn next_pass(&self, _state: &Self::State) -> Option<(Self::State, bool)> {
        None
    }
}

/// Whether the states of a group need a further pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PassNeed {
    /// The states would start the pass empty.
    Nothing,
    /// The states have their results, but must carry them into the pass if other states need it.
    Settled,
    Wanted,
}

/// The type-erased states of one aggregator.
trait AnyStates: Debug + Send + Sync {
    fn boxed(&self) -> Box<dyn AnyStates>;
    fn resize(&mut self, groups: usize);
    fn push(&mut self, rows: &AggregateRows<'_>, groups: Option<&[u32]>);
    fn write(&self, group: usize, out: &mut Vec<u8>);
    fn absorb(&mut self, group: usize, bytes: &mut &[u8]) -> Option<()>;
    fn result(&self, group: usize, reduction: &Reduction) -> Result<AggregateResult, ReduceError>;
    fn short_result(&self, group: usize, reduction: &Reduction) -> Option<(i64, u8)>;
    fn write_next_pass(&self, group: usize, out: &mut Vec<u8>) -> PassNeed;
    fn reset(&mut self, group: usize);
    fn memory_bytes(&self) -> usize;
}

impl Clone for Box<dyn AnyStates> {
    fn clone(&self) -> Self {
        self.boxed()
    }
}

#[derive(Clone, Debug)]
struct AggregatorStates<L: Aggregator> {
    aggregator: L,
    groups: usize,
    /// The states of the first groups. A group needs no state while `totals` holds all its rows.
    states: Vec<L::State>,
    totals: Totals,
    heap_bytes: usize,
}

impl<L: Aggregator> AggregatorStates<L> {
    #[inline(always)]
    fn change<T>(&mut self, group: usize, change: impl FnOnce(&L, &mut L::State) -> T) -> T {
        if group >= self.states.len() {
            self.make_states();
        }
        let state = &mut self.states[group];
        let before = L::heap_bytes(state);
        let result = change(&self.aggregator, state);
        let after = L::heap_bytes(state);
        if after != before {
            self.heap_bytes = (self.heap_bytes + after).saturating_sub(before);
        }
        result
    }

    /// Adds each value of a block to its group. Values that `add_quickly` refuses take the general path.
    #[inline(always)]
    fn push_each<T: Copy>(
        &mut self,
        rows: &AggregateRows<'_>,
        (groups, values): (&[u32], &[T]),
        add_quickly: impl Fn(&L, &mut L::State, T) -> bool,
    ) {
        self.make_states();
        let ahead = self.groups_ahead(groups);
        let (aggregator, states, mut refused) = (&self.aggregator, &mut self.states[..], Vec::new());
        for (row, (group, value)) in groups.iter().zip(values).enumerate() {
            if let Some(state) = ahead.get(row).and_then(|group| states.get(*group as usize)) {
                prefetch(state);
            }
            // There is no state at `NO_GROUP`.
            if states.get_mut(*group as usize).is_some_and(|state| !add_quickly(aggregator, state, *value)) {
                refused.push(row);
            }
        }
        for (place, row) in refused.iter().copied().enumerate() {
            if !ahead.is_empty()
                && let Some(later) = refused.get(place + ROWS_AHEAD / 2)
            {
                L::prefetch_heap(&self.states[groups[*later] as usize]);
            }
            self.change(groups[row] as usize, |aggregator, state| aggregator.add(state, rows, row));
        }
    }

    fn make_states(&mut self) {
        self.states.resize_with(self.groups, Default::default);
    }

    /// Adds a block to the totals. Returns `None`, and adds nothing, if its values are unsuitable.
    fn push_totals(&mut self, rows: &AggregateRows<'_>, groups: &[u32]) -> Option<()> {
        let terms = self.totals.terms(L::NEEDS?, [&rows.values.column, &rows.second.column], groups.len())?;
        if !self.totals.accepts(&terms) {
            self.move_totals();
        }
        for row in self.totals.add(terms, groups, self.groups) {
            self.change(groups[row] as usize, |aggregator, state| aggregator.add(state, rows, row));
        }
        Some(())
    }

    /// Moves the totals to the states.
    fn move_totals(&mut self) {
        let totals = std::mem::take(&mut self.totals);
        for group in 0..self.groups {
            if let Some((layout, own)) = totals.of(group) {
                self.change(group, |aggregator, state| aggregator.add_totals(state, layout, own));
            }
        }
    }

    /// Returns the state of a group, including the rows in its totals.
    #[inline(always)]
    fn state(&self, group: usize) -> Cow<'_, L::State> {
        let mut state = self.states.get(group).map_or_else(|| Cow::Owned(L::State::default()), Cow::Borrowed);
        if let Some((layout, totals)) = L::NEEDS.and_then(|_| self.totals.of(group)) {
            self.aggregator.add_totals(state.to_mut(), layout, totals);
        }
        state
    }

    /// Returns the group to prefetch at each row, or an empty slice if the states fit in the cache.
    fn groups_ahead<'a>(&self, groups: &'a [u32]) -> &'a [u32] {
        if is_beyond_cache(&self.states) { groups.get(ROWS_AHEAD..).unwrap_or_default() } else { &[] }
    }
}

impl<L: Aggregator> AnyStates for AggregatorStates<L> {
    fn boxed(&self) -> Box<dyn AnyStates> {
        Box::new(self.clone())
    }

    fn resize(&mut self, groups: usize) {
        self.groups = groups;
    }

    fn push(&mut self, rows: &AggregateRows<'_>, groups: Option<&[u32]>) {
        let (states, column) = ([&rows.values.states, &rows.second.states], &rows.values.column);
        let is_whole = states.iter().all(|states| count_valid(states) == states.len());
        if is_whole && groups.is_none() && self.change(0, |aggregator, state| aggregator.add_all(state, column)) {
            return;
        }
        let mut groups = groups.map_or_else(|| vec![0; states[0].len()].into(), Cow::Borrowed);
        if !is_whole {
            for states in states {
                for (group, state) in groups.to_mut().iter_mut().zip(states) {
                    *group = if *state == RowState::Valid { *group } else { NO_GROUP };
                }
            }
        }
        let groups = &groups[..];
        if self.push_totals(rows, groups).is_some() {
            return;
        }
        match column {
            Column::Float(all) => {
                self.push_each(rows, (groups, all), |own, state, x| own.add_quickly(state, Numeric::Float(x)));
            }
            Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => {
                self.push_each(rows, (groups, all), |own, state, x| own.add_quickly(state, Numeric::Int(x)));
            }
            Column::Boolean(all) => {
                self.push_each(rows, (groups, all), |own, state, x| own.add_quickly(state, Numeric::Int(x.into())));
            }
            Column::Decimal(Decimals::Scaled { units, scale }) => {
                self.push_each(rows, (groups, units), |own, state, units| own.add_units(state, units, *scale));
            }
            _ => self.push_each(rows, (groups, groups), |_, _, _| false),
        }
    }

    fn write(&self, group: usize, out: &mut Vec<u8>) {
        self.aggregator.write(&self.state(group), out);
    }

    fn absorb(&mut self, group: usize, bytes: &mut &[u8]) -> Option<()> {
        self.change(group, |aggregator, state| aggregator.absorb(state, bytes))
    }

    fn result(&self, group: usize, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        self.aggregator.result(&self.state(group), reduction)
    }

    fn short_result(&self, group: usize, reduction: &Reduction) -> Option<(i64, u8)> {
        if !self.totals.is_empty() {
            return None;
        }
        self.aggregator.short_result(self.states.get(group)?, reduction)
    }

    fn write_next_pass(&self, group: usize, out: &mut Vec<u8>) -> PassNeed {
        let (state, need) = match self.aggregator.next_pass(&self.state(group)) {
            None => (L::State::default(), PassNeed::Nothing),
            Some((state, false)) => (state, PassNeed::Settled),
            Some((state, true)) => (state, PassNeed::Wanted),
        };
        self.aggregator.write(&state, out);
        need
    }

    fn reset(&mut self, group: usize) {
        if !self.totals.is_empty() {
            self.move_totals();
        }
        self.change(group, |_, state| *state = L::State::default());
    }

    fn memory_bytes(&self) -> usize {
        size_of_val(&*self.states) + self.totals.memory_bytes() + self.heap_bytes
    }
}

/// The aggregator that computes a reduction. Reductions of one column with the same aggregator share their states.
#[derive(Clone, Copy, Debug, PartialEq)]
enum AggregatorKind {
    Count,
    Sum { floats: bool },
    DecimalSum,
    Spread,
    Pair { squares: bool },
    Product,
    Distinct,
    Quantiles { exact: bool },
    Bins(u32),
    Edge { last: bool },
    Bound { highest: bool, ty: ColumnType },
    Ranked { highest: bool, rows: Option<u32> },
}

impl AggregatorKind {
    fn of(reduction: &Reduction, ty: Option<ColumnType>, exact: bool) -> Self {
        use Reduction as R;
        match (reduction, ty) {
            (R::Sum | R::Mean, Some(ColumnType::Decimal(_))) => Self::DecimalSum,
            (R::Sum | R::Mean | R::Any | R::All, _) => Self::Sum { floats: ty == Some(ColumnType::Float) },
            (R::Variance | R::Stddev, _) => Self::Spread,
            (R::WeightedMean | R::Cov, _) => Self::Pair { squares: false },
            (R::Corr | R::Slope | R::Intercept, _) => Self::Pair { squares: true },
            (R::Product | R::Geomean, _) => Self::Product,
            (R::Distinct, _) => Self::Distinct,
            (R::Median | R::Quantile(_) | R::QuantileEstimate { .. }, _) => Self::Quantiles { exact },
            (R::QuantileBy { exact: own, .. }, _) => Self::Quantiles { exact: exact || *own },
            (R::AutoHistogram { bins }, _) => Self::Bins(*bins),
            (R::First | R::Last, _) => Self::Edge { last: *reduction == R::Last },
            (R::Min | R::Max, None | Some(ColumnType::Decimal(_) | ColumnType::String)) => {
                Self::Ranked { highest: *reduction == R::Max, rows: None }
            }
            (R::Min | R::Max, Some(ty)) => Self::Bound { highest: *reduction == R::Max, ty },
            (R::Top { rows }, _) => Self::Ranked { highest: true, rows: Some(*rows) },
            (R::Bottom { rows }, _) => Self::Ranked { highest: false, rows: Some(*rows) },
            // Groups reject the last three, and a reducer set computes them itself.
            (R::Count | R::Argmin | R::Argmax | R::Histogram { .. }, _) => Self::Count,
        }
    }

    fn states<'a>(
        self,
        reductions: impl Iterator<Item = &'a Reduction>,
        inputs: &[String],
        exact: bool,
    ) -> Box<dyn AnyStates> {
        fn of<L: Aggregator>(aggregator: L) -> Box<dyn AnyStates> {
            Box::new(AggregatorStates {
                aggregator,
                groups: 0,
                states: Vec::new(),
                totals: Totals::default(),
                heap_bytes: 0,
            })
        }
        match self {
            Self::Count => of(sums::CountAggregator),
            Self::Sum { floats } => of(sums::SumAggregator { floats }),
            Self::DecimalSum => of(sums::DecimalSumAggregator),
            Self::Spread => of(sums::SpreadAggregator),
            Self::Pair { squares } => of(sums::PairAggregator { squares }),
            Self::Product => of(product::ProductAggregator),
            Self::Distinct => of(distinct::DistinctAggregator { exact }),
            Self::Quantiles { exact } => of(quantiles::QuantileAggregator {
                exact,
                questions: reductions.filter_map(Reduction::as_quantile).collect(),
            }),
            Self::Bins(bins) => of(bins::BinsAggregator { bins }),
            Self::Edge { last } => of(ranked::EdgeAggregator { last }),
            Self::Bound { highest, ty } => of(ranked::BoundAggregator { highest, ty }),
            Self::Ranked { highest, rows } => of(ranked::RankedAggregator { highest, rows, inputs: inputs.into() }),
        }
    }
}

/// The states of several reductions over a set of groups.
#[derive(Clone, Debug)]
pub(super) struct Accumulators {
    /// The aggregators, each with the index of its column. A two-column aggregator also reads the next one.
    aggregators: Vec<(usize, AggregatorKind, Box<dyn AnyStates>)>,
    /// The reductions, each with the index of its aggregator.
    results: Vec<(usize, Reduction)>,
}

impl Accumulators {
    /// Creates accumulators without groups. The columns' `types` may be unknown. `inputs` names the columns of a block.
    pub(super) fn new(wanted: &[(usize, &Reduction)], types: &[ColumnType], inputs: &[String], exact: bool) -> Self {
        let aggregator_of = |&(column, reduction): &(usize, &Reduction)| {
            (column, AggregatorKind::of(reduction, types.get(column).copied(), exact))
        };
        let mut all = Self { aggregators: Vec::new(), results: Vec::new() };
        for result in wanted {
            let (column, kind) = aggregator_of(result);
            let known = all.aggregators.iter().position(|aggregator| (aggregator.0, aggregator.1) == (column, kind));
            all.results.push((known.unwrap_or(all.aggregators.len()), result.1.clone()));
            if known.is_none() {
                let sharing = wanted.iter().filter(|other| aggregator_of(other) == (column, kind)).map(|other| other.1);
                all.aggregators.push((column, kind, kind.states(sharing, inputs, exact)));
            }
        }
        all
    }

    pub(super) fn is_empty(&self) -> bool {
        self.aggregators.is_empty()
    }

    pub(super) fn may_take_passes(&self) -> bool {
        self.aggregators
            .iter()
            .any(|(_, kind, _)| matches!(kind, AggregatorKind::Quantiles { exact: true } | AggregatorKind::Bins(_)))
    }

    /// Adds empty groups until there are `groups`.
    pub(super) fn resize(&mut self, groups: usize) {
        self.aggregators.iter_mut().for_each(|(.., states)| states.resize(groups));
    }

    pub(super) fn reset(&mut self, group: usize) {
        self.aggregators.iter_mut().for_each(|(.., states)| states.reset(group));
    }

    /// Adds a block. `groups` has the group of each row; without it, all rows go to group 0. With `offsets`, the block
    /// holds only those rows of the source's block.
    pub(super) fn push(&mut self, block: &Block, columns: &[&Values], groups: Option<&[u32]>, offsets: Option<&[u32]>) {
        for (column, kind, states) in &mut self.aggregators {
            let second = *column + usize::from(matches!(kind, AggregatorKind::Pair { .. }));
            if let (Some(values), Some(second)) = (columns.get(*column), columns.get(second)) {
                states.push(&AggregateRows { block, values, second, offsets }, groups);
            }
        }
    }

    pub(super) fn write(&self, group: usize, out: &mut Vec<u8>) {
        self.aggregators.iter().for_each(|(.., states)| states.write(group, out));
    }

    /// Merges the output of [`Self::write`] into a group.
    pub(super) fn absorb(&mut self, group: usize, mut bytes: &[u8]) -> Result<(), ReduceError> {
        match self.aggregators.iter_mut().try_for_each(|(.., states)| states.absorb(group, &mut bytes)) {
            Some(()) if bytes.is_empty() => Ok(()),
            _ => Err(ReduceError::DAMAGED),
        }
    }

    /// Writes the states that the group would start a further pass from.
    pub(super) fn write_next_pass(&self, group: usize, out: &mut Vec<u8>) -> PassNeed {
        self.aggregators.iter().map(|(.., states)| states.write_next_pass(group, out)).fold(PassNeed::Nothing, Ord::max)
    }

    /// Returns the index of a reduction among the results.
    pub(super) fn place(&self, reduction: &Reduction) -> Option<usize> {
        self.results.iter().position(|(_, known)| known == reduction)
    }

    /// See [`Aggregator::short_result`].
    #[inline]
    pub(super) fn short_result(&self, group: usize, place: usize) -> Option<(i64, u8)> {
        let (aggregator, reduction) = &self.results[place];
        self.aggregators[*aggregator].2.short_result(group, reduction)
    }

    pub(super) fn result(&self, group: usize, place: usize) -> Result<AggregateResult, ReduceError> {
        let (aggregator, reduction) = &self.results[place];
        let (column, kind, states) = &self.aggregators[*aggregator];
        let result = states.result(group, reduction)?;
        if let (AggregatorKind::Distinct, AggregateResult::Scalar(Scalar::Int(estimate))) = (kind, &result)
            && let Some((.., counts)) =
                self.aggregators.iter().find(|other| (other.0, other.1) == (*column, AggregatorKind::Count))
            && let AggregateResult::Scalar(Scalar::Int(count)) = counts.result(group, &Reduction::Count)?
        {
            return Ok(AggregateResult::Scalar(Scalar::Int(count.min(*estimate))));
        }
        Ok(result)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.aggregators.iter().map(|(.., states)| states.memory_bytes()).sum()
    }
}

/// A value that aggregators compute with. Booleans are 0 and 1, dates their counts, and decimals the nearest floats.
#[derive(Clone, Copy)]
enum Numeric {
    Int(i64),
    Float(f64),
}

impl Numeric {
    #[inline(always)]
    fn at(values: &Values, row: usize) -> Self {
        match &values.column {
            Column::Float(all) => Self::Float(all[row]),
            Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => Self::Int(all[row]),
            Column::Boolean(all) => Self::Int(all[row].into()),
            column => Self::of(&column.get(row)),
        }
    }

    fn of(value: &Scalar) -> Self {
        match *value {
            Scalar::Float(x) => Self::Float(x),
            Scalar::Int(x) | Scalar::Date(x) | Scalar::Timestamp(x) => Self::Int(x),
            Scalar::Boolean(x) => Self::Int(x.into()),
            Scalar::Decimal(x) => Self::Float(to_float(x)),
            _ => Self::Float(f64::NAN),
        }
    }

    #[inline(always)]
    fn float(self) -> f64 {
        match self {
            Self::Int(x) => x as f64,
            Self::Float(x) => x,
        }
    }
}

/// Maps a float to bits that sort in the floats' order. -0 is below +0, and every NaN maps to one greatest value.
#[inline]
pub(super) fn ordered_bits(x: f64) -> u64 {
    let bits = if x.is_nan() { f64::NAN } else { x }.to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(super) fn of_ordered_bits(bits: u64) -> f64 {
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN })
}

/// Appends a value as postcard.
fn put(out: &mut Vec<u8>, value: &impl Serialize) {
    // Writing to memory cannot fail.
    *out = postcard::to_extend(value, std::mem::take(out)).unwrap_or_default();
}

fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    *bytes = rest;
    Some(value)
}

/// Like [`put`], optimised for small numbers.
#[inline]
pub(super) fn put_count(out: &mut Vec<u8>, mut count: u64) {
    while count >= 0x80 {
        out.push(count as u8 | 0x80);
        count >>= 7;
    }
    out.push(count as u8);
}

#[inline]
pub(super) fn take_count(bytes: &mut &[u8]) -> Option<u64> {
    let (count, rest) = match *bytes {
        [only @ ..0x80, rest @ ..] => (u64::from(*only), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        _ => return take(bytes),
    };
    *bytes = rest;
    Some(count)
}

/// Adds the count at the front of `bytes`.
#[inline]
fn absorb_count(count: &mut u64, bytes: &mut &[u8]) -> Option<()> {
    *count = count.checked_add(take_count(bytes)?).filter(|sum| *sum < SIGN)?;
    Some(())
}

/// Appends a length-prefixed slice.
#[inline]
pub(super) fn put_slice(out: &mut Vec<u8>, slice: &[u8]) {
    put_count(out, slice.len() as u64);
    out.extend_from_slice(slice);
}

#[inline]
pub(super) fn take_slice<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_count(bytes)?).ok()?;
    bytes.split_off(..len)
}

/// Appends words in ascending order.
fn put_sorted(out: &mut Vec<u8>, mut words: Vec<u64>) {
    words.sort_unstable();
    put_count(out, size_of_val(&*words) as u64);
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

fn take_words<'a>(bytes: &mut &'a [u8]) -> Option<impl Iterator<Item = u64> + use<'a>> {
    let (words, rest) = take_slice(bytes)?.as_chunks::<8>();
    rest.is_empty().then(|| words.iter().map(|word| u64::from_le_bytes(*word)))
}
