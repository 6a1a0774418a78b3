//! Finds groups without hashing. Keys that are dictionary codes, booleans or ints in a small range are used as indexes
//! into an array of group numbers.
//!
//! The array is only a cache of the hash table. It is reused as long as new blocks have the same dictionaries, and
//! their int keys stay within the ranges that it covers.

use crate::aggregators::NO_GROUP;
use crate::key_column::KeyColumn;
use quipu_kernel::columns::bounds;
use quipu_spec::block::{Column, Decimals, RowState, TextList, Texts};
use std::sync::Arc;

/// Maximum number of cells in the array that maps keys to groups, chosen so that the array fits in the L2 cache.
const CELLS_MAX: usize = 1 << 18;
/// Maximum number of cells in a new lookup array, per row of the block that it is built for. Clearing a larger array
/// would cost more than hashing the rows.
const CELLS_PER_ROW: usize = 1024;
/// Marks a cell of the lookup array whose group is being looked up in the hash table.
const PENDING: u32 = NO_GROUP - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct DirectIndex {
    axes: Vec<Axis>,
    /// The group number for each combination of key values. One extra cell at the end is used for excluded rows.
    cells: Vec<u32>,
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
}

impl Axis {
    fn for_column(column: &Column) -> Option<Self> {
        let (ints, scale) = match column {
            Column::String(Texts::Coded { dictionary, .. }) => return Some(Self::Dictionary(Arc::clone(dictionary))),
            Column::Boolean(_) => return Some(Self::Boolean),
            _ => ints_of(column)?,
        };
        let (low, high) = bounds(ints);
        let len = usize::try_from(high.checked_sub(low)?).ok().filter(|len| *len < CELLS_MAX)? + 1;
        Some(Self::Range { low, len, scale })
    }

    fn cells(&self) -> usize {
        1 + match self {
            Self::Dictionary(dictionary) => dictionary.len(),
            Self::Range { len, .. } => *len,
            Self::Boolean => 2,
        }
    }

    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Dictionary(own), Self::Dictionary(other)) => Arc::ptr_eq(own, other),
            (Self::Range { low, len, scale }, Self::Range { low: first, len: count, scale: same }) => {
                scale == same && low <= first && first.abs_diff(*low).saturating_add(*count as u64) <= *len as u64
            }
            (Self::Boolean, Self::Boolean) => true,
            _ => false,
        }
    }

    /// Widens an int range on both sides, so that it will probably also cover the keys of later blocks.
    fn widened(self) -> Self {
        let Self::Range { low, len, scale } = self else { return self };
        let margin = len / 32;
        low.checked_sub(margin as i64).map_or(self, |low| Self::Range { low, len: len + 2 * margin, scale })
    }

    /// Folds one key column into each row's array index: multiplies the index by the size of this axis, and adds the
    /// key's position on the axis.
    fn extend(&self, key: &KeyColumn<'_>, cells: &mut [u32]) {
        #[inline(always)]
        fn each<T>(cells: &mut [u32], size: u32, values: &[T], nulls: Option<&[bool]>, code: impl Fn(&T) -> u32) {
            let extend = |cell: &mut u32, code: u32| *cell = cell.wrapping_mul(size).wrapping_add(code);
            let rows = cells.iter_mut().zip(values);
            match nulls {
                None => rows.for_each(|(cell, value)| extend(cell, code(value))),
                Some(nulls) => rows
                    .zip(nulls)
                    .for_each(|((cell, value), null)| extend(cell, if *null { size - 1 } else { code(value) })),
            }
        }
        let size = self.cells() as u32;
        match (self, key.column, ints_of(key.column)) {
            (_, Column::String(Texts::Coded { codes, .. }), _) => each(cells, size, codes, key.nulls, |code| *code),
            (_, Column::Boolean(all), _) => each(cells, size, all, key.nulls, |value| (*value).into()),
            (Self::Range { low, .. }, _, Some((ints, _))) => {
                each(cells, size, ints, key.nulls, |int| int.wrapping_sub(*low) as u32);
            }
            _ => unreachable!("the axis covers the column"),
        }
    }
}

fn ints_of(column: &Column) -> Option<(&[i64], u8)> {
    match column {
        Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints) => Some((ints, 0)),
        Column::Decimal(Decimals::Scaled { units, scale }) => Some((units, *scale)),
        _ => None,
    }
}

impl DirectIndex {
    /// Returns each row's index in the lookup array, or `None` if the keys have an unsupported type or too many
    /// possible values.
    pub(super) fn cells_of(&mut self, keys: &[KeyColumn<'_>], states: &[RowState]) -> Option<Vec<u32>> {
        let axes: Vec<Axis> = keys.iter().map(|key| Axis::for_column(key.column)).collect::<Option<_>>()?;
        if self.axes.len() != axes.len() || !self.axes.iter().zip(&axes).all(|(own, other)| own.covers(other)) {
            let axes: Vec<Axis> = axes.into_iter().map(Axis::widened).collect();
            let cells = axes.iter().try_fold(1_usize, |cells, axis| cells.checked_mul(axis.cells()))?;
            if cells > CELLS_MAX.min(CELLS_PER_ROW * states.len()) {
                return None;
            }
            self.axes = axes;
            self.cells.clear();
            self.cells.resize(cells + 1, NO_GROUP);
        }
        let mut cells = vec![0; states.len()];
        self.axes.iter().zip(keys).for_each(|(axis, key)| axis.extend(key, &mut cells));
        let left_out = self.cells.len().checked_sub(1)? as u32;
        if crate::kernels::count_valid(states) < states.len() {
            for (cell, state) in cells.iter_mut().zip(states) {
                *cell = if *state == RowState::Hole { left_out } else { *cell };
            }
        }
        Some(cells)
    }

    /// Returns the group of each row, given the rows' indexes in the lookup array. For array cells that have no group
    /// yet, `look_up` is called with the first row of each cell, and must return the groups of those rows.
    pub(super) fn groups_of(&mut self, cells: &[u32], look_up: impl FnOnce(&[usize]) -> Vec<u32>) -> Vec<u32> {
        let known = |array: &[u32]| cells.iter().map(|cell| array[*cell as usize]).collect::<Vec<u32>>();
        let (groups, left_out) = (known(&self.cells), self.cells.len() as u32 - 1);
        let is_new = |any, (group, cell): (&u32, &u32)| any | (*group == NO_GROUP) & (*cell != left_out);
        if !groups.iter().zip(cells).fold(false, is_new) {
            return groups;
        }
        // Collect the first row of each cell that has no group yet. The loop is branchless, because the branch would be
        // unpredictable.
        let (mut firsts, mut count) = (vec![0; cells.len() + 1], 0);
        self.cells[left_out as usize] = PENDING;
        for (row, cell) in cells.iter().enumerate() {
            let group = &mut self.cells[*cell as usize];
            firsts[count] = row;
            count += usize::from(*group == NO_GROUP);
            *group = PENDING.min(*group);
        }
        self.cells[left_out as usize] = NO_GROUP;
        for (row, group) in firsts.iter().zip(look_up(&firsts[..count])) {
            self.cells[cells[*row] as usize] = group;
        }
        known(&self.cells)
    }
}
