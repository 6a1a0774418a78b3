//! Finds groups without hashing. Keys that are dictionary codes, booleans, or ints in a small range or in long runs
//! are used as indexes into an array of group numbers. So are floats and other ints with few distinct values, after a
//! lookup of their codes, which is cheaper than one of whole keys. Several keys also get such codes if their dictionaries
//! change, or if their ranges are too large together.
//!
//! The array is only a cache of the hash table. It is reused as long as new blocks have the same dictionaries, and
//! their int keys stay within the ranges that it covers.

use super::word_codes::WordCodes;
use crate::aggregators::NO_GROUP;
use crate::key_column::KeyColumn;
use foldhash::fast::RandomState;
use quipu_kernel::columns::bounds;
use quipu_spec::block::{Column, Decimals, RowState, TextList, Texts};
use std::collections::HashMap;
use std::hint::select_unpredictable;
use std::sync::Arc;

/// Maximum number of cells in the array that maps keys to groups, chosen so that the array fits in the L2 cache.
const CELLS_MAX: usize = 1 << 18;
/// The higher limit for an array whose ranges have covered two blocks in a row, and so will probably stay in use.
const STABLE_CELLS_MAX: usize = 1 << 21;
/// Maximum number of cells in a new lookup array, per row of the block that it is built for. Clearing a larger array
/// would cost more than hashing the rows.
const CELLS_PER_ROW: usize = 1024;
/// Dictionaries of at most this size are compared by their strings. A partition column has a new one in every block.
const COMPARED_BYTES_MAX: usize = 4096;
/// A range of at most this many ints is assumed to have no large gaps.
const DENSE_RANGE_MAX: usize = 32;
/// Work for each cell or run is negligible if a block has this many times as many rows.
const AMORTISING_ROWS: usize = 32;
/// Marks a cell of the lookup array whose group is being looked up in the hash table.
const PENDING: u32 = NO_GROUP - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct DirectIndex {
    axes: Vec<Axis>,
    /// The group number for each combination of key values. One extra cell at the end is used for excluded rows.
    cells: Vec<u32>,
    /// The number of cells that have a group.
    filled: usize,
    /// The axes of the last block that needed too many cells.
    refused: Vec<Axis>,
    /// A dictionary for each key, which is used if it is preferred, or if the key has no other axis.
    words: Vec<WordCodes>,
}

/// One dimension of the lookup array: the values of one key column that the array covers. Each dimension has one extra
/// position for null.
#[derive(Clone, Debug)]
enum Axis {
    Dictionary(Arc<TextList>),
    /// A range of `len` ints starting at `low`. For decimals of the given `scale`, the ints are their unscaled values.
    Range {
        low: i64,
        len: usize,
        scale: u8,
    },
    Boolean,
    /// The lengths of the runs of equal ints, such as truncated timestamps. It covers only its own block.
    Runs(Vec<usize>),
    /// This many [`WordCodes`].
    Words(usize),
}

impl Axis {
    fn for_key(&KeyColumn { column, nulls }: &KeyColumn<'_>) -> Option<Self> {
        let (ints, scale) = match column {
            Column::String(Texts::Coded { dictionary, .. }) => return Some(Self::Dictionary(Arc::clone(dictionary))),
            Column::Boolean(_) => return Some(Self::Boolean),
            _ => ints_of(column)?,
        };
        let (low, high) = match nulls {
            None => bounds(ints),
            // A null has an arbitrary value, which may be far from the others.
            Some(nulls) => {
                let valid = *ints.get(nulls.iter().position(|null| !null).unwrap_or(0))?;
                let int = |(int, null): (&i64, &bool)| select_unpredictable(*null, valid, *int);
                bounds(&Vec::from_iter(ints.iter().zip(nulls).map(int)))
            }
        };
        if high.abs_diff(low) < STABLE_CELLS_MAX as u64 {
            return Some(Self::Range { low, len: high.abs_diff(low) as usize + 1, scale });
        }
        let runs_max = ints.len() / AMORTISING_ROWS;
        let runs = Vec::from_iter(ints.chunk_by(i64::eq).map(<[i64]>::len).take(runs_max));
        (runs.len() < runs_max).then_some(Self::Runs(runs))
    }

