//! Numbers distinct keys without aggregating their rows.

use super::keys::prefix;
use super::table::KeyTable;
use crate::key_column::KeyColumn;
use quipu_spec::block::RowState;

/// Gives each distinct key a number below [`Self::count`]. Each key column must keep its type from block to block.
#[derive(Debug, Default)]
pub struct KeyNumbers(KeyTable);

impl KeyNumbers {
    /// Returns the number of each row's key, or `u32::MAX` for a [`RowState::Hole`].
    pub fn numbers(&mut self, keys: &[KeyColumn<'_>], states: &[RowState]) -> Vec<u32> {
        self.0.groups_of(keys, states)
    }

    /// Returns the number of a key that the caller has encoded, such that no key is a prefix of another. A table must not
    /// also have keys from [`Self::numbers`].
    pub fn number_of_encoded(&mut self, key: &[u8]) -> u32 {
        self.0.group_of((prefix(key, key.len()), key))
    }

    /// Returns the number of distinct keys so far.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the total size of the encoded keys.
    pub fn key_bytes(&self) -> usize {
        self.0.key_bytes()
    }

    /// Returns the memory that the keys and their index take.
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}
