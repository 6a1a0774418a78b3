//! The loops of running window functions over a column. Each keeps a state for every group.

use arrow_array::builder::StringBuilder;
use arrow_array::{Array, StringArray};
use quipu_calc::prefetch::prefetch_line;
use quipu_calc::windows::{WindowCall, WindowFunction};
use std::hint::{cold_path, select_unpredictable};
use std::sync::Arc;

/// The type in which a kernel computes. Booleans, dates and the units of decimals are ints.
pub(super) trait WindowValue: Clone + Default + PartialOrd {
    /// Returns the sum, or `None` if it overflows.
    fn plus(&self, other: &Self) -> Option<Self>;
}

impl WindowValue for f64 {
    #[inline]
    fn plus(&self, other: &Self) -> Option<Self> {
        Some(self + other)
    }
}

impl WindowValue for i128 {
    #[inline]
    fn plus(&self, other: &Self) -> Option<Self> {
        self.checked_add(*other)
    }
}

impl WindowValue for Option<Arc<str>> {
    fn plus(&self, _: &Self) -> Option<Self> {
        None
    }
}

/// The size up to which the states of moving windows stay in the CPU cache without prefetching.
const CACHED_BYTES_MAX: usize = 512 << 10;

/// The count of a sum that has overflowed.
pub(super) const OVERFLOWED: u64 = u64::MAX;

/// The aggregate of consecutive values, and the number of them that are not null. With a count of 0, it is null.
pub(super) type Folded<T> = (T, u64);

/// The sliding-window state of one group, using van Herk's method. The group's rows are cut into chunks as long as the
/// window, so each window is the end of one chunk followed by the start of the next. Values are never subtracted, so a
/// huge or infinite value affects only the windows that contain it.
#[derive(Default)]
struct GroupWindow<T> {
    /// A ring buffer as long as the window. Entries before `position` hold the current chunk's values. Each later entry
    /// holds the aggregate of the previous chunk from that index to its end; for `lag` and `lead`, it holds just the
    /// previous chunk's value.
    ring: Vec<Folded<T>>,
    /// The index in `ring` for the next value.
    position: usize,
}

impl<T: WindowValue> GroupWindow<T> {
    /// Exchanges `value` with the oldest entry of a ring of `rows` entries. Adds the ring's growth to `capacity`.
    #[inline(always)]
    fn rotate(&mut self, value: &mut Folded<T>, rows: usize, capacity: &mut usize) {
        let Self { ring, position } = self;
        if *position == ring.len() {
            if ring.len() == ring.capacity() {
                ring.reserve_exact(ring.len().clamp(1, rows - ring.len()));
                *capacity += ring.capacity() - ring.len();
            }
            ring.push(Folded::default());
        }
        std::mem::swap(&mut ring[*position], value);
        *position = if *position + 1 == rows { 0 } else { *position + 1 };
    }
}

/// The state of a call that reads values of the type `T`.
#[derive(Default)]
pub(super) struct RunningKernel<T> {
    /// For each group, the aggregate of its current chunk, or of all its rows; for a shift by one row, its last value.
    prefixes: Vec<Folded<T>>,
    windows: Vec<GroupWindow<T>>,
    /// The total capacity of the ring buffers.
    capacity: usize,
}

impl<T: WindowValue> RunningKernel<T> {
    /// Returns the memory of the state, if each value owns `owned_bytes`.
    pub(super) fn memory_bytes(&self, owned_bytes: usize) -> usize {
        size_of_val(&*self.windows) + (self.prefixes.len() + self.capacity) * (size_of::<Folded<T>>() + owned_bytes)
    }

    /// Returns whether the `count` of groups is 1, and that group's aggregate is not null.
    pub(super) fn has_one_value(&self, count: usize) -> bool {
        count == 1 && matches!(self.prefixes[..], [(_, 1..)])
    }

    /// Replaces each of `values` by the aggregate of the window that ends with it. `groups` holds each row's group, and
    /// `count` is the total number of groups.
    pub(super) fn run(&mut self, call: &WindowCall, values: &mut [Folded<T>], groups: &[u32], count: usize) {
        use WindowFunction::{FillForward, Lag, Lead, Max, Mean, Min, Sum};
        let (Self { prefixes, windows, capacity }, WindowCall { function, rows, .. }) = (&mut *self, call);
        let (function, rows) = (*function, *rows);
        prefixes.resize_with(count, Folded::default);
        let prefixes = &mut prefixes[..];
        let mut all = values.iter_mut().zip(groups.iter().map(|group| *group as usize));
        match (function, rows) {
            (_, 0) => {}
            (Lag | Lead, usize::MAX) => all.for_each(|(value, _)| *value = Folded::default()),
            (Lag | Lead, _) => {
                windows.resize_with(if rows == 1 { 0 } else { count }, GroupWindow::default);
                while let Some((value, group)) = if function == Lag { all.next() } else { all.next_back() } {
                    match windows.get_mut(group) {
                        Some(window) => window.rotate(value, rows, capacity),
                        None => std::mem::swap(&mut prefixes[group], value),
                    }
                }
            }
            (_, usize::MAX) if count == 1 => match function {
                Min => accumulate_all(Min, &mut prefixes[0], values),
                Max => accumulate_all(Max, &mut prefixes[0], values),
                FillForward => accumulate_all(FillForward, &mut prefixes[0], values),
                _ => accumulate_all(Sum, &mut prefixes[0], values),
            },
            (_, usize::MAX) => all.for_each(|(value, group)| accumulate(function, &mut prefixes[group], value)),
            _ => {
                windows.resize_with(count, GroupWindow::default);
                // Passing a constant lets the compiler specialise the loop.
                match function {
                    Sum | Mean => self.slide(Sum, rows, values, groups),
                    Min => self.slide(Min, rows, values, groups),
                    Max => self.slide(Max, rows, values, groups),
                    _ => unreachable!("no other function has a moving window"),
                }
            }
        }
    }

