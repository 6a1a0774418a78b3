//! Sorts rows by keys whose bytewise order is the sort order, on several threads and in bounded memory.
//!
//! ```text
//!  input --a task each--> sorted runs, in memory or spilled --RunMerge--> ranges of the output --a task each--> sorted rows
//! ```
//! Both kinds of task sort a few megabytes of columns, so that their random accesses stay in the processor's cache.
//! All sorts are stable, and no key may be a proper prefix of another key.

mod external;
mod keys;
mod merge;
mod packing;
mod page;
mod parts;
mod radix;
mod rows;
mod space;
mod spill;

pub(crate) use external::ExternalSort;
pub(crate) use keys::{KeyList, SortedKey, binary_array};
pub(crate) use parts::{SortPart, interleaved, sorted_columns};
pub(crate) use rows::{SortRows, bytes_of, concatenated, estimated_bytes, is_flat, shortest_start};
pub use space::{ClientSpace, SortSpace, TemporarySpace};
