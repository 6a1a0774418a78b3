//! Dictionary-encodes a key of floats, or of ints that are far apart, for as long as it has few distinct values.

use crate::encoding::ordered_bits;
use crate::key_column::KeyColumn;
use foldhash::fast::RandomState;
use quipu_spec::block::Column;
use std::collections::HashMap;
use std::hint::select_unpredictable;

/// With more distinct values than this, the dictionary would not stay in the L2 cache.
const CODES_MAX: usize = 1 << 14;

/// The codes of one key's values, in the order of their first rows. Values have the same code if they are one group.
#[derive(Clone, Debug, Default)]
pub(super) struct WordCodes {
    codes: HashMap<u64, u32, RandomState>,
    is_abandoned: bool,
}

impl WordCodes {
    pub(super) fn len(&self) -> usize {
        self.codes.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.codes.capacity() * size_of::<(u64, u32)>()
    }

    /// Frees the dictionary, and declines all later blocks.
    pub(super) fn abandon(&mut self) {
        *self = Self { is_abandoned: true, ..Self::default() };
    }

    /// Returns whether [`Self::encode`] may succeed for a column.
    pub(super) fn accepts(&self, column: &Column) -> bool {
        !self.is_abandoned && matches!(column, Column::Float(_) | Column::Int(_) | Column::Timestamp(_))
    }

    /// Returns the code of each row, which is arbitrary for a null, or `None` if there are too many values.
    pub(super) fn encode(&mut self, key: &KeyColumn<'_>) -> Option<Vec<u32>> {
        let mut words = match key.column {
            // As in the encoded key, -0 equals 0, and all NaNs are equal.
            Column::Float(all) => Vec::from_iter(all.iter().map(|x| ordered_bits(x + 0.0))),
            Column::Int(all) | Column::Timestamp(all) => Vec::from_iter(all.iter().map(|int| int.cast_unsigned())),
            _ => return None,
        };
        // A null has an arbitrary value, which must not use up a code.
        for (word, null) in words.iter_mut().zip(key.nulls.unwrap_or_default()) {
            *word = select_unpredictable(*null, 0, *word);
        }
        let mut codes = vec![0; words.len()];
        for (code, word) in codes.iter_mut().zip(&words) {
            *code = match self.codes.get(word) {
                Some(code) => *code,
                None => self.insert(*word),
            };
        }
        if self.len() > CODES_MAX {
            self.abandon();
            return None;
        }
        Some(codes)
    }

    #[cold]
    fn insert(&mut self, word: u64) -> u32 {
        let code = self.len() as u32;
        self.codes.insert(word, code);
        code
    }
}