    fn cells(&self) -> usize {
        1 + match self {
            Self::Dictionary(dictionary) => dictionary.len(),
            Self::Range { len, .. } | Self::Words(len) => *len,
            Self::Boolean => 2,
            Self::Runs(runs) => runs.len(),
        }
    }

    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Dictionary(own), Self::Dictionary(other)) => {
                Arc::ptr_eq(own, other) || (own.memory_bytes() <= COMPARED_BYTES_MAX && own.iter().eq(other.iter()))
            }
            (Self::Range { low, len, scale }, Self::Range { low: first, len: count, scale: same }) => {
                scale == same && low <= first && first.abs_diff(*low).saturating_add(*count as u64) <= *len as u64
            }
            (Self::Boolean, Self::Boolean) => true,
            (Self::Words(own), Self::Words(other)) => own >= other,
            _ => false,
        }
    }

    /// Returns the position on `old` of each position's value, or `None` if the axes are not cheap to match.
    fn positions_on(&self, old: &Self) -> Option<Vec<Option<usize>>> {
        match (self, old) {
            (Self::Dictionary(own), Self::Dictionary(old))
                if own.memory_bytes() + old.memory_bytes() <= COMPARED_BYTES_MAX =>
            {
                let codes: HashMap<&str, usize, RandomState> = old.iter().zip(0..).collect();
                Some(own.iter().map(|text| codes.get(text).copied()).chain([Some(old.len())]).collect())
            }
            _ => (self.covers(old) && old.covers(self)).then(|| (0..self.cells()).map(Some).collect()),
        }
    }

    /// Widens an axis, so that it will probably also cover the keys of later blocks.
    fn widened(self) -> Self {
        match self {
            Self::Range { low, len, scale } => {
                let margin = len / 32;
                low.checked_sub(margin as i64).map_or(self, |low| Self::Range { low, len: len + 2 * margin, scale })
            }
            Self::Words(len) => Self::Words(len + len / 2),
            _ => self,
        }
    }

    /// Folds one key column into each row's array index: multiplies the index by the size of this axis, and adds the
    /// key's position on the axis. `word_codes` has the rows' codes for an axis of words.
    fn extend(&self, key: &KeyColumn<'_>, word_codes: &[u32], cells: &mut [u32]) {
        #[inline(always)]
        fn each<T>(cells: &mut [u32], size: u32, values: &[T], nulls: Option<&[bool]>, code: impl Fn(&T) -> u32) {
            let extend = |cell: &mut u32, code: u32| *cell = cell.wrapping_mul(size).wrapping_add(code);
            let rows = cells.iter_mut().zip(values);
            match nulls {
                None => rows.for_each(|(cell, value)| extend(cell, code(value))),
                Some(nulls) => rows.zip(nulls).for_each(|((cell, value), null)| {
                    extend(cell, select_unpredictable(*null, size.wrapping_sub(1), code(value)));
                }),
            }
        }
        let size = self.cells() as u32;
        match (self, key.column, ints_of(key.column)) {
            (Self::Words(_), ..) => each(cells, size, word_codes, key.nulls, |code| *code),
            (_, Column::String(Texts::Coded { codes, .. }), _) => each(cells, size, codes, key.nulls, |code| *code),
            (_, Column::Boolean(all), _) => each(cells, size, all, key.nulls, |value| (*value).into()),
            (Self::Range { low, .. }, _, Some((ints, _))) => {
                each(cells, size, ints, key.nulls, |int| int.wrapping_sub(*low) as u32);
            }
            (Self::Runs(runs), ..) => {
                let mut codes = Vec::with_capacity(cells.len());
                runs.iter().zip(0..).for_each(|(len, code)| codes.resize(codes.len() + len, code));
                each(cells, size, &codes, key.nulls, |code| *code);
            }
            _ => unreachable!("the axis covers the column"),
        }
    }
}

fn has_dictionary(axes: &[Axis]) -> bool {
    axes.iter().any(|axis| matches!(axis, Axis::Dictionary(_)))
}

