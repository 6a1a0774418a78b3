//! Aggregators that are exact, so that neither the order of rows nor the order of merging affects a result.
//!
//! An [`Aggregator`] defines the state of one group. [`Accumulators`] holds the states of many groups for all results
//! of a job, stored per aggregator, so that adding a block takes one loop per aggregator. States are merged only in
//! their serialized form.

mod bins;
mod distinct;
mod dyadic;
mod float_products;
mod leaders;
mod long_sum;
mod product;
mod quantiles;
mod ranked;
mod repeats;
mod shape;
mod states;
mod sums;
#[cfg(test)]
mod tests;
mod texts;
mod totals;
mod word_log;

pub use quantiles::VALUES_KEPT_MAX;
pub(super) use quantiles::state_of_sketch;

use super::{DISTINCT_EXACT_MAX, ReduceError};
use leaders::Leaders;
use quipu_kernel::decimal::{nearest_float, to_float};
use quipu_spec::block::{Block, Column, Decimals, Values};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Reduction, ResultEstimates, Scalar};
use states::{AnyStates, new_states};
use std::fmt::Debug;
use std::ops::Range;
use texts::{TextChoice, TextStates};
use totals::{Needs, TotalsLayout};

/// The group index of an excluded row.
pub(super) const NO_GROUP: u32 = u32::MAX;

/// Returns the rows that have a group, without a branch for each row.
fn included_rows(groups: &[u32]) -> Vec<usize> {
    let (mut rows, mut len) = (vec![0; groups.len()], 0);
    for (row, group) in groups.iter().enumerate() {
        rows[len] = row;
        len += usize::from(*group != NO_GROUP);
    }
    rows.truncate(len);
    rows
}

/// An aggregator's view of a block.
struct AggregateRows<'a> {
    block: &'a Block,
    values: &'a Values,
    /// The second column of an aggregator that has two; otherwise `values`.
    second: &'a Values,
    /// If `block` holds only selected rows of a source block, the offset of each row in that source block.
    offsets: Option<&'a [u32]>,
}

impl AggregateRows<'_> {
    /// Converts a row's index in the block to its row number in the whole job.
    fn number(&self, row: usize) -> u64 {
        self.values.first_row + self.offsets.map_or(row as u64, |offsets| offsets[row].into())
    }
}

/// The result of a reduction.
pub(super) enum AggregateResult {
    Scalar(Scalar),
    /// A JSON document, as text.
    Json(String),
    /// An estimated quantile, which differs from the exact quantile by at most `error`.
    Estimate {
        value: f64,
        error: f64,
    },
}

impl AggregateResult {
    /// If this result is an estimate, records it in `estimates` under `name`.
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

