//! The states of one aggregator for all groups, and the loops that add a block to them.

use super::leaders::Leaders;
use super::repeats::{RepeatFilter, retain_words};
use super::totals::{Needs, Totals};
use super::word_log::WordLog;
use super::{AggregateResult, AggregateRows, Aggregator, NO_GROUP, Numeric, PassNeed};
use crate::ReduceError;
use crate::kernels::count_valid;
use crate::prefetch::{ROWS_AHEAD, is_beyond_cache, prefetch_at, prefetch_whole};
use foldhash::fast::RandomState;
use quipu_spec::block::{Column, Decimals, RowState};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{Reduction, Scalar};
use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::Debug;
use std::ops::Range;

/// All groups get a state once more than one in this many has an outlier.
const GROUPS_PER_OUTLIER: usize = 16;

/// The type-erased states of one aggregator.
pub(super) trait AnyStates: Debug + Send + Sync {
    fn boxed(&self) -> Box<dyn AnyStates>;
    fn resize(&mut self, groups: usize);
    fn push(&mut self, rows: &AggregateRows<'_>, groups: Option<&[u32]>);
    fn write(&self, group: usize, out: &mut Vec<u8>);
    fn written_bytes(&self, group: usize) -> Option<usize>;
    fn absorb(&mut self, group: usize, bytes: &mut &[u8]) -> Option<()>;
    fn result(&self, group: usize, reduction: &Reduction) -> Result<AggregateResult, ReduceError>;
    fn replace_all(&mut self, count: usize, entries: &mut [(usize, &[u8])]) -> Option<()>;
    fn number_results(&self, groups: Range<usize>, reduction: &Reduction, column: &mut Column);
    fn text_result(&self, group: usize, out: &mut Vec<u8>) -> Option<()>;
    fn write_next_pass(&self, group: usize, out: &mut Vec<u8>) -> PassNeed;
    fn reset(&mut self, group: usize);
    fn memory_bytes(&self) -> usize;
}

impl Clone for Box<dyn AnyStates> {
    fn clone(&self) -> Self {
        self.boxed()
    }
}

/// Creates an empty collection of per-group states for an aggregator.
pub(super) fn new_states<L: Aggregator>(aggregator: L) -> Box<dyn AnyStates> {
    let (totals, leaders, log) = (Totals::default(), aggregator.leaders(), L::WORDS_KEPT.map(|_| WordLog::default()));
    Box::new(AggregatorStates {
        aggregator,
        groups: 0,
        states: Vec::new(),
        outliers: HashMap::default(),
        totals,
        leaders,
        log,
        repeats: None,
        heap_bytes: 0,
    })
}

#[derive(Clone, Debug)]
struct AggregatorStates<L: Aggregator> {
    aggregator: L,
    groups: usize,
    /// The states, indexed by group. The list may be shorter than `groups`, because a group needs no state while all
    /// its rows are summarised in `totals`.
    states: Vec<L::State>,
    /// While `states` is empty, the states of the few groups with rows that `totals` has refused.
    outliers: HashMap<usize, L::State, RandomState>,
    totals: Totals,
    /// While `leaders` or `log` is set, it holds all rows, and `states` is empty.
    leaders: Option<Leaders>,
    log: Option<WordLog>,
    repeats: Option<RepeatFilter>,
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

    /// Adds each value of a block to its group, which must have a state. Values that `add_quickly` refuses take the
    /// general path.
    #[inline(always)]
    fn push_each<T: Copy>(
        &mut self,
        rows: &AggregateRows<'_>,
        (groups, values): (&[u32], &[T]),
        add_quickly: impl Fn(&L, &mut L::State, T) -> bool,
    ) {
        let ahead = self.groups_ahead(groups);
        let (aggregator, states, mut refused) = (&self.aggregator, &mut self.states[..], Vec::new());
        let mut excluded = L::State::default();
        for ((group, value), row) in groups.iter().zip(values).zip(0_usize..) {
            if let Some(group) = ahead.get(row) {
                prefetch_at(states, *group as usize);
            }
            // An excluded row has the group `NO_GROUP`, which is out of bounds. Nulls make a branch unpredictable.
            let state = states.get_mut(*group as usize).unwrap_or(&mut excluded);
            if !add_quickly(aggregator, state, *value) && *group != NO_GROUP {
                refused.push(row);
            }
        }
        self.push_rows(rows, groups, &refused);
    }

