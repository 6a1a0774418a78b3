//! The keys of lookups: which values are equal, and the structures that find a key's row.
//!
//! [`KeyMap`] finds equal keys, and [`OrderedRows`] the last row that has begun. Reading a lookup's table, its memory
//! budget and the errors of a job do not belong here.

#![warn(missing_docs, unnameable_types)]

mod map;
mod ordered;
mod values;

pub use map::{DenseKeys, HashedKeys, KeyBatch, KeyMap};
pub use ordered::OrderedRows;
pub use values::{
    LookupKeyType, converted_keys, has_aliases, is_converted, is_null, shown, value, write_alias, write_key,
};
