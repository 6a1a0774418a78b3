//! What all table formats share: errors, warnings, limits and the names of columns.
//!
//! The per-byte loops of text tables are here too, because this small crate is optimised in every profile: [`scan`] and
//! [`csv_record`] split CSV, [`json_syntax`] skips JSON, and [`cell`] and [`plain`] parse values. These loops must not
//! be generic, or they would be compiled in the calling crate, which may be unoptimised. For the same reason, functions
//! that are called for each cell are marked `inline` only in builds without debug assertions.
//!
//! Other code that reads or writes a format belongs in `quipu-columnar` or `quipu-table`. Other crates import these
//! items from `quipu-table`.

#![warn(missing_docs, unnameable_types)]

pub mod cell;
pub mod csv_marks;
pub mod csv_record;
mod error;
pub mod json_syntax;
pub mod names;
pub mod plain;
mod registry;
pub mod scan;
mod spellings;
pub mod stray_quotes;

pub use error::{TableError, TableWarning, shorten};
pub use registry::FileRegistry;
pub use spellings::{Spellings, same_name};

/// Maximum length of a record, because a record must fit in memory. A longer record indicates an unclosed quote, or a
/// file that is not a table.
pub const RECORD_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum size of one block's records, since a worker holds whole blocks in memory: 64 KiB per row on average.
pub const BLOCK_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of columns of a table, because every job carries the schema.
pub const COLUMNS_MAX: usize = 16_384;
/// Maximum total length of all column names. When CSV is converted to JSON, every object repeats all column names,
/// however short the row is. This limit keeps a rendered block within 512 MiB.
pub const HEADER_BYTES_MAX: usize = 128 * 1024;
/// Maximum length of a text cell that a formula may read. Strings that formulas build have a length limit too.
pub const STRING_CELL_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of notes that inference reports, so that a table with thousands of unusual columns does not print
/// thousands of lines.
pub const NOTES_MAX: usize = 50;
