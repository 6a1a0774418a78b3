//! What all table formats share: errors, warnings, limits and the names of columns.
//!
//! The per-byte loops of text tables are here too, because this small crate is optimised in every profile: [`scan`] and
//! [`csv_record`] split CSV, and [`cell`] parses values. They must not be generic, or the caller's crate would compile
//! them. For the same reason, a function that is called per cell is `inline` only without debug assertions.
//!
//! Other code that reads or writes a format belongs in `quipu-columnar` or `quipu-table`. Other crates import these
//! items from `quipu-table`.

#![warn(missing_docs, unnameable_types)]

pub mod cell;
pub mod csv_marks;
pub mod csv_record;
mod error;
pub mod names;
mod registry;
pub mod scan;
mod spellings;
pub mod stray_quotes;

pub use error::{TableError, TableWarning, shorten};
pub use registry::FileRegistry;
pub use spellings::{Spellings, same_name};

/// Maximum length of a record, which must fit in memory. A longer one means an unclosed quote, or a file that is not a
/// table.
pub const RECORD_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum size of one block's records, since a worker holds whole blocks in memory: 64 KiB per row on average.
pub const BLOCK_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of columns of a table, because every job carries the schema.
pub const COLUMNS_MAX: usize = 16_384;
/// Maximum total length of all column names. A JSON object made from a CSV row repeats them, however short the row is,
/// so this limit bounds a rendered block to 512 MiB.
pub const HEADER_BYTES_MAX: usize = 128 * 1024;
/// Maximum length of a text cell that a formula may read, because formulas also limit the strings that they build.
pub const STRING_CELL_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of notes from inference, so that thousands of odd columns do not print thousands of lines.
pub const NOTES_MAX: usize = 50;