    /// Adds the `selected` rows of a block to their groups on the general path.
    #[inline(never)]
    fn push_rows(&mut self, rows: &AggregateRows<'_>, groups: &[u32], selected: &[usize]) {
        let prefetches = is_beyond_cache(&self.states);
        for (index, row) in selected.iter().copied().enumerate() {
            if prefetches
                && let Some(later) = selected.get(index + ROWS_AHEAD)
                && let Some(state) = self.states.get(groups[*later] as usize)
            {
                prefetch_whole(state);
            }
            if prefetches
                && let Some(later) = selected.get(index + ROWS_AHEAD / 2)
                && let Some(state) = self.states.get(groups[*later] as usize)
            {
                L::prefetch_heap(state);
            }
            self.change(groups[row] as usize, |aggregator, state| aggregator.add(state, rows, row));
        }
    }

    /// Adds each word to its group. No row is excluded.
    fn push_words(&mut self, groups: &[u32], words: &[u64]) {
        if let Some(log) = &mut self.log {
            log.push(groups, words, self.groups);
            if Some(log.longest()) > L::WORDS_KEPT {
                self.make_states();
            }
            return;
        }
        self.make_states();
        // Unlike a hash table, such a state takes many words faster than each one.
        if L::WORDS_KEPT.is_some() && self.groups == 1 {
            return self.change(0, |aggregator, state| aggregator.add_words(state, words));
        }
        let ahead = self.groups_ahead(groups);
        for ((group, word), row) in groups.iter().zip(words).zip(0_usize..) {
            if let Some(group) = ahead.get(row) {
                prefetch_at(&self.states, *group as usize);
                L::prefetch_heap(&self.states[groups[row + ROWS_AHEAD / 2] as usize]);
            }
            if !self.aggregator.add_word_quickly(&mut self.states[*group as usize], *word) {
                self.change(*group as usize, |aggregator, state| aggregator.add_words(state, &[*word]));
            }
        }
    }

    /// Gives every group a state, which takes over the group's rows in `outliers`, `leaders` or `log`.
    #[inline(never)]
    fn make_states(&mut self) {
        if let Some(leaders) = self.leaders.take() {
            self.states = (0..leaders.groups()).map(|group| self.state_in(&leaders, group)).collect();
            self.heap_bytes = self.states.iter().map(L::heap_bytes).sum();
        }
        self.states.resize_with(self.groups, Default::default);
        for (group, state) in std::mem::take(&mut self.outliers) {
            self.states[group] = state;
        }
        if let Some(log) = self.log.take() {
            log.drain(&mut |group, words| self.aggregator.add_words(&mut self.states[group], words));
            self.heap_bytes = self.states.iter().map(L::heap_bytes).sum();
        }
    }

    #[cold]
    fn state_in(&self, leaders: &Leaders, group: usize) -> L::State {
        let (mut state, mut bytes) = (L::State::default(), Vec::new());
        leaders.write(group, &mut bytes);
        self.aggregator.absorb(&mut state, &mut &bytes[..]).expect("leaders write valid states");
        state
    }

    /// Adds a block to the running totals. Returns `None`, and adds nothing, if the aggregator uses no totals or the
    /// block's values have an unsupported type or are too large.
    fn push_totals(&mut self, rows: &AggregateRows<'_>, groups: &[u32]) -> Option<()> {
        let needs = self.aggregator.needs()?;
        let first = &*as_numbers(&rows.values.column, needs);
        let second = (!std::ptr::eq(rows.values, rows.second)).then(|| as_numbers(&rows.second.column, needs));
        let second = second.as_deref().unwrap_or(first);
        let included;
        let terms = match (self.totals.terms(needs, [first, second], groups.len()), first) {
            // An excluded row has an arbitrary value, such as NaN.
            (None, Column::Float(all)) if needs == Needs::Sum && groups.contains(&NO_GROUP) => {
                included = Column::Float(zero_excluded(all, groups));
                self.totals.terms(needs, [&included, second], groups.len())?
            }
            (terms, _) => terms?,
        };
        if !self.states.is_empty() && self.totals.has_large_products() {
            return None;
        }
        if !self.totals.accepts(&terms) {
            self.move_totals();
        }
        let refused = self.totals.add(terms, groups, self.groups);
        if self.states.is_empty() && self.outliers.len() + refused.len() <= self.groups / GROUPS_PER_OUTLIER {
            for row in refused {
                let state = self.outliers.entry(groups[row] as usize).or_default();
                self.heap_bytes -= L::heap_bytes(state);
                self.aggregator.add(state, rows, row);
                self.heap_bytes += L::heap_bytes(state);
            }
        } else {
            self.push_rows(rows, groups, &refused);
        }
        Some(())
    }