fn has_runs(axes: &[Axis]) -> bool {
    axes.iter().any(|axis| matches!(axis, Axis::Runs(_)))
}

fn ints_of(column: &Column) -> Option<(&[i64], u8)> {
    match column {
        Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints) => Some((ints, 0)),
        Column::Decimal(Decimals::Scaled { units, scale }) => Some((units, *scale)),
        _ => None,
    }
}

impl DirectIndex {
    /// Returns whether each of the table's `groups` has one cell, so that an empty cell means a new key. A dictionary
    /// may have a string twice, and two runs the same int.
    pub(super) fn knows_all(&self, groups: usize) -> bool {
        self.filled == groups && !has_dictionary(&self.axes) && !has_runs(&self.axes)
    }

    /// Returns the bytes of the array beyond those that are part of a shard's fixed memory.
    pub(super) fn memory_bytes(&self) -> usize {
        let words: usize = self.words.iter().map(WordCodes::memory_bytes).sum();
        self.cells.len().saturating_sub(CELLS_MAX) * size_of::<u32>() + words
    }

    /// Returns the axis that each key needs for a block, and the key's codes if that is an axis of words.
    fn axes_for(&mut self, keys: &[KeyColumn<'_>]) -> Option<(Vec<Axis>, Vec<Vec<u32>>)> {
        self.words.resize_with(keys.len(), WordCodes::default);
        // Encode no key unless all may get an axis.
        let plain = keys.iter().zip(&self.words).map(|(key, words)| {
            let axis = if words.is_preferred && words.accepts(key.column) { None } else { Axis::for_key(key) };
            (axis.is_some() || words.accepts(key.column)).then_some(axis)
        });
        let plain: Vec<Option<Axis>> = plain.collect::<Option<_>>()?;
        let complete = |((axis, key), words): ((Option<Axis>, &KeyColumn<'_>), &mut WordCodes)| match axis {
            Some(axis) => Some((axis, Vec::new())),
            None => words.encode(key).map(|codes| (Axis::Words(words.len()), codes)),
        };
        plain.into_iter().zip(keys).zip(&mut self.words).map(complete).collect()
    }

    /// Chooses the keys that get an axis of words, if an array of `cells` over `axes` would be refused or would have to be
    /// filled again. Returns whether it has chosen another key.
    fn prefer_words(&mut self, keys: &[KeyColumn<'_>], axes: &[Axis], cells: usize, rows: usize) -> bool {
        let is_refused = cells > if has_dictionary(axes) { CELLS_MAX } else { STABLE_CELLS_MAX };
        let is_refilled = self.filled > 0 && AMORTISING_ROWS * cells >= rows;
        let mut has_changed = false;
        for ((key, axis), words) in keys.iter().zip(axes).zip(&mut self.words) {
            let gains = match axis {
                Axis::Dictionary(_) => is_refused || is_refilled,
                Axis::Range { len, .. } => is_refused && *len > DENSE_RANGE_MAX,
                _ => false,
            };
            // Translating the dictionary of a single key costs as much as filling the array.
            if gains && keys.len() > 1 && words.accepts(key.column) {
                has_changed |= !std::mem::replace(&mut words.is_preferred, true);
            }
        }
        has_changed
    }

    /// Returns each row's index in the lookup array, or `None` if the keys have an unsupported type or too many
    /// possible values.
    pub(super) fn cells_of(&mut self, keys: &[KeyColumn<'_>], states: &[RowState]) -> Option<Vec<u32>> {
        let (axes, word_codes) = self.axes_for(keys)?;
        let cover = |own: &[Axis]| own.len() == axes.len() && own.iter().zip(&axes).all(|(own, new)| own.covers(new));
        if !cover(&self.axes) {
            let is_stable = cover(&self.refused) && !has_dictionary(&axes);
            let axes: Vec<Axis> = axes.into_iter().map(Axis::widened).collect();
            let cells = axes.iter().fold(1_usize, |cells, axis| cells.saturating_mul(axis.cells()));
            if self.prefer_words(keys, &axes, cells, states.len()) {
                return self.cells_of(keys, states);
            }
            // An axis of words keeps growing, and a large array is too expensive to fill again each time.
            if cells > CELLS_MAX {
                self.words.iter_mut().for_each(WordCodes::abandon);
            }
            // An array that serves one block saves lookups only if rows share its cells.
            let cells_per_row = if has_runs(&axes) { 1 } else { CELLS_PER_ROW };
            if cells > (cells_per_row * states.len()).min(if is_stable { STABLE_CELLS_MAX } else { CELLS_MAX }) {
                self.refused = axes;
                return None;
            }
            let kept = if AMORTISING_ROWS * cells < states.len() { self.rearranged(&axes) } else { None };
            (self.axes, self.refused) = (axes, Vec::new());
            self.cells.clear();
            self.cells.extend(kept.unwrap_or_default());
            self.filled = self.cells.iter().filter(|group| **group != NO_GROUP).count();
            self.cells.resize(cells + 1, NO_GROUP);
        }
        let mut cells = vec![0; states.len()];
        for ((axis, key), codes) in self.axes.iter().zip(keys).zip(&word_codes) {
            axis.extend(key, codes, &mut cells);
        }
        let left_out = self.cells.len().checked_sub(1)? as u32;
        if crate::kernels::count_valid(states) < states.len() {
            for (cell, state) in cells.iter_mut().zip(states) {
                *cell = if *state == RowState::Hole { left_out } else { *cell };
            }
        }
        Some(cells)
    }

    /// Returns the known groups as an array over `axes`. The dictionaries of a table's files often have the same
    /// strings in different orders.
    fn rearranged(&self, axes: &[Axis]) -> Option<Vec<u32>> {
        if self.filled == 0 || self.axes.len() != axes.len() {
            return None;
        }
        let mut sources = vec![Some(0)];
        for (new, old) in axes.iter().zip(&self.axes) {
            let positions = new.positions_on(old)?;
            let extended = |cell: Option<usize>| positions.iter().map(move |at| Some(cell? * old.cells() + (*at)?));
            sources = sources.into_iter().flat_map(extended).collect();
        }
        Some(sources.into_iter().map(|cell| cell.map_or(NO_GROUP, |cell| self.cells[cell])).collect())
    }

    /// Returns the group of each row, given the rows' indexes in the lookup array. For array cells that have no group
    /// yet, `look_up` is called with the first row of each cell, and must return the groups of those rows.
    pub(super) fn groups_of(&mut self, cells: &[u32], look_up: impl FnOnce(&[usize]) -> Vec<u32>) -> Vec<u32> {
        let known = |array: &[u32]| cells.iter().map(|cell| array[*cell as usize]).collect::<Vec<u32>>();
        let left_out = self.cells.len() as u32 - 1;
        // Skip the lookup if the array is empty. A change of axes may clear it in every block.
        if self.filled > 0 {
            let groups = known(&self.cells);
            let is_new = |any, (group, cell): (&u32, &u32)| any | (*group == NO_GROUP) & (*cell != left_out);
            if !groups.iter().zip(cells).fold(false, is_new) {
                return groups;
            }
        }
        // Collect the first row of each cell that has no group yet. With many cells the loop is branchless, because the
        // branch would be unpredictable. With few, a store in every row would delay the next row's load.
        let has_few_cells = AMORTISING_ROWS * self.cells.len() < cells.len();
        let (mut firsts, mut count) = (vec![0; cells.len().min(self.cells.len()) + 1], 0);
        self.cells[left_out as usize] = PENDING;
        for (row, cell) in cells.iter().enumerate() {
            let group = &mut self.cells[*cell as usize];
            if has_few_cells && *group != NO_GROUP {
                continue;
            }
            firsts[count] = row;
            count += usize::from(*group == NO_GROUP);
            *group = PENDING.min(*group);
        }
        self.cells[left_out as usize] = NO_GROUP;
        self.filled += count;
        for (row, group) in firsts.iter().zip(look_up(&firsts[..count])) {
            self.cells[cells[*row] as usize] = group;
        }
        known(&self.cells)
    }
}
