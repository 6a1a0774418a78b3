//! Numbers the groups of a scan in the order of their first rows.

use super::{encoded_rows, key_column};
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_schema::{ArrowError, DataType, TimeUnit};
use quipu_calc::reduce::{KeyColumn, KeyNumbers};
use quipu_calc::render::coded::{coded_texts, is_coded};
use quipu_calc::render::column_of_array;
use quipu_calc::windows::WindowScan;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Column, RowState};
use std::sync::Arc;

const BLOCK: usize = BLOCK_ROWS as usize;

#[derive(Default)]
pub(super) struct ScanGroups {
    keys: KeyNumbers,
    /// The group of each number in `keys`, which does not number the new keys of a block in row order.
    groups: Vec<u32>,
    /// Whether some group differs from its key's number.
    is_renumbered: bool,
}

/// Returns whether the values of a key are distinct as a [`Column`], and short there.
fn suits_column(key: &ArrayRef) -> bool {
    use DataType as T;
    let ty = key.data_type();
    matches!(ty, T::Boolean | T::Int64 | T::Float64 | T::Date32 | T::Timestamp(TimeUnit::Microsecond, _) | T::Utf8)
        || is_coded(key)
}

/// Returns the values and the null flags of a key whose type [suits](suits_column).
fn column_of(key: &ArrayRef) -> (Column, Option<Vec<bool>>) {
    let nulls = key.nulls().filter(|valid| valid.null_count() > 0).map(|valid| {
        let mut nulls = vec![false; valid.len()];
        (!valid.inner()).set_indices().for_each(|row| nulls[row] = true);
        nulls
    });
    (coded_texts(key).map(Column::String).or_else(|| column_of_array(key)).expect("the type suits a column"), nulls)
}

impl ScanGroups {
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes() + size_of_val(&*self.groups)
    }

    /// Returns the group of each row, adding any new groups.
    pub(super) fn numbers(&mut self, scan: &WindowScan, batch: &RecordBatch) -> Result<Vec<u32>, ArrowError> {
        if scan.keys.is_empty() {
            self.groups.resize(1, 0);
            return Ok(vec![0; batch.num_rows()]);
        }
        self.numbers_of_keys(&Vec::from_iter(scan.keys.clone().map(|index| key_column(scan, batch, index))))
    }

    /// Like [`Self::numbers`], for one or more results of [`key_column`].
    pub(super) fn numbers_of_keys(&mut self, keys: &[ArrayRef]) -> Result<Vec<u32>, ArrowError> {
        if keys.iter().all(suits_column) {
            return Ok(self.numbers_of(keys));
        }
        let encoded = encoded_rows(&Vec::from_iter(keys.iter().map(|key| (Arc::clone(key), false))))?;
        let numbers = encoded.iter().map(|key| self.keys.number_of_encoded(key.data())).collect();
        Ok(self.in_row_order(numbers))
    }

    fn numbers_of(&mut self, keys: &[ArrayRef]) -> Vec<u32> {
        let (rows, mut all) = (keys[0].len(), Vec::with_capacity(keys[0].len()));
        for first in (0..rows).step_by(BLOCK) {
            let len = BLOCK.min(rows - first);
            let columns = Vec::from_iter(keys.iter().map(|key| column_of(&key.slice(first, len))));
            let keys = columns.iter().map(|(column, nulls)| KeyColumn { column, nulls: nulls.as_deref() });
            let numbers = self.keys.numbers(&Vec::from_iter(keys), &[RowState::Valid; BLOCK][..len]);
            all.extend(self.in_row_order(numbers));
        }
        all
    }

    /// Converts the latest numbers from `keys` to groups.
    fn in_row_order(&mut self, mut numbers: Vec<u32>) -> Vec<u32> {
        let known = self.groups.len() as u32;
        if self.keys.count() > self.groups.len() {
            self.groups.resize(self.keys.count(), u32::MAX);
            let mut next = known;
            for number in numbers.iter().filter(|number| **number >= known) {
                let group = &mut self.groups[*number as usize];
                if *group == u32::MAX {
                    self.is_renumbered |= *number != next;
                    (*group, next) = (next, next + 1);
                }
            }
        }
        if self.is_renumbered {
            numbers.iter_mut().for_each(|number| *number = self.groups[*number as usize]);
        }
        numbers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{Int64Array, StringArray};
    use std::hash::Hash;

    fn numbered_by_first_row<T: Hash + Eq>(keys: impl Iterator<Item = T>) -> Vec<u32> {
        let mut numbers = std::collections::HashMap::new();
        Vec::from_iter(keys.map(|key| {
            let next = numbers.len() as u32;
            *numbers.entry(key).or_insert(next)
        }))
    }

    #[test]
    fn short_and_long_strings_are_numbered_by_first_row() {
        let text = |row: usize| match row % 4 {
            0 => None,
            1 => Some("\0".repeat(row % 19)),
            2 => Some("\u{1}".repeat(row % 19)),
            _ => Some(format!("é{:1$}", row % 1_001, 11 + row % 5)),
        };
        let texts = StringArray::from_iter((0..30_000).map(text).chain([text(3)])).slice(3, 29_998);
        let expected = numbered_by_first_row(texts.iter());
        assert_eq!(ScanGroups::default().numbers_of(&[Arc::new(texts)]), expected);
    }

    #[test]
    fn pairs_of_ints_are_numbered_by_first_row() {
        for step in [1, 1_000, i64::MAX / 2_000] {
            let ints =
                |modulus: i64| (0..20_000).map(move |row| (row % 11 > 0).then_some(row * 7_919 % modulus * step));
            let keys = [3, 1_999].map(|modulus| Arc::new(Int64Array::from_iter(ints(modulus))) as ArrayRef);
            let expected = numbered_by_first_row(ints(3).zip(ints(1_999)));
            assert_eq!(ScanGroups::default().numbers_of(&keys), expected, "step {step}");
        }
    }
}
