//! Dictionary-encodes a key for as long as it has few distinct values. The codes are dense, and hold for all blocks,
//! whatever the ranges of their ints or the dictionaries of their strings.

use crate::encoding::ordered_bits;
use crate::key_column::KeyColumn;
use foldhash::fast::RandomState;
use quipu_spec::block::{Column, TextList, Texts};
use std::collections::HashMap;
use std::hint::select_unpredictable;
use std::sync::Arc;

/// With more distinct values than this, the dictionary would not stay in the L2 cache.
const CODES_MAX: usize = 1 << 14;
/// The limit on the total size of the distinct strings.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// Stands for the code of a dictionary entry that no row has used.
const UNKNOWN: u32 = u32::MAX;

/// The codes of one key's values, in the order of their first rows. Values have the same code if they are one group.
#[derive(Clone, Debug, Default)]
pub(super) struct WordCodes {
    codes: HashMap<u64, u32, RandomState>,
    texts: TextCodes,
    /// Whether the codes are to be used even if the key's own values could be indexes.
    pub(super) is_preferred: bool,
    is_abandoned: bool,
}

#[derive(Clone, Debug, Default)]
struct TextCodes {
    codes: HashMap<Box<str>, u32, RandomState>,
    bytes: usize,
    /// The dictionary of the last block, and the code of each of its entries.
    dictionary: Arc<TextList>,
    translated: Vec<u32>,
}

impl TextCodes {
    /// Returns the code of each row's entry. Only the entries that rows use are hashed, once for each dictionary.
    fn encode(&mut self, dictionary: &Arc<TextList>, entries: &[u32]) -> Option<Vec<u32>> {
        if !Arc::ptr_eq(&self.dictionary, dictionary) {
            (self.dictionary, self.translated) = (Arc::clone(dictionary), vec![UNKNOWN; dictionary.len()]);
        }
        let known = |translated: &[u32]| Vec::from_iter(entries.iter().map(|entry| translated[*entry as usize]));
        let codes = known(&self.translated);
        if !codes.iter().fold(false, |any, code| any | (*code == UNKNOWN)) {
            return Some(codes);
        }
        for entry in entries.iter().map(|entry| *entry as usize) {
            if self.translated[entry] == UNKNOWN {
                self.translated[entry] = self.code_of(dictionary.get(entry))?;
            }
        }
        Some(known(&self.translated))
    }

    fn code_of(&mut self, text: &str) -> Option<u32> {
        if let Some(code) = self.codes.get(text) {
            return Some(*code);
        }
        self.bytes += text.len();
        let code = self.codes.len() as u32;
        (self.bytes <= TEXT_BYTES_MAX).then(|| *self.codes.entry(text.into()).or_insert(code))
    }
}

impl WordCodes {
    pub(super) fn len(&self) -> usize {
        self.codes.len() + self.texts.codes.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let TextCodes { codes, bytes, translated, .. } = &self.texts;
        let texts = codes.capacity() * size_of::<(Box<str>, u32)>() + bytes + size_of_val(&**translated);
        self.codes.capacity() * size_of::<(u64, u32)>() + texts
    }

    /// Frees the dictionary, and declines all later blocks.
    pub(super) fn abandon(&mut self) {
        *self = Self { is_abandoned: true, ..Self::default() };
    }

    /// Returns whether [`Self::encode`] may succeed for a column.
    pub(super) fn accepts(&self, column: &Column) -> bool {
        !self.is_abandoned
            && match column {
                Column::String(Texts::Coded { dictionary, .. }) => dictionary.len() <= CODES_MAX,
                _ => matches!(column, Column::Float(_) | Column::Int(_) | Column::Timestamp(_)),
            }
    }

    /// Returns the code of each row, which is arbitrary for a null, or `None` if there are too many values.
    pub(super) fn encode(&mut self, key: &KeyColumn<'_>) -> Option<Vec<u32>> {
        let codes = match key.column {
            Column::String(Texts::Coded { dictionary, codes }) => self.texts.encode(dictionary, codes),
            _ => self.encode_numbers(key),
        };
        if codes.is_none() || self.len() > CODES_MAX {
            self.abandon();
            return None;
        }
        codes
    }

    fn encode_numbers(&mut self, key: &KeyColumn<'_>) -> Option<Vec<u32>> {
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
        Some(codes)
    }

    #[cold]
    fn insert(&mut self, word: u64) -> u32 {
        let code = self.len() as u32;
        self.codes.insert(word, code);
        code
    }
}