    /// Adds each group's running totals to its state, and clears the totals.
    #[cold]
    fn move_totals(&mut self) {
        let totals = std::mem::take(&mut self.totals);
        for group in 0..self.groups {
            if let Some((layout, own)) = totals.get(group) {
                self.change(group, |aggregator, state| aggregator.add_totals(state, layout, own));
            }
        }
    }

    /// Returns the state of a group, including the rows that are so far only in its running totals.
    #[inline(always)]
    fn state(&self, group: usize) -> Cow<'_, L::State> {
        if let (None, Some(leaders)) = (L::NEEDS, &self.leaders) {
            return Cow::Owned(self.state_in(leaders, group));
        }
        let known = self.states.get(group).or_else(|| self.outliers.get(&group));
        let mut state = known.map_or_else(|| Cow::Owned(L::State::default()), Cow::Borrowed);
        if let Some(log) = L::WORDS_KEPT.and(self.log.as_ref()) {
            self.aggregator.add_words(state.to_mut(), &log.words(group));
        }
        if let Some((layout, totals)) = L::NEEDS.and_then(|_| self.totals.get(group)) {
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
        let column = &rows.values.column;
        let is_whole = has_all_values(rows);
        if is_whole && groups.is_none() && self.change(0, |aggregator, state| aggregator.add_all(state, column)) {
            return;
        }
        let mut groups = groups_of_values(rows, groups, is_whole);
        if let Some(mut words) = self.aggregator.words(column) {
            if groups.contains(&NO_GROUP) {
                retain_words(groups.to_mut(), &mut words, |group, _| group != NO_GROUP);
            }
            if L::IGNORES_REPEATS && RepeatFilter::suits(words.len(), self.groups) {
                self.repeats.get_or_insert_with(RepeatFilter::new).apply(&mut groups, &mut words);
            }
            return self.push_words(&groups, &words);
        }
        let groups = &groups[..];
        if self.push_totals(rows, groups).or_else(|| self.leaders.as_mut()?.push(rows, groups, self.groups)).is_some() {
            return;
        }
        self.make_states();
        if let Some(remaining) = self.aggregator.add_block(&mut self.states, rows, groups) {
            return self.push_rows(rows, groups, &remaining);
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
                self.push_each(rows, (groups, units), |own, state, units| {
                    own.add_decimal(state, Decimal::from_i64_units(units, *scale))
                });
            }
            Column::Decimal(Decimals::Any(all)) => self.push_each(rows, (groups, all), L::add_decimal),
            _ => self.push_each(rows, (groups, groups), |_, _, _| false),
        }
    }

    fn write(&self, group: usize, out: &mut Vec<u8>) {
        match &self.leaders {
            Some(leaders) => leaders.write(group, out),
            // Moving a state that was just built into a `Cow` would stall on its stores.
            None if L::NEEDS.is_some() && self.states.is_empty() && !self.outliers.contains_key(&group) => {
                let mut state = L::State::default();
                if let Some((layout, totals)) = self.totals.get(group) {
                    self.aggregator.add_totals(&mut state, layout, totals);
                }
                self.aggregator.write(&state, out);
            }
            None => self.aggregator.write(&self.state(group), out),
        }
    }

    fn written_bytes(&self, group: usize) -> Option<usize> {
        self.leaders.as_ref().map(|leaders| leaders.written_bytes(group))
    }

    fn absorb(&mut self, group: usize, bytes: &mut &[u8]) -> Option<()> {
        self.change(group, |aggregator, state| aggregator.absorb(state, bytes))
    }

    fn result(&self, group: usize, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        self.aggregator.result(&self.state(group), reduction)
    }

