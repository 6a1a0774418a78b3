//! Maps between a column's rows and its stored values, which omit the nulls. The loops have no branches, because nulls
//! are usually scattered.

use quipu_kernel::columns::offsets_of;
use quipu_spec::block::{Column, Decimals, Texts};

/// The cells of a block's column that have been decoded so far.
pub struct DecodedCells<'a> {
    /// The values of the rows that are not null.
    pub values: &'a mut Column,
    /// For each row whether it is null.
    pub nulls: &'a mut Vec<bool>,
    /// The strings that are too long for a formula, each as its index in `values` and its length.
    pub too_long: Vec<(usize, usize)>,
}

impl DecodedCells<'_> {
    /// Moves each value to its row. Null rows get arbitrary values. Returns whether there are any.
    pub fn spread(&mut self) -> bool {
        if self.values.len() == self.nulls.len() {
            return false;
        }
        match &mut *self.values {
            Column::Int(values)
            | Column::Date(values)
            | Column::Timestamp(values)
            | Column::Decimal(Decimals::Scaled { units: values, .. }) => spread(values, self.nulls),
            Column::Float(values) => spread(values, self.nulls),
            Column::Boolean(values) => spread(values, self.nulls),
            Column::String(Texts::Coded { codes, .. }) if self.too_long.is_empty() => spread(codes, self.nulls),
            values => {
                let mut rows = Vec::new();
                offsets_of(&Vec::from_iter(self.nulls.iter().map(|is_null| !is_null)), &mut rows);
                self.too_long.iter_mut().for_each(|(index, _)| *index = rows[*index] as usize);
                values.spread(&rows, self.nulls.len());
            }
        }
        true
    }
}

/// A null row gets the value of the next row.
fn spread<T: Copy + Default>(values: &mut Vec<T>, nulls: &[bool]) {
    let mut from = values.len();
    values.resize(nulls.len(), T::default());
    let values = &mut values[..nulls.len()];
    for (row, is_null) in nulls.iter().enumerate().rev() {
        from = from.wrapping_sub(usize::from(!is_null));
        values[row] = values[from];
    }
}

/// Returns the number of rows that are not null.
pub(super) fn count_values(nulls: &[bool]) -> usize {
    let count = |chunk: &[bool]| chunk.iter().fold(0_u8, |count, is_null| count.wrapping_add(u8::from(*is_null)));
    nulls.len() - nulls.chunks(128).map(count).map(usize::from).sum::<usize>()
}

/// Replaces `indexes` with the index among the stored values of each of the ascending `rows` that is not null.
pub(super) fn value_indexes(nulls: &[bool], rows: &[u32], indexes: &mut Vec<u32>) {
    let mut next = 0_u32;
    indexes.clear();
    indexes.extend(nulls[..rows.last().map_or(0, |last| *last as usize + 1)].iter().map(|is_null| {
        let own = next;
        next = next.wrapping_add(u32::from(!is_null));
        own
    }));
    let mut kept = 0_usize;
    for row in rows.iter().map(|row| *row as usize) {
        indexes[kept] = indexes[row];
        kept = kept.wrapping_add(usize::from(!nulls[row]));
    }
    indexes.truncate(kept);
}