    /// Returns [`Self::NEEDS`], or the part of it that this instance needs.
    fn needs(&self) -> Option<Needs> {
        Self::NEEDS
    }
    /// Adds the value in `row` to `state`. It is called only for rows that have a value.
    fn add(&self, state: &mut Self::State, rows: &AggregateRows<'_>, row: usize);
    /// A fast path for [`Self::add`], taken only if the addition is cheap and does not change [`Self::heap_bytes`].
    /// Returns whether the value was added.
    #[inline(always)]
    fn add_quickly(&self, _state: &mut Self::State, _x: Numeric) -> bool {
        false
    }
    /// Like [`Self::add_quickly`], for a decimal.
    #[inline(always)]
    fn add_decimal(&self, _state: &mut Self::State, _x: Decimal) -> bool {
        false
    }
    /// Converts a column to one word per row for [`Self::add_words`], if that is all that the aggregator needs of a row.
    #[inline(always)]
    fn words(&self, _column: &Column) -> Option<Vec<u64>> {
        None
    }
    /// Adds words of [`Self::words`].
    fn add_words(&self, _state: &mut Self::State, _words: &[u64]) {}
    /// The number of words up to which a state keeps them all, if it does. A [`word_log::WordLog`] can then hold them.
    const WORDS_KEPT: Option<usize> = None;
    /// Whether adding a word again leaves a state unchanged. A [`repeats::RepeatFilter`] can then drop it.
    const IGNORES_REPEATS: bool = false;
    /// Like [`Self::add_quickly`], for a word.
    #[inline(always)]
    fn add_word_quickly(&self, _state: &mut Self::State, _word: u64) -> bool {
        false
    }
    /// Returns the flat arrays that can stand in for the states of many groups, if the aggregator has them.
    fn leaders(&self) -> Option<Leaders> {
        None
    }
    /// Empties a state. It may keep its buffers.
    #[inline(always)]
    fn clear(state: &mut Self::State) {
        *state = Self::State::default();
    }
    /// The per-group running totals from which this aggregator can update its state, or `None` if it cannot use
    /// [`totals::Totals`].
    const NEEDS: Option<Needs> = None;
    /// Adds one group's running totals, which summarise several rows, to the group's state.
    fn add_totals(&self, _state: &mut Self::State, _layout: TotalsLayout, _totals: &[i64]) {}
    /// Adds a whole column without nulls to one state, if the aggregator can do that faster than row by row. Returns
    /// whether the column was added.
    fn add_all(&self, _state: &mut Self::State, _column: &Column) -> bool {
        false
    }
    /// Adds or rules out rows of a block without changing [`Self::heap_bytes`], and returns those that still need
    /// [`Self::add`]. `groups` has each row's index in `states`, or [`NO_GROUP`]. After `None`, nothing was added.
    #[inline(always)]
    fn add_block(&self, _states: &mut [Self::State], _rows: &AggregateRows<'_>, _groups: &[u32]) -> Option<Vec<usize>> {
        None
    }
    /// Appends the serialized state. The same rows always give the same bytes.
    fn write(&self, state: &Self::State, out: &mut Vec<u8>);
    /// Consumes one serialized state from the front of `bytes`, and merges it into `state`. Returns `None` if the bytes
    /// are invalid.
    fn absorb(&self, state: &mut Self::State, bytes: &mut &[u8]) -> Option<()>;
    fn result(&self, state: &Self::State, reduction: &Reduction) -> Result<AggregateResult, ReduceError>;
    /// A fast path for [`Self::result`]: returns an int, date, timestamp or decimal as its unscaled integer and its
    /// scale, if the state already holds it in that form.
    fn short_result(&self, _state: &Self::State, _reduction: &Reduction) -> Option<(i64, u8)> {
        None
    }
    /// A fast path for [`Self::result`]: appends a string or JSON result to `out`. After `None`, the caller discards
    /// what was appended.
    fn text_result(&self, _state: &Self::State, _out: &mut Vec<u8>) -> Option<()> {
        None
    }
    /// Prefetches the state's heap data.
    fn prefetch_heap(_state: &Self::State) {}
    /// Returns the bytes of the state's heap data.
    fn heap_bytes(_state: &Self::State) -> usize {
        0
    }
    /// Returns the state that the next pass over the rows starts from, and whether this aggregator needs that pass. The
    /// given state must cover all rows.
    fn next_pass(&self, _state: &Self::State) -> Option<(Self::State, bool)> {
        None
    }
}

/// Whether the states of a group need another pass over the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PassNeed {
    /// The results are final, and a further pass over the rows would need no data from these states.
    Nothing,
    /// The results are final. If other states need another pass over the rows, these states must be carried into that
    /// pass.
    Settled,
    Wanted,
}

/// The aggregator that computes a reduction. Reductions that read the same column and use the same aggregator share one
/// state.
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
    Shortfall(f64),
    Interval(f64),
    Shape,
    Bins(u32),
    Text(TextChoice),
    Edge { last: bool },
    Bound { highest: bool, ty: ColumnType },
    Ranked { highest: bool, rows: Option<u32> },
}