    /// Prefetches the state of one of the next `groups`, and the ring entries of a nearer one, whose state has arrived.
    #[inline(always)]
    fn prefetch(&self, groups: &[u32]) {
        const ROWS_AHEAD: usize = 16;
        let Some(far) = groups.get(ROWS_AHEAD) else { return };
        prefetch_line(self.prefixes.as_ptr().wrapping_add(*far as usize).addr());
        prefetch_line(self.windows.as_ptr().wrapping_add(*far as usize).addr());
        let GroupWindow { ring, position } = &self.windows[groups[ROWS_AHEAD / 2] as usize];
        let entry = ring.as_ptr().wrapping_add(*position);
        prefetch_line(entry.addr());
        prefetch_line(entry.wrapping_add(2).addr() - 1);
    }

    /// Like [`Self::run`], for an aggregate of the last `rows` values.
    #[inline(always)]
    fn slide(&mut self, function: WindowFunction, rows: usize, mut values: &mut [Folded<T>], groups: &[u32]) {
        let prefetches = self.memory_bytes(0) > CACHED_BYTES_MAX;
        for run in groups.chunk_by(u32::eq) {
            if prefetches {
                self.prefetch(&groups[groups.len() - values.len()..]);
            }
            let (prefix, window) = (&mut self.prefixes[run[0] as usize], &mut self.windows[run[0] as usize]);
            // Aggregates are carried in local variables, which stay in registers.
            let mut head = std::mem::take(prefix);
            for value in values.split_off_mut(..run.len()).unwrap_or_default() {
                head = combine(function, &head, value);
                window.rotate(value, rows, &mut self.capacity);
                let GroupWindow { ring, position } = window;
                *value = if *position > 0 {
                    ring.get(*position).map_or_else(|| head.clone(), |suffix| combine(function, suffix, &head))
                } else {
                    let mut tail = Folded::default();
                    for entry in ring[1..].iter_mut().rev() {
                        tail = combine(function, entry, &tail);
                        entry.clone_from(&tail);
                    }
                    std::mem::take(&mut head)
                };
            }
            *prefix = head;
        }
    }
}

impl RunningKernel<f64> {
    /// Returns the running sums of values without nulls.
    pub(super) fn sums(&mut self, values: &[f64], groups: &[u32], count: usize) -> Vec<f64> {
        self.prefixes.resize_with(count, Folded::default);
        let prefixes = &mut self.prefixes[..];
        if let [(prefix, rows)] = prefixes {
            // The sum of a single group stays in a register.
            let mut sum = if *rows == 0 { -0.0 } else { *prefix };
            let sums = Vec::from_iter(values.iter().map(move |value| {
                sum += value;
                sum
            }));
            (*prefix, *rows) = (sums.last().copied().unwrap_or(*prefix), *rows + values.len() as u64);
            return sums;
        }
        let sum = |(value, group): (&f64, &u32)| {
            let mut value = (*value, 1);
            accumulate(WindowFunction::Sum, &mut prefixes[*group as usize], &mut value);
            value.0
        };
        values.iter().zip(groups).map(sum).collect()
    }
}

impl RunningKernel<i128> {
    /// Returns the running sums of ints without nulls, or the index of the first sum that exceeds 64 bits. All earlier
    /// sums must have fitted.
    pub(super) fn sums(&mut self, values: &[i64], groups: &[u32], count: usize) -> Result<Vec<i64>, usize> {
        self.prefixes.resize_with(count, Folded::default);
        let (mut sums, run_rows) = (values.to_vec(), if count == 1 { values.len().max(1) } else { 1 });
        for (run, first) in sums.chunks_mut(run_rows).zip((0..).step_by(run_rows)) {
            let (prefix, rows) = &mut self.prefixes[groups[first] as usize];
            let mut sum = *prefix as i64;
            for (index, value) in run.iter_mut().enumerate() {
                let Some(next) = sum.checked_add(*value) else { return Err(first + index) };
                (sum, *value) = (next, next);
            }
            (*prefix, *rows) = (sum.into(), *rows + run.len() as u64);
        }
        Ok(sums)
    }
}