    fn replace_all(&mut self, count: usize, entries: &mut [(usize, &[u8])]) -> Option<()> {
        (self.totals, self.leaders, self.log, self.repeats) = Default::default();
        self.groups = count;
        self.outliers.clear();
        self.states.iter_mut().for_each(L::clear);
        self.states.resize_with(count, Default::default);
        for (group, bytes) in entries {
            self.aggregator.absorb(&mut self.states[*group], bytes)?;
        }
        self.heap_bytes = self.states.iter().map(L::heap_bytes).sum();
        Some(())
    }

    fn number_results(&self, groups: Range<usize>, reduction: &Reduction, column: &mut Column) {
        if !self.totals.is_empty() {
            return;
        }
        let states = self.states.get(groups).unwrap_or_default().iter();
        let (ints, scale) = match column {
            Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints) => (ints, 0),
            Column::Decimal(Decimals::Scaled { units, scale }) => (units, *scale),
            Column::Float(floats) => {
                return floats.extend(states.map_while(|state| match self.aggregator.result(state, reduction) {
                    Ok(AggregateResult::Scalar(Scalar::Float(x))) => Some(x),
                    _ => None,
                }));
            }
            _ => return,
        };
        let units = |state| self.aggregator.short_result(state, reduction).filter(|(_, own)| *own == scale);
        ints.extend(states.map_while(units).map(|(units, _)| units));
    }

    fn text_result(&self, group: usize, out: &mut Vec<u8>) -> Option<()> {
        self.aggregator.text_result(self.states.get(group)?, out)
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
        if L::IGNORES_REPEATS {
            self.repeats = None;
        }
        self.change(group, |_, state| L::clear(state));
    }

    fn memory_bytes(&self) -> usize {
        let leaders = self.leaders.as_ref().map_or(0, Leaders::memory_bytes);
        let log = self.log.as_ref().map_or(0, WordLog::memory_bytes);
        let repeats = self.repeats.as_ref().map_or(0, RepeatFilter::memory_bytes);
        let states = (self.states.len() + self.outliers.capacity()) * size_of::<L::State>();
        states + leaders + log + repeats + self.totals.memory_bytes() + self.heap_bytes
    }
}

/// Returns the row states of the aggregate's one or two arguments.
fn argument_states<'r>(rows: &AggregateRows<'r>) -> impl Iterator<Item = &'r [RowState]> {
    let is_unary = std::ptr::eq(rows.values, rows.second);
    [&rows.values.states[..], &rows.second.states[..]].into_iter().skip(is_unary.into())
}

#[inline(never)]
pub(super) fn has_all_values(rows: &AggregateRows<'_>) -> bool {
    argument_states(rows).all(|states| count_valid(states) == states.len())
}

/// Returns the group of each row, or [`NO_GROUP`] if an argument has no value. `is_whole` is the result of
/// [`has_all_values`]. Without `groups`, all rows are in group 0.
#[inline(never)]
pub(super) fn groups_of_values<'g>(
    rows: &AggregateRows<'_>,
    groups: Option<&'g [u32]>,
    is_whole: bool,
) -> Cow<'g, [u32]> {
    let groups = groups.map_or_else(|| vec![0; rows.values.states.len()].into(), Cow::Borrowed);
    if is_whole {
        return groups;
    }
    argument_states(rows).fold(groups, |groups, states| without_invalid(&groups, states).into())
}

/// Returns `groups` with [`NO_GROUP`] for each row without a value. In place, this would compile to slow masked stores.
fn without_invalid(groups: &[u32], states: &[RowState]) -> Vec<u32> {
    let group = |(group, state): (&u32, &RowState)| group | u32::from(*state != RowState::Valid).wrapping_mul(NO_GROUP);
    groups.iter().zip(states).map(group).collect()
}

/// Converts booleans to 0 and 1, if the totals need the values.
fn as_numbers(column: &Column, needs: Needs) -> Cow<'_, Column> {
    match column {
        Column::Boolean(all) if needs != Needs::Count => {
            Cow::Owned(Column::Int(all.iter().map(|x| (*x).into()).collect()))
        }
        _ => Cow::Borrowed(column),
    }
}

/// Returns `values` with 0 for each row without a group.
fn zero_excluded(values: &[f64], groups: &[u32]) -> Vec<f64> {
    let value = |(x, group): (&f64, &u32)| f64::from_bits(x.to_bits() & u64::from(*group != NO_GROUP).wrapping_neg());
    values.iter().zip(groups).map(value).collect()
}