impl AggregatorKind {
    fn new(reduction: &Reduction, ty: Option<ColumnType>, exact: bool) -> Self {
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
            (R::Shortfall(p), _) => Self::Shortfall(*p),
            (R::Interval { p, .. }, _) => Self::Interval(*p),
            (R::Skewness | R::Kurtosis, _) => Self::Shape,
            (R::AutoHistogram { bins }, _) => Self::Bins(*bins),
            (R::First, Some(ColumnType::String)) => Self::Text(TextChoice::First),
            (R::Last, Some(ColumnType::String)) => Self::Text(TextChoice::Last),
            (R::Min, Some(ColumnType::String)) => Self::Text(TextChoice::Min),
            (R::Max, Some(ColumnType::String)) => Self::Text(TextChoice::Max),
            (R::First | R::Last, _) => Self::Edge { last: *reduction == R::Last },
            (R::Min | R::Max, None | Some(ColumnType::Decimal(_))) => {
                Self::Ranked { highest: *reduction == R::Max, rows: None }
            }
            (R::Min | R::Max, Some(ty)) => Self::Bound { highest: *reduction == R::Max, ty },
            (R::Top { rows }, _) => Self::Ranked { highest: true, rows: Some(*rows) },
            (R::Bottom { rows }, _) => Self::Ranked { highest: false, rows: Some(*rows) },
            // The argmin, argmax and histogram cases are never reached: grouped jobs reject these reductions, and
            // `ReducerSet` computes them without an aggregator.
            (R::Count | R::Argmin | R::Argmax | R::Histogram { .. }, _) => Self::Count,
        }
    }

    /// Returns whether the aggregator reads a decimal as the nearest float.
    fn rounds_decimals(self) -> bool {
        matches!(self, Self::Spread | Self::Pair { .. } | Self::Product | Self::Shape)
    }

    fn states<'a>(
        self,
        reductions: impl Iterator<Item = &'a Reduction>,
        inputs: &[String],
        exact: bool,
    ) -> Box<dyn AnyStates> {
        match self {
            Self::Count => new_states(sums::CountAggregator),
            Self::Sum { floats } => new_states(sums::SumAggregator { floats }),
            Self::DecimalSum => new_states(sums::DecimalSumAggregator),
            Self::Spread => new_states(sums::SpreadAggregator),
            Self::Pair { squares } => new_states(sums::PairAggregator { squares }),
            Self::Product => new_states(product::ProductAggregator),
            Self::Distinct => new_states(distinct::DistinctAggregator { exact }),
            Self::Quantiles { exact } => new_states(quantiles::QuantileAggregator {
                exact,
                questions: reductions.filter_map(Reduction::as_quantile).collect(),
            }),
            Self::Shortfall(p) => new_states(quantiles::ShortfallAggregator { p }),
            Self::Interval(p) => new_states(quantiles::IntervalAggregator { p }),
            Self::Shape => new_states(shape::ShapeAggregator),
            Self::Bins(bins) => new_states(bins::BinsAggregator { bins }),
            Self::Text(choice) => {
                let general = match choice {
                    TextChoice::First | TextChoice::Last => Self::Edge { last: choice == TextChoice::Last },
                    TextChoice::Min | TextChoice::Max => {
                        Self::Ranked { highest: choice == TextChoice::Max, rows: None }
                    }
                };
                Box::new(TextStates::new(choice, general.states(reductions, inputs, exact)))
            }
            Self::Edge { last } => new_states(ranked::EdgeAggregator { last }),
            Self::Bound { highest, ty } => new_states(ranked::BoundAggregator { highest, ty }),
            Self::Ranked { highest, rows } => new_states(ranked::RankedAggregator::new(highest, rows, inputs)),
        }
    }
}

/// The states of several reductions over a set of groups.
#[derive(Clone, Debug)]
pub(super) struct Accumulators {
    /// The aggregators, each with the index of its column. A two-column aggregator also reads the next column.
    aggregators: Vec<(usize, AggregatorKind, Box<dyn AnyStates>)>,
    /// The reductions, each with the index of its aggregator.
    results: Vec<(usize, Reduction)>,
}