#[inline(always)]
fn accumulate<T: WindowValue>(function: WindowFunction, prefix: &mut Folded<T>, value: &mut Folded<T>) {
    let both = combine(function, prefix, value);
    (*prefix, *value) = (both.clone(), both);
}

/// Like [`accumulate`] for the values of one group, whose aggregate stays in registers.
#[inline(always)]
fn accumulate_all<T: WindowValue>(function: WindowFunction, prefix: &mut Folded<T>, values: &mut [Folded<T>]) {
    let mut own = std::mem::take(prefix);
    values.iter_mut().for_each(|value| accumulate(function, &mut own, value));
    *prefix = own;
}

/// Combines the aggregates of two consecutive ranges of rows. A minimum or maximum is NaN if either value is, as in
/// `min` and `max`. Of two equal values, the earlier one is kept.
#[inline(always)]
fn combine<T: WindowValue>(function: WindowFunction, earlier: &Folded<T>, later: &Folded<T>) -> Folded<T> {
    let (old, new, count) = (&earlier.0, &later.0, earlier.1.saturating_add(later.1));
    let is_nan = |value: &T| value.partial_cmp(value).is_none();
    match function {
        _ if later.1 == 0 => earlier.clone(),
        _ if earlier.1 == 0 => later.clone(),
        WindowFunction::FillForward => later.clone(),
        WindowFunction::Min | WindowFunction::Max if is_nan(new) && !is_nan(old) => {
            cold_path();
            (new.clone(), count)
        }
        WindowFunction::Min | WindowFunction::Max => {
            let is_beyond = if function == WindowFunction::Min { new < old } else { new > old };
            (select_unpredictable(is_beyond, new, old).clone(), count)
        }
        _ => old.plus(new).map_or((T::default(), OVERFLOWED), |sum| (sum, count)),
    }
}

/// The last string of each group. It is overwritten in place, whereas a [`RunningKernel`] allocates for every row.
#[derive(Default)]
pub(super) struct PreviousTexts {
    texts: Vec<Option<String>>,
    /// The total capacity of the strings.
    capacity: usize,
}

impl PreviousTexts {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.texts) + self.capacity
    }

    /// Returns the previous string in each row's group; or, with `fills`, the group's last string up to and including
    /// the row that is not null. `count` is the total number of groups.
    pub(super) fn run(&mut self, fills: bool, texts: &StringArray, groups: &[u32], count: usize) -> StringArray {
        /// A buffer is reused only if it has at most this many spare bytes.
        const SPARE_BYTES_MAX: usize = 16;
        self.texts.resize(count, None);
        let offsets = texts.value_offsets();
        let mut results = StringBuilder::with_capacity(groups.len(), (offsets[groups.len()] - offsets[0]) as usize);
        let mut rows = texts.iter();
        for run in groups.chunk_by(u32::eq) {
            let last = &mut self.texts[run[0] as usize];
            // Only the string that outlasts a run of one group is copied into the state.
            let mut newest = None;
            for text in rows.by_ref().take(run.len()) {
                let previous = newest.unwrap_or(last.as_deref());
                results.append_option(if fills { text.or(previous) } else { previous });
                if !fills || text.is_some() {
                    newest = Some(text);
                }
            }
            let Some(text) = newest else { continue };
            match (last, text) {
                (Some(last), Some(text)) if (text.len()..=text.len() + SPARE_BYTES_MAX).contains(&last.capacity()) => {
                    text.clone_into(last);
                }
                (last, _) => {
                    self.capacity -= last.take().map_or(0, |old| old.capacity());
                    *last = text.map(str::to_owned);
                    self.capacity += last.as_ref().map_or(0, String::capacity);
                }
            }
        }
        let mut results = results.finish();
        // The array may be held in memory, where only its strings are charged.
        results.shrink_to_fit();
        results
    }
}

/// The state of one group for the functions that count rows.
#[derive(Clone, Default)]
pub(super) struct GroupRank {
    rows: i64,
    /// The last row's rank, and the number that it shares with the rows that tie with it.
    rank: i64,
    tie: i64,
}

/// Returns each row's rank in its group, or its row number in the group if `function` is not a rank.
pub(super) fn ranks(function: WindowFunction, states: &mut [GroupRank], ties: &[i64], groups: &[u32]) -> Vec<i64> {
    let rank = |(tie, group): (&i64, &u32)| {
        let state = &mut states[*group as usize];
        state.rows += 1;
        let is_tied = std::mem::replace(&mut state.tie, *tie) == *tie && state.rows > 1;
        state.rank = match function {
            WindowFunction::Rank if is_tied => state.rank,
            WindowFunction::DenseRank => state.rank + i64::from(!is_tied),
            _ => state.rows,
        };
        state.rank
    };
    ties.iter().zip(groups).map(rank).collect()
}