impl Accumulators {
    /// Creates accumulators that have no groups yet. `types` is empty if the column types are unknown. `inputs` holds
    /// the names of a block's columns.
    pub(super) fn new(wanted: &[(usize, &Reduction)], types: &[ColumnType], inputs: &[String], exact: bool) -> Self {
        let aggregator_of = |&(column, reduction): &(usize, &Reduction)| {
            (column, AggregatorKind::new(reduction, types.get(column).copied(), exact))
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
        use AggregatorKind::{Bins, Interval, Quantiles, Shortfall};
        self.aggregators
            .iter()
            .any(|(_, kind, _)| matches!(kind, Quantiles { exact: true } | Shortfall(_) | Interval(_) | Bins(_)))
    }

    /// Lets distinct counts, and quantiles that do not have the option `exact`, give estimates. There must be one group.
    pub(super) fn allow_estimates(&mut self) -> Result<(), ReduceError> {
        for (index, (_, kind, states)) in self.aggregators.iter_mut().enumerate() {
            let sharing = || self.results.iter().filter(|result| result.0 == index).map(|result| &result.1);
            match kind {
                AggregatorKind::Distinct => {}
                AggregatorKind::Quantiles { exact } => {
                    *exact = sharing().any(|own| matches!(own, Reduction::QuantileBy { exact: true, .. }));
                }
                _ => continue,
            }
            let mut state = Vec::new();
            states.write(0, &mut state);
            *states = kind.states(sharing(), &[], false);
            states.resize(1);
            states.absorb(0, &mut &state[..]).ok_or(ReduceError::DAMAGED)?;
        }
        Ok(())
    }

    /// Adds empty groups until there are `groups`.
    pub(super) fn resize(&mut self, groups: usize) {
        self.aggregators.iter_mut().for_each(|(.., states)| states.resize(groups));
    }

    pub(super) fn reset(&mut self, group: usize) {
        self.aggregators.iter_mut().for_each(|(.., states)| states.reset(group));
    }

    /// Adds the rows of a block. `groups` holds the group of each row; if it is `None`, all rows go to group 0. If the
    /// block holds only selected rows of a source block, `offsets` gives their positions in the source block.
    pub(super) fn push(&mut self, block: &Block, columns: &[&Values], groups: Option<&[u32]>, offsets: Option<&[u32]>) {
        for (column, kind, states) in &mut self.aggregators {
            let last = *column + usize::from(matches!(kind, AggregatorKind::Pair { .. }));
            let Some(arguments) = columns.get(*column..=last) else { continue };
            let rounded = if kind.rounds_decimals() { arguments } else { &[] };
            let floats = [0, 1].map(|at| decimals_as_floats(rounded.get(at)?));
            let [values, second] = [0, arguments.len() - 1].map(|at| floats[at].as_ref().unwrap_or(arguments[at]));
            states.push(&AggregateRows { block, values, second, offsets }, groups);
        }
    }

    pub(super) fn write(&self, group: usize, out: &mut Vec<u8>) {
        self.aggregators.iter().for_each(|(.., states)| states.write(group, out));
    }

    /// Returns the number of bytes that [`Self::write`] appends, if it is known without serializing the states.
    pub(super) fn written_bytes(&self, group: usize) -> Option<usize> {
        self.aggregators.iter().map(|(.., states)| states.written_bytes(group)).sum()
    }

    /// Merges the output of [`Self::write`] into a group.
    pub(super) fn absorb(&mut self, group: usize, mut bytes: &[u8]) -> Result<(), ReduceError> {
        match self.aggregators.iter_mut().try_for_each(|(.., states)| states.absorb(group, &mut bytes)) {
            Some(()) if bytes.is_empty() => Ok(()),
            _ => Err(ReduceError::DAMAGED),
        }
    }

    /// Starts again with `count` empty groups, and merges each of `entries`, an output of [`Self::write`], into its group.
    pub(super) fn replace_all(&mut self, count: usize, entries: &mut [(usize, &[u8])]) -> Result<(), ReduceError> {
        match self.aggregators.iter_mut().try_for_each(|(.., states)| states.replace_all(count, entries)) {
            Some(()) if entries.iter().all(|(_, rest)| rest.is_empty()) => Ok(()),
            _ => Err(ReduceError::DAMAGED),
        }
    }

    /// Serializes the group's initial states for the next pass over the rows.
    pub(super) fn write_next_pass(&self, group: usize, out: &mut Vec<u8>) -> PassNeed {
        self.aggregators.iter().map(|(.., states)| states.write_next_pass(group, out)).fold(PassNeed::Nothing, Ord::max)
    }

    /// Returns the index of a reduction among the results.
    pub(super) fn index_of(&self, reduction: &Reduction) -> Option<usize> {
        self.results.iter().position(|(_, known)| known == reduction)
    }

    /// Appends the results of the first of `groups` to `column`, for as long as they are exact numbers of its type and
    /// scale. Returns their number.
    pub(super) fn number_results(&self, groups: Range<usize>, index: usize, column: &mut Column) -> usize {
        let ((aggregator, reduction), before) = (&self.results[index], column.len());
        self.aggregators[*aggregator].2.number_results(groups, reduction, column);
        column.len() - before
    }

    /// Appends a group's result to `out`, if the fast path [`Aggregator::text_result`] applies.
    #[inline]
    pub(super) fn text_result(&self, group: usize, index: usize, out: &mut Vec<u8>) -> Option<()> {
        self.aggregators[self.results[index].0].2.text_result(group, out)
    }

    pub(super) fn result(&self, group: usize, index: usize) -> Result<AggregateResult, ReduceError> {
        let (aggregator, reduction) = &self.results[index];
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

/// Converts a column of decimals to the nearest floats. Returns `None` for other columns.
fn decimals_as_floats(values: &Values) -> Option<Values> {
    let Column::Decimal(decimals) = &values.column else { return None };
    Some(Values {
        first_row: values.first_row,
        column: Column::Float(match decimals {
            Decimals::Scaled { units, scale } => {
                units.iter().map(|units| nearest_float((*units).into(), *scale)).collect()
            }
            Decimals::Any(all) => all.iter().copied().map(to_float).collect(),
        }),
        states: values.states.clone(),
        errors: Vec::new(),
    })
}

/// A value converted to an int or a float for aggregation. Booleans become 0 and 1, dates become offsets from the Unix
/// epoch, and decimals become the nearest float.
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
            column => Self::from_scalar(&column.get(row)),
        }
    }

    fn from_scalar(value: &Scalar) -> Self {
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
